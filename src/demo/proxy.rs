//! Forwards connections: those of clients to a running node, and those between nodes unless one of
//! them is isolated. This needs no firewall, and so no root.

use crate::POLL;
use crate::state::{Port, State};
use beachdb_proto::peer::{self, PeerFrame};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

/// The most connections of one port. Each one has two threads.
const MAX_CONNECTIONS: usize = 256;
/// The longest HELLO of a node, and the time in which it must arrive.
const MAX_HELLO_BYTES: usize = 4 << 10;
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs `serve` on a thread for each connection. An error ends only this connection.
pub fn accept(
    listener: &TcpListener,
    serve: impl Fn(TcpStream) -> io::Result<()> + Send + Sync + 'static,
) {
    let serve = Arc::new(serve);
    for socket in listener.incoming() {
        match socket {
            Ok(socket) if Arc::strong_count(&serve) <= MAX_CONNECTIONS => {
                let serve = Arc::clone(&serve);
                drop(std::thread::Builder::new().spawn(move || serve(socket)));
            }
            Ok(_) => {}
            // No descriptor is left.
            Err(_) => std::thread::sleep(POLL),
        }
    }
}

pub fn serve_clients(state: &Arc<State>, listener: &TcpListener) {
    let state = Arc::clone(state);
    accept(listener, move |client| {
        let connect =
            |node| Some((node, TcpStream::connect(state.address(node, Port::Client)).ok()?));
        let Some((node, server)) = state.reachable().into_iter().find_map(connect) else {
            return Ok(());
        };
        join(&client, &server, || state.reachable().contains(&node))
    });
}

pub fn serve_peers(state: &Arc<State>, node: u64, listener: &TcpListener) {
    let state = Arc::clone(state);
    accept(listener, move |mut dialer| {
        // All nodes have the same IP address, so only the first frame names the sender.
        let hello = first_frame(&mut dialer)?;
        let Ok(PeerFrame::Hello(from)) = peer::decode(hello.clone().into()) else { return Ok(()) };
        let is_open = || !state.is_isolated(node) && !state.is_isolated(from.replica.node.0);
        if !is_open() {
            return Ok(());
        }
        let mut server = TcpStream::connect(state.address(node, Port::Peer))?;
        server.write_all(&hello)?;
        join(&dialer, &server, is_open)
    });
}

fn first_frame(socket: &mut TcpStream) -> io::Result<Vec<u8>> {
    socket.set_read_timeout(Some(HELLO_TIMEOUT))?;
    let mut len = [0; 4];
    socket.read_exact(&mut len)?;
    let mut frame = len.to_vec();
    frame.resize((u32::from_be_bytes(len) as usize).clamp(len.len(), MAX_HELLO_BYTES), 0);
    socket.read_exact(&mut frame[len.len()..])?;
    Ok(frame)
}

/// Copies in both directions, until both have ended or `is_open` is false.
fn join(a: &TcpStream, b: &TcpStream, is_open: impl Fn() -> bool + Sync) -> io::Result<()> {
    let direction = |from: &TcpStream, to: &TcpStream| {
        if copy(from, to, &is_open).is_err() {
            // This also ends the other direction, even if it waits in a write.
            drop((from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both)));
        }
    };
    std::thread::scope(|scope| {
        std::thread::Builder::new().spawn_scoped(scope, || direction(b, a))?;
        direction(a, b);
        Ok(())
    })
}

fn copy(mut from: &TcpStream, mut to: &TcpStream, is_open: impl Fn() -> bool) -> io::Result<()> {
    from.set_read_timeout(Some(POLL))?;
    to.set_nodelay(true)?;
    let mut buffer = vec![0; 64 << 10];
    loop {
        match from.read(&mut buffer) {
            _ if !is_open() => return Err(ErrorKind::ConnectionAborted.into()),
            Ok(0) => return to.shutdown(Shutdown::Write),
            Ok(len) => to.write_all(&buffer[..len])?,
            Err(error) if is_pause(&error) => {}
            Err(error) => return Err(error),
        }
    }
}

/// Whether a read has only timed out, or was interrupted.
pub fn is_pause(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}
