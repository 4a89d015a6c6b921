//! [`TcpMeter`]: the kernel's view of a link, which distinguishes a bad network from a slow node.

use beachdb_env::net::{Stream, TcpCounters};
use beachdb_node::TcpQuality;

/// The weight that earlier measurements keep in each new one.
const DECAY: f64 = 0.95;
/// Fewer recent retransmissions than this say nothing about the link.
const MIN_LOST: f64 = 5.0;
/// A link that sends this much between two measurements carries a burst. TCP finds the capacity of
/// a link by exceeding it, so a burst loses segments even on a good link.
const BURST_BYTES: f64 = 32_768.0;
/// The retransmissions of a burst can continue for this many measurements.
const BURST_MEASUREMENTS: u32 = 5;

/// Decaying counts of segments.
#[derive(Clone, Copy, Debug, Default)]
struct Segments {
    sent: f64,
    lost: f64,
}

impl Segments {
    fn add(&mut self, sent: f64, lost: f64) {
        self.sent = self.sent * DECAY + sent;
        self.lost = (self.lost * DECAY + lost).max(0.0);
    }

    fn loss_percent(&self) -> u64 {
        if self.lost < MIN_LOST {
            return 0;
        }
        self.suspected_loss_percent()
    }

    fn suspected_loss_percent(&self) -> u64 {
        (100.0 * self.lost / self.sent.max(self.lost).max(1.0)).round() as u64
    }
}

/// The recent segments of the connections to one peer.
#[derive(Debug, Default)]
pub struct TcpMeter {
    /// The token of the connection, and its counters at the last measurement.
    last: Option<(usize, TcpCounters)>,
    all: Segments,
    outside_bursts: Segments,
    /// The measurements that still belong to the last burst.
    burst_left: u32,
}

impl TcpMeter {
    pub fn measure(&mut self, token: usize, socket: &dyn Stream) -> Option<TcpQuality> {
        Some(self.add(token, socket.tcp_counters()?))
    }

    fn add(&mut self, token: usize, info: TcpCounters) -> TcpQuality {
        let before = match self.last.replace((token, info)) {
            Some((of, before)) if of == token => before,
            _ => TcpCounters::default(),
        };
        let grown = |count: u32, earlier: u32| f64::from(count.wrapping_sub(earlier));

        self.burst_left = self.burst_left.saturating_sub(1);
        if grown(info.bytes_sent, before.bytes_sent) >= BURST_BYTES {
            self.burst_left = BURST_MEASUREMENTS;
        }

        // A segment that arrived twice was only late.
        let sent = grown(info.segments_sent, before.segments_sent);
        let lost = grown(info.retransmitted, before.retransmitted)
            - grown(info.duplicates, before.duplicates);
        self.all.add(sent, lost);

        // A burst cannot prove that a link is bad, but it can prove that the link has recovered.
        if self.burst_left == 0 {
            self.outside_bursts.add(sent, lost);
        } else if self.all.loss_percent() < self.outside_bursts.loss_percent() {
            self.outside_bursts = self.all;
        }

        TcpQuality {
            round_trip_us: info.round_trip_us.into(),
            loss_percent: self.all.loss_percent(),
            baseline_loss_percent: self.outside_bursts.loss_percent(),
            suspected_loss_percent: self.all.suspected_loss_percent(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn baseline_omits_the_losses_of_a_burst() {
        let (mut meter, mut info) = (TcpMeter::default(), TcpCounters::default());
        let mut send = |times, segments, bytes_each, lost| {
            let mut quality = TcpQuality::default();
            for _ in 0..times {
                info.segments_sent += segments;
                info.bytes_sent += segments * bytes_each;
                info.retransmitted += lost;
                quality = meter.add(1, info);
            }
            (quality.loss_percent, quality.baseline_loss_percent)
        };

        assert_eq!(send(10, 400, 1_400, 200), (50, 0));
        assert_eq!(send(2, 10, 1_400, 10).1, 0);
        assert_eq!(send(10, 4, 100, 0), (49, 0));
        assert_eq!(send(200, 20, 100, 4), (20, 20));

        // Steady traffic ends the evidence only if it loses less.
        assert_eq!(send(10, 400, 100, 80), (20, 20));
        assert_eq!(send(100, 400, 100, 0), (0, 0));
        assert_eq!(send(10, 4, 100, 0), (0, 0));
    }
}
