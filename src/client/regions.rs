//! [`Regions`]: a client for a cluster with several regions.
//!
//! It sends each request to the region that has its key.
//!
//! ```no_run
//! use beachdb_client::{Regions, ScanOptions};
//!
//! let mut regions = Regions::connect("127.0.0.1:7400")?;
//! regions.put(b"beach", b"sand")?; // in the region of this key, exactly once
//! for entry in regions.scan(ScanOptions::default()) {
//!     println!("{:?}", entry?.key); // one region after the other
//! }
//! # Ok::<(), beachdb_client::ClientError>(())
//! ```
//!
//! The router has one [`Client`] per region, and a map from keys to regions. If the map is
//! outdated, the request gets `MOVED` with the owner's record, and is sent there. With a cluster
//! that was never split, the router sends the same frames as a `Client`.
//!
//! Invariants:
//! - A request follows at most [`MAX_MOVES`] such answers, within one deadline.
//! - A client connects only to ports of its own region, so a session is used in one region only.
//!   There, `MOVED` proves that no attempt of the write was applied.
//!
//! A batch, a transaction, and a MULTI_GET must each stay within one region. Sequence numbers,
//! read snapshots, and leases belong to one region.

mod spread;

use crate::blocking::{block_on, left};
use crate::core::attempt::Subject;
use crate::core::binding::Binding;
use crate::core::deadline::TRIES_MIN;
use crate::core::home::Home;
use crate::core::session::without_session;
use crate::core::{Health, Wire};
use crate::scan::Source;
use crate::{
    Client, ClientError, ClientOptions, Found, Scan, ScanOptions, Session, SessionState, Written,
};
use beachdb_base::backoff::Backoff;
use beachdb_base::batch::{BatchError, BatchRef, WriteBatch};
use beachdb_base::region::{Misplaced, Region, RegionMap, first_key};
use beachdb_base::txn::{Txn, TxnResult};
use beachdb_base::{Nanos, RegionId, SequenceNumber};
use beachdb_env::os::pause;
use beachdb_proto::{Effect, ErrorCode, ErrorReply, MultiGetReply};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Most times that one request is sent to another region.
pub const MAX_MOVES: usize = 4;
const FIRST_ADDRESS_PAUSE: Duration = Duration::from_millis(50);
/// The pauses between the requests for the addresses of a region that has none yet.
const ADDRESS_BACKOFF: Backoff = Backoff::new(FIRST_ADDRESS_PAUSE, Duration::from_secs(1));

/// A router that sends each request to the region of its key. The [module](self) has the rules.
#[derive(Debug)]
pub struct Regions {
    options: ClientOptions,
    map: RegionMap,
    /// The regions are separate clusters, which know nothing of each other.
    is_fixed: bool,
    /// The region of the endpoints in `options`.
    home: RegionId,
    /// The region of the last request.
    current: RegionId,
    /// The cluster of all clients, unless the regions are separate clusters.
    cluster: Home,
    clients: BTreeMap<RegionId, Client>,
    sessions: BTreeMap<RegionId, SessionState>,
    is_exactly_once: bool,
    explains: bool,
}

impl Regions {
    /// Connects to any port of one node, with the default options.
    pub fn connect(endpoint: &str) -> Result<Self, ClientError> {
        Self::with_options(ClientOptions::new([endpoint]))
    }

    /// Connects to the first endpoint that answers, and learns the regions there. The others are
    /// connected when they are needed.
    pub fn with_options(options: ClientOptions) -> Result<Self, ClientError> {
        Self::in_cluster(options, &Home::default())
    }

    /// Connects a router that stays in the cluster of the earlier routers with this home.
    #[doc(hidden)]
    pub fn in_cluster(options: ClientOptions, cluster: &Home) -> Result<Self, ClientError> {
        let client = Client::connected(options, Some(Binding::default()), cluster.clone())?;
        let home =
            client.core.binding.as_ref().and_then(Binding::region).unwrap_or(RegionId::FIRST);
        // Without a login, no map arrives. Requests then go to the endpoints' region, which reports
        // the error.
        let map = [Region { id: home, ..Region::whole() }].iter().collect();
        let mut regions = Self::new(ClientOptions::clone(&client.core.options), map, home);
        regions.cluster = cluster.clone();
        regions.clients.insert(home, client);
        regions.update_map_from(home);
        Ok(regions)
    }

    /// Routes over clusters that were started separately. Each record of `map` gives one of them a
    /// range; the map never changes. `options.endpoints` is not used.
    #[must_use]
    pub fn over_clusters(options: ClientOptions, map: RegionMap) -> Self {
        let home = map.iter().next().map_or(RegionId::FIRST, |first| first.id);
        Self { is_fixed: true, ..Self::new(options, map, home) }
    }

    fn new(options: ClientOptions, map: RegionMap, home: RegionId) -> Self {
        Self {
            options,
            map,
            is_fixed: false,
            home,
            current: home,
            cluster: Home::default(),
            clients: BTreeMap::new(),
            sessions: BTreeMap::new(),
            is_exactly_once: true,
            explains: false,
        }
    }

    /// Whether writes use a [`Session`], which is the default. Each region's session begins with
    /// the first write there.
    pub const fn set_exactly_once(&mut self, on: bool) {
        self.is_exactly_once = on;
    }

    /// As [`Client::explain`], for all regions.
    pub fn explain(&mut self, on: bool) {
        self.explains = on;
        self.clients.values_mut().for_each(|client| client.explain(on));
    }

    /// What is known about the regions.
    #[must_use]
    pub const fn map(&self) -> &RegionMap {
        &self.map
    }

    /// Whether the cluster is known to have several regions.
    #[must_use]
    pub fn is_split(&self) -> bool {
        self.map.iter().nth(1).is_some()
    }

    /// The region of the endpoints that were given.
    #[must_use]
    pub const fn home(&self) -> RegionId {
        self.home
    }

    /// The region of the last request, or the one that was last asked for with [`Regions::client`].
    #[must_use]
    pub const fn current(&self) -> RegionId {
        self.current
    }

    /// The client of a region, for requests without a key, such as those about leases and members.
    pub fn client(&mut self, region: RegionId) -> Result<&mut Client, ClientError> {
        if !self.clients.contains_key(&region) {
            let endpoints = self.map.get(region).map(Region::endpoints).unwrap_or_default();
            if endpoints.is_empty() {
                return Err(ClientError::NotSent {
                    cause: format!("no address of region {region} is known"),
                });
            }
            let options = ClientOptions { endpoints: endpoints.clone(), ..self.options.clone() };
            let mut client = Client::unconnected(options, endpoints);
            if !self.is_fixed {
                client.core.binding = Some(Binding::to(region));
                client.core.home = self.cluster.clone();
            }
            client.explain(self.explains);
            self.clients.insert(region, client);
        }
        self.current = region;
        Ok(self.clients.get_mut(&region).expect("inserted above"))
    }

    /// The client of [`Regions::current`].
    pub fn last_client(&mut self) -> &mut Client {
        self.update_map_from(self.current);
        let endpoints = self.map.get(self.current).map(Region::endpoints);
        let options = &self.options;
        // Only a router over separate clusters starts without a client.
        let unconnected = || Client::unconnected(options.clone(), endpoints.unwrap_or_default());
        self.clients.entry(self.current).or_insert_with(unconnected)
    }

    /// The endpoint of that client.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        self.clients.get(&self.current).map_or("", Client::endpoint)
    }

    /// Asks every region what it knows. Returns the regions that did not answer.
    pub fn refresh(&mut self) -> Vec<(RegionId, ClientError)> {
        let mut asked = BTreeSet::new();
        let mut failed = Vec::new();
        let current = self.current;
        while !self.is_fixed
            && let Some(next) = self.first_not_in(&asked)
        {
            asked.insert(next);
            failed.extend(self.ask(next).err().map(|error| (next, error)));
        }
        self.current = current;
        failed
    }

    /// Connects to the region of the endpoints again, which brings its present map. Unlike
    /// [`Regions::refresh`], it sends nothing new to a cluster that was never split. If it fails,
    /// the next request reports why.
    pub fn reconnect(&mut self) {
        let home = self.home;
        let current = self.current;
        self.clients.entry(home).and_modify(|client| client.core.connection = None);
        self.reach(home, self.options.timeout);
        self.current = current;
    }

    fn first_not_in(&self, asked: &BTreeSet<RegionId>) -> Option<RegionId> {
        self.map.iter().map(|region| region.id).find(|id| !asked.contains(id))
    }

    fn ask(&mut self, region: RegionId) -> Result<(), ClientError> {
        let reply = self.client(region)?.regions()?;
        self.learn(reply.map.iter());
        Ok(())
    }

    /// Takes the map that a client has received with a new connection.
    fn update_map_from(&mut self, region: RegionId) {
        let binding = self.clients.get_mut(&region).and_then(|client| client.core.binding.as_mut());
        if let Some(map) = binding.and_then(Binding::take_map) {
            self.learn(map.iter());
        }
    }

    fn learn<'a>(&mut self, records: impl Iterator<Item = &'a Region>) {
        self.map.extend(records);
        for region in self.map.iter().filter(|region| region.epoch > 0) {
            if let Some(client) = self.clients.get_mut(&region.id) {
                region.addresses.iter().for_each(|address| client.core.route.add(address));
            }
        }
    }

    /// Makes a call with the client of the region that has `key`, and repeats it in another region
    /// after `MOVED`.
    pub fn route<T>(
        &mut self,
        key: &[u8],
        mut call: impl FnMut(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.follow(|map| map.owner(key), |regions, region| call(regions.client(region)?))
    }

    /// Makes a call in the router's session for a region. Registers the session if necessary.
    fn in_session<T>(
        &mut self,
        region: RegionId,
        mut call: impl FnMut(&mut Session<'_>) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let state = self.sessions.remove(&region);
        let client = self.client(region)?;
        let deadline = client.core.deadline();
        let (state, timeout) = match state {
            Some(state) => (state, client.core.timeout),
            // The registration and the call share one deadline.
            None => {
                let state = block_on(client.core.register(deadline)).map_err(without_session)?;
                (state, client.core.left(deadline))
            }
        };

        let (outcome, state) = client.with_timeout(timeout, |client| {
            let mut session = client.resume_session(state);
            (call(&mut session), session.suspend())
        });
        self.sessions.insert(region, state);
        outcome
    }

    /// Calls `attempt` for the region that `find` chooses, and again whenever a refusal has
    /// improved the map.
    fn follow<T>(
        &mut self,
        find: impl Fn(&RegionMap) -> Option<&Region>,
        mut attempt: impl FnMut(&mut Self, RegionId) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let core = &self.last_client().core;
        let (timeout, deadline) = (core.timeout, core.after(core.timeout));
        let version = |region: &Region| (region.id, region.epoch);
        let mut moves = 0;
        loop {
            let chosen = find(&self.map).map(version).ok_or_else(no_region)?;
            let region = chosen.0;
            let is_delayed = self.find_if_away(region, deadline) || moves > 0;
            let client = self.client(region)?;
            let own_timeout = client.core.timeout;
            client.set_timeout(if is_delayed { left(deadline) } else { timeout });
            let outcome = attempt(self, region);
            self.client(region)?.set_timeout(own_timeout);
            self.update_map_from(region);
            let error = match outcome {
                Err(error) if !self.is_fixed && moves < MAX_MOVES => error,
                outcome => return outcome,
            };
            if !self.learn_from(region, &error) || find(&self.map).map(version) == Some(chosen) {
                return Err(error);
            }
            moves += 1;
        }
    }

    /// Asks the other regions for the addresses of a region that cannot be reached, because it may
    /// have moved. Retries until the deadline while the region has no address. Returns whether it
    /// had to ask.
    fn find_if_away(&mut self, region: RegionId, deadline: Nanos) -> bool {
        if self.is_fixed || !self.is_split() || self.reach(region, left(deadline)) {
            return false;
        }

        self.ask_others_for(region, deadline);
        // A restored region has no address until it has started.
        let mut backoff = ADDRESS_BACKOFF;
        while self.map.get(region).is_some_and(|record| record.endpoints().is_empty())
            && left(deadline) > FIRST_ADDRESS_PAUSE
        {
            pause(Duration::from_nanos(backoff.next_ns()).min(left(deadline) / 2));
            self.ask_others_for(region, deadline);
        }
        true
    }

    fn ask_others_for(&mut self, region: RegionId, deadline: Nanos) {
        let others: Vec<RegionId> =
            self.map.iter().map(|other| other.id).filter(|id| *id != region).collect();
        for other in others {
            if left(deadline).is_zero() {
                break;
            }
            // A new connection brings a new map.
            self.clients.entry(other).and_modify(|client| client.core.connection = None);
            if self.reach(other, left(deadline)) && self.reach(region, left(deadline)) {
                break;
            }
        }
    }

    /// Connects to a region, with one attempt at each address, and in a part of the time that is
    /// `left`.
    fn reach(&mut self, region: RegionId, left: Duration) -> bool {
        let Ok(client) = self.client(region) else { return false };
        if client.core.connection.as_ref().is_some_and(|open| open.wire.health() == Health::Open) {
            return true;
        }
        client.core.connection = None;
        let until = client.core.after(left / TRIES_MIN);
        let is_connected = block_on(client.core.ensure_connected(Subject::Cluster, until)).is_ok();
        self.update_map_from(region);
        is_connected
    }

    /// Improves the map after a refusal. Returns whether a better map can help.
    fn learn_from(&mut self, region: RegionId, error: &ClientError) -> bool {
        let ClientError::Refused { reply, .. } = error else { return false };
        match (&reply.owner, reply.code) {
            _ if reply.effect == Effect::Applied => return false,
            (Some(owner), _) => self.learn([&**owner].into_iter()),
            (None, ErrorCode::CrossRegion | ErrorCode::Moved) => drop(self.ask(region)),
            _ => return false,
        }
        true
    }

    /// Separate clusters accept any key, so the router refuses for them.
    fn check_fixed(
        &self,
        key: &[u8],
        check: impl FnOnce(&Region) -> Result<(), Misplaced>,
    ) -> Result<(), ClientError> {
        match self.map.owner(key).filter(|_| self.is_fixed).map(check) {
            Some(Err(Misplaced::Across)) => {
                Err(cross_region("the keys of the request belong to several clusters"))
            }
            Some(Err(Misplaced::Elsewhere(_))) => Err(no_region()),
            None | Some(Ok(())) => Ok(()),
        }
    }

    /// Reads a key from its region, like [`Client::get`].
    pub fn get(&mut self, key: &[u8]) -> Result<Option<Found>, ClientError> {
        self.check_fixed(key, |region| region.range.check([(key, None)]))?;
        self.route(key, |client| client.get(key))
    }

    /// See [`Client::multi_get_at`]. All keys must belong to one region.
    pub fn multi_get_at(
        &mut self,
        keys: &[&[u8]],
        snapshot: SequenceNumber,
    ) -> Result<MultiGetReply, ClientError> {
        let first = keys.first().copied().unwrap_or_default();
        self.check_fixed(first, |region| region.range.check(keys.iter().map(|key| (*key, None))))?;
        self.route(first, |client| client.multi_get_at(keys.iter().copied(), snapshot))
    }

    /// The keys of a range or prefix, from one region after the other. Each region's part is of one
    /// moment, but the whole scan is not: see [`Scan::snapshots`].
    pub fn scan(&mut self, options: ScanOptions) -> Scan<'_> {
        Scan::new(Source::Regions(self), options)
    }

    /// Sets a key in its region, like [`Client::put`].
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<Written, ClientError> {
        self.check_fixed(key, |region| region.range.check([(key, None)]))?;
        self.change(key, |session| session.put(key, value), |client| client.put(key, value))
    }

    /// Deletes a key in its region, like [`Client::delete`].
    pub fn delete(&mut self, key: &[u8]) -> Result<Written, ClientError> {
        self.check_fixed(key, |region| region.range.check([(key, None)]))?;
        self.change(key, |session| session.delete(key), |client| client.delete(key))
    }

    /// See [`Client::write`]. All keys, including those of conditions, must belong to one region.
    pub fn write(&mut self, batch: &WriteBatch) -> Result<Written, ClientError> {
        let key = self.key_of(batch)?;
        self.change(&key, |session| session.write(batch), |client| client.write(batch))
    }

    /// See [`Client::commit`]. All keys must belong to one region.
    pub fn commit(&mut self, txn: &Txn) -> Result<TxnResult, ClientError> {
        let key = self.key_of(&WriteBatch::txn(txn)?).or_else(|error| match error {
            // An empty transaction is valid, and any region can answer it.
            ClientError::Invalid(BatchError::Empty) => Ok(Vec::new()),
            error => Err(error),
        })?;
        self.change(&key, |session| session.commit(txn), |client| client.commit(txn))
    }

    /// Makes a write in the region that has `key`: `once` in its session, or `plainly` if
    /// [`Regions::set_exactly_once`] is off.
    pub fn change<T>(
        &mut self,
        key: &[u8],
        mut once: impl FnMut(&mut Session<'_>) -> Result<T, ClientError>,
        plainly: impl FnMut(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        if self.is_exactly_once {
            self.follow(
                |map| map.owner(key),
                |regions, region| regions.in_session(region, &mut once),
            )
        } else {
            self.route(key, plainly)
        }
    }

    /// The key by which a batch is routed.
    fn key_of(&self, batch: &WriteBatch) -> Result<Vec<u8>, ClientError> {
        let batch = BatchRef::parse(batch.as_bytes())?;
        let key = first_key(&batch).ok_or(BatchError::Empty)?;
        self.check_fixed(&key, |region| region.range.check_batch(&batch)).map(|()| key)
    }
}

fn no_region() -> ClientError {
    ClientError::NotSent { cause: "no region has this key".into() }
}

/// The router's own refusal of a request that spans regions.
fn cross_region(message: &str) -> ClientError {
    let reply = ErrorReply::new(ErrorCode::CrossRegion, Effect::NotApplied, message);
    ClientError::Refused { endpoint: "(not sent)".to_owned(), reply }
}
