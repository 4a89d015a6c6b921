//! [`Home`]: the cluster that a client, its siblings, and their lease keepers all use.

use super::keeper::Tenures;
use super::lineage::{Lineage, Relation, replaced};
use super::{Caller, Driver};
use crate::{Client, ClientError, Effect, ErrorCode, ErrorReply, locked};
use beachdb_base::limits::MAX_MEMBERS;
use beachdb_base::region::RegionMap;
use beachdb_base::{ClusterUid, RegionId};
use beachdb_proto::internal::{ClusterIdentity, named_leader};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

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
    keepers: Vec<Weak<Tenures>>,
    is_pinned: bool,
    /// The cluster has served a request, named its leader, or answered at two endpoints.
    is_confirmed: bool,
}

impl Home {
    /// Sets whether even plain requests fail with `WRONG_CLUSTER` in an unrelated cluster.
    pub fn pin(&self, is_pinned: bool) {
        locked(&self.0).is_pinned = is_pinned;
    }

    /// Refuses an independent client that is connected to a different cluster.
    pub fn check(&self, client: &Client) -> Result<(), ClientError> {
        let Some((region, found)) = client.core.cluster() else { return Ok(()) };
        let own = self.uid(region);
        if own.is_none() || own == found.uid {
            return Ok(());
        }
        let message = format!("this is cluster {}, but the client uses cluster {own}", found.uid);
        Err(client.core.refused(ErrorReply::new(
            ErrorCode::WrongCluster,
            Effect::NotApplied,
            message,
        )))
    }

    /// Whether the choice of the cluster is final.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        locked(&self.0).is_confirmed
    }

    pub(crate) fn is_pinned(&self) -> bool {
        locked(&self.0).is_pinned
    }

    pub(crate) fn lineage(&self) -> Lineage {
        locked(&self.0).lineage.clone()
    }

    /// Lets the leases of this keeper end as soon as a client moves to an unrelated cluster.
    pub(crate) fn add_keeper(&self, keeper: Weak<Tenures>) {
        let keepers = &mut locked(&self.0).keepers;
        keepers.retain(|known| known.strong_count() > 0 && !known.ptr_eq(&keeper));
        keepers.push(keeper);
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

    /// Replaces this cluster with the one at `endpoint`.
    pub(crate) fn move_to(&self, endpoint: &str, region: RegionId, found: &ClusterIdentity) {
        let mut state = locked(&self.0);
        let old = state.lineage.uid(region);
        let relation = state.lineage.relation(region, found.uid);
        state.adopt(endpoint, region, found);
        let keepers: Vec<_> = state.keepers.iter().filter_map(Weak::upgrade).collect();
        drop(state);

        let new = found.uid;
        match relation {
            // A sibling has already moved.
            Relation::Same => {}
            Relation::Descendant => log::warn!(
                "cluster: continuing in a restored or recovered cluster, because the old one no \
                 longer answers old={old} new={new} endpoint={endpoint}"
            ),
            Relation::Unrelated => log::warn!(
                "cluster: continuing in an unrelated cluster, because it answers at every \
                 endpoint old={old} new={new}"
            ),
        }

        // A lock must not appear to be held while its client writes to a different cluster.
        for keeper in keepers {
            if keeper.lineage().relation(region, new) == Relation::Unrelated {
                let reply = replaced(old, new, Effect::None);
                keeper.end_all(ClientError::Refused { endpoint: endpoint.to_owned(), reply });
            }
        }
    }
}

impl<D: Driver> Caller<D> {
    /// Whether a sibling has chosen another cluster than that of the connection, before this caller
    /// has been served.
    pub fn is_astray(&self) -> bool {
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
            self.last_used = Lineage::default();
        } else if let Some((region, found)) = self.cluster() {
            // The node may serve after an earlier refusal on the same connection.
            if !state.is_confirmed {
                state.adopt(self.route.asked(), region, found);
                state.is_confirmed = true;
            }
            self.has_confirmed_home = true;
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
