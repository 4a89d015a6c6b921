//! A service that counts visits. Its three copies replicate the counts among themselves, and need
//! no other program. Any one of them may fail. Start each copy in its own terminal:
//!
//! ```sh
//! PEERS=1=127.0.0.1:7411,2=127.0.0.1:7421,3=127.0.0.1:7431
//! cargo run --example visits 1 127.0.0.1:8001 $PEERS
//! cargo run --example visits 2 127.0.0.1:8002 $PEERS
//! cargo run --example visits 3 127.0.0.1:8003 $PEERS
//! ```
//!
//! Then `echo beach | nc -N 127.0.0.1 8002` counts a visit of `beach`, and prints the new count.

#![expect(clippy::disallowed_methods, reason = "a service with threads of its own")]

use beachdb::client::{Client, ClientOptions, Expect, Session};
use beachdb::server::{Server, ServerConfig};
use std::error::Error;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [number, address, peers] = &args[..] else {
        return Err("usage: visits NUMBER HOST:PORT 1=HOST:PORT,2=HOST:PORT,3=HOST:PORT".into());
    };
    let own_peer = peers.split(',').find_map(|peer| peer.strip_prefix(&format!("{number}=")));

    // Only this copy talks to its node, so any free port will do for clients.
    let config = ServerConfig::new(format!("visits-{number}"))
        .set("node-id", number)
        .set("initial-cluster", peers)
        .set("peer-listen", own_peer.ok_or("the list of peers lacks this number")?)
        .set("listen", "127.0.0.1:0")
        .set("http", "off")
        .set("memory", "256MiB");
    let server = Server::start(config)?;
    let listener = TcpListener::bind(address)?;
    server.wait_until_ready(Duration::MAX)?;

    let node = server.client_address();
    println!("copy {number} serves {address}, and its node serves {node}");
    thread::spawn(move || {
        for visitor in listener.incoming().flatten() {
            thread::spawn(move || {
                if let Err(error) = serve(&visitor, node) {
                    eprintln!("a connection has failed: {error}");
                }
            });
        }
    });

    // A copy whose node has failed is of no use.
    server.wait_for_end(Duration::MAX).map_or(Ok(()), |error| Err(error.into()))
}

/// Counts a visit for each line, which names the place.
fn serve(mut visitor: &TcpStream, node: SocketAddr) -> Result<(), Box<dyn Error>> {
    let mut client = Client::with_options(ClientOptions {
        // The local node forwards writes to the leader.
        follow_leader: false,
        // This outlasts an election.
        timeout: Duration::from_secs(20),
        ..ClientOptions::new([node.to_string()])
    })?;
    // In a session, a write counts exactly once, even if the leader dies before its reply.
    let mut writer = client.sibling();
    let mut session = writer.session()?;

    for place in BufReader::new(visitor).lines() {
        match count_visit(&mut client, &mut session, place?.as_bytes()) {
            Ok(count) => writeln!(visitor, "{count}")?,
            Err(error) => writeln!(visitor, "error: {error}")?,
        }
    }
    Ok(())
}

fn count_visit(
    client: &mut Client,
    session: &mut Session<'_>,
    place: &[u8],
) -> Result<u64, Box<dyn Error>> {
    loop {
        let (count, unchanged) = match client.get(place)? {
            Some(old) => (str::from_utf8(&old.value)?.parse::<u64>()? + 1, Expect::Seq(old.seq)),
            None => (1, Expect::Absent),
        };

        match session.put_if(place, count.to_string().as_bytes(), unchanged) {
            Ok(_) => return Ok(count),
            // Another visitor was faster.
            Err(error) if error.failed_condition().is_some() => {}
            Err(error) => return Err(error.into()),
        }
    }
}
