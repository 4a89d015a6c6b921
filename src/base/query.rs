//! [`Query`]: a question about a node's history, its space, or its members.
//!
//! It is sent as a GET of a reserved key. Layout: `proto-spec/queries.md`.

use crate::batch::RESERVED_KEY_PREFIX;
use crate::limits::{MAX_ADDRESS_BYTES, MAX_KEY_BYTES};
use crate::reader::Reader;
use crate::usage::UsageCursor;
use crate::{NodeId, SequenceNumber, varint};

const NAME: &[u8] = b"query";
const TIMELINE: u8 = 1;
const USAGE: u8 = 2;
const WRITTEN: u8 = 3;
const REPLACEMENT: u8 = 4;

/// A question about the node or its history.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Query {
    /// Asks for a [`TimelineView`](crate::timeline::TimelineView) of this sequence number. Only the
    /// view of 0 has the marks.
    Timeline(SequenceNumber),
    /// Asks for a [`UsagePage`](crate::usage::UsagePage). An empty `end` is after the last key.
    Usage { from: UsageCursor, end: Vec<u8> },
    /// Asks for the bytes that each user has written through this node.
    Written,
    /// Asks the leader whether it could add the node at `peer_address` in place of a silent member.
    Replacement { node: NodeId, peer_address: String },
}

impl Query {
    /// The key of its GET.
    #[must_use]
    pub fn key(&self) -> Vec<u8> {
        let mut key = [RESERVED_KEY_PREFIX, NAME].concat();
        match self {
            Self::Timeline(seq) => {
                key.push(TIMELINE);
                varint::put_u64(&mut key, seq.0);
            }
            Self::Usage { from, end } => {
                key.push(USAGE);
                from.encode(&mut key);
                key.extend_from_slice(end);
            }
            Self::Written => key.push(WRITTEN),
            Self::Replacement { node, peer_address } => {
                key.push(REPLACEMENT);
                varint::put_u64(&mut key, node.0);
                key.extend_from_slice(peer_address.as_bytes());
            }
        }
        key
    }

    /// `None` for any other key.
    #[must_use]
    #[inline]
    pub fn of_key(key: &[u8]) -> Option<Self> {
        Self::decode(key.strip_prefix(RESERVED_KEY_PREFIX)?.strip_prefix(NAME)?)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut r = Reader::new(bytes);
        let query = match r.byte().ok()? {
            TIMELINE => Self::Timeline(SequenceNumber(r.number().ok()?)),
            USAGE => {
                let from =
                    UsageCursor::decode(&mut r).filter(|it| it.key.len() <= MAX_KEY_BYTES)?;
                Self::Usage { from, end: r.take(r.remaining().min(MAX_KEY_BYTES)).ok()?.to_vec() }
            }
            WRITTEN => Self::Written,
            REPLACEMENT => {
                let node = NodeId(r.number().ok()?);
                let address = r.take(r.remaining().min(MAX_ADDRESS_BYTES)).ok()?;
                let is_printable = !address.is_empty() && address.iter().all(u8::is_ascii_graphic);
                if node == NodeId::ZERO || !is_printable {
                    return None;
                }
                Self::Replacement { node, peer_address: String::from_utf8_lossy(address).into() }
            }
            _ => return None,
        };
        (r.remaining() == 0).then_some(query)
    }
}
