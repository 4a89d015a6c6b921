//! [`AnyCommand`]: the commands of [`Command`], and those that were added after its release.
//!
//! A released enum gets no more variants, because programs may name all of them. A newer command
//! adds its syntax to that enum's parser, and has its variant here.

use super::additions::{CertArgs, Flags, InitArgs, UsageArgs};
use super::args::Command;
use super::member_update;
use super::options::NodeAt;
use clap::{ArgMatches, FromArgMatches, Subcommand};

#[derive(Debug)]
pub(crate) enum AnyCommand {
    Released(Box<Command>, Flags),
    Usage(UsageArgs),
    Init(InitArgs),
    Cert(CertArgs),
    MemberUpdate(NodeAt),
}

impl AnyCommand {
    pub fn released(&self) -> Option<&Command> {
        match self {
            Self::Released(command, _) => Some(command),
            _ => None,
        }
    }
}

impl FromArgMatches for AnyCommand {
    fn from_arg_matches(line: &ArgMatches) -> Result<Self, clap::Error> {
        match line.subcommand() {
            Some(("usage", own)) => return UsageArgs::from_arg_matches(own).map(Self::Usage),
            Some(("init", own)) => return InitArgs::from_arg_matches(own).map(Self::Init),
            Some(("cert", own)) => return CertArgs::from_arg_matches(own).map(Self::Cert),
            _ => {}
        }
        match member_update::argument(line) {
            Some(member) => Ok(Self::MemberUpdate(member.clone())),
            None => Ok(Self::Released(Box::new(Command::from_arg_matches(line)?), Flags::of(line))),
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
        ["usage", "init", "cert"].contains(&name) || Command::has_subcommand(name)
    }
}
