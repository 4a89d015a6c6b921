//! `beach-sim`: simulated clusters with injected faults. See `beach_sim`.

use beach_sim::artifact::Artifact;
use beach_sim::child::{self, Job, Worker};
use beach_sim::faults::TimedFault;
use beach_sim::film::Reel;
use beach_sim::hooks::Violation;
use beach_sim::run::{record, run};
use beach_sim::shape::{Begin, MAX_NODES, RunOptions};
use beach_sim::swarm::{Summary, SwarmOptions, swarm};
use beachdb_page::lessons::Lesson;
use beachdb_terminal::eprintln;
use clap::{Args, Parser, Subcommand};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// The heading of the options about results.
const OUTPUT: &str = "Failures and output";

const EXAMPLES: &str = "\
Examples:
  beach-sim run --seed 7                        three nodes for one minute
  beach-sim run --seed 7 --nodes 5 --minutes 10 --trace > trace.txt
  beach-sim run --seed 7 --html run.html        a page that replays the run
  beach-sim lesson figure-8 --html lesson.html  a page about a case of Raft
  beach-sim swarm --seconds 60 --jobs 2         as many clusters as fit in 60 s
  beach-sim replay beach-sim-artifacts/seed-7-liveness.json --trace";

const NOTES: &str = "\
A run simulates the network, the disks, the clocks, and the clients of a cluster, and injects \
faults. Time is simulated too. The seed determines everything, so a failure can be repeated.

If a run fails, beach-sim removes the faults that are not needed to reproduce the failure. It \
writes the remaining faults to an artifact, which beach-sim replay runs again, and a page that \
opens at the broken rule.

Output:
  The last line is \"N passed, M failed\". A replay command for each failure
  follows it.

Exit codes:
  0  all runs passed
  1  a run failed
  2  usage error";

/// Test BeachDB clusters in a deterministic simulation with injected faults.
#[derive(Parser)]
#[command(name = "beach-sim", version = beachdb_version::TEXT, before_help = beachdb_terminal::TAGLINE)]
#[command(after_help = EXAMPLES, after_long_help = format!("{EXAMPLES}\n\n{NOTES}"))]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Enable this planted bug
    #[cfg(beach_planted)]
    #[arg(long, global = true)]
    planted: Option<String>,
}

#[derive(Subcommand)]
enum Command {
    /// Simulate one cluster
    Run(RunArgs),
    /// Simulate many clusters, each with its own seed
    Swarm(SwarmArgs),
    /// Repeat a failure from its artifact
    Replay {
        /// The file that beach-sim wrote for the failure
        artifact: PathBuf,
        /// Print every event to stdout
        #[arg(long)]
        trace: bool,
        /// Write a page that replays the run
        #[arg(long, value_name = "FILE", conflicts_with = "json")]
        html: Option<PathBuf>,
        /// Print the results as one JSON document
        #[arg(long)]
        json: bool,
    },
    /// Write a page that explains the log, the storage engine, or Raft step by step
    Lesson {
        /// The lesson
        #[arg(value_parser = Lesson::all().iter().map(|lesson| lesson.name).collect::<Vec<_>>())]
        name: String,
        /// The file for the page. It links to the next lesson as NAME.html in the same directory
        #[arg(long, value_name = "FILE")]
        html: PathBuf,
    },
    /// Check that the simulator finds each planted bug, and print a table of the results
    #[cfg(beach_planted)]
    Planted(PlantedArgs),
    /// Run a real node with the bug of `--planted`: a program name, and the arguments of `beachd`.
    #[cfg(beach_planted)]
    #[command(hide = true)]
    Beachd {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
        arguments: Vec<std::ffi::OsString>,
    },
    /// The child process of `run` and `swarm`: reads jobs from stdin, and writes reports to stdout.
    #[command(hide = true)]
    Worker,
}

#[derive(Args)]
struct RunArgs {
    /// Seed that determines the whole run, including its faults
    #[arg(long)]
    seed: u64,
    /// Number of nodes, 1 to 7
    #[arg(long, default_value_t = 3, value_parser = parse_nodes)]
    nodes: usize,
    /// Simulated minutes with faults
    #[arg(long, default_value_t = 1.0, value_parser = parse_minutes)]
    minutes: f64,
    /// How the cluster is formed
    #[arg(long, value_enum, default_value_t)]
    begin: Begin,
    /// Print every event to stdout. If the run fails, no faults are removed, and no artifact is
    /// written
    #[arg(long, help_heading = OUTPUT)]
    trace: bool,
    /// Write a page that replays the run. As with --trace, no artifact is written
    #[arg(long, value_name = "FILE", help_heading = OUTPUT, conflicts_with_all = ["json", "twice"])]
    html: Option<PathBuf>,
    /// Run the seed twice, and fail if the runs differ
    #[arg(long)]
    twice: bool,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
struct SwarmArgs {
    /// Start no further runs after this many seconds
    #[arg(long, required_unless_present = "seeds")]
    seconds: Option<u64>,
    /// Start no further runs after this many seeds
    #[arg(long)]
    seeds: Option<u64>,
    /// Number of runs in parallel
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: u16,
    /// The first seed; the others follow in order
    #[arg(long, default_value_t = 1)]
    start_seed: u64,
    /// Number of nodes in each cluster [default: 1 to 7, depending on the seed]
    #[arg(long, value_parser = parse_nodes)]
    nodes: Option<usize>,
    /// Simulated minutes with faults in each run
    #[arg(long, default_value_t = 1.0, value_parser = parse_minutes)]
    minutes: f64,
    /// How each cluster is formed [default: depends on the seed]
    #[arg(long, value_enum)]
    begin: Option<Begin>,
    /// Run every seed twice, and fail if the runs differ [default: every seventh seed]
    #[arg(long)]
    twice: bool,
    #[command(flatten)]
    common: Common,
}

#[cfg(beach_planted)]
#[derive(Args)]
struct PlantedArgs {
    /// Only look for these bugs
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Give up on a bug after this many seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Simulated minutes with faults in each run
    #[arg(long, default_value_t = 1.0, value_parser = parse_minutes)]
    minutes: f64,
    /// Number of bugs to look for in parallel
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: u16,
    /// The first seed; the others follow in order [default: the bug's stored seed, and then 1]
    #[arg(long)]
    start_seed: Option<u64>,
    /// Store the seeds that find the bugs, so that the next run tries them first
    #[arg(long)]
    store: bool,
    /// Print the results as one JSON document
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
struct Common {
    /// Spend up to this many seconds on removing unnecessary faults from a failed run; 0 keeps all
    /// faults
    #[arg(long, default_value_t = 60, help_heading = OUTPUT)]
    shrink_seconds: u64,
    /// Directory for the artifacts of failures
    #[arg(long, default_value = "beach-sim-artifacts", help_heading = OUTPUT)]
    artifacts: PathBuf,
    /// Print the results as one JSON document
    #[arg(long, help_heading = OUTPUT)]
    json: bool,
}

fn parse_nodes(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(nodes) if (1..=MAX_NODES).contains(&nodes) => Ok(nodes),
        _ => Err(format!("must be 1 to {MAX_NODES}")),
    }
}

fn parse_minutes(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(minutes) if minutes > 0.0 && minutes <= 100_000.0 => Ok(minutes),
        _ => Err("must be above 0 and at most 100000".into()),
    }
}

fn main() -> ExitCode {
    let cli = beachdb_terminal::pages::parse::<Cli>();
    // A real node starts its own log.
    #[cfg(beach_planted)]
    let simulates = !matches!(cli.command, Command::Beachd { .. });
    #[cfg(not(beach_planted))]
    let simulates = true;
    if simulates {
        env_logger::Builder::from_env(env_logger::Env::default().default_filter_or("off")).init();
    }
    #[cfg(beach_planted)]
    if let Some(name) = &cli.planted {
        let Some(bug) = beachdb_base::planted::Bug::by_name(name) else {
            eprintln!("beach-sim: unknown bug {name} in --planted; see src/base/planted.rs");
            return ExitCode::from(2);
        };
        beachdb_base::planted::select_everywhere(bug);
    }
    match cli.command {
        #[cfg(beach_planted)]
        Command::Planted(args) => planted(&args),
        #[cfg(beach_planted)]
        Command::Beachd { arguments } => beachd(arguments),
        Command::Run(args) if args.trace || args.html.is_some() => {
            let RunArgs { seed, nodes, minutes, begin, trace, html, .. } = args;
            run_here(&RunOptions { seed, nodes, minutes, begin }, None, trace, html)
        }
        Command::Run(args) => {
            let options = SwarmOptions {
                start_seed: args.seed,
                time: None,
                seeds: Some(1),
                nodes: Some(args.nodes),
                begin: Some(args.begin),
                minutes: args.minutes,
                jobs: 1,
                twice: args.twice,
                shrink: Duration::from_secs(args.common.shrink_seconds),
                artifacts: args.common.artifacts,
                progress: !args.common.json,
            };
            finish(swarm(options), args.common.json)
        }
        Command::Swarm(args) => {
            let options = SwarmOptions {
                start_seed: args.start_seed,
                time: args.seconds.map(Duration::from_secs),
                seeds: args.seeds,
                nodes: args.nodes,
                begin: args.begin,
                minutes: args.minutes,
                jobs: args.jobs.into(),
                twice: args.twice,
                shrink: Duration::from_secs(args.common.shrink_seconds),
                artifacts: args.common.artifacts,
                progress: !args.common.json,
            };
            finish(swarm(options), args.common.json)
        }
        Command::Replay { artifact, trace, html, json } => replay(&artifact, trace, html, json),
        Command::Lesson { name, html } => {
            let lesson = Lesson::named(&name).expect("clap has checked the name");
            write_page(&html, &lesson.record().html())
                .map_or_else(|e| fail(&e), |()| ExitCode::SUCCESS)
        }
        Command::Worker => match child::serve() {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => fail(&error),
        },
    }
}

/// `planted`. Exit code 1 if a bug is not found.
#[cfg(beach_planted)]
fn planted(args: &PlantedArgs) -> ExitCode {
    use beach_sim::planted::{HuntOptions, hunt_all, prey, stored, table};
    use beachdb_base::planted::Bug;
    let mut bugs = Vec::new();
    for name in &args.only {
        let Some(bug) = Bug::by_name(name) else {
            let all: Vec<&str> = Bug::ALL.iter().map(|bug| bug.name()).collect();
            eprintln!(
                "beach-sim: unknown bug {name} in --only; the planted bugs are {}",
                all.join(", ")
            );
            return ExitCode::from(2);
        };
        bugs.push(bug);
    }
    let options = HuntOptions {
        bugs: if bugs.is_empty() { prey() } else { bugs },
        time: Duration::from_secs(args.seconds),
        minutes: args.minutes,
        jobs: args.jobs.into(),
        start_seed: args.start_seed,
        progress: !args.json,
    };
    let hunts = match hunt_all(&options) {
        Ok(hunts) => hunts,
        Err(error) => return fail(&error),
    };
    if args.store
        && let Err(error) = stored::update(&hunts)
    {
        return fail(&error);
    }
    if args.json {
        match serde_json::to_string(&hunts) {
            Ok(text) => println!("{text}"),
            Err(error) => return fail(&error),
        }
    } else {
        print!("{}", table(&hunts));
    }
    let found = hunts.iter().filter(|hunt| hunt.found_by.is_some()).count();
    eprintln!("{found} found, {} not found", hunts.len() - found);
    ExitCode::from(u8::from(found < hunts.len()))
}

/// As `main.rs` does it.
#[cfg(beach_planted)]
fn beachd(arguments: Vec<std::ffi::OsString>) -> ExitCode {
    use beachdb_env::os::{OsClock, OsDisk};
    use beachdb_server::{self as server, Logging, config::Given};
    use std::sync::Arc;
    let (_, given) = Given::read(arguments).unwrap_or_else(|e| e.exit());
    let loaded = match given.load(&OsDisk::new()) {
        Ok(loaded) => loaded,
        Err(problems) => return fail(&format!("{:?}", problems.0)),
    };
    let logging = match Logging::start(&loaded, Arc::new(OsClock::new())) {
        Ok(logging) => logging,
        Err(error) => return fail(&error),
    };
    let reloader = server::Reloader::new(given, loaded, logging, Arc::new(OsDisk::new()));
    match server::run(reloader, None) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error),
    }
}

fn fail(error: &dyn std::fmt::Display) -> ExitCode {
    eprintln!("beach-sim: {error}");
    ExitCode::FAILURE
}

/// Prints a document, and returns `code` unless that fails.
fn print_json(document: &impl serde::Serialize, code: ExitCode) -> ExitCode {
    match serde_json::to_string(document) {
        Ok(text) => println!("{text}"),
        Err(error) => return fail(&error),
    }
    code
}

/// Runs in this process, with the trace on stdout, or with a page, or both.
fn run_here(
    options: &RunOptions,
    plan: Option<Vec<TimedFault>>,
    trace: bool,
    html: Option<PathBuf>,
) -> ExitCode {
    let Some(path) = html else {
        let report = run(options, plan, trace);
        return end_of_one(report.violation.map(|v| v.to_string()), report.hash);
    };
    let reel = Reel::new(options);
    // A failed assertion of a node ends the process, and its page is wanted most.
    let (of_panic, at_panic, report_panic) = (reel.clone(), path.clone(), std::panic::take_hook());
    std::panic::set_hook(Box::new(move |panic| {
        report_panic(panic);
        let page = of_panic.html(Some(&Violation::new("panic", panic.to_string())));
        if let Some(Err(error)) = page.map(|page| write_page(&at_panic, &page)) {
            _ = fail(&error); // the panic decides the exit code
        }
    }));
    let report = record(options, plan, trace, Some(&reel));
    let page = reel.html(report.violation.as_ref()).expect("the run has ended");
    match write_page(&path, &page) {
        Ok(()) => end_of_one(report.violation.map(|v| v.to_string()), report.hash),
        Err(error) => fail(&error),
    }
}

#[expect(clippy::disallowed_methods, reason = "the page is a file of this machine")]
fn write_page(path: &Path, page: &str) -> Result<(), String> {
    std::fs::write(path, page).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// Prints the last lines of a single run.
fn end_of_one(violation: Option<String>, hash: u64) -> ExitCode {
    println!("trace hash {hash:016x}");
    match violation {
        None => {
            println!("1 passed, 0 failed");
            ExitCode::SUCCESS
        }
        Some(violation) => {
            println!("{violation}");
            println!("0 passed, 1 failed");
            ExitCode::FAILURE
        }
    }
}

fn replay(path: &Path, trace: bool, html: Option<PathBuf>, json: bool) -> ExitCode {
    let artifact = match Artifact::load(path) {
        Ok(artifact) => artifact,
        Err(error) => {
            eprintln!("beach-sim: {error}");
            return ExitCode::from(2);
        }
    };
    if trace || html.is_some() {
        return run_here(&artifact.options, Some(artifact.plan), trace, html);
    }
    let job = Job { options: artifact.options, plan: Some(artifact.plan) };
    match Worker::new(Duration::from_secs(600)).run(&job) {
        Err(error) => fail(&error),
        Ok(report) if json => {
            print_json(&report, ExitCode::from(u8::from(report.violation.is_some())))
        }
        Ok(report) => end_of_one(report.violation.map(|v| v.to_string()), report.hash),
    }
}

/// Prints the figures, the verdict, and the command that repeats each failure.
fn finish(outcome: std::io::Result<Summary>, json: bool) -> ExitCode {
    let summary = match outcome {
        Ok(summary) => summary,
        Err(error) => return fail(&error),
    };
    let code = if summary.is_good() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    if json {
        return print_json(&summary, code);
    }
    let seeds = summary.passed + summary.failed;
    for (mark, times) in &summary.marks.0 {
        println!("{times:>10}  {mark}");
    }
    println!(
        "{seeds} seeds in {:.1} s: {:.1} seeds/min, {:.2} cluster-hours/min, {:.1} acknowledged operations per simulated \
         second, {:.2} us per event",
        summary.wall_seconds,
        seeds as f64 * 60.0 / summary.wall_seconds,
        summary.hours_per_minute(),
        summary.ops_per_second(),
        summary.wall_seconds * 1e6 / summary.events.max(1) as f64
    );
    for complaint in &summary.complaints {
        println!("FAILED: {complaint}");
    }
    for failure in &summary.failures {
        println!("seed {}: {}", failure.seed, failure.violation);
    }
    for page in summary.failures.iter().filter_map(|f| f.page.as_ref()) {
        println!("open {} to see the failure", page.display());
    }
    println!("{} passed, {} failed", summary.passed, summary.failed);
    let planted = child::planted_bug().map(|bug| format!(" --planted {bug}")).unwrap_or_default();
    for artifact in summary.failures.iter().filter_map(|f| f.artifact.as_ref()) {
        println!("beach-sim replay {}{planted}", artifact.display());
    }
    code
}
