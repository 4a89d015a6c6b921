//! Converts the figures of a node to samples.

use super::{BOUNDS, Label, Metric, Scrape, seconds};
use beachdb_base::trace::Stage;
use beachdb_engine::EngineStats;
use beachdb_node::{Figures, RequestCounters, SnapshotStatus};
use beachdb_raft::Role;

/// Adds all figures of the node.
pub fn node_metrics(out: &mut Scrape, figures: &Figures<'_>) {
    out.set(Metric::Ready, figures.ready.into());
    out.set(Metric::ReadOnly, figures.read_only.into());
    out.set(Metric::ReadFault, figures.read_fault.into());
    out.set(Metric::DataDirLost, figures.data_dir_lost.into());
    if let Some(free) = figures.disk_free_bytes {
        out.set(Metric::DiskFree, free);
    }
    for (port, not_after_s) in figures.certificates {
        out.of(Metric::CertificateNotAfter, *port, *not_after_s);
    }
    raft(out, figures);
    log(out, figures);
    requests(out, &figures.requests);
    for (opcode, outcome, count) in figures.outcomes.iter() {
        out.of_both(Metric::Requests, (opcode.into(), outcome.into()), count);
    }
    out.set(Metric::QueueRequests, figures.queue.requests);
    out.set(Metric::QueueBytes, figures.queue.bytes);
    for stage in Stage::ALL {
        let label = Some(Label::Word(stage.name()));
        let counts = figures.stages.split(stage, &BOUNDS);
        out.histogram(Metric::StageTime, label, counts, figures.stages.sum_ns(stage));
    }
    snapshots(out, &figures.snapshots);
    if let Some(engine) = &figures.engine {
        let held = engine.snapshots + engine.file_snapshots;
        out.set(Metric::HeldSnapshots, held.max(figures.wire_snapshots as u64));
        tree(out, engine);
        reads(out, engine);
    }
}

fn raft(out: &mut Scrape, figures: &Figures<'_>) {
    let raft = &figures.raft;
    out.set(Metric::Leader, (raft.role == Role::Leader).into());
    out.set(Metric::LeaderNode, raft.leader.map_or(0, |leader| leader.node.0));
    for role in [Role::Follower, Role::PreCandidate, Role::Candidate, Role::Leader] {
        out.of(Metric::Role, role.name(), (role == raft.role).into());
    }
    out.set(Metric::Term, raft.term.0);
    out.set(Metric::CommitIndex, raft.commit.0);
    out.set(Metric::AppliedIndex, figures.applied.0);
    out.set(Metric::LastIndex, raft.last.0.0);
    out.set(Metric::LastSequence, figures.last_seq.0);
    out.set(Metric::Leases, figures.leases);
    out.set(Metric::Voters, figures.voters as u64);
    if raft.role == Role::Leader {
        let answering = 1 + raft.followers.iter().filter(|f| f.voter && f.recent).count();
        let majority = figures.voters / 2 + 1;
        out.set(Metric::FailuresTolerated, answering.saturating_sub(majority) as u64);
        for follower in &raft.followers {
            let node = follower.replica.node.0;
            out.of(Metric::FollowerLag, node, raft.last.0.0.saturating_sub(follower.matched.0));
            out.of(Metric::FollowerRecent, node, follower.recent.into());
        }
    }
    out.set(Metric::Elections, figures.tally.elections);
    out.set(Metric::LeaderChanges, figures.tally.leader_changes);
    out.set(Metric::Proposals, figures.tally.proposals);
    out.set(Metric::HistoryCuts, figures.history_cuts);
    out.set(Metric::StoodStill, figures.tally.stood_still);
}

fn log(out: &mut Scrape, figures: &Figures<'_>) {
    out.set(Metric::LogSegments, figures.log.segments);
    out.set(Metric::LogLive, figures.log.live_bytes);
    out.set(Metric::LogMemory, figures.log.memory_bytes);
    out.set(Metric::LogSyncs, figures.log.syncs);
    out.set(Metric::LogWritten, figures.tally.log_written_bytes);
    let syncs = figures.stages.split(Stage::Sync, &BOUNDS);
    out.histogram(Metric::LogSyncTime, None, syncs, figures.stages.sum_ns(Stage::Sync));
}

fn requests(out: &mut Scrape, requests: &RequestCounters) {
    for (reason, count) in requests.busy_by_reason.each() {
        out.of(Metric::Busy, reason, count);
    }
    out.of(Metric::Expired, "admission", requests.expired_at_admission);
    out.of(Metric::Expired, "queue", requests.expired_in_queue);
    out.of(Metric::Expired, "propose", requests.expired_after_propose);
    out.set(Metric::Abandoned, requests.abandoned);
}

fn snapshots(out: &mut Scrape, s: &SnapshotStatus) {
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
        let number = u64::from(level.level);
        out.of(Metric::LevelTables, number, level.tables);
        out.of(Metric::LevelBytes, number, level.bytes);
        out.of_real(Metric::LevelScore, number, level.score);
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
        out.of_real(Metric::Stalls, reason, seconds(ms * 1_000_000));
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
