//! [`SnapshotFile`]: reads a snapshot of etcd 3.4 to 3.6, or one that BeachDB wrote in this format.
//!
//! Invariant: everything that it returns is within BeachDB's limits. Each error is a message for
//! the operator.

use super::access::StoredAccess;
use super::{AUTH_ENABLED, COMPACTIONS, members, own_logins};
use crate::bolt::{BoltReader, Source};
use crate::messages::{KeyValue, StoredLease};
use beachdb_base::access::AccessChange;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_MEMBERS, MAX_STORED_SEQ, MAX_VALUE_BYTES};
use beachdb_base::{KeyVersion, LeaseId, Membership, SequenceNumber};
use bytes::Bytes;
use prost::Message;
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// bbolt's magic number, and its offset in the file.
const MAGIC: (usize, [u8; 4]) = (16, crate::bolt::MAGIC.to_le_bytes());
/// The length of every database is a multiple of this.
const SECTOR_BYTES: u64 = 512;
/// The jump after a restore, and later revisions, must still fit.
const MAX_REVISION: u64 = MAX_STORED_SEQ / 2;
/// An error shows this many bytes of a key.
const SHOWN_KEY_BYTES: usize = 100;

/// One version of a key in a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredChange {
    /// The key.
    pub key: Bytes,
    /// The revision of the change.
    pub revision: SequenceNumber,
    /// Its place among the changes of this revision.
    pub position: u32,
    /// `None` for a delete.
    pub put: Option<(KeyVersion, Bytes)>,
}

/// A snapshot, or the database in a directory of etcd.
pub struct SnapshotFile<'a, S: ?Sized> {
    bolt: BoltReader<'a, S>,
}

/// Whether a file that begins with these bytes is a database of bbolt.
#[must_use]
pub fn is_snapshot(first_bytes: &[u8]) -> bool {
    first_bytes.get(MAGIC.0..).is_some_and(|rest| rest.starts_with(&MAGIC.1))
}

fn decode<M: Message + Default>(what: &str, value: &[u8]) -> Result<M, String> {
    M::decode(value).map_err(|error| format!("the etcd backup has an invalid {what}: {error}"))
}

/// Reads a revision, its position, and whether it is a delete.
fn parse_revision(key: &[u8]) -> Result<(SequenceNumber, u32, bool), String> {
    let parse = || {
        let (revision, rest) = key.split_first_chunk()?;
        let (position, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        let revision = Some(u64::from_be_bytes(*revision)).filter(|it| *it <= MAX_REVISION)?;
        let position = u64::from_be_bytes(*position).try_into().unwrap_or(u32::MAX);
        matches!(mark, b"" | b"t").then_some((SequenceNumber(revision), position, mark == b"t"))
    };
    parse().ok_or_else(|| "the etcd backup has an invalid revision".to_owned())
}

impl<'a, S: Source + ?Sized> SnapshotFile<'a, S> {
    /// Reads the whole file once, and checks its SHA-256.
    pub fn open(source: &'a S) -> Result<Self, String> {
        let len = source.bytes();
        if len % SECTOR_BYTES != SHA256_OUTPUT_LEN as u64 {
            return Err(
                "the etcd backup is truncated, or it is a copy of etcd's file `db`, which has no \
                        checksum; make a new one with etcdctl snapshot save, or restore such a copy \
                        with --skip-hash-check"
                    .into(),
            );
        }
        let len = len - SHA256_OUTPUT_LEN as u64;
        let mut hash = Context::new(&SHA256);
        let mut buffer = vec![0; len.min(1 << 20) as usize];
        for offset in (0..len).step_by(1 << 20) {
            let part = &mut buffer[..(len - offset).min(1 << 20) as usize];
            source.read_at(offset, part)?;
            hash.update(part);
        }
        let mut stored = [0; SHA256_OUTPUT_LEN];
        source.read_at(len, &mut stored)?;
        if hash.finish().as_ref() != stored {
            return Err(
                "the etcd backup is damaged or truncated: its SHA-256 does not match; make a \
                        new one"
                    .into(),
            );
        }
        Ok(Self { bolt: BoltReader::open(source, len)? })
    }

    /// Ignores the checksum, which etcd's own file `db` lacks.
    pub fn open_unchecked(source: &'a S) -> Result<Self, String> {
        Ok(Self { bolt: BoltReader::open(source, source.bytes())? })
    }

    /// A hash of the keys, leases, and users. It does not depend on the layout of the pages.
    pub fn content_hash(&self) -> Result<u64, String> {
        let mut hash = Context::new(&SHA256);
        for bucket in ["key", "lease", "auth", "authRoles", "authUsers", own_logins::BUCKET] {
            self.bolt.each::<String>(bucket, |key, value| {
                for part in [bucket.as_bytes(), key, value] {
                    hash.update(&(part.len() as u64).to_be_bytes());
                    hash.update(part);
                }
                Ok(())
            })?;
        }
        Ok(u64::from_be_bytes(*hash.finish().as_ref().first_chunk().expect("it has 32 bytes")))
    }

    /// The oldest revision that etcd could still read. It is at least 1.
    pub fn compacted(&self) -> Result<SequenceNumber, String> {
        let mut floor = SequenceNumber(1);
        self.bolt.each::<String>("meta", |name, value| {
            // etcd completes a scheduled compaction when it starts.
            if COMPACTIONS.iter().any(|known| known.as_bytes() == name) {
                floor = floor.max(parse_revision(value)?.0);
            }
            Ok(())
        })?;
        Ok(floor)
    }

    /// Calls `visit` with each version of each key, and returns the revisions whose state is
    /// complete. A version that exceeds a limit is skipped if a later change has replaced it, and
    /// the history then begins there.
    pub fn read_history<E: From<String>>(
        &self,
        mut visit: impl FnMut(StoredChange) -> Result<(), E>,
    ) -> Result<RangeInclusive<SequenceNumber>, E> {
        let mut floor = self.compacted()?;
        let mut last = floor;
        let mut unfit = BTreeMap::new();
        self.bolt.each("key", |filed_under, value| {
            let (revision, position, is_delete) = parse_revision(filed_under)?;
            last = last.max(revision);
            // `etcdutl snapshot restore --bump-revision` leaves a record without a key.
            if value.is_empty() {
                return Ok(());
            }

            let kv: KeyValue = decode("key", value)?;
            if unfit.remove(&kv.key).is_some() {
                floor = floor.max(revision);
            }
            match check_limits(&kv) {
                Ok(()) => return visit(change(kv, revision, position, is_delete)?),
                Err(_) if is_delete => {}
                Err(why) => drop(unfit.insert(kv.key, why)),
            }
            Ok(())
        })?;

        if let Some((key, why)) = unfit.pop_first() {
            let key = quote(&key);
            return Err(
                format!("key {key} {why}; delete it in etcd, and make a new etcd backup").into()
            );
        }
        Ok(floor..=last)
    }

    /// Each lease with its TTL in milliseconds.
    pub fn leases(&self) -> Result<Vec<(LeaseId, u64)>, String> {
        let mut leases = Vec::new();
        self.bolt.each::<String>("lease", |_, value| {
            let StoredLease { id, ttl } = decode("lease", value)?;
            leases.push((LeaseId(id as u64), (ttl.max(1) as u64).saturating_mul(1_000)));
            Ok(())
        })?;
        Ok(leases)
    }

    /// The members of the cluster that has saved it.
    pub fn members(&self) -> Result<Membership, String> {
        // etcd's snapshot may still have an outdated copy of BeachDB's bucket. That copy is only
        // useful if etcdutl has replaced the members with a single one.
        let of_etcd = self.members_in(members::ETCD_BUCKET)?;
        if of_etcd.members().count() > 1 {
            Ok(of_etcd)
        } else {
            self.members_in(members::OWN_BUCKET)
        }
    }

    fn members_in(&self, bucket: &str) -> Result<Membership, String> {
        let mut all = Membership::new();
        self.bolt.each::<String>(bucket, |_, value| {
            if let Some(member) = members::decode(value)
                && all.members().count() < MAX_MEMBERS
            {
                all.insert(member);
            }
            Ok(())
        })?;
        Ok(all)
    }

    /// The changes that create its users and roles.
    pub fn access(&self) -> Result<Vec<AccessChange>, String> {
        let mut access = StoredAccess::default();
        self.bolt.each::<String>("auth", |name, value| {
            access.is_enabled |= name == AUTH_ENABLED.as_bytes() && value == [1];
            // etcd writes this key when it starts, and BeachDB never does.
            access.is_from_etcd |= name == b"authRevision";
            Ok(())
        })?;
        self.bolt
            .each("authRoles", |_, value| decode("role", value).map(|it| access.roles.push(it)))?;
        self.bolt
            .each("authUsers", |_, value| decode("user", value).map(|it| access.users.push(it)))?;
        self.bolt.each(own_logins::BUCKET, |key, value| access.own.take_record(key, value))?;
        access.changes()
    }
}

fn quote(key: &[u8]) -> String {
    let more = if key.len() > SHOWN_KEY_BYTES { "…" } else { "" };
    format!("\"{}{more}\"", key[..key.len().min(SHOWN_KEY_BYTES)].escape_ascii())
}

fn check_limits(KeyValue { key, value, .. }: &KeyValue) -> Result<(), String> {
    if !(1..=MAX_KEY_BYTES).contains(&key.len()) {
        return Err(format!("has {} bytes, but a key has 1 to {MAX_KEY_BYTES}", key.len()));
    }
    if key.starts_with(RESERVED_KEY_PREFIX) {
        return Err("begins with the prefix that BeachDB reserves".into());
    }
    if value.len() > MAX_VALUE_BYTES {
        let bytes = value.len();
        return Err(format!("has a value of {bytes} bytes, but the limit is {MAX_VALUE_BYTES}"));
    }
    Ok(())
}

fn change(
    kv: KeyValue,
    filed_at: SequenceNumber,
    position: u32,
    is_delete: bool,
) -> Result<StoredChange, String> {
    let KeyValue { key, create_revision, mod_revision, version, value, lease } = kv;
    // BeachDB 0.2.0 filed all keys under the snapshot's revision, so a put has its own.
    let revision = if is_delete { filed_at.0 as i64 } else { mod_revision };
    let is_valid = (1..=filed_at.0 as i64).contains(&revision)
        && (is_delete || version >= 1 && (1..=revision).contains(&create_revision));
    if !is_valid {
        return Err(format!("the etcd backup has invalid revisions for key {}", quote(&key)));
    }
    let revision = SequenceNumber(revision as u64);
    let created = SequenceNumber(create_revision as u64);
    let version = KeyVersion {
        version: version as u64,
        created,
        modified: revision,
        lease: LeaseId(lease as u64),
    };
    Ok(StoredChange { key, revision, position, put: (!is_delete).then_some((version, value)) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bolt::BoltWriter;
    use proptest::prelude::*;

    type Entries = Vec<(Vec<u8>, Vec<u8>)>;

    fn seal(mut file: Vec<u8>) -> Vec<u8> {
        file.extend(ring::digest::digest(&SHA256, &file).as_ref());
        file
    }

    /// A database in which each key is put in its own revision, from 2 on. An empty key stands for
    /// an empty record, and the value `deleted` for a delete.
    fn database(entries: &[(Vec<u8>, Vec<u8>)]) -> Vec<u8> {
        let write = |file_bytes| {
            let mut file = BoltWriter::new(file_bytes);
            for ((key, value), revision) in entries.iter().zip(2_i64..) {
                let (key, value) = (key.clone().into(), value.clone().into());
                let kv = KeyValue {
                    key,
                    value,
                    create_revision: 2,
                    mod_revision: revision,
                    version: 1,
                    lease: 0,
                };
                let record = if kv.key.is_empty() { Vec::new() } else { kv.encode_to_vec() };
                let mark: &[u8] = if kv.value == "deleted" { b"t" } else { b"" };
                file.put([&revision.to_be_bytes()[..], b"_", &[0; 8], mark].concat(), record);
            }
            file.end_bucket("key");
            (file.finish(), file.take_output())
        };
        write(write(0).0).1
    }

    fn read(file: &[u8]) -> Result<Entries, String> {
        let snapshot = SnapshotFile::open(file)?;
        let mut entries = Vec::new();
        snapshot.read_history::<String>(|StoredChange { key, put, .. }| {
            entries.push((key.to_vec(), put.map(|(_, value)| value.to_vec()).unwrap_or_default()));
            Ok(())
        })?;
        snapshot.leases().and(snapshot.access()).map(|_| entries)
    }

    #[test]
    fn long_key_is_refused_by_name() {
        let error = read(&seal(database(&[(vec![b'k'; 8_193], vec![])]))).unwrap_err();
        assert!(error.starts_with("key \"kkk") && error.contains("has 8193 bytes"), "{error}");
    }

    #[test]
    fn deleted_long_key_only_shortens_the_history() {
        let long = |value: &str| (vec![b'k'; 8_193], value.into());
        let entries = [long("v"), long("deleted"), (b"k".to_vec(), vec![1])];
        let file = seal(database(&entries));

        assert_eq!(read(&file).unwrap(), entries[2..]);
        let history = SnapshotFile::open(&file[..]).unwrap().read_history::<String>(|_| Ok(()));
        assert_eq!(history, Ok(SequenceNumber(3)..=SequenceNumber(4)));
    }

    #[test]
    fn bumped_revision_counts() {
        let entries = [(b"k".to_vec(), vec![1]), (vec![], vec![])];
        let file = seal(database(&entries));
        assert_eq!(read(&file).unwrap(), entries[..1]);
        let history = SnapshotFile::open(&file[..]).unwrap().read_history::<String>(|_| Ok(()));
        assert_eq!(*history.unwrap().end(), SequenceNumber(3));
    }

    fn entries() -> impl Strategy<Value = Entries> {
        let value = prop_oneof![0..50_usize, 3_000..9_000_usize].prop_map(|len| vec![7; len]);
        prop::collection::vec((prop::collection::vec(b'a'..=b'z', 1..20), value), 0..200)
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 64,
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn written_keys_are_read(entries in entries()) {
            prop_assert_eq!(read(&seal(database(&entries))), Ok(entries));
        }

        #[test]
        fn damage_is_refused(entries in entries(), at: usize, mask in 1..=u8::MAX) {
            let mut file = seal(database(&entries));
            let at = at % file.len();
            prop_assert!(read(&file[..at]).is_err());
            file[at] ^= mask;
            prop_assert!(read(&file).is_err());
        }

        /// The checksum is no protection against a file that was damaged before it was saved.
        #[test]
        fn damaged_pages_add_no_keys(entries in entries(), page: usize, at in 0..48_usize, byte: u8) {
            let mut file = database(&entries);
            let at = page % (file.len() / 4_096) * 4_096 + at;
            file[at] = byte;
            prop_assert!(read(&seal(file)).map_or(true, |found| found.len() <= entries.len()));
        }
    }
}
