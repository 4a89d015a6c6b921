//! [`OwnedJobs`]: each job is submitted with its owner, so that its completion is passed to that owner at once.

use beachdb_env::{Job, JobId, Jobs, Lane};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Who takes the completion of a job. Those of the log and of the state machine have none here:
/// both know their own jobs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum JobOwner {
    /// Reads entries back that are to be applied.
    Replay,
    /// Looks up the keys of conditions.
    Conditions,
    /// Reads what transactions must know.
    Txns,
    /// Measures the free space, and examines the data directory.
    Space,
    /// Reads entries back for a follower.
    Fetch,
    /// Reads a piece of a snapshot for a follower, or checks it.
    SnapshotSender,
    /// Writes a piece of a snapshot from the leader.
    SnapshotReceiver,
    /// Finds what a client wants to read.
    Reads,
    /// Finds what the reply to a transaction needs.
    TxnReplies,
    /// Finds the keys of a lease for a client.
    LeaseListings,
    /// Finds old changes for a watch.
    Watches,
    /// Makes a checkpoint, or checks all files.
    Maintenance,
    /// Creates the directory of a child.
    Split,
    /// Checks whether a split is possible.
    SplitCheck,
    /// Creates an empty replica of another region, or marks this one as removed.
    Hosting,
}

/// See the module.
pub(crate) struct OwnedJobs {
    jobs: Arc<dyn Jobs>,
    owners: BTreeMap<JobId, JobOwner>,
}

impl OwnedJobs {
    pub fn new(jobs: Arc<dyn Jobs>) -> Self {
        Self { jobs, owners: BTreeMap::new() }
    }

    /// Submits a job whose completion is for `owner`.
    pub fn submit(&mut self, owner: JobOwner, lane: Lane, job: Job) -> JobId {
        let id = self.jobs.submit(lane, job);
        self.owners.insert(id, owner);
        id
    }

    /// The owner of a job that is done.
    pub fn done(&mut self, id: JobId) -> Option<JobOwner> {
        self.owners.remove(&id)
    }
}
