//! [`JobResult`]: what the jobs of the loop return. The node has its own jobs.
//!
//! A part describes its blocking work as a closure. The loop [submits](submit) it, and later passes
//! the result back to that part.

use crate::clients::password_lane::Waiter;
use crate::config::{Config, Problems};
use crate::net::tls_config::Reading;
use beachdb_env::{IoResult, JobId, Jobs, Lane};
use beachdb_node::Origin;
use beachdb_page::live::Composer;
use std::net::SocketAddr;
use std::path::PathBuf;

pub(crate) enum JobResult {
    /// The certificate files were read again.
    Certificates(Box<Reading>),
    /// The config file was read again.
    Settings(Box<Result<Config, Problems>>),
    /// The addresses of a peer's name, or why it has none.
    Addresses(Result<Vec<SocketAddr>, String>),
    /// The slow hash of a password.
    PasswordHash(Waiter, Vec<u8>),
    /// A call of etcd's API has used its temporary file.
    Scratch(Origin, Result<Vec<u8>, String>),
    /// A frame of the live page, with the composer that the job has borrowed.
    PageFrame(Composer, String),
    /// The file to which the flight recorder was written.
    Dump(IoResult<PathBuf>),
}

pub(crate) fn submit(
    jobs: &dyn Jobs,
    lane: Lane,
    job: impl FnOnce() -> JobResult + Send + 'static,
) -> JobId {
    jobs.submit(lane, Box::new(|| Box::new(job())))
}
