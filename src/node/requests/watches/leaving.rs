//! Watches that leave without a change: their deadline passed, or their connection is closed.

use super::Watch;
use crate::Action;
use crate::replica::Replica;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use beachdb_base::Nanos;
use beachdb_base::trace::Stage;
use beachdb_raft::LogStore;

impl Requests {
    /// A connection is closed, and its watches are dropped.
    pub(crate) fn drop_watches(&mut self, conn: u64) {
        let watches = &mut self.watches;
        let is_own = |watch: &mut Watch| watch.ticket.origin.conn == conn;
        let mut closed = watches.waiting.take_closed(conn);
        closed.extend(watches.searches.take_closed(conn));
        closed.extend(watches.early.extract_if(.., is_own));
        // Those that are ready or delayed are dropped in later turns.
        closed.iter().for_each(|watch| self.admission.forget(&watch.ticket));
    }

    /// Answers the watches whose deadline passed, and returns the earliest deadline of the others.
    /// Those that wait for a change stop waiting before their deadline, and a turn looks at those
    /// that are ready.
    pub(crate) fn expire_watches<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) -> Nanos {
        let watches = &mut self.watches;
        let mut late = watches.searches.take_late(now);
        late.iter_mut().for_each(|watch| watch.ticket.path.until(Stage::ReadJob, now));
        late.extend(watches.early.extract_if(.., |watch| watch.ticket.deadline <= now));
        let early = watches.early.iter().map(|watch| watch.ticket.deadline);
        let earliest = early.chain(watches.searches.next_deadline()).min().unwrap_or(Nanos::MAX);
        for watch in late {
            self.expired_in_queue(replica, now, &watch.ticket, out);
            self.admission.finish(&watch.ticket);
        }
        earliest
    }
}
