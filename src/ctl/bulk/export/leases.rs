//! Finds and reports the keys of an export that have a lease.
//!
//! An imported key never expires. If it belongs to a lock, no client can take this lock again.

use crate::cluster::session::Session;
use crate::text::readable::quote;
use beachdb_base::txn::{Entry, OpResult, TxnOp};
use beachdb_base::{LeaseId, SequenceNumber};
use beachdb_client::ClientError;
use std::collections::VecDeque;

/// Reads the keys a second time, because only the reads of transactions return leases.
pub(super) struct LeaseLookup {
    /// The scan occupies the connection of the first session.
    session: Session,
    end: Vec<u8>,
    /// The keys that follow the last one.
    ahead: VecDeque<Entry>,
}

impl LeaseLookup {
    /// For an export up to `end`.
    pub fn new(session: &Session, end: Vec<u8>) -> Self {
        Self { session: session.sibling(), end, ahead: VecDeque::new() }
    }

    /// The lease of the export's next key; 0 if it has none.
    pub fn next(&mut self, key: &[u8], snapshot: SequenceNumber) -> Result<LeaseId, ClientError> {
        if self.ahead.front().is_none_or(|entry| entry.key != key) {
            self.read_from(key, snapshot)?;
        }
        Ok(self.ahead.pop_front_if(|entry| entry.key == key).map_or(LeaseId::ZERO, |it| it.lease))
    }

    fn read_from(&mut self, key: &[u8], snapshot: SequenceNumber) -> Result<(), ClientError> {
        // A transaction must stay within one region.
        let region = self.session.mapped_regions()?.map().owner(key);
        let ends = region.map(|region| &region.range.end).into_iter().chain([&self.end]);
        let end = Some(ends.filter(|end| !end.is_empty()).min().cloned().unwrap_or_default());

        let read = TxnOp::Read {
            start: key.to_vec(),
            end,
            limit: 0,
            keys_only: true,
            count: false,
            snapshot,
        };
        let mut result = self.session.client_for(key)?.txn().op(read).commit()?;
        if let Some(OpResult::Read { entries, .. }) = result.ops.pop() {
            self.ahead = entries.into();
        }
        Ok(())
    }
}

/// The keys with a lease that a command has met.
#[derive(Default)]
pub(crate) struct LeasedKeys {
    count: u64,
    first: Option<String>,
}

impl LeasedKeys {
    pub fn add(&mut self, key: &[u8]) {
        self.count += 1;
        self.first.get_or_insert_with(|| quote(key));
    }

    pub fn report(&self, are_skipped: bool) {
        let Self { count, first: Some(first) } = self else { return };
        if are_skipped {
            return eprintln!("beachctl: left out {count} keys with a lease, such as {first}");
        }
        eprintln!(
            "beachctl: {count} keys have a lease, such as {first}, so import will need \
             --skip-leased or --drop-leases"
        );
    }
}
