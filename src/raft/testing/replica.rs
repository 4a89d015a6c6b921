//! [`Replica`]: one member of the test cluster, with its disk and its state machine.

use super::check::{ReplicaView, Up};
use super::disk::{Contents, DiskLog};
use super::machine::{Machine, Receiving, Transfer};
use crate::message::{Message, SnapshotReply};
use crate::{IoId, ProposeError, Raft, ReadId, Role};
use beachdb_base::{LogIndex, Membership, Nanos, ReplicaId, Term};
use std::collections::{BTreeMap, VecDeque};

/// Entries that raft asked to be read from the disk.
#[derive(Clone, Debug)]
pub struct Fetch {
    pub(super) to: ReplicaId,
    pub(super) session: u64,
    pub(super) lo: LogIndex,
    pub(super) hi: LogIndex,
    pub(super) max_bytes: usize,
}

/// A message that waits for a sync.
pub(super) struct GatedMessage {
    pub(super) after: IoId,
    /// The term right after the step that sent it.
    pub(super) said_in: Term,
    pub(super) message: Message,
}

/// One replica and its disk.
pub struct Replica {
    pub id: ReplicaId,
    /// `None`: it is down.
    pub raft: Option<Raft>,
    pub log: DiskLog,
    pub machine: Machine,
    /// The state on the disk.
    pub flushed: Machine,
    /// Its own time.
    pub clock: Nanos,
    /// The newest completed persist.
    pub(super) synced: IoId,
    /// Messages that wait for a sync.
    pub(super) held: Vec<GatedMessage>,
    /// The newest `Action::Apply`.
    pub to_apply: LogIndex,
    pub fetches: VecDeque<Fetch>,
    pub sending: BTreeMap<ReplicaId, Transfer>,
    pub(super) receiving: Option<(ReplicaId, Receiving)>,
    /// A complete snapshot and whom to tell.
    pub installing: Option<(ReplicaId, SnapshotReply, Machine)>,
    /// Reads that may be answered.
    pub ready: Vec<(ReadId, LogIndex)>,
    pub refused_reads: Vec<ReadId>,
    pub refused_proposals: Vec<ProposeError>,
    /// The last role that Raft has reported.
    pub told: (Role, Term),
}

impl Replica {
    pub fn new(id: ReplicaId, membership: Membership) -> Self {
        let membership = (LogIndex::ZERO, membership);
        let machine = Machine { membership: membership.clone(), ..Machine::default() };
        Self {
            id,
            raft: None,
            log: DiskLog::of(Contents { membership, ..Contents::default() }),
            flushed: machine.clone(),
            machine,
            clock: Nanos::ZERO,
            synced: IoId(0),
            held: Vec::new(),
            to_apply: LogIndex::ZERO,
            fetches: VecDeque::new(),
            sending: BTreeMap::new(),
            receiving: None,
            installing: None,
            ready: Vec::new(),
            refused_reads: Vec::new(),
            refused_proposals: Vec::new(),
            told: (Role::Follower, Term::ZERO),
        }
    }

    /// The checker's view of this replica.
    pub fn seen(&self) -> ReplicaView<'_> {
        let up = self.raft.as_ref().map(|raft| Up {
            role: raft.role(),
            term: raft.term(),
            commit: raft.commit(),
            membership: raft.membership(),
        });
        ReplicaView { id: self.id, up, log: &self.log, flushed: self.flushed.applied.0 }
    }

    /// Its raft; panics when it is down.
    pub fn raft(&self) -> &Raft {
        self.raft.as_ref().unwrap_or_else(|| panic!("{} is down", self.id))
    }
}
