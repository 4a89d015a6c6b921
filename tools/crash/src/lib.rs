//! `beach-crash`: kills a database during writes, starts it again, and compares its contents with
//! the acknowledged writes.
//!
//! ```text
//!  one cycle: write ─► kill -9 ─► copy files ─► recover ─► verify
//!                   ─► kill -9 ─► recover ─► same digest? ─► next cycle
//! ```
//!
//! Two targets: the embedded engine (`beachdb_engine::Db` in a worker process that reports on a
//! pipe) and the daemon (the real `beachd`, written to through `beachdb_client`). The files go from
//! cycle to cycle, so that recoveries, flushes, and segment changes pile up. Every other kill
//! strikes at a named [`point`] of the database's work, each of them in its turn, one in eight
//! while it starts, the others after some acknowledgements.
//!
//! What is checked ([`oracle`]): every acknowledged operation is there; an operation in flight is
//! there as a whole or not at all; nothing else is there; reads by key find what a scan finds; a
//! second recovery shows the same content; and the database takes writes. On failure the files as
//! the kill left them, the oracle, and the verdict are kept as an artifact, and `replay` judges
//! them again.
//!
//! Copies of an embedded database also lose parts of their log, or all their keys (`audit`).
//!
//! `kill -9` leaves the kernel's page cache alive and cannot show a missing fsync. With
//! `--mode power` ([`power`]) the files are on a file system of their own that loses what was not
//! synced, at three crashes in four and after every recovery.
//!
//! The moment of a kill is a race with the machine, so one seed gives the same operations and the
//! same plan but not the same crash. That is why an artifact carries files and not only a seed.

#![expect(
    clippy::disallowed_methods,
    reason = "this tool starts processes, waits, and copies files"
)]

// The standard `eprintln!` panics if stderr is closed.
#[macro_use]
extern crate beachdb_terminal;

pub mod artifact;
mod audit;
pub mod cycle;
pub mod daemon;
mod db_options;
pub mod engine;
pub mod ground;
pub mod oracle;
pub mod pipe;
pub mod plan;
#[cfg(beach_planted)]
pub mod planted;
pub mod point;
pub mod power;
pub mod process;
pub mod strike;
mod sys;
pub mod target;
pub mod workload;
pub mod writer;

pub use sys::stop_when_asked;

use clap::ValueEnum;
use plan::Mode;
use point::Point;
use power::FileSystem;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// What to crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetKind {
    /// The embedded storage engine, in a child process
    Engine,
    /// beachd, through the network
    Daemon,
}

impl TargetKind {
    /// Its name on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Engine => "engine",
            Self::Daemon => "daemon",
        }
    }
}

/// A bug to plant in the worker, to see that the checker finds it. The database itself is left
/// alone.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Plant {
    /// Report a write as acknowledged before it is written
    EarlyAck,
    /// Write each change of an operation in a separate batch
    SplitBatch,
}

/// What `run` does.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct RunOptions {
    /// Operations and kill plans follow from it.
    pub seed: u64,
    /// Cycles of each target.
    pub cycles: u64,
    /// The targets, one after the other.
    pub targets: Vec<TargetKind>,
    /// Concurrent writers.
    pub writers: u32,
    /// Keys of each writer.
    pub keys_per_writer: u32,
    /// The bug that is planted in the worker.
    #[serde(default)]
    pub plant: Option<Plant>,
    /// The bug of [`mod@beachdb_base::planted`] that is awake in the database, by name.
    #[serde(default)]
    pub planted: Option<String>,
    /// The `beachd` to start; by default the one beside this program.
    #[serde(default)]
    pub beachd: Option<PathBuf>,
    /// What kind of crash.
    pub mode: Mode,
    /// What loses its power in [`Mode::Power`].
    pub file_system: FileSystem,
    /// Crashes strike at one of these points; none: wherever the seed says.
    pub points: Vec<Point>,
}
