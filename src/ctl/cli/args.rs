//! The command line. Each command has its summary, its help page, and its options in one place.

use super::backslashes::Backslashes;
use super::help::{self, JSON_LOADED, JSON_WRITTEN, Page};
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

// The paragraphs that several help pages share.

const SNAPSHOT: &str = "\
    --snapshot reads the data at any revision that the history still has. A number inside a batch \
    selects the state before this batch. A time such as 2026-03-01T02:00Z or '10m ago' selects \
    the last revision recorded at or before it, which is printed to stderr. With several regions, \
    a time needs --region.";

const LOCKED_COMMAND: &str = "\
    COMMAND runs in a process group of its own, with the variables BEACH_FENCE (the fencing \
    number), BEACH_LEASE, and BEACH_LOCK_KEY. beachctl forwards signals to the group, and exits \
    with the code of COMMAND. The lock is kept until the group is empty, for at most 10 s. \
    Processes that remain are then killed, and beachctl fails.";

const LOST_LOCK: &str = "\
    If no renewal is acknowledged for two thirds of the TTL, the group and its descendants \
    receive SIGTERM. SIGKILL follows before the lease can have expired, and the exit code is 4. \
    They are also killed if beachctl is killed, or is suspended for that long.";

const FENCE: &str = "\
    Each holder has a greater fencing number than those before it. A request of an old holder can \
    arrive late, so the protected resource must refuse a number that is smaller than one that it \
    has seen. With txn, use: if $BEACH_LOCK_KEY seq = $BEACH_FENCE; if $BEACH_LOCK_KEY lease = \
    $BEACH_LEASE.";

const NO_LEASE: &str = "the lease has ended";

const JSON_LEASE: &str = r#"{"lease","ttl_ms","remaining_ms"}"#;

const JSON_CHANGE: &str = "\
    Lines: {\"seq\",\"op\":\"put\",\"key\",\"value\",\"version\"?,\"created\"?,\"lease\"?}, \
    {\"seq\",\"op\":\"del\",\"key\"}, or {\"seq\",\"op\":\"delrange\",\"key\",\"end\"}";

/// The command-line client of BeachDB
#[derive(Parser, Debug)]
#[command(name = "beachctl", version = beachdb_version::TEXT, help_template = help::overview_template())]
#[command(before_help = help::command_names(), before_long_help = help::command_list::<Command>())]
#[command(after_help = help::SHORT_NOTES, after_long_help = help::notes())]
pub struct Args {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// Options of all commands.
#[derive(ClapArgs, Debug, Clone)]
#[command(next_help_heading = "Global options", mut_args = help::hide_rare_option)]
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
    #[command(flatten)]
    pub flags: Flags,
    #[command(flatten)]
    pub tls: TlsArgs,
    #[command(flatten)]
    pub login: LoginArgs,
}

/// Options of all commands that one line may add to those of the session. The others are about the
/// connection.
#[derive(ClapArgs, Debug, Clone, Copy)]
#[command(next_help_heading = "Global options")]
pub struct Flags {
    /// Retry a write even if its reply is lost, but apply it only once
    ///
    /// This opens a session, which requires one additional commit. All commands entered at one
    /// prompt share a session.
    #[arg(long, global = true)]
    pub exactly_once: bool,
    /// Print to stderr how long a read or write spent in each stage
    ///
    /// For a scan, it covers the last page. With --json, stderr shows {"node", "request":{"opcode",
    /// "total_ns", "stages_ns", "completed_by", "waited_for", …}}.
    #[arg(long, global = true)]
    pub explain: bool,
    /// Print results as JSON
    ///
    /// In an entry, "key" and "value" contain escapes. "key_text" and "text" are the same data
    /// without escapes, if it is UTF-8. "key_base64" and "base64" contain the bytes in base64.
    ///
    /// A failure is {"error":{"code", "effect", "message", "retry_after_ms"?, "reason"?}}. The
    /// effect is none, not_applied, applied, or unknown. For BUSY, the reason is a word such as
    /// queue.
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Subcommand, Debug)]
pub enum Command {
    #[command(visible_alias = "set")]
    Put(Put),
    Get(Get),
    Mget(Mget),
    #[command(visible_aliases = ["delete", "rm"])]
    Del(Del),
    Scan(Scan),
    #[command(visible_alias = "ls")]
    Keys(Keys),
    Batch(Batch),
    Txn(Txn),
    Watch(Watch),
    History(History),
    Load(Load),
    Export(Export),
    Import(Import),
    /// Store, load, and print rows with typed keys and columns
    #[command(subcommand)]
    Table(Table),
    /// Grant, renew, and revoke leases, whose keys expire with them
    #[command(subcommand)]
    Lease(Lease),
    Lock(Lock),
    Elect(Elect),
    /// Show which node replies, and how fast
    #[command(after_long_help = Page::default()
        .example("beachctl ping")
        .json(r#"{"endpoint","server","node","cluster","us"}"#))]
    Ping,
    /// Show the state of each node
    #[command(after_long_help = Page::default()
        .note("Shows the node of each endpoint, and all other members of the cluster.")
        .example("beachctl --endpoints 10.0.0.1:7400,10.0.0.2:7400 status")
        .json(r#"{"nodes":[{"endpoint","node"?,"status"|"error"}]}"#)
        .exit_1("some of the nodes did not reply"))]
    Status,
    /// Show storage engine statistics of each node
    #[command(after_long_help = Page::default()
        .note("Shows the storage engine of each endpoint's node: levels, compaction, \
               amplification, cache, filters, and stalls. With --json, it prints all figures.")
        .example("beachctl stats")
        .json(r#"{"nodes":[{"endpoint","node"?,"stats"|"error"}]}"#)
        .exit_1("some of the nodes did not reply"))]
    Stats,
    Clients(Clients),
    /// Show the slow requests of each node, and what delayed them
    #[command(after_long_help = Page::default()
        .example("beachctl slowlog")
        .json(r#"{"nodes":[{"endpoint","node"?,"slow_log"|"error"}]}"#)
        .exit_1("some of the nodes did not reply"))]
    Slowlog,
    /// Print or export the recent events of a node
    #[command(subcommand)]
    Trace(Trace),
    Doctor(Doctor),
    Top(Top),
    Monitor(Monitor),
    /// Encode, decode, and explain frames, without a server
    #[command(subcommand)]
    Frame(Frame),
    /// Print a shell completion script
    #[command(after_long_help = Page::default()
        .note("Needs no server. For zsh, save the script as _beachctl in a directory of $fpath.")
        .example("beachctl completions bash > /etc/bash_completion.d/beachctl")
        .example("beachctl completions fish > ~/.config/fish/completions/beachctl.fish")
        .json("The script, as without --json."))]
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
    TransferLeader(TransferLeader),
    Compact(Compact),
    Backup(Backup),
    Checkpoint(Checkpoint),
    Verify(Verify),
    DeleteRange(DeleteRange),
    Usage(Usage),
    Init(Init),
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

/// Show the load of users and connections, and refused clients
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Shows three tables for each endpoint's node: its users, its heaviest connections, and \
           the refused clients by user and cause. The rates cover the last one to two seconds. \
           Only an admin may run this command.")
    .example("beachctl clients")
    .json(r#"{"nodes":[{"endpoint","clients":{"users","connections","refused"}|"error"}]}"#)
    .exit_1("some of the nodes did not reply"))]
pub struct Clients {
    /// Show at most this many connections of each node, the heaviest first; a node reports up to
    /// 1000
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub limit: usize,
    #[command(subcommand)]
    pub command: Option<ClientsCommand>,
}

#[derive(Subcommand, Debug)]
pub enum ClientsCommand {
    Kill(ClientsKill),
}

/// Close the connections from an address, or those of a user
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Closes the connections on each endpoint's node. Their writes in flight may still be \
           applied. A client can connect again at once: to keep a user out, first run beachctl \
           user token NAME, or delete a user who has a certificate.")
    .example("beachctl clients kill 10.0.0.9:50312")
    .example("beachctl clients kill --of-user app")
    .json(r#"{"nodes":[{"endpoint","closed"|"error"}]}"#)
    .exit_1("no connection matches, or some of the nodes did not reply"))]
pub struct ClientsKill {
    /// IP:PORT of one connection, or IP for all connections from that machine
    #[arg(required_unless_present = "of_user", conflicts_with = "of_user")]
    pub address: Option<String>,
    /// Close all connections of this user
    #[arg(long, value_name = "NAME")]
    pub of_user: Option<String>,
}

#[derive(Subcommand, Debug)]
pub enum Trace {
    /// Print the recent events of the node that replies, or write them to a file
    #[command(after_long_help = Page::default()
        .note("The events include elections, stalls, and slow syncs.")
        .example("beachctl trace dump")
        .example("beachctl trace dump node.btrace")
        .json(r#"Lines: {"number","at_ns","event",…,"node","unix_ns"}"#)
        .json(r#"With FILE: {"node","events","file"}."#))]
    Dump {
        /// The file to write, in the format that trace show and trace export read
        file: Option<PathBuf>,
    },
    /// Print the events in files
    #[command(after_long_help = Page::default()
        .example("beachctl trace show node.btrace")
        .json(r#"Lines: {"number","at_ns","event",…,"node","unix_ns"}"#))]
    Show {
        /// Files written by trace dump, or by a node: trace-NODE-N.btrace in its data directory
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    Export(TraceExport),
}

/// Combine the events of several nodes into one timeline, ordered by the clocks of their
/// machines
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .example("beachctl trace export --perfetto -o trace.json")
    .json("The output is always JSON.")
    .exit_1("some of the nodes did not reply (their events are missing)"))]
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

/// Store a value under a key
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("A write that succeeds is durable. Without --lease or --ttl, it makes the key permanent.")
    .example("beachctl put beach 'fine sand'")
    .example(r"beachctl put 'a\x00b' --escapes --file photo.jpg")
    .example(r"beachctl put path 'C:\temp'")
    .example("beachctl put beach wet --if-exists")
    .example("beachctl put visitor/7 anna --ttl 30s")
    .json(JSON_WRITTEN)
    .json(r#"With --lease or --ttl, "lease" instead of "index"."#)
    .exit_1("a condition does not hold, the lease has ended"))]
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
    #[command(flatten)]
    pub backslashes: Backslashes,
    /// Delete the key when this lease ends
    #[arg(long, value_name = "ID", value_parser = parse_lease)]
    pub lease: Option<LeaseId>,
    /// Delete the key after this time; grants a new lease, and prints its id
    #[arg(long, value_name = "TIME", value_parser = parse_ttl, conflicts_with = "lease")]
    pub ttl: Option<Duration>,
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

/// Print the value of a key, or all entries with a prefix
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Without --file, a newline is printed after the value. On a terminal, binary values are \
           printed with escapes.")
    .note(SNAPSHOT)
    .example("beachctl get beach")
    .example("beachctl get --prefix user/")
    .example("beachctl get beach --snapshot 42")
    .json(r#"{"key","found","value"?,"seq"?,"applied"?}"#)
    .json(r#"With --stale, also "applied_index" and "age_ms" (null if the age is unknown)."#)
    .json("With --prefix, lines: {\"type\":\"entry\",\"key\",\"seq\",\"value\"}, then \
           {\"type\":\"end\",\"count\",\"snapshot\",\"more\"}.")
    .exit_1("the key does not exist, or no key has the prefix"))]
pub struct Get {
    #[command(flatten)]
    pub keys: KeyOrPrefix,
    /// Print SEQ, a tab, and VALUE. SEQ is the revision of the write that set the key
    #[arg(long, conflicts_with = "prefix")]
    pub with_seq: bool,
    /// Read at this revision or time
    #[arg(long, value_name = "SEQ", value_parser = parse_moment)]
    pub snapshot: Option<Moment>,
    /// Read from any node, even if its data is stale; the age of the data is printed to stderr
    #[arg(long, conflicts_with = "snapshot")]
    pub stale: bool,
    /// Use hexadecimal for KEY and for the printed value
    #[arg(long, conflicts_with = "Backslashes")]
    pub hex: bool,
    #[command(flatten)]
    pub backslashes: Backslashes,
    /// Write the value to a file, byte for byte; - is stdout
    #[arg(long, conflicts_with = "prefix")]
    pub file: Option<PathBuf>,
}

/// Delete a key, or a prefix
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("--prefix deletes atomically, and prints the number of keys. It must not be empty.")
    .example("beachctl del beach")
    .example("beachctl del --prefix user/7/")
    .json(JSON_WRITTEN)
    .json(r#"With --prefix, also "deleted", the number of keys (null if it is unknown)."#)
    .exit_1("a condition does not hold"))]
pub struct Del {
    #[command(flatten)]
    pub keys: KeyOrPrefix,
    /// Read KEY as hexadecimal
    #[arg(long, conflicts_with = "Backslashes")]
    pub hex: bool,
    #[command(flatten)]
    pub backslashes: Backslashes,
    #[command(flatten)]
    pub conditions: Conditions,
}

/// Print the values of several keys at one revision
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .example("beachctl mget user/7/name user/7/mail")
    .json(r#"Lines: {"key","found","value"?,"seq"?}, then {"type":"end","count","snapshot"}"#)
    .exit_1("one of the keys does not exist"))]
pub struct Mget {
    /// The keys
    #[arg(required = true, value_name = "KEY")]
    pub keys: Vec<String>,
    /// Read at this revision or time
    #[arg(long, value_name = "SEQ", value_parser = parse_moment)]
    pub snapshot: Option<Moment>,
    /// Use hexadecimal for the keys and for the output
    #[arg(long, conflicts_with = "Backslashes")]
    pub hex: bool,
    #[command(flatten)]
    pub backslashes: Backslashes,
}

/// Delete all keys in a range, as one operation
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("An empty START or END needs a flag, so an unset variable of a script deletes nothing.")
    .example("beachctl delete-range log/2025 log/2026")
    .json(JSON_WRITTEN))]
pub struct DeleteRange {
    /// The first key of the range
    pub start: String,
    /// The end of the range, exclusive
    pub end: String,
    /// Read START and END as hexadecimal
    #[arg(long, conflicts_with = "Backslashes")]
    pub hex: bool,
    #[command(flatten)]
    pub backslashes: Backslashes,
    #[command(flatten)]
    pub open: OpenRange,
}

/// Print the entries of a range or prefix at one revision
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Each line is KEY<TAB>VALUE, with escapes. START is the smaller key, even with \
           --reverse.")
    .note(SNAPSHOT)
    .example("beachctl scan --prefix user/ --limit 10")
    .example("beachctl scan a m --keys-only")
    .example("beachctl scan --reverse --limit 1")
    .json("Lines: {\"type\":\"entry\",\"key\",\"seq\",\"value\"?}, then \
           {\"type\":\"end\",\"count\",\"snapshot\",\"more\"}"))]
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
    #[command(flatten)]
    pub listing: Listing,
}

/// Print all keys, or those with a prefix
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .example("beachctl keys user/")
    .example("beachctl keys user/ --count")
    .json(r#"Lines: {"type":"entry","key","seq"}, then {"type":"end","count","snapshot","more"}"#))]
pub struct Keys {
    /// Print only keys that begin with PREFIX, without wildcards [default: all keys]
    pub prefix: Option<String>,
    /// The spelling of scan
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix", hide = true)]
    pub prefix_option: Option<String>,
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
    /// Read at this revision or time
    #[arg(long, value_name = "SEQ", value_parser = parse_moment)]
    pub snapshot: Option<Moment>,
    /// Read from any node, even if its data is stale; the age of the data is printed to stderr
    #[arg(long)]
    pub stale: bool,
    /// Use hexadecimal for START, END, PREFIX, and the output
    #[arg(long, conflicts_with = "Backslashes")]
    pub hex: bool,
    #[command(flatten)]
    pub backslashes: Backslashes,
}

/// Apply the writes in a file atomically
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Lines of the file:
  put KEY VALUE
  del KEY
  delrange START END
  if KEY absent, if KEY exists, if KEY seq SEQ
  # a comment")
    .note("The writes are applied only if every condition holds. SEQ is the number that get \
           --with-seq prints. Words may be 'in single quotes' or \"quoted with \\xNN\".")
    .example("beachctl batch changes.txt")
    .example("beachctl --exactly-once --timeout 30s batch changes.txt")
    .json(JSON_WRITTEN)
    .exit_1("a condition does not hold"))]
pub struct Batch {
    /// The file with one write or condition on each line; - is stdin
    pub file: PathBuf,
    /// Do not decode \xNN \n \r \t \\ \" in keys and values, and accept bytes that are not UTF-8
    #[arg(long)]
    pub raw: bool,
    #[command(flatten)]
    pub open: OpenRange,
    #[command(flatten)]
    pub encoded: Encoded,
}

/// Compare keys, then read and write atomically
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Statements of the file, each on its own line or separated by ;
  if KEY = VALUE             also != < >
  if KEY exists              or absent
  if KEY seq = SEQ           SEQ is what get --with-seq prints
  if KEY version > N         1 for a new key, plus 1 per put in a transaction
  if KEY created = SEQ       the put that set version 1 has this SEQ
  if KEY lease = ID          0 for a key without a lease
  then                       may be omitted
  put KEY VALUE              also with: lease ID
  update KEY                 with: value VALUE, lease ID; keeps the rest
  del KEY, del-each PREFIX*
  get KEY, scan PREFIX*      with: limit N, keys-only, count, snapshot SEQ
  else                       begins the operations for a failed condition
  begin ... end              a nested transaction, as one operation
  if-each PREFIX* ...        a condition for each key of a range
  # a comment")
    .note("All conditions see the data before the transaction. If all of them hold, the \
           operations before else are executed, and otherwise those after it. A range is PREFIX* \
           or START END. A transaction cannot put a key twice, or put and delete it. A value \
           condition on a missing key does not hold. Words may be 'in single quotes' or \"quoted \
           with \\xNN\".")
    .note("The output has a line for each executed operation, as in the text protocol. The last \
           line is END then or END else.")
    .note("A transaction on the command line:
  echo 'if tide = high; put tide low; else; get tide' | beachctl txn -")
    .example("beachctl txn change.txt")
    .json("{\"succeeded\",\"seq\",\"ops\":[…]}, where succeeded is false if the operations after \
           else were executed")
    .json("Operations: {\"op\":\"put\"}, {\"op\":\"del\",\"count\"}, {\"op\":\"read\",\
           \"entries\":[{\"key\",\"value\"?,\"seq\",\"version\",\"created\",\"lease\"?}],\
           \"more\",\"total\"?}, {\"op\":\"txn\",\"succeeded\",\"ops\"}")
    .exit_1("the file is not a transaction, or a condition fails, and either --check is given or \
             there is no else"))]
pub struct Txn {
    /// The file with the statements of the transaction; - is stdin
    pub file: PathBuf,
    /// Do not decode \xNN \n \r \t \\ \" in keys and values, and accept bytes that are not UTF-8
    #[arg(long)]
    pub raw: bool,
    /// Exit with code 1 if a condition does not hold, even if the transaction has an else
    #[arg(long)]
    pub check: bool,
    #[command(flatten)]
    pub open: OpenRange,
    #[command(flatten)]
    pub encoded: Encoded,
}

/// Print the changes of a key, prefix, or range as they happen
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Prints a line for each change until Ctrl-C:
  SEQ<TAB>put<TAB>KEY<TAB>VALUE, and <TAB>lease=ID if the key has a lease
  SEQ<TAB>del<TAB>KEY
  SEQ<TAB>delrange<TAB>START<TAB>END")
    .note("Each change is printed once, in order, even if nodes restart or another node takes \
           over. All changes of a transaction have the same SEQ.")
    .note("To continue after an interruption, use --from with the last SEQ. The changes with this \
           number are printed again, because some of them may be missing. After --count, the last \
           line on standard error has the number to use.")
    .note("To copy data and keep the copy current, run scan --json, and then watch --from with \
           the \"snapshot\" of its last line plus 1.")
    .example("beachctl watch tide")
    .example("beachctl watch --prefix job/ --from 42")
    .example("beachctl watch log/2025 log/2026 --json")
    .json(JSON_CHANGE)
    .exit_1("--from is no longer in the history (the message has the first revision left)"))]
pub struct Watch {
    /// The key, or the first key of a range
    #[arg(value_name = "KEY|START", required_unless_present = "prefix", conflicts_with = "prefix")]
    pub key: Option<String>,
    /// Watch all keys from START up to END, exclusive; "" means no end
    pub end: Option<String>,
    /// Watch all keys that begin with PREFIX
    #[arg(long)]
    pub prefix: Option<String>,
    /// Start at this revision, or after the revision of this time [default: the next change]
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
    #[command(flatten)]
    pub backslashes: Backslashes,
}

/// Print the versions of a key, the newest first
#[derive(ClapArgs, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(after_long_help = Page::default()
    .note("The lines are those of beachctl watch. The last one may be older than the history: it \
           is what the key had when the history started. To read all keys as of one of the \
           others, use --snapshot SEQ with get or scan.")
    .note("The history starts when it is first used, and has the changes of a limited time \
           (beachd --history).")
    .note("A change was applied at or before its time. For recent changes, the difference is at \
           most about a second. To undo a change, use its revision minus 1.")
    .example("beachctl history tide")
    .example("beachctl history tide --times")
    .json(JSON_CHANGE)
    .json(r#"Each line also has "time", which is null if it is unknown."#)
    .exit_1("the history has no version of the key"))]
pub struct History {
    /// Begin each line with the time of its change, in UTC
    #[arg(long)]
    pub times: bool,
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
    #[command(flatten)]
    pub backslashes: Backslashes,
}

#[derive(Subcommand, Debug)]
pub enum HistoryAction {
    /// Drop the history before a revision, to reclaim disk space
    #[command(after_long_help = Page::default()
        .note("Afterwards, reads and watches at a revision before SEQ fail, for all \
               keys. Compactions then reclaim the space.")
        .example("beachctl history trim 42")
        .json(r#"{"history_floor","index"}"#))]
    Trim {
        /// The first revision to keep, or a time such as '1h ago'
        #[arg(value_parser = parse_past_moment)]
        seq: Moment,
    },
}

#[derive(Subcommand, Debug)]
pub enum Lease {
    /// Begin a lease, and print its id
    #[command(after_long_help = Page::default()
        .note("The lease ends after its TTL, unless it is renewed. All keys that were put with \
               --lease ID are then deleted at once. A lease never ends early, but a change of \
               leaders can prolong it.")
        .note("The shortest TTL is one and a half election timeouts, rounded up to seconds. A \
               shorter one is raised.")
        .example("beachctl lease grant 30s")
        .json(JSON_LEASE))]
    Grant {
        /// The time to live, such as 30s; a number without a unit is seconds
        #[arg(value_parser = parse_ttl)]
        ttl: Duration,
    },
    /// Give a lease its whole time to live again
    #[command(after_long_help = Page::default()
        .note("With --keep-alive, the lease is renewed after each third of its TTL, on any node \
               that replies. After Ctrl-C, the lease remains until its TTL has passed.")
        .example("beachctl lease renew 7")
        .example("beachctl lease renew 7 --keep-alive")
        .json(JSON_LEASE)
        .exit_1(NO_LEASE))]
    Renew {
        /// The id of the lease
        #[arg(value_parser = parse_lease)]
        id: LeaseId,
        /// Continue to renew it until Ctrl-C
        #[arg(long)]
        keep_alive: bool,
    },
    /// End a lease, and delete its keys
    #[command(after_long_help = Page::default()
        .note("All keys of the lease are deleted at one revision.")
        .example("beachctl lease revoke 7")
        .json(r#"{"lease","revoked"}"#)
        .exit_1(NO_LEASE))]
    Revoke {
        /// The id of the lease
        #[arg(value_parser = parse_lease)]
        id: LeaseId,
    },
    /// List the leases, with their remaining time
    #[command(after_long_help = Page::default()
        .note("A user who is not an admin does not see the leases of other users.")
        .example("beachctl lease list")
        .json("A line for each lease:")
        .json(JSON_LEASE))]
    List,
    /// Print the remaining time and the keys of a lease
    #[command(visible_aliases = ["get", "timetolive"])]
    #[command(after_long_help = Page::default()
        .note("The first line describes the lease, and each further line is one of its keys.")
        .example("beachctl lease show 7")
        .json(r#"{"lease","ttl_ms","remaining_ms","keys":[{"key"}]}"#)
        .exit_1(NO_LEASE))]
    Show {
        /// The id of the lease
        #[arg(value_parser = parse_lease)]
        id: LeaseId,
        /// Print the keys as hexadecimal
        #[arg(long)]
        hex: bool,
    },
}

/// Wait for a lock, and hold it while a command runs
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Contenders get the lock in the order of their arrival. Each one has a lease, and a key \
           that begins with NAME/. Without COMMAND, beachctl prints the fencing number when it \
           has the lock, and holds the lock until Ctrl-C.")
    .note(LOCKED_COMMAND)
    .note(LOST_LOCK)
    .note(FENCE)
    .example("beachctl lock locks/backup -- ./backup.sh")
    .example("beachctl lock locks/backup --wait 0s -- ./backup.sh")
    .json(r#"Without COMMAND: {"fence","lease","key"}"#)
    .json("The code of a lost lock is LOCK_LOST.")
    .exit_1("another client has the lock after --wait"))]
pub struct Lock {
    /// The name of the lock
    pub name: String,
    #[command(flatten)]
    pub backslashes: Backslashes,
    #[command(flatten)]
    pub holding: Holding,
}

/// Campaign in an election, or show its leader
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("An election is a lock whose holder publishes VALUE. Candidates lead in the order of \
           their arrival. Without COMMAND, beachctl prints the fencing number when it leads, and \
           resigns at Ctrl-C.")
    .note("--leader and --listen print FENCE<TAB>VALUE for a leader, or the word none if there is \
           no leader.")
    .note(LOCKED_COMMAND)
    .note(LOST_LOCK)
    .note(FENCE)
    .example("beachctl elect scheduler 10.0.0.7:80 -- ./scheduler")
    .example("beachctl elect scheduler --leader")
    .json(r#"A candidate without COMMAND: {"fence","lease","key"}"#)
    .json(r#"With --leader or --listen, lines: {"leader","fence"?,"lease"?,"key"?,"value"?}"#)
    .exit_1("there is no leader, another client leads after --wait"))]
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
    #[command(flatten)]
    pub backslashes: Backslashes,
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

/// Write the lines of a file in batches, with progress
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Each line is KEY<TAB>VALUE. Line endings, a byte-order mark, and blank lines are \
           ignored. To load the output of scan, use --escapes.")
    .note("The whole input is checked first, so a long pipe is copied to TMPDIR. If a line is \
           invalid or ambiguous, nothing is written, and the error names the flag that resolves \
           it. Ambiguous input includes a header, a repeated key, quotes, and a third column.")
    .note("Lines are sent in order, in batches, with several batches in flight. Each batch is \
           atomic. After a failure, load reports which lines are durable, which lines have an \
           unknown outcome, and which value of --resume-from continues the load. It is safe to \
           load lines again: the same writes are applied in the same order.")
    .note("With --exactly-once, a batch is sent again if its reply is lost, but it is applied \
           only once. Only one batch is in flight at a time, so that a retry cannot overtake \
           another batch. To compensate for this, use larger batches (--batch-lines). The session \
           requires one additional commit.")
    .note("The acknowledgement log receives one line for each batch, in order, when its reply \
           arrives:
  FIRST_LINE<TAB>LAST_LINE<TAB>FIRST_SEQ<TAB>LAST_SEQ")
    .note("If the exit code is 3, only the lines that load reports as acknowledged were written.")
    .example("beachctl load --tsv data.tsv")
    .example("beachctl load --tsv --skip-header --quoted -")
    .json(JSON_LOADED)
    .exit_1("a line of the file is invalid"))]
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
    #[command(flatten)]
    pub encoded: Encoded,
    #[command(flatten)]
    pub sending: Sending,
}

/// Print all keys and values, or those with a prefix, as NDJSON
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Prints one line of JSON for each key, at one revision in each region. beachctl \
           import reads these lines. They have no versions, history, or users, and only the ids \
           of leases; beachctl backup saves those. The number of keys and the revision are \
           printed to stderr.")
    .note(SNAPSHOT)
    .note("To recover deleted keys, find the SEQ of the deletion with beachctl history KEY, and \
           subtract 1:
  beachctl export a/ --snapshot 42 --skip-leased | beachctl import --if-absent -")
    .example("beachctl export user/ > users.ndjson")
    .json("The output is always JSON. Lines: {\"key\"|\"key_base64\",\"value\"|\"value_base64\",\
           \"lease\"?}")
    .json("\"key\" and \"value\" are the data without escapes. Data that is not UTF-8 is in \
           base64.")
    .json(r#"With --stale and without --skip-leased, "lease" is "unknown" in every line."#)
    .exit_1("the revision is not in the history"))]
pub struct Export {
    /// Leave out the keys that had a lease, such as those of locks
    #[arg(long)]
    pub skip_leased: bool,
    /// Print only keys that begin with PREFIX [default: all keys]
    pub prefix: Option<String>,
    /// The spelling of scan
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix", hide = true)]
    pub prefix_option: Option<String>,
    /// Read at this revision or time
    #[arg(long, value_name = "SEQ", value_parser = parse_past_moment)]
    pub snapshot: Option<Moment>,
    /// Read from any node, even if its data is stale; the age of the data is printed to stderr
    #[arg(long)]
    pub stale: bool,
    #[command(flatten)]
    pub backslashes: Backslashes,
}

/// Write the keys and values that export has printed
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Each line is {\"key\":…,\"value\":…}, as beachctl export prints it. For data that is \
           not UTF-8, use key_base64 or value_base64. Line endings, a byte-order mark, and blank \
           lines are ignored. The whole input is checked first, so a long pipe is copied to \
           TMPDIR.")
    .note("Imported keys have no lease, so they never expire. Keys that had one need \
           --skip-leased or --drop-leases. All keys get new revisions.")
    .note("Lines are sent in batches, as by beachctl load, so an import is not atomic. After a \
           failure, import reports which lines are durable, and which value of --resume-from \
           continues the import.")
    .example("beachctl import users.ndjson")
    .example("beachctl import --if-absent deleted.ndjson")
    .json(JSON_LOADED)
    .json(r#"It also has "skipped". "lines" includes the skipped lines."#)
    .exit_1("a line of the file is invalid"))]
pub struct Import {
    /// Leave out the keys that had a lease, such as those of locks
    #[arg(long)]
    pub skip_leased: bool,
    /// Import the keys that had a lease as permanent keys
    #[arg(long, conflicts_with = "skip_leased")]
    pub drop_leases: bool,
    /// The output of export; - is stdin
    pub file: PathBuf,
    /// Skip keys that exist, instead of replacing their values. This needs read access, too, and
    /// sends one batch at a time
    #[arg(long, conflicts_with = "pipeline")]
    pub if_absent: bool,
    #[command(flatten)]
    pub sending: Sending,
    #[command(flatten)]
    pub encoded: Encoded,
}

#[derive(Subcommand, Debug)]
pub enum Member {
    /// List the members, as known to the leader
    #[command(after_long_help = Page::default()
        .note("A member that a restore or etcd's API has added is listed as planned until it \
               starts.")
        .example("beachctl member list")
        .json(r#"{"node","leader","term","index","committed","members":[…]}"#))]
    List,
    Add(MemberAdd),
    Promote(Promote),
    Remove(Remove),
    Replace(Replace),
    /// Change the address at which the other members reach a member
    #[command(after_long_help = Page::default()
        .note("At each start, a member publishes the address from its own settings. Change the \
               address there too, or the next start undoes this command.")
        .example("beachctl member update 3=10.0.0.13:7401")
        .json(r#"{"node","index"}"#))]
    Update {
        /// The number of the member, and the new address of its peer port
        #[arg(value_name = "N=HOST:PORT", value_parser = parse_node_at)]
        member: NodeAt,
    },
}

/// Add a node that was started with --join, as a learner: it receives the data but does not
/// vote
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("To make the new learner a voter, run beachctl member promote.")
    .example("beachctl member add 4=10.0.0.4:7401")
    .json(r#"{"node","index"}"#))]
pub struct MemberAdd {
    /// A node number that no member uses, and the address of the node's peer port
    #[arg(value_name = "N=HOST:PORT", value_parser = parse_node_at)]
    pub member: NodeAt,
}

/// Make a learner a voter, after it has caught up
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .example("beachctl member promote 4")
    .json(r#"{"node","index"}"#))]
pub struct Promote {
    /// The node number of the learner
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub node: u64,
    #[command(flatten)]
    pub wait: Wait,
}

/// Remove a node from the cluster, even if it is the leader or has never started
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .example("beachctl member remove 4")
    .json(r#"{"node","index"}"#))]
pub struct Remove {
    /// The node number of the member
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub node: u64,
}

/// Replace a member that lost its disk: remove it, add it, wait until it has caught up, and
/// promote it
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("First start the node on its new, empty disk with --join. If the command is \
           interrupted, run it again: it continues where it stopped.")
    .example("beachctl member replace 3")
    .json(r#"{"node","index","replaced"}"#))]
pub struct Replace {
    /// The node number of the member
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub node: u64,
    /// The address of its peer port [default: its current address]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    pub peer: Option<String>,
    #[command(flatten)]
    pub wait: Wait,
}

#[derive(Subcommand, Debug)]
pub enum User {
    Add(UserAdd),
    /// List the users and their access rights, as known to the queried node
    #[command(after_long_help = Page::default()
        .example("beachctl user list")
        .json(r#"{"required","users":[{"name","admin","token","certificate","grants":[…]}]}"#))]
    List,
    /// Delete a user; existing connections of the user lose all access
    #[command(after_long_help = Page::default()
        .example("beachctl user delete app")
        .json(r#"{"user","index"}"#))]
    Delete(UserName),
    Grant(UserGrant),
    Revoke(UserRevoke),
    /// Replace the token of a user, and print the new one once; the old token is no longer valid
    #[command(after_long_help = Page::default()
        .note("Do not redirect the output to the file of --token-file: the shell empties that \
               file before beachctl reads it.")
        .example("beachctl user token app > app-new.token")
        .json(r#"{"user","index","token"}"#))]
    Token(UserName),
}

/// Add a user, and print the new token once; a user with --certificate has no token
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .example("beachctl user add root --admin > root.token")
    .example("beachctl user add app --write app/ --read app/ --read shared/ > app.token")
    .example("beachctl user add backup --backup --certificate backup")
    .json(r#"{"user","index","token"?}"#))]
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
    #[command(flatten)]
    pub backslashes: Backslashes,
    /// Allow an empty PREFIX, which means all keys
    #[arg(long)]
    pub all_keys: bool,
}

#[derive(ClapArgs, Debug)]
pub struct UserName {
    /// The user name
    pub name: String,
}

/// Grant read and write access to a prefix, replacing any earlier grant on this prefix
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .example("beachctl user grant app shared/ --read")
    .json(r#"{"user","index"}"#))]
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
    #[command(flatten)]
    pub backslashes: Backslashes,
    /// Allow an empty PREFIX, which means all keys
    #[arg(long)]
    pub all_keys: bool,
}

/// Revoke the grant on a prefix
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .example("beachctl user revoke app shared/")
    .json(r#"{"user","index"}"#)
    .exit_1("the user has no grant on this prefix"))]
pub struct UserRevoke {
    /// The user name
    pub name: String,
    /// The prefix, exactly as granted
    pub prefix: String,
    #[command(flatten)]
    pub backslashes: Backslashes,
}

#[derive(Subcommand, Debug)]
pub enum Auth {
    /// Require authentication. Only an authenticated admin can enable it, which prevents a lockout
    #[command(after_long_help = Page::default()
        .example("beachctl --user root --token-file root.token auth enable")
        .json(r#"{"required","index"}"#))]
    Enable,
    /// Stop requiring authentication
    #[command(after_long_help = Page::default()
        .example("beachctl --user root --token-file root.token auth disable")
        .json(r#"{"required","index"}"#))]
    Disable,
    /// Show whether authentication is required
    #[command(after_long_help = Page::default()
        .example("beachctl auth status")
        .json(r#"{"required","required_here"}"#))]
    Status,
}

/// Transfer leadership to another voter
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .example("beachctl transfer-leader")
    .example("beachctl transfer-leader 2")
    .json(r#"{"leader"}"#))]
pub struct TransferLeader {
    /// The node number of the new leader [default: the voter with the most complete log; if it does
    /// not take over, the next one]
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub node: Option<u64>,
}

/// Download all data into a file, or keep an archive of the log
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("The file has the keys, their history, the leases, and the users. It is not encrypted. \
           Any node can send it to an admin, or to a user with --backup. Each region is \
           consistent, and has every write that was acknowledged before the command began. With \
           --stale, recent writes may be missing.")
    .note("The file gets its name only when it is complete and durable. With -, the backup is \
           written to stdout, and the result to stderr. A script should then use set -o pipefail:
  beachctl backup - | ssh vault 'cat > monday.backup'")
    .note("To check the file, run beachd verify FILE. To restore it, run beachd restore --from \
           FILE. Both refuse a backup that was interrupted.")
    .note("With --follow, FILE is the directory of an archive, and the command runs until it is \
           stopped. It writes a backup, called a base, and then a piece with the new log entries \
           of each second. beachd restore --from DIR then restores any second. It needs a cluster \
           with one region.")
    .note("/bin/sh runs the command of --after. $BEACH_PATH is the new file, and $BEACH_NAME is \
           its name in the archive, UID/FILE. The command is repeated until it succeeds, and may \
           run again after a restart. It may run for a base and for a piece at the same time.")
    .example("beachctl backup monday.backup")
    .example("beachctl backup --follow /var/lib/beachd-archive --keep 7d")
    .example("beachctl --endpoints 10.0.0.2:7400 backup rescue.backup --stale --rate off")
    .json("{\"file\",\"bytes\",\"seconds\",\"regions\":[{\"region\",\"endpoint\",\"last_seq\",\
           \"bytes\",\"cluster_uid\"}]}")
    .exit_1("FILE exists (without --follow), the cluster has several regions (with --follow), \
             the reader of stdout has ended"))]
pub struct Backup {
    /// The new file on this machine, or - for stdout. With --follow, the archive's directory, which
    /// may exist
    pub file: PathBuf,
    /// Omit the old versions of the keys
    #[arg(long)]
    pub no_history: bool,
    /// Keep an archive in the directory FILE, until the command is stopped
    #[arg(long, conflicts_with_all = ["stale", "no_history"])]
    pub follow: bool,
    /// With --follow: remove the files that no restore to a moment within this time needs
    /// [default: remove nothing]
    #[arg(long, value_name = "TIME", requires = "follow", value_parser = parse_duration)]
    pub keep: Option<Duration>,
    /// With --follow: run this command for each new file, which counts as archived only after the
    /// command succeeds
    #[arg(long, value_name = "COMMAND", requires = "follow", value_parser = parse_command)]
    pub after: Option<String>,
    /// Use any node, even without a majority; the age of its data is printed to stderr
    #[arg(long)]
    pub stale: bool,
    /// Maximum download rate, in bytes per second; off means no limit
    #[arg(long, value_name = "SIZE", default_value = "32MiB", value_parser = parse_rate)]
    pub rate: u64,
    /// How long to wait for the node's flush, and then for each part of the download
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_duration)]
    pub wait: Duration,
}

/// An empty command, as from an unset variable, would succeed without copying anything.
fn parse_command(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("the command is empty") } else { Ok(text.to_owned()) }
}

/// At a lower rate, the node would end the backup during the pause between two parts.
fn parse_rate(text: &str) -> Result<u64, String> {
    let rate = if text == "off" { Ok(u64::MAX) } else { parse_bytes(text) };
    let rate = Some(rate.map_err(|e| format!("{e}; off means no limit"))?);
    rate.filter(|rate| *rate >= 1 << 10).ok_or_else(|| "expected at least 1KiB, or off".to_owned())
}

/// Copy a node's data to a new directory on its machine
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("The directory is created on the machine of the connected node. Use --endpoints to \
           choose the node. To restore the checkpoint, run beachd restore --from /backup/monday \
           --cluster-id NEW.")
    .note("For a copy on another machine, use beachctl backup.")
    .example("beachctl checkpoint /backup/monday")
    .json(r#"{"dir","node","index","last_seq","bytes"}"#))]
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

/// Check every block of the nodes' files
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Checks the node at each of the --endpoints, one after the other, and prints one line \
           for each.")
    .example("beachctl verify")
    .json("{\"node\",\"done\",\"rate\",\"ms\",\"bytes\",\"total_bytes\",\"tables\",\"replaced\",\
           \"manifests\",\"segments\",\"damaged\",\"faults\"}")
    .exit_1("a file is damaged or cannot be read"))]
pub struct Verify {
    /// Maximum read rate, in bytes per second [default: unlimited]
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub rate: Option<u64>,
    /// Start the check and return; status shows its progress
    #[arg(long)]
    pub no_wait: bool,
}

/// Compact a range of keys now, to reclaim disk space
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Without --all-nodes, it rewrites the sstables of the connected node only. Use \
           --endpoints to choose the node.")
    .note("A compaction keeps the history. To free that space too, run beachctl history trim \
           first.")
    .example("beachctl compact")
    .example("beachctl compact log/2025 log/2026")
    .example("beachctl compact --all-nodes")
    .json(r#"{"done","compaction_state","table_bytes","ms"}"#)
    .json("With --all-nodes, each member has a line, which also has \"endpoint\" and \
           \"freed_bytes\".")
    .exit_1("the compaction failed, or waits for disk space"))]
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
    #[command(flatten)]
    pub backslashes: Backslashes,
}

/// Find problems that affect safety or performance
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Each finding has its evidence and a remedy. The most urgent one is first.")
    .example("beachctl doctor")
    .example("beachctl doctor --save cluster.json")
    .example("beachctl doctor --from cluster.json")
    .json(r#"{"healthy","nodes":[…],"findings":[{"rule","level","nodes","what","seen","do"}]}"#)
    .json("The level is now, soon, or note.")
    .exit_1("a problem needs attention now"))]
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

/// Watch the load and latency of all nodes
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Shows lag, requests by kind, stalls, and the time spent in each stage during the last \
           interval. Press q to quit.")
    .example("beachctl top")
    .json("Lines: {\"seconds\",\"nodes\":[{\"node\",\"role\",\"lag\",\"queue\",\"stalled_ms\",\
           \"requests\":[…],\"stages\":{…}}]}"))]
pub struct Top {
    /// Time between two updates
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    pub interval: Duration,
    /// Print one interval and exit; this is the default if stdout is not a terminal
    #[arg(long)]
    pub once: bool,
}

/// Watch the requests of all clients of a node
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("Shows the requests of the first endpoint's node as they complete. It never slows the \
           node down: if beachctl cannot keep up, some requests are missing from the output.")
    .example("beachctl monitor --slower 10ms --keys")
    .json(r#"Lines: {"request","outcome","us","bytes","connection","client","user","key"?}"#)
    .json("{\"dropped\"} is the number of requests that are missing. \"key_text\" and \
           \"key_base64\" are other forms of \"key\"."))]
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

#[derive(Subcommand, Debug)]
pub enum Frame {
    Encode(FrameEncode),
    /// Print each frame as a line of JSON
    #[command(after_long_help = Page::default()
        .example("beachctl frame decode 0000001801020000000000000000000200000000 91471fb5")
        .json("Lines: {\"length\",\"version\",\"opcode\",\"no_crc\",\"request_id\",\
               \"deadline_ms\"|\"status\",\"request\"|\"reply\"}")
        .json(r#"A frame between nodes: {"length","version","opcode","term"?,"peer"}."#))]
    Decode(FrameInput),
    Explain(FrameExplain),
}

/// Print the frame of a request: hello, or a command of the text protocol, such as put K V
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .example("beachctl frame encode get beach")
    .example("beachctl frame encode --raw get beach | nc -w 1 HOST 7400 | xxd")
    .json(r#"{"hex","length"}"#))]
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

/// Explain each frame, field by field
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .example("beachctl frame explain 0000001801020000000000000000000200000000 91471fb5")
    .example("beachctl frame encode get beach | beachctl frame explain")
    .json("See beachctl frame decode."))]
pub struct FrameExplain {
    #[command(flatten)]
    pub input: FrameInput,
    /// Show long keys and values in full instead of shortening them
    #[arg(long)]
    pub full: bool,
}

/// Show which prefixes, keys, and users fill the database
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("One replica of each region measures all stored versions of the keys. The sizes are \
           those of keys and values before compression. A listed prefix ends with / or :, and is \
           at most three levels below PREFIX.")
    .note("The written bytes are those of all write requests since each node's start, for any \
           key.")
    .note("You need read access to all keys with PREFIX. Only an admin sees what other users have \
           written.")
    .example("beachctl usage")
    .example("beachctl usage user/ --limit 3")
    .json("{SIZES,\"log_bytes\",\"prefixes\",\"largest_keys\",\"rewritten_keys\",\
           \"users\":[{\"user\",\"written_bytes\"}]}")
    .json("The three lists have {\"key\",SIZES}. SIZES is \"live_bytes\",\"history_bytes\",\
           \"garbage_bytes\",\"versions\",\"keys\"."))]
pub struct Usage {
    /// Measure only keys that begin with PREFIX [default: all keys]
    pub prefix: Option<String>,
    /// Show at most this many rows in each list
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub limit: u16,
    #[command(flatten)]
    pub backslashes: Backslashes,
}

/// Create a cluster on nodes that wait with --join
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("All members must run with --join on empty directories. The command uses their peer \
           ports, so with TLS it needs the certificate of a node. It is safe to repeat.")
    .note("If all nodes have --tls-client-ca, the admin logs in with a certificate for its name. \
           Otherwise stdout shows its token once.")
    .example("beachctl init 1=10.0.0.1:7401 2=10.0.0.2:7401 3=10.0.0.3:7401")
    .json(r#"{"user","token"}, if there is a token"#)
    .json(r#"{"uid","members","founded"}"#)
    .exit_1("a node cannot be a member"))]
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

/// Create a CA, and certificates for nodes and clients
#[derive(ClapArgs, Debug)]
#[command(after_long_help = Page::default()
    .note("The command needs no server. It writes NAME.pem and NAME.key for the certificate \
           authority (ca), each node, and each client. It keeps existing files. Do not copy \
           ca.key to a node, because it can sign any certificate.")
    .example("beachctl cert certs 10.0.0.1 10.0.0.2 10.0.0.3")
    .example("beachctl cert certs --client app")
    .json(r#"{"certificate","key","created"} for each one"#))]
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
