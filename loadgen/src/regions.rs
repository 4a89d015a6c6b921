//! The regions that have the keys of a run. Each client has one connection to each of them.
//!
//! The routes are found once, before the run. A split during the run shows as errors.

use crate::follow::look_up;
use crate::workload::Workload;
use beachdb_client::{ClientOptions, Regions};
use std::net::SocketAddr;
use std::time::Duration;

/// How long the search for regions may take. The run reports a server that does not answer.
const PATIENCE: Duration = Duration::from_secs(2);

/// The endpoints of each region with keys of `workload`, in key order. Tells `workload` where the
/// regions begin. A cluster that was never split has one region, with the `given` endpoints.
pub fn find(
    mut options: ClientOptions,
    given: &[SocketAddr],
    workload: &mut Workload,
) -> Result<Vec<Vec<SocketAddr>>, String> {
    options.timeout = options.timeout.min(PATIENCE);
    options.connect_timeout = options.connect_timeout.min(PATIENCE);
    let Some(mut router) = Regions::with_options(options).ok().filter(Regions::is_split) else {
        return Ok(vec![given.to_vec()]);
    };
    router.refresh();

    let mut firsts = Vec::new();
    let mut routes = Vec::new();
    for region in router.map().by_key() {
        let Some(first) = workload.first_key_in(&region.range) else { continue };
        let addresses = region.endpoints();
        let found = addresses.iter().filter_map(|name| look_up(name, PATIENCE).ok().flatten());
        let endpoints = if region.id == router.home() { given.to_vec() } else { found.collect() };
        if endpoints.is_empty() {
            return Err(format!("region {} has no known address; see beachctl doctor", region.id));
        }
        firsts.push(first);
        routes.push(endpoints);
    }
    if firsts.first() != Some(&0) {
        return Err("no region has the first keys of this run; see beachctl doctor".into());
    }
    workload.set_borders(firsts.split_off(1));
    Ok(routes)
}
