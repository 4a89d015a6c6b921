//! What `doctor` and `top` add for a cluster with several regions.

use crate::cluster::collect::Survey;
use crate::cluster::logins::{Differences, REPAIR};
use crate::cluster::region_state::RegionState;
use crate::cluster::regions::known_at;
use crate::cluster::session::Session;
use crate::text::readable::for_stdout;
use beachdb_base::RegionId;
use beachdb_base::region::{Region, RegionMap};
use beachdb_client::RegionsReply;
use beachdb_doctor::{Finding, Level};
use beachdb_proto::text::quote;
use std::collections::BTreeSet;

/// All regions, starting from the nodes of `survey`; `None` if one region has all keys, or if
/// `--region` has chosen one.
pub(crate) fn all_regions(session: &Session, survey: &Survey) -> Option<RegionMap> {
    let split = survey
        .answers()
        .filter(|(_, answer)| answer.status.region.is_some() && session.global.region.is_none());
    let mut map = RegionMap::default();
    for reply in split.filter_map(|(node, _)| known_at(session, survey.endpoint(node))) {
        map.extend(reply.map.iter());
    }
    Some(map).filter(|map| map.iter().nth(1).is_some() || !gaps(map).is_empty())
}

/// What is wrong between the regions.
pub(crate) fn findings(session: &Session, states: &[RegionState]) -> Vec<Finding> {
    let mut replies: Vec<RegionsReply> = Vec::new();
    for RegionState { survey, .. } in states {
        let endpoints = survey.answers().map(|(node, _)| survey.endpoint(node));
        replies.extend(endpoints.filter_map(|endpoint| known_at(session, endpoint)));
    }
    let own = replies.iter().filter_map(|reply| reply.map.get(reply.region?));
    let own_records: RegionMap = own.collect();
    let mut found = overlaps(&own_records);
    found.extend(gaps(&states.iter().map(|state| &state.region).collect()));
    found.extend(old_addresses(&own_records, &replies));
    found.extend(misplaced_replicas(states, &replies));
    found.extend(different_logins(session, states));
    found
}

fn different_logins(session: &Session, states: &[RegionState]) -> Vec<Finding> {
    let answering = states.iter().filter(|state| state.survey.answers().next().is_some());
    let differences = Differences::among(session, &answering.map(|state| &state.region).collect());
    let finding = |what: &str, seen: Option<String>, todo: &str| {
        Some(Finding::new("region_logins_differ", Level::Now, &[], what, seen?, todo))
    };
    let open = finding(
        "some regions serve their keys without a login",
        differences.of_logins(),
        "run beachctl auth enable again",
    );
    let users =
        finding("a change of users has not reached all regions", differences.of_users(), REPAIR);
    open.into_iter().chain(users).collect()
}

/// Replaces the advice for a region of which no replica replies. The endpoints are not the cause.
pub(crate) fn explain_silence(region: &Region, findings: &mut [Finding]) {
    let id = region.id;
    let restore = restore_advice(Some(id));
    for finding in findings.iter_mut().filter(|finding| finding.rule == "unreachable") {
        let keys = keys(&region.range.start, &region.range.end);
        finding.what = format!("no replica of region {id} replies, so {keys} are unavailable");
        finding.todo = if region.addresses.is_empty() {
            finding.seen = "no region knows its address, as after a restore or a recovery".into();
            format!(
                "if it runs on other nodes, run beachctl region repair with one of its addresses \
                 in --endpoints, too. Otherwise {restore}"
            )
        } else {
            format!(
                "start its nodes, and check their logs and the firewall for its ports. If all its \
                 replicas are lost, {restore}"
            )
        };
    }
}

/// How to restore a region, whose number may be unknown.
fn restore_advice(id: Option<RegionId>) -> String {
    let number = id.map_or("R".to_owned(), |id| id.to_string());
    let [from, name] =
        ["DIR", "NAME"].map(|first| id.map_or(format!("{first}.R"), |id| id.name(first)));
    let unknown = if id.is_none() { "R is the region's number, " } else { "" };
    format!(
        "restore its checkpoint with beachd restore --no-start --from {from} --data-dir \
         DATA/regions/{number} --cluster-id {name} --node-id N --listen HOST:PORT --peer-listen \
         HOST:PEERPORT, and restart node N. {unknown}DIR is the checkpoint of region 1, NAME its \
         cluster name, and DATA the node's data directory. The ports are those of the node, plus \
         100 for each region number above its first region"
    )
}

/// A range of keys, in words.
fn keys(start: &[u8], end: &[u8]) -> String {
    for_stdout(match (start, end) {
        ([], _) => format!("the keys before {}", quote(end)),
        (_, []) => format!("the keys from {} on", quote(start)),
        _ => format!("the keys from {} up to {}", quote(start), quote(end)),
    })
}

/// A key as an argument that a shell passes on unchanged.
fn shell_word(key: &[u8]) -> String {
    let shown = crate::text::readable::show(key, false);
    match shown.chars().all(|c| c.is_alphanumeric() || "/._:".contains(c)) {
        true => shown,
        // The report is folded at spaces, and a leading dash would begin an option.
        false => {
            let escape = |text: String, c: char| text.replace(c, &format!("\\x{:02x}", c as u8));
            format!("'{}'", [' ', '\'', '-'].into_iter().fold(shown, escape))
        }
    }
}

/// Keys that belong to no known region, as after `--range-end` without a restore of the child.
fn gaps(map: &RegionMap) -> Vec<Finding> {
    let regions = map.by_key();
    let mut found = Vec::new();
    for (at, region) in regions.iter().enumerate() {
        let end = &region.range.end;
        let next = regions.get(at + 1).map(|next| &next.range.start[..]);
        if !end.is_empty() && next.is_none_or(|next| &end[..] < next) {
            let what = format!("no region has {}", keys(end, next.unwrap_or_default()));
            let seen = format!("region {} ends there, and knows no region that follows", region.id);
            let todo = format!(
                "if that region runs on other nodes, run beachctl region repair with one of its \
                 addresses in --endpoints, too. Otherwise {}",
                restore_advice(None)
            );
            found.push(Finding::new("keys_without_region", Level::Now, &[], what, seen, todo));
        }
    }
    found
}

/// `own_records` has each region's record of itself.
fn overlaps(own_records: &RegionMap) -> Vec<Finding> {
    let overlap = |pair: &[&Region]| {
        let Region { id, epoch, .. } = pair[0];
        let Region { id: other, epoch: other_epoch, .. } = pair[1];
        let end = shell_word(&pair[1].range.start);
        pair[0].range.overlap(&pair[1].range).map(|_| Finding {
            rule: "regions_overlap",
            level: Level::Now,
            nodes: Vec::new(),
            what: format!("regions {id} and {other} both accept some keys, so clients may see different values"),
            seen: format!("region {id} at epoch {epoch} does not end at {end}, where region {other} at epoch {other_epoch} begins"),
            todo: format!("region {id} was restored or recovered from before a split. Repeat beachd restore or beachd recover with --range-end {end}"),
        })
    };
    own_records.by_key().windows(2).filter_map(overlap).collect()
}

fn old_addresses(own_records: &RegionMap, replies: &[RegionsReply]) -> Vec<Finding> {
    let outdated = |region: &Region| {
        let addresses = |region: &Region| BTreeSet::from_iter(region.addresses.clone());
        let is_old = |reply: &&RegionsReply| {
            reply.map.get(region.id).map(addresses) != Some(addresses(region))
        };
        let mut wrong =
            BTreeSet::from_iter(replies.iter().filter(is_old).filter_map(|it| it.region));
        wrong.remove(&region.id);
        let wrong: Vec<String> = wrong.iter().map(RegionId::to_string).collect();
        if wrong.is_empty() {
            return None;
        }
        let what =
            format!("some regions send the clients of region {} to old addresses", region.id);
        let (at, wrong) = (region.addresses.join(","), wrong.join(", "));
        let seen =
            format!("it is at {at}, but replicas of these regions have another list: {wrong}");
        let todo = "run beachctl region repair";
        Some(Finding::new("region_addresses_old", Level::Soon, &[], what, seen, todo))
    };
    own_records.iter().filter_map(outdated).collect()
}

/// Members without a replica, and replicas that are not members.
fn misplaced_replicas(states: &[RegionState], replies: &[RegionsReply]) -> Vec<Finding> {
    let nodes: BTreeSet<(u64, &[RegionId])> =
        replies.iter().map(|reply| (reply.node.0, &reply.hosted[..])).collect();
    let mut found = Vec::new();
    for (state, (node, hosted)) in
        states.iter().flat_map(|state| nodes.iter().map(move |node| (state, *node)))
    {
        let id = state.region.id;
        let is_member = state.members().iter().any(|member| member.node == node);
        let (rule, what, todo) = match (is_member, hosted.contains(&id)) {
            (true, false) => {
                ("replica_missing", "is a member of", "run beachctl region repair".to_owned())
            }
            (false, true) if let Some((leader, _)) = state.survey.leader() => (
                "replica_stray",
                "is not a member of",
                format!(
                    "delete the replica with beachctl region move {id} --from {node} --to {leader}, or \
                     make the node a member with beachctl region add {id} --to {node}"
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
