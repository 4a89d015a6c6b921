//! The messages that are new, or have gained fields since their release.
//!
//! Programs may name all fields of an exported message, so the parent module keeps the old shapes.

use super::{Bytes, Empty, Json, ResponseHeader, read_field, write_field};

messages! {
    /// The result of Maintenance.Status.
    StatusResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [string, tag = "2"] version: String,
        [int64, tag = "3"] db_size: i64 = "dbSize",
        [uint64, tag = "4"] leader: u64,
        [uint64, tag = "5"] raft_index: u64 = "raftIndex",
        [uint64, tag = "6"] raft_term: u64 = "raftTerm",
        [uint64, tag = "7"] raft_applied_index: u64 = "raftAppliedIndex",
        [string, repeated, tag = "8"] errors: Vec<String>,
        [int64, tag = "9"] db_size_in_use: i64 = "dbSizeInUse",
        [bool, tag = "10"] is_learner: bool = "isLearner",
        [string, tag = "11"] storage_version: String = "storageVersion",
        [int64, tag = "12"] db_size_quota: i64 = "dbSizeQuota",
        [message, optional, tag = "13"] downgrade_info: Option<Empty> = "downgradeInfo",
    }
    /// The result of Maintenance.HashKV and Maintenance.Hash.
    HashKvResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [uint32, tag = "2"] hash: u32,
        [int64, tag = "3"] compact_revision: i64,
        [int64, tag = "4"] hash_revision: i64,
    }
    /// A part of the file that Maintenance.Snapshot sends.
    SnapshotResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [uint64, tag = "2"] remaining_bytes: u64,
        [bytes = "bytes", tag = "3"] blob: Bytes,
        [string, tag = "4"] version: String,
    }
    /// Check and Watch of grpc.health.v1.Health.
    HealthCheckRequest {
        [string, tag = "1"] service: String,
    }
}
