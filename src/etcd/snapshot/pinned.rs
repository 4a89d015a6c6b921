//! [`PinnedKeys`]: all keys of one revision, which stay readable even after a Compact.
//!
//! The first read has no limit, and chooses the revision. Either its reply has all keys, or the
//! reply is full and the node pins the revision in the same step. No Compact can come in between.
//!
//! The pin is that of a paged scan, so the node may drop it (guarantees R5 and F6).

use crate::call::{Call, MemoryReservation, TaskId};
use crate::messages::KeyValue;
use crate::range::{RangePage, Read, Scan, after, check_kept, key_value, memory_bytes};
use crate::{Code, Status};
use beachdb_base::txn::Entry;
use beachdb_base::{Nanos, SequenceNumber};

/// The longest life of a pin (guarantee R5). After it, only the history keeps the revision.
const PIN_LIFE_NS: u64 = 3_600_000_000_000;

pub(super) struct PinnedKeys<'a> {
    call: &'a Call,
    revision: SequenceNumber,
    /// Each scan begins with these entries.
    first_page: Vec<Entry>,
    /// The read of the other keys, if there are any.
    rest: Option<Read>,
    pinned_until: Nanos,
    renewal: TaskId,
    _held: MemoryReservation,
}

impl<'a> PinnedKeys<'a> {
    /// Pins the present state of this node.
    pub async fn new(call: &'a Call) -> Result<Self, Status> {
        let keys_from = |start, revision| Read::all((start, Some(Vec::new())), revision);
        let (RangePage { entries, more, .. }, revision) = loop {
            match keys_from(Vec::new(), SequenceNumber::ZERO).page(call, true).await {
                Err(status) if status.is_overload() => call.sleep().await,
                result => break result?,
            }
        };
        let rest = match entries.last() {
            Some(last) if more => Some(keys_from(after(last), revision)),
            _ => None,
        };

        let pinned_until = call.now().plus(PIN_LIFE_NS);
        let renewal = call.spawn(renew(call.clone(), revision, pinned_until));
        let _held = call.hold(memory_bytes(&entries));
        Ok(Self { call, revision, first_page: entries, rest, pinned_until, renewal, _held })
    }

    pub const fn revision(&self) -> SequenceNumber {
        self.revision
    }

    /// Visits all records by ascending key, each with its position in this order.
    pub async fn scan(&self, mut visit: impl AsyncFnMut(u32, KeyValue)) -> Result<(), Status> {
        let mut positions = 0..u32::MAX;
        let mut visit_page = async |page: Vec<Entry>| {
            let _page = self.call.hold(memory_bytes(&page));
            for entry in page {
                let Some(position) = positions.next() else {
                    let message = "there are too many keys for this format; use beachctl backup";
                    return Err(Status::own(Code::FailedPrecondition, message));
                };
                visit(position, key_value(entry)).await;
            }
            Ok(())
        };

        visit_page(self.first_page.clone()).await?;
        let Some(rest) = &self.rest else { return Ok(()) };
        let mut scan = Scan::new([rest.clone()]);
        while let Some(page) = self.next_page(&mut scan).await? {
            visit_page(page).await?;
        }
        Ok(())
    }

    pub async fn next_page(&self, scan: &mut Scan) -> Result<Option<Vec<Entry>>, Status> {
        loop {
            // Each full reply creates a new pin, so the node cannot limit the total time.
            if self.call.now() >= self.pinned_until {
                check_kept(self.call, self.revision.0 as i64).map_err(|_| self.dropped())?;
            }
            match scan.next(self.call, usize::MAX).await {
                Err(status) if status.is_overload() => self.call.sleep().await,
                Err(status) if status == Status::COMPACTED => return Err(self.dropped()),
                result => return result,
            }
        }
    }

    fn dropped(&self) -> Status {
        let message = format!(
            "the etcd backup is incomplete, because the node has dropped revision {}: its disk is \
             nearly full, it has too many paged reads, it has received the leader's data, or the \
             download took over an hour; save a new one, or use beachctl backup",
            self.revision
        );
        Status::own(Status::COMPACTED.code, message)
    }
}

impl Drop for PinnedKeys<'_> {
    fn drop(&mut self) {
        self.call.stop_task(self.renewal);
    }
}

/// Keeps the pin while the scans wait for a slow client.
async fn renew(call: Call, revision: SequenceNumber, until: Nanos) -> Result<(), Status> {
    let read = Read { keys_only: true, ..Read::all((vec![0], None), revision) };
    while call.now() < until {
        call.sleep().await;
        // A lost pin matters only if a scan remains, and that scan reports it.
        _ = read.page(&call, true).await;
    }
    Ok(())
}
