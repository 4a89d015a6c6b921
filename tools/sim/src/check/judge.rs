//! [`Judge`]: what must hold after every step of every node, checked at every step, each rule in
//! constant time or in time proportional to what the step did.
//!
//! - election safety: one leader per term; it had the votes of a majority, as *sent*; one vote per
//!   replica and term, over all its lives
//! - log matching: an (index, term) has one payload and one predecessor, in every append that was
//!   ever sent
//! - leader completeness: a new leader has the last entry that was committed in an older term
//! - commit: never goes back in a life; a leader's moves only to an entry of its own term, which a
//!   majority of its voters acknowledged in this term (counted here, not asked)
//! - durable before said: what a message promised (a term, a vote, entries up to *matched*) is
//!   there again after every crash
//! - a follower's commit: in a step with an append: at most the smaller of the leader's and the
//!   last entry that this append verified (Figure 2)
//! - state-machine safety: [`super::model`]: same entry, same outcome, same sequence number per
//!   applied index
//! - exactly once: [`super::model`]: a session's write is applied once; [`super::sessions`]:
//!   refused, repeated, and evicted by the rules only
//! - writes through any node: [`super::history`]: each is applied at most once;
//!   [`super::pipelines`]: in order, and visible on the node that acknowledged it
//! - transactions: [`super::txns`]: the branches, changes, and reads are those of the place in the
//!   log, and all changes have one number
//! - watches: [`super::changes`]: each change of the range once, in order; only what is below the
//!   history floor is too old
//! - leases: [`super::leases`]: the log decides which leases end, each under one number with its
//!   keys; [`super::lifetimes`]: none ends early, and all end
//! - etcd's API: [`super::etcd`]: the rules above hold for its responses, and a header has the
//!   revision of its own call
//! - membership: one per entry; a leader begins a change when the one before and an entry of its
//!   own term are committed; the one in force is that of an entry in the log
//! - pre-vote: a candidate had pre-votes of a majority, as sent, except in a leadership transfer
//! - hung disk: [`super::hung_disk`]: a leader whose disk hangs steps down if another node can lead
//! - reads: [`super::confirmed`]: a majority answered in one term after the read arrived, or a
//!   lease holds; at a leader that is the only voter none waits
//! - applied: is committed, even after a restart, and durable on the same node
//! - formation: [`super::formation`]: a cluster is formed once, and a replica belongs to one
//!   cluster
//! - a full disk: [`super::space`]: a node without space takes nothing but deletes
//! - rest: [`super::rest`]: a node without work sleeps
//! - accurate reports: [`super::fresh`]: the age of a stale read, and the refusal of a token
//! - bounded: uncommitted bytes, messages of one step
//!
//! A leader that counted itself *promised* its own entries: the next power loss shows whether they
//! were durable.

use super::confirmed::{Confirmed, Known};
use super::content;
use super::formation::Formation;
use super::fresh::Fresh;
use super::history::History;
use super::hung_disk::HungDisk;
use super::marks;
use super::rest::Rest;
use super::space::Space;
use crate::hooks::{
    Marks, Observer, Setup, SimNode, SlotView, Step, StepKind, StopKind, Verdict, WorldView, broken,
};
use beachdb_base::hash::key_hash;
use beachdb_base::{LogIndex, Membership, Nanos, ReplicaId, Term};
use beachdb_env::sim::CrashKind;
use beachdb_node::{Action, Observed};
use beachdb_proto::Response;
use beachdb_raft::message::{Append, AppendOutcome, Body, SnapshotOutcome};
use beachdb_raft::{LogView, Message, Role};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// More messages than this in one step are a storm.
const MAX_MESSAGES_PER_STEP: usize = 20_000;
/// A group of entries that is admitted whole above the limit of uncommitted bytes.
const GROUP_BYTES: usize = 1 << 20;
/// Appended entries remembered below the commit index, for log matching.
const KEPT_ENTRIES: u64 = 5_000;

/// Of how many terms a replica's acknowledgements are remembered.
const KEPT_TERMS: usize = 64;

/// The replicas that granted each candidate its request, by term.
type Grants = BTreeMap<Term, BTreeMap<ReplicaId, BTreeSet<ReplicaId>>>;

/// What a replica said in all its lives.
#[derive(Debug, Default)]
struct Word {
    /// The highest term in a message that makes it durable.
    term: Term,
    /// Its votes.
    votes: BTreeMap<Term, ReplicaId>,
    /// "I have the leader's log up to here", in the newest term it said so in.
    acked: (Term, LogIndex),
    /// What it said in each term, whatever became of it since: a deposed leader may hear it late,
    /// and commit by it.
    said: BTreeMap<Term, LogIndex>,
    /// What must be in its log after a crash.
    promised: Option<(LogIndex, Term)>,
}

/// What a process showed last.
#[derive(Clone, Copy, Debug, Default)]
struct Shown {
    term: Term,
    commit: LogIndex,
    membership: LogIndex,
    leads: bool,
}

/// Checks the rules of Raft after every step of every node.
pub struct Judge {
    history: Rc<RefCell<History>>,
    leaders: BTreeMap<Term, ReplicaId>,
    /// The voters that granted each candidate their vote, by term.
    granted: Grants,
    /// The voters that granted each candidate a pre-vote, by term.
    pre_granted: Grants,
    /// The membership that an entry sets.
    memberships: BTreeMap<(LogIndex, Term), Membership>,
    words: BTreeMap<ReplicaId, Word>,
    shown: Vec<Shown>,
    /// (index, term) of every entry that was sent: its payload's hash, and the term of the entry
    /// before it.
    entries: BTreeMap<(LogIndex, Term), (u64, Term)>,
    pruned_below: LogIndex,
    reads: Confirmed,
    marks: marks::Watch,
    content: content::Sampler,
    formation: Formation,
    space: Space,
    rest: Rest,
    hung_disk: HungDisk,
    fresh: Fresh,
    election_timeout_ns: u64,
}

impl Judge {
    /// For one run.
    #[must_use]
    pub fn new(setup: &Setup, history: Rc<RefCell<History>>) -> Self {
        Self {
            history,
            leaders: BTreeMap::new(),
            granted: BTreeMap::new(),
            pre_granted: BTreeMap::new(),
            memberships: BTreeMap::new(),
            words: BTreeMap::new(),
            shown: vec![Shown::default(); setup.nodes],
            entries: BTreeMap::new(),
            pruned_below: LogIndex::ZERO,
            reads: Confirmed::default(),
            marks: marks::Watch::new(setup),
            content: content::Sampler::new(setup.seed),
            formation: Formation::new(setup.nodes),
            space: Space::new(setup.nodes),
            rest: Rest::new(setup.nodes),
            hung_disk: HungDisk::new(setup.nodes),
            fresh: Fresh::new(setup.nodes),
            election_timeout_ns: setup.election_timeout_ns,
        }
    }

    fn check_message(&mut self, step: &Step<'_>, m: &Message) -> Verdict {
        if m.from != step.replica {
            return broken(
                "messages-name-their-sender",
                format!("{} sent a message with another sender: {m:?}", step.replica),
            );
        }
        self.check_vote(step, m)?;
        self.reads.message(step.at, m);
        let word = self.words.entry(m.from).or_default();
        match &m.body {
            Body::Append(append) => {
                word.term = word.term.max(m.term);
                self.check_leader(m.term, m.from)?;
                self.check_append(m, append)
            }
            Body::AppendReply(reply) => {
                word.term = word.term.max(m.term);
                if let AppendOutcome::Accepted { matched } = reply.outcome {
                    self.acknowledge(step, m.term, matched);
                }
                Ok(())
            }
            Body::SnapshotReply(reply) => {
                if let SnapshotOutcome::Installed { index } = reply.outcome {
                    word.term = word.term.max(m.term);
                    self.acknowledge(step, m.term, index);
                }
                Ok(())
            }
            Body::Snapshot(_) => self.check_leader(m.term, m.from),
            _ => Ok(()),
        }
    }

    fn check_vote(&mut self, step: &Step<'_>, m: &Message) -> Verdict {
        let candidate = match &m.body {
            Body::Vote { transfer, .. } => {
                if !transfer {
                    self.check_campaign(step, m)?;
                }
                m.from
            }
            Body::PreVoteReply { granted: true } => {
                let granted = self.pre_granted.entry(m.term).or_default();
                granted.entry(m.to).or_default().insert(m.from);
                return Ok(());
            }
            Body::VoteReply { granted: true } => m.to,
            Body::VoteReply { granted: false } => {
                let word = self.words.entry(m.from).or_default();
                word.term = word.term.max(m.term);
                return Ok(());
            }
            _ => return Ok(()),
        };
        let word = self.words.entry(m.from).or_default();
        let before = *word.votes.entry(m.term).or_insert(candidate);
        if before != candidate {
            let what =
                format!("{} voted for both {before} and {candidate} in term {}", m.from, m.term);
            return broken("one-vote-per-term", what);
        }
        if m.from != candidate {
            word.term = word.term.max(m.term);
            self.granted.entry(m.term).or_default().entry(candidate).or_default().insert(m.from);
        }
        Ok(())
    }

    /// A majority said that it would vote.
    fn check_campaign(&self, step: &Step<'_>, m: &Message) -> Verdict {
        let voters: Vec<_> = step.node.raft().membership().voters().collect();
        let yes = count_votes(&self.pre_granted, m.term, m.from, &voters);
        if yes * 2 <= voters.len() {
            let what = format!(
                "{} started an election in term {} with only {yes} pre-votes of the voters {voters:?}",
                m.from, m.term
            );
            return broken("campaigns-after-pre-votes", what);
        }
        Ok(())
    }

    fn check_leader(&mut self, term: Term, leader: ReplicaId) -> Verdict {
        let first = *self.leaders.entry(term).or_insert(leader);
        if first != leader {
            let what = format!("{first} and {leader} are both leader in term {term}");
            return broken("election-safety", what);
        }
        Ok(())
    }

    fn check_append(&mut self, m: &Message, append: &Append) -> Verdict {
        let (mut index, mut before) = append.prev;
        for entry in &append.entries {
            if entry.index != index.next() || entry.term < before || entry.term > m.term {
                let what = format!(
                    "{} sent entry {}, term {}, after entry {index}, term {before}, in an append of term {}",
                    m.from, entry.index, entry.term, m.term
                );
                return broken("log-matching", what);
            }
            if entry.index > self.pruned_below {
                let here = (key_hash(&entry.payload), before);
                let known = *self.entries.entry((entry.index, entry.term)).or_insert(here);
                if known != here {
                    let what = format!(
                        "entry {}, term {}: (payload, previous term) is {here:x?} from {}, but was {known:x?}",
                        entry.index, entry.term, m.from
                    );
                    return broken("log-matching", what);
                }
            }
            (index, before) = (entry.index, entry.term);
        }
        Ok(())
    }

    fn acknowledge(&mut self, step: &Step<'_>, term: Term, to: LogIndex) {
        let word = self.words.entry(step.replica).or_default();
        if word.acked.0 < term {
            word.acked = (term, to);
        }
        let said = word.said.entry(term).or_default();
        *said = (*said).max(to);
        if word.said.len() > KEPT_TERMS {
            word.said.pop_first();
        }
        word.acked.1 = word.acked.1.max(to);
        self.promise(step, to);
    }

    /// After a crash of this replica, this entry is still there.
    fn promise(&mut self, step: &Step<'_>, index: LogIndex) {
        let word = self.words.entry(step.replica).or_default();
        let Some(term) = step.node.log().term(index) else { return };
        if word.promised.is_none_or(|(i, _)| i < index) {
            word.promised = Some((index, term));
        }
    }

    /// A promise lasts until the entry is overwritten by a newer leader's.
    fn keep_promise(&mut self, step: &Step<'_>) -> Verdict {
        let (replica, raft, log) = (step.replica, step.node.raft(), step.node.log());
        let (term, commit) = (raft.term(), raft.commit());
        let Some(word) = self.words.get_mut(&replica) else { return Ok(()) };
        let Some((index, entry_term)) = word.promised else { return Ok(()) };
        if index < log.first_index() || log.term(index) == Some(entry_term) {
            return Ok(());
        }
        if word.acked.0 == term && word.acked.1 >= index {
            let what = format!(
                "{replica} acknowledged entry {index}, term {entry_term}, in term {term}, but the entry there now has term {:?}",
                log.term(index)
            );
            return broken("acknowledged-entries-stay", what);
        }
        // What stands there now was not promised yet: a follower may know of a commit before its
        // own sync.
        word.promised = None;
        word.acked.1 = word.acked.1.min(commit);
        Ok(())
    }

    /// The membership in force changed, or may have.
    fn check_membership(&mut self, step: &Step<'_>, before: Shown) -> Verdict {
        let (raft, log) = (step.node.raft(), step.node.log());
        let index = raft.membership_index();
        if index > log.last().0 {
            let what = format!(
                "{} uses the membership of entry {index}, but its log ends at {:?}",
                step.replica,
                log.last()
            );
            return broken("membership-is-in-the-log", what);
        }
        if index == before.membership {
            return Ok(());
        }
        if let Some(term) = log.term(index).filter(|_| index >= log.first_index()) {
            let membership = raft.membership();
            let known = self.memberships.entry((index, term)).or_insert_with(|| membership.clone());
            if known != membership {
                let what = format!(
                    "entry {index}, term {term}, is the membership {membership:?} on {0}, but {known:?} on another node",
                    step.replica
                );
                return broken("one-membership-per-entry", what);
            }
        }
        let leads_on = raft.role() == Role::Leader && before.leads && before.term == raft.term();
        if !leads_on || index < before.membership {
            return Ok(());
        }
        // Whether it was allowed to begin is judged by what was committed before this step.
        let own_term = log.term(before.commit).is_none_or(|term| term == raft.term());
        if before.membership > before.commit || !own_term {
            let what = format!(
                "{} changed the membership in entry {index} of term {}, after the one of entry {}; the commit index is {}, of term {:?}",
                step.replica,
                raft.term(),
                before.membership,
                before.commit,
                log.term(before.commit)
            );
            return broken("one-change-at-a-time", what);
        }
        Ok(())
    }

    fn check_state(&mut self, step: &Step<'_>) -> Verdict {
        let raft = step.node.raft();
        let (term, commit) = (raft.term(), raft.commit());
        let leads = raft.role() == Role::Leader;
        let before = self.shown[step.slot];
        let membership = raft.membership_index();
        self.shown[step.slot] = Shown { term, commit, membership, leads };
        self.keep_promise(step)?;
        self.check_membership(step, before)?;
        if term < before.term || commit < before.commit {
            let what = format!(
                "{} went from term {}, commit index {} back to term {term}, commit index {commit}",
                step.replica, before.term, before.commit
            );
            return broken("never-goes-back", what);
        }
        let elected = leads && (!before.leads || before.term != term);
        if elected {
            self.check_leader(term, step.replica)?;
            self.check_election(step)?;
        }
        if commit > before.commit {
            check_followers_commit(step, before.commit, commit)?;
            self.check_commit(step, before)?;
        }
        Ok(())
    }

    /// A majority voted, and the new leader has what was committed.
    fn check_election(&mut self, step: &Step<'_>) -> Verdict {
        let node = step.node;
        let (term, me) = (node.raft().term(), step.replica);
        let voters: Vec<_> = node.raft().membership().voters().collect();
        let votes = count_votes(&self.granted, term, me, &voters);
        if votes * 2 <= voters.len() {
            let what = format!(
                "{me} is leader in term {term} with only {votes} votes of the voters {voters:?}"
            );
            return broken("elected-by-a-majority", what);
        }
        // Only votes that were sent count, and only entries committed in an older term bind it.
        let history = self.history.borrow();
        let mut last = history.model.committed();
        while let Some((entry_term, in_term)) = history.model.term_at(last) {
            if in_term < term {
                let has = node.log().term(last);
                let released = last < node.log().first_index();
                if !released && has != Some(entry_term) {
                    let what = format!(
                        "{me} is leader in term {term}, but lacks entry {last} of term {entry_term}, committed in term {in_term} (it has {has:?})"
                    );
                    return broken("leader-completeness", what);
                }
                break;
            }
            last = last.prev();
        }
        drop(history);
        let old = Term(term.0.saturating_sub(50));
        self.granted = self.granted.split_off(&old);
        self.pre_granted = self.pre_granted.split_off(&old);
        Ok(())
    }

    fn check_commit(&mut self, step: &Step<'_>, before: Shown) -> Verdict {
        let (raft, log) = (step.node.raft(), step.node.log());
        let (term, commit) = (raft.term(), raft.commit());
        if raft.role() == Role::Leader && before.leads && before.term == term {
            self.check_leaders_commit(step, commit)?;
        }
        let first = before.commit.next().max(log.first_index());
        let mut history = self.history.borrow_mut();
        let in_memory = log.entries(first, commit, usize::MAX).unwrap_or_default();
        let mut payloads = in_memory.iter().map(|e| (e.index, key_hash(&e.payload))).peekable();
        for index in first.0..=commit.0 {
            let index = LogIndex(index);
            let Some(entry_term) = log.term(index) else {
                let what =
                    format!("{} committed entry {index}, but does not have it", step.replica);
                return broken("commit-is-in-the-log", what);
            };
            let payload = payloads.next_if(|(i, _)| *i == index).map(|(_, hash)| hash);
            history.model.commit(step.replica, term, index, entry_term, payload)?;
        }
        let keep = LogIndex(history.model.committed().0.saturating_sub(KEPT_ENTRIES));
        if keep.0 > self.pruned_below.0 + KEPT_ENTRIES {
            self.pruned_below = keep;
            self.entries = self.entries.split_off(&(keep.next(), Term::ZERO));
        }
        Ok(())
    }

    /// §5.4.2 and the quorum, counted from what the others said.
    fn check_leaders_commit(&mut self, step: &Step<'_>, commit: LogIndex) -> Verdict {
        let node = step.node;
        let term = node.raft().term();
        let entry_term = node.log().term(commit);
        if entry_term != Some(term) {
            let what = format!(
                "{} is leader in term {term}, and committed entry {commit} of term {entry_term:?}",
                step.replica
            );
            return broken("commits-its-own-term", what);
        }
        let voters: Vec<_> = node.raft().membership().voters().collect();
        let acked = |v: &&ReplicaId| {
            self.words.get(v).is_some_and(|w| w.said.get(&term).is_some_and(|i| *i >= commit))
        };
        let others = voters.iter().filter(|v| **v != step.replica).filter(acked).count();
        let me = usize::from(voters.contains(&step.replica));
        if others * 2 > voters.len() {
            return Ok(());
        }
        let durable = node.raft().status().durable;
        if (others + me) * 2 > voters.len() && durable >= commit {
            self.promise(step, commit);
            return Ok(());
        }
        let acks: Vec<_> = voters.iter().map(|v| (v, self.words.get(v).map(|w| w.acked))).collect();
        let what = format!(
            "{} committed entry {commit}, term {term}, without a majority; its own log is durable up to {durable}; the others acknowledged {acks:?}",
            step.replica
        );
        broken("commit-needs-a-majority", what)
    }

    fn check_observed(
        &mut self,
        world: &dyn WorldView,
        step: &Step<'_>,
        observed: &Observed,
    ) -> Verdict {
        match observed {
            Observed::Applied { index, term, payload, outcome } => {
                let mut history = self.history.borrow_mut();
                let raft = step.node.raft();
                if *index > raft.commit() {
                    let what = format!("{} applied uncommitted entry {index}", step.replica);
                    return broken("applied-is-committed", what);
                }
                let entry = (*index, *term);
                let id =
                    history.model.apply(step.replica, raft.term(), entry, payload, *outcome)?;
                if let Some(id) = id {
                    history.applied(id);
                }
                let nodes = (0..world.slots()).filter_map(|slot| world.slot(slot).node);
                let last_proposed = nodes.map(|node| node.log().last().0).fold(*index, Ord::max);
                history.leases_applied(entry, last_proposed, step.at, world.fastest_clock())
            }
            Observed::Installed { index, term } => {
                let history = self.history.borrow();
                match history.model.term_at(*index) {
                    Some((expected, _)) if expected == *term => {
                        self.check_installed_membership(step, *index)
                    }
                    expected => {
                        let what = format!(
                            "{} installed a snapshot at entry {index}, term {term}, but the committed entry is {expected:?}",
                            step.replica
                        );
                        broken("snapshot-is-committed", what)
                    }
                }
            }
            Observed::Released { index } => {
                if *index > step.node.applied() {
                    let what = format!(
                        "{} released its log up to entry {index}, which it has not applied",
                        step.replica
                    );
                    return broken("released-is-applied", what);
                }
                Ok(())
            }
            Observed::Raft(_) => Ok(()),
        }
    }

    /// A snapshot carries the membership in force at its index (pitfall 26).
    fn check_installed_membership(&self, step: &Step<'_>, index: LogIndex) -> Verdict {
        let history = self.history.borrow();
        let committed =
            |at: &LogIndex, term: &Term| history.model.term_at(*at).is_some_and(|t| t.0 == *term);
        let below = self.memberships.range(..=(index, Term(u64::MAX)));
        let newest = below.rev().find(|((at, term), _)| committed(at, term)).map(|(k, _)| k.0);
        let has = step.node.raft().membership_index();
        if newest.is_some_and(|newest| has < newest) {
            let what = format!(
                "{} installed a snapshot at entry {index} with the membership of entry {has}, but entry {newest:?} has changed it",
                step.replica
            );
            return broken("snapshot-carries-membership", what);
        }
        Ok(())
    }

    fn check_bounds(step: &Step<'_>) -> Verdict {
        let messages = step.effects.iter().filter(|e| matches!(e, Action::Send(_))).count();
        if messages > MAX_MESSAGES_PER_STEP {
            return broken(
                "bounded",
                format!("{} sent {messages} messages in one step", step.replica),
            );
        }
        let node = step.node;
        check_membership(node)?;
        if node.raft().role() != Role::Leader {
            return Ok(());
        }
        let max = node.config().raft.max_uncommitted_bytes + GROUP_BYTES;
        if node.raft().uncommitted_bytes() > max {
            let bytes = node.raft().uncommitted_bytes();
            let what =
                format!("{} has {bytes} uncommitted bytes, but the limit is {max}", step.replica);
            return broken("bounded", what);
        }
        check_lone_voter(step)
    }

    /// A node keeps its promises after a restart.
    fn check_promises(&self, world: &dyn WorldView, slot: usize) -> Verdict {
        let view = world.slot(slot);
        let (Some(node), Some(word)) = (view.node, self.words.get(&view.replica)) else {
            return Ok(());
        };
        let hard_state = node.log().hard_state();
        if hard_state.term < word.term {
            let what = format!(
                "{} sent messages in term {}, but restarted in term {}",
                view.replica, word.term, hard_state.term
            );
            return broken("term-durable-before-said", what);
        }
        // Its vote for itself counts for nothing before it is durable, so only votes for others are
        // promises.
        let vote = word.votes.get(&hard_state.term).filter(|v| **v != view.replica);
        if vote.is_some_and(|v| hard_state.vote != Some(*v)) {
            let what = format!(
                "{} voted for {vote:?} in term {}, but restarted with the vote {:?}",
                view.replica, hard_state.term, hard_state.vote
            );
            return broken("vote-durable-before-said", what);
        }
        let Some((index, term)) = word.promised else { return Ok(()) };
        let log = node.log();
        if index >= log.first_index() && log.term(index) != Some(term) {
            let what = format!(
                "{} acknowledged entry {index}, term {term}, but the entry has term {:?} after a restart, and the log ends at {:?}",
                view.replica,
                log.term(index),
                log.last()
            );
            return broken("entries-durable-before-acknowledged", what);
        }
        Ok(())
    }

    fn effect(&mut self, world: &dyn WorldView, step: &Step<'_>, effect: &Action) -> Verdict {
        match effect {
            Action::Send(message) => self.check_message(step, message),
            Action::Observed(observed) => self.check_observed(world, step, observed),
            Action::Reply {
                origin,
                response:
                    Response::Value { .. }
                    | Response::NotFound { .. }
                    | Response::Values(_)
                    | Response::Scan(_),
                ..
            } => {
                let known = Known::of(&self.memberships, &self.history.borrow().model);
                self.reads.check(step, *origin, &self.leaders, known)
            }
            Action::Reply { response: Response::Written { index, .. }, .. } => {
                let applied = step.node.applied();
                if *index > applied {
                    let what = format!(
                        "{} acknowledged entry {index}, but has only applied {applied}",
                        step.replica
                    );
                    return broken("acknowledged-is-applied", what);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl Observer for Judge {
    fn node_started(&mut self, world: &dyn WorldView, slot: usize) -> Verdict {
        let view = world.slot(slot);
        self.marks.started(world.now(), &view);
        self.formation.node_started(world, slot)?;
        let Some(node) = view.node else { return Ok(()) };
        self.shown[slot] = Shown {
            term: node.raft().term(),
            commit: node.raft().commit(),
            membership: node.raft().membership_index(),
            leads: false,
        };
        self.check_promises(world, slot)?;
        let (applied, seq) = (node.applied(), node.last_seq());
        let newest = self.history.borrow().model.applied();
        if applied > newest {
            // Its tables have only entries that it applied itself, or that the sender of a snapshot
            // had applied.
            let what = format!(
                "{} restarted with entry {applied} applied, but no node had applied more than entry {newest}",
                view.replica
            );
            return broken("applied-is-committed", what);
        }
        self.history.borrow_mut().model.stands_at(view.replica, applied, seq)?;
        self.content.compare(&self.history.borrow().model, &view)
    }

    fn node_stopped(&mut self, world: &dyn WorldView, slot: usize, why: StopKind) -> Verdict {
        self.marks.stopped(&world.slot(slot), why);
        self.hung_disk.stopped(slot);
        self.formation.node_stopped(world, slot, why)?;
        if why == StopKind::Crash(CrashKind::Process) {
            self.marks.hit(marks::PROCESS_CRASH);
        }
        self.shown[slot] = Shown::default();
        Ok(())
    }

    fn after_step(&mut self, world: &dyn WorldView, step: &Step<'_>) -> Verdict {
        self.history.borrow_mut().verdict()?;
        self.formation.after_step(world, step)?;
        if let StepKind::Request(origin) = step.kind {
            let known = Known::of(&self.memberships, &self.history.borrow().model);
            self.reads.begin(step.at, origin, known);
        }
        for effect in step.effects {
            self.effect(world, step, effect)?;
        }
        self.check_state(step)?;
        Self::check_bounds(step)?;
        self.marks.after_step(step);
        self.space.after_step(step, &mut self.marks)?;
        self.rest.after_step(step)?;
        let node = step.node;
        self.hung_disk.after_step(step)?;
        if node.is_read_only() {
            self.history.borrow_mut().model.changes.node_is_full(node.last_seq());
        }
        self.fresh.after_step(step, &self.history.borrow().model, &mut self.marks)?;
        let advanced = |e: &Action| {
            matches!(e, Action::Observed(Observed::Applied { .. } | Observed::Installed { .. }))
        };
        if step.effects.iter().any(advanced) {
            let mut history = self.history.borrow_mut();
            history.model.stands_at(step.replica, node.applied(), node.last_seq())?;
            let durable = node.raft().status().durable;
            if node.applied() > durable {
                let what = format!(
                    "{} applied entry {}, but its log is only durable up to {durable}",
                    step.replica,
                    node.applied()
                );
                return broken("applied-is-durable", what);
            }
            let installed = |e: &Action| matches!(e, Action::Observed(Observed::Installed { .. }));
            if step.effects.iter().any(installed) || self.content.is_due() {
                self.content.compare(&history.model, &world.slot(step.slot))?;
            }
        }
        Ok(())
    }

    fn restored(&mut self, view: &SlotView<'_>) -> Verdict {
        content::Sampler::readable(view)?;
        let history = self.history.borrow();
        self.content.compare(&history.model, view)
    }

    fn leases_have_ended(&self, world: &dyn WorldView, calm_since: Nanos) -> Verdict<bool> {
        let lifetimes = &self.history.borrow().lifetimes;
        lifetimes.have_ended(world.now(), calm_since, self.election_timeout_ns)
    }

    fn finish(&mut self, world: &dyn WorldView) -> Verdict {
        let mut history = self.history.borrow_mut();
        history.verdict()?;
        for slot in 0..world.slots() {
            self.content.compare(&history.model, &world.slot(slot))?;
        }
        history.check_registers()
    }

    fn marks(&self, marks: &mut Marks) {
        self.marks.report(marks);
        self.formation.marks(marks);
        marks.merge(&self.history.borrow().marks);
    }
}

/// How many of `voters` support `candidate` in `term`. A candidate supports itself.
fn count_votes(grants: &Grants, term: Term, candidate: ReplicaId, voters: &[ReplicaId]) -> usize {
    let granted = grants.get(&term).and_then(|grants| grants.get(&candidate));
    voters.iter().filter(|v| **v == candidate || granted.is_some_and(|g| g.contains(v))).count()
}

/// Figure 2, AppendEntries, receiver rule 5: what an append lets its receiver commit is what the
/// leader has committed of what this very append has verified. (This holds even if the entries
/// after it happen to be the leader's.)
fn check_followers_commit(step: &Step<'_>, before: LogIndex, commit: LogIndex) -> Verdict {
    let Some(append) = step.append else { return Ok(()) };
    if commit <= before.max(append.commit.min(append.verified)) {
        return Ok(());
    }
    let what = format!(
        "{} moved its commit index from {before} to {commit} after an append that only verifies entries up to {}, and whose leader committed {}",
        step.replica, append.verified, append.commit
    );
    broken("commits-what-the-append-verified", what)
}

/// A leader that is the only voter confirms reads itself, so none waits there (except for the first
/// commit of its term).
fn check_lone_voter(step: &Step<'_>) -> Verdict {
    let raft = step.node.raft();
    let is_alone = raft.membership().voters().eq([step.replica]);
    let waiting = raft.waiting_reads();
    if waiting == 0 || !is_alone || raft.confirmed_at(step.local).is_none() {
        return Ok(());
    }
    let what =
        format!("{} is the only voter, but {waiting} reads wait for other nodes", step.replica);
    broken("a-lone-voter-reads", what)
}

/// The membership in force was set by an entry in the log. This is checked until the entry is
/// committed; after that it cannot be removed.
fn check_membership(node: &SimNode) -> Verdict {
    let index = node.raft().membership_index();
    if index <= node.raft().commit() {
        return Ok(());
    }
    // What was there before a restart is not in memory; that it is in the log must do.
    let in_memory =
        node.log().entries(index, index, 1).and_then(|entries| entries.into_iter().next());
    let fits = match in_memory {
        Some(entry) => matches!(Membership::from_entry(&entry.payload), Some(Ok(_))),
        None => index <= node.log().last().0,
    };
    if fits {
        return Ok(());
    }
    let what = format!(
        "{} uses the membership of entry {index}, which is not a membership (its log ends at {:?})",
        node.raft().id(),
        node.log().last()
    );
    broken("membership-is-in-the-log", what)
}
