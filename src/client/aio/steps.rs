//! [`Steps`]: turns a source of the core into a stream.
//!
//! A step that needs a request is a [`Call`], which the stream owns. So a reader can stop waiting
//! at any time without losing an item, and nothing is fetched before the reader asks for it.

use super::call::Call;
use super::driver::Tasks;
use crate::core::Caller;
use crate::{ClientError, Effect};
use std::fmt::Debug;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

pub(super) type Next<T> = Option<Result<T, ClientError>>;

/// The state of a scan, a watch, or an observer.
pub(super) trait Source: Send + 'static {
    type Item: Send + Debug;

    /// The next item or the end, unless that needs a request.
    fn ready(&mut self) -> Poll<Next<Self::Item>>;

    /// The longest time of a [`Self::fetch`] whose requests have this `timeout`.
    fn fetch_time(_timeout: Duration) -> Duration {
        Duration::MAX
    }

    /// Makes a request. The result is pending if the reply has no item.
    fn fetch(
        &mut self,
        caller: &mut Caller<Tasks>,
    ) -> impl Future<Output = Poll<Next<Self::Item>>> + Send;
}

#[derive(Debug)]
pub(super) enum Steps<S: Source> {
    Idle(Box<Reader<S>>),
    Fetching(Call<Fetched<S>>),
    Over,
}

type Fetched<S> = (Box<Reader<S>>, Poll<Next<<S as Source>::Item>>);

#[derive(Debug)]
pub(super) struct Reader<S> {
    pub source: S,
    caller: Caller<Tasks>,
}

impl<S: Source> Steps<S> {
    pub fn new(source: S, caller: Caller<Tasks>) -> Self {
        Self::idle(Box::new(Reader { source, caller }))
    }

    fn idle(mut reader: Box<Reader<S>>) -> Self {
        // A reader that pauses must not keep a connection open that its channel has left.
        if reader.caller.driver.channel.is_some() {
            (reader.caller.connection, reader.caller.seen_move) = (None, 0);
        }
        Self::Idle(reader)
    }

    /// The source, unless a step has it.
    pub fn source(&mut self) -> Option<&mut S> {
        if let Self::Idle(reader) = self { Some(&mut reader.source) } else { None }
    }

    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Next<S::Item>> {
        match self.source().map(S::ready) {
            Some(Poll::Ready(next)) => Poll::Ready(next),
            _ => self.poll_fetch(context),
        }
    }

    /// Makes one request, or continues to wait for it.
    pub fn poll_fetch(&mut self, context: &mut Context<'_>) -> Poll<Next<S::Item>> {
        *self = match std::mem::replace(self, Self::Over) {
            Self::Idle(reader) => Self::Fetching(reader.fetch()),
            other => other,
        };

        let Self::Fetching(call) = self else { return Poll::Ready(None) };
        let next;
        (*self, next) = match ready!(Pin::new(call).poll(context)) {
            Ok((reader, next @ Poll::Ready(Some(Ok(_))))) => (Self::idle(reader), next),
            // The stream can read the source's new position before the next step begins.
            Ok((reader, Poll::Pending)) => {
                context.waker().wake_by_ref();
                (Self::idle(reader), Poll::Pending)
            }
            Ok((_, next)) => (Self::Over, next),
            Err(error) => (Self::Over, Poll::Ready(Some(Err(error)))),
        };
        next
    }
}

impl<S: Source> Reader<S> {
    fn fetch(mut self: Box<Self>) -> Call<Fetched<S>> {
        let driver = self.caller.driver.clone();
        Call::start(&driver, S::fetch_time(self.caller.timeout), Effect::None, async move {
            let next = self.source.fetch(&mut self.caller).await;
            Ok((self, next))
        })
    }
}
