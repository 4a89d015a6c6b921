//! [`Splitting`]: how a replica applies a split, the entry i.
//!
//! ```text
//!  apply stops before i ─▶ flush: the tables are the state at i−1 ─▶ job: create the child's directory ─▶ Action::StartRegion
//!                                                                                                          │
//!                          apply continues: entry i stores the new range, and deletes the child's keys ◀───┘
//! ```
//!
//! Invariants:
//! - Entry i is applied only after the child's directory is durable. After a crash the replay stops
//!   at i again, and repeats what is missing.
//! - Only a replica that entry i lists, by node and incarnation, creates a child. A replica that
//!   joined later just applies the entry.
//! - No snapshot is accepted in the meantime, because it would replace the state at i−1.
//!
//! A failed job is repeated every second, and apply waits until it succeeds. The node reports that
//! it is not ready.

use crate::replica::disk::region_dirs::{self, HomeError, NewChild};
use crate::replica::jobs::JobOwner;
use crate::replica::state_machine::StateMachine;
use crate::replica::{Phase, Replica};
use crate::{Action, FatalError, Identity};
use beachdb_base::limits::RECOVERED_TERM_STEP;
use beachdb_base::region::{KeysChange, Split};
use beachdb_base::txn::Change;
use beachdb_base::{LogIndex, Nanos, Term};
use beachdb_env::{Completion, Lane};
use beachdb_raft::LogStore;

const RETRY_NS: u64 = 1_000_000_000;
/// For this many election timeouts, the child's first leader campaigns once per heartbeat. The
/// other replicas start a moment later.
const EAGER_TIMEOUTS: u64 = 2;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Splitting {
    waiting: Option<Waiting>,
    /// The split at this entry has its child.
    created: LogIndex,
    /// Why the last job failed.
    fault: Option<String>,
    first_campaign: Option<FirstCampaign>,
    /// While a leader checks a split: its key, and the last key from there on that a transaction
    /// has written since.
    pub watched: Option<(Vec<u8>, Option<Vec<u8>>)>,
}

#[derive(Debug)]
struct Waiting {
    at: (LogIndex, Term),
    split: Box<Split>,
    began: Nanos,
    /// When the job may be submitted; `None` while it runs.
    submit_at: Option<Nanos>,
}

#[derive(Clone, Copy, Debug)]
struct FirstCampaign {
    term: Term,
    next: Nanos,
    until: Nanos,
}

impl Splitting {
    /// Whether apply waits for a child.
    pub fn is_waiting(&self) -> bool {
        self.waiting.is_some() && !beachdb_base::planted!(ChildFromLaterState)
    }

    /// Why apply has stopped, for people.
    pub fn stuck(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    /// When a tick is wanted.
    pub fn next_wakeup(&self) -> Option<Nanos> {
        let retry = self.waiting.as_ref().filter(|_| self.fault.is_some());
        let campaign = self.first_campaign.map(|campaign| campaign.next);
        [retry.and_then(|waiting| waiting.submit_at), campaign].into_iter().flatten().min()
    }

    /// A transaction has made these changes.
    pub fn txn_applied(&mut self, changes: &[(Vec<u8>, Change)]) {
        if let Some((from, written)) = &mut self.watched {
            let last = changes.iter().map(|(key, _)| key).filter(|key| *key >= from).max();
            *written = written.take().max(last.cloned());
        }
    }
}

impl<L: LogStore, S: StateMachine> Replica<L, S> {
    /// Prepares for a KEYS entry that is applied next. Returns whether apply must wait.
    pub(crate) fn waits_for_child(
        &mut self,
        now: Nanos,
        at: (LogIndex, Term),
        change: KeysChange,
    ) -> bool {
        match change {
            KeysChange::Begin(birth) if birth.first_leader == self.id().node => {
                let until = now.plus(EAGER_TIMEOUTS * self.config.raft.election_timeout_ns);
                self.split.first_campaign = Some(FirstCampaign { term: at.1, next: now, until });
            }
            KeysChange::Split(split)
                if self.split.created != at.0 && self.creates(&split, at.1) =>
            {
                log::info!("split: begins region={} entry={}", split.birth.child.id, at.0);
                self.split.waiting = Some(Waiting { at, split, began: now, submit_at: Some(now) });
                if self.split.is_waiting() {
                    self.tend_split(now);
                }
            }
            _ => {}
        }
        self.split.is_waiting()
    }

    fn creates(&self, split: &Split, term: Term) -> bool {
        // `beachd recover` changes the incarnation. Its only member must create the child, or no
        // copy of the child's keys remains.
        let is_recovered = self.log.last().1.0 >= term.0 + RECOVERED_TERM_STEP
            && self.raft.membership().members().map(|member| member.replica).eq([self.id()]);
        let listed = split.members.member(self.id().node).filter(|member| {
            member.replica == self.id()
                || is_recovered
                || beachdb_base::planted!(UnlistedReplicaSplits)
        });
        listed.is_some() && self.replicated.regions().check_split(&split.birth).is_ok()
    }

    /// Starts the flush of a split that waits, or its job after the flush.
    pub(crate) fn tend_split(&mut self, now: Nanos) {
        let Some(waiting) = &mut self.split.waiting else { return };
        if waiting.submit_at.is_none_or(|at| now < at) {
            return;
        }
        if self.machine.durable_applied().0 < self.machine.applied().0 {
            self.machine.freeze();
            return self.machine.maintain(now, false);
        }
        let (Waiting { at, split, .. }, node) = (&*waiting, self.identity.node_id);
        let Some((tables, listed)) = self.machine.pin_tables().zip(split.members.member(node))
        else {
            // A machine without files has nothing to give to a child.
            (self.split.created, self.split.waiting) = (at.0, None);
            return;
        };
        let first_name = split.birth.parent.id.first_name(&self.identity.cluster_id);
        let baseline = self.machine.durable_applied();
        let child = NewChild {
            identity: Identity {
                cluster_id: split.birth.child.id.name(first_name),
                node_id: node,
                incarnation: split.child_replica(listed.replica).incarnation,
                joining: false,
            },
            split: Split::clone(split),
            term: at.1,
            baseline,
            members: self.replicated.members_at(baseline.0).cloned().unwrap_or_default(),
            tables,
            segment_bytes: self.config.segment_bytes,
        };
        let (env, root) = (self.env.clone(), self.config.root().to_path_buf());
        let job = Box::new(move || Box::new(region_dirs::create_child(&env, &root, &child)) as _);
        self.jobs.submit(JobOwner::Split, Lane::Flush, job);
        waiting.submit_at = None;
    }

    /// Takes the completion of the job.
    pub(crate) fn child_created(
        &mut self,
        now: Nanos,
        done: Completion,
        out: &mut Vec<Action>,
    ) -> Result<(), FatalError> {
        let created = done.output.downcast::<Result<(), HomeError>>().expect("a split's output");
        let waiting = self.split.waiting.as_mut().expect("a split waits for its job");
        let (region, index) = (waiting.split.birth.child.id, waiting.at.0);
        match *created {
            Ok(()) => {
                let ms = now.since(waiting.began) / 1_000_000;
                log::info!("split: done region={region} entry={index} ms={ms}");
                (self.split.created, self.split.waiting, self.split.fault) = (index, None, None);
                if !beachdb_base::planted!(ChildStartLost) {
                    out.push(Action::StartRegion(region));
                }
            }
            Err(error) if error.is_fatal() => return Err(FatalError::new("a split", error)),
            Err(error) => {
                waiting.submit_at = Some(now.plus(RETRY_NS));
                let reason = format!(
                    "this node has stopped applying log entries, because it cannot create region {region} ({error}). The split is \
                     committed and cannot be skipped. The node continues as soon as the cause is gone"
                );
                log::error!("split: failed retry_ms=1000 reason={reason:?}");
                self.split.fault = Some(reason);
            }
        }
        Ok(())
    }

    /// Lets the first leader of a new child campaign early. Called before Raft's tick.
    pub(crate) fn hasten_first_election(&mut self, now: Nanos) {
        let Some(campaign) = self.split.first_campaign.take() else { return };
        if self.raft.term() != campaign.term
            || campaign.until <= now
            || self.phase != Phase::Running
        {
            return;
        }
        let mut next = campaign.next;
        if next <= now {
            self.raft.hasten_election();
            next = now.plus(self.config.raft.heartbeat_ns);
        }
        self.split.first_campaign = Some(FirstCampaign { next, ..campaign });
    }
}
