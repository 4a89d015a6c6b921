//! A cluster from its founding to its last restore: `beach-sim swarm --begin operator`.
//!
//! An operator does one [`Task`] after the other while the faults strike. Clients and old members
//! outlive each task, so several clusters may run at once.
//!
//! | File | Content |
//! |---|---|
//! | `tasks` | The tasks, and the schedule that a seed draws |
//! | `site`, `commands` | What the operator can do: start, stop, wait, and send commands |
//! | `members`, `mistakes`, `backups`, `restores`, `seeds` | The steps of the tasks |
//! | `disks`, `crowds`, `strangers` | The steps of the tasks in which something goes wrong |
//! | `clients`, `memory`, `calls` | Clients that keep their sessions, leases, and revisions |
//! | `programs` | Programs that use the real client library, and its rules |
//! | `promises` | What a cluster inherits from its source, and the rules for its replies |
//! | `clusters` | The lineage of clusters, and the rules for numbers that must never repeat |
//! | `states`, `peer_calls` | The rules for the states of a node, and what has reached it |
//! | `changes` | The rules for promotions and removals |
//! | `rules` | Passes each step of a node to these rules |
//!
//! Each task ends before the next one begins.

mod backups;
mod calls;
mod changes;
mod clients;
mod clusters;
mod commands;
mod crowds;
mod disks;
mod members;
mod memory;
mod mistakes;
mod peer_calls;
mod programs;
mod promises;
mod restores;
mod rules;
mod seeds;
mod site;
mod states;
mod strangers;
mod tasks;
#[cfg(test)]
mod tests;

pub(crate) use programs::checks_tasks;
pub(crate) use rules::LifecycleRules;
pub(crate) use tasks::add_tasks;
pub use tasks::{Crowd, Encounter, Remedy, Restore, Task, Tools};

use super::hooks::{Clients, Verdict, Violation};
use super::run::RunReport;
use super::shape::{RunOptions, Shape};
use super::world::World;
use beachdb_base::limits::DEFAULT_HISTORY_NS;
use beachdb_base::planted::Bug;
use site::Site;

/// The planted bugs that only these runs can show.
pub const BUGS: [Bug; 37] = [
    Bug::OneNoticeRemoves,
    Bug::JoinsAnyCluster,
    Bug::BelievesForeignClaims,
    Bug::OldImageFollows,
    Bug::IgnoresClaims,
    Bug::RestoredServesAlone,
    Bug::FixedRevisionJump,
    Bug::RecoveryKeepsNumbers,
    Bug::SessionIdsRepeat,
    Bug::IgnoresInquiries,
    // These are in the crate `server`.
    Bug::MissesWritableEdge,
    Bug::FullReadEmptiesSocket,
    Bug::BatchSendsTwice,
    Bug::OutputIsUnbounded,
    Bug::ReadersAreClosed,
    Bug::InputIsUnbounded,
    Bug::ConnectionsAreUnbounded,
    Bug::SilentClientsStay,
    Bug::GoodbyeBeforeReplies,
    Bug::LoopDropsClaims,
    Bug::FoundsWithoutListening,
    Bug::ForgetsListedAddresses,
    Bug::KeepsDerivedNumber,
    // These are in the crate `client`.
    Bug::ClientTrustsAnyCluster,
    Bug::ClientFollowsUnrelated,
    Bug::GuardIgnoresLease,
    Bug::RefusedWriteKeepsSeat,
    Bug::StoredRefusalIsUnknown,
    Bug::MirrorCutsBatch,
    Bug::RunIgnoresAbsentKey,
    Bug::QuietWatchStays,
    Bug::ScanFollowsRedirect,
    Bug::ClientTriesOneAddress,
    Bug::ClientNeverForwards,
    Bug::ClientLeavesSlowReply,
    Bug::ClientAddsTimeouts,
    Bug::WatchStartsLate,
];

fn broken(rule: &str, what: String) -> Verdict {
    Err(Violation::new(rule, what))
}

/// The crowds need fast links, and the clients need the nodes to keep old revisions.
pub(crate) const fn adjust(shape: &mut Shape) {
    shape.quality.bandwidth = 0;
    shape.history_ns = Some(DEFAULT_HISTORY_NS);
}

/// Runs the tasks of a world.
pub(crate) fn operate(mut world: World, options: &RunOptions) -> RunReport {
    let lasting = clients::LastingClients::new(&world.witness, world.random.fork());
    let executor = programs::start(&mut world, options.seed);
    let clients: Vec<Box<dyn Clients>> = vec![Box::new(lasting), Box::new(executor.clone())];
    world.clients = Box::new(clients);
    let mut site = Site::new(world);
    let verdict = run_tasks(&mut site, &executor, options.seed);
    let verdict = verdict.and_then(|()| programs::check_writes(&mut site.rules()));
    let verdict = verdict.and_then(|()| programs::check_counters(&site.rules()));
    executor.shut_down();

    let marks = &mut site.world.marks;
    for name in [
        &members::MARKS[..],
        &mistakes::MARKS,
        &restores::MARKS,
        &seeds::MARKS,
        &disks::MARKS,
        &crowds::MARKS,
        &strangers::MARKS,
        &programs::MARKS,
    ]
    .concat()
    {
        marks.add(name, 0);
    }
    marks.merge(&site.marks);
    site.world.report(options, verdict.err())
}

fn run_tasks(site: &mut Site, executor: &programs::Executor, seed: u64) -> Verdict {
    while let Some(task) = site.next_task()? {
        site.world.note(format_args!("=== {task:?}, with the slots {:?}", site.members));
        // A reduced plan may have lost its founding.
        let is_founding = matches!(task, Task::Found { .. });
        if is_founding != site.members.is_empty() {
            continue;
        }

        match task {
            Task::Found { tools, voters, one_dies } => {
                members::found(site, tools, voters, one_dies)?
            }
            Task::Grow => members::grow(site)?,
            Task::Shrink { is_down, returns } => members::shrink(site, is_down, returns)?,
            Task::Move { all } => members::readdress(site, all)?,
            Task::Wipe { is_cut_off, remedy } => mistakes::wipe(site, is_cut_off, remedy)?,
            Task::MistypeAddress => mistakes::mistype_address(site)?,
            Task::StartOldNodes => mistakes::start_old_nodes(site)?,
            Task::BackUp => backups::back_up(site)?,
            Task::Restore { age, voters, how } => restores::restore(site, age, voters, how)?,
            Task::Recover => restores::recover(site)?,
            Task::RollBack => disks::roll_back(site, false)?,
            Task::GrowImage => disks::roll_back(site, true)?,
            Task::CutLog => disks::cut_log(site)?,
            Task::Meet(crowd) => crowds::meet(site, crowd)?,
            Task::Rotate => members::rotate(site)?,
            Task::Reuse(encounter) => strangers::reuse(site, encounter)?,
        }
        site.settle()?;
        disks::take_images(site);
    }

    if site.members.is_empty() {
        return Ok(());
    }
    site.await_write()?;
    programs::write_through_tunnel(site, executor)?;
    site.settle()?;
    if checks_tasks(seed) {
        programs::check_tasks(site, executor)?;
    }
    Ok(())
}
