//! STATUS and MEMBERS.

use super::Document;
use beachdb_base::MemberRole;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The body of STATUS.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Status {
    pub version: Option<String>,
    pub node: Option<u64>,
    pub cluster: Option<String>,
    pub cluster_uid: Option<String>,
    pub region: Option<u64>,
    pub formed_ms: Option<u64>,
    pub incarnation: Option<String>,
    pub role: Option<String>,
    pub term: Option<u64>,
    pub leader: Option<u64>,
    /// Such as `serving`, `restored`, `conflict`, or `removed`. An older node has none.
    pub state: Option<String>,
    pub health: Option<Health>,
    pub rivals: Vec<Rival>,
    pub replicas: Replicas,
    pub ready: bool,
    pub last_seq: Option<u64>,
    pub not_ready_reason: Option<String>,
    /// Empty while the node waits to be added to a cluster.
    pub members: Vec<Member>,
    pub snapshots: Snapshots,
    pub links: Vec<Link>,
    pub commit: Option<u64>,
    pub applied: Option<u64>,
    pub read_only: Option<String>,
    pub alarms: Vec<u64>,
    pub space: Option<beachdb_base::usage::Space>,
    pub disk_free_bytes: Option<u64>,
    pub disk_total_bytes: Option<u64>,
    pub data_dir_lost: Option<String>,
    pub uptime_ms: Option<u64>,
    pub wall_ms: Option<u64>,
    pub boot_id: Option<String>,
    pub certificates_not_after_s: CertificateExpiry,
    pub settings: Option<Settings>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub etcd_flags: bool,
    pub queue: Option<Queue>,
    pub log: Option<Log>,
    pub memory: Option<Memory>,
    pub checkpoint: Option<Checkpoint>,
    pub verify: Option<Document<Verify>>,
    pub read_fault: Option<String>,
    pub history_cut: Option<HistoryCut>,
    /// By the name of the stage.
    pub stages: BTreeMap<String, StageSummary>,
}

/// A node of another cluster that clients may take for this one.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Rival {
    pub peer_address: String,
    pub cluster_uid: Option<String>,
}

/// How the data of a member compares with that of the others.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Replicas {
    /// The members whose data differs from that of this node.
    pub differs_from: Vec<u64>,
    /// The members whose data differs from that of a majority, perhaps including this node.
    pub outliers: Vec<u64>,
}

/// What a member has measured about itself and its links.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Health {
    pub pulse_ms: u64,
    pub timer_delay_ms: u64,
    pub longest_sync_ms: u64,
    pub resumed_ms: Option<u64>,
    pub peers: Vec<PeerHealth>,
}

/// The link to one other member.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
#[non_exhaustive]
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

    /// The number of committed entries that the node has not applied.
    #[must_use]
    pub fn lag(&self) -> Option<u64> {
        Some(self.commit?.saturating_sub(self.applied?))
    }

    #[must_use]
    pub fn member(&self, node: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }
}

/// The body of MEMBERS.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Members {
    pub cluster: String,
    pub cluster_uid: Option<String>,
    /// The node that has replied.
    pub node: u64,
    pub leader: Option<u64>,
    pub index: u64,
    pub committed: bool,
    pub members: Vec<Member>,
    /// The names of members, and the changes that wait. Older nodes send none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roster: Vec<RosterEntry>,
}

/// A member or a planned member in the roster.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct RosterEntry {
    pub node: u64,
    /// Empty if it has none.
    pub name: String,
    /// Where a planned member will listen; empty for a member.
    pub planned_at: String,
    /// `learner`, `voter`, `initial`, `promote`, or `remove`; `None` if no change waits.
    pub pending: Option<String>,
}

impl Members {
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
    pub fn member(&self, node: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Member {
    pub node: u64,
    pub incarnation: String,
    pub role: String,
    pub peer_address: String,
    pub client_address: String,
    /// Only the leader reports this, and only for the other members.
    pub progress: Option<Progress>,
}

impl Member {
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

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Progress {
    pub state: String,
    pub matched: u64,
    pub caught_up: bool,
    pub recent: bool,
}

/// The snapshots that a leader sends to lagging followers.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Snapshots {
    pub sending: Vec<Transfer>,
    pub waiting: Vec<Document<WaitingTransfer>>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Transfer {
    pub to: u64,
    pub bytes: u64,
    pub acked: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct WaitingTransfer {
    pub to: u64,
    pub reason: Option<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Link {
    pub node: u64,
    pub lane: String,
    pub state: String,
    pub incarnation: Option<String>,
    pub queued_bytes: u64,
    pub slow: bool,
    pub dropped: u64,
}

impl Link {
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.state == "up"
    }
}

/// Seconds since 1970, for each port that uses TLS.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CertificateExpiry {
    pub client: Option<u64>,
    pub peer: Option<u64>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Settings {
    #[serde(rename = "data-dir")]
    pub data_dir: Option<String>,
    pub join: Option<bool>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Queue {
    pub requests: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Log {
    pub last_index: u64,
    pub live_bytes: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Memory {
    pub memtable_bytes: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Checkpoint {
    pub dir: String,
    pub state: String,
    pub last_seq: Option<u64>,
    pub bytes: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Verify {
    pub done: bool,
    pub bytes: u64,
    pub total_bytes: u64,
    pub tables: u64,
    pub segments: u64,
    pub damaged: u64,
    pub faults: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct StageSummary {
    pub p50_us: Option<f64>,
}

/// The last time that the node has dropped history earlier than it should.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HistoryCut {
    pub reason: String,
    pub before_seq: u64,
    pub ago_ms: u64,
}
