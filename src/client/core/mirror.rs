//! [`Mirrored`]: a copy of a prefix, which a background task keeps current.
//!
//! ```text
//!  scan ─▶ read the cluster's revision ─▶ watch up to it ─▶ watch for a second ─┐
//!   ▲                ▲──────────────────────────────────────────────────────────┘
//!   └─ the history is lost, another cluster answers, or the copy is too large
//! ```
//!
//! Invariants:
//! - The published view equals the prefix at its revision, in one cluster. It has no half batch.
//! - Only a linearizable read makes the copy count as current, because a node that is cut off
//!   reports no changes either.
//! - The task ends only with its handle.

use super::attempt::LAST_BACKOFF;
use super::scan::Pager;
use super::signal::Signal;
use super::watch::{CATCH_UP, Watcher};
use super::{Caller, Driver};
use crate::mirror::{MirrorOptions, View};
use crate::{ClientError, ErrorCode, ScanOptions, WatchOptions, locked};
use beachdb_base::backoff::Backoff;
use beachdb_base::limits::MAX_FRAME_BYTES;
use beachdb_base::{ClusterUid, Nanos, SequenceNumber, planted};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// The time between two reads of the cluster's revision.
const CHECK: Duration = Duration::from_secs(1);
/// The pauses before the loads that follow a failure. Each one may be large.
const RELOADS: Backoff = Backoff::new(LAST_BACKOFF, Duration::from_secs(30));

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    news: Signal,
}

#[derive(Debug)]
struct State {
    view: View,
    /// The view has every write that was acknowledged before this time.
    current_at: Nanos,
    /// Why the last step has failed.
    error: Option<ClientError>,
    /// The keys have changed since the handle last waited.
    has_changes: bool,
    /// The handle has not returned the error yet.
    has_new_error: bool,
}

impl State {
    fn fail(&mut self, error: ClientError) {
        let kind = |error: &ClientError| (std::mem::discriminant(error), error.code());
        let is_known = self.error.as_ref().is_some_and(|old| kind(old) == kind(&error));
        self.has_new_error = !error.safe_to_retry() && (self.has_new_error || !is_known);
        self.error = Some(error);
    }
}

/// The handle of a copy.
#[derive(Debug)]
pub(crate) struct Mirrored<D> {
    shared: Arc<Shared>,
    driver: D,
}

impl<D: Driver> Mirrored<D> {
    /// Loads the copy, and starts its task. The task takes over the `caller`.
    pub async fn start(mut caller: Caller<D>, options: MirrorOptions) -> Result<Self, ClientError> {
        let (driver, current_at) = (caller.driver.clone(), caller.now());
        let (view, source) = load(&mut caller, &options).await?;
        let state =
            State { view, current_at, error: None, has_changes: false, has_new_error: false };
        let shared = Arc::new(Shared { state: Mutex::new(state), news: Signal::default() });

        let task = Task { caller, options, shared: Arc::downgrade(&shared) };
        let cause = |error| format!("cannot start the mirror's thread: {error}");
        driver.spawn(task.run(source)).map_err(|e| ClientError::NotSent { cause: cause(e) })?;
        Ok(Self { shared, driver })
    }

    pub fn view(&self) -> View {
        locked(&self.shared.state).view.clone()
    }

    pub fn age(&self) -> Duration {
        Duration::from_nanos(self.driver.now().since(locked(&self.shared.state).current_at))
    }

    pub fn error(&self) -> Option<ClientError> {
        locked(&self.shared.state).error.clone()
    }

    /// Waits until the keys have changed since the last call, or a lasting error has begun.
    pub async fn changed(&self) -> Result<View, ClientError> {
        loop {
            let news = self.shared.news.listen();
            {
                let mut state = locked(&self.shared.state);
                if std::mem::take(&mut state.has_changes) {
                    return Ok(state.view.clone());
                }
                // Without its task, the error is final.
                let has_task = Arc::weak_count(&self.shared) > 0;
                if (std::mem::take(&mut state.has_new_error) || !has_task)
                    && let Some(error) = &state.error
                {
                    return Err(error.clone());
                }
            }
            self.driver.until(Nanos::MAX, news).await;
        }
    }
}

/// Where the changes after a load come from.
struct Source {
    cluster: ClusterUid,
    watcher: Watcher,
}

async fn load(
    caller: &mut Caller<impl Driver>,
    options: &MirrorOptions,
) -> Result<(View, Source), ClientError> {
    'load: loop {
        let mut pager = Pager::new(ScanOptions::prefix(&options.prefix));
        let (mut view, mut cluster) = (View::default(), None);
        while pager.needs_page() {
            pager.fetch(caller).await;
            while let Some(entry) = pager.pop().transpose()? {
                view.insert(entry.key, entry.value);
            }
            options.check_size(&view)?;
            // Only this node keeps the scan's revision readable, so other tasks must not move it.
            if pager.needs_page() {
                caller.driver = caller.driver.alone();
            }
            if *cluster.get_or_insert(caller.cluster_uid()) != caller.cluster_uid() {
                continue 'load;
            }
        }

        view.revision = pager.snapshot();
        let watcher =
            Watcher::new(WatchOptions::prefix(&options.prefix).from(view.revision.next()));
        return Ok((view, Source { cluster: caller.cluster_uid(), watcher }));
    }
}

/// Why the task has stopped to follow its source.
enum Stop {
    Dropped,
    /// The source cannot continue the copy, but a load may succeed.
    Outdated,
    Failed(ClientError),
}

impl From<ClientError> for Stop {
    fn from(error: ClientError) -> Self {
        Self::Failed(error)
    }
}

struct Task<D: Driver> {
    caller: Caller<D>,
    options: MirrorOptions,
    shared: Weak<Shared>,
}

impl<D: Driver> Drop for Task<D> {
    fn drop(&mut self) {
        if let Some(shared) = std::mem::take(&mut self.shared).upgrade() {
            let cause = "the mirror has stopped, because the client's runtime has ended".into();
            locked(&shared.state).error = Some(ClientError::NotSent { cause });
            shared.news.notify();
        }
    }
}

impl<D: Driver> Task<D> {
    async fn run(mut self, first: Source) {
        let (mut source, mut reloads) = (Some(first), RELOADS);
        while self.shared.strong_count() > 0 {
            let result = match &mut source {
                Some(source) => self.follow(source).await.map(|()| reloads.reset()),
                None => self.reload().await.map(|loaded| source = Some(loaded)),
            };

            let error = match result {
                Ok(()) | Err(Stop::Dropped) => continue,
                Err(Stop::Outdated) => None,
                Err(Stop::Failed(error)) => Some(error),
            };
            // After an outage, the watch continues. Otherwise it may lack changes.
            let is_brief = error.as_ref().is_some_and(ClientError::safe_to_retry);
            // A lost history is an error only if several loads do not mend it.
            let is_mended = |error: &ClientError| {
                error.code() == Some(ErrorCode::SnapshotTooOld) && reloads.failures() < 3
            };
            if let Some(error) = error.filter(|error| !is_mended(error)) {
                drop(self.update(|state| state.fail(error)));
            }

            source.take_if(|_| !is_brief);
            let pause =
                if is_brief { LAST_BACKOFF } else { Duration::from_nanos(reloads.next_ns()) };
            self.caller.pause(pause).await;
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> Result<T, Stop> {
        let shared = self.shared.upgrade().ok_or(Stop::Dropped)?;
        let mut state = locked(&shared.state);
        let result = change(&mut state);
        let has_news = state.has_changes || state.has_new_error;
        drop(state);
        if has_news {
            shared.news.notify();
        }
        Ok(result)
    }

    async fn reload(&mut self) -> Result<Source, Stop> {
        let began = self.caller.now();
        let (view, source) = load(&mut self.caller, &self.options).await?;
        self.update(|state| {
            state.has_changes |= !view.iter().eq(state.view.iter());
            (state.view, state.current_at, state.error) = (view, began, None);
        })?;
        Ok(source)
    }

    /// Proves that the copy is current, and then applies changes until the next proof is due.
    async fn follow(&mut self, source: &mut Source) -> Result<(), Stop> {
        let began = self.caller.now();
        let key = if self.options.prefix.is_empty() { b"\0" } else { &self.options.prefix[..] };
        let (_, revision) = self.caller.get_with_revision(key, SequenceNumber::ZERO).await?;
        self.check_cluster(source)?;
        while source.watcher.next_seq() <= revision {
            self.apply_next(source, CATCH_UP).await?;
        }
        self.update(|state| (state.current_at, state.error) = (began, None))?;

        let due = self.caller.after(CHECK);
        while self.caller.now() < due {
            self.apply_next(source, self.caller.left(due)).await?;
        }
        Ok(())
    }

    /// A restored cluster has a new uid, and may have other keys at the same revision.
    fn check_cluster(&self, source: &Source) -> Result<(), Stop> {
        if self.caller.cluster_uid() == source.cluster { Ok(()) } else { Err(Stop::Outdated) }
    }

    async fn apply_next(&mut self, source: &mut Source, wait: Duration) -> Result<(), Stop> {
        source.watcher.fetch(&mut self.caller, wait).await?;
        self.check_cluster(source)?;

        let mut changes = Vec::new();
        while let Some(batch) = source.watcher.pop_batch() {
            changes.extend(batch?);
        }
        // Batches without recorded ends count as one, which may be the whole backlog.
        if source.watcher.received_bytes() > self.options.max_bytes.max(MAX_FRAME_BYTES) {
            return Err(Stop::Outdated);
        }
        if planted!(MirrorCutsBatch) {
            changes.pop();
        }

        let revision = source.watcher.next_seq().prev();
        self.update(|state| {
            // Changes that may exceed the limit are tried on a second view.
            let most_bytes = state.view.bytes() + View::most_growth(&changes);
            let before = (most_bytes > self.options.max_bytes).then(|| state.view.clone());
            let has_changes = state.view.apply(changes, revision);
            let checked = self.options.check_size(&state.view);
            match before {
                Some(before) if checked.is_err() => state.view = before,
                _ => state.has_changes |= has_changes,
            }
            checked
        })?
        .map_err(Stop::Failed)
    }
}
