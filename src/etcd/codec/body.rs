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

use super::rope::RopeWriter;
use super::{Codec, IN_STREAM, Rope};
use crate::call::{Call, Work};
use crate::json::Json;
use crate::messages::Message;
use crate::{Code, Output, Status};
use bytes::{Buf, BufMut};
use prost::encoding::{WireType, encode_key, encode_varint, message};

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

/// Divides a list into parts of at most `max_bytes`. A longer item is a part by itself. Returns the
/// full parts, and the last one.
pub(crate) fn split_list<M: Message>(items: Vec<M>, max_bytes: u64) -> (Vec<Vec<M>>, Vec<M>) {
    let (mut full, mut last) = (Vec::new(), Vec::new());
    let mut bytes = 0;
    for item in items {
        let item_bytes = list_bytes(std::slice::from_ref(&item));
        if bytes > 0 && bytes + item_bytes > max_bytes {
            full.push(std::mem::take(&mut last));
            bytes = 0;
        }
        bytes += item_bytes;
        last.push(item);
    }
    (full, last)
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
        let mut held = call.hold(self.pieces.iter().map(of_piece).sum());
        for piece in self.pieces {
            held.release(of_piece(&piece));
            match piece {
                Piece::Encoded(bytes) => out.extend(bytes),
                Piece::List(tag, list) => {
                    sender.send(std::mem::take(&mut out).into());
                    list.send(tag, &sender).await?;
                }
            }
        }
        if self.codec == Codec::Json {
            out.extend(["}", after].concat().bytes());
        }
        sender.send(out.into());
        if self.codec == Codec::Json && !call.is_stream {
            sender.output(Output::End(Status::OK));
        }
        call.count_message();
        sender.finish();
        Ok(())
    }
}

impl<P: Pages> PagedList<P> {
    async fn send(mut self, tag: u32, sender: &Sender) -> Result<(), Status> {
        let call = &sender.call;
        let mut comma = "";
        while let Some(items) = self.pages.next(call).await? {
            let bytes = list_bytes(&items);
            self.bytes = self.bytes.checked_sub(bytes).ok_or_else(Status::reads_differ)?;
            match call.codec {
                Codec::Grpc => {
                    let mut out = RopeWriter::with_capacity(0);
                    items.into_iter().for_each(|item| message::encode(tag, &item, &mut out));
                    sender.send(out.finish());
                }
                Codec::Json => {
                    let mut text = String::new();
                    for item in items {
                        text.push_str(std::mem::replace(&mut comma, ","));
                        item.write(&[], &mut text);
                    }
                    sender.send(text.into());
                }
            }
            sender.writable().await;
        }
        if self.bytes == 0 { Ok(()) } else { Err(Status::reads_differ()) }
    }
}

/// The exclusive right to send on a call. Other tasks' responses wait until [`Sender::finish`].
pub(crate) struct Sender {
    pub call: Call,
}

impl Sender {
    /// Waits until no other task has this right.
    pub async fn new(call: &Call) -> Self {
        call.writable().await;
        if let Some(state) = call.shared().call(call.id()) {
            state.deferred = Some(Vec::new());
        }
        Self { call: call.clone() }
    }

    fn output(&self, output: Output) {
        let shared = &mut *self.call.shared();
        if let Some(state) = shared.call(self.call.id()) {
            state.is_full = true;
            state.has_sent = true;
            shared.outputs.push_back((self.call.id(), output));
        }
    }

    /// Passes bytes to the transport.
    pub fn send(&self, bytes: Rope) {
        // An empty chunk would end a response of HTTP/1.1.
        if bytes.has_remaining() {
            self.output(Output::Message(bytes));
        }
    }

    /// Waits until the client has taken them.
    pub async fn writable(&self) {
        self.call.wait_to_write(|call| call.is_full).await;
    }

    /// Lets the other tasks send again.
    pub fn finish(self) {
        let deferred = {
            let shared = &mut *self.call.shared();
            let Some(state) = shared.call(self.call.id()) else { return };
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
