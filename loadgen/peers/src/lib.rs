//! `beach-loadgen` for etcd. The workload, the recorder, and the report are the code of the load
//! generator. Only the driver is different, because etcd uses gRPC.
//!
//! ```text
//!   main ──▶ driver ──▶ rpc (one gRPC call over h2) ──▶ messages (etcd's protobuf, hand-written)
//!              ├─▶ socket (with or without TLS)
//!              └─▶ beach_loadgen::{args, workload, stats, report}
//! ```
//!
//! Only five kinds of messages with two or three fields each are needed, so they are hand-written.
//! `etcd-client` with its generated code would need 97 crates and `protoc`. `h2`, its HTTP/2
//! library, needs only 13 crates more than the load generator. The report contains the processor
//! time of this program as `client_cpu`.

pub mod driver;
pub mod messages;
pub mod rpc;
pub mod socket;
