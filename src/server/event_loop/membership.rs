//! Disconnects etcd's clients from a node that is out of service, and restarts a renumbered node.

use super::EventLoop;
use crate::ServerError;
use crate::event_loop::service::Service;
use beachdb_base::{Nanos, NodeId};
use beachdb_node::{NodeState, OpenError};
use std::os::unix::process::CommandExt;
use std::process::Command;

/// A removed node runs this much longer, so that it can answer the call that has removed it.
const EXIT_DELAY_NS: u64 = 1_000_000_000;

/// The loop's reaction to a node that is out of service.
#[derive(Debug, Default)]
pub(super) struct Leaving {
    has_sent_clients_away: bool,
    exit_at: Option<Nanos>,
}

impl Leaving {
    pub const fn next_wakeup(&self) -> Option<Nanos> {
        self.exit_at
    }
}

impl<S: Service> EventLoop<S> {
    /// Sends etcd's clients away from a node that is out of service. Under etcd's flags, a removed
    /// node then exits, unless its process has another region.
    pub(super) fn follow_state(&mut self, now: Nanos) {
        let state = self.service.state();
        if !state.is_out_of_service() {
            self.leaving = Leaving::default();
            return;
        }

        if !std::mem::replace(&mut self.leaving.has_sent_clients_away, true) {
            self.wind_down_clients(now);
            if state == NodeState::Removed && self.settings.exits_when_removed {
                self.leaving.exit_at = Some(now.plus(EXIT_DELAY_NS));
            }
        }

        let is_due = self.leaving.exit_at.take_if(|at| *at <= now).is_some();
        if is_due && self.region.as_ref().is_none_or(|region| region.count <= 1) {
            log::warn!("drain: exiting, because this member was removed from its cluster");
            self.begin_drain(now);
        }
    }

    /// Adopts a number that a leader has offered, if the node still waits to be added. The number
    /// is among the settings, so the program then starts again in the same process.
    pub(super) fn take_number(&mut self, node: NodeId) -> Result<(), ServerError> {
        let waits = self.service.is_blank() && self.service.state() == NodeState::Joining;
        if !waits || self.stopping.is_asked() {
            return Ok(());
        }
        self.service.renumber(node).map_err(OpenError::from)?;
        log::info!("cluster: restarting with the number that the leader has planned node={node}");
        log::logger().flush();

        let mut words = std::env::args_os();
        let name = words.next().unwrap_or_default();
        Err(Command::new(std::env::current_exe()?).arg0(name).args(words).exec().into())
    }
}
