//! The readers of the files that `beachd restore` accepts.

use beachdb_archive::backup::{BackupWriter, Origin};
use beachdb_archive::piece::{PieceHead, PieceReader, PieceWriter};
use beachdb_base::archive::{LogState, Position, put_entry};
use beachdb_base::backup::{LiveKey, PART_BYTES, RegionHead};
use beachdb_base::limits::MAX_KEY_BYTES;
use beachdb_base::region::KeyRange;
use beachdb_base::{ClusterUid, LogIndex, Membership, RegionId, SequenceNumber, Term};
use beachdb_etcd::SnapshotFile;
use beachdb_node::BackupFile;

/// The smallest page size of bbolt, which keeps the seeds short.
const PAGE_BYTES: usize = 512;

/// The input is tried as a backup, as a piece, and as the replies from which they are made.
pub fn backup_file(data: &[u8]) {
    drop(BackupFile::open(data).and_then(|mut backup| backup.verify()));
    if let Ok(mut piece) = PieceReader::open(data) {
        while let Ok(Some(entry)) = piece.next_entry() {
            assert!((piece.head().first..=piece.head().end.index).contains(&entry.index));
        }
    }
    drop(LogState::decode(data));
    if let Some(key) = LiveKey::take(&mut &*data) {
        let mut encoded = Vec::new();
        key.encode(&mut encoded);
        assert!(data.starts_with(&encoded), "a key has one spelling");
    }

    let Some(head) = RegionHead::decode(data) else { return };
    assert_eq!(head.encode(), data, "a head has one spelling");
    if head.bytes > PART_BYTES as u64 {
        return;
    }
    let Some(file) = sealed_backup(&head) else { return };
    let mut backup = BackupFile::open(&file[..]).expect("it was written");
    assert_eq!(backup.sections()[0].head, head);
    assert!(matches!(backup.verify(), Ok(0) | Err(_)), "zeros are no sstable");
}

fn sealed_backup(head: &RegionHead) -> Option<Vec<u8>> {
    let mut writer = BackupWriter::new(Vec::new()).unwrap();
    writer
        .begin_region(head, Origin { uid: ClusterUid(7), unix_ms: 1, ..Origin::default() }, true)
        .unwrap();
    if head.bytes > 0 {
        writer.add(&vec![0; head.bytes as usize]).unwrap();
    }
    writer.finish().ok()
}

fn sealed_piece() -> Vec<u8> {
    let end = Position { index: LogIndex(9), ..Position::default() };
    let mut writer = PieceWriter::new(Vec::new(), PieceHead { first: LogIndex(8), end }).unwrap();
    let mut page = Vec::new();
    [b"one", b"two"].iter().for_each(|payload| put_entry(&mut page, Term(2), *payload));
    writer.add(&page).unwrap();
    writer.finish().unwrap()
}

/// A head and a whole file for each description of a snapshot, and a piece.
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
        [head.encode(), sealed_backup(&head).unwrap()]
    });
    seeds.chain([sealed_piece()]).collect()
}

/// The input is a database of bbolt. It gets a correct SHA-256.
pub fn etcd_snapshot(data: &[u8]) {
    let mut file = data.to_vec();
    file.resize(data.len().next_multiple_of(PAGE_BYTES), 0);
    file.extend(ring::digest::digest(&ring::digest::SHA256, &file).as_ref());
    let Ok(snapshot) = SnapshotFile::open(&file[..]) else { return };
    let mut newest = SequenceNumber::ZERO;
    let history = snapshot.read_history::<String>(|change| {
        assert!((1..=MAX_KEY_BYTES).contains(&change.key.len()));
        assert!(change.put.is_none_or(|(version, _)| version.created <= version.modified));
        newest = newest.max(change.revision);
        Ok(())
    });
    assert!(history.ok().is_none_or(|history| newest <= *history.end()));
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
    assert_eq!(*snapshot.read_history::<String>(|_| Ok(())).unwrap().end(), SequenceNumber(3));
    assert_eq!((snapshot.leases().unwrap().len(), snapshot.access().unwrap().len()), (1, 4));
    vec![seed[..len].to_vec()]
}
