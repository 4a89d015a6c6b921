//! The command line of `member update`.

use super::options::{NodeAt, parse_node_at};
use clap::{Arg, ArgMatches, Command};

pub(crate) fn command() -> Command {
    let member = Arg::new("member")
        .required(true)
        .value_name("N=HOST:PORT")
        .value_parser(parse_node_at)
        .help("The number of the member, and the new address of its peer port");
    Command::new("update")
        .about("Change the address at which the other members reach a member")
        .arg(member)
}

/// The argument of this command; `None` if the line has another command.
pub(crate) fn argument(line: &ArgMatches) -> Option<&NodeAt> {
    line.subcommand_matches("member")?.subcommand_matches("update")?.get_one("member")
}
