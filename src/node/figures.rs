//! [`Figures`]: the numbers of a node for the driver's `/metrics`. They are collected without
//! building the texts of STATUS and STATS.

use crate::last_syncs::{LastSyncs, SYNCS};
use crate::requests::admission::{QueueStatus, RequestCounters};
use crate::{CertificateExpiry, SnapshotStatus};
use beachdb_base::trace::StageStats;
use beachdb_base::{LogIndex, Nanos, ReplicaId, SequenceNumber, Term};
use beachdb_engine::EngineStats;
use beachdb_proto::documents::LogSync;
use beachdb_proto::{ErrorCode, Opcode};
use beachdb_raft::{LogStats, RaftStatus};
use std::collections::BTreeMap;

/// A node's numbers at one moment.
#[derive(Debug)]
pub struct Figures<'a> {
    /// Whether reads and writes are served.
    pub ready: bool,
    /// Whether puts are refused for lack of space, or because of an alarm.
    pub read_only: bool,
    /// Whether an sstable could not be read, and no check has found all files sound since.
    pub read_fault: bool,
    /// Whether the files of the node are gone or inaccessible.
    pub data_dir_lost: bool,
    /// Free disk space as last measured.
    pub disk_free_bytes: Option<u64>,
    /// When the certificates of the ports expire.
    pub certificates: &'a CertificateExpiry,
    /// Raft's state.
    pub raft: RaftStatus,
    /// How many voters there are.
    pub voters: usize,
    /// The events of the cluster that this node has observed.
    pub tally: Tally,
    /// The last applied entry.
    pub applied: LogIndex,
    /// The last sequence number given out.
    pub last_seq: SequenceNumber,
    /// How often this process has cut the history early.
    pub history_cuts: u64,
    /// The queue of requests.
    pub queue: QueueStatus,
    /// Requests since start-up.
    pub requests: RequestCounters,
    /// The answers to them.
    pub outcomes: &'a Outcomes,
    /// The log.
    pub log: LogStats,
    /// The snapshots that are being sent or received.
    pub snapshots: SnapshotStatus,
    /// Read snapshots that are pinned for the next page of a scan.
    pub wire_snapshots: usize,
    /// Leases that have not ended.
    pub leases: u64,
    /// Where the time goes.
    pub stages: &'a StageStats,
    /// The engine; `None` when the state machine has none.
    pub engine: Option<EngineStats>,
}

/// Counted since start-up, for STATS and metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct Tally {
    /// Elections in which this node was a candidate.
    pub elections: u64,
    /// Leader changes that this node observed: to another node, or to the same one in a later term.
    pub leader_changes: u64,
    /// Writes that it offered to the log as the leader.
    pub proposals: u64,
    /// Bytes of the log groups that it synced.
    pub log_written_bytes: u64,
    /// Times that the process or the machine paused for half a second or more.
    pub stood_still: u64,
    #[serde(skip)]
    last_leader: Option<(ReplicaId, Term)>,
    #[serde(skip)]
    led_at: Latest,
    #[serde(skip)]
    stood_still_at: Latest,
    #[serde(skip)]
    syncs: LastSyncs,
    /// The log group in flight, and since when.
    #[serde(skip)]
    syncing: Option<(u64, Nanos)>,
}

/// The events of [`Tally`] in the last quarter of an hour, at most 16 of each kind. Totals say
/// little about the present.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct Recent {
    /// As in [`Tally`].
    pub leader_changes: u64,
    /// As in [`Tally`].
    pub stood_still: u64,
    /// The last syncs of the log, however long ago.
    pub syncs: [Option<LogSync>; SYNCS],
    /// How long the log has waited for its present sync; `null` if there is none.
    pub syncing_ms: Option<u64>,
}

/// A quarter of an hour.
const RECENT_NS: u64 = 15 * 60 * 1_000_000_000;
const RECENT_EVENTS: usize = 16;

/// The times of the last [`RECENT_EVENTS`] events of one kind, in any order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Latest([Option<Nanos>; RECENT_EVENTS]);

impl Latest {
    fn note(&mut self, now: Nanos) {
        *self.0.iter_mut().min().expect("there are some") = Some(now);
    }

    fn recent(&self, now: Nanos) -> u64 {
        self.0.iter().flatten().filter(|at| now.since(**at) <= RECENT_NS).count() as u64
    }
}

impl Tally {
    /// Counts a pause of the process or the machine.
    pub(crate) fn note_stand_still(&mut self, now: Nanos) {
        self.stood_still += 1;
        self.stood_still_at.note(now);
    }

    /// A group of the log was synced.
    pub(crate) fn synced(&mut self, now: Nanos, ns: u64, bytes: u64) {
        self.log_written_bytes += bytes;
        self.syncs.note(now, ns, bytes);
    }

    /// Records which log group is in flight, if any.
    pub(crate) fn syncing(&mut self, now: Nanos, group: Option<u64>) {
        let same = self.syncing.filter(|(known, _)| Some(*known) == group);
        self.syncing = same.or(group.map(|group| (group, now)));
    }

    /// How long the last sync took, or how long the present one has taken if that is longer.
    pub(crate) fn sync_ns(&self, now: Nanos) -> u64 {
        self.syncs.last_ns().max(self.running_sync_ns(now))
    }

    pub(crate) fn running_sync_ns(&self, now: Nanos) -> u64 {
        self.syncing.map_or(0, |(_, since)| now.since(since))
    }

    /// Records the present leader, if there is one, and its term.
    pub(crate) fn leader(&mut self, now: Nanos, leader: Option<ReplicaId>, term: Term) {
        let leader = leader.map(|leader| (leader, term));
        if leader.is_some() && leader != self.last_leader {
            self.last_leader = leader;
            self.leader_changes += 1;
            self.led_at.note(now);
        }
    }

    /// The recent events.
    pub(crate) fn recent(&self, now: Nanos) -> Recent {
        Recent {
            leader_changes: self.led_at.recent(now),
            stood_still: self.stood_still_at.recent(now),
            syncs: self.syncs.at(now),
            syncing_ms: self.syncing.map(|(_, since)| now.since(since) / 1_000_000),
        }
    }
}

/// Answers since start-up, by request and outcome: a success, or the error's code. In STATS
/// `{"GET":{"ok":7,"BUSY":1}}`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Outcomes(BTreeMap<(Opcode, Option<ErrorCode>), u64>);

impl Outcomes {
    /// Counts an answer.
    pub(crate) fn count(&mut self, opcode: Opcode, code: Option<ErrorCode>) {
        match self.0.get_mut(&(opcode, code)) {
            Some(count) => *count += 1,
            None => _ = self.0.insert((opcode, code), 1),
        }
    }

    /// Recounts a success as `BUSY`. Both counts happen in one turn of the loop, so that no scrape
    /// sees a counter decrease.
    pub(crate) fn became_busy(&mut self, opcode: Opcode) {
        *self.0.entry((opcode, None)).or_default() -= 1;
        *self.0.entry((opcode, Some(ErrorCode::Busy))).or_default() += 1;
    }

    /// Request, outcome, and how many.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
        let outcome = |code: Option<ErrorCode>| code.map_or("ok", ErrorCode::name);
        self.0.iter().map(move |((opcode, code), count)| (opcode.name(), outcome(*code), *count))
    }
}

impl serde::Serialize for Outcomes {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut all: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for (opcode, outcome, count) in self.iter() {
            all.entry(opcode).or_default().insert(outcome, count);
        }
        all.serialize(to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::NodeId;

    #[test]
    fn a_leader_that_is_elected_again_counts_and_what_is_long_ago_is_not_recent() {
        let leader = |node| Some(ReplicaId { node: NodeId(node), incarnation: 1 });
        let mut tally = Tally::default();
        let mut now = Nanos(1);
        for (node, term) in [(1, 1), (1, 1), (1, 2), (2, 3)] {
            tally.leader(now, leader(node), Term(term));
            tally.leader(now, None, Term(term));
        }
        assert_eq!((tally.leader_changes, tally.recent(now).leader_changes), (3, 3));
        now = now.plus(RECENT_NS + 1);
        assert_eq!((tally.leader_changes, tally.recent(now).leader_changes), (3, 0));
        for term in 4..104 {
            tally.leader(now, leader(1), Term(term));
        }
        assert_eq!(tally.leader_changes, 103);
        assert_eq!(tally.recent(now).leader_changes, RECENT_EVENTS as u64);
    }
}
