//! [`History`]: the requests and replies of all clients, in real time, and the checks that need
//! them: floors on the total order, and linearizability per key at the end.
//!
//! *Floors.* Everything that was acknowledged before an operation began precedes it in the one
//! total order (linearizability, in the words of sequence numbers). So an operation remembers at
//! its beginning the highest place acknowledged so far, to any client, and its own place must not
//! be below. That catches a stale read at once, where the black-box checker of [`beach_register`]
//! waits for the end.
//!
//! *Attempts.* An attempt that was answered "not applied" never takes effect: of `sent` attempts
//! with `refused` refusals at most `sent - refused` are ever applied (and with a session at most
//! one, see [`super::model`]).

use super::leases::{LeaseEvent, Leases};
use super::lifetimes::Lifetimes;
use super::marks;
use super::model::{Model, WriteId};
use super::users::KEY_PREFIX;
use crate::hooks::{Marks, Verdict, Violation};
use beach_register::{Action, Answer, Operation};
use beachdb_base::txn::{Txn, TxnResult};
use beachdb_base::{LeaseId, LogIndex, Nanos, SequenceNumber, Term};
use beachdb_proto::ErrorCode;
use std::collections::BTreeMap;

/// A place in the total order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Floor {
    /// Of writes.
    pub index: LogIndex,
    /// Of writes and reads.
    pub seq: SequenceNumber,
}

/// A key and the number of the value that is written there; `None` deletes.
pub type KeyWrite = (Vec<u8>, Option<u64>);

/// What became of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// It took effect, and its client knows.
    Applied,
    /// Its client gave up.
    Unknown,
    /// Every attempt was answered "not applied".
    Never,
}

/// The mark of a key whose history was judged.
pub const CHECKED: &str = "keys checked for linearizability";
/// The mark of a request that its client knows was not taken, from the goodbye of a node that
/// drained.
pub const GOODBYE: &str = "request not taken by the goodbye of a drained node";
/// The mark of one whose history was too hard; also counted as checked.
pub const GAVE_UP: &str = "checker gave up on a key";

#[derive(Clone, Copy, Debug, Default)]
struct Attempts {
    sent: u32,
    refused: u32,
    applied: u32,
}

/// The requests and replies of all clients, with the committed entries.
#[derive(Debug, Default)]
pub struct History {
    /// The cluster as it must be.
    pub model: Model,
    /// When leases may end.
    pub lifetimes: Lifetimes,
    /// What was covered.
    pub marks: Marks,
    /// Operations answered with success.
    pub acknowledged: u64,
    /// The highest entry whose write was acknowledged.
    pub last_written: LogIndex,
    clock: u64,
    floor: Floor,
    keys: BTreeMap<Vec<u8>, Vec<Operation>>,
    /// Writes without an outcome yet: when they were called, and what they write.
    open: BTreeMap<u64, (u64, Vec<KeyWrite>)>,
    attempts: BTreeMap<WriteId, Attempts>,
    /// See [`History::may_be_expiry`].
    revocation_is_expiry: bool,
    violation: Option<Violation>,
}

impl History {
    /// Of nodes with room for this many sessions.
    #[must_use]
    pub fn new(max_sessions: usize) -> Self {
        Self { model: Model::new(max_sessions), ..Self::default() }
    }

    /// The next moment: all different, in the order of the run.
    pub fn moment(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// What an operation that begins now must not fall behind.
    #[must_use]
    pub const fn floor(&self) -> Floor {
        self.floor
    }

    /// Remembers the first violation; the judge reports it with its next step.
    pub fn judge(&mut self, verdict: Verdict) {
        if let Err(violation) = verdict {
            self.violation.get_or_insert(violation);
        }
    }

    /// The first violation so far.
    pub fn verdict(&mut self) -> Verdict {
        self.violation.take().map_or(Ok(()), Err)
    }

    /// One more attempt at this write leaves its client.
    pub fn sent(&mut self, id: WriteId) {
        self.attempts.entry(id).or_default().sent += 1;
    }

    /// An attempt was answered "not applied".
    pub fn refused(&mut self, id: WriteId) {
        self.attempts.entry(id).or_default().refused += 1;
        self.check_attempts(id);
    }

    /// The first replica applied this write.
    pub fn applied(&mut self, id: WriteId) {
        self.attempts.entry(id).or_default().applied += 1;
        self.check_attempts(id);
    }

    /// A leader without space may have proposed this revocation itself, in place of an expiry. If
    /// no client has sent it, the lease must have lasted for its TTL.
    pub fn may_be_expiry(&mut self, id: WriteId) {
        let attempts = self.attempts.entry(id).or_default();
        self.revocation_is_expiry = attempts.sent == 0;
        attempts.sent += 1;
    }

    /// An entry of `term` was applied at the virtual time `now`, when the fastest clock showed
    /// `fastest`. The end of a lease deletes its keys when the first replica applies it.
    pub fn leases_applied(
        &mut self,
        entry: (LogIndex, Term),
        last_proposed: LogIndex,
        now: Nanos,
        fastest: Nanos,
    ) -> Verdict {
        let is_expiry = std::mem::take(&mut self.revocation_is_expiry);
        for mut event in self.model.take_lease_events() {
            if let LeaseEvent::Ended { expired, .. } = &mut event {
                *expired |= is_expiry;
            }
            if event == LeaseEvent::Clock {
                self.lifetimes.clock_applied(entry, last_proposed, now)?;
            }
            self.lifetimes.applied(&event, now, fastest)?;
            let LeaseEvent::Ended { expired, keys, .. } = event else { continue };
            self.marks.add(if expired { marks::LEASE_EXPIRED } else { marks::LEASE_REVOKED }, 1);
            self.marks.add(marks::LEASE_DELETED_KEYS, (keys.len() > 1).into());
            for key in keys.iter().filter(|key| key.starts_with(KEY_PREFIX.as_bytes())) {
                let (call, ret) = (self.moment(), self.moment());
                self.record(key, call, Some(ret), Action::Write(None));
            }
        }
        Ok(())
    }

    fn check_attempts(&mut self, id: WriteId) {
        let a = self.attempts.get(&id).copied().unwrap_or_default();
        if a.applied + a.refused > a.sent {
            let what = format!(
                "{id:?}: sent {} times, reported as not applied {} times, applied {} times",
                a.sent, a.refused, a.applied
            );
            let rule =
                if a.applied > a.sent { "at-most-once" } else { "not-applied-is-never-applied" };
            self.judge(Err(Violation::new(rule, what)));
        }
    }

    /// A write that began above `floor` was answered.
    pub fn written(
        &mut self,
        id: WriteId,
        floor: Floor,
        index: LogIndex,
        first_seq: SequenceNumber,
        last_seq: SequenceNumber,
    ) {
        let verdict = self.model.check_written(id, index, first_seq, last_seq);
        self.judge(verdict);
        let may_share = self.model.leases.is_unnumbered(index);
        if index <= floor.index || first_seq.0 + u64::from(may_share) <= floor.seq.0 {
            let what = format!(
                "{id:?} is entry {index}, sequence {first_seq}, but it began after {floor:?} was acknowledged"
            );
            self.judge(Err(Violation::new("order-keeps-real-time", what)));
        }
        self.acknowledged += 1;
        self.last_written = self.last_written.max(index);
        self.floor.index = self.floor.index.max(index);
        self.floor.seq = self.floor.seq.max(last_seq);
    }

    /// A transaction that began above `floor` was answered. One without changes has no `id`.
    pub fn executed(&mut self, id: Option<WriteId>, floor: Floor, txn: &Txn, found: &TxnResult) {
        let index = match self.model.check_txn(id, txn, found) {
            Ok(index) => index,
            Err(violation) => return self.judge(Err(violation)),
        };
        let branch = if found.succeeded { marks::TXN_HELD } else { marks::TXN_FAILED };
        self.marks.add(branch, 1);
        self.read_at(floor, found.seq);
        let Some(index) = index else { return };
        if index <= floor.index || found.has_changes() && found.seq <= floor.seq {
            let what = format!(
                "{id:?} is entry {index}, sequence {}, but it began after {floor:?} was acknowledged",
                found.seq
            );
            self.judge(Err(Violation::new("order-keeps-real-time", what)));
        }
        self.last_written = self.last_written.max(index);
        self.floor.index = self.floor.index.max(index);
    }

    /// The client of a transaction that began above `floor` received the reply that apply has
    /// refused it.
    pub fn txn_refused(&mut self, id: WriteId, floor: Floor, code: ErrorCode) {
        self.refused(id);
        self.judge(self.model.check_txn_refused(id, floor.index, code));
        self.marks.add(marks::TXN_REFUSED, 1);
    }

    /// A session that was asked for above `floor` began with this id.
    pub fn registered(&mut self, id: u64, floor: Floor) {
        let index = self.model.session_index(id);
        if index <= floor.index || index > self.model.applied() {
            let what = format!(
                "session {id} began at {index}, after {floor:?} was acknowledged; the last applied entry is {}",
                self.model.applied()
            );
            self.judge(Err(Violation::new("order-keeps-real-time", what)));
        }
        self.acknowledged += 1;
        self.floor.index = self.floor.index.max(index);
    }

    /// A read that began above `floor` saw the state as of `seq`.
    pub fn read_at(&mut self, floor: Floor, seq: SequenceNumber) {
        if seq < floor.seq {
            let what = format!(
                "a read returned the state as of {seq}, but it began after {} was acknowledged",
                floor.seq
            );
            self.judge(Err(Violation::new("stale-read", what)));
        }
        self.acknowledged += 1;
        self.floor.seq = self.floor.seq.max(seq);
    }

    /// A `reply` about leases that began above `floor` describes a state with the number `seq`.
    /// Returns the states that it `fits`, of which there is at least one.
    pub fn leases_read(
        &mut self,
        (floor, seq): (Floor, SequenceNumber),
        reply: &dyn std::fmt::Debug,
        fits: impl Fn(&Leases, LogIndex) -> bool,
    ) -> Result<Vec<LogIndex>, Violation> {
        let leases = &self.model.leases;
        let states = leases.states(seq, floor.index);
        let fitting: Vec<_> = states.iter().copied().filter(|index| fits(leases, *index)).collect();
        let Some(earliest) = fitting.first() else {
            let expected: Vec<_> = states.iter().map(|index| leases.all_at(*index)).collect();
            let what = format!("after {floor:?}: found {reply:?}, expected one of {expected:?}");
            return Err(Violation::new("leases-are-the-state-at-their-place", what));
        };
        self.floor.index = self.floor.index.max(*earliest);
        Ok(fitting)
    }

    /// A grant or a renewal that was `sent` at this time was acknowledged in one of these `states`.
    /// Returns whether the lease exists there.
    pub fn lease_acknowledged(
        &mut self,
        id: LeaseId,
        states: &[LogIndex],
        sent: Nanos,
    ) -> Result<bool, Violation> {
        let mut leases = states.iter().map(|index| self.model.leases.at(id, *index));
        let Some(lease) = leases.next().flatten() else { return Ok(false) };
        // If the id was granted twice under one number, the reply may mean either lease.
        if leases.all(|other| other == Some(lease)) {
            self.lifetimes.acknowledged(lease, sent)?;
        }
        Ok(true)
    }

    /// Adds to the history of a key.
    pub fn record(&mut self, key: &[u8], call: u64, ret: Option<u64>, action: Action) {
        let operation = Operation { call, ret, action };
        match self.keys.get_mut(key) {
            Some(history) => history.push(operation),
            None => drop(self.keys.insert(key.to_vec(), vec![operation])),
        }
    }

    /// Write `op` begins: its outcome is unknown until it [ends](Self::end).
    pub fn begin(&mut self, op: u64, call: u64, writes: Vec<KeyWrite>) {
        self.open.insert(op, (call, writes));
    }

    /// What became of write `op`.
    pub fn end(&mut self, op: u64, fate: Fate) {
        let Some((call, writes)) = self.open.remove(&op) else { return };
        let ret = match fate {
            Fate::Applied => Some(self.moment()),
            Fate::Unknown => None,
            Fate::Never => return,
        };
        for (key, value) in writes {
            self.record(&key, call, ret, Action::Write(value));
        }
    }

    /// Write `op`, a transaction, took effect, and these are its changes.
    pub fn end_txn(&mut self, op: u64, changes: Vec<KeyWrite>) {
        if let Some((_, writes)) = self.open.get_mut(&op) {
            *writes = changes;
        }
        self.end(op, Fate::Applied);
    }

    /// Linearizability of every key.
    pub fn check_registers(&mut self) -> Verdict {
        let open: Vec<u64> = self.open.keys().copied().collect();
        for op in open {
            self.end(op, Fate::Unknown);
        }
        for (key, history) in &self.keys {
            match beach_register::check(history) {
                Answer::Linearizable => {}
                Answer::Not { stuck, explained } => {
                    let what = format!(
                        "key {}: no order of the operations explains {stuck:?}; {explained} of {} operations can be ordered",
                        key.escape_ascii(),
                        history.len()
                    );
                    return Err(Violation::new("linearizability", what));
                }
                Answer::GaveUp => self.marks.add(GAVE_UP, 1),
            }
            self.marks.add(CHECKED, 1);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
