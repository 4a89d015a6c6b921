//! [`Model`]: what the cluster must be, kept beside it: the one committed log, and every key's
//! versions by sequence number, built by this file's own few lines and not by the engine.
//!
//! The first replica that commits or applies an index sets what stands there; every other one must
//! agree (state-machine safety). Replies carry their place in the one total order, so each is
//! compared with the model *at that place*: a torn batch, a torn scan, a write that was applied
//! twice or lost, or a sequence number that two replicas give to different operations shows as a
//! difference, where a checker of single keys is blind (pitfall 56).
//!
//! It does not judge real time: [`super::history`] does, with floors.

use super::changes::{ChangeLog, KeyRange};
use super::leases::{LeaseEvent, Leases};
use super::sessions::Sessions;
use super::txns::{Before, Execution, KeyChanges, change_of};
use super::versions::{Value, Versions};
use crate::hooks::{Verdict, Violation, broken};
use beachdb_base::batch::{BatchRef, Op, WriteBatch, with_tombstones};
use beachdb_base::change::{Change, ChangeKind, Changes};
use beachdb_base::conditions::first_failed;
use beachdb_base::hash::key_hash;
use beachdb_base::lease::LeaseChange;
use beachdb_base::txn::{Txn, TxnResult};
use beachdb_base::{LeaseId, LogIndex, ReplicaId, SequenceNumber, Term};
use beachdb_node::EntryOutcome;
use beachdb_proto::{ConditionFailed, ErrorCode, ScanEntry};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

/// Sequence numbers of history kept behind the newest; a reply about older ones is not compared.
const KEPT_SEQUENCE_NUMBERS: u64 = 50_000;
/// A marked range of at most this many keys gets tombstones.
const SMALL_RANGE_KEYS: usize = 1_000;
/// Old versions are dropped after this many entries.
const PRUNE_EVERY: u64 = 10_000;

/// The committed entry at an index.
#[derive(Clone, Debug)]
struct Committed {
    term: Term,
    /// Of the payload; `None` while no replica that knew it was asked.
    payload: Option<u64>,
    /// Of the payload as its client sent it, without the leader's mark; 0 until it is applied.
    sent: u64,
    /// The first term in which a node considered it committed.
    in_term: Term,
    by: ReplicaId,
    applied: Option<(EntryOutcome, ReplicaId)>,
    /// The state machine's last sequence number after it, where a step ended there.
    last_seq: Option<(SequenceNumber, ReplicaId)>,
}

/// The expected state after each entry of the log.
#[derive(Debug, Default)]
pub struct Model {
    /// By index.
    log: BTreeMap<LogIndex, Committed>,
    keys: Versions,
    /// What watches must get.
    pub changes: ChangeLog,
    /// What replies about leases must say.
    pub leases: Leases,
    /// What happened to leases since [`Model::take_lease_events`].
    lease_events: Vec<LeaseEvent>,
    /// The last index applied here; all before it are applied too.
    applied: LogIndex,
    last_seq: SequenceNumber,
    /// The highest that any state machine showed: rows that users do not see have sequence numbers
    /// too.
    shown: SequenceNumber,
    /// Each later sequence number belongs to a change of keys. This is 1 after a creation. A first
    /// leader that has not met every member writes none, and the numbering then switches later.
    pub dense_after: Option<SequenceNumber>,
    /// The entry since which plain puts have new versions, and range deletes may be marked.
    pub rules_since: Option<LogIndex>,
    /// Older states are not compared any more.
    oldest: SequenceNumber,
    /// Where each session's write was applied.
    sessions: BTreeMap<(u64, u64), LogIndex>,
    /// Where each transaction was applied or refused. Those without a session can have the same
    /// name.
    txns: BTreeMap<WriteId, Vec<LogIndex>>,
    /// What every entry must come to.
    rules: Sessions,
}

/// The name of a write in the log: its session and sequence, or a hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum WriteId {
    /// With a session.
    Session(u64, u64),
    /// Without one: the hash of its bytes. A transaction has that of its operations, without the
    /// reads, which are not in the log.
    Payload(u64),
}

impl WriteId {
    /// Of a batch that a client has built.
    #[must_use]
    pub fn of_built(batch: &WriteBatch) -> Self {
        Self::of(BatchRef::parse(batch.as_bytes()).expect("built just now"))
    }

    /// Of these bytes.
    #[must_use]
    pub fn of(batch: BatchRef<'_>) -> Self {
        match batch.client_id() {
            0 => Self::Payload(match batch.txn() {
                Some(txn) => {
                    let mut changes = Vec::new();
                    Txn { compares: Vec::new(), ..txn.without_reads() }.encode(&mut changes);
                    key_hash(&changes)
                }
                // The node adds the base of the id to a grant, and the client's user.
                None if let Some(mut change) = batch.lease() => {
                    if let LeaseChange::Grant { owner: user, .. }
                    | LeaseChange::Revoke { user, .. } = &mut change
                    {
                        *user = None;
                    }
                    key_hash(beachdb_base::batch::WriteBatch::lease(&change).as_bytes())
                }
                None if batch.wants_tombstones() => {
                    key_hash(&with_tombstones(&Bytes::copy_from_slice(batch.as_bytes()), false))
                }
                None => key_hash(batch.as_bytes()),
            }),
            client => Self::Session(client, batch.client_sequence()),
        }
    }
}

impl Model {
    /// Of nodes with room for this many sessions.
    #[must_use]
    pub fn new(max_sessions: usize) -> Self {
        Self { rules: Sessions::new(max_sessions), ..Self::default() }
    }

    /// The last sequence number that any replica gave out.
    #[must_use]
    pub const fn last_seq(&self) -> SequenceNumber {
        self.last_seq
    }

    /// The last sequence number that any state machine showed, internal rows counted.
    #[must_use]
    pub const fn shown(&self) -> SequenceNumber {
        self.shown
    }

    /// The last index that any replica applied.
    #[must_use]
    pub const fn applied(&self) -> LogIndex {
        self.applied
    }

    /// The entry that begins the session with this id.
    #[must_use]
    pub const fn session_index(&self, id: u64) -> LogIndex {
        self.rules.index_of(id)
    }

    /// The highest index that any replica held for committed.
    #[must_use]
    pub fn committed(&self) -> LogIndex {
        self.log.keys().next_back().copied().unwrap_or_default()
    }

    /// Term of the entry that is committed at `index`, and the term in which that was first known.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<(Term, Term)> {
        self.log.get(&index).map(|c| (c.term, c.in_term))
    }

    /// `by`, in `in_term`, holds this entry for committed.
    pub fn commit(
        &mut self,
        by: ReplicaId,
        in_term: Term,
        index: LogIndex,
        term: Term,
        payload: Option<u64>,
    ) -> Verdict {
        let entry = self.log.entry(index).or_insert(Committed {
            term,
            payload,
            sent: 0,
            in_term,
            by,
            applied: None,
            last_seq: None,
        });
        entry.in_term = entry.in_term.min(in_term);
        if entry.term != term
            || (payload.is_some() && entry.payload.is_some_and(|p| Some(p) != payload))
        {
            let what = format!(
                "entry {index}: {by} has term {term}, payload {payload:x?}, but {} has term {}, payload {:x?}",
                entry.by, entry.term, entry.payload
            );
            return broken("one-committed-log", what);
        }
        entry.payload = entry.payload.or(payload);
        Ok(())
    }

    /// `by` applied an entry. Returns the write's name when it is the first to apply it, and it
    /// changed something.
    pub fn apply(
        &mut self,
        by: ReplicaId,
        in_term: Term,
        (index, term): (LogIndex, Term),
        payload: &Bytes,
        outcome: EntryOutcome,
    ) -> Result<Option<WriteId>, Violation> {
        self.commit(by, in_term, index, term, Some(key_hash(payload)))?;

        // A replica that cannot read the outcome of a retry still treats it as a retry.
        let mut outcome = outcome;
        if outcome == EntryOutcome::Refused(ErrorCode::ReadError)
            && let WriteId::Session(client, sequence) = WriteId::of(BatchRef::of_valid(payload))
            && let Some(first) = self.sessions.get(&(client, sequence))
        {
            outcome = EntryOutcome::Duplicate { index: *first };
        }
        let entry = self.log.get_mut(&index).expect("committed just now");
        if let Some((expected, first)) = &entry.applied {
            if *expected != outcome {
                let what = format!(
                    "entry {index}: the outcome is {outcome:?} on {by}, but {expected:?} on {first}"
                );
                return Err(Violation::new("state-machine-safety", what));
            }
            return Ok(None);
        }
        entry.applied = Some((outcome, by));
        if index != self.applied.next() {
            let what = format!(
                "{by} applied entry {index}, but no node has applied {}",
                self.applied.next()
            );
            return Err(Violation::new("applied-in-order", what));
        }
        self.applied = index;
        self.first_apply(by, index, payload, outcome)
    }

    fn first_apply(
        &mut self,
        by: ReplicaId,
        index: LogIndex,
        payload: &Bytes,
        outcome: EntryOutcome,
    ) -> Result<Option<WriteId>, Violation> {
        let batch = BatchRef::parse(payload).map_err(|e| {
            Violation::new("entry-is-a-batch", format!("entry {index} applied by {by}: {e}"))
        })?;
        let user: Vec<Op<'_>> = batch
            .ops()
            .filter(|op| matches!(op, Op::Put { .. } | Op::Delete { .. } | Op::DeleteRange { .. }))
            .collect();
        let id = WriteId::of(batch);
        let sent = key_hash(&with_tombstones(payload, false));
        self.log.entry(index).and_modify(|entry| entry.sent = sent);
        if batch.rules() != 0 {
            self.rules_since.get_or_insert(index);
        }
        let by_the_rules = self.rules.check(index, batch, outcome);
        self.check_conditions(index, &batch, outcome)?;
        if let EntryOutcome::Written { last_seq, .. } = outcome
            && (batch.is_creation() || self.leases.has_revisions)
        {
            self.dense_after.get_or_insert(last_seq);
        }
        self.changes.has_timeline |= batch.uses_timeline();
        let write = match outcome {
            EntryOutcome::Refused(ErrorCode::UnknownSession | ErrorCode::SessionStale) => None,
            EntryOutcome::Written { .. } | EntryOutcome::Refused(_)
                if let Some(txn) = batch.txn() =>
            {
                self.exactly_once(index, id)?;
                let is_large = batch.is_large_txn();
                let has_changes = self.apply_txn(&txn, is_large, outcome).map_err(|broken| {
                    let what = format!("entry {index}, applied by {by}: {}", broken.what);
                    Violation::new(broken.rule, what)
                })?;
                self.leases.has_revisions |= is_large;
                self.txns.entry(id).or_default().push(index);
                self.prune(index);
                // Its client may receive "not applied" if nothing was changed.
                has_changes.then_some(id)
            }
            _ if let Some(change) = batch.lease() => {
                self.leases.begin_entry(index, &batch);
                self.apply_leases(&change, outcome).map_err(|what| {
                    let what = format!("entry {index} ({change}), applied by {by}: {what}");
                    Violation::new("lease-rules", what)
                })?;
                let is_request = !matches!(change, LeaseChange::Clock { .. });
                (is_request && matches!(outcome, EntryOutcome::Written { .. })).then_some(id)
            }
            EntryOutcome::Written { last_seq, .. } if batch.is_creation() => {
                self.leases.has_revisions = true;
                self.last_seq = last_seq;
                self.changes.need_history(last_seq);
                None
            }
            EntryOutcome::Written { last_seq, .. }
                if let Some(Op::Floor(asked)) = batch.ops().next() =>
            {
                self.changes.raise_floor(asked, last_seq);
                None
            }
            EntryOutcome::ConditionFailed(_) => {
                self.exactly_once(index, id)?;
                None
            }
            EntryOutcome::Written { first_seq, last_seq }
                if !user.is_empty() || batch.has_conditions() =>
            {
                self.exactly_once(index, id)?;
                if first_seq <= self.last_seq || last_seq.0 + 1 != first_seq.0 + user.len() as u64 {
                    let what = format!(
                        "entry {index} has {} operations; {by} gave them sequence numbers {first_seq} to {last_seq}, and the last one before was {}",
                        user.len(),
                        self.last_seq
                    );
                    return Err(Violation::new("sequence-numbers", what));
                }
                self.changes.add_batch(first_seq, last_seq);
                for (op, seq) in user.iter().zip(first_seq.0..) {
                    self.set(op, payload, SequenceNumber(seq), batch.wants_tombstones());
                }
                self.last_seq = last_seq;
                self.prune(index);
                Some(id)
            }
            EntryOutcome::Duplicate { index: original } => {
                let WriteId::Session(client, sequence) = id else {
                    let what =
                        format!("entry {index} has no session, but was treated as a duplicate");
                    return Err(Violation::new("exactly-once", what));
                };
                match self.sessions.get(&(client, sequence)) {
                    Some(at) if *at == original => None,
                    at => {
                        let what = format!(
                            "entry {index} (session {client}, number {sequence}) is called a duplicate of entry {original}, but the original is {at:?}"
                        );
                        return Err(Violation::new("exactly-once", what));
                    }
                }
            }
            _ => None,
        };
        by_the_rules.map(|()| write)
    }

    /// An entry comes to what its conditions say of the state at its place in the log.
    fn check_conditions(
        &self,
        index: LogIndex,
        batch: &BatchRef<'_>,
        outcome: EntryOutcome,
    ) -> Verdict {
        let newest = |key: &[u8]| self.keys.at(key, SequenceNumber::MAX).map(|(seq, _)| seq);
        let Ok(expected) = first_failed(batch, |key| Ok::<_, Infallible>(newest(key)));
        let found = match outcome {
            EntryOutcome::Written { .. } => None,
            EntryOutcome::ConditionFailed(failed) => Some(failed),
            _ => return Ok(()),
        };
        if found == expected {
            return Ok(());
        }
        let conditions: Vec<String> = batch
            .conditions()
            .map(|c| format!("{} {}, found {:?}", c.key.escape_ascii(), c.expect, newest(c.key)))
            .collect();
        broken(
            "conditions",
            format!(
                "the outcome of entry {index} is {outcome:?}, but its conditions are {conditions:?}"
            ),
        )
    }

    fn exactly_once(&mut self, index: LogIndex, id: WriteId) -> Verdict {
        let WriteId::Session(client, sequence) = id else { return Ok(()) };
        match self.sessions.insert((client, sequence), index) {
            None => Ok(()),
            Some(first) => {
                let what = format!(
                    "session {client}, sequence {sequence} was applied by entry {first}, and again by entry {index}"
                );
                broken("exactly-once", what)
            }
        }
    }

    fn set(&mut self, op: &Op<'_>, payload: &Bytes, seq: SequenceNumber, is_marked: bool) {
        let copy = Bytes::copy_from_slice;
        let (key, kind) = match *op {
            Op::Put { key, value } => {
                let version = if self.rules_since.is_some() { seq.0 } else { 1 };
                let value = Value { version, ..Value::first(payload.slice_ref(value), seq) };
                self.keys.set(copy(key), seq, Some(value.clone()));
                return self.changes.push(change_of(&copy(key), Some(&value), seq));
            }
            Op::Delete { key } => {
                self.keys.set(copy(key), seq, None);
                (key, ChangeKind::Delete)
            }
            Op::DeleteRange { start, end } => {
                let found = self.keys.range(start, Some(end).filter(|end| !end.is_empty()), seq);
                let keys: Vec<Bytes> = found.map(|(key, ..)| key.clone()).collect();
                self.keys.delete_range(start, end, seq);
                if is_marked && keys.len() <= SMALL_RANGE_KEYS {
                    return self.changes.push_tombstones(keys, seq);
                }
                (start, ChangeKind::DeleteRange { end: copy(end) })
            }
            _ => return,
        };
        self.changes.push(Change { seq, key: copy(key), kind });
    }

    /// The numbers up to this one are in use. Rows that users do not see may have taken further
    /// ones.
    fn used(&self) -> SequenceNumber {
        self.last_seq.max(self.shown)
    }

    /// The state as of `at`, for a transaction that may read the snapshots from `floor` on.
    const fn before(&self, floor: SequenceNumber, at: SequenceNumber) -> Before<'_> {
        Before { keys: &self.keys, leases: &self.leases, index: self.applied, floor, at }
    }

    /// All changes of a transaction have one sequence number, and one without changes has none.
    /// Returns whether it has changes.
    fn apply_txn(
        &mut self,
        txn: &Txn,
        is_large: bool,
        outcome: EntryOutcome,
    ) -> Result<bool, Violation> {
        let at = match outcome {
            EntryOutcome::Written { first_seq, .. } => first_seq.prev(),
            _ => self.used(),
        };
        let before = self.before(self.changes.floor().unwrap_or(at), at);
        let mut execution = Execution::new(before, at.next());
        let result = if is_large { execution.run_large(txn) } else { execution.run(txn) };
        let changes = execution.into_changes();
        let last_seq = match (outcome, &result) {
            (EntryOutcome::Written { last_seq, .. }, Ok(_)) => last_seq,
            (EntryOutcome::Refused(code), Err(expected)) if code == *expected => return Ok(false),
            _ => {
                let what = format!("{txn:?} came to {outcome:?}, expected {result:?}");
                return Err(Violation::new("transactions-fail-as-a-whole", what));
            }
        };
        let has_changes = !changes.is_empty();
        if last_seq.0 != at.0 + u64::from(has_changes) || at < self.last_seq {
            let what = format!(
                "it has {} changes and came to {outcome:?}, and the last number before was {}; expected {result:?}",
                changes.len(),
                self.last_seq
            );
            return Err(Violation::new("one-number-for-a-transaction", what));
        }
        if changes.iter().map(|(key, _)| key).collect::<BTreeSet<_>>().len() < changes.len() {
            let what = format!("{txn:?} changes a key twice under the number {last_seq}");
            return Err(Violation::new("key-and-number-identify-a-change", what));
        }
        self.changes.need_history(at.next());
        self.change(last_seq, changes);
        Ok(has_changes)
    }

    fn apply_leases(&mut self, change: &LeaseChange, outcome: EntryOutcome) -> Result<(), String> {
        let events = self.leases.apply(change, outcome, self.used(), &self.keys)?;
        for event in &events {
            if let LeaseEvent::Ended { seq, keys, .. } = event {
                self.change(*seq, keys.iter().map(|key| (key.clone(), None)).collect());
            }
        }
        if let EntryOutcome::Written { last_seq, .. } = outcome {
            // The first entry ends no lease, so it has only this number.
            self.changes.need_history(last_seq);
            self.last_seq = last_seq;
        }
        self.lease_events.extend(events);
        Ok(())
    }

    /// What the entries since the last call did to leases.
    pub fn take_lease_events(&mut self) -> Vec<LeaseEvent> {
        std::mem::take(&mut self.lease_events)
    }

    /// Changes these keys under one sequence number.
    fn change(&mut self, seq: SequenceNumber, changes: KeyChanges) {
        for (key, value) in changes {
            self.changes.push(change_of(&key, value.as_ref(), seq));
            self.keys.set(key, seq, value);
        }
        self.last_seq = seq;
    }

    fn prune(&mut self, index: LogIndex) {
        if !index.0.is_multiple_of(PRUNE_EVERY) {
            return;
        }
        self.oldest =
            self.oldest.max(SequenceNumber(self.last_seq.0.saturating_sub(KEPT_SEQUENCE_NUMBERS)));
        self.keys.prune(self.oldest);
        self.changes.prune(self.oldest);
    }

    /// After `index`, the last sequence number of the state machine of `by` is `seq`.
    pub fn stands_at(&mut self, by: ReplicaId, index: LogIndex, seq: SequenceNumber) -> Verdict {
        self.shown = self.shown.max(seq);
        let Some(entry) = self.log.get_mut(&index) else { return Ok(()) };
        match entry.last_seq {
            None => entry.last_seq = Some((seq, by)),
            Some((expected, first)) if expected != seq => {
                let what = format!(
                    "after entry {index}, the last sequence number is {seq} on {by}, but {expected} on {first}"
                );
                return broken("state-machine-safety", what);
            }
            Some(_) => {}
        }
        Ok(())
    }

    /// Checks the reply to write `id`.
    pub fn check_written(
        &self,
        id: WriteId,
        index: LogIndex,
        first_seq: SequenceNumber,
        last_seq: SequenceNumber,
    ) -> Verdict {
        let reply =
            format!("was acknowledged as entry {index}, sequence {first_seq} to {last_seq}");
        let Some(entry) = self.log.get(&index) else {
            return broken(
                "acknowledged-is-applied",
                format!("{id:?} {reply}, which is not committed"),
            );
        };
        match (&entry.applied, id) {
            (Some((EntryOutcome::Written { first_seq: f, last_seq: l }, _)), _)
                if (*f, *l) != (first_seq, last_seq) =>
            {
                broken(
                    "acknowledged-is-applied",
                    format!("{id:?} {reply}, but was applied as {f} to {l}"),
                )
            }
            (Some((EntryOutcome::Written { .. }, _)), WriteId::Payload(hash))
                if entry.sent == hash =>
            {
                Ok(())
            }
            (Some((EntryOutcome::Written { .. }, _)), WriteId::Session(client, sequence))
                if self.sessions.get(&(client, sequence)) == Some(&index) =>
            {
                Ok(())
            }
            _ => broken(
                "acknowledged-is-applied",
                format!("{id:?} {reply}, but that entry is {:?}", entry.applied),
            ),
        }
    }

    /// Checks the reply that a condition of write `id` failed.
    pub fn check_failed(&self, id: WriteId, at: ConditionFailed) -> Verdict {
        let applied = self.log.get(&at.index).and_then(|entry| entry.applied);
        let is_its_own = match id {
            WriteId::Payload(hash) => {
                self.log.get(&at.index).is_some_and(|entry| entry.sent == hash)
            }
            WriteId::Session(client, sequence) => {
                self.sessions.get(&(client, sequence)) == Some(&at.index)
            }
        };
        match applied {
            Some((EntryOutcome::ConditionFailed(failed), _))
                if is_its_own && failed == at.failed =>
            {
                Ok(())
            }
            applied => broken(
                "acknowledged-is-applied",
                format!("the reply to {id:?} was {at:?}, but that entry is {applied:?}"),
            ),
        }
    }

    /// Checks the reply to a transaction. Returns the entry with its changes; `None`: it only
    /// reads, and has no `id`.
    pub fn check_txn(
        &self,
        id: Option<WriteId>,
        txn: &Txn,
        found: &TxnResult,
    ) -> Result<Option<LogIndex>, Violation> {
        let broken = |rule, what| Err(Violation::new(rule, format!("{txn:?}: {what}")));
        let (mut at, mut index) = (found.seq, None);
        if let Some(id) = id {
            let numbers = |index: &LogIndex| match self.log.get(index)?.applied? {
                (EntryOutcome::Written { first_seq, last_seq }, _) => Some((first_seq, last_seq)),
                _ => None,
            };
            let entries = self.txns.get(&id).into_iter().flatten().rev();
            let mut entries = entries.filter_map(|index| Some((*index, numbers(index)?)));
            let fits = |(_, (first, last)): &(LogIndex, (SequenceNumber, SequenceNumber))| {
                *last == found.seq && (first <= last) == found.has_changes()
            };
            let Some((entry, (first, last))) = entries.find(fits) else {
                let what = format!("{id:?} returned {found:?}, but no such entry was applied");
                return broken("acknowledged-is-applied", what);
            };
            // Without a change, nothing has this number.
            at = if first > last { last } else { last.prev() };
            index = Some(entry);
        }
        if !self.known(found.seq, "a transaction")? || at < self.oldest {
            return Ok(index);
        }
        let before = self.before(SequenceNumber::ZERO, at);
        let before = Before { index: index.unwrap_or(before.index), ..before };
        let expected = Execution::new(before, found.seq).run(txn);
        if expected.as_ref() == Ok(found) {
            return Ok(index);
        }
        broken(
            "transactions",
            format!("as entry {index:?} it returned {found:?}, expected {expected:?}"),
        )
    }

    /// Checks the reply that apply has refused transaction `id`, which began after entry `after`
    /// was acknowledged.
    pub fn check_txn_refused(&self, id: WriteId, after: LogIndex, code: ErrorCode) -> Verdict {
        let entries = self.txns.get(&id).into_iter().flatten().filter(|index| **index > after);
        let outcomes: Vec<_> =
            entries.filter_map(|index| Some(self.log.get(index)?.applied?.0)).collect();
        if outcomes.contains(&EntryOutcome::Refused(code)) {
            return Ok(());
        }
        let what =
            format!("the reply to {id:?} was {code:?}, but its entries came to {outcomes:?}");
        broken("acknowledged-is-applied", what)
    }

    /// The values of all keys, as far as they are [known](Self::known).
    #[must_use]
    pub const fn keys(&self) -> &Versions {
        &self.keys
    }

    /// The keys that have this lease as of `seq`, in ascending order.
    #[must_use]
    pub fn keys_of(&self, lease: LeaseId, seq: SequenceNumber) -> Vec<Bytes> {
        self.keys.of_lease(lease, seq)
    }

    /// The last state up to `seq` that has no part of a write.
    pub fn whole_before(&self, seq: SequenceNumber) -> SequenceNumber {
        let start_of_cut_write = |entry: &Committed| match entry.applied?.0 {
            EntryOutcome::Written { first_seq, last_seq }
                if (first_seq..last_seq).contains(&seq) =>
            {
                Some(first_seq.prev())
            }
            _ => None,
        };
        self.log.values().find_map(start_of_cut_write).unwrap_or(seq)
    }

    /// A place in the order that replies may name: not from the future. `false`: so old that
    /// nothing is known.
    pub fn known(&self, seq: SequenceNumber, what: &str) -> Result<bool, Violation> {
        if seq > self.shown {
            let what = format!(
                "{what} returned the state as of {seq}, but the last sequence number on any node is {}",
                self.shown
            );
            return Err(Violation::new("read-from-the-future", what));
        }
        Ok(seq >= self.oldest)
    }

    /// A watch of `range` from `from` on found this at a node with this history floor.
    pub fn check_changes(
        &self,
        range: &KeyRange,
        from: SequenceNumber,
        floor: SequenceNumber,
        found: &Changes,
    ) -> Verdict {
        // A watch may ask for numbers that the node has not reached yet.
        if found.through >= from {
            self.known(found.through, "a watch")?;
        }
        if Some(floor) > self.changes.kept_from() {
            let what = format!(
                "a node reports the history floor {floor}, but it is {:?}",
                self.changes.floor()
            );
            return broken("history-is-kept", what);
        }
        self.changes.check(range, from, found)
    }

    /// A read of `key` as of `seq` found this.
    pub fn check_get(
        &self,
        key: &[u8],
        seq: SequenceNumber,
        found: Option<(SequenceNumber, &Bytes)>,
    ) -> Verdict {
        if !self.known(seq, "a read")? {
            return Ok(());
        }
        let expected = self.keys.at(key, seq).map(|(seq, value)| (seq, &value.bytes));
        if expected == found {
            return Ok(());
        }
        let what = format!(
            "{} as of {seq}: found {}, expected {}",
            key.escape_ascii(),
            show(found),
            show(expected)
        );
        broken("read-is-the-state-at-its-place", what)
    }

    /// A page of a scan as of `seq`, of all keys from `start` and below `end` (`None`: no end),
    /// found these.
    pub fn check_scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        seq: SequenceNumber,
        found: &[ScanEntry],
    ) -> Verdict {
        if !self.known(seq, "a scan")? {
            return Ok(());
        }
        let mut found = found.iter();
        for (key, written, value) in self.keys.range(start, end, seq) {
            let value = &value.bytes;
            match found.next() {
                Some(e) if e.key == *key && e.seq == written && e.value == *value => {}
                other => {
                    let what = format!(
                        "as of {seq}: found {:?}, expected {} = {}",
                        other.map(|e| (
                            e.key.escape_ascii().to_string(),
                            show(Some((e.seq, &e.value)))
                        )),
                        key.escape_ascii(),
                        show(Some((written, value)))
                    );
                    return broken("scan-is-the-state-at-its-place", what);
                }
            }
        }
        match found.next() {
            None => Ok(()),
            Some(extra) => {
                let what = format!(
                    "as of {seq}: found {}, which does not exist",
                    extra.key.escape_ascii()
                );
                broken("scan-is-the-state-at-its-place", what)
            }
        }
    }
}

fn show(found: Option<(SequenceNumber, &Bytes)>) -> String {
    match found {
        None => "nothing".to_owned(),
        Some((seq, value)) => {
            format!("{}… of {seq}", value[..value.len().min(18)].escape_ascii())
        }
    }
}

#[cfg(test)]
mod tests;
