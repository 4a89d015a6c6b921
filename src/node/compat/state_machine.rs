//! [`StateMachine`]: all of the [small traits](machine) as one, with an adapter in each direction.

use crate::EngineMachine;
use crate::replica::machine::{
    self, Compacted, DiskRead, Lookup, MachineError, MachineOutcome, ReadFault, SeqLookup, Slice,
    SliceRange, SnapshotSink, SnapshotSource, Versioned, VersionedSlice,
};
use beachdb_base::batch::BatchRef;
use beachdb_base::change::{Changes, ChangesOf};
use beachdb_base::{InternalOp, LogIndex, Membership, Nanos, SequenceNumber, Term, txn};
use beachdb_engine::checkpoint::{CheckpointWork, Origin, PinnedTables};
use beachdb_engine::{
    AheadKey, Applied, CountSlice, EngineStats, FrozenSize, Pressure, ReadExtent, Scrub,
    StallReason, VersionedValue, WriteRoom,
};
use beachdb_env::{Completion, Job, JobOutput};
use beachdb_raft::message::SnapshotMeta;
use bytes::Bytes;
use std::path::PathBuf;
use std::sync::Arc;

/// A [`StateMachine`] behind the small traits.
#[repr(transparent)]
pub(crate) struct Adapted<S>(pub S);

#[cfg(test)]
impl<S> Adapted<S> {
    pub fn from_mut(machine: &mut S) -> &mut Self {
        // SAFETY: The wrapper is transparent.
        unsafe { &mut *std::ptr::from_mut(machine).cast() }
    }
}

impl<S: StateMachine> machine::Machine for Adapted<S> {}

/// Declares [`StateMachine`] and both adapters from one list of methods.
macro_rules! state_machine {
    ($($small:ident {$(
        fn $name:ident(&$($this:ident)+ $(, $arg:ident: $type:ty)*) $(-> $result:ty)?
        $($default:block)?;
    )*})*) => {
        /// The state to which entries are applied, with its reads and flushes. All calls run on the
        /// event loop and never block. `replica/machine/mod.rs` has the contract of each method.
        pub trait StateMachine {$($(
            declare! {
                $small (fn $name(&$($this)+ $(, $arg: $type)*) $(-> $result)?) $($default)?
            }
        )*)*}

        impl StateMachine for EngineMachine {$($(
            fn $name(&$($this)+ $(, $arg: $type)*) $(-> $result)? {
                machine::$small::$name(receiver!($($this)+) $(, $arg)*)
            }
        )*)*}

        $(impl<S: StateMachine> machine::$small for Adapted<S> {$(
            fn $name(&$($this)+ $(, $arg: $type)*) $(-> $result)? {
                receiver!($($this)+).0.$name($($arg),*)
            }
        )*})*
    };
}

/// A method of the trait, with or without a default.
macro_rules! declare {
    ($small:ident $signature:tt) => { declare! { $small $signature ; } };
    ($small:ident ($($signature:tt)*) $end:tt) => {
        #[doc = concat!("A method of the group `", stringify!($small), "`.")]
        $($signature)* $end
    };
}

state_machine! {
    Progress {
        fn applied(&self) -> (LogIndex, Term);
        fn durable_applied(&self) -> (LogIndex, Term);
        fn releasable(&self) -> LogIndex { self.durable_applied().0 };
        fn last_seq(&self) -> SequenceNumber;
        fn oldest_readable_seq(&self) -> SequenceNumber;
    }

    Capacity {
        fn room(&self) -> WriteRoom;
        fn pressure(&self) -> Pressure;
        fn note_stall(&self, reason: StallReason, ns: u64);
        fn read_only_reason(&self) -> Option<&str>;
        fn range_deletes(&self) -> usize;
        fn shares_range_deletes(&self) -> bool { false };
    }

    Reader {
        fn get(&self, key: &[u8], at: Option<SequenceNumber>)
            -> Result<Lookup<Option<Versioned>>, ReadFault>;
        fn get_seq(&self, key: &[u8]) -> Result<SeqLookup, ReadFault> {
            Ok(match self.get(key, None)? {
                Lookup::Ready(found) => SeqLookup::Ready(found.map(|(seq, _)| seq)),
                Lookup::Disk(read) => SeqLookup::Disk(Box::new(read)),
            })
        };
        fn get_versioned(&self, key: &[u8], at: Option<SequenceNumber>, with_value: bool)
            -> Result<Lookup<Option<VersionedValue>>, ReadFault> {
            self.get_value_start(key, at, if with_value { usize::MAX } else { 0 })
        };
        fn get_value_start(&self, key: &[u8], at: Option<SequenceNumber>, most: usize)
            -> Result<Lookup<Option<VersionedValue>>, ReadFault>;
        fn get_superseded(&self, key: &[u8], at: SequenceNumber)
            -> Result<Lookup<Option<VersionedValue>>, ReadFault> {
            self.get_versioned(key, Some(at), true)
        };
    }

    Scanner {
        fn scan(&self, range: &SliceRange<'_>) -> Result<Lookup<Slice>, ReadFault>;
        fn scan_versioned(&self, range: &SliceRange<'_>)
            -> Result<Lookup<VersionedSlice>, ReadFault>;
        fn count(&self, range: &SliceRange<'_>) -> Result<Lookup<CountSlice>, ReadFault> {
            let count = |slice: Slice| CountSlice { keys: slice.entries.len(), resume: slice.resume };
            Ok(self.scan(range)?.map(count))
        };
        fn changes(&self, of: &ChangesOf<'_>) -> Result<Lookup<Changes>, ReadFault>;
        fn estimate_read(&self, _extent: ReadExtent<'_>, _at: SequenceNumber) -> usize {
            ReadExtent::ENTRY_BYTES
        };
    }

    Prefetcher {
        fn may_read_disk(&self) -> bool { true };
        fn read_ahead(&self, keys: Vec<AheadKey>) -> Option<Job> {
            let on_disk = keys.iter().filter_map(|ahead| match self.get_seq(&ahead.key) {
                Ok(SeqLookup::Disk(read)) => Some(read),
                _ => None,
            });
            let reads: Vec<_> = on_disk.collect();
            let is_needed = !reads.is_empty();
            let job: Job = Box::new(|| {
                reads.into_iter().for_each(|read| drop(read.run()));
                Box::new(())
            });
            is_needed.then_some(job)
        };
        fn keep_read_ahead(&mut self, _found: JobOutput) {};
    }

    Retention {
        fn snapshot(&mut self) -> SequenceNumber;
        fn snapshot_at(&mut self, seq: SequenceNumber) -> bool;
        fn release_snapshot(&mut self, seq: SequenceNumber);
        fn keep_history(&mut self, floor: Option<SequenceNumber>);
        fn sample_history(&self, _budget_bytes: u64) -> Option<DiskRead<SequenceNumber>> {
            None
        };
    }

    Writer {
        fn apply(
            &mut self, index: LogIndex, term: Term, user: Option<BatchRef<'_>>,
            internal: &[InternalOp]
        ) -> Applied;
        fn apply_txn(
            &mut self, index: LogIndex, term: Term, changes: &[(Vec<u8>, txn::Change)],
            internal: &[InternalOp]
        ) -> Applied;
        fn apply_plan(
            &mut self, index: LogIndex, term: Term, plan: &txn::Plan, internal: &[InternalOp]
        ) -> Applied {
            assert!(
                plan.ranges.is_empty(),
                "entry {index} has range deletes for a machine without them"
            );
            self.apply_txn(index, term, &plan.changes, internal)
        };
        fn continue_entry(&mut self, changes: &[(Vec<u8>, txn::Change)], internal: &[InternalOp])
            -> Applied;
        fn skip_seqs(&mut self, last: SequenceNumber);
        fn number_keys_only(&mut self) {};
    }

    Transfer {
        fn file_snapshot(&mut self, membership: (LogIndex, Membership))
            -> Option<Box<dyn SnapshotSource>>;
        fn snapshot_bytes(&self) -> u64 { 0 };
        fn begin_install(&mut self, meta: &Arc<SnapshotMeta>)
            -> Result<Box<dyn SnapshotSink>, String>;
        fn install(&mut self, sink: Box<dyn SnapshotSink>);
    }

    Files {
        fn checkpoint(&mut self, dir: PathBuf, origin: Origin) -> Option<CheckpointWork>;
        fn pin_tables(&self) -> Option<PinnedTables> { None };
        fn compact(&mut self, start: &[u8], end: &[u8]) -> bool;
        fn scrub(&mut self, log: PathBuf) -> Option<Scrub>;
        fn tables(&self) -> Vec<u64> { Vec::new() };
    }

    Background {
        fn freeze(&mut self);
        fn maintain(&mut self, now: Nanos, log_is_large: bool);
        fn job_done(&mut self, done: Completion) -> Result<MachineOutcome, MachineError>;
        fn take_frozen(&mut self) -> Option<FrozenSize>;
        fn take_compacted(&mut self) -> Option<Compacted> { None };
    }

    Tunable {
        fn set_cache_bytes(&mut self, bytes: u64);
        fn set_memtable_bytes(&mut self, _bytes: usize) {};
        fn set_max_open_tables(&mut self, _most: usize) {};
        fn write_dense_tables(&mut self, _is_dense: bool) {};
        fn set_short_of_space(&mut self, _is_short: bool) {};
    }

    Inspect {
        fn internal_rows(&self) -> Result<Vec<(Vec<u8>, Bytes)>, ReadFault>;
        fn memory_bytes(&self) -> u64;
        fn stats(&self) -> serde_json::Value;
        fn engine_stats(&self) -> Option<EngineStats> { None };
    }
}
