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

use crate::blocking::block_on;
use crate::core::election::LeaderWatcher;
use crate::core::lock::Contest;
use crate::{Client, ClientError, Contender, Lock};
use beachdb_base::txn::Entry;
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
    client: &'c mut Client,
    leaders: LeaderWatcher,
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
        let joined = block_on(client.core.contend(Contest::Election, &self.name, value, ttl))?;
        Contender(Lock::new(joined)).acquire(client).map(Leader)
    }

    /// Like [`Election::campaign`], but withdraws and returns `None` after `wait`.
    pub fn try_campaign(
        &self,
        client: &mut Client,
        value: &[u8],
        ttl: Duration,
        wait: Duration,
    ) -> Result<Option<Leader>, ClientError> {
        let held = block_on(client.core.try_lock(Contest::Election, &self.name, value, ttl, wait))?;
        Ok(held.map(Lock::new).map(Leader))
    }

    /// The key and the value of the present leader, if there is one. [`Entry::created`] is its
    /// fencing number.
    pub fn leader(&self, client: &mut Client) -> Result<Option<Entry>, ClientError> {
        block_on(client.core.leader_of(&self.name))
    }

    /// The present leader, and all later ones. The iterator waits for the next change, so give it a
    /// client of its own. This call fetches the current leader. If that fails, the observer's first
    /// read returns the error.
    pub fn observe<'c>(&self, client: &'c mut Client) -> Observer<'c> {
        let leaders = block_on(LeaderWatcher::start(&mut client.core, &self.name));
        Observer { client, leaders }
    }
}

impl Leader {
    /// The lock that it holds, with the fencing number, the guard for transactions, and the lease.
    pub const fn lock(&self) -> &Lock {
        &self.0
    }

    /// Publishes another value. The error is [`ClientError::Lost`] if this candidate no longer
    /// leads. Take a new [guard](Lock::guard) afterwards.
    pub fn proclaim(&self, client: &mut Client, value: &[u8]) -> Result<(), ClientError> {
        if self.0.commit_guarded(client, Some(value))? { Ok(()) } else { Err(self.0.place.lost()) }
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
        block_on(self.leaders.wait(&mut self.client.core))
    }
}

impl Iterator for Observer<'_> {
    type Item = Result<Option<Entry>, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.leaders.next(&mut self.client.core))
    }
}
