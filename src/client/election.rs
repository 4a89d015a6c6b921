//! Elections: a [lock](super::lock) whose holder publishes a value, such as its address.
//!
//! ```no_run
//! use beachdb_client::{Client, Election};
//! use std::time::Duration;
//!
//! let mut client = Client::connect("127.0.0.1:7400")?;
//! let election = Election::new(b"scheduler");
//! let leader = election.campaign(&mut client, b"10.0.0.7:80", Duration::from_secs(15))?;
//! leader.proclaim(&mut client, b"10.0.0.7:81")?;
//! leader.resign()?;
//! for leader in election.observe(&mut client) {
//!     println!("{:?}", leader?.map(|entry| entry.value)); // waits for the next change
//! }
//! # Ok::<(), beachdb_client::ClientError>(())
//! ```

use super::lock::is_transient;
use super::lock::queue::{self, Queue};
use super::{Client, ClientError, Lock, Watch, WatchOptions};
use beachdb_base::txn::Entry;
use std::collections::VecDeque;
use std::time::Duration;

/// A named election, whose candidates lead in the order of their arrival. See the [module](self).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Election {
    name: Vec<u8>,
}

/// A candidate that was elected. Dropping it resigns.
#[derive(Debug)]
#[must_use = "dropping a leader resigns"]
pub struct Leader(Lock);

/// An iterator over the leaders of an election: the present one, and then each new leader or value,
/// in order. `None` is a time without a leader. An outage does not end it once it has begun. After
/// an outage that is longer than the history, it continues with the present leader. It ends after
/// an error.
#[derive(Debug)]
pub struct Observer<'c> {
    watch: Watch<'c>,
    prefix: Vec<u8>,
    /// `None`: it must be read.
    queue: Option<Queue>,
    /// The last leader that was found; `None` before the first read.
    last: Option<Option<Entry>>,
    /// The leaders that the iterator has not returned yet.
    found: VecDeque<Option<Entry>>,
    is_over: bool,
    /// The error from the first read of the queue. It is kept until the caller receives it.
    start_failure: Option<ClientError>,
}

impl Election {
    /// The election whose candidates have keys that begin with `name` and a slash.
    #[must_use]
    pub fn new(name: &[u8]) -> Self {
        Self { name: name.to_vec() }
    }

    /// Waits until this candidate is the leader. Candidates lead in the order of their arrival. If
    /// this process fails, the next one leads after `ttl`.
    pub fn campaign(
        &self,
        client: &mut Client,
        value: &[u8],
        ttl: Duration,
    ) -> Result<Leader, ClientError> {
        client.contend(&self.name, value, ttl)?.acquire(client).map(Leader)
    }

    /// Like [`Election::campaign`], but withdraws and returns `None` after `wait`.
    pub fn try_campaign(
        &self,
        client: &mut Client,
        value: &[u8],
        ttl: Duration,
        wait: Duration,
    ) -> Result<Option<Leader>, ClientError> {
        Ok(client.try_lock_with(&self.name, value, ttl, wait)?.map(Leader))
    }

    /// The key and the value of the present leader, if there is one. [`Entry::created`] is its
    /// fencing number.
    pub fn leader(&self, client: &mut Client) -> Result<Option<Entry>, ClientError> {
        Ok(Queue::read(client, &queue::prefix(&self.name), false)?.first().cloned())
    }

    /// The present leader, and all later ones. The iterator waits for the next change, so give it a
    /// client of its own. This call fetches the current leader. If that fails, the observer's first
    /// read returns the error.
    pub fn observe<'c>(&self, client: &'c mut Client) -> Observer<'c> {
        let prefix = queue::prefix(&self.name);
        let watch = Watch::new(client, WatchOptions::prefix(&prefix));
        let mut observer = Observer {
            watch,
            prefix,
            queue: None,
            last: None,
            found: VecDeque::new(),
            is_over: false,
            start_failure: None,
        };
        observer.start_failure = observer.read().err();
        observer
    }
}

impl Leader {
    /// The lock that it holds, with the fencing number, the guard for transactions, and the lease.
    pub const fn lock(&self) -> &Lock {
        &self.0
    }

    /// Publishes another value. The error is [`ClientError::Lost`] if this candidate no longer
    /// leads.
    pub fn proclaim(&self, client: &mut Client, value: &[u8]) -> Result<(), ClientError> {
        let result = self.0.lease().within(client, |client| {
            client.txn().compare(self.0.guard()).update(self.0.key(), value).commit()
        })?;
        if result.succeeded { Ok(()) } else { Err(self.0.lost()) }
    }

    /// Lets the next candidate lead. After an error this happens when the lease expires.
    pub fn resign(self) -> Result<(), ClientError> {
        self.0.unlock()
    }
}

impl Observer<'_> {
    /// Waits a few seconds for changes, and returns the leaders since the last call, perhaps none.
    /// After an error that is [safe to retry](ClientError::safe_to_retry), call it again.
    pub fn wait(&mut self) -> Result<Vec<Option<Entry>>, ClientError> {
        if self.found.is_empty() {
            self.advance()?;
        }
        Ok(std::mem::take(&mut self.found).into())
    }

    fn advance(&mut self) -> Result<(), ClientError> {
        if let Some(error) = self.start_failure.take() {
            return Err(error);
        }
        let Some(mut queue) = self.queue.take() else { return self.read() };
        let changes = match self.watch.wait() {
            Err(error) if error.safe_to_retry() => {
                self.queue = Some(queue);
                return Err(error);
            }
            Err(error) if is_transient(&error) => return self.read(),
            changes => changes?,
        };
        // Only the state after a whole transaction counts, because no reader can see a part of one.
        for transaction in changes.chunk_by(|a, b| a.seq == b.seq) {
            transaction.iter().for_each(|change| queue.apply(change.clone()));
            self.note(queue.first());
        }
        self.queue = Some(queue);
        Ok(())
    }

    fn read(&mut self) -> Result<(), ClientError> {
        let queue = self.watch.read(|client| Queue::read(client, &self.prefix, false))?;
        self.watch.continue_from(queue.seq.next());
        self.note(queue.first());
        self.queue = Some(queue);
        Ok(())
    }

    fn note(&mut self, leader: Option<&Entry>) {
        if self.last.as_ref().is_none_or(|last| last.as_ref() != leader) {
            self.last = Some(leader.cloned());
            self.found.push_back(leader.cloned());
        }
    }
}

impl Iterator for Observer<'_> {
    type Item = Result<Option<Entry>, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.is_over {
            if let Some(leader) = self.found.pop_front() {
                return Some(Ok(leader));
            }
            match self.advance() {
                Ok(()) => {}
                Err(error) if self.last.is_some() && is_transient(&error) => {
                    self.watch.client().pause_after(&error);
                }
                Err(error) => {
                    self.is_over = true;
                    return Some(Err(error));
                }
            }
        }
        None
    }
}
