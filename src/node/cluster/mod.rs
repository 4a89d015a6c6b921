//! [`Cluster`]: forming a cluster, and the commands of operators: members, leadership, regions,
//! checkpoints, and checks of all files.

use crate::Admin;
use crate::PeerFacts;
use crate::identity::Claim;
use crate::replica::apply::Applied;
use crate::requests::Requests;
use crate::requests::admission::Arrival;
use crate::requests::context::Context;
use crate::requests::feature::{Feature, features};
use crate::requests::writes::commands::{change_users, invalid_change, trim_history};
use backup::Backups;
use beachdb_base::Nanos;
use beachdb_base::access::{AccessEntry, AccessError, Secret};
use beachdb_base::batch::WriteBatch;
use beachdb_base::query::Query;
use beachdb_base::region::{KeysChange, Region};
use beachdb_proto::Refusal;
use beachdb_proto::{AdminRequest, RegionRequest};
use beachdb_raft::Change;
use claims::Claims;
use comparison::Comparison;
use formation::Formation;
use inquiry::Inquiry;
use leadership::LeadershipOffers;
use listed::Listed;
use maintenance::Maintenance;
use members::Members;
use members::Purpose;
use regions::Hosting;
use removals::Removals;
use rivals::Rivals;
use split::Splits;
use state_record::StateRecord;
use tokens::MixedTokens;
use transfers::Transfers;

pub mod backup;
pub mod claims;
mod commands;
pub mod comparison;
pub mod formation;
pub mod health;
pub mod inquiry;
pub mod leadership;
pub mod listed;
pub mod maintenance;
pub mod members;
pub mod queries;
pub mod readiness;
pub mod regions;
pub mod removals;
pub mod rivals;
pub mod split;
pub mod state_record;
pub mod survey;
pub mod tokens;
pub mod transfers;

features! {
    /// The features that serve operators and other nodes. They may use [`Requests`] to propose.
    struct Cluster {
        pub formation: Formation,
        pub offers: LeadershipOffers,
        pub members: Members,
        pub transfers: Transfers,
        pub claims: Claims,
        pub mixed_tokens: MixedTokens,
        pub inquiry: Inquiry,
        pub listed: Listed,
        pub rivals: Rivals,
        pub comparison: Comparison,
        pub removals: Removals,
        record: StateRecord,
        pub maintenance: Maintenance,
        pub backups: Backups,
        pub queries: queries::Queries,
        splits: Splits,
        hosting: Hosting,
    }
}

/// Admits a change that every node accepts, and forwards to the leader like a write.
pub(crate) fn admit_change(
    cx: &mut Context,
    requests: &mut Requests,
    arrival: &Arrival,
    change: Result<AccessEntry, AccessError>,
) -> Result<(), Refusal> {
    match change.map_err(|error| invalid_change(&error))? {
        AccessEntry::Roster(change) => members::request(cx, requests, arrival, &change),
        AccessEntry::Change(change) => change_users(cx, requests.writes_mut(), arrival, &change),
        AccessEntry::TokenUse(token) => {
            let entry = WriteBatch::access(Secret(&token.encode()));
            requests.writes_mut().admit_own(cx, arrival, &entry)
        }
    }
}

impl Cluster {
    /// Passes an ADMIN request to its feature. An error is the answer.
    pub fn admin_request(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        arrival: &Arrival,
        request: AdminRequest<'_>,
    ) -> Result<(), Refusal> {
        let Self { members, transfers, maintenance, .. } = self;
        match request {
            AdminRequest::Add { node, peer_address } => {
                members.probe(cx, arrival, node, peer_address, Purpose::Add)?
            }
            AdminRequest::Promote(node) => members::promote(cx, requests, arrival, node)?,
            AdminRequest::Remove(node) => members::remove(cx, requests, arrival, node)?,
            AdminRequest::Transfer(to) => transfers.begin(cx, requests, arrival, to)?,
            AdminRequest::TrimHistory(floor) => {
                trim_history(cx, requests.writes_mut(), arrival, floor)?
            }
            AdminRequest::Checkpoint { dir } => maintenance.checkpoint(cx, arrival, dir)?,
            AdminRequest::Verify { rate } => maintenance.verify(cx, arrival, rate)?,
            AdminRequest::Compact { start, end } => maintenance.compact(cx, arrival, (start, end)),
            AdminRequest::Region(request) => self.region_request(cx, requests, arrival, request)?,
            AdminRequest::Access(_) | AdminRequest::Disconnect(_) => {
                unreachable!("it has another owner")
            }
        }
        Ok(())
    }

    /// Passes a query to the feature that answers it.
    pub fn query(
        &mut self,
        cx: &mut Context,
        requests: &Requests,
        arrival: &Arrival,
        query: Query,
    ) -> Result<(), Refusal> {
        match query {
            Query::Replacement { node, peer_address } => {
                self.members.probe(cx, arrival, node, &peer_address, Purpose::Report)
            }
            query => self.queries.admit(cx, requests, arrival, query),
        }
    }

    /// The same for the command of a driver.
    pub fn command(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        arrival: &Arrival,
        command: Admin,
    ) -> Result<(), Refusal> {
        match command {
            Admin::AddLearner(member) => {
                commands::check_leader(cx, requests)?;
                members::command(cx, requests, arrival, Change::AddLearner(member))
            }
            Admin::Promote(node) => members::promote(cx, requests, arrival, node),
            Admin::Remove(node) => members::remove(cx, requests, arrival, node),
            Admin::Transfer(to) => self.transfers.begin(cx, requests, arrival, to),
        }
    }

    /// A link is up, or its peer has reported new facts.
    pub fn peer_up(&mut self, cx: &mut Context, requests: &mut Requests, facts: PeerFacts) {
        self.rivals.observe(&facts.peer_address, facts.cluster);

        // The peer's own call may not arrive, but its reply names this node's earlier incarnation.
        let me = cx.replica.id();
        if cx.replica.is_blank() && ![0, me.incarnation].contains(&facts.known) {
            let claim = Claim { member: me.node, by: facts.cluster };
            self.claims.claimed(cx, &mut self.rivals, claim, false, &facts.peer_address);
        }
        self.formation.peer_up(cx, requests, facts);
        self.removals.review(cx);
    }

    fn region_request(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        arrival: &Arrival,
        request: RegionRequest<'_>,
    ) -> Result<(), Refusal> {
        let Self { splits, maintenance, hosting, .. } = self;
        let change = match request {
            RegionRequest::CheckSplit(key) => {
                return splits.begin_split(cx, requests, maintenance, arrival, key, None);
            }
            RegionRequest::Split { key, child, leader } => {
                return splits.begin_split(
                    cx,
                    requests,
                    maintenance,
                    arrival,
                    key,
                    Some((child, leader)),
                );
            }
            RegionRequest::Host(region) => return hosting.host(cx, arrival, region),
            RegionRequest::Drop(incarnation) => {
                return hosting.drop_replica(cx, arrival, incarnation);
            }
            RegionRequest::Reserve(above) => KeysChange::Reserve(above),
            RegionRequest::Locate(record) => KeysChange::Locate(
                Region::decode(record).map_err(|e| commands::refusal(e.to_string()))?,
            ),
        };
        // These two need no preparation, so they are writes like any other.
        requests.writes_mut().admit_own(cx, arrival, &WriteBatch::keys(&change))
    }

    /// Continues the formation, splits, and changes of members that wait.
    pub fn end_turn(&mut self, cx: &mut Context, requests: &mut Requests) {
        self.splits.end_turn(cx, requests, &self.maintenance);
        self.formation.end_turn(cx, requests);
        self.members.end_turn(cx, requests);
        self.removals.follow_members(cx);
        self.comparison.end_turn(cx);
        self.record.end_turn(cx);
    }
}
