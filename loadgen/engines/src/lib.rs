//! The embedded engines that BeachDB is compared with. They implement the trait of `beach-bench`.
//! [`turns`] describes the run, and [`table`] the resulting table.
//!
//! # Settings and differences
//! All engines have the same memtable, cache, block size, filter bits, and compression
//! ([`EngineOptions`]). Everything else is the default of the engine, in particular the number of
//! background threads.
//!
//! For each engine, where a write is without a sync, and what makes the engine settled:
//! - BeachDB: in the operating system; it has flushed and compacts nothing.
//! - RocksDB: in the operating system; `wait_for_compact` with a flush.
//! - fjall: in the operating system; `rotate_memtable_and_wait`, then no flush or compaction for a
//!   while.
//! - redb: **in memory** (`Durability::None`): lost with the process; it has committed durably.
//!
//! [`EngineOptions`]: beach_loadgen::embedded::EngineOptions

pub mod fjall;
pub mod redb;
#[cfg(feature = "rocksdb")]
pub mod rocksdb;
pub mod table;
pub mod turns;

use beach_loadgen::embedded::{self, Beachdb, BenchOptions, BenchResult, Engine};

/// The engines of this build.
#[derive(
    Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lower")]
pub enum Kind {
    /// BeachDB's own engine
    Beachdb,
    /// RocksDB, the bundled release build
    #[cfg(feature = "rocksdb")]
    Rocksdb,
    /// fjall, an LSM tree in Rust
    Fjall,
    /// redb, a B+tree in Rust
    Redb,
}

impl Kind {
    /// The name in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Beachdb => Beachdb::NAME,
            #[cfg(feature = "rocksdb")]
            Self::Rocksdb => rocksdb::Rocksdb::NAME,
            Self::Fjall => fjall::Fjall::NAME,
            Self::Redb => redb::Redb::NAME,
        }
    }

    /// The version in this build, from the lock file.
    #[must_use]
    pub fn version(self) -> String {
        let package = match self {
            Self::Beachdb => return beachdb_base::VERSION.into(),
            #[cfg(feature = "rocksdb")]
            Self::Rocksdb => "librocksdb-sys", // x.y.z+the version of RocksDB
            Self::Fjall => "fjall",
            Self::Redb => "redb",
        };
        let name = format!("name = \"{package}\"\nversion = \"");
        let lock = include_str!("../Cargo.lock");
        let rest = lock.split_once(&name).map_or("", |(_, rest)| rest);
        let version = rest.split('"').next().unwrap_or_default();
        version.split_once('+').map_or(version, |(_, bundled)| bundled).into()
    }

    /// Runs workloads on this engine, in this process.
    pub fn run(self, options: &BenchOptions, each: impl FnMut(&BenchResult)) -> Result<(), String> {
        match self {
            Self::Beachdb => embedded::run::<Beachdb>(options, each),
            #[cfg(feature = "rocksdb")]
            Self::Rocksdb => embedded::run::<rocksdb::Rocksdb>(options, each),
            Self::Fjall => embedded::run::<fjall::Fjall>(options, each),
            Self::Redb => embedded::run::<redb::Redb>(options, each),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum;

    #[test]
    fn every_engine_has_a_version() {
        for kind in Kind::value_variants() {
            assert!(kind.version().split('.').count() >= 3, "{kind:?}: {:?}", kind.version());
        }
    }
}
