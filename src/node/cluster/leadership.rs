//! [`LeadershipOffers`]: a leader that serves badly offers leadership to the other voters.
//! `raft/disks.rs` handles slow and hung disks.
//!
//! A leader serves badly in four states:
//!
//! 1. It has no [space](crate::replica::disk::space). It refuses puts, although the other disks may
//!    have free space.
//! 2. It cannot read the key of a [condition](beachdb_store::apply::judge). It commits the
//!    writes of all clients, but applies and answers none.
//! 3. Its [apply step](crate::replica::apply) waits because of range deletes that it received as a
//!    follower. The effect is the same.
//! 4. Its sstables are damaged, and a follower needs them. It
//!    [sends](crate::replica::snapshots::send) the same snapshot again and again.
//!
//! The leader asks the voters in turn, one every [`OFFER_EVERY_NS`]. It first leads for that long,
//! so that it accepts deletes on a full disk. A node in one of the first three states drops the
//! request to campaign. So leadership passes to a voter that can serve, if there is one. If there
//! is none, no term changes, and no log grows. In the last state a leader serves all clients, so it
//! asks one voter each time that it finds the damage.

use crate::replica::Phase;
use crate::requests::Requests;
use crate::requests::context::Context;
use beachdb_base::{Nanos, NodeId};
use beachdb_raft as raft;
use beachdb_raft::ProgressState;

/// The time between offers. During an offer, which lasts at most an election timeout, the leader
/// accepts no writes.
const OFFER_EVERY_NS: u64 = 5_000_000_000;

/// The last offer of leadership, and the time of the next one.
#[derive(Debug, Default)]
pub(crate) struct LeadershipOffers {
    /// The node that this leader asked last.
    last: Option<NodeId>,
    next_at: Nanos,
    /// The start of the leadership to which these offers belong.
    leads_since: Nanos,
}

impl LeadershipOffers {
    /// A leader that serves badly offers leadership to the next voter that keeps up with the log.
    /// Called every tick, before its proposals. A leader gets a tick for each heartbeat.
    pub fn offer_lead(&mut self, cx: &mut Context, requests: &mut Requests) {
        let leads_since = cx.replica.io.leads_since();
        if self.leads_since != leads_since {
            *self = Self { last: None, next_at: leads_since.plus(OFFER_EVERY_NS), leads_since };
        }
        let wants_successor = cx.replica.serves_badly() || cx.replica.sender.has_damage;
        if !cx.replica.leads()
            || cx.replica.phase() != Phase::Running
            || cx.now < self.next_at
            || !wants_successor
        {
            return;
        }
        self.next_at = cx.now.plus(OFFER_EVERY_NS);
        let status = cx.replica.raft().status();
        let close =
            |f: &&raft::FollowerStatus| f.voter && f.recent && f.state == ProgressState::Replicate;
        let voters: Vec<NodeId> =
            status.followers.iter().filter(close).map(|f| f.replica.node).collect();
        let after = self.last.unwrap_or(cx.replica.identity().node_id);
        let next = voters.iter().find(|node| **node > after).or(voters.first());
        let (Some(to), None) = (next.copied(), status.transfer) else { return };
        self.last = Some(to);
        cx.replica.sender.has_damage = false;
        log::warn!(
            "leadership: offered to another node, because this one serves clients or followers badly to={to}"
        );
        // If Raft refuses, the leader offers again later.
        requests.tell_raft(cx, raft::Event::Transfer(Some(to)));
    }
}
