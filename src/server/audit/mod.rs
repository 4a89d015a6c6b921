//! The audit file: one JSON line for each delete, administrative action, login, and refused access.
//!
//! ```text
//!  each event loop                               the process         a thread
//!  command ─▶ Auditor ─ reply, or disconnect ─▶ Queue ─ records ─▶ Writer ─ JSON ─▶ file
//! ```
//!
//! Every protocol turns a request into a `Command`, so one [`Auditor`] covers them all. A client
//! that is refused before it has a command is reported with [`Auditor::report`].
//!
//! Layout: `proto-spec/audit.md`.
//!
//! Invariants:
//! - A record never holds a value, a token, or a name that may be a token.
//! - A loop never waits for the file. The queue is bounded, and every dropped line is counted.
//! - Refusals are aggregated, and dropped before other lines. Those of unauthenticated clients
//!   may fill a quarter of a file. This allowance refills over a week, so they cannot force
//!   frequent rotations.

mod auditor;
mod describe;
mod keys;
mod queue;
mod record;
#[cfg(test)]
mod tests;
mod writer;

pub use auditor::Auditor;
pub use queue::Queue;
pub use record::{Record, Request};
pub use writer::AuditFile;
