//! Connections with the other nodes: dialed ones, accepted ones, and the messages on them.
//!
//! ```text
//!  Action::Send ─▶ the link to that replica, on its lane ─▶ one vectored write a turn
//!                      └─ no link is up: dropped and counted (Raft tolerates loss)
//!  readable sockets, within a budget ─▶ frames ─▶ Event::{Peer, Begin, PeerUp, PeerUnreachable}
//! ```
//!
//! Every node dials every other member, and every node that has dialed it (so that a node that
//! waits to be added can answer). It *sends* on the connections that it dialed and *receives* on
//! those that it accepted. There are two lanes to each peer: `raft` always, `bulk` for pieces of
//! snapshots while there are any, so that a heartbeat never waits for them.
//!
//! | File | Content |
//! |---|---|
//! | `dialing` | Which nodes to dial, when, and at which address; the reply to HELLO |
//! | `deaths` | Detects that the process of a peer has died |
//! | `names` | Name resolution, members first |
//! | `accepting` | The listener, and the reply to HELLO |
//! | `limits` | The limits on connections and memory, for members and for other nodes |
//! | `clusters` | Keeps the nodes of different clusters apart |
//! | `side_frames` | Pulses, notices of removal, and reports for the page |
//! | `log_repeats` | The suppression of repeated log lines |
//!
//! # Invariants
//! - A message is sent only on a link whose handshake named the exact replica that it is addressed
//!   to (pitfall 31). The node must also know the link ([`Peers::activate`]), so that its first
//!   messages for a new link are sent first.
//! - The end of a link that was up is reported to the node once.
//! - Nodes of different clusters exchange no messages, even if the clusters have the same name
//!   (`clusters`). A node that joins a cluster announces this on each link before it sends anything
//!   else ([`Peers::belongs`]).
//! - Each message carries the last time at which its socket was empty, because it arrived after
//!   that time. Messages that waited while the process was paused are dropped
//!   ([`Peers::stood_still`]), so that they do not make an old state look fresh.
//! - Bounded: connections, bytes of unsent frames, bytes read in one turn; see
//!   [`beachdb_base::limits`]. Nothing here blocks: names are resolved in a lane of their own,
//!   sockets never wait.
//! - Tokens are never reused while the process lives (four billion connections), so a late event
//!   never reaches another connection.
//!
//! This module does not interpret Raft's messages, and does not decide the membership. The rules of
//! the handshake are the node's ([`handshake`]).

/// Logs a line, with the arguments of `format!`, unless the same line was logged recently. The log
/// limits the lines of each call in the source. This is therefore a macro, so that a frequent line
/// does not hide the others.
macro_rules! log_once {
    ($level:ident, $peers:expr, $now:expr, $($line:tt)+) => {
        if let Some(line) = $peers.log_repeats.filter($now, &format!($($line)+)) {
            log::$level!("{line}");
        }
    };
}

mod accepting;
mod callers;
mod clusters;
mod deaths;
mod dialing;
mod limits;
mod link;
mod log_repeats;
mod names;
mod side_frames;
mod status;
mod tcp_meter;

pub use dialing::LISTEN_NS;
pub use handshake::Me;

use crate::net::listeners::Listeners;
use crate::net::tls_config::PeerTls;
use crate::net::transport::Transport;
use crate::peers::link::{Broken, Class, PeerLink, Received, SendError};
use beachdb_base::{ClusterUid, LogIndex, Membership, Nanos, NodeId, ReplicaId};
use beachdb_env::net::{self, Network};
use beachdb_env::{Jobs, Random};
use beachdb_node::handshake::{self, Report};
use beachdb_node::{Event, MembersStamp, Node, NodeState, PeerFacts};
use beachdb_proto::peer::{Lane, PeerFrame, PeerHello, PeerPong, ReportFrame};
use beachdb_proto::{ErrorReply, Notice, Pulse, Survey, SurveyReply};
use beachdb_raft::Message;
use beachdb_raft::message::{Append, Body};
use dialing::{Dial, Introduction, Peer, Purpose};
use log_repeats::LogRepeats;
use names::Names;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

/// Most bytes read from peers in one iteration of the event loop before the clients' turn.
pub(crate) const PEER_TURN_BYTES: usize = 4 << 20;

/// The listener's token.
pub const LISTEN: usize = 3;
/// Tokens of connections: from here to 2^32, where the clients' begin.
const FIRST: usize = 1 << 16;
const END: usize = 1 << 32;

/// The incarnation of a node in the membership of the `local` node, or 0 if it is not a member.
pub fn known_incarnation(local: &Node, node: NodeId) -> u64 {
    local.raft().membership().member(node).map_or(0, |member| member.replica.incarnation)
}

fn has_members(local: &Node) -> bool {
    !local.raft().membership().is_empty()
}

/// The last address at which a member is known to have answered; empty for other nodes.
fn proven_address(local: &Node, node: NodeId) -> &str {
    local.raft().membership().member(node).map_or("", |member| &member.peer_address)
}

/// An event that the loop passes to the node.
pub enum Happened {
    /// A link is up. The loop must [`Peers::activate`] it before it informs the node.
    Up { token: usize, facts: PeerFacts },
    /// The process of this peer has died.
    Died(ReplicaId),
    /// The node must learn this from the HELLO of a node with this peer address and cluster.
    Called { report: Report, address: String, cluster: ClusterUid },
    /// A member has refused this node, which has claimed to be the only voter since this entry.
    Outdated(LogIndex),
    /// A pulse has arrived. It `is_returned` if this node has dialed the link.
    Pulse { from: ReplicaId, pulse: Pulse, is_returned: bool },
    /// A node of this cluster does not have this one as a member.
    Notice { from: ReplicaId, cluster: ClusterUid, notice: Notice },
    /// The loop must call [`Peers::answer_survey`].
    Survey { token: usize, survey: Survey },
    /// The reply to this node's own survey, with the number and the address that it has asked.
    Surveyed { token: u64, asked: (NodeId, String), reply: Box<SurveyReply> },
    /// A rival at this address has refused this node's invitation.
    ListedRival(String),
    /// All other events, as the node receives them.
    Event(Event),
}

struct Socket {
    stream: Transport,
    link: PeerLink,
    kind: Kind,
    queued: bool,
    dirty: bool,
    /// The last time at which a read emptied the socket. All later input arrived after this time.
    drained_at: Nanos,
}

enum Kind {
    /// This node dialed. `connected` is true after the TCP handshake. `sent_uid` is the cluster uid
    /// that this node last sent on the link.
    Dialed { purpose: Purpose, connected: bool, sent_uid: ClusterUid },
    /// The peer dialed from this address. `from` is its accepted HELLO, with the cluster uid that
    /// it sent last.
    Accepted { address: SocketAddr, from: Option<PeerHello> },
}

impl Socket {
    /// The node at the other end, or 0 if it is unknown.
    const fn node(&self) -> NodeId {
        match &self.kind {
            Kind::Dialed { purpose: Purpose::Lane(node, _), .. } => *node,
            Kind::Accepted { from: Some(hello), .. } => hello.replica.node,
            _ => NodeId::ZERO,
        }
    }

    /// The node that dialed it, if it is an accepted connection and HELLO has arrived.
    const fn dialer(&self) -> Option<&PeerHello> {
        match &self.kind {
            Kind::Accepted { from, .. } => from.as_ref(),
            Kind::Dialed { .. } => None,
        }
    }

    /// The name of that node in log lines.
    fn dialer_name(&self) -> String {
        self.dialer().map_or_else(|| "unknown".to_owned(), |it| it.replica.to_string())
    }
}

/// Counts since the start of the process.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    sent: u64,
    received: u64,
    bytes_out: u64,
    bytes_in: u64,
    dropped_no_link: u64,
    dropped_full: u64,
    dials: u64,
    dials_failed: u64,
    accepted: u64,
    refused: u64,
}

/// All links of a node, with the listener of the peer port and the state of dialing.
pub struct Peers {
    me: Me,
    /// This node's number is the hash of its address.
    pub has_derived_number: bool,
    /// The certificates for new connections. `None` if nodes do not use TLS.
    pub tls: Option<PeerTls>,
    /// Whether this node has promised nothing yet, as of this turn.
    blank: bool,
    /// [`Node::list_check`], as of this turn.
    list: u32,
    network: Rc<dyn Network>,
    jobs: Arc<dyn Jobs>,
    random: Box<dyn Random>,
    listener: Listeners,
    sockets: BTreeMap<usize, Socket>,
    next_token: usize,
    peers: BTreeMap<NodeId, Peer>,
    /// `--initial-cluster`, as this process was started.
    list_of_start: BTreeMap<NodeId, String>,
    refusals: callers::Refusals,
    /// Whether the node has not found its cluster since it started, as of this turn.
    is_searching: bool,
    /// The stamp of the members that `peers` has followed last.
    followed: Option<MembersStamp>,
    /// When a link or a dial needs a tick, as of the end of the last turn.
    tick_due: Nanos,
    introductions: BTreeMap<u64, Introduction>,
    introduced: u64,
    names: Names,
    ready: VecDeque<usize>,
    dirty: Vec<usize>,
    received: Vec<Received>,
    happened: Vec<Happened>,
    /// By sender, and by whether the frame is a request.
    reports: BTreeMap<(NodeId, bool), ReportFrame>,
    log_repeats: LogRepeats,
    counts: Counts,
}

impl Peers {
    /// Starts without links. `listener` must be registered under [`LISTEN`].
    pub fn new(
        me: Me,
        listener: Listeners,
        network: Rc<dyn Network>,
        jobs: Arc<dyn Jobs>,
        random: Box<dyn Random>,
    ) -> Self {
        Self {
            me,
            has_derived_number: false,
            tls: None,
            blank: false,
            list: 0,
            network,
            jobs,
            random,
            listener,
            sockets: BTreeMap::new(),
            next_token: FIRST,
            peers: BTreeMap::new(),
            list_of_start: BTreeMap::new(),
            refusals: callers::Refusals::default(),
            is_searching: false,
            followed: None,
            tick_due: Nanos::ZERO,
            introductions: BTreeMap::new(),
            introduced: 0,
            names: Names::default(),
            ready: VecDeque::new(),
            dirty: Vec::new(),
            received: Vec::new(),
            happened: Vec::new(),
            reports: BTreeMap::new(),
            log_repeats: LogRepeats::default(),
            counts: Counts::default(),
        }
    }

    /// Closes all links, and returns the listener.
    pub fn into_listener(self) -> Listeners {
        self.listener
    }

    /// Sets further addresses at which members are dialed if they do not answer at their address in
    /// the membership.
    pub fn set_list(&mut self, list: BTreeMap<NodeId, String>) {
        self.list_of_start =
            if beachdb_base::planted!(ForgetsListedAddresses) { BTreeMap::new() } else { list };
    }

    /// What this node's settings say about its cluster.
    pub const fn expectations(&self) -> &handshake::Expectations {
        &self.me.expectations
    }

    /// Whether a token is one of ours.
    pub const fn owns(token: usize) -> bool {
        token == LISTEN || (token >= FIRST && token < END)
    }

    /// Something happened at one of our tokens.
    pub fn on_event(&mut self, now: Nanos, event: net::Event) {
        let token = event.token;
        if token == LISTEN {
            return self.listener.on_event();
        }
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        if matches!(socket.kind, Kind::Dialed { connected: false, .. }) {
            return self.check_connected(now, token);
        }
        let is_readable = socket.stream.on_event(event);
        if event.is_writable && (socket.link.unsent() > 0 || socket.stream.is_unsent()) {
            self.mark_dirty(token);
        }
        if is_readable {
            self.mark_readable(token);
        }
    }

    /// Accepts, dials, and reads within a budget, before the clients are served. The resulting
    /// events are appended to `happened`.
    pub fn turn(
        &mut self,
        now: Nanos,
        local: &Node,
        scratch: &mut [u8],
        happened: &mut Vec<Happened>,
    ) {
        self.blank = local.is_blank();
        self.list = local.list_check();
        self.is_searching = local.state() == NodeState::Replaying;
        self.follow(now, local);
        self.accept(now);
        self.tick(now, local);
        self.read_all(now, local, scratch);
        happened.append(&mut self.happened);
    }

    /// The process or the machine was paused. Messages that the peers sent meanwhile wait in the
    /// sockets on both sides, and look as if they arrived now. So the peers must dial again:
    /// messages on the new connections are new.
    pub fn stood_still(&mut self, now: Nanos) {
        let is_raft = |socket: &Socket| socket.dialer().is_some_and(|it| it.lane == Lane::Raft);
        let tokens = self.tokens_of(is_raft);
        if !tokens.is_empty() {
            log_once!(
                info,
                self,
                now,
                "peers: this process was paused, dropping messages that arrived meanwhile"
            );
        }
        for token in tokens {
            self.close(now, token, "this process was paused");
        }
    }

    /// When [`Peers::turn`] must be called next. The time may be in the past.
    pub fn plan_wakeup(&mut self) -> Option<Nanos> {
        self.tick_due = self.next_dial().unwrap_or(Nanos::MAX);
        for socket in self.sockets.values() {
            self.tick_due = self.tick_due.min(socket.link.next_deadline());
        }

        if !self.ready.is_empty() || !self.happened.is_empty() {
            return Some(Nanos::ZERO);
        }
        let due = self.tick_due.min(self.listener.next_wakeup().unwrap_or(Nanos::MAX));
        Some(due).filter(|at| *at != Nanos::MAX)
    }

    fn tick(&mut self, now: Nanos, local: &Node) {
        if std::mem::take(&mut self.tick_due) > now {
            return;
        }

        for token in self.tokens_of(|socket| socket.link.next_deadline() <= now) {
            let Some(socket) = self.sockets.get_mut(&token) else { continue };
            match socket.link.tick(now) {
                Ok(()) => self.mark_dirty(token),
                Err(_) if matches!(socket.kind, Kind::Dialed { connected: false, .. }) => {
                    self.close(now, token, "connect: the host does not answer");
                }
                Err(why) => self.close(now, token, &why.to_string()),
            }
        }
        self.dial_all(now, local);
    }

    fn tokens_of(&self, is_meant: impl Fn(&Socket) -> bool) -> Vec<usize> {
        self.sockets
            .iter()
            .filter(|(_, socket)| is_meant(socket))
            .map(|(token, _)| *token)
            .collect()
    }

    /// Reads the connections in rotation, until they are empty or the budget is used up.
    fn read_all(&mut self, now: Nanos, local: &Node, scratch: &mut [u8]) {
        let mut left = PEER_TURN_BYTES;
        while left > 0
            && let Some(token) = self.ready.pop_front()
        {
            left = left.saturating_sub(self.read(now, token, local, scratch));
        }
    }

    /// Reads one connection once, and returns the cost in bytes.
    fn read(&mut self, now: Nanos, token: usize, local: &Node, scratch: &mut [u8]) -> usize {
        let cluster_uid = self.me.cluster_uid;
        let Some(socket) = self.sockets.get_mut(&token) else { return 0 };
        socket.queued = false;
        if let Kind::Accepted { from: Some(from), .. } = &socket.kind {
            let known = known_incarnation(local, from.replica.node);
            socket.link.pong = PeerPong { blank: self.blank, known, cluster_uid };

            let needs_notice = known != from.replica.incarnation && !from.blank;
            let notice =
                if needs_notice { local.notice_of_replacement(from.replica) } else { None };
            socket.link.notice = notice;
        }
        let was_handshaking = socket.stream.is_handshaking();
        let read = socket.stream.read_once(scratch);
        if was_handshaking && !socket.stream.is_handshaking() {
            socket.link.begin_next_step(now);
        }
        let cost = socket.stream.cost();
        let mut received = std::mem::take(&mut self.received);
        let (total, broken) = match &read {
            Ok(Some(n)) if *n > 0 && socket.stream.is_plain_on_tls() => {
                (*n, Some(socket.link.ask_for_tls(now, scratch[0])))
            }
            Ok(Some(n)) if *n > 0 => {
                (*n, socket.link.receive(now, &scratch[..*n], &mut received).err())
            }
            _ => (0, None),
        };
        if socket.stream.readable {
            socket.queued = true;
            self.ready.push_back(token);
        }
        self.counts.bytes_in += total as u64;
        if let Some(peer) = self.peers.get_mut(&socket.node()) {
            peer.bytes.received += total as u64;
        }
        for received in received.drain(..) {
            self.on_received(now, token, received, local);
        }
        self.received = received;
        if let Some(socket) = self.sockets.get_mut(&token).filter(|socket| !socket.stream.readable)
        {
            socket.drained_at = now;
        }
        if let Some(why) = broken {
            self.broken(now, token, &why);
        }
        self.check_input(now, token, local);
        match read {
            // The peer has closed its sending side, and may still read the reply.
            Ok(Some(0)) if self.is_closing(token) => self.mark_dirty(token),
            Ok(Some(0)) => self.close(now, token, "the other side closed the connection"),
            Err(e) => {
                if e.kind() == io::ErrorKind::InvalidData {
                    self.log_failed_tls(now, token, &e);
                }
                self.close(now, token, &e.to_string());
            }
            Ok(_) => self.mark_dirty(token),
        }
        total.max(cost)
    }

    fn on_received(&mut self, now: Nanos, token: usize, received: Received, local: &Node) {
        let Some(socket) = self.sockets.get(&token) else { return };
        match (received, &socket.kind) {
            (Received::Frame(frame), _) => self.on_frame(now, token, frame, local),
            (Received::Part, Kind::Accepted { from: Some(from), .. })
                if from.lane == Lane::Raft =>
            {
                self.happened.push(Happened::Event(Event::PartArrived(from.replica)));
            }
            // A member that has lost its data has another incarnation, and knows no members.
            (Received::Report(frame), Kind::Accepted { from: Some(from), .. })
                if known_incarnation(local, from.replica.node) != 0 || !has_members(local) =>
            {
                self.reports.insert((from.replica.node, frame.is_request()), frame);
            }
            (Received::Survey(survey), _) => {
                if !self.refuse_application(now, token, None, local) {
                    self.happened.push(Happened::Survey { token, survey });
                }
            }
            (
                Received::SurveyReply(reply),
                Kind::Dialed { purpose: Purpose::Introduction(id), .. },
            ) => {
                self.end_survey(now, *id, reply);
            }
            (Received::Notice(notice), _) => self.take_notice(token, notice),
            (Received::Pulse(pulse), _) => self.take_pulse(token, pulse),
            (Received::Part | Received::Report(_) | Received::SurveyReply(_), _) => {}
        }
    }

    fn on_frame(&mut self, now: Nanos, token: usize, frame: PeerFrame, local: &Node) {
        if let PeerFrame::Hello(hello) = &frame
            && self.refuse_application(now, token, Some(hello), local)
        {
            return;
        }
        let Some(socket) = self.sockets.get(&token) else { return };
        match (frame, &socket.kind) {
            (PeerFrame::Hello(hello), _) if socket.link.awaits_answer() => {
                self.judge(now, token, hello, local);
            }
            (PeerFrame::Welcome(welcome), Kind::Dialed { purpose, .. }) => {
                self.welcomed(now, token, *purpose, welcome);
            }
            (PeerFrame::Pong(pong), Kind::Dialed { purpose, .. }) => {
                // On the other lane, a ping waits behind the pieces of a snapshot.
                if let Purpose::Lane(node, Lane::Raft) = purpose
                    && let Some((peer, ns)) =
                        self.peers.get_mut(node).zip(socket.link.round_trip_ns())
                {
                    peer.round_trips.record(ns);
                }
                self.refreshed(now, token, pong);
            }
            (PeerFrame::Cluster(cluster), Kind::Accepted { .. }) => {
                self.sender_belongs(now, token, cluster);
            }
            (PeerFrame::Begin(cluster, members), Kind::Accepted { from: Some(from), .. }) => {
                let from = from.replica;
                if self.sender_belongs(now, token, cluster) {
                    self.happened.push(Happened::Event(Event::Begin { from, cluster, members }));
                }
            }
            (PeerFrame::Raft(term, body), Kind::Accepted { from: Some(from), .. }) => {
                self.counts.received += 1;
                let message = Message { from: from.replica, to: self.me.replica, term, body };
                let cluster = from.cluster_uid;
                let after = socket.drained_at;
                self.happened.push(Happened::Event(Event::Peer { message, cluster, after }));
            }
            // The link takes each of these only after the handshake that decides it.
            _ => log::debug!("peers: dropped an unexpected message connection={token}"),
        }
    }

    /// The dialing side has failed to prove that it is a node.
    fn log_failed_tls(&mut self, now: Nanos, token: usize, why: &io::Error) {
        if let Some(Kind::Accepted { address, .. }) = self.sockets.get(&token).map(|s| &s.kind) {
            self.counts.refused += 1;
            let from = address.ip();
            let reason = why.to_string();
            log_once!(warn, self, now, "peers: TLS handshake failed from={from} reason={reason:?}");
        }
    }

    /// Ends a link that has received an invalid frame or a refusal.
    fn broken(&mut self, now: Nanos, token: usize, why: &Broken) {
        let Some(socket) = self.sockets.get(&token) else { return };
        match &socket.kind {
            Kind::Dialed { purpose, .. } => {
                if let Broken::Refused(error) = why {
                    self.refused(now, token, *purpose, error);
                }
                self.close(now, token, &why.to_string());
            }
            Kind::Accepted { address, .. } => {
                let (node, from, reason) = (socket.dialer_name(), address.ip(), why.to_string());
                log_once!(
                    warn,
                    self,
                    now,
                    "peers: disconnected node={node} from={from} reason={reason:?}"
                );
                self.counts.refused += 1;
                self.forget_sender(token);
                self.mark_dirty(token);
            }
        }
    }

    /// Sends an error on an accepted connection, and takes no further message from it.
    fn refuse(&mut self, now: Nanos, token: usize, error: ErrorReply) {
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        socket.link.refuse(now, error);
        self.counts.refused += 1;
        self.forget_sender(token);
        self.mark_dirty(token);
    }

    /// Queues a connection whose socket may have bytes.
    fn mark_readable(&mut self, token: usize) {
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        socket.stream.readable = true;
        if !std::mem::replace(&mut socket.queued, true) {
            self.ready.push_back(token);
        }
    }

    fn is_closing(&self, token: usize) -> bool {
        self.sockets.get(&token).is_some_and(|socket| socket.link.is_closing())
    }

    fn mark_dirty(&mut self, token: usize) {
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        let open = !matches!(socket.kind, Kind::Dialed { connected: false, .. });
        let unsent = socket.link.unsent() > 0 || socket.stream.is_unsent();
        if open && !socket.dirty && (unsent || socket.link.is_over()) {
            socket.dirty = true;
            self.dirty.push(token);
        }
    }

    /// Registers a connection.
    fn insert(
        &mut self,
        now: Nanos,
        mut stream: Transport,
        link: PeerLink,
        kind: Kind,
    ) -> io::Result<usize> {
        let after = |token| if token + 1 < END { token + 1 } else { FIRST };
        while self.sockets.contains_key(&self.next_token) {
            self.next_token = after(self.next_token);
        }
        let token = self.next_token;
        self.next_token = after(token);
        stream.register(token)?;
        let is_accepted = matches!(kind, Kind::Accepted { .. });
        let socket = Socket { stream, link, kind, queued: false, dirty: false, drained_at: now };
        self.sockets.insert(token, socket);
        if is_accepted {
            self.mark_readable(token);
        }
        Ok(token)
    }

    /// Ends a connection.
    fn close(&mut self, now: Nanos, token: usize, why: &str) {
        self.forget_sender(token);
        let Some(mut socket) = self.sockets.remove(&token) else { return };
        if let Err(e) = socket.stream.shutdown() {
            log_failed(token, &e);
        }
        match socket.kind {
            Kind::Dialed { purpose, .. } => {
                let lived = if socket.link.is_up() { now.since(socket.link.since()) } else { 0 };
                if self.is_current(purpose, token) {
                    self.dial_ended(now, purpose, why, lived);
                }
            }
            Kind::Accepted { address, .. } => {
                log::debug!("peers: a connection to this node ended from={address} reason={why:?}");
            }
        }
        self.listener.end_pause();
    }

    /// Allows messages on a link, just before the node learns of it. Returns false if the link has
    /// ended in the meantime.
    pub fn activate(&mut self, now: Nanos, token: usize, replica: ReplicaId) -> bool {
        let Some(slot) = self.slot_of(token) else { return false };
        slot.replica = Some(replica);
        let held = std::mem::take(&mut slot.held);
        if !self.send_cluster(now, token) {
            return false;
        }
        for message in held {
            self.send(now, &message);
        }
        true
    }

    /// Queues a message if a link to its exact replica is up.
    pub fn send(&mut self, now: Nanos, message: &Message) {
        let lane = lane_of(message);
        let Some(peer) = self.peers.get_mut(&message.to.node) else {
            self.counts.dropped_no_link += 1;
            return;
        };
        let slot = peer.slot_mut(lane);
        slot.used_at = now;
        if let Dial::Open(token) = slot.dial
            && slot.replica == Some(message.to)
        {
            let (mut class, weight) = class_of(message);
            if let Body::Append(append) = &message.body {
                match append.entries.last() {
                    Some(entry) => slot.last_entry = entry.index,
                    // If this query overtook its entries, the leader would send them again.
                    None if append.prev.0 == slot.last_entry => class = Class::Normal,
                    None => {}
                }
            }
            let frame = PeerFrame::Raft(message.term, message.body.clone());
            self.send_frame(now, token, class, weight, &frame);
        } else if lane == Lane::Raft || slot.replica.is_some() || !slot.hold(message) {
            slot.dropped_no_link += 1;
            self.counts.dropped_no_link += 1;
        }
    }

    /// Sends the initial members to a blank replica.
    pub fn begin(&mut self, now: Nanos, to: ReplicaId, cluster: ClusterUid, members: Membership) {
        let Some(token) = self.link_to(to) else {
            return log::debug!(
                "peers: cannot send the initial members yet, there is no connection to={to}"
            );
        };
        let weight = beachdb_base::limits::MAX_MEMBERSHIP_BYTES;
        self.send_frame(now, token, Class::Urgent, weight, &PeerFrame::Begin(cluster, members));
    }

    /// The token of the lane `raft` to this exact replica, if that link is up.
    fn link_to(&self, to: ReplicaId) -> Option<usize> {
        let slot = self.peers.get(&to.node)?.slot(Lane::Raft);
        slot.dial.token().filter(|_| slot.replica == Some(to))
    }

    /// Lets `queue` add frames to a link, which the next flush sends.
    fn queue_on(&mut self, token: usize, queue: impl FnOnce(&mut PeerLink)) {
        if let Some(socket) = self.sockets.get_mut(&token) {
            queue(&mut socket.link);
            self.mark_dirty(token);
        }
    }

    fn send_frame(
        &mut self,
        now: Nanos,
        token: usize,
        class: Class,
        weight: usize,
        frame: &PeerFrame,
    ) {
        let Some(socket) = self.sockets.get_mut(&token) else { return };
        let sent = socket.link.send(now, class, weight, frame);
        self.mark_dirty(token);
        let Some(slot) = self.slot_of(token) else { return };
        match sent {
            Ok(()) => {
                slot.sent += 1;
                self.counts.sent += 1;
            }
            Err(why) => {
                slot.dropped += 1;
                self.counts.dropped_full += 1;
                if why == SendError::TooLarge {
                    let opcode = frame.opcode();
                    log_once!(
                        warn,
                        self,
                        now,
                        "peers: dropped a message that exceeds the size of a frame opcode={opcode:#04x}"
                    );
                }
            }
        }
    }

    /// Sends the unsent frames, with one write for each connection.
    pub fn flush(&mut self, now: Nanos) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for token in dirty.drain(..) {
            let Some(socket) = self.sockets.get_mut(&token) else { continue };
            socket.dirty = false;
            let wrote = socket.link.write_to(now, &mut socket.stream);
            match wrote.and_then(|n| socket.stream.push().map(|()| n)) {
                // When it would block, the next writable edge makes it dirty again.
                Ok(n) => {
                    self.counts.bytes_out += n as u64;
                    if let Some(peer) = self.peers.get_mut(&socket.node()) {
                        peer.bytes.sent += n as u64;
                    }
                    if socket.link.is_over()
                        && !socket.stream.is_unsent()
                        && let Err(e) = socket.stream.shutdown()
                    {
                        log_failed(token, &e);
                    }
                }
                Err(e) => self.close(now, token, &e.to_string()),
            }
        }
        if self.dirty.is_empty() {
            self.dirty = dirty;
        }
    }
}

/// Logs the error of a connection that is ending.
fn log_failed(token: usize, error: &io::Error) {
    log::debug!("peers: a connection failed connection={token} error={:?}", error.to_string());
}

const fn lane_of(message: &Message) -> Lane {
    match message.body {
        Body::Snapshot(_) => Lane::Bulk,
        _ => Lane::Raft,
    }
}

/// The priority of a message, and its approximate size.
fn class_of(message: &Message) -> (Class, usize) {
    match &message.body {
        Body::Append(Append { entries, .. }) if !entries.is_empty() => {
            let bytes: usize = entries.iter().map(|entry| entry.payload.len() + 32).sum();
            (Class::Normal, 128 + bytes)
        }
        Body::Snapshot(chunk) => {
            let meta = chunk.meta.as_ref().map_or(0, |meta| meta.body.len());
            (Class::Normal, 1_024 + meta + chunk.data.len())
        }
        // A proposal without batches has the same class, because a query about a proposal must not
        // overtake it. One without a number may have lease renewals, which must not wait.
        Body::Propose(proposal) => {
            let bytes: usize = proposal.batches.iter().map(|batch| batch.len() + 16).sum();
            (if proposal.number == 0 { Class::Urgent } else { Class::Normal }, 128 + bytes)
        }
        Body::ProposeReply(reply) => {
            let bytes: usize = reply.refusals.iter().map(|r| r.message.len() + 24).sum();
            (Class::Urgent, 128 + bytes)
        }
        // Without the last entries, the successor would lose its election.
        Body::TransferNow => (Class::Normal, 128),
        _ => (Class::Urgent, 128),
    }
}
