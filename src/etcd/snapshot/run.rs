//! [`Run`]: items in memory, which are then visited in the order of their sort keys.

use crate::call::Call;
use beachdb_base::SequenceNumber;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

/// Sorting millions of items at once would stall the event loop, so this many are sorted in a step.
const STEP_ITEMS: usize = 8_192;

/// A record's key in the file: the revision of its last change, and its position in a scan.
pub(super) type SortKey = (SequenceNumber, u32);

#[derive(Clone, Copy)]
struct Item {
    revision: SequenceNumber,
    position: u32,
    /// Its bytes in [`Run::data`].
    start: u32,
    end: u32,
}

impl Item {
    const fn sort_key(&self) -> SortKey {
        (self.revision, self.position)
    }
}

#[derive(Default)]
pub(super) struct Run {
    items: Vec<Item>,
    data: Vec<u8>,
}

impl Run {
    pub const fn memory_bytes(&self) -> usize {
        self.items.len() * size_of::<Item>() + self.data.len()
    }

    pub fn push(&mut self, (revision, position): SortKey, bytes: &[u8]) {
        let start = self.data.len() as u32;
        self.data.extend(bytes);
        self.items.push(Item { revision, position, start, end: self.data.len() as u32 });
    }

    pub fn clear(&mut self) {
        self.items.clear();
        self.data.clear();
    }

    /// Drops the last quarter of the sort keys, and returns the first of them. The run must have
    /// several items, and must not have been sorted.
    pub fn drop_latest(&mut self) -> SortKey {
        let step = self.items.len().div_ceil(STEP_ITEMS);
        let mut sample = Vec::from_iter(self.items.iter().step_by(step).map(Item::sort_key));
        let kept = (sample.len() / 4 * 3).max(1);
        let end = *sample.select_nth_unstable(kept).1;

        let mut used = 0;
        self.items.retain_mut(|item| {
            let is_kept = item.sort_key() < end;
            if is_kept {
                self.data.copy_within(item.start as usize..item.end as usize, used as usize);
                (item.start, item.end) = (used, used + item.end - item.start);
                used = item.end;
            }
            is_kept
        });
        self.data.truncate(used as usize);
        end
    }

    /// Prepares [`Run::sorted`].
    pub async fn sort(&mut self, call: &Call) {
        for step in self.items.chunks_mut(STEP_ITEMS) {
            step.sort_unstable_by_key(Item::sort_key);
            let_others_run(call).await;
        }
    }

    /// The items by ascending sort key, as a merge of the sorted steps.
    pub fn sorted(&self) -> impl Iterator<Item = (SortKey, &[u8])> {
        let items = &self.items;
        let starts = (0..items.len()).step_by(STEP_ITEMS);
        let mut heads: BinaryHeap<_> =
            starts.map(|at| Reverse((items[at].sort_key(), at))).collect();
        std::iter::from_fn(move || {
            let mut head = heads.peek_mut()?;
            let Reverse((sort_key, at)) = *head;
            let next = at + 1;
            if next == items.len() || next.is_multiple_of(STEP_ITEMS) {
                PeekMut::pop(head);
            } else {
                *head = Reverse((items[next].sort_key(), next));
            }
            Some((sort_key, &self.data[items[at].start as usize..items[at].end as usize]))
        })
    }

    /// Visits [`Run::sorted`], with pauses for other requests.
    pub async fn visit(&self, call: &Call, visit: &mut impl AsyncFnMut(SortKey, &[u8])) {
        for ((sort_key, bytes), number) in self.sorted().zip(1_usize..) {
            visit(sort_key, bytes).await;
            if number.is_multiple_of(STEP_ITEMS) {
                let_others_run(call).await;
            }
        }
    }
}

/// Only a request returns control to the event loop. Its result does not matter.
async fn let_others_run(call: &Call) {
    _ = call.last_seq(true).await;
}
