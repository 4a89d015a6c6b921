//! The listening sockets. They are bound before anything else is done.

use super::{HTTP, LISTEN};
use crate::net::listeners::Listeners;
use crate::observation::http::HttpPort;
use crate::settings::config::Addresses;
use crate::{ServerError, peers};
use beachdb_env::os::deepen_backlog;
use mio::net::TcpListener;
use mio::{Interest, Poll, Token};
use std::net::SocketAddr;

/// The sockets that are open before the node is.
pub struct Ports {
    /// The client port.
    pub listener: Listeners,
    /// The peer port; [`Peers`](peers::Peers) takes it.
    pub peer: Listeners,
    /// The HTTP port.
    pub http: Option<HttpPort>,
}

impl Ports {
    /// Binds all, so that a port in use is found before the data directory is touched.
    pub fn bind(poll: &Poll, at: &Addresses) -> Result<Self, ServerError> {
        let open_one = |what, address, token| -> Result<TcpListener, ServerError> {
            let failed = |source| ServerError::Bind { what, address, source };
            let mut listener = TcpListener::bind(address).map_err(failed)?;
            if token != HTTP
                && let Err(e) = deepen_backlog(&listener)
            {
                log::warn!("start: cannot enlarge the listen queue error={:?}", e.to_string());
            }
            poll.registry().register(&mut listener, Token(token), Interest::READABLE)?;
            Ok(listener)
        };
        let open = |what, addresses: &[SocketAddr], token| {
            let sockets = addresses.iter().map(|address| open_one(what, *address, token));
            sockets.collect::<Result<_, _>>().map(Listeners::new)
        };
        let listener = open("client port (--listen)", &at.listen, LISTEN)?;
        let peer = open("peer port (--peer-listen)", &at.peer, peers::LISTEN)?;
        let http = match at.http.is_empty() {
            true => None,
            false => Some(HttpPort::new(open("HTTP port (--http)", &at.http, HTTP)?, HTTP)),
        };
        Ok(Self { listener, peer, http })
    }

    /// Where they listen, with the ports that the system has picked.
    pub fn addresses(&self) -> std::io::Result<Addresses> {
        let http = self.http.as_ref().map(|http| http.listeners().local_addrs()).transpose()?;
        Ok(Addresses {
            listen: self.listener.local_addrs()?,
            peer: self.peer.local_addrs()?,
            http: http.unwrap_or_default(),
        })
    }
}
