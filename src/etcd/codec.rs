//! [`Codec`]: the two forms of a body.
//!
//! ```text
//! gRPC   each message:           00 = not compressed (1) | length (4) | protobuf
//! JSON   requests:               one object after the other
//!        a stream of responses:  {"result":…} and a newline for each
//! ```

mod body;
mod rope;

pub(crate) use body::{Body, Outgoing, PagedList, Pages, Sender, list_bytes, split_list};
pub use rope::Rope;

use crate::json::Json;
use crate::messages::Message;
use crate::{Code, Status};
use beachdb_base::limits::MAX_BATCH_OPS;
use bytes::{Buf, BufMut, Bytes, BytesMut};

const PREFIX_BYTES: usize = 5;
/// The text before and after each response of a JSON stream.
const IN_STREAM: (&str, &str) = ("{\"result\":", "}\n");
/// The maximum number of JSON values in a transaction, regardless of `--max-txn-ops`.
const MAX_TXN_VALUES: usize = 200_000;
/// The same for any other message.
const MAX_VALUES: usize = 16 << 10;

/// The encoding of a call's requests and responses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Codec {
    /// Protobuf messages with a length before each.
    Grpc,
    /// JSON objects.
    Json,
}

/// The limits of a message. They are checked before it is decoded, because two bytes can encode an
/// operation that takes hundreds of bytes in memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MessageLimits {
    /// In JSON, a message may have a third more, because of base64.
    pub bytes: usize,
    /// The length of each list of a transaction.
    pub list_items: usize,
    /// Only a transaction has lists of messages.
    pub is_txn: bool,
}

/// The bytes of a request's body that have arrived and are not decoded yet.
#[derive(Debug, Default)]
pub(crate) struct Input {
    bytes: BytesMut,
    /// The progress of the search for the end of the first JSON message. No byte is scanned twice.
    scan: JsonScan,
}

#[derive(Debug, Default)]
struct JsonScan {
    at: usize,
    depth: usize,
    values: usize,
    in_string: bool,
    is_escaped: bool,
}

impl Input {
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// The buffer grows as bytes arrive, and never beyond the end of an incomplete gRPC message.
    pub fn extend(&mut self, data: &[u8]) {
        let len = self.bytes.len() + data.len();
        if len > self.bytes.capacity()
            && let Some(&[0, a, b, c, d]) = self.bytes.first_chunk()
            && let end = PREFIX_BYTES + u32::from_be_bytes([a, b, c, d]) as usize
            && (len..2 * len).contains(&end)
        {
            let mut whole = BytesMut::with_capacity(end);
            whole.extend_from_slice(&self.bytes);
            self.bytes = whole;
        }
        self.bytes.extend_from_slice(data);
    }

    /// Whether more than white space is left.
    pub fn has_rest(&self) -> bool {
        !self.bytes.trim_ascii().is_empty()
    }

    /// Takes the next message if all of it has arrived, and returns it with its length.
    pub fn next<M: Message>(
        &mut self,
        codec: Codec,
        limits: MessageLimits,
    ) -> Result<Option<(M, usize)>, Status> {
        let encoded = match codec {
            Codec::Grpc => self.next_grpc(limits)?,
            Codec::Json => self.next_json(limits)?,
        };
        if self.bytes.is_empty() {
            // A stream may live for long, and must not keep the memory of a large message.
            self.bytes = BytesMut::new();
        }
        let Some(encoded) = encoded else { return Ok(None) };
        let len = encoded.len();
        Ok(Some((codec.decode(encoded).map_err(bad_request)?, len)))
    }

    fn next_grpc(&mut self, limits: MessageLimits) -> Result<Option<Bytes>, Status> {
        let Some(&[compressed, a, b, c, d]) = self.bytes.first_chunk() else { return Ok(None) };
        let len = u32::from_be_bytes([a, b, c, d]) as usize;
        if compressed != 0 {
            return Err(Status::own(Code::Unimplemented, "compressed messages are not supported"));
        }
        if len > limits.bytes {
            return Err(Status::TOO_LARGE);
        }
        if self.bytes.len() < PREFIX_BYTES + len {
            return Ok(None);
        }
        self.bytes.advance(PREFIX_BYTES);
        let message = self.bytes.split_to(len).freeze();
        // An item of a list has at least two bytes.
        if limits.is_txn && len > 2 * limits.list_items {
            let malformed = || bad_request("the transaction is not valid protobuf");
            let mut size = TxnSize::default();
            size.add(&message, 0).ok_or_else(malformed)?;
            if size.longest() > limits.list_items || size.items > MAX_BATCH_OPS {
                return Err(Status::TOO_MANY_OPS);
            }
        }
        Ok(Some(message))
    }

    fn next_json(&mut self, limits: MessageLimits) -> Result<Option<Bytes>, Status> {
        let max_values = if limits.is_txn { MAX_TXN_VALUES } else { MAX_VALUES };
        let scan = &mut self.scan;
        while let Some(&byte) = self.bytes.get(scan.at) {
            scan.at += 1;
            match byte {
                _ if std::mem::take(&mut scan.is_escaped) => {}
                b'\\' if scan.in_string => scan.is_escaped = true,
                b'"' => scan.in_string = !scan.in_string,
                _ if scan.in_string => {}
                b',' => scan.values += 1,
                b'{' | b'[' => {
                    scan.depth += 1;
                    scan.values += 1;
                }
                b'}' | b']' if scan.depth > 1 => scan.depth -= 1,
                b'}' | b']' => {
                    return Ok(Some(self.bytes.split_to(std::mem::take(scan).at).freeze()));
                }
                _ => {}
            }
            if scan.values > max_values && limits.is_txn {
                return Err(Status::TOO_MANY_OPS);
            }
            if scan.values > max_values || scan.at > limits.bytes / 3 * 4 {
                return Err(Status::TOO_LARGE);
            }
        }
        Ok(None)
    }
}

fn bad_request(why: impl std::fmt::Display) -> Status {
    Status::own(Code::InvalidArgument, format!("bad request: {why}"))
}

/// The lengths of the lists of an encoded transaction.
#[derive(Debug, Default)]
struct TxnSize {
    /// The compares, and the operations of each branch.
    lists: [usize; 3],
    /// The greatest [`TxnSize::longest`] of a nested transaction.
    nested: usize,
    /// All compares and operations, nested ones included.
    items: usize,
}

impl TxnSize {
    /// The number that etcd limits: the longest list, plus the same for a nested transaction.
    fn longest(&self) -> usize {
        self.lists.into_iter().max().unwrap_or_default() + self.nested
    }

    /// Counts the fields of a transaction. Returns `None` if it is malformed. prost would notice
    /// that a list overruns its parent only after it has decoded the list.
    fn add(&mut self, txn: &[u8], depth: usize) -> Option<()> {
        /// prost refuses deeper transactions.
        const MAX_DEPTH: usize = 50;
        const REQUEST_TXN: u32 = 4;
        if depth > MAX_DEPTH {
            return None;
        }
        for_each_message(txn, |tag, item| {
            let Some(list) = self.lists.get_mut(tag as usize - 1) else { return Some(()) };
            *list += 1;
            let mut nested = Self::default();
            if tag > 1 {
                for_each_message(item, |tag, field| match tag {
                    REQUEST_TXN => nested.add(field, depth + 1),
                    _ => Some(()),
                })?;
            }
            self.nested = self.nested.max(nested.longest());
            self.items += 1 + nested.items;
            Some(())
        })
    }
}

/// Visits the number and the content of each field that has a length.
fn for_each_message(
    mut bytes: &[u8],
    mut visit: impl FnMut(u32, &[u8]) -> Option<()>,
) -> Option<()> {
    use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
    while !bytes.is_empty() {
        let (tag, wire_type) = decode_key(&mut bytes).ok()?;
        let mut field = bytes;
        skip_field(wire_type, tag, &mut bytes, DecodeContext::default()).ok()?;
        if wire_type == WireType::LengthDelimited {
            decode_varint(&mut field).ok()?;
            visit(tag, &field[..field.len() - bytes.len()])?;
        }
    }
    Some(())
}

impl Codec {
    fn decode<M: Message>(self, encoded: Bytes) -> Result<M, String> {
        match self {
            Self::Grpc => M::decode(encoded).map_err(|e| e.to_string()),
            Self::Json => {
                M::read(&serde_json::from_slice(&encoded).map_err(|e| e.to_string())?, &[])
            }
        }
    }

    /// The bytes of one response. `in_stream` means that the call may have several responses.
    pub(crate) fn encode(self, message: &impl Message, in_stream: bool) -> Rope {
        match self {
            Self::Grpc => frame(message, Rope::default()),
            Self::Json => {
                let (before, after) = if in_stream { IN_STREAM } else { ("", "") };
                let mut out = before.to_owned();
                message.write(&[], &mut out);
                (out + after).into()
            }
        }
    }
}

/// Encodes `message`, and appends the encoded fields in `rest`. The gRPC prefix covers both.
pub(crate) fn frame(message: &impl prost::Message, rest: Rope) -> Rope {
    let len = message.encoded_len();
    let mut out = rope::RopeWriter::with_capacity(PREFIX_BYTES + len);
    out.put_u8(0);
    out.put_u32((len + bytes::Buf::remaining(&rest)) as u32);
    // `encode` would measure the message again.
    message.encode_raw(&mut out);

    let mut framed = out.finish();
    framed.append(rest);
    framed
}

/// The fields of a gRPC message, without a prefix.
pub(crate) fn encode_fields(message: &impl prost::Message) -> Rope {
    let mut out = rope::RopeWriter::with_capacity(message.encoded_len());
    message.encode_raw(&mut out);
    out.finish()
}

/// The JSON form of an error. With `in_stream`, the error follows an HTTP head with status 200.
pub(crate) fn error_json(status: &Status, in_stream: bool) -> Bytes {
    let mut message = String::new();
    status.message.to_string().write(&[], &mut message);
    let code = status.code as u8;
    let (http, text) = status.code.http();
    let json = if in_stream {
        format!(
            "{{\"error\":{{\"grpc_code\":{code},\"http_code\":{http},\"message\":{message},\"http_status\":\"{text}\"}}}}\n"
        )
    } else {
        format!("{{\"error\":{message},\"message\":{message},\"code\":{code}}}")
    };
    json.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guarantee: M5
    #[test]
    fn buffer_grows_with_the_received_bytes_up_to_the_end_of_the_message() {
        let len = (256 << 10) + 30;
        let message = [&[0][..], &(len as u32).to_be_bytes(), &vec![7; len]].concat();
        let mut input = Input::default();
        for piece in message.chunks(16 << 10) {
            input.extend(piece);
            assert!(input.bytes.capacity() <= message.len().min(2 * input.len()));
        }
        assert_eq!(input.bytes, message);
    }

    #[test]
    fn nested_list_that_overruns_its_parent_is_malformed() {
        let ops = b"\x12\x00".repeat(50);
        // The operation ends after the length of its transaction. An unknown field covers the list.
        let overrun = [b"\x12\x04\x22\x68\x7a\x02", &b"\x7a\x64"[..], &ops].concat();
        let valid = [&b"\x12\x66\x22\x64"[..], &ops].concat();
        let longest = |message: Vec<u8>| {
            let mut size = TxnSize::default();
            size.add(&message, 0).map(|()| size.longest())
        };
        assert_eq!([overrun, valid].map(longest), [None, Some(51)]);
    }
}
