//! [`LastChanges`]: finds the last change of a key among the buffered ones.
//!
//! It covers only the newest *run*: consecutive sequence numbers, all of transactions on single
//! keys. Anything else, such as a batch or a range delete, may have changed any key and ends the
//! run. So plain writes pay nothing for this index, and need not know of it.
//!
//! Keys are stored as hashes. The caller must check that the change has its key.

use beachdb_base::SequenceNumber;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

#[derive(Debug, Default)]
pub(super) struct LastChanges {
    by_hash: BTreeMap<u64, SequenceNumber>,
    run: Range<SequenceNumber>,
}

impl LastChanges {
    /// Adds a transaction to the run. The caller then sets or forgets each of its keys.
    pub fn extend_run(&mut self, seq: SequenceNumber) {
        if seq != self.run.end {
            self.run.start = seq;
        }
        self.run.end = seq.next();
    }

    /// Records a change of the last transaction, and returns the change before it.
    pub fn set(&mut self, hash: u64) -> Option<SequenceNumber> {
        self.by_hash.insert(hash, self.run.end.prev()).filter(|seq| self.run.contains(seq))
    }

    /// Forgets a key, unless it has changed after `seq`.
    pub fn forget(&mut self, hash: u64, seq: SequenceNumber) {
        if let Entry::Occupied(last) = self.by_hash.entry(hash)
            && *last.get() <= seq
        {
            last.remove();
        }
    }

    /// The last change in the state at `at`. It is known only if the run ends there.
    pub fn get(&self, hash: u64, at: SequenceNumber) -> Option<SequenceNumber> {
        if at.next() != self.run.end {
            return None;
        }
        self.by_hash.get(&hash).copied().filter(|seq| self.run.contains(seq))
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.by_hash.len()
    }
}
