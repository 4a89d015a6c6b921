//! [`Task`]: the operator's work. Tasks are part of the schedule of faults, so an artifact keeps
//! them, and a failure is reduced to the tasks that it needs.

use crate::faults::{Fault, TimedFault};
use crate::shape::{RunOptions, pick};
use beachdb_env::Lane;
use beachdb_env::sim::SimRandom;
use serde::{Deserialize, Serialize};

/// The mean time between two tasks.
const INTERVAL_MS: u64 = 2_500;

/// The flags and commands that the operator uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tools {
    /// All first members have the same list, and `beachctl` changes the members.
    Native,
    /// The first members wait with `--join` for `beachctl init`.
    Init,
    /// The first member lists only itself, and the roster changes the members.
    Kubeadm,
}

/// What the operator does with a node that is in conflict.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Remedy {
    /// `beachd rejoin`.
    Rejoin,
    /// `beachd recover`, after which the node serves its own cluster.
    Override,
}

/// Where a backup is restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Restore {
    /// On one member. The others start later, on empty directories.
    OnOne,
    /// On each member. The operator later empties all directories but one.
    OnEach,
    /// On each member, which then starts with `--join` and without a list.
    OnEachWithoutList,
    /// On each member as a seed, as after `etcdutl snapshot restore`.
    AsSeeds,
    /// On one member. The others never start, and the operator removes them.
    WithoutOthers,
    /// On one member. The others never start, and the operator runs `beachd recover`.
    ThenRecover,
}

/// Many clients that misbehave in the same way at one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Crowd {
    /// They take all connections, and send nothing.
    Silent,
    /// They send many requests at once, and read the replies late.
    Pipelining,
    /// They write while the node gets SIGTERM.
    Writing,
    /// They ask for large replies, and never read them.
    Deaf,
    /// They never complete their large requests.
    Stalling,
    /// They request more than the memory for replies holds, and read it.
    Reading,
}

/// Where an unrelated cluster with the same name meets the operator's one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Encounter {
    /// It has planned a member at the address of the operator's next member.
    PlannedMember,
    /// It was retired, and one of its machines boots after a new node has got another one's
    /// address.
    RetiredMachine,
    /// Its only node gets the address of a stopped member.
    DeadMember,
    /// The same, and the operator restores a backup on another member.
    Restore,
}

/// One piece of work. The operator skips or adapts a task that the cluster's size does not allow.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[expect(missing_docs, reason = "each variant explains its fields")]
pub enum Task {
    /// Found the cluster. With `one_dies`, a member is lost before the first election.
    Found { tools: Tools, voters: usize, one_dies: bool },
    /// Add a voter.
    Grow,
    /// Remove a member, perhaps while it `is_down`. Perhaps it `returns` as a member.
    Shrink { is_down: bool, returns: bool },
    /// Restart one member, or `all` at once, at a new address.
    Move { all: bool },
    /// Restart a member on an empty disk with its old flags, perhaps while it `is_cut_off`.
    Wipe { is_cut_off: bool, remedy: Remedy },
    /// Add a member with the address of a different cluster's only node.
    MistypeAddress,
    /// Start all stopped machines with the data and the flags that they had.
    StartOldNodes,
    /// Make a checkpoint.
    BackUp,
    /// Restore a backup for this many `voters`. The newest backup has the `age` 0.
    Restore { age: usize, voters: usize, how: Restore },
    /// Make a new cluster of one member. The others continue to run.
    Recover,
    /// Start one member on an old image of its disk, and replace it later.
    RollBack,
    /// The same, but an image with one voter first gains a second one.
    GrowImage,
    /// Cut the log of a stopped member short, as an interrupted copy does.
    CutLog,
    /// Let a crowd meet one member.
    Meet(Crowd),
    /// Give the members each other's addresses.
    Rotate,
    /// Reuse an address in an unrelated cluster.
    Reuse(Encounter),
}

/// Adds the tasks to a schedule, and removes the faults that would change data or members.
pub fn add_tasks(plan: &mut Vec<TimedFault>, random: &mut SimRandom, options: &RunOptions) {
    plan.retain(|timed| is_temporary(&timed.fault));

    let mut task = Task::Found {
        tools: pick(random, &[Tools::Native, Tools::Init, Tools::Kubeadm, Tools::Kubeadm]),
        voters: pick(random, &[1, 2, 3, 3, 3, 4]),
        one_dies: random.chance(1, 3),
    };
    let mut at_ms = 0;
    while at_ms < options.duration_ns() / 1_000_000 {
        plan.push(TimedFault { at_ms, fault: Fault::Task(task) });
        at_ms += 1 + random.below(2 * INTERVAL_MS);

        // The first member loses its flags in most other tasks, so it is often struck early.
        let has_lone_founder = matches!(task, Task::Found { tools: Tools::Kubeadm, .. });
        task = match random.below(6) {
            0..=1 if has_lone_founder => draw_wipe(random),
            2 if has_lone_founder => Task::RollBack,
            3 if has_lone_founder => Task::GrowImage,
            _ => draw(random),
        };
    }

    // A resolver may take many seconds.
    for _ in 0..random.below(3) {
        let slot = random.below(options.nodes as u64) as usize;
        let fault = Fault::HungLane { slot, lane: Lane::Names as usize, ms: random.below(8_000) };
        plan.push(TimedFault { at_ms: random.below(at_ms), fault });
    }
}

const fn is_temporary(fault: &Fault) -> bool {
    !matches!(
        fault,
        Fault::BitRot { .. }
            | Fault::Wipe { .. }
            | Fault::LostLog { .. }
            | Fault::CutLog { .. }
            | Fault::Leave { .. }
            | Fault::Transfer { .. }
            | Fault::Checkpoint { .. }
            | Fault::Stranger { .. }
            | Fault::NewUser
    )
}

fn draw_wipe(random: &mut SimRandom) -> Task {
    let remedy = pick(random, &[Remedy::Rejoin, Remedy::Override]);
    Task::Wipe { is_cut_off: random.chance(1, 2), remedy }
}

fn draw(random: &mut SimRandom) -> Task {
    match random.below(31) {
        0..=1 => Task::Grow,
        2..=4 => Task::Shrink { is_down: random.chance(1, 2), returns: random.chance(1, 3) },
        5..=6 => Task::Move { all: random.chance(1, 2) },
        7..=9 => draw_wipe(random),
        10 => Task::MistypeAddress,
        11..=12 => Task::BackUp,
        13..=16 => Task::Restore {
            age: pick(random, &[0, 0, 1, 2]),
            voters: pick(random, &[1, 1, 2, 3, 3, 3, 4]),
            how: pick(
                random,
                &[
                    Restore::OnOne,
                    Restore::OnEach,
                    Restore::AsSeeds,
                    Restore::OnEachWithoutList,
                    Restore::WithoutOthers,
                    Restore::ThenRecover,
                ],
            ),
        },
        17..=18 => Task::StartOldNodes,
        19 => Task::RollBack,
        20 => Task::CutLog,
        21..=23 => {
            let crowds = [
                Crowd::Silent,
                Crowd::Pipelining,
                Crowd::Writing,
                Crowd::Deaf,
                Crowd::Stalling,
                Crowd::Reading,
            ];
            Task::Meet(pick(random, &crowds))
        }
        24 => Task::Rotate,
        25..=29 => {
            use Encounter::*;
            Task::Reuse(pick(random, &[PlannedMember, RetiredMachine, DeadMember, Restore]))
        }
        _ => Task::Recover,
    }
}
