//! [`Archive`]: finds and checks the files that lead to a state.
//!
//! Invariants:
//! - Every file of a [`Chain`] was read to its end, so a restore knows its result before it writes
//!   anything.
//! - A chain has every entry from its base to its end. Where its files overlap, they are equal.
//! - Its entries lead from the [`Fingerprint`] of its base to that of each piece.
//! - A damaged file is bypassed only if other files have its entries. It is always reported.

use crate::folder::{ArchiveError, Base, FileName, Folder, Input, Listing};
use crate::piece::PieceReader;
use beachdb_base::archive::{Fingerprint, Position};
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::raft_message::Entry;
use beachdb_base::timeline::{Choice, Moment, TimeMark, TimelineView, show_time};
use beachdb_base::{ClusterUid, LogIndex, Membership, SequenceNumber};
use beachdb_env::{DirEntry, Disk};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// The leader logs the time of a change within this time after it.
const MARK_DELAY_MS: u64 = 5_000;

/// A base, and the pieces that continue it.
#[derive(Clone, Debug)]
pub struct Chain {
    /// The base.
    pub base: Base,
    /// In the order of their entries. Each one extends the chain, but may overlap it.
    pub pieces: Vec<FileName>,
    /// The state after the last piece.
    pub end: Position,
    /// The members at the end, and the entry that set them.
    pub members: (LogIndex, Membership),
    /// The times that leaders have logged in the pieces.
    marks: Vec<TimeMark>,
    /// The times of the pieces.
    ends: Vec<TimeMark>,
}

impl Chain {
    fn of(base: Base) -> Self {
        let (end, members) = (base.position, base.section.head.members.clone());
        Self { base, pieces: Vec::new(), end, members, marks: Vec::new(), ends: Vec::new() }
    }

    /// The revisions and times that it can restore.
    #[must_use]
    pub fn span(&self) -> String {
        let [from, to] = [self.base.position, self.end];
        let [since, until] = [from.unix_ms, to.unix_ms].map(show_time);
        format!("revisions {} to {}, from {since} to {until}", from.revision, to.revision)
    }
}

/// The way to a moment.
#[derive(Debug)]
pub enum Route {
    /// The chain passes this revision.
    Replay(Chain, Choice),
    /// No chain passes the moment, but the history within this later base may have it.
    History(Chain),
}

fn uid_of(entry: &DirEntry) -> Option<ClusterUid> {
    let uid = u64::from_str_radix(&entry.name, 16).ok().map(ClusterUid);
    uid.filter(|_| entry.is_dir && ClusterUid::is_spelled(&entry.name))
}

/// Whether the directory `dir` is an archive, or the folder of one cluster in an archive.
pub fn is_archive(disk: &dyn Disk, dir: &Path) -> bool {
    let belongs =
        |entry: &DirEntry| uid_of(entry).is_some() || FileName::parse(&entry.name).is_some();
    disk.list(dir).is_ok_and(|entries| entries.iter().any(belongs))
}

/// The folders of the clusters in the directory `dir`. It has none if it is no archive.
pub fn folders(disk: &Arc<dyn Disk>, dir: &Path) -> Vec<Folder> {
    let entries = disk.list(dir).unwrap_or_default();
    let folder_of = |entry: &DirEntry| {
        Some(Folder::new(Arc::clone(disk), dir.join(&entry.name), uid_of(entry)?))
    };
    let inside: Vec<Folder> = entries.iter().filter_map(folder_of).collect();
    if !inside.is_empty() {
        return inside;
    }

    // `dir` may be such a folder itself, under any name.
    let names = entries.iter().rev().filter_map(|entry| FileName::parse(&entry.name));
    let mut names = names.peekable();
    let unnamed = Folder::new(Arc::clone(disk), dir.into(), ClusterUid::NONE);
    if names.peek().is_none() {
        return Vec::new();
    }
    let uid = names.find_map(|name| unnamed.uid_in(name)).unwrap_or_default();
    vec![Folder::new(Arc::clone(disk), dir.into(), uid)]
}

/// A reader of one cluster's folder. All methods block.
pub struct Archive {
    folder: Folder,
    listing: Listing,
    /// The files that were read to their end, each with its damage.
    checked: BTreeMap<FileName, Option<String>>,
}

impl Archive {
    /// Lists the files. It ignores those that an archiver adds later.
    pub fn open(folder: Folder) -> Result<Self, ArchiveError> {
        Ok(Self { listing: folder.list()?, folder, checked: BTreeMap::new() })
    }

    /// Its folder.
    pub const fn folder(&self) -> &Folder {
        &self.folder
    }

    /// Its files.
    pub const fn listing(&self) -> &Listing {
        &self.listing
    }

    /// The damaged files that were met so far.
    pub fn damage(&self) -> impl Iterator<Item = &str> {
        self.checked.values().flatten().map(String::as_str)
    }

    /// Reads a file unless that was done before, and returns whether it is intact.
    pub fn is_intact(&mut self, name: FileName) -> bool {
        let check = || self.folder.check(name).err().map(|error| error.to_string());
        self.checked.entry(name).or_insert_with(check).is_none()
    }

    /// The bases whose heads can be read, the oldest first.
    fn bases(&mut self) -> Vec<Base> {
        let mut bases = Vec::new();
        for name in self.listing.bases() {
            match self.folder.base(name) {
                Ok(base) => bases.push(base),
                Err(error) => drop(self.checked.insert(name, Some(error.to_string()))),
            }
        }
        bases
    }

    fn first_intact<'a>(&mut self, mut bases: impl Iterator<Item = &'a Base>) -> Option<Chain> {
        let base = bases.find(|base| self.is_intact(FileName::base(base.position.index)))?;
        Some(Chain::of(base.clone()))
    }

    /// Whether the folder has entries after the end of `chain`, which a gap separates from it.
    #[must_use]
    pub fn has_gap_after(&self, chain: &Chain) -> bool {
        self.listing.0.keys().next_back().is_some_and(|name| name.last > chain.end.index)
    }

    /// The highest revision that the head of any file names.
    #[must_use]
    pub fn last_revision(&self) -> SequenceNumber {
        let revision_of = |name: &FileName| match name.is_base() {
            true => Some(self.folder.base(*name).ok()?.position.revision),
            false => Some(self.folder.open_piece(*name).ok()?.head().end.revision),
        };
        self.listing.0.keys().rev().find_map(revision_of).unwrap_or_default()
    }

    /// The chain of the newest intact base. It may end at a [gap](Self::has_gap_after).
    pub fn newest_chain(&mut self) -> Result<Chain, ArchiveError> {
        let bases = self.bases();
        let Some(chain) = self.first_intact(bases.iter().rev()) else {
            return Err(self.refusal("it has no intact base".into()));
        };
        self.extend(chain, |_| false)
    }

    /// All chains that a restore can use. Each one is as long as possible, so gaps separate them.
    pub fn all_chains(&mut self) -> Result<Vec<Chain>, ArchiveError> {
        let (bases, mut chains) = (self.bases(), Vec::<Chain>::new());
        loop {
            let end = chains.last().map(|chain| chain.end.index);
            let later = bases.iter().filter(|base| Some(base.position.index) > end);
            let Some(chain) = self.first_intact(later) else { return Ok(chains) };
            chains.push(self.extend(chain, |_| false)?);
        }
    }

    /// The shortest way to a moment.
    pub fn route_to(&mut self, moment: Moment) -> Result<Route, ArchiveError> {
        let is_after = |position: Position, margin_ms: u64| match moment {
            Moment::Revision(revision) => position.revision > revision,
            Moment::Time(unix_ms) => position.unix_ms > unix_ms.saturating_add(margin_ms),
        };
        let bases = self.bases();
        let earlier = bases.iter().rev().filter(|base| !is_after(base.position, 0));
        let mut end = None;
        if let Some(chain) = self.first_intact(earlier) {
            let chain = self.extend(chain, |end| is_after(end, MARK_DELAY_MS))?;
            match moment {
                Moment::Revision(seq) if seq <= chain.end.revision => {
                    return Ok(Route::Replay(chain, Choice { seq, note: None }));
                }
                // An archiver writes no piece while nothing changes.
                Moment::Time(ms) if ms <= chain.end.unix_ms || !self.has_gap_after(&chain) => {
                    let choice = timeline(&bases, &chain, ms).choose(moment);
                    return Ok(Route::Replay(chain, choice.map_err(|why| self.refusal(why))?));
                }
                _ => end = Some(chain.end),
            }
        }

        let index = end.map(|end| end.index);
        match self.first_intact(bases.iter().filter(|base| Some(base.position.index) > index)) {
            Some(chain) => Ok(Route::History(chain)),
            None => Err(self.refusal(match end {
                Some(end) => format!("--at is after {}", describe(end)),
                None => "it has no intact base".into(),
            })),
        }
    }

    /// The error for an archive that lacks a state. It names the damage that may be the cause.
    #[must_use]
    pub fn refusal(&self, why: String) -> ArchiveError {
        ArchiveError::Other(self.damage().fold(why, |all, damage| format!("{all}; {damage}")))
    }

    /// Adds intact pieces until the chain has `enough`, or until no piece continues it.
    fn extend(
        &mut self,
        mut chain: Chain,
        enough: impl Fn(Position) -> bool,
    ) -> Result<Chain, ArchiveError> {
        let base = FileName::base(chain.base.position.index);
        let mut pieces = Vec::from_iter(self.listing.pieces().filter(|it| it.last >= base.last));
        pieces.sort_by_key(|piece| piece.first());

        // The last piece of the chain stays open for comparisons, so a long one is read only once
        // more, even if many short ones overlap it.
        let mut last_piece = None;
        for name in pieces {
            if name.first() > chain.end.index.next() || enough(chain.end) {
                break;
            }
            let added = match self.scan(name, &chain) {
                Ok(added) => added,
                Err(error) => {
                    self.checked.insert(name, Some(error.to_string()));
                    continue;
                }
            };
            self.checked.insert(name, None);
            if let Some(last) = chain.pieces.last().filter(|last| name.first() <= last.last) {
                self.compare(name, *last, &mut last_piece)?;
            }

            // Files of the earlier formats have no fingerprints.
            let is_known =
                name.last >= chain.end.index && chain.end.fingerprint != Fingerprint::default();
            if is_known && added.fingerprint.contradicts(added.end.fingerprint) {
                let earlier = *chain.pieces.last().unwrap_or(&base);
                return Err(different_histories(earlier, name, chain.end.index));
            }
            if name.last > chain.end.index
                && added.fingerprint.origin == added.end.fingerprint.origin
            {
                chain.pieces.push(name);
                chain.end = added.end;
                chain.marks.extend(added.marks);
                chain.ends.push(mark_of(added.end));
                chain.members = added.members.unwrap_or(chain.members);
                last_piece = None;
            }
        }
        Ok(chain)
    }

    /// Reads a whole piece, and returns what it adds to `chain`.
    fn scan(&self, name: FileName, chain: &Chain) -> Result<Addition, ArchiveError> {
        let mut piece = self.folder.open_piece(name)?;
        let (end, fingerprint) = (piece.head().end, chain.end.fingerprint);
        let mut added = Addition { end, fingerprint, marks: Vec::new(), members: None };
        while let Some(entry) = self.next_entry(name, &mut piece)? {
            if entry.index <= chain.end.index {
                continue;
            }
            added.fingerprint.add(entry.index, &entry.payload);

            // The replay reports an entry that is no batch.
            let Ok(batch) = BatchRef::parse(&entry.payload) else { continue };
            match batch.internal() {
                Some(Op::NoOp) => added.marks.extend(batch.time_mark()),
                Some(Op::Membership(bytes)) if let Ok(members) = Membership::decode(bytes) => {
                    added.members = Some((entry.index, members));
                }
                _ => {}
            }
        }
        Ok(added)
    }

    fn next_entry(
        &self,
        name: FileName,
        piece: &mut PieceReader<Input>,
    ) -> Result<Option<Entry>, ArchiveError> {
        piece.next_entry().map_err(|error| self.folder.error(name, error))
    }

    /// Checks that `name` has the same entries as `earlier`, which begins no later. `open` may be a
    /// reader of `earlier`.
    fn compare(
        &self,
        name: FileName,
        earlier: FileName,
        open: &mut Option<PieceReader<Input>>,
    ) -> Result<(), ArchiveError> {
        let mut reader = match open.take() {
            Some(reader) if reader.next_index() <= name.first() => reader,
            _ => self.folder.open_piece(earlier)?,
        };
        while reader.next_index() < name.first() {
            self.next_entry(earlier, &mut reader)?;
        }

        let mut piece = self.folder.open_piece(name)?;
        for index in name.first().0..=name.last.min(earlier.last).0 {
            if self.next_entry(name, &mut piece)? != self.next_entry(earlier, &mut reader)? {
                return Err(different_histories(earlier, name, LogIndex(index)));
            }
        }
        *open = Some(reader);
        Ok(())
    }
}

fn different_histories(one: FileName, other: FileName, index: LogIndex) -> ArchiveError {
    ArchiveError::Other(format!(
        "{one} and {other} differ at entry {index}, so they come from different histories of the \
         cluster; move the files of one history away"
    ))
}

/// What a piece adds to a chain.
struct Addition {
    end: Position,
    /// The chain's fingerprint after the new entries.
    fingerprint: Fingerprint,
    marks: Vec<TimeMark>,
    members: Option<(LogIndex, Membership)>,
}

/// A state, as the end of a sentence.
#[must_use]
pub fn describe(end: Position) -> String {
    format!(
        "the last state that can be restored, revision {} of {}",
        end.revision,
        show_time(end.unix_ms)
    )
}

const fn mark_of(position: Position) -> TimeMark {
    TimeMark { seq: position.revision.0, unix_ms: position.unix_ms }
}

/// The times of a chain whose base is not later than `unix_ms`.
fn timeline(bases: &[Base], chain: &Chain, unix_ms: u64) -> TimelineView {
    let start = chain.base.position;

    // An older base with a later time shows that a clock was wrong. The view then refuses.
    let older = bases.iter().map(|base| base.position).filter(|it| it.index < start.index);
    let disputed = older.filter(|it| it.unix_ms > unix_ms.saturating_add(MARK_DELAY_MS));
    let mut marks: Vec<TimeMark> = disputed.chain([start]).map(mark_of).collect();

    // A piece dates its changes if no leader has done that in time. Old clusters and leaders with a
    // full disk log no times.
    let mut logged = chain.marks.iter().peekable();
    let mut last = mark_of(start);
    let mut add = |mark: TimeMark, is_logged: bool| {
        if mark.seq > last.seq && (is_logged || mark.unix_ms >= last.unix_ms) {
            last = mark;
            marks.push(mark);
        }
    };
    for end in &chain.ends {
        while let Some(mark) = logged.next_if(|mark| mark.seq < end.seq) {
            add(*mark, true);
        }
        if logged.peek().is_none_or(|next| next.unix_ms > end.unix_ms.saturating_add(MARK_DELAY_MS))
        {
            add(*end, false);
        }
    }
    logged.for_each(|mark| add(*mark, true));
    TimelineView { marks, ..TimelineView::default() }
}
