//! Faults end in time, and the rules accept what a correct node does during a fault.

use super::operator::Errand;
use super::*;
use crate::hooks::Node;
use crate::swarm::{begin_of, nodes_of};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_proto::{Opcode, Request, Response};

/// A fault of this length is planned to end after the faults have stopped.
const LONG_MS: u64 = 5_000;

/// A cluster without clients that serves. Its faults stop 100 ms later.
pub(super) fn cluster(nodes: usize) -> World {
    // The rules of this mode accept writes that no client has announced.
    let options = RunOptions { seed: 1, nodes, minutes: 10.0, begin: Begin::Operator };
    let mut world = World::new(&options, Vec::new(), false, None);
    world.shape.lease = false;
    world.found(nodes);
    let is_ready = |machine: &Machine| machine.node().is_some_and(Node::is_ready);
    assert_eq!(world.wait_for(LIVENESS_TIMEOUTS, |it| it.machines.iter().all(is_ready)), Ok(true));
    world.calm_at = world.now.plus(Nanos::from_millis(100).0);
    world
}

fn pass(world: &mut World, ms: u64) {
    assert_eq!(world.run_until(world.now.plus(Nanos::from_millis(ms).0)), Ok(()));
}

/// Sends this many puts to the first node, two in a second.
pub(super) fn put(world: &mut World, count: u8, bytes: usize) {
    for key in 0..count {
        let mut batch = WriteBatch::new();
        batch.put(&[b'k', key], &vec![1; bytes]).unwrap();
        let batch = BatchRef::of_valid(batch.as_bytes());
        world.ask(0, Errand::Load, 1, &Request::Write { opcode: Opcode::Write, batch });
        pass(world, 500);
    }
}

#[test]
fn delayed_job_ends_when_the_faults_stop() {
    for fault in [
        Fault::HungLeader { ms: LONG_MS },
        Fault::HungLane { slot: 0, lane: Lane::Log as usize, ms: LONG_MS },
        Fault::SlowDisk { slot: 0, factor: 1_000_000, ms: LONG_MS },
    ] {
        let mut world = cluster(1);
        world.strike(&fault).unwrap();
        let conn = world.ask(0, Errand::Probe, 1, &Request::Register).unwrap();
        pass(&mut world, 99);
        assert!(world.operator.awaits(conn), "{fault:?}");

        pass(&mut world, 500);
        let reply = world.operator.probed.get(&conn);
        assert!(matches!(reply, Some(Response::Registered(_))), "{fault:?}: {reply:?}");
    }
}

/// A slow disk may report the error long after the operation has failed.
#[test]
fn injected_error_is_excused_after_the_faults_stop() {
    let is_excused = |world: &World| excuses::may_fail(&world.machines[0], "Input/output error");
    let mut world = cluster(1);
    assert!(!is_excused(&world));

    world.strike(&Fault::Eio { slot: 0, op: 0, nth: 0, down_ms: 0 }).unwrap();
    world.calm();
    assert!(is_excused(&world));
}

#[test]
fn old_fault_does_not_heal_a_link_that_the_ending_cuts() {
    let mut world = cluster(2);
    world.strike(&Fault::Firewall { set: 0b11, heard: false, ms: LONG_MS }).unwrap();
    world.strike(&Fault::Partition { side: 0b01, ms: LONG_MS }).unwrap();
    pass(&mut world, 100);
    assert!(!world.tcp.borrow().paths.any_blocked());

    world.tcp.borrow_mut().paths.block(0, 1, true);
    pass(&mut world, LONG_MS);
    assert!(world.tcp.borrow().paths.is_blocked(0, 1));
}

#[test]
fn fastest_clock_counts_two_heartbeats_of_a_followers_jump() {
    let mut world = cluster(2);
    let leader = world.leader().unwrap();
    for (slot, ns) in [(1 - leader, 2 * world.shape.heartbeat_ns), (leader, 9_000_000_000)] {
        let before = world.fastest_clock();
        world.strike(&Fault::ClockJump { slot, ms: 9_000 }).unwrap();
        assert_eq!(world.fastest_clock().since(before), ns);
    }
}

#[test]
fn full_leader_may_add_a_user() {
    let mut world = cluster(1);
    world.calm_at = Nanos::MAX;

    // The node has allocated three quarters of its reserve, and counts them as free.
    let spare_bytes = world.leader_node().unwrap().config().reserve_bytes / 8;
    world.strike(&Fault::DiskFull { slot: 0, spare_bytes, ms: 60_000 }).unwrap();
    put(&mut world, 8, 1);
    assert!(world.leader_node().unwrap().is_read_only());

    world.add_user();
    pass(&mut world, 1_000);
    assert_eq!(world.marks.get(logins::LOGGED_IN), 1);
}

#[test]
fn wiped_disk_may_rejoin_before_its_first_start() {
    let mut world = cluster(1);
    for rejoins in [false, true] {
        assert_eq!(world.rebuild(0, 100, rejoins), Ok(()));
    }
}

#[test]
fn retry_may_fail_to_read_its_outcome_from_a_faulty_disk() {
    let (seed, nodes) = (2, nodes_of(2));
    let options = RunOptions { seed, nodes, minutes: 1.0, begin: begin_of(seed, nodes) };
    assert_eq!(crate::run::run(&options, None, false).violation, None);
}

#[test]
fn founder_that_is_removed_and_added_again_is_no_new_member() {
    let options = RunOptions { seed: 17_924, nodes: 3, minutes: 1.0 / 3.0, begin: Begin::Given };
    assert_eq!(crate::run::run(&options, None, false).violation, None);
}

#[test]
fn other_regions_of_a_process_learn_an_address_that_returns() {
    let options = RunOptions { seed: 334, nodes: 5, minutes: 1.0 / 15.0, begin: Begin::Regions };
    assert_eq!(crate::run::run(&options, None, false).violation, None);
}

#[test]
fn founder_of_a_region_that_is_added_again_is_no_new_member() {
    let options = RunOptions { seed: 7_200_699, nodes: 5, minutes: 0.07, begin: Begin::Regions };
    assert_eq!(crate::run::run(&options, None, false).violation, None);
}
