//! [`EtcdClients`]: clients of etcd's API. Each has one connection at a time, with a stream of
//! watches and one other call.
//!
//! ```text
//!  client ─ gRPC messages ─▶ beachdb_etcd::Calls ─ requests ─▶ (latency, loss) ─▶ node
//! ```
//!
//! | file | what |
//! |---|---|
//! | `connection` | the real [`beachdb_etcd::Calls`], connected to a simulated node |
//! | `kv` | a call of the service KV, and how its response is judged |
//! | `locks` | a call of the service Lock, and the rule that a lock has one holder |
//! | `tenants` | users with roles who share a connection |
//! | `txns` | transactions as etcd's messages, and back |
//! | `watches` | a stream of watches, and which events it must get |
//!
//! The server runs `Calls` in the loop of the node. Here its requests have latency, so more happens
//! between two steps of a call.

mod connection;
mod kv;
mod locks;
mod tenants;
mod txns;
mod watches;

use super::history::{Floor, History};
use super::marks;
use super::users::millis;
use crate::hooks::{ClientPort, Clients, Setup, Verdict, Violation};
use beachdb_base::{LeaseId, Nanos, SequenceNumber};
use beachdb_env::sim::SimRandom;
use beachdb_etcd::messages::{self, LeaseResponse, ResponseHeader};
use beachdb_etcd::{CallId, Code, Output, Status};
use beachdb_node::Origin;
use beachdb_proto::Response;
use bytes::Bytes;
use connection::{Connection, decode};
use kv::KvCall;
use locks::LockCall;
use std::cell::RefCell;
use std::rc::Rc;
pub use tenants::Tenants;
use watches::Watches;

/// Clients of this kind.
const CLIENTS: u64 = 2;
/// Longest time between two turns of a client.
const THINK_MS: u64 = 300;
/// How long a client waits for the end of a call. Every deadline is shorter.
const PATIENCE_MS: u64 = 5_500;

/// The simulated clients of etcd's API.
pub struct EtcdClients {
    history: Rc<RefCell<History>>,
    clients: Vec<Client>,
    stopped: bool,
}

struct Client {
    random: SimRandom,
    connection: Option<Connection>,
    /// The call that has not ended, and the time at which the client stops waiting.
    asked: Option<(CallId, Asked, Nanos)>,
    watches: Watches,
    /// Its key in the queue of the lock.
    queued: Option<Bytes>,
    /// The number of its last call. Other clients have other numbers.
    operation: u64,
    next_at: Nanos,
}

enum Asked {
    Kv(Box<KvCall>),
    Lock(LockCall),
    /// It was sent at this time of the fastest clock, and above this floor.
    KeepAlive(LeaseId, (Nanos, Floor)),
}

impl EtcdClients {
    /// For one run. Half of the runs with a history have these clients.
    #[must_use]
    pub fn new(setup: &Setup, history: Rc<RefCell<History>>) -> Self {
        let mut random = SimRandom::new(setup.seed ^ 0xe7_cd);
        let count = if setup.history && random.chance(1, 2) { CLIENTS } else { 0 };
        let clients = (0..count).map(|n| Client {
            random: random.fork(),
            connection: None,
            asked: None,
            watches: Watches::new(random.fork()),
            queued: None,
            operation: (n + 1) << 40,
            next_at: Nanos(millis(1 + random.below(3_000))),
        });
        Self { clients: clients.collect(), history, stopped: false }
    }
}

impl Client {
    fn act(&mut self, port: &mut dyn ClientPort, history: &mut History) {
        let now = port.now();
        self.next_at = now.plus(millis(1 + self.random.below(THINK_MS)));
        let leaves = match self.asked {
            Some((.., until)) => until <= now,
            None => self.random.chance(1, 30),
        };
        if leaves {
            return self.leave(port);
        }
        let slot = self.random.below(port.nodes() as u64) as usize;
        let connection = self.connection.get_or_insert_with(|| Connection::new(port.connect(slot)));
        connection.tick();
        self.watches.act(now, connection, history);
        if self.asked.is_none() {
            let leases = history.model.leases.recent();
            let lease = leases.get(self.random.below(20) as usize).copied();
            let lock = match self.queued.take_if(|_| self.random.chance(1, 3)) {
                Some(key) => Some(LockCall::unlock(key, history)),
                None if self.queued.is_some() || self.random.chance(1, 2) => None,
                None => lease.map(|lease| LockCall::lock(lease, history)),
            };
            let (call, asked) = match (lock, lease) {
                (Some(lock), _) => {
                    self.queued = lock.queued_key();
                    (lock.send(now, connection), Asked::Lock(lock))
                }
                (None, Some(id)) => {
                    let call = connection.open(now, "Lease/LeaseKeepAlive", None);
                    connection.send(call, &messages::LeaseId { id: id.0 as i64 }, true);
                    (call, Asked::KeepAlive(id, (port.fastest_clock(), history.floor())))
                }
                (None, None) => {
                    self.operation += 1;
                    let kv = KvCall::draw(self.operation, &mut self.random, history);
                    let timeout_ms = 100 + self.random.below(3_900);
                    (kv.send(now, timeout_ms, connection), Asked::Kv(Box::new(kv)))
                }
            };
            self.asked = Some((call, asked, now.plus(millis(PATIENCE_MS))));
        }
        self.run(port, history);
    }

    /// Lets the calls continue, and judges their outputs.
    fn run(&mut self, port: &mut dyn ClientPort, history: &mut History) {
        // A slow client takes its responses in its next turn.
        let is_slow = self.random.chance(1, 4);
        let outputs = self.connection.as_mut().and_then(|c| c.run(port, is_slow, history));
        let Some(outputs) = outputs else { return self.leave(port) };
        let mut has_failed = false;
        for (call, output) in outputs {
            let asked =
                self.asked.as_ref().filter(|(id, ..)| *id == call).map(|(_, asked, _)| asked);
            let verdict = match (&output, asked) {
                (Output::Message(bytes), Some(Asked::Kv(kv))) => {
                    kv.answered(&bytes.joined(), history)
                }
                (Output::Message(bytes), Some(Asked::Lock(lock))) => {
                    lock.answered(&bytes.joined(), history)
                }
                (Output::Message(bytes), Some(&Asked::KeepAlive(id, sent))) => {
                    decode(&bytes.joined())
                        .and_then(|response| check_renewal(id, sent, &response, history))
                }
                (Output::Message(bytes), None) => decode(&bytes.joined())
                    .and_then(|response| self.watches.answered(&response, history)),
                (Output::End(status), Some(_)) if status.code == Code::Ok => Ok(()),
                (Output::End(status), Some(Asked::Kv(kv))) => kv.failed(status, history),
                (Output::End(status), Some(Asked::Lock(lock))) => lock.failed(status, history),
                (Output::End(status), _) => check_passing(status),
                (Output::Whole(..), _) => Err(unfit(&output)),
            };
            history.judge(verdict);
            if let Output::End(status) = output {
                has_failed |= status.code == Code::Unavailable || asked.is_none();
                self.asked.take_if(|(id, ..)| *id == call);
            }
        }
        if has_failed {
            self.leave(port);
        }
    }

    /// Closes the connection. The outcome of its call stays unknown, and the watches resume at any
    /// node.
    fn leave(&mut self, port: &mut dyn ClientPort) {
        if let Some(connection) = self.connection.take() {
            port.close(connection.conn);
        }
        self.asked = None;
        self.watches.interrupted();
    }

    fn connection(&mut self, conn: u64) -> Option<&mut Connection> {
        self.connection.as_mut().filter(|connection| connection.conn == conn)
    }
}

fn unfit(what: &dyn std::fmt::Debug) -> Violation {
    let what = format!("a client of etcd's API got an unexpected response: {what:?}");
    Violation::new("answers-fit-their-questions", what)
}

fn revision(header: Option<&ResponseHeader>) -> Result<SequenceNumber, Violation> {
    header.map(|header| SequenceNumber(header.revision as u64)).ok_or_else(|| unfit(&"no header"))
}

/// The error must be one that a fault explains.
fn check_passing(status: &Status) -> Verdict {
    if status.code == Code::Unavailable
        || [Status::TOO_MANY_REQUESTS, Status::NO_SPACE].contains(status)
    {
        return Ok(());
    }
    Err(Violation::new("refused-for-a-reason", format!("etcd's API returned {status:?}")))
}

/// The response has the TTL of the lease at its revision, or 0 if there is none. The lease must
/// then last for this TTL.
fn check_renewal(
    id: LeaseId,
    (sent, floor): (Nanos, Floor),
    response: &LeaseResponse,
    history: &mut History,
) -> Verdict {
    let seq = revision(response.header.as_ref())?;
    history.model.known(seq, "a renewal")?;
    let states = history.leases_read((floor, seq), response, |leases, index| {
        let ttl_s = leases.at(id, index).map_or(0, |lease| lease.ttl_ms / 1_000);
        (response.id as u64, response.ttl as u64) == (id.0, ttl_s)
    })?;
    let exists = history.lease_acknowledged(id, &states, sent)?;
    history.marks.add(marks::ETCD_RENEWED, exists.into());
    Ok(())
}

impl Clients for EtcdClients {
    fn next_at(&self) -> Nanos {
        let is_active = |client: &&Client| !self.stopped || client.connection.is_some();
        self.clients
            .iter()
            .filter(is_active)
            .map(|client| client.next_at)
            .min()
            .unwrap_or(Nanos::MAX)
    }

    fn act(&mut self, port: &mut dyn ClientPort) {
        for client in &mut self.clients {
            if self.stopped {
                client.leave(port);
            } else if client.next_at <= port.now() {
                client.act(port, &mut self.history.borrow_mut());
            }
        }
    }

    fn reply(&mut self, origin: Origin, response: &Response, port: &mut dyn ClientPort) {
        for client in &mut self.clients {
            let Some(connection) = client.connection(origin.conn) else { continue };
            connection.reply(origin.request_id, response);
            client.run(port, &mut self.history.borrow_mut());
        }
    }

    fn closed(&mut self, conn: u64, port: &mut dyn ClientPort) {
        for client in &mut self.clients {
            if client.connection(conn).is_some() {
                client.leave(port);
            }
        }
    }

    fn stop(&mut self) {
        self.stopped = true;
    }
}
