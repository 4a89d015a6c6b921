//! Maintenance.Snapshot: the keys and leases of one revision, and the users, as a file from which
//! `etcdctl snapshot restore` creates an etcd. [`file`](mod@file) reads such files.
//!
//! The file is a [bbolt database](crate::bolt), followed by its SHA-256. It has the buckets of
//! [`access`], [`members`], and [`own_logins`], and these:
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | a revision, and a position within it | a `KeyValue` |
//! | `lease` | the id | the id and the TTL |
//! | `meta` | the two names of the last compaction | its revision |
//!
//! etcd builds its index from the keys of the bucket `key`, so each record is filed under its own
//! revision. The file lacks the deletes of its revision, so a watch must not start there. The
//! compaction is therefore at the next revision, at which a restored cluster begins.

mod access;
mod by_revision;
pub(crate) mod file;
mod members;
mod own_logins;
pub(crate) mod restored_wal;

use crate::bolt::BoltWriter;
use crate::call::{Call, MemoryReservation};
use crate::messages::{MemberListRequest, SnapshotResponse, StoredLease};
use crate::range::key_value;
use crate::{Code, Status, lease, outage, watch};
use access::StoredAccess;
use beachdb_base::SequenceNumber;
use beachdb_base::txn::Entry;
use by_revision::ByRevision;
use bytes::Bytes;
use prost::Message;
use ring::digest::{Context, SHA256};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The maximum number of the file's bytes in one response.
const BLOB_BYTES: usize = 32 << 10;
/// The TTL of a lease that has expired or was revoked since the snapshot's revision. Its keys
/// expire soon after a restore.
const ENDED_TTL_S: i64 = 1;
/// The approximate memory of one lease in [`Snapshot::leases`].
const LEASE_BYTES: usize = 32;
/// The keys of the last compaction in the bucket `meta`.
const COMPACTIONS: [&str; 2] = ["finishedCompactRev", "scheduledCompactRev"];
const AUTH_ENABLED: &str = "authEnabled";

struct Snapshot<'a> {
    call: &'a Call,
    revision: SequenceNumber,
    /// The TTL of each lease.
    leases: BTreeMap<u64, i64>,
    access: StoredAccess,
    members: BTreeMap<Vec<u8>, Vec<u8>>,
    held: MemoryReservation,
}

/// The client's copy of the file.
struct Download {
    remaining_bytes: u64,
    hash: Context,
}

pub(crate) async fn stream(call: &Call) -> Result<(), Status> {
    // Only an admin may list the users, and only an admin sees all leases.
    crate::users::describe(call).await?;
    if call.view().has_other_regions {
        let message = "the keys are split into regions, and a snapshot would contain only those \
            of region 1; use beachctl checkpoint or beachctl backup, which save all regions";
        return Err(Status::own(Code::FailedPrecondition, message));
    }
    if call.view().has_leader {
        // Without a history, a write would drop this revision during the download.
        watch::history_floor(call, Rc::default()).await?;
    }
    outage::try_to_catch_up(call).await;
    let revision = call.last_seq(true).await?;
    let access = StoredAccess::of_cluster(call).await?;
    let held = call.hold(access.bytes());
    let list = crate::members::list(call, MemberListRequest::default()).await?;
    let members = list.members.into_iter().map(members::encode).collect();
    let mut snapshot = Snapshot { call, revision, leases: BTreeMap::new(), access, members, held };
    for lease in lease::all(call).await?.leases {
        snapshot.add_lease(lease.id.0, lease.ttl_ms.div_ceil(1_000) as i64);
    }
    // The file begins with its length, so a first pass only counts the bytes.
    let file_bytes = snapshot.write(None).await?;
    let mut download = Download { remaining_bytes: file_bytes, hash: Context::new(&SHA256) };
    if snapshot.write(Some(&mut download)).await? != file_bytes {
        return Err(Status::own(Code::Internal, "two reads of one revision differ"));
    }
    let blob = Bytes::copy_from_slice(download.hash.finish().as_ref());
    call.send(&SnapshotResponse { header: call.header(revision), remaining_bytes: 0, blob });
    Ok(())
}

fn revision_key(revision: SequenceNumber, position: u64) -> Vec<u8> {
    [&revision.0.to_be_bytes()[..], b"_", &position.to_be_bytes()].concat()
}

impl Snapshot<'_> {
    fn add_lease(&mut self, id: u64, ttl_s: i64) {
        self.leases.entry(id).or_insert_with(|| {
            self.held.add(LEASE_BYTES);
            ttl_s
        });
    }

    /// Writes the database and returns its length. Without a download, the bytes are discarded.
    async fn write(&mut self, mut download: Option<&mut Download>) -> Result<u64, Status> {
        let mut file = BoltWriter::new(download.as_ref().map_or(0, |to| to.remaining_bytes));
        self.write_access(&mut file);
        self.members.iter().for_each(|(id, member)| file.put(id.clone(), member.clone()));
        file.end_bucket(members::OWN_BUCKET);
        let mut keys = ByRevision::new(self.call, self.revision);
        let (mut revision, mut position) = (SequenceNumber::ZERO, 0);
        while let Some(entries) = keys.next_page().await? {
            // The writer may keep the last value, so the page is counted until it is sent.
            let _page = self.call.hold(entries.iter().map(Entry::reply_bytes).sum());
            for entry in entries {
                if entry.lease.0 != 0 {
                    self.add_lease(entry.lease.0, ENDED_TTL_S);
                }
                position = if entry.modified == revision { position + 1 } else { 0 };
                revision = entry.modified;
                file.put(revision_key(revision, position), key_value(entry).encode_to_vec());
            }
            self.send(&mut file, download.as_deref_mut()).await;
        }
        // etcdutl takes the file's revision from the last record, and itself writes an empty one.
        if revision < self.revision {
            file.put(revision_key(self.revision, 0), Vec::new());
        }
        file.end_bucket("key");
        for (&id, &ttl) in &self.leases {
            file.put(id.to_be_bytes().into(), StoredLease { id: id as i64, ttl }.encode_to_vec());
        }
        file.end_bucket("lease");
        for name in COMPACTIONS {
            file.put(name.into(), revision_key(self.revision.next(), 0));
        }
        file.end_bucket("meta");
        let file_bytes = file.finish();
        self.send(&mut file, download).await;
        Ok(file_bytes)
    }

    fn write_access(&self, file: &mut BoltWriter) {
        let StoredAccess { is_enabled, roles, users, own, .. } = &self.access;
        file.put(AUTH_ENABLED.into(), vec![u8::from(*is_enabled)]);
        file.end_bucket("auth");
        roles.iter().for_each(|role| file.put(role.name.clone().into(), role.encode_to_vec()));
        file.end_bucket("authRoles");
        users.iter().for_each(|user| file.put(user.name.clone().into(), user.encode_to_vec()));
        file.end_bucket("authUsers");
        own.records().for_each(|(key, value)| file.put(key, value));
        file.end_bucket(own_logins::BUCKET);
    }

    async fn send(&self, file: &mut BoltWriter, download: Option<&mut Download>) {
        let mut output = Bytes::from(file.take_output());
        let Some(Download { remaining_bytes, hash }) = download else { return };
        let _output = self.call.hold(output.len());
        while !output.is_empty() {
            let blob = output.split_to(output.len().min(BLOB_BYTES));
            hash.update(&blob);
            *remaining_bytes = remaining_bytes.saturating_sub(blob.len() as u64);
            let header = self.call.header(self.revision);
            let remaining_bytes = *remaining_bytes;
            self.call.send(&SnapshotResponse { header, remaining_bytes, blob });
            self.call.room().await;
        }
    }
}
