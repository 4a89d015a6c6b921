//! [`Record`]: one line of the audit file, and its JSON.

use super::keys::{Access, Branches, Keys};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use beachdb_base::character::is_visible;
use beachdb_base::{RegionId, SequenceNumber};
use beachdb_proto::{ErrorCode, Opcode};
use std::borrow::Cow;
use std::fmt::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;

/// What a client has asked for.
#[derive(Debug)]
pub struct Request {
    /// A request with keys is named after their access instead.
    operation: &'static str,
    pub detail: Cow<'static, str>,
    pub(super) keys: Keys,
    /// A transaction has these instead of `keys`, until it ends.
    pub(super) branches: Option<Box<Branches>>,
    /// The id of its session, or 0, and its sequence number there.
    pub(super) session: (u64, u64),
}

impl Request {
    pub fn new(operation: &'static str, detail: impl Into<Cow<'static, str>>) -> Self {
        let (detail, keys) = (detail.into(), Keys::default());
        Self { operation, detail, keys, branches: None, session: (0, 0) }
    }

    /// A request of which only the opcode is known.
    pub fn of_opcode(opcode: Opcode) -> Self {
        match opcode {
            Opcode::Auth => Self::new("login", "token"),
            _ => Self::new("request", opcode.name()),
        }
    }

    pub fn operation(&self) -> &'static str {
        self.keys.access().map_or(self.operation, Access::name)
    }
}

/// How a request has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Ok(SequenceNumber),
    /// It may have been applied. Without an error, it has ended before its reply.
    Unknown(Option<ErrorCode>),
    /// The node has accepted it from its user, but has not applied it.
    Failed(ErrorCode),
    /// The client lacks a login or a right, or must retry.
    Refused(ErrorCode),
}

/// A request, its sender, and its outcome.
#[derive(Debug)]
pub struct Record {
    pub request: Request,
    pub client: SocketAddr,
    pub user: Option<Arc<str>>,
    /// Whether the client has proved to be `user`. A failed login only claims a name.
    pub is_authenticated: bool,
    pub(super) outcome: Outcome,
    pub(super) unix_ms: u64,
    pub(super) region: RegionId,
    /// The number of keys that a transaction has deleted.
    pub(super) deleted: Option<u64>,
    /// In a summary, the number of refusals that have no line of their own.
    pub(super) repeats: u64,
}

impl Record {
    /// The record of a request that has not ended yet.
    pub fn new(client: SocketAddr, user: Option<Arc<str>>, request: Request) -> Self {
        Self {
            request,
            client,
            is_authenticated: user.is_some(),
            user,
            outcome: Outcome::Unknown(None),
            unix_ms: 0,
            region: RegionId::FIRST,
            deleted: None,
            repeats: 0,
        }
    }

    /// A record for the further refusals of this kind, without the keys of any one.
    pub(super) fn summary(&self) -> Self {
        let request = Request::new(self.request.operation(), "");
        Self { request, user: self.user.clone(), ..*self }
    }

    pub(super) const fn is_refusal(&self) -> bool {
        matches!(self.outcome, Outcome::Refused(_))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        // The queue's list may have twice the capacity that it needs.
        2 * size_of::<Self>() + self.request.keys.memory_bytes() + self.request.detail.len()
    }

    /// Appends the fields after the time and the node, and ends the line.
    pub(super) fn write_fields(&self, out: &mut String, last: &mut LastSender) -> fmt::Result {
        let Request { detail, keys, session, .. } = &self.request;
        out.extend([last.fields_of(self)?, self.request.operation(), "\""]);
        if !detail.is_empty() {
            out.push_str(",\"detail\":");
            write_text(out, detail)?;
        }
        write_keys(out, keys)?;

        let (outcome, error) = match self.outcome {
            Outcome::Ok(_) => ("ok", None),
            Outcome::Unknown(error) => ("unknown", error),
            Outcome::Failed(error) => ("failed", Some(error)),
            Outcome::Refused(error) => ("refused", Some(error)),
        };
        out.extend([",\"outcome\":\"", outcome, "\""]);
        if let Some(error) = error {
            out.extend([",\"error\":\"", error.name(), "\""]);
        }
        if let Outcome::Ok(revision) = self.outcome {
            out.extend([",\"revision\":", itoa::Buffer::new().format(revision.0)]);
        }
        if let Some(deleted) = self.deleted {
            write!(out, ",\"deleted\":{deleted}")?;
        }
        if let (id @ 1.., sequence) = session {
            write!(out, ",\"session\":{id},\"sequence\":{sequence}")?;
        }
        if self.repeats > 0 {
            write!(out, ",\"repeats\":{}", self.repeats)?;
        }
        out.write_str("}\n")
    }
}

/// The fields that name the sender of the last line. Under load, many lines in a row share them.
#[derive(Debug, Default)]
pub(super) struct LastSender {
    sender: Option<(RegionId, Option<Arc<str>>, SocketAddr)>,
    fields: String,
}

impl LastSender {
    fn fields_of(&mut self, record: &Record) -> Result<&str, fmt::Error> {
        let Record { region, user, client, .. } = record;
        if self.sender.as_ref().is_none_or(|it| (&it.0, &it.1, &it.2) != (region, user, client)) {
            self.sender = Some((*region, user.clone(), *client));
            self.fields = format!(",\"region\":{region},\"user\":");
            match user {
                Some(user) => write_text(&mut self.fields, user)?,
                None => self.fields.push_str("null"),
            }
            write!(self.fields, ",\"address\":\"{client}\",\"operation\":\"")?;
        }
        Ok(&self.fields)
    }
}

fn write_keys(out: &mut String, keys: &Keys) -> fmt::Result {
    if keys.access().is_none() {
        return Ok(());
    }

    out.push_str(",\"keys\":[");
    for (place, span) in keys.spans().enumerate() {
        out.extend([if place > 0 { "," } else { "" }, "{\"op\":\"", span.access.name(), "\""]);
        match span.end {
            None => write_bytes(out, "key", span.start)?,
            Some(end) => {
                write_bytes(out, "start", span.start)?;
                write_bytes(out, "end", end)?;
            }
        }
        out.push('}');
    }
    out.push(']');
    if keys.omitted() > 0 {
        write!(out, ",\"omitted\":{}", keys.omitted())?;
    }
    Ok(())
}

/// Appends a field. As in an export, bytes that are not UTF-8 get a field of another name.
fn write_bytes(out: &mut String, name: &str, bytes: &[u8]) -> fmt::Result {
    let Ok(text) = str::from_utf8(bytes) else {
        return write!(out, ",\"{name}_base64\":\"{}\"", STANDARD.encode(bytes));
    };
    out.extend([",\"", name, "\":"]);
    write_text(out, text)
}

/// Appends a JSON string. JSON would allow many invisible characters, but they could disguise a
/// key, or change the terminal that shows the file.
fn write_text(out: &mut String, text: &str) -> fmt::Result {
    out.push('"');
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~') && byte != b'"' && byte != b'\\') {
        out.push_str(text);
        return out.write_char('"');
    }

    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            _ if is_visible(character) => out.push(character),
            _ => {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    write!(out, "\\u{unit:04x}")?;
                }
            }
        }
    }
    out.write_char('"')
}
