//! The messages of etcd's API. Field numbers, types, and names are those of its `.proto` files.
//!
//! A `oneof` is written as several optional fields, which is the same in protobuf and in JSON.
//! Messages with equal fields share a type.

#![expect(missing_docs, reason = "etcd defines the messages and their fields")]

use crate::json::{Json, read_field, write_field};
use bytes::Bytes;

/// The names of each enum, by number.
const EVENT_TYPES: &[&str] = &["PUT", "DELETE"];
const SORT_ORDERS: &[&str] = &["NONE", "ASCEND", "DESCEND"];
const SORT_TARGETS: &[&str] = &["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
const COMPARE_RESULTS: &[&str] = &["EQUAL", "GREATER", "LESS", "NOT_EQUAL"];
const COMPARE_TARGETS: &[&str] = &["VERSION", "CREATE", "MOD", "VALUE", "LEASE"];
const FILTERS: &[&str] = &["NOPUT", "NODELETE"];
const ALARM_ACTIONS: &[&str] = &["GET", "ACTIVATE", "DEACTIVATE"];
const ALARMS: &[&str] = &["NONE", "NOSPACE", "CORRUPT"];
const PERMISSION_TYPES: &[&str] = &["READ", "WRITE", "READWRITE"];
const SERVING_STATUSES: &[&str] = &["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];

/// A message: it has a form in protobuf and in JSON.
pub trait Message: prost::Message + Json {}

impl<T: prost::Message + Json> Message for T {}

/// A field is `[its attributes for prost] name: Type`, then `= "name"` if its name in JSON differs,
/// and `; NAMES` for an enum.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $([$($prost:tt)*] $field:ident: $type:ty $(= $json:literal)? $(; $names:ident)?,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Message)]
        pub struct $name {$(
            #[prost($($prost)*)]
            pub $field: $type,
        )*}

        impl Json for $name {
            fn write(&self, _: &[&str], out: &mut String) {
                out.push('{');
                $(write_field(out, [$($json,)? stringify!($field)][0], &self.$field, [$($names,)? &[]][0]);)*
                out.push('}');
            }

            fn read(value: &serde_json::Value, _: &[&str]) -> Result<Self, String> {
                value.as_object().ok_or("expected an object")?;
                Ok(Self { $($field: read_field(value, [$($json,)? stringify!($field)][0], [$($names,)? &[]][0])?,)* })
            }
        }
    )*};
}

messages! {
    ResponseHeader {
        [uint64, tag = "1"] cluster_id: u64,
        [uint64, tag = "2"] member_id: u64,
        [int64, tag = "3"] revision: i64,
        [uint64, tag = "4"] raft_term: u64,
    }
    KeyValue {
        [bytes = "bytes", tag = "1"] key: Bytes,
        [int64, tag = "2"] create_revision: i64,
        [int64, tag = "3"] mod_revision: i64,
        [int64, tag = "4"] version: i64,
        [bytes = "bytes", tag = "5"] value: Bytes,
        [int64, tag = "6"] lease: i64,
    }
    Event {
        [int32, tag = "1"] kind: i32 = "type"; EVENT_TYPES,
        [message, optional, tag = "2"] kv: Option<KeyValue>,
        [message, optional, tag = "3"] prev_kv: Option<KeyValue>,
    }
    Empty {}
    HeaderResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
    }
    RangeRequest {
        [bytes = "bytes", tag = "1"] key: Bytes,
        [bytes = "bytes", tag = "2"] range_end: Bytes,
        [int64, tag = "3"] limit: i64,
        [int64, tag = "4"] revision: i64,
        [int32, tag = "5"] sort_order: i32; SORT_ORDERS,
        [int32, tag = "6"] sort_target: i32; SORT_TARGETS,
        [bool, tag = "7"] serializable: bool,
        [bool, tag = "8"] keys_only: bool,
        [bool, tag = "9"] count_only: bool,
        [int64, tag = "10"] min_mod_revision: i64,
        [int64, tag = "11"] max_mod_revision: i64,
        [int64, tag = "12"] min_create_revision: i64,
        [int64, tag = "13"] max_create_revision: i64,
    }
    RangeResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [message, repeated, tag = "2"] kvs: Vec<KeyValue>,
        [bool, tag = "3"] more: bool,
        [int64, tag = "4"] count: i64,
    }
    /// A part of the result of KV.RangeStream. Only the last one has `header`, `more`, and `count`.
    RangeStreamResponse {
        [message, optional, tag = "1"] range_response: Option<RangeResponse>,
    }
    PutRequest {
        [bytes = "bytes", tag = "1"] key: Bytes,
        [bytes = "bytes", tag = "2"] value: Bytes,
        [int64, tag = "3"] lease: i64,
        [bool, tag = "4"] prev_kv: bool,
        [bool, tag = "5"] ignore_value: bool,
        [bool, tag = "6"] ignore_lease: bool,
    }
    PutResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [message, optional, tag = "2"] prev_kv: Option<KeyValue>,
    }
    DeleteRangeRequest {
        [bytes = "bytes", tag = "1"] key: Bytes,
        [bytes = "bytes", tag = "2"] range_end: Bytes,
        [bool, tag = "3"] prev_kv: bool,
    }
    DeleteRangeResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [int64, tag = "2"] deleted: i64,
        [message, repeated, tag = "3"] prev_kvs: Vec<KeyValue>,
    }
    /// One operation of a transaction. Exactly one field is set.
    RequestOp {
        [message, optional, tag = "1"] request_range: Option<RangeRequest>,
        [message, optional, tag = "2"] request_put: Option<PutRequest>,
        [message, optional, tag = "3"] request_delete_range: Option<DeleteRangeRequest>,
        [message, optional, tag = "4"] request_txn: Option<TxnRequest>,
    }
    /// The result of one operation. Exactly one field is set.
    ResponseOp {
        [message, optional, tag = "1"] response_range: Option<RangeResponse>,
        [message, optional, tag = "2"] response_put: Option<PutResponse>,
        [message, optional, tag = "3"] response_delete_range: Option<DeleteRangeResponse>,
        [message, optional, tag = "4"] response_txn: Option<TxnResponse>,
    }
    /// One compare. Only the operand that `target` names counts.
    Compare {
        [int32, tag = "1"] result: i32; COMPARE_RESULTS,
        [int32, tag = "2"] target: i32; COMPARE_TARGETS,
        [bytes = "bytes", tag = "3"] key: Bytes,
        [int64, tag = "4"] version: i64,
        [int64, tag = "5"] create_revision: i64,
        [int64, tag = "6"] mod_revision: i64,
        [bytes = "bytes", tag = "7"] value: Bytes,
        [int64, tag = "8"] lease: i64,
        [bytes = "bytes", tag = "64"] range_end: Bytes,
    }
    TxnRequest {
        [message, repeated, tag = "1"] compare: Vec<Compare>,
        [message, repeated, tag = "2"] success: Vec<RequestOp>,
        [message, repeated, tag = "3"] failure: Vec<RequestOp>,
    }
    TxnResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [bool, tag = "2"] succeeded: bool,
        [message, repeated, tag = "3"] responses: Vec<ResponseOp>,
    }
    CompactionRequest {
        [int64, tag = "1"] revision: i64,
        [bool, tag = "2"] physical: bool,
    }
    /// One request of a stream of watches. Exactly one field is set.
    WatchRequest {
        [message, optional, tag = "1"] create_request: Option<WatchCreateRequest>,
        [message, optional, tag = "2"] cancel_request: Option<WatchCancelRequest>,
        [message, optional, tag = "3"] progress_request: Option<Empty>,
    }
    WatchCreateRequest {
        [bytes = "bytes", tag = "1"] key: Bytes,
        [bytes = "bytes", tag = "2"] range_end: Bytes,
        [int64, tag = "3"] start_revision: i64,
        [bool, tag = "4"] progress_notify: bool,
        [int32, repeated, tag = "5"] filters: Vec<i32>; FILTERS,
        [bool, tag = "6"] prev_kv: bool,
        [int64, tag = "7"] watch_id: i64,
        [bool, tag = "8"] fragment: bool,
    }
    WatchCancelRequest {
        [int64, tag = "1"] watch_id: i64,
    }
    /// Events, progress, or the beginning or end of a watch.
    WatchResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [int64, tag = "2"] watch_id: i64,
        [bool, tag = "3"] created: bool,
        [bool, tag = "4"] canceled: bool,
        [int64, tag = "5"] compact_revision: i64,
        [string, tag = "6"] cancel_reason: String,
        [bool, tag = "7"] fragment: bool,
        [message, repeated, tag = "11"] events: Vec<Event>,
    }
    LeaseGrantRequest {
        [int64, tag = "1"] ttl: i64 = "TTL",
        [int64, tag = "2"] id: i64 = "ID",
    }
    /// The result of Lease.LeaseGrant and Lease.LeaseKeepAlive.
    LeaseResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [int64, tag = "2"] id: i64 = "ID",
        [int64, tag = "3"] ttl: i64 = "TTL",
    }
    /// Lease.LeaseRevoke, Lease.LeaseKeepAlive, and one lease of a list.
    LeaseId {
        [int64, tag = "1"] id: i64 = "ID",
    }
    LeaseTimeToLiveRequest {
        [int64, tag = "1"] id: i64 = "ID",
        [bool, tag = "2"] keys: bool,
    }
    LeaseTimeToLiveResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [int64, tag = "2"] id: i64 = "ID",
        [int64, tag = "3"] ttl: i64 = "TTL",
        [int64, tag = "4"] granted_ttl: i64 = "grantedTTL",
        [bytes = "bytes", repeated, tag = "5"] keys: Vec<Bytes>,
    }
    LeaseLeasesResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [message, repeated, tag = "2"] leases: Vec<LeaseId>,
    }
    Member {
        [uint64, tag = "1"] id: u64 = "ID",
        [string, tag = "2"] name: String,
        [string, repeated, tag = "3"] peer_urls: Vec<String> = "peerURLs",
        [string, repeated, tag = "4"] client_urls: Vec<String> = "clientURLs",
        [bool, tag = "5"] is_learner: bool = "isLearner",
    }
    MemberListRequest {
        [bool, tag = "1"] linearizable: bool,
    }
    MemberAddRequest {
        [string, repeated, tag = "1"] peer_urls: Vec<String> = "peerURLs",
        [bool, tag = "2"] is_learner: bool = "isLearner",
    }
    MemberAddResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [message, optional, tag = "2"] member: Option<Member>,
        [message, repeated, tag = "3"] members: Vec<Member>,
    }
    /// Cluster.MemberUpdate. Cluster.MemberRemove and Cluster.MemberPromote have only the id.
    MemberRequest {
        [uint64, tag = "1"] id: u64 = "ID",
        [string, repeated, tag = "2"] peer_urls: Vec<String> = "peerURLs",
    }
    /// The result of Cluster.MemberList, and of the changes of a member.
    MemberListResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [message, repeated, tag = "2"] members: Vec<Member>,
    }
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
    AlarmRequest {
        [int32, tag = "1"] action: i32; ALARM_ACTIONS,
        [uint64, tag = "2"] member_id: u64 = "memberID",
        [int32, tag = "3"] alarm: i32; ALARMS,
    }
    AlarmMember {
        [uint64, tag = "1"] member_id: u64 = "memberID",
        [int32, tag = "2"] alarm: i32; ALARMS,
    }
    AlarmResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [message, repeated, tag = "2"] alarms: Vec<AlarmMember>,
    }
    /// Maintenance.HashKV and Maintenance.Hash.
    HashKvRequest {
        [int64, tag = "1"] revision: i64,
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
    /// A lease in the file of Maintenance.Snapshot.
    StoredLease {
        [int64, tag = "1"] id: i64,
        [int64, tag = "2"] ttl: i64,
    }
    /// A user in a snapshot.
    StoredUser {
        [string, tag = "1"] name: String,
        [string, tag = "2"] password: String,
        [string, repeated, tag = "3"] roles: Vec<String>,
        [message, optional, tag = "4"] options: Option<UserAddOptions>,
    }
    /// A role in a snapshot.
    StoredRole {
        [string, tag = "1"] name: String,
        [message, repeated, tag = "2"] permissions: Vec<Permission>,
    }
    MoveLeaderRequest {
        [uint64, tag = "1"] target_id: u64 = "targetID",
    }
    /// Auth.Authenticate and Auth.UserChangePassword.
    AuthenticateRequest {
        [string, tag = "1"] name: String,
        [string, tag = "2"] password: String,
    }
    AuthenticateResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [string, tag = "2"] token: String,
    }
    AuthStatusResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [bool, tag = "2"] enabled: bool,
    }
    /// Auth.UserGet, Auth.UserDelete, and Auth.RoleAdd.
    NameRequest {
        [string, tag = "1"] name: String,
    }
    /// Auth.RoleGet and Auth.RoleDelete.
    RoleRequest {
        [string, tag = "1"] role: String,
    }
    UserAddOptions {
        [bool, tag = "1"] no_password: bool,
    }
    UserAddRequest {
        [string, tag = "1"] name: String,
        [string, tag = "2"] password: String,
        [message, optional, tag = "3"] options: Option<UserAddOptions>,
    }
    UserGrantRoleRequest {
        [string, tag = "1"] user: String,
        [string, tag = "2"] role: String,
    }
    UserRevokeRoleRequest {
        [string, tag = "1"] name: String,
        [string, tag = "2"] role: String,
    }
    /// The result of Auth.UserList.
    UsersResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [string, repeated, tag = "2"] users: Vec<String>,
    }
    /// The result of Auth.UserGet and Auth.RoleList.
    RolesResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [string, repeated, tag = "2"] roles: Vec<String>,
    }
    /// The rights of a role on a key or a range.
    Permission {
        [int32, tag = "1"] perm_type: i32 = "permType"; PERMISSION_TYPES,
        [bytes = "bytes", tag = "2"] key: Bytes,
        [bytes = "bytes", tag = "3"] range_end: Bytes,
    }
    RoleGetResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [message, repeated, tag = "2"] perm: Vec<Permission>,
    }
    RoleGrantPermissionRequest {
        [string, tag = "1"] name: String,
        [message, optional, tag = "2"] perm: Option<Permission>,
    }
    RoleRevokePermissionRequest {
        [string, tag = "1"] role: String,
        [bytes = "bytes", tag = "2"] key: Bytes,
        [bytes = "bytes", tag = "3"] range_end: Bytes,
    }
    /// Lock.Lock, Election.Campaign, Election.Leader, and Election.Observe. Only a campaign has a
    /// value.
    QueueRequest {
        [bytes = "bytes", tag = "1"] name: Bytes,
        [int64, tag = "2"] lease: i64,
        [bytes = "bytes", tag = "3"] value: Bytes,
    }
    LockResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [bytes = "bytes", tag = "2"] key: Bytes,
    }
    UnlockRequest {
        [bytes = "bytes", tag = "1"] key: Bytes,
    }
    /// The key of the winner of an election, and the revision at which it was created.
    LeaderKey {
        [bytes = "bytes", tag = "1"] name: Bytes,
        [bytes = "bytes", tag = "2"] key: Bytes,
        [int64, tag = "3"] rev: i64,
        [int64, tag = "4"] lease: i64,
    }
    CampaignResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [message, optional, tag = "2"] leader: Option<LeaderKey>,
    }
    /// Election.Proclaim, and Election.Resign without a value.
    ProclaimRequest {
        [message, optional, tag = "1"] leader: Option<LeaderKey>,
        [bytes = "bytes", tag = "2"] value: Bytes,
    }
    /// The result of Election.Leader, and each response of Election.Observe.
    LeaderResponse {
        [message, optional, tag = "1"] header: Option<ResponseHeader>,
        [message, optional, tag = "2"] kv: Option<KeyValue>,
    }
    /// The result of Check and Watch of grpc.health.v1.Health.
    HealthCheckResponse {
        [int32, tag = "1"] status: i32; SERVING_STATUSES,
    }
}
