//! Checkpoints as a fault: an operator requests one, and it is restored on a separate machine after
//! the node has replied.
//!
//! ```text
//!  ADMIN checkpoint ─▶ node ─▶ "done, up to entry i" ─▶ a copy of the disk loses its power
//!    ─▶ `restore`, which may crash ─▶ a node opens the result ─▶ its rows equal the model at i
//! ```
//!
//! The copy is made at the moment of the reply, so it only has what was durable then. The node
//! itself continues.
//!
//! The restored cluster is not run here. `tests/black_box/checkpoint.rs` does that, with the real
//! programs.

use super::machine::Health;
use super::operator::Errand;
use super::{World, repair};
use crate::hooks::{Verdict, Violation};
use beachdb_base::{ClusterUid, LogIndex, NodeId, ReplicaId};
use beachdb_env::Random;
use beachdb_env::sim::{CrashKind, SimClock, SimRandom};
use beachdb_node::testing::Host;
use beachdb_node::{NodeConfig, RestorePlan, restore};
use beachdb_proto::{AdminRequest, Request};
use beachdb_raft::LogView as _;
use std::path::PathBuf;

/// The mark of a checkpoint that was restored and compared.
pub const RESTORED: &str = "checkpoint restored and compared";
/// The mark of a crash while one was restored.
pub const RESTORE_CRASHED: &str = "crashed while restoring a checkpoint";
/// The ids of the requests for checkpoints follow this one.
pub const FIRST_ID: u64 = 1 << 50;
const TARGET: &str = "restored";
const CLUSTER: &str = "copy";

fn path(number: u64) -> PathBuf {
    PathBuf::from(format!("/copy-{number}"))
}

impl World {
    /// The operator asks for a checkpoint, beside the data directory. Returns the connection.
    pub(super) fn ask_for_copy(&mut self, slot: usize) -> Option<u64> {
        let number = FIRST_ID + self.operator.next_number();
        let dir = path(number).display().to_string();
        let request = Request::Admin(AdminRequest::Checkpoint { dir: &dir });
        let conn = self.ask(slot, Errand::Load, number, &request);

        // A compaction of all keys replaces the files that are being copied, and purges the log.
        if number.is_multiple_of(2) {
            let request = Request::Admin(AdminRequest::Compact { start: b"", end: b"" });
            self.ask(slot, Errand::Load, 1, &request);
        }
        conn
    }

    /// Restores a checkpoint, and compares its rows with the model.
    pub(super) fn check_copy(&mut self, slot: usize, number: u64, index: LogIndex) -> Verdict {
        let disk = &self.machines[slot].disk.fork(self.random.next_u64());
        let is_rotten = self.machines[slot].health == Health::Rotten;
        let mut random = SimRandom::new(self.random.next_u64());
        let mut host = Host::new(SimClock::new(), disk.clone(), random.next_u64());
        repair(disk);
        host.crash(CrashKind::PowerLoss);

        let replica = ReplicaId { node: NodeId(1), incarnation: random.next_u64() | 1 };
        let plan = RestorePlan {
            range_end: None,
            from: path(number),
            data_dir: TARGET.into(),
            cluster_id: CLUSTER.into(),
            node_id: replica.node,
            incarnation: replica.incarnation,
            cluster: ClusterUid::drawn(random.next_u64()),
            peer_address: String::new(),
            client_address: String::new(),
        };
        if random.chance(1, 2) {
            disk.crash_at(disk.op_count() + random.below(60));
        }
        let outcome = loop {
            let outcome = restore(&host.env(), &plan, &Default::default(), &mut None);
            if !disk.is_down() {
                break outcome;
            }
            self.marks.add(RESTORE_CRASHED, 1);
            host.crash(CrashKind::PowerLoss);
        };
        let refused = |why: String| {
            let what = format!("the checkpoint of node {} at entry {index}: {why}", slot + 1);
            Err(Violation::new("checkpoints-can-be-restored", what))
        };
        match outcome {
            Err(_) if is_rotten => return Ok(()),
            Err(error) => return refused(error.to_string()),
            Ok(restored) if restored.description.applied.0 != index => {
                return refused(format!("it ends at {:?}", restored.description.applied));
            }
            Ok(_) => {}
        }
        // What it said is done is durable.
        host.crash(CrashKind::PowerLoss);
        let mut config = NodeConfig::new(TARGET, CLUSTER, replica.node, replica.incarnation);
        config.max_sessions = self.shape.max_sessions;
        let node = match host.start(config) {
            Ok(node) => node,
            Err(error) => return refused(error.to_string()),
        };
        if node.log().last().0 <= index {
            return refused(format!("its log ends at {:?}", node.log().last()));
        }
        self.note(format_args!("the checkpoint of n{} at {index} is restored", slot + 1));
        self.marks.add(RESTORED, 1);
        self.rules().only_judge().restored(node)
    }
}
