//! For each kind of state, the peak memory of a restart does not exceed that of the previous run.

use beachdb_base::LeaseId;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::{MAX_NEW_SESSIONS, MAX_RANGE_DELETES, MAX_SESSION_WINDOW};
use beachdb_proto::{ErrorCode, LeaseRequest, Opcode, Request, Response};
use testkit::{Daemon, Wire, batch_of, batch_ref, frame_of};

/// What two runs of the same work may differ by.
const SLACK_BYTES: u64 = 2 << 20;
const SMALL: [&str; 4] = ["--memtable-size", "1MiB", "--cache", "1MiB"];

/// Fills a node, kills it, and compares the peak memory of its next start with that of its run.
fn check_start(args: &[&str], fill: impl FnOnce(&Daemon)) {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let daemon = Daemon::start(&data, args);
    fill(&daemon);
    let run = daemon.peak_bytes();
    daemon.kill();
    let start = Daemon::start(&data, args).peak_bytes();
    eprintln!("run: {} KiB, start: {} KiB", run >> 10, start >> 10);
    assert!(
        start <= run + SLACK_BYTES,
        "the run took {} KiB, but the start {} KiB",
        run >> 10,
        start >> 10
    );
}

/// Sends all requests at once, and again those that are answered with `BUSY`.
fn pipeline(wire: &mut Wire, requests: &[Request<'_>]) {
    let frames: Vec<u8> =
        requests.iter().zip(0..).flat_map(|(request, id)| frame_of(request, id)).collect();
    wire.send_raw(&frames);
    for reply in requests.iter().map(|_| wire.reply()).collect::<Vec<_>>() {
        if let Response::Error(error) = reply.response {
            assert_eq!(error.code, ErrorCode::Busy, "{error}");
            let again =
                wire.patiently(|wire| wire.ask(&requests[reply.header.request_id as usize]));
            assert!(!matches!(again.response, Response::Error(_)), "{again:?}");
        }
    }
}

fn write_all(wire: &mut Wire, batches: &[WriteBatch]) {
    let write = |batch| Request::Write { opcode: Opcode::Write, batch: batch_ref(batch) };
    pipeline(wire, &batches.iter().map(write).collect::<Vec<_>>());
}

/// Opens sessions, each of which keeps a full window of outcomes.
fn fill_sessions(daemon: &Daemon, count: usize) {
    let mut wire = daemon.connect();
    for _ in 0..count {
        let session = wire.register();
        let write = |sequence| {
            let mut batch = batch_of(&[(b"key", b"")]);
            batch.set_client(session, sequence, 1);
            batch
        };
        write_all(&mut wire, &(1..=u64::from(MAX_SESSION_WINDOW)).map(write).collect::<Vec<_>>());
    }
}

/// Guarantee: M12
#[test]
#[ignore = "long"]
fn start_with_full_sessions() {
    // As many as one connection without a login may begin.
    check_start(&SMALL, |daemon| fill_sessions(daemon, MAX_NEW_SESSIONS as usize / 2));
}

/// Guarantee: M12
#[test]
#[ignore = "long"]
fn start_with_many_leases() {
    check_start(&SMALL, |daemon| {
        let grant = Request::Lease(LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms: 3_600_000 });
        let mut wire = daemon.connect();
        (0..200).for_each(|_| pipeline(&mut wire, &[grant; 250]));
    });
}

/// Guarantee: M12
#[test]
fn start_with_overlapping_range_deletes() {
    check_start(&SMALL, |daemon| {
        let mut wire = daemon.connect();
        // The history keeps the range deletes.
        let grant = Request::Lease(LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms: 3_600_000 });
        pipeline(&mut wire, &[grant]);
        for n in 0..MAX_RANGE_DELETES / 2 {
            let key = |letter| format!("{letter}{n:0400}").into_bytes();
            let mut batch = batch_of(&[(b"m", &[7; 8 << 10])]);
            batch.delete_range(&key('a'), &key('z')).unwrap();
            write_all(&mut wire, &[batch]);
        }
    });
}

/// Guarantee: M12
#[test]
#[ignore = "long"]
fn start_with_a_large_log() {
    for (writes, value_bytes) in [(100_000, 300), (8, 4 << 20)] {
        check_start(&["--memtable-size", "64MiB", "--segment-size", "64MiB"], |daemon| {
            let (mut wire, value) = (daemon.connect(), vec![7; value_bytes]);
            let batches: Vec<_> =
                (0..writes).map(|n: u32| batch_of(&[(&n.to_be_bytes(), &value)])).collect();
            batches
                .chunks((100_000 / value_bytes).max(1))
                .for_each(|some| write_all(&mut wire, some));
        });
    }
}

/// Guarantee: M12
#[test]
#[ignore = "long"]
fn start_with_many_tables() {
    check_start(&SMALL, |daemon| {
        let (mut wire, value) = (daemon.connect(), vec![7; 64 << 10]);
        // Tables with ascending keys are moved to the next level and not merged.
        for n in 0..1_600_u32 {
            wire.put_patiently(format!("{n:04000}").as_bytes(), &value).written();
        }
        assert!(testkit::metric(daemon, "beachd_flushes_total") >= 50.0);
    });
}

#[test]
fn outcomes_of_sessions_stay_out_of_memory() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let daemon = Daemon::start(&data, &SMALL);
    let empty = daemon.peak_bytes();
    fill_sessions(&daemon, 400);
    assert!(daemon.terminate().0.success());
    // In memory, these 100,000 outcomes would need 18 MiB.
    let full = Daemon::start(&data, &SMALL).peak_bytes();
    assert!(full < empty + (8 << 20), "{} KiB, and {} KiB when empty", full >> 10, empty >> 10);
}
