//! How many connections peers may have, and how much memory: members first.
//!
//! | who | connections | bytes of half-received frames |
//! |---|---|---|
//! | has not said HELLO | what is left; the oldest goes when there is no place to greet the next one | 4 KiB each (`peer_link`) |
//! | no member, while this node knows its members | `MAX_STRANGER_CONNECTIONS` | `MAX_STRANGER_INPUT_BYTES` together |
//! | a member; any node, while this one waits for its members | `MAX_PEER_CONNECTIONS`, all together | `MAX_PEER_INPUT_BYTES`, all together |
//!
//! Invariant: a member always finds a place: the oldest connection of a node that is not a member
//! is closed for it.
//!
//! Membership is looked up when it matters, not remembered from the handshake: the node may have
//! been added or removed since.
//!
//! What it does not do: keep strangers out. A node that waits to be added, and a leader of which
//! this node has not heard yet, are strangers, too; and whoever says that it is a member is taken
//! for one (the port has no passwords).

use super::{Dialer, Kind, Peers, Socket, Standing};
use beachdb_base::limits::MAX_FRAME_BYTES;
use beachdb_base::{Nanos, ReplicaId};
use beachdb_proto::{Effect, ErrorCode, ErrorReply};

/// Most connections from peers. The next one receives `TOO_MANY_CONNECTIONS` and is closed. If it
/// comes from a member, the oldest connection of a node that is not a member is closed instead.
const MAX_PEER_CONNECTIONS: usize = 256;
/// Most of these connections from nodes that are not members, while this node knows its members.
/// The next one receives `TOO_MANY_CONNECTIONS`.
const MAX_STRANGER_CONNECTIONS: usize = 16;
/// Most bytes of incomplete frames from peers, over all connections, as announced in their headers.
/// Above it the connection with the largest frame of a node that is not a member is closed. If
/// there is none, the connection with the newest frame is closed.
const MAX_PEER_INPUT_BYTES: usize = 256 << 20;
/// The same limit for nodes that are not members, while this node knows its members: two frames of
/// the largest size.
const MAX_STRANGER_INPUT_BYTES: usize = 2 * MAX_FRAME_BYTES;

/// Connections above the limit that are greeted, or told that there is no place.
const MAX_GREETED: usize = 64;
/// Frames below this are not counted: what one read of each connection brings.
const SMALL_BYTES: usize = 64 << 10;

fn is_member(replica: &ReplicaId, standing: &dyn Standing) -> bool {
    let known = standing.known(replica.node);
    known != 0 && known == replica.incarnation
}

impl Socket {
    /// The node that dialed it, if it is an accepted connection and HELLO has arrived.
    pub(super) fn dialer(&self) -> Option<&Dialer> {
        match &self.kind {
            Kind::Accepted { from, .. } => from.as_ref(),
            Kind::Dialed { .. } => None,
        }
    }
}

impl Peers {
    /// Makes room for a connection that has not said who it is: at worst the oldest one of that
    /// kind goes.
    pub(super) fn make_place_to_greet(&mut self, now: Nanos) {
        let accepted = |socket: &&Socket| matches!(socket.kind, Kind::Accepted { .. });
        if self.sockets.values().filter(accepted).count() < MAX_PEER_CONNECTIONS + MAX_GREETED {
            return;
        }
        let unknown = |socket: &Socket| matches!(socket.kind, Kind::Accepted { from: None, .. });
        let oldest = self
            .sockets
            .iter()
            .filter(|(_, socket)| unknown(socket))
            .min_by_key(|(_, socket)| socket.link.since())
            .map(|(token, _)| *token);
        if let Some(token) = oldest {
            self.counts.refused += 1;
            self.close(now, token, "too many connections have not identified themselves");
        }
    }

    /// Whether there is a place for this replica; for a member one is made.
    pub(super) fn find_place(
        &mut self,
        now: Nanos,
        replica: &ReplicaId,
        standing: &dyn Standing,
    ) -> Result<(), ErrorReply> {
        let full = |message: String| {
            let mut error =
                ErrorReply::new(ErrorCode::TooManyConnections, Effect::NotApplied, message);
            error.retry_after_ms = 1_000;
            Err(error)
        };
        let mut all = 0;
        let mut strangers = Vec::new();
        for (token, socket) in &self.sockets {
            let Some(dialer) = socket.dialer() else { continue };
            all += 1;
            if !is_member(&dialer.replica, standing) {
                strangers.push((socket.link.since(), *token));
            }
        }
        let member = is_member(replica, standing);
        if !member && standing.has_members() && strangers.len() >= MAX_STRANGER_CONNECTIONS {
            return full(format!(
                "this node accepts at most {MAX_STRANGER_CONNECTIONS} connections from nodes that are not members, and the connecting \
                 node is not a member"
            ));
        }
        if all < MAX_PEER_CONNECTIONS {
            return Ok(());
        }
        match strangers.into_iter().min().filter(|_| member) {
            Some((_, token)) => {
                self.counts.refused += 1;
                self.close(now, token, "closed to make room for a member");
                Ok(())
            }
            None => full(format!(
                "this node has reached its limit of {MAX_PEER_CONNECTIONS} connections from other nodes"
            )),
        }
    }

    /// Looks whether half-received frames are too many bytes, after this connection was read.
    pub(super) fn check_input(&mut self, now: Nanos, token: usize, standing: &dyn Standing) {
        let held = |socket: &Socket| Some(socket.link.held()).filter(|held| *held > SMALL_BYTES);
        let Some(this) = self.sockets.get(&token).filter(|socket| held(socket).is_some()) else {
            return;
        };
        let mine = this.dialer().is_none_or(|dialer| !is_member(&dialer.replica, standing));
        let (mut all, mut of_strangers, mut largest) = (0, 0, None);
        for (token, socket) in &self.sockets {
            let (Some(held), Some(dialer)) = (held(socket), socket.dialer()) else { continue };
            all += held;
            if !is_member(&dialer.replica, standing) {
                of_strangers += held;
                largest = largest.max(Some((held, *token)));
            }
        }
        let victim = if all > MAX_PEER_INPUT_BYTES {
            largest.map_or(token, |(_, token)| token)
        } else if mine && standing.has_members() && of_strangers > MAX_STRANGER_INPUT_BYTES {
            token
        } else {
            return;
        };
        let message = format!(
            "too many bytes of incomplete frames: {all} from all nodes, {of_strangers} from nodes that are not members"
        );
        let mut error = ErrorReply::new(ErrorCode::Busy, Effect::NotApplied, message);
        error.retry_after_ms = 1_000;
        let Some(socket) = self.sockets.get_mut(&victim) else { return };
        let unknown = || "unknown".to_owned();
        let who = socket.dialer().map_or_else(unknown, |dialer| dialer.replica.to_string());
        socket.link.refuse(now, error);
        self.counts.refused += 1;
        self.forget_sender(victim);
        self.mark_dirty(victim);
        say!(
            warn,
            self,
            now,
            "peers: disconnected, too many bytes of incomplete frames node={who}"
        );
    }
}
