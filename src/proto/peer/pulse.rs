//! PULSE: a member's report on its health, and its measurement of a link.

use super::decode::check_header;
use crate::body::put_u64s;
use crate::frame::{self, EncodeTooLarge, HEADER_BYTES, parse_header};
use beachdb_base::{LogIndex, Nanos, SequenceNumber, Term};

const OPCODE: u8 = 0x52;
const ROWS: usize = 10;
const DIGEST_ROWS: usize = 7;
const STRAIN_ROWS: usize = 2;

/// A member's disk space for puts, and the space that it asks its followers to free.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FreeSpace {
    /// The bytes of puts that it can store after its last applied entry.
    pub bytes: u64,
    /// The size of a large put that it has recently refused because a majority lacked space; 0 if
    /// there is none.
    pub wanted_bytes: u64,
}

/// The worst conditions that a follower's clients have recently had.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Strain {
    /// The delay from its lag, its link to the leader, or its event loop.
    pub delay_ns: u64,
    /// The share of lost packets on its link to the leader.
    pub loss_percent: u64,
}

/// The state of a replica after it has applied one entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Mark {
    /// That entry.
    pub index: LogIndex,
    /// The last sequence number.
    pub revision: SequenceNumber,
    /// The checksum of the entries up to this one.
    pub sum: u64,
}

/// The marks by which members compare their replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Digest {
    /// The checksums cover the entries after this one.
    pub origin: LogIndex,
    /// The last mark that every member keeps for a while, and the newest one.
    pub marks: [Mark; 2],
}

impl Digest {
    fn to_rows(self) -> [u64; DIGEST_ROWS] {
        let Self { origin, marks: [a, b] } = self;
        [origin.0, a.index.0, a.revision.0, a.sum, b.index.0, b.revision.0, b.sum]
    }

    fn from_rows(rows: [u64; DIGEST_ROWS]) -> Self {
        let mark = |at: usize| Mark {
            index: LogIndex(rows[at]),
            revision: SequenceNumber(rows[at + 1]),
            sum: rows[at + 2],
        };
        Self { origin: LogIndex(rows[0]), marks: [mark(1), mark(4)] }
    }
}

/// What a member reports to each other member, five times in an election timeout.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Pulse {
    /// The sender's clock.
    pub sent_at: Nanos,
    /// `sent_at` of the receiver's last pulse that has arrived; 0: none.
    pub echo: Nanos,
    /// The time since that pulse arrived.
    pub held_ns: u64,
    /// The last entry that the sender has applied.
    pub applied: LogIndex,
    /// How long a sync of its log takes.
    pub sync_ns: u64,
    /// The number of voters that it reaches, including itself.
    pub reach: u64,
    /// Its distance to a majority of the voters.
    pub distance_ns: u64,
    /// It has moved the leadership, and no further move may begin for this time.
    pub rest_ns: u64,
    /// The last term whose leader an operator has chosen.
    pub chosen_term: Term,
    /// It follows a leader, and serves reads and writes.
    pub serves: bool,
    /// It would accept the leadership.
    pub may_lead: bool,
    /// Parts of a large frame from the receiver are arriving.
    pub is_receiving: bool,
    /// No client has waited for its state since its last pulse.
    pub is_idle: bool,
    /// The last checksums of its state.
    pub digest: Option<Digest>,
    /// The delay and the losses on its link to the leader.
    pub strain: Option<Strain>,
    /// Its election timeout. It is sent only after a strain.
    pub election_timeout_ns: Option<u64>,
    /// Its free disk space. It is sent only after an election timeout.
    pub free_space: Option<FreeSpace>,
}

impl Pulse {
    /// Appends the frame to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), EncodeTooLarge> {
        let rows: [u64; ROWS] = [
            self.sent_at.0,
            self.echo.0,
            self.held_ns,
            self.applied.0,
            self.sync_ns,
            self.reach,
            self.distance_ns,
            self.rest_ns,
            self.chosen_term.0,
            u64::from(self.serves)
                | u64::from(self.may_lead) << 1
                | u64::from(self.is_receiving) << 2
                | u64::from(self.is_idle) << 3,
        ];
        let open = frame::begin(out, OPCODE, 0, 0, 0);
        put_u64s(out, rows);
        if let Some(digest) = self.digest {
            put_u64s(out, digest.to_rows());
        }
        if let Some(Strain { delay_ns, loss_percent }) = self.strain {
            put_u64s(out, [delay_ns, loss_percent]);
        }
        if let Some(ns) = self.strain.and(self.election_timeout_ns) {
            out.extend_from_slice(&ns.to_be_bytes());
            if let Some(FreeSpace { bytes, wanted_bytes }) = self.free_space {
                put_u64s(out, [bytes, wanted_bytes]);
            }
        }
        open.finish(out)
    }

    /// Decodes a complete frame whose checksum was checked; `None` if it is no valid pulse.
    #[must_use]
    pub fn decode(frame: &[u8]) -> Option<Self> {
        let header = parse_header(frame.first_chunk()?);
        if header.opcode != OPCODE || check_header("PULSE", &header, false).is_err() {
            return None;
        }

        let (rows, []) = frame[HEADER_BYTES..].as_chunks() else { return None };
        let (rows, further) = rows.split_first_chunk::<ROWS>()?;
        let (digest, further) = match further.split_first_chunk::<DIGEST_ROWS>() {
            Some((rows, rest)) => (Some(Digest::from_rows(rows.map(u64::from_be_bytes))), rest),
            None => (None, further),
        };
        let (strain, further) = match further.split_first_chunk::<STRAIN_ROWS>() {
            Some((rows, rest)) => {
                let [delay_ns, loss_percent] = rows.map(u64::from_be_bytes);
                (Some(Strain { delay_ns, loss_percent }), rest)
            }
            None => (None, further),
        };
        let (election_timeout_ns, free_space) = match (strain, further) {
            (_, []) => (None, None),
            (Some(_), [row]) => (Some(u64::from_be_bytes(*row)), None),
            (Some(_), &[timeout, bytes, wanted]) => {
                let [ns, bytes, wanted_bytes] = [timeout, bytes, wanted].map(u64::from_be_bytes);
                (Some(ns), Some(FreeSpace { bytes, wanted_bytes }))
            }
            _ => return None,
        };
        let [
            sent_at,
            echo,
            held_ns,
            applied,
            sync_ns,
            reach,
            distance_ns,
            rest_ns,
            term,
            flags @ 0..16,
        ] = rows.map(u64::from_be_bytes)
        else {
            return None;
        };
        Some(Self {
            sent_at: Nanos(sent_at),
            echo: Nanos(echo),
            held_ns,
            applied: LogIndex(applied),
            sync_ns,
            reach,
            distance_ns,
            rest_ns,
            chosen_term: Term(term),
            serves: flags & 1 != 0,
            may_lead: flags & 2 != 0,
            is_receiving: flags & 4 != 0,
            is_idle: flags & 8 != 0,
            digest,
            strain,
            election_timeout_ns,
            free_space,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pulse_has_one_encoding() {
        let pulse = Pulse {
            sent_at: Nanos(1),
            echo: Nanos(2),
            held_ns: 3,
            applied: LogIndex(4),
            sync_ns: 5,
            reach: 6,
            distance_ns: 7,
            rest_ns: 8,
            chosen_term: Term(9),
            serves: false,
            may_lead: true,
            is_receiving: true,
            is_idle: true,
            digest: None,
            strain: None,
            election_timeout_ns: None,
            free_space: None,
        };
        let mut bytes = Vec::new();
        pulse.encode(&mut bytes).unwrap();
        let rows = [1, 2, 3, 4, 5, 6, 7, 8, 9, 14].map(u64::to_be_bytes);
        assert_eq!(&bytes[HEADER_BYTES..], rows.as_flattened());
        assert_eq!(Pulse::decode(&bytes), Some(pulse));

        for len in 0..bytes.len() {
            assert_eq!(Pulse::decode(&bytes[..len]), None);
        }
        *bytes.last_mut().unwrap() = 16;
        assert_eq!(Pulse::decode(&bytes), None);
    }

    #[test]
    fn digest_follows_the_other_rows() {
        let rows = [1, 2, 3, 4, 5, 6, 7];
        let pulse = Pulse { digest: Some(Digest::from_rows(rows)), ..Pulse::default() };
        let mut bytes = Vec::new();
        pulse.encode(&mut bytes).unwrap();
        assert_eq!(&bytes[HEADER_BYTES + 8 * ROWS..], rows.map(u64::to_be_bytes).as_flattened());
        assert_eq!(Pulse::decode(&bytes), Some(pulse));
        assert_eq!(Pulse::decode(&bytes[..bytes.len() - 8]), None);
    }

    #[test]
    fn strain_timeout_and_room_are_last_with_or_without_a_digest() {
        for digest in [None, Some(Digest::default())] {
            let strain = Some(Strain { delay_ns: 1, loss_percent: 2 });
            let pulse = Pulse { digest, strain, election_timeout_ns: Some(3), ..Pulse::default() };
            let mut bytes = Vec::new();
            pulse.encode(&mut bytes).unwrap();
            assert!(bytes.ends_with([1, 2, 3].map(u64::to_be_bytes).as_flattened()));
            assert_eq!(Pulse::decode(&bytes), Some(pulse));
            let earlier = Pulse { election_timeout_ns: None, ..pulse };
            assert_eq!(Pulse::decode(&bytes[..bytes.len() - 8]), Some(earlier));
            assert_eq!(Pulse::decode(&bytes[..bytes.len() - 16]), None);

            let with_space =
                Pulse { free_space: Some(FreeSpace { bytes: 4, wanted_bytes: 5 }), ..pulse };
            let mut longer = Vec::new();
            with_space.encode(&mut longer).unwrap();
            assert!(longer.ends_with([1, 2, 3, 4, 5].map(u64::to_be_bytes).as_flattened()));
            assert_eq!(Pulse::decode(&longer), Some(with_space));
            assert_eq!(Pulse::decode(&longer[..longer.len() - 8]), None);
        }
    }
}
