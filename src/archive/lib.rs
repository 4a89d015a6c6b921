//! L2: the files of backups and archives, and the archiver that writes an archive.
//!
//! An *archive* has a folder for each cluster uid. A *base* is a backup in this folder, and a
//! *piece* has committed log entries. A *chain* is a base with the pieces that continue it:
//!
//! ```text
//!  entries   …  100 │ 101 … 140 │ 141 … 200 │ 201 … 230 │      gap       │ 901 … 950
//!  pieces           ├───────────┼───────────┼───────────┤                ├───────────┤
//!  bases           100                180                               900
//! ```
//!
//! | Module | Job |
//! |---|---|
//! | `record` | The checksummed records of both kinds of files |
//! | [`backup`], [`piece`] | The two formats |
//! | [`folder`] | The names of a folder's files, and how a new file becomes durable |
//! | [`archiver`] | Copies the log, takes bases, and removes old chains |
//! | [`chain`] | Finds and checks the files that lead to a state |
//!
//! Layouts: `proto-spec/backup.md` and `proto-spec/archive.md`.
//!
//! This crate applies no entry, and opens no sstable. The node's `directory` does both.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

pub mod archiver;
pub mod backup;
pub mod chain;
pub mod folder;
pub mod piece;
mod record;
#[cfg(test)]
mod tests;

pub use record::{FileError, FileReader};
