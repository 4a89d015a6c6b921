//! The rule that compares the disks of all nodes.

use super::clients;
use super::syncs::{SLOW_SYNC_ALL_NS, SyncTime, last_syncs, log_syncs};
use crate::Finding;
use crate::survey::{Survey, time};

/// A disk is slow if its log sync takes at least this long, and this many times as long as that of
/// the fastest other disk.
const SLOW_SYNC_NS: u64 = 10_000_000;
const SLOW_SYNC_FACTOR: u64 = 5;

/// The time to sync the log, which every write waits for on a majority.
pub(super) fn slow_disks(survey: &Survey) -> Vec<Finding> {
    let all: Vec<(u64, SyncTime)> =
        survey.answers().filter_map(|(node, answer)| Some((node, log_syncs(answer)?))).collect();
    let leader = survey.leader().map(|(node, _)| node);
    let mut found = Vec::new();
    for &(node, SyncTime { ref figure, ns, level }) in &all {
        let others = all.iter().filter(|(other, _)| *other != node);
        let best = others.clone().map(|(_, syncs)| syncs.ns).min();
        let others_last = survey.answers().filter(|(other, _)| *other != node);
        let best = best.or_else(|| {
            others_last.filter_map(|(_, answer)| Some(last_syncs(answer).next()?.ns)).min()
        });
        let alone = ns >= SLOW_SYNC_NS && best.is_some_and(|best| ns >= best * SLOW_SYNC_FACTOR);
        if !alone && ns < SLOW_SYNC_ALL_NS {
            continue;
        }
        let compared: Vec<String> =
            others.map(|(other, syncs)| format!("node {other}: {}", time(syncs.ns))).collect();
        let compared = match &compared[..] {
            [] => "no other node to compare".to_owned(),
            all => all.join(", "),
        };
        let todo = if clients::is_flooded(survey) {
            "first reduce the load that doctor reports, because it may be the cause. Then run doctor again"
        } else if leader == Some(node) && alone {
            "transfer leadership to another node (beachctl transfer-leader). Then find out what else uses this disk, or replace it"
        } else {
            "find out what else uses this disk, or replace it. Writes wait for the disks of a majority"
        };
        let what = format!("node {node}'s disk is slow");
        let seen = format!("log sync {figure} {} ({compared})", time(ns));
        found.push(Finding::new("slow_disk", level, &[node], what, seen, todo));
    }
    found
}
