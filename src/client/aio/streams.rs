//! [`Scan`], [`Watch`], and [`Observer`]: the streams of the async client.

use super::Client;
use super::driver::Tasks;
use super::steps::{Next, Source, Steps};
use crate::core::election::LeaderWatcher;
use crate::core::scan::Pager;
use crate::core::watch::Watcher;
use crate::core::{Caller, Driver};
use crate::{
    Change, ChangesReply, ClientError, Entry, ScanEntry, ScanOptions, SequenceNumber, WatchOptions,
};
use beachdb_base::planted;
use beachdb_proto::Staleness;
use futures_core::Stream;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// A stream of the entries of a range, all from one moment. It ends after the last entry, or after
/// an error. `SNAPSHOT_TOO_OLD` means that its reader has paused for too long.
#[derive(Debug)]
#[must_use = "a scan fetches its pages only while it is read"]
pub struct Scan {
    steps: Steps<Pager>,
    snapshot: SequenceNumber,
    staleness: Option<Staleness>,
    /// The resume key, saved before each fetch. A fetch takes the pager, and drops it if it fails.
    resume: Option<Vec<u8>>,
}

/// A stream of changes, each once and in order, whatever happens to nodes and connections.
///
/// After a node has answered once, the watch survives outages. The stream ends after it returns an
/// error. `SNAPSHOT_TOO_OLD` means that the cluster no longer has the next change. Then scan the
/// range again, and watch from the number after [`Scan::snapshot`].
#[derive(Debug)]
#[must_use = "a watch fetches changes only while it is read"]
pub struct Watch {
    steps: Steps<Watcher>,
    next_seq: SequenceNumber,
}

/// A stream of the leaders of an election: the present one, and then each new leader or value.
/// The item `Ok(None)` means that the election has no leader. The stream survives outages, and ends
/// after an error.
#[derive(Debug)]
#[must_use = "an observer fetches changes only while it is read"]
pub struct Observer(Steps<LeaderWatcher>);

/// # Scans and watches
impl Client {
    /// Reads the keys of a range, page by page. This call fetches the first page, and so fixes the
    /// moment that all pages show.
    pub async fn scan(&self, options: ScanOptions) -> Result<Scan, ClientError> {
        let mut caller = self.caller();
        self.read(async move {
            let mut pager = Pager::new(options);
            let staleness = if pager.needs_page() { pager.fetch(&mut caller).await } else { None };
            pager.failure.take().map_or(Ok(()), Err)?;
            // Only this node keeps the read snapshot, so other tasks must not move the scan.
            if !planted!(ScanFollowsRedirect) {
                caller.driver = caller.driver.alone();
            }
            let snapshot = pager.snapshot();
            Ok(Scan { snapshot, staleness, resume: None, steps: Steps::new(pager, caller) })
        })
        .await
    }

    /// Reads the keys that begin with `prefix`; see [`Client::scan`].
    pub async fn scan_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Scan, ClientError> {
        self.scan(ScanOptions::prefix(prefix)).await
    }

    /// Watches a range. Without [a position](WatchOptions::from), the watch returns every change
    /// made after this call returns.
    /// To keep a copy of a prefix, use [`Client::mirror`].
    pub async fn watch(&self, options: WatchOptions) -> Result<Watch, ClientError> {
        options.check()?;
        let mut caller = self.waiting_caller();
        self.read(async move {
            let mut watcher = Watcher::start(&mut caller, options).await;
            watcher.start_failure.take().map_or(Ok(()), Err)?;
            Ok(Watch { next_seq: watcher.next_seq(), steps: Steps::new(watcher, caller) })
        })
        .await
    }

    /// Returns the changes up to now that fit in one reply; see [`crate::Client::changes`].
    pub async fn changes(&self, options: &WatchOptions) -> Result<ChangesReply, ClientError> {
        let (mut caller, options) = (self.caller(), options.clone());
        self.read(async move { caller.changes(&options).await }).await
    }

    /// Watches one key from now on.
    pub async fn watch_key(&self, key: impl AsRef<[u8]>) -> Result<Watch, ClientError> {
        self.watch(WatchOptions::key(key)).await
    }

    /// Watches the keys that begin with `prefix` from now on.
    pub async fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Watch, ClientError> {
        self.watch(WatchOptions::prefix(prefix)).await
    }
}

/// # Observers of elections
impl Client {
    /// The present leader of the election `name`, if there is one. [`Entry::value`] is what it has
    /// published, and [`Entry::created`] is its fencing number.
    pub async fn leader(&self, name: impl AsRef<[u8]>) -> Result<Option<Entry>, ClientError> {
        let (mut caller, name) = (self.caller(), name.as_ref().to_vec());
        self.read(async move { caller.leader_of(&name).await }).await
    }

    /// The present leader of the election `name`, and all later ones.
    pub async fn observe(&self, name: impl AsRef<[u8]>) -> Result<Observer, ClientError> {
        let (mut caller, name) = (self.waiting_caller(), name.as_ref().to_vec());
        self.read(async move {
            let mut leaders = LeaderWatcher::start(&mut caller, &name).await;
            leaders.start_failure.take().map_or(Ok(()), Err)?;
            Ok(Observer(Steps::new(leaders, caller)))
        })
        .await
    }
}

impl Scan {
    /// The next entry. If the future is dropped, the next call returns that entry.
    pub async fn next(&mut self) -> Option<Result<ScanEntry, ClientError>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Where another scan continues this one; see [`crate::Scan::resume_key`].
    #[must_use]
    pub fn resume_key(&self) -> Option<&[u8]> {
        match &self.steps {
            Steps::Idle(reader) => reader.source.resume_key(),
            Steps::Fetching(_) | Steps::Over => self.resume.as_deref(),
        }
    }

    /// The sequence number of the moment that the scan shows.
    #[must_use]
    pub const fn snapshot(&self) -> SequenceNumber {
        self.snapshot
    }

    /// The age of that moment, if the scan is [stale](ScanOptions::stale).
    #[must_use]
    pub const fn staleness(&self) -> Option<Staleness> {
        self.staleness
    }
}

impl Watch {
    /// Waits for the next change. If the future is dropped, the next call returns that change, so
    /// `tokio::time::timeout` can limit the wait.
    pub async fn next(&mut self) -> Option<Result<Change, ClientError>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Waits for the next batch or transaction that changes the range, and returns all its changes
    /// in the range; see [`crate::Watch::next_batch`]. If the future is dropped, the next call
    /// returns that batch.
    pub async fn next_batch(&mut self) -> Option<Result<Vec<Change>, ClientError>> {
        poll_fn(|context| {
            let next = match self.steps.source().and_then(Watcher::pop_batch) {
                None => self.steps.poll_fetch(context).map_ok(|change| vec![change]),
                batch => Poll::Ready(batch),
            };
            match (&next, self.steps.source()) {
                (Poll::Ready(Some(Err(_))), _) => self.steps = Steps::Over,
                (_, Some(watcher)) => self.next_seq = watcher.next_seq(),
                (_, None) => {}
            }
            next
        })
        .await
    }

    /// The sequence number from which another watch continues this one. If this watch has returned
    /// only part of a transaction, the new watch repeats the whole transaction. While the watch is
    /// read, the number advances every few seconds, even without changes in its range.
    #[must_use]
    pub const fn next_seq(&self) -> SequenceNumber {
        self.next_seq
    }
}

impl Observer {
    /// Waits for the next leader. If the future is dropped, the next call returns that leader.
    pub async fn next(&mut self) -> Option<Result<Option<Entry>, ClientError>> {
        poll_fn(|context| self.0.poll_next(context)).await
    }
}

impl Stream for Scan {
    type Item = Result<ScanEntry, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(pager) = self.steps.source().filter(|pager| pager.needs_page()) {
            self.resume = pager.resume_key().map(<[u8]>::to_vec);
        }

        let was_over = matches!(self.steps, Steps::Over);
        let next = self.steps.poll_next(context);
        // Unlike an error, an empty last page leaves nothing to continue.
        if !was_over && matches!(next, Poll::Ready(None)) {
            self.resume = None;
        }
        next
    }
}

impl Stream for Watch {
    type Item = Result<Change, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = self.steps.poll_next(context);
        if let Some(watcher) = self.steps.source()
            && (next.is_ready() || !planted!(QuietWatchStays))
        {
            self.next_seq = watcher.next_seq();
        }
        next
    }
}

impl Stream for Observer {
    type Item = Result<Option<Entry>, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(context)
    }
}

impl Source for Pager {
    type Item = ScanEntry;

    fn ready(&mut self) -> Poll<Next<ScanEntry>> {
        if self.needs_page() { Poll::Pending } else { Poll::Ready(self.pop()) }
    }

    fn fetch_time(timeout: Duration) -> Duration {
        timeout
    }

    async fn fetch(&mut self, caller: &mut Caller<Tasks>) -> Poll<Next<ScanEntry>> {
        Self::fetch(self, caller).await;
        self.ready()
    }
}

impl Source for Watcher {
    type Item = Change;

    fn ready(&mut self) -> Poll<Next<Change>> {
        self.pop().map_or(Poll::Pending, |change| Poll::Ready(Some(Ok(change))))
    }

    async fn fetch(&mut self, caller: &mut Caller<Tasks>) -> Poll<Next<Change>> {
        match self.receive(caller).await {
            Ok(()) => Poll::Pending,
            Err(error) => Poll::Ready(Some(Err(error))),
        }
    }
}

impl Source for LeaderWatcher {
    type Item = Option<Entry>;

    fn ready(&mut self) -> Poll<Next<Option<Entry>>> {
        self.pop().map_or(Poll::Pending, |leader| Poll::Ready(Some(Ok(leader))))
    }

    async fn fetch(&mut self, caller: &mut Caller<Tasks>) -> Poll<Next<Option<Entry>>> {
        Poll::Ready(self.next(caller).await)
    }
}
