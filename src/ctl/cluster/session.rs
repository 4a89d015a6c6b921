//! [`Session`]: the options and the connections that the commands of one run share.

use crate::cli::args::Global;
use crate::text::output::{Failure, Output};
use beachdb_base::region::Region;
use beachdb_base::{Nanos, RegionId};
use beachdb_client::{
    Client, ClientError, ClientOptions, ClientTls, Endpoints, Home, Login, Regions,
};
use beachdb_env::Clock;
use beachdb_env::os::OsClock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// How long a map of the regions counts as recent.
const MAP_AGE_NS: u64 = 1_000_000_000;

/// A session: the options that all commands share, and the connection once it is needed.
pub struct Session {
    /// The options before the command.
    pub global: Global,
    pub out: Output,
    /// The router, if it is connected.
    pub(crate) connected: Option<Regions>,
    /// The cluster of all commands. It outlasts the router.
    home: Home,
    /// When the router has last received a map for certain.
    mapped_at: Nanos,
    clock: OsClock,
    /// `global.endpoints` are those of `--region` by now.
    pub(super) is_in_region: bool,
    pub(super) region_note: RegionNote,
    tls: Option<ClientTls>,
    login: Option<Login>,
}

impl Session {
    pub(crate) fn new(mut global: Global) -> Result<Self, Failure> {
        let out = Output { json: global.flags.json };
        let endpoints = Endpoints::read(&global.endpoints);
        let endpoints = endpoints.map_err(|e| Failure::Usage(format!("--endpoints: {e}")))?;
        global.endpoints = endpoints.addresses;
        global.tls.tls = global.tls.tls || endpoints.tls;
        let tls = global.tls.load().map_err(|e| Failure::Usage(e.to_string()))?;
        let login = global.login.load().map_err(|e| Failure::Usage(e.to_string()))?;
        Ok(Self {
            global,
            out,
            connected: None,
            home: Home::default(),
            mapped_at: Nanos::ZERO,
            clock: OsClock::new(),
            is_in_region: false,
            region_note: RegionNote::default(),
            tls,
            login,
        })
    }

    /// The client's options for these endpoints.
    #[must_use]
    pub fn options(&self, endpoints: &[String]) -> ClientOptions {
        let mut options = ClientOptions::new(endpoints);
        options.timeout = self.global.timeout;
        options.connect_timeout = self.global.timeout.min(options.connect_timeout);
        options.name = format!("beachctl {}", beachdb_base::VERSION);
        options.cluster = self.global.cluster.clone().unwrap_or_default();
        options.tls.clone_from(&self.tls);
        options.login.clone_from(&self.login);
        options
    }

    /// Opens a separate connection to one node of this session's cluster.
    pub(crate) fn connect(&self, endpoint: &str) -> Result<Client, ClientError> {
        let client = Client::with_options(self.options(&[endpoint.to_owned()]))?;
        // If the user gave only this endpoint, a restored copy there has replaced the cluster.
        let is_only = self.global.endpoints == [endpoint];
        // The first node that has answered may belong to an abandoned cluster.
        let is_candidate =
            !self.home.is_confirmed() && self.global.endpoints.iter().any(|at| at == endpoint);
        if !is_candidate {
            self.home.check(&client, is_only)?;
        }
        self.region_note.give(&client);
        Ok(client)
    }

    /// Sets whether the next command shows only the region of the endpoints. If there are several,
    /// its first connection then says so.
    pub(crate) fn shows_one_region(&self, shows_one: bool) {
        self.region_note.0.store(shows_one && self.global.region.is_none(), Ordering::Relaxed);
    }

    /// The router, connected on first use and kept.
    ///
    /// Without `--exactly-once`, a write whose answer is lost is unknown, and not sent again: a
    /// session costs a commit, and a shell loop of short ones would drive the sessions of others
    /// out of the cluster's memory.
    pub fn regions(&mut self) -> Result<&mut Regions, ClientError> {
        if self.connected.is_none() {
            self.connected =
                Some(Regions::in_cluster(self.options(&self.global.endpoints), &self.home)?);
            self.mapped_at = self.clock.now();
        }
        let regions = self.connected.as_mut().expect("made above");
        if self.region_note.0.load(Ordering::Relaxed) {
            self.region_note.give(regions.last_client());
        }
        regions.explain(self.global.flags.explain);
        regions.set_exactly_once(self.global.flags.exactly_once);
        Ok(regions)
    }

    /// The connection to the region of the last request. A command begins with the region of the
    /// endpoints.
    pub fn client(&mut self) -> Result<&mut Client, ClientError> {
        Ok(self.regions()?.last_client())
    }

    /// The router with a recent map, for commands that cannot follow `MOVED`. A prompt may be older
    /// than a split.
    pub(crate) fn mapped_regions(&mut self) -> Result<&mut Regions, ClientError> {
        let now = self.clock.now();
        if let Some(regions) = &mut self.connected
            && now.since(self.mapped_at) > MAP_AGE_NS
        {
            regions.reconnect();
            self.mapped_at = now;
        }
        self.client()?;
        self.regions()
    }

    /// The connection to the region that has `key`.
    pub(crate) fn client_for(&mut self, key: &[u8]) -> Result<&mut Client, ClientError> {
        let regions = self.mapped_regions()?;
        let owner = regions.map().owner(key).map_or(regions.home(), |owner| owner.id);
        regions.client(owner)
    }

    /// A session like this one, for these endpoints of one region.
    pub(crate) fn at(&self, region: RegionId, endpoints: Vec<String>) -> Self {
        let global = Global { endpoints, region: Some(region.0), ..self.global.clone() };
        Self { global, is_in_region: true, ..self.sibling() }
    }

    /// A session like this one, for all known addresses of a region.
    pub(crate) fn in_region(&self, region: &Region) -> Self {
        self.at(region.id, region.endpoints())
    }

    /// A session like this one, with its own connections.
    pub(crate) fn sibling(&self) -> Self {
        Self {
            global: self.global.clone(),
            out: self.out,
            connected: None,
            home: self.home.clone(),
            mapped_at: Nanos::ZERO,
            clock: OsClock::new(),
            is_in_region: self.is_in_region,
            region_note: self.region_note.clone(),
            tls: self.tls.clone(),
            login: self.login.clone(),
        }
    }

    /// Closes the connections. The next request connects to the first endpoint that replies.
    pub(crate) fn disconnect(&mut self) {
        self.connected = None;
    }
}

/// Whether a command shows one region, and has yet to say which. Clones share it.
#[derive(Clone, Default)]
pub(super) struct RegionNote(Arc<AtomicBool>);

impl RegionNote {
    pub fn give(&self, client: &Client) {
        let region = client.server().and_then(|hello| hello.region()).filter(|id| id.is_valid());
        if let Some(region) = region
            && self.0.swap(false, Ordering::Relaxed)
        {
            eprintln!(
                "beachctl: this command covers only region {region}; choose another with --region N"
            );
        }
    }
}
