//! Adapters for the released types and traits that the node itself no longer uses.

pub mod state_machine;
