//! [`Cleanups`]: counts the work that drops have left in the background.

use crate::core::signal::Signal;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Debug, Default)]
pub(super) struct Cleanups {
    running: AtomicUsize,
    have_ended: Signal,
}

/// One cleanup, which lasts until this value is dropped.
#[derive(Debug)]
pub(super) struct Cleanup(Arc<Cleanups>);

impl Cleanups {
    pub fn begin(self: &Arc<Self>) -> Cleanup {
        self.running.fetch_add(1, Ordering::SeqCst);
        Cleanup(Arc::clone(self))
    }

    /// Waits for a moment at which none is running.
    pub async fn ended(&self) {
        while let ended = self.have_ended.listen()
            && self.running.load(Ordering::SeqCst) > 0
        {
            ended.await;
        }
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        if self.0.running.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.have_ended.notify();
        }
    }
}
