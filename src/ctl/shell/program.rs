//! The program: runs the command of its arguments, a prompt, or a script.

use super::dispatch::{print_completions, run};
use super::{repl, script};
use crate::cli::args::{Args, Command};
use crate::cli::habits;
use crate::cluster::session::Session;
use crate::text::output::{Failure, Output};
use beachdb_base::ignored_variables;
use beachdb_terminal::pages;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use std::io::{IsTerminal, Write};
use std::process::ExitCode;

/// Runs the program. With `--write-pages` it also writes the pages of `others`.
pub fn main(others: &[clap::Command]) -> ExitCode {
    print_client_warnings();
    pages::write_if_asked::<Args>(others);
    let mut parser = Args::command();
    let line = parser.try_get_matches_from_mut(std::env::args_os());
    let line = line.unwrap_or_else(|e| habits::advise(e).exit());
    let Args { mut global, command } = Args::from_arg_matches(&line).unwrap_or_else(|e| e.exit());
    let out = Output { json: global.flags.json };
    // A shell runs this at its start, so it must not need the files that a session reads.
    if let Some(&Command::Completions { shell }) = command.as_ref() {
        return print_completions(shell).map_or_else(|e| e.report(out), |()| ExitCode::SUCCESS);
    }
    if let Err(failure) = check_variables(&parser, &line) {
        return failure.report(out);
    }
    // This command may have to create those files first.
    if let Some(Command::Cert(args)) = &command {
        return crate::admin::cert::run(out, args)
            .map_or_else(|e| e.report(out), |()| ExitCode::SUCCESS);
    }
    // It uses only peer ports, and the first token exists only afterwards.
    if let Some(Command::Init(_)) = &command {
        global.login = beachdb_client::LoginArgs::default();
    }
    let mut session = match Session::new(global) {
        Ok(session) => session,
        Err(failure) => return failure.report(out),
    };
    let result = match command {
        Some(command) => run(&mut session, &command),
        None if std::io::stdin().is_terminal() => repl::run(&mut session),
        None => script::run(&mut session),
    };
    match result.and_then(|()| std::io::stdout().flush().map_err(Failure::from)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(session.out),
    }
}

/// The client library logs a warning when it moves to a restored cluster.
fn print_client_warnings() {
    let mut logger = env_logger::Builder::new();
    logger.filter_module("beachdb_client", log::LevelFilter::Warn);
    logger.format(|out, record| writeln!(out, "beachctl: {}", record.args()));
    // A program that calls `main` may already have a logger, which then gets the warnings.
    drop(logger.try_init());
}

/// Refuses a misspelled variable, because the command would use another database or user.
fn check_variables(parser: &clap::Command, line: &ArgMatches) -> Result<(), Failure> {
    let has_flag = |flag: &clap::Arg| {
        flag.get_env().is_some()
            && line.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine)
    };
    for variable in ignored_variables("BEACHCTL_", parser, has_flag, std::env::vars_os()) {
        if variable.is_misspelled {
            return Err(Failure::Usage(format!(
                "{variable} Correct or unset it; nothing was sent"
            )));
        }
        eprintln!("beachctl: warning: {variable}");
    }
    Ok(())
}
