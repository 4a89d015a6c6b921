//! USERS. Keys and prefixes are text with escapes.

use serde::{Deserialize, Serialize};

/// The body of USERS: users and permissions, as far as the node that answers has applied them.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct UsersStatus {
    /// 1.
    #[serde(default)]
    pub schema: u32,
    /// The node that answers.
    #[serde(default)]
    pub node: u64,
    /// Whether the cluster requires authentication.
    pub required: bool,
    /// Whether this node requires it: a flag may override the cluster's setting.
    pub required_here: bool,
    /// By name.
    pub users: Vec<UserStatus>,
    /// By name; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<RoleStatus>,
}

/// One user, for USERS.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct UserStatus {
    /// The user's name.
    pub name: String,
    /// Whether the user is an admin. An admin has all rights.
    pub admin: bool,
    /// Whether the user has a token.
    pub token: bool,
    /// A number that changes with the token; `None` for a password.
    pub token_id: Option<u32>,
    /// Whether the user could log in to etcd, after a restore of a snapshot in etcd's format.
    /// An older node does not report it.
    pub works_in_etcd: Option<bool>,
    /// The name in the user's certificate.
    pub certificate: Option<String>,
    /// The permissions of the user, by key prefix.
    pub grants: Vec<GrantStatus>,
    /// The names of the user's roles, apart from that of the admins; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<String>,
}

/// One role, for USERS.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct RoleStatus {
    /// Its name.
    pub name: String,
    /// Its permissions, by their first keys.
    pub permissions: Vec<PermissionStatus>,
}

/// A permission of a role, for USERS.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct PermissionStatus {
    /// The first key, as escaped text.
    pub start: String,
    /// The first key after the range, as escaped text; empty if there is none.
    pub end: String,
    /// Whether the role may read these keys.
    pub read: bool,
    /// Whether it may write them.
    pub write: bool,
}

/// A grant, for USERS.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct GrantStatus {
    /// What the keys begin with, as escaped text; empty: all keys.
    pub prefix: String,
    /// Whether the user may read these keys.
    pub read: bool,
    /// Whether the user may write these keys.
    pub write: bool,
}
