//! [`LastingClients`]: clients that never learn of a restore. Each one has at most one call at a
//! time, on a real connection to whichever node it reaches.

use super::broken;
use super::calls::Call;
use super::memory::Memory;
use super::promises::Reply;
use crate::hooks::{ClientPort, Clients, Verdict, Violation};
use crate::shape::pick;
use crate::wire::{Arrival, FrameConnection, GrpcConnection};
use crate::world::{SharedWitness, client_socket};
use beachdb_base::{LogIndex, Nanos, RegionId};
use beachdb_env::sim::SimRandom;
use beachdb_proto::{ErrorCode, Response};
use bytes::Bytes;
use std::rc::Rc;

/// The clients of BeachDB's protocol, and those of etcd's API.
const NATIVE_CLIENTS: usize = 4;
const ETCD_CLIENTS: usize = 2;
const THINK_MS: u64 = 160;
/// How long after the deadline of its call a client waits for the reply.
const PATIENCE_MS: u64 = 300;
/// The server looks only this often at the calls of etcd's API that wait for a leader.
const SWEEP_MS: u64 = 1_000;

enum Connection {
    Frames(Box<FrameConnection>),
    Grpc(Box<GrpcConnection>),
}

/// A connection, and the process that it was opened to.
struct Link {
    connection: Connection,
    slot: usize,
    life: u64,
    /// It was opened after the faults had stopped.
    is_calm: bool,
    /// The server has accepted it, because a reply has arrived.
    is_served: bool,
}

/// A call without a reply.
struct Waiting {
    call: Call,
    /// The id of its frame, if it is one.
    id: u64,
    /// By the fastest clock.
    sent_at: Nanos,
}

struct Client {
    /// Its position, which is also the token of its socket.
    number: usize,
    witness: SharedWitness,
    random: SimRandom,
    memory: Memory,
    /// The slots at which the operator waits for its write. It is usually empty.
    awaited_at: Vec<usize>,
    link: Option<Link>,
    waiting: Option<Waiting>,
    /// When it gives up its call, or begins the next one.
    acts_at: Nanos,
    acknowledged: u64,
}

/// All clients of a run.
pub struct LastingClients {
    clients: Vec<Client>,
}

impl LastingClients {
    pub fn new(witness: &SharedWitness, mut random: SimRandom) -> Self {
        let client = |number| Client {
            number,
            witness: Rc::clone(witness),
            random: random.fork(),
            memory: Memory::default(),
            awaited_at: Vec::new(),
            link: None,
            waiting: None,
            acts_at: Nanos::ZERO,
            acknowledged: 0,
        };
        Self { clients: (0..NATIVE_CLIENTS + ETCD_CLIENTS).map(client).collect() }
    }
}

impl Clients for LastingClients {
    fn next_at(&self) -> Nanos {
        self.clients.iter().map(|client| client.acts_at).min().unwrap_or(Nanos::MAX)
    }

    fn acknowledged(&self) -> u64 {
        self.clients.iter().map(|client| client.acknowledged).sum()
    }

    fn direct_to(&mut self, slots: &[usize]) {
        self.clients[0].awaited_at = slots.to_vec();
    }

    fn act(&mut self, port: &mut ClientPort) {
        for client in self.clients.iter_mut().filter(|client| client.acts_at <= port.now()) {
            let verdict =
                if client.waiting.is_some() { client.give_up(port) } else { client.call(port) };
            client.witness.borrow_mut().record(verdict);
        }
    }

    fn woken(&mut self, token: usize, _port: &mut ClientPort) {
        if let Some(client) = self.clients.get_mut(token) {
            let verdict = client.poll();
            client.witness.borrow_mut().record(verdict);
        }
    }
}

impl Client {
    fn now(&self) -> Nanos {
        self.witness.borrow().now
    }

    fn pause(&mut self, ms: u64) {
        self.acts_at = self.now().plus(Nanos::from_millis(ms).0.max(1_000));
    }

    /// Closes the connection. The outcome of its call stays unknown.
    fn leave(&mut self) {
        self.link = None;
        self.waiting = None;
        let ms = 20 + self.random.below(200);
        self.pause(ms);
    }

    /// Without faults, a server that has accepted a connection answers each request in time.
    fn give_up(&mut self, port: &ClientPort) -> Verdict {
        let Link { slot, life, is_calm, is_served, .. } = *self.link.as_ref().expect("it waits");
        if is_calm && is_served && port.lives[slot] == life {
            let Waiting { call, .. } = self.waiting.as_ref().expect("it waits");
            let what = format!("n{} has not answered {call:?} by its deadline", slot + 1);
            return broken("requests-are-answered", what);
        }
        self.leave();
        Ok(())
    }

    fn call(&mut self, port: &ClientPort) -> Verdict {
        let is_directed = port.is_calm && !self.awaited_at.is_empty();
        self.link.take_if(|link| is_directed && !self.awaited_at.contains(&link.slot));
        if self.link.is_none() {
            let slot = if is_directed {
                pick(&mut self.random, &self.awaited_at)
            } else {
                self.random.below(port.nodes() as u64) as usize
            };
            self.link = Some(self.connect(port, slot));
        }

        let deadline_ms = 100 + self.random.below(3_900);
        let sent_at = self.witness.borrow().fastest_now;
        self.waiting = Some(match &mut self.link.as_mut().expect("it has connected").connection {
            Connection::Frames(connection) => {
                let call = if is_directed {
                    self.memory.next_session_call(&mut self.random)
                } else {
                    self.memory.next_call(&mut self.random)
                };
                let id = self.witness.borrow_mut().rules.lifecycle.sent(call, sent_at);
                call.queue(connection, id, deadline_ms as u32);
                Waiting { call, id, sent_at }
            }
            Connection::Grpc(connection) => {
                let call = self.memory.next_etcd_call(&mut self.random);
                call.begin(connection, deadline_ms as u32);
                Waiting { call, id: 0, sent_at }
            }
        });

        // The deadline counts on the node's clock, which may be a tenth slower.
        let due_ms =
            if self.number < NATIVE_CLIENTS { deadline_ms } else { deadline_ms + SWEEP_MS };
        self.pause(due_ms * 9 / 8 + PATIENCE_MS);
        self.poll()
    }

    fn connect(&self, port: &ClientPort, slot: usize) -> Link {
        let (dialer, to) = (&port.dialer, client_socket(slot, RegionId::FIRST));
        let connection = if self.number < NATIVE_CLIENTS {
            Connection::Frames(FrameConnection::new(dialer.dial(to).registered(self.number)).into())
        } else {
            Connection::Grpc(
                GrpcConnection::new(dialer.dial_http2(to).registered(self.number)).into(),
            )
        };
        Link { connection, slot, life: port.lives[slot], is_calm: port.is_calm, is_served: false }
    }

    fn poll(&mut self) -> Verdict {
        // The operator keeps clients away from a node that runs on an old disk image.
        let is_barred =
            |link: &Link| self.witness.borrow().rules.lifecycle.rolled_back.contains(&link.slot);
        if self.link.as_ref().is_some_and(is_barred) {
            self.leave();
        }

        while let Some(link) = &mut self.link {
            match &mut link.connection {
                Connection::Frames(connection) => match connection.poll()? {
                    Some(arrival) => self.take_frame(arrival)?,
                    None => break,
                },
                Connection::Grpc(connection) => match connection.poll() {
                    Some(Ok(message)) => self.take_message(message)?,
                    None if !connection.is_closed() => break,
                    Some(Err(_)) | None => self.leave(),
                },
            }
        }
        Ok(())
    }

    fn take_frame(&mut self, arrival: Arrival) -> Verdict {
        match (arrival, self.waiting.take()) {
            (Arrival::Reply(id, response), Some(Waiting { call, .. })) => {
                let is_related =
                    self.witness.borrow_mut().rules.lifecycle.received(id, &response)?;
                self.finish(call, Some(&response), is_related);
                return Ok(());
            }
            (Arrival::Refusal(error), Some(Waiting { id, .. }))
                if error.code == ErrorCode::ShuttingDown =>
            {
                self.witness.borrow_mut().rules.lifecycle.dismissed(id)?;
            }
            _ => {}
        }
        self.leave();
        Ok(())
    }

    fn take_message(&mut self, message: Bytes) -> Verdict {
        let Waiting { call, sent_at, .. } =
            self.waiting.take().expect("only a call has a response");
        let (cluster, response) = call
            .translate(message)
            .map_err(|error| Violation::new("replies-arrive-intact", error.to_string()))?;

        let mut is_related = false;
        if let Some(response) = &response {
            let mut witness = self.witness.borrow_mut();
            let (now, applied) = (witness.fastest_now, LogIndex::ZERO);
            let reply = Reply { call, response, sent_at, now, applied, is_joining: false };
            is_related = witness.rules.lifecycle.received_call(cluster, &reply)?;
        }
        self.finish(call, response.as_ref(), is_related);
        Ok(())
    }

    /// A call has its reply. The client then pauses, and sometimes moves to another node.
    fn finish(&mut self, call: Call, response: Option<&Response>, is_related: bool) {
        self.link.as_mut().expect("the reply came on it").is_served = true;
        if let Some(response) = response.filter(|_| is_related) {
            self.memory.learn(call, response);
        }

        let ms = self.random.below(THINK_MS);
        self.pause(ms);
        let mut leaves = self.random.chance(1, 16);
        match response {
            Some(Response::Error(error)) => leaves |= error.code.retryable(),
            _ => self.acknowledged += 1,
        }
        if leaves {
            self.leave();
        }
    }
}
