//! [`Change`]: what happened to a key or to a range, for those who watch it.
//!
//! Layout: `proto-spec/client.md`, *WATCH*. A list of changes has no count and fills its bytes.
//!
//! Invariants:
//! - The changes of a list are sorted by sequence number. Those of one transaction are in the order
//!   of its operations, and the keys of one deleted range or one ended lease are sorted.
//! - Key and sequence number identify a change.
//! - No key is under [`RESERVED_KEY_PREFIX`]. A deleted range may contain such keys, which it
//!   passes over.
//! - [`decode`] allocates in proportion to the bytes that it was given, whatever lengths they
//!   contain.

use super::batch::{RESERVED_KEY_END, RESERVED_KEY_PREFIX};
use super::limits::{CHANGE_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES};
use super::reader::Reader;
use super::{KeyVersion, LeaseId, SequenceNumber, varint};
use bytes::Bytes;

/// Longest bound of a deleted range. The range of one key ends at the key with a zero byte after
/// it.
const MAX_BOUND_BYTES: usize = MAX_KEY_BYTES + 1;

/// Kind bytes, those of the same operations in a [batch](crate::batch::kind).
mod kind {
    pub use crate::batch::kind::{DELETE, DELETE_RANGE, PUT};
}

/// One change of a key or a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The sequence number of the operation or transaction that made it.
    pub seq: SequenceNumber,
    /// The key. For [`ChangeKind::DeleteRange`] the first key of the range; empty = the first of
    /// all.
    pub key: Bytes,
    /// What happened.
    pub kind: ChangeKind,
}

/// What happened to a key or a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ChangeKind {
    /// The key was set.
    Put {
        /// The new value.
        value: Bytes,
        /// The number of puts since the key was last deleted, as far as transactions made them;
        /// from 1.
        version: u64,
        /// The sequence number of the first of these puts.
        created: SequenceNumber,
        /// The lease of the key; 0 = none.
        lease: LeaseId,
    },
    /// The key was deleted. It may not have existed.
    Delete,
    /// Every key from `key` up to but excluding `end` was deleted. A watch gets only the part
    /// within its own range.
    DeleteRange {
        /// The first key past the range; empty = there is none.
        end: Bytes,
    },
}

/// Every change of a range with a sequence number from the one that was asked for up to and
/// including `through`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Changes {
    /// The changes, sorted by sequence number.
    pub changes: Vec<Change>,
    /// The last sequence number that this answer covers. The next request begins after it.
    pub through: SequenceNumber,
}

/// A request for the changes of a range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangesOf<'a> {
    /// The first key; empty = the first of all.
    pub start: &'a [u8],
    /// The first key past the range; `None` = no end.
    pub end: Option<&'a [u8]>,
    /// The first sequence number.
    pub from: SequenceNumber,
    /// The last sequence number. The answer ends earlier if not all changes fit, or if the rest
    /// needs another read.
    pub through: SequenceNumber,
    /// Most bytes, as [`Change::size`] counts them. The changes of one sequence number may exceed
    /// it alone.
    pub max_bytes: usize,
}

/// Why bytes are not a list of changes.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "list of changes is damaged at byte {offset}: {problem}; repeat the request, and report the error if it returns"
)]
#[expect(missing_docs, reason = "the message describes the fields")]
pub struct ChangeError {
    pub offset: usize,
    pub problem: &'static str,
}

impl Change {
    /// The put of a value whose key has this version.
    #[must_use]
    pub const fn put(key: Bytes, version: KeyVersion, value: Bytes) -> Self {
        let KeyVersion { version, created, modified, lease } = version;
        Self { seq: modified, key, kind: ChangeKind::Put { value, version, created, lease } }
    }

    /// Whether the change may concern several keys.
    #[must_use]
    pub const fn is_range_delete(&self) -> bool {
        matches!(self.kind, ChangeKind::DeleteRange { .. })
    }

    /// The bytes that the change counts towards a limit: its key, its value, and a constant.
    #[must_use]
    pub const fn size(&self) -> usize {
        let rest = match &self.kind {
            ChangeKind::Put { value, .. } => value.len(),
            ChangeKind::Delete => 0,
            ChangeKind::DeleteRange { end } => end.len(),
        };
        CHANGE_BYTES + self.key.len() + rest
    }

    /// Its part in the range from `start` up to and without `end` (`None` = to the last key);
    /// `None` if it has none. No bound of the part is between two keys under
    /// [`RESERVED_KEY_PREFIX`].
    #[must_use]
    pub fn within(mut self, start: &[u8], end: Option<&[u8]>) -> Option<Self> {
        let ChangeKind::DeleteRange { end: own_end } = &mut self.kind else {
            let is_inside = *self.key >= *start && end.is_none_or(|end| *self.key < *end);
            return is_inside.then_some(self);
        };
        let is_reserved = |bound: &[u8]| bound.starts_with(RESERVED_KEY_PREFIX);
        let start = if is_reserved(start) { RESERVED_KEY_END } else { start };
        let end = end.map(|end| if is_reserved(end) { RESERVED_KEY_PREFIX } else { end });
        if *self.key < *start {
            self.key = Bytes::copy_from_slice(start);
        }
        if let Some(end) = end.filter(|end| own_end.is_empty() || **own_end > **end) {
            *own_end = Bytes::copy_from_slice(end);
        }
        let has_keys = end != Some(&[]) && (own_end.is_empty() || self.key < *own_end);
        has_keys.then_some(self)
    }
}

/// Appends the encoding of `changes`, which are sorted by sequence number, to `out`.
pub fn encode(changes: &[Change], out: &mut Vec<u8>) {
    let mut before = 0;
    for Change { seq, key, kind } in changes {
        debug_assert!(seq.0 >= before, "changes are not sorted: {seq} follows {before}");
        varint::put_u64(out, seq.0 - before);
        before = seq.0;
        out.push(match kind {
            ChangeKind::Put { .. } => kind::PUT,
            ChangeKind::Delete => kind::DELETE,
            ChangeKind::DeleteRange { .. } => kind::DELETE_RANGE,
        });
        varint::put_slice(out, key);
        match kind {
            ChangeKind::Put { value, version, created, lease } => {
                varint::put_slice(out, value);
                varint::put_u64(out, *version);
                varint::put_u64(out, seq.0 - created.0);
                varint::put_u64(out, lease.0);
            }
            ChangeKind::Delete => {}
            ChangeKind::DeleteRange { end } => varint::put_slice(out, end),
        }
    }
}

/// Decodes a list of changes that fills `bytes`. Keys and values are slices of `bytes`, not copies.
pub fn decode(bytes: &Bytes) -> Result<Vec<Change>, ChangeError> {
    let reader = &mut Reader::new(bytes);
    let mut changes = Vec::new();
    let mut seq = 0_u64;
    while reader.remaining() > 0 {
        let offset = reader.offset();
        let fail = |problem| Err(ChangeError { offset, problem });
        seq = seq.saturating_add(read_number(reader)?);
        if seq == 0 || seq > SequenceNumber::MAX.0 {
            return fail("sequence number not from 1 to 2^56 - 1");
        }
        let kind = reader.byte().map_err(|_| error_at(reader, ENDS_EARLY))?;
        let is_range = kind == kind::DELETE_RANGE;
        let max_key_bytes = if is_range { MAX_BOUND_BYTES } else { MAX_KEY_BYTES };
        let key = bytes.slice_ref(read_slice(reader, max_key_bytes)?);
        if key.is_empty() && !is_range {
            return fail("empty key");
        }
        let kind = match kind {
            kind::PUT => {
                let value = bytes.slice_ref(read_slice(reader, MAX_VALUE_BYTES)?);
                let version = read_number(reader)?;
                let age = read_number(reader)?;
                let lease = LeaseId(read_number(reader)?);
                match seq.checked_sub(age) {
                    Some(created) if version > 0 => {
                        ChangeKind::Put { value, version, created: SequenceNumber(created), lease }
                    }
                    _ => return fail("version that no key can have"),
                }
            }
            kind::DELETE => ChangeKind::Delete,
            kind::DELETE_RANGE => {
                let end = bytes.slice_ref(read_slice(reader, MAX_BOUND_BYTES)?);
                if !end.is_empty() && end <= key {
                    return fail("empty range");
                }
                ChangeKind::DeleteRange { end }
            }
            _ => return fail("unknown kind of change"),
        };
        changes.push(Change { seq: SequenceNumber(seq), key, kind });
    }
    Ok(changes)
}

const ENDS_EARLY: &str = "the bytes end early";

const fn error_at(reader: &Reader<'_>, problem: &'static str) -> ChangeError {
    ChangeError { offset: reader.offset(), problem }
}

fn read_number(reader: &mut Reader<'_>) -> Result<u64, ChangeError> {
    reader.number().map_err(|_| error_at(reader, "not a number"))
}

fn read_slice<'a>(reader: &mut Reader<'a>, max: usize) -> Result<&'a [u8], ChangeError> {
    match usize::try_from(read_number(reader)?) {
        Ok(len) if len <= max => reader.take(len).map_err(|_| error_at(reader, ENDS_EARLY)),
        _ => Err(error_at(reader, "key or value over its limit")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(key: &'static str) -> Bytes {
        Bytes::from_static(key.as_bytes())
    }

    fn change(seq: u64, at: &'static str, kind: ChangeKind) -> Change {
        Change { seq: SequenceNumber(seq), key: key(at), kind }
    }

    fn put(seq: u64, at: &'static str, version: u64, created: u64) -> Change {
        let created = SequenceNumber(created);
        change(seq, at, ChangeKind::Put { value: key("v"), version, created, lease: LeaseId::ZERO })
    }

    fn delete_range(seq: u64, start: &'static str, end: &'static str) -> Change {
        change(seq, start, ChangeKind::DeleteRange { end: key(end) })
    }

    #[test]
    fn changes_round_trip() {
        let changes = vec![
            put(300, "a", 1, 300),
            put(300, "b", 7, 2),
            change(301, "a", ChangeKind::Delete),
            delete_range(301, "", "c"),
            delete_range(SequenceNumber::MAX.0, "d", ""),
        ];
        let mut out = Vec::new();
        encode(&changes, &mut out);
        assert_eq!(out[..9], *b"\xac\x02\x01\x01a\x01v\x01\x00", "the documented layout");
        let bytes = Bytes::from(out);
        assert_eq!(decode(&bytes).unwrap(), changes);
        assert_eq!(decode(&Bytes::new()).unwrap(), []);
        let shared = &decode(&bytes).unwrap()[0].key;
        assert!(bytes.as_ptr_range().contains(&shared.as_ptr()), "not copied");
        let whole = (0..=bytes.len()).filter(|n| decode(&bytes.slice(..*n)).is_ok()).count();
        assert_eq!(whole, 1 + changes.len(), "only whole changes are accepted");
    }

    #[test]
    fn damaged_changes_are_refused() {
        let damaged: [(&'static [u8], usize, &str); 11] = [
            (b"\x00\x02\x01a", 0, "sequence number"),
            (b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x02\x01a", 0, "sequence number"),
            (b"\x01\x02\x00", 0, "empty key"),
            (b"\x01\x09\x01a", 0, "unknown kind"),
            (b"\x01\x02\x80\x00", 2, "not a number"),
            (b"\x01\x02\x81\x40", 4, "over its limit"),
            (b"\x01\x02\x05a", 3, "end early"),
            (b"\x01\x01\x01a\xff\xff\xff\x07", 8, "over its limit"),
            (b"\x05\x01\x01a\x00\x00\x00\x00", 0, "version"),
            (b"\x05\x01\x01a\x00\x01\x06\x00", 0, "version"),
            (b"\x05\x03\x01b\x01b", 0, "empty range"),
        ];
        for (bytes, offset, problem) in damaged {
            let error = decode(&Bytes::from_static(bytes)).unwrap_err();
            assert!(error.problem.contains(problem), "{bytes:?}: {error}");
            assert_eq!(error.offset, offset, "{bytes:?}: {error}");
        }
    }

    #[test]
    fn changes_are_cut_to_the_asked_range() {
        let bound = |bound: &'static str| Some(bound.as_bytes()).filter(|b| !b.is_empty());
        let cut = |change: Change, start: &str, end| change.within(start.as_bytes(), bound(end));
        let put = put(5, "m", 1, 5);
        for (start, end, is_inside) in
            [("", "", true), ("m", "n", true), ("a", "m", false), ("n", "", false)]
        {
            let expected = is_inside.then(|| put.clone());
            assert_eq!(cut(put.clone(), start, end), expected, "{start} to {end}");
        }
        let all = || delete_range(6, "", "");
        assert_eq!(cut(all(), "", ""), Some(all()));
        assert_eq!(cut(all(), "b", "d"), Some(delete_range(6, "b", "d")));
        let some = delete_range(6, "c", "f");
        assert_eq!(cut(some.clone(), "a", "d"), Some(delete_range(6, "c", "d")));
        assert_eq!(cut(some.clone(), "d", ""), Some(delete_range(6, "d", "f")));
        assert_eq!(cut(some.clone(), "f", ""), None);
        assert_eq!(cut(some, "a", "c"), None);
        let reserved = "\0beach\0m";
        let after = "\0beach\x01";
        assert_eq!(cut(all(), reserved, "b"), Some(delete_range(6, after, "b")));
        assert_eq!(cut(all(), "", reserved), Some(delete_range(6, "", "\0beach\0")));
        assert_eq!(cut(all(), reserved, after), None, "no key of a user is there");
    }
}
