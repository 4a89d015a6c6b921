//! The command LEASE, a PUT with a lease, and their replies.
//!
//! Only a transaction can attach a key to a lease, so such a PUT is sent and answered as a TXN.

use super::{InlineError, InlineRequest, parse_condition};
use crate::text::{self, Token};
use crate::{LeaseInfo, LeaseReply, LeaseRequest, Opcode, Request};
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::{MAX_BATCH_OPS, MAX_LEASE_TTL_MS, MAX_REQUEST_LEASES};
use beachdb_base::txn::{Compare, Txn, TxnOp};
use beachdb_base::{LeaseId, units};

pub(super) const USAGE: &str =
    "LEASE GRANT 30s | RENEW id... | REVOKE id | GET id | LIST [AFTER id]";
const PUT_USAGE: &str = "PUT key value LEASE id [IFABSENT | IFEXISTS | IFSEQ n]";

pub(super) fn parse(args: &[Token]) -> Result<InlineRequest, InlineError> {
    let id = |word| parse_id(word, USAGE);
    let request = match args {
        [word, ttl] if word.is_keyword("GRANT") => {
            LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms: parse_ttl(ttl)? }
        }
        [word, ids @ ..]
            if word.is_keyword("RENEW") && (1..=MAX_REQUEST_LEASES).contains(&ids.len()) =>
        {
            let ids = ids.iter().map(|word| id(word).map(|id| id.0.to_be_bytes()));
            return ids.collect::<Result<_, _>>().map(InlineRequest::Renew);
        }
        [word, lease] if word.is_keyword("REVOKE") => LeaseRequest::Revoke(id(lease)?),
        [word, lease] if word.is_keyword("GET") => {
            LeaseRequest::Get { id: id(lease)?, with_keys: true }
        }
        [word] if word.is_keyword("LIST") => LeaseRequest::List { after: LeaseId::ZERO },
        [word, after, lease] if word.is_keyword("LIST") && after.is_keyword("AFTER") => {
            LeaseRequest::List { after: id(lease)? }
        }
        _ => return Err(InlineError::Usage { usage: USAGE, many: false }),
    };
    Ok(InlineRequest::Plain(Request::Lease(request)))
}

/// `words` follow the value, and the one at `at` is LEASE. A condition may be before or after the
/// lease.
pub(super) fn parse_put(
    key: &Token,
    value: &Token,
    words: &[Token],
    at: usize,
) -> Result<InlineRequest, InlineError> {
    let id = words.get(at + 1).ok_or(InlineError::Usage { usage: PUT_USAGE, many: false })?;
    let lease = parse_id(id, PUT_USAGE)?;
    let expect = parse_condition(&[&words[..at], &words[at + 2..]].concat(), PUT_USAGE)?;
    let txn = Txn {
        compares: expect.map(|expect| Compare::of(&key.bytes, expect)).into_iter().collect(),
        then_ops: vec![TxnOp::Put { key: key.bytes.clone(), value: value.bytes.clone(), lease }],
        else_ops: Vec::new(),
    };
    txn.check_user(MAX_BATCH_OPS)?;
    Ok(InlineRequest::Write { opcode: Opcode::Txn, batch: WriteBatch::txn(&txn)? })
}

fn parse_id(word: &Token, usage: &'static str) -> Result<LeaseId, InlineError> {
    word.number()
        .filter(|id| *id != 0)
        .map(LeaseId)
        .ok_or(InlineError::Usage { usage, many: false })
}

/// A number without a unit is seconds, as in etcd and Redis.
fn parse_ttl(word: &Token) -> Result<u64, InlineError> {
    let text = String::from_utf8_lossy(word.excerpt());
    let ms = match text.parse::<u64>() {
        Ok(seconds) => u128::from(seconds) * 1_000,
        Err(_) => units::parse_duration(&text)
            .map_err(|error| InlineError::Ttl(error.to_string()))?
            .as_millis(),
    };
    let too_long =
        || InlineError::Ttl(format!("a lease lives at most {}s", MAX_LEASE_TTL_MS / 1_000));
    u64::try_from(ms).ok().filter(|ms| *ms <= MAX_LEASE_TTL_MS).ok_or_else(too_long)
}

/// The field that shows the lease of a key, with a space before it; empty without a lease.
pub(super) fn field(lease: LeaseId) -> String {
    if lease == LeaseId::ZERO { String::new() } else { format!(" lease={lease}") }
}

/// Appends a line for each lease and key, and the last one without its end.
pub(super) fn render(out: &mut Vec<u8>, reply: &LeaseReply) {
    for LeaseInfo { id, ttl_ms, remaining_ms } in &reply.leases {
        let line = match ttl_ms {
            0 => format!("NOT_FOUND {id}\n"),
            _ => format!("LEASE {id} ttl_ms={ttl_ms} remaining_ms={remaining_ms}\n"),
        };
        out.extend_from_slice(line.as_bytes());
    }
    for key in &reply.keys {
        out.extend_from_slice(b"  KEY ");
        text::quote_into(out, key);
        out.push(b'\n');
    }
    let more = if reply.more { " more=true" } else { "" };
    let end = format!("END count={} seq={}{more}", reply.leases.len(), reply.seq);
    out.extend_from_slice(end.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::super::{InlineCommand, parse, render};
    use super::*;
    use crate::{LeaseIds, Response};
    use beachdb_base::SequenceNumber;
    use bytes::Bytes;

    fn request(line: &str) -> InlineRequest {
        match parse(line.as_bytes()) {
            Ok(InlineCommand::Request(request)) => request,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn lease_commands_are_requests() {
        let grant = |ttl_ms| LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms };
        let ids = [7_u64, 3].map(u64::to_be_bytes);
        for (line, expected) in [
            ("LEASE GRANT 30s\r\n", grant(30_000)),
            ("lease grant 30", grant(30_000)),
            ("LEASE GRANT 2500ms", grant(2_500)),
            ("LEASE GRANT 9000000000", grant(MAX_LEASE_TTL_MS)),
            ("LEASE RENEW 7 3", LeaseRequest::Renew(LeaseIds::new(&ids))),
            ("LEASE REVOKE 7", LeaseRequest::Revoke(LeaseId(7))),
            ("LEASE GET 7", LeaseRequest::Get { id: LeaseId(7), with_keys: true }),
            ("LEASE LIST", LeaseRequest::List { after: LeaseId::ZERO }),
            ("LEASE LIST after 7", LeaseRequest::List { after: LeaseId(7) }),
        ] {
            assert_eq!(request(line).as_request(), Request::Lease(expected), "{line}");
        }
    }

    #[test]
    fn put_with_a_lease_is_a_transaction() {
        for (line, same) in [
            ("PUT k v LEASE 7", "TXN put k v lease 7"),
            ("PUT k v lease 7 IFABSENT", "TXN if k absent; put k v lease 7"),
            ("PUT k v IFEXISTS LEASE 7", "TXN if k exists; put k v lease 7"),
            ("PUT k v IFSEQ 4 LEASE 7", "TXN if k seq = 4; put k v lease 7"),
            ("PUT lease lease LEASE 7", "TXN put lease lease lease 7"),
        ] {
            assert_eq!(request(line), request(same), "{line}");
        }
        assert_eq!(request("PUT k LEASE").as_request().opcode(), Opcode::Put);
    }

    #[test]
    fn bad_lease_command_shows_what_to_write() {
        for (line, why) in [
            ("LEASE", USAGE),
            ("LEASE GRANT", USAGE),
            ("LEASE RENEW", USAGE),
            ("LEASE RENEW 7 x", USAGE),
            ("LEASE REVOKE -1", USAGE),
            ("LEASE LIST 7", USAGE),
            ("LEASE GRANT soon", "soon"),
            ("LEASE GRANT 9000000001", "a lease lives at most 9000000000s"),
            ("PUT k v LEASE", PUT_USAGE),
            ("PUT k v LEASE 30s", PUT_USAGE),
            ("PUT k v LEASE 7 LEASE 8", PUT_USAGE),
            ("PUT \\x00beach\\x00k v LEASE 7", "reserved"),
        ] {
            let error = parse(line.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(why), "{line}: {error}");
        }
    }

    #[test]
    fn reply_has_a_line_for_each_lease_and_key() {
        let text = |reply| String::from_utf8(render(&Response::Leases(reply))).unwrap();
        let seq = SequenceNumber(9);
        let alive = LeaseInfo { id: LeaseId(7), ttl_ms: 30_000, remaining_ms: 21_500 };
        let ended = LeaseInfo { id: LeaseId(8), ..LeaseInfo::default() };
        let keys = vec![Bytes::from_static(b"END"), Bytes::from_static(b"a b")];
        assert_eq!(
            text(LeaseReply { seq, leases: vec![alive], more: false, keys }),
            "LEASE 7 ttl_ms=30000 remaining_ms=21500\n  KEY END\n  KEY \"a b\"\nEND count=1 seq=9\n"
        );
        assert_eq!(
            text(LeaseReply { seq, leases: vec![ended, alive], more: true, keys: Vec::new() }),
            "NOT_FOUND 8\nLEASE 7 ttl_ms=30000 remaining_ms=21500\nEND count=2 seq=9 more=true\n"
        );
    }
}
