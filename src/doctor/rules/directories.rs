//! The rules about nodes that run on a data directory without their data.

use super::{ERASE_NOTHING, can_do_without, has_new_directory, named};
use crate::survey::{Answer, Survey};
use crate::{Finding, Level, new_cluster};

/// What to do if the nodes should have older data.
const FIND_THE_DATA: &str = "stop these nodes, and erase nothing. Find their old data directories, and check that their disks are mounted. Then \
     start each node with that --data-dir, and with --join";
/// Without `--initial-cluster`, a node advertises the address on which it listens.
pub(super) const INSTEAD_OF_THE_LIST: &str = "In both cases, remove --initial-cluster, and pass the node's own address from that list as --advertise-peer";

/// A survey for the page has no directories.
fn directory(answer: &Answer) -> Option<&str> {
    answer.status.settings.as_ref()?.data_dir.as_deref()
}

fn directories(nodes: &[(u64, &Answer)]) -> String {
    let named =
        |(node, answer): &(u64, &Answer)| Some(format!("node {node}: {}", directory(answer)?));
    nodes.iter().filter_map(named).collect::<Vec<_>>().join(", ")
}

fn numbers(nodes: &[(u64, &Answer)]) -> Vec<u64> {
    nodes.iter().map(|(node, _)| *node).collect()
}

/// Whether a node has the number of a voter, but another data directory, and waits to be added.
pub(super) fn is_without_data(survey: &Survey, node: u64, answer: &Answer) -> bool {
    answer.status.members.is_empty() && has_new_directory(survey, node, answer)
}

/// A voter that has come back without its data, while the others have a leader.
pub(super) fn without_data(survey: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    if survey.leader().is_none() || !is_without_data(survey, node, answer) {
        return None;
    }
    let if_lost = match can_do_without(survey, &[node]) {
        Ok(()) => format!("run beachctl member replace {node}"),
        Err(why) => format!("{ERASE_NOTHING}. The reason: {why}"),
    };
    let what = format!(
        "node {node} runs on an empty data directory, and does not vote: its --data-dir is wrong, or its disk was wiped"
    );
    let todo = format!(
        "if its data is in another directory than {}, restart the node with that --data-dir. If its data is lost, {if_lost}",
        directory(answer).unwrap_or("its present one")
    );
    let seen = answer.status.not_ready_reason.as_deref().unwrap_or_default();
    Some(Finding::new("without_data", Level::Now, &[node], what, seen, todo))
}

/// Whether all nodes that reply wait to be added to a cluster.
pub(super) fn all_wait_to_join(survey: &Survey) -> bool {
    let waits = |answer: &Answer| {
        let joins = answer.status.settings.as_ref().and_then(|settings| settings.join);
        joins == Some(true) && answer.status.members.is_empty()
    };
    survey.answers().all(|(_, answer)| waits(answer))
}

/// No node that replies has a cluster.
pub(super) fn no_member(survey: &Survey) -> Option<Finding> {
    if !all_wait_to_join(survey) {
        return None;
    }
    let nodes: Vec<_> = survey.answers().collect();
    let what = "the reachable nodes belong to no cluster: each has an empty data directory, and waits to be added";
    let todo = format!(
        "if these nodes are new, run doctor again with the address of an existing member in --endpoints. If they were members, {FIND_THE_DATA}"
    );
    Some(Finding::new("no_member", Level::Now, &numbers(&nodes), what, directories(&nodes), todo))
}

/// A cluster that was formed minutes ago. It is urgent if beachctl's own login or expected cluster
/// does not fit it.
pub(super) fn new_cluster(survey: &Survey) -> Option<Finding> {
    let nodes: Vec<_> =
        survey.answers().filter(|(_, answer)| new_cluster::age(&answer.status).is_some()).collect();
    let (_, first) = nodes.first()?;
    let age = new_cluster::age(&first.status).unwrap_or_default();
    let uid = first.status.cluster_uid.as_deref().unwrap_or_default();
    let what = format!("{} formed a new cluster without data {age} ago", named(&numbers(&nodes)));
    let seen = match directories(&nodes) {
        none if none.is_empty() => format!("its uid is {uid}"),
        directories => format!("its uid is {uid}; {directories}"),
    };
    let (level, seen) = match nodes.iter().find_map(|(_, answer)| answer.refusal.as_ref()) {
        Some(refusal) => (Level::Now, format!("{seen}; {refusal}")),
        None => (Level::Soon, seen),
    };
    let todo = format!(
        "if the cluster should have older data, {FIND_THE_DATA}. If this is its first start, restart the nodes one by one with --join, \
         so that they never form a cluster again. {INSTEAD_OF_THE_LIST}"
    );
    Some(Finding::new("new_cluster", level, &numbers(&nodes), what, seen, todo))
}
