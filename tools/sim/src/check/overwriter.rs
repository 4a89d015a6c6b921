//! [`Overwriter`]: a client that fills small disks with old values of one
//! key. It writes only when the world asks for it.

use super::caller::Caller;
use super::history::{Floor, History};
use super::model::WriteId;
use crate::hooks::{ClientPort, Clients, Setup};
use beachdb_base::Nanos;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_env::sim::SimRandom;
use beachdb_node::Origin;
use beachdb_proto::{Effect, Opcode, Request, Response};
use std::cell::RefCell;
use std::rc::Rc;

/// All versions of a key stay in one table, which then grows beyond the reserve.
const KEY: &[u8] = b"overwritten";
const VALUE_BYTES: usize = 3_000;
/// The longest pause after a write.
const THINK_MS: u64 = 5;

/// The client, and how much it has yet to write.
pub struct Overwriter {
    history: Rc<RefCell<History>>,
    caller: Caller<(WriteId, Floor)>,
    bytes_left: u64,
}

impl Overwriter {
    /// For one run.
    #[must_use]
    pub fn new(setup: &Setup, history: Rc<RefCell<History>>) -> Self {
        let caller = Caller::new(SimRandom::new(setup.seed ^ 0x0e_52_17_e5), Nanos::ZERO);
        Self { history, caller, bytes_left: 0 }
    }
}

impl Clients for Overwriter {
    fn next_at(&self) -> Nanos {
        self.caller.next_at(!self.is_overwriting())
    }

    fn act(&mut self, port: &mut ClientPort) {
        if !self.caller.is_free(port) || !self.is_overwriting() {
            return;
        }
        // The server compresses its sstables, so only random bytes fill a disk.
        let value: Vec<u8> =
            (0..VALUE_BYTES).map(|_| self.caller.random.below(256) as u8).collect();
        let mut batch = WriteBatch::new();
        batch.put(KEY, &value).expect("within the limits");
        let batch = BatchRef::parse(batch.as_bytes()).expect("built just now");
        let id = WriteId::of(batch);
        let mut history = self.history.borrow_mut();
        history.sent(id);
        let request = Request::Write { opcode: Opcode::Put, batch };
        self.caller.send(port, &request, (id, history.floor()));
    }

    fn reply(&mut self, origin: Origin, response: &Response, port: &mut ClientPort) {
        let Some((id, floor)) = self.caller.answered(origin, port.now(), THINK_MS) else { return };
        let mut history = self.history.borrow_mut();
        match *response {
            Response::Written { index, first_seq, last_seq } => {
                history.written(id, floor, index, first_seq, last_seq);
                self.bytes_left = self.bytes_left.saturating_sub(VALUE_BYTES as u64);
            }
            Response::Error(ref error) if error.effect == Effect::NotApplied => {
                history.refused(id);
                self.caller.leave(port);
            }
            _ => self.caller.leave(port),
        }
    }

    fn closed(&mut self, conn: u64, port: &mut ClientPort) {
        self.caller.closed(conn, port);
    }

    fn overwrite(&mut self, bytes: u64) {
        self.bytes_left = bytes;
    }

    fn is_overwriting(&self) -> bool {
        self.bytes_left > 0
    }

    fn stop(&mut self) {
        self.bytes_left = 0;
    }
}
