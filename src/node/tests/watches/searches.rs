//! Watches whose changes only the tables have: who waits for which search, and who gets what it has
//! found.

use super::*;

/// A node whose tables have 2,000 keys under `job/`, and the key `tide`. Returns the number before
/// these changes.
fn with_old_changes() -> (Cluster, u64) {
    let mut cluster = reading_disk(3);
    let first = cluster.submit(1, all(0, 0), 10_000);
    let (_, last) = changes(Some(cluster.answer_now(1, first)));
    let mut batch = WriteBatch::new();
    (0..2_000).for_each(|n| batch.put(format!("job/{n:04}").as_bytes(), b"").unwrap());
    batch.put(b"tide", b"low").unwrap();
    let put = cluster.submit(1, write_request(&batch), 10_000);
    assert!(is_written(Some(cluster.answer_now(1, put))));
    restart(&mut cluster);
    (cluster, last)
}

fn jobs(last: u64, max_bytes: u32) -> Request<'static> {
    let from = SequenceNumber(last + 1);
    Request::Watch { from, wait_ms: 0, max_bytes, start: b"job/", end: b"job0" }
}

#[test]
fn watches_that_leave_free_their_places_and_hold_up_no_search() {
    let (mut cluster, last) = with_old_changes();
    cluster.hold(1, Lane::Read, true);
    let key = Key::of("tide");
    let keys = ["a", "b", "c"].map(Key::of);
    let searched = cluster.submit(1, keys[0].from(last + 1, 0), 60_000);
    let closed = Origin { conn: 2, request_id: 1 };
    cluster.driver(1).request(closed, keys[1].from(last + 1, 0), 60_000);
    let late = cluster.submit(1, keys[2].from(last + 1, 0), 100);
    let next = cluster.submit(1, key.from(last + 1, 0), 60_000);
    cluster.driver(1).settle();
    assert_eq!(places(&cluster).0, 4);
    cluster.driver(1).event(Event::ConnectionClosed { conn: 2 });
    assert_eq!(places(&cluster).0, 3, "its place is free at once");
    cluster.driver(1).pass(200);
    assert_eq!(error(cluster.reply(1, late)).code, ErrorCode::DeadlineExceeded);
    assert_eq!(places(&cluster).0, 2, "its place is free at once");
    cluster.hold(1, Lane::Read, false);
    cluster.driver(1).settle();
    assert_eq!(changes(cluster.reply(1, searched)).0, [""; 0]);
    assert_eq!(changes(cluster.reply(1, next)).0.len(), 1);
    assert_eq!(places(&cluster), (0, 0));
}

/// The client repeats its question until the search, which takes longer than the client waits, has
/// ended.
#[test]
fn search_outlives_its_question_and_answers_the_next_ones() {
    let (mut cluster, last) = with_old_changes();
    cluster.hold(1, Lane::Read, true);
    for _ in 0..2 {
        let impatient = cluster.submit(1, jobs(last, 0), 1_000);
        cluster.driver(1).pass(1_100);
        assert_eq!(error(cluster.reply(1, impatient)).code, ErrorCode::DeadlineExceeded);
        // First the look at its size, then the search.
        cluster.driver(1).run_lane(Lane::Read);
        cluster.driver(1).turn();
    }
    let mut next = last;
    let mut heard = 0;
    let mut replies = 0;
    while heard < 2_000 {
        let question = cluster.submit(1, jobs(next, 20_000), 1_000);
        let (found, through) = changes(Some(cluster.answer_now(1, question)));
        next = through;
        heard += found.len();
        replies += 1;
        assert_eq!(cluster.host(1).jobs.queued(Lane::Read), 0, "one search has found all of them");
    }
    assert!(heard == 2_000 && replies > 2, "{heard} {replies}");
    // Its result is not kept forever.
    cluster.driver(1).pass(61_000);
    let again = cluster.submit(1, jobs(last, 0), 1_000);
    cluster.driver(1).settle();
    assert_eq!((cluster.reply(1, again), cluster.host(1).jobs.queued(Lane::Read)), (None, 1));
}

#[test]
fn watch_far_back_in_the_buffer_gets_all_changes_of_its_range() {
    let (mut cluster, last) = with_history();
    let mut batch = WriteBatch::new();
    (0..3_000).for_each(|n| batch.put(format!("noise/{n:04}").as_bytes(), b"").unwrap());
    batch.put(b"tide", b"low").unwrap();
    batch.delete(b"tide").unwrap();
    batch.put(b"tide", b"high").unwrap();
    (0..5_000).for_each(|n| batch.put(format!("job/{n:04}").as_bytes(), b"").unwrap());
    assert!(is_written(Some(cluster.write_now(1, &batch))));

    // The changes in the buffer are the model for a search by key.
    let near = cluster.submit(1, Key::of("tide").from(last + 3_000, 0), 10_000);
    let near = changes(Some(cluster.answer_now(1, near)));
    let far = cluster.submit(1, Key::of("tide").from(last + 1, 0), 10_000);
    assert_eq!(changes(Some(cluster.answer_now(1, far))), near);
    assert_eq!(near.0.len(), 3);

    let (mut next, mut heard) = (last, Vec::new());
    while next < cluster.node(1).last_seq().0 {
        let question = cluster.submit(1, jobs(next, 20_000), 10_000);
        let (found, through) = changes(Some(cluster.answer_now(1, question)));
        heard.extend(found);
        next = through;
    }
    let key = |change: &String| change.split([' ', '=']).nth(2).unwrap().to_owned();
    assert!(heard.iter().map(key).eq((0..5_000).map(|n| format!("job/{n:04}"))));
    assert_eq!(places(&cluster), (0, 0));
}

#[test]
fn small_searches_do_not_wait_for_a_large_one() {
    let (mut cluster, last) = with_old_changes();
    cluster.hold(1, Lane::Read, true);
    let large = cluster.submit(1, jobs(last, 0), 60_000);
    cluster.driver(1).settle();
    assert!(cluster.driver(1).run_lane(Lane::Read), "the look at its size");
    cluster.driver(1).settle();
    assert_eq!(cluster.host(1).jobs.queued(Lane::Read), 1);
    let key = Key::of("tide");
    let other = Key::of("surf");
    let small =
        [key.from(last + 1, 0), other.from(last + 1, 0)].map(|w| cluster.submit(1, w, 60_000));
    cluster.driver(1).settle();
    assert_eq!(cluster.host(1).jobs.queued(Lane::Read), 2, "one large search and one small one");
    cluster.hold(1, Lane::Read, false);
    cluster.driver(1).settle();
    assert_eq!(changes(cluster.reply(1, large)).0.len(), 2_000);
    assert_eq!(small.map(|small| changes(cluster.reply(1, small)).0.len()), [1, 0]);
}

#[test]
fn watch_with_a_search_is_answered_when_the_node_stops() {
    let (mut cluster, last) = with_old_changes();
    cluster.hold(1, Lane::Read, true);
    let key = Key::of("tide");
    let watches = [key.from(last + 1, 60_000), jobs(last, 0)].map(|w| cluster.submit(1, w, 10_000));
    cluster.driver(1).settle();
    cluster.driver(1).event(Event::Drain);
    cluster.driver(1).settle();
    for watch in watches {
        assert_eq!(error(cluster.reply(1, watch)).code, ErrorCode::ShuttingDown);
    }
    assert!(cluster.driver(1).drained);
}
