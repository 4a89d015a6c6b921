//! L3: version 3 of etcd's API as a client of the node. It does no I/O and reads no clock, because
//! the server supplies the bytes and the time.
//!
//! ```text
//!  HTTP/2 or HTTP/1.1 ─▶ route ─▶ Calls ─▶ a task for each call ─▶ commands ───────────▶ node
//!                                   ▲                                                     │
//!  Output ◀─────────────────────────┴───────────────────── replies ◀──────────────────────┘
//! ```
//!
//! A *revision* is a sequence number, and every call of the service KV is one transaction. The node
//! therefore applies its rights, limits, and deadlines to these calls as to all other requests.
//!
//! A task is an `async fn`, because one call may need several requests. `Calls` polls a task
//! when its reply has arrived. There is no runtime and no thread, so the same inputs give the same
//! outputs.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

mod alarm;
mod ask;
mod bolt;
mod call;
mod calls;
mod cluster;
mod codec;
mod count_cache;
mod deflection;
mod election;
mod encoded_events;
mod events;
pub mod flags;
mod health;
mod json;
mod kv;
mod lease;
mod login;
mod members;
mod memory;
pub mod messages;
mod method;
mod observer;
mod outage;
mod port;
mod probe;
mod range;
mod roles;
mod route;
mod scratch;
mod snapshot;
mod status;
#[cfg(test)]
mod testing;
mod timeout;
mod token;
mod transport;
mod users;
mod version;
mod watch;

pub use bolt::Source;
pub use call::CallId;
pub(crate) use call::Output;
pub(crate) use calls::Calls;
pub(crate) use codec::{Codec, Rope};
pub use deflection::Availability;
pub use encoded_events::EncodedEvents;
pub use observer::{CallObserver, GrpcMethod, WatchFigure};
pub use port::{
    Api, ApiSettings, AuditEvent, NodeMemory, NodePort, NodeView, ScratchFile, ScratchJob,
};
pub use probe::{Condition, Probe, ReadFailures};
pub(crate) use route::{Head, Opening, Refusal};
pub use route::{host_name, is_browser};
pub use snapshot::file::{SnapshotFile, StoredChange, is_snapshot};
pub use snapshot::restored_wal::{DamagedWal, RestoredMembers, is_empty_wal};
pub use status::{Code, Status};
pub use token::LoginInputs;
pub use transport::response_memory::SharedValues;
pub use transport::send_buffer::SendBuffer;
pub use transport::{EtcdPort, http_connection};
pub use version::Version;

/// The version of etcd that BeachDB reports by default. Clients choose their features by it.
pub const ETCD_VERSION: &str = "3.6.14";
