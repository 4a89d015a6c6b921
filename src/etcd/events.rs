//! The changes of a range as etcd's events.
//!
//! Two kinds of events need the state before their revision: those with `prev_kv`, and those for a
//! range delete. The node sends the previous values with the changes. If they do not fit in its
//! reply, or a range was deleted, they are read at the sequence number before the change. These
//! reads can make the events much larger than the changes, so a batch may end early. A single
//! revision that exceeds a batch is read in pages while it is sent.
//!
//! BeachDB's own DELETE reads nothing, so its key may not have existed. etcd has no event for that,
//! and [`drop_absent_keys`] removes the change.

use crate::call::{Call, MemoryReservation, unexpected};
use crate::codec::{Body, PagedList, Pages, Sender, frame, list_bytes, split_list};
use crate::messages::{Event, KeyValue, WatchCreateRequest, WatchResponse};
use crate::range::{RangePage, Read, Scan, bound, key_value};
use crate::{Code, Codec, NodeView, Output, Status};
use beachdb_base::SequenceNumber;
use beachdb_base::change::{Change, ChangeKind, Changes};
use beachdb_base::limits::{MAX_SCAN_ENTRIES, MAX_TXN_READS};
use beachdb_base::txn::{Entry, Txn};
use beachdb_proto::History;
use prost::Message;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

const PUT: i32 = 0;
const DELETE: i32 = 1;
/// No further revision is added to a batch that exceeds this size.
const BATCH_BYTES: usize = 1 << 20;
/// A revision with more bytes of events is not kept in memory.
const REVISION_BYTES: usize = 4 << 20;
/// A fragment is smaller than this, unless it has only one event. etcd has the same limit.
const FRAGMENT_BYTES: u64 = 2 << 20;
/// The most previous values that one scan reads.
const RUN_KEYS: usize = 4_096;

/// Selects the events of a watch, and their form.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventFilter {
    puts: bool,
    deletes: bool,
    prev_kv: bool,
    fragment: bool,
}

impl EventFilter {
    pub fn of(request: &WatchCreateRequest) -> Self {
        // In etcd, a filter has the same number as the type of event that it omits.
        let [puts, deletes] = [PUT, DELETE].map(|kind| !request.filters.contains(&kind));
        Self { puts, deletes, prev_kv: request.prev_kv, fragment: request.fragment }
    }

    pub const fn has_prev_kv(self) -> bool {
        self.prev_kv
    }

    /// Whether the watch gets an event for this change of a single key.
    const fn has_event(self, change: &Change) -> bool {
        match change.kind {
            ChangeKind::Put { .. } => self.puts,
            ChangeKind::Delete => self.deletes,
            ChangeKind::DeleteRange { .. } => false,
        }
    }

    /// Whether the event has a `prev_kv` if its key had a value. As in etcd, it has none that is
    /// older than revision `oldest`. Version 1 does not show that a key is new: BeachDB's own PUT
    /// has set it in earlier releases.
    fn needs_previous(self, change: &Change, oldest: SequenceNumber) -> bool {
        self.prev_kv && self.has_event(change) && change.seq.prev() >= oldest
    }

    /// The event for a change of a single key, if the watch gets one.
    fn event(
        self,
        change: &Change,
        previous: Option<Entry>,
        oldest: SequenceNumber,
    ) -> Option<Event> {
        let needs_previous = self.needs_previous(change, oldest);
        let prev_kv = previous.filter(|_| needs_previous).map(key_value);
        match entry(change) {
            _ if !self.has_event(change) => None,
            Some(entry) => Some(Event { kind: PUT, kv: Some(key_value(entry)), prev_kv }),
            // BeachDB's own protocol may delete a key that does not exist. etcd has no such event.
            None if needs_previous && prev_kv.is_none() => None,
            None => Some(deleted(change.key.clone(), change.seq, prev_kv)),
        }
    }
}

/// The state of a key after a put.
fn entry(change: &Change) -> Option<Entry> {
    let ChangeKind::Put { ref value, version, created, lease } = change.kind else { return None };
    let (key, value) = (change.key.clone(), value.clone());
    Some(Entry { key, value, version, created, modified: change.seq, lease })
}

fn deleted(key: bytes::Bytes, seq: SequenceNumber, prev_kv: Option<KeyValue>) -> Event {
    let kv = KeyValue { key, mod_revision: seq.0 as i64, ..KeyValue::default() };
    Event { kind: DELETE, kv: Some(kv), prev_kv }
}

/// The events of whole revisions.
pub(crate) struct Batch {
    events: Vec<Event>,
    /// Instead of `events`: a revision that is too large for memory.
    large: Option<EventPages>,
    fragment: bool,
    held: MemoryReservation,
}

/// The events of the changes, and the last revision that they cover. `previous` has the last puts
/// of their keys before them, if the node has sent these.
///
/// Fails with [`Status::COMPACTED`] if the events of the first revision can no longer be read. A
/// client then reads the keys again.
pub(crate) async fn events(
    call: &Call,
    Changes { mut changes, mut through }: Changes,
    previous: Option<Vec<Change>>,
    filter: EventFilter,
) -> Result<(Batch, SequenceNumber), Status> {
    let NodeView { oldest_seq: oldest, only_real_deletes_from, .. } = call.view();
    let may_be_absent = |change: &Change| {
        change.kind == ChangeKind::Delete
            && change.seq < only_real_deletes_from
            && filter.deletes
            && !filter.needs_previous(change, oldest)
    };
    if changes.iter().any(may_be_absent) && !beachdb_base::planted!(AbsentKeyHasEvent) {
        Box::pin(drop_absent_keys(call, &mut changes, may_be_absent)).await?;
    }
    if let Some(previous) = previous {
        let mut last: BTreeMap<_, _> = previous.iter().map(|put| (&put.key, put)).collect();
        let events = changes.iter().filter_map(|change| {
            filter.event(change, last.insert(&change.key, change).and_then(entry), oldest)
        });
        let events: Vec<Event> = events.collect();
        let held = call.hold(memory_bytes(&events));
        return Ok((Batch { events, large: None, fragment: filter.fragment, held }, through));
    }
    let first = changes.first().map_or(through, |change| change.seq);
    let change_bytes = changes.iter().map(Change::size).sum();
    let mut held = call.hold(change_bytes);
    let needs_reads = filter.prev_kv || changes.iter().any(Change::is_range_delete);
    if needs_reads {
        call.admit(change_bytes)?;
    }

    let end = changes.len();
    let changes = Rc::new(changes);
    let mut pages =
        EventPages { changes, at: 0, end, filter, oldest, deleted: None, is_sparse: false };
    let mut events = Vec::new();
    let mut large = None;
    while let Some(revision) = pages.revision() {
        let bytes = held.add(0) - change_bytes;
        let is_short = needs_reads && !call.may_collect(bytes);
        if (bytes > BATCH_BYTES || is_short) && revision > first {
            through = revision.prev();
            break;
        }
        if bytes > REVISION_BYTES || is_short {
            let end = pages.changes.partition_point(|change| change.seq == first);
            large = Some(EventPages { at: 0, end, deleted: None, ..pages });
            through = first;
            events = Vec::new();
            held = call.hold(change_bytes);
            break;
        }
        match pages.next(call).await {
            Ok(page) => {
                let page = page.unwrap_or_default();
                held.add(memory_bytes(&page));
                if events.is_empty() { events = page } else { events.extend(page) }
            }
            Err(status) if status != Status::COMPACTED => return Err(status),
            Err(_) if call.view().oldest_seq > pages.oldest => {
                pages.oldest = call.view().oldest_seq
            }
            Err(_) if revision > first => {
                through = revision.prev();
                break;
            }
            Err(status) => return Err(status),
        }
    }
    let mut batch = Batch { events, large, fragment: filter.fragment, held };
    batch.retain_through(through);
    Ok((batch, through))
}

/// Removes the deletes of keys that had no value. A key whose earlier state cannot be read keeps
/// its event, because a missing event would do more harm.
async fn drop_absent_keys(
    call: &Call,
    changes: &mut Vec<Change>,
    may_be_absent: impl Fn(&Change) -> bool,
) -> Result<(), Status> {
    let _held = call.hold(changes.iter().map(Change::size).sum());

    // Several changes in one revision are those of a transaction or a range, whose keys existed.
    let revisions = changes.chunk_by(|a, b| a.seq == b.seq);
    let doubtful = revisions.filter(|same| same.len() == 1 && may_be_absent(&same[0]));
    let doubtful: Vec<&Change> = doubtful.map(|same| &same[0]).collect();

    let mut absent = Vec::new();
    for part in doubtful.chunks(MAX_TXN_READS.min(call.view().max_txn_ops).max(1)) {
        let mut rest = part;
        while !rest.is_empty() {
            let found = match entries_before(call, rest.iter().copied(), true).await {
                Ok(found) => found,
                Err(status) if status == Status::COMPACTED || call.view().has_read_fault => break,
                Err(status) => return Err(status),
            };
            let read = rest.split_off(..found.len()).ok_or_else(unexpected)?;
            let missing = read.iter().zip(found).filter(|(_, entry)| entry.is_none());
            absent.extend(missing.map(|(change, _)| change.seq));
        }
    }
    changes.retain(|change| absent.binary_search(&change.seq).is_err());
    Ok(())
}

/// The entries of the keys just before their changes, as far as they fit in one reply.
async fn entries_before(
    call: &Call,
    changes: impl Iterator<Item = &Change>,
    keys_only: bool,
) -> Result<Vec<Option<Entry>>, Status> {
    let read = |it: &Change| Read { keys_only, ..Read::before((it.key.to_vec(), None), it.seq) };
    let txn = Txn { then_ops: changes.map(read).map(Read::op).collect(), ..Txn::default() };
    let mut entries = Vec::new();
    if !txn.then_ops.is_empty() {
        for result in call.commit_in(History::Exact, txn, true).await?.ops {
            let mut page = RangePage::of(Some(result))?;
            if page.more {
                break;
            }
            entries.push(page.entries.pop());
        }
    }
    Ok(entries)
}

fn memory_bytes(events: &[Event]) -> usize {
    let bytes = |kv: &KeyValue| kv.key.len() + kv.value.len();
    let kvs = events.iter().flat_map(|event| event.kv.iter().chain(&event.prev_kv));
    size_of_val(events) + kvs.map(bytes).sum::<usize>()
}

impl Batch {
    pub const fn is_empty(&self) -> bool {
        self.events.is_empty() && self.large.is_none()
    }

    /// The number of its events in memory.
    pub const fn len(&self) -> usize {
        self.events.len()
    }

    pub const fn is_in_memory(&self) -> bool {
        self.large.is_none()
    }

    /// Drops the events after a revision.
    pub fn retain_through(&mut self, revision: SequenceNumber) {
        let is_kept = |kv: &KeyValue| kv.mod_revision as u64 <= revision.0;
        self.events.retain(|event| event.kv.as_ref().is_some_and(is_kept));
        self.large.take_if(|pages| pages.revision() > Some(revision));
    }

    /// Sends the events as one response, or in fragments if the watch has asked for them.
    pub async fn send(
        self,
        call: &Call,
        watch_id: i64,
        through: SequenceNumber,
    ) -> Result<(), Status> {
        let head = WatchResponse { header: call.header(through), watch_id, ..Default::default() };
        match self.large {
            Some(pages) => return Box::pin(pages.send(call, head, self.held)).await,
            None if self.fragment => {
                fragments(&head, self.events, true).iter().for_each(|one| call.send(one));
            }
            None => send_whole(call, head, self.events),
        }
        Ok(())
    }
}

fn send_whole(call: &Call, head: WatchResponse, events: Vec<Event>) {
    // Sharing needs a second buffer. For a single event, that costs more than it saves.
    if call.codec == Codec::Grpc && events.len() > 1 {
        let encoded = call.shared().api.events.encode(events);
        call.output(Output::Message(frame(&head, encoded)));
    } else {
        call.send(&WatchResponse { events, ..head });
    }
}

/// Divides events into fragments. With `is_last`, the final one completes the response.
fn fragments(head: &WatchResponse, events: Vec<Event>, is_last: bool) -> Vec<WatchResponse> {
    let fragment = |events| WatchResponse { fragment: true, events, ..head.clone() };
    let most_bytes = FRAGMENT_BYTES - fragment(Vec::new()).encoded_len() as u64;

    // A fragment stays below the limit.
    let (full, last) = split_list(events, most_bytes - 1);
    let mut all = Vec::from_iter(full.into_iter().map(fragment));
    if is_last || !last.is_empty() {
        all.push(WatchResponse { fragment: !is_last, ..fragment(last) });
    }
    all
}

/// A cursor over the events of some changes. It does not move if a read fails.
#[derive(Clone)]
struct EventPages {
    changes: Rc<Vec<Change>>,
    /// The changes that are left.
    at: usize,
    end: usize,
    filter: EventFilter,
    /// As in etcd, an event has no `prev_kv` if that is older than this revision.
    oldest: SequenceNumber,
    /// The remaining keys of the range delete at `at`.
    deleted: Option<Scan>,
    /// A scan for previous values has found mostly other keys.
    is_sparse: bool,
}

impl EventPages {
    /// Sends the events while it reads them. `held` is the memory of the changes.
    async fn send(
        self,
        call: &Call,
        head: WatchResponse,
        held: MemoryReservation,
    ) -> Result<(), Status> {
        let mut measured = self.clone();
        let mut bytes = 0;
        while let Some(page) = measured.next(call).await? {
            bytes += list_bytes(&page);
        }

        // A canceled watch must not leave a part of a response, so another task sends it.
        let sender = Sender::new(call).await;
        let watch = call.shared().tasks.running_id();
        let is_sent = Rc::new(Cell::new(false));
        let report = Rc::clone(&is_sent);
        call.spawn(async move {
            let _held = held;
            let call = sender.call.clone();
            let sent = if self.filter.fragment {
                self.send_fragments(sender, head, bytes).await
            } else {
                let list = Some(PagedList { pages: self, bytes });
                Body::new(call.codec, &head).with_list((11, "events"), list).send(sender).await
            };
            report.set(true);
            call.shared().ready.push_back(watch);
            // The client resumes its watches on a new stream.
            sent.map_err(|status| Status::own(Code::Unavailable, status.message))
        });
        call.wait(|_, _| is_sent.get().then_some(())).await;
        Ok(())
    }

    /// `bytes` is the total length of the events, which is needed to recognize the last fragment.
    async fn send_fragments(
        mut self,
        sender: Sender,
        head: WatchResponse,
        mut bytes: u64,
    ) -> Result<(), Status> {
        let call = sender.call.clone();
        while bytes > 0 {
            let page = self.next(&call).await?.ok_or_else(unexpected)?;
            bytes = bytes.checked_sub(list_bytes(&page)).ok_or_else(unexpected)?;
            for fragment in fragments(&head, page, bytes == 0) {
                sender.send(call.codec.encode(&fragment, true));
                call.count_message();
            }
            sender.writable().await;
        }
        sender.finish();
        Ok(())
    }

    /// The revision of the next event; `None` after the last change.
    fn revision(&self) -> Option<SequenceNumber> {
        self.changes[..self.end].get(self.at).map(|change| change.seq)
    }

    /// The next page of the range delete at the cursor.
    async fn of_range(&mut self, call: &Call, end: &[u8]) -> Result<Vec<Event>, Status> {
        let Change { seq, key, .. } = &self.changes[self.at];
        let prev_kv = self.filter.prev_kv;
        let scan = self.deleted.get_or_insert_with(|| {
            let end = bound(end).unwrap_or_default();
            let start = bound(key).filter(|start| end.is_empty() || *start < end);
            let read = |start| Read::before((start, Some(end)), *seq);
            Scan::new(Vec::from_iter(
                start.map(read).map(|read| Read { keys_only: !prev_kv, ..read }),
            ))
        });
        let entries = scan.next(call, usize::MAX).await?.unwrap_or_default();
        if scan.is_at_end() {
            self.deleted = None;
            self.at += 1;
        }
        let event =
            |entry: Entry| deleted(entry.key.clone(), *seq, prev_kv.then(|| key_value(entry)));
        Ok(entries.into_iter().map(event).collect())
    }

    /// The changes at the cursor that have one revision and ascending keys, if one scan is likely
    /// to be the fastest way to their previous values.
    fn run<'a>(&self, changes: &'a [Change]) -> Option<&'a [Change]> {
        if self.is_sparse || !self.needs_previous(&changes[0]) {
            return None;
        }
        let continues =
            |a: &Change, b: &Change| a.seq == b.seq && a.key < b.key && self.needs_previous(b);
        let run = changes[..changes.len().min(RUN_KEYS)].chunk_by(continues).next()?;
        (run.len() > MAX_TXN_READS).then_some(run)
    }

    /// The events of the first changes of a [run](Self::run), as far as one page has their keys.
    async fn of_run(&mut self, call: &Call, run: &[Change]) -> Result<Vec<Event>, Status> {
        let (first, last) = (&run[0], &run[run.len() - 1]);
        let end = bound(&[&last.key[..], b"\0"].concat()).unwrap_or_default();
        let mut scan = Scan::new([Read::before((first.key.to_vec(), Some(end)), first.seq)]);
        let entries = scan.next(call, RUN_KEYS).await?.unwrap_or_default();

        let mut covered = run.len();
        if !scan.is_at_end() {
            let last_read = entries.last().map(|entry| &entry.key);
            covered = run.partition_point(|change| Some(&change.key) <= last_read);
        }
        self.is_sparse = covered <= entries.len() / 8;
        self.at += covered;

        let mut entries = entries.into_iter().peekable();
        let event = |change: &Change| {
            while entries.next_if(|entry| entry.key < change.key).is_some() {}
            let previous = entries.next_if(|entry| entry.key == change.key);
            self.filter.event(change, previous, self.oldest)
        };
        Ok(run[..covered].iter().filter_map(event).collect())
    }

    fn needs_previous(&self, change: &Change) -> bool {
        self.filter.needs_previous(change, self.oldest)
    }
}

impl Pages for EventPages {
    type Item = Event;

    async fn next(&mut self, call: &Call) -> Result<Option<Vec<Event>>, Status> {
        let all = Rc::clone(&self.changes);
        let changes = &all[self.at..self.end];
        match changes.first().map(|change| &change.kind) {
            None => return Ok(None),
            Some(ChangeKind::DeleteRange { end }) if self.filter.deletes => {
                return Box::pin(self.of_range(call, end)).await.map(Some);
            }
            Some(_) => {}
        }
        if let Some(run) = self.run(changes) {
            return Box::pin(self.of_run(call, run)).await.map(Some);
        }
        let most = match self.filter.prev_kv {
            true => MAX_TXN_READS.min(call.view().max_txn_ops),
            false => MAX_SCAN_ENTRIES,
        };
        let len = changes.iter().take(most).take_while(|change| !change.is_range_delete()).count();
        let changes = &changes[..len.max(1)];
        let mut previous = match self.filter.prev_kv {
            true => {
                let lacking = changes.iter().filter(|change| self.needs_previous(change));
                Box::pin(entries_before(call, lacking, false)).await?.into_iter()
            }
            false => Vec::new().into_iter(),
        };
        let mut events = Vec::with_capacity(changes.len());
        for change in changes {
            let needs_previous = self.needs_previous(change);
            let Some(previous) = (if needs_previous { previous.next() } else { Some(None) }) else {
                break;
            };
            self.at += 1;
            events.extend(self.filter.event(change, previous, self.oldest));
        }
        Ok(Some(events))
    }
}
