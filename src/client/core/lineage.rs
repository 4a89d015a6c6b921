//! [`Lineage`]: one cluster and its descendants, and the check that keeps a handle within them.
//!
//! Session ids and sequence numbers have a meaning only in the cluster that issued them. A restored
//! or recovered cluster refuses those that it has lost, but an unrelated cluster may have issued
//! the same numbers. So each session, watch, scan, lease, and lock has a lineage, and makes its
//! requests through [`Caller::within`].
//!
//! Each region has a uid of its own. The client learns it from the first node that answers there.

use super::call::effect_if_unsent;
use super::connect::Subject;
use super::{Caller, Driver};
use crate::ClientError;
use beachdb_base::{ClusterUid, RegionId, SequenceNumber, planted};
use beachdb_proto::internal::{ClusterIdentity, DescentMark};
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Request};
use std::collections::BTreeMap;
use std::mem;
use std::ops::{Deref, DerefMut};

/// The most marks that are kept for a region. An old backup has the mark of a former member.
const MAX_MARKS: usize = 64;

/// How the cluster of a node relates to a [`Lineage`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Relation {
    Same,
    Descendant,
    Unrelated,
}

/// The identities of a cluster's regions. The default knows no cluster, and accepts any.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Lineage {
    regions: BTreeMap<RegionId, ClusterIdentity>,
}

impl Lineage {
    pub fn is_empty(&self) -> bool {
        self.regions.is_empty()
    }

    pub fn uid(&self, region: RegionId) -> ClusterUid {
        self.regions.get(&region).map_or(ClusterUid::NONE, |known| known.uid)
    }

    pub fn relation(&self, region: RegionId, found: ClusterUid) -> Relation {
        match self.regions.get(&region) {
            None => Relation::Same,
            Some(known) if known.uid == found => Relation::Same,
            Some(known) if known.marks.contains(&DescentMark::of_cluster(found)) => {
                Relation::Descendant
            }
            Some(_) => Relation::Unrelated,
        }
    }

    /// Whether `other` is an unrelated cluster.
    #[cfg(feature = "tokio")]
    pub fn excludes(&self, other: &Self) -> bool {
        let mut regions = other.regions.iter();
        regions.any(|(region, found)| self.relation(*region, found.uid) == Relation::Unrelated)
    }

    /// Makes `found` the current cluster. A descendant inherits the marks, so that a second restore
    /// of the same backup is recognized too.
    pub fn adopt(&mut self, region: RegionId, found: &ClusterIdentity) {
        if self.relation(region, found.uid) == Relation::Unrelated {
            // Region 1 represents the whole cluster.
            self.regions.retain(|other, _| *other != region && region != RegionId::FIRST);
        }

        let known = self.regions.entry(region).or_insert_with(|| found.clone());
        known.uid = found.uid;
        for mark in &found.marks {
            if !known.marks.contains(mark) {
                known.marks.push(*mark);
            }
        }
        known.marks.drain(..known.marks.len().saturating_sub(MAX_MARKS));
    }
}

impl<D: Driver> Caller<D> {
    /// Makes all requests through the result fail with `WRONG_CLUSTER` outside `lineage`. If
    /// `lineage` is empty, it becomes the cluster in which they succeed.
    pub fn within<'c>(&'c mut self, lineage: &'c mut Lineage) -> Within<'c, D> {
        // One handle may use another, as a lock uses a watch.
        self.required.push(mem::take(lineage));
        Within { successes_before: self.successes, caller: self, lineage }
    }

    /// Makes all later requests of this caller fail outside `lineage`.
    #[cfg(feature = "tokio")]
    pub fn stay_in(&mut self, lineage: Option<Lineage>) {
        self.required.extend(lineage);
    }

    /// Refuses to send a request on the current connection if it belongs to a different cluster.
    pub fn check_lineage(&mut self, request: &Request<'_>) -> Result<(), ClientError> {
        let connection = self.connection.as_ref().expect("the caller has connected");
        let Some((region, found)) = connection.cluster() else { return Ok(()) };

        // A sequence number without a handle probably comes from the last reply. This is a guess,
        // so the client refuses only the first request in a new cluster.
        let is_guess = self.required.iter().all(Lineage::is_empty) && has_position(request);
        let origins = if is_guess { std::slice::from_ref(&self.last_used) } else { &self.required };
        let is_unrelated = |it: &&Lineage| it.relation(region, found.uid) == Relation::Unrelated;
        let expected = origins.iter().find(is_unrelated).map(|origin| origin.uid(region));
        if Subject::of(request) == Subject::Cluster {
            self.last_used.adopt(region, found);
        }

        if let Some(expected) = expected
            && !planted!(HandlesIgnoreCluster)
        {
            return Err(self.refused(replaced(expected, found.uid, effect_if_unsent(request))));
        }
        for required in self.required.iter_mut().filter(|required| !required.is_empty()) {
            required.adopt(region, found);
        }
        Ok(())
    }
}

/// A caller that stays in one [`Lineage`].
pub(crate) struct Within<'c, D: Driver> {
    caller: &'c mut Caller<D>,
    lineage: &'c mut Lineage,
    successes_before: u64,
}

impl<D: Driver> Deref for Within<'_, D> {
    type Target = Caller<D>;

    fn deref(&self) -> &Caller<D> {
        self.caller
    }
}

impl<D: Driver> DerefMut for Within<'_, D> {
    fn deref_mut(&mut self) -> &mut Caller<D> {
        self.caller
    }
}

impl<D: Driver> Drop for Within<'_, D> {
    fn drop(&mut self) {
        *self.lineage = self.caller.required.pop().unwrap_or_default();
        if self.lineage.is_empty() && self.caller.successes > self.successes_before {
            self.lineage.clone_from(&self.caller.last_used);
        }
    }
}

/// The client's own refusal to continue in an unrelated cluster.
pub(crate) fn replaced(old: ClusterUid, new: ClusterUid, effect: Effect) -> ErrorReply {
    let message = format!(
        "the unrelated cluster {new} answers in place of cluster {old}, so the request was not \
         sent. The sessions, watches, scans, leases, and locks of the old cluster are not valid \
         here. Check the endpoints, and start again"
    );
    ErrorReply::new(ErrorCode::WrongCluster, effect, message)
}

/// Whether a request continues at a point of a cluster's history.
fn has_position(request: &Request<'_>) -> bool {
    let position = match request {
        Request::Get { snapshot, .. } | Request::StaleGet { snapshot, .. } => *snapshot,
        Request::Scan(scan) | Request::StaleScan(scan) => scan.snapshot,
        Request::MultiGet(keys) | Request::StaleMultiGet(keys) => keys.snapshot,
        Request::Watch { from, .. } => *from,
        _ => SequenceNumber::ZERO,
    };
    position != SequenceNumber::ZERO
}
