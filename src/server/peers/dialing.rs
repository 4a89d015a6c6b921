//! Decides which nodes to dial, when, and at which address. Handles the reply to HELLO.
//!
//! ```text
//!  Idle ─▶ Resolving (a name; `names`) ─▶ Open: connecting ─▶ greeting ─▶ up
//!    ▲                    │failed                     │failed, refused, ended
//!    └── the time comes ──┴──── Waiting, 50 ms … 1 s ◀┘
//! ```
//!
//! The first attempts after the end of a link follow sooner (`deaths`).
//!
//! A peer is dialed at the address that it sent when it dialed this node, if it is the known member
//! or no member at all. Otherwise, the address comes from the membership, or from
//! `--initial-cluster` while there is no membership. A member that has moved is therefore found
//! when it returns, and another replica with its node id is not dialed in its place. When a new
//! incarnation becomes the member, the address and the connections of the old one are no longer
//! used.
//!
//! While the peer is not reached there, further attempts use other addresses in turn:
//! - To the address in the last HELLO under its node id, even if that HELLO was meant for another
//!   member. Members that have received each other's addresses find each other in this way. The
//!   sender may also have replaced the member, and may lead, while this node has yet to catch up.
//! - To its address in `--initial-cluster`: if all nodes have moved, none of them can dial
//!   first.
//! - After a start, to each address in that list whose number belongs to no member. Under etcd's
//!   flags, these numbers are hashes of the new addresses. A wrong node refuses the call.

use super::deaths::DeathWatch;
use super::names::RESOLVE_NS;
use super::tcp_meter::TcpMeter;
use super::{Happened, Kind, Peers, known_incarnation, proven_address};
use crate::net::transport::Transport;
use crate::observation::metrics::Durations;
use crate::observation::metrics::etcd::ByteCounts;
use crate::peers::link::PeerLink;
use beachdb_base::backoff::Backoff;
use beachdb_base::limits::{MAX_MEMBERS, PEER_OUTPUT_BYTES};
use beachdb_base::{LogIndex, Member, Nanos, NodeId, ReplicaId};
use beachdb_node::handshake::{self, Call, HelloExtensions};
use beachdb_node::{Event, Node, PeerFacts, ProbeKind};
use beachdb_proto::peer::{Lane, PeerHello, PeerWelcome};
use beachdb_proto::{ErrorReply, Survey, SurveyReply};
use beachdb_raft::Message;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;

/// Most nodes to which this node connects only because they have connected to it. One more may
/// connect, but this node does not connect to it. The limit is the largest number of members,
/// because a node that waits to be added does not know any of them.
const MAX_NON_MEMBERS_DIALED: usize = MAX_MEMBERS;
/// Most addresses that an operator has asked the node to probe and that have not answered yet. For
/// one more the operator is asked to retry.
const MAX_INTRODUCTIONS: usize = 2 * MAX_MEMBERS;

/// The kernel keeps about this many unsent bytes of a link. The rest waits in the link's own
/// queues, where heartbeats, read indexes, and renewals overtake it.
const KERNEL_UNSENT_BYTES: u32 = 32 << 10;

/// A bulk connection without messages is closed after this long.
const BULK_IDLE_NS: u64 = 10_000_000_000;
/// The delays between attempts to connect.
const REDIAL: Backoff = Backoff::from_nanos(50_000_000, MAX_REDIAL_NS);
const MAX_REDIAL_NS: u64 = 1_000_000_000;
/// A blank node listens for this long before it founds a cluster. Each running member dials a
/// missing one within this time.
pub const LISTEN_NS: u64 = MAX_REDIAL_NS * 3 / 2;
/// A connection that was up for this long counts as stable. After its end, the backoff starts over,
/// and the next attempt is logged.
const STABLE_NS: u64 = 2_000_000_000;
/// Displacements that are further apart than this are unrelated.
const DISPLACED_NS: u64 = 60_000_000_000;
/// An introduction that has not answered after this long has failed.
const INTRODUCTION_NS: u64 = 5_000_000_000;

/// How often an introduction is repeated if its connection was opened and then closed.
const INTRODUCTION_RETRIES: u32 = 4;
/// The node has closed the connection itself, so this reason causes no warning.
const NOT_NEEDED: &str = "the connection is no longer needed";

/// What a connection is dialed for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// To send messages to a node.
    Lane(NodeId, Lane),
    /// To find out who is there.
    Introduction(u64),
}

/// The state of dialing on one lane.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dial {
    /// Not dialed, and not about to be.
    Idle,
    /// The next attempt is at this time.
    Waiting(Nanos),
    /// A name is being resolved, until this time at most.
    Resolving(Nanos),
    /// A connection is up, or is being opened.
    Open(usize),
}

impl Dial {
    pub const fn token(self) -> Option<usize> {
        if let Self::Open(token) = self { Some(token) } else { None }
    }
}

/// One lane to a peer.
#[derive(Debug)]
pub struct Slot {
    pub dial: Dial,
    /// The replica that the handshake named, after the node has learned of the link.
    pub replica: Option<ReplicaId>,
    /// The peer's description of itself. Only the lane `raft` has one.
    pub facts: Option<PeerFacts>,
    /// What the HELLO of the present attempt states. Both parts come from the same moment, because
    /// a claim needs the member's name.
    statement: (Call, HelloExtensions),
    backoff: Backoff,
    /// It has evidence only on the lane `raft`.
    pub death_watch: DeathWatch,
    /// Addresses of the name that were not tried yet.
    pub addresses: VecDeque<SocketAddr>,
    /// Messages that wait for the connection; bulk only.
    pub held: Vec<Message>,
    held_bytes: usize,
    /// The last entry of the last APPEND that had entries.
    pub last_entry: LogIndex,
    pub used_at: Nanos,
    pub sent: u64,
    pub dropped: u64,
    pub dropped_no_link: u64,
    pub dials_failed: u64,
    pub last_error: Option<String>,
}

impl Default for Slot {
    fn default() -> Self {
        Self {
            dial: Dial::Idle,
            replica: None,
            facts: None,
            statement: (Call::Plain, HelloExtensions::default()),
            backoff: REDIAL,
            death_watch: DeathWatch::default(),
            addresses: VecDeque::new(),
            held: Vec::new(),
            held_bytes: 0,
            last_entry: LogIndex::ZERO,
            used_at: Nanos::ZERO,
            sent: 0,
            dropped: 0,
            dropped_no_link: 0,
            dials_failed: 0,
            last_error: None,
        }
    }
}

impl Slot {
    /// Whether a bulk connection is due to be closed.
    fn is_idle(&self, now: Nanos) -> bool {
        now.since(self.used_at) >= BULK_IDLE_NS
    }

    /// Keeps a message until the connection is up. False when too many wait.
    pub fn hold(&mut self, message: &Message) -> bool {
        let (_, bytes) = super::class_of(message);
        if self.held.is_empty() {
            self.held_bytes = 0;
        }
        if self.held_bytes + bytes > PEER_OUTPUT_BYTES && !self.held.is_empty() {
            return false;
        }
        self.held_bytes += bytes;
        self.held.push(message.clone());
        true
    }

    fn clear(&mut self) {
        self.replica = None;
        self.facts = None;
        // They wait for the next address of the name, if there is one.
        if self.addresses.is_empty() {
            self.held = Vec::new();
        }
    }
}

#[derive(Debug, Default)]
pub struct Peer {
    /// Its address in the membership, or in `--initial-cluster`.
    stated: Option<String>,
    /// Its incarnation in the membership, or 0 if it is not a member.
    known: u64,
    /// Whether calls to its own addresses are claims.
    is_claimed: bool,
    /// Its address in the membership, at which it has answered before.
    proven: String,
    /// The address for the next attempt, because the other addresses have failed.
    elsewhere: Option<String>,
    /// The replica that has dialed this node, and the address that it sent.
    reported: Option<(ReplicaId, String)>,
    /// The address in the last HELLO under its node id, from any incarnation.
    last_heard: Option<String>,
    /// How many connections it has dialed to us.
    pub inbound: usize,
    /// How many times in a row its live connection was displaced from a different address, and when
    /// this last happened.
    displaced: (u64, Nanos),
    slots: [Slot; 2],
    /// The round trips of the pings on the lane `raft`.
    pub round_trips: Durations,
    pub bytes: ByteCounts,
    pub tcp_meter: TcpMeter,
}

impl Peer {
    pub fn slot(&self, lane: Lane) -> &Slot {
        &self.slots[lane as usize - 1]
    }

    pub fn slot_mut(&mut self, lane: Lane) -> &mut Slot {
        &mut self.slots[lane as usize - 1]
    }

    /// The address to dial; empty if it is unknown.
    pub fn address(&self) -> &str {
        let reported = self.reported.as_ref().map(|(_, address)| address.as_str());
        let known = self.elsewhere.as_deref().or(reported).or(self.stated.as_deref());
        known.or(self.last_heard.as_deref()).unwrap_or_default()
    }

    /// Whether the membership, or `--initial-cluster`, names it.
    pub fn is_stated(&self) -> bool {
        self.stated.is_some()
    }

    /// Counts that its live connection was displaced from a different address. Returns the number
    /// of times in a row.
    pub fn displaced(&mut self, now: Nanos) -> u64 {
        let (times, last) = self.displaced;
        let times = if now.since(last) < DISPLACED_NS { times + 1 } else { 1 };
        self.displaced = (times, now);
        times
    }

    /// When a lane needs its next attempt, or times out. A node without an address gets no attempt,
    /// which would be due in every turn.
    fn due_at(&self, lane: Lane) -> Option<Nanos> {
        let slot = self.slot(lane);
        match slot.dial {
            Dial::Waiting(_) | Dial::Idle if self.address().is_empty() => None,
            Dial::Waiting(at) | Dial::Resolving(at) => Some(at),
            Dial::Idle if lane == Lane::Raft || !slot.held.is_empty() => Some(Nanos::ZERO),
            Dial::Open(_) if lane == Lane::Bulk => Some(slot.used_at.plus(BULK_IDLE_NS)),
            _ => None,
        }
    }

    /// Sets its address from the membership or from `--initial-cluster`. `known` is its incarnation
    /// in the membership, or 0. After a change, returns the connections that lead to a different
    /// incarnation, or that are being opened to a different address.
    fn set_stated(&mut self, address: &str, known: u64) -> Vec<usize> {
        self.known = known;
        let is_other = |replica: ReplicaId| known != 0 && replica.incarnation != known;
        let was_other = self.reported.take_if(|(reported, _)| is_other(*reported)).is_some();
        if !was_other && self.stated.as_deref() == Some(address) {
            return Vec::new();
        }
        // While it is connected, it is still dialed at the address that it sent.
        if self.inbound == 0 {
            self.reported.take_if(|(_, reported)| reported != address);
        }
        let is_elsewhere = was_other || self.reported.is_none();
        self.stated = Some(address.to_owned());
        self.elsewhere = None;
        self.moved();
        self.outdated_links(is_other, is_elsewhere)
    }

    /// Whether [`Peer::set_stated`] would change nothing with the same arguments as last time.
    fn is_settled(&self) -> bool {
        let is_same =
            |(reported, _): &(ReplicaId, String)| [0, reported.incarnation].contains(&self.known);
        self.stated.is_some() && self.reported.as_ref().is_none_or(is_same)
    }

    /// Returns the connections to a different replica, and those without a known replica that are
    /// being opened to a different address.
    fn outdated_links(
        &self,
        is_other: impl Fn(ReplicaId) -> bool,
        is_elsewhere: bool,
    ) -> Vec<usize> {
        let is_outdated = |slot: &&Slot| slot.replica.map_or(is_elsewhere, &is_other);
        self.slots.iter().filter(is_outdated).filter_map(|slot| slot.dial.token()).collect()
    }

    /// The member itself has dialed this node, and sent this address, or none. A node that was
    /// found at another address is no longer looked for. Returns the connections to that node, and
    /// those that are still being opened to another address.
    fn came_back(&mut self, member: ReplicaId, address: &str) -> Vec<usize> {
        let is_reached = self.slots.iter().any(|slot| slot.replica == Some(member));
        let is_elsewhere = match address {
            "" => self.elsewhere.is_some() && !is_reached,
            address => address != self.address(),
        };
        if is_elsewhere {
            self.elsewhere = None;
            self.moved();
        }
        self.outdated_links(|replica| replica != member, is_elsewhere)
    }

    /// An attempt to reach a member has failed. The next attempts use each of `others` that
    /// differs, and then return to the usual address.
    fn look_elsewhere(&mut self, mut others: Vec<String>) {
        let tried = self.elsewhere.take();
        if !self.is_stated() {
            return;
        }
        others.retain(|other| other != self.address());
        let next = match tried {
            None => 0,
            Some(tried) => {
                others.iter().rposition(|it| *it == tried).map_or(usize::MAX, |at| at + 1)
            }
        };
        self.elsewhere = others.into_iter().nth(next);
    }

    /// The address changed: try it now.
    fn moved(&mut self) {
        for slot in &mut self.slots {
            slot.addresses.clear();
            if matches!(slot.dial, Dial::Waiting(_)) {
                slot.dial = Dial::Idle;
                slot.backoff.reset();
            }
        }
    }
}

/// An address that is being checked for an operator.
#[derive(Debug)]
pub struct Introduction {
    callback: u64,
    kind: ProbeKind,
    node: NodeId,
    pub address: String,
    pub addresses: VecDeque<SocketAddr>,
    token: Option<usize>,
    /// The present attempt has reached the node.
    has_connected: bool,
    retries: u32,
    deadline: Nanos,
}

impl Peers {
    /// Dials the expected address of a node once, to learn which replica is there. The result is an
    /// [`Event::Introduced`] with `callback`.
    pub fn introduce(
        &mut self,
        now: Nanos,
        node: NodeId,
        address: &str,
        callback: u64,
        kind: ProbeKind,
    ) {
        if self.introductions.len() >= MAX_INTRODUCTIONS {
            let result = Err("too many addresses are being checked; retry".to_owned());
            self.happened.push(Happened::Event(Event::Introduced { token: callback, result }));
            return;
        }
        self.introduced += 1;
        let introduction = Introduction {
            callback,
            kind,
            node,
            address: address.to_owned(),
            addresses: VecDeque::new(),
            token: None,
            has_connected: false,
            retries: 0,
            deadline: now.plus(INTRODUCTION_NS),
        };
        self.introductions.insert(self.introduced, introduction);
        self.dial(now, Purpose::Introduction(self.introduced), address);
    }

    /// Updates the list of peers to the nodes that the node needs to reach.
    pub(super) fn follow(&mut self, now: Nanos, local: &Node) {
        // Nothing changes while the members stay the same, and only they are connected.
        let stamp = local.members_stamp();
        let is_known = std::mem::replace(&mut self.followed, stamp) == stamp && stamp.is_some();
        if is_known && self.peers.values().all(Peer::is_settled) {
            debug_assert!(self.has_followed(local), "the stamp has missed a change");
            return;
        }

        let mut wanted = BTreeSet::new();
        let mut outdated = Vec::new();
        for (node, address) in local.wants_links() {
            wanted.insert(node);
            let peer = self.peers.entry(node).or_default();
            peer.is_claimed = local.claims(node, address);
            proven_address(local, node).clone_into(&mut peer.proven);
            outdated.extend(peer.set_stated(address, known_incarnation(local, node)));
        }
        for token in outdated {
            self.close(now, token, "the membership entry of the node has changed");
        }
        let mut gone = Vec::new();
        for (node, peer) in &mut self.peers {
            if !wanted.contains(node) {
                peer.stated = None;
            }
            if peer.stated.is_none() && peer.inbound == 0 {
                gone.push(*node);
            }
        }
        for node in gone {
            self.drop_peer(now, node);
        }
    }

    /// Whether the peers agree with the node.
    fn has_followed(&self, local: &Node) -> bool {
        let agrees = |(node, address): (NodeId, &str)| {
            self.peers.get(&node).is_some_and(|peer| {
                peer.stated.as_deref() == Some(address)
                    && peer.known == known_incarnation(local, node)
                    && peer.proven == proven_address(local, node)
                    && peer.is_claimed == local.claims(node, address)
            })
        };
        local.wants_links().all(agrees) && local.wants_links().count() == self.peers.len()
    }

    fn drop_peer(&mut self, now: Nanos, node: NodeId) {
        for lane in Lane::ALL {
            if let Some(token) = self.peers.get(&node).and_then(|peer| peer.slot(lane).dial.token())
            {
                self.close(now, token, NOT_NEEDED);
            }
        }
        self.peers.remove(&node);
    }

    /// A node has dialed this one. `known` is its incarnation in the membership, or 0.
    pub(super) fn dialed_by(&mut self, now: Nanos, hello: &PeerHello, known: u64) {
        let node = hello.replica.node;
        let non_members = self.peers.values().filter(|peer| !peer.is_stated()).count();
        if non_members >= MAX_NON_MEMBERS_DIALED && !self.peers.contains_key(&node) {
            return log_once!(
                warn,
                self,
                now,
                "peers: not connecting to a node that is not a member, there are too many others node={} dialed={non_members}",
                hello.replica
            );
        }
        let peer = self.peers.entry(node).or_default();
        peer.inbound += 1;
        let is_member = known == hello.replica.incarnation;
        if is_member {
            for token in peer.came_back(hello.replica, &hello.peer_address) {
                self.close(now, token, "the member itself has connected to this node");
            }
        }
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if hello.peer_address.is_empty() {
            if peer.address().is_empty() {
                log_once!(
                    warn,
                    self,
                    now,
                    "peers: a node does not advertise its address, start it with --advertise-peer node={}",
                    hello.replica
                );
            }
            return;
        }
        let before = peer.address().to_owned();
        peer.last_heard = Some(hello.peer_address.clone());
        if is_member || known == 0 || before.is_empty() {
            peer.reported = Some((hello.replica, hello.peer_address.clone()));
            peer.elsewhere = None;
            if before != hello.peer_address {
                peer.moved();
            }
        }
        // The node is up, so the backoff can end.
        let slot = peer.slot_mut(Lane::Raft);
        if matches!(slot.dial, Dial::Waiting(_)) {
            slot.dial = Dial::Waiting(now);
        }
    }

    /// A node of this cluster has dialed this address, but has expected another member here.
    pub(super) fn misdialed_by(&mut self, hello: &PeerHello) {
        if let Some(peer) = self.peers.get_mut(&hello.replica.node)
            && !hello.peer_address.is_empty()
        {
            peer.last_heard = Some(hello.peer_address.clone());
        }
    }

    /// One of its connections ended.
    pub(super) fn dialed_no_more(&mut self, replica: ReplicaId) {
        let Some(peer) = self.peers.get_mut(&replica.node) else { return };
        peer.inbound = peer.inbound.saturating_sub(1);
        if peer.inbound == 0
            && peer.stated.as_ref().is_some_and(|address| !address.is_empty())
            && peer.reported.as_ref().is_some_and(|(reported, _)| *reported == replica)
            && matches!(peer.slot(Lane::Raft).dial, Dial::Waiting(_))
        {
            // The address that it sent is unreachable. Use the address in the membership again.
            peer.reported = None;
        }
    }

    /// When the next dial or timeout is due.
    pub(super) fn next_dial(&self) -> Option<Nanos> {
        let lanes = self.peers.values().flat_map(|peer| Lane::ALL.map(|lane| peer.due_at(lane)));
        let introductions = self.introductions.values().map(|i| Some(i.deadline));
        lanes.chain(introductions).flatten().min()
    }

    /// Starts the attempts that are due, and ends those that have timed out.
    pub(super) fn dial_all(&mut self, now: Nanos, local: &Node) {
        if self.next_dial().is_none_or(|at| at > now) {
            return;
        }
        let nodes: Vec<NodeId> = self.peers.keys().copied().collect();
        for node in nodes {
            for lane in Lane::ALL {
                self.poll_lane(now, node, lane, local);
            }
        }
        let late = self.introductions.iter().filter(|(_, it)| it.deadline <= now);
        let late: Vec<u64> = late.map(|(id, _)| *id).collect();
        for id in late {
            self.answer_introduction(now, id, Err("it did not respond within 5 s".to_owned()));
        }
    }

    fn poll_lane(&mut self, now: Nanos, node: NodeId, lane: Lane, local: &Node) {
        let call = self.call_to(node);
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if peer.due_at(lane).is_none_or(|at| at > now) {
            return;
        }

        let address = peer.address().to_owned();
        let slot = peer.slot_mut(lane);
        match slot.dial {
            Dial::Resolving(_) => self.stop_resolving(now, Purpose::Lane(node, lane)),
            Dial::Open(token) => self.close(now, token, "idle"),
            _ if lane == Lane::Bulk && slot.held.is_empty() => slot.dial = Dial::Idle,
            Dial::Idle | Dial::Waiting(_) => {
                // A cluster may have stopped before its roster had any names.
                let mut extensions = local.extensions(node);
                extensions.name =
                    extensions.name.or_else(|| self.me.expectations.name_at(&address));
                slot.statement = (call, extensions);
                self.dial(now, Purpose::Lane(node, lane), &address);
            }
        }
    }

    /// One attempt: at an address, or at the first one of a name.
    fn dial(&mut self, now: Nanos, purpose: Purpose, address: &str) {
        let reached = match purpose {
            Purpose::Lane(node, Lane::Bulk) => self.reached_at(node),
            _ => None,
        };
        if reached.is_none()
            && let Some(addresses) = self.names.take_result(now, address)
        {
            return self.dial_found(now, purpose, addresses);
        }
        if let Some(address) = reached.or_else(|| address.parse().ok()) {
            self.counts.dials += 1;
            return self.connect(now, purpose, address);
        }
        if let Purpose::Lane(node, lane) = purpose
            && let Some(peer) = self.peers.get_mut(&node)
        {
            peer.slot_mut(lane).dial = Dial::Resolving(now.plus(RESOLVE_NS));
        }
        self.resolve(purpose, address);
    }

    /// The address to which the lane `raft` is connected. It may differ from the node's advertised
    /// address.
    fn reached_at(&self, node: NodeId) -> Option<SocketAddr> {
        let token = self.peers.get(&node)?.slot(Lane::Raft).dial.token()?;
        self.sockets.get(&token)?.stream.socket().peer().ok()?
    }

    /// The addresses of a resolved name that have not been tried yet.
    fn untried(&mut self, purpose: Purpose) -> Option<&mut VecDeque<SocketAddr>> {
        Some(match purpose {
            Purpose::Lane(node, lane) => &mut self.peers.get_mut(&node)?.slot_mut(lane).addresses,
            Purpose::Introduction(id) => &mut self.introductions.get_mut(&id)?.addresses,
        })
    }

    /// Dials the first of the addresses of a name.
    pub(super) fn dial_found(&mut self, now: Nanos, purpose: Purpose, found: VecDeque<SocketAddr>) {
        if let Some(untried) = self.untried(purpose) {
            *untried = found;
            self.counts.dials += 1;
            self.dial_next(now, purpose);
        }
    }

    /// Dials the next address of a resolved name. Returns false if none is left.
    pub(super) fn dial_next(&mut self, now: Nanos, purpose: Purpose) -> bool {
        let Some(address) = self.untried(purpose).and_then(VecDeque::pop_front) else {
            return false;
        };
        self.connect(now, purpose, address);
        true
    }

    fn connect(&mut self, now: Nanos, purpose: Purpose, address: SocketAddr) {
        if let Purpose::Lane(node, Lane::Raft) = purpose
            && let Some(peer) = self.peers.get_mut(&node)
        {
            peer.slot_mut(Lane::Raft).death_watch.dialing(address);
        }
        let Some(link) = self.new_link(now, purpose) else { return };
        let sent_uid = self.me.cluster_uid;
        let kind = Kind::Dialed { purpose, connected: false, sent_uid };
        // The address before its name was resolved.
        let endpoint = self.dialed_address(purpose).unwrap_or_default();
        let tls = self.tls.as_ref().map(|tls| tls.connect_to(endpoint)).transpose();
        let opened = tls.map_err(io::Error::other).and_then(|tls| {
            let stream = Transport::dialed(now, self.network.connect(address)?, tls);
            self.insert(now, stream, link, kind)
        });
        match opened {
            Ok(token) => match purpose {
                Purpose::Lane(node, lane) => {
                    if let Some(peer) = self.peers.get_mut(&node) {
                        peer.slot_mut(lane).dial = Dial::Open(token);
                    }
                }
                Purpose::Introduction(id) => {
                    if let Some(introduction) = self.introductions.get_mut(&id) {
                        introduction.token = Some(token);
                    }
                }
            },
            Err(e) => {
                self.connect_failed(purpose, &e);
                self.dial_ended(now, purpose, &e.to_string(), 0);
            }
        }
    }

    /// The address of an attempt, before its name is resolved.
    fn dialed_address(&self, purpose: Purpose) -> Option<&str> {
        match purpose {
            Purpose::Lane(node, _) => self.peers.get(&node).map(Peer::address),
            Purpose::Introduction(id) => self.introductions.get(&id).map(|it| it.address.as_str()),
        }
    }

    /// A link with its first frame, unless the introduction has ended.
    fn new_link(&self, now: Nanos, purpose: Purpose) -> Option<PeerLink> {
        let hello = |lane, wanted, call, extensions| {
            let own = (self.blank, self.list);
            PeerLink::dialed(now, handshake::hello(&self.me, own, lane, wanted, call, extensions))
        };
        let introduction = match purpose {
            Purpose::Lane(node, lane) => {
                let (call, extensions) = self.peers.get(&node)?.slot(lane).statement;
                return Some(hello(lane, node, call, extensions));
            }
            Purpose::Introduction(id) => self.introductions.get(&id)?,
        };

        Some(match &introduction.kind {
            ProbeKind::Invitation(call) => {
                let extensions = self.me.expectations.invitation(*call, &introduction.address);
                hello(Lane::Raft, introduction.node, *call, extensions)
            }
            ProbeKind::Survey(survey) => {
                let token = self.me.expectations.token();
                PeerLink::surveying(now, &Survey { token, ..survey.clone() })
            }
        })
    }

    /// Why this node dials a peer. A guessed address is never claimed.
    fn call_to(&self, node: NodeId) -> Call {
        let Some(peer) = self.peers.get(&node) else { return Call::Plain };
        let is_guess =
            peer.elsewhere.as_ref().is_some_and(|at| self.list_of_start.get(&node) != Some(at));
        if !peer.is_claimed || is_guess {
            return Call::Plain;
        }
        Call::claim(peer.address(), &peer.proven)
    }

    /// Checks whether the TCP handshake of a dialed connection is complete.
    pub(super) fn check_connected(&mut self, now: Nanos, token: usize) {
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        match socket.stream.socket().peer() {
            Ok(Some(_)) => {}
            // Another event follows.
            Ok(None) => return,
            Err(e) => {
                if let Kind::Dialed { purpose, .. } = socket.kind
                    && self.is_current(purpose, token)
                {
                    self.connect_failed(purpose, &e);
                }
                return self.close(now, token, &e.to_string());
            }
        }
        if matches!(socket.kind, Kind::Dialed { purpose: Purpose::Lane(_, Lane::Raft), .. })
            && let Err(e) = socket.stream.socket().limit_unsent(KERNEL_UNSENT_BYTES)
        {
            super::log_failed(token, &e);
        }
        if let Kind::Dialed { connected, purpose, .. } = &mut socket.kind {
            *connected = true;
            socket.link.begin_next_step(now);
            if let Purpose::Introduction(id) = purpose
                && let Some(introduction) = self.introductions.get_mut(id)
            {
                introduction.has_connected = true;
            }
        }
        // An answer may have come with the same event.
        self.mark_readable(token);
        self.mark_dirty(token);
    }

    /// HELLO was answered.
    pub(super) fn welcomed(
        &mut self,
        now: Nanos,
        token: usize,
        purpose: Purpose,
        welcome: PeerWelcome,
    ) {
        if !self.is_current(purpose, token) {
            return self.close(now, token, "another connection has replaced this one");
        }
        let wanted = match purpose {
            Purpose::Lane(node, _) => node,
            Purpose::Introduction(id) => self.introductions[&id].node,
        };
        let Some(address) = self.dialed_address(purpose).map(str::to_owned) else { return };
        let facts = match handshake::take_welcome(&self.me, self.blank, (wanted, &address), welcome)
        {
            Ok(facts) => facts,
            Err(why) => return self.close(now, token, &why),
        };

        let replica = facts.replica;
        match purpose {
            Purpose::Introduction(id) => {
                self.answer_introduction(now, id, handshake::newcomer(&self.me, wanted, facts));
            }
            Purpose::Lane(node, _)
                if let Err(why) = handshake::check_version(node, facts.features) =>
            {
                // The old node may belong to a cluster that this blank one must not found again.
                let me = self.me.replica;
                if self.blank && ![0, me.incarnation].contains(&facts.known) {
                    let report = handshake::Report::ClaimedByOlder(me.node);
                    let (address, cluster) = (facts.peer_address, facts.cluster);
                    self.happened.push(Happened::Called { report, address, cluster });
                }
                self.close(now, token, &why);
            }
            Purpose::Lane(node, lane) => {
                let Some(peer) = self.peers.get_mut(&node) else { return };
                let slot = peer.slot_mut(lane);
                if let Some(error) = &slot.last_error {
                    self.log_repeats.forget(&cannot_reach(node, &address, error));
                }
                if lane == Lane::Bulk {
                    log::debug!("peers: connected node={replica} at={address} lane=bulk");
                    self.activate(now, token, replica);
                    return;
                }
                slot.facts = Some(facts.clone());
                let line = connected(replica, &address);
                log_once!(info, self, now, "{line}");
                self.happened.push(Happened::Up { token, facts });
            }
        }
    }

    /// A survey was answered or refused.
    pub(super) fn end_survey(&mut self, now: Nanos, id: u64, reply: SurveyReply) {
        let Some(Introduction { callback, node, address, .. }) = self.introductions.get(&id) else {
            return;
        };
        let asked = (*node, address.clone());
        self.happened.push(Happened::Surveyed { token: *callback, asked, reply: reply.into() });
        self.answer_introduction(now, id, Err("a survey makes no member".to_owned()));
    }

    /// The other node has refused the first frame of this connection, or has ended it later.
    pub(super) fn refused(
        &mut self,
        now: Nanos,
        token: usize,
        purpose: Purpose,
        error: &ErrorReply,
    ) {
        let id = match purpose {
            Purpose::Introduction(id) => id,
            Purpose::Lane(node, lane) => {
                if error.code == handshake::OUTDATED
                    && self.is_current(purpose, token)
                    && let Some(peer) = self.peers.get(&node)
                    && let (_, HelloExtensions { alone_since: Some(since), .. }) =
                        peer.slot(lane).statement
                {
                    self.happened.push(Happened::Outdated(since));
                }
                return;
            }
        };

        // Any refusal ends a survey, but only that of a rival ends an invitation. After other
        // refusals, the introduction is retried.
        let Some(Introduction { kind, address, .. }) = self.introductions.get(&id) else { return };
        if matches!(kind, ProbeKind::Survey(_)) {
            self.end_survey(now, id, SurveyReply::default());
        } else if error.code == handshake::RIVAL {
            self.happened.push(Happened::ListedRival(address.clone()));
            self.answer_introduction(now, id, Err(error.to_string()));
        }
    }

    fn answer_introduction(&mut self, now: Nanos, id: u64, result: Result<Member, String>) {
        let Some(introduction) = self.introductions.remove(&id) else { return };
        self.names.forget(Purpose::Introduction(id));
        let event = Event::Introduced { token: introduction.callback, result };
        self.happened.push(Happened::Event(event));
        if let Some(token) = introduction.token {
            self.close(now, token, "the node has been identified");
        }
    }

    /// Whether this connection is the current one for its purpose.
    pub(super) fn is_current(&self, purpose: Purpose, token: usize) -> bool {
        match purpose {
            Purpose::Lane(node, lane) => {
                self.peers.get(&node).is_some_and(|p| p.slot(lane).dial == Dial::Open(token))
            }
            Purpose::Introduction(id) => {
                self.introductions.get(&id).is_some_and(|i| i.token == Some(token))
            }
        }
    }

    /// Handles a failed attempt, or the end of a connection that was up for the given nanoseconds.
    pub(super) fn dial_ended(&mut self, now: Nanos, purpose: Purpose, why: &str, lived: u64) {
        let (node, lane) = match purpose {
            Purpose::Introduction(id) => {
                let Some(introduction) = self.introductions.get_mut(&id) else { return };
                // The node keeps one connection from each peer, so it closes the probe if this
                // node's link reconnects at that moment.
                if std::mem::take(&mut introduction.has_connected)
                    && introduction.retries < INTRODUCTION_RETRIES
                {
                    introduction.retries += 1;
                    let address = introduction.address.clone();
                    return self.dial(now, purpose, &address);
                }
                if self.dial_next(now, purpose) {
                    return;
                }
                return self.answer_introduction(now, id, Err(why.to_owned()));
            }
            Purpose::Lane(node, lane) => (node, lane),
        };
        let random = self.random.next_u64();
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let address = peer.address().to_owned();
        let slot = peer.slot_mut(lane);
        let was_up = slot.replica;
        slot.clear();
        if lane == Lane::Bulk
            && let Some(replica) = was_up
        {
            slot.dial = Dial::Idle;
            // The end of an idle connection is not an error.
            if !slot.is_idle(now) {
                slot.last_error = Some(why.to_owned());
            }
            self.happened.push(Happened::Event(Event::BulkLinkLost(replica)));
            return;
        }
        if lived >= STABLE_NS {
            slot.backoff.reset();
        }
        slot.dials_failed += u64::from(was_up.is_none());
        self.counts.dials_failed += u64::from(was_up.is_none());
        slot.last_error = Some(why.to_owned());
        if let Some(replica) = was_up {
            slot.death_watch.link_ended(replica, lived >= STABLE_NS);
        }
        let probe = slot.death_watch.take_probe();
        let delay = probe.unwrap_or_else(|| slot.backoff.next_jittered_ns(random));
        slot.dial = Dial::Waiting(now.plus(delay));
        if let Some(replica) = was_up {
            let line =
                format!("peers: a connection ended node={replica} at={address} reason={why:?}");
            if lived >= STABLE_NS {
                self.log_repeats.forget(&line);
                self.log_repeats.forget(&connected(replica, &address));
            }
            log_once!(warn, self, now, "{line}");
            self.happened.push(Happened::Event(Event::PeerUnreachable(replica)));
        } else if !self.dial_next(now, purpose) {
            if why != NOT_NEEDED {
                let line = cannot_reach(node, &address, why);
                log_once!(warn, self, now, "{line}");
            }
            if lane == Lane::Raft {
                let others = self.other_addresses(node);
                if let Some(peer) = self.peers.get_mut(&node) {
                    peer.look_elsewhere(others);
                }
            }
        }
    }

    /// Where a member may be if it does not answer at its usual address.
    fn other_addresses(&self, node: NodeId) -> Vec<String> {
        let is_member = |listed: &NodeId| {
            *listed == self.me.replica.node || self.peers.get(listed).is_some_and(Peer::is_stated)
        };
        let listed = self.list_of_start.iter();
        let listed = listed
            .filter(|(listed, _)| **listed == node || self.is_searching && !is_member(listed));
        let last_heard = self.peers.get(&node).and_then(|peer| peer.last_heard.clone());
        last_heard.into_iter().chain(listed.map(|(_, at)| at.clone())).collect()
    }

    /// The lane that a dialed connection is for.
    pub(super) fn slot_of(&mut self, token: usize) -> Option<&mut Slot> {
        let Kind::Dialed { purpose: Purpose::Lane(node, lane), .. } =
            self.sockets.get(&token)?.kind
        else {
            return None;
        };
        let slot = self.peers.get_mut(&node)?.slot_mut(lane);
        (slot.dial == Dial::Open(token)).then_some(slot)
    }
}

fn connected(replica: ReplicaId, address: &str) -> String {
    format!("peers: connected node={replica} at={address}")
}

fn cannot_reach(node: NodeId, address: &str, why: &str) -> String {
    format!("peers: cannot reach a node, trying again node={node} at={address} reason={why:?}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::Term;
    use beachdb_raft::message::Body;

    /// A message that waits for a connection is kept until the last address has failed.
    #[test]
    fn what_waits_for_a_connection_waits_for_the_next_address_too() {
        let replica = |node| ReplicaId { node: NodeId(node), incarnation: 1 };
        let from = replica(1);
        let to = replica(2);
        let mut slot = Slot::default();
        assert!(slot.hold(&Message { from, to, term: Term(1), body: Body::TransferNow }));
        slot.addresses.push_back(SocketAddr::from(([127, 0, 0, 1], 7401)));
        slot.clear();
        assert_eq!(slot.held.len(), 1);
        slot.addresses.clear();
        slot.clear();
        assert!(slot.held.is_empty());
    }

    /// Displaced connections count as a sign of a node that runs twice only if they follow each
    /// other quickly.
    #[test]
    fn connections_that_are_displaced_now_and_then_do_not_add_up() {
        let mut peer = Peer::default();
        let mut at = |seconds: u64| peer.displaced(Nanos(seconds * 1_000_000_000));
        assert_eq!([100, 102, 104].map(&mut at), [1, 2, 3], "a twin");
        assert_eq!([1_000, 2_000, 3_000].map(&mut at), [1, 1, 1]);
    }

    /// A member that returns is dialed instead of the replica found at another address, even if it
    /// reports no address.
    #[test]
    fn a_member_that_is_back_is_dialed_in_place_of_who_was_found_elsewhere() {
        let replica = |incarnation| ReplicaId { node: NodeId(3), incarnation };
        for address in ["", "old:1"] {
            let stated = Some("old:1".to_owned());
            let elsewhere = Some("other:1".to_owned());
            let mut peer = Peer { stated, elsewhere, ..Peer::default() };
            let slot = peer.slot_mut(Lane::Raft);
            slot.dial = Dial::Open(5);
            slot.replica = Some(replica(8));
            assert_eq!(peer.came_back(replica(7), address), [5]);
            assert_eq!(peer.address(), "old:1");
            peer.slot_mut(Lane::Raft).replica = Some(replica(7));
            assert_eq!(peer.came_back(replica(7), address), [0; 0], "it is reached");
        }
    }

    /// A member that reports no address is dialed where it was found, as long as it is connected
    /// there.
    #[test]
    fn a_member_that_does_not_say_where_it_is_is_dialed_where_it_was_found() {
        let member = ReplicaId { node: NodeId(3), incarnation: 7 };
        let stated = Some("old:1".to_owned());
        let elsewhere = Some("new:1".to_owned());
        let mut peer = Peer { stated, elsewhere, ..Peer::default() };
        let slot = peer.slot_mut(Lane::Raft);
        slot.dial = Dial::Open(5);
        slot.replica = Some(member);
        assert_eq!(peer.came_back(member, ""), [0; 0]);
        assert_eq!(peer.address(), "new:1");
    }

    /// A replica that replaces a member is dialed at its own address, and the connection to the old
    /// replica ends.
    #[test]
    fn who_takes_a_members_place_is_dialed_at_his_own_address() {
        let replica = |incarnation| ReplicaId { node: NodeId(3), incarnation };
        let mut peer = Peer { reported: Some((replica(7), "old:1".to_owned())), ..Peer::default() };
        assert_eq!(peer.set_stated("old:1", 7), [0; 0]);
        let slot = peer.slot_mut(Lane::Raft);
        slot.dial = Dial::Open(5);
        slot.replica = Some(replica(7));
        assert_eq!(peer.set_stated("new:1", 8), [5]);
        assert_eq!(peer.address(), "new:1");
        // A wiped disk at the same address: the connection is to the one that was added.
        peer.slot_mut(Lane::Raft).replica = Some(replica(9));
        assert_eq!(peer.set_stated("new:1", 8), [0; 0], "it is no member yet");
        peer.stated = None;
        assert_eq!(peer.set_stated("new:1", 9), [0; 0]);
        // A connection in its handshake may lead to the old replica, so it ends too.
        peer.slot_mut(Lane::Raft).replica = None;
        assert_eq!(peer.set_stated("newer:1", 10), [5]);
        peer.stated = None;
        peer.reported = Some((replica(10), "newer:1".to_owned()));
        assert_eq!(peer.set_stated("newer:1", 10), [0; 0], "it is on its way there");
    }

    /// Seed 11451 of the operator: a new learner replays the removal of the leader's predecessor.
    #[test]
    fn leader_stays_reachable_while_older_members_are_replayed() {
        let leader = ReplicaId { node: NodeId(3), incarnation: 8 };
        let heard = || "new:1".to_owned();
        let (reported, last_heard) = (Some((leader, heard())), Some(heard()));
        let mut peer = Peer { reported, last_heard, inbound: 1, ..Peer::default() };

        peer.set_stated("old:1", 7);
        assert_eq!(peer.address(), "old:1");
        peer.stated = None;
        assert_eq!(peer.address(), "new:1");
    }

    #[test]
    fn waits_double_up_to_a_second_and_begin_again_after_a_success() {
        let mut longest = REDIAL;
        let waits: Vec<u64> =
            (0..8).map(|_| longest.next_jittered_ns(25_000_000) / 1_000_000).collect();
        assert_eq!(waits[0], 50);
        let mut backoff = REDIAL;
        let steps = [50, 100, 200, 400, 800, 1_000, 1_000, 1_000];
        for (n, step) in steps.into_iter().enumerate() {
            let wait = backoff.next_jittered_ns((n as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15))
                / 1_000_000;
            assert!((step / 2..=step).contains(&wait), "attempt {n}: {wait} ms, step {step} ms");
        }
        backoff.reset();
        assert_eq!(backoff, REDIAL);
    }

    #[test]
    fn nodes_that_failed_together_come_back_apart() {
        let waits: std::collections::BTreeSet<u64> =
            (0..100).map(|n| Slot::default().backoff.next_jittered_ns(n << 20)).collect();
        assert!(waits.len() > 20, "{waits:?}");
    }
}
