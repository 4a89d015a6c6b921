//! One client connection as a state machine without a socket. It turns bytes into requests, and
//! responses into bytes. The first bytes decide its protocol:
//!
//! ```text
//!            ┌─ first byte 00 ──────▶ Binary: pipelined frames ─────┐
//!  Undecided ┼─ a text line ────────▶ Text: replies in order ───────┼─▶ closing ─▶ finished
//!            ├─ HTTP/2, POST /v3/… ─▶ Etcd: etcd's API ─────────────┤
//!            └─ TLS, HTTP, noise ───▶ Ended: an error reply ────────┘
//! ```
//!
//! Invariants:
//! - Every request that reaches the node gets exactly one [`Connection::deliver`], unless the
//!   connection is dropped first.
//! - A *paused* connection takes no further request. It pauses while too many requests are in
//!   flight, too many reply bytes are unsent, or a login is delayed. A pause drops no bytes: the
//!   server stops reading, and TCP slows the client down.
//! - One call takes at most [`REQUESTS_PER_ROUND`] requests, which is one *round*. The others wait
//!   for the next round, after the other connections. A request for a document ends the
//!   round.
//! - A *closing* connection takes no further input. It is finished after the replies to its
//!   requests in flight are sent.
//! - When the server stops, the last frame is the *goodbye*: the error `SHUTTING_DOWN` without a
//!   request id. It follows all replies, so the client can send its unanswered requests elsewhere.
//!
//! The node admits the requests, and the event loop supplies the time.

mod input;
mod overlap;
mod text;

use crate::clients::host::{Host, LoginStep, Receipt};
use crate::clients::in_flight::{InFlight, Unanswered};
use beachdb_base::Nanos;
use beachdb_base::limits::{
    CONNECTION_OUTPUT_SOFT_BYTES, DEFAULT_DEADLINE_MS, MAX_DEADLINE_MS, MAX_INLINE_BYTES,
    REQUESTS_PER_ROUND, RequestMemory,
};
use beachdb_etcd::{AuditEvent, Availability, CallId, EtcdPort, SendBuffer};
use beachdb_proto::frame::{self, CrcPolicy, Decoded, FLAG_EXPLAIN, FrameHeader, HEADER_BYTES};
use beachdb_proto::response::encode_connection_error;
use beachdb_proto::{
    Effect, ErrorCode, ErrorReply, Opcode, Reply, Request, RequestError, Response,
};
use beachdb_proto::{ScanHint, Wire, classify};
use input::Input;
use overlap::Overlapping;
use std::fmt;
use std::ops::Range;

/// The longest frame that is buffered for a client that must still log in; HELLO and AUTH fit. A
/// longer one that does not arrive at once is skipped and answered with `UNAUTHENTICATED`.
pub(crate) const MAX_LOGIN_FRAME_BYTES: usize = 4 << 10;

/// An incomplete frame of at least this size may be skipped when input memory is short.
const SKIP_FROM_BYTES: usize = 64 << 10;
/// The entries in the result of a transaction with changes may have this many bytes even if the
/// output is full.
const LARGE_RESULT_BYTES: usize = 4 << 10;

/// The timeouts of a connection, in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The longest time without a request in flight, and without a byte in either direction.
    pub idle: u64,
    /// The longest time from the first byte of a request to its last. A large request that keeps
    /// arriving gets more. It is also the longest time in which a client may leave its replies
    /// unread.
    pub frame: u64,
}

/// What [`Connection::check_time`] found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeCheck {
    /// No timeout has passed.
    InTime,
    /// The error has been queued for the client: send it and close.
    TimedOut,
    /// The client does not read, so an error would not reach it: close.
    NotReading,
}

/// The protocol of a connection.
#[derive(Debug)]
enum Protocol {
    /// No byte has been parsed, or the first line is incomplete and may still turn out to be HTTP.
    Undecided,
    /// Requests are pipelined, and replies carry their request's id.
    Binary,
    /// Replies are in the order of the lines, so a watch delays all later commands.
    Text,
    Etcd(Box<EtcdPort>),
    /// The connection is closing, and only sends the rest of its output. The client used a protocol
    /// that this port refuses, or its calls of etcd's API have ended.
    Ended(Wire),
}

/// The result of one attempt to take a request from the input.
enum Step {
    /// This many bytes were consumed.
    Used(usize),
    /// This many bytes were consumed, and the next request must wait for the next round.
    EndRound(usize),
    /// The next frame is refused. It has this many bytes, and none was consumed yet.
    Skip(usize),
    /// The next request is incomplete. It has this many bytes, or 0 if its length is unknown.
    Need(usize),
}

/// The state of one connection.
#[derive(Debug)]
pub struct Connection {
    protocol: Protocol,
    input: Input,
    /// It stays empty for etcd's API, whose calls track their own requests.
    in_flight: InFlight,
    /// The order of the text commands in flight, if there may be several.
    overlapping: Overlapping,
    output: SendBuffer,
    crc: CrcPolicy,
    /// The last HELLO was refused. Writes are refused until a HELLO succeeds.
    has_failed_hello: bool,
    /// The last AUTH has not reached the node. Writes are refused until an AUTH does.
    has_invalid_auth: bool,
    /// An AUTH waits for its check.
    awaits_login: bool,
    /// HEX is on: a text client sees the frames that a binary client would exchange.
    shows_frames: bool,
    /// Advice that may follow the reply to the text command in flight.
    scan_hint: Option<ScanHint>,
    /// The connection pauses while its requests in flight have this many bytes.
    most_in_flight_bytes: usize,
    /// Reads get `BUSY` while more bytes than this are unsent.
    most_output_bytes: usize,
    input_ended: bool,
    /// The connection takes no further input. It never becomes false again.
    closing: bool,
    /// The server stops, and the goodbye is due after the last reply.
    leaving: bool,
    /// The server is about to stop.
    is_winding_down: bool,
    /// When the last byte arrived or was sent, or when the last request was answered.
    active_at: Nanos,
    /// When the client last took reply bytes, or when the oldest unsent bytes were written.
    taken_at: Nanos,
    /// When bytes last arrived. The deadline of a request runs from this time, even during a pause.
    received_at: Nanos,
}

impl Connection {
    /// A new connection. With `loopback`, the client is on this machine and may omit checksums.
    pub fn new(now: Nanos, loopback: bool) -> Self {
        let memory = RequestMemory::default();
        Self {
            protocol: Protocol::Undecided,
            input: Input::new(now),
            in_flight: InFlight::default(),
            overlapping: Overlapping::default(),
            output: SendBuffer::default(),
            crc: if loopback { CrcPolicy::OptionalOnLoopback } else { CrcPolicy::Required },
            has_failed_hello: false,
            has_invalid_auth: false,
            awaits_login: false,
            shows_frames: false,
            scan_hint: None,
            most_in_flight_bytes: memory.connection_queued_bytes(),
            most_output_bytes: memory.connection_output_bytes(),
            input_ended: false,
            closing: false,
            leaving: false,
            is_winding_down: false,
            active_at: now,
            taken_at: now,
            received_at: now,
        }
    }

    /// Limits the connection to its share of `memory`.
    pub fn within(self, memory: &RequestMemory) -> Self {
        Self {
            most_in_flight_bytes: memory.connection_queued_bytes(),
            most_output_bytes: memory.connection_output_bytes(),
            ..self
        }
    }

    /// Takes bytes from the socket. `now` is when the loop learned of them, because their deadlines
    /// run while they wait for their turn.
    pub fn feed(&mut self, now: Nanos, fresh: &[u8], host: &mut impl Host) {
        self.active_at = now;
        self.received_at = now;
        if self.etcd().is_some() {
            return self.drive_etcd(now, fresh, host);
        }
        self.input.count(fresh.len());
        if self.input.pending().is_empty() {
            // Complete requests are parsed in place. Only the rest is copied.
            let used = self.parse(now, fresh, host);
            if used < fresh.len() {
                self.input.keep(&fresh[used..]);
            }
        } else {
            debug_assert!(!self.closing, "a closing connection holds no input");
            self.input.keep(fresh);
            if !self.is_line_open(fresh, host) {
                self.advance(now, host);
            }
        }
        self.input.update_timer(now);
    }

    /// Refuses a client that does not use TLS on a port that requires it. The error is in the
    /// client's protocol, which is recognized from `fresh`.
    pub(crate) fn ask_for_tls(&mut self, now: Nanos, fresh: &[u8]) {
        if self.closing {
            return;
        }
        match classify(fresh) {
            Wire::Empty | Wire::Binary => self.protocol = Protocol::Binary,
            Wire::Inline => self.protocol = Protocol::Text,
            wire => return self.refuse_protocol(now, wire),
        }
        let message = "this port requires TLS: use --tls-ca FILE with beachctl, or connect with openssl s_client";
        let error = ErrorReply::new(ErrorCode::WrongProtocol, Effect::NotApplied, message);
        self.refuse(now, &error);
    }

    /// Continues with the bytes that have already arrived, after a pause.
    pub fn advance(&mut self, now: Nanos, host: &mut impl Host) {
        if self.etcd().is_some() {
            return self.drive_etcd(now, &[], host);
        }
        if self.input.pending().len() < self.input.need() && !self.input_ended {
            return self.input.starve(self.input.need());
        }
        let pending = self.input.take();
        let used = self.parse(now, &pending, host);
        self.input.put_back(pending, used);
        self.input.update_timer(now);
        self.refuse_cut_frame(now);
    }

    /// The client has closed its sending side. Its requests are still answered.
    pub fn feed_end(&mut self, now: Nanos, host: &mut impl Host) {
        self.input_ended = true;
        self.advance(now, host);
    }

    /// Returns the error that replaces `response` if it does not fit in the output. `fits` is
    /// false if all connections together hold too much output.
    ///
    /// Small replies may have widened the window beyond what large ones allow. A read then gets
    /// `BUSY`, and the output has drained by the time the client sees this error. A transaction
    /// with changes keeps a small result. A large result becomes an error with the effect
    /// *applied*.
    pub fn refusal(&self, response: &Response, fits: bool) -> Option<Response> {
        if fits && self.output.len() + self.overlapping.held_bytes() <= self.most_output_bytes {
            return None;
        }
        let is_read = match response {
            Response::Value { .. }
            | Response::Values(_)
            | Response::Scan(_)
            | Response::Stale { .. }
            | Response::Detailed { .. } => true,
            Response::Txn(result) if result.has_changes() => {
                let message = "the transaction was applied, but its result has no space in the output: the client requests more than it reads";
                let error = ErrorReply::new(ErrorCode::ReplyTooLarge, Effect::Applied, message);
                return (result.entry_bytes() > LARGE_RESULT_BYTES)
                    .then_some(Response::Error(error));
            }
            Response::Txn(result) => result.entry_bytes() > 0,
            // A grant has one lease and no keys. All other requests with this reply may be
            // repeated.
            Response::Leases(reply) => reply.leases.len() > 1 || !reply.keys.is_empty(),
            // The client asks again from the same sequence number.
            Response::Changes { changes, .. } => !changes.changes.is_empty(),
            _ => false,
        };
        let message = "output: the client requests more than it reads";
        is_read.then(|| Response::Error(ErrorReply::new(ErrorCode::Busy, Effect::None, message)))
    }

    /// Takes the node's reply to a command. Returns whether the client may ask later what the
    /// request waited for.
    #[inline]
    pub fn deliver(&mut self, now: Nanos, opcode: Opcode, id: u64, reply: Reply) -> bool {
        match &mut self.protocol {
            Protocol::Etcd(etcd) => {
                etcd.deliver(id, reply);
                self.active_at = now;
                false
            }
            // The call was cancelled.
            Protocol::Ended(_) => false,
            _ => self.encode_reply(now, opcode, id, &reply.into_response()),
        }
    }

    /// Appends a reply in BeachDB's own protocol to the output.
    fn encode_reply(
        &mut self,
        now: Nanos,
        opcode: Opcode,
        request_id: u64,
        response: &Response,
    ) -> bool {
        self.awaits_login &= opcode != Opcode::Auth;
        let Some(Unanswered { explain, .. }) = self.in_flight.remove(request_id) else {
            log::error!("clients: dropped a second reply to a request request={request_id}");
            return false;
        };

        if matches!(self.protocol, Protocol::Text) {
            self.write_text_reply(now, opcode, request_id, response);
        } else {
            let before = self.output.len();
            self.write(now, |out| response.encode(out, opcode.byte(), request_id));
            self.in_flight.adjust_window(response, self.output.len() - before);
        }
        self.active_at = now;

        if let Response::Error(error) = response {
            // An AUTH that expires before its hash has not reached the node.
            self.has_invalid_auth |=
                opcode == Opcode::Auth && error.code == ErrorCode::DeadlineExceeded;
            if error.code.closes_connection() {
                self.close_gently();
            }
            self.leaving |= error.code == ErrorCode::ShuttingDown;
        }
        self.send_due_goodbye(now);
        self.refuse_cut_frame(now);
        explain
    }

    /// Ends the connection with an error if its input has ended inside a frame. The error follows
    /// all replies, because a client stops reading at an error about the connection.
    #[inline]
    fn refuse_cut_frame(&mut self, now: Nanos) {
        if !self.input_ended || self.owes_replies() {
            return;
        }
        let Some(frame) = self.partial_frame() else { return };

        let message = format!("the input ended inside a frame: {frame}; check the length field");
        let error = ErrorReply::new(ErrorCode::BadFrame, Effect::NotApplied, message);
        self.refuse_frame(now, frame.request_id(), &error);
        self.close_gently();
    }

    /// The frame whose remaining bytes the connection waits for.
    fn partial_frame(&self) -> Option<PartialFrame<'_>> {
        let is_waiting = matches!(self.protocol, Protocol::Binary) && self.input.is_starved();
        if !is_waiting || self.input.pending().is_empty() {
            return None;
        }
        Some(PartialFrame(self.input.pending()))
    }

    /// Sends the client the reason why the connection ends, and takes no further input.
    pub fn refuse(&mut self, now: Nanos, error: &ErrorReply) {
        let speaks_text = self.speaks_text();
        match &mut self.protocol {
            Protocol::Etcd(etcd) => etcd.stop(&mut self.output),
            Protocol::Ended(_) => {}
            _ if speaks_text => self.write_text_error(now, error.clone()),
            _ => self.refuse_frame(now, 0, error),
        }
        self.close_gently();
    }

    /// The server is about to stop, so a client of etcd's API is asked to use another node.
    pub(crate) fn wind_down(&mut self) {
        self.is_winding_down = true;
        if let Protocol::Etcd(etcd) = &mut self.protocol {
            etcd.wind_down();
            if etcd.is_finished() {
                self.close_gently();
            }
        }
    }

    /// Sends the goodbye after the node's last reply, and takes no further input. The client learns
    /// that its unanswered requests were not processed. They may be buffered here or still on the
    /// network, or they may have reached the node after it was drained.
    pub fn say_goodbye(&mut self, now: Nanos) {
        if self.closing && !self.leaving {
            // The client has already received the reason why the connection ends.
            return self.close_gently();
        }
        self.in_flight = InFlight::default();
        self.abandon_text_commands(now, &goodbye());
        self.leaving = true;
        self.send_due_goodbye(now);
        self.close_gently();
    }

    /// Sends the goodbye if the server stops and no request is in flight.
    fn send_due_goodbye(&mut self, now: Nanos) {
        if !self.leaving || self.owes_replies() {
            return;
        }
        self.leaving = false;
        if self.speaks_text() && self.closing {
            // The reply to one of the client's commands was `SHUTTING_DOWN` already.
            return;
        }
        self.refuse(now, &goodbye());
    }

    /// Takes no further input. The connection is finished after its last reply is sent.
    pub(crate) fn close_gently(&mut self) {
        self.closing = true;
        self.input.clear();
        if self.etcd().is_some() {
            self.protocol = Protocol::Ended(Wire::Http);
        }
    }

    /// Whether the loop should serve this connection again in the same turn. Never for etcd's API,
    /// whose ready responses are sent first.
    #[must_use]
    pub(crate) fn wants_another_round(&self) -> bool {
        self.etcd().is_none() && self.can_resume()
    }

    /// The bytes of unparsed input. With etcd's API, this includes the memory of the calls.
    pub fn held_bytes(&self) -> usize {
        self.etcd().map_or(self.input.pending().len(), EtcdPort::held_bytes)
    }

    /// All memory that the client makes the node hold: its input, its unanswered requests, and its
    /// replies.
    pub fn memory_bytes(&self) -> usize {
        self.held_bytes() + self.in_flight.bytes() + self.unsent_bytes()
    }

    /// The memory of the replies that the client has not received yet.
    pub(crate) fn unsent_bytes(&self) -> usize {
        let held = self.etcd().map_or(self.overlapping.held_bytes(), EtcdPort::unsent_bytes);
        self.output.held_bytes() + held
    }

    /// Since when the client has taken none of these replies, although it could have.
    pub(crate) fn unread_since(&self) -> Option<Nanos> {
        if !self.output.is_empty() {
            return Some(self.taken_at);
        }
        self.etcd()?.blocked_since().filter(|_| !self.can_resume())
    }

    /// Ends the gRPC calls whose responses the client does not take. Returns false if it does not
    /// even read its socket.
    pub(crate) fn reset_unread_calls(&mut self) -> bool {
        match &mut self.protocol {
            Protocol::Etcd(etcd) if self.output.is_empty() && etcd.blocked_since().is_some() => {
                etcd.reset_blocked();
                true
            }
            _ => false,
        }
    }

    /// Whether the client has sent nothing for `silence_ns`, or its incomplete frame is older than
    /// the default deadline.
    pub(crate) fn has_stalled_input(&self, now: Nanos, silence_ns: u64) -> bool {
        let age_ms = now.since(self.input.partial_since().unwrap_or(now)) / 1_000_000;
        now.since(self.received_at) >= silence_ns || age_ms > DEFAULT_DEADLINE_MS
    }

    /// Its incomplete requests, each with its bytes. Only etcd's API has calls.
    pub(crate) fn incomplete(&self) -> Vec<(Option<CallId>, usize)> {
        match self.etcd() {
            Some(etcd) => etcd.incomplete().into_iter().map(|(id, len)| (Some(id), len)).collect(),
            None if self.held_bytes() > 0 => vec![(None, self.held_bytes())],
            None => Vec::new(),
        }
    }

    /// The number of its requests that the node has not answered.
    pub fn requests_in_flight(&self) -> usize {
        self.etcd().map_or(self.in_flight.len(), EtcdPort::requests_in_flight)
    }

    /// Whether the client uses etcd's API.
    pub(crate) fn speaks_etcd(&self) -> bool {
        matches!(self.protocol, Protocol::Etcd(_) | Protocol::Ended(Wire::Http))
    }

    /// Whether the client uses HTTP/2.
    pub(crate) fn is_http2(&self) -> bool {
        self.etcd().is_some_and(EtcdPort::is_http2)
    }

    /// The time since the connection was last active.
    pub(crate) const fn silence(&self, now: Nanos) -> u64 {
        now.since(self.active_at)
    }

    /// Unsent replies.
    pub fn output(&self) -> &SendBuffer {
        &self.output
    }

    /// Unsent replies, for sending. After it has sent some, the caller calls [`Connection::taken`].
    pub fn output_mut(&mut self) -> &mut SendBuffer {
        &mut self.output
    }

    /// The client took reply bytes.
    pub fn taken(&mut self, now: Nanos) {
        self.taken_at = now;
        self.active_at = now;
    }

    /// Whether the loop should read more bytes from the socket.
    pub fn wants_bytes(&self) -> bool {
        let is_starved = self.etcd().map_or(self.input.is_starved(), EtcdPort::wants_bytes);
        is_starved && !self.closing && !self.input_ended && !self.paused()
    }

    /// Whether another round may find a request, and is allowed to take it.
    pub fn can_resume(&self) -> bool {
        let has_work = match self.etcd() {
            Some(etcd) => etcd.is_runnable() && !etcd.waits_for_socket(&self.output),
            None => !self.input.is_starved(),
        };
        has_work && !self.closing && !self.paused()
    }

    /// Whether the connection will produce no more requests and no more output.
    pub fn finished(&self) -> bool {
        let is_parsed = self.input_ended && self.input.is_starved() && self.etcd().is_none();
        (self.closing || is_parsed) && !self.owes_replies() && self.output.is_empty()
    }

    /// When the connection was last active, if no request is in flight and the client has taken all
    /// replies.
    pub(crate) fn idle_since(&self) -> Option<Nanos> {
        (!self.is_busy() && self.output.is_empty()).then_some(self.active_at)
    }

    /// Whether the client has closed its sending side.
    pub(crate) fn input_ended(&self) -> bool {
        self.input_ended
    }

    /// Whether the client has taken no bytes for too long. It is meaningful only while some are
    /// unsent.
    pub(crate) fn has_stopped_reading(&self, now: Nanos, timeouts: Timeouts) -> bool {
        now.since(self.taken_at) > timeouts.frame
    }

    /// Bytes of the client wait in its socket for their turn. This delay does not count against the
    /// client.
    pub(crate) fn left_waiting(&mut self, now: Nanos) {
        self.input.note_pause(now);
    }

    /// Gives the incomplete request `ns` more time.
    pub(crate) fn excuse_delay(&mut self, now: Nanos, ns: u64) {
        self.input.excuse_delay(now, ns);
    }

    /// Ends the connection if the client has not sent or read for too long. Frees the spare memory
    /// of an idle connection.
    pub fn check_time(&mut self, now: Nanos, timeouts: Timeouts) -> TimeCheck {
        let is_unread = self.unread_since().is_some_and(|since| now.since(since) > timeouts.frame);
        if let Protocol::Etcd(etcd) = &mut self.protocol {
            if is_unread && etcd.blocks_much() {
                return TimeCheck::NotReading;
            }
            etcd.tick(now);
        }
        if self.paused() {
            self.input.note_pause(now);
        }
        if !self.output.is_empty() {
            return if self.has_stopped_reading(now, timeouts) {
                TimeCheck::NotReading
            } else {
                TimeCheck::InTime
            };
        }
        let is_idle = self.input.partial_since().is_none() && !self.is_busy();
        let (code, message) = if self.input.is_slow(now, self.received_at, timeouts) {
            (ErrorCode::SlowFrame, "the request was not completed in time")
        } else if is_idle && now.since(self.active_at) > timeouts.idle {
            (ErrorCode::IdleTimeout, "the connection was idle for too long")
        } else {
            self.trim();
            return TimeCheck::InTime;
        };
        if self.closing {
            return TimeCheck::NotReading;
        }
        let message = match self.partial_frame() {
            Some(frame) => format!("{message}: {frame}"),
            None => message.to_owned(),
        };
        self.refuse(now, &ErrorReply::new(code, Effect::NotApplied, message));
        TimeCheck::TimedOut
    }

    /// Whether the connection waits for the rest of a large frame.
    pub(crate) const fn can_skip_frame(&self) -> bool {
        // Only a binary frame announces its length.
        self.input.is_starved() && self.input.need() >= SKIP_FROM_BYTES
    }

    /// Drops a large incomplete frame, because all connections together hold too much input. The
    /// frame gets `BUSY` with `retry_after_ms` now, and its other bytes are skipped as they arrive.
    /// Returns false if there is no such frame.
    pub fn skip_partial_frame(&mut self, now: Nanos, retry_after_ms: u32) -> bool {
        let Some(head) = self.input.pending().first_chunk().filter(|_| self.can_skip_frame())
        else {
            return false;
        };
        let header = frame::parse_header(head);
        self.input.skip_pending_frame();
        let message = "input: the server holds too many incomplete requests";
        let mut error = ErrorReply::new(ErrorCode::Busy, refused(&header), message);
        error.retry_after_ms = retry_after_ms;
        self.answer_frame(now, &header, error);
        true
    }

    /// Ends the connection if it holds an incomplete request, and returns whether it did. This
    /// frees input that cannot be skipped, such as a text line.
    pub(crate) fn refuse_partial(&mut self, now: Nanos) -> bool {
        let is_waiting = self.input.is_starved() || self.etcd().is_some();
        let is_partial = is_waiting && !self.closing && self.held_bytes() > 0;
        if is_partial {
            let message = "input: the server holds too many incomplete requests";
            self.refuse(now, &ErrorReply::new(ErrorCode::SlowFrame, Effect::NotApplied, message));
        }
        is_partial
    }

    /// The transport and the calls, while the client uses etcd's API.
    pub(crate) fn etcd(&self) -> Option<&EtcdPort> {
        if let Protocol::Etcd(etcd) = &self.protocol { Some(etcd) } else { None }
    }

    pub(crate) fn etcd_mut(&mut self) -> Option<&mut EtcdPort> {
        if let Protocol::Etcd(etcd) = &mut self.protocol { Some(etcd) } else { None }
    }

    /// Whether the client would read an error as text. The first byte decides this, because a line
    /// that turns out to be HTTP gets its own refusal.
    fn speaks_text(&self) -> bool {
        match self.protocol {
            Protocol::Text => true,
            Protocol::Undecided => {
                classify(self.input.pending().get(..1).unwrap_or_default()) == Wire::Inline
            }
            Protocol::Binary | Protocol::Etcd(_) | Protocol::Ended(_) => false,
        }
    }

    /// Whether replies must be sent before the connection ends. Calls of etcd's API are cancelled
    /// instead.
    fn owes_replies(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Whether a request or a call is unanswered.
    fn is_busy(&self) -> bool {
        self.owes_replies() || self.etcd().is_some_and(EtcdPort::is_busy)
    }

    fn paused(&self) -> bool {
        let is_full = match self.protocol {
            Protocol::Binary => self.in_flight.is_full(self.most_in_flight_bytes),
            _ => self.awaits_text_replies(),
        };
        is_full || self.awaits_login || self.output.len() >= CONNECTION_OUTPUT_SOFT_BYTES
    }

    /// Whether the input, which now ends with `fresh`, is still one line without an end. Only
    /// `fresh` is searched, because a search of the whole line for each byte takes quadratic time.
    fn is_line_open(&self, fresh: &[u8], host: &impl Host) -> bool {
        let most = || if host.needs_login() { MAX_LOGIN_FRAME_BYTES } else { MAX_INLINE_BYTES };
        self.input.is_starved()
            && self.speaks_text()
            && self.input.pending().len() <= most()
            && !fresh.contains(&b'\n')
    }

    fn trim(&mut self) {
        self.output.trim();
        self.input.trim();
        self.in_flight.trim();
        self.overlapping.trim();
    }

    /// Takes one round of requests from `bytes`, and returns the number of bytes used. A closing
    /// connection uses all of them.
    fn parse(&mut self, now: Nanos, bytes: &[u8], host: &mut impl Host) -> usize {
        let mut used = 0;
        let mut round_left = if host.has_time() { REQUESTS_PER_ROUND } else { 0 };
        self.input.begin_parse();
        while round_left > 0 && !self.closing && !self.paused() {
            round_left -= 1;
            let rest = &bytes[used..];
            let step = match self.protocol {
                _ if rest.is_empty() => Step::Need(0),
                _ if self.input.is_skipping() => Step::Used(self.input.take_skipped(rest.len())),
                Protocol::Binary => self.take_frame(now, rest, host),
                Protocol::Text => self.take_line(now, rest, host),
                Protocol::Undecided => self.decide_protocol(now, rest, host),
                Protocol::Etcd(_) | Protocol::Ended(_) => unreachable!("they use all bytes"),
            };
            match step {
                Step::Used(n) => used += n,
                Step::EndRound(n) => {
                    used += n;
                    break;
                }
                Step::Skip(n) => self.input.skip(n),
                Step::Need(n) => {
                    self.input.starve(n);
                    break;
                }
            }
        }
        if self.closing { bytes.len() } else { used }
    }

    /// Takes the frame that begins `input`.
    fn take_frame(&mut self, now: Nanos, input: &[u8], host: &mut impl Host) -> Step {
        match frame::decode(input, self.crc) {
            Ok(Decoded::Frame { header, body, consumed }) => {
                match self.take_request(now, &header, body, host) {
                    Some(opcode) if opcode.is_document() => Step::EndRound(consumed),
                    _ => Step::Used(consumed),
                }
            }
            Ok(Decoded::Incomplete { need })
                if need > MAX_LOGIN_FRAME_BYTES && host.needs_login() =>
            {
                let Some(head) = input.first_chunk() else { return Step::Need(need) };
                let header = frame::parse_header(head);
                let message = "this server requires authentication: log in before you send a request of this size";
                let error = ErrorReply::new(ErrorCode::Unauthenticated, refused(&header), message);
                host.audit(AuditEvent::TOO_LARGE);
                self.answer_frame(now, &header, error);
                Step::Skip(header.length as usize)
            }
            Ok(Decoded::Incomplete { need }) => Step::Need(need),
            Err(e) => {
                self.refuse_frame(now, e.request_id(), &e.reply());
                Step::Used(input.len())
            }
        }
    }

    /// Passes a request to the node and returns its opcode, or replies to it with an error.
    fn take_request(
        &mut self,
        now: Nanos,
        header: &FrameHeader,
        body: &[u8],
        host: &mut impl Host,
    ) -> Option<Opcode> {
        let id = header.request_id;
        let request = match Request::decode_frame(header, body) {
            Ok(request) => request,
            // A peer understands a connection error, but not a reply to a request.
            Err(e @ RequestError::PeerFrame { .. }) => {
                self.refuse_frame(now, id, &e.reply());
                return None;
            }
            Err(e) => {
                self.has_failed_hello |= Opcode::from_u8(header.opcode) == Some(Opcode::Hello);
                self.has_invalid_auth |= Opcode::from_u8(header.opcode) == Some(Opcode::Auth);
                self.answer_frame(now, header, e.reply());
                return None;
            }
        };
        let opcode = request.opcode();
        if (self.has_failed_hello || self.has_invalid_auth) && opcode.is_write() {
            let first = if self.has_failed_hello { "HELLO" } else { "AUTH" };
            let message = format!(
                "the last {first} of this connection was refused; send it again before a write"
            );
            let error = ErrorReply::new(ErrorCode::BadRequest, Effect::NotApplied, message);
            self.answer_frame(now, header, error);
            return None;
        }
        let explain = header.flags & FLAG_EXPLAIN != 0;
        let is_watch = matches!(request, Request::Watch { .. });
        if !self.in_flight.insert(Unanswered { id, bytes: header.length, explain, is_watch }) {
            let message = format!("request id {id} is already in flight on this connection");
            let error = ErrorReply::new(ErrorCode::DuplicateRequestId, refused(header), message);
            self.answer_frame(now, header, error);
            return None;
        }
        let deadline_ms = header.word;
        let time = self.lifetime(deadline_ms);
        let wants_details = header.flags & frame::FLAG_DETAILS != 0;
        let Receipt { refusal, login } =
            host.submit_request(id, request, wants_details, time, header.length as usize);
        self.in_flight.refused += usize::from(refusal == Some(ErrorCode::Busy));
        if opcode == Opcode::Hello {
            self.has_failed_hello = refusal.is_some();
        }
        if let Some(step) = login {
            self.has_invalid_auth = step == LoginStep::Refuse;
            self.awaits_login = step == LoginStep::Delay;
        }
        Some(opcode)
    }

    /// Replies to a frame that does not reach the node.
    fn answer_frame(&mut self, now: Nanos, header: &FrameHeader, error: ErrorReply) {
        self.closing |= error.code.closes_connection();
        self.write(now, |out| Response::Error(error).encode(out, header.opcode, header.request_id));
    }

    /// Ends the connection with an error. `request_id` names the frame that caused it, or is 0.
    fn refuse_frame(&mut self, now: Nanos, request_id: u64, error: &ErrorReply) {
        self.write(now, |out| encode_connection_error(out, request_id, error));
        self.closing = true;
    }

    /// Appends to the output. If that is empty, the client's time to read starts now.
    fn write(&mut self, now: Nanos, encode: impl FnOnce(&mut Vec<u8>)) {
        if self.output.is_empty() {
            self.taken_at = now;
        }
        self.output.append(encode);
    }

    /// The time from a request's arrival to its deadline. A `deadline_ms` of 0 selects the default.
    fn lifetime(&self, deadline_ms: u32) -> Range<Nanos> {
        let ms = match u64::from(deadline_ms) {
            0 => DEFAULT_DEADLINE_MS,
            ms => ms.min(MAX_DEADLINE_MS),
        };
        self.received_at..self.received_at.plus(ms * 1_000_000)
    }

    /// Chooses the protocol from the first bytes of the connection.
    #[cold]
    fn decide_protocol(&mut self, now: Nanos, bytes: &[u8], host: &mut impl Host) -> Step {
        match classify(bytes) {
            Wire::Empty => Step::Need(0),
            Wire::Binary => {
                self.protocol = Protocol::Binary;
                Step::Used(0)
            }
            Wire::Inline => {
                let step = self.take_line(now, bytes, host);
                // An incomplete line may still turn out to be HTTP.
                if !matches!(step, Step::Need(_)) {
                    self.protocol = Protocol::Text;
                }
                step
            }
            Wire::Http if let Some(mut etcd) = EtcdPort::of_request(bytes, host.api()) => {
                // A gRPC client sends no call before the server's first frame. If the connection
                // ends without one, the client uses its other nodes.
                let is_unserved = etcd.is_http2()
                    && (self.is_winding_down
                        || host.view().is_starting
                        || host.availability() == Availability::Closed);
                let is_held = is_unserved && !self.is_winding_down && host.holds_connection();
                if is_held {
                    etcd.hold();
                }
                self.protocol = Protocol::Etcd(Box::new(etcd));
                if is_unserved && !is_held {
                    self.close_gently();
                }
                self.drive_etcd(now, bytes, host);
                Step::Used(bytes.len())
            }
            wire => {
                log::debug!("clients: another protocol on the client port protocol={wire:?}");
                self.refuse_protocol(now, wire);
                Step::Used(bytes.len())
            }
        }
    }

    /// Ends a connection whose protocol this port does not serve, with an error in that protocol.
    fn refuse_protocol(&mut self, now: Nanos, wire: Wire) {
        self.protocol = Protocol::Ended(wire);
        self.write(now, |out| out.extend(wire.refusal().unwrap_or_default()));
        self.close_gently();
    }

    fn drive_etcd(&mut self, now: Nanos, fresh: &[u8], host: &mut impl Host) {
        let Protocol::Etcd(etcd) = &mut self.protocol else { return };
        if self.output.is_empty() {
            self.taken_at = now;
        }
        if host.has_time() {
            etcd.drive(now, fresh, host, &mut self.output);
        } else {
            etcd.buffer(fresh);
        }
        if etcd.is_finished() || self.input_ended && !etcd.has_work() {
            etcd.abandon(now, host);
            self.close_gently();
        }
    }
}

/// The received bytes of an incomplete frame. Its text names the expected and the actual length.
struct PartialFrame<'a>(&'a [u8]);

impl PartialFrame<'_> {
    /// The id in the header, or 0 if the header is incomplete.
    fn request_id(&self) -> u64 {
        self.0.first_chunk().map_or(0, |head| frame::parse_header(head).request_id)
    }
}

impl fmt::Display for PartialFrame<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.first_chunk() {
            Some(length) => write!(f, "its length is {} bytes", u32::from_be_bytes(*length))?,
            None => write!(f, "its header needs {HEADER_BYTES} bytes")?,
        }
        write!(f, ", but only {} arrived", self.0.len())
    }
}

fn goodbye() -> ErrorReply {
    let message = "the server is shutting down; requests without a reply were not processed";
    ErrorReply::new(ErrorCode::ShuttingDown, Effect::NotApplied, message)
}

/// The effect that the refusal of this frame reports.
fn refused(header: &FrameHeader) -> Effect {
    Opcode::from_u8(header.opcode).map_or(Effect::NotApplied, Effect::refused)
}

#[cfg(test)]
mod tests;
