//! Each task once without faults, and a few seeds with faults.

use super::*;
use crate::faults::Fault;
use crate::shape::Begin;
use crate::swarm::nodes_of;

const BOTH_TOOLS: [Tools; 2] = [Tools::Native, Tools::Kubeadm];

/// Runs the tasks on five machines. No rule may break, and all `expected` events must happen.
#[track_caller]
fn check(tasks: &[Task], expected: &[&str]) {
    let plan = tasks.iter().map(|task| TimedFault { at_ms: 0, fault: Fault::Task(*task) });
    let options = RunOptions { seed: 1, nodes: 5, minutes: 0.01, begin: Begin::Operator };
    let report = run(&options, Some(plan.collect()), false, None);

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
        check(
            &tasks,
            &[restores::RESTORED_AGAIN, restores::RESTORED_OLDER, judge::REFUSED_RESTORED],
        );
    }
}

/// Guarantee: B16
#[test]
fn seeds_make_one_cluster() {
    let restore = Task::Restore { age: 0, voters: 3, how: Restore::AsSeeds };
    check(&[found(Tools::Init), restore], &[seeds::INITIALIZED, seeds::IMPORTED]);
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
        let report = run(&options, None, false, None);
        assert_eq!(report.violation, None, "seed {seed}");
        marks.merge(&report.marks);
    }
    assert!(marks.0[judge::LOCKED] > 0 && marks.0[judge::UNKNOWN_SESSION] > 0, "{marks:?}");
}

#[track_caller]
fn check_seed(seed: u64) {
    let options = RunOptions { seed, nodes: nodes_of(seed), minutes: 0.25, begin: Begin::Operator };
    assert_eq!(run(&options, None, false, None).violation, None);
}

#[test]
fn recovery_renumbers_a_key_of_etcds_api() {
    check_seed(10_459);
}

#[test]
fn watch_works_after_a_cut_has_taken_the_whole_log() {
    check_seed(11_128);
}

#[test]
fn old_cluster_that_lists_the_address_is_no_rival() {
    check_seed(10_509);
}

/// Guarantee: C9, N13
#[test]
fn old_disk_image_removes_nobody() {
    check(&[found(Tools::Kubeadm), Task::RollBack], &[disks::ROLLED_BACK_ALONE]);
    check(&[found(Tools::Native), Task::RollBack], &[disks::ROLLED_BACK]);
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
        let report = run(&options, None, false, None);
        assert!(report.acknowledged > 0);
        assert_eq!(run(&options, None, false, None), report);
    }
}

/// A member learns the name of another one while the lookup of its address hangs.
#[test]
fn claim_after_a_slow_lookup_has_the_name() {
    check_seed(30_037);
}

#[test]
fn lease_clock_of_the_older_numbering_is_no_expiry() {
    check_seed(40_336);
}

/// No roaming client has tried a write in a session at the recovered node.
#[test]
fn client_writes_where_the_operator_waits() {
    let options = RunOptions { seed: 54_227, nodes: 5, minutes: 0.25, begin: Begin::Operator };
    assert_eq!(run(&options, None, false, None).violation, None);
}

/// Guarantee: C9
#[test]
fn old_disk_image_at_a_new_address_stops_nobody() {
    let alone = Task::Found { tools: Tools::Native, voters: 1, one_dies: false };
    check(&[alone, Task::Grow, Task::Grow, Task::RollBack], &[disks::MOVED]);
}

#[test]
fn question_after_a_slow_lookup_still_counts() {
    check_seed(61_779);
}

#[test]
fn late_answer_of_an_own_member_shows_no_rival() {
    check_seed(61_897);
}

/// The only voter is recovered from an empty log. A second voter is added, and then moves.
#[test]
fn recovered_node_stores_its_missing_address() {
    check_seed(63_404);
}
