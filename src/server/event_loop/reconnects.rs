//! [`Reconnects`]: holds the connections of gRPC clients that return to a node that does not serve.
//!
//! gRPC waits longer after each refused connection, up to two minutes. A client with only this
//! node would therefore stay away long after the node has recovered. But a client that takes its
//! endpoints in order needs a refusal to move on. Only the first kind comes back:
//!
//! ```text
//!  connect ─▶ refused ─▶ connect again ─▶ held ─┬─▶ the node serves
//!     ▲                                         │
//!     └─ the round ends with a full handshake ◀─┘
//! ```
//!
//! Invariant: an address has at most one held connection for each refusal of the same round.

use super::client_table::Clients;
use super::context::Context;
use crate::clients::client::ClientKey;
use beachdb_base::Nanos;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

/// gRPC waits at least 0.8 s after a refusal, so an earlier connection belongs to another client.
const EARLIEST_RETURN_NS: u64 = 700_000_000;
/// gRPC counts a handshake as failed after 20 s.
const ROUND_NS: u64 = 10_000_000_000;

/// The state of one round. It is bounded by the connections that the loop accepts in this time.
#[derive(Default)]
pub(super) struct Reconnects {
    /// The times of the refusals after which no client has returned.
    refusals: BTreeMap<IpAddr, VecDeque<Nanos>>,
    held: Vec<ClientKey>,
}

impl Reconnects {
    /// Returns whether a new connection is held. Otherwise the caller refuses it.
    pub fn holds(&mut self, cx: &mut Context, key: ClientKey, address: IpAddr) -> bool {
        cx.timers.reconnect_round.get_or_insert(cx.now.plus(ROUND_NS));
        self.hold_or_refuse(cx.now, key, address)
    }

    fn hold_or_refuse(&mut self, now: Nanos, key: ClientKey, address: IpAddr) -> bool {
        let refusals = self.refusals.entry(address).or_default();
        if refusals.pop_front_if(|at| now.since(*at) >= EARLIEST_RETURN_NS).is_none() {
            refusals.push_back(now);
            return false;
        }
        self.held.push(key);
        true
    }

    /// Ends the round if the node serves again, or if its time is over.
    pub fn poll(&mut self, cx: &mut Context, clients: &mut Clients) {
        let Some(ends_at) = cx.timers.reconnect_round else { return };
        let node = cx.service.node();
        let serves = !node.is_starting() && !node.sends_clients_away();
        if !serves && cx.now < ends_at {
            return;
        }

        cx.timers.reconnect_round = None;
        for key in std::mem::take(self).held {
            let Some(client) = clients.get_mut(key) else { continue };
            if !serves {
                client.connection.wind_down();
            } else if let Some(etcd) = client.connection.etcd_mut() {
                etcd.release();
            }
            clients.requeue(cx, key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_returns_is_held() {
        let mut reconnects = Reconnects::default();
        let mut connect = |(ms, host)| {
            let address = IpAddr::from([192, 0, 2, host]);
            reconnects.hold_or_refuse(Nanos::from_millis(ms), ClientKey::default(), address)
        };
        assert_eq!([(0, 1), (5, 1), (1_000, 2)].map(&mut connect), [false; 3]);
        assert_eq!([(1_000, 1), (1_005, 1), (2_000, 1)].map(&mut connect), [true, true, false]);
    }
}
