//! [`Seed`]: the complete first state of a new cluster, which waits inside a data directory.
//!
//! ```text
//!  a restore, or     DATA/beachdb-seed      DATA/beachdb-seed.chosen      DATA
//!  `beachctl init` ─▶ the node is blank ──▶ the node restarts ──────────▶ it adds the others
//!                            └─ another seed's cluster adds the node, and the seed is removed
//! ```
//!
//! Invariants:
//! - Only a blank node chooses its seed, so the files that the seed replaces contain no promise.
//! - The choice is one rename. Each later start repeats the installation until it is complete.
//! - The cluster of a seed serves only after a majority of its listed nodes has joined it, and a
//!   node joins only one cluster. So at most one seed of a list ever serves, even if several are
//!   chosen.

use super::new_cluster::{initial_voter, only, voter};
use super::rejoin::has_data;
use crate::identity::DAMAGED;
use crate::identity::{self, CHOSEN_SEED_DIR, IdentityFile, LOG_DIR, NAME, PARTS, SEED_DIR};
use crate::replica::Phase;
use crate::replica::disk::files;
use crate::replica::disk::first_entries::{FirstEntries, Prefix, payload};
use crate::replica::disk::region_dirs::REGIONS_DIR;
use crate::{Identity, IdentityError, Node, OpenError};
use beachdb_base::access::{AccessChange, Secret};
use beachdb_base::address::Address;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::MAX_MEMBERS;
use beachdb_base::{LogIndex, Member, Nanos, NodeId, Term};
use beachdb_engine::checkpoint::ENGINE_DIR;
use beachdb_env::{Disk, Env, IoResult, LockGuard, OpenMode};
use beachdb_proto::{Founding, Survey};
use beachdb_raft_log::LogImage;
use bytes::Bytes;
use std::path::{Path, PathBuf};

/// The seed of one data directory, which may not exist. All methods block.
pub struct Seed<'a> {
    disk: &'a dyn Disk,
    data_dir: &'a Path,
}

impl<'a> Seed<'a> {
    /// Reads nothing yet.
    pub const fn of(disk: &'a dyn Disk, data_dir: &'a Path) -> Self {
        Self { disk, data_dir }
    }

    /// Keeps nodes out of the data directory.
    pub fn lock(&self) -> Result<Box<dyn LockGuard>, OpenError> {
        identity::lock(self.disk, self.data_dir, |path| OpenError::Locked { path })
    }

    /// A restore into this directory creates the seed.
    #[must_use]
    pub fn dir(&self) -> PathBuf {
        self.data_dir.join(SEED_DIR)
    }

    /// Its directory after the choice.
    #[must_use]
    pub fn chosen_dir(&self) -> PathBuf {
        self.data_dir.join(CHOSEN_SEED_DIR)
    }

    /// The next start replaces the node's files with the seed. The node must be blank.
    pub fn choose(&self) -> IoResult<()> {
        self.disk.rename(&self.dir(), &self.chosen_dir())?;
        self.disk.sync_dir(self.data_dir)
    }

    /// Removes the seed, whether it is chosen or not.
    pub fn remove(&self) -> IoResult<()> {
        for dir in [self.dir(), self.chosen_dir()] {
            if !self.disk.exists(&dir)? {
                continue;
            }
            // Without its IDENTITY, the remains of a seed are never installed.
            files::clear(self.disk, &dir)?;
            files::remove_tree(self.disk, &dir)?;
            self.disk.sync_dir(self.data_dir)?;
        }
        Ok(())
    }

    /// Makes the node blank. Returns the directory that has its files now, if it had any.
    pub fn move_data_aside(&self) -> IoResult<Option<PathBuf>> {
        let Self { disk, data_dir } = *self;
        let has = |name| disk.exists(&data_dir.join(name));
        if !has(NAME)? && !has(REGIONS_DIR)? && !has_data(disk, data_dir)? {
            return Ok(None);
        }

        // IDENTITY moves last, so that a repetition after a crash finds the same directory.
        let mut aside = PathBuf::new();
        for number in 1.. {
            aside = data_dir.join(format!("replaced-{number}"));
            if !disk.exists(&aside.join(NAME))? {
                break;
            }
        }
        disk.create_dir_all(&aside)?;
        let entries = disk.list(data_dir)?;
        for name in PARTS.into_iter().chain([REGIONS_DIR]).chain(given_up(&entries)).chain([NAME]) {
            // An empty part may be a mount point.
            let is_empty = PARTS.contains(&name)
                && identity::is_empty_part(disk, &data_dir.join(name)).unwrap_or(false);
            if !is_empty && entries.iter().any(|entry| entry.name == name) {
                disk.rename(&data_dir.join(name), &aside.join(name))?;
                disk.sync_dir(&aside)?;
                disk.sync_dir(data_dir)?;
            }
        }
        Ok(Some(aside))
    }

    /// Replaces the node's files with a chosen seed. The caller holds the lock.
    pub fn install_if_chosen(&self) -> Result<(), IdentityError> {
        let Self { disk, data_dir } = *self;
        let chosen = self.chosen_dir();
        if !disk.exists(&chosen)? {
            return Ok(());
        }

        if disk.exists(&chosen.join(NAME))? {
            // The process that has chosen may have ended before its sync.
            disk.sync_dir(data_dir)?;
            let identity = IdentityFile::read(disk, &chosen.join(NAME))?;
            for part in PARTS {
                replace_files(disk, &chosen.join(part), &data_dir.join(part))?;
            }
            identity.write(disk, data_dir)?;
        }
        Ok(self.remove()?)
    }
}

/// The directories of `beachd rejoin`.
fn given_up(entries: &[beachdb_env::DirEntry]) -> impl Iterator<Item = &str> {
    entries.iter().map(|entry| &entry.name[..]).filter(|name| name.starts_with(DAMAGED))
}

/// `to` may be a mount point or a link, so the files move one by one.
fn replace_files(disk: &dyn Disk, from: &Path, to: &Path) -> IoResult<()> {
    disk.create_dir_all(to)?;
    files::clear(disk, to)?;
    for entry in disk.list(from)? {
        let (from, to) = (from.join(&entry.name), to.join(&entry.name));
        match disk.hard_link(&from, &to) {
            Err(error) if error.needs_copy() => {
                let from = disk.open(&from, OpenMode::Read)?;
                files::copy(disk, &*from, entry.len, &to)?.sync_data()?;
            }
            linked => linked?,
        }
    }
    disk.sync_dir(to)
}

impl Node {
    /// Reports that the directory has a seed whose data has this hash. Call it before the first
    /// step. Blocks.
    pub fn set_seed_hash(&mut self, hash: u64) {
        let replica = &mut self.cx.replica;
        let log = Seed::of(&*replica.env().disk, &replica.config().dir).dir().join(LOG_DIR);

        // The remains of an unused seed must not stop a member.
        let image = LogImage::read(replica.env(), &log);
        let cluster = image.map(|image| image.recovery.cluster).unwrap_or_default();
        replica.lifecycle_mut().set_seed(hash, cluster);
    }

    /// Chooses the seed, and stops the node. The driver then opens the directory again. Blocks.
    pub fn choose_seed(&mut self) -> IoResult<()> {
        assert!(self.is_blank(), "the seed replaces the log");
        let replica = &mut self.cx.replica;
        replica.set_phase(Phase::Stopped);
        Seed::of(&*replica.env().disk, &replica.config().dir).choose()
    }

    /// Writes the seed of `beachctl init`, which the driver then chooses. Blocks.
    pub fn prepare_founding(
        &mut self,
        now: Nanos,
        founding: &Founding,
        env: &Env,
    ) -> Result<(), String> {
        let state = self.survey(now, &Survey::default(), false);
        if !state.is_free || state.is_listening {
            return Err("this node belongs to a cluster, has just started, or lacks --join".into());
        }

        let config = self.config();
        let me = voter(self.replica(), &config.peer_address, &config.client_address);
        me.check().map_err(|error| error.to_string())?;
        self.write_seed(env, &me, first_entries(&me, founding)?).map_err(|error| error.to_string())
    }

    fn write_seed(&self, env: &Env, me: &Member, payloads: Vec<Bytes>) -> Result<(), OpenError> {
        let config = self.config();
        let seed = Seed::of(&*env.disk, &config.dir);
        seed.remove()?;
        env.disk.create_dir_all(&seed.dir().join(ENGINE_DIR))?;

        let entries = FirstEntries {
            after: Prefix::Empty(only(me)),
            cluster: config.new_cluster,
            at: (LogIndex(1), Term(1)),
            payloads,
            are_committed: false,
        };
        entries.write(env, &seed.dir(), config.segment_bytes)?;

        let identity = Identity { joining: false, ..self.identity().clone() };
        Ok(IdentityFile::settled(identity).write(&*env.disk, &seed.dir())?)
    }
}

/// The log of a cluster that waits for the other members, and has its admin from the beginning.
fn first_entries(me: &Member, founding: &Founding) -> Result<Vec<Bytes>, String> {
    let Founding { members, admin } = founding;
    if members.len() > MAX_MEMBERS || members.keys().next() != Some(&me.replica.node.0) {
        return Err(format!("expected at most {MAX_MEMBERS} members, with this node first"));
    }

    let mut entries = vec![payload(WriteBatch::creation_with_timeline()), only(me).to_entry()];
    if let Some(encoded) = admin {
        match AccessChange::decode(encoded).map_err(|error| error.to_string())? {
            AccessChange::Add(user) if user.admin => {}
            _ => return Err("the first user must be an admin".into()),
        }
        entries.push(payload(WriteBatch::access(Secret(encoded))));
        entries.push(payload(WriteBatch::access(Secret(&AccessChange::Require(true).encode()))));
    }
    for (node, address) in members.iter().skip(1) {
        let address = Address::parse_remote(address).map_err(|error| error.to_string())?;
        entries.push(initial_voter(NodeId(*node), &address.to_string()));
    }
    Ok(entries)
}
