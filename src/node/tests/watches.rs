//! Watches at one node: what they are answered, how long they wait, and what they cost others.

use super::*;
use beachdb_base::change::{Change, ChangeKind};
use beachdb_base::txn::{Txn, TxnOp};
use beachdb_proto::AdminRequest;
use beachdb_raft::LogView;

mod catch_up;
mod pacing;
mod previous;
mod searches;

/// A watch of one key.
struct Key(Vec<u8>);

impl Key {
    fn of(key: &str) -> Self {
        Self([key.as_bytes(), b"\0"].concat())
    }

    fn from(&self, from: u64, wait_ms: u32) -> Request<'_> {
        let start = &self.0[..self.0.len() - 1];
        Request::Watch { from: SequenceNumber(from), wait_ms, max_bytes: 0, start, end: &self.0 }
    }
}

fn all(from: u64, wait_ms: u32) -> Request<'static> {
    let from = SequenceNumber(from);
    Request::Watch { from, wait_ms, max_bytes: 0, start: b"", end: b"" }
}

/// The changes as text, and up to where they are complete.
fn changes(response: Option<Response>) -> (Vec<String>, u64) {
    let Some(Response::Changes { changes, .. }) = response else { panic!("{response:?}") };
    let text = |Change { seq, key, kind }| {
        let key = String::from_utf8_lossy(&key).into_owned();
        match kind {
            ChangeKind::Put { value, version, .. } => {
                format!("{seq} put {key}={} v{version}", String::from_utf8_lossy(&value))
            }
            ChangeKind::Delete => format!("{seq} delete {key}"),
            ChangeKind::DeleteRange { end } => {
                format!("{seq} delete {key}..{}", String::from_utf8_lossy(&end))
            }
        }
    };
    (changes.changes.into_iter().map(text).collect(), changes.through.0)
}

fn waiting(world: &World) -> u64 {
    world.driver.node.stats(Nanos(0)).reads.watches
}

/// The watches without a reply, and their memory.
fn places(world: &World) -> (usize, usize) {
    world.driver.node.router.cx.admission.watches()
}

/// A node with a history, and its last sequence number.
fn with_history() -> (World, u64) {
    let mut world = World::ready();
    let first = world.send(all(0, 0), 10_000);
    let (none, through) = changes(Some(world.answer(first)));
    assert_eq!(none, [""; 0], "what is to come");
    assert_eq!(through, world.driver.node.last_seq().0);
    (world, through)
}

#[test]
fn watch_waits_for_the_next_change_of_its_key() {
    let (mut world, last) = with_history();
    let tide = Key::of("tide");
    let surf = Key::of("surf");
    let watches = [tide.from(0, 5_000), surf.from(last + 1, 5_000), all(last + 1, 5_000)];
    let watches = watches.map(|watch| world.send(watch, 1_000));
    world.driver.settle();
    assert_eq!(waiting(&world), 3);
    // They are not in the queue, and the event loop may still poll for the log of a single client.
    assert_eq!(world.driver.node.status(Nanos(0)).queue.requests, 0);
    world.store("tide", "low");
    let expected = (vec![plain_put(last + 1, "tide=low")], last + 1);
    assert_eq!(changes(world.reply(watches[0])), expected);
    assert_eq!(changes(world.reply(watches[2])), expected);
    assert_eq!(world.reply(watches[1]), None);
    // A client that comes late gets the change at once, with all others since.
    let txn =
        Txn { then_ops: vec![put_op("tide", "high"), put_op("surf", "up")], ..Txn::default() };
    let txn = WriteBatch::txn(&txn).unwrap();
    let txn = world.send(txn_request(&txn), 10_000);
    world.answer(txn);
    let late = world.send(tide.from(last + 1, 5_000), 10_000);
    let both = vec![plain_put(last + 1, "tide=low"), format!("{0} put tide=high v{0}", last + 2)];
    assert_eq!(changes(Some(world.answer(late))), (both, last + 2));
    let one = vec![format!("{} put surf=up v1", last + 2)];
    assert_eq!(changes(world.reply(watches[1])), (one, last + 2));
    assert_eq!(waiting(&world), 0);
}

fn put_op(key: &str, value: &str) -> TxnOp {
    TxnOp::put(key, value)
}

/// The deadline is counted from the end of the wait, and the wait does not count as time that the
/// node took.
#[test]
fn watch_without_a_change_says_up_to_where_there_is_none() {
    let (mut world, last) = with_history();
    let key = Key::of("tide");
    let watch = world.send(key.from(last + 1, 60_000), 100);
    let future = world.send(key.from(last + 100, 60_000), 100);
    world.driver.pass(30_000);
    let other = world.put("surf", "up");
    assert!(is_written(Some(world.answer(other))));
    world.driver.pass(29_990);
    assert_eq!((world.reply(watch), waiting(&world)), (None, 2));
    world.driver.paths.clear();
    world.driver.pass(20);
    assert_eq!(changes(world.reply(watch)), (vec![], last + 1));
    assert_eq!(changes(world.reply(future)), (vec![], last + 1), "later numbers do not exist");
    let slowest = world.driver.paths.iter().map(|(_, path)| path.total()).max().unwrap();
    assert!(slowest < 20_000_000, "{slowest} ns would be in the slow log");
    assert_eq!(world.driver.node.stats(Nanos(0)).requests.expired_in_queue, 0);
    // Requests that arrive now are not refused because of these waits.
    assert!(world.driver.node.status(Nanos(0)).stages["total"].p99_us < 20_000.0);
}

#[test]
fn watch_of_a_closed_connection_is_dropped() {
    let (mut world, last) = with_history();
    let key = Key::of("tide");
    world.send(key.from(last + 1, 60_000), 100);
    world.send(all(last + 1, 60_000), 100);
    world.driver.settle();
    assert_eq!(waiting(&world), 2);
    world.driver.event(Event::ConnectionClosed { conn: CONN });
    assert_eq!(waiting(&world), 0);
    world.store("tide", "low");
    assert_eq!(places(&world), (0, 0));
}

/// Watches have limits of their own, so that they neither fill the memory nor the queue.
#[test]
fn watches_are_bounded_and_leave_the_queue_to_others() {
    let mut world = World::with(1, Data::InMemory, |config| config.max_queued_requests = 3);
    world.driver.settle();
    let watches = [(); 4].map(|()| {
        let watch = world.send(all(0, 60_000), 100);
        world.driver.settle();
        watch
    });
    let refused = error(world.reply(watches[3]));
    assert_eq!((refused.code, refused.effect), (ErrorCode::Busy, Outcome::None));
    let puts = ["a", "b", "c"].map(|key| world.put(key, "1"));
    world.driver.settle();
    assert!(puts.into_iter().all(|put| is_written(world.reply(put))));
    assert!(watches[..3].iter().all(|watch| changes(world.reply(*watch)).0.len() == 3));

    let mut world = World::with(1, Data::InMemory, |config| {
        config.request_memory.input_bytes = 24 << 10;
        config.request_memory.queued_bytes = 4 << 10;
    });
    world.driver.settle();
    let watches = [(); 20].map(|()| world.send(all(0, 60_000), 100));
    world.driver.settle();
    let refused = watches.into_iter().filter_map(|watch| world.reply(watch)).count();
    assert!((1..10).contains(&refused), "{refused}");
}

#[test]
fn watch_is_answered_when_the_node_stops() {
    let (mut world, last) = with_history();
    let key = Key::of("tide");
    let watch = world.send(key.from(last + 1, 60_000), 100);
    world.driver.settle();
    world.driver.event(Event::Drain);
    world.driver.settle();
    assert_eq!(changes(world.reply(watch)), (vec![], last), "the next node continues from there");
    assert!(world.driver.drained);
}

/// The floor may have passed the start of the watch, so its client could not ask again.
#[test]
fn watch_reports_its_progress_before_it_is_refused() {
    let mut world = World::reading_disk(3);
    let first = world.send(all(0, 0), 10_000);
    world.answer(first);
    world.store("tide", "low");
    let last = world.driver.node.last_seq().0;
    let key = Key::of("tide");
    let wait = |world: &mut World, from| {
        let origin = Origin { conn: CONN, request_id: 100 + from };
        world.driver.submit(origin, key.from(from, 100), 100, with_previous);
        world.driver.settle();
        origin
    };

    // The read of the previous value outlasts the deadline.
    let watch = wait(&mut world, last + 1);
    world.store("surf", "up");
    world.sim.jobs.hold(Lane::Read, true);
    world.store("tide", "high");
    world.driver.pass(1_000);
    assert_eq!(changes(world.reply(watch)), (vec![], last + 1));

    let watch = wait(&mut world, last + 2);
    world.driver.pass(1_000);
    assert_eq!(error(world.reply(watch)).code, ErrorCode::DeadlineExceeded);
}

#[test]
fn watch_of_old_changes_reads_the_tables_and_then_waits() {
    let mut world = World::reading_disk(3);
    let first = world.send(all(0, 0), 10_000);
    let (_, last) = changes(Some(world.answer(first)));
    for n in 0..3 {
        let put = world.put("tide", &n.to_string());
        world.answer(put);
    }
    let mut world = world.restarted();
    let key = Key::of("tide");
    let old = world.send(key.from(last + 2, 5_000), 10_000);
    world.driver.turn();
    assert_eq!(world.reply(old), None, "a job looks for them");
    let found = vec![plain_put(last + 2, "tide=1"), plain_put(last + 3, "tide=2")];
    assert_eq!(changes(Some(world.answer(old))), (found, last + 3));

    // A change that is applied while the job runs is found after it.
    let other = Key::of("surf");
    let watch = world.send(other.from(last + 1, 5_000), 10_000);
    world.driver.turn();
    assert_eq!(world.sim.jobs.queued(Lane::Read), 1);
    world.sim.jobs.hold(Lane::Read, true);
    world.store("surf", "up");
    assert_eq!(world.reply(watch), None);
    world.sim.jobs.hold(Lane::Read, false);
    world.driver.pass(6_000);
    let expected = (vec![plain_put(last + 4, "surf=up")], last + 4);
    assert_eq!(changes(world.reply(watch)), expected);
}

/// The change is committed in the same moment in which the watch stops waiting.
#[test]
fn watch_that_ends_with_a_change_has_it() {
    let (mut world, last) = with_history();
    let key = Key::of("tide");
    let watch = world.send(key.from(last + 1, 1_000), 10_000);
    world.driver.settle();
    world.put("tide", "low");
    world.driver.turn();
    assert!(world.driver.run_lane(Lane::Log));
    world.sim.clock.advance(Nanos::from_millis(1_000).0);
    world.driver.settle();
    let expected = (vec![plain_put(last + 1, "tide=low")], last + 1);
    assert_eq!(changes(world.reply(watch)), expected);
}

#[test]
fn history_is_trimmed_and_older_reads_are_refused() {
    let (mut world, last) = with_history();
    for n in 0..5 {
        let put = world.put("tide", &n.to_string());
        world.answer(put);
    }
    let trim = |world: &mut World, floor| {
        let trim = Request::Admin(AdminRequest::TrimHistory(SequenceNumber(floor)));
        let origin = world.send(trim, 10_000);
        world.answer(origin)
    };
    assert!(is_written(Some(trim(&mut world, last + 3))));
    assert_eq!(world.driver.node.status(Nanos(0)).history_floor, Some(last + 3));
    for floor in [last + 2, last + 3, last + 100] {
        let refused = error(Some(trim(&mut world, floor)));
        assert_eq!((refused.code, refused.effect), (ErrorCode::BadRequest, Outcome::NotApplied));
    }
    let read = |world: &mut World, at| {
        let get = Request::Get { key: b"tide", snapshot: SequenceNumber(at) };
        let origin = world.send(get, 10_000);
        world.answer(origin)
    };
    let Response::Value { value, .. } = read(&mut world, last + 3) else { panic!() };
    assert_eq!(value, "2");
    assert_eq!(error(Some(read(&mut world, last + 2))).code, ErrorCode::SnapshotTooOld);
    let key = Key::of("tide");
    let old = world.send(key.from(last + 2, 0), 10_000);
    let refused = error(Some(world.answer(old)));
    assert_eq!(refused.code, ErrorCode::SnapshotTooOld);
    assert!(refused.message.contains(&format!("begins at sequence number {}", last + 3)));
    let oldest = world.send(key.from(last + 3, 0), 10_000);
    assert_eq!(changes(Some(world.answer(oldest))).0.len(), 3);
}

/// Another floor may be applied between the request and its entry.
#[test]
fn trim_reports_the_floor_that_is_in_force() {
    let (mut world, last) = with_history();
    for n in 0..5 {
        let put = world.put("tide", &n.to_string());
        world.answer(put);
    }
    let trims = [last + 4, last + 2].map(|floor| {
        let trim = AdminRequest::TrimHistory(SequenceNumber(floor));
        world.send(Request::Admin(trim), 10_000)
    });
    for trim in trims {
        let Response::Written { first_seq, .. } = world.answer(trim) else { panic!() };
        assert_eq!(first_seq.0, last + 4);
    }
}

/// How `changes` shows a plain put, whose version is its sequence number.
fn plain_put(seq: u64, key_and_value: &str) -> String {
    format!("{seq} put {key_and_value} v{seq}")
}

/// The first watch of an upgraded cluster waits for the entry that begins the history.
#[test]
fn first_watch_hears_what_is_written_before_the_history_begins() {
    let mut world = World::upgraded();
    let last = world.driver.node.last_seq().0;
    let key = Key::of("tide");
    let put = world.put("tide", "low");
    world.driver.turn();
    let watch = world.send(key.from(0, 5_000), 10_000);
    assert!(is_written(Some(world.answer(put))));
    let floor = world.driver.node.status(Nanos(0)).history_floor.unwrap();
    assert!(floor > last + 2, "the put came first, after the entry of the rules");
    assert_eq!(changes(world.reply(watch)).0, [plain_put(last + 2, "tide=low")]);
}

/// Living clients ask again, and a client whose machine died does not.
#[test]
fn watches_free_their_places_early_while_there_are_many() {
    let mut world = World::with(1, Data::InMemory, |config| config.max_queued_requests = 4);
    world.driver.settle();
    let first = world.send(all(0, 0), 10_000);
    let (_, last) = changes(Some(world.answer(first)));
    let watches = [(); 3].map(|()| world.send(all(last + 1, 300_000), 10_000));
    world.driver.pass(29_000);
    assert_eq!(waiting(&world), 3);
    world.driver.pass(2_000);
    assert!(watches.iter().all(|watch| changes(world.reply(*watch)) == (vec![], last)));
    let few = [(); 2].map(|()| world.send(all(last + 1, 300_000), 10_000));
    world.driver.pass(60_000);
    assert_eq!((waiting(&world), few.map(|watch| world.reply(watch))), (2, [None, None]));
}

/// This thread's processor time, which the machine's other work does not change.
fn cpu_ms() -> u64 {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    stat.split(' ').next().unwrap().parse::<u64>().unwrap() / 1_000_000
}

/// Each watch is found once, not once for each change.
#[test]
#[ignore = "long"]
fn large_write_under_many_watches_costs_little() {
    const WATCHES: u64 = 10_000;
    let (mut world, last) = with_history();
    let job = |start, end| Request::Watch {
        from: SequenceNumber(last + 1),
        wait_ms: 60_000,
        max_bytes: 1,
        start,
        end,
    };
    let watches: Vec<_> = (0..WATCHES).map(|_| world.send(job(b"job/", b"job0"), 10_000)).collect();
    // The last change is the first one that this watch waits for, and this one begins later.
    let end = world.send(job(b"job/99999", b""), 10_000);
    let future = world.send(all(last + 99_999, 60_000), 10_000);
    world.driver.settle();
    assert_eq!(waiting(&world), WATCHES + 2);
    let mut batch = WriteBatch::new();
    (0..100_000).for_each(|n| batch.put(format!("job/{n:05}").as_bytes(), b"").unwrap());
    let put = world.send(write_request(&batch), 10_000);
    let before = cpu_ms();
    assert!(is_written(Some(world.answer(put))));
    let ms = cpu_ms() - before;
    assert!(ms < 20_000, "{ms} ms, also in a test without optimizations");
    for watch in watches {
        assert_eq!(
            changes(world.reply(watch)),
            (vec![plain_put(last + 1, "job/00000=")], last + 1)
        );
    }
    let (found, _) = changes(world.reply(end));
    assert_eq!(found, [plain_put(last + 100_000, "job/99999=")]);
    let (found, _) = changes(world.reply(future));
    assert_eq!(found[0], plain_put(last + 99_999, "job/99998="));
}

/// An upgraded cluster whose clients use no history writes no entry for one. A page of a SCAN that
/// comes too late is no use of it.
#[test]
fn without_a_watch_or_a_transaction_there_is_no_history() {
    let (mut world, next) = World::in_mid_scan();
    for n in 0..6 {
        let put = world.put("tide", &n.to_string());
        world.answer(put);
        world.driver.pass(60_000);
    }
    world.driver.flush();
    let late = world.send(Request::Scan(next), 10_000);
    assert_eq!(error(Some(world.answer(late))).code, ErrorCode::SnapshotTooOld);
    world.driver.pass(2_000);
    assert_eq!(world.driver.node.status(Nanos(0)).history_floor, None);
    assert_eq!(world.driver.node.log().last().0, LogIndex(13), "three no-ops and ten puts");
    assert_eq!(world.driver.node.router.cx.replica.rows().features(), crate::types::RULE_FEATURES);
    let trim = Request::Admin(AdminRequest::TrimHistory(SequenceNumber(3)));
    let trim = world.send(trim, 10_000);
    assert_eq!(error(Some(world.answer(trim))).code, ErrorCode::BadRequest);
    let txn = Txn { then_ops: vec![put_op("tide", "high")], ..Txn::default() };
    let txn = WriteBatch::txn(&txn).unwrap();
    let txn = world.send(txn_request(&txn), 10_000);
    world.answer(txn);
    world.driver.pass(2_000);
    assert!(world.driver.node.status(Nanos(0)).history_floor.is_some());
}

#[cfg(beach_planted)]
#[test]
fn planted_bugs_of_watches_are_caught() {
    use beachdb_base::planted::{Bug, select};
    let tests: [(Bug, fn()); 2] = [
        (Bug::ChangesLostAfterJob, watch_of_old_changes_reads_the_tables_and_then_waits),
        (Bug::ProgressOvertakesChange, watch_that_ends_with_a_change_has_it),
    ];
    for (bug, test) in tests {
        test();
        select(Some(bug));
        let seen = std::panic::catch_unwind(test);
        select(None);
        assert!(seen.is_err(), "{} is not caught", bug.name());
    }
}

fn with_previous(command: &mut beachdb_proto::Command<'_>) {
    let beachdb_proto::Operation::Watch(watch) = &mut command.operation else { panic!("no watch") };
    watch.with_previous = true;
}
