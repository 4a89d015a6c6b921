//! [`KvCall`]: a random Range, Put, DeleteRange, or Txn. [`History`] judges it like a transaction
//! of BeachDB's own protocol.
//!
//! The revision in the header counts as the sequence number of the transaction. It must therefore
//! name the call's own entry.

use super::txns::{request_of, result_of};
use super::{check_passing, decode, encode, revision};
use crate::check::history::{Fate, Floor, History};
use crate::check::marks;
use crate::check::model::WriteId;
use crate::check::replies::{check_refusal, is_refusal_of_apply, read_txn, wrote_txn};
use crate::check::txn_source::{MAX_OPS, TxnSource, possible_changes, snapshots};
use crate::check::users::What;
use crate::hooks::{Verdict, Violation};
use crate::wire::{CallId, GrpcConnection};
use beachdb_base::LeaseId;
use beachdb_base::batch::WriteBatch;
use beachdb_base::txn::{Txn, TxnResult};
use beachdb_env::sim::SimRandom;
use beachdb_etcd::messages::{
    DeleteRangeResponse, PutResponse, RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use beachdb_etcd::{Code, Status};
use beachdb_proto::{Effect, ErrorCode, ErrorReply};
use std::collections::BTreeMap;

/// The errors that depend on the data, with their codes in BeachDB's protocol.
const REFUSALS: [(Status, ErrorCode); 4] = [
    (Status::LEASE_NOT_FOUND, ErrorCode::LeaseNotFound),
    (Status::KEY_NOT_FOUND, ErrorCode::KeyNotFound),
    (Status::FUTURE_REVISION, ErrorCode::SnapshotTooNew),
    (Status::COMPACTED, ErrorCode::SnapshotTooOld),
];

/// A call of etcd's KV service.
pub struct KvCall {
    /// Its number in the history.
    operation: u64,
    request: TxnRequest,
    /// What the request means.
    txn: Txn,
    /// The name of its entry, if it can change something.
    write: Option<WriteId>,
    /// When it began, and what was acknowledged before.
    began: (u64, Floor),
}

impl KvCall {
    /// A call that begins now. Half of the calls have one operation.
    pub fn draw(operation: u64, random: &mut SimRandom, history: &mut History) -> Self {
        let (txn, mut request) = loop {
            let mut txn = TxnSource::new(random, &BTreeMap::new(), history, operation << 8).draw();
            if random.chance(1, 2) {
                txn.then_ops.truncate(1);
                txn = Txn { then_ops: txn.then_ops, ..Txn::default() };
            }
            let request = request_of(&mut txn, random);
            if txn.check_user(MAX_OPS).is_ok() {
                break (txn, request);
            }
        };
        if let ([RequestOp { request_range: Some(range), .. }], []) =
            (&mut request.success[..], &request.failure[..])
        {
            range.serializable = snapshots(&txn).is_empty() && random.chance(1, 3);
        }
        let began = (history.moment(), history.floor());
        let write = txn
            .has_changes()
            .then(|| WriteId::of_built(&WriteBatch::txn(&txn).expect("within the limits")));
        if let Some(write) = write {
            let changes = possible_changes(&txn).into_iter();
            history.begin(
                operation,
                began.0,
                changes.map(|(key, value)| (key.to_vec(), value)).collect(),
            );
            history.sent(write);
        }
        Self { operation, request, txn, write, began }
    }

    /// The only operation, if the request needs no transaction.
    fn single(&self) -> Option<&RequestOp> {
        let TxnRequest { compare, success, failure } = &self.request;
        success.first().filter(|_| success.len() == 1 && compare.is_empty() && failure.is_empty())
    }

    pub fn send(&self, timeout_ms: u64, connection: &mut GrpcConnection) -> CallId {
        let (method, request) = match self.single() {
            Some(RequestOp { request_range: Some(range), .. }) => ("KV/Range", encode(range)),
            Some(RequestOp { request_put: Some(put), .. }) => ("KV/Put", encode(put)),
            Some(RequestOp { request_delete_range: Some(delete), .. }) => {
                ("KV/DeleteRange", encode(delete))
            }
            _ => ("KV/Txn", encode(&self.request)),
        };
        connection.call(method, Some(("grpc-timeout", &format!("{timeout_ms}m"))), &request)
    }

    pub fn answered(&self, bytes: &[u8], history: &mut History) -> Verdict {
        let mut op = ResponseOp::default();
        let one = |header, op| TxnResponse { header, succeeded: true, responses: vec![op] };
        let response = match self.single() {
            Some(RequestOp { request_range: Some(_), .. }) => {
                one(op.response_range.insert(decode::<RangeResponse>(bytes)?).header.take(), op)
            }
            Some(RequestOp { request_put: Some(_), .. }) => {
                one(op.response_put.insert(decode::<PutResponse>(bytes)?).header.take(), op)
            }
            Some(RequestOp { request_delete_range: Some(_), .. }) => {
                let delete = decode::<DeleteRangeResponse>(bytes)?;
                one(op.response_delete_range.insert(delete).header.take(), op)
            }
            _ => decode(bytes)?,
        };
        let result = result_of(&self.request, &response, revision(response.header.as_ref())?)?;
        check_dense(&result, history)?;
        let first = self.request.success.first().and_then(|op| op.request_range.as_ref());
        let (call, floor) = self.began;
        let txn = &history.model.changes.rounded_up(&self.txn);
        match self.write {
            Some(write) => wrote_txn(history, self.operation, (write, floor), txn, &result, call),
            // It may show any earlier state.
            None if first.is_some_and(|range| range.serializable) => {
                history.model.check_txn(None, txn, &result)?;
            }
            None => read_txn(history, self.began, txn, &result),
        }
        history
            .marks
            .add(if result.has_changes() { marks::ETCD_WRITTEN } else { marks::ETCD_READ }, 1);
        Ok(())
    }

    /// The lease of a Put whose entry was refused for a missing key. If this lease is missing too,
    /// the call reports the lease, as etcd does.
    fn lease_of_put_without_key(&self, history: &History) -> Option<LeaseId> {
        let put = self.single()?.request_put.as_ref()?;
        let after = self.began.1.index;
        history.model.check_txn_refused(self.write?, after, ErrorCode::KeyNotFound).ok()?;
        (put.lease != 0).then_some(LeaseId(put.lease as u64))
    }

    /// Only some errors leave the outcome of a write unknown. After all others, it must never be
    /// applied.
    pub fn failed(&self, status: &Status, history: &mut History) -> Verdict {
        let code = REFUSALS.iter().find(|(refusal, _)| refusal == status).map(|(_, code)| *code);
        let floor = self.began.1;
        let Some(write) = self.write else {
            let Some(code) = code else { return check_passing(status) };
            let error = ErrorReply::new(code, Effect::None, status.message.to_string());
            return check_refusal(
                &What::ReadTxn(self.txn.clone()),
                floor,
                &error,
                &history.model.changes,
            );
        };
        match code {
            Some(ErrorCode::LeaseNotFound)
                if let Some(lease) = self.lease_of_put_without_key(history) =>
            {
                history.txn_refused(write, floor, ErrorCode::KeyNotFound);
                history.model.leases.check_not_found(lease, floor)?;
            }
            Some(code) if is_refusal_of_apply(code) => history.txn_refused(write, floor, code),
            Some(_) => history.refused(write),
            // It was applied, but its result cannot be read.
            None if status.code == Code::Internal && self.txn.reads() > 0 => return Ok(()),
            None if status.code == Code::Unavailable && *status != Status::NO_LEADER => {
                return Ok(());
            }
            None => {
                check_passing(status)?;
                history.refused(write);
            }
        }
        history.end(self.operation, Fate::Never);
        Ok(())
    }
}

/// Only a change of keys adds a revision, and it adds one. The revision of a response must
/// therefore belong to a change. After a write, the previous revision must also belong to one.
fn check_dense(result: &TxnResult, history: &History) -> Verdict {
    let before = result.has_changes().then(|| result.seq.prev());
    for seq in before.into_iter().chain([result.seq]) {
        let has_change = history.model.changes.has_write(seq);
        let is_dense = history.model.dense_after.is_some_and(|last| seq > last);
        if is_dense && !has_change && history.model.known(seq, "a call")? {
            let what =
                format!("a call returned revision {}, but no key changed at {seq}", result.seq);
            return Err(Violation::new("revisions-are-dense", what));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::batch::BatchRef;
    use beachdb_base::txn::TxnOp;
    use beachdb_base::{LogIndex, NodeId, ReplicaId, SequenceNumber, Term};
    use beachdb_node::EntryOutcome;

    /// Judges the reply "lease not found" to a Put whose entry was refused for its missing key.
    fn judge_put_without_key(lease: LeaseId) -> Verdict {
        let update = TxnOp::Update { key: b"k".into(), value: None, lease: Some(lease) };
        let mut txn = Txn { then_ops: vec![update], ..Txn::default() };
        let request = request_of(&mut txn, &mut SimRandom::new(1));
        let payload: bytes::Bytes = WriteBatch::txn(&txn).unwrap().into_bytes().into();
        let write = WriteId::of(BatchRef::of_valid(&payload));

        let mut history = History::default();
        let began = (history.moment(), history.floor());
        history.sent(write);
        let replica = ReplicaId { node: NodeId(1), incarnation: 1 };
        let outcome = EntryOutcome::Refused(ErrorCode::KeyNotFound);
        history.model.apply(replica, Term(1), (LogIndex(1), Term(1)), &payload, outcome).unwrap();

        let call = KvCall { operation: 1, request, txn, write: Some(write), began };
        call.failed(&Status::LEASE_NOT_FOUND, &mut history)?;
        history.verdict()
    }

    #[test]
    fn put_reports_a_missing_lease_before_a_missing_key() {
        assert_eq!(judge_put_without_key(LeaseId(7)), Ok(()));
        let without_lease = judge_put_without_key(LeaseId::ZERO);
        assert_eq!(without_lease.unwrap_err().rule, "acknowledged-is-applied");
    }

    /// A first leader that has not met every member writes no creation.
    #[test]
    fn revisions_are_dense_only_after_a_creation() {
        let (mut history, replica) = (History::default(), ReplicaId::default());
        let read = TxnResult { seq: SequenceNumber(2), succeeded: true, ops: Vec::new() };
        history.model.stands_at(replica, LogIndex(2), read.seq).unwrap();
        assert_eq!(check_dense(&read, &history), Ok(()));

        let (creation, seq) = (WriteBatch::creation().into_bytes().into(), SequenceNumber(1));
        let outcome = EntryOutcome::Written { first_seq: seq, last_seq: seq };
        history.model.apply(replica, Term(1), (LogIndex(1), Term(1)), &creation, outcome).unwrap();
        assert_eq!(check_dense(&read, &history).unwrap_err().rule, "revisions-are-dense");
    }
}
