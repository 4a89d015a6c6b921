//! The rules about the time that a sync of the log takes.

use super::network;
use crate::survey::{Answer, Histogram, Survey, time};
use crate::{Finding, Level};
use beachdb_base::trace::Stage;
use beachdb_proto::documents;
use beachdb_terminal::text::size;

/// A disk with this log sync is slow even if all others are the same.
pub(super) const SLOW_SYNC_ALL_NS: u64 = 50_000_000;
/// The minimum number of log syncs to judge a disk.
const SYNCS: u64 = 20;
/// With fewer syncs than this, the p99 would be one or two samples, so the p90 is used.
const SYNCS_FOR_P99: u64 = 300;
/// Users notice it if most of the last syncs took this long, or if one took much longer.
const URGENT_SYNC_NS: u64 = 250_000_000;
const STALLED_SYNC_NS: u64 = 5_000_000_000;
/// A running sync is reported after it has taken this long. The largest group takes less on a
/// healthy disk.
const HANGING_SYNC_MS: u64 = 2_000;
/// Most of the five syncs that a node reports.
const MOST: usize = 3;
/// Older syncs say nothing about the present.
const RECENT_MS: u64 = 60_000;
/// A sync of so many bytes, at this rate or faster, is slow because of its size and not because of
/// the disk.
const LARGE_SYNC_BYTES: u64 = 1 << 20;
const HEALTHY_BYTES_PER_S: f64 = 20e6;

/// One of a node's last syncs.
pub(super) struct LogSync {
    pub ns: u64,
    bytes: u64,
    is_recent: bool,
    is_large: bool,
}

/// The last syncs that have begun after the node's last pause.
pub(super) fn last_syncs(answer: &Answer) -> impl Iterator<Item = LogSync> {
    let resumed_ms = answer.resumed_ms().unwrap_or(u64::MAX);
    let all = answer.stats.recent.iter().flat_map(|recent| recent.syncs.iter().flatten());
    all.filter(move |sync| sync.age_ms.saturating_add(sync.ns / 1_000_000) < resumed_ms).map(
        |sync| {
            let documents::LogSync { ns, bytes, age_ms, .. } = *sync;
            let is_large =
                bytes >= LARGE_SYNC_BYTES && bytes as f64 >= HEALTHY_BYTES_PER_S * ns as f64 / 1e9;
            LogSync { ns, bytes, is_recent: age_ms <= RECENT_MS, is_large }
        },
    )
}

/// The newest of the syncs that users wait for noticeably, if there are enough of them.
fn urgent_sync_ns(answer: &Answer) -> Option<u64> {
    let slow = last_syncs(answer)
        .filter(|sync| sync.is_recent && !sync.is_large && sync.ns >= URGENT_SYNC_NS);
    let slow: Vec<u64> = slow.map(|sync| sync.ns).collect();
    let stalled = slow.iter().find(|ns| **ns >= STALLED_SYNC_NS);
    stalled.or(slow.first().filter(|_| slow.len() >= MOST)).copied()
}

/// The newest of the syncs that are slow because of their size, if most of the last ones are.
pub(super) fn slow_large_sync(answer: &Answer) -> Option<LogSync> {
    let large = last_syncs(answer)
        .filter(|sync| sync.is_recent && sync.is_large && sync.ns >= SLOW_SYNC_ALL_NS);
    let large: Vec<LogSync> = large.collect();
    (large.len() >= MOST).then(|| large.into_iter().next())?
}

/// Syncs that are slow on a healthy disk.
pub(super) fn large_writes(_: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let last = slow_large_sync(answer)?;
    let what = format!("large writes delay the other writes on node {node}");
    let seen = format!("a recent log sync wrote {} in {}", size(last.bytes), time(last.ns));
    let todo = "run beachctl clients to see who writes them, and slow down that client";
    Some(Finding::new("large_writes", Level::Soon, &[node], what, seen, todo))
}

/// How long the log syncs of a node took.
pub(super) struct SyncTime {
    /// What `ns` is, such as `p99`.
    pub figure: String,
    pub ns: u64,
    /// How urgent it is if the disk is slow.
    pub level: Level,
}

/// `None`: the syncs say nothing about the disk.
pub(super) fn log_syncs(answer: &Answer) -> Option<SyncTime> {
    let syncing_ms = answer.stats.recent.as_ref().and_then(|recent| recent.syncing_ms);
    let resumed_ms = answer.resumed_ms().unwrap_or(u64::MAX);
    let hanging = syncing_ms.map(|ms| ms.min(resumed_ms)).filter(|ms| *ms >= HANGING_SYNC_MS);
    let urgent = hanging
        .map(|ms| ("still running after", ms * 1_000_000))
        .or_else(|| Some(("just now", urgent_sync_ns(answer)?)));
    match urgent {
        Some((figure, ns)) => Some(SyncTime { figure: figure.to_owned(), ns, level: Level::Now }),
        None => percentile(answer).map(|(figure, ns)| SyncTime { figure, ns, level: Level::Soon }),
    }
}

/// Whether users wait noticeably for the disk of this node.
pub(super) fn is_disk_urgent(answer: &Answer) -> bool {
    log_syncs(answer).is_some_and(|syncs| syncs.level == Level::Now)
}

/// A high percentile of the syncs, with its name.
fn percentile(answer: &Answer) -> Option<(String, u64)> {
    if last_syncs(answer).filter(|sync| sync.is_large).count() >= MOST {
        return None;
    }
    // With too few syncs since the earlier survey, those since the start count.
    let recent = answer.stage(Stage::Sync);
    let is_recent = recent.count() >= SYNCS;
    let syncs = if is_recent { recent } else { Histogram::of(&answer.stats, Stage::Sync) };
    let (name, part) = match syncs.count() {
        ..SYNCS => return None,
        SYNCS..SYNCS_FOR_P99 => ("p90", 0.9),
        _ => ("p99", 0.99),
    };
    let ns = syncs.quantile(part)?;
    if is_recent {
        return Some((name.to_owned(), ns));
    }
    // The window has few writes, so the percentile is older. Its slow syncs may be over.
    let mut last: Vec<u64> =
        last_syncs(answer).filter(|sync| !sync.is_large).map(|sync| sync.ns).collect();
    last.sort_unstable();
    match last.get(last.len() / 2) {
        Some(&median) if median < ns => Some(("recently about".to_owned(), median)),
        _ => Some((format!("{name} since its start"), ns)),
    }
}

/// A disk that stalls from time to time is often fast when doctor looks.
pub(super) fn stalled_recently(_: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let longest_ms = answer.status.health.as_ref()?.longest_sync_ms;
    if longest_ms < HANGING_SYNC_MS || is_disk_urgent(answer) || network::is_resuming(answer) {
        return None;
    }
    let what = format!("node {node}'s disk has just stalled");
    let seen = format!("a recent log sync took {}", time(longest_ms.saturating_mul(1_000_000)));
    let todo = "if this repeats, check the kernel's log, and find out what else uses this disk";
    Some(Finding::new("disk_stall", Level::Note, &[node], what, seen, todo))
}
