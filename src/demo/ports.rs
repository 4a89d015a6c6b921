//! [`Ports`]: finds a set of free ports, and opens those that the demo itself serves.

use crate::state::{NODES, Port, State};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};

/// The distance between two sets of ports. One set spans about 300.
const STEP: u16 = 1_000;

pub struct Ports {
    /// A new state with the chosen addresses.
    pub state: State,
    pub clients: TcpListener,
    pub browsers: TcpListener,
    /// The proxy of each node.
    pub proxies: Vec<(u64, TcpListener)>,
}

impl Ports {
    /// Opens the first free one of `attempts` sets, of which the lowest begins at `first`.
    pub fn open(first: u16, attempts: usize) -> Result<Self, String> {
        match Self::bind(State::new(first)) {
            Ok(ports) => Ok(ports),
            Err((address, error)) if error.kind() != ErrorKind::AddrInUse => {
                Err(format!("cannot listen on {address}: {error}. Choose other ports with --port"))
            }
            Err(_) if attempts > 1 => Self::open(first + STEP, attempts - 1),
            Err((address, _)) => Err(format!(
                "port {} is in use, perhaps by another beachd. Stop that program, or choose other \
                 ports, for example with beachd demo --port 8400",
                address.port()
            )),
        }
    }

    fn bind(state: State) -> Result<Self, (SocketAddr, io::Error)> {
        let listen = |node, port| {
            let address = state.address(node, port);
            TcpListener::bind(address).map_err(|error| (address, error))
        };

        let clients = listen(0, Port::Client)?;
        let browsers = listen(0, Port::Http)?;
        let mut proxies = Vec::new();
        for node in NODES {
            // The node opens these itself.
            for own in [Port::Client, Port::Peer, Port::Http] {
                drop(listen(node, own)?);
            }
            proxies.push((node, listen(node, Port::Proxy)?));
        }
        Ok(Self { state, clients, browsers, proxies })
    }
}
