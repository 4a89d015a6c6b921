//! The table of all metrics: the single source for `/metrics`, for `proto-spec/metrics.md`, and for
//! what dashboard and alerts may use.
//!
//! Names follow Prometheus: base units (`seconds`, `bytes`, `ratio`) at the end, and counters have
//! the suffix `_total`, which the encoder adds. Labels are bounded: by members, levels, opcodes,
//! error codes, or the words given here. Names that begin with `process_` are those of the client
//! libraries of other languages, so that dashboards made for them fit.

use prometheus_client::metrics::MetricType;

/// A row of the table.
#[derive(Clone, Copy, Debug)]
pub struct Info {
    /// The heading under which the docs list it.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test generates the docs page"))]
    pub group: &'static str,
    pub kind: MetricType,
    /// Its name, without the `_total` of a counter.
    pub name: &'static str,
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

macro_rules! table {
    ($($group:literal { $($metric:ident = $kind:ident $name:literal [$($label:literal),*] $help:literal;)+ })+) => {
        /// A metric, which is also the index of its row in [`TABLE`].
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Metric { $($($metric,)+)+ }

        /// The table, in the order of [`Metric`].
        pub const TABLE: &[Info] = &[$($(Info {
            group: $group, kind: MetricType::$kind, name: $name, labels: &[$($label),*], help: $help,
        },)+)+];
    };
}

table! {
    "Node" {
        Build = Gauge "beachd_build_info" ["version"] "Always 1; the label is the version of beachd.";
        Ready = Gauge "beachd_ready" [] "Whether reads and writes are served (1) or not (0).";
        ReadOnly = Gauge "beachd_read_only" [] "Whether puts are refused for lack of disk space, or because a client has raised an alarm.";
        ReadFault = Gauge "beachd_read_fault" [] "Whether a read of an sstable for a client or another node has failed since the last \
            beachctl verify that found no damage.";
        DataDirLost = Gauge "beachd_data_dir_lost" [] "Whether files of the data directory were removed, renamed, unmounted, or mounted read-only while the node ran.";
        DiskFree = Gauge "beachd_disk_free_bytes" [] "Free space in the data directory, including RESERVE, as measured once a second.";
        CertificateNotAfter = Gauge "beachd_certificate_not_after_seconds" ["port"] "Unix time at which the certificate of a port (client or \
            peer) expires, or the first one in its chain. Only for ports that use TLS.";
    }
    "Raft" {
        Leader = Gauge "beachd_leader" [] "Whether this node leads.";
        LeaderNode = Gauge "beachd_leader_node" [] "The node number of the leader that this node knows; 0: none.";
        Role = Gauge "beachd_role" ["role"] "1 for the role that this node has.";
        Term = Gauge "beachd_term" [] "The Raft term.";
        CommitIndex = Gauge "beachd_commit_index" [] "The last committed log entry that this node knows.";
        AppliedIndex = Gauge "beachd_applied_index" [] "The last applied log entry.";
        LastIndex = Gauge "beachd_last_index" [] "The last entry of this node's log.";
        LastSequence = Gauge "beachd_last_sequence" [] "The last sequence number given out.";
        Leases = Gauge "beachd_leases" [] "Leases that have not ended, as far as this node has applied the log.";
        Voters = Gauge "beachd_voters" [] "Members that vote.";
        FailuresTolerated = Gauge "beachd_failures_tolerated" [] "On the leader: how many more voters may fail before writes stop.";
        FollowerLag = Gauge "beachd_follower_lag_entries" ["node"] "On the leader: log entries that a follower has not stored durably.";
        FollowerRecent = Gauge "beachd_follower_recent" ["node"] "On the leader: whether a follower answered within an election timeout.";
        Elections = Counter "beachd_elections" [] "Elections in which this node was a candidate.";
        LeaderChanges = Counter "beachd_leader_changes" [] "Leader changes that this node observed: to another node, or to the same one \
            in a later term.";
        Proposals = Counter "beachd_proposals" [] "Writes that this node proposed as the leader.";
    }
    "Log" {
        LogSegments = Gauge "beachd_log_segments" [] "Log files in use.";
        LogLive = Gauge "beachd_log_live_bytes" [] "Bytes of log records that are still needed.";
        LogMemory = Gauge "beachd_log_memory_bytes" [] "Payload of log entries held in memory.";
        LogSyncs = Counter "beachd_log_syncs" [] "Groups of log records written and synced.";
        LogWritten = Counter "beachd_log_written_bytes" [] "Bytes of log records in these groups.";
        LogSyncTime = Histogram "beachd_log_sync_seconds" [] "Time to write and sync a group: how fast the disk is for writes.";
    }
    "Archive and standby" {
        ArchiveExpected = Gauge "beachd_archive_expected" [] "Whether this node has the setting expect-archive.";
        ArchiveLag = Gauge "beachd_archive_lag_seconds" [] "Time since the archive last had every committed entry. It grows while the \
            archiver is silent, and counts from the node's start until the first report. Only if an archive is expected or known.";
        ArchiveLagEntries = Gauge "beachd_archive_lag_entries" [] "Committed entries that the archive lacks, after the first report of a base.";
        StandbyLag = Gauge "beachd_standby_lag_seconds" [] "On a standby: time since it last had everything that the leader had committed. \
            It counts from the node's start until the first contact.";
    }
    "LSM tree" {
        MemtableBytes = Gauge "beachd_memtable_bytes" [] "Memory of the memtables, including those that wait for their flush.";
        FrozenMemtables = Gauge "beachd_frozen_memtables" [] "Memtables that wait for their flush.";
        LevelTables = Gauge "beachd_level_tables" ["level"] "Sstables in a level.";
        LevelBytes = Gauge "beachd_level_bytes" ["level"] "Bytes of a level's sstables.";
        LevelScore = Gauge "beachd_level_score" ["level"] "Compaction score of a level: compaction is due from 1 on.";
        CompactionDebt = Gauge "beachd_compaction_debt_bytes" [] "Estimated bytes that compactions have yet to read and write.";
        Flushes = Counter "beachd_flushes" [] "Memtables written as sstables.";
        Compactions = Counter "beachd_compactions" [] "Compactions that merged sstables.";
        LevelRead = Counter "beachd_compaction_read_bytes" ["level"] "Bytes that compactions into a level read.";
        LevelWritten = Counter "beachd_compaction_written_bytes" ["level"] "Bytes that compactions into a level wrote; level 0: flushes.";
        UserBytes = Counter "beachd_user_bytes" [] "Key and value bytes applied.";
        WriteAmp = Gauge "beachd_write_amplification_ratio" [] "Bytes of sstables written for each byte from users, since the start.";
        ReadAmp = Gauge "beachd_read_amplification_ratio" [] "Average number of sstables that a get reads, since the start.";
        SpaceAmp = Gauge "beachd_space_amplification_ratio" [] "Bytes on the disk for each byte in the deepest level.";
        WritePressure = Gauge "beachd_write_pressure_ratio" [] "How much writes are slowed down: from 0 (not at all) to 1 (the most). \
            A leader also slows them down for its followers.";
        Stalls = Counter "beachd_write_stall_seconds" ["reason"] "Time in which writes were delayed, by reason: memtables, level0, debt, space, \
            or followers.";
        HeldSnapshots = Gauge "beachd_held_snapshots" [] "Revisions that scans or transfers hold: compaction keeps all versions since the \
            oldest one.";
        ObsoleteBytes = Gauge "beachd_obsolete_bytes" [] "Bytes of replaced sstables that are still in use by readers.";
        UnreadableTables = Gauge "beachd_unreadable_tables" [] "Damaged sstables, which compaction skips.";
    }
    "Cache and filters" {
        CacheCapacity = Gauge "beachd_cache_capacity_bytes" [] "Capacity of the block cache.";
        CacheBlocks = Gauge "beachd_cache_block_bytes" [] "Cached blocks.";
        CacheCharged = Gauge "beachd_cache_table_bytes" [] "Indexes and filters of open sstables, which count towards the capacity.";
        CacheHits = Counter "beachd_cache_hits" [] "Block reads served from the cache.";
        CacheMisses = Counter "beachd_cache_misses" [] "Block reads that went to the disk.";
        Lookups = Counter "beachd_table_lookups" ["result"] "Gets that the memtables could not answer: found or missing.";
        FilterSkipped = Counter "beachd_filter_skipped_tables" [] "Sstable reads avoided by bloom filters.";
        FilterFalse = Counter "beachd_filter_false_positives" [] "Sstable reads that found nothing although the bloom filter reported a match.";
        OpenTables = Gauge "beachd_open_tables" [] "Sstables that are open, each with a file.";
    }
    "Requests" {
        Requests = Counter "beachd_requests" ["opcode", "outcome"] "Requests that the node answered: ok, or the error's code (errors.md).";
        Busy = Counter "beachd_requests_busy" ["reason"] "Requests refused with BUSY, by reason.";
        Expired = Counter "beachd_requests_expired" ["stage"] "Requests whose deadline passed: at admission, in the queue, or after \
            the write was proposed, when its effect is unknown.";
        Abandoned = Counter "beachd_requests_abandoned" [] "Requests whose connection was closed before the reply.";
        QueueRequests = Gauge "beachd_queue_requests" [] "Requests admitted and not finished.";
        QueueBytes = Gauge "beachd_queue_bytes" [] "Bytes of these requests.";
        StageTime = Histogram "beachd_stage_seconds" ["stage"] "Time of requests by stage; total is the whole request.";
    }
    "Client connections" {
        Connections = Gauge "beachd_connections" [] "Client connections open now.";
        Accepted = Counter "beachd_connections_accepted" [] "Client connections accepted.";
        Refused = Counter "beachd_connections_refused" [] "Client connections refused: over the limit, or closed because their TLS \
            handshakes were incomplete.";
        Closed = Counter "beachd_connections_closed" ["reason"] "Client connections closed: finished, failed, slow_reader, or killed.";
        Timeouts = Counter "beachd_connection_timeouts" [] "Connections closed because they were idle or slow.";
        AcceptFailures = Counter "beachd_accept_failures" [] "Connections that could not be accepted because no file descriptors were left.";
        InputHeld = Gauge "beachd_input_held_bytes" [] "Bytes of incomplete requests, and of the open calls of etcd's API.";
        OutputUnsent = Gauge "beachd_output_unsent_bytes" [] "Memory of the replies that clients have not read completely.";
        WireRequests = Counter "beachd_wire_requests" [] "Requests passed from connections to the node.";
        WireReplies = Counter "beachd_wire_replies" [] "Replies passed from the node to connections.";
        LateReplies = Counter "beachd_late_replies" [] "Replies whose connection was already closed.";
        SkippedFrames = Counter "beachd_skipped_frames" [] "Incomplete requests dropped for lack of memory. No other count of requests \
            includes them.";
        WireReceived = Counter "beachd_wire_received_bytes" [] "Bytes read from clients.";
        WireSent = Counter "beachd_wire_sent_bytes" [] "Bytes sent to clients.";
    }
    "Other nodes" {
        LinkUp = Gauge "beachd_peer_link_up" ["node", "lane"] "Whether the link to another member is up; lanes: raft, and bulk for snapshots.";
        LinkQueued = Gauge "beachd_peer_link_queued_bytes" ["node", "lane"] "Bytes that wait to be sent to a node.";
        LinkSlow = Gauge "beachd_peer_link_slow" ["node", "lane"] "Whether a node reads its messages too slowly.";
        LinkRoundTrip = Gauge "beachd_peer_link_round_trip_seconds" ["node", "lane"] "The last round trip of a ping.";
        PeerInbound = Gauge "beachd_peer_inbound_connections" [] "Connections that other nodes dialed.";
        PeerSent = Counter "beachd_peer_messages_sent" [] "Messages to other nodes that were passed to connections.";
        PeerReceived = Counter "beachd_peer_messages_received" [] "Messages taken from nodes.";
        PeerSentBytes = Counter "beachd_peer_sent_bytes" [] "Bytes sent to nodes.";
        PeerReceivedBytes = Counter "beachd_peer_received_bytes" [] "Bytes read from nodes.";
        PeerNoLink = Counter "beachd_peer_dropped_no_link" [] "Messages dropped because there was no link.";
        PeerFull = Counter "beachd_peer_dropped_full" [] "Messages dropped because a node reads them too slowly.";
        PeerDials = Counter "beachd_peer_dials" [] "Attempts to connect to nodes.";
        PeerDialsFailed = Counter "beachd_peer_dials_failed" [] "Attempts that failed.";
        PeerAccepted = Counter "beachd_peer_accepted" [] "Connections accepted on the peer port.";
        PeerRefused = Counter "beachd_peer_refused" [] "Connections refused on the peer port.";
    }
    "Snapshots between nodes" {
        SnapshotsSending = Gauge "beachd_snapshots_sending" [] "Snapshots that are being sent to followers.";
        SnapshotsWaiting = Gauge "beachd_snapshots_waiting" [] "Followers that need a snapshot and are not being sent one.";
        SnapshotSendRate = Gauge "beachd_snapshot_send_bytes_per_second" [] "Bytes of snapshots sent in the last second.";
        SnapshotReceiveRate = Gauge "beachd_snapshot_receive_bytes_per_second" [] "Bytes of an incoming snapshot written in the last second.";
        SnapshotRateLimit = Gauge "beachd_snapshot_rate_limit_bytes_per_second" [] "Limit of snapshot bytes sent per second; 0: unlimited.";
        SnapshotsSent = Counter "beachd_snapshots_sent" [] "Snapshots sent completely.";
        SnapshotsFailed = Counter "beachd_snapshots_sent_failed" [] "Snapshot transfers that failed or were refused.";
        SnapshotSent = Counter "beachd_snapshot_sent_bytes" [] "Bytes of snapshots sent.";
        SnapshotsInstalled = Counter "beachd_snapshots_installed" [] "Snapshots installed on this node.";
        SnapshotsRefused = Counter "beachd_snapshots_refused" [] "Snapshots that this node refused.";
        SnapshotReceived = Counter "beachd_snapshot_received_bytes" [] "Bytes of snapshots written on this node.";
        SnapshotRepeated = Counter "beachd_snapshot_repeated_bytes" [] "Snapshot bytes received more than once.";
    }
    "Event loop" {
        Turns = Counter "beachd_loop_turns" [] "Turns of the event loop.";
        TurnTime = Histogram "beachd_loop_turn_seconds" [] "Duration of one turn. Requests that arrive during a turn wait until it ends.";
        WakeLag = Histogram "beachd_loop_wake_lag_seconds" [] "Delay between a timer's expiry and the wake-up of the loop: high if the machine is \
            busy or was paused.";
        HistoryCuts = Counter "beachd_history_cuts" [] "Times that this node has cut the history early, for lack of disk space or because of many large range deletes.";
        StoodStill = Counter "beachd_loop_stood_still" [] "Turns and wake-ups that were half a second late or more: the process or the \
            machine was paused, or is swapping.";
    }
    "Process" {
        ProcessCpu = Counter "process_cpu_seconds" [] "Processor time, user and system.";
        ProcessMemory = Gauge "process_resident_memory_bytes" [] "Resident memory.";
        ProcessFiles = Gauge "process_open_fds" [] "Open file descriptors; Linux 6.2 and newer.";
        ProcessMaxFiles = Gauge "process_max_fds" [] "Limit of open file descriptors.";
        ProcessStart = Gauge "process_start_time_seconds" [] "Unix time at which the process started.";
    }
    "Under etcd's names" {
        EtcdVersion = Gauge "etcd_server_version" ["server_version"] "Always 1; the label is the version of etcd that BeachDB reports.";
        EtcdClusterVersion = Gauge "etcd_cluster_version" ["cluster_version"] "Always 1; the label is the major and minor version of etcd that BeachDB reports.";
        EtcdServerId = Gauge "etcd_server_id" ["server_id"] "Always 1; the label is this node's number in hexadecimal.";
        EtcdHasLeader = Gauge "etcd_server_has_leader" [] "Whether this node knows a leader.";
        EtcdIsLeader = Gauge "etcd_server_is_leader" [] "Whether this node leads.";
        EtcdLeaderChanges = Counter "etcd_server_leader_changes_seen" [] "Leader changes that this node observed.";
        EtcdProposalsFailed = Counter "etcd_server_proposals_failed" [] "Calls of etcd's API that may change keys or leases, and that timed \
            out, found no leader, or were canceled.";
        EtcdProposalsCommitted = Counter "etcd_server_proposals_committed" [] "The commit index.";
        EtcdProposalsApplied = Counter "etcd_server_proposals_applied" [] "The index of the last applied entry.";
        EtcdProposalsPending = Gauge "etcd_server_proposals_pending" [] "Entries in this node's log that are not applied yet.";
        EtcdSlowApplies = Counter "etcd_server_slow_apply" [] "Groups of entries that took over 100 ms to apply.";
        EtcdLateHeartbeats = Counter "etcd_server_heartbeat_send_failures" [] "Heartbeats that this node sent more than one interval late.";
        EtcdKeys = Gauge "etcd_debugging_mvcc_keys_total" [] "An estimate of the keys that have a value, from samples of the sstables. Until \
            the next flush, each native PUT counts as a new key, and a native range delete does not count.";
        EtcdPuts = Counter "etcd_mvcc_put" [] "Puts that this node has applied since its start, including native puts and those sent to other nodes.";
        EtcdDeletes = Counter "etcd_mvcc_delete" [] "Keys that this node has deleted since its start, except by native range deletes.";
        EtcdRanges = Counter "etcd_mvcc_range" [] "Range and RangeStream calls that have succeeded at this node.";
        EtcdTxns = Counter "etcd_mvcc_txn" [] "Txn calls that have succeeded at this node.";
        EtcdWatchStreams = Gauge "etcd_debugging_mvcc_watch_stream_total" [] "Open Watch calls.";
        EtcdWatchers = Gauge "etcd_debugging_mvcc_watcher_total" [] "Watches in all open Watch calls.";
        EtcdPendingEvents = Gauge "etcd_debugging_mvcc_pending_events_total" [] "Events in watch responses that clients have not \
            read yet. Events that are not in a response yet do not count.";
        EtcdQuota = Gauge "etcd_server_quota_backend_bytes" [] "The size of the database at which puts would be refused: its present size plus \
            the free disk space beyond the reserve.";
        EtcdSize = Gauge "etcd_mvcc_db_total_size_in_bytes" [] "Bytes of sstables and memtables, as in etcdctl endpoint status.";
        EtcdSizeInUse = Gauge "etcd_mvcc_db_total_size_in_use_in_bytes" [] "The same value, because compactions free unused space without a \
            defragmentation.";
        EtcdLogSyncTime = Histogram "etcd_disk_wal_fsync_duration_seconds" [] "Time to write and sync a group of log records.";
        EtcdCommitTime = Histogram "etcd_disk_backend_commit_duration_seconds" [] "Time to write and sync a manifest edit, which commits a \
            flush or a compaction.";
        EtcdSendFailures = Counter "etcd_network_peer_sent_failures" ["To"] "Messages to a member that were dropped, and failed attempts to \
            connect to it. The label is its node number in hexadecimal.";
        EtcdRoundTrip = Histogram "etcd_network_peer_round_trip_time_seconds" ["To"] "Round trips of the pings to a member, one each second.";
        EtcdPeerSent = Counter "etcd_network_peer_sent_bytes" ["To"] "Bytes sent to a member.";
        EtcdPeerReceived = Counter "etcd_network_peer_received_bytes" ["From"] "Bytes received from a member.";
        EtcdClientSent = Counter "etcd_network_client_grpc_sent_bytes" [] "Bytes sent to clients of etcd's API.";
        EtcdClientReceived = Counter "etcd_network_client_grpc_received_bytes" [] "Bytes received from clients of etcd's API.";
        GrpcStarted = Counter "grpc_server_started" ["grpc_method", "grpc_service", "grpc_type"] "Calls of etcd's API that have begun.";
        GrpcReceived = Counter "grpc_server_msg_received" ["grpc_method", "grpc_service", "grpc_type"] "Requests in calls of etcd's API. A unary \
            call counts when it begins.";
        GrpcSent = Counter "grpc_server_msg_sent" ["grpc_method", "grpc_service", "grpc_type"] "Responses in calls of etcd's API.";
        GrpcHandled = Counter "grpc_server_handled" ["grpc_code", "grpc_method", "grpc_service", "grpc_type"] "Calls of etcd's API that have \
            ended, in gRPC or JSON. Most series begin with their first call. A call that its client cancels at its \
            deadline counts as DeadlineExceeded. A Lock or Campaign call that reaches its deadline counts as Canceled.";
        GrpcHandlingTime = Histogram "grpc_server_handling_seconds" ["grpc_method", "grpc_service", "grpc_type"] "Time from the turn of the \
            event loop that receives a call to the turn that ends it. Lock and Campaign calls are not measured, because they wait for other clients.";
        VirtualMemory = Gauge "process_virtual_memory_bytes" [] "Virtual memory, including reserved addresses that are not in use.";
    }
    "Space" {
        Space = Gauge "beachd_space_bytes" ["kind"] "Estimated size of the node's data by kind: live, history, garbage, unmeasured (memtables \
            and new sstables), and log.";
    }
    "Split data" {
        Rivals = Gauge "beachd_rivals" [] "Nodes of other clusters with the same name that have this node as a member, or that serve the same \
            restored data.";
        ReplicaDiffers = Gauge "beachd_replica_differs" ["node"] "1 for each member whose data differs from that of a majority. Without a known \
            majority, 1 for each member whose data differs from that of this node.";
    }
    "Limits" {
        LimitHits = Counter "beachd_limit_hits" ["limit"] "Times that a client was refused, delayed, or disconnected, by the limit that applied.";
    }
    "Audit file" {
        AuditLinesDropped = Counter "beachd_audit_lines_dropped" ["kind"] "Lines that the audit file lacks, by kind: action or refusal. All \
            regions of a node report the same numbers. Only with an audit file.";
    }
}
