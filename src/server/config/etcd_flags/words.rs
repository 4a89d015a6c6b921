//! The settings of `beachd` that result from etcd's flags, and from its defaults.

use super::members::{MEMBER, MemberFlags};
use super::ports;
use crate::config::settings::items;
use beachdb_base::limits::{MAX_BATCH_OPS, MAX_VALUE_BYTES};
use beachdb_env::os::expand_home;
use beachdb_etcd::flags::{Flags, Settings, table};
use std::path::Path;

pub const DEFAULT_NAME: &str = "default";

pub fn default_dir(name: &str) -> String {
    format!("{name}.etcd")
}

/// Translates the flags. Problems are recorded in `flags`, and make the result meaningless.
pub fn settings(flags: &mut Flags) -> Settings {
    let name = flags.take("name").unwrap_or_else(|| DEFAULT_NAME.into());
    let dir = flags.take("data-dir").unwrap_or_else(|| default_dir(&name));
    // The start reports a directory that cannot be read.
    let path = expand_home(dir.as_str().into()).unwrap_or_default();
    // etcd opens any port without authentication.
    let mut out = vec![("node-name", name.clone()), ("data-dir", dir), ("insecure", "true".into())];
    wal_dir(flags, &path, &mut out);

    ports::for_clients(flags, &mut out);
    if let Some(listen) = ports::for_peers(flags, &mut out) {
        let member = MemberFlags::take(flags, name, listen);
        out.push((MEMBER, serde_json::to_string(&member).expect("it has a form in JSON")));
    }
    limits(flags, &mut out);
    keepalive(flags, &mut out);
    tuning(flags, &mut out);
    out
}

/// A path in `member` means the default place, because BeachDB keeps no data there.
fn wal_dir(flags: &mut Flags, data_dir: &Path, out: &mut Settings) {
    if let Some(dir) = flags.take("wal-dir")
        && !Path::new(&dir).starts_with(data_dir.join("member"))
    {
        out.push(("raft-dir", dir));
    }
}

fn limits(flags: &mut Flags, out: &mut Settings) {
    flags.copy(&["cipher-suites", "tls-min-version", "tls-max-version"], out);
    flags.copy(&["enable-grpc-gateway", "host-whitelist"], out);
    for (name, most, unit) in [
        ("max-request-bytes", MAX_VALUE_BYTES, "bytes in a value"),
        ("max-txn-ops", MAX_BATCH_OPS, "operations"),
    ] {
        // Helm writes large numbers with an exponent.
        let parse = |text: &str| text.parse::<f64>().map_err(|_| "expected a number".into());
        if let Some(limit @ 1..) = flags.parse(name, parse).map(|limit| limit as u64) {
            out.push((table::setting_of(name), limit.to_string()));
            if limit > most as u64 {
                flags.warnings.push(format!("--{name} cannot raise the limit of {most} {unit}"));
            }
        }
    }
}

/// etcd sends TCP keepalive probes in addition to its pings. So neither 0 nor a long interval
/// disables the probes.
fn keepalive(flags: &mut Flags, out: &mut Settings) {
    for (name, least_ms, most_ms) in
        [("grpc-keepalive-interval", 1_000, 30_000), ("grpc-keepalive-timeout", 3_000, 3_600_000)]
    {
        // Any other value stays, and the log names it as ignored.
        let Some(ms @ 1..) = flags.peek(name).and_then(duration_ms) else { continue };
        flags.take(name);
        out.push((table::setting_of(name), format!("{}ms", ms.clamp(least_ms, most_ms))));
    }
}

fn tuning(flags: &mut Flags, out: &mut Settings) {
    if let Some(list) = flags.take("log-outputs") {
        // Under systemd, stderr is the journal.
        let outputs = items(&list).map(|output| match output {
            "default" | "systemd/journal" => "stderr",
            other => other,
        });
        out.push(("log-outputs", outputs.collect::<Vec<_>>().join(",")));
    }
    for name in ["heartbeat-interval", "election-timeout"] {
        let parse = |text: &str| text.parse::<u32>().map_err(|_| "expected milliseconds".into());
        out.extend(flags.parse(name, parse).map(|ms| (table::setting_of(name), format!("{ms}ms"))));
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

/// Reads a number of hours, or a duration.
fn retention_ms(text: &str) -> Option<u64> {
    text.parse::<u64>().map_or_else(|_| duration_ms(text), |hours| hours.checked_mul(3_600_000))
}

/// Reads a duration of Go, such as `1h30m`.
fn duration_ms(mut text: &str) -> Option<u64> {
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
            "us" | "µs" => 1e-3,
            "ns" => 1e-6,
            _ => return None,
        };
        ms += number.parse::<f64>().ok()? * unit_ms;
        text = rest;
    }
    Some(ms.ceil() as u64)
}
