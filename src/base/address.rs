//! [`Address`]: `HOST:PORT` in flags, variables, config files, and commands.
//!
//! ```
//! use beachdb_base::address::Address;
//!
//! let address = Address::parse("[::1]:7400")?;
//! assert_eq!((address.host, address.port), ("::1", 7400));
//! let wrong = Address::parse("10.0.0.1:7401;2=10.0.0.2:7401").unwrap_err().to_string();
//! assert!(wrong.starts_with("`;` after `10.0.0.1:7401`"));
//! # Ok::<(), beachdb_base::address::AddressError>(())
//! ```
//!
//! Invariant: an address that is accepted has one reading. Text around an address, such as a second
//! address after a wrong separator, is never taken for a part of the host's name.
//!
//! What it does not do: look names up.

use super::NodeId;
use super::character::{advice, show_character};
use crate::limits::MAX_ADDRESS_BYTES;
use std::fmt;
use std::net::Ipv6Addr;

/// A host and a port. It is shown as it was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Address<'a> {
    /// Both as they were written, without spaces around them.
    pub text: &'a str,
    /// A name, or an IP address without brackets.
    pub host: &'a str,
    /// The port; 0 where the system picks one.
    pub port: u16,
}

/// Why text is not an address, or not a node with its address.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the fields")]
pub enum AddressError {
    /// There is no text.
    #[error("the address is missing; expected HOST:PORT")]
    Empty,
    /// A URL where an address is expected.
    #[error("expected HOST:PORT without a scheme; remove `{scheme}://`")]
    Scheme { scheme: String },
    /// A character that no address has.
    #[error("{} after `{before}` is not part of HOST:PORT{}", show_character(*.found), advised(*.found))]
    Character { found: char, before: String },
    /// The same for the first character.
    #[error("{} is not part of HOST:PORT{}", show_character(*.found), advised(*.found))]
    FirstCharacter { found: char },
    /// A host without a port.
    #[error("the port is missing after `{host}`; expected HOST:PORT")]
    NoPort { host: String },
    /// A port without a host.
    #[error("the host is missing before `:{port}`; expected HOST:PORT")]
    NoHost { port: String },
    /// No number from 0 to 65535.
    #[error("`{port}` is not a port; expected HOST:PORT with a port from 1 to 65535")]
    Port { port: String },
    /// Port 0 in an address that others connect to.
    #[error("port 0 accepts no connections; name the port where the node listens")]
    PortZero,
    /// Numbers and dots that are no IPv4 address.
    #[error("`{host}` is not an IPv4 address")]
    Ipv4 { host: String },
    /// Brackets or colons around something else than an IPv6 address.
    #[error("`{host}` is not an IPv6 address; expected HOST:PORT, or [IPV6]:PORT")]
    Ipv6 { host: String },
    /// An IPv6 address alone.
    #[error("the port is missing after the IPv6 address; write `[{host}]:PORT`")]
    Ipv6NoPort { host: String },
    /// Longer than a member's address may be.
    #[error("the address has {len} bytes, the limit is {MAX_ADDRESS_BYTES}")]
    TooLong { len: usize },
    /// No `=` between a node's number and its address.
    #[error("`{element}` has no `=`; expected ID=HOST:PEERPORT, like 4=10.0.0.4:7401")]
    NoNode { element: String },
    /// Something else than a number before the `=`.
    #[error("`{node}` is not a node number; expected 1 or more{}", node.chars().next().map_or(String::new(), advised))]
    Node { node: String },
}

fn advised(found: char) -> String {
    match advice(found) {
        "" => String::new(),
        advice => format!("; {advice}"),
    }
}

impl fmt::Display for Address<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text)
    }
}

impl<'a> Address<'a> {
    /// Reads `HOST:PORT`. Spaces around it are ignored.
    ///
    /// An IPv6 address without brackets is accepted if a port follows it, for example `::1:7400`;
    /// see [`Address::lacks_brackets`].
    pub fn parse(text: &'a str) -> Result<Self, AddressError> {
        let text = text.trim_ascii();
        if text.is_empty() {
            return Err(AddressError::Empty);
        }
        if let Some((scheme, _)) = text.split_once("://") {
            return Err(AddressError::Scheme { scheme: scheme.to_owned() });
        }
        let is_part = |c: char| c.is_ascii_alphanumeric() || "-._:[]%".contains(c);
        if let Some((at, found)) = text.char_indices().find(|(_, c)| !is_part(*c)) {
            return Err(match at {
                0 => AddressError::FirstCharacter { found },
                _ => AddressError::Character { found, before: text[..at].to_owned() },
            });
        }
        if text.len() > MAX_ADDRESS_BYTES {
            return Err(AddressError::TooLong { len: text.len() });
        }
        let (host, port) = split(text)?;
        if port.is_empty() {
            return Err(AddressError::NoPort { host: host.to_owned() });
        }
        if host.is_empty() {
            return Err(AddressError::NoHost { port: port.to_owned() });
        }
        let number = port.parse().ok().filter(|_| port.bytes().all(|b| b.is_ascii_digit()));
        let port = number.ok_or_else(|| AddressError::Port { port: port.to_owned() })?;
        if !host.contains(':') && !is_name_or_ipv4(host) {
            return Err(AddressError::Ipv4 { host: host.to_owned() });
        }
        Ok(Self { text, host, port })
    }

    /// Reads the address of another node: like [`Address::parse`], but port 0 is an error.
    pub fn parse_remote(text: &'a str) -> Result<Self, AddressError> {
        let address = Self::parse(text)?;
        if address.port == 0 { Err(AddressError::PortZero) } else { Ok(address) }
    }

    /// Reads `ID=HOST:PEERPORT`.
    pub fn parse_node(text: &'a str) -> Result<(NodeId, Self), AddressError> {
        let text = text.trim_ascii();
        let Some((node, address)) = text.split_once('=') else {
            return Err(match text.char_indices().find(|(_, c)| !c.is_ascii()) {
                Some((at, found)) => AddressError::Character { found, before: text[..at].into() },
                None => AddressError::NoNode { element: text.to_owned() },
            });
        };
        let node = node.trim_ascii();
        let number = node.parse().ok().filter(|id| *id > 0 && !node.starts_with('+'));
        let number = number.ok_or_else(|| AddressError::Node { node: node.to_owned() })?;
        Ok((NodeId(number), Self::parse_remote(address)?))
    }

    /// Whether it is an IPv6 address without brackets. A reader may take its port for a part of the
    /// IP address.
    #[must_use]
    pub fn lacks_brackets(&self) -> bool {
        self.host.contains(':') && !self.text.starts_with('[')
    }

    /// The canonical form of the address. It ignores the case of a name, and how an IPv6 address
    /// writes its zeros.
    #[must_use]
    pub fn normal(&self) -> String {
        match self.host.parse::<Ipv6Addr>() {
            Ok(ip) => format!("[{ip}]:{}", self.port),
            Err(_) => {
                let name = self.host.strip_suffix('.').unwrap_or(self.host);
                format!("{}:{}", name.to_ascii_lowercase(), self.port)
            }
        }
    }
}

/// Host and port. The host has colons only if it is an IPv6 address.
fn split(text: &str) -> Result<(&str, &str), AddressError> {
    let ipv6 = |host: &str| AddressError::Ipv6 { host: host.to_owned() };
    if let Some(rest) = text.strip_prefix('[') {
        let (host, rest) = rest.split_once(']').ok_or_else(|| ipv6(text))?;
        return match rest.strip_prefix(':') {
            _ if !is_ipv6(host) => Err(ipv6(host)),
            None if rest.is_empty() => Err(AddressError::Ipv6NoPort { host: host.to_owned() }),
            None => Err(ipv6(text)),
            Some(port) => Ok((host, port)),
        };
    }
    let Some((host, port)) = text.rsplit_once(':') else {
        return Err(AddressError::NoPort { host: text.to_owned() });
    };
    if host.contains(':') && !is_ipv6(host) {
        return Err(match is_ipv6(text) {
            true => AddressError::Ipv6NoPort { host: text.to_owned() },
            false => ipv6(host),
        });
    }
    match host.find(['[', ']', '%']) {
        Some(at) if !host.contains(':') => {
            let found = char::from(host.as_bytes()[at]);
            Err(AddressError::Character { found, before: host[..at].to_owned() })
        }
        _ => Ok((host, port)),
    }
}

/// An IPv6 address, perhaps with the interface that it belongs to: `fe80::1%eth0`.
fn is_ipv6(host: &str) -> bool {
    let (ip, scope) = host.split_once('%').unwrap_or((host, "-"));
    ip.parse::<Ipv6Addr>().is_ok() && !scope.is_empty()
}

/// Whether a host without colons is valid. Numbers and dots are an IPv4 address, of which resolvers
/// accept short forms such as `127.1`.
fn is_name_or_ipv4(host: &str) -> bool {
    if !host.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        return true;
    }
    let parts: Vec<_> = host.split('.').map(|part| part.parse::<u32>().ok()).collect();
    let Some((last, first)) = parts.split_last().filter(|(_, first)| first.len() < 4) else {
        return false;
    };
    let most = u32::MAX >> (8 * first.len());
    first.iter().all(|part| part.is_some_and(|n| n < 256)) && last.is_some_and(|n| n <= most)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for (text, host, port) in [
            ("127.0.0.1:7400", "127.0.0.1", 7400),
            (" beach_1.example.:0 ", "beach_1.example.", 0),
            ("[::1]:65535", "::1", 65535),
            ("[fe80::1%eth0]:7400", "fe80::1%eth0", 7400),
            ("127.1:7400", "127.1", 7400),
            ("::1:7400", "::1", 7400),
        ] {
            let address = Address::parse(text).unwrap();
            assert_eq!((address.host, address.port), (host, port), "{text}");
            assert_eq!(address.to_string(), text.trim());
        }
    }

    #[test]
    fn a_wrong_address_names_its_fault() {
        for (text, why) in [
            ("", "the address is missing"),
            ("a:1;2=b:1", "`;` after `a:1` is not part of HOST:PORT; in a list, write `,`"),
            ("a:1 2=b:1", "a space after `a:1`"),
            ("a:1,b:1", "`,` after `a:1` is not part of HOST:PORT; one value"),
            (
                "\u{201c}a:1\u{201d}",
                "`\u{201c}` (U+201C) is not part of HOST:PORT; remove the quotation marks",
            ),
            ("'a:1'", "`'` is not part of HOST:PORT; remove the quotation marks"),
            (
                "beach\u{2013}1:7400",
                "`\u{2013}` (U+2013) after `beach` is not part of HOST:PORT; write `-`",
            ),
            ("a\u{a0}:1", "U+00A0"),
            ("${POD_IP}:7401", "`$` is not part of HOST:PORT; replace the placeholder"),
            ("http://a:1", "remove `http://`"),
            ("a:1/", "`/` after `a:1`"),
            ("a", "the port is missing after `a`"),
            ("a:", "the port is missing after `a`"),
            (":7400", "the host is missing before `:7400`"),
            ("a:b", "`b` is not a port"),
            ("a:65536", "`65536` is not a port"),
            ("::1", "write `[::1]:PORT`"),
            ("2001:db8::1", "write `[2001:db8::1]:PORT`"),
            ("[::1]", "write `[::1]:PORT`"),
            ("[::1]7400", "is not an IPv6 address"),
            ("[beach]:7400", "`beach` is not an IPv6 address"),
            ("[::1:7400", "is not an IPv6 address"),
            ("a:1:7400", "`a:1` is not an IPv6 address"),
            ("a]:1", "`]` after `a`"),
            ("10.0.0.256:7400", "`10.0.0.256` is not an IPv4 address"),
            ("10.0.0.0.1:7400", "is not an IPv4 address"),
            ("10.0..1:7400", "is not an IPv4 address"),
        ] {
            let told = Address::parse(text).map(|_| ()).unwrap_err().to_string();
            assert!(told.contains(why), "{text}: {told}");
        }
        assert_eq!(Address::parse_remote("a:0"), Err(AddressError::PortZero));
        let len = MAX_ADDRESS_BYTES + 1;
        let long = format!("{}:1", "a".repeat(len - 2));
        assert_eq!(Address::parse(&long), Err(AddressError::TooLong { len }));
    }

    #[test]
    fn a_node_has_a_number_and_an_address() {
        let address = Address { text: "a:1", host: "a", port: 1 };
        assert_eq!(Address::parse_node(" 4 = a:1"), Ok((NodeId(4), address)));
        for (text, why) in [
            ("4@a:1", "`4@a:1` has no `=`"),
            ("4\u{ff1d}a:1", "write `=`"),
            ("0=a:1", "`0` is not a node number"),
            ("+4=a:1", "`+4` is not a node number"),
            ("infra0=http://a:1", "`infra0` is not a node number"),
            ("\"4=a:1", "remove the quotation marks"),
            ("4=http://a:1", "remove `http://`"),
            ("4=a:0", "port 0"),
        ] {
            let told = Address::parse_node(text).map(|_| ()).unwrap_err().to_string();
            assert!(told.contains(why), "{text}: {told}");
        }
    }

    #[test]
    fn two_spellings_of_an_address_are_the_same() {
        let normal = |text: &'static str| Address::parse(text).unwrap().normal();
        assert_eq!(normal("Beach.example.:7400"), normal("beach.example:07400"));
        assert_eq!(normal("[0:0::1]:7400"), normal("::1:7400"));
        assert_ne!(normal("a:1"), normal("a:2"));
    }

    #[test]
    fn an_ipv6_address_without_brackets_is_recognized() {
        for (text, lacks) in [("::1:7400", true), ("[::1]:7400", false), ("a:7400", false)] {
            assert_eq!(Address::parse(text).unwrap().lacks_brackets(), lacks, "{text}");
        }
    }
}
