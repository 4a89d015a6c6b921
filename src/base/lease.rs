//! Leases in the log: [`LeaseChange`], and the names of the rows that attach keys to leases.
//!
//! A *lease* has a time to live (TTL). It ends when no client has renewed it for this time, and the
//! keys that were put with it are then deleted. The time is that of the *lease clock*, which only
//! entries of the log advance. So all nodes end a lease at the same entry.
//!
//! Layout: `proto-spec/leases.md`, *The entry*.
//!
//! Invariant: each change has exactly one encoding, apart from the [`id_base`] of a grant. Decoding
//! refuses any other, and allocates in proportion to the bytes that it has read.

use crate::batch::{BatchError, BatchRef, Op, RESERVED_KEY_PREFIX, WriteBatch, kind};
use crate::limits::{
    MAX_LEASE_TTL_MS, MAX_RENEWAL_ROUNDS, MAX_RENEWED_LEASES, MAX_USER_NAME_BYTES,
};
use crate::reader::Reader;
use crate::{LeaseId, varint};
#[cfg(feature = "full")]
use ring::digest;
use std::fmt;
use std::ops::RangeInclusive;

const GRANT: u8 = 1;
const REVOKE: u8 = 2;
const CLOCK: u8 = 3;
const GRANT_WITH_BASE: u8 = 4;

/// The bases of the ids that the server chooses. The ids stay above the numbers that people choose,
/// and below 2^53, so that a floating-point number represents them exactly.
pub const ID_BASES: RangeInclusive<u64> = 1 << 48..=1 << 52;

/// The byte after [`RESERVED_KEY_PREFIX`] in the rows that attach a key to a lease.
const LINK_ROWS: u8 = b'k';
/// The first key of all attachments. A node does not keep these rows in memory, because there may
/// be more of them than fit.
pub const LINKS_START: &[u8] = b"\x00beach\x00k";
/// The first key after all attachments.
pub const LINKS_END: &[u8] = b"\x00beach\x00l";
/// Bytes of a key's SHA-256 in the name of its attachment. The key itself may be as long as the
/// longest name of a row.
const LINK_HASH_BYTES: usize = 16;

/// An entry of the log that concerns leases.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaseChange {
    /// A lease begins. Its time runs from the next [`LeaseChange::Clock`] on.
    Grant {
        /// Its id; 0 = the apply step chooses one.
        id: LeaseId,
        /// Its time to live, from 1 to [`MAX_LEASE_TTL_MS`].
        ttl_ms: u64,
        /// The user who asked for it; `None` without a login.
        owner: Option<String>,
    },
    /// A lease ends now.
    Revoke {
        /// The lease.
        id: LeaseId,
        /// Refuse if the lease belongs to another user than this one; `None`: end it, whoever owns
        /// it.
        user: Option<String>,
    },
    /// The lease clock advances. The listed leases are renewed first, and then those end whose
    /// deadline has passed.
    Clock {
        /// The time of the leader's lease clock.
        now_ms: u64,
        /// The renewals that this entry contains.
        renewals: Renewals,
    },
}

/// Leases to renew, from one node or from several.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Renewals {
    /// A number for each *round*: the renewals that one node has collected. That node recognizes
    /// the number, and answers its clients.
    pub rounds: Vec<u64>,
    /// The leases of all these rounds, in ascending order and without repetition.
    pub ids: Vec<LeaseId>,
}

impl LeaseChange {
    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let name = |name: &Option<String>| name.clone().unwrap_or_default();
        match self {
            Self::Grant { id, ttl_ms, owner } => {
                out.push(GRANT);
                varint::put_u64(out, id.0);
                varint::put_u64(out, *ttl_ms);
                varint::put_slice(out, name(owner).as_bytes());
            }
            Self::Revoke { id, user } => {
                out.push(REVOKE);
                varint::put_u64(out, id.0);
                varint::put_slice(out, name(user).as_bytes());
            }
            Self::Clock { now_ms, renewals: Renewals { rounds, ids } } => {
                out.push(CLOCK);
                varint::put_u64(out, *now_ms);
                varint::put_u64(out, rounds.len() as u64);
                rounds.iter().for_each(|round| varint::put_u64(out, *round));
                varint::put_u64(out, ids.len() as u64);
                let mut before = 0;
                for id in ids {
                    varint::put_u64(out, id.0 - before);
                    before = id.0;
                }
            }
        }
    }

    /// Decodes a change that fills `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, BatchError> {
        let reader = &mut Reader::new(bytes);
        let change = match reader.byte()? {
            GRANT => Self::Grant {
                id: LeaseId(reader.number()?),
                ttl_ms: read_number(reader, "TTL", 1..=MAX_LEASE_TTL_MS)?,
                owner: read_name(reader)?,
            },
            GRANT_WITH_BASE => Self::Grant {
                id: read_number(reader, "base", ID_BASES).map(|_| LeaseId::ZERO)?,
                ttl_ms: read_number(reader, "TTL", 1..=MAX_LEASE_TTL_MS)?,
                owner: read_name(reader)?,
            },
            REVOKE => Self::Revoke { id: LeaseId(reader.number()?), user: read_name(reader)? },
            CLOCK => Self::Clock {
                // A deadline, which is this time and a TTL, must not overflow.
                now_ms: read_number(reader, "clock", 0..=u64::MAX / 2)?,
                renewals: read_renewals(reader)?,
            },
            kind => return Err(BatchError::UnknownKind { kind, offset: 0 }),
        };
        reader.end().map(|()| change)
    }

    /// Whether a node without disk space accepts it: it can only delete.
    #[must_use]
    pub fn needs_no_space(&self) -> bool {
        match self {
            Self::Grant { .. } => false,
            Self::Revoke { .. } => true,
            Self::Clock { renewals, .. } => renewals.ids.is_empty(),
        }
    }
}

/// For the dump tools.
impl fmt::Display for LeaseChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// Renewed leases that are named.
        const SHOWN: usize = 8;
        match self {
            Self::Grant { id, ttl_ms, owner } => {
                match id.0 {
                    0 => write!(f, "grant a lease of {ttl_ms} ms")?,
                    _ => write!(f, "grant lease {id} of {ttl_ms} ms")?,
                }
                owner.iter().try_for_each(|owner| write!(f, " to {owner}"))
            }
            Self::Revoke { id, user } => {
                write!(f, "revoke lease {id}")?;
                user.iter().try_for_each(|user| write!(f, " of {user}"))
            }
            Self::Clock { now_ms, renewals: Renewals { ids, .. } } => {
                write!(f, "clock at {now_ms} ms, {} renewed", ids.len())?;
                for (n, id) in ids.iter().take(SHOWN).enumerate() {
                    write!(f, "{}{id}", if n == 0 { ": " } else { " " })?;
                }
                f.write_str(if ids.len() > SHOWN { " ..." } else { "" })
            }
        }
    }
}

/// The entry that grants a lease whose id is `base` plus the index of the entry.
#[must_use]
pub fn grant_with_base(base: u64, ttl_ms: u64, owner: Option<&str>) -> WriteBatch {
    let mut encoded = vec![GRANT_WITH_BASE];
    varint::put_u64(&mut encoded, base);
    varint::put_u64(&mut encoded, ttl_ms);
    varint::put_slice(&mut encoded, owner.unwrap_or_default().as_bytes());
    WriteBatch::internal_with(kind::LEASE, &encoded)
}

/// The base in an entry from [`grant_with_base`].
#[must_use]
pub fn id_base(batch: &BatchRef<'_>) -> Option<u64> {
    let Op::Lease([GRANT_WITH_BASE, fields @ ..]) = batch.internal()? else { return None };
    Reader::new(fields).number().ok()
}

/// The name of the row that attaches `key` to a lease, without [`RESERVED_KEY_PREFIX`]. The value
/// of the row is the key.
#[cfg(feature = "full")]
#[must_use]
pub fn link_name(id: LeaseId, key: &[u8]) -> Vec<u8> {
    let hash = digest::digest(&digest::SHA256, key);
    [&[LINK_ROWS], &id.0.to_be_bytes()[..], &hash.as_ref()[..LINK_HASH_BYTES]].concat()
}

/// The first key of the attachments of a lease, and the first key after them.
#[must_use]
pub fn links_of(id: LeaseId) -> (Vec<u8>, Vec<u8>) {
    let start = [RESERVED_KEY_PREFIX, &[LINK_ROWS], &id.0.to_be_bytes()].concat();
    let end = [&start[..], &[0xff; LINK_HASH_BYTES + 1]].concat();
    (start, end)
}

fn read_number(
    reader: &mut Reader<'_>,
    field: &'static str,
    valid: RangeInclusive<u64>,
) -> Result<u64, BatchError> {
    let offset = reader.offset();
    let number = reader.number()?;
    if valid.contains(&number) { Ok(number) } else { Err(BatchError::LeaseField { field, offset }) }
}

fn read_name(reader: &mut Reader<'_>) -> Result<Option<String>, BatchError> {
    let offset = reader.offset();
    let name = reader.slice(|_| Ok(()))?;
    match str::from_utf8(name) {
        Ok("") => Ok(None),
        Ok(name) if name.len() <= MAX_USER_NAME_BYTES && !name.contains(char::is_control) => {
            Ok(Some(name.to_owned()))
        }
        _ => Err(BatchError::LeaseField { field: "user", offset }),
    }
}

fn read_renewals(reader: &mut Reader<'_>) -> Result<Renewals, BatchError> {
    let mut renewals = Renewals::default();
    for _ in 0..read_number(reader, "number of rounds", 0..=MAX_RENEWAL_ROUNDS as u64)? {
        renewals.rounds.push(reader.number()?);
    }
    let mut id = 0;
    for _ in 0..read_number(reader, "number of leases", 0..=MAX_RENEWED_LEASES as u64)? {
        id += read_number(reader, "id", 1..=u64::MAX - id)?;
        renewals.ids.push(LeaseId(id));
    }
    Ok(renewals)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encoded(change: &LeaseChange) -> Vec<u8> {
        let mut out = Vec::new();
        change.encode(&mut out);
        out
    }

    #[test]
    fn lease_change_round_trip() {
        let ids = [7, 9, u64::MAX].map(LeaseId).to_vec();
        let clock = LeaseChange::Clock { now_ms: 300, renewals: Renewals { rounds: vec![5], ids } };
        let grant = LeaseChange::Grant { id: LeaseId(0), ttl_ms: 2, owner: Some("ann".into()) };
        assert_eq!(encoded(&grant), b"\x01\x00\x02\x03ann");
        assert_eq!(encoded(&clock)[..8], *b"\x03\xac\x02\x01\x05\x03\x07\x02");
        for change in [grant, LeaseChange::Revoke { id: LeaseId(9), user: None }, clock] {
            let bytes = encoded(&change);
            assert_eq!(LeaseChange::decode(&bytes), Ok(change));
            for cut in 0..bytes.len() {
                assert!(LeaseChange::decode(&bytes[..cut]).is_err(), "{cut} of {bytes:?}");
            }
        }
    }

    #[test]
    fn lease_change_names_the_bad_field() {
        for (bytes, name) in [
            (&b"\x01\x00\x00\x00"[..], "TTL"),
            (b"\x04\x7f\x01\x00", "base"),
            (b"\x02\x01\x01\t", "user"),
            (b"\x03\x00\x00\x02\x07\x00", "id"),
            (b"\x03\x00\xff\x7f", "number of rounds"),
        ] {
            let error = LeaseChange::decode(bytes).unwrap_err();
            assert!(
                matches!(error, BatchError::LeaseField { field, .. } if field == name),
                "{error}"
            );
        }
    }

    #[test]
    fn links_of_a_lease_are_one_range() {
        for id in [1, 0xff, u64::MAX].map(LeaseId) {
            let (start, end) = links_of(id);
            let row = |id| [RESERVED_KEY_PREFIX, &link_name(id, b"key")].concat();
            assert!(LINKS_START <= &start[..] && &end[..] <= LINKS_END);
            assert!((&start..&end).contains(&&row(id)));
            assert!(!(&start..&end).contains(&&row(id.prev())));
        }
    }

    proptest! {
        #[test]
        fn lease_change_has_one_encoding(kind in 1..4_u8, rest in prop::collection::vec(0..4_u8, 0..8)) {
            let bytes = [&[kind], &rest[..]].concat();
            if let Ok(change) = LeaseChange::decode(&bytes) {
                prop_assert_eq!(encoded(&change), bytes);
            }
        }
    }
}
