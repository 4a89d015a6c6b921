//! **BeachDB** is a Raft-replicated key-value database. Programs use it in two ways:
//!
//! - [`engine::Db`] is an embedded database: a directory on this machine, opened by this process.
//! - [`client::Client`] speaks to a `beachd`, or to a cluster of them, and follows its leader. It has transactions, watches,
//!   [leases](client::Lease), [locks](client::Lock), and [elections](client::Election).
//!
//! ```no_run
//! use beachdb::engine::{Db, DbOptions};
//!
//! let mut db = Db::open("data", DbOptions::default())?;
//! db.put(b"beach", b"sand")?;
//! assert_eq!(db.get(b"beach")?.as_deref(), Some(&b"sand"[..]));
//! # Ok::<(), beachdb::engine::DbError>(())
//! ```
//!
//! The other modules are the parts of the server. [`wal`] and [`sstable`] read and write the files,
//! [`raft`] and [`raft_log`] replicate the log, [`node`] executes requests, and [`server`] and
//! [`tls`] serve the connections.
//!
//! Each module is a crate of its own (`beachdb-engine`, `beachdb-client`, …). A program that needs only one of them builds
//! faster if it depends on that crate.

pub use beachdb_base::{self as base, VERSION, limits};
pub use beachdb_client as client;
pub use beachdb_engine as engine;
pub use beachdb_env as env;
pub use beachdb_node as node;
pub use beachdb_proto as proto;
pub use beachdb_raft as raft;
pub use beachdb_raft_log as raft_log;
pub use beachdb_server as server;
pub use beachdb_sstable as sstable;
pub use beachdb_tls as tls;
pub use beachdb_wal as wal;
