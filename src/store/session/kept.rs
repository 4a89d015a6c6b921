//! [`Kept`]: which outcomes a session keeps. The outcomes themselves are only in its rows.
//!
//! A full table has a million outcomes, which a small node could not hold in memory. Only a retry
//! needs one, and reads its row.

use beachdb_base::LogIndex;
use beachdb_base::limits::MAX_SESSION_WINDOW;
use byteorder::{BigEndian, ByteOrder};

const WINDOW: u64 = MAX_SESSION_WINDOW as u64;
const WORDS: usize = MAX_SESSION_WINDOW as usize / 64;

/// The sequences whose outcomes a retry may still need.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Kept {
    /// The client no longer needs the outcomes of the writes below this sequence.
    acked_below: u64,
    /// The last entry that has added an outcome.
    last_index: LogIndex,
    /// A bit for each sequence of the window from `acked_below` on, at its remainder.
    bits: [u64; WORDS],
}

const fn bit_of(sequence: u64) -> (usize, u64) {
    ((sequence % WINDOW / 64) as usize, 1 << (sequence % 64))
}

impl Kept {
    pub const fn acked_below(&self) -> u64 {
        self.acked_below
    }

    pub const fn last_index(&self) -> LogIndex {
        self.last_index
    }

    pub fn len(&self) -> usize {
        self.bits.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub const fn contains(&self, sequence: u64) -> bool {
        let (word, mask) = bit_of(sequence);
        matches!(sequence.checked_sub(self.acked_below), Some(..WINDOW))
            && self.bits[word] & mask != 0
    }

    pub fn sequences(self) -> impl Iterator<Item = u64> {
        let window = self.acked_below..=self.acked_below.saturating_add(WINDOW - 1);
        window.filter(move |sequence| self.contains(*sequence))
    }

    /// Adds the write that entry `index` has applied. `dropped` gets the sequences that it has
    /// acknowledged.
    pub fn add(
        &mut self,
        (sequence, acked_below): (u64, u64),
        index: LogIndex,
        mut dropped: impl FnMut(u64),
    ) {
        debug_assert!(sequence - acked_below < WINDOW);
        for old in (self.acked_below..acked_below).take(WINDOW as usize) {
            self.remove(old, &mut dropped);
        }
        self.acked_below = self.acked_below.max(acked_below);

        // Rows are loaded in the order of their sequences, which may differ from the log order.
        self.last_index = self.last_index.max(index);
        if sequence >= self.acked_below {
            let (word, mask) = bit_of(sequence);
            self.bits[word] |= mask;
        }
    }

    /// Removes a sequence, and passes it to `dropped` if it was kept.
    pub fn remove(&mut self, sequence: u64, dropped: &mut impl FnMut(u64)) {
        if self.contains(sequence) {
            let (word, mask) = bit_of(sequence);
            self.bits[word] &= !mask;
            dropped(sequence);
        }
    }

    /// This form is never stored. It only passes from the job that installs a snapshot to the loop.
    pub fn encode(&self) -> Vec<u8> {
        let words = [self.acked_below, self.last_index.0].into_iter().chain(self.bits);
        words.flat_map(u64::to_be_bytes).collect()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut words = [0; 2 + WORDS];
        if bytes.len() != size_of_val(&words) {
            return None;
        }
        BigEndian::read_u64_into(bytes, &mut words);
        let [acked_below, last_index, bits @ ..] = words;
        Some(Self { acked_below, last_index: LogIndex(last_index), bits })
    }
}
