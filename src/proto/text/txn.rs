//! Transactions as people write them: the line of the text command `TXN`, and the files of
//! `beachctl txn`.
//!
//! ```text
//! if tide = high              if every if holds, the operations after then are executed;
//!                             otherwise those after else
//! if surf exists
//! then                        may be left out
//!   put tide low
//! else
//!   get tide
//!
//! if KEY = VALUE              also != < >
//! if KEY exists | absent
//! if KEY version = N          also created, seq, lease
//! if-each RANGE …             as if, for each key in a range
//! put KEY VALUE [lease ID] | del KEY | del-each RANGE
//! get KEY | scan RANGE        both with [limit N] [keys-only] [count] [snapshot N]
//! update KEY [value VALUE] [lease ID]        a put of an existing key that keeps what is left out
//! begin … end                 a transaction as an operation
//! RANGE: PREFIX* | START END
//! ```
//!
//! A statement ends at a `;` or at the end of the line. `then`, `else`, and `end` may also follow a
//! statement directly. Keywords may be in any case, and a word in quotes is data. In a file, a line
//! that begins with `#` is a comment.
//!
//! [`parse`] takes words, not text, because netcat and files have different quotes. [`to_text`]
//! writes what both can read.

use super::{TextError, Token, tokens, word_end};
use beachdb_base::batch::{BatchError, prefix_end};
use beachdb_base::limits::MAX_TXN_DEPTH;
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, Txn, TxnOp};
use beachdb_base::{LeaseId, SequenceNumber, nearest};
use std::iter::Peekable;

/// A word of a transaction, or the end of a statement, and where it is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Piece {
    /// The line, from 1.
    pub line: usize,
    /// The column, from 1.
    pub column: usize,
    /// The word; `None`: a statement ends here.
    pub word: Option<Token>,
}

/// Why text is not a transaction.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("column {column}: {why}")]
pub struct TxnError {
    /// The line, from 1.
    pub line: usize,
    /// The column, from 1.
    pub column: usize,
    /// What is wrong, and what to write instead.
    pub why: Fault,
}

/// What is wrong with the text of a transaction.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Fault {
    /// The words are not those of a statement.
    #[error("{0}")]
    Words(String),
    /// A key or a range breaks the rules for all writes.
    #[error(transparent)]
    Batch(#[from] BatchError),
}

/// The statements that the errors suggest.
const STATEMENTS: [&str; 12] = [
    "if", "if-each", "then", "else", "put", "update", "del", "del-each", "get", "scan", "begin",
    "end",
];
/// The words that are not data where they may occur.
const KEYWORDS: [&str; 11] = [
    "then",
    "else",
    "end",
    "count",
    "snapshot",
    "limit",
    "keys-only",
    "exists",
    "absent",
    "missing",
    "version",
];
const IF: &str = "if KEY = VALUE (also != < >), if KEY exists, if KEY absent, or if KEY version = N (also created, seq, lease)";
const RANGE: &str = "a prefix such as user/*, or START END, where \"\" is no bound";

/// The words and statement ends of a line, with the quotes of the text protocol. `number`: of the
/// line, from 1; `start`: where the transaction begins in it.
pub fn pieces(line: &[u8], number: usize, start: usize) -> Result<Vec<Piece>, TextError> {
    let mut out = Vec::new();
    let mut at = start;
    while let Some(first) = line.get(at) {
        let piece = |word| Piece { line: number, column: at + 1, word };
        match first {
            b' ' | b'\t' => at += 1,
            b';' => {
                out.push(piece(None));
                at += 1;
            }
            _ => {
                let end = word_end(line, at, b" \t;");
                let words = tokens(&line[at..end]).map_err(|e| e.moved(at))?;
                out.extend(words.into_iter().map(|word| piece(Some(word))));
                at = end;
            }
        }
    }
    Ok(out)
}

/// Reads a transaction. Its keys and ranges are checked, but not whether it fits into a request,
/// and whether it changes a key twice.
pub fn parse(pieces: impl IntoIterator<Item = Piece>) -> Result<Txn, TxnError> {
    let mut parser = Parser { pieces: pieces.into_iter().peekable(), line: 1, column: 1 };
    parser.txn(1)
}

struct Parser<I: Iterator<Item = Piece>> {
    pieces: Peekable<I>,
    /// The line of the last word that was read.
    line: usize,
    column: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    If,
    Then,
    Else,
}

impl<I: Iterator<Item = Piece>> Parser<I> {
    /// The statements up to `end`, or up to the end of the text for the outermost transaction.
    fn txn(&mut self, depth: usize) -> Result<Txn, TxnError> {
        if depth > MAX_TXN_DEPTH {
            return Err(self.fault(BatchError::TxnTooDeep));
        }
        let begin = (self.line, self.column);
        let mut txn = Txn::default();
        let mut part = Part::If;
        loop {
            while self.pieces.next_if(|piece| piece.word.is_none()).is_some() {}
            let Some(word) = self.next_word() else {
                if depth == 1 {
                    return Ok(txn);
                }
                (self.line, self.column) = begin;
                return Err(self.words("this begin has no end: write end after its operations"));
            };
            match (keyword(&word).as_str(), part) {
                ("then", Part::If) => {
                    part = Part::Then;
                    continue;
                }
                ("else", Part::If | Part::Then) => {
                    part = Part::Else;
                    continue;
                }
                ("end", _) if depth > 1 => return Ok(txn),
                ("then", _) => {
                    return Err(self.words("then comes after the ifs, before the operations"));
                }
                ("else", _) => {
                    return Err(self.words("a transaction has one else; between begin and end there can be another one"));
                }
                ("end", _) => return Err(self.words("end without begin: leave it out")),
                (name @ ("if" | "if-each"), Part::If) => {
                    let compare = self.compare(name == "if-each")?;
                    txn.compares.push(compare);
                }
                ("if" | "if-each", _) => {
                    return Err(self.words(
                        "an if must precede the operations; to add one here, write begin before it, and end after its operations",
                    ));
                }
                (name, _) => {
                    let op = match name {
                        "begin" => TxnOp::Txn(self.txn(depth + 1)?),
                        name => self.op(name, &word)?,
                    };
                    if part == Part::Else {
                        txn.else_ops.push(op);
                    } else {
                        part = Part::Then;
                        txn.then_ops.push(op);
                    }
                }
            }
            self.end_statement()?;
        }
    }

    fn op(&mut self, name: &str, word: &Token) -> Result<TxnOp, TxnError> {
        match name {
            "put" | "set" => {
                let key = self.key("put KEY VALUE")?;
                let value = self.word("put KEY VALUE")?.bytes;
                let lease = if self.takes("lease") { self.number("lease ID")? } else { 0 };
                Ok(TxnOp::Put { key, value, lease: LeaseId(lease) })
            }
            "update" => {
                const USAGE: &str = "update KEY [value VALUE] [lease ID]";
                let key = self.key(USAGE)?;
                let value = self.takes("value").then(|| self.word(USAGE)).transpose()?;
                let lease = self.takes("lease").then(|| self.number(USAGE)).transpose()?;
                Ok(TxnOp::Update {
                    key,
                    value: value.map(|word| word.bytes),
                    lease: lease.map(LeaseId),
                })
            }
            "del" | "delete" | "rm" => Ok(TxnOp::Delete { key: self.key("del KEY")? }),
            "del-each" => {
                let (start, end) = self.range(&format!("del-each with {RANGE}"))?;
                Ok(TxnOp::DeleteEach { start, end })
            }
            "get" => {
                let start = self.key("get KEY")?;
                self.read(start, None)
            }
            "scan" => {
                let (start, end) = self.range(&format!("scan with {RANGE}"))?;
                self.read(start, Some(end))
            }
            name => {
                let meant = match name {
                    "delrange" | "delete-range" => Some("del-each"),
                    "" => None,
                    _ => nearest(name, STATEMENTS),
                };
                let shown = super::quote(word.excerpt());
                let advice = meant.map_or_else(
                    || {
                        "expected if, then, put, update, del, del-each, get, scan, else, or begin; a word with ; needs quotes"
                            .to_owned()
                    },
                    |meant| format!("did you mean {meant}?"),
                );
                Err(self.words(format!("unknown statement {shown}; {advice}")))
            }
        }
    }

    /// The options of a read.
    fn read(&mut self, start: Vec<u8>, end: Option<Vec<u8>>) -> Result<TxnOp, TxnError> {
        let mut limit = 0;
        let mut keys_only = false;
        let mut count = false;
        let mut snapshot = SequenceNumber::ZERO;
        loop {
            if self.takes("keys-only") {
                keys_only = true;
            } else if self.takes("count") {
                count = true;
            } else if self.takes("snapshot") {
                snapshot = SequenceNumber(self.number("snapshot N")?);
            } else if self.takes("limit") {
                let number = self.number("limit N")?;
                limit = u32::try_from(number)
                    .map_err(|_| self.words(format!("limit is at most {}", u32::MAX)))?;
            } else {
                return Ok(TxnOp::Read { start, end, limit, keys_only, count, snapshot });
            }
        }
    }

    fn compare(&mut self, is_range: bool) -> Result<Compare, TxnError> {
        let (start, end) = if is_range {
            let (start, end) =
                self.range(&format!("if-each with {RANGE}, and then as after if"))?;
            (start, Some(end))
        } else {
            (self.key(IF)?, None)
        };
        let word = self.word(IF)?;
        let number: fn(u64) -> CompareTarget = match keyword(&word).as_str() {
            // An absent key has version 0.
            "exists" | "absent" | "missing" => {
                let is =
                    if word.is_keyword("exists") { CompareIs::Greater } else { CompareIs::Equal };
                return Ok(Compare { start, end, target: CompareTarget::Version(0), is });
            }
            "version" => CompareTarget::Version,
            "created" => |n| CompareTarget::Created(SequenceNumber(n)),
            "seq" | "modified" => |n| CompareTarget::Modified(SequenceNumber(n)),
            "lease" => |n| CompareTarget::Lease(LeaseId(n)),
            _ => {
                let Some(is) = operator(&word) else {
                    return Err(self.words(format!("expected {IF}")));
                };
                let target = CompareTarget::Value(self.word(IF)?.bytes);
                return Ok(Compare { start, end, target, is });
            }
        };
        let is = self.next_if(|word| operator(word).is_some());
        let is = is.as_ref().and_then(operator).unwrap_or(CompareIs::Equal);
        let target = number(self.number(IF)?);
        Ok(Compare { start, end, target, is })
    }

    /// The end of a statement, or a word that may follow it directly.
    fn end_statement(&mut self) -> Result<(), TxnError> {
        let may_follow = |word: &Token| ["then", "else", "end"].iter().any(|w| word.is_keyword(w));
        let is_end =
            self.pieces.peek().is_none_or(|piece| piece.word.as_ref().is_none_or(may_follow));
        if is_end {
            return Ok(());
        }
        let word = self.next_word().unwrap_or_else(|| unreachable!("it was seen"));
        let advice = match keyword(&word).as_str() {
            "and" | "&&" | "or" | "||" => {
                "write each condition as an if of its own; all of them must hold"
            }
            _ => {
                "a statement ends with ; or with its line, and a word with ; or a space needs quotes"
            }
        };
        let shown = super::quote(word.excerpt());
        Err(self.words(format!("unexpected {shown}: {advice}")))
    }

    fn next_word(&mut self) -> Option<Token> {
        let piece = self.pieces.next()?;
        self.line = piece.line;
        self.column = piece.column;
        piece.word
    }

    fn next_if(&mut self, is: impl Fn(&Token) -> bool) -> Option<Token> {
        let found = self.pieces.peek()?.word.as_ref().is_some_and(is);
        if found { self.next_word() } else { None }
    }

    fn takes(&mut self, keyword: &str) -> bool {
        self.next_if(|word| word.is_keyword(keyword)).is_some()
    }

    /// The next word of a statement; `usage`: how the statement is written.
    fn word(&mut self, usage: &str) -> Result<Token, TxnError> {
        self.next_if(|_| true).ok_or_else(|| self.words(format!("expected {usage}")))
    }

    fn number(&mut self, usage: &str) -> Result<u64, TxnError> {
        self.word(usage)?.number().ok_or_else(|| self.words(format!("expected a number: {usage}")))
    }

    fn key(&mut self, usage: &str) -> Result<Vec<u8>, TxnError> {
        let key = self.word(usage)?.bytes;
        crate::multi_get::check_key(&key).map_err(|e| self.fault(e))?;
        Ok(key)
    }

    /// The first key of a range, and the first one after it.
    fn range(&mut self, usage: &str) -> Result<(Vec<u8>, Vec<u8>), TxnError> {
        let mut start = self.word(usage)?;
        let end = if !start.quoted && start.bytes.pop_if(|last| *last == b'*').is_some() {
            prefix_end(&start.bytes).unwrap_or_default()
        } else {
            let is_key = |word: &Token| !KEYWORDS.iter().any(|keyword| word.is_keyword(keyword));
            let end = self.next_if(|word| is_key(word) && operator(word).is_none());
            end.ok_or_else(|| self.words(format!("expected {usage}")))?.bytes
        };
        if !end.is_empty() && start.bytes >= end {
            return Err(self.words("the range is empty: END must be greater than START"));
        }
        Ok((start.bytes, end))
    }

    fn words(&self, why: impl Into<String>) -> TxnError {
        self.fault(Fault::Words(why.into()))
    }

    fn fault(&self, why: impl Into<Fault>) -> TxnError {
        TxnError { line: self.line, column: self.column, why: why.into() }
    }
}

/// The word in lower case, or nothing if it is data.
fn keyword(word: &Token) -> String {
    if word.quoted { String::new() } else { String::from_utf8_lossy(&word.bytes).to_lowercase() }
}

fn operator(word: &Token) -> Option<CompareIs> {
    match &word.bytes[..] {
        _ if word.quoted => None,
        b"=" | b"==" => Some(CompareIs::Equal),
        b"!=" => Some(CompareIs::NotEqual),
        b"<" => Some(CompareIs::Less),
        b">" => Some(CompareIs::Greater),
        _ => None,
    }
}

/// A transaction on one line. [`parse`] gives it back.
#[must_use]
pub fn to_text(txn: &Txn) -> String {
    let mut out = String::new();
    let mut statement = |text: &str| {
        out += if out.is_empty() || out.ends_with(' ') { "" } else { "; " };
        out += text;
    };
    txn.compares.iter().for_each(|compare| statement(&compare_text(compare)));
    for (i, op) in txn.then_ops.iter().enumerate() {
        if i == 0 && !txn.compares.is_empty() {
            statement("then ");
        }
        statement(&op_text(op));
    }
    for (i, op) in txn.else_ops.iter().enumerate() {
        if i == 0 {
            statement("else ");
        }
        statement(&op_text(op));
    }
    out
}

fn compare_text(compare: &Compare) -> String {
    let keys = match &compare.end {
        None => format!("if {}", data(&compare.start)),
        Some(end) => format!("if-each {}", range_text(&compare.start, end)),
    };
    let is = match compare.is {
        CompareIs::Equal => "=",
        CompareIs::NotEqual => "!=",
        CompareIs::Less => "<",
        CompareIs::Greater => ">",
    };
    match (&compare.target, compare.is) {
        (CompareTarget::Version(0), CompareIs::Greater) => format!("{keys} exists"),
        (CompareTarget::Version(0), CompareIs::Equal) => format!("{keys} absent"),
        (CompareTarget::Value(value), _) => format!("{keys} {is} {}", data(value)),
        (CompareTarget::Version(n), _) => format!("{keys} version {is} {n}"),
        (CompareTarget::Created(seq), _) => format!("{keys} created {is} {seq}"),
        (CompareTarget::Modified(seq), _) => format!("{keys} seq {is} {seq}"),
        (CompareTarget::Lease(lease), _) => format!("{keys} lease {is} {lease}"),
    }
}

fn op_text(op: &TxnOp) -> String {
    match op {
        TxnOp::Put { key, value, lease: LeaseId::ZERO } => {
            format!("put {} {}", data(key), data(value))
        }
        TxnOp::Put { key, value, lease } => {
            format!("put {} {} lease {lease}", data(key), data(value))
        }
        TxnOp::Delete { key } => format!("del {}", data(key)),
        TxnOp::DeleteEach { start, end } => format!("del-each {}", range_text(start, end)),
        TxnOp::Read { start, end, limit, keys_only, count, snapshot } => {
            let mut text = match end {
                None => format!("get {}", data(start)),
                Some(end) => format!("scan {}", range_text(start, end)),
            };
            if *limit > 0 {
                text += &format!(" limit {limit}");
            }
            if *snapshot != SequenceNumber::ZERO {
                text += &format!(" snapshot {snapshot}");
            }
            text += if *count { " count" } else { "" };
            text + if *keys_only { " keys-only" } else { "" }
        }
        TxnOp::Update { key, value, lease } => {
            let value = value.as_ref().map(|value| format!(" value {}", data(value)));
            let lease = lease.map(|lease| format!(" lease {lease}"));
            format!(
                "update {}{}{}",
                data(key),
                value.unwrap_or_default(),
                lease.unwrap_or_default()
            )
        }
        TxnOp::Txn(txn) => {
            let inner = to_text(txn);
            format!("begin {inner}{}end", if inner.is_empty() { "" } else { "; " })
        }
    }
}

fn range_text(start: &[u8], end: &[u8]) -> String {
    if prefix_end(start).unwrap_or_default() != end {
        return format!("{} {}", data(start), data(end));
    }
    let mut out = String::new();
    for &byte in start {
        if is_plain(byte) {
            out.push(byte.into());
        } else {
            let [high, low] = super::hex(byte);
            out.extend(['\\', 'x', high.into(), low.into()]);
        }
    }
    out + "*"
}

/// Bytes as a word that is neither a keyword nor a range.
fn data(bytes: &[u8]) -> String {
    let is_keyword = KEYWORDS.iter().any(|keyword| bytes.eq_ignore_ascii_case(keyword.as_bytes()));
    if !bytes.is_empty() && !is_keyword && bytes.iter().copied().all(is_plain) {
        return String::from_utf8_lossy(bytes).into_owned();
    }
    format!("\"{}\"", super::escaped(bytes))
}

const fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.' | b'/' | b':' | b'@' | b',')
}

#[cfg(test)]
pub(crate) mod tests;
