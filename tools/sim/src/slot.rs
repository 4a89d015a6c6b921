//! A place for a node: its machine (disk, clock, lanes of jobs) and, while it is up, the process on
//! it.

use super::hooks::{SimNode, SlotState, SlotView, StopKind};
use super::links::Hello;
use super::shape::{Shape, between};
use beachdb_base::{ClusterUid, Membership, Nanos, NodeId, ReplicaId};
use beachdb_env::sim::{CrashKind, SimClock, SimDisk, SimRandom};
use beachdb_env::{Completion, Jobs, Lane, Random};
use beachdb_node::testing::internal::Host;
use beachdb_node::{Admin, Bootstrap, NodeConfig, Origin, PeerFacts, RegionVersion};
use beachdb_proto::peer::PeerWelcome;
use beachdb_raft::Message;
use std::collections::VecDeque;
use std::path::PathBuf;

/// The time of day at which the clocks of the nodes start.
pub(crate) const FIRST_DAY_MS: u64 = 1_800_000_000_000;

/// The name of a simulated cluster, until a restore changes it.
pub const CLUSTER: &str = "sim";

/// What waits for the node's next turn.
#[expect(missing_docs, reason = "the variants say it")]
pub enum Item {
    /// A request, as the bytes of its frame.
    Request { conn: u64, frame: Vec<u8> },
    /// A watch shall be answered now.
    EndWait(Origin),
    /// A connection broke.
    Closed { conn: u64 },
    /// A message of a peer, which said that it is of this cluster.
    Peer { message: Box<Message>, cluster: ClusterUid },
    /// A member reports its health.
    Pulse { from: ReplicaId, pulse: Box<beachdb_proto::internal::Pulse> },
    /// A node of this cluster does not have this one as a member.
    Notice { from: ReplicaId, cluster: ClusterUid, notice: Box<beachdb_proto::internal::Notice> },
    /// A peer dials.
    Hello(Box<Hello>),
    /// A peer says what it is.
    Welcome { session: u64, welcome: Box<PeerWelcome> },
    /// A peer sends the first members of its cluster.
    Begin { from: ReplicaId, cluster: ClusterUid, members: Membership },
    /// The connection to a peer broke.
    Unreachable(ReplicaId),
    /// A new connection to a peer was refused, so its process seems to have died.
    Died(ReplicaId),
    /// A part of a peer's large message is here.
    PartArrived(ReplicaId),
    /// A connection to a peer is up.
    Up(Box<PeerFacts>),
    /// A command of the operator.
    Admin { origin: Origin, command: Admin, deadline_ms: u64 },
    /// A finished job.
    Job(Completion),
    /// SIGTERM.
    Drain,
}

/// The node's own clock: `local = origin + (virtual - since) * rate`.
#[derive(Clone, Copy, Debug)]
pub struct LocalClock {
    since: Nanos,
    origin: Nanos,
    /// How fast it runs, in millionths.
    rate_ppm: u64,
}

impl LocalClock {
    const UNIT: u128 = 1_000_000;

    /// One that shows `origin` at `now`.
    #[must_use]
    pub const fn new(now: Nanos, origin: Nanos, rate_ppm: u64) -> Self {
        Self { since: now, origin, rate_ppm }
    }

    /// What it shows at virtual time `now`.
    #[must_use]
    pub fn local(&self, now: Nanos) -> Nanos {
        let passed = u128::from(now.since(self.since)) * u128::from(self.rate_ppm) / Self::UNIT;
        self.origin.plus(u64::try_from(passed).unwrap_or(u64::MAX))
    }

    /// The first virtual time at which it shows at least `local`.
    #[must_use]
    pub fn when(&self, local: Nanos) -> Nanos {
        let wanted = u128::from(local.since(self.origin)) * Self::UNIT;
        let passed = wanted.div_ceil(u128::from(self.rate_ppm));
        self.since.plus(u64::try_from(passed).unwrap_or(u64::MAX))
    }

    /// How fast it runs, in millionths.
    #[must_use]
    pub const fn rate_ppm(&self) -> u64 {
        self.rate_ppm
    }

    /// Another rate from `now` on.
    pub fn set_rate(&mut self, now: Nanos, rate_ppm: u64) {
        *self = Self { since: now, origin: self.local(now), rate_ppm };
    }

    /// A jump forward.
    pub fn jump(&mut self, ns: u64) {
        self.origin = self.origin.plus(ns);
    }
}

/// One lane of jobs.
#[derive(Clone, Copy, Debug, Default)]
pub struct LaneState {
    /// Jobs that have a time to run or to be reported. At most one but for reads.
    pub busy: usize,
    /// Nothing runs before this.
    pub hung_until: Nanos,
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

/// A simulated machine, and the node that runs on it.
pub struct Slot {
    /// The number of its machine, from 0.
    pub number: usize,
    /// The replica in this slot.
    pub replica: ReplicaId,
    /// Goes up with every start.
    pub life: u64,
    /// What it does.
    pub state: SlotState,
    /// Why its last process ended.
    pub last_stop: Option<StopKind>,
    /// The disk, the lanes, and the node while it is up.
    pub host: Host,
    /// The data directory.
    pub dir: PathBuf,
    /// How the node begins. If it is `None`, the world chooses.
    pub bootstrap: Option<Bootstrap>,
    /// The rate and the origin of the host's clock.
    pub clock: LocalClock,
    /// What the lanes are doing.
    pub lanes: [LaneState; Lane::ALL.len()],
    /// Every job takes this many times as long, until then.
    pub slow: (u64, Nanos),
    /// Each job of the log takes so long, whatever else is slow.
    pub sync_ns: Option<u64>,
    /// What waits for the next turn.
    pub inbox: VecDeque<Item>,
    /// When the next turn is planned.
    pub turn_at: Option<Nanos>,
    /// The loop works until then.
    pub busy_until: Nanos,
    /// When the next wake-up is planned.
    pub wake_at: Option<Nanos>,
    /// What a planned crash of the disk means.
    pub crash_plan: Option<CrashPlan>,
    /// The same for a process that is not there yet: the change (counted from the start) and the
    /// plan.
    pub crash_on_start: Option<(u64, CrashPlan)>,
    /// Its disk has a limit at the moment.
    pub cramped: bool,
    /// With regions, a full disk may stop the process until then.
    pub full_until: Nanos,
    /// The version of its region that the other nodes of the machine know.
    pub published: Option<RegionVersion>,
    /// A failure of its disk was injected and has not shown itself: it may stop itself.
    pub excused: bool,
    /// It stays down until the end of the run starts it.
    pub held_down: bool,
    /// How whole its data is.
    pub health: Health,
    /// What the operator wants.
    pub goal: Goal,
    /// Whether the node of the next start joins a cluster that exists.
    pub joins: bool,
    /// The cluster that was made of it.
    pub recovered: Option<ClusterUid>,
    random: SimRandom,
}

impl Slot {
    /// A machine without a process, and an empty disk.
    #[must_use]
    pub fn new(number: usize, incarnation: u64, random: &mut SimRandom) -> Self {
        let mut random = random.fork();
        let disk = new_disk(random.next_u64());
        Self {
            number,
            replica: ReplicaId { node: NodeId(number as u64 + 1), incarnation },
            life: 0,
            state: SlotState::Down,
            last_stop: None,
            host: Host::new(SimClock::dated(FIRST_DAY_MS), disk, random.next_u64()),
            dir: PathBuf::from("data"),
            bootstrap: None,
            clock: LocalClock::new(Nanos::ZERO, Nanos::ZERO, 1_000_000),
            lanes: Default::default(),
            slow: (1, Nanos::ZERO),
            sync_ns: None,
            inbox: VecDeque::new(),
            turn_at: None,
            busy_until: Nanos::ZERO,
            wake_at: None,
            crash_plan: None,
            crash_on_start: None,
            cramped: false,
            full_until: Nanos::ZERO,
            published: None,
            excused: false,
            held_down: false,
            health: Health::Whole,
            goal: Goal::In,
            joins: false,
            recovered: None,
            random,
        }
    }

    /// What observers see.
    #[must_use]
    pub fn view(&self) -> SlotView<'_> {
        SlotView {
            slot: self.number,
            replica: self.replica,
            life: self.life,
            state: self.state,
            node: self.node(),
            disk: &self.host.disk,
            dir: &self.dir,
        }
    }

    /// The node, while it is up.
    #[must_use]
    pub fn node(&self) -> Option<&SimNode> {
        self.host.node()
    }

    /// Whether there is a process (running or paused).
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.node().is_some()
    }

    /// Prepares a new process: it gets new lanes and a new clock, and the disk as it is.
    pub fn boot(&mut self, now: Nanos, drift_ppm: u64) {
        self.life += 1;
        let rate = 1_000_000 - drift_ppm + self.random.below(2 * drift_ppm + 1);
        let origin = Nanos(self.random.below(3_600_000_000_000));
        self.clock = LocalClock::new(now, origin, rate);
        self.host = Host::new(
            SimClock::dated(FIRST_DAY_MS),
            self.host.disk.clone(),
            self.random.next_u64(),
        );
        self.host.clock.advance_to(origin);

        self.lanes = Default::default();
        self.inbox.clear();
        self.turn_at = None;
        self.wake_at = None;
        self.busy_until = now;
    }

    /// The settings of the next process.
    pub fn config(&mut self, shape: &Shape, bootstrap: Bootstrap) -> NodeConfig {
        let mut config =
            NodeConfig::new(&self.dir, CLUSTER, self.replica.node, self.replica.incarnation);
        shape.shrink(&mut config);
        config.max_queued_requests = 4_096;
        config.request_memory.queued_bytes = 4 << 20;
        config.seed = self.random.next_u64();
        config.snapshot_rate =
            [None, Some(256 << 10), Some(1 << 20), Some(4 << 20)][(config.seed >> 62) as usize];
        config.bootstrap = bootstrap;
        config.raft.heartbeat_ns = shape.heartbeat_ns;
        config.raft.election_timeout_ns = shape.election_timeout_ns;
        config.history_ns = shape.history_ns.unwrap_or(0);
        // A node may assume twice what a clock is off: one is fast, the other slow.
        let drift = u32::try_from(2 * shape.clock_drift_ppm + 1_000).unwrap_or(u32::MAX);
        config.raft.lease_drift_ppm = shape.lease.then_some(drift);
        config
    }

    /// How long the next job of `lane` takes. A slow disk is slow until its time is over, also for
    /// what it has begun.
    pub fn job_delay(&mut self, now: Nanos, lane: Lane, shape: &Shape) -> u64 {
        if let Some(sync_ns) = self.sync_ns.filter(|_| lane == Lane::Log) {
            return sync_ns;
        }
        let range = if lane == Lane::Log { shape.log_delay } else { shape.job_delay };
        let usual = between(&mut self.random, range);
        let (factor, until) = self.slow;
        let at_most = until.since(now).saturating_add(usual);
        if now < until { usual.saturating_mul(factor).min(at_most) } else { usual }
    }

    /// How long a turn takes.
    pub fn turn_cost(&mut self, shape: &Shape) -> u64 {
        between(&mut self.random, shape.turn_cost)
    }

    /// The process is gone, with everything that was in its memory.
    pub fn kill(&mut self) {
        self.host.stop();
        self.inbox.clear();
        self.turn_at = None;
        self.wake_at = None;
        self.state = SlotState::Down;
        self.crash_plan = None;
    }

    /// Runs the next job of a lane; its completion, if there was one.
    pub fn run_job(&mut self, now: Nanos, lane: Lane) -> Option<Completion> {
        self.host.clock.advance_to(self.clock.local(now));
        if !self.host.jobs.run_lane(lane) {
            return None;
        }
        let mut done = Vec::with_capacity(1);
        self.host.jobs.poll(&mut done);
        debug_assert_eq!(done.len(), 1, "one job at a time");
        done.pop()
    }
}

/// An empty disk that does not record its operations, because no check reads them.
#[must_use]
pub fn new_disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.forget_operations();
    disk
}

/// Runs an offline command on the repaired disk of a stopped node. One run in `crash_one_in` plans
/// a crash, after which the command is repeated. Also returns whether it crashed.
pub fn run_offline<T>(
    disk: &SimDisk,
    random: &mut SimRandom,
    crash_one_in: u64,
    mut command: impl FnMut(&mut SimRandom) -> T,
) -> (T, bool) {
    repair(disk);
    disk.restart();
    if random.chance(1, crash_one_in) {
        disk.crash_at(disk.op_count() + random.below(40));
    }

    let outcome = command(random);
    if !disk.is_down() {
        return (outcome, false);
    }

    disk.crash(if random.chance(2, 3) { CrashKind::PowerLoss } else { CrashKind::Process });
    disk.restart();
    (command(random), true)
}

/// Removes the planned faults and the size limit of a disk.
pub fn repair(disk: &SimDisk) {
    disk.clear_faults();
    disk.set_capacity(None);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_of_any_rate_reaches_a_time_exactly_when_it_says() {
        for rate in [900_000, 999_999, 1_000_000, 1_000_001, 1_100_000] {
            let mut clock = LocalClock::new(Nanos(5_000), Nanos(77), rate);
            for ahead in [1, 10, 12_345, 1_000_000_007] {
                let local = Nanos(77 + ahead);
                let when = clock.when(local);
                assert!(clock.local(when) >= local, "{rate} {ahead}");
                assert!(clock.local(Nanos(when.0 - 1)) < local, "{rate} {ahead}");
            }
            let now = Nanos(9_999_999);
            let before = clock.local(now);
            clock.set_rate(now, 1_000_000);
            assert_eq!(clock.local(now), before);
            clock.jump(50);
            assert_eq!(clock.local(now), before.plus(50));
        }
    }
}
