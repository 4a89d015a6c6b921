//! Runs a workload against an ideal server. Each probe of a server consists of such runs.

use crate::driver::{Driver, DriverOptions, Pace};
use crate::ideal::{self, IdealOptions, SyncMode};
use crate::schedule::Until;
use crate::stats::Recorder;
use crate::target::Beachd;
use crate::workload::{Mix, Workload, WorkloadOptions};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Keys of every round.
pub const KEYS: u64 = 1_000_000;

/// Settings of the probe.
#[derive(Clone, Debug)]
pub struct ProbeOptions {
    /// Directory of the files.
    pub dir: PathBuf,
    /// How long each row is measured, after a warm-up of a tenth of this time.
    pub duration: Duration,
    /// Bytes in a key.
    pub key_size: usize,
    /// Bytes in a value.
    pub value_size: usize,
    /// Only append + fdatasync, no servers.
    pub files_only: bool,
}

pub(crate) fn in_dir(what: &str, dir: &Path, e: &std::io::Error) -> String {
    format!("{what} in {}: {e}", dir.display())
}

/// Runs `measure` against a new ideal server, on a thread of this process.
pub(crate) fn with_ideal<T>(
    options: &ProbeOptions,
    sync: SyncMode,
    log_bytes: u64,
    followers: usize,
    measure: impl FnOnce(SocketAddr) -> Result<T, String>,
) -> Result<T, String> {
    let ideal = IdealOptions {
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        dir: options.dir.clone(),
        sync,
        log_bytes,
        followers,
    };
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let (ready, address) = mpsc::channel();
        let stop = &stop;
        let ideal = &ideal;
        let server = scope.spawn(move || {
            let told = |address| ready.send(address).expect("the probe waits for the address");
            ideal::serve(ideal, told, stop)
        });
        // If the server cannot start, it drops the sender without an address and returns an error.
        let measured = match address.recv() {
            Ok(address) => measure(address),
            Err(_) => Err("the ideal server did not start".into()),
        };
        stop.store(true, Ordering::Relaxed);
        let served = server.join().expect("the ideal server does not panic");
        served.map_err(|e| in_dir("the ideal server", &options.dir, &e))?;
        measured
    })
}

/// A workload of puts.
pub(crate) fn workload(options: &ProbeOptions) -> Result<Workload, String> {
    Workload::new(WorkloadOptions {
        mix: Mix::Put,
        keys: KEYS,
        key_size: options.key_size,
        value_size: options.value_size,
        seed: 1,
        preloaded: false,
    })
}

/// Runs clients × pipeline for this long, after a warm-up of a tenth of this time. Also returns the
/// share of a core that it used.
pub(crate) fn drive(
    options: &ProbeOptions,
    address: SocketAddr,
    (clients, pipeline): (usize, usize),
    (pace, spin): (Pace, bool),
    duration: Duration,
) -> Result<(Recorder, f64), String> {
    let timeout = Duration::from_secs(10);
    let mut driver = Driver::connect(
        Beachd::new(timeout.as_millis() as u32),
        DriverOptions {
            endpoints: vec![address],
            clients,
            pipeline,
            timeout,
            progress: false,
            spin,
            tls: None,
            stop: Arc::default(),
        },
    )?;
    let mut recorder = Recorder::default();
    let measure_ns = duration.as_nanos() as u64;
    let until = Until::Elapsed { warmup_ns: measure_ns / 10, measure_ns };
    let summary = driver.run(&mut workload(options)?, &mut recorder, pace, until)?;
    if recorder.errors().total() > 0 {
        let first = recorder.first_error().unwrap_or("unknown");
        return Err(format!("requests to the ideal server failed; first error: {first}"));
    }
    Ok((recorder, summary.client_cpu))
}
