//! The process: it starts one event loop for each region, and waits until all have ended.

mod exit_check;
pub mod further_region;
pub mod os_system;
mod preparation;
pub mod region_loop;
pub mod regions;
pub mod system;

use crate::audit::AuditFile;
use crate::commands::restore::RestoreArgs;
use crate::config::reload::Reloader;
use crate::config::{cautions, exposure, settings};
use crate::{ServerError, etcd_dir};
use beachdb_env::os::OsClock;
use beachdb_env::{Clock, Env};
use os_system::OsSystem;
use region_loop::{Place, RegionLoop, Unopened};
use regions::{Process, Regions};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use system::System;

/// Runs the daemon until it is stopped. `Ok` after a clean drain.
///
/// Ports are opened before the data directory is touched, and the `ready` line is printed on stdout
/// when the node takes requests. With `restore`, the data directory is first created from a
/// checkpoint.
///
/// The process must end afterwards: helper threads may still be at work, and the data directory
/// stays locked.
pub fn run(reloader: Reloader, restore: Option<&RestoreArgs>) -> Result<(), ServerError> {
    let result = serve(reloader, restore);
    // The thread that writes the last lines ends with the process.
    log::logger().flush();
    result
}

fn serve(reloader: Reloader, restore: Option<&RestoreArgs>) -> Result<(), ServerError> {
    // 1. Until the node serves, SIGTERM and SIGINT end the process at once. They need a handler for
    //    that, because the first process of a container would ignore them.
    let is_starting = Arc::new(AtomicBool::new(true));
    for signal in [SIGTERM, SIGINT] {
        // An unfinished restore must not exit with success.
        let exit_code = if restore.is_some() { 128 + signal } else { 0 };
        flag::register_conditional_shutdown(signal, exit_code, Arc::clone(&is_starting))?;
    }
    let drain_timeout = reloader.config().get(&settings::DRAIN_TIMEOUT);
    let system = OsSystem::new(reloader.config().get(&settings::IO_URING))?;
    let audit_file = AuditFile::start(reloader.config())?;
    let audit = audit_file.as_ref().map(AuditFile::queue);
    let process = Process { audit, ..Process::new(system.descriptor_limit(), &reloader) };
    for signal in [SIGTERM, SIGINT] {
        flag::register(signal, Arc::clone(&process.is_stopping))?;
    }

    // 2. The first region runs in this thread. Its loop takes over the stop signals before their
    //    handlers are disarmed, so that none is lost.
    let (regions, first) = start(system, process, reloader, restore)?;
    is_starting.store(false, Ordering::SeqCst);
    if let Some(first) = first {
        first.run()?;
    }

    // 3. Wait until the other regions have drained too.
    wait_for_regions(&regions, drain_timeout)
}

/// Waits until the process is asked to stop and all other loops have ended. The main thread calls
/// this when it runs no region. The loops have `drain_timeout` to end, even if they are still
/// opening their directories.
fn wait_for_regions(regions: &Regions, drain_timeout: Duration) -> Result<(), ServerError> {
    if regions.has_stopped() {
        return regions.take_failure().map_or(Ok(()), Err);
    }

    let system = OsSystem::new(false)?;
    system.catch_stop_signals()?;
    let network = system.network();
    regions.subscribe(&network.waker());
    regions.first_has_ended();

    let clock = OsClock::new();
    let mut stopping_since = None;
    loop {
        // A loop leaves its failure as it ends, so the failure is taken after this check.
        let has_stopped = regions.has_stopped();
        if let Some(failure) = regions.take_failure() {
            return Err(failure);
        }
        if has_stopped {
            return Ok(());
        }

        let now = clock.now();
        let waited = regions.is_stopping().then(|| now.since(*stopping_since.get_or_insert(now)));
        let left = waited.map(|ns| drain_timeout.saturating_sub(Duration::from_nanos(ns)));
        if left.is_some_and(|left| left.is_zero()) {
            return Err(ServerError::DrainTimeout(drain_timeout));
        }
        network.wait(&mut Vec::new(), left)?;
        system.take_signals();
    }
}

/// Prepares the data directory, and starts a thread for each further region. Returns the loop of
/// the first region, unless that was moved away.
pub(crate) fn start(
    system: Rc<dyn System>,
    process: Process,
    reloader: Reloader,
    restore: Option<&RestoreArgs>,
) -> Result<(Arc<Regions>, Option<RegionLoop>), ServerError> {
    let config = &reloader.config().clone();
    let dir = config.get(&settings::DATA_DIR);
    let disk = Arc::clone(&process.disk);
    let env = Env { disk: Arc::clone(&disk), ..system.blocking_env() };
    let mut random = system.random();

    // 1. Bind the ports before any data is touched, so that a port in use fails fast.
    preparation::create_certificates(&*disk, config)
        .map_err(|why| preparation::refusal(config, why))?;
    let (first, bound) = Unopened::bind(Rc::clone(&system), &reloader, &config.addresses)?;
    let advertised = config.advertised(&bound);
    first.certificates.warn_of_expiry(Duration::from_millis(env.clock.wall_ms().unwrap_or(0)));
    log::info!("start: derived its sizes sizes={:?}", config.sizes.to_string());
    for line in cautions::of(config) {
        log::warn!("{line}");
    }
    if let Some(at) = config.addresses.http.iter().find(|at| exposure::is_away(**at)) {
        log::info!(
            "start: the HTTP port has no authentication, its pages are read-only and contain no keys or values port=http at={at}"
        );
    }
    if cfg!(debug_assertions) {
        log::info!("start: this build is unoptimized and slow, build with --release for real use");
    }

    // 2. A restore needs the advertised addresses, because it writes the new membership.
    let tls = first.certificates.peer.as_ref();
    let opening =
        preparation::prepare_directory(&env, &mut *random, config, restore, &advertised, tls)?;
    drop(env);

    // 3. Start the regions.
    let has_first = opening.is_some();
    if has_first && let Some(url) = bound.page_url() {
        log::info!("start: open the live page in a browser url={url}");
    }
    process.lacks_ready_line.store(!has_first, Ordering::SeqCst);
    let regions = Regions::new(process, bound, advertised.clone(), has_first);
    let first = opening.map(|opening| (first, opening));
    for region in regions.add(&beachdb_node::hosted(&*disk, &dir)?, &reloader) {
        system.start_region(region)?;
    }
    let Some((first, opening)) = first else {
        log::info!("regions: the first region of this node was moved away, its ports stay closed");
        beachdb_node::clear_removed(&*disk, &dir)?;
        etcd_dir::guard(&*disk, &dir);
        return Ok((regions, None));
    };

    let place = Place::of_first_region(config, advertised, opening);
    let first = RegionLoop::open(first, &regions, place, reloader)?;
    Ok((regions, Some(first)))
}
