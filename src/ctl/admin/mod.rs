//! The commands that manage the cluster: members, regions, users, backups, and upkeep.

pub mod backup;
pub(crate) mod cert;
pub(crate) mod compaction;
pub(crate) mod init;
pub mod members;
mod membership;
pub mod region;
pub mod upkeep;
pub mod users;
