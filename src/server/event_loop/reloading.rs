//! Reloads the settings and the certificates after SIGHUP, and applies them.

use super::context::Context;
use super::limits::Limits;
use crate::config::budget::Budget;
use crate::config::{Config, Problems};
use crate::jobs::{JobResult, submit};
use crate::net::tls_config::{Reading, TlsConfig};
use beachdb_env::{Jobs, Lane};
use std::time::Duration;

/// Starts the jobs that read the config file and the certificates, and reopens the audit file.
pub(super) fn begin(cx: &mut Context) {
    if let Some(audit) = &cx.audit {
        audit.queue().reopen();
    }
    read_settings(cx);
    read_certificates(&mut cx.settings.tls, &*cx.jobs, true);
}

/// Starts the job that compares the certificate files, if it is due.
pub(super) fn poll_certificates(cx: &mut Context) {
    if cx.settings.tls.take_due_poll(cx.now) {
        read_certificates(&mut cx.settings.tls, &*cx.jobs, false);
    }
}

fn read_certificates(tls: &mut TlsConfig, jobs: &dyn Jobs, is_requested: bool) {
    if let Some(read) = tls.begin_read(is_requested) {
        submit(jobs, Lane::Settings, || JobResult::Certificates(Box::new(read())));
    }
}

fn read_settings(cx: &mut Context) {
    if let Some(read) = cx.settings.reloader.begin_read() {
        submit(&*cx.jobs, Lane::Settings, || JobResult::Settings(Box::new(read())));
    }
}

/// Uses the certificates that a job has read, if they are valid.
pub(super) fn use_certificates(cx: &mut Context, reading: Reading) {
    if let Some(read) = cx.settings.tls.finish_read(reading) {
        read.warn_of_expiry(Duration::from_millis(cx.wall_ms()));
        cx.service.node_mut().set_certificates(read.expiry());
        cx.peers.tls = read.peer;
    }
}

/// Takes the settings that a job has read. Returns whether they have changed.
pub(super) fn adopt_settings(cx: &mut Context, loaded: Result<Config, Problems>) -> bool {
    let has_changed = cx.settings.reloader.finish_read(loaded);
    if cx.settings.reloader.take_repeat() {
        read_settings(cx);
    }
    has_changed
}

/// Puts the settings in force, with the share of one of this many regions.
pub(super) fn apply(cx: &mut Context, regions: usize) {
    cx.limits = Limits::new(cx.settings.reloader.config(), regions, cx.system.descriptor_limit());
    cx.records.set_threshold(cx.limits.slow_log);

    cx.service.node_mut().set_max_open_tables(cx.limits.open_tables);
    let mut config = cx.service.node().config().clone();
    Budget::new(cx.settings.reloader.config(), regions).set_live_settings(&mut config);
    cx.service.tune(cx.now, config);
    cx.service.node_mut().set_settings(cx.settings.reloader.config().status());

    // A shorter timeout may expire before the planned sweep.
    cx.sweep_by(cx.now);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::tls_config::{ClientPort, TlsFiles};
    use beachdb_env::sim;
    use beachdb_tls::Identity;

    /// Certificates are read in their own lane, so a file system that hangs delays neither flushes
    /// nor removals.
    #[test]
    fn certificates_that_cannot_be_read_for_now_keep_no_other_work_waiting() {
        let (env, sim) = sim::env(1);
        let identity = Identity { cert: "cert.pem".into(), key: "key.pem".into() };
        let client = Some(ClientPort { identity, client_ca: None, client_crl: None });
        let mut config = TlsConfig::new(
            TlsFiles { client, peer: None, ..TlsFiles::default() },
            env.disk,
            None,
            0,
        );
        read_certificates(&mut config, &*env.jobs, true);
        assert_eq!((env.jobs.outstanding(), sim.jobs.queued(Lane::Settings)), (1, 1));
    }
}
