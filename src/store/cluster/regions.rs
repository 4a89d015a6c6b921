//! [`RegionRows`]: the keys of this region, and the other regions as its log records them.
//!
//! Each region has one row. `proto-spec/regions.md` has the layouts. A cluster without these rows
//! is region 1, and has all keys.
//!
//! Invariant: the rows change only by KEYS entries, and when `beachd restore` or `recover` begins a
//! new history.

use crate::apply::row_name;
use crate::session::RowError;
use beachdb_base::batch::{BatchError, RESERVED_KEY_PREFIX};
use beachdb_base::limits::MAX_REGION;
use beachdb_base::region::{Birth, Fields, KeyRange, Region, RegionMap};
use beachdb_base::{ClusterUid, InternalOp, LogIndex, RegionId, varint};

/// The byte after [`RESERVED_KEY_PREFIX`] in the key of this region's row.
pub const OWN_ROW: u8 = b'r';
/// The byte after [`RESERVED_KEY_PREFIX`] in the keys of the other regions' rows.
pub const OTHER_ROWS: u8 = b'g';
const ROW_VERSION: u8 = 1;

/// Why a KEYS entry changes nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum RegionRefusal {
    #[error("only region 1 issues region numbers")]
    NotFirst,
    #[error("all {MAX_REGION} region numbers have been issued")]
    NoNumber,
    #[error("another split has changed this region in the meantime; see beachctl region list")]
    Outdated,
    #[error("region {0} exists already")]
    Exists(RegionId),
    #[error("the key is not inside the range of this region")]
    Outside,
}

/// The records of this region and of the others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionRows {
    own: Region,
    /// Whether the own row exists.
    is_stored: bool,
    /// The highest region number that region 1 has issued.
    highest: RegionId,
    /// The uid of region 1 when this region was created; none in region 1.
    first_uid: ClusterUid,
    others: RegionMap,
}

impl Default for RegionRows {
    fn default() -> Self {
        Self {
            own: Region::whole(),
            is_stored: false,
            highest: RegionId::FIRST,
            first_uid: ClusterUid::NONE,
            others: RegionMap::default(),
        }
    }
}

impl RegionRows {
    /// Takes one of the rows.
    pub fn take_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), RowError> {
        let Some((&ROW_VERSION, fields)) = value.split_first() else {
            return Err(RowError::new(key, "not version 1 of a region"));
        };
        let taken = match key[RESERVED_KEY_PREFIX.len()] {
            OWN_ROW => self.take_own(Fields::new(fields)),
            _ => Region::decode(fields).map(|region| self.others.learn(&region)),
        };
        taken.map_err(|error| RowError::new(key, error.to_string()))
    }

    fn take_own(&mut self, mut fields: Fields<'_>) -> Result<(), BatchError> {
        self.highest = RegionId(fields.number("highest", MAX_REGION)?);
        self.first_uid = ClusterUid(fields.number("first uid", u64::MAX)?);
        self.own = fields.region()?;
        self.is_stored = true;
        fields.end()
    }

    /// This region, without addresses.
    pub const fn own(&self) -> &Region {
        &self.own
    }

    /// The keys of this region.
    pub const fn range(&self) -> &KeyRange {
        &self.own.range
    }

    /// This region's number; `None` if the cluster has never used regions.
    pub fn id(&self) -> Option<RegionId> {
        self.is_stored.then_some(self.own.id)
    }

    /// The uid of the first region's cluster.
    pub const fn first_uid(&self) -> ClusterUid {
        self.first_uid
    }

    /// The other regions.
    pub const fn others(&self) -> &RegionMap {
        &self.others
    }

    /// Issues a number that is greater than `above`.
    pub fn reserve(
        &mut self,
        above: RegionId,
        rows: &mut Vec<InternalOp>,
    ) -> Result<RegionId, RegionRefusal> {
        let next = self.highest.max(above).next();
        if self.own.id != RegionId::FIRST {
            return Err(RegionRefusal::NotFirst);
        }
        if !next.is_valid() {
            return Err(RegionRefusal::NoNumber);
        }
        self.highest = next;
        self.store_own(rows);
        Ok(next)
    }

    /// Whether this is a split of the present range.
    pub fn check_split(&self, Birth { parent, child, .. }: &Birth) -> Result<(), RegionRefusal> {
        let whole = KeyRange::new(&parent.range.start, &child.range.end);
        if (parent.id, parent.epoch, &whole) != (self.own.id, self.own.epoch + 1, self.range()) {
            return Err(RegionRefusal::Outdated);
        }
        self.others.get(child.id).map_or(Ok(()), |_| Err(RegionRefusal::Exists(child.id)))
    }

    /// Becomes `own`, one half of a split. Returns the keys of the other half.
    pub fn divide(&mut self, own: &Region, other: &Region, rows: &mut Vec<InternalOp>) -> KeyRange {
        let Region { id, range, epoch, .. } = own.clone();
        self.own = Region { id, range, epoch, ..Region::default() };
        self.store_own(rows);
        self.locate(other, rows);
        other.range.clone()
    }

    /// Becomes the child. Returns the keys that the parent keeps.
    pub fn begin(&mut self, birth: &Birth, rows: &mut Vec<InternalOp>) -> KeyRange {
        self.first_uid = birth.first_uid;
        self.divide(&birth.child, &birth.parent, rows)
    }

    /// Ends the range at `end`. Returns the keys that it loses.
    pub fn shrink(
        &mut self,
        end: &[u8],
        rows: &mut Vec<InternalOp>,
    ) -> Result<KeyRange, RegionRefusal> {
        if *end <= *self.range().start || !self.range().contains(end) {
            return Err(RegionRefusal::Outside);
        }
        let lost = KeyRange::new(end, &self.range().end);
        self.own.range.end = end.to_vec();
        self.own.epoch += 1;
        self.store_own(rows);
        Ok(lost)
    }

    /// Stores what is new in the record of another region. Leaders change too often to be stored.
    pub fn locate(&mut self, region: &Region, rows: &mut Vec<InternalOp>) {
        if region.id != self.own.id {
            self.others.learn(&Region { leader: String::new(), ..region.clone() });
            rows.extend(self.others.get(region.id).map(other_row));
        }
    }

    /// A new history begins. The stored addresses and the uid of region 1 may be those of the
    /// cluster that it replaces.
    pub fn forget_addresses(&mut self, rows: &mut Vec<InternalOp>) {
        if !std::mem::replace(&mut self.first_uid, ClusterUid::NONE).is_none() {
            self.store_own(rows);
        }
        let forget = |region: &Region| Region {
            members_at: LogIndex::ZERO,
            addresses: Vec::new(),
            ..region.clone()
        };
        let others: Vec<Region> = self.others.iter().map(forget).collect();
        rows.extend(others.iter().map(other_row));
        self.others = others.iter().collect();
    }

    fn store_own(&mut self, rows: &mut Vec<InternalOp>) {
        let mut value = vec![ROW_VERSION];
        varint::put_u64(&mut value, self.highest.0);
        varint::put_u64(&mut value, self.first_uid.0);
        self.own.encode(&mut value);
        rows.push(InternalOp::put(&[OWN_ROW], value));
        self.is_stored = true;
    }
}

fn other_row(region: &Region) -> InternalOp {
    let mut value = vec![ROW_VERSION];
    region.encode(&mut value);
    InternalOp::put(&row_name(OTHER_ROWS, region.id.0), value)
}
