//! Reports to systemd that the service has started, as a unit with `Type=notify` requires.

use socket2::{Domain, SockAddr, Socket, Type};
use std::io;

/// Does nothing outside such a unit.
pub fn notify_ready() {
    let Ok(name) = std::env::var("NOTIFY_SOCKET") else { return };
    // A send blocks while systemd's queue is full, as it may be during a boot.
    let notify = move || send(&name).unwrap_or_else(warn);
    beachdb_env::os::spawn("notify".into(), notify).unwrap_or_else(warn);
}

fn send(name: &str) -> io::Result<()> {
    let address = match name.strip_prefix('@') {
        Some(abstract_name) => SockAddr::unix(format!("\0{abstract_name}"))?,
        None => SockAddr::unix(name)?,
    };
    Socket::new(Domain::UNIX, Type::DGRAM, None)?.send_to(b"READY=1", &address).map(drop)
}

fn warn(error: io::Error) {
    log::warn!(
        "start: cannot notify systemd, which may stop this node error={:?}",
        error.to_string()
    );
}
