//! [`Node`]: a typed shell around the [`Router`], which has no type parameters. So the node is
//! compiled once, whatever its log and state machine are.
//!
//! # Invariant
//! The router's two boxes hold an `L` and an `S`, at most inside transparent wrappers. They are
//! never replaced, and never leave the node. The unsafe code here relies on that.

use super::router::Router;
use crate::compat::requests::ReleasedCalls;
use crate::compat::state_machine::Adapted;
use crate::replica::log_store::{BoxedErrors, Log, LogError};
use crate::replica::machine::Machine;
use crate::{EngineMachine, Identity, NodeConfig, Replicated, StateMachine};
use beachdb_base::{ClusterUid, LogIndex, Membership};
use beachdb_env::{Env, LockGuard};
use beachdb_raft::{HardState, LogStore};
use std::marker::PhantomData;
use std::{mem, ptr};

/// A replica, and the features that serve its clients and operators.
pub struct Node<L, S> {
    pub(crate) router: Router,
    pub(crate) released: ReleasedCalls,
    /// Gives the node the lifetimes and auto traits that the router's boxes have lost.
    storage: PhantomData<(L, S)>,
}

/// The parts from which a node is built. [`Node::open`] builds one from a data directory.
pub struct Parts<L, S> {
    /// The cluster's name, the node's number, and its incarnation.
    pub identity: Identity,
    /// The log.
    pub log: L,
    /// Its last persisted hard state.
    pub hard_state: HardState,
    /// The memberships from the log's baseline on; see [`beachdb_raft::Start::memberships`].
    pub memberships: Vec<(LogIndex, Membership)>,
    /// No log entry after this one changes users.
    pub users_changed: LogIndex,
    /// The cluster to which the log belongs.
    pub cluster: ClusterUid,
    /// The state machine, which has applied a prefix of the log.
    pub machine: S,
    /// The machine's rows under the reserved prefix.
    pub replicated: Replicated,
    /// The lock of the data directory, where there is one.
    pub lock: Option<Box<dyn LockGuard>>,
    /// What recovery found, for STATUS: one line of text a part.
    pub recovery: Vec<String>,
}

impl<L: LogStore> Node<L, EngineMachine> {
    /// Like [`Node::from_parts`], but the node calls the engine without an adapter.
    pub(crate) fn on_engine(config: NodeConfig, env: Env, parts: Parts<L, EngineMachine>) -> Self {
        Self::boxing(config, env, parts, |machine| Box::new(machine))
    }
}

impl<L: LogStore, S: StateMachine> Node<L, S> {
    /// A node from its parts. It is a follower, and campaigns at its first step if it is the only
    /// voter. It replays its log as far as it knows what is committed.
    pub fn from_parts(config: NodeConfig, env: Env, parts: Parts<L, S>) -> Self {
        Self::boxing(config, env, parts, |machine| Box::new(Adapted(machine)))
    }

    /// `boxed` must keep the module's invariant.
    fn boxing<'a>(
        config: NodeConfig,
        env: Env,
        parts: Parts<L, S>,
        boxed: fn(S) -> Box<dyn Machine + 'a>,
    ) -> Self {
        let log: Box<dyn LogStore<Error = LogError> + '_> = Box::new(BoxedErrors(parts.log));
        // SAFETY: Only the lifetime and `Send` change, and `storage` restores both limits.
        let log: Box<Log> = unsafe { mem::transmute(log) };
        // SAFETY: The same holds for the machine.
        let machine: Box<dyn Machine + Send> = unsafe { mem::transmute(boxed(parts.machine)) };

        let parts = Parts {
            log,
            machine,
            identity: parts.identity,
            hard_state: parts.hard_state,
            memberships: parts.memberships,
            users_changed: parts.users_changed,
            cluster: parts.cluster,
            replicated: parts.replicated,
            lock: parts.lock,
            recovery: parts.recovery,
        };
        Self {
            router: Router::new(config, env, parts),
            released: ReleasedCalls::default(),
            storage: PhantomData,
        }
    }

    /// The log.
    #[must_use]
    pub const fn log(&self) -> &L {
        // SAFETY: The box holds an `L`, by the module's invariant.
        unsafe { &*ptr::from_ref(self.router.cx.replica.log()).cast() }
    }

    /// The state machine.
    #[must_use]
    pub const fn machine(&self) -> &S {
        // SAFETY: The box holds an `S`, by the module's invariant.
        unsafe { &*ptr::from_ref(self.router.cx.replica.machine()).cast() }
    }

    #[cfg(test)]
    pub(crate) const fn machine_mut(&mut self) -> &mut S {
        // SAFETY: The box holds an `S`, by the module's invariant.
        unsafe { &mut *ptr::from_mut(self.router.cx.replica.machine_mut()).cast() }
    }
}
