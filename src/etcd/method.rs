//! [`Method`]: the calls of the API, with their paths and properties.

use crate::codec::Codec;
use crate::probe::Probe;

macro_rules! methods {
    ($($name:ident $grpc:literal $($json:literal)|*;)*) => {
        /// A call of the API.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub(crate) enum Method {
            $($name,)*
            /// `GET /version`.
            Version,
            /// `GET` of `/health`, `/livez`, or `/readyz`.
            HttpHealth(Probe),
            /// `GET /metrics`.
            Metrics,
            #[default]
            Unknown,
        }

        impl Method {
            pub fn find(codec: Codec, path: &str) -> Self {
                match (codec, path) {
                    $((Codec::Grpc, $grpc) $(| (Codec::Json, $json))* => Self::$name,)*
                    _ => Self::Unknown,
                }
            }

            /// Its position in this table, and its path; `None` unless it is a method of gRPC.
            pub const fn grpc(self) -> Option<(usize, &'static str)> {
                enum Position { $($name,)* }
                match self {
                    $(Self::$name => Some((Position::$name as usize, $grpc)),)*
                    _ => None,
                }
            }
        }
    };
}

methods! {
    Range "/etcdserverpb.KV/Range" "kv/range";
    RangeStream "/etcdserverpb.KV/RangeStream";
    Put "/etcdserverpb.KV/Put" "kv/put";
    DeleteRange "/etcdserverpb.KV/DeleteRange" "kv/deleterange";
    Txn "/etcdserverpb.KV/Txn" "kv/txn";
    Compact "/etcdserverpb.KV/Compact" "kv/compaction";
    Watch "/etcdserverpb.Watch/Watch" "watch";
    LeaseGrant "/etcdserverpb.Lease/LeaseGrant" "lease/grant";
    LeaseRevoke "/etcdserverpb.Lease/LeaseRevoke" "lease/revoke" | "kv/lease/revoke";
    LeaseKeepAlive "/etcdserverpb.Lease/LeaseKeepAlive" "lease/keepalive";
    LeaseTimeToLive "/etcdserverpb.Lease/LeaseTimeToLive" "lease/timetolive" | "kv/lease/timetolive";
    LeaseLeases "/etcdserverpb.Lease/LeaseLeases" "lease/leases" | "kv/lease/leases";
    MemberList "/etcdserverpb.Cluster/MemberList" "cluster/member/list";
    MemberAdd "/etcdserverpb.Cluster/MemberAdd" "cluster/member/add";
    MemberRemove "/etcdserverpb.Cluster/MemberRemove" "cluster/member/remove";
    MemberUpdate "/etcdserverpb.Cluster/MemberUpdate" "cluster/member/update";
    MemberPromote "/etcdserverpb.Cluster/MemberPromote" "cluster/member/promote";
    Status "/etcdserverpb.Maintenance/Status" "maintenance/status";
    Alarm "/etcdserverpb.Maintenance/Alarm" "maintenance/alarm";
    Defragment "/etcdserverpb.Maintenance/Defragment" "maintenance/defragment";
    Hash "/etcdserverpb.Maintenance/Hash" "maintenance/hash";
    HashKv "/etcdserverpb.Maintenance/HashKV" "maintenance/hashkv";
    Snapshot "/etcdserverpb.Maintenance/Snapshot" "maintenance/snapshot";
    MoveLeader "/etcdserverpb.Maintenance/MoveLeader" "maintenance/transfer-leadership";
    Authenticate "/etcdserverpb.Auth/Authenticate" "auth/authenticate";
    AuthStatus "/etcdserverpb.Auth/AuthStatus" "auth/status";
    AuthEnable "/etcdserverpb.Auth/AuthEnable" "auth/enable";
    AuthDisable "/etcdserverpb.Auth/AuthDisable" "auth/disable";
    UserAdd "/etcdserverpb.Auth/UserAdd" "auth/user/add";
    UserGet "/etcdserverpb.Auth/UserGet" "auth/user/get";
    UserList "/etcdserverpb.Auth/UserList" "auth/user/list";
    UserDelete "/etcdserverpb.Auth/UserDelete" "auth/user/delete";
    UserChangePassword "/etcdserverpb.Auth/UserChangePassword" "auth/user/changepw";
    UserGrantRole "/etcdserverpb.Auth/UserGrantRole" "auth/user/grant";
    UserRevokeRole "/etcdserverpb.Auth/UserRevokeRole" "auth/user/revoke";
    RoleAdd "/etcdserverpb.Auth/RoleAdd" "auth/role/add";
    RoleGet "/etcdserverpb.Auth/RoleGet" "auth/role/get";
    RoleList "/etcdserverpb.Auth/RoleList" "auth/role/list";
    RoleDelete "/etcdserverpb.Auth/RoleDelete" "auth/role/delete";
    RoleGrantPermission "/etcdserverpb.Auth/RoleGrantPermission" "auth/role/grant";
    RoleRevokePermission "/etcdserverpb.Auth/RoleRevokePermission" "auth/role/revoke";
    Lock "/v3lockpb.Lock/Lock" "lock/lock";
    Unlock "/v3lockpb.Lock/Unlock" "lock/unlock";
    Campaign "/v3electionpb.Election/Campaign" "election/campaign";
    Proclaim "/v3electionpb.Election/Proclaim" "election/proclaim";
    Leader "/v3electionpb.Election/Leader" "election/leader";
    Observe "/v3electionpb.Election/Observe" "election/observe";
    Resign "/v3electionpb.Election/Resign" "election/resign";
    Health "/grpc.health.v1.Health/Check";
    HealthWatch "/grpc.health.v1.Health/Watch";
}

impl Method {
    pub const fn is_stream(self) -> bool {
        matches!(self, Self::Watch | Self::LeaseKeepAlive | Self::Snapshot | Self::Observe)
            || matches!(self, Self::RangeStream | Self::HealthWatch)
    }

    /// Whether its request may contain values.
    pub const fn has_values(self) -> bool {
        matches!(self, Self::Put | Self::Txn | Self::Campaign | Self::Proclaim)
    }

    /// Whether the call may wait without a time limit. RangeStream does not, because it is a Range
    /// whose response has several messages.
    pub const fn is_long(self) -> bool {
        self.is_endless() || matches!(self, Self::Snapshot | Self::Defragment)
    }

    /// Whether the call may never end by itself.
    pub const fn is_endless(self) -> bool {
        matches!(self, Self::Watch | Self::LeaseKeepAlive | Self::Observe | Self::HealthWatch)
            || matches!(self, Self::Lock | Self::Campaign)
    }

    /// Whether it is a stream that its client keeps open, or begins again.
    pub const fn is_long_stream(self) -> bool {
        self.is_stream() && self.is_long()
    }
}
