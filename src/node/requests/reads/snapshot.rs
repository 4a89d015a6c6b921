//! [`Snapshot`]: the state that a read sees, and the pins that keep it readable.

use super::pinned_snapshots::PinnedSnapshots;
use super::{disk, failed};
use crate::requests::context::Context;
use crate::requests::gates::{self, STEP_BYTES};
use crate::requests::table::Slot;
use crate::requests::tasks::with;
use beachdb_base::limits::SCAN_SLICE_STEPS;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_proto::{Effect, ErrorCode, Refusal};
use beachdb_store::kv::{Lookup, ReadFault, Slice, SliceRange};

/// What keeps a state readable for a task.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Pin {
    /// The task's own pin in the state machine.
    Own(SequenceNumber),
    /// The pin that an earlier page of a scan has left.
    Page(SequenceNumber),
}

impl Pin {
    pub fn release(self, cx: &mut Context) {
        match self {
            Self::Own(seq) => cx.replica.machine_mut().release_snapshot(seq),
            Self::Page(seq) => cx.page_pins.scans.end_use(seq, cx.now),
        }
    }
}

/// The states that are pinned for the next pages of reads.
#[derive(Default)]
pub(crate) struct PagePins {
    pub scans: PinnedSnapshots,
    pub txns: PinnedSnapshots,
}

impl PagePins {
    /// When the first pin expires.
    pub fn next_expiry(&self) -> Option<Nanos> {
        self.scans.next_expiry().into_iter().chain(self.txns.next_expiry()).min()
    }
}

/// The state at one sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Snapshot(pub SequenceNumber);

impl Snapshot {
    /// The state that a client has named; `None` for the present. Fails if it cannot be read.
    pub fn named(
        cx: &mut Context,
        ticket: &Slot,
        seq: SequenceNumber,
    ) -> Result<Option<Self>, Refusal> {
        if seq == SequenceNumber::ZERO {
            return Ok(None);
        }

        let newest = cx.replica.machine().last_seq();
        if seq > newest && ticket.stale.get().is_some() {
            // The number may come from a node that is further ahead, and a stale read does not wait
            // for that.
            let message = format!(
                "revision {seq} is not available on this node yet: its newest sequence number is \
                 {newest}"
            );
            return Err(cx.retry_later(Effect::None, 0, message));
        }
        if seq > newest {
            let message = format!(
                "revision {seq} does not exist yet: the newest sequence number is {newest}"
            );
            return Err(ticket.refusal(ErrorCode::BadRequest, message));
        }

        // A scan that continues has kept its snapshot, even if the history floor has passed it.
        let oldest = match cx.page_pins.scans.holds(seq) {
            true => cx.replica.machine().oldest_readable_seq(),
            false => cx.replica.oldest_readable_seq(),
        };
        if seq < oldest {
            return Err(failed(cx, ticket, &ReadFault::SnapshotTooOld { at: seq, oldest }));
        }
        Ok(Some(Self(cx.replica.rows().timeline().whole_before(seq))))
    }

    /// Pins the present state until the running task ends.
    pub fn pin_present(cx: &mut Context) -> Self {
        let seq = cx.replica.machine_mut().snapshot();
        cx.tasks.running().pins.push(Pin::Own(seq));
        Self(seq)
    }

    /// The same for an earlier state; `None` if a part of it may be gone.
    pub fn pin(cx: &mut Context, seq: SequenceNumber) -> Option<Self> {
        if !cx.replica.machine_mut().snapshot_at(seq) {
            return None;
        }
        cx.tasks.running().pins.push(Pin::Own(seq));
        Some(Self(seq))
    }

    /// Uses the pin of a scan's earlier page. Without one, the state may become too old.
    pub fn continue_scan(self, cx: &mut Context) -> Self {
        if cx.page_pins.scans.begin_use(self.0, cx.now) {
            cx.tasks.running().pins.push(Pin::Page(self.0));
        }
        self
    }

    /// Leaves the task's own pin, if it has one, to the next page of its client.
    pub fn keep(
        self,
        cx: &mut Context,
        ticket: &Slot,
        of: fn(&mut PagePins) -> &mut PinnedSnapshots,
    ) {
        let pins = &mut cx.tasks.running().pins;
        let Some(at) = pins.iter().position(|pin| *pin == Pin::Own(self.0)) else { return };
        pins.swap_remove(at);

        let owner = cx.user_of(ticket.caller()).map_or_else(String::new, |user| user.name.clone());
        if let Some(unused) = of(&mut cx.page_pins).keep(self.0, cx.now, &owner) {
            Pin::Own(unused).release(cx);
        }
    }

    /// Reads a slice of a range, and charges it to the task's gate.
    pub async fn scan(self, ticket: &Slot, range: SliceRange<'_>) -> Result<Slice, Refusal> {
        let found = with(|cx| cx.replica.machine().scan(&SliceRange { at: self.0, ..range }));
        match found.map_err(|fault| with(|cx| failed(cx, ticket, &fault)))? {
            Lookup::Ready(slice) => {
                let bytes = STEP_BYTES + slice.bytes().max(slice.looked * STEP_BYTES);
                with(|cx| gates::charge(cx, bytes));
                Ok(slice)
            }
            Lookup::Disk(read) => {
                // It may have copied a slice of the active memtable.
                with(|cx| gates::charge(cx, SCAN_SLICE_STEPS / 4 * STEP_BYTES));
                let slice = disk::read(ticket, read, Slice::bytes).await?;
                with(|cx| gates::charge_job(cx, slice.bytes()));
                Ok(slice)
            }
        }
    }
}
