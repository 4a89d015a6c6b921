//! [`ClientPort`]: the connections of the clients, and what they may know of the world.

use super::{Arrival, Dialer, FrameConnection, GrpcConnection};
use crate::hooks::Verdict;
use crate::world::client_socket;
use beachdb_base::{Nanos, RegionId};
use beachdb_proto::Request;
use std::collections::BTreeMap;

/// How clients reach the servers. The number of a connection is the token of its socket.
pub struct ClientPort {
    pub(crate) dialer: Dialer,
    now: Nanos,
    fastest: Nanos,
    pub(crate) is_calm: bool,
    /// The [life](crate::world::Machine::life) of each machine.
    pub(crate) lives: Vec<u64>,
    connections: BTreeMap<u64, FrameConnection>,
    last_token: usize,
}

impl ClientPort {
    pub(crate) fn new(dialer: Dialer, machines: usize) -> Self {
        Self {
            dialer,
            now: Nanos::ZERO,
            fastest: Nanos::ZERO,
            is_calm: false,
            lives: vec![0; machines],
            connections: BTreeMap::new(),
            last_token: 0,
        }
    }

    pub(crate) const fn advance_to(&mut self, now: Nanos, fastest: Nanos) {
        (self.now, self.fastest) = (now, fastest);
    }

    /// Virtual time.
    #[must_use]
    pub const fn now(&self) -> Nanos {
        self.now
    }

    /// A clock that runs as fast as the fastest clock of any node, and jumps whenever the clock of
    /// a leader does. If a follower's clock jumps, it adds only the part that a new leader counts.
    #[must_use]
    pub const fn fastest_clock(&self) -> Nanos {
        self.fastest
    }

    pub(crate) const fn nodes(&self) -> usize {
        self.lives.len()
    }

    /// Opens a connection in BeachDB's protocol. Its number is never used again.
    pub(crate) fn connect(&mut self, slot: usize) -> u64 {
        self.connect_region(slot, RegionId::FIRST)
    }

    pub(crate) fn connect_region(&mut self, slot: usize, region: RegionId) -> u64 {
        self.last_token += 1;
        let channel = self.dialer.dial(client_socket(slot, region)).registered(self.last_token);
        self.connections.insert(self.last_token as u64, FrameConnection::new(channel));
        self.last_token as u64
    }

    /// Opens a connection to etcd's API, which the client polls when its token is woken.
    pub(crate) fn connect_grpc(&mut self, slot: usize, window: u32) -> (usize, GrpcConnection) {
        self.last_token += 1;
        let channel = self.dialer.dial_http2(client_socket(slot, RegionId::FIRST));
        (self.last_token, GrpcConnection::with_window(channel.registered(self.last_token), window))
    }

    pub(crate) fn is_open(&self, conn: u64) -> bool {
        self.connections.contains_key(&conn)
    }

    /// Sends a request, unless the connection is closed.
    pub(crate) fn send(&mut self, conn: u64, id: u64, request: &Request<'_>, deadline_ms: u32) {
        if let Some(connection) = self.connections.get_mut(&conn) {
            connection.queue(id, request, deadline_ms);
            connection.channel.send();
        }
    }

    /// Nothing more arrives on this connection.
    pub(crate) fn close(&mut self, conn: u64) {
        self.connections.remove(&conn);
    }

    /// The next arrival. Anything but a reply closes the connection.
    pub(crate) fn poll(&mut self, conn: u64) -> Verdict<Option<Arrival>> {
        let Some(connection) = self.connections.get_mut(&conn) else { return Ok(None) };
        let arrival = connection.poll()?;
        if matches!(arrival, Some(Arrival::Refusal(_) | Arrival::End)) {
            self.close(conn);
        }
        Ok(arrival)
    }
}
