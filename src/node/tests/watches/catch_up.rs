//! The share of a watch that lags far behind.

use super::*;

/// A watch whose reply has about ten changes.
fn short(from: u64) -> Request<'static> {
    let from = SequenceNumber(from);
    Request::Watch { from, wait_ms: 5_000, max_bytes: 10_000, start: b"", end: b"" }
}

/// Answers a watch that lags by `behind` changes, and sends its next request after `writes` puts
/// that wait for the log.
fn continue_behind(behind: usize, writes: usize) -> (World, Origin) {
    let (mut world, last) = with_history();
    (0..behind).for_each(|_| world.store("k", &"v".repeat(900)));
    let first = world.send(short(last + 1), 10_000);
    let (_, through) = changes(Some(world.answer(first)));

    world.sim.jobs.hold(Lane::Log, true);
    (0..writes).for_each(|_| _ = world.put("k", "w"));
    let next = world.send(short(through + 1), 10_000);
    world.driver.settle();
    (world, next)
}

#[test]
fn watch_waits_only_if_it_lags_far_and_many_writes_wait() {
    for (behind, writes, is_held) in [(400, 20, true), (100, 20, false), (400, 2, false)] {
        let (mut world, watch) = continue_behind(behind, writes);
        assert_eq!(world.reply(watch).is_none(), is_held, "{behind} {writes}");
    }
}

#[test]
fn hold_ends_with_the_progress_of_the_writes() {
    let (mut world, watch) = continue_behind(400, 20);
    (0..20).for_each(|_| _ = world.put("k", "later"));
    world.driver.settle();
    assert!(world.driver.run_lane(Lane::Log));
    world.driver.settle();
    assert_eq!(world.driver.node.status(Nanos(0)).queue.requests, 20);
    assert!(!changes(world.reply(watch)).0.is_empty());
}

#[test]
fn hung_disk_does_not_stop_the_watch() {
    let (mut world, watch) = continue_behind(400, 20);
    world.driver.pass(100);
    assert!(!changes(world.reply(watch)).0.is_empty());
}
