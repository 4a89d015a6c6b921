//! The commands and checks that run without an event loop.

pub mod etcd_dir;
pub mod health;
pub mod next_steps;
pub mod recover;
pub mod rejoin;
pub mod restore;
