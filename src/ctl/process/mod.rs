//! Child processes, signals, and the modes of the terminal.

mod family;
mod guard;
pub(crate) mod handlers;
pub(crate) mod job;
pub(crate) mod removal;
pub mod screen;
pub(crate) mod signals;
pub(crate) mod system;
pub(crate) mod worker;
