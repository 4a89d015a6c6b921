//! [`Recovery`]: one node of a cluster that has permanently lost its quorum becomes a new cluster of itself alone.
//!
//! A majority that is gone took with it the proof of what is committed. Nothing brings that back;
//! what is left is to take one log for the truth. The node keeps all its data, gets a new
//! incarnation, and its log a last word: the members are I alone. Being all the voters there are,
//! it then leads, and commits all entries of its log.
//!
//! ```text
//!   IDENTITY (old)        IDENTITY (new, recovering)     IDENTITY (new, recovering)          IDENTITY (new)
//!   log: … last    ──1──▶ log: … last             ──2──▶ log: … last, MEMBERSHIP {new}  ──3──▶ log: … last, MEMBERSHIP
//!                                                        cluster: a new uid
//!   the old node          refused                        refused                             a cluster of one
//! ```
//!
//! Invariants:
//! - [`Recovery::prepare`] changes nothing: engine and log are only read. What is damaged or does
//!   not fit is refused there.
//! - Steps 1 and 3 are one rename each, step 2 is one group of the log. A crash before 1 leaves the
//!   old node; after it, [`Node::open`](crate::Node::open) refuses with
//!   [`IdentityError::Unrecovered`] until another run, under the incarnation that the first one
//!   drew, has come to its end.
//! - A log that an installed snapshot superseded restarts after it, as at every open, once that
//!   snapshot is durable.
//! - Else nothing is removed: no entry, no row. The new membership follows the last entry, so it is
//!   in force from there on (a replica uses the newest in its log), and the row of the members and
//!   the log's state slot follow when it is applied.
//! - The old voter no longer exists: messages of the others go to its (node, incarnation), and no
//!   vote of it is in the new membership's terms, which begin [`RECOVERED_TERM_STEP`] above all
//!   that this node has seen.
//! - Every replica that applies it skips [so many](beachdb_base::limits::RECOVERED_SEQ_STEP)
//!   sequence numbers after it: lost writes had some of them, and a client that kept one must not
//!   take another write for it. Replicas recognize the entry by its term, far above the one before.
//! - The cluster gets a new uid, so that what is left of the old one is refused by it, and by whom
//!   it adds, even under the old name.
//!
//! An IDENTITY that is lost or damaged need not come back for that: the operator says the node's
//! number and a name, and the log has the rest ([`NewCluster::node_id`]).
//!
//! What it does not do: it cannot know which writes the other members acknowledged without this
//! log, and it cannot prevent them from returning on their old data, as the old cluster. It prints
//! and asks nothing: that is `server::recover`.

use crate::directory::open::superseded;
use crate::directory::rejoin::{DAMAGED, has_data};
use crate::identity;
use crate::identity::{IdentityFile, NAME};
use crate::replica::disk::region_dirs::append_entries;
use crate::{Identity, IdentityError, Replicated};
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::{
    DEFAULT_SEGMENT_BYTES, MAX_SESSIONS, MAX_STORED_INDEX, RECOVERED_TERM_STEP,
};
use beachdb_base::region::KeysChange;
use beachdb_base::{
    ClusterUid, LogIndex, Member, MemberRole, Membership, MembershipError, NodeId, ReplicaId, Term,
};
use beachdb_engine::{Engine, EngineOptions};
use beachdb_env::{Disk, Env, IoError, LockGuard};
use beachdb_raft::LogStore;
use beachdb_raft::LogView;
use beachdb_raft_log::{LogImage, RaftLog, RaftLogError};
use std::path::{Path, PathBuf};

/// The incarnation of a node without an IDENTITY that can be read, until its log has said it: none
/// is 0.
const UNKNOWN: u64 = 0;

/// Why a node cannot become a new cluster. Nothing was changed, or [`Recovery`] can be run again to
/// continue.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The directory cannot be read or written.
    #[error(transparent)]
    Io(#[from] IoError),
    /// Another process has the directory open.
    #[error("{}: another process holds this lock: stop the beachd that runs on this directory first", path.display())]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The identity cannot be read, or something else is under way.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// There is nothing that a cluster could begin with.
    #[error("{}: {problem}; nothing was changed", dir.display())]
    NoData {
        /// The directory.
        dir: PathBuf,
        /// What is missing.
        problem: String,
    },
    /// IDENTITY cannot be read, and no flags replace it.
    #[error(
        "{problem}. To make a cluster from this copy anyway, name its owner with --node-id N and --new-cluster-id NAME"
    )]
    Unknown {
        /// What is wrong with the file.
        problem: String,
    },
    /// Engine or log cannot be read, or are not of one node and one moment.
    #[error(
        "{}: {part}: {fault}. Nothing was changed: a cluster cannot start from this copy. Choose another member whose copy \
         is undamaged, or restore this directory from a backup",
        dir.display()
    )]
    Unreadable {
        /// The directory.
        dir: PathBuf,
        /// `engine` or `raft log`.
        part: &'static str,
        /// What is wrong with it.
        fault: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The new incarnation must be another one.
    #[error("{}: the new incarnation equals the old one, {incarnation:016x}; run the command again", dir.display())]
    SameIncarnation {
        /// The directory.
        dir: PathBuf,
        /// The incarnation.
        incarnation: u64,
    },
    /// An address that a membership cannot contain.
    #[error(transparent)]
    Address(#[from] MembershipError),
    /// An interrupted run gave the new cluster another name.
    #[error(
        "the interrupted run named the new cluster {begun}, not {wanted}; omit --new-cluster-id"
    )]
    OtherName {
        /// The name that it has.
        begun: String,
        /// The one that is wanted now.
        wanted: String,
    },
    /// Index or term are at the end of what a log can hold.
    #[error("{}: the log ends at entry {} of term {}, and no higher entry or term is possible", dir.display(), last.0, last.1)]
    NoRoom {
        /// The directory.
        dir: PathBuf,
        /// The last entry, with the highest term seen.
        last: (LogIndex, Term),
    },
    /// The engine could not be opened to make sure of an installed snapshot.
    #[error("{}: engine: {reason}; fix this, then run the command again", dir.display())]
    Engine {
        /// The directory.
        dir: PathBuf,
        /// Why not.
        reason: String,
    },
    /// The log could not be written.
    #[error("raft log: {0}; fix this, then run the command again")]
    Log(#[from] RaftLogError),
}

/// What the operator wants to be different in the new cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NewCluster {
    /// Its name; else the old one.
    pub cluster_id: Option<String>,
    /// The node's number as it was: checked against IDENTITY, and needed, with a name, where that
    /// cannot be read.
    pub node_id: Option<NodeId>,
    /// Where members will reach the node; else as it was.
    pub peer_address: Option<String>,
    /// Where clients will reach the node; else as it was.
    pub client_address: Option<String>,
    /// The region ends at this key, because another region has the keys from there on.
    pub range_end: Option<Vec<u8>>,
}

/// What there is, and what will be.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoveryPlan {
    /// Who the node was.
    pub before: ReplicaId,
    /// What it was in its cluster by its own log; `None`: no member, it was removed.
    pub role: Option<MemberRole>,
    /// Who it will be, and of which cluster.
    pub identity: Identity,
    /// The uid of the cluster that it was of; none if that was formed before clusters had one.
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
    /// The last entry in the engine's tables: committed up to here, at least.
    pub applied: (LogIndex, Term),
    /// The only member that there will be.
    pub member: Member,
    /// The keys from this one on are deleted, because another region has them.
    pub range_end: Option<Vec<u8>>,
}

/// A directory that is locked and was looked at. See the module.
pub struct Recovery {
    env: Env,
    dir: PathBuf,
    plan: RecoveryPlan,
    /// The membership at `plan.applied`, if the log must restart there.
    reset: Option<(LogIndex, Membership)>,
    /// An earlier run got as far as the log.
    logged: bool,
    _lock: Box<dyn LockGuard>,
}

impl Recovery {
    /// Locks `dir` and reads what is in it; the node is to come back as `new_incarnation` and as
    /// the cluster `new_cluster`, or as what an interrupted run drew. Changes nothing (but for a
    /// lock file, if there was none). Blocks.
    pub fn prepare(
        env: &Env,
        dir: &Path,
        (new_incarnation, new_cluster): (u64, ClusterUid),
        wishes: &NewCluster,
    ) -> Result<Self, RecoverError> {
        let no_data = |problem: &str| RecoverError::NoData {
            dir: dir.to_path_buf(),
            problem: problem.to_owned(),
        };
        let path = dir.join(NAME);
        if wishes.node_id.is_none() && !env.disk.exists(&path)? {
            return Err(no_data(
                "there is no IDENTITY file, so this is not a node's data directory. If the file is lost, use --node-id N and \
                 --new-cluster-id NAME",
            ));
        }
        let lock = identity::lock(&*env.disk, dir, |path| RecoverError::Locked { path })?;
        let file = read_identity(&*env.disk, &path, wishes)?;
        let resumed = file.recovering.is_some() && file.moving.is_none();
        let mut before = ReplicaId {
            node: file.identity.node_id,
            incarnation: file.recovering.unwrap_or(file.identity.incarnation),
        };
        let identity = match resumed {
            true => check_resumed(file.identity, wishes)?,
            false => new_identity(file.into_settled(&path)?, dir, new_incarnation, wishes)?,
        };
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
        let Found { image, applied, superseded } = Found::read(env, dir)?;
        let mut memberships = image.recovery.memberships.clone();
        let mut first = image.first_index();
        let mut last = image.last();
        if let Some(members) = &superseded {
            memberships = vec![members.clone()];
            first = applied.0.next();
            last = applied;
        }
        if memberships.iter().all(|(_, members)| members.is_empty()) {
            let given_up = given_up(&*env.disk, dir)?;
            return Err(no_data(&format!(
                "this node has never been a member of a cluster; it waits to be added{given_up}"
            )));
        }
        let hard_state = image.recovery.hard_state;
        let highest = hard_state.term.max(last.1);
        if last.0.0 >= MAX_STORED_INDEX || highest.0 > MAX_STORED_INDEX - RECOVERED_TERM_STEP {
            return Err(RecoverError::NoRoom { dir: dir.into(), last: (last.0, highest) });
        }
        let me = identity.replica();
        let newest = memberships.last().map(|(_, members)| members);
        if before.incarnation == UNKNOWN {
            // Also one that was removed.
            let mut newest_first = memberships.iter().rev();
            let member = newest_first.find_map(|(_, members)| members.member(before.node));
            let Some(member) = member else {
                return Err(no_data("the log has no member with this number; correct --node-id"));
            };
            before = member.replica;
        }
        let known = newest.and_then(|members| members.replica(me).or(members.replica(before)));
        let member = new_member(me, known, wishes)?;
        let logged = newest == Some(&only(&member));
        let old = memberships.iter().rfind(|(_, members)| members.replica(me).is_none());
        let (members_at, mut members) = old.cloned().unwrap_or_default();
        let old_cluster = image.recovery.cluster;
        let role = members.replica(before).map(|was| was.role);
        if role.is_some() {
            members.remove(before.node);
        }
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
            member,
            range_end: wishes.range_end.clone(),
        };
        let reset = superseded;
        Ok(Self { env: env.clone(), dir: dir.into(), plan, reset, logged, _lock: lock })
    }

    /// What there is, and what will be.
    #[must_use]
    pub const fn plan(&self) -> &RecoveryPlan {
        &self.plan
    }

    /// Does it. Blocks. After an error or a crash prepare again: what was begun is finished.
    pub fn carry_out(self) -> Result<RecoveryPlan, RecoverError> {
        let Self { env, dir, plan, reset, logged, _lock } = self;
        let settled = IdentityFile::settled(plan.identity.clone());
        if !plan.resumed {
            let recovering = Some(plan.before.incarnation);
            IdentityFile { recovering, ..settled.clone() }.write(&*env.disk, &dir)?;
        }
        match logged {
            // What an earlier run could not sync may be in the page cache only. Opening the log
            // writes it once more, durably.
            true => drop(RaftLog::open(&env, &dir.join("raft"), DEFAULT_SEGMENT_BYTES)?),
            false => write_log(&env, &dir, &plan, reset)?,
        }
        settled.write(&*env.disk, &dir)?;
        Ok(plan)
    }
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

/// Step 2: the last word of the old log, in a term of its own.
fn write_log(
    env: &Env,
    dir: &Path,
    plan: &RecoveryPlan,
    reset: Option<(LogIndex, Membership)>,
) -> Result<(), RecoverError> {
    if reset.is_some() {
        make_engine_durable(env, dir)?;
    }
    let term = Term(plan.highest.0 + RECOVERED_TERM_STEP);
    let at = (plan.last.0.next(), term);
    let reset = reset.map(|membership| (plan.applied, membership));
    let shrink = plan.range_end.clone().map(KeysChange::Shrink);
    Ok(append_alone(env, dir, plan.cluster, &plan.member, at, reset, shrink)?)
}

/// Appends to the log in `dir`, which restarts at `reset` if there is one, the entry that makes
/// `member` the only one, at this index and in this term; the log is of `cluster` then. `keys`
/// follows that entry. Durable when it returns.
pub(crate) fn append_alone(
    env: &Env,
    dir: &Path,
    cluster: ClusterUid,
    member: &Member,
    at: (LogIndex, Term),
    reset: Option<((LogIndex, Term), (LogIndex, Membership))>,
    keys: Option<KeysChange>,
) -> Result<(), RaftLogError> {
    let (mut log, _) = RaftLog::open(env, &dir.join("raft"), DEFAULT_SEGMENT_BYTES)?;
    if let Some((baseline, membership)) = reset {
        log.reset(baseline, membership);
    }
    let keys = keys.map(|change| WriteBatch::keys(&change).into_bytes().into());
    let payloads = std::iter::once(only(member).to_entry()).chain(keys).collect();
    append_entries(&mut log, cluster, at, payloads);
    log.close_blocking()
}

/// The log may restart only after a snapshot that survives every crash, and what was read of the
/// engine may be in the page cache only. Opening the engine writes everything that it relies on
/// once more, durably.
fn make_engine_durable(env: &Env, dir: &Path) -> Result<(), RecoverError> {
    let failed = |reason| RecoverError::Engine { dir: dir.into(), reason };
    let engine = Engine::open(env, EngineOptions::new(dir.join("engine")))
        .map_err(|error| failed(error.to_string()))?;
    match engine.read_only_reason() {
        None => Ok(()),
        Some(reason) => Err(failed(reason.to_owned())),
    }
}

/// What engine and log say, read only.
struct Found {
    image: LogImage,
    /// What the tables hold.
    applied: (LogIndex, Term),
    /// The membership at `applied`, when that came with a snapshot and the log does not reach it.
    superseded: Option<(LogIndex, Membership)>,
}

impl Found {
    fn read(env: &Env, dir: &Path) -> Result<Self, RecoverError> {
        let unreadable = |part, fault| RecoverError::Unreadable { dir: dir.into(), part, fault };
        let engine = Engine::open_to_look(env, EngineOptions::new(dir.join("engine")))
            .map_err(|error| unreadable("engine", error.into()))?;
        engine.check_tables().map_err(|error| unreadable("engine", error.into()))?;
        let image = LogImage::read(env, &dir.join("raft"))
            .map_err(|error| unreadable("raft log", error.into()))?;
        let applied = engine.applied();
        let installed = engine.installed_from_snapshot() == Some(applied);
        let rows = engine.each_internal_row().map(|row| row.map_err(Into::into));
        let replicated =
            Replicated::read(MAX_SESSIONS, rows).map_err(|fault| unreadable("engine", fault))?;
        let memberships = &image.recovery.memberships;
        let superseded = superseded(&image, applied, installed, &replicated, memberships)
            .map_err(|fault| unreadable("engine and raft log", fault.into()))?;
        Ok(Self { image, applied, superseded })
    }
}

/// IDENTITY; or what the operator says where that cannot be read, with an [`UNKNOWN`] incarnation.
fn read_identity(
    disk: &dyn Disk,
    path: &Path,
    wishes: &NewCluster,
) -> Result<IdentityFile, RecoverError> {
    let error = match IdentityFile::read(disk, path) {
        Ok(file) => {
            let old = &file.identity;
            let said = Identity { node_id: wishes.node_id.unwrap_or(old.node_id), ..old.clone() };
            old.check_is(&said, path)?;
            return Ok(file);
        }
        Err(error @ IdentityError::NewerVersion { .. }) => return Err(error.into()),
        Err(error) => error,
    };
    let (Some(node_id), Some(cluster_id)) = (wishes.node_id, wishes.cluster_id.clone()) else {
        return Err(RecoverError::Unknown { problem: error.to_string() });
    };
    let identity = Identity { cluster_id, node_id, incarnation: UNKNOWN, joining: false };
    Ok(IdentityFile::settled(identity))
}

fn new_identity(
    old: Identity,
    dir: &Path,
    incarnation: u64,
    wishes: &NewCluster,
) -> Result<Identity, RecoverError> {
    if old.incarnation == incarnation {
        return Err(RecoverError::SameIncarnation { dir: dir.into(), incarnation });
    }
    let cluster_id = wishes.cluster_id.clone().unwrap_or_else(|| old.cluster_id.clone());
    let new = Identity { cluster_id, incarnation, joining: false, ..old };
    new.check_settings()?;
    Ok(new)
}

/// The identity that an interrupted run wrote, if that is what is wanted now.
fn check_resumed(identity: Identity, wishes: &NewCluster) -> Result<Identity, RecoverError> {
    match &wishes.cluster_id {
        Some(other) if *other != identity.cluster_id => {
            Err(RecoverError::OtherName { begun: identity.cluster_id, wanted: other.clone() })
        }
        _ => Ok(identity),
    }
}

fn new_member(
    replica: ReplicaId,
    known: Option<&Member>,
    wishes: &NewCluster,
) -> Result<Member, RecoverError> {
    let address = |wish: &Option<String>, known: Option<&String>| {
        wish.as_ref().or(known).cloned().unwrap_or_default()
    };
    let member = Member {
        replica,
        role: MemberRole::Voter,
        peer_address: address(&wishes.peer_address, known.map(|m| &m.peer_address)),
        client_address: address(&wishes.client_address, known.map(|m| &m.client_address)),
    };
    member.check()?;
    Ok(member)
}

/// The cluster of this member alone.
fn only(member: &Member) -> Membership {
    let mut members = Membership::new();
    members.insert(member.clone());
    members
}
