//! [`NodeConfig`]: the settings of a node.

use crate::types::FEATURES;
use beachdb_base::limits::{DEFAULT_TXN_OPS, RequestMemory};
use beachdb_base::{ClusterUid, Membership, NodeId, ReplicaId, limits};
use beachdb_engine::CompactionOptions;
use beachdb_proto::peer::LEASE_SHIFT;
use beachdb_raft as raft;
use beachdb_sstable::Compression;
use beachdb_store::user::Logins;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The default limit on requests that are admitted and not answered, over all connections. Above
/// it, clients receive `BUSY`. ADMIN requests may use the same amount again, both of this limit and
/// of the limit on queued bytes.
const MAX_QUEUED_REQUESTS: usize = 65_536;
/// Log bytes above the last flush that force a flush even when the memtable is small.
const DEFAULT_LOG_BYTES_BEFORE_FLUSH: u64 = 512 << 20;
/// Default for the log bytes that are kept for followers and for the snapshots that are sent to
/// them. More are kept, up to the size of a snapshot, if as much disk space is free. Above that the
/// log is released, and a follower that was too slow needs another snapshot.
const DEFAULT_MAX_HELD_LOG_BYTES: u64 = 1 << 30;

/// The members of the cluster before its log names any. It is read once, when the data directory is
/// new or newly restored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Bootstrap {
    /// A cluster of this node alone.
    Alone,
    /// These members. Each of them starts with the same list.
    Members(Membership),
    /// The nodes of this list, with their peer addresses. The cluster forms as soon as all of them
    /// are connected. Each node starts with the same list, which includes this one.
    Initial(BTreeMap<NodeId, String>),
    /// A cluster exists. The node waits until its leader sends a log or a snapshot, and never
    /// campaigns before that.
    Join,
}

impl Bootstrap {
    /// Whether a blank node founds a cluster without other nodes.
    pub(crate) fn is_lone(&self) -> bool {
        match self {
            Self::Alone => true,
            Self::Initial(list) => list.len() == 1,
            Self::Members(_) | Self::Join => false,
        }
    }
}

/// Settings of a node. [`NodeConfig::new`] has the defaults.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeConfig {
    /// The data directory; created when missing.
    pub dir: PathBuf,
    /// The data directory of the process, if `dir` is that of a further region in it.
    pub root: Option<PathBuf>,
    /// The cluster's name.
    pub cluster_id: String,
    /// This node's number in it, not 0.
    pub node_id: NodeId,
    /// A random number: the node's incarnation if this open creates the data directory, ignored
    /// otherwise.
    pub new_incarnation: u64,
    /// A random number that differs at every start: the uid of the cluster that this node forms, if
    /// it forms one.
    pub new_cluster: ClusterUid,
    /// Size at which a memtable is flushed.
    pub memtable_bytes: usize,
    /// Capacity of the block cache, including the indexes and filters of open sstables.
    pub cache_bytes: u64,
    /// The compression of new sstables. Versions without compression refuse compressed sstables.
    pub compression: Compression,
    /// Sizes of levels and sstables. `beachd` has no setting for them, but tests make them small.
    pub compaction: CompactionOptions,
    /// Size of a log segment.
    pub segment_bytes: u64,
    /// Log bytes above the last flush that force one.
    pub log_bytes_before_flush: u64,
    /// Free disk space below which puts are refused, so that a full node can still restart and free
    /// space.
    pub reserve_bytes: u64,
    /// The server's idle timeout, as HELLO tells it to clients.
    pub idle_timeout_ms: u32,
    /// Most requests admitted and not yet answered.
    pub max_queued_requests: usize,
    /// The memory limits of requests, of their results, and of entries that a follower cannot
    /// apply.
    pub request_memory: RequestMemory,
    /// The longest list of compares or operations in a transaction; see [`DEFAULT_TXN_OPS`].
    pub max_txn_ops: usize,
    /// The seed of the election timeouts. It must differ at every start.
    pub seed: u64,
    /// Who belongs to the cluster, if the data directory is new.
    pub bootstrap: Bootstrap,
    /// The address that this node advertises to other members; may be empty in a cluster of one.
    pub peer_address: String,
    /// The address that clients use to reach this node; may be empty.
    pub client_address: String,
    /// Raft's timing and windows.
    pub raft: raft::Parameters,
    /// Log entries kept below the last flush, so that a follower a little behind needs no snapshot.
    pub log_tail_entries: u64,
    /// Log bytes that are kept for followers and for the snapshots that are sent to them. More are
    /// kept, up to the size of a snapshot, if as much disk space is free.
    pub max_held_log_bytes: u64,
    /// Size of the pieces in which a snapshot is sent.
    pub snapshot_chunk_bytes: usize,
    /// The limit on snapshot bytes per second, for all followers together; `None`: no limit.
    pub snapshot_rate: Option<u64>,
    /// How long old versions stay readable, once a client has asked for history; 0: as short as
    /// possible.
    pub history_ns: u64,
    /// Most bytes of recent changes in memory. Watches search the sstables for older ones.
    pub change_buffer_bytes: usize,
    /// The limit on sessions; see [`limits::MAX_SESSIONS`]. It must be the same on every node, or
    /// they would evict different sessions. `beachd` has no setting for it, but tests make it
    /// small.
    pub max_sessions: usize,
    /// Whether clients must log in.
    pub logins: Logins,
    /// Identifies the boot of the operating system, for STATUS. Nodes with the same id share a
    /// machine.
    pub boot_id: Option<String>,
    /// Whether the node emits [`Action::Observed`](crate::Action::Observed).
    pub observe: bool,
    /// Large transactions use range deletes above this number of keys. It must be the same on every
    /// node. Only tests change it, to reach range deletes with little data.
    pub max_tombstones: usize,
    /// A blank node waits this long before it forms a cluster from [`Bootstrap::Initial`]. The
    /// members of an existing cluster must dial it within this time.
    pub listen_ns: Option<u64>,
    /// The peer addresses of the other nodes in `--initial-cluster`. While the node is blank, it
    /// asks them for their cluster.
    pub listed: Vec<String>,
    /// The node watches its health. The driver must then carry its pulses.
    pub watches_health: bool,
    /// A leader that watches its health offers the leadership to a better voter.
    pub moves_leader: bool,
    /// Dense sstables use LZ4, whatever `compression` is.
    pub compresses_dense_tables: bool,
    /// The name that the node publishes in the roster: 1 to 260 bytes of printable ASCII without
    /// spaces.
    pub name: Option<String>,
    /// The node does not publish its peer address, because the driver has only guessed it.
    pub keeps_address: bool,
    /// STATUS reports that the node was started with etcd's flags.
    pub has_etcd_flags: bool,
    /// An archiver should report to this node, so the archive is late without reports.
    pub expects_archive: bool,
    /// After a restart, the log is kept for this long, so that a running archiver can report again.
    pub archiver_wait_ns: u64,
    /// STATUS reports that the node is meant to stay a learner.
    pub is_standby: bool,
}

impl NodeConfig {
    /// The defaults of [`limits`] for a node in `dir`. The uid of a new cluster is derived from
    /// `new_incarnation`. The reserve is one segment and one memtable, because a restart may need
    /// that much.
    #[must_use]
    pub fn new(
        dir: impl Into<PathBuf>,
        cluster_id: impl Into<String>,
        node_id: NodeId,
        new_incarnation: u64,
    ) -> Self {
        Self {
            dir: dir.into(),
            root: None,
            cluster_id: cluster_id.into(),
            node_id,
            new_incarnation,
            new_cluster: ClusterUid::drawn(new_incarnation.rotate_left(32) ^ 0xc1u64),
            memtable_bytes: limits::DEFAULT_MEMTABLE_BYTES,
            cache_bytes: limits::DEFAULT_CACHE_BYTES,
            compression: Compression::None,
            compaction: CompactionOptions::default(),
            segment_bytes: limits::DEFAULT_SEGMENT_BYTES,
            log_bytes_before_flush: DEFAULT_LOG_BYTES_BEFORE_FLUSH,
            reserve_bytes: limits::DEFAULT_SEGMENT_BYTES + limits::DEFAULT_MEMTABLE_BYTES as u64,
            idle_timeout_ms: 0,
            max_queued_requests: MAX_QUEUED_REQUESTS,
            request_memory: RequestMemory::default(),
            max_txn_ops: DEFAULT_TXN_OPS,
            seed: new_incarnation,
            bootstrap: Bootstrap::Alone,
            peer_address: String::new(),
            client_address: String::new(),
            raft: raft::Parameters::default(),
            log_tail_entries: limits::LOG_TAIL_ENTRIES,
            max_held_log_bytes: DEFAULT_MAX_HELD_LOG_BYTES,
            change_buffer_bytes: limits::DEFAULT_CHANGE_BUFFER_BYTES,
            snapshot_chunk_bytes: limits::DEFAULT_SNAPSHOT_CHUNK_BYTES,
            snapshot_rate: None,
            history_ns: limits::DEFAULT_HISTORY_NS,
            max_sessions: limits::MAX_SESSIONS,
            logins: Logins::default(),
            boot_id: None,
            observe: false,
            max_tombstones: limits::MAX_TXN_RANGE_KEYS,
            listen_ns: None,
            listed: Vec::new(),
            watches_health: false,
            moves_leader: false,
            compresses_dense_tables: false,
            name: None,
            keeps_address: false,
            has_etcd_flags: false,
            expects_archive: false,
            archiver_wait_ns: 0,
            is_standby: false,
        }
    }

    /// The features that this node announces in the HELLO between nodes. The low bits are
    /// [`FEATURES`]. The highest 16 bits are the milliseconds for which the node honors a leader's
    /// read lease. They are 0 if it may forget that promise in a restart.
    #[must_use]
    pub fn features(&self) -> u64 {
        let raft = &self.raft;
        let kept_ms = raft.lease_drift_ppm.map_or(0, |_| raft.election_timeout_ns / 1_000_000);
        FEATURES | (kept_ms.min(u64::from(u16::MAX)) << LEASE_SHIFT)
    }

    /// The data directory of the process.
    pub(crate) fn root(&self) -> &Path {
        self.root.as_deref().unwrap_or(&self.dir)
    }

    /// The settings of raft.
    pub(crate) const fn raft_config(&self, id: ReplicaId) -> raft::Config {
        raft::Config { id, seed: self.seed, settings: self.raft, trace: self.observe }
    }
}
