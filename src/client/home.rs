//! [`Home`]: the cluster to which a client connects, shared with its siblings and its keeper.

use crate::lineage::{Lineage, Relation};
use crate::locked;
use beachdb_base::limits::MAX_MEMBERS;
use beachdb_base::{ClusterUid, RegionId};
use beachdb_proto::internal::ClusterIdentity;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// A cluster, and the endpoints at which it has answered. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct Home(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    lineage: Lineage,
    /// The most recent endpoint is last.
    endpoints: BTreeMap<RegionId, Vec<String>>,
}

impl Home {
    pub(crate) fn is_known(&self) -> bool {
        !locked(&self.0).lineage.is_empty()
    }

    pub(crate) fn uid(&self, region: RegionId) -> ClusterUid {
        locked(&self.0).lineage.uid(region)
    }

    pub(crate) fn endpoints(&self, region: RegionId) -> Vec<String> {
        locked(&self.0).endpoints.get(&region).cloned().unwrap_or_default()
    }

    /// Compares the cluster at `endpoint` with this one, and records the endpoint if they are the
    /// same. The first cluster that answers becomes the home.
    pub(crate) fn recognize(
        &self,
        endpoint: &str,
        region: RegionId,
        found: &ClusterIdentity,
    ) -> Relation {
        let mut state = locked(&self.0);
        let relation = state.lineage.relation(region, found.uid);
        if relation == Relation::Same {
            state.adopt(endpoint, region, found);
        }
        relation
    }

    /// Replaces this cluster with the one at `endpoint`.
    pub(crate) fn move_to(&self, endpoint: &str, region: RegionId, found: &ClusterIdentity) {
        let mut state = locked(&self.0);
        let old = state.lineage.uid(region);
        let relation = state.lineage.relation(region, found.uid);
        state.adopt(endpoint, region, found);
        drop(state);

        let new = found.uid;
        match relation {
            // A sibling was faster.
            Relation::Same => {}
            Relation::Descendant => log::warn!(
                "cluster {old} no longer answers; continuing with cluster {new} at {endpoint}, \
                 which was restored or recovered from it"
            ),
            Relation::Unrelated => log::warn!(
                "cluster {old} no longer answers; continuing with the unrelated cluster {new}, \
                 which answers at every endpoint"
            ),
        }
    }
}

impl State {
    fn adopt(&mut self, endpoint: &str, region: RegionId, found: &ClusterIdentity) {
        self.lineage.adopt(region, found);
        let endpoints = self.endpoints.entry(region).or_default();
        endpoints.retain(|known| known != endpoint);
        endpoints.push(endpoint.to_owned());
        endpoints.drain(..endpoints.len().saturating_sub(MAX_MEMBERS));
    }
}
