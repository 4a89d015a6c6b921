//! `beachd`: the daemon and its other commands. This file handles the arguments, the configuration,
//! and the exit codes. Everything else is in [`beachdb_server`].
//!
//! Exit codes: 0 stopped as asked, 1 failed, 2 wrong usage.

use beachdb_env::os::{self, CachingAllocator, OsClock, OsDisk, OsRandom};
use beachdb_env::{Env, ReservingDisk};
use beachdb_server::config::{self, Given, ShowError};
use beachdb_server::etcd_flags::{self, CommandLine, Invocation};
use beachdb_server::{self as server, Command, DemoArgs, Logging, etcd_dir};
use clap::CommandFactory;
use clap::parser::ValueSource;
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

#[cfg(beach_planted)]
compile_error!("beachd is never built with planted bugs: build -p beach-sim");

/// The longest time that the end of the process waits until its error is written.
const STDERR_TIMEOUT: Duration = Duration::from_secs(1);

#[global_allocator]
static ALLOCATOR: CachingAllocator = CachingAllocator;

fn main() {
    // The event loop runs in this thread.
    CachingAllocator::cache_in_this_thread();
    os::release_large_blocks();
    os::use_builtin_name_lookup();
    std::process::exit(run());
}

fn run() -> i32 {
    server::keep_files_from_others();
    os::ignore_file_size_signal();
    let line = match etcd_flags::translate(std::env::args_os(), std::env::vars_os(), &OsDisk::new())
    {
        Invocation::Run(line) => line,
        Invocation::Print(text) => return code(io::stdout().write_all(text.as_bytes())),
        Invocation::Refuse(problems) => return refuse(&problems),
    };
    // The demo takes none of the daemon's settings.
    if line.words.get(1).is_some_and(|word| word == "demo") {
        return run_demo(&line.words[1..]);
    }
    // Wrong flags, --help, and --version end the process here: 2, 0, and 0.
    let (cli, given) = match Given::read(&line.words) {
        Ok(read) => read,
        Err(e) if line.needs_escapes() && e.use_stderr() => return refuse(&[line.reword(&e)]),
        Err(e) => e.exit(),
    };
    let warn_about_flags = || {
        warn(&given.warnings());
        warn(&line.warnings);
    };
    let restore = match &cli.command {
        None => None,
        Some(Command::Restore(args)) if !args.no_start => Some(args),
        Some(command) => {
            warn_about_flags();
            return run_command(command, &given, &line);
        }
    };
    // Printing a warning starts a thread, which would create a second arena. So tune the allocator
    // first.
    let config = given.load(&OsDisk::new()).inspect(server::fit_allocator);
    warn_about_flags();
    let config = match config {
        Ok(config) => config,
        Err(e) => return wrong(&e, &line),
    };
    warn(&Vec::from_iter(config.warnings.iter().map(|warning| line.reword(warning))));
    if let Err(why) = given.check_new_directory(&OsDisk::new(), &config) {
        return refuse(&[why]);
    }
    server::keep_modes_of(&config.data_dir());
    if let Err(e) = server::check_start(&OsDisk::new(), &config) {
        return code(Err(e));
    }
    let logging = match Logging::start(&config, Arc::new(OsClock::new())) {
        Ok(logging) => logging,
        Err(e) => return code(Err(format!("cannot start the log: {e}"))),
    };
    line.log_ignored();
    let reloader = server::Reloader::new(given, config, logging, Arc::new(OsDisk::new()));
    code(server::run(reloader, restore).map_err(|e| line.reword(&e)))
}

/// The demo may choose other ports only if the user has named none.
fn run_demo(words: &[OsString]) -> i32 {
    let matches = DemoArgs::command().get_matches_from(words);
    let port = *matches.get_one("port").expect("it has a default");
    code(beachdb_demo::run(port, matches.value_source("port") == Some(ValueSource::DefaultValue)))
}

/// The commands that run no daemon.
fn run_command(command: &Command, given: &Given, line: &CommandLine) -> i32 {
    server::end_by_signals();
    warn(line.ignored_warning().as_slice());
    let mut random = OsRandom::new();
    let mut input = io::stdin().lock();
    let mut out = io::stdout().lock();
    let disk = OsDisk::new();
    let dir = match command {
        Command::Rejoin(args) => Some(&args.data_dir),
        Command::Recover(args) => Some(&args.data_dir),
        Command::Verify(args) => Some(&args.data_dir),
        _ => None,
    };
    if let Some(dir) = dir {
        if let Err(e) = etcd_dir::check(&disk, dir, None) {
            return code(Err(e));
        }
        server::keep_modes_of(dir);
        keep_owner_of(dir, None);
    }
    match command {
        Command::Rejoin(args) => {
            let disk = disk_with_reserve(&args.data_dir);
            code(server::rejoin::run(args, &disk, &mut random, &mut input, &mut out))
        }
        Command::Recover(args) => {
            let env = Env { disk: Arc::new(disk_with_reserve(&args.data_dir)), ..os::env() };
            code(server::recover::run(args, &env, &mut random, &mut input, &mut out))
        }
        Command::Restore(args) => match given.load(&disk) {
            Ok(config) => {
                warn(&config.warnings);
                if let Err(why) = given.check_new_directory(&disk, &config) {
                    return refuse(&[why]);
                }
                keep_owner_of(&config.data_dir(), server::restore::raft_dir(&config).as_deref());
                code(server::restore::run(args, &config, &os::env(), &mut random, &mut out))
            }
            Err(e) => wrong(&e, line),
        },
        Command::Verify(args) => code(server::restore::verify(args, &os::env(), &mut out)),
        Command::Export(args) => code(server::export::run(args, &os::env(), &mut out)),
        Command::CheckConfig(args) => {
            shown(config::check_config(given, args.json, &disk, &mut out), line)
        }
        Command::Health(args) => match server::PodNode::find_unless("--http", "BEACHD_HTTP") {
            Some(node) => code(node.ping()),
            None => code(server::health::run(args)),
        },
        Command::PrintConfig(args) => {
            shown(config::print_config(given, args.json, &disk, &mut out), line)
        }
    }
}

/// A repair is more urgent than the owner of its files, so a failure is only a warning.
fn keep_owner_of(dir: &Path, raft_dir: Option<&Path>) {
    let node_dir = server::further_region(dir).map(|(node_dir, _)| node_dir);
    if let Err(e) = os::keep_owner_of(dir, node_dir.as_deref(), raft_dir) {
        warn(&[format!(
            "new files will belong to root ({e}); run chown -R before the service starts"
        )]);
    }
}

/// The reserve file may have the last free bytes, so a repair must be able to use them.
fn disk_with_reserve(data_dir: &Path) -> ReservingDisk {
    ReservingDisk::new(Arc::new(OsDisk::new()), data_dir.to_owned())
}

fn shown(result: Result<Vec<String>, ShowError>, line: &CommandLine) -> i32 {
    match result {
        Err(ShowError::Problems(problems)) => wrong(&problems, line),
        other => code(other.map(|warnings| warn(&warnings))),
    }
}

/// Reports settings that are accepted and look like mistakes.
fn warn(warnings: &[String]) {
    if !warnings.is_empty() {
        print_error(
            warnings.iter().map(|warning| format!("beachd: warning: {warning}\n")).collect(),
        );
    }
}

/// Reports all problems of the settings, and returns the exit code.
fn wrong(problems: &config::Problems, line: &CommandLine) -> i32 {
    refuse(&Vec::from_iter(problems.0.iter().map(|problem| line.reword(problem))))
}

fn refuse(problems: &[impl std::fmt::Display]) -> i32 {
    let lines: Vec<String> = problems.iter().map(|p| format!("beachd: {p}\n")).collect();
    print_error(lines.concat());
    2
}

/// The exit code. An error is written to stderr first.
fn code<E: std::fmt::Display>(result: Result<(), E>) -> i32 {
    match result {
        Ok(()) => 0,
        Err(e) => {
            print_error(format!("beachd: {e}\n"));
            1
        }
    }
}

/// `eprintln!` panics if stderr is closed, and blocks permanently if its reader has stopped.
fn print_error(text: String) {
    drop(os::within(STDERR_TIMEOUT, move || io::stderr().write_all(text.as_bytes())));
}
