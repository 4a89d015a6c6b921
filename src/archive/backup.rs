//! A backup: one file with the data of each region.
//!
//! ```text
//!  with the history   TABLES head │ the sstables, as they are │ SUM │ … │ END
//!  without it         LIVE head │ KEYS │ KEYS │ … │ an empty KEYS │ … │ END
//! ```
//!
//! Both the writer and the reader work in one pass, so a backup can pass through a pipe.
//!
//! Invariants:
//! - Nothing is inserted between the bytes of the sstables. So an unchanged sstable has the same
//!   bytes in two backups, wherever it begins.
//! - Region 1 is first. END is written only after regions that cover all keys.

use crate::record::{END, FileError, RecordReader, RecordWriter};
use beachdb_base::archive::{Fingerprint, take_numbers};
use beachdb_base::backup::{BackupRead, LiveKey, PART_BYTES, RegionHead};
use beachdb_base::hash::key_hash;
use beachdb_base::region::KeyRange;
use beachdb_base::{ClusterUid, LogIndex, RegionId, checksum};
use std::io::{self, Read, Write};

/// The first bytes of every backup. The format version follows.
pub const MAGIC: &[u8] = b"beachdb-backup";
const VERSION: u16 = 4;

/// The head of a region, and a part of its sstables, in format 1.
const REGION: u8 = 1;
const DATA: u8 = 2;
const TABLES: u8 = 4;
const SUM: u8 = 5;
const LIVE: u8 = 6;
const KEYS: u8 = 7;

/// The average length of the keys in one record.
const KEYS_BYTES: u64 = 64 << 10;

/// Where and when the data of a region was copied.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Origin {
    /// The uid of the region's cluster.
    pub uid: ClusterUid,
    /// In milliseconds since 1970.
    pub unix_ms: u64,
    /// Of the log up to the data's last entry. Only the base of an archive has one.
    pub fingerprint: Fingerprint,
}

/// The description of one region in a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Section {
    /// What the node has reported.
    pub head: RegionHead,
    /// Format 1 has none.
    pub origin: Option<Origin>,
    /// Whether the region has sstables, or only the current version of each key.
    pub has_history: bool,
}

/// What is left of the current region.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rest {
    Nothing,
    /// `sum` is the checksum of the `done` bytes.
    Tables {
        done: u64,
        total: u64,
        sum: u32,
    },
    Keys,
}

/// Checks that the regions differ, begin with the first one, and cover each key exactly once.
fn check_coverage(regions: &mut [(RegionId, KeyRange)]) -> Result<(), FileError> {
    let begins =
        regions.first().is_some_and(|(id, it)| *id == RegionId::FIRST && it.start.is_empty());
    regions.sort_by_key(|(id, _)| *id);
    let are_distinct = regions.array_windows().all(|[one, next]| one.0 != next.0);
    regions.sort_by(|one, other| one.1.start.cmp(&other.1.start));
    let meet = regions
        .array_windows()
        .all(|[(_, one), (_, next)]| !one.end.is_empty() && one.end == next.start);
    let ends = regions.last().is_some_and(|(_, range)| range.end.is_empty());
    if begins && are_distinct && meet && ends { Ok(()) } else { Err(FileError::Coverage) }
}

/// Writes a backup from the replies to [`BackupRead`]s.
#[derive(Debug)]
pub struct BackupWriter<W> {
    records: RecordWriter<W>,
    regions: Vec<(RegionId, KeyRange)>,
    rest: Rest,
    /// The keys for the next record.
    keys: Vec<u8>,
}

impl<W: Write> BackupWriter<W> {
    /// Begins a backup.
    pub fn new(output: W) -> io::Result<Self> {
        let records = RecordWriter::new(output, MAGIC, VERSION)?;
        Ok(Self { records, regions: Vec::new(), rest: Rest::Nothing, keys: Vec::new() })
    }

    /// Begins a region. The previous one must be complete.
    pub fn begin_region(
        &mut self,
        head: &RegionHead,
        origin: Origin,
        has_history: bool,
    ) -> io::Result<()> {
        assert_eq!(self.rest, Rest::Nothing, "the previous region is incomplete");
        let Origin { uid, unix_ms, fingerprint } = origin;
        let origin = [uid.0, unix_ms, fingerprint.origin.0, fingerprint.sum].map(u64::to_be_bytes);
        let kind = if has_history { TABLES } else { LIVE };
        self.records.add(kind, &[origin.concat(), head.encode()].concat())?;
        self.regions.push((head.region, head.range.clone()));

        self.rest = match has_history {
            true => Rest::Tables { done: 0, total: head.bytes, sum: 0 },
            false => Rest::Keys,
        };
        self.end_tables()
    }

    /// The next request for the region; `None` if the region is complete.
    #[must_use]
    pub const fn next_read(&self) -> Option<BackupRead> {
        match self.rest {
            Rest::Nothing => None,
            Rest::Tables { done, .. } => Some(BackupRead::Part(done)),
            Rest::Keys => Some(BackupRead::NextKeys),
        }
    }

    /// Adds the reply to the [next request](Self::next_read). An invalid reply is an error.
    pub fn add(&mut self, reply: &[u8]) -> io::Result<()> {
        let Rest::Tables { done, total, sum } = &mut self.rest else { return self.add_keys(reply) };
        let expected = (*total - *done).min(PART_BYTES as u64);
        if reply.len() as u64 != expected {
            let why = format!("a reply has {} bytes instead of {expected}", reply.len());
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }

        *done += expected;
        *sum = checksum::extend(*sum, reply);
        self.records.output.write_all(reply)?;
        self.end_tables()
    }

    fn end_tables(&mut self) -> io::Result<()> {
        if let Rest::Tables { done, total, sum } = self.rest
            && done == total
        {
            self.rest = Rest::Nothing;
            self.records.add(SUM, &sum.to_be_bytes())?;
        }
        Ok(())
    }

    fn add_keys(&mut self, mut reply: &[u8]) -> io::Result<()> {
        assert_eq!(self.rest, Rest::Keys, "the region is complete");
        if reply.is_empty() {
            self.rest = Rest::Nothing;
            self.write_keys()?;
            return self.records.add_compressed(KEYS, &[]);
        }

        while !reply.is_empty() {
            let before = reply;
            let Some(live) = LiveKey::take(&mut reply) else {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "a reply has invalid keys"));
            };
            let encoded = &before[..before.len() - reply.len()];
            self.keys.extend_from_slice(encoded);

            // The key itself decides whether a record ends, so a new key changes only one record.
            let ends = key_hash(live.key) % KEYS_BYTES < encoded.len() as u64;
            if ends || self.keys.len() as u64 >= 16 * KEYS_BYTES {
                self.write_keys()?;
            }
        }
        Ok(())
    }

    fn write_keys(&mut self) -> io::Result<()> {
        if !self.keys.is_empty() {
            self.records.add_compressed(KEYS, &self.keys)?;
            self.keys.clear();
        }
        Ok(())
    }

    /// Ends the backup, and returns the flushed output. The last region must be complete.
    pub fn finish(mut self) -> Result<W, FileError> {
        assert_eq!(self.rest, Rest::Nothing, "the last region is incomplete");
        check_coverage(&mut self.regions)?;
        Ok(self.records.finish()?)
    }
}

/// Reads a backup of any format. Its contents are certain only after the last region.
#[derive(Debug)]
pub struct BackupReader<R> {
    records: RecordReader<R>,
    regions: Vec<(RegionId, KeyRange)>,
    rest: Rest,
    /// In format 1: the unread bytes at the end of the last DATA record.
    unread: usize,
}

impl<R: Read> BackupReader<R> {
    /// Reads the description of region 1.
    pub fn open(input: R) -> Result<(Self, Section), FileError> {
        let mut records = RecordReader::open(input, MAGIC, VERSION)?;
        records.is_chained = records.version == 1;
        let mut reader = Self { records, regions: Vec::new(), rest: Rest::Nothing, unread: 0 };
        let first = reader.next_region()?.filter(|first| first.head.region == RegionId::FIRST);
        Ok((reader, first.ok_or(FileError::Coverage)?))
    }

    /// Reads and checks the whole file. Returns its regions.
    pub fn check(input: R) -> Result<Vec<Section>, FileError> {
        let (mut reader, first) = Self::open(input)?;
        let mut sections = vec![first];
        while let Some(section) = reader.next_region()? {
            sections.push(section);
        }
        Ok(sections)
    }

    /// Checks the rest of this region, and begins the next one. After the last one, it checks the
    /// whole file, and returns `None`.
    pub fn next_region(&mut self) -> Result<Option<Section>, FileError> {
        self.end_region()?;
        let kind = self.records.next()?;
        if kind == END {
            return check_coverage(&mut self.regions).map(|()| None);
        }

        let mut payload = &self.records.payload[..];
        let origin = match (kind, self.records.is_chained) {
            (REGION, true) => None,
            (TABLES | LIVE, false) if let Some([uid, unix_ms]) = take_numbers(&mut payload) => {
                let numbers = match self.records.version {
                    2 => Some([0, 0]),
                    3 => take_numbers(&mut payload).map(|[_unused]| [0, 0]),
                    _ => take_numbers(&mut payload),
                };
                let [origin, sum] = numbers.ok_or(self.records.damaged("a fingerprint"))?;
                let fingerprint = Fingerprint { origin: LogIndex(origin), sum };
                Some(Origin { uid: ClusterUid(uid), unix_ms, fingerprint })
            }
            _ => return Err(self.records.damaged("a region or the end")),
        };
        let head = RegionHead::decode(payload).ok_or(self.records.damaged("a valid region"))?;
        self.regions.push((head.region, head.range.clone()));

        let has_history = kind != LIVE;
        self.rest = match has_history {
            true => Rest::Tables { done: 0, total: head.bytes, sum: 0 },
            false => Rest::Keys,
        };
        Ok(Some(Section { head, origin, has_history }))
    }

    /// Reads the rest of this region, and checks all of its bytes.
    pub fn end_region(&mut self) -> Result<(), FileError> {
        while self.rest == Rest::Keys {
            self.next_keys()?;
        }

        let mut buffer = Vec::new();
        while let Rest::Tables { done, total, sum } = self.rest {
            if done < total {
                buffer.resize((total - done).min(PART_BYTES as u64) as usize, 0);
                self.read_tables(&mut buffer)?;
                continue;
            }

            self.rest = Rest::Nothing;
            let is_right = match self.records.is_chained {
                true => self.unread == 0,
                false => self.records.next()? == SUM && self.records.payload == sum.to_be_bytes(),
            };
            if !is_right {
                return Err(self.records.damaged("the checksum of the sstables before this byte"));
            }
        }
        Ok(())
    }

    /// Fills `bytes` with the next bytes of the region's sstables.
    pub fn read_tables(&mut self, mut bytes: &mut [u8]) -> Result<(), FileError> {
        let Rest::Tables { done, total, sum } = &mut self.rest else {
            panic!("it has no sstables")
        };
        *done += bytes.len() as u64;
        assert!(done <= total, "a read beyond the sstables");
        if !self.records.is_chained {
            self.records.read_raw(bytes)?;
            *sum = checksum::extend(*sum, bytes);
            return Ok(());
        }

        while !bytes.is_empty() {
            if self.unread == 0 {
                if self.records.next()? != DATA {
                    return Err(self.records.damaged("the next part of the region"));
                }
                self.unread = self.records.payload.len();
            }
            let payload = &self.records.payload;
            let len = bytes.write(&payload[payload.len() - self.unread..])?;
            self.unread -= len;
        }
        Ok(())
    }

    /// The next [`LiveKey`]s of a region without the history; `None` after the last one.
    pub fn next_keys(&mut self) -> Result<Option<Vec<u8>>, FileError> {
        assert_eq!(self.rest, Rest::Keys, "it has no keys");
        if self.records.next()? != KEYS {
            return Err(self.records.damaged("the next keys of the region"));
        }
        let keys = self.records.decompressed()?;
        if keys.is_empty() {
            self.rest = Rest::Nothing;
            return Ok(None);
        }
        Ok(Some(keys))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{ORIGIN, head};
    use beachdb_base::{KeyVersion, SequenceNumber};
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn data(head: &RegionHead) -> Vec<u8> {
        (0..head.bytes).map(|at| (at % 251 + head.region.0) as u8).collect()
    }

    fn write(heads: &[RegionHead]) -> Result<Vec<u8>, FileError> {
        let mut writer = BackupWriter::new(Vec::new())?;
        for head in heads {
            writer.begin_region(head, ORIGIN, true)?;
            data(head).chunks(PART_BYTES).try_for_each(|part| writer.add(part))?;
        }
        writer.finish()
    }

    /// A backup without the history, and its keys.
    fn write_keys(numbers: impl Iterator<Item = u64>) -> (Vec<u8>, Vec<u8>) {
        let mut writer = BackupWriter::new(Vec::new()).unwrap();
        writer.begin_region(&head(1, "", "", 0), ORIGIN, false).unwrap();
        let mut all = Vec::new();
        for number in numbers {
            let (key, start) = (number.to_be_bytes(), all.len());
            let value = [key_hash(&key).to_be_bytes(); 100].concat();
            let version = KeyVersion::first(SequenceNumber(5));
            LiveKey { key: &key, version, is_of_txn: false, value: &value }.encode(&mut all);
            writer.add(&all[start..]).unwrap();
        }
        writer.add(&[]).unwrap();
        (writer.finish().unwrap(), all)
    }

    #[test]
    fn regions_return_their_bytes() {
        for bytes in [0, 1, PART_BYTES, 2 * PART_BYTES + 5] {
            let heads = [head(1, "", "m", 9), head(2, "m", "", bytes)];
            let file = write(&heads).unwrap();
            let (mut reader, first) = BackupReader::open(&file[..]).unwrap();
            assert_eq!((&first.head, first.origin), (&heads[0], Some(ORIGIN)));
            assert_eq!(reader.next_region().unwrap().unwrap().head, heads[1]);

            let mut read = vec![0; bytes];
            read.chunks_mut(100_000).for_each(|part| reader.read_tables(part).unwrap());
            assert!(read == data(&heads[1]), "{bytes} bytes");
            assert_eq!(reader.next_region().unwrap(), None);
        }
    }

    #[test]
    fn sstables_are_stored_in_one_run() {
        let heads = [head(1, "", "", 2 * PART_BYTES + 5)];
        let (file, data) = (write(&heads).unwrap(), data(&heads[0]));
        assert!(file.windows(data.len()).any(|run| run == data));
    }

    #[test]
    fn new_key_changes_one_record() {
        let records = |(file, all): (Vec<u8>, Vec<u8>)| {
            let (mut reader, _) = BackupReader::open(&file[..]).unwrap();
            let records = Vec::from_iter(std::iter::from_fn(|| reader.next_keys().unwrap()));
            assert!(records.concat() == all && reader.next_region().unwrap().is_none());
            BTreeSet::from_iter(records)
        };
        let (before, after) = (records(write_keys(1..2_000)), records(write_keys(0..2_000)));
        assert!(before.len() > 10);
        assert_eq!(after.difference(&before).count(), 1);
    }

    #[test]
    fn regions_must_cover_all_keys() {
        for heads in [
            &[][..],
            &[head(1, "", "m", 1)],
            &[head(2, "", "", 1)],
            &[head(1, "", "", 1), head(2, "m", "", 1)],
            &[head(1, "", "k", 1), head(2, "m", "", 1)],
            &[head(1, "", "m", 1), head(1, "m", "", 1)],
            &[head(2, "m", "", 1), head(1, "", "m", 1)],
        ] {
            assert!(matches!(write(heads), Err(FileError::Coverage)), "{heads:?}");
        }
    }

    #[test]
    fn no_prefix_looks_complete() {
        let tables = write(&[head(1, "", "m", 30), head(2, "m", "", 30)]).unwrap();
        for file in [tables, write_keys(0..3).0] {
            for len in 0..file.len() {
                let read = BackupReader::check(&file[..len]);
                assert!(matches!(read, Err(FileError::Truncated)), "{len}");
            }
            assert!(BackupReader::check(&[&file[..], &[0]].concat()[..]).is_err());
        }
    }

    #[test]
    fn dropped_record_is_found() {
        let file = write_keys(0..500).0;
        let mut records = RecordReader::open(&file[..], MAGIC, VERSION).unwrap();
        let mut next_len = || records.next().map(|_| 9 + records.payload.len()).unwrap();
        let start = MAGIC.len() + 2 + next_len();
        let shorter = [&file[..start], &file[start + next_len()..]].concat();
        let why = BackupReader::check(&shorter[..]).unwrap_err().to_string();
        assert!(why.contains("an end that matches"), "{why}");
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn any_changed_byte_is_found(bytes in 0..500_usize, at: usize, mask in 1..=u8::MAX) {
            for mut file in [write(&[head(1, "", "", bytes)]).unwrap(), write_keys(0..3).0] {
                let at = at % file.len();
                file[at] ^= mask;
                prop_assert!(BackupReader::check(&file[..]).is_err());
            }
        }
    }
}
