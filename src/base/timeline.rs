//! The map from times of day to revisions.

#[cfg(feature = "full")]
mod moment;

#[cfg(feature = "full")]
pub use moment::{Choice, Moment, TimelineView, show_time};

use serde::{Deserialize, Serialize};

/// The leader had applied `seq` at this time, in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct TimeMark {
    /// The last applied sequence number.
    pub seq: u64,
    /// The time on the leader's clock.
    pub unix_ms: u64,
}

impl TimeMark {
    pub(crate) const BYTES: usize = 16;

    pub(crate) const fn encode(self) -> [u8; Self::BYTES] {
        ((self.seq as u128) << 64 | self.unix_ms as u128).to_be_bytes()
    }

    pub(crate) const fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        let both = u128::from_be_bytes(*bytes);
        Self { seq: (both >> 64) as u64, unix_ms: both as u64 }
    }
}
