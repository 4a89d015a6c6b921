//! The syntax of the commands, their help, and their completion. Nothing here sends a request.

pub mod args;
pub mod backslashes;
pub mod completion;
pub mod habits;
pub(crate) mod help;
pub(crate) mod options;
pub mod region_args;
pub mod table_args;
