//! [`Comparison`]: notices that the replica of another member differs from this one.
//!
//! Each pulse has two marks of the sender's [`Checksum`]. If this node has a mark at the same
//! entry, the revisions must be equal. If both sums have the same origin, these must be equal too.
//! A follower adopts the origin of its leader, because its data comes from there.
//!
//! The file `CHECKSUM` keeps the sum across a restart. A restart replays only the entries after the
//! last flush, so the file must cover all flushed entries. The node writes it when a flush begins,
//! and again afterwards, because a full disk may fail the first write.
//!
//! Invariant: the result is only reported. It stops no node.

use crate::replica::Replica;
use crate::replica::apply::checksum::Checksum;
use crate::replica::disk::note::{self, Note};
use crate::requests::context::Context;
use beachdb_base::{LogIndex, ReplicaId, SequenceNumber};
use beachdb_proto::documents::ReplicasStatus;
use beachdb_proto::{Digest, Mark};
use beachdb_raft::LogView;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Serialize, Deserialize)]
struct ChecksumFile {
    incarnation: u64,
    origin: u64,
    index: u64,
    revision: u64,
    sum: u64,
}

impl Note for ChecksumFile {
    const NAME: &str = note::CHECKSUM;
}

/// What is known about the replica of one other member.
#[derive(Debug, Default)]
struct Other {
    /// Its last digest, whose entries this node may not have applied yet.
    digest: Option<Digest>,
    /// The result of the last comparison.
    is_equal: Option<bool>,
}

/// The comparisons with all other members.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    others: BTreeMap<ReplicaId, Other>,
    /// The frozen entry, the flushed one, and the origin with which the file was last written.
    saved: [LogIndex; 3],
}

impl Comparison {
    /// Continues the stored sum if its index is between the last flush and the log's end. Blocks.
    pub fn resume(&mut self, replica: &mut Replica) {
        let applied = replica.machine().applied().0;
        if let Some(ChecksumFile { incarnation, origin, index, revision, sum }) =
            note::read(replica)
            && incarnation == replica.id().incarnation
            && (applied..=replica.log().last().0).contains(&LogIndex(index))
        {
            let newest = Mark { index: LogIndex(index), revision: SequenceNumber(revision), sum };
            replica.apply.checksum = Checksum::resumed(LogIndex(origin), newest);
        }
        self.saved = [applied, applied, replica.apply.checksum.origin()];
    }

    /// Writes the file when a flush begins or ends, or the origin changes.
    pub fn end_turn(&mut self, cx: &mut Context) {
        let (machine, checksum) = (cx.replica.machine(), &cx.replica.apply.checksum);
        let state = [machine.frozen_index(), machine.flushed_applied().0, checksum.origin()];
        if std::mem::replace(&mut self.saved, state) == state {
            return;
        }

        let Digest { origin, marks: [_, newest] } = checksum.digest();
        let file = ChecksumFile {
            incarnation: cx.replica.id().incarnation,
            origin: origin.0,
            index: newest.index.0,
            revision: newest.revision.0,
            sum: newest.sum,
        };
        note::write_later(&cx.replica, file);
    }

    /// Takes the digest in a pulse.
    pub fn receive(&mut self, replica: &mut Replica, from: ReplicaId, digest: Digest) {
        let members = replica.raft().membership();
        self.others.retain(|other, _| members.replica(*other).is_some());
        if members.replica(from).is_none() {
            return;
        }

        // This node may have reached the entries of the previous digest in the meantime.
        let other = self.others.entry(from).or_default();
        let previous = other.digest.replace(digest).filter(|it| it.origin == digest.origin);
        let marks = previous.into_iter().chain([digest]).flat_map(|it| it.marks);
        let checksum = &replica.apply.checksum;
        let pairs = marks.filter_map(|theirs| Some((checksum.mark_at(theirs.index)?, theirs)));
        let Some((own, theirs)) = pairs.max_by_key(|(own, _)| own.index) else { return };

        let has_same_origin = checksum.origin() == digest.origin;
        let is_equal =
            own.revision == theirs.revision && (own.sum == theirs.sum || !has_same_origin);
        if is_equal && !has_same_origin && replica.raft().leader() == Some(from) {
            replica.apply.checksum.adopt(digest.origin, theirs.sum.wrapping_sub(own.sum));
        }

        if other.is_equal.replace(is_equal) != Some(false) && !is_equal {
            log::error!(
                "cluster: the data of another member differs, run beachctl doctor node={} index={} \
                 revision={} own_revision={}",
                from.node,
                own.index,
                theirs.revision,
                own.revision
            );
        }
    }

    pub fn status(&self, replica: &Replica) -> ReplicasStatus {
        let members = replica.raft().membership();
        let with_result = |is_equal: bool| {
            let others = self.others.iter().filter(move |(_, it)| it.is_equal == Some(is_equal));
            others.map(|(other, _)| *other).filter(|other| members.replica(*other).is_some())
        };
        let is_majority = |group: Vec<ReplicaId>| {
            2 * group.into_iter().filter(|it| members.is_voter(*it)).count() > members.voter_count()
        };

        let differs_from: Vec<u64> = with_result(false).map(|other| other.node.0).collect();
        let outliers = if is_majority(with_result(true).chain([replica.id()]).collect()) {
            differs_from.clone()
        } else if is_majority(with_result(false).collect()) {
            vec![replica.id().node.0]
        } else {
            Vec::new()
        };
        ReplicasStatus { differs_from, outliers }
    }
}
