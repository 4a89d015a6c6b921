//! The messages between replicas. `raft` sends and handles them, and `proto` encodes them.
//!
//! | message | from → to | answer | §  |
//! |---|---|---|---|
//! | [`Body::PreVote`] | would-be candidate → voters | [`Body::PreVoteReply`] | thesis 9.6 |
//! | [`Body::Vote`] | candidate → voters | [`Body::VoteReply`] | 5.2, 5.4.1 |
//! | [`Body::Append`] | leader → everybody | [`Body::AppendReply`] | 5.3 |
//! | [`Body::ReadIndex`] | follower → leader | [`Body::ReadIndexReply`] | 8; thesis 6.4 |
//! | [`Body::Snapshot`] | leader → follower, chunk by chunk | [`Body::SnapshotReply`] | 7 |
//! | [`Body::TransferNow`] | leader → its successor | a [`Body::Vote`] to all | thesis 3.10 |
//! | [`Body::Propose`] | follower → leader | [`Body::ProposeReply`] | – |
//!
//! An append without entries is the heartbeat.
//! The last pair is between the owners of two replicas, who decide what is proposed. Raft drops it.
//!
//! Every message carries the sender's term, except the pre-vote pair: a [`Body::PreVote`] carries
//! the term the sender *would* campaign in, and a granted [`Body::PreVoteReply`] echoes it; a
//! refused one carries the refuser's own term (pitfall 6).

use crate::limits::MAX_STORED_INDEX;
use crate::{LogIndex, Membership, ReplicaId, Term};
use bytes::Bytes;
use std::sync::Arc;

/// One entry of the replicated log. The payload is the bytes of a
/// [`WriteBatch`](crate::batch::WriteBatch), exactly as the client's frame carried them;
/// raft never looks inside.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Its position; the first entry of a log has index 1.
    pub index: LogIndex,
    /// The term of the leader that appended it.
    pub term: Term,
    /// The batch.
    pub payload: Bytes,
}

/// The driver's name for a read (one id may stand for all reads of a turn). Unique within a run of
/// the process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, serde::Serialize)]
pub struct ReadId(pub u64);

/// A message between two replicas. One that is addressed to another replica is dropped by the
/// receiver. Answers count only for the very replica (node *and* incarnation) that the membership
/// names; requests of any replica are answered, since a receiver whose log is behind may not know
/// the sender's newest incarnation yet.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the names describe the fields")]
pub struct Message {
    pub from: ReplicaId,
    pub to: ReplicaId,
    /// The sender's term. A pre-vote and its grant have the term of the proposed election.
    pub term: Term,
    pub body: Body,
}

/// What a message says.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Body {
    /// Would you vote for me in this term? `last` is the end of my log.
    PreVote { last: (LogIndex, Term) },
    /// The reply to a pre-vote request.
    PreVoteReply { granted: bool },
    /// Vote for me. `last` is the end of my log.
    Vote {
        last: (LogIndex, Term),
        /// The leader asked for this election: stickiness does not apply.
        transfer: bool,
    },
    /// The reply to a vote request.
    VoteReply { granted: bool },
    /// The entries after `prev`. An append without entries is a heartbeat.
    Append(Append),
    /// The reply to an append.
    AppendReply(AppendReply),
    /// At which index may I answer reads that arrived before now?
    ReadIndex { read: ReadId },
    /// The read index; `None` if the sender does not lead, or lost its leadership meanwhile.
    ReadIndexReply { read: ReadId, index: Option<LogIndex> },
    /// A piece of a snapshot.
    Snapshot(SnapshotChunk),
    /// How far the receiver of a snapshot is.
    SnapshotReply(SnapshotReply),
    /// Asks the leader's successor to campaign at once.
    TransferNow,
    /// Append these writes of my clients.
    Propose(Proposal),
    /// Which of them were appended, and where.
    ProposeReply(ProposalReply),
}

impl Body {
    /// The kind of the message, as traces and tests name it.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::PreVote { .. } => "pre-vote",
            Self::PreVoteReply { .. } => "pre-vote-reply",
            Self::Vote { .. } => "vote",
            Self::VoteReply { .. } => "vote-reply",
            Self::Append(_) => "append",
            Self::AppendReply(_) => "append-reply",
            Self::ReadIndex { .. } => "read-index",
            Self::ReadIndexReply { .. } => "read-index-reply",
            Self::Snapshot(_) => "snapshot",
            Self::SnapshotReply(_) => "snapshot-reply",
            Self::TransferNow => "transfer-now",
            Self::Propose(_) => "propose",
            Self::ProposeReply(_) => "propose-reply",
        }
    }

    /// Whether only the leader of the message's term sends this kind of message.
    #[must_use]
    pub const fn is_from_leader(&self) -> bool {
        matches!(self, Self::Append(_) | Self::Snapshot(_) | Self::TransferNow)
    }
}

impl Message {
    /// Checks that the message is well formed, because a peer may send anything. A message that
    /// passes cannot cause an overflow, and its entries could be a contiguous part of a log.
    pub fn check(&self) -> Result<(), &'static str> {
        let believable = |number: u64| number <= MAX_STORED_INDEX;
        let (index, term) = match &self.body {
            Body::PreVote { last } | Body::Vote { last, .. } => *last,
            Body::Append(append) => return self.check_append(append),
            Body::AppendReply(AppendReply { outcome, .. }) => match *outcome {
                AppendOutcome::Accepted { matched } => (matched, Term::ZERO),
                AppendOutcome::Rejected { prev, conflict: (term, first) } => {
                    (prev.max(first), term.unwrap_or_default())
                }
            },
            Body::ReadIndexReply { index, .. } => (index.unwrap_or_default(), Term::ZERO),
            Body::Propose(proposal) => (proposal.applied, Term::ZERO),
            Body::ProposeReply(reply) => (reply.first.max(reply.wait_for), Term::ZERO),
            Body::Snapshot(SnapshotChunk { meta: Some(meta), .. }) => {
                if meta.index == LogIndex::ZERO || meta.membership.0 > meta.index {
                    return Err("a snapshot of nothing, or with a membership of later");
                }
                (meta.index, meta.term)
            }
            Body::SnapshotReply(SnapshotReply { outcome, .. }) => match outcome {
                SnapshotOutcome::Installed { index } => (*index, Term::ZERO),
                SnapshotOutcome::Next { .. } | SnapshotOutcome::Refused { .. } => {
                    (LogIndex::ZERO, Term::ZERO)
                }
            },
            Body::PreVoteReply { .. }
            | Body::VoteReply { .. }
            | Body::ReadIndex { .. }
            | Body::Snapshot(_)
            | Body::TransferNow => (LogIndex::ZERO, Term::ZERO),
        };
        if !believable(index.0) || !believable(self.term.0) {
            return Err("an index or a term that no log reaches");
        }
        let voting = matches!(self.body, Body::PreVote { .. } | Body::Vote { .. });
        if term > self.term || (voting && term == self.term) {
            return Err("an entry of a later term than the message's");
        }
        Ok(())
    }

    /// Entries follow on `prev` one by one, and their terms never fall, nor exceed the leader's.
    fn check_append(&self, append: &Append) -> Result<(), &'static str> {
        let (mut index, mut term) = append.prev;
        let end = index.0.saturating_add(append.entries.len() as u64).max(append.commit.0);
        if end > MAX_STORED_INDEX || self.term.0 > MAX_STORED_INDEX {
            return Err("an index or a term that no log reaches");
        }
        if index == LogIndex::ZERO && term != Term::ZERO {
            return Err("a term before the first entry");
        }
        for entry in &append.entries {
            if entry.index != index.next() {
                return Err("entries that do not follow on each other");
            }
            if entry.term < term || entry.term == Term::ZERO {
                return Err("entries whose terms fall");
            }
            index = entry.index;
            term = entry.term;
        }
        if term > self.term {
            return Err("an entry of a later term than the message's");
        }
        Ok(())
    }
}

/// A leader's request to append entries: the paper's AppendEntries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Append {
    /// The leader's replication session with this follower; replies carry it back, and replies of
    /// another session are ignored (pitfall 11).
    pub session: u64,
    /// The leader's confirmation round, rising within a term: a reply confirms reads of rounds up
    /// to this (pitfall 33). With 0, the append only announces the commit index, and a follower
    /// that accepts it does not reply.
    pub round: u64,
    /// The entry before the first one.
    pub prev: (LogIndex, Term),
    /// Entries `prev + 1`, `prev + 2`, …
    pub entries: Vec<Entry>,
    /// The leader's commit index. The receiver commits to at most what this message verified
    /// (pitfall 9).
    pub commit: LogIndex,
}

/// A follower's reply to an [`Append`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppendReply {
    /// The session of the append.
    pub session: u64,
    /// The round of the append. With 0, the reply only shows that the follower is alive.
    pub round: u64,
    /// Whether the append was accepted.
    pub outcome: AppendOutcome,
    /// How much the sender's owner wants writes slowed down, from 0 (not at all) to 255. Raft
    /// itself sends 0, and ignores the value that it receives. The owner sets it only for peers
    /// that announce support for it in HELLO.
    pub pressure: u8,
}

/// Whether an append fitted on the receiver's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendOutcome {
    /// The receiver's log equals the leader's up to `matched`, durably.
    Accepted {
        /// The last index that the append verified.
        matched: LogIndex,
    },
    /// It has no entry equal to `prev`.
    Rejected {
        /// The append's `prev` index, by which the leader recognizes a reply to an older probe.
        prev: LogIndex,
        /// Where the leader should retry (pitfall 13): the term of the conflicting entry, and the
        /// receiver's first index of that term. If the log is too short, there is no term, and the
        /// index is the one after its last entry.
        conflict: (Option<Term>, LogIndex),
    },
}

/// See [`Body::Propose`]. Only the leader of the message's term accepts it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Proposal {
    /// A random number that the sender keeps until it restarts.
    pub run: u64,
    /// Ascends within a run, from 1. With 0 the batches may be lost or repeated, and there is no
    /// reply.
    pub number: u64,
    /// The last entry that the sender had applied when it checked the rights of the writers.
    pub applied: LogIndex,
    /// Whether the sender requires its clients to log in.
    pub requires_login: bool,
    /// The payloads, in order. Without any, the sender asks for the outcome of an earlier message
    /// with this number.
    pub batches: Vec<Bytes>,
}

/// See [`Body::ProposeReply`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ProposalReply {
    /// The `run` of the proposal.
    pub run: u64,
    /// The `number` of the proposal.
    pub number: u64,
    /// The index of the first appended batch; the other appended ones follow it. 0: none was
    /// appended.
    pub first: LogIndex,
    /// The sender of the proposal applies this entry before it sends the next one.
    pub wait_for: LogIndex,
    /// It also waits for this long.
    pub pause_ms: u32,
    /// The number of leading batches that were appended or refused. The others were not appended,
    /// and may be proposed again.
    pub decided: u32,
    /// The refused ones among them, in ascending order.
    pub refusals: Vec<Refusal>,
}

/// A batch of a proposal that the leader has refused, with the error for its client.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the fields are those of an error reply")]
pub struct Refusal {
    /// Which batch, counted from 0.
    pub batch: u32,
    /// The code of the error; not 0.
    pub status: u32,
    pub retry_after_ms: u32,
    pub message: String,
}

/// Describes a snapshot. Raft reads the index, term, and membership; the rest is for the state
/// machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotMeta {
    /// The last entry in it.
    pub index: LogIndex,
    /// Its term.
    pub term: Term,
    /// The membership in force at `index`, and the index of the entry that set it (0: the first
    /// one).
    pub membership: (LogIndex, Membership),
    /// The length of the stream that is split into chunks. It consists of all files, concatenated.
    pub bytes: u64,
    /// The state machine's own description: which files, their lengths and properties.
    /// `proto-spec/snapshot.md`.
    pub body: Bytes,
}

/// A piece of a snapshot's stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotChunk {
    /// The replication session.
    pub session: u64,
    /// The leader's name for this transfer; unique with its replica id and incarnation.
    pub transfer: u64,
    /// Present in the first chunk after each start or restart of the transfer. A receiver that
    /// lacks it asks for offset 0.
    pub meta: Option<Arc<SnapshotMeta>>,
    /// The offset of `data` in the stream.
    pub offset: u64,
    /// The bytes; empty in a snapshot without files.
    pub data: Bytes,
    /// CRC32C of `data`.
    pub crc: u32,
}

/// The receiver's reply to a snapshot chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the session and the transfer are those of the chunk")]
pub struct SnapshotReply {
    pub session: u64,
    pub transfer: u64,
    pub outcome: SnapshotOutcome,
}

/// The state of a snapshot transfer at its receiver.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum SnapshotOutcome {
    /// Send on from here: everything before is written.
    Next { offset: u64 },
    /// The snapshot is installed or was not needed: the receiver matches the leader up to here.
    Installed { index: LogIndex },
    /// It cannot be taken now (no space, a bad file); the leader tries again later.
    Refused { reason: String },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    const LAST: u64 = MAX_STORED_INDEX;

    fn said(term: u64, body: Body) -> bool {
        let replica = |node| ReplicaId { node: NodeId(node), incarnation: node };
        Message { from: replica(1), to: replica(2), term: Term(term), body }.check().is_ok()
    }

    fn append(term: u64, prev: (u64, u64), entries: &[(u64, u64)], commit: u64) -> bool {
        let entry = |&(index, term): &(u64, u64)| Entry {
            index: LogIndex(index),
            term: Term(term),
            payload: Bytes::new(),
        };
        let prev = (LogIndex(prev.0), Term(prev.1));
        let commit = LogIndex(commit);
        let entries = entries.iter().map(entry).collect();
        said(term, Body::Append(Append { session: 1, round: 1, prev, entries, commit }))
    }

    fn vote(term: u64, last: (u64, u64)) -> bool {
        let last = (LogIndex(last.0), Term(last.1));
        let asked = said(term, Body::PreVote { last });
        assert_eq!(asked, said(term, Body::Vote { last, transfer: false }), "both claim the same");
        asked
    }

    /// A snapshot at `index` and `term`, with a membership of `set_at`.
    fn snapshot(message_term: u64, (index, term): (u64, u64), set_at: u64) -> bool {
        let meta = SnapshotMeta {
            index: LogIndex(index),
            term: Term(term),
            membership: (LogIndex(set_at), Membership::new()),
            bytes: 0,
            body: Bytes::new(),
        };
        let meta = Some(Arc::new(meta));
        let data = Bytes::new();
        let chunk = SnapshotChunk { session: 1, transfer: 1, meta, offset: 0, data, crc: 0 };
        said(message_term, Body::Snapshot(chunk))
    }

    #[test]
    fn an_append_is_a_piece_of_a_log_of_its_term() {
        assert!(append(3, (0, 0), &[(1, 1), (2, 1), (3, 3)], 9));
        assert!(append(3, (4, 2), &[(5, 2)], 0));
        assert!(append(3, (4, 3), &[], 0));
        assert!(!append(3, (0, 1), &[], 0), "a term before the first entry");
        assert!(!append(3, (4, 2), &[(6, 2)], 0), "a gap");
        assert!(!append(3, (4, 2), &[(5, 3), (6, 2)], 0), "terms never fall");
        assert!(!append(3, (0, 0), &[(1, 0)], 0), "no entry is of term 0");
        assert!(!append(3, (4, 2), &[(5, 4)], 0), "an entry of a later term");
    }

    #[test]
    fn numbers_that_no_log_reaches_are_not_believed() {
        assert!(append(LAST, (LAST - 1, 1), &[(LAST, 1)], LAST));
        assert!(!append(LAST + 1, (1, 1), &[], 0));
        assert!(!append(1, (LAST, 1), &[(LAST + 1, 1)], 0));
        assert!(!append(1, (1, 1), &[], LAST + 1));
        assert!(vote(LAST, (LAST, 1)));
        assert!(!vote(LAST + 1, (1, 1)));
        assert!(!vote(2, (LAST + 1, 1)));
    }

    #[test]
    fn a_candidates_log_ends_before_its_term_and_a_snapshot_may_be_of_it() {
        assert!(vote(3, (9, 2)));
        assert!(!vote(3, (9, 3)), "nobody leads the term yet");
        assert!(!vote(3, (9, 4)));
        assert!(snapshot(3, (9, 3), 9));
        assert!(snapshot(3, (9, 2), 4));
        assert!(!snapshot(3, (9, 4), 4));
        assert!(!snapshot(3, (9, 3), 10), "a membership of later");
        assert!(!snapshot(3, (0, 0), 0), "of nothing");
    }
}
