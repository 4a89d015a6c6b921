//! [`AnyCommand`]: the commands of [`Command`], and those that were added after its release.
//!
//! A released enum gets no more variants, because programs may name all of them. A newer command
//! adds its syntax to that enum's parser, and has its variant here.

use crate::Session;
use crate::args::Command;
use crate::members::{NodeAt, update};
use crate::output::Failure;
use clap::{ArgMatches, FromArgMatches, Subcommand};

#[derive(Debug)]
pub(crate) enum AnyCommand {
    Released(Box<Command>),
    MemberUpdate(NodeAt),
}

impl AnyCommand {
    pub fn released(&self) -> Option<&Command> {
        match self {
            Self::Released(command) => Some(command),
            Self::MemberUpdate(_) => None,
        }
    }

    pub fn run(&self, session: &mut Session) -> Result<(), Failure> {
        match self {
            Self::Released(command) => crate::run(session, command),
            Self::MemberUpdate(member) => {
                session.enter_region()?;
                update::run(session, member)
            }
        }
    }
}

impl FromArgMatches for AnyCommand {
    fn from_arg_matches(line: &ArgMatches) -> Result<Self, clap::Error> {
        match update::argument(line) {
            Some(member) => Ok(Self::MemberUpdate(member.clone())),
            None => Ok(Self::Released(Box::new(Command::from_arg_matches(line)?))),
        }
    }

    fn update_from_arg_matches(&mut self, line: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(line)?;
        Ok(())
    }
}

impl Subcommand for AnyCommand {
    fn augment_subcommands(parser: clap::Command) -> clap::Command {
        Command::augment_subcommands(parser)
    }

    fn augment_subcommands_for_update(parser: clap::Command) -> clap::Command {
        Command::augment_subcommands_for_update(parser)
    }

    fn has_subcommand(name: &str) -> bool {
        Command::has_subcommand(name)
    }
}
