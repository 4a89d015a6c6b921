//! Requests to the HTTP port.

use crate::{Daemon, PATIENCE};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

/// `GET path` on the HTTP port: the whole answer.
pub fn http_get(to: SocketAddr, path: &str) -> String {
    try_http_get(to, path).expect("the HTTP port answers")
}

/// The same of a node that may not be there.
pub fn try_http_get(to: SocketAddr, path: &str) -> std::io::Result<String> {
    let mut socket = TcpStream::connect(to)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    write!(socket, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")?;
    let mut text = String::new();
    socket.read_to_string(&mut text)?;
    Ok(text)
}

/// A figure of `/metrics`.
pub fn metric(daemon: &Daemon, name: &str) -> f64 {
    let text = http_get(daemon.http, "/metrics");
    let line = text.lines().find_map(|l| l.strip_prefix(name).filter(|rest| rest.starts_with(' ')));
    line.and_then(|l| l.trim().parse().ok()).unwrap_or_else(|| panic!("no {name} in {text}"))
}
