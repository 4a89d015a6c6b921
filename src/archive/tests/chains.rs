//! Which files a restore uses, and what it refuses.

use super::*;
use crate::chain::{self, Route};
use beachdb_base::timeline::{Moment, TimeMark};
use beachdb_env::Disk;

/// A base at entry 1, and the pieces 2 to 3, 4 to 5, and 6 to 7, a second apart.
fn three_pieces() -> Cluster {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    (0..3).for_each(|_| drop(cluster.archive_writes(&process, 2)));
    cluster
}

fn revision(number: u64) -> Moment {
    Moment::Revision(SequenceNumber(number))
}

#[test]
fn names_have_one_spelling_and_sort_by_their_last_entry() {
    let names = [piece(9, 9), piece(10, 10), piece(2, 10), base(10), piece(2, 100)];
    assert!(names.is_sorted());
    for name in names {
        assert_eq!(FileName::parse(&name.to_string()), Some(name));
    }
    let padded = ["5-0.piece", "5-6.piece", "5-7.piece", "5-01.piece", "5.backup.gpg"];
    for text in padded.map(|text| format!("{}{text}", "0".repeat(19))) {
        assert_eq!(FileName::parse(&text), None, "{text}");
    }
    assert_eq!(FileName::parse("5.backup"), None);
}

/// Guarantee: B19
#[test]
fn every_changed_byte_of_a_piece_ends_the_chain() {
    let cluster = three_pieces();
    let path = cluster.folder().path(piece(4, 5));
    for offset in 0..cluster.disk.read_file(&path).unwrap().len() as u64 {
        cluster.disk.flip(&path, offset, 4);
        let mut archive = cluster.archive();
        let chain = archive.newest_chain().unwrap();
        assert!(chain.end.index == LogIndex(3) && archive.has_gap_after(&chain), "{offset}");
        let why = archive.route_to(revision(6)).unwrap_err().to_string();
        assert!(why.contains("revision 3") && why.contains("5-2.piece"), "{why}");
        cluster.disk.flip(&path, offset, 4);
    }
}

#[test]
fn renamed_piece_fills_no_gap() {
    let cluster = three_pieces();
    let [from, to] = [piece(6, 7), piece(4, 5)].map(|name| cluster.folder().path(name));
    cluster.disk.write_file(to, &cluster.disk.read_file(from).unwrap());
    assert_eq!(cluster.chains(), [(1, 3)]);
}

#[test]
fn equal_overlap_is_accepted_and_replaces_a_damaged_piece() {
    let mut cluster = Cluster::new();
    let (one, other) = (cluster.follow(), cluster.follow());
    for process in [&one, &other, &one, &other] {
        cluster.archive_writes(process, 2);
    }
    assert_eq!(cluster.files(), [base(1), piece(2, 3), piece(2, 5), piece(4, 7), piece(6, 9)]);
    assert_eq!(cluster.chains(), [(1, 9)]);

    cluster.disk.flip(cluster.folder().path(piece(4, 7)), 70, 1);
    let mut archive = cluster.archive();
    assert_eq!(archive.newest_chain().unwrap().end.index, LogIndex(9));
    assert_eq!(archive.damage().count(), 1);
}

#[test]
fn different_overlap_is_refused() {
    let mut cluster = Cluster::new();
    let (one, other) = (cluster.follow(), cluster.follow());
    cluster.archive_writes(&one, 2);
    cluster.nodes.values_mut().for_each(|node| node.log.truncate(2));
    cluster.archive_writes(&other, 2);
    let why = cluster.archive().newest_chain().unwrap_err().to_string();
    assert!(why.contains("differ at entry 3"), "{why}");
}

/// Guarantee: B19
#[test]
fn piece_of_another_history_continues_no_chain() {
    let (own, mut other) = (three_pieces(), Cluster::new());
    other.nodes.values_mut().for_each(|node| node.log[0].0 = b"other".to_vec());
    let process = other.follow();
    (0..3).for_each(|_| drop(other.archive_writes(&process, 2)));

    let path = own.folder().path(piece(6, 7));
    own.disk.write_file(&path, &other.disk.read_file(&path).unwrap());
    let why = own.archive().newest_chain().unwrap_err().to_string();
    assert!(why.contains("different histories"), "{why}");
}

#[test]
fn route_uses_the_last_base_before_the_moment() {
    let mut cluster = three_pieces();
    let mark = TimeMark { seq: 7, unix_ms: cluster.clock.wall_ms().unwrap() };
    cluster.commit(&WriteBatch::time_mark(mark), 0);
    cluster.skip_hours(24);
    let process = cluster.follow();
    cluster.archive_writes(&process, 2);

    let route = |cluster: &Cluster, moment| match cluster.archive().route_to(moment).unwrap() {
        Route::Replay(chain, choice) => (chain.base.position.index.0, Some(choice.seq.0)),
        Route::History(chain) => (chain.base.position.index.0, None),
    };
    assert_eq!(route(&cluster, revision(4)), (1, Some(4)));
    assert_eq!(route(&cluster, revision(8)), (8, Some(8)));
    assert_eq!(route(&cluster, Moment::Time(ORIGIN.unix_ms + HOUR_MS)), (1, Some(7)));
    assert!(cluster.archive().route_to(revision(10)).is_err());

    // Only the history in a later base can have a moment in a gap.
    cluster.disk.remove(&cluster.folder().path(piece(4, 5))).unwrap();
    assert_eq!(route(&cluster, revision(4)), (8, None));
    assert_eq!(route(&cluster, Moment::Time(ORIGIN.unix_ms + HOUR_MS)), (8, None));
}

#[test]
fn pieces_date_the_changes_without_a_logged_time() {
    let cluster = three_pieces();
    for (ms, expected) in [(1_999, 1), (2_000, 3), (3_500, 5), (60_000, 7)] {
        let route = cluster.archive().route_to(Moment::Time(ORIGIN.unix_ms + ms)).unwrap();
        assert!(matches!(&route, Route::Replay(_, it) if it.seq.0 == expected), "{ms}: {route:?}");
    }
}

#[test]
fn folder_is_found_under_any_name() {
    let cluster = three_pieces();
    let disk: Arc<dyn Disk> = Arc::new(cluster.disk.clone());
    let uids = |dir: &str| {
        Vec::from_iter(chain::folders(&disk, dir.as_ref()).iter().map(|folder| folder.uid()))
    };
    assert_eq!(uids("archive"), [ORIGIN.uid]);
    disk.rename(cluster.folder().dir(), "archive/monday".as_ref()).unwrap();
    assert_eq!(uids("archive/monday"), [ORIGIN.uid]);
}
