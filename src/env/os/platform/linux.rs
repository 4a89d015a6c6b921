//! The calls of Linux.

use crate::net::TcpCounters;
use nix::unistd::{SysconfVar, sysconf};
use std::ffi::c_int;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::PathBuf;

pub(crate) const REMOVED_DIR_HAS_NO_LINKS: bool = true;

/// The 32-bit words of Linux's `struct tcp_info`, whose layout only grows.
const RTT_US: usize = 17;
const TOTAL_RETRANS: usize = 25;
const DATA_SEGS_OUT: usize = 39;
const BYTES_SENT: usize = if cfg!(target_endian = "little") { 50 } else { 51 };
const DSACK_DUPS: usize = 54;

/// The kernel's default for the send queue of a Unix socket.
const UNIX_QUEUE_BYTES: u32 = 208 << 10;

/// The words of `SO_MEMINFO`.
const RMEM_ALLOC: usize = 0;
const WMEM_QUEUED: usize = 5;

/// Reads the kernel's counters of a TCP connection. The fields that an older kernel lacks stay 0.
pub fn tcp_counters(socket: BorrowedFd<'_>) -> Option<TcpCounters> {
    let info: [u32; DSACK_DUPS + 1] = get_option(socket, libc::IPPROTO_TCP, libc::TCP_INFO)?;
    Some(TcpCounters {
        round_trip_us: info[RTT_US],
        bytes_sent: info[BYTES_SENT],
        segments_sent: info[DATA_SEGS_OUT],
        retransmitted: info[TOTAL_RETRANS],
        duplicates: info[DSACK_DUPS],
    })
}

/// Limits the unsent bytes that the kernel accepts for a connection.
pub fn limit_unsent(socket: BorrowedFd<'_>, bytes: u32) -> io::Result<()> {
    match set_option(socket, libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, bytes) {
        // It is a Unix socket. The kernel doubles the value.
        Err(e) if e.raw_os_error() == Some(libc::EOPNOTSUPP) => {
            set_option(socket, libc::SOL_SOCKET, libc::SO_SNDBUF, bytes.min(UNIX_QUEUE_BYTES) / 2)
        }
        result => result,
    }
}

/// Limits the memory of a TCP connection's receive queue. The sysctl `net.core.rmem_max` may lower
/// the limit.
pub fn limit_received(socket: BorrowedFd<'_>, bytes: u32) -> io::Result<()> {
    // The kernel doubles this value. Older kernels do not adjust the largest window to it.
    set_option(socket, libc::SOL_SOCKET, libc::SO_RCVBUF, bytes / 2)?;
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_WINDOW_CLAMP, bytes)
}

/// Sets the first receive queue of a listening socket's connections, and limits their unsent bytes.
pub fn begin_with_queues(socket: BorrowedFd<'_>, bytes: u32) -> io::Result<()> {
    limit_unsent(socket, bytes)?;
    set_option(socket, libc::SOL_SOCKET, libc::SO_RCVBUF, bytes / 2)?;
    // `SO_RCVBUF` locks the size, which caps the window at 64 KiB. Linux 5.14 can unlock it.
    set_option(socket, libc::SOL_SOCKET, libc::SO_BUF_LOCK, 0)
}

/// The memory of a TCP connection's two queues.
pub fn queued_bytes(socket: BorrowedFd<'_>) -> Option<usize> {
    let info: [u32; WMEM_QUEUED + 1] = get_option(socket, libc::SOL_SOCKET, libc::SO_MEMINFO)?;
    Some(info[RMEM_ALLOC] as usize + info[WMEM_QUEUED] as usize)
}

fn get_option<const WORDS: usize>(
    socket: BorrowedFd<'_>,
    level: c_int,
    name: c_int,
) -> Option<[u32; WORDS]> {
    let mut words = [0; WORDS];
    let mut len = size_of_val(&words) as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes to `words`, for which any bytes are valid.
    let result = unsafe {
        libc::getsockopt(socket.as_raw_fd(), level, name, words.as_mut_ptr().cast(), &raw mut len)
    };
    (result == 0).then_some(words)
}

fn set_option(socket: BorrowedFd<'_>, level: c_int, name: c_int, value: u32) -> io::Result<()> {
    let len = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the pointer refers to a local variable of the given length.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const value).cast(), len)
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// Checks the result of setting a socket's timeout. Linux accepts a timeout in every state.
pub fn check_timeout(result: io::Result<()>) -> io::Result<()> {
    result
}

/// The highest usable soft limit. Linux keeps the hard limit within its own.
pub fn highest_open_file_limit(hard_limit: u64) -> u64 {
    hard_limit
}

/// The path of an open file. It follows renames, but may no longer lead to the file.
pub(crate) fn last_path(file: BorrowedFd<'_>) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()
}

pub(crate) fn boot_id() -> Option<String> {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(text.trim().to_owned())
}

/// The virtual memory, the resident memory, and the part of the latter that belongs to files.
pub(crate) fn memory_bytes() -> Option<[u64; 3]> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let page = u64::try_from(sysconf(SysconfVar::PAGE_SIZE).ok()??).ok()?;
    let mut sizes = text.split(' ').map(|pages| Some(pages.parse::<u64>().ok()? * page));
    Some([sizes.next()??, sizes.next()??, sizes.next()??])
}
