//! Small disks that the history fills: in runs with a history and suitable sizes, after the faults.
//!
//! All nodes of the quorum, or one of them, get a disk with little free space. A client then
//! overwrites one key with more bytes than fit. The live data always fits, so no node may refuse
//! writes for longer than `REFUSAL_NS`. Nobody restarts a node, or gives it more space.

use crate::hooks::{Node, Verdict, Violation};
use crate::shape::Shape;
use crate::world::World;
use beachdb_base::Nanos;
use std::collections::BTreeMap;

/// Smaller tables leave most of their disk block empty, so even the live data may not fit.
const TABLE_BYTES_MIN: u64 = 4 << 10;
/// Larger memtables make the disks so large that it takes too long to fill them.
const MEMTABLE_BYTES_MAX: usize = 64 << 10;
/// The free space of a small disk, in units of the node's reserve.
const FREE_RESERVES: u64 = 6;
/// The client writes this many reserves.
const WRITTEN_RESERVES: u64 = 8;
/// Within this time every node has measured its new disk, as if it had always been small.
const MEASURING_NS: u64 = 1_500_000_000;
/// The client gets this much time, because some worlds replicate large values slowly.
const WRITING_NS: u64 = 30_000_000_000;
/// The longest time without space. An abandoned scan keeps its snapshot for a minute.
const REFUSAL_NS: u64 = 90_000_000_000;
const LOOK_EVERY_NS: u64 = 100_000_000;

/// The mark of a node that had no space, and made some by itself.
pub const MADE_ROOM: &str = "small disk full of history, and freed again";

/// Whether a world gets small disks.
pub(crate) const fn is_suited(shape: &Shape) -> bool {
    shape.history_ns.is_some()
        && shape.memtable_bytes <= MEMTABLE_BYTES_MAX
        && shape.compaction.table_bytes >= TABLE_BYTES_MIN
        && shape.quality.bandwidth == 0
}

impl World {
    /// Makes disks small if the world is suited; `core` is a quorum without faults.
    pub(super) fn maybe_small_disks(&mut self, core: &[usize]) -> Verdict {
        if !is_suited(&self.shape) {
            return Ok(());
        }
        let random = &mut self.random;
        let one = random.below(core.len() as u64) as usize;
        let small = if random.chance(1, 2) { core } else { &core[one..=one] };
        self.small_disks(small)
    }

    fn small_disks(&mut self, small: &[usize]) -> Verdict {
        let Some(node) = self.machines[small[0]].node() else { return Ok(()) };
        let reserve = node.config().reserve_bytes;
        self.note(format_args!("=== the disks of slots {small:?} are small"));
        for slot in small {
            let disk = &self.machines[*slot].disk;
            disk.set_capacity(Some(disk.used_bytes() + FREE_RESERVES * reserve));
        }
        self.run_until(self.now.plus(MEASURING_NS))?;
        self.clients.overwrite(WRITTEN_RESERVES * reserve);
        let writing_ends = self.now.plus(WRITING_NS);
        let mut full_since = BTreeMap::new();
        while self.clients.is_overwriting() || !full_since.is_empty() {
            self.run_until(self.now.plus(LOOK_EVERY_NS))?;
            if self.now >= writing_ends {
                self.clients.overwrite(0);
            }
            for slot in small {
                self.look_at_space(*slot, &mut full_since)?;
            }
        }
        small.iter().for_each(|slot| self.machines[*slot].disk.set_capacity(None));
        Ok(())
    }

    /// Notes since when a node refuses writes, and judges how long that lasts.
    fn look_at_space(&mut self, slot: usize, full_since: &mut BTreeMap<usize, Nanos>) -> Verdict {
        let (now, s) = (self.now, &self.machines[slot]);
        let Some(node) = s.node().filter(|node| Node::is_read_only(node)) else {
            let was_full = full_since.remove(&slot).is_some();
            self.marks.add(MADE_ROOM, u64::from(was_full));
            return Ok(());
        };
        if now.since(*full_since.entry(slot).or_insert(now)) <= REFUSAL_NS {
            return Ok(());
        }
        let status = node.status(s.clock.local(now));
        let what = format!(
            "the live data of n{} fits on its disk, but it has refused writes for {} s ({}); its log \
             has {} bytes, and its tables have {}: {}",
            slot + 1,
            REFUSAL_NS / 1_000_000_000,
            status.read_only.unwrap_or_default(),
            status.log.map_or(0, |log| log.live_bytes),
            node.engine().snapshot_bytes(),
            self.describe()
        );
        Err(Violation::new("writes-on-small-disks", what))
    }
}
