//! [`Machine`]: a disk and a command line, and the `beachd` that runs on them.

use super::LocalClock;
use super::flags::Flags;
use super::system::SimSystem;
use crate::hooks::{LoopId, Node};
use beachdb_base::{ClusterUid, Nanos, RegionId, ReplicaId};
use beachdb_env::Lane;
use beachdb_env::sim::{CrashKind, SimClock, SimDisk};
use beachdb_server::Daemon;
use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::rc::Rc;

/// A running `beachd`.
pub struct Process {
    pub loops: BTreeMap<RegionId, Loop>,
    pub clock: SimClock,
    /// It gets no processor until then.
    pub paused_until: Nanos,
    /// When it got SIGTERM.
    pub signaled_at: Option<Nanos>,
    /// How long the machine is down if the process ends by itself.
    pub restart_ms: u64,
}

/// The event loop of one region.
pub struct Loop {
    pub id: LoopId,
    pub daemon: Daemon,
    pub system: Rc<SimSystem>,
    /// When its next turn is planned.
    pub turn_at: Option<Nanos>,
    /// Its last turn lasts until then.
    pub busy_until: Nanos,
    /// The number of jobs in each lane that have a time to run.
    pub planned_jobs: [usize; Lane::ALL.len()],
}

/// What the operator wants of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Goal {
    /// To be a voter.
    In,
    /// Not to be a member, until then.
    Out(Nanos),
}

impl Goal {
    /// Whether the node should be a member at this time.
    #[must_use]
    pub fn is_in(self, now: Nanos) -> bool {
        match self {
            Self::In => true,
            Self::Out(until) => until <= now,
        }
    }
}

/// How whole a slot's data is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health {
    /// All that was synced is there.
    Whole,
    /// Bits were flipped; it may refuse to start, fail reads, or stop.
    Rotten,
    /// It is another incarnation, on its way back into the cluster.
    Returning,
}

/// What to do when a planned crash strikes.
#[derive(Clone, Copy, Debug)]
pub struct CrashPlan {
    /// What dies.
    pub kind: CrashKind,
    /// For how long.
    pub down_ms: u64,
}

/// The faults of a machine's disk that have not ended.
#[derive(Default)]
pub struct DiskFaults {
    /// What a planned crash of the disk means.
    pub crash: Option<CrashPlan>,
    /// A crash after this many changes of the next process.
    pub crash_on_start: Option<(u64, CrashPlan)>,
    /// An operation was made to fail, so the process may stop.
    pub has_failure: bool,
    /// A lack of space explains errors until then.
    pub full_until: Nanos,
    /// Each job of the log takes this long, whatever else is slow.
    pub sync_ns: Option<u64>,
    /// Every job takes this many times as long, until then.
    pub slow: (u64, Nanos),
    /// No job of a lane runs before its time.
    pub hung_until: [Nanos; Lane::ALL.len()],
}

pub struct Machine {
    pub flags: Flags,
    pub disk: SimDisk,
    pub faults: DiskFaults,
    /// The rate and the origin of its clock.
    pub clock: LocalClock,
    /// Its time of day is wrong by this much, until it gets a new disk.
    pub behind_ms: u64,
    pub process: Option<Process>,
    /// It grows whenever a process starts, ends, or opens its node again.
    pub life: u64,
    /// A service manager starts the process again after each end.
    pub is_supervised: bool,
    /// The operator has started it at some time.
    pub was_used: bool,
    /// The last process ended after a complete drain.
    pub was_drained: bool,
    /// The replicas that have run here, oldest first.
    pub replicas: Vec<ReplicaId>,
    /// The operator expects that the next start refuses the directory.
    pub expects_refusal: bool,
    /// The error of a start that was refused as expected.
    pub refusal: Option<Box<dyn Error>>,
    pub health: Health,
    pub goal: Goal,
    /// The cluster that a fault has recovered from its data.
    pub recovered: Option<ClusterUid>,
}

impl Machine {
    pub fn new(flags: Flags, disk: SimDisk) -> Self {
        Self {
            flags,
            disk,
            faults: DiskFaults::default(),
            clock: LocalClock::new(Nanos::ZERO, Nanos::ZERO, 1_000_000),
            behind_ms: 0,
            process: None,
            life: 0,
            is_supervised: false,
            was_used: false,
            was_drained: false,
            replicas: Vec::new(),
            expects_refusal: false,
            refusal: None,
            health: Health::Whole,
            goal: Goal::In,
            recovered: None,
        }
    }

    pub const fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// The replica of the last process.
    pub fn replica(&self) -> Option<ReplicaId> {
        self.replicas.last().copied()
    }

    pub fn node(&self) -> Option<&Node> {
        self.node_of(RegionId::FIRST)
    }

    pub fn node_of(&self, region: RegionId) -> Option<&Node> {
        Some(self.process.as_ref()?.loops.get(&region)?.daemon.node())
    }

    pub fn loops(&self) -> impl Iterator<Item = &Loop> {
        self.process.iter().flat_map(|process| process.loops.values())
    }

    /// The loop, unless it has ended.
    pub fn loop_mut(&mut self, id: LoopId) -> Option<&mut Loop> {
        self.process.as_mut()?.loops.get_mut(&id.region).filter(|it| it.id == id)
    }

    pub fn paused_until(&self) -> Nanos {
        self.process.as_ref().map_or(Nanos::ZERO, |process| process.paused_until)
    }

    pub fn dir(&self) -> &Path {
        Path::new(&self.flags.dir)
    }

    /// Whether its last replica votes among these members.
    pub fn votes_in(&self, members: &beachdb_base::Membership) -> bool {
        self.replica().is_some_and(|replica| members.is_voter(replica))
    }
}
