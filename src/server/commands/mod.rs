//! The command line, and the commands that run without an event loop.

pub mod cli;
pub(crate) mod etcd_import;
pub mod export;
pub(crate) mod forced_start;
pub mod health;
pub mod next_steps;
pub(crate) mod pod;
pub(crate) mod raft_dir;
pub mod recover;
pub mod rejoin;
pub mod restore;
