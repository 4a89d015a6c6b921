//! Disconnects etcd's clients from a node that is out of service, and restarts a renumbered node.

use super::client_table::Clients;
use super::context::Context;
use crate::ServerError;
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

    /// Sends etcd's clients away from a node that is out of service. Under etcd's flags, a removed
    /// node then exits. Returns true when that is due.
    pub fn follow_state(&mut self, cx: &mut Context, clients: &mut Clients) -> bool {
        let state = cx.service.state();
        if !state.is_out_of_service() {
            *self = Self::default();
            return false;
        }

        if !std::mem::replace(&mut self.has_sent_clients_away, true) {
            clients.wind_down(cx);
            if state == NodeState::Removed && cx.settings.exits_when_removed {
                self.exit_at = Some(cx.now.plus(EXIT_DELAY_NS));
            }
        }

        self.exit_at.take_if(|at| *at <= cx.now).is_some()
    }
}

/// Adopts a number that a leader has offered, if the node still waits to be added. The number
/// is among the settings, so the program then starts again in the same process.
pub(super) fn take_number(cx: &mut Context, node: NodeId) -> Result<(), ServerError> {
    if !cx.service.is_blank() || cx.service.state() != NodeState::Joining {
        return Ok(());
    }

    cx.service.node_mut().renumber(node).map_err(OpenError::from)?;
    log::info!("cluster: restarting with the number that the leader has planned node={node}");
    log::logger().flush();

    let mut words = std::env::args_os();
    let name = words.next().unwrap_or_default();
    Err(Command::new(std::env::current_exe()?).arg0(name).args(words).exec().into())
}
