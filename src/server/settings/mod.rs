//! The settings: their sources, their reload, the start plan, and the share of each region.

pub mod budget;
pub(crate) mod cautions;
pub mod config;
pub mod etcd_flags;
pub mod process;
pub mod reload;
pub(crate) mod sizes;
pub mod start_plan;
