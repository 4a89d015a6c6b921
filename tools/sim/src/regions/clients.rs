//! [`Clients`]: puts in sessions, gets, and stale gets. They record a history for each key.
//!
//! Every second client is a router, which follows `MOVED` with a [`RegionMap`]. The others follow
//! `NOT_LEADER`, as released clients do. A retry keeps its session and sequence, whichever region
//! it reaches.

use super::models::number_in;
use super::site::{Ask, DEADLINE_MS, Place, Site, place_of, slot_of};
use super::{KEYS, Verdict, key, nodes};
use crate::hooks::broken;
use crate::world::client_socket;
use beach_register::{Action, Answer, Operation, check};
use beachdb_base::batch::WriteBatch;
use beachdb_base::region::{Region, RegionMap};
use beachdb_base::{NodeId, RegionId};
use beachdb_node::Origin;
use beachdb_proto::{Effect, ErrorCode, ErrorReply, RegionsReply, Response};
use std::collections::BTreeMap;

const CLIENTS: u64 = 6;
/// Attempts after which an operation is given up.
const ATTEMPTS: u32 = 12;
/// Long enough for the value blocks of dense sstables.
const VALUE_BYTES: usize = 260;

/// The simulated clients of a cluster with regions.
pub struct Clients {
    clients: Vec<Client>,
    history: History,
    /// No further operation begins.
    pub is_stopping: bool,
}

#[derive(Default)]
struct History {
    by_key: BTreeMap<Vec<u8>, Vec<Operation>>,
    /// Numbers the calls, the returns, and the values.
    counter: u64,
    acknowledged: u64,
}

struct Client {
    conn: u64,
    /// Only a router has one.
    map: Option<RegionMap>,
    /// Where the next request goes, unless the map says otherwise.
    at: Place,
    /// The id and the last sequence of the session that was begun in each region.
    sessions: BTreeMap<RegionId, (u64, u64)>,
    work: Option<Work>,
    waiting: Option<(Origin, Place)>,
    /// When it gives up on a reply, or sends the next request.
    next_ms: u64,
}

struct Work {
    keys: Vec<Vec<u8>>,
    /// The value of a put; `None` for a get.
    value: Option<u64>,
    is_stale: bool,
    call: u64,
    attempts: u32,
    /// Session and sequence, from the first attempt on.
    numbers: Option<(u64, u64)>,
    may_be_applied: bool,
}

impl History {
    const fn tick(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn add(&mut self, work: &Work, action: Action, is_answered: bool) {
        let ret = is_answered.then(|| self.tick());
        self.acknowledged += u64::from(is_answered);
        for key in &work.keys {
            self.by_key.entry(key.clone()).or_default().push(Operation {
                call: work.call,
                ret,
                action,
            });
        }
    }
}

/// The map of a client that has never heard of a split.
pub fn first_map() -> RegionMap {
    let addresses =
        nodes().map(|node| client_socket(slot_of(node), RegionId::FIRST).to_string()).collect();
    [Region { addresses, ..Region::whole() }].iter().collect()
}

impl Clients {
    pub fn new() -> Self {
        let client = |conn| Client {
            conn,
            map: None,
            at: (NodeId(1), RegionId::FIRST),
            sessions: BTreeMap::new(),
            work: None,
            waiting: None,
            next_ms: 0,
        };
        Self {
            clients: (1..=CLIENTS).map(client).collect(),
            history: History::default(),
            is_stopping: false,
        }
    }

    pub const fn acknowledged(&self) -> u64 {
        self.history.acknowledged
    }

    pub fn is_idle(&self) -> bool {
        self.clients.iter().all(|client| client.work.is_none())
    }

    pub fn step(&mut self, site: &mut Site) -> Verdict {
        for client in &mut self.clients {
            client.receive(site, &mut self.history)?;
            if client.waiting.is_some() || site.now_ms < client.next_ms {
                continue;
            }
            if client.work.is_none() && !self.is_stopping {
                client.begin(site, &mut self.history);
            }
            client.send(site, &mut self.history);
        }
        Ok(())
    }

    /// Adds a last read of a key, and checks its history.
    pub fn check_key(&mut self, key: &[u8], found: Option<u64>) -> Verdict {
        let (call, ret) = (self.history.tick(), Some(self.history.tick()));
        let operations = self.history.by_key.entry(key.to_vec()).or_default();
        operations.push(Operation { call, ret, action: Action::Read(found) });
        match check(operations) {
            Answer::Linearizable => Ok(()),
            other => broken(
                "each key is linearizable across regions",
                format!("{}: {other:?}", key.escape_ascii()),
            ),
        }
    }
}

impl Client {
    fn begin(&mut self, site: &mut Site, history: &mut History) {
        // Now and then a router is replaced by one that knows nothing, and a client begins a new
        // session.
        if self.conn.is_multiple_of(2) && (self.map.is_none() || site.random.chance(1, 100)) {
            self.map = Some(first_map());
        }
        if site.random.chance(1, 30) {
            self.sessions.clear();
        }
        let (kind, first) = (site.random.below(20), site.random.below(KEYS));
        let keys = (first..KEYS).take(if kind == 0 { 2 } else { 1 }).map(key).collect();
        let (value, call) = ((kind < 11).then(|| history.tick()), history.tick());
        self.work = Some(Work {
            keys,
            value,
            is_stale: kind > 17,
            call,
            attempts: 0,
            numbers: None,
            may_be_applied: false,
        });
    }

    fn send(&mut self, site: &mut Site, history: &mut History) {
        let Some(work) = &mut self.work else { return };
        work.attempts += 1;
        if work.attempts > ATTEMPTS {
            return self.give_up(history);
        }
        if let Some(owner) = self.map.as_ref().and_then(|map| map.owner(&work.keys[0]))
            && (owner.id != self.at.1 || work.is_stale)
        {
            self.at = site
                .pick(&owner.addresses)
                .and_then(|address| place_of(&address))
                .unwrap_or(self.at);
        }
        if let Some((id, sequence)) = self
            .sessions
            .get_mut(&self.at.1)
            .filter(|_| work.value.is_some() && work.numbers.is_none())
        {
            *sequence += 1;
            work.numbers = Some((*id, *sequence));
        }
        let ask = match (work.value, work.numbers) {
            // A lost reply is the moment at which a retry can learn of a child.
            _ if self.map.is_some()
                && site.random.chance(if work.may_be_applied { 15 } else { 1 }, 30) =>
            {
                Ask::Regions
            }
            (None, _) => Ask::Get { key: work.keys[0].clone(), is_stale: work.is_stale },
            (Some(_), None) => Ask::Register,
            (Some(value), Some((id, sequence))) => {
                let (mut batch, mut bytes) = (WriteBatch::new(), value.to_be_bytes().to_vec());
                bytes.resize(VALUE_BYTES, 0);
                work.keys.iter().for_each(|key| batch.put(key, &bytes).expect("a small put"));
                batch.set_client(id, sequence, sequence);
                Ask::Write(batch)
            }
        };
        self.waiting = Some((site.ask(self.conn, self.at, &ask, self.map.is_some()), self.at));
        let is_refused_at_once = site.replica(self.at).is_none();
        self.next_ms = site.now_ms
            + if is_refused_at_once { 5 } else { DEADLINE_MS / 4 + site.random.below(DEADLINE_MS) };
    }

    fn receive(&mut self, site: &mut Site, history: &mut History) -> Verdict {
        let (Some((origin, asked)), Some(work)) = (self.waiting, &mut self.work) else {
            return Ok(());
        };
        let Some(response) = site.take_reply(origin) else {
            if self.next_ms <= site.now_ms {
                work.may_be_applied |= work.numbers.is_some();
                self.waiting = None;
                self.try_elsewhere(site);
            }
            return Ok(());
        };
        (self.waiting, self.next_ms) = (None, site.now_ms + site.random.below(8));
        let action = match response {
            Response::Written { .. } => Action::Write(work.value),
            Response::Value { value, .. } => Action::Read(Some(number_in(&value))),
            Response::NotFound { .. } => Action::Read(None),
            Response::Registered(session) => {
                self.sessions.insert(asked.1, (session.client_id, 0));
                return Ok(());
            }
            Response::Regions(json) => {
                return RegionsReply::from_json(&json)
                    .unwrap_or_default()
                    .map
                    .iter()
                    .try_for_each(|region| self.learn(region));
            }
            Response::Error(error) => return self.refused(site, history, asked.1, &error),
            // The judge has checked the stale read.
            _ => {
                self.work = None;
                return Ok(());
            }
        };
        history.add(work, action, true);
        self.work = None;
        Ok(())
    }

    fn refused(
        &mut self,
        site: &mut Site,
        history: &mut History,
        region: RegionId,
        error: &ErrorReply,
    ) -> Verdict {
        let Some(work) = &mut self.work else { return Ok(()) };
        match (error.code, &error.owner) {
            (ErrorCode::Moved, Some(owner)) if self.map.is_some() => {
                site.note("a router follows MOVED");
                return self.learn(owner);
            }
            (ErrorCode::UnknownSession, _) if !work.may_be_applied => {
                let id = work.numbers.take().map(|(id, _)| id);
                self.sessions.retain(|of, (known, _)| *of != region || Some(*known) != id);
            }
            (ErrorCode::UnknownSession | ErrorCode::CrossRegion, _) => self.give_up(history),
            (code, _) => {
                work.may_be_applied |= error.effect == Effect::Unknown && work.numbers.is_some();
                match place_of(&error.leader) {
                    Some(leader) => self.at = leader,
                    None if code == ErrorCode::Busy => self.next_ms += 10,
                    None => self.try_elsewhere(site),
                }
            }
        }
        Ok(())
    }

    fn learn(&mut self, news: &Region) -> Verdict {
        let Some(map) = &mut self.map else { return Ok(()) };
        let before = map.get(news.id).map_or(0, |known| known.epoch);
        map.learn(news);
        match map.get(news.id).filter(|known| known.epoch < before) {
            Some(known) => broken(
                "a map never goes back",
                format!("region {} from epoch {before} to {}", known.id, known.epoch),
            ),
            None => Ok(()),
        }
    }

    /// Another node, at the port of the same region or of region 1.
    fn try_elsewhere(&mut self, site: &mut Site) {
        let region = if site.random.chance(1, 4) { RegionId::FIRST } else { self.at.1 };
        self.at = (site.any_node(), region);
        self.next_ms = site.now_ms + 10;
    }

    fn give_up(&mut self, history: &mut History) {
        if let Some(work) = self.work.take().filter(|work| work.may_be_applied) {
            history.add(&work, Action::Write(work.value), false);
        }
    }
}
