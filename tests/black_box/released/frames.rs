//! Frames that a released node has sent. No data directory contains these formats.

use beachdb_base::batch::BatchRef;
use beachdb_base::lease::LeaseChange;
use beachdb_base::raft_message::{Append, Body, Proposal};
use beachdb_base::{ClusterUid, LogIndex, NodeId};
use beachdb_proto::Response;
use beachdb_proto::frame::{self, CrcPolicy, Decoded};
use beachdb_proto::peer::{self, PeerFrame};
use beachdb_proto::{ClusterIdentity, FreeSpace, Notice, Pulse, Strain};

fn from_hex(rows: &str) -> Vec<u8> {
    let digits: String = rows.lines().collect();
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("hex digits");
    (0..digits.len()).step_by(2).map(byte).collect()
}

/// 0.6.0 checks these bits before it uses a feature.
#[test]
fn released_features_are_still_announced() {
    assert_eq!(beachdb_node::FEATURES.trailing_ones(), 36);
}

#[test]
fn released_notice_keeps_its_meaning() {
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
    let frame = from_hex(include_str!("../../released/75d14072/pulse.hex"));
    let pulse = Pulse::decode(&frame).expect("a pulse");
    let marks = pulse.digest.expect("a digest").marks;
    assert_eq!(marks.map(|mark| (mark.index.0, mark.revision.0)), [(64, 54), (84, 71)]);
    assert_eq!(pulse.strain, Some(Strain { delay_ns: 0x88_d149, loss_percent: 0 }));

    let mut encoded = Vec::new();
    pulse.encode(&mut encoded).unwrap();
    assert_eq!(encoded, frame);
}

#[test]
fn released_pulse_keeps_its_timeout_and_idle_flag() {
    let frame = from_hex(include_str!("../../released/0.5.0/pulse.hex"));
    let pulse = Pulse::decode(&frame).expect("a pulse");
    assert_eq!((pulse.election_timeout_ns, pulse.is_idle), (Some(1_000_000_000), true));
}

#[test]
fn released_pulse_keeps_its_room() {
    let frame = from_hex(include_str!("../../released/0.5.0/pulse-with-room.hex"));
    let pulse = Pulse::decode(&frame).expect("a pulse");
    assert_eq!(pulse.free_space, Some(FreeSpace { bytes: 0x6_0995_8e8c, wanted_bytes: 0 }));
}

#[test]
fn released_hello_keeps_its_identity() {
    let bytes = from_hex(include_str!("../../released/0.5.0/hello.hex"));
    let Ok(Decoded::Frame { header, body, .. }) = frame::decode(&bytes, CrcPolicy::Required) else {
        panic!("a frame");
    };
    let Ok(Response::Hello(mut hello)) = Response::decode(&header, &body.to_vec().into()) else {
        panic!("a reply to HELLO");
    };
    let identity = ClusterIdentity::take_from(&mut hello).expect("an identity");
    assert_eq!((identity.uid, identity.marks.len()), (ClusterUid(0xf600_9b6d_dc9c_4f58), 3));
    assert_eq!(hello.server, "beachd 0.5.0");
}

fn raft_message(rows: &str) -> Body {
    let Ok(PeerFrame::Raft(_, message)) = peer::decode(from_hex(rows).into()) else {
        panic!("a message of Raft");
    };
    message
}

#[test]
fn released_announcement_and_renewal_keep_their_marks() {
    let append = raft_message(include_str!("../../released/0.5.0/announcement.hex"));
    assert!(matches!(append, Body::Append(Append { round: 0, entries, .. }) if entries.is_empty()));

    let proposal = raft_message(include_str!("../../released/0.5.0/renewal.hex"));
    let Body::Propose(Proposal { batches, .. }) = proposal else { panic!("{proposal:?}") };
    let change = BatchRef::parse(&batches[0]).unwrap().lease();
    assert!(matches!(change, Some(LeaseChange::Clock { now_ms: 2, .. })), "{change:?}");
}
