//! Reloads the settings and the certificates after SIGHUP, and applies them.

use super::EventLoop;
use crate::clients::connection::Timeouts;
use crate::connections_within;
use crate::daemon::process;
use crate::event_loop::service::Service;
use crate::settings::budget::Budget;
use crate::settings::config::settings;
use beachdb_base::Nanos;
use beachdb_env::{Completion, os};

impl<S: Service> EventLoop<S> {
    /// Starts the jobs that read the config file and the certificates.
    pub(super) fn reload(&mut self) {
        if let Some(reloader) = &mut self.reloader {
            reloader.begin(&*self.jobs);
        }
        self.settings.tls.read_again(&*self.jobs);
    }

    /// Takes the completion of reading certificates and uses them from now on; passes on any other.
    pub(super) fn certified(&mut self, done: Completion) -> Option<Completion> {
        match self.settings.tls.job_done(done) {
            Ok(Some(read)) => {
                read.warn_of_expiry(os::wall_clock());
                self.service.set_certificates(read.expiry());
                self.peers.set_tls(read.peer);
            }
            Ok(None) => {}
            Err(other) => return Some(other),
        }
        None
    }

    /// Takes the completion of a reload and puts it in force; passes on any other.
    pub(super) fn reloaded(&mut self, now: Nanos, done: Completion) -> Option<Completion> {
        let Some(reloader) = &mut self.reloader else { return Some(done) };
        match reloader.job_done(done, &*self.jobs) {
            Err(other) => return Some(other),
            Ok(false) => {}
            Ok(true) => self.take_settings(now),
        }
        None
    }

    /// Puts the settings in force, with this region's share of the budget.
    pub(super) fn take_settings(&mut self, now: Nanos) {
        let Some(reloader) = &self.reloader else { return };
        let config = reloader.config();
        let regions = self.region.as_ref().map_or(1, |region| region.count);
        let budget = Budget::new(config, regions);
        self.settings.memory = budget.request_memory();
        let descriptors = process::raise_descriptor_limit();
        self.settings.max_connections =
            connections_within(config.get(&settings::MAX_CONNECTIONS), descriptors, regions);
        let tables = crate::open_tables_within(self.settings.max_connections, descriptors, regions);
        self.service.set_max_open_tables(tables);
        self.settings.timeouts = Timeouts::of(config);
        self.settings.drain_timeout = super::nanos(config.get(&settings::DRAIN_TIMEOUT));
        self.records.set_threshold(super::nanos(config.get(&settings::SLOW_LOG)));
        self.recorder.set_p99_bound(super::nanos(config.get(&settings::P99_BOUND)));
        self.service.tune(now, budget.tuning());
        self.service.set_settings(reloader.shown());
        // A shorter timeout may expire before the planned sweep.
        self.sweep_at = Some(now);
    }
}
