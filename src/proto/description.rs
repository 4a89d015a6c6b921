//! [`Description`]: what etcd's API needs to know about a node and its cluster.

use crate::Request;
use crate::documents::MembersStatus;
use beachdb_base::access::Rights;
use beachdb_base::region::KeyRange;

/// The subject of a description, or of a JSON document.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Subject {
    Status,
    Stats,
    Members,
    Users,
}

impl Subject {
    /// The request for its document.
    pub(crate) const fn request(self) -> Request<'static> {
        match self {
            Self::Status => Request::Status,
            Self::Stats => Request::Stats,
            Self::Members => Request::Members,
            Self::Users => Request::Users,
        }
    }
}

#[derive(PartialEq, Eq, Debug)]
pub enum Description {
    /// For STATUS and STATS.
    Status(Summary),
    Members(MembersStatus),
    Users(UserList),
}

/// The parts of STATUS and STATS that cost little to collect.
#[derive(PartialEq, Eq, Debug)]
pub struct Summary {
    pub leader: Option<u64>,
    pub term: u64,
    pub commit: u64,
    pub applied: u64,
    pub memtable_bytes: u64,
    pub read_only: Option<String>,
    pub read_fault: Option<String>,
    pub alarms: Vec<u64>,
    pub table_bytes: u64,
    /// The free disk space beyond the reserve, if it was measured.
    pub spare_bytes: Option<u64>,
    /// A requested compaction has not ended.
    pub is_compacting: bool,
    /// A flush or a compaction has failed, or lacks disk space.
    pub is_stuck: bool,
}

#[derive(PartialEq, Eq, Debug)]
pub struct UserList {
    /// Whether the cluster requires logins.
    pub required: bool,
    pub users: Vec<ListedUser>,
    /// The permissions of each role, by its name.
    pub roles: std::collections::BTreeMap<String, Vec<(KeyRange, Rights)>>,
}

/// A user without the verifier.
#[derive(PartialEq, Eq, Debug)]
pub struct ListedUser {
    pub name: String,
    pub admin: bool,
    pub has_token: bool,
    pub certificate: Option<String>,
    /// The rights on each prefix.
    pub grants: std::collections::BTreeMap<Vec<u8>, Rights>,
    pub roles: Vec<String>,
}

impl Description {
    /// About the memory that it holds. Only a list of users can be large.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        const ITEM_BYTES: usize = 128;
        let Self::Users(UserList { users, roles, .. }) = self else { return 16 * ITEM_BYTES };

        let grants = users.iter().flat_map(|user| user.grants.keys().map(Vec::len));
        let ranges = roles.values().flatten().map(|(range, _)| range.start.len() + range.end.len());
        let names = users.iter().flat_map(|user| user.roles.iter().chain([&user.name]));
        let names = names.chain(roles.keys()).map(String::len);
        grants.chain(ranges).chain(names).map(|bytes| ITEM_BYTES + bytes).sum()
    }
}
