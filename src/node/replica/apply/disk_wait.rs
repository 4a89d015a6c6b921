//! [`DiskWait`]: how the apply step waits for the disk, so that the event loop never does.
//!
//! ```text
//!  applying ── an entry needs the disk ──▶ waiting ── the job is done ──▶ applying, at that entry
//!                                             └─ the job failed ─▶ stuck ── after a second ──┘
//! ```
//!
//! A committed entry cannot be skipped, because the other replicas apply it. Its result cannot be
//! guessed either. So a failed job is repeated until it succeeds. The node stays up meanwhile: it
//! votes, takes entries up to a limit, and serves stale reads. STATUS reports that it is not ready,
//! and why. A leader offers leadership to others ([`leadership`](crate::cluster::leadership)).

use beachdb_base::Nanos;
use beachdb_env::JobId;
use beachdb_raft::Entry;

const RETRY_NS: u64 = 1_000_000_000;

/// What the apply step waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Need {
    /// This job, which reads entries back from the log, or keys.
    Job(JobId),

    /// The directory of the region that a split creates.
    Child,
    /// The time of the next attempt, after a failure.
    Retry(Nanos),
}

/// The wait of the apply step. There is at most one, because entries are applied in order.
#[derive(Debug, Default)]
pub(super) struct DiskWait {
    /// The need, and the entries to continue with. The list is empty if the job reads the entries.
    waiting: Option<(Need, Vec<Entry>)>,
    /// Why the last attempt failed. It stays set during a retry, which may take long.
    fault: Option<String>,
}

impl DiskWait {
    pub const fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    pub fn begin(&mut self, need: Need, entries: Vec<Entry>) {
        debug_assert!(!self.is_waiting(), "nothing is applied during a wait");
        self.waiting = Some((need, entries));
    }

    /// Ends the wait if it is for `need`. A job that a snapshot has overtaken finds none.
    pub fn end(&mut self, need: Need) -> Option<Vec<Entry>> {
        self.waiting.take_if(|(awaited, _)| *awaited == need).map(|(_, entries)| entries)
    }

    /// The job for the first of `entries` has failed.
    pub fn fail(&mut self, now: Nanos, entries: Vec<Entry>, reason: String) {
        self.begin(Need::Retry(now.plus(RETRY_NS)), entries);
        self.fault = Some(reason);
    }

    pub const fn retry_at(&self) -> Option<Nanos> {
        match self.waiting {
            Some((Need::Retry(at), _)) => Some(at),
            _ => None,
        }
    }

    /// Ends the wait if the next attempt is due.
    pub fn retry(&mut self, now: Nanos) -> Option<Vec<Entry>> {
        self.end(Need::Retry(self.retry_at().filter(|at| *at <= now)?))
    }

    /// Why the apply step is stuck, for people.
    pub fn fault(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    /// The failed job has now succeeded, or an entry was applied without it.
    pub fn forget_fault(&mut self) {
        self.fault = None;
    }
}
