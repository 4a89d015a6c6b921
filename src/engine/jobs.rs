//! [`Jobs`]: submits the engine's jobs, and records the first final failure among them.
//!
//! Invariant: no job writes the manifest after such a failure, even if the owner has not processed
//! the failure yet. The system reports a failed sync of a directory only once, so the next sync may
//! succeed although data was lost.

use crate::compaction::{Compacted, Fault, Measurement};
use crate::error::EngineError;
use crate::flush::Built;
use crate::manifest::Manifest;
use crate::space::census::TableSamples;
use crate::transfer::snapshot::{InstallFault, Staged};
use beachdb_env::{Completion, Env, JobOutput, Lane};
use beachdb_wal::WalError;
use std::sync::{Arc, OnceLock};

pub(crate) enum Output {
    Built(Result<Built, EngineError>),
    Written(Written),
    Compacted(Result<Compacted, Fault>),
    Measured(Result<Measurement, Fault>),
    Sampled(Vec<(u64, TableSamples)>),
    Staged(Result<Box<Staged>, InstallFault>),
    /// Unused memory or files were released.
    Released,
}

/// The result of a write to the manifest, and the manifest, which the job owned.
pub(crate) struct Written {
    pub manifest: Box<Manifest>,
    pub result: Result<(), EngineError>,
}

impl Output {
    /// The failure after which nothing may be installed, if it is one.
    fn final_error(&self) -> Option<&EngineError> {
        match self {
            Self::Built(Err(e)) if !e.may_build_again() => Some(e),
            Self::Compacted(Err(Fault::Output(e))) if !e.may_build_again() => Some(e),
            Self::Written(Written { result: Err(e), .. }) if !e.is_disk_full() => Some(e),
            Self::Staged(Err(InstallFault::Fatal(e))) => Some(e),
            _ => None,
        }
    }
}

/// The result of a job, with the state that identifies its engine.
struct Finished {
    first_failure: Arc<OnceLock<String>>,
    output: Output,
}

/// The engine's access to the lanes.
pub(crate) struct Jobs {
    lanes: Arc<dyn beachdb_env::Jobs>,
    first_failure: Arc<OnceLock<String>>,
}

impl Jobs {
    pub fn new(env: &Env) -> Self {
        Self { lanes: Arc::clone(&env.jobs), first_failure: Arc::default() }
    }

    pub fn submit(&self, lane: Lane, work: impl FnOnce() -> Output + Send + 'static) {
        let first_failure = Arc::clone(&self.first_failure);
        let work = move || {
            let output = work();
            if let Some(error) = output.final_error() {
                first_failure.get_or_init(|| error.to_string());
            }
            Box::new(Finished { first_failure, output }) as JobOutput
        };
        self.lanes.submit(lane, Box::new(work));
    }

    /// Returns the result of an engine's job, or the completion of any other job.
    pub fn output_of(&self, completion: Completion) -> Result<Output, Completion> {
        match completion.output.downcast::<Finished>() {
            Ok(done) if Arc::ptr_eq(&done.first_failure, &self.first_failure) => Ok(done.output),
            // This result is from an earlier engine on the same lanes, so it is ignored.
            Ok(_) => Ok(Output::Released),
            Err(output) => Err(Completion { output, ..completion }),
        }
    }

    /// Frees memory or files in the background, because this can take milliseconds.
    pub fn release(&self, work: impl FnOnce() + Send + 'static) {
        self.submit(Lane::Maintenance, move || {
            work();
            Output::Released
        });
    }

    /// Submits a write to the manifest. The job also takes disk space for the next edits.
    pub fn write_manifest(
        &self,
        mut manifest: Box<Manifest>,
        write: impl FnOnce(&mut Manifest) -> Result<(), EngineError> + Send + 'static,
    ) {
        let first_failure = Arc::clone(&self.first_failure);
        self.submit(Lane::Manifest, move || {
            let result = match first_failure.get() {
                Some(first) => Err(WalError::Poisoned { first: first.clone() }.into()),
                None => write(&mut manifest).and_then(|()| manifest.preallocate()),
            };
            Output::Written(Written { manifest, result })
        });
    }
}
