//! TLS between nodes without the dialed address, and client handshakes without a queue.

use crate::net::tls_config::{PeerTls, Place, TlsConfig};
use beachdb_tls::Session;

impl PeerTls {
    /// For a connection to another node, if all nodes have the same name.
    pub fn connect(&self) -> Result<Session, String> {
        self.connect_to("")
    }
}

impl TlsConfig {
    /// Starts TLS for an accepted client connection. Returns `None` if the port does not use TLS.
    pub fn accept(&self) -> Result<Option<(Session, Place)>, String> {
        Ok(self.session(false)?.map(|session| (session, self.place())))
    }
}
