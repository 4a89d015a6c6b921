//! Maintenance.Snapshot: the keys and leases of one revision, and the users, as a file from which
//! `etcdctl snapshot restore` creates an etcd. [`file`](mod@file) reads such files.
//!
//! The file is a [bbolt database](crate::bolt), followed by its SHA-256. It has the buckets of
//! [`access`], [`members`], and [`own_logins`], and these:
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | a revision, and the key's position among all keys | a `KeyValue` |
//! | `lease` | the id | the id and the TTL |
//! | `meta` | the two names of the last compaction | its revision |
//!
//! etcd builds its index from the keys of the bucket `key`, so each record is filed under its own
//! revision. The file is compacted at its last revision, so a restored cluster begins there. A
//! watch may start there too, so the bucket ends with the [`tombstones`] of that revision.

mod access;
mod download;
pub(crate) mod file;
mod key_bucket;
mod members;
mod own_logins;
mod pinned;
pub(crate) mod restored_wal;
mod run;
mod spilled;
#[cfg(test)]
mod tests;
mod tombstones;

use crate::ask::Ask;
use crate::bolt::BoltWriter;
use crate::call::{Call, MemoryReservation};
use crate::messages::{MemberListRequest, StoredLease};
use crate::{Code, NodeView, Status, lease, login, outage, watch};
use access::StoredAccess;
use beachdb_base::SequenceNumber;
use download::Download;
use key_bucket::KeyBucket;
use pinned::PinnedKeys;
use prost::Message;
use run::SortKey;
use std::collections::BTreeMap;
use std::rc::Rc;
use tombstones::Tombstones;

/// The most memory for sorting records.
const MAX_SORT_BYTES: usize = 64 << 20;
/// The memory that is left for the pages of a scan and the unsent pages of the file.
const TRANSIT_BYTES: usize = 4 << 20;
const REVISION_KEY_BYTES: usize = 17;
/// The TTL of a lease that has expired or was revoked since the snapshot's revision. Its keys
/// expire soon after a restore.
const ENDED_TTL_S: i64 = 1;
/// The approximate memory of one lease in [`OtherBuckets::leases`].
const LEASE_BYTES: usize = 32;
/// The keys of the last compaction in the bucket `meta`.
const COMPACTIONS: [&str; 2] = ["finishedCompactRev", "scheduledCompactRev"];
const AUTH_ENABLED: &str = "authEnabled";

/// The contents of all buckets except `key`.
struct OtherBuckets {
    revision: SequenceNumber,
    /// The TTL of each lease.
    leases: BTreeMap<u64, i64>,
    access: StoredAccess,
    members: BTreeMap<Vec<u8>, Vec<u8>>,
    held: MemoryReservation,
}

pub(crate) async fn stream(call: &Call) -> Result<(), Status> {
    // Only an admin may list the users, and only an admin sees all leases.
    crate::users::describe(call).await?;
    if call.view().has_other_regions {
        let message = "the keys are split into regions, and an etcd backup would contain only those \
            of region 1; use beachctl checkpoint or beachctl backup, which save all regions";
        return Err(Status::own(Code::FailedPrecondition, message));
    }
    if call.view().has_leader {
        // If the node drops the pin, the history keeps the revision until the next Compact.
        watch::history_floor(call, Rc::default()).await?;
    }

    // Until the plan shows what the download needs, it reserves the most that it may use.
    let share = call.view().max_held_bytes / 2;
    let planning = call.reserve(share).await;
    outage::try_to_catch_up(call).await;
    let (keys, mut tombstones) = pin(call).await?;
    let revision = keys.revision();
    let mut others = OtherBuckets::read(call, revision).await?;

    // Very many leases must not leave so little memory that the runs are tiny.
    let unused =
        share.saturating_sub(TRANSIT_BYTES + others.memory_bytes() + tombstones.memory_bytes());
    let sort_bytes = unused.max(share / 4).min(MAX_SORT_BYTES);

    // The file begins with its length, so a first pass only counts the pages.
    let note_lease = |id| {
        if id != 0 {
            others.add_lease(id, ENDED_TTL_S);
        }
    };
    let bucket = KeyBucket::plan(call, keys, tombstones, sort_bytes, note_lease).await?;
    drop(planning);
    let mut counter = BoltWriter::counter();
    bucket.write(&mut counter, None).await?;
    others.write(&mut counter, None).await;
    let file_bytes = counter.finish();

    let by = login::user_name(call).unwrap_or_else(|| "no login".into());
    log::info!("etcd: download begins revision={revision} bytes={file_bytes} by={by:?}");
    call.audit("snapshot", Ok(revision));

    let mut file = BoltWriter::new(file_bytes);
    let mut download = Download::new(call, revision, file_bytes);
    bucket.write(&mut file, Some(&mut download)).await?;
    drop(bucket);
    others.write(&mut file, Some(&mut download)).await;
    download.finish(file).await
}

/// Pins the present revision, and reads its deletes.
async fn pin(call: &Call) -> Result<(PinnedKeys<'_>, Tombstones), Status> {
    let mut keys = PinnedKeys::new(call).await?;
    loop {
        let revision = keys.revision();
        match Tombstones::read(call, revision).await {
            Ok(tombstones) => return Ok((keys, tombstones)),
            Err(status) if status.is_overload() => call.sleep().await,
            // A write and a Compact have come in between.
            Err(status) if status == Status::COMPACTED && call.view().last_seq > revision => {
                keys = PinnedKeys::new(call).await?;
            }
            Err(_) if is_before_history(call, revision) => {
                return Ok((keys, Tombstones::none(call)));
            }
            Err(status) if status == Status::COMPACTED => {
                drop(keys);
                add_empty_revision(call, revision).await?;
                keys = PinnedKeys::new(call).await?;
            }
            Err(Status { code, message }) => {
                let why = format!("the changes of revision {revision} cannot be read ({message})");
                return Err(not_saved(code, &why));
            }
        }
    }
}

/// Whether the history begins after this revision, as after a restore. No watch can resume there.
fn is_before_history(call: &Call, revision: SequenceNumber) -> bool {
    // A floor is above the last revision only when the history has just begun.
    let NodeView { floor, last_seq, .. } = call.view();
    floor.is_none_or(|floor| floor > last_seq) || revision <= call.shared().history_from
}

/// Commits an empty revision, because this node has dropped the changes of the last one. A snapshot
/// of the dropped revision would hide its deletes from watchers. The new revision must be real:
/// otherwise a restore that replays the later changes would skip the write that takes its number.
async fn add_empty_revision(call: &Call, dropped: SequenceNumber) -> Result<(), Status> {
    let explain = |status: Status| {
        let is_closed = status == Status::NO_LEADER && call.view().has_leader;
        let why = if is_closed { "it forwards no writes" } else { &status.message };
        let why = format!(
            "this node has dropped the changes of revision {dropped} to free space, and cannot \
             add a revision ({why})"
        );
        not_saved(status.code, &why)
    };
    call.ask(Ask::EmptyRevision).await.map_err(explain)?;
    log::info!("etcd: added an empty revision after a dropped one dropped={dropped}");
    call.catch_up().await.map_err(explain)
}

fn not_saved(code: Code, why: &str) -> Status {
    let advice = "save the etcd backup at another member, or use beachctl backup --stale";
    Status::own(code, format!("no etcd backup was saved, because {why}; {advice}"))
}

fn revision_key((revision, position): SortKey) -> [u8; REVISION_KEY_BYTES] {
    let mut key = [b'_'; REVISION_KEY_BYTES];
    key[..8].copy_from_slice(&revision.0.to_be_bytes());
    key[9..].copy_from_slice(&u64::from(position).to_be_bytes());
    key
}

impl OtherBuckets {
    async fn read(call: &Call, revision: SequenceNumber) -> Result<Self, Status> {
        let access = StoredAccess::of_cluster(call).await?;
        let held = call.hold(access.bytes());
        let list = crate::members::list(call, MemberListRequest::default()).await?;
        let members = list.members.into_iter().map(members::encode).collect();
        let mut buckets = Self { revision, leases: BTreeMap::new(), access, members, held };
        for lease in lease::all(call).await?.leases {
            buckets.add_lease(lease.id.0, lease.ttl_ms.div_ceil(1_000) as i64);
        }
        Ok(buckets)
    }

    fn memory_bytes(&self) -> usize {
        self.access.bytes() + self.leases.len() * LEASE_BYTES
    }

    fn add_lease(&mut self, id: u64, ttl_s: i64) {
        self.leases.entry(id).or_insert_with(|| {
            self.held.add(LEASE_BYTES);
            ttl_s
        });
    }

    async fn write(&self, file: &mut BoltWriter, mut download: Option<&mut Download<'_>>) {
        self.write_access(file);
        self.members.iter().for_each(|(id, member)| file.put(id, member));
        file.end_bucket(members::OWN_BUCKET);

        for (&id, &ttl) in &self.leases {
            file.put(id.to_be_bytes(), StoredLease { id: id as i64, ttl }.encode_to_vec());
            if let Some(download) = &mut download {
                download.send_batch(file).await;
            }
        }
        file.end_bucket("lease");

        for name in COMPACTIONS {
            file.put(name, revision_key((self.revision, 0)));
        }
        file.end_bucket("meta");
    }

    fn write_access(&self, file: &mut BoltWriter) {
        let StoredAccess { is_enabled, roles, users, own, .. } = &self.access;
        file.put(AUTH_ENABLED, [u8::from(*is_enabled)]);
        file.end_bucket("auth");
        roles.iter().for_each(|role| file.put(&role.name, role.encode_to_vec()));
        file.end_bucket("authRoles");
        users.iter().for_each(|user| file.put(&user.name, user.encode_to_vec()));
        file.end_bucket("authUsers");
        own.records().for_each(|(key, value)| file.put(key, value));
        file.end_bucket(own_logins::BUCKET);
    }
}
