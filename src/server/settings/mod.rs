//! The settings: their sources, their reload, and the share of each region.

pub mod budget;
pub mod config;
pub mod etcd_flags;
pub mod process;
pub mod reload;
