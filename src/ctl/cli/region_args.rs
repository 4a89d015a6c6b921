//! The command line of `region`.

use super::options::{Wait, parse_address};
use clap::{Args, Subcommand, value_parser};

/// `region`.
#[derive(Subcommand, Debug)]
pub enum Region {
    /// List the regions with their keys, members, sizes, and load
    List,
    /// Give the keys from KEY on to a new region, on the same nodes
    Split(Split),
    /// Give a node a replica of a region, as one more voter
    Add(Add),
    /// Move a region's replica from one node to another
    Move(Move),
    /// Spread the leaders of the regions over the nodes
    Balance(Balance),
    /// Rebuild missing replicas, and update the addresses in all regions
    Repair(Wait),
}

/// `region split`.
#[derive(Args, Debug)]
pub struct Split {
    /// The first key of the new region; with --table, the first parts of a row's key
    #[arg(value_name = "KEY", required = true, allow_negative_numbers = true)]
    pub key: Vec<String>,
    /// Split between the rows of this table
    #[arg(long, value_name = "NAME")]
    pub table: Option<String>,
    /// KEY is hexadecimal
    #[arg(long, conflicts_with = "table")]
    pub hex: bool,
    /// What a backslash in KEY means.
    #[command(flatten)]
    pub backslashes: super::backslashes::Backslashes,
    /// The node that leads the new region first [default: the leader of the old one]
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    pub leader: Option<u64>,
    /// Only check whether the split is possible
    #[arg(long)]
    pub dry_run: bool,
    /// Confirm the split, which cannot be undone
    #[arg(long)]
    pub yes: bool,
}

/// `region add`, and the first half of `region move`.
#[derive(Args, Debug)]
pub struct Add {
    /// The number of the region
    #[arg(id = "placed", value_name = "REGION", value_parser = value_parser!(u64).range(1..))]
    pub region: u64,
    /// The node that gets a replica
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    pub to: u64,
    /// The peer port of that node, if it has no region yet
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    pub peer: Option<String>,
    /// How long to wait for it.
    #[command(flatten)]
    pub wait: Wait,
}

/// `region move`.
#[derive(Args, Debug)]
pub struct Move {
    /// The node that gives up its replica
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    pub from: u64,
    /// The new replica.
    #[command(flatten)]
    pub new: Add,
    /// Continue although both nodes are voters, so that the region has one voter less afterwards
    #[arg(long)]
    pub finish: bool,
}

/// `region balance`.
#[derive(Args, Debug)]
pub struct Balance {
    /// Transfer the leaders; without this, the transfers are only printed
    #[arg(long)]
    pub yes: bool,
}
