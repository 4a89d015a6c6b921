//! The bodies of LEASE_GRANT, LEASE_REVOKE, LEASE_RENEW, LEASE_GET, and LEASE_LIST.
//!
//! Their fields: `layout/client.rs`. What a lease is: [`beachdb_base::lease`].

use super::Opcode;
use super::body::{BodyError, Reader, RequestReader, bad, put_u32s, put_u64s};
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_LEASE_TTL_MS, MAX_REQUEST_LEASES};
use beachdb_base::{LeaseId, SequenceNumber};
use bytes::Bytes;
use std::fmt;

const REPLY_FIXED_BYTES: usize = 24;
const LEASE_BYTES: usize = 24;

/// A request about leases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseRequest<'a> {
    /// Begin a lease.
    Grant {
        /// Its id; 0 = the server chooses one that no lease had before.
        id: LeaseId,
        /// Its time to live, at most [`MAX_LEASE_TTL_MS`]. The server raises one that would not
        /// outlast an election.
        ttl_ms: u64,
    },
    /// End a lease, and delete its keys.
    Revoke(LeaseId),
    /// Give these leases their whole time to live again.
    Renew(LeaseIds<'a>),
    /// Read one lease.
    Get {
        /// The lease.
        id: LeaseId,
        /// Also read its keys.
        with_keys: bool,
    },
    /// Read a page of all leases, by ascending id.
    List {
        /// Only leases with a greater id than this.
        after: LeaseId,
    },
}

/// From 1 to [`MAX_REQUEST_LEASES`] ids, borrowed from a frame.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct LeaseIds<'a>(&'a [[u8; 8]]);

impl<'a> LeaseIds<'a> {
    /// Ids as [`u64::to_be_bytes`] writes them. The server refuses a list that is empty or too
    /// long.
    #[must_use]
    pub const fn new(ids: &'a [[u8; 8]]) -> Self {
        Self(ids)
    }

    /// The ids, in the order of the request.
    pub fn iter(self) -> impl ExactSizeIterator<Item = LeaseId> + 'a {
        self.0.iter().map(|id| LeaseId(u64::from_be_bytes(*id)))
    }
}

impl fmt::Debug for LeaseIds<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// The state of one lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LeaseInfo {
    /// The lease.
    pub id: LeaseId,
    /// Its time to live. 0 = it does not exist; only the reply to a renewal lists such leases.
    pub ttl_ms: u64,
    /// An estimate of the time until it ends without a renewal.
    pub remaining_ms: u64,
}

/// The reply to a request about leases.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LeaseReply {
    /// The sequence number of the state that the reply describes.
    pub seq: SequenceNumber,
    /// The leases. After a renewal there is one for each id of the request, in its order.
    pub leases: Vec<LeaseInfo>,
    /// Of a list: there are further leases after these.
    pub more: bool,
    /// The keys of the one lease, in ascending order, if they were requested.
    pub keys: Vec<Bytes>,
}

impl<'a> LeaseRequest<'a> {
    /// Its opcode.
    #[must_use]
    pub const fn opcode(&self) -> Opcode {
        match self {
            Self::Grant { .. } => Opcode::LeaseGrant,
            Self::Revoke(_) => Opcode::LeaseRevoke,
            Self::Renew(_) => Opcode::LeaseRenew,
            Self::Get { .. } => Opcode::LeaseGet,
            Self::List { .. } => Opcode::LeaseList,
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Grant { id, ttl_ms } => put_u64s(out, [id.0, ttl_ms]),
            Self::Revoke(id) | Self::List { after: id } => put_u64s(out, [id.0]),
            Self::Renew(ids) => {
                put_u32s(out, [ids.0.len() as u32, 0]);
                out.extend_from_slice(ids.0.as_flattened());
            }
            Self::Get { id, with_keys } => put_u64s(out, [id.0, with_keys.into()]),
        }
    }

    pub(super) fn decode(opcode: Opcode, r: &RequestReader<'a>) -> Result<Self, BodyError> {
        let (words, []) = r.body.as_chunks::<8>() else {
            return Err(bad("body length", 0, "a multiple of 8", r.body.len()));
        };
        if opcode == Opcode::LeaseRenew {
            r.len_at_least(8, "at least 16")?;
            let count = r.len32(0, "count", 1..=MAX_REQUEST_LEASES, "1 to 16384")?;
            r.len32(4, "reserved", 0..=0, "0")?;
            r.len_is(8 + 8 * count, "8, and 8 for each lease")?;
            return Ok(Self::Renew(LeaseIds(&words[1..])));
        }
        if matches!(opcode, Opcode::LeaseRevoke | Opcode::LeaseList) {
            r.len_is(8, "8")?;
            let id = LeaseId(r.u64(0));
            return Ok(if opcode == Opcode::LeaseList {
                Self::List { after: id }
            } else {
                Self::Revoke(id)
            });
        }
        r.len_is(16, "16")?;
        let id = LeaseId(r.u64(0));
        match (opcode, r.u64(8)) {
            (Opcode::LeaseGrant, ttl_ms @ ..=MAX_LEASE_TTL_MS) => Ok(Self::Grant { id, ttl_ms }),
            (Opcode::LeaseGrant, ttl_ms) => Err(bad("TTL", 8, "at most 9000000000000 ms", ttl_ms)),
            (_, flags @ ..=1) => Ok(Self::Get { id, with_keys: flags == 1 }),
            (_, flags) => Err(bad("flags", 8, "bit 0 (with keys)", flags)),
        }
    }
}

impl LeaseReply {
    /// The bytes of its leases and keys in a frame.
    #[must_use]
    pub fn bytes(&self) -> usize {
        LEASE_BYTES * self.leases.len() + self.keys.iter().map(|key| 2 + key.len()).sum::<usize>()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_u64s(out, [self.seq.0]);
        put_u32s(out, [self.leases.len() as u32, self.keys.len() as u32]);
        put_u64s(out, [self.more.into()]);
        for LeaseInfo { id, ttl_ms, remaining_ms } in &self.leases {
            put_u64s(out, [id.0, *ttl_ms, *remaining_ms]);
        }
        for key in &self.keys {
            out.extend_from_slice(&(key.len() as u16).to_be_bytes());
            out.extend_from_slice(key);
        }
    }

    pub(super) fn decode(r: &Reader<'_>) -> Result<Self, BodyError> {
        r.len_at_least(REPLY_FIXED_BYTES, "at least 24")?;
        let seq = r.seq(0, "sequence")?;
        let flags = r.u64(16);
        if flags > 1 {
            return Err(bad("flags", 16, "bit 0 (more)", flags));
        }
        let mut reply = Self { seq, more: flags == 1, ..Self::default() };
        let mut at = REPLY_FIXED_BYTES;
        for _ in 0..r.u32(8) {
            r.len_at_least(at + LEASE_BYTES, "room for each lease")?;
            let [id, ttl_ms, remaining_ms] = [0, 8, 16].map(|field| r.u64(at + field));
            reply.leases.push(LeaseInfo { id: LeaseId(id), ttl_ms, remaining_ms });
            at += LEASE_BYTES;
        }
        for _ in 0..r.u32(12) {
            r.len_at_least(at + 2, "room for each key")?;
            let len = r.len16(at, "key length", 1..=MAX_KEY_BYTES, "1 to 8192")?;
            at += 2 + len;
            r.len_at_least(at, "room for each key")?;
            reply.keys.push(r.body.slice(at - len..at));
        }
        r.len_is(at, "the leases and keys, and nothing after them")?;
        Ok(reply)
    }
}

#[cfg(test)]
mod tests {
    use crate::{ErrorCode, Opcode, Request};

    #[test]
    fn bad_lease_request_names_the_field() {
        let words = |words: &[u64]| words.iter().flat_map(|w| w.to_be_bytes()).collect::<Vec<_>>();
        for (opcode, body, field) in [
            (Opcode::LeaseGrant, words(&[0, 9_000_000_000_001]), "TTL"),
            (Opcode::LeaseGrant, words(&[0]), "body length"),
            (Opcode::LeaseRevoke, vec![0; 9], "body length"),
            (Opcode::LeaseGet, words(&[1, 2]), "flags"),
            (Opcode::LeaseList, Vec::new(), "body length"),
            (Opcode::LeaseRenew, words(&[0]), "count"),
            (Opcode::LeaseRenew, words(&[1 << 32 | 1, 7]), "reserved"),
            (Opcode::LeaseRenew, words(&[2 << 32, 7]), "body length"),
        ] {
            let error = Request::decode(opcode.byte(), &body).unwrap_err();
            assert_eq!(error.code(), ErrorCode::BadRequest);
            let expected = format!("{}: {field} at ", opcode.name());
            assert!(error.to_string().starts_with(&expected), "{error}");
        }
    }
}
