//! Writes only those puts of some batches whose keys do not exist.
//!
//! Each put becomes a nested transaction with its own compare. So a key that another client creates
//! at the same time is never replaced, and a batch may be sent again.

use beachdb_base::SequenceNumber;
use beachdb_base::batch::{BatchRef, Op, WriteBatch};
use beachdb_base::region::RegionMap;
use beachdb_base::txn::{Compare, OpResult, Txn, TxnOp, TxnResult};
use beachdb_client::{ClientError, ErrorCode, Expect, Regions};
use std::collections::BTreeSet;

/// A node accepts 128 operations along each path through the nested lists, and 1,024 items in all.
/// A put takes three items. So a transaction has this many groups of this many puts.
const GROUPS: usize = 6;
const GROUP_PUTS: usize = 56;
/// A transaction takes no further put after this many bytes of keys and values.
const TXN_BYTES: usize = 1 << 20;

type Put<'a> = (&'a [u8], &'a [u8]);

/// What the transactions of these batches have done so far.
#[derive(Default)]
pub(super) struct Outcome {
    /// The sequence numbers of the first and the last transaction that have written a key.
    pub seqs: Option<(SequenceNumber, SequenceNumber)>,
    /// The puts whose keys existed.
    pub skipped: u64,
}

/// How many of these batches are written together: those that fit in one transaction, but at least
/// one. A refusal then leaves no doubt about the earlier batches.
pub(super) fn group_len<'a>(batches: impl Iterator<Item = &'a WriteBatch>) -> usize {
    let (mut puts, mut bytes) = (0, 0);
    let fits = |batch: &&WriteBatch| {
        puts += batch.len();
        bytes += batch.as_bytes().len();
        puts <= GROUPS * GROUP_PUTS && bytes <= TXN_BYTES
    };
    batches.take_while(fits).count().max(1)
}

/// After an error, `outcome` shows whether a part of the batches was written.
pub(super) fn write(
    regions: &mut Regions,
    batches: &[&WriteBatch],
    outcome: &mut Outcome,
) -> Result<(), ClientError> {
    let ops = batches.iter().flat_map(|batch| BatchRef::of_valid(batch.as_bytes()).ops());
    let put = |op| match op {
        Op::Put { key, value } => (key, value),
        _ => unreachable!("the rows of a file are puts"),
    };
    let puts: Vec<Put<'_>> = ops.map(put).collect();
    let mut rest = &puts[..];
    while !rest.is_empty() {
        let count = next_count(regions.map(), rest);
        let group = |puts: &[Put<'_>]| TxnOp::Txn(list(puts.iter().copied().map(put_if_absent)));
        let result = match regions.commit(&list(rest[..count].chunks(GROUP_PUTS).map(group))) {
            // The refusal has updated the map of the regions.
            Err(error)
                if error.code() == Some(ErrorCode::CrossRegion)
                    && next_count(regions.map(), rest) < count =>
            {
                continue;
            }
            result => result?,
        };
        let skipped = failed_compares(&result);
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
fn next_count<'a>(map: &RegionMap, puts: &[Put<'a>]) -> usize {
    let owner = |key: &[u8]| map.owner(key).map(|region| region.id);
    let region = owner(puts[0].0);
    let mut seen = BTreeSet::new();
    let mut bytes = 0;
    let fits = |(key, value): &&Put<'a>| {
        let has_space = bytes < TXN_BYTES;
        bytes += key.len() + value.len();
        has_space && owner(key) == region && seen.insert(*key)
    };
    puts.iter().take(GROUPS * GROUP_PUTS).take_while(fits).count()
}

fn list(ops: impl Iterator<Item = TxnOp>) -> Txn {
    Txn { then_ops: ops.collect(), ..Txn::default() }
}

fn failed_compares(result: &TxnResult) -> usize {
    let nested = |op: &OpResult| if let OpResult::Txn(txn) = op { failed_compares(txn) } else { 0 };
    usize::from(!result.succeeded) + result.ops.iter().map(nested).sum::<usize>()
}

fn put_if_absent((key, value): Put<'_>) -> TxnOp {
    TxnOp::Txn(Txn {
        compares: vec![Compare::of(key, Expect::Absent)],
        then_ops: vec![TxnOp::put(key.to_vec(), value.to_vec())],
        else_ops: Vec::new(),
    })
}
