//! [`Health`]: decides whether this node can serve, by comparing it with the other members.
//!
//! All members exchange [pulses](Pulse). A node is unhealthy if one of these causes lasts:
//!
//! | [`Cause`] | Evidence |
//! |---|---|
//! | Cut off | It has no leader, and has not heard from a majority for an election timeout |
//! | No leader | No leader is heard for that long |
//! | Unheard | The leader's pulses show that it does not receive those of this node |
//! | Lag | The others have applied entries that this node [lacks](lag) |
//! | Disk | A sync of its log hangs, but those of the others do not |
//! | No writes | It cannot store or apply a put, but another member can |
//!
//! Invariants:
//! - A node sends its clients away only while another follower freshly reports that it serves, and
//!   is [clearly better](fault). The report of a leader is not enough, because the fault may be
//!   that of its own links.
//! - Each cause is measured with and without clients, so the state ends with its cause.
//! - A node stops reporting that it serves one pulse before it sends clients away. If all nodes
//!   fail, they therefore send clients away only until the last such report expires.
//! - The limit on the lag grows with the syncs of the majority, so slow disks on all nodes make no
//!   node unhealthy.
//! - Health affects only where clients and the [leadership](placement) go. Safety never depends on
//!   it.

use crate::replica::lifecycle::{Cause, Unhealthy};
use crate::requests::Requests;
use crate::requests::context::Context;
use crate::{NodeState, OutgoingPulse, TcpQuality};
use beachdb_base::{Nanos, NodeId, ReplicaId, Term};
use beachdb_proto::{FreeSpace, Pulse, Strain, documents};
use beachdb_raft::Event;
use contact::Contact;
use fault::Fault;
use lag::Lag;
use pauses::Pauses;
use placement::Placement;
use samples::Samples;
use std::collections::BTreeMap;

mod contact;
mod fault;
mod lag;
mod pauses;
mod placement;
mod samples;

/// Pulses in each election timeout.
const PULSES_PER_TIMEOUT: u64 = 5;
/// A node may lag by this many syncs of the majority.
const LAG_SYNCS: u64 = 4;
/// The jitter of the link to the leader is multiplied by this factor and added to the lag. High
/// jitter indicates that the link is about to stall.
const JITTER_WEIGHT: u64 = 4;
/// A follower reports its worst measurements of this many pulses.
const RECENT_PULSES: usize = 16;

/// The pulses of the other members, and what follows from them.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The driver carries pulses.
    is_on: bool,
    next_pulse: Nanos,
    outgoing: Vec<OutgoingPulse>,
    contacts: BTreeMap<ReplicaId, Contact>,
    /// When this node last led or heard a leader.
    had_leader_at: Nanos,
    lag: Lag,
    /// The evidence at the last pulse.
    suspicion: Option<Unhealthy>,
    placement: Placement,
    pauses: Pauses,
    /// How late the pulses were sent, and how long the syncs took.
    lateness: Samples<16>,
    syncs: Samples<64>,
    /// The measurements with which the other members compare their own.
    delays: Samples<RECENT_PULSES>,
    losses: Samples<RECENT_PULSES>,
    distances: Samples<RECENT_PULSES>,
    /// The leader under which `delays` and `losses` were measured.
    measured_leader: Option<ReplicaId>,
    /// The number of requests that were admitted before the last pulse.
    admitted: u64,
}

const fn timeout_ns(cx: &Context) -> u64 {
    cx.replica.config().raft.election_timeout_ns
}

/// Work has stalled after this time, if other members need `sync_ns` for a sync.
fn stall_ns(cx: &Context, sync_ns: u64) -> u64 {
    timeout_ns(cx).max(sync_ns.saturating_mul(LAG_SYNCS))
}

/// The least value that a majority of the voters does not exceed.
fn of_majority(cx: &Context, value_of: impl FnMut(ReplicaId) -> u64) -> u64 {
    let mut values: Vec<u64> = cx.replica.raft().membership().voters().map(value_of).collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or(0)
}

fn set_state(cx: &mut Context, requests: &mut Requests, state: Option<Unhealthy>) {
    let had_sent_away = cx.replica.lifecycle().sends_clients_away();
    cx.replica.lifecycle_mut().set_unhealthy(state);
    match state {
        Some(Unhealthy { cause, serving: Some(node) }) if !had_sent_away => {
            log::warn!("health: sending clients away cause={} serving={node}", cause.name());
            requests.send_away(cx);
        }
        Some(Unhealthy { serving: None, .. }) | None if had_sent_away => {
            log::info!("health: accepting clients again");
        }
        _ => {}
    }
}

impl Health {
    pub const fn turn_on(&mut self, moves_leader: bool) {
        self.is_on = true;
        self.placement.allow(moves_leader);
    }

    pub fn take_pulses(&mut self) -> Vec<OutgoingPulse> {
        std::mem::take(&mut self.outgoing)
    }

    pub fn receive(&mut self, now: Nanos, from: ReplicaId, pulse: Pulse, is_returned: bool) {
        let Some(contact) = self.contacts.get_mut(&from) else { return };
        contact.take(now, pulse, is_returned);
        self.placement.take(now, &pulse);
    }

    pub fn part_arrived(&mut self, from: ReplicaId) {
        if let Some(contact) = self.contacts.get_mut(&from) {
            contact.is_sending = true;
        }
    }

    pub fn set_tcp_quality(&mut self, to: ReplicaId, quality: TcpQuality) {
        if let Some(contact) = self.contacts.get_mut(&to) {
            contact.tcp = quality;
        }
    }

    /// A node without other members needs no timer.
    pub fn next_wakeup(&self, cx: &Context) -> Option<Nanos> {
        let has_others = || cx.replica.raft().membership().members().nth(1).is_some();
        (self.is_on && (!self.contacts.is_empty() || has_others())).then_some(self.next_pulse)
    }

    /// A node becomes unhealthy only at a pulse, but it recovers in any turn. An operator has
    /// chosen the leader of `chosen_term`.
    pub fn end_turn(&mut self, cx: &mut Context, requests: &mut Requests, chosen_term: Term) {
        // A pause within a turn is reported after that turn, which may have sampled a long sync.
        if self.pauses.follow(cx) {
            self.syncs = Samples::default();
        }

        if self.next_wakeup(cx).is_some_and(|at| at <= cx.now) {
            self.placement.note_choice(chosen_term);
            self.beat(cx, requests);
        } else if cx.replica.lifecycle().unhealthy().is_some() && self.evidence(cx).is_none() {
            self.suspicion = None;
            set_state(cx, requests, None);
        }
        self.placement.prolong(cx, requests);
    }

    fn beat(&mut self, cx: &mut Context, requests: &mut Requests) {
        let (now, timeout_ns) = (cx.now, timeout_ns(cx));
        let period_ns = timeout_ns / PULSES_PER_TIMEOUT;
        let late_ns = if self.contacts.is_empty() { 0 } else { now.since(self.next_pulse) };
        self.lateness.push(late_ns);
        self.next_pulse = now.plus(period_ns);

        // 1. Measure the links, the disks, and the progress of the others.
        self.follow_members(cx);
        for contact in self.contacts.values_mut() {
            contact.sample(now, period_ns, timeout_ns);
        }
        let own_sync_ns = cx.replica.tally().sync_ns(now);
        self.syncs.push(self.pauses.sync_ns(cx));
        cx.quorum_sync_ns = self.quorum_sync_ns(cx, own_sync_ns);
        cx.route_ns = self.contacts.values().filter_map(|it| it.shortest_ns).max().unwrap_or(0);
        cx.commit_route_ns = self.commit_route_ns(cx);
        if let Some(applied) = self.fresh_pulses(cx).map(|(_, pulse)| pulse.applied).max() {
            self.lag.mark(now, applied);
        }
        self.sample_strain(cx, late_ns);

        // 2. Decide, and report the result. A pulse that may not arrive takes both connections.
        self.judge(cx, requests);
        let own = self.own_pulse(cx, own_sync_ns);
        self.admitted = cx.table.admitted();
        let outgoing = self.contacts.iter_mut().map(|(to, contact)| OutgoingPulse {
            to: *to,
            needs_return_path: contact.is_sending || contact.unanswered_ns(now) > 3 * period_ns,
            pulse: contact.address(own),
        });
        self.outgoing = outgoing.collect();

        // 3. Lead. A large entry can block a follower's replies, but not its returned pulses.
        for (from, contact) in &self.contacts {
            if cx.replica.leads()
                && contact.pulse(now, 2 * period_ns).is_some_and(|it| it.is_receiving)
            {
                requests.tell_raft(cx, Event::PartArrived(*from));
            }
        }
        self.placement.review(cx, requests, &own, &self.contacts);
    }

    fn follow_members(&mut self, cx: &Context) {
        if self.contacts.is_empty() {
            self.had_leader_at = cx.now;
        }

        let members = cx.replica.raft().membership();
        self.contacts.retain(|replica, _| members.replica(*replica).is_some());
        for member in members.members().filter(|member| member.replica != cx.replica.id()) {
            self.contacts.entry(member.replica).or_insert_with(|| Contact::new(cx.now));
        }
    }

    /// Records what clients would find here, and what this node would offer as the leader.
    fn sample_strain(&mut self, cx: &Context, late_ns: u64) {
        // Forget the strain under the old leader. Otherwise, that sick node would find no clearly
        // better follower.
        let leader = cx.replica.raft().leader();
        if leader.is_some() && leader != self.measured_leader {
            self.measured_leader = leader;
            self.delays = Samples::default();
            self.losses = Samples::default();
        }

        // Cap the delay, so that this follower still looks better than a node that has stopped
        // working.
        self.lag.follow(cx.now, cx.replica.machine().applied().0);
        self.delays.push(self.delay_ns(cx).max(late_ns).min(timeout_ns(cx)));
        self.losses.push(self.leader_link(cx).map_or(0, |it| it.tcp.suspected_loss_percent));

        // A busy event loop would delay each commit, as a long route does.
        let distance_ns = of_majority(cx, |voter| {
            self.contacts.get(&voter).map_or(0, Contact::suspected_distance_ns)
        });
        self.distances.push(distance_ns.max(late_ns));
    }

    fn leader_link(&self, cx: &Context) -> Option<&Contact> {
        self.contacts.get(&cx.replica.raft().leader()?)
    }

    /// The network time of a commit: the route to the leader, and the leader's route to a majority.
    /// Too long a time would hide a thin link from the write window. The leader reports a distance
    /// that includes its load, so this node's own route to a majority is a second bound.
    fn commit_route_ns(&self, cx: &Context) -> u64 {
        let route_ns =
            |contact: Option<&Contact>| contact.and_then(|it| it.shortest_ns).unwrap_or(0);
        let majority_ns = of_majority(cx, |voter| route_ns(self.contacts.get(&voter)));
        let Some(leader) = self.leader_link(cx) else { return majority_ns };
        let reported_ns = leader.pulse(cx.now, timeout_ns(cx)).map_or(0, |it| it.distance_ns);
        route_ns(Some(leader)) + majority_ns.min(reported_ns)
    }

    /// The delay that a follower's clients must expect.
    fn delay_ns(&self, cx: &Context) -> u64 {
        self.lag.ns(cx.now) + JITTER_WEIGHT * self.leader_link(cx).map_or(0, Contact::jitter_ns)
    }

    fn hears_majority(&self, cx: &Context) -> bool {
        let silent_ns = of_majority(cx, |voter| match self.contacts.get(&voter) {
            Some(contact) => contact.silent_ns(cx.now),
            None => 0,
        });
        silent_ns < timeout_ns(cx)
    }

    pub fn hears_lower_member(&self, cx: &Context) -> bool {
        self.fresh_pulses(cx).any(|(from, _)| from.node < cx.replica.id().node)
    }

    fn has_only_hung_disk(&self, cx: &Context) -> bool {
        let others_ns = self.fresh_pulses(cx).map(|(_, pulse)| pulse.sync_ns).max();
        others_ns.is_some_and(|ns| cx.replica.tally().running_sync_ns(cx.now) >= stall_ns(cx, ns))
    }

    fn fresh_pulses(&self, cx: &Context) -> impl Iterator<Item = (ReplicaId, &Pulse)> {
        let (now, timeout_ns) = (cx.now, timeout_ns(cx));
        self.contacts.iter().filter_map(move |(from, it)| Some((*from, it.pulse(now, timeout_ns)?)))
    }

    /// The sync time of the majority. A silent voter is assumed to be as fast as this node, because
    /// the majority may need either of them.
    fn quorum_sync_ns(&self, cx: &Context, own_ns: u64) -> u64 {
        of_majority(cx, |voter| {
            let pulse = self.contacts.get(&voter).and_then(|it| it.pulse(cx.now, timeout_ns(cx)));
            pulse.map_or(own_ns, |pulse| pulse.sync_ns)
        })
    }

    /// Updates the node's state. The evidence must hold at two consecutive pulses. The first one
    /// may only show that this process or the network was paused.
    fn judge(&mut self, cx: &mut Context, requests: &mut Requests) {
        let evidence = self.evidence(cx);
        let state = match (std::mem::replace(&mut self.suspicion, evidence), evidence) {
            (Some(before), Some(now)) => {
                Some(Unhealthy { serving: before.serving.and(now.serving), ..now })
            }
            _ => None,
        };
        set_state(cx, requests, state);
    }

    fn evidence(&mut self, cx: &Context) -> Option<Unhealthy> {
        self.lag.follow(cx.now, cx.replica.machine().applied().0);
        let heard_at =
            if cx.replica.leads() { Some(cx.now) } else { cx.replica.raft().leader_heard() };
        self.had_leader_at = self.had_leader_at.max(heard_at.unwrap_or_default());

        let replica = &cx.replica;
        if !replica.is_member()
            || replica.is_alone()
            || replica.lifecycle().barrier().is_some()
            || beachdb_base::planted!(SickNodeKeepsClients)
        {
            return None;
        }

        // An outage makes a node unhealthy even if its clients have no better place.
        if let Some(fault) = self.outage(cx) {
            return Some(Unhealthy { cause: fault.cause(), serving: self.better_node(cx, fault) });
        }

        // The other causes need a better follower. A leader hands over instead.
        if replica.leads() {
            return None;
        }
        let faults = [
            (!replica.accepts_writes()).then_some(Fault::NoWrites),
            self.unheard(cx),
            self.lagging(cx),
            self.leader_link(cx).map(|it| Fault::Loss(it.tcp.baseline_loss_percent)),
        ];
        faults.into_iter().flatten().find_map(|fault| {
            let node = self.better_node(cx, fault)?;
            Some(Unhealthy { cause: fault.cause(), serving: Some(node) })
        })
    }

    /// A follower that serves, and is clearly better than a node with this fault.
    fn better_node(&self, cx: &Context, fault: Fault) -> Option<NodeId> {
        let is_better =
            |it: &Pulse| it.serves && fault.is_worse_than(it.strain.unwrap_or_default());
        self.fresh_pulses(cx).find(|(_, pulse)| is_better(pulse)).map(|(it, _)| it.node)
    }

    /// The lack of a leader or of a working disk.
    fn outage(&self, cx: &Context) -> Option<Fault> {
        let silent_ns = cx.now.since(self.had_leader_at);
        let is_leader_silent = silent_ns >= timeout_ns(cx);
        if (is_leader_silent || cx.replica.raft().leader().is_none()) && !self.hears_majority(cx) {
            // A former leader has already waited an election timeout for the majority.
            return Some(Fault::Delay(Cause::CutOff, silent_ns.max(timeout_ns(cx))));
        }
        if is_leader_silent {
            return Some(Fault::Delay(Cause::NoLeader, silent_ns));
        }
        if self.has_only_hung_disk(cx) {
            return Some(Fault::Delay(Cause::Disk, cx.replica.tally().running_sync_ns(cx.now)));
        }
        None
    }

    fn unheard(&self, cx: &Context) -> Option<Fault> {
        let link = self.leader_link(cx)?;
        let unheard_ns =
            link.pulse(cx.now, timeout_ns(cx))?.held_ns.min(link.unanswered_ns(cx.now));
        if unheard_ns < 2 * timeout_ns(cx) {
            return None;
        }
        Some(Fault::Delay(Cause::Unheard, unheard_ns))
    }

    fn lagging(&self, cx: &Context) -> Option<Fault> {
        // A node that makes progress may lag for longer. Once it is unhealthy, it must catch up
        // almost fully to recover.
        let limit_ns = stall_ns(cx, cx.quorum_sync_ns);
        let has_lagged =
            cx.replica.lifecycle().unhealthy().is_some_and(|it| it.cause == Cause::Lag);
        let max_lag_ns = if has_lagged { limit_ns / 2 } else { limit_ns.saturating_mul(2) };
        let delay_ns = self.delay_ns(cx);
        if self.lag.stalled_ns(cx.now) >= limit_ns || delay_ns >= max_lag_ns {
            return Some(Fault::Delay(Cause::Lag, delay_ns));
        }
        None
    }

    fn own_pulse(&self, cx: &Context, sync_ns: u64) -> Pulse {
        let (replica, now, timeout_ns) = (&cx.replica, cx.now, timeout_ns(cx));
        let serves = replica.is_ready()
            && replica.accepts_writes()
            && !replica.leads()
            && self.suspicion.is_none()
            && self.lag.ns(now) < timeout_ns / 2
            && now.since(self.had_leader_at) < timeout_ns / 2;

        // A node that has applied all entries that it knows to be committed lags only because of
        // its link to the leader.
        let applied = replica.machine().applied().0;
        let keeps_up = replica.is_ready()
            || replica.state() == NodeState::Unhealthy && applied >= replica.raft().commit();
        let has_stalled = self.syncs.max() >= stall_ns(cx, cx.quorum_sync_ns);

        // A saturated link delays pulses, so Raft's own view of the leader's links counts too.
        let followers = replica.raft().status().followers;
        let is_reached = |voter: &ReplicaId| {
            self.contacts.get(voter).is_none_or(|it| it.unanswered_ns(now) < timeout_ns)
                || replica.raft().leader() == Some(*voter)
                || followers.iter().any(|it| it.replica == *voter && it.recent)
        };

        // A move must be a clear gain, so only a follower reports its worst case.
        let distance_ns = if replica.leads() {
            of_majority(cx, |voter| self.contacts.get(&voter).map_or(0, Contact::distance_ns))
        } else {
            self.distances.max()
        };

        let mut pulse = Pulse {
            sent_at: now,
            applied,
            sync_ns,
            reach: replica.raft().membership().voters().filter(is_reached).count() as u64,
            distance_ns,
            serves,
            is_idle: cx.table.admitted() == self.admitted && !cx.table.anybody_waits(),
            may_lead: keeps_up && !has_stalled && !replica.is_stopping() && !replica.is_read_only(),
            election_timeout_ns: Some(timeout_ns),
            free_space: Some(FreeSpace {
                bytes: replica.space_for_puts(),
                wanted_bytes: cx.member_space.wanted_bytes(now),
            }),
            digest: Some(replica.apply.checksum.digest()),
            strain: Some(Strain { delay_ns: self.delays.max(), loss_percent: self.losses.max() }),
            ..Pulse::default()
        };
        self.placement.describe(cx, &mut pulse);
        pulse
    }

    pub fn status(&self, cx: &Context) -> documents::Health {
        let lifecycle = cx.replica.lifecycle();
        let peers = self.contacts.iter();
        documents::Health {
            cause: lifecycle.unhealthy().map(|it| it.cause.name().to_owned()),
            sends_clients_away: lifecycle.sends_clients_away(),
            lag_ms: self.lag.ns(cx.now) / 1_000_000,
            pulse_ms: timeout_ns(cx) / PULSES_PER_TIMEOUT / 1_000_000,
            timer_delay_ms: self.lateness.median() / 1_000_000,
            longest_sync_ms: self.syncs.max() / 1_000_000,
            resumed_ms: self.pauses.resumed_ns(cx).map(|ns| ns / 1_000_000),
            peers: peers.map(|(of, it)| it.status(of.node.0, cx.now)).collect(),
        }
    }
}
