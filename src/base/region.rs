//! Regions: contiguous ranges of keys, each with a Raft group of its own. `proto-spec/regions.md`
//! has the encodings.
//!
//! ```text
//!  before   1, epoch 0  [ first ................................................... last )
//!  split    1, epoch 1  [ first .. m )  2, epoch 1  [ m ........................... last )
//!  split                                2, epoch 2  [ m .. t )  3, epoch 2  [ t .. last )
//! ```
//!
//! Invariants:
//! - A region keeps its first key. A split lowers its end, and raises its epoch.
//! - A child starts at its parent's new epoch. So of two records that contain a key, the one with
//!   the higher epoch is newer.

mod change;
mod map;
mod range;
#[cfg(test)]
mod tests;

pub use change::{Birth, KeysChange, Split};
pub use map::RegionMap;
pub use range::{KeyRange, Misplaced, Span, first_key};

use crate::batch::BatchError;
use crate::ids::RegionId;
use crate::limits::{MAX_ADDRESS_BYTES, MAX_MEMBERS, MAX_REGION, MAX_SPLIT_KEY_BYTES};
use crate::reader::Reader;
use crate::{LogIndex, varint};

/// The distance between the ports of two consecutive regions on one machine.
pub const PORT_STEP: i64 = 100;

/// What is known about one region.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Region {
    /// Its number.
    pub id: RegionId,
    /// Its keys.
    pub range: KeyRange,
    /// The version of `range`; 0 before the first split.
    pub epoch: u64,
    /// The version of `addresses`: the entry in the region's log that set these members; 0 if that
    /// is unknown.
    pub members_at: LogIndex,
    /// The client addresses of its voters.
    pub addresses: Vec<String>,
    /// The client address of its leader; empty if that is unknown.
    pub leader: String,
}

impl Region {
    /// The only region of a cluster that was never split.
    #[must_use]
    pub fn whole() -> Self {
        Self { id: RegionId::FIRST, ..Self::default() }
    }

    /// Its addresses, the leader's first.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        let others = self.addresses.iter().filter(|address| **address != self.leader);
        std::iter::once(&self.leader).chain(others).filter(|at| !at.is_empty()).cloned().collect()
    }

    /// Appends the record to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for number in [self.id.0, self.epoch, self.members_at.0] {
            varint::put_u64(out, number);
        }
        varint::put_slice(out, &self.range.start);
        varint::put_slice(out, &self.range.end);
        varint::put_slice(out, self.leader.as_bytes());
        varint::put_u64(out, self.addresses.len() as u64);
        self.addresses.iter().for_each(|address| varint::put_slice(out, address.as_bytes()));
    }

    /// The record as bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode(&mut out);
        out
    }

    /// Reads all of `bytes` as one record.
    pub fn decode(bytes: &[u8]) -> Result<Self, BatchError> {
        let mut fields = Fields::new(bytes);
        let region = fields.region()?;
        fields.end().map(|()| region)
    }
}

impl RegionId {
    /// The region that a cluster starts with.
    pub const FIRST: Self = Self(1);

    /// Whether a region can have this number.
    #[must_use]
    pub const fn is_valid(self) -> bool {
        1 <= self.0 && self.0 <= MAX_REGION
    }

    /// The cluster name of this region, if region 1 has the name `first`.
    #[must_use]
    pub fn name(self, first: &str) -> String {
        if self == Self::FIRST { first.to_owned() } else { format!("{first}.{self}") }
    }

    /// The cluster name of region 1, if this region has the name `own`.
    #[must_use]
    pub fn first_name(self, own: &str) -> &str {
        let first = own.strip_suffix(&format!(".{self}")).filter(|_| self != Self::FIRST);
        first.unwrap_or(own)
    }

    /// The further region that a cluster name such as `shore.2` may stand for.
    #[must_use]
    pub fn in_name(name: &str) -> Option<Self> {
        let region = Self(name.rsplit_once('.')?.1.parse().ok()?);
        (region.is_valid() && region != Self::FIRST).then_some(region)
    }

    /// The port of region `other` on a machine where this region listens on `port`; `None` if there
    /// is no such port.
    #[must_use]
    pub fn port_of(self, other: Self, port: u16) -> Option<u16> {
        let moved = i64::from(port) + PORT_STEP * (other.0 as i64 - self.0 as i64);
        u16::try_from(moved).ok().filter(|port| *port > 0)
    }

    /// The same for `HOST:PORT`.
    #[must_use]
    pub fn address_of(self, other: Self, address: &str) -> Option<String> {
        let (host, port) = address.rsplit_once(':')?;
        let moved = format!("{host}:{}", self.port_of(other, port.parse().ok()?)?);
        (moved.len() <= MAX_ADDRESS_BYTES).then_some(moved)
    }
}

/// Reads the fields of a record or a change, and checks their limits.
#[derive(Debug)]
pub struct Fields<'a>(Reader<'a>);

impl<'a> Fields<'a> {
    /// Starts at the first byte.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(Reader::new(bytes))
    }

    const fn bad(&self, field: &'static str) -> BatchError {
        BatchError::RegionField { field, offset: self.0.offset() }
    }

    /// A varint of at most `max`.
    pub fn number(&mut self, field: &'static str, max: u64) -> Result<u64, BatchError> {
        let bad = self.bad(field);
        self.0.number().ok().filter(|number| *number <= max).ok_or(bad)
    }

    fn slice(&mut self, field: &'static str, max: usize) -> Result<&'a [u8], BatchError> {
        let len = self.number(field, max as u64)? as usize;
        self.0.take(len).map_err(|_| self.bad(field))
    }

    fn key(&mut self, field: &'static str) -> Result<Vec<u8>, BatchError> {
        let key = self.slice(field, MAX_SPLIT_KEY_BYTES)?;
        let is_reserved = key.starts_with(crate::batch::RESERVED_KEY_PREFIX);
        if is_reserved { Err(self.bad(field)) } else { Ok(key.to_vec()) }
    }

    fn address(&mut self) -> Result<String, BatchError> {
        let address = self.slice("address", MAX_ADDRESS_BYTES)?;
        match address.iter().all(u8::is_ascii_graphic) {
            true => Ok(address.iter().copied().map(char::from).collect()),
            false => Err(self.bad("address")),
        }
    }

    /// A record.
    pub fn region(&mut self) -> Result<Region, BatchError> {
        let id = RegionId(self.number("region", MAX_REGION)?);
        let epoch = self.number("epoch", u32::MAX.into())?;
        let members_at = LogIndex(self.number("members at", u64::MAX)?);
        let range = KeyRange { start: self.key("start")?, end: self.key("end")? };
        if !id.is_valid() || !range.contains(&range.start) {
            return Err(self.bad("region"));
        }
        let leader = self.address()?;
        let count = self.number("addresses", MAX_MEMBERS as u64)?;
        let addresses = (0..count).map(|_| self.address()).collect::<Result<_, _>>()?;
        Ok(Region { id, range, epoch, members_at, addresses, leader })
    }

    /// Fails if bytes remain.
    pub const fn end(&self) -> Result<(), BatchError> {
        self.0.end()
    }
}
