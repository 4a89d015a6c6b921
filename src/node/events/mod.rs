//! [`Node`]: routes each command and event to its owner, and its consequences to the others.

use crate::cluster::health::Health;
use crate::cluster::{Cluster, claims, inquiry, listed};
use crate::replica::jobs::Done;
use crate::replica::{Phase, Replica, Stored};
use crate::requests::Requests;
use crate::requests::admission::regions;
use crate::requests::context::Context;
use crate::requests::freshness::CommitNotice;
use crate::requests::reads::disk;
use crate::requests::tasks::{self, TaskJob};
use crate::types::{Event, FatalError};
use crate::{Action, CertificateExpiry};
use beachdb_base::{ClusterUid, Nanos};
use beachdb_env::{Completion, LockGuard};
use beachdb_proto::documents::Settings;
use beachdb_raft as raft;
use beachdb_raft::message::Body;
use beachdb_raft::{Entry, LogView, Message};

mod commands;
mod driver;
mod lost_directory;
mod report;

pub use report::EngineReport;

/// A replica, and the features that serve its clients and operators.
pub struct Node {
    pub(crate) cx: Context,
    pub(crate) requests: Requests,
    pub(crate) cluster: Cluster,
    /// Unlike the features, it also runs while the data directory is in doubt.
    pub(crate) health: Health,
    opened_at: Option<Nanos>,
    /// What recovery found, for STATUS.
    recovery: Vec<String>,
    /// The wall clock of the machine, as the driver last reported it. Only for STATUS, like the
    /// settings.
    wall_ms: Option<u64>,
    settings: Option<Settings>,
    certificates: CertificateExpiry,
    /// This is the last field, so that it is dropped after every handle on the jobs. The last
    /// handle waits for the helper threads. No other process may open the directory while they may
    /// change files.
    _lock: Box<dyn LockGuard>,
}

impl Node {
    /// `recovery` describes what the open has found.
    pub(crate) fn new(replica: Replica, lock: Box<dyn LockGuard>, recovery: Vec<String>) -> Self {
        let config = replica.config();
        let mut health = Health::default();
        if config.watches_health {
            health.turn_on(config.moves_leader);
        }
        let mut cluster = Cluster::default();
        cluster.listed = listed::Listed::new(&config.listed);
        if let Some(ns) = config.listen_ns {
            cluster.formation.listen_for(ns);
        }
        Self {
            cx: Context::new(replica),
            requests: Requests::default(),
            cluster,
            health,
            opened_at: None,
            recovery,
            wall_ms: None,
            settings: None,
            certificates: CertificateExpiry::default(),
            _lock: lock,
        }
    }

    /// Handles an event, and appends its actions to `out`. A client's command enters through
    /// [`Node::submit`] instead.
    pub fn handle(&mut self, now: Nanos, event: Event, out: &mut Vec<Action>) {
        self.step(now, out, |node| {
            if matches!(event, Event::EndOfTurn) {
                let Self { cx, requests, cluster, health, .. } = node;
                health.end_turn(cx, requests, cluster.transfers.chosen_term());
            }
            if !node.cx.replica.space.data_dir.is_in_doubt() {
                return node.route(event);
            }
            lost_directory::route(node, event);
            Ok(())
        });
    }

    fn step(
        &mut self,
        now: Nanos,
        out: &mut Vec<Action>,
        work: impl FnOnce(&mut Self) -> Result<(), FatalError>,
    ) {
        if self.cx.replica.phase() == Phase::Stopped {
            return;
        }
        debug_assert!(self.cx.out.is_empty());
        let first = out.len();
        self.cx.now = now;
        std::mem::swap(&mut self.cx.out, out);

        let is_in_doubt = self.cx.replica.space.data_dir.is_in_doubt();
        if !is_in_doubt {
            self.opened_at.get_or_insert(now);
            self.cx.replica.apply.end_measuring(now, &mut self.cx.admission.stages);
        }
        let result = work(self);
        if is_in_doubt {
            lost_directory::end_event(self, first);
        } else {
            self.end_event(result, first);
        }
        std::mem::swap(&mut self.cx.out, out);
    }

    fn route(&mut self, event: Event) -> Result<(), FatalError> {
        let Self { cx, requests, cluster, .. } = self;
        match event {
            Event::Certificate { conn, names } => cx.access.certificate(conn, names),
            Event::ConnectionClosed { conn } => self.connection_closed(conn),
            Event::EndWait(origin) => {
                if !requests.watches.end_wait(cx.now, origin) {
                    requests.reads.end_wait(origin);
                }
            }
            Event::JobDone(done) => return self.job_done(done),
            Event::Peer { message, cluster, after } => self.peer(message, cluster, after),
            Event::PeerUp(facts) => cluster.peer_up(cx, requests, facts),
            Event::Begin { from, cluster: uid, members } => {
                cluster.formation.asked_to_begin(cx, requests, from, uid, members)
            }
            Event::PeerUnreachable(peer) => {
                cx.replica.peer_down(cx.now, peer);
                requests.tell_raft(cx, raft::Event::PeerUnreachable(peer));
                cluster.formation.try_to_form(cx, requests);
            }
            Event::PartArrived(peer) => {
                self.health.part_arrived(peer);
                requests.tell_raft(cx, raft::Event::PartArrived(peer));
            }
            Event::BulkLinkLost(peer) => {
                let consequences = cx.replica.bulk_link_lost(cx.now, peer, &mut cx.out);
                requests.follow(cx, consequences);
            }
            Event::Introduced { token: inquiry::TOKEN, .. } => cluster.inquiry.answered(),
            Event::Introduced { token: listed::TOKEN, .. } => {}
            Event::Introduced { token, result } => {
                cluster.members.introduced(cx, requests, token, result)
            }
            Event::Tick => return self.run_timers(),
            Event::EndOfTurn => return self.end_of_turn(),
            Event::Drain => self.begin_drain(),
        }
        Ok(())
    }

    /// Any event may change the leader, answer the last request of a drain, or be fatal. `first` is
    /// the position of the event's first action.
    fn end_event(&mut self, result: Result<(), FatalError>, first: usize) {
        let Self { cx, requests, cluster, .. } = self;
        cx.replica.follow_log();
        cluster.transfers.check_handover(cx, requests);
        if cx.replica.lifecycle().barrier().is_some() {
            requests.refuse_waiting(cx);
        }
        match cx.take_fatal().map_or(result, Err) {
            Ok(()) => requests.continue_drain(cx),
            Err(fatal) => cx.replica.fail(cx.now, fatal, &mut cx.out),
        }
        if !cx.replica.rows().regions().range().is_whole() {
            regions::complete_moved(cx, first);
        }
    }

    /// The latest time at which the node needs [`Event::Tick`]. A time in the past means now.
    /// `None`: the node only waits for events.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Nanos> {
        let Self { cx, requests, .. } = self;
        let times = match cx.replica.phase() {
            Phase::Stopped => return None,
            _ if cx.replica.space.data_dir.is_in_doubt() => lost_directory::wakeups(self),
            phase => [
                cx.replica.next_wakeup(),
                requests.next_wakeup(cx),
                Some(cx.wakeup),
                cx.leadership.until().filter(|_| phase != Phase::Closing),
            ],
        };
        let times = times.into_iter().flatten().chain(self.health.next_wakeup(cx));
        let earliest = times.fold(cx.table.next_expiry(), Nanos::min);
        Some(earliest).filter(|at| *at != Nanos::MAX)
    }

    /// [`Event::Tick`].
    fn run_timers(&mut self) -> Result<(), FatalError> {
        let Self { cx, requests, cluster, .. } = self;

        // 1. Raft comes first, because all later steps depend on the role.
        let consequences = cx.replica.tick_raft(cx.now, &mut cx.out);
        requests.follow(cx, consequences);

        // 2. A leader that serves badly offers leadership before it proposes anything more. Raft
        //    refuses the replica's own entries during a transfer, and they are due again later.
        cluster.offers.offer_lead(cx, requests);
        let consequences = cx.replica.tick_parts(cx.now, &mut cx.out);
        requests.follow(cx, consequences);

        // 3. Late requests are answered before any work is spent on them.
        self.expire();
        self.cx.freshness.update(&self.cx.replica, self.cx.now);

        // 4. Apply repeats a failed read, so that the features see the newest state.
        if self.cx.replica.phase() != Phase::Closing
            && let Some(entries) = self.cx.replica.apply.retry(self.cx.now)
        {
            self.apply(&entries)?;
        }
        self.cluster.tick(&mut self.cx);
        self.requests.tick(&mut self.cx);

        // 5. The state machine's own work comes last, because the features may have released
        //    pinned states that held back a compaction.
        self.apply_committed()
    }

    /// [`Event::EndOfTurn`]: the driver has passed on all events that were ready.
    fn end_of_turn(&mut self) -> Result<(), FatalError> {
        let Self { cx, requests, .. } = self;

        // 1. All entries of the turn are proposed before the log's job starts, so that they share
        //    one sync.
        requests.propose_turn(cx, false);
        requests.submit_log_group(cx);
        cx.end_turn();
        cx.admission.overload.record(cx.now, cx.replica.trace_mut());

        // 2. While the disk syncs, the committed entries are applied. Reads wait for them.
        self.apply_committed()?;

        // 3. The cluster's features see the newest state, and plan their next turns. A split
        //    follows the clients' writes, because it waits for them.
        self.cx.wakeup = Nanos::MAX;
        self.cluster.end_turn(&mut self.cx, &mut self.requests);

        // 4. The reads of the turn share one read index. Those that need the disk are submitted
        //    last, in the order of their fair queue.
        self.requests.serve(&mut self.cx);
        disk::submit_queued(&mut self.cx);
        tasks::wake_sleeping(&mut self.cx);
        Ok(())
    }

    /// Answers the requests whose deadline has passed.
    fn expire(&mut self) {
        let Self { cx, requests, cluster, .. } = self;
        if cx.table.next_expiry() <= cx.now && requests.expire(cx) {
            cluster.drop_cancelled();
        }
    }

    /// Applies a slice of the committed entries.
    fn apply_committed(&mut self) -> Result<(), FatalError> {
        let entries = self.cx.replica.next_slice(self.cx.now, &mut self.cx.out);
        entries.map_or(Ok(()), |entries| self.apply(&entries))
    }

    fn apply(&mut self, entries: &[Entry]) -> Result<(), FatalError> {
        self.requests.apply(&mut self.cx, entries, |cx, entry| self.cluster.applied(cx, entry))?;
        self.cx.replica.follow_log();
        Ok(())
    }

    /// Passes the completion of a job to its owner.
    fn job_done(&mut self, mut done: Completion) -> Result<(), FatalError> {
        let Self { cx, requests, .. } = self;
        done.output = match done.output.downcast::<TaskJob>() {
            Ok(job) => {
                tasks::deliver(cx, done.lane, done.finished_at, *job);
                return Ok(());
            }
            Err(other) => other,
        };

        match done.output.downcast::<Done>() {
            Ok(result) => {
                let is_for_apply = matches!(*result, Done::Apply(_));
                let (consequences, entries) =
                    cx.replica.job_done(cx.now, done.id, *result, &mut cx.out)?;
                requests.follow(cx, consequences);
                if !is_for_apply || cx.replica.space.data_dir.is_in_doubt() {
                    return Ok(());
                }
                entries.map_or(Ok(()), |entries| self.apply(&entries))?;
            }
            // The log and the engine rely on the directory.
            Err(_) if cx.replica.space.data_dir.is_in_doubt() => return Ok(()),
            // All other jobs are the log's or the engine's. The sync of a write ends here.
            Err(output) => {
                let (done, stages) = (Completion { output, ..done }, &mut cx.admission.stages);
                match cx.replica.storage_job_done(cx.now, done, stages, &mut cx.out)? {
                    Stored::Installed { at, membership } => requests.installed(cx, at, membership),
                    Stored::Other(consequences) => requests.follow(cx, consequences),
                }
            }
        }
        self.apply_committed()
    }

    /// Handles a message from another node. It has arrived no earlier than `after`.
    fn peer(&mut self, message: Message, cluster: ClusterUid, after: Nanos) {
        let Self { cx, requests, .. } = self;
        if !cx.replica.accepts(cluster, &message, &mut cx.out) {
            return;
        }
        let Message { from, term, .. } = message;

        // No other node can be elected without the only voter, so one of the two has old data.
        // Raft would follow the sender, or end the process. The handshake decides which one stops.
        // A leader that has just removed itself is the exception.
        let raft = cx.replica.raft();
        if message.body.is_from_leader()
            && term >= raft.term()
            && raft.leader() != Some(from)
            && cx.replica.alone_since().is_some()
        {
            return claims::second_leader(cx, &mut self.cluster.rivals, from);
        }

        let mut leaders_commit = None;
        match &message.body {
            Body::Propose(proposal) if proposal.number == 0 && message.check().is_ok() => {
                self.cluster.members.take_announcement(cx, from, proposal);
                return requests.forwarded_message(cx, message);
            }
            Body::Propose(_) | Body::ProposeReply(_) => {
                return requests.forwarded_message(cx, message);
            }
            Body::Append(append) => {
                // A heartbeat for another place in this log does not show where the replay ends.
                let shows_end =
                    !append.entries.is_empty() || append.prev.0 == cx.replica.log().last().0;
                leaders_commit = Some((append.commit, shows_end));
            }
            Body::AppendReply(reply) => {
                requests.writes.throttle.follower_reported(cx, from, term, reply.pressure);
            }
            _ => {}
        }
        requests.tell_raft(cx, raft::Event::Message(message));
        // Only now is it known whether the sender is the leader of the present term.
        if let Some((commit, shows_end)) = leaders_commit
            && term == cx.replica.raft().term()
        {
            let notice = CommitNotice { term, commit, at: after.min(cx.now) };
            cx.freshness.leader_committed(&cx.replica, cx.now, notice);
            if shows_end {
                cx.replica.find_replay_target(commit);
            }
        }
    }

    fn connection_closed(&mut self, conn: u64) {
        let Self { cx, requests, cluster, .. } = self;
        cx.access.closed(conn);
        cx.routers.remove(&conn);
        cx.admission.counters.abandoned += cx.table.abandon(conn) as u64;
        requests.connection_closed(cx, conn);
        cluster.backups.connection_closed(conn);
    }

    /// The server is to stop.
    fn begin_drain(&mut self) {
        let Self { cx, requests, cluster, .. } = self;
        if cx.replica.phase() != Phase::Running {
            return;
        }
        // The writes of this turn are already admitted. Raft replicates them before it transfers
        // leadership, unless they are held.
        requests.propose_turn(cx, true);
        cx.replica.set_phase(Phase::Draining);
        cluster.members.cancel_introduction(cx);
    }
}
