//! The bodies of WATCH: which changes a client wants, and the changes.
//!
//! Their fields: `layout/client.rs`. The changes themselves: [`beachdb_base::change`].

use super::Request;
use super::body::{BodyError, MAX_BOUND_BYTES, Reader, RequestReader, bad, put_u32s, put_u64s};
use beachdb_base::SequenceNumber;
use beachdb_base::change::{self, Changes};

const REQUEST_FIXED_BYTES: usize = 24;
const REPLY_FIXED_BYTES: usize = 24;

pub(super) fn decode_request<'a>(r: &RequestReader<'a>) -> Result<Request<'a>, BodyError> {
    r.len_at_least(REQUEST_FIXED_BYTES, "at least 24")?;
    let from = r.snapshot("from")?;
    r.len16(16, "reserved", 0..=0, "0")?;
    r.len16(22, "reserved", 0..=0, "0")?;
    let start_len = r.len16(18, "start length", ..=MAX_BOUND_BYTES, "at most 8193")?;
    let end_len = r.len16(20, "end length", ..=MAX_BOUND_BYTES, "at most 8193")?;
    let keys = &r.body[REQUEST_FIXED_BYTES..];
    if keys.len() != start_len + end_len {
        return Err(bad("key bytes", 24, "the two lengths added", keys.len()));
    }
    let (start, end) = keys.split_at(start_len);
    if !end.is_empty() && end <= start {
        return Err(bad("end", REQUEST_FIXED_BYTES + start_len, "a key after the start", end_len));
    }
    Ok(Request::Watch { from, wait_ms: r.u32(8), max_bytes: r.u32(12), start, end })
}

pub(super) fn encode_reply(out: &mut Vec<u8>, floor: SequenceNumber, found: &Changes) {
    put_u64s(out, [found.through.0, floor.0]);
    put_u32s(out, [found.changes.len() as u32, 0]);
    change::encode(&found.changes, out);
}

/// Returns the floor of the history, and the changes.
pub(super) fn decode_reply(r: &Reader<'_>) -> Result<(SequenceNumber, Changes), BodyError> {
    r.len_at_least(REPLY_FIXED_BYTES, "at least 24")?;
    let through = r.seq(0, "through")?;
    let floor = r.seq(8, "floor")?;
    r.zero(20, 4, "reserved")?;
    let changes = change::decode(&r.body.slice(REPLY_FIXED_BYTES..))
        .map_err(|e| bad("change", REPLY_FIXED_BYTES + e.offset, "a valid one", 0))?;
    if r.u32(16) as usize != changes.len() {
        return Err(bad("count", 16, "that of the changes in the body", r.u32(16)));
    }
    if let Some(last) = changes.last().filter(|last| last.seq > through) {
        return Err(bad("through", 0, "at least that of the last change", last.seq.0));
    }
    Ok((floor, Changes { changes, through }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ErrorCode, Opcode};

    fn request(from: u64, start: &[u8], end: &[u8]) -> Vec<u8> {
        let mut frame = Vec::new();
        let from = SequenceNumber(from);
        Request::Watch { from, wait_ms: 1, max_bytes: 2, start, end }
            .encode(&mut frame, 1, 0)
            .unwrap();
        frame.split_off(crate::frame::HEADER_BYTES)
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
