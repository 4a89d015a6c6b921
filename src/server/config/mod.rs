//! `beachd`'s settings: flag, environment, and config file name the same things.
//!
//! ```text
//! --data-dir DIR   >   BEACHD_DATA_DIR=DIR   >   data-dir = "DIR" in the file   >   the default
//! ```
//!
//! - `settings` has the table of all settings, with their defaults, ranges, and help. [`Values`]
//!   holds the value of each setting.
//! - [`Given`] has the values of the command line and the environment, and the config file, which
//!   can be read again. [`Config`] is the result: complete, checked, with addresses resolved.
//! - An unknown key in the file is an error that names the file and the line. So is a value of the
//!   wrong form. All problems are reported together ([`Problems`]).
//! - Everything refused here is wrong usage: exit code 2, before anything was opened or changed.
//!
//! Only etcd's flags make this module read the data directory, through the start plan. It does not
//! resolve the names of other nodes, because `peers` resolves them for each attempt.

mod addresses;
pub(crate) mod budget;
pub(crate) mod cautions;
pub mod etcd_flags;
pub(crate) mod exposure;
pub(crate) mod files;
pub(crate) mod form;
mod given;
pub(crate) mod process;
pub(crate) mod reload;
pub(crate) mod settings;
mod show;
pub(crate) mod sizes;
pub(crate) mod start_plan;
mod tls;
mod values;

pub(crate) use addresses::Addresses;
pub use given::{Given, Problem, Problems};
pub use show::{ShowArgs, ShowError, check_config, print_config};
pub use values::{Origin, Shown, Values};

use crate::config::sizes::{Chosen, Resources, Sizes};
use crate::config::start_plan::MemberSettings;
use crate::net::tls_config::TlsFiles;
use addresses::Resolve;
use beachdb_base::NodeId;
use beachdb_base::units::show_duration;
use beachdb_node::handshake::Expectations;
use form::{FromValue, Value};
use settings::{
    ADVERTISE, ADVERTISE_PEER, AUTH, CACHE, ELECTION_TIMEOUT, HEARTBEAT, HTTP, HTTP_URLS, INSECURE,
    Key, LISTEN, LISTEN_URLS, LOG, MEMORY, MEMTABLE_SIZE, PEER_LISTEN, PEER_TLS_NAME,
    REQUEST_MEMORY, SEGMENT_SIZE,
};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

/// File descriptors that are not connections: listeners, epoll, log segments, sstables.
pub(crate) const RESERVED_DESCRIPTORS: u64 = 1_024;

/// The complete, checked configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Every setting that has a value, defaults included.
    pub(crate) settings: Values,
    /// The certificates of the client port and the peer port.
    pub tls: TlsFiles,
    /// How a new data directory becomes a member.
    pub formation: Formation,
    /// The address for clients. `None` means the address of the client port.
    pub advertise: Option<String>,
    /// The address for other nodes. `None` means the address of the peer port.
    pub advertise_peer: Option<String>,
    /// Where the ports listen.
    pub(crate) addresses: Addresses,
    pub(crate) sizes: Sizes,
    /// Warnings about accepted settings that look like mistakes, one sentence each.
    /// [`Given::warnings`] has the others.
    pub warnings: Vec<String>,
    purpose: Purpose,
    /// The settings that the start plan derived from etcd's flags.
    member: Option<MemberSettings>,
    /// Whether the settings were translated from etcd's flags.
    pub(crate) has_etcd_flags: bool,
    pub(crate) forces_new_cluster: bool,
}

/// The addresses at which others reach a region on this node; empty if they are unknown.
#[derive(Clone, Debug)]
pub(crate) struct Advertised {
    pub client: String,
    pub peer: String,
}

/// What the settings are for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Purpose {
    /// A daemon that runs.
    #[default]
    Run,
    /// `beachd restore`.
    Restore,
    /// The same with `--no-start`: no port is opened.
    RestoreOnly,
}

/// How a new data directory becomes a member of a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Formation {
    /// The node forms a single-node cluster.
    Alone,
    /// The node forms a cluster with these nodes, which include itself. The values are peer
    /// addresses.
    Together(BTreeMap<NodeId, String>),
    /// It waits to be added.
    Join,
}

/// Why a setting cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file could not be read.
    #[error("cannot read the config file: {0}")]
    Unreadable(#[from] beachdb_env::IoError),
    /// Not TOML, an unknown key, or a value of a wrong form.
    #[error("{0}")]
    BadForm(String),
    /// A value that has the right form and cannot be used.
    #[error("--{setting} {value}: {why}")]
    BadValue {
        /// The setting's name.
        setting: &'static str,
        /// Its value.
        value: String,
        /// Why not.
        why: String,
    },
    /// The node listens on every address, so there is no single one to advertise.
    #[error(
        "--{listen_setting} {listen} means every address of this machine; name the one that others connect to with \
         --{setting} HOST:PORT"
    )]
    NoAddress {
        /// The setting that is missing.
        setting: &'static str,
        /// The one that listens.
        listen_setting: &'static str,
        /// Its value.
        listen: SocketAddr,
    },
}

fn bad(setting: &'static str, value: impl ToString, why: impl ToString) -> ConfigError {
    ConfigError::BadValue { setting, value: value.to_string(), why: why.to_string() }
}

/// Returns the value, or adds the error to the others, so that all are reported together.
fn collect<T>(errors: &mut Vec<ConfigError>, result: Result<T, ConfigError>) -> Option<T> {
    result.map_err(|e| errors.push(e)).ok()
}

impl Config {
    /// Fills in the defaults and checks every value.
    fn new(
        given: &Values,
        purpose: Purpose,
        resolve: Resolve,
        resources: Resources,
    ) -> Result<Self, Vec<ConfigError>> {
        let mut settings = given.clone();
        let mut warnings = addresses::warnings(given);
        warnings.extend(tiny_cache_warning(given));
        let s = &mut settings;
        s.add_defaults();
        let heartbeat = s.get(&HEARTBEAT);
        let election_timeout = s.get(&ELECTION_TIMEOUT).max(4 * heartbeat);
        s.set_default(&ELECTION_TIMEOUT, Some(Value::Time(election_timeout)));
        let sizes = fit_sizes(s, resources);
        // The identity comes first among the problems, then the addresses, the timing, and the
        // rest.
        let is_timing = |name: &str| ["heartbeat", "election-timeout"].contains(&name);
        let mut errors = s.errors(|name| name == "node-id");
        let formation = collect(&mut errors, addresses::formation(s, purpose));
        let texts = [&LISTEN, &PEER_LISTEN, &HTTP].map(|key| (key.setting.name, s.get(key)));
        let [client, peer, http] = texts.each_ref().map(|(name, text)| (*name, text.as_str()));
        if purpose != Purpose::RestoreOnly {
            errors.extend(addresses::check_apart([client, peer, http]).err());
        }
        let [listen_urls, http_urls] = [&LISTEN_URLS, &HTTP_URLS].map(|key| {
            collect(&mut errors, addresses::endpoints(s, key, resolve)).unwrap_or_default()
        });
        let listen = match client {
            (_, "off") if !listen_urls.is_empty() => Some(Vec::new()),
            port => collect(&mut errors, addresses::listens(port, resolve)),
        };
        let peer_listen = collect(&mut errors, addresses::listens(peer, resolve));
        let http = match http {
            (_, "off") => Some(Vec::new()),
            port => collect(&mut errors, addresses::listens(port, resolve)),
        };
        let tls = collect(&mut errors, tls::read(s));
        errors.extend(s.errors(is_timing));
        let election_timeout = s.get(&ELECTION_TIMEOUT);
        if election_timeout < 4 * heartbeat {
            let heartbeat = show_duration(heartbeat);
            let why = format!(
                "too short, expected at least four times --heartbeat, which is {heartbeat}"
            );
            errors.push(bad("election-timeout", show_duration(election_timeout), why));
        }
        errors.extend(s.errors(|name| name != "node-id" && !is_timing(name)));
        // The advertised addresses follow from these.
        let (Some((formation, listed)), Some(listen), Some(peer_listen), Some(http), Some(tls)) =
            (formation, listen, peer_listen, http, tls)
        else {
            return Err(errors);
        };
        let at = Addresses {
            listen,
            peer: peer_listen,
            http,
            listen_urls,
            http_urls,
            is_dual_stack: false,
        };
        let (listen, peer_listen) = (at.first_for_clients(), at.peer[0]);
        let several = formation != Formation::Alone;
        let advertise = addresses::advertised(s, [&ADVERTISE, &LISTEN], None, listen, several);
        let advertise = collect(&mut errors, advertise).flatten();
        let keys = [&ADVERTISE_PEER, &PEER_LISTEN];
        let advertise_peer = addresses::advertised(s, keys, listed, peer_listen, several);
        let advertise_peer = collect(&mut errors, advertise_peer).flatten();
        if purpose != Purpose::RestoreOnly && !s.get(&INSECURE) {
            errors.extend(exposure::check_exposure(s.get(&AUTH), &tls, &at).err());
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        s.set_default(&ADVERTISE_PEER, advertise_peer.clone().map(Value::Text));
        if tls.peer.is_none() {
            s.set_default(&PEER_TLS_NAME, None);
        }
        Ok(Self {
            settings,
            addresses: at,
            tls,
            sizes,
            formation,
            advertise,
            advertise_peer,
            warnings,
            purpose,
            member: None,
            has_etcd_flags: false,
            forces_new_cluster: false,
        })
    }

    /// The configured addresses, or else these listen addresses. An address is empty if the node
    /// listens on every address, or if its port is not chosen yet.
    pub(crate) fn advertised(&self, at: &Addresses) -> Advertised {
        let address = |given: &Option<String>, listen: SocketAddr| match given {
            Some(given) => given.clone(),
            None if listen.ip().is_unspecified() || listen.port() == 0 => String::new(),
            None => listen.to_string(),
        };
        Advertised {
            client: address(&self.advertise, at.first_for_clients()),
            peer: address(&self.advertise_peer, at.peer[0]),
        }
    }

    /// What the settings say about the cluster of this node.
    pub(crate) fn expectations(&self) -> Expectations {
        match (&self.member, &self.formation) {
            (Some(member), _) => member.expectations.clone(),
            (None, Formation::Together(list)) => {
                let others = list.iter().filter(|(node, _)| node.0 != self.get(&settings::NODE_ID));
                Expectations::listing(others.map(|(_, address)| address.clone()).collect())
            }
            (None, _) => Expectations::default(),
        }
    }

    /// The data directory.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.get(&settings::DATA_DIR)
    }

    /// The value of a setting that has a default. For addresses and certificates, use the fields.
    pub(crate) fn get<T: FromValue>(&self, key: &Key<T>) -> T {
        self.settings.get(key)
    }

    /// Every setting, in the order of `--help`.
    #[must_use]
    pub fn shown(&self) -> Vec<Shown> {
        self.settings.shown()
    }

    /// The name and value of each setting that is set, for STATUS. The paths of private keys are
    /// left out.
    #[must_use]
    pub fn status(&self) -> serde_json::Value {
        let shown = self.shown().into_iter().filter(|s| !s.name.ends_with("-key"));
        let each = shown.filter_map(|Shown { name, value, .. }| {
            let value = serde_json::to_value(value?).expect("every setting has a form in JSON");
            Some((name.to_owned(), value))
        });
        serde_json::Value::Object(each.collect())
    }

    /// Takes over the settings of `fresh` that depend on the data directory, and no others.
    pub(crate) fn adopt_member(&mut self, fresh: Self) {
        let Some(member) = fresh.member else { return };
        for (setting, _) in member.texts() {
            self.settings.copy(setting, &fresh.settings);
        }
        self.formation = fresh.formation;
        self.advertise_peer = fresh.advertise_peer;
        self.member = Some(member);
    }

    /// The filter of the log. Blank text means the default.
    #[must_use]
    pub fn log(&self) -> String {
        let filter = self.get(&LOG);
        if filter.trim().is_empty() { "info".into() } else { filter }
    }
}

/// A size without a unit means bytes. The ranges of all other sizes exclude this mistake.
fn tiny_cache_warning(given: &Values) -> Option<String> {
    let bytes = given.find(&CACHE).filter(|bytes| (1..=16 << 10).contains(bytes))?;
    Some(format!("the cache has only {bytes} bytes; if you mean mebibytes, write {bytes}MiB"))
}

/// Derives the sizes, and makes them the defaults of their settings.
fn fit_sizes(s: &mut Values, mut resources: Resources) -> Sizes {
    resources.memory = s.find(&MEMORY).or(resources.memory);
    let [memtable, cache, requests, segment] =
        [&MEMTABLE_SIZE, &CACHE, &REQUEST_MEMORY, &SEGMENT_SIZE].map(|key| {
            // A value outside its range is reported later, and must not overflow before.
            s.find(key).map(|bytes| bytes.min(1 << 40))
        });
    let sizes = Sizes::derive(resources, Chosen { memtable, cache, requests, segment });
    for (key, bytes) in [
        (&MEMTABLE_SIZE, sizes.memtable),
        (&CACHE, sizes.cache),
        (&REQUEST_MEMORY, sizes.requests),
        (&SEGMENT_SIZE, sizes.segment),
    ] {
        s.set_default(key, Some(Value::Number(bytes)));
    }
    sizes
}

#[cfg(test)]
pub(crate) mod tests;
