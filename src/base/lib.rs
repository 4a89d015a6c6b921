//! L0: the basic types and functions that every other module uses. No I/O, no clock, no randomness.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

/// Whether this deliberate bug is enabled. It is always `false`, except in the build that tests the
/// simulator. See [`mod@planted`].
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        $crate::planted::is($crate::planted::Bug::$bug)
    };
}

pub mod access;
#[cfg(feature = "full")]
pub mod address;
pub mod archive;
pub mod backoff;
pub mod backup;
pub mod batch;
#[cfg(feature = "full")]
pub mod breakdown;
pub mod change;
#[cfg(feature = "full")]
pub mod character;
pub mod checksum;
pub mod conditions;
pub mod dump;
#[cfg(feature = "executor")]
pub mod executor;
pub mod hash;
mod hint;
pub mod ids;
pub mod internal_key;
pub mod internal_op;
pub mod key_version;
pub mod lease;
pub mod limits;
pub mod membership;
mod membership_history;
pub mod memory;
#[cfg(feature = "full")]
mod nearest;
pub mod new_history;
pub mod planted;
pub mod query;
#[cfg(feature = "full")]
pub mod raft_message;
mod reader;
pub mod recorder;
pub mod region;
pub mod shell;
#[cfg(feature = "full")]
pub mod text_reader;
pub mod timeline;
#[cfg(feature = "full")]
pub mod trace;
pub mod txn;
pub mod units;
pub mod usage;
#[cfg(feature = "full")]
mod variables;
pub mod varint;

pub use hint::prefetch;
pub use ids::{
    ClusterUid, LeaseId, LogIndex, Nanos, NodeId, RegionId, ReplicaId, SequenceNumber, Term,
};
pub use internal_op::InternalOp;
pub use key_version::KeyVersion;
pub use membership::{Member, MemberRole, Membership, MembershipError};
pub use membership_history::MembershipHistory;
#[cfg(feature = "full")]
pub use nearest::nearest;
#[cfg(feature = "full")]
pub use variables::{IgnoredVariable, ignored_variables};

/// The version of the programs and the library.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
