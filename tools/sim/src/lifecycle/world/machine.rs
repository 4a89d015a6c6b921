//! [`Machine`]: a disk and a command line, and the `beachd` that runs on them.

use super::flags::Flags;
use super::system::SimSystem;
use crate::hooks::SimNode;
use crate::slot::{CrashPlan, LocalClock};
use beachdb_base::{Nanos, ReplicaId};
use beachdb_env::Lane;
use beachdb_env::sim::SimDisk;
use beachdb_server::internal::Daemon;
use std::rc::Rc;

/// A running `beachd`.
pub struct Process {
    pub daemon: Daemon,
    pub system: Rc<SimSystem>,
    /// When its next turn is planned.
    pub turn_at: Option<Nanos>,
    /// Its last turn lasts until then.
    pub busy_until: Nanos,
    /// It gets no processor until then.
    pub paused_until: Nanos,
    /// The number of jobs in each lane that have a time to run.
    pub planned_jobs: [usize; Lane::ALL.len()],
    /// When it got SIGTERM.
    pub signaled_at: Option<Nanos>,
}

impl Process {
    pub const fn new(daemon: Daemon, system: Rc<SimSystem>) -> Self {
        Self {
            daemon,
            system,
            turn_at: None,
            busy_until: Nanos::ZERO,
            paused_until: Nanos::ZERO,
            planned_jobs: [0; _],
            signaled_at: None,
        }
    }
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
    pub is_full: bool,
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
    pub refusal: Option<String>,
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
        }
    }

    pub const fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// The replica of the last process.
    pub fn replica(&self) -> Option<ReplicaId> {
        self.replicas.last().copied()
    }

    pub fn node(&self) -> Option<&SimNode> {
        Some(self.process.as_ref()?.daemon.node())
    }
}
