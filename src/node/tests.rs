//! The requests of one node, turn by turn and job by job.

mod conditions;
mod throttle;
mod txns;
mod watches;

use super::*;
use crate::replica::step::Step;
use crate::test_requests::{
    delete_batch, error, get_request, put_batch, txn_request, write_request,
};
use crate::testing::Cluster;
use beachdb_base::LogIndex;
use beachdb_base::Membership;
use beachdb_base::Nanos;
use beachdb_base::NodeId;
use beachdb_base::ReplicaId;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::WriteBatch;
use beachdb_env::Lane;
use beachdb_proto::ErrorCode;
use beachdb_proto::HelloRequest;
use beachdb_proto::Request;
use beachdb_proto::Response;
use beachdb_proto::{Effect as Outcome, ErrorReply, KeyList, Opcode, ScanRange, ScanRequest};
use beachdb_raft::Role;

/// The connection that the cluster's client uses.
const CONN: u64 = 1;

/// The usual settings, with which the data of a test stays in the memtable.
fn in_memory(_: &mut NodeConfig) {}

/// The node flushes after each write, and has no block cache. So its reads need jobs.
fn on_disk(config: &mut NodeConfig) {
    config.log_bytes_before_flush = 0;
    config.cache_bytes = 0;
}

fn ready() -> Cluster {
    let cluster = Cluster::alone(1, in_memory);
    assert!(cluster.node(1).is_ready());
    cluster
}

/// A node before its first turn, whose log holds these batches.
fn starting_with_log(batches: &[WriteBatch]) -> Cluster {
    let mut cluster = Cluster::alone_and_down(1, in_memory);
    cluster.write_log(1, batches);
    cluster.start(1).unwrap();
    cluster
}

/// A node that has replayed a log with these batches.
fn with_log(batches: &[WriteBatch], change: impl FnOnce(&mut NodeConfig)) -> Cluster {
    let mut cluster = Cluster::alone_and_down(1, change);
    cluster.write_log(1, batches);
    restart(&mut cluster);
    cluster
}

/// A ready node whose log an earlier version has begun. It has no history yet.
fn upgraded() -> Cluster {
    with_log(&[WriteBatch::no_op()], in_memory)
}

/// A ready node whose reads need jobs, even those of the missing keys that the tests use.
fn reading_disk(seed: u64) -> Cluster {
    let mut cluster = Cluster::alone(seed, on_disk);
    flush_tombstones(&mut cluster, ["a", "b", "k", "new"]);
    cluster
}

/// Puts tombstones of these keys into a table. Without them, the bloom filters would show that the
/// keys are missing, and no read would need the disk.
fn flush_tombstones(cluster: &mut Cluster, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) {
    let mut batch = WriteBatch::new();
    keys.into_iter().for_each(|key| batch.delete(key.as_ref()).unwrap());
    assert!(is_written(Some(cluster.write_now(1, &batch))));
    assert_eq!(cluster.node(1).engine().stats().memtable_entries, 0, "they are flushed");
    restart(cluster);
}

/// Restarts the node and lets it replay its log. Only its tables then have the flushed changes.
fn restart(cluster: &mut Cluster) {
    cluster.restart(1);
    cluster.driver(1).settle();
}

fn read_stats(cluster: &Cluster) -> ReadStats {
    cluster.node(1).stats(Nanos::ZERO).reads
}

fn is_written(response: Option<Response>) -> bool {
    matches!(response, Some(Response::Written { .. }))
}

const ALL: ScanRange<'static> = ScanRange::Range { start: b"", end: b"" };

/// Guarantee: W1
#[test]
fn a_put_is_answered_after_its_sync_with_its_sequence_numbers() {
    let mut cluster = ready();
    let mut batch = put_batch("a", "1");
    batch.delete(b"b").unwrap();
    let first = cluster.submit(1, write_request(&batch), 10_000);
    let second = cluster.submit_put(1, "c", "3");
    cluster.driver(1).turn();
    assert_eq!(cluster.reply(1, first), None, "not before the sync");
    assert!(cluster.driver(1).run_lane(Lane::Log));
    assert_eq!(cluster.reply(1, first), None, "not before the node knows of it");
    cluster.driver(1).turn();
    // Entry 1 and sequence number 1 are the leader's no-op.
    let written = |index, first, last| Response::Written {
        index: LogIndex(index),
        first_seq: SequenceNumber(first),
        last_seq: SequenceNumber(last),
    };
    assert_eq!(cluster.reply(1, first), Some(written(2, 2, 3)));
    assert_eq!(cluster.reply(1, second), Some(written(3, 4, 4)));
    assert_eq!(
        cluster.node(1).status(Nanos(0)).log.unwrap().syncs,
        3,
        "hard state, no-op, one group"
    );
}

/// Guarantee: R2
#[test]
fn pitfall_35_no_reads_after_a_restart_until_replay_reached_a_confirmed_commit() {
    let batches = [put_batch("k", "old"), put_batch("k", "new")];
    let mut cluster = starting_with_log(&batches);
    cluster.driver(1).turn();
    let refused = cluster.submit_get(1, "k");
    cluster.driver(1).turn();
    assert_eq!(
        error(cluster.reply(1, refused)).code,
        ErrorCode::NotLeader,
        "its vote is not durable yet"
    );
    cluster.driver(1).run_lane(Lane::Log);
    cluster.driver(1).turn();
    assert_eq!(cluster.node(1).role(), Role::Leader);
    let waiting = cluster.submit_get(1, "k");
    for _ in 0..5 {
        cluster.driver(1).turn();
    }
    assert_eq!(cluster.reply(1, waiting), None, "nothing of its term is committed");
    assert!(!cluster.node(1).is_ready());
    assert_eq!(cluster.node(1).applied(), LogIndex(0));
    cluster.driver(1).settle();
    assert!(cluster.node(1).is_ready());
    assert!(
        matches!(cluster.reply(1, waiting), Some(Response::Value { value, .. }) if value == "new")
    );
}

#[test]
fn a_long_replay_is_sliced_and_reads_wait_for_its_end() {
    let big = "x".repeat(3 << 20);
    let batches: Vec<WriteBatch> =
        (0..6).map(|_| put_batch("big", &big)).chain([put_batch("k", "new")]).collect();
    let mut cluster = starting_with_log(&batches);
    let turn = |cluster: &mut Cluster| {
        assert!(cluster.host(1).jobs.run_one() || cluster.node(1).next_wakeup().is_some());
        cluster.driver(1).turn();
    };
    while cluster.node(1).role() != Role::Leader {
        turn(&mut cluster);
    }
    let read = cluster.submit_get(1, "k");
    let mut stops = std::collections::BTreeSet::new();
    let reply = loop {
        turn(&mut cluster);
        stops.insert(cluster.node(1).applied());
        if let Some(reply) = cluster.reply(1, read) {
            break reply;
        }
        let status = cluster.node(1).status(Nanos(0));
        assert!(status.not_ready_reason.is_some_and(|why| why.contains("replaying the log")));
    };
    assert!(matches!(reply, Response::Value { value, .. } if value == "new"));
    let before_the_last_batch = 1..batches.len() as u64;
    assert!(stops.iter().any(|applied| before_the_last_batch.contains(&applied.0)), "{stops:?}");
}

/// Guarantee: W6
#[test]
fn a_deadline_that_passed_before_propose_is_not_applied() {
    let mut cluster = ready();
    let late = cluster.submit_put_within(1, "a", "1", 0);
    assert_eq!(error(cluster.reply(1, late)).code, ErrorCode::DeadlineExceeded, "at admission");
    let queued = cluster.submit_put_within(1, "a", "2", 5);
    let read = cluster.submit(1, get_request("a"), 5);
    let alive = cluster.submit_put(1, "b", "1");
    cluster.host(1).clock.advance(Nanos::from_millis(6).0);
    cluster.driver(1).settle();
    let refused = error(cluster.reply(1, queued));
    assert_eq!((refused.code, refused.effect), (ErrorCode::DeadlineExceeded, Outcome::NotApplied));
    let refused = error(cluster.reply(1, read));
    assert_eq!((refused.code, refused.effect), (ErrorCode::DeadlineExceeded, Outcome::None));
    assert!(is_written(cluster.reply(1, alive)));
    assert_eq!(cluster.get_now(1, "a"), None);
    assert_eq!(cluster.node(1).status(Nanos(0)).queue.unwrap().requests, 0);
    let counted = cluster.node(1).stats(Nanos(0)).requests.unwrap();
    let expired =
        [counted.expired_at_admission, counted.expired_in_queue, counted.expired_after_propose];
    assert_eq!(expired, [1, 2, 0]);
}

/// Guarantee: W6
#[test]
fn a_deadline_that_passes_after_propose_is_unknown_and_the_write_is_applied_all_the_same() {
    let mut cluster = ready();
    cluster.hold(1, Lane::Log, true);
    let put = cluster.submit_put_within(1, "a", "1", 20);
    cluster.driver(1).pass(30);
    let reply = error(cluster.reply(1, put));
    assert_eq!((reply.code, reply.effect), (ErrorCode::DeadlineExceeded, Outcome::Unknown));
    cluster.hold(1, Lane::Log, false);
    cluster.driver(1).settle();
    assert_eq!(cluster.get_now(1, "a").as_deref(), Some("1"));
    assert_eq!(cluster.node(1).stats(Nanos(0)).requests.unwrap().expired_after_propose, 1);
}

#[test]
fn a_full_queue_answers_busy_with_a_hint_and_takes_requests_again() {
    let mut cluster = Cluster::alone(1, |config| config.max_queued_requests = 3);
    cluster.hold(1, Lane::Log, true);
    let puts: Vec<Origin> = (0..3).map(|n| cluster.submit_put(1, "k", &n.to_string())).collect();
    let refused = cluster.submit_put(1, "k", "3");
    let refused = error(cluster.reply(1, refused));
    assert_eq!((refused.code, refused.effect), (ErrorCode::Busy, Outcome::NotApplied));
    assert!(refused.retry_after_ms > 0);
    cluster.hold(1, Lane::Log, false);
    cluster.driver(1).settle();
    for put in puts {
        assert!(is_written(cluster.reply(1, put)));
    }
    cluster.put_now(1, "k", "4");
}

#[test]
fn writes_are_busy_while_flushes_lag_and_reads_go_on() {
    let mut cluster = ready();
    cluster.hold(1, Lane::Flush, true);
    cluster.driver(1).set_memtable_bytes(1);
    for _ in 0..beachdb_base::limits::MAX_FROZEN_MEMTABLES {
        let filler = cluster.submit_put(1, "filler", "");
        cluster.driver(1).pass(10);
        assert!(is_written(cluster.reply(1, filler)));
    }
    let put = cluster.submit_put(1, "a", "1");
    assert_eq!(error(cluster.reply(1, put)).code, ErrorCode::Busy);
    assert_eq!(cluster.get_now(1, "a"), None);
    cluster.hold(1, Lane::Flush, false);
    cluster.driver(1).pass(10);
    cluster.put_now(1, "a", "1");
}

/// Guarantee: R1
#[test]
fn a_slow_log_does_not_delay_reads_and_they_see_what_was_acknowledged() {
    let mut cluster = ready();
    cluster.put_now(1, "a", "1");
    cluster.hold(1, Lane::Log, true);
    let slow = cluster.submit_put(1, "a", "2");
    let read = cluster.submit_get(1, "a");
    cluster.driver(1).turn();
    assert!(matches!(cluster.reply(1, read), Some(Response::Value { value, .. }) if value == "1"));
    assert_eq!(cluster.reply(1, slow), None);
    let scan = cluster.scan_now(1, ScanRequest::new(ALL));
    assert_eq!(scan.entries.len(), 1);
}

/// Writes that wait for the log cannot fill the request queue, so reads are admitted even with the
/// least memory.
#[test]
fn where_memory_is_short_writes_that_wait_for_the_log_leave_room_for_reads() {
    use beachdb_base::limits::{MIN_REQUEST_MEMORY_BYTES, RequestMemory};
    let least = RequestMemory::of(MIN_REQUEST_MEMORY_BYTES);
    let mut cluster = Cluster::alone(1, |config| config.request_memory = least);
    cluster.hold(1, Lane::Log, true);
    for bytes in [1 << 20, 1 << 10, 0] {
        let value = "v".repeat(bytes);
        let refused = (0..).find_map(|_| {
            let put = cluster.submit_put(1, "a", &value);
            cluster.reply(1, put)
        });
        assert_eq!(error(refused).code, ErrorCode::Busy);
    }
    let read = cluster.submit_get(1, "a");
    cluster.driver(1).turn();
    assert!(matches!(cluster.reply(1, read), Some(Response::NotFound { .. })));
}

#[test]
fn slow_disk_reads_do_not_delay_writes_or_reads_from_memory() {
    let mut cluster = reading_disk(1);
    cluster.hold(1, Lane::Read, true);
    let read = cluster.submit_get(1, "a");
    cluster.put_now(1, "a", "1");
    assert_eq!(cluster.reply(1, read), None);
    cluster.hold(1, Lane::Read, false);
    assert!(
        matches!(cluster.answer_now(1, read), Response::NotFound { .. }),
        "as of its read index"
    );
}

/// The age of a stale read includes the time that the read takes.
#[test]
fn the_time_that_a_stale_read_takes_is_in_its_age() {
    let mut cluster = reading_disk(1);
    let get = Request::StaleGet { key: b"a", snapshot: SequenceNumber::ZERO };
    let read = cluster.submit(1, get, 10_000);
    cluster.driver(1).turn();
    cluster.host(1).clock.advance(Nanos::from_millis(3_000).0);
    let answer = cluster.answer_now(1, read);
    let Response::Stale { staleness, .. } = answer else { panic!("{answer:?}") };
    assert_eq!(staleness.age_ms, Some(3_000));
}

#[test]
fn a_drain_before_the_election_is_over_closes_the_log_and_writes_nothing_more() {
    let mut cluster = Cluster::alone_and_down(1, in_memory);
    cluster.start(1).unwrap();
    cluster.driver(1).turn();
    cluster.driver(1).event(Event::Drain);
    cluster.driver(1).settle();
    assert!(cluster.driver(1).drained);
    assert_eq!(cluster.node(1).status(Nanos(0)).log.unwrap().last_index, 0);
}

/// Guarantee: W8
#[test]
fn pitfall_52_a_request_id_in_flight_is_refused() {
    let mut cluster = ready();
    let first = cluster.submit_get(1, "a");
    // The driver must not see two replies under one name, so take the refusal at once.
    let batch = put_batch("a", "1");
    cluster.driver(1).request(first, write_request(&batch), 10_000);
    let refused = error(cluster.reply(1, first));
    assert_eq!(
        (refused.code, refused.effect),
        (ErrorCode::DuplicateRequestId, Outcome::NotApplied)
    );
    assert!(matches!(cluster.answer_now(1, first), Response::NotFound { .. }));
}

/// Guarantee: W7
#[test]
fn a_closed_connections_writes_are_applied_and_its_reads_dropped() {
    let mut cluster = reading_disk(1);
    let put = cluster.submit_put(1, "a", "1");
    let read = cluster.submit_get(1, "a");
    cluster.driver(1).turn();
    cluster.driver(1).event(Event::ConnectionClosed { conn: CONN });
    cluster.driver(1).settle();
    assert_eq!((cluster.reply(1, put), cluster.reply(1, read)), (None, None));
    let queue = cluster.node(1).status(Nanos(0)).queue.unwrap();
    assert_eq!((queue.requests, queue.bytes), (0, 0));
    assert_eq!(cluster.get_now(1, "a").as_deref(), Some("1"));
}

#[test]
fn reads_that_need_the_disk_are_parked_and_answered_by_their_job() {
    let mut cluster = reading_disk(1);
    cluster.put_now(1, "a", "1");
    let read = cluster.submit_get(1, "a");
    let slow = cluster.submit(1, get_request("a"), 5);
    cluster.driver(1).turn();
    assert_eq!(cluster.reply(1, read), None);
    assert_eq!(cluster.node(1).stats(Nanos(0)).reads.on_disk, 2);
    cluster.host(1).clock.advance(Nanos::from_millis(6).0);
    cluster.driver(1).turn();
    assert_eq!(
        error(cluster.reply(1, slow)).code,
        ErrorCode::DeadlineExceeded,
        "its job still runs"
    );
    cluster.driver(1).settle();
    assert!(matches!(cluster.reply(1, read), Some(Response::Value { value, .. }) if value == "1"));
    assert_eq!(cluster.node(1).status(Nanos(0)).queue.unwrap().requests, 0);
    assert_eq!(cluster.scan_now(1, ScanRequest::new(ALL)).entries.len(), 1);
}

/// Guarantee: R5
#[test]
fn a_paged_scan_sees_one_snapshot_while_writes_go_on() {
    for place in [in_memory, on_disk] {
        let mut cluster = Cluster::alone(1, place);
        for n in 0..10 {
            cluster.submit_put(1, &format!("k{n}"), "before");
        }
        cluster.driver(1).settle();
        let first = ScanRequest { limit: 3, ..ScanRequest::new(ALL) };
        let mut page = cluster.scan_now(1, first);
        let mut keys = page.entries.clone();
        let mut pages = 1;
        while let Some(resume) = page.resume.take() {
            cluster.submit_put(1, &format!("k{pages}"), "after");
            cluster.submit_put(1, &format!("k{pages}-new"), "after");
            cluster.driver(1).settle();
            let snapshot = page.snapshot;
            let next = cluster.scan_now(1, ScanRequest { resume: &resume, snapshot, ..first });
            assert_eq!(next.snapshot, page.snapshot);
            assert!(next.applied > next.snapshot);
            keys.extend(next.entries.iter().cloned());
            page = next;
            pages += 1;
        }
        assert_eq!((keys.len(), pages), (10, 4));
        assert!(keys.iter().all(|e| e.value == "before"));
        let held = cluster.node(1).stats(Nanos(0)).reads.wire_snapshots;
        assert_eq!((held, cluster.node(1).engine().stats().snapshots), (1, 1));
    }
}

/// The first page of three keys was read, and the second key written since; and what asks for
/// the next page of the same snapshot.
fn in_mid_scan() -> (Cluster, ScanRequest<'static>) {
    let mut cluster = upgraded();
    for key in ["a", "b", "c"] {
        cluster.submit_put(1, key, "1");
    }
    cluster.driver(1).settle();
    let page = cluster.scan_now(1, ScanRequest { limit: 1, ..ScanRequest::new(ALL) });
    cluster.put_now(1, "b", "2");
    let next =
        ScanRequest { limit: 1, resume: b"b", snapshot: page.snapshot, ..ScanRequest::new(ALL) };
    (cluster, next)
}

/// Guarantee: R5
#[test]
fn a_wire_snapshot_is_released_after_its_ttl_and_its_next_page_is_too_old() {
    let (mut cluster, next) = in_mid_scan();
    cluster.driver(1).pass(beachdb_base::limits::WIRE_SNAPSHOT_TTL_MS - 1);
    assert_eq!(cluster.scan_now(1, next).entries[0].value, "1", "and this use renews it");
    cluster.driver(1).pass(beachdb_base::limits::WIRE_SNAPSHOT_TTL_MS);
    assert_eq!(cluster.node(1).engine().stats().snapshots, 0);
    cluster.driver(1).flush();
    let origin = cluster.submit(1, Request::Scan(next), 10_000);
    let reply = error(Some(cluster.answer_now(1, origin)));
    assert_eq!((reply.code, reply.effect), (ErrorCode::SnapshotTooOld, Outcome::None));
}

/// Guarantee: R5
#[test]
fn a_wire_snapshot_that_is_always_in_use_is_released_after_its_life_and_its_next_page_is_too_old() {
    let (mut cluster, next) = in_mid_scan();
    let ttl = beachdb_base::limits::WIRE_SNAPSHOT_TTL_MS;
    let life = crate::requests::reads::pinned_snapshots::WIRE_SNAPSHOT_LIFE_MS;
    for _ in 0..life / ttl {
        assert_eq!(cluster.scan_now(1, next).entries[0].value, "1");
        cluster.driver(1).pass(ttl - 1);
    }
    assert_eq!(cluster.scan_now(1, next).entries[0].value, "1", "it has some milliseconds left");
    cluster.driver(1).pass(ttl - 1);
    assert_eq!(cluster.node(1).engine().stats().snapshots, 0);
    cluster.driver(1).flush();
    let origin = cluster.submit(1, Request::Scan(next), 10_000);
    let reply = error(Some(cluster.answer_now(1, origin)));
    assert_eq!((reply.code, reply.effect), (ErrorCode::SnapshotTooOld, Outcome::None));
}

#[test]
fn a_scan_without_a_next_page_holds_nothing() {
    let mut cluster = ready();
    cluster.put_now(1, "a", "1");
    assert_eq!(cluster.scan_now(1, ScanRequest::new(ALL)).resume, None);
    assert_eq!(cluster.node(1).engine().stats().snapshots, 0);
    let expired = cluster.submit(1, Request::Scan(ScanRequest::new(ALL)), 1);
    cluster.host(1).clock.advance(Nanos::from_millis(2).0);
    assert!(matches!(cluster.answer_now(1, expired), Response::Error(_)));
    assert_eq!(cluster.node(1).engine().stats().snapshots, 0);
}

/// A scan skips reserved keys for every range, limit, and page.
/// Guarantee: W10
#[test]
fn a_scan_never_shows_reserved_keys_whatever_its_range_and_pages() {
    let mut batch = WriteBatch::new();
    let rows: [&[u8]; 9] = [
        b"\x00a",
        b"\x00beach",
        b"\x00beach\x00",
        b"\x00beach\x00members",
        b"\x00beach\x00\xff",
        b"\x00beach\x01",
        b"\x00c",
        b"a",
        b"b",
    ];
    for key in rows {
        batch.put(key, b"v").unwrap();
    }
    let is_reserved = |key: &[u8]| key.starts_with(beachdb_base::batch::RESERVED_KEY_PREFIX);
    let bounds: Vec<&[u8]> =
        [&b""[..], b"\x00beach\x00\x00", b"z"].into_iter().chain(rows).collect();
    for place in [in_memory, on_disk] {
        let mut cluster = with_log(std::slice::from_ref(&batch), place);
        let mut ranges: Vec<ScanRange<'_>> = Vec::new();
        for &start in &bounds {
            ranges.push(ScanRange::Prefix(start));
            ranges.extend(bounds.iter().map(|&end| ScanRange::Range { start, end }));
        }
        for range in ranges {
            let in_range = |key: &[u8]| match range {
                ScanRange::Prefix(prefix) => key.starts_with(prefix),
                ScanRange::Range { start, end } => key >= start && (end.is_empty() || key < end),
            };
            let visible = rows.into_iter().filter(|key| in_range(key) && !is_reserved(key));
            let expected: Vec<&[u8]> = visible.collect();
            for limit in [0, 1, 2] {
                let mut found = Vec::new();
                let mut resume = Vec::new();
                let mut snapshot = 0.into();
                loop {
                    let request =
                        ScanRequest { limit, resume: &resume, snapshot, ..ScanRequest::new(range) };
                    let page = cluster.scan_now(1, request);
                    found.extend(page.entries.into_iter().map(|entry| entry.key));
                    snapshot = page.snapshot;
                    match page.resume {
                        Some(next) => resume = next,
                        None => break,
                    }
                }
                assert_eq!(found, expected, "{range:?}, limit {limit}");
            }
        }
    }
    let get = |key: &'static [u8]| {
        let request = Request::Get { key, snapshot: SequenceNumber::ZERO };
        let mut bytes = Vec::new();
        request.encode(&mut bytes, 1, 0).unwrap();
        let error =
            Request::decode(Opcode::Get as u8, &bytes[beachdb_proto::frame::HEADER_BYTES..]);
        error.map(|_| ()).unwrap_err().reply().code
    };
    assert_eq!(get(b"\x00beach\x00members"), ErrorCode::ReservedKey);
}

#[test]
fn a_snapshot_of_the_future_is_a_bad_request() {
    let mut cluster = ready();
    let origin =
        cluster.submit(1, Request::Get { key: b"a", snapshot: SequenceNumber(99) }, 10_000);
    assert_eq!(error(Some(cluster.answer_now(1, origin))).code, ErrorCode::BadRequest);
}

#[test]
fn a_long_scan_takes_turns_with_other_work() {
    let mut batch = WriteBatch::new();
    for n in 0..50_000 {
        batch.put(format!("k{n:06}").as_bytes(), b"").unwrap();
    }
    for n in 0..40_000 {
        batch.delete(format!("k{n:06}").as_bytes()).unwrap();
    }
    let mut cluster = starting_with_log(&[batch]);
    cluster.driver(1).settle();
    let long =
        cluster.submit(1, Request::Scan(ScanRequest { limit: 1, ..ScanRequest::new(ALL) }), 10_000);
    let mut turns = 0;
    loop {
        let get = cluster.submit_get(1, "k049999");
        cluster.driver(1).turn();
        assert!(matches!(cluster.reply(1, get), Some(Response::Value { .. })), "in every turn");
        turns += 1;
        if let Some(reply) = cluster.reply(1, long) {
            assert!(matches!(reply, Response::Scan(page) if page.entries[0].key == "k040000"));
            break;
        }
        assert_eq!(cluster.node(1).next_wakeup(), Some(Nanos(0)), "it wants to go on");
    }
    assert!(turns >= 5, "{turns}");
}

/// One turn of the loop reads a limited number of keys, so that multi-gets do not delay other work.
#[test]
fn gets_of_many_keys_take_turns_with_other_work() {
    use beachdb_base::limits::{MAX_MULTI_GET_KEYS, SCAN_TURN_STEPS};
    let mut cluster = ready();
    let keys = KeyList::of(std::iter::repeat_n(&b"k"[..], MAX_MULTI_GET_KEYS)).unwrap();
    let keys = keys.as_request(SequenceNumber::ZERO);
    for request in [Request::MultiGet(keys), Request::StaleMultiGet(keys)] {
        let asked: Vec<Origin> = (0..20).map(|_| cluster.submit(1, request, 10_000)).collect();
        cluster.driver(1).turn();
        let answered = asked.iter().filter(|origin| cluster.reply(1, **origin).is_some()).count();
        assert_eq!(answered, SCAN_TURN_STEPS / MAX_MULTI_GET_KEYS);
        assert_eq!(cluster.node(1).next_wakeup(), Some(Nanos(0)), "it wants to go on");
        cluster.driver(1).settle();
        let others = asked.iter().filter(|origin| cluster.reply(1, **origin).is_some()).count();
        assert_eq!(answered + others, asked.len());
    }
}

/// The time that a get waits for earlier reads counts as the stage `Queue`.
#[test]
fn a_get_that_waits_for_those_before_it_says_so() {
    use beachdb_base::trace::Stage;
    const MS: u64 = 1_000_000;
    let mut cluster = ready();
    cluster.put_now(1, "k", &"v".repeat(1 << 20));
    let gets: Vec<Origin> = (0..10).map(|_| cluster.submit_get(1, "k")).collect();
    cluster.driver(1).turn();
    cluster.host(1).clock.advance(20 * MS);
    cluster.driver(1).settle();
    let (origin, path) = cluster.driver(1).paths.last().expect("an answer");
    assert_eq!(*origin, gets[9]);
    assert_eq!((path.of(Stage::Queue), path.total()), (20 * MS, 20 * MS), "{path:?}");
}

#[test]
#[ignore = "long"]
fn few_scans_run_at_once_and_the_others_wait_for_them() {
    // Each reserves 12 MiB, and 3/16 of the 448 MiB stay free for small reads and other kinds.
    const MAX_RUNNING_SCANS: usize = 30;
    let mut batch = WriteBatch::new();
    for n in 0..6_000 {
        batch.put(format!("k{n:06}").as_bytes(), b"").unwrap();
    }
    let mut cluster = with_log(&[batch], on_disk);
    let scan =
        |cluster: &mut Cluster| cluster.submit(1, Request::Scan(ScanRequest::new(ALL)), 10_000);
    let mut scans: Vec<Origin> = (0..500).map(|_| scan(&mut cluster)).collect();
    for _ in 0..200 {
        cluster.driver(1).turn();
    }
    assert_eq!(read_stats(&cluster).on_disk as usize, MAX_RUNNING_SCANS, "each may hold megabytes");
    assert_eq!(read_stats(&cluster).scans as usize, 500 - MAX_RUNNING_SCANS);
    assert_ne!(cluster.node(1).next_wakeup(), Some(Nanos(0)), "there is nothing to do but wait");
    let get = cluster.submit_get(1, "k000001");
    cluster.driver(1).turn();
    assert!(
        cluster.driver(1).run_lane(Lane::Read) && read_stats(&cluster).on_disk as usize > 0,
        "{get:?}"
    );
    cluster.driver(1).event(Event::ConnectionClosed { conn: CONN });
    scans.clear();
    cluster.driver(1).settle();
    let waiting = (read_stats(&cluster).on_disk as usize, read_stats(&cluster).scans as usize);
    assert_eq!(waiting, (0, 0), "those of a closed connection leave");
    scans.extend((0..500).map(|_| scan(&mut cluster)));
    cluster.driver(1).settle();
    for origin in scans {
        let reply = cluster.reply(1, origin);
        assert!(matches!(reply, Some(Response::Scan(page)) if page.entries.len() == 6_000));
    }
}

/// The memory of multi-gets that wait for the disk is limited, because each holds the values
/// already found. Further ones wait.
#[test]
fn what_reads_of_several_keys_hold_while_they_wait_for_the_disk_is_bounded() {
    use beachdb_proto::KeyList;
    let mut cluster = with_log(&[put_batch("k", "1")], |config| {
        on_disk(config);
        config.request_memory.result_bytes = 64 << 20;
    });
    let keys = KeyList::of([&b"k"[..]; 1_024]).unwrap();
    let read = Request::MultiGet(keys.as_request(SequenceNumber::ZERO));
    let reads: Vec<Origin> = (0..140).map(|_| cluster.submit(1, read, 10_000)).collect();
    for _ in 0..140 {
        cluster.driver(1).turn();
    }
    assert_eq!(
        read_stats(&cluster).on_disk as usize,
        105,
        "13/16 of 64 MiB and one more read, with 512 bytes a key"
    );
    assert_ne!(cluster.node(1).next_wakeup(), Some(Nanos(0)), "there is nothing to do but wait");
    cluster.driver(1).settle();
    for origin in reads {
        assert!(matches!(cluster.reply(1, origin), Some(Response::Values(_))));
    }
}

/// The bytes that disk reads have returned are limited, because two threads can read faster than
/// the loop sends.
#[test]
fn what_reads_have_found_on_the_disk_is_bounded_until_the_loop_takes_it() {
    use beachdb_base::limits::MAX_UNTAKEN_READ_BYTES;
    let batch = put_batch("k", "v".repeat(2 << 20));
    let mut cluster = with_log(&[batch], on_disk);
    let gets: Vec<Origin> = (0..12).map(|_| cluster.submit_get(1, "k")).collect();
    cluster.driver(1).turn();
    assert_eq!(read_stats(&cluster).on_disk as usize, gets.len());
    while cluster.driver(1).run_lane(Lane::Read) {}
    cluster.driver(1).turn();
    let is_answered = |cluster: &mut Cluster, origin: &&Origin| {
        matches!(cluster.reply(1, **origin), Some(Response::Value { .. }))
    };
    let first = gets.iter().filter(|origin| is_answered(&mut cluster, origin)).count();
    assert_eq!(first, MAX_UNTAKEN_READ_BYTES / (2 << 20));
    cluster.driver(1).settle();
    let others = gets.iter().filter(|origin| is_answered(&mut cluster, origin)).count();
    assert_eq!(first + others, gets.len());
}

/// The number of reads submitted to the disk is limited, so that each turn has little to check. The
/// others follow.
#[test]
fn few_reads_are_on_the_disk_at_once_and_the_others_follow() {
    use crate::requests::reads::disk::MAX_SUBMITTED_READS;
    let mut cluster = reading_disk(1);
    let gets: Vec<Origin> =
        (0..MAX_SUBMITTED_READS + 10).map(|_| cluster.submit_get(1, "k")).collect();
    cluster.driver(1).turn();
    assert_eq!(cluster.host(1).jobs.queued(Lane::Read), MAX_SUBMITTED_READS);
    assert_eq!(read_stats(&cluster).on_disk as usize, gets.len());
    cluster.driver(1).settle();
    for origin in gets {
        assert!(matches!(cluster.reply(1, origin), Some(Response::NotFound { .. })));
    }
}

/// The results of the expired reads would exceed the limit, and so delay the last read.
#[test]
fn read_that_expires_in_the_lane_is_skipped() {
    let batch = put_batch("k", "v".repeat(2 << 20));
    let mut cluster = with_log(&[batch], on_disk);
    for _ in 0..12 {
        cluster.submit(1, get_request("k"), 5);
    }
    let last = cluster.submit_get(1, "k");
    cluster.driver(1).turn();
    cluster.host(1).clock.advance(Nanos::from_millis(6).0);
    cluster.driver(1).turn();

    while cluster.driver(1).run_lane(Lane::Read) {}
    cluster.driver(1).turn();
    assert!(matches!(cluster.reply(1, last), Some(Response::Value { .. })));
    assert_eq!(read_stats(&cluster).on_disk as usize, 0);
}

/// A read whose deadline has passed is not submitted to the disk.
#[test]
fn a_read_that_nobody_waits_for_any_more_does_not_go_to_the_disk() {
    use crate::requests::reads::disk::MAX_SUBMITTED_READS;
    let mut cluster = reading_disk(1);
    let get = get_request("k");
    for _ in 0..MAX_SUBMITTED_READS + 10 {
        cluster.submit(1, get, 5);
    }
    cluster.driver(1).turn();
    cluster.host(1).clock.advance(Nanos::from_millis(6).0);
    cluster.driver(1).turn();
    assert!(cluster.driver(1).run_lane(Lane::Read), "one of them makes room for the next");
    cluster.driver(1).turn();
    assert_eq!(read_stats(&cluster).on_disk as usize, MAX_SUBMITTED_READS - 1);
    cluster.driver(1).settle();
    assert_eq!(cluster.node(1).status(Nanos(0)).queue.unwrap().requests, 0);
}

#[test]
fn a_drain_refuses_new_requests_and_finishes_the_admitted_ones() {
    let mut cluster = ready();
    let put = cluster.submit_put(1, "a", "1");
    cluster.driver(1).turn();
    cluster.driver(1).event(Event::Drain);
    let refused = cluster.submit_put(1, "b", "1");
    let refused = error(cluster.reply(1, refused));
    assert_eq!((refused.code, refused.effect), (ErrorCode::ShuttingDown, Outcome::NotApplied));
    let ping = cluster.submit(1, Request::Ping, 1_000);
    assert_eq!(cluster.reply(1, ping), Some(Response::Pong));
    assert!(!cluster.driver(1).drained);
    cluster.driver(1).settle();
    assert!(is_written(cluster.reply(1, put)));
    assert!(cluster.driver(1).drained);
    assert_eq!(cluster.node(1).next_wakeup(), None);
}

/// A node that waits for its log to close sleeps, because Raft's deadlines no longer count.
#[test]
fn a_node_that_waits_for_its_log_to_close_sleeps() {
    let mut cluster = ready();
    let put = cluster.submit_put(1, "a", "1");
    cluster.driver(1).turn();
    cluster.hold(1, Lane::Log, true);
    cluster.driver(1).event(Event::Drain);
    cluster.driver(1).pass(20_000);
    assert!(error(cluster.reply(1, put)).effect == Outcome::Unknown && !cluster.driver(1).drained);
    cluster.hold(1, Lane::Log, false);
    cluster.driver(1).settle();
    assert!(cluster.driver(1).drained);
}

#[test]
fn hello_names_the_node_and_refuses_other_clusters_and_versions() {
    let mut cluster = ready();
    let hello = HelloRequest {
        min_version: 1,
        max_version: 3,
        name: "test",
        cluster: "beach",
        redirect: false,
    };
    let origin = cluster.submit(1, Request::Hello(hello), 1_000);
    let Some(Response::Hello(reply)) = cluster.reply(1, origin) else { panic!() };
    assert_eq!((reply.node_id, reply.cluster.as_str(), reply.version), (NodeId(1), "beach", 1));
    let origin =
        cluster.submit(1, Request::Hello(HelloRequest { cluster: "lake", ..hello }), 1_000);
    assert_eq!(error(cluster.reply(1, origin)).code, ErrorCode::WrongCluster);
    let origin = cluster.submit(1, Request::Hello(HelloRequest { min_version: 2, ..hello }), 1_000);
    assert_eq!(error(cluster.reply(1, origin)).code, ErrorCode::BadVersion);
}

#[test]
fn status_and_stats_are_json_with_a_schema() {
    let mut cluster = ready();
    cluster.put_now(1, "a", "1");
    let origin = cluster.submit(1, Request::Status, 1_000);
    let Some(Response::Status(text)) = cluster.reply(1, origin) else { panic!() };
    let status: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(status["schema"], 1);
    assert_eq!((&status["role"], &status["ready"]), (&"leader".into(), &true.into()));
    assert_eq!((&status["applied"], &status["last_seq"]), (&2.into(), &2.into()));
    assert_eq!(status["stages"]["sync"]["count"], 3);
    let origin = cluster.submit(1, Request::Stats, 1_000);
    let Some(Response::Stats(text)) = cluster.reply(1, origin) else { panic!() };
    let stats: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(stats["requests"]["answered_ok"], 2);
    assert_eq!(stats["events"][0]["event"], "role_change");
}

#[test]
fn the_same_seed_gives_the_same_trace_of_effects() {
    let run = || {
        let mut cluster = Cluster::alone(42, on_disk);
        for n in 0..200u64 {
            cluster.submit_put(1, &format!("k{}", n % 7), &n.to_string());
            cluster.submit_get(1, &format!("k{}", n % 5));
            if n % 3 == 0 {
                cluster.host(1).jobs.run_one();
                cluster.driver(1).turn();
            }
            cluster.host(1).clock.advance(10_000);
        }
        cluster.driver(1).settle();
        cluster.driver(1).trace().to_vec()
    };
    let first = run();
    let second = run();
    assert!(first.len() >= 400);
    assert_eq!(first, second);
}

/// A node alone that is to send a snapshot, where `members` are in force at what it has flushed.
fn asked_for_a_snapshot(members: Membership) -> Cluster {
    let mut cluster = with_log(&[put_batch("k", "v")], on_disk);
    let node = &mut cluster.driver(1).node;
    let (core, sender, _) = node.cx.replica.parts_mut();
    core.replicated = Replicated::default();
    core.replicated.bootstrap((LogIndex::ZERO, members));
    let other = ReplicaId { node: NodeId(2), incarnation: 2 };
    sender.needed(core, &mut Step::new(Nanos(1), &mut Vec::new()), other, 1);
    cluster
}

/// A node whose flushed state has another cluster's members flushes again before it sends a
/// snapshot.
#[test]
fn a_snapshot_with_the_members_of_another_cluster_is_not_sent_but_waits_for_a_flush() {
    let old = [1, 2].map(|node| ReplicaId { node: NodeId(node), incarnation: 6 });
    let cluster = asked_for_a_snapshot(Membership::of_voters(old));
    let sender = &cluster.node(1).cx.replica.sender;
    assert!(sender.wants_flush && sender.status(Nanos::ZERO).is_empty());
}

/// A node whose flushed state has no members flushes again before it sends a snapshot, because
/// every receiver would refuse it.
#[test]
fn a_snapshot_of_nobody_is_not_sent_but_waits_for_a_flush() {
    let mut cluster = asked_for_a_snapshot(Membership::new());
    let node = &mut cluster.driver(1).node;
    assert!(
        node.cx.replica.sender.wants_flush && node.cx.replica.sender.status(Nanos::ZERO).is_empty()
    );
    // The flush was behind the entry that says who the members are.
    let members = Membership::of_voters([node.replica()]);
    let (core, sender, _) = node.cx.replica.parts_mut();
    core.replicated = Replicated::default();
    core.replicated.bootstrap((LogIndex(1), members));
    sender.start_transfers(core, &mut Step::new(Nanos(2), &mut Vec::new()));
    assert_eq!(node.cx.replica.sender.status(Nanos::ZERO).len(), 1);
}
