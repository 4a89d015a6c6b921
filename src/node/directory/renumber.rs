//! Gives new sequence numbers to the keys that the uncommitted end of a recovered log has put.
//!
//! The lost majority may have replaced these entries, and used their numbers for other writes:
//!
//! ```text
//!  lost majority   … committed │ k = acknowledged, number 7
//!  chosen log      … committed │ k = replaced, number 7 │ MEMBERSHIP │ k again, a new number
//! ```
//!
//! Otherwise, a client that has read number 7 could swap a value that it has never seen, and two
//! holders of a lock could have the same fencing number. The old entries must keep their numbers,
//! because they may be acknowledged, and the conditions of later ones depend on them.
//!
//! A [`DryRun`] shows what these entries do. If one of them is a split, the child's recovery
//! renumbers the [`MovedKeys`].

use crate::identity::LOG_DIR;
use crate::replica::disk::moved_keys::{MovedKey, MovedKeys};
use beachdb_base::batch::{BatchError, BatchRef, WriteBatch};
use beachdb_base::conditions::Expect;
use beachdb_base::region::{KeyRange, KeysChange};
use beachdb_base::txn::{self, Txn, TxnOp};
use beachdb_base::{LogIndex, Membership, RegionId, ReplicaId, SequenceNumber};
use beachdb_engine::checkpoint::ENGINE_DIR;
use beachdb_env::Env;
use beachdb_raft_log::LogImage;
use beachdb_store::apply::dry_run::{DryRun, DryRunError, PutKind};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

/// The entries that the lost majority may have replaced.
#[derive(Clone, Copy)]
pub(super) struct UncommittedTail {
    committed: LogIndex,
    /// The last entry of the old cluster. Any later ones are from an earlier recovery.
    last: LogIndex,
}

/// What a recovery writes to renumber the keys of a tail.
#[derive(Default)]
pub(super) struct Renumbering {
    /// The entries that put the keys again.
    pub puts: Vec<WriteBatch>,
    /// The keys that each split in the tail gives to its child.
    pub children: Vec<(RegionId, MovedKeys)>,
}

impl UncommittedTail {
    /// The tail of a log with these `memberships`, if it has one. `me` is the recovered replica.
    pub fn find(
        memberships: &[(LogIndex, Membership)],
        committed: LogIndex,
        mut last: LogIndex,
        me: ReplicaId,
    ) -> Option<Self> {
        // Exclude the entries of earlier runs. Each run made a new incarnation the only member.
        // That incarnation differs from `me` if IDENTITY was lost after the run.
        for [(_, old), (at, new)] in memberships.array_windows().rev() {
            let is_recovered =
                |it: ReplicaId| it == me || (it.node == me.node && old.replica(it).is_none());
            if !new.members().all(|member| is_recovered(member.replica)) {
                break;
            }
            last = at.prev();
        }

        // Only another voter can replace an entry.
        let in_force = memberships.iter().rposition(|(at, _)| *at <= committed).unwrap_or(0);
        let mut voters = memberships[in_force..].iter().flat_map(|(_, members)| members.voters());
        let is_replaceable = committed < last && voters.any(|voter| voter.node != me.node);
        if !is_replaceable || beachdb_base::planted!(RecoveryKeepsNumbers) {
            return None;
        }
        Some(Self { committed, last })
    }

    /// Builds the puts that renumber the tail's keys, and lists the keys that its splits move.
    /// Changes nothing in `dir`. Blocks.
    pub fn renumber(
        self,
        env: &Env,
        dir: &Path,
        max_sessions: usize,
    ) -> Result<Renumbering, DryRunError> {
        // 1. Replay the committed entries. Each of their numbers has only one meaning.
        let mut replay = DryRun::open(env, dir.join(ENGINE_DIR), max_sessions)?;
        let log = LogImage::read_after(env, &dir.join(LOG_DIR), replay.machine().applied().0)?;
        let mut log = log.into_iter().peekable();
        while let Some(entry) = log.next_if(|entry| entry.index <= self.committed) {
            replay.apply(&entry, |_, _| {})?;
        }
        let committed_seq = replay.machine().last_seq();

        // 2. Replay the tail. Before each split, read the keys that it moves. Read the remaining
        //    keys after the last entry.
        let mut last_puts = BTreeMap::new();
        let mut children = Vec::new();
        while let Some(entry) = log.next_if(|entry| entry.index <= self.last) {
            if let Ok(batch) = BatchRef::parse(&entry.payload)
                && let Some(KeysChange::Split(split)) = batch.keys()
            {
                let child = split.birth.child;
                let mut keys = Vec::new();
                for (stored, _) in read_existing(&replay, &last_puts, &child.range)? {
                    let txn::Entry { modified: seq, key, value, .. } = stored;
                    keys.push(MovedKey { seq, key: key.into(), value: value.into() });
                }
                children.push((child.id, MovedKeys { split: (entry.index, entry.term), keys }));
            }
            replay.apply(&entry, |key, kind| _ = last_puts.insert(key.to_vec(), kind))?;
        }
        let mut existing = read_existing(&replay, &last_puts, &KeyRange::default())?;

        // 3. Put them again in the order of their creation, because the oldest key holds a lock.
        existing.sort_by_key(|(stored, _)| stored.created);
        let mut puts = VecDeque::new();
        for (stored, kind) in &existing {
            for put in put_again(stored, *kind, committed_seq)? {
                puts.push_back((&stored.key[..], put));
            }
        }

        // 4. Skip the entries that an interrupted run has written. If a run of an older version
        //    has finished, also skip the keys that clients have written since.
        let mut rewritten = BTreeSet::new();
        for entry in log {
            if puts.front().is_some_and(|(_, put)| put.as_bytes() == entry.payload) {
                puts.pop_front();
                replay.apply(&entry, |_, _| {})?;
            } else {
                replay.apply(&entry, |key, _| _ = rewritten.insert(key.to_vec()))?;
            }
        }
        puts.retain(|(key, _)| !rewritten.contains(*key));
        Ok(Renumbering { puts: puts.into_iter().map(|(_, put)| put).collect(), children })
    }
}

/// Reads those keys of `last_puts` that are in `range` and still exist.
fn read_existing(
    replay: &DryRun,
    last_puts: &BTreeMap<Vec<u8>, PutKind>,
    range: &KeyRange,
) -> Result<Vec<(txn::Entry, PutKind)>, DryRunError> {
    let mut existing = Vec::new();
    for (key, kind) in last_puts.iter().filter(|(key, _)| range.contains(key)) {
        if let Some((version, value)) =
            replay.machine().get_versioned(key, None, usize::MAX)?.wait()?
        {
            existing.push((txn::Entry::new(key.clone().into(), version, value), *kind));
        }
    }
    Ok(existing)
}

/// A plain put that applies only if the key still has the number `seq`.
pub(super) fn put_if_unchanged(
    key: &[u8],
    seq: SequenceNumber,
    value: &[u8],
) -> Result<WriteBatch, BatchError> {
    let mut put = WriteBatch::new();
    put.require(key, Expect::Seq(seq))?;
    put.put(key, value)?;
    Ok(put)
}

fn put_again(
    stored: &txn::Entry,
    kind: PutKind,
    committed_seq: SequenceNumber,
) -> Result<Vec<WriteBatch>, BatchError> {
    let mut entries = Vec::new();

    // A plain put gives the key a new creation number, but removes its lease.
    if stored.created > committed_seq {
        entries.push(put_if_unchanged(&stored.key, stored.modified, &stored.value)?);
    }

    // An update keeps that number, and sets the lease. A plain key gets no update, because a split
    // refuses to move the keys of transactions.
    if kind == PutKind::Txn {
        let update =
            TxnOp::Update { key: stored.key.to_vec(), value: None, lease: Some(stored.lease) };
        entries.push(WriteBatch::txn(&Txn { then_ops: vec![update], ..Txn::default() })?);
    }
    Ok(entries)
}
