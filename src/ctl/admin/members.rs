//! member and transfer-leader: the members of the cluster, and its leader.

use super::membership::{self, ask, change, members};
use super::region;
use crate::cli::args::{Member, MemberAdd, Replace, TransferLeader};
use crate::cli::options::NodeAt;
use crate::cluster::regions;
use crate::cluster::session::Session;
use crate::text::output::{Failure, table};
use beachdb_base::access::{RosterChange, RosterStep, Secret};
use beachdb_base::{LogIndex, NodeId, ReplicaId};
use beachdb_client::AdminRequest;
use beachdb_terminal::text::or_dash;
use serde_json::json;
use std::io::Write;

pub fn run(session: &mut Session, command: &Member) -> Result<(), Failure> {
    if matches!(command, Member::Add(_) | Member::Promote(_) | Member::Remove(_)) {
        regions::require_one(
            session,
            "use beachctl region add or region move, or choose a region with --region N",
        )?;
    }
    match command {
        Member::List => list(session),
        Member::Update { member } => update(session, member),
        Member::Add(add) => self::add(session, add),
        Member::Promote(promote) => {
            let node = NodeId(promote.node);
            let index = membership::promote(session, node, promote.wait)?;
            changed(session, node, index, "is a voter now")
        }
        Member::Remove(remove) => {
            let node = NodeId(remove.node);
            let index = change(session, node, &AdminRequest::Remove(node), None)?;
            let what = match session.global.region {
                None => "is no longer a member; stop it if it still runs".to_owned(),
                Some(region) => format!(
                    "is no longer a member of region {region}; other regions may still need it"
                ),
            };
            changed(session, node, index, &what)
        }
        Member::Replace(replace) => {
            self::replace(session, replace)?;
            region::replace_in_others(session, NodeId(replace.node), replace.wait)
        }
    }
}

/// Reports a change that was made.
fn changed(session: &Session, node: NodeId, index: LogIndex, what: &str) -> Result<(), Failure> {
    let text = format!("OK node {node} {what} (log index {index})");
    Ok(session.out.line(&text, &json!({"node": node.0, "index": index.0}))?)
}

fn list(session: &mut Session) -> Result<(), Failure> {
    let document = members(session)?;
    if session.out.json {
        writeln!(std::io::stdout(), "{}", document.json())?;
        return Ok(());
    }
    let head =
        ["NODE", "ROLE", "INCARNATION", "PEER ADDRESS", "CLIENT ADDRESS", "STATE", "MATCHED"];
    let mut rows = Vec::new();
    let address = |address: &String| or_dash(Some(address).filter(|address| !address.is_empty()));
    for member in &document.members {
        let state = match &member.progress {
            _ if document.leader == Some(member.node) => "leader",
            Some(progress) if progress.recent => &progress.state,
            Some(_) => "unreachable",
            None => "-",
        };
        rows.push(vec![
            member.node.to_string(),
            member.role.clone(),
            member.incarnation.clone(),
            address(&member.peer_address),
            address(&member.client_address),
            state.to_owned(),
            or_dash(member.progress.as_ref().map(|progress| progress.matched)),
        ]);
    }
    for planned in document.planned() {
        let row = [&planned.node.to_string(), "planned", "-", &planned.planned_at, "-", "-", "-"];
        rows.push(row.map(str::to_owned).to_vec());
    }
    let is_empty = rows.is_empty();
    table(&head, rows)?;
    if is_empty {
        eprintln!("beachctl: node {} knows no members; it is waiting to be added", document.node);
    }
    if !document.committed {
        eprintln!("beachctl: the change at log index {} is not committed yet", document.index);
    }
    Ok(())
}

fn add(session: &mut Session, add: &MemberAdd) -> Result<(), Failure> {
    let node = NodeId(add.member.node);
    let peer_address = add.member.address.as_str();
    let request = AdminRequest::Add { node, peer_address };
    let index = change(session, node, &request, Some("learner"))?;
    let region = session.global.region.map_or_else(String::new, |n| format!(" --region {n}"));
    let what = format!("is a learner now; to make it a voter, run beachctl member promote{region}");
    changed(session, node, index, &what)
}

/// `member update`: changes the peer address of a member or a planned member.
pub(crate) fn update(
    session: &mut Session,
    NodeAt { node, address }: &NodeAt,
) -> Result<(), Failure> {
    regions::require_one(session, "choose a region with --region N")?;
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

fn replace(session: &mut Session, args: &Replace) -> Result<(), Failure> {
    let node = args.node;
    let (LogIndex(index), is_replaced) = region::first_replica(session, args)?;
    let text = match is_replaced {
        true => format!("OK node {node} is replaced and votes (log index {index})"),
        false => format!(
            "node {node} is a voter and the leader can reach it: there is nothing to replace. (If the node was stopped only just now, wait a \
             few seconds and try again. A node with a new disk cannot return under its old identity.)"
        ),
    };
    Ok(session.out.line(&text, &json!({"node": node, "index": index, "replaced": is_replaced}))?)
}

pub fn transfer(session: &mut Session, args: &TransferLeader) -> Result<(), Failure> {
    let to = args.node.map(NodeId);
    session.client()?.admin(&AdminRequest::Transfer(to))?;
    // The previous leader knows the new one.
    let leader = ask(session.client()?).ok().and_then(|document| document.leader);
    let text = match leader {
        Some(leader) => format!("OK node {leader} leads"),
        None => "OK leadership was transferred".to_owned(),
    };
    Ok(session.out.line(&text, &json!({"leader": leader}))?)
}
