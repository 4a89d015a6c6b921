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

use super::hooks::{SlotState, SlotView, Verdict, Violation};
use super::slot::{Health, repair};
use super::strike::Undo;
use super::world::{Core, OPERATOR_CONN, What, World};
use beachdb_base::{ClusterUid, LogIndex, NodeId, ReplicaId};
use beachdb_env::Random;
use beachdb_env::sim::{CrashKind, SimClock, SimDisk, SimRandom};
use beachdb_node::testing::internal::Host;
use beachdb_node::{NodeConfig, Origin, RestorePlan, restore};
use beachdb_proto::{AdminRequest, Request, Response};
use beachdb_raft::LogView as _;
use std::path::PathBuf;

/// The mark of a checkpoint that was restored and compared.
pub const RESTORED: &str = "checkpoint restored and compared";
/// The mark of a crash while one was restored.
pub const RESTORE_CRASHED: &str = "crashed while restoring a checkpoint";
/// Requests for checkpoints come on this connection.
pub(super) const COPY_CONN: u64 = OPERATOR_CONN | 1;
/// This bit marks the id of a request for a compaction.
const COMPACTION: u64 = 1 << 32;
const TARGET: &str = "restored";
const CLUSTER: &str = "copy";

/// A disk with a checkpoint on it.
#[derive(Debug)]
pub struct Copy {
    slot: usize,
    disk: SimDisk,
    from: PathBuf,
    index: LogIndex,
    /// Bits of it were flipped: it may be refused.
    rotten: bool,
}

fn path(number: u64) -> PathBuf {
    PathBuf::from(format!("/copy-{number}"))
}

impl Core {
    /// The operator asks for a checkpoint, beside the data directory.
    pub(super) fn ask_for_copy(&mut self, slot: usize) {
        if self.slots[slot].state != SlotState::Up {
            return;
        }
        self.operator.copies += 1;
        let number = self.operator.copies;
        let dir = path(number).display().to_string();
        let request = Request::Admin(AdminRequest::Checkpoint { dir: &dir });
        self.ask(slot, COPY_CONN, number, &request);

        // A compaction of all keys replaces the files that are being copied, and purges the log.
        if number.is_multiple_of(2) && self.slots[slot].state == SlotState::Up {
            let request = Request::Admin(AdminRequest::Compact { start: b"", end: b"" });
            self.ask(slot, COPY_CONN, COMPACTION | number, &request);
        }
    }

    /// The answer: from here on it is durable.
    pub(super) fn copy_answered(&mut self, slot: usize, origin: Origin, response: &Response) {
        if origin.request_id & COMPACTION != 0 {
            return;
        }
        let Response::Written { index, .. } = *response else { return };
        let s = &self.slots[slot];
        let copy = Copy {
            slot,
            disk: s.host.disk.fork(self.random.next_u64()),
            from: path(origin.request_id),
            index,
            rotten: s.health == Health::Rotten,
        };
        self.after(0, What::Undo(Undo::Copied(Box::new(copy))));
    }
}

impl World {
    /// Restores a checkpoint, and compares its rows with the model.
    pub(super) fn check_copy(&mut self, copy: &Copy) -> Verdict {
        let Copy { slot, disk, from, index, rotten } = copy;
        let mut random = SimRandom::new(self.core.random.next_u64());
        let mut host = Host::new(SimClock::new(), disk.clone(), random.next_u64());
        repair(disk);
        host.crash(CrashKind::PowerLoss);

        let replica = ReplicaId { node: NodeId(1), incarnation: random.next_u64() | 1 };
        let plan = RestorePlan {
            range_end: None,
            from: from.clone(),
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
            let outcome = restore(&host.env(), &plan);
            if !disk.is_down() {
                break outcome;
            }
            *self.core.struck.entry(RESTORE_CRASHED).or_default() += 1;
            host.crash(CrashKind::PowerLoss);
        };
        let refused = |why: String| {
            let what = format!("the checkpoint of node {} at entry {index}: {why}", slot + 1);
            Err(Violation::new("checkpoints-can-be-restored", what))
        };
        match outcome {
            Err(_) if *rotten => return Ok(()),
            Err(error) => return refused(error.to_string()),
            Ok(restored) if restored.description.applied.0 != *index => {
                return refused(format!("it ends at {:?}", restored.description.applied));
            }
            Ok(_) => {}
        }
        // What it said is done is durable.
        host.crash(CrashKind::PowerLoss);
        let mut config = NodeConfig::new(TARGET, CLUSTER, replica.node, replica.incarnation);
        config.max_sessions = self.core.shape.max_sessions;
        let node = match host.start(config) {
            Ok(node) => node,
            Err(error) => return refused(error.to_string()),
        };
        if node.log().last().0 <= *index {
            return refused(format!("its log ends at {:?}", node.log().last()));
        }
        let text = self.core.slots[*slot].replica;
        self.core.note(format_args!("the checkpoint of {text} at {index} is restored"));
        *self.core.struck.entry(RESTORED).or_default() += 1;
        let dir = PathBuf::from(TARGET);
        let view = SlotView {
            slot: *slot,
            replica,
            life: 1,
            state: SlotState::Up,
            node: Some(node),
            disk,
            dir: &dir,
        };
        self.observer.restored(&view)
    }
}
