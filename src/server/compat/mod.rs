//! Released items that the server no longer needs. Each is re-exported at its released path.

pub mod config;
pub mod http;
pub mod sink;
mod tls;
