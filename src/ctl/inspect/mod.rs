//! The commands that show the state of nodes, their requests, and their frames.

pub mod clients;
mod diagnosis;
pub mod doctor;
pub mod explained;
pub mod frames;
mod hex_dump;
pub mod monitor;
pub mod nodes;
pub mod perfetto;
pub mod top;
pub mod trace;
pub mod tree;
pub(crate) mod usage;
