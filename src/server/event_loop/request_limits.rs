//! [`RequestLimits`]: bounds the memory of incomplete requests.
//!
//! A request gets memory only for the bytes that have arrived, so it cannot be admitted before it
//! begins. If too many arrive at once, the server refuses those in which it has invested least.
//! The others finish, even if the refused clients retry at once.
//!
//! Each limit is checked once per turn, so a turn may exceed it by what the turn reads.

use super::client_table::Clients;
use super::context::Context;
use crate::clients::client::ClientKey;
use crate::observation::limit_hits::Limit;
use beachdb_base::Nanos;
use beachdb_base::limits::{RESERVED_FRACTION, SMALL_READ_BYTES};
use beachdb_etcd::CallId;
use beachdb_node::ServiceRate;
use std::cmp::Reverse;
use std::net::SocketAddr;

/// A request has stalled if its client has sent nothing for this long.
const STALLED_NS: u64 = 250_000_000;
/// After a search has not freed enough memory, the next search waits this long.
const LOOK_AGAIN_NS: u64 = 10_000_000;

/// An incomplete request. The smallest one in this order is refused first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Incomplete {
    /// The memory of all requests of its user.
    user_bytes: Reverse<u64>,
    is_arriving: bool,
    bytes: usize,
    key: ClientKey,
    call: Option<CallId>,
}

/// Enforces the limits of all connections together.
#[derive(Default)]
pub(super) struct RequestLimits {
    /// How fast clients send the rest of half-received requests.
    input_rate: ServiceRate,
    next_search: Nanos,
    /// The bytes that were read since the large requests were last counted.
    uncounted_bytes: usize,
}

impl RequestLimits {
    /// A connection has read this many bytes.
    pub fn note_input(&mut self, bytes: usize) {
        self.input_rate.served(bytes);
        self.uncounted_bytes = self.uncounted_bytes.saturating_add(bytes);
    }

    pub fn end_turn(&mut self, now: Nanos, clients: &Clients) {
        self.input_rate.turn(now, clients.input_bytes() > 0);
    }

    /// Refuses incomplete requests until the others fit.
    pub fn limit_input(&mut self, cx: &mut Context, clients: &mut Clients) {
        if !beachdb_base::planted!(InputIsUnbounded) {
            self.limit_all_input(cx, clients);
            self.limit_large_requests(cx, clients);
        }
    }

    fn limit_all_input(&mut self, cx: &mut Context, clients: &mut Clients) {
        let limit = cx.input_limit();
        let for_large = limit - limit / RESERVED_FRACTION;
        if clients.input_bytes() <= for_large || cx.now < self.next_search {
            return;
        }

        // A large request is refused alone. The reserve remains for small ones.
        let requests = list_incomplete(cx.now, clients);
        self.refuse_large(cx, clients, &requests, for_large);

        // A short frame or a line of text cannot be skipped, so its connection must end. A client
        // that is still sending a small request is spared.
        for Incomplete { key, call, is_arriving, bytes, .. } in requests {
            let is_spared = call.is_some() || is_arriving && bytes < SMALL_READ_BYTES;
            if clients.input_bytes() > limit
                && !is_spared
                && clients[key].connection.refuse_partial(cx.now)
            {
                note_skipped(cx, clients, key);
            }
        }
        if (for_large + 1..=limit).contains(&clients.input_bytes()) {
            self.next_search = cx.now.plus(LOOK_AGAIN_NS);
        }
    }

    /// Applies a lower limit to all large requests except the one with the most received bytes. The
    /// limit on all input must fit the largest request, and is therefore more than a small node can
    /// afford. Open calls, watches, and downloads do not count against the lower limit.
    fn limit_large_requests(&mut self, cx: &mut Context, clients: &mut Clients) {
        let limit = cx.limits.memory.admitted_input_bytes();
        if clients.input_bytes() <= limit || self.uncounted_bytes < limit / RESERVED_FRACTION {
            return;
        }

        self.uncounted_bytes = 0;
        let mut requests = list_incomplete(cx.now, clients);
        requests.retain(|it| it.call.is_some() || clients[it.key].connection.can_skip_frame());
        let Some(largest) = (0..requests.len()).max_by_key(|at| requests[*at].bytes) else {
            return;
        };
        requests.remove(largest);

        let excess = requests.iter().map(|it| it.bytes).sum::<usize>().saturating_sub(limit);
        self.refuse_large(cx, clients, &requests, clients.input_bytes() - excess);
    }

    /// Refuses the large requests among `requests`, in order, until all input fits in `limit`.
    fn refuse_large(
        &self,
        cx: &mut Context,
        clients: &mut Clients,
        requests: &[Incomplete],
        limit: usize,
    ) {
        for &Incomplete { key, call, .. } in requests {
            if clients.input_bytes() <= limit {
                return;
            }
            let retry_after_ms = self.input_rate.retry_after_ms(0, clients.input_bytes());
            let connection = &mut clients[key].connection;
            if let Some((call, etcd)) = call.zip(connection.etcd_mut()) {
                etcd.refuse_incomplete(call);
            } else if !connection.skip_partial_frame(cx.now, retry_after_ms) {
                continue;
            }
            note_skipped(cx, clients, key);
        }
    }
}

/// All incomplete requests, in the order in which they are refused.
fn list_incomplete(now: Nanos, clients: &Clients) -> Vec<Incomplete> {
    let by_user = clients.sum_by_user(|connection| connection.held_bytes() as u64);
    let mut requests = Vec::new();
    for (key, client) in clients.iter() {
        let user_bytes = Reverse(by_user[&client.caller.user]);
        let is_arriving =
            client.wants_read() || !client.connection.has_stalled_input(now, STALLED_NS);
        for (call, bytes) in client.connection.incomplete() {
            requests.push(Incomplete { user_bytes, is_arriving, bytes, key, call });
        }
    }
    requests.sort_unstable();
    requests
}

fn note_skipped(cx: &mut Context, clients: &mut Clients, key: ClientKey) {
    cx.counters.skipped_frames += 1;
    note_refusal(cx, clients[key].caller.address);
    clients.note_output(key);
}

/// Counts and logs a request that was refused, because requests fill their memory.
pub(super) fn note_refusal(cx: &mut Context, client: SocketAddr) {
    if cx.hit(Limit::RequestMemory, client) {
        log::warn!(
            "clients: refused a request for lack of memory, raise request-memory to allow more client={client}"
        );
    }
}
