//! [`KeysChange`]: the body of a KEYS entry, which changes the range of a region or what it knows
//! about other regions.

use super::{Fields, Region};
use crate::batch::BatchError;
use crate::hash::key_hash;
use crate::ids::RegionId;
use crate::limits::{MAX_MEMBERSHIP_BYTES, MAX_REGION};
use crate::{ClusterUid, Member, Membership, NodeId, ReplicaId, varint};
use std::fmt;

const RESERVE: u8 = 1;
const SPLIT: u8 = 2;
const BEGIN: u8 = 3;
const LOCATE: u8 = 4;
const SHRINK: u8 = 5;

/// A change of a region's range, or of what it knows about other regions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeysChange {
    /// Region 1 issues the next region number, which is also greater than this one.
    Reserve(RegionId),
    /// The region gives its last keys to a child.
    Split(Box<Split>),
    /// The first entry in the log of a child.
    Begin(Box<Birth>),
    /// The range and the addresses of another region.
    Locate(Region),
    /// `beachd restore --range-end`: the region drops its keys from this one on.
    Shrink(Vec<u8>),
}

/// Both regions after a split.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Birth {
    /// The region that is split.
    pub parent: Region,
    /// The new region.
    pub child: Region,
    /// The node that campaigns first in the child.
    pub first_leader: NodeId,
    /// The uid of region 1, by which clients name the whole cluster.
    pub first_uid: ClusterUid,
}

/// A split, as the parent's log has it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Split {
    /// The result.
    pub birth: Birth,
    /// The child's uid.
    pub uid: ClusterUid,
    /// The parent's replicas that create a replica of the child, with the addresses that it will
    /// have.
    pub members: Membership,
}

impl Split {
    /// The replica of the child that a replica of the parent creates.
    #[must_use]
    pub fn child_replica(&self, parent: ReplicaId) -> ReplicaId {
        let numbers = [self.uid.0, parent.node.0, parent.incarnation].map(u64::to_be_bytes);
        ReplicaId { node: parent.node, incarnation: key_hash(numbers.as_flattened()).max(1) }
    }

    /// The first members of the child.
    #[must_use]
    pub fn child_members(&self) -> Membership {
        let mut members = Membership::new();
        for member in self.members.members() {
            members
                .insert(Member { replica: self.child_replica(member.replica), ..member.clone() });
        }
        members
    }
}

impl Birth {
    fn encode(&self, out: &mut Vec<u8>) {
        self.parent.encode(out);
        self.child.encode(out);
        varint::put_u64(out, self.first_leader.0);
        varint::put_u64(out, self.first_uid.0);
    }

    fn decode(fields: &mut Fields<'_>) -> Result<Self, BatchError> {
        let parent = fields.region()?;
        let child = fields.region()?;
        let is_adjacent = !parent.range.end.is_empty() && parent.range.end == child.range.start;
        if !is_adjacent || parent.id == child.id || parent.epoch != child.epoch {
            return Err(fields.bad("child"));
        }
        let first_leader = NodeId(fields.number("first leader", u64::MAX)?);
        let first_uid = ClusterUid(fields.number("first uid", u64::MAX)?);
        Ok(Self { parent, child, first_leader, first_uid })
    }
}

impl KeysChange {
    /// Appends the change to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Reserve(above) => {
                out.push(RESERVE);
                varint::put_u64(out, above.0);
            }
            Self::Split(split) => {
                out.push(SPLIT);
                split.birth.encode(out);
                varint::put_u64(out, split.uid.0);
                varint::put_slice(out, &split.members.encode());
            }
            Self::Begin(birth) => {
                out.push(BEGIN);
                birth.encode(out);
            }
            Self::Locate(region) => {
                out.push(LOCATE);
                region.encode(out);
            }
            Self::Shrink(end) => {
                out.push(SHRINK);
                varint::put_slice(out, end);
            }
        }
    }

    /// Reads all of `bytes` as one change.
    pub fn decode(bytes: &[u8]) -> Result<Self, BatchError> {
        let mut fields = Fields::new(bytes);
        let change = match fields.number("change", SHRINK.into())? as u8 {
            RESERVE => Self::Reserve(RegionId(fields.number("region", MAX_REGION)?)),
            SPLIT => {
                let birth = Birth::decode(&mut fields)?;
                let uid = ClusterUid(fields.number("uid", u64::MAX)?);
                let members = Membership::decode(fields.slice("members", MAX_MEMBERSHIP_BYTES)?);
                let members = members.map_err(|_| fields.bad("members"))?;
                Self::Split(Box::new(Split { birth, uid, members }))
            }
            BEGIN => Self::Begin(Box::new(Birth::decode(&mut fields)?)),
            LOCATE => Self::Locate(fields.region()?),
            SHRINK => Self::Shrink(fields.key("end")?),
            _ => return Err(fields.bad("change")),
        };
        fields.end().map(|()| change)
    }
}

impl fmt::Display for KeysChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reserve(above) => write!(f, "reserve a region number above {above}"),
            Self::Split(split) => {
                let Birth { parent, child, .. } = &split.birth;
                let at = child.range.start.escape_ascii();
                let epoch = child.epoch;
                write!(
                    f,
                    "split region {} at \"{at}\": region {}, epoch {epoch}",
                    parent.id, child.id
                )
            }
            Self::Begin(birth) => {
                let Region { id, range, epoch, .. } = &birth.child;
                let start = range.start.escape_ascii();
                let end = range.end.escape_ascii();
                write!(f, "begin region {id}: \"{start}\"..\"{end}\", epoch {epoch}")
            }
            Self::Locate(region) => {
                write!(f, "locate region {} at {}", region.id, region.addresses.join(","))
            }
            Self::Shrink(end) => write!(f, "end the range at \"{}\"", end.escape_ascii()),
        }
    }
}
