//! Chooses the revision at which a restored or recovered cluster continues.
//!
//! The first entry of the new cluster has a [`NewHistory`], which follows the time of day unless
//! the operator has chosen a fixed jump. The directory may wait for days, while another restore
//! serves. So the first start [renews](open_log) the choice.

use crate::identity::LOG_DIR;
use crate::replica::disk::region_dirs::append_entries;
use crate::{NodeConfig, Replicated, RestoreOptions};
use beachdb_base::access::AccessEntry;
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::limits::{MAX_SESSIONS, MAX_STORED_INDEX, RECOVERED_TERM_STEP};
use beachdb_base::new_history::NewHistory;
use beachdb_base::{ClusterUid, LogIndex, ReplicaId, SequenceNumber, Term};
use beachdb_engine::checkpoint::ENGINE_DIR;
use beachdb_engine::{Engine, EngineOptions};
use beachdb_env::Env;
use beachdb_raft::{Entry, LogView};
use beachdb_raft_log::{LogImage, RaftLog, RaftLogError, RaftLogRecovery};
use beachdb_store::apply::dry_run::{DryRun, DryRunError};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::path::Path;

/// The end of the data from which the revision jumps.
#[derive(Default)]
pub(super) struct DataEnd {
    pub rows: Replicated,
    last: SequenceNumber,
}

impl DataEnd {
    /// The state in the sstables of the data directory `dir`. Blocks.
    pub fn of_engine(env: &Env, dir: &Path) -> Option<Self> {
        let engine = Engine::open_read_only(env, EngineOptions::new(dir.join(ENGINE_DIR))).ok()?;
        let rows = Replicated::of_engine(MAX_SESSIONS, &engine).ok()?;
        Some(Self { rows, last: engine.last_seq() })
    }

    /// The state after the entries of its log up to `through`. Blocks.
    pub fn of_log(
        env: &Env,
        dir: &Path,
        through: LogIndex,
        max_sessions: usize,
    ) -> Result<Self, DryRunError> {
        let mut replay = DryRun::open(env, dir.join(ENGINE_DIR), max_sessions)?;
        let entries = LogImage::read_after(env, &dir.join(LOG_DIR), replay.machine().applied().0)?;
        for entry in entries.iter().take_while(|entry| entry.index <= through) {
            replay.apply(entry, |_, _| {})?;
        }
        Ok(Self { last: replay.machine().last_seq(), rows: replay.into_rows() })
    }

    /// For data whose rows cannot be read. The start of the node reports this.
    pub fn at(last: SequenceNumber) -> Self {
        Self { last, ..Self::default() }
    }

    /// The history of the cluster `uid`, which begins now. `fixed` replaces the clock.
    pub fn history(&self, env: &Env, uid: ClusterUid, bump: u64, fixed: Option<u64>) -> NewHistory {
        let wall_ms =
            if beachdb_base::planted!(FixedRevisionJump) { None } else { env.clock.wall_ms() };
        let history = NewHistory::new(uid, wall_ms, bump);
        match fixed {
            Some(jump) => history.fixed(self.last, jump, |it| self.rows.with_lead(it)),
            None => history,
        }
    }

    /// Refuses a jump after which clients would round revisions. Data that has such revisions
    /// already can still be restored.
    pub fn check(&self, history: NewHistory) -> Result<(), String> {
        let (base, max) = (self.rows.with_lead(history).base(self.last), NewHistory::MAX_BASE);
        if base < max || base.0 - self.last.0 < self.last.0 {
            return Ok(());
        }
        Err(format!("the revision would jump to {base}, and the limit is {max}"))
    }
}

/// What the operator must know about the jump of the new cluster in `dir`. Blocks.
pub fn jump_warnings(env: &Env, dir: &Path, options: &RestoreOptions) -> Vec<String> {
    // The start of the node reports files that cannot be read.
    let Some(end) = DataEnd::of_engine(env, dir) else { return Vec::new() };
    let history = end.history(env, ClusterUid::NONE, options.bump_revision, options.revision_jump);
    let history = end.rows.with_lead(history);
    history.warning(end.last).into_iter().chain(history.width_warning(end.last)).collect()
}

fn history_in(entry: &Entry) -> Option<NewHistory> {
    BatchRef::parse(&entry.payload).ok()?.new_history()
}

/// The entries that plan the initial voters.
fn plans_in(entries: &[Entry]) -> BTreeSet<Bytes> {
    let is_plan = |entry: &&Entry| match BatchRef::parse(&entry.payload).map(|it| it.internal()) {
        Ok(Some(Op::Access(it))) => matches!(AccessEntry::decode(it.0), Ok(AccessEntry::Roster(_))),
        _ => false,
    };
    entries.iter().filter(is_plan).map(|entry| entry.payload.clone()).collect()
}

/// Opens the log of a starting node, whose engine has applied the entries up to `applied`. If the
/// cluster has never had a leader, it repeats the revision jump with the current clock. Blocks.
///
/// The new history is appended, because a crash must never leave the log without one. It clears the
/// roster, so the plans of the initial voters follow it again. The next start completes them.
pub(super) fn open_log(
    env: &Env,
    config: &NodeConfig,
    me: ReplicaId,
    applied: LogIndex,
) -> Result<(RaftLog, RaftLogRecovery), RaftLogError> {
    let dir = config.dir.join(LOG_DIR);
    let (mut log, recovery) = RaftLog::open(env, &dir, config.segment_bytes)?;

    // A leader begins its term with an entry. A restore that keeps the revision skips no terms.
    let (last, last_term) = log.last();
    let Some((set_at, members)) = recovery.memberships.last() else { return Ok((log, recovery)) };
    let is_unstarted = applied < *set_at
        && members.members().map(|member| member.replica).eq([me])
        && log.term(*set_at) == Some(last_term)
        && log.term(set_at.prev()).is_some_and(|it| last_term.0 - it.0 >= RECOVERED_TERM_STEP);
    if !is_unstarted {
        return Ok((log, recovery));
    }

    // Earlier starts may have renewed the history too.
    let mut own = recovery.memberships.iter().filter(|(_, it)| it.replica(me).is_some());
    let first = own.next().map_or(*set_at, |(at, _)| *at);
    let entries = LogImage::read_after(env, &dir, first.prev())?;
    let (_, newest) = entries.split_at(entries.partition_point(|entry| entry.index < *set_at));

    let next_term = Term(recovery.hard_state.term.max(last_term).0 + RECOVERED_TERM_STEP);
    let renewed = newest.first().and_then(history_in).zip(env.clock.wall_ms());
    let renewed = renewed
        .and_then(|(history, wall_ms)| history.renewed(wall_ms))
        .filter(|it| DataEnd::default().check(*it).is_ok() && next_term.0 < MAX_STORED_INDEX);

    let (term, payloads): (Term, Vec<Bytes>) = match renewed {
        Some(history) => {
            (next_term, [history.to_entry(members)].into_iter().chain(plans_in(&entries)).collect())
        }
        None => (last_term, plans_in(&entries).difference(&plans_in(newest)).cloned().collect()),
    };
    if payloads.is_empty() {
        return Ok((log, recovery));
    }
    append_entries(&mut log, recovery.cluster, (last.next(), term), payloads);
    log.close_blocking()?;
    RaftLog::open(env, &dir, config.segment_bytes)
}
