//! Which nodes have a replica of a region: `region add`, `region move`, `region repair`, and
//! `member replace` in all regions.
//!
//! ```text
//!  move:  host ─▶ add as a learner ─▶ promote ─▶ transfer leadership, if needed
//!           ─▶ remove ─▶ announce ─▶ drop the old replica
//! ```
//!
//! Invariant: a replica is dropped only after the leader has committed a membership without it.

#![allow(clippy::disallowed_methods, reason = "a tool times itself and sleeps")]

use crate::admin::membership::{change, make_voter, members, status_at};
use crate::cli::args::Replace;
use crate::cli::options::Wait;
use crate::cli::region_args::{Add, Move};
use crate::cluster::collect;
use crate::cluster::region_state::RegionState;
use crate::cluster::regions::{announce, discover, find, finish, is_for_all, known_at};
use crate::cluster::session::Session;
use crate::text::output::Failure;
use beachdb_base::{LogIndex, NodeId, RegionId};
use beachdb_client::{AdminRequest, RegionRequest};
use beachdb_proto::documents::{Document, MemberStatus, MembersStatus, Status};
use serde_json::json;
use std::time::{Duration, Instant};

/// How long a new replica has to open its ports, and a removed one to notice that it has no leader.
pub(super) const REPLICA_TIMEOUT: Duration = Duration::from_secs(20);
pub(super) const PAUSE: Duration = Duration::from_millis(50);

/// A working replica on a node, from whose addresses those of the node's other regions follow.
pub(super) struct Anchor {
    pub region: RegionId,
    pub client_address: String,
    pub peer_address: String,
}

impl Anchor {
    /// One on `node`, of another region than `except`.
    pub fn find(states: &[RegionState], node: NodeId, except: RegionId) -> Option<Self> {
        states.iter().filter(|state| state.region.id != except).find_map(|state| {
            let member = state
                .members()
                .iter()
                .find(|member| member.node == node.0 && state.has_replica(member))?;
            Some(Self {
                region: state.region.id,
                client_address: member.client_address.clone(),
                peer_address: member.peer_address.clone(),
            })
        })
    }

    /// Has the node start a replica of `region`. Returns its peer address and its STATUS.
    pub fn host(
        &self,
        session: &Session,
        region: RegionId,
    ) -> Result<(String, Document<Status>), Failure> {
        let moved = |address: &str| {
            let moved = self.region.address_of(region, address);
            moved.ok_or_else(|| {
                Failure::Failed(format!(
                    "the port of region {region}, derived from {address}, is out of range"
                ))
            })
        };
        let client_address = moved(&self.client_address)?;
        let peer_address = moved(&self.peer_address)?;
        let mut anchor = session.connect(&self.client_address)?;
        anchor.change_regions(RegionRequest::Host(region))?;
        let until = Instant::now() + REPLICA_TIMEOUT;
        loop {
            match status_at(session, &client_address) {
                Err(_) if Instant::now() < until => std::thread::sleep(PAUSE),
                status => return Ok((peer_address, status?)),
            }
        }
    }
}

pub(super) fn collect_states(session: &mut Session) -> Result<Vec<RegionState>, Failure> {
    discover(session).map(|map| RegionState::collect_all(session, &map, collect::take))
}

/// All regions, and a session for the one that is to change.
fn enter(session: &mut Session, id: RegionId) -> Result<(Vec<RegionState>, Session), Failure> {
    if !session.regions()?.is_split() {
        return Err(Failure::Failed(
            "this cluster has one region; use beachctl member add, promote, and remove".into(),
        ));
    }
    let states = collect_states(session)?;
    let region = find(session, id)?;
    Ok((states, session.in_region(&region)))
}

/// Makes a node a voter of the region whose `members` these are, by the steps that are missing.
fn give_replica(
    there: &mut Session,
    states: &[RegionState],
    members: &MembersStatus,
    args: &Add,
) -> Result<(), Failure> {
    let id = RegionId(args.region);
    let to = NodeId(args.to);
    let peer = match (&args.peer, Anchor::find(states, to, id)) {
        _ if members.member(to.0).is_some() => None,
        (Some(peer), _) => Some(peer.clone()),
        (None, Some(anchor)) => Some(anchor.host(there, id)?.0),
        (None, None) => {
            let name = &members.cluster;
            return Err(Failure::Failed(format!(
                "node {to} has no other region that answers. If it is new, start it with --join --cluster-id {name}, and add --peer \
                 HOST:PORT"
            )));
        }
    };
    make_voter(there, &Replace { node: to.0, peer, wait: args.wait }).map(drop)
}

pub(super) fn add(session: &mut Session, args: &Add) -> Result<(), Failure> {
    let id = RegionId(args.region);
    let to = args.to;
    let (states, mut there) = enter(session, id)?;
    let members = members_of_leader(&mut there, id)?;
    give_replica(&mut there, &states, &members, args)?;
    let failed = announce(&mut there, &[id])?;
    let text = format!("OK node {to} is a voter of region {id}");
    session.out.line(&text, &json!({"region": id, "to": to})).map_err(Failure::after_write)?;
    finish(&failed, "run beachctl region repair when all regions answer")
}

/// `region move`.
pub(super) fn relocate(session: &mut Session, args: &Move) -> Result<(), Failure> {
    let id = RegionId(args.new.region);
    let from = NodeId(args.from);
    let to = NodeId(args.new.to);
    if from == to {
        return Err(Failure::Usage("--from and --to name the same node".into()));
    }
    let (states, mut there) = enter(session, id)?;
    let there = &mut there;
    let before = members_of_leader(there, id)?;
    let address_of_old = before.member(from.0).map(|old| old.client_address.clone());
    if address_of_old.is_none() && before.member(to.0).is_none() {
        return Err(Failure::Failed(format!(
            "node {from} is not a member of region {id}; see beachctl region list"
        )));
    }
    let votes = |node: NodeId| before.member(node.0).is_some_and(MemberStatus::is_voter);
    if votes(from) && votes(to) && !args.finish {
        return Err(Failure::Failed(format!(
            "node {to} is a voter of region {id} already, so the region would have one voter less; nothing was changed. To finish an \
             interrupted move, add --finish"
        )));
    }
    give_replica(there, &states, &before, &args.new)?;
    if address_of_old.is_some() {
        if members_of_leader(there, id)?.leader == Some(from.0) {
            eprintln!("beachctl: transferring leadership to node {to}");
            there.client()?.admin(&AdminRequest::Transfer(Some(to)))?;
        }
        let index = change(there, from, &AdminRequest::Remove(from), None)?;
        eprintln!("beachctl: removed node {from} at log index {index}");
    }
    let after = members_of_leader(there, id)?;
    let leader = after.leader.and_then(|leader| after.member(leader));
    let leader = leader.map(|leader| leader.client_address.clone());
    // The endpoints that were given may be those of the old replica, which knows nothing of its
    // successor.
    let session =
        &mut session.at(id, leader.into_iter().chain(there.global.endpoints.clone()).collect());
    let mut failed = announce(session, &[id])?;
    let by_anchor = || {
        Anchor::find(&states, from, id).and_then(|anchor| {
            let hosted = known_at(session, &anchor.client_address)?.hosted;
            anchor.region.address_of(id, &anchor.client_address).filter(|_| hosted.contains(&id))
        })
    };
    match address_of_old.or_else(by_anchor) {
        Some(address) => {
            if let Err(failure) = drop_replica(session, &after, from, &address) {
                failed.push(format!("node {from} has not deleted its old replica: {failure}"));
            }
        }
        None if Anchor::find(&states, from, id).is_some() => {}
        None => eprintln!(
            "beachctl: warning: node {from} cannot be found, so it may still have the files of its old replica"
        ),
    }
    let text = format!("OK region {id} is on node {to}, and no longer on node {from}");
    let document = json!({"region": id, "from": from, "to": to});
    session.out.line(&text, &document).map_err(Failure::after_write)?;
    finish(&failed, "run the command again to finish the move")
}

/// The committed members of a region, from its leader.
pub(super) fn members_of_leader(
    there: &mut Session,
    region: RegionId,
) -> Result<Document<MembersStatus>, Failure> {
    let until = Instant::now() + REPLICA_TIMEOUT;
    loop {
        let document = members(there)?;
        if document.is_from_leader() && document.committed {
            return Ok(document);
        }
        if Instant::now() >= until {
            return Err(Failure::NotServed(format!(
                "region {region} has no leader that answers, or its members are changing"
            )));
        }
        std::thread::sleep(PAUSE);
    }
}

/// Has a replica delete itself, unless it is among the `members`.
pub(super) fn drop_replica(
    session: &Session,
    members: &MembersStatus,
    node: NodeId,
    address: &str,
) -> Result<(), Failure> {
    let status = status_at(session, address)?;
    let is_of_region =
        status.cluster.as_ref() == Some(&members.cluster) && status.node == Some(node.0);
    let incarnation = status.incarnation.as_ref().and_then(|hex| u64::from_str_radix(hex, 16).ok());
    let Some(incarnation) =
        incarnation.filter(|_| is_of_region && members.member(node.0).is_none())
    else {
        return Err(Failure::Failed(format!("the replica at {address} is not the expected one")));
    };
    let mut replica = session.connect(address)?;
    replica.set_timeout(REPLICA_TIMEOUT);
    Ok(replica.change_regions(RegionRequest::Drop(incarnation)).map(drop)?)
}

pub(super) fn repair(session: &mut Session, wait: Wait) -> Result<(), Failure> {
    introduce_endpoints(session)?;
    let states = collect_states(session)?;
    let (replicas, failed) = rebuild(session, &states, None, wait)?;
    let text = format!("OK replicas rebuilt: {replicas}; regions: {}", states.len());
    let document = json!({"replicas": replicas, "regions": states.len()});
    session.out.line(&text, &document).map_err(Failure::after_write)?;
    finish(&failed, "run the command again when the cause is gone")
}

/// A restored or recovered region knows only the regions in its own process. Gives the region of
/// each endpoint the addresses of the others, if it has none and they belong to the same cluster.
fn introduce_endpoints(session: &Session) -> Result<(), Failure> {
    let describe = |endpoint| {
        let reply = known_at(session, endpoint)?;
        let status = status_at(session, endpoint).ok()?;
        let own = reply.map.get(reply.region?)?.clone();
        let cluster = own.id.first_name(status.cluster.as_ref()?).to_owned();
        Some((endpoint, cluster, own, reply.map))
    };
    let nodes: Vec<_> = session.global.endpoints.iter().filter_map(|at| describe(at)).collect();
    for (endpoint, cluster, _, map) in &nodes {
        for (_, other_cluster, other, _) in &nodes {
            let is_known = map.get(other.id).is_some_and(|known| !known.addresses.is_empty());
            if cluster == other_cluster && !is_known {
                let mut client = session.connect(endpoint)?;
                client.change_regions(RegionRequest::Locate(&other.to_bytes()))?;
            }
        }
    }
    Ok(())
}

/// `member replace` has replaced a node in one region. Gives it a replica of each other region that
/// has it as a member.
pub(crate) fn replace_in_others(
    session: &mut Session,
    node: NodeId,
    wait: Wait,
) -> Result<(), Failure> {
    if !is_for_all(session)? {
        return Ok(());
    }
    let states = collect_states(session)?;
    let (_, failed) = rebuild(session, &states, Some(node), wait)?;
    finish(&failed, "run beachctl region repair when the cause is gone")
}

/// Replaces the members whose replicas are missing, and announces all regions. Returns the number
/// of new replicas, and what has failed. With `only`, it handles that node alone, and also finishes
/// its interrupted replacements.
fn rebuild(
    session: &mut Session,
    states: &[RegionState],
    only: Option<NodeId>,
    wait: Wait,
) -> Result<(usize, Vec<String>), Failure> {
    let mut rebuilt = 0;
    let mut failed = Vec::new();
    for state in states {
        for member in state.members() {
            let (id, node) = (state.region.id, NodeId(member.node));
            let has_replica = state.has_replica(member);
            if has_replica && member.is_voter() || only.is_some_and(|only| only != node) {
                continue;
            }

            let there = &mut session.in_region(&state.region);
            let is_rebuilt = if has_replica && only.is_some() {
                make_voter(there, &Replace { node: node.0, peer: None, wait }).map(|_| false)
            } else if has_replica {
                let advice = format!("run beachctl region add {id} --to {node}");
                failed.push(format!("region {id}: node {node} is still a learner; {advice}"));
                continue;
            } else if state.survey.leader().is_none() {
                // The node may be about to create its replica by a split, and an empty one would
                // take its place.
                failed.push(format!(
                    "region {id} has no leader that answers, so node {node} cannot get a replica"
                ));
                continue;
            } else if let Some(anchor) = Anchor::find(states, node, id) {
                anchor.host(session, id).and_then(|(peer, status)| {
                    if member.has_incarnation_of(&status) {
                        // It was only starting.
                        return Ok(false);
                    }
                    replace_lost(there, id, &Replace { node: node.0, peer: Some(peer), wait })?;
                    Ok(true)
                })
            } else {
                failed.push(format!(
                    "region {id}: no replica on node {node} answers; start the node. If its disk \
                     is lost, start it on an empty one with --join, and run beachctl member \
                     replace {node}"
                ));
                continue;
            };
            match is_rebuilt {
                Ok(is_rebuilt) => rebuilt += usize::from(is_rebuilt),
                Err(failure) => failed.push(format!("region {id}, node {node}: {failure}")),
            }
        }
    }

    let all: Vec<RegionId> = states.iter().map(|state| state.region.id).collect();
    failed.extend(announce(session, &all)?);
    Ok((rebuilt, failed))
}

/// Replaces a member that is known to have lost its replica. The leader may need a moment to miss
/// it.
pub(super) fn replace_lost(
    there: &mut Session,
    region: RegionId,
    args: &Replace,
) -> Result<LogIndex, Failure> {
    eprintln!("beachctl: region {region}: rebuilding the replica on node {}", args.node);
    let until = Instant::now() + REPLICA_TIMEOUT;
    loop {
        if let (index, true) = make_voter(there, args)? {
            return Ok(index);
        }
        if Instant::now() >= until {
            return Err(Failure::NotServed("the old replica still responds to the leader".into()));
        }
        std::thread::sleep(PAUSE);
    }
}
