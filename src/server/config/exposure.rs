//! On which addresses a port may listen without authentication.

use super::settings::{ALLOW_HOSTS, INSECURE};
use super::{Addresses, Config, ConfigError, bad};
use crate::net::listeners::{Endpoint, Security};
use crate::net::tls_config::{ClientPort, TlsFiles};
use beachdb_node::Logins;
use std::net::SocketAddr;

/// Whether the operator allows JSON calls to this host name without TLS or logins.
pub(crate) fn allows_host(config: &Config, name: &str) -> bool {
    let is_listed = |names: String| {
        let hosts = names.split(',').filter_map(|entry| entry.split(':').next());
        hosts.map(str::trim).any(|host| host == "*" || host.eq_ignore_ascii_case(name))
    };
    config.get(&INSECURE) || config.settings.find(&ALLOW_HOSTS).is_some_and(is_listed)
}

/// Whether other machines can reach a port with this address.
pub(crate) fn is_away(at: SocketAddr) -> bool {
    !at.ip().to_canonical().is_loopback()
}

/// The ports that other machines can reach without authentication. Each entry has the setting, the
/// address, and the remedy.
pub(crate) fn open_ports(
    auth: Logins,
    tls: &TlsFiles,
    at: &Addresses,
) -> Vec<(&'static str, SocketAddr, &'static str)> {
    let mut open = Vec::new();
    let away = |all: &[SocketAddr]| all.iter().copied().find(|at| is_away(*at));
    // A token that is sent without TLS can be read by every machine on the way.
    let asks = |port: &ClientPort| port.client_ca.is_some() || auth == Logins::Required;
    let is_guarded = tls.client.as_ref().is_some_and(asks);
    if let Some(listen) = away(&at.listen)
        && !is_guarded
    {
        let what = "--tls-cert, --tls-key, and either --tls-client-ca or --auth on";
        open.push(("listen", listen, what));
    }
    let unguarded =
        at.listen_urls.iter().filter(|url| !(url.security == Security::Tls && is_guarded));
    if let Some(listen) = unguarded.filter_map(Endpoint::tcp).find(|at| is_away(*at)) {
        open.push(("listen-urls", listen, "https, and either --tls-client-ca or --auth on"));
    }
    if let Some(peer_listen) = away(&at.peer)
        && (tls.peer.is_none() || tls.peer_policy.trusts_all_nodes)
    {
        let what = "--peer-tls-cert, --peer-tls-key, and --peer-tls-ca";
        open.push(("peer-listen", peer_listen, what));
    }
    open
}

/// Refuses ports that other machines reach without TLS or a login.
pub(super) fn check_exposure(
    auth: Logins,
    tls: &TlsFiles,
    at: &Addresses,
) -> Result<(), ConfigError> {
    let Some(&(setting, at, what)) = open_ports(auth, tls, at).first() else {
        return Ok(());
    };
    let why = format!(
        "without authentication, every client or node that reaches this address could read and change all data; set \
         {what}, or use --insecure if the network is private"
    );
    Err(bad(setting, at, why))
}
