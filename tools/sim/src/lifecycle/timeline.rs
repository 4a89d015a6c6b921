//! [`Timeline`]: the model of one cluster's data, built from the entries that its nodes apply.
//!
//! A restored or recovered cluster begins with a prefix of its source's timeline. All times are
//! those of [the fastest clock](crate::hooks::WorldView::fastest_clock).

use super::broken;
use super::calls::{Call, LOCK};
use crate::hooks::{Verdict, Violation};
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::change::{ChangeKind, Changes};
use beachdb_base::hash::key_hash;
use beachdb_base::lease::LeaseChange;
use beachdb_base::txn::TxnOp;
use beachdb_base::{ClusterUid, LeaseId, LogIndex, Membership, Nanos, SequenceNumber};
use beachdb_node::EntryOutcome;
use beachdb_proto::Response;
use std::collections::{BTreeMap, BTreeSet};

/// The data from which a cluster is restored or recovered.
#[derive(Clone, Copy, Debug)]
pub struct Source {
    pub cluster: ClusterUid,
    /// The data has all of that cluster's entries up to this one.
    pub committed: LogIndex,
    /// Its last entry. The lost majority may have replaced the entries after `committed`.
    pub last: LogIndex,
    /// No other node could replace these entries.
    pub was_only_voter: bool,
    pub taken_at: Nanos,
}

/// What a revision means.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Write {
    key: Vec<u8>,
    /// `None` is a deletion.
    value: Option<u64>,
    lease: LeaseId,
}

#[derive(Clone, Debug)]
struct Revision {
    write: Write,
    index: LogIndex,
    /// Every linearizable read that is sent after this time must see it.
    visible_at: Nanos,
}

/// An acknowledged grant or renewal.
#[derive(Clone, Copy, Debug)]
struct Renewal {
    lease: LeaseId,
    /// Its entry is not after this one.
    index: LogIndex,
    lasts_until: Nanos,
}

/// A successful reply, at the moment when a node sends it.
pub struct Reply<'a> {
    pub call: Call,
    pub response: &'a Response,
    pub sent_at: Nanos,
    pub now: Nanos,
    /// The last entry that the node has applied.
    pub applied: LogIndex,
    /// The node began empty, and has not applied its own addition yet.
    pub is_joining: bool,
}

/// The entries of one cluster, and its promises to clients.
#[derive(Clone, Default)]
pub struct Timeline {
    /// The hash and the outcome of each entry.
    entries: BTreeMap<LogIndex, (u64, EntryOutcome)>,
    revisions: BTreeMap<SequenceNumber, Revision>,
    /// The entry that began each session.
    sessions: BTreeMap<u64, LogIndex>,
    renewals: Vec<Renewal>,
    /// The last entry that comes from the source.
    inherited: LogIndex,
    is_from_only_voter: bool,
    /// A cut has taken the whole log, so rows use numbers as they do before log feature 13.
    lacks_creation: bool,
    /// The index and the hash of each entry that an earlier cluster had committed.
    committed_earlier: BTreeSet<(LogIndex, u64)>,
    /// The revisions of the other inherited entries. The source may give them to different writes.
    ambiguous: BTreeSet<SequenceNumber>,
}

/// The number with which each value begins.
fn number(value: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(*value.first_chunk().expect("a value has eight bytes")))
}

impl Timeline {
    /// The timeline with which a cluster begins that is made from this one.
    pub fn prefix(&self, source: Source) -> Self {
        let mut prefix = Self {
            inherited: source.last,
            is_from_only_voter: source.was_only_voter,
            ..self.clone()
        };
        prefix
            .committed_earlier
            .extend(self.entries.iter().map(|(index, (hash, _))| (*index, *hash)));
        prefix.entries.retain(|index, _| *index <= source.committed);
        prefix.sessions.retain(|_, index| *index <= source.committed);
        prefix.renewals.retain(|renewal| renewal.index <= source.committed);
        prefix.revisions.retain(|_, revision| revision.index <= source.committed);
        for revision in prefix.revisions.values_mut() {
            revision.visible_at = Nanos::ZERO;
        }
        prefix
    }

    pub const fn inherited(&self) -> LogIndex {
        self.inherited
    }

    /// The leases last longer by a time in which no client could renew them.
    pub fn extend_leases(&mut self, ns: u64) {
        for renewal in &mut self.renewals {
            renewal.lasts_until = renewal.lasts_until.plus(ns);
        }
    }

    /// A node has applied an entry. Returns its write, if the entry is new and not inherited.
    pub fn apply(
        &mut self,
        now: Nanos,
        index: LogIndex,
        payload: &[u8],
        outcome: EntryOutcome,
    ) -> Result<Option<(SequenceNumber, Write)>, Violation> {
        let entry = (key_hash(payload), outcome);
        if let Some(known) = self.entries.insert(index, entry) {
            if known != entry {
                broken(
                    "one-history",
                    format!("entry {index} was {known:?}, and is now {entry:?}"),
                )?;
            }
            return Ok(None);
        }

        // The entries of a recovery that never started exist only in this log.
        let is_uncommitted = !self.committed_earlier.contains(&(index, entry.0));
        let batch = BatchRef::of_valid(payload);
        if is_uncommitted && batch.new_history().is_some() {
            // The offset of a new cluster has the same form, with any number of voters.
            let members = Membership::from_entry(payload).and_then(Result::ok);
            self.is_from_only_voter |= members.is_some_and(|it| it.voter_count() == 1);
        }
        self.lacks_creation |= index == LogIndex(1) && batch.new_history().is_some();

        if let EntryOutcome::Registered { client_id, .. } = outcome {
            self.sessions.insert(client_id, index);
        }
        let seq = match outcome {
            EntryOutcome::Written { first_seq, last_seq } if first_seq <= last_seq => last_seq,
            _ => return Ok(None),
        };
        // An entry about leases reports the last revision even if it has deleted no key.
        if batch.is_lease() && self.revision_before(index) == Some(seq) {
            return Ok(None);
        }
        let is_free = || self.latest(LOCK, seq).is_none_or(|(_, write)| write.value.is_none());
        if batch.is_lease() && self.lacks_creation && is_free() {
            return Ok(None);
        }
        let Some(write) = self.write_of(batch, seq) else { return Ok(None) };
        self.check_session(batch.client_id(), &write)?;

        // A transaction that changes an existing lock keeps its fencing number.
        if batch.is_txn()
            && write.key == LOCK
            && let Some((earlier, Write { value: Some(_), .. })) = self.latest(&write.key, seq)
            && self.ambiguous.contains(&earlier)
        {
            self.ambiguous.insert(seq);
        }

        if index <= self.inherited {
            if !self.is_from_only_voter && is_uncommitted {
                self.ambiguous.insert(seq);
            }
            self.revisions.insert(seq, Revision { write, index, visible_at: Nanos::ZERO });
            return Ok(None);
        }
        if matches!(batch.lease(), Some(LeaseChange::Clock { .. })) {
            self.check_expiry(now, seq)?;
        }
        self.revisions
            .insert(seq, Revision { write: write.clone(), index, visible_at: Nanos::MAX });
        Ok(Some((seq, write)))
    }

    /// The change of the entry that has taken the revision `seq`.
    fn write_of(&self, batch: BatchRef<'_>, seq: SequenceNumber) -> Option<Write> {
        if batch.is_lease() {
            return Some(Write { key: LOCK.into(), value: None, lease: LeaseId::ZERO });
        }
        if let Some(mut txn) = batch.txn() {
            return match txn.then_ops.pop()? {
                TxnOp::Put { key, value, lease } => {
                    Some(Write { key, value: number(&value), lease })
                }
                TxnOp::Update { key, lease, .. } => {
                    let (_, earlier) = self.latest(&key, seq)?;
                    Some(Write { lease: lease.unwrap_or(earlier.lease), ..earlier.clone() })
                }
                _ => None,
            };
        }
        let Op::Put { key, value } = batch.ops().next()? else { return None };
        Some(Write { key: key.into(), value: number(value), lease: LeaseId::ZERO })
    }

    fn revision_before(&self, index: LogIndex) -> Option<SequenceNumber> {
        self.entries.range(..index).rev().find_map(|(_, (_, outcome))| match outcome {
            EntryOutcome::Written { last_seq, .. } => Some(*last_seq),
            _ => None,
        })
    }

    fn check_session(&self, session: u64, write: &Write) -> Verdict {
        if session == 0 {
            return Ok(());
        }
        if !self.sessions.contains_key(&session) {
            let what =
                format!("{write:?} was applied in session {session}, which is not in this history");
            return broken("unknown-sessions-are-refused", what);
        }
        if self.revisions.values().any(|known| known.write.value == write.value) {
            return broken(
                "applied-once",
                format!("{write:?} of session {session} was applied twice"),
            );
        }
        Ok(())
    }

    /// The lease of the lock's holder has expired under the revision `seq`.
    fn check_expiry(&self, now: Nanos, seq: SequenceNumber) -> Verdict {
        let lease = self.latest(LOCK, seq).map(|(_, write)| write.lease);
        match self.renewals.iter().find(|it| Some(it.lease) == lease && it.lasts_until > now) {
            Some(renewal) => {
                broken("leases-last", format!("a lease ended at {now:?} after {renewal:?}"))
            }
            None => Ok(()),
        }
    }

    /// The last write of a key up to the revision `at`.
    fn latest(&self, key: &[u8], at: SequenceNumber) -> Option<(SequenceNumber, &Write)> {
        let (seq, revision) = self.revisions.range(..=at).rfind(|(_, it)| it.write.key == key)?;
        Some((*seq, &revision.write))
    }

    pub fn check_reply(&mut self, reply: &Reply<'_>) -> Verdict {
        match (reply.call, reply.response) {
            (
                Call::Put { value, .. } | Call::PlainPut { value, .. },
                Response::Written { last_seq, .. },
            ) => self.acknowledge(reply.now, *last_seq, value),
            (Call::Swap { key, value, revision }, Response::Written { last_seq, .. }) => {
                let replaced = self.latest(key, last_seq.prev());
                if replaced.is_none_or(|(seq, _)| seq != revision) {
                    return broken("stale-swaps-fail", format!("it replaced {replaced:?}"));
                }
                self.acknowledge(reply.now, *last_seq, value)
            }
            (Call::Lock { value, .. }, Response::Txn(result)) if result.succeeded => {
                let holder = self.latest(LOCK, result.seq.prev());
                if holder.is_some_and(|(_, write)| write.value.is_some()) {
                    return broken("one-lock-holder", format!("the lock belonged to {holder:?}"));
                }
                self.acknowledge(reply.now, result.seq, value)
            }
            (Call::Get(key), answer) => {
                self.check_renumbered()?;
                self.check_read(key, answer, reply.sent_at)
            }
            (Call::StaleGet(key), Response::Stale { answer, .. }) => {
                self.check_read(key, answer, Nanos::ZERO)
            }
            // etcd's API does not report the age of the answer.
            (Call::StaleGet(key), answer) => self.check_read(key, answer, Nanos::ZERO),
            (Call::Watch(from), Response::Changes { changes, .. }) => {
                self.check_watch(from, changes)
            }
            (Call::Grant | Call::Renew(_), Response::Leases(found)) => {
                for lease in found.leases.iter().filter(|lease| lease.ttl_ms > 0) {
                    let lasts_until = reply.sent_at.plus(Nanos::from_millis(lease.ttl_ms).0);
                    self.renewals.push(Renewal {
                        lease: lease.id,
                        index: reply.applied,
                        lasts_until,
                    });
                }
                Ok(())
            }
            (Call::Register, Response::Registered(_))
            | (Call::Revoke(_), Response::Written { .. })
            | (Call::Lock { .. }, Response::Txn(_)) => Ok(()),
            _ => broken("answers-fit-their-questions", "the reply has the wrong kind".into()),
        }
    }

    /// When a recovered cluster serves, no key may still have an ambiguous revision. The lock must
    /// have kept its lease.
    fn check_renumbered(&self) -> Verdict {
        if let Some((seq, Write { value: Some(_), lease: LeaseId::ZERO, .. })) =
            self.latest(LOCK, SequenceNumber::MAX)
        {
            return broken(
                "recovery-keeps-the-log",
                format!("the lock has lost its lease at revision {seq}"),
            );
        }

        for seq in &self.ambiguous {
            let Some(Revision { write, .. }) = self.revisions.get(seq) else { continue };
            let is_latest = self.latest(&write.key, SequenceNumber::MAX) == Some((*seq, write));
            if is_latest && write.value.is_some() {
                let what = format!("the uncommitted {write:?} has kept revision {seq}");
                return broken("revisions-have-one-meaning", what);
            }
        }
        Ok(())
    }

    fn acknowledge(&mut self, now: Nanos, seq: SequenceNumber, value: u64) -> Verdict {
        match self.revisions.get_mut(&seq) {
            Some(revision) if revision.write.value == Some(value) => {
                revision.visible_at = revision.visible_at.min(now);
                Ok(())
            }
            other => broken("acknowledged-is-applied", format!("revision {seq} is {other:?}")),
        }
    }

    /// The answer must include all writes that were visible before `since`.
    fn check_read(&self, key: &[u8], answer: &Response, since: Nanos) -> Verdict {
        let (at, found) = match answer {
            Response::Value { seq, applied, value } => (*applied, Some((*seq, number(value)))),
            Response::NotFound { applied } => (*applied, None),
            _ => return broken("answers-fit-their-questions", "the reply is not a value".into()),
        };
        let expected = self.latest(key, at).map(|(seq, write)| (seq, write.value));
        if found != expected {
            return broken("reads-match-the-history", format!("expected {expected:?}"));
        }

        match self.revisions.range(at.next()..).find(|(_, it)| it.visible_at < since) {
            Some(missed) => broken("reads-are-linearizable", format!("it misses {missed:?}")),
            None => Ok(()),
        }
    }

    fn check_watch(&self, from: SequenceNumber, reply: &Changes) -> Verdict {
        // The node chooses where a watch from 0 begins.
        let from = match reply.changes.first() {
            _ if from != SequenceNumber::ZERO => from,
            Some(first) => first.seq,
            None => return Ok(()),
        };
        let covered = self.revisions.range(from..).take_while(|(seq, _)| **seq <= reply.through);
        let expected: Vec<_> = covered.map(|(seq, it)| (*seq, it.write.value)).collect();

        let found = reply.changes.iter().map(|change| match &change.kind {
            ChangeKind::Put { value, .. } => (change.seq, number(value)),
            _ => (change.seq, None),
        });
        if !found.eq(expected.iter().copied()) {
            return broken("watches-miss-nothing", format!("expected {expected:?}"));
        }
        Ok(())
    }
}
