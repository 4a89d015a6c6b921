//! The work on the data directory that precedes the opening of the node.

use crate::ServerError;
use crate::net::tls_config::PeerTls;
use crate::offline::etcd_import::{self, Record};
use crate::offline::{etcd_dir, forced_start, raft_dir};
use crate::settings::config::{Advertised, Config};
use beachdb_base::address::Address;
use beachdb_env::os::special_files::write_file;
use beachdb_env::{Disk, Env, Random, os};
use beachdb_node::OpenError;
use beachdb_node::internal::Seed;
use beachdb_tls::internal::self_signed;
use std::error::Error;

pub(super) fn refusal(config: &Config, problem: impl ToString) -> OpenError {
    OpenError::Bootstrap { dir: config.data_dir(), problem: problem.to_string() }
}

/// Creates the self-signed certificates that are missing or have expired.
pub(super) fn create_certificates(disk: &dyn Disk, config: &Config) -> Result<(), Box<dyn Error>> {
    let Advertised { client, peer } = config.advertised(&config.addresses());
    let hosts = [&client, &peer].into_iter().flat_map(|at| Address::parse(at)).map(|at| at.host);
    let hosts: Vec<&str> = hosts.chain(["localhost", "127.0.0.1"]).collect();

    for files in &config.tls_options.self_signed {
        if beachdb_tls::check_dates(disk, &files.cert, os::wall_clock()).is_err() {
            let issued = self_signed(&hosts, os::wall_clock())?;
            disk.create_dir_all(files.cert.parent().expect("it is in the data directory"))?;
            write_file(&files.key, 0o600, &issued.key)?;
            write_file(&files.cert, 0o644, &issued.cert)?;
        }
    }
    Ok(())
}

/// Imports, links, and recovers the directory, as far as the settings ask for that.
pub(super) fn prepare_directory(
    env: &Env,
    random: &mut dyn Random,
    config: &Config,
    at: &Advertised,
    tls: Option<&PeerTls>,
) -> Result<(), ServerError> {
    let (disk, dir) = (&*env.disk, &config.data_dir());
    if etcd_import::due(disk, config).is_some() {
        let _lock = Seed::of(disk, dir).lock()?;
        etcd_import::run(env, random, config, at)?;
    }
    if Record::read(disk, dir).map_err(|why| refusal(config, why))?.is_some() {
        etcd_dir::guard(disk, dir);
    }

    raft_dir::prepare(disk, config).map_err(|why| refusal(config, why))?;
    etcd_dir::accept_other_files(disk, config);
    Ok(forced_start::run(env, random, config, tls.map(PeerTls::dialing))
        .map_err(|why| refusal(config, why))?)
}
