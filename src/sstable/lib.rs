//! Sstables: sorted, immutable files of (user key, sequence number, kind) → value, newest version
//! of a key first.
//!
//! Normative byte layout, worked example, and vectors: `proto-spec/sstable.md`.
//!
//! | file | what |
//! |---|---|
//! | [`format`](mod@format) | constants, block header, footer, and properties |
//! | `block` | entries inside a block: writing, binary search, stepping |
//! | [`filter`] | [`BloomFilter`]: rules out most absent keys without a read |
//! | [`builder`] | [`TableBuilder`] |
//! | `values`, `sequences`, `dense` | format 3: value blocks, the sequence index, its properties |
//! | `section` | format 4: the present and the past, and the writer of their data blocks |
//! | [`table`] | [`Table`]: open, get; the one place where data blocks are fetched |
//! | `index` | the index of an open sstable, laid out for few cache misses |
//! | [`cache`] | [`BlockCache`]: data blocks of all sstables within a bound |
//! | `key_block` | a data block without its values, for lookups of versions |
//! | `frames` | the memory of cached blocks |
//! | [`tables`] | [`TableCache`]: opens sstables at their first read, within a bound |
//! | [`iter`], `section_iter` | [`TableIter`], and the iterator over one section |
//! | `sequence_iter` | [`SequenceIter`]: finds the versions in a range of sequence numbers |
//! | `read_ahead` | reads several consecutive blocks at once, for scans |
//! | [`verify`] | checks a whole sstable; walks damaged files for `sst_dump` |
//!
//! Invariants:
//! - Same input, same bytes: nothing in a file depends on its name, number, time, or process.
//! - Every byte is covered: by an exact comparison (file header) or by a CRC32C that also covers
//!   the length, type, and offset of what it sums. A flipped, missing, or misplaced byte is an
//!   error, never other data.
//! - Keys are strictly increasing in the order of [`beachdb_base::internal_key`], across the blocks
//!   of a section.
//! - A decoder never panics and never allocates by a length it has not checked against the file's.
//! - A data block is larger than `block_bytes` only when it holds a single entry.
//!
//! This crate does not name files, sync directories, or know which sstables are live. It also does
//! not decide what a tombstone hides. The engine does all of that.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

mod block;
pub mod builder;
pub mod cache;
mod dense;
pub mod error;
pub mod filter;
pub mod format;
mod frames;
mod index;
pub mod iter;
mod key_block;
mod read_ahead;
mod section;
mod section_iter;
mod sequence_iter;
mod sequences;
pub mod table;
pub mod tables;
mod values;
pub mod verify;

pub use builder::{BuildOptions, TableBuilder, TableSummary};
pub use cache::{BlockCache, CacheStats, Fetch};
pub use dense::DenseProperties;
pub use error::{Fault, TableError};
pub use filter::{BloomFilter, Probe};
pub use format::{Compression, Properties};
pub use frames::Pages;
pub use iter::TableIter;
pub use sequence_iter::SequenceIter;
pub use sequences::SequenceIndex;
pub use table::{Table, Wanted};
pub use tables::{LazyTable, TableCache, TableCacheStats};

#[cfg(test)]
mod tests;
