//! [`SnapshotBody`]: the engine's description of a snapshot. `proto-spec/snapshot.md` specifies its
//! format.
//!
//! Invariants:
//! - Each description has only one valid encoding.
//! - Decoding never panics, and allocates no more than the input holds.
//! - A decoded description is consistent, so an install only has to compare it with the files.

use crate::manifest::edit::{
    EditFault, Input, RangeDelete, TableMeta, VersionEdit, decode_range_delete, decode_sstable,
    encode_range_delete, encode_sstable, share_a_seq,
};
use crate::manifest::state::State;
use beachdb_base::limits::{MAX_FILE_NUMBER, MAX_SNAPSHOT_BODY_BYTES};
use beachdb_base::{LogIndex, SequenceNumber, Term, checksum, varint};

pub(crate) const SNAPSHOT_MAGIC: [u8; 4] = *b"BSNP";
/// The newest format version this code writes and reads.
pub(crate) const SNAPSHOT_VERSION: u8 = KEYLESS_VERSION + SHARED_STEP;
/// The format version without levels, clearing, and range deletes.
const PLAIN_VERSION: u8 = 1;
/// The format version with all fields.
const FULL_VERSION: u8 = 2;
/// The format version without the sstables' keys.
const KEYLESS_VERSION: u8 = 3;
/// Added to the version if range deletes share a sequence number.
const SHARED_STEP: u8 = 2;
const CRC_BYTES: usize = 4;
/// The limit on a stream's length, which keeps sums of offsets from overflowing.
const MAX_STREAM_BYTES: u64 = 1 << 62;

/// The description of a snapshot: its last entry, its sstables, and its range deletes.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub struct SnapshotBody {
    /// The last log entry in it.
    pub applied_index: LogIndex,
    /// Its term.
    pub applied_term: Term,
    /// The last sequence number.
    pub last_seq: SequenceNumber,
    /// The oldest sequence number that can be read from the sstables.
    pub oldest_readable: SequenceNumber,
    /// The sstables, by ascending number, under the sender's file numbers. All with their first and
    /// last keys, or all with empty ones.
    pub tables: Vec<TableMeta>,
    /// The range deletes that may hide something in them, by ascending sequence number.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub range_deletes: Vec<RangeDelete>,
}

/// Why bytes are not a description that this program can use.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotBodyError {
    /// A field is not valid, or a newer version defines it.
    #[error("snapshot description: {0}")]
    Field(#[from] EditFault),
    /// The checksum does not match.
    #[error(
        "snapshot description: byte {offset}: expected crc32c {expected:08x}, found {found:08x}"
    )]
    Checksum {
        /// Where the checksum is.
        offset: usize,
        /// The computed checksum.
        expected: u32,
        /// The stored checksum.
        found: u32,
    },
    /// The description exceeds the size limit.
    #[error("snapshot description: {bytes} bytes, the limit is {MAX_SNAPSHOT_BODY_BYTES}")]
    TooLarge {
        /// Its length.
        bytes: usize,
    },
    /// Its parts contradict each other.
    #[error("snapshot description: {0}")]
    Contradiction(String),
}

impl SnapshotBody {
    /// The description of `state`.
    #[must_use]
    pub fn of(state: &State) -> Self {
        let sstables = state.tables.values().map(|sstable| TableMeta::clone(sstable));
        Self::with_sstables(state, sstables.collect())
    }

    /// The same without the first and last keys of its sstables.
    #[must_use]
    pub(crate) fn keyless(state: &State) -> Self {
        let sstables = state.tables.values().map(|sstable| TableMeta {
            smallest_key: Vec::new(),
            largest_key: Vec::new(),
            ..**sstable
        });
        Self::with_sstables(state, sstables.collect())
    }

    fn with_sstables(state: &State, sstables: Vec<TableMeta>) -> Self {
        Self {
            applied_index: state.applied.0,
            applied_term: state.applied.1,
            last_seq: state.last_seq,
            oldest_readable: state.oldest_readable,
            tables: sstables,
            range_deletes: state.all_range_deletes().cloned().collect(),
        }
    }

    /// Whether only the sstables themselves know their first and last keys.
    fn is_keyless(&self) -> bool {
        self.tables.first().is_some_and(|sstable| sstable.smallest_key.is_empty())
    }

    /// The oldest format version that can encode this description.
    #[must_use]
    pub fn version(&self) -> u8 {
        let step = if share_a_seq(&self.range_deletes) { SHARED_STEP } else { 0 };
        if self.is_keyless() {
            return KEYLESS_VERSION + step;
        }
        let plain = self.range_deletes.is_empty()
            && self.tables.iter().all(|sstable| sstable.level == 0 && sstable.cleared_to == 0);
        if plain { PLAIN_VERSION } else { FULL_VERSION + step }
    }

    /// Bytes of the stream.
    #[must_use]
    pub fn stream_bytes(&self) -> u64 {
        self.tables.iter().fold(0, |sum, sstable| sum.saturating_add(sstable.bytes))
    }

    /// The bytes of the description.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = SNAPSHOT_MAGIC.to_vec();
        let version = self.version();
        out.extend_from_slice(&[version, 0, 0, 0]);
        for number in [
            self.applied_index.0,
            self.applied_term.0,
            self.last_seq.0,
            self.oldest_readable.0,
            self.stream_bytes(),
        ] {
            out.extend_from_slice(&number.to_be_bytes());
        }
        let sstables = u32::try_from(self.tables.len()).expect("fewer sstables than file numbers");
        out.extend_from_slice(&sstables.to_be_bytes());
        for sstable in &self.tables {
            varint::put_slice(&mut out, &encode_sstable(sstable));
            if version > PLAIN_VERSION {
                out.extend_from_slice(&sstable.cleared_to.to_be_bytes());
            }
        }
        if version > PLAIN_VERSION {
            let count = u32::try_from(self.range_deletes.len()).expect("their number is bounded");
            out.extend_from_slice(&count.to_be_bytes());
            for delete in &self.range_deletes {
                varint::put_slice(&mut out, &encode_range_delete(delete));
            }
        }
        let crc = checksum::crc32c(&out);
        out.extend_from_slice(&crc.to_be_bytes());
        out
    }

    /// Decodes a description, which must fill all of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, SnapshotBodyError> {
        let bad = |offset, expected| SnapshotBodyError::Field(EditFault::Bad { offset, expected });
        if bytes.len() > MAX_SNAPSHOT_BODY_BYTES {
            return Err(SnapshotBodyError::TooLarge { bytes: bytes.len() });
        }
        let (&magic, _) =
            bytes.split_first_chunk().ok_or(bad(bytes.len(), "the magic \"BSNP\""))?;
        if magic != SNAPSHOT_MAGIC {
            return Err(bad(0, "the magic \"BSNP\""));
        }
        let version = match bytes.get(4) {
            Some(&version @ PLAIN_VERSION..=SNAPSHOT_VERSION) => version,
            // Report a newer version first, because it may store its checksum elsewhere.
            Some(&found) => {
                return Err(EditFault::Newer { offset: 4, what: "format version", found }.into());
            }
            None => return Err(bad(4, "a format version")),
        };
        let (content, &crc) =
            bytes.split_last_chunk::<CRC_BYTES>().ok_or(bad(bytes.len(), "a checksum"))?;
        let expected = checksum::crc32c(content);
        let found = u32::from_be_bytes(crc);
        if expected != found {
            return Err(SnapshotBodyError::Checksum { offset: content.len(), expected, found });
        }
        let body = Self::decode_content(version, content)?;
        if body.version() != version {
            return Err(bad(4, "the oldest format version that can encode the rest"));
        }
        body.check()?;
        Ok(body)
    }

    fn decode_content(version: u8, content: &[u8]) -> Result<Self, EditFault> {
        let bad = |offset, expected| EditFault::Bad { offset, expected };
        let mut input = Input { bytes: content, at: 5 };
        if input.take(3, "reserved bytes")? != [0; 3] {
            return Err(bad(5, "three reserved bytes of 0"));
        }
        let (applied_index, applied_term) = input.entry()?;
        let last_seq = input.seq()?;
        let oldest_readable = input.seq()?;
        let stream_at = input.at;
        let stream_bytes = input.u64("the length of the stream")?;
        let is_keyless = [KEYLESS_VERSION, KEYLESS_VERSION + SHARED_STEP].contains(&version);
        let mut tables = Vec::new();
        for _ in 0..input.u32("a number of sstables")? {
            let mut part = input.part("an sstable")?;
            let at = part.at;
            let sstable = decode_sstable(&mut part, !is_keyless)?;
            part.end("the end of the part")?;
            if version == PLAIN_VERSION && sstable.level > 0 {
                let found = sstable.level;
                return Err(EditFault::Newer { offset: at, what: "level", found });
            }
            let cleared_to = if version == PLAIN_VERSION { 0 } else { input.seq()?.0 };
            tables.push(TableMeta { cleared_to, ..sstable });
        }
        let mut range_deletes = Vec::new();
        if version > PLAIN_VERSION {
            for _ in 0..input.u32("a number of range deletes")? {
                let mut part = input.part("a range delete")?;
                range_deletes.push(decode_range_delete(&mut part)?);
                part.end("the end of the part")?;
            }
        }
        input.end("the checksum after the last part")?;

        let body =
            Self { applied_index, applied_term, last_seq, oldest_readable, tables, range_deletes };
        if stream_bytes != body.stream_bytes() {
            return Err(bad(stream_at, "the sum of the sstables' lengths"));
        }
        Ok(body)
    }

    /// Checks that the parts are consistent. Sstables of level 0 follow each other in time, oldest
    /// first: that is the order in which they hide each other's versions, and the installer numbers
    /// them by it. Neighbors may share a sequence number, because rows carry the last one. The
    /// checks of a state also apply.
    fn check(&self) -> Result<(), SnapshotBodyError> {
        let contradiction = |what| Err(SnapshotBodyError::Contradiction(what));
        if self.applied_index == LogIndex::ZERO {
            return contradiction("the snapshot contains no entry, its last index is 0".to_owned());
        }
        let not_newer = |sstable: &TableMeta, before: &TableMeta| {
            contradiction(format!(
                "sstable {:016x} is not newer than sstable {:016x} before it",
                sstable.number, before.number
            ))
        };
        let mut before: Option<&TableMeta> = None;
        let mut newest: Option<&TableMeta> = None;
        for sstable in &self.tables {
            if let Some(before) = before.filter(|before| before.number >= sstable.number) {
                return not_newer(sstable, before);
            }
            before = Some(sstable);
            if sstable.level == 0 {
                if let Some(before) = newest.filter(|b| b.largest_seq > sstable.smallest_seq) {
                    return not_newer(sstable, before);
                }
                newest = Some(sstable);
            }
            if sstable.bytes == 0 || sstable.number >= MAX_FILE_NUMBER {
                return contradiction(format!(
                    "sstable {:016x} has an invalid number or length ({} bytes)",
                    sstable.number, sstable.bytes
                ));
            }
        }
        if let Some(pair) = self.range_deletes.windows(2).find(|pair| pair[0].seq > pair[1].seq) {
            return contradiction(format!(
                "range delete {} follows range delete {}, expected ascending sequence numbers",
                pair[1].seq, pair[0].seq
            ));
        }
        if self.stream_bytes() > MAX_STREAM_BYTES {
            return contradiction(format!(
                "the sstables have {} bytes together, which is over the limit",
                self.stream_bytes()
            ));
        }
        let next_file = before.map_or(1, |last| last.number + 1);
        let mut sstables = self.tables.clone();
        if self.is_keyless() {
            // Without keys, overlaps within a level can only be checked after the files arrive.
            sstables.iter_mut().for_each(|sstable| sstable.level = 0);
        }
        let state = self.state(next_file, sstables);
        state.and_then(|state| state.check_limits()).or_else(contradiction)
    }

    /// Builds the described state, with `sstables` in place of the described ones. An error names
    /// the contradiction.
    pub(super) fn state(&self, next_file: u64, sstables: Vec<TableMeta>) -> Result<State, String> {
        let applied = Some((self.applied_index, self.applied_term));
        let edit = VersionEdit {
            full: true,
            applied,
            last_seq: Some(self.last_seq),
            oldest_readable: Some(self.oldest_readable),
            next_file: Some(next_file),
            installed: applied,
            added: sstables,
            range_deletes: self.range_deletes.clone(),
            ..VersionEdit::default()
        };
        let mut state = State::default();
        state.apply(&edit)?;
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sstable(number: u64, seqs: (u64, u64)) -> TableMeta {
        TableMeta {
            level: 0,
            number,
            bytes: 700 + number,
            entries: seqs.1 - seqs.0 + 1,
            deletes: 1,
            smallest_seq: seqs.0,
            largest_seq: seqs.1,
            smallest_key: b"apple".to_vec(),
            largest_key: b"plum".to_vec(),
            cleared_to: 0,
        }
    }

    fn sample() -> SnapshotBody {
        SnapshotBody {
            applied_index: LogIndex(12),
            applied_term: Term(3),
            last_seq: SequenceNumber(20),
            oldest_readable: SequenceNumber(18),
            tables: vec![sstable(4, (1, 9)), sstable(6, (10, 20))],
            range_deletes: Vec::new(),
        }
    }

    /// One that only version 2 can describe.
    fn compacted() -> SnapshotBody {
        let delete = |seq| RangeDelete { seq, start: b"b".to_vec(), end: Vec::new() };
        SnapshotBody {
            tables: vec![
                TableMeta { level: 6, cleared_to: 7, ..sstable(3, (1, 9)) },
                TableMeta { level: 1, ..sstable(4, (2, 12)) },
                sstable(6, (13, 20)),
            ],
            range_deletes: vec![delete(12), delete(15)],
            ..sample()
        }
    }

    /// The same without the sstables' keys.
    fn keyless() -> SnapshotBody {
        let mut body = compacted();
        for sstable in &mut body.tables {
            sstable.smallest_key.clear();
            sstable.largest_key.clear();
        }
        body
    }

    #[test]
    fn what_is_encoded_is_read_back() {
        let empty = SnapshotBody { tables: Vec::new(), ..sample() };
        for body in [sample(), empty, compacted(), keyless()] {
            assert_eq!(SnapshotBody::decode(&body.encode()), Ok(body));
        }
        assert_eq!([sample(), compacted(), keyless()].map(|body| body.version()), [1, 2, 3]);
        assert_eq!(sample().stream_bytes(), 704 + 706);
    }

    #[test]
    fn every_truncation_and_every_flip_is_refused() {
        for good in [sample().encode(), compacted().encode(), keyless().encode()] {
            truncations_and_flips_are_refused(&good);
        }
    }

    fn truncations_and_flips_are_refused(good: &[u8]) {
        for cut in 0..good.len() {
            assert!(SnapshotBody::decode(&good[..cut]).is_err(), "cut at {cut}");
        }
        for bit in 0..good.len() * 8 {
            let mut bytes = good.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(SnapshotBody::decode(&bytes).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn contradictions_with_a_good_checksum_are_refused() {
        let refused = |change: fn(&mut SnapshotBody)| {
            let mut body = sample();
            change(&mut body);
            SnapshotBody::decode(&body.encode()).unwrap_err().to_string()
        };
        for (change, what) in [
            (
                (|b| b.tables[1].smallest_seq = 8) as fn(&mut SnapshotBody),
                "sstable 0000000000000006 is not newer",
            ),
            (|b| b.tables[1].number = 4, "is not newer"),
            (|b| b.tables.swap(0, 1), "is not newer"),
            (|b| b.tables[0].bytes = 0, "or length (0 bytes)"),
            (|b| b.tables[0].bytes = u64::MAX, "18446744073709551615 bytes together"),
            (|b| b.tables[1].number = u64::MAX, "sstable ffffffffffffffff has an invalid number"),
            (
                |b| b.last_seq = SequenceNumber(19),
                "contains sequence number 20, but the last one is 19",
            ),
            (|b| b.oldest_readable = SequenceNumber(21), "oldest readable sequence number 21"),
            (|b| b.applied_index = LogIndex(0), "contains no entry"),
            (|b| b.applied_index = LogIndex(u64::MAX), "applied index"),
            (|b| b.applied_term = Term(u64::MAX), "applied term"),
            (|b| b.tables[0].entries = 0, "an sstable with entries"),
            (|b| b.tables[0].level = 7, "unknown level 7"),
            (|b| b.tables.iter_mut().for_each(|t| t.level = 2), "of level 2 overlap"),
            (
                |b| b.tables[0].cleared_to = 21,
                "contains sequence number 21, but the last one is 20",
            ),
            (
                |b| {
                    b.range_deletes = compacted().range_deletes;
                    b.range_deletes.reverse();
                },
                "range delete 12 follows range delete 15",
            ),
            (
                |b| {
                    b.range_deletes = compacted().range_deletes;
                    b.last_seq = SequenceNumber(20);
                    b.range_deletes[1].seq = 21;
                },
                "a range delete has sequence number 21",
            ),
        ] {
            let text = refused(change);
            assert!(text.contains(what), "{text:?} does not say {what:?}");
        }
        // A level in version 1, keys in version 3, and newer versions for what version 1 can say.
        let spelled = |body: &SnapshotBody, version| {
            let mut bytes = body.encode();
            bytes[4] = version;
            let end = bytes.len() - CRC_BYTES;
            let crc = checksum::crc32c(&bytes[..end]);
            bytes[end..].copy_from_slice(&crc.to_be_bytes());
            SnapshotBody::decode(&bytes).unwrap_err().to_string()
        };
        assert!(spelled(&compacted(), 1).contains("unknown level 6"));
        let empty = SnapshotBody { tables: Vec::new(), ..sample() };
        assert!(spelled(&empty, 2).contains("expected a number of range deletes"));
        assert!(spelled(&compacted(), 3).contains("expected a key of no bytes"));
        assert!(spelled(&keyless(), 2).contains("expected a key within the limits"));
        assert!(spelled(&empty, 6).contains("unknown format version 6"));
    }

    proptest! {
        #[test]
        fn decoding_anything_never_panics(
            bytes in prop::collection::vec(any::<u8>(), 0..200),
            head in any::<bool>(),
        ) {
            let mut bytes = bytes;
            if head && bytes.len() >= 12 {
                bytes[..8].copy_from_slice(b"BSNP\x01\0\0\0");
                bytes[4] += bytes[8] % 3;
                let end = bytes.len() - CRC_BYTES;
                let crc = checksum::crc32c(&bytes[..end]);
                bytes[end..].copy_from_slice(&crc.to_be_bytes());
            }
            if let Ok(body) = SnapshotBody::decode(&bytes) {
                prop_assert_eq!(body.encode(), bytes);
            }
        }
    }
}
