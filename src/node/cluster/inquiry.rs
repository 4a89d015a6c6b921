//! [`Inquiry`]: keeps separately restored members from serving separate clusters.
//!
//! A node that is restored without a list of members knows no other node from its flags. However,
//! its backup has the old members. If the node has the address of one of them, it asks the others
//! whether they are *rivals* before it serves. A rival runs a cluster with the same name that was
//! made from the [same data](crate::replica::lineage), and in which the asking node is no member.
//! The question is a [survey](super::survey).
//!
//! | The asked node | Result |
//! |---|---|
//! | is down, is blank, or is in the old cluster or an unrelated one | The asking node serves |
//! | is a rival | The asking node is in conflict |
//! | is asking too | The one with the higher number is in conflict |
//!
//! An old member that was unreachable may be a rival too. So the node repeats its question, even
//! after a restart, until the address belongs to its own cluster or to an unrelated one. Both sides
//! [report](super::rivals) a second cluster that serves.
//!
//! Invariant: an inquiry never stops a node that serves, because its clients may have written.

use super::rivals::Rivals;
use crate::Action;
use crate::replica::Replica;
use crate::replica::disk::note::{self, Note};
use crate::requests::barrier;
use crate::requests::context::Context;
use beachdb_base::{ClusterUid, Member, Nanos, NodeId};
use beachdb_env::IoResult;
use beachdb_proto::{Asker, Survey, SurveyReply};
use serde::{Deserialize, Serialize};

/// The token of an inquiry's handshakes. Those of other probes begin at 1.
pub(crate) const TOKEN: u64 = 0;
/// How long the node waits for a machine that does not answer.
const PATIENCE_NS: u64 = 1_500_000_000;
/// The pause between the rounds of a node that serves.
const REPEAT_NS: u64 = 10_000_000_000;

/// The members of the backup, as the file `INQUIRY` has them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct OldMembers {
    /// The number and the incarnation of each one.
    source: Vec<(u64, u64)>,
    /// The number and the peer address of each one that may still be a rival.
    absent: Vec<(u64, String)>,
}

impl Note for OldMembers {
    const NAME: &str = note::INQUIRY;
}

impl OldMembers {
    /// The log is not applied yet, so the rows have the members of the backup. A node that has none
    /// of their addresses asks no member. So a trial restore never calls the real cluster.
    fn of_backup(replica: &Replica) -> Self {
        let (rows, address) = (replica.rows(), &replica.config().peer_address);
        let Some((_, members)) = rows.members() else { return Self::default() };
        let place = |it: &Member| (it.replica.node.0, rows.roster().peer_address(it).to_owned());
        let (own, absent): (Vec<_>, Vec<_>) =
            members.members().map(place).partition(|(_, at)| at == address);
        if own.is_empty() || address.is_empty() || !replica.is_alone() {
            return Self::default();
        }

        let source = members.members().map(|it| (it.replica.node.0, it.replica.incarnation));
        Self { source: source.collect(), absent }
    }
}

/// The questions of a restored node.
#[derive(Debug, Default)]
pub(crate) struct Inquiry {
    old: OldMembers,
    /// The time of the last round of this process.
    asked_at: Option<Nanos>,
    unanswered: usize,
}

/// Records and logs a node that serves the same data in another cluster.
pub(super) fn report_rival(cx: &Context, rivals: &mut Rivals, address: &str, uid: ClusterUid) {
    if rivals.note(cx.now, address, uid) {
        log::error!(
            "cluster: an old member runs another cluster with the same name, and both accept \
             writes; stop the nodes of one cluster, but keep their data, which may have new writes \
             at={address}"
        );
    }
}

/// The inquiry ends in a conflict.
pub(super) fn yield_to(cx: &mut Context, rival: NodeId) {
    cx.replica.lifecycle_mut().end_inquiry(Some(rival));
    let reason = barrier::reason(&cx.replica).unwrap_or_default();
    log::error!("cluster: not serving because of a conflict reason={reason:?}");
}

impl Inquiry {
    /// Continues the inquiry of an earlier start, or begins that of a newly restored node. Blocks.
    pub fn open(replica: &Replica) -> IoResult<Self> {
        if let Some(old) = note::read(replica) {
            return Ok(Self { old, ..Self::default() });
        }
        if !replica.lifecycle().is_inquiring() {
            return Ok(Self::default());
        }

        let old = OldMembers::of_backup(replica);
        if !old.absent.is_empty() {
            note::write(replica, old.clone())?;
        }
        Ok(Self { old, ..Self::default() })
    }

    /// The members of the backup that this node has restored.
    pub fn source(&self) -> &[(u64, u64)] {
        &self.old.source
    }

    pub const fn asks_anybody(&self) -> bool {
        !self.old.absent.is_empty()
    }

    /// The question for each old member.
    pub fn question(&self, replica: &Replica) -> Survey {
        let serves = replica.lifecycle().barrier().is_none();
        let asker = Asker {
            node: replica.id().node.0,
            incarnation: replica.id().incarnation,
            cluster: replica.identity().cluster_id.clone(),
            address: replica.config().peer_address.clone(),
            serving_uid: serves.then_some(replica.cluster_uid().0),
        };
        Survey { asker: Some(asker), source: self.old.source.clone(), ..Survey::default() }
    }

    /// Takes the answer of the node at the `address` of the old `member`.
    pub fn take_reply(
        &mut self,
        cx: &mut Context,
        rivals: &mut Rivals,
        (member, address): (NodeId, &str),
        reply: &SurveyReply,
    ) {
        let (uid, is_rival) = (ClusterUid(reply.uid), reply.is_rival == Some(true));
        if uid == cx.replica.cluster_uid() || cx.replica.state().is_out_of_service() {
            return;
        }

        // The old cluster is no rival, but clients may confuse the two in the same way.
        let has_same_name = reply.cluster == cx.replica.identity().cluster_id;
        let serves_same_data = has_same_name && reply.has_leader && reply.is_related == Some(true);
        if is_rival && cx.replica.lifecycle().is_inquiring() {
            yield_to(cx, member);
        } else if is_rival || serves_same_data && reply.state != "restored" {
            report_rival(cx, rivals, address, uid);
        } else if reply.is_related == Some(false) && reply.has_leader {
            // A node that waits to be added could still become a rival, but this one cannot.
            self.forget(cx, address);
        }
    }

    fn forget(&mut self, cx: &mut Context, address: &str) {
        if self.old.absent.extract_if(.., |(_, at)| at == address).count() > 0 {
            note::write_later(&cx.replica, self.old.clone());
        }
    }

    fn ask(&mut self, cx: &mut Context) {
        self.asked_at = Some(cx.now);
        self.unanswered = self.old.absent.len();
        for (node, address) in self.old.absent.iter().cloned() {
            cx.out.push(Action::Introduce { token: TOKEN, node: NodeId(node), address });
        }
    }

    fn ask_again(&mut self, cx: &mut Context) {
        let (members, roster) = (cx.replica.raft().membership(), cx.replica.rows().roster());
        let joined: Vec<String> =
            members.members().map(|it| roster.peer_address(it).into()).collect();
        for address in joined {
            self.forget(cx, &address);
        }
        self.ask(cx);
    }

    /// One of the handshakes has ended.
    pub const fn answered(&mut self) {
        self.unanswered = self.unanswered.saturating_sub(1);
    }

    /// When the node asks, or stops waiting for the answers.
    fn due_at(&self, cx: &Context) -> Option<Nanos> {
        let asks = self.asks_anybody() && !cx.replica.state().is_out_of_service();
        match self.asked_at {
            Some(at) if cx.replica.lifecycle().is_inquiring() => {
                Some(if self.unanswered == 0 { at } else { at.plus(PATIENCE_NS) })
            }
            Some(at) if asks => Some(at.plus(REPEAT_NS)),
            None if asks => Some(Nanos::ZERO),
            _ => None,
        }
    }

    pub fn end_turn(&mut self, cx: &mut Context) {
        let Some(at) = self.due_at(cx) else { return };
        if cx.now < at {
            return cx.wake_at(at);
        }
        // The next turn plans the step after this one.
        cx.wake_at(cx.now);

        if !cx.replica.lifecycle().is_inquiring() {
            self.ask_again(cx);
        } else if self.asked_at.is_none() {
            self.ask(cx);
        } else {
            cx.replica.lifecycle_mut().end_inquiry(None);
        }
    }
}
