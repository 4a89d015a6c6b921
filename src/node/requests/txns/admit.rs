//! Admits a transaction as a read if it has no changes, and otherwise as a write.

use crate::requests::admission::Claim;
use crate::requests::context::Context;
use crate::requests::reads::{ReadWork, Reads};
use crate::requests::writes::{Writes, invalid};
use crate::requests::{Ticket, leases};
use beachdb_base::batch::{BatchError, BatchRef, WriteBatch};
use beachdb_base::limits::{MAX_BATCH_OPS, MAX_TXN_READS};
use beachdb_proto::{Effect, ErrorCode, Refusal, TxnCommand};
use beachdb_store::txn::decoded::DecodedTxn;

pub(crate) fn admit(
    cx: &mut Context,
    reads: &mut Reads,
    writes: &mut Writes,
    ticket: &Ticket,
    command: TxnCommand<'_>,
    is_stale: bool,
) -> Result<(), Refusal> {
    let TxnCommand { txn, is_large, history, batch, is_paged, .. } = command;
    let max_ops = cx.replica.config().max_txn_ops;
    match batch {
        Some(batch) if batch.lease_user().is_some() => {
            let found = batch.as_bytes()[1].into();
            return Err(invalid(BatchError::Header { field: "flags", found, expected: 0 }));
        }
        Some(batch) if !batch.is_txn() => return Err(invalid(BatchError::Empty)),
        Some(_) => txn.check(is_large, max_ops).map_err(invalid)?,
        None => debug_assert_eq!(txn.check(is_large, MAX_BATCH_OPS), Ok(())),
    }
    let read_ops = txn.outline.reads();
    if read_ops > MAX_TXN_READS && !is_large {
        return Err(invalid(BatchError::TooManyTxnReads { found: read_ops }));
    }

    if !txn.outline.has_changes() {
        let work =
            ReadWork::Txn(DecodedTxn::new(txn.outline, is_large, history, Vec::new(), is_paged));
        return reads.admit(cx, ticket, work, is_stale);
    }
    if is_stale {
        let message = "a transaction with changes cannot have the flag STALE";
        return Err(Refusal::new(ErrorCode::BadRequest, Effect::NotApplied, message));
    }

    // The log entry has no reads. If the client's batch has none either, it is the entry.
    let lease_user = leases::user_to_check(cx, ticket, &txn.outline);
    let mut encoded;
    let (entry, txn) = match batch {
        Some(batch) if read_ops == 0 && lease_user.is_none() => {
            (batch, DecodedTxn::within(&batch, txn))
        }
        _ => {
            let mut places = Vec::new();
            encoded = WriteBatch::txn_entry(&txn, is_large, &mut places).map_err(invalid)?;
            if let Some(batch) = batch.filter(|batch| batch.client_id() != 0) {
                encoded.set_client(batch.client_id(), batch.client_sequence(), batch.acked_below());
            }
            if let Some(user) = lease_user {
                encoded.set_lease_user(user).map_err(invalid)?;
            }
            let decoded = DecodedTxn::new(txn.outline, is_large, history, places, is_paged);
            (BatchRef::of_valid(encoded.as_bytes()), decoded)
        }
    };

    writes.check(cx, ticket, &entry, Some(&txn))?;
    if txn.uses_leases() {
        leases::check_owners(cx, ticket, &txn.leases())?;
    }
    let claim = Claim { bytes: ticket.bytes + txn.bytes, ..Claim::default() };
    cx.admit_with(ticket, claim)?;
    ticket.set_txn(txn);
    writes.add(ticket, entry);
    Ok(())
}
