//! Starts the replica of a further region, whose ports follow from those of the first region.

use crate::ServerError;
use crate::daemon::region_loop::{Place, RegionLoop, Unopened};
use crate::daemon::regions::Regions;
use crate::daemon::system::OsSystem;
use crate::net::listeners::Endpoint;
use crate::settings::config::{Addresses, Advertised, settings};
use crate::settings::reload::Reloader;
use crate::settings::start_plan::Opening;
use beachdb_base::{NodeId, RegionId};
use beachdb_env::os;
use beachdb_node::{Home, OpenError};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long a further region waits before it retries a busy port.
const BIND_PAUSE: Duration = Duration::from_millis(200);
/// A busy port is logged at the first attempt, and then once per this many attempts.
const BIND_ATTEMPTS_PER_LINE: u64 = 50;
/// The number of retries for a locked directory, each after [`BIND_PAUSE`].
const LOCK_RETRIES: u32 = 25;

/// Runs the replica in `DATA/regions/n`, if there is one. Another loop's job has created the
/// directory, and may hold its lock a moment longer.
pub(crate) fn run_when_unlocked(
    regions: &Arc<Regions>,
    region: RegionId,
    reloader: &Reloader,
) -> Result<(), ServerError> {
    for _ in 0..LOCK_RETRIES {
        match run_further(regions, region, reloader.for_another_loop()) {
            Err(ServerError::Open(OpenError::Locked { .. })) => os::pause(BIND_PAUSE),
            result => return result,
        }
    }
    run_further(regions, region, reloader.for_another_loop())
}

fn run_further(
    regions: &Arc<Regions>,
    region: RegionId,
    reloader: Reloader,
) -> Result<(), ServerError> {
    let config = reloader.config();
    let dir = beachdb_node::region_dir(&config.get(&settings::DATA_DIR), region);
    let Home::Replica(identity) = Home::read(&*reloader.disk(), &dir).map_err(OpenError::from)?
    else {
        return Ok(());
    };
    let first =
        first_region(&config.get(&settings::CLUSTER_ID), region.first_name(&identity.cluster_id));
    let moved = |address: SocketAddr| {
        let port =
            first.port_of(region, address.port()).ok_or(ServerError::NoPort { region, address })?;
        Ok::<_, ServerError>(SocketAddr::new(address.ip(), port))
    };
    let all_moved = |all: &[SocketAddr]| all.iter().copied().map(moved).collect::<Result<_, _>>();
    let Addresses { listen, peer, http, listen_urls, is_dual_stack, .. } = &regions.first_ports;
    let urls = listen_urls.iter().filter_map(|url| Some((url.tcp()?, url.security)));
    let urls = urls.map(|(at, security)| moved(at).map(|at| Endpoint::of_tcp(at, security)));
    let at = Addresses {
        listen: all_moved(listen)?,
        peer: all_moved(peer)?,
        http: all_moved(http)?,
        is_dual_stack: *is_dual_stack,
        listen_urls: urls.collect::<Result<_, _>>()?,
        http_urls: Vec::new(),
    };
    let Some(unopened) = bind_patiently(regions, &reloader, &at)? else { return Ok(()) };
    let moved = |address: &str| first.address_of(region, address).unwrap_or_default();
    let Advertised { client, peer } = &regions.first_advertised;
    let advertised = Advertised { client: moved(client), peer: moved(peer) };
    log::info!("regions: starting listen={} dir={dir:?}", at.first_for_clients());
    let place = Place {
        further: Some(region),
        dir,
        cluster_id: identity.cluster_id,
        node_id: NodeId(config.get(&settings::NODE_ID)),
        advertised,
        opening: Opening::of_further_region(config),
    };
    RegionLoop::open(unopened, regions, place, reloader)?.run()
}

/// The region that the configured cluster name denotes, if region 1 has the name `first_name`.
fn first_region(configured: &str, first_name: &str) -> RegionId {
    let number = configured.strip_prefix(first_name).and_then(|rest| rest.strip_prefix('.'));
    let region = number.and_then(|number| number.parse().ok()).map(RegionId);
    region.filter(|region| region.is_valid()).unwrap_or(RegionId::FIRST)
}

/// Binds the ports of a region, and retries while one is in use, because the split is already
/// committed. Returns `None` if the process stops first.
fn bind_patiently(
    regions: &Regions,
    reloader: &Reloader,
    at: &Addresses,
) -> Result<Option<Unopened>, ServerError> {
    let system = OsSystem::new(reloader.config().get(&settings::IO_URING))?;
    for attempt in (0..).take_while(|_| !regions.is_stopping()) {
        match Unopened::bind(system.clone(), reloader, at) {
            Err(ServerError::Bind { address, source, .. })
                if source.kind() == io::ErrorKind::AddrInUse =>
            {
                if attempt % BIND_ATTEMPTS_PER_LINE == 0 {
                    log::error!(
                        "regions: a port is in use, this replica starts as soon as it is free address={address}"
                    );
                }
                os::pause(BIND_PAUSE);
            }
            bound => return bound.map(|(unopened, _)| Some(unopened)),
        }
    }
    Ok(None)
}
