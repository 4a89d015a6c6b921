//! [`Archivers`]: what archivers have reported to this node, and how much a restore would lose.
//!
//! The reports are only in memory. After a restart, the node therefore acts as if an unknown
//! archiver needed its whole log: briefly, or until the first report if an archive is expected.
//!
//! The *lag* is the time since the archive last had every committed entry, as far as a report has
//! shown. So it stays near 0 in an idle cluster, and it grows without reports.

use super::core::Core;
use beachdb_base::archive::Report;
use beachdb_base::{LogIndex, Nanos};
use beachdb_proto::documents::ArchiveStatus;
use beachdb_raft::{LogView, Role};
use std::collections::{BTreeMap, VecDeque};

const SECOND_NS: u64 = 1_000_000_000;
/// An archiver reports twice a second, so it has stopped after this time.
const SILENCE_NS: u64 = 10 * SECOND_NS;
/// An archive is late with this lag. A new base or a slow upload may take less.
const LATE_NS: u64 = 30 * SECOND_NS;
/// A silent archiver is forgotten after this time, except the last one of an expected archive.
const FORGET_NS: u64 = 3_600 * SECOND_NS;
/// The report of a further archive replaces the oldest report.
const MAX_ARCHIVES: usize = 8;
/// Further samples of the commit index halve their resolution.
const MAX_SAMPLES: usize = 512;

#[derive(Clone, Copy, Debug)]
struct Progress {
    stored: LogIndex,
    archived: LogIndex,
    at: Nanos,
}

#[derive(Debug, Default)]
pub(crate) struct Archivers {
    by_archive: BTreeMap<u64, Progress>,
    /// The time of the first tick.
    started_at: Option<Nanos>,
    /// The first entry of the log at the start, unless the log was empty.
    first_at_start: Option<LogIndex>,
    /// Commit indexes in ascending order, each with the last time at which it was current.
    commits: VecDeque<(LogIndex, Nanos)>,
    /// An archive has every entry that was committed before this time.
    complete_at: Option<Nanos>,
}

impl Archivers {
    pub fn new(core: &Core) -> Self {
        let has_log = core.log.last().0 > LogIndex::ZERO;
        Self { first_at_start: has_log.then(|| core.log.first_index()), ..Self::default() }
    }

    pub fn tick(&mut self, core: &Core, now: Nanos) {
        self.started_at.get_or_insert(now);
        if self.commits.back().is_some_and(|(_, at)| now.since(*at) < SECOND_NS) {
            return;
        }
        self.sample(core, now);

        let last = self.last_report().filter(|_| core.config.expects_archive);
        self.by_archive.retain(|_, it| now.since(it.at) < FORGET_NS || Some(it.at) == last);
    }

    fn sample(&mut self, core: &Core, now: Nanos) {
        let commit = core.raft.commit();
        self.commits.pop_back_if(|(last, _)| *last == commit);
        self.commits.push_back((commit, now));
        if self.commits.len() > MAX_SAMPLES {
            self.commits = self.commits.iter().copied().step_by(2).collect();
        }
    }

    pub fn report(&mut self, core: &Core, now: Nanos, report: Report) {
        // A leader has every committed entry. An archive with more belongs to a lost history.
        let last = report.stored.max(report.archived);
        let is_foreign = core.raft.role() == Role::Leader && last > core.log.last().0;
        if report.archive == 0 || report.uid != core.cluster_uid || is_foreign {
            return;
        }

        // An archiver without a base needs the entries after the one that it is about to take.
        let stored = match report.stored {
            LogIndex::ZERO => core.machine.applied().0,
            stored => stored,
        };
        self.by_archive
            .insert(report.archive, Progress { stored, archived: report.archived, at: now });
        if self.by_archive.len() > MAX_ARCHIVES {
            let oldest = self.by_archive.iter().min_by_key(|(_, it)| it.at).map(|(id, _)| *id);
            self.by_archive.remove(&oldest.expect("there are reports"));
        }

        self.sample(core, now);
        let is_archived = |index| index <= report.archived && report.archived > LogIndex::ZERO;
        while let Some((_, at)) = self.commits.pop_front_if(|(index, _)| is_archived(*index)) {
            self.complete_at = self.complete_at.max(Some(at));
        }
    }

    fn last_report(&self) -> Option<Nanos> {
        self.by_archive.values().map(|it| it.at).max()
    }

    fn uptime_ns(&self, now: Nanos) -> u64 {
        now.since(self.started_at.unwrap_or(now))
    }

    /// An archiver needs the entries after this one.
    pub fn needed_after(&self, core: &Core, now: Nanos) -> Option<LogIndex> {
        // A silent archiver needs nothing once its next entry is gone. A running one gets that
        // entry from another member, and needs this log afterwards.
        let baseline = core.log.first_index().prev();
        let is_useful = |it: &&Progress| it.stored >= baseline || now.since(it.at) < SILENCE_NS;
        let reported = self.by_archive.values().filter(is_useful).map(|it| it.stored);

        let awaits_report = self.uptime_ns(now) < core.config.archiver_wait_ns
            || (core.config.expects_archive && self.by_archive.is_empty());
        let is_whole = self.first_at_start == Some(core.log.first_index());
        let unknown = (awaits_report && is_whole).then_some(baseline);
        Some(reported.chain(unknown).min()?.max(baseline))
    }

    /// `None` if no archive is expected, and no archiver is known.
    pub fn status(&self, core: &Core, now: Nanos) -> Option<ArchiveStatus> {
        let is_expected = core.config.expects_archive;
        let silent_ns = self.last_report().map(|at| now.since(at));
        if !is_expected && silent_ns.is_none() {
            return None;
        }

        let index = self.by_archive.values().map(|it| it.archived.0).max().filter(|it| *it > 0);
        let lag_entries = index.map(|index| core.raft.commit().0.saturating_sub(index));
        let is_silent = silent_ns.unwrap_or(self.uptime_ns(now)) >= SILENCE_NS;
        let lag_ns = match self.complete_at {
            Some(_) if lag_entries == Some(0) && !is_silent => Some(0),
            complete_at => complete_at.map(|at| now.since(at)),
        };
        Some(ArchiveStatus {
            expected: is_expected,
            late: is_silent || lag_ns.unwrap_or(self.uptime_ns(now)) >= LATE_NS,
            index,
            lag_entries,
            lag_ms: lag_ns.map(|ns| ns / 1_000_000),
            silent_ms: silent_ns.map(|ns| ns / 1_000_000),
        })
    }
}
