//! Accepts the next connection of a listener. All ports use this module.
//!
//! accept(2) also reports errors that a connection had before it was accepted. Such an error ends
//! only that connection, and the next one is accepted at once. Other errors, most often a lack of
//! descriptors or memory, end the attempt, and the caller pauses.

use std::io::{self, ErrorKind};

/// The most failed connections that one call skips. A permanent error must not block the loop.
const MAX_FAILED: usize = 64;

/// The errors of accept(2) that concern one connection: its network is gone, it was reset, or a
/// firewall forbids it.
const OF_ONE_CONNECTION: &[i32] = &[
    libc::ECONNABORTED,
    libc::ECONNRESET,
    libc::EHOSTDOWN,
    libc::EHOSTUNREACH,
    libc::ENETDOWN,
    libc::ENETUNREACH,
    libc::ENOPROTOOPT,
    libc::EOPNOTSUPP,
    libc::EPERM,
    libc::EPROTO,
    libc::ETIMEDOUT,
    libc::EINTR,
    #[cfg(target_os = "linux")]
    libc::ENONET,
];

/// Returns the next connection from `accept`, or `None` if no connection is waiting.
pub fn next<T>(mut accept: impl FnMut() -> io::Result<T>) -> io::Result<Option<T>> {
    let mut failed = 0;
    loop {
        match accept() {
            Ok(connection) => return Ok(Some(connection)),
            Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(None),
            Err(e) if failed < MAX_FAILED && is_of_one_connection(&e) => failed += 1,
            Err(e) => return Err(e),
        }
    }
}

fn is_of_one_connection(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| OF_ONE_CONNECTION.contains(&code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_error_of_one_connection_does_not_stop_the_next() {
        for code in OF_ONE_CONNECTION {
            let mut results = vec![Ok(7), Err(io::Error::from_raw_os_error(*code))];
            let taken = next(|| results.pop().expect("no third call"));
            assert_eq!(taken.expect("the next connection"), Some(7), "errno {code}");
        }
    }

    #[test]
    fn accept_error_of_the_process_and_one_without_end_are_returned() {
        for code in [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM, libc::EINVAL] {
            let mut calls = 0;
            let taken = next::<()>(|| {
                calls += 1;
                Err(io::Error::from_raw_os_error(code))
            });
            assert_eq!((taken.unwrap_err().raw_os_error(), calls), (Some(code), 1));
        }
        let taken = next::<()>(|| Err(io::Error::from_raw_os_error(libc::EPERM)));
        assert_eq!(taken.unwrap_err().raw_os_error(), Some(libc::EPERM));
        assert!(matches!(next::<()>(|| Err(ErrorKind::WouldBlock.into())), Ok(None)));
    }
}
