//! One search of the sstables for the changes of a range.

use super::linked::LinkedChanges;
use super::ranges::KeyRange;
use crate::requests::context::Context;
use crate::requests::tasks::{self, with};
use beachdb_base::SequenceNumber;
use beachdb_base::change::ChangesOf;
use beachdb_base::limits::SCAN_SLICE_STEPS;
use beachdb_env::Lane;
use beachdb_store::kv::{Lookup, ReadFault, Slice, SliceRange};

/// A search collects at most this fraction of the capacity of the buffer of recent changes. That is
/// enough for several replies, because a search may have to read whole sstables.
const SEARCH_SHARE: usize = 4;
/// The limit for a large buffer. The results of two searches must fit in memory together.
const MAX_SEARCH_BYTES: usize = super::results::MAX_BYTES / 2;
/// Most keys in the range of a small search.
const SMALL_KEYS: usize = SCAN_SLICE_STEPS / 4;

/// How much a search has to read, as far as that is known.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Size {
    Small,
    Large,
}

/// What a search found; `None`: the range is too large for a small search.
pub(super) type Output = Option<Result<LinkedChanges, ReadFault>>;

/// Searches for the changes of `range` from `from` on.
pub(super) async fn search(
    range: KeyRange,
    from: SequenceNumber,
    size: Size,
    needs_previous: bool,
) -> Output {
    // The changes and their previous values must come from one state, so both are taken first.
    let (lookup, reader, max_bytes) = with(|cx| {
        let machine = cx.replica.machine();
        let max_bytes =
            MAX_SEARCH_BYTES.min(cx.replica.config().change_buffer_bytes / SEARCH_SHARE);
        let of = ChangesOf {
            start: &range.start,
            end: range.end.as_deref(),
            from,
            through: machine.last_seq(),
            // The previous values may be somewhat larger than the new ones.
            max_bytes: if needs_previous { max_bytes * 2 / 5 } else { max_bytes },
        };
        (machine.changes(&of), needs_previous.then(|| machine.frozen_reader()), max_bytes)
    });
    let read = match lookup {
        Ok(Lookup::Disk(read)) => read,
        Ok(Lookup::Ready(found)) => return Some(Ok(found.into())),
        Err(fault) => return Some(Err(fault)),
    };
    let read = move || match reader {
        Some(reader) => Ok(LinkedChanges::read(read()?, &reader, max_bytes)),
        None => Ok(read()?.into()),
    };

    // One job probes and reads, because the loop must not drop the last reference to a memtable.
    // The search meets any fault of the probe again.
    let is_probed = size == Size::Small && range.single_key().is_none();
    let probe = match is_probed.then(|| with(|cx| first_keys(cx, &range))) {
        Some(Ok(Lookup::Ready(slice))) if slice.resume.is_some() => return None,
        Some(Ok(Lookup::Disk(probe))) => Some(probe),
        _ => None,
    };
    let job = move || match probe.map(|probe| probe()) {
        Some(Ok(slice)) if slice.resume.is_some() => None,
        _ => Some(read()),
    };
    tasks::job(Lane::Read, job).await
}

/// The memory for the results of all searches. A tiny buffer of changes does not lower it further.
pub(super) fn result_bytes(cx: &Context) -> usize {
    (2 * cx.replica.config().change_buffer_bytes / SEARCH_SHARE)
        .clamp(2 << 20, super::results::MAX_BYTES)
}

/// As many keys of a range as a small search may have.
fn first_keys(cx: &Context, range: &KeyRange) -> Result<Lookup<Slice>, ReadFault> {
    cx.replica.machine().scan(&SliceRange {
        start: &range.start,
        end: range.end.as_deref(),
        limit: SMALL_KEYS,
        max_bytes: usize::MAX,
        keys_only: true,
        reverse: false,
        at: cx.replica.machine().last_seq(),
        cached: 0,
    })
}
