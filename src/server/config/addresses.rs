//! The addresses among the settings: where this node listens, where others reach it, and the
//! members of a new cluster.

use super::settings::{
    ADVERTISE, ADVERTISE_PEER, HTTP, INITIAL_CLUSTER, JOIN, Key, LISTEN, NODE_ID, PEER_LISTEN,
    TLS_AUTO, TLS_CERT,
};
use super::{ConfigError, Formation, Purpose, Values, bad};
use crate::net::listeners::{Endpoint, LOCAL, Place, Security};
use crate::net::url::Url;
use beachdb_base::NodeId;
use beachdb_base::address::{Address, AddressError};
use beachdb_base::limits;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs};

/// Resolves an address to an IP address.
pub(super) type Resolve = fn(&Address<'_>) -> Result<SocketAddr, String>;

/// Where the ports listen. The peer port has at least one address.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Addresses {
    pub listen: Vec<SocketAddr>,
    pub peer: Vec<SocketAddr>,
    /// Empty if the HTTP pages are off.
    pub http: Vec<SocketAddr>,
    /// The sockets of `--listen-urls`. Only the first region has those for Unix.
    pub listen_urls: Vec<Endpoint>,
    /// The sockets of `--http-urls`, which only the first region has.
    pub http_urls: Vec<Endpoint>,
    /// Whether 0.0.0.0 includes IPv6, as in Go.
    pub is_dual_stack: bool,
}

impl Addresses {
    /// The first TCP address for clients. Its port is 0 if there is none.
    pub fn first_for_clients(&self) -> SocketAddr {
        let further = self.listen_urls.iter().filter_map(Endpoint::tcp);
        self.listen.iter().copied().chain(further).next().unwrap_or(LOCAL)
    }

    /// Where a browser on this machine finds the live page.
    pub(crate) fn page_url(&self) -> Option<String> {
        let plain = self.http.iter().map(|at| (*at, Security::Plain));
        let further = self.http_urls.iter().filter_map(|url| Some((url.tcp()?, url.security)));
        let (mut at, security) = plain.chain(further).find(|(at, _)| at.port() != 0)?;

        // Some browsers refuse the address that means all interfaces.
        if at.ip().is_unspecified() {
            at.set_ip(if at.is_ipv4() { LOCAL.ip() } else { Ipv6Addr::LOCALHOST.into() });
        }
        let scheme = if security == Security::Tls { "https" } else { "http" };
        Some(format!("{scheme}://{at}/"))
    }
}

/// Where a port listens. Two names with the same address count once.
pub(super) fn listens(
    (setting, list): (&'static str, &str),
    resolve: Resolve,
) -> Result<Vec<SocketAddr>, ConfigError> {
    let mut all = Vec::new();
    for text in list.split(',') {
        if text.trim_ascii().is_empty() && text != list {
            return Err(bad(setting, list, "an address is missing next to a `,`"));
        }
        let address = listens_at(setting, text, resolve)?;
        if address.port() == 0 || !all.contains(&address) {
            all.push(address);
        }
    }
    Ok(all)
}

/// The sockets in a list of URLs.
pub(super) fn endpoints(
    s: &Values,
    key: &Key<String>,
    resolve: Resolve,
) -> Result<Vec<Endpoint>, ConfigError> {
    let setting = key.setting.name;
    let mut all = Vec::new();
    for text in s.list(key) {
        let Url { is_tls, is_unix, address } =
            Url::parse(&text).map_err(|why| bad(setting, &text, why))?;
        if is_tls && s.find(&TLS_CERT).is_none() && !s.get(&TLS_AUTO) {
            return Err(bad(setting, &text, "this URL requires --tls-cert and --tls-key"));
        }

        let place = if is_unix {
            Place::Unix(address.into())
        } else {
            Place::Tcp(listens_at(setting, &address, resolve)?)
        };
        let security = if is_tls { Security::Tls } else { Security::Plain };
        all.push(Endpoint { place, security });
    }
    Ok(all)
}

fn listens_at(
    setting: &'static str,
    text: &str,
    resolve: Resolve,
) -> Result<SocketAddr, ConfigError> {
    let address = Address::parse(text).map_err(|e| match e {
        AddressError::NoPort { .. } if setting == "http" => {
            bad(setting, text, format!("{e}, or `off`"))
        }
        _ => bad(setting, text, e),
    })?;
    resolve(&address).map_err(|why| bad(setting, text, why))
}

/// Two ports of a node cannot listen at one address. Takes the settings with their values.
pub(super) fn check_apart(ports: [(&'static str, &str); 3]) -> Result<(), ConfigError> {
    let each = ports
        .into_iter()
        .enumerate()
        .flat_map(|(at, (setting, list))| list.split(',').map(move |text| (at, setting, text)));
    for (at, setting, text) in each {
        let Some(address) = Address::parse(text).ok().filter(|address| address.port != 0) else {
            continue;
        };
        let is_same = |(_, list): &&(&str, &str)| {
            list.split(',').flat_map(Address::parse).any(|other| other.normal() == address.normal())
        };
        if let Some((other, _)) = ports[..at].iter().find(is_same) {
            let why = format!("--{other} has the same address; change one of the ports");
            return Err(bad(setting, text, why));
        }
    }
    Ok(())
}

/// Asks the system.
pub(super) fn resolve(address: &Address<'_>) -> Result<SocketAddr, String> {
    let found = (address.host, address.port).to_socket_addrs().map_err(|e| e.to_string())?;
    one_of(found).ok_or_else(|| "the name does not resolve to an address".to_owned())
}

/// Picks the first address, but `::1` only if there is no other. Many systems list `::1` first for
/// `localhost`, while clients connect to 127.0.0.1.
fn one_of(found: impl Iterator<Item = SocketAddr>) -> Option<SocketAddr> {
    found.min_by_key(|at| at.ip() == Ipv6Addr::LOCALHOST)
}

/// Reads `--initial-cluster` and `--join`. Also returns this node's own address in the list.
pub(super) fn formation(
    s: &Values,
    purpose: Purpose,
) -> Result<(Formation, Option<String>), ConfigError> {
    let me = NodeId(s.get(&NODE_ID));
    let join = s.get(&JOIN);
    let is_restore = purpose != Purpose::Run;
    let Some(text) = s.find(&INITIAL_CLUSTER) else {
        if join && is_restore {
            let why = "a restore creates a single-node cluster; remove this setting and add members later with `beachctl member add`";
            return Err(bad("join", "true", why));
        }
        return Ok((if join { Formation::Join } else { Formation::Alone }, None));
    };
    let refuse = |why: &str| bad("initial-cluster", &text, why);
    if join {
        let why = "not possible with --join: a node either forms a new cluster or waits to be added to one";
        return Err(refuse(why));
    }
    let members = members(&text).map_err(|why| refuse(&why))?;
    let Some(mine) = members.get(&me).cloned() else {
        return Err(refuse(&format!("this node, --node-id {me}, is not in the list")));
    };

    // If each node of a list restored the data, each would lead a cluster of its own.
    let first = text.split(',').flat_map(Address::parse_node).next();
    if is_restore && first.is_none_or(|(node, _)| node != me) {
        let why = "only the first node of this list restores the data; start this node on an \
                   empty directory, and it receives the data from the first one";
        return Err(refuse(why));
    }
    let formation =
        if members.len() == 1 { Formation::Alone } else { Formation::Together(members) };
    Ok((formation, Some(mine)))
}

/// Reads `1=HOST:PORT,2=HOST:PORT`. An empty element is an error: a node may be missing there, and
/// the others would form a cluster without it.
fn members(text: &str) -> Result<BTreeMap<NodeId, String>, String> {
    let mut members = BTreeMap::new();
    let mut taken = BTreeMap::new();
    for element in text.split(',') {
        if element.trim_ascii().is_empty() {
            return Err(match text.trim_ascii() {
                "" => "the list is empty; expected ID=HOST:PEERPORT,...".to_owned(),
                _ => "an entry is missing next to a `,`; remove the `,` or add the node".to_owned(),
            });
        }
        let (node, address) = Address::parse_node(element).map_err(|e| match e {
            // These errors do not quote a part of the list.
            AddressError::Empty | AddressError::PortZero | AddressError::Scheme { .. } => {
                format!("{}: {e}", element.trim_ascii())
            }
            _ => e.to_string(),
        })?;
        if let Some(other) = taken.insert(address.normal(), node).filter(|other| *other != node) {
            return Err(format!("two nodes, {other} and {node}, have the address {address}"));
        }
        if members.insert(node, address.to_string()).is_some() {
            return Err(format!("node {node} is in the list twice"));
        }
    }
    if members.len() > limits::MAX_MEMBERS {
        return Err(format!("a cluster has at most {} members", limits::MAX_MEMBERS));
    }
    Ok(members)
}

/// The advertised address, or `None` for the listen address. `several` is true if the cluster has
/// or will have other nodes.
pub(super) fn advertised(
    s: &Values,
    [key, listen_key]: [&Key<String>; 2],
    listed: Option<String>,
    listen: SocketAddr,
    several: bool,
) -> Result<Option<String>, ConfigError> {
    let (setting, listen_setting) = (key.setting.name, listen_key.setting.name);
    if let Some(text) = s.find(key) {
        let address = Address::parse_remote(&text).map_err(|e| bad(setting, &text, e))?;
        return Ok(Some(address.to_string()));
    }
    if listed.is_none() && several && listen.ip().is_unspecified() {
        return Err(ConfigError::NoAddress { setting, listen_setting, listen });
    }
    Ok(listed)
}

/// Warnings about accepted addresses that other machines or a reader may misunderstand, one
/// sentence each.
pub(super) fn warnings(s: &Values) -> Vec<String> {
    let own = [&LISTEN, &PEER_LISTEN, &HTTP];
    let advertised = [&ADVERTISE, &ADVERTISE_PEER];
    let each = |key: &Key<String>| -> Vec<_> {
        let list = s.find(key).unwrap_or_default();
        let addresses = list.split(',').flat_map(Address::parse);
        addresses.map(|address| (key.setting.name, address.to_string())).collect()
    };
    let listed = s.find(&INITIAL_CLUSTER);
    let listed = listed.iter().flat_map(|list| list.split(','));
    let listed = listed.filter_map(|element| Address::parse_node(element).ok());
    let listed = listed.map(|(_, address)| ("initial-cluster", address.to_string()));
    let advertised: Vec<_> = advertised.into_iter().flat_map(each).chain(listed).collect();
    let mut warnings = Vec::new();
    for (setting, text) in &advertised {
        let host = Address::parse(text).map(|address| address.host);
        if host.is_ok_and(|host| host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())) {
            warnings.push(format!(
                "--{setting} {text}: other machines cannot connect to this address; use one that belongs to this machine"
            ));
        }
    }
    for (setting, text) in own.into_iter().flat_map(each).chain(advertised) {
        if let Ok(address @ Address { host, port, .. }) = Address::parse(&text)
            && address.lacks_brackets()
        {
            let advice = format!("write [{host}]:{port}");
            warnings.push(format!("--{setting} {text} is port {port} of {host}: {advice}"));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_ports_have_different_addresses() {
        let check =
            |peer, http| check_apart([("listen", "a:1"), ("peer-listen", peer), ("http", http)]);
        assert!(check("a:2", "off").is_ok() && check("b:1", "a:0").is_ok());
        let told = check("a:2", "A:2").unwrap_err().to_string();
        assert!(told.starts_with("--http A:2: --peer-listen has the same address"), "{told}");
    }

    /// `beachd` prefers 127.0.0.1 to `::1` if a name has both addresses, because clients connect to
    /// 127.0.0.1.
    #[test]
    fn by_the_name_localhost_it_listens_where_clients_look() {
        let of = |found: &[&str]| one_of(found.iter().map(|at| at.parse().unwrap())).unwrap();
        assert_eq!(of(&["[::1]:7400", "127.0.0.1:7400"]).to_string(), "127.0.0.1:7400");
        assert_eq!(of(&["[::1]:7400"]).to_string(), "[::1]:7400", "there is no other");
        let machine = ["[2001:db8::1]:7400", "192.0.2.1:7400"];
        assert_eq!(of(&machine).to_string(), machine[0], "others may reach it only there");
    }
}
