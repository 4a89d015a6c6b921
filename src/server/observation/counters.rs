//! The counters of the event loop.

use crate::observation::limit_hits::LimitHits;
use crate::observation::metrics::{Durations, Label, Metric, Scrape, etcd, seconds};
use beachdb_env::os::Usage;

/// Why a connection ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CloseReason {
    /// One side ended the connection in an orderly way.
    Finished,
    /// The socket failed, or the client vanished.
    Failed,
    /// The client did not read its replies.
    SlowReader,
    /// An administrator has asked for it.
    Killed,
}

impl CloseReason {
    const ALL: [(Self, &'static str); 4] = [
        (Self::Finished, "finished"),
        (Self::Failed, "failed"),
        (Self::SlowReader, "slow_reader"),
        (Self::Killed, "killed"),
    ];
}

/// Counts since the start of the process.
#[derive(Debug, Default)]
pub struct Counters {
    /// Turns of the loop.
    pub turns: u64,
    /// Connections accepted.
    pub accepted: u64,
    /// Connections refused because of the limit on connections or on handshakes.
    pub refused: u64,
    /// Failed attempts to accept, mostly because file descriptors ran out.
    pub accept_failures: u64,
    /// Connections closed, by [`CloseReason`].
    pub closed: [u64; 4],
    /// Connections that were ended because they were idle or slow.
    pub timeouts: u64,
    /// Why clients were refused, delayed, or disconnected.
    pub limits: LimitHits,
    /// Requests given to the node.
    pub requests: u64,
    /// Replies put into the output of a connection.
    pub replies: u64,
    /// Replies whose connection was gone.
    pub late_replies: u64,
    /// Large frames skipped because too many half-received bytes were held.
    pub skipped_frames: u64,
    /// Bytes read from clients.
    pub bytes_in: u64,
    /// Bytes sent to clients.
    pub bytes_out: u64,
    /// The part of these bytes that belongs to etcd's API.
    pub etcd_bytes: etcd::ByteCounts,
    /// How long the turns took.
    pub turn_time: Durations,
    /// How late the loop woke up for a timer.
    pub wake_lag: Durations,
    /// The durations of the jobs that write the manifest.
    pub manifest_time: Durations,
}

/// The current connections of the loop, and their memory.
#[derive(Clone, Copy, Debug)]
pub struct Gauges {
    /// Client connections.
    pub connections: usize,
    /// Bytes of half-received requests.
    pub input_bytes: usize,
    /// Reply bytes not yet taken by clients.
    pub output_bytes: usize,
}

impl Counters {
    /// Adds the counters and the gauges to a scrape.
    pub fn metrics(&self, out: &mut Scrape, gauges: Gauges) {
        let figures = [
            (Metric::Connections, gauges.connections as u64),
            (Metric::InputHeld, gauges.input_bytes as u64),
            (Metric::OutputUnsent, gauges.output_bytes as u64),
            (Metric::Turns, self.turns),
            (Metric::Accepted, self.accepted),
            (Metric::Refused, self.refused),
            (Metric::AcceptFailures, self.accept_failures),
            (Metric::Timeouts, self.timeouts),
            (Metric::WireRequests, self.requests),
            (Metric::WireReplies, self.replies),
            (Metric::LateReplies, self.late_replies),
            (Metric::SkippedFrames, self.skipped_frames),
            (Metric::WireReceived, self.bytes_in),
            (Metric::WireSent, self.bytes_out),
        ];
        for (metric, value) in figures {
            out.set(metric, value);
        }
        for (reason, label) in CloseReason::ALL {
            out.of(Metric::Closed, label, self.closed[reason as usize]);
        }
        self.limits.metrics(out);
        out.durations(Metric::TurnTime, &self.turn_time);
        out.durations(Metric::WakeLag, &self.wake_lag);
        etcd::add_clients(out, self.etcd_bytes);
        etcd::add_commits(out, &self.manifest_time);
    }
}

/// Adds what the process uses. `started` is when it began, in nanoseconds since 1970.
pub fn process_metrics(out: &mut Scrape, started: u64, usage: Usage) {
    out.of(Metric::Build, Label::Word(beachdb_base::VERSION), 1);
    out.set_real(Metric::ProcessStart, seconds(started));
    if let Some(cpu) = usage.cpu {
        out.set_real(Metric::ProcessCpu, cpu.as_secs_f64());
    }
    let figures = [
        (Metric::ProcessMemory, usage.resident_bytes),
        (Metric::ProcessFiles, usage.open_files),
        (Metric::ProcessMaxFiles, usage.max_open_files),
    ];
    for (metric, value) in figures {
        if let Some(value) = value {
            out.set(metric, value);
        }
    }
}
