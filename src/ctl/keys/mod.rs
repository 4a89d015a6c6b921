//! The commands that read, write, watch, lease, and lock keys.

pub mod batch;
pub mod data;
pub mod elect;
pub mod history;
pub mod lease;
pub mod lock;
pub(crate) mod outcome;
pub mod scan;
pub mod txn;
pub mod watch;
