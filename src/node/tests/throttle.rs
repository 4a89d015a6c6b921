//! Writers are slowed down by what waits to be flushed and compacted: how much, who is not, and
//! what is refused when.

use super::*;
use beachdb_base::access::{AccessChange, Secret};
use beachdb_base::recorder::TraceEvent;
use beachdb_env::Clock;
use beachdb_proto::AdminRequest;
use std::collections::VecDeque;

const MS: u64 = 1_000_000;
const KEY: &str = "key";

fn under(value: f64) -> Cluster {
    let mut cluster = Cluster::alone(1, |config| {
        // Each sstable of level 0 adds 0.01 to the pressure, and only the test adds sstables.
        config.compaction.l0_tables = 20;
        config.memtable_bytes = 1 << 30;
        config.log_bytes_before_flush = 1 << 30;
    });
    press(&mut cluster, value);
    // Idle for a while, so that there is a burst to be had.
    cluster.driver(1).pass(1_000);
    cluster
}

/// Stops the compactions, and flushes until the pressure has risen to `value`.
fn press(cluster: &mut Cluster, value: f64) {
    cluster.hold(1, Lane::Compact, true);
    while pressure(cluster) < value - 0.001 {
        let put = cluster.submit_put(1, KEY, "filler");
        assert!(is_written(Some(wait(cluster, put).1)));
        cluster.driver(1).flush();
    }
    assert!((pressure(cluster) - value).abs() < 0.001, "{}", pressure(cluster));
}

/// Lets the flushes and compactions catch up.
fn relieve(cluster: &mut Cluster) {
    cluster.hold(1, Lane::Flush, false);
    cluster.hold(1, Lane::Compact, false);
    cluster.driver(1).settle();
    assert_eq!(pressure(cluster), 0.0);
}

fn pressure(cluster: &Cluster) -> f64 {
    cluster.node(1).engine().pressure().value()
}

fn now(cluster: &Cluster) -> Nanos {
    cluster.host(1).clock.now()
}

/// Milliseconds until `origin` is answered, and the answer.
fn wait(cluster: &mut Cluster, origin: Origin) -> (u64, Response) {
    let begun = now(cluster);
    for _ in 0..20_000 {
        cluster.driver(1).settle();
        if let Some(response) = cluster.reply(1, origin) {
            return (now(cluster).since(begun) / MS, response);
        }
        cluster.driver(1).pass(1);
    }
    panic!("no answer in 20 s");
}

/// Guarantee: W11
#[test]
#[ignore = "long"]
fn writes_pass_at_the_rate_that_the_pressure_says_and_less_of_it_lets_more_pass() {
    let value = "v".repeat(64 << 10);
    let mut last = u64::MAX;
    for percent in [30, 50, 70, 90, 99] {
        let mut cluster = under(f64::from(percent) / 100.0);
        let expected = cluster.node(1).engine().pressure().bytes_per_s().unwrap();
        let mut open = VecDeque::new();
        let mut written = 0;
        let mut longest_ms = 0;
        let end = now(&cluster).plus(1_000 * MS);
        while now(&cluster) < end {
            // Sixteen clients, each with one write at a time.
            while open.len() < 16 {
                open.push_back((cluster.submit_put(1, KEY, &value), now(&cluster)));
            }
            cluster.driver(1).pass(1);
            while let Some((origin, sent)) = open.front().copied()
                && let Some(response) = cluster.reply(1, origin)
            {
                assert!(is_written(Some(response)), "at {percent} % no write is refused");
                open.pop_front();
                written += value.len() as u64;
                longest_ms = longest_ms.max(now(&cluster).since(sent) / MS);
            }
        }
        assert!(written < last, "{percent} %: {written} bytes, before {last}");
        // The burst of 50 ms may come on top.
        let range = expected * 9 / 10..expected * 11 / 10 + (1 << 20);
        assert!(range.contains(&written), "{percent} %: {written} of {expected} bytes");
        // Sixteen of them take so long; nobody waits for more.
        let fair_ms = 16 * (64 << 10) * 1_000 / expected;
        assert!(longest_ms <= fair_ms + 10, "{percent} %: {longest_ms} ms, not {fair_ms}");
        last = written;
    }
}

#[test]
fn without_pressure_all_writes_of_a_turn_are_one_group_and_reads_never_wait() {
    let value = "v".repeat(1 << 20);
    let mut cluster = under(0.0);
    let puts: Vec<_> = (0..20).map(|_| cluster.submit_put(1, KEY, &value)).collect();
    cluster.driver(1).settle();
    assert!(puts.into_iter().all(|put| is_written(cluster.reply(1, put))));

    press(&mut cluster, 0.99);
    let puts: Vec<_> = (0..6).map(|_| cluster.submit_put(1, KEY, &value)).collect();
    let read = cluster.submit_get(1, "nothing");
    cluster.driver(1).settle();
    assert!(matches!(cluster.reply(1, read), Some(Response::NotFound { .. })));
    let written = puts.iter().filter(|put| is_written(cluster.reply(1, **put))).count();
    assert!((1..3).contains(&written), "{written} of 6 went at once");
    assert!(cluster.node(1).next_wakeup() > Some(now(&cluster)), "it does not spin meanwhile");
    // What held them is gone: they go with the next event, in order.
    relieve(&mut cluster);
    let last = cluster.submit_put(1, KEY, "last");
    cluster.driver(1).settle();
    assert!(is_written(cluster.reply(1, last)));
    assert!(puts[written..].iter().all(|put| is_written(cluster.reply(1, *put))));
    assert_eq!(cluster.get_now(1, KEY).as_deref(), Some("last"));
}

/// Guarantee: W11
#[test]
fn who_would_wait_too_long_is_told_when_to_come_back_and_then_waits_no_more() {
    let value = "v".repeat(1 << 20);
    let mut cluster = under(0.99);
    let mut admitted = 0;
    let refused = loop {
        let put = cluster.submit_put(1, KEY, &value);
        match cluster.reply(1, put) {
            None => admitted += 1,
            refused => break error(refused),
        }
    };
    // A second's worth, and the one that may exceed it.
    assert!((8..=10).contains(&admitted), "{admitted} MiB");
    assert_eq!((refused.code, refused.effect), (ErrorCode::Busy, Outcome::NotApplied));
    let after_ms = u64::from(refused.retry_after_ms);
    assert!((1_000..1_500).contains(&after_ms), "{after_ms} ms for {} MiB", admitted + 1);
    assert_eq!(
        cluster.node(1).status(now(&cluster)).queue.unwrap().retry_after_ms,
        refused.retry_after_ms - 123
    );
    // Whoever has less time than the others take is not even let in.
    let hurried = cluster.submit_put_within(1, KEY, "v", 500);
    assert_eq!(error(cluster.reply(1, hurried)).code, ErrorCode::Busy);
    cluster.driver(1).pass(after_ms);
    let again = cluster.submit_put(1, KEY, &value);
    let (waited_ms, response) = wait(&mut cluster, again);
    assert!(is_written(Some(response)) && waited_ms <= 150, "{waited_ms} ms");
}

/// A change of users waits under write pressure where a put is refused.
#[test]
fn a_change_of_users_waits_for_its_turn_where_a_write_is_refused() {
    let value = "v".repeat(1 << 20);
    let mut cluster = under(0.99);
    let refused = loop {
        let put = cluster.submit_put(1, KEY, &value);
        let reply = cluster.reply(1, put);
        if reply.is_some() {
            break error(reply);
        }
    };
    assert_eq!(refused.code, ErrorCode::Busy);
    let change = AccessChange::Require(false).encode();
    let request = Request::Admin(AdminRequest::Access(Secret(&change)));
    let hurried = cluster.submit(1, request, 500);
    assert_eq!(error(cluster.reply(1, hurried)).code, ErrorCode::Busy, "it would be too late");
    let patient = cluster.submit(1, request, 10_000);
    let (waited_ms, response) = wait(&mut cluster, patient);
    assert!(is_written(Some(response)), "after {waited_ms} ms");
    press(&mut cluster, 1.0);
    let put = cluster.submit_put(1, KEY, "v");
    assert_eq!(error(cluster.reply(1, put)).code, ErrorCode::Busy, "writes are stopped");
    let during_stall = cluster.submit(1, request, 10_000);
    assert!(is_written(Some(wait(&mut cluster, during_stall).1)));
}

/// Guarantee: W11
#[test]
fn a_held_write_is_answered_at_its_deadline_and_was_not_applied() {
    let value = "v".repeat(1 << 20);
    let mut cluster = under(0.2);
    let puts: Vec<_> = (0..60).map(|_| cluster.submit_put_within(1, KEY, &value, 400)).collect();
    // They would have had the time, but the first ones fill all memtables.
    cluster.hold(1, Lane::Flush, true);
    cluster.driver(1).set_memtable_bytes(1 << 20);
    cluster.driver(1).pass(410);
    let replies: Vec<_> =
        puts.into_iter().map(|put| cluster.reply(1, put).expect("an answer")).collect();
    let written = replies.iter().take_while(|r| is_written(Some((*r).clone()))).count();
    assert!((2..20).contains(&written), "{written}");
    for late in &replies[written..] {
        let late = error(Some(late.clone()));
        assert_eq!((late.code, late.effect), (ErrorCode::DeadlineExceeded, Outcome::NotApplied));
    }
    relieve(&mut cluster);
    cluster.put_now(1, KEY, "v");
}

#[test]
fn held_writes_are_recorded_with_the_longest_wait() {
    let value = "v".repeat(1 << 20);
    let mut cluster = under(0.99);
    let puts: Vec<_> = (0..6).map(|_| cluster.submit_put(1, KEY, &value)).collect();
    cluster.driver(1).pass(1_500);
    assert!(puts.into_iter().all(|put| is_written(cluster.reply(1, put))));
    // What came within a second of the first event is told in a turn behind it.
    cluster.put_now(1, KEY, "last");
    let events = cluster.node(1).trace().last(usize::MAX);
    let held = events.iter().filter_map(|record| match record.event {
        TraceEvent::WritesHeld { ns, count } => Some((ns, count)),
        _ => None,
    });
    let (longest, times) = held.fold((0, 0), |all, (ns, n)| (all.0.max(ns), all.1 + n));
    assert!(longest >= MS && times > 0, "{longest} ns, {times} times");
}

#[test]
fn a_node_that_stops_proposes_what_it_holds() {
    let value = "v".repeat(1 << 20);
    let mut cluster = under(0.99);
    let puts: Vec<_> = (0..5).map(|_| cluster.submit_put(1, KEY, &value)).collect();
    cluster.driver(1).turn();
    cluster.driver(1).event(Event::Drain);
    cluster.driver(1).settle();
    assert!(puts.into_iter().all(|put| is_written(cluster.reply(1, put))));
}
