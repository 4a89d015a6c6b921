//! `beach-sim`: runs clusters of real servers in a simulated world that follows from one seed.
//!
//! - [`shape`], [`faults`]: the timings, limits, and fault schedule, drawn from the seed before the
//!   run begins
//! - `world`: machines that run the real server in virtual time, and the faults that strike them
//! - `sockets`, [`net`], `wire`: a simulated TCP, the paths under it, and the clients' side of it
//! - [`hooks`], [`check`]: the clients, and the rules that every step must keep
//! - [`lifecycle`]: an operator who founds, changes, restores, and recovers clusters
//! - [`regions`]: machines with several regions, and an operator who splits and moves them
//! - [`mod@run`], [`trace`], [`api`]: one run, its report, its hash, and its text
//! - [`film`]: a run as a page that replays it
//! - [`child`], [`swarm`], [`shrink`], [`artifact`]: many runs in separate processes, and the files
//!   that are saved after a failure
//!
//! Invariant: a run is determined by its options and plan. No code here depends on the real clock,
//! on threads, or on the order of a hash map. The exceptions are [`child`] and [`swarm`], which
//! work outside the runs. The server's HTTP/2 library forgets a reset stream after five real
//! seconds, so a run may differ if its process is suspended.
//!
//! The world has no damage after the log's last watermark, which one node cannot distinguish from a
//! torn write.

// The standard `eprintln!` panics if stderr is closed.
#[macro_use]
extern crate beachdb_terminal;

pub mod api;
pub mod artifact;
pub mod check;
pub mod child;
pub mod faults;
pub mod film;
pub mod hooks;
pub mod lifecycle;
pub mod net;
#[cfg(beach_planted)]
pub mod planted;
pub mod regions;
pub mod run;
pub mod shape;
pub mod shrink;
mod sockets;
pub mod swarm;
pub mod trace;
mod wire;
mod world;
