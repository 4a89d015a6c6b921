//! Sockets and TLS for all ports. This module knows no requests.

pub mod listeners;
pub mod os_network;
mod socket_batch;
pub mod systemd;
pub mod tls_config;
pub mod transport;
pub mod url;
