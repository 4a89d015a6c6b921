//! Finds a node of the client's own cluster.
//!
//! A *round* tries each address of each endpoint once, and ends at the first node of the client's
//! [`Home`](super::home::Home). After a complete round, a client may move to a restored or
//! recovered copy of its cluster. It never moves to an unrelated one.

mod moved;
mod round;

use super::attempt::{AttemptError, Subject, WireError};
use super::binding::Binding;
use super::connection::Connection;
use super::deadline::with_grace;
use super::lineage::{Relation, wrong_cluster};
use super::{Addresses, Caller, Driver, Health, Wire};
use beachdb_base::address::Address;
use beachdb_base::{Nanos, RegionId, planted};
use round::Round;
use std::net::SocketAddr;

impl<D: Driver> Caller<D> {
    /// Drops a connection that has failed since its last use. Before a request about the cluster,
    /// it also drops a connection to a blank node, which may have joined any cluster since.
    pub fn drop_stale_connection(&mut self, subject: Subject) {
        let Some(connection) = &self.connection else { return };
        let is_unfit =
            (connection.is_blank() && subject == Subject::Cluster) || self.is_in_other_cluster();
        match connection.wire.health() {
            Health::Overdue => self.leave_node(),
            Health::Open if !is_unfit => {}
            Health::Open | Health::Closed => self.connection = None,
        }
    }

    /// Gets a connection, unless the caller has one.
    pub async fn ensure_connected(
        &mut self,
        subject: Subject,
        deadline: Nanos,
    ) -> Result<(), AttemptError> {
        if self.connection.is_some() {
            return Ok(());
        }
        // The state of a round is large, and most calls need none.
        Box::pin(D::connect(self, subject, deadline)).await
    }

    /// Runs one round.
    pub async fn search(&mut self, subject: Subject, deadline: Nanos) -> Result<(), AttemptError> {
        let begun = self.now();
        let mut round = Round::new(self.route.round());
        let mut neighbors = self.neighbors();
        while let Some((endpoint, untried)) = round.next_endpoint() {
            // Each endpoint gets a share of the time, so a silent one cannot use it all.
            let until = self.share(deadline, untried + usize::from(neighbors.is_some()));
            self.route.asking(&endpoint);
            if let Some(connection) =
                self.try_endpoint(&mut round, &endpoint, subject, until).await?
            {
                self.unreachable_since = None;
                self.connection = Some(connection);
                return Ok(());
            }
            self.route.unreachable();
            if round.has_met_others() {
                // A sibling may know a further address of the client's cluster.
                let region = self.binding.as_ref().and_then(Binding::region);
                round.extend(self.home.endpoints(region.unwrap_or(RegionId::FIRST)));
            }
            if self.is_overdue(deadline) {
                break;
            }
            if let Some(neighbors) = neighbors.take_if(|_| untried == 1) {
                round.extend(self.ask_neighbors(neighbors, deadline).await);
            }
        }

        self.conclude(round, begun, deadline).await
    }

    /// Ends a round that did not find the client's cluster. Moves to a descendant if it can.
    async fn conclude(
        &mut self,
        mut round: Round<D::Wire>,
        begun: Nanos,
        deadline: Nanos,
    ) -> Result<(), AttemptError> {
        // A short call may give a distant node too little time. So an unreachable address counts as
        // gone only after the client has tried for the whole connect timeout.
        let since = *self.unreachable_since.get_or_insert(begun);
        let waited_ns = u128::from(self.now().since(since));
        let has_waited = waited_ns >= self.options.connect_timeout.as_nanos();
        let given = self.route.given();
        let Some((endpoint, mut connection)) = round.descendant(given, &self.home, has_waited)
        else {
            let refusal = round.final_refusal(given, self.home.is_known(), has_waited);
            let Some((endpoint, reply)) = refusal else { return Err(round.failure()) };
            self.route.asking(endpoint);
            return Err(AttemptError::Refused(reply.clone()));
        };

        let (region, found) = connection.cluster().expect("a descendant has an identity");
        self.route.asking(&endpoint);
        self.home.move_to(&endpoint, region, found);
        self.unreachable_since = None;
        match self.complete(&mut connection, deadline).await {
            Ok(()) => self.connection = Some(connection),
            Err(WireError::Closed(reply, _)) => return Err(AttemptError::Refused(reply)),
            Err(broken) => return Err(AttemptError::NotSent(format!("{endpoint}: {broken}"))),
        }
        Ok(())
    }

    /// Tries each address of an endpoint. An error means that every node would refuse the client.
    async fn try_endpoint(
        &mut self,
        round: &mut Round<D::Wire>,
        endpoint: &str,
        subject: Subject,
        deadline: Nanos,
    ) -> Result<Option<Connection<D::Wire>>, AttemptError> {
        let mut addresses = match self.resolve(endpoint, deadline).await {
            Ok(addresses) => addresses,
            Err(cause) => {
                round
                    .failed(WireError::Unreachable(format!("cannot resolve the address: {cause}")));
                return Ok(None);
            }
        };
        addresses.truncate(if planted!(ClientTriesOneAddress) { 1 } else { addresses.len() });
        self.route.resolved(&mut addresses);
        round.resolved(&addresses);

        for (tried, address) in addresses.iter().enumerate() {
            if tried > 0 && self.is_overdue(deadline) {
                round.failed(WireError::Silent(format!("no time was left for {address}")));
                break;
            }
            let until = self.share(deadline, addresses.len() - tried);
            self.route.dialing(*address);
            let Some(mut connection) =
                self.try_address(round, endpoint, *address, subject, until).await
            else {
                continue;
            };
            match self.complete(&mut connection, until).await {
                Ok(()) => return Ok(Some(connection)),
                Err(WireError::Closed(reply, _)) if !reply.code.retryable() => {
                    return Err(AttemptError::Refused(reply));
                }
                Err(broken) => {
                    if let WireError::Closed(reply, _) = &broken {
                        self.judge_first_cluster(Some(reply));
                    }
                    round.failed_at_home(broken);
                }
            }
        }
        Ok(None)
    }

    async fn resolve(&self, endpoint: &str, deadline: Nanos) -> Addresses {
        if let Ok(address) = endpoint.parse() {
            return Ok(vec![address]);
        }
        Address::parse(endpoint).map_err(|e| e.to_string())?;

        // A resolver whose first server is dead takes 5 s, which is all that a call has by default.
        let limit = with_grace(deadline);
        let time = self.left(limit);
        match self.driver.until(limit, self.driver.resolve(endpoint, time)).await {
            Some(answer) => answer,
            None => Err(format!("the resolver did not answer within {} ms", time.as_millis())),
        }
    }

    /// Returns a connection if the client may use the node at this address.
    async fn try_address(
        &mut self,
        round: &mut Round<D::Wire>,
        endpoint: &str,
        address: SocketAddr,
        subject: Subject,
        deadline: Nanos,
    ) -> Option<Connection<D::Wire>> {
        let forwards = self.route.unreachable_leader().is_some() && !planted!(ClientNeverForwards);
        let redirect = self.options.follow_leader && !forwards;
        let opened = match self.driver.dial(endpoint, address, &self.options, deadline).await {
            Ok(wire) => Connection::open(wire, &self.options, redirect, deadline).await,
            Err(broken) => Err(broken),
        };
        let connection = opened
            .and_then(|connection| self.check_node(connection, subject))
            .map_err(|broken| round.failed_at(address, broken))
            .ok()?;
        let Some((region, found)) = connection.cluster() else { return Some(connection) };

        match self.home.recognize(endpoint, region, found) {
            // This region would only redirect the client to the recovered one.
            Relation::Same if round.has_descendant_outside(region) => None,
            Relation::Same => Some(connection),
            _ if planted!(ClientTrustsAnyCluster) => Some(connection),
            Relation::Unrelated if planted!(ClientFollowsUnrelated) && round.is_last() => {
                self.home.move_to(endpoint, region, found);
                Some(connection)
            }
            relation => {
                let reply = wrong_cluster(self.home.uid(region), found.uid);
                if relation == Relation::Descendant {
                    round.found_descendant(region, reply.message, connection);
                } else {
                    round.failed_at(address, WireError::Closed(reply, 0));
                }
                None
            }
        }
    }

    /// Refuses a node of the wrong region, and a node that may yet join any cluster.
    fn check_node(
        &mut self,
        connection: Connection<D::Wire>,
        subject: Subject,
    ) -> Result<Connection<D::Wire>, WireError> {
        if let Some(binding) = &mut self.binding {
            binding.check(connection.hello())?;
        }
        if connection.cluster().is_none() && subject == Subject::Cluster && self.home.is_known() {
            let why = match connection.is_blank() {
                true => "this node does not belong to a cluster yet",
                false => "this node does not name its cluster, so it is too old",
            };
            return Err(WireError::Io(why.into()));
        }
        Ok(connection)
    }

    /// Logs in, and fetches the map for a router.
    async fn complete(
        &mut self,
        connection: &mut Connection<D::Wire>,
        deadline: Nanos,
    ) -> Result<(), WireError> {
        connection.log_in(&self.options, deadline).await?;
        match &mut self.binding {
            Some(binding) => binding.fetch_map(connection, &self.home, deadline).await,
            None => Ok(()),
        }
    }
}
