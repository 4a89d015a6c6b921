//! [`UnusedFiles`]: removes the files that are not part of the state, after their last use.
//!
//! Invariant: an sstable's file stays while a version, a snapshot, or a read holds the sstable.

use crate::EngineStats;
use crate::jobs::Jobs;
use crate::manifest::version::LiveTable;
use crate::manifest::version_set::VersionSet;
use crate::manifest::{remove_or_warn, tmp};
use crate::space::gradual_removal::{GradualRemoval, STEP_NS};
use crate::space::table_dir::TableDir;
use beachdb_base::Nanos;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

/// The most replaced sstables that one sweep checks. A large outgoing snapshot may hold thousands
/// of them for hours.
const SWEPT_AT_ONCE: usize = 256;

#[derive(Default)]
pub(crate) struct UnusedFiles {
    obsolete: Vec<Arc<LiveTable>>,
    /// The guard and the file numbers of each received snapshot.
    received: Vec<(Weak<()>, Range<u64>)>,
    /// Unreferenced files that an open on a full disk did not remove, because a power loss could
    /// make them necessary again.
    orphans: Vec<PathBuf>,
    /// The sstables that have lost their names. Each job that works on them has a reference.
    removed: Arc<GradualRemoval>,
    /// When the removed sstables last shrank, or when none was left.
    shrunk_at: Nanos,
}

impl UnusedFiles {
    pub fn new(orphans: Vec<PathBuf>) -> Self {
        Self { orphans, ..Self::default() }
    }

    /// Marks replaced sstables. Their files are removed when they are no longer in use.
    pub fn retire(&mut self, sstables: impl IntoIterator<Item = Arc<LiveTable>>) {
        self.obsolete.extend(sstables);
    }

    /// Returns a guard for the files of a received snapshot. After the guard is dropped, the files
    /// are removed unless they were installed.
    pub fn guard(&mut self, numbers: Range<u64>) -> Arc<()> {
        let guard = Arc::new(());
        self.received.push((Arc::downgrade(&guard), numbers));
        guard
    }

    /// Removes files that are no longer in use. Must be cheap, because every tick and completion
    /// calls it.
    pub fn sweep(&mut self, dir: &TableDir, versions: &VersionSet, jobs: &Jobs) {
        if self.obsolete.is_empty() && self.received.is_empty() && self.orphans.is_empty() {
            return;
        }

        let obsolete = &mut self.obsolete;
        let looked_at = obsolete.len().min(SWEPT_AT_ONCE);
        // No version contains these sstables, so no new user can appear: a count of one remains
        // one.
        let free = obsolete.extract_if(..looked_at, |sstable| LiveTable::is_last(sstable));
        let free: Vec<_> = free.collect();
        // The next sweep begins after the sstables that are still in use.
        obsolete.rotate_left(looked_at - free.len());
        free.iter().for_each(|sstable| sstable.give_up());

        let mut paths = Vec::new();
        for (_, numbers) in self.received.extract_if(.., |(guard, _)| guard.strong_count() == 0) {
            for number in numbers.filter(|n| !versions.durable().tables.contains_key(n)) {
                let path = dir.file(number);
                paths.extend([tmp(&path), path]);
            }
        }
        if versions.has_manifest() {
            paths.append(&mut self.orphans);
        }
        if free.is_empty() && paths.is_empty() {
            return;
        }

        let (dir, removed) = (dir.clone(), Arc::clone(&self.removed));
        jobs.release(move || {
            for sstable in free {
                // Close the file first, so that the reserve can take its space at the removal.
                let (path, len) = (dir.file(sstable.meta.number), sstable.meta.bytes);
                sstable.forget_blocks();
                drop(sstable);
                removed.remove(&*dir.disk, &dir.path, &path, len);
            }
            paths.iter().for_each(|path| remove_or_warn(&*dir.disk, path));
        });
    }

    /// Frees some space of the removed sstables. A late call frees more.
    pub fn shrink(&mut self, now: Nanos, dir: &TableDir, jobs: &Jobs) {
        if self.removed.bytes() == 0 {
            self.shrunk_at = now;
            return;
        }

        let steps = now.since(self.shrunk_at) / STEP_NS;
        if steps > 0 && Arc::strong_count(&self.removed) == 1 {
            self.shrunk_at = now;
            let (dir, removed) = (dir.clone(), Arc::clone(&self.removed));
            jobs.release(move || removed.shrink(&*dir.disk, &dir.path, steps));
        }
    }

    pub fn report(&self, stats: &mut EngineStats) {
        stats.obsolete_tables = self.obsolete.len() as u64;
        stats.obsolete_bytes = self.obsolete.iter().map(|t| t.meta.bytes).sum();
    }
}
