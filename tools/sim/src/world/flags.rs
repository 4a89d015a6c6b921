//! [`Flags`]: the command line that the operator gives to one machine.

use super::certificates::{CA, CERT, KEY};
use crate::shape::Shape;
use crate::sockets::{ip_of, name_of};
use beachdb_base::RegionId;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The default name of a cluster, which etcd's flags cannot change.
pub const DEFAULT_NAME: &str = "beachdb";
/// `--max-connections` under BeachDB's own flags. It is low, so that a small crowd reaches it.
pub const MAX_CONNECTIONS: usize = 32;

pub const DATA_DIR: &str = "/simulated/data";

const CLIENT_PORT: u16 = 7400;
const HTTP_PORT: u16 = 7402;
const FIRST_PEER_PORT: u16 = 10_000;

/// The client port of a region on a machine.
pub fn client_socket(slot: usize, region: RegionId) -> SocketAddr {
    SocketAddr::new(ip_of(slot), RegionId::FIRST.port_of(region, CLIENT_PORT).expect("it is low"))
}

/// How a node with an empty directory gets its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Intent {
    /// It founds a cluster with the nodes of its list.
    Found,
    /// It waits until a leader adds it.
    Join,
}

/// Who runs a node. Under etcd's flags, each owner has its own names, and perhaps a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owner {
    /// The operator whose cluster the tasks maintain.
    Production,
    Staging,
    Retired,
}

/// The choices that are the same on all machines of a run.
#[derive(Clone, Copy, Debug)]
pub struct Deployment {
    pub uses_tls: bool,
    /// Members know each other by names, and not by IP addresses.
    pub uses_names: bool,
    pub has_batches: bool,
    /// etcd's flags include `--initial-cluster-token`.
    pub has_tokens: bool,
    /// A small crowd reaches the limits on connections and memory.
    pub has_low_limits: bool,
}

/// The settings that differ between the machines.
#[derive(Clone, Debug)]
pub struct Flags {
    slot: usize,
    /// The slot from which the node has its number and its name.
    pub home: usize,
    pub owner: Owner,
    deployment: Deployment,
    peer_port: u16,
    pub dir: String,
    /// The node runs as `beachd etcd`.
    pub is_etcd: bool,
    pub cluster_name: &'static str,
    pub intent: Intent,
    /// `--move-leader`.
    pub moves_leader: bool,
    /// `--initial-cluster`: the peer address of each slot.
    pub list: BTreeMap<usize, String>,
}

impl Flags {
    pub fn new(slot: usize, deployment: Deployment) -> Self {
        Self {
            slot,
            home: slot,
            owner: Owner::Production,
            deployment,
            peer_port: FIRST_PEER_PORT,
            dir: DATA_DIR.into(),
            is_etcd: false,
            cluster_name: DEFAULT_NAME,
            intent: Intent::Join,
            moves_leader: true,
            list: BTreeMap::new(),
        }
    }

    pub const fn client_socket(&self) -> SocketAddr {
        SocketAddr::new(ip_of(self.slot), CLIENT_PORT)
    }

    pub const fn peer_socket(&self) -> SocketAddr {
        SocketAddr::new(ip_of(self.slot), self.peer_port)
    }

    pub const fn http_socket(&self) -> SocketAddr {
        SocketAddr::new(ip_of(self.slot), HTTP_PORT)
    }

    /// The address that the other members dial.
    pub fn peer_address(&self) -> String {
        self.deployment.address_of(self.slot, self.peer_port)
    }

    /// Moves the peer port to an address that no node has had.
    pub fn change_address(&mut self) {
        self.peer_port += 1;
        if self.list.contains_key(&self.slot) {
            self.list.insert(self.slot, self.peer_address());
        }
    }

    /// The words that start the node.
    pub fn command(&self, shape: &Shape) -> Vec<String> {
        let program = if self.is_etcd { "etcd" } else { "beachd" };
        [vec![program.to_owned()], self.settings(shape)].concat()
    }

    /// The words that restore `from` into the data directory, without a start.
    pub fn restore_command(&self, shape: &Shape, from: &str, bump_revision: u64) -> Vec<String> {
        let mut words =
            ["beachd", "restore", "--no-start", "--from", from].map(String::from).to_vec();
        if bump_revision > 0 {
            words.push(format!("--bump-revision={bump_revision}"));
        }
        if self.is_etcd {
            words.push("--".into());
        }
        [words, self.settings(shape)].concat()
    }

    /// The list in etcd's form: `NAME=URL` for each member.
    pub fn etcd_list(&self) -> Vec<String> {
        let entry = |(slot, address): (&usize, &String)| {
            format!("{}={}", self.name_of(*slot), self.deployment.url_of(address))
        };
        self.list.iter().map(entry).collect()
    }

    pub fn member_name(&self) -> String {
        self.name_of(self.home)
    }

    /// Clusters with tokens need no names of their own.
    fn name_of(&self, slot: usize) -> String {
        let owner = if self.deployment.has_tokens { Owner::Production } else { self.owner };
        format!("{owner:?}-{}", slot + 1)
    }

    fn settings(&self, shape: &Shape) -> Vec<String> {
        let settings = if self.is_etcd { self.of_etcd(shape) } else { self.of_beachdb(shape) };
        settings.into_iter().map(|(name, value)| format!("--{name}={value}")).collect()
    }

    fn of_beachdb(&self, shape: &Shape) -> Vec<(&'static str, String)> {
        let mut settings = vec![
            ("data-dir", self.dir.clone()),
            ("cluster-id", self.cluster_name.to_owned()),
            ("node-id", (self.home + 1).to_string()),
            ("listen", self.client_socket().to_string()),
            ("peer-listen", self.peer_socket().to_string()),
            ("advertise-peer", self.peer_address()),
            ("http", self.http_socket().to_string()),
            ("heartbeat", format!("{}ms", shape.heartbeat_ns / 1_000_000)),
            ("election-timeout", format!("{}ms", shape.election_timeout_ns / 1_000_000)),
            ("move-leader", self.moves_leader.to_string()),
            ("lease-reads", shape.lease.to_string()),
        ];
        if self.deployment.has_low_limits {
            settings.push(("max-connections", MAX_CONNECTIONS.to_string()));
            settings.push(("request-memory", "160MiB".to_owned()));
        }

        let list = self.list.iter().map(|(slot, address)| format!("{}={address}", slot + 1));
        match self.intent {
            Intent::Join => settings.push(("join", "true".into())),
            Intent::Found if self.list.is_empty() => {}
            Intent::Found => settings.push(("initial-cluster", list.collect::<Vec<_>>().join(","))),
        }

        if self.deployment.uses_tls {
            let client = [("tls-cert", CERT), ("tls-key", KEY), ("tls-client-ca", CA)];
            let peer = [("peer-tls-cert", CERT), ("peer-tls-key", KEY), ("peer-tls-ca", CA)];
            settings.extend(client.into_iter().chain(peer).map(|(name, path)| (name, path.into())));
        } else {
            settings.push(("insecure", "true".into()));
        }
        settings
    }

    fn of_etcd(&self, shape: &Shape) -> Vec<(&'static str, String)> {
        let url_of = |socket: SocketAddr| self.deployment.url_of(&socket.to_string());
        let state = if self.intent == Intent::Join { "existing" } else { "new" };
        let mut settings = vec![
            ("name", self.member_name()),
            ("data-dir", self.dir.clone()),
            ("listen-client-urls", url_of(self.client_socket())),
            ("advertise-client-urls", url_of(self.client_socket())),
            ("listen-peer-urls", url_of(self.peer_socket())),
            ("initial-advertise-peer-urls", self.deployment.url_of(&self.peer_address())),
            ("listen-metrics-urls", format!("http://{}", self.http_socket())),
            ("initial-cluster-state", state.to_owned()),
            ("heartbeat-interval", (shape.heartbeat_ns / 1_000_000).to_string()),
            ("election-timeout", (shape.election_timeout_ns / 1_000_000).to_string()),
        ];
        if !self.list.is_empty() {
            settings.push(("initial-cluster", self.etcd_list().join(",")));
        }
        if self.deployment.has_tokens {
            settings.push(("initial-cluster-token", format!("{:?}", self.owner)));
        }

        if self.deployment.uses_tls {
            let client = [("cert-file", CERT), ("key-file", KEY), ("trusted-ca-file", CA)];
            let peer =
                [("peer-cert-file", CERT), ("peer-key-file", KEY), ("peer-trusted-ca-file", CA)];
            settings.extend(client.into_iter().chain(peer).map(|(name, path)| (name, path.into())));
        }
        settings
    }
}

impl Deployment {
    /// How the members write the address of a port on a machine.
    pub fn address_of(self, slot: usize, port: u16) -> String {
        if self.uses_names {
            format!("{}:{port}", name_of(slot))
        } else {
            SocketAddr::new(ip_of(slot), port).to_string()
        }
    }

    pub fn url_of(self, address: &str) -> String {
        let scheme = if self.uses_tls { "https" } else { "http" };
        format!("{scheme}://{address}")
    }
}
