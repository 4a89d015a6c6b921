//! The reads of one key and of several.

use super::size::ReadSize;
use super::snapshot::Snapshot;
use super::{ReadWork, check_again, disk, failed};
use crate::requests::context::Context;
use crate::requests::gates::{self, Gate, STEP_BYTES};
use crate::requests::table::{Slot, Ticket};
use crate::requests::tasks::{self, with};
use beachdb_base::limits::MAX_MULTI_GET_BYTES;
use beachdb_base::{KeyVersion, LeaseId, SequenceNumber};
use beachdb_proto::{ErrorCode, MultiGetReply, Refusal, Response};
use beachdb_store::kv::{DiskRead, Lookup, ReadFault, Versioned};
use bytes::Bytes;
use std::rc::Rc;

/// Gets are classified only while at least this many reads wait for the disk.
const LONG_QUEUE: usize = 32;

/// Reads one key. Only a read of the disk needs a task.
#[inline]
pub(super) fn get(
    cx: &mut Context,
    ticket: &Ticket,
    key: &[u8],
    snapshot: SequenceNumber,
) -> Result<(), Refusal> {
    let at = Snapshot::named(cx, ticket, snapshot)?.map(|state| state.0);
    let applied = at.unwrap_or_else(|| cx.replica.machine().last_seq());
    let wants_details = ticket.wants_details;
    let response = move |found: Option<(KeyVersion, _)>| match found {
        Some((KeyVersion { modified, lease, .. }, value)) => {
            let lease = (wants_details && lease != LeaseId::ZERO).then_some(lease.0);
            Response::Value { seq: modified, applied, value }.with_details(Vec::from_iter(lease))
        }
        None => Response::NotFound { applied },
    };

    let lookup = cx.replica.machine().get_versioned(key, at, usize::MAX);
    match lookup.map_err(|fault| failed(cx, ticket, &fault))? {
        Lookup::Ready(found) => cx.finish(ticket, response(found)),
        Lookup::Disk(read) => {
            if cx.disk.len() >= LONG_QUEUE {
                let machine = cx.replica.machine();
                ticket.reservation().classify(|| ReadSize::of_key(machine, key, snapshot));
            }
            tasks::serve(cx, Rc::clone(ticket), async move |ticket| {
                disk::read(ticket, read, value_bytes).await.map(response)
            });
        }
    }
    Ok(())
}

/// Reads all keys at one sequence number. One job reads those that are not in memory.
pub(super) async fn multi_get(ticket: &Slot, work: ReadWork) -> Result<Response, Refusal> {
    let ReadWork::MultiGet { keys, snapshot } = &work else { unreachable!("{work:?}") };
    gates::enter(Gate::MultiGets, ticket, |machine| ReadSize::of_work(machine, &work)).await;

    let mut gathered = Gathered::default();
    let at = with(|cx| {
        check_again(cx, ticket, &work)?;
        let named = Snapshot::named(cx, ticket, *snapshot)?;
        let at = named.map_or_else(|| cx.replica.machine().last_seq(), |state| state.0);
        let looked = gathered.look_up(cx, keys, at);

        let bytes = gathered.bytes + keys.len() * STEP_BYTES;
        gates::charge(cx, bytes);
        gates::reserve(cx, ticket, bytes);
        looked.map(|()| at).map_err(|fault| failed(cx, ticket, &fault))
    })?;

    if gathered.fits() && !gathered.reads.is_empty() {
        if with(|cx| cx.disk.len()) >= LONG_QUEUE {
            let estimate = || with(|cx| ReadSize::of_work(cx.replica.machine(), &work));
            ticket.reservation().classify(estimate);
        }
        gathered = disk::read(ticket, Box::new(|| gathered.read_disk()), |all| all.bytes).await?;
    }
    if !gathered.fits() {
        let message = format!(
            "the values have more than {MAX_MULTI_GET_BYTES} bytes in total: read fewer keys at a \
             time. To read all of them at the same sequence number, name it in each request"
        );
        return Err(ticket.refusal(ErrorCode::ReplyTooLarge, message));
    }
    Ok(Response::Values(MultiGetReply { at, values: gathered.values }))
}

fn value_bytes<T>(found: &Option<(T, Bytes)>) -> usize {
    found.as_ref().map_or(0, |(_, value)| value.len())
}

/// The values of a multi-get. Gathering stops when they no longer fit in a reply.
#[derive(Default)]
struct Gathered {
    values: Vec<Option<Versioned>>,
    bytes: usize,
    /// The reads of the values on the disk, with their positions in `values`.
    reads: Vec<(usize, DiskRead<Option<Versioned>>)>,
}

impl Gathered {
    const fn fits(&self) -> bool {
        self.bytes <= MAX_MULTI_GET_BYTES
    }

    fn look_up(
        &mut self,
        cx: &Context,
        keys: &[Box<[u8]>],
        at: SequenceNumber,
    ) -> Result<(), ReadFault> {
        for key in keys {
            let found = match cx.replica.machine().get(key, Some(at))? {
                Lookup::Ready(found) => found,
                Lookup::Disk(read) => {
                    self.reads.push((self.values.len(), read));
                    None
                }
            };
            self.bytes += value_bytes(&found);
            self.values.push(found);
            if !self.fits() {
                break;
            }
        }
        Ok(())
    }

    fn read_disk(mut self) -> Result<Self, ReadFault> {
        for (place, read) in std::mem::take(&mut self.reads) {
            self.values[place] = read()?;
            self.bytes += value_bytes(&self.values[place]);
            if !self.fits() {
                self.values.clear();
                break;
            }
        }
        Ok(self)
    }
}
