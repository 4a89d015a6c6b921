//! Asks a node for the current leader, in the two cases in which a redirect does not help.
//!
//! - A node that forwards the client's writes sends no redirects. The client still wants to move to
//!   a new leader, which it may be able to reach.
//! - A pipeline never sends a write twice, so a redirect would fail a whole window of writes.

use super::attempt::{AttemptError, Subject};
use super::{Caller, Driver};
use beachdb_base::Nanos;
use std::time::Duration;

/// How often the client asks a forwarding node for the current leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl<D: Driver> Caller<D> {
    /// Leaves a forwarding node if the leader has changed. The connection must be idle.
    pub async fn review_forwarding(&mut self, deadline: Nanos) {
        let is_forced = self.options.follow_leader && self.route.unreachable_leader().is_some();
        if is_forced && self.connection.is_some() && self.now() >= self.next_leader_check {
            self.next_leader_check = self.after(CHECK_INTERVAL);
            D::publish(self);
            self.follow_named_leader(deadline).await;
        }
    }

    /// Connects to a node that leads or forwards. The connection must be idle.
    pub async fn find_writable_node(&mut self, deadline: Nanos) -> Result<(), AttemptError> {
        self.review_forwarding(deadline).await;
        self.ensure_connected(Subject::Cluster, deadline).await?;

        // After one pass over all nodes, each reachable follower forwards.
        for _ in 0..=self.route.len() {
            if self.connection.as_ref().is_some_and(|connection| connection.takes_writes) {
                break;
            }
            self.follow_named_leader(deadline).await;
            match &mut self.connection {
                Some(connection) => connection.takes_writes = true,
                None => self.ensure_connected(Subject::Cluster, deadline).await?,
            }
        }
        Ok(())
    }

    /// Closes the connection if another node leads, unless the same redirect has already failed.
    async fn follow_named_leader(&mut self, deadline: Nanos) {
        let until = self.try_deadline(deadline);
        let Some(connection) = self.connection.as_mut().filter(|it| it.cluster().is_some()) else {
            return;
        };
        let members = match connection.members(until).await {
            Ok(Some(members)) => members,
            Ok(None) => return,
            Err(_) => return self.leave_node(),
        };

        let other = members.leader.filter(|leader| *leader != members.node);
        if let Some(leader) = members.members.iter().find(|member| Some(member.node) == other)
            && self.route.unreachable_leader() != Some(&leader.client_address)
        {
            self.connection = None;
            self.route.answered();
            self.route.redirected(Some(&leader.client_address));
        }
    }
}
