//! The rules about data that has split: a second cluster, and replicas that differ.

use crate::survey::Survey;
use crate::{Finding, Level};
use std::collections::BTreeSet;

/// Nobody but the operator knows which of two clusters is obsolete.
pub(super) fn rivals(survey: &Survey) -> Option<Finding> {
    let mut nodes = Vec::new();
    let mut rivals = BTreeSet::new();
    for (node, answer) in survey.answers().filter(|(_, answer)| !answer.is_out_of_service()) {
        for rival in &answer.status.rivals {
            let uid = rival.cluster_uid.as_deref().unwrap_or("unknown");
            rivals.insert(format!("the node at {} has the uid {uid}", rival.peer_address));
            nodes.push(node);
        }
    }
    nodes.dedup();
    if nodes.is_empty() {
        return None;
    }

    let what = "a second cluster with the same name runs, and clients may write to both";
    let todo = "decide which cluster is obsolete, and stop its nodes. Keep their data, which may \
                have writes that the other one lacks. This finding ends 35 s later";
    let seen = Vec::from_iter(rivals).join("; ");
    Some(Finding::new("rival", Level::Now, &nodes, what, seen, todo))
}

/// Only a majority shows which replica is wrong.
pub(super) fn differing_replicas(survey: &Survey) -> Vec<Finding> {
    const RULE: &str = "replica_differs";
    let mut outliers = BTreeSet::new();
    let mut pairs = BTreeSet::new();
    for (node, answer) in survey.answers() {
        let replicas = &answer.status.replicas;
        outliers.extend(replicas.outliers.iter().copied());
        pairs
            .extend(replicas.differs_from.iter().map(|other| [node.min(*other), node.max(*other)]));
    }
    if pairs.is_empty() {
        return Vec::new();
    }

    let seen: Vec<String> = pairs.iter().map(|[a, b]| format!("nodes {a} and {b}")).collect();
    let seen = format!("these have different data at the same log entry: {}", seen.join(", "));

    // If all replicas differ from each other, each one counts itself as an outlier.
    if outliers.is_empty() || 2 * outliers.len() >= survey.members().len() {
        let nodes = Vec::from_iter(pairs.into_iter().flatten().collect::<BTreeSet<_>>());
        let what = "the members have different data, and no majority agrees on one version";
        let todo = "start any member that is down. Erase nothing before you have a backup of each \
                    node: beachctl --endpoints HOST:PORT backup --stale FILE";
        return vec![Finding::new(RULE, Level::Now, &nodes, what, seen, todo)];
    }

    let describe = |node: u64| {
        let what = format!("the data of node {node} differs from that of the majority");
        let todo = format!(
            "stop node {node}, and run beachd rejoin --data-dir DIR there, which keeps its data in a \
             subdirectory. Start it again, and run beachctl member replace {node}"
        );
        Finding::new(RULE, Level::Now, &[node], what, seen.clone(), todo)
    };
    outliers.into_iter().map(describe).collect()
}
