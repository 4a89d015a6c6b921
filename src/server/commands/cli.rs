//! [`Cli`]: the command line of `beachd`, with the environment as a fallback.

pub(crate) mod help;

use super::export::ExportArgs;
use super::health::HealthArgs;
use super::recover::RecoverArgs;
use super::rejoin::RejoinArgs;
use super::restore::{RestoreArgs, VerifyArgs};
use crate::config::etcd_flags::{self, FORCED, MEMBER, MemberFlags, TRANSLATED};
use crate::config::{Given, Origin, Purpose, ShowArgs, Values};
use beachdb_base::ignored_variables;
use beachdb_env::os::path_parser;
use clap::{CommandFactory, FromArgMatches};
use std::ffi::OsString;
use std::path::PathBuf;

/// The command line.
#[derive(clap::Parser, Debug, Default)]
#[command(
    name = "beachd",
    version = beachdb_version::TEXT,
    before_help = beachdb_terminal::TAGLINE,
    about = "The BeachDB server",
    after_help = format!("{}\n\n{}", help::EXAMPLES, beachdb_base::units::NOTATION),
    arg = clap::Arg::new(TRANSLATED).long(TRANSLATED).action(clap::ArgAction::SetTrue).global(true).hide(true),
    arg = clap::Arg::new(MEMBER).long(MEMBER).value_parser(parse_member).global(true).hide(true),
    arg = clap::Arg::new(FORCED).long(FORCED).action(clap::ArgAction::SetTrue).hide(true),
    args_conflicts_with_subcommands = true,
    subcommands = [
        <DemoArgs as clap::CommandFactory>::command(),
        clap::Command::new("etcd").about("Run with etcd's flags, variables, and default ports; `beachd etcd --help` lists them"),
    ]
)]
pub struct Cli {
    /// Read settings from this TOML file
    #[arg(long, env = "BEACHD_CONFIG", value_name = "FILE", value_parser = path_parser())]
    pub config: Option<PathBuf>,
    /// The settings.
    #[command(flatten)]
    pub settings: Values,
    /// Something other than running the daemon.
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// Run three nodes in a temporary directory, with a load, and with a page that can kill, pause,
/// and isolate them
#[derive(clap::Parser, Debug)]
#[command(name = "demo", bin_name = "beachd demo", display_order = 0)]
pub struct DemoArgs {
    /// Port for clients. The page is at PORT+2, and node N has the four ports from PORT+100*N on.
    /// Without this flag, the demo adds 1000 until all its ports are free
    #[arg(long, default_value_t = 7400, value_parser = clap::value_parser!(u16).range(1024..=65_000))]
    pub port: u16,
}

/// What `beachd` does besides running, or first.
#[derive(clap::Subcommand, Debug)]
pub enum Command {
    /// Create a new cluster from a backup, an archive, an etcd backup, or a checkpoint
    Restore(RestoreArgs),
    /// Check every block of a backup, an archive, a checkpoint, or a data directory that is not in
    /// use; changes nothing
    Verify(VerifyArgs),
    /// Print the keys of a prefix in a backup or an archive, for beachctl import
    Export(ExportArgs),
    /// Move the damaged data of this node aside, so that the node can return to its cluster as a
    /// new member
    Rejoin(RejoinArgs),
    /// Turn this node into a new single-node cluster if a majority of the voters is permanently
    /// lost; can lose acknowledged writes
    Recover(RecoverArgs),
    /// Report every problem in the settings, with file and line; exit code 0 or 2. Does not open
    /// the data directory
    CheckConfig(ShowArgs),
    /// Print every setting with its value and origin, as a config file or as JSON. Does not open
    /// the data directory
    PrintConfig(ShowArgs),
    /// Check whether the node on this machine is alive; exit code 0 or 1. Use this as the health
    /// check of a container
    Health(HealthArgs),
}

impl Given {
    /// Reads the command line, program name first, with the environment as a fallback.
    ///
    /// # Errors
    /// Wrong usage, and what clap treats as such: `--help` and `--version`.
    pub fn read(
        words: impl IntoIterator<Item = impl Into<OsString> + Clone>,
    ) -> Result<(Cli, Self), clap::Error> {
        Self::read_by(Cli::command(), words)
    }

    /// The same without the environment of this process.
    pub(crate) fn read_flags(words: &[OsString]) -> Result<(Cli, Self), clap::Error> {
        let without_variables = |it: clap::Command| it.mut_args(|flag| flag.env(None::<&str>));
        Self::read_by(without_variables(Cli::command()).mut_subcommands(without_variables), words)
    }

    /// The same with this form of the command line.
    pub(crate) fn read_by(
        mut command: clap::Command,
        words: impl IntoIterator<Item = impl Into<OsString> + Clone>,
    ) -> Result<(Cli, Self), clap::Error> {
        // clap's own short help would repeat the long descriptions of the commands and the flags.
        let words: Vec<OsString> = words.into_iter().map(Into::into).collect();
        if words.iter().any(|word| word == "-h") {
            command = command.override_help(help::SUMMARY);
        }

        let matches = command.try_get_matches_from(words).map_err(etcd_flags::add_hint)?;
        let mut cli = Cli::from_arg_matches(&matches)?;
        let own_matches = matches.subcommand().map_or(&matches, |(_, own)| own);
        if let Some(Command::Verify(args)) = &mut cli.command
            && let Some(path) = own_matches.get_one::<PathBuf>("path")
        {
            args.data_dir.clone_from(path);
        }
        let given = match &cli.command {
            Some(Command::CheckConfig(args) | Command::PrintConfig(args)) => {
                Self::of(&args.settings, args.config.as_ref())
            }
            Some(Command::Restore(args)) => {
                let given = Self::of(&args.settings, args.config.as_ref());
                let purpose = if args.no_start { Purpose::RestoreOnly } else { Purpose::Restore };
                Self { purpose, restore_from: Some(args.from.clone()), ..given }
            }
            _ => Self::of(&cli.settings, cli.config.as_ref()),
        };
        let has_etcd_flags = own_matches.get_flag(TRANSLATED);
        let forces_new_cluster = matches.get_flag(FORCED);
        let member_flags = own_matches.get_one(MEMBER).cloned();
        Ok((cli, Self { member_flags, has_etcd_flags, forces_new_cluster, ..given }))
    }

    fn of(settings: &Values, file: Option<&PathBuf>) -> Self {
        let settings = settings.clone();
        let file = file.cloned();
        let has_flag = |flag: &clap::Arg| {
            matches!(settings.origin(flag.get_long().unwrap_or_default()), Origin::Flag { .. })
        };
        let ignored = ignored_variables("BEACHD_", &Cli::command(), has_flag, std::env::vars_os());
        Self { settings, file, purpose: Purpose::Run, ignored, ..Self::default() }
    }
}

/// Reads the value of the hidden flag [`MEMBER`].
fn parse_member(json: &str) -> Result<MemberFlags, serde_json::Error> {
    serde_json::from_str(json)
}
