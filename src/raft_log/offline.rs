//! Access to the log without an event loop: read-only inspection, and blocking writes. It serves
//! commands that work on the data directory of a stopped node
//! ([`node::Recovery`](beachdb_node::Recovery)).

use super::mixed::has_two_logs;
use super::{RaftLog, RaftLogError, RaftLogRecovery, Replay, Slots, shape::Shape};
use super::{
    SLOT_BASELINE, SLOT_COMMIT, STATE_FORMAT, decode_baseline, decode_commit, encode_baseline,
};
use beachdb_base::{LogIndex, Term};
use beachdb_env::{Disk, Env};
use beachdb_raft::{Entry, LogView};
use beachdb_wal::{self as wal, LogKind, Options, RecordKind};
use beachdb_wal::{newest_state, open_remains, read_remains};
use std::path::Path;

/// A log on the disk, as [`RaftLog::open`] would find it. It has no entries in memory.
pub struct LogImage {
    shape: Shape,
    committed: LogIndex,
    /// What opening would report.
    pub recovery: RaftLogRecovery,
}

impl Slots for wal::Contents {
    fn state(&self, slot: u64) -> Option<(u64, &[u8])> {
        Self::state(self, slot)
    }

    fn next_index(&self) -> u64 {
        self.next_index
    }
}

impl LogImage {
    /// Reads the log in `dir`. Changes nothing. Blocks.
    ///
    /// # Errors
    /// Those of [`RaftLog::open`].
    pub fn read(env: &Env, dir: &Path) -> Result<Self, RaftLogError> {
        let (replay, contents) =
            Replay::run(env, dir, None, |options, visit| wal::read(&env.disk, &options, visit))?;
        Self::new(dir, replay, &contents)
    }

    /// Reads the log in `dir` as [`RaftLog::accept_cut`] would leave it, and returns whether it was
    /// cut short. Changes nothing. Blocks.
    pub fn read_remains(
        env: &Env,
        dir: &Path,
        applied: (LogIndex, Term),
    ) -> Result<(Self, bool), RaftLogError> {
        let (replay, (contents, was_cut)) =
            Replay::run(env, dir, Some(applied), |options, visit| {
                read_remains(&env.disk, &options, visit)
            })?;
        Ok((Self::new(dir, replay, &contents)?, was_cut))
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

    fn new(dir: &Path, replay: Replay, contents: &wal::Contents) -> Result<Self, RaftLogError> {
        let (shape, _, recovery) = replay.finish(dir, contents, contents.report.clone())?;

        // Even an outdated commit record is never too high.
        let record = contents.state(SLOT_COMMIT);
        let record = record.and_then(|(format, payload)| decode_commit(format, payload));
        Ok(Self { shape, committed: record.unwrap_or_default().commit, recovery })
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
        read_remains(
            &env.disk,
            &Options { needed_from, ..Options::new(LogKind::RaftLog, dir) },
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
                open_remains(&env.disk, options, visit)
            })?;

        // The cut may have removed the record of the baseline.
        let (shape, ..) = replay.finish(dir, &writer, report)?;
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
    /// never [kicked](beachdb_raft::LogStore::kick). Blocks.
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
