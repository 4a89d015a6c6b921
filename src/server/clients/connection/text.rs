//! How a [`Connection`] reads and writes the text protocol.
//!
//! Commands take effect in the order of their lines. Consecutive writes are in flight together, so
//! that they share syncs, and so are consecutive GETs. Any other command waits for all earlier
//! replies, and all later commands wait for its reply.

use super::overlap::{Overlap, Verdict};
use super::{Connection, MAX_LOGIN_FRAME_BYTES, Step};
use crate::clients::host::Host;
use crate::clients::in_flight::Unanswered;
use beachdb_base::Nanos;
use beachdb_base::limits::MAX_INLINE_BYTES;
use beachdb_etcd::AuditEvent;
use beachdb_proto::inline::{self, InlineCommand, InlineError, InlineRequest};
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Opcode, Response, ScanHint};

/// The request id of a command that follows no other one in flight.
pub(super) const INLINE_ID: u64 = 0;
/// The request id in the frames that HEX shows. A binary client begins with this id.
const SHOWN_ID: u64 = 1;
/// The commands in flight have at most about this many bytes. Even at its lowest write rate, a node
/// admits 16 times as much per second. It therefore need not refuse a few such clients.
const MAX_IN_FLIGHT_BYTES: usize = 64 << 10;
/// No further command is sent while the replies that wait for earlier ones have this many bytes.
const MAX_HELD_BYTES: usize = 256 << 10;

impl Connection {
    /// Whether the next line must wait for replies.
    pub(super) fn awaits_text_replies(&self) -> bool {
        if self.in_flight.is_empty() {
            return false;
        }
        !self.overlapping.is_open()
            || self.overlapping.held_bytes() >= MAX_HELD_BYTES
            || self.in_flight.is_full(MAX_IN_FLIGHT_BYTES)
    }

    /// Takes the line that begins `input`.
    pub(super) fn take_line(&mut self, now: Nanos, input: &[u8], host: &mut impl Host) -> Step {
        let end = memchr::memchr(b'\n', input).map(|at| at + 1);
        let is_long = end.is_none() && input.len() > MAX_LOGIN_FRAME_BYTES && host.needs_login();
        let most = if is_long { MAX_LOGIN_FRAME_BYTES } else { MAX_INLINE_BYTES };
        let line = match end {
            Some(end) => &input[..end],
            None if input.len() > most => input,
            // The last line needs no line end, unless it is a write.
            None if self.input_ended && !input.is_empty() => input,
            None => return Step::Need(0),
        };
        if line.len() > most {
            if is_long {
                host.audit(AuditEvent::TOO_LARGE);
            }
            let message = format!("a text line is at most {most} bytes");
            let error = ErrorReply::new(ErrorCode::FrameTooLarge, Effect::NotApplied, message);
            self.write_text_error(now, error);
            self.closing = true;
            return Step::Used(line.len());
        }

        let command = inline::parse(line);
        let overlap = match &command {
            Ok(InlineCommand::Request(request)) if !self.shows_frames => Overlap::of(request),
            _ => None,
        };
        if !self.overlapping.admits(overlap) {
            // The line is parsed again after the replies.
            self.overlapping.close();
            return Step::EndRound(0);
        }
        self.take_command(now, line, command, overlap, host);
        Step::Used(line.len())
    }

    fn take_command(
        &mut self,
        now: Nanos,
        line: &[u8],
        command: Result<InlineCommand, InlineError>,
        overlap: Option<Overlap>,
        host: &mut impl Host,
    ) {
        match command {
            Ok(InlineCommand::Empty) => {}
            Ok(InlineCommand::Help(topic)) => {
                self.write(now, |out| out.extend(inline::help_text(topic).bytes()));
            }
            Ok(InlineCommand::Hex(on)) => {
                self.shows_frames = on;
                self.write(now, |out| out.extend(inline::hex_reply(on).bytes()));
            }
            Ok(InlineCommand::Quit) => {
                self.write(now, |out| out.extend(inline::BYE.bytes()));
                self.closing = true;
            }
            // The client may have died in the middle of the line.
            Ok(InlineCommand::Request(InlineRequest::Write { .. })) if !line.ends_with(b"\n") => {
                let message = "the last line may be incomplete: a write must end with a line break";
                let error = ErrorReply::new(ErrorCode::BadRequest, Effect::NotApplied, message);
                self.write_text_error(now, error);
            }
            Ok(InlineCommand::Request(command)) => {
                let request = command.as_request();
                if self.shows_frames {
                    let mut frame = Vec::new();
                    request
                        .encode(&mut frame, SHOWN_ID, 0)
                        .expect("a line is shorter than a frame");
                    self.write(now, |out| inline::show_frame(out, request.opcode().name(), &frame));
                }
                self.scan_hint = ScanHint::of(&command, line);

                let id = overlap.map_or(INLINE_ID, |overlap| self.overlapping.add(overlap, line));
                let bytes = line.len() as u32;
                self.in_flight.insert(Unanswered { id, bytes, explain: false, is_watch: false });
                host.submit_request(id, request, false, self.lifetime(0), line.len());
            }
            Err(e) => self.write_text_error(now, e.reply()),
        }
    }

    /// Writes the reply to a command, or holds it until the earlier commands have theirs.
    pub(super) fn write_text_reply(
        &mut self,
        now: Nanos,
        opcode: Opcode,
        id: u64,
        response: &Response,
    ) {
        let (shows_frames, hint) = (self.shows_frames, self.scan_hint.take());
        let render = |out: &mut Vec<u8>| {
            if shows_frames {
                let mut frame = Vec::new();
                response.encode(&mut frame, opcode.byte(), SHOWN_ID);
                inline::show_frame(out, "the reply", &frame);
            }
            inline::render_into(out, response);
            if let Some(hint) = &hint {
                hint.add_to(out, response);
            }
        };

        let before = self.unsent_bytes();
        if self.overlapping.is_empty() || self.overlapping.take_first(id, Verdict::of(response)) {
            self.write(now, render);
        } else {
            let mut reply = Vec::new();
            render(&mut reply);
            self.overlapping.hold(id, reply);
        }
        self.in_flight.adjust_window(response, self.unsent_bytes() - before);
        // A connection that closes cannot repeat a GET.
        self.closing |= matches!(response, Response::Error(e) if e.code.closes_connection());
        self.write_held_replies(now);
    }

    /// Writes the replies whose turn has come.
    fn write_held_replies(&mut self, now: Nanos) {
        while let Some(reply) = self.overlapping.take_reply(!self.closing) {
            self.write(now, |out| out.extend(reply));
        }
        if self.in_flight.is_empty() && !self.overlapping.is_empty() {
            self.input.unread(self.overlapping.take_lines());
        }
    }

    /// Writes an error that the node has not sent, after the replies to all earlier lines.
    pub(super) fn write_text_error(&mut self, now: Nanos, error: ErrorReply) {
        let mut reply = Vec::new();
        inline::render_into(&mut reply, &Response::Error(error));
        if self.overlapping.is_empty() {
            return self.write(now, |out| out.extend(reply));
        }

        // Any other wrong line waits for the earlier replies, so no line follows this error.
        self.overlapping.add_last_reply(reply);
    }

    /// Answers the commands in flight with `error`, if a later command has its reply.
    pub(super) fn abandon_text_commands(&mut self, now: Nanos, error: &ErrorReply) {
        let mut refusal = Vec::new();
        inline::render_into(&mut refusal, &Response::Error(error.clone()));
        for reply in self.overlapping.abandon() {
            self.write(now, |out| out.extend(reply.as_ref().unwrap_or(&refusal)));
        }
    }
}
