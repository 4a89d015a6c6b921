//! batch: a file of writes and conditions, applied as a whole.

use super::outcome::{explain_condition, report_written};
use crate::cli::args::Batch;
use crate::cluster::session::Session;
use crate::text::output::Failure;
use crate::text::text_lines::TextLines;
use crate::text::words;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::{BatchError, BatchRef, WriteBatch};
use beachdb_base::conditions::Expect;
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use beachdb_proto::text::Token;

/// Longest line: every byte of a key and a value as `\xNN`, and the word.
const MAX_LINE_BYTES: usize = 4 * (MAX_KEY_BYTES + MAX_VALUE_BYTES) + 64;

pub fn run(session: &mut Session, args: &Batch) -> Result<(), Failure> {
    let batch = read(args)?;
    if batch.is_empty() {
        return Err(Failure::Failed(format!("{} contains no operation", args.file.display())));
    }
    let parsed = BatchRef::parse(batch.as_bytes()).map_err(|e| Failure::Failed(e.to_string()))?;
    let conditions: Vec<&[u8]> = parsed.conditions().map(|condition| condition.key).collect();
    let written =
        session.regions()?.write(&batch).map_err(|e| explain_condition(e.into(), &conditions))?;
    report_written(session, written, batch.len())
}

fn read(args: &Batch) -> Result<WriteBatch, Failure> {
    let mut lines = TextLines::open(&args.file, args.encoded.decoding(args.raw), MAX_LINE_BYTES)?
        .advising_raw();
    let mut batch = WriteBatch::new();
    let refused = |why: String| Failure::Failed(format!("{why}; nothing was sent"));
    while lines.advance().map_err(refused)? {
        let added = add_line(&mut batch, lines.line().trim_ascii_end(), args);
        added.map_err(|why| refused(lines.syntax_error(&why)))?;
    }
    Ok(batch)
}

fn add_line(batch: &mut WriteBatch, line: &[u8], options: &Batch) -> Result<(), String> {
    if line.trim_ascii_start().starts_with(b"#") {
        return Ok(());
    }
    let tokens = words::split(line, options.raw)?;
    let Some((command, args)) = tokens.split_first() else { return Ok(()) };
    let is = |names: &[&str]| names.iter().any(|name| command.is_keyword(name));
    let refused = |e: BatchError| e.to_string();
    let is_pattern = |word: &Token| !word.quoted && word.bytes.ends_with(b"*");
    if is(&["del", "delete", "rm", "delrange", "delete-range"]) && args.iter().any(is_pattern) {
        return Err(
            "a batch has no wildcards. If * is a part of the key, put the key in quotes".into()
        );
    }
    match args {
        [key, value] if is(&["put", "set"]) => batch.put(&key.bytes, &value.bytes).map_err(refused),
        [key] if is(&["del", "delete", "rm"]) => batch.delete(&key.bytes).map_err(refused),
        [start, end] if is(&["delrange", "delete-range"]) => {
            options.open.check(&start.bytes, &end.bytes)?;
            batch.delete_range(&start.bytes, &end.bytes).map_err(refused)
        }
        [key, expect @ ..] if is(&["if"]) => {
            let expect = expectation(expect)
                .ok_or("expected \"if KEY absent\", \"exists\", or \"seq SEQ\"")?;
            batch.require(&key.bytes, expect).map_err(refused)
        }
        _ => {
            let expected =
                "expected \"put KEY VALUE\", \"del KEY\", \"delrange START END\", or \"if KEY …\"";
            Err(match words::open_quote(&tokens) {
                Some(open) => format!("{expected}; {open}"),
                None => expected.to_owned(),
            })
        }
    }
}

/// What a line expects of its key.
fn expectation(words: &[Token]) -> Option<Expect> {
    match words {
        [word] if word.is_keyword("absent") => Some(Expect::Absent),
        [word] if word.is_keyword("exists") => Some(Expect::Exists),
        [word, seq] if word.is_keyword("seq") => {
            let seq = std::str::from_utf8(&seq.bytes).ok()?.parse().ok()?;
            Some(Expect::Seq(SequenceNumber(seq)))
        }
        _ => None,
    }
}
