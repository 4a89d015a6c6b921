//! The rules about the links between members, and about a node that only seems far away.
//!
//! Each member measures its links. The bad links of one kind make one finding, which names the node
//! that they have in common, if there is one.

use super::{has_new_directory, named};
use crate::survey::{Answer, Survey, time};
use crate::{Finding, Level};
use beachdb_proto::documents::PeerHealth;
use std::collections::{BTreeMap, BTreeSet};

/// A link is cut if it has missed this many pulses, and at least for as long as a dial may take.
const CUT_PULSES: u64 = 10;
const CUT_MS: u64 = 3_000;
/// The pulses of one election timeout.
const SILENT_PULSES: u64 = 5;
const LOSS_PERCENT: u64 = 2;
/// A link is slow if its round trip reaches both this time and this multiple of the fastest one.
const SLOW_US: u64 = 50_000;
const SLOW_FACTOR: u64 = 4;
/// The timers of a throttled node are usually this late.
const THROTTLED_MS: u64 = 100;

/// The measurements of both ends of a link: the worse loss and round trip, and the shorter outage.
#[derive(Clone, Copy, Default)]
struct Link {
    /// For how long it has been cut.
    cut_ms: Option<u64>,
    loss_percent: u64,
    round_trip_us: u64,
}

/// By the lower and the higher node number.
type Links = BTreeMap<[u64; 2], Link>;

/// What a node has measured on its link to `other`.
fn measured(answer: &Answer, other: u64) -> Option<&PeerHealth> {
    answer.status.health.as_ref()?.peers.iter().find(|peer| peer.node == other)
}

/// A link of this node is cut after this time without a reply.
fn cut_limit_ms(answer: &Answer) -> u64 {
    let pulse_ms = answer.status.health.as_ref().map_or(0, |it| it.pulse_ms);
    CUT_MS.max(CUT_PULSES.saturating_mul(pulse_ms))
}

/// Whether `other` has stopped replying to a node's pulses. The link to a paused process stays up
/// for some seconds longer. An older version has never replied to them.
pub(super) fn has_gone_silent(answer: &Answer, other: u64) -> bool {
    let Some(health) = &answer.status.health else { return false };
    let limit_ms = SILENT_PULSES.saturating_mul(health.pulse_ms);
    measured(answer, other).is_some_and(|it| it.round_trip_us > 0 && it.unanswered_ms >= limit_ms)
}

/// The links between members that both reply. Other rules explain a node that does not, or that was
/// just paused.
fn links(survey: &Survey) -> Links {
    let members = || {
        survey
            .answers()
            .filter(|(node, it)| !has_new_directory(survey, *node, it) && !is_resuming(it))
    };
    let mut links = Links::new();
    for (a, at_a) in members() {
        for (b, at_b) in
            members().filter(|(b, it)| a < *b && it.status.cluster_uid == at_a.status.cluster_uid)
        {
            let Some((there, back)) = measured(at_a, b).zip(measured(at_b, a)) else { continue };
            let limit_ms = cut_limit_ms(at_a).max(cut_limit_ms(at_b));

            // Use the shorter outage, because one node may have just started. Use each end's
            // shorter round trip too: a slow event loop delays only pulses, and delayed
            // acknowledgements prolong only TCP's measurement.
            let unanswered_ms = there.unanswered_ms.min(back.unanswered_ms);
            let network_us = |end: &PeerHealth| end.round_trip_us.min(end.tcp_round_trip_us);
            let link = Link {
                cut_ms: (unanswered_ms >= limit_ms).then_some(unanswered_ms),
                loss_percent: there.loss_percent.max(back.loss_percent),
                round_trip_us: network_us(there).max(network_us(back)),
            };
            links.insert([a, b], link);
        }
    }
    links
}

/// Links that are cut, lose packets, or are much slower than the others.
pub(super) fn bad_links(survey: &Survey) -> Vec<Finding> {
    let (cut, working): (Links, Links) =
        links(survey).into_iter().partition(|(_, it)| it.cut_ms.is_some());
    let fastest_us = working.values().map(|it| it.round_trip_us).min().unwrap_or(0);
    let slow_us = SLOW_US.max(fastest_us.saturating_mul(SLOW_FACTOR));
    let (mut lossy, mut slow) = (working.clone(), working);
    lossy.retain(|_, it| it.loss_percent >= LOSS_PERCENT);
    slow.retain(|_, it| it.round_trip_us >= slow_us);

    let mut found = Vec::new();
    let silence = |it: &Link| format!("no reply for {} s", it.cut_ms.unwrap_or(0) / 1_000);
    let todo = "check the routes and firewalls for the peer port, in both directions. beachctl status --json shows the last error of each link";
    let learners = Vec::from_iter(super::learners_of(survey).map(|learner| learner.node));
    let (of_learners, cut): (Links, Links) =
        cut.into_iter().partition(|(ends, _)| ends.iter().any(|node| learners.contains(node)));
    if let Some((nodes, place)) = locate(&cut) {
        let what = format!("the network {place} is cut");
        found.push(Finding::new("cut_link", Level::Now, &nodes, what, list(&cut, silence), todo));
    }
    // No write waits for a learner, so the entries can fill its link, and delay the pulses.
    if let Some((nodes, place)) = locate(&of_learners) {
        let what = format!("the network {place} is cut or saturated");
        let seen = list(&of_learners, silence);
        let todo = format!("compare its bandwidth with the rate of the writes, and {todo}");
        found.push(Finding::new("cut_link", Level::Soon, &nodes, what, seen, todo));
    }
    if let Some((nodes, place)) = locate(&lossy) {
        let what = format!("the network {place} loses packets");
        let seen =
            list(&lossy, |it| format!("{} % of the packets were sent again", it.loss_percent));
        let todo = "check the interfaces for errors and drops (ip -s link), and whether the link is saturated";
        found.push(Finding::new("lossy_link", Level::Soon, &nodes, what, seen, todo));
    }
    if let Some((nodes, place)) = locate(&slow) {
        // A distant follower may be intended, and it delays only its own clients.
        let is_leader = survey.leader().is_some_and(|(leader, _)| nodes == [leader]);
        let level = if is_leader { Level::Soon } else { Level::Note };
        let us = |us: u64| time(us.saturating_mul(1_000));
        let seen = list(&slow, |it| format!("a round trip takes {}", us(it.round_trip_us)));
        let what = format!("the network {place} is slow: the route is long or saturated");
        let seen = format!("{seen}; the fastest link takes {}", us(fastest_us));
        let todo = "check the bandwidth and the route. If the distance is intended, let clients use the closer nodes";
        found.push(Finding::new("distant", level, &nodes, what, seen, todo));
    }
    found
}

/// The nodes at the ends of these links, and the words for that place. `None` without links.
fn locate(links: &Links) -> Option<(Vec<u64>, String)> {
    let first = links.keys().next()?;
    let common = first.iter().find(|node| links.keys().all(|ends| ends.contains(node)));
    if let Some(node) = common
        && links.len() > 1
    {
        return Some((vec![*node], format!("of node {node}")));
    }

    let nodes = Vec::from_iter(BTreeSet::from_iter(links.keys().flatten().copied()));
    let place = format!("between {}", named(&nodes));
    Some((nodes, place))
}

fn list(links: &Links, describe: impl Fn(&Link) -> String) -> String {
    let lines = links.iter().map(|(ends, link)| format!("{}: {}", named(ends), describe(link)));
    lines.collect::<Vec<_>>().join("; ")
}

/// Whether a cut link explains why this node has no leader.
pub(super) fn is_cut_from_leader(survey: &Survey, node: u64) -> bool {
    let Some((leader, _)) = survey.leader() else { return false };
    links(survey).get(&[node.min(leader), node.max(leader)]).is_some_and(|it| it.cut_ms.is_some())
}

/// A process that is paused again and again, but never long enough to count as stalled.
pub(super) fn throttled(_: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let delay_ms = answer.status.health.as_ref()?.timer_delay_ms;
    if delay_ms < THROTTLED_MS {
        return None;
    }
    let what = format!("node {node} gets too little processor time");
    let seen = format!("half of its recent timers were late by {delay_ms} ms or more");
    let todo = "check its CPU limit (nr_throttled in the cgroup's cpu.stat), and the steal time and load of its machine";
    Some(Finding::new("throttled", Level::Soon, &[node], what, seen, todo))
}

/// Whether the node's last pause is so recent that its links may not work yet.
pub(super) fn is_resuming(answer: &Answer) -> bool {
    answer.resumed_ms().is_some_and(|ms| ms < cut_limit_ms(answer))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// The findings for three nodes, whose `bad` links have these measurements.
    fn findings(bad: &[[u64; 2]], measurements: &Value) -> Vec<(&'static str, Vec<u64>)> {
        let nodes = [1, 2, 3].map(|node: u64| {
            let peers = (1..=3).filter(|other| *other != node).map(|other| {
                let is_bad = bad.contains(&[node.min(other), node.max(other)]);
                let mut peer = if is_bad { measurements.clone() } else { json!({}) };
                peer["node"] = json!(other);
                peer
            });
            let status = json!({"health": {"pulse_ms": 200, "peers": Vec::from_iter(peers)}});
            let members =
                json!({"cluster": "", "node": node, "index": 0, "committed": true, "members": []});
            json!({"endpoint": "", "node": node, "status": status, "stats": {}, "members": members})
        });
        let survey = Survey::from_json(&json!({"seconds": 1, "nodes": nodes})).unwrap();
        bad_links(&survey).into_iter().map(|it| (it.rule, it.nodes)).collect()
    }

    #[test]
    fn findings_name_the_link_or_its_node() {
        let far = json!({"round_trip_us": 150_000, "tcp_round_trip_us": 150_000});
        let (cut, lossy) = (json!({"unanswered_ms": 4_000}), json!({"loss_percent": 5}));
        for (rule, link) in [("cut_link", &cut), ("lossy_link", &lossy), ("distant", &far)] {
            assert_eq!(findings(&[[1, 3]], link), [(rule, vec![1, 3])]);
            assert_eq!(findings(&[[1, 3], [2, 3]], link), [(rule, vec![3])]);
        }

        // Neither a wide cluster nor a busy node is a fault of the network.
        assert_eq!(findings(&[[1, 2], [1, 3], [2, 3]], &far), []);
        assert_eq!(findings(&[[1, 3], [2, 3]], &json!({"round_trip_us": 150_000})), []);
    }
}
