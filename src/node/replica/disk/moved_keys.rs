//! [`MovedKeys`]: the file in which a parent's recovery lists the child's keys that need
//! new numbers. Normative: `proto-spec/regions.md`.
//!
//! A leader of version 0.2.0 can propose a split directly after uncommitted writes. The child gets
//! these writes in its tables, so its own log does not show them.
//!
//! ```text
//!  recover the parent ─▶ its MOVED-n ─▶ split ─▶ regions/n/MOVED ─▶ recover n
//! ```
//!
//! Only the running node can find the child's directory. A recovery may reach the parent's
//! directory through a link or a mount, so it writes nothing outside of it.

use super::files;
use super::region_dirs::{child_term, region_dir};
use crate::identity;
use beachdb_base::checksum::crc32c;
use beachdb_base::{LogIndex, RegionId, SequenceNumber, Term, varint};
use beachdb_env::{Disk, IoError, IoResult, OpenMode};
use beachdb_raft::LogView;
use std::io;
use std::path::{Path, PathBuf};

pub(crate) const NAME: &str = "MOVED";
const VERSION: u8 = 1;

/// The keys of uncommitted writes that one split moves to its child.
pub(crate) struct MovedKeys {
    /// The split's entry in the parent's log.
    pub split: (LogIndex, Term),
    pub keys: Vec<MovedKey>,
}

/// A key as the child inherits it.
pub(crate) struct MovedKey {
    pub seq: SequenceNumber,
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

impl MovedKeys {
    /// Writes the file for `child`, durably. A crash may tear it, but the parent cannot start until
    /// another run of its recovery has written it again. Blocks.
    pub fn write(&self, disk: &dyn Disk, parent_dir: &Path, child: RegionId) -> IoResult<()> {
        if self.keys.is_empty() {
            return Ok(());
        }
        files::write(disk, &path_in_parent(parent_dir, child), &self.encode())?;
        disk.sync_dir(parent_dir)
    }

    /// Moves the parent's `MOVED-n`, if any, to the child's directory below `root`. A split calls
    /// this before it creates the child, and again after a crash. Blocks.
    pub fn hand_over(
        disk: &dyn Disk,
        parent_dir: &Path,
        root: &Path,
        child: RegionId,
    ) -> IoResult<()> {
        let source = path_in_parent(parent_dir, child);
        if !disk.exists(&source)? {
            return Ok(());
        }

        // If the child exists, the split was committed before the recovery.
        let dir = region_dir(root, child);
        if !disk.exists(&dir.join(identity::NAME))? {
            disk.create_dir_all(&dir)?;
            files::write(disk, &dir.join(NAME), &read_file(disk, &source)?)?;
            disk.sync_dir(&dir)?;
        }

        disk.remove(&source)?;
        disk.sync_dir(parent_dir)
    }

    /// The keys that the region in `dir`, with this `log`, has inherited. A damaged file is an
    /// error. Blocks.
    pub fn read(disk: &dyn Disk, dir: &Path, log: &impl LogView) -> IoResult<Vec<MovedKey>> {
        let path = dir.join(NAME);
        if !disk.exists(&path)? {
            return Ok(Vec::new());
        }
        let bytes = read_file(disk, &path)?;
        let Some(Self { split: (index, term), keys }) = Self::decode(&bytes) else {
            let problem = "the file MOVED is damaged, or is from a newer version";
            let source = io::Error::new(io::ErrorKind::InvalidData, problem);
            return Err(with_remedy(IoError { op: "read", path, offset: None, source }));
        };

        // A snapshot or a restore may have replaced the child's state. The same numbers can then
        // belong to other values, which must not be overwritten. Until the child has a leader, its
        // second entry is the last one, so the log always knows its term.
        let is_from_split = log.term(index.next()) == Some(child_term(term));
        Ok(if is_from_split { keys } else { Vec::new() })
    }

    /// Removes the file from `dir`, if it exists. Blocks.
    pub fn remove(disk: &dyn Disk, dir: &Path) -> IoResult<()> {
        files::remove_if_present(disk, &dir.join(NAME))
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

/// Whether `name` is `MOVED` or `MOVED-n`.
pub(crate) fn is_name(name: &str) -> bool {
    let is_in_parent = |(stem, child): (&str, &str)| stem == NAME && child.parse::<u64>().is_ok();
    name == NAME || name.split_once('-').is_some_and(is_in_parent)
}

fn path_in_parent(parent_dir: &Path, child: RegionId) -> PathBuf {
    parent_dir.join(format!("{NAME}-{child}"))
}

fn read_file(disk: &dyn Disk, path: &Path) -> IoResult<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; file.len()? as usize];
    file.read_exact_at(0, &mut bytes).map_err(with_remedy)?;
    Ok(bytes)
}

/// No other copy of the file exists, so only the operator can decide to continue without it.
fn with_remedy(error: IoError) -> IoError {
    let text = format!(
        "{}. If this persists, remove the file. Keys from just before the split will keep their \
         old sequence numbers. Clients must read them again before a conditional write",
        error.source
    );
    IoError { source: io::Error::new(error.kind(), text), ..error }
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
        let sample = include_bytes!("../../../../tests/released/MOVED-1");
        let moved = MovedKeys::decode(sample).unwrap();
        assert_eq!(moved.split, (LogIndex(300), Term(2)));
        assert_eq!(moved.keys.len(), 5);
        for (n, MovedKey { seq, key, value }) in (0..).zip(moved.keys) {
            assert_eq!((seq.0, key, value), (200 + n, format!("tail{n}").into(), "tail".into()));
        }
    }
}
