//! [`Recovery`]: turns one node of a cluster that has permanently lost its quorum into a new
//! cluster of one.
//!
//! Without a majority, nothing can prove which entries are committed. The only option is to accept
//! one log as the truth. The node keeps all its data and gets a new incarnation. Its log gets an
//! entry that makes it the only member. As the only voter, it then leads, and commits all
//! entries of its log.
//!
//! ```text
//!            IDENTITY          log                                      a start
//!   before   old               … last                                   opens the old node
//!   step 1   new, recovering   … last                                   is refused
//!   step 2   new, recovering   … last, MEMBERSHIP {new}; a new uid      is refused
//!   step 3   new               … last, MEMBERSHIP {new}; a new uid      opens a cluster of one
//! ```
//!
//! Invariants:
//! - [`Recovery::prepare`] only reads the engine and the log. It refuses them if they are damaged
//!   or do not fit. It accepts a log that was cut short, which only lacks its newest writes, like
//!   the log of a member that lagged.
//! - Steps 1 and 3 are one rename each. Step 2 appends to the log, and writes each child's
//!   [`MovedKeys`]. A crash before step 1 leaves the old node. After step 1,
//!   [`Node::open`](crate::Node::open) refuses with [`IdentityError::Unrecovered`] until a run has
//!   finished. A later run keeps the incarnation that the first one chose.
//! - A log that an installed snapshot has superseded restarts after the snapshot, once that is
//!   durable. Every open does the same.
//! - No other entry or row is removed. The new membership follows the last entry. It is in force at
//!   once, because a replica uses the newest one in its log. The row of the members and the log's
//!   state slot change when it is applied.
//! - The old voter no longer exists, because the other nodes address its old incarnation. It has
//!   not voted in the new membership's terms, which begin [`RECOVERED_TERM_STEP`] above the highest
//!   term that this node has seen.
//! - Every replica skips [a range](NewHistory) of sequence numbers
//!   after the new membership. Lost writes had some of them, and a client that has kept one must
//!   not confuse it with a new write. Replicas recognize the entry by its term, which is far above
//!   the previous one. The keys of uncommitted entries then get [new numbers](super::renumber).
//! - The cluster gets a new uid. So the node and the members that it adds refuse the rest of the
//!   old cluster, even if both clusters have the same name.
//!
//! A lost or damaged IDENTITY does not prevent a recovery. The operator supplies the node's number
//! and a cluster name ([`NewCluster::node_id`]), and the log has the rest.
//!
//! A recovery cannot know which writes the other members have acknowledged without this log. It
//! cannot prevent them from returning with their old data, as the old cluster. The output and the
//! questions to the operator are in `server::recover`.

use crate::directory::jump::DataEnd;
use crate::directory::new_cluster::{self, only, shrink, voter};
use crate::directory::open::{members_at_snapshot, superseded};
use crate::directory::rejoin::has_data;
use crate::directory::renumber::{Renumbering, UncommittedTail, put_if_unchanged};
use crate::identity::{DAMAGED, IdentityFile, LOG_DIR, NAME};
use crate::replica::disk::first_entries::{FirstEntries, Prefix, payload};
use crate::replica::disk::moved_keys::{self, MovedKey, MovedKeys};
use crate::replica::lineage;
use crate::{Identity, IdentityError, Replicated, identity};
use beachdb_base::limits::{DEFAULT_SEGMENT_BYTES, MAX_SESSIONS, RECOVERED_TERM_STEP};
use beachdb_base::new_history::NewHistory;
use beachdb_base::{ClusterUid, LogIndex, Member, MemberRole, Membership, MembershipError, NodeId};
use beachdb_base::{ReplicaId, Term};
use beachdb_engine::checkpoint::ENGINE_DIR;
use beachdb_engine::{Engine, EngineOptions};
use beachdb_env::{Disk, Env, IoError, LockGuard};
use beachdb_raft::LogView;
use beachdb_raft_log::{LogImage, RaftLog, RaftLogError};
use bytes::Bytes;
use std::io;
use std::path::{Path, PathBuf};

/// The incarnation of a node without a readable IDENTITY, until it is found in the log. No real
/// incarnation is 0.
const UNKNOWN: u64 = 0;

/// Why a node cannot become a new cluster. Nothing was changed, or [`Recovery`] can be run again to
/// continue.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum RecoverError {
    /// The directory cannot be read or written.
    #[error(transparent)]
    Io(#[from] IoError),
    /// The identity cannot be read, or something else is under way.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("{}: {problem}; nothing was changed", dir.display())]
    NoData { dir: PathBuf, problem: String },
    #[error(
        "{problem}. To make a cluster from this copy anyway, name its owner with --node-id N and --new-cluster-id NAME"
    )]
    Unknown { problem: String },
    #[error(
        "{}: {part}: {fault}. Nothing was changed: a cluster cannot start from this copy. Choose another member whose copy \
         is undamaged, or restore this directory from a backup",
        dir.display()
    )]
    Unreadable { dir: PathBuf, part: &'static str, fault: Box<dyn std::error::Error + Send + Sync> },
    #[error("{}: the new incarnation equals the old one, {incarnation:016x}; run the command again", dir.display())]
    SameIncarnation { dir: PathBuf, incarnation: u64 },
    /// An address that a membership cannot contain.
    #[error(transparent)]
    Address(#[from] MembershipError),
    #[error(
        "the interrupted run named the new cluster {begun}, not {wanted}; omit --new-cluster-id"
    )]
    OtherName { begun: String, wanted: String },
    #[error("{}: the log ends at entry {} of term {}, and no higher entry or term is possible", dir.display(), last.0, last.1)]
    Exhausted { dir: PathBuf, last: (LogIndex, Term) },
    #[error("{}: engine: {reason}; fix this, then run the command again", dir.display())]
    Engine { dir: PathBuf, reason: String },
    #[error("raft log: {0}; fix this, then run the command again")]
    Log(#[from] RaftLogError),
}

/// The operator's settings for the new cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NewCluster {
    /// Its name; `None` keeps the old one.
    pub cluster_id: Option<String>,
    /// The node's number. It is checked against IDENTITY. If that cannot be read, the number and a
    /// name are required.
    pub node_id: Option<NodeId>,
    /// Where members will reach the node; `None` keeps the old address.
    pub peer_address: Option<String>,
    /// Where clients will reach the node; `None` keeps the old address.
    pub client_address: Option<String>,
    /// The region ends at this key, because another region has the keys from there on.
    pub range_end: Option<Vec<u8>>,
}

/// The node before and after its recovery.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoveryPlan {
    /// Who the node was.
    pub before: ReplicaId,
    /// Its role in the old cluster, according to its own log; `None` if it was removed.
    pub role: Option<MemberRole>,
    /// Who it will be, and of which cluster.
    pub identity: Identity,
    /// The uid of the old cluster; none if it was formed before clusters had uids.
    pub old_cluster: ClusterUid,
    /// The uid of the new cluster.
    pub cluster: ClusterUid,
    /// An earlier run was interrupted; this one continues it.
    pub resumed: bool,
    /// The members that are forgotten.
    pub others: Membership,
    /// The entry that made them members.
    pub members_at: LogIndex,
    /// The first entry in the log.
    pub first: LogIndex,
    /// The last one.
    pub last: (LogIndex, Term),
    /// The highest term that it has seen.
    pub highest: Term,
    /// The last entry in the engine's sstables.
    pub applied: (LogIndex, Term),
    /// The last entry that the node knew to be committed.
    pub committed: LogIndex,
    /// The only member that there will be.
    pub member: Member,
    /// The keys from this one on are deleted, because another region has them.
    pub range_end: Option<Vec<u8>>,
}

impl RecoveryPlan {
    /// The members of the old cluster, including this node.
    pub fn old_members(&self) -> impl Iterator<Item = ReplicaId> {
        self.others.members().map(|member| member.replica).chain([self.before])
    }
}

/// A data directory that is locked and checked, with the plan for its recovery.
pub struct Recovery {
    env: Env,
    dir: PathBuf,
    plan: RecoveryPlan,
    /// The membership at `plan.applied`, if the log must restart there.
    reset: Option<(LogIndex, Membership)>,
    /// An earlier run has already written the new membership to the log.
    logged: bool,
    /// The log was cut short, and does not open until that loss is accepted.
    is_cut: bool,
    tail: Option<UncommittedTail>,
    /// The keys that this region inherited from its parent's uncommitted writes.
    inherited: Vec<MovedKey>,
    max_sessions: usize,
    /// The number of revisions to skip, instead of a jump to the revision clock.
    fixed_jump: Option<u64>,
    _lock: Box<dyn LockGuard>,
}

impl Recovery {
    /// Locks and reads `dir`, and plans the recovery. The node gets `new_incarnation` and the
    /// cluster gets `new_cluster`, unless an interrupted run has chosen them already. Changes
    /// nothing, except that it may create the lock file. Blocks.
    pub fn prepare(
        env: &Env,
        dir: &Path,
        (new_incarnation, new_cluster): (u64, ClusterUid),
        settings: &NewCluster,
    ) -> Result<Self, RecoverError> {
        let no_data = |problem: &str| RecoverError::NoData {
            dir: dir.to_path_buf(),
            problem: problem.to_owned(),
        };
        // 1. Refuse a foreign directory before the lock, which would create a file in it.
        let path = dir.join(NAME);
        if settings.node_id.is_none() && !env.disk.exists(&path)? {
            return Err(no_data(
                "there is no IDENTITY file, so this is not a node's data directory. If the file is lost, use --node-id N and \
                 --new-cluster-id NAME",
            ));
        }
        let lock = identity::lock(&*env.disk, dir, |path| IdentityError::Locked { path })?;
        // 2. Choose the new identity. An interrupted run's choice is kept, because the log may name
        //    it already.
        let file = read_identity(&*env.disk, &path, settings)?;
        let resumed = file.recovering.is_some() && file.moving.is_none();
        let mut before = ReplicaId {
            node: file.identity.node_id,
            incarnation: file.recovering.unwrap_or(file.identity.incarnation),
        };
        let identity = match resumed {
            true => check_resumed(file.identity, settings)?,
            false => new_identity(file.into_settled(&path)?, dir, new_incarnation, settings)?,
        };
        // 3. Read the engine and the log. A superseded log counts as already reset, because the new
        //    entry will follow the snapshot.
        let mut was_open = has_data(&*env.disk, dir)?;
        for part in identity::PARTS {
            was_open &= env.disk.exists(&dir.join(part))?;
        }
        if !was_open {
            let given_up = given_up(&*env.disk, dir)?;
            return Err(no_data(&format!(
                "there is no data in engine/ and raft/: they are not mounted, or this node has never been started{given_up}"
            )));
        }
        let StoredState { image, is_cut, applied, superseded } =
            StoredState::read(env, dir, resumed)?;
        let mut memberships = image.recovery.memberships.clone();
        let mut first = image.first_index();
        let mut last = image.last();
        if let Some(members) = &superseded {
            memberships = vec![members.clone()];
            first = applied.0.next();
            last = applied;
        }
        // A cut can remove every list of members. An interrupted run has passed this check.
        if !is_cut && !resumed && memberships.iter().all(|(_, members)| members.is_empty()) {
            let given_up = given_up(&*env.disk, dir)?;
            return Err(no_data(&format!(
                "this node has never been a member of a cluster; it waits to be added{given_up}"
            )));
        }
        // 4. Find the old members. The newest membership may be that of an interrupted run.
        let me = identity.replica();
        let newest = memberships.last().map(|(_, members)| members);
        if before.incarnation == UNKNOWN {
            // Older memberships count too, because the node may have been removed.
            let mut newest_first = memberships.iter().rev();
            let member = newest_first.find_map(|(_, members)| members.member(before.node));
            let Some(member) = member else {
                return Err(no_data("the log has no member with this number; correct --node-id"));
            };
            before = member.replica;
        }
        let known = newest.and_then(|members| members.replica(me).or(members.replica(before)));
        let member = new_member(me, known, settings)?;
        let logged = newest == Some(&only(&member));
        let old = memberships.iter().rfind(|(_, members)| members.replica(me).is_none());
        let (members_at, mut members) = old.cloned().unwrap_or_default();
        let old_cluster = image.recovery.cluster;
        let role = members.replica(before).map(|was| was.role);
        if role.is_some() {
            members.remove(before.node);
        }
        // 5. Find the entries that the lost majority may have replaced.
        let committed = image.committed().max(applied.0);
        let tail = UncommittedTail::find(&memberships, committed, last.0, me);
        let inherited = MovedKeys::read(&*env.disk, dir, &image)?;

        let highest = image.recovery.hard_state.term.max(last.1);
        let plan = RecoveryPlan {
            before,
            role,
            identity,
            old_cluster,
            cluster: if logged { old_cluster } else { new_cluster },
            resumed,
            others: members,
            members_at,
            first,
            last,
            highest,
            applied,
            committed,
            member,
            range_end: settings.range_end.clone(),
        };
        check_limits(dir, &plan, 0)?;
        Ok(Self {
            env: env.clone(),
            dir: dir.into(),
            plan,
            reset: superseded,
            logged,
            is_cut,
            tail,
            inherited,
            max_sessions: MAX_SESSIONS,
            fixed_jump: None,
            _lock: lock,
        })
    }

    /// The node before and after its recovery.
    #[must_use]
    pub const fn plan(&self) -> &RecoveryPlan {
        &self.plan
    }

    /// Whether the log was cut short. The recovery gives up the writes that it has lost.
    #[must_use]
    pub const fn is_log_cut(&self) -> bool {
        self.is_cut
    }

    /// For tests that change [`NodeConfig::max_sessions`](crate::NodeConfig::max_sessions).
    #[must_use]
    pub fn with_max_sessions(self, max_sessions: usize) -> Self {
        Self { max_sessions, ..self }
    }

    /// Skips this many revisions, instead of a jump to the revision clock.
    #[must_use]
    pub fn with_fixed_jump(self, fixed_jump: Option<u64>) -> Self {
        Self { fixed_jump, ..self }
    }

    /// Marks the uid of the new cluster, so that the old members recognize its descent.
    #[must_use]
    pub fn with_lineage(mut self) -> Self {
        if !self.logged {
            self.plan.cluster = lineage::descendant(self.plan.cluster, self.plan.old_members());
        }
        self
    }

    /// The numbers of the new cluster. An interrupted run may have written its own already.
    fn history(&self) -> Result<NewHistory, RecoverError> {
        let Self { env, dir, plan, .. } = self;
        let part = "engine and raft log";
        let end = match self.fixed_jump {
            Some(_) => DataEnd::of_log(env, dir, plan.last.0, self.max_sessions)
                .map_err(|fault| RecoverError::Unreadable { dir: dir.clone(), part, fault })?,
            None => DataEnd::of_engine(env, dir).unwrap_or_default(),
        };

        let history = end.history(env, plan.cluster, 0, self.fixed_jump);
        match end.check(history) {
            Err(why) if !self.logged => {
                let why = format!("{why}. Check the clock of this machine; nothing was changed");
                let source = io::Error::new(io::ErrorKind::InvalidData, why);
                Err(IoError { op: "recover", path: dir.clone(), offset: None, source }.into())
            }
            _ => Ok(history),
        }
    }

    /// Carries out the plan. Blocks. After an error or a crash, prepare again: the next run
    /// finishes the recovery.
    pub fn carry_out(self) -> Result<RecoveryPlan, RecoverError> {
        let Self { env, dir, plan, .. } = &self;
        let disk = &*env.disk;

        // A failure after the first write leaves a directory that cannot start. So the entries are
        // built first.
        let history = self.history()?;
        let Renumbering { puts, children } = self.renumbering()?;
        let mut further: Vec<Bytes> = puts.into_iter().map(payload).collect();
        further.extend(plan.range_end.clone().map(shrink));
        check_limits(dir, plan, further.len())?;
        let entries = self.first_entries(history, further);

        // 1. Mark IDENTITY before the log changes, so that no node starts from a partial recovery.
        let settled = IdentityFile::settled(plan.identity.clone());
        if !plan.resumed {
            let recovering = Some(plan.before.incarnation);
            IdentityFile { recovering, ..settled.clone() }.write(disk, dir)?;
        }

        // 2. Append the new membership and the entries after it, durably. Then list each child's
        //    moved keys. Remove this region's own list, because its keys are now in the log.
        //    A cut is accepted only now, because the old incarnation must not open this log.
        if self.is_cut {
            make_engine_durable(env, dir)?;
            RaftLog::accept_cut(env, &dir.join(LOG_DIR), plan.applied)?;
        }
        if matches!(entries.after, Prefix::Tables { .. }) {
            make_engine_durable(env, dir)?;
        }
        entries.write(env, dir, DEFAULT_SEGMENT_BYTES)?;
        for (child, keys) in children {
            keys.write(disk, dir, child)?;
        }
        MovedKeys::remove(disk, dir)?;

        // 3. Remove the mark last, because this allows the node to start.
        settled.write(disk, dir)?;
        Ok(self.plan)
    }

    /// Renumbers the keys of uncommitted writes: those in the log, and then the inherited ones.
    fn renumbering(&self) -> Result<Renumbering, RecoverError> {
        let Self { env, dir, .. } = self;
        let unreadable = |part, fault| RecoverError::Unreadable { dir: dir.clone(), part, fault };
        let mut renumbering = match self.tail {
            Some(tail) => tail
                .renumber(env, dir, self.max_sessions)
                .map_err(|fault| unreadable("engine and raft log", fault))?,
            None => Renumbering::default(),
        };
        for MovedKey { seq, key, value } in &self.inherited {
            let put = put_if_unchanged(key, *seq, value);
            renumbering.puts.push(put.map_err(|fault| unreadable(moved_keys::NAME, fault.into()))?);
        }
        Ok(renumbering)
    }

    /// The new membership, in a term of its own, and the `further` entries.
    ///
    /// An interrupted run may have written the membership, which opening the log makes durable. A
    /// crash may have cut off the rest. A repeated shrink or conditional put changes nothing.
    fn first_entries(&self, history: NewHistory, further: Vec<Bytes>) -> FirstEntries {
        let plan = &self.plan;
        let mut entries = FirstEntries {
            after: Prefix::Log,
            cluster: plan.cluster,
            at: (plan.last.0.next(), plan.highest),
            payloads: further,
            are_committed: false,
        };
        if self.logged {
            return entries;
        }

        if let Some(members) = self.reset.clone() {
            entries.after = Prefix::Tables { applied: plan.applied, members };
        }
        entries.at.1 = Term(plan.highest.0 + RECOVERED_TERM_STEP);
        entries.payloads.insert(0, history.to_entry(&only(&plan.member)));
        entries
    }
}

/// Checks that the log can take the new term, the membership, and `further` entries.
fn check_limits(dir: &Path, plan: &RecoveryPlan, further: usize) -> Result<(), RecoverError> {
    let (index, term) = (plan.last.0, plan.highest);
    if !new_cluster::can_follow(LogIndex(index.0 + further as u64), term) {
        return Err(RecoverError::Exhausted { dir: dir.into(), last: (index, term) });
    }
    Ok(())
}

/// Where `beachd rejoin` has put what was in `dir`, as the end of a message.
fn given_up(disk: &dyn Disk, dir: &Path) -> Result<String, IoError> {
    let mut text = String::new();
    for entry in disk.list(dir)? {
        if entry.is_dir && entry.name.starts_with(DAMAGED) {
            text += &format!(". Its old data is in {}", dir.join(entry.name).display());
        }
    }
    Ok(text)
}

/// The log may restart only after a snapshot that survives every crash, but the engine's files may
/// be in the page cache only. Opening the engine rewrites everything that it relies on, durably.
fn make_engine_durable(env: &Env, dir: &Path) -> Result<(), RecoverError> {
    let failed = |reason| RecoverError::Engine { dir: dir.into(), reason };
    let engine = Engine::open(env, EngineOptions::new(dir.join(ENGINE_DIR)))
        .map_err(|error| failed(error.to_string()))?;
    match engine.read_only_reason() {
        None => Ok(()),
        Some(reason) => Err(failed(reason.to_owned())),
    }
}

/// The state of the engine and the log, read without a change to either.
struct StoredState {
    image: LogImage,
    /// Whether `image` is the rest of a log that was cut short.
    is_cut: bool,
    /// The last entry in the sstables.
    applied: (LogIndex, Term),
    /// The membership at `applied`, if the log does not reach it because of a snapshot or a cut.
    superseded: Option<(LogIndex, Membership)>,
}

impl StoredState {
    fn read(env: &Env, dir: &Path, resumed: bool) -> Result<Self, RecoverError> {
        let unreadable = |part, fault| RecoverError::Unreadable { dir: dir.into(), part, fault };
        let engine = Engine::open_read_only(env, EngineOptions::new(dir.join(ENGINE_DIR)))
            .map_err(|error| unreadable("engine", error.into()))?;
        engine.check_tables().map_err(|error| unreadable("engine", error.into()))?;
        let applied = engine.applied();
        let (image, is_cut) = read_log(env, &dir.join(LOG_DIR), applied, resumed)
            .map_err(|error| unreadable("raft log", error.into()))?;
        let installed = engine.installed_from_snapshot() == Some(applied);
        let replicated = Replicated::of_engine(MAX_SESSIONS, &engine)
            .map_err(|fault| unreadable("engine", fault))?;

        // The engine supersedes a log that a cut has made too short. An interrupted run may have
        // removed the evidence of the cut, but it has checked the log before.
        let may_be_cut = is_cut || resumed;
        let memberships = &image.recovery.memberships;
        let superseded = if may_be_cut && memberships.is_empty() {
            Some(members_at_snapshot(&replicated, applied.0, memberships))
        } else {
            superseded(&image, applied, installed || may_be_cut, &replicated, memberships)
                .map_err(|fault| unreadable("engine and raft log", fault.into()))?
        };
        Ok(Self { image, is_cut, applied, superseded })
    }
}

/// Reads the log in `dir`, and returns whether it was cut short. Any other damage is an error.
fn read_log(
    env: &Env,
    dir: &Path,
    applied: (LogIndex, Term),
    resumed: bool,
) -> Result<(LogImage, bool), RaftLogError> {
    let refusal = match LogImage::read(env, dir) {
        Ok(image) => return Ok((image, false)),
        Err(refusal) => refusal,
    };

    // An interrupted run may have accepted the cut, without recording the baseline.
    let (image, is_cut) = LogImage::read_remains(env, dir, applied)?;
    if is_cut || (resumed && refusal.is_corruption()) { Ok((image, true)) } else { Err(refusal) }
}

/// Reads IDENTITY. If that fails, returns the operator's values with an [`UNKNOWN`] incarnation.
fn read_identity(
    disk: &dyn Disk,
    path: &Path,
    settings: &NewCluster,
) -> Result<IdentityFile, RecoverError> {
    let error = match IdentityFile::read_as_stated(disk, path, None, settings.node_id) {
        Err(error) if error.is_unreadable() => error,
        file => return Ok(file?),
    };
    let (Some(node_id), Some(cluster_id)) = (settings.node_id, settings.cluster_id.clone()) else {
        return Err(RecoverError::Unknown { problem: error.to_string() });
    };
    let identity = Identity { cluster_id, node_id, incarnation: UNKNOWN, joining: false };
    Ok(IdentityFile::settled(identity))
}

fn new_identity(
    old: Identity,
    dir: &Path,
    incarnation: u64,
    settings: &NewCluster,
) -> Result<Identity, RecoverError> {
    if old.incarnation == incarnation {
        return Err(RecoverError::SameIncarnation { dir: dir.into(), incarnation });
    }
    let cluster_id = settings.cluster_id.clone().unwrap_or_else(|| old.cluster_id.clone());
    let new = Identity { cluster_id, incarnation, joining: false, ..old };
    new.check_settings()?;
    Ok(new)
}

/// The identity that an interrupted run wrote, unless the operator now asks for a different name.
fn check_resumed(identity: Identity, settings: &NewCluster) -> Result<Identity, RecoverError> {
    match &settings.cluster_id {
        Some(other) if *other != identity.cluster_id => {
            Err(RecoverError::OtherName { begun: identity.cluster_id, wanted: other.clone() })
        }
        _ => Ok(identity),
    }
}

fn new_member(
    replica: ReplicaId,
    known: Option<&Member>,
    settings: &NewCluster,
) -> Result<Member, RecoverError> {
    let peer = settings.peer_address.as_deref().or(known.map(|it| &*it.peer_address));
    let client = settings.client_address.as_deref().or(known.map(|it| &*it.client_address));
    let member = voter(replica, peer.unwrap_or_default(), client.unwrap_or_default());
    member.check()?;
    Ok(member)
}
