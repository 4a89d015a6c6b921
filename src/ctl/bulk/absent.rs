//! Writes only those puts of a batch whose keys do not exist.
//!
//! Each put becomes a nested transaction with its own compare. So a key that another client creates
//! at the same time is never replaced, and a batch may be sent again.

use beachdb_base::SequenceNumber;
use beachdb_base::batch::{BatchRef, Op, WriteBatch};
use beachdb_base::region::RegionMap;
use beachdb_base::txn::{Compare, CompareIs, CompareTarget, OpResult, Txn, TxnOp};
use beachdb_client::{ClientError, ErrorCode, Regions};
use std::collections::BTreeSet;

/// The puts of one transaction. A node accepts 128 operations, including the nested ones.
const MAX_PUTS: usize = 100;

type Put<'a> = (&'a [u8], &'a [u8]);

/// What the transactions of one batch have done so far.
#[derive(Default)]
pub(super) struct Outcome {
    /// The sequence numbers of the first and the last transaction that have written a key.
    pub seqs: Option<(SequenceNumber, SequenceNumber)>,
    /// The puts whose keys existed.
    pub skipped: u64,
}

/// After an error, `outcome` shows whether a part of the batch was written.
pub(super) fn write(
    regions: &mut Regions,
    batch: &WriteBatch,
    outcome: &mut Outcome,
) -> Result<(), ClientError> {
    let batch = BatchRef::parse(batch.as_bytes())?;
    let put = |op| match op {
        Op::Put { key, value } => (key, value),
        _ => unreachable!("the rows of a file are puts"),
    };
    let puts: Vec<Put<'_>> = batch.ops().map(put).collect();
    let mut rest = &puts[..];
    while !rest.is_empty() {
        let count = next_count(regions.map(), rest);
        let then_ops = rest[..count].iter().copied().map(put_if_absent).collect();
        let result = match regions.commit(&Txn { then_ops, ..Txn::default() }) {
            // The refusal has updated the map of the regions.
            Err(error)
                if error.code() == Some(ErrorCode::CrossRegion)
                    && next_count(regions.map(), rest) < count =>
            {
                continue;
            }
            result => result?,
        };
        let is_skipped = |op: &&OpResult| matches!(op, OpResult::Txn(txn) if !txn.succeeded);
        let skipped = result.ops.iter().filter(is_skipped).count();
        if skipped < count {
            let first = outcome.seqs.map_or(result.seq, |(first, _)| first);
            outcome.seqs = Some((first, result.seq));
        }
        outcome.skipped += skipped as u64;
        rest = &rest[count..];
    }
    Ok(())
}

/// How many of the puts fit in one transaction: their keys must differ, and belong to one region.
fn next_count(map: &RegionMap, puts: &[Put<'_>]) -> usize {
    let owner = |key: &[u8]| map.owner(key).map(|region| region.id);
    let region = owner(puts[0].0);
    let mut seen = BTreeSet::new();
    let keys = puts.iter().take(MAX_PUTS).map(|(key, _)| *key);
    keys.take_while(|key| owner(key) == region && seen.insert(*key)).count()
}

fn put_if_absent((key, value): Put<'_>) -> TxnOp {
    let target = CompareTarget::Version(0);
    TxnOp::Txn(Txn {
        compares: vec![Compare { start: key.to_vec(), end: None, target, is: CompareIs::Equal }],
        then_ops: vec![TxnOp::put(key.to_vec(), value.to_vec())],
        else_ops: Vec::new(),
    })
}
