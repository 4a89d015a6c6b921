//! The deterministic state machine: what a committed log entry does to the keys, and to the rows in
//! which a cluster keeps its own state.
//!
//! Every replica gets the same state from the same entries. So nothing here reads a clock, draws a
//! random number, or knows a client. Nothing blocks either: a step that needs the disk returns the
//! read, and is repeated with its result.
//!
//! ```text
//! apply/    judges an entry by the state before it, and then changes the state
//! kv/       the keys, in the engine
//! txn/      the facts that a transaction or a condition needs
//! lease/    leases, their clock, and the rights to them
//! session/  the outcomes of writes, by which a retry is applied only once
//! user/     users, roles, and login tokens
//! history/  recent changes, and the times of all changes
//! cluster/  alarms, regions, and the names of members
//! ```
//!
//! This crate is internal to BeachDB. Its API may change in any release.

pub mod apply;
pub mod cluster;
pub mod features;
pub mod history;
pub mod kv;
pub mod lease;
pub mod session;
pub mod txn;
pub mod user;
