//! Access to the log without an event loop: read-only inspection, and blocking writes. It serves
//! commands that work on the data directory of a stopped node
//! ([`node::Recovery`](beachdb_node::Recovery)).

use super::mixed::has_two_logs;
use super::{RaftLog, RaftLogError, RaftLogRecovery, Replay, shape::Shape};
use super::{
    SLOT_BASELINE, SLOT_COMMIT, STATE_FORMAT, decode_baseline, decode_commit, encode_baseline,
};
use beachdb_base::{LogIndex, Term};
use beachdb_env::{Disk, Env};
use beachdb_raft::{Entry, LogView};
use beachdb_wal::{self as wal, LogKind, Options, RecordKind, newest_state};
use std::path::Path;

/// A log on the disk, as [`RaftLog::open`] would find it. It has no entries in memory.
pub struct LogImage {
    shape: Shape,
    committed: LogIndex,
    /// What opening would report.
    pub recovery: RaftLogRecovery,
}

impl LogImage {
    /// Reads the log in `dir`. Changes nothing. Blocks.
    ///
    /// # Errors
    /// Those of [`RaftLog::open`].
    pub fn read(env: &Env, dir: &Path) -> Result<Self, RaftLogError> {
        Ok(Self::new(env, dir, None)?.0)
    }

    /// Reads the log in `dir` as [`RaftLog::accept_cut`] would leave it, and returns whether it was
    /// cut short. Changes nothing. Blocks.
    pub fn read_remains(
        env: &Env,
        dir: &Path,
        applied: (LogIndex, Term),
    ) -> Result<(Self, bool), RaftLogError> {
        Self::new(env, dir, Some(applied))
    }

    /// The index after the baseline of the log in `dir`, or 0 if it has released nothing. It is
    /// also 0 if the directory mixes two logs, so that no segment counts as obsolete. Blocks.
    pub fn needed_from(disk: &dyn Disk, dir: &Path) -> Result<u64, RaftLogError> {
        if has_two_logs(disk, dir)? {
            return Ok(0);
        }
        let state = newest_state(disk, LogKind::RaftLog, dir, SLOT_BASELINE)?;
        let baseline = state.and_then(|(format, payload)| decode_baseline(format, &payload));
        Ok(baseline.map_or(0, |(index, _)| index.0.saturating_add(1)))
    }

    fn new(
        env: &Env,
        dir: &Path,
        applied: Option<(LogIndex, Term)>,
    ) -> Result<(Self, bool), RaftLogError> {
        let (replay, contents) =
            Replay::run(env, dir, applied, |options, visit| wal::read(&env.disk, &options, visit))?;
        let (shape, _, recovery) = replay.finish(&contents)?;

        // Even an outdated commit record is never too high.
        let record = contents.state(SLOT_COMMIT);
        let record = record.and_then(|(format, payload)| decode_commit(format, payload));
        let committed = record.unwrap_or_default().commit;
        Ok((Self { shape, committed, recovery }, contents.was_cut))
    }

    /// The log is committed at least up to here.
    #[must_use]
    pub const fn committed(&self) -> LogIndex {
        self.committed
    }

    /// Reads the entries after `index` from the log in `dir`, even if it was cut short. Changes
    /// nothing. Blocks.
    pub fn read_after(env: &Env, dir: &Path, index: LogIndex) -> Result<Vec<Entry>, RaftLogError> {
        let mut entries = Vec::new();
        let needed_from = Self::needed_from(&*env.disk, dir)?;
        let options = Options::new(LogKind::RaftLog, dir);
        wal::read(
            &env.disk,
            &Options { needed_from, accepts_cut: true, ..options },
            &mut |record| {
                match record.kind {
                    RecordKind::Data if record.index > index.0 => entries.push(Entry {
                        index: LogIndex(record.index),
                        term: Term(record.aux),
                        payload: record.payload.to_vec().into(),
                    }),
                    RecordKind::Truncate => entries.retain(|entry| entry.index.0 < record.index),
                    _ => {}
                }
                Ok(())
            },
        )?;
        Ok(entries)
    }
}

impl LogView for LogImage {
    fn first_index(&self) -> LogIndex {
        self.shape.first()
    }

    fn last(&self) -> (LogIndex, Term) {
        self.shape.last()
    }

    fn term(&self, index: LogIndex) -> Option<Term> {
        self.shape.term(index)
    }

    fn entries(&self, _: LogIndex, _: LogIndex, _: usize) -> Option<Vec<Entry>> {
        None
    }
}

impl RaftLog {
    /// Makes the log in `dir` open again after it was cut short. Its lost votes and entries are
    /// given up, so the node must take a new identity first. `applied` is the last entry in the
    /// engine's durable sstables. Blocks. After an error or a crash, call it again.
    pub fn accept_cut(
        env: &Env,
        dir: &Path,
        applied: (LogIndex, Term),
    ) -> Result<(), RaftLogError> {
        let (replay, (mut writer, report)) =
            Replay::run(env, dir, Some(applied), |options, visit| {
                wal::open(&env.disk, options, visit)
            })?;

        // The cut may have removed the record of the baseline.
        let (shape, ..) = replay.finish(&writer.contents(report))?;
        let baseline = encode_baseline(shape.baseline());
        writer.append(RecordKind::State, SLOT_BASELINE, STATE_FORMAT, &baseline);
        writer.sync_blocking()?;
        Ok(())
    }

    /// Records all submitted entries as committed. Only for entries that every voter has from its
    /// creation on.
    pub fn commit_all(&mut self) {
        self.committed.applied_to(self.shape.last().0);
        self.record_commit();
    }

    /// Writes and syncs what was submitted, and the clean end, on this thread. For a log that was
    /// never [kicked](Self::kick). Blocks.
    ///
    /// # Errors
    /// I/O errors; a full disk is one. A prefix of what was submitted may be in the log then, in
    /// the order of [`Persist`](beachdb_raft::Persist).
    pub fn close_blocking(mut self) -> Result<(), RaftLogError> {
        assert!(self.in_flight.is_none(), "a group is in flight");
        self.writer.sync_blocking()?;
        Ok(self.writer.close_blocking()?)
    }
}
