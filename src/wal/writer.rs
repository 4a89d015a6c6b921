//! The writing half of a log: records collect in a pending group (a memcpy each),
//! [`Writer::next_group`] closes it into a [`GroupJob`] that a helper lane runs (checksums, write,
//! sync), and [`Writer::group_done`] makes it count.
//!
//! ```text
//!       append        next_group          GroupJob::run       group_done
//!  owner ───▶ pending ─────────▶ in flight ───────────▶ done ─┬─▶ durable_to moves
//!                                        seal, write, sync    ├─▶ disk full: the group waits
//!                                                             └─▶ other failure: stopped
//! ```
//!
//! A group without a sync is written in the same way, but not synced, so `durable_to` does not
//! move. A full segment is always synced before the next one begins. Each new segment costs several
//! syncs, so unsynced groups make the present one up to [`UNSYNCED_GROWTH`] times longer first.
//!
//! Invariants:
//! - At most one group is in flight; groups are written in the order of their records.
//! - A group that met a full disk is written again *with the same bytes at the same place*, or in a
//!   segment with a new id; so no bytes of the failed attempt can be taken for records later.
//! - The watermark of a group is what was durable before it was submitted.
//! - A failed sync is never retried, whatever its reason.

use super::error::WalError;
use super::format::{self, LogPos, RECORD_HEADER_BYTES, RecordKind, SegmentHeader, record_bytes};
use super::job::{GroupDone, GroupJob, Reserve, Rotation, Work, Written};
use super::maintenance::{Spares, WriteBack};
use super::{Options, segment::new_group};
use beachdb_base::limits::{LOG_SHORT_SEGMENT_BYTES, MAX_GROUP_BYTES, MAX_SEGMENT_BYTES};
use beachdb_env::{Disk, File, IoError};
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
    /// Bytes of records and header in it that count.
    pub used: u64,
    /// The length of its file.
    pub file_bytes: u64,
    /// The highest index of data in it.
    pub max_data: Option<u64>,
}

/// The newest value of every state slot: slot -> (aux, payload).
pub(super) type States = BTreeMap<u64, (u64, Vec<u8>)>;

/// What recovery hands to [`Writer::new`].
pub(super) struct Parts {
    pub disk: Arc<dyn Disk>,
    pub options: Options,
    pub segments: VecDeque<Segment>,
    pub file: Arc<dyn File>,
    /// The end of the newest segment's records; all of it is durable.
    pub end: LogPos,
    pub states: States,
    pub next_index: u64,
    pub has_reserve: bool,
}

/// Appends records to a log in groups. At most one group is in flight.
pub struct Writer {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) options: Options,
    /// Oldest first, and never empty. The last one is written to.
    pub(super) segments: VecDeque<Segment>,
    /// The file of the last segment.
    pub(super) file: Arc<dyn File>,
    /// The position of the next group, in the last segment.
    pub(super) written_to: LogPos,
    /// The end of the synced groups. It never exceeds `written_to`.
    pub(super) durable_to: LogPos,
    /// Whether a watermark in the log covers everything that is durable.
    watermarked: bool,
    /// Greater than the id of every segment, even of one whose creation failed.
    next_segment: u64,
    /// One past the index of the newest data, after truncations.
    next_index: u64,
    pub(super) states: States,
    /// What becomes of the oldest group that is not written.
    state: State,
    /// Closed groups, oldest first.
    queue: VecDeque<Box<Group>>,
    /// The open group, which receives new records.
    pending: Box<Group>,
    /// The bytes of the records that are neither written nor in flight.
    queued_bytes: usize,
    /// A buffer to be used again.
    pub(super) free: Option<Box<Group>>,
    last_append: AppendId,
    /// The last append of the newest written group. It never exceeds `last_append`.
    last_written: AppendId,
    last_group: Option<LogPos>,
    /// Where data of the last written group is.
    last_marks: Vec<DataMark>,
    /// A truncation was appended and no data since.
    truncated: bool,
    pub(super) spares: Spares,
    pub(super) write_back: WriteBack,
    /// The next group may use the reserve.
    use_reserve: bool,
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
    /// The log is not written any more. A group that was in flight may still be done.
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

/// Records that are written and synced together.
pub(super) struct Group {
    /// The group header and the records, unsealed until the job runs.
    pub bytes: Vec<u8>,
    last: AppendId,
    max_data: Option<u64>,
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

/// Where a data record is: a sparse index for owners that read entries back. Every first data
/// record of a group, every first one after a truncation, and one in about [`MARK_EVERY_BYTES`] has
/// one.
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

/// A buffer up to this size is always used again; a larger one only while groups fill a quarter of
/// it.
const SPARE_BYTES: usize = 1 << 20;

/// About how far apart [`DataMark`]s of one group are.
pub const MARK_EVERY_BYTES: usize = 64 << 10;

impl Group {
    fn new() -> Box<Self> {
        Box::new(Self {
            bytes: new_group(),
            last: AppendId(0),
            max_data: None,
            next_index: None,
            states: Vec::new(),
            marks: Vec::new(),
        })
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
    fn mark(&mut self, index: u64, after_truncation: bool) {
        let at = self.bytes.len();
        let near = self.marks.last().is_some_and(|(last, _)| at - last < MARK_EVERY_BYTES);
        if after_truncation || !near {
            self.marks.push((at, DataMark { index, pos: LogPos::ZERO, after_truncation }));
        }
    }
}

impl Writer {
    pub(super) fn new(parts: Parts) -> Self {
        let newest = parts.segments.back().expect("a log has a segment").id;
        Self {
            spares: Spares::new(parts.has_reserve),
            write_back: WriteBack::default(),
            disk: parts.disk,
            options: parts.options,
            segments: parts.segments,
            file: parts.file,
            written_to: parts.end,
            durable_to: parts.end,
            watermarked: true,
            next_segment: newest + 1,
            next_index: parts.next_index,
            states: parts.states,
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
        }
    }

    /// Adds a record to the pending group: a copy in memory, nothing is written. Panics when the
    /// payload is longer than [`beachdb_base::limits::MAX_RECORD_BYTES`] or the kind may have none;
    /// owners check their input before.
    ///
    /// A [`RecordKind::State`] record is also carried into every later segment, so that releasing
    /// old segments never loses the newest value of a slot.
    pub fn append(&mut self, kind: RecordKind, index: u64, aux: u64, payload: &[u8]) -> AppendId {
        assert_ne!(kind, RecordKind::Group, "groups are made by the writer");
        let bytes = record_bytes(payload.len());
        if self.pending.bytes.len() + bytes > MAX_GROUP_BYTES && !self.pending.is_empty() {
            self.close_pending();
        }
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
        format::put_record(&mut group.bytes, kind, index, aux, payload);
        self.last_append.0 += 1;
        group.last = self.last_append;
        self.queued_bytes += bytes;
        self.last_append
    }

    fn close_pending(&mut self) {
        let fresh = self.free.take().unwrap_or_else(Group::new);
        self.queue.push_back(std::mem::replace(&mut self.pending, fresh));
    }

    /// The next group to write and sync, for [`beachdb_env::Lane::Log`]. `None` while one is in
    /// flight, when nothing waits for a write or a sync, or after a fatal failure.
    pub fn next_group(&mut self) -> Option<GroupJob> {
        self.take_group(true)
    }

    /// Like [`Writer::next_group`], without the sync: what is written survives the process, not the
    /// machine, until a later synced group (or one with nothing but the sync, which `next_group`
    /// then gives).
    pub fn next_group_unsynced(&mut self) -> Option<GroupJob> {
        self.take_group(false)
    }

    fn take_group(&mut self, sync: bool) -> Option<GroupJob> {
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
        if sync && self.durable_to < self.written_to {
            let work = Work::SyncOnly { file: Arc::clone(&self.file) };
            let ahead = self.write_back.sync.clone();
            return Some(GroupJob { group: None, work, sync, ahead });
        }
        self.state = State::Idle;
        None
    }

    /// The next job on the way to a clean close: first what [`Writer::next_group`] gives, then a
    /// last group that only carries the watermark, so that the next start knows that the tail is
    /// whole. `None` when there is nothing to do (or a job is in flight). Call it, run the job, and
    /// call it again until it is `None`.
    pub fn close(&mut self) -> Option<GroupJob> {
        if let Some(job) = self.next_group() {
            return Some(job);
        }
        if self.watermarked || !matches!(self.state, State::Idle) {
            return None;
        }
        self.state = State::InFlight;
        let mut group = self.free.take().unwrap_or_else(Group::new);
        group.last = self.last_written;
        format::set_watermark(&mut group.bytes, self.durable_to);
        let work =
            Work::Append { file: Arc::clone(&self.file), at: self.written_to, reserve: None };
        let ahead = self.write_back.sync.clone();
        Some(GroupJob { group: Some(group), work, sync: true, ahead })
    }

    /// Where the newest segment would end with `bytes` more, and room for a clean close.
    fn end_with(&self, bytes: usize) -> u64 {
        self.written_to.offset() + (bytes + RECORD_HEADER_BYTES) as u64
    }

    /// Where the newest segment is full for a group with or without a sync.
    pub(super) fn capacity(&self, sync: bool) -> u64 {
        let file_bytes = self.segments.back().map_or(0, |current| current.file_bytes);
        let usual = if self.options.preallocate {
            file_bytes.max(self.options.segment_bytes.min(LOG_SHORT_SEGMENT_BYTES))
        } else {
            self.options.segment_bytes
        };
        let grown = self.options.segment_bytes.saturating_mul(UNSYNCED_GROWTH);
        if sync { usual } else { usual.max(grown.min(MAX_SEGMENT_BYTES)) }
    }

    /// Whether a group of one record with this payload fits in the newest segment without making it
    /// longer.
    #[must_use]
    pub fn has_room_for(&self, payload_bytes: usize) -> bool {
        self.end_with(RECORD_HEADER_BYTES + record_bytes(payload_bytes)) <= self.capacity(true)
    }

    fn job_for(&mut self, mut group: Box<Group>, sync: bool) -> GroupJob {
        // A group that may use the reserve first takes the space of a spare.
        let capacity = self.capacity(sync || self.use_reserve);
        let work = if self.end_with(group.bytes.len()) <= capacity {
            format::set_watermark(&mut group.bytes, self.durable_to);
            let reserve = std::mem::take(&mut self.use_reserve).then(|| Box::new(self.reserve()));
            Work::Append { file: Arc::clone(&self.file), at: self.written_to, reserve }
        } else {
            // The job syncs the old segment first, so the new one may say that all of it is
            // durable.
            format::set_watermark(&mut group.bytes, self.written_to);
            Work::Rotate(Box::new(self.rotation()))
        };
        for &at in &group.states {
            let (slot, aux, payload) = format::state_at(&group.bytes, at);
            self.states.insert(slot, (aux, payload.to_vec()));
        }
        let ahead = self.write_back.sync.clone();
        GroupJob { group: Some(group), work, sync, ahead }
    }

    /// With the space of the reserve the present segment becomes as long as a short one, so that
    /// the next groups fit, too.
    fn reserve(&self) -> Reserve {
        let file_bytes = self.segments.back().map_or(0, |current| current.file_bytes);
        let short = self.options.segment_bytes.min(LOG_SHORT_SEGMENT_BYTES);
        Reserve {
            disk: Arc::clone(&self.disk),
            dir: self.options.dir.clone(),
            zeros: file_bytes..file_bytes.max(short),
        }
    }

    /// Whether it is time to have the next segment ready.
    pub(super) fn is_half_full(&self) -> bool {
        let file_bytes = self.segments.back().map_or(0, |current| current.file_bytes);
        2 * self.written_to.offset() >= file_bytes.min(self.options.segment_bytes)
    }

    fn rotation(&mut self) -> Rotation {
        // Ids are never used twice, not even that of an attempt that failed.
        let id = self.next_segment;
        self.next_segment += 1;
        let (spare, recycled_from) = match self.spares.take() {
            Some(spare) => (Some(spare.path), spare.recycled_from),
            None => (None, 0),
        };
        let unsynced = self.durable_to < self.written_to;
        Rotation {
            disk: Arc::clone(&self.disk),
            options: self.options.clone(),
            header: SegmentHeader {
                kind: self.options.kind,
                id,
                first_index: self.next_index,
                continues: self.written_to,
                born_durable_to: 0,
                recycled_from,
            },
            preamble: preamble(&self.states, self.written_to),
            spare,
            sync_first: unsynced.then(|| Arc::clone(&self.file)),
            use_reserve: std::mem::take(&mut self.use_reserve),
        }
    }

    /// Takes the outcome of the group in flight. Ok: every append with an id up to the answer is
    /// durable (or, after [`Writer::next_group_unsynced`], written).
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
        if done.reserve_used {
            self.spares.reserve_is_gone();
        }
        debug_assert!(self.durable_to <= self.written_to);
        debug_assert!(self.last_written <= self.last_append);
        match done.outcome {
            Ok(written) => Ok(self.advance(done.group, written, done.sync)),
            Err(failure) if failure.retryable => {
                if let Some(group) = done.group.filter(|group| !group.is_empty()) {
                    self.queued_bytes += group.bytes.len() - RECORD_HEADER_BYTES;
                    if matches!(self.state, State::Idle) {
                        self.state = State::DiskFull(group);
                    }
                }
                Err(WalError::DiskFull { source: failure.error })
            }
            Err(failure) => {
                self.stop(&failure.error);
                Err(failure.error.into())
            }
        }
    }

    fn advance(&mut self, group: Option<Box<Group>>, written: Written, sync: bool) -> AppendId {
        let rotated = matches!(written, Written::Rotated { .. });
        let durable = match written {
            Written::SyncOnly => true,
            Written::Appended { to, file_bytes } => {
                let current = self.segments.back_mut().expect("a log has a segment");
                current.file_bytes = current.file_bytes.max(file_bytes);
                self.last_group = Some(self.written_to);
                self.written_to = to;
                sync
            }
            Written::Rotated { file, path, group_at, to, file_bytes } => {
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
        if let Some(mut group) = group {
            let current = self.segments.back_mut().expect("a log has a segment");
            current.used = self.written_to.offset();
            current.file_bytes = current.file_bytes.max(current.used);
            current.max_data = current.max_data.max(group.max_data);
            self.next_index = group.next_index.unwrap_or(self.next_index);
            self.watermarked = group.is_empty() || rotated;
            self.last_written = group.last;
            let start = self.last_group.unwrap_or_default();
            let marks =
                group.marks.iter().map(|&(at, mark)| DataMark { pos: start.plus(at), ..mark });
            self.last_marks.clear();
            self.last_marks.extend(marks);
            let is_wanted = group.bytes.capacity() <= SPARE_BYTES.max(4 * group.bytes.len());
            group.clear();
            self.free = is_wanted.then_some(group);
        }
        self.last_written
    }

    /// Stops the log permanently. The first reason counts.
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
            match self.group_done(job.run()) {
                // All records are durable. Only the last watermark is missing, and the next start
                // does not need it.
                Err(WalError::DiskFull { .. }) if self.is_all_durable() => return Ok(()),
                done => done?,
            };
        }
        Ok(())
    }

    fn is_all_durable(&self) -> bool {
        self.durable_to == self.written_to && self.queued_bytes == 0
    }

    /// Fails with [`WalError::Poisoned`] when the log has stopped.
    pub fn check(&self) -> Result<(), WalError> {
        match &self.state {
            State::Stopped { first } => Err(WalError::Poisoned { first: first.clone() }),
            State::Idle | State::InFlight | State::DiskFull(_) => Ok(()),
        }
    }

    /// Lets the next group use the space of the reserve file when the disk is full. For writes that
    /// free space (deletes); [`Writer::maintenance`] makes a new reserve when there is room.
    pub const fn use_reserve(&mut self) {
        self.use_reserve = true;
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
    /// Everything before this is durable.
    #[must_use]
    pub const fn durable_to(&self) -> LogPos {
        self.durable_to
    }
    /// Everything before this is written, durable or not.
    #[must_use]
    pub const fn written_to(&self) -> LogPos {
        self.written_to
    }
    /// Where the last written group's header is; its records follow it without a gap, in the order
    /// of their appends.
    #[must_use]
    pub const fn last_group(&self) -> Option<LogPos> {
        self.last_group
    }
    /// Where data of the last written group is, by rising position.
    #[must_use]
    pub fn last_marks(&self) -> &[DataMark] {
        &self.last_marks
    }
    /// One past the newest data written, after truncations. After recovery also of data in segments
    /// that are gone: an owner that does not hold everything below misses a segment.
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
    /// The newest state of `slot`: (aux, payload).
    #[must_use]
    pub fn state(&self, slot: u64) -> Option<(u64, &[u8])> {
        self.states.get(&slot).map(|(aux, payload)| (*aux, payload.as_slice()))
    }
}

/// The group at the start of a new segment that carries the state of the log; empty when there is
/// none.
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
