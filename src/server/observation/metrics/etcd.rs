//! The samples that etcd's alert rules and dashboard read, with etcd's names and labels.

use super::{Durations, Metric, Scrape, Value, collect::stage_times};
use beachdb_base::NodeId;
use beachdb_base::trace::Stage;
use beachdb_etcd::{CallObserver, Code, GrpcMethod, Version, WatchFigure};
use beachdb_node::{EngineReport, Node};
use beachdb_proto::documents::{Stats, Status};
use beachdb_raft::Role;
use std::cell::{Cell, RefCell, RefMut};
use std::fmt::Display;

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

/// Adds the figures of the node.
pub fn add_node(
    out: &mut Scrape,
    node: &Node,
    status: &Status,
    stats: &Stats<EngineReport>,
    version: Version,
) {
    let (raft, applied) = (node.raft().status(), node.applied().0);
    out.set(Metric::EtcdHasLeader, raft.leader.is_some().into());
    out.set(Metric::EtcdIsLeader, (raft.role == Role::Leader).into());
    if let Some(tally) = stats.tally {
        out.set(Metric::EtcdLeaderChanges, tally.leader_changes);
    }
    out.set(Metric::EtcdProposalsCommitted, raft.commit.0);
    out.set(Metric::EtcdProposalsApplied, applied);
    out.set(Metric::EtcdProposalsPending, raft.last.0.0.saturating_sub(applied));
    out.set(Metric::EtcdLateHeartbeats, node.raft().late_heartbeats());

    let keys = node.key_counts();
    out.set(Metric::EtcdKeys, keys.keys);
    out.set(Metric::EtcdPuts, keys.puts);
    out.set(Metric::EtcdDeletes, keys.deletes);

    let engine = &stats.engine.stats;
    let size = engine.table_bytes + engine.memtable_bytes + engine.frozen_bytes;
    out.set(Metric::EtcdSize, size);
    out.set(Metric::EtcdSizeInUse, size);
    if let Some(free) = status.disk_free_bytes {
        // The node refuses puts if less than the reserve is free.
        out.set(Metric::EtcdQuota, size + free.saturating_sub(node.config().reserve_bytes));
    }

    let [major, minor] = version.release();
    out.of(Metric::EtcdServerId, format_args!("{:x}", node.replica().node.0), 1);
    out.of(Metric::EtcdVersion, version, 1);
    out.of(Metric::EtcdClusterVersion, format_args!("{major}.{minor}"), 1);
    let slow = node.stages().split(Stage::Apply, &[SLOW_APPLY_NS])[1];
    out.set(Metric::EtcdSlowApplies, slow);
    out.add(Metric::EtcdLogSyncTime, &[], stage_times(node, Stage::Sync));
}

/// The bytes in both directions.
#[derive(Clone, Copy, Debug, Default)]
pub struct ByteCounts {
    pub sent: u64,
    pub received: u64,
}

/// Adds the figures of the links to a member.
pub fn add_peer(
    out: &mut Scrape,
    node: NodeId,
    failures: u64,
    round_trips: &Durations,
    bytes: ByteCounts,
) {
    let to = &format!("{:x}", node.0);
    out.of(Metric::EtcdSendFailures, to, failures);
    out.add(Metric::EtcdRoundTrip, &[to], round_trips.value());
    out.of(Metric::EtcdPeerSent, to, bytes.sent);
    out.of(Metric::EtcdPeerReceived, to, bytes.received);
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
            (Metric::EtcdWatchStreams, WatchFigure::Streams),
            (Metric::EtcdWatchers, WatchFigure::Watchers),
            (Metric::EtcdPendingEvents, WatchFigure::PendingEvents),
        ];
        for (metric, figure) in watches {
            out.set(metric, self.watches[figure as usize].get());
        }

        let methods = self.methods.borrow();
        let [ranges, streams, txns] = GrpcMethod::RANGE_AND_TXN.map(|method| {
            let counts = methods.get(method.index()).and_then(Option::as_ref);
            counts.map_or(0, |counts| counts.by_code[Code::Ok as usize])
        });
        out.set(Metric::EtcdRanges, ranges + streams);
        out.set(Metric::EtcdTxns, txns);

        let mut failed_proposals = 0;
        for counts in methods.iter().flatten() {
            let MethodCounts { method, started, by_code, durations, .. } = counts;
            let (service, name) = method.names();
            let kind = method.kind();
            let labels: &[&dyn Display] = &[&name, &service, &kind];
            out.add(Metric::GrpcStarted, labels, Value::Whole(*started));
            let (received, sent) = match kind {
                "unary" => (*started, by_code[Code::Ok as usize]),
                _ => (counts.received, counts.sent),
            };
            out.add(Metric::GrpcReceived, labels, Value::Whole(received));
            out.add(Metric::GrpcSent, labels, Value::Whole(sent));

            // The dashboard's sums of failures and of open streams need at least one series.
            let is_needed =
                |code| code == "Unavailable" && GrpcMethod::ON_DASHBOARD.contains(method);
            let counts = CODES.into_iter().zip(*by_code);
            for (code, count) in counts.filter(|(code, count)| *count > 0 || is_needed(*code)) {
                out.add(Metric::GrpcHandled, &[&code, &name, &service, &kind], Value::Whole(count));
            }
            out.add(Metric::GrpcHandlingTime, labels, durations.value());
            if method.is_write() {
                let failures = [CANCELED, Code::DeadlineExceeded as _, Code::Unavailable as _];
                failed_proposals += failures.map(|code| by_code[code]).iter().sum::<u64>();
            }
        }
        out.set(Metric::EtcdProposalsFailed, failed_proposals);
    }
}
