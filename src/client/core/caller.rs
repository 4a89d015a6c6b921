//! [`Caller`]: the state with which a client makes one call at a time.

use super::Driver;
use super::connection::Connection;
use super::home::Home;
use super::keeper::Keeper;
use super::lineage::Lineage;
use super::route::Route;
use crate::ClientOptions;
use crate::regions::Binding;
use beachdb_base::{Nanos, RegionId};
use beachdb_proto::internal::ClusterIdentity;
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
    /// The move count of the shared line when this caller last copied it, or 0.
    #[cfg(feature = "tokio")]
    pub seen_move: u64,
    pub retries: u64,
    pub explains: bool,
    /// Set if a router owns this caller.
    pub binding: Option<Binding>,
    pub home: Home,
    /// The endpoints come from a region map, so the caller must not move to an unrelated cluster.
    pub has_mapped_endpoints: bool,
    /// When the current series of failed connection attempts began.
    pub unreachable_since: Option<Nanos>,
    pub next_leader_check: Nanos,
    /// The cluster of the last request.
    pub last_used: Lineage,
    /// Renews the leases of this caller and its siblings, while there are any.
    pub(super) keeper: Arc<Mutex<Weak<Keeper<D>>>>,
    /// A copy of [`Home::is_confirmed`], which saves each request a lock.
    pub(super) has_confirmed_home: bool,
    /// The clusters of the handles that make the current request. A plain request has none.
    pub(super) required: Vec<Lineage>,
    /// The number of requests that have succeeded.
    pub(super) successes: u64,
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
            has_mapped_endpoints: self.has_mapped_endpoints,
            last_used: self.last_used.clone(),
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
            binding: None,
            home,
            has_mapped_endpoints: false,
            unreachable_since: None,
            next_leader_check: Nanos::ZERO,
            last_used: Lineage::default(),
            keeper,
            has_confirmed_home: false,
            required: Vec::new(),
            successes: 0,
            call_deadline: Nanos::MAX,
        }
    }

    /// The endpoint in use, or the one to be tried next.
    pub fn endpoint(&self) -> &str {
        if self.connection.is_some() { self.route.asked() } else { self.route.next() }
    }

    /// The region and the cluster of the current connection, if its node has revealed them.
    pub fn cluster(&self) -> Option<(RegionId, &ClusterIdentity)> {
        self.connection.as_ref()?.cluster()
    }
}
