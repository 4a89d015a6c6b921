//! Limits the connections and the memory of peers. Members have priority.
//!
//! - A connection without a HELLO gets a remaining slot, and 4 KiB of input (`link`). The
//!   oldest such connection is closed if the next one finds no slot.
//! - While this node knows its members, all other nodes share `MAX_NON_MEMBER_CONNECTIONS` and
//!   `MAX_NON_MEMBER_INPUT_BYTES`.
//! - All peers together share `MAX_PEER_CONNECTIONS` and `MAX_PEER_INPUT_BYTES`. Only these limits
//!   apply to members, and to any node while this one waits for its members.
//!
//! Invariant: a member is always admitted: the oldest connection of a node that is not a member
//! is closed for it.
//!
//! Membership is looked up when it matters, not remembered from the handshake: the node may have
//! been added or removed since.
//!
//! Non-members are not locked out, because they include a node that waits to be added and a leader
//! that this node does not know yet. A node that claims to be a member is believed, because the
//! port has no passwords.

use super::{Kind, Peers, Socket, has_members, known_incarnation};
use beachdb_base::limits::MAX_FRAME_BYTES;
use beachdb_base::{Nanos, ReplicaId};
use beachdb_node::Node;
use beachdb_proto::{Effect, ErrorCode, ErrorReply};

/// Most connections from peers. The next one receives `TOO_MANY_CONNECTIONS` and is closed. If it
/// comes from a member, the oldest connection of a node that is not a member is closed instead.
const MAX_PEER_CONNECTIONS: usize = 256;
/// Most of these connections from nodes that are not members, while this node knows its members.
/// The next one receives `TOO_MANY_CONNECTIONS`.
const MAX_NON_MEMBER_CONNECTIONS: usize = 16;
/// Most bytes of incomplete frames from peers, over all connections, as announced in their headers.
/// Above it the connection with the largest frame of a node that is not a member is closed. If
/// there is none, the connection with the newest frame is closed.
const MAX_PEER_INPUT_BYTES: usize = 256 << 20;
/// The same limit for nodes that are not members, while this node knows its members: two frames of
/// the largest size.
const MAX_NON_MEMBER_INPUT_BYTES: usize = 2 * MAX_FRAME_BYTES;

/// Connections above the limit that may wait for their HELLO or their refusal.
const MAX_GREETED: usize = 64;
/// Smaller frames are not counted, because one read of any connection may bring this much.
const SMALL_BYTES: usize = 64 << 10;

fn is_member(replica: &ReplicaId, local: &Node) -> bool {
    let known = known_incarnation(local, replica.node);
    known != 0 && known == replica.incarnation
}

impl Peers {
    /// Closes the oldest connection without a HELLO, if a new one would exceed the limit.
    pub(super) fn evict_unidentified(&mut self, now: Nanos) {
        let accepted = |socket: &&Socket| matches!(socket.kind, Kind::Accepted { .. });
        if self.sockets.values().filter(accepted).count() < MAX_PEER_CONNECTIONS + MAX_GREETED {
            return;
        }
        let unknown = self.tokens_of(|it| matches!(it.kind, Kind::Accepted { from: None, .. }));
        if let Some(token) = unknown.into_iter().min_by_key(|it| self.sockets[it].link.since()) {
            self.counts.refused += 1;
            self.close(now, token, "too many connections have not identified themselves");
        }
    }

    /// Checks that this replica is within the limits. For a member, another connection is closed if
    /// necessary.
    pub(super) fn check_connections(
        &mut self,
        now: Nanos,
        replica: &ReplicaId,
        local: &Node,
    ) -> Result<(), ErrorReply> {
        let full = |message: String| {
            let mut error =
                ErrorReply::new(ErrorCode::TooManyConnections, Effect::NotApplied, message);
            error.retry_after_ms = 1_000;
            Err(error)
        };
        let mut all = 0;
        let mut non_members = Vec::new();
        for (token, socket) in &self.sockets {
            let Some(dialer) = socket.dialer() else { continue };
            all += 1;
            if !is_member(&dialer.replica, local) {
                non_members.push((socket.link.since(), *token));
            }
        }
        let member = is_member(replica, local);
        if !member && has_members(local) && non_members.len() >= MAX_NON_MEMBER_CONNECTIONS {
            return full(format!(
                "this node accepts at most {MAX_NON_MEMBER_CONNECTIONS} connections from nodes that are not members, and the connecting \
                 node is not a member"
            ));
        }
        if all < MAX_PEER_CONNECTIONS {
            return Ok(());
        }
        match non_members.into_iter().min().filter(|_| member) {
            Some((_, token)) => {
                self.counts.refused += 1;
                self.close(now, token, "closed to admit a member");
                Ok(())
            }
            None => full(format!(
                "this node has reached its limit of {MAX_PEER_CONNECTIONS} connections from other nodes"
            )),
        }
    }

    /// Checks the memory of all incomplete frames, after this connection was read.
    pub(super) fn check_input(&mut self, now: Nanos, token: usize, local: &Node) {
        let held = |socket: &Socket| Some(socket.link.held()).filter(|held| *held > SMALL_BYTES);
        let Some(this) = self.sockets.get(&token).filter(|socket| held(socket).is_some()) else {
            return;
        };
        let mine = this.dialer().is_none_or(|dialer| !is_member(&dialer.replica, local));
        let mut all = 0;
        let mut of_non_members = 0;
        let mut largest = None;
        for (token, socket) in &self.sockets {
            let (Some(held), Some(dialer)) = (held(socket), socket.dialer()) else { continue };
            all += held;
            if !is_member(&dialer.replica, local) {
                of_non_members += held;
                largest = largest.max(Some((held, *token)));
            }
        }
        let victim = if all > MAX_PEER_INPUT_BYTES {
            largest.map_or(token, |(_, token)| token)
        } else if mine && has_members(local) && of_non_members > MAX_NON_MEMBER_INPUT_BYTES {
            token
        } else {
            return;
        };
        let message = format!(
            "too many bytes of incomplete frames: {all} from all nodes, {of_non_members} from nodes that are not members"
        );
        let mut error = ErrorReply::new(ErrorCode::Busy, Effect::NotApplied, message);
        error.retry_after_ms = 1_000;
        let Some(socket) = self.sockets.get(&victim) else { return };
        let who = socket.dialer_name();
        self.refuse(now, victim, error);
        log_once!(
            warn,
            self,
            now,
            "peers: disconnected, too many bytes of incomplete frames node={who}"
        );
    }
}
