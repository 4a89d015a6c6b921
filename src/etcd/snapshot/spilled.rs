//! [`SpilledRuns`]: an external merge sort. It keeps sorted runs in a temporary file.
//!
//! A run is a range of blocks. A block has whole items, each with its sort key and its length.

use super::run::{Run, SortKey};
use crate::Status;
use crate::call::Call;
use crate::scratch::{CONTENT_BYTES, Scratch};
use beachdb_base::SequenceNumber;
use bytes::{Buf, BufMut, Bytes};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::Range;

const ITEM_HEAD_BYTES: usize = 14;

pub(super) struct SpilledRuns<'a> {
    file: Scratch<'a>,
    runs: VecDeque<Range<u64>>,
    /// The items of the next block.
    block: Vec<u8>,
}

/// Reads several runs in the order of their sort keys. It holds one block of each.
struct Merge {
    /// For each run, the rest of its block, and its further blocks.
    runs: Vec<(Bytes, Range<u64>)>,
    /// The next item of each run, with the number of the run.
    heads: BinaryHeap<Reverse<(SortKey, usize, Bytes)>>,
}

impl<'a> SpilledRuns<'a> {
    pub fn new(call: &'a Call) -> Self {
        Self { file: Scratch::new(call), runs: VecDeque::new(), block: Vec::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Writes a run that was sorted.
    pub async fn add(&mut self, run: &Run) -> Result<(), Status> {
        let start = self.file.end();
        for (sort_key, bytes) in run.sorted() {
            self.push(sort_key, bytes).await?;
        }
        self.end_run(start).await
    }

    /// Merges runs until the blocks of the remaining ones fit in `max_bytes`. Returns their memory.
    pub async fn reduce(&mut self, max_bytes: usize) -> Result<usize, Status> {
        let most = (max_bytes / CONTENT_BYTES).max(2);
        while self.runs.len() > most {
            let count = most.min(self.runs.len() - most + 1);
            let mut merge = Merge::new(&self.file, self.runs.drain(..count)).await?;
            let start = self.file.end();
            while let Some((sort_key, bytes)) = merge.next(&self.file).await? {
                self.push(sort_key, &bytes).await?;
            }
            self.end_run(start).await?;
        }
        Ok(self.runs.len() * CONTENT_BYTES)
    }

    /// Visits all items by ascending sort key.
    pub async fn visit(&self, visit: &mut impl AsyncFnMut(SortKey, &[u8])) -> Result<(), Status> {
        let mut merge = Merge::new(&self.file, self.runs.iter().cloned()).await?;
        while let Some((sort_key, bytes)) = merge.next(&self.file).await? {
            visit(sort_key, &bytes).await;
        }
        Ok(())
    }

    async fn push(&mut self, (revision, position): SortKey, bytes: &[u8]) -> Result<(), Status> {
        if self.block.len() + ITEM_HEAD_BYTES + bytes.len() > CONTENT_BYTES {
            self.end_block().await?;
        }
        self.block.put_u64(revision.0);
        self.block.put_u32(position);
        self.block.put_u16(bytes.len() as u16);
        self.block.put_slice(bytes);
        Ok(())
    }

    async fn end_block(&mut self) -> Result<(), Status> {
        if !self.block.is_empty() {
            self.file.append(&self.block).await?;
            self.block.clear();
        }
        Ok(())
    }

    async fn end_run(&mut self, start: u64) -> Result<(), Status> {
        self.end_block().await?;
        self.runs.push_back(start..self.file.end());
        self.file.flush().await
    }
}

impl Merge {
    async fn new(
        file: &Scratch<'_>,
        runs: impl Iterator<Item = Range<u64>>,
    ) -> Result<Self, Status> {
        let runs = runs.map(|blocks| (Bytes::new(), blocks)).collect();
        let mut merge = Self { runs, heads: BinaryHeap::new() };
        for run in 0..merge.runs.len() {
            merge.advance(file, run).await?;
        }
        Ok(merge)
    }

    async fn next(&mut self, file: &Scratch<'_>) -> Result<Option<(SortKey, Bytes)>, Status> {
        let Some(Reverse((sort_key, run, bytes))) = self.heads.pop() else { return Ok(None) };
        self.advance(file, run).await?;
        Ok(Some((sort_key, bytes)))
    }

    async fn advance(&mut self, file: &Scratch<'_>, run: usize) -> Result<(), Status> {
        let (block, further) = &mut self.runs[run];
        if block.is_empty() {
            let Some(number) = further.next() else { return Ok(()) };
            *block = file.read(number).await?;
        }

        let sort_key = (SequenceNumber(block.get_u64()), block.get_u32());
        let len = block.get_u16();
        self.heads.push(Reverse((sort_key, run, block.split_to(len.into()))));
        Ok(())
    }
}
