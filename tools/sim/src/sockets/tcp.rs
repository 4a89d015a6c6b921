//! [`Tcp`]: the sockets of all hosts, and the timers that move their segments.

use super::socket::{FIRST_RETRY_NS, Segment, Socket, State};
use super::{host_at, ip_of};
use crate::net::Net;
use crate::shape::between;
use beachdb_base::{Nanos, RegionId};
use beachdb_env::net::{Event, TcpCounters};
use beachdb_env::sim::SimRandom;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

/// The longest time until a lost segment is sent again.
const LONGEST_RETRY_NS: u64 = 8 * FIRST_RETRY_NS;
/// The time until an unanswered handshake is repeated.
const CONNECT_RETRY_NS: u64 = 1_000_000_000;

/// On a slow link, the bytes of a write arrive in segments of this size.
const SLOW_SEGMENT_BYTES: usize = 4 << 10;
/// The longest delay of the last bytes of a connection that has broken at one end.
const STRANDED_NS: u64 = 1_000_000_000;

/// What receives events: a host, and the region of one of its loops.
pub type Poller = (usize, RegionId);

/// All programs of a run share it.
pub type SharedTcp = Rc<RefCell<Tcp>>;

/// The properties of the hosts, which a seed draws.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The size of each buffer of a socket.
    pub buffer_bytes: usize,
    /// The length of a listen queue.
    pub backlog: usize,
    /// One write in this many is short, and one in this many arrives in two parts.
    pub short_one_in: u64,
    /// The delay between a client and a machine.
    pub client_delay: (u64, u64),
}

/// A step of a connection between two machines, as a judge sees it. `id` names the connection.
#[derive(Debug)]
pub enum Tap {
    /// A program begins to connect.
    Dialed { id: u64, to: SocketAddr },
    /// The accepting program sends its first bytes, after it has read `request`.
    Answered { id: u64, request: Vec<u8> },
    /// The dialing program closes the connection, after it has read `answer`.
    Closed { id: u64, answer: Vec<u8> },
}

#[derive(Debug)]
enum Timer {
    /// The socket sends the first part of its handshake.
    Connect,
    /// That part arrives, and the answer will take this long.
    Arrive(u64),
    Establish,
    Transmit,
    Fail(ErrorKind),
}

#[derive(Debug)]
struct Listening {
    region: RegionId,
    token: usize,
    queue: VecDeque<u64>,
}

/// The network of a run.
#[derive(Debug)]
pub struct Tcp {
    /// The paths between the machines.
    pub paths: Net,
    machines: usize,
    settings: Settings,
    random: SimRandom,
    now: Nanos,
    last_id: u64,
    sockets: BTreeMap<u64, Socket>,
    listeners: BTreeMap<SocketAddr, Listening>,
    timers: BTreeMap<(Nanos, u64), (u64, Timer)>,
    /// The undelivered events of each poller.
    events: BTreeMap<Poller, Vec<Event>>,
    /// The pollers that have got an event since [`Tcp::take_woken`].
    woken: BTreeSet<Poller>,
    unpowered: BTreeSet<usize>,
    /// Until when a firewall rejects the connections from one host to another.
    firewalls: BTreeMap<(usize, usize), Nanos>,
    taps: Vec<Tap>,
}

impl Tcp {
    /// The host with the number `machines` has the clients.
    pub fn new(machines: usize, paths: Net, settings: Settings, random: SimRandom) -> SharedTcp {
        Rc::new(RefCell::new(Self {
            paths,
            machines,
            settings,
            random,
            now: Nanos::ZERO,
            last_id: 0,
            sockets: BTreeMap::new(),
            listeners: BTreeMap::new(),
            timers: BTreeMap::new(),
            events: BTreeMap::new(),
            woken: BTreeSet::new(),
            unpowered: BTreeSet::new(),
            firewalls: BTreeMap::new(),
            taps: Vec::new(),
        }))
    }

    /// When [`Tcp::advance_to`] next has work.
    pub fn next_at(&self) -> Nanos {
        self.timers.first_key_value().map_or(Nanos::MAX, |((at, _), _)| *at)
    }

    /// Runs the timers up to this time.
    pub fn advance_to(&mut self, now: Nanos) {
        while let Some(entry) = self.timers.first_entry().filter(|entry| entry.key().0 <= now) {
            self.now = entry.key().0;
            let (id, timer) = entry.remove();
            if self.sockets.contains_key(&id) {
                self.run_timer(id, timer);
            }
        }
        self.now = now;
    }

    /// Takes a poller that has new events.
    pub fn take_woken(&mut self) -> Option<Poller> {
        self.woken.pop_first()
    }

    /// Takes the steps of connections since the last call.
    pub fn take_taps(&mut self) -> Vec<Tap> {
        std::mem::take(&mut self.taps)
    }

    pub fn take_events(&mut self, poller: Poller) -> Vec<Event> {
        std::mem::take(self.events.entry(poller).or_default())
    }

    /// The event joins an undelivered event with the same token.
    pub fn post(&mut self, poller: Poller, event: Event) {
        self.woken.insert(poller);
        let events = self.events.entry(poller).or_default();
        match events.iter_mut().find(|earlier| earlier.token == event.token) {
            Some(earlier) => *earlier = event,
            None => events.push(event),
        }
    }

    /// The host vanishes with its sockets, and its peers get no reset.
    pub fn power_off(&mut self, host: usize) {
        self.unpowered.insert(host);
        self.sockets.retain(|_, socket| socket.host != host);
        self.listeners.retain(|address, _| address.ip() != ip_of(host));
    }

    /// A new program starts on the host.
    pub fn power_on(&mut self, host: usize) {
        self.unpowered.remove(&host);
    }

    /// Breaks all connections of a host. Only the dialing end of each notices it at once.
    pub fn reset_connections(&mut self, host: usize) {
        let is_hit = |it: &Socket| it.host == host || it.peer_address.ip() == ip_of(host);
        let hit =
            self.sockets.iter().filter(|(_, it)| is_hit(it) && it.is_dialed && it.peer.is_some());
        for id in hit.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.strand(id);
        }
    }

    /// Resets the connections that `from` has dialed to `to`, and refuses new ones. Unless `to`
    /// `is_heard`, `from` also loses its ends of the other connections between them.
    pub fn reject(&mut self, from: usize, to: usize, is_heard: bool, until: Nanos) {
        self.firewalls.insert((from, to), until);
        let is_hit = |it: &Socket| it.host == from && it.peer_address.ip() == ip_of(to);
        let hit = self.sockets.iter().filter(|(_, it)| (it.is_dialed || !is_heard) && is_hit(it));
        for id in hit.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.strand(id);
        }
    }

    /// Ends all faults.
    pub fn heal(&mut self) {
        self.paths.heal();
        self.firewalls.clear();
    }
}

// The calls of programs. A socket that is missing has vanished with its host.
impl Tcp {
    pub(super) fn listen(
        &mut self,
        at: SocketAddr,
        region: RegionId,
        token: usize,
    ) -> io::Result<()> {
        if self.listeners.contains_key(&at) {
            return Err(ErrorKind::AddrInUse.into());
        }
        self.listeners.insert(at, Listening { region, token, queue: VecDeque::new() });
        Ok(())
    }

    /// Resets the connections that still wait in the queue.
    pub(super) fn stop_listening(&mut self, at: SocketAddr) {
        let Some(listening) = self.listeners.remove(&at) else { return };
        listening.queue.into_iter().for_each(|id| self.abort(id));
    }

    pub(super) fn accept(&mut self, at: SocketAddr) -> io::Result<(u64, SocketAddr)> {
        let id = self.listeners.get_mut(&at).and_then(|listening| listening.queue.pop_front());
        let id = id.ok_or(ErrorKind::WouldBlock)?;
        Ok((id, self.socket(id)?.peer_address))
    }

    /// Both ends get buffers of `buffer_bytes`, or of the usual size.
    pub(super) fn connect(
        &mut self,
        (host, region): Poller,
        to: SocketAddr,
        buffer_bytes: Option<usize>,
    ) -> u64 {
        let socket =
            Socket::new((host, region), to, buffer_bytes.unwrap_or(self.settings.buffer_bytes));
        let id = self.insert(Socket { state: State::Connecting, is_dialed: true, ..socket });
        self.set_timer(self.now, id, Timer::Connect);
        if host < self.machines {
            self.taps.push(Tap::Dialed { id, to });
        }
        id
    }

    pub(super) fn register(&mut self, id: u64, token: usize) -> io::Result<()> {
        let socket = self.socket(id)?;
        socket.token = Some(token);
        if socket.state != State::Connecting {
            self.notify(id);
        }
        Ok(())
    }

    pub(super) fn peek(&mut self, id: u64, to: &mut [u8]) -> io::Result<usize> {
        self.socket(id)?.peek(to)
    }

    pub(super) fn receive(&mut self, id: u64, to: &mut [u8]) -> io::Result<usize> {
        let socket = self.socket(id)?;
        let len = socket.receive(to)?;

        // The sender learns that there is room again.
        if let Some(peer) = socket.peer
            && let Some(sender) = self.sockets.get_mut(&peer)
            && std::mem::take(&mut sender.is_stalled)
        {
            self.plan_transmit(peer, self.now.plus(self.settings.client_delay.0));
        }
        Ok(len)
    }

    pub(super) fn send(&mut self, id: u64, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
        let socket = self.socket(id)?;
        let (wanted, room) = (parts.iter().map(|part| part.len()).sum::<usize>(), socket.room());
        match socket.state {
            State::Failed(_) => return Err(ErrorKind::BrokenPipe.into()),
            _ if socket.is_shut => return Err(ErrorKind::BrokenPipe.into()),
            _ if wanted == 0 => return Ok(0),
            State::Open if room > 0 => {}
            State::Open | State::Connecting => {
                socket.wants_room = true;
                return Err(ErrorKind::WouldBlock.into());
            }
        }
        self.tap_answer(id);

        // A kernel may take fewer bytes than fit. It then reports room again later.
        let len = self.perhaps_shorten(wanted.min(room));
        self.socket(id)?.wants_room |= len < wanted;
        let mut bytes = Vec::with_capacity(len);
        for part in parts {
            bytes.extend_from_slice(&part[..part.len().min(len - bytes.len())]);
        }

        // Two segments give the other end a short read.
        let rest = bytes.split_off(self.perhaps_shorten(len));
        self.push_segment(id, bytes);
        if !rest.is_empty() {
            self.push_segment(id, rest);
        }
        Ok(len)
    }

    pub(super) fn shutdown(&mut self, id: u64) -> io::Result<()> {
        let socket = self.socket(id)?;
        if socket.state != State::Open {
            return Err(ErrorKind::NotConnected.into());
        }
        if !std::mem::replace(&mut socket.is_shut, true) {
            self.push_segment(id, Vec::new());
        }
        Ok(())
    }

    pub(super) fn peer(&mut self, id: u64) -> io::Result<Option<SocketAddr>> {
        let socket = self.socket(id)?;
        match socket.state {
            State::Connecting => Ok(None),
            State::Open => Ok(Some(socket.peer_address)),
            State::Failed(kind) => Err(kind.into()),
        }
    }

    pub(super) fn counters(&mut self, id: u64) -> Option<TcpCounters> {
        Some(self.sockets.get(&id)?.counters)
    }

    /// Unread bytes cause a reset, which destroys the unsent ones. Otherwise those are still sent.
    pub(super) fn close(&mut self, id: u64) {
        let Some(socket) = self.sockets.get_mut(&id) else { return };
        if let Some(token) = socket.token.take() {
            self.events
                .entry((socket.host, socket.region))
                .or_default()
                .retain(|event| event.token != token);
        }
        if socket.is_dialed && socket.host < self.machines {
            self.taps.push(Tap::Closed { id, answer: std::mem::take(&mut socket.first_bytes) });
        }

        socket.is_orphan = true;
        if socket.state != State::Open || !socket.received.is_empty() {
            self.abort(id);
        } else if !std::mem::replace(&mut socket.is_shut, true) {
            self.push_segment(id, Vec::new());
        } else if socket.segments.is_empty() {
            self.sockets.remove(&id);
        }
    }

    fn socket(&mut self, id: u64) -> io::Result<&mut Socket> {
        self.sockets.get_mut(&id).ok_or_else(|| ErrorKind::ConnectionReset.into())
    }

    fn perhaps_shorten(&mut self, len: usize) -> usize {
        if !self.random.chance(1, self.settings.short_one_in) {
            return len;
        }
        1 + self.random.below(len as u64) as usize
    }

    fn tap_answer(&mut self, id: u64) {
        let socket = &self.sockets[&id];
        let is_from_machine = host_at(socket.peer_address.ip()) < Some(self.machines);
        if let Some(dialer) = socket.peer
            && !socket.is_dialed
            && is_from_machine
            && socket.counters.segments_sent == 0
        {
            self.taps.push(Tap::Answered { id: dialer, request: socket.first_bytes.clone() });
        }
    }
}

// The work of the kernels.
impl Tcp {
    fn insert(&mut self, socket: Socket) -> u64 {
        self.last_id += 1;
        self.sockets.insert(self.last_id, socket);
        self.last_id
    }

    fn set_timer(&mut self, at: Nanos, id: u64, timer: Timer) {
        self.last_id += 1;
        self.timers.insert((at, self.last_id), (id, timer));
    }

    fn notify(&mut self, id: u64) {
        let socket = &self.sockets[&id];
        if let Some(event) = socket.event() {
            self.post((socket.host, socket.region), event);
        }
    }

    /// When a packet arrives that is sent now. Returns `None` if it is lost.
    fn route(&mut self, from: usize, to: IpAddr, bytes: usize) -> Option<Nanos> {
        let to = host_at(to).filter(|to| *to <= self.machines && !self.unpowered.contains(to))?;
        if from == to || from == self.machines || to == self.machines {
            return Some(self.now.plus(between(&mut self.random, self.settings.client_delay)));
        }
        self.paths.route(self.now, from, to, bytes as u64)
    }

    fn run_timer(&mut self, id: u64, timer: Timer) {
        let is_connecting = self.sockets[&id].state == State::Connecting;
        match timer {
            Timer::Connect if is_connecting => self.begin_handshake(id),
            Timer::Arrive(return_ns) if is_connecting => self.answer_handshake(id, return_ns),
            Timer::Establish => self.establish(id),
            Timer::Transmit => self.transmit(id),
            Timer::Fail(kind) => self.fail(id, kind),
            Timer::Connect | Timer::Arrive(_) => {}
        }
    }

    fn begin_handshake(&mut self, id: u64) {
        let Socket { host, peer_address, .. } = self.sockets[&id];
        let firewall = host_at(peer_address.ip()).and_then(|to| self.firewalls.get(&(host, to)));
        if firewall.is_some_and(|until| self.now < *until) {
            let at = self.now.plus(self.settings.client_delay.0);
            return self.set_timer(at, id, Timer::Fail(ErrorKind::ConnectionRefused));
        }

        let there = self.route(host, peer_address.ip(), 0);
        let back =
            there.and(host_at(peer_address.ip())).and_then(|to| self.route(to, ip_of(host), 0));
        match there.zip(back) {
            Some((there, back)) => self.set_timer(there, id, Timer::Arrive(back.since(self.now))),
            None => self.set_timer(self.now.plus(CONNECT_RETRY_NS), id, Timer::Connect),
        }
    }

    fn answer_handshake(&mut self, id: u64, return_ns: u64) {
        let Socket { host, peer_address, capacity, .. } = self.sockets[&id];
        let to = host_at(peer_address.ip()).expect("the handshake has arrived");
        let answered_at = self.now.plus(return_ns);

        // A full queue drops the handshake, and a closed port refuses it.
        let listening = self.listeners.get(&peer_address);
        let is_full = listening.is_some_and(|it| it.queue.len() >= self.settings.backlog);
        if is_full || self.unpowered.contains(&to) {
            return self.set_timer(self.now.plus(CONNECT_RETRY_NS), id, Timer::Connect);
        }
        let Some(&Listening { region, token, .. }) = listening else {
            return self.set_timer(answered_at, id, Timer::Fail(ErrorKind::ConnectionRefused));
        };

        let from = SocketAddr::new(ip_of(host), 32_768 + (id % 28_000) as u16);
        let accepted =
            self.insert(Socket { peer: Some(id), ..Socket::new((to, region), from, capacity) });
        self.sockets.get_mut(&id).expect("it connects").peer = Some(accepted);
        self.listeners.get_mut(&peer_address).expect("it listens").queue.push_back(accepted);
        self.post((to, region), Event { token, is_readable: true, ..Event::default() });
        self.set_timer(answered_at, id, Timer::Establish);
    }

    fn establish(&mut self, id: u64) {
        let socket = self.sockets.get_mut(&id).expect("the caller has checked");
        if socket.state == State::Connecting {
            socket.state = State::Open;
            self.notify(id);
        }
    }

    fn fail(&mut self, id: u64, kind: ErrorKind) {
        let socket = self.sockets.get_mut(&id).expect("the caller has checked");
        if socket.is_orphan {
            self.sockets.remove(&id);
        } else if !matches!(socket.state, State::Failed(_)) {
            socket.fail(kind);
            self.notify(id);
        }
    }

    /// Resets one end. What it has sent still arrives, perhaps after it has connected again.
    fn strand(&mut self, id: u64) {
        let arrives_at = self.now.plus(self.random.below(STRANDED_NS));
        let old = self.sockets.get_mut(&id).expect("the caller has checked");
        if old.state == State::Open {
            let mut rest = Socket::new((old.host, old.region), old.peer_address, old.capacity);
            (rest.peer, rest.is_orphan) = (old.peer, true);
            (rest.segments, rest.segment_bytes) =
                (std::mem::take(&mut old.segments), old.segment_bytes);
            let rest = self.insert(rest);
            self.push_segment(rest, Vec::new());
            self.plan_transmit(rest, arrives_at);
        }
        self.fail(id, ErrorKind::ConnectionReset);
    }

    /// Removes a socket, and sends a reset to its other end.
    fn abort(&mut self, id: u64) {
        let Some(socket) = self.sockets.remove(&id) else { return };
        if let Some(peer) = socket.peer.filter(|_| !matches!(socket.state, State::Failed(_))) {
            self.send_reset(socket.host, socket.peer_address.ip(), peer);
        }
    }

    fn send_reset(&mut self, from: usize, to: IpAddr, id: u64) {
        if let Some(at) = self.route(from, to, 0) {
            self.set_timer(at, id, Timer::Fail(ErrorKind::ConnectionReset));
        }
    }

    fn push_segment(&mut self, id: u64, bytes: Vec<u8>) {
        if bytes.len() > SLOW_SEGMENT_BYTES && self.paths.normal().bandwidth > 0 {
            return bytes
                .chunks(SLOW_SEGMENT_BYTES)
                .for_each(|it| self.push_segment(id, it.into()));
        }
        let Socket { host, peer_address, .. } = self.sockets[&id];
        let arrives_at = self.route(host, peer_address.ip(), bytes.len());

        let socket = self.sockets.get_mut(&id).expect("it sends");
        let counters = &mut socket.counters;
        counters.segments_sent += 1;
        counters.bytes_sent = counters.bytes_sent.wrapping_add(bytes.len() as u32);
        if let Some(at) = arrives_at {
            let sample_us = (2 * at.since(self.now) / 1_000) as u32;
            counters.round_trip_us = (7 * counters.round_trip_us + sample_us) / 8;
        }
        socket.segment_bytes += bytes.len();
        socket.segments.push_back(Segment { bytes, arrives_at });

        if socket.segments.len() == 1 {
            let retry_at = self.now.plus(socket.retry_ns);
            self.plan_transmit(id, arrives_at.unwrap_or(retry_at));
        }
    }

    /// Replaces the socket's timer.
    fn plan_transmit(&mut self, id: u64, at: Nanos) {
        self.sockets.get_mut(&id).expect("it sends").timer_at = Some(at);
        self.set_timer(at, id, Timer::Transmit);
    }

    /// Delivers the segments that have arrived, in order, and sends the lost ones again.
    fn transmit(&mut self, id: u64) {
        let now = self.now;
        let socket = self.sockets.get_mut(&id).expect("the caller has checked");
        if socket.timer_at.take_if(|at| *at == now).is_none() {
            return;
        }
        if socket.segments.front().is_some_and(|first| first.arrives_at.is_none()) {
            self.retransmit(id);
        }

        while self.deliver_first(id) {}

        // A stalled sender also asks again by itself, because the other end may have vanished.
        let socket = self.sockets.get_mut(&id).expect("only its owner removes it");
        let gives_up = socket.is_orphan && socket.retry_ns == LONGEST_RETRY_NS;
        let Some(first) = socket.segments.front().filter(|_| !gives_up) else {
            if socket.is_orphan {
                self.sockets.remove(&id);
            }
            return;
        };
        let at = match first.arrives_at {
            Some(at) if at > now => at,
            Some(_) => now.plus(LONGEST_RETRY_NS),
            None => now.plus(socket.retry_ns),
        };
        self.plan_transmit(id, at);
    }

    fn retransmit(&mut self, id: u64) {
        let Socket { host, peer_address, .. } = self.sockets[&id];
        let arrives_at = self.route(host, peer_address.ip(), 0);

        let socket = self.sockets.get_mut(&id).expect("it sends");
        socket.retry_ns = (2 * socket.retry_ns).min(LONGEST_RETRY_NS);
        socket.counters.retransmitted += 1;
        for segment in socket.segments.iter_mut().filter(|it| it.arrives_at.is_none()) {
            segment.arrives_at = arrives_at;
        }
    }

    /// Moves the first segment to the other end. Returns whether it was moved completely.
    fn deliver_first(&mut self, id: u64) -> bool {
        let now = self.now;
        let sender = self.sockets.get_mut(&id).expect("it sends");
        let has_arrived = |first: &mut Segment| first.arrives_at.is_some_and(|at| at <= now);
        let Some(mut segment) = sender.segments.pop_front_if(has_arrived) else { return false };
        let (host, to, peer) = (sender.host, sender.peer_address.ip(), sender.peer);
        let peer = peer.expect("an open socket has another end");

        // A host answers with a reset if no program will read the segment.
        let is_end = segment.bytes.is_empty();
        let takes =
            |it: &&mut Socket| (is_end || !it.is_orphan) && !matches!(it.state, State::Failed(_));
        let Some(receiver) = self.sockets.get_mut(&peer).filter(takes) else {
            if let Some(other) = host_at(to).filter(|other| !self.unpowered.contains(other)) {
                self.send_reset(other, ip_of(host), id);
            }
            let sender = self.sockets.get_mut(&id).expect("it sends");
            sender.segments.push_front(Segment { arrives_at: None, ..segment });
            return false;
        };

        let len = segment.bytes.len().min(receiver.capacity - receiver.received.len());
        receiver.received.extend(&segment.bytes[..len]);
        receiver.has_ended |= is_end;
        receiver.state = State::Open;
        if len > 0 || is_end {
            self.notify(peer);
        }

        let sender = self.sockets.get_mut(&id).expect("it sends");
        let is_complete = len == segment.bytes.len();
        sender.segment_bytes -= len;
        sender.retry_ns = FIRST_RETRY_NS;
        sender.is_stalled = !is_complete;
        if !is_complete {
            segment.bytes.drain(..len);
            sender.segments.push_front(segment);
        }
        if len > 0 && std::mem::take(&mut sender.wants_room) {
            self.notify(id);
        }
        is_complete
    }
}
