//! Tokens as people type them: bytes with escapes, in quotes when they hold spaces.
//!
//! ```text
//! bare     any bytes but space, tab, and '"';  escapes as below
//! quoted   "any bytes but '"'";                escapes as below
//! escapes  \xNN  \\  \"  \'  \n  \r  \t  (anything else after a backslash is an error)
//! ```
//!
//! The inline commands, `beachctl`'s arguments and batch files, and the dump tools all write bytes
//! this way. A single quote is an ordinary character in an inline command. The lines that
//! `beachctl` reads may have words in single quotes, too.

use std::borrow::Cow;
use std::fmt::Write as _;

pub mod txn;

/// Why text is not tokens.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TextError {
    /// A backslash that begins no known escape.
    #[error(
        "bad escape at column {}: expected \\xNN, \\\\, \\\", \\', \\n, \\r, or \\t", .offset + 1
    )]
    BadEscape {
        /// Where the backslash is.
        offset: usize,
    },
    /// A quote that is never closed.
    #[error("the quote opened at column {} is not closed: put a \" where the text ends", .offset + 1)]
    OpenQuote {
        /// Where it was opened.
        offset: usize,
    },
    /// A quote in the middle of a token, or something right after a closing quote.
    #[error(
        "unexpected quote or text at column {}: words are separated by spaces, a quote in one is \\\"", .offset + 1
    )]
    StrayQuote {
        /// Where it is.
        offset: usize,
    },
}

impl TextError {
    /// The same error in a longer text, in which the tokens begin at `at`.
    #[must_use]
    pub const fn moved(self, at: usize) -> Self {
        match self {
            Self::BadEscape { offset } => Self::BadEscape { offset: offset + at },
            Self::OpenQuote { offset } => Self::OpenQuote { offset: offset + at },
            Self::StrayQuote { offset } => Self::StrayQuote { offset: offset + at },
        }
    }
}

/// One token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Token {
    /// Its bytes, escapes resolved.
    pub bytes: Vec<u8>,
    /// It was in quotes, so it is data and never a keyword.
    pub quoted: bool,
}

impl Token {
    /// Whether it is this keyword, in any case, without quotes.
    #[must_use]
    pub fn is_keyword(&self, word: &str) -> bool {
        !self.quoted && self.bytes.eq_ignore_ascii_case(word.as_bytes())
    }

    /// The start and the end of the range `prefix*`, if it has that form, without quotes. An empty
    /// end is after the last key.
    #[must_use]
    pub fn prefix_range(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        let prefix = self.bytes.strip_suffix(b"*").filter(|_| !self.quoted)?;
        Some((prefix.to_vec(), beachdb_base::batch::prefix_end(prefix).unwrap_or_default()))
    }
}

/// Splits a line (without its end) into tokens.
pub fn tokens(line: &[u8]) -> Result<Vec<Token>, TextError> {
    let mut out = Vec::new();
    let mut at = 0;
    while at < line.len() {
        match line[at] {
            b' ' | b'\t' => at += 1,
            b'"' => {
                let (bytes, next) = quoted(line, at)?;
                if line.get(next).is_some_and(|b| !matches!(b, b' ' | b'\t')) {
                    return Err(TextError::StrayQuote { offset: next });
                }
                out.push(Token { bytes, quoted: true });
                at = next;
            }
            _ => {
                let len = line[at..].iter().position(|b| matches!(b, b' ' | b'\t'));
                let end = len.map_or(line.len(), |n| at + n);
                let mut bytes = Vec::with_capacity(end - at);
                while at < end {
                    match line[at] {
                        b'"' => return Err(TextError::StrayQuote { offset: at }),
                        b'\\' => at = escape(&line[..end], at, &mut bytes)?,
                        b => {
                            bytes.push(b);
                            at += 1;
                        }
                    }
                }
                out.push(Token { bytes, quoted: false });
            }
        }
    }
    Ok(out)
}

/// Where the word at `start` ends: at the first of `ends` that is not in its double quotes.
#[must_use]
pub fn word_end(line: &[u8], start: usize, ends: &[u8]) -> usize {
    let mut in_quotes = line[start] == b'"';
    let mut at = start + 1;
    while let Some(byte) = line.get(at) {
        match byte {
            byte if !in_quotes && ends.contains(byte) => return at,
            b'\\' if in_quotes => at += 1,
            b'"' => in_quotes = false,
            _ => {}
        }
        at += 1;
    }
    line.len()
}

fn quoted(line: &[u8], open: usize) -> Result<(Vec<u8>, usize), TextError> {
    let mut bytes = Vec::new();
    let mut at = open + 1;
    loop {
        match line.get(at) {
            None => return Err(TextError::OpenQuote { offset: open }),
            Some(b'"') => return Ok((bytes, at + 1)),
            Some(b'\\') => at = escape(line, at, &mut bytes)?,
            Some(&b) => {
                bytes.push(b);
                at += 1;
            }
        }
    }
}

fn escape(line: &[u8], at: usize, out: &mut Vec<u8>) -> Result<usize, TextError> {
    let bad = TextError::BadEscape { offset: at };
    let byte = match line.get(at + 1) {
        Some(b'x') => {
            let digit = |i: usize| line.get(i).and_then(|b| char::from(*b).to_digit(16));
            let (Some(high), Some(low)) = (digit(at + 2), digit(at + 3)) else {
                return Err(bad);
            };
            out.push((high * 16 + low) as u8);
            return Ok(at + 4);
        }
        Some(b'\\') => b'\\',
        Some(b'"') => b'"',
        // The dump tools escape single quotes.
        Some(b'\'') => b'\'',
        Some(b'n') => b'\n',
        Some(b'r') => b'\r',
        Some(b't') => b'\t',
        _ => return Err(bad),
    };
    out.push(byte);
    Ok(at + 2)
}

/// Resolves the escapes of one argument that is a token as a whole, spaces and quotes included.
pub fn unescape(text: &[u8]) -> Result<Vec<u8>, TextError> {
    let mut out = Vec::with_capacity(text.len());
    let mut at = 0;
    while at < text.len() {
        if text[at] == b'\\' {
            at = escape(text, at, &mut out)?;
        } else {
            out.push(text[at]);
            at += 1;
        }
    }
    Ok(out)
}

/// Appends `bytes` as a token: bare when it is plain printable ASCII, else quoted and escaped.
/// [`tokens`] gives the same bytes back.
pub fn quote_into(out: &mut Vec<u8>, bytes: &[u8]) {
    let plain = |b: &u8| b.is_ascii_graphic() && !matches!(b, b'"' | b'\\');
    if !bytes.is_empty() && bytes.iter().all(plain) {
        out.extend_from_slice(bytes);
        return;
    }
    out.push(b'"');
    escape_into(out, bytes);
    out.push(b'"');
}

/// Appends `bytes` with escapes and without quotes.
pub fn escape_into(out: &mut Vec<u8>, bytes: &[u8]) {
    for &b in bytes {
        match b {
            b'"' | b'\\' => out.extend_from_slice(&[b'\\', b]),
            b' '..=b'~' => out.push(b),
            _ => {
                let [high, low] = hex(b);
                out.extend_from_slice(&[b'\\', b'x', high, low]);
            }
        }
    }
}

/// A byte as two lower-case hex digits.
pub(super) fn hex(byte: u8) -> [u8; 2] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]
}

/// `bytes` as a token.
#[must_use]
pub fn quote(bytes: &[u8]) -> String {
    let mut out = Vec::new();
    quote_into(&mut out, bytes);
    // Only ASCII was written.
    String::from_utf8_lossy(&out).into_owned()
}

/// `bytes` as lower-case hex digits.
#[must_use]
pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut s, b| {
        write!(s, "{b:02x}").expect("writing to a String cannot fail");
        s
    })
}

/// Bytes from hex digits, spaces and line ends between them ignored; `None` when something else is
/// there or a digit is missing.
#[must_use]
pub fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits: Vec<u8> = text
        .chars()
        .filter(|c| !c.is_ascii_whitespace())
        .map(|c| c.to_digit(16).map(|d| d as u8))
        .collect::<Option<_>>()?;
    let pairs = digits.chunks_exact(2);
    pairs.remainder().is_empty().then(|| digits.chunks_exact(2).map(|p| p[0] * 16 + p[1]).collect())
}

/// A message in which control characters are escaped, so that it cannot change the screen of a
/// terminal. That includes the characters that control the direction of text.
#[must_use]
pub fn without_controls(message: &str) -> Cow<'_, str> {
    // These have the Bidi_Control property of Unicode.
    let sets_direction = |c: char| matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    if !message.contains(|c: char| c.is_control() || sets_direction(c)) {
        return message.into();
    }

    let shown = |c: char| match c {
        _ if c.is_control() => format!("\\x{:02x}", u32::from(c)),
        _ if sets_direction(c) => c.escape_unicode().to_string(),
        _ => c.into(),
    };
    message.chars().map(shown).collect()
}
