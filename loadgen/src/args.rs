//! The command-line options that all targets share. They determine the workload, the files, and the
//! probe before a run, and the report after it.

use crate::clock::unix_seconds_at;
use crate::driver::{MAX_SLOTS, Pace, RunSummary};
use crate::follow::look_up;
use crate::hlog::hgrm;
use crate::html;
use crate::limits;
use crate::outputs::Output;
use crate::probe::{self, Beside, Shape};
use crate::report::{Asked, Report};
use crate::schedule::{Arrivals, Until};
use crate::stats::Recorder;
use crate::status::say;
use crate::stop;
use crate::summary::summary;
use crate::sweep::{self, SweepOptions};
use crate::watch::Servers;
use crate::workload::{Action, Distribution, KEY_PREFIX, Keys, OpKind, Spec, Workload};
use beachdb_base::address::Address;
use beachdb_base::units::{UnitError, parse_bytes, parse_duration};
use beachdb_client::{ClientError, ClientOptions, ClientTls, Endpoints, Login, LoginArgs, TlsArgs};
use std::io::{self, IsTerminal, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// Heading in the help for options about the request rate.
pub const RATE: &str = "Request rate";
const DATA: &str = "Keys and values";
const OUTPUT: &str = "Output";
const PROBE: &str = "Comparison with the limits of this machine";
const ETCD: &str = "etcd only";

/// How many clients of etcd share a connection by default.
/// On two cores etcd is fastest with few connections: 64 connections for 64 clients halved its
/// throughput, compared with 1, 4, or 16.
const CLIENTS_PER_CONN: usize = 64;

/// Settings of a run against any target.
#[derive(Clone, Debug, clap::Args)]
pub struct RunArgs {
    /// The servers [default: 127.0.0.1, at the target's port]
    ///
    /// Connections are distributed evenly over the servers. Servers that are down are skipped. If a
    /// server replies that another node is the leader, the client connects to that node instead.
    /// BEACHCTL_ENDPOINTS does not change the default.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    pub endpoints: Vec<String>,
    /// A workload that --help lists, or a workload file
    #[arg(long, default_value = "a", value_parser = Spec::named_or_file, value_name = "NAME|FILE")]
    pub workload: Spec,
    /// Number of clients
    ///
    /// Each has its own connection, except with --target etcd: see --conns.
    #[arg(long, default_value_t = 16)]
    pub clients: usize,
    /// Number of requests that each client keeps in flight
    #[arg(long, default_value_t = 1)]
    pub pipeline: usize,
    /// How long to measure
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub duration: Duration,
    /// How long to run before the measurement starts
    #[arg(long, default_value = "2s", value_parser = parse_duration)]
    pub warmup: Duration,
    /// Timeout of each request
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub timeout: Duration,
    /// Number of keys
    #[arg(long, default_value_t = 100_000, help_heading = DATA)]
    pub keys: u64,
    /// Write every key once before the warmup
    #[arg(long, help_heading = DATA)]
    pub preload: bool,
    /// Size of each key
    #[arg(long, default_value_t = 16, value_parser = parse_size, value_name = "SIZE", help_heading = DATA)]
    pub key_size: usize,
    /// Prefix of each key; the rest of the key is a number
    #[arg(long, value_name = "TEXT", default_value = KEY_PREFIX, help_heading = DATA)]
    pub key_prefix: String,
    /// Size of each value [default: set by the workload, or 256]
    #[arg(long, value_parser = parse_size, value_name = "SIZE", help_heading = DATA)]
    pub value_size: Option<usize>,
    /// How keys are chosen [default: set by the workload]
    #[arg(long, value_enum, help_heading = DATA)]
    pub distribution: Option<Distribution>,
    /// Number of entries that each scan requests [default: set by the workload, or 100]
    #[arg(long, help_heading = DATA)]
    pub scan_length: Option<u32>,
    /// Seed for all random choices; the same seed produces the same operations
    #[arg(long, default_value_t = 1, help_heading = DATA)]
    pub seed: u64,
    /// Print the full report on a terminal, instead of a summary
    ///
    /// A pipe or a file always gets the full report.
    #[arg(long, help_heading = OUTPUT)]
    pub full: bool,
    /// Write the report as JSON (- for stdout)
    #[arg(long, value_name = "FILE", help_heading = OUTPUT)]
    pub json: Option<PathBuf>,
    /// Write the report as one HTML file with plots
    #[arg(long, value_name = "FILE", help_heading = OUTPUT)]
    pub html: Option<PathBuf>,
    /// Write the latencies of each second as an HdrHistogram log, with a tag for each kind of
    /// operation
    #[arg(long, value_name = "FILE", help_heading = OUTPUT)]
    pub hlog: Option<PathBuf>,
    /// Write latency percentiles for HdrHistogram's plotter to PREFIX.put.hgrm, PREFIX.get.hgrm, …
    #[arg(long, value_name = "PREFIX", help_heading = OUTPUT)]
    pub hgrm: Option<PathBuf>,
    /// Do not print progress
    #[arg(long, help_heading = OUTPUT)]
    pub quiet: bool,
    /// Directory for the files of the probe; it should be on the file system that the servers use
    ///
    /// The probe measures the limits of this machine for one or two seconds before the run. The
    /// report compares the results with them. The probe is skipped if a server is on another
    /// machine.
    #[arg(long, value_name = "DIR", default_value = ".", help_heading = PROBE)]
    pub probe: PathBuf,
    /// Skip the probe, and the comparison in the report
    #[arg(long, conflicts_with = "probe", help_heading = PROBE)]
    pub no_probe: bool,
    /// For servers that use TLS.
    #[command(flatten)]
    pub tls: TlsArgs,
    /// For clusters that require a login.
    #[command(flatten)]
    pub login: LoginArgs,
}

/// Open loop or closed, or a sweep of both.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct PaceArgs {
    /// Send this many operations per second, regardless of how fast the server replies (open loop)
    ///
    /// Latency is measured from the scheduled send time, so that it includes the wait for a slow
    /// server. Without --rate, a client sends the next request after it has received a reply
    /// (closed loop).
    #[arg(long, value_name = "OPS_PER_S", help_heading = RATE)]
    pub rate: Option<f64>,
    /// Distribution of the send times, with --rate or --sweep
    #[arg(long, value_enum, default_value = "constant", help_heading = RATE)]
    pub arrivals: Arrivals,
    /// Measure at increasing rates, to find the rate at which latency begins to rise
    ///
    /// The highest rate is slightly above --rate. Without --rate, it is slightly above the
    /// throughput of a closed loop. Each rate is measured for --duration, after --warmup.
    #[arg(long, help_heading = RATE)]
    pub sweep: bool,
}

impl PaceArgs {
    /// Checks the options. An error is one line for the user.
    pub fn check(&self) -> Result<(), String> {
        if self.rate.is_some_and(|rate| !(rate > 0.0 && rate <= 1e8)) {
            return Err("--rate must be above 0 and at most 100000000".into());
        }
        if self.arrivals != Arrivals::Constant && self.rate.is_none() && !self.sweep {
            return Err("--arrivals requires --rate or --sweep".into());
        }
        Ok(())
    }

    /// How requests are paced. For a sweep, the pace of its first run, which measures the highest
    /// throughput.
    #[must_use]
    pub fn pace(&self) -> Pace {
        let rate = self.rate.filter(|_| !self.sweep);
        let arrivals = self.arrivals;
        rate.map_or(Pace::Closed, |rate| Pace::Open { rate, arrivals })
    }
}

/// A finished run; of a sweep, the one at its knee.
#[derive(Debug)]
pub struct Measured {
    /// How requests were paced.
    pub pace: Pace,
    /// Their latencies and errors.
    pub recorder: Recorder,
    /// Everything else about the run.
    pub summary: RunSummary,
}

/// What is prepared before a run: the files of its report, and the result of the probe.
#[derive(Debug)]
pub struct Prepared {
    /// The first ctrl-C or SIGTERM sets it to true ([`crate::stop`]).
    pub stop: Arc<AtomicBool>,
    json: Option<Output>,
    html: Option<Output>,
    hlog: Option<Output>,
    hgrm: Vec<(OpKind, Output)>,
    /// An error is the reason why there is none.
    probe: Result<Beside, String>,
}

/// Settings for etcd only: many clients can share one of its HTTP/2 connections.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct EtcdArgs {
    /// Number of HTTP/2 connections that the clients share [default: one for every 64 clients]
    #[arg(long, help_heading = ETCD)]
    pub conns: Option<usize>,
    /// Distribute the connections over all endpoints instead of connecting only to the leader
    #[arg(long, help_heading = ETCD)]
    pub spread: bool,
}

impl EtcdArgs {
    /// Checks the options. An error is one line for the user.
    pub fn check(&self, run: &RunArgs) -> Result<(), String> {
        let Some(conns) = self.conns else { return Ok(()) };
        if conns == 0 || conns > run.clients {
            return Err("--conns must be at least 1 and at most --clients".into());
        }
        if run.clients.div_ceil(conns).saturating_mul(run.pipeline) > MAX_SLOTS {
            return Err(format!(
                "a connection can have at most {MAX_SLOTS} requests in flight: use more --conns"
            ));
        }
        Ok(())
    }

    /// Connections for this many clients.
    #[must_use]
    pub fn conns(&self, clients: usize) -> usize {
        self.conns.unwrap_or(clients.div_ceil(CLIENTS_PER_CONN)).clamp(1, clients.max(1))
    }
}

/// Reads the size of a key or value: `100`, `4KiB`.
pub fn parse_size(text: &str) -> Result<usize, UnitError> {
    parse_bytes(text).map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX))
}

impl RunArgs {
    /// The given servers, as `HOST:PORT`, and whether one was given as `https://`. One wrong
    /// address is an error, because a run needs all servers.
    fn named(&self) -> Result<Endpoints, String> {
        if self.endpoints.is_empty() {
            return Ok(Endpoints::default());
        }
        let named = Endpoints::read(&self.endpoints).map_err(|e| match e {
            ClientError::BadEndpoint { endpoint, why } => format!("--endpoints {endpoint}: {why}"),
            e => format!("--endpoints: {e}"),
        })?;
        for name in &named.addresses {
            Address::parse_remote(name).map_err(|e| format!("--endpoints {name}: {e}"))?;
        }
        Ok(named)
    }

    /// The TLS configuration of connections; `None` without TLS.
    pub fn tls(&self) -> Result<Option<ClientTls>, String> {
        let named = self.named()?;
        let mut args = self.tls.clone();
        args.tls |= named.tls;
        let Some(mut tls) = args.load().map_err(|e| e.to_string())? else { return Ok(None) };
        // Connections use IP addresses, but certificates are checked against the names that were
        // given.
        for name in &named.addresses {
            let found = name.to_socket_addrs().map_err(|e| format!("--endpoints {name}: {e}"))?;
            tls = found.fold(tls, |tls, address| tls.calling(address.to_string(), name));
        }
        Ok(Some(tls))
    }

    /// The user and token of the login.
    pub fn login(&self) -> Result<Option<Login>, String> {
        self.login.load().map_err(|e| e.to_string())
    }

    /// Options of a client for requests to beachd that are not part of the load.
    pub fn client(&self, endpoints: &[SocketAddr]) -> Result<ClientOptions, String> {
        let mut options = ClientOptions::new(endpoints.iter().map(SocketAddr::to_string));
        options.timeout = self.timeout;
        options.tls = self.tls()?;
        options.login = self.login()?;
        Ok(options)
    }

    /// Checks the options. An error is one line for the user.
    pub fn check(&self) -> Result<(), String> {
        let in_flight = beachdb_base::limits::MAX_CONNECTION_IN_FLIGHT;
        if self.clients == 0 || self.pipeline == 0 || self.pipeline > in_flight {
            return Err(format!(
                "--clients must be at least 1, and --pipeline must be between 1 and {in_flight}"
            ));
        }
        if self.duration.is_zero() || self.timeout.is_zero() {
            return Err("--duration and --timeout must be above 0".into());
        }
        self.named()?;
        self.workload().map(|_| ())
    }

    /// Refuses a login for a target that does not support it. An error is one line for the user.
    pub fn check_login(&self, target: &str) -> Result<(), String> {
        match self.login.user {
            None => Ok(()),
            Some(_) => Err(format!(
                "--target {target} does not support a login: remove --user and BEACHCTL_USER"
            )),
        }
    }

    /// The workload, with the changes that other options make to it.
    #[must_use]
    pub fn spec(&self) -> Spec {
        let mut spec = self.workload.clone();
        spec.distribution = self.distribution.unwrap_or(spec.distribution);
        if let Some(size) = self.value_size {
            spec.value_sizes = vec![(size, 100)];
        }
        if let Some(length) = self.scan_length {
            spec.scan_length = length..=length;
        }
        spec
    }

    /// The stream of operations, from its beginning.
    pub fn workload(&self) -> Result<Workload, String> {
        let keys = self.keys;
        let key_size = self.key_size;
        let seed = self.seed;
        Workload::of(self.spec(), Keys { keys, key_size, seed, preloaded: self.preload })?
            .with_prefix(&self.key_prefix)
    }

    /// The addresses of the servers; `default` if none was given.
    pub fn endpoints(&self, default: &str) -> Result<Vec<SocketAddr>, String> {
        let mut names = self.named()?.addresses;
        if names.is_empty() {
            names.push(default.to_owned());
        }
        names
            .iter()
            .map(|name| {
                look_up(name, self.timeout)
                    .map_err(|e| format!("--endpoints {name}: {e} (expected HOST:PORT)"))?
                    .ok_or_else(|| format!("--endpoints {name}: the name has no address"))
            })
            .collect()
    }

    /// Whether the run writes any key.
    #[must_use]
    pub fn writes(&self) -> bool {
        use Action::{Batch, Insert, Put, ReadModifyWrite, Update};
        let writes = [Put, Insert, ReadModifyWrite, Batch, Update];
        self.preload || writes.into_iter().any(|action| self.workload.has(action))
    }

    /// When the measured part ends.
    const fn until(&self) -> Until {
        Until::Elapsed {
            warmup_ns: self.warmup.as_nanos() as u64,
            measure_ns: self.duration.as_nanos() as u64,
        }
    }

    /// Warns on stderr if the workload reads keys that only `--preload` would have written.
    fn note_missing_preload(&self) {
        if !self.preload && self.spec().wants_preload() {
            say(format_args!(
                "note: this workload reads existing keys; use --preload unless they were written before"
            ));
        }
    }

    /// An empty recorder that keeps the data for all outputs.
    fn recorder(&self) -> Recorder {
        let mut recorder = Recorder::default();
        if self.hlog.is_some() {
            recorder.keep_intervals();
        }
        recorder
    }

    /// Creates the output files and runs the probe. From now on a signal ends the run, not the
    /// process. An error is one line for the user.
    pub fn prepare(
        &self,
        endpoints: &[SocketAddr],
        pace: Pace,
        spin: bool,
    ) -> Result<Prepared, String> {
        let stop = stop::on_signals().map_err(|e| format!("installing signal handlers: {e}"))?;
        limits::raise_descriptor_limit()
            .map_err(|e| format!("raising the limit on open files: {e}"))?;
        let begin = |path: &Option<PathBuf>| path.as_deref().map(Output::begin).transpose();
        let spec = self.spec();
        let mut hgrm = Vec::new();
        for kind in OpKind::ALL {
            let asked = spec.shares.iter().any(|(action, _)| OpKind::from(*action) == kind);
            if let Some(prefix) = self.hgrm.as_ref().filter(|_| asked) {
                let path = format!("{}.{}.hgrm", prefix.display(), kind.name());
                hgrm.push((kind, Output::begin(path.as_ref())?));
            }
        }
        Ok(Prepared {
            stop,
            json: begin(&self.json)?,
            html: begin(&self.html)?,
            hlog: begin(&self.hlog)?,
            hgrm,
            probe: self.probe(endpoints, pace, spin),
        })
    }

    fn probe(&self, endpoints: &[SocketAddr], pace: Pace, spin: bool) -> Result<Beside, String> {
        if self.no_probe {
            return Err("--no-probe".into());
        }
        if !endpoints.iter().all(|endpoint| endpoint.ip().is_loopback()) {
            return Err("not all servers are on loopback".into());
        }
        let shape = Shape {
            nodes: endpoints.len(),
            clients: self.clients,
            pipeline: self.pipeline,
            key_size: self.key_size,
            value_size: self.spec().mean_value_size(),
            pace,
            spin,
        };
        // A failed probe does not fail the run.
        probe::beside(&self.probe, shape).map_err(|e| format!("the probe failed: {e}"))
    }

    /// Does all runs, and watches the servers during them: the preload, then one pace or all rates
    /// of a sweep. `drive` does one run.
    pub fn measure(
        &self,
        pace: &PaceArgs,
        servers: &Servers,
        mut drive: impl FnMut(Recorder, Pace, Until) -> Result<(Recorder, RunSummary), String>,
    ) -> Result<Measured, String> {
        self.note_missing_preload();
        if self.preload {
            drive(Recorder::default(), Pace::Closed, Until::Written { keys: self.keys })?;
        }
        let mut watched = |pace| {
            let watch = servers.watch(self.until())?;
            let (recorder, mut summary) = drive(self.recorder(), pace, self.until())?;
            summary.seen = watch.finish();
            Ok::<_, String>((recorder, summary))
        };
        let (pace, recorder, summary) = if pace.sweep {
            let PaceArgs { rate: top, arrivals, .. } = *pace;
            sweep::run(&SweepOptions { top, arrivals, progress: !self.quiet }, watched)?
        } else {
            let (recorder, summary) = watched(pace.pace())?;
            (pace.pace(), recorder, summary)
        };
        Ok(Measured { pace, recorder, summary })
    }

    /// Whether a person reads the output, and has not asked for the full report.
    #[must_use]
    pub fn is_brief(&self) -> bool {
        !self.full && io::stdout().is_terminal()
    }

    /// The form of the report for stdout.
    fn text(&self, report: &Report, recorder: &Recorder) -> String {
        // A wrong reply may not happen again, so its details are always printed.
        if !self.is_brief() || report.check().is_some_and(|check| check.violations > 0) {
            return report.to_text();
        }
        match report.sweep() {
            Some(sweep) => format!("{sweep}\n{}", summary(report, recorder)),
            None => summary(report, recorder),
        }
    }

    /// Writes the output files and prints the report of a finished run. Returns whether the report
    /// is valid and covers the whole run.
    pub fn deliver(
        &self,
        prepared: Prepared,
        target: &str,
        measured: &Measured,
    ) -> Result<bool, String> {
        let Measured { pace, recorder, summary } = measured;
        let (rate, arrivals) = match *pace {
            Pace::Open { rate, arrivals } => (Some(rate), Some(arrivals)),
            Pace::Closed => (None, None),
        };
        let spec = self.spec();
        let asked = Asked {
            target: target.into(),
            workload: spec.name.clone(),
            workload_id: spec.id(),
            workload_text: spec.to_string(),
            distribution: spec.distribution,
            clients: self.clients,
            pipeline: self.pipeline,
            rate,
            arrivals,
            keys: self.keys,
            key_size: self.key_size,
            value_size: spec.mean_value_size(),
            seed: self.seed,
            preload: self.preload,
            warmup_s: self.warmup.as_secs_f64(),
            duration_s: self.duration.as_secs_f64(),
        };
        let mut report = Report::new(asked, *pace, recorder, summary);
        report.set_probe(prepared.probe);
        let prints = !prepared.json.as_ref().is_some_and(Output::is_stdout);
        // If one file cannot be written, the others still are.
        let mut written = Vec::new();
        written.extend(prepared.json.map(|json| json.write_json(&report)));
        written.extend(prepared.html.map(|html| html.write_text(&html::page(&report, recorder))));
        if let (Some(hlog), Some(intervals)) = (prepared.hlog, recorder.intervals()) {
            let text = intervals.to_text(unix_seconds_at(recorder.window_start()));
            written.push(hlog.write_text(&text));
        }
        for (kind, hgrm_file) in prepared.hgrm {
            let latencies = recorder.latencies(kind);
            written.push(match latencies.is_empty() {
                true => hgrm_file.leave_out(),
                false => hgrm_file.write_text(&hgrm(latencies)),
            });
        }
        if prints {
            // A closed pipe is no error: its reader has seen enough.
            let printed = io::stdout().write_all(self.text(&report, recorder).as_bytes());
            let failed = printed.err().filter(|e| e.kind() != io::ErrorKind::BrokenPipe);
            written.extend(failed.map(|e| Err(format!("stdout: {e}"))));
        }
        written.into_iter().collect::<Result<(), String>>()?;
        Ok(report.valid() && summary.ended_early.is_none())
    }
}
