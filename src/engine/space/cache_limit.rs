//! [`CacheLimit`]: keeps the block cache in proportion to the live data.
//!
//! After many overwrites, each block has few live versions. Reads of the present would then fill
//! any cache, mostly with versions that nobody reads.

use super::census::Census;
use crate::context::Context;
use beachdb_base::Nanos;
use std::sync::Arc;

/// Blocks may always take this much of the cache. Unit tests need a size that few writes exceed.
const LEAST_BYTES: u64 = if cfg!(test) { 4 << 20 } else { 256 << 20 };
const CHECK_EVERY_NS: u64 = 1_000_000_000;

#[derive(Debug, Default)]
pub(crate) struct CacheLimit {
    /// The last limit; `None`: the capacity is the only one.
    bytes: Option<u64>,
    next_check: Nanos,
}

impl CacheLimit {
    /// Lets blocks take a third more than the live data.
    pub fn tick(&mut self, cx: &Context, census: &Census, now: Nanos) {
        if now < self.next_check {
            return;
        }
        self.next_check = now.plus(CHECK_EVERY_NS);

        let blocks = cx.dir.cache.blocks();
        let capacity = blocks.capacity();
        let mut live = census.live_block_bytes(cx);
        let wanted = live
            .try_fold(0, |sum, bytes| Some(sum + bytes + bytes / 3).filter(|sum| *sum < capacity))
            .map(|bytes| bytes.max(LEAST_BYTES))
            .filter(|bytes| *bytes < capacity);

        // The estimate varies from sample to sample, and each decrease evicts useful blocks.
        let is_close = |(old, new): (u64, u64)| old.abs_diff(new) < old / 8;
        if wanted != self.bytes && !self.bytes.zip(wanted).is_some_and(is_close) {
            self.bytes = wanted;
            let blocks = Arc::clone(blocks);
            cx.jobs.release(move || blocks.limit_blocks(wanted.unwrap_or(u64::MAX)));
        }
    }
}
