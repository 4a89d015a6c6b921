//! Leader election (§5.2, §5.4.1): how the replicas choose at most one leader in each term.
//!
//! 1. A follower that hears no leader for a random timeout asks the voters whether they would elect
//!    it ([`Raft::pre_campaign`]).
//! 2. If a majority would, it begins a new term, votes for itself, and requests votes
//!    ([`Raft::campaign`]).
//! 3. Each voter grants one vote per term, and only to a candidate whose log is at least as up to
//!    date as its own. It syncs the vote before it replies ([`Raft::vote`]).
//! 4. A candidate with the votes of a majority becomes the leader ([`Raft::vote_reply`]).
//!
//! Any two majorities share a voter. So a term cannot have two leaders, and a candidate that lacks
//! a committed entry cannot win.
//!
//! Four more rules keep the leadership stable. They depend on each other (pitfall 5):
//!
//! - *Pre-vote* (thesis 9.6) is step 1. A partitioned replica cannot pass it, so it does not return
//!   with a higher term that would depose the leader.
//! - *Stickiness* (§6, thesis 4.2.3): a replica that heard a leader within the shortest election
//!   timeout neither votes nor raises its term for a candidate. So a replica that misses messages,
//!   or was removed, cannot depose a leader that a majority hears.
//! - *Check-quorum* (in `replication`): a leader steps down if it hears no majority for an election
//!   timeout. Otherwise the followers would stick to a leader that can send but not receive.
//! - *Leadership transfer* (thesis 3.10): the leader itself asks for the election, so its successor
//!   bypasses pre-vote and stickiness.
//!
//! `failover` has the rules for a leader whose process has died. "§" refers to the Raft paper,
//! "thesis" to Ongaro's dissertation, and "pitfall" to `docs/internals/bug-classes.md`.

use super::context::Context;
use super::message::Body;
use super::replication::Transfer;
use super::trace::Trace;
use super::{Action, HardState, ProgressState, ProposeError, Raft, Role, quorum};
use beachdb_base::limits::MAX_STORED_INDEX;
use beachdb_base::{LogIndex, Nanos, NodeId, ReplicaId, Term};
use std::collections::BTreeMap;

impl Raft {
    /// When [`Raft::election_tick`] has something to do.
    pub(super) fn election_deadline(&self) -> Nanos {
        let lone = self.memberships.is_lone_voter(self.id());
        match self.role {
            // A lone voter has no rival. It campaigns at once, and then waits only for its sync.
            Role::Follower if lone && self.leader.is_none() => Nanos::ZERO,
            Role::PreCandidate | Role::Candidate if lone => Nanos::MAX,
            _ if !self.may_campaign() && self.leader.is_none() => Nanos::MAX,
            _ => self.timers.election.min(self.failover_deadline()),
        }
    }

    /// Starts an election if the timeout has expired and this replica is able to campaign.
    pub(super) fn election_tick(&mut self, ctx: &mut Context<'_>) {
        self.forget_dead_leader(ctx);
        if ctx.now < self.election_deadline() {
            return;
        }

        // Schedule the next attempt, in case this one elects no leader.
        self.pass_turn(ctx.now);
        self.timers.arm_election(ctx.now, self.settings.election_timeout_ns);

        if !self.may_campaign() {
            self.become_follower(self.term(), None, "the leader is silent", ctx);
        } else if self.memberships.is_lone_voter(self.id()) {
            self.campaign(false, "the only voter", ctx);
        } else if self.persisting.holds_vote() {
            // A new term would cancel the election that this vote is for, and the next vote would
            // take just as long to sync.
            if self.role != Role::Candidate {
                self.become_follower(self.term(), None, "its vote is not durable yet", ctx);
            }
        } else if self.disk_hangs(ctx.now) {
            // A vote for itself would not become durable either (pitfall 20).
            self.become_follower(self.term(), None, "the disk hangs", ctx);
        } else if beachdb_base::planted!(NoPreVote) {
            self.campaign(false, "no leader was heard", ctx);
        } else {
            self.pre_campaign(ctx);
        }
    }

    /// Ends the election timeout of a node that knows no leader, so that the next tick starts a
    /// pre-vote.
    pub const fn hasten_election(&mut self) {
        if self.leader.is_none() {
            self.timers.election = Nanos::ZERO;
        }
    }

    fn may_campaign(&self) -> bool {
        self.memberships.may_campaign(self.id(), self.commit)
    }

    /// Asks the voters whether they would elect this replica, without raising its term.
    fn pre_campaign(&mut self, ctx: &mut Context<'_>) {
        debug_assert!(self.may_campaign());

        // The turns of a failover are too frequent to report each one.
        let repeats = self.role == Role::PreCandidate && self.failover.is_some();
        self.role = Role::PreCandidate;
        self.leader = None;
        self.pre_votes = BTreeMap::from([(self.id(), true)]);
        if !repeats {
            self.role_changed("no leader was heard", ctx);
        }
        self.refuse_forwarded(ctx);

        // The request carries the term of the proposed election. It promises nothing, so it does
        // not wait for a sync.
        let term = Term(self.term().0.saturating_add(1));
        let body = Body::PreVote { last: self.last };
        for voter in self.other_voters() {
            self.send_after(None, voter, term, body.clone(), ctx);
        }
    }

    /// Becomes a candidate in a new term, and requests votes (§5.2).
    fn campaign(&mut self, transfer: bool, reason: &'static str, ctx: &mut Context<'_>) {
        debug_assert_ne!(self.role, Role::Leader, "a leader does not campaign");

        if self.term().0 >= MAX_STORED_INDEX {
            // Only a term that a peer invented can be this high. Peers would drop a higher one.
            return ctx
                .trace(|| Trace::Refused { from: self.id(), why: "there are no more terms" });
        }

        // Begin the term with a vote for this replica. The tally starts empty, because even this
        // vote counts only once it is durable.
        self.hard_state = HardState { term: self.term().next(), vote: Some(self.id()) };
        self.hard_state_dirty = true;
        self.role = Role::Candidate;
        self.leader = None;
        self.votes = Some(BTreeMap::new());
        self.pre_votes.clear();
        self.timers.arm_election(ctx.now, self.settings.election_timeout_ns);
        self.role_changed(reason, ctx);
        self.refuse_forwarded(ctx);

        // The requests wait for this sync. Otherwise the replica could crash, forget its vote, and
        // vote again in the same term.
        self.persist(None, Vec::new(), ctx);
        let body = Body::Vote { last: self.last, transfer };
        for voter in self.other_voters() {
            self.send(voter, body.clone(), ctx);
        }
    }

    pub(super) fn other_voters(&self) -> Vec<ReplicaId> {
        self.memberships.voters().iter().copied().filter(|v| *v != self.id()).collect()
    }

    /// Whether a log that ends at `theirs` is at least as up to date as this one (§5.4.1). The
    /// later term wins, and the length only breaks a tie (pitfall 4).
    fn is_up_to_date(&self, theirs: (LogIndex, Term)) -> bool {
        let rank = |(index, term): (LogIndex, Term)| {
            if beachdb_base::planted!(LongerLogWins) { (Term::ZERO, index) } else { (term, index) }
        };
        rank(theirs) >= rank(self.last)
    }

    /// Returns the reason to ignore a candidate, if this replica believes that its leader is alive.
    pub(super) fn sticks_to_its_leader(&self, transfer: bool, now: Nanos) -> Option<&'static str> {
        if transfer {
            return None;
        }
        if self.role == Role::Leader {
            return Some("it leads");
        }

        // The leader's process has died, so its recent messages no longer count.
        if self.failover.is_some() {
            return None;
        }

        let heard_at = self.timers.leader_heard?;
        if now.since(heard_at) < self.settings.election_timeout_ns {
            return Some("it hears a leader");
        }
        None
    }

    /// Replies whether this replica would vote for `from` in `term`. A pre-vote changes neither the
    /// term nor, except in a failover, a timer.
    pub(super) fn pre_vote(
        &mut self,
        from: ReplicaId,
        term: Term,
        last: (LogIndex, Term),
        ctx: &mut Context<'_>,
    ) {
        let refusal = if let Some(why) = self.sticks_to_its_leader(false, ctx.now) {
            Some(why)
        } else if term < self.term() {
            Some("an old term")
        } else if term == self.term() && self.hard_state.vote.is_some_and(|v| v != from) {
            Some("it voted for another one")
        } else if !self.is_up_to_date(last) {
            Some("its log is behind")
        } else if term > self.term() && self.persisting.holds_vote() {
            // The new term would cancel the election that this vote is for.
            Some("a vote is not durable yet")
        } else if self.disk_hangs(ctx.now) {
            // No vote would become durable (pitfall 20).
            Some("its disk hangs")
        } else if self.has_priority(from, last) {
            Some("its own pre-vote has priority")
        } else {
            None
        };
        let granted = refusal.is_none();
        ctx.trace(|| Trace::vote(from, term, true, refusal));

        // A refusal carries the current term, so that a stale sender learns it (pitfall 6).
        let reply_term = if granted { term } else { self.term() };
        let body = Body::PreVoteReply { granted };
        self.send_after(None, from, reply_term, body, ctx);

        if granted {
            self.give_way(ctx);
        } else if !self.is_up_to_date(last) {
            self.rival_is_behind(from, ctx.now);
        }
    }

    /// Counts a reply to this replica's pre-vote request.
    pub(super) fn pre_vote_reply(
        &mut self,
        from: ReplicaId,
        term: Term,
        granted: bool,
        ctx: &mut Context<'_>,
    ) {
        if !granted && term > self.term() {
            return self.become_follower(term, None, "a pre-vote met a higher term", ctx);
        }

        // A grant must be for the term that this replica would begin next.
        let is_current = !granted || term.0 == self.term().0.saturating_add(1);

        // Ignore replies that arrive after the pre-vote has ended (pitfall 6).
        if self.role == Role::PreCandidate && is_current {
            self.pre_votes.insert(from, granted);
            self.count_pre_votes(ctx);
        }
    }

    /// Handles a vote request. The caller has ensured that the request is for the current term.
    pub(super) fn vote(&mut self, from: ReplicaId, last: (LogIndex, Term), ctx: &mut Context<'_>) {
        // Vote for one candidate per term (§5.2), and only if its log is up to date (§5.4.1).
        let voted_for_other = self.hard_state.vote.is_some_and(|v| v != from);
        let refusal = if voted_for_other && !beachdb_base::planted!(VoteTwice) {
            Some("it voted for another one")
        } else if self.leader.is_some_and(|leader| leader != from) {
            Some("the term has a leader")
        } else if !self.is_up_to_date(last) {
            Some("its log is behind")
        } else {
            None
        };
        let granted = refusal.is_none();
        let term = self.term();
        ctx.trace(|| Trace::vote(from, term, false, refusal));

        // Record the vote, unless the request is a duplicate, and give the candidate time to win.
        if granted {
            if self.hard_state.vote.is_none() {
                self.hard_state.vote = Some(from);
                self.hard_state_dirty = true;
            }
            self.timers.arm_election(ctx.now, self.settings.election_timeout_ns);
        }

        // `send` holds the reply until the vote is durable, so a crash cannot undo it.
        self.send(from, Body::VoteReply { granted }, ctx);
    }

    /// Counts a vote, and becomes the leader once a majority has granted theirs.
    ///
    /// A vote counts until the term is decided, even after the election timeout, because a slow
    /// disk delays it. It does not count after a restart: this replica may already have led the
    /// term, and lost entries that others have.
    pub(super) fn vote_reply(&mut self, from: ReplicaId, granted: bool, ctx: &mut Context<'_>) {
        let Some(votes) = &mut self.votes else { return };
        votes.insert(from, granted);

        match tally(votes, self.memberships.voters()) {
            Some(true) => self.lead(ctx),
            Some(false) if self.role == Role::Candidate => self.concede(ctx),
            _ => {}
        }
    }

    fn count_pre_votes(&mut self, ctx: &mut Context<'_>) {
        debug_assert_eq!(self.role, Role::PreCandidate);
        match tally(&self.pre_votes, self.memberships.voters()) {
            Some(true) => self.campaign(false, "a majority would vote for it", ctx),
            Some(false) => self.concede(ctx),
            None => {}
        }
    }

    fn concede(&mut self, ctx: &mut Context<'_>) {
        self.become_follower(self.term(), None, "a majority refused", ctx);
    }

    /// Follows `from`, which has sent a message as the leader of this term. Reports a fatal error
    /// and returns false if the term already has a different leader.
    pub(super) fn follow(&mut self, from: ReplicaId, ctx: &mut Context<'_>) -> bool {
        let known_leader = if self.role == Role::Leader { Some(self.id()) } else { self.leader };
        if let Some(other) = known_leader
            && other != from
        {
            let term = self.term();

            // Pitfall 7: election safety is broken, and continuing could only spread the damage.
            self.fail(format!("replicas {other} and {from} both lead term {term}"), ctx);
            return false;
        }

        self.become_follower(self.term(), Some(from), "it heard the leader", ctx);
        self.heard_leader(ctx.now);
        true
    }

    /// The leader is alive, so this replica sticks to it for another election timeout.
    pub(super) fn heard_leader(&mut self, now: Nanos) {
        self.failover = None;
        self.timers.leader_heard = Some(now);
        self.timers.arm_election(now, self.settings.election_timeout_ns);
    }

    /// Begins a leadership transfer. The leader refuses proposals meanwhile, so that the successor
    /// can catch up.
    pub(super) fn transfer(&mut self, to: Option<NodeId>, ctx: &mut Context<'_>) {
        match self.choose_successor(to, ctx.now) {
            Err(error) => ctx.out.push(Action::ProposeRefused(error)),
            Ok(to) => {
                let deadline = ctx.now.plus(self.settings.election_timeout_ns);
                self.lead.transfer = Some(Transfer { to, deadline, sent: false });

                // The successor's election bypasses stickiness, now or when a delayed message
                // arrives, so the read lease is over for this term (pitfall 34).
                self.lead.reads.void_lease();
                ctx.trace(|| Trace::Transfer { to, what: "begins" });
                ctx.out.push(Action::TransferStarted { to });
            }
        }
    }

    fn choose_successor(&self, to: Option<NodeId>, now: Nanos) -> Result<ReplicaId, ProposeError> {
        self.may_propose()?;
        let to = match to {
            Some(node) => self.voter_of(node)?,
            None => self
                .best_successor(now)
                .ok_or(ProposeError::Impossible("no other voter can be reached"))?,
        };
        if to == self.id() {
            return Err(ProposeError::Impossible("it leads already"));
        }
        Ok(to)
    }

    /// The reachable voter with the highest match index. If this leader's disk is stalled, voters
    /// with a working disk come first. Tie-breakers come after the voters that keep up.
    fn best_successor(&self, now: Nanos) -> Option<ReplicaId> {
        let mut best = None;
        let mut best_rank = (false, false, LogIndex::ZERO);
        for (&replica, progress) in &self.lead.followers {
            let is_reachable = progress.is_recent(now, self.settings.election_timeout_ns);
            if !is_reachable || !self.memberships.is_voter(replica) {
                continue;
            }

            let is_preferred =
                progress.state == ProgressState::Replicate && !self.is_tie_breaker(replica);
            let rank = (self.has_a_better_disk(replica, now), is_preferred, progress.matched);
            if best.is_none() || rank > best_rank {
                best = Some(replica);
                best_rank = rank;
            }
        }
        best
    }

    /// Asks the successor to campaign once it has the whole log. With less, it could lose the vote.
    pub(super) fn hand_over(&mut self, ctx: &mut Context<'_>) {
        let Some(transfer) = &self.lead.transfer else { return };
        let Some(successor) = self.lead.followers.get(&transfer.to) else { return };

        let caught_up = successor.matched == self.last.0;
        if caught_up && !transfer.sent {
            let to = transfer.to;
            self.lead.transfer = Some(Transfer { sent: true, ..*transfer });
            self.send(to, Body::TransferNow, ctx);
        }
    }

    /// Abandons a transfer that has not finished within one election timeout.
    pub(super) fn transfer_tick(&mut self, ctx: &mut Context<'_>) {
        let Some(transfer) = &mut self.lead.transfer else { return };

        // `TransferNow` may be lost, so let `hand_over` repeat it at every heartbeat.
        transfer.sent = false;

        if ctx.now >= transfer.deadline {
            let to = transfer.to;
            self.lead.transfer = None;
            ctx.trace(|| Trace::Transfer { to, what: "gave up" });
        }
    }

    /// Campaigns at the leader's request, without a pre-vote or a timeout.
    pub(super) fn transfer_now(&mut self, from: ReplicaId, ctx: &mut Context<'_>) {
        if self.may_campaign() {
            ctx.trace(|| Trace::Transfer { to: from, what: "was asked for" });
            self.campaign(true, "the leader hands over", ctx);
        }
    }

    /// Steps down, and asks the best successor to campaign without waiting for a timeout.
    pub(super) fn abdicate(&mut self, reason: &'static str, ctx: &mut Context<'_>) {
        if let Some(to) = self.best_successor(ctx.now) {
            self.lead.reads.void_lease();
            self.send(to, Body::TransferNow, ctx);
        }
        self.become_follower(self.term(), None, reason, ctx);
    }
}

/// Whether a majority of `voters` has granted (true) or refused (false) its vote; `None` while
/// undecided. Replies from other replicas do not count.
fn tally(votes: &BTreeMap<ReplicaId, bool>, voters: &[ReplicaId]) -> Option<bool> {
    let majority = quorum::majority(voters.len());
    let count = |granted| voters.iter().filter(|voter| votes.get(voter) == Some(&granted)).count();

    if count(true) >= majority {
        Some(true)
    } else if count(false) >= majority {
        Some(false)
    } else {
        None
    }
}
