//! The rules of `doctor`: each checks the documents of all nodes and returns its findings. No I/O,
//! no clock.
//!
//! A rule is skipped for a node whose document lacks a field, because the node may be older. The
//! limits are constants beside the rules.

mod clients;
mod copies;
mod directories;
mod etcd_flags;
mod logins;
mod network;
mod pauses;
mod slow_disks;
mod splits;
mod states;
mod syncs;

use super::{Finding, Level};
use crate::error_texts::{self, Silence};
use crate::survey::{Answer, Survey, grouped, time};
use beachdb_proto::documents::{CertificateExpiry, LinkStatus, MemberStatus, RosterEntry, Stalls};
use beachdb_terminal::text::{or_dash, size};
use slow_disks::slow_disks;
use std::collections::{BTreeMap, BTreeSet};
use syncs::{large_writes, log_syncs};

/// Log entries that a follower may lack.
const LAG_ENTRIES: u64 = 1_000;
/// Free space below which puts will soon be refused.
const LOW_DISK_BYTES: u64 = 4 << 30;
/// Bytes to compact that are more than a burst leaves.
const DEBT_BYTES: u64 = 8 << 30;
/// Part of the time in which writers may be held up, and of the requests that may be refused.
const DELAYED: f64 = 0.05;
const REFUSED: f64 = 0.05;
/// A reason of BUSY that is usually unrelated to the load.
const TOO_EARLY: &str = "turn";
/// The share of reads that may miss a full cache, and the minimum number of reads to judge it.
const MISSES: f64 = 0.2;
const CACHE_READS: u64 = 10_000;
/// The bytes of replaced sstables that a node may keep.
const OBSOLETE_BYTES: u64 = 1 << 30;
/// Leaders in 15 minutes that one restart of all nodes does not explain.
const RECENT_LEADERS: u64 = 4;
/// Days that a certificate may have left before it should be replaced, and before it must be.
const EXPIRES_SOON_DAYS: f64 = 14.0;
const EXPIRES_NOW_DAYS: f64 = 2.0;
/// Synchronized clocks never differ by this many milliseconds.
const CLOCKS_APART_MS: i64 = 2_000;

/// A check, by the number of findings that it can have.
enum Rule {
    /// At most one for the whole cluster.
    Cluster(fn(&Survey) -> Option<Finding>),
    /// At most one for each node that replies.
    Node(fn(&Survey, u64, &Answer) -> Option<Finding>),
    /// Any number.
    Several(fn(&Survey) -> Vec<Finding>),
}

/// All rules. Findings of equal urgency are printed in this order.
const RULES: &[Rule] = &[
    Rule::Node(states::out_of_service),
    Rule::Cluster(splits::rivals),
    Rule::Several(splits::differing_replicas),
    Rule::Cluster(directories::new_cluster),
    Rule::Cluster(directories::no_member),
    Rule::Several(voters),
    Rule::Node(directories::without_data),
    Rule::Several(endpoints),
    Rule::Several(network::bad_links),
    Rule::Cluster(leader),
    Rule::Node(lost_data_dir),
    Rule::Node(damage),
    Rule::Node(read_only),
    Rule::Cluster(alarms),
    Rule::Cluster(copies::late_archive),
    Rule::Node(clients::heavy_user),
    Rule::Node(refused),
    Rule::Node(clients::refused_logins),
    Rule::Several(clients::refused_clients),
    Rule::Several(clients::crowds),
    Rule::Node(not_ready),
    Rule::Several(slow_disks),
    Rule::Node(syncs::stalled_recently),
    Rule::Node(large_writes),
    Rule::Several(lag),
    Rule::Node(copies::lagging_standby),
    Rule::Node(writers),
    Rule::Node(low_disk),
    Rule::Node(history_cut),
    Rule::Several(certificates),
    Rule::Several(one_machine),
    Rule::Cluster(even_voters),
    Rule::Cluster(unstable),
    Rule::Node(pauses::stood_still),
    Rule::Node(network::throttled),
    Rule::Cluster(clocks),
    Rule::Node(debt),
    Rule::Node(cache),
    Rule::Node(snapshots),
    Rule::Node(links),
    Rule::Cluster(mixed_clusters),
    Rule::Cluster(versions),
    Rule::Cluster(copies::unexpected_archive),
    Rule::Several(learners),
    Rule::Several(silent_learners),
    Rule::Several(planned_members),
    Rule::Cluster(states::revisions_ahead),
    Rule::Cluster(logins::locked_out_of_etcd),
];

/// Everything that is found, worst first.
#[must_use]
pub fn diagnose(survey: &Survey) -> Vec<Finding> {
    if survey.answers().next().is_none() {
        let seen: Vec<String> = survey.nodes.iter().map(|n| why(n.answer.as_ref().err())).collect();
        let todo = "if the nodes refuse the request, follow their error messages. Otherwise start beachd, or correct --endpoints";
        let what = "no node replies";
        return vec![Finding::new("unreachable", Level::Now, &[], what, seen.join("; "), todo)];
    }
    // Nodes that refuse the login or the expected cluster may belong to any cluster. No other
    // advice is safe.
    let is_foreign = survey.answers().any(|(_, answer)| answer.refusal.is_some());
    let rules: &[Rule] = if is_foreign {
        &[Rule::Cluster(directories::new_cluster), Rule::Node(clients::refused_operator)]
    } else {
        RULES
    };
    let mut findings = Vec::new();
    for rule in rules {
        match rule {
            Rule::Cluster(check) => findings.extend(check(survey)),
            Rule::Node(check) => findings.extend(each(survey, |node, it| check(survey, node, it))),
            Rule::Several(check) => findings.extend(check(survey)),
        }
    }

    findings.sort_by_key(|finding| finding.level);
    findings.iter_mut().for_each(|finding| etcd_flags::reword(survey, finding));
    if let Some(region) = survey.best().and_then(|best| best.status.region) {
        findings.iter_mut().for_each(|finding| name_region(&mut finding.todo, region));
    }
    findings
}

/// Adds `--region` to the commands in `todo` that would be refused, or reach another region.
fn name_region(todo: &mut String, region: u64) {
    let of_members = ["member add", "member promote", "member remove", "transfer-leader"];
    for command in of_members.into_iter().chain(["status", "top", "clients"]) {
        let chosen = format!("beachctl --region {region} {command}");
        *todo = todo.replace(&format!("beachctl {command}"), &chosen);
    }
}

fn why(error: Option<&String>) -> String {
    error.cloned().unwrap_or_default()
}

/// `node 1`, `nodes 1 and 3`, `nodes 1, 2 and 3`.
fn named(nodes: &[u64]) -> String {
    let names: Vec<String> = nodes.iter().map(u64::to_string).collect();
    match names.split_last() {
        Some((last, [])) => format!("node {last}"),
        Some((last, others)) => format!("nodes {} and {last}", others.join(", ")),
        None => "no node".to_owned(),
    }
}

/// The voters, according to the best informed node.
fn voters_of(survey: &Survey) -> Vec<&MemberStatus> {
    survey.members().iter().filter(|member| member.is_voter()).collect()
}

/// The learners, according to the best informed node.
fn learners_of(survey: &Survey) -> impl Iterator<Item = &MemberStatus> {
    survey.members().iter().filter(|member| member.is_learner())
}

fn voter_numbers(survey: &Survey) -> Vec<u64> {
    voters_of(survey).iter().map(|voter| voter.node).collect()
}

/// Whether a node has the number of a voter, but not its data directory.
fn has_new_directory(survey: &Survey, node: u64, answer: &Answer) -> bool {
    let is_replaced =
        |voter: &MemberStatus| voter.node == node && !voter.has_incarnation_of(&answer.status);
    voters_of(survey).into_iter().any(is_replaced)
}

/// One finding for each node for which `rule` has one.
fn each(survey: &Survey, rule: impl Fn(u64, &Answer) -> Option<Finding>) -> Vec<Finding> {
    survey.answers().filter_map(|(node, answer)| rule(node, answer)).collect()
}

/// The first damaged file that the node knows of, and how many there are.
fn damaged(answer: &Answer) -> Option<(usize, &str)> {
    let sstables = answer.stats.engine.unreadable_tables.as_deref().unwrap_or_default();
    let faults = answer.status.verify.as_ref().map_or(&[][..], |verify| &verify.report.faults);
    let first = sstables.first().map(|(_, error)| error).or(faults.first())?;
    Some((sstables.len().max(faults.len()), first))
}

/// Whether the cluster keeps all data, and remains available, if these nodes lose their disks. If
/// not, the error says why. Each acknowledged write is on a majority, so the other nodes must
/// include a majority without damage. A node that does not reply is not counted, nor is one with a
/// new disk that waits to rejoin. If the nodes belong to several clusters, their membership is
/// unknown.
fn can_do_without(survey: &Survey, nodes: &[u64]) -> Result<(), String> {
    let uids = survey.answers().filter_map(|(_, answer)| answer.status.cluster_uid.as_deref());
    if uids.collect::<BTreeSet<_>>().len() > 1 {
        return Err("the nodes that reply belong to different clusters".to_owned());
    }
    let voters = voters_of(survey);
    let is_whole = |answer: &Answer| {
        answer.stats.engine.unreadable_tables.is_some()
            && damaged(answer).is_none()
            && answer.status.read_fault.is_none()
            && answer.status.data_dir_lost.is_none()
    };
    let votes = |node: u64, answer: &Answer| {
        voters.iter().any(|voter| voter.node == node && voter.has_incarnation_of(&answer.status))
    };
    let others = survey.answers().filter(|(node, a)| votes(*node, a) && !nodes.contains(node));
    let whole = others.filter(|(_, a)| is_whole(a)).count();
    let needed = voters.len() / 2 + 1;
    if whole >= needed {
        return Ok(());
    }
    Err(format!(
        "{whole} of the other voters run without known damage, and {needed} are needed to preserve all data"
    ))
}

/// What to do when data may be lost.
const ERASE_NOTHING: &str = "do not erase anything, and do not run beachd rejoin. Stop each node to copy its data directory to another disk, and \
     never start a node on a copy. Then bring back the nodes that are down, and run doctor again";

/// What is there when that is not enough.
const LAST_RESORT: &str = "If a majority is permanently lost, beachd recover can turn one of the remaining nodes into a new cluster, at a cost: see \
     beachd recover --help";

/// How to start a node on a new disk. Without --join or --initial-cluster, it would form its own
/// cluster.
const JOIN: &str = "with --join, and without --initial-cluster";

/// Members that do not answer, and how many more may fail.
fn voters(survey: &Survey) -> Vec<Finding> {
    let voters = voter_numbers(survey);
    // Other nodes may hear one that we do not reach, also the leader.
    let heard = |node: &u64| {
        voters_of(survey).into_iter().filter(|voter| voter.node == *node).any(|voter| {
            let reaches = |link: &LinkStatus| {
                link.node == voter.node
                    && link.incarnation.as_ref() == Some(&voter.incarnation)
                    && link.is_up()
            };
            // A new leader counts every voter as recent, even before its first reply. A dead voter
            // stays recent for an election timeout, but its link fails at once.
            let is_lost =
                |link: &LinkStatus| link.node == voter.node && link.lane == "raft" && !link.is_up();
            let has_lost_link = survey.best().is_some_and(|it| it.status.links.iter().any(is_lost));
            let is_recent = voter.progress.as_ref().is_some_and(|it| it.recent && it.matched > 0);
            (is_recent && !has_lost_link)
                || survey.answers().any(|(_, answer)| {
                    answer.status.links.iter().any(reaches)
                        && !network::has_gone_silent(answer, voter.node)
                })
        })
    };
    let silent: Vec<u64> =
        voters.iter().copied().filter(|node| survey.answer(*node).is_none()).collect();
    let (hidden, down): (Vec<u64>, Vec<u64>) = silent.into_iter().partition(heard);
    let reason = |nodes: &[u64]| {
        let of = |node: &&crate::survey::Node| node.number.is_some_and(|n| nodes.contains(&n));
        let errors = survey.nodes.iter().filter(of).map(|node| why(node.answer.as_ref().err()));
        errors.collect::<Vec<_>>().join("; ")
    };
    let mut found = Vec::new();
    if !hidden.is_empty() {
        let verb = if hidden.len() == 1 { "replies" } else { "reply" };
        let (asker, todo) = match survey.asked_by {
            None => (
                "beachctl".to_owned(),
                "clients may not reach it either. Check whether it has reached its connection limit; then check --listen, --advertise, and the \
                     firewall",
            ),
            Some(node) => (
                format!("node {node}"),
                "if this lasts, check the network between these nodes, or finish their upgrade. beachctl doctor asks each node directly",
            ),
        };
        let what = format!("{} {verb} to the other nodes, but not to {asker}", named(&hidden));
        found.push(Finding::new("hidden", Level::Soon, &hidden, what, reason(&hidden), todo));
    }
    if !down.is_empty() {
        let up = voters.len() - down.len();
        let majority = voters.len() / 2 + 1;
        let verb = if down.len() == 1 { "does" } else { "do" };
        let (level, then) = match up {
            _ if up < majority && survey.asked_by.is_some() => {
                (Level::Now, "writes have stopped, unless only this page's node is cut off")
            }
            _ if up < majority => (Level::Now, "writes have stopped"),
            _ if up == majority => (Level::Now, "one more failure will stop writes"),
            _ => (Level::Soon, "writes continue"),
        };
        let mut what = format!("{} {verb} not respond; {then}", named(&down));

        // The kernel accepts connections for a process that does not run.
        let is_paused =
            |node: &u64| matches!(error_texts::silence(&reason(&[*node])), Silence::Timeout);
        let paused: Vec<u64> = down.iter().copied().filter(is_paused).collect();
        if !paused.is_empty() {
            what = format!("{what} ({} may be paused)", named(&paused));
        }

        let seen = format!(
            "{up} of {} voters run, and {majority} are needed; {}",
            voters.len(),
            reason(&down)
        );
        let if_lost = match can_do_without(survey, &down) {
            Ok(()) => {
                let node = if let [node] = down[..] { node.to_string() } else { "N".to_owned() };
                format!(
                    "start the node on an empty disk {JOIN}, then run beachctl member replace {node}"
                )
            }
            Err(why) if up < majority => {
                format!("{ERASE_NOTHING}. The reason: {why}. {LAST_RESORT}")
            }
            Err(why) => format!("{ERASE_NOTHING}. The reason: {why}"),
        };
        let remedies =
            down.iter().map(|&node| format!("node {node}: {}", revival(&reason(&[node]))));
        let remedies = remedies.collect::<Vec<_>>().join(". ");
        let todo =
            format!("{remedies}. A node catches up automatically. If a disk is lost, {if_lost}");
        found.push(Finding::new("down", level, &down, what, seen, todo));
    }
    found
}

/// How to bring back a node, given the last error of the connection to it.
fn revival(error: &str) -> &'static str {
    match error_texts::silence(error) {
        Silence::PortClosed => "its port is closed, so start the node",
        Silence::HostUnreachable => {
            "its host cannot be reached, so check the machine and the network. The machine may be paused"
        }
        Silence::Timeout => {
            "its port accepts connections, but it does not reply. Resume it if it is stopped (kill -CONT) or its machine is paused, \
             and otherwise restart it"
        }
        Silence::NameUnresolved => "its name cannot be resolved, so check DNS and its --advertise",
        Silence::LoginRefused => {
            "it runs, but does not accept this login. Read its log for the reason, such as a wrong --data-dir"
        }
        Silence::Other => "start it if it is down",
    }
}

/// Endpoints without a reply that belong to no member.
fn endpoints(survey: &Survey) -> Vec<Finding> {
    let silent = survey.nodes.iter().filter(|node| node.number.is_none());
    let findings = silent.filter_map(|node| {
        let why = node.answer.as_ref().err()?;
        let what = format!("no node replies at {}, and no member has this address", node.endpoint);
        let todo = "check --endpoints for a typo, or for a second address of the same node";
        Some(Finding::new("endpoint", Level::Soon, &[], what, why, todo))
    });
    findings.collect()
}

/// There is no leader, although enough voters run.
fn leader(survey: &Survey) -> Option<Finding> {
    let voters = voter_numbers(survey);
    // The leaders that the nodes know, with their terms. An isolated node may still name an earlier
    // leader.
    let term = |answer: &Answer| answer.status.term;
    let latest = survey.answers().map(|(_, answer)| term(answer)).max();
    let named: Vec<_> = survey
        .answers()
        .filter_map(|(_, answer)| Some((answer.status.leader?, term(answer))))
        .collect();
    let known = named.iter().any(|leader| {
        let by = named.iter().filter(|other| *other == leader).count();
        Some(leader.1) == latest || by > voters.len() / 2
    });
    let up = survey.answers().filter(|(node, _)| voters.contains(node)).count();
    if known
        || (up <= voters.len() / 2 && !voters.is_empty())
        || directories::all_wait_to_join(survey)
    {
        return None;
    }
    let reasons = survey.answers().filter_map(|(node, answer)| {
        Some(format!("node {node}: {}", answer.status.not_ready_reason.as_deref()?))
    });
    let replaced =
        survey.answers().filter(|(node, answer)| has_new_directory(survey, *node, answer));
    let others: Vec<u64> = replaced.map(|(node, _)| node).collect();
    let todo = if !others.is_empty() && up - others.len() <= voters.len() / 2 {
        format!(
            "{} came back without data. If the data is in another directory, restart the node with that --data-dir. If disks are lost, \
                 {ERASE_NOTHING}. {LAST_RESORT}",
            self::named(&others)
        )
    } else {
        "if this lasts longer than a few seconds, check that the nodes reach each other's peer ports. If their addresses have changed, restart them \
             with the new addresses in --initial-cluster, and without --join"
            .to_owned()
    };
    let what = "the cluster has no leader, and serves no reads or writes";
    let seen = reasons.collect::<Vec<_>>().join("; ");
    Some(Finding::new("no_leader", Level::Now, &[], what, seen, todo))
}

/// Files that cannot be read.
fn damage(survey: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let Some((count, first)) = damaged(answer) else {
        let fault = answer.status.read_fault.as_deref()?;
        let what = format!("node {node} could not read an sstable, which may be damaged");
        let todo = format!(
            "run beachctl --endpoints {} verify, which lists every damaged file. Then run doctor again: it tells whether the other \
             nodes can replace this copy. Until then, erase nothing on any node",
            survey.endpoint(node)
        );
        return Some(Finding::new("damage", Level::Now, &[node], what, fault, todo));
    };
    let what = format!("node {node} has damaged files");
    let todo = match can_do_without(survey, &[node]) {
        Ok(()) => format!(
            "its disk damages data. Run beachctl verify with --endpoints of each other node, because a restarted node no longer knows about \
                 earlier damage. If no damage is found, the other nodes have all data: start this node on a new, empty disk {JOIN}, then run \
                 beachctl member replace {node}"
        ),
        Err(why) => format!("{ERASE_NOTHING}. The reason: {why}"),
    };
    let seen = format!("{count} damaged; the first: {first}");
    Some(Finding::new("damage", Level::Now, &[node], what, seen, todo))
}

/// The files of a node are gone, or out of its reach.
fn lost_data_dir(survey: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let reason = answer.status.data_dir_lost.as_deref()?;
    let what =
        format!("node {node} has lost its data directory; it accepts no writes and does not vote");
    let todo = match can_do_without(survey, &[node]) {
        Ok(()) => format!(
            "if its files still exist elsewhere, stop the node, move them back, and start it again. If they were deleted, the other members \
                 have all data: start the node on a new, empty directory {JOIN}, then run beachctl member replace {node}"
        ),
        Err(why) => format!(
            "if its files still exist elsewhere, stop the node, move them back, and start it again. If they were deleted, do not stop it yet: \
                 while it runs, it may still have data that the other nodes lack ({why}). First read that data (beachctl scan, with --stale if \
                 the node is a member of a cluster). If it is the only member, then restore a backup. Otherwise bring back the nodes that are \
                 down, and run doctor again"
        ),
    };
    Some(Finding::new("lost_data_dir", Level::Now, &[node], what, reason, todo))
}

/// The bytes of a node's sstables and log.
fn own_bytes(answer: &Answer) -> Option<u64> {
    let engine = &answer.stats.engine;
    Some(engine.table_bytes? + engine.obsolete_bytes? + answer.stats.log.as_ref()?.live_bytes)
}

/// Whether a node's data is most of what its disk holds. Only then may doctor suggest deleting
/// keys.
fn has_mostly_own_data(answer: &Answer) -> bool {
    let disk = answer.status.disk_total_bytes.zip(answer.status.disk_free_bytes);
    let used = disk.map(|(total, free)| total.saturating_sub(free));
    own_bytes(answer).zip(used).is_some_and(|(own, used)| own > used / 2)
}

/// Puts are refused.
fn read_only(survey: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    if answer.status.data_dir_lost.is_some() {
        return None;
    }
    let reason = answer.status.read_only.as_deref()?;
    let free = answer.status.disk_free_bytes.map_or("?".to_owned(), size);
    let (why, todo) = if error_texts::cannot_flush(reason) {
        (
            "it cannot write sstables",
            "check the disk for errors, and the owner of the files. The node accepts puts again as soon as it can write sstables",
        )
    } else if error_texts::lacks_inodes(reason) {
        (
            "its disk has no inodes left for new files",
            "delete files of any size on its disk, such as many small files of another program, or old checkpoints. The node accepts puts again \
                 as soon as there are free inodes",
        )
    } else if !has_mostly_own_data(answer) {
        (
            "its disk is full",
            "enlarge the disk, or delete old checkpoints and the files of other programs. Never delete the node's own files. The node \
                 accepts puts again as soon as there is space",
        )
    } else {
        (
            "its data fills its disk",
            "enlarge the disk, or free space on it. Begin with old checkpoints, because they retain deleted data. Or delete data with beachctl del --prefix: \
                 the node still accepts deletes. It accepts puts again as soon as there is space",
        )
    };
    let voters = voter_numbers(survey);
    let has_space = |answer: &Answer| answer.status.read_only.is_none();
    let storing =
        survey.answers().filter(|(node, answer)| voters.contains(node) && has_space(answer));
    let is_served = storing.count() > voters.len() / 2
        && survey.leader().is_some_and(|(_, leader)| has_space(leader));
    let what = match is_served {
        true => format!("node {node} stores no new data: {why}; the leader still accepts puts"),
        false => format!("node {node} refuses puts: {why}"),
    };
    let own = own_bytes(answer).map_or("?".to_owned(), size);
    let seen = format!("{reason}; {free} free; the node's data takes {own}");
    Some(Finding::new("read_only", Level::Now, &[node], what, seen, todo))
}

/// A client has stopped all puts.
fn alarms(survey: &Survey) -> Option<Finding> {
    let mut alarms = survey.answers().map(|(_, answer)| &answer.status.alarms);
    let members = alarms.find(|members| !members.is_empty())?;
    let members: Vec<String> = members.iter().map(u64::to_string).collect();
    let what = "the cluster refuses puts: a client has raised an alarm through etcd's API";
    let seen = format!("NOSPACE for member {}", members.join(", "));
    let todo = "search the logs of all nodes for 'raise the alarm'; this line has the time and the user. Then run etcdctl alarm disarm";
    Some(Finding::new("alarm", Level::Now, &[], what, seen, todo))
}

/// The BUSY replies to requests that came too early, such as a login at a node that has just
/// started. Clients that register sessions without end are refused permanently for the same reason,
/// so those do not count here.
fn too_early(answer: &Answer) -> u64 {
    let others = answer.replies("ADMIN", "BUSY") + answer.replies("REGISTER", "BUSY");
    busy_for(answer, TOO_EARLY).saturating_sub(others)
}

/// The number of BUSY replies with this reason since the earlier survey.
fn busy_for(answer: &Answer, reason: &str) -> u64 {
    answer.grown(|stats| stats.requests.as_ref()?.busy_by_reason.get(reason).copied())
}

/// The numbers of BUSY replies and of all replies, if a node refuses requests because of its load.
/// ADMIN requests do not count, because the promotion of a learner is retried several times a
/// second until it has caught up.
fn refuses(answer: &Answer) -> Option<(u64, u64)> {
    let mut outcomes = answer.outcomes();
    outcomes.retain(|(request, _), _| *request != "ADMIN");
    let busy: u64 = outcomes.iter().filter(|((_, o), _)| *o == "BUSY").map(|(_, n)| n).sum();
    let busy = busy.saturating_sub(too_early(answer));
    (busy > 0).then(|| (busy, outcomes.values().sum()))
}

fn level_of_refusals(busy: u64, all: u64) -> Level {
    if busy as f64 >= REFUSED * all as f64 { Level::Now } else { Level::Soon }
}

/// Requests answered with BUSY.
fn refused(survey: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let (busy, all) = refuses(answer).filter(|_| survey.seconds > 0.0)?;
    let early = too_early(answer);
    let part = busy as f64 / all as f64;
    let level = level_of_refusals(busy, all);
    let reasons = answer.stats.requests.iter().flat_map(|all| all.busy_by_reason.keys());
    let reasons = reasons.filter_map(|reason| {
        let grown = busy_for(answer, reason);
        let grown = if reason == TOO_EARLY { grown - early } else { grown };
        (grown > 0).then(|| format!("{reason} {grown}"))
    });
    let reasons = [String::new()].into_iter().chain(reasons).collect::<Vec<_>>().join(", ");
    let what =
        format!("node {node} is overloaded and refuses {:.1} % of its requests", part * 100.0);
    let seen = format!("{busy} of {all} replies in {:.1} s were BUSY{reasons}", survey.seconds);
    let todo = "run beachctl clients to see who sends the requests, and beachctl top to see which stage takes the time. Reduce the load, and have clients wait for retry_after_ms";
    Some(Finding::new("busy", level, &[node], what, seen, todo))
}

/// It runs and serves nothing.
fn not_ready(survey: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let reason = answer.status.not_ready_reason.as_deref()?;
    if answer.status.data_dir_lost.is_some() || answer.is_out_of_service() {
        return None;
    }
    if network::is_resuming(answer) && answer.status.state.as_deref() == Some("unhealthy") {
        return None;
    }
    let is_explained = leader(survey).is_some()
        || network::is_resuming(answer)
        || network::is_cut_from_leader(survey, node)
        || directories::all_wait_to_join(survey)
        || survey.leader().is_some() && directories::is_without_data(survey, node, answer);
    if answer.status.leader.is_none() && is_explained {
        return None;
    }
    let what = format!("node {node} is not ready");
    let todo = "follow the reason, or wait if it shows progress. Otherwise read the node's log (journalctl -u beachd)";
    Some(Finding::new("not_ready", Level::Soon, &[node], what, reason, todo))
}

/// Followers that do not have what the leader has.
fn lag(survey: &Survey) -> Vec<Finding> {
    let Some((_, leader)) = survey.leader() else { return Vec::new() };
    let Some(log) = &leader.status.log else { return Vec::new() };
    let mut found = Vec::new();
    for member in &leader.status.members {
        let node = member.node;
        // `voters` and `silent_learners` report members that do not reply.
        let Some(progress) = member.progress.as_ref().filter(|progress| progress.recent) else {
            continue;
        };
        // A new leader knows the position of a follower only after its first reply.
        if progress.state == "probe" && progress.matched == 0 {
            continue;
        }
        let behind = log.last_index.saturating_sub(progress.matched);
        if progress.state == "snapshot" {
            let what = format!(
                "node {node} lags so far that it receives a snapshot instead of log entries"
            );
            let waiting = leader.status.snapshots.waiting.iter().find(|waiting| waiting.to == node);
            let mut seen = format!("it lacks {} entries", grouped(behind));
            if let Some(waiting) = waiting {
                seen += &format!("; waiting: {}", serde_json::json!(waiting));
            }
            let todo = "wait while snapshots.sending advances in beachctl status --json. --snapshot-rate limits its speed";
            found.push(Finding::new("snapshot", Level::Note, &[node], what, seen, todo));
        } else if behind >= LAG_ENTRIES {
            let what = format!("follower {node} lags by {} entries", grouped(behind));
            let sync = survey.answer(node).and_then(log_syncs).map_or_else(
                || "unknown".to_owned(),
                |syncs| format!("{} {}", syncs.figure, time(syncs.ns)),
            );
            let seen = format!(
                "it has {} of {} entries; its log sync: {sync}",
                grouped(progress.matched),
                grouped(log.last_index),
            );
            let todo = "wait if it was just started or paused. Otherwise compare its disk and its network link with those of the other nodes";
            found.push(Finding::new("lag", Level::Soon, &[node], what, seen, todo));
        }
    }
    found
}

/// Writers that are held up, and for what.
fn writers(survey: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let ms =
        |reason: fn(&Stalls) -> u64| answer.grown(|stats| stats.engine.stalls.as_ref().map(reason));
    let flushes = "its disk is slower than the incoming writes: use a faster disk, or write less";
    let compaction = "its disk does not keep up with compaction: use a faster disk, or write less";
    let followers = "see the findings about the followers: a majority must keep up";
    let reasons = [
        (ms(|stalls| stalls.memtables_ms), "flushes", flushes),
        (ms(|stalls| stalls.level0_ms), "compaction", compaction),
        (ms(|stalls| stalls.debt_ms), "compaction", compaction),
        (ms(|stalls| stalls.space_ms), "disk space", "free space on its disk"),
        (ms(|stalls| stalls.followers_ms), "its followers", followers),
    ];
    let total: u64 = reasons.iter().map(|(ms, ..)| ms).sum();
    if survey.seconds == 0.0 || total as f64 / 1e3 < DELAYED * survey.seconds {
        return None;
    }
    let (_, for_what, todo) = reasons.into_iter().max_by_key(|(ms, ..)| *ms)?;
    let what = format!("node {node} delays writes to wait for {for_what}");
    let pressure = or_dash(answer.stats.engine.write_pressure.map(|part| format!("{part:.2}")));
    let seen = format!("{total} ms in {:.1} s; pressure {pressure}", survey.seconds);
    Some(Finding::new("stalls", Level::Soon, &[node], what, seen, todo))
}

/// Little space is left.
fn low_disk(_: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let free = answer.status.disk_free_bytes?;
    if free >= LOW_DISK_BYTES || answer.status.read_only.is_some() {
        return None;
    }
    let what = format!("node {node}'s disk is nearly full");
    let waits = or_dash(answer.stats.engine.obsolete_bytes.map(size));
    let what_else =
        if has_mostly_own_data(answer) { "data" } else { "the files of other programs" };
    let seen = format!("{} free; {waits} of obsolete sstables wait to be deleted", size(free));
    let todo = format!(
        "enlarge the disk, or delete {what_else}. The node refuses puts before the disk is full"
    );
    Some(Finding::new("low_disk", Level::Soon, &[node], what, seen, todo))
}

fn history_cut(_: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let cut = answer.status.history_cut.as_ref()?;
    let (cause, todo) = match cut.reason.as_str() {
        "range_deletes" => (
            "it held too many large range deletes",
            "stop the program that deletes the ranges, or let each delete have at most 1,000 keys",
        ),
        _ => ("disk space was short", "enlarge the disk, or delete data"),
    };
    let what = format!("node {node} has cut the history early, because {cause}");
    let ago = time(cut.ago_ms.saturating_mul(1_000_000));
    let seen = format!("{ago} ago, it dropped the versions before {}", grouped(cut.before_seq));
    let todo = format!("{todo}. Only a backup has the dropped versions");
    Some(Finding::new("history_cut", Level::Soon, &[node], what, seen, todo))
}

/// Certificates that have expired, or expire soon.
fn certificates(survey: &Survey) -> Vec<Finding> {
    let of_port = |port: fn(&CertificateExpiry) -> Option<u64>, others: &str, files: &str| {
        each(survey, |node, answer| {
            let not_after_s = port(&answer.status.certificates_not_after_s)?;
            let now_s = answer.status.wall_ms? / 1_000;
            let days = not_after_s.saturating_sub(now_s) as f64 / 86_400.0;
            if days >= EXPIRES_SOON_DAYS {
                return None;
            }
            let level = if days < EXPIRES_NOW_DAYS { Level::Now } else { Level::Soon };
            let then = if days > 0.0 { "expires soon" } else { "has expired" };
            let what = format!("the certificate that node {node} presents to {others} {then}");
            let seen = format!("{days:.1} days are left, by the node's clock");
            let todo = format!("replace the files of {files}, then reload them: kill -HUP");
            Some(Finding::new("certificate", level, &[node], what, seen, todo))
        })
    };
    let client = of_port(|it| it.client, "clients", "--tls-cert and --tls-key");
    let peer = of_port(|it| it.peer, "other nodes", "--peer-tls-cert and --peer-tls-key");
    [client, peer].concat()
}

/// Voters that one failure takes together, and what tells it.
struct Machine<'a> {
    nodes: Vec<u64>,
    /// In their peer addresses.
    hosts: BTreeSet<&'a str>,
    /// Containers share the system's.
    boots: BTreeSet<&'a str>,
}

/// Which voters run on which machine: those whose peer addresses have one host, or whose systems
/// one boot id.
fn machines<'a>(survey: &'a Survey, voters: &[&'a MemberStatus]) -> Vec<Machine<'a>> {
    let boot_id = |node: u64| survey.answer(node)?.status.boot_id.as_deref();
    let mut machines: Vec<Machine<'a>> = Vec::new();
    for voter in voters {
        let mut machine = Machine {
            nodes: vec![voter.node],
            hosts: voter.peer_address.rsplit_once(':').map(|(host, _)| host).into_iter().collect(),
            boots: boot_id(voter.node).into_iter().collect(),
        };
        let is_same = |other: &mut Machine<'a>| {
            !other.hosts.is_disjoint(&machine.hosts) || !other.boots.is_disjoint(&machine.boots)
        };
        let same: Vec<Machine<'a>> = machines.extract_if(.., is_same).collect();
        for other in same {
            machine.nodes.extend(other.nodes);
            machine.hosts.extend(other.hosts);
            machine.boots.extend(other.boots);
        }
        machine.nodes.sort_unstable();
        machines.push(machine);
    }
    machines
}

/// Voters that one failure takes together.
fn one_machine(survey: &Survey) -> Vec<Finding> {
    let voters = voters_of(survey);
    let shared = machines(survey, &voters).into_iter().filter(|machine| machine.nodes.len() > 1);
    let findings = shared.map(|Machine { nodes, hosts, .. }| {
        let stops = voters.len() - nodes.len() < voters.len() / 2 + 1;
        let then = if stops { "; if it fails, writes stop" } else { "" };
        let what = format!("{} run on one machine{then}", named(&nodes));
        let hosts: Vec<&str> = hosts.into_iter().collect();
        let seen = match hosts.as_slice() {
            [host] => format!("their peer addresses have the same host, {host}"),
            _ => format!("the systems of {} have the same boot id", hosts.join(" and ")),
        };
        let todo = "move them to separate machines (beachctl member add, promote, remove). A test cluster can stay as it is";
        Finding::new("one_machine", Level::Soon, &nodes, what, seen, todo)
    });
    findings.collect()
}

/// One voter too many, or too few.
fn even_voters(survey: &Survey) -> Option<Finding> {
    let n = voters_of(survey).len();
    if n == 0 || !n.is_multiple_of(2) {
        return None;
    }
    let what = format!("{n} voters tolerate no more failures than {}", n - 1);
    let seen = format!("a majority of {n} is {}, so {} may fail", n / 2 + 1, n - (n / 2 + 1));
    let todo = "add a voter (beachctl member add, promote), or remove one";
    Some(Finding::new("even_voters", Level::Soon, &[], what, seen, todo))
}

/// Leaders that change all the time.
fn unstable(survey: &Survey) -> Option<Finding> {
    let changes = survey
        .answers()
        .filter_map(|(node, a)| Some((a.stats.recent.as_ref()?.leader_changes, node)));
    let (changes, node) = changes.max().filter(|(changes, _)| *changes > RECENT_LEADERS)?;
    let what = "the leader changes often, and requests wait for each election";
    let seen = format!("node {node} counted {changes} elected leaders in the last 15 minutes");
    let todo = "look for a node that stalls or loses packets. On a slow network, raise --election-timeout on all nodes";
    Some(Finding::new("unstable", Level::Soon, &[], what, seen, todo))
}

/// Clocks that jumped, or are not synchronized.
fn clocks(survey: &Survey) -> Option<Finding> {
    let ahead: Vec<(u64, i64, i64)> = survey
        .answers()
        .filter_map(|(node, answer)| answer.ahead_ms.map(|(least, most)| (node, least, most)))
        .collect();
    let (nodes, what) = apart(&ahead).or_else(|| apart_from_here(&ahead))?;
    let seen = ahead
        .iter()
        .map(|(node, least, most)| format!("node {node} {:+.1} s", (least + most) as f64 / 2e3));
    let seen = seen.collect::<Vec<_>>().join(", ");
    let seen = format!("compared with the local clock: {seen}");
    let todo = "synchronize the clocks with NTP (chronyc tracking, timedatectl). Certificates and log timestamps depend on them; replication does \
             not";
    Some(Finding::new("clocks", Level::Soon, &nodes, what, seen, todo))
}

/// The two nodes whose clocks are the furthest apart. `ahead`: the milliseconds by which each is
/// ahead of the clock here, at least and at most, for asking took its time, too.
fn apart(ahead: &[(u64, i64, i64)]) -> Option<(Vec<u64>, String)> {
    let fast = ahead.iter().max_by_key(|clock| clock.1)?;
    let slow = ahead.iter().min_by_key(|clock| clock.2)?;
    let apart_ms = fast.1 - slow.2;
    if apart_ms <= CLOCKS_APART_MS {
        return None;
    }
    let mut nodes = vec![fast.0, slow.0];
    nodes.sort_unstable();
    let what = format!(
        "the clocks of {} are {} apart: one has jumped, or is not synchronized",
        named(&nodes),
        time(apart_ms.unsigned_abs() * 1_000_000)
    );
    Some((nodes, what))
}

/// Nodes that agree with each other, and not with the clock here.
fn apart_from_here(ahead: &[(u64, i64, i64)]) -> Option<(Vec<u64>, String)> {
    let off: Vec<(u64, i64)> = ahead
        .iter()
        .map(|&(node, least, most)| (node, least.max(0) + most.min(0)))
        .filter(|(_, ms)| ms.abs() > CLOCKS_APART_MS)
        .collect();
    let (_, ms) = off.iter().max_by_key(|(_, ms)| ms.abs())?;
    let nodes: Vec<u64> = off.iter().map(|(node, _)| *node).collect();
    let (clocks, verb) = if nodes.len() == 1 { ("clock", "is") } else { ("clocks", "are") };
    let side = if *ms > 0 { "ahead of" } else { "behind" };
    let what = format!(
        "the {clocks} of {} {verb} {} {side} the local clock: one has jumped, or is not synchronized",
        named(&nodes),
        time(ms.unsigned_abs() * 1_000_000)
    );
    Some((nodes, what))
}

/// Much to compact.
fn debt(_: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let engine = &answer.stats.engine;
    let debt = engine.compaction_debt_bytes?;
    if debt < DEBT_BYTES {
        return None;
    }
    let state = engine.compaction_state.as_deref().unwrap_or("unknown");
    let sstables = or_dash(engine.levels.first().map(|level| level.tables));
    let what = format!("node {node} has a compaction backlog of {}", size(debt));
    let seen = format!("compaction is {state}; level 0 has {sstables} sstables");
    let todo = "wait if much data was just loaded. Otherwise its disk is too slow for the write load, and writes will be delayed";
    Some(Finding::new("debt", Level::Soon, &[node], what, seen, todo))
}

/// A cache that does not hold what is read.
fn cache(_: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let (hits, misses) = answer.cache_reads();
    let cache = answer.stats.engine.cache.as_ref()?;
    let capacity = cache.capacity;
    let used = cache.bytes + cache.charged;
    let reads = hits + misses;
    let part = misses as f64 / reads.max(1) as f64;
    if reads < CACHE_READS || part < MISSES || used < capacity / 10 * 9 {
        return None;
    }
    let data = or_dash(answer.stats.engine.table_bytes.map(size));
    let what = format!("node {node}'s cache is too small for the data that clients read");
    let seen = format!(
        "{:.0} % of {} block reads went to the disk; {} of cache for {data} of data",
        part * 100.0,
        grouped(reads),
        size(capacity)
    );
    let todo = "give the cache more memory: --cache";
    Some(Finding::new("cache", Level::Soon, &[node], what, seen, todo))
}

/// Replaced sstables that cannot be removed yet. Scans pin only versions, so they keep no sstables.
fn snapshots(_: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let engine = &answer.stats.engine;
    let kept = engine.obsolete_bytes?;
    if kept < OBSOLETE_BYTES {
        return None;
    }
    let (seen, todo) = if engine.file_snapshots > Some(0) {
        (
            "a backup or a snapshot transfer to another node needs them",
            "wait while snapshots.sending advances in beachctl status --json. --snapshot-rate limits its speed",
        )
    } else if answer.status.checkpoint.as_ref()?.state == "copying" {
        (
            "the checkpoint in progress needs them",
            "wait while checkpoint.done_bytes grows in beachctl status --json",
        )
    } else {
        return None;
    };
    let what = format!("node {node} retains {} of obsolete sstables", size(kept));
    Some(Finding::new("snapshots", Level::Note, &[node], what, seen, todo))
}

/// Links that do not keep up.
fn links(survey: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    // Other rules report an end that is silent or was just paused.
    let is_explained = |to: u64| match survey.answer(to) {
        Some(other) => network::is_resuming(other) || network::is_resuming(answer),
        None => network::has_gone_silent(answer, to),
    };
    let slow = answer.status.links.iter().find(|link| link.slow && !is_explained(link.node))?;
    let LinkStatus { node: to, lane, dropped, .. } = slow;
    let what = format!("node {to} is slow to receive the messages of node {node}");
    let queued = size(slow.queued_bytes);
    let seen =
        format!("{queued} are queued on the {lane} lane, and {dropped} messages were dropped");
    let todo = format!(
        "check the network between them, and the other findings about node {to}, which may be busy"
    );
    Some(Finding::new("slow_link", Level::Soon, &[node, *to], what, seen, todo))
}

/// Nodes of several clusters.
fn mixed_clusters(survey: &Survey) -> Option<Finding> {
    let clusters: BTreeSet<String> = survey
        .answers()
        .filter(|(node, answer)| !directories::is_without_data(survey, *node, answer))
        .filter(|(_, answer)| !answer.is_out_of_service())
        .map(|(_, a)| {
            let [name, uid] = [&a.status.cluster, &a.status.cluster_uid]
                .map(|part| part.as_deref().unwrap_or("null"));
            format!("{name}/{uid}")
        })
        .collect();
    if clusters.len() < 2 {
        return None;
    }
    let leaders = survey.answers().filter(|(_, answer)| answer.status.is_leader());
    let mut uids: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (_, answer) in leaders {
        if let (Some(name), Some(uid)) = (&answer.status.cluster, &answer.status.cluster_uid) {
            uids.entry(name).or_default().insert(uid);
        }
    }
    let (level, what, todo) = if uids.values().any(|uids| uids.len() > 1) {
        (
            Level::Now,
            "two clusters with the same name accept writes, and clients may write to either",
            "stop the nodes of the cluster that is not wanted, and erase nothing. A node may have been started with another --data-dir, or an old \
                 member after beachd recover. Check the data of each node (beachctl status and scan, with --endpoints of one node). \
                 Do this before you replace the data of any node (beachd rejoin, beachctl member add)",
        )
    } else {
        (
            Level::Soon,
            "the nodes belong to different clusters",
            "use only endpoints of one cluster. A node without a uid waits to be added (beachctl member add)",
        )
    };
    let seen = clusters.into_iter().collect::<Vec<_>>().join(", ");
    Some(Finding::new("clusters", level, &[], what, seen, todo))
}

/// An upgrade that is not finished.
fn versions(survey: &Survey) -> Option<Finding> {
    let mut versions: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for (node, answer) in survey.answers() {
        let version = answer.status.version.as_deref().unwrap_or("unknown");
        versions.entry(version).or_default().push(node);
    }
    if versions.len() < 2 {
        return None;
    }
    let seen = versions.iter().map(|(version, nodes)| format!("{version} on {}", named(nodes)));
    let what = "the nodes run different versions";
    let seen = seen.collect::<Vec<_>>().join(", ");
    let todo = "finish the upgrade: new features are used only after every node supports them";
    Some(Finding::new("versions", Level::Note, &[], what, seen, todo))
}

/// Learners that could vote. A standby must not, because writes would then wait for its site.
fn learners(survey: &Survey) -> Vec<Finding> {
    let ready = learners_of(survey)
        .filter(|member| member.progress.as_ref().is_some_and(|progress| progress.caught_up));
    let findings = ready.filter_map(|&MemberStatus { node, .. }| {
        let todo = match survey.answer(node) {
            Some(answer) if answer.status.standby => return None,
            Some(_) => format!("run beachctl member promote {node}"),
            None => format!("add its address to --endpoints: doctor cannot see if node {node} is a standby, which must not vote"),
        };
        let what = format!("node {node} has caught up but does not vote");
        Some(Finding::new("learner", Level::Note, &[node], what, "it is a learner", todo))
    });
    findings.collect()
}

/// Learners that are down. Other learners report what they wait for themselves.
fn silent_learners(survey: &Survey) -> Vec<Finding> {
    let silent = learners_of(survey).filter_map(|member| {
        let MemberStatus { node, peer_address: at, .. } = member;
        if survey.answer(*node).is_some() || member.responds() != Some(false) {
            return None;
        }
        let what = format!("node {node}, a learner, does not respond; writes continue");
        let todo = format!(
            "start it: it catches up automatically. Or remove it: beachctl member remove {node}"
        );
        let seen = format!("the leader cannot reach it at {at} either");
        Some(Finding::new("learner_down", Level::Soon, &[*node], what, seen, todo))
    });
    silent.collect()
}

/// Members that a restore or etcd's API has planned, and that have not joined.
fn planned_members(survey: &Survey) -> Vec<Finding> {
    let Some((_, leader)) = survey.leader() else { return Vec::new() };
    let findings =
        leader.members.planned().map(|RosterEntry { node, planned_at, pending, .. }| {
            // A restored cluster refuses writes until a majority of its initial voters has joined.
            let blocks_writes = pending.as_deref() == Some("initial") && !leader.status.ready;
            let level = if blocks_writes { Level::Now } else { Level::Soon };
            let what = format!("a member was added at {planned_at}, but has not joined");
            let todo = format!(
                "start it on an empty data directory. If it is serving, first choose which cluster to keep, because each lacks the other's writes. Do not \
                 remove it while it runs with its own data, because that leaves two clusters. If it is permanently gone, remove it: beachctl member \
                 remove {node}"
            );
            let seen = "the leader's log has the result of its last probe of this address";
            Finding::new("planned_member", level, &[], what, seen, todo)
        });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn recent_voter_is_down_once_the_leader_has_lost_its_link() {
        for (state, rule) in [("up", "hidden"), ("waiting", "down")] {
            let progress = json!({"state": "", "matched": 9, "caught_up": true, "recent": true});
            let members = [1, 2].map(|node| {
                json!({
                    "node": node, "incarnation": "a", "role": "voter", "progress": progress,
                    "peer_address": "", "client_address": "",
                })
            });
            let link = json!({
                "node": 2, "lane": "raft", "state": state, "slow": false,
                "queued_bytes": 0, "dropped": 0,
            });
            let leader = json!({
                "endpoint": "", "node": 1, "status": {"links": [link]}, "stats": {},
                "members": {"cluster": "", "node": 1, "index": 0, "committed": true, "members": members},
            });
            let survey = Survey::from_json(&json!({"seconds": 1, "nodes": [leader]})).unwrap();
            assert_eq!(Vec::from_iter(voters(&survey).iter().map(|it| it.rule)), [rule]);
        }
    }
}
