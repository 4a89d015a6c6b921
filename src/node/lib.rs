//! The node: Raft, the log, the state machine, and the protocol joined, without sockets. It decides
//! which requests are admitted, what is proposed, what is applied, and when each reply is sent.
//!
//! It is sans-I/O: it takes a client's command or another [`Event`], and appends the [`Action`]s
//! of the driver. Blocking work leaves as jobs ([`beachdb_env::Jobs`]) and comes back as
//! [`Event::JobDone`]. The server drives it, and unit tests have their own driver.
//!
//! [`Node`] passes each event to its owner. Each folder owns its state and uses only those below
//! it:
//!
//! ```text
//! directory/  opens the data directory; checks, restores, or repairs that of a stopped node
//! events/     routes commands and events to their owners
//! cluster/    formation, members, transfers of leadership, splits, checkpoints, checks of files
//! requests/   requests of clients: admission, throttling, reads, writes, deadlines, replies
//! replica/    Raft, the log, apply, snapshots, log retention, space
//! ```
//!
//! A request of a client:
//!
//! ```text
//! Command ─► admission ─┬─ write ─► turn ──EndOfTurn──► Raft ─► log ─► Lane::Log ─► durable
//!                       │                                                              │
//!  Reply ◄──────────────┼──────── apply (sequence numbers) ◄── commit ◄── Raft ◄───────┘
//!                       │
//!                       └─ read ──► turn ──EndOfTurn──► Raft (read index) ─► applied that far?
//!  Reply ◄───────────────── memory, or a job in Lane::Read, or the slices of a scan ◄──┘
//! ```
//!
//! A message of another node:
//!
//! ```text
//! Peer ─► Raft ─┬─ Send ─► outbox (persist before respond) ─► Action::Send
//!               ├─ Fetch ─► Lane::Replica ─► Fetched
//!               ├─ SnapshotNeeded ─► sender: pinned files, piece by piece
//!               └─ SnapshotChunk ─► receiver: sink, then install in one step
//! ```
//!
//! # Invariants
//! - The reply *Written* is sent only for an entry that is committed and applied. All writes of a
//!   turn are one group: one proposal, one log submission.
//! - The state of a follower comes only from committed entries, or from a snapshot that replaces
//!   all of it.
//! - A reply reports the effect of a write. Before the proposal, a refusal is *not applied*. After
//!   it, a passed deadline is *unknown*. Apply never looks at the clock, at deadlines, or at
//!   connections.
//! - Reads are linearizable, except for stale reads. They wait for a read index that was taken
//!   after they arrived, and until its entries are applied. So after a restart no read is served
//!   before the replay has reached a confirmed commit (pitfall 35).
//! - Every queue is bounded; a full one answers `BUSY` with a time to retry.
//! - After a fatal action the node answers nothing.
//! - The same events at the same times give the same actions.
//!
//! # What it does not do
//! The server owns bytes and connections, Raft decides what a quorum is, and [`beachdb_store`]
//! decides what an entry does to the data. The driver carries messages between nodes.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

mod cluster;
mod config;
mod directory;
mod events;
mod identity;
mod replica;
mod requests;
mod tally;
pub mod testing;
mod types;

#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod formation_tests;
#[cfg(test)]
mod perf_tests;
#[cfg(test)]
mod recover_tests;
#[cfg(test)]
mod rejoin_tests;
#[cfg(test)]
mod restore_tests;
#[cfg(test)]
mod session_tests;
#[cfg(test)]
mod test_requests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod trace_tests;

pub use beachdb_proto::documents::{
    CertificateExpiry, ConditionStats, GrantStatus, LinkStatus, LogSync, MemberStatus,
    MembersStatus, MemoryStatus, PermissionStatus, ProgressStatus, ReadStats, ReplicasStatus,
    RivalStatus, RoleStatus, Status, TransferStatus, UserStatus, UsersStatus, WaitingStatus,
};
pub use beachdb_store::apply::replay::ReplayLimits;
pub use beachdb_store::apply::{EntryOutcome, Replicated};
pub use beachdb_store::features::FEATURE_LEASES;
pub use beachdb_store::kv::{Lookup, Machine, ReadFault, Slice, SliceRange};
pub use beachdb_store::session::RowError;
pub use beachdb_store::user::Logins;
pub use config::{Bootstrap, NodeConfig};
pub use directory::archive::{ArchiveReport, ArchiveSource};
pub use directory::backup::BackupFile;
pub use directory::import::{ImportedState, import, import_members};
pub use directory::jump::jump_warnings;
pub use directory::lockout::lockout_advice;
pub use directory::open::{OpenError, UnfitError};
pub use directory::recover::{NewCluster, RecoverError, Recovery, RecoveryPlan};
pub use directory::rejoin::{RejoinError, Rejoined, Stated, rejoin};
pub use directory::restore::{Restored, restore};
pub use directory::restore_plan::{Export, RestoreError, RestoreOptions, RestorePlan};
pub use directory::seed::Seed;
pub use directory::verify::{DirKind, VerifyError, verify_dir};
pub use events::{EngineReport, Node};
pub use identity::{CLUSTER_ID_RULE, ETCD_BLOCKER, Identity, IdentityError, has_data_besides};
pub use identity::{is_cluster_id, stored_identity};
pub use replica::disk::region_dirs::{Home, HomeError, clear_removed, hosted, region_dir};
pub use replica::lifecycle::NodeState;
pub use replica::neighbors::{Neighbors, RegionVersion};
pub use replica::{handshake, lineage};
pub use requests::admission::BusyReason;
pub use requests::admission::service_rate::ServiceRate;
pub use tally::Outcomes;
pub(crate) use tally::Tally;
pub(crate) use types::BASELINE_FEATURES;
pub use types::{Action, Event, FEATURES, FatalError, Observed, Origin, PeerFacts};
pub use types::{MembersStamp, OutgoingPulse, ProbeKind, TcpQuality};
