//! [`TcpMeter`]: the kernel's view of a link, which distinguishes a bad network from a slow node.

use beachdb_node::internal::TcpQuality;
use mio::net::TcpStream;
use std::os::fd::AsRawFd;

/// The 32-bit words of Linux's `struct tcp_info`, whose layout only grows.
const RTT_US: usize = 17;
const TOTAL_RETRANS: usize = 25;
const DATA_SEGS_OUT: usize = 39;
const BYTES_SENT: usize = if cfg!(target_endian = "little") { 50 } else { 51 };
const DSACK_DUPS: usize = 54;
type TcpInfo = [u32; DSACK_DUPS + 1];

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
#[derive(Debug, Default)]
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
        (100.0 * self.lost / self.sent.max(self.lost)).round() as u64
    }
}

/// The recent segments of the connections to one peer.
#[derive(Debug, Default)]
pub struct TcpMeter {
    /// The token of the connection, and its counters at the last measurement.
    last: Option<(usize, TcpInfo)>,
    all: Segments,
    outside_bursts: Segments,
    /// The measurements that still belong to the last burst.
    burst_left: u32,
}

impl TcpMeter {
    pub fn measure(&mut self, token: usize, socket: &TcpStream) -> Option<TcpQuality> {
        Some(self.add(token, tcp_info(socket)?))
    }

    fn add(&mut self, token: usize, info: TcpInfo) -> TcpQuality {
        let before = match self.last.replace((token, info)) {
            Some((of, before)) if of == token => before,
            _ => [0; _],
        };
        let grown = |word: usize| f64::from(info[word].wrapping_sub(before[word]));

        self.burst_left = self.burst_left.saturating_sub(1);
        if grown(BYTES_SENT) >= BURST_BYTES {
            self.burst_left = BURST_MEASUREMENTS;
        }

        // A segment that arrived twice was only late.
        let (sent, lost) = (grown(DATA_SEGS_OUT), grown(TOTAL_RETRANS) - grown(DSACK_DUPS));
        self.all.add(sent, lost);
        if self.burst_left == 0 {
            self.outside_bursts.add(sent, lost);
        }

        TcpQuality {
            round_trip_us: info[RTT_US].into(),
            loss_percent: self.all.loss_percent(),
            baseline_loss_percent: self.outside_bursts.loss_percent(),
        }
    }
}

/// The fields that an older kernel lacks stay 0.
fn tcp_info(socket: &TcpStream) -> Option<TcpInfo> {
    let mut info: TcpInfo = [0; _];
    let mut len = size_of_val(&info) as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes to `info`, for which any bytes are valid.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut len,
        )
    };
    (result == 0).then_some(info)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn baseline_omits_the_losses_of_a_burst() {
        let (mut meter, mut info) = (TcpMeter::default(), [0; _]);
        let mut send = |times, segments, bytes_each, lost| {
            let mut quality = TcpQuality::default();
            for _ in 0..times {
                info[DATA_SEGS_OUT] += segments;
                info[BYTES_SENT] += segments * bytes_each;
                info[TOTAL_RETRANS] += lost;
                quality = meter.add(1, info);
            }
            (quality.loss_percent, quality.baseline_loss_percent)
        };

        assert_eq!(send(10, 400, 1_400, 200), (50, 0));
        assert_eq!(send(2, 10, 1_400, 10).1, 0);
        assert_eq!(send(10, 4, 100, 0), (49, 0));
        assert_eq!(send(200, 20, 100, 4), (20, 20));
    }
}
