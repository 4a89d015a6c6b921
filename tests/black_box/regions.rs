//! Regions with real `beachd` and `beachctl`: splits, routing, moves, and what the other commands
//! do afterwards.

mod advice;
mod cluster;
mod consequences;
mod harness;
mod one_node;
