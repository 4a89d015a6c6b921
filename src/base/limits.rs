//! Limits that clients, formats, or several modules see. Each comment describes what happens at the
//! limit. A limit that only one module applies is defined there.
//!
//! Limits that an operator can change are defaults here and settings in `server::config`. The
//! others are part of the formats and protocols, and changing them changes a format. On a node with
//! little memory the limits on clients' data are lower: [`RequestMemory`].

/// Longest key. A longer one is refused with `KEY_TOO_LARGE`; nothing is applied.
pub const MAX_KEY_BYTES: usize = 8 << 10;
/// Longest value. A longer one is refused with `VALUE_TOO_LARGE`; nothing is applied.
pub const MAX_VALUE_BYTES: usize = 8 << 20;
/// Most operations in one batch. More are refused with `BATCH_TOO_LARGE`; nothing is applied.
pub const MAX_BATCH_OPS: usize = 100_000;
/// Most range deletes in one batch. More are refused with `BATCH_TOO_LARGE`; nothing is applied.
pub const MAX_BATCH_RANGE_DELETES: usize = 32;
/// Live range deletes, in memtables and in the manifest: those that may still hide data in an
/// sstable. Each counts as one, plus one for every `RANGE_DELETE_UNIT_BYTES` of its bounds,
/// because all of them are in memory and in one record of the manifest. At the limit a write with a
/// range delete returns `BUSY` (in `Db`: an error that can be retried) until compaction has applied
/// some. Reads search one structure that contains all of them. Its size grows with the square of
/// the number that overlap.
pub const MAX_RANGE_DELETES: usize = 1_024;
/// The same limit on a replica that applies writes which the leader has admitted. Above it the
/// replica stops applying entries until its own compaction has removed some range deletes. That
/// compaction may be slower than the leader's.
pub const MAX_APPLIED_RANGE_DELETES: usize = 2 * MAX_RANGE_DELETES;
/// A range delete counts once more towards [`MAX_RANGE_DELETES`] for every this many bytes of its
/// bounds.
pub(crate) const RANGE_DELETE_UNIT_BYTES: usize = 1 << 10;
/// Largest encoded batch. A larger one is refused with `BATCH_TOO_LARGE`; nothing is applied.
pub const MAX_BATCH_BYTES: usize = 12 << 20;
/// Most conditions in one batch; their keys are read when the batch is applied. More are refused
/// with `BATCH_TOO_LARGE`.
pub const MAX_BATCH_CONDITIONS: usize = 256;
/// Deepest nesting of transactions, the outermost one included. A deeper one is refused with
/// `BAD_REQUEST`.
pub const MAX_TXN_DEPTH: usize = 8;
/// Default for the longest list of compares or operations in a transaction, with the lists around
/// it if it is nested. etcd has the same. All lists together have at most [`MAX_BATCH_OPS`].
pub const DEFAULT_TXN_OPS: usize = 128;
/// All lists of a transaction together have at most this many times the items of its longest
/// allowed list. More are refused with `BATCH_TOO_LARGE`.
pub(crate) const MAX_TXN_LISTS: usize = 8;
/// Most keys in all ranges that a transaction compares or deletes. With more it is refused with
/// `BATCH_TOO_LARGE` when it is applied, because apply waits until all of them are read. They have
/// at most [`MAX_BATCH_BYTES`] bytes.
pub const MAX_TXN_RANGE_KEYS: usize = 100_000;
/// Most bytes of the changes that a transaction with a range to delete names itself: keys, values,
/// and [`CHANGE_BYTES`] each. More are refused with `BATCH_TOO_LARGE`. One reply to a watch
/// contains all changes of a transaction, the keys in its ranges included.
pub(crate) const MAX_TXN_BYTES_WITH_RANGES: usize = 3 << 20;
/// The bytes that a change counts towards a limit, in addition to its key and value. Its encoding
/// adds at most this many bytes to them.
pub const CHANGE_BYTES: usize = 32;
/// Most reads in a transaction, nested ones included. More are refused with `BATCH_TOO_LARGE`.
pub const MAX_TXN_READS: usize = 128;
/// Most leases of a cluster. Every node keeps all of them in memory. A further grant is refused
/// with `LEASE_LIMIT`.
pub const MAX_LEASES: usize = 250_000;
/// Most keys of one lease. A put that would exceed it is refused with `LEASE_LIMIT`, because apply
/// waits until all keys of an ending lease are read.
pub const MAX_LEASE_KEYS: usize = 100_000;
/// Most bytes of these keys. One reply to a watch contains the deletes of all of them.
pub const MAX_LEASE_KEY_BYTES: usize = 8 << 20;
/// The longest time to live of a lease, about 285 years. etcd has the same.
pub const MAX_LEASE_TTL_MS: u64 = 9_000_000_000_000;
/// Most leases in one request to renew, and in one page of a list.
pub const MAX_REQUEST_LEASES: usize = 16_384;
/// Most leases that one entry of the log renews.
pub const MAX_RENEWED_LEASES: usize = 16 * MAX_REQUEST_LEASES;
/// Most [rounds](crate::lease::Renewals) of renewals in one entry of the log.
pub const MAX_RENEWAL_ROUNDS: usize = 256;
/// Most writes of one session whose outcomes its client still needs; the client waits when its
/// window is full. A sequence this far above *acked below* is refused with `SESSION_WINDOW_FULL`. A
/// session keeps at most this many outcomes.
pub const MAX_SESSION_WINDOW: u16 = 256;
/// Most members of a cluster, voters and learners together; adding one more is refused.
pub const MAX_MEMBERS: usize = 32;
/// The highest number of a region. Its ports are 25,500 above those of region 1.
pub const MAX_REGION: u64 = 256;
/// Most regions in one process. Each one syncs a log of its own.
pub const MAX_HOSTED_REGIONS: usize = 32;
/// Longest key at which a region can be split.
pub const MAX_SPLIT_KEY_BYTES: usize = 1 << 10;
/// For this time after its formation, a cluster is reported as new, because its nodes may have been
/// started on the wrong directories.
pub const NEW_CLUSTER_MS: u64 = 30 * 60 * 1_000;
/// Longest address of a member; a longer one is refused. A DNS name has at most 253 bytes, `:65535`
/// has 6.
pub const MAX_ADDRESS_BYTES: usize = 260;
/// Largest encoded membership: all members, with the longest addresses.
pub const MAX_MEMBERSHIP_BYTES: usize = 2 + MAX_MEMBERS * (21 + 2 * MAX_ADDRESS_BYTES);
/// Largest frame, header included. It is below 2^24, so the first byte of a binary frame is
/// always 00. A longer one is refused with `FRAME_TOO_LARGE` before any memory is reserved, and the
/// connection is closed.
pub const MAX_FRAME_BYTES: usize = (16 << 20) - 1;
/// Longest inline text command line. A longer one is answered with an error and the connection is
/// closed.
pub const MAX_INLINE_BYTES: usize = 64 << 10;
/// How long a client has for the TLS handshake, in nanoseconds, before the connection is closed.
/// Nodes have the same time as for HELLO.
pub const TLS_HANDSHAKE_NS: u64 = 10_000_000_000;
/// Most clients in a TLS handshake. Further clients wait for their turn. On the peer port these
/// connections count towards the connections of peers.
pub const MAX_TLS_HANDSHAKES: usize = 1_024;
/// About how many bytes one read takes from the socket of a TLS connection. The rest waits until
/// other connections were read.
pub const TLS_READ_BYTES: usize = 32 << 10;
/// A handshake step that signs or checks certificates counts as this many bytes read.
pub const TLS_HANDSHAKE_COST_BYTES: usize = 256 << 10;
/// Largest log record payload: a batch with its entry header.
pub const MAX_RECORD_BYTES: usize = MAX_BATCH_BYTES + (1 << 10);

/// Default for the largest number of client connections. For the next one, the connection that has
/// been idle the longest is closed if it was idle for at least 10 s. Otherwise the new one receives
/// `TOO_MANY_CONNECTIONS` and is closed.
pub const DEFAULT_MAX_CONNECTIONS: usize = 10_000;
/// Most bytes of requests that are admitted but not yet answered; above it clients receive `BUSY`.
pub(crate) const MAX_QUEUED_BYTES: usize = 128 << 20;
/// Most requests in flight on one connection; above it the server stops reading from that
/// connection. A new connection starts with 4, gains one with every reply, and loses half with
/// every `BUSY`. If its replies are large, it may have only as many as fit in
/// [`CONNECTION_OUTPUT_SOFT_BYTES`] together. Up to 4 requests that are refused immediately are
/// accepted in addition.
pub const MAX_CONNECTION_IN_FLIGHT: usize = 1_024;
/// Most requests that the server admits from one connection before the next connection's turn. The
/// remaining ones follow in the same iteration of the event loop.
pub const REQUESTS_PER_ROUND: usize = 128;
/// Unsent reply bytes on one connection above which the server stops reading from it.
pub const CONNECTION_OUTPUT_SOFT_BYTES: usize = 1 << 20;
/// Unsent reply bytes on one connection above which it is closed: the soft limit plus the replies
/// to a new connection's first window. A single reply may be larger, because a text reply escapes
/// its bytes. If there is no space for the largest frame, gets and scans receive `BUSY`, so that a
/// slow but active reader is not disconnected.
pub const CONNECTION_OUTPUT_HARD_BYTES: usize = CONNECTION_OUTPUT_SOFT_BYTES + 4 * (16 << 20);
/// Most bytes of incomplete requests, over all connections. Above 7/8 of it, large frames are
/// skipped and answered with `BUSY`, beginning with those that have stalled.
pub const MAX_INPUT_BYTES: usize = 256 << 20;
/// Most unsent reply bytes, over all connections. Above half of it, large reads wait, and clients
/// that have stopped reading are disconnected. A result that does not fit is replaced by `BUSY`.
pub(crate) const MAX_OUTPUT_BYTES: usize = 512 << 20;
/// Most unsent bytes on one connection to a peer. Above it entries and chunks of snapshots are
/// dropped; Raft tolerates the loss and sends them again. The limit is larger than Raft's window,
/// so only a peer that does not read reaches it. One frame may exceed it alone.
pub const PEER_OUTPUT_BYTES: usize = 24 << 20;
/// Most connections that monitor the requests of others (MONITOR). One more receives `BUSY`.
pub const MAX_MONITORS: usize = 4;
/// Most events that wait until such a connection asks for them. More are dropped, and the
/// connection receives their number.
pub const MAX_MONITOR_EVENTS: usize = 1_024;
/// Bytes of a key that such a connection receives, and the longest prefix that it may filter by.
pub const MAX_MONITOR_KEY_BYTES: usize = 64;
/// Most connections on the HTTP port. For the next one, the oldest connection without a request in
/// progress is closed. If there is none, the new one receives status 503.
pub const MAX_HTTP_CONNECTIONS: usize = 64;
/// Longest HTTP request, with its fields and content; longer fields are answered 431.
pub const MAX_HTTP_REQUEST_BYTES: usize = 32 << 10;
/// Most entries in one scan reply; the reply says that there is more.
pub const MAX_SCAN_ENTRIES: usize = 10_000;
/// Most key and value bytes in one scan reply (one entry may exceed it alone); the reply says that
/// there is more.
pub const MAX_SCAN_BYTES: usize = 4 << 20;
/// Most keys of one MULTI_GET; more are refused with `BAD_REQUEST`.
pub const MAX_MULTI_GET_KEYS: usize = 1_024;
/// Most value bytes in the reply to one MULTI_GET; with more the reply is `REPLY_TOO_LARGE`. The
/// largest value fits.
pub const MAX_MULTI_GET_BYTES: usize = 12 << 20;
/// The longest reply: the result of a SCAN or a MULTI_GET as text, in which a byte may take four.
pub(crate) const MAX_TEXT_REPLY_BYTES: usize = 4 * MAX_MULTI_GET_BYTES + (1 << 20);
/// Most value bytes that reads have loaded from the disk and the event loop has not processed yet.
/// At the limit the next reads wait. Each of the two reading threads may load one more value in the
/// meantime.
pub const MAX_UNTAKEN_READ_BYTES: usize = 16 << 20;
/// Most value bytes of gets that are answered in one iteration of the event loop; the next
/// iteration answers the others. One value may exceed the limit alone.
pub const READ_TURN_BYTES: usize = 4 << 20;
/// A read below this size is small: it passes the larger reads that wait.
pub const SMALL_READ_BYTES: usize = 16 << 10;
/// Entries that one scan slice looks at before it yields, live or not.
pub const SCAN_SLICE_STEPS: usize = 4_096;
/// Most bytes that scans, multi-gets, and the reads of transactions reserve for their results.
/// Further reads wait for their first slice, at most until their deadline.
pub(crate) const MAX_RESULT_BYTES: usize = 448 << 20;
/// Most snapshots for scans of several pages over the network. For one more, the snapshot that was
/// unused the longest is released, as after [`WIRE_SNAPSHOT_TTL_MS`].
pub const MAX_WIRE_SNAPSHOTS: usize = 256;
/// After this time without use, the snapshot of a scan over the network is released. Later pages
/// still work as long as all their data exists. After a flush has dropped a version that the
/// snapshot needs, they return `SNAPSHOT_TOO_OLD`.
pub const WIRE_SNAPSHOT_TTL_MS: u64 = 60_000;

/// Bytes in one append group: a group is closed when the next record would exceed it.
pub const MAX_GROUP_BYTES: usize = 16 << 20;
/// Default size of a log segment, zero-filled ahead of use.
pub const DEFAULT_SEGMENT_BYTES: u64 = 64 << 20;
/// Largest size of a log segment; the log does not open with a larger one.
pub const MAX_SEGMENT_BYTES: u64 = 1 << 30;
/// Size of a log segment that is created while writes wait for it (at open, or if no spare is
/// ready).
pub const LOG_SHORT_SEGMENT_BYTES: u64 = 1 << 20;
/// Space reserved in a log's directory, so that a full node can still restart and delete data.
pub const LOG_RESERVE_BYTES: u64 = 2 << 20;
/// How much faster one node's clock may run than another's while reads use a lease, in millionths.
/// To correct a clock, chrony makes it up to 8.3 % faster or slower.
pub const LEASE_DRIFT_PPM: u32 = 200_000;
/// Default size at which the active memtable is frozen and flushed (all of its memory, not only
/// payload).
pub const DEFAULT_MEMTABLE_BYTES: usize = 64 << 20;
/// Default capacity of the block cache, which includes the indexes and filters of open sstables.
/// When it is full, blocks that were read only once are evicted first. 0 = no data block is cached.
pub const DEFAULT_CACHE_BYTES: u64 = 64 << 20;
/// The default limit on open sstables, each with an open file. `beachd` adds the descriptors that
/// its connections cannot need. One more closes the sstable that was not read for the longest time.
/// If all are being read, a further sstable is opened for one read only.
pub const MAX_OPEN_TABLES: usize = 256;
/// Most open snapshots of an embedded database, including those of iterators and cursors. A further
/// one returns an error at its first read, and pins nothing. Each snapshot may keep old versions on
/// the disk, and a cursor may keep memtables after their flush.
pub const MAX_SNAPSHOTS: usize = 1 << 14;
/// Most frozen memtables that wait for their flush; at the limit writes wait (`Db`) or receive
/// `BUSY` (daemon).
pub const MAX_FROZEN_MEMTABLES: usize = 4;
/// Log entries that are kept below the last flush (in whole segments), so that a follower with a
/// small lag needs no snapshot.
pub const LOG_TAIL_ENTRIES: u64 = 1_024;
/// The time for which an automatic history keeps old versions, even beyond its budget.
pub const DEFAULT_HISTORY_NS: u64 = 600_000_000_000;
/// In place of a time, this value keeps old versions until a client compacts them, or until they
/// exceed [`HISTORY_BUDGET_BYTES`].
pub const AUTO_HISTORY_NS: u64 = u64::MAX;
/// The size of an automatic history, unless a tenth of the disk is smaller. It is etcd's default
/// quota.
pub const HISTORY_BUDGET_BYTES: u64 = 2 << 30;
/// If an open finds more log segments than this, it flushes their data, even if it is little. Each
/// start after a write leaves one segment, and each open reads all of them. A node's log may have
/// one more for each of its [`LOG_TAIL_ENTRIES`].
pub const SEGMENTS_AT_OPEN: usize = 64;
/// Default for the most bytes of entries that a follower keeps in memory while it cannot apply any,
/// because its memtables are full or the key of a condition cannot be read. Above it appends are
/// dropped until apply continues, and the leader retries.
pub(crate) const DEFAULT_MAX_UNAPPLIED_BYTES: u64 = 256 << 20;
/// Default bytes of recent changes that a node keeps in memory for watches.
pub const DEFAULT_CHANGE_BUFFER_BYTES: usize = 32 << 20;
/// Default size of the chunks in which a snapshot is sent.
pub const DEFAULT_SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;
/// Payload bytes of the entries in one append between nodes; the last entry may exceed it. It is
/// the default of Raft's setting and the largest value for a cluster over sockets, because more may
/// not fit in a frame.
pub const MAX_APPEND_BYTES: usize = 1 << 20;
/// Most entries in one append between nodes: the number of empty batches in [`MAX_APPEND_BYTES`].
/// An append with more is refused, and the connection is closed.
pub const MAX_APPEND_ENTRIES: usize = 1 << 16;
/// Most chunks of a snapshot that are sent but not yet written by the receiver. The sender reads no
/// more until they are.
pub const SNAPSHOT_WINDOW_CHUNKS: u64 = 4;
/// Longest path of a checkpoint in a request; a longer one is refused with `BAD_REQUEST`.
pub const MAX_CHECKPOINT_PATH_BYTES: usize = 1 << 10;
/// Most entries that all scans of one iteration of the event loop read together (at least one
/// slice).
pub const SCAN_TURN_STEPS: usize = 2 * SCAN_SLICE_STEPS;
/// A log group that takes this long, from its submission to the end of its sync, is a trace event.
pub const SLOW_SYNC_NS: u64 = 20_000_000;
/// The largest description of a snapshot's files, which is sent in one frame with the first chunk
/// of the stream. A larger one is refused. To stay below the limit, a description omits the
/// sstables' keys. With more than about 139,000 sstables even that is too long: the engine then
/// offers no snapshot, and reports this in its log and in STATUS.
pub const MAX_SNAPSHOT_BODY_BYTES: usize = 8 << 20;
/// Most range deletes that are accepted from a manifest or a snapshot description. Normal operation
/// creates far fewer.
pub const MAX_STORED_RANGE_DELETES: usize = 4 * MAX_RANGE_DELETES;
/// How far the term of a new cluster, made by `beachd recover` or `restore`, is above every term
/// that the node has seen. The other nodes may have continued without it, and none of their (index,
/// term) pairs may mean another entry here. Even the fastest elections need months to reach it.
///
/// Apply also uses this step to detect where sequence numbers are skipped ([`RECOVERED_SEQ_STEP`]).
/// Earlier builds used steps of 2^20 and skipped none, and the result of such a log must not
/// change. So this value must never decrease.
pub const RECOVERED_TERM_STEP: u64 = 1 << 24;
/// How many sequence numbers a restored or recovered cluster skips if its first entry has no time,
/// as in the logs of 0.2.0. After a step, sstables with tombstones count as old and are compacted
/// once.
pub const RECOVERED_SEQ_STEP: u64 = 1 << 40;
/// The largest log index and term that is accepted from a file, so that the next one fits. A larger
/// one is treated as damage. Ten million entries a second would need 14,000 years to reach it.
pub const MAX_STORED_INDEX: u64 = 1 << 62;
/// The largest sequence number that is accepted from a manifest: half of the 2^56 possible ones.
pub const MAX_STORED_SEQ: u64 = 1 << 55;
/// The largest file number and log segment id that is accepted from a file. Positions store them
/// with offsets in 64 bits, and the next ones must fit. A database needs four billion sstables to
/// reach it.
pub const MAX_FILE_NUMBER: u64 = (1 << 32) - (1 << 24);

/// Most sessions for exactly-once writes. One more removes the session that was unused the longest.
/// Its later writes are refused with `UNKNOWN_SESSION` and never applied. This is part of the state
/// machine and the same on every node.
pub const MAX_SESSIONS: usize = 4_096;
/// Most sessions that a user, or all clients without a login together, may start at once; after
/// that, one every [`NEW_SESSION_NS`]. Of the sessions without a login, one connection may start as
/// many as it leaves for others. More are refused with `BUSY`. So a client that has written within
/// the last three minutes keeps its session, whatever other clients do.
pub const MAX_NEW_SESSIONS: u64 = 1_024;
/// The interval between new sessions after a burst of [`MAX_NEW_SESSIONS`].
pub const NEW_SESSION_NS: u64 = 62_500_000;

/// Most users. One more is refused. Like all limits of users this is part of the state machine, and
/// the same on every node.
pub const MAX_USERS: usize = 1_000;
/// Longest name of a user.
pub const MAX_USER_NAME_BYTES: usize = 64;
/// Most prefixes for which a user can have rights.
pub const MAX_GRANTS: usize = 64;
/// The longest of these prefixes.
pub(crate) const MAX_GRANT_PREFIX_BYTES: usize = 256;
/// The longest name in a user's certificate, which is a host name.
pub(crate) const MAX_CERTIFICATE_NAME_BYTES: usize = 255;
/// The longest token that is checked. Tokens from beachctl have 64 bytes.
pub const MAX_TOKEN_BYTES: usize = 256;
/// Most roles. Their names have the same length limit as those of users.
pub const MAX_ROLES: usize = 1_000;
/// Most roles of one user.
pub const MAX_USER_ROLES: usize = 16;
/// Most permissions of all roles together.
pub const MAX_PERMISSIONS: usize = 4_096;
/// The longest bound of a permission's range. The range of a single key ends at this key plus a
/// zero byte.
pub(crate) const MAX_PERMISSION_BOUND_BYTES: usize = MAX_GRANT_PREFIX_BYTES + 1;
/// Most alarms that clients have raised.
pub const MAX_ALARMS: usize = 64;
/// The largest change of users: a new user with the longest values.
pub const MAX_ACCESS_CHANGE_BYTES: usize = 8
    + MAX_USER_NAME_BYTES
    + 48 // what his token is checked with
    + MAX_CERTIFICATE_NAME_BYTES
    + MAX_GRANTS * (3 + MAX_GRANT_PREFIX_BYTES);

/// The largest memory for requests and replies. With this value the limits of [`RequestMemory`]
/// equal their constants.
pub const MAX_REQUEST_MEMORY_BYTES: u64 = 2 << 30;
/// With this memory for requests and replies, the largest request and the longest reply of each
/// kind fit together. Each region of a process with several needs it.
pub const MIN_REQUEST_MEMORY_BYTES: u64 = 160 << 20;
/// The smallest memory for requests and replies. Below [`MIN_REQUEST_MEMORY_BYTES`], very large
/// requests and replies are still served, but may exceed the memory.
pub const LEAST_REQUEST_MEMORY_BYTES: u64 = 32 << 20;

/// Divides `--request-memory` between the stages of a request. Each stage gets the same fraction of
/// its constant, but the largest request always fits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestMemory {
    /// Incomplete requests: [`MAX_INPUT_BYTES`].
    pub input_bytes: usize,
    /// Admitted requests: `MAX_QUEUED_BYTES`. Writes have a copy in the log's next groups.
    pub queued_bytes: usize,
    /// The results of running reads: `MAX_RESULT_BYTES`.
    pub result_bytes: usize,
    /// Unsent replies: `MAX_OUTPUT_BYTES`.
    pub output_bytes: usize,
    /// Entries that a follower cannot apply: `DEFAULT_MAX_UNAPPLIED_BYTES`.
    pub unapplied_bytes: u64,
}

impl RequestMemory {
    /// The limits for a total of `bytes`, from 32 MiB to [`MAX_REQUEST_MEMORY_BYTES`].
    #[must_use]
    pub fn of(bytes: u64) -> Self {
        let part = |whole: usize| (whole as u64 * bytes / MAX_REQUEST_MEMORY_BYTES) as usize;
        // One request may exceed the limit on admitted ones, so that limit shrinks further.
        let small = bytes.min(MIN_REQUEST_MEMORY_BYTES);
        let least_queued = (MAX_FRAME_BYTES as u64 * small / MIN_REQUEST_MEMORY_BYTES) as usize;
        Self {
            // If half of this is in use, all connections are read in small steps. The other half is
            // for clients that are in the middle of a large frame.
            input_bytes: part(MAX_INPUT_BYTES).max(2 * MAX_FRAME_BYTES),
            queued_bytes: part(MAX_QUEUED_BYTES).max(least_queued),
            result_bytes: part(MAX_RESULT_BYTES),
            output_bytes: part(MAX_OUTPUT_BYTES).max(MAX_TEXT_REPLY_BYTES),
            unapplied_bytes: part(DEFAULT_MAX_UNAPPLIED_BYTES as usize) as u64,
        }
    }

    /// The uncommitted writes among the admitted requests. The rest is for reads while the log
    /// makes no progress. The largest batch need not wait until all others are committed.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> usize {
        let largest = MAX_BATCH_BYTES + (1 << 20);
        (self.queued_bytes / 2).max(largest.min(self.queued_bytes / 16 * 13))
    }

    /// The requests in flight at which the server stops reading from a connection.
    #[must_use]
    pub const fn connection_queued_bytes(&self) -> usize {
        self.queued_bytes / RESERVED_FRACTION
    }

    /// The unsent replies of a connection above which its reads get `BUSY`. See
    /// [`CONNECTION_OUTPUT_HARD_BYTES`].
    #[must_use]
    pub fn connection_output_bytes(&self) -> usize {
        (CONNECTION_OUTPUT_HARD_BYTES - MAX_FRAME_BYTES).min(self.output_bytes / 2)
    }

    /// The values that jobs have read from the disk: [`MAX_UNTAKEN_READ_BYTES`].
    #[must_use]
    pub const fn untaken_bytes(&self) -> usize {
        self.result_bytes / (MAX_RESULT_BYTES / MAX_UNTAKEN_READ_BYTES)
    }

    /// The memory of the watches that wait for changes. Those of etcd's API need about as much
    /// again for their calls.
    #[must_use]
    pub fn watch_bytes(&self) -> usize {
        (self.input_bytes / 8 * 5).max(self.queued_bytes.saturating_mul(2))
    }

    /// The memory for incomplete large requests, except the largest one. On a small node, the rest
    /// of `input_bytes` is for that request.
    #[must_use]
    pub fn admitted_input_bytes(&self) -> usize {
        self.input_bytes.min(self.queued_bytes.saturating_mul(MAX_INPUT_BYTES / MAX_QUEUED_BYTES))
    }

    /// The memory for replies against which large reads are admitted. With little memory, the rest
    /// of `output_bytes` is only for the longest reply.
    #[must_use]
    pub fn admitted_output_bytes(&self) -> usize {
        self.output_bytes.min(self.queued_bytes.saturating_mul(MAX_OUTPUT_BYTES / MAX_QUEUED_BYTES))
    }
}

impl Default for RequestMemory {
    fn default() -> Self {
        Self::of(MAX_REQUEST_MEMORY_BYTES)
    }
}

/// A heavy user must leave this fraction of a shared limit to the others.
pub const RESERVED_FRACTION: usize = 8;

/// How much of `limit` a user who holds `own` must leave unused: as much as the user holds, up to
/// the reserve. One user can therefore take 7/8 of the limit, and each further one half of the
/// rest.
#[must_use]
pub fn reserve_for_others(own: usize, limit: usize) -> usize {
    own.min(limit / RESERVED_FRACTION)
}

/// How much of `limit` large requests and replies must leave to small ones.
#[must_use]
pub const fn reserve_for_small(limit: usize) -> usize {
    limit / 16
}

/// Default deadline of a request that names none.
pub const DEFAULT_DEADLINE_MS: u64 = 10_000;
/// Longest deadline a request may name; a longer one is cut to it.
pub const MAX_DEADLINE_MS: u64 = 300_000;

const _: () = assert!((MAX_SESSIONS as u64 - MAX_NEW_SESSIONS) * NEW_SESSION_NS >= 180_000_000_000);
const _: () = assert!(MAX_BATCH_CONDITIONS <= u16::MAX as usize);
const _: () = assert!(MAX_ACCESS_CHANGE_BYTES <= u16::MAX as usize);
const _: () = assert!(MAX_FRAME_BYTES < 1 << 24);
const _: () = assert!(MAX_KEY_BYTES + MAX_VALUE_BYTES + 1024 <= MAX_BATCH_BYTES);
const _: () = assert!(MAX_BATCH_BYTES + 1024 <= MAX_FRAME_BYTES);
const _: () = assert!(MAX_RECORD_BYTES + 1024 <= MAX_GROUP_BYTES);
const _: () = assert!(MAX_SCAN_BYTES + MAX_KEY_BYTES + MAX_VALUE_BYTES + 1024 <= MAX_FRAME_BYTES);
const _: () = assert!(MAX_MULTI_GET_BYTES >= MAX_VALUE_BYTES);
const _: () = assert!(MAX_MULTI_GET_BYTES + MAX_MULTI_GET_KEYS * 24 + 1024 <= MAX_FRAME_BYTES);
const _: () = assert!(MAX_MULTI_GET_KEYS * (MAX_KEY_BYTES + 2) + 1024 <= MAX_FRAME_BYTES);
// A scan page fits in a text reply. Each entry adds at most 40 bytes to its key and value, and the
// page ends with the resume key.
const _: () = assert!(
    4 * (MAX_SCAN_BYTES + MAX_VALUE_BYTES + 2 * MAX_KEY_BYTES) + 40 * (MAX_SCAN_ENTRIES + 1)
        <= MAX_TEXT_REPLY_BYTES
);
// An append: the entries that fit, a last one of the largest size, and 32 bytes at most beside
// each.
const _: () = assert!(MAX_APPEND_BYTES / 24 < MAX_APPEND_ENTRIES);
const _: () = assert!(
    MAX_APPEND_BYTES + MAX_BATCH_BYTES + 32 * (MAX_APPEND_BYTES / 24 + 1) + 1024 <= MAX_FRAME_BYTES
);
// Any valid batch of range deletes fits if no others are live. All live range deletes together take
// only a small part of a full manifest edit or a snapshot description.
const _: () = assert!(
    MAX_BATCH_RANGE_DELETES * (1 + 2 * MAX_KEY_BYTES / RANGE_DELETE_UNIT_BYTES)
        <= MAX_RANGE_DELETES
);
const _: () = assert!(
    MAX_APPLIED_RANGE_DELETES * (RANGE_DELETE_UNIT_BYTES + 32) <= MAX_SNAPSHOT_BODY_BYTES / 3
);
const _: () = assert!(MAX_APPLIED_RANGE_DELETES + MAX_RANGE_DELETES < MAX_STORED_RANGE_DELETES);
const _: () = assert!(MAX_SNAPSHOT_BODY_BYTES < MAX_RECORD_BYTES);
// A reply to a watch can contain all changes of a transaction. The encoding of a put has at most 21
// bytes more than the operation, and that of a deleted key has 4 bytes more than the key.
const _: () = assert!(MAX_BATCH_BYTES + 21 * MAX_BATCH_OPS + 1024 <= MAX_FRAME_BYTES);
const _: () = assert!(MAX_LEASE_KEY_BYTES + 16 * MAX_LEASE_KEYS + 1024 <= MAX_FRAME_BYTES);
const _: () = assert!(
    MAX_TXN_BYTES_WITH_RANGES + MAX_BATCH_BYTES + 4 * MAX_TXN_RANGE_KEYS + 1024 <= MAX_FRAME_BYTES
);
// The first piece of a snapshot.
const _: () = assert!(
    MAX_SNAPSHOT_BODY_BYTES + MAX_MEMBERSHIP_BYTES + DEFAULT_SNAPSHOT_CHUNK_BYTES + 1024
        <= MAX_FRAME_BYTES
);
const _: () = assert!(MAX_SNAPSHOT_BODY_BYTES + (4 << 20) < MAX_FRAME_BYTES);
const _: () = assert!(MAX_GROUP_BYTES as u64 + 4096 <= DEFAULT_SEGMENT_BYTES);
const _: () = assert!(CONNECTION_OUTPUT_SOFT_BYTES < CONNECTION_OUTPUT_HARD_BYTES);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bounds_of_requests_are_whole_with_the_most_memory_and_together_never_exceed_it() {
        let whole = RequestMemory::default();
        assert_eq!(
            (whole.input_bytes, whole.queued_bytes, whole.output_bytes, whole.result_bytes),
            (MAX_INPUT_BYTES, MAX_QUEUED_BYTES, MAX_OUTPUT_BYTES, MAX_RESULT_BYTES)
        );
        assert_eq!(whole.connection_queued_bytes(), 16 << 20);
        assert_eq!(whole.connection_output_bytes() + MAX_FRAME_BYTES, CONNECTION_OUTPUT_HARD_BYTES);
        assert_eq!(whole.unapplied_bytes, DEFAULT_MAX_UNAPPLIED_BYTES);
        for bytes in (MIN_REQUEST_MEMORY_BYTES..=MAX_REQUEST_MEMORY_BYTES).step_by(1 << 20) {
            let memory = RequestMemory::of(bytes);
            let sum = memory.input_bytes
                + 2 * memory.queued_bytes
                + memory.output_bytes
                + memory.result_bytes
                + memory.untaken_bytes();
            assert!(sum as u64 <= bytes, "{bytes}: {memory:?}");
        }
    }

    #[test]
    fn with_the_least_memory_the_largest_request_of_each_kind_has_room() {
        let least = RequestMemory::of(MIN_REQUEST_MEMORY_BYTES);
        assert!(least.input_bytes / 2 >= MAX_FRAME_BYTES, "{least:?}");
        assert!(least.queued_bytes >= MAX_FRAME_BYTES, "{least:?}");
        assert!(least.uncommitted_bytes() > MAX_BATCH_BYTES, "{least:?}");
        assert!(least.uncommitted_bytes() + (2 << 20) < least.queued_bytes, "{least:?}");
        assert!(least.output_bytes >= MAX_TEXT_REPLY_BYTES, "{least:?}");
        // Who asks for more than it takes is told so before it counts as slow.
        assert!(
            least.connection_output_bytes() + MAX_FRAME_BYTES <= least.output_bytes,
            "{least:?}"
        );
        // Each of these may be exceeded by one.
        let others = [least.connection_queued_bytes(), least.result_bytes, least.untaken_bytes()];
        assert!(others.iter().all(|bytes| *bytes > 0), "{least:?}");
    }
}
