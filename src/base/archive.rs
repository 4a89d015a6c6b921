//! The requests of an archiver, and their replies. The crate `archive` writes the files.
//!
//! Layout: `proto-spec/archive.md`.

use crate::batch::RESERVED_KEY_PREFIX;
use crate::hash::key_hash;
use crate::reader::Reader;
use crate::{ClusterUid, LogIndex, SequenceNumber, Term, varint};

/// A reply with entries ends with the first entry that reaches this length.
pub const PAGE_BYTES: usize = 1 << 20;

const NAME: &[u8] = b"archive";
const REPORT: u8 = 1;
const ENTRIES: u8 = 2;

const HAS_LEADER: u8 = 1;
const IS_SPLIT: u8 = 2;

/// A request of an archiver. It is sent as a GET of a reserved key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum ArchiveRead {
    /// The value is the node's [`LogState`].
    Report(Report),
    /// The value has the first [entries](put_entry) from `from` to `through`.
    Entries { uid: ClusterUid, from: LogIndex, through: LogIndex },
}

/// The progress of an archiver.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// The cluster that it archives. The nodes of other clusters ignore the report.
    pub uid: ClusterUid,
    /// Identifies its archive. With 0, it reports nothing, and only asks for the state.
    pub archive: u64,
    /// It needs the entries after this one. With 0, it needs those after its next base.
    pub stored: LogIndex,
    /// A restore would have the data of all entries up to this one.
    pub archived: LogIndex,
}

impl ArchiveRead {
    /// The key of its GET.
    #[must_use]
    pub fn key(self) -> Vec<u8> {
        let (kind, numbers) = match self {
            Self::Report(Report { uid, archive, stored, archived }) => {
                (REPORT, vec![uid.0, archive, stored.0, archived.0])
            }
            Self::Entries { uid, from, through } => (ENTRIES, vec![uid.0, from.0, through.0]),
        };
        let mut key = [RESERVED_KEY_PREFIX, NAME, &[kind]].concat();
        key.extend(numbers.into_iter().flat_map(u64::to_be_bytes));
        key
    }

    /// `None` for any other key.
    #[must_use]
    #[inline]
    pub fn of_key(key: &[u8]) -> Option<Self> {
        Self::decode(key.strip_prefix(RESERVED_KEY_PREFIX)?.strip_prefix(NAME)?)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (kind, mut rest) = bytes.split_first()?;
        let read = match *kind {
            REPORT => {
                let [uid, archive, stored, archived] = take_numbers(&mut rest)?;
                let (stored, archived) = (LogIndex(stored), LogIndex(archived));
                Self::Report(Report { uid: ClusterUid(uid), archive, stored, archived })
            }
            ENTRIES => {
                let [uid, from, through] = take_numbers(&mut rest)?;
                let (from, through) = (LogIndex(from), LogIndex(through));
                Self::Entries { uid: ClusterUid(uid), from, through }
            }
            _ => return None,
        };
        rest.is_empty().then_some(read)
    }
}

/// Takes numbers of 8 bytes each from the front of `bytes`.
pub fn take_numbers<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    let (numbers, _) = bytes.split_off(..8 * N)?.as_chunks();
    Some(std::array::from_fn(|at| u64::from_be_bytes(numbers[at])))
}

/// A running sum over the entries of a log. A cluster that was reset to old disk images keeps its
/// uid, and repeats its terms and revisions, so only this sum tells its two histories apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Fingerprint {
    /// The sum covers the entries after this one. Sums with different origins prove nothing.
    pub origin: LogIndex,
    /// Modulo 2^64.
    pub sum: u64,
}

impl Fingerprint {
    /// Adds the next entry. The odd factor makes the sum depend on the order of the entries.
    #[inline]
    pub fn add(&mut self, index: LogIndex, payload: &[u8]) {
        self.sum = self.sum.wrapping_add(key_hash(payload).wrapping_mul(index.0 << 1 | 1));
    }

    /// Whether two fingerprints of the same index prove that the logs differ.
    #[must_use]
    pub fn contradicts(self, other: Self) -> bool {
        self.origin == other.origin && self.sum != other.sum
    }
}

/// The state of a cluster after one entry of its log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Position {
    /// The cluster.
    pub uid: ClusterUid,
    /// The entry, which is committed.
    pub index: LogIndex,
    /// The last sequence number after it.
    pub revision: SequenceNumber,
    /// It was a node's last applied entry at this time, in milliseconds since 1970.
    pub unix_ms: u64,
    /// The fingerprint of the log up to and including the entry.
    pub fingerprint: Fingerprint,
}

impl Position {
    /// Its bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let Self { uid, index, revision, unix_ms, fingerprint: Fingerprint { origin, sum } } =
            *self;
        [uid.0, index.0, revision.0, unix_ms, origin.0, sum].map(u64::to_be_bytes).concat()
    }

    /// Takes a position from the front of `bytes`.
    pub fn take(bytes: &mut &[u8]) -> Option<Self> {
        let [uid, index, revision, unix_ms, origin, sum] = take_numbers(bytes)?;
        let (index, revision) = (LogIndex(index), SequenceNumber(revision));
        let fingerprint = Fingerprint { origin: LogIndex(origin), sum };
        Some(Self { uid: ClusterUid(uid), index, revision, unix_ms, fingerprint })
    }
}

/// What one node can give to an archiver.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogState {
    /// Its last applied entry.
    pub applied: Position,
    /// Whether it knows a leader.
    pub has_leader: bool,
    /// Whether the cluster has several regions.
    pub is_split: bool,
    /// The client addresses of the members, as far as the node knows them.
    pub members: Vec<String>,
}

impl LogState {
    /// Its bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.applied.encode();
        out.push((u8::from(self.has_leader) * HAS_LEADER) | (u8::from(self.is_split) * IS_SPLIT));
        for address in &self.members {
            varint::put_slice(&mut out, address.as_bytes());
        }
        out
    }

    /// `None` if the bytes are not a state.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let applied = Position::take(&mut bytes)?;
        let mut r = Reader::new(bytes);
        let flags = r.byte().ok()?;
        let mut members = Vec::new();
        while r.remaining() > 0 {
            members.push(str::from_utf8(r.slice(|_| Ok(())).ok()?).ok()?.to_owned());
        }
        let (has_leader, is_split) = (flags & HAS_LEADER != 0, flags & IS_SPLIT != 0);
        Some(Self { applied, has_leader, is_split, members })
    }
}

/// Appends an entry to a page. Its index follows from its place.
pub fn put_entry(page: &mut Vec<u8>, term: Term, payload: &[u8]) {
    varint::put_u64(page, term.0);
    varint::put_slice(page, payload);
}

/// Takes the first entry from a page; `None` if the page does not begin with a whole one.
pub fn take_entry<'a>(page: &mut &'a [u8]) -> Option<(Term, &'a [u8])> {
    let mut r = Reader::new(page);
    let entry = (Term(r.number().ok()?), r.slice(|_| Ok(())).ok()?);
    *page = &page[r.offset()..];
    Some(entry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_round_trip_as_keys() {
        let (uid, from, through) = (ClusterUid(7), LogIndex(8), LogIndex(1 << 40));
        let report = Report { uid, archive: 3, stored: through, archived: from };
        for read in [ArchiveRead::Report(report), ArchiveRead::Entries { uid, from, through }] {
            let key = read.key();
            assert_eq!(ArchiveRead::of_key(&key), Some(read));
            assert!((0..key.len()).all(|len| ArchiveRead::of_key(&key[..len]).is_none()));
            assert_eq!(ArchiveRead::of_key(&[key, vec![0]].concat()), None);
        }
    }

    #[test]
    fn state_round_trips() {
        let (index, revision) = (LogIndex(9), SequenceNumber(12));
        let fingerprint = Fingerprint { origin: LogIndex(4), sum: u64::MAX };
        let state = LogState {
            applied: Position { uid: ClusterUid(7), index, revision, unix_ms: 1_000, fingerprint },
            has_leader: false,
            is_split: true,
            members: vec!["a:1".into(), "b:2".into()],
        };
        assert_eq!(LogState::decode(&state.encode()), Some(state));
    }
}
