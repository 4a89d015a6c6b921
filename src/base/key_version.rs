//! [`KeyVersion`]: how often a key was put since it was last deleted, and by which operations.
//!
//! A transaction reads the key, and adds 1 to its version. A plain put reads nothing, so its
//! version is its own sequence number. No version exceeds the sequence number of its put. A plain
//! put therefore raises the version, and a compare with any earlier one fails.
//!
//! Both store a header before the value, and the kind of the entry is
//! [`Versioned`](crate::internal_key::ValueKind::Versioned). A value without a header has version
//! 1: a row, a key of an embedded `Db`, or a plain put from before this rule began. Layout:
//! `proto-spec/sstable.md`, *Versioned puts*.
//!
//! The *position* orders the changes of one transaction for watches. It is 0 for all of them if the
//! transaction changes its keys in ascending order. A tombstone stores a position other than 0 in
//! place of a value. Zeros at the end of the fields are left out, from the lease on.
//!
//! A reader skips fields that it does not know, so later versions can add some.

use super::internal_key::{ValueKind, unpack_trailer};
use super::varint;
use super::{LeaseId, SequenceNumber};

/// A key's version, its lease, and the sequence numbers of its creation and its last put.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyVersion {
    /// The number of puts since the key was last deleted; from 1. A plain put skips to its own
    /// sequence number.
    pub version: u64,
    /// The sequence number of the first of these puts.
    pub created: SequenceNumber,
    /// The sequence number of the last of these puts.
    pub modified: SequenceNumber,
    /// The lease of the last of these puts; 0 = none.
    pub lease: LeaseId,
}

impl KeyVersion {
    /// The version after a plain put.
    #[must_use]
    pub const fn plain(seq: SequenceNumber) -> Self {
        Self { version: seq.0, ..Self::first(seq) }
    }

    /// Whether a plain put has set this version. A transaction that creates a key gives it version
    /// 1, and any other one keeps the earlier creation.
    #[must_use]
    pub fn is_plain(self) -> bool {
        self.version > 1 && self.created == self.modified
    }

    /// The version of a key that a transaction has created, or that is stored without a header.
    #[must_use]
    pub const fn first(seq: SequenceNumber) -> Self {
        Self { version: 1, created: seq, modified: seq, lease: LeaseId::ZERO }
    }

    /// The version after a transaction has put the key with `lease`. The key had the version
    /// `before`.
    #[must_use]
    pub fn next(before: Option<Self>, seq: SequenceNumber, lease: LeaseId) -> Self {
        match before {
            Some(Self { version, created, .. }) => {
                Self { version: version.saturating_add(1), created, modified: seq, lease }
            }
            None => Self { lease, ..Self::first(seq) },
        }
    }

    /// Appends the header of an entry with this version to `out`. A first version has one, too, so
    /// that a split can recognize the keys of transactions.
    pub fn encode(self, position: u32, out: &mut Vec<u8>) {
        let length_at = out.len();
        out.push(0);
        varint::put_u64(out, self.version);
        varint::put_u64(out, self.modified.0 - self.created.0);
        if self.lease != LeaseId::ZERO || position != 0 {
            varint::put_u64(out, self.lease.0);
        }
        encode_position(position, out);
        out[length_at] = (out.len() - length_at - 1) as u8;
    }

    /// The version and the value of an entry; `None` if it is a tombstone, or if kind or header are
    /// not valid.
    #[must_use]
    #[inline]
    pub fn decode(trailer: u64, stored: &[u8]) -> Option<(Self, &[u8])> {
        match unpack_trailer(trailer)? {
            (seq, ValueKind::Put) => Some((Self::first(seq), stored)),
            (seq, ValueKind::Versioned) => {
                let (fields, value) = split(stored)?;
                let (version, n) = varint::get_u64(fields)?;
                let (age, m) = varint::get_u64(&fields[n..])?;
                let lease = match &fields[n + m..] {
                    [] => LeaseId::ZERO,
                    rest => LeaseId(varint::get_u64(rest)?.0),
                };
                let created = SequenceNumber(seq.0.checked_sub(age)?);
                Some((Self { version, created, modified: seq, lease }, value))
            }
            (_, ValueKind::Delete) => None,
        }
    }
}

/// The length of the header of an entry that [`KeyVersion::decode`] accepts.
#[must_use]
#[inline]
pub fn header_len(trailer: u64, stored: &[u8]) -> usize {
    if trailer as u8 == ValueKind::Versioned as u8 {
        let (_, value) = split(stored).unwrap_or_default();
        stored.len() - value.len()
    } else {
        0
    }
}

/// Appends what a tombstone, or the end of a header, stores of its position.
pub fn encode_position(position: u32, out: &mut Vec<u8>) {
    if position != 0 {
        varint::put_u64(out, position.into());
    }
}

/// Whether a tombstone may store these bytes: none, or a position.
#[must_use]
pub fn is_position(stored: &[u8]) -> bool {
    stored.is_empty() || varint::get_u32(stored).is_some_and(|(at, n)| at != 0 && n == stored.len())
}

/// The position of an entry among the changes of its sequence number.
#[must_use]
pub fn position(trailer: u64, stored: &[u8]) -> u32 {
    let last_field = || match unpack_trailer(trailer)? {
        (_, ValueKind::Put) => None,
        (_, ValueKind::Delete) => Some(stored),
        (_, ValueKind::Versioned) => {
            (0..3).try_fold(split(stored)?.0, |rest, _| Some(&rest[varint::get_u64(rest)?.1..]))
        }
    };
    last_field().and_then(varint::get_u32).map_or(0, |(position, _)| position)
}

fn split(stored: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&len, rest) = stored.split_first()?;
    rest.split_at_checked(len.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::internal_key::pack_trailer;

    fn stored(version: KeyVersion) -> (u64, Vec<u8>) {
        let mut out = Vec::new();
        version.encode(0, &mut out);
        out.extend_from_slice(b"value");
        (pack_trailer(version.modified, ValueKind::Versioned), out)
    }

    #[test]
    fn version_round_trip() {
        let first = KeyVersion::first(SequenceNumber(300));
        assert_eq!(stored(first), (300 << 8 | 3, b"\x02\x01\x00value".to_vec()));
        assert_eq!(KeyVersion::decode(300 << 8 | 1, b"plain"), Some((first, &b"plain"[..])));
        let second = KeyVersion::next(Some(first), SequenceNumber(600), LeaseId::ZERO);
        assert_eq!(stored(second), (600 << 8 | 3, b"\x03\x02\xac\x02value".to_vec()));
        let oldest = KeyVersion {
            version: u64::MAX,
            created: SequenceNumber(0),
            modified: SequenceNumber::MAX,
            lease: LeaseId(u64::MAX),
        };
        let leased = KeyVersion::next(None, SequenceNumber(300), LeaseId(7));
        assert_eq!(stored(leased), (300 << 8 | 3, b"\x03\x01\x00\x07value".to_vec()));
        for version in [first, second, leased, oldest] {
            let (trailer, bytes) = stored(version);
            assert_eq!(KeyVersion::decode(trailer, &bytes), Some((version, &b"value"[..])));
            assert_eq!(header_len(trailer, &bytes), bytes.len() - 5);
            assert!(bytes.len() - 5 <= 1 + 4 * varint::MAX_VARINT_BYTES);
        }
    }

    #[test]
    fn plain_put_exceeds_every_earlier_version() {
        for puts in 0..1_u32 << 8 {
            let mut last: Option<KeyVersion> = None;
            for seq in (2..10).map(SequenceNumber) {
                let is_plain = puts >> (seq.0 - 2) & 1 == 1;
                let next = match is_plain {
                    true => KeyVersion::plain(seq),
                    false => KeyVersion::next(last, seq, LeaseId::ZERO),
                };
                assert!(last.is_none_or(|last| last.version < next.version), "{last:?} {next:?}");
                assert_eq!(next.is_plain(), is_plain);
                last = Some(next);
            }
        }
    }

    #[test]
    fn position_is_stored_with_puts_and_tombstones() {
        let first = KeyVersion::first(SequenceNumber(9));
        for at in [0, 1, 99_999] {
            let mut put = Vec::new();
            let mut tombstone = Vec::new();
            first.encode(at, &mut put);
            let trailer = pack_trailer(first.modified, ValueKind::Versioned);
            put.push(7);
            assert_eq!(position(trailer, &put), at);
            assert_eq!(KeyVersion::decode(trailer, &put), Some((first, &[7][..])));
            encode_position(at, &mut tombstone);
            assert!(is_position(&tombstone));
            assert_eq!(position(pack_trailer(first.modified, ValueKind::Delete), &tombstone), at);
        }
        assert!(!is_position(b"\0") && !is_position(b"value"));
    }

    #[test]
    fn unknown_fields_are_skipped_and_damage_is_found() {
        let trailer = pack_trailer(SequenceNumber(9), ValueKind::Versioned);
        let version = KeyVersion {
            version: 2,
            created: SequenceNumber(5),
            modified: SequenceNumber(9),
            lease: LeaseId(7),
        };
        assert_eq!(
            KeyVersion::decode(trailer, b"\x04\x02\x04\x07\x07v"),
            Some((version, &b"v"[..]))
        );
        for damaged in
            [&b""[..], b"\x02\x02", b"\x01\x02\x04", b"\x00v", b"\x02\x02\x0av", b"\x02\x82\x80v"]
        {
            assert_eq!(KeyVersion::decode(trailer, damaged), None, "{damaged:?}");
        }
        let tombstone = pack_trailer(SequenceNumber(9), ValueKind::Delete);
        assert_eq!(KeyVersion::decode(tombstone, b""), None);
    }
}
