//! The parts of a key, from and to text. Only the type `bytes` has escapes.

use crate::bulk::warnings::{Warnings, excerpt};
use crate::text::escapes::show;
use crate::text::output::Failure;
use beachdb_client::table::{KeyColumn, Part, PartType, Table};
use beachdb_proto::text;
use serde_json::value::{RawValue, to_raw_value};

/// Reads one part. An error names its column.
pub fn from_text(column: &KeyColumn, word: &str) -> Result<Part, String> {
    let part = match column.part_type {
        PartType::Text => Ok(Part::from(word)),
        PartType::Bytes => {
            text::unescape(word.as_bytes()).map(Part::Bytes).map_err(|e| e.to_string())
        }
        PartType::Int => whole(word)
            .map(Part::Int)
            .ok_or_else(|| format!("{} is not a whole number of at most 64 bits", excerpt(word))),
    };
    part.map_err(|why| format!("the key's part {:?}: {why}", column.name))
}

/// Some programs write 12 as `12.0`. Three zeros could be a group of thousands.
fn whole(word: &str) -> Option<i64> {
    word.strip_suffix(".0").or_else(|| word.strip_suffix(".00")).unwrap_or(word).parse().ok()
}

/// Reads the first parts of a key from the command line.
pub fn from_words(table: &Table, words: &[String]) -> Result<Vec<Part>, Failure> {
    if words.len() > table.key().len() {
        let name = table.name();
        let key = table.key_text();
        return Err(Failure::Usage(format!("too many parts: table {name} has the key {key}")));
    }
    let part = |(column, word): (&KeyColumn, &String)| from_text(column, word);
    table.key().iter().zip(words).map(part).collect::<Result<_, _>>().map_err(Failure::Usage)
}

/// A part as the value of a column.
pub fn to_json(part: &Part) -> Box<RawValue> {
    match part {
        Part::Text(text) => json_string(text),
        Part::Bytes(bytes) => json_string(&show(bytes, false)),
        Part::Int(number) => to_raw_value(number).expect("every integer has a JSON form"),
    }
}

/// Reports a part of a key that is not stored as the file has written it. Fails if its backslashes
/// may not be meant as escapes.
pub fn note_change(
    warnings: &mut Warnings,
    line: u64,
    column: &KeyColumn,
    at: usize,
    written: &str,
    part: &Part,
) -> Result<(), String> {
    let number = match part {
        Part::Int(number) if !is_plain_int(written) => number,
        Part::Bytes(_)
            if written.replace(r"\\", "").split('\\').skip(1).any(|it| !it.starts_with('x')) =>
        {
            return Err(format!(
                "the key's part {:?}: {} is ambiguous, because a backslash in a part of the type \
                 bytes begins an escape. Write \\\\ for a backslash, and \\xNN for other bytes",
                column.name,
                excerpt(written)
            ));
        }
        _ => return Ok(()),
    };
    warnings.add("to keep the text, use a key of the type text", at, || {
        let name = &column.name;
        let written = excerpt(written);
        format!("the key's part {name:?}: {written} in line {line} is stored as {number}")
    });
    Ok(())
}

/// Whether an integer is written as it is printed.
fn is_plain_int(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    text == "0" || !digits.starts_with('0') && digits.bytes().all(|byte| byte.is_ascii_digit())
}

pub(super) fn json_string(text: &str) -> Box<RawValue> {
    to_raw_value(text).expect("every text has a JSON form")
}
