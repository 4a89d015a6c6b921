//! [`Versions`]: every key's values by sequence number, as the log made them. The engine has no
//! part in it.

use beachdb_base::{LeaseId, SequenceNumber};
use bytes::Bytes;
use std::collections::BTreeMap;

/// A value and its history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Value {
    /// The value.
    pub bytes: Bytes,
    /// Each put of a transaction adds 1. A plain put sets it to its sequence number, or to 1 before
    /// the rules have begun.
    pub version: u64,
    /// The sequence number of the last put that was plain, or that found no key.
    pub created: SequenceNumber,
    /// The lease of the last put; 0 = none.
    pub lease: LeaseId,
}

/// The model's versions of each key.
#[derive(Debug, Default)]
pub struct Versions {
    /// By key: sequence number and value, ascending; `None` is a tombstone.
    keys: BTreeMap<Bytes, Vec<(SequenceNumber, Option<Value>)>>,
}

impl Value {
    /// What a transaction sets in a key that did not exist.
    #[must_use]
    pub const fn first(bytes: Bytes, seq: SequenceNumber) -> Self {
        Self { bytes, version: 1, created: seq, lease: LeaseId::ZERO }
    }
}

impl Versions {
    /// The value of `key` as of `seq`, and the sequence number that set it.
    #[must_use]
    pub fn at(&self, key: &[u8], seq: SequenceNumber) -> Option<(SequenceNumber, &Value)> {
        newest(self.keys.get(key)?, seq)
    }

    /// All keys from `start` on and below `end` (`None`: no end) that have a value as of `seq`.
    pub fn range(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        seq: SequenceNumber,
    ) -> impl Iterator<Item = (&Bytes, SequenceNumber, &Value)> {
        self.keys
            .range(Bytes::copy_from_slice(start)..)
            .take_while(move |(key, _)| end.is_none_or(|end| &key[..] < end))
            .filter_map(move |(key, versions)| {
                newest(versions, seq).map(|(written, value)| (key, written, value))
            })
    }

    /// The keys that have this lease as of `seq`, in ascending order.
    #[must_use]
    pub fn of_lease(&self, lease: LeaseId, seq: SequenceNumber) -> Vec<Bytes> {
        let keys = self.range(b"", None, seq).filter(|(_, _, value)| value.lease == lease);
        keys.map(|(key, ..)| key.clone()).collect()
    }

    /// A change of `key` under `seq`, the highest number so far.
    pub fn set(&mut self, key: Bytes, seq: SequenceNumber, value: Option<Value>) {
        self.keys.entry(key).or_default().push((seq, value));
    }

    /// A tombstone on each key of the range that has a value. An empty `end` is past the last key.
    pub fn delete_range(&mut self, start: &[u8], end: &[u8], seq: SequenceNumber) {
        let from = Bytes::copy_from_slice(start);
        let is_in = |key: &Bytes| end.is_empty() || &key[..] < end;
        for (_, versions) in self.keys.range_mut(from..).take_while(|(key, _)| is_in(key)) {
            if versions.last().is_some_and(|(_, value)| value.is_some()) {
                versions.push((seq, None));
            }
        }
    }

    /// Drops what no read as of `oldest` or later sees.
    pub fn prune(&mut self, oldest: SequenceNumber) {
        for versions in self.keys.values_mut() {
            let keep = versions.iter().rposition(|(seq, _)| *seq <= oldest).unwrap_or(0);
            versions.drain(..keep);
        }
    }
}

fn newest(
    versions: &[(SequenceNumber, Option<Value>)],
    seq: SequenceNumber,
) -> Option<(SequenceNumber, &Value)> {
    let after = versions.partition_point(|(s, _)| *s <= seq);
    let (s, value) = versions.get(after.checked_sub(1)?)?;
    Some((*s, value.as_ref()?))
}
