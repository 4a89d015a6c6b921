//! The async client, for tokio. It needs the cargo feature `tokio`. Start with [`Client`].
//!
//! ```
//! use beachdb_client::aio::Client;
//! use std::time::Duration;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let server = beachdb_server::Server::temporary()?; // a node for a test
//! let client = Client::new(server.client_address())?; // or "127.0.0.1:7400"
//! let mut jobs = client.watch_prefix("jobs/").await?;
//!
//! let lock = client.lock("locks/scheduler", Duration::from_secs(15)).await?;
//! let result = client.txn().compare(lock.guard()).put("jobs/1", "sweep").commit().await?;
//! assert!(result.succeeded, "the lock was still held");
//! lock.unlock().await?;
//!
//! let change = jobs.next().await.expect("a watch ends only after an error")?;
//! assert_eq!(change.key, "jobs/1");
//! # Ok(())
//! # }
//! ```
//!
//! It follows the same rules as the blocking client for [errors](crate#errors-and-retries),
//! [nodes](crate#several-nodes), and [clusters](crate#which-cluster). Regions, tables, and
//! administration need the [blocking client](crate::Client).
//!
//! # Exactly-once writes
//!
//! The first write opens a [session](crate::session), which all clones of the client share. A write
//! whose reply is lost is sent again, and the cluster applies it only once. So the failure of a
//! leader alone never leaves an outcome unknown.
//!
//! - After a lost reply, the error is [`ClientError::Unknown`] if the call times out, the session
//!   is evicted, or the cluster is gone. The client never retries such a write in a new session.
//!   Other writes open a new session if necessary.
//! - A session has a window of 256 writes, counted from its oldest unfinished one. Further writes
//!   wait in the order of their arrival, until their timeout. A write that the cluster keeps
//!   refusing does not count.
//! - Concurrent writes may be applied in any order. Use one batch or transaction, or await each
//!   write before the next one.
//!
//! A session costs one commit. [`Client::without_session`] avoids it.
//!
//! # Dropping a future
//!
//! A call begins when its future is first polled. It then runs in a task of its own, until it ends
//! or the future is dropped. Only `revoke`, `unlock`, and `resign` continue after a drop. Any
//! future may be dropped, for example by `tokio::select!`, and no `Drop` blocks.
//!
//! | What is dropped | Effect |
//! |---|---|
//! | A read | None |
//! | A write | **It may still be applied**, at most once. Its place in the window becomes free |
//! | [`Client::lock`], [`Client::campaign`] | The contender leaves the queue |
//! | `next` of a stream, and [`Mirror::changed`] | None. The next call returns the item |
//! | A [`Lease`], [`Lock`], or [`Leader`] | A background task revokes its lease |
//!
//! Background tasks end with the runtime, and the lease then expires after its TTL. So await
//! [`Client::wait_for_cleanup`] before your program exits.
//!
//! # Connections
//!
//! All clones share one connection for their calls. Watches, locks, and elections wait on separate
//! connections, with about 500 on each. Lease renewals have their own connection. [`Scan`],
//! [`Watch`], and [`Observer`] implement `futures_core::Stream`. A stream fetches its next page
//! only when its reader has taken the last one. So a slow reader delays no other call, and holds at
//! most one page. A scan stays with the node of its first page. The timers of all clients run on
//! one background thread.

mod call;
pub(crate) mod client;
mod driver;
mod lease;
mod lock;
mod mirror;
mod pump;
mod run;
pub(crate) mod runtime;
mod session;
mod steps;
mod streams;
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the scripted server is a thread with its own clock")]
mod tests;
mod txn;
mod wire;

pub use client::Client;
pub use lease::Lease;
pub use lock::{Leader, Lock};
pub use mirror::Mirror;
pub use run::Transaction;
pub use streams::{Observer, Scan, Watch};
pub use txn::TxnBuilder;

#[cfg(doc)]
use crate::ClientError;
