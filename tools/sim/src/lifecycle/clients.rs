//! [`LastingClients`]: clients that never learn of a restore. They send their sessions, leases, and
//! revisions to whichever node they reach.

use super::judge::SharedJudge;
use crate::check::caller::Caller;
use crate::hooks::{ClientPort, Clients, Setup};
use crate::shape::pick;
use beachdb_base::batch::{BatchError, BatchRef, WriteBatch};
use beachdb_base::conditions::Expect;
use beachdb_base::txn::{Compare, Txn, TxnOp};
use beachdb_base::{LeaseId, LogIndex, Nanos, SequenceNumber};
use beachdb_env::Random;
use beachdb_env::sim::SimRandom;
use beachdb_node::Origin;
use beachdb_proto::{ErrorCode, LeaseIds, LeaseRequest, Opcode, Request, Response};

/// The key of the only lock. No other key has a lease.
pub const LOCK: &[u8] = b"lock";
const KEYS: [&[u8]; 3] = [b"a", b"b", b"c"];
const CLIENTS: usize = 4;
const THINK_MS: u64 = 160;
const TTL_MS: u64 = 2_000;
const WATCH_MS: u32 = 200;

/// A request. No two writes have the same value.
#[derive(Clone, Copy, Debug)]
pub enum Call {
    Register,
    Put {
        key: &'static [u8],
        value: u64,
        session: u64,
        sequence: u64,
    },
    /// A put on the condition that the key still has this revision.
    Swap {
        key: &'static [u8],
        value: u64,
        revision: SequenceNumber,
    },
    Get(&'static [u8]),
    StaleGet(&'static [u8]),
    Watch(SequenceNumber),
    Grant,
    Renew(LeaseId),
    Revoke(LeaseId),
    /// Takes the lock if it is free. The revision of the write is the fencing number.
    Lock {
        lease: LeaseId,
        value: u64,
    },
}

impl Call {
    /// The entry of a write. It is empty for other calls.
    fn batch(self) -> Result<WriteBatch, BatchError> {
        let mut batch = WriteBatch::new();
        match self {
            Self::Put { key, value, session, sequence } => {
                batch.put(key, &value.to_be_bytes())?;
                batch.set_client(session, sequence, sequence);
            }
            Self::Swap { key, value, revision } => {
                batch.require(key, Expect::Seq(revision))?;
                batch.put(key, &value.to_be_bytes())?;
            }
            Self::Lock { lease, value } => {
                let compares = vec![Compare::of(LOCK, Expect::Absent)];
                let put = TxnOp::Put { key: LOCK.into(), value: value.to_be_bytes().into(), lease };
                batch = WriteBatch::txn(&Txn { compares, then_ops: vec![put], ..Txn::default() })?;
            }
            _ => {}
        }
        Ok(batch)
    }

    fn send(self, caller: &mut Caller<Self>, port: &mut dyn ClientPort) -> Origin {
        let batch = self.batch().expect("within the limits");
        let batch = || BatchRef::of_valid(batch.as_bytes());
        let snapshot = SequenceNumber::ZERO;
        let ids;
        let request = match self {
            Self::Register => Request::Register,
            Self::Put { .. } | Self::Swap { .. } => {
                Request::Write { opcode: Opcode::Write, batch: batch() }
            }
            Self::Lock { .. } => Request::Txn(batch()),
            Self::Get(key) => Request::Get { key, snapshot },
            Self::StaleGet(key) => Request::StaleGet { key, snapshot },
            Self::Watch(from) => {
                Request::Watch { from, wait_ms: WATCH_MS, max_bytes: 0, start: b"", end: b"" }
            }
            Self::Grant => {
                Request::Lease(LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms: TTL_MS })
            }
            Self::Revoke(lease) => Request::Lease(LeaseRequest::Revoke(lease)),
            Self::Renew(lease) => {
                ids = [lease.0.to_be_bytes()];
                Request::Lease(LeaseRequest::Renew(LeaseIds::new(&ids)))
            }
        };
        caller.send(port, &request, self)
    }
}

/// The numbers that one client keeps.
#[derive(Default)]
struct Memory {
    session: Option<u64>,
    sequence: u64,
    /// The write of the session whose outcome is unknown.
    unanswered: Option<Call>,
    lease: Option<LeaseId>,
    last_read: Option<(&'static [u8], SequenceNumber)>,
    watch_from: SequenceNumber,
}

impl Memory {
    fn next_call(&mut self, random: &mut SimRandom, is_calm: bool) -> Call {
        let (key, value) = (pick(random, &KEYS), random.next_u64());

        // The operator waits for a write in a session. A client that replaces its session must not
        // leave the cluster before this write.
        if is_calm && (self.session.is_none() || self.sequence == 0) {
            return self.session_call(key, value);
        }

        match random.below(16) {
            0..=2 => self.session_call(key, value),
            3..=5 => self.lease_call(random),
            6 if let Some((key, revision)) = self.last_read => Call::Swap { key, value, revision },
            7..=8 => Call::Watch(self.watch_from),
            9..=12 => Call::StaleGet(key),
            _ => Call::Get(key),
        }
    }

    fn session_call(&mut self, key: &'static [u8], value: u64) -> Call {
        let Some(session) = self.session else { return Call::Register };
        *self.unanswered.get_or_insert_with(|| {
            self.sequence += 1;
            Call::Put { key, value, session, sequence: self.sequence }
        })
    }

    fn lease_call(&self, random: &mut SimRandom) -> Call {
        let Some(lease) = self.lease else { return Call::Grant };
        match random.below(8) {
            0 => Call::Revoke(lease),
            // The old lease expires, and releases the lock if it has it.
            1 => Call::Grant,
            2..=4 => Call::Renew(lease),
            _ => Call::Lock { lease, value: random.next_u64() },
        }
    }

    fn learn(&mut self, call: Call, response: &Response) {
        match (call, response) {
            (_, Response::Error(error)) => match error.code {
                ErrorCode::UnknownSession | ErrorCode::SessionStale => self.session = None,
                ErrorCode::LeaseNotFound => self.lease = None,
                ErrorCode::SnapshotTooOld | ErrorCode::SnapshotTooNew => {
                    self.watch_from = SequenceNumber::ZERO
                }
                _ => {}
            },
            (_, Response::Registered(registered)) => {
                self.session = Some(registered.client_id);
                self.sequence = 0;
                self.unanswered = None;
            }
            (_, Response::Leases(reply)) => {
                self.lease = reply.leases.iter().find(|it| it.ttl_ms > 0).map(|it| it.id);
            }
            (_, Response::Changes { changes, .. }) => self.watch_from = changes.through.next(),
            (Call::Get(key), Response::Value { seq, .. }) => self.last_read = Some((key, *seq)),
            (Call::Put { .. }, _) => self.unanswered = None,
            (Call::Revoke(_), _) => self.lease = None,
            _ => {}
        }
    }
}

/// All clients of a run.
pub struct LastingClients {
    clients: Vec<(Caller<Call>, Memory)>,
    judge: SharedJudge,
    random: SimRandom,
    stopped: bool,
    acknowledged: u64,
    written: LogIndex,
}

impl LastingClients {
    pub fn new(setup: &Setup, judge: SharedJudge) -> Self {
        let mut random = SimRandom::new(setup.seed);
        let client = |_| (Caller::new(random.fork(), Nanos::ZERO), Memory::default());
        let clients = (0..CLIENTS).map(client).collect();
        Self { clients, judge, random, stopped: false, acknowledged: 0, written: LogIndex::ZERO }
    }
}

impl Clients for LastingClients {
    fn next_at(&self) -> Nanos {
        let times = self.clients.iter().map(|(caller, _)| caller.next_at(self.stopped));
        times.min().unwrap_or(Nanos::MAX)
    }

    fn act(&mut self, port: &mut dyn ClientPort) {
        for (caller, memory) in &mut self.clients {
            if caller.is_free(port) && !self.stopped {
                let call = memory.next_call(&mut self.random, port.is_calm());
                let origin = call.send(caller, port);
                self.judge.borrow_mut().sent(origin, call, port.fastest_clock());
            }
        }
    }

    fn reply(&mut self, origin: Origin, response: &Response, port: &mut dyn ClientPort) {
        for (caller, memory) in &mut self.clients {
            let Some(call) = caller.answered(origin, port.now(), THINK_MS) else { continue };
            // Clusters that were founded separately use the same numbers, which is the limit of N4.
            if !self.judge.borrow().is_from_unrelated_cluster(origin) {
                memory.learn(call, response);
            }

            if let Response::Written { index, .. } = response {
                self.written = self.written.max(*index);
            }
            let mut leaves = self.random.chance(1, 16);
            match response {
                Response::Error(error) => leaves |= error.code.retryable(),
                _ => self.acknowledged += 1,
            }
            if leaves {
                caller.leave(port);
            }
        }
    }

    fn closed(&mut self, conn: u64, port: &mut dyn ClientPort) {
        for (caller, _) in &mut self.clients {
            caller.closed(conn, port);
        }
    }

    fn stop(&mut self) {
        self.stopped = true;
    }

    fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    fn written(&self) -> LogIndex {
        self.written
    }
}
