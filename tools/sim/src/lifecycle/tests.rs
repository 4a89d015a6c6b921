//! Each task once without faults, a few seeds with faults, and rare orders of events.

use super::*;
use crate::faults::{Fault, TimedFault};
use crate::hooks::Marks;
use crate::run::run;
use crate::shape::Begin;
use crate::swarm::nodes_of;
use crate::world::{Intent, cut_newest_segment};
use beachdb_env::Lane;
use beachdb_env::sim::CrashKind;
use beachdb_node::NodeState;

const BOTH_TOOLS: [Tools; 2] = [Tools::Native, Tools::Kubeadm];

/// Runs the tasks on five machines. No rule may break, and all `expected` events must happen.
#[track_caller]
fn check(tasks: &[Task], expected: &[&str]) {
    check_seed(1, tasks, expected);
}

/// The same for events that depend on the operator's random choices.
#[track_caller]
fn check_seed(seed: u64, tasks: &[Task], expected: &[&str]) {
    let plan = tasks.iter().map(|task| TimedFault { at_ms: 0, fault: Fault::Task(*task) });
    let options = RunOptions { seed, nodes: 5, minutes: 0.01, begin: Begin::Operator };
    let report = run(&options, Some(plan.collect()), false);

    assert_eq!(report.violation, None, "{tasks:?}");
    for mark in expected {
        assert!(report.marks.0[*mark] > 0, "{mark}: {tasks:?}");
    }
}

const fn found(tools: Tools) -> Task {
    Task::Found { tools, voters: 3, one_dies: false }
}

/// Guarantee: N8
#[test]
fn founding_survives_a_dead_member() {
    check(
        &[Task::Found { tools: Tools::Native, voters: 3, one_dies: true }],
        &[members::FOUNDER_LOST],
    );
}

/// Guarantee: N3
#[test]
fn addresses_change() {
    for tools in BOTH_TOOLS {
        let tasks = [found(tools), Task::Move { all: false }, Task::Move { all: true }];
        check(&tasks, &[members::MOVED, members::MOVED_ALL]);
    }
}

/// Guarantee: N3
#[test]
fn addresses_rotate() {
    for tools in BOTH_TOOLS {
        check(&[found(tools), Task::Rotate], &[members::ROTATED]);
    }
}

/// Guarantee: N12
#[test]
fn claim_stops_a_first_member_that_has_moved() {
    let wipe = Task::Wipe { is_cut_off: true, remedy: Remedy::Rejoin };
    let alone = Task::Found { tools: Tools::Kubeadm, voters: 1, one_dies: false };
    check(&[alone, Task::Move { all: true }, Task::Grow, Task::Grow, wipe], &[mistakes::CONFLICT]);
}

/// Guarantee: N5
#[test]
fn new_member_joins_the_cluster_of_its_list() {
    for tools in BOTH_TOOLS {
        check(&[found(tools), Task::Reuse(Encounter::PlannedMember)], &[strangers::PLANNED]);
    }
}

/// Guarantee: N17
#[test]
fn strangers_stop_nobody() {
    let tasks = [Encounter::RetiredMachine, Encounter::DeadMember, Encounter::Restore];
    check(
        &[&[found(Tools::Kubeadm)], &tasks.map(Task::Reuse)[..]].concat(),
        &[strangers::RETIRED, strangers::DEAD, strangers::RESTORED],
    );
}

/// Guarantee: N4
#[test]
fn wiped_first_member_waits() {
    let wipe = Task::Wipe { is_cut_off: false, remedy: Remedy::Rejoin };
    check(&[found(Tools::Kubeadm), wipe], &[mistakes::CLAIMED]);
}

/// Guarantee: N12
#[test]
fn late_claim_stops_a_second_cluster() {
    let wipe = Task::Wipe { is_cut_off: true, remedy: Remedy::Override };
    check(&[found(Tools::Kubeadm), wipe], &[mistakes::CONFLICT, mistakes::OVERRIDDEN]);
}

/// Guarantee: N12
#[test]
fn mistyped_address_stops_nobody() {
    for tools in BOTH_TOOLS {
        check(&[found(tools), Task::MistypeAddress], &[mistakes::MISTYPED]);
    }
}

/// Guarantee: E9, N13
#[test]
fn removed_members_stop_serving() {
    for tools in BOTH_TOOLS {
        let shrink = |is_down| Task::Shrink { is_down, returns: is_down };
        check(
            &[found(tools), shrink(true), shrink(false)],
            &[members::REMOVED_DOWN, members::REMOVED],
        );
    }
}

/// Guarantee: B3, B4, B13
#[test]
fn restores_make_one_cluster_each() {
    for how in [Restore::OnOne, Restore::OnEach, Restore::WithoutOthers, Restore::ThenRecover] {
        let restore = |age| Task::Restore { age, voters: 3, how };
        let tasks = [found(Tools::Kubeadm), restore(0), Task::BackUp, restore(1)];
        // With this seed, the first restore has a correct clock, so its backup stays usable.
        check_seed(
            2,
            &tasks,
            &[restores::RESTORED_AGAIN, restores::RESTORED_OLDER, rules::REFUSED_RESTORED],
        );
    }
}

/// Guarantee: B16
#[test]
fn seeds_make_one_cluster() {
    let restore = Task::Restore { age: 0, voters: 3, how: Restore::AsSeeds };
    // With this seed, the backup is a file. A checkpoint cannot be imported.
    check_seed(2, &[found(Tools::Init), restore], &[seeds::INITIALIZED, seeds::IMPORTED]);
}

/// Guarantee: B15
#[test]
fn restores_without_a_list_make_one_cluster() {
    let restore = Task::Restore { age: 0, voters: 5, how: Restore::OnEachWithoutList };
    check(&[found(Tools::Native), restore], &[restores::FOUND_RIVAL]);
}

/// Guarantee: B6, N5
#[test]
fn recovered_member_ignores_its_old_cluster() {
    for tools in BOTH_TOOLS {
        check(&[found(tools), Task::Recover, Task::Grow], &[restores::RECOVERED]);
    }
}

/// Guarantee: B14, L1, L5, S3
#[test]
fn seeds_keep_every_rule() {
    let mut marks = Marks::default();
    for seed in 1..=6 {
        let options =
            RunOptions { seed, nodes: nodes_of(seed), minutes: 0.25, begin: Begin::Operator };
        let report = run(&options, None, false);
        assert_eq!(report.violation, None, "seed {seed}");
        marks.merge(&report.marks);
    }
    assert!(marks.0[rules::LOCKED] > 0 && marks.0[rules::UNKNOWN_SESSION] > 0, "{marks:?}");
}

/// Guarantee: C9, N13
#[test]
fn old_disk_image_removes_nobody() {
    check(&[found(Tools::Kubeadm), Task::RollBack], &[disks::ROLLED_BACK_ALONE]);
    check(&[found(Tools::Native), Task::RollBack], &[disks::ROLLED_BACK]);
    check(&[found(Tools::Kubeadm), Task::GrowImage], &[disks::GROWN]);
}

/// Guarantee: C9
#[test]
fn cut_log_is_refused_and_mended() {
    let alone = Task::Found { tools: Tools::Native, voters: 1, one_dies: false };
    check(&[alone, Task::CutLog], &[disks::CUT_ALONE]);
    for tools in BOTH_TOOLS {
        check(&[found(tools), Task::CutLog], &[disks::CUT]);
    }
}

/// Guarantee: M5, M7, M8, M10, M15
#[test]
fn crowds_stay_within_the_limits() {
    let crowds = [
        Crowd::Silent,
        Crowd::Pipelining,
        Crowd::Writing,
        Crowd::Deaf,
        Crowd::Stalling,
        Crowd::Reading,
    ]
    .map(Task::Meet);
    check(&[&[found(Tools::Native)], &crowds[..]].concat(), &crowds::MARKS);
}

#[test]
fn same_seed_gives_the_same_run_with_and_without_tls() {
    for uses_tls in [false, true] {
        let options = |seed| RunOptions { seed, nodes: 3, minutes: 0.05, begin: Begin::Operator };
        let has_tls = |it: &RunOptions| World::new(it, Vec::new(), false, None).deployment.uses_tls;
        let options = (1..).map(options).find(|it| has_tls(it) == uses_tls).unwrap();
        let report = run(&options, None, false);
        assert!(report.acknowledged > 0);
        assert_eq!(run(&options, None, false), report);
    }
}

/// Guarantee: C9
#[test]
fn old_disk_image_at_a_new_address_stops_nobody() -> Verdict {
    let mut site = site_with(Tools::Native, 1)?;
    site.start_joining(1)?;
    members::request_addition(&mut site, 1, true)?;

    // Each call takes the image only by chance.
    site.members.push(1);
    (0..20).for_each(|_| disks::take_image_with_learner(&mut site, 1));
    site.members.pop();

    members::add(&mut site, 1)?;
    members::grow(&mut site)?;
    site.settle()?;
    disks::roll_back(&mut site, false)?;
    assert_eq!(site.marks.get(disks::MOVED), 1);
    site.settle()?;
    site.await_write()
}

/// A new cluster on seven machines without faults. Its members dial each other by name.
pub(super) fn site_with(tools: Tools, voters: usize) -> Verdict<Site> {
    let options = |seed| RunOptions { seed, nodes: 7, minutes: 0.0, begin: Begin::Operator };
    let mut worlds = (1..).map(|seed| World::new(&options(seed), Vec::new(), false, None));
    let mut world = worlds.find(|it| it.deployment.uses_names).unwrap();
    (world.shape.election_timeout_ns, world.shape.heartbeat_ns) = (500_000_000, 100_000_000);
    world.clients = Box::new(clients::LastingClients::new(&world.witness, world.random.fork()));

    let mut site = Site::new(world);
    members::found(&mut site, tools, voters, false)?;
    site.settle()?;
    Ok(site)
}

#[test]
fn client_writes_where_the_operator_waits() -> Verdict {
    // A roaming client spends most of its time at machines that never answer.
    let mut site = site_with(Tools::Native, 1)?;
    (1..7).for_each(|slot| site.world.stop(slot, CrashKind::PowerLoss));
    for _ in 0..50 {
        let began = site.world.now();
        site.await_write()?;
        assert!(site.world.now().since(began) < 2 * site.world.shape.election_timeout_ns);
    }
    Ok(())
}

/// Such a member may have forgotten that the other one has moved.
#[test]
fn member_that_crashes_before_its_move_gets_the_list() -> Verdict {
    let mut site = site_with(Tools::Native, 2)?;
    for _ in 0..4 {
        for slot in 0..2 {
            site.set_flags(slot, Intent::Join, &[]);
            site.world.strike(&Fault::CrashAtIo { slot, changes: 0, power: true, down_ms: 1 })?;
        }
        members::readdress(&mut site, false)?;
        assert!((0..2).any(|slot| site.machine(slot).flags.list.len() == 2));
        site.settle()?;
    }
    Ok(())
}

/// A member is removed during a lookup. Its HELLO from before the lookup would be a claim.
#[test]
fn hello_after_a_slow_lookup_is_up_to_date() -> Verdict {
    let mut site = site_with(Tools::Native, 4)?;
    let (caller, lookup_end) = (site.members[1], site.world.now().plus(4_500_000_000));
    site.world.machines[caller].faults.hung_until[Lane::Names as usize] = lookup_end;
    site.world.stop(0, CrashKind::Process);
    members::remove(&mut site, caller)?;
    site.wait("removed-member-learns", |site| site.state(caller) == Some(NodeState::Removed))?;
    assert!(site.world.now() < lookup_end);

    site.members.clone().into_iter().for_each(|slot| site.erase(slot));
    site.start_listing(0, &[0])?;
    site.pause(6_000)?;
    assert_eq!(site.state(0), Some(NodeState::Serving));
    Ok(())
}

/// The log has lost its membership and its creation.
#[test]
fn node_that_is_recovered_from_an_empty_log_stores_its_address_and_serves() -> Verdict {
    let mut site = site_with(Tools::Native, 1)?;
    site.stop(0);
    site.machine(0).disk.restart();
    cut_newest_segment(&site.machine(0).disk, site.machine(0).dir(), 0).unwrap();
    site.cluster = restores::recover_cut_log(&mut site, 0)?;
    site.settle()?;
    assert!(!site.node(0).unwrap().numbers_keys_only());

    // The rules must accept the watches, leases, and locks of the older numbering.
    site.pause(15_000)?;
    let mut marks = Marks::default();
    site.rules().add_marks(&mut marks);
    assert!(marks.get(rules::LOCKED) > 0);
    assert_eq!(members::committed_member(&site, 0).unwrap().peer_address, site.address(0));
    Ok(())
}

#[test]
fn renumbered_key_is_no_second_write_of_a_program() {
    let seed = 984_033;
    let options = RunOptions { seed, nodes: 3, minutes: 0.25, begin: Begin::Operator };
    let report = run(&options, None, false);
    assert_eq!(report.violation, None);
    assert!(report.marks.get(programs::rules::RENUMBERED) > 0);
}
