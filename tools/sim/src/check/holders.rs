//! [`Holders`]: clients that hold leases.
//!
//! ```text
//!  grant ──► renew a few times, at any node ──► revoke, or let it expire
//!              keys are attached, moved to other leases, overwritten without a lease, and deleted
//! ```
//!
//! They have keys of their own, which change so rarely that many still have their lease when it
//! ends. `calls` judges the replies.

mod calls;

use super::caller::Caller;
use super::history::History;
use super::users::{millis, value};
use crate::hooks::{ClientPort, Clients, Setup};
use beachdb_base::batch::WriteBatch;
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, Txn, TxnOp};
use beachdb_base::{LeaseId, Nanos};
use beachdb_env::sim::SimRandom;
use beachdb_node::Origin;
use beachdb_proto::{LeaseInfo, Response};
use bytes::Bytes;
use calls::{Call, SentCall};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Clients that hold leases.
const HOLDERS: u64 = 3;
/// Leases that each of them renews at a time.
const HELD: usize = 3;
/// Their keys.
const KEYS: u64 = 32;
/// Longest pause after a reply.
const THINK_MS: u64 = 400;
/// Longest time to live.
const MAX_TTL_MS: u64 = 9_000;
/// The ids that clients choose themselves. There are few, so that they are in use or are used
/// again. No sequence number is as high.
const CHOSEN_IDS: std::ops::Range<u64> = 1 << 50..(1 << 50) + 3;

/// The simulated clients that hold leases.
pub struct Holders {
    history: Rc<RefCell<History>>,
    holders: Vec<Holder>,
    stopped: bool,
}

struct Holder {
    random: SimRandom,
    caller: Caller<SentCall>,
    /// Servers raise a shorter time to live to this one.
    shortest_ttl_ms: u64,
    /// The leases that it renews, each with the time of the next renewal.
    held: BTreeMap<LeaseId, Nanos>,
    /// The number of its last value.
    number: u64,
}

/// The key with this number.
#[must_use]
pub fn key(number: u64) -> Bytes {
    Bytes::from(format!("lease-{number:02}"))
}

impl Holders {
    /// For one run. Three of four runs with a history have leases.
    #[must_use]
    pub fn new(setup: &Setup, history: Rc<RefCell<History>>) -> Self {
        let mut random = SimRandom::new(setup.seed ^ 0x1e_a5_e5);
        let count = if setup.history && random.chance(3, 4) { HOLDERS } else { 0 };
        let holders = (0..count).map(|n| Holder {
            caller: Caller::new(random.fork(), Nanos(millis(1 + random.below(3_000)))),
            random: random.fork(),
            shortest_ttl_ms: (setup.election_timeout_ns * 3 / 2).div_ceil(millis(1_000)) * 1_000,
            held: BTreeMap::new(),
            number: (n + 1) << 56,
        });
        Self { holders: holders.collect(), history, stopped: false }
    }
}

impl Holder {
    /// `recent`: leases of all holders that exist, or have ended recently.
    fn choose(&mut self, now: Nanos, recent: &[LeaseId]) -> Call {
        let due = self.held.iter().filter(|(_, at)| **at <= now);
        let mut due: Vec<LeaseId> = due.map(|(id, _)| *id).collect();
        if recent.is_empty() || due.is_empty() && self.held.len() < HELD && self.random.chance(1, 3)
        {
            return self.grant();
        }
        let any = recent[self.random.below(recent.len() as u64) as usize];
        if !due.is_empty() {
            due.extend(self.random.chance(1, 5).then_some(any));
            return Call::Renew(due);
        }
        let (key, mut batch) = (key(self.random.below(KEYS)), WriteBatch::new());
        match self.random.below(24) {
            0 => return Call::Revoke(any),
            1 => return Call::List { after: [LeaseId::ZERO, any][self.random.below(2) as usize] },
            2..5 => return Call::Get { id: any, with_keys: self.random.chance(3, 4) },
            5..8 => batch.put(&key, &self.value()).expect("within the limits"),
            8 => batch.delete(&key).expect("within the limits"),
            _ => return Call::Txn(self.txn(any)),
        }
        Call::Write(batch)
    }

    fn grant(&mut self) -> Call {
        let chosen = CHOSEN_IDS.start + self.random.below(CHOSEN_IDS.end - CHOSEN_IDS.start);
        let id = if self.random.chance(1, 4) { LeaseId(chosen) } else { LeaseId::ZERO };
        let asked_ms = self.random.below(MAX_TTL_MS + 1);
        Call::Grant { id, asked_ms, ttl_ms: asked_ms.max(self.shortest_ttl_ms) }
    }

    fn value(&mut self) -> Vec<u8> {
        self.number += 1;
        value(&mut self.random, self.number).to_vec()
    }

    /// Changes a few keys in any order, mostly so that they have `lease`. A transaction with a
    /// compare reads its key if that has the lease already.
    fn txn(&mut self, lease: LeaseId) -> Txn {
        let first = self.random.below(KEYS);
        let ops = (0..1 + self.random.below(3)).map(|n| {
            let key = key((first + n * 13) % KEYS).to_vec();
            match self.random.below(12) {
                0 | 1 => TxnOp::Update { key, value: None, lease: Some(lease) },
                2 => TxnOp::Update { key, value: Some(self.value()), lease: None },
                3 => TxnOp::put(key, self.value()),
                4 => TxnOp::Delete { key },
                _ => TxnOp::Put { key, value: self.value(), lease },
            }
        });
        let then_ops = ops.collect();
        if self.random.chance(2, 3) {
            return Txn { then_ops, ..Txn::default() };
        }
        let (start, target) = (key(first).to_vec(), CompareTarget::Lease(lease));
        let else_ops = vec![TxnOp::read(start.clone(), None, 0)];
        let compares = vec![Compare { start, end: None, target, is: CompareIs::NotEqual }];
        Txn { compares, then_ops, else_ops }
    }

    /// A lease was granted or renewed, or is gone. Some renewals come just in time, or too late.
    fn hold(&mut self, now: Nanos, lease: &LeaseInfo) {
        if lease.ttl_ms == 0 || self.random.chance(1, 3) {
            self.held.remove(&lease.id);
        } else {
            self.held.insert(lease.id, now.plus(millis(self.random.below(lease.ttl_ms))));
        }
    }
}

impl Clients for Holders {
    fn next_at(&self) -> Nanos {
        let times = self.holders.iter().map(|holder| holder.caller.next_at(self.stopped));
        times.min().unwrap_or(Nanos::MAX)
    }

    fn act(&mut self, port: &mut ClientPort) {
        let mut history = self.history.borrow_mut();
        for holder in &mut self.holders {
            if holder.caller.is_free(port) && !self.stopped {
                let call = holder.choose(port.now(), &history.model.leases.recent());
                call.send(&mut holder.caller, port, &mut history);
            }
        }
    }

    fn reply(&mut self, origin: Origin, response: &Response, port: &mut ClientPort) {
        let now = port.now();
        for holder in &mut self.holders {
            let Some(sent) = holder.caller.answered(origin, now, THINK_MS) else { continue };
            sent.judge(response, &mut self.history.borrow_mut());
            if let (Call::Grant { .. } | Call::Renew(_), Response::Leases(reply)) =
                (&sent.call, response)
            {
                reply.leases.iter().for_each(|lease| holder.hold(now, lease));
            }
            let failed = matches!(response, Response::Error(error) if error.code.retryable());
            if failed || holder.random.chance(1, 20) {
                holder.caller.leave(port);
            }
        }
    }

    fn closed(&mut self, conn: u64, port: &mut ClientPort) {
        self.holders.iter_mut().for_each(|holder| holder.caller.closed(conn, port));
    }

    fn stop(&mut self) {
        self.stopped = true;
    }
}
