//! [`import`]: builds new sstables from the keys of another database.
//!
//! ```text
//!  the source's keys ─▶ BulkLoad ─▶ each key with a lease gets its attachment ─▶ rows ─▶ merge
//! ```
//!
//! Invariant: each lease of a key exists, and counts exactly its attachments. A lease that the
//! source lacks has ended, so it gets [`ENDED_TTL_MS`].

use super::new_cluster::only;
use super::restore_plan::{RestoreError, RestoreOptions, RestorePlan};
use super::rewind::check_in_history;
use super::target::Target;
use beachdb_base::access::{AccessChange, AccessEntry};
use beachdb_base::limits::{MAX_LEASE_KEY_BYTES, MAX_LEASE_KEYS, MAX_LEASE_TTL_MS};
use beachdb_base::{InternalOp, KeyVersion, LeaseId, LogIndex, Membership, SequenceNumber, Term};
use beachdb_engine::{BulkLoad, EngineOptions};
use beachdb_env::Env;
use beachdb_store::apply::{first_members_row, first_rows};
use beachdb_store::features::{FEATURE_HISTORY, FEATURE_LARGE_TXNS, FEATURE_LEASES};
use beachdb_store::features::{FEATURE_RANGE_DELETES, FEATURE_REVISIONS, FEATURE_TXNS};
use beachdb_store::lease::Leases;
use beachdb_store::user::{Users, features_of};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// The TTL of a lease that no longer exists, but that a restored key still has.
const ENDED_TTL_MS: u64 = 10_000;
/// The features of a cluster that etcd's clients have used.
const IMPORT_FEATURES: u64 = FEATURE_TXNS
    | FEATURE_LARGE_TXNS
    | FEATURE_RANGE_DELETES
    | FEATURE_HISTORY
    | FEATURE_LEASES
    | FEATURE_REVISIONS;

/// The state of another database, apart from its keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ImportedState {
    /// Its last revision; at least 1.
    pub last_seq: SequenceNumber,
    /// The oldest revision that can be read; from 1 to `last_seq`.
    pub floor: SequenceNumber,
    /// Each lease with its TTL in milliseconds.
    pub leases: Vec<(LeaseId, u64)>,
    /// The changes that create its users and roles.
    pub access: Vec<AccessChange>,
}

impl ImportedState {
    /// Checks its users, roles, and leases against BeachDB's limits, as [`import`] does.
    pub fn check(&self) -> Result<(), String> {
        user_rows(&self.access).and(grant_all(&self.leases)).map(drop)
    }
}

/// Applies the changes. Returns the next free index, the features of the cluster, and the rows.
fn user_rows(access: &[AccessChange]) -> Result<(LogIndex, u64, Vec<InternalOp>), String> {
    // The index of a user's entry is the user's id, so each change gets one.
    let mut index = LogIndex(1);
    let mut features = IMPORT_FEATURES;
    let mut users = Users::default();
    let mut rows = Vec::new();
    for change in access {
        let refused = |why: &dyn ToString| format!("cannot {change}: {}", why.to_string());
        // Only the decoder checks the limits.
        AccessChange::decode(&change.encode()).map_err(|error| refused(&error))?;
        features |= features_of(&AccessEntry::Change(change.clone()));
        users.change(index, change.clone(), &mut rows).map_err(|refusal| refused(&refusal))?;
        index = index.next();
    }
    Ok((index, features, rows))
}

/// Creates a data directory from another database. `fill` adds the versions of its keys, except
/// those after `options.at`. Blocks. After an error, nothing is left.
pub fn import(
    env: &Env,
    plan: &RestorePlan,
    options: &RestoreOptions,
    fill: impl FnOnce(&mut BulkLoad) -> Result<ImportedState, RestoreError>,
) -> Result<(), RestoreError> {
    let refuse = |why: String| RestoreError::of_source(&plan.from, why);
    if options.at_unix_ms.is_some() {
        return Err(refuse("it has no recorded times, so --at needs a revision".into()));
    }

    Target::begin(env, plan)?.complete(|target| {
        target.clear_regions()?;
        let mut load =
            BulkLoad::new(Arc::clone(&env.disk), EngineOptions::new(target.engine_dir()));
        let ImportedState { last_seq, floor, leases: granted, access } = fill(&mut load)?;
        options.at.map_or(Ok(()), |at| check_in_history(at, floor..=last_seq)).map_err(refuse)?;

        let (index, features, mut rows) = user_rows(&access).map_err(refuse)?;
        let leases = grant_all(&granted).map_err(refuse)?;
        // A watch from the floor needs the state before it.
        let (floor, oldest_readable) =
            if options.keeps_revision { (floor, floor.prev()) } else { (last_seq, last_seq) };
        rows.extend(first_rows(features, floor));
        add_leases(&mut load, &plan.from, leases, last_seq)?;
        add_rows(&mut load, rows, last_seq)?;
        let state = load.finish((index, Term(1)), last_seq, oldest_readable)?;
        target.finish(&state, (LogIndex::ZERO, only(target.member())), options).map(drop)
    })
}

/// Adds the members of the other database to an [`import`] that ends at `last_seq`. The first entry
/// of the new cluster replaces them, but its node asks them whether they are rivals.
pub fn import_members(
    load: &mut BulkLoad,
    members: &Membership,
    last_seq: SequenceNumber,
) -> Result<(), RestoreError> {
    if members.is_empty() {
        return Ok(());
    }
    add_rows(load, [first_members_row(members)], last_seq)
}

fn grant_all(granted: &[(LeaseId, u64)]) -> Result<Leases, String> {
    let mut leases = Leases::default();
    for &(id, ttl_ms) in granted {
        grant(&mut leases, id, ttl_ms.clamp(1, MAX_LEASE_TTL_MS))?;
    }
    Ok(leases)
}

fn grant(leases: &mut Leases, id: LeaseId, ttl_ms: u64) -> Result<(), String> {
    let granted = leases.grant((id, ttl_ms, None), std::iter::empty(), &mut Vec::new());
    granted.map(drop).map_err(|refusal| refusal.to_string())
}

/// Adds the rows of the leases, and an attachment for each key that has a lease.
pub(super) fn add_leases(
    load: &mut BulkLoad,
    from: &Path,
    mut leases: Leases,
    seq: SequenceNumber,
) -> Result<(), RestoreError> {
    let refuse = |why: String| RestoreError::of_source(from, why);
    load.each_key(|load, key, KeyVersion { lease, .. }| {
        if lease == LeaseId::ZERO {
            return Ok(());
        }
        if leases.get(lease).is_none() {
            grant(&mut leases, lease, ENDED_TTL_MS).map_err(refuse)?;
        }
        let attachment = leases.attach(lease, key).ok_or_else(|| {
            refuse(format!(
                "lease {:x} has more than {MAX_LEASE_KEYS} keys, or more than \
                 {MAX_LEASE_KEY_BYTES} bytes of keys; revoke it, and make a new etcd backup",
                lease.0
            ))
        })?;
        add_rows(load, [attachment], seq)
    })?;
    leases.rows().try_for_each(|row| add_rows(load, [row], seq))
}

/// Adds the last change of each row.
fn add_rows(
    load: &mut BulkLoad,
    rows: impl AsRef<[InternalOp]>,
    seq: SequenceNumber,
) -> Result<(), RestoreError> {
    let last: BTreeMap<_, _> = rows.as_ref().iter().map(|row| (row.key(), row.value())).collect();
    let mut puts = last.into_iter().filter_map(|(key, value)| Some((key, value?)));
    Ok(puts.try_for_each(|(key, value)| load.put(key, seq, value))?)
}
