//! The command WATCH: the changes of a key, a prefix, or a range, and their text.

use super::{InlineError, InlineRequest, hint};
use crate::multi_get::check_key;
use crate::text::{self, Token};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::BatchError;
use beachdb_base::change::{Change, ChangeKind, Changes};
use beachdb_base::limits::MAX_KEY_BYTES;

/// How long a WATCH waits for a change: long enough to type a PUT in another window.
pub(super) const WAIT_MS: u32 = 60_000;

pub(super) fn parse(args: &[Token]) -> Result<InlineRequest, InlineError> {
    let usage = "WATCH key | prefix* | start end [FROM n]";
    let wrong = |many| InlineError::Usage { usage, many };
    let (range, from) = match args {
        [range @ .., word, n] if word.is_keyword("FROM") => {
            let n =
                n.number().filter(|n| *n <= SequenceNumber::MAX.0).ok_or_else(|| wrong(false))?;
            (range, SequenceNumber(n))
        }
        _ => (args, SequenceNumber::ZERO),
    };
    if range.iter().any(|word| word.is_keyword("FROM")) || hint::option_among(range).is_some() {
        return Err(wrong(false));
    }
    let (start, end) = match range {
        [word] if let Some(range) = word.prefix_range() => range,
        [key] => {
            check_key(&key.bytes)?;
            (key.bytes.clone(), [&key.bytes[..], b"\0"].concat())
        }
        [start, end] if end.bytes.is_empty() || start.bytes < end.bytes => {
            (start.bytes.clone(), end.bytes.clone())
        }
        [_, _] => return Err(BatchError::EmptyRange.into()),
        _ => return Err(wrong(!range.is_empty())),
    };
    if let Some(long) = [&start, &end].into_iter().find(|bound| bound.len() > MAX_KEY_BYTES + 1) {
        return Err(BatchError::KeyTooLarge { len: long.len() as u64 }.into());
    }
    Ok(InlineRequest::Watch { from, start, end })
}

/// Whether a change deletes its key alone. This includes a deleted range if the part in the
/// requested range is one key.
#[must_use]
pub fn deletes_one_key(change: &Change) -> bool {
    match &change.kind {
        ChangeKind::Put { .. } => false,
        ChangeKind::Delete => true,
        ChangeKind::DeleteRange { end } => {
            !change.key.is_empty() && end.strip_suffix(b"\0") == Some(&change.key[..])
        }
    }
}

/// Appends a line for each change, and the last one without its end.
pub(super) fn render(out: &mut Vec<u8>, found: &Changes) {
    for change in &found.changes {
        let (word, second) = match &change.kind {
            ChangeKind::Put { value, .. } => ("PUT ", Some(value)),
            ChangeKind::DeleteRange { end } if !deletes_one_key(change) => ("DELRANGE ", Some(end)),
            ChangeKind::Delete | ChangeKind::DeleteRange { .. } => ("DEL ", None),
        };
        out.extend_from_slice(word.as_bytes());
        text::quote_into(out, &change.key);
        if let Some(second) = second {
            out.push(b' ');
            text::quote_into(out, second);
        }
        out.extend_from_slice(format!(" seq={}", change.seq).as_bytes());
        if let ChangeKind::Put { version, created, lease, .. } = &change.kind {
            let lease = super::lease::field(*lease);
            out.extend_from_slice(
                format!(" version={version} created={created}{lease}").as_bytes(),
            );
        }
        out.push(b'\n');
    }
    let count = found.changes.len();
    let next = found.through.next();
    out.extend_from_slice(format!("END count={count} next={next}").as_bytes());
}

#[cfg(test)]
mod tests {
    use super::super::{InlineCommand, parse, render};
    use crate::{Request, Response};
    use beachdb_base::change::{Change, ChangeKind, Changes};
    use beachdb_base::{LeaseId, SequenceNumber};
    use bytes::Bytes;

    fn asked(line: &str) -> (u64, Vec<u8>, Vec<u8>) {
        let Ok(InlineCommand::Request(request)) = parse(line.as_bytes()) else { panic!("{line}") };
        let Request::Watch { from, start, end, wait_ms, .. } = request.as_request() else {
            panic!("{line}")
        };
        assert_eq!(wait_ms, super::WAIT_MS);
        (from.0, start.to_vec(), end.to_vec())
    }

    #[test]
    fn watch_takes_a_key_a_prefix_or_a_range() {
        let range = |from, start: &[u8], end: &[u8]| (from, start.to_vec(), end.to_vec());
        assert_eq!(asked("WATCH tide\r\n"), range(0, b"tide", b"tide\0"));
        assert_eq!(asked("watch job/* from 42"), range(42, b"job/", b"job0"));
        assert_eq!(asked("WATCH \"job/*\""), range(0, b"job/*", b"job/*\0"));
        assert_eq!(asked("WATCH * FROM 1"), range(1, b"", b""));
        assert_eq!(asked("WATCH a b FROM 42"), range(42, b"a", b"b"));
        assert_eq!(asked("WATCH a \"\""), range(0, b"a", b""));
        for (line, why) in [
            ("WATCH", "usage: WATCH key | prefix* | start end [FROM n]"),
            ("WATCH FROM 3", "usage: WATCH key"),
            ("WATCH a FROM", "usage: WATCH key"),
            ("WATCH a FROM b", "usage: WATCH key"),
            ("WATCH a b c", "quote a word that contains spaces"),
            ("WATCH --prefix job/", "--prefix is an option of beachctl"),
            ("WATCH \"\"", "empty key"),
            ("WATCH b a", "range"),
        ] {
            let error = parse(line.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(why), "{line}: {error}");
        }
    }

    #[test]
    fn reply_has_a_line_for_each_change() {
        let change = |seq, key, kind| Change {
            seq: SequenceNumber(seq),
            key: Bytes::from_static(key),
            kind,
        };
        let value = Bytes::from_static(b"very low");
        let put =
            ChangeKind::Put { value, version: 3, created: SequenceNumber(4), lease: LeaseId(7) };
        let range = ChangeKind::DeleteRange { end: Bytes::new() };
        let changes = vec![
            change(12, b"tide", put),
            change(13, b"tide", ChangeKind::Delete),
            change(14, b"job/", range),
            change(15, b"tide", ChangeKind::DeleteRange { end: Bytes::from_static(b"tide\0") }),
        ];
        let changes = Changes { changes, through: SequenceNumber(20) };
        let text = render(&Response::Changes { floor: SequenceNumber(1), changes });
        let expected = "PUT tide \"very low\" seq=12 version=3 created=4 lease=7\nDEL tide seq=13\nDELRANGE job/ \"\" seq=14\n\
                        DEL tide seq=15\nEND count=4 next=21\n";
        assert_eq!(String::from_utf8(text).unwrap(), expected);
    }
}
