//! [`Listeners`]: the listening sockets of one port, which may have several addresses.
//!
//! All sockets share one token. An event therefore does not name its socket, and
//! [`Listeners::accept_due`] tries each of them.
//!
//! accept(2) also reports errors that a connection had before it was accepted. Such an error ends
//! only that connection, and the next one is accepted at once. Other errors, most often a lack of
//! descriptors or memory, end the attempt, and start a pause.

use beachdb_base::Nanos;
use beachdb_env::net::{Listener, Network, Stream};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

pub use beachdb_env::net::Place;

/// Stands for the address of a Unix socket, and of its clients.
pub const LOCAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
/// The pause after an error, which is usually a lack of descriptors or memory.
const PAUSE: u64 = 100_000_000;

/// The most failed connections that one call skips. A permanent error must not block the loop.
const MAX_FAILED: usize = 64;

/// The errors of accept(2) that concern one connection: its network is gone, it was reset, or a
/// firewall forbids it.
const OF_ONE_CONNECTION: &[i32] = &[
    libc::ECONNABORTED,
    libc::ECONNRESET,
    libc::EHOSTDOWN,
    libc::EHOSTUNREACH,
    libc::ENETDOWN,
    libc::ENETUNREACH,
    libc::ENOPROTOOPT,
    libc::EOPNOTSUPP,
    libc::EPERM,
    libc::EPROTO,
    libc::ETIMEDOUT,
    libc::EINTR,
    #[cfg(target_os = "linux")]
    libc::ENONET,
];

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    pub place: Place,
    pub security: Security,
}

/// Whether connections use TLS, if their port has a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Security {
    Plain,
    Tls,
    /// The address is listed with both schemes, so the client's first byte decides.
    Either,
}

impl Endpoint {
    pub const fn of_tcp(address: SocketAddr, security: Security) -> Self {
        Self { place: Place::Tcp(address), security }
    }

    pub const fn tcp(&self) -> Option<SocketAddr> {
        if let Place::Tcp(address) = self.place { Some(address) } else { None }
    }
}

/// A new connection.
pub struct Accepted {
    pub socket: Box<dyn Stream>,
    pub from: SocketAddr,
    pub security: Security,
    /// The size of its queues, unless the kernel has chosen it.
    pub queue_bytes: Option<usize>,
}

#[derive(Debug, Default)]
pub struct Listeners {
    /// The endpoints have the ports that the system has picked.
    sockets: Vec<(Box<dyn Listener>, Endpoint)>,
    /// The socket that was tried last. They take turns, so that a busy one does not starve another.
    last: usize,
    /// The time of the next attempt. Events are edges, so it is set until accept blocks.
    due: Option<Nanos>,
    queue_bytes: Option<usize>,
}

impl Listeners {
    /// The connections of its sockets will begin with queues of this size.
    pub fn with_queues(queue_bytes: Option<usize>) -> Self {
        Self { queue_bytes, ..Self::default() }
    }

    /// Opens one more socket, and returns its endpoint.
    pub fn bind(
        &mut self,
        mut at: Endpoint,
        network: &dyn Network,
        token: usize,
    ) -> io::Result<Endpoint> {
        let socket = match self.queue_bytes {
            Some(bytes) => network.listen_with_queues(&at.place, token, bytes as u32)?,
            None => network.listen(&at.place, token)?,
        };
        if let Place::Tcp(address) = &mut at.place {
            *address = socket.address()?.expect("it is an IP socket");
        }
        self.sockets.push((socket, at.clone()));
        self.due = Some(Nanos::ZERO);
        Ok(at)
    }

    /// The TCP addresses, in the order in which they were bound.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.sockets.iter().filter_map(|(_, endpoint)| endpoint.tcp())
    }

    /// A socket has an event. This does not end a pause.
    pub fn on_event(&mut self) {
        self.due.get_or_insert(Nanos::ZERO);
    }

    /// When [`Listeners::accept_due`] may return a connection without a new event.
    pub const fn next_wakeup(&self) -> Option<Nanos> {
        self.due
    }

    /// Leaves new connections in the kernel's queue until this time.
    pub const fn pause(&mut self, until: Nanos) {
        self.due = Some(until);
    }

    /// Ends a pause early, because a closed connection has freed a descriptor.
    pub fn end_pause(&mut self) {
        self.due = self.due.and(Some(Nanos::ZERO));
    }

    /// Returns the next connection, if an attempt is due. An error starts a pause.
    pub fn accept_due(&mut self, now: Nanos) -> io::Result<Option<Accepted>> {
        if self.due.is_none_or(|at| at > now) {
            return Ok(None);
        }

        let accepted = self.accept();
        match accepted {
            Ok(Some(_)) => {}
            Ok(None) => self.due = None,
            Err(_) => self.pause(now.plus(PAUSE)),
        }
        accepted
    }

    /// Returns the next connection, or `None` if no socket has one.
    fn accept(&mut self) -> io::Result<Option<Accepted>> {
        for _ in 0..self.sockets.len() {
            self.last = (self.last + 1) % self.sockets.len();
            let (listener, endpoint) = &self.sockets[self.last];
            if let Some((socket, from)) = next(|| listener.accept())? {
                let from = from.unwrap_or(LOCAL);
                let (security, queue_bytes) = (endpoint.security, self.queue_bytes);
                return Ok(Some(Accepted { socket, from, security, queue_bytes }));
            }
        }
        Ok(None)
    }
}

/// Returns the next connection from `accept`, or `None` if no connection is waiting.
fn next<T>(mut accept: impl FnMut() -> io::Result<T>) -> io::Result<Option<T>> {
    let mut failed = 0;
    loop {
        match accept() {
            Ok(connection) => return Ok(Some(connection)),
            Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(None),
            Err(e) if failed < MAX_FAILED && is_of_one_connection(&e) => failed += 1,
            Err(e) => return Err(e),
        }
    }
}

fn is_of_one_connection(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| OF_ONE_CONNECTION.contains(&code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_error_of_one_connection_does_not_stop_the_next() {
        for code in OF_ONE_CONNECTION {
            let mut results = vec![Ok(7), Err(io::Error::from_raw_os_error(*code))];
            let taken = next(|| results.pop().expect("no third call"));
            assert_eq!(taken.expect("the next connection"), Some(7), "errno {code}");
        }
    }

    #[test]
    fn accept_error_of_the_process_and_one_without_end_are_returned() {
        for code in [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM, libc::EINVAL] {
            let mut calls = 0;
            let taken = next::<()>(|| {
                calls += 1;
                Err(io::Error::from_raw_os_error(code))
            });
            assert_eq!((taken.unwrap_err().raw_os_error(), calls), (Some(code), 1));
        }
        let taken = next::<()>(|| Err(io::Error::from_raw_os_error(libc::EPERM)));
        assert_eq!(taken.unwrap_err().raw_os_error(), Some(libc::EPERM));
        assert!(matches!(next::<()>(|| Err(ErrorKind::WouldBlock.into())), Ok(None)));
    }
}
