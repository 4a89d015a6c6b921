//! A node that has lost its data directory, or may have: it takes no writes, keeps its promises to
//! other nodes, and serves the reads that it can. See [`data_dir`](crate::replica::disk::data_dir).

use crate::node::Node;
use crate::replica::Phase;
use crate::replica::disk::data_dir::State;
use crate::replica::jobs::JobOwner;
use crate::replica::state_machine::StateMachine;
use crate::requests::admission::Arrival;
use crate::{Action, Event};
use beachdb_base::Nanos;
use beachdb_env::Completion;
use beachdb_proto::Opcode;
use beachdb_raft as raft;
use beachdb_raft::LogStore;

impl<L: LogStore, S: StateMachine> Node<L, S> {
    fn job_done_in_doubt(&mut self, now: Nanos, done: Completion, out: &mut Vec<Action>) {
        match self.replica.jobs.done(done.id) {
            Some(JobOwner::Space) => {
                let is_examined = self.replica.space_done(now, done);
                if is_examined {
                    self.replica.directory_examined(now);
                }
            }
            Some(
                owner @ (JobOwner::Fetch
                | JobOwner::SnapshotSender
                | JobOwner::Reads
                | JobOwner::Watches),
            ) => {
                self.other_job_done(now, owner, done, out);
            }
            // The log and the engine rely on the directory, and get no more completions.
            _ => {}
        }
    }
}

impl<L: LogStore, S: StateMachine> Node<L, S> {
    /// When a tick is wanted while the directory is in doubt.
    pub(crate) fn next_wakeup_in_doubt(&self) -> Option<Nanos> {
        let until = match &self.replica.space.data_dir.state {
            State::Suspect { until, .. } => Some(*until),
            State::Lost { hands_over: true, .. } => Some(self.replica.raft.next_deadline()),
            _ => None,
        };
        let times = [
            until,
            self.requests.watches.has_runnable().then_some(Nanos::ZERO),
            self.requests
                .reads
                .has_runnable(self.requests.reads_wait(&self.replica))
                .then_some(Nanos::ZERO),
            Some(self.requests.next_expiry_scan()),
            self.requests.reads.wire.next_expiry(),
            self.requests.moving.until().filter(|_| self.replica.space.data_dir.hands_over()),
        ];
        times.into_iter().flatten().min().filter(|at| *at != Nanos::MAX)
    }

    /// One event for a node whose directory is in doubt, in place of everything that a node does
    /// otherwise.
    pub(crate) fn step_in_doubt(&mut self, now: Nanos, event: Event<'_>, out: &mut Vec<Action>) {
        let first = out.len();
        match event {
            Event::EndWait(origin) => self.requests.watches.end_wait(now, origin),
            Event::Request { origin, request, deadline, received_at, bytes } => {
                let opcode = request.opcode();
                let user = self.requests.user_id(&self.replica, origin.conn);
                let arrival = Arrival { origin, user, opcode, deadline, received_at, bytes };
                if self.replica.serves_in_doubt(&request) {
                    self.request(now, arrival, request, out);
                } else {
                    let refused = self.replica.refuse_in_doubt(opcode);
                    self.requests.admission.reply_unadmitted(now, &arrival, refused, out);
                }
            }
            Event::Admin { origin, deadline, .. } => {
                let arrival = Arrival::of_command(now, origin, deadline);
                let refused = self.replica.refuse_in_doubt(Opcode::Admin);
                self.requests.admission.reply_unadmitted(now, &arrival, refused, out);
            }
            Event::Certificate { conn, names } => self.requests.auth.certificate(conn, names),
            Event::ConnectionClosed { conn } => {
                self.requests.auth.closed(conn);
                self.requests.forwarding.redirect(conn, false);
                self.requests.admission.connection_closed(conn);
                self.requests.drop_watches(conn);
            }
            Event::JobDone(done) => self.job_done_in_doubt(now, done, out),
            Event::Peer { message, cluster, after } if self.replica.space.data_dir.hands_over() => {
                self.peer(now, message, cluster, after.min(now), out);
            }
            Event::Tick => {
                if self.replica.space.data_dir.hands_over() {
                    self.requests.step_raft(&mut self.replica, now, raft::Event::Tick, out);
                }
                self.expire(now, out);
                for seq in self.requests.reads.wire.expire(now) {
                    self.replica.machine.release_snapshot(seq);
                }
            }
            Event::EndOfTurn => {
                // The end of a sync is no longer reported.
                self.replica.tally.syncing(now, None);
                self.requests.admission.turn(now);
                self.requests.serve_watches(&mut self.replica, now, out);
                self.requests.serve_reads(&mut self.replica, now, out);
                self.requests.submit_queued_reads(&mut self.replica);
            }
            Event::Drain => self.replica.phase = Phase::Draining,
            Event::Peer { .. }
            | Event::PeerUp(_)
            | Event::Begin { .. }
            | Event::PeerUnreachable(_)
            | Event::PartArrived(_)
            | Event::BulkLinkLost(_)
            | Event::Introduced { .. } => {}
        }
        self.requests.go_on_handing_over(&mut self.replica, now, out);
        self.requests.answer_writes_in_doubt(&mut self.replica, now, out);
        self.requests.answer_reads_in_doubt(&mut self.replica, now, out);
        self.replica.keep_promises_back(first, out);
        self.replica.end_in_doubt(now, out);
    }
}
