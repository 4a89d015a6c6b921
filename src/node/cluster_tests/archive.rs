//! What members keep for an archiver, and what they report about its archive.

use super::*;
use beachdb_base::archive::{ArchiveRead, LogState, Report, take_entry};
use beachdb_proto::documents::ArchiveStatus;
use beachdb_raft::LogView;

fn expecting(config: &mut NodeConfig) {
    tiny(config);
    config.expects_archive = true;
}

impl Cluster {
    fn archive_read(&mut self, node: u64, read: ArchiveRead) -> Response {
        self.ask(node, Request::Get { key: &read.key(), snapshot: SequenceNumber::ZERO })
    }

    fn report_as(&mut self, node: u64, report: Report) -> LogState {
        LogState::decode(&bytes_of(self.archive_read(node, ArchiveRead::Report(report)))).unwrap()
    }

    /// The report of an archiver that has all entries of this node.
    fn current_report(&mut self, node: u64) -> Report {
        let applied = self.report_as(node, Report::default()).applied;
        Report { uid: applied.uid, archive: 1, stored: applied.index, archived: applied.index }
    }

    fn report_to_all(&mut self, report: Report) {
        for node in self.running() {
            self.report_as(node, report);
        }
    }

    /// Counts the entries that a node supplies after `report`.
    fn entries_after(&mut self, node: u64, report: Report) -> u64 {
        let (from, through) = (report.stored.next(), self.node(node).applied());
        let read = ArchiveRead::Entries { uid: report.uid, from, through };
        let page = bytes_of(self.archive_read(node, read));
        let mut rest = &page[..];
        std::iter::from_fn(|| take_entry(&mut rest)).count() as u64
    }

    /// Writes enough for several flushes.
    fn write_past_flushes(&mut self, leader: u64) {
        (0..150).for_each(|n| self.put(leader, &format!("key-{}", n % 50), &"x".repeat(400)));
        self.pass(1_500);
    }

    fn archive_status(&self, node: u64) -> Option<ArchiveStatus> {
        self.node(node).cx.replica.archive_status(self.now())
    }
}

fn bytes_of(reply: Response) -> bytes::Bytes {
    match reply {
        Response::Value { value, .. } => value,
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_member_holds_its_log_until_the_archiver_has_it() {
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    let report = cluster.current_report(leader);
    cluster.report_to_all(report);
    assert_eq!(cluster.node(leader).applied(), report.stored, "a report writes no entry");

    cluster.write_past_flushes(leader);
    for node in 1..=3 {
        cluster.ask(node, Request::Admin(AdminRequest::Compact { start: b"", end: b"" }));
        cluster.pass(300);
        let missed = cluster.node(node).applied().0 - report.stored.0;
        assert_eq!(cluster.entries_after(node, report), missed);
    }

    let later = cluster.current_report(leader);
    cluster.report_to_all(later);
    cluster.pass(1_500);
    assert!((1..=3).all(|node| cluster.entries_after(node, report) == 0));
}

/// Without it, an archiver would have a gap.
#[test]
fn fingerprint_survives_a_power_loss_of_all_members() {
    for size in [1, 3] {
        let (mut cluster, _) = Cluster::with_leader(size, tiny);
        // A test cluster gets its uid at its second start.
        (1..=size).for_each(|node| cluster.restart(node));
        let leader = cluster.elect();
        cluster.write_past_flushes(leader);
        let (report, mut state) = (cluster.current_report(leader), LogState::default());
        for node in 1..=size {
            state = cluster.report_as(node, report);
            cluster.crash(node, CrashKind::PowerLoss);
        }

        (1..=size).for_each(|node| cluster.restart(node));
        let leader = cluster.elect();
        let end = cluster.report_as(leader, report).applied;
        let (from, mut expected) = (state.applied.index.next(), state.applied.fingerprint);
        let entries = cluster.node(leader).log().entries(from, end.index, usize::MAX).unwrap();
        entries.iter().for_each(|entry| expected.add(entry.index, &entry.payload));
        assert_eq!(end.fingerprint, expected);
    }
}

/// Guarantee: B20
#[test]
fn stalled_archiver_is_given_up_at_the_bound() {
    let (mut cluster, leader) = Cluster::with_leader(1, |config| {
        expecting(config);
        config.max_held_log_bytes = 128 << 10;
    });
    let report = cluster.current_report(leader);
    for round in 0..8 {
        cluster.report_to_all(report);
        cluster.write_past_flushes(leader);
        assert!(cluster.node(leader).log().live_bytes() < 320 << 10);
        assert!(round > 0 || cluster.entries_after(leader, report) > 0);
    }
    assert_eq!(cluster.entries_after(leader, report), 0);
}

#[test]
fn purge_waits_two_minutes_for_an_archiver() {
    let (mut cluster, leader) = Cluster::with_leader(1, expecting);
    let report = cluster.current_report(leader);
    cluster.report_to_all(report);
    cluster.put(leader, "secret", "1");
    cluster.ask(leader, Request::Admin(AdminRequest::Compact { start: b"", end: b"" }));
    cluster.pass(110_000);
    assert!(cluster.entries_after(leader, report) > 0);
    cluster.pass(15_000);
    assert_eq!(cluster.entries_after(leader, report), 0);
}

#[test]
fn held_log_yields_to_writes_on_a_small_disk() {
    let (mut cluster, leader) = Cluster::with_leader(1, |config| {
        expecting(config);
        config.memtable_bytes = 256 << 10;
    });
    let report = cluster.current_report(leader);
    cluster.shrink_disk(leader, 16 << 20);
    for _ in 0..400 {
        cluster.report_to_all(report);
        cluster.put(leader, "key", &"x".repeat(60_000));
        cluster.pass(50);
    }
    assert_eq!(cluster.entries_after(leader, report), 0);
}

#[test]
fn reports_of_other_clusters_and_histories_hold_nothing() {
    let (mut cluster, leader) = Cluster::with_leader(1, tiny);
    let own = cluster.current_report(leader);
    let ahead = LogIndex(1 << 40);
    cluster.report_to_all(Report { uid: beachdb_base::ClusterUid(!own.uid.0), ..own });
    cluster.report_to_all(Report { stored: ahead, archived: ahead, ..own });
    cluster.report_to_all(Report { archived: ahead, ..own });
    assert_eq!(cluster.archive_status(leader), None);
    cluster.write_past_flushes(leader);
    assert_eq!(cluster.entries_after(leader, own), 0);
}

#[test]
fn uncommitted_entries_are_not_supplied() {
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    let report = cluster.current_report(leader);
    cluster.cut_off(leader);
    cluster.send_put(leader, "lonely", "1");
    cluster.settle();
    assert_eq!(cluster.current_report(leader), report);

    let next = report.stored.next();
    let read = ArchiveRead::Entries { uid: report.uid, from: next, through: next };
    assert!(matches!(cluster.archive_read(leader, read), Response::Error(_)));
}

#[test]
fn restarted_member_holds_its_log_for_the_expected_archiver() {
    let (mut cluster, leader) = Cluster::with_leader(1, expecting);
    // A test cluster gets its uid at its second start.
    cluster.restart(leader);
    cluster.elect();
    let report = cluster.current_report(leader);
    cluster.report_to_all(report);
    cluster.write_past_flushes(leader);
    cluster.crash(leader, CrashKind::PowerLoss);
    cluster.restart(leader);
    cluster.elect();
    cluster.write_past_flushes(leader);
    assert!(cluster.entries_after(leader, report) >= 300);
}

/// Guarantee: B22
#[test]
fn idle_cluster_is_not_late_but_a_dead_archiver_is() {
    let (mut cluster, leader) = Cluster::with_leader(1, expecting);
    let report = cluster.current_report(leader);
    for _ in 0..40 {
        cluster.report_to_all(report);
        cluster.pass(1_000);
        let status = cluster.archive_status(leader).unwrap();
        assert_eq!((status.late, status.lag_entries, status.lag_ms), (false, Some(0), Some(0)));
    }
    cluster.pass(10_000);
    assert!(cluster.archive_status(leader).unwrap().late);

    cluster.crash(leader, CrashKind::Process);
    cluster.restart(leader);
    cluster.elect();
    assert!(!cluster.archive_status(leader).unwrap().late, "the archiver needs a moment");
    cluster.pass(11_000);
    assert!(cluster.archive_status(leader).unwrap().late);

    let report = cluster.current_report(leader);
    cluster.report_to_all(report);
    assert!(!cluster.archive_status(leader).unwrap().late);
}

#[test]
fn archiver_that_reports_no_progress_is_late() {
    let (mut cluster, leader) = Cluster::with_leader(1, expecting);
    let report = cluster.current_report(leader);
    cluster.report_to_all(report);
    cluster.put(leader, "missed", "1");
    for second in 1..=31 {
        cluster.pass(1_000);
        cluster.report_to_all(report);
        let status = cluster.archive_status(leader).unwrap();
        assert_eq!(status.lag_entries, Some(cluster.node(leader).applied().0 - report.stored.0));
        assert!(status.lag_ms.unwrap().abs_diff(second * 1_000) < 500, "{status:?}");
        assert!(status.late == (second > 30) || second == 30, "{status:?}");
    }
}
