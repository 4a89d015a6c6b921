//! [`Call`]: the work of one call, in a task of its own.
//!
//! A program may keep a future without polling it. If the work ran inside that future, it would
//! keep its place in the session, and so stop the writes of all other clones.

use super::cleanups::{Cleanup, Cleanups};
use super::driver::Tasks;
use crate::core::Driver;
use crate::{ClientError, Effect};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;

/// The result of a task.
#[derive(Debug)]
pub(super) struct Call<T> {
    result: oneshot::Receiver<Result<T, ClientError>>,
    /// The effect to report if the task ends without a result.
    lost: Effect,
    cleanups: Arc<Cleanups>,
    /// The task shares it, so a dropped call counts as a cleanup until its work has ended.
    cleanup: Arc<OnceLock<Cleanup>>,
}

impl<T: Send + 'static> Call<T> {
    /// Starts work that ends when the call is dropped.
    pub fn start(
        driver: &Tasks,
        lost: Effect,
        work: impl Future<Output = Result<T, ClientError>> + Send + 'static,
    ) -> Self {
        let (mut sender, result) = oneshot::channel();
        let call = Self::new(driver, result, lost);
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
        work: impl Future<Output = Result<T, ClientError>> + Send + 'static,
    ) -> Self {
        let (sender, result) = oneshot::channel();
        driver.clean_up(async move { drop(sender.send(work.await)) });
        Self::new(driver, result, Effect::Unknown)
    }

    fn new(
        driver: &Tasks,
        result: oneshot::Receiver<Result<T, ClientError>>,
        lost: Effect,
    ) -> Self {
        Self { result, lost, cleanups: Arc::clone(&driver.cleanups), cleanup: Arc::default() }
    }
}

impl<T> Drop for Call<T> {
    fn drop(&mut self) {
        if !self.result.is_terminated() {
            self.cleanup.get_or_init(|| self.cleanups.begin());
        }
    }
}

impl<T> Future for Call<T> {
    type Output = Result<T, ClientError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(pin!(&mut self.result).poll(context));
        Poll::Ready(result.unwrap_or_else(|_| Err(has_stopped(self.lost))))
    }
}

fn has_stopped(lost: Effect) -> ClientError {
    let cause = "the tokio runtime in which this client was created has shut down, or has no \
                 drivers for I/O and time. Create a new client in a runtime that has both"
        .to_owned();
    match lost {
        Effect::Unknown => {
            ClientError::Unknown { endpoint: "(no endpoint)".into(), cause, code: None }
        }
        _ => ClientError::NotSent { cause },
    }
}
