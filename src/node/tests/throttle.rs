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

impl World {
    fn under(value: f64) -> Self {
        let mut world = Self::with(1, Data::InMemory, |config| {
            // Each sstable of level 0 adds 0.01 to the pressure, and only the test adds sstables.
            config.compaction.l0_tables = 20;
            config.memtable_bytes = 1 << 30;
            config.log_bytes_before_flush = 1 << 30;
        });
        world.driver.settle();
        world.press(value);
        // Idle for a while, so that there is a burst to be had.
        world.driver.pass(1_000);
        world
    }

    /// Stops the compactions, and flushes until the pressure has risen to `value`.
    fn press(&mut self, value: f64) {
        self.sim.jobs.hold(Lane::Compact, true);
        while self.pressure() < value - 0.001 {
            let put = self.put(KEY, "filler");
            assert!(is_written(Some(self.wait(put).1)));
            self.driver.flush();
        }
        assert!((self.pressure() - value).abs() < 0.001, "{}", self.pressure());
    }

    /// Lets the flushes and compactions catch up.
    fn relieve(&mut self) {
        self.sim.jobs.hold(Lane::Flush, false);
        self.sim.jobs.hold(Lane::Compact, false);
        self.driver.settle();
        assert_eq!(self.pressure(), 0.0);
    }

    fn pressure(&self) -> f64 {
        self.driver.node.engine().pressure().value()
    }

    fn now(&self) -> Nanos {
        self.sim.clock.now()
    }

    /// Milliseconds until `origin` is answered, and the answer.
    fn wait(&mut self, origin: Origin) -> (u64, Response) {
        let begun = self.now();
        for _ in 0..20_000 {
            self.driver.settle();
            if let Some(response) = self.reply(origin) {
                return (self.now().since(begun) / MS, response);
            }
            self.driver.pass(1);
        }
        panic!("no answer in 20 s");
    }
}

/// Guarantee: W11
#[test]
#[ignore = "long"]
fn writes_pass_at_the_rate_that_the_pressure_says_and_less_of_it_lets_more_pass() {
    let value = "v".repeat(64 << 10);
    let mut last = u64::MAX;
    for percent in [30, 50, 70, 90, 99] {
        let mut world = World::under(f64::from(percent) / 100.0);
        let expected = world.driver.node.engine().pressure().bytes_per_s().unwrap();
        let mut open = VecDeque::new();
        let mut written = 0;
        let mut longest_ms = 0;
        let end = world.now().plus(1_000 * MS);
        while world.now() < end {
            // Sixteen clients, each with one write at a time.
            while open.len() < 16 {
                open.push_back((world.put(KEY, &value), world.now()));
            }
            world.driver.pass(1);
            while let Some((origin, sent)) = open.front().copied()
                && let Some(response) = world.reply(origin)
            {
                assert!(is_written(Some(response)), "at {percent} % nobody is refused");
                open.pop_front();
                written += value.len() as u64;
                longest_ms = longest_ms.max(world.now().since(sent) / MS);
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
    let mut world = World::under(0.0);
    let puts: Vec<_> = (0..20).map(|_| world.put(KEY, &value)).collect();
    world.driver.settle();
    assert!(puts.into_iter().all(|put| is_written(world.reply(put))));

    world.press(0.99);
    let puts: Vec<_> = (0..6).map(|_| world.put(KEY, &value)).collect();
    let read = world.get("nothing");
    world.driver.settle();
    assert!(matches!(world.reply(read), Some(Response::NotFound { .. })));
    let written = puts.iter().filter(|put| is_written(world.reply(**put))).count();
    assert!((1..3).contains(&written), "{written} of 6 went at once");
    assert!(world.driver.node.next_wakeup() > Some(world.now()), "it does not spin meanwhile");
    // What held them is gone: they go with the next event, in order.
    world.relieve();
    let last = world.put(KEY, "last");
    world.driver.settle();
    assert!(is_written(world.reply(last)));
    assert!(puts[written..].iter().all(|put| is_written(world.reply(*put))));
    assert_eq!(world.value(KEY).as_deref(), Some("last"));
}

/// Guarantee: W11
#[test]
fn who_would_wait_too_long_is_told_when_to_come_back_and_then_waits_no_more() {
    let value = "v".repeat(1 << 20);
    let mut world = World::under(0.99);
    let mut admitted = 0;
    let refused = loop {
        let put = world.put(KEY, &value);
        match world.reply(put) {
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
        world.driver.node.status(world.now()).queue.retry_after_ms,
        refused.retry_after_ms - 123
    );
    // Whoever has less time than the others take is not even let in.
    let hurried = world.put_within(KEY, "v", 500);
    assert_eq!(error(world.reply(hurried)).code, ErrorCode::Busy);
    world.driver.pass(after_ms);
    let again = world.put(KEY, &value);
    let (waited_ms, response) = world.wait(again);
    assert!(is_written(Some(response)) && waited_ms <= 150, "{waited_ms} ms");
}

/// A change of users waits under write pressure where a put is refused.
#[test]
fn a_change_of_users_waits_for_its_turn_where_a_write_is_refused() {
    let value = "v".repeat(1 << 20);
    let mut world = World::under(0.99);
    let refused = loop {
        let put = world.put(KEY, &value);
        let reply = world.reply(put);
        if reply.is_some() {
            break error(reply);
        }
    };
    assert_eq!(refused.code, ErrorCode::Busy);
    let change = AccessChange::Require(false).encode();
    let request = Request::Admin(AdminRequest::Access(Secret(&change)));
    let hurried = world.send(request, 500);
    assert_eq!(error(world.reply(hurried)).code, ErrorCode::Busy, "it would be too late");
    let patient = world.send(request, 10_000);
    let (waited_ms, response) = world.wait(patient);
    assert!(is_written(Some(response)), "after {waited_ms} ms");
    world.press(1.0);
    let put = world.put(KEY, "v");
    assert_eq!(error(world.reply(put)).code, ErrorCode::Busy, "writes are stopped");
    let during_stall = world.send(request, 10_000);
    assert!(is_written(Some(world.wait(during_stall).1)));
}

/// Guarantee: W11
#[test]
fn a_held_write_is_answered_at_its_deadline_and_was_not_applied() {
    let value = "v".repeat(1 << 20);
    let mut world = World::under(0.2);
    let puts: Vec<_> = (0..60).map(|_| world.put_within(KEY, &value, 400)).collect();
    // They would have had the time, but the first ones fill all memtables.
    world.sim.jobs.hold(Lane::Flush, true);
    world.driver.set_memtable_bytes(1 << 20);
    world.driver.pass(410);
    let replies: Vec<_> =
        puts.into_iter().map(|put| world.reply(put).expect("an answer")).collect();
    let written = replies.iter().take_while(|r| is_written(Some((*r).clone()))).count();
    assert!((2..20).contains(&written), "{written}");
    for late in &replies[written..] {
        let late = error(Some(late.clone()));
        assert_eq!((late.code, late.effect), (ErrorCode::DeadlineExceeded, Outcome::NotApplied));
    }
    world.relieve();
    world.store(KEY, "v");
}

#[test]
fn held_writes_are_recorded_with_the_longest_wait() {
    let value = "v".repeat(1 << 20);
    let mut world = World::under(0.99);
    let puts: Vec<_> = (0..6).map(|_| world.put(KEY, &value)).collect();
    world.driver.pass(1_500);
    assert!(puts.into_iter().all(|put| is_written(world.reply(put))));
    // What came within a second of the first event is told in a turn behind it.
    let last = world.put(KEY, "last");
    assert!(is_written(Some(world.answer(last))));
    let events = world.driver.node.trace().last(usize::MAX);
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
    let mut world = World::under(0.99);
    let puts: Vec<_> = (0..5).map(|_| world.put(KEY, &value)).collect();
    world.driver.turn();
    world.driver.event(Event::Drain);
    world.driver.settle();
    assert!(puts.into_iter().all(|put| is_written(world.reply(put))));
}
