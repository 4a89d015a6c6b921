//! The documents of STATUS and STATS. Their JSON is a stable interface: fields are added, never
//! renamed or removed, and `schema` counts incompatible changes.

use crate::cluster::health::HealthStatus;
use crate::replica::apply::ReplayStatus;
use crate::replica::raft::outbox::PeerCounters;
use crate::replica::snapshots::receive::SnapshotReceiveCounters;
use crate::replica::snapshots::send::SnapshotSendCounters;
use crate::requests::admission::{QueueStatus, RequestCounters};
use crate::{
    CheckpointStatus, ConditionStats, Outcomes, Recent, SessionStats, Tally, VerifyStatus,
};
use beachdb_base::recorder::TraceRecord;
use beachdb_base::trace::{StageBuckets, StageSummary};
use beachdb_proto::documents::{
    LinkStatus, MemberStatus, MemoryStatus, ReplicasStatus, RivalStatus, TransferStatus,
    WaitingStatus,
};
use beachdb_raft::LogStats;
use serde::Serialize;
use std::collections::BTreeMap;

/// Trace events shown in STATS.
pub(crate) const EVENTS_SHOWN: usize = 32;

/// The body of STATUS: the node and its place in the cluster.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Status {
    /// 1.
    pub schema: u32,
    /// beachd's version.
    pub version: &'static str,
    /// This node's number.
    pub node: u64,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's uid, hexadecimal: drawn when it was formed; `null` while the node belongs to
    /// none.
    pub cluster_uid: Option<String>,
    /// The number of this region; absent if the cluster has never used regions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<u64>,
    /// Milliseconds since this process has formed the cluster with other nodes, on an empty
    /// directory; `null` if it has not.
    pub formed_ms: Option<u64>,
    /// This node's incarnation, hexadecimal.
    pub incarnation: String,
    /// `follower`, `pre-candidate`, `candidate`, or `leader`.
    pub role: &'static str,
    /// The current term.
    pub term: u64,
    /// The leader's number; `null` when none is known.
    pub leader: Option<u64>,
    /// Whether reads are served here, and writes here or by the leader.
    pub ready: bool,
    /// Why not; `null` when it is ready.
    pub not_ready_reason: Option<String>,
    /// Who belongs to the cluster, by node number; empty on a node that waits to be added.
    pub members: Vec<MemberStatus>,
    /// The node that leadership is being handed to; `null` when it is not.
    pub transfer_target: Option<u64>,
    /// The snapshots that are being sent or received.
    pub snapshots: SnapshotStatus,
    /// Messages to and from other nodes.
    pub peers: PeerCounters,
    /// Connections to other nodes.
    pub links: Vec<LinkStatus>,
    /// Everything up to here is committed.
    pub commit: u64,
    /// Everything up to here is applied.
    pub applied: u64,
    /// Milliseconds since the node last knew that it had applied everything that its leader had
    /// committed, as a stale read would tell; `null`: never since it started.
    pub age_ms: Option<u64>,
    /// A restart would find everything up to here without the log.
    pub flushed: u64,
    /// The last sequence number given out.
    pub last_seq: u64,
    /// Reads below this sequence number get SNAPSHOT_TOO_OLD.
    pub oldest_readable_seq: u64,
    /// All changes from this sequence number on are kept; `null`: there is no history, because no
    /// client has used it.
    pub history_floor: Option<u64>,
    /// For how many milliseconds there have been changes above the floor; `null`: not known since
    /// the start of the node.
    pub history_ms: Option<u64>,
    /// The last time that this node has cut the history early; `null` once that no longer matters.
    pub history_cut: Option<crate::CutStatus>,
    /// Why this node cannot store puts; `null` if it can. The alarms of clients are only in
    /// `alarms`.
    pub read_only: Option<String>,
    /// The member numbers of the alarms that clients have raised; absent if there are none. Puts
    /// are refused while there is one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub alarms: Vec<u64>,
    /// Free disk space as last measured; `null` before.
    pub disk_free_bytes: Option<u64>,
    /// The size of the file system; `null` if it is not known.
    pub disk_total_bytes: Option<u64>,
    /// Why the files of this node are gone or inaccessible, and what to do; `null` while they are
    /// in place.
    pub data_dir_lost: Option<String>,
    /// Milliseconds since the first event.
    pub uptime_ms: u64,
    /// The machine's wall clock in milliseconds since 1970, for display only; `null` if the driver
    /// has none.
    pub wall_ms: Option<u64>,
    /// Identifies the boot of the operating system. Nodes with the same id share a machine. `null`
    /// if the system has no such id.
    pub boot_id: Option<String>,
    /// When the certificates of the ports expire.
    pub certificates_not_after_s: CertificateExpiry,
    /// The settings of the driver by name, `null` where it has none; see
    /// [`Node::set_settings`](crate::Node::set_settings).
    pub settings: serde_json::Value,
    /// The queue of requests.
    pub queue: QueueStatus,
    /// The log.
    pub log: LogStats,
    /// Where data is in memory.
    pub memory: MemoryStatus,
    /// How far replay is.
    pub replay: ReplayStatus,
    /// What recovery found; one line of text a part.
    pub recovery: Vec<String>,
    /// The last checkpoint, or the one that is being made; `null`: none since the start.
    pub checkpoint: Option<CheckpointStatus>,
    /// The last check of all files, or the one that is under way; `null`: none since the start.
    pub verify: Option<VerifyStatus>,
    /// The last read error of an sstable, for a client or for another node; `null`: there was none
    /// since the start, or a check of all files that began later found no damage.
    pub read_fault: Option<String>,
    /// Where the time goes.
    pub stages: Stages,
    /// Its relation to its cluster.
    pub state: &'static str,
    /// Whether it serves its clients well.
    pub health: HealthStatus,
    /// The other clusters that clients may take for this one.
    pub rivals: Vec<RivalStatus>,
    /// The comparison of its data with that of the other members.
    pub replicas: ReplicasStatus,
    /// The estimated bytes of its data, by kind.
    pub space: beachdb_base::usage::Space,
    /// It was started with etcd's flags.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub etcd_flags: bool,
}

/// The snapshots that are being sent or received, for STATUS.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct SnapshotStatus {
    /// To followers.
    pub sending: Vec<TransferStatus>,
    /// Followers that need one and are not being sent one now.
    pub waiting: Vec<WaitingStatus>,
    /// The limit on bytes per second, for all followers together; `null`: no limit.
    pub rate_limit: Option<u64>,
    /// From the leader; `null` when none is.
    pub receiving: Option<ReceiveStatus>,
    /// Whether one is being installed.
    pub installing: bool,
    /// Why the last one from a leader was refused; `null` when none was, or one was taken since.
    pub refused_reason: Option<String>,
    /// Sent since start-up.
    pub sent: SnapshotSendCounters,
    /// Received since start-up.
    pub received: SnapshotReceiveCounters,
}

/// A snapshot that is being received, for STATUS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct ReceiveStatus {
    /// The last entry in it.
    pub index: u64,
    /// Its size.
    pub bytes: u64,
    /// How much of it is written.
    pub written: u64,
    /// Bytes written in the last second, about.
    pub bytes_per_s: u64,
}

/// When the certificates of the ports expire, in seconds since 1970. The keys are `client` and
/// `peer`, for the ports that use TLS.
pub type CertificateExpiry = BTreeMap<&'static str, u64>;

/// One summary a stage, with their names.
pub(crate) type Stages = BTreeMap<&'static str, StageSummary>;

/// A stage in STATS.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct StageDetail {
    /// As in STATUS.
    #[serde(flatten)]
    pub summary: StageSummary,
    /// Its histogram since start-up.
    pub buckets: StageBuckets,
}

/// The body of STATS: figures of the engine and the node.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Stats {
    /// 1.
    pub schema: u32,
    /// The engine's own figures.
    pub engine: serde_json::Value,
    /// Requests since start-up.
    pub requests: RequestCounters,
    /// The answers to them, by request and outcome.
    pub outcomes: Outcomes,
    /// The queue of requests.
    pub queue: QueueStatus,
    /// Reads now.
    pub reads: ReadStats,
    /// Sessions for exactly-once writes.
    pub sessions: SessionStats,
    /// Leases.
    pub leases: crate::LeaseStats,
    /// Compare-and-set since start-up.
    pub conditions: ConditionStats,
    /// The log.
    pub log: LogStats,
    /// Elections, leaders, proposals, and pauses since start-up.
    pub tally: Tally,
    /// The leader changes and pauses of the last quarter of an hour, at most 16 of each.
    pub recent: Recent,
    /// Where the time goes.
    pub stages: BTreeMap<&'static str, StageDetail>,
    /// The last events, oldest first.
    pub events: Vec<TraceRecord>,
}

/// Reads now, for STATS.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct ReadStats {
    /// Gets and scan slices that wait for the disk.
    pub on_disk: u64,
    /// Scans between two slices.
    pub scans: u64,
    /// Read snapshots that are pinned for the next page of a scan.
    pub wire_snapshots: u64,
    /// The oldest of them; `null` when there is none.
    pub oldest_wire_snapshot: Option<u64>,
    /// Watches that wait for a change, or whose reply is delayed.
    pub watches: u64,
    /// Replies to watches that were delayed since the start, because their changes had many
    /// watchers.
    pub delayed_watch_replies: u64,
}

/// The JSON text of a status document.
pub(crate) fn json(document: &impl Serialize) -> String {
    serde_json::to_string(document).expect("documents have string keys and finite numbers")
}
