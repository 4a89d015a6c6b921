//! All keys of a range or prefix at one moment, fetched page by page.

use crate::blocking::block_on;
use crate::core::scan::Pager;
use crate::{Client, ClientError, Regions, Staleness};
use beachdb_base::{RegionId, SequenceNumber};
use beachdb_proto::ScanEntry;

/// What to scan.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ScanOptions {
    /// The first key; empty = the first of all. Not used with a prefix.
    pub start: Vec<u8>,
    /// The first key past the range; empty = no end. Not used with a prefix.
    pub end: Vec<u8>,
    /// Every key that begins with this, instead of a range.
    pub prefix: Option<Vec<u8>>,
    /// Most entries in all; `None` = no limit.
    pub limit: Option<u64>,
    /// Leave the values out.
    pub keys_only: bool,
    /// By descending key, from the end of the range.
    pub reverse: bool,
    /// Read as of this sequence number; 0 = now.
    pub snapshot: SequenceNumber,
    /// Most entries in a page; 0 = the server's limit.
    pub page_entries: u32,
    /// Read the connected node's state, however old it is.
    pub stale: bool,
}

impl ScanOptions {
    /// Every key that begins with `prefix`.
    #[must_use]
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self { prefix: Some(prefix.as_ref().to_vec()), ..Self::default() }
    }

    /// The keys from `start` up to but excluding `end`. An empty bound means no limit.
    #[must_use]
    pub fn range(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Self {
        Self { start: start.as_ref().to_vec(), end: end.as_ref().to_vec(), ..Self::default() }
    }
}

/// An iterator over the entries of a scan, in ascending key order, or descending for a reverse
/// scan. All pages of a region show the read snapshot of its first page. Ends after an error;
/// `SNAPSHOT_TOO_OLD` means that the caller took longer than the server keeps an unused read
/// snapshot.
#[derive(Debug)]
pub struct Scan<'c> {
    source: Source<'c>,
    pager: Pager,
    /// Each region that was read, with its read snapshot.
    snapshots: Vec<(RegionId, SequenceNumber)>,
    staleness: Option<Staleness>,
}

#[derive(Debug)]
pub(super) enum Source<'c> {
    Client(&'c mut Client),
    Regions(&'c mut Regions),
}

impl<'c> Scan<'c> {
    pub(super) fn new(source: Source<'c>, options: ScanOptions) -> Self {
        let pager = Pager::new(options);
        let mut scan = Self { source, pager, snapshots: Vec::new(), staleness: None };
        if scan.pager.needs_page() {
            scan.fetch();
        }
        scan
    }

    /// The sequence number the scan reads at; 0 if a scan that began with "now" has no first
    /// page. With several regions, it is that of the last one so far.
    #[must_use]
    pub const fn snapshot(&self) -> SequenceNumber {
        match self.snapshots.as_slice() {
            [.., (_, last)] => *last,
            [] => self.pager.snapshot(),
        }
    }

    /// Each region that a scan of [`Regions`] has read so far, with its read snapshot. If there are
    /// several, the scan is not of one moment.
    #[must_use]
    pub fn snapshots(&self) -> &[(RegionId, SequenceNumber)] {
        &self.snapshots
    }

    /// Whether [`Scan::snapshot`] is that of all entries so far, and of those from
    /// [`Scan::resume_key`] on. It is not if the scan has reached another region.
    #[must_use]
    pub fn has_one_snapshot(&self) -> bool {
        let (Source::Regions(regions), [(region, _), later @ ..]) =
            (&self.source, &self.snapshots[..])
        else {
            return true;
        };
        let next = self.resume_key().and_then(|key| match self.pager.options().reverse {
            true => regions.map().owner_before(key),
            false => regions.map().owner(key),
        });
        later.is_empty() && next.is_none_or(|next| next.id == *region)
    }

    /// The age of the oldest state that the scan has read in any region. It is `None` without a
    /// first page, and if the scan is not stale.
    #[must_use]
    pub const fn staleness(&self) -> Option<Staleness> {
        self.staleness
    }

    /// Where the next page would begin; `None` when the range is exhausted. After the limit is
    /// reached, another scan can continue here. A reverse scan continues with the keys before it.
    /// Before the first call of `next`, the result has no meaning.
    #[must_use]
    pub fn resume_key(&self) -> Option<&[u8]> {
        self.pager.resume_key()
    }

    fn fetch(&mut self) {
        let regions_before = self.snapshots.len();
        let staleness = match &mut self.source {
            Source::Client(client) => block_on(self.pager.fetch(&mut client.core)),
            Source::Regions(regions) => {
                let is_stale = self.pager.options().stale;
                let outcome =
                    regions.scan_page(&self.pager.request(), is_stale, &mut self.snapshots);
                self.pager.accept(outcome)
            }
        };
        if self.snapshots.len() > regions_before || self.staleness.is_none() {
            self.staleness = older(self.staleness, staleness);
        }
    }
}

/// The older of two states. An unknown age counts as the oldest.
fn older(one: Option<Staleness>, other: Option<Staleness>) -> Option<Staleness> {
    [other, one].into_iter().flatten().max_by_key(|seen| seen.age_ms.unwrap_or(u64::MAX))
}

impl Iterator for Scan<'_> {
    type Item = Result<ScanEntry, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.pager.needs_page() {
            self.fetch();
        }
        self.pager.pop()
    }
}
