//! [`Lineage`]: one cluster and its descendants, and the check that keeps a handle within them.
//!
//! Session ids and sequence numbers have a meaning only in the cluster that issued them. A restored
//! or recovered cluster refuses those that it has lost, but an unrelated cluster may have issued
//! the same numbers. So each session, watch, scan, lease, and lock has a lineage, and makes its
//! requests through [`Client::within`].
//!
//! Each region has a uid of its own. The client learns it from the first node that answers there.

use crate::{Client, ClientError, Subject, effect_if_unsent};
use beachdb_base::{ClusterUid, RegionId, SequenceNumber};
use beachdb_proto::internal::{ClusterIdentity, DescentMark};
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Request};
use std::collections::BTreeMap;
use std::mem;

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

impl Client {
    /// Makes calls that fail with `WRONG_CLUSTER` outside `lineage`. If `lineage` is empty, it is
    /// set to the cluster in which the calls succeed.
    pub(crate) fn within<T>(
        &mut self,
        lineage: &mut Lineage,
        calls: impl FnOnce(&mut Self) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        // One handle may use another, as a lock uses a watch.
        if lineage.is_empty() {
            lineage.clone_from(&self.required);
        }

        let outer = mem::replace(&mut self.required, mem::take(lineage));
        let result = calls(self);
        *lineage = mem::replace(&mut self.required, outer);

        if result.is_ok() && lineage.is_empty() {
            lineage.clone_from(&self.last_used);
        }
        result
    }

    /// Refuses to send a request on the current connection if it belongs to a different cluster.
    pub(crate) fn check_lineage(&mut self, request: &Request<'_>) -> Result<(), ClientError> {
        let connection = self.connection.as_ref().expect("the caller has connected");
        let Some((region, found)) = connection.cluster() else { return Ok(()) };

        // A sequence number without a handle probably comes from the last reply. This is a guess,
        // so the client refuses only the first request in a new cluster.
        let is_guess = self.required.is_empty() && has_position(request);
        let origin = if is_guess { &self.last_used } else { &self.required };
        let relation = origin.relation(region, found.uid);
        let expected = origin.uid(region);
        if Subject::of(request) == Subject::Cluster {
            self.last_used.adopt(region, found);
        }

        if relation == Relation::Unrelated {
            return Err(self.refused(replaced(expected, found.uid, effect_if_unsent(request))));
        }
        if !self.required.is_empty() {
            self.required.adopt(region, found);
        }
        Ok(())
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
