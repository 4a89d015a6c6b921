//! Effects as a line of the trace, and as a number in its hash.

use beachdb_base::hash::key_hash;
use beachdb_base::{ReplicaId, change};
use beachdb_node::{Action, EntryOutcome, Observed};
use beachdb_proto::Reply;
use beachdb_proto::Response;
use beachdb_raft::message::{AppendOutcome, Body, SnapshotOutcome};
use beachdb_raft::{Message, ProgressState, Trace};
use std::fmt::Write as _;

const fn mix(hash: u64, word: u64) -> u64 {
    (hash.rotate_left(5) ^ word).wrapping_mul(0x517c_c1b7_2722_0a95)
}

/// A number that two different effects hardly share: of values, payloads, and outcomes, too.
/// Entries that an append carries count when they are applied.
#[must_use]
pub fn digest(effect: &Action) -> u64 {
    match effect {
        Action::Reply { origin, reply: Reply::Done(response), .. } => {
            mix(mix(mix(1, origin.conn), origin.request_id), digest_response(response))
        }
        Action::Reply { .. } => unreachable!("the witness has made a response of each reply"),
        Action::Send(message) => mix(2, digest_message(message)),
        Action::Observed(observed) => match observed {
            Observed::Raft(trace) => digest_trace(trace),
            Observed::Applied { index, term, payload, outcome } => {
                let what = mix(key_hash(payload), digest_outcome(outcome));
                mix(mix(mix(4, index.0), term.0), what)
            }
            Observed::Installed { index, term } => mix(mix(5, index.0), term.0),
            Observed::Released { index } => mix(6, index.0),
        },
        Action::Fatal(_) => 7,
        Action::Drained => 8,
        Action::StartRegion(region) => mix(12, region.0),
        Action::Removed => 13,
        Action::Introduce { token, node, .. } => mix(mix(9, *token), node.0),
        Action::Belongs(cluster) => mix(11, cluster.0),
        Action::Begin { to, .. } => mix(mix(10, to.node.0), to.incarnation),
    }
}

/// A number for what raft traced: its numbers, and no reason or other text, so that the hashes of
/// seeds survive a change of words or names.
fn digest_trace(trace: &Trace) -> u64 {
    let replica = |at: &ReplicaId| mix(at.node.0, at.incarnation);
    let list = |hash, all: &[ReplicaId]| all.iter().fold(hash, |hash, at| mix(hash, replica(at)));
    let message = |message: &Message| {
        let ends = mix(replica(&message.from), replica(&message.to));
        mix(mix(ends, message.term.0), key_hash(message.body.name().as_bytes()))
    };
    match trace {
        Trace::Role { role, term, leader, reason: _ } => {
            mix(mix(mix(31, *role as u64), term.0), leader.as_ref().map_or(0, replica))
        }
        Trace::Vote { candidate, term, pre, granted, why: _ } => {
            let answer = (u64::from(*pre) << 1) | u64::from(*granted);
            mix(mix(mix(32, replica(candidate)), term.0), answer)
        }
        Trace::Sent { message: sent, after } => {
            mix(mix(33, message(sent)), after.map_or(0, |io| io.0 + 1))
        }
        Trace::Received { message: received } => mix(34, message(received)),
        Trace::Dropped { message: dropped, why: _ } => mix(35, message(dropped)),
        Trace::Refused { from, why: _ } => mix(36, replica(from)),
        Trace::Conflict { index, ours, theirs } => mix(mix(mix(37, index.0), ours.0), theirs.0),
        Trace::Truncated { from } => mix(38, from.0),
        Trace::Commit { index } => mix(39, index.0),
        Trace::Membership { index, voters, learners, why: _ } => {
            list(mix(list(mix(40, index.0), voters), 0), learners)
        }
        Trace::Progress { follower, state, matched, next, why: _ } => {
            let way = match state {
                ProgressState::Probe => 0,
                ProgressState::Replicate => 1,
                ProgressState::Snapshot => 2,
            };
            mix(mix(mix(mix(41, replica(follower)), way), matched.0), next.0)
        }
        Trace::Transfer { to, what: _ } => mix(42, replica(to)),
        Trace::Reads { round, answered } => mix(mix(43, *round), *answered as u64),
        Trace::Installed { index, term } => mix(mix(44, index.0), term.0),
        Trace::Fatal { reason: _ } => 45,
    }
}

fn digest_outcome(outcome: &EntryOutcome) -> u64 {
    match outcome {
        EntryOutcome::Written { first_seq, last_seq } => mix(mix(1, first_seq.0), last_seq.0),
        EntryOutcome::ConditionFailed(failed) => {
            mix(mix(5, failed.condition.into()), failed.present.map_or(0, |seq| seq.0))
        }
        EntryOutcome::Duplicate { index } => mix(2, index.0),
        EntryOutcome::Refused(code) => mix(3, *code as u64),
        EntryOutcome::Registered { client_id, evicted } => {
            mix(mix(4, *client_id), evicted.unwrap_or_default())
        }
    }
}

/// A number for a reply.
#[must_use]
pub fn digest_response(response: &Response) -> u64 {
    match response {
        Response::Value { seq, applied, value } => {
            mix(mix(mix(1, seq.0), applied.0), key_hash(value))
        }
        Response::NotFound { applied } => mix(2, applied.0),
        Response::Written { index, first_seq, last_seq } => {
            mix(mix(mix(3, index.0), first_seq.0), last_seq.0)
        }
        Response::Scan(scan) => {
            scan.entries.iter().fold(mix(4, scan.entries.len() as u64), |hash, e| {
                mix(mix(mix(hash, e.seq.0), key_hash(&e.key)), key_hash(&e.value))
            })
        }
        Response::Values(reply) => reply.values.iter().fold(mix(7, reply.at.0), |hash, found| {
            // The values of the crowds are too large to hash.
            let (seq, value) = found.as_ref().map_or((0, 0), |(s, v)| (s.0, v.len() as u64));
            mix(mix(hash, seq), value)
        }),
        Response::Stale { staleness, answer } => {
            mix(mix(8, staleness.age_ms.unwrap_or(u64::MAX)), digest_response(answer))
        }
        Response::Error(error) => mix(5, error.code as u64),
        Response::Txn(result) => {
            let mut bytes = Vec::new();
            result.encode(&mut bytes);
            mix(9, key_hash(&bytes))
        }
        Response::Leases(_) => {
            let mut bytes = Vec::new();
            response.encode(&mut bytes, 0, 0);
            mix(11, key_hash(&bytes))
        }
        Response::Changes { floor, changes } => {
            let mut bytes = Vec::new();
            change::encode(&changes.changes, &mut bytes);
            mix(mix(mix(10, floor.0), changes.through.0), key_hash(&bytes))
        }
        _ => 6,
    }
}

/// A number for a message, without payloads.
#[must_use]
pub fn digest_message(message: &Message) -> u64 {
    let mut hash = mix(mix(message.from.node.0, message.to.node.0), message.term.0);
    hash = mix(mix(hash, message.from.incarnation), message.to.incarnation);
    match &message.body {
        Body::PreVote { last } => mix(mix(mix(hash, last.0.0), last.1.0), 1),
        Body::PreVoteReply { granted } => mix(mix(hash, u64::from(*granted)), 2),
        Body::Vote { last, transfer } => {
            mix(mix(mix(mix(hash, last.0.0), last.1.0), u64::from(*transfer)), 3)
        }
        Body::VoteReply { granted } => mix(mix(hash, u64::from(*granted)), 4),
        Body::Append(append) => {
            let sizes = mix(append.prev.0.0, append.entries.len() as u64);
            mix(mix(mix(mix(hash, append.round), append.commit.0), sizes), append.session)
        }
        Body::AppendReply(reply) => {
            let outcome = match reply.outcome {
                AppendOutcome::Accepted { matched } => matched.0,
                AppendOutcome::Rejected { prev, conflict: (term, index) } => {
                    mix(mix(prev.0, index.0), term.map_or(0, |t| t.0))
                }
            };
            mix(mix(mix(hash, reply.round), outcome), 6)
        }
        Body::ReadIndex { read } => mix(mix(hash, read.0), 7),
        Body::ReadIndexReply { read, index } => {
            mix(mix(mix(hash, read.0), index.map_or(0, |i| i.0)), 8)
        }
        Body::Snapshot(chunk) => {
            mix(mix(mix(hash, chunk.offset), u64::from(chunk.crc)), chunk.transfer)
        }
        Body::SnapshotReply(reply) => {
            let outcome = match &reply.outcome {
                SnapshotOutcome::Next { offset } => *offset,
                SnapshotOutcome::Installed { index } => mix(index.0, 1),
                SnapshotOutcome::Refused { .. } => 3,
            };
            mix(mix(hash, outcome), 10)
        }
        Body::TransferNow => mix(hash, 11),
        Body::Propose(proposal) => {
            mix(mix(mix(hash, proposal.number), proposal.batches.len() as u64), 12)
        }
        Body::ProposeReply(reply) => {
            mix(mix(mix(mix(hash, reply.number), reply.first.0), reply.decided.into()), 13)
        }
    }
}

/// An effect for people: what `--trace` prints.
#[must_use]
pub fn describe(effect: &Action) -> String {
    match effect {
        Action::Send(message) => describe_message(message),
        Action::Reply { origin, reply: Reply::Done(response), .. } => {
            format!("reply {}.{} {}", origin.conn, origin.request_id, describe_response(response))
        }
        Action::Observed(Observed::Applied { index, term, payload, outcome }) => {
            format!("applied {}@{} {} bytes: {outcome:?}", index.0, term.0, payload.len())
        }
        Action::Observed(Observed::Raft(trace)) => match trace {
            Trace::Sent { message, after } => {
                format!("raft sends {} after {after:?}", describe_message(message))
            }
            Trace::Received { message } => format!("raft receives {}", describe_message(message)),
            Trace::Dropped { message, why } => {
                format!("raft drops {}: {why}", describe_message(message))
            }
            other => format!("raft {other:?}"),
        },
        other => format!("{other:?}"),
    }
}

/// A reply for people.
#[must_use]
pub fn describe_response(response: &Response) -> String {
    if let Response::Values(reply) = response {
        return format!("{} values as of {}", reply.values.len(), reply.at);
    }
    let mut text = format!("{response:?}");
    if text.len() > 300 {
        let cut = (0..=300).rev().find(|n| text.is_char_boundary(*n)).unwrap_or(0);
        text.truncate(cut);
        text.push('…');
    }
    text
}

/// A message for people.
#[must_use]
pub fn describe_message(message: &Message) -> String {
    let mut text = format!(
        "{}.{} => {}.{} term {}: ",
        message.from.node.0,
        message.from.incarnation % 1000,
        message.to.node.0,
        message.to.incarnation % 1000,
        message.term.0
    );
    let written = match &message.body {
        Body::Append(a) => write!(
            text,
            "append after {}@{}, {} entries, commit {}, round {}, session {}",
            a.prev.0.0,
            a.prev.1.0,
            a.entries.len(),
            a.commit.0,
            a.round,
            a.session
        ),
        Body::Snapshot(c) => write!(
            text,
            "snapshot {} offset {} + {}{}",
            c.transfer,
            c.offset,
            c.data.len(),
            c.meta.as_ref().map_or(String::new(), |m| format!(
                ", of {}@{}, {} bytes",
                m.index.0, m.term.0, m.bytes
            ))
        ),
        other => write!(text, "{other:?}"),
    };
    debug_assert!(written.is_ok());
    text
}
