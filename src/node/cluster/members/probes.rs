//! [`Probes`]: asks the node at an address for its identity, so that it can be added.
//!
//! Only that node knows its incarnation and its client address. The driver makes the handshake
//! after [`Action::Introduce`], and reports it with
//! [`Event::Introduced`](crate::Event::Introduced).

use super::planned;
use crate::Action;
use crate::cluster::commands::value;
use crate::requests::context::Context;
use crate::requests::table::Ticket;
use beachdb_base::access::RosterChange;
use beachdb_base::address::Address;
use beachdb_base::{Member, MemberRole, Nanos, NodeId, ReplicaId};
use beachdb_proto::ErrorCode;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The pause after a probe has reached a member, because it interrupts that member's link.
const MEMBER_PAUSE_NS: u64 = 30_000_000_000;
/// A node gets its planned number offered this often.
const MAX_OFFERS: u64 = 4;

/// What follows a successful probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// The node is added as a learner.
    Add,
    /// The operator gets an empty reply, and nothing changes.
    Report,
}

#[derive(Debug)]
struct Probe {
    token: u64,
    /// The number that the node must have; 0: any.
    node: NodeId,
    address: String,
    /// The operator who waits; `None` for a planned member.
    ticket: Option<Ticket>,
    purpose: Purpose,
}

/// The failed probes of one planned address.
#[derive(Debug, Default)]
struct Failures {
    /// The next probe offers the planned number.
    offers_number: bool,
    /// The incarnation that has answered with another number, and how often it has.
    declined: (u64, u64),
    paused_until: Nanos,
    /// The last reason in the log.
    logged: String,
}

/// The probes in flight: one for each planned address, and one for an operator.
#[derive(Debug, Default)]
pub(super) struct Probes {
    in_flight: Vec<Probe>,
    last_token: u64,
    failures: BTreeMap<String, Failures>,
}

impl Probes {
    pub fn begin(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        address: &str,
        ticket: Option<Ticket>,
        purpose: Purpose,
    ) {
        self.last_token += 1;
        let token = self.last_token;
        cx.out.push(Action::Introduce { token, node, address: address.to_owned() });
        self.in_flight.push(Probe { token, node, address: address.to_owned(), ticket, purpose });
    }

    /// The node and the address for which an operator waits.
    pub fn commanded(&self) -> Option<(NodeId, &str)> {
        let probe = self.in_flight.iter().find(|probe| probe.ticket.is_some())?;
        Some((probe.node, &probe.address))
    }

    pub fn cancel_commanded(&mut self) -> Option<Ticket> {
        self.in_flight.extract_if(.., |probe| probe.ticket.is_some()).next()?.ticket
    }

    pub fn drop_cancelled(&mut self) {
        self.in_flight.retain(|probe| probe.ticket.as_ref().is_none_or(|it| !it.is_cancelled()));
    }

    /// Probes each planned address that is due.
    pub fn probe_planned(&mut self, cx: &mut Context) {
        let plans: BTreeMap<String, NodeId> =
            planned(cx).map(|(node, address)| (address.to_owned(), node)).collect();
        self.failures.retain(|address, _| plans.contains_key(address));

        for (address, node) in plans {
            let failures = self.failures.entry(address.clone()).or_default();
            if failures.paused_until > cx.now
                || self.in_flight.iter().any(|it| it.address == address)
            {
                continue;
            }
            let node =
                if std::mem::take(&mut failures.offers_number) { node } else { NodeId::ZERO };
            self.begin(cx, node, &address, None, Purpose::Add);
        }
    }

    /// Takes the result of a probe, and reports a failure. Otherwise, it returns the learner to
    /// add, and the operator who waits for that.
    pub fn end(
        &mut self,
        cx: &mut Context,
        token: u64,
        result: Result<Member, String>,
    ) -> Option<(Member, Option<Ticket>)> {
        let probe = self.in_flight.extract_if(.., |probe| probe.token == token).next()?;
        if probe.ticket.is_none() && planned(cx).all(|(_, address)| address != probe.address) {
            return None;
        }
        let reason = match result.and_then(|found| self.check(cx, &probe, found)) {
            Ok(_) if probe.purpose == Purpose::Report => {
                cx.finish(probe.ticket.as_ref()?, value(cx, Bytes::new()));
                return None;
            }
            Ok(learner) => return Some((learner, probe.ticket)),
            Err(reason) => reason,
        };

        let Probe { node, address, ticket, .. } = probe;
        if let Some(ticket) = ticket {
            let is_member = cx.replica.raft().membership().member(node).is_some();
            let also = if is_member { "; it is already a member" } else { "" };
            let message = format!("node {node} at {address} cannot be added: {reason}{also}");
            cx.finish(&ticket, ticket.refusal(ErrorCode::BadRequest, message));
        } else if let Some(failures) = self.failures.get_mut(&address) {
            // A node at this leader's former address derives the leader's own number. It refuses
            // every handshake until it has adopted another one.
            failures.offers_number |= reason.contains(ErrorCode::DuplicateNode.name());
            if failures.logged != reason {
                log::info!("members: waiting for an added member at={address} reason={reason:?}");
                failures.logged = reason;
            }
        }
        None
    }

    /// A node with etcd's flags derives its number from its address. That number may be taken, or
    /// the address may have changed since the plan. The node then adopts the number in a probe.
    fn check_number(&mut self, cx: &Context, probe: &Probe, found: &Member) -> Result<(), String> {
        let ReplicaId { node, incarnation } = found.replica;
        let members = cx.replica.raft().membership();
        let is_planned = planned(cx).any(|plan| plan == (node, probe.address.as_str()));
        let is_derived =
            Address::parse(&found.peer_address).is_ok_and(|at| RosterChange::node_at(&at) == node);
        let Some(failures) = self.failures.get_mut(&probe.address) else { return Ok(()) };
        if is_planned || !is_derived || members.replica(found.replica).is_some() {
            return Ok(());
        }

        let (earlier, count) = failures.declined;
        let count = if earlier == incarnation { count + 1 } else { 1 };
        failures.declined = (incarnation, count);
        if count > MAX_OFFERS && members.member(node).is_none() {
            return Ok(());
        }
        failures.offers_number = true;
        Err(format!("node {node} has yet to adopt the number that the leader has given it"))
    }

    /// Turns the node that has answered into a learner.
    fn check(&mut self, cx: &Context, probe: &Probe, mut found: Member) -> Result<Member, String> {
        let node = found.replica.node;
        if ![NodeId::ZERO, node].contains(&probe.node) {
            return Err(format!("this address belongs to node {node}"));
        }
        if probe.ticket.is_none() {
            self.check_number(cx, probe, &found)?;
            if let Some(member) = cx.replica.raft().membership().member(node) {
                if member.replica == found.replica
                    && let Some(failures) = self.failures.get_mut(&probe.address)
                {
                    failures.paused_until = cx.now.plus(MEMBER_PAUSE_NS);
                }
                return Err(format!("node {node} is already a member; remove it first"));
            }
            // The roster recognizes the new member by this address.
            found.peer_address.clone_from(&probe.address);
        }
        found.check().map_err(|error| error.to_string())?;
        Ok(Member { role: MemberRole::Learner, ..found })
    }
}
