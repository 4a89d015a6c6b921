//! [`Call`]: the work of one call, in a task of its own.
//!
//! A program may keep a future without polling it. If the work ran inside that future, it would
//! keep its place in the session, and so stop the writes of all other clones.

use super::driver::Tasks;
use super::runtime::Task;
use crate::core::Driver;
use crate::core::deadline::{after, with_grace};
use crate::{ClientError, Effect, locked};
use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// The result of a task.
pub(super) struct Call<T> {
    result: oneshot::Receiver<Result<T, ClientError>>,
    /// Completes after the task should have ended. The task is late if its runtime is idle.
    overdue: Mutex<Task>,
    /// The effect to report if the task ends without a result.
    lost: Effect,
    cleanups: watch::Sender<()>,
    /// The task shares it, so a dropped call counts as a cleanup until its work has ended.
    cleanup: Arc<OnceLock<watch::Receiver<()>>>,
}

impl<T: Send + 'static> Call<T> {
    /// Starts work that ends after at most `time`, or when the call is dropped.
    pub fn start(
        driver: &Tasks,
        time: Duration,
        lost: Effect,
        work: impl Future<Output = Result<T, ClientError>> + Send + 'static,
    ) -> Self {
        let (mut sender, result) = oneshot::channel();
        let call = Self::new(driver, time, result, lost);
        let cleanup = Arc::clone(&call.cleanup);
        // The state of a call is large, so it must not be moved around.
        let mut work = Box::pin(work);
        driver.runtime.spawn(Box::pin(async move {
            let outcome = poll_fn(|context| match sender.poll_closed(context) {
                Poll::Ready(()) => Poll::Ready(None),
                Poll::Pending => work.as_mut().poll(context).map(Some),
            });
            if let Some(outcome) = outcome.await {
                drop(sender.send(outcome));
            }
            // The work may own a lease, whose revocation must begin before this cleanup ends.
            drop(work);
            drop(cleanup);
        }));
        call
    }

    /// Starts a write that continues when the call is dropped.
    pub fn detached(
        driver: &Tasks,
        time: Duration,
        work: impl Future<Output = Result<T, ClientError>> + Send + 'static,
    ) -> Self {
        let (sender, result) = oneshot::channel();
        driver.clean_up(async move { drop(sender.send(work.await)) });
        Self::new(driver, time, result, Effect::Unknown)
    }

    fn new(
        driver: &Tasks,
        time: Duration,
        result: oneshot::Receiver<Result<T, ClientError>>,
        lost: Effect,
    ) -> Self {
        // The task itself may use one grace period, and its error is more precise.
        let end = with_grace(with_grace(after(driver.now(), time)));
        let overdue = Mutex::new(driver.runtime.timer(end));
        let cleanups = driver.cleanups.clone();
        Self { result, overdue, lost, cleanups, cleanup: Arc::default() }
    }
}

impl<T> fmt::Debug for Call<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").finish_non_exhaustive()
    }
}

impl<T> Drop for Call<T> {
    fn drop(&mut self) {
        if !self.result.is_terminated() {
            self.cleanup.get_or_init(|| self.cleanups.subscribe());
        }
    }
}

impl<T> Future for Call<T> {
    type Output = Result<T, ClientError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(result) = pin!(&mut self.result).poll(context) {
            return Poll::Ready(result.unwrap_or_else(|_| Err(has_stopped(self.lost))));
        }
        ready!(locked(&self.overdue).as_mut().poll(context));
        Poll::Ready(Err(has_stopped(self.lost)))
    }
}

fn has_stopped(lost: Effect) -> ClientError {
    let cause = "the tokio runtime in which this client was created is idle, blocked, or shut \
                 down, or has no I/O driver. Create the client in a runtime that keeps running"
        .to_owned();
    match lost {
        Effect::Unknown => {
            ClientError::Unknown { endpoint: "(no endpoint)".into(), cause, code: None }
        }
        _ => ClientError::NotSent { cause },
    }
}
