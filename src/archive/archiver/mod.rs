//! [`Archiver`]: copies the log of one cluster into its [`Folder`].
//!
//! The archiver has three kinds of steps. Its driver repeats them independently, so that a slow
//! node or a long download delays no other step.
//!
//! | Step | Work |
//! |---|---|
//! | [`Members::report`] | Makes one node hold its log, and learns how far that log reaches |
//! | [`Archiver::copy_piece`] | Stores the entries since the last piece |
//! | [`Archiver::keep_bases`] | Takes a base if one is due, and removes old chains |
//!
//! The steps are `async fn`s over a [`Link`], so `beachctl` and the simulator run the same code.
//!
//! Invariants:
//! - A piece has only entries that a node has applied, so they are committed. Any member can
//!   supply them.
//! - A piece ends at a state that a node has described. It therefore knows its last revision, and
//!   never contains a split.
//! - Each piece continues the previous one, or begins at a base. Only a gap causes the latter.
//! - A piece is stored only if its entries lead from the tail's [`Fingerprint`] to that of the
//!   node. Any other log may have another history, so it counts as a gap.
//! - [`Report::archived`] covers only durable files that a restore can reach from a base.

mod members;
mod uploads;

pub use members::Members;
pub use uploads::Uploads;

use crate::backup::{BackupWriter, Origin};
use crate::folder::{ArchiveError, Base, FileName, Folder, Listing};
use crate::piece::{PieceHead, PieceWriter};
use beachdb_base::archive::{ArchiveRead, Fingerprint, LogState, Position, Report, take_entry};
use beachdb_base::backoff::Backoff;
use beachdb_base::backup::{BackupRead, RegionHead};
use beachdb_base::batch::BatchRef;
use beachdb_base::lease::{LeaseChange, Renewals};
use beachdb_base::{LogIndex, Nanos, planted};
use beachdb_env::Clock;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

/// The time between two pieces.
pub const PIECE_NS: u64 = 1_000_000_000;
/// The time between two reports to a node.
pub const REPORT_NS: u64 = 500_000_000;
/// Entries that only advance the lease clock wait this long for their piece.
const CLOCK_DELAY_NS: u64 = 60_000_000_000;
/// A member that has the next entry may only be restarting, so a gap is certain after this time.
const GAP_NS: u64 = 5_000_000_000;
/// The pause between two listings of the folder, and its growth with each file.
const LISTING_NS: (u64, u64) = (5_000_000_000, 1_000_000);
/// A base begins with a flush at the node, so a failed one is repeated less and less often.
const BASE_RETRIES: Backoff = Backoff::from_nanos(500_000_000, 60_000_000_000);
const UNPROVEN: &str = "may have a different log than the archive, for example an old copy";

/// The connections of one step.
pub trait Link {
    /// Returns the value of a GET at the node with this address. An error is a message that names
    /// the node. All requests for one address must use one connection, unless it breaks.
    fn get(&mut self, address: &str, key: Vec<u8>) -> impl Future<Output = Result<Bytes, String>>;
}

/// What the operator can choose, and what distinguishes one archiver from another.
#[derive(Debug)]
pub struct Options {
    /// How far back a restore must be able to reach. With `None`, nothing is removed.
    pub keep_ms: Option<u64>,
    /// A base is due after this time if its pieces are larger than itself, and after 24 times as
    /// long in any case.
    pub base_ms: u64,
    /// Identifies the archive in reports. It is not 0.
    pub archive: u64,
    /// A random number, which names the partial files.
    pub writer: u64,
    /// If the operator has a command, a file counts only after [`Uploads::finish`].
    pub uploads: Option<Uploads>,
}

/// What a step has done, as far as the operator should know.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    /// No member's log provably continues this entry, so the archive continues at a later base.
    Gap(LogIndex),
    /// The folder lacks a file before this entry, so it needs a new base.
    FileMissing(LogIndex),
    /// A file of the newest chain is damaged, so it counts as missing.
    Damaged(FileName),
    /// This base is stored.
    Base(Position),
    /// The files before this base are removed.
    Removed(FileName),
    /// The cluster has several regions. The archiver cannot continue.
    Split,
}

/// The state that the steps share.
struct Progress {
    /// The state after the folder's last entry. If the folder is empty or the log has a gap, it is
    /// `None` until the next base begins.
    tail: Option<Position>,
    /// The pieces have every entry from here to the tail.
    unbroken_after: LogIndex,
    /// The entries from the tail to here only advance the lease clock.
    complete: LogIndex,
    /// The newest base in the folder.
    base: Option<LogIndex>,
    uploads: Option<Uploads>,
    deferred_since: Option<Nanos>,
    gap_since: Option<Nanos>,
    next_listing: Nanos,
    base_retries: Backoff,
    /// The files that a restore cannot use; `None` until the newest chain was checked.
    damaged: Option<BTreeSet<FileName>>,
    /// The fingerprint of each base that the pieces have not reached.
    bases_ahead: BTreeMap<LogIndex, Fingerprint>,
    /// The member whose fingerprint matched most recently. It supplies the bases.
    source: Option<String>,
}

impl Progress {
    fn archived(&self) -> LogIndex {
        let chain = match &self.uploads {
            Some(uploads) => uploads.newest_chain(),
            None => self.base.map(|base| (base, None)),
        };
        match self.tail.and(chain) {
            None => LogIndex::ZERO,
            Some((base, _)) if base < self.unbroken_after => base,
            Some((base, uploaded)) => base.max(uploaded.unwrap_or(self.complete)),
        }
    }

    fn advance(&mut self, tail: Position) {
        (self.tail, self.complete) = (Some(tail), tail.index);
        (self.deferred_since, self.gap_since) = (None, None);
        self.bases_ahead.retain(|index, _| *index > tail.index);
    }

    /// This archiver has written the file, which may replace a damaged one.
    fn add_new_file(&mut self, name: FileName) {
        if let Some(damaged) = &mut self.damaged {
            damaged.remove(&name);
        }
        self.add_file(name);
    }

    fn add_file(&mut self, name: FileName) {
        if name.is_base() {
            self.base = self.base.max(Some(name.last));
        }
        if let Some(uploads) = &mut self.uploads {
            uploads.add(name);
        }
    }
}

/// Why one member has supplied no piece.
enum Miss {
    /// Its log lacks the next entry.
    NoEntries,
    /// Its fingerprint does not follow from the archive.
    Differs,
    /// It has not replied, or has refused.
    NoReply(String),
    /// The folder cannot be written.
    Folder(ArchiveError),
}

/// The archiver of one cluster.
pub struct Archiver {
    folder: Folder,
    members: Arc<Members>,
    clock: Arc<dyn Clock>,
    options: Options,
    progress: Mutex<Progress>,
}

impl Archiver {
    /// Continues after the folder's last intact piece, or else its first base. A missing folder is
    /// created.
    pub fn open(
        folder: Folder,
        members: Arc<Members>,
        clock: Arc<dyn Clock>,
        mut options: Options,
    ) -> Result<Self, ArchiveError> {
        let progress = Mutex::new(Progress {
            tail: None,
            unbroken_after: LogIndex::ZERO,
            complete: LogIndex::ZERO,
            base: None,
            uploads: options.uploads.take(),
            deferred_since: None,
            gap_since: None,
            next_listing: Nanos::ZERO,
            base_retries: BASE_RETRIES,
            damaged: None,
            bases_ahead: BTreeMap::new(),
            source: None,
        });
        let archiver = Self { folder, members, clock, options, progress };
        archiver.folder.tidy()?;
        archiver.resume(true)?;
        Ok(archiver)
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no holder panics")
    }

    /// Its folder.
    pub const fn folder(&self) -> &Folder {
        &self.folder
    }

    /// Uses the list of the files that wait for the operator's command; `None` without a command.
    pub fn with_uploads<T>(&self, work: impl FnOnce(&mut Uploads) -> T) -> Option<T> {
        self.progress().uploads.as_mut().map(work)
    }

    /// The report for the members.
    pub fn report(&self) -> Report {
        let progress = self.progress();
        Report {
            uid: self.folder.uid(),
            archive: self.options.archive,
            stored: progress.tail.map_or(LogIndex::ZERO, |tail| tail.index),
            archived: progress.archived(),
        }
    }

    /// Moves the tail to the folder's last intact piece, or else to the next base if `may_skip`.
    /// That is the earliest base ahead, because the members may still have the entries after it.
    /// Returns whether the tail has advanced.
    fn resume(&self, may_skip: bool) -> Result<bool, ArchiveError> {
        let listing = self.folder.list()?;
        let piece = listing.pieces().rev().find_map(|name| self.end_of(name).ok());
        let later = listing.bases().filter(|name| piece.is_none_or(|end| end.index < name.last));
        let bases: Vec<Position> = later.filter_map(|name| self.end_of(name).ok()).collect();

        let mut progress = self.progress();
        let is_ahead = |end: &&Position| progress.tail.is_none_or(|tail| tail.index < end.index);
        let mut ends = piece.iter().chain(bases.iter().filter(|_| may_skip));
        let Some(&end) = ends.find(is_ahead) else { return Ok(false) };
        progress.bases_ahead.extend(bases.iter().map(|base| (base.index, base.fingerprint)));
        progress.advance(end);
        progress.unbroken_after = listing.unbroken_after(end.index);
        listing.0.keys().for_each(|name| progress.add_file(*name));
        Ok(true)
    }

    fn end_of(&self, name: FileName) -> Result<Position, ArchiveError> {
        if name.is_base() {
            return self.folder.base(name).map(|base| base.position);
        }
        self.folder.check(name)?;
        Ok(self.folder.open_piece(name)?.head().end)
    }

    /// The members that reply, the most advanced one first. It is an error if there are none.
    fn members(&self) -> Result<Vec<(String, LogState)>, ArchiveError> {
        let members = self.members.of(self.folder.uid());
        if members.is_empty() {
            let why = self.members.failures().unwrap_or_else(|| "they are silent".into());
            return Err(ArchiveError::Other(format!("no member of the cluster is usable: {why}")));
        }
        Ok(members)
    }

    /// Stores the entries that were committed since the last piece.
    pub async fn copy_piece(&self, link: &mut impl Link) -> Result<Option<Event>, ArchiveError> {
        let members = self.members()?;
        if members.iter().any(|(_, state)| state.is_split) {
            return Ok(Some(Event::Split));
        }
        let Some(tail) = self.progress().tail else { return Ok(None) };

        // A member that lags must not hide that the others have released the next entry. If no
        // member was ahead at its last reply, the best one may be ahead by now.
        let (idle, mut asked): (Vec<_>, Vec<_>) =
            members.iter().partition(|(_, state)| is_same(state.applied, tail));
        let ahead = asked.iter().take_while(|(_, it)| it.applied.index >= tail.index).count();
        asked.truncate(ahead.max(idle.is_empty().into()));

        // A member with another history must not displace the others while they are idle.
        let best = idle.iter().min_by_key(|(_, it)| it.applied.fingerprint != tail.fingerprint);
        asked.extend(best.filter(|_| asked.len() <= idle.len()));

        let (mut failure, mut differs) = (None, false);
        for (address, state) in asked {
            match self.copy_from(link, address, tail).await {
                Ok(()) => {
                    let mut progress = self.progress();
                    (progress.source, progress.gap_since) = (Some(address.clone()), None);
                    return Ok(None);
                }
                Err(Miss::NoEntries) => {}
                Err(Miss::Differs) if state.has_leader => differs = true,
                Err(Miss::Differs) => failure = Some(format!("{address} {UNPROVEN}")),
                Err(Miss::NoReply(why)) => failure = Some(why),
                Err(Miss::Folder(error)) => return Err(error),
            }
        }
        self.progress().source = None;
        failure.map_or_else(|| self.handle_gap(tail, differs), |why| Err(ArchiveError::Other(why)))
    }

    async fn copy_from(
        &self,
        link: &mut impl Link,
        address: &str,
        tail: Position,
    ) -> Result<(), Miss> {
        // 1. The piece ends at the node's present state.
        let state = self.members.report(link, address, self.report()).await;
        let LogState { applied: end, is_split, .. } = state.map_err(Miss::NoReply)?;
        if end.uid != self.folder.uid() || is_split {
            return Err(Miss::NoReply(format!("{address} has left the cluster, or was split")));
        }
        if end.index < tail.index {
            return Err(Miss::NoReply(format!(
                "{address} has applied only {} entries, but the archive has {}; if the node was \
                 reset to an old copy of its data, use a new directory",
                end.index, tail.index
            )));
        }
        if is_same(end, tail) {
            return Ok(());
        }
        if end.index == tail.index || end.fingerprint.origin != tail.fingerprint.origin {
            return Err(Miss::Differs);
        }

        // 2. The entries must lead to the node's fingerprint, and to that of each base on the way.
        let bases = self.progress().bases_ahead.clone();
        let (mut last, mut fingerprint) = (tail.index, tail.fingerprint);
        let mut next_page = async || {
            let read = ArchiveRead::Entries { uid: end.uid, from: last.next(), through: end.index };
            let page = link.get(address, read.key()).await.map_err(Miss::NoReply)?;
            let mut rest = &page[..];
            loop {
                let (_, payload) = take_entry(&mut rest).ok_or(Miss::NoEntries)?;
                last = last.next();
                fingerprint.add(last, payload);
                let is_other = bases.get(&last).is_some_and(|it| it.contradicts(fingerprint));
                if is_other || (last >= end.index && fingerprint != end.fingerprint) {
                    return Err(Miss::Differs);
                }
                if rest.is_empty() {
                    return Ok((page, last == end.index));
                }
            }
        };
        let (mut page, mut is_last) = next_page().await?;
        let head = PieceHead { first: tail.index.next(), end };

        // 3. A cluster with leases logs its clock even while no data changes.
        if end.revision == tail.revision && self.defers(&page, head) {
            return Ok(());
        }

        // 4. The pages go straight to the file, so a long piece needs no extra memory.
        let name = FileName::piece(head.first, end.index);
        let not_written = |error| Miss::Folder(self.folder.error(name, error));
        let file = self.folder.create(name, self.options.writer);
        let file = file.map_err(|error| Miss::Folder(error.into()))?;
        let mut writer = PieceWriter::new(file, head).map_err(not_written)?;
        writer.add(&page).map_err(not_written)?;
        while !is_last {
            (page, is_last) = next_page().await?;
            writer.add(&page).map_err(not_written)?;
        }

        // 5. The members may release the entries only after the piece is durable. If the file of
        //    another archiver has stayed, the next piece must continue that one.
        let published = writer.finish().map_err(not_written)?.publish();
        let tail = match published {
            Ok(false) => self.end_of(name).map_err(Miss::Folder)?,
            Err(error) if !planted!(ArchiveSkipsPiece) => return Err(Miss::Folder(error.into())),
            _ => end,
        };
        let mut progress = self.progress();
        progress.advance(tail);
        progress.add_new_file(name);
        Ok(())
    }

    /// Whether the entries of `head` may wait. `page` has the first ones.
    fn defers(&self, mut page: &[u8], head: PieceHead) -> bool {
        let is_clock = |payload: &[u8]| {
            let change = BatchRef::parse(payload).ok().and_then(|batch| batch.lease());
            matches!(change, Some(LeaseChange::Clock { renewals, .. }) if renewals == Renewals::default())
        };
        for _ in head.first.0..=head.end.index.0 {
            if !take_entry(&mut page).is_some_and(|(_, payload)| is_clock(payload)) {
                return false;
            }
        }

        let (mut progress, now) = (self.progress(), self.clock.now());
        progress.complete = head.end.index;
        now.since(*progress.deferred_since.get_or_insert(now)) < CLOCK_DELAY_NS
    }

    /// No member that replies can continue `tail`. With `differs`, one may have another history.
    fn handle_gap(&self, tail: Position, differs: bool) -> Result<Option<Event>, ArchiveError> {
        // A faster archiver of the same folder may have let the members release the entries.
        let now = self.clock.now();
        let since = *self.progress().gap_since.get_or_insert(now);
        let is_certain = now.since(since) >= GAP_NS;
        if !differs && (since == now || is_certain) && self.resume(is_certain)? {
            let has_skipped = self.progress().unbroken_after > tail.index;
            return Ok(has_skipped.then_some(Event::Gap(tail.index)));
        }
        if !is_certain {
            return Ok(None);
        }

        // The base of another history must follow all files.
        let last = if differs { self.folder.list()?.0.into_keys().next_back() } else { None };
        let mut progress = self.progress();
        progress.complete = last.map_or(tail.index, |name| name.last.max(tail.index));
        (progress.tail, progress.next_listing) = (None, now);
        Ok(Some(Event::Gap(tail.index)))
    }

    /// Looks at the folder if that is due. It then removes old chains, and may take a base. The
    /// driver calls it several times a second.
    pub async fn keep_bases(
        &self,
        link: &mut impl Link,
        mut on_event: impl FnMut(Event),
    ) -> Result<(), ArchiveError> {
        let now = self.clock.now();
        {
            let mut progress = self.progress();
            if now < progress.next_listing {
                return Ok(());
            }
            // A gap during this step lowers the time again.
            progress.next_listing = Nanos::MAX;
        }

        let result = self.inspect(link, &mut on_event).await;
        let mut progress = self.progress();
        let pause = match result {
            Ok(files) => {
                progress.base_retries.reset();
                LISTING_NS.0 + files as u64 * LISTING_NS.1
            }
            Err(_) => progress.base_retries.next_ns(),
        };
        progress.next_listing = progress.next_listing.min(self.clock.now().plus(pause));
        result.map(drop)
    }

    /// Returns the number of files. All decisions follow from the folder, so they consider the work
    /// of other archivers, and files that were lost.
    async fn inspect(
        &self,
        link: &mut impl Link,
        on_event: &mut impl FnMut(Event),
    ) -> Result<usize, ArchiveError> {
        // 1. The tail is read first, so the listing has all files up to it.
        let tail = self.progress().tail;
        self.folder.tidy()?;
        let all = self.folder.list()?;
        let listing = self.without_damage(&all, on_event);
        let bases: Vec<Base> = listing.bases().filter_map(|it| self.folder.base(it).ok()).collect();
        let newest = bases.last();
        let unbroken_after = tail.map(|tail| listing.unbroken_after(tail.index));
        {
            let mut progress = self.progress();
            progress.base = None;
            bases.iter().for_each(|base| progress.add_file(FileName::base(base.position.index)));
            if let Some(after) = unbroken_after.filter(|after| *after > progress.unbroken_after) {
                progress.unbroken_after = after;
                if progress.base < Some(after) {
                    on_event(Event::FileMissing(after));
                }
            }
        }

        // 2. Old chains go first, because the base may need their space. Times are those of the
        //    cluster, like the times in the files.
        let mut members = self.members()?;
        let source = self.progress().source.clone();
        members.sort_by_key(|(at, _)| Some(at) != source.as_ref());
        let (address, state) = members.swap_remove(0);
        let removal = self.remove_old_chains(&all, &bases, state.applied.unix_ms, on_event);

        // 3. A base is due if a restore could not reach the tail, or would take long. It waits
        //    while no member continues the tail, because the gap causes a base anyway. The pieces
        //    cannot continue another archiver's base with a different origin.
        let is_due = match (newest, tail) {
            (Some(base), Some(tail)) if Some(base.position.index) >= unbroken_after => {
                let Position { index, fingerprint, .. } = base.position;
                (index < tail.index && fingerprint.origin != tail.fingerprint.origin)
                    || self.is_outdated(base.position, &listing, state.applied)
            }
            _ => true,
        };
        if is_due && !state.is_split && (tail.is_none() || source.as_ref() == Some(&address)) {
            on_event(Event::Base(self.take_base(link, &address).await?));
        }
        removal.map(|()| listing.0.len())
    }

    /// The first call reads the newest chain, which an earlier run has written.
    fn without_damage(&self, all: &Listing, on_event: &mut impl FnMut(Event)) -> Listing {
        if self.progress().damaged.is_none() {
            let mut damaged = BTreeSet::new();
            for name in all.0.keys().rev() {
                match self.folder.check(*name) {
                    Ok(()) if name.is_base() => break,
                    Ok(()) => {}
                    Err(_) => damaged.extend([*name]),
                }
            }
            damaged.iter().for_each(|name| on_event(Event::Damaged(*name)));
            self.progress().damaged = Some(damaged);
        }

        let mut intact = all.clone();
        for name in self.progress().damaged.iter().flatten() {
            intact.0.remove(name);
        }
        intact
    }

    fn is_outdated(&self, base: Position, listing: &Listing, now: Position) -> bool {
        let mut sizes = listing.0.range(FileName::base(base.index)..).map(|(_, bytes)| *bytes);
        let is_outgrown = sizes.next().unwrap_or_default() < sizes.sum();
        // A base from the future, after a wrong clock, must not prevent all later ones.
        let age_ms = now.unix_ms.abs_diff(base.unix_ms);
        let limit_ms = if is_outgrown { self.options.base_ms } else { 24 * self.options.base_ms };
        now.index > base.index && age_ms >= limit_ms
    }

    async fn take_base(
        &self,
        link: &mut impl Link,
        address: &str,
    ) -> Result<Position, ArchiveError> {
        let failed = |why: &str| ArchiveError::Other(format!("cannot take a base: {why}"));
        let tail = self.progress().tail;

        // The report comes first, so that the node keeps the entries after the base.
        let state = self.members.report(link, address, self.report()).await;
        if !state.map_err(|why| failed(&why))?.has_leader && tail.is_none() {
            return Err(failed(&format!("{address} knows no leader, so its data may be outdated")));
        }
        let reply =
            link.get(address, BackupRead::BeginBase.key()).await.map_err(|it| failed(&it))?;
        let mut rest = &reply[..];
        let (Some(position), Some(head)) = (Position::take(&mut rest), RegionHead::decode(rest))
        else {
            return Err(failed(&format!("{address} has sent an invalid reply")));
        };
        let is_whole = head.range.start.is_empty() && head.range.end.is_empty();
        if position.uid != self.folder.uid() || !is_whole {
            return Err(failed(&format!("{address} has left the cluster, or was split")));
        }
        // After a gap, a base at the old tail would connect the old pieces to the new ones.
        if position.index < tail.map_or(self.progress().complete.next(), |tail| tail.index) {
            return Err(failed(&format!("{address} lags behind the archive")));
        }
        if let Some(tail) = tail
            && (tail.fingerprint.origin != position.fingerprint.origin
                || (tail.index == position.index && tail.fingerprint != position.fingerprint))
        {
            return Err(failed(&format!("{address} {UNPROVEN}")));
        }

        // A base that cannot fit would leave no space for the pieces.
        let (needed, free) = (head.bytes + head.bytes / 16, self.folder.free_bytes()?);
        if needed > free {
            let dir = self.folder.dir().display();
            return Err(failed(&format!("it needs {needed} bytes, but {dir} has {free} free")));
        }

        // The pieces continue during the download.
        let Position { uid, index, unix_ms, fingerprint, .. } = position;
        if tail.is_none() {
            let mut progress = self.progress();
            progress.advance(position);
            (progress.unbroken_after, progress.source) = (index, Some(address.to_owned()));
        } else {
            self.progress().bases_ahead.entry(index).or_insert(fingerprint);
        }

        let name = FileName::base(index);
        let not_written = |error| self.folder.error(name, error);
        let file = self.folder.create(name, self.options.writer)?;
        let mut writer = BackupWriter::new(file).map_err(not_written)?;
        writer
            .begin_region(&head, Origin { uid, unix_ms, fingerprint }, true)
            .map_err(not_written)?;
        while let Some(read) = writer.next_read() {
            let part = link.get(address, read.key()).await.map_err(|why| failed(&why))?;
            writer.add(&part).map_err(not_written)?;
        }
        writer.finish().map_err(|error| self.folder.error(name, error))?.publish()?;

        self.progress().add_new_file(name);
        Ok(position)
    }

    fn remove_old_chains(
        &self,
        listing: &Listing,
        bases: &[Base],
        cluster_ms: u64,
        on_event: &mut impl FnMut(Event),
    ) -> Result<(), ArchiveError> {
        // One wrong clock must not remove anything, so both have to agree.
        let Some(keep_ms) = self.options.keep_ms else { return Ok(()) };
        let now_ms = self.clock.wall_ms().unwrap_or(cluster_ms).min(cluster_ms);
        let limit_ms = now_ms.saturating_sub(keep_ms);

        // The oldest moment to keep needs the last base before it.
        let old = bases.iter().take_while(|base| base.position.unix_ms <= limit_ms);
        let Some(kept) = old.last().map(|base| FileName::base(base.position.index)) else {
            return Ok(());
        };
        let is_uploaded = self.with_uploads(|uploads| uploads.is_done_through(kept));
        if listing.0.range(..kept).next().is_none() || is_uploaded == Some(false) {
            return Ok(());
        }

        // The older chain is the only substitute for a damaged base.
        self.folder.check(kept)?;
        self.folder.remove_before(kept, listing)?;
        self.with_uploads(|uploads| uploads.forget_before(kept));
        on_event(Event::Removed(kept));
        Ok(())
    }
}

/// Whether two states are at the same entry, and nothing shows different histories.
fn is_same(one: Position, other: Position) -> bool {
    one.index == other.index && !one.fingerprint.contradicts(other.fingerprint)
}
