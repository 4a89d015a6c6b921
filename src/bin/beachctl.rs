//! `beachctl`: reads, writes, and administers a database from a shell. See [`beachdb_ctl`].

use clap::CommandFactory;
use std::process::ExitCode;

fn main() -> ExitCode {
    beachdb_env::os::use_builtin_name_lookup();
    beachdb_server::end_by_signals();
    beachdb_ctl::main(&[beachdb_server::Cli::command()])
}
