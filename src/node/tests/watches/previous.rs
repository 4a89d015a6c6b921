//! Watches whose replies begin with the previous values of their keys.

use super::*;

/// A node whose gets need the disk, with these values. Returns the last sequence number.
fn with_values(values: &[(&str, &str)]) -> (Cluster, u64) {
    let mut cluster = reading_disk(3);
    let first = cluster.submit(1, all(0, 0), 10_000);
    cluster.answer_now(1, first);
    values.iter().for_each(|(key, value)| cluster.put_now(1, key, value));
    let last = cluster.node(1).last_seq().0;
    (cluster, last)
}

fn watch(cluster: &mut Cluster, conn: u64, from: u64, deadline_ms: u64) -> Origin {
    let origin = Origin { conn, request_id: from };
    cluster.driver(1).submit(origin, all(from, 0), deadline_ms, with_previous);
    cluster.driver(1).settle();
    origin
}

#[test]
fn one_job_serves_all_keys_and_watches() {
    let (mut cluster, last) = with_values(&[("b", "1"), ("a", "2"), ("c", "3")]);
    ["a", "b", "a", "new"].iter().for_each(|key| cluster.put_now(1, key, "x"));
    cluster.hold(1, Lane::Read, true);
    let watches = [2, 3].map(|conn| watch(&mut cluster, conn, last + 1, 10_000));
    assert_eq!(cluster.host(1).jobs.queued(Lane::Read), 1);
    cluster.driver(1).run_lane(Lane::Read);
    cluster.driver(1).settle();
    for watch in watches {
        let (found, through) = changes(cluster.reply(1, watch));
        let before = [plain_put(last - 2, "b=1"), plain_put(last - 1, "a=2")];
        assert_eq!((&found[..2], found.len(), through), (&before[..], 6, last + 4));
    }
}

#[test]
fn reply_ends_before_values_that_do_not_fit() {
    let large = "v".repeat(600 << 10);
    let huge = large.repeat(2);
    let (mut cluster, last) = with_values(&[("a", &large), ("b", &large), ("c", &huge)]);
    ["a", "b", "c"].iter().for_each(|key| cluster.put_now(1, key, "x"));
    for from in [last + 1, last + 2] {
        let asked = watch(&mut cluster, 2, from, 10_000);
        let (found, through) = changes(cluster.reply(1, asked));
        assert_eq!((found.len(), through), (2, from));
    }
    let asked = watch(&mut cluster, 2, last + 3, 10_000);
    assert_eq!(error(cluster.reply(1, asked)).code, ErrorCode::ReplyTooLarge);
}

#[test]
fn reply_ends_before_a_range_delete() {
    let keys: Vec<String> = (0..1_000).map(|n| format!("a{n}")).collect();
    let (mut cluster, last) = with_values(&Vec::from_iter(keys.iter().map(|key| (&**key, ""))));
    cluster.put_now(1, "a", "1");
    let mut batch = WriteBatch::new();
    batch.delete_range(b"a", b"b").unwrap();
    let delete = cluster.submit(1, write_request(&batch), 10_000);
    cluster.answer_now(1, delete);
    let asked = watch(&mut cluster, 2, last + 1, 10_000);
    assert_eq!(changes(cluster.reply(1, asked)), (vec![plain_put(last + 1, "a=1")], last + 1));
    let asked = watch(&mut cluster, 2, last + 2, 10_000);
    assert_eq!(error(cluster.reply(1, asked)).code, ErrorCode::ReplyTooLarge);
}

#[test]
fn waiting_watches_leave_by_deadline_close_and_drain() {
    let (mut cluster, last) = with_values(&[("a", "1"), ("a", "2")]);
    cluster.hold(1, Lane::Read, true);
    let late = watch(&mut cluster, 2, last, 100);
    watch(&mut cluster, 3, last, 60_000);
    let drained = watch(&mut cluster, 4, last, 60_000);
    cluster.driver(1).event(Event::ConnectionClosed { conn: 3 });
    cluster.driver(1).pass(200);
    assert_eq!(error(cluster.reply(1, late)).code, ErrorCode::DeadlineExceeded);
    assert_eq!(places(&cluster).0, 1);
    cluster.driver(1).event(Event::Drain);
    cluster.driver(1).settle();
    assert_eq!(error(cluster.reply(1, drained)).code, ErrorCode::ShuttingDown);
}

#[test]
fn watches_of_different_keys_share_a_job() {
    let names: Vec<String> = (0..50).map(|n| format!("key/{n}")).collect();
    let (mut cluster, last) = with_values(&Vec::from_iter(names.iter().map(|key| (&key[..], "1"))));
    names.iter().for_each(|key| cluster.put_now(1, key, "2"));
    cluster.hold(1, Lane::Read, true);
    let origins = (1..=50).map(|request_id| Origin { conn: 2, request_id });
    for (origin, key) in origins.clone().zip(&names) {
        cluster.driver(1).submit(origin, Key::of(key).from(last + 1, 0), 10_000, with_previous);
        cluster.driver(1).settle();
    }
    // The first watch has started a job alone.
    for _ in 0..2 {
        assert_eq!(cluster.host(1).jobs.queued(Lane::Read), 1);
        cluster.driver(1).run_lane(Lane::Read);
        cluster.driver(1).settle();
    }
    origins.for_each(|origin| assert_eq!(changes(cluster.reply(1, origin)).0.len(), 2));
}
