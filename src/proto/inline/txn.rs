//! The command TXN: a transaction on one line, and its reply. What belongs to an operation is
//! indented, so only the last line of a reply begins with `END`.

use super::{InlineError, InlineRequest};
use crate::Opcode;
use crate::text::{self, txn};
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::MAX_BATCH_OPS;
use beachdb_base::txn::{OpResult, Txn, TxnOp, TxnResult};

/// Where the statements of a TXN begin; `None`: the line is another command.
pub(super) fn statements(line: &[u8]) -> Option<usize> {
    let start = line.len() - line.trim_ascii_start().len();
    let word = line.get(start..start + 3)?;
    let ends = line.get(start + 3).is_none_or(|b| matches!(b, b' ' | b'\t' | b';'));
    (ends && word.eq_ignore_ascii_case(b"TXN")).then_some(start + 3)
}

pub(super) fn parse(line: &[u8], start: usize) -> Result<InlineRequest, InlineError> {
    let txn = txn::parse(txn::pieces(line, 1, start)?)?;
    if txn == Txn::default() {
        let usage = "TXN if KEY = VALUE; put KEY VALUE; else; get KEY (on one line)";
        return Err(InlineError::Usage { usage, many: false });
    }
    txn.check_user(MAX_BATCH_OPS)?;
    Ok(InlineRequest::Write { opcode: Opcode::Txn, batch: WriteBatch::txn(&txn)? })
}

/// Appends the result of a transaction as text, without its last line end. `txn`: the transaction,
/// if it is known. Then entries of reads without values are shown without them.
pub fn render_result(out: &mut Vec<u8>, result: &TxnResult, txn: Option<&Txn>) {
    render_ops(out, result, txn, 0);
    out.extend_from_slice(format!("END {} seq={}", branch(result), result.seq).as_bytes());
}

const fn branch(result: &TxnResult) -> &'static str {
    if result.succeeded { "then" } else { "else" }
}

fn render_ops(out: &mut Vec<u8>, result: &TxnResult, txn: Option<&Txn>, depth: usize) {
    let ops = txn.map(|txn| if result.succeeded { &txn.then_ops } else { &txn.else_ops });
    for (i, op) in result.ops.iter().enumerate() {
        let asked = ops.and_then(|ops| ops.get(i));
        match op {
            OpResult::Put => line(out, depth, "PUT"),
            OpResult::Deleted { count } => line(out, depth, &format!("DEL count={count}")),
            OpResult::Read { entries, more, count } => {
                let more = if *more { " more=true" } else { "" };
                let total = count.map(|count| format!(" total={count}")).unwrap_or_default();
                line(out, depth, &format!("READ count={}{total}{more}", entries.len()));
                let keys_only = matches!(asked, Some(TxnOp::Read { keys_only: true, .. }));
                for entry in entries {
                    let key = text::quote(&entry.key);
                    let value =
                        if keys_only { String::new() } else { text::quote(&entry.value) + " " };
                    let seq = entry.modified;
                    let version = entry.version;
                    let created = entry.created;
                    let lease = super::lease::field(entry.lease);
                    let text = format!(
                        "ENTRY {key} {value}seq={seq} version={version} created={created}{lease}"
                    );
                    line(out, depth + 1, &text);
                }
            }
            OpResult::Txn(inner) => {
                line(out, depth, &format!("TXN {}", branch(inner)));
                let asked = match asked {
                    Some(TxnOp::Txn(txn)) => Some(txn),
                    _ => None,
                };
                render_ops(out, inner, asked, depth + 1);
            }
        }
    }
}

fn line(out: &mut Vec<u8>, depth: usize, text: &str) {
    out.extend_from_slice("  ".repeat(depth).as_bytes());
    out.extend_from_slice(text.as_bytes());
    out.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::super::{InlineCommand, parse, render};
    use super::*;
    use crate::{Request, Response};
    use beachdb_base::txn::Entry;
    use beachdb_base::{LeaseId, SequenceNumber};
    use bytes::Bytes;

    fn txn(line: &str) -> Txn {
        match parse(line.as_bytes()) {
            Ok(InlineCommand::Request(request)) => match request.as_request() {
                Request::Txn(batch) => batch.txn().unwrap(),
                other => panic!("{line}: {other:?}"),
            },
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn transaction_on_one_line() {
        let expected = txn("TXN if tide = \"very high\"; put tide low; else; get tide\r\n");
        assert_eq!((expected.then_ops.len(), expected.else_ops.len()), (1, 1));
        assert_eq!(txn(" txn if tide = \"very high\" then put tide low else get tide;"), expected);
        for (line, why) in [
            ("TXN", "usage: TXN if KEY = VALUE; put KEY VALUE"),
            ("TXN if a = 1; putt b 2", "column 15: unknown statement putt; did you mean put?"),
            ("TXN put k \"a", "column 11 is not closed"),
            ("TXN put k 1; del k", "puts a key twice, or puts and deletes it"),
            // The lines of a transaction that has several.
            ("else", "unknown command else; did you mean TXN?"),
            ("TXNS", "unknown command TXNS; did you mean TXN?"),
        ] {
            let error = parse(line.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(why), "{line}: {error}");
        }
        let reserved = parse(b"TXN get \\x00beach\\x00").unwrap_err().reply();
        assert_eq!(reserved.code, crate::ErrorCode::ReservedKey);
    }

    #[test]
    fn reply_has_a_line_for_each_operation() {
        let entry = Entry {
            key: Bytes::from_static(b"END"),
            value: Bytes::from_static(b"a b"),
            version: 2,
            created: SequenceNumber(4),
            modified: SequenceNumber(9),
            lease: LeaseId::ZERO,
        };
        let seq = SequenceNumber(12);
        let entries = vec![Entry { lease: LeaseId(7), ..entry.clone() }];
        let counted = OpResult::Read { entries, more: true, count: Some(5) };
        let read = OpResult::Read { entries: vec![entry], more: true, count: None };
        let inner = TxnResult { seq, succeeded: false, ops: vec![OpResult::Put, counted] };
        let ops = vec![OpResult::Deleted { count: 3 }, read, OpResult::Txn(inner)];
        let result = TxnResult { seq, succeeded: true, ops };
        let expected = "DEL count=3
READ count=1 more=true
  ENTRY END \"a b\" seq=9 version=2 created=4
TXN else
  PUT
  READ count=1 total=5 more=true
    ENTRY END \"a b\" seq=9 version=2 created=4 lease=7
END then seq=12
";
        let text = String::from_utf8(render(&Response::Txn(result.clone()))).unwrap();
        assert_eq!(text, expected);
        let asked = txn("TXN del-each x*; scan * keys-only; begin else put a 1; get END; end");
        let mut out = Vec::new();
        render_result(&mut out, &result, Some(&asked));
        let text = String::from_utf8(out).unwrap();
        assert!(
            text.contains("\n  ENTRY END seq=9") && text.contains("\n    ENTRY END \"a b\""),
            "{text}"
        );
    }
}
