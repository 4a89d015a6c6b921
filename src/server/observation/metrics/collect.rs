//! Converts the figures of a node to samples.

use super::{BOUNDS, Metric, Scrape, Value, seconds};
use beachdb_base::trace::Stage;
use beachdb_engine::EngineStats;
use beachdb_node::{BusyReason, EngineReport, Node};
use beachdb_proto::documents::{RequestCounters, Snapshots, Stats, Status, Tally};
use beachdb_raft::Role;

/// Adds all figures of the node.
pub fn node_metrics(out: &mut Scrape, node: &Node, status: &Status, stats: &Stats<EngineReport>) {
    out.set(Metric::Ready, status.ready.into());
    out.set(Metric::ReadOnly, node.refuses_puts().into());
    out.set(Metric::ReadFault, status.read_fault.is_some().into());
    out.set(Metric::DataDirLost, status.data_dir_lost.is_some().into());
    if let Some(free) = status.disk_free_bytes {
        out.set(Metric::DiskFree, free);
    }
    for (port, not_after_s) in status.certificates_not_after_s.by_port() {
        out.of(Metric::CertificateNotAfter, port, not_after_s);
    }

    out.set(Metric::Leases, stats.leases.live);
    if let (Some(tally), Some(counters)) = (&stats.tally, &stats.requests) {
        raft(out, node, tally);
        log(out, node, tally);
        requests(out, counters);
    }
    for (opcode, outcome, count) in node.outcomes().iter() {
        out.add(Metric::Requests, &[&opcode, &outcome], Value::Whole(count));
    }
    out.set(Metric::QueueRequests, stats.queue.requests);
    out.set(Metric::QueueBytes, stats.queue.bytes);
    for stage in Stage::ALL {
        out.add(Metric::StageTime, &[&stage.name()], stage_times(node, stage));
    }
    snapshots(out, &status.snapshots);
    copies(out, status);

    let engine = &stats.engine.stats;
    let held = engine.snapshots + engine.file_snapshots;
    out.set(Metric::HeldSnapshots, held.max(stats.reads.wire_snapshots));
    tree(out, engine);
    reads(out, engine);

    for (kind, bytes) in stats.engine.space.kinds() {
        out.of(Metric::Space, kind, bytes);
    }
    out.set(Metric::Rivals, status.rivals.len() as u64);
    for member in node.differing_members() {
        out.of(Metric::ReplicaDiffers, member, 1);
    }
}

pub(super) fn stage_times(node: &Node, stage: Stage) -> Value {
    let stages = node.stages();
    Value::Buckets { counts: stages.split(stage, &BOUNDS), sum_ns: stages.sum_ns(stage) }
}

fn raft(out: &mut Scrape, node: &Node, tally: &Tally) {
    let (raft, voters) = (node.raft().status(), node.raft().membership().voter_count());
    out.set(Metric::Leader, (raft.role == Role::Leader).into());
    out.set(Metric::LeaderNode, raft.leader.map_or(0, |leader| leader.node.0));
    for role in [Role::Follower, Role::PreCandidate, Role::Candidate, Role::Leader] {
        out.of(Metric::Role, role.name(), (role == raft.role).into());
    }
    out.set(Metric::Term, raft.term.0);
    out.set(Metric::CommitIndex, raft.commit.0);
    out.set(Metric::AppliedIndex, node.applied().0);
    out.set(Metric::LastIndex, raft.last.0.0);
    out.set(Metric::LastSequence, node.last_seq().0);
    out.set(Metric::Voters, voters as u64);
    if raft.role == Role::Leader {
        let answering = 1 + raft.followers.iter().filter(|f| f.voter && f.recent).count();
        let majority = voters / 2 + 1;
        out.set(Metric::FailuresTolerated, answering.saturating_sub(majority) as u64);
        for follower in &raft.followers {
            let node = follower.replica.node.0;
            out.of(Metric::FollowerLag, node, raft.last.0.0.saturating_sub(follower.matched.0));
            out.of(Metric::FollowerRecent, node, follower.recent.into());
        }
    }
    out.set(Metric::Elections, tally.elections);
    out.set(Metric::LeaderChanges, tally.leader_changes);
    out.set(Metric::Proposals, tally.proposals);
    out.set(Metric::HistoryCuts, node.history_cuts());
    out.set(Metric::StoodStill, tally.stood_still);
}

fn log(out: &mut Scrape, node: &Node, tally: &Tally) {
    let log = node.log().stats();
    out.set(Metric::LogSegments, log.segments);
    out.set(Metric::LogLive, log.live_bytes);
    out.set(Metric::LogMemory, log.memory_bytes);
    out.set(Metric::LogSyncs, log.syncs);
    out.set(Metric::LogWritten, tally.log_written_bytes);
    out.add(Metric::LogSyncTime, &[], stage_times(node, Stage::Sync));
}

/// The archive and the standby. An unknown lag is at least as long as the node has run.
fn copies(out: &mut Scrape, status: &Status) {
    let lag = |ms: Option<u64>| seconds(ms.or(status.uptime_ms).unwrap_or_default() * 1_000_000);
    out.set(Metric::ArchiveExpected, status.archive.is_some_and(|it| it.expected).into());
    if let Some(archive) = status.archive {
        out.set_real(Metric::ArchiveLag, lag(archive.lag_ms));
    }
    if let Some(entries) = status.archive.and_then(|archive| archive.lag_entries) {
        out.set(Metric::ArchiveLagEntries, entries);
    }
    if status.is_standby() {
        out.set_real(Metric::StandbyLag, lag(status.age_ms));
    }
}

fn requests(out: &mut Scrape, requests: &RequestCounters) {
    for reason in BusyReason::ALL.map(BusyReason::name) {
        out.of(Metric::Busy, reason, requests.busy_by_reason[reason]);
    }
    out.of(Metric::Expired, "admission", requests.expired_at_admission);
    out.of(Metric::Expired, "queue", requests.expired_in_queue);
    out.of(Metric::Expired, "propose", requests.expired_after_propose);
    out.set(Metric::Abandoned, requests.abandoned);
}

fn snapshots(out: &mut Scrape, s: &Snapshots) {
    out.set(Metric::SnapshotsSending, s.sending.len() as u64);
    out.set(Metric::SnapshotsWaiting, s.waiting.len() as u64);
    out.set(Metric::SnapshotSendRate, s.sending.iter().map(|t| t.bytes_per_s).sum());
    out.set(Metric::SnapshotReceiveRate, s.receiving.map_or(0, |t| t.bytes_per_s));
    out.set(Metric::SnapshotRateLimit, s.rate_limit.unwrap_or(0));
    out.set(Metric::SnapshotsSent, s.sent.completed);
    out.set(Metric::SnapshotsFailed, s.sent.failed);
    out.set(Metric::SnapshotSent, s.sent.bytes);
    out.set(Metric::SnapshotsInstalled, s.received.installed);
    out.set(Metric::SnapshotsRefused, s.received.refused);
    out.set(Metric::SnapshotReceived, s.received.bytes);
    out.set(Metric::SnapshotRepeated, s.received.repeated_bytes);
}

fn tree(out: &mut Scrape, engine: &EngineStats) {
    out.set(Metric::MemtableBytes, engine.memtable_bytes + engine.frozen_bytes);
    out.set(Metric::FrozenMemtables, engine.frozen_memtables);
    for level in &engine.levels {
        let number = level.level;
        out.of(Metric::LevelTables, number, level.tables);
        out.of(Metric::LevelBytes, number, level.bytes);
        out.add(Metric::LevelScore, &[&number], Value::Real(level.score));
        out.of(Metric::LevelRead, number, level.read_bytes);
        out.of(Metric::LevelWritten, number, level.written_bytes);
    }
    out.set(Metric::CompactionDebt, engine.compaction_debt_bytes);
    out.set(Metric::Flushes, engine.flushes);
    out.set(Metric::Compactions, engine.compactions);
    out.set(Metric::UserBytes, engine.user_bytes);
    let ratios = [
        (Metric::WriteAmp, engine.write_amp),
        (Metric::ReadAmp, engine.read_amp),
        (Metric::SpaceAmp, engine.space_amp),
        (Metric::WritePressure, Some(engine.write_pressure)),
    ];
    for (metric, ratio) in ratios {
        if let Some(ratio) = ratio {
            out.set_real(metric, ratio);
        }
    }
    let stalls = &engine.stalls;
    let reasons = [
        ("memtables", stalls.memtables_ms),
        ("level0", stalls.level0_ms),
        ("debt", stalls.debt_ms),
        ("space", stalls.space_ms),
        ("followers", stalls.followers_ms),
    ];
    for (reason, ms) in reasons {
        out.add(Metric::Stalls, &[&reason], Value::Real(seconds(ms * 1_000_000)));
    }
    out.set(Metric::ObsoleteBytes, engine.obsolete_bytes);
    out.set(Metric::UnreadableTables, engine.unreadable_tables.len() as u64);
}

fn reads(out: &mut Scrape, engine: &EngineStats) {
    out.set(Metric::CacheCapacity, engine.cache.capacity);
    out.set(Metric::CacheBlocks, engine.cache.bytes);
    out.set(Metric::CacheCharged, engine.cache.charged);
    out.set(Metric::CacheHits, engine.cache.hits);
    out.set(Metric::CacheMisses, engine.cache.misses);
    out.of(Metric::Lookups, "found", engine.lookups.found);
    out.of(Metric::Lookups, "missing", engine.lookups.missing);
    out.set(Metric::FilterSkipped, engine.lookups.filtered);
    out.set(Metric::FilterFalse, engine.lookups.false_positives);
    out.set(Metric::OpenTables, engine.open_tables.open);
}
