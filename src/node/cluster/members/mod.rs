//! [`Members`]: every change of the membership, from BeachDB's protocol and from etcd's API.
//!
//! A request either waits on its connection to the leader, or in the replicated
//! [roster](beachdb_store::cluster::roster). The roster accepts requests at any node, and for a
//! node that does not run yet. Both kinds take the same steps:
//!
//! ```text
//!  ADMIN add ───────┬─▶ probe the address ─▶ AddLearner ─┐
//!  a planned member ┘                                    ├─▶ Raft ─▶ applied ─▶ the reply, and
//!  ADMIN promote, remove ───────┬─▶ Promote, Remove ─────┘                      the roster follows
//!  a pending entry of the roster┘
//! ```
//!
//! Raft refuses a change that is not safe yet, such as the promotion of a learner that lags. An
//! operator gets this refusal. A request in the roster is repeated in the next round, and withdrawn
//! after [`WITHDRAW_NS`]. A new leader simply continues with the roster.

use super::commands::{busy, check_admin_again, check_leader, refusal};
use crate::replica::Phase;
use crate::replica::apply::Applied;
use crate::requests::Requests;
use crate::requests::context::Context;
use crate::requests::table::Ticket;
use announcements::Announcements;
use beachdb_base::access::{RosterChange, RosterStep};
use beachdb_base::address::Address;
use beachdb_base::limits::MAX_MEMBERS;
use beachdb_base::{Member, Nanos, NodeId, ReplicaId};
use beachdb_proto::{ErrorCode, Refusal};
use beachdb_raft::{self as raft, Change, Event, Raft};
use beachdb_store::apply::Outcome;
use beachdb_store::cluster::roster::Pending;
use probes::Probes;
use std::rc::Rc;

mod announcements;
mod probes;

pub(super) use probes::Purpose;

/// The time between two rounds while something waits.
const ROUND_NS: u64 = 250_000_000;
/// How long a promotion or a removal may wait in the roster. Its client has given up by then.
const WITHDRAW_NS: u64 = 5_000_000_000;

/// The changes of members that are in progress.
#[derive(Debug, Default)]
pub(crate) struct Members {
    probes: Probes,
    announcements: Announcements,
    next_round: Nanos,
    /// The promotions and removals in the roster, and since when this node knows them.
    requested: Vec<((ReplicaId, Pending), Nanos)>,
}

impl Members {
    /// Probes the running node at `address` for an operator.
    ///
    /// The probe runs even if the number belongs to a silent member. So `beachctl member replace`
    /// learns whether the new incarnation can be added before it removes the old one. Its older
    /// versions ask with [`Purpose::Add`], which Raft refuses afterwards.
    pub fn probe(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        node: NodeId,
        address: &str,
        purpose: Purpose,
    ) -> Result<(), Refusal> {
        if !cx.replica.leads() {
            return Err(cx.no_leader(ticket.opcode));
        }
        let members = cx.replica.raft().membership();
        let is_member = members.member(node).is_some();
        if is_member && hears(cx.replica.raft(), node) {
            // A handshake would close the link on which the member receives the log, because it
            // keeps one link to each node.
            return Err(refusal(format!(
                "node {node} is already a member, and it responds; remove it first"
            )));
        }
        if !is_member && members.members().count() >= MAX_MEMBERS {
            return Err(refusal(format!(
                "the cluster already has {MAX_MEMBERS} members, which is the maximum"
            )));
        }
        if let Some((other, at)) = self.probes.commanded() {
            let why = format!("another node is being added, node {other} at {at}; retry");
            return Err(busy(cx, &why));
        }

        cx.admit(ticket)?;
        let ticket = Rc::clone(ticket);
        let late = format!("node {node} at {address} did not answer in time");
        ticket.late_message.set(Some(late.into()));
        self.probes.begin(cx, node, address, Some(ticket), purpose);
        Ok(())
    }

    /// Takes a PROPOSE without a number. A member's name or address is proposed at once.
    pub fn take_announcement(
        &mut self,
        cx: &Context,
        from: ReplicaId,
        proposal: &raft::message::Proposal,
    ) {
        if self.announcements.take_request(cx, from, proposal) {
            self.next_round = cx.now;
        }
    }

    /// A probe has ended.
    pub fn introduced(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        token: u64,
        result: Result<Member, String>,
    ) {
        let Some((learner, ticket)) = self.probes.end(cx, token, result) else { return };
        let proposal = Event::ProposeChange(Change::AddLearner(learner));
        match ticket {
            None => propose(cx, requests, proposal),
            Some(ticket) if !ticket.is_open() => {}
            Some(ticket) => match check_admin_again(cx, requests, &ticket) {
                Ok(()) => requests.propose_command(cx, ticket, proposal),
                Err(refused) => cx.finish(&ticket, refused),
            },
        }
    }

    /// The server is shutting down: no node is added any more.
    pub fn cancel_introduction(&mut self, cx: &mut Context) {
        if let Some(ticket) = self.probes.cancel_commanded() {
            let refused = ticket.refusal(ErrorCode::ShuttingDown, "the server is shutting down");
            cx.finish(&ticket, refused);
        }
    }

    fn has_work(&self, cx: &Context) -> bool {
        let mut entries = cx.replica.rows().roster().entries();
        let has_work = cx.replica.leads() && entries.any(|(_, entry)| entry.pending.is_some())
            || self.announcements.has_work(cx)
            || newly_proven(cx).is_some();
        has_work && cx.replica.phase() == Phase::Running && !cx.replica.state().is_out_of_service()
    }

    /// Runs a round if one is due.
    pub fn end_turn(&mut self, cx: &mut Context, requests: &mut Requests) {
        if !self.has_work(cx) {
            return;
        }
        if self.next_round > cx.now {
            return cx.wake_at(self.next_round);
        }
        self.next_round = cx.now.plus(ROUND_NS);
        cx.wake_at(self.next_round);
        cx.replica.lifecycle_mut().expire_listed_rival(cx.now);

        let announced = self.announcements.round(cx);
        if !announced.is_empty() {
            propose(cx, requests, proposal_of(announced));
        }

        // Until it has applied an entry of its term, the roster may still have a change that an
        // earlier leader has withdrawn.
        if cx.replica.leads() && cx.replica.machine().applied().1 == cx.replica.raft().term() {
            self.probes.probe_planned(cx);
            self.propose_changes(cx, requests);
            if let Some((member, address)) = newly_proven(cx) {
                cx.replica.request_address(member, address.to_owned());
                propose(cx, requests, Event::Tick);
            }
        }
    }

    /// Withdraws the changes that have waited too long. If there are none, it proposes the others.
    fn propose_changes(&mut self, cx: &mut Context, requests: &mut Requests) {
        self.note_requests(cx);
        let late = self.requested.iter().filter(|(_, since)| cx.now.since(*since) >= WITHDRAW_NS);
        let withdrawals: Vec<_> = late
            .map(|&((member, _), _)| RosterChange { member, step: RosterStep::Withdraw })
            .collect();
        if !withdrawals.is_empty() {
            return propose(cx, requests, proposal_of(withdrawals));
        }
        for change in changes(cx) {
            propose(cx, requests, Event::ProposeChange(change));
        }
    }

    fn note_requests(&mut self, cx: &Context) {
        let known = std::mem::take(&mut self.requested);
        for (node, entry) in cx.replica.rows().roster().entries() {
            if let Some(pending @ (Pending::Promote | Pending::Remove)) = entry.pending {
                let request = (ReplicaId { node, incarnation: entry.incarnation }, pending);
                let earlier = known.iter().find(|(it, _)| *it == request);
                self.requested.push((request, earlier.map_or(cx.now, |(_, since)| *since)));
            }
        }
    }

    pub fn drop_cancelled(&mut self) {
        self.probes.drop_cancelled();
    }

    /// A client waits for the change that it has just requested.
    pub fn applied(&mut self, cx: &mut Context, entry: &Applied) {
        if matches!(entry.outcome, Outcome::Changed { .. }) {
            self.announcements.note_published(cx);
            self.note_requests(cx);
            if !changes(cx).is_empty() {
                self.next_round = cx.now;
            }
        }
    }
}

/// A member that this leader has found at its new address. The leader copies such an address from
/// the roster to the membership, which makes it [proven](super::claims).
fn newly_proven(cx: &Context) -> Option<(ReplicaId, &str)> {
    let members = cx.replica.raft().membership();
    if !cx.replica.leads() {
        return None;
    }

    // A recovery that has lost the membership leaves no address, so no member could dial this one.
    let own_address = &cx.replica.config().peer_address;
    if let Some(own) = members.replica(cx.replica.id())
        && cx.replica.rows().roster().peer_address(own).is_empty()
        && !own_address.is_empty()
    {
        return Some((own.replica, own_address));
    }
    if members.members().count() == 1 {
        return None;
    }

    members.members().find_map(|member| {
        let address = cx.replica.rows().roster().peer_address(member);
        if address == member.peer_address {
            return None;
        }
        let found_at = if member.replica == cx.replica.id() {
            own_address
        } else {
            let link = cx.replica.peers().linked().get(&member.replica.node);
            &link.filter(|facts| facts.replica == member.replica)?.peer_address
        };
        (found_at == address).then_some((member.replica, address))
    })
}

/// Proposes the change of an operator, who gets the reply when it is applied.
fn command(
    cx: &mut Context,
    requests: &mut Requests,
    ticket: &Ticket,
    change: Change,
) -> Result<(), Refusal> {
    cx.admit(ticket)?;
    requests.propose_command(cx, Rc::clone(ticket), Event::ProposeChange(change));
    Ok(())
}

/// Makes a learner a voter.
pub(super) fn promote(
    cx: &mut Context,
    requests: &mut Requests,
    ticket: &Ticket,
    node: NodeId,
) -> Result<(), Refusal> {
    check_leader(cx, requests)?;
    let member = find(cx, node)?;
    if member.incarnation == 0 {
        return Err(refusal(format!(
            "node {node} has not joined yet; start it on an empty data directory first"
        )));
    }
    command(cx, requests, ticket, Change::Promote(member))
}

/// Removes a member or a planned member.
pub(super) fn remove(
    cx: &mut Context,
    requests: &mut Requests,
    ticket: &Ticket,
    node: NodeId,
) -> Result<(), Refusal> {
    check_leader(cx, requests)?;
    let member = find(cx, node)?;
    if member.incarnation == 0 {
        let change = RosterChange { member, step: RosterStep::Remove };
        return request(cx, requests, ticket, &change);
    }
    check_removal(cx, member)?;
    command(cx, requests, ticket, Change::Remove(member))
}

/// Refuses a removal after which a restored cluster that serves would wait for its majority again.
fn check_removal(cx: &Context, member: ReplicaId) -> Result<(), Refusal> {
    let members = cx.replica.raft().membership();
    let awaited = cx.replica.rows().roster().awaited();
    let awaited = awaited.map(|(node, entry)| ReplicaId { node, incarnation: entry.incarnation });
    let awaited: Vec<ReplicaId> = awaited.filter(|it| !members.is_voter(*it)).collect();

    match awaited.first() {
        Some(absent) if members.is_voter(member) && awaited.len() + 1 == members.voter_count() => {
            Err(refusal(format!(
                "without node {}, this restored cluster would lack a majority of its initial \
                 voters, and stop serving. First start the initial voter {}, or remove it",
                member.node, absent.node
            )))
        }
        _ => Ok(()),
    }
}

/// Admits a change of the roster, at any node.
pub(super) fn request(
    cx: &mut Context,
    requests: &mut Requests,
    ticket: &Ticket,
    change: &RosterChange,
) -> Result<(), Refusal> {
    if let RosterStep::Address(address) = &change.step {
        let address = Address::parse_remote(address).map_err(|error| refusal(error.to_string()))?;
        let is_there = |at| Address::parse(at).is_ok_and(|at| at.normal() == address.normal());
        if let Some((other, _)) = all(cx).find(|(it, at)| *it != change.member && is_there(at)) {
            return Err(refusal(format!("node {} already has the address {address}", other.node)));
        }
    }

    if change.step == RosterStep::Remove {
        check_removal(cx, change.member)?;
    }

    requests.writes.admit_own(cx, ticket, &change.to_batch())?;
    log::info!("members: change requested change={:?}", change.to_string());
    Ok(())
}

/// The members, and then the planned members, each with its peer address. The incarnation of a
/// planned member is 0.
fn all(cx: &Context) -> impl Iterator<Item = (ReplicaId, &str)> {
    let roster = cx.replica.rows().roster();
    let members = cx.replica.raft().membership().members();
    let planned = planned(cx).map(|(node, at)| (ReplicaId { node, incarnation: 0 }, at));
    members.map(|member| (member.replica, roster.peer_address(member))).chain(planned)
}

/// The planned members that are not in this node's log yet.
fn planned(cx: &Context) -> impl Iterator<Item = (NodeId, &str)> {
    let members = cx.replica.raft().membership();
    let roster = cx.replica.rows().roster();
    let planned = roster.entries().filter(|(_, entry)| entry.is_planned());
    planned
        .map(|(node, entry)| (node, entry.address.as_str()))
        .filter(|(_, address)| members.members().all(|it| roster.peer_address(it) != *address))
}

fn find(cx: &Context, node: NodeId) -> Result<ReplicaId, Refusal> {
    let found = all(cx).map(|(replica, _)| replica).find(|replica| replica.node == node);
    found.ok_or_else(|| refusal(format!("node {node} is not a member of the cluster")))
}

/// Whether `node` is this leader, or a member that it has heard recently.
fn hears(raft: &Raft, node: NodeId) -> bool {
    let heard = |f: &raft::FollowerStatus| f.replica.node == node && f.recent;
    node == raft.id().node || raft.status().followers.iter().any(heard)
}

/// The promotions and removals that wait.
fn changes(cx: &Context) -> Vec<Change> {
    let members = cx.replica.raft().membership();
    let entries = cx.replica.rows().roster().entries();
    let changes = entries.filter_map(|(node, entry)| {
        let member = members.replica(ReplicaId { node, incarnation: entry.incarnation })?.replica;
        match entry.pending? {
            Pending::Remove => check_removal(cx, member).ok().map(|()| Change::Remove(member)),
            // With a majority, this restored cluster would begin to serve beside its rival.
            Pending::Initial if cx.replica.lifecycle().listed_rival().is_some() => None,
            Pending::Voter | Pending::Initial | Pending::Promote if !members.is_voter(member) => {
                Some(Change::Promote(member))
            }
            _ => None,
        }
    });
    changes.collect()
}

fn proposal_of(changes: impl IntoIterator<Item = RosterChange>) -> Event {
    Event::Propose(changes.into_iter().map(|it| it.to_batch().into_bytes().into()).collect())
}

/// A later round repeats a proposal that Raft refuses.
fn propose(cx: &mut Context, requests: &mut Requests, proposal: Event) {
    if requests.step_raft(cx, proposal).is_ok() {
        cx.replica.kick_log(cx.now);
    }
}
