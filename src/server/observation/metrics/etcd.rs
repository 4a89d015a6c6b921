//! The metrics that etcd's alert rules read, under etcd's names and with its labels.

use super::{BOUNDS, Durations, Info, Kind, Label, LabelValue, Sample, Scrape, TABLE, Value};
use beachdb_base::NodeId;
use beachdb_base::trace::Stage;
use beachdb_etcd::{CallObserver, Code, ETCD_VERSION, GrpcMethod};
use beachdb_node::Figures;
use beachdb_raft::Role;
use std::cell::RefCell;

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
    HasLeader = Gauge "etcd_server_has_leader" [] "Whether this node knows a leader.";
    IsLeader = Gauge "etcd_server_is_leader" [] "Whether this node leads.";
    LeaderChanges = Counter "etcd_server_leader_changes_seen" [] "Leader changes that this node observed.";
    ProposalsFailed = Counter "etcd_server_proposals_failed" [] "Calls of etcd's API that may change keys or leases, and that timed \
        out, found no leader, or were canceled.";
    Quota = Gauge "etcd_server_quota_backend_bytes" [] "The size of the database at which puts would be refused: its present size plus \
        the free disk space beyond the reserve.";
    Size = Gauge "etcd_mvcc_db_total_size_in_bytes" [] "Bytes of tables and memtables, as in etcdctl endpoint status.";
    SizeInUse = Gauge "etcd_mvcc_db_total_size_in_use_in_bytes" [] "The same value, because compactions free unused space without a \
        defragmentation.";
    LogSyncTime = Histogram "etcd_disk_wal_fsync_duration_seconds" [] "Time to write and sync a group of log records.";
    CommitTime = Histogram "etcd_disk_backend_commit_duration_seconds" [] "Time to write and sync a manifest edit, which commits a \
        flush or a compaction.";
    SendFailures = Counter "etcd_network_peer_sent_failures" ["To"] "Messages to a member that were dropped, and failed attempts to \
        connect to it. The label is its node number in hexadecimal.";
    RoundTrip = Histogram "etcd_network_peer_round_trip_time_seconds" ["To"] "Round trips of the pings to a member, one each second.";
    Handled = Counter "grpc_server_handled" ["grpc_code", "grpc_method", "grpc_service", "grpc_type"] "Calls of etcd's API that have \
        ended, in gRPC or JSON. A series begins with its first call. A call that its client cancels at its \
        deadline counts as DeadlineExceeded.";
    HandlingTime = Histogram "grpc_server_handling_seconds" ["grpc_method", "grpc_service", "grpc_type"] "Time from the turn of the \
        event loop that receives a call to the turn that ends it.";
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

fn add(out: &mut Scrape, metric: EtcdMetric, values: &[LabelValue], value: Value) {
    debug_assert_eq!(values.len(), ETCD_TABLE[metric as usize].labels.len(), "{metric:?}");
    let labels = std::array::from_fn(|at| values.get(at).copied());
    out.samples.push(Sample { row: TABLE.len() + metric as usize, labels, value });
}

const fn word(word: &'static str) -> LabelValue {
    LabelValue::Plain(Label::Word(word))
}

/// Adds the figures of the node. It refuses puts if less than `reserve_bytes` are free.
pub fn add_node(out: &mut Scrape, figures: &Figures<'_>, reserve_bytes: u64) {
    let mut set = |metric, value| add(out, metric, &[], Value::Whole(value));
    set(EtcdMetric::HasLeader, figures.raft.leader.is_some().into());
    set(EtcdMetric::IsLeader, (figures.raft.role == Role::Leader).into());
    set(EtcdMetric::LeaderChanges, figures.tally.leader_changes);
    if let Some(engine) = &figures.engine {
        let size = engine.table_bytes + engine.memtable_bytes + engine.frozen_bytes;
        set(EtcdMetric::Size, size);
        set(EtcdMetric::SizeInUse, size);
        if let Some(free) = figures.disk_free_bytes {
            set(EtcdMetric::Quota, size + free.saturating_sub(reserve_bytes));
        }
    }
    add(out, EtcdMetric::Version, &[word(ETCD_VERSION)], Value::Whole(1));
    let counts = figures.stages.split(Stage::Sync, &BOUNDS);
    let sum_ns = figures.stages.sum_ns(Stage::Sync);
    add(out, EtcdMetric::LogSyncTime, &[], Value::Buckets { counts, sum_ns });
}

/// Adds the durations of the manifest's edits.
pub fn add_commits(out: &mut Scrape, durations: &Durations) {
    add(out, EtcdMetric::CommitTime, &[], durations.value());
}

/// Adds the figures of the links to a member.
pub fn add_peer(out: &mut Scrape, node: NodeId, failures: u64, round_trips: &Durations) {
    let to = [LabelValue::Hex(node.0)];
    add(out, EtcdMetric::SendFailures, &to, Value::Whole(failures));
    add(out, EtcdMetric::RoundTrip, &to, round_trips.value());
}

/// The ended calls of one method.
#[derive(Debug)]
struct MethodCounts {
    method: GrpcMethod,
    by_code: [u64; CODES.len()],
    durations: Durations,
}

/// The calls of all connections of a loop, by the index of their method.
#[derive(Debug, Default)]
pub struct CallCounts(RefCell<Vec<Option<MethodCounts>>>);

impl CallObserver for CallCounts {
    fn handled(&self, method: GrpcMethod, code: Option<Code>, ns: u64) {
        let all = &mut *self.0.borrow_mut();
        let index = method.index();
        if all.len() <= index {
            all.resize_with(index + 1, || None);
        }
        let counts = all[index].get_or_insert_with(|| MethodCounts {
            method,
            by_code: [0; CODES.len()],
            durations: Durations::default(),
        });
        counts.by_code[code.map_or(CANCELED, |code| code as usize)] += 1;
        counts.durations.record(ns);
    }
}

impl CallCounts {
    /// Adds the counts to a scrape.
    pub fn write(&self, out: &mut Scrape) {
        let mut failed_proposals = 0;
        for MethodCounts { method, by_code, durations } in self.0.borrow().iter().flatten() {
            let (service, name) = method.names();
            let [name, service, kind] = [name, service, method.kind()].map(word);
            for (code, count) in CODES.into_iter().zip(*by_code).filter(|(_, count)| *count > 0) {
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
