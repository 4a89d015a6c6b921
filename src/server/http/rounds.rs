//! [`Rounds`]: collects the reports of all members once a second while the page has viewers, and
//! has a job compose a frame of them.
//!
//! ```text
//!  due ─▶ own report, requests to the members ─▶ all have replied, or time is up ─▶ job ─▶ frame
//! ```
//!
//! Invariant: the work does not depend on the number of viewers, and there is none without one.

use beachdb_base::{Nanos, NodeId};
use beachdb_page::live::{Composer, Received};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

const ROUND_NS: u64 = 1_000_000_000;
/// How long a round waits for the members.
const WAIT_NS: u64 = 400_000_000;
/// A member that is late is shown with its last report for this long.
const KEPT_NS: u64 = 2_200_000_000;
/// A longer report is dropped.
const MAX_REPORT_BYTES: usize = 1 << 20;

/// A round that waits for reports.
struct Round {
    own: Received<Bytes>,
    until: Nanos,
    missing: BTreeSet<NodeId>,
}

/// The state of the rounds of one loop.
#[derive(Default)]
pub(crate) struct Rounds {
    next: Nanos,
    round: Option<Round>,
    /// When each member was first asked since its last report, in milliseconds since 1970.
    asked_ms: BTreeMap<NodeId, u64>,
    /// The last report of each member, and when it has arrived.
    reports: BTreeMap<NodeId, (Nanos, Received<Bytes>)>,
    /// The running job has it.
    composer: Composer,
    is_composing: bool,
}

impl Rounds {
    /// When the loop must call [`Rounds::is_due`] or [`Rounds::compose`].
    pub fn next_wakeup(&self, has_viewers: bool) -> Option<Nanos> {
        match &self.round {
            Some(round) => Some(round.until),
            None => (has_viewers && !self.is_composing).then_some(self.next),
        }
    }

    /// Whether the next round may begin.
    pub fn is_due(&self, now: Nanos) -> bool {
        self.next <= now && self.round.is_none() && !self.is_composing
    }

    /// Begins a round. The caller sends the requests to `asked`.
    pub fn begin(&mut self, now: Nanos, own: Received<Bytes>, asked: &[NodeId]) {
        if now.since(self.next) > ROUND_NS {
            // The page had no viewers, and the findings must not be about that time.
            self.composer = Composer::default();
        }
        self.next = now.plus(ROUND_NS);
        self.reports.retain(|node, (at, ..)| asked.contains(node) && now.since(*at) < KEPT_NS);
        self.asked_ms.retain(|node, _| asked.contains(node));
        for node in asked {
            self.asked_ms.entry(*node).or_insert(own.between_ms.0);
        }
        let missing = asked.iter().copied().collect();
        self.round = Some(Round { own, until: now.plus(WAIT_NS), missing });
    }

    /// The report of a member has arrived.
    pub fn receive(&mut self, (now, wall_ms): (Nanos, u64), from: NodeId, json: Bytes) {
        if let Some(asked_ms) = self.asked_ms.remove(&from)
            && json.len() <= MAX_REPORT_BYTES
        {
            let report = Received { from: from.0, json, between_ms: (asked_ms, wall_ms) };
            self.reports.insert(from, (now, report));
        }
        if let Some(round) = &mut self.round {
            round.missing.remove(&from);
        }
    }

    /// The job that composes the frame, if the round has ended.
    pub fn compose(&mut self, now: Nanos) -> Option<impl FnOnce() -> (Composer, String) + use<>> {
        let has_ended = |round: &mut Round| round.missing.is_empty() || round.until <= now;
        let Round { own, .. } = self.round.take_if(has_ended)?;
        let others: Vec<_> = self.reports.values().map(|(_, report)| report.clone()).collect();
        let mut composer = std::mem::take(&mut self.composer);
        self.is_composing = true;
        Some(move || {
            let frame = composer.compose(now, &own, &others);
            (composer, frame)
        })
    }

    /// Takes the composer back from that job.
    pub fn finish(&mut self, composer: Composer) {
        self.composer = composer;
        self.is_composing = false;
    }
}
