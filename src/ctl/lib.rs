//! `beachctl`, on the blocking client library. Data goes to stdout, and messages to stderr.
//!
//! Each folder uses only those below it in this table. `tests/layering.rs` checks the order.
//!
//! | Folder | Job |
//! |---|---|
//! | `shell` | [`main`], the prompt, scripts, and the dispatch to each command |
//! | `inspect` | status, stats, usage, doctor, top, clients, slowlog, monitor, trace, frame |
//! | `admin` | member, transfer-leader, region, user, auth, backup, checkpoint, verify, compact |
//! | `table` | table: rows and columns, from and to CSV and NDJSON |
//! | `bulk` | load, import, export |
//! | `keys` | put, get, del, scan, batch, txn, watch, history, lease, lock, elect |
//! | `cluster` | The session with its connections; requests to all nodes or regions |
//! | `cli` | The syntax of the commands, their help, and their completion |
//! | `process` | Child processes, signals, and the modes of the terminal |
//! | `text` | Results, errors, exit codes, escapes, words, and the lines of files |
//!
//! `error_texts.rs` recognizes errors by their text. It uses no folder, and all may use it.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

// The exceptions are in `process`, for the system calls that have no safe form.
#![deny(unsafe_code)]

// `eprintln!` of this crate: the standard one panics if stderr is closed.
#[macro_use]
extern crate beachdb_terminal;

mod admin;
mod bulk;
mod cli;
mod cluster;
mod error_texts;
mod inspect;
mod keys;
mod process;
mod shell;
mod table;
mod text;

pub use shell::program::main;
