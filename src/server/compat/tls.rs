//! TLS between nodes without the dialed address.

use crate::net::tls_config::PeerTls;
use beachdb_tls::Session;

impl PeerTls {
    /// For a connection to another node, if all nodes have the same name.
    pub fn connect(&self) -> Result<Session, String> {
        self.connect_to("")
    }
}
