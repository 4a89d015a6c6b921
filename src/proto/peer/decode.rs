//! Bytes -> [`PeerFrame`]. Payloads and pieces are slices of the frame; nothing is copied but texts
//! and memberships.

use super::opcode::opcode_name;
use super::{
    APPEND_BYTES, ENTRY_BYTES, FLAG_BLANK, HELLO_BYTES, Lane, MAX_PEER_TEXT_BYTES,
    MAX_PROPOSED_BATCHES, MAX_REFUSALS, META_BYTES, PONG_BYTES, PROPOSE_BYTES, PROPOSE_REPLY_BYTES,
    PeerError, PeerFrame, PeerHello, PeerOpcode, PeerPong, PeerWelcome, REFUSAL_BYTES,
    SNAPSHOT_BYTES,
};
use crate::body::{BodyError, Reader, bad, padding};
use crate::error::MAX_ERROR_MESSAGE_BYTES;
use crate::frame::{FrameHeader, HEADER_BYTES, parse_header};
use crate::{CONNECTION_OPCODE, Opcode, REPLY_BIT, Response};
use beachdb_base::limits::{
    MAX_APPEND_ENTRIES, MAX_BATCH_BYTES, MAX_MEMBERSHIP_BYTES, MAX_SNAPSHOT_BODY_BYTES,
};
use beachdb_base::raft_message::{
    Append, AppendOutcome, AppendReply, Body, Entry, Proposal, ProposalReply, ReadId, Refusal,
    SnapshotChunk, SnapshotMeta, SnapshotOutcome, SnapshotReply,
};
use beachdb_base::{
    ClusterUid, LogIndex, Membership, MembershipError, NodeId, ReplicaId, Term, membership,
};
use bytes::{Buf, Bytes};
use std::sync::Arc;

/// Decodes one whole frame, which [`frame::decode`](crate::frame::decode) has found at the front of
/// the input and whose checksum it has checked. Slices `frame`: as long as a payload lives, so does
/// the frame's buffer.
pub fn decode(mut frame: Bytes) -> Result<PeerFrame, PeerError> {
    let found = frame.len();
    let Some(header) = frame.first_chunk::<HEADER_BYTES>().map(parse_header) else {
        return Err(PeerError::Frame { found, length: 0 });
    };
    if header.length as usize != found {
        return Err(PeerError::Frame { found, length: header.length });
    }
    // A slice would share the buffer, and so allocate a reference count.
    frame.advance(HEADER_BYTES);
    let body = frame;
    if header.opcode == CONNECTION_OPCODE | REPLY_BIT {
        return decode_refusal(&header, &body);
    }
    let Some((opcode, reply)) = PeerOpcode::of_frame(header.opcode) else {
        let opcode = header.opcode;
        return Err(match Opcode::from_u8(opcode & !REPLY_BIT) {
            Some(_) => PeerError::ClientFrame { opcode, name: opcode_name(opcode) },
            None => PeerError::UnknownOpcode { opcode },
        });
    };
    let name = opcode.frame_name(reply);
    check_header(name, &header, opcode.has_term())?;
    decode_body(opcode, reply, Term(header.request_id), &body).map_err(|fault| match fault {
        Fault::Body(source) => PeerError::Body { name, source },
        Fault::Membership(source) => PeerError::Membership { name, source },
    })
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
enum Fault {
    Body(#[from] BodyError),
    Membership(#[from] MembershipError),
}

/// Checks that the unused header fields are 0: the flags, the reserved word, and the term of a
/// frame without one.
pub(super) fn check_header(
    name: &'static str,
    header: &FrameHeader,
    has_term: bool,
) -> Result<(), PeerError> {
    let term = if has_term { 0 } else { header.request_id };
    for (field, offset, found) in [
        ("flags", 6, u64::from(header.flags)),
        ("term", 8, term),
        ("reserved", 16, u64::from(header.word)),
    ] {
        if found != 0 {
            return Err(PeerError::Header { name, field, offset, found });
        }
    }
    Ok(())
}

fn decode_refusal(header: &FrameHeader, body: &Bytes) -> Result<PeerFrame, PeerError> {
    let name = "refusal";
    check_header(name, &FrameHeader { word: 0, ..*header }, false)?;
    match Response::decode(header, body) {
        Ok(Response::Error(error)) => Ok(PeerFrame::Refused(error)),
        Ok(_) => Err(PeerError::UnknownOpcode { opcode: header.opcode }),
        Err(error) => Err(PeerError::Body { name, source: error.source }),
    }
}

fn decode_hello(r: &Reader<'_>) -> Result<PeerHello, Fault> {
    r.len_at_least(HELLO_BYTES, "at least 56")?;
    let [min_version, max_version, lane] = [0, 1, 2].map(|at: usize| r.body[at]);
    if min_version == 0 || max_version < min_version {
        let expected = "two bytes, the first at least 1 and at most the second";
        return Err(bad("versions", 0, expected, r.u16(0)).into());
    }
    let Some(lane) = Lane::from_u8(lane) else {
        return Err(bad("lane", 2, "1 (raft) or 2 (bulk)", lane).into());
    };
    let blank = flag(r, 3, "flags")?;
    let list = r.u32(4);
    if list != 0 && !blank {
        return Err(bad("list", 4, "0 when not blank", list).into());
    }
    let (replica, [cluster, peer_address, client_address, software]) = decode_who(r)?;
    Ok(PeerHello {
        min_version,
        max_version,
        lane,
        features: r.u64(8),
        replica,
        wanted: NodeId(r.u64(32)),
        blank,
        list,
        cluster_uid: ClusterUid(r.u64(40)),
        cluster,
        peer_address,
        client_address,
        software,
    })
}

fn decode_welcome(r: &Reader<'_>) -> Result<PeerWelcome, Fault> {
    r.len_at_least(HELLO_BYTES, "at least 56")?;
    let version = r.body[0];
    if version == 0 {
        return Err(bad("version", 0, "not 0", 0).into());
    }
    let blank = flag(r, 1, "flags")?;
    r.zero(2, 6, "reserved")?;
    let (replica, [cluster, peer_address, client_address, software]) = decode_who(r)?;
    Ok(PeerWelcome {
        version,
        features: r.u64(8),
        replica,
        blank,
        known: r.u64(32),
        cluster_uid: ClusterUid(r.u64(40)),
        cluster,
        peer_address,
        client_address,
        software,
    })
}

/// The rows that HELLO and its reply share: replica, and the four texts.
fn decode_who(r: &Reader<'_>) -> Result<(ReplicaId, [String; 4]), Fault> {
    let replica = ReplicaId { node: NodeId(r.u64(16)), incarnation: r.u64(24) };
    if replica.node == NodeId::ZERO {
        return Err(bad("node", 16, "not 0", 0).into());
    }
    r.len16(48, "cluster length", ..=MAX_PEER_TEXT_BYTES, "at most 255")?;
    r.len16(54, "software length", ..=MAX_PEER_TEXT_BYTES, "at most 255")?;
    r.len16(48, "cluster length", 1.., "not 0")?;
    let lens = [48, 50, 52, 54].map(|at| usize::from(r.u16(at)));
    r.len_is(HELLO_BYTES + lens.iter().sum::<usize>(), "56 and the four texts")?;
    let mut at = HELLO_BYTES;
    let mut texts = [const { String::new() }; 4];
    for (i, text) in texts.iter_mut().enumerate() {
        let bytes = &r.body[at..at + lens[i]];
        match i {
            0 => printable(at, bytes, "cluster", b'!')?,
            3 => printable(at, bytes, "software", b' ')?,
            _ => membership::check_address(replica.node, bytes)?,
        }
        // ASCII, as was just checked.
        *text = r.text(at, lens[i], "text")?.to_owned();
        at += lens[i];
    }
    Ok((replica, texts))
}

fn printable(at: usize, bytes: &[u8], field: &'static str, lowest: u8) -> Result<(), BodyError> {
    match bytes.iter().position(|b| !(lowest..=b'~').contains(b)) {
        None => Ok(()),
        Some(n) => Err(bad(field, at + n, "printable ASCII", bytes[n])),
    }
}

/// Bit 0 of a byte whose other bits are reserved.
fn flag(r: &Reader<'_>, at: usize, field: &'static str) -> Result<bool, BodyError> {
    match r.body[at] {
        0 => Ok(false),
        FLAG_BLANK => Ok(true),
        found => Err(bad(field, at, "0 or 1", found)),
    }
}

/// A row that is 0 or 1 in its first byte.
fn flag_row(r: &Reader<'_>, at: usize, field: &'static str) -> Result<bool, BodyError> {
    r.zero(at + 1, 7, "reserved")?;
    flag(r, at, field)
}

fn decode_body(
    opcode: PeerOpcode,
    reply: bool,
    term: Term,
    body: &Bytes,
) -> Result<PeerFrame, Fault> {
    let r = &Reader { body };
    let last = || (LogIndex(r.u64(0)), Term(r.u64(8)));
    let message = match opcode {
        PeerOpcode::Hello if reply => return decode_welcome(r).map(PeerFrame::Welcome),
        PeerOpcode::Hello => return decode_hello(r).map(PeerFrame::Hello),
        PeerOpcode::Ping if reply => return Ok(PeerFrame::Pong(decode_pong(r)?)),
        PeerOpcode::Ping => {
            r.len_is(0, "0")?;
            return Ok(PeerFrame::Ping);
        }
        PeerOpcode::Begin => {
            r.len_at_least(8, "at least 8")?;
            let cluster = ClusterUid(r.u64(0));
            return Ok(PeerFrame::Begin(cluster, Membership::decode(&body[8..])?));
        }
        PeerOpcode::Cluster => {
            r.len_is(8, "8")?;
            let cluster = ClusterUid(r.u64(0));
            if cluster.is_none() {
                return Err(bad("cluster uid", 0, "not 0", 0).into());
            }
            return Ok(PeerFrame::Cluster(cluster));
        }
        PeerOpcode::PreVote => {
            r.len_is(16, "16")?;
            Body::PreVote { last: last() }
        }
        PeerOpcode::Vote => {
            r.len_is(24, "24")?;
            Body::Vote { last: last(), transfer: flag_row(r, 16, "transfer")? }
        }
        PeerOpcode::PreVoteReply => {
            r.len_is(8, "8")?;
            Body::PreVoteReply { granted: flag_row(r, 0, "granted")? }
        }
        PeerOpcode::VoteReply => {
            r.len_is(8, "8")?;
            Body::VoteReply { granted: flag_row(r, 0, "granted")? }
        }
        PeerOpcode::Append => decode_append(r)?,
        PeerOpcode::AppendReply => decode_append_reply(r)?,
        PeerOpcode::ReadIndex => {
            r.len_is(8, "8")?;
            Body::ReadIndex { read: ReadId(r.u64(0)) }
        }
        PeerOpcode::ReadIndexReply => {
            r.len_is(24, "24")?;
            let index = flag_row(r, 8, "answered")?.then(|| LogIndex(r.u64(16)));
            if index.is_none() {
                r.zero(16, 8, "index of no answer")?;
            }
            Body::ReadIndexReply { read: ReadId(r.u64(0)), index }
        }
        PeerOpcode::Snapshot => decode_snapshot(r)?,
        PeerOpcode::SnapshotReply => decode_snapshot_reply(r)?,
        PeerOpcode::TransferNow => {
            r.len_is(0, "0")?;
            Body::TransferNow
        }
        PeerOpcode::Propose => decode_propose(r)?,
        PeerOpcode::ProposeReply => decode_propose_reply(r)?,
    };
    Ok(PeerFrame::Raft(term, message))
}

fn decode_pong(r: &Reader<'_>) -> Result<PeerPong, BodyError> {
    r.len_is(PONG_BYTES, "24")?;
    let blank = flag_row(r, 0, "blank")?;
    Ok(PeerPong { blank, known: r.u64(8), cluster_uid: ClusterUid(r.u64(16)) })
}

fn decode_append(r: &Reader<'_>) -> Result<Body, BodyError> {
    r.len_at_least(APPEND_BYTES, "at least 48")?;
    r.zero(44, 4, "reserved")?;
    // The count is checked against the bytes that are there before memory is reserved for it.
    let most = MAX_APPEND_ENTRIES.min((r.body.len() - APPEND_BYTES) / ENTRY_BYTES);
    let count = r.len32(40, "count", ..=most, "as many as the body holds, at most 65536")?;
    let mut entries = Vec::with_capacity(count);
    let mut at = APPEND_BYTES;
    for _ in 0..count {
        r.len_at_least(at + ENTRY_BYTES, "room for each entry")?;
        let index = LogIndex(r.u64(at));
        let term = Term(r.u64(at + 8));
        let (payload, next) = decode_payload(r, at + 16)?;
        entries.push(Entry { index, term, payload });
        at = next;
    }
    r.len_is(at, "the entries and nothing after them")?;
    Ok(Body::Append(Append {
        session: r.u64(0),
        round: r.u64(8),
        prev: (LogIndex(r.u64(16)), Term(r.u64(24))),
        commit: LogIndex(r.u64(32)),
        entries,
    }))
}

fn decode_propose(r: &Reader<'_>) -> Result<Body, BodyError> {
    r.len_at_least(PROPOSE_BYTES, "at least 32")?;
    let requires_login = flag(r, 28, "flags")?;
    r.zero(29, 3, "reserved")?;
    let most = MAX_PROPOSED_BATCHES.min((r.body.len() - PROPOSE_BYTES) / 8);
    let count = r.len32(24, "count", ..=most, "as many as the body holds, at most 4096")?;
    let mut batches = Vec::with_capacity(count);
    let mut at = PROPOSE_BYTES;
    for _ in 0..count {
        r.len_at_least(at + 8, "room for each batch")?;
        let (batch, next) = decode_payload(r, at)?;
        batches.push(batch);
        at = next;
    }
    r.len_is(at, "the batches and nothing after them")?;
    let run = r.u64(0);
    let number = r.u64(8);
    let applied = LogIndex(r.u64(16));
    Ok(Body::Propose(Proposal { run, number, applied, requires_login, batches }))
}

fn decode_propose_reply(r: &Reader<'_>) -> Result<Body, BodyError> {
    r.len_at_least(PROPOSE_REPLY_BYTES, "at least 48")?;
    let decided = r.u32(36);
    r.zero(44, 4, "reserved")?;
    let most = MAX_REFUSALS.min((r.body.len() - PROPOSE_REPLY_BYTES) / REFUSAL_BYTES);
    let count = r.len32(40, "count", ..=most, "as many as the body holds, at most 256")?;
    let mut refusals: Vec<Refusal> = Vec::with_capacity(count);
    let mut at = PROPOSE_REPLY_BYTES;
    for _ in 0..count {
        r.len_at_least(at + REFUSAL_BYTES, "room for each refusal")?;
        let [batch, status, retry_after_ms] = [0, 4, 8].map(|field| r.u32(at + field));
        if batch >= decided || refusals.last().is_some_and(|last| last.batch >= batch) {
            return Err(bad("batch", at, "ascending, and one of the decided", batch));
        }
        if status == 0 {
            return Err(bad("status", at + 4, "not 0", 0));
        }
        let len = r.len32(at + 12, "message length", ..=MAX_ERROR_MESSAGE_BYTES, "at most 1024")?;
        let (_, next) = padded(r, at + REFUSAL_BYTES, len, "room for each message")?;
        let message = r.text(at + REFUSAL_BYTES, len, "message")?.to_owned();
        refusals.push(Refusal { batch, status, retry_after_ms, message });
        at = next;
    }
    r.len_is(at, "the refusals and nothing after them")?;
    Ok(Body::ProposeReply(ProposalReply {
        run: r.u64(0),
        number: r.u64(8),
        first: LogIndex(r.u64(16)),
        wait_for: LogIndex(r.u64(24)),
        pause_ms: r.u32(32),
        decided,
        refusals,
    }))
}

/// The payload after the row with its length at `at`, and where the next field begins.
fn decode_payload(r: &Reader<'_>, at: usize) -> Result<(Bytes, usize), BodyError> {
    r.zero(at + 4, 4, "reserved")?;
    let len = r.len32(at, "payload length", ..=MAX_BATCH_BYTES, "at most 12582912")?;
    padded(r, at + 8, len, "room for each payload")
}

/// `len` bytes at `at` and their padding; where the next field begins.
fn padded(
    r: &Reader<'_>,
    at: usize,
    len: usize,
    expected: &'static str,
) -> Result<(Bytes, usize), BodyError> {
    let end = at + len;
    let next = end + padding(len);
    r.len_at_least(next, expected)?;
    r.zero(end, padding(len), "padding")?;
    Ok((r.body.slice(at..end), next))
}

fn decode_append_reply(r: &Reader<'_>) -> Result<Body, BodyError> {
    r.len_at_least(32, "at least 32")?;
    r.zero(18, 6, "reserved")?;
    let outcome = match r.body[16] {
        1 => {
            r.len_is(32, "32 when accepted")?;
            AppendOutcome::Accepted { matched: LogIndex(r.u64(24)) }
        }
        2 => {
            r.len_is(48, "48 when rejected")?;
            // No entry has term 0, so it means that the log ends before `prev`.
            let term = Some(Term(r.u64(32))).filter(|term| *term != Term::ZERO);
            let conflict = (term, LogIndex(r.u64(40)));
            AppendOutcome::Rejected { prev: LogIndex(r.u64(24)), conflict }
        }
        other => return Err(bad("answer", 16, "1 (accepted) or 2 (rejected)", other)),
    };
    Ok(Body::AppendReply(AppendReply {
        session: r.u64(0),
        round: r.u64(8),
        pressure: r.body[17],
        outcome,
    }))
}

fn decode_snapshot(r: &Reader<'_>) -> Result<Body, Fault> {
    r.len_at_least(SNAPSHOT_BYTES, "at least 32")?;
    let membership_len =
        r.len32(28, "membership length", ..=MAX_MEMBERSHIP_BYTES, "that of at most 32 members")?;
    let (meta, at) = match membership_len {
        0 => (None, SNAPSHOT_BYTES),
        len => decode_meta(r, len).map(|(meta, at)| (Some(Arc::new(meta)), at))?,
    };
    Ok(Body::Snapshot(SnapshotChunk {
        session: r.u64(0),
        transfer: r.u64(8),
        meta,
        offset: r.u64(16),
        data: r.body.slice(at..),
        crc: r.u32(24),
    }))
}

fn decode_meta(r: &Reader<'_>, membership_len: usize) -> Result<(SnapshotMeta, usize), Fault> {
    let at = SNAPSHOT_BYTES;
    r.len_at_least(at + META_BYTES, "room for a description")?;
    r.zero(at + 36, 4, "reserved")?;
    let body_len =
        r.len32(at + 32, "description length", ..=MAX_SNAPSHOT_BODY_BYTES, "at most 8388608")?;
    let (membership, next) = padded(r, at + META_BYTES, membership_len, "room for the membership")?;
    let (body, next) = padded(r, next, body_len, "room for the description")?;
    let meta = SnapshotMeta {
        index: LogIndex(r.u64(at)),
        term: Term(r.u64(at + 8)),
        membership: (LogIndex(r.u64(at + 16)), Membership::decode(&membership)?),
        bytes: r.u64(at + 24),
        body,
    };
    Ok((meta, next))
}

fn decode_snapshot_reply(r: &Reader<'_>) -> Result<Body, BodyError> {
    r.len_at_least(24, "at least 24")?;
    r.zero(17, 7, "reserved")?;
    let kind = r.body[16];
    if matches!(kind, 1 | 2) {
        r.len_is(32, "32 unless refused")?;
    }
    let outcome = match kind {
        1 => SnapshotOutcome::Next { offset: r.u64(24) },
        2 => SnapshotOutcome::Installed { index: LogIndex(r.u64(24)) },
        3 => {
            let len = r.body.len() - 24;
            if len > MAX_ERROR_MESSAGE_BYTES {
                return Err(bad("reason length", 24, "at most 1024", len));
            }
            SnapshotOutcome::Refused { reason: r.text(24, len, "reason")?.to_owned() }
        }
        other => {
            let expected = "1 (next), 2 (installed), or 3 (refused)";
            return Err(bad("answer", 16, expected, other));
        }
    };
    Ok(Body::SnapshotReply(SnapshotReply { session: r.u64(0), transfer: r.u64(8), outcome }))
}
