//! STATUS and MEMBERS.

use beachdb_base::MemberRole;
use beachdb_base::trace::StageSummary;
use beachdb_base::usage::LogStats;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The body of STATUS.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Status {
    pub schema: u32,
    pub version: Option<String>,
    pub node: Option<u64>,
    pub cluster: Option<String>,
    pub cluster_uid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<u64>,
    pub formed_ms: Option<u64>,
    pub incarnation: Option<String>,
    pub role: Option<String>,
    pub term: Option<u64>,
    pub leader: Option<u64>,
    pub ready: bool,
    pub not_ready_reason: Option<String>,
    /// Empty while the node waits to be added to a cluster.
    pub members: Vec<MemberStatus>,
    pub transfer_target: Option<u64>,
    pub snapshots: Snapshots,
    pub peers: PeerCounters,
    pub links: Vec<LinkStatus>,
    pub commit: Option<u64>,
    pub applied: Option<u64>,
    pub age_ms: Option<u64>,
    pub flushed: u64,
    pub last_seq: Option<u64>,
    pub oldest_readable_seq: u64,
    pub history_floor: Option<u64>,
    pub history_ms: Option<u64>,
    pub history_cut: Option<HistoryCut>,
    pub read_only: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub alarms: Vec<u64>,
    pub disk_free_bytes: Option<u64>,
    pub disk_total_bytes: Option<u64>,
    pub data_dir_lost: Option<String>,
    pub uptime_ms: Option<u64>,
    pub wall_ms: Option<u64>,
    pub boot_id: Option<String>,
    pub certificates_not_after_s: CertificateExpiry,
    pub settings: Option<Settings>,
    pub queue: Option<QueueStatus>,
    pub log: Option<LogStats>,
    pub memory: Option<MemoryStatus>,
    pub replay: ReplayStatus,
    pub recovery: Vec<String>,
    pub checkpoint: Option<Checkpoint>,
    pub verify: Option<Verify>,
    pub read_fault: Option<String>,
    /// By the name of the stage.
    pub stages: BTreeMap<String, StageSummary>,
    pub state: Option<String>,
    pub health: Option<Health>,
    pub rivals: Vec<RivalStatus>,
    pub replicas: ReplicasStatus,
    pub space: Option<beachdb_base::usage::Space>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub etcd_flags: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveStatus>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
}

/// How much a restore from the archive would lose now, as far as one node knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ArchiveStatus {
    pub expected: bool,
    pub late: bool,
    pub index: Option<u64>,
    pub lag_entries: Option<u64>,
    pub lag_ms: Option<u64>,
    pub silent_ms: Option<u64>,
}

/// A node of another cluster that clients may take for this one.
#[derive(Clone, PartialEq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct RivalStatus {
    pub peer_address: String,
    pub cluster_uid: Option<String>,
}

/// The field `replicas` of STATUS.
#[derive(Clone, PartialEq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ReplicasStatus {
    pub differs_from: Vec<u64>,
    pub outliers: Vec<u64>,
}

/// What a member has measured about itself and its links.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Health {
    pub cause: Option<String>,
    pub sends_clients_away: bool,
    pub lag_ms: u64,
    pub pulse_ms: u64,
    pub timer_delay_ms: u64,
    pub longest_sync_ms: u64,
    pub resumed_ms: Option<u64>,
    pub peers: Vec<PeerHealth>,
}

/// The link to one other member.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct PeerHealth {
    pub node: u64,
    pub unanswered_ms: u64,
    pub round_trip_us: u64,
    pub tcp_round_trip_us: u64,
    pub loss_percent: u64,
}

impl Status {
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.role.as_deref() == Some("leader")
    }

    /// Whether the node is marked as a standby, and has not become a voter since.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        let own = self.node.and_then(|node| self.member(node));
        self.standby && !own.is_some_and(MemberStatus::is_voter)
    }

    /// The number of committed entries that the node has not applied.
    #[must_use]
    pub fn lag(&self) -> Option<u64> {
        Some(self.commit?.saturating_sub(self.applied?))
    }

    #[must_use]
    pub fn member(&self, node: u64) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.node == node)
    }
}

/// The body of MEMBERS: who belongs to the cluster, as far as this node knows.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
pub struct MembersStatus {
    #[serde(default)]
    pub schema: u32,
    pub cluster: String,
    pub cluster_uid: Option<String>,
    pub node: u64,
    pub leader: Option<u64>,
    #[serde(default)]
    pub term: u64,
    pub index: u64,
    pub committed: bool,
    pub transfer_target: Option<u64>,
    pub members: Vec<MemberStatus>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roster: Vec<RosterEntry>,
}

/// A member or a planned member in the roster.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct RosterEntry {
    pub node: u64,
    pub name: String,
    pub planned_at: String,
    pub pending: Option<String>,
}

impl RosterEntry {
    /// Whether it was added as a voter, so that the leader promotes it when it has caught up.
    #[must_use]
    pub fn will_vote(&self) -> bool {
        matches!(self.pending.as_deref(), Some("voter" | "initial"))
    }
}

impl MembersStatus {
    /// The planned members that have not joined yet.
    pub fn planned(&self) -> impl Iterator<Item = &RosterEntry> {
        // The roster lags behind a change of members until that change is applied.
        let has_joined = |address| self.members.iter().any(|it| it.peer_address == address);
        self.roster
            .iter()
            .filter(move |it| !it.planned_at.is_empty() && !has_joined(&*it.planned_at))
    }

    /// Whether the leader has replied. Other nodes may lag.
    #[must_use]
    pub fn is_from_leader(&self) -> bool {
        self.leader == Some(self.node)
    }

    #[must_use]
    pub fn member(&self, node: u64) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.node == node)
    }
}

/// A member of the cluster, for STATUS and MEMBERS.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct MemberStatus {
    pub node: u64,
    pub incarnation: String,
    pub role: String,
    pub peer_address: String,
    pub client_address: String,
    pub progress: Option<ProgressStatus>,
}

impl MemberStatus {
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.role == MemberRole::Voter.name()
    }

    #[must_use]
    pub fn is_learner(&self) -> bool {
        self.role == MemberRole::Learner.name()
    }

    /// Whether the node with this STATUS runs on the member's data directory.
    #[must_use]
    pub fn has_incarnation_of(&self, status: &Status) -> bool {
        status.incarnation.as_ref() == Some(&self.incarnation)
    }

    /// Whether the member has recently responded to the leader; `None` without `progress`.
    #[must_use]
    pub fn responds(&self) -> Option<bool> {
        self.progress.as_ref().map(|progress| progress.recent)
    }
}

/// What a leader knows of a follower, for STATUS.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct ProgressStatus {
    pub state: String,
    /// Its log equals the leader's up to here.
    pub matched: u64,
    #[serde(default)]
    pub next: u64,
    #[serde(default)]
    pub in_flight: u64,
    pub caught_up: bool,
    pub recent: bool,
}

/// The snapshots that are being sent or received.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Snapshots {
    pub sending: Vec<TransferStatus>,
    pub waiting: Vec<WaitingStatus>,
    pub rate_limit: Option<u64>,
    pub receiving: Option<ReceiveStatus>,
    pub installing: bool,
    pub refused_reason: Option<String>,
    pub sent: SnapshotSendCounters,
    pub received: SnapshotReceiveCounters,
}

/// A transfer, for STATUS.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct TransferStatus {
    pub to: u64,
    /// The last entry in the snapshot.
    #[serde(default)]
    pub index: u64,
    pub bytes: u64,
    /// How much of it the receiver has written.
    pub acked: u64,
    #[serde(default)]
    pub bytes_per_s: u64,
}

/// A follower that needs a snapshot and is not being sent one, for STATUS.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct WaitingStatus {
    pub to: u64,
    #[serde(default)]
    pub failures: u32,
    /// Why the last one did; `null`: it waits for its turn.
    pub reason: Option<String>,
    #[serde(default)]
    pub retry_ms: u64,
}

/// A connection that this node dials, for STATUS. It sends messages on it; it receives on those
/// that others dial.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
pub struct LinkStatus {
    pub node: u64,
    pub lane: String,
    #[serde(default)]
    pub address: String,
    pub state: String,
    pub incarnation: Option<String>,
    pub connected_ms: Option<u64>,
    pub last_heard_ms: Option<u64>,
    pub round_trip_us: Option<u64>,
    pub queued_bytes: u64,
    /// Whether the peer does not keep up: bytes wait for a second, or messages had to be dropped a
    /// moment ago.
    pub slow: bool,
    #[serde(default)]
    pub sent: u64,
    /// Messages dropped because too many bytes waited.
    pub dropped: u64,
    #[serde(default)]
    pub dials_failed: u64,
    /// Why the last one failed, or the last connection ended; `null` if none did.
    pub last_error: Option<String>,
    #[serde(default)]
    pub inbound: u64,
}

impl LinkStatus {
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.state == "up"
    }
}

/// Seconds since 1970, for each port that uses TLS.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct CertificateExpiry {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<u64>,
}

impl CertificateExpiry {
    /// The name of each port that uses TLS, with its time.
    pub fn by_port(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let ports = [("client", self.client), ("peer", self.peer)];
        ports.into_iter().filter_map(|(port, at)| Some((port, at?)))
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Settings {
    #[serde(rename = "data-dir")]
    pub data_dir: Option<String>,
    pub join: Option<bool>,
    #[serde(flatten)]
    pub others: serde_json::Map<String, serde_json::Value>,
}

/// Bytes of data in memory, for STATUS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct MemoryStatus {
    #[serde(default)]
    pub queue_bytes: u64,
    #[serde(default)]
    pub log_bytes: u64,
    pub memtable_bytes: u64,
}

/// The last time that the node dropped history early.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct HistoryCut {
    pub reason: String,
    pub before_seq: u64,
    pub ago_ms: u64,
}

/// The last checkpoint, or the one that is being made.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Checkpoint {
    pub dir: String,
    pub state: String,
    pub error: Option<String>,
    pub applied: Option<u64>,
    pub last_seq: Option<u64>,
    #[serde(default)]
    pub done_bytes: u64,
    pub bytes: u64,
    #[serde(default)]
    pub ms: u64,
}

/// The last check of all files, or the one that is under way.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Verify {
    pub done: bool,
    pub rate: Option<u64>,
    #[serde(default)]
    pub ms: u64,
    #[serde(flatten)]
    pub report: beachdb_base::usage::ScrubReport,
}

/// A snapshot that is being received, for STATUS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ReceiveStatus {
    pub index: u64,
    pub bytes: u64,
    pub written: u64,
    pub bytes_per_s: u64,
}

/// How far the replay of the log is, for STATUS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ReplayStatus {
    /// The applied index when the node opened, before any entry was replayed.
    pub from_index: u64,
    /// Where the replay ends; `null` until an entry of its leader's own term is known to be
    /// committed.
    pub to_index: Option<u64>,
    pub done: bool,
}

/// Messages since start-up, for STATUS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct PeerCounters {
    pub sent: u64,
    pub received: u64,
    /// Not for this replica: dropped.
    pub misaddressed: u64,
    /// From another cluster of the same name: dropped.
    pub other_cluster: u64,
    /// Held back for a sync, and not sent because the term moved on.
    pub dropped_stale: u64,
    /// Held back for a sync, and not sent because too many waited.
    pub dropped_full: u64,
    /// Appends not taken because too much of the log waits to be applied.
    pub dropped_no_room: u64,
}

/// Transfers since start-up, for STATUS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct SnapshotSendCounters {
    pub started: u64,
    /// Installed by their receiver.
    pub completed: u64,
    /// Given up: silence, a refusal, or an unreadable file.
    pub failed: u64,
    pub chunks: u64,
    /// Bytes in them, those that were sent again included.
    pub bytes: u64,
    /// Times that a transfer went back after a loss.
    pub rewinds: u64,
}

/// Transfers since start-up, for STATUS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct SnapshotReceiveCounters {
    pub started: u64,
    pub installed: u64,
    /// Refused or failed: no space, a damaged file, an impossible description.
    pub refused: u64,
    /// Replaced by another one, or forgotten.
    pub abandoned: u64,
    pub bytes: u64,
    /// Bytes that were received again after a loss.
    pub repeated_bytes: u64,
    /// Chunks that were damaged, came in the wrong order, or did not fit in the queue.
    pub dropped_chunks: u64,
}

/// The present state of the queue, for STATUS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
pub struct QueueStatus {
    pub requests: u64,
    #[serde(default)]
    pub bytes: u64,
    #[serde(default)]
    pub max_requests: u64,
    #[serde(default)]
    pub max_bytes: u64,
    #[serde(default)]
    pub served_per_s: u64,
    #[serde(default)]
    pub retry_after_ms: u32,
}
