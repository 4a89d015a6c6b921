//! Rights of watches: users, and the range of the region, may change while a watch waits.

use super::Watch;
use super::ranges::KeyRange;
use crate::Action;
use crate::replica::Replica;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use beachdb_base::Nanos;
use beachdb_proto::Response;
use beachdb_raft::LogStore;

/// Waiting watches that are judged again in one turn after users have changed.
const JUDGED_PER_TURN: usize = 1_024;

impl Requests {
    /// Answers the waiting watches of clients that may no longer read their range.
    pub(super) fn judge_waiting<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let changed_at = replica.user_changes.applied_at;
        if self.watches.judged_at == changed_at && self.watches.judged_to.is_none() {
            return;
        }
        let after = self.watches.judged_to.filter(|_| self.watches.judged_at == changed_at);
        self.watches.judged_at = changed_at;
        let mut waiting = std::mem::take(&mut self.watches.waiting);
        let is_refused = |watch: &Watch| self.check_watch_again(replica, watch).is_err();
        let (refused, judged_to) = waiting.take_refused(after, JUDGED_PER_TURN, is_refused);
        (self.watches.waiting, self.watches.judged_to) = (waiting, judged_to);
        for watch in refused {
            if let Err(denied) = self.check_watch_again(replica, &watch) {
                self.admission.end(now, &watch.ticket, denied, out);
            }
        }
    }

    pub(super) fn check_watch_again<L: LogStore, S: StateMachine>(
        &self,
        replica: &Replica<L, S>,
        watch: &Watch,
    ) -> Result<(), Response> {
        let KeyRange { start, end } = &watch.range;
        let end = end.as_deref().unwrap_or_default();
        self.check_range_again(replica, &watch.ticket, start, end)?;
        self.check_watch_region(replica, &watch.ticket, (start, end))
    }
}
