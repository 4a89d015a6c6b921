//! The counters of the event loop.

use crate::daemon::system::System;
use crate::observation::limit_hits::LimitHits;
use crate::observation::metrics::{Durations, Metric, Scrape, etcd, seconds};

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

/// Counts since the start of the process. The table of metrics has the meaning of each one.
#[derive(Debug, Default)]
pub struct Counters {
    pub turns: u64,
    pub accepted: u64,
    pub refused: u64,
    pub accept_failures: u64,
    /// By [`CloseReason`].
    pub closed: [u64; 4],
    pub timeouts: u64,
    pub limits: LimitHits,
    pub requests: u64,
    pub replies: u64,
    pub late_replies: u64,
    pub skipped_frames: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// The part of these bytes that belongs to etcd's API.
    pub etcd_bytes: etcd::ByteCounts,
    pub turn_time: Durations,
    pub wake_lag: Durations,
    pub manifest_time: Durations,
}

/// The current connections of the loop, and their memory.
#[derive(Clone, Copy, Debug)]
pub struct Gauges {
    pub connections: usize,
    /// Bytes of half-received requests.
    pub input_bytes: usize,
    /// Reply bytes not yet taken by clients.
    pub output_bytes: usize,
}

impl Counters {
    /// Adds the counters and the gauges to a scrape.
    pub fn metrics(&self, out: &mut Scrape, gauges: Gauges) {
        out.set(Metric::Connections, gauges.connections as u64);
        out.set(Metric::InputHeld, gauges.input_bytes as u64);
        out.set(Metric::OutputUnsent, gauges.output_bytes as u64);
        out.set(Metric::Turns, self.turns);
        out.set(Metric::Accepted, self.accepted);
        out.set(Metric::Refused, self.refused);
        out.set(Metric::AcceptFailures, self.accept_failures);
        out.set(Metric::Timeouts, self.timeouts);
        out.set(Metric::WireRequests, self.requests);
        out.set(Metric::WireReplies, self.replies);
        out.set(Metric::LateReplies, self.late_replies);
        out.set(Metric::SkippedFrames, self.skipped_frames);
        out.set(Metric::WireReceived, self.bytes_in);
        out.set(Metric::WireSent, self.bytes_out);
        out.set(Metric::EtcdClientReceived, self.etcd_bytes.received);
        out.set(Metric::EtcdClientSent, self.etcd_bytes.sent);
        for (reason, label) in CloseReason::ALL {
            out.of(Metric::Closed, label, self.closed[reason as usize]);
        }
        self.limits.metrics(out);
        out.add(Metric::TurnTime, &[], self.turn_time.value());
        out.add(Metric::WakeLag, &[], self.wake_lag.value());
        out.add(Metric::EtcdCommitTime, &[], self.manifest_time.value());
    }
}

/// Adds what the process uses. `started` is when it began, in nanoseconds since 1970.
pub fn process_metrics(out: &mut Scrape, started: u64, system: &dyn System) {
    let usage = system.usage();
    out.of(Metric::Build, beachdb_base::VERSION, 1);
    out.set_real(Metric::ProcessStart, seconds(started));
    if let Some(cpu) = usage.cpu {
        out.set_real(Metric::ProcessCpu, cpu.as_secs_f64());
    }
    let figures = [
        (Metric::ProcessMemory, usage.resident_bytes),
        (Metric::VirtualMemory, system.virtual_bytes()),
        (Metric::ProcessFiles, usage.open_files),
        (Metric::ProcessMaxFiles, usage.max_open_files),
    ];
    for (metric, value) in figures {
        if let Some(value) = value {
            out.set(metric, value);
        }
    }
}
