//! Finds a region that has moved to other nodes, by asking the other regions.
//!
//! A lease keeper, a lock, or a watch holds a client of one region, and has no router that could
//! give it new addresses.

use crate::core::binding::Binding;
use crate::core::connection::Connection;
use crate::core::lineage::Relation;
use crate::core::{Caller, Driver};
use beachdb_base::{Nanos, RegionId};

impl<D: Driver> Caller<D> {
    /// The caller's region, and the addresses of the others; `None` if it knows no others.
    pub(super) fn neighbors(&self) -> Option<(RegionId, Vec<String>)> {
        let own = self.binding.as_ref()?.region()?;
        Some((own, self.home.neighbors(own))).filter(|(_, others)| !others.is_empty())
    }

    /// The addresses of `own`, according to the first of `neighbors` that answers.
    pub(super) async fn ask_neighbors(
        &self,
        (own, neighbors): (RegionId, Vec<String>),
        deadline: Nanos,
    ) -> Vec<String> {
        for (asked, endpoint) in neighbors.iter().enumerate() {
            if self.left(deadline).is_zero() {
                break;
            }
            // One share is left for the region itself.
            let until = self.share(deadline, neighbors.len() - asked + 1);
            if let Some(addresses) = self.ask_neighbor(own, endpoint, until).await {
                return addresses;
            }
        }
        Vec::new()
    }

    async fn ask_neighbor(
        &self,
        own: RegionId,
        endpoint: &str,
        deadline: Nanos,
    ) -> Option<Vec<String>> {
        for address in self.resolve(endpoint, deadline).await.ok()? {
            let Ok(wire) = self.driver.dial(endpoint, address, &self.options, deadline).await
            else {
                continue;
            };
            let mut connection =
                Connection::open(wire, &self.options, true, deadline).await.ok()?;

            // Only the client's own cluster may see its login, or send it elsewhere.
            let (region, found) = connection.cluster()?;
            if self.home.recognize(endpoint, region, found) != Relation::Same {
                return None;
            }
            connection.log_in(&self.options, deadline).await.ok()?;
            let mut binding = Binding::to(region);
            binding.fetch_map(&mut connection, &self.home, deadline).await.ok()?;
            return Some(binding.take_map()?.get(own)?.addresses.clone());
        }
        None
    }
}
