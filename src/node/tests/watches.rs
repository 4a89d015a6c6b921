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

fn waiting(cluster: &Cluster) -> u64 {
    cluster.node(1).stats(Nanos(0)).reads.watches
}

/// The watches without a reply, and their memory.
fn places(cluster: &Cluster) -> (usize, usize) {
    cluster.node(1).cx.admission.watches()
}

/// A node with a history, and its last sequence number.
fn with_history() -> (Cluster, u64) {
    let mut cluster = ready();
    let first = cluster.submit(1, all(0, 0), 10_000);
    let (none, through) = changes(Some(cluster.answer_now(1, first)));
    assert_eq!(none, [""; 0], "what is to come");
    assert_eq!(through, cluster.node(1).last_seq().0);
    (cluster, through)
}

#[test]
fn watch_waits_for_the_next_change_of_its_key() {
    let (mut cluster, last) = with_history();
    let tide = Key::of("tide");
    let surf = Key::of("surf");
    let watches = [tide.from(0, 5_000), surf.from(last + 1, 5_000), all(last + 1, 5_000)];
    let watches = watches.map(|watch| cluster.submit(1, watch, 1_000));
    cluster.driver(1).settle();
    assert_eq!(waiting(&cluster), 3);
    // They are not in the queue, and the event loop may still poll for the log of a single client.
    assert_eq!(cluster.node(1).status(Nanos(0)).queue.unwrap().requests, 0);
    cluster.put_now(1, "tide", "low");
    let expected = (vec![plain_put(last + 1, "tide=low")], last + 1);
    assert_eq!(changes(cluster.reply(1, watches[0])), expected);
    assert_eq!(changes(cluster.reply(1, watches[2])), expected);
    assert_eq!(cluster.reply(1, watches[1]), None);
    // A client that comes late gets the change at once, with all others since.
    let txn =
        Txn { then_ops: vec![put_op("tide", "high"), put_op("surf", "up")], ..Txn::default() };
    let txn = WriteBatch::txn(&txn).unwrap();
    let txn = cluster.submit(1, txn_request(&txn), 10_000);
    cluster.answer_now(1, txn);
    let late = cluster.submit(1, tide.from(last + 1, 5_000), 10_000);
    let both = vec![plain_put(last + 1, "tide=low"), format!("{0} put tide=high v{0}", last + 2)];
    assert_eq!(changes(Some(cluster.answer_now(1, late))), (both, last + 2));
    let one = vec![format!("{} put surf=up v1", last + 2)];
    assert_eq!(changes(cluster.reply(1, watches[1])), (one, last + 2));
    assert_eq!(waiting(&cluster), 0);
}

fn put_op(key: &str, value: &str) -> TxnOp {
    TxnOp::put(key, value)
}

/// The deadline is counted from the end of the wait, and the wait does not count as time that the
/// node took.
#[test]
fn watch_without_a_change_says_up_to_where_there_is_none() {
    let (mut cluster, last) = with_history();
    let key = Key::of("tide");
    let watch = cluster.submit(1, key.from(last + 1, 60_000), 100);
    let future = cluster.submit(1, key.from(last + 100, 60_000), 100);
    cluster.driver(1).pass(30_000);
    cluster.put_now(1, "surf", "up");
    cluster.driver(1).pass(29_990);
    assert_eq!((cluster.reply(1, watch), waiting(&cluster)), (None, 2));
    cluster.driver(1).paths.clear();
    cluster.driver(1).pass(20);
    assert_eq!(changes(cluster.reply(1, watch)), (vec![], last + 1));
    assert_eq!(changes(cluster.reply(1, future)), (vec![], last + 1), "later numbers do not exist");
    let slowest = cluster.driver(1).paths.iter().map(|(_, path)| path.total()).max().unwrap();
    assert!(slowest < 20_000_000, "{slowest} ns would be in the slow log");
    assert_eq!(cluster.node(1).stats(Nanos(0)).requests.unwrap().expired_in_queue, 0);
    // Requests that arrive now are not refused because of these waits.
    assert!(cluster.node(1).status(Nanos(0)).stages["total"].p99_us < 20_000.0);
}

#[test]
fn watch_of_a_closed_connection_is_dropped() {
    let (mut cluster, last) = with_history();
    let key = Key::of("tide");
    cluster.submit(1, key.from(last + 1, 60_000), 100);
    cluster.submit(1, all(last + 1, 60_000), 100);
    cluster.driver(1).settle();
    assert_eq!(waiting(&cluster), 2);
    cluster.driver(1).event(Event::ConnectionClosed { conn: CONN });
    assert_eq!(waiting(&cluster), 0);
    cluster.put_now(1, "tide", "low");
    assert_eq!(places(&cluster), (0, 0));
}

/// Watches have limits of their own, so that they neither fill the memory nor the queue.
#[test]
fn watches_are_bounded_and_leave_the_queue_to_others() {
    let mut cluster = Cluster::alone(1, |config| config.max_queued_requests = 3);
    let watches = [(); 4].map(|()| {
        let watch = cluster.submit(1, all(0, 60_000), 100);
        cluster.driver(1).settle();
        watch
    });
    let refused = error(cluster.reply(1, watches[3]));
    assert_eq!((refused.code, refused.effect), (ErrorCode::Busy, Outcome::None));
    let puts = ["a", "b", "c"].map(|key| cluster.submit_put(1, key, "1"));
    cluster.driver(1).settle();
    assert!(puts.into_iter().all(|put| is_written(cluster.reply(1, put))));
    assert!(watches[..3].iter().all(|watch| changes(cluster.reply(1, *watch)).0.len() == 3));

    let mut cluster = Cluster::alone(1, |config| {
        config.request_memory.input_bytes = 24 << 10;
        config.request_memory.queued_bytes = 4 << 10;
    });
    let watches = [(); 20].map(|()| cluster.submit(1, all(0, 60_000), 100));
    cluster.driver(1).settle();
    let refused = watches.into_iter().filter_map(|watch| cluster.reply(1, watch)).count();
    assert!((1..10).contains(&refused), "{refused}");
}

#[test]
fn watch_is_answered_when_the_node_stops() {
    let (mut cluster, last) = with_history();
    let key = Key::of("tide");
    let watch = cluster.submit(1, key.from(last + 1, 60_000), 100);
    cluster.driver(1).settle();
    cluster.driver(1).event(Event::Drain);
    cluster.driver(1).settle();
    assert_eq!(
        changes(cluster.reply(1, watch)),
        (vec![], last),
        "the next node continues from there"
    );
    assert!(cluster.driver(1).drained);
}

/// The floor may have passed the start of the watch, so its client could not ask again.
#[test]
fn watch_reports_its_progress_before_it_is_refused() {
    let mut cluster = reading_disk(3);
    let first = cluster.submit(1, all(0, 0), 10_000);
    cluster.answer_now(1, first);
    cluster.put_now(1, "tide", "low");
    let last = cluster.node(1).last_seq().0;
    let key = Key::of("tide");
    let wait = |cluster: &mut Cluster, from| {
        let origin = Origin { conn: CONN, request_id: 100 + from };
        cluster.driver(1).submit(origin, key.from(from, 100), 100, with_previous);
        cluster.driver(1).settle();
        origin
    };

    // The read of the previous value outlasts the deadline.
    let watch = wait(&mut cluster, last + 1);
    cluster.put_now(1, "surf", "up");
    cluster.hold(1, Lane::Read, true);
    cluster.put_now(1, "tide", "high");
    cluster.driver(1).pass(1_000);
    assert_eq!(changes(cluster.reply(1, watch)), (vec![], last + 1));

    let watch = wait(&mut cluster, last + 2);
    cluster.driver(1).pass(1_000);
    assert_eq!(error(cluster.reply(1, watch)).code, ErrorCode::DeadlineExceeded);
}

#[test]
fn watch_of_old_changes_reads_the_tables_and_then_waits() {
    let mut cluster = reading_disk(3);
    let first = cluster.submit(1, all(0, 0), 10_000);
    let (_, last) = changes(Some(cluster.answer_now(1, first)));
    for n in 0..3 {
        cluster.put_now(1, "tide", &n.to_string());
    }
    restart(&mut cluster);
    let key = Key::of("tide");
    let old = cluster.submit(1, key.from(last + 2, 5_000), 10_000);
    cluster.driver(1).turn();
    assert_eq!(cluster.reply(1, old), None, "a job looks for them");
    let found = vec![plain_put(last + 2, "tide=1"), plain_put(last + 3, "tide=2")];
    assert_eq!(changes(Some(cluster.answer_now(1, old))), (found, last + 3));

    // A change that is applied while the job runs is found after it.
    let other = Key::of("surf");
    let watch = cluster.submit(1, other.from(last + 1, 5_000), 10_000);
    cluster.driver(1).turn();
    assert_eq!(cluster.host(1).jobs.queued(Lane::Read), 1);
    cluster.hold(1, Lane::Read, true);
    cluster.put_now(1, "surf", "up");
    assert_eq!(cluster.reply(1, watch), None);
    cluster.hold(1, Lane::Read, false);
    cluster.driver(1).pass(6_000);
    let expected = (vec![plain_put(last + 4, "surf=up")], last + 4);
    assert_eq!(changes(cluster.reply(1, watch)), expected);
}

/// The change is committed in the same moment in which the watch stops waiting.
#[test]
fn watch_that_ends_with_a_change_has_it() {
    let (mut cluster, last) = with_history();
    let key = Key::of("tide");
    let watch = cluster.submit(1, key.from(last + 1, 1_000), 10_000);
    cluster.driver(1).settle();
    cluster.submit_put(1, "tide", "low");
    cluster.driver(1).turn();
    assert!(cluster.driver(1).run_lane(Lane::Log));
    cluster.host(1).clock.advance(Nanos::from_millis(1_000).0);
    cluster.driver(1).settle();
    let expected = (vec![plain_put(last + 1, "tide=low")], last + 1);
    assert_eq!(changes(cluster.reply(1, watch)), expected);
}

#[test]
fn history_is_trimmed_and_older_reads_are_refused() {
    let (mut cluster, last) = with_history();
    for n in 0..5 {
        cluster.put_now(1, "tide", &n.to_string());
    }
    let trim = |cluster: &mut Cluster, floor| {
        let trim = Request::Admin(AdminRequest::TrimHistory(SequenceNumber(floor)));
        let origin = cluster.submit(1, trim, 10_000);
        cluster.answer_now(1, origin)
    };
    assert!(is_written(Some(trim(&mut cluster, last + 3))));
    assert_eq!(cluster.node(1).status(Nanos(0)).history_floor, Some(last + 3));
    for floor in [last + 2, last + 3, last + 100] {
        let refused = error(Some(trim(&mut cluster, floor)));
        assert_eq!((refused.code, refused.effect), (ErrorCode::BadRequest, Outcome::NotApplied));
    }
    let read = |cluster: &mut Cluster, at| {
        let get = Request::Get { key: b"tide", snapshot: SequenceNumber(at) };
        let origin = cluster.submit(1, get, 10_000);
        cluster.answer_now(1, origin)
    };
    let Response::Value { value, .. } = read(&mut cluster, last + 3) else { panic!() };
    assert_eq!(value, "2");
    assert_eq!(error(Some(read(&mut cluster, last + 2))).code, ErrorCode::SnapshotTooOld);
    let key = Key::of("tide");
    let old = cluster.submit(1, key.from(last + 2, 0), 10_000);
    let refused = error(Some(cluster.answer_now(1, old)));
    assert_eq!(refused.code, ErrorCode::SnapshotTooOld);
    assert!(refused.message.contains(&format!("begins at sequence number {}", last + 3)));
    let oldest = cluster.submit(1, key.from(last + 3, 0), 10_000);
    assert_eq!(changes(Some(cluster.answer_now(1, oldest))).0.len(), 3);
}

/// Another floor may be applied between the request and its entry.
#[test]
fn trim_reports_the_floor_that_is_in_force() {
    let (mut cluster, last) = with_history();
    for n in 0..5 {
        cluster.put_now(1, "tide", &n.to_string());
    }
    let trims = [last + 4, last + 2].map(|floor| {
        let trim = AdminRequest::TrimHistory(SequenceNumber(floor));
        cluster.submit(1, Request::Admin(trim), 10_000)
    });
    for trim in trims {
        let Response::Written { first_seq, .. } = cluster.answer_now(1, trim) else { panic!() };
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
    let mut cluster = upgraded();
    let last = cluster.node(1).last_seq().0;
    let key = Key::of("tide");
    let put = cluster.submit_put(1, "tide", "low");
    cluster.driver(1).turn();
    let watch = cluster.submit(1, key.from(0, 5_000), 10_000);
    assert!(is_written(Some(cluster.answer_now(1, put))));
    let floor = cluster.node(1).status(Nanos(0)).history_floor.unwrap();
    assert!(floor > last + 2, "the put came first, after the entry of the rules");
    assert_eq!(changes(cluster.reply(1, watch)).0, [plain_put(last + 2, "tide=low")]);
}

/// Living clients ask again, and a client whose machine died does not.
#[test]
fn watches_free_their_places_early_while_there_are_many() {
    let mut cluster = Cluster::alone(1, |config| config.max_queued_requests = 4);
    let first = cluster.submit(1, all(0, 0), 10_000);
    let (_, last) = changes(Some(cluster.answer_now(1, first)));
    let watches = [(); 3].map(|()| cluster.submit(1, all(last + 1, 300_000), 10_000));
    cluster.driver(1).pass(29_000);
    assert_eq!(waiting(&cluster), 3);
    cluster.driver(1).pass(2_000);
    assert!(watches.iter().all(|watch| changes(cluster.reply(1, *watch)) == (vec![], last)));
    let few = [(); 2].map(|()| cluster.submit(1, all(last + 1, 300_000), 10_000));
    cluster.driver(1).pass(60_000);
    assert_eq!((waiting(&cluster), few.map(|watch| cluster.reply(1, watch))), (2, [None, None]));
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
    let (mut cluster, last) = with_history();
    let job = |start, end| Request::Watch {
        from: SequenceNumber(last + 1),
        wait_ms: 60_000,
        max_bytes: 1,
        start,
        end,
    };
    let watches: Vec<_> =
        (0..WATCHES).map(|_| cluster.submit(1, job(b"job/", b"job0"), 10_000)).collect();
    // The last change is the first one that this watch waits for, and this one begins later.
    let end = cluster.submit(1, job(b"job/99999", b""), 10_000);
    let future = cluster.submit(1, all(last + 99_999, 60_000), 10_000);
    cluster.driver(1).settle();
    assert_eq!(waiting(&cluster), WATCHES + 2);
    let mut batch = WriteBatch::new();
    (0..100_000).for_each(|n| batch.put(format!("job/{n:05}").as_bytes(), b"").unwrap());
    let put = cluster.submit(1, write_request(&batch), 10_000);
    let before = cpu_ms();
    assert!(is_written(Some(cluster.answer_now(1, put))));
    let ms = cpu_ms() - before;
    assert!(ms < 20_000, "{ms} ms, also in a test without optimizations");
    for watch in watches {
        assert_eq!(
            changes(cluster.reply(1, watch)),
            (vec![plain_put(last + 1, "job/00000=")], last + 1)
        );
    }
    let (found, _) = changes(cluster.reply(1, end));
    assert_eq!(found, [plain_put(last + 100_000, "job/99999=")]);
    let (found, _) = changes(cluster.reply(1, future));
    assert_eq!(found[0], plain_put(last + 99_999, "job/99998="));
}

/// An upgraded cluster whose clients use no history writes no entry for one. A page of a SCAN that
/// comes too late is no use of it.
#[test]
fn without_a_watch_or_a_transaction_there_is_no_history() {
    let (mut cluster, next) = in_mid_scan();
    for n in 0..6 {
        cluster.put_now(1, "tide", &n.to_string());
        cluster.driver(1).pass(60_000);
    }
    cluster.driver(1).flush();
    let late = cluster.submit(1, Request::Scan(next), 10_000);
    assert_eq!(error(Some(cluster.answer_now(1, late))).code, ErrorCode::SnapshotTooOld);
    cluster.driver(1).pass(2_000);
    assert_eq!(cluster.node(1).status(Nanos(0)).history_floor, None);
    assert_eq!(cluster.node(1).log().last().0, LogIndex(13), "three no-ops and ten puts");
    assert_eq!(
        cluster.node(1).cx.replica.rows().features(),
        beachdb_store::features::RULE_FEATURES
    );
    let trim = Request::Admin(AdminRequest::TrimHistory(SequenceNumber(3)));
    let trim = cluster.submit(1, trim, 10_000);
    assert_eq!(error(Some(cluster.answer_now(1, trim))).code, ErrorCode::BadRequest);
    let txn = Txn { then_ops: vec![put_op("tide", "high")], ..Txn::default() };
    let txn = WriteBatch::txn(&txn).unwrap();
    let txn = cluster.submit(1, txn_request(&txn), 10_000);
    cluster.answer_now(1, txn);
    cluster.driver(1).pass(2_000);
    assert!(cluster.node(1).status(Nanos(0)).history_floor.is_some());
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
