//! The five state slots of the Raft log, and its errors.
//!
//! Layout: `proto-spec/wal.md`, *Contents of each log*.

use super::CommitRecord;
use beachdb_base::{ClusterUid, LogIndex, Membership, NodeId, ReplicaId, Term};
use beachdb_raft::HardState;
use beachdb_wal::WalError;
use std::path::PathBuf;

/// The slot of the hard state.
pub const SLOT_HARD_STATE: u64 = 1;
/// The slot of the baseline.
pub const SLOT_BASELINE: u64 = 2;
/// The slot of the membership in force at the baseline.
pub const SLOT_MEMBERSHIP: u64 = 3;
/// The slot of the cluster that the log belongs to.
pub const SLOT_CLUSTER: u64 = 4;
/// The slot that says how far the log is committed.
pub const SLOT_COMMIT: u64 = 5;
/// Bytes of its payload.
pub const COMMIT_RECORD_BYTES: usize = 24;
/// The format of all five, in `aux`.
pub const STATE_FORMAT: u64 = 1;

/// A failed Raft log operation. Except [`WalError::DiskFull`] all are final: stop the process.
#[derive(Debug, thiserror::Error)]
pub enum RaftLogError {
    /// The record log below failed.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// Entries are missing, though every record is whole: a segment file was removed, or files of
    /// two logs mixed.
    #[error(
        "{}: the Raft log is not contiguous: expected entry {expected}, found {found}; a segment is missing or \
         belongs to another log; put the right one back, or restore the directory from a backup; on a member of a \
         cluster, run beachd rejoin instead", dir.display()
    )]
    Gap {
        /// The log's directory.
        dir: PathBuf,
        /// The index that should follow.
        expected: LogIndex,
        /// The index that was found instead.
        found: LogIndex,
    },
    /// A state record that this version does not understand.
    #[error(
        "{}: state slot {slot}: expected {expected}, found format {format} with {len} bytes; \
         start the version that wrote it", dir.display()
    )]
    State {
        /// The log's directory.
        dir: PathBuf,
        /// The slot.
        slot: u64,
        /// What was expected.
        expected: &'static str,
        /// The record's format number.
        format: u64,
        /// Its length.
        len: usize,
    },
    /// Entries that were to be read back have been released meanwhile.
    #[error("entries from {lo} on were released while they were being read")]
    Released {
        /// The first one wanted.
        lo: LogIndex,
    },
}

impl RaftLogError {
    /// Data on disk is not what was written.
    #[must_use]
    pub const fn is_corruption(&self) -> bool {
        match self {
            Self::Wal(error) => error.is_corruption(),
            Self::Gap { .. } | Self::State { .. } => true,
            Self::Released { .. } => false,
        }
    }
}

fn encode_words(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_be_bytes()).collect()
}

/// The numbers of a state record that consists of exactly `N` of them.
fn decode_words<const N: usize>(aux: u64, payload: &[u8]) -> Option<[u64; N]> {
    let (words, []) = payload.as_chunks() else { return None };
    let words = <[_; N]>::try_from(words).ok().filter(|_| aux == STATE_FORMAT)?;
    Some(words.map(u64::from_be_bytes))
}

/// The payload of the hard state.
#[must_use]
pub fn encode_hard_state(state: HardState) -> Vec<u8> {
    let vote = state.vote.unwrap_or_default();
    encode_words(&[state.term.0, state.vote.is_some().into(), vote.node.0, vote.incarnation])
}

/// The hard state in a record's payload; `None` when it is not one.
#[must_use]
pub fn decode_hard_state(aux: u64, payload: &[u8]) -> Option<HardState> {
    let (term, vote) = match decode_words(aux, payload)? {
        [term, 0, 0, 0] => (term, None),
        [term, 1, node, incarnation] => (term, Some(ReplicaId { node: NodeId(node), incarnation })),
        _ => return None,
    };
    Some(HardState { term: Term(term), vote })
}

/// The payload of the baseline.
#[must_use]
pub fn encode_baseline((index, term): (LogIndex, Term)) -> Vec<u8> {
    encode_words(&[index.0, term.0])
}

/// The baseline in a record's payload; `None` when it is not one.
#[must_use]
pub fn decode_baseline(aux: u64, payload: &[u8]) -> Option<(LogIndex, Term)> {
    let [index, term] = decode_words(aux, payload)?;
    Some((LogIndex(index), Term(term)))
}

/// The payload of the commit record.
#[must_use]
pub fn encode_commit(CommitRecord { commit, last: (index, term) }: CommitRecord) -> Vec<u8> {
    encode_words(&[commit.0, index.0, term.0])
}

/// The commit record in a record's payload; `None` when it is not one.
#[must_use]
pub fn decode_commit(aux: u64, payload: &[u8]) -> Option<CommitRecord> {
    let [commit, index, term] = decode_words(aux, payload)?;
    Some(CommitRecord { commit: LogIndex(commit), last: (LogIndex(index), Term(term)) })
}

/// The payload of the cluster.
#[must_use]
pub const fn encode_cluster(cluster: ClusterUid) -> [u8; 8] {
    cluster.0.to_be_bytes()
}

/// The cluster in a record's payload; `None` when it is not one.
#[must_use]
pub fn decode_cluster(aux: u64, payload: &[u8]) -> Option<ClusterUid> {
    let [uid] = decode_words(aux, payload)?;
    Some(ClusterUid(uid)).filter(|cluster| !cluster.is_none())
}

/// The payload of the membership in force at the baseline and the index of the entry that set it.
#[must_use]
pub fn encode_membership(index: LogIndex, membership: &Membership) -> Vec<u8> {
    [index.0.to_be_bytes().as_slice(), &membership.encode()].concat()
}

/// The membership in a record's payload; `None` when it is not one.
#[must_use]
pub fn decode_membership(aux: u64, payload: &[u8]) -> Option<(LogIndex, Membership)> {
    let (index, membership) = payload.split_first_chunk().filter(|_| aux == STATE_FORMAT)?;
    Some((LogIndex(u64::from_be_bytes(*index)), Membership::decode(membership).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_round_trip_and_others_are_refused() {
        let bytes = encode_cluster(ClusterUid(0xbeac));
        assert_eq!(decode_cluster(STATE_FORMAT, &bytes), Some(ClusterUid(0xbeac)));
        assert_eq!(decode_cluster(2, &bytes), None);
        assert_eq!(decode_cluster(STATE_FORMAT, &bytes[1..]), None);
        assert_eq!(decode_cluster(STATE_FORMAT, &[0; 8]), None);
        for vote in [None, Some(ReplicaId { node: NodeId(3), incarnation: 7 })] {
            let state = HardState { term: Term(9), vote };
            let bytes = encode_hard_state(state);
            assert_eq!(decode_hard_state(STATE_FORMAT, &bytes), Some(state));
            assert_eq!(decode_hard_state(2, &bytes), None);
            assert_eq!(decode_hard_state(STATE_FORMAT, &bytes[1..]), None);
        }
        let mut odd = encode_hard_state(HardState::default());
        odd[15] = 2;
        assert_eq!(decode_hard_state(STATE_FORMAT, &odd), None);
        let record = CommitRecord { commit: LogIndex(4), last: (LogIndex(9), Term(2)) };
        assert_eq!(decode_commit(STATE_FORMAT, &encode_commit(record)), Some(record));
        assert_eq!(decode_commit(2, &encode_commit(record)), None);
        assert_eq!(decode_commit(STATE_FORMAT, &[0; 23]), None);
        let baseline = (LogIndex(4), Term(2));
        assert_eq!(decode_baseline(STATE_FORMAT, &encode_baseline(baseline)), Some(baseline));
        assert_eq!(decode_baseline(STATE_FORMAT, &[0; 15]), None);
        let voter = ReplicaId { node: NodeId(3), incarnation: 7 };
        for membership in [Membership::new(), Membership::of_voters([voter])] {
            let bytes = encode_membership(LogIndex(4), &membership);
            assert_eq!(decode_membership(2, &bytes), None);
            for cut in 0..bytes.len() {
                assert_eq!(decode_membership(STATE_FORMAT, &bytes[..cut]), None, "{cut}");
            }
            let expected = Some((LogIndex(4), membership));
            assert_eq!(decode_membership(STATE_FORMAT, &bytes), expected);
        }
    }
}
