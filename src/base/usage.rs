//! What fills a database: the estimate for a node, and the exact sizes of keys.
//!
//! *Live* data is the newest value of each key. The *history* is the superseded versions that
//! readers may still ask for. All other versions are *garbage*, which compactions remove.

use crate::reader::Reader;
use crate::{SequenceNumber, varint};
use serde::{Deserialize, Serialize};

/// A node's keys and their changes, without the reserved keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct KeyCounts {
    /// An estimate of the keys that have a value.
    pub keys: u64,
    /// The keys that were put since the start.
    pub puts: u64,
    /// The keys that were deleted since the start.
    pub deletes: u64,
}

/// The estimated bytes of a node's data, by kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Space {
    /// The newest versions.
    pub live_bytes: u64,
    /// The older versions that the history keeps.
    pub history_bytes: u64,
    /// The versions that a compaction can drop.
    pub garbage_bytes: u64,
    /// The memtables, and the sstables that are not sampled yet.
    pub unmeasured_bytes: u64,
    /// The Raft log.
    pub log_bytes: u64,
}

impl Space {
    /// Each kind with its name.
    #[must_use]
    pub const fn kinds(self) -> [(&'static str, u64); 5] {
        [
            ("live", self.live_bytes),
            ("history", self.history_bytes),
            ("garbage", self.garbage_bytes),
            ("unmeasured", self.unmeasured_bytes),
            ("log", self.log_bytes),
        ]
    }
}

/// The bytes of keys and values, before compression.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Usage {
    /// The newest versions.
    pub live_bytes: u64,
    /// The older versions that the history keeps.
    pub history_bytes: u64,
    /// The versions that a compaction can drop.
    pub garbage_bytes: u64,
    /// The stored versions, including tombstones.
    pub versions: u64,
}

impl Usage {
    /// The sum of all kinds.
    #[must_use]
    pub const fn bytes(self) -> u64 {
        self.live_bytes + self.history_bytes + self.garbage_bytes
    }
}

impl std::ops::AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        self.live_bytes += other.live_bytes;
        self.history_bytes += other.history_bytes;
        self.garbage_bytes += other.garbage_bytes;
        self.versions += other.versions;
    }
}

/// What one key uses.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyUsage {
    /// The key.
    pub key: Vec<u8>,
    /// The bytes of its versions.
    pub usage: Usage,
}

/// Where a page begins.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UsageCursor {
    /// The key at which the page begins.
    pub key: Vec<u8>,
    /// The last version of this key that an earlier page has counted.
    pub below: Option<SequenceNumber>,
}

impl UsageCursor {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        varint::put_slice(out, &self.key);
        varint::put_u64(out, self.below.unwrap_or_default().0);
    }

    pub(crate) fn decode(r: &mut Reader<'_>) -> Option<Self> {
        let key = r.slice(|_| Ok(())).ok()?.to_vec();
        let seq = SequenceNumber(r.number().ok()?);
        let below = (seq != SequenceNumber::ZERO).then_some(seq);
        (seq <= SequenceNumber::MAX).then_some(Self { key, below })
    }
}

/// Some keys of a range, in ascending order. The next page may continue the last one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UsagePage {
    /// The keys of this page.
    pub keys: Vec<KeyUsage>,
    /// `None` after the last page.
    pub next: Option<UsageCursor>,
}

impl UsagePage {
    /// The value in the reply to a query.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.next.clone().unwrap_or_default().encode(&mut out);
        for KeyUsage { key, usage } in &self.keys {
            varint::put_slice(&mut out, key);
            for number in
                [usage.live_bytes, usage.history_bytes, usage.garbage_bytes, usage.versions]
            {
                varint::put_u64(&mut out, number);
            }
        }
        out
    }

    /// `None` if the bytes are not a page.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut r = Reader::new(bytes);
        let next = Some(UsageCursor::decode(&mut r)?).filter(|next| !next.key.is_empty());

        let mut keys = Vec::new();
        while r.remaining() > 0 {
            let key = r.slice(|_| Ok(())).ok()?.to_vec();
            let usage = Usage {
                live_bytes: r.number().ok()?,
                history_bytes: r.number().ok()?,
                garbage_bytes: r.number().ok()?,
                versions: r.number().ok()?,
            };
            keys.push(KeyUsage { key, usage });
        }
        Some(Self { keys, next })
    }
}

/// Sizes of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct LogStats {
    /// First index still there.
    #[serde(default)]
    pub first_index: u64,
    /// Last index.
    pub last_index: u64,
    /// Segment files in use.
    #[serde(default)]
    pub segments: u64,
    /// Zero-filled or recycled segment files ready for use.
    #[serde(default)]
    pub spare_segments: u64,
    /// Bytes of records from the first index to the end.
    pub live_bytes: u64,
    /// Bytes submitted and not yet in a job.
    #[serde(default)]
    pub pending_bytes: u64,
    /// Payload bytes of entries held in memory.
    #[serde(default)]
    pub memory_bytes: u64,
    /// Groups synced since start-up.
    #[serde(default)]
    pub syncs: u64,
}

/// The progress and the results of a verification.
#[derive(Clone, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct ScrubReport {
    /// Bytes read so far.
    pub bytes: u64,
    /// Bytes of all sstables, without the manifest and the log.
    pub total_bytes: u64,
    /// Sstables checked.
    pub tables: u64,
    /// Sstables that were replaced before their turn came.
    #[serde(default)]
    pub replaced: u64,
    /// Manifests checked.
    #[serde(default)]
    pub manifests: u64,
    /// Segments of the log checked.
    pub segments: u64,
    /// Files that are damaged, missing, or cannot be read.
    pub damaged: u64,
    /// The errors of the first of them, at most `MAX_SCRUB_FAULTS`, with file, offset, and the
    /// expected and found data.
    pub faults: Vec<String>,
}
