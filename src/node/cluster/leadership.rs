//! [`LeadershipOffers`]: a leader that serves writes badly offers the lead to the other voters. Slow and hung disks are judged in
//! `raft/disks.rs`.
//!
//! | while | a leader |
//! |---|---|
//! | it has no space ([`space`](crate::replica::disk::space)) | refuses the puts of a cluster whose other disks have room |
//! | the key of a condition cannot be read ([`conditions`](crate::replica::apply::conditions)) | commits the writes of all clients, and applies and answers none |
//! | it waits with the range deletes that it got as a follower ([`apply`](crate::replica::apply)) | the same |
//! | its tables are damaged, and a follower needs them ([`snapshot_send`](crate::replica::snapshots::send)) | sends the same snapshot without end |
//!
//! It asks them in turn, one every [`OFFER_EVERY_NS`], the first when it has led for as long: on a
//! full disk it takes deletes before. A node in one of the first three states does not take the
//! lead: it drops the request to campaign. So leadership goes to a voter that can serve, if there
//! is one. If there is none, no term changes, and no log grows. In the last state a leader serves
//! all clients, so it asks one voter each time that the damage is found.

use crate::replica::Phase;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use crate::requests::context::Context;
use crate::requests::feature::Feature;
use beachdb_base::{Nanos, NodeId};
use beachdb_raft as raft;
use beachdb_raft::{LogStore, ProgressState, Role};

/// While an offer stands, at most an election timeout, the leader takes no writes at all.
const OFFER_EVERY_NS: u64 = 5_000_000_000;

/// Whom this leader has offered leadership to, and when it may again.
#[derive(Debug, Default)]
pub(crate) struct LeadershipOffers {
    /// The node that this leader asked last.
    last: Option<NodeId>,
    next_at: Nanos,
    /// The begin of the leadership that these offers are of.
    leads_since: Nanos,
}

impl LeadershipOffers {
    /// Called every tick: a leader that serves badly offers the lead to the next voter that follows
    /// closely.
    pub fn offer_lead(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
    ) {
        if self.leads_since != cx.replica.io().leads_since() {
            let leads_since = cx.replica.io().leads_since();
            let next_at = cx.replica.io().leads_since().plus(OFFER_EVERY_NS);
            *self = Self { last: None, next_at, leads_since };
        }
        let wants_successor = cx.replica.serves_badly() || cx.replica.sender().has_damage();
        if cx.replica.raft().role() != Role::Leader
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
        cx.replica.sender_mut().forget_damage();
        log::warn!(
            "leadership: offered to another node, because this one serves clients or followers badly to={to}"
        );
        // If Raft refuses, the leader offers again later.
        requests.tell_raft(cx, raft::Event::Transfer(Some(to)));
    }
}

impl<L, S> Feature<L, S> for LeadershipOffers {}
