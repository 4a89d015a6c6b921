//! How many connections the kernel accepts in advance.

use std::io;
use std::os::fd::AsRawFd;

/// Connections that the kernel completes and keeps until they are accepted; it cuts this to
/// `somaxconn`. Beyond it clients see their connect repeated after a second.
const BACKLOG: i32 = 4_096;

/// Deepens the queue of a socket that listens already: mio and the standard library ask for 128,
/// which a burst of clients overruns during one slow turn.
///
/// # Errors
/// The operating system's. The socket listens on as it did.
pub fn deepen_backlog(listener: &impl AsRawFd) -> io::Result<()> {
    // SAFETY: the descriptor is open for as long as `listener` is borrowed; `listen` takes no
    // pointers.
    if unsafe { libc::listen(listener.as_raw_fd(), BACKLOG) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
