//! Carries out the [`StartPlan`] on the data directory. This module decides nothing.

use crate::commands::restore::{self, RestoreArgs};
use crate::commands::{etcd_import, forced_start, raft_dir};
use crate::config::start_plan::{Directory, Force, Opening, Record, Source, StartPlan};
use crate::config::{Advertised, Config};
use crate::net::tls_config::PeerTls;
use crate::{ServerError, etcd_dir};
use beachdb_base::address::Address;
use beachdb_env::os::special_files::write_file;
use beachdb_env::{Disk, Env, Random, os};
use beachdb_node::{Node, OpenError, Seed};
use beachdb_tls::{ServerTls, self_signed};
use std::error::Error;

pub(super) fn refusal(config: &Config, problem: impl ToString) -> OpenError {
    OpenError::Bootstrap { dir: config.data_dir(), problem: problem.to_string() }
}

/// Creates the self-signed certificates that are missing, expired, or unusable. etcd leaves its own
/// in the same place, with P-521 keys that the TLS library does not support.
pub(super) fn create_certificates(disk: &dyn Disk, config: &Config) -> Result<(), Box<dyn Error>> {
    let Advertised { client, peer } = config.advertised(&config.addresses);
    let hosts = [&client, &peer].into_iter().flat_map(|at| Address::parse(at)).map(|at| at.host);
    let hosts: Vec<&str> = hosts.chain(["localhost", "127.0.0.1"]).collect();

    for files in &config.tls.self_signed {
        let loaded = beachdb_tls::check_dates(disk, &files.cert, os::wall_clock())
            .and_then(|()| ServerTls::load(disk, files, None, &Default::default()));
        if let Err(why) = loaded {
            log::info!("tls: creating a self-signed certificate reason={:?}", why.to_string());
            let issued = self_signed(&hosts, os::wall_clock())?;
            disk.create_dir_all(files.cert.parent().expect("it is in the data directory"))?;
            write_file(&files.key, 0o600, &issued.key)?;
            write_file(&files.cert, 0o644, &issued.cert)?;
        }
    }
    Ok(())
}

/// Makes the plan, and takes its steps up to the opening of the first region, if there is one.
/// `env` needs its own helper threads, so that no event loop sees their jobs. Blocks.
pub(super) fn prepare_directory(
    env: &Env,
    random: &mut dyn Random,
    config: &Config,
    restore: Option<&RestoreArgs>,
    at: &Advertised,
    tls: Option<&PeerTls>,
) -> Result<Option<Opening>, ServerError> {
    let (disk, dir) = (&*env.disk, &config.data_dir());
    let directory = Directory::read(disk, &config.settings);
    let StartPlan { source, guards_early, force, first_region } =
        StartPlan::new(config, at, restore.is_some(), directory)
            .map_err(|why| refusal(config, why))?;

    // 1. An import moves the older data aside, including the link to its log.
    if let Source::Import(seed) = source {
        let _lock = Seed::of(disk, dir).lock()?;
        etcd_import::run(env, random, config, at, seed)?;
    }

    // 2. The link and the guard precede every step that writes a log or needs a new directory.
    raft_dir::prepare(disk, random, config).map_err(|why| refusal(config, why))?;
    if guards_early {
        etcd_dir::guard(disk, dir);
    }

    // 3. A restore and a recovery each write the first membership of a new cluster.
    if let (Source::Restore, Some(args)) = (source, restore) {
        restore::before_start(args, config, at, env, random)?;
    }
    match force {
        Force::NotAsked => {}
        Force::AlreadyDone => {
            log::warn!("start: --force-new-cluster has already acted and is ignored, remove it");
        }
        Force::Recover(seed) => {
            forced_start::run(env, random, config, seed, tls.map(PeerTls::dialing))
                .map_err(|why| refusal(config, why))?;
        }
    }
    Ok(first_region)
}

/// The steps between the opening of the first region and its first turn.
pub(super) fn finish(disk: &dyn Disk, config: &Config, node: &mut Node) -> Result<(), OpenError> {
    let dir = &config.data_dir();
    etcd_dir::guard(disk, dir);
    forced_start::record(disk, config)?;

    // The record is gone if the node has installed its seed.
    if let Some(import) = Record::read(disk, dir).map_err(|why| refusal(config, why))? {
        node.set_seed_hash(import.hash);
    }
    Ok(())
}
