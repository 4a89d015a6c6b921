//! One search of the sstables for the changes of a range.

use super::linked::LinkedChanges;
use super::ranges::KeyRange;
use super::searches::Size;
use crate::requests::context::Context;
use crate::requests::tasks::Promise;
use beachdb_base::SequenceNumber;
use beachdb_base::change::ChangesOf;
use beachdb_base::limits::SCAN_SLICE_STEPS;
use beachdb_env::Lane;
use beachdb_store::kv::Machine;
use beachdb_store::kv::{DiskRead, Lookup, ReadFault, Slice, SliceRange};

/// A search collects at most this fraction of the capacity of the buffer of recent changes. That is
/// enough for several replies, because a search may have to read whole sstables.
const SEARCH_SHARE: usize = 4;
/// The limit for a large buffer. The results of two searches must fit in memory together.
const MAX_SEARCH_BYTES: usize = super::results::MAX_BYTES / 2;
/// Most keys in the range of a small search.
const SMALL_KEYS: usize = SCAN_SLICE_STEPS / 4;

/// What a job found; `None`: the range is too large for a small search.
pub(super) type Output = Option<Result<LinkedChanges, ReadFault>>;

/// Whether the range has few keys.
enum Probe {
    IsSmall,
    IsLarge,
    Disk(DiskRead<Slice>),
}

/// How a search has begun.
pub(super) enum Begun {
    Job(Promise<Output>),
    /// Memory had the answer.
    Ended(Result<LinkedChanges, ReadFault>),
    /// The range has too many keys for a small search.
    TooLarge,
}

/// Searches for the changes of `range` from `from` on.
pub(super) fn begin(
    cx: &mut Context,
    range: &KeyRange,
    from: SequenceNumber,
    size: Size,
    needs_previous: bool,
) -> Begun {
    let machine = cx.replica.machine();
    let reader = needs_previous.then(|| machine.frozen_reader());
    let max_bytes = MAX_SEARCH_BYTES.min(cx.replica.config().change_buffer_bytes / SEARCH_SHARE);
    let of = ChangesOf {
        start: &range.start,
        end: range.end.as_deref(),
        from,
        through: machine.last_seq(),
        // Leave room for previous values that are somewhat larger than the new ones.
        max_bytes: if reader.is_some() { max_bytes * 2 / 5 } else { max_bytes },
    };
    let read = match machine.changes(&of) {
        Ok(Lookup::Disk(read)) => read,
        Ok(Lookup::Ready(found)) => return Begun::Ended(Ok(found.into())),
        Err(fault) => return Begun::Ended(Err(fault)),
    };
    let read = move || match reader {
        Some(reader) => Ok(LinkedChanges::read(read()?, &reader, max_bytes)),
        None => Ok(read()?.into()),
    };

    let probe = if size == Size::Small { probe(machine, range) } else { Probe::IsSmall };
    let job: Box<dyn FnOnce() -> Output + Send> = match probe {
        Probe::IsSmall => Box::new(|| Some(read())),
        Probe::Disk(probe) => Box::new(|| match probe() {
            Ok(slice) if slice.resume.is_some() => None,
            Ok(_) => Some(read()),
            Err(fault) => Some(Err(fault)),
        }),
        Probe::IsLarge => return Begun::TooLarge,
    };
    Begun::Job(Promise::spawn(cx, Lane::Read, job))
}

/// The memory for the results of all searches. A tiny buffer of changes does not lower it further.
pub(super) fn result_bytes(cx: &Context) -> usize {
    (2 * cx.replica.config().change_buffer_bytes / SEARCH_SHARE)
        .clamp(2 << 20, super::results::MAX_BYTES)
}

fn probe(machine: &Machine, range: &KeyRange) -> Probe {
    if range.single_key().is_some() {
        return Probe::IsSmall;
    }
    let keys = SliceRange {
        start: &range.start,
        end: range.end.as_deref(),
        limit: SMALL_KEYS,
        max_bytes: usize::MAX,
        keys_only: true,
        reverse: false,
        at: machine.last_seq(),
        cached: 0,
    };
    match machine.scan(&keys) {
        Ok(Lookup::Ready(slice)) if slice.resume.is_some() => Probe::IsLarge,
        Ok(Lookup::Disk(read)) => Probe::Disk(read),
        // The search meets the same fault.
        Ok(Lookup::Ready(_)) | Err(_) => Probe::IsSmall,
    }
}
