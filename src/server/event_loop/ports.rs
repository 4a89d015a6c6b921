//! The listening sockets. They are bound before anything else is done.

use super::{HTTP, LISTEN};
use crate::config::Addresses;
use crate::net::listeners::{Endpoint, LOCAL, Listeners, Place, Security};
use crate::{ServerError, peers};
use beachdb_env::net::Network;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

/// The sockets that are open before the node is.
pub struct Ports {
    pub listener: Listeners,
    /// The peer port; [`Peers`](peers::Peers) takes it.
    pub peer: Listeners,
    /// The HTTP port. It has no socket if it is off.
    pub http: Listeners,
}

impl Ports {
    /// Binds all, so that a port in use is found before the data directory is touched. Also returns
    /// the addresses, with the ports that the system has picked. The sockets of clients begin with
    /// queues of `queue_bytes`.
    pub fn bind(
        network: &dyn Network,
        at: &Addresses,
        queue_bytes: Option<usize>,
    ) -> Result<(Self, Addresses), ServerError> {
        let open = |what, token, addresses: &mut Vec<SocketAddr>, urls: &[Endpoint]| {
            let security = if token == HTTP { Security::Plain } else { Security::Tls };
            let own = addresses.iter().map(|at| Endpoint::of_tcp(*at, security));
            let mut listeners =
                Listeners::with_queues(queue_bytes.filter(|_| token != peers::LISTEN));
            let mut bound = Vec::new();
            for endpoint in merge(own.chain(urls.iter().cloned())) {
                let result = listeners.bind(endpoint.clone(), network, token);
                bound.push(result.map_err(|source| bind_error(what, &endpoint, source))?);
            }

            // This comes last, so that a listed IPv6 address keeps its port.
            if at.is_dual_stack {
                bound.into_iter().for_each(|own| add_ipv6(&mut listeners, own, network, token));
            }
            *addresses = listeners.addresses().take(addresses.len()).collect();
            Ok::<_, ServerError>(listeners)
        };

        let mut addresses = at.clone();
        let listener =
            open("client port (--listen)", LISTEN, &mut addresses.listen, &at.listen_urls)?;
        let peer = open("peer port (--peer-listen)", peers::LISTEN, &mut addresses.peer, &[])?;
        let http = open("HTTP port (--http)", HTTP, &mut addresses.http, &at.http_urls)?;
        Ok((Self { listener, peer, http }, addresses))
    }
}

/// Gives each place one socket.
fn merge(endpoints: impl Iterator<Item = Endpoint>) -> Vec<Endpoint> {
    let mut merged: Vec<Endpoint> = Vec::new();
    for new in endpoints {
        let is_fixed = new.tcp().is_none_or(|at| at.port() != 0);
        match merged.iter_mut().find(|old| is_fixed && old.place == new.place) {
            Some(old) if old.security != new.security => old.security = Security::Either,
            Some(_) => {}
            None => merged.push(new),
        }
    }
    merged
}

/// Extends 0.0.0.0 to IPv6. The node also starts on a machine without IPv6.
fn add_ipv6(listeners: &mut Listeners, bound: Endpoint, network: &dyn Network, token: usize) {
    let Some(address) = bound.tcp().filter(|at| at.ip() == Ipv4Addr::UNSPECIFIED) else { return };
    let endpoint = Endpoint { place: Place::AnyIpv6(address.port()), ..bound };
    if let Err(error) = listeners.bind(endpoint, network, token) {
        log::info!("start: a port has only IPv4 at={address} error={:?}", error.to_string());
    }
}

fn bind_error(what: &'static str, at: &Endpoint, mut source: io::Error) -> ServerError {
    if let Place::Unix(path) = &at.place {
        source = io::Error::new(source.kind(), format!("Unix socket {}: {source}", path.display()));
    }
    ServerError::Bind { what, address: at.tcp().unwrap_or(LOCAL), source }
}
