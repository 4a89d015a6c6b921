//! Detects that the process of a peer has died, so that Raft need not wait for its timeout.
//!
//! The kernel closes the connections and the port of a dead process. A peer therefore counts as
//! dead if all of these are true:
//!
//! - The link to it was up, and has ended.
//! - A new connection to the same socket address is refused. Other addresses of the peer's name may
//!   never have had a listener.
//! - No connection from it is open, so its last message has been read.
//!
//! A frozen process still accepts connections, and an unreachable host does not answer. A firewall
//! that rejects connections looks like a death, which Raft tolerates.

use super::dialing::Purpose;
use super::{Happened, Peers, Socket};
use beachdb_base::ReplicaId;
use beachdb_proto::peer::Lane;
use std::io;
use std::net::SocketAddr;

/// The delay before a probe: an attempt to connect that does not wait for the backoff.
const PROBE_DELAY_NS: u64 = 5_000_000;
/// One probe is not enough, because a dying process may close its port after its connections.
const PROBES: u8 = 3;

/// The evidence for the death of one peer.
#[derive(Debug, Default)]
pub struct DeathWatch {
    /// The address of the last attempt to connect.
    dialed: Option<SocketAddr>,
    /// The replica and the address of the last link that ended, until its death is reported.
    lost: Option<(ReplicaId, SocketAddr)>,
    /// The probes since the last stable link or death. They are limited, because a peer may drop
    /// every link.
    probes: u8,
}

impl DeathWatch {
    pub const fn dialing(&mut self, address: SocketAddr) {
        self.dialed = Some(address);
    }

    /// The link to `replica` has ended. `was_stable`: it had been up for a while.
    pub fn link_ended(&mut self, replica: ReplicaId, was_stable: bool) {
        self.lost = self.dialed.map(|address| (replica, address));
        if was_stable {
            self.probes = 0;
        }
    }

    /// The delay before the next attempt, if this attempt is a probe.
    pub fn take_probe(&mut self) -> Option<u64> {
        let is_due = self.lost.is_some() && self.probes < PROBES;
        self.probes += u8::from(is_due);
        is_due.then_some(PROBE_DELAY_NS)
    }

    /// The last attempt was refused. Returns the replica that has died, once.
    fn refused(&mut self, is_connected: impl Fn(ReplicaId) -> bool) -> Option<ReplicaId> {
        let (replica, address) = self.lost?;
        if self.dialed != Some(address) || is_connected(replica) {
            return None;
        }
        *self = Self::default();
        Some(replica)
    }
}

impl Peers {
    /// A TCP handshake has failed. Reports the death of the peer, if this completes the evidence.
    pub(super) fn connect_failed(&mut self, purpose: Purpose, error: &io::Error) {
        let Purpose::Lane(node, Lane::Raft) = purpose else { return };
        if error.kind() != io::ErrorKind::ConnectionRefused {
            return;
        }
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let is_connected = |replica| {
            self.sockets.values().filter_map(Socket::dialer).any(|from| from.replica == replica)
        };
        let died = peer.slot_mut(Lane::Raft).death_watch.refused(is_connected);
        self.happened.extend(died.map(Happened::Died));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::NodeId;

    const PEER: ReplicaId = ReplicaId { node: NodeId(2), incarnation: 7 };

    fn port(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    fn after_a_link() -> DeathWatch {
        let mut watch = DeathWatch::default();
        watch.dialing(port(1));
        watch.link_ended(PEER, false);
        watch
    }

    #[test]
    fn death_is_reported_once() {
        let mut watch = after_a_link();
        assert_eq!(watch.refused(|_| false), Some(PEER));
        watch.dialing(port(1));
        assert_eq!(watch.refused(|_| false), None);
        assert_eq!(watch.take_probe(), None);
    }

    #[test]
    fn refusal_alone_is_no_death() {
        let mut watch = DeathWatch::default();
        watch.dialing(port(1));
        assert_eq!(watch.refused(|_| false), None);
    }

    #[test]
    fn other_address_is_no_evidence() {
        let mut watch = after_a_link();
        watch.dialing(port(2));
        assert_eq!(watch.refused(|_| false), None);
        watch.dialing(port(1));
        assert_eq!(watch.refused(|_| false), Some(PEER));
    }

    #[test]
    fn connected_peer_is_alive() {
        let mut watch = after_a_link();
        assert_eq!(watch.refused(|replica| replica == PEER), None);
        assert_eq!(watch.refused(|_| false), Some(PEER));
    }

    #[test]
    fn probes_are_limited() {
        let mut watch = after_a_link();
        let mut probes_after = |was_stable| {
            watch.link_ended(PEER, was_stable);
            std::iter::from_fn(|| watch.take_probe()).count()
        };
        assert_eq!([false, false, true].map(&mut probes_after), [3, 0, 3]);
    }
}
