//! The members in a snapshot, as etcd stores them.
//!
//! These members do not become members of the restored cluster. The restored node only asks them
//! whether they have restored the same data, so it skips unusable records.

use crate::messages;
use beachdb_base::{Member, MemberRole, NodeId, ReplicaId};

pub(super) const ETCD_BUCKET: &str = "members";
/// BeachDB writes the same records here, because a restore by etcd 3.4 deletes each user key that
/// equals a key of [`ETCD_BUCKET`].
pub(super) const OWN_BUCKET: &str = "beachdbMembers";

#[derive(serde::Serialize, serde::Deserialize)]
struct Record {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
}

/// Returns the key and the value.
pub(super) fn encode(
    messages::Member { id, peer_urls, .. }: messages::Member,
) -> (Vec<u8>, Vec<u8>) {
    let value = serde_json::to_vec(&Record { id, peer_urls }).expect("a record is valid JSON");
    (format!("{id:x}").into(), value)
}

pub(super) fn decode(value: &[u8]) -> Option<Member> {
    let Record { id, peer_urls } = serde_json::from_slice(value).ok()?;
    let (_, address) = peer_urls.first()?.split_once("://")?;
    let member = Member {
        replica: ReplicaId { node: NodeId(id), incarnation: 1 },
        role: MemberRole::Voter,
        peer_address: address.to_owned(),
        client_address: String::new(),
    };
    member.check().ok()?;
    Some(member)
}
