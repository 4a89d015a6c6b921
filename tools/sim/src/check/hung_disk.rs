//! [`HungDisk`]: a leader whose disk completes nothing any more gives up the lead, if a majority
//! can elect and serve without it.
//!
//! The answers of the other nodes show that: they arrive, and appends become durable there in much
//! less time. Where all disks are as slow, or a majority cannot be reached, the leader leads on.
//! The rule is the node's own, so it must have held for a while: a leader looks at each heartbeat.

use crate::hooks::{Node, Step, StepKind, Verdict, Violation};
use beachdb_base::{Nanos, ReplicaId};
use beachdb_raft::{ProgressState, Role};

/// How much slower than the others the disk is. Higher than the factor of `raft::disks`, so that a
/// leader has seen it before.
const SLOWER_BY: u64 = 5;

/// Checks how the cluster reacts to a hung disk.
pub struct HungDisk {
    /// Since when each slot's leader should have stepped down, by its own clock.
    since: Vec<Option<(ReplicaId, Nanos)>>,
}

impl HungDisk {
    /// For a run with this many slots.
    #[must_use]
    pub fn new(slots: usize) -> Self {
        Self { since: vec![None; slots] }
    }

    /// A step was taken.
    pub fn after_step(&mut self, step: &Step<'_>) -> Verdict {
        if step.kind != StepKind::Tick {
            return Ok(());
        }
        let since = &mut self.since[step.slot];
        if !can_be_replaced(step.local, step.node) {
            *since = None;
            return Ok(());
        }
        let (replica, began) = *since.get_or_insert((step.replica, step.local));
        let timeout_ns = step.node.config().raft.election_timeout_ns;
        if replica != step.replica || step.local.since(began) <= timeout_ns / 2 {
            return Ok(());
        }
        let stalled = step.node.raft().status().stalled_since;
        let what = format!(
            "{replica} is still leader at {}, although its log sync hangs since {stalled:?}",
            step.local
        );
        Err(Violation::new("hung-disk-loses-leadership", what))
    }

    /// The process of a slot is gone.
    pub fn stopped(&mut self, slot: usize) {
        self.since[slot] = None;
    }
}

fn can_be_replaced(now: Nanos, node: &Node) -> bool {
    if node.raft().role() != Role::Leader {
        return false;
    }
    let status = node.raft().status();
    let stalled_ns = status.stalled_since.map_or(0, |since| now.since(since));
    if stalled_ns <= node.config().raft.election_timeout_ns {
        return false;
    }
    // One that waits for a snapshot cannot commit anything yet.
    let able = |f: &&beachdb_raft::FollowerStatus| {
        let is_fast = f.append_ns.saturating_mul(SLOWER_BY) < stalled_ns;
        f.voter && f.recent && f.state != ProgressState::Snapshot && is_fast
    };
    2 * status.followers.iter().filter(able).count() > node.raft().membership().voter_count()
}
