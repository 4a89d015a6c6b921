//! The requests that download a backup, and their replies. The crate `archive` writes the file.
//!
//! Layout: `proto-spec/backup.md`.

use crate::batch::RESERVED_KEY_PREFIX;
use crate::reader::Reader;
use crate::region::KeyRange;
use crate::{KeyVersion, LeaseId, LogIndex, Membership, RegionId, SequenceNumber, varint};

/// The length of each part of a region's sstables, except for the last one.
pub const PART_BYTES: usize = 256 << 10;

/// A step of the download of one region. It is sent as a GET of a reserved key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackupRead {
    /// The node pins its sstables for this connection. The value is a [`RegionHead`].
    Begin,
    /// The same for the base of an archive. A [`Position`](crate::archive::Position) precedes the
    /// head.
    BeginBase,
    /// The value is the part of the sstables at this offset.
    Part(u64),
    /// Like `Begin`, but the backup omits the history. The head describes no sstables.
    BeginKeys,
    /// The value has the next [`LiveKey`]s. It is empty after the last one.
    NextKeys,
}

impl BackupRead {
    const NAME: &[u8] = b"backup";

    /// The key of its GET.
    #[must_use]
    pub fn key(self) -> Vec<u8> {
        let mut key = [RESERVED_KEY_PREFIX, Self::NAME].concat();
        match self {
            Self::Begin => {}
            Self::BeginBase => key.push(b'b'),
            Self::Part(offset) => key.extend(offset.to_be_bytes()),
            Self::BeginKeys => key.push(b'k'),
            Self::NextKeys => key.push(b'n'),
        }
        key
    }

    /// `None` for any other key.
    #[must_use]
    #[inline]
    pub fn of_key(key: &[u8]) -> Option<Self> {
        match key.strip_prefix(RESERVED_KEY_PREFIX)?.strip_prefix(Self::NAME)? {
            [] => Some(Self::Begin),
            [b'b'] => Some(Self::BeginBase),
            [b'k'] => Some(Self::BeginKeys),
            [b'n'] => Some(Self::NextKeys),
            offset => Some(Self::Part(u64::from_be_bytes(offset.try_into().ok()?))),
        }
    }

    /// Whether it begins a download.
    #[must_use]
    pub const fn begins(self) -> bool {
        matches!(self, Self::Begin | Self::BeginBase | Self::BeginKeys)
    }
}

/// The description of one region in a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionHead {
    /// The region.
    pub region: RegionId,
    /// Its keys.
    pub range: KeyRange,
    /// The name of its cluster.
    pub cluster_id: String,
    /// The last sequence number in its sstables.
    pub last_seq: SequenceNumber,
    /// The total length of its sstables.
    pub bytes: u64,
    /// Its members, and the entry that set them.
    pub members: (LogIndex, Membership),
    /// The list of its sstables, as in a snapshot.
    pub description: Vec<u8>,
}

impl RegionHead {
    /// Its bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let numbers = [self.region.0, self.last_seq.0, self.bytes, self.members.0.0];
        let mut out = numbers.map(u64::to_be_bytes).concat();
        let KeyRange { start, end } = &self.range;
        let members = self.members.1.encode();
        for field in [&start[..], end, self.cluster_id.as_bytes(), &members, &self.description] {
            out.extend((field.len() as u32).to_be_bytes());
            out.extend(field);
        }
        out
    }

    /// `None` if the bytes are not a head.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut r = Reader::new(bytes);
        let mut number = || Some(u64::from_be_bytes(r.take(8).ok()?.try_into().ok()?));
        let [region, last_seq, bytes, members_at] = [number()?, number()?, number()?, number()?];
        let mut field = || {
            let len = u32::from_be_bytes(r.take(4).ok()?.try_into().ok()?);
            Some(r.take(len as usize).ok()?.to_vec())
        };
        let head = Self {
            region: Some(RegionId(region)).filter(|region| region.is_valid())?,
            last_seq: SequenceNumber(last_seq),
            bytes,
            range: KeyRange { start: field()?, end: field()? },
            cluster_id: String::from_utf8(field()?).ok()?,
            members: (LogIndex(members_at), Membership::decode(&field()?).ok()?),
            description: field()?,
        };
        (r.remaining() == 0).then_some(head)
    }
}

/// The current version of a key, or a row under the reserved prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LiveKey<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Its revisions and its lease.
    pub version: KeyVersion,
    /// Whether a transaction has written it.
    pub is_of_txn: bool,
    /// Its value.
    pub value: &'a [u8],
}

impl<'a> LiveKey<'a> {
    /// Appends its bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let KeyVersion { version, created, modified, lease } = self.version;
        varint::put_slice(out, self.key);
        for number in [version, created.0, modified.0, lease.0] {
            varint::put_u64(out, number);
        }
        out.push(self.is_of_txn.into());
        varint::put_slice(out, self.value);
    }

    /// Takes the first key from `bytes`; `None` if they do not begin with a valid one.
    pub fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let mut r = Reader::new(bytes);
        let key = r.slice(|_| Ok(())).ok().filter(|key| !key.is_empty())?;
        let version = KeyVersion {
            version: r.number().ok()?,
            created: SequenceNumber(r.number().ok()?),
            modified: SequenceNumber(r.number().ok()?),
            lease: LeaseId(r.number().ok()?),
        };
        if version.created > version.modified {
            return None;
        }
        let is_of_txn = bool::try_from(r.byte().ok()?).ok()?;
        let value = r.slice(|_| Ok(())).ok()?;

        *bytes = &bytes[r.offset()..];
        Some(Self { key, version, is_of_txn, value })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_round_trip_as_keys() {
        use BackupRead::{Begin, BeginBase, BeginKeys, NextKeys, Part};
        for read in [Begin, BeginBase, Part(1 << 40), BeginKeys, NextKeys] {
            assert_eq!(BackupRead::of_key(&read.key()), Some(read));
        }
        assert_eq!(BackupRead::of_key(b"backup"), None);
    }

    #[test]
    fn live_key_needs_all_of_its_bytes() {
        let version = KeyVersion { lease: LeaseId(9), ..KeyVersion::first(SequenceNumber(300)) };
        let key = LiveKey { key: b"tide", version, is_of_txn: true, value: b"low" };
        let mut bytes = Vec::new();
        key.encode(&mut bytes);

        let mut rest = &bytes[..];
        assert_eq!((LiveKey::take(&mut rest), rest.len()), (Some(key), 0));
        assert!((0..bytes.len()).all(|len| LiveKey::take(&mut &bytes[..len]).is_none()));
    }
}
