//! Frames and batches in words: every row of bytes with its meaning, and decoded messages as JSON.
//! The opcode shows whether a frame is one between nodes.
//!
//! `beachctl frame explain`, the examples in `proto-spec/client.md` and `peer.md` (a test compares
//! them), and the vectors use this module; it reads bodies by their `layout`, not with the codec,
//! so that it can show the good part of a bad frame.
//!
//! ```text
//! 00000000  00 00 00 21 01 03 00 00  length 33, version 1, GET request, flags none
//! 00000008  00 00 00 00 00 00 00 02  request id 2
//! …
//! ```

use super::error::ErrorCode;
use super::frame::{
    self, CrcPolicy, Decoded, FLAG_DETAILS, FLAG_EXPLAIN, FLAG_NO_CRC, FLAG_STALE, FrameHeader,
    HEADER_BYTES, KNOWN_FLAGS,
};
use super::peer::opcode::opcode_name;
use super::peer::{self, PeerOpcode};
use super::request::Request;
use super::response::Response;
use super::{REPLY_BIT, layout, text};
use beachdb_base::access::{AccessChange, AccessEntry, SECRET, VERIFIER_BYTES};
use beachdb_base::batch::BatchRef;
use bytes::Bytes;
use serde_json::{Map, Value};
use std::fmt::{Display, Write as _};
use walk::Walk;

mod json;
mod rule;
mod walk;

pub use json::{
    access_text, batch_json, conditions_json, frame_json, keys_text, lease_text, membership_json,
    peer_frame_json,
};

/// Longest run of key or value rows that is shown in full, if not all are asked for; the middle of
/// a longer one is left out.
const SHOWN_ROWS: usize = 8;

/// Rows of bytes with their meaning, and the first fault found in them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Explained {
    /// One line a row.
    pub text: String,
    /// What is wrong, when something is. The rows before it are good.
    pub fault: Option<String>,
    /// Where the specification has the rule that is violated: page and heading.
    pub rule: Option<&'static str>,
}

struct Rows<'a> {
    bytes: &'a [u8],
    at: usize,
    text: String,
    /// Longest run of data that is shown in full.
    most: usize,
}

impl<'a> Rows<'a> {
    fn new(bytes: &'a [u8], full: bool) -> Self {
        let most = if full { usize::MAX } else { SHOWN_ROWS };
        Self { bytes, at: 0, text: String::new(), most }
    }

    fn left(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// Shows the next `len` bytes (at most 8, at most those left) as one row.
    fn row(&mut self, len: usize, note: impl Display) {
        let end = self.bytes.len().min(self.at + len);
        let shown = &self.bytes[self.at..end];
        // Short rows are padded, so that all notes are aligned.
        let blank = 3 * 8_usize.saturating_sub(shown.len()) + 1;
        write!(self.text, "{:08x}  ", self.at).expect("writing to a String cannot fail");
        for byte in shown {
            let [high, low] = text::hex(*byte);
            self.text.extend([high, low, b' '].map(char::from));
        }
        writeln!(self.text, "{:blank$}{note}", "").expect("writing to a String cannot fail");
        self.at = end;
    }

    /// Shows `len` bytes of data, eight a row.
    fn data(&mut self, len: usize, name: &str) {
        let len = len.min(self.left());
        let rows = len.div_ceil(8);
        let most = self.most;
        for i in 0..rows {
            let n = (len - i * 8).min(8);
            if rows > most && i == most / 2 {
                let skipped = rows - most;
                writeln!(self.text, "          … {} bytes of {name} …", skipped * 8)
                    .expect("writing to a String cannot fail");
            }
            if rows > most && (most / 2..rows - most / 2).contains(&i) {
                self.at += n;
                continue;
            }
            let shown = text::escaped(&self.bytes[self.at..self.at + n]);
            self.row(n, format_args!("{name} \"{shown}\""));
        }
    }

    /// The next `len` bytes, or those that are left.
    fn ahead(&self, len: u64) -> &'a [u8] {
        let len = usize::try_from(len).unwrap_or(usize::MAX).min(self.left());
        &self.bytes[self.at..self.at + len]
    }

    /// Shows the zeros up to the next row.
    fn pad(&mut self) {
        let n = (self.at.wrapping_neg() % 8).min(self.left());
        if n > 0 {
            self.row(n, "padding");
        }
    }

    fn rest(&mut self, name: &str) {
        self.data(self.left(), name);
    }

    /// Skips `len` bytes that must not be shown.
    fn secret(&mut self, len: usize, name: &str) {
        let len = len.min(self.left());
        if len > 0 {
            writeln!(self.text, "{:08x}  {:<23}  {name}, {len} bytes", self.at, SECRET)
                .expect("writing to a String cannot fail");
        }
        self.at += len;
    }
}

/// Explains one frame. The middle of long keys and values is omitted.
#[must_use]
pub fn explain(bytes: &[u8]) -> Explained {
    explain_frame(bytes, false)
}

/// Explains one frame. With `full`, long keys and values are shown completely.
#[must_use]
pub fn explain_frame(bytes: &[u8], full: bool) -> Explained {
    let mut rows = Rows::new(bytes, full);
    let Some((head, body)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
        rows.data(bytes.len(), "incomplete header");
        let fault = format!(
            "a frame has at least {HEADER_BYTES} bytes, but only {} are present",
            bytes.len()
        );
        return Explained { text: rows.text, fault: Some(fault), rule: Some(rule::FRAME) };
    };
    let header = frame::parse_header(head);
    explain_header(&mut rows, &header, frame::frame_crc(head, body));
    let wrong = |what: String, rule| Some((what, rule));
    let fault = match frame::decode(bytes, CrcPolicy::OptionalOnLoopback) {
        Err(e) => wrong(e.to_string(), rule::FRAME),
        Ok(Decoded::Incomplete { need }) => wrong(
            format!(
                "the frame's length field gives {need} bytes, but only {} are present",
                bytes.len()
            ),
            rule::FRAME,
        ),
        Ok(Decoded::Frame { consumed, .. }) if consumed < bytes.len() => {
            let extra = bytes.len() - consumed;
            wrong(format!("{extra} bytes after the end of the frame"), rule::FRAME)
        }
        Ok(Decoded::Frame { header, body, .. }) => {
            if PeerOpcode::of_frame(header.opcode).is_some() {
                let error = peer::decode(Bytes::copy_from_slice(bytes)).err();
                error.map(|e| (e.to_string(), rule::of_opcode(header.opcode)))
            } else if header.opcode & REPLY_BIT == 0 {
                let error = Request::decode_frame(&header, body).err();
                error.map(|e| (e.to_string(), rule::of_request(&e)))
            } else {
                let error = Response::decode(&header, &Bytes::copy_from_slice(body)).err();
                error.map(|e| (e.to_string(), rule::of_opcode(header.opcode)))
            }
        }
    };
    read_body(&mut rows, &header, false);
    rows.rest("unexplained");
    let (fault, rule) = fault.unzip();
    Explained { text: rows.text, fault, rule }
}

fn explain_header(rows: &mut Rows<'_>, h: &FrameHeader, crc: u32) {
    let flags = match h.flags {
        0 => "none".to_owned(),
        known if known & !KNOWN_FLAGS == 0 => {
            let names = [
                (FLAG_NO_CRC, "NO_CRC"),
                (FLAG_STALE, "STALE"),
                (FLAG_EXPLAIN, "EXPLAIN"),
                (FLAG_DETAILS, "DETAILS"),
            ];
            let set = names.into_iter().filter(|(flag, _)| known & flag != 0);
            set.map(|(_, name)| name).collect::<Vec<_>>().join(" ")
        }
        other => format!("{other:#06x}"),
    };
    let name = opcode_name(h.opcode);
    rows.row(8, format_args!("length {}, version {}, {name}, flags {flags}", h.length, h.version));
    let peer = PeerOpcode::of_frame(h.opcode);
    rows.row(
        8,
        match peer {
            Some((opcode, _)) if !opcode.has_term() && h.request_id == 0 => "no term".to_owned(),
            Some(_) => format!("term {}", h.request_id),
            None => format!("request id {}", h.request_id),
        },
    );
    let word = if peer.is_some() {
        format!("reserved {}", h.word)
    } else if h.opcode & REPLY_BIT == 0 {
        match h.word {
            0 => "default deadline".to_owned(),
            ms => format!("deadline {ms} ms"),
        }
    } else {
        match (h.word, ErrorCode::from_u32(h.word)) {
            (0, _) => "status OK".to_owned(),
            (_, Some(code)) => format!("status {} {code}", h.word),
            (n, None) => format!("status {n}, unknown"),
        }
    };
    let sum = match (h.flags & FLAG_NO_CRC != 0, h.crc == crc) {
        (true, _) => "no checksum".to_owned(),
        (false, true) => "CRC32C good".to_owned(),
        (false, false) => format!("CRC32C BAD, computed {crc:08x}"),
    };
    rows.row(8, format_args!("{word}, {sum}"));
}

/// Reads as much of a body as its layout can explain. Returns the layout's name and, with `json`,
/// the fields.
fn read_body(
    rows: &mut Rows<'_>,
    h: &FrameHeader,
    json: bool,
) -> (&'static str, Map<String, Value>) {
    let is_reply = h.opcode & REPLY_BIT != 0 && PeerOpcode::of_frame(h.opcode).is_none();
    let mut walk = Walk::new(rows, h.word, json);
    let kind = if is_reply && h.word != 0 {
        walk.fields(layout::ERROR);
        "ERROR"
    } else if let Some(layout) = layout::of(h.opcode) {
        let flagged = |flag, fields| if is_reply && h.flags & flag != 0 { fields } else { &[][..] };
        [flagged(FLAG_STALE, layout::STALE), flagged(FLAG_DETAILS, layout::DETAILS), layout.body]
            .into_iter()
            .try_for_each(|fields| walk.fields(fields));
        layout.kind
    } else {
        ""
    };
    (kind, walk.into_json())
}

/// Explains one batch. Without `full`, the middle of long keys and values is omitted.
#[must_use]
pub fn explain_batch(bytes: &[u8], full: bool) -> Explained {
    let mut rows = Rows::new(bytes, full);
    Walk::new(&mut rows, 0, false).fields(layout::BATCH);
    rows.rest("unexplained");
    let fault = BatchRef::parse(bytes).err().map(|e| e.to_string());
    let rule = fault.as_ref().map(|_| rule::BATCH);
    Explained { text: rows.text, fault, rule }
}

/// Explains the access change in the remaining rows. Bytes that cannot be decoded stay unexplained.
fn explain_access(rows: &mut Rows<'_>) {
    let Ok(change) = AccessEntry::decode(&rows.bytes[rows.at..]) else { return };
    rows.row(8, change.to_string());
    rows.data(change.user().len(), "user");
    if change.has_verifier() {
        rows.secret(VERIFIER_BYTES, "token verifier");
    }
    rows.rest(match change {
        AccessEntry::Change(AccessChange::Role(_)) => "role, keys",
        AccessEntry::Change(AccessChange::Alarm { .. }) => "member",
        AccessEntry::Roster(_) => "node, incarnation, text",
        AccessEntry::TokenUse(_) => "user id, time, hash",
        AccessEntry::Change(_) => "certificate, grants",
    });
}
