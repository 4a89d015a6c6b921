//! Watches whose replies begin with the previous values of their keys.

use super::*;

/// A node whose gets need the disk, with these values. Returns the last sequence number.
fn with_values(values: &[(&str, &str)]) -> (World, u64) {
    let mut world = World::reading_disk(3);
    let first = world.send(all(0, 0), 10_000);
    world.answer(first);
    values.iter().for_each(|(key, value)| world.store(key, value));
    let last = world.driver.node.last_seq().0;
    (world, last)
}

fn watch(world: &mut World, conn: u64, from: u64, deadline_ms: u64) -> Origin {
    let origin = Origin { conn, request_id: from };
    world.driver.submit(origin, all(from, 0), deadline_ms, with_previous);
    world.driver.settle();
    origin
}

#[test]
fn one_job_serves_all_keys_and_watches() {
    let (mut world, last) = with_values(&[("b", "1"), ("a", "2"), ("c", "3")]);
    ["a", "b", "a", "new"].iter().for_each(|key| world.store(key, "x"));
    world.sim.jobs.hold(Lane::Read, true);
    let watches = [2, 3].map(|conn| watch(&mut world, conn, last + 1, 10_000));
    assert_eq!(world.sim.jobs.queued(Lane::Read), 1);
    world.driver.run_lane(Lane::Read);
    world.driver.settle();
    for watch in watches {
        let (found, through) = changes(world.reply(watch));
        let before = [plain_put(last - 2, "b=1"), plain_put(last - 1, "a=2")];
        assert_eq!((&found[..2], found.len(), through), (&before[..], 6, last + 4));
    }
}

#[test]
fn reply_ends_before_values_that_do_not_fit() {
    let large = "v".repeat(600 << 10);
    let huge = large.repeat(2);
    let (mut world, last) = with_values(&[("a", &large), ("b", &large), ("c", &huge)]);
    ["a", "b", "c"].iter().for_each(|key| world.store(key, "x"));
    for from in [last + 1, last + 2] {
        let asked = watch(&mut world, 2, from, 10_000);
        let (found, through) = changes(world.reply(asked));
        assert_eq!((found.len(), through), (2, from));
    }
    let asked = watch(&mut world, 2, last + 3, 10_000);
    assert_eq!(error(world.reply(asked)).code, ErrorCode::ReplyTooLarge);
}

#[test]
fn reply_ends_before_a_range_delete() {
    let keys: Vec<String> = (0..1_000).map(|n| format!("a{n}")).collect();
    let (mut world, last) = with_values(&Vec::from_iter(keys.iter().map(|key| (&**key, ""))));
    world.store("a", "1");
    let mut batch = WriteBatch::new();
    batch.delete_range(b"a", b"b").unwrap();
    let delete = world.send(write_request(&batch), 10_000);
    world.answer(delete);
    let asked = watch(&mut world, 2, last + 1, 10_000);
    assert_eq!(changes(world.reply(asked)), (vec![plain_put(last + 1, "a=1")], last + 1));
    let asked = watch(&mut world, 2, last + 2, 10_000);
    assert_eq!(error(world.reply(asked)).code, ErrorCode::ReplyTooLarge);
}

#[test]
fn waiting_watches_leave_by_deadline_close_and_drain() {
    let (mut world, last) = with_values(&[("a", "1"), ("a", "2")]);
    world.sim.jobs.hold(Lane::Read, true);
    let late = watch(&mut world, 2, last, 100);
    watch(&mut world, 3, last, 60_000);
    let drained = watch(&mut world, 4, last, 60_000);
    world.driver.event(Event::ConnectionClosed { conn: 3 });
    world.driver.pass(200);
    assert_eq!(error(world.reply(late)).code, ErrorCode::DeadlineExceeded);
    assert_eq!(places(&world).0, 1);
    world.driver.event(Event::Drain);
    world.driver.settle();
    assert_eq!(error(world.reply(drained)).code, ErrorCode::ShuttingDown);
}

#[test]
fn watches_of_different_keys_share_a_job() {
    let names: Vec<String> = (0..50).map(|n| format!("key/{n}")).collect();
    let (mut world, last) = with_values(&Vec::from_iter(names.iter().map(|key| (&key[..], "1"))));
    names.iter().for_each(|key| world.store(key, "2"));
    world.sim.jobs.hold(Lane::Read, true);
    let origins = (1..=50).map(|request_id| Origin { conn: 2, request_id });
    for (origin, key) in origins.clone().zip(&names) {
        world.driver.submit(origin, Key::of(key).from(last + 1, 0), 10_000, with_previous);
        world.driver.settle();
    }
    // The first watch has started a job alone.
    for _ in 0..2 {
        assert_eq!(world.sim.jobs.queued(Lane::Read), 1);
        world.driver.run_lane(Lane::Read);
        world.driver.settle();
    }
    origins.for_each(|origin| assert_eq!(changes(world.reply(origin)).0.len(), 2));
}
