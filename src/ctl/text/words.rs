//! The words of a line of a batch file, of a transaction, of a script, and at the prompt.
//!
//! ```text
//! 'fine sand'    as in a shell: everything up to the next single quote; '\'' is an apostrophe
//! "fine sand"    and words without quotes: as in the text protocol
//! it's  'tis     an apostrophe within a word, or without a partner, is a character
//! ```
//!
//! Escapes are resolved in all of them. With `--raw` nothing is resolved. Only `\"` and `\\` in
//! double quotes stand for one character then, as in a shell.

use beachdb_proto::text::txn::Piece;
use beachdb_proto::text::{self, TextError, Token};

/// The most words of a line or of a transaction. Each word takes about 100 bytes of memory.
pub const MAX_WORDS: usize = 6 * beachdb_base::limits::MAX_BATCH_OPS;
/// What ends a word.
const SPACES: &[u8] = b" \t";

/// Splits a line (without its end) into words; an error names the column.
pub fn split(line: &[u8], raw: bool) -> Result<Vec<Token>, String> {
    Ok(pieces(line, raw, SPACES)?.into_iter().filter_map(|(_, word)| word).collect())
}

/// The words and statement ends of a line of a transaction, whose statements also end at `;`.
/// `number`: of the line, from 1.
pub fn statements(line: &[u8], number: usize, raw: bool) -> Result<Vec<Piece>, String> {
    let piece = |(at, word)| Piece { line: number, column: at + 1, word };
    let end = (line.len(), None);
    Ok(pieces(line, raw, b" \t;")?.into_iter().chain([end]).map(piece).collect())
}

/// The words of a line and where each begins; `None` is a `;`. `ends`: what ends a word.
fn pieces(line: &[u8], raw: bool, ends: &[u8]) -> Result<Vec<(usize, Option<Token>)>, String> {
    let mut pieces = Vec::new();
    let mut at = 0;
    while let Some(first) = line.get(at) {
        if pieces.len() >= MAX_WORDS {
            return Err(format!("the line has more than {MAX_WORDS} words"));
        }
        let end = match first {
            b' ' | b'\t' => at + 1,
            b';' if ends.contains(first) => {
                pieces.push((at, None));
                at + 1
            }
            b'\'' if line[at + 1..].contains(&b'\'') => {
                let (bytes, end) = single_quoted(line, at, raw, ends)?;
                pieces.push((at, Some(Token { bytes, quoted: true })));
                end
            }
            _ => {
                let end = text::word_end(line, at, ends);
                let word = &line[at..end];
                let words = if raw { vec![as_typed(word, at)?] } else { resolved(word, at)? };
                pieces.extend(words.into_iter().map(|word| (at, Some(word))));
                end
            }
        };
        at = end;
    }
    Ok(pieces)
}

/// What may be wrong with a line that has too many words.
pub fn open_quote(words: &[Token]) -> Option<String> {
    let open = words.iter().find(|word| !word.quoted && word.bytes.starts_with(b"'"))?;
    let word = String::from_utf8_lossy(&open.bytes);
    Some(format!("the quote before {} is not closed", &word[1..]))
}

/// A word as in the text protocol.
fn resolved(word: &[u8], at: usize) -> Result<Vec<Token>, String> {
    text::tokens(word).map_err(|e| e.moved(at).to_string())
}

/// A word whose backslashes stay.
fn as_typed(word: &[u8], at: usize) -> Result<Token, String> {
    let Some(quoted) = word.strip_prefix(b"\"") else {
        return Ok(Token { bytes: word.to_vec(), quoted: false });
    };
    let mut bytes = Vec::new();
    let mut rest = quoted;
    loop {
        rest = match rest {
            [] => return Err(TextError::OpenQuote { offset: at }.to_string()),
            [b'"'] => return Ok(Token { bytes, quoted: true }),
            [b'"', ..] => {
                let offset = at + word.len() - rest.len() + 1;
                return Err(TextError::StrayQuote { offset }.to_string());
            }
            [b'\\', byte @ (b'"' | b'\\'), rest @ ..] | [byte, rest @ ..] => {
                bytes.push(*byte);
                rest
            }
        };
    }
}

/// The word whose first single quote is at `open`, and where it ends.
fn single_quoted(
    line: &[u8],
    open: usize,
    raw: bool,
    ends: &[u8],
) -> Result<(Vec<u8>, usize), String> {
    let mut bytes = Vec::new();
    let mut at = open;
    loop {
        match &line[at..] {
            [] => return Ok((bytes, at)),
            [end, ..] if ends.contains(end) => return Ok((bytes, at)),
            [b'\'', rest @ ..] => {
                let len = rest.iter().position(|byte| *byte == b'\'').ok_or_else(|| {
                    let column = at + 1;
                    format!("the quote opened at column {column} is not closed: put a ' where the text ends")
                })?;
                let text = &rest[..len];
                if raw {
                    bytes.extend_from_slice(text);
                } else {
                    bytes.append(
                        &mut text::unescape(text).map_err(|e| e.moved(at + 1).to_string())?,
                    );
                }
                at += len + 2;
            }
            // The apostrophe of 'it'\''s'.
            [b'\\', b'\'', ..] => {
                bytes.push(b'\'');
                at += 2;
            }
            _ => {
                let column = at + 1;
                return Err(format!(
                    "unexpected text at column {column}, after a closing quote: an apostrophe in single quotes is '\\''"
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str, raw: bool) -> Vec<String> {
        let words = split(line.as_bytes(), raw).unwrap_or_else(|e| panic!("{line}: {e}"));
        words.into_iter().map(|word| String::from_utf8(word.bytes).unwrap()).collect()
    }

    #[test]
    fn single_quotes_are_those_of_a_shell() {
        for (line, expected) in [
            ("put beach 'fine sand'", &["put", "beach", "fine sand"][..]),
            ("put p 'x'", &["put", "p", "x"]),
            ("put p ''", &["put", "p", ""]),
            ("put  'a \"b\"'\t\"c 'd'\" ", &["put", "a \"b\"", "c 'd'"]),
            (r"put p 'it'\''s'", &["put", "p", "it's"]),
            (r"put 'a\x20b' 'c\\d'", &["put", "a b", r"c\d"]),
        ] {
            assert_eq!(words(line, false), expected, "{line}");
        }
        assert!(!split(b"'--raw'", true).unwrap()[0].is_keyword("--raw"), "it is data");
    }

    #[test]
    fn apostrophes_without_a_partner_are_characters() {
        assert_eq!(words("put it's o'clock", false), ["put", "it's", "o'clock"]);
        assert_eq!(words("put word 'tis", false), ["put", "word", "'tis"]);
        assert_eq!(words("put k='a' b", false), ["put", "k='a'", "b"]);
        let open = split(b"put p 'fine sand", false).unwrap();
        assert_eq!(open_quote(&open).unwrap(), "the quote before fine is not closed");
        assert_eq!(open_quote(&split(b"put it's 'x'", false).unwrap()), None);
    }

    #[test]
    fn words_are_those_of_the_text_protocol() {
        for line in ["", "  a\t b ", r#"put "a key" \x00\\"#, r#"x "" "q\"q" \"bare"#, "\"a\tb\""] {
            assert_eq!(
                split(line.as_bytes(), false).unwrap(),
                text::tokens(line.as_bytes()).unwrap()
            );
        }
        for line in ["get \"open", "get a\\q", "get \"a\"b", "get a\"b", "get \"a\" \"b\\", "\\"] {
            let expected = text::tokens(line.as_bytes()).unwrap_err().to_string();
            assert_eq!(split(line.as_bytes(), false).unwrap_err(), expected, "{line}");
        }
    }

    #[test]
    fn raw_words_keep_their_backslashes() {
        for (line, expected) in [
            (r"put k C:\temp\new", &["put", "k", r"C:\temp\new"][..]),
            (r"put k 'C:\temp dir\'", &["put", "k", r"C:\temp dir\"]),
            (r#"put k '{"a":"b\n"}'"#, &["put", "k", r#"{"a":"b\n"}"#]),
            (r#"put k {"a":"b\n"}"#, &["put", "k", r#"{"a":"b\n"}"#]),
            (r#"put k "{\"a\": \"b\\n\"} \x""#, &["put", "k", r#"{"a": "b\n"} \x"#]),
        ] {
            assert_eq!(words(line, true), expected, "{line}");
        }
    }

    #[test]
    fn statements_end_at_semicolons_outside_of_quotes() {
        let line = br#"put a 'b;c';get "d;" ; end"#;
        let pieces = statements(line, 3, false).unwrap();
        let shown = pieces.iter().map(|piece| match &piece.word {
            Some(word) => format!("{}:{}", piece.column, String::from_utf8_lossy(&word.bytes)),
            None => format!("{}|", piece.column),
        });
        let shown: Vec<String> = shown.collect();
        assert_eq!(shown.join(" "), "1:put 5:a 7:b;c 12| 13:get 17:d; 22| 24:end 27|");
        assert!(pieces.iter().all(|piece| piece.line == 3));
        let raw = statements(br"put k C:\temp;", 1, true).unwrap();
        assert_eq!(raw[2].word.as_ref().unwrap().bytes, br"C:\temp");
    }

    #[test]
    fn errors_name_the_column() {
        for (line, expected) in [
            ("put k 'it's'", "column 11, after a closing quote"),
            (r"put 'a'\''b c", "opened at column 10 is not closed"),
            (r"put k 'a\qb'", "bad escape at column 9"),
            (r#"put k "a"b"#, "unexpected quote or text at column 10"),
        ] {
            let why = split(line.as_bytes(), false).unwrap_err();
            assert!(why.contains(expected), "{line}: {why}");
        }
    }
}
