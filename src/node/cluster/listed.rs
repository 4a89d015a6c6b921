//! [`Listed`]: asks the nodes in the list of a blank node which cluster they belong to.
//!
//! A blank node joins only a cluster that has one of these nodes. The leader that adds it may be
//! missing from the list, or may spell its address differently. The
//! [handshake](crate::replica::handshake) then accepts it by the uid of its cluster.

use crate::Action;
use crate::replica::Replica;
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use beachdb_base::{ClusterUid, Nanos, NodeId};
use beachdb_proto::internal::SurveyReply;
use std::collections::BTreeMap;

/// The token of these surveys. No other probe has it.
pub(crate) const TOKEN: u64 = u64::MAX;
/// The shortest time between two rounds.
const PAUSE_NS: u64 = 1_000_000_000;

/// The listed nodes, and their answers.
#[derive(Debug, Default)]
pub(crate) struct Listed {
    /// The cluster at each peer address, as far as it is known.
    clusters: BTreeMap<String, ClusterUid>,
    is_due: bool,
    paused_until: Nanos,
}

impl Listed {
    /// The first round begins at once, so that the answers usually precede the leader's call.
    pub fn new(addresses: &[String]) -> Self {
        let clusters = addresses.iter().map(|at| (at.clone(), ClusterUid::NONE)).collect();
        Self { clusters, is_due: !addresses.is_empty(), ..Self::default() }
    }

    /// A node of an unknown cluster has called.
    pub const fn ask_again(&mut self) {
        self.is_due = true;
    }

    pub fn take_reply(&mut self, address: &str, reply: &SurveyReply) {
        if let Some(cluster) = self.clusters.get_mut(address) {
            *cluster = ClusterUid(reply.uid);
        }
    }

    /// The clusters that a blank node may join. A linked node is listed, or has passed this check.
    pub fn clusters(&self, replica: &Replica) -> Vec<ClusterUid> {
        let linked = replica.peers().linked().values().map(|facts| facts.cluster);
        self.clusters.values().copied().chain(linked).filter(|uid| !uid.is_none()).collect()
    }
}

impl Feature for Listed {
    fn next_wakeup(&self, _cx: &Context) -> Option<Nanos> {
        self.is_due.then_some(self.paused_until)
    }

    fn tick(&mut self, cx: &mut Context) {
        if !self.is_due || cx.now < self.paused_until {
            return;
        }
        self.is_due = false;
        self.paused_until = cx.now.plus(PAUSE_NS);
        if !cx.replica.is_blank() {
            return;
        }
        for address in self.clusters.keys().cloned() {
            cx.out.push(Action::Introduce { token: TOKEN, node: NodeId::ZERO, address }.into());
        }
    }
}
