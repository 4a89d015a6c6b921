//! Calls the function of each command.

use crate::admin::{backup, cert, compaction, init, members, region, upkeep, users};
use crate::bulk::{export, import, load};
use crate::cli::args::{Args, Command, Lease, Member, User};
use crate::cluster::regions;
use crate::cluster::session::Session;
use crate::inspect::{clients, doctor, explained, frames, monitor, nodes, top, trace, usage};
use crate::keys::{batch, data, elect, history, lease, lock, scan, txn, watch};
use crate::table;
use crate::text::output::Failure;
use beachdb_terminal::pages;
use clap::CommandFactory;
use std::io::Write;

/// Runs one command, and explains it if that is wanted.
pub fn run(session: &mut Session, command: &Command) -> Result<(), Failure> {
    // These commands run before there is a cluster.
    if !matches!(command, Command::Init(_) | Command::Cert(_)) {
        regions::enter(session)?;
    }
    session.shows_one_region(shows_one_region(command));
    let result = run_only(session, command);
    session.shows_one_region(false);
    let answered = match &result {
        Ok(()) | Err(Failure::Silent) => true,
        // A condition is judged when its write is applied, so that one has waited for as much as
        // others.
        Err(Failure::Client(e)) => e.failed_condition().is_some(),
        Err(_) => false,
    };
    if session.global.flags.explain && command.may_be_explained() && answered {
        explained::explain(session);
    }
    result
}

/// Whether the command has no key, and uses only the region of the endpoints.
const fn shows_one_region(command: &Command) -> bool {
    matches!(
        command,
        Command::Status
            | Command::Stats
            | Command::Clients(_)
            | Command::Slowlog
            | Command::Trace(_)
            | Command::Monitor(_)
            | Command::TransferLeader(_)
            | Command::Lease(Lease::List)
            | Command::Member(Member::List)
            | Command::User(User::List)
    )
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
        Command::Compact(compact) => compaction::compact(session, compact),
        Command::User(user) => users::run(session, user),
        Command::Usage(args) => usage::run(session, args),
        Command::Init(args) => init::run(session, args),
        Command::Cert(args) => cert::run(session.out, args),
        Command::Auth(auth) => users::auth(session, auth),
    }
}

pub(super) fn print_completions(shell: pages::Shell) -> Result<(), Failure> {
    Ok(std::io::stdout().write_all(&pages::completions(Args::command(), shell))?)
}
