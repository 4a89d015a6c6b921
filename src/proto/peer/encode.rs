//! [`PeerFrame`] -> bytes. Each payload is copied once, from where it is into the frame.

use super::{FLAG_BLANK, PEER_PROTOCOL_VERSION, PeerFrame, PeerHello, PeerPong, PeerWelcome};
use crate::body::{put_padded, put_u16s, put_u32s, put_u64s};
use crate::error::cut_message;
use crate::frame::{self, EncodeTooLarge};
use crate::response::encode_connection_error;
use beachdb_base::Membership;
use beachdb_base::raft_message::{
    Append, AppendOutcome, AppendReply, Body, Entry, Proposal, ProposalReply, Refusal,
    SnapshotChunk, SnapshotMeta, SnapshotOutcome, SnapshotReply,
};

// Written by `frame::begin`.
const _: () = assert!(PEER_PROTOCOL_VERSION == 1);

/// Appends the frame to `out`. The caller keeps texts, counts, and memberships within their limits
/// (the decoder at the other end checks them). Only the frame size is checked here. After an error,
/// `out` is unchanged.
///
/// # Panics
/// When [`Membership::check`] fails: external input is checked when it arrives.
pub fn encode(frame: &PeerFrame, out: &mut Vec<u8>) -> Result<(), EncodeTooLarge> {
    let term = match frame {
        PeerFrame::Refused(error) => {
            encode_connection_error(out, 0, error);
            return Ok(());
        }
        PeerFrame::Raft(term, _) => term.0,
        _ => 0,
    };
    let open = frame::begin(out, frame.opcode(), 0, term, 0);
    match frame {
        PeerFrame::Hello(hello) => put_hello(out, hello),
        PeerFrame::Welcome(welcome) => put_welcome(out, welcome),
        PeerFrame::Begin(cluster, membership) => {
            put_u64s(out, [cluster.0]);
            out.extend_from_slice(&membership.encode());
        }
        PeerFrame::Cluster(cluster) => put_u64s(out, [cluster.0]),
        PeerFrame::Pong(PeerPong { blank, known, cluster_uid }) => {
            put_byte(out, (*blank).into());
            put_u64s(out, [*known, cluster_uid.0]);
        }
        PeerFrame::Raft(_, message) => put_message(out, message),
        PeerFrame::Ping | PeerFrame::Refused(_) => {}
    }
    open.finish(out)
}

fn put_hello(out: &mut Vec<u8>, hello: &PeerHello) {
    let flags = if hello.blank { FLAG_BLANK } else { 0 };
    let bytes = [hello.min_version, hello.max_version, hello.lane as u8, flags];
    out.extend_from_slice(&bytes);
    out.extend_from_slice(&hello.list.to_be_bytes());
    let PeerHello { features, replica, wanted, cluster_uid, .. } = hello;
    put_u64s(out, [*features, replica.node.0, replica.incarnation, wanted.0, cluster_uid.0]);
    put_texts(out, [&hello.cluster, &hello.peer_address, &hello.client_address, &hello.software]);
}

fn put_welcome(out: &mut Vec<u8>, welcome: &PeerWelcome) {
    let flags = if welcome.blank { FLAG_BLANK } else { 0 };
    out.extend_from_slice(&[welcome.version, flags, 0, 0, 0, 0, 0, 0]);
    let PeerWelcome { features, replica, known, cluster_uid, .. } = welcome;
    put_u64s(out, [*features, replica.node.0, replica.incarnation, *known, cluster_uid.0]);
    let PeerWelcome { cluster, peer_address, client_address, software, .. } = welcome;
    put_texts(out, [cluster, peer_address, client_address, software]);
}

fn put_texts(out: &mut Vec<u8>, texts: [&String; 4]) {
    put_u16s(out, texts.map(|text| text.len() as u16));
    for text in texts {
        out.extend_from_slice(text.as_bytes());
    }
}

/// A row with one byte in front.
fn put_byte(out: &mut Vec<u8>, byte: u8) {
    out.extend_from_slice(&[byte, 0, 0, 0, 0, 0, 0, 0]);
}

fn put_message(out: &mut Vec<u8>, message: &Body) {
    match message {
        Body::PreVote { last } => put_u64s(out, [last.0.0, last.1.0]),
        Body::Vote { last, transfer } => {
            put_u64s(out, [last.0.0, last.1.0]);
            put_byte(out, (*transfer).into());
        }
        Body::PreVoteReply { granted } | Body::VoteReply { granted } => {
            put_byte(out, (*granted).into());
        }
        Body::Append(append) => put_append(out, append),
        Body::AppendReply(AppendReply { session, round, pressure, outcome }) => {
            put_u64s(out, [*session, *round]);
            let put_answer = |out: &mut Vec<u8>, byte| {
                out.extend_from_slice(&[byte, *pressure, 0, 0, 0, 0, 0, 0]);
            };
            match *outcome {
                AppendOutcome::Accepted { matched } => {
                    put_answer(out, 1);
                    put_u64s(out, [matched.0]);
                }
                AppendOutcome::Rejected { prev, conflict: (term, index) } => {
                    put_answer(out, 2);
                    put_u64s(out, [prev.0, term.unwrap_or_default().0, index.0]);
                }
            }
        }
        Body::ReadIndex { read } => put_u64s(out, [read.0]),
        Body::ReadIndexReply { read, index } => {
            put_u64s(out, [read.0]);
            put_byte(out, index.is_some().into());
            put_u64s(out, [index.unwrap_or_default().0]);
        }
        Body::Snapshot(SnapshotChunk { session, transfer, meta, offset, data, crc }) => {
            put_u64s(out, [*session, *transfer, *offset]);
            put_snapshot(out, *crc, meta.as_deref(), data);
        }
        Body::SnapshotReply(SnapshotReply { session, transfer, outcome }) => {
            put_u64s(out, [*session, *transfer]);
            match outcome {
                SnapshotOutcome::Next { offset } => {
                    put_byte(out, 1);
                    put_u64s(out, [*offset]);
                }
                SnapshotOutcome::Installed { index } => {
                    put_byte(out, 2);
                    put_u64s(out, [index.0]);
                }
                SnapshotOutcome::Refused { reason } => {
                    put_byte(out, 3);
                    out.extend_from_slice(cut_message(reason).as_bytes());
                }
            }
        }
        Body::TransferNow => {}
        Body::Propose(Proposal { run, number, applied, requires_login, batches }) => {
            put_u64s(out, [*run, *number, applied.0]);
            out.extend_from_slice(&(batches.len() as u32).to_be_bytes());
            out.extend_from_slice(&[(*requires_login).into(), 0, 0, 0]);
            for batch in batches {
                put_payload(out, batch);
            }
        }
        Body::ProposeReply(reply) => {
            let ProposalReply { run, number, first, wait_for, pause_ms, decided, refusals } = reply;
            put_u64s(out, [*run, *number, first.0, wait_for.0]);
            put_u32s(out, [*pause_ms, *decided, refusals.len() as u32, 0]);
            for Refusal { batch, status, retry_after_ms, message } in refusals {
                let message = cut_message(message).as_bytes();
                put_u32s(out, [*batch, *status, *retry_after_ms, message.len() as u32]);
                put_padded(out, message, message.len());
            }
        }
    }
}

fn put_append(out: &mut Vec<u8>, append: &Append) {
    let Append { session, round, prev, entries, commit } = append;
    put_u64s(out, [*session, *round, prev.0.0, prev.1.0, commit.0]);
    put_u32s(out, [entries.len() as u32, 0]);
    for Entry { index, term, payload } in entries {
        put_u64s(out, [index.0, term.0]);
        put_payload(out, payload);
    }
}

fn put_payload(out: &mut Vec<u8>, payload: &[u8]) {
    put_u32s(out, [payload.len() as u32, 0]);
    put_padded(out, payload, payload.len());
}

fn put_snapshot(out: &mut Vec<u8>, crc: u32, meta: Option<&SnapshotMeta>, data: &[u8]) {
    let membership = meta.map(|meta| Membership::encode(&meta.membership.1)).unwrap_or_default();
    put_u32s(out, [crc, membership.len() as u32]);
    if let Some(meta) = meta {
        put_u64s(out, [meta.index.0, meta.term.0, meta.membership.0.0, meta.bytes]);
        put_u32s(out, [meta.body.len() as u32, 0]);
        put_padded(out, &membership, membership.len());
        put_padded(out, &meta.body, meta.body.len());
    }
    out.extend_from_slice(data);
}
