//! The parts of [`StateMachine`], one small trait for each kind of caller.
//!
//! A caller's bound names what it may do: a read cannot apply an entry, and a write cannot start a
//! checkpoint. Every [`StateMachine`] has all of these traits, and documents their methods.

use crate::replica::state_machine::{
    DiskRead, Lookup, ReadFault, SeqLookup, Slice, SliceRange, SnapshotSink, SnapshotSource,
    StateMachine, Versioned, VersionedSlice,
};
use beachdb_base::batch::BatchRef;
use beachdb_base::change::{Changes, ChangesOf};
use beachdb_base::txn::{Change, Plan};
use beachdb_base::{InternalOp, LogIndex, Membership, Nanos, SequenceNumber, Term};
use beachdb_engine::checkpoint::{CheckpointWork, Origin, PinnedTables};
use beachdb_engine::{
    AheadKey, Applied, CountSlice, Pressure, ReadExtent, Scrub, StallReason, VersionedValue,
    WriteRoom,
};
use beachdb_env::{Job, JobOutput};
use beachdb_raft::message::SnapshotMeta;
use std::path::PathBuf;
use std::sync::Arc;

/// Declares traits, and implements each method by the one of [`StateMachine`] with the same name.
macro_rules! derived {
    ($($(#[$doc:meta])* trait $name:ident $(: $base:ident)? {
        $(fn $method:ident(&$($this:ident)+ $(, $arg:ident: $type:ty)*) $(-> $result:ty)?;)*
    })*) => {$(
        $(#[$doc])*
        pub(crate) trait $name $(: $base)? {
            $(fn $method(&$($this)+ $(, $arg: $type)*) $(-> $result)?;)*
        }

        impl<S: StateMachine> $name for S {
            $(#[inline]
            fn $method(&$($this)+ $(, $arg: $type)*) $(-> $result)? {
                StateMachine::$method(receiver!($($this)+) $(, $arg)*)
            })*
        }
    )*};
}

/// The `self` of `self` or `mut self`.
macro_rules! receiver {
    ($this:ident) => {
        $this
    };
    (mut $this:ident) => {
        $this
    };
}

derived! {
    /// How far the machine is, and whether it has room for more.
    trait MachineState {
        fn applied(&self) -> (LogIndex, Term);
        fn durable_applied(&self) -> (LogIndex, Term);
        fn releasable(&self) -> LogIndex;
        fn last_seq(&self) -> SequenceNumber;
        fn oldest_readable_seq(&self) -> SequenceNumber;
        fn range_deletes(&self) -> usize;
        fn shares_range_deletes(&self) -> bool;
        fn room(&self) -> WriteRoom;
        fn pressure(&self) -> Pressure;
        fn note_stall(&self, reason: StallReason, ns: u64);
        fn read_only_reason(&self) -> Option<&str>;
    }

    /// Reads of keys, ranges, and changes, at states that the reader may pin.
    trait Reader: MachineState {
        fn get(&self, key: &[u8], at: Option<SequenceNumber>)
            -> Result<Lookup<Option<Versioned>>, ReadFault>;
        fn get_versioned(&self, key: &[u8], at: Option<SequenceNumber>, with_value: bool)
            -> Result<Lookup<Option<VersionedValue>>, ReadFault>;
        fn get_value_start(&self, key: &[u8], at: Option<SequenceNumber>, most: usize)
            -> Result<Lookup<Option<VersionedValue>>, ReadFault>;
        fn get_superseded(&self, key: &[u8], at: SequenceNumber)
            -> Result<Lookup<Option<VersionedValue>>, ReadFault>;
        fn estimate_read(&self, extent: ReadExtent<'_>, at: SequenceNumber) -> usize;
        fn scan(&self, range: &SliceRange<'_>) -> Result<Lookup<Slice>, ReadFault>;
        fn count(&self, range: &SliceRange<'_>) -> Result<Lookup<CountSlice>, ReadFault>;
        fn scan_versioned(&self, range: &SliceRange<'_>)
            -> Result<Lookup<VersionedSlice>, ReadFault>;
        fn changes(&self, of: &ChangesOf<'_>) -> Result<Lookup<Changes>, ReadFault>;
        fn snapshot(&mut self) -> SequenceNumber;
        fn snapshot_at(&mut self, seq: SequenceNumber) -> bool;
        fn release_snapshot(&mut self, seq: SequenceNumber);
    }

    /// Lookups of the keys that entries need, before they are applied.
    trait Prefetcher: Reader {
        fn get_seq(&self, key: &[u8]) -> Result<SeqLookup, ReadFault>;
        fn may_read_disk(&self) -> bool;
        fn read_ahead(&self, keys: Vec<AheadKey>) -> Option<Job>;
        fn keep_read_ahead(&mut self, found: JobOutput);
    }

    /// The changes of committed entries.
    trait Writer: MachineState {
        fn apply(
            &mut self, index: LogIndex, term: Term, user: Option<BatchRef<'_>>, rows: &[InternalOp]
        ) -> Applied;
        fn apply_txn(
            &mut self, index: LogIndex, term: Term, keys: &[(Vec<u8>, Change)], rows: &[InternalOp]
        ) -> Applied;
        fn apply_plan(&mut self, index: LogIndex, term: Term, plan: &Plan, rows: &[InternalOp])
            -> Applied;
        fn continue_entry(&mut self, keys: &[(Vec<u8>, Change)], rows: &[InternalOp]) -> Applied;
        fn freeze(&mut self);
        fn skip_seqs(&mut self, last: SequenceNumber);
        fn number_keys_only(&mut self);
        fn keep_history(&mut self, floor: Option<SequenceNumber>);
        fn sample_history(&self, budget_bytes: u64) -> Option<DiskRead<SequenceNumber>>;
    }

    /// Snapshots for other replicas, and from them.
    trait Transferable: MachineState {
        fn file_snapshot(&mut self, membership: (LogIndex, Membership))
            -> Option<Box<dyn SnapshotSource>>;
        fn snapshot_bytes(&self) -> u64;
        fn begin_install(&mut self, meta: &Arc<SnapshotMeta>)
            -> Result<Box<dyn SnapshotSink>, String>;
        fn install(&mut self, sink: Box<dyn SnapshotSink>);
    }

    /// Work on the machine's files.
    trait Files: Writer {
        fn maintain(&mut self, now: Nanos, log_is_large: bool);
        fn compact(&mut self, start: &[u8], end: &[u8]) -> bool;
        fn checkpoint(&mut self, dir: PathBuf, origin: Origin) -> Option<CheckpointWork>;
        fn scrub(&mut self, log: PathBuf) -> Option<Scrub>;
        fn pin_tables(&self) -> Option<PinnedTables>;
        fn tables(&self) -> Vec<u64>;
        fn set_short_of_space(&mut self, is_short: bool);
        fn set_max_open_tables(&mut self, most: usize);
    }
}
