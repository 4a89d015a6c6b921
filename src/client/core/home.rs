//! [`Home`]: the cluster that a client, its siblings, and their lease keepers all use.

use super::lineage::{Lineage, Relation, wrong_cluster};
use super::{Caller, Driver};
use crate::{Client, ClientError, Effect, ErrorCode, ErrorReply, locked};
use beachdb_base::limits::MAX_MEMBERS;
use beachdb_base::region::RegionMap;
use beachdb_base::{ClusterUid, RegionId};
use beachdb_proto::{ClusterIdentity, named_leader};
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
    /// What new connections have reported about the regions.
    map: RegionMap,
    /// The cluster has served a request, named its leader, or answered at two endpoints.
    is_confirmed: bool,
}

impl Home {
    /// Refuses an independent client that is connected to a different cluster. With
    /// `allows_descendant`, it accepts a restored or recovered copy.
    pub fn check(&self, client: &Client, allows_descendant: bool) -> Result<(), ClientError> {
        let Some((region, found)) = client.core.cluster() else { return Ok(()) };
        let lineage = &locked(&self.0).lineage;
        match lineage.relation(region, found.uid) {
            Relation::Same => Ok(()),
            Relation::Descendant if allows_descendant => Ok(()),
            _ => Err(client.core.refused(wrong_cluster(lineage.uid(region), found.uid))),
        }
    }

    /// Whether the choice of the cluster is final.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        locked(&self.0).is_confirmed
    }

    pub(crate) fn is_known(&self) -> bool {
        !locked(&self.0).lineage.is_empty()
    }

    pub(crate) fn uid(&self, region: RegionId) -> ClusterUid {
        locked(&self.0).lineage.uid(region)
    }

    pub(crate) fn endpoints(&self, region: RegionId) -> Vec<String> {
        locked(&self.0).endpoints.get(&region).cloned().unwrap_or_default()
    }

    pub(crate) fn learn(&self, map: &RegionMap) {
        locked(&self.0).map.extend(map.iter());
    }

    /// The addresses of all regions but `own`. Those that have answered come first.
    pub(crate) fn neighbors(&self, own: RegionId) -> Vec<String> {
        let state = locked(&self.0);
        let answered = state.endpoints.iter().filter(|(id, _)| **id != own);
        let mut all: Vec<String> = answered.flat_map(|(_, at)| at.iter().rev().cloned()).collect();
        for address in state.map.iter().filter(|it| it.id != own).flat_map(|it| &it.addresses) {
            if !all.contains(address) {
                all.push(address.clone());
            }
        }
        all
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

    /// Replaces this cluster with its descendant at `endpoint`.
    pub(crate) fn move_to(&self, endpoint: &str, region: RegionId, found: &ClusterIdentity) {
        let mut state = locked(&self.0);
        let (old, new) = (state.lineage.uid(region), found.uid);
        state.adopt(endpoint, region, found);
        drop(state);

        // A sibling may have moved already.
        if old != new {
            log::warn!(
                "cluster: continuing in a restored or recovered cluster, because the old one no \
                 longer answers old={old} new={new} endpoint={endpoint}"
            );
        }
    }
}

impl PartialEq for Home {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Home {}

impl<D: Driver> Caller<D> {
    /// Refuses a session or a lock whose `origin` is an unrelated cluster, which may have issued
    /// the same numbers. Otherwise this caller stays with the cluster of `origin` from now on.
    pub fn accept_handle(&self, origin: &Home) -> Result<(), ClientError> {
        if *origin == self.home {
            return Ok(());
        }
        let theirs = locked(&origin.0).lineage.clone();
        let mut state = locked(&self.home.0);
        state.lineage.merge(&theirs).map_err(|reply| self.refused(reply))?;
        state.is_confirmed = true;
        Ok(())
    }

    /// Whether a sibling has chosen another cluster than that of the connection, before this caller
    /// has been served.
    pub fn is_in_other_cluster(&self) -> bool {
        !self.has_confirmed_home
            && self.cluster().is_some_and(|(region, found)| {
                locked(&self.home.0).lineage.relation(region, found.uid) != Relation::Same
            })
    }

    /// Lets the first replies decide whether the client keeps the first cluster that has answered.
    /// That node may be the remnant of an abandoned cluster, which will never serve again.
    pub fn judge_first_cluster(&mut self, refusal: Option<&ErrorReply>) {
        if self.has_confirmed_home {
            return;
        }

        let cannot_serve = refusal.is_some_and(|reply| {
            matches!(
                reply.code,
                ErrorCode::NotLeader | ErrorCode::DeadlineExceeded | ErrorCode::Busy
            ) && reply.effect != Effect::Unknown
                && named_leader(reply).is_none()
        });
        let mut state = locked(&self.home.0);
        if cannot_serve && !state.is_confirmed {
            state.lineage = Lineage::default();
            state.endpoints.clear();
        } else if let Some((region, found)) = self.cluster() {
            // The node may serve after an earlier refusal on the same connection.
            if !state.is_confirmed {
                state.adopt(self.route.asked(), region, found);
                state.is_confirmed = true;
            }
            self.has_confirmed_home = state.lineage.relation(region, found.uid) == Relation::Same;
        }
    }
}

impl State {
    fn adopt(&mut self, endpoint: &str, region: RegionId, found: &ClusterIdentity) {
        self.lineage.adopt(region, found);
        let endpoints = self.endpoints.entry(region).or_default();
        endpoints.retain(|known| known != endpoint);
        endpoints.push(endpoint.to_owned());
        self.is_confirmed |= endpoints.len() > 1;
        endpoints.drain(..endpoints.len().saturating_sub(MAX_MEMBERS));
    }
}
