//! **BeachDB** is a Raft-replicated key-value database. Programs use it in two ways:
//!
//! - [`engine::Db`] is an embedded database: a directory on this machine, opened by this process.
//! - [`client::Client`] speaks to a `beachd`, or to a cluster of them, and follows its leader. It
//!   has transactions, watches, [leases](client::Lease), [locks](client::Lock), and
//!   [elections](client::Election).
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
//! Each module is a crate of its own (`beachdb-engine`, `beachdb-client`, …). A program that needs
//! only one of them builds faster if it depends on that crate.

pub use beachdb_base::{self as base, VERSION};
pub use beachdb_client as client;
pub use beachdb_engine as engine;
pub use beachdb_env as env;
pub use beachdb_proto as proto;
pub use beachdb_raft_log as raft_log;
pub use beachdb_sstable as sstable;
pub use beachdb_tls as tls;
pub use beachdb_wal as wal;

pub mod limits;

/// A node without I/O: admission, apply, reads, and replies.
pub mod node {
    pub use beachdb_node::*;
    // The names of version 0.1.0.
    #[doc(hidden)]
    pub use beachdb_node::{Action as Effect, testing::MapMachine, testing::driver as sim};
}

/// The Raft algorithm.
pub mod raft {
    pub use beachdb_raft::*;
    // The names of version 0.1.0.
    #[doc(hidden)]
    pub use beachdb_raft::{Action as Effect, Parameters as Settings};
}

/// The server: its event loop, settings, and metrics.
pub mod server {
    pub use beachdb_server::*;
    // The names of version 0.1.0.
    #[doc(hidden)]
    pub use beachdb_env::os::deepen_backlog;
    #[doc(hidden)]
    pub mod door {
        pub use beachdb_server::tls_config::{TlsConfig as Door, *};
    }
}
