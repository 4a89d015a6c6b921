//! Transactions in the load. What they returned is added to the history, and must not contradict
//! the transaction itself.

use super::{Load, Notes, Seen, Writer, number, receipt};
use beach_register::{Action, Operation};
use beachdb_base::SequenceNumber;
use beachdb_base::txn::{
    Compare, CompareIs, CompareTarget, Entry, OpResult, Txn, TxnOp, TxnResult,
};
use beachdb_client::Effect;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// Sets both keys and the receipt if the first key still has what was seen; else reads both keys.
///
/// The same compare follows in a nested transaction. It must hold again, because it does not see
/// the new value.
fn set_both([first, second]: [&[u8]; 2], seen: Seen, written: u64) -> Txn {
    let modified = seen.value.map_or(SequenceNumber::ZERO, |(_, seq)| seq);
    let target = CompareTarget::Modified(modified);
    let unchanged = Compare { start: first.to_vec(), end: None, target, is: CompareIs::Equal };
    let put = |key: &[u8]| TxnOp::Put {
        key: key.to_vec(),
        value: written.to_string().into(),
        lease: Default::default(),
    };
    let read = |key: &[u8]| TxnOp::Read {
        start: key.to_vec(),
        end: None,
        limit: 0,
        keys_only: false,
        count: false,
        snapshot: Default::default(),
    };
    let nested = Txn {
        compares: vec![unchanged.clone()],
        then_ops: vec![read(first)],
        else_ops: Vec::new(),
    };
    let then_ops = vec![put(first), put(second), put(&receipt(written)), TxnOp::Txn(nested)];
    Txn { compares: vec![unchanged], then_ops, else_ops: vec![read(first), read(second)] }
}

impl Load {
    /// Sets two keys if the first one still has what was seen.
    pub(super) fn set_both(&self, writer: &mut Writer<'_>, keys: [&[u8]; 2], seen: Seen) {
        let write = self.number.fetch_add(1, Ordering::Relaxed) + 1;
        let txn = set_both(keys, seen, write);
        let floor = self.floor.load(Ordering::SeqCst);
        let (call, begin) = (self.tick(), Instant::now());
        let outcome = match writer {
            Writer::Plain(client) => client.commit(&txn),
            Writer::Session(session) => session.commit(&txn),
        };
        self.took(begin);
        let ret = Some(self.tick());
        let mut notes = self.notes();
        let swap = Action::Swap { found: seen.value.map(|(found, _)| found), written: Some(write) };
        let actions = match outcome {
            Ok(result) => {
                notes.check_txn(&result, seen, write, floor);
                self.floor.fetch_max(result.seq.0, Ordering::SeqCst);
                if result.succeeded {
                    notes.acknowledged.insert(write);
                    self.writes.fetch_add(1, Ordering::Relaxed);
                    [swap, Action::Write(Some(write))]
                } else {
                    notes.failed.insert(write);
                    [0, 1].map(|n| {
                        Action::Read(entry(&result.ops[n]).map(|entry| number(&entry.value)))
                    })
                }
            }
            Err(e) => {
                if matches!(writer, Writer::Session(_)) {
                    notes.unhidden.push(format!("transaction {write} in a session: {e}"));
                }
                if e.effect() == Effect::NotApplied {
                    notes.refused.insert(write);
                    return;
                }
                let first = notes.history.len();
                notes.unknown.insert(write, first..first + 2);
                let unknown = [swap, Action::Write(Some(write))];
                let unknown = unknown.map(|action| Operation { call, ret: None, action });
                notes.history.extend(keys.map(<[u8]>::to_vec).into_iter().zip(unknown));
                return;
            }
        };
        let done = actions.map(|action| Operation { call, ret, action });
        notes.history.extend(keys.map(<[u8]>::to_vec).into_iter().zip(done));
    }
}

impl Notes {
    /// The result fits the transaction and real time.
    fn check_txn(&mut self, result: &TxnResult, seen: Seen, write: u64, floor: u64) {
        let before = seen.value.map(|(_, seq)| seq);
        let is_right = if result.succeeded {
            self.placed(result.seq, write);
            let nested = match &result.ops[3] {
                OpResult::Txn(nested) if nested.succeeded => entry(&nested.ops[0]),
                _ => None,
            };
            let is_own =
                |entry: &Entry| number(&entry.value) == write && entry.modified == result.seq;
            result.seq.0 > floor && nested.is_some_and(is_own)
        } else {
            let found = [0, 1].map(|n| entry(&result.ops[n]));
            for entry in found.into_iter().flatten() {
                self.placed(entry.modified, number(&entry.value));
            }
            result.seq.0 >= floor && found[0].map(|entry| entry.modified) != before
        };
        if !is_right {
            let what = format!("transaction {write} expected {before:?} after {floor}: {result:?}");
            self.contradictions.push(what);
        }
    }
}

/// What a read of one key found.
fn entry(read: &OpResult) -> Option<&Entry> {
    match read {
        OpResult::Read { entries, .. } => entries.first(),
        _ => None,
    }
}
