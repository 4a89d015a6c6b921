//! `region`: list, split, add, move, balance, repair.
//!
//! No process watches the regions. Each command checks the present state first, so it can be run
//! again after an interruption.

mod balance;
mod list;
mod placement;
mod replace;
mod split;

pub(super) use placement::replace_in_others;
pub(super) use replace::first_replica;

use crate::cli::region_args::Region as Command;
use crate::cluster::regions::skip_new_nodes;
use crate::cluster::session::Session;
use crate::text::output::Failure;

pub fn run(session: &mut Session, command: &Command) -> Result<(), Failure> {
    skip_new_nodes(session)?;
    match command {
        Command::List => list::run(session),
        Command::Split(args) => split::run(session, args),
        Command::Add(args) => placement::add(session, args),
        Command::Move(args) => placement::relocate(session, args),
        Command::Balance(args) => balance::run(session, args),
        Command::Repair(wait) => placement::repair(session, *wait),
    }
}
