//! [`Slot`]: the unit by which records are sorted. [`Earliest`] selects slots in bounded memory.
//!
//! Sorting millions of slots at once would stall the event loop, so [`merge`] takes sorted runs.

use beachdb_base::SequenceNumber;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

/// The length of a sorted run.
pub(super) const RUN_SLOTS: usize = 8_192;

/// A record's key in the file: the revision of its last change, and its position in a scan.
pub(super) type Place = (SequenceNumber, u32);

/// A record without its bytes. Slots are ordered by their places.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Slot {
    pub revision: SequenceNumber,
    pub position: u32,
    /// The length of the record.
    pub bytes: u32,
}

impl Slot {
    pub const fn place(self) -> Place {
        (self.revision, self.position)
    }
}

/// The earliest slots from a place on.
pub(super) struct Earliest {
    start: Place,
    max_slots: usize,
    slots: BinaryHeap<Slot>,
    is_cut: bool,
}

impl Earliest {
    pub fn new(start: Place, max_bytes: usize) -> Self {
        let max_slots = (max_bytes / size_of::<Slot>()).max(2);
        Self { start, max_slots, slots: BinaryHeap::new(), is_cut: false }
    }

    pub fn offer(&mut self, slot: Slot) {
        if slot.place() < self.start {
            return;
        }
        let (len, capacity) = (self.slots.len(), self.slots.capacity());
        if len == self.max_slots {
            self.is_cut = true;
            let mut latest = self.slots.peek_mut().expect("the heap is full");
            if slot < *latest {
                *latest = slot;
            }
            return;
        }

        // The heap's own doubling would exceed the limit.
        if len == capacity {
            self.slots.reserve_exact(len.clamp(1, self.max_slots - len));
        }
        self.slots.push(slot);
    }

    /// The slots in any order, and the first place that is left for another selection.
    pub fn finish(mut self) -> (Vec<Slot>, Option<Place>) {
        let next = if self.is_cut { self.slots.pop() } else { None };
        (self.slots.into_vec(), next.map(Slot::place))
    }
}

/// Returns the items by ascending place. Each run of [`RUN_SLOTS`] items must be sorted.
pub(super) fn merge<T: Copy>(
    items: Vec<T>,
    place: impl Fn(&T) -> Place,
) -> impl Iterator<Item = T> {
    let starts = (0..items.len()).step_by(RUN_SLOTS);
    let mut heads: BinaryHeap<_> = starts.map(|at| Reverse((place(&items[at]), at))).collect();
    std::iter::from_fn(move || {
        let mut head = heads.peek_mut()?;
        let Reverse((_, at)) = *head;
        let next = at + 1;
        if next == items.len() || next.is_multiple_of(RUN_SLOTS) {
            PeekMut::pop(head);
        } else {
            *head = Reverse((place(&items[next]), next));
        }
        Some(items[at])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selections_have_each_slot_once_and_in_order() {
        let slot =
            |n| Slot { revision: SequenceNumber(u64::from(n) * 7 % 31), position: n, bytes: n };
        let mut sorted = Vec::from_iter((0..256).map(slot));
        sorted.sort_unstable();

        for max_bytes in [2, 3, 100, 255, 256, 257].map(|slots| slots * size_of::<Slot>()) {
            let mut found = Vec::new();
            let mut next = Some(Place::default());
            while let Some(start) = next {
                let mut earliest = Earliest::new(start, max_bytes);
                (0..256).for_each(|n| earliest.offer(slot(n)));
                assert!(earliest.slots.capacity() * size_of::<Slot>() <= max_bytes);
                let (mut slots, rest) = earliest.finish();
                slots.sort_unstable();
                found.extend(slots);
                next = rest;
            }
            assert_eq!(found, sorted, "{max_bytes} bytes");
        }
    }
}
