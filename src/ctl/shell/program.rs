//! The program: runs the command of its arguments, a prompt, or a script.

use super::dispatch::{print_completions, run_any};
use super::{repl, script};
use crate::cli::any_command::AnyCommand;
use crate::cli::args::{Args, Command, Global};
use crate::cli::habits;
use crate::cluster::session::Session;
use crate::text::output::{Failure, Output};
use beachdb_base::ignored_variables;
use beachdb_terminal::pages;
use clap::{CommandFactory, FromArgMatches};
use std::io::{IsTerminal, Write};
use std::process::ExitCode;

/// Runs the program. With `--write-pages` it also writes the pages of `others`.
#[must_use]
pub fn main(others: &[clap::Command]) -> ExitCode {
    print_client_warnings();
    pages::write_if_asked::<Args>(others);
    let (global, command) = read_command_line().unwrap_or_else(|e| habits::advise(e).exit());
    for warning in ignored_variables("BEACHCTL_", &Args::command(), std::env::vars_os()) {
        eprintln!("beachctl: warning: {warning}");
    }
    let out = Output { json: global.json };
    // A shell runs this at its start, so it must not need the files that a session reads.
    if let Some(&Command::Completions { shell }) = command.as_ref().and_then(AnyCommand::released) {
        return print_completions(shell).map_or_else(|e| e.report(out), |()| ExitCode::SUCCESS);
    }
    // This command may have to create those files first.
    if let Some(AnyCommand::Cert(args)) = &command {
        return crate::admin::cert::run(out, args)
            .map_or_else(|e| e.report(out), |()| ExitCode::SUCCESS);
    }
    let mut session = match Session::new(global) {
        Ok(session) => session,
        Err(failure) => return failure.report(out),
    };
    let result = match command {
        Some(command) => run_any(&mut session, &command),
        None if std::io::stdin().is_terminal() => repl::run(&mut session),
        None => script::run(&mut session),
    };
    match result.and_then(|()| std::io::stdout().flush().map_err(Failure::from)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(session.out),
    }
}

/// The client library logs a warning when it moves to a different cluster.
fn print_client_warnings() {
    let mut logger = env_logger::Builder::new();
    logger.filter_module("beachdb_client", log::LevelFilter::Warn);
    logger.format(|out, record| writeln!(out, "beachctl: {}", record.args()));
    // A program that calls `main` may already have a logger, which then gets the warnings.
    drop(logger.try_init());
}

fn read_command_line() -> Result<(Global, Option<AnyCommand>), clap::Error> {
    let line = Args::command().try_get_matches()?;
    let command = line.subcommand().map(|_| AnyCommand::from_arg_matches(&line)).transpose()?;
    Ok((Global::from_arg_matches(&line)?, command))
}
