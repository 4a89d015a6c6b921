//! [`TcpMeter`]: the kernel's view of a link, which distinguishes a bad network from a slow node.

use beachdb_node::internal::TcpQuality;
use mio::net::TcpStream;
use std::os::fd::AsRawFd;

/// The 32-bit words of Linux's `struct tcp_info`, whose layout only grows.
const RTT_US: usize = 17;
const TOTAL_RETRANS: usize = 25;
const DATA_SEGS_OUT: usize = 39;
const DSACK_DUPS: usize = 54;
type TcpInfo = [u32; DSACK_DUPS + 1];

/// The weight that earlier measurements keep in each new one.
const DECAY: f64 = 0.95;
/// Fewer recent retransmissions than this say nothing about the link.
const MIN_LOST: f64 = 5.0;

/// The recent segments of the connections to one peer.
#[derive(Debug, Default)]
pub struct TcpMeter {
    /// The token of the connection, and its counters at the last measurement.
    last: Option<(usize, TcpInfo)>,
    sent: f64,
    lost: f64,
}

impl TcpMeter {
    pub fn measure(&mut self, token: usize, socket: &TcpStream) -> Option<TcpQuality> {
        let info = tcp_info(socket)?;
        let before = match self.last.replace((token, info)) {
            Some((of, before)) if of == token => before,
            _ => [0; _],
        };
        let grown = |word: usize| f64::from(info[word].wrapping_sub(before[word]));

        // A segment that arrived twice was only late.
        self.lost = (self.lost * DECAY + grown(TOTAL_RETRANS) - grown(DSACK_DUPS)).max(0.0);
        self.sent = self.sent * DECAY + grown(DATA_SEGS_OUT);
        let loss = if self.lost < MIN_LOST { 0.0 } else { self.lost / self.sent.max(self.lost) };
        Some(TcpQuality {
            round_trip_us: info[RTT_US].into(),
            loss_percent: (100.0 * loss).round() as u64,
        })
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
