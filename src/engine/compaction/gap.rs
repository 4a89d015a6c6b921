//! Keeps the rows under the reserved prefix from widening a compaction.
//!
//! Almost every flush of a node has rows, so its sstable spans all keys before its first user key.
//! If keys are written in order, each compaction would then rewrite the whole next level:
//!
//! ```text
//!  upper   [rows ····························· t u v]
//!  lower   [rows] [a … f] [g … m] [n … s]                 the last three stay as they are
//! ```

use super::policy::{Pick, Reason};
use crate::error::EngineError;
use beachdb_base::batch::RESERVED_KEY_END;
use beachdb_sstable::Fetch;

/// Removes the lower sstables in this gap from `pick`. Returns the keys that no output may span,
/// in descending order. Blocks on the disk.
pub(super) fn skip(pick: &mut Pick) -> Result<Vec<Vec<u8>>, EngineError> {
    let has_rows = pick.upper.iter().any(|it| *it.meta.smallest_key < *RESERVED_KEY_END);
    // The other reasons may want to remove something from the lower sstables.
    if !has_rows || !matches!(pick.reason, Reason::Score | Reason::Quiet) {
        return Ok(Vec::new());
    }

    let mut first_keys = Vec::new();
    for sstable in &pick.upper {
        let mut iter = sstable.iter(Fetch::Once)?.lazy();
        iter.seek(RESERVED_KEY_END, u64::MAX)?;
        first_keys.extend(iter.valid().then(|| iter.key().0.to_vec()));
    }
    let gap_end = first_keys.into_iter().min().unwrap_or_default();

    let skipped = pick.lower.extract_if(.., |it| {
        *RESERVED_KEY_END <= *it.meta.smallest_key && it.meta.largest_key < gap_end
    });
    let border = skipped.last().map(|it| it.meta.smallest_key.clone());
    Ok(border.into_iter().chain([RESERVED_KEY_END.to_vec()]).collect())
}
