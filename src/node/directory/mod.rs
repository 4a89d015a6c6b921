//! The data directory without a running node: opening it, and the commands that check, restore, or
//! repair it.
//!
//! Each way to begin a replica takes the same steps:
//! 1. It locks the directory.
//! 2. It writes IDENTITY with a mark, which keeps a node from starting on partial data.
//! 3. It provides the engine's sstables.
//! 4. It writes the log's [`FirstEntries`](crate::replica::disk::first_entries::FirstEntries).
//! 5. It removes the mark.
//!
//! | Way | Module | Mark | The sstables |
//! |---|---|---|---|
//! | A first start | [`open`] | `beginning` | None. The log gets only its members |
//! | A checkpoint | [`restore`] | `restoring` | Are linked or copied |
//! | A backup | [`backup`] | `restoring` | Are unpacked |
//! | An archive | [`archive`] | `restoring` | Are unpacked, and then take the archived entries |
//! | Another database, or a rewind | [`import`], [`rewind`] | `restoring` | Are built |
//! | A recovery | [`recover`] | `recovering` | Stay |
//! | A rejoin | [`rejoin`] | `moving` | Move aside with the log. A first start follows |
//! | A split | [`region_dirs`](crate::replica::disk::region_dirs) | `splitting` | Are linked |
//!
//! All restores share [`target`]. A [`seed`] is a finished directory that waits inside another one.

pub mod archive;
pub mod backup;
pub mod import;
pub mod jump;
pub mod lockout;
mod new_cluster;
pub mod open;
pub mod recover;
pub mod rejoin;
mod renumber;
pub mod restore;
pub mod restore_plan;
mod rewind;
pub mod seed;
pub mod target;
pub mod verify;
