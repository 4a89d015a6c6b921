//! The writes of read-modify-writes use sessions of the cluster (`proto-spec/client.md`,
//! *Sessions*). So a write can be retried if its reply is lost, and is still applied only once.
//!
//! - A write is open from its first attempt until its outcome is known or it is given up. It keeps
//!   its session, its sequence, and its bytes.
//! - All connections share the sessions and use them in turn. A session whose oldest write hangs is
//!   skipped. If all sessions are full, a write is sent without a session, and the report counts it
//!   separately.
//! - The sessions remain in the cluster after the run. The cluster drops the least recently used
//!   sessions.

use beachdb_base::batch::WriteBatch;
use beachdb_client::{Client, ClientError, ClientOptions, SessionState};
use std::collections::BTreeMap;

/// Most sessions of a run. The cluster has room for 4,096 sessions of all clients.
const SESSIONS_MAX: usize = 64;

#[derive(Debug)]
struct Open {
    session: usize,
    sequence: u64,
    batch: WriteBatch,
}

/// The sessions that make the writes of read-modify-writes safe to retry.
#[derive(Debug)]
pub struct Sessions {
    sessions: Vec<SessionState>,
    next: usize,
    /// The open writes, by the id of their latest request.
    open: BTreeMap<u64, Open>,
}

impl Sessions {
    /// Registers enough sessions for `in_flight` concurrent writes. Each takes one commit.
    pub fn register(mut options: ClientOptions, in_flight: usize) -> Result<Self, ClientError> {
        options.name = "beach-loadgen, registering sessions".into();
        let mut client = Client::with_options(options)?;
        let sessions = (0..in_flight.clamp(1, SESSIONS_MAX))
            .map(|_| client.session().map(|session| session.suspend()))
            .collect::<Result<_, _>>()?;
        Ok(Self { sessions, next: 0, open: BTreeMap::new() })
    }

    /// Numbers the write that is sent next with the id `id`, unless all sessions are full.
    pub fn begin(&mut self, id: u64, batch: &mut WriteBatch) {
        let n = self.sessions.len();
        let free = (0..n).map(|k| (self.next + k) % n).find(|i| !self.sessions[*i].is_full());
        let Some(session) = free else { return };
        self.next = session + 1;
        let state = &mut self.sessions[session];
        let sequence = state.begin();
        state.number(sequence, batch);
        self.open.insert(id, Open { session, sequence, batch: batch.clone() });
    }

    /// Whether the write with the request id `id` is open.
    #[must_use]
    pub fn is_open(&self, id: u64) -> bool {
        self.open.contains_key(&id)
    }

    /// Returns the open write with the id `before`, to retry it with the id `id`.
    ///
    /// # Panics
    /// If there is no such write.
    pub fn again(&mut self, before: u64, id: u64) -> &WriteBatch {
        let mut write = self.open.remove(&before).expect("the caller asked whether it is open");
        self.sessions[write.session].number(write.sequence, &mut write.batch);
        &self.open.entry(id).or_insert(write).batch
    }

    /// Ends the write with the id `id`: its outcome is known, or it is given up.
    pub fn end(&mut self, id: u64) {
        if let Some(write) = self.open.remove(&id) {
            self.sessions[write.session].end(write.sequence);
        }
    }
}
