//! `beachd health`: asks the node on this machine whether it is alive. The health check of a
//! container runs it.
//!
//! It asks for `/healthz`, as `curl` would. A node that has lost its quorum counts as alive,
//! because a restart would not help.

use beachdb_base::address::Address;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// A node that takes longer to answer is not alive.
const PATIENCE: Duration = Duration::from_secs(3);

/// The arguments of `beachd health`.
#[derive(clap::Args, Clone, PartialEq, Eq, Debug)]
#[command(
    after_help = "Exit codes: 0 alive, or the HTTP port is off; 1 not alive or not reachable; 2 usage error."
)]
pub struct HealthArgs {
    /// Address where the node serves /healthz
    #[arg(long, env = "BEACHD_HTTP", value_name = "HOST:PORT", default_value = "127.0.0.1:7402")]
    pub http: String,
}

/// Asks once.
///
/// # Errors
/// The node is not alive.
pub fn run(args: &HealthArgs) -> Result<(), String> {
    // The daemon takes a list in the same variable.
    let http = args.http.split(',').next().unwrap_or_default();
    if http == "off" {
        // Otherwise a container engine would keep restarting a node whose HTTP port is off.
        return Ok(());
    }
    let answer = ask(http).map_err(|error| format!("{http}/healthz: {error}"))?;
    if answer == b"HTTP/1.1 200" {
        return Ok(());
    }
    let answer = String::from_utf8_lossy(&answer);
    Err(format!("{http}/healthz: expected HTTP/1.1 200, found {answer:?}"))
}

/// The beginning of the answer, up to the status.
fn ask(http: &str) -> io::Result<Vec<u8>> {
    let mut answer = vec![0; b"HTTP/1.1 200".len()];
    get(http, "/healthz")?.read_exact(&mut answer)?;
    Ok(answer)
}

/// Requests a page, and returns the socket on which the answer arrives.
pub(super) fn get(http: &str, path: &str) -> io::Result<TcpStream> {
    let mut last =
        io::Error::new(io::ErrorKind::NotFound, "the name does not resolve to an address");
    let Address { host, port, .. } =
        Address::parse(http).map_err(|e| io::Error::new(io::ErrorKind::InvalidInput, e))?;
    for address in (host, port).to_socket_addrs()? {
        let mut socket = match TcpStream::connect_timeout(&address, PATIENCE) {
            Ok(socket) => socket,
            Err(e) => {
                last = e;
                continue;
            }
        };
        socket.set_read_timeout(Some(PATIENCE))?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: {http}\r\n\r\n");
        socket.write_all(request.as_bytes())?;
        return Ok(socket);
    }
    Err(last)
}
