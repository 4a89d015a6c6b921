//! [`Handshakes`]: the queue of the clients that wait for their TLS handshake.
//!
//! A handshake costs as much as hundreds of requests, and holds memory until its client replies. So
//! each message of a client stays in its socket until the loop allows that *step*.
//!
//! Invariants:
//! - At most [`STEPS_PER_TURN`] steps are ready at a time, so a crowd delays established clients
//!   and heartbeats only by these.
//! - Handshakes that have begun get most steps, so work that was paid for is finished first.
//! - At most [`MAX_TLS_HANDSHAKES`] run at a time. At this limit, one of them is closed only if it
//!   has run for [`STALLED`]. Time in the queue never counts against a client.
//! - A client that sends nothing does not count toward this limit.
//! - Addresses take turns, so each other address delays a client by one handshake in each round.

use super::client_table::Clients;
use super::context::Context;
use crate::clients::address_queues::AddressQueues;
use crate::clients::client::{Client, ClientKey};
use crate::observation::counters::CloseReason;
use crate::observation::limit_hits::Limit;
use beachdb_base::Nanos;
use beachdb_base::limits::MAX_TLS_HANDSHAKES;
use std::collections::VecDeque;
use std::net::IpAddr;

/// A step with a signature takes a few milliseconds at most.
pub(super) const STEPS_PER_TURN: usize = 4;
/// One in this many steps is reserved for a new client. A handshake needs fewer steps than this.
const NEW_ONE_IN: usize = 8;
/// This is enough for a long round trip and a lost packet.
pub(super) const STALLED: u64 = 2_000_000_000;
/// While all places are taken, the loop looks for a stalled handshake this often.
const LOOK_AGAIN: u64 = 100_000_000;

/// The queues may hold the keys of connections that were closed in the meantime.
#[derive(Default)]
pub(super) struct Handshakes {
    /// The connections that wait for their first step.
    queues: AddressQueues<ClientKey>,
    /// The admitted connections, the oldest first. Some have finished their handshake since.
    running: VecDeque<ClientKey>,
    /// Those of them that wait for a further step.
    continuing: VecDeque<ClientKey>,
    /// The connections whose step was allowed, but may not have been taken yet.
    allowed: Vec<ClientKey>,
    /// The number of allowed steps since the last admission.
    steps_since_new: usize,
}

impl Handshakes {
    /// Queues a connection whose next message has arrived.
    pub fn push(&mut self, key: ClientKey, client: &Client) {
        if client.socket.awaits_admission() {
            self.queues.push(client.caller.address.ip(), key);
        } else {
            self.continuing.push_back(key);
        }
    }

    /// Closes the newest connection in the longest queue, unless the queue of `address` would then
    /// be longer. So the crowd of one address cannot hold all connections. Returns whether this has
    /// freed a place under `limit`.
    pub fn evict_for(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        address: IpAddr,
        limit: Limit,
    ) -> bool {
        let own = self.queues.len_of(address);
        let Some(longest) = self.queues.longest() else { return false };
        while longest.len() > own + 1
            && let Some(key) = longest.pop_back()
        {
            let Some(client) = clients.get(key) else { continue };
            let was_counted = !client.refused;
            if cx.hit(limit, client.caller.address) {
                log::warn!(
                    "clients: closed a connection of the address with the most waiting TLS handshakes client={}",
                    client.caller.address
                );
            }
            clients.close(cx, key, CloseReason::Failed);
            if was_counted {
                cx.counters.refused += 1;
                return true;
            }
        }
        false
    }

    /// When [`Handshakes::allow_steps`] may have work without a new event.
    pub fn next_wakeup(&self, cx: &Context, clients: &Clients) -> Option<Nanos> {
        if !self.continuing.is_empty() {
            return Some(cx.now);
        }
        if self.queues.is_empty() {
            return None;
        }
        let can_admit = !cx.settings.tls.is_full() || self.stalled(cx.now, clients).is_some();
        Some(if can_admit { cx.now } else { cx.now.plus(LOOK_AGAIN) })
    }

    /// Makes the next connections ready for a step of their handshakes.
    pub fn allow_steps(&mut self, cx: &mut Context, clients: &mut Clients) {
        let is_pending = |it: &Client| it.queued.is_some() && it.socket.has_allowed_step();
        self.allowed.retain(|key| clients.get(*key).is_some_and(is_pending));

        while self.allowed.len() < STEPS_PER_TURN {
            let is_new_due = self.continuing.is_empty() || self.steps_since_new + 1 >= NEW_ONE_IN;
            let new = if is_new_due { self.admit(cx, clients) } else { None };
            let Some(key) = new.or_else(|| self.continuing.pop_front()) else { break };
            let Some(client) = clients.get_mut(key) else { continue };

            client.socket.allow_step();
            client.socket.readable = true;
            clients.mark_ready(cx.now, key);
            self.allowed.push(key);
            self.steps_since_new = if new.is_some() { 0 } else { self.steps_since_new + 1 };
        }
    }

    /// Gives a place to the next new client, if there is one of each.
    fn admit(&mut self, cx: &mut Context, clients: &mut Clients) -> Option<ClientKey> {
        while !self.queues.is_empty() && self.finds_place(cx, clients) {
            let key = self.queues.pop()?;
            let Some(client) = clients.get_mut(key) else { continue };

            // The client has given up, so the work would be lost.
            if client.socket.is_closed() {
                clients.close(cx, key, CloseReason::Failed);
                continue;
            }

            client.socket.admit(cx.now, cx.settings.tls.place());
            if self.running.len() > 2 * MAX_TLS_HANDSHAKES {
                self.running.retain(|key| is_running(clients, *key));
            }
            self.running.push_back(key);
            return Some(key);
        }
        None
    }

    /// Whether one more handshake may run. It may close a stalled one for that.
    fn finds_place(&mut self, cx: &mut Context, clients: &mut Clients) -> bool {
        while self.running.front().is_some_and(|key| !is_running(clients, *key)) {
            self.running.pop_front();
        }
        if !cx.settings.tls.is_full() {
            return true;
        }

        let Some(key) = self.stalled(cx.now, clients) else { return false };
        if cx.hit(Limit::Handshake, clients[key].caller.address) {
            log::warn!(
                "clients: closed a stalled TLS handshake to admit a new one client={} limit={MAX_TLS_HANDSHAKES}",
                clients[key].caller.address
            );
        }
        cx.counters.refused += 1;
        clients.close(cx, key, CloseReason::Failed);
        true
    }

    /// The oldest handshake, if it has waited too long for its client.
    fn stalled(&self, now: Nanos, clients: &Clients) -> Option<ClientKey> {
        let mut running = self.running.iter().copied().filter(|key| is_running(clients, *key));
        let oldest = running.find(|key| !clients[*key].socket.awaits_step())?;
        (now.since(clients[oldest].socket.handshake_since()) >= STALLED).then_some(oldest)
    }
}

fn is_running(clients: &Clients, key: ClientKey) -> bool {
    clients.get(key).is_some_and(|client| client.socket.is_handshaking())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_take_turns() {
        let key = |slot: u64| ClientKey::of(1 << 32 | slot);
        let mut handshakes = Handshakes::default();
        for (host, slot) in [(1, 1), (1, 2), (1, 3), (2, 4)] {
            handshakes.queues.push(IpAddr::from([192, 0, 2, host]), key(slot));
        }
        let order: Vec<ClientKey> = std::iter::from_fn(|| handshakes.queues.pop()).collect();
        assert_eq!(order, [1, 4, 2, 3].map(key));
    }
}
