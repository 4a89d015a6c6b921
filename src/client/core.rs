//! The client's decisions, without I/O.
//!
//! Each decision is an `async fn` of a [`Caller`], so the compiler turns a call into a state
//! machine. A [`Driver`] supplies the time and the connections, and runs that machine.
//!
//! ```text
//!  Client ───────► Caller<Blocking> ──► a blocking socket
//!  aio::Client ──► Caller<Tasks> ─────► a shared connection ──► tokio, or the simulator
//! ```
//!
//! | File | Content |
//! |---|---|
//! | `caller`, `driver`, `signal` | The state of a call, and what it needs from its surroundings |
//! | `route`, `connect`, `leader` | Which node to use |
//! | `home`, `lineage`, `binding` | Which cluster and region to use |
//! | `connection`, `inbox` | HELLO, the login, and the frames of the replies |
//! | `call`, `attempt`, `deadline` | Attempts, retries, and their time |
//! | `keys`, `session`, `scan`, `watch` | Reads and writes |
//! | `mirror`, `run` | Copies of prefixes, and retry closures |
//! | `lease`, `keeper`, `lifetime` | Leases and their renewals |
//! | `lock`, `place`, `queue`, `election` | Locks and elections |
//!
//! Invariant: no code here reads a clock, touches a socket, or starts a thread.

pub(crate) mod attempt;
pub(crate) mod binding;
pub(crate) mod call;
mod caller;
pub(crate) mod connect;
pub(crate) mod connection;
pub(crate) mod deadline;
mod driver;
pub(crate) mod election;
pub(crate) mod home;
pub(crate) mod inbox;
pub(crate) mod keeper;
pub(crate) mod keys;
mod leader;
pub(crate) mod lease;
pub(crate) mod lifetime;
pub(crate) mod lineage;
pub(crate) mod lock;
pub(crate) mod mirror;
pub(crate) mod place;
pub(crate) mod progress;
mod queue;
pub(crate) mod route;
pub(crate) mod run;
pub(crate) mod scan;
pub(crate) mod session;
pub(crate) mod signal;
pub(crate) mod watch;

pub(crate) use caller::Caller;
pub use driver::Addresses;
pub(crate) use driver::{Driver, Health, Wire};
