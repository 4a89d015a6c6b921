//! Frames, requests, replies, and batches as JSON.

use super::{Rows, read_body};
use crate::REPLY_BIT;
use crate::error::{ErrorCode, ErrorReply};
use crate::frame::{
    self, CrcPolicy, Decoded, FLAG_EXPLAIN, FLAG_NO_CRC, FLAG_STALE, FrameHeader, HEADER_BYTES,
};
use crate::peer::{self, PeerFrame, PeerOpcode};
use crate::request::Request;
use crate::response::Response;
use crate::text::escaped;
use crate::text::txn::to_text;
use beachdb_base::access::{AccessEntry, Secret};
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::conditions::{Condition, Expect};
use beachdb_base::lease::LeaseChange;
use beachdb_base::region::KeysChange;
use beachdb_base::txn::Txn;
use beachdb_base::{Member, Membership};
use bytes::Bytes;
use serde_json::{Value, json};

/// A membership as JSON: `[{"node", "incarnation", "role", "peer_address", "client_address"}]`.
#[must_use]
pub fn membership_json(membership: &Membership) -> Value {
    let member = |m: &Member| {
        json!({
            "node": m.replica.node.0, "incarnation": format!("{:016x}", m.replica.incarnation),
            "role": m.role.name(), "peer_address": m.peer_address, "client_address": m.client_address,
        })
    };
    membership.members().map(member).collect()
}

/// A batch as JSON: `{"client_id", "client_sequence", "acked_below", "conditions"?: [{"key",
/// "expect", "seq"?}], "ops": [{"op", "key", "value"?}]}`, a range delete with "start" and "end", a
/// transaction as the text "txn"; bytes as escaped text.
#[must_use]
pub fn batch_json(batch: &BatchRef<'_>) -> Value {
    let ops: Vec<Value> = batch
        .ops()
        .map(|op| match op {
            Op::Put { key, value } => {
                json!({"op": "put", "key": escaped(key), "value": escaped(value)})
            }
            Op::Delete { key } => json!({"op": "delete", "key": escaped(key)}),
            Op::DeleteRange { start, end } => {
                json!({"op": "delete_range", "start": escaped(start), "end": escaped(end)})
            }
            Op::Txn(encoded) => match Txn::decode(encoded) {
                Ok(txn) => json!({"op": "txn", "txn": to_text(&txn)}),
                Err(error) => json!({"op": "txn", "error": error.to_string()}),
            },
            Op::NoOp if let Some(mark) = batch.time_mark() => {
                json!({"op": "no_op", "time_mark": mark})
            }
            Op::NoOp => json!({"op": "no_op"}),
            Op::Register => json!({"op": "register"}),
            Op::Membership(encoded) => match Membership::decode(encoded) {
                Ok(membership) => {
                    json!({"op": "membership", "members": membership_json(&membership)})
                }
                Err(error) => json!({"op": "membership", "error": error.to_string()}),
            },
            Op::Access(change) => json!({"op": "access", "change": access_text(change)}),
            Op::Floor(floor) => json!({"op": "floor", "seq": floor.0}),
            Op::Lease(encoded) => json!({"op": "lease", "change": lease_text(encoded)}),
            Op::Keys(encoded) => json!({"op": "keys", "change": keys_text(encoded)}),
        })
        .collect();
    let mut out = json!({
        "client_id": batch.client_id(), "client_sequence": batch.client_sequence(),
        "acked_below": batch.acked_below(), "ops": ops,
    });
    if batch.has_conditions() {
        out["conditions"] = conditions_json(batch);
    }
    out
}

/// A change of regions in words.
#[must_use]
pub fn keys_text(encoded: &[u8]) -> String {
    KeysChange::decode(encoded).map_or_else(|error| error.to_string(), |change| change.to_string())
}

/// Describes an access change, without secrets.
#[must_use]
pub fn access_text(Secret(change): Secret<'_>) -> String {
    match AccessEntry::decode(change) {
        Ok(change) => change.to_string(),
        Err(error) => format!("not a change of users: {error}"),
    }
}

/// A change of leases in words.
#[must_use]
pub fn lease_text(encoded: &[u8]) -> String {
    match LeaseChange::decode(encoded) {
        Ok(change) => change.to_string(),
        Err(error) => format!("not a change of leases: {error}"),
    }
}

/// The conditions of a batch as JSON: `[{"key", "expect": "absent" | "exists" | "seq", "seq"?}]`.
#[must_use]
pub fn conditions_json(batch: &BatchRef<'_>) -> Value {
    let condition = |Condition { key, expect }: Condition<'_>| match expect {
        Expect::Absent => json!({"key": escaped(key), "expect": "absent"}),
        Expect::Exists => json!({"key": escaped(key), "expect": "exists"}),
        Expect::Seq(seq) => json!({"key": escaped(key), "expect": "seq", "seq": seq.0}),
    };
    batch.conditions().map(condition).collect()
}

/// A body as JSON; `kind` is the name of its layout, bytes are escaped text.
fn body_json(bytes: &[u8], header: &FrameHeader, error: Option<&ErrorReply>) -> Value {
    let mut rows = Rows::new(bytes, false);
    rows.at = HEADER_BYTES;
    let (kind, mut out) = read_body(&mut rows, header, true);
    let is_missing = kind == "VALUE" && !out.contains_key("seq");
    out.insert("kind".to_owned(), if is_missing { "NOT_FOUND" } else { kind }.into());
    if let Some(error) = error {
        out.insert("code".to_owned(), error.code.name().into());
        // A status that this version does not know is in the message.
        out.insert("message".to_owned(), error.message.as_str().into());
    }
    out.into()
}

/// A frame as JSON: header fields and `request`, `reply`, or `peer`. An error is the code's name
/// and the message.
pub fn frame_json(bytes: &[u8], crc: CrcPolicy) -> Result<Value, (ErrorCode, String)> {
    let (header, body) = whole_frame(bytes, crc)?;
    if PeerOpcode::of_frame(header.opcode).is_some() {
        return peer_frame_json(bytes);
    }
    let mut out = json!({
        "length": header.length, "version": header.version, "opcode": header.opcode,
        "no_crc": header.flags & FLAG_NO_CRC != 0, "request_id": header.request_id,
    });
    if header.flags & FLAG_STALE != 0 {
        out["stale"] = true.into();
    }
    if header.flags & frame::FLAG_DETAILS != 0 {
        out["with_details"] = true.into();
    }
    if header.flags & FLAG_EXPLAIN != 0 {
        out["explain"] = true.into();
    }
    if header.opcode & REPLY_BIT == 0 {
        Request::decode_frame(&header, body).map_err(|e| (e.code(), e.to_string()))?;
        out["deadline_ms"] = header.word.into();
        out["request"] = body_json(bytes, &header, None);
    } else {
        let reply = Response::decode(&header, &Bytes::copy_from_slice(body))
            .map_err(|e| (ErrorCode::BadFrame, e.to_string()))?;
        out["status"] = header.word.into();
        let error = if let Response::Error(error) = &reply { Some(error) } else { None };
        out["reply"] = body_json(bytes, &header, error);
    }
    Ok(out)
}

/// A frame between nodes as JSON: header fields and `peer`, its body. Judges it as the peer port
/// does. An error is the code's name and the message.
pub fn peer_frame_json(bytes: &[u8]) -> Result<Value, (ErrorCode, String)> {
    let (header, _) = whole_frame(bytes, CrcPolicy::Required)?;
    let frame = peer::decode(Bytes::copy_from_slice(bytes))
        .map_err(|error| (error.code(), error.to_string()))?;
    let error = if let PeerFrame::Refused(error) = &frame { Some(error) } else { None };
    let mut out = json!({
        "length": header.length, "version": header.version, "opcode": header.opcode,
        "peer": body_json(bytes, &header, error),
    });
    if let PeerFrame::Raft(term, _) = frame {
        out["term"] = term.0.into();
    }
    Ok(out)
}

/// The one frame that `bytes` are: its header and body.
fn whole_frame(bytes: &[u8], crc: CrcPolicy) -> Result<(FrameHeader, &[u8]), (ErrorCode, String)> {
    match frame::decode(bytes, crc) {
        Ok(Decoded::Frame { header, body, consumed }) if consumed == bytes.len() => {
            Ok((header, body))
        }
        Ok(Decoded::Frame { consumed, .. }) => {
            let extra = bytes.len() - consumed;
            Err((ErrorCode::BadFrame, format!("{extra} bytes after the end of the frame")))
        }
        Ok(Decoded::Incomplete { need }) => {
            let have = bytes.len();
            Err((ErrorCode::BadFrame, format!("{need} bytes needed, but only {have} are present")))
        }
        Err(e) => Err((e.code(), e.to_string())),
    }
}
