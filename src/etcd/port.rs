//! [`NodePort`]: what the calls of this crate need from a node.

use crate::{CallObserver, Condition, LoginInputs, NodeView, ScratchJob, Version};
use beachdb_base::access::{Account, AccountKey, SlowSalt};
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_proto::Command;
use std::rc::Rc;

/// The operator's settings for this API. Its limits apply besides those of BeachDB.
#[derive(Clone, Copy, Debug, Default)]
pub struct ApiSettings {
    /// The version to report.
    pub version: Version,
    /// Whether the node was started with etcd's flags.
    pub has_etcd_flags: bool,
    /// The encoded size of a request with values.
    pub request_bytes: Option<u64>,
    /// The length of each list of a transaction.
    pub txn_ops: Option<usize>,
}

/// The node, as one connection sees it.
pub trait NodePort: Accounts + Health {
    /// Its state now.
    fn view(&self) -> NodeView;
    /// The revision to which a restore or a recovery has jumped, or zero. It has no changes.
    fn history_from(&self) -> SequenceNumber {
        SequenceNumber::ZERO
    }
    /// Sends a command. Its reply comes through [`Calls::deliver`](crate::Calls::deliver).
    fn submit(&mut self, command: Command<'_>);
    /// Makes the node answer a watch now, even without a change.
    fn end_wait(&mut self, id: u64);
    /// Runs a job outside the event loop, and returns whether a reply will follow.
    fn run_scratch_job(&mut self, _id: u64, _job: ScratchJob) -> bool {
        false
    }
}

/// What logins need.
pub trait Accounts {
    /// Looks up a user.
    fn account(&self, key: AccountKey<'_>) -> Option<Account>;
    /// The connection has a call of another user than before.
    fn note_user(&mut self, user: u64);
    /// The time in seconds since 1970.
    fn unix_s(&self) -> u64;
    /// The inputs for a new token or password. The random bits differ in each call.
    fn login_inputs(&mut self) -> LoginInputs;
    /// Computes the slow hash of a password, which arrives as the value in a reply.
    fn stretch(&mut self, id: u64, password: &[u8], salt: SlowSalt, deadline: Nanos);
}

/// What probes and metrics need.
pub trait Health {
    /// The state that probes report.
    fn condition(&self) -> Condition;
    /// The name of the node's state, if it refuses linearizable requests even with a leader.
    fn barrier(&self) -> Option<&'static str>;
    /// The page `/metrics`.
    fn metrics(&self) -> String;
    /// Who counts the ended calls.
    fn observer(&self) -> Option<Rc<dyn CallObserver>>;
}
