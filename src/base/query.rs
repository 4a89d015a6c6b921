//! [`Query`]: a question about a node's history or space.
//!
//! It is sent as a GET of a reserved key. Layout: `proto-spec/queries.md`.

use crate::batch::RESERVED_KEY_PREFIX;
use crate::limits::MAX_KEY_BYTES;
use crate::reader::Reader;
use crate::usage::UsageCursor;
use crate::{SequenceNumber, varint};

const NAME: &[u8] = b"query";
const TIMELINE: u8 = 1;
const USAGE: u8 = 2;
const WRITTEN: u8 = 3;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Query {
    /// Asks for a [`TimelineView`](crate::timeline::TimelineView) of this sequence number. Only the
    /// view of 0 has the marks.
    Timeline(SequenceNumber),
    /// Asks for a [`UsagePage`](crate::usage::UsagePage). An empty `end` is after the last key.
    Usage { from: UsageCursor, end: Vec<u8> },
    /// Asks for the bytes that each user has written through this node.
    Written,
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
            _ => return None,
        };
        (r.remaining() == 0).then_some(query)
    }
}
