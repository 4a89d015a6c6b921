//! The sockets of the three ports, and their certificates.

use super::urls::Urls;
use crate::net::url::Url;
use beachdb_etcd::flags::{Flags, Settings};

const DEFAULT_CLIENT_ADDRESS: &str = "localhost:2379";
pub const DEFAULT_PEER_ADDRESS: &str = "localhost:2380";

/// Returns `None` if the flag is refused, so that no further problems follow from it.
fn listen_urls(flags: &mut Flags, name: &str, default: &str) -> Option<Vec<Url>> {
    match flags.peek(name) {
        Some(_) => flags.parse(name, Url::parse_list),
        None => Some(vec![Url { is_tls: false, is_unix: false, address: default.into() }]),
    }
}

fn join(urls: &[Url]) -> String {
    urls.iter().map(Url::to_string).collect::<Vec<_>>().join(",")
}

/// The client port and the HTTP port, which share their certificates.
pub fn for_clients(flags: &mut Flags, out: &mut Settings) {
    let Some(mut clients) = listen_urls(flags, "listen-client-urls", DEFAULT_CLIENT_ADDRESS) else {
        return;
    };
    let mut metrics = flags.parse("listen-metrics-urls", Url::parse_list).unwrap_or_default();
    // Without the JSON calls, these sockets must serve no keys.
    let for_http = flags.parse("listen-client-http-urls", Url::parse_list).unwrap_or_default();
    match flags.peek("enable-grpc-gateway") {
        Some("false") => metrics.extend(for_http),
        _ => clients.extend(for_http),
    }
    out.extend(advertised(flags, &clients).map(|address| ("advertise", address)));

    let has_tls = clients.iter().chain(&metrics).any(|url| url.is_tls);
    out.push(("listen", Urls::take(&mut clients, has_tls).setting()));
    out.push(("http", Urls::take(&mut metrics, false).setting()));
    for (setting, rest) in [("listen-urls", clients), ("http-urls", metrics)] {
        if !rest.is_empty() {
            out.push((setting, join(&rest)));
        }
    }
    if has_tls {
        client_certificates(flags, out);
    }
}

/// A node advertises one address. It prefers https, because http is usually only for local probes.
fn advertised(flags: &mut Flags, listen: &[Url]) -> Option<String> {
    let mut given = flags.parse("advertise-client-urls", Url::parse_list).unwrap_or_default();
    given.retain(|url| !url.is_unix);
    let served = [true, false].map(|is_tls| Urls::take(&mut listen.to_vec(), is_tls));
    let served: Vec<_> = served.iter().filter(|urls| !urls.addresses.is_empty()).collect();
    if given.is_empty() {
        return Some(served.first()?.reachable(DEFAULT_CLIENT_ADDRESS));
    }

    let results = served.iter().map(|listen| Urls::parse_like(&join(&given), listen));
    let found =
        results.reduce(Result::or)?.map_err(|why| flags.refuse("advertise-client-urls", &why));
    Some(found.ok()?.addresses.remove(0))
}

fn client_certificates(flags: &mut Flags, out: &mut Settings) {
    if flags.peek("cert-file").is_none() && flags.is_on("auto-tls") {
        out.push(("tls-auto", "true".into()));
    } else {
        required(flags, &["cert-file", "key-file"], out);
    }

    // With a CA alone, etcd verifies certificates, but does not use their names.
    match (flags.is_on("client-cert-auth"), flags.peek("trusted-ca-file")) {
        (true, None) => {
            flags.refuse("client-cert-auth", "name the CA of the clients in --trusted-ca-file")
        }
        (false, Some(_)) => out.push(("tls-client-logins", "false".into())),
        _ => {}
    }
    flags.copy(&["trusted-ca-file", "client-crl-file"], out);
    flags.copy(&["client-cert-allowed-cn", "client-cert-allowed-hostname"], out);
}

/// The peer port has only the scheme of its advertised URL, because the members dial no other.
pub fn for_peers(flags: &mut Flags, out: &mut Settings) -> Option<Urls> {
    let mut all = listen_urls(flags, "listen-peer-urls", DEFAULT_PEER_ADDRESS)?;
    let advertised = flags.peek("initial-advertise-peer-urls").unwrap_or("https:");
    let prefers_tls = advertised.contains("https:");
    let mut listen = Urls::take(&mut all, prefers_tls);
    if listen.addresses.is_empty() {
        listen = Urls::take(&mut all, !prefers_tls);
    }
    if listen.addresses.is_empty() {
        flags.refuse("listen-peer-urls", "Unix sockets do not connect members; add a TCP URL");
        return None;
    }
    if !all.is_empty() {
        flags.warnings.push(format!(
            "members use one scheme, so these peer URLs stay closed: {}",
            join(&all)
        ));
    }

    out.push(("peer-listen", listen.setting()));
    if listen.is_tls {
        peer_certificates(flags, out);
    }
    Some(listen)
}

fn peer_certificates(flags: &mut Flags, out: &mut Settings) {
    // With a CA, nodes always verify each other, so `false` is reported as ignored.
    let verifies =
        flags.peek("peer-client-cert-auth") == Some("true") && flags.is_on("peer-client-cert-auth");
    let files = ["peer-cert-file", "peer-key-file", "peer-trusted-ca-file"];

    if flags.peek(files[0]).is_some() || !flags.is_on("peer-auto-tls") {
        required(flags, &files, out);

        // One CA often signs the certificates of members and of applications.
        let skips = ["", "experimental-"]
            .map(|prefix| flags.is_on(&format!("{prefix}peer-skip-client-san-verification")));
        if !skips.contains(&true) {
            out.push(("peer-tls-check-callers", "true".into()));
        }
    } else if verifies || flags.peek(files[2]).is_some() {
        let why = "members cannot verify self-signed certificates; give --peer-cert-file and \
                   --peer-key-file, or remove --peer-trusted-ca-file and --peer-client-cert-auth";
        flags.refuse("peer-auto-tls", why);
    } else {
        out.push(("peer-tls-auto", "true".into()));
    }
    flags.copy(&["peer-cert-allowed-cn", "peer-cert-allowed-hostname", "peer-crl-file"], out);
    flags.copy(&["peer-client-cert-file", "peer-client-key-file"], out);
    out.push(("peer-tls-name", beachdb_tls::ANY_NAME.into()));
}

/// Translates the files that a port with TLS needs.
fn required(flags: &mut Flags, names: &[&str], out: &mut Settings) {
    for name in names {
        if flags.peek(name).is_none() {
            flags.refuse(name, "this flag is required, because the port's URLs use https");
        }
    }
    flags.copy(names, out);
}
