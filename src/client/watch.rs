//! The changes of a key, a prefix, or a range, as they happen.
//!
//! ```no_run
//! use beachdb_client::{Client, WatchOptions};
//!
//! let mut client = Client::connect("127.0.0.1:7400")?;
//! for change in client.watch(WatchOptions::prefix(b"job/")) {
//!     let change = change?; // waits for the next one
//!     println!("{} {:?} {:?}", change.seq, change.key, change.kind);
//! }
//! # Ok::<(), beachdb_client::ClientError>(())
//! ```
//!
//! To copy a range and keep the copy current, [scan](Client::scan) it, and then watch
//! [from](WatchOptions::from) the number after [`Scan::snapshot`](super::Scan::snapshot).
//!
//! Invariants:
//! - A watch returns each change once, in the order of the sequence numbers, whatever happens to
//!   nodes and connections.
//! - A watch without a given position gets one before [`Client::watch`] returns.
//! - A watch ends with `WRONG_CLUSTER` in an [unrelated cluster](crate#which-cluster).
//! - The node keeps nothing between two requests. Each request names the first number that the
//!   client has not seen, so any node can reply.
//! - A request waits only if the one before it was answered. A node that hangs is therefore left
//!   after the usual time for a read.
//! - A node that has no room for another watch is left. If all nodes are full, the client waits as
//!   long as the last one asks for.
//! - A node that was removed or cut off from the cluster sees no changes, and replies that there
//!   are none. So a watch reads a key after some quiet replies. Only a node that is up to date can
//!   answer a read, and the client leaves any other.

use super::{BACKOFF, Client, ClientError, LAST_BACKOFF, Lineage, check_key};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::{BatchError, prefix_end};
use beachdb_base::change::{Change, Changes};
use beachdb_base::limits::MAX_KEY_BYTES;
use beachdb_proto::{ErrorCode, Opcode, Request, Response};
use std::collections::VecDeque;
use std::time::Duration;

/// How long a node waits for a change before it replies that there is none.
const WAIT_MS: u32 = 5_000;

/// Replies without changes before the watch checks that the node is up to date.
const QUIET_REPLIES: u32 = 2;

/// What to watch, and from where.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WatchOptions {
    start: Vec<u8>,
    end: Vec<u8>,
    from: SequenceNumber,
}

impl WatchOptions {
    /// The first key of the range, by which [`Regions`](crate::Regions) finds its region.
    #[must_use]
    pub fn start(&self) -> &[u8] {
        &self.start
    }

    /// One key.
    #[must_use]
    pub fn key(key: &[u8]) -> Self {
        Self::range(key, &[key, b"\0"].concat())
    }

    /// Every key that begins with `prefix`.
    #[must_use]
    pub fn prefix(prefix: &[u8]) -> Self {
        Self::range(prefix, &prefix_end(prefix).unwrap_or_default())
    }

    /// The keys from `start` up to but excluding `end`. An empty bound means no limit.
    #[must_use]
    pub fn range(start: &[u8], end: &[u8]) -> Self {
        Self { start: start.to_vec(), end: end.to_vec(), from: SequenceNumber::ZERO }
    }

    /// Begins with the changes of this sequence number. 0, the default, means from now on.
    #[must_use]
    pub const fn from(mut self, from: SequenceNumber) -> Self {
        self.from = from;
        self
    }

    fn check(&self) -> Result<(), ClientError> {
        match (&*self.start, &*self.end) {
            // No key is before this end.
            ([], [0]) => check_key(b"")?,
            (start, end) if !end.is_empty() && end <= start => Err(BatchError::EmptyRange)?,
            (start, end) => {
                if let Some(long) = [start, end].into_iter().find(|b| b.len() > MAX_KEY_BYTES + 1) {
                    Err(BatchError::KeyTooLarge { len: long.len() as u64 })?;
                }
            }
        }
        Ok(())
    }

    /// A key of the range; `None` if a key of this length cannot exist.
    fn first_key(&self) -> Option<&[u8]> {
        match self.start.len() {
            0 => Some(b"\0"),
            len => (len <= MAX_KEY_BYTES).then_some(&self.start),
        }
    }

    fn request(&self, wait_ms: u32) -> Request<'_> {
        let Self { start, end, from } = self;
        Request::Watch { from: *from, wait_ms, max_bytes: 0, start, end }
    }
}

/// The changes that one reply has.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ChangesReply {
    /// The first sequence number whose changes the cluster still has.
    pub floor: SequenceNumber,
    /// The changes, sorted by sequence number, and the last number that they cover.
    pub changes: Changes,
}

/// An iterator over changes, which waits for each; see the [module](self). An outage does not end
/// it once it has begun, however long it takes. It ends after an error. `SNAPSHOT_TOO_OLD` means
/// that it was away for longer than the cluster keeps its history: the message has the first number
/// that is left. Then scan the range again, and watch from the number after the read snapshot.
#[derive(Debug)]
pub struct Watch<'c> {
    client: &'c mut Client,
    /// `from` is the first number that was not received.
    options: WatchOptions,
    received: VecDeque<Change>,
    /// A node has answered.
    has_begun: bool,
    /// The last request was answered.
    is_calm: bool,
    /// Replies without changes since the last change or check.
    quiet_replies: u32,
    /// Before the next request, after a failure.
    pause: Duration,
    is_over: bool,
    lineage: Lineage,
    /// The error from fetching the starting position. It is kept until the first read returns it.
    start_failure: Option<ClientError>,
}

/// # Watches
impl Client {
    /// The changes of a key, a prefix, or a range, from a sequence number or from now on. The
    /// iterator waits for the next change, so give it a client of its own.
    ///
    /// If `options` has no starting position, this call fetches the current one from the node. If
    /// that fails, the first read returns the error. A later [`Watch::wait`] then starts the watch,
    /// without the changes made in the meantime.
    pub fn watch(&mut self, options: WatchOptions) -> Watch<'_> {
        let mut watch = Watch::new(self, options);
        if watch.options.from == SequenceNumber::ZERO {
            watch.start_failure = watch.wait_at_most(Duration::ZERO).err();
            // Programs rely on a first read that does not wait.
            watch.is_calm = false;
        } else {
            // The position comes from the cluster that this client has used so far.
            watch.lineage = watch.client.last_used.clone();
        }
        watch
    }

    /// Returns the changes up to now that fit in one reply. The next call begins after
    /// [`Changes::through`]. A request from 0 returns only the sequence numbers, without changes.
    pub fn changes(&mut self, options: &WatchOptions) -> Result<ChangesReply, ClientError> {
        options.check()?;
        let response = self.call(&options.request(0)).map_err(explain)?;
        self.as_changes(response)
    }

    fn as_changes(&mut self, response: Response) -> Result<ChangesReply, ClientError> {
        match response {
            Response::Changes { floor, changes } => Ok(ChangesReply { floor, changes }),
            other => Err(self.unexpected(Opcode::Watch, &other)),
        }
    }
}

impl<'c> Watch<'c> {
    /// A watch that has sent no request yet.
    pub(super) fn new(client: &'c mut Client, options: WatchOptions) -> Self {
        Self {
            client,
            options,
            received: VecDeque::new(),
            has_begun: false,
            is_calm: false,
            quiet_replies: 0,
            pause: Duration::ZERO,
            is_over: false,
            lineage: Lineage::default(),
            start_failure: None,
        }
    }
}

impl Watch<'_> {
    /// Waits a few seconds for changes, and returns those that there are, perhaps none. It never
    /// separates the changes of a transaction. After an error that is [safe to
    /// retry](ClientError::safe_to_retry), call it again. A watch that [has
    /// begun](Watch::has_begun) loses nothing.
    pub fn wait(&mut self) -> Result<Vec<Change>, ClientError> {
        self.wait_at_most(Duration::MAX)
    }

    /// Like [`Watch::wait`], but the node waits no longer than `time` for a change.
    pub fn wait_at_most(&mut self, time: Duration) -> Result<Vec<Change>, ClientError> {
        if let Some(error) = self.start_failure.take() {
            return Err(error);
        }
        if !self.received.is_empty() {
            return Ok(std::mem::take(&mut self.received).into());
        }
        let wait_ms = time.as_nanos().div_ceil(1_000_000).min(WAIT_MS.into()) as u32;
        let reply =
            self.ask(wait_ms).inspect_err(|e| self.pause = e.retry_after().max(LAST_BACKOFF))?;
        self.has_begun = true;
        self.is_calm = true;
        let is_quiet = reply.changes.changes.is_empty();
        self.quiet_replies = if is_quiet { self.quiet_replies + 1 } else { 0 };
        // A node that lags has seen less than this watch.
        self.options.from = self.options.from.max(reply.changes.through.next());
        Ok(reply.changes.changes)
    }

    /// The sequence number with which another watch continues this one. It repeats the changes of a
    /// transaction that was returned in part.
    #[must_use]
    pub fn next_seq(&self) -> SequenceNumber {
        self.received.front().map_or(self.options.from, |change| change.seq)
    }

    /// Whether a node has answered. From then on an outage does not end the iterator.
    #[must_use]
    pub const fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Reads from the cluster of this watch, between two waits.
    pub(super) fn read<T>(
        &mut self,
        calls: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        self.client.within(&mut self.lineage, calls)
    }

    pub(super) const fn client(&mut self) -> &mut Client {
        self.client
    }

    /// Continues with the changes of this sequence number.
    pub(super) fn continue_from(&mut self, from: SequenceNumber) {
        self.received.clear();
        self.options.from = from;
    }

    fn ask(&mut self, wait_ms: u32) -> Result<ChangesReply, ClientError> {
        let pause = std::mem::take(&mut self.pause);
        let is_calm = std::mem::take(&mut self.is_calm);
        let checks_node = is_calm && self.quiet_replies > QUIET_REPLIES;
        if checks_node {
            self.quiet_replies = 0;
        }

        let options = &self.options;
        let wait = Duration::from_millis(wait_ms.into());
        let requests = |client: &mut Client| {
            client.pause(pause.min(wait.saturating_add(client.options.timeout / 2)));
            if checks_node && let Some(key) = options.first_key() {
                client.get(key)?;
            }
            if is_calm {
                wait_for_changes(client, options, wait_ms)
            } else {
                client.changes(options)
            }
        };
        self.client.as_one_call(wait, |client| client.within(&mut self.lineage, requests))
    }
}

/// Lets the node wait for a change. If that fails, it asks again without waiting.
fn wait_for_changes(
    client: &mut Client,
    options: &WatchOptions,
    wait_ms: u32,
) -> Result<ChangesReply, ClientError> {
    // A connection that has died silently must leave time for a new one.
    let deadline = client.call_deadline;
    let until = client.try_deadline(deadline).plus(u64::from(wait_ms) * 1_000_000).min(deadline);
    let request = options.request(wait_ms);
    let error = match client.try_once(&request, until, deadline) {
        Ok(response) => return client.as_changes(response),
        Err(error) => error,
    };
    if !error.safe_to_retry() && error.code() != Some(ErrorCode::ReadError) {
        return Err(explain(error));
    }

    let mut wait = error.retry_after();
    if client.leaves_full_node(&request, &error) {
        wait = Duration::ZERO;
    } else {
        client.move_on(&error);
    }
    if !client.back_off(&mut { BACKOFF }, wait, client.deadline()) {
        return Err(error);
    }
    client.changes(options)
}

impl Iterator for Watch<'_> {
    type Item = Result<Change, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.is_over {
            if let Some(change) = self.received.pop_front() {
                return Some(Ok(change));
            }
            match self.wait() {
                Ok(changes) => self.received = changes.into(),
                Err(error) if self.has_begun && error.safe_to_retry() => {}
                Err(error) => {
                    self.is_over = true;
                    return Some(Err(error));
                }
            }
        }
        None
    }
}

fn explain(error: ClientError) -> ClientError {
    error.if_unsupported("watches")
}

#[cfg(test)]
mod tests;
