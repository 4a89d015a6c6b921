//! [`Replicated`]: the cluster's own state, which is stored with the replicated data.
//!
//! The state is in rows under [`RESERVED_KEY_PREFIX`], which the same apply writes as the user
//! data. So a flush, a replay, a snapshot, and a checkpoint carry both together (pitfalls 21, 26).
//! A copy in memory answers questions quickly. It is built from the rows at open, and after a
//! snapshot is installed.
//!
//! This file has the rows of the members, the features in use, the start of this history, and the
//! history floor. The other rows are in [`sessions`](crate::session),
//! [`leases`](crate::lease), [`regions`](crate::cluster::regions),
//! [`users`](crate::user), [`alarms`](crate::cluster::alarms),
//! [`roster`](crate::cluster::roster), and [`timeline`](crate::history::timeline).
//! `proto-spec/batch.md` has the layouts, in *Rows under the reserved prefix*.
//!
//! ```text
//!  entry                                   calls of the state machine
//!  a write without a session ────────────▶ apply(batch, no rows)
//!  a write of a session ─┬─ new ─────────▶ apply(batch, outcome row, deletes)
//!                        └─ otherwise ───▶ apply(nothing): a duplicate, or refused
//!  a transaction ────────────────────────▶ apply_txn(changes, outcome row, deletes)
//!  a write whose condition failed ───────▶ apply(no batch, outcome row, deletes)
//!  REGISTER: evict, begin ───────────────▶ apply(session row, deletes)
//!  MEMBERSHIP ───────────────────────────▶ apply(members row)
//!    └─ of `beachd recover`, `restore` ──▶ skip_seqs(), for a new history
//!  FLOOR, higher than before ────────────▶ apply(floor row), keep_history()
//!  LEASE ────────────────────────────────▶ apply_txn(rows), and for each lease that ends
//!                                          continue_entry(keys)
//!  KEYS ─────────────────────────────────▶ apply(range delete, rows)
//!  ACCESS: a change of users ────────────▶ apply(rows), or nothing if it is refused
//! ```
//!
//! Invariant: the outcome of an entry depends only on the entries before it. It never depends on a
//! clock, on the leader, or on a waiting client.

use crate::cluster::alarms::{ALARM_ROWS, Alarms};
use crate::cluster::regions::{OTHER_ROWS, OWN_ROW, RegionRefusal, RegionRows};
use crate::cluster::roster::{ROSTER_ROWS, Roster, RosterRefusal};
use crate::features::{
    FEATURE_CONDITIONS, FEATURE_HISTORY, FEATURE_LARGE_TXNS, FEATURE_LEASE_IDS, FEATURE_LEASES,
    FEATURE_MANY_LOGINS, FEATURE_NEW_HISTORY, FEATURE_PUT_VERSIONS, FEATURE_RANGE_DELETES,
    FEATURE_REVISIONS, FEATURE_SEQ_STEP, FEATURE_SESSION_SHARES, FEATURE_TIMELINE, FEATURE_TXNS,
    LOG_FEATURES, RULE_FEATURES,
};
use crate::history::timeline::{CHUNK_ROWS, MARK_ROWS, SINCE_ROW, Timeline};
use crate::kv::Machine;
use crate::lease::{CLOCK_ROW, Ending, LEASE_ROWS, LeaseRefusal, Leases};
use crate::session::{
    RowError, SESSION_ROWS, SessionOutcome, SessionRefusal, SessionWrite, Sessions, StoredOutcome,
    Verdict,
};
use crate::txn::{Decision, TxnVerdict};
use crate::user::roles::ROLE_ROWS;
use crate::user::{REQUIRED_ROW, TokenLimit, Users, features_of};
use beachdb_base::access::{AccessChange, AccessEntry, AccessRefusal, Secret, USER_ROWS};
use beachdb_base::batch::{BatchRef, Op, RESERVED_KEY_PREFIX};
use beachdb_base::conditions::FailedCondition;
use beachdb_base::lease::LeaseChange;
use beachdb_base::limits::{MAX_SESSION_WINDOW, RECOVERED_TERM_STEP};
use beachdb_base::new_history::NewHistory;
use beachdb_base::txn::{Plan, TxnRefusal};
use beachdb_base::{
    InternalOp, LeaseId, LogIndex, Membership, MembershipHistory, RegionId, SequenceNumber, Term,
};
use beachdb_engine::Applied;
use beachdb_proto as proto;
use beachdb_proto::documents::SessionStats;
use beachdb_proto::{
    ConditionFailed, ErrorCode, ErrorReply, LeaseInfo, LeaseReply, Refusal, Registered, Reply,
    Response,
};
use bytes::Bytes;
use std::borrow::Borrow;

pub mod dry_run;
pub mod judge;
pub mod regions;
pub mod replay;

/// The byte after [`RESERVED_KEY_PREFIX`] in the key of the members.
const MEMBERS_ROW: u8 = b'm';
/// The byte after [`RESERVED_KEY_PREFIX`] in the key of the features in use.
const FEATURES_ROW: u8 = b'f';
/// The byte after [`RESERVED_KEY_PREFIX`] in the key of the start of this history.
const HISTORY_ROW: u8 = b'h';
/// The byte after [`RESERVED_KEY_PREFIX`] in the key of the history floor.
const FLOOR_ROW: u8 = b'c';
/// The byte after [`RESERVED_KEY_PREFIX`] in the key of the offset of session ids.
const SESSION_OFFSET_ROW: u8 = b'i';
/// The byte after [`RESERVED_KEY_PREFIX`] in the key of the revision clock at the last restore.
const HISTORY_CLOCK_ROW: u8 = b'w';

/// The allocation for an entry's rows is kept up to this size.
const KEPT_ROWS: usize = 4_096;

/// The verdict on an entry, unless its session refuses it. It depends on the state before it.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Judged {
    /// It has no conditions, or all of them hold.
    Apply,
    /// The same, and its small ranges get these [tombstones](beachdb_base::batch::Tombstones).
    Tombstones(Vec<Option<Vec<Bytes>>>),
    /// It is a retry, and its session has kept this row; `None` if the row is unreadable.
    Duplicate(Option<StoredOutcome>),
    /// This condition does not hold.
    Failed(FailedCondition),
    /// A transaction. Even a refused one records that it uses leases.
    Txn { verdict: TxnVerdict, uses_leases: bool },
    /// The change, and the leases that it ends. A refused revocation ends none.
    Leases(LeaseChange, Vec<Ending>),
    /// Its keys are not those of this region.
    Misplaced(Outcome),
}

impl Judged {
    /// The keys that the entry deletes without naming them.
    pub fn deleted_keys(&self) -> u64 {
        match self {
            Self::Tombstones(ranges) => ranges.iter().flatten().map(|it| it.len() as u64).sum(),
            Self::Txn { verdict: Ok(decision), .. } => decision.plan.summary.deleted.iter().sum(),
            Self::Leases(_, endings) => {
                endings.iter().map(|it| (it.keys.len() + it.stale.len()) as u64).sum()
            }
            _ => 0,
        }
    }

    const fn failed(&self) -> Option<FailedCondition> {
        match self {
            Self::Failed(failed) => Some(*failed),
            _ => None,
        }
    }
}

/// The result of applying an entry. It determines the reply to the writer. `index` is the entry,
/// and `seq` is the last sequence number after it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Outcome {
    /// Its operations were applied, or a condition failed.
    Written(SessionOutcome),
    /// They had been applied by an earlier entry.
    Duplicate(SessionOutcome),
    /// The same, but this replica cannot read the outcome. That concerns only the reply.
    UnreadDuplicate,
    /// They are not applied.
    Refused(SessionWrite, SessionRefusal),
    /// A session began, for which another one may have been evicted.
    Registered { client_id: u64, evicted: Option<u64>, applied: SequenceNumber },
    /// The members changed, or the users, or leases were renewed or ended.
    Changed { index: LogIndex, seq: SequenceNumber },
    /// This history floor is in force. It may be higher than the entry asked for.
    Floor { index: LogIndex, seq: SequenceNumber, floor: SequenceNumber },
    /// A change of users was refused.
    UsersRefused(AccessRefusal),
    /// A change of the roster was refused.
    RosterRefused(RosterRefusal),
    /// The transaction changed nothing.
    TxnRefused(TxnRefusal),
    /// A lease began.
    Granted { id: LeaseId, ttl_ms: u64, seq: SequenceNumber },
    /// No lease began or ended.
    LeaseRefused(LeaseRefusal),
    /// The write belongs to this other region; 0 = to an unknown one.
    Moved(RegionId),
    /// The write begins in this region, and also uses keys of another one.
    CrossRegion(RegionId),
    /// A region number was issued.
    Reserved { index: LogIndex, region: RegionId },
    /// The regions did not change.
    RegionRefused(RegionRefusal),
}

/// The reply to a transaction that was judged and not applied.
pub fn txn_refusal(refusal: TxnRefusal) -> Refusal {
    Refusal::new(ErrorCode::of_txn(refusal), proto::Effect::NotApplied, refusal.to_string())
}

/// The outcome of applying an entry. It is the same on every replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum EntryOutcome {
    /// Its operations were applied under these sequence numbers.
    Written { first_seq: SequenceNumber, last_seq: SequenceNumber },
    /// A condition did not hold: its operations were not applied.
    ConditionFailed(FailedCondition),
    /// A retry of the write that this entry has applied; nothing was applied again.
    Duplicate { index: LogIndex },
    /// Nothing was applied, by the rules of sessions, users, transactions, or leases.
    Refused(ErrorCode),
    /// A session began.
    Registered { client_id: u64, evicted: Option<u64> },
}

impl Outcome {
    /// The reply to the writer of the entry.
    pub fn reply(self) -> Reply {
        let written = |index, first_seq, last_seq| {
            Reply::Done(Response::Written { index, first_seq, last_seq })
        };
        let not_applied = |code, why: &dyn ToString| {
            Reply::Refused(Refusal::new(code, proto::Effect::NotApplied, why.to_string()))
        };
        match self {
            Self::Written(outcome) | Self::Duplicate(outcome) => {
                let SessionOutcome { index, first_seq, last_seq, failed } = outcome;
                let Some(failed) = failed else { return written(index, first_seq, last_seq) };
                let at = ConditionFailed { index, applied: last_seq, failed };
                Reply::Refused(ErrorReply::condition_failed(at).into())
            }
            Self::Changed { index, seq } => written(index, seq, seq),
            Self::Floor { index, seq, floor } => written(index, floor, seq),
            Self::Reserved { index, region } => {
                written(index, SequenceNumber(region.0), SequenceNumber(region.0))
            }
            Self::Registered { client_id, applied, .. } => {
                let window = MAX_SESSION_WINDOW.into();
                Response::Registered(Registered { client_id, applied, window }).into()
            }
            Self::Granted { id, ttl_ms, seq } => {
                let leases = vec![LeaseInfo { id, ttl_ms, remaining_ms: ttl_ms }];
                Response::Leases(LeaseReply { seq, leases, ..LeaseReply::default() }).into()
            }
            Self::UnreadDuplicate => {
                let why = "this node cannot read the outcome of the write's first attempt";
                Refusal::new(ErrorCode::ReadError, proto::Effect::Unknown, why.to_owned()).into()
            }
            Self::Refused(write, refusal) => refused(write, refusal).into(),
            Self::Moved(owner) => regions::unfinished_moved(owner).into(),
            Self::CrossRegion(own) => regions::cross_region(own, proto::Effect::NotApplied).into(),
            Self::UsersRefused(refusal) => Reply::Refused(refusal.into()),
            Self::RegionRefused(refusal) => not_applied(ErrorCode::BadRequest, &refusal),
            Self::RosterRefused(refusal) => not_applied(ErrorCode::BadRequest, &refusal),
            Self::TxnRefused(refusal) => txn_refusal(refusal).into(),
            Self::LeaseRefused(refusal) => not_applied(refusal.code(), &refusal),
        }
    }

    /// Whether operations were applied that have sequence numbers.
    pub const fn has_operations(self) -> bool {
        matches!(self, Self::Written(outcome) if outcome.first_seq.0 <= outcome.last_seq.0)
    }

    /// The outcome in the form that checkers observe.
    pub fn observed(self) -> EntryOutcome {
        match self {
            Self::Written(SessionOutcome { failed: Some(failed), .. }) => {
                EntryOutcome::ConditionFailed(failed)
            }
            Self::Written(SessionOutcome { first_seq, last_seq, .. }) => {
                EntryOutcome::Written { first_seq, last_seq }
            }
            Self::Duplicate(SessionOutcome { index, .. }) => EntryOutcome::Duplicate { index },
            Self::UnreadDuplicate => EntryOutcome::Refused(ErrorCode::ReadError),
            Self::Refused(_, refusal) => EntryOutcome::Refused(code(refusal)),
            Self::Registered { client_id, evicted, .. } => {
                EntryOutcome::Registered { client_id, evicted }
            }
            Self::UsersRefused(_) | Self::RosterRefused(_) | Self::RegionRefused(_) => {
                EntryOutcome::Refused(ErrorCode::BadRequest)
            }
            Self::Moved(_) => EntryOutcome::Refused(ErrorCode::Moved),
            Self::CrossRegion(_) => EntryOutcome::Refused(ErrorCode::CrossRegion),
            Self::Reserved { region, .. } => {
                let number = SequenceNumber(region.0);
                EntryOutcome::Written { first_seq: number, last_seq: number }
            }
            Self::TxnRefused(refusal) => EntryOutcome::Refused(ErrorCode::of_txn(refusal)),
            Self::LeaseRefused(refusal) => EntryOutcome::Refused(refusal.code()),
            Self::Changed { seq, .. } | Self::Granted { seq, .. } | Self::Floor { seq, .. } => {
                EntryOutcome::Written { first_seq: seq, last_seq: seq }
            }
        }
    }
}

const fn code(refusal: SessionRefusal) -> ErrorCode {
    match refusal {
        SessionRefusal::NeverIssued | SessionRefusal::Unknown => ErrorCode::UnknownSession,
        SessionRefusal::Stale { .. } => ErrorCode::SessionStale,
    }
}

/// The reply for an entry that was not applied. Its effect describes the *write*, which may have
/// had several attempts. Only an id that did not exist yet proves that no earlier attempt was
/// applied.
fn refused(write: SessionWrite, refusal: SessionRefusal) -> Refusal {
    let SessionWrite { client_id, sequence, .. } = write;
    let (effect, message) = match refusal {
        SessionRefusal::NeverIssued => (
            proto::Effect::NotApplied,
            format!("session {client_id} was never registered; send REGISTER to get a session"),
        ),
        SessionRefusal::Unknown => (
            proto::Effect::Unknown,
            format!(
                "session {client_id} is unknown or was evicted. This attempt of write {sequence} was not applied, but an earlier one may \
                 have been. REGISTER a new session"
            ),
        ),
        SessionRefusal::Stale { acked_below } => (
            proto::Effect::Unknown,
            format!(
                "this attempt of write {sequence} in session {client_id} was not applied, because the client has already acknowledged all \
                 outcomes below {acked_below}"
            ),
        ),
    };
    Refusal::new(code(refusal), effect, message)
}

/// The rows under the reserved prefix in memory: members, sessions, users, leases, regions, and
/// alarms.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Replicated {
    sessions: Sessions,
    /// In force from some applied entry on.
    members: MembershipHistory,
    users: Users,
    alarms: Alarms,
    roster: Roster,
    leases: Leases,
    regions: RegionRows,
    timeline: Timeline,
    /// The features that log entries have used, and that older software may lack.
    features: u64,
    /// The last sequence number that `beachd recover` or `restore` has skipped; 0 if neither
    /// created this cluster.
    history_from: SequenceNumber,
    /// The revision clock at the last restore or recovery; 0 if it is unknown.
    history_clock: u64,
    /// The versions from this sequence number on are kept
    /// (`history`); `None`: an earlier version has created the
    /// cluster, and its history has not begun.
    floor: Option<SequenceNumber>,
    /// This replica alone has dropped the history before this sequence number, until it restarts.
    shortened_to: SequenceNumber,
    /// The rows of the entry that is being applied. The allocation is reused.
    rows: Vec<InternalOp>,
}

impl Replicated {
    /// From all rows under the reserved prefix, in the order of their keys. `max_sessions` is the
    /// same on every replica.
    pub fn from_rows(max_sessions: usize, rows: &[(Vec<u8>, Bytes)]) -> Result<Self, RowError> {
        Self::read(max_sessions, rows.iter().map(Ok))
    }

    /// The rows of an engine. Blocks on the disk.
    pub fn of_engine(
        max_sessions: usize,
        engine: &beachdb_engine::Engine,
    ) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        Self::read(max_sessions, engine.each_internal_row().map(|row| row.map_err(Into::into)))
    }

    /// Like [`Replicated::from_rows`], for a source that may fail. It keeps no row, so a start
    /// needs no second copy of the sessions.
    pub fn read<E: From<RowError>>(
        max_sessions: usize,
        rows: impl Iterator<Item = Result<impl Borrow<(Vec<u8>, Bytes)>, E>>,
    ) -> Result<Self, E> {
        let mut all = Self { sessions: Sessions::new(max_sessions), ..Self::default() };
        for row in rows {
            let row = row?;
            let (key, value) = row.borrow();
            all.take_row(key, value)?;
        }
        all.sessions.check_uses()?;
        all.sessions.set_region(all.regions.id());
        Ok(all)
    }

    fn take_row(&mut self, key: &[u8], value: &Bytes) -> Result<(), RowError> {
        match key.strip_prefix(RESERVED_KEY_PREFIX) {
            Some([MEMBERS_ROW]) => self.members.reset(decode_members(key, value)?),
            Some([SESSION_ROWS, ..]) => self.sessions.take_row(key, value)?,
            Some(name @ ([USER_ROWS | ROLE_ROWS, ..] | [REQUIRED_ROW])) => {
                self.users.take_row(key, name, value)?
            }
            Some([ALARM_ROWS, member @ ..]) => self.alarms.take_row(key, member, value)?,
            Some([ROSTER_ROWS, node @ ..]) => self.roster.take_row(key, node, value)?,
            Some([LEASE_ROWS, ..] | [CLOCK_ROW]) => self.leases.take_row(key, value)?,
            Some([OTHER_ROWS, ..] | [OWN_ROW]) => self.regions.take_row(key, value)?,
            Some(name @ [CHUNK_ROWS | MARK_ROWS | SINCE_ROW, ..]) => {
                self.timeline.take_row(key, name, value)?
            }
            Some([FEATURES_ROW]) => self.features = decode_features(key, value)?,
            Some([HISTORY_ROW]) => self.history_from = SequenceNumber(decode_number(key, value)?),
            Some([SESSION_OFFSET_ROW]) => self.sessions.set_offset(decode_number(key, value)?),
            Some([HISTORY_CLOCK_ROW]) => self.history_clock = decode_number(key, value)?,
            Some([FLOOR_ROW]) => self.floor = Some(SequenceNumber(decode_number(key, value)?)),
            _ => return Err(RowError::new(key, "this version has no row with such a key")),
        }
        Ok(())
    }

    /// Whether the entry's operations are applied if its conditions hold: it repeats nothing and is
    /// not refused.
    pub fn takes(&self, index: LogIndex, batch: &BatchRef<'_>) -> bool {
        let write = SessionWrite::of(batch);
        write.is_none_or(|write| matches!(self.sessions.judge(index, write), Verdict::Apply))
    }

    /// The users and their permissions.
    pub const fn users(&self) -> &Users {
        &self.users
    }

    /// The alarms that clients have raised.
    pub const fn alarms(&self) -> &Alarms {
        &self.alarms
    }

    /// The members' names, and the changes of the membership that wait.
    pub const fn roster(&self) -> &Roster {
        &self.roster
    }

    /// The ends and the times of the batches in the history.
    pub const fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// The leases and their clock.
    pub const fn leases(&self) -> &Leases {
        &self.leases
    }

    /// The keys of this region, and the other regions.
    pub const fn regions(&self) -> &RegionRows {
        &self.regions
    }

    /// The entry of this log that begins a session; 0 if another region has issued the id.
    pub fn session_begins_at(&self, id: u64) -> LogIndex {
        self.sessions.begins_at(id)
    }

    /// Whether the cluster has an offset of session ids, or has issued ids without one.
    pub fn has_session_numbering(&self) -> bool {
        self.features & FEATURE_NEW_HISTORY != 0 || self.sessions.stats().open > 0
    }

    /// The user whose session this is.
    pub fn session_owner(&self, id: u64) -> Option<&str> {
        self.sessions.owner(id)
    }

    /// Whether one user could soon displace the sessions of another, because they have no shares.
    pub fn needs_session_shares(&self) -> bool {
        self.features & FEATURE_SESSION_SHARES == 0 && self.sessions.are_contested()
    }

    /// Whether the logins of one user could soon end each other, because their limit is the old
    /// one.
    pub fn needs_many_logins(&self) -> bool {
        self.token_limit() == TokenLimit::Few && self.users.has_many_tokens()
    }

    /// How many login tokens a user may have.
    pub const fn token_limit(&self) -> TokenLimit {
        if self.features & FEATURE_MANY_LOGINS == 0 { TokenLimit::Few } else { TokenLimit::Many }
    }

    /// The features that log entries have used, and that older software may lack.
    pub const fn features(&self) -> u64 {
        self.features
    }

    /// Whether only changes of keys take sequence numbers. This holds after the first entry of a
    /// new cluster, or after the first write through etcd's API.
    pub const fn numbers_keys_only(&self) -> bool {
        self.features & FEATURE_REVISIONS != 0
    }

    /// Whether the version of a plain put is its sequence number.
    pub const fn versions_puts(&self) -> bool {
        self.features & FEATURE_PUT_VERSIONS != 0
    }

    /// Reads below this sequence number are refused. Before `beachd recover` or `restore`, such a
    /// number may have named a different state.
    pub const fn history_from(&self) -> SequenceNumber {
        self.history_from
    }

    /// The versions from this sequence number on are kept; `None`: there is no history.
    pub const fn floor(&self) -> Option<SequenceNumber> {
        self.floor
    }

    /// The same for this replica, which may have dropped more than the others.
    pub fn local_floor(&self) -> Option<SequenceNumber> {
        self.floor.map(|floor| floor.max(self.shortened_to))
    }

    /// Drops the history of this replica before a sequence number.
    pub fn shorten_history(&mut self, machine: &mut Machine, to: SequenceNumber) {
        self.shortened_to = self.shortened_to.max(to);
        machine.keep_history(self.local_floor());
    }

    /// An entry that needs `feature` is applied: from now on every replica is known to have it.
    fn uses(&mut self, feature: u64) {
        if self.features & feature != feature {
            self.features |= feature;
            let row = number_row(FEATURES_ROW, self.features);
            // The rows of a transaction have one sequence number, under which a row can change only
            // once.
            self.rows.retain(|other| other.key() != row.key());
            self.rows.push(row);
        }
    }

    /// The write of a batch, if its session has kept an outcome for it.
    pub fn repeated(&self, index: LogIndex, batch: &BatchRef<'_>) -> Option<SessionWrite> {
        SessionWrite::of(batch).filter(|it| self.sessions.judge(index, *it) == Verdict::Duplicate)
    }

    /// Applies one entry: decides its outcome, and passes its operations and rows to the machine
    /// together. `judged` counts unless its session refuses the entry.
    pub fn apply(
        &mut self,
        machine: &mut Machine,
        (index, term): (LogIndex, Term),
        batch: BatchRef<'_>,
        judged: &Judged,
    ) -> Result<Outcome, RowError> {
        // The entry that records the feature still has the old numbering.
        if self.numbers_keys_only() {
            machine.number_keys_only();
        }
        if self.versions_puts() && !beachdb_base::planted!(PutResetsVersion) {
            machine.version_puts();
        }
        if let Judged::Misplaced(outcome) = judged {
            self.apply_rows(machine, (index, term));
            return Ok(*outcome);
        }
        if let Some(change) = batch.keys() {
            return Ok(self.apply_keys(machine, (index, term), &change));
        }
        if let Some(write) = SessionWrite::of(&batch) {
            return Ok(self.apply_session_write(machine, (index, term), batch, write, judged));
        }
        if let Judged::Leases(change, endings) = judged {
            return Ok(self.apply_leases(machine, (index, term), batch, change, endings));
        }
        match batch.internal() {
            Some(Op::Register) => Ok(self.begin_session(machine, (index, term), None)),
            Some(Op::Membership(encoded)) => {
                let row = [&index.0.to_be_bytes(), encoded].concat();
                let (set_at, membership) = decode_members(&[MEMBERS_ROW], &row)?;
                self.rows.push(InternalOp::put(&[MEMBERS_ROW], row));
                // An election cannot cause a gap here, because a leader's first entry in its term
                // is a no-op.
                let gap = term.0.saturating_sub(machine.applied().1.0);
                let begins = gap >= RECOVERED_TERM_STEP;
                let history = batch.new_history();
                if let Some(history) = history {
                    self.renumber_sessions(history.session_offset());
                }
                if begins {
                    self.begin_history(history.unwrap_or_default(), machine.last_seq());
                    self.regions.forget_addresses(&mut self.rows);
                    self.roster.clear(&mut self.rows);
                }
                self.roster.follow(&membership, &mut self.rows);
                self.members.push(set_at, membership);
                self.apply_rows(machine, (index, term));
                if begins {
                    machine.skip_seqs(self.history_from);
                    // Older software would apply this entry without skipping the numbers. It
                    // refuses the row of features, once that is in an sstable.
                    machine.freeze();
                }
                Ok(Outcome::Changed { index, seq: machine.last_seq() })
            }
            Some(Op::Access(Secret(encoded))) => {
                let entry = AccessEntry::decode(encoded)
                    .map_err(|e| RowError::new(&[USER_ROWS], e.to_string()))?;
                self.uses(features_of(&entry));
                let limit = self.token_limit();
                let rows = &mut self.rows;
                let changed = match entry {
                    AccessEntry::Change(AccessChange::Session(user)) => {
                        return Ok(self.begin_session(machine, (index, term), Some(&user)));
                    }
                    AccessEntry::Change(AccessChange::Alarm { member, on }) => {
                        self.alarms.change(member, on, rows).map_err(Outcome::UsersRefused)
                    }
                    AccessEntry::Change(change) => {
                        self.users.change(index, change, rows).map_err(Outcome::UsersRefused)
                    }
                    AccessEntry::TokenUse(token) => self
                        .users
                        .use_token(index, token, limit, rows)
                        .map_err(Outcome::UsersRefused),
                    AccessEntry::Roster(change) => {
                        self.roster.change(change, rows).map_err(Outcome::RosterRefused)
                    }
                };
                let seq = self.apply_rows(machine, (index, term));
                Ok(changed.err().unwrap_or(Outcome::Changed { index, seq }))
            }
            Some(Op::Floor(asked)) => {
                let last = machine.last_seq();
                // Versions up to `last` may be gone on some nodes before there is a floor, but none
                // is newer than this entry.
                let mut floor = last.next();
                if let Some(old) = self.floor {
                    floor = old.max(self.timeline.whole_before(asked.min(last)));
                    self.timeline.trim(old, floor, machine.oldest_readable_seq(), &mut self.rows);
                }
                self.set_floor(machine, floor);
                // Its rows have one sequence number, that of the first floor.
                machine.apply_txn(index, term, &[], &self.rows);
                self.rows.clear();
                Ok(Outcome::Floor { index, seq: machine.last_seq(), floor })
            }
            // Only a downgrade can bring a member to the rules of a later version.
            Some(Op::NoOp) if batch.rules() & !LOG_FEATURES != 0 => {
                Err(unknown_features(&[FEATURES_ROW], batch.rules()))
            }
            Some(Op::NoOp) if batch.is_creation() => {
                self.uses(FEATURE_REVISIONS | batch.rules());
                if !beachdb_base::planted!(HistoryBeginsLate) {
                    self.need_history(machine);
                }
                if batch.uses_timeline() {
                    self.begin_timeline(machine.last_seq().next());
                }
                // These rows still take a number, so a new cluster is at revision 1.
                machine.apply_txn(index, term, &[], &self.rows);
                self.rows.clear();
                Ok(Outcome::Changed { index, seq: machine.last_seq() })
            }
            Some(Op::NoOp) if batch.rules() != 0 => {
                self.uses(batch.rules());
                Ok(Outcome::Changed { index, seq: self.apply_rows(machine, (index, term)) })
            }
            Some(Op::NoOp) if let Some(mark) = batch.time_mark() => {
                self.begin_timeline(machine.last_seq());
                self.timeline.add_mark(mark, &mut self.rows);
                Ok(Outcome::Changed { index, seq: self.apply_rows(machine, (index, term)) })
            }
            _ => {
                self.note_features(&batch, judged);
                let Applied { first_seq, last_seq } =
                    self.apply_user(machine, (index, term), batch, judged);
                if let Judged::Txn { verdict: Err(refusal), .. } = judged {
                    return Ok(Outcome::TxnRefused(*refusal));
                }
                let failed = judged.failed();
                Ok(Outcome::Written(SessionOutcome { index, first_seq, last_seq, failed }))
            }
        }
    }

    fn begin_timeline(&mut self, last: SequenceNumber) {
        self.uses(FEATURE_TIMELINE);
        self.timeline.begin(last, &mut self.rows);
    }

    fn set_floor(&mut self, machine: &mut Machine, floor: SequenceNumber) {
        if self.floor != Some(floor) {
            self.uses(FEATURE_HISTORY);
            self.floor = Some(floor);
            self.rows.push(number_row(FLOOR_ROW, floor.0));
        }
        machine.keep_history(self.local_floor());
    }

    /// Begins the history under the sequence number of this entry. In a cluster that an earlier
    /// version has created, this happens at the first transaction or lease.
    fn need_history(&mut self, machine: &mut Machine) {
        if self.floor.is_none() {
            let floor = machine.last_seq().next();
            self.set_floor(machine, floor);
        }
    }

    /// Applies an entry about leases. The keys of each lease that ends are deleted under a sequence
    /// number of their own.
    fn apply_leases(
        &mut self,
        machine: &mut Machine,
        (index, term): (LogIndex, Term),
        batch: BatchRef<'_>,
        change: &LeaseChange,
        endings: &[Ending],
    ) -> Outcome {
        self.uses(FEATURE_LEASES);
        self.need_history(machine);
        let seq = SequenceNumber(machine.last_seq().0 + u64::from(!self.numbers_keys_only()));
        let outcome = match change {
            LeaseChange::Grant { id, ttl_ms, owner } => {
                let base = beachdb_base::lease::id_base(&batch);
                self.uses(base.map_or(0, |_| FEATURE_LEASE_IDS));
                let ids = crate::lease::free_ids(base, self.features, index, seq);
                let granted =
                    self.leases.grant((*id, *ttl_ms, owner.as_deref()), ids, &mut self.rows);
                granted.map(|id| Some(Outcome::Granted { id, ttl_ms: *ttl_ms, seq }))
            }
            LeaseChange::Revoke { id, user } => {
                self.leases.owned(*id, user.as_deref()).and(match endings {
                    [] => Err(LeaseRefusal::ForeignKeys(*id)),
                    _ => Ok(None),
                })
            }
            LeaseChange::Clock { now_ms, renewals } => {
                self.leases.advance(*now_ms, &renewals.ids, &mut self.rows);
                Ok(None)
            }
        };
        machine.apply_txn(index, term, &[], &self.rows);
        for ending in endings {
            self.rows.clear();
            self.leases.end(ending, &mut self.rows);
            machine.continue_entry(&ending.keys, &self.rows);
        }
        self.rows.clear();
        self.rows.shrink_to(KEPT_ROWS);
        let changed = Outcome::Changed { index, seq: machine.last_seq() };
        outcome.map_or_else(Outcome::LeaseRefused, |granted| granted.unwrap_or(changed))
    }

    /// Applies a user's batch as it was judged, with the rows that changed.
    fn apply_user(
        &mut self,
        machine: &mut Machine,
        (index, term): (LogIndex, Term),
        batch: BatchRef<'_>,
        judged: &Judged,
    ) -> Applied {
        if batch.len() > 1 && matches!(judged, Judged::Apply | Judged::Tombstones(_)) {
            self.timeline.add_batch(machine.last_seq().next(), batch.len(), &mut self.rows);
        }
        let applied = match judged {
            Judged::Apply => machine.apply(index, term, Some(batch), &self.rows),
            Judged::Tombstones(keys) => {
                machine.apply_with_tombstones(index, term, batch, keys, &self.rows)
            }
            Judged::Failed(_) => machine.apply(index, term, None, &self.rows),
            Judged::Txn { verdict, .. } => {
                self.need_history(machine);
                match verdict {
                    Ok(Decision { plan, attachments }) => {
                        self.leases.change_attachments(attachments, &mut self.rows);
                        let Plan { changes, ranges, .. } = plan;
                        machine.apply_txn_with_ranges(index, term, changes, ranges, &self.rows)
                    }
                    Err(_) => machine.apply_txn(index, term, &[], &self.rows),
                }
            }
            Judged::Duplicate(_) | Judged::Leases(..) | Judged::Misplaced(_) => {
                unreachable!("no user's batch of this region")
            }
        };
        self.rows.clear();
        applied
    }

    /// Skips the sequence numbers that lost entries after `last` may have used, because clients may
    /// have kept some of them.
    fn begin_history(&mut self, history: NewHistory, last: SequenceNumber) {
        self.uses(FEATURE_SEQ_STEP);
        self.history_from = self.with_lead(history).base(last);
        self.rows.push(number_row(HISTORY_ROW, self.history_from.0));
        if history.clock() != 0 {
            self.history_clock = history.clock();
            self.rows.push(number_row(HISTORY_CLOCK_ROW, self.history_clock));
        }
    }

    /// The next history, which keeps this one's lead over the revision clock.
    #[must_use]
    pub fn with_lead(&self, next: NewHistory) -> NewHistory {
        next.after(self.history_from, self.history_clock)
    }

    /// New sessions get ids that no lost entry or earlier cluster has used.
    fn renumber_sessions(&mut self, offset: u64) {
        self.uses(FEATURE_NEW_HISTORY);
        self.sessions.set_offset(offset);
        self.rows.push(number_row(SESSION_OFFSET_ROW, offset));
    }

    fn begin_session(
        &mut self,
        machine: &mut Machine,
        (index, term): (LogIndex, Term),
        owner: Option<&str>,
    ) -> Outcome {
        let shares = (self.features & FEATURE_SESSION_SHARES != 0).then_some(&self.users);
        let evicted = self.sessions.register(index, owner, shares, &mut self.rows);
        let applied = self.apply_rows(machine, (index, term));
        Outcome::Registered { client_id: self.sessions.id_at(index), evicted, applied }
    }

    /// The first batch that needs a feature records it in a row. From then on, members are no
    /// longer checked for the feature.
    fn note_features(&mut self, batch: &BatchRef<'_>, judged: &Judged) {
        if batch.has_conditions() {
            self.uses(FEATURE_CONDITIONS);
        }
        if batch.has_range_deletes() {
            self.uses(FEATURE_RANGE_DELETES);
        }
        if batch.begins_session_shares() {
            self.uses(FEATURE_SESSION_SHARES);
        }
        if batch.begins_many_logins() {
            self.uses(FEATURE_MANY_LOGINS);
        }
        if batch.is_txn() {
            self.uses(FEATURE_TXNS);
            if batch.is_large_txn() {
                // Only etcd's API sends large transactions. Every version that supports them also
                // supports the other two features.
                self.uses(FEATURE_LARGE_TXNS | FEATURE_REVISIONS | FEATURE_RANGE_DELETES);
            }
            if batch.lease_user().is_some() {
                self.uses(RULE_FEATURES);
            }
            if let Judged::Txn { uses_leases: true, .. } = judged {
                self.uses(FEATURE_LEASES);
            }
        }
    }

    fn apply_session_write(
        &mut self,
        machine: &mut Machine,
        (index, term): (LogIndex, Term),
        batch: BatchRef<'_>,
        write: SessionWrite,
        judged: &Judged,
    ) -> Outcome {
        let failed = judged.failed();
        let outcome = match self.sessions.judge(index, write) {
            Verdict::Apply => {
                // The row records the outcome that the machine is about to return.
                let last = machine.last_seq().0;
                let (ops, txn) = match judged {
                    Judged::Apply | Judged::Tombstones(_) => (batch.len() as u64, None),
                    Judged::Txn { verdict: Ok(Decision { plan, .. }), .. } => {
                        (u64::from(plan.has_changes()), Some(Ok(&plan.summary)))
                    }
                    Judged::Txn { verdict: Err(refusal), .. } => (0, Some(Err(*refusal))),
                    _ => (0, None),
                };
                let outcome = SessionOutcome {
                    index,
                    first_seq: SequenceNumber(last + 1),
                    last_seq: SequenceNumber(last + ops),
                    failed,
                };
                if failed.is_none() || !beachdb_base::planted!(FailureForgotten) {
                    self.sessions.written(write, outcome, txn, &mut self.rows);
                }
                self.note_features(&batch, judged);
                let applied = self.apply_user(machine, (index, term), batch, judged);
                assert_eq!(
                    (applied.first_seq, applied.last_seq),
                    (outcome.first_seq, outcome.last_seq),
                    "the sequence numbers of entry {index}"
                );
                return txn
                    .and_then(Result::err)
                    .map_or(Outcome::Written(outcome), Outcome::TxnRefused);
            }
            Verdict::Duplicate => match judged {
                Judged::Duplicate(Some(stored)) => Outcome::Duplicate(stored.outcome),
                Judged::Duplicate(None) => Outcome::UnreadDuplicate,
                _ => unreachable!("a retry is judged by its row"),
            },
            Verdict::Refused(_) if beachdb_base::planted!(EvictedApplied) => {
                let Applied { first_seq, last_seq } = machine.apply(index, term, Some(batch), &[]);
                let outcome = SessionOutcome { index, first_seq, last_seq, failed: None };
                return Outcome::Written(outcome);
            }
            Verdict::Refused(refusal) => Outcome::Refused(write, refusal),
        };
        self.apply_rows(machine, (index, term));
        outcome
    }

    /// Applies an entry without operations of a user. Returns the sequence number of its last row.
    fn apply_rows(
        &mut self,
        machine: &mut Machine,
        (index, term): (LogIndex, Term),
    ) -> SequenceNumber {
        machine.apply(index, term, None, &self.rows);
        self.rows.clear();
        machine.last_seq()
    }

    /// A snapshot with these rows replaced the state.
    pub fn installed(
        &mut self,
        membership: (LogIndex, Membership),
        rows: &[(Vec<u8>, Bytes)],
    ) -> Result<(), RowError> {
        let rows = if beachdb_base::planted!(SessionsNotInstalled) { &[] } else { rows };
        let shortened_to = self.shortened_to;
        let max_sessions = self.sessions.max_sessions();
        // The new sessions can then use the memory of the old ones.
        self.sessions = Sessions::new(max_sessions);
        *self = Self { shortened_to, ..Self::from_rows(max_sessions, rows)? };
        if beachdb_base::planted!(FloorNotInstalled) {
            self.floor = None;
        }
        self.members.reset(membership);
        Ok(())
    }

    /// The membership before the first entry that changes it, for a data directory without a row of
    /// members.
    pub fn bootstrap(&mut self, membership: (LogIndex, Membership)) {
        if self.members.newest().is_none() {
            self.members.reset(membership);
        }
    }

    /// A blank node begins as one of these first members.
    pub fn begin(&mut self, first: Membership) {
        self.members.reset((LogIndex::ZERO, first));
    }

    /// The membership in force at an applied entry, at or above the one last
    /// [released](Self::release_members).
    pub fn members_at(&self, index: LogIndex) -> Option<&(LogIndex, Membership)> {
        self.members.at(index).or_else(|| self.members.oldest())
    }

    /// The last applied membership, and the entry that set it.
    pub fn members(&self) -> Option<&(LogIndex, Membership)> {
        self.members.newest()
    }

    /// Forgets the memberships that only entries below `index` need.
    pub fn release_members(&mut self, index: LogIndex) {
        self.members.release(index);
    }

    /// The figures of the sessions.
    pub fn session_stats(&self) -> SessionStats {
        self.sessions.stats()
    }
}

/// The rows of an imported state that has used these features, and whose history begins at `floor`.
pub fn first_rows(features: u64, floor: SequenceNumber) -> [InternalOp; 2] {
    [number_row(FEATURES_ROW, features), number_row(FLOOR_ROW, floor.0)]
}

fn number_row(name: u8, number: u64) -> InternalOp {
    InternalOp::put(&[name], number.to_be_bytes().to_vec())
}

/// The row of the members before the first entry.
pub fn first_members_row(members: &Membership) -> InternalOp {
    let row = [&LogIndex::ZERO.0.to_be_bytes()[..], &members.encode()].concat();
    InternalOp::put(&[MEMBERS_ROW], row)
}

/// Refuses a feature that this version does not know. The other nodes apply entries that this one
/// could not apply, or would apply differently.
fn decode_features(key: &[u8], value: &[u8]) -> Result<u64, RowError> {
    let bits = decode_number(key, value)?;
    if bits & !LOG_FEATURES != 0 {
        return Err(unknown_features(key, bits));
    }
    Ok(bits)
}

fn unknown_features(key: &[u8], bits: u64) -> RowError {
    let newer = bits & !LOG_FEATURES;
    let problem = format!("features {newer:016x} are in use, but this version does not know them");
    RowError::new(key, problem)
}

fn decode_number(key: &[u8], value: &[u8]) -> Result<u64, RowError> {
    let bytes = <[u8; 8]>::try_from(value)
        .map_err(|_| RowError::new(key, format!("{} bytes, 8 are needed", value.len())))?;
    Ok(u64::from_be_bytes(bytes))
}

fn decode_members(key: &[u8], value: &[u8]) -> Result<(LogIndex, Membership), RowError> {
    let (index, encoded) = split_index(key, value)?;
    Ok((index, Membership::decode(encoded).map_err(|e| RowError::new(key, e.to_string()))?))
}

/// Splits a row's value into the index of the entry that wrote it, and the rest.
pub(crate) fn split_index<'a>(
    key: &[u8],
    value: &'a [u8],
) -> Result<(LogIndex, &'a [u8]), RowError> {
    let Some((index, rest)) = value.split_first_chunk::<8>() else {
        return Err(RowError::new(key, format!("{} bytes, at least 8 are needed", value.len())));
    };
    Ok((LogIndex(u64::from_be_bytes(*index)), rest))
}

/// The name of one of the rows of a kind.
pub(crate) fn row_name(kind: u8, number: u64) -> [u8; 9] {
    let mut name = [kind; 9];
    name[1..].copy_from_slice(&number.to_be_bytes());
    name
}
