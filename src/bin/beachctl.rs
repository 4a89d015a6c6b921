//! `beachctl`: reads, writes, and administers a database from a shell. See [`beachdb_ctl`].

use clap::CommandFactory;
use std::process::ExitCode;

fn main() -> ExitCode {
    beachdb_env::os::use_builtin_name_lookup();
    beachdb_server::end_by_signals();
    if let Some(node) = beachdb_server::PodNode::find_unless("--endpoints", "BEACHCTL_ENDPOINTS") {
        for (name, value) in node.variables().filter(|(name, _)| std::env::var_os(name).is_none()) {
            // SAFETY: no other thread exists yet.
            unsafe { std::env::set_var(name, value) };
        }
    }
    beachdb_ctl::main(&[beachdb_server::Cli::command()])
}
