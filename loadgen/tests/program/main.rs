//! Runs `beach-loadgen` against servers on threads. All files are one test program.
#![expect(clippy::disallowed_methods, reason = "servers on threads, and files to read")]

mod check;
mod compare;
mod etcd;
mod outputs;
mod regions;
mod watch;
