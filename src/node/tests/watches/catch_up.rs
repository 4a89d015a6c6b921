//! The share of a watch that lags far behind.

use super::*;

/// A watch whose reply has about ten changes.
fn short(from: u64) -> Request<'static> {
    let from = SequenceNumber(from);
    Request::Watch { from, wait_ms: 5_000, max_bytes: 10_000, start: b"", end: b"" }
}

/// Answers a watch that lags by `behind` changes, and sends its next request after `writes` puts
/// that wait for the log.
fn continue_behind(behind: usize, writes: usize) -> (Cluster, Origin) {
    let (mut cluster, last) = with_history();
    (0..behind).for_each(|_| cluster.put_now(1, "k", &"v".repeat(900)));
    let first = cluster.submit(1, short(last + 1), 10_000);
    let (_, through) = changes(Some(cluster.answer_now(1, first)));

    cluster.hold(1, Lane::Log, true);
    (0..writes).for_each(|_| _ = cluster.submit_put(1, "k", "w"));
    let next = cluster.submit(1, short(through + 1), 10_000);
    cluster.driver(1).settle();
    (cluster, next)
}

#[test]
fn watch_waits_only_if_it_lags_far_and_many_writes_wait() {
    for (behind, writes, is_held) in [(400, 20, true), (100, 20, false), (400, 2, false)] {
        let (mut cluster, watch) = continue_behind(behind, writes);
        assert_eq!(cluster.reply(1, watch).is_none(), is_held, "{behind} {writes}");
    }
}

#[test]
fn hold_ends_with_the_progress_of_the_writes() {
    let (mut cluster, watch) = continue_behind(400, 20);
    (0..20).for_each(|_| _ = cluster.submit_put(1, "k", "later"));
    cluster.driver(1).settle();
    assert!(cluster.driver(1).run_lane(Lane::Log));
    cluster.driver(1).settle();
    assert_eq!(cluster.node(1).status(Nanos(0)).queue.unwrap().requests, 20);
    assert!(!changes(cluster.reply(1, watch)).0.is_empty());
}

#[test]
fn hung_disk_does_not_stop_the_watch() {
    let (mut cluster, watch) = continue_behind(400, 20);
    cluster.driver(1).pass(100);
    assert!(!changes(cluster.reply(1, watch)).0.is_empty());
}
