//! Scans proceed in slices, round robin with each other and a bounded number a turn, so that a long
//! one delays no other request.
//!
//! Each reads one sequence number from its first slice to its last page. Only
//! [`RequestMemory::scans`](beachdb_base::limits::RequestMemory::scans) of them hold entries or
//! have a job; the others wait for one of these to end. Reserved keys are passed over, whatever the
//! range.
//!
//! A scan stops at the boundary of the region, and names it as the place to resume. The request for
//! the next page gets `MOVED`.

use super::{Parked, aged};
use crate::Action;
use crate::replica::Replica;
use crate::replica::state_machine::{Lookup, ReadFault, Slice, SliceRange, StateMachine};
use crate::requests::Requests;
use crate::requests::admission::Ticket;
use crate::requests::freshness::Seen;
use beachdb_base::batch::{RESERVED_KEY_END, RESERVED_KEY_PREFIX};
use beachdb_base::limits::{READ_TURN_BYTES, SCAN_SLICE_STEPS, SCAN_TURN_STEPS};
use beachdb_base::region::{self, Region, RegionMap};
use beachdb_base::trace::Stage;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_engine::ReadExtent;
use beachdb_proto::{Response, ScanEntry, ScanReply, ScanRequest};
use beachdb_raft::LogStore;

/// Most entries that the scans of one iteration read in the event loop where tables may contain
/// some, if all of them are cached. This takes about 0.2 ms. Jobs outside the event loop read the
/// other entries.
const SCAN_CACHED_STEPS: usize = SCAN_SLICE_STEPS / 4;

/// A range of keys: its start, and its end, `None` = past the last key.
type KeyRange<'a> = (&'a [u8], Option<&'a [u8]>);

/// What is left of a scan's page.
#[derive(Debug)]
pub(crate) struct ScanPlan {
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    /// 0 until the scan starts, if it reads the present.
    snapshot: SequenceNumber,
    limit: usize,
    max_bytes: usize,
    keys_only: bool,
    reverse: bool,
    /// The boundary of the region, if the client's range continues beyond it.
    boundary: Option<Vec<u8>>,
}

impl ScanPlan {
    pub(super) fn new(request: &ScanRequest<'_>) -> Self {
        Self {
            start: request.first_key().to_vec(),
            end: request.end_key(),
            snapshot: request.snapshot,
            limit: request.effective_limit(),
            max_bytes: request.effective_max_bytes(),
            keys_only: request.keys_only,
            reverse: request.reverse,
            boundary: None,
        }
    }

    /// The sequence number that the client named, or 0.
    pub const fn snapshot(&self) -> SequenceNumber {
        self.snapshot
    }

    pub(super) fn extent(&self) -> ReadExtent<'_> {
        ReadExtent::Range { start: &self.start, end: self.end.as_deref(), limit: self.limit }
    }

    /// Whether the first keys of the scan are in `range`. Every region can answer a scan without
    /// keys.
    pub fn begins_in(&self, range: &region::KeyRange) -> bool {
        match (&self.end, self.reverse) {
            (Some(end), _) if *end <= self.start => true,
            (end, true) => range.reaches(end.as_deref().unwrap_or_default()),
            (_, false) => range.contains(&self.start),
        }
    }

    /// The region that has the first keys of the scan.
    pub fn owner<'m>(&self, map: &'m RegionMap) -> Option<&'m Region> {
        match self.reverse {
            true => map.owner_before(self.end.as_deref().unwrap_or_default()),
            false => map.owner(&self.start),
        }
    }

    /// Stops the scan where it would leave `range`.
    fn clip(&mut self, range: &region::KeyRange) {
        if self.end.as_ref().is_some_and(|end| *end <= self.start) {
            return;
        }
        if self.reverse && self.start < range.start {
            self.start.clone_from(&range.start);
            self.boundary = Some(range.start.clone());
        } else if !self.reverse && !range.reaches(self.end.as_deref().unwrap_or_default()) {
            self.end = Some(range.end.clone());
            self.boundary = Some(range.end.clone());
        }
    }

    /// What is left.
    pub fn range(&self) -> KeyRange<'_> {
        (&self.start, self.end.as_deref())
    }

    /// The range without the reserved keys: the part before them and the part after them.
    fn parts(&self) -> [Option<KeyRange<'_>>; 2] {
        let (start, end) = (self.start.as_slice(), self.end.as_deref());
        let before = end.map_or(RESERVED_KEY_PREFIX, |end| end.min(RESERVED_KEY_PREFIX));
        let behind = start.max(RESERVED_KEY_END);
        [
            (start < before).then_some((start, Some(before))),
            end.is_none_or(|end| behind < end).then_some((behind, end)),
        ]
    }

    /// The range of the next slice: the part of what is left that comes first. An empty one when
    /// nothing is left.
    fn bounds(&self) -> (&[u8], Option<&[u8]>) {
        let [before, behind] = self.parts();
        let first = if self.reverse { behind.or(before) } else { before.or(behind) };
        first.unwrap_or((RESERVED_KEY_END, Some(RESERVED_KEY_END)))
    }

    /// Where to go on when everything of [`ScanPlan::bounds`] was looked at: on the other side of
    /// the reserved keys, if something of the range is there.
    fn across_reserved(&self) -> Option<Vec<u8>> {
        let [Some(_), Some(_)] = self.parts() else { return None };
        Some(if self.reverse { RESERVED_KEY_PREFIX } else { RESERVED_KEY_END }.to_vec())
    }

    /// Goes on there.
    fn go_on(&mut self, resume: Vec<u8>) {
        if self.reverse { self.end = Some(resume) } else { self.start = resume }
    }
}

/// A scan that has begun.
#[derive(Debug)]
pub(super) struct Scan {
    pub ticket: Ticket,
    plan: Box<ScanPlan>,
    pin: Pin,
    applied: SequenceNumber,
    /// What it sees, if the client wants to know how old that is.
    stale: Option<Seen>,
    entries: Vec<ScanEntry>,
}

/// Who keeps a scan's snapshot readable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Pin {
    /// The scan itself.
    Own,
    /// The table of wire snapshots, in which the scan is counted as a user.
    Wire,
    /// Nobody: the client named a sequence number that is readable by chance, and may become too
    /// old.
    Nobody,
}

impl Scan {
    fn range(&self, cached: usize) -> SliceRange<'_> {
        let plan = &self.plan;
        let (start, end) = plan.bounds();
        SliceRange {
            start,
            end,
            limit: plan.limit,
            max_bytes: plan.max_bytes,
            keys_only: plan.keys_only,
            reverse: plan.reverse,
            at: plan.snapshot,
            cached,
        }
    }
}

impl Requests {
    pub(super) fn begin_scan<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        ticket: Ticket,
        mut plan: Box<ScanPlan>,
        stale: Option<Seen>,
        out: &mut Vec<Action>,
    ) {
        plan.clip(replica.replicated.regions().range());
        let pin = match self.check_snapshot(replica, plan.snapshot, stale) {
            Err(response) => return self.admission.end(now, &ticket, response, out),
            Ok(None) => {
                plan.snapshot = replica.machine.snapshot();
                Pin::Own
            }
            Ok(Some(seq)) if self.reads.wire.begin_use(seq, now) => Pin::Wire,
            Ok(Some(_)) => Pin::Nobody,
        };
        let applied = replica.machine.last_seq();
        let entries = Vec::new();
        self.reads
            .fresh
            .push(ticket.requester(), Scan { ticket, plan, pin, applied, stale, entries });
    }

    /// This turn's share of slices, round robin.
    pub(super) fn run_scans<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let mut steps = 0;
        while steps < SCAN_TURN_STEPS {
            let Some(mut scan) = self.reads.next_scan() else { return };
            scan.ticket.path.until(Stage::Queue, now);
            if scan.ticket.deadline <= now || !self.admission.is_open(&scan.ticket) {
                self.expired_in_queue(replica, now, &scan.ticket, out);
                self.end_scan(replica, now, scan, false);
                continue;
            }
            match replica.machine.scan(&scan.range(SCAN_CACHED_STEPS.saturating_sub(steps))) {
                Ok(Lookup::Ready(slice)) => {
                    // Large values count more.
                    let by_bytes = slice.bytes() / (READ_TURN_BYTES / SCAN_TURN_STEPS);
                    steps += 1 + slice.looked.max(by_bytes);
                    self.add_slice(replica, now, scan, slice, out);
                }
                Ok(Lookup::Disk(job)) => {
                    // It may have copied a slice of the active memtable.
                    steps += SCAN_SLICE_STEPS / 4;
                    self.reads.parked_scans += 1;
                    self.reads.disk.park(&mut replica.jobs, Parked::Scan(scan), job);
                }
                Err(fault) => self.fail_scan(replica, now, scan, &fault, out),
            }
        }
    }

    pub(super) fn add_slice<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        mut scan: Scan,
        slice: Slice,
        out: &mut Vec<Action>,
    ) {
        let bytes = slice.bytes();
        self.reads.fresh.charge(scan.ticket.requester(), bytes);
        scan.plan.limit = scan.plan.limit.saturating_sub(slice.entries.len());
        scan.plan.max_bytes = scan.plan.max_bytes.saturating_sub(bytes);
        if scan.entries.is_empty() {
            scan.entries = slice.entries;
        } else {
            scan.entries.extend(slice.entries);
        }
        match slice.resume.or_else(|| scan.plan.across_reserved()) {
            Some(next) if scan.plan.limit > 0 && scan.plan.max_bytes > 0 => {
                scan.plan.go_on(next);
                self.reads.scans.push_back(scan);
            }
            resume => {
                let more = resume.is_some();
                let resume = resume.or_else(|| scan.plan.boundary.take());
                let reply = ScanReply {
                    snapshot: scan.plan.snapshot,
                    applied: scan.applied,
                    keys_only: scan.plan.keys_only,
                    entries: std::mem::take(&mut scan.entries),
                    resume,
                };
                let response = aged(now, scan.stale, Response::Scan(reply));
                self.admission.reply(now, &scan.ticket, response, out);
                self.end_scan(replica, now, scan, more);
            }
        }
    }

    pub(super) fn fail_scan<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        scan: Scan,
        fault: &ReadFault,
        out: &mut Vec<Action>,
    ) {
        let response = self.read_failed(replica, now, &scan.ticket, fault);
        self.admission.reply(now, &scan.ticket, response, out);
        self.end_scan(replica, now, scan, false);
    }

    /// The scan leaves; when there is `more`, its snapshot stays for the next page.
    fn end_scan<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        scan: Scan,
        more: bool,
    ) {
        let seq = scan.plan.snapshot;
        let release = match scan.pin {
            Pin::Own if more => {
                let user = self.user_of(replica, scan.ticket.origin.conn);
                self.reads.wire.keep(seq, now, user.map_or("", |user| &user.name))
            }
            Pin::Own => Some(seq),
            Pin::Wire => {
                self.reads.wire.end_use(seq, now);
                None
            }
            Pin::Nobody => None,
        };
        if let Some(seq) = release {
            replica.machine.release_snapshot(seq);
        }
        self.admission.finish(&scan.ticket);
    }
}
