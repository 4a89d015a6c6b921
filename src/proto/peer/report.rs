//! REPORT: asks a member for the state that the page shows, or answers that request. It belongs to
//! the server, and never reaches the node.

use super::PeerError;
use super::decode::check_header;
use crate::frame::{self, EncodeTooLarge, HEADER_BYTES, parse_header};
use bytes::Bytes;

/// The opcode.
pub(crate) const REPORT_OPCODE: u8 = 0x51;

/// A frame with `REPORT_OPCODE`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReportFrame {
    /// The sender's report; empty in a request.
    pub json: Bytes,
}

impl ReportFrame {
    /// Whether the sender asks for a report.
    #[must_use]
    pub fn is_request(&self) -> bool {
        self.json.is_empty()
    }

    /// Appends the frame to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), EncodeTooLarge> {
        let open = frame::begin(out, REPORT_OPCODE, 0, 0, 0);
        out.extend_from_slice(&self.json);
        open.finish(out)
    }

    /// Decodes a complete frame whose checksum was checked; `None` if it has another opcode.
    #[must_use]
    pub fn decode(frame: &Bytes) -> Option<Result<Self, PeerError>> {
        let header = frame.first_chunk().map(parse_header)?;
        (header.opcode == REPORT_OPCODE).then(|| {
            check_header("REPORT", &header, false)?;
            Ok(Self { json: frame.slice(HEADER_BYTES..) })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_decodes_unless_it_has_a_term() {
        for json in ["", "{}"] {
            let report = ReportFrame { json: json.into() };
            let mut bytes = Vec::new();
            report.encode(&mut bytes).unwrap();
            assert_eq!(ReportFrame::decode(&bytes.clone().into()), Some(Ok(report)));
            bytes[15] = 1;
            assert!(ReportFrame::decode(&bytes.into()).unwrap().is_err());
        }
    }
}
