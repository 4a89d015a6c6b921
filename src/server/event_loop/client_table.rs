//! [`Clients`]: the client connections of a loop, their queues, and the memory that they hold.

use super::context::Context;
use crate::clients::caller::UserName;
use crate::clients::client::{Client, ClientKey, LEAST_QUEUE_BYTES};
use crate::clients::connection::Connection;
use crate::observation::counters::{CloseReason, Gauges};
use crate::observation::limit_hits::Limit;
use crate::observation::logging::field_value;
use beachdb_base::Nanos;
use beachdb_base::limits::reserve_for_others;
use beachdb_env::net;
use beachdb_etcd::SharedValues;
use beachdb_node::Event;
use beachdb_proto::ErrorReply;
use slotmap::SlotMap;
use std::collections::BTreeMap;
use std::io;
use std::ops::{Index, IndexMut};
use std::rc::Rc;

/// The longest time that a connection lingers, so that the client can read its last replies. It
/// also limits the time after the node is drained.
pub(super) const LINGER: u64 = 1_000_000_000;

/// All client connections of one event loop.
///
/// Code that changes a connection through `&mut Client` must call [`Clients::recount`] afterwards.
/// The queues may hold the keys of connections that were closed in the meantime.
#[derive(Default)]
pub(super) struct Clients {
    slots: SlotMap<ClientKey, Client>,
    /// The connections to serve without a new event. Each open one has [`Client::queued`] set.
    pub ready: Vec<ClientKey>,
    /// The connections to send to at the end of the turn. Each open one has [`Client::dirty`] set.
    pub dirty: Vec<ClientKey>,
    /// The number of connections that have [`Client::refused`] set.
    refused: usize,
    /// The sum of [`Client::kernel_bytes`].
    kernel_bytes: usize,
    /// The number of connections for which [`Client::is_wide`] holds.
    wide_count: usize,
    /// The sum of [`Client::queued_bytes`], and the turn in which it was counted.
    queued: Option<(Nanos, usize)>,
    /// The sums of [`Client::counted_input`] and its siblings.
    input_bytes: usize,
    buffer_bytes: usize,
    output_bytes: usize,
    /// The values that `output_bytes` counts more than once.
    shared_values: Rc<SharedValues>,
}

impl Index<ClientKey> for Clients {
    type Output = Client;

    fn index(&self, key: ClientKey) -> &Client {
        &self.slots[key]
    }
}

impl IndexMut<ClientKey> for Clients {
    fn index_mut(&mut self, key: ClientKey) -> &mut Client {
        &mut self.slots[key]
    }
}

impl Clients {
    pub fn new(shared_values: Rc<SharedValues>) -> Self {
        Self { shared_values, ..Self::default() }
    }

    pub fn get(&self, key: ClientKey) -> Option<&Client> {
        self.slots.get(key)
    }

    pub fn get_mut(&mut self, key: ClientKey) -> Option<&mut Client> {
        self.slots.get_mut(key)
    }

    pub fn iter(&self) -> impl Iterator<Item = (ClientKey, &Client)> {
        self.slots.iter()
    }

    pub fn values(&self) -> impl Iterator<Item = &Client> {
        self.slots.values()
    }

    /// A copy of all keys, so that the caller can close connections while it iterates.
    pub fn keys(&self) -> Vec<ClientKey> {
        self.slots.keys().collect()
    }

    /// The number of connections, including refused ones.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The number of connections that stay open only to receive their refusal.
    pub const fn refused(&self) -> usize {
        self.refused
    }

    /// The memory of all unparsed input.
    pub const fn input_bytes(&self) -> usize {
        self.input_bytes
    }

    /// The estimated memory of the connections themselves.
    pub const fn buffer_bytes(&self) -> usize {
        self.buffer_bytes
    }

    pub const fn kernel_bytes(&self) -> usize {
        self.kernel_bytes
    }

    pub const fn wide_count(&self) -> usize {
        self.wide_count
    }

    /// The kernel's memory for the queues of all sockets. The sum is cached until `now` changes.
    pub fn queued_bytes(&mut self, now: Nanos) -> usize {
        self.queued.take_if(|(at, _)| *at != now);
        let count = || (now, self.slots.values().map(Client::queued_bytes).sum());
        self.queued.get_or_insert_with(count).1
    }

    /// Clears the cache of [`Clients::queued_bytes`].
    pub const fn forget_queues(&mut self) {
        self.queued = None;
    }

    pub fn raise_queue_limit(&mut self, key: ClientKey, bytes: usize) {
        let client = &mut self.slots[key];
        debug_assert!(client.queue_limit.is_some_and(|limit| limit < bytes));
        self.wide_count += usize::from(!client.is_wide());
        client.queue_limit = Some(bytes);
    }

    /// The memory of all unsent replies.
    pub fn output_bytes(&self) -> usize {
        self.output_bytes.saturating_sub(self.shared_values.repeated_bytes())
    }

    pub fn gauges(&self) -> Gauges {
        Gauges {
            connections: self.len(),
            input_bytes: self.input_bytes,
            output_bytes: self.output_bytes(),
        }
    }

    pub fn insert(&mut self, client: Client) -> ClientKey {
        debug_assert!(!client.refused && client.connection.memory_bytes() == 0);
        self.kernel_bytes += client.kernel_bytes();
        let key = self.slots.insert(client);
        self.recount(key);
        key
    }

    pub fn remove(&mut self, key: ClientKey) -> Option<Client> {
        let client = self.slots.remove(key)?;
        debug_assert_eq!(client.counted_input, client.connection.held_bytes());
        debug_assert_eq!(client.counted_output, client.connection.unsent_bytes());
        self.input_bytes -= client.counted_input;
        self.output_bytes -= client.counted_output;
        self.buffer_bytes -= client.counted_buffers;
        self.refused -= usize::from(client.refused);
        self.kernel_bytes -= client.kernel_bytes();
        self.wide_count -= usize::from(client.is_wide());
        Some(client)
    }

    /// Updates the memory totals after a connection has changed.
    pub fn recount(&mut self, key: ClientKey) {
        let client = &mut self.slots[key];
        let buffers = client.buffer_bytes();
        let Client { connection, counted_input, counted_output, counted_buffers, .. } = client;
        self.buffer_bytes =
            self.buffer_bytes + buffers - std::mem::replace(counted_buffers, buffers);
        let input = connection.held_bytes();
        let output = connection.unsent_bytes();
        self.input_bytes = self.input_bytes + input - std::mem::replace(counted_input, input);
        self.output_bytes = self.output_bytes + output - std::mem::replace(counted_output, output);
    }

    /// Queues a connection for sending at the end of the turn.
    pub fn mark_dirty(&mut self, key: ClientKey) {
        if !std::mem::replace(&mut self.slots[key].dirty, true) {
            self.dirty.push(key);
        }
    }

    /// Recounts a connection that has new output, and queues it for sending.
    pub fn note_output(&mut self, key: ClientKey) {
        self.recount(key);
        self.mark_dirty(key);
    }

    /// Queues a connection for serving, unless it is queued already.
    pub fn mark_ready(&mut self, now: Nanos, key: ClientKey) {
        let queued = &mut self.slots[key].queued;
        if queued.is_none() {
            *queued = Some(now);
            self.ready.push(key);
        }
    }

    /// Queues a connection for the work that a socket event makes possible.
    pub fn on_event(&mut self, now: Nanos, event: net::Event) {
        let key = ClientKey::of(event.token as u64);
        let Some(client) = self.slots.get_mut(key) else { return };
        let is_unsent = !client.connection.output().is_empty() || client.socket.is_unsent();
        let is_readable = client.socket.on_event(event);
        if event.is_writable && is_unsent && !beachdb_base::planted!(MissesWritableEdge) {
            self.mark_dirty(key);
        }
        if is_readable {
            self.mark_ready(now, key);
        }
    }

    /// Ends a connection with an error. It no longer counts against the connection limit.
    pub fn refuse(&mut self, now: Nanos, key: ClientKey, error: &ErrorReply) {
        let client = &mut self.slots[key];
        client.connection.refuse(now, error);
        self.refused += usize::from(!std::mem::replace(&mut client.refused, true));
        self.note_output(key);
    }

    /// Queues a connection that can continue without a new event, or closes one that is finished.
    pub fn requeue(&mut self, cx: &mut Context, key: ClientKey) {
        let Some(client) = self.get(key) else { return };
        if client.lingering.is_some() {
            return;
        }

        let connection = &client.connection;
        if connection.finished() {
            // TLS must send its buffered bytes first. The next writable edge calls this again.
            if !client.socket.is_unsent() {
                self.finish(cx, key);
            }
            return;
        }

        if let Some(at) = connection.etcd().and_then(|etcd| etcd.tick_by()) {
            cx.sweep_by(at);
        }
        if connection.can_resume() || client.wants_read() {
            self.mark_ready(cx.now, key);
        }
    }

    /// Closes the sending side of a finished connection. The socket is closed after the client has
    /// closed its side.
    fn finish(&mut self, cx: &mut Context, key: ClientKey) {
        match self[key].socket.shutdown() {
            // The next writable edge calls this again.
            Ok(false) => return,
            Ok(true) if !self[key].connection.input_ended() => {}
            Ok(true) if needs_reset(cx, &self[key]) => {}
            Ok(true) => return self.close(cx, key, CloseReason::Finished),
            Err(e) => {
                log_failed("closing", key, &e);
                return self.close(cx, key, CloseReason::Finished);
            }
        }

        self[key].lingering = Some(cx.now);
        if self[key].socket.readable {
            self.mark_ready(cx.now, key);
        }
        cx.sweep_by(cx.now.plus(LINGER));
    }

    /// Closes a connection at once, and reports that to the node.
    pub fn close(&mut self, cx: &mut Context, key: ClientKey, reason: CloseReason) {
        let Some(client) = self.remove(key) else { return };
        if needs_reset(cx, &client) {
            log_failed_option(client.socket.socket().reset_on_drop());
        }
        cx.counters.closed[reason as usize] += 1;
        cx.records.closed(key.number());
        if let Some(audit) = &mut cx.audit {
            audit.closed(cx.service.node(), key.number(), &cx.actions);
        }
        if !client.refused {
            cx.step(cx.now, Event::ConnectionClosed { conn: key.number() });
        }
    }

    /// Frees the replies that a client does not take. If it ignores only some streams, these end.
    /// Otherwise its connection is closed.
    pub fn close_slow_reader(&mut self, cx: &mut Context, key: ClientKey) {
        let Client { connection, caller, .. } = &self[key];
        if cx.hit(Limit::SlowReader, caller.address) {
            log::info!(
                "clients: closed a slow reader connection={} unsent_bytes={} client={} user={}",
                key.number(),
                connection.unsent_bytes(),
                caller.address,
                field_value(caller.user.as_deref().unwrap_or("no login"))
            );
        }
        if !self[key].socket.is_unsent() && self[key].connection.reset_unread_calls() {
            return self.note_output(key);
        }
        self.close(cx, key, CloseReason::SlowReader);
    }

    /// Asks the clients of etcd's API to use another node.
    pub fn wind_down(&mut self, cx: &mut Context) {
        for key in self.keys() {
            self[key].connection.wind_down();
            self.recount(key);
            self.requeue(cx, key);
        }
    }

    /// Ends the streams that gRPC clients open again by themselves, perhaps at another node.
    pub fn move_streams(&mut self, cx: &mut Context) {
        for key in self.keys() {
            if let Some(etcd) = self[key].connection.etcd_mut() {
                etcd.move_streams();
            }
            self.requeue(cx, key);
        }
    }

    /// Asks the node for the user of a connection. A login that has ended keeps its name.
    pub fn identify(&mut self, cx: &Context, key: ClientKey) {
        let known = &mut self[key].caller.user;
        if let Some(user) = cx.service.node().user_of(key.number())
            && known.as_deref() != Some(user)
        {
            *known = Some(user.into());
        }
    }

    /// Orders connections so that each user has one of them served before any user has a second
    /// one.
    pub fn alternate_users(&self, keys: &mut [ClientKey]) {
        let mut counts = BTreeMap::<Option<&str>, usize>::new();
        keys.sort_by_cached_key(|key| {
            let user = self.get(*key).and_then(|client| client.caller.user.as_deref());
            *counts.entry(user).and_modify(|count| *count += 1).or_default()
        });
    }

    /// Finds a user with more than their share of `limit` connections. Returns the user's name and
    /// newest connection.
    pub fn heavy_user(&self, limit: usize) -> Option<(&str, ClientKey)> {
        let mut by_user = BTreeMap::<&str, (usize, Nanos, ClientKey)>::new();
        for (key, client) in self.iter().filter(|(_, client)| !client.refused) {
            let Some(user) = &client.caller.user else { continue };
            let (count, newest_at, newest) = by_user.entry(user).or_default();
            *count += 1;
            if client.socket.opened_at() >= *newest_at {
                *newest_at = client.socket.opened_at();
                *newest = key;
            }
        }
        let is_heavy = |count: usize| count + reserve_for_others(count, limit) > limit;
        by_user
            .into_iter()
            .find_map(|(user, (count, _, key))| is_heavy(count).then_some((user, key)))
    }

    pub fn sum_by_user(&self, cost: impl Fn(&Connection) -> u64) -> BTreeMap<UserName, u64> {
        let mut sums = BTreeMap::<UserName, u64>::new();
        for client in self.values() {
            let sum = sums.entry(client.caller.user.clone()).or_default();
            *sum = sum.saturating_add(cost(&client.connection));
        }
        sums
    }
}

/// Clients connect and disconnect all the time, so an error of a connection is logged for debugging
/// only.
pub(super) fn log_failed(doing: &str, key: ClientKey, error: &io::Error) {
    let connection = key.number();
    let error = error.to_string();
    log::debug!(
        "clients: a connection failed connection={connection} doing={doing} error={error:?}"
    );
}

/// Whether closing must reset this connection, because socket queues leave the process short of
/// memory. After a normal close, the process could not free the unsent bytes.
pub(super) fn needs_reset(cx: &mut Context, client: &Client) -> bool {
    let eighth = cx.limits.process_bytes / 8;
    cx.memory_gauge.counts_sockets()
        && client.queued_bytes() > LEAST_QUEUE_BYTES
        && cx.memory_gauge.exceeds(cx.now, 6 * eighth)
        && cx.memory_gauge.socket_bytes() as u64 >= eighth
}

/// A Unix socket lacks some of these options.
pub(super) fn log_failed_option(result: io::Result<()>) {
    if let Err(e) = result {
        log::debug!("clients: cannot limit the queues of a socket error={:?}", e.to_string());
    }
}
