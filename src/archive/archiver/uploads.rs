//! [`Uploads`]: the files for which the operator's command has yet to succeed.
//!
//! The files of the newest chain are first, because a restore needs only them. Its pieces are in
//! order, so a copy of the archive never has a gap at its end.

use crate::folder::FileName;
use beachdb_base::LogIndex;
use std::collections::BTreeSet;

/// The files that wait for the command, and those that are done.
#[derive(Debug, Default)]
pub struct Uploads {
    waiting: BTreeSet<FileName>,
    done: BTreeSet<FileName>,
    /// The newest base that is done.
    base: Option<FileName>,
}

impl Uploads {
    /// An earlier run has finished these files.
    #[must_use]
    pub fn new(done: BTreeSet<FileName>) -> Self {
        let base = done.iter().copied().rfind(|name| name.is_base());
        Self { waiting: BTreeSet::new(), done, base }
    }

    /// The folder has this file.
    pub(super) fn add(&mut self, name: FileName) {
        if !self.done.contains(&name) {
            self.waiting.insert(name);
        }
    }

    /// The base to pass to the command next.
    #[must_use]
    pub fn next_base(&self) -> Option<FileName> {
        self.waiting.iter().copied().rfind(|name| name.is_base())
    }

    /// The piece to pass to the command next.
    #[must_use]
    pub fn next_piece(&self) -> Option<FileName> {
        let newest = self.base.or_else(|| self.next_base());
        let current = newest.and_then(|base| self.pieces_after(base).next());
        current.or_else(|| self.waiting.iter().copied().rfind(|name| !name.is_base()))
    }

    fn pieces_after(&self, base: FileName) -> impl Iterator<Item = FileName> {
        self.waiting.range(base..).copied().filter(|name| !name.is_base())
    }

    /// Whether more than `count` pieces of the newest chain wait.
    #[must_use]
    pub fn lags_by(&self, count: usize) -> bool {
        self.base.is_some_and(|base| self.pieces_after(base).nth(count).is_some())
    }

    /// The command has succeeded for this file.
    pub fn finish(&mut self, name: FileName) {
        self.waiting.remove(&name);
        self.done.insert(name);
        if name.is_base() {
            self.base = self.base.max(Some(name));
        }
    }

    /// The file has vanished before the command could succeed.
    pub fn abandon(&mut self, name: FileName) {
        self.waiting.remove(&name);
    }

    /// The files that are done, and have not been removed.
    pub fn done(&self) -> impl Iterator<Item = FileName> {
        self.done.iter().copied()
    }

    /// The newest base that is done, and the last entry before the first piece that it lacks.
    pub(super) fn newest_chain(&self) -> Option<(LogIndex, Option<LogIndex>)> {
        let base = self.base?;
        Some((base.last, self.pieces_after(base).next().map(|piece| piece.first().prev())))
    }

    /// Whether the command has succeeded for `base` and for all files before it.
    pub(super) fn is_done_through(&self, base: FileName) -> bool {
        self.waiting.range(..=base).next().is_none()
    }

    /// The files before `base` were removed.
    pub(super) fn forget_before(&mut self, base: FileName) {
        self.done = self.done.split_off(&base);
    }
}
