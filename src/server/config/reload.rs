//! [`Reloader`]: reads the config file again after SIGHUP.
//!
//! A job reads and checks the whole file. If the file is valid, the settings that can change at run
//! time take effect, and the log names those that need a restart. Otherwise nothing changes, and
//! the log lists every problem.
//!
//! Flags and environment variables keep their values from the start, and still override the file.
//! The job has its own lane, because a file system may hang. A signal during the job causes one
//! more read afterwards.
//!
//! This module applies only the log's filter. The event loop applies the other settings.

use crate::config::{Config, Given, Problems};
use crate::observation::logging::{Logging, field_value};
use beachdb_env::Disk;
use std::sync::Arc;

/// The current configuration, and the job that reads it again.
pub struct Reloader {
    given: Given,
    /// The configuration in effect.
    config: Config,
    logging: Logging,
    disk: Arc<dyn Disk>,
    is_reading: bool,
    /// Another SIGHUP arrived while the job was running.
    again: bool,
}

impl Reloader {
    /// `config` is in effect, and `given` can load it again.
    #[must_use]
    pub fn new(given: Given, config: Config, logging: Logging, disk: Arc<dyn Disk>) -> Self {
        Self { given, config, logging, disk, is_reading: false, again: false }
    }

    /// A copy for the loop of another region, which reads the file separately.
    #[must_use]
    pub(crate) fn for_another_loop(&self) -> Self {
        Self::new(self.given.clone(), self.config.clone(), self.logging.clone(), self.disk())
    }

    /// The configuration of the start, with what has changed since.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Updates the settings that depend on the data directory, before the node opens it again.
    /// Blocks.
    pub(crate) fn replan(&mut self) -> Result<(), Problems> {
        if self.config.has_etcd_flags {
            self.config.adopt_member(self.given.load_again(&*self.disk)?);
        }
        Ok(())
    }

    /// The disk that the configuration was read from, and that the data is on.
    #[must_use]
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.disk)
    }

    /// The job that reads the file, unless one is running.
    pub(crate) fn begin_read(
        &mut self,
    ) -> Option<impl FnOnce() -> Result<Config, Problems> + use<>> {
        if self.is_reading {
            self.again = true;
            return None;
        }
        if self.given.file.is_none() {
            log::info!("reload: nothing to read, the daemon was started without --config");
            return None;
        }

        self.is_reading = true;
        let (given, disk) = (self.given.for_running(&self.config), self.disk());
        Some(move || given.load_again(&*disk))
    }

    /// Takes the result of that job. Returns whether [`Reloader::config`] has changed.
    pub(crate) fn finish_read(&mut self, loaded: Result<Config, Problems>) -> bool {
        self.is_reading = false;
        match loaded {
            Ok(fresh) => self.take(fresh),
            Err(problems) => {
                let each: Vec<_> = problems.0.iter().map(ToString::to_string).collect();
                log::error!(
                    "reload: nothing was changed problems={} error={:?}",
                    each.len(),
                    each.join("; ")
                );
                false
            }
        }
    }

    /// Returns true once if the file must be read again, because a signal came during the job.
    pub(crate) fn take_repeat(&mut self) -> bool {
        std::mem::take(&mut self.again)
    }

    /// Logs the differences, and adopts the settings that can change at run time.
    fn take(&mut self, fresh: Config) -> bool {
        let mut changed = Vec::new();
        let mut later = Vec::new();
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
            let name = old.name;
            let change = format!("{}->{}", show(old.value), show(new.value));
            list.push(format!("{name}={}", field_value(&change)));
        }
        if !later.is_empty() {
            let fields = later.join(" ");
            log::warn!("reload: needs a restart to change {fields}");
        }
        if changed.is_empty() {
            log::info!("reload: nothing to change now");
            return false;
        }
        self.config.settings.adopt(&fresh.settings, true);
        self.logging.set_filter(&self.config.log());
        let fields = changed.join(" ");
        log::info!("reload: changed {fields}");
        true
    }
}
