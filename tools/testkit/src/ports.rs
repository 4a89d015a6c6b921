//! Ports that are picked before a program listens on them: for nodes that must know each other's,
//! or keep theirs when they come back.

use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

/// The first port that [`free_address`] gives, and how many there are. They are below those that
/// the system gives to connections, so that the port of a node that is down for a while is still
/// its own when it comes back.
const PORTS: (u16, u16) = (20_000, 12_000);

/// A port nobody has now. Another process may take it before we do.
pub fn free_address() -> SocketAddr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let (first, many) = PORTS;
    // Processes begin in different places.
    let begin = std::process::id().wrapping_mul(64);
    for _ in 0..many {
        let n = begin.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % u32::from(many);
        let at = SocketAddr::from(([127, 0, 0, 1], first + n as u16));
        if TcpListener::bind(at).is_ok() {
            return at;
        }
    }
    panic!("no port from {first} on is free");
}
