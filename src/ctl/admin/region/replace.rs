//! `member replace` after a split: the first replica of a node that has lost its disk.
//!
//! Such a node runs only an empty replica of its first region. That replica knows no users, so it
//! lets no client create the others. It must first become a member of a region:
//!
//! ```text
//!  a member of its first region:  replace it there
//!  that region has moved away:    add it as a learner ─▶ host one of its own regions
//!                                   ─▶ remove and drop the learner ─▶ replace it in its own region
//! ```
//!
//! Invariant: no member is removed before an empty replica has replied at its address.

#![allow(clippy::disallowed_methods, reason = "a tool times itself and sleeps")]

use super::placement::{
    Anchor, PAUSE, REPLICA_TIMEOUT, collect_states, drop_replica, members_of_leader, replace_lost,
};
use crate::admin::membership::{change, make_voter, status_at};
use crate::cli::args::Replace;
use crate::cluster::region_state::RegionState;
use crate::cluster::regions::{is_for_all, skip_new_nodes};
use crate::cluster::session::Session;
use crate::text::output::Failure;

use beachdb_base::{LogIndex, NodeId, RegionId};
use beachdb_client::AdminRequest;
use beachdb_proto::documents::{Document, MemberStatus, Status};
use std::time::Instant;

/// A region that has the node as a member.
type Place<'a> = (&'a RegionState, &'a MemberStatus);

/// Makes the node a working voter of one of its regions. Returns what [`make_voter`] returns.
pub(crate) fn first_replica(
    session: &mut Session,
    args: &Replace,
) -> Result<(LogIndex, bool), Failure> {
    if args.peer.is_some() || session.global.region.is_some() {
        return make_voter(session, args);
    }
    skip_new_nodes(session)?;
    let states = if is_for_all(session)? { collect_states(session)? } else { Vec::new() };
    let places: Vec<Place<'_>> = states
        .iter()
        .filter_map(|state| Some((state, state.members().iter().find(|m| m.node == args.node)?)))
        .collect();
    let Some(&first) = places.first() else { return make_voter(session, args) };
    let enter = |state: &RegionState| session.in_region(&state.region);
    let replace_at = |state: &RegionState, peer: String| {
        let args = Replace { node: args.node, peer: Some(peer), wait: args.wait };
        replace_lost(&mut enter(state), state.region.id, &args).map(|index| (index, true))
    };
    let node = NodeId(args.node);
    if let Some((state, anchor)) =
        empty_replica(session, places.iter().map(|place| place.0), &places)
    {
        return replace_at(state, anchor.peer_address);
    }
    if let Some(&(state, _)) = places.iter().find(|(state, member)| state.has_replica(member)) {
        let lost = places.iter().find(|(state, member)| !state.has_replica(member));
        return match lost.filter(|(lost, _)| lost.survey.leader().is_some()) {
            Some((lost, _)) if let Some(anchor) = Anchor::find(&states, node, lost.region.id) => {
                match anchor.host(session, lost.region.id)? {
                    // It was only starting.
                    (_, status) if !is_empty(&status) => make_voter(&mut enter(state), args),
                    (peer, _) => replace_at(lost, peer),
                }
            }
            _ => make_voter(&mut enter(state), args),
        };
    }
    match empty_replica(session, states.iter(), &places) {
        Some((lender, anchor)) if first.0.survey.leader().is_some() => {
            let peer = host_through(&mut enter(lender), &anchor, first.0.region.id, args)?;
            replace_at(first.0, peer)
        }
        // It reports what is missing: the leader, or the node.
        _ => make_voter(&mut enter(first.0), args),
    }
}

/// Whether this is the STATUS of a replica that waits to be added.
fn is_empty(status: &Status) -> bool {
    status.members.is_empty()
}

/// The first of the `regions` of which the node runs an empty replica. The addresses of that
/// replica follow from those in `places`.
fn empty_replica<'a>(
    session: &Session,
    mut regions: impl Iterator<Item = &'a RegionState>,
    places: &[Place<'_>],
) -> Option<(&'a RegionState, Anchor)> {
    regions.find_map(|state| {
        let region = state.region.id;
        let (known, member) =
            places.iter().find(|(own, _)| own.region.id == region).or(places.first())?;
        let client_address = known.region.id.address_of(region, &member.client_address)?;
        let peer_address = known.region.id.address_of(region, &member.peer_address)?;
        let status = status_at(session, &client_address).ok()?;
        let is_new = status.node == Some(member.node)
            && !member.has_incarnation_of(&status)
            && status.cluster == state.survey.best()?.status.cluster;
        (is_new && is_empty(&status))
            .then_some((state, Anchor { region, client_address, peer_address }))
    })
}

/// Has the node create an empty replica of `region`, and returns its peer address. For this, the
/// `anchor` is a learner of its own region, whose session is `there`, until it has caught up.
fn host_through(
    there: &mut Session,
    anchor: &Anchor,
    region: RegionId,
    args: &Replace,
) -> Result<String, Failure> {
    let node = NodeId(args.node);
    let lender = anchor.region;
    let leader = members_of_leader(there, lender)?.node;
    eprintln!(
        "beachctl: node {node} was started for region {lender}, which has moved away. It joins \
         that region as a learner until it knows the users. If this is interrupted, run the \
         command again, and then: beachctl region move {lender} --from {node} --to {leader} --finish"
    );
    let add = AdminRequest::Add { node, peer_address: &anchor.peer_address };
    let LogIndex(added) = change(there, node, &add, Some("learner"))?;
    let hosted = wait_for_entry(there, anchor, added, args).and_then(|()| {
        let until = Instant::now() + REPLICA_TIMEOUT;
        loop {
            match anchor.host(there, region) {
                // Its replay may end after that entry.
                Err(Failure::Client(_)) if Instant::now() < until => std::thread::sleep(PAUSE),
                hosted => break hosted,
            }
        }
    });
    let index = change(there, node, &AdminRequest::Remove(node), None)?;
    eprintln!("beachctl: removed node {node} from region {lender} again at log index {index}");
    let (peer, _) = hosted?;
    let members = members_of_leader(there, lender)?;
    drop_replica(there, &members, node, &anchor.client_address)?;
    Ok(peer)
}

fn wait_for_entry(
    session: &Session,
    anchor: &Anchor,
    index: u64,
    args: &Replace,
) -> Result<(), Failure> {
    let until = Instant::now() + args.wait.wait;
    let has_it = |status: Document<Status>| status.applied >= Some(index);
    while !status_at(session, &anchor.client_address).is_ok_and(has_it) {
        if Instant::now() >= until {
            return Err(Failure::NotServed(format!(
                "node {} has not caught up with region {}. Start it on an empty disk again, and \
                 repeat the command with a longer --wait",
                args.node, anchor.region
            )));
        }
        std::thread::sleep(PAUSE);
    }
    Ok(())
}
