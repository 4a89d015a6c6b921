//! [`MemberSettings`]: the settings that etcd's flags leave to the data directory.
//!
//! | The data directory | `--initial-cluster-state` | The node |
//! |---|---|---|
//! | is empty | `new` | forms a cluster with the list |
//! | is empty | `existing` | waits until the leader adds it |
//! | is about to be restored | either | plans the others in the list as members |
//! | is from etcdutl | either | uses the list that etcdutl was given |
//! | has an `IDENTITY` | either | keeps its number and its cluster, and takes only addresses |

use super::Directory;
use crate::config::etcd_flags::{Entry, MemberFlags};
use crate::config::settings::{
    ADVERTISE_PEER, CLUSTER_ID, INITIAL_CLUSTER, JOIN, NODE_ID, Setting,
};
use beachdb_base::NodeId;
use beachdb_base::limits::MAX_MEMBERS;
use beachdb_node::handshake::Expectations;

const LONE_IMPORT: &str = "etcdutl was given only one member, so this node forms a cluster without \
    the others in --initial-cluster; add them again with empty directories";

/// The node's number, its cluster, its peer address, and how it becomes a member.
#[derive(Clone, Debug)]
pub(crate) struct MemberSettings {
    node: NodeId,
    cluster_id: Option<String>,
    /// `None` if the member keeps its published address.
    address: Option<String>,
    /// `None` if the node joins.
    list: Option<String>,
    pub expectations: Expectations,
    pub warning: Option<&'static str>,
}

impl MemberSettings {
    /// The table at the top of this module. It looks up names only if the node's URL in the list
    /// is spelled differently from the advertised one.
    pub fn new(
        flags: &MemberFlags,
        is_restore: bool,
        directory: &Directory,
    ) -> Result<Self, String> {
        // A restore or an import replaces the node's data, and so its identity.
        let (identity, imported) = match directory.to_import(is_restore) {
            Some(members) => (None, Some(members)),
            None if is_restore => (None, None),
            None => (directory.identity.as_ref(), directory.imported.iter().flatten().next()),
        };

        // The members of etcdutl replace those in the flags. A single member often has etcdutl's
        // default URL, so it takes the one in the flags.
        let (name, text, warning) = match imported {
            None => (&flags.name, flags.list.clone(), None),
            Some(members) if members.list.len() == 1 => {
                let lists_others = flags.list.as_ref().is_some_and(|list| list.contains(','));
                (&members.name, None, lists_others.then_some(LONE_IMPORT))
            }
            Some(members) => (&members.name, Some(members.list.join(",")), None),
        };
        let list = match &text {
            Some(text) => flags.parse_list(text),
            None => Entry::new(name, &flags.address()).map(|own| vec![own]),
        };
        let listed = list.clone().and_then(|list| flags.own_entry(&list, name));

        // A member must start even if its list is outdated or invalid.
        let (node, address) = match (identity, &listed) {
            (Some(identity), Ok(own)) => (identity.node_id, own.address.clone()),
            (Some(identity), Err(_)) => (identity.node_id, flags.address()),
            (None, Ok(own)) => (own.node, own.address.clone()),
            (None, Err(why)) => return Err(format!("{}: {why}", flags.list_label)),
        };
        // As in etcd, a member that starts without these flags keeps its published address.
        let keeps_address = identity.is_some() && text.is_none() && flags.advertised.is_none();

        // A member finds moved members through the list, and a newly restored one waits for them.
        // A node that has stopped before its cluster was formed still needs the list, too.
        let asks_to_join = flags.is_existing && !is_restore && imported.is_none();
        let has_joined = identity.is_some_and(|identity| identity.joining);
        let may_found = listed.is_ok() && !asks_to_join && !has_joined;
        let others = list.iter().flatten().filter(|it| it.name != *name && it.address != address);
        let mut expectations = Expectations::listing(others.map(|it| it.address.clone()).collect())
            .of_etcd(&flags.name, flags.token.as_deref(), !flags.is_existing);

        // The others compare these names with their `--name`, which may differ from etcdutl's.
        for entry in flags.list.iter().flat_map(|text| flags.parse_list(text)).flatten() {
            expectations.add_name(&entry.address, &entry.name);
        }

        let list = match (list, Entry::new(name, &address)) {
            (Ok(list), Ok(own))
                if may_found || keeps_address || identity.is_some() && list.len() > 1 =>
            {
                Some(numbered(&list, &own, node))
            }
            _ => None,
        };

        Ok(Self {
            node,
            cluster_id: identity.map(|identity| identity.cluster_id.clone()),
            address: if keeps_address { None } else { Some(address) },
            list,
            expectations,
            warning,
        })
    }

    /// Each setting, with its text as a flag if it has one.
    pub fn texts(&self) -> [(&'static Setting, Option<String>); 5] {
        [
            (&NODE_ID.setting, Some(self.node.to_string())),
            (&ADVERTISE_PEER.setting, self.address.clone()),
            (&CLUSTER_ID.setting, self.cluster_id.clone()),
            (&INITIAL_CLUSTER.setting, self.list.clone()),
            (&JOIN.setting, self.list.is_none().then(|| "true".to_owned())),
        ]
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
