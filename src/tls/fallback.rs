//! [`Fallback`]: a server uses P-384 for the key exchange only if its client offers nothing else.
//!
//! rustls prefers P-384 whenever both sides have it, although clients send a key for X25519. That
//! costs a round trip, and several times the work. So a session begins without P-384. If it finds
//! no common group, a second connection with all groups reads the same ClientHello.

use rustls::{Connection, ServerConfig, ServerConnection};
use std::io::{self, Read};
use std::sync::Arc;

/// rustls accepts no longer ClientHello.
const MAX_HELLO_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(crate) struct Fallback {
    config: Arc<ServerConfig>,
    received: Vec<u8>,
}

impl Fallback {
    /// `config` has all groups.
    pub const fn new(config: Arc<ServerConfig>) -> Self {
        Self { config, received: Vec::new() }
    }

    /// Reads the socket for `tls`, and keeps a copy of the bytes.
    pub fn read_tls(&mut self, tls: &mut Connection, socket: &mut dyn Read) -> io::Result<usize> {
        tls.read_tls(&mut Copying { socket, copy: &mut self.received })
    }

    /// Replaces `tls` with a connection that has processed these bytes.
    pub fn replace(self, tls: &mut Connection) -> Result<(), rustls::Error> {
        *tls = ServerConnection::new(self.config)?.into();
        let mut rest = &self.received[..];
        while !rest.is_empty() && matches!(tls.read_tls(&mut rest), Ok(1..)) {
            tls.process_new_packets()?;
        }
        Ok(())
    }
}

struct Copying<'a> {
    socket: &'a mut dyn Read,
    copy: &'a mut Vec<u8>,
}

impl Read for Copying<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.socket.read(out)?;
        if self.copy.len() < MAX_HELLO_BYTES {
            self.copy.extend_from_slice(&out[..len]);
        }
        Ok(len)
    }
}
