//! [`KeyBucket`]: writes the bucket `key`, which is ordered by revision, from scans by key.
//!
//! Only the tree must be in order, not its pages. A *large* record fills over half of a page. It
//! gets a leaf of its own, which is sent as soon as a scan finds it. *Small* records share leaves,
//! so they are sorted, together with the page numbers of the large ones.
//!
//! ```text
//!  plan    scan ─▶ sort the items ─▶ the file's length
//!  write   scan ─▶ all large records │ the sorted items ─▶ leaves and branches
//! ```
//!
//! Items that exceed the memory are sorted in a [temporary file](SpilledRuns). A full node must be
//! able to save a snapshot, too. So without disk space, each scan selects the next items that fit.

use super::download::Download;
use super::pinned::PinnedKeys;
use super::run::{Run, SortKey};
use super::spilled::SpilledRuns;
use super::tombstones::Tombstones;
use super::{REVISION_KEY_BYTES, revision_key};
use crate::Status;
use crate::bolt::{BoltWriter, FIRST_DATA_PAGE, own_leaf_pages};
use crate::call::{Call, MemoryReservation};
use crate::messages::KeyValue;
use beachdb_base::SequenceNumber;
use prost::Message;

/// The first byte of an item, before a small record or the page number of a large one.
const SMALL: u8 = 0;
const LARGE: u8 = 1;

/// Where the sorted items come from.
enum Sorted<'a> {
    InMemory(Run),
    Spilled(SpilledRuns<'a>),
    ByScans,
}

/// The plan of the bucket.
pub(super) struct KeyBucket<'a> {
    call: &'a Call,
    keys: PinnedKeys<'a>,
    tombstones: Tombstones,
    max_bytes: usize,
    sorted: Sorted<'a>,
    /// The pages of all large records.
    large_pages: u64,
    _held: MemoryReservation,
}

impl<'a> KeyBucket<'a> {
    /// Sorts the items in `max_bytes` of memory, and reports the lease of each key.
    pub async fn plan(
        call: &'a Call,
        keys: PinnedKeys<'a>,
        tombstones: Tombstones,
        max_bytes: usize,
        mut note_lease: impl FnMut(u64),
    ) -> Result<Self, Status> {
        let (mut run, mut spilled) = (Run::default(), Ok(SpilledRuns::new(call)));
        let collect = async |sort_key, item: &[u8], lease| {
            note_lease(lease);
            if run.memory_bytes() >= max_bytes {
                spill(call, &mut run, &mut spilled).await;
            }
            if spilled.is_ok() {
                run.push(sort_key, item);
            }
        };
        let large_pages = scan_items(&keys, collect).await?;

        let (sorted, bytes) = if spilled.as_ref().is_ok_and(SpilledRuns::is_empty) {
            run.sort(call).await;
            let bytes = run.memory_bytes();
            (Sorted::InMemory(run), bytes)
        } else {
            spill(call, &mut run, &mut spilled).await;
            drop(run);
            let reduce = async |mut runs: SpilledRuns<'a>| {
                runs.reduce(max_bytes).await.map(|bytes| (Sorted::Spilled(runs), bytes))
            };
            async { reduce(spilled?).await }.await.unwrap_or_else(|Status { message, .. }| {
                log::warn!("etcd: sorting by repeated scans, which is slow reason={message:?}");
                (Sorted::ByScans, max_bytes)
            })
        };
        Ok(Self { call, keys, tombstones, max_bytes, sorted, large_pages, _held: call.hold(bytes) })
    }

    /// Writes the first bucket of the file. Without a download, `file` only counts the pages.
    pub async fn write(
        &self,
        file: &mut BoltWriter,
        mut to: Option<&mut Download<'_>>,
    ) -> Result<(), Status> {
        self.write_large(file, to.as_deref_mut()).await?;

        let (mut records, mut last_change) = (0, SequenceNumber::ZERO);
        let mut add = async |sort_key: SortKey, item: &[u8]| {
            match item.split_first() {
                Some((&LARGE, page)) => {
                    let page = u64::from_be_bytes(page.try_into().expect("it is a page number"));
                    file.link_leaf(&revision_key(sort_key), page);
                }
                _ => file.put(revision_key(sort_key), &item[1..]),
            }
            (records, last_change) = (records + 1, sort_key.0);
            if let Some(download) = &mut to {
                download.send_batch(file).await;
            }
        };
        match &self.sorted {
            Sorted::InMemory(run) => run.visit(self.call, &mut add).await,
            Sorted::Spilled(runs) => runs.visit(&mut add).await?,
            Sorted::ByScans => self.visit_by_scans(&mut add).await?,
        }

        // The deletes of the last revision follow all keys.
        let revision = self.keys.revision();
        let mut position: u32 = records;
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
        if last_change < revision && position == records {
            file.put(revision_key((revision, 0)), []);
        }
        file.end_bucket("key");
        Ok(())
    }

    async fn write_large(
        &self,
        file: &mut BoltWriter,
        to: Option<&mut Download<'_>>,
    ) -> Result<(), Status> {
        let Some(download) = to.filter(|_| self.large_pages > 0) else {
            file.count_pages(self.large_pages);
            return Ok(());
        };
        let write = async |position, record: KeyValue| {
            if own_pages(&record).is_some() {
                let key = revision_key(sort_key_of(position, &record));
                file.write_own_leaf(&key, &record.encode_to_vec());
                download.send_batch(file).await;
            }
        };
        self.keys.scan(write).await?;
        let is_as_planned = file.next_page() == FIRST_DATA_PAGE + self.large_pages;
        if is_as_planned { Ok(()) } else { Err(Status::reads_differ()) }
    }

    async fn visit_by_scans(
        &self,
        visit: &mut impl AsyncFnMut(SortKey, &[u8]),
    ) -> Result<(), Status> {
        let (mut run, mut next) = (Run::default(), Some(SortKey::default()));
        while let Some(start) = next.take() {
            let select = async |sort_key, item: &[u8], _| {
                if sort_key >= start && next.is_none_or(|end| sort_key < end) {
                    run.push(sort_key, item);
                    if run.memory_bytes() > self.max_bytes {
                        next = Some(run.drop_latest());
                    }
                }
            };
            scan_items(&self.keys, select).await?;
            run.sort(self.call).await;
            run.visit(self.call, visit).await;
            run.clear();
        }
        Ok(())
    }
}

/// Moves a run to the temporary file. A failure removes that file.
async fn spill(call: &Call, run: &mut Run, spilled: &mut Result<SpilledRuns<'_>, Status>) {
    if let Ok(runs) = spilled {
        run.sort(call).await;
        if let Err(status) = runs.add(run).await {
            *spilled = Err(status);
        }
    }
    run.clear();
}

/// Visits the item and the lease of each key. Returns the pages of the large records.
async fn scan_items(
    keys: &PinnedKeys<'_>,
    mut visit: impl AsyncFnMut(SortKey, &[u8], u64),
) -> Result<u64, Status> {
    let (mut large_pages, mut item) = (0, Vec::new());
    keys.scan(async |position, record| {
        item.clear();
        if let Some(pages) = own_pages(&record) {
            item.push(LARGE);
            item.extend((FIRST_DATA_PAGE + large_pages).to_be_bytes());
            large_pages += pages;
        } else {
            item.push(SMALL);
            record.encode(&mut item).expect("a vector grows");
        }
        visit(sort_key_of(position, &record), &item, record.lease as u64).await;
    })
    .await?;
    Ok(large_pages)
}

const fn sort_key_of(position: u32, record: &KeyValue) -> SortKey {
    (SequenceNumber(record.mod_revision as u64), position)
}

/// The pages of a large record's leaf; `None` for a small record.
fn own_pages(record: &KeyValue) -> Option<u64> {
    own_leaf_pages(REVISION_KEY_BYTES + record.encoded_len())
}
