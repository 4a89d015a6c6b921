//! The shared modules of `beach-loadgen` (benchmarks over the network) and `beach-bench`
//! (benchmarks of the embedded engine and of the machine's limits).
//!
//! ```text
//!   args ──▶ main ─┬─▶ driver ──▶ target (frames, sessions | RESP), etcd (gRPC) ──▶ workload
//!                  ├─▶ report (environment), summary, html (plot), hlog ──▶ outputs
//!                  ├─▶ check (--check), sweep (--sweep) ◀─▶ driver
//!                  ├─▶ others: protects foreign keys, deletes its own after the run
//!                  └─▶ watch (node_stats, server_process): the servers during the run
//!   workload ──▶ spec (files), draw (distributions)
//!   driver ──▶ stats ──▶ report
//!   main ──▶ compare ◀── JSON reports
//!   bin/beach-bench ─┬─▶ probe (exactness) ──▶ files, ideal_run ──▶ ideal (followers), driver
//!                    └─▶ embedded ──▶ beachdb_engine::Db
//! ```

pub mod args;
pub mod check;
pub mod clock;
pub mod compare;
pub mod draw;
pub mod driver;
pub mod embedded;
pub mod environment;
pub mod etcd;
pub mod exactness;
pub mod files;
pub mod follow;
pub mod followers;
pub mod hlog;
pub mod html;
pub mod ideal;
pub mod ideal_run;
pub mod latency;
pub mod limits;
pub mod node_stats;
pub mod others;
pub mod outputs;
pub mod plot;
pub mod probe;
pub mod rate_table;
pub mod regions;
pub mod report;
pub mod schedule;
pub mod server_process;
pub mod sessions;
pub mod spec;
pub mod stamp;
pub mod stats;
pub mod status;
pub mod stop;
pub mod summary;
pub mod sweep;
pub mod target;
pub mod timeline;
pub mod watch;
pub mod workload;
