//! [`Memory`]: the numbers that one client keeps, and its choice of the next call.

use super::calls::Call;
use crate::shape::pick;
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_env::Random;
use beachdb_env::sim::SimRandom;
use beachdb_proto::{ErrorCode, Response};

const KEYS: [&[u8]; 3] = [b"a", b"b", b"c"];

/// A client never learns of a restore, so it sends these numbers to any cluster.
#[derive(Default)]
pub struct Memory {
    session: Option<u64>,
    sequence: u64,
    /// The write of the session whose outcome is unknown.
    unanswered: Option<Call>,
    lease: Option<LeaseId>,
    last_read: Option<(&'static [u8], SequenceNumber)>,
    watch_from: SequenceNumber,
}

impl Memory {
    pub fn next_call(&mut self, random: &mut SimRandom) -> Call {
        let (key, value) = (pick(random, &KEYS), random.next_u64());
        match random.below(16) {
            0..=2 => self.session_call(key, value),
            3..=5 => self.lease_call(random),
            6 if let Some((key, revision)) = self.last_read => Call::Swap { key, value, revision },
            7..=8 => Call::Watch(self.watch_from),
            9..=12 => Call::StaleGet(key),
            _ => Call::Get(key),
        }
    }

    /// The next step towards a write in a session.
    pub fn next_session_call(&mut self, random: &mut SimRandom) -> Call {
        self.session_call(pick(random, &KEYS), random.next_u64())
    }

    /// The next call of a client that uses etcd's API.
    pub fn next_etcd_call(&self, random: &mut SimRandom) -> Call {
        let (key, value) = (pick(random, &KEYS), random.next_u64());
        match random.below(8) {
            0 => Call::PlainPut { key, value },
            1 if let Some((key, revision)) = self.last_read => Call::Swap { key, value, revision },
            2..=3 => Call::StaleGet(key),
            _ => Call::Get(key),
        }
    }

    fn session_call(&mut self, key: &'static [u8], value: u64) -> Call {
        let Some(session) = self.session else { return Call::Register };
        *self.unanswered.get_or_insert_with(|| {
            self.sequence += 1;
            Call::Put { key, value, session, sequence: self.sequence }
        })
    }

    fn lease_call(&self, random: &mut SimRandom) -> Call {
        let Some(lease) = self.lease else { return Call::Grant };
        match random.below(8) {
            0 => Call::Revoke(lease),
            // The old lease expires, and releases the lock if it has it.
            1 => Call::Grant,
            2..=4 => Call::Renew(lease),
            _ => Call::Lock { lease, value: random.next_u64() },
        }
    }

    pub fn learn(&mut self, call: Call, response: &Response) {
        match (call, response) {
            (_, Response::Error(error)) => match error.code {
                ErrorCode::UnknownSession | ErrorCode::SessionStale => self.session = None,
                ErrorCode::LeaseNotFound => self.lease = None,
                ErrorCode::SnapshotTooOld | ErrorCode::SnapshotTooNew => {
                    self.watch_from = SequenceNumber::ZERO
                }
                _ => {}
            },
            (_, Response::Registered(registered)) => {
                self.session = Some(registered.client_id);
                self.sequence = 0;
                self.unanswered = None;
            }
            (_, Response::Leases(reply)) => {
                self.lease = reply.leases.iter().find(|it| it.ttl_ms > 0).map(|it| it.id);
            }
            (_, Response::Changes { changes, .. }) => self.watch_from = changes.through.next(),
            (Call::Get(key), Response::Value { seq, .. }) => self.last_read = Some((key, *seq)),
            (Call::Put { .. }, _) => self.unanswered = None,
            (Call::Revoke(_), _) => self.lease = None,
            _ => {}
        }
    }
}
