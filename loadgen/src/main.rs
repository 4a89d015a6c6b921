//! `beach-loadgen`: latency and throughput over the network. See `--help`; `lib.rs` lists the
//! modules.

use beach_loadgen::args::{EtcdArgs, Measured, PaceArgs, Prepared, RATE, RunArgs};
use beach_loadgen::check::history::HISTORY_BYTES_MAX;
use beach_loadgen::check::judge::judge;
use beach_loadgen::check::{Checked, History};
use beach_loadgen::clock;
use beach_loadgen::compare::{Comparison, read_runs};
use beach_loadgen::driver::{Driver, DriverOptions};
use beach_loadgen::etcd::Etcd;
use beach_loadgen::others;
use beach_loadgen::outputs::Output;
use beach_loadgen::regions;
use beach_loadgen::sessions::Sessions;
use beach_loadgen::status::{self, say};
use beach_loadgen::target::{Beachd, Protocol, Redis};
use beach_loadgen::watch::Servers;
use beach_loadgen::workload::{Action, OpKind, Spec, Workload};
use beachdb_base::units::NOTATION;
use beachdb_client::Endpoints;
use beachdb_env::os::CachingAllocator;
use clap::Parser;
use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A gRPC call needs many small allocations, and the load generator must be cheap.
#[global_allocator]
static ALLOCATOR: CachingAllocator = CachingAllocator;

/// The beginning of `--help`.
const ABOUT: &str = "\
Benchmark BeachDB, Redis, or etcd over the network

Clients run the operations of a workload for a fixed time. The report contains throughput, latency \
percentiles, and errors. Its last line shows whether the results are valid.";

/// The end of `-h`.
const EXAMPLES: &str = "\
Examples:
  beach-loadgen --workload get --preload --keys 1000000 --html get.html
  beach-loadgen --workload put --rate 20000 --clients 256";

/// The end of `--help`, after the examples.
const NOTES: &str = "\
More examples:
  beach-loadgen --workload b --preload --clients 256 --sweep --duration 5s
  beach-loadgen --workload put --clients 64 --pipeline 16 --value-size 100
  beach-loadgen --workload put --rate 20000 --hlog put.hlog --hgrm put
  beach-loadgen --workload ycsb-a --keys 1000 --check --history ycsb-a.jsonl
  beach-loadgen --target etcd --workload put --clients 64 --conns 4
  beach-loadgen --target redis --workload put --clients 64

Workloads (those marked with * read existing keys: use --preload):
  a         95 % put, 5 % get; keys in order, wrapping around after the last
  b *       95 % get, 5 % put; uniform
  c *       99 % get of missing keys, 1 % put; uniform
  put       only puts; uniform
  update *  only puts with the condition that the key exists; uniform
  get *     only gets; uniform
  scan *    only scans; uniform
  mixed *   70 % get, 20 % put, 10 % batches of 10 puts; zipfian;
            values of 100 to 10,000 bytes
  ycsb-a *  50 % get, 50 % put; zipfian
  ycsb-b *  95 % get, 5 % put; zipfian
  ycsb-c *  only gets; zipfian
  ycsb-d *  95 % get, 5 % insert; latest
  ycsb-e *  95 % scan, 5 % insert; zipfian
  ycsb-f *  50 % get, 50 % read-modify-write; zipfian
The YCSB workloads have values of 1,000 bytes.

A workload file has one `setting = value` on each line, and comments after #:
  name          letters, digits, and -; required
  version       a number, to be increased with each change; required
  get, get-missing, put, insert, update, batch, scan, read-modify-write
                the operation's share in percent, 100 in total [default: 0]
  distribution  as for --distribution [default: uniform]
  value-size    bytes, or a list such as 100:80, 4096:20 of bytes:percent
                [default: 256]
  scan-length   entries in a scan, or a range such as 1..100 [default: 100]
  batch-keys    puts in a batch [default: 10]
insert adds a new key, and update requires that its key exists. --target etcd has no update, and \
--target redis has no scan.

Existing data: beach-loadgen does not run if it would overwrite keys that it did not write. See \
--key-prefix, --overwrite, and --clean-up.

Interrupting a run: ctrl-C or SIGTERM ends the run early, and the report covers the time until \
then. A second signal, at least 100 ms later, ends the program immediately. During --preload, the \
first signal ends the run with an error and without a report.

Exit code: 0 if the report is valid. 1 if the run failed or ended early, or if the report is \
INVALID. 2 for a usage error.";

/// The options that `-h` shows.
const COMMON_OPTIONS: [&str; 8] =
    ["target", "endpoints", "workload", "clients", "duration", "rate", "keys", "preload"];

/// The heading of options for BeachDB only.
const BEACHD: &str = "BeachDB only";

const COMPARE_HELP: &str = "\
Run A and B alternately, so that both run under the same conditions. Each needs at least five runs:
  for i in 1 2 3 4 5; do
    … start the old server
    beach-loadgen --workload put --quiet --json - >> a.json
    … start the new server
    beach-loadgen --workload put --quiet --json - >> b.json
  done
  beach-loadgen compare a.json b.json

A difference counts as a change if its confidence interval does not contain zero. The intervals \
have a joint confidence level of 95 %.

Exit code: 0 if there is no regression, 1 if there is one, 2 if there is no verdict. A verdict \
requires enough runs in each file, and no invalid or interrupted run. The runs must also have the \
same settings: workload, keys, preload, clients, rate, arrivals, --check, and number of servers.";

#[derive(Parser)]
#[command(
    name = "beach-loadgen",
    version = beachdb_version::TEXT,
    about = "Benchmark BeachDB, Redis, or etcd over the network",
    long_about = ABOUT,
    before_help = beachdb_terminal::TAGLINE,
    after_help = EXAMPLES,
    after_long_help = format!("{EXAMPLES}\n\n{NOTES}\n\n{NOTATION}"),
    mut_args = hide_rare_option,
    args_conflicts_with_subcommands = true
)]
struct Args {
    /// Kind of server
    #[arg(long, value_enum, default_value = "beachd")]
    target: TargetName,
    #[command(flatten)]
    pace: PaceArgs,
    /// Poll without sleeping, for send times and latencies that are accurate to a few microseconds
    ///
    /// This uses a whole core. Do not use it if the server needs that core.
    #[arg(long, help_heading = RATE)]
    spin: bool,
    #[command(flatten)]
    run: RunArgs,
    /// Run even if this overwrites keys that beach-loadgen did not write
    #[arg(long)]
    overwrite: bool,
    /// After the run, delete the keys that beach-loadgen wrote
    ///
    /// This includes the keys of earlier runs with the same --key-prefix and --key-size.
    #[arg(long, help_heading = BEACHD)]
    clean_up: bool,
    /// Verify all replies: each key must be linearizable, and the revisions must be consistent
    ///
    /// After the run, every key that was written is read once more. No other client may write these
    /// keys during the run.
    #[arg(long, help_heading = BEACHD)]
    check: bool,
    /// Save the operations that --check verified, as JSON lines for other checkers
    #[arg(long, value_name = "FILE", requires = "check", help_heading = BEACHD)]
    history: Option<PathBuf>,
    #[command(flatten)]
    etcd: EtcdArgs,
    #[command(subcommand)]
    command: Option<Command>,
}

fn hide_rare_option(option: clap::Arg) -> clap::Arg {
    let is_common = COMMON_OPTIONS.contains(&option.get_id().as_str());
    option.hide_short_help(!is_common)
}

#[derive(clap::Subcommand)]
enum Command {
    /// Compare two sets of runs, and distinguish changes from noise
    #[command(after_help = COMPARE_HELP)]
    Compare {
        /// File with the JSON reports of the first set, one per line
        a: PathBuf,
        /// File with the JSON reports of the second set
        b: PathBuf,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum TargetName {
    /// BeachDB, with its binary protocol; default port 7400
    Beachd,
    /// Redis, with SET, GET, and MSET; default port 6379
    Redis,
    /// etcd, with Put, Range, and Txn over gRPC; default port 2379
    Etcd,
}

impl TargetName {
    const fn name(self) -> &'static str {
        match self {
            Self::Beachd => "beachd",
            Self::Redis => "redis",
            Self::Etcd => "etcd",
        }
    }

    const fn default_endpoint(self) -> &'static str {
        match self {
            Self::Beachd => "127.0.0.1:7400",
            Self::Redis => "127.0.0.1:6379",
            Self::Etcd => "127.0.0.1:2379",
        }
    }
}

fn main() -> ExitCode {
    // The driver runs in this thread.
    CachingAllocator::cache_in_this_thread();
    beachdb_env::os::use_builtin_name_lookup();
    let args = beachdb_terminal::pages::parse::<Args>();
    if let Some(Command::Compare { a, b }) = &args.command {
        return compare(a, b);
    }
    if let Err(message) = check_usage(&args) {
        say(format_args!("beach-loadgen: {message}"));
        return ExitCode::from(2);
    }
    match start(&args) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(message) => {
            say(format_args!("beach-loadgen: {message}"));
            ExitCode::FAILURE
        }
    }
}

/// Prints the comparison. The exit code is its verdict.
fn compare(a: &Path, b: &Path) -> ExitCode {
    let compared = read_runs(a).and_then(|a| Comparison::new(&a, &read_runs(b)?));
    match compared {
        Ok(comparison) => {
            print!("{comparison}");
            match comparison.regressions().count() {
                _ if !comparison.judged() => ExitCode::from(2),
                0 => ExitCode::SUCCESS,
                _ => ExitCode::FAILURE,
            }
        }
        Err(message) => {
            say(format_args!("beach-loadgen: {message}"));
            ExitCode::from(2)
        }
    }
}

fn check_usage(args: &Args) -> Result<(), String> {
    if args.check && args.target != TargetName::Beachd {
        return Err(
            "--check requires --target beachd: it needs the sequence numbers in the replies".into(),
        );
    }
    if args.target == TargetName::Redis && !all_supported::<Redis>(&args.run.workload) {
        return Err("--target redis has no ordered scan: use a workload without scans".into());
    }
    if args.target != TargetName::Beachd {
        args.run.check_login(args.target.name())?;
    }
    if args.target != TargetName::Beachd && args.clean_up {
        return Err("--clean-up requires --target beachd".into());
    }
    let etcd = args.target == TargetName::Etcd;
    if !etcd && (args.etcd.conns.is_some() || args.etcd.spread) {
        return Err("--conns and --spread require --target etcd".into());
    }
    if etcd && args.spin {
        return Err("--target etcd has no --spin".into());
    }
    if etcd && !all_supported::<Etcd>(&args.run.workload) {
        return Err("--workload: update is not supported with --target etcd".into());
    }
    args.pace.check()?;
    args.run.check()?;
    args.etcd.check(&args.run)?;
    if args.check {
        args.run.workload()?.stamp_values(0)?;
    }
    Ok(())
}

fn all_supported<P: Protocol>(workload: &Spec) -> bool {
    workload.shares.iter().all(|(action, _)| P::supports(OpKind::from(*action)))
}

fn start(args: &Args) -> Result<bool, String> {
    let endpoints = args.run.endpoints(args.target.default_endpoint())?;
    warn_of_ignored_endpoints(args);
    if args.run.is_brief() && io::stderr().is_terminal() {
        status::overwrite_progress();
    }
    let ran = run(args, &endpoints)?;
    Ok(clean_up(args, &endpoints) && ran)
}

/// Warns if `beachctl` would use a different database. The variable must not select the target,
/// because it may name a production cluster.
fn warn_of_ignored_endpoints(args: &Args) {
    if args.target != TargetName::Beachd || !args.run.endpoints.is_empty() {
        return;
    }
    let Ok(variable) = std::env::var("BEACHCTL_ENDPOINTS") else { return };
    let Ok(Endpoints { addresses, .. }) = Endpoints::read(&[variable]) else { return };
    let default = args.target.default_endpoint();
    if addresses.iter().all(|address| address.replace("localhost:", "127.0.0.1:") != default) {
        say(format_args!(
            "warning: this run uses {default}, although BEACHCTL_ENDPOINTS names {}; use --endpoints to choose the servers",
            addresses.join(",")
        ));
    }
}

/// Deletes the load generator's keys if `--clean-up` is set. Returns false if that failed.
fn clean_up(args: &Args, endpoints: &[SocketAddr]) -> bool {
    if !args.clean_up {
        return true;
    }
    let client = args.run.client(endpoints);
    let deleted = client.and_then(|client| {
        others::clean_up(client, &mut args.run.workload()?).map_err(|e| e.to_string())
    });
    match &deleted {
        Ok(keys) => say(format_args!("clean-up: {keys} keys deleted")),
        Err(e) => say(format_args!(
            "beach-loadgen: clean-up: {e}; some keys may remain: run again with --clean-up to delete them"
        )),
    }
    deleted.is_ok()
}

/// Runs the workload and writes the report. Returns whether the report is valid and covers the
/// whole run.
fn run(args: &Args, endpoints: &[SocketAddr]) -> Result<bool, String> {
    let endpoints = endpoints.to_vec();
    let history = args.history.as_deref().map(Output::begin).transpose()?;
    let prepared = args.run.prepare(&endpoints, args.pace.pace(), args.spin)?;
    let mut workload = args.run.workload()?;
    let regions = match args.target {
        TargetName::Beachd => {
            regions::find(args.run.client(&endpoints)?, &endpoints, &mut workload)?
        }
        TargetName::Etcd | TargetName::Redis => vec![endpoints.clone()],
    };
    match args.target {
        TargetName::Beachd if args.check => check(args, &regions, prepared, history),
        TargetName::Beachd => {
            let beachd = beachd(args, &regions)?;
            let measured = measure(args, &prepared, &regions, beachd, workload)?.1;
            args.run.deliver(prepared, args.target.name(), &measured)
        }
        TargetName::Etcd => {
            let options = driver_options(args, &prepared, &endpoints)?;
            let etcd =
                Etcd::discover(&options, args.etcd.conns(options.clients), args.etcd.spread)?;
            let measured = measure(args, &prepared, &regions, etcd, workload)?.1;
            args.run.deliver(prepared, args.target.name(), &measured)
        }
        TargetName::Redis => {
            let measured = measure(args, &prepared, &regions, Redis, workload)?.1;
            args.run.deliver(prepared, args.target.name(), &measured)
        }
    }
}

/// The client side of BeachDB's protocol, with sessions if the workload has read-modify-writes.
fn beachd(args: &Args, regions: &[Vec<SocketAddr>]) -> Result<Beachd, String> {
    let timeout_ms = args.run.timeout.as_millis();
    let beachd = Beachd::new(u32::try_from(timeout_ms).unwrap_or(u32::MAX).max(1));
    let beachd = beachd.with_login(args.run.login()?);
    if !args.run.workload.has(Action::ReadModifyWrite) {
        return Ok(beachd);
    }
    let in_flight = args.run.clients.saturating_mul(args.run.pipeline);
    regions.iter().try_fold(beachd, |beachd, endpoints| {
        let sessions = Sessions::register(args.run.client(endpoints)?, in_flight);
        Ok(beachd.with_sessions(sessions.map_err(|e| format!("registering sessions: {e}"))?))
    })
}

/// A run whose replies are recorded and verified.
fn check(
    args: &Args,
    regions: &[Vec<SocketAddr>],
    prepared: Prepared,
    output: Option<Output>,
) -> Result<bool, String> {
    if regions.len() > 1 {
        return Err("--check compares sequence numbers, but the keys of this run are in several \
                    regions; choose keys of one region with --key-prefix"
            .into());
    }
    let run = clock::unix_ns();
    let mut workload = args.run.workload()?;
    workload.stamp_values(run)?;
    let history = History::new(run, HISTORY_BYTES_MAX);
    let checked = Checked::new(beachd(args, regions)?, history);
    let (checked, mut measured) = measure(args, &prepared, regions, checked, workload)?;
    let mut history = checked.into_history();
    measured.summary.check = Some(judge(&mut history));
    if let Some(output) = output {
        output.write(|mut out| history.write_to(&mut out))?;
    }
    args.run.deliver(prepared, args.target.name(), &measured)
}

fn driver_options(
    args: &Args,
    prepared: &Prepared,
    endpoints: &[SocketAddr],
) -> Result<DriverOptions, String> {
    Ok(DriverOptions {
        endpoints: endpoints.to_vec(),
        clients: args.run.clients,
        pipeline: args.run.pipeline,
        timeout: args.run.timeout,
        progress: !args.run.quiet,
        spin: args.spin,
        tls: args.run.tls()?,
        stop: Arc::clone(&prepared.stop),
    })
}

/// Does all runs. Returns the protocol with its state.
fn measure<P: Protocol>(
    args: &Args,
    prepared: &Prepared,
    regions: &[Vec<SocketAddr>],
    protocol: P,
    mut workload: Workload,
) -> Result<(P, Measured), String> {
    debug_assert!(all_supported::<P>(&args.run.workload));
    let endpoints = regions[0].clone();
    let options = driver_options(args, prepared, &endpoints)?;
    let beachd = args.target == TargetName::Beachd;
    let client = if beachd { Some(args.run.client(&endpoints)?) } else { None };
    let servers = Servers { endpoints, client };
    // The check comes first, because the clients of the run may take all of the server's
    // connections.
    let is_checked = args.run.writes() && !args.overwrite;
    let found = is_checked.then(|| match (&servers.client, args.target) {
        (Some(client), _) => others::in_beachd(client.clone(), &mut workload),
        (None, TargetName::Redis) => others::in_redis(&options, &mut workload),
        (None, _) => others::in_etcd(&options, &mut workload),
    });
    // The driver's error is clearer if the server is unreachable.
    let mut driver = Driver::connect_to_regions(protocol, options, &regions[1..])?;
    if let Some(found) = found.filter(|_| !prepared.stop.load(Ordering::Relaxed)) {
        let found = found.map_err(|e| {
            format!("cannot check for keys of other programs: {e}; nothing was written. --overwrite skips this check")
        })?;
        if let Some(advice) = found.advice(args.clean_up)? {
            say(format_args!("{advice}"));
        }
    }
    let measured = args.run.measure(&args.pace, &servers, |mut recorder, pace, until| {
        let summary = driver.run(&mut workload, &mut recorder, pace, until)?;
        Ok((recorder, summary))
    });
    let measured = measured.inspect_err(|_| {
        // After an error, `start` does not clean up.
        clean_up(args, &servers.endpoints);
    })?;
    let written = workload.stamped_keys();
    if !written.is_empty() {
        driver.read_back(&mut workload, &written)?;
    }
    Ok((driver.into_protocol(), measured))
}
