//! Ports that a test must know before a program listens on them, or across its restart. All other
//! servers listen on port 0 and report their address.
//!
//! A reservation is a socket with `SO_REUSEADDR` that is bound and never listens. Linux assigns its
//! port to no other listener or connection. A server that names the port and sets the same option
//! can listen there. Without such a server, the port refuses connections.

use beachdb_base::region::PORT_STEP;
use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

/// The hard limit of macOS is usually infinite, but it may refuse a soft limit above this one.
const MACOS_OPEN_FILES: u64 = 10_240;

/// The system assigns no ports this low, so a listener on port 0 cannot take those of a region.
const FIRST_REGION_PORT: u16 = 23_471;

/// Reserves a port of 127.0.0.1 until this process ends.
pub fn reserve_address() -> SocketAddr {
    reserve_address_on(Ipv4Addr::LOCALHOST)
}

/// Reserves a port of `host` until this process ends.
#[cfg(target_os = "linux")]
pub fn reserve_address_on(host: Ipv4Addr) -> SocketAddr {
    // A test program can have more reservations than the usual soft limit allows.
    raise_open_file_limit();

    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((host, 0)).into()).expect("an address of this machine");
    socket.set_reuse_address(true).unwrap();
    let address = socket.local_addr().unwrap().as_socket().expect("an IP address");
    std::mem::forget(socket);
    address
}

/// Finds a free port of `host`. macOS does not let a server share the address of a reservation, so
/// another process may take the port first.
#[cfg(not(target_os = "linux"))]
pub fn reserve_address_on(host: Ipv4Addr) -> SocketAddr {
    raise_open_file_limit();
    let listener = std::net::TcpListener::bind((host, 0)).expect("an address of this machine");
    listener.local_addr().expect("it is bound")
}

/// Reserves three ports until this process ends, and the corresponding ports of further regions.
pub fn reserve_for_regions() -> [SocketAddr; 3] {
    // No other test has this host, because it contains the number of a reserved port.
    let [high, low] = reserve_address().port().to_be_bytes();
    let own_host = Ipv4Addr::new(127, high, low, 1);

    // macOS has only 127.0.0.1, which has room for 33 nodes.
    let ports = claim_region_ports(own_host).or_else(|| claim_region_ports(Ipv4Addr::LOCALHOST));
    ports.expect("other tests have all ports for regions")
}

/// Claims three consecutive TCP ports below those of region 2. The claim is a UDP socket with the
/// first number, which excludes the tests of all processes, but not the node.
fn claim_region_ports(host: Ipv4Addr) -> Option<[SocketAddr; 3]> {
    for slot in 0..PORT_STEP as u16 / 3 {
        let first = FIRST_REGION_PORT + 3 * slot;
        if let Ok(claim) = UdpSocket::bind((host, first)) {
            std::mem::forget(claim);
            return Some([0, 1, 2].map(|offset| (host, first + offset).into()));
        }
    }
    None
}

/// Raises this process's open-file limit to the hard limit, and returns it.
pub fn raise_open_file_limit() -> u64 {
    let (_, hard) = getrlimit(RLIMIT_NOFILE).unwrap();
    let soft = if cfg!(target_os = "macos") { hard.min(MACOS_OPEN_FILES) } else { hard };
    setrlimit(RLIMIT_NOFILE, soft, hard).unwrap();
    soft
}

#[test]
fn regions_of_nodes_on_one_host_share_no_port() {
    let nodes = [(); 3].map(|()| claim_region_ports(Ipv4Addr::LOCALHOST).unwrap());
    let offsets = nodes.as_flattened().iter().map(|at| i64::from(at.port()) % PORT_STEP);
    assert_eq!(offsets.collect::<std::collections::BTreeSet<_>>().len(), 9);
}

#[cfg(target_os = "linux")]
#[test]
fn reserved_ports_go_only_to_servers_that_name_them() {
    use std::net::{TcpListener, TcpStream};

    let reserved = [(); 200].map(|()| reserve_address());
    for address in reserved {
        let refused = TcpStream::connect(address).unwrap_err();
        assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
        drop(TcpListener::bind(address).unwrap());
    }

    // Without the reservations, dozens of these listeners would get one of the ports.
    for _ in 0..2_000 {
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(!reserved.contains(&other.local_addr().unwrap()));
    }
}
