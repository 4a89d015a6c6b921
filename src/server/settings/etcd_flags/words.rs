//! The settings of `beachd` that result from etcd's flags, and from its defaults.

use super::flags::Flags;
use super::members::Member;
use super::urls::Urls;
use beachdb_env::Disk;
use beachdb_env::os::expand_home;
use beachdb_node::Home;

const DEFAULT_CLIENT_ADDRESS: &str = "localhost:2379";
pub const DEFAULT_PEER_ADDRESS: &str = "localhost:2380";

/// Names of settings, with their values.
pub type Settings = Vec<(&'static str, String)>;

/// Translates the flags. Problems are recorded in `flags`, and make the result meaningless.
pub fn settings(flags: &mut Flags, is_restore: bool, disk: &dyn Disk) -> Settings {
    let name = flags.take("name").unwrap_or_else(|| "default".into());
    let dir = flags.take("data-dir").unwrap_or_else(|| format!("{name}.etcd"));
    // The start reports a directory that cannot be read.
    let home = expand_home(dir.as_str().into()).ok().map(|dir| Home::read(disk, &dir));
    let identity = match home {
        Some(Ok(Home::Replica(identity))) if !is_restore => Some(identity),
        _ => None,
    };
    // etcd opens any port without authentication.
    let mut out = vec![("node-name", name.clone()), ("data-dir", dir), ("insecure", "true".into())];
    client_port(flags, &mut out);
    if let Some(listen) = listen_urls(flags, "listen-peer-urls", DEFAULT_PEER_ADDRESS) {
        out.push(("peer-listen", listen.addresses.join(",")));
        if listen.is_tls {
            peer_certificates(flags, &mut out);
        }
        Member { name: &name, listen: &listen, identity, is_restore }.translate(flags, &mut out);
    }
    let metrics = flags.parse("listen-metrics-urls", |list| match Urls::parse(list)? {
        urls if urls.is_tls => {
            Err("this port has no TLS; use http, or scrape the client port".into())
        }
        urls => Ok(urls.addresses.join(",")),
    });
    out.push(("http", metrics.unwrap_or_else(|| "off".into())));
    tuning(flags, &mut out);
    out
}

/// Returns `None` if the flag is refused, so that no further problems follow from it.
fn listen_urls(flags: &mut Flags, name: &str, default: &str) -> Option<Urls> {
    match flags.peek(name) {
        Some(_) => flags.parse(name, Urls::parse),
        None => Some(Urls::plain(default)),
    }
}

fn client_port(flags: &mut Flags, out: &mut Settings) {
    let Some(mut listen) = listen_urls(flags, "listen-client-urls", DEFAULT_CLIENT_ADDRESS) else {
        return;
    };
    // Every address serves both gRPC and HTTP.
    let for_http = flags.parse("listen-client-http-urls", |list| Urls::parse_like(list, &listen));
    listen.addresses.extend(for_http.into_iter().flat_map(|urls| urls.addresses));
    out.push(("listen", listen.addresses.join(",")));
    let advertised = flags.parse("advertise-client-urls", |list| Urls::parse_like(list, &listen));
    let advertised = advertised.map(|mut urls| urls.addresses.remove(0));
    out.push(("advertise", advertised.unwrap_or_else(|| listen.reachable(DEFAULT_CLIENT_ADDRESS))));
    if !listen.is_tls {
        return;
    }
    required(flags, "cert-file", "tls-cert", out);
    required(flags, "key-file", "tls-key", out);
    let ca = flags.take("trusted-ca-file");
    match (flags.take("client-cert-auth").is_some_and(|on| on == "true"), ca.is_some()) {
        (true, false) => {
            flags.refuse("client-cert-auth", "name the CA of the clients in --trusted-ca-file");
        }
        (false, true) => flags.refuse(
            "trusted-ca-file",
            "BeachDB treats the name in a client's certificate as a login; to accept this, add \
             --client-cert-auth",
        ),
        _ => {}
    }
    out.extend(ca.map(|file| ("tls-client-ca", file)));
    out.extend(flags.take("client-crl-file").map(|file| ("tls-client-crl", file)));
}

fn peer_certificates(flags: &mut Flags, out: &mut Settings) {
    required(flags, "peer-cert-file", "peer-tls-cert", out);
    required(flags, "peer-key-file", "peer-tls-key", out);
    required(flags, "peer-trusted-ca-file", "peer-tls-ca", out);
    // Nodes always verify each other, so `false` is reported as ignored.
    if flags.peek("peer-client-cert-auth") == Some("true") {
        flags.take("peer-client-cert-auth");
    }
    out.push(("peer-tls-name", beachdb_tls::ANY_NAME.into()));
}

/// Translates a file that a port with TLS needs.
fn required(flags: &mut Flags, name: &str, ours: &'static str, out: &mut Settings) {
    match flags.take(name) {
        Some(file) => out.push((ours, file)),
        None => flags.refuse(name, "this flag is required, because the port's URLs use https"),
    }
}

fn tuning(flags: &mut Flags, out: &mut Settings) {
    for (name, ours) in
        [("heartbeat-interval", "heartbeat"), ("election-timeout", "election-timeout")]
    {
        let parse = |text: &str| text.parse::<u32>().map_err(|_| "expected milliseconds".into());
        out.extend(flags.parse(name, parse).map(|ms| (ours, format!("{ms}ms"))));
    }
    let level = flags.parse("log-level", |level| match level {
        "debug" | "info" | "warn" | "error" => Ok(level.to_owned()),
        "dpanic" | "panic" | "fatal" => Ok("error".to_owned()),
        _ => Err("expected debug, info, warn, error, panic, or fatal".into()),
    });
    out.extend(level.map(|level| ("log", level)));
    // The history has no limit in revisions, so both flags are ignored in that mode.
    if flags.peek("auto-compaction-mode") != Some("revision") {
        if flags.take("auto-compaction-mode").is_some_and(|mode| mode != "periodic") {
            flags.refuse("auto-compaction-mode", "expected periodic or revision");
        }
        let retention = flags.parse("auto-compaction-retention", |text| {
            retention_ms(text).ok_or_else(|| "expected hours, or a time such as 1h30m".into())
        });
        out.extend(retention.filter(|ms| *ms > 0).map(|ms| ("history", format!("{ms}ms"))));
    }
}

/// Reads a number of hours, or a duration of Go such as `1h30m`.
fn retention_ms(mut text: &str) -> Option<u64> {
    if let Ok(hours) = text.parse::<u64>() {
        return hours.checked_mul(3_600_000);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut ms = 0.0;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.find(|c| !is_numeric(c))?);
        let (unit, rest) = rest.split_at(rest.find(is_numeric).unwrap_or(rest.len()));
        let unit_ms = match unit {
            "h" => 3_600_000.0,
            "m" => 60_000.0,
            "s" => 1_000.0,
            "ms" => 1.0,
            _ => return None,
        };
        ms += number.parse::<f64>().ok()? * unit_ms;
        text = rest;
    }
    Some(ms.ceil() as u64)
}
