//! [`Reloader`]: SIGHUP has the config file read again.
//!
//! ```text
//!  SIGHUP ─▶ job: read the file, check all of it ─▶ good: put in force what may change now, name what needs a restart
//!                                               └─▶ bad: nothing changes, the log says every problem
//! ```
//!
//! Flags and environment are those of the start, and win over the file as they did then. The
//! reading is a job, because a file system may hang, in a lane of its own; a signal that comes
//! meanwhile has it read once more afterwards.
//!
//! What it does not do: put anything but the log's filter in force. The event loop does.

use super::config::{Config, Given, Problems};
use super::logging::Logging;
use beachdb_env::{Completion, Disk, JobId, Jobs, Lane};
use std::sync::Arc;

/// See the module.
pub struct Reloader {
    given: Given,
    /// What is in force.
    config: Config,
    logging: Logging,
    disk: Arc<dyn Disk>,
    at_work: Option<JobId>,
    /// Asked for again while one is at work.
    again: bool,
}

impl Reloader {
    /// `config` is in force, `given` says how to load it again.
    #[must_use]
    pub fn new(given: Given, config: Config, logging: Logging, disk: Arc<dyn Disk>) -> Self {
        Self { given, config, logging, disk, at_work: None, again: false }
    }

    /// One for the loop of another region, which reads the file by itself.
    #[must_use]
    pub fn for_another_loop(&self) -> Self {
        Self::new(self.given.clone(), self.config.clone(), self.logging.clone(), self.disk())
    }

    /// The configuration of the start, with what has changed since.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The same by name, for STATUS.
    #[must_use]
    pub fn shown(&self) -> serde_json::Value {
        self.config.status()
    }

    /// The disk that the configuration was read from, and that the data is on.
    #[must_use]
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.disk)
    }

    /// Begins to read the file.
    pub fn begin(&mut self, jobs: &dyn Jobs) {
        if self.at_work.is_some() {
            self.again = true;
            return;
        }
        if self.given.file().is_none() {
            log::info!("reload: nothing to read, the daemon was started without --config");
            return;
        }
        let (given, disk) = (self.given.clone(), Arc::clone(&self.disk));
        let job = Box::new(move || -> Box<dyn std::any::Any + Send> {
            Box::new(given.load_again(&*disk))
        });
        self.at_work = Some(jobs.submit(Lane::Settings, job));
    }

    /// Takes the completion of its job, and passes on any other. True: [`Reloader::config`] has
    /// changed.
    pub fn job_done(&mut self, done: Completion, jobs: &dyn Jobs) -> Result<bool, Completion> {
        if self.at_work != Some(done.id) {
            return Err(done);
        }
        self.at_work = None;
        let result = done.output.downcast::<Result<Config, Problems>>();
        let changed = match result.map(|result| *result) {
            Ok(Ok(fresh)) => self.take(fresh),
            Ok(Err(problems)) => {
                let each: Vec<_> = problems.0.iter().map(ToString::to_string).collect();
                log::error!(
                    "reload: nothing was changed problems={} error={:?}",
                    each.len(),
                    each.join("; ")
                );
                false
            }
            Err(_) => unreachable!("the job gives what was loaded"),
        };
        if std::mem::take(&mut self.again) {
            self.begin(jobs);
        }
        Ok(changed)
    }

    /// Says what is different, and keeps what may change now.
    fn take(&mut self, fresh: Config) -> bool {
        let (mut changed, mut later) = (Vec::new(), Vec::new());
        for (old, new) in self.config.shown().into_iter().zip(fresh.shown()) {
            if old.value == new.value {
                continue;
            }
            let show = |value: Option<toml::Value>| match value {
                Some(toml::Value::String(text)) => text,
                Some(other) => other.to_string(),
                None => "none".into(),
            };
            let list = if old.is_live { &mut changed } else { &mut later };
            let (name, change) = (old.name, format!("{}->{}", show(old.value), show(new.value)));
            list.push(match change.contains([' ', '"']) {
                true => format!("{name}={change:?}"),
                false => format!("{name}={change}"),
            });
        }
        if !later.is_empty() {
            let fields = later.join(" ");
            log::warn!("reload: needs a restart to change {fields}");
        }
        if changed.is_empty() {
            log::info!("reload: nothing to change now");
            return false;
        }
        self.config.adopt_live(&fresh);
        self.logging.set_filter(&self.config.log());
        let fields = changed.join(" ");
        log::info!("reload: changed {fields}");
        true
    }
}
