//! The simulated [`Network`](beachdb_env::net::Network): TCP between hosts, in virtual time.
//!
//! ```text
//!  send ─▶ bounded buffer ─▶ segments: delayed, lost, sent again ─▶ bounded buffer ─▶ receive
//! ```
//!
//! | File | Content |
//! |---|---|
//! | `tcp` | The sockets of all hosts, and their timers |
//! | `socket` | One end of a connection |
//! | `handles` | The traits of `env::net`, through which a program uses one host |
//!
//! Invariants:
//! - A stream delivers its bytes once and in order, or it fails.
//! - Every event has a cause, so a program that ignores an edge waits forever.
//! - A host without power sends nothing. Its peers get a reset only after it has returned.
//! - The last bytes of a broken connection may arrive after those of its successor.
//!
//! [`crate::net`] decides the delay and the loss of each segment between two machines. One more
//! host has the clients, and reaches every machine.

mod handles;
mod socket;
mod tcp;
#[cfg(test)]
mod tests;

pub use handles::Host;
pub use tcp::{Poller, Settings, SharedTcp, Tap, Tcp};

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The address of a host. No real network uses this range (RFC 5737).
pub const fn ip_of(host: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, host as u8 + 1))
}

/// The name of a host.
pub fn name_of(host: usize) -> String {
    format!("n{}.invalid", host + 1)
}

/// The host with this address.
pub fn host_at(ip: IpAddr) -> Option<usize> {
    let IpAddr::V4(ip) = ip else { return None };
    let [192, 0, 2, number] = ip.octets() else { return None };
    usize::from(number).checked_sub(1)
}

/// The address for `NAME:PORT`.
pub fn lookup(address: &str) -> io::Result<SocketAddr> {
    let (name, port) = address.rsplit_once(':').ok_or(ErrorKind::InvalidInput)?;
    let (host, port) = host_named(name).zip(port.parse().ok()).ok_or(ErrorKind::NotFound)?;
    Ok(SocketAddr::new(ip_of(host), port))
}

fn host_named(name: &str) -> Option<usize> {
    let number: usize = name.strip_prefix('n')?.strip_suffix(".invalid")?.parse().ok()?;
    number.checked_sub(1)
}
