//! [`Text`]: the text protocol. One command is in flight at a time, even if it is a watch.

use super::{Common, MAX_LOGIN_FRAME_BYTES, Step};
use crate::clients::host::Intake;
use beachdb_base::Nanos;
use beachdb_base::limits::MAX_INLINE_BYTES;
use beachdb_proto::ScanHint;
use beachdb_proto::inline::{self, InlineCommand, InlineRequest};
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Opcode, Response};

/// The request id of every command.
pub(super) const INLINE_ID: u64 = 0;
/// The request id in the frames that HEX shows. A binary client begins with this id.
const SHOWN_ID: u64 = 1;

/// The state of a connection that uses text lines.
#[derive(Debug, Default)]
pub(super) struct Text {
    /// HEX is on: the client sees the frames that a binary client would exchange.
    shows_frames: bool,
    in_flight: Option<Command>,
}

/// A command that the node has not answered.
#[derive(Debug)]
struct Command {
    /// The length of its line.
    bytes: usize,
    /// Advice that may follow the reply.
    hint: Option<ScanHint>,
}

impl Text {
    /// The length of the command in flight, if there is one.
    pub fn in_flight_bytes(&self) -> Option<usize> {
        self.in_flight.as_ref().map(|command| command.bytes)
    }

    /// Takes the line that begins `input`.
    pub fn take_line(
        &mut self,
        now: Nanos,
        input: &[u8],
        common: &mut Common,
        node: &mut impl Intake,
    ) -> Step {
        let end = input.iter().position(|b| *b == b'\n').map(|at| at + 1);
        let is_long = end.is_none() && input.len() > MAX_LOGIN_FRAME_BYTES && node.needs_login();
        let most = if is_long { MAX_LOGIN_FRAME_BYTES } else { MAX_INLINE_BYTES };
        let line = match end {
            Some(end) => &input[..end],
            None if input.len() > most => input,
            // The last line needs no line end, unless it is a write.
            None if common.input_ended && !input.is_empty() => input,
            None => return Step::Need(0),
        };
        if line.len() > most {
            let message = format!("a text line is at most {most} bytes");
            let error = ErrorReply::new(ErrorCode::FrameTooLarge, Effect::NotApplied, message);
            write_error(now, error, common);
            common.closing = true;
        } else {
            self.take_command(now, line, common, node);
        }
        Step::Used(line.len())
    }

    fn take_command(
        &mut self,
        now: Nanos,
        line: &[u8],
        common: &mut Common,
        node: &mut impl Intake,
    ) {
        debug_assert!(self.in_flight.is_none(), "a command in flight pauses the connection");
        match inline::parse(line) {
            Ok(InlineCommand::Empty) => {}
            Ok(InlineCommand::Help(topic)) => {
                common.write(now, |out| out.extend(inline::help_text(topic).bytes()));
            }
            Ok(InlineCommand::Hex(on)) => {
                self.shows_frames = on;
                common.write(now, |out| out.extend(inline::hex_reply(on).bytes()));
            }
            Ok(InlineCommand::Quit) => {
                common.write(now, |out| out.extend(inline::BYE.bytes()));
                common.closing = true;
            }
            // The client may have died in the middle of the line.
            Ok(InlineCommand::Request(InlineRequest::Write { .. })) if !line.ends_with(b"\n") => {
                let message = "the last line may be incomplete: a write must end with a line break";
                let error = ErrorReply::new(ErrorCode::BadRequest, Effect::NotApplied, message);
                write_error(now, error, common);
            }
            Ok(InlineCommand::Request(command)) => {
                let request = command.as_request();
                if self.shows_frames {
                    let mut frame = Vec::new();
                    request
                        .encode(&mut frame, SHOWN_ID, 0)
                        .expect("a line is shorter than a frame");
                    common
                        .write(now, |out| inline::show_frame(out, request.opcode().name(), &frame));
                }
                let hint = ScanHint::of(&command, line);
                self.in_flight = Some(Command { bytes: line.len(), hint });
                node.take(INLINE_ID, request, common.lifetime(0), line.len());
            }
            Err(e) => write_error(now, e.reply(), common),
        }
    }

    /// Renders a reply. Returns `None` if no command with this id is in flight.
    pub fn reply(
        &mut self,
        now: Nanos,
        opcode: Opcode,
        id: u64,
        response: &Response,
        common: &mut Common,
    ) -> Option<()> {
        let Command { hint, .. } = self.in_flight.take_if(|_| id == INLINE_ID)?;
        common.write(now, |out| {
            if self.shows_frames {
                let mut frame = Vec::new();
                response.encode(&mut frame, opcode.byte(), SHOWN_ID);
                inline::show_frame(out, "the reply", &frame);
            }
            inline::render_into(out, response);
            if let Some(hint) = &hint {
                hint.add_to(out, response);
            }
        });
        Some(())
    }

    /// Forgets the command in flight. The node will not reply to it.
    pub fn abandon(&mut self) {
        self.in_flight = None;
    }
}

pub(super) fn write_error(now: Nanos, error: ErrorReply, common: &mut Common) {
    common.write(now, |out| inline::render_into(out, &Response::Error(error)));
}
