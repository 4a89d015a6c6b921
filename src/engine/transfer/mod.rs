//! Moves whole sets of sstables out of an engine, or into one.
//!
//! | file | what |
//! |---|---|
//! | [`snapshot`] | sending sstables to another replica, and installing received ones |
//! | [`checkpoint`] | a copy of the flushed data, made with hard links |
//! | `live` | gives a backup without history the current version of each key |
//! | `bulk` | builds the files of a new engine from imported versions |

pub(crate) mod bulk;
pub mod checkpoint;
pub(crate) mod live;
pub mod snapshot;
