//! USERS. Keys and prefixes are text with escapes.

use serde::{Deserialize, Serialize};

/// The body of USERS: users and permissions, as far as the node that answers has applied them.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct UsersStatus {
    #[serde(default)]
    pub schema: u32,
    #[serde(default)]
    pub node: u64,
    pub required: bool,
    pub required_here: bool,
    pub users: Vec<UserStatus>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<RoleStatus>,
}

#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct UserStatus {
    pub name: String,
    pub admin: bool,
    pub token: bool,
    pub token_id: Option<u32>,
    pub works_in_etcd: Option<bool>,
    pub certificate: Option<String>,
    pub grants: Vec<GrantStatus>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct RoleStatus {
    pub name: String,
    pub permissions: Vec<PermissionStatus>,
}

#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct PermissionStatus {
    pub start: String,
    pub end: String,
    pub read: bool,
    pub write: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub struct GrantStatus {
    pub prefix: String,
    pub read: bool,
    pub write: bool,
}
