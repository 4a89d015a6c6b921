//! `member update`: changes the peer address of a member or a planned member.

use super::{NodeAt, changed, members, parse_node_at};
use crate::Session;
use crate::output::Failure;
use beachdb_base::access::{RosterChange, RosterStep, Secret};
use beachdb_base::{NodeId, ReplicaId};
use beachdb_proto::AdminRequest;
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

pub(crate) fn run(session: &mut Session, NodeAt { node, address }: &NodeAt) -> Result<(), Failure> {
    crate::region::require_one(session, "choose a region with --region N")?;
    let document = members(session)?;
    let incarnation = match document.member(*node) {
        Some(member) => u64::from_str_radix(&member.incarnation, 16).ok(),
        None => document.planned().any(|planned| planned.node == *node).then_some(0),
    };
    let Some(incarnation) = incarnation else {
        return Err(Failure::Failed(format!(
            "node {node} is not a member of the cluster, so nothing was changed; see beachctl member list"
        )));
    };

    let member = ReplicaId { node: NodeId(*node), incarnation };
    let change = RosterChange { member, step: RosterStep::Address(address.clone()) }.encode();
    let index = session.client()?.admin(&AdminRequest::Access(Secret(&change)))?;
    changed(session, member.node, index, &format!("has the peer address {address} now"))
}
