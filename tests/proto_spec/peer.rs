//! `proto-spec/peer.md` and the vectors of frames between nodes.

use super::{
    blocks, check_frames_of_pages, hex_of, membership, put_batch, run_vectors, spec, vectors,
};
use beachdb_base::raft_message::{
    Append, AppendOutcome, AppendReply, Body, Entry, Proposal, ProposalReply, ReadId, Refusal,
    SnapshotChunk, SnapshotMeta, SnapshotOutcome, SnapshotReply,
};
use beachdb_base::{ClusterUid, LogIndex, NodeId, ReplicaId, Term, checksum};
use beachdb_proto::explain::{explain, peer_frame_json};
use beachdb_proto::frame::{CrcPolicy, Decoded, decode};
use beachdb_proto::peer::{self, Lane, PeerFrame, PeerHello, PeerOpcode, PeerPong, PeerWelcome};
use beachdb_proto::text::to_hex;
use beachdb_proto::{Effect, ErrorCode, ErrorReply, REPLY_BIT};
use bytes::Bytes;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Every frame of the page, by name.
fn frames() -> Vec<(&'static str, PeerFrame)> {
    let replica = |node, incarnation| ReplicaId { node: NodeId(node), incarnation };
    let (first, second) = (replica(1, 0x9f3c_62a1_d04e_77b8), replica(2, 0xab));
    let uid = ClusterUid(0x51c0_ffee_5eed_beac);
    let hello = PeerHello {
        min_version: 1,
        max_version: 1,
        lane: Lane::Raft,
        features: 0x03e8_0000_0000_003f,
        replica: second,
        wanted: NodeId(1),
        blank: true,
        list: 0x1f58_0d1b,
        cluster_uid: ClusterUid::NONE,
        cluster: "beach".into(),
        peer_address: "10.0.0.2:7401".into(),
        client_address: "10.0.0.2:7400".into(),
        software: "beachd 0.1.0".into(),
    };
    let welcome = PeerWelcome {
        version: 1,
        features: 1,
        replica: first,
        blank: false,
        known: 0,
        cluster_uid: uid,
        cluster: "beach".into(),
        peer_address: "10.0.0.1:7401".into(),
        client_address: "10.0.0.1:7400".into(),
        software: "beachd 0.1.0".into(),
    };
    let message = "this is node 1 too, as incarnation 9f3c62a1d04e77b8";
    let refused = ErrorReply::new(ErrorCode::DuplicateNode, Effect::NotApplied, message);
    let raft = |message| PeerFrame::Raft(Term(3), message);
    let last = (LogIndex(41), Term(2));
    let heartbeat = |entries| {
        raft(Body::Append(Append {
            session: 5,
            round: 17,
            prev: last,
            commit: LogIndex(40),
            entries,
        }))
    };
    let entry = |index, payload: Vec<u8>| Entry {
        index: LogIndex(index),
        term: Term(3),
        payload: payload.into(),
    };
    let no_op = beachdb_base::batch::WriteBatch::no_op();
    let entries = vec![entry(42, no_op.into_bytes()), entry(43, put_batch().into_bytes())];
    let append_reply = |pressure, outcome| {
        raft(Body::AppendReply(AppendReply { session: 5, round: 17, pressure, outcome }))
    };
    let conflict =
        AppendOutcome::Rejected { prev: LogIndex(41), conflict: (Some(Term(1)), LogIndex(38)) };
    let meta = SnapshotMeta {
        index: LogIndex(40),
        term: Term(2),
        membership: (LogIndex(7), membership()),
        bytes: 11,
        body: Bytes::from_static(b"files"),
    };
    let piece = |meta: Option<SnapshotMeta>, offset, data: &'static [u8]| {
        raft(Body::Snapshot(SnapshotChunk {
            session: 6,
            transfer: 2,
            meta: meta.map(Arc::new),
            offset,
            data: Bytes::from_static(data),
            crc: checksum::crc32c(data),
        }))
    };
    let snapshot_reply =
        |outcome| raft(Body::SnapshotReply(SnapshotReply { session: 6, transfer: 2, outcome }));
    let shortage = SnapshotOutcome::Refused { reason: "12 MiB needed, 3 MiB free".into() };
    let answered = Body::ReadIndexReply { read: ReadId(9), index: Some(LogIndex(43)) };
    let (run, number) = (0x7c15_9e37_79b9_7f4a, 12);
    let propose = |batches| {
        raft(Body::Propose(Proposal {
            run,
            number,
            applied: LogIndex(42),
            requires_login: false,
            batches,
        }))
    };
    let message = "the disk is full".to_owned();
    let refusal =
        Refusal { batch: 1, status: ErrorCode::NoSpace.status(), retry_after_ms: 1_000, message };
    let propose_reply = |decided, refusals| {
        let (first, wait_for) = (LogIndex(43), LogIndex::ZERO);
        raft(Body::ProposeReply(ProposalReply {
            run,
            number,
            first,
            wait_for,
            pause_ms: 0,
            decided,
            refusals,
        }))
    };
    vec![
        ("peer-hello", PeerFrame::Hello(hello)),
        ("peer-hello-reply", PeerFrame::Welcome(welcome)),
        ("peer-refused", PeerFrame::Refused(refused)),
        ("peer-ping", PeerFrame::Ping),
        ("peer-pong", PeerFrame::Pong(PeerPong { blank: false, known: 0xab, cluster_uid: uid })),
        ("peer-pre-vote", raft(Body::PreVote { last })),
        ("peer-pre-vote-reply", raft(Body::PreVoteReply { granted: true })),
        ("peer-vote", raft(Body::Vote { last, transfer: false })),
        ("peer-vote-reply", raft(Body::VoteReply { granted: false })),
        ("peer-append", heartbeat(entries)),
        ("peer-heartbeat", heartbeat(vec![])),
        ("peer-append-reply", append_reply(51, AppendOutcome::Accepted { matched: LogIndex(43) })),
        ("peer-append-reply-rejected", append_reply(0, conflict)),
        ("peer-read-index", raft(Body::ReadIndex { read: ReadId(9) })),
        ("peer-read-index-reply", raft(answered)),
        ("peer-snapshot-first", piece(Some(meta), 0, b"beach ")),
        ("peer-snapshot", piece(None, 6, b"sand\n")),
        ("peer-snapshot-reply", snapshot_reply(SnapshotOutcome::Next { offset: 6 })),
        (
            "peer-snapshot-reply-installed",
            snapshot_reply(SnapshotOutcome::Installed { index: LogIndex(40) }),
        ),
        ("peer-snapshot-reply-refused", snapshot_reply(shortage)),
        ("peer-transfer-now", raft(Body::TransferNow)),
        ("peer-propose", propose(vec![put_batch().into_bytes().into()])),
        ("peer-propose-question", propose(vec![])),
        ("peer-propose-reply", propose_reply(1, vec![])),
        ("peer-propose-reply-refused", propose_reply(2, vec![refusal])),
        ("peer-begin", PeerFrame::Begin(uid, membership())),
        ("peer-cluster", PeerFrame::Cluster(uid)),
    ]
}

fn examples() -> Vec<(&'static str, Vec<u8>)> {
    let bytes_of = |frame| {
        let mut out = Vec::new();
        peer::encode(&frame, &mut out).unwrap();
        out
    };
    frames().into_iter().map(|(name, frame)| (name, bytes_of(frame))).collect()
}

#[test]
fn every_worked_frame_between_nodes_is_what_the_codec_says() {
    check_frames_of_pages(&["peer.md"], &examples());
}

#[test]
fn every_worked_frame_between_nodes_decodes_to_what_was_encoded() {
    for ((name, frame), (_, bytes)) in frames().into_iter().zip(examples()) {
        let found = decode(&bytes, CrcPolicy::Required);
        assert!(matches!(found, Ok(Decoded::Frame { .. })), "{name}: {found:?}");
        assert_eq!(peer::decode(Bytes::from(bytes)), Ok(frame), "{name}");
    }
}

#[test]
fn every_opcode_between_nodes_has_a_worked_frame_and_a_row() {
    let page = std::fs::read_to_string(spec("peer.md")).unwrap();
    let seen: BTreeSet<u8> = examples().iter().map(|(_, bytes)| bytes[5]).collect();
    for opcode in PeerOpcode::ALL {
        let (byte, name) = (opcode.byte(), opcode.name());
        assert!(seen.contains(&byte), "no example of {name}");
        assert!(page.contains(&format!("| `{byte:02x}` | {name}")), "{name} has no row");
    }
    for opcode in [PeerOpcode::Hello, PeerOpcode::Ping] {
        assert!(seen.contains(&(opcode.byte() | REPLY_BIT)), "no reply to {}", opcode.name());
    }
    assert_eq!(blocks(&page, "frame").len(), examples().len());
}

fn judge(vector: &Value) -> Result<Value, (String, String)> {
    peer_frame_json(&hex_of(vector)).map_err(|(code, message)| (code.name().to_owned(), message))
}

#[test]
fn peer_frame_vectors_decode_as_written() {
    run_vectors("vectors/peer-frames.json", "frames", judge);
}

#[test]
fn reject_peer_frame_vectors_are_refused_with_the_named_error() {
    run_vectors("vectors/peer-frames-reject.json", "frames", judge);
}

/// The vectors' hex comes from another encoder, so this compares two.
#[test]
fn the_peer_frame_vectors_hold_every_worked_example() {
    let have: BTreeSet<Vec<u8>> =
        vectors("vectors/peer-frames.json", "frames").iter().map(hex_of).collect();
    for (name, bytes) in examples() {
        assert!(have.contains(&bytes), "vectors/peer-frames.json lacks {name}: {}", to_hex(&bytes));
    }
}

#[test]
fn explaining_a_bad_frame_between_nodes_names_the_fault() {
    for vector in vectors("vectors/peer-frames-reject.json", "frames") {
        let bytes = hex_of(&vector);
        // Frames of the client protocol are good ones elsewhere, connection errors (80) with a
        // request id among them.
        let of_clients = bytes.get(5).is_some_and(|opcode| PeerOpcode::of_frame(*opcode).is_none());
        assert!(explain(&bytes).fault.is_some() || of_clients, "{vector}");
    }
}
