//! NOTICE: a member reports that the receiver is not in its membership. Layout:
//! `proto-spec/peer.md`.

use super::decode::check_header;
use crate::body::put_u64s;
use crate::frame::{self, EncodeTooLarge, HEADER_BYTES, parse_header};
use beachdb_base::{LogIndex, Membership, Term};

const OPCODE: u8 = 0x54;
const ROWS: usize = 3;

/// A notice of removal. The receiver decides whether it is evidence.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notice {
    /// The sender's term.
    pub term: Term,
    /// The last entry that the sender has applied.
    pub applied: LogIndex,
    /// The entry that has removed the receiver's incarnation, if the sender remembers applying it.
    pub removed_at: Option<LogIndex>,
    /// The sender leads.
    pub is_from_leader: bool,
    /// The sender's membership. It exceeds the frame limit of the receiver's own connection.
    pub members: Option<Membership>,
}

impl Notice {
    /// Appends the frame to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), EncodeTooLarge> {
        let removed_at = self.removed_at.unwrap_or_default();
        let rows: [u64; ROWS] = [self.applied.0, removed_at.0, self.is_from_leader.into()];
        let open = frame::begin(out, OPCODE, 0, self.term.0, 0);
        put_u64s(out, rows);
        if let Some(members) = &self.members {
            out.extend(members.encode());
        }
        open.finish(out)
    }

    /// Decodes a complete frame whose checksum was checked; `None` if it is no valid notice.
    #[must_use]
    pub fn decode(frame: &[u8]) -> Option<Self> {
        let header = parse_header(frame.first_chunk()?);
        if header.opcode != OPCODE || check_header("NOTICE", &header, true).is_err() {
            return None;
        }

        let (rows, rest) = frame[HEADER_BYTES..].split_at_checked(8 * ROWS)?;
        let rows = <[[u8; 8]; ROWS]>::try_from(rows.as_chunks().0).ok()?;
        let [applied, removed_at, flags @ 0..=1] = rows.map(u64::from_be_bytes) else {
            return None;
        };
        let members = match rest {
            [] => None,
            encoded => Some(Membership::decode(encoded).ok()?),
        };
        Some(Self {
            term: Term(header.request_id),
            applied: LogIndex(applied),
            removed_at: (removed_at != 0).then_some(LogIndex(removed_at)),
            is_from_leader: flags == 1,
            members,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::{NodeId, ReplicaId};

    #[test]
    fn notice_has_one_encoding() {
        let members = Membership::of_voters([ReplicaId { node: NodeId(1), incarnation: 7 }]);
        for (removed_at, members) in [(None, Some(members)), (Some(LogIndex(41)), None)] {
            let (term, applied) = (Term(3), LogIndex(42));
            let notice = Notice { term, applied, removed_at, is_from_leader: true, members };
            let mut bytes = Vec::new();
            notice.encode(&mut bytes).unwrap();
            assert_eq!([bytes[5], bytes[15], bytes[31], bytes[47]], [0x54, 3, 42, 1]);
            assert_eq!(Notice::decode(&bytes), Some(notice));

            assert_eq!(Notice::decode(&bytes[..bytes.len() - 1]), None);
            assert_eq!(Notice::decode(&[&bytes[..], &[0]].concat()), None);
            bytes[47] = 2;
            assert_eq!(Notice::decode(&bytes), None);
        }
    }
}
