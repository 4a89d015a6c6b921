//! [`Http2`]: gRPC, and JSON over HTTP/2.
//!
//! The crate `h2` works on two buffers instead of the socket, so that TLS and the loop's budgets do
//! not change. It is polled by hand, and its wakers only note what has to be polled again.
//!
//! Invariants:
//! - `h2` gets no more bytes of a response than the client's window takes, because it would buffer
//!   them without a bound. The rest waits here, and the call sends nothing more until it has left.
//! - `h2` bounds floods of headers and pings: it closes such a connection, or stops reading it.
//! - Resets never close a connection. `h2` reads [`RATION_BYTES`] at a time, which bounds the reset
//!   streams that it keeps.

use super::Transport;
use super::authority::AuthorityFilter;
use super::frames::ResetCounter;
use super::peer::Peer;
use super::response_memory::{Counted, SharedValues};
use crate::NodePort;
use crate::SendBuffer;
use crate::route::route;
use crate::{CallId, Calls, Codec, Head, Opening, Status};
use beachdb_base::Nanos;
use beachdb_base::limits::{CONNECTION_OUTPUT_SOFT_BYTES, SMALL_READ_BYTES};
use bytes::{Buf, BytesMut};
use h2::server::{self, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use slotmap::SecondaryMap;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Most streams of a connection.
const MAX_STREAMS: u32 = 10_000;
/// An idle connection keeps the memory for this many streams at most.
const KEPT_STREAMS: usize = 512;
/// Most bytes of the headers of a request.
const MAX_HEADER_BYTES: u32 = 16 << 10;
/// What a client may send without waiting, on a stream and on the connection.
const WINDOW_BYTES: u32 = 1 << 20;
/// Most calls that begin before the loop sends responses. A client often sends all its calls on one
/// connection. If they were served together, the client, the loop, and the disk would wait for each
/// other.
const CALLS_PER_ROUND: usize = 32;
/// `h2` reads this many bytes before its new streams are taken.
const RATION_BYTES: usize = 16 << 10;
/// `h2` copies about this many bytes of responses to the output at a time. The rest keeps sharing
/// its values, and a small response can overtake it.
pub(super) const WRITE_BYTES: usize = 128 << 10;
/// `h2` reads nothing while the requests whose calls have not started take more memory than this.
const MAX_ACCEPTED_BYTES: usize = 1 << 20;

/// The bytes between `h2` and the socket.
#[derive(Debug, Default)]
struct Buffers {
    /// The bytes that have passed `filter`.
    input: BytesMut,
    /// The bytes that `h2` may still read in this step.
    ration: usize,
    filter: AuthorityFilter,
    resets: ResetCounter,
    /// The protocol errors that the server has not counted yet.
    protocol_errors: u64,
    output: SendBuffer,
    /// `h2` has more to write than `output` takes.
    is_full: bool,
    /// The connection ends, so `h2` may not get another step.
    is_last_write: bool,
}

#[derive(Debug)]
struct Pipe(Rc<RefCell<Buffers>>);

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Buffers { input, ration, .. } = &mut *self.0.borrow_mut();
        let len = into.remaining().min(input.len()).min(*ration);
        if len == 0 {
            return Poll::Pending;
        }
        *ration -= len;
        into.put_slice(&input[..len]);
        input.advance(len);
        if input.is_empty() {
            *input = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let buffers = &mut *self.0.borrow_mut();
        let most = if buffers.is_last_write { CONNECTION_OUTPUT_SOFT_BYTES } else { WRITE_BYTES };
        if buffers.output.len() >= most {
            buffers.is_full = true;
            return Poll::Pending;
        }
        buffers.protocol_errors += buffers.resets.count(bytes);
        buffers.output.extend(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// The connection and the streams that `h2` has woken. A waker must be `Sync`, although only one
/// thread uses it.
#[derive(Debug, Default)]
struct Woken {
    connection: AtomicBool,
    streams: Mutex<Vec<CallId>>,
}

impl Woken {
    fn streams(&self) -> MutexGuard<'_, Vec<CallId>> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_connection(&self) -> bool {
        self.connection.load(Ordering::Relaxed)
    }
}

/// The waker of the connection.
impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.connection.store(true, Ordering::Relaxed);
    }
}

struct StreamWaker(Arc<Woken>, CallId);

impl Wake for StreamWaker {
    fn wake(self: Arc<Self>) {
        self.0.streams().push(self.1);
    }
}

#[derive(Debug)]
enum State {
    Handshake(Pin<Box<server::Handshake<Pipe, Counted>>>),
    Open(Box<server::Connection<Pipe, Counted>>),
    Closed,
}

#[derive(Debug)]
struct Stream {
    /// `None`: the request is refused, with a response in plain text.
    codec: Option<Codec>,
    content_type: &'static str,
    waker: Waker,
    /// `None` after the last byte of the request.
    request: Option<RecvStream>,
    reply: SendResponse<Counted>,
    /// From the head of the response on.
    body: Option<SendStream<Counted>>,
    /// What waits for the client's window.
    blocked: VecDeque<Counted>,
    /// The bytes that the window has taken.
    written: u64,
    /// Follows `blocked`.
    end: Option<Status>,
    /// `None` unless the call is a watch.
    shared: Option<Rc<SharedValues>>,
    /// The call is a RangeStream.
    is_list: bool,
}

/// The state of one HTTP/2 connection, with a stream for each open call.
#[derive(Debug)]
pub(super) struct Http2 {
    state: State,
    peer: Peer,
    buffers: Rc<RefCell<Buffers>>,
    woken: Arc<Woken>,
    waker: Waker,
    streams: SecondaryMap<CallId, Box<Stream>>,
    /// Requests that `h2` has accepted, and whose calls have not started yet.
    accepted: VecDeque<(http::Request<RecvStream>, SendResponse<Counted>)>,
    accepted_bytes: usize,
    /// When they arrived. Nothing more is read while they wait.
    accepted_at: Nanos,
    /// The memory of all responses that are not written yet.
    blocked_bytes: Rc<Cell<usize>>,
    /// The client has taken bytes of a response that had to wait.
    has_progress: bool,
    /// `h2` has not been polled since bytes arrived.
    has_fresh_input: bool,
    is_closing: bool,
}

struct RequestHead<'a> {
    parts: &'a Parts,
    /// A search of this short list is faster than a lookup in the map.
    headers: Vec<(&'a str, &'a HeaderValue)>,
}

impl<'a> RequestHead<'a> {
    fn new(parts: &'a Parts) -> Self {
        let headers = parts.headers.iter().map(|(name, value)| (name.as_str(), value));
        Self { parts, headers: headers.collect() }
    }
}

impl Head for RequestHead<'_> {
    fn method(&self) -> &str {
        self.parts.method.as_str()
    }

    fn path(&self) -> &str {
        self.parts.uri.path()
    }

    fn query(&self) -> &str {
        self.parts.uri.query().unwrap_or_default()
    }

    fn header(&self, name: &str) -> Option<&str> {
        match self.headers.iter().find(|(key, _)| *key == name) {
            // A value that is not text must not look like a missing header.
            Some((_, value)) => Some(value.to_str().unwrap_or("?")),
            None if name == "host" => Some(self.parts.uri.authority()?.as_str()),
            None => None,
        }
    }
}

/// The approximate memory of a request whose call has not started yet.
fn head_bytes(request: &http::Request<RecvStream>) -> usize {
    let headers = request.headers().iter();
    let headers: usize = headers.map(|(name, value)| 128 + name.as_str().len() + value.len()).sum();
    (1 << 10) + request.uri().path().len() + headers
}

fn head(status: u16, content_type: &'static str) -> http::Response<()> {
    let mut head = http::Response::new(());
    *head.status_mut() = http::StatusCode::from_u16(status).expect("a status of HTTP");
    head.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    head
}

fn add_status(headers: &mut HeaderMap, status: &Status) {
    let code = match status.code {
        crate::Code::Ok => const { HeaderValue::from_static("0") },
        code => HeaderValue::from(code as u16),
    };
    headers.insert(const { HeaderName::from_static("grpc-status") }, code);
    if !status.message.is_empty() {
        let message = HeaderValue::try_from(status.percent_encoded()).expect("printable ASCII");
        headers.insert(HeaderName::from_static("grpc-message"), message);
    }
}

impl Stream {
    /// Takes an output of its call.
    fn add(&mut self, output: crate::Output, total: &Rc<Cell<usize>>) -> Result<(), h2::Error> {
        let (status, bytes) = match output {
            crate::Output::End(status) => {
                self.end = Some(status);
                return Ok(());
            }
            crate::Output::Message(bytes) => (200, bytes),
            crate::Output::Whole((status, _), bytes) => {
                self.end = Some(Status::OK);
                (status, bytes.into())
            }
        };

        // Most events leave at once, and are not worth the bookkeeping.
        let may_stay = bytes.remaining() >= SMALL_READ_BYTES || !self.blocked.is_empty();
        let shared = if may_stay { self.shared.as_ref() } else { None };
        self.blocked.push_back(Counted::wrap(bytes, total, shared));
        if self.body.is_none() {
            self.body = Some(self.reply.send_response(head(status, self.content_type), false)?);
        }
        Ok(())
    }

    /// Passes what has arrived of the request to its call.
    fn read(&mut self, id: CallId, calls: &mut Calls) -> Result<(), h2::Error> {
        while let Some(request) = &mut self.request {
            let Poll::Ready(data) = request.poll_data(&mut Context::from_waker(&self.waker)) else {
                break;
            };
            let data = data.transpose()?;
            let is_end = data.is_none() || request.is_end_stream();
            let data = data.unwrap_or_default();
            request.flow_control().release_capacity(data.len())?;
            calls.receive(id, &data, is_end);
            self.request.take_if(|_| is_end);
        }
        Ok(())
    }

    /// Sends as much as the window takes. Returns whether the response is complete.
    fn write(&mut self) -> Result<bool, h2::Error> {
        let cx = &mut Context::from_waker(&self.waker);
        while let (Some(body), Some(bytes)) = (&mut self.body, self.blocked.front_mut()) {
            body.reserve_capacity(bytes.remaining());
            let window = match body.capacity() {
                0 => match body.poll_capacity(cx) {
                    Poll::Pending => break,
                    Poll::Ready(window) => window.ok_or(Reason::CANCEL)??,
                },
                window => window,
            };
            let part = bytes.split_to(window);
            self.written += part.remaining() as u64;
            self.blocked.pop_front_if(|rest| !rest.has_remaining());
            body.send_data(part, false)?;
        }
        let Some(status) = self.end.as_ref().filter(|_| self.blocked.is_empty()) else {
            let reset = match &mut self.body {
                Some(body) => body.poll_reset(cx),
                None => self.reply.poll_reset(cx),
            };
            return if reset.is_ready() { Err(Reason::CANCEL.into()) } else { Ok(false) };
        };
        match (&mut self.body, self.codec) {
            (Some(body), Some(Codec::Json) | None) => body.send_data(Counted::default(), true)?,
            (Some(body), Some(Codec::Grpc)) => {
                let mut trailers = HeaderMap::with_capacity(1);
                add_status(&mut trailers, status);
                body.send_trailers(trailers)?;
            }
            (None, _) if *status == crate::deflection::DEFLECTED => {
                self.reply.send_reset(Reason::REFUSED_STREAM);
            }
            (None, _) => {
                let mut head = head(200, self.content_type);
                add_status(head.headers_mut(), status);
                self.reply.send_response(head, true)?;
            }
        }
        Ok(true)
    }
}

impl Http2 {
    pub fn new() -> Self {
        let buffers = Rc::<RefCell<Buffers>>::default();
        let woken = Arc::<Woken>::default();
        let handshake = server::Builder::new()
            .max_concurrent_streams(MAX_STREAMS)
            .max_header_list_size(MAX_HEADER_BYTES)
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            // A client may cancel all of its calls at once, and may send data to calls that have
            // ended.
            .max_pending_accept_reset_streams(MAX_STREAMS as usize)
            .max_local_error_reset_streams(None)
            // A client with many leases sends thousands of small frames at once. They are taken
            // after each read.
            .data_frame_budget(8 << 20)
            .handshake(Pipe(Rc::clone(&buffers)));
        Self {
            state: State::Handshake(Box::pin(handshake)),
            peer: Peer::default(),
            buffers,
            waker: Arc::clone(&woken).into(),
            woken,
            streams: SecondaryMap::new(),
            accepted: VecDeque::new(),
            accepted_bytes: 0,
            accepted_at: Nanos::ZERO,
            blocked_bytes: Rc::default(),
            has_progress: false,
            has_fresh_input: false,
            is_closing: false,
        }
    }

    /// Lets `h2` read and write frames.
    fn poll(&mut self) {
        self.has_fresh_input = false;
        self.buffers.borrow_mut().is_full = false;
        let may_read = self.accepted_bytes <= MAX_ACCEPTED_BYTES;
        self.buffers.borrow_mut().ration = if may_read { RATION_BYTES } else { 0 };
        self.woken.connection.store(false, Ordering::Relaxed);
        let cx = &mut Context::from_waker(&self.waker);
        loop {
            self.state = match &mut self.state {
                State::Closed => return,
                State::Handshake(handshake) => match handshake.as_mut().poll(cx) {
                    Poll::Pending => return,
                    Poll::Ready(open) => {
                        open.map_or(State::Closed, |open| State::Open(Box::new(open)))
                    }
                },
                State::Open(open) => match open.poll_accept(cx) {
                    Poll::Pending if self.buffers.borrow().ration > 0 => return,
                    Poll::Pending if self.accepted_bytes > MAX_ACCEPTED_BYTES => {
                        self.has_fresh_input = true;
                        return;
                    }
                    Poll::Pending => {
                        self.buffers.borrow_mut().ration = RATION_BYTES;
                        continue;
                    }
                    Poll::Ready(Some(Ok((request, mut reply)))) => {
                        // In a burst, canceled calls must not use up the connection's memory.
                        if self.accepted.len() >= CALLS_PER_ROUND && reply.poll_reset(cx).is_ready()
                        {
                            continue;
                        }
                        self.accepted_bytes += head_bytes(&request);
                        self.accepted.push_back((request, reply));
                        continue;
                    }
                    Poll::Ready(Some(Err(error))) => {
                        self.buffers.borrow_mut().protocol_errors += u64::from(error.is_library());
                        log::debug!("clients: HTTP/2 failed error={:?}", error.to_string());
                        State::Closed
                    }
                    Poll::Ready(None) => State::Closed,
                },
            };
        }
    }

    /// Refuses the requests whose calls have not started, so that the client may send them again.
    fn refuse_accepted(&mut self) {
        self.accepted.drain(..).for_each(|(_, mut reply)| reply.send_reset(Reason::REFUSED_STREAM));
        self.accepted_bytes = 0;
    }

    fn open(
        &mut self,
        request: http::Request<RecvStream>,
        reply: SendResponse<Counted>,
        calls: &mut Calls,
        node: &dyn NodePort,
    ) {
        self.accepted_bytes -= head_bytes(&request);
        let (parts, request) = request.into_parts();
        let routed = route(&RequestHead::new(&parts), node);
        let content_type = routed.as_ref().map_or("text/plain", Opening::content_type);
        let (id, codec) = match routed {
            Ok(opening @ Opening { codec, .. }) => {
                let opening = if self.peer.is_go() { opening } else { opening.of_unknown_peer() };
                (calls.open(self.accepted_at, opening), Some(codec))
            }
            Err(refusal) => (calls.refuse(refusal), None),
        };
        let stream = Stream {
            codec,
            content_type,
            waker: Arc::new(StreamWaker(Arc::clone(&self.woken), id)).into(),
            request: Some(request),
            reply,
            body: None,
            blocked: VecDeque::new(),
            written: 0,
            end: None,
            shared: parts.uri.path().ends_with("/Watch").then(|| Rc::clone(&node.api().values)),
            is_list: parts.uri.path().ends_with("/RangeStream"),
        };
        self.streams.insert(id, Box::new(stream));
        self.advance(id, calls, |stream, calls| stream.read(id, calls));
    }

    /// Runs `first` on a stream. If it succeeds, writes as much of the stream's output as possible.
    fn advance(
        &mut self,
        id: CallId,
        calls: &mut Calls,
        first: impl FnOnce(&mut Stream, &mut Calls) -> Result<(), h2::Error>,
    ) {
        let Some(stream) = self.streams.get_mut(id) else { return };
        let (was_blocked, written) = (!stream.blocked.is_empty(), stream.written);
        let result = first(stream, calls).and_then(|()| stream.write());
        self.has_progress |= was_blocked && stream.written > written;
        match result {
            Ok(false) if stream.blocked.is_empty() => calls.note_sent(id),
            Ok(false) => {}
            // It is complete, or the client has cancelled it.
            Ok(true) | Err(_) => {
                self.streams.remove(id);
                calls.close(id);
            }
        }
    }
}

impl Transport for Http2 {
    fn feed(&mut self, bytes: &[u8]) {
        self.has_fresh_input |= !bytes.is_empty();
        self.peer.feed(bytes);
        let Buffers { input, filter, .. } = &mut *self.buffers.borrow_mut();
        filter.filter(bytes, input);
    }

    fn receive(&mut self, now: Nanos, calls: &mut Calls, node: &dyn NodePort) {
        if self.accepted.is_empty() || self.has_fresh_input {
            self.accepted_at = now;
        }
        if self.has_fresh_input {
            self.poll();
        }
        if self.is_closing {
            self.refuse_accepted();
        }
        for _ in 0..CALLS_PER_ROUND {
            let Some((request, reply)) = self.accepted.pop_front() else { break };
            self.open(request, reply, calls, node);
        }
        let woken = std::mem::take(&mut *self.woken.streams());
        for id in woken {
            self.advance(id, calls, |stream, calls| stream.read(id, calls));
        }
    }

    fn send(&mut self, calls: &mut Calls, output: &mut SendBuffer) {
        let total = Rc::clone(&self.blocked_bytes);
        while let Some((id, first)) = calls.take_output() {
            // Most calls end with their only message.
            let end = calls.take_output_of(id);
            let mut outputs = [Some(first), end].into_iter().flatten();
            self.advance(id, calls, |stream, _| {
                outputs.try_for_each(|next| stream.add(next, &total))
            });
        }
        if self.streams.is_empty() && self.streams.capacity() > KEPT_STREAMS {
            (self.streams, *self.woken.streams()) = Default::default();
        }
        let is_over = self.is_closing && self.streams.is_empty();
        if is_over || self.buffers.borrow().is_full || self.woken.has_connection() {
            self.poll();
        }
        while self.is_closing && !self.accepted.is_empty() {
            self.refuse_accepted();
            self.poll();
        }
        if is_over && !self.buffers.borrow().is_full {
            if let State::Open(open) = &mut self.state {
                // After the responses, because `h2` drops what is unwritten.
                open.abrupt_shutdown(Reason::NO_ERROR);
                self.poll();
            }
            self.state = State::Closed;
        }
        output.take_over(std::mem::take(&mut self.buffers.borrow_mut().output));
    }

    fn close(&mut self) {
        self.is_closing = true;
        self.buffers.borrow_mut().is_last_write = true;
        self.wind_down();
    }

    /// Sends GOAWAY and a ping. The client's answer follows its last call, and `h2` ends the
    /// connection after all calls have ended.
    fn wind_down(&mut self) {
        match &mut self.state {
            State::Open(open) => open.graceful_shutdown(),
            State::Handshake(_) | State::Closed => self.is_closing = true,
        }
        self.waker.wake_by_ref();
    }

    fn is_runnable(&self) -> bool {
        let is_woken = self.woken.has_connection() || !self.woken.streams().is_empty();
        let has_work = self.has_fresh_input || !self.accepted.is_empty() || is_woken;
        !self.is_finished() && (has_work || self.buffers.borrow().is_full)
    }

    fn wants_bytes(&self) -> bool {
        self.buffers.borrow().input.is_empty() && self.accepted.is_empty() && !self.is_finished()
    }

    fn is_finished(&self) -> bool {
        matches!(self.state, State::Closed)
    }

    fn input_bytes(&self) -> usize {
        let Buffers { input, filter, .. } = &*self.buffers.borrow();
        input.len() + filter.held_bytes() + self.accepted_bytes
    }

    fn take_protocol_errors(&mut self) -> u64 {
        std::mem::take(&mut self.buffers.borrow_mut().protocol_errors)
    }

    fn take_progress(&mut self) -> bool {
        // While `h2` has more to write, the responses wait for the socket instead.
        std::mem::take(&mut self.has_progress) || self.buffers.borrow().is_full
    }

    fn reset_blocked(&mut self, calls: &mut Calls) {
        self.streams.retain(|id, stream| {
            if !stream.blocked.is_empty() {
                // After this code, etcd's clients open a watch again.
                stream.reply.send_reset(Reason::INTERNAL_ERROR);
                calls.close(id);
            }
            stream.blocked.is_empty()
        });
    }

    fn blocked_bytes(&self) -> usize {
        self.blocked_bytes.get()
    }

    fn paused_list_bytes(&self) -> usize {
        let lists = self.streams.values().filter(|stream| stream.is_list);
        lists.flat_map(|stream| &stream.blocked).map(Counted::counted_bytes).sum()
    }
}
