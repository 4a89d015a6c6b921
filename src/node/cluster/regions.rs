//! The commands of ADMIN about regions. [`split`](super::split) has the split itself.
//!
//! A move is not one command. `beachctl` has the new node *host* the region, changes the members as
//! usual, has the old replica *drop* itself, and has the other regions *locate* the new addresses.
//! Each step can be repeated.

use crate::cluster::Cluster;
use crate::cluster::split::refusal;
use crate::replica::Replica;
use crate::replica::disk::region_dirs::{self, HomeError};
use crate::replica::jobs::JobOwner;
use crate::replica::raft::peers::NO_LEADER_RETRY_MS;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use crate::requests::admission::{Arrival, BusyReason, Ticket};
use crate::types::FEATURE_REGIONS;
use crate::{Action, FatalError, Identity};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::hash::key_hash;
use beachdb_base::region::{KeysChange, Region};
use beachdb_base::{Nanos, RegionId};
use beachdb_env::{Completion, Job, Lane};
use beachdb_proto::{Effect, RegionRequest, Response};
use beachdb_raft::LogStore;

/// The output of a job: what the driver has to do next.
type Hosted = Result<Option<Action>, HomeError>;

impl Cluster {
    /// Begins one of the commands. An error is the answer.
    pub(super) fn region_request<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        arrival: &Arrival,
        request: RegionRequest<'_>,
    ) -> Result<(), Response> {
        let job = match request {
            RegionRequest::CheckSplit(key) => {
                return self.begin_split(replica, requests, now, arrival, key, None);
            }
            RegionRequest::Split { key, child, leader } => {
                return self.begin_split(
                    replica,
                    requests,
                    now,
                    arrival,
                    key,
                    Some((child, leader)),
                );
            }
            RegionRequest::Reserve(above) => {
                return write(replica, requests, now, arrival, &KeysChange::Reserve(above));
            }
            RegionRequest::Locate(record) => {
                let region = Region::decode(record).map_err(|error| refusal(error.to_string()))?;
                return write(replica, requests, now, arrival, &KeysChange::Locate(region));
            }
            // An empty replica would take the place of the child that this node is about to create.
            RegionRequest::Host(_) if replica.split.is_waiting() => {
                return Err(busy(requests, "this node is creating a region by a split"));
            }
            RegionRequest::Host(region) => host(replica, now, region)?,
            RegionRequest::Drop(incarnation) => drop_replica(replica, requests, incarnation)?,
        };
        if self.hosting.is_some() {
            return Err(busy(requests, "this node is creating or removing another replica"));
        }
        self.hosting = Some(requests.admission.admit(now, arrival)?);
        replica.jobs.submit(JobOwner::Hosting, Lane::Maintenance, job);
        Ok(())
    }

    /// Takes the completion of *host* or *drop*.
    pub(crate) fn hosting_done<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        requests: &mut Requests,
        now: Nanos,
        done: Completion,
        out: &mut Vec<Action>,
    ) {
        let ticket: Ticket = self.hosting.take().expect("an operator waits for the job");
        let answer = match *done.output.downcast::<Hosted>().expect("the output of hosting") {
            Ok(next) => {
                out.extend(next);
                let (index, seq) = (replica.machine.applied().0, replica.machine.last_seq());
                Response::Written { index, first_seq: seq, last_seq: seq }
            }
            Err(error) if error.is_fatal() => {
                replica.broken.get_or_insert(FatalError::new("the directory of a region", error));
                return;
            }
            Err(error @ HomeError::Locked { .. }) => busy(requests, &error.to_string()),
            Err(error) => refusal(error.to_string()),
        };
        requests.admission.end(now, &ticket, answer, out);
    }
}

fn busy(requests: &mut Requests, why: &str) -> Response {
    requests.admission.busy(Effect::NotApplied, BusyReason::Turn, NO_LEADER_RETRY_MS, why)
}

/// A KEYS entry that needs no preparation is a write like any other.
fn write<L: LogStore, S: StateMachine>(
    replica: &mut Replica<L, S>,
    requests: &mut Requests,
    now: Nanos,
    arrival: &Arrival,
    change: &KeysChange,
) -> Result<(), Response> {
    let batch = WriteBatch::keys(change);
    let batch = BatchRef::of_valid(batch.as_bytes());
    requests.check_writable(replica, now, arrival, &batch)?;
    requests.check_feature(replica, "regions", FEATURE_REGIONS)?;
    let ticket = requests.admission.admit(now, arrival)?;
    requests.writes.add(ticket, batch);
    Ok(())
}

fn host<L: LogStore, S: StateMachine>(
    replica: &Replica<L, S>,
    now: Nanos,
    region: RegionId,
) -> Result<Job, Response> {
    let node_id = replica.identity.node_id;
    // Any other replica may not know the users, and so not who is an admin.
    let Some(own) = replica.region().filter(|_| replica.is_member() && replica.has_caught_up())
    else {
        return Err(refusal(format!(
            "this replica of node {node_id} is not a member, or has not caught up; use the port of another region on this node"
        )));
    };
    if let Some(why) =
        replica.neighbors.no_room.as_ref().filter(|_| !replica.neighbors.hosted.contains(&region))
    {
        return Err(refusal(format!("node {node_id} has no room for another region: {why}")));
    }
    // The seed is new with every start, and the time with every request.
    let incarnation =
        key_hash([replica.config.seed, now.0, region.0].map(u64::to_be_bytes).as_flattened())
            .max(1);
    let cluster_id = region.name(own.id.first_name(&replica.identity.cluster_id));
    let identity = Identity { cluster_id, node_id, incarnation, joining: true };
    identity.check_settings().map_err(|error| refusal(error.to_string()))?;
    let (disk, root) = (replica.env.disk.clone(), replica.config.root().to_path_buf());
    Ok(Box::new(move || {
        let is_further = region_dirs::host(&*disk, &root, region, identity);
        let hosted: Hosted = is_further.map(|is| is.then_some(Action::StartRegion(region)));
        Box::new(hosted)
    }))
}

fn drop_replica<L: LogStore, S: StateMachine>(
    replica: &Replica<L, S>,
    requests: &mut Requests,
    incarnation: u64,
) -> Result<Job, Response> {
    let identity = replica.identity.clone();
    let node = identity.node_id;
    if incarnation != identity.incarnation {
        return Err(refusal(format!(
            "this is the replica {}, not incarnation {incarnation:016x}",
            identity.replica()
        )));
    }
    if replica.config.root.is_none() && replica.replicated.regions().id().is_none() {
        return Err(refusal(format!("node {node} has no regions; stop the process instead")));
    }
    // It does not know the users yet, and so not who is an admin.
    if !replica.knows_region() {
        return Err(refusal(format!(
            "this replica of node {node} is new, and has no data to delete"
        )));
    }
    // A removed member may never learn of its removal, but it no longer hears a leader.
    if replica.is_member() && replica.raft.leader().is_some() {
        return Err(busy(
            requests,
            &format!("node {node} is still a member of this region, as far as it knows"),
        ));
    }
    let (disk, dir) = (replica.env.disk.clone(), replica.config.dir.clone());
    Ok(Box::new(move || {
        let hosted: Hosted =
            region_dirs::mark_removed(&*disk, &dir, identity).map(|()| Some(Action::Removed));
        Box::new(hosted)
    }))
}
