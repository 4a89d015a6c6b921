//! [`Run`]: what a leader remembers of the proposals of one process.
//!
//! An origin has several proposals in flight. If one is lost or only partly decided, the origin
//! proposes its writes again. The later proposals must then not be appended, or their writes would
//! overtake the repeated ones. The [`FOLLOWS`] bit in the number marks these later proposals.

use super::undecided;
use beachdb_base::Nanos;
use beachdb_raft::message::{Proposal, ProposalReply};
use std::collections::VecDeque;

/// The proposal was sent before the reply to the previous one had arrived.
pub(crate) const FOLLOWS: u64 = 1 << 63;
/// Most proposals of a run without a reply.
pub(crate) const MAX_IN_FLIGHT: usize = 32;

/// The place of a proposal in its run.
pub(super) enum Order {
    /// Its batches may be appended.
    Next,
    /// It is new, but it would overtake writes that were not decided.
    Gap,
    /// Its number has passed. The reply is `None` if it is forgotten.
    Past(Option<ProposalReply>),
}

/// The last proposals of a run.
#[derive(Debug, Default)]
pub(super) struct Run {
    /// The highest number, and when it arrived.
    last: u64,
    last_at: Nanos,
    /// All batches of that proposal were decided.
    is_complete: bool,
    /// All replies to numbers above `forgotten`.
    replies: VecDeque<ProposalReply>,
    forgotten: u64,
}

impl Run {
    pub fn order(&self, proposal: &Proposal) -> Order {
        let number = proposal.number & !FOLLOWS;
        if number <= self.forgotten {
            return Order::Past(None);
        }
        if number <= self.last {
            // A number that was skipped is never appended.
            let known = self.replies.iter().find(|reply| reply.number == proposal.number).cloned();
            return Order::Past(known.or_else(|| Some(undecided(proposal.run, proposal.number))));
        }

        let follows_last = number == self.last + 1 && self.is_complete;
        if proposal.number & FOLLOWS == 0
            || follows_last
            || beachdb_base::planted!(ProposalOvertakes)
        {
            Order::Next
        } else {
            Order::Gap
        }
    }

    /// Records the reply to a new proposal, which had this many batches.
    pub fn remember(&mut self, now: Nanos, reply: ProposalReply, batches: usize) {
        let number = reply.number & !FOLLOWS;
        assert!(number > self.last);

        // Without the bit, the origin awaits no earlier reply.
        let kept = if reply.number & FOLLOWS == 0 { 1 } else { MAX_IN_FLIGHT as u64 };
        self.forgotten = self.forgotten.max(number.saturating_sub(kept));
        while self.replies.pop_front_if(|it| it.number & !FOLLOWS <= self.forgotten).is_some() {}

        self.last = number;
        self.last_at = now;
        self.is_complete = batches > 0 && reply.decided as usize == batches;
        self.replies.push_back(reply);
    }

    /// Frees the replies, if the run has been silent for `kept_ns`.
    pub fn forget_if_silent(&mut self, now: Nanos, kept_ns: u64) {
        if now.since(self.last_at) > kept_ns {
            self.replies = VecDeque::new();
            self.forgotten = self.last;
        }
    }
}
