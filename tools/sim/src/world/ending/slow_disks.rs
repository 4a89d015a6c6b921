//! Disks that are slow on all nodes: in one run of `ONE_IN`, when the faults are over. Each sync of
//! a log takes from half an election timeout to three of them, as on a storage network that is
//! overloaded. In half of these runs the leader's process dies at the beginning.
//!
//! No disk hangs, so writes must go on being committed: in every `LOOK_SYNCS` syncs and
//! `LOOK_TIMEOUTS` longest election timeouts some node of the quorum applies new ones. The first
//! entry of each term is none of them. The quorum may also wait for a follower that catches up.

use crate::hooks::{Verdict, Violation};
use crate::shape::between;
use crate::world::World;
use crate::world::strike::plan_of;
use beachdb_base::{LogIndex, Term};

/// All disks are slow in one of this many runs.
const ONE_IN: u64 = 4;
/// A write waits for two syncs of the leader and two of a follower, and an election for as many
/// before that.
const LOOK_SYNCS: u64 = 10;
/// An election, and the time for which a client waits for its last answer.
const LOOK_TIMEOUTS: u64 = 4;
/// How often it is looked.
const LOOKS: u64 = 3;

/// The mark of a run with such disks.
pub const SLOW_DISKS: &str = "all disks slow";

impl World {
    /// Makes the disks slow now and then; `core` is a quorum without faults.
    pub(super) fn maybe_slow_disks(&mut self, core: &[usize]) -> Verdict {
        if !self.random.chance(1, ONE_IN) {
            return Ok(());
        }
        let timeout_ns = self.shape.election_timeout_ns;
        let sync_ns = between(&mut self.random, (timeout_ns / 2, 3 * timeout_ns));
        let elects = self.random.chance(1, 2);
        self.slow_disks(core, sync_ns, elects)
    }

    fn slow_disks(&mut self, core: &[usize], sync_ns: u64, elects: bool) -> Verdict {
        self.marks.add(SLOW_DISKS, 1);
        self.note(format_args!("=== each sync takes {} ms", sync_ns / 1_000_000));
        for slot in core {
            self.machines[*slot].faults.sync_ns = Some(sync_ns);
        }
        if let Some(leader) = self.leader().filter(|_| elects) {
            self.crash(leader, plan_of(false, 1));
        }
        let look_ns = LOOK_SYNCS * sync_ns + LOOK_TIMEOUTS * 2 * self.shape.election_timeout_ns;
        for _ in 0..LOOKS {
            let before = self.applied_by(core);
            let slowest = self.least_applied(core);
            self.run_until(self.now.plus(look_ns))?;
            let after = self.applied_by(core);
            // Each new leader begins its term with an entry of its own.
            let terms = after.1.0 - before.1.0;
            let catches_up = slowest < self.least_applied(core).min(before.0);
            if after.0.0 - before.0.0 <= terms && !catches_up {
                let what = format!(
                    "each sync of slots {core:?} takes {} ms, but no write was committed in {} ms: {}",
                    sync_ns / 1_000_000,
                    look_ns / 1_000_000,
                    self.describe()
                );
                return Err(Violation::new("writes-on-slow-disks", what));
            }
        }
        for slot in core {
            self.machines[*slot].faults.sync_ns = None;
        }
        Ok(())
    }

    fn least_applied(&self, core: &[usize]) -> LogIndex {
        core.iter().map(|slot| self.applied_by(&[*slot]).0).min().unwrap_or_default()
    }

    /// Index and term of the newest entry that one of these nodes has applied.
    fn applied_by(&self, core: &[usize]) -> (LogIndex, Term) {
        let nodes = core.iter().filter_map(|slot| self.machines[*slot].node());
        nodes.map(|node| node.machine().applied()).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shape::RunOptions;
    use beachdb_base::Nanos;

    /// A cluster commits writes even if every sync takes longer than an election timeout.
    #[test]
    fn slow_disks_commit_writes() {
        for (seed, elects) in [(1, false), (2, true)] {
            let options = RunOptions::given(seed, 3, 0.1);
            let mut world = World::new(&options, Vec::new(), false, None).with_one_cluster();
            assert_eq!(world.run_until(Nanos::from_millis(10_000)), Ok(()));
            let sync_ns = world.shape.election_timeout_ns * 3 / 2;
            assert_eq!(world.slow_disks(&[0, 1, 2], sync_ns, elects), Ok(()));
        }
    }

    #[test]
    fn hung_disks_break_the_rule() {
        let mut world =
            World::new(&RunOptions::given(1, 3, 0.1), Vec::new(), false, None).with_one_cluster();
        assert_eq!(world.run_until(Nanos::from_millis(10_000)), Ok(()));
        for slot in &mut world.machines {
            slot.faults.hung_until[0] = Nanos::MAX;
        }
        let violation =
            world.slow_disks(&[0, 1, 2], 1_000_000_000, false).expect_err("none is written");
        assert_eq!(violation.rule, "writes-on-slow-disks");
    }
}
