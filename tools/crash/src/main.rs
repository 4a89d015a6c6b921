//! `beach-crash`: tests recovery after crashes. See `beach_crash`.

#![expect(clippy::disallowed_methods, reason = "an entry point chooses its seed and directory")]

use beach_crash::cycle::{self, Summary};
use beach_crash::oracle::Violation;
use beach_crash::plan::Mode;
use beach_crash::point::Point;
use beach_crash::power::FileSystem;
use beach_crash::strike::Strike;
use beach_crash::workload::Workload;
use beach_crash::{Plant, RunOptions, TargetKind, daemon, engine, stop_when_asked};
use beachdb_env::Random;
use beachdb_env::os::OsRandom;
use beachdb_terminal::eprintln;
use clap::{Args, Parser, Subcommand};
use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

/// The defaults of `--writers` and `--keys`.
const WRITERS: u32 = 6;
const KEYS: u32 = 200;

/// Headings for the options of `run`.
const CRASHES: &str = "Crashes";
const WORKLOAD: &str = "Workload";

const EXAMPLES: &str = "\
Examples:
  beach-crash run                    100 cycles with the engine, 100 with beachd
  beach-crash run --target daemon --at flush_after_publish
  sudo beach-crash run --mode power  lose unsynced data, as in a power failure
  beach-crash replay /tmp/crash/failure-engine-7-3/artifact.json";

const NOTES: &str = "\
In each cycle, writers update the database until beach-crash kills it. beach-crash then restarts \
it, and compares its contents with the acknowledged writes. If they differ, it keeps the files and \
the expected contents as an artifact, which beach-crash replay checks again.

Output:
  Progress goes to stderr. The last line on stdout is \"N passed, M failed\". A
  replay command for each failure follows it.

Exit codes:
  0  all cycles passed
  1  a cycle failed, or Ctrl-C stopped the run after the current cycle
  2  usage error
  3  --mode power is not possible on this machine, or the saved files cannot
     reproduce the failure";

/// Kill BeachDB during writes, restart it, and check that no acknowledged write is lost.
#[derive(Parser)]
#[command(name = "beach-crash", version = beachdb_version::TEXT, before_help = beachdb_terminal::TAGLINE)]
#[command(after_help = EXAMPLES, after_long_help = format!("{EXAMPLES}\n\n{NOTES}"))]
struct Cli {
    /// Enable this planted bug in the database
    #[cfg(beach_planted)]
    #[arg(long, global = true)]
    planted: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run crash cycles
    Run(RunArgs),
    /// Check the saved files of a failure again
    Replay {
        /// The artifact.json of the failure
        artifact: PathBuf,
        /// Working directory [default: a temporary directory]
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// List the points for --at
    Points,
    /// Check that crashes reveal the planted bugs
    #[cfg(beach_planted)]
    Planted {
        /// Only look for these bugs
        #[arg(long, value_delimiter = ',')]
        only: Vec<String>,
        /// Give up on a bug after this many cycles
        #[arg(long, default_value_t = 200)]
        cycles: u64,
        /// Seed for the operations and the crashes
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// The child process of `run` that writes.
    #[command(hide = true)]
    Worker(WorkerArgs),
    /// A child process of `run`: `beachd`, which crashes itself at a given point.
    #[command(hide = true)]
    Daemon {
        #[command(flatten)]
        strike: Strike,
        /// `beachd` and its arguments.
        #[arg(last = true)]
        command: Vec<OsString>,
    },
    /// The child process of `run` that reads.
    #[command(hide = true)]
    Dump {
        #[arg(long)]
        data: PathBuf,
        #[arg(long)]
        writers: u32,
        #[arg(long)]
        keys: u32,
        /// Close the database at the end instead of waiting to be killed.
        #[arg(long)]
        close: bool,
    },
}

#[derive(Args)]
struct RunArgs {
    /// Number of cycles for each target
    #[arg(long, default_value_t = 100)]
    cycles: u64,
    /// Seed for the operations and the planned crashes [default: random; the seed is printed]
    #[arg(long)]
    seed: Option<u64>,
    /// Working directory, which is kept [default: a temporary directory, kept only after a failure]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The kind of crash
    #[arg(long, help_heading = CRASHES, value_enum, default_value_t = Mode::Kill)]
    mode: Mode,
    /// The file system for --mode power
    #[arg(long, help_heading = CRASHES, value_enum, default_value_t = FileSystem::Ext4)]
    file_system: FileSystem,
    /// Crash only at this point; repeatable [default: every point, and random moments]
    #[arg(long, help_heading = CRASHES, value_enum, hide_short_help = true)]
    at: Vec<Point>,
    /// What to crash; repeatable [default: the engine, then the daemon]
    #[arg(long, value_enum)]
    target: Vec<TargetKind>,
    /// Number of concurrent writers
    #[arg(long, help_heading = WORKLOAD, default_value_t = WRITERS, value_parser = clap::value_parser!(u32).range(1..=100))]
    writers: u32,
    /// Number of keys for each writer
    #[arg(long, help_heading = WORKLOAD, default_value_t = KEYS, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    keys: u32,
    /// The beachd program to start [default: the one next to beach-crash]. To crash at a point of
    /// --at, beach-crash runs its built-in copy of the server instead
    #[arg(long, hide_short_help = true)]
    beachd: Option<PathBuf>,
    /// Add a bug to the writers, to check that beach-crash finds it
    #[arg(long, help_heading = WORKLOAD, value_enum)]
    plant: Option<Plant>,
}

#[derive(Args)]
struct WorkerArgs {
    #[arg(long)]
    data: PathBuf,
    #[arg(long)]
    seed: u64,
    #[arg(long)]
    keys: u32,
    /// The number of each writer's next operation.
    #[arg(long, value_delimiter = ',')]
    next: Vec<u64>,
    #[arg(long, value_enum)]
    plant: Option<Plant>,
    #[command(flatten)]
    strike: Strike,
}

fn main() -> ExitCode {
    let cli = beachdb_terminal::pages::parse::<Cli>();
    // The server starts its own log.
    if !matches!(cli.command, Command::Daemon { .. }) {
        // Every cycle accepts the loss of a log on purpose.
        let level =
            env_logger::Env::default().default_filter_or("warn,beachdb_engine::db::salvage=error");
        env_logger::Builder::from_env(level).init();
    }
    #[cfg(beach_planted)]
    if let Some(name) = &cli.planted {
        let bug = beachdb_base::planted::Bug::by_name(name).expect("the name of a planted bug");
        beachdb_base::planted::select_everywhere(bug);
    }
    match cli.command {
        #[cfg(beach_planted)]
        Command::Run(args) => run(args, cli.planted),
        #[cfg(not(beach_planted))]
        Command::Run(args) => run(args, None),
        Command::Replay { artifact, dir } => {
            finish(in_directory(dir, |dir| cycle::replay(&artifact, dir)))
        }
        Command::Worker(args) => {
            let writers = u32::try_from(args.next.len()).unwrap_or(u32::MAX);
            let workload = Workload { seed: args.seed, writers, keys_per_writer: args.keys };
            child(engine::work(&args.data, args.strike, workload, &args.next, args.plant))
        }
        Command::Points => {
            let lines = Point::ALL.iter().map(|p| format!("{:<27} {}\n", p.to_string(), p.what()));
            // The reader may exit after the first lines (`| head`).
            drop(std::io::stdout().write_all(lines.collect::<String>().as_bytes()));
            ExitCode::SUCCESS
        }
        #[cfg(beach_planted)]
        Command::Planted { only, cycles, seed } => planted(&only, cycles, seed),
        Command::Daemon { strike, command } => child(daemon::serve(strike, command)),
        Command::Dump { data, writers, keys, close } => {
            // Which keys there are does not depend on the seed.
            let workload = Workload { seed: 0, writers, keys_per_writer: keys };
            child(engine::dump(&data, workload, close))
        }
    }
}

#[cfg(beach_planted)]
fn planted(only: &[String], cycles: u64, seed: u64) -> ExitCode {
    use beach_crash::planted::{PREY, hunt};
    let settings = RunOptions {
        seed,
        cycles,
        writers: WRITERS,
        keys_per_writer: KEYS,
        ..RunOptions::default()
    };
    let wanted = |name: &str| only.is_empty() || only.iter().any(|only| only == name);
    if let Some(name) = only.iter().find(|only| PREY.iter().all(|prey| prey.bug.name() != **only)) {
        eprintln!("beach-crash: unknown bug {name} in --only, or no crash reveals it");
        return ExitCode::from(2);
    }
    let (mut found, mut missed, mut not_here) = (0, 0, 0);
    for prey in PREY.iter().filter(|prey| wanted(prey.bug.name())) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let how = format!("{:?} {}", prey.mode, prey.target.name());
        let (count, seen) = match hunt(*prey, &settings, dir.path()) {
            Ok(Some((cycle, seen))) => (&mut found, format!("cycle {cycle}: {seen}")),
            Ok(None) => (&mut missed, "NOT FOUND".into()),
            Err(Violation::NotHere { what }) => {
                (&mut not_here, format!("not possible on this machine: {what}"))
            }
            Err(violation) => (&mut missed, format!("NOT TESTED: {violation}")),
        };
        *count += 1;
        let line = seen.lines().next().unwrap_or_default();
        println!("{:20} {how:13} {line}", prey.bug.name());
    }
    println!("{found} found, {missed} not found, {not_here} not possible on this machine");
    match (missed, not_here) {
        (0, 0) => ExitCode::SUCCESS,
        (0, _) => ExitCode::from(3),
        _ => ExitCode::FAILURE,
    }
}

fn run(args: RunArgs, planted: Option<String>) -> ExitCode {
    if let Some(point) = args.at.iter().find(|point| point.needs_a_leader()) {
        eprintln!(
            "beach-crash: {point} needs a follower that receives a snapshot; beach-crash run tests a single node"
        );
        return ExitCode::from(2);
    }
    let targets = match args.target.is_empty() {
        true => vec![TargetKind::Engine, TargetKind::Daemon],
        false => args.target,
    };
    let settings = RunOptions {
        seed: args.seed.unwrap_or_else(|| OsRandom::new().next_u64() >> 32),
        cycles: args.cycles,
        targets,
        writers: args.writers,
        keys_per_writer: args.keys,
        plant: args.plant,
        planted,
        beachd: args.beachd,
        mode: args.mode,
        file_system: args.file_system,
        points: args.at,
    };
    eprintln!("seed {}", settings.seed);
    stop_when_asked();
    finish(in_directory(args.dir, |dir| cycle::run(&settings, dir)))
}

/// Runs `work` in `dir`, or in a temporary directory that is kept only if it has an artifact.
fn in_directory(
    dir: Option<PathBuf>,
    work: impl FnOnce(&std::path::Path) -> Result<Summary, Violation>,
) -> Result<Summary, Violation> {
    let say = |what: &dyn std::fmt::Display| Violation::Failed { what: what.to_string() };
    if let Some(dir) = dir {
        std::fs::create_dir_all(&dir).map_err(|e| say(&format!("{}: {e}", dir.display())))?;
        return work(&dir);
    }
    let temp = tempfile::Builder::new().prefix("beach-crash-").tempdir().map_err(|e| say(&e))?;
    let summary = work(temp.path())?;
    if summary.artifacts.iter().any(|artifact| artifact.starts_with(temp.path())) {
        eprintln!("beach-crash: the files are kept in {}", temp.keep().display());
    }
    Ok(summary)
}

/// Prints the last line, and the command that repeats each failure.
fn finish(outcome: Result<Summary, Violation>) -> ExitCode {
    match outcome {
        Ok(summary) => {
            println!("{} passed, {} failed", summary.passed, summary.failed);
            for artifact in &summary.artifacts {
                println!("beach-crash replay {}", artifact.display());
            }
            if summary.stopped {
                eprintln!("beach-crash: stopped by a signal before the last cycle");
            }
            if summary.failed == 0 && !summary.stopped {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            }
        }
        Err(violation) => {
            eprintln!("beach-crash: {violation}");
            let not_here = matches!(violation, Violation::NotHere { .. });
            if not_here { ExitCode::from(3) } else { ExitCode::FAILURE }
        }
    }
}

fn child(outcome: Result<(), String>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(what) => {
            eprintln!("beach-crash worker: {what}");
            ExitCode::FAILURE
        }
    }
}
