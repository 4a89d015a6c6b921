//! A simulated cluster that splits and moves regions: `beach-sim swarm --begin regions`.
//!
//! - `site`: the world as the clients, the operator, and the faults use it
//! - `clients`: routers with the real [`RegionMap`](beachdb_base::region::RegionMap), and clients
//!   that know no regions
//! - `operator`: splits, moves, and repairs, by the requests that `beachctl region` sends
//! - `faults`: crashes, power losses, full disks, and partitions, most of them aimed at a split
//! - `models`, `rules`: a model of each region, and the rules
//! - `ending`: after the faults: every key has a leader, and no acknowledged write is lost
//!
//! The nodes have no users, transactions, watches, or clock drift here. The simulation of one
//! region covers these.

mod clients;
mod ending;
mod faults;
mod models;
mod operator;
mod rules;
mod site;

pub(crate) use rules::RegionRules;

use super::hooks::{Verdict, Violation};
use super::net::Quality;
use super::run::RunReport;
use super::shape::{RunOptions, Shape, pick};
use super::world::World;
use beachdb_base::NodeId;
use beachdb_base::planted::Bug;
use beachdb_engine::CompactionOptions;
use beachdb_env::sim::SimRandom;
use clients::Clients;
use faults::Faults;
use operator::Operator;
use site::Site;

/// The planted bugs that only this simulation can show.
pub const BUGS: [Bug; 12] = [
    Bug::SnapshotDuringSplit,
    Bug::RemovedReplicaRecreated,
    Bug::UnlistedReplicaSplits,
    Bug::ChildStartLost,
    Bug::RangeDeletedFirst,
    Bug::ChildOverwritten,
    Bug::ChildFromLaterState,
    Bug::RangeCheckedAtAdmissionOnly,
    Bug::ReadCheckedOnArrival,
    Bug::SessionsNotCopied,
    Bug::OldMapWins,
    Bug::SessionIdReused,
];

/// The number of keys that clients use.
const KEYS: u64 = 24;
/// The members at the start, and one more machine to move replicas to.
pub(crate) const MACHINES: usize = 4;
const ELECTION_TIMEOUT_MS: u64 = 100;
const MS: u64 = 1_000_000;

/// Everything is fast, so that a few seconds are enough for several splits and moves.
pub(crate) fn adjust(shape: &mut Shape, random: &mut SimRandom) {
    shape.election_timeout_ns = ELECTION_TIMEOUT_MS * MS;
    shape.heartbeat_ns = 20 * MS;
    shape.quality = Quality {
        loss_ppm: pick(random, &[0, 0, 1_000]),
        duplicate_ppm: pick(random, &[0, 10_000, 60_000]),
        slow_ppm: 0,
        delay_min: MS / 2,
        delay_max: 3 * MS,
        delay_slow: 2 * ELECTION_TIMEOUT_MS * MS,
        reorder: true,
        bandwidth: 0,
    };
    shape.client_delay = (MS / 2, 3 * MS);
    shape.log_delay = (MS / 10, 2 * MS);
    shape.job_delay = (MS, 4 * MS);
    shape.turn_cost = (MS / 10, MS);
    shape.memtable_bytes = pick(random, &[8 << 10, 32 << 10, 1 << 20]);
    shape.log_tail_entries = pick(random, &[4, 64, 1 << 20]);
    shape.max_held_log_bytes = Some(16 << 10);
    shape.compaction = CompactionOptions::default();
    shape.segment_bytes = 32 << 10;
    (shape.log_bytes_before_flush, shape.max_uncommitted_bytes) = (64 << 20, 64 << 20);
    (shape.snapshot_chunk_bytes, shape.snapshot_rate) = (64 << 10, None);
    (shape.max_append_bytes, shape.max_inflight_messages) = (64 << 10, 16);
    (shape.clock_drift_ppm, shape.lease) = (0, false);
    shape.max_sessions = 24;
}

fn nodes() -> impl Iterator<Item = NodeId> {
    (1..=MACHINES as u64).map(NodeId)
}

fn key(number: u64) -> Vec<u8> {
    format!("k{number:02}").into_bytes()
}

/// Everything of one run.
struct Run {
    site: Site,
    clients: Clients,
    operator: Operator,
    faults: Faults,
}

impl Run {
    /// One millisecond.
    fn step(&mut self) -> Verdict {
        self.faults.step(&mut self.site, &mut self.operator)?;
        if let Some((parent, child)) = self.operator.step(&mut self.site) {
            self.faults.aim(&mut self.site, parent, child);
        }
        self.clients.step(&mut self.site)?;
        self.site.step()
    }
}

/// Splits and moves the regions of a world.
pub(crate) fn run(world: World, options: &RunOptions) -> RunReport {
    let mut site = Site::new(world, if options.nodes == 1 { 1 } else { 3 });
    let ms = options.duration_ns() / 1_000_000;
    let (clients, operator, faults) = (Clients::new(), Operator::new(&mut site, ms), Faults::new());
    let mut run = Run { site, clients, operator, faults };
    let verdict = (0..ms).try_for_each(|_| run.step()).and_then(|()| run.finish());

    let Run { site, clients, .. } = run;
    let mut violation = verdict.err();
    if let Some(Violation { what, .. }) = &mut violation {
        *what = format!("at {} ms: {what}", site.now_ms);
    }
    let report = site.world.report(options, violation);
    RunReport { acknowledged: clients.acknowledged(), ..report }
}
