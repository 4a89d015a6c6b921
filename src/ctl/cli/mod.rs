//! The syntax of the commands, their help, and their completion. Nothing here sends a request.

pub(crate) mod additions;
pub(crate) mod any_command;
pub mod args;
pub mod completion;
pub mod habits;
pub(crate) mod help;
mod member_update;
pub(crate) mod options;
pub mod region_args;
pub mod table_args;
