//! The node's number, and how it becomes a member.
//!
//! A node's number is a hash of its first peer address, so all nodes compute the same numbers from
//! `--initial-cluster`, and `etcdctl member add` can name the number in advance.
//!
//! | The data directory | `--initial-cluster-state` | The node |
//! |---|---|---|
//! | is empty | `new` | forms a cluster with the list |
//! | is empty | `existing` | waits until the leader adds it |
//! | is newly restored | either | plans the others in the list as members |
//! | is from etcdutl | either | uses the list that etcdutl was given |
//! | has an `IDENTITY` | either | keeps its number and its cluster, and takes only addresses |

use super::flags::Flags;
use super::ports::DEFAULT_PEER_ADDRESS;
use super::urls::Urls;
use super::words::Settings;
use beachdb_base::NodeId;
use beachdb_base::access::RosterChange;
use beachdb_base::address::Address;
use beachdb_base::limits::MAX_MEMBERS;
use beachdb_etcd::internal::RestoredMembers;
use beachdb_node::Identity;
use std::net::ToSocketAddrs;

/// A member in `--initial-cluster`, with its first URL.
struct Entry {
    name: String,
    node: NodeId,
    address: String,
}

fn node_at(address: &str) -> Result<NodeId, String> {
    let address = Address::parse_remote(address).map_err(|e| e.to_string())?;
    Ok(RosterChange::node_at(&address))
}

/// Reads `NAME=URL,…`. A name is repeated for each further URL of its member.
fn parse_list(list: &str, listen: &Urls) -> Result<Vec<Entry>, String> {
    let mut entries: Vec<Entry> = Vec::new();
    for element in list.split(',').map(str::trim_ascii).filter(|element| !element.is_empty()) {
        let Some((name, url)) = element.split_once('=') else {
            return Err(format!("expected NAME=URL, found `{element}`"));
        };
        if entries.iter().any(|entry| entry.name == name) {
            continue;
        }
        let address = Urls::parse_like(url, listen)?.addresses.remove(0);
        let node = node_at(&address)?;
        if let Some(other) = entries.iter().find(|entry| entry.node == node) {
            return Err(format!("{} and {name} need different URLs", other.name));
        }
        entries.push(Entry { name: name.to_owned(), node, address });
    }
    if entries.len() > MAX_MEMBERS {
        return Err(format!("a cluster has at most {MAX_MEMBERS} members"));
    }
    Ok(entries)
}

/// Whether two addresses resolve to the same socket. Blocks.
fn resolve_alike(one: &str, other: &str) -> bool {
    let [one, other] = [one, other]
        .map(|address| address.to_socket_addrs().map(Vec::from_iter).unwrap_or_default());
    one.iter().any(|address| other.contains(address))
}

/// Finds this node in the list. Its URL must be one of the advertised ones, if there are any.
fn own_entry<'a>(
    list: &'a [Entry],
    name: &str,
    advertised: Option<&Urls>,
) -> Result<&'a Entry, String> {
    let own = list.iter().find(|entry| entry.name == name);
    let own = own.ok_or_else(|| format!("this member, --name {name}, is not in the list"))?;
    let is_own =
        |address: &String| node_at(address) == Ok(own.node) || resolve_alike(address, &own.address);
    match advertised.is_none_or(|urls| urls.addresses.iter().any(is_own)) {
        true => Ok(own),
        false => Err(format!("the URL of {name} is not in --initial-advertise-peer-urls")),
    }
}

/// What is known about the node besides the flags of its membership.
pub struct Member<'a> {
    pub name: &'a str,
    /// Where its peer port listens.
    pub listen: &'a Urls,
    /// From its data directory.
    pub identity: Option<Identity>,
    pub imported: Option<RestoredMembers>,
    pub is_restore: bool,
}

impl Member<'_> {
    /// Adds the node's number, its peer address, and either the list or `--join`.
    pub fn translate(self, flags: &mut Flags, out: &mut Settings) {
        let Self { name, listen, identity, imported, is_restore } = self;
        let advertised =
            flags.parse("initial-advertise-peer-urls", |list| Urls::parse_like(list, listen));
        let address = match &advertised {
            Some(urls) => urls.addresses[0].clone(),
            None => listen.reachable(DEFAULT_PEER_ADDRESS),
        };
        let is_existing = flags.parse("initial-cluster-state", |state| match state {
            "new" | "existing" => Ok(state == "existing"),
            _ => Err("expected new or existing".into()),
        });
        let joins = is_existing == Some(true) && !is_restore && imported.is_none();
        let mut list = flags.take("initial-cluster");
        if let Some(imported) = &imported {
            // A single member often has etcdutl's default URL, so it takes the one in the flags.
            let is_alone = imported.list.len() == 1;
            if is_alone && list.is_some_and(|list| list.contains(',')) {
                flags.warnings.push(
                    "etcdutl was given only one member, so this node forms a cluster without the \
                     others in --initial-cluster; add them again with empty directories"
                        .into(),
                );
            }
            list = if is_alone { None } else { Some(imported.list.join(",")) };
        }
        let name = imported.as_ref().map_or(name, |imported| &imported.name);
        let is_address_given = advertised.is_some() || list.is_some();
        let list = match list {
            Some(list) => parse_list(&list, listen),
            None => node_at(&address)
                .map(|node| vec![Entry { name: name.to_owned(), node, address: address.clone() }]),
        };
        let listed = list.as_ref().map_err(String::clone);
        let listed =
            listed.and_then(|list| Ok((list, own_entry(list, name, advertised.as_ref())?)));
        let node = match (&identity, &listed) {
            (Some(identity), _) => identity.node_id,
            (None, Ok((_, own))) => own.node,
            (None, Err(why)) => return flags.refuse("initial-cluster", why),
        };
        out.push(("node-id", node.to_string()));
        let address = listed.as_ref().map_or(address, |(_, own)| own.address.clone());
        // As in etcd, a member that starts without these flags keeps its published address.
        let has_directory = identity.is_some();
        let keeps_address = has_directory && !is_address_given;
        if !keeps_address {
            out.push(("advertise-peer", address.clone()));
        }
        let has_joined = identity.as_ref().is_some_and(|identity| identity.joining);
        out.extend(identity.map(|identity| ("cluster-id", identity.cluster_id)));

        // A member finds moved members through the list, and a newly restored one waits for them.
        // A node that has stopped before its cluster was formed still needs the list, too.
        let may_found = listed.is_ok() && !joins && !has_joined;
        out.push(match (&list, node_at(&address)) {
            (Ok(list), Ok(hash))
                if may_found || keeps_address || has_directory && list.len() > 1 =>
            {
                let own = Entry { name: name.to_owned(), node: hash, address };
                ("initial-cluster", numbered(list, &own, node))
            }
            _ => ("join", "true".into()),
        });
    }
}

/// The list as `beachd` takes it, with the `own` entry even if the flags have an outdated one.
///
/// This node's `number` differs from the hash of its address if it has moved. Another entry may
/// have that number as its hash, so the two swap.
fn numbered(list: &[Entry], own: &Entry, number: NodeId) -> String {
    let by_address = list.iter().position(|entry| entry.node == own.node);
    let mut entries: Vec<&Entry> = list.iter().collect();
    match by_address.or_else(|| list.iter().position(|entry| entry.name == own.name)) {
        Some(at) => entries[at] = own,
        None => entries.insert(0, own),
    }

    let entries = entries.iter().take(MAX_MEMBERS).map(|Entry { node, address, .. }| match *node {
        node if node == own.node => format!("{number}={address}"),
        node if node == number => format!("{}={address}", own.node),
        node => format!("{node}={address}"),
    });
    entries.collect::<Vec<_>>().join(",")
}
