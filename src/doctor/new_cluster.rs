//! The notice that a cluster was formed minutes ago. Nodes that were started on the wrong
//! directories form a new, empty cluster, and look healthy.

use super::survey::time;
use beachdb_base::limits::NEW_CLUSTER_MS;
use beachdb_proto::documents::Status;

/// How long ago the node with this STATUS has formed its cluster, for people; `None` unless that
/// was recently.
#[must_use]
pub fn age(status: &Status) -> Option<String> {
    let ms = status.formed_ms.filter(|ms| *ms < NEW_CLUSTER_MS)?;
    Some(time(ms * 1_000_000))
}

/// The notice for the node with this STATUS, if its cluster is new.
#[must_use]
pub fn notice(status: &Status) -> Option<String> {
    let age = age(status)?;
    let name = status.cluster.as_ref()?;
    let uid = status.cluster_uid.as_ref()?;
    Some(format!(
        "cluster {name}/{uid} was formed {age} ago on empty data directories. If it should have older data, run beachctl doctor"
    ))
}
