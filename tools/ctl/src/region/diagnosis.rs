//! What `doctor` and `top` add for a cluster with several regions.

use super::{Look, ask_node};
use crate::Session;
use crate::bytes::show;
use crate::doctor::{Finding, Level};
use crate::survey::Survey;
use beachdb_base::RegionId;
use beachdb_base::region::{Region, RegionMap};
use beachdb_client::RegionsReply;
use std::collections::BTreeSet;

/// All regions, starting from the nodes of `survey`; `None` if there is only one, or if `--region` has chosen one.
pub(crate) fn all_regions(session: &Session, survey: &Survey) -> Option<RegionMap> {
    let split = survey
        .answers()
        .filter(|(_, answer)| answer.status["region"].is_u64() && session.global.region.is_none());
    let mut map = RegionMap::default();
    for reply in split.filter_map(|(node, _)| ask_node(session, survey.endpoint(node))) {
        map.extend(reply.map.iter());
    }
    Some(map).filter(|map| map.iter().nth(1).is_some())
}

/// What is wrong between the regions.
pub(crate) fn findings(session: &Session, looks: &[Look]) -> Vec<Finding> {
    let ask = |look: &Look| {
        let replies = look
            .survey
            .answers()
            .filter_map(|(node, _)| ask_node(session, look.survey.endpoint(node)));
        replies.collect::<Vec<RegionsReply>>()
    };
    let replies: Vec<RegionsReply> = looks.iter().flat_map(ask).collect();
    let own = replies.iter().filter_map(|reply| reply.map.get(reply.region?));
    let truth: RegionMap = own.collect();
    let mut found = overlaps(&truth);
    found.extend(old_addresses(&truth, &replies));
    found.extend(misplaced_replicas(looks, &replies));
    found
}

/// `truth` has what each region says of itself.
fn overlaps(truth: &RegionMap) -> Vec<Finding> {
    let overlap = |pair: &[&Region]| {
        let (id, other, end) = (pair[0].id, pair[1].id, show(&pair[1].range.start, false));
        let (epoch, other_epoch) = (pair[0].epoch, pair[1].epoch);
        pair[0].range.overlap(&pair[1].range).map(|_| Finding {
            rule: "regions_overlap",
            level: Level::Now,
            nodes: Vec::new(),
            what: format!("regions {id} and {other} both accept some keys, so clients may see different values"),
            seen: format!("region {id} at epoch {epoch} does not end at {end}, where region {other} at epoch {other_epoch} begins"),
            todo: format!("region {id} was restored or recovered from before a split. Repeat beachd restore or beachd recover with --range-end {end}"),
        })
    };
    truth.by_key().windows(2).filter_map(overlap).collect()
}

fn old_addresses(truth: &RegionMap, replies: &[RegionsReply]) -> Vec<Finding> {
    let outdated = |region: &Region| {
        let is_old = |reply: &&RegionsReply| {
            let known = reply
                .map
                .get(region.id)
                .map(|known| known.addresses.iter().collect::<BTreeSet<_>>());
            reply.region.is_some() && known != Some(region.addresses.iter().collect())
        };
        let wrong: BTreeSet<RegionId> = replies
            .iter()
            .filter(is_old)
            .filter_map(|reply| reply.region)
            .filter(|id| *id != region.id)
            .collect();
        let wrong: Vec<String> = wrong.iter().map(RegionId::to_string).collect();
        (!wrong.is_empty()).then(|| Finding {
            rule: "region_addresses_old",
            level: Level::Soon,
            nodes: Vec::new(),
            what: format!("some regions send the clients of region {} to old addresses", region.id),
            seen: format!(
                "it is at {}, but replicas of these regions have another list: {}",
                region.addresses.join(","),
                wrong.join(", ")
            ),
            todo: "run beachctl region repair".to_owned(),
        })
    };
    truth.iter().filter_map(outdated).collect()
}

/// Members without a replica, and replicas that are not members.
fn misplaced_replicas(looks: &[Look], replies: &[RegionsReply]) -> Vec<Finding> {
    let nodes: BTreeSet<(u64, &[RegionId])> =
        replies.iter().map(|reply| (reply.node.0, &reply.hosted[..])).collect();
    let mut found = Vec::new();
    for (look, (node, hosted)) in
        looks.iter().flat_map(|look| nodes.iter().map(move |node| (look, *node)))
    {
        let (id, is_member) =
            (look.region.id, look.members().iter().any(|member| member["node"] == node));
        let (rule, what, todo) = match (is_member, hosted.contains(&id)) {
            (true, false) => {
                ("replica_missing", "is a member of", "run beachctl region repair".to_owned())
            }
            (false, true) if look.survey.leader().is_some() => (
                "replica_stray",
                "is not a member of",
                format!(
                    "run the interrupted beachctl region move again, or make the node a member with beachctl region add {id} --to {node}"
                ),
            ),
            _ => continue,
        };
        let has = if is_member { "has no" } else { "has a" };
        let hosted: Vec<String> = hosted.iter().map(RegionId::to_string).collect();
        let seen = format!("its process runs these regions: {}", hosted.join(", "));
        let what = format!("node {node} {what} region {id}, but {has} replica of it");
        found.push(Finding { rule, level: Level::Soon, nodes: vec![node], what, seen, todo });
    }
    found
}
