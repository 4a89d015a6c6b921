//! Chooses the node for a connection: the given endpoints in turn, and the leader if a node names
//! it.
//!
//! Invariants:
//! - Two redirects in a row are followed without a pause. After the third refusal the connection
//!   waits, so that nodes that name each other do not cause a busy loop.
//! - A node may name a leader that the connection has never been able to use. When the connection
//!   returns to that node, the node forwards the writes. A leader that dies during the run does not
//!   cause this.
//! - Each host name is resolved only once, in the driver's thread. A cluster has few members, and
//!   they usually have numeric addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

/// Redirects followed without a pause.
const MAX_HOPS: u32 = 2;
/// The pause if a node names no leader and advises no pause.
const PAUSE_MS: u32 = 20;
/// How long to wait for each address of a leader's name.
const PATIENCE: Duration = Duration::from_secs(1);

/// The address of a server by its name; `None` if the name has no address. If it has several, each
/// may take up to `timeout`.
pub fn look_up(name: &str, timeout: Duration) -> io::Result<Option<SocketAddr>> {
    Ok(one_that_answers(&name.to_socket_addrs()?.collect::<Vec<_>>(), timeout))
}

/// The first address that accepts connections, or else the first one. `localhost`, for example, may
/// have an IPv4 and an IPv6 address.
fn one_that_answers(addresses: &[SocketAddr], timeout: Duration) -> Option<SocketAddr> {
    let answers = |at: &&SocketAddr| TcpStream::connect_timeout(at, timeout).is_ok();
    let found = if addresses.len() > 1 { addresses.iter().find(answers) } else { None };
    found.or(addresses.first()).copied()
}

/// Addresses of the leaders that nodes have named, by their text; `None` if a name cannot be
/// resolved.
#[derive(Debug, Default)]
pub struct Names {
    known: BTreeMap<String, Option<SocketAddr>>,
}

impl Names {
    fn address(&mut self, name: &str) -> Option<SocketAddr> {
        if name.is_empty() {
            return None;
        }
        if let Some(known) = self.known.get(name) {
            return *known;
        }
        let found = look_up(name, PATIENCE).ok().flatten();
        self.known.insert(name.to_owned(), found);
        found
    }
}

/// Why a connection is opened to a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Approach {
    /// The user has named it.
    Given,
    /// Another node has named it as the leader.
    Redirected,
    /// The user has named it, and its leader is unreachable.
    Forwarding,
}

/// The route of a connection.
#[derive(Debug)]
pub struct Course {
    /// The current address, or the next one to connect to.
    pub endpoint: SocketAddr,
    /// Its index in the given endpoints. For a leader that a node named, the index of the last
    /// given endpoint.
    at: usize,
    hops: u32,
    is_redirected: bool,
    /// The current node has served a request.
    has_served: bool,
    /// The earlier nodes that have served a request.
    reached: BTreeSet<SocketAddr>,
    /// The given endpoints whose redirect has failed.
    forwarders: BTreeSet<SocketAddr>,
}

impl Course {
    /// Begins with endpoint number `at`, modulo their number.
    #[must_use]
    pub fn new(endpoints: &[SocketAddr], at: usize) -> Self {
        Self {
            endpoint: endpoints[at % endpoints.len()],
            at,
            hops: 0,
            is_redirected: false,
            has_served: false,
            reached: BTreeSet::new(),
            forwarders: BTreeSet::new(),
        }
    }

    /// Why the connection uses its current address.
    #[must_use]
    pub fn approach(&self) -> Approach {
        if self.is_redirected {
            Approach::Redirected
        } else if self.forwarders.contains(&self.endpoint) {
            Approach::Forwarding
        } else {
            Approach::Given
        }
    }

    /// How long to wait for the connection. A leader behind a firewall must not stall the run.
    #[must_use]
    pub fn patience(&self, timeout: Duration) -> Duration {
        if self.is_redirected { timeout.min(PATIENCE) } else { timeout }
    }

    /// The node served a request.
    pub const fn served(&mut self) {
        self.hops = 0;
        self.has_served = true;
    }

    /// The connection broke, or could not be made.
    pub fn broken(&mut self, endpoints: &[SocketAddr]) {
        if self.is_redirected && !self.has_served && !self.reached.contains(&self.endpoint) {
            self.redirect_failed(endpoints);
        }
        self.rotate(endpoints);
    }

    fn redirect_failed(&mut self, endpoints: &[SocketAddr]) {
        self.forwarders.insert(endpoints[self.at % endpoints.len()]);
    }

    fn rotate(&mut self, endpoints: &[SocketAddr]) {
        self.at += 1;
        self.move_to(endpoints[self.at % endpoints.len()], false);
    }

    fn move_to(&mut self, endpoint: SocketAddr, is_redirected: bool) {
        if std::mem::take(&mut self.has_served) {
            self.reached.insert(self.endpoint);
        }
        self.endpoint = endpoint;
        self.is_redirected = is_redirected;
    }

    /// The node is not the leader. `leader` is `None` if it knows none. Returns how many ms to
    /// wait before connecting to the new endpoint.
    pub fn refused(
        &mut self,
        endpoints: &[SocketAddr],
        names: &mut Names,
        leader: Option<&str>,
        retry_after_ms: u32,
    ) -> u32 {
        let address = leader.and_then(|name| names.address(name)).filter(|at| *at != self.endpoint);
        if leader.is_some() && address.is_none() {
            self.redirect_failed(endpoints);
        }

        match address {
            Some(leader) if self.hops < MAX_HOPS => {
                self.hops += 1;
                self.move_to(leader, true);
                0
            }
            _ => {
                self.hops = 0;
                self.rotate(endpoints);
                if retry_after_ms == 0 { PAUSE_MS } else { retry_after_ms }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(ports: &[u16]) -> Vec<SocketAddr> {
        ports.iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port))).collect()
    }

    /// A name with several addresses stands for the first one that answers.
    #[test]
    fn of_the_addresses_of_a_name_the_one_that_answers_is_taken() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let alive = listener.local_addr().unwrap();
        // No server listens on port 1.
        let gone = endpoints(&[1])[0];
        let of = |all: &[SocketAddr]| one_that_answers(all, PATIENCE);
        assert_eq!(of(&[gone, alive]), Some(alive));
        assert_eq!((of(&[gone, gone]), of(&[])), (Some(gone), None));
    }

    #[test]
    fn a_named_leader_is_next_without_a_pause_and_nobody_is_the_neighbour_after_one() {
        let all = endpoints(&[1, 2, 3]);
        let mut course = Course::new(&all, 0);
        let mut names = Names::default();
        assert_eq!(course.refused(&all, &mut names, Some("127.0.0.1:9"), 100), 0);
        assert_eq!(course.endpoint.port(), 9);
        course.served();
        assert_eq!(course.refused(&all, &mut names, None, 100), 100);
        assert_eq!(course.endpoint.port(), 2);
        assert_eq!(course.refused(&all, &mut names, Some("not an address"), 0), PAUSE_MS);
        assert_eq!(course.endpoint.port(), 3);
    }

    #[test]
    fn follower_forwards_only_for_a_leader_that_was_never_reached() {
        let all = endpoints(&[1]);
        let mut names = Names::default();
        for (has_served, expected) in [(false, Approach::Forwarding), (true, Approach::Given)] {
            let mut course = Course::new(&all, 0);
            course.refused(&all, &mut names, Some("127.0.0.1:9"), 0);
            if has_served {
                course.served();
            }
            course.broken(&all);
            course.refused(&all, &mut names, Some("127.0.0.1:9"), 0);
            course.broken(&all);
            assert_eq!(course.approach(), expected);
        }

        for (leader, forwards) in [(None, false), (Some(""), true), (Some("127.0.0.1:1"), true)] {
            let mut course = Course::new(&all, 0);
            course.refused(&all, &mut names, leader, 0);
            assert_eq!(course.approach() == Approach::Forwarding, forwards, "{leader:?}");
        }
    }

    #[test]
    fn nodes_that_name_each_other_are_left_after_two_hops() {
        let all = endpoints(&[1, 2, 3]);
        let mut course = Course::new(&all, 0);
        let mut names = Names::default();
        let mut seen = Vec::new();
        for _ in 0..4 {
            let other = if course.endpoint.port() == 1 { "127.0.0.1:2" } else { "127.0.0.1:1" };
            let pause = course.refused(&all, &mut names, Some(other), 50);
            seen.push((course.endpoint.port(), pause));
        }
        assert_eq!(seen, [(2, 0), (1, 0), (2, 50), (1, 0)]);
    }
}
