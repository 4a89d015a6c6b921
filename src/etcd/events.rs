//! The changes of a range as etcd's events.
//!
//! Two kinds of events need the state before their revision: those with `prev_kv`, and those for a
//! range delete of BeachDB's own protocol. Both read at the sequence number before the change.
//! These reads can make the events much larger than the changes, so a batch may end early.

use crate::call::{Call, MemoryReservation};
use crate::messages::{Event, KeyValue, WatchCreateRequest};
use crate::range::{RangePage, Read, bound, check_memory, key_value, memory_bytes};
use crate::{Code, Status};
use beachdb_base::SequenceNumber;
use beachdb_base::change::{Change, ChangeKind, Changes};
use beachdb_base::limits::MAX_TXN_READS;
use beachdb_base::txn::{Entry, Txn};

const PUT: i32 = 0;
const DELETE: i32 = 1;
/// No further revision is added to a batch that exceeds this size.
const BATCH_BYTES: usize = 1 << 20;

/// Selects the events of a watch, and whether they have `prev_kv`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventFilter {
    puts: bool,
    deletes: bool,
    prev_kv: bool,
}

impl EventFilter {
    pub fn of(request: &WatchCreateRequest) -> Self {
        // In etcd, a filter has the same number as the type of event that it omits.
        let [puts, deletes] = [PUT, DELETE].map(|kind| !request.filters.contains(&kind));
        Self { puts, deletes, prev_kv: request.prev_kv }
    }
}

fn deleted(key: bytes::Bytes, seq: SequenceNumber, prev_kv: Option<KeyValue>) -> Event {
    let kv = KeyValue { key, mod_revision: seq.0 as i64, ..KeyValue::default() };
    Event { kind: DELETE, kv: Some(kv), prev_kv }
}

/// The events of whole revisions.
struct Batch<'a> {
    call: &'a Call,
    filter: EventFilter,
    events: Vec<Event>,
    /// The revision of the first change. It is never left out, so that a watch advances.
    first: SequenceNumber,
    /// The last revision whose events are complete.
    through: SequenceNumber,
    held: MemoryReservation,
}

/// The events of the changes, and the last revision that they cover. Fails with
/// [`Status::COMPACTED`] if the events of the first revision are too large or can no longer be
/// read. A client then reads the keys again.
pub(crate) async fn events(
    call: &Call,
    Changes { changes, through }: Changes,
    filter: EventFilter,
) -> Result<(Vec<Event>, SequenceNumber), Status> {
    let first = changes.first().map_or(through, |change| change.seq);
    let held = call.hold(changes.iter().map(Change::size).sum());
    let mut batch =
        Batch { call, filter, events: Vec::with_capacity(changes.len()), first, through, held };
    // The positions of the events that lack their `prev_kv`, each with the read that fetches it.
    let mut lacking = Vec::new();
    for Change { seq, key, kind } in changes {
        let event = match kind {
            _ if seq > batch.through => break,
            ChangeKind::Put { value, version, created, lease } if filter.puts => {
                let kv = key_value(Entry { key, value, version, created, modified: seq, lease });
                Event { kind: PUT, kv: Some(kv), prev_kv: None }
            }
            ChangeKind::Delete if filter.deletes => deleted(key, seq, None),
            // The deleted keys could use up the memory that the earlier events still need.
            ChangeKind::DeleteRange { .. } if !lacking.is_empty() && seq > first => {
                batch.end_before(seq)?;
                break;
            }
            ChangeKind::DeleteRange { end } if filter.deletes => {
                Box::pin(batch.add_deleted_range(seq, &key, &end)).await?;
                continue;
            }
            _ => continue,
        };
        // Version 1 does not show that a key is new: BeachDB's own PUT resets the version.
        if let Some(kv) = event.kv.as_ref().filter(|_| filter.prev_kv) {
            lacking.push((batch.events.len(), Read::all((kv.key.to_vec(), None), seq.prev())));
        }
        batch.events.push(event);
    }
    if !lacking.is_empty() {
        Box::pin(batch.add_previous(&lacking)).await?;
    }
    let Batch { mut events, through, .. } = batch;
    retain_through(&mut events, through);
    Ok((events, through))
}

/// Drops the events after a revision, and those without a key.
pub(crate) fn retain_through(events: &mut Vec<Event>, revision: SequenceNumber) {
    events.retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision as u64 <= revision.0));
}

impl Batch<'_> {
    /// Leaves out a revision and all later ones.
    fn end_before(&mut self, revision: SequenceNumber) -> Result<(), Status> {
        self.through = self.through.min(revision.prev());
        if revision > self.first { Ok(()) } else { Err(Status::COMPACTED) }
    }

    /// Whether more may be read for a revision. If not, the batch ends before it.
    fn has_room(&mut self, revision: SequenceNumber) -> Result<bool, Status> {
        let bytes = self.held.add(0);
        match check_memory(self.call, bytes) {
            _ if bytes <= BATCH_BYTES => {}
            _ if revision > self.first => self.end_before(revision)?,
            Err(status) if is_too_large(&status) => self.end_before(revision)?,
            result => result?,
        }
        Ok(revision <= self.through)
    }

    async fn add_deleted_range(
        &mut self,
        seq: SequenceNumber,
        start: &[u8],
        end: &[u8],
    ) -> Result<(), Status> {
        if !self.has_room(seq)? {
            return Ok(());
        }
        let keys = (start.to_vec(), Some(bound(end).unwrap_or_default()));
        let read = Read { keys_only: !self.filter.prev_kv, ..Read::all(keys, seq.prev()) };
        let found = match read.page(self.call, true).await {
            Ok((first, _)) => {
                self.held.add(memory_bytes(&first.entries));
                read.complete(self.call, first, seq, &mut self.held).await
            }
            Err(status) => Err(status),
        };
        let entries = match found {
            Err(status) if status == Status::COMPACTED || is_too_large(&status) => {
                return self.end_before(seq);
            }
            found => found?.entries,
        };
        for entry in entries {
            self.events.push(deleted(
                entry.key.clone(),
                seq,
                self.filter.prev_kv.then(|| key_value(entry)),
            ));
        }
        Ok(())
    }

    /// Fills in `prev_kv` of the events at these positions.
    async fn add_previous(&mut self, mut lacking: &[(usize, Read)]) -> Result<(), Status> {
        let call = self.call;
        let mut most = MAX_TXN_READS.min(call.view().max_txn_ops);
        loop {
            // As in etcd, an event has no `prev_kv` if that is compacted.
            let oldest = call.view().oldest_seq;
            lacking = &lacking[lacking.partition_point(|(_, read)| read.snapshot < oldest)..];
            let part = &lacking[..lacking.len().min(most)];
            match part.first() {
                Some((_, read)) if self.has_room(read.snapshot.next())? => {}
                _ => return Ok(()),
            }
            let txn = Txn {
                then_ops: part.iter().map(|(_, read)| read.op()).collect(),
                ..Txn::default()
            };
            match call.commit(txn, true).await {
                Ok(result) => {
                    self.held.add(result.entry_bytes());
                    for ((at, _), found) in part.iter().zip(result.ops) {
                        let event = &mut self.events[*at];
                        event.prev_kv = RangePage::of(Some(found))?.entries.pop().map(key_value);
                        // BeachDB's own protocol may delete a key that does not exist. etcd has no
                        // such event.
                        event.kv.take_if(|_| event.kind == DELETE && event.prev_kv.is_none());
                    }
                    lacking = &lacking[part.len()..];
                }
                Err(status) if status == Status::COMPACTED && call.view().oldest_seq > oldest => {}
                Err(status) if is_too_large(&status) && part.len() > 1 => most = part.len() / 2,
                Err(status) => return Err(status),
            }
        }
    }
}

/// Whether the result of a read does not fit into a reply or into memory.
fn is_too_large(status: &Status) -> bool {
    status.code == Code::ResourceExhausted && *status != Status::TOO_MANY_REQUESTS
}
