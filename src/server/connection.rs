//! One client connection as a state machine: bytes in, requests out; responses in, bytes out. It
//! has no socket.
//!
//! ```text
//!            ┌─ first byte 00 ──────▶ binary: frames, pipelined, answered by request id ─┐
//!  undecided ┼─ a text line ────────▶ inline: one command at a time, answered in order ──┼─▶ closing ─▶ finished
//!            ├─ HTTP/2, POST /v3/… ─▶ etcd's API: everything is passed to `etcd` ────────┤
//!            └─ TLS, HTTP, noise ───▶ told what this port speaks ───────────────────────┘
//! ```
//!
//! Invariants:
//! - `pending` holds the bytes that are not yet parsed: less than one frame, or what had arrived
//!   when the connection was paused. A frame's length is checked against the limit before `pending`
//!   grows for it.
//! - *Paused* means that no further request is taken: too many are in flight, by number, by their
//!   bytes, or for the size of their replies, too many reply bytes are unsent, a login is delayed,
//!   or an inline command has no answer yet. Pausing never drops bytes; the server stops reading
//!   and TCP does the rest.
//! - *Watches* take no place of other requests, because they may wait for minutes. They have a
//!   limit of their own. A text connection, which has one command in flight, waits for them like
//!   for all others.
//! - *Refused together*: of what is refused at once a few take no place in a turn, so that they
//!   leave in one write, which costs more than they do.
//! - *In rounds*: one call takes at most [`REQUESTS_PER_ROUND`] requests; what is left over waits
//!   for [`Connection::resume`], behind the other connections. A request for a document ends the
//!   round.
//! - Every request handed to the [`Sink`] gets exactly one [`Connection::reply`], or the connection
//!   goes away.
//! - *Closing* takes no further input; what is in flight is still answered and sent before the
//!   connection is finished.
//! - *Goodbye*: when the server stops, the last frame of a connection is the error `SHUTTING_DOWN`
//!   about no request in particular. All that was taken is answered before it, so a client knows
//!   that the rest was not, and sends it elsewhere.
//!
//! What it does not do: admit requests (the node does) and read clocks (the loop brings the time).

use super::config::Config;
use super::config::settings::{FRAME_TIMEOUT, IDLE_TIMEOUT};
use super::etcd::EtcdPort;
use super::in_flight::{InFlight, Unanswered};
use super::output::Output;
use beachdb_base::Nanos;
use beachdb_base::access::Verifier;
use beachdb_base::change::Change;
use beachdb_base::limits::{
    CONNECTION_OUTPUT_SOFT_BYTES, DEFAULT_DEADLINE_MS, MAX_CONNECTION_IN_FLIGHT, MAX_DEADLINE_MS,
    MAX_INLINE_BYTES, REQUESTS_PER_ROUND, RequestMemory, SMALL_READ_BYTES,
};
pub use beachdb_etcd::NodeView;
use beachdb_proto::frame::{self, CrcPolicy, Decoded, FLAG_EXPLAIN, FrameHeader};
use beachdb_proto::inline::{self, InlineCommand, InlineRequest};
use beachdb_proto::response::encode_connection_error;
use beachdb_proto::{
    Effect, ErrorCode, ErrorReply, Opcode, Request, RequestError, Response, Wire, classify,
};
use std::time::Duration;

/// The time to receive a request is `--frame-timeout` plus one second for each of this many bytes
/// received, because a large request takes long over a slow network. A request that stops arriving
/// gets no extra time, because it occupies memory. The same applies between nodes.
const FRAME_BYTES_PER_S: usize = 64 << 10;
/// The longest frame that is buffered for a client that must still log in; HELLO and AUTH fit. A
/// longer one that does not arrive at once is skipped and answered with `UNAUTHENTICATED`.
pub(crate) const MAX_LOGIN_FRAME_BYTES: usize = 4 << 10;

/// A half-received frame at least this large may be skipped when the server is short of input
/// memory.
const SKIP_FROM_BYTES: usize = 64 << 10;
/// After a large request, the beginning of the next one keeps at most this much of its memory.
const SPARE_BYTES: usize = 16 << 10;
/// Requests that a fresh connection may have in flight: the replies to so few fit in the output,
/// however large.
const FIRST_WINDOW: usize = 4;
/// The entries in the result of a transaction with changes may have so many bytes even if the
/// output has no room for them.
const LARGE_RESULT_BYTES: usize = 4 << 10;
/// An inline command's id; there is only ever one of them in flight.
const INLINE_ID: u64 = 0;
/// The request id in the frames that HEX shows: a binary client's first.
const SHOWN_ID: u64 = 1;

/// A request on its way to the node.
#[derive(Debug)]
pub struct Incoming<'a> {
    /// The client's id for it.
    pub request_id: u64,
    /// What it asks.
    pub request: Request<'a>,
    /// When its last byte came.
    pub received_at: Nanos,
    /// When its client stops waiting.
    pub deadline: Nanos,
    /// Bytes it took on the wire.
    pub bytes: usize,
}

/// What the server does with an AUTH that arrives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoginStep {
    /// The node checks it now.
    Check,
    /// The node checks it later, and the next requests of the connection wait for the reply.
    Delay,
    /// Too many logins wait. It gets `BUSY`, and the node does not see it.
    Refuse,
}

/// Takes the requests of a connection.
pub trait Sink {
    /// One complete, well-formed request.
    fn request(&mut self, incoming: Incoming<'_>);
    /// Whether the client must log in first: no large frame is collected for it.
    fn is_stranger(&self) -> bool;
    /// The error of this request, the last one, if it is already refused. The reply is sent at the
    /// end of the turn, like all others.
    fn refusal(&self, _request_id: u64) -> Option<ErrorCode> {
        None
    }
    /// The next AUTH is known to be no guess, so it needs no delay.
    fn vouch_for_login(&mut self) {}
    /// What has happened to the last AUTH.
    fn login_step(&self) -> LoginStep {
        LoginStep::Check
    }
    /// Whether this turn has time for requests. If not, the connection only keeps the new bytes.
    fn has_time(&self) -> bool {
        true
    }
    /// What the node knows without a request.
    fn view(&self) -> NodeView {
        NodeView::default()
    }
    /// The verifier of a user's token; [`Verifier::NOBODY`] if there is none.
    fn verifier(&self, _user: &str) -> Verifier {
        Verifier::NOBODY
    }
    /// Whether clients reach this node under this host name.
    fn is_own_name(&self, _name: &str) -> bool {
        false
    }
    /// This watch shall be answered now, even without a change.
    fn end_wait(&mut self, _request_id: u64) {}
}

/// Times after which a silent connection is given up, in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// Nothing in flight and no byte in either direction.
    pub idle: u64,
    /// From the first byte of a request to its last, beside what `FRAME_BYTES_PER_S` gives a large
    /// one that comes, and between two moments at which the client takes reply bytes.
    pub frame: u64,
}

impl Timeouts {
    /// Those of the settings.
    pub fn of(config: &Config) -> Self {
        let nanos = |d: Duration| u64::try_from(d.as_nanos()).unwrap_or(u64::MAX);
        Self { idle: nanos(config.get(&IDLE_TIMEOUT)), frame: nanos(config.get(&FRAME_TIMEOUT)) }
    }
}

/// What [`Connection::check_time`] found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Patience {
    /// All is well.
    Fine,
    /// The error has been queued for the client: send it and close.
    Told,
    /// The client does not read, so an error would not reach it: close.
    Deaf,
}

/// The state of one connection.
#[derive(Debug)]
pub struct Connection {
    crc: CrcPolicy,
    wire: Wire,
    /// Of a client of etcd's API, until the connection closes. Such a connection has no `pending`
    /// and no `in_flight`.
    etcd: Option<Box<EtcdPort>>,
    pending: Vec<u8>,
    /// `pending` is not worth parsing before it has this many bytes.
    need: usize,
    /// Bytes of a refused frame that are still to come and are dropped.
    skip: usize,
    /// Parsing stopped because bytes were missing, not because of a pause.
    starved: bool,
    in_flight: InFlight,
    /// Those in flight that were refused in this turn.
    refused: usize,
    /// Whether the last HELLO was refused, and whether the last AUTH has not reached the node. A
    /// client counts later writes as refused.
    has_failed_hello: bool,
    has_invalid_auth: bool,
    /// An AUTH waits for its check.
    awaits_login: bool,
    /// The requests that this round may still take.
    round_left: usize,
    /// HEX is on: a text client is shown the frames that a binary one would exchange.
    shows_frames: bool,
    /// For the text command in flight, should it find nothing.
    hint: Option<String>,
    /// Most requests in flight, as far as this client has earned it: one more with every reply, and
    /// half with a `BUSY`.
    window: usize,
    /// The largest reply lately.
    large_reply: usize,
    /// With so many bytes of requests in flight it is paused.
    most_in_flight_bytes: usize,
    output: Output,
    /// Above so many unsent bytes reads are answered `BUSY`.
    most_output_bytes: usize,
    /// The same for etcd's API, whose responses count as held input.
    most_etcd_bytes: usize,
    input_ended: bool,
    closing: bool,
    /// The server stops: after the last reply, the client receives `SHUTTING_DOWN` for its other
    /// requests.
    leaving: bool,
    /// When the first byte of the incomplete request came.
    partial_since: Option<Nanos>,
    /// Bytes received of the incomplete request, even if they are skipped.
    partial_bytes: usize,
    /// When it was last found paused, or with bytes in its socket that waited for their turn: until
    /// then the rest of that request could not be read.
    paused_at: Nanos,
    /// When bytes last came. What waits here behind a pause has its deadline from then on, and its
    /// time is counted.
    received_at: Nanos,
    /// The last byte in, or the last request answered.
    active_at: Nanos,
    /// When the client last took reply bytes, or the oldest unsent ones came.
    taken_at: Nanos,
}

impl Connection {
    /// A fresh one. `loopback`: the peer is on this machine and may leave checksums out.
    pub fn new(now: Nanos, loopback: bool) -> Self {
        let memory = RequestMemory::default();
        Self {
            crc: if loopback { CrcPolicy::OptionalOnLoopback } else { CrcPolicy::Required },
            wire: Wire::Empty,
            etcd: None,
            pending: Vec::new(),
            need: 0,
            skip: 0,
            starved: true,
            in_flight: InFlight::default(),
            refused: 0,
            has_failed_hello: false,
            has_invalid_auth: false,
            awaits_login: false,
            round_left: 0,
            shows_frames: false,
            hint: None,
            window: FIRST_WINDOW,
            large_reply: 0,
            most_in_flight_bytes: memory.connection_queued_bytes,
            output: Output::default(),
            most_output_bytes: memory.connection_output_bytes,
            most_etcd_bytes: memory.input_bytes / 2,
            input_ended: false,
            closing: false,
            leaving: false,
            partial_since: None,
            partial_bytes: 0,
            paused_at: now,
            received_at: now,
            active_at: now,
            taken_at: now,
        }
    }

    /// The same one with its part of so much memory.
    pub fn within(self, memory: &RequestMemory) -> Self {
        Self {
            most_in_flight_bytes: memory.connection_queued_bytes,
            most_output_bytes: memory.connection_output_bytes,
            most_etcd_bytes: memory.input_bytes / 2,
            ..self
        }
    }

    /// Bytes came in. `now` is when the loop learned of them: under load they wait for their turn,
    /// and deadlines do not wait.
    pub fn receive(&mut self, now: Nanos, fresh: &[u8], sink: &mut impl Sink) {
        (self.active_at, self.received_at) = (now, now);
        if self.etcd.is_some() {
            return self.drive_etcd(now, fresh, sink);
        }
        self.partial_bytes += fresh.len();
        if self.pending.is_empty() {
            let used = self.parse(now, fresh, sink);
            self.keep(&fresh[used..]);
        } else {
            self.keep(fresh);
            if !self.is_line_open(fresh, sink) {
                self.resume(now, sink);
            }
        }
        self.watch_partial(now);
    }

    /// The client does not use TLS, but this port requires it: replies with an error in the
    /// protocol of the client, which begins with `fresh`.
    pub fn ask_for_tls(&mut self, now: Nanos, fresh: &[u8]) {
        if self.closing {
            return;
        }
        self.wire = classify(fresh);
        if let Some(refusal) = self.wire.refusal() {
            self.say(now, |out| out.extend_from_slice(&refusal));
            return self.close_gently();
        }
        let message = "this port requires TLS: use --tls-ca FILE with beachctl, or connect with openssl s_client";
        let error = ErrorReply::new(ErrorCode::WrongProtocol, Effect::NotApplied, message);
        self.refuse(now, &error);
    }

    /// Goes on with the bytes that are there already, after a pause.
    pub fn resume(&mut self, now: Nanos, sink: &mut impl Sink) {
        if self.etcd.is_some() {
            return self.drive_etcd(now, &[], sink);
        }
        if self.pending.len() < self.need && !self.input_ended {
            self.starved = true;
            return;
        }
        let pending = std::mem::take(&mut self.pending);
        let used = self.parse(now, &pending, sink);
        self.pending = pending;
        if used == self.pending.len() {
            self.pending = Vec::new();
        } else if used > 0 {
            self.pending.drain(..used);
            self.partial_since = None;
            if self.pending.capacity() > SPARE_BYTES.max(2 * self.pending.len()) {
                self.pending.shrink_to_fit();
            }
        }
        self.watch_partial(now);
    }

    fn drive_etcd(&mut self, now: Nanos, fresh: &[u8], sink: &mut impl Sink) {
        let Some(etcd) = &mut self.etcd else { return };
        if self.output.is_empty() {
            self.taken_at = now;
        }
        etcd.drive(now, fresh, sink, &mut self.output);
        self.awaits_login |= sink.login_step() == LoginStep::Delay;
        if etcd.is_finished() || self.input_ended && !etcd.has_work() {
            etcd.abandon(now, sink);
            self.close_gently();
        }
    }

    /// The client has closed its sending side. Its requests are still answered.
    pub fn end_input(&mut self, now: Nanos, sink: &mut impl Sink) {
        self.input_ended = true;
        self.resume(now, sink);
    }

    /// `BUSY` instead of what a read has found, when the largest reply has no room beside the
    /// unsent ones: small replies had earned the client more requests in flight than have room for
    /// large ones. It reads that behind those, and then there is room again. Or when there is no
    /// room beside those to all clients (`has_room`). A transaction that has changed something
    /// keeps a small result, and a large one is replaced by an error that says that it was applied.
    pub fn refusal(&self, response: &Response, has_room: bool) -> Option<Response> {
        let waiting = self.etcd.as_ref().map_or(0, |etcd| etcd.unsent_bytes());
        let fits = self.output.len() + waiting <= self.most_output_bytes
            && waiting <= self.most_etcd_bytes;
        // The calls of a gRPC connection are independent, so a small one passes the large ones.
        let passes = || self.etcd.is_some() && found_bytes(response) < SMALL_READ_BYTES;
        if has_room && fits || passes() {
            return None;
        }
        let is_read = match response {
            Response::Value { .. }
            | Response::Values(_)
            | Response::Scan(_)
            | Response::Stale { .. } => true,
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

    /// The answer to a request that was given to the sink. Returns whether the client may ask later
    /// what the request waited for.
    pub fn reply(
        &mut self,
        now: Nanos,
        opcode: Opcode,
        request_id: u64,
        response: &Response,
    ) -> bool {
        self.awaits_login &= opcode != Opcode::Auth;
        if self.speaks_etcd() {
            self.active_at = now;
            self.etcd.iter_mut().for_each(|etcd| etcd.reply(request_id, response));
            return false;
        }
        let Some(Unanswered { explain, .. }) = self.in_flight.remove(request_id) else {
            log::error!("clients: dropped a second reply to a request request={request_id}");
            return false;
        };
        self.active_at = now;
        // All answers of a turn come at its end.
        self.refused = 0;
        if let Response::Error(error) = response {
            if error.code.closes_connection() {
                self.close_gently();
            }
            self.leaving |= error.code == ErrorCode::ShuttingDown;
        }
        let (text, before) = (self.speaks_text(), self.output.len());
        let (shows_frames, hint) = (self.shows_frames, self.hint.take());
        self.say(now, |out| match text {
            true => {
                if shows_frames {
                    let mut frame = Vec::new();
                    response.encode(&mut frame, opcode.byte(), SHOWN_ID);
                    inline::show_frame(out, "the reply", &frame);
                }
                inline::render_into(out, response);
                if let Some(hint) = &hint {
                    inline::add_hint(out, response, hint);
                }
            }
            false => response.encode(out, opcode.byte(), request_id),
        });
        let size = self.output.len() - before;
        self.large_reply = size.max(self.large_reply - self.large_reply / 16);
        // A client whose requests are refused is read more slowly: requests that wait in its socket
        // cost nothing, and a refusal does.
        self.window = match response {
            Response::Error(error) if error.code == ErrorCode::Busy => {
                (self.window / 2).max(FIRST_WINDOW)
            }
            _ => (self.window + 1).min(MAX_CONNECTION_IN_FLIGHT),
        };
        self.end_leaving(now);
        explain
    }

    /// Sends the client the reason why the connection ends, and takes no further input.
    pub fn refuse(&mut self, now: Nanos, error: &ErrorReply) {
        self.refuse_frame(now, 0, error);
    }

    /// The server has sent its last reply. Takes no further input, and tells the client that its
    /// requests without a reply were not processed: those that are held here in part or during a
    /// pause, those still on the network, and those that reached the node after its end.
    pub fn say_goodbye(&mut self, now: Nanos) {
        if self.closing && !self.leaving {
            // The client has already received the reason why the connection ends.
            return self.close_gently();
        }
        self.in_flight = InFlight::default();
        self.leaving = true;
        self.end_leaving(now);
        self.close_gently();
    }

    /// The goodbye, once everything that was taken is answered. A text client, which has one
    /// command in flight, reads it in the answer to that.
    fn end_leaving(&mut self, now: Nanos) {
        if !self.leaving || !self.in_flight.is_empty() {
            return;
        }
        self.leaving = false;
        if self.speaks_text() && self.closing {
            return;
        }
        let message = "the server is shutting down; requests without a reply were not processed";
        let error = ErrorReply::new(ErrorCode::ShuttingDown, Effect::NotApplied, message);
        self.refuse(now, &error);
    }

    /// Takes no further input. Finished when everything in flight is answered and sent.
    pub fn close_gently(&mut self) {
        self.closing = true;
        self.etcd = None;
        self.pending = Vec::new();
        self.partial_since = None;
    }

    /// Whether the loop should serve this connection again in the same turn. Never for etcd's API,
    /// whose ready responses are sent first.
    #[must_use]
    pub fn wants_another_round(&self) -> bool {
        self.etcd.is_none() && self.can_resume()
    }

    /// Half-received bytes that are held. With etcd's API, also what its calls hold.
    pub fn held_bytes(&self) -> usize {
        self.etcd.as_ref().map_or(self.pending.len(), |etcd| etcd.held_bytes())
    }

    /// All memory that the client makes the node hold: its input, its unanswered requests, and its
    /// replies.
    pub fn memory_bytes(&self) -> usize {
        self.held_bytes() + self.in_flight.bytes() + self.output.held_bytes()
    }

    /// The number of its requests that the node has not answered.
    pub fn requests_in_flight(&self) -> usize {
        self.etcd.as_ref().map_or(self.in_flight.len(), |etcd| etcd.requests_in_flight())
    }

    /// Whether the client uses etcd's API.
    pub fn speaks_etcd(&self) -> bool {
        self.wire == Wire::Http
    }

    /// The time since it was last active, if the client uses HTTP/2.
    pub(crate) fn http2_silence(&self, now: Nanos) -> Option<u64> {
        self.etcd.as_ref().filter(|etcd| etcd.is_http2()).map(|_| now.since(self.active_at))
    }

    /// What its held bytes cost the others: their number, times the nanoseconds since the
    /// incomplete request began.
    pub fn input_cost(&self, now: Nanos) -> u64 {
        if let Some(etcd) = &self.etcd {
            // Its watches may rightly be old, so only its size counts, like that of a request that
            // has waited for a second.
            return cost(etcd.held_bytes(), 1_000_000_000);
        }
        cost(self.pending.len(), now.since(self.partial_since.unwrap_or(now)))
    }

    /// Unsent replies.
    pub fn output(&self) -> &Output {
        &self.output
    }

    /// What they cost the others: bytes, times the nanoseconds since the client last took some.
    pub fn output_cost(&self, now: Nanos) -> u64 {
        cost(self.output.held_bytes(), now.since(self.taken_at))
    }

    /// Unsent replies, to send them. The caller says afterwards that bytes were taken:
    /// [`Connection::taken`].
    pub fn output_mut(&mut self) -> &mut Output {
        &mut self.output
    }

    /// The client took reply bytes.
    pub fn taken(&mut self, now: Nanos) {
        self.taken_at = now;
        self.active_at = now;
    }

    /// More bytes from the socket are welcome.
    pub fn wants_bytes(&self) -> bool {
        let is_starved = self.etcd.as_ref().map_or(self.starved, |etcd| etcd.wants_bytes());
        is_starved && !self.closing && !self.input_ended && !self.paused()
    }

    /// There may be a complete request in what was received, and it may be taken.
    pub fn can_resume(&self) -> bool {
        let has_work = self.etcd.as_ref().map_or(!self.starved, |etcd| etcd.is_runnable());
        has_work && !self.closing && !self.paused()
    }

    /// Nothing more will come out of this connection.
    pub fn finished(&self) -> bool {
        (self.closing || (self.input_ended && self.starved && self.etcd.is_none()))
            && self.in_flight.is_empty()
            && self.output.is_empty()
    }

    /// When the last byte came or the last request was answered, if none is in flight and the
    /// client has taken all replies.
    pub fn idle_since(&self) -> Option<Nanos> {
        (!self.is_busy() && self.output.is_empty()).then_some(self.active_at)
    }

    /// The client's end of the stream was seen.
    pub fn input_ended(&self) -> bool {
        self.input_ended
    }

    /// Whether the client takes no bytes, if there are any for it.
    pub fn is_deaf(&self, now: Nanos, timeouts: Timeouts) -> bool {
        now.since(self.taken_at) > timeouts.frame
    }

    /// Bytes of the client wait in its socket for their turn: it is the server that is slow.
    pub fn left_waiting(&mut self, now: Nanos) {
        self.paused_at = now;
    }

    /// Gives up on a client that is silent or deaf for too long, and gives back memory while it
    /// idles.
    pub fn check_time(&mut self, now: Nanos, timeouts: Timeouts) -> Patience {
        if let Some(etcd) = &mut self.etcd {
            if etcd.blocked_since().is_some_and(|since| now.since(since) > timeouts.frame) {
                return Patience::Deaf;
            }
            etcd.tick();
        }
        if self.paused() {
            self.paused_at = now;
        }
        if !self.output.is_empty() {
            return if self.is_deaf(now, timeouts) { Patience::Deaf } else { Patience::Fine };
        }
        let (code, what) = match self.partial_since {
            Some(since) if self.is_slow(now, since.max(self.paused_at), timeouts) => {
                (ErrorCode::SlowFrame, "the request was not completed in time")
            }
            None if !self.is_busy() && now.since(self.active_at) > timeouts.idle => {
                (ErrorCode::IdleTimeout, "the connection was idle for too long")
            }
            _ => {
                self.trim();
                return Patience::Fine;
            }
        };
        if self.closing {
            return Patience::Deaf;
        }
        self.refuse(now, &ErrorReply::new(code, Effect::NotApplied, what));
        Patience::Told
    }

    /// Whether the incomplete request, which could come since `begun`, takes too long, or has
    /// stopped coming.
    fn is_slow(&self, now: Nanos, begun: Nanos, timeouts: Timeouts) -> bool {
        let more_s = (self.partial_bytes / FRAME_BYTES_PER_S) as u64;
        now.since(begun) > timeouts.frame + more_s * 1_000_000_000
            || now.since(begun.max(self.received_at)) > timeouts.frame
    }

    /// Drops a large half-received frame: answers it `BUSY` now, to come again in `retry_after_ms`,
    /// and skips the rest of it as it comes. The way out when all connections together hold too
    /// many input bytes. False when there is no such frame.
    pub fn skip_partial_frame(&mut self, now: Nanos, retry_after_ms: u32) -> bool {
        let large = self.wire == Wire::Binary && self.starved && self.need >= SKIP_FROM_BYTES;
        let Some(head) = self.pending.first_chunk().filter(|_| large) else { return false };
        let header = frame::parse_header(head);
        self.skip = self.need - self.pending.len();
        self.need = 0;
        self.pending = Vec::new();
        let effect = Opcode::from_u8(header.opcode).map_or(Effect::NotApplied, Effect::refused);
        let message = "input: the server holds too many incomplete requests";
        let mut error = ErrorReply::new(ErrorCode::Busy, effect, message);
        error.retry_after_ms = retry_after_ms;
        self.answer_frame(now, &header, error);
        true
    }

    /// Ends the connection if it holds half a request: the way out where that cannot be skipped, as
    /// a line of text.
    pub fn refuse_partial(&mut self, now: Nanos) -> bool {
        let is_partial =
            (self.starved || self.etcd.is_some()) && !self.closing && self.held_bytes() > 0;
        if is_partial {
            let message = "input: the server holds too many incomplete requests";
            self.refuse(now, &ErrorReply::new(ErrorCode::SlowFrame, Effect::NotApplied, message));
        }
        is_partial
    }

    /// Whether a request or a call is unanswered.
    fn is_busy(&self) -> bool {
        !self.in_flight.is_empty() || self.etcd.as_ref().is_some_and(|etcd| etcd.is_busy())
    }

    fn paused(&self) -> bool {
        let is_full = match self.speaks_text() {
            true => !self.in_flight.is_empty(),
            false => {
                self.in_flight.working() >= self.most_in_flight()
                    || self.in_flight.len() >= 2 * MAX_CONNECTION_IN_FLIGHT
            }
        };
        is_full
            || self.awaits_login
            || self.in_flight.bytes() >= self.most_in_flight_bytes
            || self.output.len() >= CONNECTION_OUTPUT_SOFT_BYTES
    }

    /// As many requests as have replies that fit in the output together, judged by the last ones;
    /// so a client that asks for large values faster than it takes them waits, and is not closed.
    /// And a few that are refused.
    fn most_in_flight(&self) -> usize {
        let fitting = CONNECTION_OUTPUT_SOFT_BYTES / self.large_reply.max(1);
        self.window.min(fitting).max(1) + self.refused.min(FIRST_WINDOW)
    }

    fn speaks_text(&self) -> bool {
        match self.wire {
            Wire::Binary => false,
            // The first byte tells. A line that turns out to be HTTP is refused at once.
            Wire::Empty => {
                matches!(classify(self.pending.get(..1).unwrap_or_default()), Wire::Inline)
            }
            _ => true,
        }
    }

    /// Whether `pending`, now with `fresh` at its end, is still one line without an end. To look
    /// for that from the beginning of the line whenever a byte comes would take the square of its
    /// length.
    fn is_line_open(&self, fresh: &[u8], sink: &impl Sink) -> bool {
        let most = if sink.is_stranger() { MAX_LOGIN_FRAME_BYTES } else { MAX_INLINE_BYTES };
        self.starved && self.speaks_text() && self.pending.len() <= most && !fresh.contains(&b'\n')
    }

    fn keep(&mut self, rest: &[u8]) {
        if self.closing || rest.is_empty() {
            return;
        }
        // Grow as bytes come, and never past the frame that is being collected.
        if self.pending.capacity() - self.pending.len() < rest.len() {
            let wanted = self.pending.len() + rest.len();
            let target = (2 * wanted).min(self.need).max(wanted);
            self.pending.reserve_exact(target - self.pending.len());
        }
        self.pending.extend_from_slice(rest);
    }

    fn watch_partial(&mut self, now: Nanos) {
        let partial = self.starved && (!self.pending.is_empty() || self.skip > 0);
        match (partial, self.partial_since) {
            (true, None) => {
                (self.partial_since, self.partial_bytes) = (Some(now), self.pending.len());
            }
            (false, Some(_)) => self.partial_since = None,
            _ => {}
        }
    }

    fn trim(&mut self) {
        self.output.trim();
        self.in_flight.trim();
        if self.pending.is_empty() {
            self.pending = Vec::new();
        }
    }

    /// Takes requests from `input` until it is exhausted or the connection pauses; returns the
    /// bytes used.
    fn parse(&mut self, now: Nanos, input: &[u8], sink: &mut impl Sink) -> usize {
        let mut used = 0;
        self.round_left = if sink.has_time() { REQUESTS_PER_ROUND } else { 0 };
        self.starved = false;
        self.need = 0;
        while !self.closing && !self.paused() && self.round_left > 0 {
            self.round_left -= 1;
            let rest = &input[used..];
            let step = match self.wire {
                _ if self.skip > 0 => self.skip_bytes(rest),
                Wire::Binary => self.take_frame(now, rest, sink),
                _ => self.take_line(now, rest, sink),
            };
            match step {
                Some(n) => used += n,
                None => {
                    self.starved = true;
                    break;
                }
            }
        }
        if self.closing { input.len() } else { used }
    }

    fn skip_bytes(&mut self, rest: &[u8]) -> Option<usize> {
        let n = self.skip.min(rest.len());
        self.skip -= n;
        if self.skip == 0 {
            self.partial_since = None;
        }
        (n > 0).then_some(n)
    }

    fn take_frame(&mut self, now: Nanos, rest: &[u8], sink: &mut impl Sink) -> Option<usize> {
        match frame::decode(rest, self.crc) {
            Ok(Decoded::Frame { header, body, consumed }) => {
                self.take_request(now, &header, body, sink);
                Some(consumed)
            }
            Ok(Decoded::Incomplete { need })
                if need > MAX_LOGIN_FRAME_BYTES && sink.is_stranger() =>
            {
                self.skip_strangers_frame(now, rest);
                Some(0)
            }
            Ok(Decoded::Incomplete { need }) => {
                self.need = need;
                None
            }
            Err(e) => {
                self.refuse_frame(now, e.request_id(), &e.reply());
                Some(rest.len())
            }
        }
    }

    /// Answers the frame that begins `rest`, and skips it.
    fn skip_strangers_frame(&mut self, now: Nanos, rest: &[u8]) {
        let Some(head) = rest.first_chunk() else { return };
        let header = frame::parse_header(head);
        self.skip = header.length as usize;
        let effect = Opcode::from_u8(header.opcode).map_or(Effect::NotApplied, Effect::refused);
        let message =
            "this server requires authentication: log in before you send a request of this size";
        self.answer_frame(
            now,
            &header,
            ErrorReply::new(ErrorCode::Unauthenticated, effect, message),
        );
    }

    fn take_request(
        &mut self,
        now: Nanos,
        header: &FrameHeader,
        body: &[u8],
        sink: &mut impl Sink,
    ) {
        let request = match Request::decode_frame(header, body) {
            Ok(request) => request,
            // A peer understands refusals of the connection, not replies to requests.
            Err(e @ RequestError::PeerFrame { .. }) => {
                return self.refuse_frame(now, header.request_id, &e.reply());
            }
            Err(e) => {
                self.has_failed_hello |= Opcode::from_u8(header.opcode) == Some(Opcode::Hello);
                self.has_invalid_auth |= Opcode::from_u8(header.opcode) == Some(Opcode::Auth);
                return self.answer_frame(now, header, e.reply());
            }
        };
        let opcode = request.opcode();
        if (self.has_failed_hello || self.has_invalid_auth) && opcode.is_write() {
            let first = if self.has_failed_hello { "HELLO" } else { "AUTH" };
            let message = format!(
                "the last {first} of this connection was refused; send it again before a write"
            );
            let error = ErrorReply::new(ErrorCode::BadRequest, Effect::NotApplied, message);
            return self.answer_frame(now, header, error);
        }
        let explain = header.flags & FLAG_EXPLAIN != 0;
        let is_watch = matches!(request, Request::Watch { .. });
        let unanswered =
            Unanswered { id: header.request_id, bytes: header.length, explain, is_watch };
        if !self.in_flight.insert(unanswered) {
            let message =
                format!("request id {} is already in flight on this connection", header.request_id);
            let effect = Effect::refused(request.opcode());
            let error = ErrorReply::new(ErrorCode::DuplicateRequestId, effect, message);
            return self.answer_frame(now, header, error);
        }
        sink.request(Incoming {
            request_id: header.request_id,
            request,
            received_at: self.received_at,
            deadline: deadline(self.received_at, header.word),
            bytes: header.length as usize,
        });
        let refusal = sink.refusal(header.request_id);
        self.refused += usize::from(refusal == Some(ErrorCode::Busy));
        match opcode {
            Opcode::Hello => self.has_failed_hello = refusal.is_some(),
            Opcode::Auth => {
                self.has_invalid_auth = sink.login_step() == LoginStep::Refuse;
                self.awaits_login = sink.login_step() == LoginStep::Delay;
            }
            _ if opcode.is_document() => self.round_left = 0,
            _ => {}
        }
    }

    /// Takes a text line, or decides what the first bytes of the connection are.
    fn take_line(&mut self, now: Nanos, rest: &[u8], sink: &mut impl Sink) -> Option<usize> {
        if self.wire == Wire::Empty {
            let wire = classify(rest);
            match wire {
                Wire::Empty => return None,
                Wire::Binary => {
                    self.wire = Wire::Binary;
                    return Some(0);
                }
                Wire::Http if let Some(etcd) = EtcdPort::of_request(rest) => {
                    (self.wire, self.etcd) = (wire, Some(Box::new(etcd)));
                    self.drive_etcd(now, rest, sink);
                    return Some(rest.len());
                }
                _ => {}
            }
            if let Some(refusal) = wire.refusal() {
                log::debug!("clients: another protocol on the client port protocol={wire:?}");
                self.wire = wire;
                self.closing = true;
                self.say(now, |out| out.extend_from_slice(&refusal));
                return Some(rest.len());
            }
        }
        let end = rest.iter().position(|b| *b == b'\n').map(|at| at + 1);
        let is_long = end.is_none() && rest.len() > MAX_LOGIN_FRAME_BYTES && sink.is_stranger();
        let most = if is_long { MAX_LOGIN_FRAME_BYTES } else { MAX_INLINE_BYTES };
        let line = match end {
            Some(end) => &rest[..end],
            None if rest.len() > most => rest,
            // A last line without a line end is a line, but for writes.
            None if self.input_ended && !rest.is_empty() => rest,
            None => return None,
        };
        self.wire = Wire::Inline;
        if line.len() > most {
            let message = format!("a text line is at most {most} bytes");
            let error = ErrorReply::new(ErrorCode::FrameTooLarge, Effect::NotApplied, message);
            self.refuse(now, &error);
        } else {
            self.take_command(now, line, sink);
        }
        Some(line.len())
    }

    fn take_command(&mut self, now: Nanos, line: &[u8], sink: &mut impl Sink) {
        match inline::parse(line) {
            Ok(InlineCommand::Empty) => {}
            Ok(InlineCommand::Help(topic)) => {
                self.say(now, |out| out.extend(inline::help_text(topic).bytes()));
            }
            Ok(InlineCommand::Hex(on)) => {
                self.shows_frames = on;
                self.say(now, |out| out.extend(inline::hex_reply(on).bytes()));
            }
            Ok(InlineCommand::Quit) => {
                self.say(now, |out| out.extend(inline::BYE.bytes()));
                self.close_gently();
            }
            // Whoever sent it may have died in the middle of it.
            Ok(InlineCommand::Request(InlineRequest::Write { .. })) if !line.ends_with(b"\n") => {
                let message = "the last line may be incomplete: a write must end with a line break";
                let error = ErrorReply::new(ErrorCode::BadRequest, Effect::NotApplied, message);
                self.say(now, |out| inline::render_into(out, &Response::Error(error)));
            }
            Ok(InlineCommand::Request(request)) => {
                if self.shows_frames {
                    self.show_request(now, &request.as_request());
                }
                self.hint = request.hint();
                let bytes = line.len() as u32;
                let (id, explain, is_watch) = (INLINE_ID, false, false);
                self.in_flight.insert(Unanswered { id, bytes, explain, is_watch });
                sink.request(Incoming {
                    request_id: INLINE_ID,
                    request: request.as_request(),
                    received_at: self.received_at,
                    deadline: deadline(self.received_at, 0),
                    bytes: line.len(),
                });
            }
            Err(e) => self.say(now, |out| inline::render_into(out, &Response::Error(e.reply()))),
        }
    }

    /// HEX is on: the frame that a binary client would have sent.
    fn show_request(&mut self, now: Nanos, request: &Request<'_>) {
        let mut frame = Vec::new();
        request.encode(&mut frame, SHOWN_ID, 0).expect("a line is shorter than a frame");
        let name = request.opcode().name();
        self.say(now, |out| inline::show_frame(out, name, &frame));
    }

    /// Answers a frame without asking the node.
    fn answer_frame(&mut self, now: Nanos, header: &FrameHeader, error: ErrorReply) {
        self.closing |= error.code.closes_connection();
        let (opcode, id) = (header.opcode, header.request_id);
        self.say(now, |out| Response::Error(error).encode(out, opcode, id));
    }

    /// Tells the client why the connection ends, in answer to the frame `request_id` (0 = to none).
    fn refuse_frame(&mut self, now: Nanos, request_id: u64, error: &ErrorReply) {
        if let Some(etcd) = &mut self.etcd {
            etcd.stop(&mut self.output);
            return self.close_gently();
        }
        let text = self.speaks_text();
        self.say(now, |out| match text {
            true => inline::render_into(out, &Response::Error(error.clone())),
            false => encode_connection_error(out, request_id, error),
        });
        self.close_gently();
    }

    fn say(&mut self, now: Nanos, encode: impl FnOnce(&mut Vec<u8>)) {
        if self.output.is_empty() {
            self.taken_at = now;
        }
        self.output.append(encode);
    }
}

/// Bytes of the keys and values in the answer to a read.
pub(crate) fn found_bytes(response: &Response) -> usize {
    match response {
        Response::Value { value, .. } => value.len(),
        Response::Values(reply) => {
            reply.values.iter().flatten().map(|(_, value)| value.len()).sum()
        }
        Response::Scan(page) => {
            page.entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum()
        }
        Response::Changes { changes, .. } => changes.changes.iter().map(Change::size).sum(),
        Response::Txn(result) => result.entry_bytes(),
        Response::Leases(reply) => reply.bytes(),
        Response::Stale { answer, .. } => found_bytes(answer),
        _ => 0,
    }
}

/// Of two that are equally new the larger one costs more.
fn cost(bytes: usize, ns: u64) -> u64 {
    (bytes as u64).saturating_mul(ns.saturating_add(1))
}

fn deadline(now: Nanos, ms: u32) -> Nanos {
    let ms = match u64::from(ms) {
        0 => DEFAULT_DEADLINE_MS,
        ms => ms.min(MAX_DEADLINE_MS),
    };
    now.plus(ms * 1_000_000)
}

#[cfg(test)]
mod tests;
