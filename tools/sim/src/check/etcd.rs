//! [`EtcdClients`]: clients of etcd's API. Each has one connection at a time, with a stream of
//! watches and one other call.
//!
//! | file | what |
//! |---|---|
//! | `kv` | a call of the service KV, and how its response is judged |
//! | `locks` | a call of the service Lock, and the rule that a lock has one holder |
//! | `tenants` | users with roles who share a connection |
//! | `txns` | transactions as etcd's messages, and back |
//! | `watches` | a stream of watches, and which events it must get |

pub(super) mod fleet;
mod kv;
mod locks;
mod tenants;
mod txns;
mod watches;

use super::history::{Floor, History};
use super::marks;
use super::model::WriteId;
use super::users::millis;
use crate::hooks::{ClientPort, Clients, Setup, Verdict, Violation};
use crate::shape::pick;
use crate::wire::{CallId, GrpcConnection, Output};
use beachdb_base::batch::WriteBatch;
use beachdb_base::txn::TxnRef;
use beachdb_base::{LeaseId, Nanos, SequenceNumber};
use beachdb_env::sim::SimRandom;
use beachdb_etcd::messages::{self, LeaseResponse, Message, ResponseHeader};
use beachdb_etcd::{Code, Status};
use bytes::Bytes;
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
    connection: Option<(usize, GrpcConnection)>,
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
    fn act(&mut self, port: &mut ClientPort, history: &mut History) {
        let now = port.now();
        self.next_at = now.plus(millis(1 + self.random.below(THINK_MS)));
        let leaves = match self.asked {
            Some((.., until)) => until <= now,
            None => self.random.chance(1, 30),
        };
        if leaves {
            return self.leave();
        }
        let slot = self.random.below(port.nodes() as u64) as usize;
        let window = pick(&mut self.random, &[2 << 10, 1 << 20]);
        let (_, connection) =
            self.connection.get_or_insert_with(|| port.connect_grpc(slot, window));
        self.watches.act(connection, history);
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
                    (lock.send(connection), Asked::Lock(lock))
                }
                (None, Some(id)) => {
                    let request = encode(&messages::LeaseId { id: id.0 as i64 });
                    let call = connection.call("Lease/LeaseKeepAlive", None, &request);
                    (call, Asked::KeepAlive(id, (port.fastest_clock(), history.floor())))
                }
                (None, None) => {
                    self.operation += 1;
                    let kv = KvCall::draw(self.operation, &mut self.random, history);
                    let timeout_ms = 100 + self.random.below(3_900);
                    (kv.send(timeout_ms, connection), Asked::Kv(Box::new(kv)))
                }
            };
            self.asked = Some((call, asked, now.plus(millis(PATIENCE_MS))));
        }
        self.run(history);
    }

    /// Lets the calls continue, and judges their outputs.
    fn run(&mut self, history: &mut History) {
        let Some((_, connection)) = &mut self.connection else { return };
        let outputs = connection.poll_all();
        let mut has_failed = connection.is_closed();
        for (call, output) in outputs {
            let asked =
                self.asked.as_ref().filter(|(id, ..)| *id == call).map(|(_, asked, _)| asked);
            let verdict = match (&output, asked) {
                (Output::Message(bytes), Some(Asked::Kv(kv))) => kv.answered(bytes, history),
                (Output::Message(bytes), Some(Asked::Lock(lock))) => lock.answered(bytes, history),
                (Output::Message(bytes), Some(&Asked::KeepAlive(id, sent))) => {
                    decode(bytes).and_then(|response| check_renewal(id, sent, &response, history))
                }
                (Output::Message(bytes), None) => {
                    decode(bytes).and_then(|response| self.watches.answered(&response, history))
                }
                (Output::End(status), Some(_)) if status.code == Code::Ok => Ok(()),
                (Output::End(status), Some(Asked::Kv(kv))) => kv.failed(status, history),
                (Output::End(status), Some(Asked::Lock(lock))) => lock.failed(status, history),
                (Output::End(status), _) => check_passing(status),
                (Output::Broken(_), _) => return self.leave(),
            };
            history.judge(verdict);
            if let Output::End(status) = output {
                has_failed |= status.code == Code::Unavailable || asked.is_none();
                self.asked.take_if(|(id, ..)| *id == call);
            }
        }
        if has_failed {
            self.leave();
        }
    }

    /// Closes the connection. The outcome of its call stays unknown, and the watches resume at any
    /// node.
    fn leave(&mut self) {
        self.connection = None;
        self.asked = None;
        self.watches.interrupted();
    }
}

/// A node takes a transaction. The clients of locks and the tenants do not count their attempts.
pub(super) fn count_attempt(txn: &TxnRef<'_>, history: &mut History) {
    if locks::changes_queue(&txn.outline) || tenants::puts_tenant_key(&txn.outline) {
        history.sent(WriteId::of_built(
            &WriteBatch::txn_entry(txn, true, &mut Vec::new()).expect("within the limits"),
        ));
    }
}

fn encode(message: &impl Message) -> Vec<u8> {
    message.encode_to_vec()
}

fn decode<M: Message>(bytes: &[u8]) -> Result<M, Violation> {
    M::decode(bytes).map_err(|error| unfit(&error))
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

    fn act(&mut self, port: &mut ClientPort) {
        for client in &mut self.clients {
            if self.stopped {
                client.leave();
            } else if client.next_at <= port.now() {
                client.act(port, &mut self.history.borrow_mut());
            }
        }
    }

    fn woken(&mut self, token: usize, _port: &mut ClientPort) {
        for client in &mut self.clients {
            // A slow client takes its responses later.
            let is_own = client.connection.as_ref().is_some_and(|(own, _)| *own == token);
            if is_own && !client.random.chance(1, 4) {
                client.run(&mut self.history.borrow_mut());
            }
        }
    }

    fn stop(&mut self) {
        self.stopped = true;
    }
}
