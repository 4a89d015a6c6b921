//! [`RaftIo`]: carries out Raft's writes to the log and its messages, and records its role.

use crate::replica::core::Core;
use crate::replica::step::{RoleChange, Step};
use beachdb_base::limits::SLOW_SYNC_NS;
use beachdb_base::recorder::{Peak, TraceEvent};
use beachdb_base::trace::{Stage, StageStats};
use beachdb_base::{LogIndex, Nanos, ReplicaId, Term};
use beachdb_raft::message::Body;
use beachdb_raft::{DurableGroup, Entry, IoId, LogView, Message, Role};
use fetch::Durable;
use outbox::Outbox;
use quorum_path::QuorumPath;

pub mod fetch;
pub mod outbox;
pub mod peers;
pub mod quorum_path;

/// The state between Raft, the log, and the network.
#[derive(Default)]
pub(crate) struct RaftIo {
    pub outbox: Outbox,
    pub durable: Durable,
    pub quorum_path: QuorumPath,
    /// Limits how many slow syncs are traced.
    slow_syncs: Peak,
    /// The leader and its term after the last change of the role.
    leader: Option<(ReplicaId, Term)>,
    /// When this node last became the leader.
    leads_since: Nanos,
}

impl RaftIo {
    /// For a log that ends at `last`, and is durable.
    pub fn new(last: LogIndex) -> Self {
        Self { durable: Durable::new(last), ..Self::default() }
    }

    /// Sends a message of Raft, but not before `after` is durable.
    pub fn send(
        &mut self,
        core: &Core,
        step: &mut Step<'_>,
        message: Message,
        after: Option<IoId>,
    ) {
        // A pre-vote carries a term that this node does not have yet.
        let made_in = match message.body {
            Body::PreVote { .. } | Body::PreVoteReply { .. } => core.raft.term(),
            _ => message.term,
        };
        self.outbox.send(message, after, made_in, step.out);
    }

    /// Sends a message that promises nothing about the log.
    pub fn send_now(&mut self, message: Message, out: &mut Vec<crate::Action>) {
        let term = message.term;
        self.outbox.send(message, None, term, out);
    }

    /// A log group is durable. Releases the messages that waited for it. The caller then steps
    /// Raft.
    pub fn group_durable(
        &mut self,
        core: &mut Core,
        step: &mut Step<'_>,
        group: &DurableGroup,
        stages: &mut StageStats,
    ) {
        let DurableGroup { records, bytes, submitted_at, started_at, finished_at, .. } = *group;
        let sync_ns = finished_at.since(started_at);
        stages.span(Stage::Append, submitted_at, started_at);
        stages.record(Stage::Sync, sync_ns);
        stages.span(Stage::Commit, finished_at, step.now);
        core.tally.synced(step.now, sync_ns, bytes);
        let ns = finished_at.since(submitted_at);
        if ns >= SLOW_SYNC_NS && self.slow_syncs.stands_out(step.now, ns) {
            core.trace.record(step.now, TraceEvent::LogSync { records, bytes, ns });
        }
        self.quorum_path.synced(started_at, finished_at);
        if let Some(io) = group.through {
            self.durable.persisted(io);
            self.outbox.persisted(io, core.raft.term(), step.out);
        }
    }

    /// Records a change of the role, the term, or the leader.
    pub fn role_changed(
        &mut self,
        core: &mut Core,
        now: Nanos,
        (role, term, leader): (Role, Term, Option<ReplicaId>),
    ) -> RoleChange {
        let led = self.leader.filter(|(leader, _)| *leader == core.id());
        let deposed = led.map(|(_, term)| (term, unapplied_entries(core)));
        let known = leader.map(|leader| (leader, term));
        if std::mem::replace(&mut self.leader, known) != known {
            let leader = leader.map_or_else(|| "none".to_owned(), |leader| leader.node.to_string());
            let node = core.identity.node_id;
            log::info!("leadership: leader={leader} term={term} node={node} role={}", role.name());
        }
        let leader = leader.map_or(0, |leader| leader.node.0);
        core.trace.record(now, TraceEvent::RoleChange { term: term.0, role: role.name(), leader });
        core.tally.counts.elections += u64::from(role == Role::Candidate);
        let leads = role == Role::Leader;
        if leads {
            self.leads_since = now;
        } else {
            self.quorum_path.clear();
        }
        RoleChange { leads, deposed }
    }

    pub const fn leads_since(&self) -> Nanos {
        self.leads_since
    }
}

/// The entries after the last applied one, as far as they are in memory.
pub(super) fn unapplied_entries(core: &Core) -> Vec<Entry> {
    let mut next = core.machine.applied().0.next();
    let last = core.log.last().0;
    let mut entries = Vec::new();
    while next <= last
        && let Some(more) = core.log.entries(next, last, usize::MAX)
    {
        next = LogIndex(next.0 + more.len() as u64);
        entries.extend(more);
    }
    entries
}
