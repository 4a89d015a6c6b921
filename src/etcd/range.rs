//! KV.Range, alone and within a transaction.
//!
//! One read of the node returns one page. A longer range is continued at the same revision. etcd
//! sorts and filters the whole range before it applies the limit, and so does this module.

use crate::call::{Call, MemoryReservation, unexpected};
use crate::messages::{KeyValue, RangeRequest, RangeResponse};
use crate::watch::FIRST_CHANGE;
use crate::{Code, Status};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::prefix_end;
use beachdb_base::limits::MAX_KEY_BYTES;
use beachdb_base::txn::{Entry, OpResult, Txn, TxnOp};
use std::collections::VecDeque;

/// The maximum size of one response. gRPC sends the length of a response first, so all of it
/// is in memory at once.
const MAX_RANGE_BYTES: usize = 64 << 20;
/// The memory of an entry in a response, besides its bytes in a reply.
const ENTRY_BYTES: usize = 96;
/// The number of paged lists whose counts are cached.
const CACHED_COUNTS: usize = 16;

pub(crate) const NO_ORDER: i32 = 0;
pub(crate) const DESCEND: i32 = 2;
const BY_KEY: i32 = 0;
const BY_VERSION: i32 = 1;
pub(crate) const BY_CREATE: i32 = 2;
const BY_MOD: i32 = 3;
const BY_VALUE: i32 = 4;

/// A single key, or the start and the end of a range. An empty end means that the range has no end.
pub(crate) type Keys = (Vec<u8>, Option<Vec<u8>>);

/// The keys that etcd's `key` and `range_end` name; `None` if the range is empty.
pub(crate) fn keys(key: &[u8], range_end: &[u8]) -> Result<Option<Keys>, Status> {
    let end = match range_end {
        _ if key.is_empty() => return Err(Status::EMPTY_KEY),
        [] => None,
        [0] => Some(Vec::new()),
        end if end <= key => return Ok(None),
        end => Some(bound(end).unwrap_or_default()),
    };
    let Some(end) = end else { return Ok(Some((key.to_vec(), None))) };
    let start = bound(key).filter(|start| end.is_empty() || *start < end);
    Ok(start.map(|start| (start, Some(end))))
}

/// A bound of a range as the node accepts it; `None` if it is after all keys. Clients append a zero
/// byte to a key to name the next one, even if the key has the greatest length.
pub(crate) fn bound(bound: &[u8]) -> Option<Vec<u8>> {
    match bound {
        [key @ .., 0] if key.len() == MAX_KEY_BYTES => prefix_end(key),
        _ => Some(bound.to_vec()),
    }
}

pub(crate) fn key_value(entry: Entry) -> KeyValue {
    KeyValue {
        key: entry.key,
        create_revision: entry.created.0 as i64,
        mod_revision: entry.modified.0 as i64,
        version: entry.version as i64,
        value: entry.value,
        lease: entry.lease.0 as i64,
    }
}

/// The read of a range that a request needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Read {
    pub keys: Keys,
    /// The maximum number of entries, or `usize::MAX` for all.
    pub limit: usize,
    pub keys_only: bool,
    pub count: bool,
    pub snapshot: SequenceNumber,
}

/// The entries that a read has returned. [`Read::complete`] appends further pages.
#[derive(Default)]
pub(crate) struct RangePage {
    pub entries: Vec<Entry>,
    pub more: bool,
    pub count: Option<u64>,
}

impl RangePage {
    pub fn of(result: Option<OpResult>) -> Result<Self, Status> {
        match result {
            Some(OpResult::Read { entries, more, count }) => Ok(Self { entries, more, count }),
            _ => Err(unexpected()),
        }
    }
}

/// The memory of these entries in a response.
pub(crate) fn memory_bytes(entries: &[Entry]) -> usize {
    entries.iter().map(|entry| entry.reply_bytes() + ENTRY_BYTES).sum()
}

impl Read {
    /// All entries of these keys, with their values.
    pub const fn all(keys: Keys, snapshot: SequenceNumber) -> Self {
        Self { keys, limit: usize::MAX, keys_only: false, count: false, snapshot }
    }

    /// The read that a request needs; `None` if its range is empty.
    pub fn of(request: &RangeRequest) -> Result<Option<Self>, Status> {
        let keys = keys(&request.key, &request.range_end)?;
        if !(NO_ORDER..=DESCEND).contains(&request.sort_order)
            || !(BY_KEY..=BY_VALUE).contains(&request.sort_target)
        {
            return Err(Status::BAD_SORT);
        }
        let limit = match request.limit {
            _ if request.count_only => 1,
            limit if limit > 0 && !is_filtered(request) && !is_sorted(request) => limit as usize,
            _ => usize::MAX,
        };
        let keys_only = request.count_only || request.keys_only && request.sort_target != BY_VALUE;
        let snapshot = SequenceNumber(request.revision.max(0) as u64);
        // A read of all entries needs no count.
        Ok(keys.map(|keys| Self { keys, limit, keys_only, count: limit != usize::MAX, snapshot }))
    }

    pub fn op(&self) -> TxnOp {
        let Self { keys: (start, end), limit, keys_only, count, snapshot } = self.clone();
        TxnOp::Read {
            start,
            end,
            limit: u32::try_from(limit).unwrap_or(0),
            keys_only,
            count,
            snapshot,
        }
    }

    /// Reads one page, and returns it with the last sequence number.
    pub async fn page(
        &self,
        call: &Call,
        is_stale: bool,
    ) -> Result<(RangePage, SequenceNumber), Status> {
        let mut result =
            call.commit(Txn { then_ops: vec![self.op()], ..Txn::default() }, is_stale).await?;
        Ok((RangePage::of(result.ops.pop())?, result.seq))
    }

    /// Whether the read needs a further page after `found`.
    pub const fn lacks(&self, found: &RangePage) -> bool {
        found.more && found.entries.len() < self.limit
    }

    /// Appends the remaining pages to the first one. They are read at `seq`, unless the read has
    /// its own sequence number. A read with a limit ends early if it needs too much memory.
    ///
    /// `held` counts the memory of the whole response. It already includes the first page, and this
    /// function adds the others.
    pub async fn complete(
        mut self,
        call: &Call,
        mut found: RangePage,
        seq: SequenceNumber,
        held: &mut MemoryReservation,
    ) -> Result<RangePage, Status> {
        if self.snapshot == SequenceNumber::ZERO {
            self.snapshot = seq;
        }
        while self.lacks(&found) {
            match check_memory(call, held.add(0)) {
                // A client that reads in pages continues after the last key.
                Err(_) if self.limit != usize::MAX => break,
                result => result?,
            }
            let start = after(found.entries.last().ok_or_else(unexpected)?);
            let limit = self.limit - found.entries.len();
            let next =
                Self { keys: (start, self.keys.1.clone()), limit, count: false, ..self.clone() };
            // This node has applied the revision, so a stale read is exact.
            let (page, _) = next.page(call, true).await?;
            held.add(memory_bytes(&page.entries));
            found.entries.extend(page.entries);
            found.more = page.more;
        }
        Ok(found)
    }
}

/// Fails if a task that has collected `bytes` for one response must stop.
/// The error is [`Status::TOO_MANY_REQUESTS`] if other calls of the connection hold most of the
/// memory, because a retry may then succeed.
pub(crate) fn check_memory(call: &Call, bytes: usize) -> Result<(), Status> {
    let most = call.view().max_held_bytes;
    if bytes <= MAX_RANGE_BYTES && call.shared().held_bytes <= most {
        return Ok(());
    }
    if bytes <= MAX_RANGE_BYTES.min(most / 2) {
        return Err(Status::TOO_MANY_REQUESTS);
    }
    let message = format!(
        "the response, together with the other calls of its connection, needs more than {} bytes: read it in pages, with a limit and without sorting",
        most.min(MAX_RANGE_BYTES)
    );
    Err(Status::own(Code::ResourceExhausted, message))
}

/// The first key after that of an entry.
pub(crate) fn after(entry: &Entry) -> Vec<u8> {
    let successor = [&entry.key[..], b"\0"].concat();
    bound(&successor).unwrap_or(successor)
}

const fn is_filtered(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// Whether the request asks for an order other than ascending keys.
const fn is_sorted(request: &RangeRequest) -> bool {
    request.sort_target != BY_KEY || request.sort_order == DESCEND
}

/// The response to a request whose read is complete, without a header.
pub(crate) fn response(request: &RangeRequest, found: RangePage) -> RangeResponse {
    let count = found.count.unwrap_or(found.entries.len() as u64) as i64;
    if request.count_only {
        return RangeResponse { count, ..RangeResponse::default() };
    }
    let mut kvs: Vec<KeyValue> = found.entries.into_iter().map(key_value).collect();
    let is_within =
        |revision: i64, min: i64, max: i64| revision >= min && (max == 0 || revision <= max);
    kvs.retain(|kv| {
        is_within(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
            && is_within(
                kv.create_revision,
                request.min_create_revision,
                request.max_create_revision,
            )
    });
    if is_sorted(request) {
        kvs.sort_by(|a, b| {
            let order = match request.sort_target {
                BY_VERSION => a.version.cmp(&b.version),
                BY_CREATE => a.create_revision.cmp(&b.create_revision),
                BY_MOD => a.mod_revision.cmp(&b.mod_revision),
                BY_VALUE => a.value.cmp(&b.value),
                _ => a.key.cmp(&b.key),
            };
            if request.sort_order == DESCEND { order.reverse() } else { order }
        });
    }
    let limit = if request.limit > 0 { request.limit as usize } else { usize::MAX };
    let more = found.more || kvs.len() > limit;
    kvs.truncate(limit);
    if request.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value.clear());
    }
    RangeResponse { header: None, kvs, more, count }
}

/// The number of remaining keys of each recent paged list. Each page reports this number, and
/// counting again would make a list quadratic.
#[derive(Default)]
pub(crate) struct CountCache(VecDeque<((Keys, SequenceNumber), u64)>);

impl CountCache {
    /// The memory of its keys.
    pub fn bytes(&self) -> usize {
        let bytes = |(start, end): &Keys| start.len() + end.as_ref().map_or(0, Vec::len);
        self.0.iter().map(|((keys, _), _)| bytes(keys)).sum()
    }

    fn take(&mut self, read: &Read) -> Option<u64> {
        let at = self
            .0
            .iter()
            .position(|((keys, snapshot), _)| *keys == read.keys && *snapshot == read.snapshot)?;
        self.0.remove(at).map(|(_, count)| count)
    }

    fn add(&mut self, rest: (Keys, SequenceNumber), count: u64) {
        self.0.truncate(CACHED_COUNTS - 1);
        self.0.push_front((rest, count));
    }
}

/// Refuses a compacted revision. The node would serve a stale read at the last compacted revision,
/// but only watches may use it.
pub(crate) fn check_kept(call: &Call, revision: i64) -> Result<(), Status> {
    if (1..call.view().oldest_seq.0 as i64).contains(&revision) {
        Err(Status::COMPACTED)
    } else {
        Ok(())
    }
}

pub(crate) async fn range(call: &Call, request: RangeRequest) -> Result<RangeResponse, Status> {
    check_kept(call, if request.serializable { request.revision } else { 0 })?;
    let Some(mut read) = Read::of(&request)? else {
        let seq = call.commit(Txn::default(), request.serializable).await?.seq;
        return Ok(RangeResponse { header: call.header(seq), ..RangeResponse::default() });
    };
    let known = call.shared().counts.take(&read);
    read.count &= known.is_none();
    let (mut found, seq) = match read.page(call, request.serializable).await {
        // A client has seen the revision of a new cluster, and then the first write has begun the
        // history. Nothing is compacted yet.
        Err(status) if status == Status::COMPACTED && call.view().floor == Some(FIRST_CHANGE) => {
            read.page(call, true).await?
        }
        // `etcdctl endpoint health` reads this key, which a split has moved. It treats a denial as
        // healthy, so the quorum is checked first.
        Err(status)
            if status.code == Code::FailedPrecondition
                && read.keys == (b"health".to_vec(), None) =>
        {
            call.commit(Txn::default(), request.serializable).await?;
            return Err(Status::PERMISSION_DENIED);
        }
        result => result?,
    };
    found.count = found.count.or(known);
    let end = read.keys.1.clone();
    let at = if request.revision > 0 { read.snapshot } else { seq };
    let mut held = call.hold(memory_bytes(&found.entries));
    let found = read.complete(call, found, seq, &mut held).await?;
    if let (true, Some(count), Some(last)) = (found.more, found.count, found.entries.last()) {
        call.shared().counts.add(((after(last), end), at), count - found.entries.len() as u64);
    }
    Ok(RangeResponse { header: call.header(seq), ..response(&request, found) })
}
