//! The changes of a range as etcd's events.
//!
//! An event may need the state before its revision: for `prev_kv`, and for the keys of a range that BeachDB's own protocol has deleted at
//! once. Both are reads of the snapshot before the change.

use crate::Status;
use crate::call::Call;
use crate::messages::{Event, KeyValue, WatchCreateRequest};
use crate::range::{Found, Read, key_value};
use beachdb_base::SequenceNumber;
use beachdb_base::change::{Change, ChangeKind};
use beachdb_base::limits::MAX_TXN_READS;
use beachdb_base::txn::{Entry, Txn};

const PUT: i32 = 0;
const DELETE: i32 = 1;

/// Which events a watch wants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    puts: bool,
    deletes: bool,
    prev_kv: bool,
}

impl Wanted {
    pub fn of(request: &WatchCreateRequest) -> Self {
        // A filter has the number of the events that it leaves out.
        let [puts, deletes] = [PUT, DELETE].map(|kind| !request.filters.contains(&kind));
        Self { puts, deletes, prev_kv: request.prev_kv }
    }
}

fn deleted(key: bytes::Bytes, seq: SequenceNumber, prev_kv: Option<KeyValue>) -> Event {
    let kv = KeyValue { key, mod_revision: seq.0 as i64, ..KeyValue::default() };
    Event { kind: DELETE, kv: Some(kv), prev_kv }
}

/// [`Status::COMPACTED`]: the keys of a deleted range can no longer be read.
pub(crate) async fn events(
    call: &Call,
    changes: Vec<Change>,
    wanted: Wanted,
) -> Result<Vec<Event>, Status> {
    let mut held = call.hold(changes.iter().map(Change::size).sum());
    let mut events = Vec::with_capacity(changes.len());
    // The events that lack their `prev_kv`, and the reads of it.
    let mut lacking = Vec::new();
    for Change { seq, key, kind } in changes {
        let event = match kind {
            ChangeKind::Put { value, version, created, lease } if wanted.puts => {
                let kv = key_value(Entry {
                    key: key.clone(),
                    value,
                    version,
                    created,
                    modified: seq,
                    lease,
                });
                Event { kind: PUT, kv: Some(kv), prev_kv: None }
            }
            ChangeKind::Delete if wanted.deletes => deleted(key.clone(), seq, None),
            ChangeKind::DeleteRange { end } if wanted.deletes => {
                let read = Read {
                    keys_only: !wanted.prev_kv,
                    ..Read::all((key.to_vec(), Some(end.to_vec())), seq.prev())
                };
                let (first, _) = read.page(call, true).await?;
                for entry in read.complete(call, first, seq).await?.entries {
                    held.add(entry.reply_bytes());
                    events.push(deleted(
                        entry.key.clone(),
                        seq,
                        wanted.prev_kv.then(|| key_value(entry)),
                    ));
                }
                continue;
            }
            _ => continue,
        };
        // Version 1 does not show that a key is new: BeachDB's own PUT resets the version.
        if wanted.prev_kv {
            lacking.push((events.len(), Read::all((key.to_vec(), None), seq.prev())));
        }
        events.push(event);
    }
    let (mut rest, mut most) = (&lacking[..], MAX_TXN_READS.min(call.view().max_txn_ops));
    loop {
        // As in etcd, an event has no `prev_kv` if that is compacted.
        let oldest = call.view().oldest_seq;
        rest = &rest[rest.partition_point(|(_, read)| read.snapshot < oldest)..];
        let part = &rest[..rest.len().min(most)];
        if part.is_empty() {
            events.retain(|event| event.kv.is_some());
            return Ok(events);
        }
        let txn =
            Txn { then_ops: part.iter().map(|(_, read)| read.op()).collect(), ..Txn::default() };
        match call.commit(txn, true).await {
            Ok(result) => {
                held.add(result.entry_bytes());
                for ((at, _), found) in part.iter().zip(result.ops) {
                    let event = &mut events[*at];
                    event.prev_kv = Found::of(Some(found))?.entries.pop().map(key_value);
                    // BeachDB's own protocol may delete a key that does not exist. etcd has no such event.
                    event.kv.take_if(|_| event.kind == DELETE && event.prev_kv.is_none());
                }
                rest = &rest[part.len()..];
            }
            Err(status) if status == Status::COMPACTED && call.view().oldest_seq > oldest => {}
            // The values may be too large for one reply.
            Err(status) if status.code == crate::Code::ResourceExhausted && most > 1 => most /= 2,
            Err(status) => return Err(status),
        }
    }
}
