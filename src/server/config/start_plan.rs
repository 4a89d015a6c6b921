//! [`StartPlan`]: decides how a node begins, from its settings and its data directory.
//!
//! ```text
//!  flags ─▶ Given ─▶ Config ─▶ StartPlan ─▶ `daemon::preparation` ─▶ `Node::open`
//!                      ▲           ▲
//!            `etcd_member` ◀─ Directory
//! ```
//!
//! The first row that matches gives the source of the data:
//!
//! | The directory has | The settings have | The plan |
//! |---|---|---|
//! | a restore by etcdutl | etcd's flags, no `restore` | [`Source::Import`] |
//! | other files of etcd | anything | [`Refusal::OfEtcd`] |
//! | a damaged `IMPORT` | anything | [`Refusal::DamagedImport`] |
//! | anything else | `restore` | [`Source::Restore`], which needs an empty directory |
//! | a removed first region | anything else | [`Source::Directory`], without a first region |
//! | an `IDENTITY`, a chosen seed, or nothing | anything else | [`Source::Directory`] |
//!
//! etcd's `--force-new-cluster` acts on that data, unless the directory has the file `FORCED`. The
//! node then opens. If it still belongs to no cluster, it begins in one of these ways:
//!
//! | The settings have | The node | It first listens for an existing cluster |
//! |---|---|---|
//! | no list, and no peer address | founds a cluster | no, because no cluster can know it |
//! | a peer address, or a list of itself | founds a cluster | until each member has dialed again |
//! | a list of several nodes | forms a cluster with them | for at most 1.5 election timeouts |
//! | `--join` | waits until a leader adds it | the same, before `beachctl init` may use it |
//!
//! Invariants:
//! - [`Directory::read`] is the only step that uses the disk, and it changes nothing.
//! - The same settings and the same directory give the same plan. A node that has changed its
//!   directory can therefore plan again; see [`Reloader::replan`](super::reload::Reloader::replan).

mod directory;
mod etcd_member;
mod import_record;
#[cfg(test)]
mod tests;

pub(crate) use directory::{Directory, FORCED_MARK};
pub(crate) use etcd_member::MemberSettings;
pub(crate) use import_record::Record;

use super::settings::{self, ADVERTISE_PEER, PEER_LISTEN};
use super::{Advertised, Config, Formation, Purpose};
use crate::etcd_dir::BelongsToEtcd;
use crate::nanos;
use crate::peers::LISTEN_NS;
use beachdb_base::NodeId;
use beachdb_env::Disk;
use beachdb_node::Bootstrap;
use beachdb_node::handshake::Expectations;
use std::collections::BTreeMap;

/// The steps of a start, in their order.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct StartPlan {
    pub source: Source,
    /// Create the file that keeps etcd out before the node opens. The node then also accepts a new
    /// directory with other files.
    pub guards_early: bool,
    pub force: Force,
    /// `None` if the first region was moved away, so that only the further regions run.
    pub first_region: Option<Opening>,
}

/// Where the data of the first region comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Source {
    /// The directory as it is. `Node::open` installs a chosen seed, and initializes an empty one.
    Directory,
    /// The files of etcdutl become a seed, which replaces the node's data.
    Import(SeedState),
    /// `beachd restore`.
    Restore,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SeedState {
    /// The node compares its imported seed with those of the other members first.
    Waiting,
    Chosen,
}

/// The effect of etcd's `--force-new-cluster`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Force {
    NotAsked,
    /// The previous start had the flag, too.
    AlreadyDone,
    /// Turn the node's data, or else its seed, into a new single-node cluster.
    Recover(Option<SeedState>),
}

/// How a region opens.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Opening {
    /// It counts only as long as the replica belongs to no cluster.
    pub bootstrap: Bootstrap,
    /// How long a blank node listens for a cluster that knows its address.
    pub listen_ns: u64,
    /// The advertised peer address is only a guess, so it must not replace the published one.
    pub keeps_address: bool,
    /// The node's number follows from its address, and a leader may offer it a different one.
    pub is_etcd_member: bool,
    /// Which clusters the node listens to.
    pub expectations: Expectations,
}

/// Why a directory cannot be used with these settings.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(transparent)]
    OfEtcd(BelongsToEtcd),
    #[error("{0}")]
    DamagedImport(String),
}

impl StartPlan {
    /// The tables at the top of this module. `at` has the addresses of the first region.
    pub fn new(
        config: &Config,
        at: &Advertised,
        is_restore: bool,
        directory: Directory,
    ) -> Result<Self, Refusal> {
        let imports = config.has_etcd_flags && directory.to_import(is_restore).is_some();

        // An import replaces all that the directory has, so nothing in it is a reason to refuse.
        if !imports {
            if let Some(files) = directory.etcd_files {
                return Err(Refusal::OfEtcd(files));
            }
            if let Err(why) = directory.imported {
                return Err(Refusal::DamagedImport(why));
            }
        }
        let has_imported = matches!(directory.imported, Ok(Some(_)));

        // A single member has no other seeds to compare its own with.
        let source = match &config.formation {
            Formation::Alone if imports => Source::Import(SeedState::Chosen),
            _ if imports => Source::Import(SeedState::Waiting),
            _ if is_restore => Source::Restore,
            _ => Source::Directory,
        };
        let seed = match source {
            Source::Import(seed) => Some(seed),
            _ if directory.has_chosen_seed => Some(SeedState::Chosen),
            _ if has_imported => Some(SeedState::Waiting),
            _ => None,
        };

        // An import leaves etcd's files in the directory. Under etcd's flags, scripts may also keep
        // their own files in a new one.
        let guards_early =
            imports || has_imported || config.has_etcd_flags && directory.has_other_files;

        // A flag that stays in a unit must not split the cluster after it has grown again.
        let force = match (config.forces_new_cluster, directory.has_forced_mark) {
            (false, _) => Force::NotAsked,
            (true, true) => Force::AlreadyDone,
            (true, false) => Force::Recover(seed),
        };

        let first_region = if directory.is_removed && source == Source::Directory {
            None
        } else {
            Some(Opening::of_first_region(config, at))
        };
        Ok(Self { source, guards_early, force, first_region })
    }
}

/// Like [`check`](crate::etcd_dir::check), but it accepts a directory that the start will import.
/// The start reports its other refusals itself.
pub fn check_start(disk: &dyn Disk, config: &Config) -> Result<(), BelongsToEtcd> {
    let at = config.advertised(&config.addresses);
    let directory = Directory::read(disk, &config.settings);
    match StartPlan::new(config, &at, config.purpose != Purpose::Run, directory) {
        Err(Refusal::OfEtcd(files)) => Err(files),
        _ => Ok(()),
    }
}

impl Opening {
    /// A further region begins with a split or with a snapshot, and so never founds a cluster.
    pub fn of_further_region(config: &Config) -> Self {
        Self {
            bootstrap: Bootstrap::Join,
            listen_ns: short_listen_ns(config),
            // etcd's flags may name no peer address for a member.
            keeps_address: config.has_etcd_flags && !config.settings.is_given(&ADVERTISE_PEER),
            is_etcd_member: false,
            expectations: Expectations::default(),
        }
    }

    fn of_first_region(config: &Config, at: &Advertised) -> Self {
        let has_port =
            config.settings.is_given(&PEER_LISTEN) && config.addresses.peer[0].port() != 0;
        let (bootstrap, listen_ns) = match &config.formation {
            // An existing cluster may know this address, so the node listens before it founds one.
            Formation::Alone if has_port || config.advertise_peer.is_some() => {
                let node = NodeId(config.get(&settings::NODE_ID));
                (Bootstrap::Initial([(node, at.peer.clone())].into()), LISTEN_NS)
            }
            Formation::Alone => (Bootstrap::Alone, LISTEN_NS),
            Formation::Together(list) => {
                (Bootstrap::Initial(list.clone()), short_listen_ns(config))
            }
            Formation::Join => (Bootstrap::Join, short_listen_ns(config)),
        };
        Self {
            bootstrap,
            listen_ns,
            is_etcd_member: config.has_etcd_flags,
            expectations: config.expectations(),
            ..Self::of_further_region(config)
        }
    }

    /// The list of several nodes. A member also finds moved members through it.
    pub fn list(&self) -> Option<&BTreeMap<NodeId, String>> {
        match &self.bootstrap {
            Bootstrap::Initial(list) if list.len() > 1 => Some(list),
            _ => None,
        }
    }
}

/// Several nodes found a second cluster only if all of them have lost their disks at once.
fn short_listen_ns(config: &Config) -> u64 {
    LISTEN_NS.min(nanos(config.get(&settings::ELECTION_TIMEOUT)) * 3 / 2)
}
