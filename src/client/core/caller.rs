//! [`Caller`]: the state with which a client makes one call at a time.

use super::Driver;
use super::binding::Binding;
use super::connection::Connection;
use super::home::Home;
use super::keeper::Keeper;
use super::route::Route;
use crate::ClientOptions;
use beachdb_base::{ClusterUid, Nanos, RegionId};
use beachdb_proto::ClusterIdentity;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// A blocking client has one caller. An async client makes one for each call.
#[derive(Debug)]
pub(crate) struct Caller<D: Driver> {
    pub driver: D,
    pub options: Arc<ClientOptions>,
    /// Replaces the timeout in `options`.
    pub timeout: Duration,
    pub connection: Option<Connection<D::Wire>>,
    pub route: Route,
    /// The move count of the shared channel when this caller last copied it, or 0.
    #[cfg(feature = "tokio")]
    pub seen_move: u64,
    pub retries: u64,
    pub explains: bool,
    /// The [details](beachdb_proto::Response::Detailed) of the last reply.
    pub(super) details: Vec<u64>,
    /// Set if a router owns this caller.
    pub binding: Option<Binding>,
    pub home: Home,
    /// While this is set, no request goes to another cluster, not even to a restored copy.
    pub only_cluster: Option<ClusterUid>,
    /// When the current series of failed connection attempts began.
    pub unreachable_since: Option<Nanos>,
    pub next_leader_check: Nanos,
    /// Renews the leases of this caller and its siblings, while there are any.
    pub(super) keeper: Arc<Mutex<Weak<Keeper<D>>>>,
    /// A copy of [`Home::is_confirmed`], which saves each request a lock.
    pub(super) has_confirmed_home: bool,

    /// The deadline of the current call if it makes several requests, and otherwise `Nanos::MAX`.
    pub(super) call_deadline: Nanos,
}

impl<D: Driver> Caller<D> {
    /// A caller that connects to one of `addresses` at its first request.
    pub fn new(driver: D, options: ClientOptions, addresses: Vec<String>) -> Self {
        let route = Route::new(addresses);
        Self::of_parts(driver, Arc::new(options), route, Home::default(), Arc::default())
    }

    /// Another caller with the same options and the same cluster. It connects at its first request,
    /// to this caller's node if possible.
    pub fn sibling(&self) -> Self {
        let (driver, options) = (self.driver.clone(), Arc::clone(&self.options));
        let route = self.route.fork(self.endpoint());
        Self {
            timeout: self.timeout,
            binding: self.binding.as_ref().and_then(Binding::region).map(Binding::to),
            ..Self::of_parts(driver, options, route, self.home.clone(), Arc::clone(&self.keeper))
        }
    }

    fn of_parts(
        driver: D,
        options: Arc<ClientOptions>,
        route: Route,
        home: Home,
        keeper: Arc<Mutex<Weak<Keeper<D>>>>,
    ) -> Self {
        Self {
            driver,
            timeout: options.timeout,
            options,
            connection: None,
            route,
            #[cfg(feature = "tokio")]
            seen_move: 0,
            retries: 0,
            explains: false,
            details: Vec::new(),
            binding: None,
            home,
            only_cluster: None,
            unreachable_since: None,
            next_leader_check: Nanos::ZERO,
            keeper,
            has_confirmed_home: false,
            call_deadline: Nanos::MAX,
        }
    }

    /// The endpoint in use, or the one to be tried next.
    pub fn endpoint(&self) -> &str {
        if self.connection.is_some() { self.route.asked() } else { self.route.next() }
    }

    /// The uid of the connected cluster, or none.
    pub fn cluster_uid(&self) -> ClusterUid {
        self.cluster().map_or(ClusterUid::NONE, |(_, found)| found.uid)
    }

    /// The region of the current connection, if its node has revealed it.
    pub fn region(&self) -> Option<RegionId> {
        Some(self.cluster()?.0)
    }

    /// The region and the cluster of the current connection, if its node has revealed them.
    pub fn cluster(&self) -> Option<(RegionId, &ClusterIdentity)> {
        self.connection.as_ref()?.cluster()
    }
}
