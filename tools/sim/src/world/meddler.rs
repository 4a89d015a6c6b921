//! [`Meddler`]: stands between a server and its node, and delivers messages late, twice, or from
//! another cluster.
//!
//! TCP and the handshakes make such messages rare, but the node must not depend on that.

use crate::hooks::{Marks, Node};
use crate::sockets::{Poller, SharedTcp};
use beachdb_base::{ClusterUid, LogIndex, Membership, Nanos, NodeId, ReplicaId, Term};
use beachdb_env::Random;
use beachdb_env::sim::SimRandom;
use beachdb_node::Event;
use beachdb_raft::message::{Append, Body};
use beachdb_raft::{Message, Role};
use std::collections::BTreeMap;

pub const LATE_COPY: &str = "proposal delivered again in a later term";

pub struct Meddler {
    pub marks: Marks,
    random: SimRandom,
    tcp: SharedTcp,
    /// Each event reaches its node in the first turn after its time.
    held: Vec<(Nanos, Poller, Event)>,
    /// The last proposal with writes, by receiver and sender. A leader forgets the proposals of its
    /// earlier terms, and random delays are too short to span two elections.
    proposals: BTreeMap<(Poller, NodeId), (Message, ClusterUid)>,
}

const fn event_of(message: Message, cluster: ClusterUid) -> Event {
    Event::Peer { message, cluster, after: Nanos::ZERO }
}

impl Meddler {
    pub fn new(random: SimRandom, tcp: SharedTcp) -> Self {
        Self { marks: Marks::default(), random, tcp, held: Vec::new(), proposals: BTreeMap::new() }
    }

    /// A message arrives. Returns whether only a later copy reaches the node.
    pub fn withholds(
        &mut self,
        now: Nanos,
        receiver: Poller,
        message: &Message,
        cluster: ClusterUid,
    ) -> bool {
        if matches!(&message.body, Body::Propose(proposal) if !proposal.batches.is_empty()) {
            self.proposals.insert((receiver, message.from.node), (message.clone(), cluster));
        }

        let quality = self.tcp.borrow_mut().paths.quality(now);
        if !self.random.chance(quality.duplicate_ppm, 1_000_000) {
            return false;
        }
        let longest = if self.random.chance(1, 8) { quality.delay_slow } else { quality.delay_max };
        let at = now.plus(self.random.below(longest));
        self.held.push((at, receiver, event_of(message.clone(), cluster)));
        self.random.chance(1, 2)
    }

    /// The events for a node whose turn ends. Its own clock shows `local`.
    pub fn take_due(
        &mut self,
        now: Nanos,
        local: Nanos,
        receiver: Poller,
        node: &Node,
    ) -> Vec<Event> {
        let due = self.held.extract_if(.., |(at, to, _)| *to == receiver && *at <= now);
        let mut due: Vec<_> = due.map(|(.., event)| event).collect();

        if node.role() == Role::Leader {
            let own = (receiver, NodeId::ZERO)..(receiver, NodeId(u64::MAX));
            let old = self.proposals.extract_if(own, |_, (it, _)| it.term < node.raft().term());
            for (_, (message, cluster)) in old {
                self.marks.add(LATE_COPY, 1);
                due.push(event_of(message, cluster));
            }
        }
        for event in &mut due {
            if let Event::Peer { after, .. } = event {
                *after = local;
            }
        }
        due
    }

    /// A process has ended, and its successor may be blank.
    pub fn forget(&mut self, slot: usize) {
        self.held.retain(|(_, to, _)| to.0 != slot);
    }

    /// Sends `node` a message from a different cluster. The sender may have the id `alike`.
    pub fn send_stranger(&mut self, receiver: Poller, node: &Node, alike: ReplicaId) {
        let cluster = ClusterUid::drawn(self.random.next_u64());
        let stranger = ReplicaId { incarnation: 77, ..alike };
        if node.cluster().is_none() {
            let members = Membership::of_voters([stranger]);
            let begin = Event::Begin { from: stranger, cluster, members };
            return self.held.push((Nanos::ZERO, receiver, begin));
        }

        let from = if self.random.chance(1, 2) { alike } else { stranger };
        let term = Term(node.raft().term().0 + 1 + self.random.below(5));
        let (last, prev) = ((LogIndex(1 << 40), term), (LogIndex::ZERO, Term::ZERO));
        let body = match self.random.below(3) {
            0 => Body::Vote { last, transfer: true },
            1 => Body::PreVote { last },
            _ => {
                Body::Append(Append { session: 1, round: 1, prev, commit: prev.0, entries: vec![] })
            }
        };
        let message = Message { from, to: node.replica(), term, body };
        self.held.push((Nanos::ZERO, receiver, event_of(message, cluster)));
    }
}
