//! The bodies of WATCH: which changes a client wants, and the changes.
//!
//! Their fields: `layout/client.rs`. The changes themselves: [`beachdb_base::change`].

use super::body::{BodyError, Fault, MAX_BOUND_BYTES, Reader, put_u64s};
use beachdb_base::SequenceNumber;
use beachdb_base::change::{self, Changes};
use byteorder::{BigEndian, ByteOrder};

const REQUEST_FIXED_BYTES: usize = 24;
const REPLY_FIXED_BYTES: usize = 24;

/// The fields of [`Request::Watch`](crate::Request::Watch), in order.
pub(super) type Fields<'a> = (SequenceNumber, u32, u32, &'a [u8], &'a [u8]);

pub(super) fn encode_request(out: &mut Vec<u8>, fields: Fields<'_>) {
    let (from, wait_ms, max_bytes, start, end) = fields;
    put_u64s(out, [from.0]);
    out.extend_from_slice(&wait_ms.to_be_bytes());
    out.extend_from_slice(&max_bytes.to_be_bytes());
    for word in [0, start.len() as u16, end.len() as u16, 0] {
        out.extend_from_slice(&word.to_be_bytes());
    }
    out.extend_from_slice(start);
    out.extend_from_slice(end);
}

pub(super) fn decode_request(body: &[u8]) -> Result<Fields<'_>, Fault> {
    let Some((fixed, keys)) = body.split_first_chunk::<REQUEST_FIXED_BYTES>() else {
        return Err(("body length", 0, "at least 24", body.len()));
    };
    let from = BigEndian::read_u64(&fixed[0..8]);
    if from > SequenceNumber::MAX.0 {
        return Err(("from", 0, "a sequence number below 2^56, or 0", from as usize));
    }
    let word = |at: usize| usize::from(BigEndian::read_u16(&fixed[at..at + 2]));
    for at in [16, 22] {
        if word(at) != 0 {
            return Err(("reserved", at, "0", word(at)));
        }
    }
    let start_len = word(18);
    let end_len = word(20);
    for (field, at, len) in [("start length", 18, start_len), ("end length", 20, end_len)] {
        if len > MAX_BOUND_BYTES {
            return Err((field, at, "at most 8193", len));
        }
    }
    if keys.len() != start_len + end_len {
        return Err(("key bytes", 24, "the two lengths added", keys.len()));
    }
    let (start, end) = keys.split_at(start_len);
    if !end.is_empty() && end <= start {
        return Err(("end", REQUEST_FIXED_BYTES + start_len, "a key after the start", end_len));
    }
    let wait_ms = BigEndian::read_u32(&fixed[8..12]);
    let max_bytes = BigEndian::read_u32(&fixed[12..16]);
    Ok((SequenceNumber(from), wait_ms, max_bytes, start, end))
}

pub(super) fn encode_reply(out: &mut Vec<u8>, floor: SequenceNumber, found: &Changes) {
    put_u64s(out, [found.through.0, floor.0]);
    out.extend_from_slice(&(found.changes.len() as u32).to_be_bytes());
    out.extend_from_slice(&[0; 4]);
    change::encode(&found.changes, out);
}

/// Returns the floor of the history, and the changes.
pub(super) fn decode_reply(r: &Reader<'_>) -> Result<(SequenceNumber, Changes), BodyError> {
    r.len_at_least(REPLY_FIXED_BYTES, "at least 24")?;
    let through = r.seq(0, "through")?;
    let floor = r.seq(8, "floor")?;
    r.zero(20, 4, "reserved")?;
    let changes = change::decode(&r.body.slice(REPLY_FIXED_BYTES..))
        .map_err(|e| r.bad("change", REPLY_FIXED_BYTES + e.offset, "a valid one", 0))?;
    if r.u32(16) as usize != changes.len() {
        return Err(r.bad("count", 16, "that of the changes in the body", r.u32(16).into()));
    }
    if let Some(last) = changes.last().filter(|last| last.seq > through) {
        return Err(r.bad("through", 0, "at least that of the last change", last.seq.0));
    }
    Ok((floor, Changes { changes, through }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ErrorCode, Opcode, Request};

    fn request(from: u64, start: &[u8], end: &[u8]) -> Vec<u8> {
        let mut body = Vec::new();
        encode_request(&mut body, (SequenceNumber(from), 1, 2, start, end));
        body
    }

    #[test]
    fn bad_watch_names_the_field() {
        let mut reserved = request(1, b"a", b"");
        reserved[17] = 1;
        for (body, field) in [
            (request(1 << 56, b"", b""), "from"),
            (request(1, &[b'k'; MAX_BOUND_BYTES + 1], b""), "start length"),
            (request(1, b"b", b"a"), "end"),
            (request(1, b"a", b"a"), "end"),
            (request(1, b"a", b"")[..24].to_vec(), "key bytes"),
            (reserved, "reserved"),
            (vec![0; 23], "body length"),
        ] {
            let error = Request::decode(Opcode::Watch.byte(), &body).unwrap_err();
            assert_eq!(error.code(), ErrorCode::BadRequest);
            assert!(error.to_string().starts_with(&format!("WATCH: {field} at ")), "{error}");
        }
    }
}
