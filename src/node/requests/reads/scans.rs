//! A scan reads one page of a range, in slices.
//!
//! It reads one sequence number from its first slice to its last page. Reserved keys are passed
//! over, whatever the range. A scan stops at the boundary of the region, and names it as the place
//! to resume. The request for the next page gets `MOVED`.

use super::pager::Pager;
use super::size::ReadSize;
use super::snapshot::Snapshot;
use crate::requests::gates::{self, Gate, STEP_BYTES};
use crate::requests::table::Slot;
use crate::requests::tasks::with;
use beachdb_base::SequenceNumber;
use beachdb_base::limits::SCAN_SLICE_STEPS;
use beachdb_base::region::{self, Region, RegionMap};
use beachdb_base::trace::Stage;
use beachdb_engine::ReadExtent;
use beachdb_proto::{Refusal, Response, ScanReply, ScanRequest};
use beachdb_store::kv::SliceRange;

/// The most entries that the scans of one turn read on the event loop from cached sstable blocks.
/// Jobs read the other entries.
const SCAN_CACHED_STEPS: usize = SCAN_SLICE_STEPS / 4;

/// A range of keys: its start, and its end, `None` = past the last key.
type KeyRange<'a> = (&'a [u8], Option<&'a [u8]>);

/// The range of a scan, and the limits of its page.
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

/// The task of one SCAN. It pins its state, waits at the gate, and reads one page.
pub(super) async fn scan(ticket: &Slot, mut plan: Box<ScanPlan>) -> Result<Response, Refusal> {
    let (snapshot, applied) = with(|cx| {
        plan.clip(cx.replica.rows().regions().range());
        let snapshot = match Snapshot::named(cx, ticket, plan.snapshot)? {
            Some(named) => named.continue_scan(cx),
            None => Snapshot::pin_present(cx),
        };
        Ok::<_, Refusal>((snapshot, cx.replica.machine().last_seq()))
    })?;
    plan.snapshot = snapshot.0;
    gates::enter(Gate::Scans, ticket, |machine| ReadSize::of_scan(machine, &plan)).await;

    // The box keeps the many tasks that wait at the gate small.
    Box::pin(read_page(ticket, plan, applied)).await
}

async fn read_page(
    ticket: &Slot,
    plan: Box<ScanPlan>,
    applied: SequenceNumber,
) -> Result<Response, Refusal> {
    let snapshot = Snapshot(plan.snapshot);
    let ScanPlan { mut limit, mut max_bytes, keys_only, .. } = *plan;
    let mut pager = Pager::of_range(&plan.start, plan.end.as_deref(), plan.reverse);
    let mut entries = Vec::new();
    loop {
        let spent = with(|cx| cx.gates.spent(Gate::Scans)) / STEP_BYTES;
        let whole = pager.slice(snapshot.0, keys_only, SCAN_CACHED_STEPS.saturating_sub(spent));
        let slice = snapshot.scan(ticket, SliceRange { limit, max_bytes, ..whole }).await?;

        limit = limit.saturating_sub(slice.entries.len());
        max_bytes = max_bytes.saturating_sub(slice.bytes());
        if entries.is_empty() {
            entries = slice.entries;
        } else {
            entries.extend(slice.entries);
        }
        pager.advance(slice.resume);
        if pager.part().is_none() || limit == 0 || max_bytes == 0 {
            break;
        }

        gates::pause().await;
        with(|cx| ticket.spent(Stage::Queue, cx.now));
    }

    if pager.part().is_some() {
        with(|cx| snapshot.keep(cx, ticket, |pages| &mut pages.scans));
    }
    let resume = pager.resume_key().or(plan.boundary);
    Ok(Response::Scan(ScanReply { snapshot: snapshot.0, applied, keys_only, entries, resume }))
}
