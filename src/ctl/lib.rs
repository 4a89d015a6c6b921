//! `beachctl`, on the blocking client library.
//!
//! | module | what |
//! |---|---|
//! | [`args`] | the command line, as clap sees it |
//! | [`help`] | what `--help` shows: the commands by task, and a page for each |
//! | [`habits`] | tips for the command words of other databases |
//! | [`bytes`] | keys and values from text with escapes, from hex, and from files |
//! | [`output`] | text and JSON on stdout; errors on stderr |
//! | [`exit`] | what the exit code says about a request |
//! | [`document`] | keys and values in JSON |
//! | [`data`] | put, get, mget, del, delete-range, ping |
//! | [`scan`] | scan, keys, get --prefix |
//! | [`batch`] | batch: a file of writes, all or nothing |
//! | [`txn`] | txn: a file with a transaction, whose compares select what is executed |
//! | [`watch`] | watch: changes as they happen |
//! | [`history`] | history: the versions of a key, and where the history starts |
//! | [`lease`] | lease: grant, renew, revoke, list, show; put with a lease |
//! | [`lock`], [`elect`] | lock, elect: a command that runs only while it has a lock |
//! | [`load`] | load: pipelined, in order, with progress and a line to resume from |
//! | [`export`], [`import`] | export, import: keys and values as NDJSON, byte for byte |
//! | [`chunks`] | the batches of a load |
//! | [`table`] | table: rows and columns, from and to CSV and NDJSON |
//! | [`text_lines`] | the lines of text files, as Windows and spreadsheets save them |
//! | [`nodes`] | status and stats of each node |
//! | [`clients`] | clients: connections, users, and refusals; clients kill |
//! | [`explained`] | --explain, slowlog: what requests waited for |
//! | [`tree`] | the picture that stats draws |
//! | [`survey`] | asks all nodes for their documents |
//! | [`doctor`] | what limits performance or safety, in words |
//! | [`top`] | all nodes at a glance |
//! | [`screen`] | the terminal while it shows them |
//! | [`monitor`] | samples of the requests of others |
//! | [`trace`], [`perfetto`] | the flight recorder's events, and as a timeline of several nodes |
//! | [`members`] | member list, add, promote, remove, replace; transfer-leader |
//! | [`region`] | region list, split, move, balance, repair; the other commands in all regions |
//! | [`backup`] | backup: all regions in one file |
//! | [`upkeep`] | checkpoint, verify |
//! | [`users`] | user, auth: users and their rights |
//! | [`frames`] | frame encode, decode, explain: no server needed |
//! | [`repl`], [`completion`] | the prompt, and Tab there |
//! | [`script`] | commands on stdin that is no terminal |
//! | [`printable`] | a server's documents without control characters |
//! | [`readable`] | keys and values as text on a terminal |
//! | [`words`] | the words of their lines, and of batch files |
//!
//! Data goes to stdout, messages to stderr.

// `eprintln!` of this crate: the standard one panics if stderr is closed.
#[macro_use]
extern crate beachdb_terminal;

mod any_command;
pub mod args;
pub mod backup;
pub mod batch;
pub mod bytes;
pub mod chunks;
pub mod clients;
pub mod completion;
pub mod data;
pub mod doctor;
pub mod document;
pub mod elect;
pub mod exit;
pub mod explained;
pub mod export;
pub mod frames;
pub mod habits;
pub mod help;
pub mod history;
pub mod import;
pub mod lease;
pub mod load;
pub mod lock;
pub mod members;
pub mod monitor;
pub mod nodes;
pub mod output;
pub mod perfetto;
pub mod printable;
pub mod readable;
pub mod region;
pub mod repl;
pub mod scan;
pub mod screen;
pub mod script;
pub mod survey;
pub mod table;
pub mod text_lines;
pub mod top;
pub mod trace;
pub mod tree;
pub mod txn;
pub mod upkeep;
pub mod users;
pub mod watch;
pub mod words;

use any_command::AnyCommand;
use args::{Args, Command};
use beachdb_base::{Nanos, RegionId, ignored_variables};
use beachdb_client::{
    self as client, Client, ClientError, ClientOptions, ClientTls, Endpoints, Login, Regions,
};
use beachdb_env::Clock;
use beachdb_env::os::OsClock;
use beachdb_terminal::pages;
use clap::{CommandFactory, FromArgMatches};
use output::{Failure, Output};
use std::io::{IsTerminal, Write};
use std::process::ExitCode;

/// How long a map of the regions counts as recent.
const MAP_AGE_NS: u64 = 1_000_000_000;

/// A session: the options that all commands share, and the connection once it is needed.
pub struct Session {
    /// The options before the command.
    pub global: args::Global,
    /// Where results go.
    pub out: Output,
    regions: Option<Regions>,
    /// When the router has last received a map for certain.
    mapped_at: Nanos,
    clock: OsClock,
    /// `global.endpoints` are those of `--region` by now.
    is_in_region: bool,
    tls: Option<ClientTls>,
    login: Option<Login>,
}

impl Session {
    fn new(mut global: args::Global) -> Result<Self, Failure> {
        let out = Output { json: global.json };
        let endpoints = Endpoints::read(&global.endpoints);
        let endpoints = endpoints.map_err(|e| Failure::Usage(format!("--endpoints: {e}")))?;
        global.endpoints = endpoints.addresses;
        global.tls.tls = global.tls.tls || endpoints.tls;
        let tls = global.tls.load().map_err(|e| Failure::Usage(e.to_string()))?;
        let login = global.login.load().map_err(|e| Failure::Usage(e.to_string()))?;
        let mapped_at = Nanos::ZERO;
        let clock = OsClock::new();
        Ok(Self { global, out, regions: None, mapped_at, clock, is_in_region: false, tls, login })
    }

    /// The client's options for these endpoints.
    #[must_use]
    pub fn options(&self, endpoints: &[String]) -> ClientOptions {
        let mut options = ClientOptions::new(endpoints);
        options.timeout = self.global.timeout;
        options.connect_timeout = self.global.timeout.min(options.connect_timeout);
        options.name = format!("beachctl {}", beachdb_base::VERSION);
        options.cluster = self.global.cluster.clone().unwrap_or_default();
        options.tls.clone_from(&self.tls);
        options.login.clone_from(&self.login);
        options
    }

    /// The router, connected on first use and kept.
    ///
    /// Without `--exactly-once`, a write whose answer is lost is unknown, and not sent again: a
    /// session costs a commit, and a shell loop of short ones would drive the sessions of others
    /// out of the cluster's memory.
    pub fn regions(&mut self) -> Result<&mut Regions, ClientError> {
        if self.regions.is_none() {
            self.regions = Some(Regions::with_options(self.options(&self.global.endpoints))?);
            self.mapped_at = self.clock.now();
        }
        let regions = self.regions.as_mut().expect("made above");
        regions.explain(self.global.explain);
        regions.set_exactly_once(self.global.exactly_once);
        Ok(regions)
    }

    /// The connection to the region of the last request. A command begins with the region of the
    /// endpoints.
    pub fn client(&mut self) -> Result<&mut Client, ClientError> {
        Ok(self.regions()?.last_client())
    }

    /// The router with a recent map, for commands that cannot follow `MOVED`. A prompt may be older
    /// than a split.
    fn mapped_regions(&mut self) -> Result<&mut Regions, ClientError> {
        let now = self.clock.now();
        if let Some(regions) =
            self.regions.as_mut().filter(|_| now.since(self.mapped_at) > MAP_AGE_NS)
        {
            regions.reconnect();
            self.mapped_at = now;
        }
        self.client()?;
        self.regions()
    }

    /// The connection to the region that has `key`.
    fn client_for(&mut self, key: &[u8]) -> Result<&mut Client, ClientError> {
        let regions = self.mapped_regions()?;
        let owner = regions.map().owner(key).map_or(regions.home(), |owner| owner.id);
        regions.client(owner)
    }

    /// Writes in the region that has `key`, as `--exactly-once` says.
    fn write_once<T>(
        &mut self,
        key: &[u8],
        once: impl FnMut(&mut client::Session<'_>) -> Result<T, ClientError>,
        plainly: impl FnMut(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.regions()?.change(key, once, plainly)
    }

    /// A session like this one, for these endpoints of one region.
    fn at(&self, region: RegionId, endpoints: Vec<String>) -> Self {
        let global = args::Global { endpoints, region: Some(region.0), ..self.global.clone() };
        let tls = self.tls.clone();
        let login = self.login.clone();
        Self {
            global,
            out: self.out,
            regions: None,
            mapped_at: Nanos::ZERO,
            clock: OsClock::new(),
            is_in_region: true,
            tls,
            login,
        }
    }

    /// Before a command: changes to the region of `--region`, or back to that of the endpoints.
    fn enter_region(&mut self) -> Result<(), Failure> {
        if let Some(wanted) = self.global.region.filter(|_| !self.is_in_region) {
            let region = region::find(self, RegionId(wanted))?;
            let endpoints = region::ports_for(self, &region)?;
            *self = self.at(region.id, endpoints);
        }
        if let Some(regions) = &mut self.regions {
            regions.client(regions.home())?;
        }
        Ok(())
    }
}

fn read_command_line() -> Result<(args::Global, Option<AnyCommand>), clap::Error> {
    let line = Args::command().try_get_matches()?;
    let command = line.subcommand().map(|_| AnyCommand::from_arg_matches(&line)).transpose()?;
    Ok((args::Global::from_arg_matches(&line)?, command))
}

/// Runs the program. With `--write-pages` it also writes the pages of `others`.
#[must_use]
pub fn main(others: &[clap::Command]) -> ExitCode {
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
    let mut session = match Session::new(global) {
        Ok(session) => session,
        Err(failure) => return failure.report(out),
    };
    let result = match command {
        Some(command) => command.run(&mut session),
        None if std::io::stdin().is_terminal() => repl::run(&mut session),
        None => script::run(&mut session),
    };
    match result.and_then(|()| std::io::stdout().flush().map_err(Failure::from)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(session.out),
    }
}

fn print_completions(shell: pages::Shell) -> Result<(), Failure> {
    Ok(std::io::stdout().write_all(&pages::completions(Args::command(), shell))?)
}

/// Runs one command, and explains it if that is wanted.
pub fn run(session: &mut Session, command: &Command) -> Result<(), Failure> {
    session.enter_region()?;
    let result = run_only(session, command);
    let answered = match &result {
        Ok(()) | Err(Failure::Silent) => true,
        // A condition is judged when its write is applied, so that one has waited for as much as
        // others.
        Err(Failure::Client(e)) => e.failed_condition().is_some(),
        Err(_) => false,
    };
    if session.global.explain && command.may_be_explained() && answered {
        explained::explain(session);
    }
    result
}

fn run_only(session: &mut Session, command: &Command) -> Result<(), Failure> {
    match command {
        Command::Put(put) => data::put(session, put),
        Command::Get(get) => data::get(session, get),
        Command::Mget(mget) => data::mget(session, mget),
        Command::Del(del) => data::del(session, del),
        Command::Scan(scan) => scan::scan(session, scan),
        Command::Keys(keys) => scan::keys(session, keys),
        Command::Batch(batch) => batch::run(session, batch),
        Command::Txn(txn) => txn::run(session, txn),
        Command::Watch(watch) => watch::run(session, watch),
        Command::History(history) => history::run(session, history),
        Command::Load(load) => load::run(session, load),
        Command::Export(export) => export::run(session, export),
        Command::Import(import) => import::run(session, import),
        Command::Table(table) => table::run(session, table),
        Command::Lease(lease) => lease::run(session, lease),
        Command::Lock(lock) => lock::run(session, lock),
        Command::Elect(elect) => elect::run(session, elect),
        Command::Ping => data::ping(session),
        Command::Status => nodes::status(session),
        Command::Stats => nodes::stats(session),
        Command::Clients(clients) => clients::run(session, clients),
        Command::Slowlog => explained::slow_log(session),
        Command::Trace(trace) => trace::run(session, trace),
        Command::Doctor(doctor) => doctor::run(session, doctor),
        Command::Top(top) => top::run(session, top),
        Command::Monitor(monitor) => monitor::run(session, monitor),
        Command::Frame(frame) => frames::run(session, frame),
        Command::Completions { shell } => print_completions(*shell),
        Command::Member(member) => members::run(session, member),
        Command::Region(region) => region::run(session, region),
        Command::TransferLeader(transfer) => members::transfer(session, transfer),
        Command::Backup(backup) => backup::run(session, backup),
        Command::Checkpoint(checkpoint) => upkeep::checkpoint(session, checkpoint),
        Command::Verify(verify) => upkeep::verify(session, verify),
        Command::DeleteRange(range) => data::delete_range(session, range),
        Command::Compact(compact) => upkeep::compact(session, compact),
        Command::User(user) => users::run(session, user),
        Command::Auth(auth) => users::auth(session, auth),
    }
}
