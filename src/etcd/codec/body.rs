//! [`Body`]: a response that is too large for memory.
//!
//! gRPC sends the length of a message first. The caller therefore reads each long list twice at one
//! revision: it measures the list, and [`Body::send`] reads it again while the client receives it.
//!
//! ```text
//!  prefix │ encoded fields │ a list, page by page │ encoded fields │ …
//! ```
//!
//! Both forms accept fields in any order, so the lists follow the other fields of their message.

use super::{Codec, IN_STREAM, Rope};
use crate::call::{Call, CallId, Shared, Work};
use crate::json::Json;
use crate::messages::Message;
use crate::{Code, Output, Status};
use beachdb_base::limits::WIRE_SNAPSHOT_TTL_MS;
use bytes::BufMut;
use prost::encoding::{WireType, encode_key, encode_varint, message};

/// The bytes that are collected before they are passed to the transport.
const PIECE_BYTES: usize = 256 << 10;

/// The number of a field in protobuf, and its name in JSON.
pub(crate) type Field = (u32, &'static str);

/// A list that is read in pages. A clone returns the same items.
pub(crate) trait Pages: Clone {
    type Item: Message;

    /// The next page, which may be empty; `None` after the last one.
    async fn next(&mut self, call: &Call) -> Result<Option<Vec<Self::Item>>, Status>;
}

/// A list that has been measured, but is not in memory.
pub(crate) struct PagedList<P> {
    pub pages: P,
    /// The sum of [`list_bytes`] of all pages.
    pub bytes: u64,
}

/// The length of a repeated field in protobuf, if its number is below 16.
pub(crate) fn list_bytes(items: &[impl Message]) -> u64 {
    message::encoded_len_repeated(1, items) as u64
}

enum Piece<P> {
    Encoded(Vec<u8>),
    List(u32, PagedList<P>),
}

/// A message whose long lists are not in memory. In JSON, it lacks its closing brace.
pub(crate) struct Body<P> {
    codec: Codec,
    pieces: Vec<Piece<P>>,
    has_fields: bool,
}

/// A response, which is either in memory or read while it is sent.
pub(crate) enum Outgoing<M, P> {
    Whole(M),
    InPieces(Body<P>),
}

impl<P: Pages> Body<P> {
    /// Begins with the fields that are in memory.
    pub fn new(codec: Codec, message: &impl Message) -> Self {
        let encoded = match codec {
            Codec::Grpc => message.encode_to_vec(),
            Codec::Json => {
                let mut text = String::new();
                message.write(&[], &mut text);
                text.pop();
                text.into()
            }
        };
        Self { codec, has_fields: encoded != b"{", pieces: vec![Piece::Encoded(encoded)] }
    }

    /// Adds a repeated field that is read in pages.
    pub fn with_list(mut self, (tag, name): Field, list: Option<PagedList<P>>) -> Self {
        if let Some(list) = list {
            self.add_name(name);
            self.add_json("[");
            self.pieces.push(Piece::List(tag, list));
            self.add_json("]");
        }
        self
    }

    /// Adds a field that is the only item of a list.
    pub fn with_item(mut self, (tag, name): Field, list: PagedList<P>) -> Self {
        self.add_name(name);
        self.pieces.push(Piece::List(tag, list));
        self
    }

    /// Adds a field that is a message.
    pub fn with_message(mut self, (tag, name): Field, message: Self) -> Self {
        self.add_name(name);
        self.add_message(tag, message);
        self
    }

    /// Adds a repeated field of messages.
    pub fn with_messages(mut self, (tag, name): Field, messages: Vec<Self>) -> Self {
        let count = messages.len();
        for (n, message) in messages.into_iter().enumerate() {
            if n == 0 {
                self.add_name(name);
                self.add_json("[");
            }
            self.add_message(tag, message);
            self.add_json(if n + 1 == count { "]" } else { "," });
        }
        self
    }

    fn add_json(&mut self, text: &str) {
        if self.codec == Codec::Json {
            self.pieces.push(Piece::Encoded(text.into()));
        }
    }

    fn add_name(&mut self, name: &str) {
        let comma = if std::mem::replace(&mut self.has_fields, true) { "," } else { "" };
        self.add_json(&format!("{comma}\"{name}\":"));
    }

    fn add_message(&mut self, tag: u32, message: Self) {
        if self.codec == Codec::Grpc {
            let mut head = Vec::new();
            encode_key(tag, WireType::LengthDelimited, &mut head);
            encode_varint(message.len(), &mut head);
            self.pieces.push(Piece::Encoded(head));
        }
        self.pieces.extend(message.pieces);
        self.add_json("}");
    }

    /// The length in protobuf.
    fn len(&self) -> u64 {
        let of_piece = |piece: &Piece<P>| match piece {
            Piece::Encoded(bytes) => bytes.len() as u64,
            Piece::List(_, list) => list.bytes,
        };
        self.pieces.iter().map(of_piece).sum()
    }

    /// Sends the message. After an error the client has a part of it, so the call must end.
    pub async fn send(self, sender: Sender) -> Result<(), Status> {
        let call = &sender.call;
        let mut out = Vec::new();
        let (before, after) = if call.is_stream { IN_STREAM } else { ("", "") };
        match self.codec {
            Codec::Grpc => {
                let why = "the request was executed, but its response exceeds gRPC's limit of 4 GiB; read the keys with a limit or with RangeStream";
                let too_long = |_| Status::own(Code::Internal, why);
                out.put_u8(0);
                out.put_u32(u32::try_from(self.len()).map_err(too_long)?);
            }
            Codec::Json => out.extend(before.bytes()),
        }
        let of_piece = |piece: &Piece<P>| match piece {
            Piece::Encoded(bytes) => size_of::<Piece<P>>() + bytes.len(),
            Piece::List(..) => size_of::<Piece<P>>(),
        };
        let _held = call.hold(PIECE_BYTES + self.pieces.iter().map(of_piece).sum::<usize>());
        for piece in self.pieces {
            match piece {
                Piece::Encoded(bytes) => sender.append(&mut out, &bytes).await?,
                Piece::List(tag, list) => list.send(tag, &sender, &mut out).await?,
            }
        }
        if self.codec == Codec::Json {
            out.extend(["}", after].concat().bytes());
        }
        sender.output(Output::Message(out.into()));
        if self.codec == Codec::Json && !call.is_stream {
            sender.output(Output::End(Status::OK));
        }
        sender.finish();
        Ok(())
    }
}

impl<P: Pages> PagedList<P> {
    async fn send(mut self, tag: u32, sender: &Sender, out: &mut Vec<u8>) -> Result<(), Status> {
        let call = &sender.call;
        let differs = || Status::own(Code::Internal, "two reads of one revision differ");
        let mut comma = "";
        while let Some(items) = self.pages.next(call).await? {
            let bytes = list_bytes(&items);
            self.bytes = self.bytes.checked_sub(bytes).ok_or_else(differs)?;
            let _held = call.hold(bytes as usize + size_of_val(&items[..]));
            let mut encoded = Vec::new();
            let mut text = String::new();
            for item in items {
                encoded.clear();
                text.clear();
                let bytes = match call.codec {
                    Codec::Grpc => {
                        message::encode(tag, &item, &mut encoded);
                        &encoded[..]
                    }
                    Codec::Json => {
                        text.push_str(std::mem::replace(&mut comma, ","));
                        item.write(&[], &mut text);
                        text.as_bytes()
                    }
                };
                sender.append(out, bytes).await?;
            }
        }
        if self.bytes == 0 { Ok(()) } else { Err(differs()) }
    }
}

/// The exclusive right to send on a call. Other tasks' responses wait until [`Sender::finish`].
pub(crate) struct Sender {
    pub call: Call,
    id: CallId,
}

impl Sender {
    /// Waits until no other task has this right.
    pub async fn new(call: &Call) -> Self {
        call.room().await;
        let shared = &mut *call.shared();
        let id = shared.tasks[shared.running].call;
        shared.call(id).into_iter().for_each(|state| state.deferred = Some(Vec::new()));
        Self { call: call.clone(), id }
    }

    fn output(&self, output: Output) {
        let shared = &mut *self.call.shared();
        if let Some(state) = shared.call(self.id) {
            state.is_full = true;
            state.has_sent = true;
            shared.outputs.push_back((self.id, output));
        }
    }

    /// Sends bytes, and waits until the client has taken them. It waits only as long as the node
    /// keeps the revision pinned.
    pub async fn send(&self, bytes: Rope) -> Result<(), Status> {
        self.output(Output::Message(bytes));
        let until = self.call.now().plus(WIRE_SNAPSHOT_TTL_MS * 1_000_000);
        let has_room = |shared: &mut Shared, task| {
            let state = shared.call(self.id)?;
            if !state.is_full {
                return Some(Ok(()));
            }
            state.writers.push(task);
            shared.sleepers.insert(task);
            (shared.now > until).then_some(Err(Status::TIMED_OUT))
        };
        self.call.wait(has_room).await
    }

    /// Appends to `out`, and sends each full piece. The last byte always stays in `out`.
    async fn append(&self, out: &mut Vec<u8>, bytes: &[u8]) -> Result<(), Status> {
        for part in bytes.chunks(PIECE_BYTES) {
            if out.len() >= PIECE_BYTES {
                self.send(std::mem::take(out).into()).await?;
            }
            out.extend_from_slice(part);
        }
        Ok(())
    }

    /// Lets the other tasks send again.
    pub fn finish(self) {
        let deferred = {
            let shared = &mut *self.call.shared();
            let Some(state) = shared.call(self.id) else { return };
            let deferred = state.deferred.take();
            let writers = std::mem::take(&mut state.writers);
            shared.ready.extend(writers);
            deferred
        };
        deferred.into_iter().flatten().for_each(|output| self.call.output(output));
    }
}

impl Call {
    /// Like [`Call::unary`], but the response may have any size.
    pub fn unary_in_pieces<Q: Message + 'static, M: Message + 'static, P: Pages + 'static>(
        &self,
        serve: impl AsyncFnOnce(&Self, Q) -> Result<Outgoing<M, P>, Status> + 'static,
    ) -> Work<'_> {
        Box::pin(async move {
            let (request, len): (Q, _) = self.message_with_len().await?.unwrap_or_default();
            let _held = self.hold(len);
            let body = match serve(self, request).await? {
                Outgoing::Whole(message) => {
                    self.send(&message);
                    return Ok(());
                }
                Outgoing::InPieces(body) => body,
            };
            Box::pin(async { body.send(Sender::new(self).await).await }).await
        })
    }
}
