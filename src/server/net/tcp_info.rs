//! Reads the kernel's counters of a TCP connection.

use beachdb_env::net::TcpCounters;
use std::os::fd::{AsRawFd, BorrowedFd};

/// The 32-bit words of Linux's `struct tcp_info`, whose layout only grows.
const RTT_US: usize = 17;
const TOTAL_RETRANS: usize = 25;
const DATA_SEGS_OUT: usize = 39;
const BYTES_SENT: usize = if cfg!(target_endian = "little") { 50 } else { 51 };
const DSACK_DUPS: usize = 54;

/// The fields that an older kernel lacks stay 0.
pub fn counters(socket: BorrowedFd<'_>) -> Option<TcpCounters> {
    let mut info = [0_u32; DSACK_DUPS + 1];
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
    if result != 0 {
        return None;
    }

    Some(TcpCounters {
        round_trip_us: info[RTT_US],
        bytes_sent: info[BYTES_SENT],
        segments_sent: info[DATA_SEGS_OUT],
        retransmitted: info[TOTAL_RETRANS],
        duplicates: info[DSACK_DUPS],
    })
}
