//! `beach-sim`: runs clusters of real nodes in a simulated world that is generated from one seed.
//!
//! - [`shape`], [`faults`]: the timings, limits, and fault schedule, drawn from the seed before the
//!   run begins
//! - [`world`], [`slot`], [`net`]: the world: events in virtual time, machines with nodes on them,
//!   the links between them
//! - [`bandwidth`]: links with limited bandwidth
//! - [`late_copies`]: proposals that arrive again in a later term
//! - [`links`], [`recover`]: the connections over which a cluster forms; the recovery of one node
//!   as a new cluster
//! - [`strike`], [`rot`], [`operator`]: the injection of faults that the cluster can survive;
//!   flipped bits and rebuilt nodes; membership changes
//! - [`copies`]: checkpoints, each restored and compared
//! - [`logins`]: new users that log in at all nodes at once
//! - [`excuses`]: when a node may stop itself
//! - [`hooks`], [`check`]: the interfaces of observers and clients, and their implementations
//! - [`slow_disks`]: disks that are slow on all nodes
//! - [`small_disks`]: disks that the history fills
//! - [`ending`]: the end of a run: is the cluster available, and are all nodes equal?
//! - [`lifecycle`], `sockets`: an operator who founds, changes, restores, and recovers clusters of
//!   real servers, on a simulated TCP
//! - [`regions`]: machines with several regions, and an operator who splits and moves them
//! - [`mod@run`], [`trace`], [`api`]: one run, its report, its hash, and its text
//! - [`film`]: a run as a page that replays it
//! - [`child`], [`swarm`], [`shrink`], [`artifact`]: many runs in separate processes, and the files
//!   that are saved after a failure
//!
//! Invariant: a run is determined by its options and plan. No code here depends on the real clock,
//! on threads, or on the order of a hash map. The exceptions are [`child`] and [`swarm`], which
//! work outside the runs.
//!
//! Only the operator's world has sockets and the bytes of messages. No world has damage after the
//! log's last watermark, which one node cannot distinguish from a torn write.

// The standard `eprintln!` panics if stderr is closed.
#[macro_use]
extern crate beachdb_terminal;

pub mod api;
pub mod artifact;
pub mod bandwidth;
pub mod check;
pub mod child;
pub mod copies;
pub mod ending;
pub mod excuses;
pub mod faults;
pub mod film;
mod goodbyes;
pub mod hooks;
pub mod late_copies;
mod layout;
pub mod lifecycle;
pub mod links;
pub mod logins;
pub mod net;
pub mod operator;
#[cfg(beach_planted)]
pub mod planted;
mod pulses;
pub mod recover;
mod refusals;
pub mod regions;
pub mod rot;
pub mod run;
pub mod shape;
pub mod shrink;
mod sick_node;
pub mod slot;
pub mod slow_disks;
pub mod small_disks;
mod sockets;
pub mod steady;
pub mod strike;
pub mod swarm;
pub mod trace;
pub mod world;
