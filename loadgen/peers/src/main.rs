//! `beach-loadgen-etcd`: `beach-loadgen --target etcd`, as a separate build. See `--help`; `lib.rs`
//! lists the modules.

use beach_loadgen::args::{EtcdArgs, PaceArgs, RunArgs};
use beach_loadgen::outputs::say;
use beach_loadgen::watch::Servers;
use beach_loadgen::workload::Action;
use beach_peers::driver::{Driver, DriverOptions};
use beachdb_env::os::CachingAllocator;
use clap::Parser;
use std::process::ExitCode;
use std::sync::Arc;

const NOTES: &str = "\
Gets are linearizable (serializable = false). A batch is a transaction of puts; etcd allows 128 puts, or as many as its
--max-txn-ops. Each operation is one unary call. Clients share connections, as gRPC clients do: --clients and --conns are the
same as in etcd's own benchmark tool. All connections go to the leader, unless --spread is set. TLS requires version 1.3, which
etcd 3.5.0 to 3.5.7 do not support.

Examples:
  beach-loadgen-etcd --workload put --clients 64 --key-size 16 --value-size 100
  beach-loadgen-etcd --endpoints 127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379 --workload get --preload --clients 64
  beach-loadgen-etcd --workload put --clients 64 --sweep --duration 5s --html sweep.html

Exit code: 0 if the report is valid. 1 if the run failed or ended early, or if the report is INVALID. 2 for a usage error.

`beach-loadgen --help` lists the workloads. loadgen/report.schema.json describes every field of the JSON report.";

#[derive(Parser)]
#[command(
    name = "beach-loadgen-etcd",
    version,
    about = "Benchmark etcd over the network, like beach-loadgen",
    after_help = NOTES
)]
struct Args {
    #[command(flatten)]
    pace: PaceArgs,
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    etcd: EtcdArgs,
    /// Accepted because `beach-loadgen --target etcd` passes its arguments on
    #[arg(long, value_parser = ["etcd"], default_value = "etcd", hide = true)]
    target: String,
}

#[global_allocator]
static ALLOCATOR: CachingAllocator = CachingAllocator;

fn main() -> ExitCode {
    // The driver runs in this thread.
    CachingAllocator::cache_in_this_thread();
    let args = Args::parse();
    if let Err(message) = check_usage(&args) {
        say(format_args!("beach-loadgen-etcd: {message}"));
        return ExitCode::from(2);
    }
    match run(&args) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(message) => {
            say(format_args!("beach-loadgen-etcd: {message}"));
            ExitCode::FAILURE
        }
    }
}

fn check_usage(args: &Args) -> Result<(), String> {
    if args.etcd.conns.is_some_and(|conns| conns == 0 || conns > args.run.clients) {
        return Err("--conns must be at least 1 and at most --clients".into());
    }
    if args.run.spec().has(Action::Update) {
        return Err("--workload: update is not supported with --target etcd".into());
    }
    args.run.check_login(&args.target)?;
    args.pace.check()?;
    args.run.check()
}

/// Does all runs. Returns whether the report is valid.
fn run(args: &Args) -> Result<bool, String> {
    // The driver takes the workload for each run, and returns it.
    let mut workload = Some(args.run.workload()?);
    let endpoints = args.run.endpoints("127.0.0.1:2379")?;
    let prepared = args.run.prepare(&endpoints, args.pace.pace(), false)?;
    let driver = Driver::connect(DriverOptions {
        endpoints: endpoints.clone(),
        clients: args.run.clients,
        pipeline: args.run.pipeline,
        conns: args.etcd.conns(args.run.clients),
        spread: args.etcd.spread,
        timeout: args.run.timeout,
        tls: args.run.tls()?,
        progress: !args.run.quiet,
        interrupt: Arc::clone(&prepared.stop),
    })?;
    let servers = Servers { endpoints, client: None };
    let measured = args.run.measure(&args.pace, &servers, |recorder, pace, until| {
        let taken = workload.take().ok_or("the run before this one failed")?;
        let (back, recorder, summary) = driver.run(taken, recorder, pace, until)?;
        workload = Some(back);
        Ok((recorder, summary))
    })?;
    args.run.deliver(prepared, &args.target, &measured)
}
