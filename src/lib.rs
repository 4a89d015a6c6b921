//! **BeachDB** is a Raft-replicated key-value database that shows its work. Programs use it in
//! three ways:
//!
//! - [`engine::Db`] is an embedded database: a directory on this machine, opened by this process.
//! - [`client::Client`] speaks to a `beachd`, or to a cluster of them, and follows its leader. It
//!   has transactions, watches, [leases](client::Lease), [locks](client::Lock), and
//!   [elections](client::Election). The cargo feature `tokio` adds an async client, `client::aio`.
//! - [`server::Server`] runs a node inside this process, alone or as a member of a cluster.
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
//! Each module is a crate of its own (`beachdb-engine`, `beachdb-client`, and `beachdb-server`). A
//! program that needs only one of them builds faster if it depends on that crate.

pub use beachdb_client as client;
pub use beachdb_engine as engine;
pub use beachdb_server as server;

/// Types that the client and the engine share.
pub mod base {
    /// Changes that are applied atomically.
    pub mod batch {
        pub use beachdb_base::batch::WriteBatch;
    }
}

/// Types of the protocol.
pub mod proto {
    pub use beachdb_proto::ErrorCode;
}
