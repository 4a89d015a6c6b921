//! [`Sent`]: a proposal without a reply, and the applied entries that may belong to it.
//!
//! An entry does not show which node has proposed it. The leader sends its reply before the
//! entries, but the reply may be lost. So the node keeps the outcome of each entry whose bytes
//! equal a batch of the proposal. A late reply then selects the right ones. Without any reply, a
//! batch that equals no entry of the term was certainly not applied.

use crate::replica::apply::Applied;
use crate::requests::writes::Pending;
use beachdb_base::{LogIndex, Nanos, ReplicaId};
use beachdb_proto::peer::MAX_PROPOSED_BATCHES;
use beachdb_raft::Entry;
use beachdb_raft::message::ProposalReply;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Most outcomes that are kept. Other clients may write the same bytes again and again.
const MAX_OUTCOMES: usize = 2 * MAX_PROPOSED_BATCHES;

/// A proposal for which this node awaits a reply.
#[derive(Default)]
pub(super) struct Sent {
    pub leader: ReplicaId,
    pub number: u64,
    pub writes: Vec<Pending>,
    /// The bytes of their batches.
    pub bytes: usize,
    /// The reply, if it has overtaken that of an earlier proposal.
    pub reply: Option<ProposalReply>,
    /// When it was sent.
    pub at: Nanos,
    /// When the leader is asked for its reply.
    pub ask_at: Nanos,
    /// The leader had appended this entry before the proposal left.
    after: LogIndex,
    /// Whether an entry equals each batch. Filled when the first entry is compared, which is rare.
    equalled: BTreeMap<Bytes, bool>,
    /// The equal entries, with their outcomes once they are applied.
    outcomes: BTreeMap<LogIndex, Option<Applied>>,
    /// A snapshot has replaced entries that were not compared.
    has_gap: bool,
}

impl Sent {
    pub fn new(
        leader: ReplicaId,
        number: u64,
        writes: Vec<Pending>,
        after: LogIndex,
        at: Nanos,
        ask_at: Nanos,
    ) -> Self {
        let bytes = writes.iter().map(|write| write.batch.len()).sum();
        Self { leader, number, writes, bytes, at, ask_at, after, ..Self::default() }
    }

    /// Whether one of the writes can have this index.
    pub fn may_be_at(&self, index: LogIndex) -> bool {
        index > self.after
    }

    /// This entry of the proposal's term is committed.
    pub fn compare(&mut self, entry: &Entry) {
        if self.equalled.is_empty() {
            self.equalled = self.writes.iter().map(|write| (write.batch.clone(), false)).collect();
        }
        // The leader may have marked the batch.
        let batch = beachdb_base::batch::with_tombstones(&entry.payload, false);
        let Some(is_equalled) = self.equalled.get_mut(&batch) else { return };
        *is_equalled = true;
        if self.outcomes.len() < MAX_OUTCOMES {
            self.outcomes.entry(entry.index).or_default();
        }
    }

    /// An entry of the proposal's term was applied.
    pub fn applied(&mut self, answer: &Applied) {
        if let Some(outcome) = self.outcomes.get_mut(&answer.index) {
            *outcome = Some(Applied { payload: None, ..answer.clone() });
        }
    }

    /// A snapshot took the place of the entries up to `index`.
    pub fn skipped_to(&mut self, index: LogIndex) {
        self.has_gap |= self.may_be_at(index);
    }

    /// The outcome of an applied entry, if it was kept.
    pub fn take_outcome(&mut self, index: LogIndex) -> Option<Applied> {
        self.outcomes.remove(&index).flatten()
    }

    /// For each write, whether it may have been applied.
    pub fn doubts(&self) -> impl Iterator<Item = bool> {
        self.writes
            .iter()
            .map(|write| self.has_gap || self.equalled.get(&write.batch) == Some(&true))
    }
}
