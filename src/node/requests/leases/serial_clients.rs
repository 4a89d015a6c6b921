//! [`SerialClients`]: recognizes the clients that renew many leases one after another.
//!
//! Such a client sends its next renewal only after a reply. If each renewal waited to share a sync,
//! the client could renew fewer than ten leases a second.
//!
//! A client completes a *cycle* when it promptly follows a reply with renewals of as many leases.
//! Any other renewal shows that the client does not wait for replies, and restarts the count.

use crate::requests::context::Context;
use beachdb_base::Nanos;
use std::collections::BTreeMap;

/// A renewal is prompt if it arrives within this time after an entry with renewals.
const PROMPT_NS: u64 = 20_000_000;
/// A renewal is also prompt within this time after a reply on its own connection. A slower client
/// loses at most half of its speed.
const OWN_PROMPT_NS: u64 = 100_000_000;
/// A client is serial after this many cycles in a row. A single one is often a coincidence.
const SERIAL_CYCLES: u64 = 2;

#[derive(Debug, Default)]
struct Client {
    /// The value of [`SerialClients::entries`] at the last reply.
    answered_by: u64,
    /// Its next renewal is prompt until this time. Only single connections have one.
    prompt_until: Nanos,
    /// The number of leases that the client must still renew to complete its cycle.
    missing: usize,
    cycles: u64,
}

impl Client {
    fn answered(&mut self, entry: u64, leases: usize) {
        if self.answered_by != entry && self.missing > 0 {
            *self = Self::default();
        }
        self.answered_by = entry;
        self.missing += leases;
    }

    /// Returns whether the renewal completes a cycle of a serial client.
    fn renews(&mut self, leases: usize, follows_reply: bool) -> bool {
        if !follows_reply || leases > self.missing {
            *self = Self::default();
            return false;
        }

        self.missing -= leases;
        if self.missing > 0 {
            return false;
        }
        self.cycles += 1;
        self.cycles >= SERIAL_CYCLES
    }
}

/// The recent renewals of this node's clients.
#[derive(Debug, Default)]
pub(super) struct SerialClients {
    by_connection: BTreeMap<u64, Client>,
    /// All connections together, because a client may open a new one for each renewal.
    all: Client,
    /// The number of entries with renewals that this node has applied.
    entries: u64,
    last_entry_at: Nanos,
}

impl SerialClients {
    /// An entry with the renewals of any node was applied.
    pub const fn entry_applied(&mut self, now: Nanos) {
        self.entries += 1;
        self.last_entry_at = now;
    }

    /// The last entry has answered a renewal of this many leases.
    pub fn answered(&mut self, conn: u64, leases: usize) {
        self.all.answered(self.entries, leases);
        if let Some(client) = self.by_connection.get_mut(&conn) {
            client.answered(self.entries, leases);
            client.prompt_until = self.last_entry_at.plus(OWN_PROMPT_NS);
        }
    }

    /// Records a renewal. Returns whether its client will send no other one before the reply.
    pub fn renews(&mut self, cx: &Context, conn: u64, leases: usize) -> bool {
        // A client may use all members in turn. Its last reply then came from a different member,
        // which may have applied the entry before this one.
        let members = cx.replica.raft().membership().voter_count() as u64;
        let is_behind = cx.replica.machine().applied().0 < cx.replica.log().last().0;
        let is_prompt = is_behind || cx.now.since(self.last_entry_at) <= PROMPT_NS;

        let mut is_serial = false;
        for client in [self.by_connection.entry(conn).or_default(), &mut self.all] {
            let is_prompt = is_prompt || cx.now < client.prompt_until;
            let follows_reply = is_prompt && self.entries - client.answered_by < members;
            is_serial |= client.renews(leases, follows_reply);
        }
        is_serial
    }

    pub fn connection_closed(&mut self, conn: u64) {
        self.by_connection.remove(&conn);
    }
}
