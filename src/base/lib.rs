//! L0: the basic types and functions that every other module uses. No I/O, no clock, no randomness.
//!
//! - [`access`]: users, their rights, and changes of them.
//! - [`address`]: `HOST:PORT` as people write it. [`character`]: how an error shows a wrong
//!   character.
//! - [`archive`], [`backup`]: the requests that copy the log and the data, and their replies.
//! - `backoff`: the delays between retries.
//! - [`ids`]: newtypes for numbers that must not mix.
//! - [`varint`]: LEB128 integers. `reader`: the bounds-checked reads of all decoders.
//! - [`change`]: what happened to the keys of a range.
//! - [`checksum`]: CRC32C, plain and seeded.
//! - [`hash`]: the one 64-bit key hash that every filter and hash index uses.
//! - `hint`: prefetch hints for the processor.
//! - [`internal_key`]: (user key, sequence number, kind) and its order.
//! - [`internal_op`]: a change of a row under the reserved prefix.
//! - [`key_version`]: how often a key was put, and by which operations.
//! - [`lease`]: the entries of the log that begin, renew, and end leases.
//! - [`membership`]: the members of the cluster, and which of them vote.
//! - `membership_history`: the membership in force at each entry of the log.
//! - [`memory`]: the memory that a decoded request holds.
//! - [`nearest`]: the known word that is closest to a misspelled one.
//! - [`batch`]: [`batch::WriteBatch`], the one unit of writing.
//! - [`conditions`]: conditions on keys that must hold for a batch to be applied.
//! - [`mod@planted`]: deliberate bugs that test the simulator; absent from every normal build.
//! - [`trace`]: per-stage timers.
//! - [`recorder`]: the flight recorder, which always keeps the last events. [`dump`]: its file
//!   format.
//! - [`breakdown`]: where the time of one request went.
//! - [`raft_message`]: the entries of the log, and the messages between replicas.
//! - [`region`]: ranges of keys with a Raft group each, and the map from keys to them.
//! - `text_reader`: decodes text files.
//! - [`txn`]: transactions, whose compares select the operations that are executed.
//! - [`units`]: sizes and durations as people write them.
//! - `variables`: environment variables that look like settings but are not.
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
