//! Child processes, signals, and the modes of the terminal.

mod guard;
pub(crate) mod job;
pub(crate) mod removal;
pub mod screen;
pub(crate) mod signals;
pub(crate) mod worker;
