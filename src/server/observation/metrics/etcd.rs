//! The metrics that etcd's alert rules and dashboard read, with etcd's names and labels.

use super::{BOUNDS, Durations, Info, Kind, Label, LabelValue, Sample, Scrape, TABLE, Value};
use beachdb_base::NodeId;
use beachdb_base::trace::Stage;
use beachdb_etcd::{CallObserver, Code, GrpcMethod};
use beachdb_etcd::{Version, WatchFigure};
use beachdb_node::{EngineReport, Node};
use beachdb_proto::documents::{Stats, Status};
use beachdb_raft::Role;
use std::cell::{Cell, RefCell, RefMut};

macro_rules! table {
    ($($metric:ident = $kind:ident $name:literal [$($label:literal),*] $help:literal;)+) => {
        #[derive(Clone, Copy, Debug)]
        enum EtcdMetric { $($metric,)+ }

        /// The rows that follow [`TABLE`], in the order of `EtcdMetric`.
        pub(super) const ETCD_TABLE: &[Info] = &[$(Info {
            group: "Under etcd's names", kind: Kind::$kind, name: $name, labels: &[$($label),*], help: $help,
        },)+];
    };
}

table! {
    Version = Gauge "etcd_server_version" ["server_version"] "Always 1; the label is the version of etcd that BeachDB reports.";
    ClusterVersion = Gauge "etcd_cluster_version" ["cluster_version"] "Always 1; the label is the major and minor version of etcd that BeachDB reports.";
    ServerId = Gauge "etcd_server_id" ["server_id"] "Always 1; the label is this node's number in hexadecimal.";
    HasLeader = Gauge "etcd_server_has_leader" [] "Whether this node knows a leader.";
    IsLeader = Gauge "etcd_server_is_leader" [] "Whether this node leads.";
    LeaderChanges = Counter "etcd_server_leader_changes_seen" [] "Leader changes that this node observed.";
    ProposalsFailed = Counter "etcd_server_proposals_failed" [] "Calls of etcd's API that may change keys or leases, and that timed \
        out, found no leader, or were canceled.";
    ProposalsCommitted = Counter "etcd_server_proposals_committed" [] "The commit index.";
    ProposalsApplied = Counter "etcd_server_proposals_applied" [] "The index of the last applied entry.";
    ProposalsPending = Gauge "etcd_server_proposals_pending" [] "Entries in this node's log that are not applied yet.";
    SlowApplies = Counter "etcd_server_slow_apply" [] "Groups of entries that took over 100 ms to apply.";
    LateHeartbeats = Counter "etcd_server_heartbeat_send_failures" [] "Heartbeats that this node sent more than one interval late.";
    Keys = Gauge "etcd_debugging_mvcc_keys_total" [] "An estimate of the keys that have a value, from samples of the sstables. Until \
        the next flush, each native PUT counts as a new key, and a native range delete does not count.";
    Puts = Counter "etcd_mvcc_put" [] "Puts that this node has applied since its start, including native puts and those sent to other nodes.";
    Deletes = Counter "etcd_mvcc_delete" [] "Keys that this node has deleted since its start, except by native range deletes.";
    Ranges = Counter "etcd_mvcc_range" [] "Range and RangeStream calls that have succeeded at this node.";
    Txns = Counter "etcd_mvcc_txn" [] "Txn calls that have succeeded at this node.";
    WatchStreams = Gauge "etcd_debugging_mvcc_watch_stream_total" [] "Open Watch calls.";
    Watchers = Gauge "etcd_debugging_mvcc_watcher_total" [] "Watches in all open Watch calls.";
    PendingEvents = Gauge "etcd_debugging_mvcc_pending_events_total" [] "Events in watch responses that clients have not \
        read yet. Events that are not in a response yet do not count.";
    Quota = Gauge "etcd_server_quota_backend_bytes" [] "The size of the database at which puts would be refused: its present size plus \
        the free disk space beyond the reserve.";
    Size = Gauge "etcd_mvcc_db_total_size_in_bytes" [] "Bytes of sstables and memtables, as in etcdctl endpoint status.";
    SizeInUse = Gauge "etcd_mvcc_db_total_size_in_use_in_bytes" [] "The same value, because compactions free unused space without a \
        defragmentation.";
    LogSyncTime = Histogram "etcd_disk_wal_fsync_duration_seconds" [] "Time to write and sync a group of log records.";
    CommitTime = Histogram "etcd_disk_backend_commit_duration_seconds" [] "Time to write and sync a manifest edit, which commits a \
        flush or a compaction.";
    SendFailures = Counter "etcd_network_peer_sent_failures" ["To"] "Messages to a member that were dropped, and failed attempts to \
        connect to it. The label is its node number in hexadecimal.";
    RoundTrip = Histogram "etcd_network_peer_round_trip_time_seconds" ["To"] "Round trips of the pings to a member, one each second.";
    PeerSent = Counter "etcd_network_peer_sent_bytes" ["To"] "Bytes sent to a member.";
    PeerReceived = Counter "etcd_network_peer_received_bytes" ["From"] "Bytes received from a member.";
    ClientSent = Counter "etcd_network_client_grpc_sent_bytes" [] "Bytes sent to clients of etcd's API.";
    ClientReceived = Counter "etcd_network_client_grpc_received_bytes" [] "Bytes received from clients of etcd's API.";
    Started = Counter "grpc_server_started" ["grpc_method", "grpc_service", "grpc_type"] "Calls of etcd's API that have begun.";
    Received = Counter "grpc_server_msg_received" ["grpc_method", "grpc_service", "grpc_type"] "Requests in calls of etcd's API. A unary \
        call counts when it begins.";
    Sent = Counter "grpc_server_msg_sent" ["grpc_method", "grpc_service", "grpc_type"] "Responses in calls of etcd's API.";
    Handled = Counter "grpc_server_handled" ["grpc_code", "grpc_method", "grpc_service", "grpc_type"] "Calls of etcd's API that have \
        ended, in gRPC or JSON. Most series begin with their first call. A call that its client cancels at its \
        deadline counts as DeadlineExceeded. A Lock or Campaign call that reaches its deadline counts as Canceled.";
    HandlingTime = Histogram "grpc_server_handling_seconds" ["grpc_method", "grpc_service", "grpc_type"] "Time from the turn of the \
        event loop that receives a call to the turn that ends it. Lock and Campaign calls are not measured, because they wait for other clients.";
    VirtualMemory = Gauge "process_virtual_memory_bytes" [] "Virtual memory, including reserved addresses that are not in use.";
}

/// The names of gRPC's status codes, by their numbers.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
const CANCELED: usize = 1;
/// etcd's default for a slow apply step.
const SLOW_APPLY_NS: u64 = 100_000_000;

fn add(out: &mut Scrape, metric: EtcdMetric, values: &[LabelValue], value: Value) {
    debug_assert_eq!(values.len(), ETCD_TABLE[metric as usize].labels.len(), "{metric:?}");
    let labels = std::array::from_fn(|at| values.get(at).copied());
    out.samples.push(Sample { row: TABLE.len() + metric as usize, labels, value });
}

const fn word(word: &'static str) -> LabelValue {
    LabelValue::Plain(Label::Word(word))
}

/// Adds the figures of the node.
pub fn add_node(
    out: &mut Scrape,
    node: &Node,
    status: &Status,
    stats: &Stats<EngineReport>,
    version: Version,
) {
    let mut set = |metric, value| add(out, metric, &[], Value::Whole(value));
    let (raft, applied) = (node.raft().status(), node.applied().0);
    set(EtcdMetric::HasLeader, raft.leader.is_some().into());
    set(EtcdMetric::IsLeader, (raft.role == Role::Leader).into());
    if let Some(tally) = stats.tally {
        set(EtcdMetric::LeaderChanges, tally.leader_changes);
    }
    set(EtcdMetric::ProposalsCommitted, raft.commit.0);
    set(EtcdMetric::ProposalsApplied, applied);
    set(EtcdMetric::ProposalsPending, raft.last.0.0.saturating_sub(applied));
    set(EtcdMetric::LateHeartbeats, node.raft().late_heartbeats());

    let keys = node.key_counts();
    set(EtcdMetric::Keys, keys.keys);
    set(EtcdMetric::Puts, keys.puts);
    set(EtcdMetric::Deletes, keys.deletes);

    let engine = &stats.engine.stats;
    let size = engine.table_bytes + engine.memtable_bytes + engine.frozen_bytes;
    set(EtcdMetric::Size, size);
    set(EtcdMetric::SizeInUse, size);
    if let Some(free) = status.disk_free_bytes {
        // The node refuses puts if less than the reserve is free.
        set(EtcdMetric::Quota, size + free.saturating_sub(node.config().reserve_bytes));
    }

    add(out, EtcdMetric::ServerId, &[LabelValue::Hex(node.replica().node.0)], Value::Whole(1));
    add(out, EtcdMetric::Version, &[LabelValue::Version(version)], Value::Whole(1));
    add(
        out,
        EtcdMetric::ClusterVersion,
        &[LabelValue::Release(version.release())],
        Value::Whole(1),
    );
    let slow = node.stages().split(Stage::Apply, &[SLOW_APPLY_NS])[1];
    add(out, EtcdMetric::SlowApplies, &[], Value::Whole(slow));
    let counts = node.stages().split(Stage::Sync, &BOUNDS);
    let sum_ns = node.stages().sum_ns(Stage::Sync);
    add(out, EtcdMetric::LogSyncTime, &[], Value::Buckets { counts, sum_ns });
}

pub fn add_virtual_memory(out: &mut Scrape, bytes: u64) {
    add(out, EtcdMetric::VirtualMemory, &[], Value::Whole(bytes));
}

/// Adds the durations of the manifest's edits.
pub fn add_commits(out: &mut Scrape, durations: &Durations) {
    add(out, EtcdMetric::CommitTime, &[], durations.value());
}

/// The bytes in both directions.
#[derive(Clone, Copy, Debug, Default)]
pub struct ByteCounts {
    pub sent: u64,
    pub received: u64,
}

/// Adds the traffic of etcd's API.
pub fn add_clients(out: &mut Scrape, bytes: ByteCounts) {
    add(out, EtcdMetric::ClientSent, &[], Value::Whole(bytes.sent));
    add(out, EtcdMetric::ClientReceived, &[], Value::Whole(bytes.received));
}

/// Adds the figures of the links to a member.
pub fn add_peer(
    out: &mut Scrape,
    node: NodeId,
    failures: u64,
    round_trips: &Durations,
    bytes: ByteCounts,
) {
    let to = [LabelValue::Hex(node.0)];
    add(out, EtcdMetric::SendFailures, &to, Value::Whole(failures));
    add(out, EtcdMetric::RoundTrip, &to, round_trips.value());
    add(out, EtcdMetric::PeerSent, &to, Value::Whole(bytes.sent));
    add(out, EtcdMetric::PeerReceived, &to, Value::Whole(bytes.received));
}

/// The calls of one method.
#[derive(Debug)]
struct MethodCounts {
    method: GrpcMethod,
    started: u64,
    /// The messages of streams.
    received: u64,
    sent: u64,
    by_code: [u64; CODES.len()],
    durations: Durations,
}

/// The calls of all connections of a loop.
#[derive(Debug, Default)]
pub struct CallCounts {
    /// By the index of the method.
    methods: RefCell<Vec<Option<MethodCounts>>>,
    /// By [`WatchFigure`].
    watches: [Cell<u64>; 3],
}

impl CallObserver for CallCounts {
    fn started(&self, method: GrpcMethod) {
        self.of(method).started += 1;
    }

    fn streamed(&self, method: GrpcMethod, received: u64, sent: u64) {
        let mut counts = self.of(method);
        counts.received += received;
        counts.sent += sent;
    }

    fn add(&self, figure: WatchFigure, change: i64) {
        self.watches[figure as usize].update(|count| count.saturating_add_signed(change));
    }

    fn handled(&self, method: GrpcMethod, mut code: Option<Code>, ns: u64) {
        let mut counts = self.of(method);
        // etcd's rules would report a lock that is held for long as a slow or failed request.
        if method.waits_for_lock() {
            code.take_if(|code| *code == Code::DeadlineExceeded);
        } else {
            counts.durations.record(ns);
        }
        counts.by_code[code.map_or(CANCELED, |code| code as usize)] += 1;
    }
}

impl CallCounts {
    pub(crate) const fn watchers(&self) -> usize {
        self.watches[WatchFigure::Watchers as usize].get() as usize
    }

    fn of(&self, method: GrpcMethod) -> RefMut<'_, MethodCounts> {
        RefMut::map(self.methods.borrow_mut(), |all| {
            let index = method.index();
            if all.len() <= index {
                all.resize_with(index + 1, || None);
            }
            all[index].get_or_insert_with(|| MethodCounts {
                method,
                started: 0,
                received: 0,
                sent: 0,
                by_code: [0; CODES.len()],
                durations: Durations::default(),
            })
        })
    }

    /// Adds the counts to a scrape.
    pub fn write(&self, out: &mut Scrape) {
        for method in GrpcMethod::ON_DASHBOARD {
            self.of(method);
        }

        let watches = [
            (EtcdMetric::WatchStreams, WatchFigure::Streams),
            (EtcdMetric::Watchers, WatchFigure::Watchers),
            (EtcdMetric::PendingEvents, WatchFigure::PendingEvents),
        ];
        for (metric, figure) in watches {
            add(out, metric, &[], Value::Whole(self.watches[figure as usize].get()));
        }

        let methods = self.methods.borrow();
        let [ranges, streams, txns] = GrpcMethod::RANGE_AND_TXN.map(|method| {
            let counts = methods.get(method.index()).and_then(Option::as_ref);
            counts.map_or(0, |counts| counts.by_code[Code::Ok as usize])
        });
        add(out, EtcdMetric::Ranges, &[], Value::Whole(ranges + streams));
        add(out, EtcdMetric::Txns, &[], Value::Whole(txns));

        let mut failed_proposals = 0;
        for counts in methods.iter().flatten() {
            let MethodCounts { method, started, by_code, durations, .. } = counts;
            let (service, name) = method.names();
            let [name, service, kind] = [name, service, method.kind()].map(word);
            add(out, EtcdMetric::Started, &[name, service, kind], Value::Whole(*started));
            let (received, sent) = match method.kind() {
                "unary" => (*started, by_code[Code::Ok as usize]),
                _ => (counts.received, counts.sent),
            };
            add(out, EtcdMetric::Received, &[name, service, kind], Value::Whole(received));
            add(out, EtcdMetric::Sent, &[name, service, kind], Value::Whole(sent));

            // The dashboard's sums of failures and of open streams need at least one series.
            let is_needed =
                |code| code == "Unavailable" && GrpcMethod::ON_DASHBOARD.contains(method);
            let counts = CODES.into_iter().zip(*by_code);
            for (code, count) in counts.filter(|(code, count)| *count > 0 || is_needed(*code)) {
                let labels = [word(code), name, service, kind];
                add(out, EtcdMetric::Handled, &labels, Value::Whole(count));
            }
            add(out, EtcdMetric::HandlingTime, &[name, service, kind], durations.value());
            if method.is_write() {
                let failures = [CANCELED, Code::DeadlineExceeded as _, Code::Unavailable as _];
                failed_proposals += failures.map(|code| by_code[code]).iter().sum::<u64>();
            }
        }
        add(out, EtcdMetric::ProposalsFailed, &[], Value::Whole(failed_proposals));
    }
}
