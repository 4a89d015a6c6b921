//! [`Listed`]: asks the nodes in the list of a blank node which cluster they belong to.
//!
//! A blank node joins only a cluster that has one of these nodes. The leader that adds it may be
//! missing from the list, or may spell its address differently. The
//! [handshake](crate::replica::handshake) then accepts it by the uid of its cluster.

use crate::Action;
use crate::requests::context::Context;
use beachdb_base::{ClusterUid, Nanos, NodeId};
use beachdb_proto::SurveyReply;
use std::collections::BTreeMap;

/// The token of these surveys. No other probe has it.
pub(crate) const TOKEN: u64 = u64::MAX;
/// The time between two rounds.
const REPEAT_NS: u64 = 2_000_000_000;

/// The listed nodes, and their answers.
#[derive(Debug, Default)]
pub(crate) struct Listed {
    /// The cluster at each peer address, as far as it is known.
    clusters: BTreeMap<String, ClusterUid>,
    next_round: Nanos,
}

impl Listed {
    /// The first round begins at once, so that the answers usually precede the leader's call.
    pub fn new(addresses: &[String]) -> Self {
        let clusters = addresses.iter().map(|at| (at.clone(), ClusterUid::NONE)).collect();
        Self { clusters, next_round: Nanos::ZERO }
    }

    pub fn take_reply(&mut self, address: &str, reply: &SurveyReply) {
        if let Some(cluster) = self.clusters.get_mut(address) {
            *cluster = ClusterUid(reply.uid);
        }
    }

    /// The clusters that a blank node may join.
    pub fn clusters(&self) -> Vec<ClusterUid> {
        self.clusters.values().copied().filter(|uid| !uid.is_none()).collect()
    }

    /// Begins a round if one is due.
    pub fn end_turn(&mut self, cx: &mut Context) {
        if self.clusters.is_empty() || !cx.replica.is_blank() {
            return;
        }
        if self.next_round <= cx.now {
            self.next_round = cx.now.plus(REPEAT_NS);
            for address in self.clusters.keys().cloned() {
                cx.out.push(Action::Introduce { token: TOKEN, node: NodeId::ZERO, address });
            }
        }
        cx.wake_at(self.next_round);
    }
}
