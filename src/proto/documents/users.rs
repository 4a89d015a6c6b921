//! USERS. Keys and prefixes are text with escapes.

use serde::{Deserialize, Serialize};

/// The body of USERS.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Users {
    pub required: bool,
    pub required_here: bool,
    pub users: Vec<User>,
    #[serde(default)]
    pub roles: Vec<Role>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct User {
    pub name: String,
    pub admin: bool,
    pub token: bool,
    pub token_id: Option<u32>,
    pub works_in_etcd: Option<bool>,
    pub certificate: Option<String>,
    pub grants: Vec<Grant>,
    /// The role of the admins is not listed.
    #[serde(default)]
    pub roles: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Grant {
    pub prefix: String,
    pub read: bool,
    pub write: bool,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Role {
    pub name: String,
    pub permissions: Vec<Permission>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Permission {
    pub start: String,
    /// Exclusive; empty if the range has no end.
    pub end: String,
    pub read: bool,
    pub write: bool,
}
