//! [`MovedKeys`]: the file in which a parent's recovery lists the child's keys that need
//! [new numbers](super::renumber). Normative: `proto-spec/regions.md`.
//!
//! A leader of version 0.2.0 can propose a split directly after uncommitted writes. The child gets
//! these writes in its tables, so its own log does not show them.
//!
//! ```text
//!  recover the parent ─▶ regions/n/MOVED ─▶ the split creates n ─▶ recover n
//! ```

use crate::replica::disk::region_dirs::{child_term, further_region, region_dir};
use crate::{RecoverError, identity};
use beachdb_base::checksum::crc32c;
use beachdb_base::{LogIndex, RegionId, SequenceNumber, Term, varint};
use beachdb_env::{Disk, IoResult, OpenMode};
use beachdb_raft::LogView;
use std::path::Path;

pub(crate) const NAME: &str = "MOVED";
const VERSION: u8 = 1;

/// The keys of uncommitted writes that one split moves to its child.
pub(super) struct MovedKeys {
    /// The split's entry in the parent's log.
    pub split: (LogIndex, Term),
    pub keys: Vec<MovedKey>,
}

/// A key as the child inherits it.
pub(super) struct MovedKey {
    pub seq: SequenceNumber,
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

impl MovedKeys {
    /// Writes the file for `child`, durably. A crash may tear it, but the parent cannot start until
    /// another run of its recovery has written it again. Blocks.
    pub fn write(&self, disk: &dyn Disk, parent_dir: &Path, child: RegionId) -> IoResult<()> {
        // The path of a data directory may resemble that of a region.
        let dir = match further_region(parent_dir) {
            Some((root, _)) if disk.exists(&root.join(identity::NAME))? => region_dir(&root, child),
            _ => region_dir(parent_dir, child),
        };
        // If the child exists, the split was committed before this recovery.
        if self.keys.is_empty() || disk.exists(&dir.join(identity::NAME))? {
            return Ok(());
        }

        disk.create_dir_all(&dir)?;
        Self::remove(disk, &dir)?;
        let file = disk.open(&dir.join(NAME), OpenMode::CreateNew)?;
        file.write_at(0, &self.encode())?;
        file.sync_data()?;
        disk.sync_dir(&dir)
    }

    /// The keys that the region in `dir`, with this `log`, has inherited. Blocks.
    pub fn read(
        disk: &dyn Disk,
        dir: &Path,
        log: &impl LogView,
    ) -> Result<Vec<MovedKey>, RecoverError> {
        let path = dir.join(NAME);
        if !disk.exists(&path)? {
            return Ok(Vec::new());
        }

        let file = disk.open(&path, OpenMode::Read)?;
        let mut bytes = vec![0; file.len()? as usize];
        file.read_exact_at(0, &mut bytes)?;
        let Some(Self { split: (index, term), keys }) = Self::decode(&bytes) else {
            let problem = format!(
                "the file {NAME} is damaged, or is from a newer version. To continue, remove it. \
                 The keys that were written just before the split then keep their old sequence \
                 numbers, so clients must read them again before a conditional write"
            );
            return Err(RecoverError::NoData { dir: dir.into(), problem });
        };

        // A snapshot or a restore may have replaced the child's state. The same numbers can then
        // belong to other values, which must not be overwritten. Until the child has a leader, its
        // second entry is the last one, so the log always knows its term.
        let is_from_split = log.term(index.next()) == Some(child_term(term));
        Ok(if is_from_split { keys } else { Vec::new() })
    }

    /// Removes the file from `dir`, if it exists. Blocks.
    pub fn remove(disk: &dyn Disk, dir: &Path) -> IoResult<()> {
        let path = dir.join(NAME);
        if disk.exists(&path)? { disk.remove(&path) } else { Ok(()) }
    }

    fn encode(&self) -> Vec<u8> {
        let (index, term) = self.split;
        let mut out = vec![VERSION];
        varint::put_u64(&mut out, index.0);
        varint::put_u64(&mut out, term.0);
        for MovedKey { seq, key, value } in &self.keys {
            varint::put_u64(&mut out, seq.0);
            varint::put_slice(&mut out, key);
            varint::put_slice(&mut out, value);
        }
        out.extend(crc32c(&out).to_be_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (content, checksum) = bytes.split_last_chunk()?;
        if crc32c(content) != u32::from_be_bytes(*checksum) {
            return None;
        }

        let rest = &mut content.strip_prefix(&[VERSION])?;
        let split = (LogIndex(take_number(rest)?), Term(take_number(rest)?));
        let mut keys = Vec::new();
        while !rest.is_empty() {
            let seq = SequenceNumber(take_number(rest)?);
            keys.push(MovedKey { seq, key: take_bytes(rest)?, value: take_bytes(rest)? });
        }
        Some(Self { split, keys })
    }
}

fn take_number(rest: &mut &[u8]) -> Option<u64> {
    let (number, len) = varint::get_u64(rest)?;
    *rest = &rest[len..];
    Some(number)
}

fn take_bytes(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let len = usize::try_from(take_number(rest)?).ok()?;
    rest.split_off(..len).map(<[u8]>::to_vec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_sample_opens() {
        let sample = include_bytes!("../../../tests/released/MOVED-1");
        let moved = MovedKeys::decode(sample).unwrap();
        assert_eq!(moved.split, (LogIndex(300), Term(2)));
        assert_eq!(moved.keys.len(), 5);
        for (n, MovedKey { seq, key, value }) in (0..).zip(moved.keys) {
            assert_eq!((seq.0, key, value), (200 + n, format!("tail{n}").into(), "tail".into()));
        }
    }
}
