//! Which files an archiver writes and removes, and what it reports.

use super::*;
use beachdb_base::lease::{LeaseChange, Renewals};
use beachdb_env::Disk;
use beachdb_env::sim::CrashKind;

fn archived(process: &Process) -> u64 {
    process.archiver.report().archived.0
}

#[test]
fn writes_a_piece_for_each_second_with_changes() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    for writes in [5, 0, 0, 1] {
        assert_eq!(cluster.archive_writes(&process, writes), []);
    }
    assert_eq!(cluster.files(), [base(1), piece(2, 6), piece(7, 7)]);
    assert_eq!(archived(&process), 7);
}

#[test]
fn reported_entries_survive_a_power_loss() {
    for change in 0..40 {
        let mut cluster = Cluster::new();
        let process = cluster.open(None, None);
        cluster.disk.crash_at(cluster.disk.op_count() + change);
        for _ in 0..3 {
            cluster.write(3);
            drop(cluster.second(&process));
        }
        let reported = archived(&process);
        drop(process);
        cluster.disk.crash(CrashKind::PowerLoss);
        cluster.disk.restart();

        let process = cluster.open(None, None);
        assert!(cluster.chains().last().map_or(0, |(_, end)| *end) >= reported, "{change}");
        cluster.seconds(&process, 1);
        assert!(matches!(cluster.chains()[..], [(_, 10)]), "{change}: {:?}", cluster.files());
        assert_eq!(cluster.disk.list(&cluster.folder().dir().join(".partial")).unwrap(), []);
    }
}

#[test]
fn full_disk_delays_the_piece() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.disk.set_capacity(Some(cluster.disk.used_bytes()));
    cluster.write(3);
    assert!(cluster.second(&process).is_err());
    assert_eq!(process.archiver.report().stored, LogIndex(1));

    cluster.disk.set_capacity(None);
    cluster.archive_writes(&process, 1);
    assert_eq!(cluster.files(), [base(1), piece(2, 5)]);
}

#[test]
fn any_member_with_the_entries_prevents_a_gap() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.write(3);
    cluster.node("a").is_up = false;
    cluster.node("b").released = 4;
    assert_eq!(cluster.seconds(&process, 1), []);
    assert_eq!(cluster.chains(), [(1, 4)]);
}

#[test]
fn restarting_member_prevents_a_gap() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.write(3);
    cluster.release_logs();
    *cluster.node("c") = Node { is_up: false, released: 0, ..cluster.node("c").clone() };
    assert_eq!(cluster.seconds(&process, 3), []);
    cluster.node("c").is_up = true;
    assert_eq!(cluster.seconds(&process, 10), []);
    assert_eq!(cluster.chains(), [(1, 4)]);
}

/// Guarantee: B20
#[test]
fn gap_is_reported_and_followed_by_a_base() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.archive_writes(&process, 2);
    cluster.write(5);
    cluster.release_logs();
    let events = cluster.seconds(&process, 7);
    assert!(matches!(events[..], [Event::Gap(LogIndex(3)), Event::Base(_)]), "{events:?}");
    cluster.archive_writes(&process, 2);
    assert_eq!(cluster.chains(), [(1, 3), (8, 10)]);
}

/// Another base is due at the restart, because the only one is old, or has no piece.
#[test]
fn gap_is_reported_before_a_base_that_is_due_anyway() {
    for (writes, hours) in [(2, 25), (0, 0)] {
        let mut cluster = Cluster::new();
        let process = cluster.follow();
        cluster.archive_writes(&process, writes);
        cluster.write(5);
        cluster.release_logs();
        cluster.skip_hours(hours);
        let events = cluster.seconds(&cluster.open(None, None), 7);
        assert!(matches!(events[..], [Event::Gap(_), Event::Base(_)]), "{events:?}");
    }
}

#[test]
fn gap_is_reported_if_another_archiver_has_taken_the_base() {
    let mut cluster = Cluster::new();
    let (fast, slow) = (cluster.follow(), cluster.follow());
    cluster.write(5);
    cluster.release_logs();
    cluster.seconds(&fast, 7);
    assert_eq!(cluster.seconds(&slow, 7), [Event::Gap(LogIndex(1))]);
}

/// Lets a day pass, and runs only the step for bases.
fn take_daily_base(cluster: &mut Cluster, process: &Process) {
    cluster.skip_hours(25);
    cluster.report(&process.members, process.archiver.report());
    finish(process.archiver.keep_bases(cluster, drop)).unwrap();
}

/// An archiver has stopped right after its daily base.
fn base_ahead_of_its_pieces() -> Cluster {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.archive_writes(&process, 2);
    cluster.write(2);
    take_daily_base(&mut cluster, &process);
    assert_eq!(cluster.files(), [base(1), piece(2, 3), base(5)]);
    cluster
}

/// The simulator found this with seed 10212.
#[test]
fn restart_between_a_base_and_its_pieces_leaves_no_gap() {
    let mut cluster = base_ahead_of_its_pieces();
    assert_eq!(cluster.seconds(&cluster.open(None, None), 7), []);
    assert_eq!(cluster.chains(), [(1, 5)]);
}

#[test]
fn restart_between_two_bases_and_the_first_piece_leaves_no_gap() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.write(4);
    take_daily_base(&mut cluster, &process);
    assert_eq!(cluster.files(), [base(1), base(5)]);
    assert_eq!(cluster.seconds(&cluster.open(None, None), 7), []);
    assert_eq!(cluster.chains(), [(1, 5)]);
}

#[test]
fn restart_skips_to_a_base_only_when_the_gap_is_certain() {
    let mut cluster = base_ahead_of_its_pieces();
    cluster.release_logs();
    let process = cluster.open(None, None);
    assert_eq!(cluster.seconds(&process, 4), []);
    assert_eq!(cluster.seconds(&process, 3), [Event::Gap(LogIndex(3))]);
}

/// The nodes return to images with `kept` entries, and then commit `writes` other ones.
fn reset(cluster: &mut Cluster, kept: usize, writes: u64) {
    cluster.nodes.values_mut().for_each(|node| node.log.truncate(kept));
    cluster.clock.advance(PIECE_NS);
    cluster.write(writes);
}

/// Guarantee: B19
#[test]
fn other_history_never_continues_a_base_ahead_of_its_pieces() {
    for kept in 1..=4 {
        let mut cluster = base_ahead_of_its_pieces();
        reset(&mut cluster, kept, 7 - kept as u64);
        let process = cluster.open(None, None);
        let events = cluster.seconds(&process, 14);
        assert!(matches!(events[..], [Event::Gap(LogIndex(3)), Event::Base(_)]), "{events:?}");
        cluster.archive_writes(&process, 1);
        assert_eq!(cluster.files(), [base(1), piece(2, 3), base(5), base(7), piece(8, 8)]);
    }
}

#[test]
fn running_archiver_checks_its_own_base() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.write(4);
    take_daily_base(&mut cluster, &process);
    reset(&mut cluster, 3, 4);
    cluster.seconds(&process, 14);
    assert_eq!(cluster.files(), [base(1), base(5), base(7)]);
}

#[test]
fn slower_archiver_does_not_continue_a_piece_of_another_history() {
    let mut cluster = Cluster::new();
    let (fast, slow) = (cluster.follow(), cluster.follow());
    cluster.archive_writes(&fast, 1);
    reset(&mut cluster, 1, 0);
    for _ in 0..2 {
        cluster.archive_writes(&slow, 1);
    }
    cluster.seconds(&slow, 7);
    assert_eq!(cluster.files(), [base(1), piece(2, 2), base(3)]);
}

/// The slow archiver knows nothing of the base that the fast one has taken.
#[test]
fn piece_that_contradicts_a_base_is_refused_until_the_next_base() {
    for writes in [2, 3] {
        let mut cluster = Cluster::new();
        let (fast, slow) = (cluster.follow(), cluster.follow());
        cluster.write(2);
        take_daily_base(&mut cluster, &fast);
        reset(&mut cluster, 1, 0);
        cluster.archive_writes(&slow, writes);
        let why = cluster.archive().newest_chain().unwrap_err().to_string();
        assert!(why.contains("3.backup and") && why.contains("differ at entry 3"), "{why}");

        cluster.write(1);
        let events = cluster.seconds(&fast, 7);
        assert!(matches!(events[..], [Event::Gap(_), Event::Base(_)]), "{events:?}");
        assert_eq!(cluster.archive().newest_chain().unwrap().end.index, LogIndex(2 + writes));
    }
}

/// Guarantee: B19
#[test]
fn equal_last_entries_do_not_join_two_histories() {
    for (releases, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut cluster = Cluster::new();
        let mut process = cluster.follow();
        cluster.archive_writes(&process, 3);
        for node in cluster.nodes.values_mut() {
            node.log[1].0 = b"other".to_vec();
        }
        if releases {
            cluster.release_logs();
        }
        if restarts {
            process = cluster.open(None, None);
        }
        cluster.write(1);
        let events = cluster.seconds(&process, 7);
        assert!(matches!(events[..], [Event::Gap(LogIndex(4)), Event::Base(_)]), "{events:?}");
        assert_eq!(cluster.files(), [base(1), piece(2, 4), base(5)]);
    }
}

#[test]
fn idle_cluster_with_another_history_is_a_gap() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.archive_writes(&process, 2);
    reset(&mut cluster, 1, 2);
    assert_eq!(cluster.seconds(&process, 5), []);
    assert!(cluster.second(&process).unwrap_err().to_string().contains("lags behind"));
    assert_eq!(archived(&process), 0);
    cluster.archive_writes(&process, 1);
    assert_eq!(cluster.chains(), [(1, 3), (4, 4)]);
}

/// Both logs are equal, but the members have lost their sums, so nothing proves it.
#[test]
fn new_origin_is_a_gap_only_if_all_members_have_it() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.node("a").origin = 1;
    assert_eq!(cluster.archive_writes(&process, 2), []);
    cluster.nodes.values_mut().for_each(|node| node.origin = 1);
    assert_eq!(cluster.seconds(&process, 10), [], "nothing is missing yet");

    cluster.write(1);
    let events = cluster.seconds(&process, 7);
    assert!(matches!(events[..], [Event::Gap(LogIndex(3)), Event::Base(_)]), "{events:?}");
    cluster.archive_writes(&process, 1);
    assert_eq!(cluster.chains(), [(1, 3), (4, 5)]);
}

/// The member has installed a snapshot since it supplied the last piece.
#[test]
fn base_waits_for_a_member_with_the_origin_of_the_pieces() {
    for unarchived in [0, 1] {
        let mut cluster = Cluster::new();
        let process = cluster.follow();
        cluster.archive_writes(&process, 2);
        cluster.write(unarchived);
        cluster.node("a").origin = 3;
        cluster.skip_hours(25);
        cluster.report(&process.members, process.archiver.report());
        let why = finish(process.archiver.keep_bases(&mut cluster, drop)).unwrap_err();
        assert!(why.to_string().contains("a may have a different log"), "{why}");
        cluster.archive_writes(&process, 2 - unarchived);
        assert_eq!(cluster.files(), [base(1), piece(2, 3), piece(4, 5), base(5)]);
    }
}

#[test]
fn base_of_another_archiver_with_another_origin_is_replaced() {
    let mut cluster = Cluster::new();
    let (process, other) = (cluster.open(None, None), cluster.open(None, None));
    cluster.seconds(&process, 1);
    cluster.write(2);
    cluster.node("a").origin = 3;
    cluster.disk.remove(&cluster.folder().path(base(1))).unwrap();
    cluster.seconds(&other, 1);
    cluster.archive_writes(&process, 1);
    assert_eq!(cluster.files(), [base(3), piece(2, 4)]);
    assert_eq!(cluster.chains(), [(3, 3)], "the piece proves nothing about the base");

    cluster.seconds(&process, 6);
    assert_eq!(cluster.chains(), [(3, 3), (4, 4)]);
}

#[test]
fn member_without_a_leader_never_takes_over() {
    for releases in [false, true] {
        let mut cluster = Cluster::new();
        let process = cluster.follow();
        let stray = cluster.node("a");
        (stray.log, stray.has_leader) = (vec![(b"other".to_vec(), 1); 9], false);
        stray.released = if releases { 9 } else { 0 };
        for is_up in [false, true] {
            ["b", "c"].into_iter().for_each(|address| cluster.node(address).is_up = is_up);
            cluster.write(1);
            (0..20).for_each(|_| drop(cluster.second(&process)));
        }
        assert_eq!(cluster.chains().last().unwrap().1, 2, "{:?}", cluster.files());
    }
}

#[test]
fn member_without_a_leader_does_not_hide_a_reset() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.archive_writes(&process, 2);
    cluster.node("a").has_leader = false;
    ["b", "c"].into_iter().for_each(|address| cluster.node(address).log.truncate(1));
    assert!(cluster.second(&process).unwrap_err().to_string().contains("an old copy"));
}

#[test]
fn one_member_with_another_history_supplies_nothing() {
    for (releases, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut cluster = Cluster::new();
        let mut process = cluster.follow();
        cluster.archive_writes(&process, 2);
        cluster.write(1);
        cluster.node("a").log = vec![(b"other".to_vec(), 1); 9];
        cluster.node("a").released = if releases { 9 } else { 0 };
        assert_eq!(cluster.seconds(&process, 1), []);
        assert_eq!(cluster.seconds(&process, 10), [], "the others have nothing new");

        // After a restart, the base is due before any member was compared.
        if restarts {
            process = cluster.open(None, None);
        }
        take_daily_base(&mut cluster, &process);
        cluster.seconds(&process, 6);
        assert_eq!(cluster.files(), [base(1), piece(2, 3), piece(4, 4), base(4)]);
    }
}

#[test]
fn first_base_comes_from_a_member_with_a_leader() {
    let mut cluster = Cluster::new();
    cluster.node("a").log = vec![(b"other".to_vec(), 1); 9];
    cluster.node("a").has_leader = false;
    let process = cluster.follow();
    assert_eq!(cluster.archive_writes(&process, 1), []);
    assert_eq!(cluster.files(), [base(1), piece(2, 2)]);
}

#[test]
fn member_without_a_leader_does_not_hide_a_gap() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    ["b", "c"].into_iter().for_each(|address| cluster.node(address).is_up = false);
    cluster.write(2);
    cluster.node("a").released = 3;
    *cluster.node("b") = Node { is_up: true, has_leader: false, ..cluster.node("b").clone() };
    let events = cluster.seconds(&process, 10);
    assert!(matches!(events[..], [Event::Gap(LogIndex(1)), Event::Base(_)]), "{events:?}");
}

#[test]
fn lagging_members_do_not_prevent_the_base_of_another_history() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.archive_writes(&process, 2);
    reset(&mut cluster, 1, 4);
    ["b", "c"].into_iter().for_each(|address| cluster.node(address).log.truncate(2));
    cluster.seconds(&process, 7);
    assert_eq!(cluster.chains(), [(1, 3), (5, 5)]);
}

#[test]
fn other_history_never_continues_a_lone_base() {
    for (restarts, has_entry) in [(false, true), (false, false), (true, true), (true, false)] {
        let mut cluster = Cluster::new();
        cluster.write(2);
        if !has_entry {
            cluster.release_logs();
        }
        let mut process = cluster.follow();
        reset(&mut cluster, 2, 3);
        cluster.nodes.values_mut().for_each(|node| node.released = 0);
        if restarts {
            process = cluster.open(None, None);
        }
        let events = cluster.seconds(&process, 7);
        assert!(matches!(events[..], [Event::Gap(LogIndex(3)), Event::Base(_)]), "{events:?}");
        assert_eq!(cluster.files(), [base(3), base(5)]);
    }
}

/// The node of the base has a full disk, so it keeps no log.
#[test]
fn base_of_a_member_without_a_log_causes_no_gap() {
    let mut cluster = Cluster::new();
    cluster.node("a").released = u64::MAX / 2;
    let process = cluster.follow();
    cluster.write(2);
    take_daily_base(&mut cluster, &process);
    assert_eq!(cluster.seconds(&process, 7), []);
    assert_eq!(cluster.files(), [base(1), piece(2, 3), base(3)]);
    assert_eq!(cluster.chains(), [(1, 3)]);
}

#[test]
fn base_after_a_gap_does_not_touch_the_old_pieces() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.archive_writes(&process, 2);
    reset(&mut cluster, 1, 3);
    for _ in 0..6 {
        cluster.clock.advance(PIECE_NS);
        cluster.report(&process.members, process.archiver.report());
        finish(process.archiver.copy_piece(&mut cluster)).unwrap();
    }

    // The nodes that still reply lag by one entry.
    cluster.nodes.values_mut().for_each(|node| node.log.truncate(3));
    assert!(cluster.second(&process).unwrap_err().to_string().contains("lags behind"));
    for _ in 0..3 {
        cluster.archive_writes(&process, 1);
    }
    assert_eq!(cluster.chains(), [(1, 3), (4, 6)]);
}

#[test]
fn other_history_of_the_uid_is_a_gap() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.archive_writes(&process, 2);
    cluster.nodes.values_mut().for_each(|node| node.log.truncate(1));
    let why = cluster.second(&process).unwrap_err().to_string();
    assert!(why.contains("an old copy of its data"), "{why}");

    cluster.write(4);
    assert!(cluster.seconds(&process, 7).contains(&Event::Gap(LogIndex(3))));
    assert_eq!(cluster.chains(), [(1, 3), (5, 5)]);
}

#[test]
fn lost_piece_is_noticed() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    (0..3).for_each(|_| drop(cluster.archive_writes(&process, 2)));
    cluster.disk.remove(&cluster.folder().path(piece(4, 5))).unwrap();
    let events = cluster.seconds(&process, 6);
    assert!(matches!(events[..], [Event::FileMissing(LogIndex(5)), Event::Base(_)]), "{events:?}");
    assert_eq!(cluster.chains(), [(1, 3), (7, 7)]);
}

#[test]
fn damage_of_an_earlier_run_causes_a_base() {
    for (writes, name) in [(0, base(1)), (2, base(1)), (2, piece(2, 3))] {
        let mut cluster = Cluster::new();
        let process = cluster.follow();
        (0..2).for_each(|_| drop(cluster.archive_writes(&process, writes)));
        cluster.disk.flip(cluster.folder().path(name), if name.is_base() { 500 } else { 80 }, 1);

        let events = cluster.seconds(&cluster.open(None, None), 20);
        let bases = events.iter().filter(|event| matches!(event, Event::Base(_))).count();
        assert!(events[0] == Event::Damaged(name) && bases == 1, "{events:?}");
        assert_eq!(cluster.chains().last(), Some(&(1 + 2 * writes, 1 + 2 * writes)));
    }
}

#[test]
fn lone_base_of_an_earlier_run_is_continued() {
    let mut cluster = Cluster::new();
    cluster.follow();
    cluster.write(2);
    assert_eq!(cluster.seconds(&cluster.open(None, None), 20), []);
    assert_eq!(cluster.files(), [base(1), piece(2, 3)]);
}

#[test]
fn slower_archiver_continues_after_the_faster_one() {
    let mut cluster = Cluster::new();
    let fast = cluster.follow();
    cluster.archive_writes(&fast, 1);
    let slow = cluster.follow();
    cluster.archive_writes(&fast, 2);
    cluster.release_logs();
    cluster.write(2);
    assert_eq!(cluster.seconds(&slow, 10), []);
    assert_eq!(cluster.files(), [base(1), piece(2, 2), piece(3, 4), piece(5, 6)]);
}

#[test]
fn lease_clock_waits_a_minute() {
    let tick = |ids| {
        let renewals = Renewals { ids, ..Renewals::default() };
        WriteBatch::lease(&LeaseChange::Clock { now_ms: 1, renewals })
    };
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.commit(&tick(Vec::new()), 0);
    cluster.seconds(&process, 60);
    assert_eq!((cluster.files(), archived(&process)), (vec![base(1)], 2), "nothing would be lost");
    cluster.seconds(&process, 1);
    assert_eq!(cluster.files(), [base(1), piece(2, 2)]);

    cluster.commit(&tick(vec![beachdb_base::LeaseId(5)]), 0);
    cluster.seconds(&process, 1);
    assert_eq!(cluster.files().last(), Some(&piece(3, 3)), "a renewal does not wait");
}

#[test]
fn bases_come_at_most_hourly_and_at_least_daily() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    let bases = |cluster: &Cluster| cluster.files().iter().filter(|name| name.is_base()).count();
    cluster.archive_writes(&process, 300);
    cluster.seconds(&process, 10);
    assert_eq!(bases(&cluster), 1);

    // The pieces have outgrown the first base, but not the second one.
    for (hours, writes, expected) in [(1, 1, 2), (23, 1, 2), (1, 1, 3), (48, 0, 3)] {
        cluster.skip_hours(hours);
        cluster.archive_writes(&process, writes);
        assert_eq!(bases(&cluster), expected, "after {hours} more hours");
    }
    assert_eq!(cluster.chains(), [(1, 304)]);
}

/// Bases at the entries 1, 3, and 5, a day apart.
fn three_days(cluster: &mut Cluster, process: &Process) {
    cluster.seconds(process, 1);
    for _ in 0..2 {
        cluster.skip_hours(24);
        cluster.archive_writes(process, 2);
    }
}

/// Guarantee: B21
#[test]
fn keep_removes_whole_chains_but_never_the_newest() {
    let mut cluster = Cluster::new();
    let process = cluster.open(Some(60 * HOUR_MS), None);
    three_days(&mut cluster, &process);
    cluster.archive_writes(&process, 1);

    // A moment 60 hours ago needs the base before it.
    for (hours, oldest) in [(35, 1), (2, 3), (24, 5)] {
        cluster.skip_hours(hours);
        cluster.seconds(&process, 1);
        assert_eq!((cluster.files()[0], cluster.chains()), (base(oldest), vec![(oldest, 6)]));
    }
    cluster.skip_hours(1_000);
    cluster.seconds(&process, 1);
    assert_eq!(cluster.chains(), [(6, 6)]);
}

#[test]
fn keep_spares_the_chain_before_a_damaged_base() {
    let mut cluster = Cluster::new();
    let process = cluster.open(Some(60 * HOUR_MS), None);
    three_days(&mut cluster, &process);
    cluster.disk.flip(cluster.folder().path(base(5)), 500, 1);
    cluster.skip_hours(61);
    let why = cluster.second(&process).unwrap_err().to_string();
    assert!(why.contains("5.backup: the file is damaged"), "{why}");
    assert_eq!(cluster.chains(), [(1, 5)]);
}

#[test]
fn file_counts_after_its_upload() {
    let mut cluster = Cluster::new();
    let process = cluster.open(Some(HOUR_MS), Some(Uploads::default()));
    three_days(&mut cluster, &process);
    cluster.archive_writes(&process, 1);
    cluster.archive_writes(&process, 1);
    assert_eq!((archived(&process), process.archiver.report().stored), (0, LogIndex(7)));
    assert_eq!(cluster.files()[0], base(1), "no file is removed before its upload");

    // The newest chain is first.
    let upload = |next: fn(&Uploads) -> Option<FileName>| {
        let name = process.archiver.with_uploads(|uploads| next(uploads)).flatten().unwrap();
        process.archiver.with_uploads(|uploads| uploads.finish(name));
        (name, archived(&process))
    };
    assert_eq!(upload(Uploads::next_piece), (piece(6, 6), 0));
    assert_eq!(upload(Uploads::next_base), (base(5), 6));
    assert_eq!(upload(Uploads::next_piece), (piece(7, 7), 7));
    assert_eq!(upload(Uploads::next_piece), (piece(4, 5), 7));
}

#[test]
fn split_ends_the_archive_before_it() {
    let mut cluster = Cluster::new();
    let process = cluster.follow();
    cluster.write(1);
    cluster.node("b").is_split = true;
    assert_eq!(cluster.seconds(&process, 1), [Event::Split]);
    assert_eq!(cluster.files(), [base(1)]);
}

#[test]
fn only_a_whole_new_cluster_displaces_the_archived_one() {
    let mut cluster = Cluster::new();
    let members = cluster.members();
    let choice_after = |cluster: &mut Cluster, seconds| {
        let choices = (0..seconds).map(|_| {
            cluster.clock.advance(PIECE_NS);
            cluster.report(&members, Report::default());
            members.choose_cluster()
        });
        choices.collect::<Vec<_>>().pop().flatten()
    };
    let (own, other) = (ORIGIN.uid, ClusterUid(8));
    cluster.node("a").uid = other;
    assert_eq!(choice_after(&mut cluster, 60), Some(own));

    // An election leaves the foreign node as the only one with a leader.
    for (has_leader, seconds) in [(false, 5), (true, 1), (false, 9), (true, 1)] {
        ["b", "c"].into_iter().for_each(|address| cluster.node(address).has_leader = has_leader);
        assert_eq!(choice_after(&mut cluster, seconds), Some(own));
    }
    cluster.node("b").uid = other;
    assert_eq!(choice_after(&mut cluster, 12), Some(other));
}
