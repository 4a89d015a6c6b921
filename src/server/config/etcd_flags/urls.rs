//! [`Urls`]: the URLs that become the addresses of one port.

use crate::net::url::Url;
use beachdb_base::address::Address;

/// TCP URLs with the same scheme.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Urls {
    pub is_tls: bool,
    /// `HOST:PORT` of each URL.
    pub addresses: Vec<String>,
}

impl Urls {
    /// Removes the TCP URLs with this scheme from `all`.
    pub fn take(all: &mut Vec<Url>, is_tls: bool) -> Self {
        let taken = all.extract_if(.., |url| !url.is_unix && url.is_tls == is_tls);
        Self { is_tls, addresses: taken.map(|url| url.address).collect() }
    }

    /// Reads the URLs that have the scheme of `listen`. There must be at least one.
    pub fn parse_like(list: &str, listen: &Self) -> Result<Self, String> {
        let urls = Self::take(&mut Url::parse_list(list)?, listen.is_tls);
        if urls.addresses.is_empty() {
            let scheme = if listen.is_tls { "https" } else { "http" };
            return Err(format!("the port listens with {scheme}; use {scheme}:// here, too"));
        }
        Ok(urls)
    }

    /// The value of the port's setting.
    pub fn setting(&self) -> String {
        if self.addresses.is_empty() { "off".into() } else { self.addresses.join(",") }
    }

    /// The address to advertise for these listen URLs if none is given. `default` is etcd's.
    pub fn reachable(&self, default: &str) -> String {
        match Address::parse_remote(self.addresses.first().map_or(default, String::as_str)) {
            Ok(Address { host: "0.0.0.0" | "::", port, .. }) => format!("localhost:{port}"),
            Ok(address) => address.to_string(),
            Err(_) => default.to_owned(),
        }
    }
}
