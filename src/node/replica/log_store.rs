//! [`Log`]: any [`LogStore`], with one type for its errors.

use beachdb_base::{ClusterUid, LogIndex, Membership, Term};
use beachdb_env::Completion;
use beachdb_raft::{Entry, LogOutcome, LogStats, LogStore, LogView, Persist, ReadEntries};

pub(crate) type Log = dyn LogStore<Error = LogError> + Send;

/// The error of the wrapped store.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct LogError(pub Box<dyn std::error::Error + Send + Sync>);

/// Wraps each error of a store in a [`LogError`].
#[repr(transparent)]
pub(crate) struct BoxedErrors<L>(pub L);

/// Implements each method by the same one of the wrapped store.
macro_rules! forward {
    ($(fn $name:ident(&$($this:ident)+ $(, $arg:ident: $type:ty)*) $(-> $result:ty)?;)*) => {$(
        fn $name(&$($this)+ $(, $arg: $type)*) $(-> $result)? {
            receiver!($($this)+).0.$name($($arg),*)
        }
    )*};
}

impl<L: LogView> LogView for BoxedErrors<L> {
    forward! {
        fn first_index(&self) -> LogIndex;
        fn last(&self) -> (LogIndex, Term);
        fn term(&self, index: LogIndex) -> Option<Term>;
        fn entries(&self, lo: LogIndex, hi: LogIndex, max_bytes: usize) -> Option<Vec<Entry>>;
    }
}

impl<L: LogStore> LogStore for BoxedErrors<L> {
    type Error = LogError;

    fn job_done(&mut self, done: Completion) -> Result<LogOutcome, LogError> {
        self.0.job_done(done).map_err(|error| LogError(error.into()))
    }

    fn read_job(&self, lo: LogIndex, hi: LogIndex, max_bytes: usize) -> ReadEntries<LogError> {
        let read = self.0.read_job(lo, hi, max_bytes);
        Box::new(move || read().map_err(|error| LogError(error.into())))
    }

    forward! {
        fn submit(&mut self, persist: Persist);
        fn kick(&mut self);
        fn applied_to(&mut self, index: LogIndex);
        fn release_to(&mut self, index: LogIndex);
        fn index_before_bytes(&self, through: LogIndex, bytes: u64) -> LogIndex;
        fn retire_segments(&mut self) -> LogIndex;
        fn reset(&mut self, baseline: (LogIndex, Term), membership: (LogIndex, Membership));
        fn installed(&mut self, at: (LogIndex, Term), membership: (LogIndex, Membership)) -> bool;
        fn set_first_members(&mut self, membership: (LogIndex, Membership));
        fn committed(&self) -> Option<LogIndex>;
        fn set_cluster(&mut self, cluster: ClusterUid);
        fn bootstrap(&mut self, membership: Membership);
        fn use_reserve(&mut self);
        fn allow_spares(&mut self, room: Option<u64>) -> u64;
        fn close(&mut self);
        fn in_flight(&self) -> Option<u64>;
        fn live_bytes(&self) -> u64;
        fn stats(&self) -> LogStats;
        fn segments(&self) -> Vec<u64>;
    }
}
