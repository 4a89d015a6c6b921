//! The live page as HTTP sees it. `tests/page` has the tests in a browser.

use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use testkit::{Daemon, PATIENCE, netcat};

fn get(port: SocketAddr, path: &str, host: &str, accept: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nAccept: {accept}\r\n\r\n");
    String::from_utf8(netcat(port, request.as_bytes())).expect("text")
}

struct Viewer(BufReader<TcpStream>);

impl Viewer {
    /// Also returns the status line.
    fn of(port: SocketAddr) -> (Self, String) {
        let mut socket = TcpStream::connect(port).expect("the HTTP port accepts");
        socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        write!(socket, "GET /events HTTP/1.1\r\nHost: {port}\r\n\r\n").expect("it reads");
        let mut viewer = Self(BufReader::new(socket));
        let status = viewer.line();
        (viewer, status)
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.0.read_line(&mut line).expect("a line") > 0, "the stream has ended");
        line.trim_end().to_owned()
    }

    fn frame(&mut self) -> Value {
        loop {
            if let Some(json) = self.line().strip_prefix("data: ") {
                return serde_json::from_str(json).expect("a frame is JSON");
            }
        }
    }
}

#[test]
fn only_a_browser_gets_the_page_and_only_under_a_known_name() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(&dir.path().join("data"), &["--allow-hosts", "beach.test"]);
    let port = daemon.http;

    let text = get(port, "/", "other.test", "*/*");
    assert!(text.contains("text/plain") && text.contains("/healthz"), "{text}");
    for host in [&port.to_string(), "localhost:7402", "beach.test"] {
        let page = get(port, "/", host, "text/html,*/*;q=0.8");
        assert!(page.contains("Content-Type: text/html"), "{page}");
        assert!(page.contains("Content-Security-Policy: default-src 'none'"), "{page}");
    }
    for path in ["/", "/page/live.js", "/events"] {
        let refusal = get(port, path, "other.test", "text/html");
        assert!(refusal.starts_with("HTTP/1.1 421") && refusal.contains("--allow-hosts"), "{path}");
    }
}

#[test]
fn viewers_are_limited_and_leave_room_for_probes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(&dir.path().join("data"), &[]);
    let mut viewers: Vec<_> = (0..32).map(|_| Viewer::of(daemon.http)).collect();
    assert!(viewers.iter().all(|(_, status)| status == "HTTP/1.1 200 OK"));

    assert_eq!(Viewer::of(daemon.http).1, "HTTP/1.1 503 Service Unavailable");
    assert!(get(daemon.http, "/healthz", "localhost", "*/*").ends_with("ok\n"));
    assert_eq!(viewers[31].0.frame()["via"], 1);
}

#[test]
fn a_frame_has_slow_requests_without_their_keys() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let daemon = Daemon::start(&dir.path().join("data"), &["--slow-log", "0ms"]);
    let reply = netcat(daemon.listen, b"PUT secret-key secret-value\nQUIT\n");
    assert!(reply.starts_with(b"OK"), "{}", String::from_utf8_lossy(&reply));

    let frame = Viewer::of(daemon.http).0.frame();
    let slow = frame["nodes"][0]["slow"].as_array().expect("slow requests");
    assert!(slow.iter().any(|request| request["opcode"] == "PUT"), "{slow:?}");
    assert!(!frame.to_string().contains("secret"), "{frame}");
}
