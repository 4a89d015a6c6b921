//! [`Urls`]: a list of URLs in a flag of etcd.

use beachdb_base::address::Address;

/// URLs with the same scheme.
#[derive(Clone, Debug)]
pub struct Urls {
    pub is_tls: bool,
    /// `HOST:PORT` of each URL; there is at least one.
    pub addresses: Vec<String>,
}

impl Urls {
    /// One URL without TLS.
    pub fn plain(address: &str) -> Self {
        Self { is_tls: false, addresses: vec![address.to_owned()] }
    }

    /// Reads URLs that are separated by commas.
    pub fn parse(list: &str) -> Result<Self, String> {
        let urls: Vec<_> = list.split(',').map(parse_url).collect::<Result<_, _>>()?;
        let is_tls = urls[0].0;
        if urls.iter().any(|(other, _)| *other != is_tls) {
            return Err("a port cannot serve both http and https; use one of them".into());
        }
        Ok(Self { is_tls, addresses: urls.into_iter().map(|(_, address)| address).collect() })
    }

    /// Like [`Urls::parse`], but the URLs must have the same scheme as `listen`.
    pub fn parse_like(list: &str, listen: &Self) -> Result<Self, String> {
        let scheme = if listen.is_tls { "https" } else { "http" };
        let urls = Some(Self::parse(list)?).filter(|urls| urls.is_tls == listen.is_tls);
        urls.ok_or_else(|| format!("the port listens with {scheme}; use {scheme}:// here, too"))
    }

    /// The address to advertise for these listen URLs if none is given. `default` is etcd's.
    pub fn reachable(&self, default: &str) -> String {
        match Address::parse_remote(&self.addresses[0]) {
            Ok(Address { host: "0.0.0.0" | "::", port, .. }) => format!("localhost:{port}"),
            Ok(address) => address.to_string(),
            Err(_) => default.to_owned(),
        }
    }
}

/// Whether a URL uses TLS, and its address.
fn parse_url(url: &str) -> Result<(bool, String), String> {
    let url = url.trim_ascii();
    let (is_tls, address) = match url.split_once("://") {
        Some(("http", address)) => (false, address),
        Some(("https", address)) => (true, address),
        _ if url.starts_with("unix") => {
            return Err("Unix sockets are not supported; use http://127.0.0.1:PORT".into());
        }
        _ => return Err(format!("expected http://HOST:PORT or https://HOST:PORT, found `{url}`")),
    };
    // Go listens on every address if the host is empty.
    let host = if address.starts_with(':') { "0.0.0.0" } else { "" };
    let address = format!("{host}{address}");
    let address = Address::parse(&address).map_err(|e| format!("{url}: {e}"))?;
    Ok((is_tls, address.to_string()))
}
