//! [`MemberFlags`]: what etcd's flags say about the node's membership.
//!
//! Their meaning depends on the data directory, so they pass through the command line as one value.
//! The [start plan](crate::config::start_plan) turns them into settings.
//!
//! A node's number is a hash of its first peer address, so all nodes compute the same numbers from
//! `--initial-cluster`, and `etcdctl member add` can name the number in advance.

use super::ports::DEFAULT_PEER_ADDRESS;
use super::urls::Urls;
use beachdb_base::NodeId;
use beachdb_base::access::RosterChange;
use beachdb_base::address::Address;
use beachdb_base::limits::MAX_MEMBERS;
use beachdb_etcd::flags::Flags;
use serde::{Deserialize, Serialize};
use std::net::ToSocketAddrs;

/// The hidden flag that carries etcd's flags of the membership, as JSON.
pub(crate) const MEMBER: &str = "member-flags-of-etcd";
const DEFAULT_TOKEN: &str = "etcd-cluster";

/// A member in `--initial-cluster`, with its first URL.
#[derive(Clone)]
pub(crate) struct Entry {
    pub name: String,
    pub node: NodeId,
    pub address: String,
}

impl Entry {
    pub fn new(name: &str, address: &str) -> Result<Self, String> {
        Ok(Self { name: name.to_owned(), node: node_at(address)?, address: address.to_owned() })
    }
}

fn node_at(address: &str) -> Result<NodeId, String> {
    let address = Address::parse_remote(address).map_err(|e| e.to_string())?;
    Ok(RosterChange::node_at(&address))
}

/// Whether two addresses resolve to the same socket. Blocks if one of them has a name.
fn resolve_alike(one: &str, other: &str) -> bool {
    let [one, other] = [one, other]
        .map(|address| address.to_socket_addrs().map(Vec::from_iter).unwrap_or_default());
    one.iter().any(|address| other.contains(address))
}

/// `--name`, the peer URLs, and the `--initial-cluster` flags.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MemberFlags {
    pub name: String,
    /// `--initial-cluster`, unchecked, because a member also starts with an invalid list.
    pub list: Option<String>,
    /// Whether `--initial-cluster-state` is `existing`.
    pub is_existing: bool,
    /// `--initial-cluster-token`. etcd's default does not count, because it names no cluster.
    pub token: Option<String>,
    /// How a message names the list, which may come from a variable or a file.
    pub list_label: String,
    listen: Urls,
    pub advertised: Option<Urls>,
}

impl MemberFlags {
    /// `listen` has the addresses of the peer port.
    pub(super) fn take(flags: &mut Flags, name: String, listen: Urls) -> Self {
        let advertised =
            flags.parse("initial-advertise-peer-urls", |list| Urls::parse_like(list, &listen));
        let is_existing = flags.parse("initial-cluster-state", |state| match state {
            "new" | "existing" => Ok(state == "existing"),
            _ => Err("expected new or existing".into()),
        });
        Self {
            name,
            list: flags.take("initial-cluster"),
            is_existing: is_existing == Some(true),
            token: flags.take("initial-cluster-token").filter(|it| it != DEFAULT_TOKEN),
            list_label: flags.label("initial-cluster"),
            listen,
            advertised,
        }
    }

    /// The peer address of this node, if no list has one.
    pub fn address(&self) -> String {
        match &self.advertised {
            Some(urls) => urls.addresses[0].clone(),
            None => self.listen.reachable(DEFAULT_PEER_ADDRESS),
        }
    }

    /// Reads `NAME=URL,…`. A name is repeated for each further URL of its member.
    pub fn parse_list(&self, list: &str) -> Result<Vec<Entry>, String> {
        let mut entries: Vec<Entry> = Vec::new();
        for element in list.split(',').map(str::trim_ascii).filter(|element| !element.is_empty()) {
            let Some((name, url)) = element.split_once('=') else {
                return Err(format!("expected NAME=URL, found `{element}`"));
            };
            if entries.iter().any(|entry| entry.name == name) {
                continue;
            }
            let new = Entry::new(name, &Urls::parse_like(url, &self.listen)?.addresses[0])?;
            if let Some(other) = entries.iter().find(|entry| entry.node == new.node) {
                return Err(format!("{} and {name} need different URLs", other.name));
            }
            if entries.len() == MAX_MEMBERS {
                return Err(format!("a cluster has at most {MAX_MEMBERS} members"));
            }
            entries.push(new);
        }
        Ok(entries)
    }

    /// Finds this node in a list. Its URL must be one of the advertised ones, if there are any.
    pub fn own_entry(&self, list: &[Entry], name: &str) -> Result<Entry, String> {
        let Some(own) = list.iter().find(|entry| entry.name == name) else {
            return Err(format!("this member, --name {name}, is not in the list"));
        };
        let is_own = |address: &String| {
            node_at(address) == Ok(own.node) || resolve_alike(address, &own.address)
        };
        match &self.advertised {
            Some(urls) if !urls.addresses.iter().any(is_own) => {
                Err(format!("the URL of {name} is not in --initial-advertise-peer-urls"))
            }
            _ => Ok(own.clone()),
        }
    }
}
