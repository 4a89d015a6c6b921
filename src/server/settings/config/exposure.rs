//! Which certificates the ports use, and on which addresses a port may listen without any.

use super::settings::{
    ALLOW_HOSTS, INSECURE, Key, PEER_TLS_CA, PEER_TLS_CERT, PEER_TLS_KEY, PEER_TLS_NAME, TLS_CERT,
    TLS_CLIENT_CA, TLS_CLIENT_CRL, TLS_KEY,
};
use super::{Addresses, Config, ConfigError, Values};
use crate::net::tls_config::{ClientPort, PeerPort, TlsFiles};
use beachdb_node::Logins;
use beachdb_tls::Identity;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The files that the settings name.
pub(super) fn tls_files(s: &Values) -> Result<TlsFiles, ConfigError> {
    let client = identity(s, &TLS_CERT, &TLS_KEY)?;
    let client_ca = s.find(&TLS_CLIENT_CA);
    let client_crl = s.find(&TLS_CLIENT_CRL);
    if let (None, Some(crl)) = (&client_ca, &client_crl) {
        return Err(lacks(&TLS_CLIENT_CRL, crl, "--tls-client-ca"));
    }
    let client = match (client, client_ca) {
        (Some(identity), client_ca) => Some(ClientPort { identity, client_ca, client_crl }),
        (None, Some(ca)) => return Err(lacks(&TLS_CLIENT_CA, &ca, "--tls-cert and --tls-key")),
        (None, None) => None,
    };
    let peer = identity(s, &PEER_TLS_CERT, &PEER_TLS_KEY)?;
    let peer = match (peer, s.find(&PEER_TLS_CA)) {
        (Some(identity), Some(ca)) => Some(PeerPort { identity, ca, name: s.get(&PEER_TLS_NAME) }),
        (Some(identity), None) => {
            let what = "--peer-tls-ca, because nodes verify each other's certificates";
            return Err(lacks(&PEER_TLS_CERT, &identity.cert, what));
        }
        (None, Some(ca)) => {
            return Err(lacks(&PEER_TLS_CA, &ca, "--peer-tls-cert and --peer-tls-key"));
        }
        (None, None) => None,
    };
    Ok(TlsFiles { client, peer })
}

fn identity(
    s: &Values,
    cert_key: &Key<PathBuf>,
    key_key: &Key<PathBuf>,
) -> Result<Option<Identity>, ConfigError> {
    let needs = |key: &Key<PathBuf>| format!("--{}", key.setting.name);
    match (s.find(cert_key), s.find(key_key)) {
        (Some(cert), Some(key)) => Ok(Some(Identity { cert, key })),
        (Some(cert), None) => Err(lacks(cert_key, &cert, &needs(key_key))),
        (None, Some(key)) => Err(lacks(key_key, &key, &needs(cert_key))),
        (None, None) => Ok(None),
    }
}

fn lacks(key: &Key<PathBuf>, value: &Path, what: &str) -> ConfigError {
    let why = format!("this setting requires {what}");
    ConfigError::BadValue { setting: key.setting.name, value: value.display().to_string(), why }
}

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
    if let Some(listen) = away(&at.listen)
        && !tls.client.as_ref().is_some_and(asks)
    {
        let what = "--tls-cert, --tls-key, and either --tls-client-ca or --auth on";
        open.push(("listen", listen, what));
    }
    if let Some(peer_listen) = away(&at.peer)
        && tls.peer.is_none()
    {
        let what = "--peer-tls-cert, --peer-tls-key, and --peer-tls-ca";
        open.push(("peer-listen", peer_listen, what));
    }
    open
}

/// Refuses ports that other machines reach without TLS or a login, unless the operator allows them.
pub(super) fn check_exposure(
    insecure: bool,
    auth: Logins,
    tls: &TlsFiles,
    at: &Addresses,
) -> Result<(), ConfigError> {
    match open_ports(auth, tls, at).first() {
        Some((setting, at, what)) if !insecure => {
            let why = format!(
                "without authentication, every client or node that reaches this address could read and change all data; set \
                 {what}, or use --insecure if the network is private"
            );
            Err(ConfigError::BadValue { setting, value: at.to_string(), why })
        }
        _ => Ok(()),
    }
}
