//! [`Cluster`]: forming a cluster, and the commands of operators: members, leadership, regions,
//! checkpoints, and checks of all files.
//!
//! A feature does its timed work in [`Cluster::end_turn`], and asks for the next turn with
//! [`Context::wake_at`]. There is no call for a change of role: `cx.replica.io.leads_since()`
//! identifies a leadership. While the data directory is in doubt, the features get no ticks, and
//! their wakeups do not count.

use crate::PeerFacts;
use crate::identity::Claim;
use crate::replica::apply::Applied;
use crate::requests::Requests;
use crate::requests::context::Context;
use crate::requests::table::Ticket;
use crate::requests::writes::commands::{change_users, invalid_change, trim_history};
use backup::Backups;
use beachdb_base::access::{AccessEntry, AccessError, Secret};
use beachdb_base::batch::WriteBatch;
use beachdb_base::query::Query;
use beachdb_base::region::{KeysChange, Region};
use beachdb_proto::{AdminRequest, Refusal, RegionRequest};
use claims::Claims;
use comparison::Comparison;
use formation::Formation;
use inquiry::Inquiry;
use leadership::LeadershipOffers;
use listed::Listed;
use maintenance::Maintenance;
use members::{Members, Purpose};
use regions::Hosting;
use removals::Removals;
use rivals::Rivals;
use split::Splits;
use state_record::StateRecord;
use tokens::MixedTokens;
use transfers::Transfers;

pub mod archive;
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

/// The features that serve operators and other nodes. They may use [`Requests`] to propose.
#[derive(Default)]
pub(crate) struct Cluster {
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
    pub archive: archive::ArchiveReads,
    pub queries: queries::Queries,
    splits: Splits,
    hosting: Hosting,
}

/// Admits a change that every node accepts, and forwards to the leader like a write.
pub(crate) fn admit_change(
    cx: &mut Context,
    requests: &mut Requests,
    ticket: &Ticket,
    change: Result<AccessEntry, AccessError>,
) -> Result<(), Refusal> {
    match change.map_err(|error| invalid_change(&error))? {
        AccessEntry::Roster(change) => members::request(cx, requests, ticket, &change),
        AccessEntry::Change(change) => change_users(cx, &mut requests.writes, ticket, &change),
        AccessEntry::TokenUse(token) => {
            let entry = WriteBatch::access(Secret(&token.encode()));
            requests.writes.admit_own(cx, ticket, &entry)
        }
    }
}

impl Cluster {
    /// Passes an ADMIN request to its feature. An error is the answer.
    pub fn admin_request(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        ticket: &Ticket,
        request: AdminRequest<'_>,
    ) -> Result<(), Refusal> {
        let Self { members, transfers, maintenance, .. } = self;
        match request {
            AdminRequest::Add { node, peer_address } => {
                members.probe(cx, ticket, node, peer_address, Purpose::Add)?
            }
            AdminRequest::Promote(node) => members::promote(cx, requests, ticket, node)?,
            AdminRequest::Remove(node) => members::remove(cx, requests, ticket, node)?,
            AdminRequest::Transfer(to) => transfers.begin(cx, requests, ticket, to)?,
            AdminRequest::TrimHistory(floor) => {
                trim_history(cx, &mut requests.writes, ticket, floor)?
            }
            AdminRequest::Checkpoint { dir } => maintenance.checkpoint(cx, ticket, dir)?,
            AdminRequest::Verify { rate } => maintenance.verify(cx, ticket, rate)?,
            AdminRequest::Compact { start, end } => maintenance.compact(cx, ticket, (start, end)),
            AdminRequest::Region(request) => self.region_request(cx, requests, ticket, request)?,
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
        ticket: &Ticket,
        query: Query,
    ) -> Result<(), Refusal> {
        match query {
            Query::Replacement { node, peer_address } => {
                self.members.probe(cx, ticket, node, &peer_address, Purpose::Report)
            }
            query => self.queries.admit(cx, requests, ticket, query),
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
        ticket: &Ticket,
        request: RegionRequest<'_>,
    ) -> Result<(), Refusal> {
        let Self { splits, maintenance, hosting, .. } = self;
        let mut begin_split =
            |key, child| splits.begin_split(cx, requests, maintenance, ticket, key, child);
        let change = match request {
            RegionRequest::CheckSplit(key) => return begin_split(key, None),
            RegionRequest::Split { key, child, leader } => {
                return begin_split(key, Some((child, leader)));
            }
            RegionRequest::Host(region) => return hosting.host(cx, ticket, region),
            RegionRequest::Drop(incarnation) => {
                return hosting.drop_replica(cx, ticket, incarnation);
            }
            RegionRequest::Reserve(above) => KeysChange::Reserve(above),
            RegionRequest::Locate(record) => KeysChange::Locate(
                Region::decode(record).map_err(|e| commands::refusal(e.to_string()))?,
            ),
        };
        // These two need no preparation, so they are writes like any other.
        requests.writes.admit_own(cx, ticket, &WriteBatch::keys(&change))
    }

    /// Does the work that needs no exact time. The node calls it at least once a second.
    pub fn tick(&mut self, cx: &mut Context) {
        removals::check_replacement(cx);
        self.backups.tick(cx);
    }

    /// Drops the tickets of cancelled requests.
    pub fn drop_cancelled(&mut self) {
        self.members.drop_cancelled();
        self.backups.drop_cancelled();
    }

    /// An entry was applied. The state may already include later entries of the same slice.
    pub fn applied(&mut self, cx: &mut Context, entry: &Applied) {
        self.members.applied(cx, entry);
        self.mixed_tokens.record(&cx.replica);
        self.removals.applied(cx, entry);
    }

    /// Lets each feature do the work that is due, and ask for its next turn. The record comes last,
    /// because the others may change the state.
    pub fn end_turn(&mut self, cx: &mut Context, requests: &mut Requests) {
        self.splits.end_turn(cx, requests, &self.maintenance);
        self.formation.end_turn(cx, requests);
        self.members.end_turn(cx, requests);
        self.inquiry.end_turn(cx);
        self.listed.end_turn(cx);
        self.removals.end_turn(cx);
        self.comparison.end_turn(cx);
        self.record.end_turn(cx);
    }
}
