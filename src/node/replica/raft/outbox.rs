//! [`Outbox`]: holds back the messages that must wait for a sync of the log, and counts all
//! messages.
//!
//! ```text
//!  Raft ─ Send{after: None} ─────────────────────────────────────────▶ Action::Send
//!       ─ Send{after: io} ─▶ gated ── io durable, term unchanged ────▶ Action::Send
//!                              └───── term changed, or queue full ───▶ dropped and counted
//! ```
//!
//! Invariants:
//! - A message with `after` leaves only when everything up to that [`IoId`] is durable ("persist
//!   before respond", pitfall 2). It never leaves in a later term than the one in which it was
//!   made.
//! - At most `MAX_GATED_MESSAGES` messages wait for one replica, and `MAX_GATED_MESSAGES_ALL` in
//!   total, so a hanging disk does not increase the node's memory. The oldest are dropped first,
//!   because the newest carry more information. Raft tolerates the loss.
//! - Raft never sees a message for a different replica or incarnation (pitfall 31), or from a
//!   different cluster of any name. [`Replica::accepts`](crate::replica::Replica::accepts) drops
//!   those.
//!
//! The outbox does not keep messages in order, and neither does the network. It knows no addresses.

use crate::Action;
use beachdb_base::{ReplicaId, Term};
use beachdb_proto::documents::PeerCounters;
use beachdb_raft::{IoId, Message};
use std::collections::VecDeque;

/// Most messages to one replica that wait for a sync of this one's log; above it the oldest is
/// dropped (Raft tolerates the loss).
const MAX_GATED_MESSAGES: usize = 256;
/// Messages to all replicas that wait for a sync; above it the oldest is dropped.
const MAX_GATED_MESSAGES_ALL: usize = 4_096;

#[derive(Debug)]
struct Gated {
    after: IoId,
    /// This replica's term when the message was made.
    term: Term,
    message: Message,
}

/// The messages that wait for a sync of the log.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// By `after`.
    gated: VecDeque<Gated>,
    /// Everything up to here is durable.
    durable: IoId,
    /// The replica adds the messages that arrive.
    pub counters: PeerCounters,
}

impl Outbox {
    /// Sends a message, or holds it back. `term` is this replica's, even if the message carries
    /// another one.
    pub fn send(
        &mut self,
        message: Message,
        after: Option<IoId>,
        term: Term,
        out: &mut Vec<Action>,
    ) {
        let gate = after.filter(|io| *io > self.durable);
        let Some(after) = gate.filter(|_| !beachdb_base::planted!(OutboxIgnoresGates)) else {
            self.counters.sent += 1;
            out.push(Action::Send(message));
            return;
        };
        self.make_room(message.to);
        let at = self.gated.partition_point(|gated| gated.after <= after);
        self.gated.insert(at, Gated { after, term, message });
    }

    fn make_room(&mut self, to: ReplicaId) {
        let for_it = self.gated.iter().filter(|gated| gated.message.to == to).count();
        let oldest = if for_it >= MAX_GATED_MESSAGES {
            self.gated.iter().position(|gated| gated.message.to == to)
        } else if self.gated.len() >= MAX_GATED_MESSAGES_ALL {
            Some(0)
        } else {
            None
        };
        if let Some(at) = oldest {
            self.gated.remove(at);
            self.counters.dropped_full += 1;
        }
    }

    /// Everything up to `io` is durable; `term` is the one now.
    pub fn persisted(&mut self, io: IoId, term: Term, out: &mut Vec<Action>) {
        self.durable = self.durable.max(io);
        while let Some(gated) = self.gated.pop_front_if(|gated| gated.after <= self.durable) {
            if gated.term == term {
                self.counters.sent += 1;
                out.push(Action::Send(gated.message));
            } else {
                self.counters.dropped_stale += 1;
            }
        }
    }

    /// Messages that wait for a sync.
    #[cfg(test)]
    pub fn waiting(&self) -> usize {
        self.gated.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::NodeId;
    use beachdb_raft::message::Body;

    fn replica(node: u64) -> ReplicaId {
        ReplicaId { node: NodeId(node), incarnation: node }
    }

    fn message(to: u64, term: u64) -> Message {
        let body = Body::VoteReply { granted: true };
        Message { from: replica(1), to: replica(to), term: Term(term), body }
    }

    fn sent(out: &mut Vec<Action>) -> Vec<(u64, u64)> {
        let take = |effect| match effect {
            Action::Send(message) => (message.to.node.0, message.term.0),
            other => panic!("{other:?}"),
        };
        out.drain(..).map(take).collect()
    }

    #[test]
    fn pitfall_02_a_gated_message_leaves_when_its_sync_is_done_and_not_before() {
        let mut outbox = Outbox::default();
        let mut out = Vec::new();
        outbox.send(message(2, 1), Some(IoId(2)), Term(1), &mut out);
        outbox.send(message(3, 1), Some(IoId(1)), Term(1), &mut out);
        outbox.send(message(4, 1), None, Term(1), &mut out);
        assert_eq!(sent(&mut out), [(4, 1)]);
        outbox.persisted(IoId(1), Term(1), &mut out);
        assert_eq!(sent(&mut out), [(3, 1)]);
        outbox.persisted(IoId(2), Term(1), &mut out);
        assert_eq!(sent(&mut out), [(2, 1)]);
        outbox.send(message(2, 1), Some(IoId(2)), Term(1), &mut out);
        assert_eq!(sent(&mut out), [(2, 1)], "it is durable already");
    }

    #[test]
    fn pitfall_16_a_gated_message_of_an_older_term_never_leaves() {
        let mut outbox = Outbox::default();
        let mut out = Vec::new();
        outbox.send(message(2, 1), Some(IoId(1)), Term(1), &mut out);
        outbox.send(message(2, 2), Some(IoId(2)), Term(2), &mut out);
        outbox.persisted(IoId(2), Term(2), &mut out);
        assert_eq!(sent(&mut out), [(2, 2)]);
        assert_eq!(outbox.counters.dropped_stale, 1);
    }

    #[test]
    fn a_full_queue_drops_its_oldest_message_and_counts_it() {
        let mut outbox = Outbox::default();
        let mut out = Vec::new();
        outbox.send(message(3, 1), Some(IoId(1)), Term(1), &mut out);
        for n in 0..=MAX_GATED_MESSAGES as u64 {
            outbox.send(message(2, n), Some(IoId(2)), Term(1), &mut out);
        }
        assert_eq!((outbox.waiting(), outbox.counters.dropped_full), (MAX_GATED_MESSAGES + 1, 1));
        outbox.persisted(IoId(2), Term(1), &mut out);
        assert_eq!(sent(&mut out)[..2], [(3, 1), (2, 1)], "the other replica's is still there");
    }
}
