//! `beach-bench`: benchmarks of the embedded engine, and of the machine's limits (`probe`,
//! `ideal`). See `--help`; `lib.rs` lists the modules.

use beach_loadgen::args::parse_size;
use beach_loadgen::embedded::{
    self, Beachdb, BenchOptions, BenchResult, BenchWorkload, Compression, EngineOptions, Leave,
};
use beach_loadgen::ideal::{self, IdealOptions, SyncMode};
use beach_loadgen::ideal_run::{KEYS, ProbeOptions};
use beach_loadgen::outputs::Output;
use beach_loadgen::probe;
use beach_loadgen::status::say;
use beach_loadgen::workload::{Mix, Workload, WorkloadOptions};
use beachdb_base::units::{parse_bytes, parse_duration};
use clap::{Parser, Subcommand};
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// The beginning of `--help`.
const ABOUT: &str = "\
Benchmark the storage engine without a server, and measure this machine

The engine runs inside this program, and one thread calls it. The workloads are similar to those \
of RocksDB's db_bench.";

/// The end of `-h`.
const EXAMPLES: &str = "\
Examples:
  beach-bench --workload fillrandom,readrandom,readseq --num 1000000
  beach-bench --workload fillrandom,readrandom --cache 64MiB --json bench.json
  beach-bench probe --dir /var/tmp --json probe.json";

/// The end of `--help`, after the examples.
const NOTES: &str = "\
Without --workload, these run: fillseq, fillrandom, overwrite, fillsync, fillbatchsync, \
fillrandom, readrandom, readmissing, readseq, seekrandom, and deleterandom.

fillseq, fillrandom, fillsync, and fillbatchsync start with an empty directory. The others use the \
data of the previous workload. If there is none, all keys are written first, which is not measured.

After a workload that writes, the engine finishes its flushes and compactions. ops/s does not \
include this time. Processor time, amplification, and sizes include this work.

Columns: cpu is the processor time per operation. w-amp, r-amp, and s-amp are write, read, and \
space amplification: bytes written, read, or stored for each byte of keys and values.

The ideal server is a reference for real ones. It syncs each request to a log and replies, and \
does nothing else. Start it, and measure it from another terminal:
  beach-bench ideal --listen 127.0.0.1:7499 --sync inline --dir /var/tmp
  beach-loadgen --endpoints 127.0.0.1:7499 --workload put --clients 64
With --followers 2, it runs as three nodes, each with a log of 256 MiB.";

/// The options that `-h` shows.
const COMMON_OPTIONS: [&str; 5] = ["workload", "num", "value_size", "dir", "json"];

const ENGINE: &str = "Engine";
const FILES: &str = "Files";

#[derive(Parser)]
#[command(
    name = "beach-bench",
    version = beachdb_version::TEXT,
    about = "Benchmark the storage engine without a server, and measure this machine",
    long_about = ABOUT,
    before_help = beachdb_terminal::TAGLINE,
    after_help = EXAMPLES,
    after_long_help = format!("{EXAMPLES}\n\n{NOTES}"),
    mut_args = hide_rare_option,
    args_conflicts_with_subcommands = true
)]
struct Args {
    /// Storage engine
    #[arg(long, value_parser = ["beachdb"], default_value = "beachdb")]
    engine: String,
    /// Workloads to run, in this order
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        hide_default_value = true,
        default_value = "fillseq,fillrandom,overwrite,fillsync,fillbatchsync,fillrandom,readrandom,readmissing,readseq,seekrandom,deleterandom"
    )]
    workload: Vec<BenchWorkload>,
    /// Number of keys
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=u64::from(u32::MAX)))]
    num: u64,
    /// Number of operations in the read workloads [default: --num]
    #[arg(long)]
    reads: Option<u64>,
    /// Number of operations in overwrite and deleterandom [default: --num]
    #[arg(long)]
    writes: Option<u64>,
    /// Size of each key
    #[arg(long, default_value_t = 16, value_parser = parse_size, value_name = "SIZE")]
    key_size: usize,
    /// Size of each value
    #[arg(long, default_value_t = 100, value_parser = parse_size, value_name = "SIZE")]
    value_size: usize,
    /// Seed of the random order of keys
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Size at which a memtable is flushed
    #[arg(long, default_value = "64MiB", value_parser = parse_bytes, value_name = "SIZE", help_heading = ENGINE)]
    memtable: u64,
    /// Size of the block cache
    #[arg(long, default_value = "256MiB", value_parser = parse_bytes, value_name = "SIZE", help_heading = ENGINE)]
    cache: u64,
    /// Compression of sstables
    #[arg(long, value_enum, default_value = "none", help_heading = ENGINE)]
    compression: Compression,
    /// Directory of the database; it must be empty or missing, and is removed at the end
    #[arg(long, default_value = "beach-bench-data", help_heading = FILES)]
    dir: PathBuf,
    /// Do not remove the database at the end
    #[arg(long, help_heading = FILES)]
    keep: bool,
    /// Use the database from an earlier run with --keep; --num and the sizes must be the same
    #[arg(long, help_heading = FILES)]
    existing: bool,
    /// Write the results as JSON, one object per workload (- for stdout)
    #[arg(long, value_name = "FILE", help_heading = FILES)]
    json: Option<PathBuf>,
    #[command(subcommand)]
    command: Option<Command>,
}

fn hide_rare_option(option: clap::Arg) -> clap::Arg {
    let is_common = COMMON_OPTIONS.contains(&option.get_id().as_str());
    option.hide_short_help(!is_common)
}

#[derive(Subcommand)]
enum Command {
    /// Measure the limits of this machine: append + fdatasync, requests over loopback, and an ideal
    /// server
    ///
    /// The ideal server syncs each request to a log and replies, and does nothing else. It is
    /// measured alone and with two followers.
    Probe {
        /// Directory for temporary files; use the file system of the data directory
        #[arg(long, default_value = ".")]
        dir: PathBuf,
        /// How long to run each measurement
        #[arg(long, default_value = "2s", value_parser = parse_duration)]
        duration: Duration,
        /// Size of each key
        #[arg(long, default_value_t = 16, value_parser = parse_size, value_name = "SIZE")]
        key_size: usize,
        /// Size of each value
        #[arg(long, default_value_t = 100, value_parser = parse_size, value_name = "SIZE")]
        value_size: usize,
        /// Measure only append + fdatasync, without servers
        #[arg(long)]
        files_only: bool,
        /// Write the results as JSON (- for stdout)
        #[arg(long, value_name = "FILE")]
        json: Option<PathBuf>,
    },
    /// Run the ideal server until it is killed
    ///
    /// It syncs each request to a log and replies, and does nothing else.
    Ideal {
        /// Address to listen on
        #[arg(long, default_value = "127.0.0.1:7499")]
        listen: SocketAddr,
        /// How the log is written and synced
        #[arg(long, value_enum, default_value = "inline")]
        sync: SyncMode,
        /// Directory of the log
        #[arg(long, default_value = ".")]
        dir: PathBuf,
        /// Size of the log; a full log is overwritten from the start
        #[arg(long, default_value = "256MiB", value_parser = parse_bytes)]
        log_size: u64,
        /// Number of followers; the server replies after a majority of all nodes, including itself,
        /// has synced
        #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=ideal::MAX_FOLLOWERS as u64))]
        followers: u64,
    },
}

fn main() -> ExitCode {
    let mut args = beachdb_terminal::pages::parse::<Args>();
    if let Err(message) = check_usage(&args) {
        say(format_args!("beach-bench: {message}"));
        return ExitCode::from(2);
    }
    let outcome = match args.command.take() {
        Some(command) => run(command),
        None => run_embedded(args),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            say(format_args!("beach-bench: {message}"));
            ExitCode::FAILURE
        }
    }
}

/// Checks the number of keys and the sizes.
fn check_usage(args: &Args) -> Result<(), String> {
    let (keys, key_size, value_size) = match args.command {
        None => (args.num, args.key_size, args.value_size),
        Some(Command::Probe { key_size, value_size, .. }) => (KEYS, key_size, value_size),
        Some(Command::Ideal { .. }) => return Ok(()),
    };
    let mix = Mix::Put;
    let seed = args.seed;
    let preloaded = true;
    Workload::new(WorkloadOptions { mix, keys, key_size, value_size, seed, preloaded }).map(drop)
}

fn run_embedded(args: Args) -> Result<(), String> {
    let options = BenchOptions {
        workloads: args.workload,
        num: args.num,
        reads: args.reads,
        writes: args.writes,
        key_size: args.key_size,
        value_size: args.value_size,
        dir: args.dir,
        seed: args.seed,
        engine: EngineOptions {
            memtable_bytes: usize::try_from(args.memtable).map_err(|e| e.to_string())?,
            cache_bytes: args.cache,
            compression: args.compression,
            ..EngineOptions::default()
        },
        existing: args.existing,
        settle: true,
        leave: if args.keep { Leave::Closed } else { Leave::Nothing },
    };
    let json = args.json.as_deref().map(Output::begin).transpose()?;
    let to_stdout = json.as_ref().is_some_and(Output::is_stdout);
    let mut lines = String::new();
    if !to_stdout {
        println!("{}", BenchResult::text_header());
    }
    embedded::run::<Beachdb>(&options, |result| {
        if to_stdout {
            println!("{}", result.to_json());
        } else {
            println!("{}", result.to_text());
        }
        lines.push_str(&result.to_json());
        lines.push('\n');
    })?;
    match json {
        Some(json) if !to_stdout => json.write_text(&lines),
        _ => Ok(()),
    }
}

fn run(command: Command) -> Result<(), String> {
    match command {
        Command::Probe { dir, duration, key_size, value_size, files_only, json } => {
            let options = ProbeOptions { dir, duration, key_size, value_size, files_only };
            let json = json.as_deref().map(Output::begin).transpose()?;
            let report = probe::run(&options)?;
            json.map_or(Ok(()), |json| json.write_json(&report))
        }
        Command::Ideal { listen, sync, dir, log_size, followers } => {
            let ready = |address| {
                println!("ideal ready listen={address}");
                // The server also runs without a reader of its output.
                drop(std::io::stdout().flush());
            };
            let followers = followers as usize;
            let options = IdealOptions { listen, dir, sync, log_bytes: log_size, followers };
            ideal::serve(&options, ready, &AtomicBool::new(false)).map_err(|e| e.to_string())
        }
    }
}
