//! Spares, released segments, and early write-back: work that no write waits for, on
//! [`beachdb_env::Lane::Maintenance`].
//!
//! ```text
//!  (fresh) ─ zero-fill, ─▶ spare ─ rotation: write, ─▶ segment ─ release ─▶ removed
//!            sync            ▲     sync, rename           │
//!                            └─ rename, sync directory ───┘ (recycled)
//! ```
//!
//! The log normally has a spare, or is filling one. There are two exceptions:
//! - The owner of an idle log can remove all spares ([`Writer::shed_spares`]). Until the next
//!   rotation, a spare is then created only once the current segment is half full.
//! - The owner can report that space is short ([`Writer::allow_spares`]). The log then has no
//!   spares until the owner allows them again, and new ones must fit in the allowed space.
//!
//! The first spare is short, and each further one is larger, up to the size of a segment. A log
//! with few writes therefore stays small.
//!
//! Filling a large spare at once would delay the log's syncs. A spare therefore grows in steps
//! until the newest segment is half full, unless there is a recycled spare or space is short.
//! Between two steps, it can become a shorter segment. A failed step removes the spare.
//!
//! A released segment is recycled only while there are fewer than
//! [`Options::max_spares`](crate::Options::max_spares) spares. A recycled file keeps its old data
//! until that is overwritten, so the owner can [retire](Writer::retire_segments) segments.
//!
//! Invariants:
//! - Segments are released oldest first, with the directory synced after each, so that a crash
//!   never leaves a gap.
//! - A recycled segment loses its name durably before a byte of it is overwritten.
//! - A spare is made only while the disk has twice its size free: it never takes the last space.
//! - Spares of an earlier process are removed at open, never used. An interrupted rotation may have
//!   left records in one, under the segment id that the next rotation uses again.

use super::job::SyncAhead;
use super::{Segment, Writer};
use crate::error::WalError;
use crate::files::{Failure, RESERVE_NAME, discard, fill_with_zeros};
use crate::format::LogPos;
use beachdb_base::limits::{LOG_RESERVE_BYTES, LOG_SHORT_SEGMENT_BYTES};
use beachdb_env::{Disk, File, IoError, OpenMode};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) const SPARE_EXTENSION: &str = "spare";

const SPARE_GROWTH: u64 = 4;
/// A new spare grows by multiples of this size.
const FILL_STEP_BYTES: u64 = 4 << 20;

/// A file that is ready to become a segment.
#[derive(Debug)]
pub(super) struct Spare {
    pub path: PathBuf,
    pub recycled_from: u64,
    /// The bytes that still need zeros. The range is empty if the spare is complete.
    unfilled: Range<u64>,
}

impl Spare {
    /// Whether it still has the data of a segment whose id is below `id`.
    fn has_data_below(&self, id: u64) -> bool {
        (1..id).contains(&self.recycled_from)
    }
}

#[derive(Debug, Default)]
pub(super) struct Spares {
    ready: Vec<Spare>,
    next_number: u64,
    /// The size of the next new spare, unless a segment is smaller.
    next_bytes: u64,
    filling: bool,
    releasing: bool,
    /// A rotation is under way, so the writer still has the position in the old segment.
    pub rotating: bool,
    pub has_reserve: bool,
    /// The spares were shed, and no segment was begun since.
    shed: bool,
    /// The space that new spares may take. `None` if space is short and no spares are allowed.
    budget: Option<u64>,
    /// A fill failed: wait for [`Writer::retry_maintenance`] or a release.
    backing_off: bool,
    /// The files of segments with a lower id are not used again.
    pub retired_below: u64,
}

impl Spares {
    pub(super) fn new(has_reserve: bool) -> Self {
        let (next_bytes, budget) = (LOG_SHORT_SEGMENT_BYTES, Some(u64::MAX));
        Self { next_number: 1, next_bytes, has_reserve, budget, ..Self::default() }
    }
    /// Takes a spare for a new segment.
    pub(super) fn take(&mut self) -> Option<Spare> {
        self.rotating = true;
        self.shed = false;
        self.next_bytes = self.next_bytes.saturating_mul(SPARE_GROWTH);
        let at = self.ready.iter().rposition(|spare| !spare.has_data_below(self.retired_below))?;
        Some(self.ready.remove(at))
    }
}

/// Unsynced groups are written back in pieces of this size.
const WRITE_BACK_BYTES: u64 = 512 << 10;
/// An unsynced segment is synced in the background when only this much space is left in it.
const SYNC_AHEAD_BYTES: u64 = 2 << 20;

/// Writes unsynced groups to the disk before their segment is full, so that the sync of the full
/// segment has little left to write. This may wait for the disk, so the writer of the groups does
/// not do it.
#[derive(Debug, Default)]
pub(super) struct WriteBack {
    /// Everything before this was written back or synced.
    to: LogPos,
    under_way: bool,
    /// The last segment that was synced ahead.
    synced_ahead: u64,
    /// The background sync, from its start until the writer takes its outcome.
    pub sync: Option<Arc<SyncAhead>>,
}

impl WriteBack {
    /// The next whole pieces, if there are any and none are under way.
    fn next(&mut self, durable_to: LogPos, written_to: LogPos) -> Option<Range<u64>> {
        let from = self.to.max(durable_to).offset() / WRITE_BACK_BYTES * WRITE_BACK_BYTES;
        let until = written_to.offset() / WRITE_BACK_BYTES * WRITE_BACK_BYTES;
        if self.under_way || until <= from {
            return None;
        }
        self.to = LogPos::new(written_to.segment(), until);
        self.under_way = true;
        Some(from..until)
    }

    /// Starts a background sync if the segment is close to `capacity` and has not had one yet.
    fn next_sync(
        &mut self,
        durable_to: LogPos,
        written_to: LogPos,
        capacity: u64,
    ) -> Option<Arc<SyncAhead>> {
        let segment = written_to.segment();
        let at = written_to.offset();
        let is_due = !self.under_way
            && self.synced_ahead != segment
            && durable_to < written_to
            && at > capacity / 2
            && at + SYNC_AHEAD_BYTES > capacity;
        if !is_due {
            return None;
        }
        self.synced_ahead = segment;
        self.under_way = true;
        Some(Arc::clone(self.sync.insert(Arc::default())))
    }
}

/// Blocking work on spares, released segments, and unsynced groups.
pub struct MaintenanceJob {
    disk: Arc<dyn Disk>,
    work: Work,
}

enum Work {
    /// Writes zeros to a part of a spare or the reserve. `bytes` is the file's final length.
    Fill { path: PathBuf, part: Range<u64>, bytes: u64, reserve: bool },
    /// Removes or renames segments, oldest first.
    Release { dir: PathBuf, victims: Vec<Victim> },
    /// Removes spares.
    Shed { spares: Vec<Spare> },
    /// Starts to write a part of the newest segment to the disk.
    WriteBack { file: Arc<dyn File>, part: Range<u64> },
    /// Syncs the newest segment before it is full.
    SyncAhead { path: PathBuf, sync: Arc<SyncAhead> },
}

#[derive(Debug)]
struct Victim {
    segment: Segment,
    recycle_as: Option<PathBuf>,
}

/// A finished [`MaintenanceJob`], for [`Writer::maintenance_done`].
#[derive(Debug)]
pub struct MaintenanceDone {
    work: Done,
    result: Result<(), Failure>,
}

#[derive(Debug)]
enum Done {
    Fill { path: PathBuf, unfilled: Range<u64>, reserve: bool },
    Release { recycled: Vec<Spare>, kept: Vec<Segment> },
    Shed,
    WriteBack,
}

impl MaintenanceJob {
    /// Runs the job, blocking until it has finished.
    #[must_use]
    pub fn run(self) -> MaintenanceDone {
        match self.work {
            Work::Fill { path, part, bytes, reserve } => {
                // Only this process uses a spare, and its name becomes durable when it becomes a
                // segment. Recovery finds the reserve by name, so the reserve gets its name only
                // when it is complete.
                let made = if reserve { path.with_extension("tmp") } else { path.clone() };
                let mut result = check_free(&*self.disk, &path, part.start..bytes, reserve)
                    .and_then(|()| fill(&*self.disk, &made, part.clone()));
                if let (true, Ok(()), Some(dir)) = (reserve, &result, path.parent()) {
                    result = (self.disk.rename(&made, &path).map_err(Failure::of_write))
                        .and_then(|()| self.disk.sync_dir(dir).map_err(Failure::of_sync));
                }
                if result.is_err() {
                    discard(&*self.disk, &made);
                }
                let work = Done::Fill { path, unfilled: part.end..bytes, reserve };
                MaintenanceDone { work, result }
            }
            Work::Release { dir, victims } => {
                let mut recycled = Vec::new();
                let mut kept = Vec::new();
                let mut result = Ok(());
                for mut victim in victims {
                    if result.is_ok() {
                        result = release(&*self.disk, &dir, &mut victim);
                    }
                    match (&result, victim.recycle_as) {
                        (Err(_), _) => kept.push(victim.segment),
                        (Ok(()), None) => {}
                        (Ok(()), Some(path)) => {
                            let recycled_from = victim.segment.id;
                            recycled.push(Spare { path, recycled_from, unfilled: 0..0 });
                        }
                    }
                }
                MaintenanceDone { work: Done::Release { recycled, kept }, result }
            }
            Work::Shed { spares } => {
                spares.iter().for_each(|spare| discard(&*self.disk, &spare.path));
                MaintenanceDone { work: Done::Shed, result: Ok(()) }
            }
            Work::WriteBack { file, part } => {
                file.write_back(part.start, part.end - part.start);
                MaintenanceDone { work: Done::WriteBack, result: Ok(()) }
            }
            Work::SyncAhead { path, sync } => {
                // The system reports a failed write once for each open file. So the log's own sync
                // fails too, even much later.
                let result = match self.disk.open(&path, OpenMode::Read) {
                    Ok(file) => sync.sync(&*file),
                    // It was released in the meantime.
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
                    Err(error) => Err(Failure::of_write(error)),
                };
                MaintenanceDone { work: Done::WriteBack, result }
            }
        }
    }
}

/// Checks that the file fits. A spare is optional, so it must leave as much space as it takes.
/// Otherwise it could starve the flush that releases segments, or fill the disk at every retry and
/// make other writes fail.
fn check_free(
    disk: &dyn Disk,
    path: &Path,
    rest: Range<u64>,
    reserve: bool,
) -> Result<(), Failure> {
    // The filled part already has its space.
    let needed = if reserve { rest.end } else { rest.end.saturating_mul(2) - rest.start };
    let Some(dir) = path.parent() else { return Ok(()) };
    match disk.free_bytes(dir) {
        Ok(free) if free < needed => {
            let source = std::io::ErrorKind::StorageFull.into();
            Err(Failure::of_write(IoError::new("allocate", path, None, source)))
        }
        // If the free space is unknown, the write itself will fail.
        _ => Ok(()),
    }
}

fn fill(disk: &dyn Disk, path: &Path, part: Range<u64>) -> Result<(), Failure> {
    const PIECE_BYTES: u64 = 1 << 20;
    let mode = if part.start == 0 { OpenMode::CreateNew } else { OpenMode::ReadWrite };
    let file = disk.open(path, mode).map_err(Failure::of_write)?;
    for from in part.clone().step_by(PIECE_BYTES as usize) {
        let to = part.end.min(from + PIECE_BYTES);
        fill_with_zeros(&*file, from, to).map_err(Failure::of_write)?;
        file.write_behind(from, to - from).map_err(Failure::of_write)?;
    }
    file.sync_data().map_err(Failure::of_sync)
}

/// A segment that another process has removed is released too, but becomes no spare.
fn release(disk: &dyn Disk, dir: &Path, victim: &mut Victim) -> Result<(), Failure> {
    let path = &victim.segment.path;
    let moved = match &victim.recycle_as {
        Some(spare) => disk.rename(path, spare),
        None => disk.remove(path),
    };
    match moved {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => victim.recycle_as = None,
        moved => moved.map_err(Failure::of_write)?,
    }
    disk.sync_dir(dir).map_err(Failure::of_sync)
}

impl Writer {
    /// Work that writes unsynced groups back, or makes a spare or the reserve, if there is any and
    /// it is not under way.
    pub fn maintenance(&mut self) -> Option<MaintenanceJob> {
        if self.is_stopped() {
            return None;
        }
        let capacity = self.capacity(false);
        if let Some(sync) = self.write_back.next_sync(self.durable_to, self.written_to, capacity) {
            let path = self.segments.back().expect("a log has a segment").path.clone();
            return self.job(Work::SyncAhead { path, sync });
        }
        if let Some(part) = self.write_back.next(self.durable_to, self.written_to) {
            return self.job(Work::WriteBack { file: Arc::clone(&self.file), part });
        }
        let is_retired = |spare: &mut Spare| spare.has_data_below(self.spares.retired_below);
        let retired: Vec<_> = self.spares.ready.extract_if(.., is_retired).collect();
        if !retired.is_empty() {
            return self.job(Work::Shed { spares: retired });
        }

        if !self.options.preallocate || self.spares.filling || self.spares.backing_off {
            return None;
        }
        let work = if self.spares.has_reserve {
            self.next_fill()?
        } else {
            let path = self.options.dir.join(RESERVE_NAME);
            let bytes = LOG_RESERVE_BYTES.min(self.options.segment_bytes);
            Work::Fill { path, part: 0..bytes, bytes, reserve: true }
        };
        self.spares.filling = true;
        self.job(work)
    }

    fn job(&self, work: Work) -> Option<MaintenanceJob> {
        Some(MaintenanceJob { disk: Arc::clone(&self.disk), work })
    }

    /// The next step of a new spare, if one is due and the whole spare would fit.
    fn next_fill(&mut self) -> Option<Work> {
        let half_bytes = self.half_bytes().max(1);
        let spares = &mut self.spares;
        let written_bytes =
            if spares.rotating { 0 } else { self.written_to.offset().min(half_bytes) };
        let Range { start, end: bytes } = match &spares.ready[..] {
            [] if spares.shed && written_bytes < half_bytes => return None,
            [] => 0..self.options.segment_bytes.min(spares.next_bytes),
            [only] if !only.unfilled.is_empty() => only.unfilled.clone(),
            _ => return None,
        };

        let due_bytes = (bytes.saturating_mul(written_bytes) / half_bytes).max(1);
        let end = due_bytes.next_multiple_of(FILL_STEP_BYTES).min(bytes);
        let budget = spares.budget.filter(|budget| start < end && *budget >= bytes - start)?;
        spares.budget = Some(budget - (end - start));
        let path = match spares.ready.pop() {
            Some(spare) => spare.path,
            None => self.options.dir.join(spare_name(&mut spares.next_number)),
        };
        Some(Work::Fill { path, part: start..end, bytes, reserve: false })
    }

    /// Removes all spare segments while the log is not written to. `None` if there are none.
    /// [`Writer::maintenance`] creates new ones in time.
    pub fn shed_spares(&mut self) -> Option<MaintenanceJob> {
        self.spares.shed = true;
        if self.spares.ready.is_empty() {
            return None;
        }
        let spares = std::mem::take(&mut self.spares.ready);
        self.job(Work::Shed { spares })
    }

    /// Sets the space that new spares may take. `None` means that space is short. Existing spares
    /// are then removed, as by [`Writer::shed_spares`], and released segments are not recycled.
    pub fn allow_spares(&mut self, budget: Option<u64>) -> Option<MaintenanceJob> {
        self.spares.budget = budget;
        if budget.is_some() { None } else { self.shed_spares() }
    }

    /// Lets [`Writer::maintenance`] try again after a full disk. Call it now and then, not every
    /// turn.
    pub const fn retry_maintenance(&mut self) {
        self.spares.backing_off = false;
    }

    /// Removes or recycles the segments in which all data has an index below `index`. It stops at
    /// the first segment that must stay, and always keeps the newest. `None` if there is nothing to
    /// do now.
    pub fn release_below(&mut self, index: u64) -> Option<MaintenanceJob> {
        if self.spares.releasing || self.is_stopped() {
            return None;
        }
        let full_size = self.options.segment_bytes..=self.options.segment_bytes.saturating_mul(2);
        let mut victims = Vec::new();
        let mut recycled = self.spares.ready.len();
        while self.segments.len() > 1 && self.segments[0].max_data.is_none_or(|max| max < index) {
            let Some(segment) = self.segments.pop_front() else { break };
            let recycle = self.options.preallocate
                && self.spares.budget.is_some()
                && segment.id >= self.spares.retired_below
                && recycled < self.options.max_spares
                && full_size.contains(&segment.file_bytes);
            recycled += usize::from(recycle);
            let recycle_as =
                recycle.then(|| self.options.dir.join(spare_name(&mut self.spares.next_number)));
            victims.push(Victim { segment, recycle_as });
        }
        if victims.is_empty() {
            return None;
        }
        self.spares.releasing = true;
        self.job(Work::Release { dir: self.options.dir.clone(), victims })
    }

    /// Takes the outcome of maintenance.
    ///
    /// # Errors
    /// [`WalError::DiskFull`]: no spare for now; [`Writer::maintenance`] waits for
    /// [`Writer::retry_maintenance`] or a release. Other failures to remove leave the segment in
    /// the log, to be released again later. A failed sync stops the writer.
    pub fn maintenance_done(&mut self, done: MaintenanceDone) -> Result<(), WalError> {
        match done.work {
            Done::Fill { path, unfilled, reserve } => {
                self.spares.filling = false;
                match (&done.result, reserve) {
                    (Ok(()), true) => self.spares.has_reserve = true,
                    (Ok(()), false) => {
                        // A rotation takes the last spare, so an incomplete one goes first.
                        let at = if unfilled.is_empty() { self.spares.ready.len() } else { 0 };
                        self.spares.ready.insert(at, Spare { path, recycled_from: 0, unfilled });
                    }
                    (Err(_), _) => self.spares.backing_off = true,
                }
            }
            Done::Shed => {}
            Done::WriteBack => {
                self.write_back.under_way = false;
                self.write_back.sync = None;
            }
            Done::Release { recycled, kept } => {
                self.spares.releasing = false;
                self.spares.backing_off = false;
                self.spares.ready.extend(recycled);
                for segment in kept.into_iter().rev() {
                    self.segments.push_front(segment);
                }
            }
        }
        if let Err(Failure { error, sync: true, .. }) = &done.result {
            self.stop(error);
        }
        Ok(done.result?)
    }

    /// How many complete spares are ready to become segments.
    #[must_use]
    pub const fn spare_segments(&self) -> usize {
        // At most the first one is incomplete.
        match self.spares.ready.as_slice() {
            [first, rest @ ..] if first.unfilled.start < first.unfilled.end => rest.len(),
            all => all.len(),
        }
    }

    /// Whether segments are being released.
    #[must_use]
    pub const fn is_releasing(&self) -> bool {
        self.spares.releasing
    }
}

fn spare_name(next: &mut u64) -> String {
    let name = format!("{next:016x}.{SPARE_EXTENSION}");
    *next += 1;
    name
}
