//! Collects the documents that describe a node: STATUS, STATS, MEMBERS, and USERS.

use super::Node;
use crate::cluster::readiness;
use crate::replica::Replica;
use crate::requests::admission::hello;
use crate::requests::gates::Gate;
use beachdb_base::trace::Stage;
use beachdb_base::{Member, Nanos};
use beachdb_engine::EngineStats;
use beachdb_proto::documents::{MemberStatus, MembersStatus, MemoryStatus, ProgressStatus};
use beachdb_proto::documents::{ReadStats, RosterEntry, Snapshots, StageHistogram, Stats, Status};
use beachdb_proto::{Description, Response, Subject, Summary};
use beachdb_raft::RaftStatus;

/// Trace events shown in STATS.
const EVENTS_SHOWN: usize = 32;

/// The field `engine` of STATS.
#[derive(Clone, Debug, serde::Serialize)]
pub struct EngineReport {
    /// Its pressure includes that of the followers.
    #[serde(flatten)]
    pub stats: EngineStats,
    /// The estimated bytes of the node's data, by kind.
    pub space: beachdb_base::usage::Space,
}

fn json(document: &impl serde::Serialize) -> String {
    serde_json::to_string(document).expect("documents have string keys and finite numbers")
}

pub(super) fn document(node: &Node, subject: Subject) -> Response {
    let replica = &node.cx.replica;
    match subject {
        Subject::Status => Response::Status(json(&status(node, node.cx.now))),
        Subject::Stats => Response::Stats(json(&stats(node, node.cx.now))),
        Subject::Members => Response::Members(json(&with_roster(replica))),
        Subject::Users => {
            let users = replica.rows().users().status(replica.id().node, replica.requires_login());
            Response::Users(json(&users))
        }
    }
}

/// What etcd's API asks for, without JSON.
pub(super) fn description(replica: &Replica, subject: Subject) -> Description {
    match subject {
        Subject::Status | Subject::Stats => Description::Status(summary(replica)),
        Subject::Members => Description::Members(with_roster(replica)),
        Subject::Users => Description::Users(replica.rows().users().list()),
    }
}

fn summary(replica: &Replica) -> Summary {
    let engine = replica.machine().stats();
    let states = [engine.flush_state, engine.compaction_state];
    let reserve = replica.config().reserve_bytes;
    Summary {
        leader: replica.raft().leader().map(|leader| leader.node.0),
        term: replica.raft().term().0,
        commit: replica.raft().commit().0,
        applied: replica.machine().applied().0.0,
        memtable_bytes: replica.machine().memtable_bytes(),
        read_only: replica.read_only_reason(),
        read_fault: replica.read_faults().last().map(str::to_owned),
        alarms: replica.rows().alarms().members(),
        table_bytes: engine.table_bytes,
        spare_bytes: replica.space.free_bytes().map(|free| free.saturating_sub(reserve)),
        is_compacting: engine.compaction_asked_for,
        is_stuck: states.iter().any(|it| matches!(*it, "waiting for space" | "failed")),
    }
}

pub(super) fn status(node: &Node, now: Nanos) -> Status {
    let Node { cx, requests, cluster, .. } = node;
    let (replica, machine) = (&cx.replica, cx.replica.machine());
    let (queue, log, raft) =
        (requests.writes.queue_status(cx, now), replica.log().stats(), replica.raft().status());
    let memory = MemoryStatus {
        queue_bytes: queue.bytes,
        log_bytes: log.memory_bytes + log.pending_bytes,
        memtable_bytes: machine.memtable_bytes(),
    };
    let summary = |stage: Stage| (stage.name().to_owned(), cx.admission.stages.summary(stage));
    Status {
        schema: 1,
        version: Some(beachdb_base::VERSION.to_owned()),
        node: Some(replica.identity().node_id.0),
        cluster: Some(replica.identity().cluster_id.clone()),
        cluster_uid: hello::cluster_uid(replica),
        region: replica.regions().number().map(|id| id.0),
        formed_ms: replica.peers().formed_ms(now),
        incarnation: Some(format!("{:016x}", replica.identity().incarnation)),
        role: Some(raft.role.name().to_owned()),
        term: Some(raft.term.0),
        leader: raft.leader.map(|id| id.node.0),
        ready: replica.is_ready(),
        not_ready_reason: readiness::not_ready_reason(cx),
        members: member_status(replica, &raft),
        transfer_target: raft.transfer.map(|to| to.node.0),
        snapshots: snapshots(replica, now),
        peers: replica.io.outbox.counters,
        links: cx.links.clone(),
        commit: Some(raft.commit.0),
        applied: Some(machine.applied().0.0),
        age_ms: cx.freshness.age_ms(now),
        flushed: machine.flushed_applied().0.0,
        last_seq: Some(machine.last_seq().0),
        oldest_readable_seq: replica.oldest_readable_seq().0,
        history_floor: replica.rows().floor().map(|floor| floor.0),
        history_ms: replica.apply.history.length_ms(now),
        history_cut: replica.history_cut(now),
        read_only: replica.read_only_reason(),
        alarms: replica.rows().alarms().members(),
        disk_free_bytes: replica.space.free_bytes(),
        disk_total_bytes: replica.space.total_bytes(),
        data_dir_lost: replica.space.data_dir.lost().map(str::to_owned),
        uptime_ms: Some(now.since(node.opened_at.unwrap_or(now)) / 1_000_000),
        wall_ms: node.wall_ms,
        boot_id: replica.config().boot_id.clone(),
        certificates_not_after_s: node.certificates.clone(),
        settings: node.settings.clone(),
        queue: Some(queue),
        log: Some(log),
        memory: Some(memory),
        replay: replica.replay_status(),
        checkpoint: cluster.maintenance.checkpoint_status(),
        verify: cluster.maintenance.verify_status(),
        read_fault: replica.read_faults().last().map(str::to_owned),
        recovery: node.recovery.clone(),
        stages: Stage::ALL.map(summary).into(),
        state: Some(replica.state().name().to_owned()),
        health: Some(node.health.status(cx)),
        rivals: cluster.rivals.status(cx.now),
        replicas: cluster.comparison.status(replica),
        space: Some(replica.used_space()),
        etcd_flags: replica.config().has_etcd_flags,
        archive: replica.archive_status(now),
        standby: replica.config().is_standby,
    }
}

pub(super) fn stats(node: &Node, now: Nanos) -> Stats<EngineReport> {
    let stages = &node.cx.admission.stages;
    let histogram = |stage: Stage| {
        let (summary, buckets) = (Some(stages.summary(stage)), stages.buckets(stage));
        (stage.name().to_owned(), StageHistogram { summary, buckets })
    };
    let events = node.cx.replica.trace().last(EVENTS_SHOWN);
    Stats {
        stages: Stage::ALL.map(histogram).into(),
        events: events.iter().map(|event| serde_json::json!(event)).collect(),
        ..counters(node, now)
    }
}

pub(super) fn counters(node: &Node, now: Nanos) -> Stats<EngineReport> {
    let Node { cx, requests, .. } = node;
    let replica = &cx.replica;
    Stats {
        schema: 1,
        engine: EngineReport { stats: node.engine_stats(), space: replica.used_space() },
        requests: Some(cx.admission.counters.clone()),
        outcomes: cx.admission.outcomes.by_name(),
        queue: requests.writes.queue_status(cx, now),
        reads: ReadStats {
            on_disk: cx.disk.len() as u64,
            scans: cx.gates.len(Gate::Scans) as u64,
            wire_snapshots: cx.page_pins.scans.len() as u64,
            oldest_wire_snapshot: cx.page_pins.scans.oldest().map(|seq| seq.0),
            watches: requests.watches.waiting() as u64,
            delayed_watch_replies: requests.watches.delays(),
        },
        sessions: replica.rows().session_stats(),
        leases: replica.rows().leases().stats(),
        conditions: replica.apply.condition_stats(),
        log: Some(replica.log().stats()),
        tally: Some(replica.tally().counts),
        recent: Some(replica.tally().recent(now)),
        stages: [].into(),
        events: Vec::new(),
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

fn with_roster(replica: &Replica) -> MembersStatus {
    let entries = replica.rows().roster().entries().map(|(node, entry)| RosterEntry {
        node: node.0,
        name: entry.name.clone(),
        planned_at: if entry.is_planned() { entry.address.clone() } else { String::new() },
        pending: entry.pending.map(|pending| pending.name().to_owned()),
    });
    MembersStatus { roster: entries.collect(), ..members(replica) }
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
    latest_members(replica).map(status).collect()
}

fn snapshots(replica: &Replica, now: Nanos) -> Snapshots {
    let sender = &replica.sender;
    let receiver = replica.receiver();
    Snapshots {
        sending: sender.status(now),
        waiting: sender.waiting(now),
        rate_limit: sender.bytes_per_s(),
        receiving: receiver.progress(now),
        installing: receiver.is_installing(),
        refused_reason: receiver.refusal().map(str::to_owned),
        sent: sender.counters,
        received: receiver.counters,
    }
}

/// The members with their latest addresses.
fn latest_members(replica: &Replica) -> impl Iterator<Item = Member> {
    // The log of a removed member usually lacks its removal.
    let remaining = replica.lifecycle().removal().and_then(|removal| removal.members.as_ref());
    remaining.unwrap_or(replica.raft().membership()).members().map(|member| {
        // A member that has moved has announced its new address itself.
        let announced = replica.client_address(member.replica.node);
        Member {
            peer_address: replica.rows().roster().peer_address(member).to_owned(),
            client_address: announced.unwrap_or(&member.client_address).to_owned(),
            ..*member
        }
    })
}
