//! Inline commands: one line of text each, typed into netcat, and one text reply each, in order.
//!
//! ```text
//! PUT tide low IFABSENT         OK seq=N index=N
//! GET tide                      VALUE low seq=N
//! anything that fails           ERR CODE effect=… [retry_after_ms=N] message
//! ```
//!
//! Commands and `LIMIT` may be in any case; tokens are as in [`super::text`]. A PUT becomes the
//! same one-operation batch that a binary PUT carries. Normative: `proto-spec/text-protocol.md`.

mod help;
pub(crate) mod hint;
mod lease;
mod txn;
mod watch;

pub use help::{Topic, text as help_text, topic};
pub use txn::render_result;
pub use watch::deletes_one_key;

use super::Opcode;
use super::auth::AuthRequest;
use super::error::{Effect, ErrorCode, ErrorReply};
use super::explain::explain;
use super::lease::{LeaseIds, LeaseRequest};
use super::multi_get::{KeyList, check_key};
use super::request::{Request, ScanRange, ScanRequest};
use super::response::{Response, ScanReply};
use super::text::txn::{Fault, TxnError};
use super::text::{self, TextError, Token};
use beachdb_base::SequenceNumber;
use beachdb_base::access::{Secret, Token as UserToken};
use beachdb_base::batch::{BatchError, BatchRef, WriteBatch};
use beachdb_base::conditions::Expect;
use beachdb_base::limits::{
    MAX_KEY_BYTES, MAX_MULTI_GET_KEYS, MAX_SCAN_ENTRIES, MAX_USER_NAME_BYTES,
};

/// The longest frame that HEX shows. A longer one would block the event loop for all other clients.
const MAX_SHOWN_FRAME_BYTES: usize = 4 << 10;

/// Entries in a SCAN that names no LIMIT.
pub(crate) const DEFAULT_SCAN_LIMIT: u32 = 100;

/// A parsed line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum InlineCommand {
    /// To be answered by the node; see [`InlineRequest::as_request`].
    Request(InlineRequest),
    /// To be answered with [`help_text`].
    Help(Option<&'static Topic>),
    /// Whether frames are shown from now on; to be answered with [`hex_reply`].
    Hex(bool),
    /// To be answered with [`BYE`]; then close.
    Quit,
    /// An empty line: no answer.
    Empty,
}

/// A request that owns its bytes, because escapes are resolved.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the fields are those of `Request`")]
pub enum InlineRequest {
    /// A request that borrows nothing.
    Plain(Request<'static>),
    Get {
        key: Vec<u8>,
    },
    StaleGet {
        key: Vec<u8>,
    },
    MultiGet(KeyList),
    /// PUT, DEL, DELRANGE, or TXN.
    Write {
        opcode: Opcode,
        batch: WriteBatch,
    },
    Scan {
        start: Vec<u8>,
        end: Vec<u8>,
        limit: u32,
        reverse: bool,
    },
    Watch {
        from: SequenceNumber,
        start: Vec<u8>,
        end: Vec<u8>,
    },
    /// LEASE RENEW, with the ids as a frame has them.
    Renew(Vec<[u8; 8]>),
    Auth {
        user: String,
        token: UserToken,
    },
}

/// The reply to QUIT.
pub const BYE: &str = "BYE\n";

/// Why a line is not a command.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the fields")]
pub enum InlineError {
    /// Quotes or escapes.
    #[error(transparent)]
    Text(#[from] TextError),
    /// The first word.
    #[error("unknown command {word}; {}", advice(*.meant))]
    UnknownCommand {
        word: String,
        /// The command that it may stand for.
        meant: Option<&'static str>,
    },
    /// The command has wrong arguments.
    #[error("usage: {usage}{}", quotes(*.many))]
    Usage {
        usage: &'static str,
        /// There are too many words, perhaps because quotes are missing.
        many: bool,
    },
    /// An option of `beachctl` among the words.
    #[error("usage: {usage}; {option} is an option of beachctl")]
    Option { usage: &'static str, option: &'static str },
    /// `LIMIT` without a good number.
    #[error("LIMIT takes a number from 1 to {MAX_SCAN_ENTRIES}")]
    BadLimit,
    /// The key or value.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The time to live of a lease.
    #[error("{0}")]
    Ttl(String),
    /// The statements of a transaction.
    #[error(transparent)]
    Txn(#[from] TxnError),
}

fn advice(meant: Option<&str>) -> String {
    meant.map_or_else(|| "try HELP".to_owned(), |meant| format!("did you mean {meant}?"))
}

const fn quotes(many: bool) -> &'static str {
    if many { "; quote a word that contains spaces" } else { "" }
}

impl InlineError {
    /// The reply. The connection stays open.
    #[must_use]
    pub fn reply(&self) -> ErrorReply {
        let code = match self {
            Self::Batch(e) | Self::Txn(TxnError { why: Fault::Batch(e), .. }) => {
                ErrorCode::of_batch(e)
            }
            _ => ErrorCode::BadRequest,
        };
        ErrorReply::new(code, Effect::NotApplied, self.to_string())
    }
}

/// Parses one line, its `\n` or `\r\n` included or not.
pub fn parse(line: &[u8]) -> Result<InlineCommand, InlineError> {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    if let Some(start) = txn::statements(line) {
        return txn::parse(line, start).map(InlineCommand::Request);
    }
    let tokens = text::tokens(line)?;
    let Some((command, args)) = tokens.split_first() else {
        return Ok(InlineCommand::Empty);
    };
    parse_command(command, args).map_err(|error| match (error, hint::option_among(args)) {
        (InlineError::Usage { usage, .. }, Some(option)) => InlineError::Option { usage, option },
        (error, _) => error,
    })
}

fn parse_command(command: &Token, args: &[Token]) -> Result<InlineCommand, InlineError> {
    let no_args = |usage, request| match args {
        [] => Ok(InlineRequest::Plain(request)),
        _ => Err(InlineError::Usage { usage, many: false }),
    };
    let word = if command.quoted { Vec::new() } else { command.bytes.to_ascii_uppercase() };
    let request = match word.as_slice() {
        b"PING" => no_args("PING", Request::Ping)?,
        b"STATUS" => no_args("STATUS", Request::Status)?,
        b"STATS" => no_args("STATS", Request::Stats)?,
        b"MEMBERS" => no_args("MEMBERS", Request::Members)?,
        b"REGIONS" => no_args("REGIONS", Request::Regions)?,
        b"AUTH" => parse_auth(args)?,
        b"GET" => parse_get(args)?,
        b"MGET" => parse_mget(args)?,
        b"PUT" | b"SET" => parse_put(args)?,
        b"DEL" | b"DELETE" => parse_del(args)?,
        b"DELRANGE" => parse_del_range(args)?,
        b"SCAN" => parse_scan(args)?,
        b"WATCH" => watch::parse(args)?,
        b"LEASE" => lease::parse(args)?,
        b"HELP" => return parse_help(args),
        b"HEX" => return parse_hex(args),
        b"QUIT" | b"EXIT" => return Ok(InlineCommand::Quit),
        _ => return Err(unknown_command(command)),
    };
    Ok(InlineCommand::Request(request))
}

fn unknown_command(word: &Token) -> InlineError {
    let meant = help::meant(&String::from_utf8_lossy(word.excerpt()));
    InlineError::UnknownCommand { word: text::quote(word.excerpt()), meant }
}

fn parse_help(args: &[Token]) -> Result<InlineCommand, InlineError> {
    let Some(word) = args.first() else { return Ok(InlineCommand::Help(None)) };
    let topic =
        topic(&String::from_utf8_lossy(word.excerpt())).ok_or_else(|| unknown_command(word))?;
    Ok(InlineCommand::Help(Some(topic)))
}

fn parse_hex(args: &[Token]) -> Result<InlineCommand, InlineError> {
    match args {
        [word] if word.is_keyword("ON") => Ok(InlineCommand::Hex(true)),
        [word] if word.is_keyword("OFF") => Ok(InlineCommand::Hex(false)),
        _ => Err(InlineError::Usage { usage: "HEX ON | OFF", many: false }),
    }
}

fn parse_auth(args: &[Token]) -> Result<InlineRequest, InlineError> {
    let usage = InlineError::Usage { usage: "AUTH user token", many: false };
    let [user, token] = args else { return Err(usage) };
    let text = |token: &Token| String::from_utf8(token.bytes.clone()).ok();
    let user = text(user).filter(|user| {
        (1..=MAX_USER_NAME_BYTES).contains(&user.len())
            && user.bytes().all(|b| b.is_ascii_graphic())
    });
    match (user, text(token).as_deref().and_then(UserToken::parse)) {
        (Some(user), Some(token)) => Ok(InlineRequest::Auth { user, token }),
        _ => Err(usage),
    }
}

fn parse_get(args: &[Token]) -> Result<InlineRequest, InlineError> {
    let (key, stale) = match args {
        [key] => (key, false),
        [key, word] if word.is_keyword("STALE") => (key, true),
        _ => {
            let many = !args.is_empty();
            return Err(InlineError::Usage { usage: "GET key [STALE]", many });
        }
    };
    check_key(&key.bytes)?;
    let key = key.bytes.clone();
    Ok(if stale { InlineRequest::StaleGet { key } } else { InlineRequest::Get { key } })
}

fn parse_put(args: &[Token]) -> Result<InlineRequest, InlineError> {
    const USAGE: &str = "PUT key value [IFABSENT | IFEXISTS | IFSEQ n]";
    let [key, value, condition @ ..] = args else {
        return Err(InlineError::Usage { usage: USAGE, many: false });
    };
    if let Some(at) = condition.iter().position(|word| word.is_keyword("LEASE")) {
        return lease::parse_put(key, value, condition, at);
    }
    let mut batch = WriteBatch::new();
    batch.put(&key.bytes, &value.bytes)?;
    if let Some(expect) = parse_condition(condition, USAGE)? {
        batch.require(&key.bytes, expect)?;
    }
    user_write(Opcode::Put, batch)
}

fn parse_del(args: &[Token]) -> Result<InlineRequest, InlineError> {
    const USAGE: &str = "DEL key [IFABSENT | IFEXISTS | IFSEQ n]";
    let [key, condition @ ..] = args else {
        return Err(InlineError::Usage { usage: USAGE, many: false });
    };
    let mut batch = WriteBatch::new();
    batch.delete(&key.bytes)?;
    if let Some(expect) = parse_condition(condition, USAGE)? {
        batch.require(&key.bytes, expect)?;
    }
    user_write(Opcode::Delete, batch)
}

/// Parses the optional condition that follows a write.
fn parse_condition(words: &[Token], usage: &'static str) -> Result<Option<Expect>, InlineError> {
    let expect = match words {
        [] => return Ok(None),
        [word] if word.is_keyword("IFABSENT") => Expect::Absent,
        [word] if word.is_keyword("IFEXISTS") => Expect::Exists,
        [word, n] if word.is_keyword("IFSEQ") => Expect::Seq(SequenceNumber(
            n.number().ok_or(InlineError::Usage { usage, many: false })?,
        )),
        _ => return Err(InlineError::Usage { usage, many: true }),
    };
    Ok(Some(expect))
}

fn parse_mget(args: &[Token]) -> Result<InlineRequest, InlineError> {
    if args.is_empty() || args.len() > MAX_MULTI_GET_KEYS {
        return Err(InlineError::Usage { usage: "MGET key... (1 to 1024 keys)", many: false });
    }
    Ok(InlineRequest::MultiGet(KeyList::of(args.iter().map(|key| &key.bytes[..]))?))
}

fn parse_del_range(args: &[Token]) -> Result<InlineRequest, InlineError> {
    let [start, end] = args else {
        let usage = "DELRANGE start end, each may be \"\" for open";
        return Err(InlineError::Usage { usage, many: args.len() > 2 });
    };
    let mut batch = WriteBatch::new();
    batch.delete_range(&start.bytes, &end.bytes)?;
    user_write(Opcode::Write, batch)
}

fn user_write(opcode: Opcode, batch: WriteBatch) -> Result<InlineRequest, InlineError> {
    BatchRef::parse(batch.as_bytes())?.check_user()?;
    Ok(InlineRequest::Write { opcode, batch })
}

fn parse_scan(args: &[Token]) -> Result<InlineRequest, InlineError> {
    let (args, reverse) = match args {
        [args @ .., word] if word.is_keyword("REVERSE") => (args, true),
        _ => (args, false),
    };
    let (range, limit) = match args {
        [range @ .., word, n] if word.is_keyword("LIMIT") => match n.number() {
            Some(n) if (1..=MAX_SCAN_ENTRIES as u32).contains(&n) => (range, n),
            _ => return Err(InlineError::BadLimit),
        },
        _ => (args, DEFAULT_SCAN_LIMIT),
    };
    // Or before LIMIT.
    let (range, reverse) = match range {
        [range @ .., word] if !reverse && word.is_keyword("REVERSE") => (range, true),
        _ => (range, reverse),
    };
    let usage = "SCAN [start [end]] [LIMIT n] [REVERSE]";
    let is_keyword = |word: &Token| word.is_keyword("LIMIT") || word.is_keyword("REVERSE");
    let (start, end) = match range {
        // A misplaced keyword is an error, and is not treated as a key.
        _ if range.iter().any(is_keyword) => return Err(InlineError::Usage { usage, many: false }),
        [] => (Vec::new(), Vec::new()),
        [word] if let Some(range) = word.prefix_range() => range,
        [start] => (start.bytes.clone(), Vec::new()),
        [start, end] => (start.bytes.clone(), end.bytes.clone()),
        _ => return Err(InlineError::Usage { usage, many: true }),
    };
    for bound in [&start, &end] {
        if bound.len() > MAX_KEY_BYTES {
            return Err(BatchError::KeyTooLarge { len: bound.len() as u64 }.into());
        }
    }
    Ok(InlineRequest::Scan { start, end, limit, reverse })
}

impl InlineRequest {
    /// The same request as a frame would carry.
    #[must_use]
    pub fn as_request(&self) -> Request<'_> {
        match self {
            Self::Plain(request) => *request,
            Self::Get { key } => Request::Get { key, snapshot: SequenceNumber::ZERO },
            Self::StaleGet { key } => Request::StaleGet { key, snapshot: SequenceNumber::ZERO },
            Self::MultiGet(keys) => Request::MultiGet(keys.as_request(SequenceNumber::ZERO)),
            Self::Write { opcode, batch } => {
                let batch = BatchRef::parse(batch.as_bytes()).expect("a WriteBatch is valid");
                match opcode {
                    Opcode::Txn => Request::Txn(batch),
                    opcode => Request::Write { opcode: *opcode, batch },
                }
            }
            Self::Scan { start, end, limit, reverse } => Request::Scan(ScanRequest {
                limit: *limit,
                reverse: *reverse,
                ..ScanRequest::new(ScanRange::Range { start, end })
            }),
            Self::Watch { from, start, end } => {
                let from = *from;
                let wait_ms = watch::WAIT_MS;
                let max_bytes = 0;
                Request::Watch { from, wait_ms, max_bytes, start, end }
            }
            Self::Renew(ids) => Request::Lease(LeaseRequest::Renew(LeaseIds::new(ids))),
            Self::Auth { user, token } => {
                Request::Auth(AuthRequest { user, token: Secret(token.reveal().as_bytes()) })
            }
        }
    }
}

/// The reply to HEX.
#[must_use]
pub const fn hex_reply(on: bool) -> &'static str {
    if on { "OK hex=on\n" } else { "OK hex=off\n" }
}

/// Appends a frame as HEX shows it: `what` and its length, then its rows with their meaning, each
/// line after a `#`. A frame above `MAX_SHOWN_FRAME_BYTES` is shown only with its length.
pub fn show_frame(out: &mut Vec<u8>, what: &str, frame: &[u8]) {
    if frame.len() > MAX_SHOWN_FRAME_BYTES {
        let line = format!("# {what} as a frame, {} bytes: too long to show\n", frame.len());
        return out.extend_from_slice(line.as_bytes());
    }
    out.extend_from_slice(format!("# {what} as a frame, {} bytes:\n", frame.len()).as_bytes());
    for line in explain(frame).text.lines() {
        out.extend_from_slice(b"# ");
        if line.is_ascii() {
            out.extend_from_slice(line.as_bytes());
        } else {
            // One encoding for all that a text client reads.
            out.extend(line.replace('…', "...").bytes().filter(u8::is_ascii));
        }
        out.push(b'\n');
    }
}

/// The reply as text, its last line end included.
#[must_use]
pub fn render(response: &Response) -> Vec<u8> {
    let mut out = Vec::new();
    render_into(&mut out, response);
    out
}

/// Appends the reply as text to `out`.
pub fn render_into(out: &mut Vec<u8>, response: &Response) {
    render_line(out, response);
    out.push(b'\n');
}

/// The reply without its last line end.
fn render_line(out: &mut Vec<u8>, response: &Response) {
    match response {
        Response::Pong => out.extend_from_slice(b"PONG"),
        Response::Value { seq, value, .. } => render_value(out, *seq, value),
        Response::NotFound { .. } => out.extend_from_slice(b"NOT_FOUND"),
        Response::Written { index, last_seq, .. } => {
            out.extend_from_slice(format!("OK seq={last_seq} index={index}").as_bytes());
        }
        Response::Scan(scan) => render_scan(out, scan),
        Response::Txn(result) => render_result(out, result, None),
        Response::Changes { changes, .. } => watch::render(out, changes),
        Response::Leases(reply) => lease::render(out, reply),
        Response::Values(reply) => {
            for found in &reply.values {
                match found {
                    Some((seq, value)) => render_value(out, *seq, value),
                    None => out.extend_from_slice(b"NOT_FOUND"),
                }
                out.push(b'\n');
            }
            let count = reply.values.len();
            let at = reply.at;
            out.extend_from_slice(format!("END count={count} snapshot={at}").as_bytes());
        }
        Response::Status(json)
        | Response::Stats(json)
        | Response::Members(json)
        | Response::Regions(json) => {
            // Raw line ends cannot occur inside a JSON string, so they are only layout.
            out.extend(json.bytes().map(|b| if matches!(b, b'\n' | b'\r') { b' ' } else { b }));
        }
        // Of these, only LoggedIn answers a text command.
        Response::LoggedIn
        | Response::Trace(_)
        | Response::Monitor(_)
        | Response::Users(_)
        | Response::Registered(_)
        | Response::Hello(_) => out.extend_from_slice(b"OK"),
        Response::Detailed { answer, .. } => render_line(out, answer),
        Response::Stale { staleness, answer } => {
            render_line(out, answer);
            let age = staleness.age_ms.map_or_else(|| "never".to_owned(), |ms| ms.to_string());
            let index = staleness.applied_index;
            out.extend_from_slice(format!(" applied_index={index} age_ms={age}").as_bytes());
        }
        Response::Error(error) => render_error(out, error),
    }
}

fn render_value(out: &mut Vec<u8>, seq: SequenceNumber, value: &[u8]) {
    out.extend_from_slice(b"VALUE ");
    text::quote_into(out, value);
    out.extend_from_slice(format!(" seq={seq}").as_bytes());
}

fn render_scan(out: &mut Vec<u8>, scan: &ScanReply) {
    for entry in &scan.entries {
        out.extend_from_slice(b"ENTRY ");
        text::quote_into(out, &entry.key);
        if !scan.keys_only {
            out.push(b' ');
            text::quote_into(out, &entry.value);
        }
        out.extend_from_slice(format!(" seq={}\n", entry.seq).as_bytes());
    }
    let count = scan.entries.len();
    let snapshot = scan.snapshot;
    out.extend_from_slice(format!("END count={count} snapshot={snapshot}").as_bytes());
    if let Some(resume) = &scan.resume {
        out.extend(bound_field("more", resume));
    }
}

/// A field of `END` with a bound for the next SCAN. Quotes keep it from becoming a prefix or a
/// keyword there.
fn bound_field(name: &str, key: &[u8]) -> Vec<u8> {
    let word = Token { bytes: key.to_vec(), quoted: false };
    if word.prefix_range().is_some() || word.is_keyword("LIMIT") || word.is_keyword("REVERSE") {
        return format!(" {name}=\"{}\"", text::escaped(key)).into();
    }
    format!(" {name}={}", text::quote(key)).into()
}

fn render_error(out: &mut Vec<u8>, error: &ErrorReply) {
    out.extend_from_slice(format!("ERR {} effect={}", error.code, error.effect).as_bytes());
    if error.retry_after_ms > 0 {
        out.extend_from_slice(format!(" retry_after_ms={}", error.retry_after_ms).as_bytes());
    }
    if let Some(at) = &error.condition {
        let present = at.failed.present.unwrap_or(SequenceNumber::ZERO);
        let condition = at.failed.condition;
        out.extend_from_slice(format!(" condition={condition} present={present}").as_bytes());
    }
    out.push(b' ');
    // One reply is one line, whatever the message holds.
    let message = error.wire_message().bytes();
    out.extend(message.map(|b| if b.is_ascii_control() { b' ' } else { b }));
}
