//! `--check`: verifies every reply.
//!
//! ```text
//!   driver ──▶ Checked (frames as they leave and arrive) ──▶ Beachd
//!                └─▶ History: timed requests and replies ─┬─▶ judge ──▶ Verdict, in the report
//!                                                         └─▶ --history FILE
//! ```
//!
//! Every write has a unique value ([`crate::stamp`]). So the value that a read returns identifies
//! the write, and every byte is compared. After the run, each key that it wrote is read once more.
//! So a lost write is found even if no operation of the run read the key. Two judges examine the
//! same history:
//! - *the black box* ([`beach_register`]) uses only requests, replies, and times. It checks that
//!   each key is linearizable.
//! - *the total order* trusts the sequence numbers in the replies and checks everything against
//!   them. Each operation comes after all operations that were answered before it began. Each read
//!   returns the value at its sequence number. A scan returns all keys. A batch is visible as a
//!   whole or not at all.
//!
//! No other client may write these keys during the run. Values from before the run are allowed.
//!
//! Memory is bounded ([`history::HISTORY_BYTES_MAX`]). If the history is full, the run ends early,
//! and the report names this reason.
//!
//! **`--history FILE`** writes one JSON object per line and operation, in the order of the calls,
//! for other checkers:
//!
//! ```text
//! {"op":"put"|"batch"|"get"|"scan",
//!  "call":ns, "return":ns|null,         all different, by one clock; null: no successful reply
//!  "outcome":"ok"|"unknown"|"refused",  refused: it never takes effect
//!  "seq":N|null,                        writes: the sequence number of the last key;
//!                                       reads: that of the state they saw
//!  "entries":[[key, value, seq],…],     the entries written or found, in order;
//!                                       value: the number of the write, from 1;
//!                                         0: a value from before the run; null: no value
//!                                       seq: the sequence number of the write; 0: unknown
//!  "from":key, "to":key|null}           scans: the entries are all keys from `from` (included)
//!                                       to `to` (excluded); null: to the last key
//! ```

mod findings;
pub mod history;
pub mod judge;

use crate::follow::Approach;
use crate::target::{Beachd, Decoded, Protocol};
use crate::workload::{Op, OpKind, Workload};
pub use history::History;
pub use judge::Verdict;

/// [`Beachd`] with a history of all requests and replies.
#[derive(Debug)]
pub struct Checked {
    inner: Beachd,
    history: History,
}

impl Checked {
    /// Records the requests and replies of `inner` in `history`.
    #[must_use]
    pub const fn new(inner: Beachd, history: History) -> Self {
        Self { inner, history }
    }

    /// Returns the history.
    #[must_use]
    pub fn into_history(self) -> History {
        self.history
    }
}

impl Protocol for Checked {
    type Transport = Vec<u8>;
    const IN_ORDER: bool = Beachd::IN_ORDER;

    fn supports(kind: OpKind) -> bool {
        Beachd::supports(kind)
    }

    fn greet(&self, approach: Approach, out: &mut Vec<u8>) {
        self.inner.greet(approach, out);
    }

    fn encode(&mut self, op: &Op, id: u64, workload: &mut Workload, out: &mut Vec<u8>) {
        let at = out.len();
        self.inner.encode(op, id, workload, out);
        self.history.asked(&out[at..]);
    }

    fn encode_write_back(&mut self, op: &Op, id: u64, workload: &mut Workload, out: &mut Vec<u8>) {
        let at = out.len();
        self.inner.encode_write_back(op, id, workload, out);
        self.history.asked(&out[at..]);
    }

    fn repeats(&self, id: u64) -> bool {
        self.inner.repeats(id)
    }

    fn encode_again(&mut self, before: u64, id: u64, out: &mut Vec<u8>) {
        self.inner.encode_again(before, id, out);
        self.history.asked_again(before, id);
    }

    fn forget(&mut self, id: u64) {
        self.inner.forget(id);
    }

    fn decode(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<Decoded, String> {
        let decoded = self.inner.decode(input, out)?;
        if let Decoded::Reply { consumed, .. } = &decoded {
            self.history.answered(&input[..*consumed])?;
        }
        Ok(decoded)
    }

    fn is_full(&self) -> bool {
        self.history.is_full()
    }
}
