//! [`Judge`] checks the rules of Raft, and those of the database, after every step of every
//! simulated node.
//!
//! A bug can break a rule long before a client sees a wrong result. The judge sees all nodes and
//! every message that they send, so it can fail the run at the step that broke the rule. It counts
//! votes and acknowledgements itself, instead of trusting a node's count. Each rule takes constant
//! time, or time proportional to what the step did.
//!
//! Start reading at `after_step`. Each call of `broken` names the rule that was violated.
//!
//! # Rules checked here
//! - *Election safety*: a term has at most one leader, and a majority sent it their votes. A
//!   replica votes once per term, even across restarts.
//! - *Pre-vote*: a majority sent pre-votes to each candidate, except in a leadership transfer.
//! - *Log matching*: an (index, term) has the same payload and predecessor in every append.
//! - *Leader completeness*: a new leader has the last entry that was committed in an older term.
//! - *Commit*: the commit index never decreases while a process runs. A leader advances it only to
//!   an entry of its own term that a majority of its voters acknowledged in this term. A follower
//!   commits no more than the leader has committed and the append has verified (Figure 2 of the
//!   Raft paper).
//! - *Durability*: a term, a vote, or an acknowledgement in a message is a *promise*, which must
//!   survive every crash. A leader that counts itself toward a majority also promises its entries.
//!   The next power loss shows whether they were durable.
//! - *Membership*: an entry sets the same membership on all nodes, and the membership in force
//!   comes from an entry in the log. A leader begins a change only after the previous change and an
//!   entry of its own term are committed.
//! - *Apply*: an applied entry is committed, even after a restart, and durable on the same node.
//! - *Bounds*: the uncommitted bytes and the messages of one step stay within their limits.
//! - *New member*: a stale read shows no state from before the entry that added its node.
//! - *Lone voter*: a leader that is the only voter lets no read wait for other nodes.
//!
//! # Rules checked in other modules
//! - [`super::model`]: each applied index has the same entry, outcome, and sequence number on all
//!   nodes (state-machine safety). A session's write is applied exactly once.
//! - [`super::sessions`]: refusals, retries, and evictions follow the rules for sessions.
//! - [`super::history`]: a write through any node is applied at most once.
//! - [`super::pipelines`]: writes are applied in order, and are visible on the node that
//!   acknowledged them.
//! - [`super::txns`]: a transaction's branches, changes, and reads match its position in the log.
//!   All its changes share one sequence number.
//! - [`super::changes`]: a watch delivers each change in its range once, in order. Only changes
//!   below the history floor are refused as too old.
//! - [`super::leases`]: the log decides which leases end. A lease and its keys are removed under
//!   one sequence number.
//! - [`super::lifetimes`]: no lease expires early, and every lease expires eventually.
//! - [`super::etcd`]: the same rules hold for etcd's API, and a response header has the revision of
//!   its own call.
//! - [`super::hung_disk`]: a leader whose disk hangs steps down if another node can lead.
//! - [`super::confirmed`]: a read is answered only if a majority replied in one term after the read
//!   arrived, or a read lease holds.
//! - [`super::formation`]: a cluster is formed once, and a replica belongs to one cluster.
//! - [`super::space`]: a node with a full disk accepts only deletes and renewals.
//! - [`super::tombstones`]: a healthy leader marks each range delete.
//! - [`super::rest`]: a node without work sleeps.
//! - [`super::fresh`]: the reported age of a stale read and the refusal of a token are accurate.

use super::confirmed::{Confirmed, Known};
use super::content;
use super::fresh::Fresh;
use super::history::History;
use super::hung_disk::HungDisk;
use super::marks;
use super::rest::Rest;
use super::space::Space;
use super::tombstones::Tombstones;
use crate::hooks::{Marks, Node, Setup, Step, StopKind, Verdict, broken};
use crate::shape::Begin;
use beachdb_base::batch::{BatchRef, RESERVED_KEY_PREFIX};
use beachdb_base::hash::key_hash;
use beachdb_base::lease::LeaseChange;
use beachdb_base::{LogIndex, Membership, Nanos, ReplicaId, Term};
use beachdb_node::{Action, Observed, Origin};
use beachdb_proto::Reply;
use beachdb_proto::Response;
use beachdb_proto::{Command, Operation};
use beachdb_raft::message::{Append, AppendOutcome, Body, SnapshotOutcome};
use beachdb_raft::{LogView, Message, Role};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The most messages that a node may send in one step.
const MAX_MESSAGES_PER_STEP: usize = 20_000;
/// The allowance above the limit on uncommitted bytes, because a group is admitted as a whole.
const GROUP_BYTES: usize = 1 << 20;
/// Appended entries remembered below the commit index, for log matching.
const KEPT_ENTRIES: u64 = 5_000;

/// The number of terms for which a replica's acknowledgements are remembered.
const KEPT_TERMS: usize = 64;

/// The replicas that granted each candidate its request, by term.
type Grants = BTreeMap<Term, BTreeMap<ReplicaId, BTreeSet<ReplicaId>>>;

/// What a replica has promised in its messages, across all its restarts.
#[derive(Debug, Default)]
struct Promises {
    /// The highest term in a message that may be sent only once its term is durable.
    term: Term,
    /// The candidate that it voted for in each term.
    votes: BTreeMap<Term, ReplicaId>,
    /// The newest term in which it acknowledged entries, and the highest such entry.
    acked: (Term, LogIndex),
    /// The highest index that it acknowledged in each term, even if the entry was overwritten
    /// since. A deposed leader may receive the acknowledgement late, and count it.
    acked_by_term: BTreeMap<Term, LogIndex>,
    /// The entry that must be in its log after a crash.
    entry: Option<(LogIndex, Term)>,
}

/// A node's state after its previous step, for comparison with the next one.
#[derive(Clone, Copy, Debug, Default)]
struct RaftState {
    term: Term,
    commit: LogIndex,
    membership: LogIndex,
    leads: bool,
    last: LogIndex,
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
    /// Whether a replica was a member at its first step, or before the first entry of its log.
    is_founder: BTreeMap<ReplicaId, bool>,
    promises: BTreeMap<ReplicaId, Promises>,
    last_state: Vec<RaftState>,
    /// (index, term) of every entry that was sent: its payload's hash, and the term of the entry
    /// before it.
    entries: BTreeMap<(LogIndex, Term), (u64, Term)>,
    pruned_below: LogIndex,
    reads: Confirmed,
    marks: marks::Watch,
    content: content::Sampler,
    begin: Begin,
    space: Space,
    tombstones: Tombstones,
    rest: Rest,
    hung_disk: HungDisk,
    fresh: Fresh,
    election_timeout_ns: u64,
}

impl Judge {
    /// Creates the judge for one Raft group.
    #[must_use]
    pub fn new(setup: &Setup, history: Rc<RefCell<History>>) -> Self {
        Self {
            history,
            leaders: BTreeMap::new(),
            granted: BTreeMap::new(),
            pre_granted: BTreeMap::new(),
            memberships: BTreeMap::new(),
            is_founder: BTreeMap::new(),
            promises: BTreeMap::new(),
            last_state: vec![RaftState::default(); setup.nodes],
            entries: BTreeMap::new(),
            pruned_below: LogIndex::ZERO,
            reads: Confirmed::default(),
            marks: marks::Watch::new(setup),
            content: content::Sampler::new(setup.seed),
            begin: setup.begin,
            space: Space::new(setup.nodes),
            tombstones: Tombstones::new(setup.nodes),
            rest: Rest::new(setup.nodes),
            hung_disk: HungDisk::new(setup.nodes),
            fresh: Fresh::new(setup.nodes),
            election_timeout_ns: setup.election_timeout_ns,
        }
    }

    /// Checks a message that a node sends, and records what it promises.
    fn check_message(&mut self, step: &Step<'_>, message: &Message) -> Verdict {
        if message.from != step.replica {
            return broken(
                "messages-name-their-sender",
                format!("{} sent a message with another sender: {message:?}", step.replica),
            );
        }

        self.check_vote(step, message)?;
        self.reads.message(step.at, message);

        // Sending entries or a snapshot is a claim to lead the term. Accepting them is a promise to
        // keep them.
        let promises = self.promises.entry(message.from).or_default();
        match &message.body {
            Body::Append(append) => {
                promises.term = promises.term.max(message.term);
                self.check_leader(message.term, message.from)?;
                self.check_append(message, append)
            }
            Body::AppendReply(reply) => {
                promises.term = promises.term.max(message.term);
                if let AppendOutcome::Accepted { matched } = reply.outcome {
                    self.record_ack(step, message.term, matched);
                }
                Ok(())
            }
            Body::SnapshotReply(reply) => {
                if let SnapshotOutcome::Installed { index } = reply.outcome {
                    promises.term = promises.term.max(message.term);
                    self.record_ack(step, message.term, index);
                }
                Ok(())
            }
            Body::Snapshot(_) => self.check_leader(message.term, message.from),
            _ => Ok(()),
        }
    }

    /// Records votes and pre-votes, and checks that no replica votes for two candidates in a term.
    fn check_vote(&mut self, step: &Step<'_>, message: &Message) -> Verdict {
        // Find the candidate that the message votes for. A vote request is a vote for its sender.
        let candidate = match &message.body {
            Body::Vote { transfer, .. } => {
                if !transfer {
                    self.check_campaign(step, message)?;
                }
                message.from
            }
            Body::PreVoteReply { granted: true } => {
                let granted = self.pre_granted.entry(message.term).or_default();
                granted.entry(message.to).or_default().insert(message.from);
                return Ok(());
            }
            Body::VoteReply { granted: true } => message.to,
            Body::VoteReply { granted: false } => {
                let promises = self.promises.entry(message.from).or_default();
                promises.term = promises.term.max(message.term);
                return Ok(());
            }
            _ => return Ok(()),
        };

        // The first vote in a term is binding.
        let promises = self.promises.entry(message.from).or_default();
        let before = *promises.votes.entry(message.term).or_insert(candidate);
        if before != candidate {
            let what = format!(
                "{} voted for both {before} and {candidate} in term {}",
                message.from, message.term
            );
            return broken("one-vote-per-term", what);
        }

        // Remember the vote for `check_election`.
        if message.from != candidate {
            promises.term = promises.term.max(message.term);
            let granted = self.granted.entry(message.term).or_default();
            granted.entry(candidate).or_default().insert(message.from);
        }
        Ok(())
    }

    /// Checks that a majority has granted the candidate a pre-vote.
    fn check_campaign(&self, step: &Step<'_>, message: &Message) -> Verdict {
        let voters: Vec<_> = step.node.raft().membership().voters().collect();
        let pre_votes = count_votes(&self.pre_granted, message.term, message.from, &voters);
        if pre_votes * 2 <= voters.len() {
            let what = format!(
                "{} started an election in term {} with only {pre_votes} pre-votes of the voters {voters:?}",
                message.from, message.term
            );
            return broken("campaigns-after-pre-votes", what);
        }
        Ok(())
    }

    /// Checks that no other replica has acted as the leader of `term`.
    fn check_leader(&mut self, term: Term, leader: ReplicaId) -> Verdict {
        let first = *self.leaders.entry(term).or_insert(leader);
        if first != leader {
            let what = format!("{first} and {leader} are both leader in term {term}");
            return broken("election-safety", what);
        }
        Ok(())
    }

    /// Checks log matching (§5.3). If each (index, term) always has the same payload and
    /// predecessor, then two logs that share an entry also share all earlier ones.
    fn check_append(&mut self, message: &Message, append: &Append) -> Verdict {
        let (mut index, mut before) = append.prev;
        for entry in &append.entries {
            // Indexes are consecutive, and terms neither decrease nor exceed the leader's.
            if entry.index != index.next() || entry.term < before || entry.term > message.term {
                let what = format!(
                    "{} sent entry {}, term {}, after entry {index}, term {before}, in an append of term {}",
                    message.from, entry.index, entry.term, message.term
                );
                return broken("log-matching", what);
            }

            // Compare the entry with the first copy that any node sent.
            if entry.index > self.pruned_below {
                let here = (key_hash(&entry.payload), before);
                let known = *self.entries.entry((entry.index, entry.term)).or_insert(here);
                if known != here {
                    let what = format!(
                        "entry {}, term {}: (payload, previous term) is {here:x?} from {}, but was {known:x?}",
                        entry.index, entry.term, message.from
                    );
                    return broken("log-matching", what);
                }
            }
            (index, before) = (entry.index, entry.term);
        }
        Ok(())
    }

    /// Records that the replica has acknowledged the entries up to `to` in `term`.
    fn record_ack(&mut self, step: &Step<'_>, term: Term, to: LogIndex) {
        let promises = self.promises.entry(step.replica).or_default();
        if promises.acked.0 < term {
            promises.acked = (term, to);
        }

        let highest = promises.acked_by_term.entry(term).or_default();
        *highest = (*highest).max(to);
        if promises.acked_by_term.len() > KEPT_TERMS {
            promises.acked_by_term.pop_first();
        }

        promises.acked.1 = promises.acked.1.max(to);
        self.record_promise(step, to);
    }

    /// Records that the entry at `index` must survive a crash of this replica.
    fn record_promise(&mut self, step: &Step<'_>, index: LogIndex) {
        let promises = self.promises.entry(step.replica).or_default();
        let Some(term) = step.node.log().term(index) else { return };
        if promises.entry.is_none_or(|(i, _)| i < index) {
            promises.entry = Some((index, term));
        }
    }

    /// Checks that the promised entry is still in the log, unless it was released or a newer leader
    /// has overwritten it.
    fn check_promised_entry(&mut self, step: &Step<'_>) -> Verdict {
        let replica = step.replica;
        let (raft, log) = (step.node.raft(), step.node.log());
        let (term, commit) = (raft.term(), raft.commit());
        let Some(promises) = self.promises.get_mut(&replica) else { return Ok(()) };
        let Some((index, entry_term)) = promises.entry else { return Ok(()) };
        if index < log.first_index() || log.term(index) == Some(entry_term) {
            return Ok(());
        }

        // The entry is gone. That must not happen in the term in which it was acknowledged.
        if promises.acked.0 == term && promises.acked.1 >= index {
            let what = format!(
                "{replica} acknowledged entry {index}, term {entry_term}, in term {term}, but the entry there now has term {:?}",
                log.term(index)
            );
            return broken("acknowledged-entries-stay", what);
        }

        // A newer leader has overwritten it. The replacement is not promised yet, even if it is
        // committed: a follower may learn of a commit before its own sync.
        promises.entry = None;
        promises.acked.1 = promises.acked.1.min(commit);
        Ok(())
    }

    /// Checks the membership in force, and any change that this step made to it.
    fn check_membership(&mut self, step: &Step<'_>, before: RaftState) -> Verdict {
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
        let is_listed = raft.membership().replica(step.replica).is_some();
        *self.is_founder.entry(step.replica).or_insert(is_listed) |=
            is_listed && index < log.first_index();
        if index == before.membership {
            return Ok(());
        }

        // All nodes must derive the same membership from the same entry.
        if let Some(term) = log.term(index)
            && index >= log.first_index()
        {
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

        // The last rule applies only to a leader that began the change itself.
        let still_leads = raft.role() == Role::Leader && before.leads && before.term == raft.term();
        if !still_leads || index < before.membership {
            return Ok(());
        }

        // The previous change and an entry of this term must have been committed before this step.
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

    /// Compares the node's state with that after its previous step, and checks each change.
    fn check_state(&mut self, step: &Step<'_>) -> Verdict {
        let raft = step.node.raft();
        let (term, commit) = (raft.term(), raft.commit());
        let leads = raft.role() == Role::Leader;
        let before = self.last_state[step.slot];
        let membership = raft.membership_index();
        self.last_state[step.slot] =
            RaftState { term, commit, membership, leads, last: step.node.log().last().0 };

        self.check_promised_entry(step)?;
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

    /// Checks that a majority voted for the new leader, and that it has the committed entries.
    fn check_election(&mut self, step: &Step<'_>) -> Verdict {
        let node = step.node;
        let (term, me) = (node.raft().term(), step.replica);

        // Count only the votes that were actually sent.
        let voters: Vec<_> = node.raft().membership().voters().collect();
        let votes = count_votes(&self.granted, term, me, &voters);
        if votes * 2 <= voters.len() {
            let what = format!(
                "{me} is leader in term {term} with only {votes} votes of the voters {voters:?}"
            );
            return broken("elected-by-a-majority", what);
        }

        // The leader must have the newest entry that was committed in an older term. By log
        // matching, it then has all earlier ones too.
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

        // Forget old elections, to bound the memory of a long run.
        let old = Term(term.0.saturating_sub(50));
        self.granted = self.granted.split_off(&old);
        self.pre_granted = self.pre_granted.split_off(&old);
        Ok(())
    }

    /// Checks the entries that the node committed in this step.
    fn check_commit(&mut self, step: &Step<'_>, before: RaftState) -> Verdict {
        let (raft, log) = (step.node.raft(), step.node.log());
        let (term, commit) = (raft.term(), raft.commit());
        debug_assert!(commit > before.commit, "the commit index has advanced");
        if raft.role() == Role::Leader && before.leads && before.term == term {
            self.check_leaders_commit(step, commit)?;
        }

        // Pass each entry to the model, which compares it with what other nodes committed there.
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

        // Forget entries far below the commit index, to bound the memory of a long run.
        let keep = LogIndex(history.model.committed().0.saturating_sub(KEPT_ENTRIES));
        if keep.0 > self.pruned_below.0 + KEPT_ENTRIES {
            self.pruned_below = keep;
            self.entries = self.entries.split_off(&(keep.next(), Term::ZERO));
        }
        Ok(())
    }

    /// Checks that a leader commits only an entry of its own term that a majority has synced.
    fn check_leaders_commit(&mut self, step: &Step<'_>, commit: LogIndex) -> Verdict {
        let node = step.node;
        let term = node.raft().term();
        debug_assert_eq!(node.raft().role(), Role::Leader);

        // An entry of an older term can be overwritten even if a majority has it (§5.4.2).
        let entry_term = node.log().term(commit);
        if entry_term != Some(term) {
            let what = format!(
                "replica {} leads in term {term}, and committed up to entry {commit}, which is not from that term",
                step.replica
            );
            return broken("commits-its-own-term", what);
        }

        // Count the other voters that acknowledged the entry in this term.
        let voters: Vec<_> = node.raft().membership().voters().collect();
        let mut others = 0;
        for voter in &voters {
            if *voter != step.replica
                && let Some(promises) = self.promises.get(voter)
                && let Some(acked) = promises.acked_by_term.get(&term)
                && *acked >= commit
            {
                others += 1;
            }
        }
        if others * 2 > voters.len() {
            return Ok(());
        }

        // If the majority needs the leader's own copy, that copy must survive a crash too.
        let durable = node.raft().status().durable;
        let own_copy = usize::from(voters.contains(&step.replica));
        if (others + own_copy) * 2 > voters.len() && durable >= commit {
            self.record_promise(step, commit);
            return Ok(());
        }

        let acks: Vec<_> =
            voters.iter().map(|v| (v, self.promises.get(v).map(|p| p.acked))).collect();
        let what = format!(
            "{} committed entry {commit}, term {term}, without a majority; its own log is durable up to {durable}; the others acknowledged {acks:?}",
            step.replica
        );
        broken("commit-needs-a-majority", what)
    }

    /// Checks an applied entry, an installed snapshot, or a release of old log entries.
    fn check_observed(&mut self, step: &Step<'_>, observed: &Observed) -> Verdict {
        match observed {
            Observed::Applied { index, term, payload, outcome } => {
                let mut history = self.history.borrow_mut();
                let raft = step.node.raft();
                if *index > raft.commit() {
                    let what = format!("{} applied uncommitted entry {index}", step.replica);
                    return broken("applied-is-committed", what);
                }

                if !self.has_data() {
                    return Ok(());
                }

                let entry = (*index, *term);
                let id =
                    history.model.apply(step.replica, raft.term(), entry, payload, *outcome)?;
                if let Some(id) = id.filter(|_| self.begin.has_one_history()) {
                    let change = BatchRef::of_valid(payload).lease();
                    if matches!(change, Some(LeaseChange::Revoke { user: None, .. }))
                        && history.model.changes.had_full_node()
                    {
                        history.may_be_expiry(id);
                    }
                    history.applied(id);
                }

                let ends = self.last_state.iter().map(|state| state.last);
                let last_proposed = ends.fold(step.node.log().last().0, Ord::max);
                history.leases_applied(entry, last_proposed, step.at, step.fastest)
            }
            Observed::Installed { index, term } => {
                let history = self.history.borrow();
                match history.model.term_at(*index) {
                    Some((expected, _)) if expected == *term => {
                        self.check_installed_membership(step, *index)
                    }
                    // A new region begins with a snapshot of its parent.
                    None if !self.has_data() => Ok(()),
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
        // Find the last committed membership change that the snapshot covers.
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

    /// Checks the limits on messages and uncommitted bytes, the membership's entry, and the reads
    /// of a lone voter.
    fn check_bounds(step: &Step<'_>) -> Verdict {
        let messages = step.effects.iter().filter(|e| matches!(e, Action::Send(_))).count();
        if messages > MAX_MESSAGES_PER_STEP {
            return broken(
                "bounded",
                format!("{} sent {messages} messages in one step", step.replica),
            );
        }

        let node = step.node;
        check_membership_entry(node)?;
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

    /// Checks that a restarted node still has the term, the vote, and the entry that it promised.
    fn check_promises(&self, node: &Node) -> Verdict {
        let replica = node.replica();
        let Some(promises) = self.promises.get(&replica) else { return Ok(()) };

        let hard_state = node.log().hard_state();
        if hard_state.term < promises.term {
            let what = format!(
                "{} sent messages in term {}, but restarted in term {}",
                replica, promises.term, hard_state.term
            );
            return broken("term-durable-before-said", what);
        }

        // Its vote for itself counts for nothing before it is durable, so only votes for others are
        // promises.
        let vote = promises.votes.get(&hard_state.term).filter(|v| **v != replica);
        if vote.is_some_and(|v| hard_state.vote != Some(*v)) {
            let what = format!(
                "{} voted for {vote:?} in term {}, but restarted with the vote {:?}",
                replica, hard_state.term, hard_state.vote
            );
            return broken("vote-durable-before-said", what);
        }

        // The promised entry must be in the log, unless it was released.
        let Some((index, term)) = promises.entry else { return Ok(()) };
        let log = node.log();
        if index >= log.first_index() && log.term(index) != Some(term) {
            let what = format!(
                "{} acknowledged entry {index}, term {term}, but the entry has term {:?} after a restart, and the log ends at {:?}",
                replica,
                log.term(index),
                log.last()
            );
            return broken("entries-durable-before-acknowledged", what);
        }
        Ok(())
    }

    /// Checks that a stale read of the state after `applied` comes from a member of that time. An
    /// earlier state may lack the users and rights that were in force when the node was added.
    fn check_was_added(&self, step: &Step<'_>, applied: LogIndex) -> Verdict {
        let model = &self.history.borrow().model;
        let mut committed = self
            .memberships
            .iter()
            .filter(|((at, term), _)| model.term_at(*at).is_some_and(|known| known.0 == *term))
            .map(|((at, _), members)| (*at, members.replica(step.replica).is_some()));
        // The founders of a region are not in its log, so its first entry may already remove one.
        let may_be_founder = self.is_founder.get(&step.replica) == Some(&true)
            || committed.next().is_none_or(|(at, is_listed)| is_listed || at.0 > applied.0.max(1));
        match committed.find(|(_, is_listed)| *is_listed) {
            Some((added, _)) if !may_be_founder && applied < added => {
                let what = format!(
                    "{} serves stale reads after entry {applied}, but only entry {added} adds it",
                    step.replica
                );
                broken("new-members-wait-for-their-entry", what)
            }
            _ => Ok(()),
        }
    }

    /// Checks one action of a step: a message to a peer, an observed event, or a reply to a client.
    fn check_effect(&mut self, step: &Step<'_>, effect: &Action) -> Verdict {
        match effect {
            Action::Send(message) => self.check_message(step, message),
            Action::Observed(observed) => self.check_observed(step, observed),
            Action::Reply {
                origin,
                reply:
                    Reply::Done(
                        Response::Value { .. }
                        | Response::NotFound { .. }
                        | Response::Values(_)
                        | Response::Scan(_),
                    ),
                ..
            } => {
                let known = Known::of(&self.memberships, &self.history.borrow().model);
                self.reads.check(step, *origin, &self.leaders, known)
            }
            Action::Reply { reply: Reply::Done(Response::Stale { staleness, .. }), .. } => {
                self.check_was_added(step, staleness.applied_index)
            }
            Action::Reply { reply: Reply::Done(Response::Written { index, .. }), .. } => {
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

// The events of a run.
impl Judge {
    /// A node has opened its directory, and has not taken a step yet.
    pub fn node_started(&mut self, now: Nanos, slot: usize, node: &Node) -> Verdict {
        let replica = node.replica();
        self.marks.started(now, slot, node);
        self.last_state[slot] = RaftState {
            term: node.raft().term(),
            commit: node.raft().commit(),
            membership: node.raft().membership_index(),
            leads: false,
            last: node.log().last().0,
        };

        // The node must have recovered all that it promised, and its data must match the model.
        self.check_promises(node)?;
        if !self.has_data() {
            return Ok(());
        }
        let (applied, seq) = (node.applied(), node.last_seq());
        let newest = self.history.borrow().model.applied();
        if applied > newest {
            // Its tables have only entries that it applied itself, or that the sender of a snapshot
            // had applied.
            let what = format!(
                "{} restarted with entry {applied} applied, but no node had applied more than entry {newest}",
                replica
            );
            return broken("applied-is-committed", what);
        }
        self.history.borrow_mut().model.stands_at(replica, applied, seq)?;
        self.content.compare(&self.history.borrow().model, node)
    }

    /// A node has ended.
    pub fn node_stopped(&mut self, slot: usize, why: StopKind) {
        self.marks.stopped(slot, why);
        self.hung_disk.stopped(slot);
        self.last_state[slot] = RaftState::default();
    }

    /// A replica gets an old image of its disk. A leader may still count its acknowledgements.
    pub fn forget_promises(&mut self, replica: ReplicaId) {
        let Promises { acked_by_term, .. } = self.promises.remove(&replica).unwrap_or_default();
        self.promises.insert(replica, Promises { acked_by_term, ..Promises::default() });
    }

    /// A node with a diverged log has taken a step. No rule holds for it, but the others may count
    /// its votes and acknowledgements.
    pub fn overhear(&mut self, step: &Step<'_>) {
        for effect in step.effects {
            if let Action::Send(message) = effect
                && !matches!(message.body, Body::Append(_) | Body::Snapshot(_))
            {
                self.forget_promises(step.replica);
                self.check_message(step, message).ok();
            }
        }
    }

    /// A loop passes a command to its node. `from` begins with the loop's `LoopId::life`.
    pub fn received(&mut self, now: Nanos, from: (u64, Origin), command: &Command<'_>) {
        let history = &mut *self.history.borrow_mut();
        match &command.operation {
            // Such a key names a part of a backup, which the node makes from its own data.
            Operation::Get { key, .. } if key.starts_with(RESERVED_KEY_PREFIX) => {}
            Operation::Get { .. } | Operation::MultiGet(_) | Operation::Scan(_) => {
                self.reads.begin(now, from, Known::of(&self.memberships, &history.model));
            }
            Operation::Txn(command) => super::etcd::count_attempt(&command.txn, history),
            _ => {}
        }
    }

    /// A node has taken a step. Its messages and replies have not left yet.
    pub fn after_step(&mut self, step: &Step<'_>) -> Verdict {
        self.history.borrow_mut().verdict()?;

        // Check the actions first, because the state checks use the promises recorded here.
        for effect in step.effects {
            self.check_effect(step, effect)?;
        }
        self.check_state(step)?;
        Self::check_bounds(step)?;

        // Run the checks of the other modules.
        self.marks.after_step(step);
        self.space.after_step(step, &mut self.marks)?;
        self.tombstones.after_step(step, &self.history.borrow().model)?;
        self.rest.after_step(step)?;
        let node = step.node;
        self.hung_disk.after_step(step)?;
        if node.is_read_only() {
            self.history.borrow_mut().model.changes.node_is_full(node.last_seq());
        }
        self.fresh.after_step(step, &self.history.borrow().model, &mut self.marks)?;

        // If the state machine advanced, it must match the model and stay within the durable log.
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

            // A replay is short, so few stale reads arrive during it.
            if !node.lacks_replay() && !node.is_ready() {
                drop(history);
                self.check_was_added(step, node.applied())?;
                history = self.history.borrow_mut();
            }

            // Comparing all data is slow, so do it only after a snapshot and at sampled steps.
            let installed = |e: &Action| matches!(e, Action::Observed(Observed::Installed { .. }));
            if step.effects.iter().any(installed) || self.content.is_due() {
                self.content.compare(&history.model, node)?;
            }
        }
        Ok(())
    }

    /// This node has opened a restored checkpoint.
    pub fn restored(&mut self, node: &Node) -> Verdict {
        content::Sampler::readable(node)?;
        self.content.compare(&self.history.borrow().model, node)
    }

    /// Whether all leases have ended. The clients have stopped, and all nodes have been healthy
    /// since `calm_since`.
    pub fn leases_have_ended(&self, now: Nanos, calm_since: Nanos) -> Verdict<bool> {
        self.history.borrow().lifetimes.have_ended(now, calm_since, self.election_timeout_ns)
    }

    /// The faults and the clients have stopped, and these nodes have converged.
    pub fn finish<'a>(&mut self, mut nodes: impl Iterator<Item = &'a Node>) -> Verdict {
        let mut history = self.history.borrow_mut();
        history.verdict()?;
        nodes.try_for_each(|node| self.content.compare(&history.model, node))?;
        history.check_registers()
    }

    /// Adds how often each rare event has happened.
    pub fn marks(&self, marks: &mut Marks) {
        self.marks.report(marks);
        marks.merge(&self.history.borrow().marks);
    }

    /// Whether the model has the keys. In `Regions` and `Recovers` runs, it has only the log.
    const fn has_data(&self) -> bool {
        !matches!(self.begin, Begin::Regions | Begin::Recovers)
    }
}

/// How many of `voters` support `candidate` in `term`. A candidate supports itself.
fn count_votes(grants: &Grants, term: Term, candidate: ReplicaId, voters: &[ReplicaId]) -> usize {
    let granted = grants.get(&term).and_then(|grants| grants.get(&candidate));
    voters.iter().filter(|v| **v == candidate || granted.is_some_and(|g| g.contains(v))).count()
}

/// Checks that a follower commits only entries that the leader has committed and this append has
/// verified (Figure 2, AppendEntries, receiver rule 5). The rule holds even if the follower's later
/// entries happen to equal the leader's.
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
fn check_membership_entry(node: &Node) -> Verdict {
    let index = node.raft().membership_index();
    if index <= node.raft().commit() {
        return Ok(());
    }

    // An entry from before a restart is not in memory, so only its index can be checked.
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
