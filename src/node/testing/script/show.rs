//! Replies and messages as the lines of a script's outcome.

use beachdb_base::SequenceNumber;
use beachdb_base::change::{Change, ChangeKind};
use beachdb_base::txn::OpResult;
use beachdb_proto::{Effect, LeaseInfo, Response};
use beachdb_raft::Message;
use beachdb_raft::message::{AppendOutcome, Body};

pub(super) fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", Vec::from_iter(items).join(", "))
}

/// A value, and the sequence number that wrote it.
fn version(value: &[u8], seq: SequenceNumber) -> String {
    format!("{}@{seq}", value.escape_ascii())
}

fn entry(key: &[u8], value: &[u8], seq: SequenceNumber) -> String {
    format!("{}={}", key.escape_ascii(), version(value, seq))
}

pub(super) fn reply(reply: &Response) -> String {
    match reply {
        Response::Written { index, last_seq, .. } => format!("written @{last_seq}, entry {index}"),
        Response::Value { seq, value, .. } => version(value, *seq),
        Response::NotFound { .. } => "not found".into(),
        Response::Values(found) => {
            let values = found.values.iter().map(|value| match value {
                Some((seq, value)) => version(value, *seq),
                None => "not found".into(),
            });
            format!("{} at {}", list(values), found.at)
        }
        Response::Scan(page) => {
            let entries = list(page.entries.iter().map(|it| entry(&it.key, &it.value, it.seq)));
            match &page.resume {
                Some(key) => {
                    format!("{entries} at {}, more from {}", page.snapshot, key.escape_ascii())
                }
                None => format!("{entries} at {}, last page", page.snapshot),
            }
        }
        Response::Txn(result) => {
            let branch = if result.succeeded { "then" } else { "else" };
            format!("{branch} {} at {}", list(result.ops.iter().map(op_result)), result.seq)
        }
        Response::Changes { changes, .. } => {
            format!("{} through {}", list(changes.changes.iter().map(change)), changes.through)
        }
        Response::Leases(reply) => list(reply.leases.iter().map(lease)),
        Response::Error(error) if error.effect == Effect::None => error.code.name().into(),
        Response::Error(error) => format!("{}, {}", error.code.name(), error.effect.name()),
        other => format!("{other:?}"),
    }
}

fn op_result(result: &OpResult) -> String {
    match result {
        OpResult::Put => "put".into(),
        OpResult::Read { entries, .. } => {
            list(entries.iter().map(|it| entry(&it.key, &it.value, it.modified)))
        }
        other => format!("{other:?}"),
    }
}

fn change(Change { seq, key, kind }: &Change) -> String {
    match kind {
        ChangeKind::Put { value, .. } => entry(key, value, *seq),
        ChangeKind::Delete => format!("{} deleted @{seq}", key.escape_ascii()),
        other => format!("{other:?}"),
    }
}

fn lease(lease: &LeaseInfo) -> String {
    match lease.ttl_ms {
        0 => format!("lease {} is gone", lease.id.0),
        ttl_ms => format!("lease {} for {ttl_ms} ms", lease.id.0),
    }
}

pub(super) fn message(message: &Message) -> String {
    let body = match &message.body {
        Body::Append(append) if append.entries.is_empty() => {
            format!("heartbeat, commit {}", append.commit)
        }
        Body::Append(append) => {
            let entries = list(append.entries.iter().map(|entry| entry.index.to_string()));
            format!("append {entries}, commit {}", append.commit)
        }
        Body::AppendReply(reply) => match reply.outcome {
            AppendOutcome::Accepted { matched } => format!("matched {matched}"),
            AppendOutcome::Rejected { prev, .. } => format!("no match at {prev}"),
        },
        Body::ReadIndex { .. } => "read index?".into(),
        Body::ReadIndexReply { index: Some(index), .. } => format!("read index {index}"),
        Body::Propose(proposal) => format!("propose a group of {}", proposal.batches.len()),
        Body::ProposeReply(reply) if reply.refusals.is_empty() => {
            format!("proposed as entry {}", reply.first)
        }
        Body::TransferNow => "campaign now".into(),
        Body::Vote { .. } => format!("vote in term {}?", message.term),
        Body::VoteReply { granted: true } => "vote granted".into(),
        other => format!("{other:?}"),
    };
    format!("{} → {} {body}", message.from.node, message.to.node)
}
