//! [`RosterKeeper`]: carries out the changes that wait in the
//! [roster](crate::replica::rows::roster), and publishes this node's name.
//!
//! | The entry | The leader |
//! |---|---|
//! | is planned | probes its address, and adds the node that responds as a learner |
//! | waits for a promotion or a removal | proposes it, and withdraws it after [`WITHDRAW_NS`] |
//!
//! Raft refuses a change that is not safe yet, such as the promotion of a learner that lags. The
//! leader then tries again in the next round. All state that matters is in the roster, so a new
//! leader simply continues.

use crate::Action;
use crate::replica::Phase;
use crate::replica::apply::Applied;
use crate::replica::machine::MachineState;
use crate::replica::rows::Outcome;
use crate::replica::rows::roster::Pending;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use crate::requests::writes::forwarding;
use crate::types::FEATURE_ROSTER;
use beachdb_base::access::{RosterChange, RosterStep};
use beachdb_base::{Member, Nanos, NodeId, ReplicaId};
use beachdb_raft::{Change, Event, LogStore, Role};
use std::collections::BTreeMap;

/// The time between two rounds while something waits.
const ROUND_NS: u64 = 250_000_000;
/// The pause after a probe has reached a node that is already a member. A probe interrupts that
/// member's link.
const MEMBER_PAUSE_NS: u64 = 30_000_000_000;
/// How long a promotion or a removal may wait. Its client has given up by then.
const WITHDRAW_NS: u64 = 5_000_000_000;
/// Marks the tokens of these probes. Those of an operator's commands count from 1.
const TOKEN_BIT: u64 = 1 << 63;

/// The probes of one planned address.
#[derive(Debug, Default)]
struct Probe {
    /// The probe that is in flight.
    token: Option<u64>,
    paused_until: Nanos,
    /// The last failure in the log.
    logged: String,
}

/// The state of the rounds.
#[derive(Debug, Default)]
pub(crate) struct RosterKeeper {
    own_name: Option<String>,
    next_round: Nanos,
    /// By address.
    probes: BTreeMap<String, Probe>,
    last_token: u64,
    /// The promotions and removals that wait, and since when this node knows them.
    requested: Vec<((ReplicaId, Pending), Nanos)>,
}

impl RosterKeeper {
    pub fn set_name(&mut self, name: String) {
        self.own_name = Some(name);
    }

    /// Whether an [`Event::Introduced`](crate::Event::Introduced) answers one of these probes.
    pub const fn owns(token: u64) -> bool {
        token & TOKEN_BIT != 0
    }

    /// This node's name, if it is a member and the roster has another one.
    fn unpublished_name(&self, cx: &Context<impl LogStore, impl MachineState>) -> Option<&String> {
        let name = self.own_name.as_ref()?;
        let me = cx.replica.raft().membership().replica(cx.replica.id())?.replica;
        let published = cx.replica.rows().roster().get(me).map(|entry| &entry.name);
        (published != Some(name)).then_some(name)
    }

    fn has_work(&self, cx: &Context<impl LogStore, impl MachineState>) -> bool {
        let waits = || {
            cx.replica.has_requested_names()
                || cx.replica.rows().roster().entries().any(|(_, entry)| entry.pending.is_some())
        };
        let has_work = cx.replica.raft().role() == Role::Leader && waits()
            || self.unpublished_name(cx).is_some();
        has_work && cx.replica.phase() == Phase::Running
    }

    /// Runs a round if one is due.
    pub fn end_turn(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
    ) {
        if self.next_round > cx.now || !self.has_work(cx) {
            return;
        }
        self.next_round = cx.now.plus(ROUND_NS);
        self.publish_names(cx, requests);
        let raft = cx.replica.raft();
        // Until it has applied an entry of its term, the roster may still have a change that an
        // earlier leader has withdrawn.
        if raft.role() == Role::Leader && cx.replica.machine().applied().1 == raft.term() {
            self.probe_planned(cx);
            self.propose_changes(cx, requests);
        }
    }

    /// A follower sends its name to the leader, which proposes all names.
    fn publish_names(
        &self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
    ) {
        let own = self.unpublished_name(cx).map(|name| (cx.replica.id(), name.clone()));
        let naming = |(member, name)| RosterChange { member, step: RosterStep::Name(name) };
        let mut names = cx.replica.take_requested_names();
        if cx.replica.raft().role() != Role::Leader {
            if let Some(own) = own {
                forwarding::request_entry(cx, naming(own).to_batch());
            }
            return;
        }
        names.extend(own);
        if !names.is_empty() && cx.replica.lacks(FEATURE_ROSTER).is_none() {
            propose(cx, requests, proposal_of(names.into_iter().map(naming)));
        }
    }

    /// Withdraws the changes that have waited too long. If there are none, it proposes the others.
    fn propose_changes(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
    ) {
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

    fn note_requests(&mut self, cx: &Context<impl LogStore, impl MachineState>) {
        let known = std::mem::take(&mut self.requested);
        for (node, entry) in cx.replica.rows().roster().entries() {
            if let Some(pending @ (Pending::Promote | Pending::Remove)) = entry.pending {
                let request = (ReplicaId { node, incarnation: entry.incarnation }, pending);
                let earlier = known.iter().find(|(it, _)| *it == request);
                self.requested.push((request, earlier.map_or(cx.now, |(_, since)| *since)));
            }
        }
    }

    fn probe_planned(&mut self, cx: &mut Context<impl LogStore, impl MachineState>) {
        let planned = planned_addresses(cx);
        self.probes.retain(|address, _| planned.contains(address));
        for address in planned {
            let probe = self.probes.entry(address.clone()).or_default();
            if probe.token.is_none() && probe.paused_until <= cx.now {
                self.last_token += 1;
                let token = *probe.token.insert(self.last_token | TOKEN_BIT);
                cx.out.push(Action::Introduce { token, node: NodeId::ZERO, address });
            }
        }
    }

    /// A probe has ended.
    pub fn introduced(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
        token: u64,
        result: Result<Member, String>,
    ) {
        let mut probes = self.probes.iter_mut();
        let Some((address, probe)) = probes.find(|(_, probe)| probe.token == Some(token)) else {
            return;
        };
        probe.token = None;
        if !planned_addresses(cx).contains(address) {
            return;
        }
        let members = cx.replica.raft().membership();
        let reason = match result {
            Ok(found) if members.member(found.replica.node).is_some() => {
                probe.paused_until = cx.now.plus(MEMBER_PAUSE_NS);
                format!("node {} is already a member; remove it first", found.replica.node)
            }
            Ok(found) => {
                // The roster recognizes the new member by this address.
                let member = Member { peer_address: address.clone(), ..found };
                match member.check() {
                    Ok(()) => {
                        return propose(
                            cx,
                            requests,
                            Event::ProposeChange(Change::AddLearner(member)),
                        );
                    }
                    Err(error) => error.to_string(),
                }
            }
            Err(reason) => reason,
        };
        if probe.logged != reason {
            log::info!("members: waiting for a planned member at={address} reason={reason:?}");
            probe.logged = reason;
        }
    }
}

/// The addresses of the planned members that are not in the leader's log yet.
fn planned_addresses(cx: &Context<impl LogStore, impl MachineState>) -> Vec<String> {
    let members = cx.replica.raft().membership();
    let roster = cx.replica.rows().roster();
    let planned = roster.entries().filter(|(_, entry)| entry.is_planned());
    let addresses = planned.map(|(_, entry)| entry.address.clone());
    addresses
        .filter(|address| members.members().all(|it| roster.peer_address(it) != address))
        .collect()
}

/// The promotions and removals that wait.
fn changes(cx: &Context<impl LogStore, impl MachineState>) -> Vec<Change> {
    let members = cx.replica.raft().membership();
    let entries = cx.replica.rows().roster().entries();
    let changes = entries.filter_map(|(node, entry)| {
        let member = members.replica(ReplicaId { node, incarnation: entry.incarnation })?.replica;
        match entry.pending? {
            Pending::Remove => Some(Change::Remove(member)),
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
fn propose(
    cx: &mut Context<impl LogStore, impl StateMachine>,
    requests: &mut Requests,
    proposal: Event,
) {
    if requests.step_raft(cx, proposal).is_ok() {
        cx.replica.kick_log(cx.now);
    }
}

impl<L: LogStore, S: MachineState> Feature<L, S> for RosterKeeper {
    fn next_wakeup(&self, cx: &Context<L, S>) -> Option<Nanos> {
        self.has_work(cx).then_some(self.next_round)
    }

    /// A client waits for the change that it has just requested.
    fn applied(&mut self, cx: &mut Context<L, S>, entry: &Applied) {
        if matches!(entry.outcome, Outcome::Changed { .. }) {
            self.note_requests(cx);
            if !changes(cx).is_empty() {
                self.next_round = cx.now;
            }
        }
    }
}
