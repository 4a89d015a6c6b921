//! Snapshots: the state that a leader sends to a follower whose log entries are gone.

pub mod log_retention;
pub mod receive;
pub mod send;
