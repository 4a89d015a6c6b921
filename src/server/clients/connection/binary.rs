//! [`Binary`]: the binary protocol. Requests are pipelined, and replies carry their request's id.
//!
//! Invariants:
//! - Watches do not count against the window, because they may wait for minutes. They have their
//!   own limit.
//! - A few requests that the node refuses at once do not count against the window either. Their
//!   replies then share one write, which costs more than the refusals do.

use super::{Common, LoginStep, MAX_LOGIN_FRAME_BYTES, Step};
use crate::clients::host::{Intake, Receipt};
use crate::clients::in_flight::{InFlight, Unanswered};
use beachdb_base::Nanos;
use beachdb_base::limits::{CONNECTION_OUTPUT_SOFT_BYTES, MAX_CONNECTION_IN_FLIGHT};
use beachdb_proto::frame::{self, CrcPolicy, Decoded, FLAG_EXPLAIN, FrameHeader, HEADER_BYTES};
use beachdb_proto::response::encode_connection_error;
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Opcode, Request, RequestError, Response};
use std::fmt;

/// The window of a new connection. This many replies fit in the output, however large they are.
pub(super) const FIRST_WINDOW: usize = 4;

/// The state of a connection that uses binary frames.
#[derive(Debug)]
pub(super) struct Binary {
    crc: CrcPolicy,
    in_flight: InFlight,
    /// The number of requests in flight that the node has refused in this turn.
    refused: usize,
    /// The last HELLO was refused. Writes are refused until a HELLO succeeds.
    has_failed_hello: bool,
    /// The last AUTH has not reached the node. Writes are refused until an AUTH does.
    has_invalid_auth: bool,
    /// The most requests in flight, from [`FIRST_WINDOW`] to [`MAX_CONNECTION_IN_FLIGHT`]. Each
    /// reply adds one, and each `BUSY` halves it.
    window: usize,
    /// The size of the largest recent reply. It decays with each smaller reply.
    large_reply: usize,
}

impl Binary {
    pub fn new(crc: CrcPolicy) -> Self {
        Self {
            crc,
            in_flight: InFlight::default(),
            refused: 0,
            has_failed_hello: false,
            has_invalid_auth: false,
            window: FIRST_WINDOW,
            large_reply: 0,
        }
    }

    pub const fn in_flight(&self) -> &InFlight {
        &self.in_flight
    }

    #[cfg(test)]
    pub const fn window(&self) -> usize {
        self.window
    }

    /// The most requests in flight now. Their replies must fit in the output together, judged by
    /// the recent ones. A client that requests large values faster than it reads them therefore
    /// waits, and is not closed.
    pub fn most_in_flight(&self) -> usize {
        let fitting = CONNECTION_OUTPUT_SOFT_BYTES / self.large_reply.max(1);
        self.window.min(fitting).max(1) + self.refused.min(FIRST_WINDOW)
    }

    /// Whether the requests in flight have reached a limit, in number or in bytes.
    pub fn is_full(&self, most_bytes: usize) -> bool {
        self.in_flight.working() >= self.most_in_flight()
            || self.in_flight.len() >= 2 * MAX_CONNECTION_IN_FLIGHT
            || self.in_flight.bytes() >= most_bytes
    }

    /// Takes the frame that begins `input`.
    pub fn take_frame(
        &mut self,
        now: Nanos,
        input: &[u8],
        common: &mut Common,
        node: &mut impl Intake,
    ) -> Step {
        match frame::decode(input, self.crc) {
            Ok(Decoded::Frame { header, body, consumed }) => {
                match self.take_request(now, &header, body, common, node) {
                    Some(opcode) if opcode.is_document() => Step::EndRound(consumed),
                    _ => Step::Used(consumed),
                }
            }
            Ok(Decoded::Incomplete { need })
                if need > MAX_LOGIN_FRAME_BYTES && node.needs_login() =>
            {
                let Some(head) = input.first_chunk() else { return Step::Need(need) };
                let header = frame::parse_header(head);
                let message = "this server requires authentication: log in before you send a request of this size";
                let error = ErrorReply::new(ErrorCode::Unauthenticated, refused(&header), message);
                answer_frame(now, &header, error, common);
                Step::Skip(header.length as usize)
            }
            Ok(Decoded::Incomplete { need }) => Step::Need(need),
            Err(e) => {
                refuse(now, e.request_id(), &e.reply(), common);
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
        common: &mut Common,
        node: &mut impl Intake,
    ) -> Option<Opcode> {
        let id = header.request_id;
        let request = match Request::decode_frame(header, body) {
            Ok(request) => request,
            // A peer understands a connection error, but not a reply to a request.
            Err(e @ RequestError::PeerFrame { .. }) => {
                refuse(now, id, &e.reply(), common);
                return None;
            }
            Err(e) => {
                self.has_failed_hello |= Opcode::from_u8(header.opcode) == Some(Opcode::Hello);
                self.has_invalid_auth |= Opcode::from_u8(header.opcode) == Some(Opcode::Auth);
                answer_frame(now, header, e.reply(), common);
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
            answer_frame(now, header, error, common);
            return None;
        }
        let explain = header.flags & FLAG_EXPLAIN != 0;
        let is_watch = matches!(request, Request::Watch { .. });
        if !self.in_flight.insert(Unanswered { id, bytes: header.length, explain, is_watch }) {
            let message = format!("request id {id} is already in flight on this connection");
            let error = ErrorReply::new(ErrorCode::DuplicateRequestId, refused(header), message);
            answer_frame(now, header, error, common);
            return None;
        }
        let time = common.lifetime(header.word);
        let Receipt { refusal, login } = node.take(id, request, time, header.length as usize);
        self.refused += usize::from(refusal == Some(ErrorCode::Busy));
        if opcode == Opcode::Hello {
            self.has_failed_hello = refusal.is_some();
        }
        if let Some(step) = login {
            self.has_invalid_auth = step == LoginStep::Refuse;
            common.awaits_login = step == LoginStep::Delay;
        }
        Some(opcode)
    }

    /// Encodes a reply, and returns whether its request had the flag EXPLAIN. Returns `None` if no
    /// request with this id is in flight.
    pub fn reply(
        &mut self,
        now: Nanos,
        opcode: Opcode,
        id: u64,
        response: &Response,
        common: &mut Common,
    ) -> Option<bool> {
        let Unanswered { explain, .. } = self.in_flight.remove(id)?;
        if let (Opcode::Auth, Response::Error(error)) = (opcode, response) {
            // An AUTH that expires before its hash has not reached the node.
            self.has_invalid_auth |= error.code == ErrorCode::DeadlineExceeded;
        }
        // All replies of a turn arrive at its end.
        self.refused = 0;
        let before = common.output.len();
        common.write(now, |out| response.encode(out, opcode.byte(), id));
        let size = common.output.len() - before;
        self.large_reply = size.max(self.large_reply - self.large_reply / 16);
        // A client whose requests are refused is read more slowly. Requests that wait in its socket
        // cost nothing, but a refusal does.
        self.window = match response {
            Response::Error(error) if error.code == ErrorCode::Busy => {
                (self.window / 2).max(FIRST_WINDOW)
            }
            _ => (self.window + 1).min(MAX_CONNECTION_IN_FLIGHT),
        };
        Some(explain)
    }

    /// Forgets the requests in flight. The node will not reply to them.
    pub fn abandon(&mut self) {
        self.in_flight = InFlight::default();
    }

    /// Frees memory that an idle connection does not need.
    pub fn trim(&mut self) {
        self.in_flight.trim();
    }
}

/// The received bytes of an incomplete frame. Its text names the expected and the actual length.
pub(super) struct PartialFrame<'a>(pub &'a [u8]);

impl PartialFrame<'_> {
    /// The id in the header, or 0 if the header is incomplete.
    pub fn request_id(&self) -> u64 {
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

/// The effect that the refusal of this frame reports.
pub(super) fn refused(header: &FrameHeader) -> Effect {
    Opcode::from_u8(header.opcode).map_or(Effect::NotApplied, Effect::refused)
}

/// Replies to a frame that does not reach the node.
pub(super) fn answer_frame(
    now: Nanos,
    header: &FrameHeader,
    error: ErrorReply,
    common: &mut Common,
) {
    common.closing |= error.code.closes_connection();
    common.write(now, |out| Response::Error(error).encode(out, header.opcode, header.request_id));
}

/// Ends the connection with an error. `request_id` names the frame that caused it, or is 0.
pub(super) fn refuse(now: Nanos, request_id: u64, error: &ErrorReply, common: &mut Common) {
    common.write(now, |out| encode_connection_error(out, request_id, error));
    common.closing = true;
}
