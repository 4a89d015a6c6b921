//! The command line of `region`.

use super::help::Page;
use super::options::{Wait, parse_address};
use clap::{Args, Subcommand, value_parser};

#[derive(Subcommand, Debug)]
pub enum Region {
    /// List the regions with their keys, members, sizes, and load
    #[command(after_long_help = Page::default()
        .note("A region has the keys from FROM up to but excluding TO. SIZE is that of the \
               leader's sstables and memtables. The command counts the writes for one second.")
        .note("A scan reads one region after the other. Each region's part is \
               consistent, but the whole scan is not.")
        .example("beachctl region list")
        .json("Lines: {\"region\",\"start\",\"end\",\"epoch\",\"addresses\",\"leader\",\"members\",\
               \"missing\",\"bytes\",\"writes_per_s\"}")
        .exit_1("a region has no leader, or a member lacks its replica"))]
    List,
    Split(Split),
    /// Give a node a replica of a region, as one more voter
    #[command(after_long_help = Page::default()
        .note("Use it to grow a region after a restore or a recovery. If the command is \
               interrupted, run it again.")
        .example("beachctl region add 2 --to 4")
        .json(r#"{"region","to"}"#)
        .exit_1("the node was refused"))]
    Add(Add),
    Move(Move),
    Balance(Balance),
    /// Rebuild missing replicas, and update the addresses in all regions
    #[command(after_long_help = Page::default()
        .note("A member lacks a replica if its disk was replaced, or if it was down during a \
               split and then received a snapshot.")
        .example("beachctl region repair")
        .json(r#"{"replicas","regions"}"#)
        .exit_1("a step was refused"))]
    Repair(Wait),
}

/// Give the keys from KEY on to a new region, on the same nodes
#[derive(Args, Debug)]
#[command(after_long_help = Page::default()
    .note("Regions help only if the event loop of one leader is the bottleneck, and the nodes \
           have idle cores.")
    .note("A split cannot be undone. The keys that move lose their history, and etcdctl snapshot \
           save no longer works.")
    .note("The ports of region N are those of region 1 plus 100 * (N - 1). All members must be \
           connected voters.")
    .note("Batches, range deletes, transactions, watches, and mget must each stay within one \
           region afterwards. The split is refused if a transaction or the etcd API has written \
           one of the keys that would move.")
    .example("beachctl region split m --dry-run")
    .example("beachctl region split m --yes")
    .example("beachctl region split --table readings oslo --leader 2 --yes")
    .json(r#"{"parent","child","kept_bytes","moved_bytes","leader"}"#)
    .exit_1("the split was refused"))]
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
    #[command(flatten)]
    pub wait: Wait,
}

/// Move a region's replica from one node to another
#[derive(Args, Debug)]
#[command(after_long_help = Page::default()
    .note("The new replica becomes a voter before the old one is removed and deleted. If the \
           command is interrupted, run it again.")
    .note("Start a node that has no region yet with --join and --cluster-id NAME.REGION, and pass \
           its peer port with --peer.")
    .example("beachctl region move 2 --from 3 --to 4")
    .example("beachctl region move 2 --from 3 --to 5 --peer 10.0.0.5:7501")
    .json(r#"{"region","from","to"}"#)
    .exit_1("the move was refused"))]
pub struct Move {
    /// The node that gives up its replica
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    pub from: u64,
    #[command(flatten)]
    pub new: Add,
    /// Continue although both nodes are voters, so that the region has one voter less afterwards
    #[arg(long)]
    pub finish: bool,
}

/// Spread the leaders of the regions over the nodes
#[derive(Args, Debug)]
#[command(after_long_help = Page::default()
    .note("The command counts the writes for one second. It transfers leaders, and moves no data.")
    .example("beachctl region balance")
    .example("beachctl region balance --yes")
    .json(r#"Lines: {"region","from","to","done"}"#)
    .exit_1("a transfer was refused"))]
pub struct Balance {
    /// Transfer the leaders; without this, the transfers are only printed
    #[arg(long)]
    pub yes: bool,
}
