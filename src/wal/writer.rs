//! [`Writer`] appends records to a log and tracks which of them are durable.
//!
//! A record is sure to survive a power loss only after a sync, and a sync is slow. The writer
//! therefore collects records into a *group*, which shares one write and one sync (group commit).
//! While one group is being written, new records collect in the next. The log's *owner*, such as
//! the engine or the Raft log, drives four steps:
//!
//! 1. [`Writer::append`] copies a record into the pending group, in memory.
//! 2. [`Writer::next_group`] closes that group and returns it as a [`GroupJob`].
//! 3. [`GroupJob::run`] seals the records with checksums, writes them, and syncs the file. It
//!    blocks, so the owner can run it on a helper thread.
//! 4. [`Writer::group_done`] takes the result and returns the id of the last durable record.
//!
//! ```text
//!       append        next_group          GroupJob::run       group_done
//!  owner ───▶ pending ─────────▶ in flight ───────────▶ done ─┬─▶ durable_to moves
//!                                        seal, write, sync    ├─▶ disk full: the group waits
//!                                                             └─▶ other failure: stopped
//! ```
//!
//! A group without a sync is written in the same way, but `durable_to` does not move.
//!
//! The log is a series of files called *segments*. A full segment is always synced before the next
//! one begins. Each new segment costs several syncs, so unsynced groups first grow the current one
//! to [`UNSYNCED_GROWTH`] times the usual size.
//!
//! Invariants:
//! - At most one group is in flight; groups are written in the order of their records.
//! - After a full disk, a group is written again *with the same bytes at the same place*, or in a
//!   segment with a new id. Recovery thus cannot mistake the failed attempt for other records.
//! - Each group carries a *watermark*: the position up to which the log was durable before the
//!   group was written. Recovery uses it to distinguish a torn write from damage.
//! - A failed sync is never retried, whatever its cause. The kernel may have discarded the writes,
//!   and a second sync could report success without them.

pub(crate) mod job;
pub(crate) mod maintenance;

use super::error::WalError;
use super::format::{self, LogPos, RECORD_HEADER_BYTES, RecordKind, record_bytes};
use super::lost_end::CleanEnd;
use super::segment_header::SegmentHeader;
use super::{Contents, Options, RecoveryReport, segment::new_group};
use beachdb_base::limits::{MAX_GROUP_BYTES, MAX_SEGMENT_BYTES};
use beachdb_env::{Disk, File, IoError};
use job::{GroupDone, GroupJob, Reserve, Rotation, Work, Written};
use maintenance::{Spares, WriteBack};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Numbers the appended records of one [`Writer`], from 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct AppendId(pub u64);

/// One segment that the log still needs.
#[derive(Clone, Debug)]
pub(super) struct Segment {
    pub id: u64,
    pub path: PathBuf,
    /// The bytes of its header and of the records that are part of the log.
    pub used: u64,
    /// The length of its file.
    pub file_bytes: u64,
    /// The highest index of data in it.
    pub max_data: Option<u64>,
}

/// The newest value of every state slot: slot -> (aux, payload).
pub(super) type States = BTreeMap<u64, (u64, Vec<u8>)>;

/// Appends records to a log in groups. At most one group is in flight.
pub struct Writer {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) options: Options,
    /// Oldest first, and never empty. The last one is written to.
    pub(super) segments: VecDeque<Segment>,
    pub(super) file: Arc<dyn File>,
    /// The position of the next group, in the last segment.
    pub(super) written_to: LogPos,
    /// The end of the synced groups. It never exceeds `written_to`.
    pub(super) durable_to: LogPos,
    /// Whether a watermark in the log covers everything that is durable.
    watermarked: bool,
    owes_clean_end: bool,
    /// Greater than the id of every segment, even of one whose creation failed.
    next_segment: u64,
    /// One past the index of the newest data, after truncations.
    next_index: u64,
    pub(super) states: States,
    /// Whether a group is in flight, waits for disk space, or can no longer be written.
    state: State,
    /// Closed groups, oldest first.
    queue: VecDeque<Box<Group>>,
    /// The open group, which receives new records.
    pending: Box<Group>,
    /// The bytes of the records that are neither written nor in flight.
    queued_bytes: usize,
    /// An empty group whose buffer can be reused.
    pub(super) free: Option<Box<Group>>,
    last_append: AppendId,
    /// The last append of the newest written group. It never exceeds `last_append`.
    last_written: AppendId,
    /// The position of the last written group.
    pub(super) last_group: Option<LogPos>,
    /// Where data of the last written group is.
    last_marks: Vec<DataMark>,
    /// A truncation was appended and no data since.
    truncated: bool,
    spares: Spares,
    write_back: WriteBack,
    /// Whether the next group may free the reserve, a file that sets space aside for a full disk.
    use_reserve: bool,
    /// Whether the next group begins a new segment, even if it fits in the present one.
    must_rotate: bool,
}

/// What a [`Writer`] is doing.
///
/// ```text
///            next_group              group_done: written, or not written because of a full disk
///   Idle ───────────────▶ InFlight ──────────────────────────────────────▶ Idle, DiskFull
///   DiskFull ───────────▶ InFlight
///   any ── a failed sync, or any other failed write ──▶ Stopped
/// ```
#[derive(Debug)]
enum State {
    /// No group is in flight.
    Idle,
    /// A group was given out as a job.
    InFlight,
    /// The disk was full. This group is written before all others.
    DiskFull(Box<Group>),
    /// The log accepts no more writes. A group that was in flight may still finish.
    Stopped { first: String },
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writer")
            .field("dir", &self.options.dir)
            .field("durable_to", &self.durable_to)
            .field("written_to", &self.written_to)
            .field("pending_bytes", &self.queued_bytes)
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

pub(super) struct Group {
    /// The group header and the records, unsealed until the job runs.
    pub bytes: Vec<u8>,
    last: AppendId,
    max_data: Option<u64>,
    /// The writer's `next_index` after this group, if the group changes it.
    next_index: Option<u64>,
    /// Offsets of state records in `bytes`.
    states: Vec<usize>,
    /// Offsets in `bytes` of some data records.
    marks: Vec<(usize, DataMark)>,
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Group({} bytes)", self.bytes.len())
    }
}

/// The position of a data record. Marks form a sparse index for owners that read entries back. The
/// first data record of a group has a mark, as does the first after a truncation. Further marks
/// follow about every [`MARK_EVERY_BYTES`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DataMark {
    /// The record's index.
    pub index: u64,
    /// The record's position.
    pub pos: LogPos,
    /// A truncation was appended between the data record before it and this one.
    pub after_truncation: bool,
}

/// How much longer than usual a segment becomes before an unsynced group begins the next one.
const UNSYNCED_GROWTH: u64 = 4;

/// A group's buffer up to this size is always reused. A larger one is reused only while groups fill
/// a quarter of it.
const REUSED_BUFFER_BYTES: usize = 1 << 20;

/// About how far apart [`DataMark`]s of one group are.
pub const MARK_EVERY_BYTES: usize = 64 << 10;

impl Group {
    fn new() -> Box<Self> {
        let (last, max_data, next_index, states, marks) = Default::default();
        Box::new(Self { bytes: new_group(), last, max_data, next_index, states, marks })
    }

    fn is_empty(&self) -> bool {
        self.bytes.len() == RECORD_HEADER_BYTES
    }

    fn clear(&mut self) {
        self.bytes.truncate(RECORD_HEADER_BYTES);
        self.max_data = None;
        self.next_index = None;
        self.states.clear();
        self.marks.clear();
    }

    /// Adds a [`DataMark`] for the data record that is about to be appended, if it needs one.
    fn mark(&mut self, index: u64, after_truncation: bool) {
        let at = self.bytes.len();
        let near_last_mark =
            self.marks.last().is_some_and(|(last, _)| at - last < MARK_EVERY_BYTES);
        if after_truncation || !near_last_mark {
            self.marks.push((at, DataMark { index, pos: LogPos::ZERO, after_truncation }));
        }
    }
}

impl Writer {
    /// Continues a recovered log. `file` is that of the last segment, which is durable.
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        options: Options,
        segments: VecDeque<Segment>,
        file: Arc<dyn File>,
        found: &Contents,
        has_reserve: bool,
    ) -> Self {
        let &Segment { id, used, .. } = segments.back().expect("a log has a segment");
        Self {
            spares: Spares::new(has_reserve),
            write_back: WriteBack::default(),
            owes_clean_end: format::records_its_end(options.kind),
            disk,
            options,
            segments,
            file,
            written_to: LogPos::new(id, used),
            durable_to: LogPos::new(id, used),
            watermarked: true,
            next_segment: id + 1,
            next_index: found.next_index,
            states: found.states.clone(),
            state: State::Idle,
            queue: VecDeque::new(),
            pending: Group::new(),
            queued_bytes: 0,
            free: None,
            last_append: AppendId(0),
            last_written: AppendId(0),
            last_group: None,
            last_marks: Vec::new(),
            truncated: false,
            use_reserve: false,
            must_rotate: false,
        }
    }

    /// Copies a record into the pending group, without any I/O. Panics if the payload is longer
    /// than [`beachdb_base::limits::MAX_RECORD_BYTES`] or the kind allows no payload, so owners
    /// must check their input first.
    ///
    /// A [`RecordKind::State`] record is also carried into every later segment, so that releasing
    /// old segments never loses the newest value of a slot.
    pub fn append(&mut self, kind: RecordKind, index: u64, aux: u64, payload: &[u8]) -> AppendId {
        assert_ne!(kind, RecordKind::Group, "groups are made by the writer");

        // Start another group if this one is full. An oversized record gets a group to itself.
        let bytes = record_bytes(payload.len());
        if self.pending.bytes.len() + bytes > MAX_GROUP_BYTES && !self.pending.is_empty() {
            self.close_pending();
        }

        // Note the record's effects in the group. They apply to the log when the group is written.
        let group = &mut self.pending;
        match kind {
            RecordKind::Data => {
                group.mark(index, std::mem::take(&mut self.truncated));
                group.max_data = group.max_data.max(Some(index));
                group.next_index = Some(index.saturating_add(1));
            }
            RecordKind::Truncate => {
                group.next_index = Some(index);
                self.truncated = true;
            }
            RecordKind::State => group.states.push(group.bytes.len()),
            RecordKind::Group => {}
        }

        // Copy the record. Its checksum depends on its position, so the job adds that later.
        format::put_record(&mut group.bytes, kind, index, aux, payload);
        self.last_append.0 += 1;
        group.last = self.last_append;
        self.queued_bytes += bytes;
        self.last_append
    }

    /// Moves the pending group to the queue, and opens an empty one.
    fn close_pending(&mut self) {
        debug_assert!(!self.pending.is_empty(), "an empty group is never queued");
        let fresh = self.free.take().unwrap_or_else(Group::new);
        self.queue.push_back(std::mem::replace(&mut self.pending, fresh));
    }

    /// The next group to write and sync, for [`beachdb_env::Lane::Log`]. `None` while one is in
    /// flight, when nothing waits for a write or a sync, or after a fatal failure.
    pub fn next_group(&mut self) -> Option<GroupJob> {
        self.take_group(true)
    }

    /// Like [`Writer::next_group`], but without the sync. The records survive a crash of the
    /// process, but a power loss may drop them until a later group is synced. If no records follow,
    /// `next_group` returns a job that only syncs.
    pub fn next_group_unsynced(&mut self) -> Option<GroupJob> {
        self.take_group(false)
    }

    fn take_group(&mut self, sync: bool) -> Option<GroupJob> {
        // Take the oldest unwritten group. The pending group closes as late as possible, so that
        // more records share its sync.
        let group = match std::mem::replace(&mut self.state, State::InFlight) {
            State::DiskFull(group) => Some(group),
            State::Idle => {
                if self.queue.is_empty() && !self.pending.is_empty() {
                    self.close_pending();
                }
                self.queue.pop_front()
            }
            busy @ (State::InFlight | State::Stopped { .. }) => {
                self.state = busy;
                return None;
            }
        };
        if let Some(group) = group {
            self.queued_bytes -= group.bytes.len() - RECORD_HEADER_BYTES;
            return Some(self.job_for(group, sync));
        }

        // No records are waiting, but earlier groups may still need a sync.
        if sync && self.durable_to < self.written_to {
            let work = Work::SyncOnly { file: Arc::clone(&self.file) };
            let ahead = self.write_back.sync.clone();
            return Some(GroupJob { group: None, work, sync, ahead });
        }

        self.state = State::Idle;
        None
    }

    /// The next job of a clean close, or `None` if nothing is left or a job is in flight. Call it
    /// and run the job until it returns `None`.
    ///
    /// The jobs of [`Writer::next_group`] come first. The last job writes only a watermark and the
    /// clean end, which prove to the next recovery that the tail of the log is complete.
    pub fn close(&mut self) -> Option<GroupJob> {
        if let Some(job) = self.next_group() {
            return Some(job);
        }
        if (self.watermarked && !self.owes_clean_end) || !matches!(self.state, State::Idle) {
            return None;
        }

        // All records are durable. Record that in the watermark of an empty group.
        self.state = State::InFlight;
        let mut group = None;
        if !self.watermarked {
            let closing = group.insert(self.free.take().unwrap_or_else(Group::new));
            closing.last = self.last_written;
            format::set_watermark(&mut closing.bytes, self.durable_to);
        }

        // Record it outside the segment too, because a cut would remove the watermark.
        let mut clean_end = None;
        if std::mem::take(&mut self.owes_clean_end) {
            let (disk, dir) = (Arc::clone(&self.disk), self.options.dir.clone());
            clean_end = Some(Box::new(CleanEnd { disk, dir, durable_to: self.durable_to }));
        }

        let work = Work::Close { file: Arc::clone(&self.file), at: self.written_to, clean_end };
        let ahead = self.write_back.sync.clone();
        Some(GroupJob { group, work, sync: true, ahead })
    }

    /// The length of the newest segment's file, including preallocated space.
    fn newest_file_bytes(&self) -> u64 {
        self.segments.back().expect("a log has a segment").file_bytes
    }

    /// The offset at which the newest segment would end after `bytes` more and a closing group.
    fn end_offset_with(&self, bytes: usize) -> u64 {
        self.written_to.offset() + (bytes + RECORD_HEADER_BYTES) as u64
    }

    /// The offset at which the newest segment is full. Unsynced groups may grow it further.
    pub(super) fn capacity(&self, sync: bool) -> u64 {
        let usual = if self.options.preallocate {
            self.newest_file_bytes().max(self.options.short_bytes())
        } else {
            self.options.segment_bytes
        };
        if sync {
            return usual;
        }

        let grown = self.options.segment_bytes.saturating_mul(UNSYNCED_GROWTH);
        usual.max(grown.min(MAX_SEGMENT_BYTES))
    }

    /// Whether a group of one record with this payload fits in the newest segment without making it
    /// longer.
    #[must_use]
    pub fn fits_in_segment(&self, payload_bytes: usize) -> bool {
        self.end_offset_with(RECORD_HEADER_BYTES + record_bytes(payload_bytes))
            <= self.capacity(true)
    }

    /// Decides where `group` is written, and sets its watermark.
    fn job_for(&mut self, mut group: Box<Group>, sync: bool) -> GroupJob {
        debug_assert!(self.in_flight());
        debug_assert!(group.last > self.last_written, "groups are written in order");

        // Append the group if it fits, and otherwise rotate to a new segment. A group that may use
        // the reserve gets no extra capacity, so that it takes the space of a spare file first.
        let capacity = self.capacity(sync || self.use_reserve);
        // A requested rotation is tried only once, so that it cannot block the log on a full disk.
        let must_rotate = std::mem::take(&mut self.must_rotate);
        let work = if !must_rotate && self.end_offset_with(group.bytes.len()) <= capacity {
            format::set_watermark(&mut group.bytes, self.durable_to);
            let mut reserve = None;
            if std::mem::take(&mut self.use_reserve) {
                // The segment grows to the length of a short one, so that the next groups fit too.
                let file_bytes = self.newest_file_bytes();
                let zeros = file_bytes..file_bytes.max(self.options.short_bytes());
                let (disk, dir) = (Arc::clone(&self.disk), self.options.dir.clone());
                reserve = Some(Box::new(Reserve { disk, dir, zeros }));
            }
            Work::Append { file: Arc::clone(&self.file), at: self.written_to, reserve }
        } else {
            // The job syncs the old segment first, so the watermark can cover all of it.
            format::set_watermark(&mut group.bytes, self.written_to);
            Work::Rotate(Box::new(self.rotation()))
        };

        // Remember the newest value of each state slot, for the preambles of later segments.
        for &at in &group.states {
            let (slot, aux, payload) = format::state_at(&group.bytes, at);
            self.states.insert(slot, (aux, payload.to_vec()));
        }
        let ahead = self.write_back.sync.clone();
        GroupJob { group: Some(group), work, sync, ahead }
    }

    /// The offset in the newest segment at which the next one should be ready.
    pub(super) fn half_bytes(&self) -> u64 {
        self.newest_file_bytes().min(self.options.segment_bytes).div_ceil(2)
    }

    fn rotation(&mut self) -> Rotation {
        // Ids are never used twice, not even that of an attempt that failed.
        let id = self.next_segment;
        self.next_segment += 1;

        // Prefer a spare, a file whose space is already allocated.
        let (spare, recycled_from) = match self.spares.take() {
            Some(spare) => (Some(spare.path), spare.recycled_from),
            None => (None, 0),
        };

        let unsynced = self.durable_to < self.written_to;
        Rotation {
            disk: Arc::clone(&self.disk),
            options: self.options.clone(),
            header: SegmentHeader {
                first_index: self.next_index,
                continues: self.written_to,
                recycled_from,
                ..SegmentHeader::new(self.options.kind, id)
            },
            preamble: preamble(&self.states, self.written_to),
            spare,
            sync_first: if unsynced { Some(Arc::clone(&self.file)) } else { None },
            use_reserve: std::mem::take(&mut self.use_reserve),
        }
    }

    /// Takes the outcome of the group in flight. Every append up to the returned id is durable, or
    /// only written if the job came from [`Writer::next_group_unsynced`].
    ///
    /// # Errors
    /// [`WalError::DiskFull`]: nothing is lost, the group waits to be written again. Any other
    /// error stops the writer permanently, and only what was reported before is known to be
    /// durable.
    pub fn group_done(&mut self, done: GroupDone) -> Result<AppendId, WalError> {
        match self.state {
            State::InFlight => self.state = State::Idle,
            State::Stopped { .. } => {}
            State::Idle | State::DiskFull(_) => panic!("a group that is not in flight is done"),
        }
        self.spares.rotating = false;
        if done.reserve_used {
            self.spares.has_reserve = false;
        }

        debug_assert!(self.durable_to <= self.written_to);
        debug_assert!(self.last_written <= self.last_append);
        match done.outcome {
            Ok(written) => Ok(self.advance(done.group, written, done.sync)),
            Err(failure) if failure.retryable => {
                // The disk is full. Keep the records, and retry them before any later group.
                if let Some(group) = done.group
                    && !group.is_empty()
                {
                    self.queued_bytes += group.bytes.len() - RECORD_HEADER_BYTES;
                    if matches!(self.state, State::Idle) {
                        self.state = State::DiskFull(group);
                    }
                }
                Err(WalError::DiskFull { source: failure.error })
            }
            Err(failure) => {
                // The file's content is now unknown. Only recovery can continue safely.
                self.stop(&failure.error);
                Err(failure.error.into())
            }
        }
    }

    /// Accounts for a successful job. Returns the id of the last written record.
    fn advance(&mut self, group: Option<Box<Group>>, written: Written, sync: bool) -> AppendId {
        // Move the end of the log. A rotation always syncs, even if the group did not ask for it.
        let rotated = matches!(written, Written::Rotated { .. });
        let durable = match written {
            Written::SyncOnly => true,
            Written::Appended { to, file_bytes } => {
                debug_assert_eq!(to.segment(), self.written_to.segment());
                let current = self.segments.back_mut().expect("a log has a segment");
                current.file_bytes = current.file_bytes.max(file_bytes);
                self.last_group = Some(self.written_to);
                self.written_to = to;
                sync
            }
            Written::Rotated { file, path, group_at, to, file_bytes } => {
                debug_assert!(to.segment() > self.written_to.segment(), "segment ids increase");
                let segment =
                    Segment { id: to.segment(), path, used: 0, file_bytes, max_data: None };
                self.segments.push_back(segment);
                self.file = file;
                self.last_group = Some(group_at);
                self.written_to = to;
                true
            }
        };
        if durable {
            self.durable_to = self.written_to;
        }

        // A job that only synced has no records to account for.
        let Some(mut group) = group else { return self.last_written };
        let current = self.segments.back_mut().expect("a log has a segment");
        current.used = self.written_to.offset();
        current.file_bytes = current.file_bytes.max(current.used);
        current.max_data = current.max_data.max(group.max_data);
        self.next_index = group.next_index.unwrap_or(self.next_index);
        self.last_written = group.last;

        // A group's watermark covers only earlier groups. Its own records need a later watermark,
        // unless the header of a new segment already records that they are durable.
        self.watermarked = group.is_empty() || rotated;

        // The group's position is now final, so its marks can become log positions.
        let start = self.last_group.unwrap_or_default();
        let marks = group.marks.iter().map(|&(at, mark)| DataMark { pos: start.plus(at), ..mark });
        self.last_marks.clear();
        self.last_marks.extend(marks);

        // Reuse the buffer, unless an earlier burst of writes made it much larger than needed.
        let is_reusable = group.bytes.capacity() <= REUSED_BUFFER_BYTES.max(4 * group.bytes.len());
        group.clear();
        self.free = if is_reusable { Some(group) } else { None };

        self.last_written
    }

    /// Stops the log permanently. Only the first error is kept.
    pub(super) fn stop(&mut self, error: &IoError) {
        if !self.is_stopped() {
            self.state = State::Stopped { first: error.to_string() };
        }
    }

    pub(super) const fn is_stopped(&self) -> bool {
        matches!(self.state, State::Stopped { .. })
    }

    /// Writes and syncs everything that is pending, on this thread. For the embedded engine's
    /// close, and tests.
    pub fn sync_blocking(&mut self) -> Result<AppendId, WalError> {
        self.check()?;
        while let Some(job) = self.next_group() {
            self.group_done(job.run())?;
        }
        Ok(self.last_written)
    }

    /// Writes and syncs everything and the final watermark, on this thread.
    pub fn close_blocking(&mut self) -> Result<(), WalError> {
        self.check()?;
        while let Some(job) = self.close() {
            let done = self.group_done(job.run());
            let is_all_durable = self.durable_to == self.written_to && self.queued_bytes == 0;
            match done {
                // All records are durable. Only the last watermark is missing, and the next start
                // does not need it.
                Err(WalError::DiskFull { .. }) if is_all_durable => return Ok(()),
                done => done?,
            };
        }
        Ok(())
    }

    /// Fails with [`WalError::Poisoned`] when the log has stopped.
    pub fn check(&self) -> Result<(), WalError> {
        match &self.state {
            State::Stopped { first } => Err(WalError::Poisoned { first: first.clone() }),
            State::Idle | State::InFlight | State::DiskFull(_) => Ok(()),
        }
    }

    /// Lets the next group use the space of the reserve file when the disk is full. For writes that
    /// free space (deletes); [`Writer::maintenance`] makes a new reserve when there is space.
    pub const fn use_reserve(&mut self) {
        self.use_reserve = true;
    }

    /// Makes the next group begin a new segment. The present segments are never recycled, so no
    /// file has their data after their release. Returns the highest index of the written data.
    pub fn retire_segments(&mut self) -> u64 {
        self.must_rotate = true;
        self.spares.retired_below = self.next_segment;
        self.segments.iter().filter_map(|segment| segment.max_data).max().unwrap_or(0)
    }

    /// The log as [`read`](crate::read) describes it. `report` is the result of its open.
    #[must_use]
    pub fn contents(&self, report: RecoveryReport) -> Contents {
        let states = self.states.clone();
        Contents { report, next_index: self.next_index, was_cut: false, states }
    }

    /// Bytes appended and neither written nor in flight.
    #[must_use]
    pub const fn pending_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Whether a group is in flight. Always false after the log has stopped.
    #[must_use]
    pub const fn in_flight(&self) -> bool {
        matches!(self.state, State::InFlight)
    }

    /// Everything before this is written, durable or not.
    #[must_use]
    pub const fn written_to(&self) -> LogPos {
        self.written_to
    }

    /// The positions of data in the last written group, in ascending order.
    #[must_use]
    pub fn last_marks(&self) -> &[DataMark] {
        &self.last_marks
    }

    /// One past the index of the newest written data, after truncations. After recovery, this
    /// includes data in segments that no longer exist. If the owner lacks any data below this
    /// index, a segment is missing.
    #[must_use]
    pub const fn next_index(&self) -> u64 {
        self.next_index
    }

    /// The id of the last append that was written.
    #[must_use]
    pub const fn last_written(&self) -> AppendId {
        self.last_written
    }

    /// The id of the last append.
    #[must_use]
    pub const fn last_append(&self) -> AppendId {
        self.last_append
    }

    /// Bytes of records in segments that are not released.
    #[must_use]
    pub fn live_bytes(&self) -> u64 {
        self.segments.iter().map(|s| s.used).sum()
    }

    /// How many segments are not released.
    #[must_use]
    pub fn segments(&self) -> usize {
        self.segments.len()
    }

    /// The segments that are not released, oldest first: id, path, and bytes of records.
    pub fn segment_files(&self) -> impl Iterator<Item = (u64, &Path, u64)> {
        self.segments.iter().map(|s| (s.id, s.path.as_path(), s.used))
    }
}

/// Encodes the first group of a new segment, which repeats the newest value of every state slot.
/// The result is empty if the log has no state.
pub(super) fn preamble(states: &States, durable_to: LogPos) -> Vec<u8> {
    if states.is_empty() || beachdb_base::planted!(StateNotCarried) {
        return Vec::new();
    }
    let mut bytes = new_group();
    format::set_watermark(&mut bytes, durable_to);
    for (&slot, (aux, payload)) in states {
        format::put_record(&mut bytes, RecordKind::State, slot, *aux, payload);
    }
    bytes
}
