//! PULSE: a member's report on its health, and its measurement of a link.

use super::decode::check_header;
use crate::frame::{self, EncodeTooLarge, HEADER_BYTES, parse_header};
use beachdb_base::{LogIndex, Nanos, Term};

const OPCODE: u8 = 0x52;
const ROWS: usize = 10;
/// The bit in HELLO by which a node accepts these frames.
pub const FEATURE_PULSES: u64 = 1 << 22;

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
                | u64::from(self.is_receiving) << 2,
        ];
        let open = frame::begin(out, OPCODE, 0, 0, 0);
        out.extend_from_slice(rows.map(u64::to_be_bytes).as_flattened());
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
        let rows = <[[u8; 8]; ROWS]>::try_from(rows).ok()?.map(u64::from_be_bytes);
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
            flags @ 0..8,
        ] = rows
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
        };
        let mut bytes = Vec::new();
        pulse.encode(&mut bytes).unwrap();
        let rows = [1, 2, 3, 4, 5, 6, 7, 8, 9, 6].map(u64::to_be_bytes);
        assert_eq!(&bytes[HEADER_BYTES..], rows.as_flattened());
        assert_eq!(Pulse::decode(&bytes), Some(pulse));

        for len in 0..bytes.len() {
            assert_eq!(Pulse::decode(&bytes[..len]), None);
        }
        *bytes.last_mut().unwrap() = 8;
        assert_eq!(Pulse::decode(&bytes), None);
    }
}
