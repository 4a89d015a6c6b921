//! `beach-bench probe`: the limits of this machine, so that results can be compared with them.
//!
//! The probe measures:
//! - append + fdatasync, by file mode;
//! - the accuracy of the load generator: the delay of its requests, and the latency that it adds to
//!   a bare loop of write and read;
//! - loopback and the client loop without any log ([`SyncMode::None`]);
//! - the [`ideal`] server with the same client: by sync mode, by clients × pipeline, and with two
//!   followers that have their own logs.
//!
//! It prints each result immediately, and all of them as JSON at the end.
//!
//! Every report of `beach-loadgen` has the rows that match its run, measured just before it
//! ([`beside`]): their throughput, and for an open loop also their latency at the rate of the run.

use crate::driver::Pace;
use crate::environment::{Environment, filesystem_of};
use crate::exactness::{self, OverheadProbe, PacingProbe};
use crate::files::{self, FileMode, FileProbe};
use crate::ideal::{self, SyncMode};
use crate::ideal_run::{ProbeOptions, drive, in_dir, with_ideal};
use crate::stats::Percentiles;
use crate::workload::OpKind;
use beachdb_proto::frame::HEADER_BYTES;
use serde::Serialize;
use std::path::Path;
use std::time::Duration;

/// Clients × pipeline of every round.
pub const SHAPES: [(usize, usize); 4] = [(1, 1), (64, 1), (256, 1), (64, 16)];
/// Appends of the file probe: one small put, a page, a group.
const APPEND_BYTES: [usize; 3] = [167, 4096, 16384];
/// Size of the ideal server's log.
const LOG_BYTES: u64 = 256 << 20;
/// The same for the probe before a run, which must be short.
const SMALL_LOG_BYTES: u64 = 8 << 20;
/// How long each part of [`beside`] takes: about a second in total. Before an open loop both
/// servers are measured twice.
const IDEAL_TIME: Duration = Duration::from_millis(500);
const ECHO_TIME: Duration = Duration::from_millis(250);
const SYNC_TIME: Duration = Duration::from_millis(100);
/// Above this share of a row's highest throughput, requests wait for each other, and their latency
/// is meaningless.
const REACHED_SHARE_MAX: f64 = 0.9;
/// The lowest rate at which an open loop is imitated, so that there are enough requests for a
/// median.
const RATE_MIN: f64 = 100.0;
/// Followers of the replicated row of [`run`].
const FOLLOWERS: usize = 2;

/// The minimal work of a server: a row of the server probes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Row {
    /// Reply, without any log.
    Echo,
    /// Append, sync, reply: one node, whose event loop does everything.
    Inline,
    /// The same, with a helper thread for the log.
    Helper,
    /// The same on several nodes, each with its own log; the reply waits for a majority.
    Replicated,
}

impl Row {
    /// The row in the text of a report.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Echo => "echo: replies, without a log",
            Self::Inline => "inline: syncs, then replies",
            Self::Helper => "helper: a thread syncs, then replies",
            Self::Replicated => "replicated: a majority syncs",
        }
    }
}

/// One row of the server probes.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct ServerProbe {
    /// How the log was synced.
    pub sync: SyncMode,
    /// Nodes, each with a log of its own.
    pub nodes: usize,
    /// Connections.
    pub clients: usize,
    /// Requests in flight on each.
    pub pipeline: usize,
    /// Requests answered per second.
    pub ops_s: f64,
    /// Their latency.
    pub latency: Percentiles,
    /// The latency at the rate of the open loop that follows. `None`: no open loop follows, or the
    /// row does not reach that rate.
    pub at_rate: Option<Percentiles>,
    /// Share of one core that the client used.
    pub client_cpu: f64,
}

impl ServerProbe {
    /// Which row it is.
    #[must_use]
    pub const fn row(&self) -> Row {
        match self.sync {
            SyncMode::None => Row::Echo,
            _ if self.nodes > 1 => Row::Replicated,
            SyncMode::Inline => Row::Inline,
            SyncMode::Helper => Row::Helper,
        }
    }
}

/// All results of the probe.
#[derive(Clone, Debug, Serialize)]
pub struct ProbeReport {
    schema: u32,
    files: Vec<FileProbe>,
    pacing: Vec<PacingProbe>,
    overhead: Option<OverheadProbe>,
    servers: Vec<ServerProbe>,
    environment: Environment,
}

/// The properties of a run that [`beside`] imitates.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Servers.
    pub nodes: usize,
    /// Connections.
    pub clients: usize,
    /// Requests in flight on each.
    pub pipeline: usize,
    /// Bytes in a key.
    pub key_size: usize,
    /// Bytes in a value.
    pub value_size: usize,
    /// When requests are sent.
    pub pace: Pace,
    /// Whether the load generator never sleeps.
    pub spin: bool,
}

/// The limits of the machine, measured immediately before a run and with its settings. Older
/// results cannot be used, because the speed of a machine varies too much.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Beside {
    /// The file system of the logs.
    pub filesystem: Option<String>,
    /// Puts of the run's size, appended and synced one after the other.
    pub append_sync: FileProbe,
    /// Requests that are answered immediately, without a log: the limit of the network and the load
    /// generator.
    pub echo: ServerProbe,
    /// Puts that are answered when a majority of the same number of nodes has synced them.
    pub ideal: ServerProbe,
}

impl Beside {
    /// The lowest possible median latency of an operation at the rate of the run, in microseconds.
    /// Reads are compared with the echo, writes with the ideal server. `None` for operations on
    /// several records, because the probe has none.
    #[must_use]
    pub fn p50_at_rate(&self, kind: OpKind) -> Option<f64> {
        let [read, write] =
            [&self.echo, &self.ideal].map(|row| row.at_rate.map(|latency| latency.p50_us.max(0.1)));
        match kind {
            OpKind::Get => read,
            OpKind::Put | OpKind::Update => write,
            OpKind::ReadModifyWrite => Some(read? + write?),
            OpKind::Scan | OpKind::Batch => None,
        }
    }
}

/// Measures the limits, with files in `dir`.
pub fn beside(dir: &Path, shape: Shape) -> Result<Beside, String> {
    let Shape { nodes, clients, pipeline, key_size, value_size, pace, spin } = shape;
    let options = |duration| ProbeOptions {
        dir: dir.to_owned(),
        duration,
        key_size,
        value_size,
        files_only: false,
    };
    let server = |sync, nodes, duration| {
        let options = options(duration);
        let shape = (clients, pipeline);
        probe_server(&options, sync, SMALL_LOG_BYTES, nodes, shape, (pace, spin))
    };
    let bytes = HEADER_BYTES + key_size + value_size;
    Ok(Beside {
        filesystem: dir.canonicalize().ok().and_then(|dir| filesystem_of(&dir)),
        append_sync: files::probe(dir, FileMode::ZeroFilled, bytes, SYNC_TIME.as_nanos() as u64)
            .map_err(|e| in_dir("append + fdatasync", dir, &e))?,
        echo: server(SyncMode::None, 1, ECHO_TIME)?,
        ideal: server(SyncMode::Inline, nodes.clamp(1, ideal::MAX_FOLLOWERS + 1), IDEAL_TIME)?,
    })
}

/// Runs all rows and prints them.
pub fn run(options: &ProbeOptions) -> Result<ProbeReport, String> {
    let mut report = ProbeReport {
        schema: 1,
        files: probe_files(options)?,
        pacing: Vec::new(),
        overhead: None,
        servers: Vec::new(),
        environment: Environment::read(),
    };
    if !options.files_only {
        report.pacing = exactness::probe_pacing(options)?;
        report.overhead = Some(exactness::probe_overhead(options)?);
        report.servers = probe_servers(options)?;
    }
    Ok(report)
}

fn probe_servers(options: &ProbeOptions) -> Result<Vec<ServerProbe>, String> {
    let mut servers = Vec::new();
    println!(
        "\n{:<12}{:>12}{:>12}{:>10}{:>10}{:>12}",
        "server", "clients", "requests/s", "p50 us", "p99 us", "client cpu"
    );
    for (sync, nodes) in [
        (SyncMode::None, 1),
        (SyncMode::Inline, 1),
        (SyncMode::Helper, 1),
        (SyncMode::Inline, 1 + FOLLOWERS),
    ] {
        for (clients, pipeline) in SHAPES {
            let shape = (clients, pipeline);
            let pace = (Pace::Closed, false);
            let row = probe_server(options, sync, LOG_BYTES, nodes, shape, pace)?;
            println!(
                "{:<12}{:>12}{:>12.0}{:>10.1}{:>10.1}{:>11.0}%",
                format!("{:?}", row.row()).to_lowercase(),
                format!("{clients} x {pipeline}"),
                row.ops_s,
                row.latency.p50_us,
                row.latency.p99_us,
                row.client_cpu * 100.0
            );
            servers.push(row);
        }
    }
    Ok(servers)
}

fn probe_files(options: &ProbeOptions) -> Result<Vec<FileProbe>, String> {
    println!(
        "{:<14}{:>8}{:>12}{:>10}{:>10}   append + fdatasync",
        "file", "bytes", "ops/s", "p50 us", "p99 us"
    );
    let mut rows = Vec::new();
    for mode in [FileMode::Growing, FileMode::ZeroFilled] {
        for bytes in APPEND_BYTES {
            let row = files::probe(&options.dir, mode, bytes, options.duration.as_nanos() as u64)
                .map_err(|e| in_dir("append + fdatasync", &options.dir, &e))?;
            println!(
                "{:<14}{:>8}{:>12.0}{:>10.1}{:>10.1}",
                format!("{mode:?}"),
                row.bytes,
                row.ops_s,
                row.latency.p50_us,
                row.latency.p99_us
            );
            rows.push(row);
        }
    }
    Ok(rows)
}

/// Measures clients × pipeline against a new ideal server: the throughput of a closed loop, and the
/// latency at the rate of an open loop.
fn probe_server(
    options: &ProbeOptions,
    sync: SyncMode,
    log_bytes: u64,
    nodes: usize,
    (clients, pipeline): (usize, usize),
    (pace, spin): (Pace, bool),
) -> Result<ServerProbe, String> {
    with_ideal(options, sync, log_bytes, nodes - 1, |address| {
        let measure = |pace| {
            let measured =
                drive(options, address, (clients, pipeline), (pace, spin), options.duration);
            measured.map(|(recorder, client_cpu)| {
                let latency = Percentiles::of(recorder.latencies(OpKind::Put));
                (recorder.throughput(), latency, client_cpu)
            })
        };
        let (ops_s, latency, client_cpu) = measure(Pace::Closed)?;
        let most = ops_s * REACHED_SHARE_MAX;
        let at_rate = match pace {
            Pace::Open { rate, arrivals } if rate <= most => {
                let rate = rate.max(RATE_MIN.min(most));
                let (_, latency, _) = measure(Pace::Open { rate, arrivals })?;
                Some(latency).filter(|latency| latency.count > 0)
            }
            _ => None,
        };
        Ok(ServerProbe { sync, nodes, clients, pipeline, ops_s, latency, at_rate, client_cpu })
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::disallowed_methods, reason = "looks at the directory it used")]
    use super::*;

    #[test]
    fn every_kind_of_ideal_answers_every_shape() {
        let dir = tempfile::tempdir().unwrap();
        let options = |duration| ProbeOptions {
            dir: dir.path().to_owned(),
            duration,
            key_size: 16,
            value_size: 100,
            files_only: false,
        };
        for sync in [SyncMode::None, SyncMode::Inline, SyncMode::Helper] {
            for (nodes, clients, pipeline) in [(1, 1, 1), (1, 20, 16), (3, 1, 1), (3, 20, 16)] {
                // On a busy machine a sync may take longer than a short window: the next one is
                // twice as long.
                let windows = (0..10).map(|doublings| Duration::from_millis(20 << doublings));
                let mut answered = windows.map(|window| {
                    let options = options(window);
                    let shape = (clients, pipeline);
                    let pace = (Pace::Closed, false);
                    let row = probe_server(&options, sync, 1 << 20, nodes, shape, pace);
                    row.unwrap().latency.count
                });
                assert!(answered.any(|count| count > 0), "{sync:?}, {nodes} nodes");
            }
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "nothing is left behind");
    }
}
