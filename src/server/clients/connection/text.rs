//! How a [`Connection`] reads and writes the text protocol.

use super::{Connection, MAX_LOGIN_FRAME_BYTES, Step};
use crate::clients::host::Host;
use crate::clients::in_flight::Unanswered;
use beachdb_base::Nanos;
use beachdb_base::limits::MAX_INLINE_BYTES;
use beachdb_proto::ScanHint;
use beachdb_proto::inline::{self, InlineCommand, InlineRequest};
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Opcode, Response};

/// The request id of every command.
pub(super) const INLINE_ID: u64 = 0;
/// The request id in the frames that HEX shows. A binary client begins with this id.
const SHOWN_ID: u64 = 1;

impl Connection {
    /// Takes the line that begins `input`.
    pub(super) fn take_line(&mut self, now: Nanos, input: &[u8], host: &mut impl Host) -> Step {
        let end = input.iter().position(|b| *b == b'\n').map(|at| at + 1);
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
            let message = format!("a text line is at most {most} bytes");
            let error = ErrorReply::new(ErrorCode::FrameTooLarge, Effect::NotApplied, message);
            self.write_text_error(now, error);
            self.closing = true;
        } else {
            self.take_command(now, line, host);
        }
        Step::Used(line.len())
    }

    fn take_command(&mut self, now: Nanos, line: &[u8], host: &mut impl Host) {
        debug_assert!(self.in_flight.is_empty(), "a command in flight pauses the connection");
        match inline::parse(line) {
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
                let bytes = line.len() as u32;
                self.in_flight.insert(Unanswered {
                    id: INLINE_ID,
                    bytes,
                    explain: false,
                    is_watch: false,
                });
                host.submit_request(INLINE_ID, request, self.lifetime(0), line.len());
            }
            Err(e) => self.write_text_error(now, e.reply()),
        }
    }

    pub(super) fn write_text_reply(&mut self, now: Nanos, opcode: Opcode, response: &Response) {
        let (shows_frames, hint) = (self.shows_frames, self.scan_hint.take());
        self.write(now, |out| {
            if shows_frames {
                let mut frame = Vec::new();
                response.encode(&mut frame, opcode.byte(), SHOWN_ID);
                inline::show_frame(out, "the reply", &frame);
            }
            inline::render_into(out, response);
            if let Some(hint) = &hint {
                hint.add_to(out, response);
            }
        });
    }

    pub(super) fn write_text_error(&mut self, now: Nanos, error: ErrorReply) {
        self.write(now, |out| inline::render_into(out, &Response::Error(error)));
    }
}
