//! Handles ctrl-C and SIGTERM. The first signal ends the run early, with a report on the time until
//! then. The second signal ends the process.
//!
//! `timeout` sends SIGTERM to its child and then to its process group, so that one request arrives
//! as two signals. A signal within `SAME_REQUEST_NS` of the first one belongs to the same request.

use crate::clock;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::low_level;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A signal that arrives later than this after the first one is a second request.
const SAME_REQUEST_NS: u64 = 100_000_000;
/// There was no signal yet.
const NEVER: u64 = u64::MAX;

/// Installs the handlers. The first signal sets the returned flag.
pub fn on_signals() -> io::Result<Arc<AtomicBool>> {
    let stop = Arc::new(AtomicBool::new(false));
    let first = Arc::new(AtomicU64::new(NEVER));
    // The first call initializes the clock, which a signal handler must not do.
    let _origin = clock::now();
    for signal in [SIGINT, SIGTERM] {
        let stop = Arc::clone(&stop);
        let first = Arc::clone(&first);
        let on_signal = move || {
            if is_second(&first, clock::now()) {
                // Ends the process. Only unknown signals cause an error here.
                drop(low_level::emulate_default_handler(signal));
            }
            stop.store(true, Ordering::SeqCst);
        };
        // SAFETY: the handler reads the clock, changes atomic numbers, and takes the default
        // action: all of these are safe in one.
        unsafe { low_level::register(signal, on_signal) }?;
    }
    Ok(stop)
}

/// Whether a signal at this time is a second request.
fn is_second(first: &AtomicU64, now: u64) -> bool {
    match first.compare_exchange(NEVER, now, Ordering::SeqCst, Ordering::SeqCst) {
        Ok(_) => false,
        Err(at) => now.saturating_sub(at) >= SAME_REQUEST_NS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_signal_within_100_ms() {
        let first = AtomicU64::new(NEVER);
        let times = [5_000_000, 5_001_000, 4_999_000, 104_999_999, 105_000_000];
        assert_eq!(times.map(|now| is_second(&first, now)), [false, false, false, false, true]);
    }
}
