//! `beachd recover --force-new-cluster` as a fault: an operator who does not wait makes a cluster
//! of one of a node, with the real [`Recovery`], which may crash on the way; the others come back
//! later, as they were.
//!
//! The result is two clusters, as requested. [`crate::check::formation`] checks that neither
//! accepts messages of the other, that no node joins the new one unasked, and that the recovered
//! node does not ask any node to begin the old one.
//!
//! These runs ([`crate::shape::Begin::Recovers`]) have no clients, because the replies of two
//! clusters are not one history. They also have no membership changes.

use super::machine::Health;
use super::processes::FIRST_DAY_MS;
use super::strike::{Undo, plan_of};
use super::{What, World, run_offline};
use crate::hooks::{Verdict, Violation};
use beachdb_base::{ClusterUid, Nanos};
use beachdb_env::sim::{CrashKind, SimClock, SimDisk, SimRandom};
use beachdb_env::{Env, Random};
use beachdb_node::testing::Host;
use beachdb_node::{NewCluster, RecoverError, Recovery, RecoveryPlan};
use std::path::Path;

/// The mark of a node that became a cluster of its own.
pub const RECOVERED: &str = "recovered as a cluster of its own";
/// The mark of a crash during that.
pub const RECOVER_CRASHED: &str = "crashed while recovering";
/// A node that has not begun yet is looked at again after this at most: what its peers have not
/// written yet is lost with them.
const PATIENCE_NS: u64 = 10_000_000;
/// So often.
const LOOKS: u64 = 1_000;

/// Runs `beachd recover` on a stopped node, and again after a crash. Also returns whether it
/// crashed.
pub fn recover_directory(
    disk: &SimDisk,
    dir: &Path,
    env: &Env,
    max_sessions: usize,
    random: &mut SimRandom,
) -> (Result<RecoveryPlan, RecoverError>, bool) {
    run_offline(disk, random, 2, |random| {
        let fresh = (random.next_u64() | 1, ClusterUid::drawn(random.next_u64()));
        let recovery = Recovery::prepare(env, dir, fresh, &NewCluster::default())?;
        recovery.with_lineage().with_max_sessions(max_sessions).carry_out()
    })
}

impl World {
    /// The operator makes a cluster of this node, as soon as it has begun.
    pub(super) fn recover(&mut self, slot: usize, looks: u64) -> Verdict {
        let s = &self.machines[slot];
        let has_begun = s.node().is_some_and(|n| !n.raft().membership().is_empty());
        if !has_begun || s.health != Health::Whole {
            if looks < LOOKS {
                let pause = self.random.below(PATIENCE_NS);
                self.after(pause, What::Undo(Undo::Recover { slot, looks: looks + 1 }));
            }
            return Ok(());
        }
        let mut random = SimRandom::new(self.random.next_u64());
        if random.chance(1, 2) {
            // The reason for all this: the others lost their power.
            for other in (0..self.machines.len()).filter(|other| *other != slot) {
                self.crash_if_up(other, plan_of(true, 1 + random.below(2_000)));
            }
        }
        self.crash(slot, plan_of(random.chance(1, 2), 1 + random.below(500)));
        let s = &mut self.machines[slot];
        let (plan, crashed) = recover_directory(
            &s.disk,
            s.dir(),
            &Host::new(SimClock::dated(FIRST_DAY_MS), s.disk.clone(), random.next_u64()).env(),
            self.shape.max_sessions,
            &mut random,
        );
        let plan = match plan {
            Ok(plan) => plan,
            // What it had begun was not durable.
            Err(RecoverError::NoData { .. }) => return Ok(()),
            Err(error) => {
                let what = format!("node {} cannot recover: {error}", slot + 1);
                return Err(Violation::new("recover-refused", what));
            }
        };
        if random.chance(1, 2) {
            // What it said is done is durable.
            s.disk.crash(CrashKind::PowerLoss);
        }
        let before = s.replica().expect("it has run");
        s.replicas.push(plan.identity.replica());
        s.recovered = Some(plan.cluster);
        let (after, cluster) = (plan.identity.replica(), plan.cluster);
        self.note(format_args!("n{} recovers as {after}, cluster {cluster}", slot + 1));
        self.marks.add(RECOVERED, 1);
        self.marks.add(RECOVER_CRASHED, u64::from(crashed));
        self.rules().formation.recovered(before, after, cluster);
        Ok(())
    }

    /// The end of such a run: each recovered node leads its own cluster.
    pub(super) fn finish_recovered(&mut self, timeouts: u64) -> Verdict {
        self.start_all()?;
        let leads = |world: &Self| {
            world.machines.iter().filter(|s| s.recovered.is_some()).all(|s| {
                s.node().is_some_and(|n| {
                    n.is_ready()
                        && Some(n.cluster()) == s.recovered
                        && n.raft().membership().voter_count() == 1
                })
            })
        };
        if !self.wait_for(timeouts, leads)? {
            let what =
                format!("a recovered node does not serve its new cluster: {}", self.describe());
            return Err(Violation::new("recovered-serves", what));
        }
        // The old ones meet the new one for a while, in peace.
        let end = self.now.plus(Nanos(4 * self.shape.election_timeout_ns).0);
        self.run_until(end)
    }
}
