//! The commands that move many keys between files and the cluster: load, import, and export.

mod absent;
pub mod chunks;
pub mod export;
pub mod import;
pub mod input;
pub mod load;
mod pairs;
pub(crate) mod progress;
pub(crate) mod record;
pub(crate) mod repeats;
pub(crate) mod warnings;
