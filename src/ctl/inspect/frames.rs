//! frame encode, decode, explain. They share the codec with the daemon and need no server.
#![allow(clippy::disallowed_methods, reason = "a tool reads the user's files")]

use super::hex_dump;
use crate::cli::args::{Frame, FrameEncode, FrameExplain, FrameInput};
use crate::cluster::session::Session;
use crate::text::document::Line;
use crate::text::files::read_all;
use crate::text::output::Failure;
use beachdb_base::batch::BatchRef;
use beachdb_base::text_reader::{Decoding, decode};
use beachdb_proto::explain::{batch_json, explain_batch, explain_frame, frame_json};
use beachdb_proto::frame::{CrcPolicy, FLAG_NO_CRC};
use beachdb_proto::inline::{self, InlineCommand};
use beachdb_proto::{HelloRequest, PROTOCOL_VERSION, Request, text};
use serde_json::json;
use std::io::{self, IsTerminal, Write};
use std::path::Path;

/// Most bytes taken as input: a few of the largest frames, in hex.
const MAX_INPUT_BYTES: usize = 128 << 20;

pub fn run(session: &Session, frame: &Frame) -> Result<(), Failure> {
    match frame {
        Frame::Encode(encode) => encode_frame(session, encode),
        Frame::Decode(input) => decode_frames(input),
        Frame::Explain(explain) => explain_frames(explain),
    }
}

fn encode_frame(session: &Session, args: &FrameEncode) -> Result<(), Failure> {
    let deadline = args.deadline.map_or(0, |d| d.as_millis().clamp(1, u128::from(u32::MAX)) as u32);
    let flags = if args.no_crc { FLAG_NO_CRC } else { 0 };
    let mut out = Vec::new();
    let mut put = |request: &Request<'_>| {
        request
            .encode_with_flags(&mut out, args.request_id, deadline, flags)
            .map_err(|e| Failure::Failed(e.to_string()))
    };
    if args.words.len() == 1 && args.words[0].eq_ignore_ascii_case("hello") {
        let cluster = session.global.cluster.as_deref().unwrap_or_default();
        put(&Request::Hello(HelloRequest {
            redirect: false,
            min_version: PROTOCOL_VERSION,
            max_version: PROTOCOL_VERSION,
            name: "beachctl",
            cluster,
        }))?;
    } else {
        match inline::parse(&line_of(&args.words)?) {
            Ok(InlineCommand::Request(request)) => put(&request.as_request())?,
            Ok(_) => return Err(Failure::Usage("this command is not sent as a frame".into())),
            Err(e) => return Err(Failure::Usage(e.to_string())),
        }
    }
    if args.raw {
        return Ok(io::stdout().write_all(&out)?);
    }
    let hex = text::to_hex(&out);
    Ok(session.out.line(&hex, &json!({"hex": hex, "length": out.len()}))?)
}

/// The words as they would be typed into netcat: each argument is one token, even if it has spaces.
/// One with an escape is data and never a keyword. The statements of a transaction may be one
/// argument.
fn line_of(words: &[String]) -> Result<Vec<u8>, Failure> {
    if let [txn, statements] = words
        && txn.eq_ignore_ascii_case("txn")
    {
        return Ok(format!("{txn} {statements}").into_bytes());
    }
    let mut line = Vec::new();
    for (i, word) in words.iter().enumerate() {
        let bytes = text::unescape(word.as_bytes()).map_err(|e| Failure::Usage(e.to_string()))?;
        if i == 0 {
            line.extend_from_slice(word.as_bytes());
        } else if bytes == word.as_bytes() {
            text::quote_into(&mut line, &bytes);
        } else {
            line.push(b'"');
            text::escape_into(&mut line, &bytes);
            line.push(b'"');
        }
        line.push(b' ');
    }
    Ok(line)
}

fn input_bytes(input: &FrameInput) -> Result<Vec<u8>, Failure> {
    if let Some(file) = &input.file {
        // A file that is not a dump counts as raw bytes, even if they are all printable.
        let bytes = read_all(file, MAX_INPUT_BYTES)?;
        return Ok(as_text(&bytes).and_then(|text| hex_dump::parse(&text).ok()).unwrap_or(bytes));
    }
    if !input.hex.is_empty() && input.hex != ["-"] {
        return hex_dump::parse(&input.hex.concat()).map_err(Failure::Usage);
    }

    if input.hex.is_empty() && io::stdin().is_terminal() {
        return Err(Failure::Usage("expected HEX, --file FILE, or a pipe".into()));
    }
    let bytes = read_all(Path::new("-"), MAX_INPUT_BYTES)?;
    if input.hex.is_empty() && bytes.is_empty() {
        return Err(Failure::Usage("stdin is empty, and neither HEX nor --file is given".into()));
    }
    match as_text(&bytes) {
        Some(text) => hex_dump::parse(&text).map_err(Failure::Usage),
        None => Ok(bytes),
    }
}

/// Returns `None` for raw frames and batches, whose headers always contain a zero byte.
fn as_text(bytes: &[u8]) -> Option<String> {
    let text = decode(bytes, Decoding::UTF_8).ok()?;
    if text.contains('\0') { None } else { Some(text) }
}

/// Cuts the input into frames by their lengths; what cannot be cut is the last piece.
fn pieces(bytes: &[u8]) -> Vec<&[u8]> {
    let mut rest = bytes;
    let mut out = Vec::new();
    while let Some(length) = rest.first_chunk::<4>().map(|b| u32::from_be_bytes(*b) as usize) {
        if length < 24 || length >= rest.len() {
            break;
        }
        let (frame, next) = rest.split_at(length);
        out.push(frame);
        rest = next;
    }
    if !rest.is_empty() || out.is_empty() {
        out.push(rest);
    }
    out
}

fn decode_frames(input: &FrameInput) -> Result<(), Failure> {
    let bytes = input_bytes(input)?;
    let mut stdout = io::stdout().lock();
    if input.batch {
        let batch = BatchRef::parse(&bytes).map_err(|e| Failure::Failed(e.to_string()))?;
        writeln!(stdout, "{}", batch_json(&batch))?;
        return Ok(());
    }
    for frame in pieces(&bytes) {
        match frame_json(frame, CrcPolicy::OptionalOnLoopback) {
            Ok(document) => writeln!(stdout, "{}", Line(&document))?,
            Err((code, message)) => {
                stdout.flush()?;
                return Err(Failure::Failed(format!("{code}: {message}")));
            }
        }
    }
    Ok(())
}

fn explain_frames(FrameExplain { input, full }: &FrameExplain) -> Result<(), Failure> {
    let bytes = input_bytes(input)?;
    let explained = if input.batch {
        vec![explain_batch(&bytes, *full)]
    } else {
        pieces(&bytes).into_iter().map(|frame| explain_frame(frame, *full)).collect()
    };
    let mut stdout = io::stdout().lock();
    for (i, one) in explained.iter().enumerate() {
        if i > 0 {
            writeln!(stdout)?;
        }
        stdout.write_all(one.text.as_bytes())?;
        if let Some(fault) = &one.fault {
            stdout.flush()?;
            let rule = one.rule.map(|rule| format!("; see {rule}"));
            return Err(Failure::Failed(format!("{fault}{}", rule.unwrap_or_default())));
        }
    }
    Ok(())
}
