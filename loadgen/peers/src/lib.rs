//! `beach-loadgen` for etcd. The workload, the recorder, and the report are the code of the load
//! generator. Only the driver is different, because etcd uses gRPC.
//!
//! ```text
//!   main ──▶ driver ──▶ calls (the messages of beachdb_etcd) ──▶ rpc (one gRPC call over h2)
//!              ├─▶ socket (with or without TLS)
//!              └─▶ beach_loadgen::{args, workload, stats, report}
//! ```
//!
//! The crate `etcd-client` would need 97 crates and `protoc`, so this program uses `h2` directly.
//! The report contains the processor time of this program as `client_cpu`.

pub mod calls;
pub mod driver;
pub mod rpc;
pub mod socket;
