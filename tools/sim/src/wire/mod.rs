//! The clients' side of real connections: bytes with or without TLS, BeachDB's frames, and gRPC.
//! Nothing here blocks, so a caller polls while the world runs.

mod channel;
mod frames;
mod grpc;
mod port;

pub use channel::{Channel, Dialer};
pub use frames::{Arrival, FrameConnection};
pub use grpc::{CallId, GrpcConnection, GrpcFailure, Output};
pub use port::ClientPort;
