//! Watches whose changes only the tables have: who waits for which search, and who gets what it has
//! found.

use super::*;

/// A node whose tables have 2,000 keys under `job/`, and the key `tide`. Returns the number before
/// these changes.
fn with_old_changes() -> (World, u64) {
    let mut world = World::reading_disk(3);
    let first = world.send(all(0, 0), 10_000);
    let (_, last) = changes(Some(world.answer(first)));
    let mut batch = WriteBatch::new();
    (0..2_000).for_each(|n| batch.put(format!("job/{n:04}").as_bytes(), b"").unwrap());
    batch.put(b"tide", b"low").unwrap();
    let put = world.send(write_request(&batch), 10_000);
    assert!(is_written(Some(world.answer(put))));
    (world.restarted(), last)
}

fn jobs(last: u64, max_bytes: u32) -> Request<'static> {
    let from = SequenceNumber(last + 1);
    Request::Watch { from, wait_ms: 0, max_bytes, start: b"job/", end: b"job0" }
}

#[test]
fn watches_that_leave_free_their_places_and_hold_up_no_search() {
    let (mut world, last) = with_old_changes();
    world.sim.jobs.hold(Lane::Read, true);
    let key = Key::of("tide");
    let keys = ["a", "b", "c"].map(Key::of);
    let searched = world.send(keys[0].from(last + 1, 0), 60_000);
    let closed = Origin { conn: 2, request_id: 1 };
    world.driver.request(closed, keys[1].from(last + 1, 0), 60_000);
    let late = world.send(keys[2].from(last + 1, 0), 100);
    let next = world.send(key.from(last + 1, 0), 60_000);
    world.driver.settle();
    assert_eq!(places(&world).0, 4);
    world.driver.event(Event::ConnectionClosed { conn: 2 });
    assert_eq!(places(&world).0, 3, "its place is free at once");
    world.driver.pass(200);
    assert_eq!(error(world.reply(late)).code, ErrorCode::DeadlineExceeded);
    assert_eq!(places(&world).0, 2, "its place is free at once");
    world.sim.jobs.hold(Lane::Read, false);
    world.driver.settle();
    assert_eq!(changes(world.reply(searched)).0, [""; 0]);
    assert_eq!(changes(world.reply(next)).0.len(), 1);
    assert_eq!(places(&world), (0, 0));
}

/// The client repeats its question until the search, which takes longer than the client waits, has
/// ended.
#[test]
fn search_outlives_its_question_and_answers_the_next_ones() {
    let (mut world, last) = with_old_changes();
    world.sim.jobs.hold(Lane::Read, true);
    for _ in 0..2 {
        let impatient = world.send(jobs(last, 0), 1_000);
        world.driver.pass(1_100);
        assert_eq!(error(world.reply(impatient)).code, ErrorCode::DeadlineExceeded);
        // First the look at its size, then the search.
        world.driver.run_lane(Lane::Read);
        world.driver.turn();
    }
    let mut next = last;
    let mut heard = 0;
    let mut replies = 0;
    while heard < 2_000 {
        let question = world.send(jobs(next, 20_000), 1_000);
        let (found, through) = changes(Some(world.answer(question)));
        next = through;
        heard += found.len();
        replies += 1;
        assert_eq!(world.sim.jobs.queued(Lane::Read), 0, "one search has found all of them");
    }
    assert!(heard == 2_000 && replies > 2, "{heard} {replies}");
    // Its result is not kept forever.
    world.driver.pass(61_000);
    let again = world.send(jobs(last, 0), 1_000);
    world.driver.settle();
    assert_eq!((world.reply(again), world.sim.jobs.queued(Lane::Read)), (None, 1));
}

#[test]
fn small_searches_do_not_wait_for_a_large_one() {
    let (mut world, last) = with_old_changes();
    world.sim.jobs.hold(Lane::Read, true);
    let large = world.send(jobs(last, 0), 60_000);
    world.driver.settle();
    assert!(world.driver.run_lane(Lane::Read), "the look at its size");
    world.driver.settle();
    assert_eq!(world.sim.jobs.queued(Lane::Read), 1);
    let key = Key::of("tide");
    let other = Key::of("surf");
    let small = [key.from(last + 1, 0), other.from(last + 1, 0)].map(|w| world.send(w, 60_000));
    world.driver.settle();
    assert_eq!(world.sim.jobs.queued(Lane::Read), 2, "one large search and one small one");
    world.sim.jobs.hold(Lane::Read, false);
    world.driver.settle();
    assert_eq!(changes(world.reply(large)).0.len(), 2_000);
    assert_eq!(small.map(|small| changes(world.reply(small)).0.len()), [1, 0]);
}

#[test]
fn watch_with_a_search_is_answered_when_the_node_stops() {
    let (mut world, last) = with_old_changes();
    world.sim.jobs.hold(Lane::Read, true);
    let key = Key::of("tide");
    let watches = [key.from(last + 1, 60_000), jobs(last, 0)].map(|w| world.send(w, 10_000));
    world.driver.settle();
    world.driver.event(Event::Drain);
    world.driver.settle();
    for watch in watches {
        assert_eq!(error(world.reply(watch)).code, ErrorCode::ShuttingDown);
    }
    assert!(world.driver.drained);
}
