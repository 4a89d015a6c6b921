//! [`Url`]: a socket with its scheme, as etcd writes it.

use beachdb_base::address::Address;
use std::fmt;
use std::net::Ipv4Addr;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Url {
    pub is_tls: bool,
    pub is_unix: bool,
    /// `HOST:PORT`, or the path of a Unix socket.
    pub address: String,
}

impl Url {
    pub fn parse(url: &str) -> Result<Self, String> {
        let url = url.trim_ascii();
        let (scheme, address) = match url.split_once("://") {
            None if url.starts_with("unix") => url.split_once(':').unwrap_or_default(),
            parts => parts.unwrap_or_default(),
        };
        let is_tls = scheme.ends_with('s');
        match scheme {
            "unix" | "unixs" if !address.is_empty() => {
                Ok(Self { is_tls, is_unix: true, address: address.to_owned() })
            }
            "http" | "https" => {
                // Go listens on every address if the host is empty.
                let host = if address.starts_with(':') { "0.0.0.0" } else { "" };
                let address = format!("{host}{}", without_ipv4_brackets(address));
                let address = Address::parse(&address).map_err(|e| format!("{url}: {e}"))?;
                Ok(Self { is_tls, is_unix: false, address: address.to_string() })
            }
            _ => Err(format!("expected http://HOST:PORT or https://HOST:PORT, found `{url}`")),
        }
    }

    /// Reads one or more URLs that are separated by commas.
    pub fn parse_list(list: &str) -> Result<Vec<Self>, String> {
        list.split(',').map(Self::parse).collect()
    }
}

/// Go accepts brackets around any host, and charts add them whatever the pod's address is.
fn without_ipv4_brackets(address: &str) -> String {
    match address.strip_prefix('[').and_then(|rest| rest.split_once("]:")) {
        Some((host, port)) if host.parse::<Ipv4Addr>().is_ok() => format!("{host}:{port}"),
        _ => address.to_owned(),
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_unix { "unix" } else { "http" };
        write!(f, "{kind}{}://{}", if self.is_tls { "s" } else { "" }, self.address)
    }
}
