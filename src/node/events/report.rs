//! Collects the documents that describe a node: STATUS, STATS, MEMBERS, and its figures.

use super::Node;
use crate::cluster::readiness;
use crate::replica::Replica;
use crate::requests::admission::hello;
use crate::requests::gates::Gate;
use crate::status::{EVENTS_SHOWN, json};
use crate::{
    Figures, MemberStatus, MembersStatus, MemoryStatus, ProgressStatus, ReadStats, SnapshotStatus,
    StageDetail, Stats, Status,
};
use beachdb_base::trace::{Stage, StageStats};
use beachdb_base::{Member, Nanos};
use beachdb_engine::EngineStats;
use beachdb_proto::Response;
use beachdb_proto::Subject;
use beachdb_proto::documents::RosterEntry;
use beachdb_raft::LogStore;
use beachdb_raft::RaftStatus;
use std::collections::BTreeMap;

pub(super) fn document(node: &Node, subject: Subject) -> Response {
    let replica = &node.cx.replica;
    match subject {
        Subject::Status => Response::Status(json(&status(node, node.cx.now))),
        Subject::Stats => Response::Stats(json(&stats(node, node.cx.now))),
        Subject::Members => {
            Response::Members(json(&MembersStatus { roster: roster(replica), ..members(replica) }))
        }
        Subject::Users => {
            let users = replica.rows().users().status(replica.id().node, replica.requires_login());
            Response::Users(json(&users))
        }
    }
}

pub(super) fn status(node: &Node, now: Nanos) -> Status {
    let (queue, log, raft) = (
        node.requests.writes.queue_status(&node.cx, now),
        node.cx.replica.log().stats(),
        node.cx.replica.raft().status(),
    );
    let memory = MemoryStatus {
        queue_bytes: queue.bytes,
        log_bytes: log.memory_bytes + log.pending_bytes,
        memtable_bytes: node.cx.replica.machine().memtable_bytes(),
    };
    Status {
        schema: 1,
        version: beachdb_base::VERSION,
        node: node.cx.replica.identity().node_id.0,
        cluster: node.cx.replica.identity().cluster_id.clone(),
        cluster_uid: hello::cluster_uid(&node.cx.replica),
        region: node.cx.replica.regions().number().map(|id| id.0),
        formed_ms: node.cx.replica.peers().formed_ms(now),
        incarnation: format!("{:016x}", node.cx.replica.identity().incarnation),
        role: node.cx.replica.raft().role().name(),
        term: node.cx.replica.raft().term().0,
        leader: node.cx.replica.raft().leader().map(|id| id.node.0),
        ready: node.cx.replica.is_ready(),
        not_ready_reason: readiness::not_ready_reason(&node.cx),
        members: member_status(&node.cx.replica, &raft),
        transfer_target: raft.transfer.map(|to| to.node.0),
        snapshots: snapshots(&node.cx.replica, now),
        peers: node.cx.replica.io.counters(),
        links: node.cx.links.clone(),
        commit: node.cx.replica.raft().commit().0,
        applied: node.cx.replica.machine().applied().0.0,
        age_ms: node.cx.freshness.age_ms(now),
        flushed: node.cx.replica.machine().flushed_applied().0.0,
        last_seq: node.cx.replica.machine().last_seq().0,
        oldest_readable_seq: node.cx.replica.oldest_readable_seq().0,
        history_floor: node.cx.replica.rows().floor().map(|floor| floor.0),
        history_ms: node.cx.replica.apply.history.length_ms(now),
        history_cut: node.cx.replica.history_cut(now),
        read_only: node.cx.replica.read_only_reason(),
        alarms: node.cx.replica.rows().alarms().members(),
        disk_free_bytes: node.cx.replica.space.free_bytes(),
        disk_total_bytes: node.cx.replica.space.total_bytes(),
        data_dir_lost: node.cx.replica.space.data_dir.lost().map(str::to_owned),
        uptime_ms: now.since(node.opened_at.unwrap_or(now)) / 1_000_000,
        wall_ms: node.wall_ms,
        boot_id: node.cx.replica.config().boot_id.clone(),
        certificates_not_after_s: node.certificates.clone(),
        settings: node.settings.clone(),
        queue,
        log,
        memory,
        replay: node.cx.replica.replay_status(),
        checkpoint: node.cluster.maintenance.checkpoint_status(),
        verify: node.cluster.maintenance.verify_status(),
        read_fault: node.cx.replica.read_faults().last().map(str::to_owned),
        recovery: node.recovery.clone(),
        stages: Stage::ALL
            .into_iter()
            .map(|stage| (stage.name(), node.cx.admission.stages.summary(stage)))
            .collect(),
        state: node.cx.replica.state().name(),
        health: node.health.status(&node.cx),
        rivals: node.cluster.rivals.status(node.cx.now),
        replicas: node.cluster.comparison.status(&node.cx.replica),
        space: node.cx.replica.used_space(),
        etcd_flags: node.cx.replica.config().has_etcd_flags,
    }
}

pub(super) fn stats(node: &Node, now: Nanos) -> Stats {
    let mut engine = serde_json::json!(node.cx.replica.machine().stats());
    // The pressure includes that of the followers, which the engine does not know.
    engine["write_pressure"] =
        node.requests.writes.throttle().pressure(&node.cx.replica).value().into();
    engine["space"] = serde_json::json!(node.cx.replica.used_space());
    Stats {
        schema: 1,
        engine,
        requests: node.cx.admission.counters,
        outcomes: node.cx.admission.outcomes.clone(),
        queue: node.requests.writes.queue_status(&node.cx, now),
        reads: ReadStats {
            on_disk: node.cx.disk.len() as u64,
            scans: node.cx.gates.len(Gate::Scans) as u64,
            wire_snapshots: node.cx.page_pins.scans.len() as u64,
            oldest_wire_snapshot: node.cx.page_pins.scans.oldest().map(|seq| seq.0),
            watches: node.requests.watches.waiting() as u64,
            delayed_watch_replies: node.requests.watches.delays(),
        },
        sessions: node.cx.replica.rows().session_stats(),
        leases: node.cx.replica.rows().leases().stats(),
        conditions: node.cx.replica.apply.condition_stats(),
        log: node.cx.replica.log().stats(),
        tally: *node.cx.replica.tally(),
        recent: node.cx.replica.tally().recent(now),
        stages: stage_details(&node.cx.admission.stages),
        events: node.cx.replica.trace().last(EVENTS_SHOWN),
    }
}

pub(super) fn figures(node: &Node, now: Nanos) -> Figures<'_> {
    let write_pressure = node.requests.writes.throttle().pressure(&node.cx.replica).value();
    let engine = node.cx.replica.machine().stats();
    Figures {
        ready: node.cx.replica.is_ready(),
        read_only: node.cx.replica.read_only_reason().is_some()
            || node.cx.replica.rows().alarms().is_raised(),
        read_fault: node.cx.replica.read_faults().last().is_some(),
        data_dir_lost: node.cx.replica.space.data_dir.lost().is_some(),
        disk_free_bytes: node.cx.replica.space.free_bytes(),
        certificates: &node.certificates,
        raft: node.cx.replica.raft().status(),
        voters: node.cx.replica.raft().membership().voters().count(),
        tally: *node.cx.replica.tally(),
        applied: node.cx.replica.machine().applied().0,
        last_seq: node.cx.replica.machine().last_seq(),
        history_cuts: node.cx.replica.apply.history.cuts(),
        queue: node.requests.writes.queue_status(&node.cx, now),
        requests: node.cx.admission.counters,
        outcomes: &node.cx.admission.outcomes,
        log: node.cx.replica.log().stats(),
        snapshots: snapshots(&node.cx.replica, now),
        wire_snapshots: node.cx.page_pins.scans.len(),
        leases: node.cx.replica.rows().leases().stats().live,
        stages: &node.cx.admission.stages,
        engine: Some(EngineStats { write_pressure, ..engine }),
    }
}

/// Who belongs to the cluster, without the roster.
pub(super) fn members(replica: &Replica) -> MembersStatus {
    let raft = replica.raft().status();
    MembersStatus {
        schema: 1,
        cluster: replica.identity().cluster_id.clone(),
        cluster_uid: hello::cluster_uid(replica),
        node: replica.identity().node_id.0,
        leader: replica.raft().leader().map(|id| id.node.0),
        term: replica.raft().term().0,
        index: raft.membership_index.0,
        committed: raft.membership_index <= raft.commit,
        transfer_target: raft.transfer.map(|to| to.node.0),
        members: member_status(replica, &raft),
        roster: Vec::new(),
    }
}

fn roster(replica: &Replica) -> Vec<RosterEntry> {
    let entries = replica.rows().roster().entries().map(|(node, entry)| RosterEntry {
        node: node.0,
        name: entry.name.clone(),
        planned_at: if entry.is_planned() { entry.address.clone() } else { String::new() },
        pending: entry.pending.map(|pending| pending.name().to_owned()),
    });
    entries.collect()
}

fn member_status(replica: &Replica, raft: &RaftStatus) -> Vec<MemberStatus> {
    let progress = |id| {
        let follower = raft.followers.iter().find(|f| f.replica == id)?;
        Some(ProgressStatus {
            state: follower.state.name().to_owned(),
            matched: follower.matched.0,
            next: follower.next.0,
            in_flight: follower.in_flight as u64,
            caught_up: follower.caught_up,
            recent: follower.recent,
        })
    };
    let status = |member: Member| MemberStatus {
        node: member.replica.node.0,
        incarnation: format!("{:016x}", member.replica.incarnation),
        role: member.role.name().to_owned(),
        peer_address: member.peer_address,
        client_address: member.client_address,
        progress: progress(member.replica),
    };
    super::describe::members(replica).map(status).collect()
}

fn snapshots(replica: &Replica, now: Nanos) -> SnapshotStatus {
    let sender = &replica.sender;
    let receiver = replica.receiver();
    SnapshotStatus {
        sending: sender.status(now),
        waiting: sender.waiting(now),
        rate_limit: sender.bytes_per_s(),
        receiving: receiver.progress(now),
        installing: receiver.is_installing(),
        refused_reason: receiver.refusal().map(str::to_owned),
        sent: sender.counters(),
        received: receiver.counters(),
    }
}

fn stage_details(stages: &StageStats) -> BTreeMap<&'static str, StageDetail> {
    let detail =
        |stage| StageDetail { summary: stages.summary(stage), buckets: stages.buckets(stage) };
    Stage::ALL.into_iter().map(|stage| (stage.name(), detail(stage))).collect()
}
