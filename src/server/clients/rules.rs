//! [`ClientRules`]: the settings that restrict what a connection may do.

use crate::config::{Config, settings};
use crate::net::listeners::{Endpoint, Security};
use beachdb_base::address::Address;
use beachdb_etcd::ApiSettings;
use std::net::SocketAddr;

/// The default restricts nothing.
#[derive(Debug, Default)]
pub struct ClientRules {
    pub api: ApiSettings,
    /// Whether the name in a certificate is no login.
    pub ignores_names: bool,
    /// Whether the advertised address has no TLS, although others have.
    pub advertises_plain: bool,
}

impl ClientRules {
    pub(crate) fn of(config: &Config) -> Self {
        let values = &config.settings;
        Self {
            api: ApiSettings {
                version: values
                    .get(&settings::ETCD_VERSION)
                    .parse()
                    .expect("the setting was checked"),
                has_etcd_flags: config.has_etcd_flags,
                request_bytes: values.find(&settings::ETCD_MAX_REQUEST_SIZE),
                txn_ops: values.find(&settings::ETCD_MAX_TXN_OPS),
                refuses_json: !values.get(&settings::ETCD_JSON),
                json_hosts: values.list(&settings::ETCD_JSON_HOSTS),
            },
            ignores_names: !values.get(&settings::TLS_CLIENT_LOGINS),
            advertises_plain: advertises_plain(config),
        }
    }
}

/// A name is matched by its port, because it may not resolve on this machine.
fn advertises_plain(config: &Config) -> bool {
    let at = &config.addresses;
    let advertised = config.advertise.clone().unwrap_or_else(|| at.first_for_clients().to_string());
    let port = Address::parse(&advertised).map_or(0, |address| address.port);
    let urls = |security| {
        at.listen_urls.iter().filter(move |url| url.security == security).filter_map(Endpoint::tcp)
    };

    let with_tls: Vec<SocketAddr> = at.listen.iter().copied().chain(urls(Security::Tls)).collect();
    let has_tls_port = with_tls.iter().any(|at| at.port() == port);
    with_tls.is_empty()
        || urls(Security::Plain)
            .any(|at| at.to_string() == advertised || at.port() == port && !has_tls_port)
}
