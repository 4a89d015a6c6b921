//! [`KeyBucket`]: writes the bucket `key`, which is ordered by revision, from scans by key.
//!
//! Only the tree must be in order, not its pages. A *large* record fills over half of a page. It
//! gets a leaf of its own, which is sent as soon as a scan finds it. *Small* records share leaves,
//! so they are sorted in memory, together with the page numbers of the large ones.
//!
//! ```text
//!  plan    scan ─▶ sort the lengths ─▶ the page size, the file's length, and the parts
//!  write   scan ─▶ all large records │ leaves and branches of part 1
//!          scan ─▶                     leaves and branches of part 2 …
//! ```
//!
//! A *part* is a range of places that fits in memory. If there would be many parts, the file gets
//! smaller pages, so that more records are large.

use super::download::Download;
use super::pinned::PinnedKeys;
use super::slots::{Earliest, Place, RUN_SLOTS, Slot, merge};
use super::tombstones::Tombstones;
use super::{REVISION_KEY_BYTES, revision_key};
use crate::Status;
use crate::bolt::{BoltWriter, PageSize};
use crate::call::Call;
use crate::messages::KeyValue;
use beachdb_base::SequenceNumber;
use prost::Message;

/// Up to this many parts, a file keeps the usual page size.
const FEW_PARTS: u64 = 3;

/// A slot with the page number of a large record, or with the offset of a small one in its part.
type Located = (Slot, u64);

/// The records from one place to the start of the next part.
#[derive(Default)]
struct Part {
    start: Place,
    records: usize,
    /// The total length of its small records.
    small_bytes: usize,
}

/// The plan of the bucket.
pub(super) struct KeyBucket<'a> {
    call: &'a Call,
    keys: PinnedKeys<'a>,
    tombstones: Tombstones,
    max_bytes: usize,
    page_size: PageSize,
    parts: Vec<Part>,
    /// The revision of the last record.
    last_change: SequenceNumber,
}

impl<'a> KeyBucket<'a> {
    /// Plans parts of at most `max_bytes`, and reports the lease of each key. Also returns a writer
    /// that has counted the bucket's pages.
    pub async fn plan(
        call: &'a Call,
        keys: PinnedKeys<'a>,
        tombstones: Tombstones,
        max_bytes: usize,
        mut note_lease: impl FnMut(u64),
    ) -> Result<(Self, BoltWriter), Status> {
        // The first scan also finds out how much each page size would have to sort.
        let mut earliest = Earliest::new(Place::default(), max_bytes);
        let (mut usual_bytes, mut least_bytes) = (0, 0);
        keys.scan(async |position, record| {
            let slot = slot_of(position, &record);
            earliest.offer(slot);
            usual_bytes += memory_bytes(slot, PageSize::USUAL) as u64;
            least_bytes += memory_bytes(slot, PageSize::LEAST) as u64;
            note_lease(record.lease as u64);
        })
        .await?;

        // Small pages can double the file, so they must at least halve the scans.
        let is_usual = usual_bytes <= (FEW_PARTS * max_bytes as u64).max(2 * least_bytes);
        let page_size = if is_usual { PageSize::USUAL } else { PageSize::LEAST };
        let last_change = SequenceNumber::ZERO;
        let mut bucket =
            Self { call, keys, tombstones, max_bytes, page_size, parts: Vec::new(), last_change };

        // The number of leaves depends on the order of the lengths.
        let mut counter = BoltWriter::counter(page_size);
        loop {
            let (slots, next) = earliest.finish();
            bucket.count(slots, &mut counter).await;

            let Some(start) = next else { break };
            earliest = Earliest::new(start, max_bytes);
            bucket.keys.scan(async |at, record| earliest.offer(slot_of(at, &record))).await?;
        }
        bucket.end(&mut counter, None).await?;
        Ok((bucket, counter))
    }

    /// Adds the next slots to the parts, and blank records of their lengths to `counter`.
    async fn count(&mut self, slots: Vec<Slot>, counter: &mut BoltWriter) {
        let blank = vec![0; self.page_size.bytes()];
        for (slot, number) in sorted(self.call, slots, |slot| slot.place()).await.zip(1_usize..) {
            let room = self.max_bytes.saturating_sub(memory_bytes(slot, self.page_size));
            if self.parts.last().is_none_or(|part| part.memory_bytes() > room) {
                self.parts.push(Part { start: slot.place(), ..Part::default() });
            }
            let part = self.parts.last_mut().expect("a part has room");
            part.records += 1;
            self.last_change = slot.revision;

            let key = revision_key(slot.place());
            if let Some(pages) = own_pages(slot, self.page_size) {
                let page = counter.count_pages(pages);
                counter.link_leaf(&key, page);
            } else {
                part.small_bytes += slot.bytes as usize;
                counter.put(key, &blank[..slot.bytes as usize]);
            }

            if number.is_multiple_of(RUN_SLOTS) {
                let_others_run(self.call).await;
            }
        }
    }

    pub const fn page_size(&self) -> PageSize {
        self.page_size
    }

    /// Writes the bucket with one scan for each part.
    pub async fn write(self, file: &mut BoltWriter, to: &mut Download<'_>) -> Result<(), Status> {
        // The memory is reserved once, so that no other call takes it between two parts.
        let _held = self.call.hold(self.parts.iter().map(Part::memory_bytes).max().unwrap_or(0));
        let first_large_page = file.next_page();
        for (number, part) in self.parts.iter().enumerate() {
            let end = self.parts.get(number + 1).map(|next| next.start);
            let mut slots = Vec::<Located>::with_capacity(part.records);
            let mut small = Vec::with_capacity(part.small_bytes);

            // Only the first scan sends the large records. The others derive the same page numbers.
            let mut page = first_large_page;
            let collect = async |position, record: KeyValue| {
                let slot = slot_of(position, &record);
                let place = slot.place();
                let is_in_part = place >= part.start && end.is_none_or(|end| place < end);
                if let Some(pages) = own_pages(slot, self.page_size) {
                    if number == 0 {
                        debug_assert_eq!(page, file.next_page());
                        file.write_own_leaf(&revision_key(place), &record.encode_to_vec());
                        to.send_batch(file).await;
                    }
                    if is_in_part {
                        slots.push((slot, page));
                    }
                    page += pages;
                } else if is_in_part {
                    slots.push((slot, small.len() as u64));
                    record.encode(&mut small).expect("a vector grows");
                }
            };
            self.keys.scan(collect).await?;
            if (slots.len(), small.len()) != (part.records, part.small_bytes) {
                return Err(Status::reads_differ());
            }

            // The tree needs the records in the order of their places.
            for (slot, at) in sorted(self.call, slots, |(slot, _)| slot.place()).await {
                let key = revision_key(slot.place());
                match own_pages(slot, self.page_size) {
                    Some(_) => file.link_leaf(&key, at),
                    None => file.put(key, &small[at as usize..][..slot.bytes as usize]),
                }
                to.send_batch(file).await;
            }
        }
        self.end(file, Some(to)).await
    }

    /// Ends the bucket with the deletes of its revision.
    async fn end(
        &self,
        file: &mut BoltWriter,
        mut to: Option<&mut Download<'_>>,
    ) -> Result<(), Status> {
        // Their positions follow those of all keys.
        let revision = self.keys.revision();
        let first = self.parts.iter().map(|part| part.records as u32).sum();
        let mut position: u32 = first;
        let add = async |key| {
            let filed_under = [&revision_key((revision, position))[..], b"t"].concat();
            file.put(filed_under, KeyValue { key, ..KeyValue::default() }.encode_to_vec());
            position += 1;
            if let Some(download) = &mut to {
                download.send_batch(file).await;
            }
        };
        self.tombstones.scan(&self.keys, add).await?;

        // etcdutl takes the file's revision from the last record, and itself writes an empty one.
        if self.last_change < revision && position == first {
            file.put(revision_key((revision, 0)), []);
        }
        file.end_bucket("key");
        Ok(())
    }
}

impl Part {
    const fn memory_bytes(&self) -> usize {
        self.records * size_of::<Located>() + self.small_bytes
    }
}

/// Sorts the items by their places, in short steps.
async fn sorted<T: Copy>(
    call: &Call,
    mut items: Vec<T>,
    place: impl Fn(&T) -> Place,
) -> impl Iterator<Item = T> {
    for run in items.chunks_mut(RUN_SLOTS) {
        run.sort_unstable_by_key(&place);
        let_others_run(call).await;
    }
    merge(items, place)
}

/// Only a request returns control to the event loop. Its result does not matter.
async fn let_others_run(call: &Call) {
    _ = call.last_seq(true).await;
}

fn slot_of(position: u32, record: &KeyValue) -> Slot {
    let bytes = record.encoded_len() as u32;
    Slot { revision: SequenceNumber(record.mod_revision as u64), position, bytes }
}

/// The pages of a large record's leaf; `None` for a small record.
const fn own_pages(slot: Slot, page_size: PageSize) -> Option<u64> {
    page_size.own_leaf_pages(REVISION_KEY_BYTES + slot.bytes as usize)
}

/// The memory of a record in its part.
const fn memory_bytes(slot: Slot, page_size: PageSize) -> usize {
    match own_pages(slot, page_size) {
        Some(_) => size_of::<Located>(),
        None => size_of::<Located>() + slot.bytes as usize,
    }
}
