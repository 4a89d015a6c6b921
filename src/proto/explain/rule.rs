//! Where the specification has the rule that a bad frame violates.

use crate::frame::{FLAG_DETAILS, FLAG_STALE};
use crate::{RequestError, layout};

/// The rules for all frames.
pub(super) const FRAME: &str = "proto-spec/client.md, \"The frame\"";
/// The rules for TRACE and the EXPLAIN flag.
const EXPLAINED: &str = "proto-spec/status.md, \"What a request waited for\"";
/// The rules for all batches.
pub(super) const BATCH: &str = "proto-spec/batch.md, \"Rules\"";

/// The rules for the body of a frame with this opcode.
pub(super) fn of_opcode(opcode: u8) -> &'static str {
    layout::of(opcode).map_or(FRAME, |layout| layout.rule)
}

/// The rule that an invalid request violates.
pub(super) fn of_request(error: &RequestError) -> &'static str {
    match error {
        RequestError::UnknownOpcode { .. } => FRAME,
        RequestError::PeerFrame { .. } => "proto-spec/peer.md, \"The frame\"",
        RequestError::Body { opcode, .. } => of_opcode(opcode.byte()),
        RequestError::Flags { found, .. } if *found & FLAG_DETAILS != 0 => FRAME,
        RequestError::Flags { found, .. } if *found & FLAG_STALE == 0 => EXPLAINED,
        RequestError::Flags { .. } => "proto-spec/client.md, \"Stale reads\"",
        RequestError::Batch { .. } => BATCH,
        RequestError::Key { .. } => "proto-spec/client.md, \"Limits and timeouts\"",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Opcode;
    use crate::explain::explain;

    #[test]
    fn every_rule_is_a_heading_of_the_specification() {
        let pages = [
            ("client.md", include_str!("../../../proto-spec/client.md")),
            ("sessions.md", include_str!("../../../proto-spec/sessions.md")),
            ("status.md", include_str!("../../../proto-spec/status.md")),
            ("admin-and-users.md", include_str!("../../../proto-spec/admin-and-users.md")),
            ("leases.md", include_str!("../../../proto-spec/leases.md")),
            ("regions.md", include_str!("../../../proto-spec/regions.md")),
            ("peer.md", include_str!("../../../proto-spec/peer.md")),
            ("batch.md", include_str!("../../../proto-spec/batch.md")),
        ];
        let own = [FRAME, BATCH, "proto-spec/peer.md, \"The frame\""].into_iter();
        let flags = RequestError::Flags { opcode: Opcode::Ping, found: 2 };
        let rules = own
            .chain(layout::all().map(|layout| layout.rule))
            .chain([of_request(&flags), "proto-spec/client.md, \"Limits and timeouts\""]);
        for rule in rules {
            let (page, heading) = rule.split_once(", ").unwrap();
            let (_, text) = pages.iter().find(|(name, _)| page.ends_with(name)).unwrap();
            let heading = format!("## {}", heading.trim_matches('"'));
            assert!(text.lines().any(|line| line == heading), "{page} has no {heading:?}");
        }
    }

    #[test]
    fn a_bad_frame_is_told_with_its_rule_and_a_good_one_has_none() {
        let mut frame = Vec::new();
        crate::Request::Ping.encode(&mut frame, 1, 0).unwrap();
        assert_eq!(explain(&frame).rule, None);
        frame[23] ^= 1;
        assert_eq!(explain(&frame).rule, Some(FRAME));
        assert_eq!(explain(&frame[..9]).rule, Some(FRAME));
    }
}
