//! [`Inbox`]: turns the bytes of a connection into replies.

use super::attempt::WireError;
use beachdb_base::change::ChangeKind;
use beachdb_base::txn::{OpResult, TxnResult};
use beachdb_proto::frame::{self, CrcPolicy, Decoded, FrameHeader};
use beachdb_proto::{CONNECTION_OPCODE, REPLY_BIT, Response};
use bytes::{Buf, Bytes, BytesMut};
use std::io;

const READ_CHUNK: usize = 16 << 10;
/// The most bytes of a large frame that one read takes. The buffer for a read is zeroed first.
const LARGE_READ_CHUNK: usize = 256 << 10;

/// The received bytes that no reply has used yet.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    input: BytesMut,
    /// The length of the incomplete frame, as far as it is known.
    need: usize,
}

impl Inbox {
    pub fn is_empty(&self) -> bool {
        self.input.is_empty()
    }

    /// Whether [`Inbox::take_reply`] needs no further bytes.
    pub fn has_frame(&self) -> bool {
        !matches!(frame::decode(&self.input, CrcPolicy::Required), Ok(Decoded::Incomplete { .. }))
    }

    /// The next reply, and the id of the request that it answers.
    pub fn take_reply(&mut self) -> Result<Option<(u64, Response)>, WireError> {
        match frame::decode(&self.input, CrcPolicy::Required) {
            Err(e) => Err(WireError::Protocol(e.to_string())),
            Ok(Decoded::Frame { header, consumed, .. }) => {
                let body = self.take_body(consumed);
                Ok(Some((header.request_id, decode_reply(&header, &body)?)))
            }
            Ok(Decoded::Incomplete { need }) => {
                self.need = need;
                Ok(None)
            }
        }
    }

    /// Appends the bytes of one `read`. The end of the stream is an error.
    pub fn fill(&mut self, read: impl FnOnce(&mut [u8]) -> io::Result<usize>) -> io::Result<()> {
        let old = self.input.len();
        let missing = self.need.saturating_sub(old);
        self.input.reserve(missing);
        self.input.resize(old + missing.clamp(READ_CHUNK, LARGE_READ_CHUNK), 0);
        let got = read(&mut self.input[old..]);
        self.input.truncate(old + *got.as_ref().unwrap_or(&0));

        let place = if old == 0 { "" } else { " in the middle of a frame" };
        match got? {
            0 => Err(io::Error::other(format!("the server closed the connection{place}"))),
            _ => Ok(()),
        }
    }

    /// Removes a frame of `bytes` bytes from the buffer, and returns its body. The body gets its
    /// own allocation, so a value that the caller keeps does not pin other frames, and the buffer
    /// stays small.
    fn take_body(&mut self, bytes: usize) -> Bytes {
        if bytes < READ_CHUNK {
            let body = Bytes::copy_from_slice(&self.input[frame::HEADER_BYTES..bytes]);
            self.input.advance(bytes);
            return body;
        }
        let mut frame = std::mem::take(&mut self.input);
        self.input.extend_from_slice(&frame[bytes..]);
        frame.truncate(bytes);
        frame.advance(frame::HEADER_BYTES);
        frame.freeze()
    }
}

/// Decodes a reply; an error about the connection is [`WireError::Closed`].
fn decode_reply(header: &FrameHeader, body: &Bytes) -> Result<Response, WireError> {
    let response =
        Response::decode(header, body).map_err(|e| WireError::Protocol(e.to_string()))?;
    match response {
        Response::Error(reply) if header.opcode == CONNECTION_OPCODE | REPLY_BIT => {
            Err(WireError::Closed(reply, header.request_id))
        }
        mut other => {
            separate(&mut other, body.len());
            Ok(other)
        }
    }
}

/// Copies the small parts out of a reply of `bytes` bytes, so that keeping one value does not pin
/// the whole page.
fn separate(response: &mut Response, bytes: usize) {
    let own = |part: &mut Bytes| {
        if part.len() <= bytes / 4 {
            *part = Bytes::copy_from_slice(part);
        }
    };
    match response {
        Response::Scan(page) => {
            for entry in &mut page.entries {
                own(&mut entry.key);
                own(&mut entry.value);
            }
        }
        Response::Values(reply) => {
            for (_, value) in reply.values.iter_mut().flatten() {
                own(value);
            }
        }
        Response::Txn(result) => separate_result(result, &own),
        Response::Changes { changes, .. } => {
            for change in &mut changes.changes {
                own(&mut change.key);
                match &mut change.kind {
                    ChangeKind::Put { value: bytes, .. }
                    | ChangeKind::DeleteRange { end: bytes } => own(bytes),
                    ChangeKind::Delete => {}
                }
            }
        }
        Response::Stale { answer, .. } | Response::Detailed { answer, .. } => {
            separate(answer, bytes)
        }
        _ => {}
    }
}

fn separate_result(result: &mut TxnResult, own: &impl Fn(&mut Bytes)) {
    for op in &mut result.ops {
        match op {
            OpResult::Read { entries, .. } => {
                for entry in entries {
                    own(&mut entry.key);
                    own(&mut entry.value);
                }
            }
            OpResult::Txn(inner) => separate_result(inner, own),
            OpResult::Put | OpResult::Deleted { .. } => {}
        }
    }
}
