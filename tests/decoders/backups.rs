//! The readers of the two files that `beachd restore` accepts.

use beachdb_base::backup::{self, BackupWriter, PIECE_BYTES, RegionHead};
use beachdb_base::limits::MAX_KEY_BYTES;
use beachdb_base::region::KeyRange;
use beachdb_base::{LogIndex, Membership, RegionId, SequenceNumber};
use beachdb_env::sim::SimDisk;
use beachdb_env::{Disk, OpenMode};
use beachdb_etcd::SnapshotFile;
use beachdb_node::BackupFile;
use std::path::Path;

/// The smallest page size of bbolt, which keeps the seeds short.
const PAGE_BYTES: usize = 512;

/// The input is tried as a file, and as the head of a region in a file with correct checksums.
pub fn backup_file(data: &[u8]) {
    drop(backup::read_sections(data));
    let Some(head) = RegionHead::decode(data) else { return };
    assert_eq!(head.encode(), data, "a head has one spelling");
    if head.bytes > PIECE_BYTES as u64 {
        return;
    }
    let Some(file) = sealed_backup(head.clone()) else { return };
    let disk = SimDisk::new(1);
    let path = Path::new("/backup");
    disk.write_file(path, &file);
    let backup =
        BackupFile::open(disk.open(path, OpenMode::Read).unwrap()).expect("it was written");
    assert_eq!(Vec::from_iter(backup.regions()), [&head]);
    assert!(matches!(backup.verify(), Ok(0) | Err(_)), "zeros are no sstable");
}

fn sealed_backup(head: RegionHead) -> Option<Vec<u8>> {
    let mut writer = BackupWriter::new(Vec::new()).unwrap();
    let piece = vec![0; head.piece_len(0)];
    writer.begin_region(head).unwrap();
    if !piece.is_empty() {
        writer.add_piece(&piece).unwrap();
    }
    writer.finish().ok()
}

/// A head and a whole file for each description of a snapshot.
pub fn backup_seeds(descriptions: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let seeds = descriptions.into_iter().flat_map(|description| {
        let body = beachdb_engine::snapshot::SnapshotBody::decode(&description);
        let head = RegionHead {
            region: RegionId::FIRST,
            range: KeyRange { start: Vec::new(), end: Vec::new() },
            cluster_id: "beach".into(),
            last_seq: SequenceNumber(9),
            bytes: body.map_or(0, |body| body.stream_bytes()).min(2_000),
            members: (LogIndex::ZERO, Membership::new()),
            description,
        };
        [head.encode(), sealed_backup(head).unwrap()]
    });
    seeds.collect()
}

/// The input is a database of bbolt. It gets a correct SHA-256.
pub fn etcd_snapshot(data: &[u8]) {
    let mut file = data.to_vec();
    file.resize(data.len().next_multiple_of(PAGE_BYTES), 0);
    file.extend(ring::digest::digest(&ring::digest::SHA256, &file).as_ref());
    let Ok(snapshot) = SnapshotFile::open(&file[..]) else { return };
    let mut newest = SequenceNumber::ZERO;
    let last = snapshot.each_change::<String>(|change| {
        assert!((1..=MAX_KEY_BYTES).contains(&change.key.len()));
        assert!(change.put.is_none_or(|(version, _)| version.created <= version.modified));
        newest = newest.max(change.revision);
        Ok(())
    });
    assert!(last.ok().is_none_or(|last| newest <= last));
    drop(snapshot.leases().and(snapshot.access()));
}

/// A leaf page with these flags, keys, and values.
fn leaf(number: u64, flags: u32, pairs: &[(&[u8], Vec<u8>)]) -> Vec<u8> {
    let mut page = [&number.to_le_bytes()[..], &[2, 0, pairs.len() as u8, 0], &[0; 4]].concat();
    let mut data = Vec::new();
    for (n, (key, value)) in pairs.iter().enumerate() {
        let start = 16 * (pairs.len() - n) + data.len();
        let sizes = [start, key.len(), value.len()].map(|size| size as u32);
        page.extend([flags].into_iter().chain(sizes).flat_map(u32::to_le_bytes));
        data.extend(key.iter().chain(value));
    }
    [page, data].concat()
}

/// A database with a branch, a leaf, and inline buckets.
pub fn etcd_snapshot_seeds() -> Vec<Vec<u8>> {
    let meta = |number: u64| {
        let mut body = [0xED0C_DAED, 2, PAGE_BYTES as u32, 0].map(u32::to_le_bytes).concat();
        body.extend([2, 0, 0, 5, number].map(u64::to_le_bytes).concat());
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        let checksum = body.iter().fold(0xcbf2_9ce4_8422_2325, step);
        [&number.to_le_bytes()[..], &[4, 0, 0, 0, 0, 0, 0, 0], &body, &checksum.to_le_bytes()]
            .concat()
    };
    let revision = |number: u64| [&number.to_be_bytes()[..], b"_", &[0; 8]].concat();
    let inline =
        |key: &[u8], value: &[u8]| [vec![0; 16], leaf(0, 0, &[(key, value.to_vec())])].concat();
    let buckets = [
        (&b"authRoles"[..], inline(b"r", b"\x0a\x01r\x12\x05\x08\x02\x12\x01k")),
        (b"authUsers", inline(b"u", b"\x0a\x01u\x1a\x01r")),
        (b"key", [3, 0].map(u64::to_le_bytes).concat()),
        (b"lease", inline(&7_u64.to_be_bytes(), b"\x08\x07\x10\x3c")),
        (b"meta", inline(b"finishedCompactRev", &revision(2))),
    ];
    let branch = [[3, 1 | 1 << 16, 16, 4].map(u64::to_le_bytes).concat(), revision(2)].concat();
    let (put, delete) = (revision(2), [revision(3), vec![b't']].concat());
    let changes = [
        (&put[..], b"\x0a\x01k\x10\x02\x18\x02\x20\x01\x2a\x01v\x30\x07".to_vec()),
        (&delete, b"\x0a\x01k".to_vec()),
    ];
    let pages = [meta(0), meta(1), leaf(2, 1, &buckets), branch, leaf(4, 0, &changes)];
    let pad = |page: Vec<u8>| [&page[..], &vec![0; PAGE_BYTES - page.len()]].concat();
    let mut seed = pages.map(pad).concat();

    // A seed that the reader refuses would test nothing.
    let len = seed.len();
    seed.extend(ring::digest::digest(&ring::digest::SHA256, &seed).as_ref());
    let snapshot = SnapshotFile::open(&seed[..]).unwrap();
    assert_eq!(snapshot.each_change::<String>(|_| Ok(())), Ok(SequenceNumber(3)));
    assert_eq!((snapshot.leases().unwrap().len(), snapshot.access().unwrap().len()), (1, 4));
    vec![seed[..len].to_vec()]
}
