//! [`Hosting`]: the ADMIN commands that create or remove a replica of a region on this node. Splits
//! are in [`split`](super::split).
//!
//! A move is not one command. `beachctl` has the new node *host* the region, changes the members as
//! usual, has the old replica *drop* itself, and has the other regions *locate* the new addresses.
//! Each step can be repeated.

use super::commands::{self, busy, refusal};
use crate::replica::disk::region_dirs::{self, HomeError};
use crate::requests::context::Context;
use crate::requests::table::{State, Ticket};
use crate::requests::tasks::{self, with};
use crate::{Action, FatalError, Identity};
use beachdb_base::RegionId;
use beachdb_base::hash::key_hash;
use beachdb_env::Lane;
use beachdb_proto::{ErrorCode, Refusal};
use std::cell::Cell;
use std::rc::Rc;

/// The output of a job: what the driver has to do next.
type Hosted = Result<Option<Action>, HomeError>;

/// Whether a replica is being created or removed.
#[derive(Debug, Default)]
pub(crate) struct Hosting {
    is_busy: Rc<Cell<bool>>,
}

impl Hosting {
    /// Creates an empty replica of another region.
    pub fn host(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        region: RegionId,
    ) -> Result<(), Refusal> {
        // An empty replica would take the place of the child that this node is about to create.
        if cx.replica.apply.split.is_waiting() {
            return Err(busy(cx, "this node is creating a region by a split"));
        }
        let node_id = cx.replica.identity().node_id;
        // Any other replica may not know the users, so it could not recognize an admin.
        let knows_users = cx.replica.is_member() && cx.replica.has_caught_up();
        let Some(own) = cx.replica.regions().own().filter(|_| knows_users) else {
            return Err(refusal(format!(
                "this replica of node {node_id} is not a member, or has not caught up; use the port of another region on this node"
            )));
        };
        let neighbors = &cx.replica.neighbors;
        if let Some(why) = &neighbors.shortage
            && !neighbors.hosted.contains(&region)
        {
            return Err(refusal(format!(
                "node {node_id} has no capacity for another region: {why}"
            )));
        }
        // The seed differs at every start, and the time differs for every request.
        let seed = [cx.replica.config().seed, cx.now.0, region.0].map(u64::to_be_bytes);
        let incarnation = key_hash(seed.as_flattened()).max(1);
        let cluster_id = region.name(own.id.first_name(&cx.replica.identity().cluster_id));
        let identity = Identity { cluster_id, node_id, incarnation, joining: true };
        identity.check_settings().map_err(|error| refusal(error.to_string()))?;
        let disk = cx.replica.env().disk.clone();
        let root = cx.replica.config().root().to_path_buf();
        self.submit(cx, ticket, move || {
            let is_further = region_dirs::host(&*disk, &root, region, identity)?;
            Ok(is_further.then_some(Action::StartRegion(region)))
        })
    }

    /// Marks this replica as removed.
    pub fn drop_replica(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        incarnation: u64,
    ) -> Result<(), Refusal> {
        let identity = cx.replica.identity().clone();
        let node = identity.node_id;
        if incarnation != identity.incarnation {
            return Err(refusal(format!(
                "this is the replica {}, not incarnation {incarnation:016x}",
                identity.replica()
            )));
        }
        if cx.replica.config().root.is_none() && cx.replica.rows().regions().id().is_none() {
            return Err(refusal(format!("node {node} has no regions; stop the process instead")));
        }
        // The replica does not know the users yet, so it cannot recognize an admin.
        if !cx.replica.regions().knows_own() {
            return Err(refusal(format!(
                "this replica of node {node} is new, and has no data to delete"
            )));
        }
        // A removed member may not have learned of its removal, but it no longer hears a leader.
        if cx.replica.lifecycle().removal().is_none()
            && cx.replica.is_member()
            && cx.replica.raft().leader().is_some()
        {
            let why = format!("node {node} is still a member of this region, as far as it knows");
            return Err(busy(cx, &why));
        }
        let disk = cx.replica.env().disk.clone();
        let dir = cx.replica.config().dir.clone();
        self.submit(cx, ticket, move || {
            region_dirs::mark_removed(&*disk, &dir, identity)?;
            Ok(Some(Action::Removed))
        })
    }

    fn submit(
        &mut self,
        cx: &mut Context,
        ticket: &Ticket,
        job: impl FnOnce() -> Hosted + Send + 'static,
    ) -> Result<(), Refusal> {
        if self.is_busy.get() {
            return Err(busy(cx, "this node is creating or removing another replica"));
        }
        cx.admit(ticket)?;
        let ticket = Rc::clone(ticket);
        ticket.set_state(State::Started);
        ticket.late_message.set(Some("the deadline passed, but the command continues".into()));
        self.is_busy.set(true);

        let is_busy = Rc::clone(&self.is_busy);
        tasks::serve(cx, ticket, async move |ticket| {
            let hosted = tasks::job(Lane::Maintenance, job).await;
            is_busy.set(false);
            with(|cx| match hosted {
                Ok(next) => {
                    cx.out.extend(next);
                    Ok(commands::done(cx))
                }
                Err(error) if error.is_fatal() => {
                    let unknown = ticket.refusal(ErrorCode::Internal, error.to_string());
                    cx.fail(FatalError::new("the directory of a region", error));
                    Err(unknown)
                }
                Err(error @ HomeError::Locked { .. }) => Err(busy(cx, &error.to_string())),
                Err(error) => Err(refusal(error.to_string())),
            })
        });
        Ok(())
    }
}
