//! [`Cluster`]: forming a cluster, and the commands of operators: members, leadership, regions,
//! checkpoints, and checks of all files.

use crate::Admin;
use crate::replica::apply::Applied;
use crate::replica::jobs::JobOwner;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use crate::requests::admission::Arrival;
use crate::requests::context::Context;
use crate::requests::feature::{Feature, features};
use crate::requests::writes::commands;
use backup::Backups;
use beachdb_base::Nanos;
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::region::{KeysChange, Region};
use beachdb_env::Completion;
use beachdb_proto::{AdminRequest, RegionRequest, Response};
use beachdb_raft::LogStore;
use formation::Formation;
use leadership::LeadershipOffers;
use maintenance::Maintenance;
use members::Members;
use regions::Hosting;
use roster::RosterKeeper;
use split::Splits;

pub mod backup;
pub mod formation;
pub mod leadership;
pub mod maintenance;
pub mod members;
pub mod regions;
pub mod roster;
pub mod split;
pub mod wire;

features! {
    /// The features that serve operators and other nodes. They may use [`Requests`] to propose.
    struct Cluster {
        formation: Formation,
        offers: LeadershipOffers,
        members: Members,
        roster: RosterKeeper,
        maintenance: Maintenance,
        backups: Backups,
        splits: Splits,
        hosting: Hosting,
    }
}

impl Cluster {
    /// Passes an ADMIN request to its feature. An error is the answer.
    pub fn admin_request(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
        arrival: &Arrival,
        request: AdminRequest<'_>,
    ) -> Result<(), Response> {
        let Self { members, maintenance, .. } = self;
        match request {
            AdminRequest::Add { node, peer_address } => {
                members.introduce(cx, arrival, node, peer_address)?
            }
            AdminRequest::Promote(node) => {
                members.admin(cx, requests, arrival, Admin::Promote(node))
            }
            AdminRequest::Remove(node) => members.admin(cx, requests, arrival, Admin::Remove(node)),
            AdminRequest::Transfer(to) => members.admin(cx, requests, arrival, Admin::Transfer(to)),
            AdminRequest::Access(change) => {
                commands::change_users(cx, requests.writes_mut(), arrival, change)?
            }
            AdminRequest::TrimHistory(floor) => {
                commands::trim_history(cx, requests.writes_mut(), arrival, floor)?
            }
            AdminRequest::Checkpoint { dir } => maintenance.checkpoint(cx, arrival, dir),
            AdminRequest::Verify { rate } => maintenance.verify(cx, arrival, rate),
            AdminRequest::Compact { start, end } => maintenance.compact(cx, arrival, (start, end)),
            AdminRequest::Region(request) => self.region_request(cx, requests, arrival, request)?,
            AdminRequest::Disconnect(_) => {
                unreachable!("the node refuses it, because only its driver has connections")
            }
        }
        Ok(())
    }

    fn region_request(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
        arrival: &Arrival,
        request: RegionRequest<'_>,
    ) -> Result<(), Response> {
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
                Region::decode(record).map_err(|e| split::refusal(e.to_string()))?,
            ),
        };
        // These two need no preparation, so they are writes like any other.
        let batch = WriteBatch::keys(&change);
        requests.writes_mut().admit(cx, arrival, BatchRef::of_valid(batch.as_bytes()))
    }

    /// Continues the splits, backups, and changes of members that wait.
    pub fn end_turn(
        &mut self,
        cx: &mut Context<impl LogStore, impl StateMachine>,
        requests: &mut Requests,
    ) {
        self.splits.end_turn(cx, requests, &self.maintenance);
        self.roster.end_turn(cx, requests);
        self.backups.end_turn(cx);
    }

    pub const fn formation(&self) -> &Formation {
        &self.formation
    }

    pub const fn maintenance(&self) -> &Maintenance {
        &self.maintenance
    }

    pub const fn formation_mut(&mut self) -> &mut Formation {
        &mut self.formation
    }

    pub const fn offers_mut(&mut self) -> &mut LeadershipOffers {
        &mut self.offers
    }

    pub const fn members_mut(&mut self) -> &mut Members {
        &mut self.members
    }

    pub const fn roster_mut(&mut self) -> &mut RosterKeeper {
        &mut self.roster
    }

    pub const fn backups_mut(&mut self) -> &mut Backups {
        &mut self.backups
    }

    pub const fn maintenance_mut(&mut self) -> &mut Maintenance {
        &mut self.maintenance
    }
}
