//! [`ReadSize`]: how much work a read is. Small reads overtake large ones, even from the same user.
//!
//! An estimate costs about as much as a small read. It is therefore made only for reads that wait.

use super::ReadWork;
use super::scans::ScanPlan;
use beachdb_base::SequenceNumber;
use beachdb_base::limits::SMALL_READ_BYTES;
use beachdb_base::txn::{Txn, TxnOp};
use beachdb_engine::ReadExtent;
use beachdb_store::kv::Machine;

/// A read is large from this estimate on.
const LARGE_BYTES: usize = 512 << 10;

/// The class of a read, by the bytes that it is estimated to read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum ReadSize {
    #[default]
    Small,
    /// It is not small, but returns only single keys or counts, and its reply is not large.
    Lookup,
    Medium,
    Large,
}

impl ReadSize {
    pub const fn of_bytes(bytes: usize) -> Self {
        match bytes {
            ..SMALL_READ_BYTES => Self::Small,
            SMALL_READ_BYTES..LARGE_BYTES => Self::Medium,
            _ => Self::Large,
        }
    }

    pub fn of_key(machine: &Machine, key: &[u8], snapshot: SequenceNumber) -> Self {
        match Estimate::new(machine).add(ReadExtent::Key(key), snapshot).size() {
            Self::Medium => Self::Lookup,
            size => size,
        }
    }

    pub fn of_scan(machine: &Machine, plan: &ScanPlan) -> Self {
        Estimate::new(machine).add(plan.extent(), plan.snapshot()).size()
    }

    pub fn of_txn(machine: &Machine, txn: &Txn) -> Self {
        let work = Estimate::new(machine).add_txn(txn).size();
        if work != Self::Small
            && let Some(reply) = Estimate::new(machine).add_lookups(txn)
            && reply.size() != Self::Large
        {
            return Self::Lookup;
        }
        work
    }

    pub fn of_work(machine: &Machine, work: &ReadWork) -> Self {
        match work {
            ReadWork::Get { key, snapshot } => Self::of_key(machine, key, *snapshot),
            ReadWork::MultiGet { keys, snapshot } => {
                let keys = keys.iter().map(|key| ReadExtent::Key(key));
                keys.fold(Estimate::new(machine), |sum, key| sum.add(key, *snapshot)).size()
            }
            ReadWork::Scan(plan) => Self::of_scan(machine, plan),
            ReadWork::Txn(txn) => Self::of_txn(machine, txn),
            ReadWork::LastSeq => Self::Small,
            // Long listings have a queue of their own.
            ReadWork::Leases(_) => Self::Small,
        }
    }
}

/// The sum over the parts of one read.
struct Estimate<'a> {
    machine: &'a Machine,
    bytes: usize,
}

impl<'a> Estimate<'a> {
    const fn new(machine: &'a Machine) -> Self {
        Self { machine, bytes: 0 }
    }

    const fn size(&self) -> ReadSize {
        ReadSize::of_bytes(self.bytes)
    }

    fn add(self, extent: ReadExtent<'_>, snapshot: SequenceNumber) -> Self {
        let last = self.machine.last_seq();
        let at = if snapshot == SequenceNumber::ZERO { last } else { snapshot.min(last) };
        let more = match self.size() {
            ReadSize::Small => self.machine.estimate_read(extent, at),
            // This bounds the lookups of a read with many parts.
            ReadSize::Lookup | ReadSize::Medium | ReadSize::Large => ReadExtent::ENTRY_BYTES,
        };
        Self { bytes: self.bytes.saturating_add(more), ..self }
    }

    /// Adds the entries that the reads return; `None` if one of them may return several.
    fn add_lookups(self, txn: &Txn) -> Option<Self> {
        txn.then_ops.iter().chain(&txn.else_ops).try_fold(self, |sum, op| match op {
            TxnOp::Read { end: Some(_), limit, .. } if *limit != 1 => None,
            TxnOp::Read { start, end, snapshot, .. } => {
                Some(sum.add(extent(start, end.as_deref(), 1), *snapshot))
            }
            TxnOp::Txn(txn) => sum.add_lookups(txn),
            _ => Some(sum),
        })
    }

    /// Adds the compares and the reads of all branches.
    fn add_txn(mut self, txn: &Txn) -> Self {
        for compare in &txn.compares {
            let keys = extent(&compare.start, compare.end.as_deref(), usize::MAX);
            self = self.add(keys, SequenceNumber::ZERO);
        }
        txn.then_ops.iter().chain(&txn.else_ops).fold(self, |sum, op| match op {
            TxnOp::Read { start, end, limit, count, snapshot, .. } => {
                let limit = if *count || *limit == 0 { usize::MAX } else { *limit as usize };
                sum.add(extent(start, end.as_deref(), limit), *snapshot)
            }
            TxnOp::Txn(txn) => sum.add_txn(txn),
            _ => sum,
        })
    }
}

/// The keys of a compare or a read in a transaction.
fn extent<'a>(start: &'a [u8], end: Option<&'a [u8]>, limit: usize) -> ReadExtent<'a> {
    match end {
        None => ReadExtent::Key(start),
        Some(end) => ReadExtent::Range { start, end: (!end.is_empty()).then_some(end), limit },
    }
}
