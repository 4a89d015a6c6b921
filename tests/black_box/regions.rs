//! Regions with real `beachd` and `beachctl`: splits, routing, moves, and what the other commands
//! do afterwards.

#![allow(clippy::disallowed_methods, reason = "black-box tests start programs and keep time")]

#[path = "../common/mod.rs"]
mod common;

mod advice;
mod cluster;
mod harness;
mod one_node;
