//! Takes the frames from the page of a running node, and changes to another node if needed.

use crate::POLL;
use crate::proxy::is_pause;
use crate::state::{Port, State};
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::Arc;

pub fn run(state: &Arc<State>) {
    for attempt in 0_usize.. {
        let reachable = state.reachable();
        match attempt.checked_rem(reachable.len()) {
            // After an error, the next attempt takes another node.
            Some(at) => drop(follow(state, reachable[at])),
            None => state.set_frame(None),
        }
        std::thread::sleep(POLL);
    }
}

fn follow(state: &State, node: u64) -> io::Result<()> {
    let mut socket = TcpStream::connect(state.address(node, Port::Http))?;
    socket.set_read_timeout(Some(POLL))?;
    socket.write_all(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
    let mut lines = BufReader::new(socket);
    let mut line = Vec::new();
    while state.reachable().contains(&node) {
        match lines.read_until(b'\n', &mut line) {
            Ok(_) if !line.ends_with(b"\n") => break,
            Ok(_) if line.starts_with(b"data: ") => {
                state.set_frame(Some(String::from_utf8_lossy(&line).into()));
                line.clear();
            }
            Ok(_) => line.clear(),
            Err(error) if is_pause(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
