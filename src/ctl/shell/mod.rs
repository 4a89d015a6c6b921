//! Reads commands from the arguments, a prompt, or a script, and runs them.

pub(crate) mod dispatch;
pub(crate) mod program;
pub mod repl;
pub mod script;
