//! [`Signal`]: wakes every task that waits for an event, under any driver.

use crate::locked;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};

/// Like a condition variable. To miss no event, listen first, and then check the condition.
#[derive(Debug, Default)]
pub(crate) struct Signal(Mutex<Listeners>);

#[derive(Debug, Default)]
struct Listeners {
    last_id: u64,
    /// Those that have not been notified.
    waiting: BTreeMap<u64, Waker>,
}

/// Completes at the first notification after its creation.
#[derive(Debug)]
pub(crate) struct Listener<'s> {
    signal: &'s Signal,
    id: u64,
}

impl Signal {
    pub fn listen(&self) -> Listener<'_> {
        let mut listeners = locked(&self.0);
        listeners.last_id += 1;
        let id = listeners.last_id;
        listeners.waiting.insert(id, Waker::noop().clone());
        Listener { signal: self, id }
    }

    pub fn notify(&self) {
        let waiting = std::mem::take(&mut locked(&self.0).waiting);
        waiting.into_values().for_each(Waker::wake);
    }
}

impl Future for Listener<'_> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match locked(&self.signal.0).waiting.get_mut(&self.id) {
            Some(waker) => {
                waker.clone_from(context.waker());
                Poll::Pending
            }
            None => Poll::Ready(()),
        }
    }
}

impl Drop for Listener<'_> {
    fn drop(&mut self) {
        locked(&self.signal.0).waiting.remove(&self.id);
    }
}
