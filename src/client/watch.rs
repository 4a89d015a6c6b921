//! The changes of a key, a prefix, or a range, as they happen.
//!
//! ```no_run
//! use beachdb_client::{Client, WatchOptions};
//!
//! let mut client = Client::connect("127.0.0.1:7400")?;
//! for change in client.watch(WatchOptions::prefix("job/")) {
//!     let change = change?; // waits for the next one
//!     println!("{} {:?} {:?}", change.seq, change.key, change.kind);
//! }
//! # Ok::<(), beachdb_client::ClientError>(())
//! ```
//!
//! The iterator returns the changes of a batch one by one, and [`Watch::next_batch`] returns them
//! together. To keep a copy of a prefix, use a [mirror](crate::mirror).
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
//! - The client leaves a node that has reached its watch limit. If all nodes are full, the client
//!   waits as long as the last one asks for.
//! - A node that was removed or cut off from the cluster sees no changes, and replies that there
//!   are none. So a watch reads a key after some quiet replies. Only a node that is up to date can
//!   answer a read, and the client leaves any other.

use crate::blocking::block_on;
use crate::core::keys::check_key;
use crate::core::watch::Watcher;
use crate::{Client, ClientError};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::{BatchError, prefix_end};
use beachdb_base::change::{Change, Changes};
use beachdb_base::limits::MAX_KEY_BYTES;
use beachdb_proto::Request;
use std::time::Duration;

/// What to watch, and from where.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WatchOptions {
    start: Vec<u8>,
    end: Vec<u8>,
    pub(crate) from: SequenceNumber,
}

impl WatchOptions {
    /// The first key of the range, by which [`Regions`](crate::Regions) finds its region.
    #[must_use]
    pub fn start(&self) -> &[u8] {
        &self.start
    }

    /// One key.
    #[must_use]
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        Self::range(&key, [key.as_ref(), b"\0"].concat())
    }

    /// Every key that begins with `prefix`.
    #[must_use]
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::range(&prefix, prefix_end(prefix.as_ref()).unwrap_or_default())
    }

    /// The keys from `start` up to but excluding `end`. An empty bound means no limit.
    #[must_use]
    pub fn range(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Self {
        Self {
            start: start.as_ref().to_vec(),
            end: end.as_ref().to_vec(),
            from: SequenceNumber::ZERO,
        }
    }

    /// Begins with the changes of this sequence number. 0, the default, means from now on.
    #[must_use]
    pub const fn from(mut self, from: SequenceNumber) -> Self {
        self.from = from;
        self
    }

    pub(crate) fn check(&self) -> Result<(), ClientError> {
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
    pub(crate) fn first_key(&self) -> Option<&[u8]> {
        match self.start.len() {
            0 => Some(b"\0"),
            len => (len <= MAX_KEY_BYTES).then_some(&self.start),
        }
    }

    pub(crate) fn request(&self, wait_ms: u32) -> Request<'_> {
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
    watcher: Watcher,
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
        let watcher = block_on(Watcher::start(&mut self.core, options));
        Watch { client: self, watcher }
    }

    /// Watches one key from now on.
    pub fn watch_key(&mut self, key: impl AsRef<[u8]>) -> Watch<'_> {
        self.watch(WatchOptions::key(key))
    }

    /// Watches the keys that begin with `prefix` from now on.
    pub fn watch_prefix(&mut self, prefix: impl AsRef<[u8]>) -> Watch<'_> {
        self.watch(WatchOptions::prefix(prefix))
    }

    /// Returns the changes up to now that fit in one reply. The next call begins after
    /// [`Changes::through`]. A request from 0 returns only the sequence numbers, without changes.
    pub fn changes(&mut self, options: &WatchOptions) -> Result<ChangesReply, ClientError> {
        block_on(self.core.changes(options))
    }
}

impl Watch<'_> {
    /// Waits for the next batch or transaction that changes the range, and returns all its changes
    /// in the range. Use it instead of the iterator if several keys must change together. A node
    /// may merge consecutive batches if it has not recorded their ends, as soon after an upgrade.
    /// It never splits a batch.
    pub fn next_batch(&mut self) -> Option<Result<Vec<Change>, ClientError>> {
        block_on(self.watcher.next(&mut self.client.core, Watcher::pop_batch))
    }

    /// Waits a few seconds for changes, and returns those that there are, perhaps none. It never
    /// separates the changes of a transaction. After an error that is [safe to
    /// retry](ClientError::safe_to_retry), call it again. A watch that [has
    /// begun](Watch::has_begun) loses nothing.
    pub fn wait(&mut self) -> Result<Vec<Change>, ClientError> {
        self.wait_at_most(Duration::MAX)
    }

    /// Like [`Watch::wait`], but the node waits no longer than `time` for a change.
    pub fn wait_at_most(&mut self, time: Duration) -> Result<Vec<Change>, ClientError> {
        block_on(self.watcher.wait_at_most(&mut self.client.core, time))
    }

    /// The sequence number with which another watch continues this one. It repeats the changes of a
    /// transaction that was returned in part.
    #[must_use]
    pub fn next_seq(&self) -> SequenceNumber {
        self.watcher.next_seq()
    }

    /// Whether a node has answered. From then on an outage does not end the iterator.
    #[must_use]
    pub const fn has_begun(&self) -> bool {
        self.watcher.has_begun()
    }
}

impl Iterator for Watch<'_> {
    type Item = Result<Change, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.watcher.next(&mut self.client.core, |watcher| watcher.pop().map(Ok)))
    }
}

#[cfg(test)]
mod tests;
