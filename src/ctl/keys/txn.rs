//! txn: a file with a transaction. [`beachdb_proto::text::txn`] describes its statements.

use crate::cli::args::Txn as Args;
use crate::cluster::session::Session;
use crate::text::document::{Line, add_key, add_value};
use crate::text::output::Failure;
use crate::text::readable;
use crate::text::text_lines::TextLines;
use crate::text::words::{self, MAX_WORDS};
use beachdb_base::LeaseId;
use beachdb_base::limits::{MAX_BATCH_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES};
use beachdb_base::txn::{OpResult, Txn, TxnOp, TxnResult};
use beachdb_proto::inline::render_result;
use beachdb_proto::text::txn::parse;
use serde_json::{Value, json};
use std::io::Write;

/// Longest line: every byte of a key and a value as `\xNN`, and the words.
const MAX_LINE_BYTES: usize = 4 * (MAX_KEY_BYTES + MAX_VALUE_BYTES) + 64;

pub fn run(session: &mut Session, args: &Args) -> Result<(), Failure> {
    let txn = read(args)?;
    let result = session.regions()?.commit(&txn)?;
    let mut out = Vec::new();
    if session.out.json {
        out.extend_from_slice(Line(&document(&result, &txn)).to_string().as_bytes());
    } else {
        render_result(&mut out, &result, Some(&txn));
        out = readable::for_stdout(String::from_utf8_lossy(&out).into_owned()).into_bytes();
    }
    out.push(b'\n');
    let printed = std::io::stdout().write_all(&out);
    // With an else, the transaction has done what its author has planned for this case.
    if !result.succeeded && (args.check || txn.else_ops.is_empty()) {
        let executed = match txn.else_ops.is_empty() {
            true => "nothing was written",
            false => "only the operations after else were executed",
        };
        eprintln!("beachctl: txn: a condition does not hold; {executed}");
        return Err(Failure::Silent);
    }
    printed.map_err(if txn.has_changes() { Failure::after_write } else { Failure::from })
}

fn read(args: &Args) -> Result<Txn, Failure> {
    let mut lines = TextLines::open(&args.file, args.encoded.decoding(args.raw), MAX_LINE_BYTES)?
        .advising_raw();
    let mut pieces = Vec::new();
    let mut bytes = 0;
    let refused = |why: String| Failure::Failed(format!("{why}; nothing was sent"));
    while lines.advance().map_err(refused)? {
        let line = lines.line();
        if line.trim_ascii_start().starts_with(b"#") {
            continue;
        }
        let number = usize::try_from(lines.number()).unwrap_or(usize::MAX);
        let words = words::statements(line.trim_ascii_end(), number, args.raw);
        let words = words.map_err(|why| refused(lines.syntax_error(&why)))?;
        bytes += words.iter().flat_map(|p| &p.word).map(|word| word.bytes.len()).sum::<usize>();
        if bytes > MAX_BATCH_BYTES || pieces.len() + words.len() > MAX_WORDS {
            let why =
                format!("a transaction has at most {MAX_BATCH_BYTES} bytes and {MAX_WORDS} words");
            return Err(refused(lines.at(&why)));
        }
        // A blank line has only the end of a statement.
        if words.len() > 1 {
            pieces.extend(words);
        }
    }
    let txn =
        parse(pieces).map_err(|e| refused(format!("{} line {}, {e}", lines.name(), e.line)))?;
    if txn == Txn::default() {
        let why = "contains no statement; see beachctl txn --help";
        return Err(Failure::Failed(format!("{} {why}", args.file.display())));
    }
    check_ranges(&txn, args).map_err(|why| refused(format!("del-each: {why}")))?;
    Ok(txn)
}

fn check_ranges(txn: &Txn, args: &Args) -> Result<(), String> {
    txn.then_ops.iter().chain(&txn.else_ops).try_for_each(|op| match op {
        TxnOp::DeleteEach { start, end } => args.open.check(start, end),
        TxnOp::Txn(inner) => check_ranges(inner, args),
        _ => Ok(()),
    })
}

/// The result of `txn` as JSON.
fn document(result: &TxnResult, txn: &Txn) -> Value {
    let asked = if result.succeeded { &txn.then_ops } else { &txn.else_ops };
    let ops = result.ops.iter().zip(asked).map(|(result, asked)| match (result, asked) {
        (OpResult::Put, _) => json!({"op": "put"}),
        (OpResult::Deleted { count }, _) => json!({"op": "del", "count": count}),
        (OpResult::Read { entries, more, count }, asked) => {
            let entries = entries.iter().map(|entry| {
                let mut document = json!({
                    "seq": entry.modified.0, "version": entry.version, "created": entry.created.0,
                });
                if entry.lease != LeaseId::ZERO {
                    document["lease"] = entry.lease.0.into();
                }
                add_key(&mut document, &entry.key, false);
                if !matches!(asked, TxnOp::Read { keys_only: true, .. }) {
                    add_value(&mut document, &entry.value, false);
                }
                document
            });
            let mut document =
                json!({"op": "read", "entries": entries.collect::<Vec<_>>(), "more": more});
            if let Some(count) = *count {
                document["total"] = count.into();
            }
            document
        }
        (OpResult::Txn(inner), TxnOp::Txn(asked)) => {
            let mut document = document(inner, asked);
            document["op"] = "txn".into();
            document
        }
        (OpResult::Txn(_), _) => json!({"op": "txn"}),
    });
    json!({"succeeded": result.succeeded, "seq": result.seq.0, "ops": ops.collect::<Vec<_>>()})
}
