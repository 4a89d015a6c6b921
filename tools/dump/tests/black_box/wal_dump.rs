//! The real `wal_dump` on small logs: whole, torn, damaged, and foreign.
//!
//! `BEACH_BLESS=1 cargo test -p beach-dump wal_dump` rewrites the golden outputs.

use crate::golden::{assert_golden, files, transcript};
use beachdb_base::batch::WriteBatch;
use beachdb_base::lease::{LeaseChange, Renewals};
use beachdb_base::txn::{Txn, TxnOp};
use beachdb_base::{
    ClusterUid, LeaseId, LogIndex, Member, MemberRole, Membership, NodeId, ReplicaId, Term,
};
use beachdb_env::Disk;
use beachdb_env::os::OsDisk;
use beachdb_raft::HardState;
use beachdb_raft_log::{
    CommitRecord, SLOT_BASELINE, SLOT_CLUSTER, SLOT_COMMIT, SLOT_HARD_STATE, SLOT_MEMBERSHIP,
    STATE_FORMAT, encode_baseline, encode_cluster, encode_commit, encode_hard_state,
    encode_membership,
};
use beachdb_wal::segment::SegmentWriter;
use beachdb_wal::{LogKind, Options, RecordKind, Writer, open};
use serde_json::Value;
use std::fs::File;
use std::io::{Read, Write};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use tempfile::TempDir;

/// Runs the tool in the directory that holds `log/`, and checks that it changes nothing.
fn dump(dir: &TempDir, args: &[&str]) -> Output {
    let before = files(&dir.path().join("log"));
    let output = Command::new(env!("CARGO_BIN_EXE_wal_dump"))
        .args(args)
        .current_dir(dir.path())
        .output()
        .unwrap();
    assert_eq!(files(&dir.path().join("log")), before, "evidence is not changed");
    output
}

fn golden(name: &str, output: &Output) {
    assert_golden("wal_dump", name, output);
}

fn open_log(dir: &TempDir, kind: LogKind) -> Writer {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::new());
    let options = Options {
        segment_bytes: 640,
        preallocate: true,
        ..Options::new(kind, dir.path().join("log"))
    };
    open(&disk, options, &mut |_| Ok(())).unwrap().0
}

fn batch(n: u64) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(format!("key{n}").as_bytes(), format!("value {n}").as_bytes()).unwrap();
    if n == 3 {
        batch.set_client(7, 1, 1);
        batch.delete(b"\xffbinary\n").unwrap();
    }
    batch
}

fn put(writer: &mut Writer, index: u64, term: u64) {
    writer.append(RecordKind::Data, index, term, batch(index).as_bytes());
}

/// A WAL of two groups, not closed: the second is above the watermark.
fn small_wal() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = open_log(&dir, LogKind::Wal);
    put(&mut writer, 1, 0);
    put(&mut writer, 2, 0);
    writer.sync_blocking().unwrap();
    put(&mut writer, 3, 0);
    writer.sync_blocking().unwrap();
    dir
}

/// A Raft log with a vote, a truncation, a baseline, memberships, and a second segment; closed.
fn raft_log() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = open_log(&dir, LogKind::RaftLog);
    let vote =
        HardState { term: Term(2), vote: Some(ReplicaId { node: NodeId(1), incarnation: 7 }) };
    writer.append(RecordKind::State, SLOT_HARD_STATE, STATE_FORMAT, &encode_hard_state(vote));
    writer.append(RecordKind::Data, 1, 2, WriteBatch::no_op().as_bytes());
    writer.sync_blocking().unwrap();
    put(&mut writer, 2, 2);
    put(&mut writer, 3, 2);
    writer.sync_blocking().unwrap();
    writer.append(RecordKind::Truncate, 3, 0, &[]);
    let baseline = encode_baseline((LogIndex(1), Term(2)));
    writer.append(RecordKind::State, SLOT_BASELINE, STATE_FORMAT, &baseline);
    put(&mut writer, 3, 3);
    writer.sync_blocking().unwrap();
    let voter = ReplicaId { node: NodeId(1), incarnation: 7 };
    let slot = encode_membership(LogIndex(0), &Membership::of_voters([voter]));
    writer.append(RecordKind::State, SLOT_MEMBERSHIP, STATE_FORMAT, &slot);
    let cluster = encode_cluster(ClusterUid(0x51c0_ffee_5eed_beac));
    writer.append(RecordKind::State, SLOT_CLUSTER, STATE_FORMAT, &cluster);
    let mut members = Membership::of_voters([voter]);
    members.insert(Member {
        replica: ReplicaId { node: NodeId(2), incarnation: 0xab },
        role: MemberRole::Learner,
        peer_address: "b:1".into(),
        client_address: String::new(),
    });
    writer.append(RecordKind::Data, 4, 3, &members.to_entry());
    writer.append(RecordKind::Data, 5, 3, WriteBatch::register().as_bytes());
    writer.append(RecordKind::Data, 6, 3, b"no batch");
    writer.close_blocking().unwrap();
    assert_eq!(writer.segments(), 2);
    dir
}

const WAL: &str = "log/0000000000000001.wal";

fn flip(dir: &TempDir, file: &str, at: usize) {
    let path = dir.path().join(file);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[at] ^= 1;
    std::fs::write(&path, bytes).unwrap();
}

#[test]
fn a_valid_log_is_shown_by_file_and_by_directory() {
    let wal = small_wal();
    golden("wal.txt", &dump(&wal, &[WAL]));
    golden("wal_decode.txt", &dump(&wal, &["--decode", WAL]));
    golden("wal_decode.json", &dump(&wal, &["--decode", "--json", "log"]));
    let raft = raft_log();
    golden("raft_decode.txt", &dump(&raft, &["--decode", "log"]));
    let output = dump(&raft, &["--decode", "--json", "log"]);
    golden("raft_decode.json", &output);
    for line in std::str::from_utf8(&output.stdout).unwrap().lines() {
        serde_json::from_str::<Value>(line).unwrap();
    }
}

#[test]
fn a_torn_tail_is_a_note_and_damage_is_a_fault_with_the_rest_shown() {
    // The payload of the last group: nothing says that it was durable.
    let torn = small_wal();
    flip(&torn, WAL, 330);
    golden("torn.txt", &dump(&torn, &[WAL]));
    golden("torn.json", &dump(&torn, &["--json", WAL]));
    assert_eq!(dump(&torn, &[WAL]).status.code(), Some(0));
    // The first group: the second one says that it was durable.
    let damaged = small_wal();
    flip(&damaged, WAL, 150);
    golden("damaged.txt", &dump(&damaged, &["--decode", WAL]));
    golden("damaged.json", &dump(&damaged, &["--json", WAL]));
    assert_eq!(dump(&damaged, &[WAL]).status.code(), Some(1));
}

#[test]
fn damage_in_an_older_segment_is_found_by_its_directory() {
    let dir = raft_log();
    flip(&dir, "log/0000000000000001.rlog", 278);
    let output = dump(&dir, &["log"]);
    assert_eq!(output.status.code(), Some(1));
    golden("raft_damaged.txt", &output);
    let header = raft_log();
    flip(&header, "log/0000000000000001.rlog", 20);
    golden("raft_bad_header.txt", &dump(&header, &["log"]));
}

#[test]
fn raft_log_that_was_cut_short_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = open_log(&dir, LogKind::RaftLog);
    put(&mut writer, 1, 1);
    writer.close_blocking().unwrap();
    let segment = dir.path().join("log/0000000000000001.rlog");
    File::options().write(true).open(segment).unwrap().set_len(100).unwrap();
    let output = dump(&dir, &["log"]);
    let text = transcript(&output);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("cut short") && !text.contains("torn write"), "{text}");
}

/// A segment that a running node releases during the dump is not reported as damaged.
#[test]
fn a_segment_that_is_released_while_it_is_shown_is_not_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = open_log(&dir, LogKind::Wal);
    put(&mut writer, 1, 0);
    writer.sync_blocking().unwrap();
    let mut many = WriteBatch::new();
    for _ in 0..20_000 {
        many.put(b"k", b"v").unwrap();
    }
    for index in 2..7 {
        writer.append(RecordKind::Data, index, 0, many.as_bytes());
    }
    writer.sync_blocking().unwrap();
    put(&mut writer, 7, 0);
    writer.sync_blocking().unwrap();
    assert_eq!(writer.segments(), 3);
    let mut dump = Command::new(env!("CARGO_BIN_EXE_wal_dump"))
        .args(["--decode", "log"])
        .current_dir(dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut shown = dump.stdout.take().unwrap();
    // Now it blocks in the first of the large records, until this test reads more.
    shown.read_exact(&mut [0; 8192]).unwrap();
    let spare = dir.path().join("log/0000000000000002.spare");
    std::fs::rename(dir.path().join("log/0000000000000002.wal"), &spare).unwrap();
    let zeros = vec![0; std::fs::metadata(&spare).unwrap().len() as usize];
    File::options().write(true).open(&spare).unwrap().write_all(&zeros).unwrap();
    let mut rest = String::new();
    shown.read_to_string(&mut rest).unwrap();
    assert!(dump.wait().unwrap().success());
    assert!(rest.contains("a running node has released this segment"));
}

#[test]
#[ignore = "long"]
fn a_flipped_byte_anywhere_ends_in_an_answer_with_file_and_offset() {
    let dir = small_wal();
    let good = std::fs::read(dir.path().join(WAL)).unwrap();
    for at in (0..380).step_by(5) {
        std::fs::write(dir.path().join(WAL), &good).unwrap();
        flip(&dir, WAL, at);
        let output = dump(&dir, &[WAL]);
        let text = transcript(&output);
        assert!(text.contains(WAL) && text.contains("offset"), "byte {at}: {text}");
        assert!(matches!(output.status.code(), Some(0 | 1)), "byte {at}: {text}");
    }
}

#[test]
fn commit_record_is_shown() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = open_log(&dir, LogKind::RaftLog);
    put(&mut writer, 1, 3);
    let record = CommitRecord { commit: LogIndex(0), last: (LogIndex(1), Term(3)) };
    writer.append(RecordKind::State, SLOT_COMMIT, STATE_FORMAT, &encode_commit(record));
    writer.close_blocking().unwrap();
    let text = transcript(&dump(&dir, &["--decode", "log"]));
    assert!(text.contains("committed up to index 0; the log ends at index 1, term 3"), "{text}");
    let json = transcript(&dump(&dir, &["--json", "--decode", "log"]));
    assert!(json.contains(r#""commit":{"index":0,"last_index":1,"last_term":3}"#), "{json}");
}

#[test]
fn leases_and_their_keys_are_shown() {
    let id = LeaseId(7);
    let put = TxnOp::Put { key: b"job/1".to_vec(), value: vec![b'x'; 65], lease: id };
    let renewals = Renewals { rounds: vec![1], ids: vec![id] };
    let batches = [
        WriteBatch::lease(&LeaseChange::Grant { id, ttl_ms: 30_000, owner: Some("ann".into()) }),
        WriteBatch::txn(&Txn { then_ops: vec![put], ..Txn::default() }).unwrap(),
        WriteBatch::lease(&LeaseChange::Clock { now_ms: 500, renewals }),
    ];
    let dir = tempfile::tempdir().unwrap();
    let mut writer = open_log(&dir, LogKind::RaftLog);
    for (index, batch) in (1..).zip(&batches) {
        writer.append(RecordKind::Data, index, 1, batch.as_bytes());
    }
    writer.close_blocking().unwrap();
    let shown = "x".repeat(64);
    for (args, end) in [(&["--decode", "log"][..], "..."), (&["--json", "--decode", "log"], "x")] {
        let text = transcript(&dump(&dir, args));
        let put = format!("put job/1 {shown}{end} lease 7");
        for expected in ["grant lease 7 of 30000 ms to ann", &put, "clock at 500 ms, 1 renewed: 7"]
        {
            assert!(text.contains(expected), "{expected}: {text}");
        }
    }
}

#[test]
fn other_files_are_refused_by_name() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("log")).unwrap();
    let manifest = dir.path().join("log/0000000000000005.manifest");
    SegmentWriter::create(&OsDisk::new(), &manifest, LogKind::Manifest, 5, &[]).unwrap();
    golden("manifest.txt", &dump(&dir, &["log/0000000000000005.manifest"]));
    std::fs::write(
        dir.path().join("log/0000000000000001.sst"),
        b"BEACHSST and so on, 64 bytes or more of it, as long as a header is",
    )
    .unwrap();
    golden("not_a_log.txt", &dump(&dir, &["log/0000000000000001.sst"]));
    golden("no_log_here.txt", &dump(&dir, &["log"]));
    assert_eq!(dump(&dir, &["log/nothing.wal"]).status.code(), Some(1));
    assert_eq!(dump(&dir, &[]).status.code(), Some(2));
}

#[test]
fn gap_is_a_fault_only_after_the_baseline() {
    for (baseline, code, text) in [(1, 1, "is missing"), (30, 0, "recovery removes it")] {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = open_log(&dir, LogKind::RaftLog);
        for index in 1..=30 {
            put(&mut writer, index, 1);
            writer.sync_blocking().unwrap();
        }
        let baseline = encode_baseline((LogIndex(baseline), Term(1)));
        writer.append(RecordKind::State, SLOT_BASELINE, STATE_FORMAT, &baseline);
        writer.sync_blocking().unwrap();
        std::fs::remove_file(dir.path().join("log").join(LogKind::RaftLog.file_name(2))).unwrap();

        let output = dump(&dir, &["log"]);
        assert_eq!(output.status.code(), Some(code), "{}", transcript(&output));
        assert!(transcript(&output).contains(text), "{}", transcript(&output));
    }
}
