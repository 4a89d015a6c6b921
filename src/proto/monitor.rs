//! The body of MONITOR: which requests of others a client wants to see.
//!
//! Its fields: `layout/client.rs`. An outcome is a status: 0 = OK, or an error's code; `fffffffe`
//! is any error, `ffffffff` is any outcome.

use super::body::{BodyError, RequestReader, bad, put_u32s, put_u64s};
use beachdb_base::limits::MAX_MONITOR_KEY_BYTES;

const FIXED_BYTES: usize = 24;
const KEYS: u8 = 1;
const ANY_ERROR: u32 = u32::MAX - 1;
const ANY: u32 = u32::MAX;

/// A request to see other clients' requests that match a filter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MonitorRequest<'a> {
    /// Bit n = opcode n; 0 = all.
    pub opcodes: u64,
    /// One in this many matching requests is sampled. It is at least 1.
    pub one_in: u32,
    /// Only those that took at least so many microseconds.
    pub us_min: u32,
    /// How they ended.
    pub outcome: Outcome,
    /// Keys are wanted, too.
    pub keys: bool,
    /// Only those whose first key begins with this; empty = also those without a key.
    pub prefix: &'a [u8],
}

/// How a request ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// However.
    Any,
    /// With whichever error.
    AnyError,
    /// With this status; 0 = OK.
    Status(u32),
}

impl Outcome {
    /// Whether a reply with this status matches.
    #[must_use]
    pub const fn fits(self, status: u32) -> bool {
        match self {
            Self::Any => true,
            Self::AnyError => status != 0,
            Self::Status(wanted) => status == wanted,
        }
    }
}

impl<'a> MonitorRequest<'a> {
    /// Every request, without keys.
    pub const ALL: MonitorRequest<'static> = MonitorRequest {
        opcodes: 0,
        one_in: 1,
        us_min: 0,
        outcome: Outcome::Any,
        keys: false,
        prefix: b"",
    };

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let outcome = match self.outcome {
            Outcome::Any => ANY,
            Outcome::AnyError => ANY_ERROR,
            Outcome::Status(status) => status,
        };
        put_u64s(out, [self.opcodes]);
        put_u32s(out, [self.one_in, self.us_min, outcome]);
        out.extend_from_slice(&[u8::from(self.keys), 0, 0, 0]);
        out.extend_from_slice(self.prefix);
    }

    pub(super) fn decode(r: &RequestReader<'a>) -> Result<Self, BodyError> {
        r.len_at_least(FIXED_BYTES, "at least 24")?;
        let one_in = r.len32(8, "one in", 1.., "at least 1")? as u32;
        let flags = r.body[20];
        if flags & !KEYS != 0 {
            return Err(bad("flags", 20, "bit 0 (KEYS)", flags));
        }
        r.reserved(21..FIXED_BYTES)?;
        let prefix = &r.body[FIXED_BYTES..];
        if prefix.len() > MAX_MONITOR_KEY_BYTES {
            return Err(bad("prefix length", FIXED_BYTES, "at most 64", prefix.len()));
        }
        let outcome = match r.u32(16) {
            ANY => Outcome::Any,
            ANY_ERROR => Outcome::AnyError,
            status => Outcome::Status(status),
        };
        let keys = flags == KEYS;
        Ok(Self { opcodes: r.u64(0), one_in, us_min: r.u32(12), outcome, keys, prefix })
    }
}
