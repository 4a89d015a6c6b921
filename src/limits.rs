//! Limits that affect clients, formats, or several modules.
//!
//! Version 0.1.0 also exported the limits that only one module applies. This module keeps their
//! names and values from that version, so that programs written for 0.1.0 still compile.

pub use beachdb_base::limits::*;

macro_rules! internal_limits {
    ($($name:ident: $type:ty = $value:expr;)*) => {$(
        #[doc(hidden)]
        #[deprecated = "this is the value of 0.1.0; the limit is now private to its module"]
        pub const $name: $type = $value;
    )*};
}

internal_limits! {
    MAX_CONDITION_LOOKUPS: usize = 1_024;
    MAX_SHOWN_FRAME_BYTES: usize = 4 << 10;
    MAX_PEM_BYTES: u64 = 4 << 20;
    MAX_QUEUED_REQUESTS: usize = 65_536;
    FEW_REQUESTS: u64 = 4;
    MAX_QUEUE_WAIT_MS: u64 = 1_000;
    STANDING_QUEUE_REQUESTS: usize = 1_024;
    STANDING_QUEUE_WRITES: usize = 2 * MAX_CONNECTION_IN_FLIGHT;
    READ_BUDGET_BYTES: usize = 256 << 10;
    FRAME_BYTES_PER_S: usize = 64 << 10;
    MAX_LOGIN_FRAME_BYTES: usize = 4 << 10;
    PEER_URGENT_BYTES: usize = 1 << 20;
    MAX_PEER_CONNECTIONS: usize = 256;
    MAX_STRANGER_CONNECTIONS: usize = 16;
    MAX_STRANGERS_DIALED: usize = MAX_MEMBERS;
    MAX_PEER_INPUT_BYTES: usize = 256 << 20;
    MAX_STRANGER_INPUT_BYTES: usize = 2 * MAX_FRAME_BYTES;
    PEER_TURN_BYTES: usize = 4 << 20;
    MAX_INTRODUCTIONS: usize = 16;
    MAX_MONITORED_REQUESTS: usize = 16_384;
    MAX_SUBMITTED_READS: usize = 1_024;
    SCAN_CACHED_STEPS: usize = SCAN_SLICE_STEPS / 4;
    SCAN_CACHED_BYTES: usize = 256 << 10;
    WIRE_SNAPSHOT_LIFE_MS: u64 = 3_600_000;
    DEFAULT_DB_SEGMENT_BYTES: u64 = 4 << 20;
    RECOVERY_PROGRESS_BYTES: u64 = 256 << 20;
    LOG_LONGEST_SEGMENTS: u64 = 16;
    RAFT_LOG_MEMORY_BYTES: usize = 8 << 20;
    MAX_WAITING_READS: usize = 1 << 16;
    DEFAULT_LOG_BYTES_BEFORE_FLUSH: u64 = 512 << 20;
    DEFAULT_MAX_HELD_LOG_BYTES: u64 = 1 << 30;
    MAX_GATED_MESSAGES: usize = 256;
    MAX_GATED_MESSAGES_ALL: usize = 4_096;
    MAX_SNAPSHOT_TRANSFERS: usize = 2;
    SNAPSHOT_QUEUE_BYTES: usize = 16 << 20;
    SNAPSHOT_SYNC_BYTES: u64 = 8 << 20;
    CHECKPOINT_STEP_LINKS: usize = 64;
    CHECKPOINT_COPY_BYTES: u64 = 8 << 20;
    MAX_CHECKPOINT_FILE_BYTES: u64 = 64 << 10;
    SCRUB_STEP_BYTES: u64 = 1 << 20;
    READ_ONLY_ATTEMPTS: u32 = 50;
    MAX_SCRUB_FAULTS: usize = 16;
    MIN_SNAPSHOT_RATE: u64 = 64 << 10;
    APPLY_SLICE_BYTES: usize = 4 << 20;
    MAX_COMMIT_PATHS: usize = 256;
    MAX_FOLLOWED_REPLIES: usize = 128;
    MAX_SLOW_REQUESTS: usize = 128;
    MAX_EXPLAINED_REQUESTS: usize = 64;
    TRACE_EVENTS: usize = 4_096;
    SLOW_TURN_NS: u64 = 100_000_000;
    MAX_TRACE_FILES: usize = 8;
    MANIFEST_ROTATE_BYTES: u64 = 4 << 20;
}
