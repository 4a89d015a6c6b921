//! [`Layout`]: which slot holds the node of which machine and region.
//!
//! ```text
//!            machine 0   1   2   3
//!  region 1     slot 0   1   2   3     a row is a Raft group
//!  region 2          4   5   6   7     a column shares a process, a disk, and the network links
//! ```
//!
//! Most runs have only the first row. A machine has the number of its first slot, and that slot
//! records the faults of the disk.

use beachdb_base::{NodeId, RegionId};
use std::fmt;

/// A slot in the trace: `n3`, or `n3/2` in region 2.
#[derive(Clone, Copy, Debug)]
pub struct Name(NodeId, RegionId);

/// Numbers the slots of a world.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    pub machines: usize,
}

impl Layout {
    pub const fn slot(self, node: NodeId, region: RegionId) -> usize {
        (region.0 as usize - 1) * self.machines + node.0 as usize - 1
    }

    pub const fn machine(self, slot: usize) -> usize {
        slot % self.machines
    }

    pub const fn region(self, slot: usize) -> RegionId {
        RegionId((slot / self.machines) as u64 + 1)
    }

    /// The other slots of the same region.
    pub fn peers(self, slot: usize) -> impl Iterator<Item = usize> {
        let first = slot - self.machine(slot);
        (first..first + self.machines).filter(move |peer| *peer != slot)
    }

    /// The slots of the same machine, including `slot`, in a world with `slots` slots.
    pub fn column(self, slot: usize, slots: usize) -> impl Iterator<Item = usize> {
        (self.machine(slot)..slots).step_by(self.machines)
    }

    pub const fn name(self, slot: usize) -> Name {
        Name(NodeId(self.machine(slot) as u64 + 1), self.region(slot))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self(node, RegionId::FIRST) => write!(f, "n{node}"),
            Self(node, region) => write!(f, "n{node}/{region}"),
        }
    }
}
