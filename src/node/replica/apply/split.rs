//! [`Splitting`]: how a replica applies a split, the entry i.
//!
//! ```text
//!  apply stops before i
//!    ─▶ flush: the sstables have the state at i−1
//!    ─▶ job: create the child's directory
//!    ─▶ Action::StartRegion
//!    ─▶ apply continues: entry i stores the new range, and deletes the child's keys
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

use crate::replica::Phase;
use crate::replica::core::Core;
use crate::replica::disk::moved_keys::MovedKeys;
use crate::replica::disk::region_dirs::{self, HomeError, NewChild};
use crate::replica::jobs::{self, ApplyDone};
use crate::replica::step::Step;
use crate::{Action, FatalError, Identity};
use beachdb_base::limits::RECOVERED_TERM_STEP;
use beachdb_base::region::{KeysChange, Split};
use beachdb_base::txn::Change;
use beachdb_base::{LogIndex, Nanos, Term};
use beachdb_env::Lane;
use beachdb_raft::LogView;

/// For this many election timeouts, the child's first leader campaigns once per heartbeat. The
/// other replicas start a moment later.
const EAGER_TIMEOUTS: u64 = 2;

/// The split that this replica applies or checks.
#[derive(Debug, Default)]
pub(crate) struct Splitting {
    waiting: Option<Waiting>,
    /// The split at this entry has its child.
    created: LogIndex,

    first_campaign: Option<FirstCampaign>,
    /// While a leader checks a split: its key, and the last key from there on that a transaction
    /// has written since.
    watched: Option<(Vec<u8>, Option<Vec<u8>>)>,
}

#[derive(Debug)]
struct Waiting {
    at: (LogIndex, Term),
    split: Box<Split>,
    began: Nanos,
    /// Whether the job of this attempt was submitted.
    is_submitted: bool,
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

    /// When the first leader of a new child campaigns next.
    pub fn next_campaign(&self) -> Option<Nanos> {
        self.first_campaign.map(|campaign| campaign.next)
    }

    /// A split needs the state before its entry, which a snapshot would replace.
    pub fn refuses_snapshots(&self) -> bool {
        self.is_waiting() && !beachdb_base::planted!(SnapshotDuringSplit)
    }

    /// From now on, notes the writes of transactions to the keys from `key` on. `None` ends this.
    pub fn watch(&mut self, key: Option<Vec<u8>>) {
        self.watched = key.map(|key| (key, None));
    }

    /// The last watched key that a transaction has written.
    pub fn last_written(&self) -> Option<&[u8]> {
        self.watched.as_ref()?.1.as_deref()
    }

    /// A transaction has made these changes.
    pub fn txn_applied(&mut self, changes: &[(Vec<u8>, Change)]) {
        if let Some((from, written)) = &mut self.watched {
            let last = changes.iter().map(|(key, _)| key).filter(|key| *key >= from).max();
            *written = written.take().max(last.cloned());
        }
    }

    /// Prepares for a KEYS entry that is applied next. Returns whether apply must wait.
    pub fn waits_for_child(
        &mut self,
        core: &mut Core,
        now: Nanos,
        at: (LogIndex, Term),
        change: KeysChange,
    ) -> bool {
        match change {
            KeysChange::Begin(birth) if birth.first_leader == core.id().node => {
                let until = now.plus(EAGER_TIMEOUTS * core.config.raft.election_timeout_ns);
                self.first_campaign = Some(FirstCampaign { term: at.1, next: now, until });
            }
            // After a failure, the entry is tried again with the same child.
            KeysChange::Split(split)
                if self.is_waiting()
                    || self.created != at.0 && self.creates(core, &split, at.1) =>
            {
                if self.waiting.is_none() {
                    log::info!("split: begins region={} entry={}", split.birth.child.id, at.0);
                }
                let began = self.waiting.as_ref().map_or(now, |waiting| waiting.began);
                self.waiting = Some(Waiting { at, split, began, is_submitted: false });
                if self.is_waiting() {
                    self.create_child(core, now);
                }
            }
            _ => {}
        }
        self.is_waiting()
    }

    /// Takes the result of the job. Returns why apply is stuck, if the job has failed.
    pub fn child_created(
        &mut self,
        step: &mut Step<'_>,
        created: Result<(), HomeError>,
    ) -> Result<Option<String>, FatalError> {
        let waiting = self.waiting.as_ref().expect("a split waits for its job");
        let region = waiting.split.birth.child.id;
        let index = waiting.at.0;
        match created {
            Ok(()) => {
                let ms = step.now.since(waiting.began) / 1_000_000;
                log::info!("split: done region={region} entry={index} ms={ms}");
                self.created = index;
                self.waiting = None;
                if !beachdb_base::planted!(ChildStartLost) {
                    step.out.push(Action::StartRegion(region));
                }
                Ok(None)
            }
            Err(error) if error.is_fatal() => Err(FatalError::new("a split", error)),
            Err(error) => {
                let reason = format!(
                    "this node has stopped applying log entries, because it cannot create region \
                     {region} ({error}). The split is committed and cannot be skipped. The node \
                     continues as soon as the cause is gone"
                );
                log::error!("split: failed retry_ms=1000 reason={reason:?}");
                Ok(Some(reason))
            }
        }
    }

    fn creates(&self, core: &Core, split: &Split, term: Term) -> bool {
        // `beachd recover` changes the incarnation. Its only member must create the child, or no
        // copy of the child's keys remains.
        let is_recovered = is_recovered_since(core, term)
            && core.raft.membership().members().map(|member| member.replica).eq([core.id()]);
        let listed = split.members.member(core.id().node).filter(|member| {
            member.replica == core.id()
                || is_recovered
                || beachdb_base::planted!(UnlistedReplicaSplits)
        });
        listed.is_some() && core.replicated.regions().check_split(&split.birth).is_ok()
    }

    /// Starts the flush of a split that waits, or its job after the flush.
    pub fn create_child(&mut self, core: &mut Core, now: Nanos) {
        let Some(waiting) = self.waiting.as_mut().filter(|waiting| !waiting.is_submitted) else {
            return;
        };
        if core.machine.flushed_applied().0 < core.machine.applied().0 {
            core.machine.freeze();
            return core.machine.maintain(now, false);
        }
        let Waiting { at, ref split, .. } = *waiting;
        let node = core.identity.node_id;
        waiting.is_submitted = true;
        let tables = core.machine.pin_tables();
        let listed = split.members.member(node).expect("only a listed member creates the child");
        let first_name = split.birth.parent.id.first_name(&core.identity.cluster_id);
        let baseline = core.machine.flushed_applied();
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
            members: core.replicated.members_at(baseline.0).cloned().unwrap_or_default(),
            tables,
            segment_bytes: core.config.segment_bytes,
        };
        let env = core.env.clone();
        let root = core.config.root().to_path_buf();
        let recovered_dir = is_recovered_since(core, at.1).then(|| core.config.dir.clone());
        let create = move || {
            if let Some(dir) = recovered_dir {
                MovedKeys::hand_over(&*env.disk, &dir, &root, child.split.birth.child.id)?;
            }
            region_dirs::create_child(&env, &root, &child)
        };
        jobs::spawn(&core.env, Lane::Flush, ApplyDone::Child, create);
    }

    /// Lets the first leader of a new child campaign early. Called before Raft's tick.
    pub fn hasten_first_election(&mut self, core: &mut Core, now: Nanos) {
        let Some(campaign) = self.first_campaign.take() else { return };
        if core.raft.term() != campaign.term
            || campaign.until <= now
            || core.phase != Phase::Running
        {
            return;
        }
        let mut next = campaign.next;
        if next <= now {
            core.raft.hasten_election();
            next = now.plus(core.config.raft.heartbeat_ns);
        }
        self.first_campaign = Some(FirstCampaign { next, ..campaign });
    }
}

/// Whether `beachd recover` has continued the log after an entry of this term.
fn is_recovered_since(core: &Core, term: Term) -> bool {
    core.log.last().1.0 >= term.0 + RECOVERED_TERM_STEP
}
