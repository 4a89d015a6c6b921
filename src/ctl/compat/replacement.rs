//! The check of `member replace` for a leader of 0.3.0 or earlier, which has no query for it.

use super::messages::is_already_member;
use crate::text::output::Failure;
use beachdb_base::NodeId;
use beachdb_client::Client;
use beachdb_proto::AdminRequest;

/// Asks the leader to add the replacement. The leader objects to the member's number only after all
/// other checks have passed. The oldest leaders object at once.
pub fn check_by_adding(
    client: &mut Client,
    node: NodeId,
    peer_address: &str,
) -> Result<(), Failure> {
    match client.admin(&AdminRequest::Add { node, peer_address }) {
        Err(error) if is_already_member(&error, node) => Ok(()),
        Err(error) => Err(Failure::Noted(error, "no member was removed")),
        Ok(_) => Err(Failure::Failed(format!(
            "another client removed node {node} at the same time. It has been added as a learner: try again"
        ))),
    }
}
