//! The rules about a node that is out of service, and about the revisions of a later restore.

use crate::survey::{Answer, Survey};
use crate::{Finding, Level};
use beachdb_base::new_history::NewHistory;

/// The node's own reason has the commands, because only the node knows its directory.
pub(super) fn out_of_service(_: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let state = answer.status.state.as_deref()?;
    let (rule, what) = match state {
        "conflict" => ("conflict", "has formed a second cluster"),
        "removed" => ("removed", "was removed from its cluster"),
        _ => return None,
    };
    let what = format!("node {node} {what}, and serves no clients");
    let todo = answer.status.not_ready_reason.as_deref()?;
    Some(Finding::new(rule, Level::Now, &[node], what, format!("its state is {state}"), todo))
}

/// The restore of an older backup would jump to a revision that this cluster has passed.
pub(super) fn revisions_ahead(survey: &Survey) -> Option<Finding> {
    let status = &survey.best()?.status;
    let lead = status.last_seq?.checked_sub(NewHistory::clock_at(status.wall_ms?))?;
    let what = "the revisions are ahead of the time of day, from which a restore continues them";
    let todo = format!(
        "check this node's time of day. If you restore a backup now, pass --bump-revision {lead} or more"
    );
    let seen = format!("they are {lead} revisions ahead");
    Some(Finding::new("revisions_ahead", Level::Note, &[], what, seen, todo))
}
