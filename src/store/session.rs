//! [`Sessions`]: records the applied writes of each client, so that a retry gets the same reply and
//! is not applied again.
//!
//! A client that gets no reply cannot know whether its write was applied. It must retry, so the log
//! may contain the same write twice. Sessions make the second entry harmless.
//!
//! A client registers once, with a log entry whose index gives its id. It then numbers its writes.
//! For each session, every replica keeps the outcomes that the client may still need. This module
//! decides at apply whether an entry is applied, answered from an outcome, or refused. The decision
//! depends only on the log, so all replicas agree.
//!
//! ```text
//!  sequence:   … 6   7   8 │ 9   10   11   12 │ 13 …
//!                          │ └ outcomes kept ┘│
//!              stale: the  │                  │ new: applied, and its outcome kept, if the
//!              client has  └ acked below        header's window (sequence − acked below)
//!              the reply                        is in bounds
//! ```
//!
//! Gaps in the sequence are pipelined writes that have not arrived yet.
//!
//! Each session and each outcome is stored as one *row*: an internal key in the same engine as the
//! data. `proto-spec/batch.md` has the layouts, in *Rows under the reserved prefix*. The memory has
//! only a bit for each outcome (`Kept`), so the apply step reads the row for a retry.
//!
//! Invariants:
//! - The state in memory is a function of the rows, and the rows change in the same apply as the
//!   data. [`Sessions::take_row`] rebuilds it at open, and after a snapshot is installed. So a
//!   duplicate changes nothing, and *acked below* is the highest value in the session's outcomes.
//!   The outcome with that value is dropped only for a later one with a higher value.
//! - An evicted id never becomes valid again, because ids are log indexes.
//! - A new, restored, or recovered cluster adds a random offset
//!   to the index, because clients may still have the ids of an earlier cluster.
//! - Region n adds (n − 1) · 2^48 to the index. A split copies the sessions, so no two regions may
//!   issue the same id.
//! - There are at most `max_sessions` sessions, each with at most [`MAX_SESSION_WINDOW`] outcomes.
//!   A new session evicts the one whose last use has the lowest log index. A use is the
//!   registration or an applied write, so no two sessions have the same index. Once users have
//!   [shares], only the sessions of some owners are
//!   candidates.
//!
//! Sessions do not expire by time. The operations of a retry are not compared with the original
//! ones: a client that uses a sequence twice gets the outcome of the first write.

use crate::apply::row_name;
use crate::session::kept::Kept;
use crate::session::shares::SessionCounts;
use crate::user::Users;
use beachdb_base::batch::{BatchRef, RESERVED_KEY_PREFIX};
use beachdb_base::conditions::FailedCondition;
use beachdb_base::limits::{MAX_BATCH_CONDITIONS, MAX_SESSION_WINDOW, MAX_SESSIONS};
use beachdb_base::txn::{TxnRefusal, TxnSummary};
use beachdb_base::{InternalOp, LogIndex, RegionId, SequenceNumber};
use beachdb_proto::documents::SessionStats;
use byteorder::{BigEndian, ByteOrder};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

mod kept;
#[cfg(test)]
mod model_tests;
pub mod shares;

/// The byte after [`RESERVED_KEY_PREFIX`] in the keys of sessions and outcomes.
pub const SESSION_ROWS: u8 = b's';
const ROW_VERSION: u8 = 1;
/// The first byte in the row of a session that has an owner.
const OWNED: u8 = 2;
/// The first byte in the row of a session whose id has an offset. Its index and its owner follow.
const WITH_INDEX: u8 = 3;

// The second byte in the row of an outcome.
const KIND_WRITTEN: u8 = 1;
const KIND_CONDITION_FAILED: u8 = 2;
const KIND_TXN: u8 = 3;
const KIND_TXN_REFUSED: u8 = 4;

/// The largest result of a transaction that a session keeps for retries, without its reads. It has
/// a byte for each executed transaction and one to three for each delete.
const MAX_SUMMARY_BYTES: usize = 256;
const SESSION_KEY_BYTES: usize = RESERVED_KEY_PREFIX.len() + 9;
const OUTCOME_KEY_BYTES: usize = SESSION_KEY_BYTES + 8;
const OUTCOME_BYTES: usize = 32;
/// The key of the [condensed](condense) outcomes is that of their session, and one more byte.
const CONDENSED_KEY_BYTES: usize = SESSION_KEY_BYTES + 1;
/// The bits of an id that are a log index.
const INDEX_BITS: u32 = 48;
const INDEX_MASK: u64 = (1 << INDEX_BITS) - 1;

/// The outcome of a session's write, which every retry gets too. If a condition failed, there are
/// no operations, and the first sequence number is one more than the last.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionOutcome {
    /// The entry that was applied.
    pub index: LogIndex,
    /// The sequence number of its first operation.
    pub first_seq: SequenceNumber,
    /// The sequence number of its last operation.
    pub last_seq: SequenceNumber,
    /// The condition that failed, so that nothing was applied.
    pub failed: Option<FailedCondition>,
}

/// What is to be done with a write of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Apply it and call [`Sessions::written`].
    Apply,
    /// It was applied before. [`SessionWrite::outcome_key`] has its outcome.
    Duplicate,
    /// It is not applied.
    Refused(SessionRefusal),
}

/// Why a write of a session is not applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionRefusal {
    /// No such session was ever registered when this entry was applied.
    NeverIssued,
    /// The session does not exist. It may have been evicted.
    Unknown,
    /// The client has acknowledged all outcomes below this sequence.
    Stale {
        /// The client has the replies to all earlier writes.
        acked_below: u64,
    },
}

/// The session of a write, from the header of its batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionWrite {
    /// The session's id.
    pub client_id: u64,
    /// The write's number within the session.
    pub sequence: u64,
    /// The client has the replies to all earlier writes.
    pub acked_below: u64,
}

impl SessionWrite {
    /// Returns `None` if the batch does not belong to a session.
    pub fn of(batch: &BatchRef<'_>) -> Option<Self> {
        let client_id = batch.client_id();
        if client_id == 0 {
            return None;
        }
        Some(Self {
            client_id,
            sequence: batch.client_sequence(),
            acked_below: batch.acked_below(),
        })
    }

    /// The key of the row with the outcome of this write.
    pub fn outcome_key(self) -> Vec<u8> {
        [RESERVED_KEY_PREFIX, &outcome_row(self.client_id, self.sequence)].concat()
    }
}

/// Why rows under the reserved prefix cannot be decoded. They are from a newer version, or have
/// damage that the checksums missed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("internal row {key}: {problem}; open the directory with the version that wrote it")]
#[expect(missing_docs, reason = "the message describes the fields")]
pub struct RowError {
    pub key: String,
    pub problem: String,
}

impl RowError {
    /// An error in the row with this key.
    pub fn new(key: &[u8], problem: impl Into<String>) -> Self {
        Self { key: key.escape_ascii().to_string(), problem: problem.into() }
    }
}

/// The outcome of one write, kept until the client acknowledges the reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredOutcome {
    /// What the write has done.
    pub outcome: SessionOutcome,
    /// The *acked below* in the write's own header.
    acked_below: u64,
    /// The result, if the write was a transaction.
    pub txn: Option<KeptTxn>,
}

impl StoredOutcome {
    /// Decodes the row of the write with this sequence.
    pub fn decode(key: &[u8], sequence: u64, value: &[u8]) -> Result<Self, RowError> {
        let (txn, value) = decode_txn(key, value)?;
        let (outcome, acked_below) = decode_outcome(key, sequence, value)?;
        Ok(Self { outcome, acked_below, txn })
    }
}

/// What is known of the result of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeptTxn {
    /// It was applied now.
    Summary(Arc<TxnSummary>),
    /// What its session keeps for a retry: the encoded summary.
    Encoded(Box<[u8]>),
    /// It was too large to be kept. The transaction has nevertheless been applied.
    TooLarge,
    /// It has changed nothing. A retry is refused as well, whatever the state is by then.
    Refused(TxnRefusal),
}

/// The state of one registered client.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Session {
    /// The user who began it.
    owner: Option<Box<str>>,
    registered: LogIndex,
    kept: Kept,
}

impl Session {
    fn last_used(&self) -> LogIndex {
        self.registered.max(self.kept.last_index())
    }
}

/// The open sessions, with the outcomes that they keep for retries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sessions {
    by_id: BTreeMap<u64, Session>,
    /// Ids by last use.
    by_use: BTreeMap<LogIndex, u64>,
    counts: SessionCounts,
    outcomes: usize,
    max_sessions: usize,
    /// `None` if the cluster has never used regions.
    region: Option<RegionId>,
    /// The difference between a new id and its log index.
    offset: u64,
}

impl Default for Sessions {
    fn default() -> Self {
        Self::new(MAX_SESSIONS)
    }
}

impl Sessions {
    /// Creates an empty table. `max_sessions` must be equal on all replicas, so that they evict the
    /// same sessions.
    pub fn new(max_sessions: usize) -> Self {
        assert!(max_sessions > 0, "at least one session must fit");
        Self {
            by_id: BTreeMap::new(),
            by_use: BTreeMap::new(),
            counts: SessionCounts::default(),
            outcomes: 0,
            max_sessions,
            region: None,
            offset: 0,
        }
    }

    /// Sets the region whose ids are issued from now on.
    pub const fn set_region(&mut self, region: Option<RegionId>) {
        self.region = region;
    }

    /// Sets the offset of the ids that are issued from now on.
    pub fn set_offset(&mut self, offset: u64) {
        if !beachdb_base::planted!(SessionIdsRepeat) {
            self.offset = offset & INDEX_MASK;
        }
    }

    /// The id of a session that begins at `index`.
    pub fn id_at(&self, index: LogIndex) -> u64 {
        let region = self.region.filter(|_| !beachdb_base::planted!(SessionIdReused));
        let region_base = match region {
            Some(region) => (region.0 - 1) << INDEX_BITS,
            None => 0,
        };
        index.0 + self.offset + region_base
    }

    /// The entry of this log that begins a session; 0 if another region has issued the id.
    pub fn begins_at(&self, id: u64) -> LogIndex {
        let number = match self.region {
            None => id,
            Some(region) if id >> INDEX_BITS == region.0 - 1 => id & INDEX_MASK,
            Some(_) => return LogIndex::ZERO,
        };

        // A session from before a restore has a different offset.
        match self.by_id.get(&id) {
            Some(session) => session.registered,
            None => LogIndex(number.saturating_sub(self.offset)),
        }
    }

    /// Drops all outcomes. Only a planted bug calls this.
    pub fn forget_outcomes(&mut self) {
        for Session { kept, .. } in self.by_id.values_mut() {
            kept.sequences().for_each(|sequence| kept.remove(sequence, &mut drop));
        }
        self.outcomes = 0;
    }

    /// Loads a stored row. Rows must arrive in key order, so that a session precedes its outcomes.
    /// Call [`Sessions::check_uses`] after the last row.
    pub fn take_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), RowError> {
        if key.len() == CONDENSED_KEY_BYTES
            && let Some(RowKey { id, .. }) = RowKey::decode(&key[..SESSION_KEY_BYTES])?
            && let Some(condensed) = Kept::decode(value)
            && self.by_id.contains_key(&id)
        {
            self.change_kept(id, |kept| *kept = condensed);
            return Ok(());
        }

        match RowKey::decode(key)? {
            Some(RowKey { id, sequence: None }) => {
                let Some((registered, owner)) = decode_session(id, value) else {
                    return Err(RowError::new(key, "not version 1, 2, or 3 of a session"));
                };
                self.insert(id, registered, owner);
            }
            Some(RowKey { id, sequence: Some(sequence) }) => {
                let StoredOutcome { outcome, acked_below, .. } =
                    StoredOutcome::decode(key, sequence, value)?;

                let Some(session) = self.by_id.get(&id) else {
                    return Err(RowError::new(key, "the outcome of a session without a row"));
                };
                if outcome.index <= session.registered {
                    let problem = format!("written at {}, before the session", outcome.index);
                    return Err(RowError::new(key, problem));
                }
                self.change_kept(id, |kept| kept.add((sequence, acked_below), outcome.index, drop));
            }
            None => {}
        }
        Ok(())
    }

    /// Decides whether the write at log index `index` is new, a duplicate, or refused.
    pub fn judge(&self, index: LogIndex, write: SessionWrite) -> Verdict {
        let SessionWrite { client_id, sequence, .. } = write;

        // Without the session, a retry looks like a new write, so applying it would be unsafe.
        let Some(session) = self.by_id.get(&client_id) else {
            // With an offset, this cluster may have replaced one that has issued the id.
            let never_issued = self.offset == 0 && self.begins_at(client_id) >= index;
            return Verdict::Refused(if never_issued {
                SessionRefusal::NeverIssued
            } else {
                SessionRefusal::Unknown
            });
        };
        let acked_below = session.kept.acked_below();
        if beachdb_base::planted!(RefusesARegisteredSession) && sequence % 40 == 39 {
            return Verdict::Refused(SessionRefusal::Unknown);
        }

        // The client has acknowledged this write, so the entry is a late copy. Its outcome is gone.
        if sequence < acked_below {
            return Verdict::Refused(SessionRefusal::Stale { acked_below });
        }

        // A stored outcome shows that the write was already applied.
        if session.kept.contains(sequence) && !beachdb_base::planted!(DuplicateApplied) {
            return Verdict::Duplicate;
        }
        Verdict::Apply
    }

    /// Keeps the outcome of a write that is applied now, and drops those that its client no longer
    /// needs. The changed rows are appended to `rows`.
    pub fn written(
        &mut self,
        write: SessionWrite,
        outcome: SessionOutcome,
        txn: Option<Result<&TxnSummary, TxnRefusal>>,
        rows: &mut Vec<InternalOp>,
    ) {
        let SessionWrite { client_id: id, sequence, acked_below } = write;

        // The row is written together with the data, so a crash cannot keep only one of them.
        let mut value = encode_outcome(sequence, outcome, acked_below);
        if let Some(result) = txn {
            encode_txn(result, &mut value);
        }
        rows.push(InternalOp::put(&outcome_row(id, sequence), value));

        // The client never retries a write that it has acknowledged, so those outcomes are dropped.
        let mut delete_row = |acked| rows.push(InternalOp::delete(&outcome_row(id, acked)));
        self.change_kept(id, |kept| {
            kept.add((sequence, acked_below), outcome.index, &mut delete_row);
            if beachdb_base::planted!(TrimsOneTooMany) {
                kept.remove(kept.acked_below(), &mut delete_row);
            }
        });
    }

    /// Begins the session whose REGISTER is at `index`, for `owner` if there was a login, and
    /// returns the id of the session that was evicted for it. `shares`: the users, if they have
    /// equal shares of the sessions.
    pub fn register(
        &mut self,
        index: LogIndex,
        owner: Option<&str>,
        shares: Option<&Users>,
        rows: &mut Vec<InternalOp>,
    ) -> Option<u64> {
        let id = self.id_at(index);
        let mut evicted = None;
        if self.by_id.contains_key(&id) {
            // The random offsets of two restores are close together. The row is replaced below.
            self.evict(id, rows);
            evicted = Some(id);
        }

        // Evict one. The choice depends only on the log, so all replicas evict the same session.
        while self.by_id.len() >= self.max_sessions {
            let oldest = self.choose_evicted(owner, shares);
            rows.push(InternalOp::delete(&row_name(SESSION_ROWS, oldest)));
            self.evict(oldest, rows);
            evicted = Some(oldest);
        }

        // The row needs the log index only if an offset hides it in the id.
        let mut value = match owner {
            _ if self.offset != 0 => [&[WITH_INDEX][..], &index.0.to_be_bytes()].concat(),
            None => vec![ROW_VERSION],
            Some(_) => vec![OWNED],
        };
        value.extend(owner.unwrap_or_default().bytes());
        rows.push(InternalOp::put(&row_name(SESSION_ROWS, id), value));
        self.insert(id, index, owner.map(Box::from));
        debug_assert!(self.by_id.len() <= self.max_sessions);
        evicted
    }

    /// Forgets a session, and deletes the rows of its outcomes.
    fn evict(&mut self, id: u64, rows: &mut Vec<InternalOp>) {
        let session = self.by_id.remove(&id).expect("the caller has found it");
        self.by_use.remove(&session.last_used());
        self.counts.remove(session.owner.as_deref());
        self.outcomes -= session.kept.len();

        let outcomes = session.kept.sequences();
        rows.extend(outcomes.map(|s| InternalOp::delete(&outcome_row(id, s))));
    }

    /// Chooses the session to evict for a new session of `owner`.
    fn choose_evicted(&self, owner: Option<&str>, shares: Option<&Users>) -> u64 {
        // With shares, only some owners may lose a session. Without them, any owner may.
        let exists = |name: &str| shares.is_some_and(|users| users.get(name).is_some());
        let losers = shares.map(|_| self.counts.losers(owner, exists));
        let may_lose = |id: &&u64| match &losers {
            Some(losers) => losers.contains(&self.owner(**id)),
            None => true,
        };

        // The first candidate is the least recently used one.
        let mut candidates = self.by_use.values().filter(may_lose);
        let wrong = beachdb_base::planted!(EvictsTheWrongSession);
        let chosen = if wrong { candidates.next_back() } else { candidates.next() };
        *chosen.expect("each loser has a session")
    }

    /// Whether several owners have sessions, and the table is at least half full.
    pub fn are_contested(&self) -> bool {
        self.counts.owners() > 1 && 2 * self.by_id.len() >= self.max_sessions
    }

    /// The user who owns this session, if it exists and has an owner.
    pub fn owner(&self, id: u64) -> Option<&str> {
        self.by_id.get(&id)?.owner.as_deref()
    }

    /// The limit on the number of sessions.
    pub const fn max_sessions(&self) -> usize {
        self.max_sessions
    }

    /// The figures for STATS.
    pub fn stats(&self) -> SessionStats {
        SessionStats {
            open: self.by_id.len() as u64,
            max: self.max_sessions as u64,
            outcomes: self.outcomes as u64,
        }
    }

    /// Refuses the rows if two sessions name the same entry as their last use. An entry belongs to
    /// one session.
    pub fn check_uses(&mut self) -> Result<(), RowError> {
        self.by_use = self.by_id.iter().map(|(id, session)| (session.last_used(), *id)).collect();

        // If two sessions have the same index, one has overwritten the other in `by_use`.
        for (id, session) in &self.by_id {
            if self.by_use.get(&session.last_used()) != Some(id) {
                let problem =
                    format!("entry {} is the last use of two sessions", session.last_used());
                return Err(RowError::new(&row_name(SESSION_ROWS, *id), problem));
            }
        }
        Ok(())
    }

    fn insert(&mut self, id: u64, registered: LogIndex, owner: Option<Box<str>>) {
        self.counts.add(owner.as_deref());
        self.by_id.insert(id, Session { owner, registered, kept: Kept::default() });
        self.by_use.insert(registered, id);
    }

    /// Changes the outcomes of a session. A new outcome counts as a use of the session.
    fn change_kept(&mut self, id: u64, change: impl FnOnce(&mut Kept)) {
        let session = self.by_id.get_mut(&id).expect("the caller has looked");
        self.by_use.remove(&session.last_used());
        self.outcomes -= session.kept.len();

        change(&mut session.kept);
        self.by_use.insert(session.last_used(), id);
        self.outcomes += session.kept.len();
    }
}

/// Adds the next row of a snapshot to `rows`. The outcomes of a session become one row, which only
/// [`Sessions::take_row`] reads. An invalid row stays as it is, and is refused there.
pub fn condense(rows: &mut Vec<(Vec<u8>, Bytes)>, (key, value): (Vec<u8>, Bytes)) {
    let Ok(Some(RowKey { sequence: Some(sequence), .. })) = RowKey::decode(&key) else {
        return rows.push((key, value));
    };
    let Ok(stored) = StoredOutcome::decode(&key, sequence, &value) else {
        return rows.push((key, value));
    };

    let name = [&key[..SESSION_KEY_BYTES], &[0]].concat();
    let earlier = rows.pop_if(|(last, _)| *last == name);
    let mut kept = earlier.and_then(|(_, value)| Kept::decode(&value)).unwrap_or_default();
    kept.add((sequence, stored.acked_below), stored.outcome.index, drop);
    rows.push((name, kept.encode().into()));
}

/// The entry that registered the session `id`, and its owner.
fn decode_session(id: u64, value: &[u8]) -> Option<(LogIndex, Option<Box<str>>)> {
    let (index, name) = match value.split_first()? {
        (&ROW_VERSION, name @ []) | (&OWNED, name @ [_, ..]) => (id & INDEX_MASK, name),
        (&WITH_INDEX, rest) => {
            let (index, name) = rest.split_first_chunk()?;
            (u64::from_be_bytes(*index), name)
        }
        _ => return None,
    };

    let name = std::str::from_utf8(name).ok()?;
    let owner = if name.is_empty() { None } else { Some(name.into()) };
    Some((LogIndex(index), owner))
}

/// The key of a session's row or, with a sequence, of an outcome's row.
struct RowKey {
    id: u64,
    sequence: Option<u64>,
}

impl RowKey {
    /// `None` when it is not a row of sessions.
    fn decode(key: &[u8]) -> Result<Option<Self>, RowError> {
        let Some(rest) = key.strip_prefix(RESERVED_KEY_PREFIX) else {
            return Err(RowError::new(key, "it is not under the reserved prefix"));
        };
        if rest.first() != Some(&SESSION_ROWS) {
            return Ok(None);
        }

        let sequence = match key.len() {
            SESSION_KEY_BYTES => None,
            OUTCOME_KEY_BYTES => Some(BigEndian::read_u64(&key[SESSION_KEY_BYTES..])),
            other => {
                return Err(RowError::new(key, format!("a session's key has {other} bytes")));
            }
        };
        Ok(Some(Self { id: BigEndian::read_u64(&rest[1..9]), sequence }))
    }
}

fn outcome_row(id: u64, sequence: u64) -> [u8; 17] {
    let mut name = [SESSION_ROWS; 17];
    name[1..9].copy_from_slice(&id.to_be_bytes());
    name[9..].copy_from_slice(&sequence.to_be_bytes());
    name
}

/// Encodes the fields that all outcomes have. `acked_below` is stored as its distance from
/// `sequence`.
fn encode_outcome(sequence: u64, outcome: SessionOutcome, acked_below: u64) -> Vec<u8> {
    let mut value = vec![0; OUTCOME_BYTES];
    let failed = outcome.failed;
    value[0] = ROW_VERSION;
    value[1] = if failed.is_some() { KIND_CONDITION_FAILED } else { KIND_WRITTEN };
    BigEndian::write_u16(&mut value[2..4], (sequence - acked_below) as u16);
    BigEndian::write_u64(&mut value[8..16], outcome.index.0);

    // A failed write has no first sequence number, so that field holds the key's current one.
    let first_or_present = match failed {
        Some(FailedCondition { condition, present }) => {
            BigEndian::write_u32(&mut value[4..8], condition);
            present.unwrap_or(SequenceNumber::ZERO)
        }
        None => outcome.first_seq,
    };
    BigEndian::write_u64(&mut value[16..24], first_or_present.0);
    BigEndian::write_u64(&mut value[24..32], outcome.last_seq.0);
    value
}

/// Appends the result of a transaction to the encoded outcome in `value`, and sets the row's kind.
fn encode_txn(result: Result<&TxnSummary, TxnRefusal>, value: &mut Vec<u8>) {
    debug_assert_eq!(value.len(), OUTCOME_BYTES);

    let summary = match result {
        Ok(summary) => summary,
        Err(refusal) => {
            value[1] = KIND_TXN_REFUSED;
            return refusal.encode(value);
        }
    };

    value[1] = KIND_TXN;
    summary.encode(value);

    // Even without its summary, the row prevents a retry from being applied.
    if value.len() > OUTCOME_BYTES + MAX_SUMMARY_BYTES {
        value.truncate(OUTCOME_BYTES);
    }
}

/// Splits a row's value into the result of its transaction, if any, and the bytes that all outcomes
/// have.
fn decode_txn<'a>(key: &[u8], value: &'a [u8]) -> Result<(Option<KeptTxn>, &'a [u8]), RowError> {
    let Some((outcome, summary)) = value.split_at_checked(OUTCOME_BYTES) else {
        return Ok((None, value));
    };

    if outcome[..2] == [ROW_VERSION, KIND_TXN_REFUSED] {
        let refusal = TxnRefusal::decode(summary)
            .ok_or_else(|| RowError::new(key, "not the refusal of a transaction"))?;
        return Ok((Some(KeptTxn::Refused(refusal)), outcome));
    }
    if outcome[..2] != [ROW_VERSION, KIND_TXN] {
        return Ok((None, value));
    }

    if summary.is_empty() {
        return Ok((Some(KeptTxn::TooLarge), outcome));
    }
    if TxnSummary::decode(summary).is_none() {
        return Err(RowError::new(key, "not the result of a transaction"));
    }
    Ok((Some(KeptTxn::Encoded(summary.into())), outcome))
}

/// Decodes the fields that all outcomes have. Returns the outcome and its *acked below*.
fn decode_outcome(
    key: &[u8],
    sequence: u64,
    value: &[u8],
) -> Result<(SessionOutcome, u64), RowError> {
    let kinds = [KIND_WRITTEN, KIND_CONDITION_FAILED, KIND_TXN, KIND_TXN_REFUSED]
        .map(|kind| [ROW_VERSION, kind]);
    if value.len() != OUTCOME_BYTES || !kinds.iter().any(|kind| value[..2] == *kind) {
        return Err(RowError::new(key, "not version 1 of an outcome"));
    }

    let window = u64::from(BigEndian::read_u16(&value[2..4]));
    let condition = BigEndian::read_u32(&value[4..8]);
    let word = |at| BigEndian::read_u64(&value[at..at + 8]);
    let index = LogIndex(word(8));
    let first_or_present = SequenceNumber(word(16));
    let last_seq = SequenceNumber(word(24));

    let outcome = if value[1] != KIND_CONDITION_FAILED {
        SessionOutcome { index, first_seq: first_or_present, last_seq, failed: None }
    } else {
        let present = match first_or_present {
            SequenceNumber::ZERO => None,
            seq => Some(seq),
        };
        let Some(first_seq) = last_seq.0.checked_add(1).map(SequenceNumber) else {
            return Err(RowError::new(key, "a last sequence number of 2^64 - 1"));
        };
        let failed = Some(FailedCondition { condition, present });
        SessionOutcome { index, first_seq, last_seq, failed }
    };

    // Refuse values that no valid write can have produced.
    let is_valid_condition = if outcome.failed.is_some() {
        (condition as usize) < MAX_BATCH_CONDITIONS
    } else {
        condition == 0
    };
    match sequence.checked_sub(window) {
        Some(acked_below) if is_valid_condition && window < u64::from(MAX_SESSION_WINDOW) => {
            Ok((outcome, acked_below))
        }
        _ => Err(RowError::new(key, format!("window {window} of sequence {sequence}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn txn_results_are_kept_encoded_and_up_to_a_limit() {
        let mut sessions = Sessions::new(1);
        let mut rows = Vec::new();
        sessions.register(LogIndex(1), None, None, &mut rows);
        // The number of transactions, one transaction, and the deletes have a byte each.
        for (sequence, deletes) in [(1, MAX_SUMMARY_BYTES - 2), (2, MAX_SUMMARY_BYTES - 1)] {
            let write = SessionWrite { client_id: 1, sequence, acked_below: 1 };
            let summary = TxnSummary { succeeded: vec![true], deleted: vec![1; deletes] };
            let seq = SequenceNumber(sequence);
            let index = LogIndex(1 + sequence);
            let outcome = SessionOutcome { index, first_seq: seq, last_seq: seq, failed: None };
            sessions.written(write, outcome, Some(Ok(&summary)), &mut rows);
            let row = rows.last().unwrap();
            match StoredOutcome::decode(row.key(), sequence, row.value().unwrap()).unwrap().txn {
                Some(KeptTxn::Encoded(bytes)) if sequence == 1 => {
                    assert_eq!(bytes.len(), MAX_SUMMARY_BYTES);
                    assert_eq!(TxnSummary::decode(&bytes), Some(summary));
                }
                kept => assert_eq!((sequence, kept), (2, Some(KeptTxn::TooLarge))),
            }
        }
    }

    #[test]
    fn missing_session_is_never_issued_only_without_an_offset() {
        let cases = [
            (0, 9, SessionRefusal::Unknown),
            (0, 10, SessionRefusal::NeverIssued),
            (0, 900, SessionRefusal::NeverIssued),
            (700, 900, SessionRefusal::Unknown),
        ];
        for (offset, client_id, reason) in cases {
            let mut sessions = Sessions::new(4);
            sessions.set_offset(offset);
            let write = SessionWrite { client_id, sequence: 1, acked_below: 1 };
            let verdict = sessions.judge(LogIndex(10), write);
            assert_eq!(verdict, Verdict::Refused(reason), "id {client_id}, offset {offset}");
        }
    }

    /// The check of a session's owner relies on this entry.
    /// Guarantee: B14
    #[test]
    fn session_keeps_its_entry_across_restores() {
        let (mut sessions, mut rows) = (Sessions::new(4), Vec::new());
        for (offset, index, owner) in [(0, 5, None), (900, 6, Some("ann")), (700, 7, None)] {
            sessions.set_offset(offset);
            sessions.register(LogIndex(index), owner, None, &mut rows);
        }
        assert_eq!([5, 906, 707, 708].map(|id| sessions.begins_at(id).0), [5, 6, 7, 8]);

        let mut reread = Sessions::new(4);
        reread.set_offset(700);
        for row in &rows {
            reread.take_row(row.key(), row.value().unwrap()).unwrap();
        }
        assert_eq!(reread, sessions);
    }
}
