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

pub mod txn;

/// The bytes that separate tokens.
const BLANKS: &[u8] = b" \t";

/// Why text is not tokens.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each offset is that of the byte that the variant names")]
pub enum TextError {
    /// A backslash that begins no known escape.
    #[error(
        "bad escape at column {}: expected \\xNN, \\\\, \\\", \\', \\n, \\r, or \\t", .offset + 1
    )]
    BadEscape { offset: usize },
    /// A quote that is never closed.
    #[error("the quote opened at column {} is not closed: put a \" where the text ends", .offset + 1)]
    OpenQuote { offset: usize },
    /// A quote in the middle of a token, or something right after a closing quote.
    #[error(
        "unexpected quote or text at column {}: words are separated by spaces, a quote in one is \\\"", .offset + 1
    )]
    StrayQuote { offset: usize },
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

    /// Its value as a decimal number.
    pub(crate) fn number<N: std::str::FromStr>(&self) -> Option<N> {
        std::str::from_utf8(&self.bytes).ok()?.parse().ok()
    }

    /// Its first bytes, which are enough for an error message.
    pub(crate) fn excerpt(&self) -> &[u8] {
        &self.bytes[..self.bytes.len().min(32)]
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
    while let Some(first) = line.get(at) {
        if BLANKS.contains(first) {
            at += 1;
            continue;
        }

        let quoted = *first == b'"';
        let (bytes, end) =
            if quoted { in_quotes(line, at)? } else { unescape_until(line, at, b" \t\"")? };
        if line.get(end).is_some_and(|next| !BLANKS.contains(next)) {
            return Err(TextError::StrayQuote { offset: end });
        }
        out.push(Token { bytes, quoted });
        at = end;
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

/// The bytes in the quotes that begin at `open`, and the offset after the closing one.
fn in_quotes(line: &[u8], open: usize) -> Result<(Vec<u8>, usize), TextError> {
    let (bytes, close) = unescape_until(line, open + 1, b"\"")?;
    if close == line.len() {
        return Err(TextError::OpenQuote { offset: open });
    }
    Ok((bytes, close + 1))
}

/// Resolves the escapes from `at` up to the first of `ends`, or to the end of the line. Returns the
/// bytes, and the offset at which it has stopped.
fn unescape_until(line: &[u8], mut at: usize, ends: &[u8]) -> Result<(Vec<u8>, usize), TextError> {
    let mut bytes = Vec::new();
    loop {
        let rest = &line[at..];
        let is_special = |byte: &u8| *byte == b'\\' || ends.contains(byte);
        let plain = rest.iter().position(is_special).unwrap_or(rest.len());
        bytes.extend_from_slice(&rest[..plain]);
        at += plain;
        if line.get(at) != Some(&b'\\') {
            return Ok((bytes, at));
        }
        at = escape(line, at, &mut bytes)?;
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
    unescape_until(text, 0, b"").map(|(bytes, _)| bytes)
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

/// `bytes` with escapes and without quotes.
#[must_use]
pub fn escaped(bytes: &[u8]) -> String {
    let mut out = Vec::with_capacity(bytes.len());
    escape_into(&mut out, bytes);
    String::from_utf8(out).expect("escapes leave ASCII")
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
    bytes.iter().copied().flat_map(hex).map(char::from).collect()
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
    let (pairs, rest) = digits.as_chunks();
    rest.is_empty().then(|| pairs.iter().map(|[high, low]| high * 16 + low).collect())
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
