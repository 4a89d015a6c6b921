//! Adapters for the released types and traits that the node itself no longer uses.

pub mod requests;
pub mod state_machine;
