//! [`ReadAhead`]: looks up keys in the sstables before they are needed, so that the owner's thread
//! need not search the sstables for them.
//!
//! ```text
//!  Engine::read_ahead ─▶ job: filters, indexes, blocks ─▶ TableVersions ─▶ Engine::keep_read_ahead
//!  a later lookup of a version ─▶ memtables ─▶ the kept TableVersions ─▶ tables
//! ```
//!
//! Invariant: a result counts only while the set of sstables is the one that was searched. Every
//! later change of a key is then in a memtable or is a live range delete, and a lookup checks both
//! first.

use crate::context::Context;
use crate::manifest::version::Version;
use crate::read::lookups::Lookups;
use crate::read::{GetVersioned, find_in_sstables};
use beachdb_base::{KeyVersion, SequenceNumber};
use beachdb_sstable::{Fetch, Wanted};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// At least so many of the last keys are kept, or so many bytes of them, and at most twice as much.
/// Older ones are usually still in the block cache.
const KEPT_KEYS: usize = 4_096;
const KEPT_BYTES: usize = 512 << 10;

/// A key that will be looked up soon.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AheadKey {
    /// The key.
    pub key: Vec<u8>,
    /// Its value is needed, too. The job loads it into the block cache.
    pub with_value: bool,
}

/// A job that looks up the versions of keys in the sstables.
#[derive(Debug)]
pub struct ReadAhead {
    sstables: Arc<Version>,
    seq: SequenceNumber,
    keys: Vec<AheadKey>,
    lookups: Arc<Lookups>,
}

/// The newest versions that a set of sstables has of some keys.
#[derive(Debug)]
pub struct TableVersions {
    sstables: Weak<Version>,
    /// No sstable has a later sequence number.
    seq: SequenceNumber,
    versions: Vec<(Vec<u8>, Option<KeyVersion>)>,
}

impl ReadAhead {
    /// The job that looks up those of `keys` that no memtable has; `None` if there are none.
    pub(crate) fn new(
        cx: &Context,
        lookups: &Arc<Lookups>,
        mut keys: Vec<AheadKey>,
    ) -> Option<Self> {
        let seq = cx.memtables.last_seq();
        keys.retain(|k| cx.memtables.newest_first().all(|m| m.newest(&k.key, seq).is_none()));
        let sstables = Arc::clone(cx.versions.current());
        (!keys.is_empty()).then(|| Self { sstables, seq, keys, lookups: Arc::clone(lookups) })
    }

    /// Looks up all keys. The disk gets their reads at the same time. A key that cannot be read is
    /// left out, so that its later lookup reports the error.
    #[must_use]
    pub fn run(self) -> TableVersions {
        let Self { sstables, seq, mut keys, lookups } = self;
        keys.sort_unstable();
        let begin = |AheadKey { key, with_value }| {
            let wanted = if with_value { Wanted::Value } else { Wanted::Version };
            let seqs = SequenceNumber::ZERO..=seq;
            let lookup = find_in_sstables(&sstables, &lookups, &key, seqs, wanted).ok()?;
            if let GetVersioned::NeedsDisk(job) = &lookup {
                job.prefetch();
            }
            Some((key, lookup))
        };
        let begun: Vec<_> = keys.into_iter().filter_map(begin).collect();
        let finish = |(key, lookup)| {
            let found = match lookup {
                GetVersioned::Ready(found) => found,
                GetVersioned::NeedsDisk(job) => job.read(Fetch::Ahead).ok()?,
            };
            Some((key, found.map(|(version, _)| version)))
        };
        let versions = begun.into_iter().filter_map(finish).collect();
        TableVersions { sstables: Arc::downgrade(&sstables), seq, versions }
    }
}

/// The last results for one set of sstables.
#[derive(Debug, Default)]
pub(crate) struct KeptVersions {
    sstables: Weak<Version>,
    /// No sstable has a later sequence number.
    seq: SequenceNumber,
    /// When the first generation is full, it replaces the second one.
    generations: [BTreeMap<Vec<u8>, Option<KeyVersion>>; 2],
    /// The bytes of the keys in the first one.
    bytes: usize,
}

impl KeptVersions {
    pub fn keep(&mut self, TableVersions { sstables, seq, versions }: TableVersions) {
        if !self.sstables.ptr_eq(&sstables) {
            *self = Self { sstables, seq, ..Self::default() };
        }
        for (key, version) in versions {
            if self.generations[0].len() == KEPT_KEYS || self.bytes >= KEPT_BYTES {
                self.generations[1] = std::mem::take(&mut self.generations[0]);
                self.bytes = 0;
            }
            self.bytes += key.len();
            self.generations[0].insert(key, version);
        }
    }

    /// The newest version of `key` in `sstables` for a reader at `seq`. The outer `None`: no result
    /// has it.
    pub fn get(
        &self,
        sstables: &Arc<Version>,
        key: &[u8],
        seq: SequenceNumber,
    ) -> Option<Option<KeyVersion>> {
        if self.sstables.as_ptr() != Arc::as_ptr(sstables) || seq < self.seq {
            return None;
        }
        self.generations.iter().find_map(|versions| versions.get(key).copied())
    }
}
