//! A [`FurtherRegion`] starts the replica in `DATA/regions/n`, whose ports follow from those of the
//! first region.

use crate::ServerError;
use crate::config::start_plan::Opening;
use crate::config::{Addresses, Advertised, settings};
use crate::daemon::region_loop::{Place, RegionLoop, Unopened};
use crate::daemon::regions::{FurtherRegion, Regions};
use crate::daemon::system::System;
use crate::net::listeners::Endpoint;
use beachdb_base::RegionId;
use beachdb_env::os;
use beachdb_node::{Home, OpenError};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

/// How long a further region waits before it retries a busy port.
const BIND_PAUSE: Duration = Duration::from_millis(200);
/// A busy port is logged at the first attempt, and then once per this many attempts.
const BIND_ATTEMPTS_PER_LINE: u64 = 50;
/// The number of retries for a locked directory, each after [`BIND_PAUSE`].
const LOCK_RETRIES: u32 = 25;

/// The outcome of one attempt to open a further region.
pub(crate) enum Attempt {
    Opened(Box<RegionLoop>),
    /// A port or the directory is in use, so the caller tries again later.
    Busy,
    /// The directory has no replica, or the process is stopping.
    Needless,
}

impl FurtherRegion {
    /// Runs the region in this thread. The argument of `new_system` is whether to try io_uring.
    pub(crate) fn run<S: System + 'static>(self, new_system: impl Fn(bool) -> io::Result<Rc<S>>) {
        crate::observation::logging::tag_thread(self.id);
        let mut next = Some(self);
        while let Some(mut region) = next {
            let system = new_system(region.reloader.config().get(&settings::IO_URING));
            let result = system.map_err(ServerError::from).and_then(|it| region.run_once(it));
            next = region.end(result);
        }
    }

    fn run_once(&mut self, system: Rc<dyn System>) -> Result<(), ServerError> {
        loop {
            match self.attempt(system.clone())? {
                Attempt::Opened(region_loop) => return region_loop.run(),
                Attempt::Busy => os::pause(BIND_PAUSE),
                Attempt::Needless => return Ok(()),
            }
        }
    }

    pub(crate) fn attempt(&mut self, system: Rc<dyn System>) -> Result<Attempt, ServerError> {
        match self.open(system) {
            // The split is already committed, so the region waits as long as it takes.
            Err(ServerError::Bind { address, source, .. })
                if source.kind() == io::ErrorKind::AddrInUse =>
            {
                if self.busy_ports.is_multiple_of(BIND_ATTEMPTS_PER_LINE) {
                    log::error!(
                        "regions: a port is in use, this replica starts as soon as it is free address={address}"
                    );
                }
                self.busy_ports += 1;
                Ok(Attempt::Busy)
            }
            // Another loop's job has created the directory, and may hold its lock a moment longer.
            Err(ServerError::Open(OpenError::Locked { .. })) if self.busy_locks < LOCK_RETRIES => {
                self.busy_locks += 1;
                Ok(Attempt::Busy)
            }
            result => result,
        }
    }

    fn open(&self, system: Rc<dyn System>) -> Result<Attempt, ServerError> {
        let (regions, region) = (&self.regions, self.id);
        let reloader = self.reloader.for_another_loop();
        let config = reloader.config();
        let dir = beachdb_node::region_dir(&config.get(&settings::DATA_DIR), region);
        let identity = match Home::read(&*reloader.disk(), &dir).map_err(OpenError::from)? {
            Home::Replica(identity) if !regions.is_stopping() => identity,
            _ => return Ok(Attempt::Needless),
        };

        let first_name = region.first_name(&identity.cluster_id);
        let first = first_region(&config.get(&settings::CLUSTER_ID), first_name);
        let at = ports_of(regions, first, region)?;
        let (unopened, _) = Unopened::bind(system, &reloader, &at)?;

        let moved = |address: &str| first.address_of(region, address).unwrap_or_default();
        let Advertised { client, peer } = &regions.first_advertised;
        let advertised = Advertised { client: moved(client), peer: moved(peer) };
        log::info!("regions: starting listen={} dir={dir:?}", at.first_for_clients());
        let place = Place {
            further: Some(region),
            dir,
            cluster_id: identity.cluster_id,
            advertised,
            opening: Opening::of_further_region(config),
        };
        Ok(Attempt::Opened(RegionLoop::open(unopened, regions, place, reloader)?.into()))
    }
}

/// The ports of `region` in a process whose configured ports belong to `first`.
fn ports_of(
    regions: &Regions,
    first: RegionId,
    region: RegionId,
) -> Result<Addresses, ServerError> {
    let moved = |address: SocketAddr| {
        let port =
            first.port_of(region, address.port()).ok_or(ServerError::NoPort { region, address })?;
        Ok::<_, ServerError>(SocketAddr::new(address.ip(), port))
    };
    let all_moved = |all: &[SocketAddr]| all.iter().copied().map(moved).collect::<Result<_, _>>();
    let Addresses { listen, peer, http, listen_urls, is_dual_stack, .. } = &regions.first_ports;
    let urls = listen_urls.iter().filter_map(|url| Some((url.tcp()?, url.security)));
    let urls = urls.map(|(at, security)| moved(at).map(|at| Endpoint::of_tcp(at, security)));
    Ok(Addresses {
        listen: all_moved(listen)?,
        peer: all_moved(peer)?,
        http: all_moved(http)?,
        is_dual_stack: *is_dual_stack,
        listen_urls: urls.collect::<Result<_, _>>()?,
        http_urls: Vec::new(),
    })
}

/// The region that the configured cluster name denotes, if region 1 has the name `first_name`.
fn first_region(configured: &str, first_name: &str) -> RegionId {
    let number = configured.strip_prefix(first_name).and_then(|rest| rest.strip_prefix('.'));
    let region = number.and_then(|number| number.parse().ok()).map(RegionId);
    region.filter(|region| region.is_valid()).unwrap_or(RegionId::FIRST)
}
