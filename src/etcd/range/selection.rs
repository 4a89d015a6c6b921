//! The entries of a range that needs more than one reply of the node.
//!
//! [`Scan`] reads them by ascending key, and [`Selection`] applies the filters, the order, and the
//! limit. Both hold a bounded number of entries. If a sorted result exceeds this bound, the range
//! is scanned once for each part of the result.
//!
//! The node's pager fills one reply from slices of the storage. This module is a client of it: each
//! page is a new command, which the node authorizes and queues like any other. So the node keeps no
//! cursor while a slow client receives a long response.

use super::{
    MAX_RANGE_BYTES, RangePage, Read, after, is_filtered, is_selected, is_sorted, limit,
    memory_bytes, order, selected,
};
use crate::call::{Call, MemoryReservation};
use crate::codec::{PagedList, Pages, list_bytes};
use crate::messages::{KeyValue, RangeRequest, RangeResponse};
use crate::{Code, Status};
use beachdb_base::limits::WIRE_SNAPSHOT_TTL_MS;
use beachdb_base::txn::Entry;
use std::rc::Rc;

/// The intended size of a further page.
const PAGE_BYTES: usize = 512 << 10;

/// A cursor over ascending, disjoint ranges. Each range has its own revision.
#[derive(Clone)]
pub(crate) struct Scan {
    parts: Rc<[Read]>,
    /// The current part, and the key at which it continues.
    at: usize,
    resume: Option<Vec<u8>>,
    /// The entries of the next page, estimated from the previous one.
    page_entries: usize,
}

impl Scan {
    pub fn new(parts: impl Into<Rc<[Read]>>) -> Self {
        Self { parts: parts.into(), at: 0, resume: None, page_entries: usize::MAX }
    }

    pub fn is_at_end(&self) -> bool {
        self.at == self.parts.len()
    }

    /// Moves the cursor past the entries.
    fn skip(&mut self, entries: &[Entry]) {
        let Some(last) = entries.last() else { return };
        self.page_entries = (PAGE_BYTES * entries.len()).div_ceil(memory_bytes(entries));
        let next = after(last);
        let is_passed = |part: &&Read| match &part.keys {
            (key, None) => *key < next,
            (_, Some(end)) => !end.is_empty() && *end <= next,
        };
        self.at += self.parts[self.at..].iter().take_while(is_passed).count();
        // No key follows the greatest possible one.
        if super::bound(&next).is_none() {
            self.at = self.parts.len();
        }
        self.resume = Some(next);
    }

    /// The next page, with at most `most` entries; `None` after the last one.
    pub async fn next(&mut self, call: &Call, most: usize) -> Result<Option<Vec<Entry>>, Status> {
        let Some(mut read) = self.parts.get(self.at).cloned() else { return Ok(None) };
        read.limit = self.page_entries.min(most);
        read.count = false;
        if let Some(resume) = self.resume.as_ref().filter(|resume| **resume > read.keys.0) {
            read.keys.0.clone_from(resume);
        }

        // The response has begun, so a page waits for as long as its revision stays pinned.
        let until = call.now().plus(WIRE_SNAPSHOT_TTL_MS * 1_000_000);
        let page = loop {
            // This node has applied the revision, so a stale read is exact.
            match read.page(&call.with_new_deadline(), true).await {
                Err(status) if status.is_overload() && call.now() < until => call.sleep().await,
                result => break result?.0,
            }
        };
        let next_part = self.at + 1;
        self.skip(&page.entries);
        if !page.more {
            self.at = self.at.max(next_part);
        }
        Ok(Some(page.entries))
    }
}

/// A cursor over the entries that a Range returns.
#[derive(Clone)]
pub(crate) struct Selection {
    request: Rc<RangeRequest>,
    start: Scan,
    scan: Scan,
    /// A page that was read before the scan.
    first: Option<Vec<Entry>>,
    /// How many more entries the limit allows.
    left: usize,
    /// The last entry that a sort has returned.
    last: Option<Entry>,
    /// The keys that the scan has seen, and those that have passed the filters.
    seen: u64,
    matched: u64,
    /// The number of all keys, if the scan need not count them.
    count: Option<u64>,
    /// The transaction has changed keys, so its response must not be refused for its size.
    is_owed: bool,
    is_done: bool,
}

impl Selection {
    /// Continues a read of `parts` after its first page.
    pub fn new(request: &RangeRequest, parts: Vec<Read>, first: RangePage, is_owed: bool) -> Self {
        let mut start = Scan::new(parts);
        let mut scan = start.clone();
        scan.skip(&first.entries);
        if !first.more {
            scan.at = scan.parts.len();
        }
        start.page_entries = scan.page_entries;
        Self {
            request: Rc::new(request.clone()),
            start,
            scan,
            first: Some(first.entries),
            left: if request.count_only { 0 } else { limit(request) },
            last: None,
            seen: 0,
            matched: 0,
            count: first.count,
            is_owed,
            is_done: false,
        }
    }

    /// Whether an unsorted selection has returned its last page.
    pub fn is_at_end(&self) -> bool {
        self.scan.is_at_end() || self.left == 0 && self.count.is_some()
    }

    /// The response without header and entries. It is valid after the last page.
    pub fn summary(&self) -> RangeResponse {
        let count = self.count.unwrap_or(self.seen);
        let matched = if is_filtered(&self.request) { self.matched } else { count };
        let more = !self.request.count_only && matched > limit(&self.request) as u64;
        RangeResponse { count: count as i64, more, ..RangeResponse::default() }
    }

    /// Reads all entries. If they exceed the memory of a response, it only measures them, and
    /// returns a list that reads them again. `held` counts the memory of the whole response.
    pub async fn complete(
        mut self,
        call: &Call,
        held: &mut MemoryReservation,
    ) -> Result<(RangeResponse, Option<PagedList<Self>>), Status> {
        if !self.is_owed {
            call.admit(held.add(0) + if is_sorted(&self.request) { PAGE_BYTES } else { 0 })?;
        }
        let left = self.left;
        let mut kept = Some((Vec::new(), call.hold(0)));
        let mut bytes = 0;
        while let Some(page) = self.next(call).await? {
            let page_bytes = list_bytes(&page);
            bytes += page_bytes;
            let Some((kvs, own)) = &mut kept else { continue };
            let own_bytes = own.add(page_bytes as usize + size_of_val(&page[..]));
            kvs.extend(page);
            let fits = held.add(0) + own_bytes <= MAX_RANGE_BYTES && call.may_collect(own_bytes);
            kept.take_if(|_| own_bytes > 0 && !fits);
        }
        let summary = self.summary();
        if let Some((kvs, mut own)) = kept {
            held.add(own.add(0));
            return Ok((RangeResponse { kvs, ..summary }, None));
        }
        let scan = self.start.clone();
        let count = Some(summary.count as u64);
        let pages = Self { scan, left, last: None, count, is_done: false, ..self };
        Ok((summary, Some(PagedList { pages, bytes })))
    }

    /// The next page of the scan, without the entries that the filters exclude.
    async fn matching(&mut self, call: &Call) -> Result<Option<Vec<Entry>>, Status> {
        let is_plain = !is_filtered(&self.request) && !is_sorted(&self.request);
        let most = if is_plain && self.left > 0 { self.left } else { usize::MAX };
        let page = match self.first.take() {
            Some(first) => Some(first),
            None => self.scan.next(call, most).await?,
        };
        let Some(mut page) = page else { return Ok(None) };
        self.seen += page.len() as u64;
        page.retain(|entry| is_selected(&self.request, entry));
        self.matched += page.len() as u64;
        Ok(Some(page))
    }

    /// Scans the whole range, and returns the first entries after the last returned one, in order.
    async fn sorted(&mut self, call: &Call) -> Result<Vec<Entry>, Status> {
        let request = Rc::clone(&self.request);
        let order = |a: &Entry, b: &Entry| order(&request, a, b);
        self.seen = 0;
        self.matched = 0;
        let mut best = Vec::new();
        let mut held = call.hold(0);
        let mut all_bytes = 0;
        // The first entry that was dropped. All entries after it are dropped, too.
        let mut dropped: Option<Entry> = None;
        while let Some(mut page) = self.matching(call).await? {
            all_bytes += page.iter().map(Entry::reply_bytes).sum::<usize>();
            if all_bytes > MAX_RANGE_BYTES && request.limit <= 0 && !self.is_owed {
                let why =
                    "a sort of more than 64 MiB needs a limit; set one, or sort by ascending key";
                return Err(Status::own(Code::ResourceExhausted, why));
            }
            page.retain(|entry| {
                self.last.as_ref().is_none_or(|last| order(last, entry).is_lt())
                    && dropped.as_ref().is_none_or(|dropped| order(entry, dropped).is_lt())
            });
            let mut bytes = held.add(memory_bytes(&page));
            best.extend(page);
            loop {
                let fits = bytes <= MAX_RANGE_BYTES && call.may_sort(bytes);
                let is_full = bytes > PAGE_BYTES && best.len() > 1 && !fits;
                if !is_full && best.len() / 2 < self.left {
                    break;
                }
                let keep = self.left.min(best.len() / 2);
                dropped = Some(best.select_nth_unstable_by(keep, order).1.clone());
                best.truncate(keep);
                bytes = memory_bytes(&best);
                held = call.hold(bytes);
            }
        }
        best.sort_unstable_by(order);
        self.is_done = dropped.is_none();
        self.last = best.last().filter(|_| !self.is_done).cloned();
        self.scan = self.start.clone();
        self.count = Some(self.seen);
        Ok(best)
    }
}

impl Pages for Selection {
    type Item = KeyValue;

    async fn next(&mut self, call: &Call) -> Result<Option<Vec<KeyValue>>, Status> {
        if self.is_done || self.left == 0 && self.count.is_some() {
            return Ok(None);
        }
        let page = match is_sorted(&self.request) && self.left > 0 {
            true => Some(self.sorted(call).await?),
            false => self.matching(call).await?,
        };
        let Some(mut page) = page else { return Ok(None) };
        page.truncate(self.left);
        self.left -= page.len();
        Ok(Some(selected(&self.request, page)))
    }
}
