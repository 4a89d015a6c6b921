//! The version and the commit of the programs.
//!
//! A build names its commit if it is from a git URL, or if `BEACH_NAME_COMMIT` is 1. Each commit
//! then changes this crate, so cargo compiles all crates that use it again. Only the crates that
//! define a command line depend on it. The others use `beachdb_base::VERSION`.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

/// The commit of this build, if it names one. In a release build, it ends with `-dirty` if a source
/// file has uncommitted changes.
pub const COMMIT: Option<&str> = option_env!("BEACH_COMMIT");

/// What `--version` prints after the program's name: `0.2.0 (1f0c2d9e8a7b)`, or only `0.2.0` if the
/// commit is unknown.
pub const TEXT: &str = env!("BEACH_VERSION_TEXT");
