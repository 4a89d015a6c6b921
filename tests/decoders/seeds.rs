//! Good inputs for each decoder, from the vectors of `proto-spec` and from the encoders, and how
//! they are mutated.

use beachdb_base::access::{AccessChange, Rights, User, Verifier};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::internal_key::{ValueKind, pack_trailer};
use beachdb_base::key_version::{KeyVersion, encode_position};
use beachdb_base::txn::TxnRefusal;
use beachdb_base::{LeaseId, LogIndex, Membership, NodeId, ReplicaId, SequenceNumber, Term};
use beachdb_engine::manifest;
use beachdb_engine::manifest::edit::{RangeDelete, TableMeta, VersionEdit};
use beachdb_env::sim::{SimDisk, SimRandom};
use beachdb_env::{Disk, OpenMode};
use beachdb_node::Identity;
use beachdb_proto::frame::FLAG_NO_CRC;
use beachdb_proto::{Opcode, Request, Response};
use beachdb_raft::{Entry, HardState, IoId, Persist};
use beachdb_raft_log::RaftLog;
use beachdb_sstable::{BuildOptions, TableBuilder};
use beachdb_wal::segment::SegmentWriter;
use beachdb_wal::{self as wal, LogKind, RecordKind};
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The seeds of the target with this name.
pub fn of(target: &str) -> Vec<Vec<u8>> {
    match target {
        "batch" => {
            let mark = WriteBatch::time_mark(beachdb_base::timeline::TimeMark {
                seq: 7,
                unix_ms: 1 << 40,
            });
            [hex_fields("batches.json", "batches"), vec![mark.into_bytes()]].concat()
        }
        "built_batch" | "database" => plans(),
        "connection" => conversations(),
        "frame" => hex_fields("frames.json", "frames"),
        "peer" => hex_fields("peer-frames.json", "frames"),
        "body" => bodies(),
        "inline" => lines(),
        "http" => http_requests(),
        "etcd" => etcd_calls(),
        "etcd_config" => crate::etcd_config::seeds(),
        "wal" => segments(),
        "raft_log" => raft_logs(),
        "edit" => edits().iter().map(VersionEdit::encode).collect(),
        "manifest" => manifests(),
        "snapshot" => hex_fields("snapshots.json", "snapshots"),
        "checkpoint" => checkpoints(),
        "backup" => crate::backups::backup_seeds(hex_fields("snapshots.json", "snapshots")),
        "etcd_snapshot" => crate::backups::etcd_snapshot_seeds(),
        "identity" => identities(),
        "rows" => internal_rows(),
        "sstable" => tables(),
        "sstable_parts" => table_parts(),
        "trace" => vec![trace_dump()],
        other => panic!("no seeds for {other}"),
    }
}

/// The form, the call, and a message; or 0, a size of pieces, and the bytes of a connection.
fn etcd_calls() -> Vec<Vec<u8>> {
    let txn = br#"{"compare":[{"key":"YQ==","target":"VALUE","value":"Yg=="}],"failure":[{"request_txn":{"success":[{"request_put":{"key":"YQ==","prev_kv":true}}]}}]}"#;
    let messages: [(u8, u8, &[u8]); 18] = [
        (1, 0, b"\x0a\x01a\x12\x01z\x18\x05\x20\x03\x28\x02\x30\x02"),
        (1, 1, b"\x0a\x01a\x12\x01b\x18\x07\x20\x01"),
        (1, 3, b"\x0a\x05\x10\x02\x1a\x01a\x12\x05\x12\x03\x0a\x01a\x1a\x09\x22\x07\x12\x05\x1a\x03\x0a\x01b"),
        (1, 5, b"\x0a\x0b\x0a\x01a\x12\x01z\x18\x03\x2a\x01\x01"),
        (1, 6, b"\x08\x05\x10\x07"),
        (2, 2, br#"{"key":"YQ==","rangeEnd":"AA==","prev_kv":true}"#),
        (2, 3, txn),
        (2, 5, br#"{"create_request":{"key":"YQ=="}} {"progress_request":{}} {"cancel_request":{}}"#),
        (2, 7, br#"{"ID":"7"}{"ID":8}"#),
        (2, 9, br#"{"revision":"5"}"#),
        (2, 11, br#"{"name":"ann","password":"the-secret-token-of-ann"}"#),
        (1, 12, b"\x0a\x03ann\x12\x02pw\x1a\x02\x08\x01"),
        (2, 13, br#"{"user":"ann","role":"root"}"#),
        (1, 14, b"\x0a\x01r\x12\x08\x08\x02\x12\x01a\x1a\x01b"),
        (2, 15, br#"{"role":"r","key":"YQ==","range_end":"AA=="}"#),
        (2, 16, br#"{"action":"ACTIVATE","alarm":"NOSPACE","memberID":"2"}"#),
        (1, 24, b"\x0a\x01q\x10\x07\x1a\x01v"),
        (2, 25, br#"{"leader":{"name":"cQ==","key":"cS83","rev":"5","lease":"7"},"value":"dg=="}"#),
    ];
    let http2 = b"\0\x07PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x11\x01\x04\0\0\0\x01\x83\x86\x04\x0a/v3/kv/put\x41\x01#\
        \0\0\x0e\0\x01\0\0\0\x01{\"key\":\"YQ==\"}";
    let chunked =
        b"\0\x03POST /v3/watch HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n";
    // The token has an expiry, the name ann, and a password.
    let login = b"\0\x50POST /v3/kv/range HTTP/1.1\r\nHost: localhost:1\r\nGrpc-Timeout: 250m\r\nAuthorization: AAAAAAAAEABhbm4gc2VjcmV0\r\n\
        Content-Length: 14\r\n\r\n{\"key\":\"YQ==\"}GET /health?exclude=NOSPACE HTTP/1.1\r\n\r\n";
    let messages =
        messages.into_iter().map(|(form, call, message)| [&[form, call], message].concat());
    messages.chain([http2.to_vec(), chunked.to_vec(), login.to_vec()]).collect()
}

/// Values that lengths and counts are wrong by.
const INTERESTING: [u64; 10] =
    [0, 1, 7, 0x7f, 0x80, 0xff, 0xffff, 0x7fff_ffff, 0xffff_ffff, u64::MAX];

/// Changes one thing about the input; `other` is where a piece may come from.
pub fn mutate(random: &mut SimRandom, input: &mut Vec<u8>, other: &[u8]) {
    let len = input.len() as u64;
    let at = random.below(len.max(1)) as usize;
    let left = input.len() - at.min(input.len());
    match random.below(9) {
        0..=2 if left > 0 => input[at] ^= 1 << random.below(8),
        3 if left > 0 => input[at] = random.below(256) as u8,
        4 => input.truncate(at),
        5 => {
            let width = 1 << random.below(4);
            let value = INTERESTING[random.below(INTERESTING.len() as u64) as usize];
            let bytes = value.wrapping_sub(random.below(3)).to_be_bytes();
            let width = left.min(width);
            input[at..at + width].copy_from_slice(&bytes[8 - width..]);
        }
        6 => {
            let n = random.below(40) as usize;
            input.drain(at..at + n.min(left));
        }
        7 => {
            let from = random.below(other.len().max(1) as u64) as usize;
            let n = (random.below(40) as usize).min(other.len() - from.min(other.len()));
            input.splice(at..at, other[from..from + n].iter().copied());
        }
        _ => {
            let n = random.below(20) as usize;
            input.extend((0..n).map(|_| random.below(256) as u8));
        }
    }
}

/// Any bytes are choices.
fn plans() -> Vec<Vec<u8>> {
    let mut random = SimRandom::new(1);
    (0..16).map(|_| (0..200).map(|_| random.below(256) as u8).collect()).collect()
}

/// Three choices, and what a client sends: frames without checksums, which stay valid when they are
/// changed, lines, and another protocol.
fn conversations() -> Vec<Vec<u8>> {
    let batch = batch();
    let batch = BatchRef::parse(batch.as_bytes()).unwrap();
    let get = |key: &'static [u8]| Request::Get { key, snapshot: SequenceNumber::ZERO };
    let requests = [
        Request::Ping,
        get(b"key"),
        Request::Write { opcode: Opcode::Write, batch },
        Request::Status,
        get(b"gone"),
        get(b"\0beach\0query\x01\x00"),
        get(b"\0beach\0query\x02\x01a\x05z"),
        Request::Members,
    ];
    let mut frames = Vec::new();
    for (id, request) in (1..).zip(&requests) {
        request.encode_with_flags(&mut frames, id, 0, FLAG_NO_CRC).unwrap();
    }
    let session = [b"HEX ON\n".to_vec(), lines().join(&b'\n')].concat();
    let streams = [frames, session, http_requests().concat()];
    let mut out = Vec::new();
    for choice in 0..3 {
        out.extend(streams.iter().map(|stream| [&[10, 9, choice][..], stream].concat()));
    }
    out
}

/// Of a member, of one that joins, and with everything under way; the driver puts the checksum of
/// the last one right.
fn identities() -> Vec<Vec<u8>> {
    let member = Identity {
        cluster_id: "beach".into(),
        node_id: NodeId(3),
        incarnation: 0x9f3c_62a1_d04e_77b8,
        joining: false,
    };
    let joining = Identity { joining: true, ..member.clone() }.encode();
    let newest = joining.replace("identity 1", "identity 3");
    let (lines, _) = newest.split_once("crc32c").unwrap();
    let under_way = format!(
        "{lines}moving damaged-7\nrecovering 0000000000000007\nrestoring yes\nbeginning yes\n\
         splitting yes\nremoved yes\ncrc32c 00000000\n"
    );
    [member.encode(), joining, under_way].map(String::into_bytes).to_vec()
}

fn http_requests() -> Vec<Vec<u8>> {
    let requests = [
        "GET /metrics HTTP/1.1\r\nHost: 127.0.0.1:7402\r\nAccept: */*\r\n\r\n",
        "HEAD /readyz?verbose HTTP/1.0\r\n\r\n",
        "POST /status HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}",
    ];
    requests.map(|request| request.as_bytes().to_vec()).to_vec()
}

fn vectors(name: &str) -> Value {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto-spec/vectors").join(name);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    serde_json::from_str(&text).unwrap()
}

fn unhex(text: &str) -> Vec<u8> {
    beachdb_proto::text::from_hex(text).unwrap()
}

fn hex_fields(file: &str, list: &str) -> Vec<Vec<u8>> {
    let vectors = vectors(file);
    vectors[list].as_array().unwrap().iter().map(|v| unhex(v["hex"].as_str().unwrap())).collect()
}

/// Opcode, status, body, as the driver takes them.
fn bodies() -> Vec<Vec<u8>> {
    let mut out: Vec<Vec<u8>> = hex_fields("frames.json", "frames")
        .into_iter()
        .filter(|frame| frame.len() >= 24)
        .map(|frame| [&frame[5..6], &frame[16..20], &frame[24..]].concat())
        .collect();
    let mut written = Vec::new();
    let response = Response::Written {
        index: LogIndex(1),
        first_seq: SequenceNumber(2),
        last_seq: SequenceNumber(3),
    };
    response.encode(&mut written, Opcode::Write.byte(), 1);
    out.push([&written[5..6], &written[16..20], &written[24..]].concat());
    out
}

/// One row of each kind, as the driver takes them: all together, and then each alone.
fn internal_rows() -> Vec<Vec<u8>> {
    let replica = |node| beachdb_base::ReplicaId { node: NodeId(node), incarnation: 7 };
    let members = beachdb_base::Membership::of_voters([replica(1), replica(2)]).to_entry();
    let encoded = &members[beachdb_base::batch::BATCH_HEADER_BYTES + 2..];
    let word = |n: u64| n.to_be_bytes();
    let bob = AccessChange::Add(User {
        name: "bob".into(),
        admin: false,
        token: Some(Verifier::NOBODY),
        certificate: Some("bob.example".into()),
        grants: [(b"b/".to_vec(), Rights { read: true, write: false })].into(),
    });
    let txn_outcome = |sequence, kind, more: &[u8]| {
        let outcome =
            [&[1, kind, 0, 5, 0, 0, 0, 0], &word(sequence + 5)[..], &word(23), &word(22), more];
        ([&b"s"[..], &word(3), &word(sequence)].concat(), outcome.concat())
    };
    let mut refusal = Vec::new();
    TxnRefusal::NoLease(LeaseId(300)).encode(&mut refusal);
    let lease = [&[1][..], &word(30_000), &word(90_000), &word(1 << 32 | 5), b"bob"].concat();
    let rows = [
        (b"a".to_vec(), vec![1]),
        ([&b"b"[..], &word(0)].concat(), vec![0x0c, 0xff]),
        (b"c".to_vec(), word(4).to_vec()),
        (b"d".to_vec(), word(1).to_vec()),
        ([&b"e"[..], &word(20)].concat(), word(1 << 40).to_vec()),
        (b"f".to_vec(), word(beachdb_node::FEATURE_LEASES).to_vec()),
        ([&b"g"[..], &word(2)].concat(), b"\x01\x02\x01\x05\x01m\x00\x00\x01\x03a:1".to_vec()),
        ([&b"l"[..], &word(7)].concat(), lease),
        ([&b"m"[..]].concat(), [&word(9), encoded].concat()),
        ([&b"n"[..], &word(2)].concat(), vec![1]),
        (b"o\x01\x07\x00\x00\x00\x01\x00\x00r".to_vec(), vec![1]),
        (b"o\x01\x08\x00\x00\x00\x01\x00\x00r\x00\x01a\x00\x01b".to_vec(), vec![3]),
        (b"o\x01\x09\x00\x03\x00\x01\x00\x00bobr".to_vec(), vec![1]),
        (b"r".to_vec(), b"\x01\x02\x00\x01\x01\x00\x00\x01m\x00\x00".to_vec()),
        ([&b"s"[..], &word(3)].concat(), vec![1]),
        (
            [&b"s"[..], &word(3), &word(5)].concat(),
            [&[1, 1, 0, 3, 0, 0, 0, 0], &word(8)[..], &word(20), &word(22)].concat(),
        ),
        txn_outcome(6, 3, &[1, 1, 0]),
        txn_outcome(7, 4, &refusal),
        ([&b"s"[..], &word(10)].concat(), b"\x02bob".to_vec()),
        (b"t".to_vec(), word(60_000).to_vec()),
        (b"ubob".to_vec(), [&word(9), &bob.encode()[..]].concat()),
    ];
    let prefix = beachdb_base::batch::RESERVED_KEY_PREFIX;
    let one = |(name, value): &(Vec<u8>, Vec<u8>)| {
        let lens = [(prefix.len() + name.len()) as u8, value.len() as u8];
        [&lens[..1], prefix, name, &lens[1..], value].concat()
    };
    std::iter::once(rows.iter().flat_map(one).collect()).chain(rows.iter().map(one)).collect()
}

fn lines() -> Vec<Vec<u8>> {
    let lines: [&[u8]; 23] = [
        b"PING\r\n",
        b"GET key\n",
        b"PUT \"a key\" \"\\x00\\xff\\n\\t\\\\\\\"\"\n",
        b"put k v",
        b"DEL key",
        b"SCAN a z LIMIT 10",
        b"scan \"\" \"\" limit 1",
        b"STATUS",
        b"STATS",
        b"HELP",
        b"QUIT",
        b"GET \\x00beach\\x00x",
        b"AUTH bob 0123456789abcdef",
        b"TXN if a = \"b;\"; if-each u* version > 3; put k v; scan x* limit 2; else; begin del-each a b; end\n",
        b"txn if k absent then put k \\x00 else get k keys-only",
        b"WATCH job/* FROM 42\n",
        b"LEASE GRANT 2500ms\n",
        b"LEASE RENEW 7 300",
        b"lease get 7",
        b"LEASE LIST AFTER 7",
        b"LEASE REVOKE 7\n",
        b"PUT k v IFSEQ 4 LEASE 7\n",
        b"TXN if k lease = 0; put k v lease 7; update a value b lease 0; else; scan j* count snapshot 9\n",
    ];
    lines.into_iter().map(<[u8]>::to_vec).collect()
}

fn batch() -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(b"key", b"value").unwrap();
    batch.delete(b"gone").unwrap();
    batch
}

fn segments() -> Vec<Vec<u8>> {
    let mut out = Vec::new();
    for kind in [LogKind::Wal, LogKind::RaftLog] {
        let disk = SimDisk::new(1);
        let dir = Path::new("/log");
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let mut options = wal::Options::new(kind, dir);
        options.segment_bytes = 4096;
        let (mut writer, _) = wal::open(&shared, options, &mut |_| Ok(())).unwrap();
        for index in 1..6 {
            writer.append(RecordKind::Data, index, index / 2, batch().as_bytes());
            if index == 3 {
                writer.append(RecordKind::State, 0, 1, b"state");
                writer.append(RecordKind::Truncate, 3, 0, b"");
            }
            writer.sync_blocking().unwrap();
        }
        for (_, path, _) in writer.segment_files() {
            out.push(disk.read_file(path).unwrap());
        }
    }
    let disk = SimDisk::new(1);
    let path = Path::new("/7.manifest");
    let first: &[u8] = b"edit";
    let records = [(RecordKind::Data, 1, 0, first)];
    let mut writer = SegmentWriter::create(&disk, path, LogKind::Manifest, 7, &records).unwrap();
    writer.append(RecordKind::Data, 2, 0, b"another edit");
    writer.commit().unwrap();
    out.push(disk.read_file(path).unwrap());
    out.into_iter().map(without_zeros).collect()
}

fn raft_logs() -> Vec<Vec<u8>> {
    let (env, sim) = beachdb_env::sim::env(1);
    let dir = Path::new("/raft");
    let (mut log, _) = RaftLog::open(&env, dir, 4096).unwrap();
    let entry = |index: u64, term: u64| Entry {
        index: LogIndex(index),
        term: Term(term),
        payload: batch().into_bytes().into(),
    };
    let voter = |node| ReplicaId { node: NodeId(node), incarnation: 7 };
    log.bootstrap(Membership::of_voters([voter(1)]));
    let change = Membership::of_voters([voter(1), voter(2)]).to_entry();
    let persists = [
        (1, None, vec![entry(1, 1), Entry { payload: change, ..entry(2, 1) }]),
        (2, Some(LogIndex(2)), vec![entry(2, 2), entry(3, 2)]),
        (2, None, vec![entry(4, 2)]),
    ];
    for (io, (term, truncate_from, entries)) in persists.into_iter().enumerate() {
        let hard_state = Some(HardState { term: Term(term), vote: Some(voter(1)) });
        log.submit(Persist { io: IoId(io as u64 + 1), hard_state, truncate_from, entries });
        log.kick();
        let mut done = Vec::new();
        while env.jobs.wait(Duration::ZERO) {
            env.jobs.poll(&mut done);
            for completion in done.drain(..) {
                log.job_done(completion).unwrap();
            }
        }
    }
    let segment = sim.disk.read_file(dir.join(LogKind::RaftLog.file_name(1))).unwrap();
    vec![without_zeros(segment)]
}

/// Trailing zeros of a preallocated segment only dilute the mutations.
fn without_zeros(mut segment: Vec<u8>) -> Vec<u8> {
    let used = segment.len() - segment.iter().rev().take_while(|b| **b == 0).count();
    segment.truncate((used + 64).min(segment.len()));
    segment
}

fn edits() -> Vec<VersionEdit> {
    let table = |number: u64| TableMeta {
        level: 0,
        number,
        bytes: 705,
        entries: 5,
        deletes: 1,
        smallest_seq: 3,
        largest_seq: 7,
        smallest_key: b"apple".to_vec(),
        largest_key: b"banana".to_vec(),
        cleared_to: 0,
    };
    let full = VersionEdit {
        full: true,
        applied: Some((LogIndex(0), Term(0))),
        last_seq: Some(SequenceNumber(0)),
        oldest_readable: Some(SequenceNumber(0)),
        next_file: Some(1),
        installed: Some((LogIndex(0), Term(0))),
        ..VersionEdit::default()
    };
    let flush = VersionEdit {
        applied: Some((LogIndex(9), Term(2))),
        last_seq: Some(SequenceNumber(7)),
        next_file: Some(4),
        added: vec![table(2), table(3)],
        ..VersionEdit::default()
    };
    let replace = VersionEdit {
        oldest_readable: Some(SequenceNumber(5)),
        next_file: Some(5),
        added: vec![table(4)],
        removed: vec![(0, 2), (0, 3)],
        ..VersionEdit::default()
    };
    let delete = |seq, end: &[u8]| RangeDelete { seq, start: b"b".to_vec(), end: end.to_vec() };
    let range_deletes = VersionEdit {
        range_deletes: vec![delete(6, b"c"), delete(7, b"")],
        ..VersionEdit::default()
    };
    let compact = VersionEdit {
        next_file: Some(7),
        added: vec![
            TableMeta { level: 6, cleared_to: 6, ..table(5) },
            TableMeta { level: 1, ..table(6) },
        ],
        removed: vec![(0, 4)],
        forgotten: vec![6],
        ..VersionEdit::default()
    };
    vec![full, flush, replace, range_deletes, compact]
}

/// The worked example of proto-spec/trace.md.
fn trace_dump() -> Vec<u8> {
    let page = include_str!("../../proto-spec/trace.md");
    let (_, example) = page.split_once("## Example").expect("an example");
    let rows = example.lines().filter(|line| line.starts_with("00000"));
    rows.flat_map(|row| unhex(&row[10..33].replace(' ', ""))).collect()
}

/// The worked examples of proto-spec/checkpoint.md.
fn checkpoints() -> Vec<Vec<u8>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto-spec/checkpoint.md");
    let page = std::fs::read_to_string(path).unwrap();
    let blocks = page.split("```").skip(1).step_by(2);
    let texts =
        blocks.filter_map(|block| block.find("beachdb-checkpoint 1\n").map(|at| &block[at..]));
    texts.map(|text| text.as_bytes().to_vec()).collect()
}

fn manifests() -> Vec<Vec<u8>> {
    let disk = SimDisk::new(1);
    let path = Path::new("/7.manifest");
    let mut edits = edits().into_iter();
    let first = edits.next().unwrap().encode();
    let records = [(RecordKind::Data, 1, 0, &first[..])];
    let mut writer = SegmentWriter::create(&disk, path, LogKind::Manifest, 7, &records).unwrap();
    for (i, edit) in edits.enumerate() {
        writer.append(RecordKind::Data, i as u64 + 2, 0, &edit.encode());
        writer.commit().unwrap();
    }
    vec![disk.read_file(path).unwrap(), manifest::encode_current(7)]
}

fn table(entries: u64, block_bytes: usize, bits_per_key: u32) -> Vec<u8> {
    let disk = SimDisk::new(1);
    let file = disk.open(Path::new("/1.sst"), OpenMode::CreateNew).unwrap();
    let options =
        BuildOptions { block_bytes, restart_interval: 3, bits_per_key, ..BuildOptions::default() };
    let mut builder = TableBuilder::new(file, options);
    for i in 0..entries {
        let key = format!("key{:03}", i / 3);
        let kind = if i % 5 == 4 { ValueKind::Delete } else { ValueKind::Put };
        let value = if kind == ValueKind::Put { &key.as_bytes()[..(i % 7) as usize] } else { b"" };
        let trailer = pack_trailer(SequenceNumber(1000 - i), kind);
        builder.add(key.as_bytes(), trailer, value).unwrap();
    }
    builder.finish().unwrap();
    disk.read_file(Path::new("/1.sst")).unwrap()
}

fn tables() -> Vec<Vec<u8>> {
    let rows = &vectors("sstable_table.json")["file_hex"];
    let golden = rows.as_array().unwrap().iter().flat_map(|row| unhex(row.as_str().unwrap()));
    let bloom = BuildOptions::default().bits_per_key;
    vec![
        golden.collect(),
        table(1, 64, 0),
        table(20, 64, bloom),
        table(60, 200, bloom),
        table_of_vector("sstable_table_lz4.json"),
        table_of_vector("sstable_table_dense.json"),
        table_of_vector("sstable_table_sections.json"),
        table_of_a_transaction(TableBuilder::new),
        table_of_a_transaction(|file, options| {
            TableBuilder::dense(
                file,
                BuildOptions { block_bytes: 64, ..options },
                SequenceNumber(1),
            )
        }),
    ]
}

/// Puts and tombstones with positions, with and without leases.
fn table_of_a_transaction(
    new: fn(Arc<dyn beachdb_env::File>, BuildOptions) -> TableBuilder,
) -> Vec<u8> {
    let disk = SimDisk::new(1);
    let file = disk.open(Path::new("/1.sst"), OpenMode::CreateNew).unwrap();
    let mut builder = new(file, BuildOptions::default());
    let (seq, before) = (SequenceNumber(300), KeyVersion::first(SequenceNumber(9)));
    for i in 0..12 {
        let (mut stored, position) = (Vec::new(), (11 - i) * 20);
        let kind = if i % 3 == 0 {
            encode_position(position, &mut stored);
            ValueKind::Delete
        } else {
            let version = KeyVersion::next(Some(before), seq, LeaseId(u64::from(i % 2) * 200));
            version.encode(position, &mut stored);
            stored.extend_from_slice(b"value");
            ValueKind::Versioned
        };
        builder.add(format!("key{i:02}").as_bytes(), pack_trailer(seq, kind), &stored).unwrap();
    }
    builder.finish().unwrap();
    disk.read_file(Path::new("/1.sst")).unwrap()
}

fn table_of_vector(name: &str) -> Vec<u8> {
    let rows = &vectors(name)["file_hex"];
    rows.as_array().unwrap().iter().flat_map(|row| unhex(row.as_str().unwrap())).collect()
}

fn table_parts() -> Vec<Vec<u8>> {
    let filters = vectors("sstable_filter.json");
    let payloads = filters["filters"].as_array().unwrap().iter();
    let mut out: Vec<_> = payloads.map(|f| unhex(f["payload_hex"].as_str().unwrap())).collect();
    // The properties of the worked example (proto-spec/sstable.md).
    out.push(tables()[0][0x12e..0x281].to_vec());
    // The payload of the first data block of the compressed one, which is 12 bytes behind its
    // header at 16.
    let table = table_of_vector("sstable_table_lz4.json");
    let len = u32::from_be_bytes(table[24..28].try_into().unwrap()) as usize;
    out.push(table[28..28 + len].to_vec());
    out
}
