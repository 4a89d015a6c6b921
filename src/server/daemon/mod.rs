//! The process: it starts one event loop for each region, and waits until all have ended.

pub mod last_look;
pub mod process;
pub mod region_loop;
pub mod regions;
