//! Merges small sstables that are adjacent in their level.
//!
//! Each backup flushes the memtable, however little it holds. If keys are written in order, these
//! sstables overlap nothing, so no other compaction would ever merge them.
//!
//! Invariant: a merge at least doubles the sstable of each entry that it rewrites. An entry is
//! therefore rewritten only a few times until its sstable is no longer small.

use super::{BOTTOM, MAX_GRANDPARENT_TABLES, Pick, Reason, View, total_bytes};
use crate::manifest::version::LiveTable;
use std::sync::Arc;

const MERGED_TABLES: usize = 8;
/// The inputs of a merge total at most the size of a full sstable divided by this number.
const TABLE_SHARE: u64 = 4;

/// The next merge of small sstables. Its output stays in their level.
pub(super) fn pick(view: &View<'_>) -> Option<Pick> {
    (1..=BOTTOM).find_map(|level| {
        let mut runs = view.version.level(level).windows(MERGED_TABLES);
        let run = runs.find(|run| is_worth_merging(view, level, run))?;
        Some(Pick::in_place(Reason::Score, level, run.to_vec()))
    })
}

fn is_worth_merging(view: &View<'_>, level: u8, run: &[Arc<LiveTable>]) -> bool {
    let bytes = total_bytes(run);
    if bytes > view.options.table_bytes / TABLE_SHARE
        || run.iter().any(|sstable| sstable.meta.bytes > bytes / 2 || view.is_avoided(sstable))
    {
        return false;
    }
    if level == BOTTOM {
        return true;
    }

    // The job would split an output that overlaps too much of the next level, and gain nothing.
    let (first, last) = (&run[0].meta, &run[run.len() - 1].meta);
    let below = view.version.overlapping(level + 1, &first.smallest_key, Some(&last.largest_key));
    let overlap = total_bytes(&view.version.level(level + 1)[below]);
    overlap <= MAX_GRANDPARENT_TABLES * view.options.table_bytes
}
