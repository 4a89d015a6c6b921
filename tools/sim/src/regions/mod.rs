//! A simulated cluster that splits and moves regions: `beach-sim swarm --begin regions`.
//!
//! It runs in the same [`World`](super::world::World) as a cluster with one region.
//!
//! - `machine`: a process with one real node for each of its regions. A crash stops all of them
//! - `site`: the world as the clients, the operator, and the faults use it
//! - `clients`: routers with the real [`RegionMap`](beachdb_base::region::RegionMap), and clients
//!   that know no regions
//! - `operator`: splits, moves, and repairs, by the requests that `beachctl region` sends
//! - `faults`: crashes, power losses, full disks, and partitions, most of them aimed at a split
//! - `observer`, `judge`: a model of each region, and the rules
//! - `ending`: after the faults: every key has a leader, and no acknowledged write is lost
//!
//! The nodes have no users, transactions, watches, or clock drift here. The simulation of one
//! region covers these.

mod clients;
mod ending;
mod faults;
mod judge;
mod machine;
mod observer;
mod operator;
mod site;

use super::film::{Film, Reel};
use super::hooks::{Verdict, Violation};
use super::layout::Layout;
use super::net::Quality;
use super::run::RunReport;
use super::shape::{RunOptions, Shape, pick};
use beachdb_base::NodeId;
use beachdb_base::planted::Bug;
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
pub(crate) const LAYOUT: Layout = Layout { machines: 4 };
const ELECTION_TIMEOUT_MS: u64 = 100;
const MS: u64 = 1_000_000;

/// Everything is fast, so that a few seconds are enough for several splits and moves.
pub(crate) fn adjust(shape: &mut Shape, random: &mut SimRandom) {
    shape.election_timeout_ns = ELECTION_TIMEOUT_MS * MS;
    shape.heartbeat_ns = 20 * MS;
    shape.quality = Quality {
        loss_ppm: pick(random, &[0, 5_000, 30_000]),
        duplicate_ppm: 0,
        slow_ppm: 0,
        delay_min: MS / 2,
        delay_max: 3 * MS,
        delay_slow: 0,
        reorder: true,
        bandwidth: 0,
    };
    shape.client_delay = (MS / 2, 3 * MS);
    shape.log_delay = (MS / 10, 2 * MS);
    shape.job_delay = (MS, 4 * MS);
    shape.turn_cost = (MS / 10, MS);
    shape.memtable_bytes = pick(random, &[8 << 10, 32 << 10, 1 << 20]);
    shape.log_tail_entries = pick(random, &[4, 64, 1 << 20]);
}

fn nodes() -> impl Iterator<Item = NodeId> {
    (1..=LAYOUT.machines as u64).map(NodeId)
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
        if let Some(parent) = self.operator.step(&mut self.site) {
            self.faults.aim(&mut self.site, parent);
        }
        self.clients.step(&mut self.site)?;
        self.site.step()
    }
}

/// Runs one seed. With `text`, the trace goes to stdout. With a `reel`, the run is recorded.
#[must_use]
pub fn run(options: &RunOptions, text: bool, reel: Option<&Reel>) -> RunReport {
    let mut site = Site::new(options, text);
    site.world.core.film = reel.map(Film::new);
    let ms = options.duration_ns() / 1_000_000;
    let (clients, operator, faults) = (Clients::new(), Operator::new(&mut site, ms), Faults::new());
    let mut run = Run { site, clients, operator, faults };
    let verdict = (0..ms).try_for_each(|_| run.step()).and_then(|()| run.finish());

    let Run { site, clients, .. } = run;
    let mut violation = verdict.err();
    if let Some(Violation { what, .. }) = &mut violation {
        *what = format!("at {} ms: {what}", site.now_ms);
    }
    let report = site.world.report(options, violation, site.marks);
    RunReport { acknowledged: clients.acknowledged(), ..report }
}
