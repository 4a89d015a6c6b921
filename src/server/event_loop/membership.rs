//! Disconnects etcd's clients from a node that cannot serve them.

use super::client_table::Clients;
use super::context::Context;
use beachdb_base::Nanos;
use beachdb_etcd::Availability;
use beachdb_node::{NodeState, PeerFacts};

/// A removed node runs this much longer, so that it can answer the call that has removed it.
const EXIT_DELAY_NS: u64 = 1_000_000_000;
/// A node that is cut off ends its streams this often, because a client may have returned to it.
const MOVE_STREAMS_NS: u64 = 5_000_000_000;
/// It also sweeps this often, so that its calls continue soon after it has a leader again.
const CUT_OFF_SWEEP_NS: u64 = 100_000_000;

/// The loop's reaction to a node that cannot serve.
#[derive(Debug, Default)]
pub(super) struct Leaving {
    availability: Availability,
    next_move: Nanos,
    is_removed: bool,
}

impl Leaving {
    /// Sends etcd's clients away from a node that cannot serve. Under etcd's flags, a removed
    /// node then exits. Returns true when that is due.
    pub fn follow_state(&mut self, cx: &mut Context, clients: &mut Clients) -> bool {
        let availability = cx.availability();
        if availability == Availability::Closed && self.availability != availability {
            clients.wind_down(cx);
        }
        if availability.is_cut_off() && self.next_move <= cx.now {
            self.next_move = cx.now.plus(MOVE_STREAMS_NS);
            clients.move_streams(cx);
        }
        if availability.is_cut_off() && !clients.is_empty() {
            cx.sweep_by(cx.now.plus(CUT_OFF_SWEEP_NS));
        }

        let is_removed =
            availability == Availability::Closed && cx.service.node().state() == NodeState::Removed;
        if !is_removed {
            cx.timers.exit = None;
        } else if !self.is_removed && cx.settings.is_etcd_member {
            cx.timers.exit = Some(cx.now.plus(EXIT_DELAY_NS));
        }

        *self = Self { availability, is_removed, ..*self };
        cx.timers.exit.take_if(|at| *at <= cx.now).is_some()
    }
}

/// Logs etcd's words for a link between members, because Bitnami's start script waits for them.
pub(super) fn log_link(cx: &Context, peer: &PeerFacts) {
    if cx.settings.is_etcd_member && peer.known == cx.service.node().replica().incarnation {
        let node = peer.replica.node;
        log::info!("peers: established TCP streaming connection with remote peer node={node}");
    }
}
