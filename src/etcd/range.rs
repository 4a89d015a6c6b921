//! KV.Range, alone and within a transaction.
//!
//! One read of the node returns one page. A longer range is continued at the same revision, which
//! the node pins. etcd sorts and filters the whole range before it applies the limit, and so does
//! this module.

mod selection;

pub(crate) use selection::{Scan, Selection};

use crate::call::{Call, unexpected};
use crate::codec::{Body, Outgoing, Pages, split_list};
use crate::count_cache::Keys;
use crate::messages::{KeyValue, RangeRequest, RangeResponse, RangeStreamResponse};
use crate::{Code, Status};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::prefix_end;
use beachdb_base::limits::MAX_KEY_BYTES;
use beachdb_base::txn::{Entry, OpResult, Txn, TxnOp};
use beachdb_proto::History;
use std::cmp::Ordering;

/// The maximum memory of one response. A larger one is read twice.
const MAX_RANGE_BYTES: usize = 64 << 20;
/// The size of a message of RangeStream, unless a single entry is larger.
const CHUNK_BYTES: u64 = 1 << 20;
/// The memory of an entry in a response, besides its bytes in a reply.
const ENTRY_BYTES: usize = 96;
/// The first revision that can have an event: a new cluster has revision 1.
pub(crate) const FIRST_CHANGE: SequenceNumber = SequenceNumber(2);
/// The field `kvs` of a response.
pub(crate) const KVS: (u32, &str) = (2, "kvs");

pub(crate) const NO_ORDER: i32 = 0;
const ASCEND: i32 = 1;
pub(crate) const DESCEND: i32 = 2;
const BY_KEY: i32 = 0;
const BY_VERSION: i32 = 1;
pub(crate) const BY_CREATE: i32 = 2;
const BY_MOD: i32 = 3;
const BY_VALUE: i32 = 4;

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
    pub history: History,
}

/// The entries that a read has returned. A [`Selection`] reads further pages.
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
        let history = History::EndOfBatch;
        Self { keys, limit: usize::MAX, keys_only: false, count: false, snapshot, history }
    }

    /// All entries of these keys just before a revision, even if that is inside a batch.
    pub const fn before(keys: Keys, revision: SequenceNumber) -> Self {
        let (snapshot, history) = (revision.prev(), History::Exact);
        Self { keys, limit: usize::MAX, keys_only: false, count: false, snapshot, history }
    }

    /// The read that a request needs; `None` if its range is empty.
    pub fn of(request: &RangeRequest) -> Result<Option<Self>, Status> {
        let keys = keys(&request.key, &request.range_end)?;
        if is_sorted(request) && !(BY_KEY..=BY_VALUE).contains(&request.sort_target) {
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
        let count = limit != usize::MAX;
        Ok(keys.map(|keys| Self { limit, keys_only, count, ..Self::all(keys, snapshot) }))
    }

    /// The read for an empty range. It only makes the node check the revision, if there is one.
    pub fn of_empty(request: &RangeRequest, snapshot: SequenceNumber) -> Option<Self> {
        let read = || Self { keys_only: true, ..Self::all((request.key.to_vec(), None), snapshot) };
        (snapshot != SequenceNumber::ZERO).then(read)
    }

    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.keys.0.len() + self.keys.1.as_ref().map_or(0, Vec::len)
    }

    pub fn op(self) -> TxnOp {
        let Self { keys: (start, end), limit, keys_only, count, snapshot, .. } = self;
        let limit = u32::try_from(limit).unwrap_or(0);
        TxnOp::Read { start, end, limit, keys_only, count, snapshot }
    }

    /// Reads one page, and returns it with the last sequence number.
    pub async fn page(
        &self,
        call: &Call,
        is_stale: bool,
    ) -> Result<(RangePage, SequenceNumber), Status> {
        let txn = Txn { then_ops: vec![self.clone().op()], ..Txn::default() };
        let mut result = call.commit_in(self.history, txn, is_stale).await?;
        Ok((RangePage::of(result.ops.pop())?, result.seq))
    }

    /// Whether the read needs a further page after `found`.
    pub const fn lacks(&self, found: &RangePage) -> bool {
        found.more && found.entries.len() < self.limit
    }
}

/// The first key after that of an entry.
pub(crate) fn after(entry: &Entry) -> Vec<u8> {
    successor(&entry.key)
}

fn successor(key: &[u8]) -> Vec<u8> {
    let successor = [key, b"\0"].concat();
    bound(&successor).unwrap_or(successor)
}

const fn is_filtered(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// Whether the request asks for an order other than ascending keys. etcd ignores an unknown order.
const fn is_sorted(request: &RangeRequest) -> bool {
    match request.sort_order {
        NO_ORDER | ASCEND => request.sort_target != BY_KEY,
        order => order == DESCEND,
    }
}

const fn limit(request: &RangeRequest) -> usize {
    if request.limit > 0 { request.limit as usize } else { usize::MAX }
}

/// Whether an entry passes the filters.
fn is_selected(request: &RangeRequest, entry: &Entry) -> bool {
    let is_within = |revision: SequenceNumber, min: i64, max: i64| {
        revision.0 as i64 >= min && (max == 0 || revision.0 as i64 <= max)
    };
    is_within(entry.modified, request.min_mod_revision, request.max_mod_revision)
        && is_within(entry.created, request.min_create_revision, request.max_create_revision)
}

/// The order of a sorted range. Ties are in ascending order of their keys.
fn order(request: &RangeRequest, a: &Entry, b: &Entry) -> Ordering {
    let order = match request.sort_target {
        BY_VERSION => a.version.cmp(&b.version),
        BY_CREATE => a.created.cmp(&b.created),
        BY_MOD => a.modified.cmp(&b.modified),
        BY_VALUE => a.value.cmp(&b.value),
        _ => a.key.cmp(&b.key),
    };
    let order = if request.sort_order == DESCEND { order.reverse() } else { order };
    order.then_with(|| a.key.cmp(&b.key))
}

/// The entries as the client receives them.
fn selected(request: &RangeRequest, entries: Vec<Entry>) -> Vec<KeyValue> {
    let mut kvs: Vec<KeyValue> = entries.into_iter().map(key_value).collect();
    if request.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value = bytes::Bytes::new());
    }
    kvs
}

/// The response to a request that needs only one page, without a header.
pub(crate) fn response(request: &RangeRequest, found: RangePage) -> RangeResponse {
    let RangePage { mut entries, more, count } = found;
    let count = count.unwrap_or(entries.len() as u64) as i64;
    if request.count_only {
        return RangeResponse { count, ..RangeResponse::default() };
    }
    entries.retain(|entry| is_selected(request, entry));
    if is_sorted(request) {
        entries.sort_unstable_by(|a, b| order(request, a, b));
    }
    let more = more || entries.len() > limit(request);
    entries.truncate(limit(request));
    RangeResponse { header: None, kvs: selected(request, entries), more, count }
}

/// Keeps the number of keys that `read` has after the key `last`.
fn cache_count(call: &Call, read: Read, last: &[u8], count: u64) {
    call.shared().counts.add((successor(last), read.keys.1), read.snapshot, count);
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

/// Reads the first page of a range, and returns it with the last revision. Unless the range is
/// empty, it also returns the read, with the revision at which the page was read.
async fn first_page(
    call: &Call,
    request: &RangeRequest,
) -> Result<(Option<Read>, RangePage, SequenceNumber), Status> {
    if let Err(status) = check_kept(call, if request.serializable { request.revision } else { 0 }) {
        // etcd checks the rights first.
        if let Some(read) = Read::of(request)? {
            let present =
                Read { limit: 1, keys_only: true, ..Read::all(read.keys, SequenceNumber::ZERO) };
            present.page(call, true).await?;
        }
        return Err(status);
    }
    let Some(mut read) = Read::of(request)? else {
        let read = Read::of_empty(request, SequenceNumber(request.revision.max(0) as u64));
        let txn = Txn { then_ops: read.into_iter().map(Read::op).collect(), ..Txn::default() };
        return Ok((None, RangePage::default(), call.commit(txn, request.serializable).await?.seq));
    };

    // A single key needs no count, although Kubernetes sets a limit for it.
    read.count &= read.keys.1.is_some();
    // A sorted or filtered read visits all keys, and counts them itself.
    let known = read.count.then(|| call.shared().counts.take(&read.keys, read.snapshot)).flatten();
    read.count &= known.is_none();
    let (mut found, seq) = match read.page(call, request.serializable).await {
        // A client has seen revision 1 of an older version's cluster, and then the first write has
        // begun the history. Nothing is compacted yet.
        Err(status)
            if status == Status::COMPACTED
                && call.view().floor == Some(FIRST_CHANGE)
                && !call.view().numbers_keys_only =>
        {
            read.page(call, true).await?
        }
        // `etcdctl endpoint health` reads this key, which a split has moved. It treats a denial as
        // healthy, so the quorum is checked first.
        Err(status)
            if status.code == Code::FailedPrecondition
                && read.keys == (b"health".to_vec(), None) =>
        {
            call.last_seq(request.serializable).await?;
            return Err(Status::PERMISSION_DENIED);
        }
        result => result?,
    };
    found.count = found.count.or(known);
    if read.snapshot == SequenceNumber::ZERO {
        read.snapshot = seq;
    }
    Ok((Some(read), found, seq))
}

/// KV.Range.
pub(crate) async fn serve(
    call: &Call,
    request: RangeRequest,
) -> Result<Outgoing<RangeResponse, Selection>, Status> {
    let (read, found, seq) = first_page(call, &request).await?;
    let header = call.header(seq);
    let Some(read) = read else {
        return Ok(Outgoing::Whole(RangeResponse { header, ..RangeResponse::default() }));
    };
    let is_counted = found.count.is_some();
    let (response, list) = if read.lacks(&found) {
        let selection = Selection::new(&request, vec![read.clone()], found, false);
        Box::pin(selection.complete(call, &mut call.hold(0))).await?
    } else {
        (response(&request, found), None)
    };
    if let Some(last) = response.kvs.last().filter(|_| response.more && is_counted) {
        let left = response.count as u64 - response.kvs.len() as u64;
        cache_count(call, read, &last.key, left);
    }
    let response = RangeResponse { header, ..response };
    Ok(match list {
        None => Outgoing::Whole(response),
        list => Outgoing::InPieces(Body::new(call.codec, &response).with_list(KVS, list)),
    })
}

/// A range with a small result, for other calls.
pub(crate) async fn range(call: &Call, request: RangeRequest) -> Result<RangeResponse, Status> {
    match serve(call, request).await? {
        Outgoing::Whole(response) => Ok(response),
        // Other calls hold the memory.
        Outgoing::InPieces(_) => Err(Status::TOO_MANY_REQUESTS),
    }
}

/// KV.RangeStream.
pub(crate) async fn stream(call: &Call) -> Result<(), Status> {
    let (request, len): (RangeRequest, _) = call.message_with_len().await?.unwrap_or_default();
    let _request = call.hold(len);
    if is_sorted(&request) || is_filtered(&request) {
        let why = "RangeStream cannot sort or filter; use Range";
        return Err(Status::own(Code::Unimplemented, why));
    }
    let (read, found, seq) = first_page(call, &request).await?;
    let mut selection = Selection::new(&request, Vec::from_iter(read.clone()), found, false);
    let send = |kvs, rest| {
        call.send(&RangeStreamResponse { range_response: Some(RangeResponse { kvs, ..rest }) })
    };
    let mut last = Vec::new();
    let mut last_key = None;
    while let Some(page) = selection.next(call).await? {
        last_key = page.last().map(|kv| kv.key.to_vec()).or(last_key);
        let (full, kvs) = split_list(page, CHUNK_BYTES);
        full.into_iter().for_each(|kvs| send(kvs, RangeResponse::default()));

        // The last entries share their message with the summary.
        if selection.is_at_end() {
            last = kvs;
        } else if !kvs.is_empty() {
            send(kvs, RangeResponse::default());
            call.writable().await;
        }
    }

    let summary = selection.summary();
    if let Some((read, key)) = read.zip(last_key).filter(|_| summary.more) {
        cache_count(call, read, &key, (summary.count - request.limit) as u64);
    }
    send(last, RangeResponse { header: call.header(seq), ..summary });
    Ok(())
}
