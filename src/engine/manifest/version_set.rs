//! [`VersionSet`]: the durable state, its sstables, the manifest, and the file numbers.
//!
//! ```text
//!  prepare ─▶ write ─▶ job ─▶ finish ─▶ the edit is part of the state
//!               ▲               │ the disk is full
//!               └── renumber ◀──┘
//! ```
//!
//! Invariants:
//! - The state and the sstables change together, and only after the manifest is synced.
//! - At most one edit is pending. After a full disk, this edit is retried before any other. Only a
//!   snapshot can discard it.

use crate::error::EngineError;
use crate::jobs::{Jobs, Written};
use crate::manifest::edit::VersionEdit;
use crate::manifest::state::State;
use crate::manifest::version::{LiveTable, Version};
use crate::manifest::{Change, Manifest};
use beachdb_base::SequenceNumber;
use std::ops::Range;
use std::sync::Arc;

/// How many file numbers are reserved at a time. A compaction may need many, but most need few.
const NUMBERS_AT_ONCE: u64 = 1_024;

/// The flushed part of the engine.
pub(crate) struct VersionSet {
    current: Arc<Version>,
    durable: Arc<State>,
    /// The lowest unused file number. It is never below `durable.next_file`.
    next_file: u64,
    /// File numbers that the last compactions did not use.
    spare_numbers: Range<u64>,
    /// `None` while a job writes it.
    manifest: Option<Box<Manifest>>,
    has_manifest: bool,
    /// The edit that is being written, or that waits for disk space.
    pending: Option<Change>,
}

impl VersionSet {
    pub fn new(state: State, version: Version, manifest: Manifest) -> Self {
        Self {
            current: Arc::new(version),
            next_file: state.next_file,
            durable: Arc::new(state),
            spare_numbers: 0..0,
            has_manifest: manifest.number().is_some(),
            manifest: Some(Box::new(manifest)),
            pending: None,
        }
    }

    pub const fn current(&self) -> &Arc<Version> {
        &self.current
    }

    pub const fn durable(&self) -> &Arc<State> {
        &self.durable
    }

    /// Whether a manifest that this process created is durable. The end of the previous manifest
    /// may exist only in the page cache.
    pub const fn has_manifest(&self) -> bool {
        self.has_manifest
    }

    pub const fn is_writing(&self) -> bool {
        self.manifest.is_none()
    }

    /// Whether a new edit may be prepared.
    pub const fn is_free(&self) -> bool {
        !self.is_writing() && self.pending.is_none()
    }

    pub const fn take_numbers(&mut self, count: u64) -> Range<u64> {
        self.next_file += count;
        self.next_file - count..self.next_file
    }

    /// Reserves at least `count` file numbers for a compaction, which returns the unused ones.
    pub fn borrow_numbers(&mut self, count: u64) -> Range<u64> {
        let spare = std::mem::take(&mut self.spare_numbers);
        if spare.end - spare.start >= count {
            return spare;
        }
        self.take_numbers(count.max(NUMBERS_AT_ONCE))
    }

    pub const fn return_numbers(&mut self, unused: Range<u64>) {
        self.spare_numbers = unused;
    }

    /// Discards the spare numbers, and returns the lowest number that a later file can have.
    pub const fn discard_spare_numbers(&mut self) -> u64 {
        self.spare_numbers = 0..0;
        self.next_file
    }

    /// The new oldest readable sequence number of an edit that drops `dropped` versions that are
    /// hidden at `horizon`; `None` if it does not change.
    pub fn readable_after(&self, dropped: u64, horizon: SequenceNumber) -> Option<SequenceNumber> {
        let rises = dropped > 0 && horizon > self.durable.oldest_readable;
        (rises && !beachdb_base::planted!(OldestReadableNotRaised)).then_some(horizon)
    }

    /// Makes `edit` the pending one. Fails if it contradicts the state.
    pub fn prepare(&mut self, mut edit: VersionEdit) -> Result<(), String> {
        assert!(self.is_free(), "one edit at a time");
        let rotate_number = self.take_numbers(1).start;
        edit.next_file = Some(self.next_file);

        let mut state = State::clone(&self.durable);
        state.apply(&edit)?;
        self.pending = Some(Change { edit, state: Arc::new(state), rotate_number });
        Ok(())
    }

    /// Assigns a new number to the manifest that the pending edit may create. The last attempt may
    /// have left a file with the old number.
    pub fn renumber(&mut self) {
        let number = self.take_numbers(1).start;
        let change = self.pending.as_mut().expect("an edit waits for space");
        change.rotate_number = number;
        Arc::make_mut(&mut change.state).next_file = self.next_file;
    }

    /// Submits the job that makes the pending edit durable.
    pub fn write(&mut self, jobs: &Jobs, rotate_bytes: u64) {
        let manifest = self.manifest.take().expect("one write at a time");
        let change = self.pending.clone().expect("an edit is prepared");
        jobs.write_manifest(manifest, move |manifest| manifest.install(&change, rotate_bytes));
    }

    /// Takes the result of [`VersionSet::write`]. `added` are the new sstables of the edit.
    pub fn finish(&mut self, done: Written, added: &[Arc<LiveTable>]) -> Result<(), EngineError> {
        self.take_back(done)?;

        let Change { edit, state, .. } = self.pending.take().expect("an edit was written");
        self.durable = state;
        if !added.is_empty() || !edit.removed.is_empty() {
            self.current = Arc::new(self.current.with(&edit.removed, added));
        }
        debug_assert!(self.durable.next_file <= self.next_file);
        Ok(())
    }

    /// Completes the state of a snapshot, and submits the job that writes it to a new manifest.
    pub fn write_snapshot(&mut self, jobs: &Jobs, state: &mut Arc<State>) {
        let number = self.take_numbers(1).start;
        let new = Arc::make_mut(state);
        new.next_file = self.next_file;
        // The oldest readable sequence number never decreases, even if the sender kept more.
        new.oldest_readable = new.oldest_readable.max(self.durable.oldest_readable);

        let manifest = self.manifest.take().expect("one write at a time");
        let state = Arc::clone(state);
        jobs.write_manifest(manifest, move |manifest| manifest.rotate(number, &state));
    }

    /// Takes the manifest back from its job, and returns the job's result.
    pub fn take_back(&mut self, Written { manifest, result }: Written) -> Result<(), EngineError> {
        let is_final = result.as_ref().is_err_and(|e| !e.is_disk_full());
        self.has_manifest |= !is_final && manifest.number().is_some();
        self.manifest = Some(manifest);
        result
    }

    /// Switches to a durable snapshot, and returns the previous sstables.
    pub fn replace(&mut self, state: Arc<State>, version: Version) -> Arc<Version> {
        self.pending = None;
        self.durable = state;
        std::mem::replace(&mut self.current, Arc::new(version))
    }

    #[cfg(test)]
    pub const fn next_file(&self) -> u64 {
        self.next_file
    }
}
