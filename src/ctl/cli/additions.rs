//! The commands and options that the released types of [`args`](super::args) have no room for.

use super::options::{NodeAt, parse_node_at};
use beachdb_base::SequenceNumber;
use beachdb_base::timeline::Moment;
use beachdb_env::os::wall_clock;
use clap::{Arg, ArgAction, ArgMatches, Parser};
use std::path::PathBuf;

/// The released fields store a moment as a `u64`. A time has this bit, which no revision has.
const TIME_BIT: u64 = 1 << 63;

/// Reads a sequence number or a time for such a field.
pub(super) fn parse_moment(text: &str) -> Result<u64, String> {
    Ok(match Moment::parse(text, wall_clock().as_millis() as u64)? {
        Moment::Revision(seq) => seq.0.min(!TIME_BIT),
        Moment::Time(unix_ms) => unix_ms | TIME_BIT,
    })
}

/// The same, but 0 does not stand for the present.
pub(super) fn parse_past_moment(text: &str) -> Result<u64, String> {
    match parse_moment(text)? {
        0 => Err("0 is not in the history, whose first sequence number is 1".into()),
        stored => Ok(stored),
    }
}

pub(crate) const fn moment_of(stored: u64) -> Moment {
    if stored & TIME_BIT == 0 {
        Moment::Revision(SequenceNumber(stored))
    } else {
        Moment::Time(stored ^ TIME_BIT)
    }
}

/// The newer flags of released commands.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flags {
    pub times: bool,
    pub skip_leased: bool,
    pub all_nodes: bool,
    pub backup: bool,
}

impl Flags {
    pub(super) fn of(line: &ArgMatches) -> Self {
        let Some((_, command)) = line.subcommand() else { return Self::default() };
        let command = command.subcommand().map_or(command, |(_, inner)| inner);
        let is_set = |name| matches!(command.try_get_one(name), Ok(Some(true)));
        Self {
            times: is_set("times"),
            skip_leased: is_set("skip-leased"),
            all_nodes: is_set("all-nodes"),
            backup: is_set("backup"),
        }
    }
}

pub(super) fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

/// Show what fills the database: live data, history, prefixes, keys, and users
#[derive(Parser, Debug)]
#[command(name = "usage")]
pub(crate) struct UsageArgs {
    /// Measure only keys that begin with PREFIX: text with escapes [default: all keys]
    pub prefix: Option<String>,
    /// Show at most this many rows in each list
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub limit: u16,
    /// Do not decode escapes in PREFIX
    #[arg(long)]
    pub raw: bool,
}

/// Create a cluster on nodes that wait with --join
#[derive(Parser, Debug)]
#[command(name = "init")]
pub(crate) struct InitArgs {
    /// The number and the peer port of each member
    #[arg(required = true, value_name = "N=HOST:PEERPORT", value_delimiter = ',', value_parser = parse_node_at)]
    pub members: Vec<NodeAt>,
    /// Add this admin, and require logins [default: admin, with TLS or with beachd --auth on]
    #[arg(long, value_name = "NAME")]
    pub admin: Option<String>,
    /// How long to wait until all members vote
    #[arg(long, value_parser = beachdb_base::units::parse_duration, default_value = "1m")]
    pub wait: std::time::Duration,
}

/// Create a certificate authority, and certificates for nodes and clients
#[derive(Parser, Debug)]
#[command(name = "cert")]
pub(crate) struct CertArgs {
    /// Directory for all files; created if it does not exist
    #[arg(value_parser = beachdb_env::os::path_parser())]
    pub dir: PathBuf,
    /// The name or IP address of each node; further names of one node follow after commas
    #[arg(value_name = "HOST")]
    pub nodes: Vec<String>,
    /// Create a certificate for this client; repeatable. A new CA always gets one for admin
    #[arg(long, value_name = "NAME")]
    pub client: Vec<String>,
    /// Lifetime of the new certificates
    #[arg(long, default_value_t = 730, value_parser = clap::value_parser!(u32).range(1..=7_300))]
    pub days: u32,
    /// Replace the named certificates if they exist; the CA stays
    #[arg(long)]
    pub renew: bool,
}
