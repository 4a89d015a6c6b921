//! Linearizable reads without a log entry (§8; §6.4 of the thesis).
//!
//! A leader may have been deposed without knowing it. So it notes its commit index when a read
//! arrives, and answers once a majority has confirmed a *round* of appends that began after that.
//! Every append carries the newest round's number. A reply confirms that round and all earlier
//! ones, within its term and session (pitfall 33). A lone voter is its own majority.
//!
//! All reads of a step share a round. Reads that arrive while [`ROUNDS_IN_FLIGHT`] rounds are
//! unconfirmed share the next one. Reads also wait for the leader's first commit in its own term,
//! because its commit index may be outdated until then (pitfall 32).
//!
//! An optional *read lease* saves the round. A voter that has replied sticks to this leader. So
//! once every voter has replied to a round, no other leader can be elected for one election timeout
//! from when the round was *sent*. The lease assumes that:
//!
//! - no two clocks drift by more than [`Parameters::lease_drift_ppm`](super::Parameters);
//! - every replica has that setting, and an election timeout at least as long
//!   ([`Raft::trust_leases`]);
//! - the driver reads the time of a step after it has received the step's event.
//!
//! The lease ends with the term. A transfer disables it for the rest of the term (pitfall 34). It
//! is also suspended while a membership change is uncommitted, because the next election may have
//! different voters.
//!
//! Replies from a majority would suffice if no voter forgot its promise. But a voter that restarts
//! with different settings votes at once, and a partitioned leader does not learn of that. Because
//! the lease needs every voter, one such voter is not enough to elect another leader.
//!
//! *Followers* ask the leader for an index. They give up when the term or the leader changes, or
//! after an election timeout. If the leader's messages still arrive, its reply may only be late.
//! The follower then repeats its request under the same name, and accepts either reply.

use super::context::Context;
use super::message::Body;
use super::trace::Trace;
use super::{Action, Raft, ReadId, Role, quorum};
use beachdb_base::{LogIndex, Nanos, ReplicaId};
use std::collections::{BTreeMap, VecDeque};

/// Most reads that wait for their confirmation in a leader. Followers that request more must retry.
const MAX_WAITING_READS: usize = 1 << 16;

/// How often a follower sends the same request for a read index.
const ATTEMPTS: u32 = 3;

/// With this many rounds in flight, the next one waits for a reply or for the pipeline's pause.
const ROUNDS_IN_FLIGHT: usize = 2;

/// The origin of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Reader {
    read: ReadId,
    /// The follower that asked; `None`: this replica's driver.
    from: Option<ReplicaId>,
}

/// The reads that wait in a leader.
#[derive(Debug, Default)]
pub(super) struct LeaderReads {
    /// The newest round that began.
    round: u64,
    /// Rounds that began and are not confirmed, and when.
    rounds: VecDeque<(u64, Nanos)>,
    /// The reads that wait for the first commit of the term.
    early: Vec<Reader>,
    /// The reads that wait for the next round to begin.
    wanting: Vec<(Reader, LogIndex)>,
    /// The reads that wait for their round to be confirmed.
    waiting: VecDeque<(u64, Reader, LogIndex)>,
    /// When the newest confirmed round was sent.
    confirmed_at: Option<Nanos>,
    /// The round that renews the read lease once every voter has replied, and when it was sent. The
    /// next round to begin then takes its place.
    offered: Option<(u64, Nanos)>,
    /// When the round that last renewed the read lease was sent.
    leased_at: Option<Nanos>,
    /// There was a transfer in this term.
    lease_void: bool,
}

impl LeaderReads {
    pub const fn round(&self) -> u64 {
        self.round
    }

    pub const fn void_lease(&mut self) {
        self.lease_void = true;
    }

    pub fn next_round(&mut self, now: Nanos) {
        self.round += 1;
        self.rounds.push_back((self.round, now));
        self.offered.get_or_insert((self.round, now));
        let round = self.round;
        self.waiting.extend(self.wanting.drain(..).map(|(reader, index)| (round, reader, index)));
    }

    fn len(&self) -> usize {
        self.early.len() + self.wanting.len() + self.waiting.len()
    }

    /// A majority has answered round `confirmed`. Takes the reads that this answers.
    fn confirm(&mut self, confirmed: u64) -> Vec<(Reader, LogIndex)> {
        while let Some((_, sent_at)) = self.rounds.pop_front_if(|(round, _)| *round <= confirmed) {
            self.confirmed_at = Some(sent_at);
        }
        let mut answered = Vec::new();
        while let Some((_, reader, index)) = self.waiting.pop_front_if(|(r, ..)| *r <= confirmed) {
            answered.push((reader, index));
        }
        answered
    }

    /// Every voter has answered round `answered`.
    fn renew_lease(&mut self, answered: u64) {
        if let Some((_, sent_at)) = self.offered.take_if(|(round, _)| *round <= answered) {
            self.leased_at = Some(sent_at);
        }
    }

    /// Whether the read lease holds. It lasts one election timeout, shortened by the clock drift.
    fn has_lease(&self, now: Nanos, timeout_ns: u64, drift_ppm: u32) -> bool {
        let safe = u128::from(timeout_ns) * 1_000_000 / (1_000_000 + u128::from(drift_ppm));
        let void = self.lease_void && !beachdb_base::planted!(LeaseAfterTransfer);
        !void && self.leased_at.is_some_and(|at| u128::from(now.since(at)) < safe)
    }
}

/// The reads that a follower asked its leader about, by the name on the wire.
#[derive(Debug, Default)]
pub(super) struct Forwarded {
    /// The id of the last request. Ids begin at a random value, so that a reply to a request from
    /// before a restart is not mistaken for a reply to a new one.
    name: u64,
    asked: BTreeMap<u64, Question>,
}

#[derive(Debug)]
struct Question {
    read: ReadId,
    deadline: Nanos,
    attempts: u32,
}

impl Forwarded {
    pub const fn begin(&mut self, name: u64) {
        self.name = name;
    }

    /// When the next request times out.
    pub fn next_deadline(&self) -> Nanos {
        self.asked.values().map(|question| question.deadline).min().unwrap_or(Nanos::MAX)
    }
}

impl Raft {
    /// A read begins.
    pub(super) fn read(&mut self, read: ReadId, ctx: &mut Context<'_>) {
        match (self.role, self.leader) {
            (Role::Leader, _) => self.read_as_leader(Reader { read, from: None }, ctx),
            (_, Some(_)) if beachdb_base::planted!(FollowerReadsAlone) => {
                ctx.out.push(Action::ReadReady { read, index: self.commit });
            }
            (_, Some(leader)) => {
                let name = self.forwarded.name.wrapping_add(1);
                let deadline = ctx.now.plus(self.settings.election_timeout_ns);
                self.forwarded.name = name;
                self.forwarded.asked.insert(name, Question { read, deadline, attempts: 1 });
                self.send(leader, Body::ReadIndex { read: ReadId(name) }, ctx);
            }
            (_, None) => ctx.out.push(Action::ReadRefused { read }),
        }
    }

    /// When this leader sent the last round that a majority has confirmed. At that time it still
    /// led, so its commit index was current. `None` on other replicas, and before the first commit
    /// of the term.
    #[must_use]
    pub fn confirmed_at(&self, now: Nanos) -> Option<Nanos> {
        if !self.committed_in_term() {
            return None;
        }
        if self.memberships.is_lone_voter(self.id()) {
            Some(now)
        } else {
            self.lead.reads.confirmed_at
        }
    }

    /// The number of reads, including those of followers, that wait for this leader's first commit
    /// of the term or for confirmation that it leads.
    #[must_use]
    pub fn waiting_reads(&self) -> usize {
        self.lead.reads.len()
    }

    fn read_as_leader(&mut self, reader: Reader, ctx: &mut Context<'_>) {
        if !self.committed_in_term() && !beachdb_base::planted!(ReadBeforeOwnCommit) {
            self.lead.reads.early.push(reader);
        } else if self.memberships.is_lone_voter(self.id())
            || self.has_lease(ctx.now)
            || beachdb_base::planted!(ReadUnconfirmed)
        {
            self.answer_read(reader, Some(self.commit), ctx);
        } else {
            self.lead.reads.wanting.push((reader, self.commit));
        }
    }

    /// Reports whether all other members are known to honor this replica's read lease. By default
    /// they are trusted.
    pub const fn trust_leases(&mut self, trusted: bool) {
        self.trusts_leases = trusted;
    }

    fn has_lease(&self, now: Nanos) -> bool {
        let timeout = self.settings.election_timeout_ns;
        let settled = self.memberships.index() <= self.commit;
        let drift_ppm = self.settings.lease_drift_ppm.filter(|_| self.trusts_leases && settled);
        drift_ppm.is_some_and(|ppm| self.lead.reads.has_lease(now, timeout, ppm))
    }

    /// Handles a follower's request for a read index.
    pub(super) fn read_asked(&mut self, from: ReplicaId, read: ReadId, ctx: &mut Context<'_>) {
        let reader = Reader { read, from: Some(from) };
        self.set_idle(from, false);
        let is_member = self.memberships.current().replica(from).is_some();
        if self.role == Role::Leader && is_member && self.lead.reads.len() < MAX_WAITING_READS {
            self.read_as_leader(reader, ctx);
        } else {
            self.answer_read(reader, None, ctx);
        }
    }

    /// Handles the leader's reply to a request for a read index.
    pub(super) fn read_answered(
        &mut self,
        from: ReplicaId,
        name: ReadId,
        index: Option<LogIndex>,
        ctx: &mut Context<'_>,
    ) {
        if self.leader != Some(from) {
            return;
        }
        let Some(Question { read, .. }) = self.forwarded.asked.remove(&name.0) else { return };
        self.answer_read(Reader { read, from: None }, index, ctx);
    }

    fn answer_read(&mut self, reader: Reader, index: Option<LogIndex>, ctx: &mut Context<'_>) {
        let Reader { read, from } = reader;
        match (from, index) {
            (Some(from), index) => self.send(from, Body::ReadIndexReply { read, index }, ctx),
            (None, Some(index)) => ctx.out.push(Action::ReadReady { read, index }),
            (None, None) => ctx.out.push(Action::ReadRefused { read }),
        }
    }

    /// Resumes the reads that waited for the first commit of the term.
    pub(super) fn reads_after_commit(&mut self, ctx: &mut Context<'_>) {
        if self.committed_in_term() {
            for reader in std::mem::take(&mut self.lead.reads.early) {
                self.read_as_leader(reader, ctx);
            }
        }
    }

    /// When the waiting reads get their round, unless a reply arrives first.
    pub(super) fn wanted_round_at(&self) -> Nanos {
        let LeaderReads { wanting, rounds, .. } = &self.lead.reads;
        match rounds.back() {
            _ if wanting.is_empty() => Nanos::MAX,
            Some((_, sent_at)) if rounds.len() >= ROUNDS_IN_FLIGHT => {
                sent_at.plus(self.settings.pipeline_pause_ns())
            }
            _ => Nanos::ZERO,
        }
    }

    /// Begins a round for the reads of this step, unless too many rounds are in flight.
    pub(super) fn begin_wanted_round(&mut self, ctx: &mut Context<'_>) {
        if self.wanted_round_at() <= ctx.now {
            self.lead.reads.next_round(ctx.now);
            for voter in self.other_voters() {
                self.send_heartbeat(voter, ctx);
            }
            // The others may have been removed meanwhile: a lone voter needs no answer.
            self.confirm_reads(ctx);
        }
    }

    /// Answers what a majority has confirmed.
    pub(super) fn confirm_reads(&mut self, ctx: &mut Context<'_>) {
        let LeaderReads { rounds, offered, .. } = &self.lead.reads;
        if self.role != Role::Leader || (rounds.is_empty() && offered.is_none()) {
            return;
        }

        let newest = self.lead.reads.round;
        let rounds = self.memberships.voters().iter().map(|voter| {
            if *voter == self.id() {
                return newest;
            }
            self.lead.followers.get(voter).map_or(0, |p| p.round)
        });
        let by_all = rounds.clone().min().unwrap_or(0);
        let confirmed = quorum::agreed(rounds);
        self.lead.reads.renew_lease(by_all);
        let answered = self.lead.reads.confirm(confirmed);
        if !answered.is_empty() {
            ctx.trace(|| Trace::Reads { round: confirmed, answered: answered.len() });
        }
        for (reader, index) in answered {
            self.answer_read(reader, Some(index), ctx);
        }
    }

    /// Refuses all waiting reads, because this replica no longer leads.
    pub(super) fn refuse_reads(&mut self, reads: LeaderReads, ctx: &mut Context<'_>) {
        let wanting = reads.wanting.into_iter().map(|(reader, _)| reader);
        let waiting = reads.waiting.into_iter().map(|(_, reader, _)| reader);
        for reader in reads.early.into_iter().chain(wanting).chain(waiting) {
            self.answer_read(reader, None, ctx);
        }
    }

    /// Refuses the reads that were forwarded to the leader, because the term or the leader changed.
    pub(super) fn refuse_forwarded(&mut self, ctx: &mut Context<'_>) {
        for (_, Question { read, .. }) in std::mem::take(&mut self.forwarded.asked) {
            ctx.out.push(Action::ReadRefused { read });
        }
    }

    /// Repeats or gives up the requests that the leader has not answered for an election timeout.
    pub(super) fn expire_forwarded(&mut self, ctx: &mut Context<'_>) {
        let (now, timeout_ns) = (ctx.now, self.settings.election_timeout_ns);
        let is_heard = self.timers.leader_heard.is_some_and(|at| now.since(at) < timeout_ns / 2);
        let late: Vec<_> =
            self.forwarded.asked.extract_if(.., |_, it| it.deadline <= now).collect();

        for (name, Question { read, attempts, .. }) in late {
            match self.leader {
                Some(leader) if is_heard && attempts < ATTEMPTS => {
                    let (deadline, attempts) = (now.plus(timeout_ns), attempts + 1);
                    self.forwarded.asked.insert(name, Question { read, deadline, attempts });
                    self.send(leader, Body::ReadIndex { read: ReadId(name) }, ctx);
                }
                _ => ctx.out.push(Action::ReadRefused { read }),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::disk::DiskLog;
    use crate::testing::doubles::{learner, replica};
    use crate::{Config, Event, HardState, IoId, Message, Start};
    use beachdb_base::{Membership, Term};

    fn reader(read: u64) -> Reader {
        Reader { read: ReadId(read), from: None }
    }

    #[test]
    fn pitfall_33_an_old_rounds_answer_does_not_confirm_a_newer_read() {
        let mut reads = LeaderReads::default();
        reads.next_round(Nanos(1));
        reads.wanting.push((reader(7), LogIndex(4)));
        reads.next_round(Nanos(2));
        assert_eq!(reads.confirm(1), []);
        assert_eq!(reads.confirm(2), [(reader(7), LogIndex(4))]);
        assert_eq!(reads.len(), 0);
    }

    #[test]
    fn reads_that_wait_are_counted_whatever_they_wait_for() {
        let mut reads = LeaderReads::default();
        for read in 1..=3 {
            reads.wanting.push((reader(read), LogIndex(1)));
        }
        reads.next_round(Nanos(1));
        reads.wanting = vec![(reader(4), LogIndex(1)), (reader(5), LogIndex(1))];
        reads.early.push(reader(6));
        assert_eq!(reads.len(), 6);
    }

    #[test]
    fn a_leader_holds_a_bounded_number_of_reads() {
        let mut membership = Membership::of_voters([replica(1)]);
        membership.insert(learner(replica(2)));
        let memberships = vec![(LogIndex::ZERO, membership)];
        let start =
            Start { hard_state: HardState::default(), applied: LogIndex::ZERO, memberships };
        let log = DiskLog::default();
        let mut raft = Raft::new(&Config::new(replica(1), 1), start, &log);
        let step = |raft: &mut Raft, event| {
            let mut effects = Vec::new();
            raft.step(Nanos::ZERO, event, &log, &mut effects);
            effects
        };
        step(&mut raft, Event::Tick);
        step(&mut raft, Event::Persisted(IoId(1)));
        // It leads, and its no-op is not committed: reads wait.
        raft.lead.reads.early = vec![reader(1); MAX_WAITING_READS - 1];
        let read = ReadId(7);
        let from = replica(2);
        let to = replica(1);
        let term = Term(1);
        let question =
            || Event::Message(Message { from, to, term, body: Body::ReadIndex { read } });
        assert_eq!(step(&mut raft, question()), []);
        let body = Body::ReadIndexReply { read, index: None };
        let refusal = Message { from: to, to: from, term, body };
        let refused = [Action::Send { message: refusal, after: None }];
        assert_eq!(step(&mut raft, question()), refused, "the follower is to ask again");
    }

    #[test]
    fn pitfall_34_a_lease_is_measured_from_when_its_round_was_sent() {
        let mut reads = LeaderReads::default();
        assert!(!reads.has_lease(Nanos(0), 1000, 0), "nothing is confirmed");
        reads.next_round(Nanos(100));
        assert!(!reads.has_lease(Nanos(100), 1000, 0), "sent is not answered");
        reads.renew_lease(1);
        assert!(reads.has_lease(Nanos(1099), 1000, 0));
        assert!(!reads.has_lease(Nanos(1100), 1000, 0));
        assert!(!reads.has_lease(Nanos(1050), 1000, 100_000), "a drift of 10 % makes it 909");
        assert!(reads.has_lease(Nanos(1008), 1000, 100_000));
        reads.void_lease();
        assert!(!reads.has_lease(Nanos(101), 1000, 0), "a transfer ends it");
    }
}
