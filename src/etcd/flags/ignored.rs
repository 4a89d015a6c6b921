//! The flags of etcd that have no effect, and why each of them is safe to ignore.

/// Each reason with its flags, which white space separates.
pub const BY_REASON: &[(&str, &str)] = &[
    (
        "BeachDB has no bbolt file to tune or to defragment",
        "backend-batch-interval backend-batch-limit backend-bbolt-freelist-type
        bootstrap-defrag-threshold-megabytes memory-mlock experimental-memory-mlock
        experimental-backend-bbolt-freelist-type experimental-bootstrap-defrag-threshold-megabytes
        experimental-stop-grpc-service-on-defrag experimental-txn-mode-write-with-shared-buffer",
    ),
    (
        "The storage engine paces its own compactions",
        "compaction-batch-limit compaction-sleep-interval experimental-compaction-batch-limit
        experimental-compaction-sleep-interval",
    ),
    (
        "The Raft log is limited by its size, and needs no snapshot files",
        "max-snapshots max-wals snapshot-count snapshot-catchup-entries
        experimental-snapshot-catchup-entries experimental-snapshot-catch-up-entries",
    ),
    (
        "BeachDB has its own checksums, and its own comparison of replicas",
        "compact-hash-check-time corrupt-check-time experimental-compact-hash-check-enabled
        experimental-compact-hash-check-time experimental-corrupt-check-time
        experimental-initial-corrupt-check",
    ),
    ("These protections are always on", "pre-vote strict-reconfig-check unsafe-no-fsync"),
    (
        "BeachDB has its own rules for elections, learners, leases, and watch progress",
        "initial-election-tick-advance max-learners experimental-max-learners
        experimental-enable-lease-checkpoint experimental-enable-lease-checkpoint-persist
        watch-progress-notify-interval experimental-watch-progress-notify-interval",
    ),
    (
        "BeachDB has its own limits and options for connections",
        "grpc-keepalive-min-time max-concurrent-streams raft-read-timeout raft-write-timeout
        socket-reuse-address socket-reuse-port",
    ),
    ("Pages of other origins get no access", "cors"),
    ("New passwords are hashed with etcd's default cost of 10", "bcrypt-cost"),
    ("A self-signed certificate is valid for 20 years", "self-signed-cert-validity"),
    ("The JSON gateway does not dial the client port", "client-cert-file client-key-file"),
    (
        "BeachDB has its own log format and metrics",
        "debug log-format log-output log-package-levels log-rotation-config-json logger metrics
        warning-apply-duration warning-unary-request-duration experimental-warning-apply-duration
        experimental-warning-unary-request-duration",
    ),
    (
        "BeachDB has neither Go's profiler nor OpenTelemetry; use beachctl trace",
        "enable-pprof enable-distributed-tracing distributed-tracing-address
        distributed-tracing-instance-id distributed-tracing-sampling-rate
        distributed-tracing-service-name experimental-enable-distributed-tracing
        experimental-distributed-tracing-address experimental-distributed-tracing-instance-id
        experimental-distributed-tracing-sampling-rate
        experimental-distributed-tracing-service-name",
    ),
    (
        "They manage the differences between releases of etcd",
        "downgrade-check-time experimental-downgrade-check-time feature-gates
        next-cluster-version-compatible v2-deprecation",
    ),
    (
        "They only tune discovery, which is refused",
        "discovery-cacert discovery-cert discovery-dial-timeout discovery-fallback
        discovery-insecure-skip-tls-verify discovery-insecure-transport discovery-keepalive-time
        discovery-keepalive-timeout discovery-key discovery-password discovery-proxy
        discovery-request-timeout discovery-srv-name discovery-user",
    ),
    (
        "They only tune the proxy mode, which is refused",
        "proxy-dial-timeout proxy-failure-wait proxy-read-timeout proxy-refresh-interval
        proxy-write-timeout",
    ),
    (
        "etcd ignores them, too",
        "cluster-active-size cluster-remove-delay cluster-sync-interval max-result-buffer
        max-retry-attempts peer-election-timeout peer-heartbeat-interval retry-interval snapshot
        v vv",
    ),
];

pub fn names() -> impl Iterator<Item = &'static str> {
    BY_REASON.iter().flat_map(|(_, names)| names.split_whitespace())
}
