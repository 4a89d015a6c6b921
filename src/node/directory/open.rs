//! Opens a data directory: takes its lock, reads identity, engine, and log, and checks that they
//! fit.
//!
//! # Damage
//! A torn write at the end of the log is cut off, because it was never acknowledged. Any other
//! damaged data may be committed, and this replica may be part of the majority that holds it. So
//! the node refuses to start, names the file and the offset, and reports that a member of a cluster
//! can [`rejoin`](crate::rejoin()). A log that was cut short is damaged too. Only a
//! [`Recovery`](crate::Recovery) accepts that loss.
//!
//! # Engine and log must fit
//! The engine has applied a prefix of the log, and records its last index and term. A flush
//! contains only committed entries, which were durable in the log before they were applied. So
//! after any crash, the log still has that entry, or was released exactly up to it.
//!
//! Any other state means that files were lost, or that `raft/` and `engine/` come from different
//! moments or nodes. The node then refuses to start, because it would lose acknowledged writes or
//! apply others twice.
//!
//! There is one exception: an installed snapshot has superseded the log, and a crash has lost the
//! log's reset. The engine's version edit records the install. The node then discards the log, and
//! keeps the hard state. The exception does not cover two cases:
//! - The log is *empty*. A node writes its first members before anything else, so this log was
//!   lost, and the hard state with it.
//! - The log is *missing*, whatever the engine contains. IDENTITY records whether there was one.

use super::jump;
use super::new_cluster::{initial_voter, only, voter};
use super::seed::Seed;
use crate::cluster::inquiry::Inquiry;
use crate::cluster::tokens::MixedTokens;
use crate::cluster::{formation, readiness};
use crate::events::Node;
use crate::identity::{IdentityFile, LOG_DIR, Origin};
use crate::replica::Replica;
use crate::replica::disk::region_dirs::{REGIONS_DIR, append_entries};
use crate::{Bootstrap, Identity, IdentityError, NodeConfig, Replicated, RowError, identity};
use beachdb_base::shell::shell_path;
use beachdb_base::{LogIndex, Membership, Term};
use beachdb_engine::checkpoint::ENGINE_DIR;
use beachdb_engine::{Engine, EngineError, EngineOptions};
use beachdb_env::{Env, IoError};
use beachdb_raft::{HardState, LogView};
use beachdb_raft_log::{RaftLog, RaftLogError, RaftLogRecovery};
use beachdb_store::kv::Machine;
use beachdb_wal::LogKind;
use std::path::{Path, PathBuf};

/// Why a node cannot start. Nothing was changed, except that an empty directory may have been given
/// its identity.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum OpenError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Io(#[from] IoError),
    #[error("{}: another process holds this lock: a beachd is running on this directory; stop it, or choose another --data-dir", path.display())]
    Locked { path: PathBuf },
    /// It is not this node's directory.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("engine: {0}")]
    Engine(#[from] EngineError),
    #[error("engine: {0}")]
    Row(#[from] RowError),
    #[error("raft log: {0}")]
    Log(#[from] RaftLogError),
    #[error("{}: {problem}", dir.display())]
    Bootstrap { dir: PathBuf, problem: String },
    /// Durable data has changed, and may be committed. Nothing was cut off or changed.
    #[error(
        "{part}: {fault}. The damaged data may be committed, so this node does not start without it. {}",
        way_out(dir)
    )]
    Damaged { dir: PathBuf, part: &'static str, fault: Box<dyn std::error::Error + Send + Sync> },
    #[error("{}: {fault}. {}", dir.display(), way_out(dir))]
    Unfit { dir: PathBuf, fault: UnfitError },
    /// The log is to restart after an installed snapshot. But the snapshot may be in the page cache
    /// only, and the disk is too full to write it once more: a power loss would leave neither.
    /// Nothing was changed.
    #[error(
        "{}: a snapshot was installed shortly before the last stop. It must be durable before the log that it replaces is \
         discarded, and that failed: {reason}; free some space on this disk and start again", dir.display()
    )]
    SnapshotNotDurable { dir: PathBuf, reason: String },
}

/// How an engine and a log fail to fit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum UnfitError {
    #[error(
        "engine/ has applied entry {applied}, but raft/ ends at entry {last}: log segments are missing"
    )]
    LogBehind { applied: LogIndex, last: LogIndex },
    #[error(
        "engine/ has applied up to entry {applied}, but raft/ begins at entry {first}: \
         the entries in between are missing from both"
    )]
    Gap { applied: LogIndex, first: LogIndex },
    #[error(
        "engine/ has applied entry {applied} of term {expected}, but in raft/ this entry has term {found}"
    )]
    OtherHistory { applied: LogIndex, expected: Term, found: Term },
    #[error(
        "raft/ is empty: the votes and acknowledged entries of this node are lost, so it could vote twice in one term"
    )]
    NoLog,
    #[error("raft/ ends at entry {last} but has no list of the members")]
    NoMembers { last: LogIndex },
}

/// The advice for data that is damaged or missing. A member that is restored from a backup could
/// vote twice in one term, and would count in a majority for entries that it has lost.
fn way_out(dir: &Path) -> String {
    format!(
        "If this node is the only member of its cluster, restore the whole directory from one backup, or use a checkpoint (beachd \
         restore). If there are other members, do not restore a backup. As long as a majority of the members is undamaged, this node \
         can give up its copy and return as a new member: beachd rejoin --data-dir {}",
        shell_path(dir)
    )
}

/// Checks that `log` has the last applied entry, or begins right after it.
fn check_fit(log: &dyn LogView, applied: (LogIndex, Term)) -> Result<(), UnfitError> {
    let (applied, expected) = applied;
    match log.term(applied) {
        Some(found) if found == expected => Ok(()),
        Some(found) => Err(UnfitError::OtherHistory { applied, expected, found }),
        None if log.last().0 < applied => {
            Err(UnfitError::LogBehind { applied, last: log.last().0 })
        }
        None => Err(UnfitError::Gap { applied, first: log.first_index() }),
    }
}

/// Gives a new log its initial members. They are written before anything else, so that only a new
/// directory takes them from the settings.
fn begin(
    config: &NodeConfig,
    identity: &Identity,
    log: &mut RaftLog,
    RaftLogRecovery { memberships, cluster, .. }: &mut RaftLogRecovery,
) -> Result<(), OpenError> {
    let me = identity.replica();
    let has_none = cluster.is_none();
    let mut form = |log: &mut RaftLog| {
        *cluster = config.new_cluster;
        log.set_cluster(config.new_cluster);
    };
    if let Some((_, newest)) = memberships.last() {
        // This cluster of one was formed before clusters had uids. It can get one now, because no
        // other node could know a different uid.
        if has_none && newest.is_voter(me) && newest.members().count() == 1 {
            form(log);
        }
        return Ok(());
    }
    let last = log.last().0;
    if last > LogIndex::ZERO {
        let fault = UnfitError::NoMembers { last };
        return Err(OpenError::Unfit { dir: config.dir.clone(), fault });
    }
    let wrong = |problem| OpenError::Bootstrap { dir: config.dir.clone(), problem };
    let first = match &config.bootstrap {
        _ if identity.joining => Membership::new(),
        Bootstrap::Join => Membership::new(),
        Bootstrap::Alone => {
            let members = only(&voter(me, &config.peer_address, &config.client_address));
            members.check().map_err(|e| wrong(format!("this node's own addresses: {e}")))?;
            form(log);
            members
        }
        // The node listens for claims first. Its log stays empty, so a restart listens again.
        Bootstrap::Initial(_) if config.bootstrap.is_lone() => return Ok(()),
        // The node with the lowest number asks the others first; see `formation`.
        Bootstrap::Initial(_) => Membership::new(),
        Bootstrap::Members(members) => {
            members
                .check()
                .map_err(|e| wrong(format!("the initial members of the cluster: {e}")))?;
            if members.replica(me).is_none() {
                let problem = format!("this node is {me}, which is not among the initial members");
                return Err(wrong(problem));
            }
            members.clone()
        }
    };
    log.bootstrap(first.clone());
    memberships.push((LogIndex::ZERO, first));
    Ok(())
}

/// Checks that `log` continues the applied entries, or that an `installed` snapshot has superseded
/// it. In the latter case, the log must restart after the snapshot, with the returned membership.
pub(crate) fn superseded(
    log: &dyn LogView,
    applied: (LogIndex, Term),
    installed: bool,
    replicated: &Replicated,
    memberships: &[(LogIndex, Membership)],
) -> Result<Option<(LogIndex, Membership)>, UnfitError> {
    match check_fit(log, applied) {
        Ok(()) => Ok(None),
        // Every log has the members from its first write on, even if there are none yet.
        Err(UnfitError::LogBehind { .. }) if installed && memberships.is_empty() => {
            Err(UnfitError::NoLog)
        }
        Err(UnfitError::LogBehind { .. } | UnfitError::OtherHistory { .. }) if installed => {
            Ok(Some(members_at_snapshot(replicated, applied.0, memberships)))
        }
        Err(fault) => Err(fault),
    }
}

/// The membership in force at an installed snapshot that ends at `index`, from the row of the
/// members. Without this row, no entry has changed the initial members, so they are returned if
/// this node knows them. A node that joined does not know them. It learns the members from the
/// entry that added it, which comes after such a snapshot.
pub(super) fn members_at_snapshot(
    replicated: &Replicated,
    index: LogIndex,
    memberships: &[(LogIndex, Membership)],
) -> (LogIndex, Membership) {
    let first = || memberships.iter().find(|(set_at, _)| *set_at == LogIndex::ZERO).cloned();
    replicated.members_at(index).cloned().or_else(first).unwrap_or_default()
}

fn lists_others(config: &NodeConfig) -> bool {
    matches!(&config.bootstrap, Bootstrap::Initial(list) if list.len() > 1)
}

/// Refuses a list of several nodes for a restore with further regions, which would not wait.
fn check_one_region(config: &NodeConfig, env: &Env) -> Result<(), OpenError> {
    if !lists_others(config) || !env.disk.exists(&config.dir.join(REGIONS_DIR))? {
        return Ok(());
    }
    let problem = "this restored directory has several regions, so it cannot wait for the other \
                   nodes in --initial-cluster. Keep the restored data on one node only, and start \
                   that node without the list. Then add the others, which start on empty directories";
    Err(OpenError::Bootstrap { dir: config.dir.clone(), problem: problem.to_owned() })
}

/// Makes a newly restored cluster wait for the other nodes in `--initial-cluster`. They may have
/// restored the same data, and each would otherwise lead a cluster of its own. A repetition after a
/// crash has no effect, because the roster refuses a second plan.
fn plan_listed_voters(config: &NodeConfig, env: &Env) -> Result<(), RaftLogError> {
    let Bootstrap::Initial(list) = &config.bootstrap else { return Ok(()) };
    let others = list.iter().filter(|(node, _)| **node != config.node_id);
    let plans: Vec<_> = others.map(|(node, at)| initial_voter(*node, at)).collect();
    if plans.is_empty() {
        return Ok(());
    }

    // No election has happened yet, so the entries continue the term of the restore.
    let (mut log, found) = RaftLog::open(env, &config.dir.join(LOG_DIR), config.segment_bytes)?;
    let (last, term) = log.last();
    append_entries(&mut log, found.cluster, (last.next(), term), plans);
    log.close_blocking()
}

/// Whether a segment of a log is in `dir`.
fn has_log(env: &Env, dir: &Path) -> Result<bool, IoError> {
    let is_segment = |name: &str| LogKind::RaftLog.parse_file_name(name).is_some();
    Ok(env.disk.exists(dir)? && env.disk.list(dir)?.iter().any(|file| is_segment(&file.name)))
}

impl OpenError {
    fn of_engine(dir: &Path, error: EngineError) -> Self {
        if !error.is_corruption() {
            return error.into();
        }
        Self::Damaged { dir: dir.into(), part: "engine", fault: error.into() }
    }

    fn of_log(dir: &Path, error: RaftLogError) -> Self {
        if !error.is_corruption() {
            return error.into();
        }
        Self::Damaged { dir: dir.into(), part: "raft log", fault: error.into() }
    }
}

fn open_engine(config: &NodeConfig, env: &Env) -> Result<Engine, EngineError> {
    let mut options = EngineOptions::new(config.dir.join(ENGINE_DIR));
    options.memtable_bytes = config.memtable_bytes;
    options.cache_bytes = config.cache_bytes;
    options.compression = config.compression;
    options.compaction = config.compaction;
    if config.reserve_bytes > 0 {
        // A full node must be able to rewrite any sstable within its reserve.
        let table_bytes = &mut options.compaction.table_bytes;
        *table_bytes = (*table_bytes).min(config.reserve_bytes / 2);
    }
    Engine::open(env, options)
}

impl Node {
    /// Opens and recovers the data directory, or initializes it if it is empty. Blocks on the disk,
    /// for a time that is at most proportional to the unflushed part of the log. The first turn
    /// applies that part later.
    pub fn open(config: NodeConfig, env: Env) -> Result<Self, OpenError> {
        let (disk, dir) = (&*env.disk, &config.dir);

        // 1. Take the lock first, because the later steps write to the directory.
        disk.create_dir_all(dir)?;
        let lock = identity::lock(disk, dir, |path| OpenError::Locked { path })?;
        Seed::of(disk, dir).install_if_chosen()?;

        // 2. Check the identity, or write it before any data exists. A missing log is refused here,
        //    because opening the log would create an empty one.
        let wanted = Identity {
            cluster_id: config.cluster_id.clone(),
            node_id: config.node_id,
            incarnation: config.new_incarnation,
            joining: config.bootstrap == Bootstrap::Join,
        };
        let (identity, beginning) = Identity::open_or_create(disk, dir, wanted)?;
        if !beginning && !has_log(&env, &dir.join(LOG_DIR))? {
            return Err(OpenError::Unfit { dir: dir.clone(), fault: UnfitError::NoLog });
        }
        let IdentityFile { mut origin, left, .. } =
            IdentityFile::read(disk, &dir.join(identity::NAME))?;
        let is_restored = origin.take_if(|origin| *origin == Origin::Restore).is_some();
        if is_restored {
            check_one_region(&config, &env)?;
        }

        // 3. Open the engine and the log. Each recovers from its own files.
        let of_engine = |error| OpenError::of_engine(dir, error);
        let of_log = |error| OpenError::of_log(dir, error);
        let engine = open_engine(&config, &env).map_err(of_engine)?;
        let applied @ (index, term) = engine.applied();
        if is_restored {
            plan_listed_voters(&config, &env).map_err(of_log)?;
        }
        let (mut log, mut recovery) =
            jump::open_log(&env, &config, identity.replica(), index).map_err(of_log)?;
        log.limit_memory(config.raft.max_inflight_bytes);

        // 4. Remove *beginning* from IDENTITY. This follows the creation of the log, or a crash
        //    would look like a lost log. It precedes the first message, which may promise
        //    something. After this step, the flags no longer decide the members of a restore.
        if beginning && config.bootstrap.is_lone() && !identity.joining {
            origin = Some(Origin::Empty);
        }
        if is_restored && !lists_others(&config) {
            origin = Some(Origin::Inquiring);
        }
        if beginning || is_restored {
            IdentityFile { origin, ..IdentityFile::settled(identity.clone()) }.write(disk, dir)?;
        }

        // 5. Read the replicated rows. The next step may need the row of the members.
        let rows = engine.each_internal_row().map(|row| row.map_err(of_engine));
        let replicated = Replicated::read(config.max_sessions, rows)?;

        // 6. Check that the log fits the engine, before the log is changed. A new log gets its
        //    first members. A superseded log is discarded only if the snapshot is durable.
        let installed = engine.installed_from_snapshot() == Some(applied);
        let superseded = superseded(&log, applied, installed, &replicated, &recovery.memberships)
            .map_err(|fault| OpenError::Unfit { dir: dir.clone(), fault })?;
        match superseded {
            None => begin(&config, &identity, &mut log, &mut recovery)?,
            Some(members) => {
                if let Some(reason) = engine.read_only_reason() {
                    let reason = reason.to_owned();
                    return Err(OpenError::SnapshotNotDurable { dir: dir.clone(), reason });
                }
                log.reset(applied, members.clone());
                recovery.memberships = vec![members];
                if recovery.hard_state.term < term {
                    recovery.hard_state = HardState { term, vote: None };
                }
            }
        }

        // 7. Build the node, which keeps the lock.
        let tables = engine.stats().tables;
        let mut lines = vec![
            format!("engine: {tables} sstables, applied entry {index} of term {term}"),
            format!("raft log: {}", recovery.report),
        ];
        if recovery.memberships.last().is_some_and(|(_, members)| members.is_empty()) {
            lines.push("members: none yet; this node waits to become a member of a cluster".into());
        }
        let machine = Machine::new(engine);
        let replica = Replica::new(config, env, identity, (log, recovery), machine, replicated);
        let mut node = Self::new(replica, lock, lines);
        node.resume_lifecycle(origin, left)?;
        if !is_restored {
            formation::compare_list(&node.cx.replica);
        }
        node.warn_unless_member()?;
        Ok(node)
    }

    /// Continues the life cycle at the state that IDENTITY and the notes have recorded.
    fn resume_lifecycle(
        &mut self,
        origin: Option<Origin>,
        left: Option<LogIndex>,
    ) -> Result<(), OpenError> {
        let replica = &mut self.cx.replica;
        let members_at = replica.rows().members().map_or(LogIndex::ZERO, |(at, _)| *at);
        replica.lifecycle_mut().resume(origin, left, members_at);
        replica.resume_voters();
        self.cluster.removals.resume(replica);
        self.cluster.comparison.resume(replica);
        self.cluster.mixed_tokens = MixedTokens::open(replica);
        self.cluster.inquiry = Inquiry::open(replica)?;

        if self.is_inquiring() && !self.cluster.inquiry.asks_anybody() {
            let replica = &mut self.cx.replica;
            let file = IdentityFile::settled(replica.identity().clone());
            file.write(&*replica.env().disk, &replica.config().dir)?;
            replica.lifecycle_mut().end_inquiry(None);
            replica.lifecycle_mut().take_change();
            replica.state_recorded();
        }
        if self.is_blank() {
            // After a power loss, the log may have the cluster's uid and nothing else. This node
            // has promised nothing to that cluster, which will send its uid again.
            self.cx.replica.forget_cluster();
        }
        Ok(())
    }

    fn warn_unless_member(&self) -> Result<(), IoError> {
        // A node with a seed has its own reason, which the driver logs.
        let disk = &*self.cx.replica.env().disk;
        if self.state() != crate::NodeState::Blank
            && !disk.exists(&Seed::of(disk, &self.config().dir).dir())?
            && let Some(waits) = readiness::waits_to_belong(&self.cx)
        {
            log::warn!("cluster: this node is not a member of a cluster yet reason={waits:?}");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::NodeId;
    use beachdb_env::{Disk, Lane, os};
    use beachdb_raft::Entry;

    /// A log with the entries after `baseline` up to `last`. Each term has two entries.
    struct Log {
        baseline: u64,
        last: u64,
    }

    impl LogView for Log {
        fn first_index(&self) -> LogIndex {
            LogIndex(self.baseline + 1)
        }

        fn last(&self) -> (LogIndex, Term) {
            (LogIndex(self.last), Term(self.last.div_ceil(2)))
        }

        fn term(&self, index: LogIndex) -> Option<Term> {
            (self.baseline..=self.last).contains(&index.0).then(|| Term(index.0.div_ceil(2)))
        }

        fn entries(&self, _: LogIndex, _: LogIndex, _: usize) -> Option<Vec<Entry>> {
            None
        }
    }

    #[test]
    fn a_log_fits_when_it_continues_what_was_applied() {
        let mut log = Log { baseline: 0, last: 0 };
        let check = |log: &Log, index, term| check_fit(log, (LogIndex(index), Term(term)));
        assert_eq!(check(&log, 0, 0), Ok(()), "both empty");
        let applied = LogIndex(3);
        let last = LogIndex(0);
        assert_eq!(
            check(&log, 3, 1),
            Err(UnfitError::LogBehind { applied, last }),
            "raft/ was wiped"
        );
        log.last = 6;
        assert_eq!(check(&log, 0, 0), Ok(()), "engine/ can be built again from a whole log");
        assert_eq!(check(&log, 3, 2), Ok(()));
        assert_eq!(check(&log, 6, 3), Ok(()));
        let expected = Term(1);
        let found = Term(2);
        assert_eq!(check(&log, 3, 1), Err(UnfitError::OtherHistory { applied, expected, found }));
        log.baseline = 4;
        assert_eq!(check(&log, 4, 2), Ok(()), "released exactly up to what was applied");
        let first = LogIndex(5);
        assert_eq!(check(&log, 3, 2), Err(UnfitError::Gap { applied, first }), "engine/ is older");
        let applied = LogIndex(0);
        assert_eq!(check(&log, 0, 0), Err(UnfitError::Gap { applied, first }), "engine/ was wiped");
    }

    #[test]
    fn the_lock_is_held_until_the_last_job_is_done() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let env = os::env();
        let node = Node::open(NodeConfig::new(&data, "beach", NodeId(1), 7), env.clone()).unwrap();
        let (tell, told) = std::sync::mpsc::channel();
        let job = move || -> beachdb_env::JobOutput {
            // Long enough for a node that does not wait to be gone.
            os::pause(std::time::Duration::from_millis(100));
            Box::new(tell.send(os::OsDisk::new().lock(&data.join("LOCK")).is_err()))
        };
        env.jobs.submit(Lane::Manifest, Box::new(job));
        drop(env);
        drop(node);
        assert!(
            told.recv().unwrap(),
            "a manifest may be replaced in a directory that has a new owner"
        );
    }
}
