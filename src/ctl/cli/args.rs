//! The command line.

use super::backslashes::Backslashes;
use super::help;
use super::options::{
    Conditions, Encoded, NodeAt, OpenRange, Sending, Wait, parse_address, parse_moment,
    parse_node_at, parse_past_moment,
};
use super::table_args::Table;
use beachdb_base::LeaseId;
use beachdb_base::limits::MAX_LEASE_TTL_MS;
use beachdb_base::timeline::Moment;
use beachdb_base::units::{parse_bytes, parse_duration};
use beachdb_client::{LoginArgs, TlsArgs};
use beachdb_proto::monitor::Outcome;
use beachdb_proto::{ErrorCode, Opcode};
use clap::{Args as ClapArgs, Parser, Subcommand};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// Command-line client for BeachDB.
#[derive(Parser, Debug)]
#[command(name = "beachctl", version = beachdb_version::TEXT, help_template = help::template::<Command>(), after_help = help::overview())]
pub struct Args {
    /// Options of all commands.
    #[command(flatten)]
    pub global: Global,
    /// What to do.
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// Options of all commands.
#[derive(ClapArgs, Debug, Clone)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Client addresses of the nodes, tried in order
    #[arg(
        long,
        global = true,
        env = "BEACHCTL_ENDPOINTS",
        value_delimiter = ',',
        value_name = "HOST:PORT,…",
        default_value = "127.0.0.1:7400"
    )]
    pub endpoints: Vec<String>,
    /// Deadline of each request, including safe retries
    #[arg(long, global = true, value_parser = parse_duration, default_value = "2s")]
    pub timeout: Duration,
    /// Fail unless the cluster has this NAME, UID, or NAME/UID
    #[arg(long, global = true, env = "BEACHCTL_CLUSTER", value_name = "NAME")]
    pub cluster: Option<String>,
    /// Send requests without a key to this region [default: that of the endpoints]
    #[arg(long, global = true, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub region: Option<u64>,
    /// Retry a write even if its reply is lost, but apply it only once
    #[arg(long, global = true)]
    pub exactly_once: bool,
    /// Print to stderr how long a read or write spent in each stage
    #[arg(long, global = true)]
    pub explain: bool,
    /// Print results as JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// For a server that uses TLS.
    #[command(flatten)]
    pub tls: TlsArgs,
    /// For a cluster that requires authentication.
    #[command(flatten)]
    pub login: LoginArgs,
}

/// What to do.
#[derive(Subcommand, Debug)]
#[command(mut_subcommands(help::complete))]
pub enum Command {
    /// Store a value under a key
    #[command(visible_alias = "set")]
    Put(Put),
    /// Print the value of a key, or all entries with a prefix
    Get(Get),
    /// Print the values of several keys from one snapshot
    Mget(Mget),
    /// Delete a key, or all keys with a prefix
    #[command(visible_aliases = ["delete", "rm"])]
    Del(Del),
    /// Print the entries of a range or prefix from one snapshot
    Scan(Scan),
    /// Print all keys, or those with a prefix, from one snapshot
    #[command(visible_alias = "ls")]
    Keys(Keys),
    /// Apply the writes in a file atomically, with optional conditions
    Batch(Batch),
    /// Compare keys, then read and write atomically, as a file says
    Txn(Txn),
    /// Print the changes of a key, prefix, or range as they happen
    Watch(Watch),
    /// Print the versions of a key, the newest first
    History(History),
    /// Write the lines of a file in batches, with progress
    Load(Load),
    /// Print all keys and values, or those with a prefix, as NDJSON
    Export(Export),
    /// Write the keys and values that export has printed
    Import(Import),
    /// Store, load, and print rows with typed keys and JSON columns
    #[command(subcommand)]
    Table(Table),
    /// Grant, renew, and revoke leases, which delete their keys when they end
    #[command(subcommand)]
    Lease(Lease),
    /// Wait for a lock, and hold it while a command runs
    Lock(Lock),
    /// Campaign in an election, or show its leader
    Elect(Elect),
    /// Show which node replies, and how fast
    Ping,
    /// Show the state of each node
    Status,
    /// Show storage engine statistics of each node
    Stats,
    /// Show the load of each user and connection, and refused clients
    Clients(Clients),
    /// Show slow requests and what delayed them
    Slowlog,
    /// Print or export the recent events of a node
    #[command(subcommand)]
    Trace(Trace),
    /// Find problems that affect safety or performance
    Doctor(Doctor),
    /// Watch the load and latency of all nodes
    Top(Top),
    /// Watch the requests of all clients of a node
    Monitor(Monitor),
    /// Encode, decode, and explain protocol frames
    #[command(subcommand)]
    Frame(Frame),
    /// Print a shell completion script
    Completions {
        /// The shell that runs the script
        shell: beachdb_terminal::pages::Shell,
    },
    /// List, add, promote, remove, and replace members
    #[command(subcommand)]
    Member(Member),
    /// List, split, move, and balance regions
    #[command(subcommand)]
    Region(super::region_args::Region),
    /// Manage users and their access rights
    #[command(subcommand)]
    User(User),
    /// Require authentication, or stop requiring it
    #[command(subcommand)]
    Auth(Auth),
    /// Transfer leadership to another voter
    TransferLeader(TransferLeader),
    /// Compact a range of keys now, to reclaim disk space
    Compact(Compact),
    /// Download all data, history, and users into one file
    Backup(Backup),
    /// Copy a node's data to a new directory on its machine
    Checkpoint(Checkpoint),
    /// Check every block of the nodes' files
    Verify(Verify),
    /// Delete all keys in a range, as one operation
    DeleteRange(DeleteRange),
    /// Show what fills the database: live data, history, prefixes, keys, and users
    Usage(Usage),
    /// Create a cluster on nodes that wait with --join
    Init(Init),
    /// Create a certificate authority, and certificates for nodes and clients
    Cert(Cert),
}

impl Command {
    /// Whether `--explain` applies to it.
    #[must_use]
    pub const fn may_be_explained(&self) -> bool {
        matches!(
            self,
            Self::Put(_)
                | Self::Get(_)
                | Self::Mget(_)
                | Self::Del(_)
                | Self::DeleteRange(_)
                | Self::Scan(_)
                | Self::Keys(_)
                | Self::Batch(_)
                | Self::Txn(_)
                | Self::Table(Table::Put(_) | Table::Set(_) | Table::Get(_) | Table::Del(_))
        )
    }
}

/// `clients`.
#[derive(ClapArgs, Debug)]
pub struct Clients {
    /// Show at most this many connections of each node, the heaviest first; a node reports up to
    /// 1000
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub limit: usize,
    /// What to do instead of listing.
    #[command(subcommand)]
    pub command: Option<ClientsCommand>,
}

/// The commands of `clients`.
#[derive(Subcommand, Debug)]
pub enum ClientsCommand {
    /// Close the connections from an address, or those of a user
    Kill(ClientsKill),
}

/// `clients kill`.
#[derive(ClapArgs, Debug)]
pub struct ClientsKill {
    /// IP:PORT of one connection, or IP for all connections from that machine
    #[arg(required_unless_present = "of_user", conflicts_with = "of_user")]
    pub address: Option<String>,
    /// Close all connections of this user
    #[arg(long, value_name = "NAME")]
    pub of_user: Option<String>,
}

/// `trace`.
#[derive(Subcommand, Debug)]
pub enum Trace {
    /// Print the recent events of the node that replies, or write them to a file
    Dump {
        /// The file to write, in the format that trace show and trace export read
        file: Option<PathBuf>,
    },
    /// Print the events in files
    Show {
        /// Files written by trace dump, or by a node: trace-NODE-N.btrace in its data directory
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Combine the events of several nodes into one timeline, ordered by the clocks of their
    /// machines
    Export(TraceExport),
}

/// `trace export`.
#[derive(ClapArgs, Debug)]
pub struct TraceExport {
    /// Write JSON for ui.perfetto.dev and chrome://tracing; no other format is supported
    #[arg(long, required = true)]
    pub perfetto: bool,
    /// Files written by nodes or by trace dump, in any order [default: query every endpoint]
    #[arg(value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// The file to write [default: stdout]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

/// `put`.
#[derive(ClapArgs, Debug)]
pub struct Put {
    /// The key
    pub key: String,
    /// The value
    #[arg(
        required_unless_present = "file",
        conflicts_with = "file",
        allow_negative_numbers = true
    )]
    pub value: Option<String>,
    /// Read the value from a file, byte for byte; - is stdin
    #[arg(long)]
    pub file: Option<PathBuf>,
    /// Read KEY and VALUE as hexadecimal
    #[arg(long, conflicts_with = "Backslashes")]
    pub hex: bool,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
    /// Delete the key when this lease ends
    #[arg(long, value_name = "ID", value_parser = parse_lease)]
    pub lease: Option<LeaseId>,
    /// Delete the key after this time; grants a new lease, and prints its id
    #[arg(long, value_name = "TIME", value_parser = parse_ttl, conflicts_with = "lease")]
    pub ttl: Option<Duration>,
    /// What must be true of the key.
    #[command(flatten)]
    pub conditions: Conditions,
}

/// One key, or every key that begins with a prefix.
#[derive(ClapArgs, Debug)]
pub struct KeyOrPrefix {
    /// The key
    #[arg(required_unless_present = "prefix")]
    pub key: Option<String>,
    /// Select all keys that begin with PREFIX, instead of one key
    #[arg(long, value_name = "PREFIX")]
    pub prefix: Option<Option<String>>,
}

/// What a command is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target<'a> {
    /// One key, as typed.
    Key(&'a str),
    /// What the keys begin with, as typed.
    Prefix(&'a str),
}

impl KeyOrPrefix {
    /// What was typed: `KEY`, `--prefix PREFIX`, or `PREFIX --prefix`; `None`: both a key and a
    /// prefix, or neither.
    #[must_use]
    pub fn target(&self) -> Option<Target<'_>> {
        match (&self.key, &self.prefix) {
            (Some(key), None) => Some(Target::Key(key)),
            (None, Some(Some(prefix))) | (Some(prefix), Some(None)) => Some(Target::Prefix(prefix)),
            (None, None | Some(None)) | (Some(_), Some(Some(_))) => None,
        }
    }
}

/// `get`.
#[derive(ClapArgs, Debug)]
pub struct Get {
    /// What to print.
    #[command(flatten)]
    pub keys: KeyOrPrefix,
    /// Print SEQ, a tab, and VALUE. SEQ is the sequence number of the write that set the key
    #[arg(long, conflicts_with = "prefix")]
    pub with_seq: bool,
    /// Read the state as of this sequence number or time
    #[arg(long, value_name = "SEQ", value_parser = parse_moment)]
    pub snapshot: Option<Moment>,
    /// Read from any node, even if its data is stale; the age of the data is printed to stderr
    #[arg(long, conflicts_with = "snapshot")]
    pub stale: bool,
    /// Use hexadecimal for KEY and for the printed value
    #[arg(long, conflicts_with = "Backslashes")]
    pub hex: bool,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
    /// Write the value to a file, byte for byte; - is stdout
    #[arg(long, conflicts_with = "prefix")]
    pub file: Option<PathBuf>,
}

/// `del`.
#[derive(ClapArgs, Debug)]
pub struct Del {
    /// What to delete.
    #[command(flatten)]
    pub keys: KeyOrPrefix,
    /// Read KEY as hexadecimal
    #[arg(long, conflicts_with = "Backslashes")]
    pub hex: bool,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
    /// What must be true of the key.
    #[command(flatten)]
    pub conditions: Conditions,
}

/// `mget`.
#[derive(ClapArgs, Debug)]
pub struct Mget {
    /// The keys
    #[arg(required = true, value_name = "KEY")]
    pub keys: Vec<String>,
    /// Read the state as of this sequence number or time
    #[arg(long, value_name = "SEQ", value_parser = parse_moment)]
    pub snapshot: Option<Moment>,
    /// Use hexadecimal for the keys and for the output
    #[arg(long, conflicts_with = "Backslashes")]
    pub hex: bool,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
}

/// `delete-range`.
#[derive(ClapArgs, Debug)]
pub struct DeleteRange {
    /// The first key of the range
    pub start: String,
    /// The end of the range, exclusive
    pub end: String,
    /// Read START and END as hexadecimal
    #[arg(long, conflicts_with = "Backslashes")]
    pub hex: bool,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
    /// Which ends of a deleted range may be empty.
    #[command(flatten)]
    pub open: OpenRange,
}

/// `scan`.
#[derive(ClapArgs, Debug)]
pub struct Scan {
    /// The first key of the range [default: the first key in the database]
    #[arg(conflicts_with = "prefix")]
    pub start: Option<String>,
    /// The end of the range, exclusive [default: no end]
    pub end: Option<String>,
    /// Select all keys that begin with PREFIX
    #[arg(long)]
    pub prefix: Option<String>,
    /// Print keys without their values
    #[arg(long)]
    pub keys_only: bool,
    /// What is read, and how it is printed.
    #[command(flatten)]
    pub listing: Listing,
}

/// `keys`.
#[derive(ClapArgs, Debug)]
pub struct Keys {
    /// Print only keys that begin with PREFIX, without wildcards [default: all
    /// keys]
    pub prefix: Option<String>,
    /// The same, as scan has it
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix", hide = true)]
    pub prefix_option: Option<String>,
    /// What is read, and how it is printed.
    #[command(flatten)]
    pub listing: Listing,
}

/// What `scan` and `keys` have in common.
#[derive(ClapArgs, Debug, Default)]
pub struct Listing {
    /// Print at most this many entries
    #[arg(long)]
    pub limit: Option<u64>,
    /// Read in descending order, from the last key
    #[arg(long)]
    pub reverse: bool,
    /// Print only the number of entries
    #[arg(long)]
    pub count: bool,
    /// Read the state as of this sequence number or time
    #[arg(long, value_name = "SEQ", value_parser = parse_moment)]
    pub snapshot: Option<Moment>,
    /// Read from any node, even if its data is stale; the age of the data is printed to stderr
    #[arg(long)]
    pub stale: bool,
    /// Use hexadecimal for START, END, PREFIX, and the output
    #[arg(long, conflicts_with = "Backslashes")]
    pub hex: bool,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
}

/// `batch`.
#[derive(ClapArgs, Debug)]
pub struct Batch {
    /// The file with one write or condition on each line; - is stdin
    pub file: PathBuf,
    /// Do not decode escapes, and accept bytes that are not UTF-8
    #[arg(long)]
    pub raw: bool,
    /// Which ends of a deleted range may be empty.
    #[command(flatten)]
    pub open: OpenRange,
    /// The encoding of the file.
    #[command(flatten)]
    pub encoded: Encoded,
}

/// `txn`.
#[derive(ClapArgs, Debug)]
pub struct Txn {
    /// The file with the statements of the transaction; - is stdin
    pub file: PathBuf,
    /// Do not decode escapes, and accept bytes that are not UTF-8
    #[arg(long)]
    pub raw: bool,
    /// Exit with code 1 if a condition does not hold, even if the transaction has an else
    #[arg(long)]
    pub check: bool,
    /// Which ends of a deleted range may be empty.
    #[command(flatten)]
    pub open: OpenRange,
    /// The encoding of the file.
    #[command(flatten)]
    pub encoded: Encoded,
}

/// `watch`.
#[derive(ClapArgs, Debug)]
pub struct Watch {
    /// The key, or the first key of a range
    #[arg(value_name = "KEY|START", required_unless_present = "prefix", conflicts_with = "prefix")]
    pub key: Option<String>,
    /// Watch all keys from START up to END, exclusive; "" means no end
    pub end: Option<String>,
    /// Watch all keys that begin with PREFIX
    #[arg(long)]
    pub prefix: Option<String>,
    /// Start at this sequence number, or after the revision of this time [default: the next change]
    #[arg(long, value_name = "SEQ", value_parser = parse_moment)]
    pub from: Option<Moment>,
    /// Start with the oldest change that the history still has
    #[arg(long, conflicts_with = "from")]
    pub all: bool,
    /// Exit after this many changes
    #[arg(long, value_name = "N")]
    pub count: Option<u64>,
    /// Use hexadecimal for KEY, START, END, PREFIX, and the output
    #[arg(long, conflicts_with = "Backslashes")]
    pub hex: bool,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
}

/// `history`.
#[derive(ClapArgs, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct History {
    /// Begin each line with the time of its change, in UTC
    #[arg(long)]
    pub times: bool,
    /// What to do instead.
    #[command(subcommand)]
    pub action: Option<HistoryAction>,
    /// The key. For the key trim, type --escapes '\x74rim'
    #[arg(required = true)]
    pub key: Option<String>,
    /// Print at most this many versions
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// Use hexadecimal for KEY and the output
    #[arg(long, conflicts_with = "Backslashes")]
    pub hex: bool,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
}

/// `history trim`.
#[derive(Subcommand, Debug)]
pub enum HistoryAction {
    /// Drop the history before a sequence number, to reclaim disk space
    Trim {
        /// The first sequence number to keep, or a time such as '1h ago'
        #[arg(value_parser = parse_past_moment)]
        seq: Moment,
    },
}

/// `lease`.
#[derive(Subcommand, Debug)]
pub enum Lease {
    /// Begin a lease, and print its id
    Grant {
        /// The time to live, such as 30s; a number without a unit is seconds
        #[arg(value_parser = parse_ttl)]
        ttl: Duration,
    },
    /// Give a lease its whole time to live again
    Renew {
        /// The id of the lease
        #[arg(value_parser = parse_lease)]
        id: LeaseId,
        /// Continue to renew it until Ctrl-C
        #[arg(long)]
        keep_alive: bool,
    },
    /// End a lease, and delete its keys
    Revoke {
        /// The id of the lease
        #[arg(value_parser = parse_lease)]
        id: LeaseId,
    },
    /// List the leases, with their remaining time
    List,
    /// Print the remaining time and the keys of a lease
    #[command(visible_aliases = ["get", "timetolive"])]
    Show {
        /// The id of the lease
        #[arg(value_parser = parse_lease)]
        id: LeaseId,
        /// Print the keys as hexadecimal
        #[arg(long)]
        hex: bool,
    },
}

/// `lock`.
#[derive(ClapArgs, Debug)]
pub struct Lock {
    /// The name of the lock
    pub name: String,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
    /// How to hold it.
    #[command(flatten)]
    pub holding: Holding,
}

/// `elect`.
#[derive(ClapArgs, Debug)]
pub struct Elect {
    /// The name of the election
    pub name: String,
    /// What this candidate publishes while it leads, such as its address
    #[arg(required_unless_present_any = ["leader", "listen"], allow_negative_numbers = true)]
    pub value: Option<String>,
    /// Print the present leader instead of campaigning
    #[arg(long, conflicts_with_all = ["value", "listen", "ttl", "wait", "command"])]
    pub leader: bool,
    /// Print the present leader and each later one, until Ctrl-C
    #[arg(long, visible_alias = "observe", conflicts_with_all = ["value", "ttl", "wait", "command"])]
    pub listen: bool,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
    /// How to lead.
    #[command(flatten)]
    pub holding: Holding,
}

/// What `lock` and `elect` have in common.
#[derive(ClapArgs, Debug)]
pub struct Holding {
    /// If beachctl fails, the next contender waits this long
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = parse_ttl)]
    pub ttl: Duration,
    /// Give up after this time in the queue; 0s does not wait [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    pub wait: Option<Duration>,
    /// The command to run, with its arguments [default: none; wait for Ctrl-C]
    #[arg(last = true)]
    pub command: Vec<OsString>,
}

fn parse_lease(text: &str) -> Result<LeaseId, &'static str> {
    let id = text.parse().ok().filter(|id| *id != 0);
    id.map(LeaseId).ok_or("expected the decimal number that beachctl lease grant has printed")
}

/// A number without a unit is seconds, as in the text protocol.
fn parse_seconds(text: &str) -> Result<Duration, String> {
    text.parse()
        .map(Duration::from_secs)
        .or_else(|_| parse_duration(text).map_err(|e| e.to_string()))
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    let is_allowed = |ttl: &Duration| ttl.as_millis() <= MAX_LEASE_TTL_MS.into();
    let too_long = || format!("a lease lives at most {}s", MAX_LEASE_TTL_MS / 1_000);
    Some(parse_seconds(text)?).filter(is_allowed).ok_or_else(too_long)
}

/// `load`.
#[derive(ClapArgs, Debug)]
pub struct Load {
    /// The file to load; - is stdin
    pub file: PathBuf,
    /// Read tab-separated keys and values, one pair per line
    #[arg(long, required = true)]
    pub tsv: bool,
    /// Skip the header row, and any title above it
    #[arg(long)]
    pub skip_header: bool,
    /// Load the first row, even if it looks like a header
    #[arg(long, conflicts_with = "skip_header")]
    pub no_header: bool,
    /// Remove the quotes that spreadsheets add around fields with commas, quotes, or line breaks
    #[arg(long)]
    pub quoted: bool,
    /// Decode \xNN and the other escapes in keys and values, as scan prints them
    #[arg(long)]
    pub escapes: bool,
    /// Store backslashes, quotes, further tabs, and bytes that are not UTF-8 as they are
    #[arg(long)]
    pub raw: bool,
    /// If a key is repeated, keep its last value
    #[arg(long)]
    pub keep_last: bool,
    /// The encoding of the file.
    #[command(flatten)]
    pub encoded: Encoded,
    /// How the lines are sent.
    #[command(flatten)]
    pub sending: Sending,
}

/// `export`.
#[derive(ClapArgs, Debug)]
pub struct Export {
    /// Leave out the keys that had a lease, such as those of locks
    #[arg(long)]
    pub skip_leased: bool,
    /// Print only keys that begin with PREFIX [default: all keys]
    pub prefix: Option<String>,
    /// The same, as scan has it
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix", hide = true)]
    pub prefix_option: Option<String>,
    /// Read the state as of this sequence number or time
    #[arg(long, value_name = "SEQ", value_parser = parse_past_moment)]
    pub snapshot: Option<Moment>,
    /// Read from any node, even if its data is stale; the age of the data is printed to stderr
    #[arg(long)]
    pub stale: bool,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
}

/// `import`.
#[derive(ClapArgs, Debug)]
pub struct Import {
    /// Leave out the keys that had a lease, such as those of locks
    #[arg(long)]
    pub skip_leased: bool,
    /// Import the keys that had a lease as permanent keys
    #[arg(long, conflicts_with = "skip_leased")]
    pub drop_leases: bool,
    /// The output of export; - is stdin
    pub file: PathBuf,
    /// Write only keys that do not exist, so that newer values stay
    #[arg(long, conflicts_with = "pipeline")]
    pub if_absent: bool,
    /// How the lines are sent.
    #[command(flatten)]
    pub sending: Sending,
    /// The encoding of the file.
    #[command(flatten)]
    pub encoded: Encoded,
}

/// `member`.
#[derive(Subcommand, Debug)]
pub enum Member {
    /// List the members, as known to the leader
    List,
    /// Add a node that was started with --join, as a learner: it receives the data but does not
    /// vote
    Add(MemberAdd),
    /// Make a learner a voter, after it has caught up
    Promote(Promote),
    /// Remove a node from the cluster, even if it is the leader or only planned
    Remove(Remove),
    /// Replace a member that lost its disk: remove it, add it, wait until it has caught up, and
    /// promote it
    Replace(Replace),
    /// Change the address at which the other members reach a member
    Update {
        /// The number of the member, and the new address of its peer port
        #[arg(value_name = "N=HOST:PORT", value_parser = parse_node_at)]
        member: NodeAt,
    },
}

/// `member add`.
#[derive(ClapArgs, Debug)]
pub struct MemberAdd {
    /// A node number that no member uses, and the address of the node's peer port
    #[arg(value_name = "N=HOST:PORT", value_parser = parse_node_at)]
    pub member: NodeAt,
}

/// `member promote`.
#[derive(ClapArgs, Debug)]
pub struct Promote {
    /// The node number of the learner
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub node: u64,
    /// How long to wait for it.
    #[command(flatten)]
    pub wait: Wait,
}

/// `member remove`.
#[derive(ClapArgs, Debug)]
pub struct Remove {
    /// The node number of the member
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub node: u64,
}

/// `member replace`.
#[derive(ClapArgs, Debug)]
pub struct Replace {
    /// The node number of the member
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub node: u64,
    /// The address of its peer port [default: its current address]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    pub peer: Option<String>,
    /// How long to wait for it.
    #[command(flatten)]
    pub wait: Wait,
}

/// `user`.
#[derive(Subcommand, Debug)]
pub enum User {
    /// Add a user, and print the new token once; a user with --certificate has no token
    Add(UserAdd),
    /// List the users and their access rights, as known to the queried node
    List,
    /// Delete a user; existing connections of the user lose all access
    Delete(UserName),
    /// Grant read and write access to a prefix, replacing any earlier grant on this prefix
    Grant(UserGrant),
    /// Revoke the grant on a prefix
    Revoke(UserRevoke),
    /// Replace the token of a user, and print the new one once; the old token is no longer valid
    Token(UserName),
}

/// `user add`.
#[derive(ClapArgs, Debug)]
pub struct UserAdd {
    /// Grant the right to download backups, which includes read access to all keys
    #[arg(long)]
    pub backup: bool,
    /// The user name: 1 to 64 printable ASCII characters without spaces
    pub name: String,
    /// Grant all rights, including the management of users and members
    #[arg(long)]
    pub admin: bool,
    /// Grant read access to keys that begin with PREFIX. Repeatable
    #[arg(long, value_name = "PREFIX")]
    pub read: Vec<String>,
    /// Grant write access to keys that begin with PREFIX. Repeatable
    #[arg(long, value_name = "PREFIX")]
    pub write: Vec<String>,
    /// Authenticate the user by a client certificate with this subject alternative name (requires
    /// beachd --tls-client-ca)
    #[arg(long, value_name = "DNSNAME")]
    pub certificate: Option<String>,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
    /// Allow an empty PREFIX, which means all keys
    #[arg(long)]
    pub all_keys: bool,
}

/// A user.
#[derive(ClapArgs, Debug)]
pub struct UserName {
    /// The user name
    pub name: String,
}

/// `user grant`.
#[derive(ClapArgs, Debug)]
pub struct UserGrant {
    /// The user name
    pub name: String,
    /// The prefix of the keys
    pub prefix: String,
    /// Grant read access only
    #[arg(long, conflicts_with = "write")]
    pub read: bool,
    /// Grant write access only
    #[arg(long)]
    pub write: bool,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
    /// Allow an empty PREFIX, which means all keys
    #[arg(long)]
    pub all_keys: bool,
}

/// `user revoke`.
#[derive(ClapArgs, Debug)]
pub struct UserRevoke {
    /// The user name
    pub name: String,
    /// The prefix, exactly as granted
    pub prefix: String,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
}

/// `auth`.
#[derive(Subcommand, Debug)]
pub enum Auth {
    /// Require authentication. Only an authenticated admin can enable it, which prevents a lockout
    Enable,
    /// Stop requiring authentication
    Disable,
    /// Show whether authentication is required
    Status,
}

/// `transfer-leader`.
#[derive(ClapArgs, Debug)]
pub struct TransferLeader {
    /// The node number of the new leader [default: the voter with the most complete log; if it does
    /// not take over, the next one]
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub node: Option<u64>,
}

/// `backup`.
#[derive(ClapArgs, Debug)]
pub struct Backup {
    /// The file to create on this machine; it must not exist. - is stdout
    pub file: PathBuf,
    /// Use any node, even without a majority; the age of its data is printed to stderr
    #[arg(long)]
    pub stale: bool,
    /// Maximum download rate, in bytes per second; off means no limit
    #[arg(long, value_name = "SIZE", default_value = "32MiB", value_parser = parse_rate)]
    pub rate: u64,
    /// How long to wait for the node's flush, and then for each piece of the download
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_duration)]
    pub wait: Duration,
}

/// At a lower rate, the node would end the backup during the pause between two pieces.
fn parse_rate(text: &str) -> Result<u64, String> {
    let rate = if text == "off" { Ok(u64::MAX) } else { parse_bytes(text) };
    let rate = Some(rate.map_err(|e| format!("{e}; off means no limit"))?);
    rate.filter(|rate| *rate >= 1 << 10).ok_or_else(|| "expected at least 1KiB, or off".to_owned())
}

/// `checkpoint`.
#[derive(ClapArgs, Debug)]
pub struct Checkpoint {
    /// The directory to create on the node's machine: absolute, or relative to the data directory.
    /// It must not exist
    #[arg(value_name = "DIR")]
    pub dir: String,
    /// Use the node's data even if it may lack acknowledged writes, for example without a majority
    #[arg(long)]
    pub stale: bool,
    /// How long to wait for the checkpoint
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_duration)]
    pub wait: Duration,
}

/// `verify`.
#[derive(ClapArgs, Debug)]
pub struct Verify {
    /// Maximum read rate, in bytes per second [default: unlimited]
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub rate: Option<u64>,
    /// Start the check and return; status shows its progress
    #[arg(long)]
    pub no_wait: bool,
}

/// `compact`.
#[derive(ClapArgs, Debug)]
pub struct Compact {
    /// Compact all members in turn, and report the freed space
    #[arg(long, conflicts_with = "no_wait")]
    pub all_nodes: bool,
    /// The first key of the range [default: the first key in the database]
    pub start: Option<String>,
    /// The end of the range, exclusive [default: no end]
    pub end: Option<String>,
    /// Read START and END as hexadecimal
    #[arg(long, conflicts_with = "Backslashes")]
    pub hex: bool,
    /// Start the compaction and return; stats shows its progress
    #[arg(long)]
    pub no_wait: bool,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
}

/// `doctor`.
#[derive(ClapArgs, Debug)]
pub struct Doctor {
    /// How long to observe the nodes
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    pub window: Duration,
    /// Save the collected data to a file, to attach to a support request
    #[arg(long, value_name = "FILE")]
    pub save: Option<PathBuf>,
    /// Analyze a file written by --save, without a server
    #[arg(long, value_name = "FILE", conflicts_with = "save")]
    pub from: Option<PathBuf>,
}

/// `top`.
#[derive(ClapArgs, Debug)]
pub struct Top {
    /// Time between two updates
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    pub interval: Duration,
    /// Print one interval and exit; this is the default if stdout is not a terminal
    #[arg(long)]
    pub once: bool,
}

/// `monitor`.
#[derive(ClapArgs, Debug)]
pub struct Monitor {
    /// Show only these requests: get,put,delete,write,scan,multi_get,…
    #[arg(long, value_delimiter = ',', value_name = "NAME,…", value_parser = parse_opcode)]
    pub requests: Vec<Opcode>,
    /// Show only requests whose first key begins with PREFIX, which has at most 64 bytes
    #[arg(long, value_name = "PREFIX", default_value = "")]
    pub prefix: String,
    /// Show only requests with this outcome: any, ok, error, or the name of an error, such as busy
    #[arg(long, value_name = "OUTCOME", default_value = "any", value_parser = parse_outcome)]
    pub outcome: Outcome,
    /// Show only requests that took at least this long
    #[arg(long, value_name = "TIME", default_value = "0ms", value_parser = parse_duration)]
    pub slower: Duration,
    /// Show one of every N requests
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub sample: u32,
    /// Show keys, which may contain secrets
    #[arg(long)]
    pub keys: bool,
    /// Exit after this many requests
    #[arg(long, value_name = "N")]
    pub count: Option<u64>,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
}

fn parse_opcode(name: &str) -> Result<Opcode, String> {
    let same = |opcode: &Opcode| opcode.name().eq_ignore_ascii_case(name);
    Opcode::ALL.into_iter().find(same).ok_or_else(|| {
        format!("expected one of {}", Opcode::ALL.map(Opcode::name).join(", ").to_lowercase())
    })
}

fn parse_outcome(name: &str) -> Result<Outcome, String> {
    match name.to_lowercase().as_str() {
        "any" => Ok(Outcome::Any),
        "ok" => Ok(Outcome::Status(0)),
        "error" => Ok(Outcome::AnyError),
        _ => {
            let same = |code: &&ErrorCode| code.name().eq_ignore_ascii_case(name);
            let code = ErrorCode::ALL.iter().find(same);
            let code =
                code.ok_or("expected any, ok, error, or the name of an error, such as busy")?;
            Ok(Outcome::Status(code.status()))
        }
    }
}

/// `frame`.
#[derive(Subcommand, Debug)]
pub enum Frame {
    /// Print the frame of a request: hello, or a command of the text protocol, such as put K V
    Encode(FrameEncode),
    /// Print each frame as a line of JSON
    Decode(FrameInput),
    /// Explain each frame, field by field
    Explain(FrameExplain),
}

/// `frame encode`.
#[derive(ClapArgs, Debug)]
pub struct FrameEncode {
    /// The request id
    #[arg(long, default_value_t = 1)]
    pub request_id: u64,
    /// The deadline of the request [default: the server's default]
    #[arg(long, value_parser = parse_duration)]
    pub deadline: Option<Duration>,
    /// Omit the checksum; only useful on loopback
    #[arg(long)]
    pub no_crc: bool,
    /// Print the raw bytes instead of hexadecimal
    #[arg(long)]
    pub raw: bool,
    /// The request, as in the text protocol; a word with an escape is data, never a keyword
    #[arg(required = true, value_name = "REQUEST")]
    pub words: Vec<String>,
}

/// `frame decode` and `frame explain`.
#[derive(ClapArgs, Debug)]
pub struct FrameInput {
    /// The frames as hex digits or a hex dump [default: -, which is stdin and may also be raw]
    #[arg(value_name = "HEX")]
    pub hex: Vec<String>,
    /// Read raw bytes, hex digits, or a hex dump from a file; - is stdin
    #[arg(long, conflicts_with = "hex")]
    pub file: Option<PathBuf>,
    /// Read a batch instead of frames
    #[arg(long)]
    pub batch: bool,
}

/// `frame explain`.
#[derive(ClapArgs, Debug)]
pub struct FrameExplain {
    /// The frames.
    #[command(flatten)]
    pub input: FrameInput,
    /// Show long keys and values in full instead of shortening them
    #[arg(long)]
    pub full: bool,
}

/// `usage`.
#[derive(ClapArgs, Debug)]
pub struct Usage {
    /// Measure only keys that begin with PREFIX [default: all keys]
    pub prefix: Option<String>,
    /// Show at most this many rows in each list
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub limit: u16,
    /// What a backslash in an argument means.
    #[command(flatten)]
    pub backslashes: Backslashes,
}

/// `init`.
#[derive(ClapArgs, Debug)]
pub struct Init {
    /// The number and the peer port of each member
    #[arg(required = true, value_name = "N=HOST:PEERPORT", value_delimiter = ',', value_parser = parse_node_at)]
    pub members: Vec<NodeAt>,
    /// Add this admin, and require logins [default: admin, with TLS or with beachd --auth on]
    #[arg(long, value_name = "NAME")]
    pub admin: Option<String>,
    /// How long to wait until all members vote
    #[arg(long, value_parser = parse_duration, default_value = "1m")]
    pub wait: Duration,
}

/// `cert`.
#[derive(ClapArgs, Debug)]
pub struct Cert {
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
