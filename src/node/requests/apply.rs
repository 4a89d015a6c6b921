//! From committed to answered: the replica applies entries, and the clients that wait for them get
//! their replies.

use crate::replica::Replica;
use crate::replica::apply::Applied;
use crate::replica::rows::Outcome;
use crate::replica::state_machine::StateMachine;
use crate::requests::Requests;
use crate::requests::writes::Answer;
use crate::types::{Action, FatalError, Observed};
use beachdb_base::trace::Stage;
use beachdb_base::{LogIndex, Membership, Nanos, Term};
use beachdb_raft::{Entry, LogStore};
use bytes::Bytes;

impl Requests {
    /// Applies a slice of what is committed.
    pub fn apply_committed<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) -> Result<(), FatalError> {
        match replica.next_slice(now, out) {
            Some(entries) => self.apply_entries(replica, now, entries, out),
            None => Ok(()),
        }
    }

    /// Applies `entries` as far as possible, and answers the writes among them.
    pub fn apply_entries<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        entries: Vec<Entry>,
        out: &mut Vec<Action>,
    ) -> Result<(), FatalError> {
        let first = out.len();
        self.forwarding.will_apply(&entries);
        let applied = replica.apply_entries(now, entries);
        self.proposals.applied(replica.machine.applied().0);
        self.answer_applied(replica, now, out);
        applied?;
        // No reply leaves before all of the slice is applied, so one look at the clock is enough.
        if out.len() > first {
            let applied_at = replica.env.clock.now();
            for answer in &mut out[first..] {
                if let Action::Reply { path, .. } = answer {
                    path.until(Stage::Apply, applied_at);
                }
            }
        }
        replica.applied_through(now, out);
        self.take_events(replica, now);
        self.serve_watches(replica, now, out);
        self.serve_reads(replica, now, out);
        Ok(())
    }

    fn answer_applied<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let Replica { peers, raft, quorum_path, applied_entries, .. } = replica;
        for Applied { index, term, outcome, txn, payload } in applied_entries.drain(..) {
            if let Some(payload) = payload {
                let outcome = outcome.observed();
                out.push(Action::Observed(Observed::Applied { index, term, payload, outcome }));
            }
            let leader = peers.leader_address(raft);
            let waiting = (leader, &mut *quorum_path);
            let entry = Answer { at: (index, term), outcome, txn };
            if let Outcome::Granted { id, .. } = outcome {
                self.proposals.grants.add(index, id);
            }
            if self.forwarding.has_undecided() {
                let answers = (&mut self.admission, &mut self.txns);
                self.forwarding.applied(now, &entry, leader, answers, out);
            }
            self.writes.applied(now, entry, waiting, (&mut self.admission, &mut self.txns), out);
        }
        self.answer_txns(replica, now, out);
        self.answer_renewals(replica, now, out);
    }

    /// A snapshot replaced the state of the replica: everything else follows it.
    pub fn installed<L: LogStore, S: StateMachine>(
        &mut self,
        replica: &mut Replica<L, S>,
        now: Nanos,
        at: (LogIndex, Term),
        membership: (LogIndex, Membership),
        rows: &[(Vec<u8>, Bytes)],
        out: &mut Vec<Action>,
    ) -> Result<(), FatalError> {
        replica.take_installed(now, at, &membership, rows)?;
        let leader = replica.peers.leader_address(&replica.raft);
        self.writes.installed(now, at.0, leader, &mut self.admission, out);
        self.forwarding.installed(now, at, leader, &mut self.admission, out);
        replica.installed(now, at, membership, out);
        self.take_events(replica, now);
        replica.kick_log(now);
        self.serve_watches(replica, now, out);
        self.serve_reads(replica, now, out);
        Ok(())
    }
}
