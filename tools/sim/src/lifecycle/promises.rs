//! [`Promises`]: what one cluster has inherited, and what it has told its clients. The judge's
//! [model](crate::check::model) has the data.
//!
//! The model of a restored or recovered cluster begins with a prefix of its source's log. All times
//! are those of [the fastest clock](crate::hooks::ClientPort::fastest_clock).

use super::broken;
use super::calls::{Call, LOCK};
use crate::check::changes::KeyRange;
use crate::check::history::History;
use crate::check::model::Model;
use crate::check::replies::value_in;
use crate::hooks::Verdict;
use beachdb_base::batch::BatchRef;
use beachdb_base::change::Change;
use beachdb_base::lease::LeaseChange;
use beachdb_base::{ClusterUid, LeaseId, LogIndex, Membership, Nanos, ReplicaId, SequenceNumber};
use beachdb_node::{EntryOutcome, Observed};
use beachdb_proto::Response;
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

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

/// An acknowledged grant or renewal.
#[derive(Clone, Copy, Debug)]
struct Renewal {
    lease: LeaseId,
    /// An upper bound on the index of its log entry.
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

#[derive(Default)]
pub struct Promises {
    history: Rc<RefCell<History>>,
    /// The applied entries, from the first one on.
    log: Vec<Observed>,
    /// The revision after them.
    revision: SequenceNumber,
    /// Every linearizable read that is sent after one of these times must see its revision.
    visible: Vec<(Nanos, SequenceNumber)>,
    renewals: Vec<Renewal>,
    /// The last entry that comes from the source.
    inherited: LogIndex,
    is_from_only_voter: bool,
    /// The entries that an earlier cluster had committed.
    committed_earlier: BTreeSet<(LogIndex, Bytes)>,
    /// The revisions of the other inherited entries. The source may give them to different writes.
    ambiguous: BTreeSet<SequenceNumber>,
}

impl Promises {
    pub fn new(max_sessions: usize) -> Self {
        Self { history: Rc::new(RefCell::new(History::new(max_sessions))), ..Self::default() }
    }

    pub fn history(&self) -> Rc<RefCell<History>> {
        Rc::clone(&self.history)
    }

    /// The promises with which a cluster begins that is made from this one.
    pub fn prefix(&self, source: Source, max_sessions: usize) -> Self {
        let (mut history, mut log) = (History::new(max_sessions), Vec::new());
        let mut committed_earlier = self.committed_earlier.clone();
        for entry in &self.log {
            let Observed::Applied { index, term, payload, outcome } = entry else { continue };
            committed_earlier.insert((*index, payload.clone()));
            if *index <= source.committed {
                let by = ReplicaId::default();
                history
                    .model
                    .apply(by, *term, (*index, *term), payload, *outcome)
                    .expect("it was checked");
                log.push(entry.clone());
            }
        }
        history.model.take_lease_events();

        let revision = history.model.last_seq();
        let renewals = self.renewals.iter().filter(|it| it.index <= source.committed);
        Self {
            history: Rc::new(RefCell::new(history)),
            log,
            revision,
            visible: vec![(Nanos::ZERO, revision)],
            renewals: renewals.copied().collect(),
            inherited: source.last,
            is_from_only_voter: source.was_only_voter,
            committed_earlier,
            ambiguous: self.ambiguous.clone(),
        }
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

    /// A node has applied an entry. If it is new and not inherited, returns one change for each of
    /// its revisions.
    pub fn apply(&mut self, now: Nanos, entry: &Observed) -> Verdict<Vec<Change>> {
        let Observed::Applied { index, payload, outcome, .. } = entry else { return Ok(vec![]) };
        if index.0 <= self.log.len() as u64 {
            return Ok(Vec::new());
        }
        self.log.push(entry.clone());

        // The entries of a recovery that never started exist only in this log.
        let is_uncommitted = !self.committed_earlier.contains(&(*index, payload.clone()));
        let batch = BatchRef::of_valid(payload);
        if is_uncommitted && batch.new_history().is_some() {
            // The offset of a new cluster has the same form, with any number of voters.
            let members = Membership::from_entry(payload).and_then(Result::ok);
            self.is_from_only_voter |= members.is_some_and(|it| it.voter_count() == 1);
        }

        let EntryOutcome::Written { last_seq, .. } = *outcome else { return Ok(Vec::new()) };
        let model = &self.history.borrow().model;
        let new = model.changes.since(self.revision.next()).iter();
        let mut changes: Vec<_> = new.take_while(|it| it.seq <= last_seq).cloned().collect();
        changes.dedup_by_key(|change| change.seq);
        self.revision = self.revision.max(last_seq);

        if *index <= self.inherited {
            for Change { seq, .. } in changes.drain(..) {
                self.visible.push((Nanos::ZERO, seq));
                self.ambiguous.extend((is_uncommitted && !self.is_from_only_voter).then_some(seq));
            }
        } else if matches!(batch.lease(), Some(LeaseChange::Clock { .. })) {
            let exists = |it: &Renewal, index| model.leases.at(it.lease, index).is_some();
            let mut running = self.renewals.iter().filter(|it| it.lasts_until > now);
            if let Some(it) = running.find(|it| exists(it, index.prev()) && !exists(it, *index)) {
                broken("leases-last", format!("a lease ended at {now:?} after {it:?}"))?;
            }
        }
        Ok(changes)
    }

    pub fn check_reply(&mut self, reply: &Reply<'_>) -> Verdict {
        let history = self.history();
        let model = &history.borrow().model;
        match (reply.call, reply.response) {
            (
                Call::Put { key, value, .. } | Call::PlainPut { key, value },
                Response::Written { last_seq, .. },
            ) => self.acknowledge(model, reply.now, *last_seq, (key, value)),
            (Call::Swap { key, value, revision }, Response::Written { last_seq, .. }) => {
                let replaced = model.keys().at(key, last_seq.prev());
                if replaced.is_none_or(|(seq, _)| seq != revision) {
                    return broken("stale-swaps-fail", format!("it replaced {replaced:?}"));
                }
                self.acknowledge(model, reply.now, *last_seq, (key, value))
            }
            (Call::Lock { value, .. }, Response::Txn(result)) if result.succeeded => {
                if let Some(holder) = model.keys().at(LOCK, result.seq.prev()) {
                    return broken("one-lock-holder", format!("the lock belonged to {holder:?}"));
                }
                self.acknowledge(model, reply.now, result.seq, (LOCK, value))
            }
            (Call::Get(key), answer) => {
                self.check_renumbered(model)?;
                self.check_read(model, key, answer, reply.sent_at)
            }
            (Call::StaleGet(key), Response::Stale { answer, .. }) => {
                self.check_read(model, key, answer, Nanos::ZERO)
            }
            // etcd's API does not report the age of the answer.
            (Call::StaleGet(key), answer) => self.check_read(model, key, answer, Nanos::ZERO),
            (Call::Watch(from), Response::Changes { changes, .. }) => {
                let all = KeyRange { start: Bytes::new(), end: Bytes::new() };
                model.changes.check(&all, from, changes)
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
    fn check_renumbered(&self, model: &Model) -> Verdict {
        for (key, seq, value) in model.keys().range(b"", None, SequenceNumber::MAX) {
            if key == LOCK && value.lease == LeaseId::ZERO {
                let what = format!("the lock has lost its lease at revision {seq}");
                return broken("recovery-keeps-the-log", what);
            }
            // The revision of its creation is the fencing number of a lock.
            if self.ambiguous.contains(&seq)
                || key == LOCK && self.ambiguous.contains(&value.created)
            {
                let what = format!("an uncommitted write of {key:?} has kept revision {seq}");
                return broken("revisions-have-one-meaning", what);
            }
        }
        Ok(())
    }

    fn acknowledge(
        &mut self,
        model: &Model,
        now: Nanos,
        seq: SequenceNumber,
        (key, value): (&[u8], u64),
    ) -> Verdict {
        self.visible.push((now, seq));
        match model.keys().at(key, seq) {
            Some((at, found)) if at == seq && found.bytes[..] == value.to_be_bytes() => Ok(()),
            other => broken("acknowledged-is-applied", format!("the key has {other:?} there")),
        }
    }

    /// The answer must include all writes that were visible before `since`.
    fn check_read(&self, model: &Model, key: &[u8], answer: &Response, since: Nanos) -> Verdict {
        let Some((at, found)) = value_in(answer) else {
            return broken("answers-fit-their-questions", "the reply is not a value".into());
        };
        model.check_get(key, at, found)?;
        match self.visible.iter().find(|(visible_at, seq)| *seq > at && *visible_at < since) {
            Some((_, seq)) => broken("reads-are-linearizable", format!("it misses revision {seq}")),
            None => Ok(()),
        }
    }
}
