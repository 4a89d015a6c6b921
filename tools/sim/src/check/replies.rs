//! What the replies to simulated clients say, and whether it can be true.

use super::changes::ChangeLog;
use super::history::{Floor, History};
use super::model::WriteId;
use super::txn_source::{KeyValue, events, snapshots};
use super::users::{What, key, number_of};
use crate::hooks::{Verdict, Violation};
use beach_register::Action;
use beachdb_base::SequenceNumber;
use beachdb_base::txn::{Txn, TxnResult};
use beachdb_proto::{ErrorCode, ErrorReply, MultiGetReply, Response, ScanReply};
use bytes::Bytes;
use std::ops::Range;

/// What some operations are never told. The operation began after `floor` was acknowledged.
pub fn check_refusal(
    what: &What,
    floor: Floor,
    error: &ErrorReply,
    changes: &ChangeLog,
) -> Verdict {
    if error.code == ErrorCode::SnapshotTooOld
        && let What::ReadTxn(txn) = what
    {
        let oldest = snapshots(txn).into_iter().min().unwrap_or(SequenceNumber::MAX);
        return changes.check_too_old(oldest, &error.message);
    }
    if error.code == ErrorCode::SnapshotTooOld
        && let What::Get { at: Some(at), .. }
        | What::StaleGet { at: Some(at), .. }
        | What::Scan { next: Some((at, _)), .. } = what
    {
        return changes.check_too_old(*at, &error.message);
    }
    let fits = match (error.code, what) {
        // Somebody has reached that place: this node will, too, or another one has.
        (ErrorCode::BadRequest, What::StaleGet { .. }) => false,
        (ErrorCode::SnapshotTooNew, What::ReadTxn(txn)) => {
            snapshots(txn).iter().any(|snapshot| *snapshot > floor.seq)
        }
        (code, What::InvalidTxn(_)) => code == ErrorCode::BadRequest || code.retryable(),
        (ErrorCode::NoSpace, What::Write { txn: Some(txn), .. }) => txn.has_puts(),
        // Reads and deletes go on without space, and so does what may have to come before a delete.
        (ErrorCode::NoSpace, What::Write { changes, .. }) => {
            changes.iter().any(|(_, value)| value.is_some())
        }
        (ErrorCode::NoSpace, _) => false,
        _ => true,
    };
    if fits {
        return Ok(());
    }
    Err(Violation::new("refused-for-a-reason", format!("{:?}: {}", error.code, error.message)))
}

/// Whether the error says that apply has refused a transaction. `SNAPSHOT_TOO_OLD` may also mean
/// that its result can no longer be read.
#[must_use]
pub const fn is_refusal_of_apply(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::LeaseNotFound | ErrorCode::KeyNotFound | ErrorCode::SnapshotTooNew)
}

/// The state that the reply to a get describes, and the version of the key in it. `None`: it is
/// another kind of reply.
#[must_use]
pub fn value_in(response: &Response) -> Option<(SequenceNumber, Option<(SequenceNumber, &Bytes)>)> {
    match response {
        Response::Value { seq, applied, value } => Some((*applied, Some((*seq, value)))),
        Response::NotFound { applied } => Some((*applied, None)),
        _ => None,
    }
}

/// A key was read.
pub fn read(
    history: &mut History,
    key: &[u8],
    (call, floor): (u64, Floor),
    applied: SequenceNumber,
    value: Option<&Bytes>,
) {
    history.read_at(floor, applied);
    let ret = history.moment();
    let found = value.map(|v| number_of(v).unwrap_or(u64::MAX));
    history.record(key, call, Some(ret), Action::Read(found));
}

/// Several keys, all at one place of the total order.
pub fn multi_got(
    history: &mut History,
    keys: &[Bytes],
    (call, floor): (u64, Floor),
    reply: &MultiGetReply,
) {
    history.marks.add(super::marks::MULTI_GET, 1);
    if reply.values.len() != keys.len() {
        let what = format!("a read of {} keys returned {} values", keys.len(), reply.values.len());
        return history.judge(Err(Violation::new("answers-fit-their-questions", what)));
    }
    history.read_at(floor, reply.at);
    let ret = history.moment();
    for (key, found) in keys.iter().zip(&reply.values) {
        let found = found.as_ref().map(|(seq, value)| (*seq, value));
        let verdict = history.model.check_get(key, reply.at, found);
        history.judge(verdict);
        let found = found.map(|(_, value)| number_of(value).unwrap_or(u64::MAX));
        history.record(key, call, Some(ret), Action::Read(found));
    }
}

/// A page; whether there is more.
pub fn scanned(
    history: &mut History,
    keys: &Range<u64>,
    next: &mut Option<(SequenceNumber, Vec<u8>)>,
    (call, floor): (u64, Floor),
    page: &ScanReply,
) -> bool {
    let (first, last) = (key(keys.start), key(keys.end));
    let start = next.as_ref().map_or(first.to_vec(), |(_, resume)| resume.clone());
    let end = page.resume.clone().unwrap_or_else(|| last.to_vec());
    let verdict = history.model.check_scan(&start, Some(&end), page.snapshot, &page.entries);
    history.judge(verdict);
    match next {
        Some((snapshot, _)) => {
            if *snapshot != page.snapshot {
                let what =
                    format!("a scan of snapshot {snapshot} returned snapshot {}", page.snapshot);
                history.judge(Err(Violation::new("answers-fit-their-questions", what)));
            }
            if page.applied > page.snapshot {
                history.marks.add(super::marks::OLD_SNAPSHOT_PAGE, 1);
            }
        }
        None => {
            history.read_at(floor, page.snapshot);
            let ret = history.moment();
            for key in keys.clone().map(key).filter(|k: &Bytes| k[..] < end[..]) {
                let entry = page.entries.iter().find(|e| e.key == key);
                let found = entry.map(|e| number_of(&e.value).unwrap_or(u64::MAX));
                history.record(&key, call, Some(ret), Action::Read(found));
            }
        }
    }
    *next = page.resume.clone().map(|resume| (page.snapshot, resume));
    next.is_some()
}

/// Operation `id`, a transaction with changes, was applied.
pub fn wrote_txn(
    history: &mut History,
    id: u64,
    (write, floor): (WriteId, Floor),
    txn: &Txn,
    result: &TxnResult,
    call: u64,
) {
    history.executed(Some(write), floor, txn, result);
    let (mut wrote, mut read) = (Vec::new(), Vec::new());
    events(txn, result, &mut wrote, &mut read);
    history.end_txn(id, wrote.into_iter().map(|(key, value)| (key.to_vec(), value)).collect());
    record_reads(history, call, read);
}

/// A transaction without changes was answered.
pub fn read_txn(history: &mut History, (call, floor): (u64, Floor), txn: &Txn, result: &TxnResult) {
    history.executed(None, floor, txn, result);
    let (mut wrote, mut read) = (Vec::new(), Vec::new());
    events(txn, result, &mut wrote, &mut read);
    record_reads(history, call, read);
}

fn record_reads(history: &mut History, call: u64, read: Vec<KeyValue>) {
    let ret = history.moment();
    for (key, found) in read {
        history.record(&key, call, Some(ret), Action::Read(found));
    }
}
