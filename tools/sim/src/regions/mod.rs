//! A simulated cluster that splits and moves regions: `beach-sim swarm --begin regions`.
//!
//! - `machine`: a disk and a process, with one real node for each of its regions. A crash stops all
//!   of them
//! - `world`: the machines and the network, in steps of a millisecond
//! - `clients`: routers with the real [`RegionMap`](beachdb_base::region::RegionMap), and clients
//!   that know no regions
//! - `operator`: splits, moves, and repairs, by the requests that `beachctl region` sends
//! - `faults`: crashes, power losses, full disks, and partitions, most of them aimed at a split
//! - `judge`: a model of each region, and the rules
//! - `ending`: after the faults: every key has a leader, and no acknowledged write is lost
//! - `film`: the frames for the page that replays a run
//!
//! The nodes have no users, transactions, watches, or clock drift here. The simulation of one
//! region covers these.

mod clients;
mod ending;
mod faults;
mod film;
mod judge;
mod machine;
mod operator;
mod world;

use super::film::Reel;
use super::hooks::Violation;
use super::run::RunReport;
use super::shape::RunOptions;
use beachdb_base::Nanos;
use beachdb_base::planted::Bug;
use clients::Clients;
use faults::Faults;
use operator::Operator;
use world::World;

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

/// A rule that was broken, and what was seen.
type Verdict<T = ()> = Result<T, (&'static str, String)>;

fn key(number: u64) -> Vec<u8> {
    format!("k{number:02}").into_bytes()
}

/// Everything of one run.
struct Run {
    world: World,
    clients: Clients,
    operator: Operator,
    faults: Faults,
}

impl Run {
    /// One millisecond.
    fn step(&mut self) -> Verdict {
        self.faults.step(&mut self.world, &mut self.operator)?;
        if let Some(parent) = self.operator.step(&mut self.world) {
            self.faults.aim(&mut self.world, parent);
        }
        self.clients.step(&mut self.world)?;
        self.world.step()
    }
}

/// Runs one seed. With `text`, the trace goes to stdout. With a `reel`, the run is recorded.
#[must_use]
pub fn run(options: &RunOptions, text: bool, reel: Option<&Reel>) -> RunReport {
    let mut world = World::new(options, text);
    world.film = reel.map(film::Film::new);
    let ms = options.duration_ns() / 1_000_000;
    let (clients, operator, faults) =
        (Clients::new(), Operator::new(&mut world, ms), Faults::new());
    let mut run = Run { world, clients, operator, faults };
    let verdict = (0..ms).try_for_each(|_| run.step()).and_then(|()| run.finish());
    let Run { mut world, clients, .. } = run;
    if let Some(film) = &mut world.film {
        film.shoot(Nanos::from_millis(world.now_ms), &world.machines);
    }
    RunReport {
        options: options.clone(),
        violation: verdict
            .err()
            .map(|(rule, what)| Violation::new(rule, format!("at {} ms: {what}", world.now_ms))),
        hash: world.hash,
        virtual_ns: world.now_ms * 1_000_000,
        events: world.events,
        acknowledged: clients.acknowledged(),
        marks: world.marks,
        plan: Vec::new(),
    }
}
