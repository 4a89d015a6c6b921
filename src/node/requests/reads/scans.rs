//! [`Scans`]: scans proceed in slices, round robin. A turn reads a bounded number of slices, so
//! that a long scan delays no other request.
//!
//! Each reads one sequence number from its first slice to its last page. Only
//! [`RequestMemory::scans`](beachdb_base::limits::RequestMemory::scans) of them hold entries or
//! have a job; the others wait for one of these to end. Reserved keys are passed over, whatever the
//! range.
//!
//! A scan stops at the boundary of the region, and names it as the place to resume. The request for
//! the next page gets `MOVED`.

use super::disk::{DiskReads, Parked};
use super::pager::Pager;
use super::size::ReadSize;
use super::wire_snapshots::WireSnapshots;
use super::{aged, check_snapshot, read_failed};
use crate::NodeConfig;
use crate::replica::machine::{Lookup, ReadFault, Slice, SliceRange};
use crate::requests::admission::Ticket;
use crate::requests::admission::fair_queue::FairQueue;
use crate::requests::context::Context;
use crate::requests::freshness::StaleView;
use beachdb_base::limits::{READ_TURN_BYTES, SCAN_SLICE_STEPS, SCAN_TURN_STEPS};
use beachdb_base::region::{self, Region, RegionMap};
use beachdb_base::trace::Stage;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_engine::ReadExtent;
use beachdb_proto::{Response, ScanEntry, ScanReply, ScanRequest};
use std::collections::VecDeque;

/// The most entries that the scans of one turn read on the event loop from cached sstable blocks.
/// Jobs read the other entries.
const SCAN_CACHED_STEPS: usize = SCAN_SLICE_STEPS / 4;

/// A range of keys: its start, and its end, `None` = past the last key.
type KeyRange<'a> = (&'a [u8], Option<&'a [u8]>);

/// The range of a scan, and the room that remains in its page.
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

    /// The range of the request.
    pub fn range(&self) -> KeyRange<'_> {
        (&self.start, self.end.as_deref())
    }
}

/// A scan that has begun.
#[derive(Debug)]
pub(super) struct Scan {
    pub ticket: Ticket,
    plan: Box<ScanPlan>,
    pager: Pager,
    pin: Pin,
    applied: SequenceNumber,
    /// The view of a stale scan.
    stale: Option<StaleView>,
    entries: Vec<ScanEntry>,
}

/// The holder of the pin that keeps a scan's sequence number readable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Pin {
    /// The scan itself.
    Own,
    /// [`WireSnapshots`], which counts the scan as a user.
    Wire,
    /// There is no pin. The client named a sequence number that happens to be readable, and may
    /// become too old.
    Nobody,
}

impl Scan {
    fn range(&self, cached: usize) -> SliceRange<'_> {
        let ScanPlan { snapshot, keys_only, limit, max_bytes, .. } = *self.plan;
        SliceRange { limit, max_bytes, ..self.pager.slice(snapshot, keys_only, cached) }
    }
}

/// The scans that have begun, and the states that are pinned for their next pages.
#[derive(Default)]
pub(super) struct Scans {
    /// The scans without a slice yet. The first of them runs as soon as there is room.
    fresh: FairQueue<Scan>,
    /// The scans that take turns.
    running: VecDeque<Scan>,
    /// The number of scans that wait for the disk. They count as running.
    parked: usize,
    wire: WireSnapshots,
}

impl Scans {
    /// The number of scans that do not wait for the disk.
    pub fn len(&self) -> usize {
        self.fresh.len() + self.running.len()
    }

    /// The number of scans that wait for their first slice.
    pub const fn queued(&self) -> usize {
        self.fresh.len()
    }

    pub fn tickets(&self) -> impl Iterator<Item = &Ticket> {
        self.fresh.iter().chain(&self.running).map(|scan| &scan.ticket)
    }

    pub const fn wire(&self) -> &WireSnapshots {
        &self.wire
    }

    pub fn has_runnable(&self, cx: &Context) -> bool {
        !self.running.is_empty()
            || self.may_run_another(cx.replica.config()) && self.fresh.has_next_within(cx)
    }

    fn may_run_another(&self, config: &NodeConfig) -> bool {
        self.running.len() + self.parked < config.request_memory.scans
    }

    /// The scan whose turn it is.
    fn next(&mut self, cx: &mut Context) -> Option<Scan> {
        while self.may_run_another(cx.replica.config())
            && let Some(mut scan) = self.fresh.pop_within(cx)
        {
            if !cx.must_wait(&mut scan.ticket, |machine| ReadSize::of_scan(machine, &scan.plan)) {
                self.running.push_back(scan);
                break;
            }
            self.fresh.push(scan.ticket.requester(), scan);
        }
        self.running.pop_front()
    }

    /// Ends the expired scans that have not begun, because they may never get memory.
    pub fn expire_fresh(&mut self, cx: &mut Context) {
        for scan in self.fresh.take_if(|scan| scan.ticket.deadline <= cx.now) {
            cx.expired_in_queue(&scan.ticket);
            self.end(cx, scan, false);
        }
    }

    /// Releases the states whose scans have not continued in time. If disk space is short, it
    /// releases all that no scan reads now.
    pub fn release_expired(&mut self, cx: &mut Context) {
        let needs_space = cx.replica.space.take_scan_release();
        for seq in self.wire.expire(if needs_space { Nanos::MAX } else { cx.now }) {
            cx.replica.machine_mut().release_snapshot(seq);
        }
    }

    /// The job of a scan is done.
    pub fn slice_read(&mut self, cx: &mut Context, scan: Scan, slice: Result<Slice, ReadFault>) {
        self.parked -= 1;
        match slice {
            Ok(slice) => self.add_slice(cx, scan, slice),
            Err(fault) => self.fail(cx, scan, &fault),
        }
    }

    pub fn begin(
        &mut self,
        cx: &mut Context,
        ticket: Ticket,
        mut plan: Box<ScanPlan>,
        stale: Option<StaleView>,
    ) {
        plan.clip(cx.replica.rows().regions().range());
        let pin = match check_snapshot(cx, &self.wire, plan.snapshot, stale) {
            Err(response) => return cx.end(&ticket, response),
            Ok(None) => {
                plan.snapshot = cx.replica.machine_mut().snapshot();
                Pin::Own
            }
            Ok(Some(seq)) => {
                plan.snapshot = seq;
                if self.wire.begin_use(seq, cx.now) { Pin::Wire } else { Pin::Nobody }
            }
        };
        let applied = cx.replica.machine().last_seq();
        let entries = Vec::new();
        let pager = Pager::of_range(&plan.start, plan.end.as_deref(), plan.reverse);
        self.fresh
            .push(ticket.requester(), Scan { ticket, plan, pager, pin, applied, stale, entries });
    }

    /// Reads this turn's share of slices, round robin.
    pub fn run(&mut self, cx: &mut Context, disk: &mut DiskReads) {
        let mut steps = 0;
        while steps < SCAN_TURN_STEPS {
            let Some(mut scan) = self.next(cx) else { return };
            scan.ticket.path.until(Stage::Queue, cx.now);
            if scan.ticket.deadline <= cx.now || !cx.admission.is_open(&scan.ticket) {
                cx.expired_in_queue(&scan.ticket);
                self.end(cx, scan, false);
                continue;
            }
            match cx.replica.machine().scan(&scan.range(SCAN_CACHED_STEPS.saturating_sub(steps))) {
                Ok(Lookup::Ready(slice)) => {
                    // Large values count more.
                    let by_bytes = slice.bytes() / (READ_TURN_BYTES / SCAN_TURN_STEPS);
                    steps += 1 + slice.looked.max(by_bytes);
                    self.add_slice(cx, scan, slice);
                }
                Ok(Lookup::Disk(job)) => {
                    // It may have copied a slice of the active memtable.
                    steps += SCAN_SLICE_STEPS / 4;
                    self.parked += 1;
                    disk.park(&mut cx.replica, Parked::Scan(scan), job);
                }
                Err(fault) => self.fail(cx, scan, &fault),
            }
        }
    }

    fn add_slice(&mut self, cx: &mut Context, mut scan: Scan, slice: Slice) {
        let bytes = slice.bytes();
        self.fresh.charge(scan.ticket.requester(), bytes);
        scan.plan.limit = scan.plan.limit.saturating_sub(slice.entries.len());
        scan.plan.max_bytes = scan.plan.max_bytes.saturating_sub(bytes);
        if scan.entries.is_empty() {
            scan.entries = slice.entries;
        } else {
            scan.entries.extend(slice.entries);
        }

        scan.pager.advance(slice.resume);
        let more = scan.pager.part().is_some();
        if more && scan.plan.limit > 0 && scan.plan.max_bytes > 0 {
            return self.running.push_back(scan);
        }

        let reply = ScanReply {
            snapshot: scan.plan.snapshot,
            applied: scan.applied,
            keys_only: scan.plan.keys_only,
            entries: std::mem::take(&mut scan.entries),
            resume: scan.pager.resume_key().or(scan.plan.boundary.take()),
        };
        cx.reply(&scan.ticket, aged(cx.now, scan.stale, Response::Scan(reply)));
        self.end(cx, scan, more);
    }

    fn fail(&mut self, cx: &mut Context, scan: Scan, fault: &ReadFault) {
        let response = read_failed(cx, &scan.ticket, fault);
        cx.reply(&scan.ticket, response);
        self.end(cx, scan, false);
    }

    /// Ends a scan. If there is `more`, its snapshot stays pinned for the next page.
    fn end(&mut self, cx: &mut Context, scan: Scan, more: bool) {
        let seq = scan.plan.snapshot;
        let release = match scan.pin {
            Pin::Own if more => {
                let user = cx.user_of(scan.ticket.caller());
                self.wire.keep(seq, cx.now, user.map_or("", |user| &user.name))
            }
            Pin::Own => Some(seq),
            Pin::Wire => {
                self.wire.end_use(seq, cx.now);
                None
            }
            Pin::Nobody => None,
        };
        if let Some(seq) = release {
            cx.replica.machine_mut().release_snapshot(seq);
        }
        cx.admission.finish(&scan.ticket);
    }
}
