//! The rules about the copies that survive the loss of a site: the archive and the standby.

use super::{named, voter_numbers};
use crate::survey::{Answer, Survey, time};
use crate::{Finding, Level, archive};

/// The age of a standby's data that no restart or election explains.
const STANDBY_LAG_MS: u64 = 30_000;

/// Only the leader knows all committed entries.
pub(super) fn late_archive(survey: &Survey) -> Option<Finding> {
    let (_, leader) = survey.leader()?;
    let status = leader.status.archive.filter(|archive| archive.expected && archive.late)?;
    let todo = "read the archiver's log (journalctl -u beachd-archive), and start the archiver if it has stopped. It must reach \
                every member, and its disk and its --after command must work";
    let what = "the archive is late";
    let seen = archive::loss(&status);
    Some(Finding::new("archive_late", Level::Now, &[], what, seen, todo))
}

/// A leader without the setting would not report a dead archiver.
pub(super) fn unexpected_archive(survey: &Survey) -> Option<Finding> {
    let mut archives = survey.answers().filter_map(|(_, answer)| answer.status.archive);
    if !archives.any(|archive| archive.expected || !archive.late) {
        return None;
    }

    let voters = voter_numbers(survey);
    let lacks_setting = |(node, answer): &(u64, &Answer)| {
        voters.contains(node) && !answer.status.archive.is_some_and(|archive| archive.expected)
    };
    let nodes: Vec<u64> = survey.answers().filter(lacks_setting).map(|(node, _)| node).collect();
    if nodes.is_empty() {
        return None;
    }
    let what = "a dead archiver could go unnoticed";
    let seen =
        format!("the cluster has an archive, but expect-archive is off on {}", named(&nodes));
    let todo = "set expect-archive = true on all voters, and reload their settings";
    Some(Finding::new("archive_unexpected", Level::Note, &nodes, what, seen, todo))
}

pub(super) fn lagging_standby(_: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let ms = answer.status.age_ms.or(answer.status.uptime_ms)?;
    if !answer.status.is_standby() || ms < STANDBY_LAG_MS {
        return None;
    }
    let what = format!("node {node}, the standby, lags");
    let seen = format!("it lacks at least the last {}", time(ms.saturating_mul(1_000_000)));
    let todo =
        "check its disk and its link to the leader; the link must be fast enough for all writes";
    Some(Finding::new("standby_lag", Level::Soon, &[node], what, seen, todo))
}
