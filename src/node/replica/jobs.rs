//! [`OwnedJobs`]: each job is submitted with its owner, so that its completion is passed to that
//! owner at once.

use beachdb_env::{Job, JobId, Jobs, Lane};
use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The type that takes the completion of a job. The log and the state machine know their own jobs,
/// so those have no owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct JobOwner(TypeId);

impl JobOwner {
    pub fn of<T: 'static>() -> Self {
        Self(TypeId::of::<T>())
    }

    pub fn is<T: 'static>(self) -> bool {
        self == Self::of::<T>()
    }
}

/// The jobs that are not done, each with its owner.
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

    /// Submits `work` as a job of `owner`, which downcasts the job's output to `T`.
    pub fn spawn<T: Send + 'static>(
        &mut self,
        owner: JobOwner,
        lane: Lane,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JobId {
        self.submit(owner, lane, Box::new(move || Box::new(work())))
    }

    /// The owner of a job that is done.
    pub fn done(&mut self, id: JobId) -> Option<JobOwner> {
        self.owners.remove(&id)
    }
}
