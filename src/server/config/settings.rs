//! The table of all settings. A new setting needs a row here, and code that reads it with
//! [`Config::get`](super::Config::get).
//!
//! A row defines the flag and its help, the environment variable, the key in the config file, and
//! the check of the value. It also determines whether SIGHUP changes the setting. `print-config`
//! and STATUS are generated from the rows.
//!
//! If SIGHUP changes a setting, `event_loop/reloading.rs` must apply the new value, and
//! `beachd --help` must list the setting.

use super::ConfigError;
use super::form::Form::{
    Bytes, Choice, Number, Path, Rate, Retention, Switch, Text, Threshold, Time,
};
use super::form::{Form, Value};
use beachdb_base::limits;
use beachdb_base::limits::LOG_RESERVE_BYTES;
use beachdb_base::new_history::NewHistory;
use beachdb_base::units::show_duration;
use beachdb_node::Logins;
use beachdb_sstable::Compression;
use beachdb_tls::check_cipher_suite;
use clap::{Arg, ValueHint};
use std::marker::PhantomData;
use std::path::PathBuf;
use std::time::Duration;

/// The smallest memtable.
pub(crate) const MIN_MEMTABLE_BYTES: u64 = 1 << 20;
/// The smallest size of a log segment in `beachd`. A larger group gets a longer segment of its own.
/// The log's reserve is never larger than a segment, and a full node needs all of it.
pub(crate) const MIN_SEGMENT_BYTES: u64 = LOG_RESERVE_BYTES;
/// The smallest rate limit for sent snapshots, in bytes per second.
const MIN_SNAPSHOT_RATE: u64 = 64 << 10;

/// A row of the table.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Its name in the config file, and with two dashes its flag.
    pub name: &'static str,
    pub variable: &'static str,
    pub form: Form,
    /// What the help shows in the place of a value.
    metavar: &'static str,
    /// The smallest and the largest number, or time in milliseconds, and their description for
    /// errors.
    range: (u64, u64, &'static str),
    /// Refuses text with a reason.
    check: fn(&str) -> Result<(), String>,
    pub default: DefaultValue,
    /// SIGHUP changes it. The others need a restart.
    pub is_live: bool,
    /// The section of the help that it is in.
    heading: Option<&'static str>,
    /// Its help, without the default.
    help: &'static str,
}

/// The value of a setting if none is given.
#[derive(Clone, Copy, Debug)]
pub enum DefaultValue {
    Unset,
    /// Always this one, written as in the config file.
    Fixed(&'static str),
    /// [`Config`](super::Config) computes it from other settings. The text describes it.
    Computed(&'static str),
}
use DefaultValue::{Computed, Fixed, Unset};

/// A setting whose value is read as a `T`.
#[derive(Debug)]
pub struct Key<T> {
    pub setting: Setting,
    value: PhantomData<T>,
}

/// Makes a [`Key`] of each row, and [`ALL`].
macro_rules! settings {
    ($($key:ident: $type:ty = { $($row:tt)* })*) => {
        $(pub static $key: Key<$type> = Key {
            setting: Setting { variable: concat!("BEACHD_", stringify!($key)), $($row)* },
            value: PhantomData,
        };)*
        /// Every setting, in the order of `--help`.
        pub static ALL: &[&Setting] = &[$(&$key.setting),*];
    };
}

const GENERAL: Setting = Setting {
    name: "",
    variable: "",
    form: Text,
    metavar: "HOST:PORT",
    range: (0, u64::MAX, ""),
    check: |_| Ok(()),
    default: Unset,
    is_live: false,
    heading: None,
    help: "",
};
const SECURITY: Setting = Setting { heading: Some("Security"), ..GENERAL };
const FILE: Setting = Setting { form: Path, metavar: "FILE", ..SECURITY };
const OF_ETCD: Setting = Setting { heading: Some("Mainly for deployments of etcd"), ..GENERAL };
const ETCD_FILE: Setting = Setting { form: Path, metavar: "FILE", ..OF_ETCD };
const ETCD_LIST: Setting = Setting { metavar: "NAME,...", ..OF_ETCD };
const SWITCH: Setting =
    Setting { form: Switch, metavar: "BOOL", default: Fixed("false"), ..GENERAL };
const ETCD_SWITCH: Setting = Setting { heading: OF_ETCD.heading, ..SWITCH };
const TLS_VERSION: Setting =
    Setting { metavar: "TLS1.2|TLS1.3", check: check_tls_version, ..OF_ETCD };
const TUNING: Setting = Setting { heading: Some("Tuning"), ..GENERAL };
const SIZE: Setting = Setting { form: Bytes, metavar: "SIZE", ..TUNING };
const TIME: Setting = Setting { form: Time, metavar: "TIME", ..TUNING };
/// Shorter timeouts would disconnect healthy clients. Longer ones could overflow when they are
/// added to a clock.
const TIMEOUT: Setting =
    Setting { range: (100, 365 * 86_400_000, "100ms to a year"), is_live: true, ..TIME };
const THRESHOLD: Setting =
    Setting { form: Threshold, metavar: "TIME|off", is_live: true, ..TUNING };

settings! {
    DATA_DIR: PathBuf = { name: "data-dir", form: Path, metavar: "DIR", default: Fixed("./beachd-data"),
        help: "Data directory; created if it does not exist", ..GENERAL }
    LISTEN: String = { name: "listen", default: Fixed("127.0.0.1:7400"),
        help: "Addresses for clients, separated by commas; the first is advertised. Port 0 lets the system choose one", ..GENERAL }
    PEER_LISTEN: String = { name: "peer-listen", default: Fixed("127.0.0.1:7401"), help: "Addresses for other nodes", ..GENERAL }
    HTTP: String = { name: "http", metavar: "HOST:PORT|off", default: Fixed("127.0.0.1:7402"),
        help: "Addresses for the live page, /healthz, /readyz, /status, and /metrics, or `off`", ..GENERAL }
    NODE_ID: u64 = { name: "node-id", form: Number, metavar: "N", range: (1, u64::MAX, "1 or more"), default: Fixed("1"),
        help: "Number of this node; cannot be changed once the data directory exists", ..GENERAL }
    NODE_NAME: String = { name: "node-name", metavar: "NAME", check: check_node_name,
        help: "Name of this node in etcd's list of members", ..GENERAL }
    CLUSTER_ID: String = { name: "cluster-id", metavar: "NAME", check: check_cluster_id, default: Fixed("beachdb"),
        help: "Name of the cluster, the same on all nodes; cannot be changed once the data directory exists", ..GENERAL }
    INITIAL_CLUSTER: String = { name: "initial-cluster", metavar: "1=HOST:PEERPORT,...", default: Computed("this node alone"),
        help: "Members of a new cluster, including this node; the same on all nodes. If the data directory already belongs to a cluster, \
               the list only provides additional addresses for members that cannot be reached", ..GENERAL }
    JOIN: bool = { name: "join",
        help: "Wait until beachctl init forms a new cluster with this node, or beachctl member add adds it to a running one", ..SWITCH }
    REVISION_JUMP: u64 = { name: "revision-jump", form: Number, metavar: "COUNT",
        range: (NewHistory::FIXED_JUMPS.0, NewHistory::FIXED_JUMPS.1, "4096 to 1099511627776"),
        help: "Number of revisions that a restore or a forced start skips, instead of a jump to a revision that follows the time of day; \
               for programs that keep revisions in 32 bits. It must exceed the number of lost writes", ..GENERAL }
    EXPECT_ARCHIVE: bool = { name: "expect-archive", is_live: true,
        help: "Report a missing or lagging beachctl backup --follow, and keep the log for it while it is stopped. Set it on all voters", ..SWITCH }
    STANDBY: bool = { name: "standby", is_live: true,
        help: "Mark this learner as the standby of a second site: doctor reports its lag, and does not advise promoting it", ..SWITCH }
    ADVERTISE: String = { name: "advertise", default: Computed("--listen"), help: "Address that clients are redirected to", ..GENERAL }
    ADVERTISE_PEER: String = { name: "advertise-peer", default: Computed("this node's address in --initial-cluster, or --peer-listen"),
        help: "Address that other nodes connect to", ..GENERAL }
    LOG: String = { name: "log", metavar: "LEVEL", check: check_log_filter, default: Fixed("info"), is_live: true,
        help: "Level of the log on stderr: off, error, warn, info, debug, trace, or module=level,...", ..GENERAL }

    TLS_CERT: PathBuf = { name: "tls-cert",
        help: "Use TLS for clients, with the certificate chain in this PEM file. If the certificate has an extendedKeyUsage, it must \
               include serverAuth. All certificates and keys are reloaded when their files change", ..FILE }
    TLS_KEY: PathBuf = { name: "tls-key", help: "Private key of --tls-cert", ..FILE }
    TLS_CLIENT_CA: PathBuf = { name: "tls-client-ca",
        help: "Accept only clients with a certificate from a certificate authority (CA) in this PEM file", ..FILE }
    TLS_CLIENT_CRL: PathBuf = { name: "tls-client-crl",
        help: "Refuse revoked client certificates. This PEM or DER file contains one revocation list (CRL) from each CA that issues them", ..FILE }
    PEER_TLS_CERT: PathBuf = { name: "peer-tls-cert",
        help: "Use TLS between nodes, with the certificate chain in this PEM file. Either all nodes use TLS, or none do. If the \
               certificate has an extendedKeyUsage, it must include serverAuth and clientAuth, because each node is both server and client", ..FILE }
    PEER_TLS_KEY: PathBuf = { name: "peer-tls-key", help: "Private key of --peer-tls-cert", ..FILE }
    PEER_TLS_CA: PathBuf = { name: "peer-tls-ca", help: "PEM file with the certificate authorities (CAs) of the nodes' certificates", ..FILE }
    PEER_TLS_NAME: String = { name: "peer-tls-name", metavar: "NAME", default: Fixed(beachdb_tls::NODE_NAME),
        help: "DNS name that the certificates of all nodes must contain, regardless of their addresses. With `*`, a \
               certificate must contain the host at which its node is dialed", ..SECURITY }
    INSECURE: bool = { name: "insecure", form: Switch, metavar: "BOOL", default: Fixed("false"),
        help: "Allow connections from other machines without authentication", ..SECURITY }
    ALLOW_HOSTS: String = { name: "allow-hosts", metavar: "NAME,...",
        help: "Further host names for the live page, and for etcd's JSON calls without TLS or logins. --insecure allows all names", ..SECURITY }
    AUTH: Logins = { name: "auth", form: Choice(|name| name.parse::<Logins>().map(drop)), metavar: "cluster|on|off",
        default: Fixed("cluster"),
        help: "When clients must log in: always (`on`), never (`off`), or as set with beachctl auth (`cluster`). Use `off` to regain \
               access after the last admin's token is lost", ..SECURITY }
    AUDIT_LOG: String = { name: "audit-log", metavar: "FILE|stdout",
        help: "Write a JSON line for each delete, administrative action, login, and refused access to this file, or to `stdout`. SIGHUP \
               reopens the file", ..SECURITY }
    AUDIT_LOG_PUTS: bool = { name: "audit-log-puts", form: Switch, metavar: "BOOL", default: Fixed("false"),
        help: "Also write a line to --audit-log for each put, with its key but not its value", ..SECURITY }
    AUDIT_LOG_SIZE: u64 = { name: "audit-log-size", form: Bytes, metavar: "SIZE", range: (1 << 20, 1 << 50, "1MiB or more"),
        default: Fixed("100MiB"),
        help: "Size at which the file of --audit-log is renamed to `FILE.1`, which replaces the previous one", ..SECURITY }

    MAX_CONNECTIONS: usize = { name: "max-connections", form: Number, metavar: "N", range: (1, 1_000_000, "1 to 1000000"),
        default: Fixed("10000"), is_live: true,
        help: "Maximum number of client connections; the next one replaces an idle one or is refused with TOO_MANY_CONNECTIONS", ..TUNING }
    IDLE_TIMEOUT: Duration = { name: "idle-timeout", default: Fixed("10m"),
        help: "Close a connection that has been idle for this long", ..TIMEOUT }
    FRAME_TIMEOUT: Duration = { name: "frame-timeout", default: Fixed("30s"),
        help: "Time for a client to send a request, counted from the first byte, plus a second for each 64 KiB received. The server \
               disconnects a client that takes longer, or that does not read any of its replies for this long", ..TIMEOUT }
    KEEPALIVE_INTERVAL: Duration = { name: "keepalive-interval", range: (1_000, 3_600_000, "1s to 1h"), default: Fixed("15s"),
        help: "Send TCP keepalive probes to a client that has been silent for this long; a change applies to new connections", ..TIMEOUT }
    KEEPALIVE_TIMEOUT: Duration = { name: "keepalive-timeout", range: (3_000, 3_600_000, "3s to 1h"), default: Fixed("15s"),
        help: "Close a connection whose host answers no keepalive probe for this long; a change applies to new connections", ..TIMEOUT }
    DRAIN_TIMEOUT: Duration = { name: "drain-timeout", default: Fixed("15s"),
        help: "Time for queued requests to finish after SIGTERM or SIGINT; after that, their connections are closed", ..TIMEOUT }
    HEARTBEAT: Duration = { name: "heartbeat", range: (5, 10_000, "5ms to 10s"), default: Fixed("100ms"),
        help: "Interval between two heartbeats from the leader to a follower; the same on all nodes", ..TIME }
    ELECTION_TIMEOUT: Duration = { name: "election-timeout", range: (50, 60_000, "50ms to 1m"), default: Fixed("1s"),
        help: "How long a node waits for a heartbeat before it starts an election (randomized up to twice this time); at least four times \
               --heartbeat. Use the same value on all nodes, unless one should not lead: a voter with at least twice the timeout of the \
               others leads only if no other voter can", ..TIME }
    LEASE_READS: bool = { name: "lease-reads", form: Switch, metavar: "BOOL", default: Fixed("false"),
        help: "Let the leader answer reads without asking the other nodes. It does so only while all nodes are connected and have this \
               setting and the same --election-timeout. To change one of these settings, restart the nodes one by one. No node's clock may run \
               more than 20 % faster than another's. If a virtual machine's clock stops while the machine is paused or migrated, reads may miss writes", ..TUNING }
    MOVE_LEADER: bool = { name: "move-leader", form: Switch, metavar: "BOOL", default: Fixed("true"),
        help: "Transfer leadership to a better connected voter, at most once a minute. If false, this node neither begins nor receives such a move",
        ..TUNING }
    IO_URING: bool = { name: "io-uring", form: Switch, metavar: "BOOL", default: Fixed("true"),
        help: "Receive from many clients, and send to them, with one system call, if the kernel allows it. Connections with TLS do not use this",
        ..TUNING }
    MEMORY: u64 = { name: "memory", range: (32 << 20, 1 << 50, "32MiB or more"), default: Computed("the memory of the machine or cgroup"),
        help: "Memory of this node, from which it derives the sizes that are not set; beachd check-config prints them", ..SIZE }
    MEMTABLE_SIZE: u64 = { name: "memtable-size", range: (MIN_MEMTABLE_BYTES, 2 << 30, "1MiB to 2GiB"),
        default: Computed("1/32 of the memory or of the volume, whichever is less; at most 64MiB"),
        help: "Size at which recent writes are flushed from memory to an sstable", ..SIZE }
    CACHE: u64 = { name: "cache", range: (0, 1 << 40, "0 to 1TiB"), is_live: true,
        default: Computed("1/8 of the memory, at most 64MiB; with over 1GiB of memory, 1/16, at most 1GiB"),
        help: "Memory for sstable blocks, and for the indexes and filters of open sstables; 0 to 1TiB", ..SIZE }
    HISTORY: Duration = { name: "history", form: Retention, metavar: "TIME|auto", default: Fixed("auto"),
        range: (0, 365 * 86_400_000, "0s to a year, or auto"), is_live: true,
        help: "How long the cluster keeps overwritten and deleted values for watches and historical reads; 0s for as short as possible. \
               With auto, they stay until a client trims them, or until they exceed 2GiB or a tenth of the disk and are older than ten \
               minutes or take half of the free space. The leader's value counts", ..TIME }
    REQUEST_MEMORY: u64 = { name: "request-memory", default: Computed("at most half of the memory, and at most 2GiB"),
        range: (limits::LEAST_REQUEST_MEMORY_BYTES, 64 << 30, "32MiB to 64GiB"),
        help: "Memory for the requests and replies of all clients together, 32MiB to 64GiB; each region uses at most 2GiB of it, and a smaller value admits fewer requests at once",
        ..SIZE }
    COMPRESSION: Compression = { name: "compression", form: Choice(|name| name.parse::<Compression>().map(drop)), metavar: "KIND",
        default: Fixed("lz4"),
        help: "Compression of new sstables: none or lz4. A node reads both kinds", ..TUNING }
    SEGMENT_SIZE: u64 = { name: "segment-size", default: Computed("1/32 of the volume, at most 64MiB"),
        range: (MIN_SEGMENT_BYTES, limits::MAX_SEGMENT_BYTES, "2MiB to 1GiB"),
        help: "Largest size of a log file, 2MiB to 1GiB; the first files after a start are smaller, and each one is filled with zeros before it is used", ..SIZE }
    SNAPSHOT_RATE: u64 = { name: "snapshot-rate", form: Rate, metavar: "SIZE|off", default: Fixed("off"), is_live: true,
        range: (MIN_SNAPSHOT_RATE, 1 << 40, "64KiB to 1TiB, or off"),
        help: "Maximum rate at which a leader sends snapshots to all nodes together, in bytes per second, at least 64KiB; `off` for no \
               limit. Log entries and heartbeats use other connections and are not limited", ..TUNING }
    SLOW_LOG: Duration = { name: "slow-log", default: Fixed("100ms"),
        help: "Record requests that take at least this long, with the cause of each delay (beachctl slowlog); `off` disables this", ..THRESHOLD }
    P99_BOUND: Duration = { name: "p99-bound", default: Fixed("1s"),
        help: "If more than 1 % of the requests take longer than this, write the node's last events to a file in the data directory, at \
               most once every ten minutes; `off` disables this", ..THRESHOLD }

    LISTEN_URLS: String = { name: "listen-urls", metavar: "URL,...",
        help: "Further sockets for clients, each with its scheme: http, https, unix, or unixs. With them, --listen may be `off`", ..OF_ETCD }
    HTTP_URLS: String = { name: "http-urls", metavar: "URL,...",
        help: "Further sockets for the pages of --http, with the same schemes and the TLS settings for clients", ..OF_ETCD }
    RAFT_DIR: PathBuf = { name: "raft-dir", metavar: "DIR",
        help: "Keep the Raft log of the first region in this directory, for example on another disk", ..ETCD_FILE }
    LOG_OUTPUTS: String = { name: "log-outputs", metavar: "stderr|stdout|FILE,...", default: Fixed("stderr"),
        help: "Destinations of the lines of --log, separated by commas: stderr, stdout, or files", ..OF_ETCD }
    TLS_MIN_VERSION: String = { name: "tls-min-version", default: Fixed("TLS1.2"), help: "Oldest TLS version for clients", ..TLS_VERSION }
    TLS_MAX_VERSION: String = { name: "tls-max-version", default: Fixed("TLS1.3"),
        help: "Newest TLS version for clients; nodes always use TLS 1.3", ..TLS_VERSION }
    TLS_CIPHER_SUITES: String = { name: "tls-cipher-suites", check: |list| items(list).try_for_each(check_cipher_suite),
        help: "Allow only these cipher suites in TLS 1.2; those without forward secrecy or AEAD are never used", ..ETCD_LIST }
    TLS_CLIENT_LOGINS: bool = { name: "tls-client-logins", default: Fixed("true"),
        help: "Treat the name in a client's certificate as a login", ..ETCD_SWITCH }
    TLS_CLIENT_HOSTS: String = { name: "tls-client-hosts", help: "Accept only client certificates for one of these hosts", ..ETCD_LIST }
    TLS_CLIENT_COMMON_NAMES: String = { name: "tls-client-common-names",
        help: "Accept only client certificates with one of these common names", ..ETCD_LIST }
    TLS_AUTO: bool = { name: "tls-auto",
        help: "Without --tls-cert, use TLS for clients with a self-signed certificate in the data directory", ..ETCD_SWITCH }
    PEER_TLS_HOSTS: String = { name: "peer-tls-hosts", help: "Accept only node certificates for one of these hosts", ..ETCD_LIST }
    PEER_TLS_COMMON_NAMES: String = { name: "peer-tls-common-names",
        help: "Accept only node certificates with one of these common names", ..ETCD_LIST }
    PEER_TLS_CHECK_CALLERS: bool = { name: "peer-tls-check-callers",
        help: "Accept a node certificate only if it names the caller's IP address or a member's host", ..ETCD_SWITCH }
    PEER_TLS_CRL: PathBuf = { name: "peer-tls-crl", help: "Refuse the node certificates that are revoked in this file", ..ETCD_FILE }
    PEER_TLS_CLIENT_CERT: PathBuf = { name: "peer-tls-client-cert",
        help: "Separate certificate for the connections that this node dials", ..ETCD_FILE }
    PEER_TLS_CLIENT_KEY: PathBuf = { name: "peer-tls-client-key", help: "Private key of --peer-tls-client-cert", ..ETCD_FILE }
    PEER_TLS_AUTO: bool = { name: "peer-tls-auto",
        help: "Without --peer-tls-cert, encrypt the links between nodes, but authenticate no node", ..ETCD_SWITCH }
    ETCD_MAX_REQUEST_SIZE: u64 = { name: "etcd-max-request-size", form: Bytes, metavar: "SIZE", range: (1, u64::MAX, "1 or more"),
        help: "Refuse larger writes in etcd's API; this cannot raise a limit", ..OF_ETCD }
    ETCD_MAX_TXN_OPS: usize = { name: "etcd-max-txn-ops", form: Number, metavar: "N", range: (1, u64::MAX, "1 or more"),
        help: "Maximum operations per transaction in etcd's API, instead of 128; a higher value also applies to BeachDB's protocol, so set it on all nodes", ..OF_ETCD }
    ETCD_VERSION: String = { name: "etcd-version", metavar: "VERSION", default: Fixed(beachdb_etcd::ETCD_VERSION),
        check: |text| text.parse::<beachdb_etcd::Version>().map(drop),
        help: "The version of etcd to report, by which clients choose their features", ..OF_ETCD }
    ETCD_JSON: bool = { name: "etcd-json", default: Fixed("true"), help: "Serve etcd's API as JSON, besides gRPC", ..ETCD_SWITCH }
    ETCD_JSON_HOSTS: String = { name: "etcd-json-hosts",
        help: "Without TLS, accept only these names and addresses in the Host header of JSON calls and probes on the client port", ..ETCD_LIST }
}

/// The items of a list with commas.
pub(crate) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim_ascii).filter(|item| !item.is_empty())
}

/// Checks a filter: a comma-separated list of `LEVEL` or `MODULE=LEVEL`. Empty parts are ignored.
pub(super) fn check_log_filter(filter: &str) -> Result<(), String> {
    for part in filter.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let level = part.rsplit_once('=').map_or(part, |(_, level)| level);
        if level.parse::<log::LevelFilter>().is_err() {
            return Err(format!(
                "`{level}` is not a log level, expected off, error, warn, info, debug, trace, or MODULE=LEVEL"
            ));
        }
    }
    Ok(())
}

fn check_tls_version(name: &str) -> Result<(), String> {
    match name {
        "TLS1.2" | "TLS1.3" => Ok(()),
        _ => Err("expected TLS1.2 or TLS1.3".into()),
    }
}

fn check_cluster_id(name: &str) -> Result<(), String> {
    let is_good = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
    match (1..=64).contains(&name.len()) && name.bytes().all(is_good) {
        true => Ok(()),
        false => Err("expected 1 to 64 letters, digits, `-`, `_`, or `.`".into()),
    }
}

fn check_node_name(name: &str) -> Result<(), String> {
    let most = limits::MAX_ADDRESS_BYTES;
    match beachdb_base::access::RosterChange::is_valid_name(name) {
        true => Ok(()),
        false => Err(format!("expected 1 to {most} printable ASCII characters without spaces")),
    }
}

impl Setting {
    /// Refuses a value that is not allowed.
    pub fn check(&self, value: &Value) -> Result<(), ConfigError> {
        let bad = |value, why| ConfigError::BadValue { setting: self.name, value, why };
        let (number, shown) = match value {
            Value::Text(text) => return (self.check)(text).map_err(|why| bad(text.clone(), why)),
            Value::Number(0) if matches!(self.form, Rate) => return Ok(()),
            Value::Time(Duration::MAX) => return Ok(()),
            Value::Number(number) => (*number, number.to_string()),
            Value::Time(time) => {
                (u64::try_from(time.as_millis()).unwrap_or(u64::MAX), show_duration(*time))
            }
            Value::Switch(_) | Value::Path(_) => return Ok(()),
        };
        let (first, last, expected) = self.range;
        match (first..=last).contains(&number) {
            true => Ok(()),
            false => Err(bad(shown, format!("out of range, expected {expected}"))),
        }
    }

    /// The flag, with its variable and its help.
    pub fn argument(&self) -> Arg {
        let help = match self.default {
            Fixed("false") | Unset => self.help.to_owned(),
            Fixed(value) | Computed(value) => format!("{} [default: {value}]", self.help),
        };
        let argument = Arg::new(self.name).long(self.name).env(self.variable).help(help);
        let argument = argument.help_heading(self.heading).value_name(self.metavar);
        // `-h` of a command that takes all settings must fit on one screen.
        let argument = argument.hide_short_help(self.name != DATA_DIR.setting.name);
        let argument = argument.value_parser(self.form.parser());
        match self.form {
            // The flag alone means `true`.
            Switch => argument.num_args(0..=1).default_missing_value("true").require_equals(true),
            Path => argument.value_hint(ValueHint::AnyPath),
            _ => argument,
        }
    }
}
