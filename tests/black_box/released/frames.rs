//! Frames that a released node has sent to a peer. Features 26 to 28 change only these frames.

use beachdb_base::{LogIndex, NodeId};
use beachdb_proto::internal::{
    FEATURE_DIGESTS, FEATURE_NOTICES, FEATURE_STRAIN, Notice, Pulse, Strain,
};

fn from_hex(rows: &str) -> Vec<u8> {
    let digits: String = rows.lines().collect();
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("hex digits");
    (0..digits.len()).step_by(2).map(byte).collect()
}

#[test]
fn released_notice_keeps_its_meaning() {
    assert_eq!(FEATURE_NOTICES, 1 << 26);
    let frame = from_hex(include_str!("../../released/75d14072/notice.hex"));
    let notice = Notice::decode(&frame).expect("a notice");
    assert_eq!((notice.applied, notice.removed_at), (LogIndex(88), Some(LogIndex(86))));
    let voters = notice.members.as_ref().expect("a membership").voters();
    assert!(voters.map(|voter| voter.node).eq([NodeId(1), NodeId(2)]));

    let mut encoded = Vec::new();
    notice.encode(&mut encoded).unwrap();
    assert_eq!(encoded, frame);
}

#[test]
fn released_pulse_keeps_its_digest_and_strain() {
    assert_eq!((FEATURE_DIGESTS, FEATURE_STRAIN), (1 << 27, 1 << 28));
    let frame = from_hex(include_str!("../../released/75d14072/pulse.hex"));
    let pulse = Pulse::decode(&frame).expect("a pulse");
    let marks = pulse.digest.expect("a digest").marks;
    assert_eq!(marks.map(|mark| (mark.index.0, mark.revision.0)), [(64, 54), (84, 71)]);
    assert_eq!(pulse.strain, Some(Strain { delay_ns: 0x88_d149, loss_percent: 0 }));

    let mut encoded = Vec::new();
    pulse.encode(&mut encoded).unwrap();
    assert_eq!(encoded, frame);
}
