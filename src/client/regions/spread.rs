//! Work that spans regions, and is done in one region after the other: scans, range deletes, and
//! bulk writes.

use super::{Regions, cross_region, no_region};
use crate::blocking::block_on;
use crate::core::scan::Page;
use crate::{ClientError, Written};
use beachdb_base::batch::{BatchError, BatchRef, Op, WriteBatch};
use beachdb_base::region::{KeyRange, Region, RegionMap};
use beachdb_base::{RegionId, SequenceNumber};
use beachdb_proto::{ErrorCode, ScanRange, ScanRequest};
use std::collections::BTreeMap;

impl Regions {
    /// The next page of a scan. `snapshots` has one entry for each region that the scan has read so
    /// far.
    pub(crate) fn scan_page(
        &mut self,
        request: &ScanRequest<'_>,
        is_stale: bool,
        snapshots: &mut Vec<(RegionId, SequenceNumber)>,
    ) -> Result<Page, ClientError> {
        let left = KeyRange {
            start: request.first_key().to_vec(),
            end: request.end_key().unwrap_or_default(),
        };
        let reverse = request.reverse;
        let named = request.snapshot;
        self.follow(
            |map| if reverse { map.owner_before(&left.end) } else { map.owner(&left.start) },
            |regions, region| {
                let snapshot = match snapshots.last() {
                    None => named,
                    Some((last, snapshot)) if *last == region => *snapshot,
                    Some(_) if named == SequenceNumber::ZERO => named,
                    Some(_) => {
                        return Err(cross_region(
                            "a revision belongs to one region, but the scan continues in another",
                        ));
                    }
                };
                let is_next_region = snapshots.last().is_none_or(|(last, _)| *last != region);

                let request = ScanRequest { snapshot, ..*request };
                let page = match regions.map.get(region).filter(|_| regions.is_fixed).cloned() {
                    Some(cluster) => regions.page_of_cluster(&cluster, &left, request, is_stale)?,
                    None => block_on(regions.client(region)?.core.read_page(&request, is_stale))?,
                };
                if is_next_region {
                    snapshots.push((region, page.0.snapshot));
                }
                Ok(page)
            },
        )
    }

    /// A separate cluster does not know its range, so the router ends its part of the scan.
    fn page_of_cluster(
        &mut self,
        cluster: &Region,
        left: &KeyRange,
        request: ScanRequest<'_>,
        is_stale: bool,
    ) -> Result<Page, ClientError> {
        let begins_here = if request.reverse {
            cluster.range.reaches(&left.end)
        } else {
            cluster.range.contains(&left.start)
        };
        if !begins_here && left.contains(&left.start) {
            return Err(no_region());
        }
        let part = left.overlap(&cluster.range).unwrap_or_else(|| left.clone());
        let range = ScanRange::Range { start: &part.start, end: &part.end };
        let request = ScanRequest { range, resume: b"", ..request };
        let mut page = block_on(self.client(cluster.id)?.core.read_page(&request, is_stale))?;
        if page.0.resume.is_none() && part != *left {
            page.0.resume = Some(if request.reverse { part.start } else { part.end });
        }
        Ok(page)
    }

    /// Deletes a range with one range delete per region, from the last region to the first. Returns
    /// the last of these writes. If only some regions were changed, the error is
    /// [`ClientError::Unknown`], and the call can be repeated.
    pub fn delete_range(&mut self, start: &[u8], end: &[u8]) -> Result<Written, ClientError> {
        let mut rest = end.to_vec();
        loop {
            let deleted = self.follow(
                |map| map.owner_before(&rest),
                |regions, region| {
                    let first = regions
                        .map
                        .get(region)
                        .map_or(start, |region| start.max(&region.range.start));
                    let first = first.to_vec();
                    let mut batch = WriteBatch::new();
                    batch.delete_range(&first, &rest)?;
                    let written = match regions.is_exactly_once {
                        true => regions.in_session(region, |session| session.write(&batch)),
                        false => regions.client(region)?.write(&batch),
                    };
                    Ok((first, written?))
                },
            );
            match deleted {
                Ok((first, written)) if first == start => return Ok(written),
                Ok((first, _)) => rest = first,
                Err(error) => return Err(if rest == end { error } else { in_part(&error) }),
            }
        }
    }

    /// Applies the puts and deletes of a batch with one batch per region. Returns the last of these
    /// writes. If only some regions were changed, the error is [`ClientError::Unknown`], and the
    /// call can be repeated.
    pub fn write_each(&mut self, batch: &WriteBatch) -> Result<Written, ClientError> {
        let mut parts = divide(&self.map, batch)?;
        let mut last = None;
        while let Some(part) = parts.pop() {
            let error = match self.write(&part) {
                Ok(written) => {
                    last = Some(written);
                    continue;
                }
                Err(error) => error,
            };
            // The refusal has improved the map.
            let smaller = divide(&self.map, &part)?;
            if error.code() != Some(ErrorCode::CrossRegion) || smaller.len() < 2 {
                return Err(if last.is_none() { error } else { in_part(&error) });
            }
            parts.extend(smaller);
        }
        Ok(last.ok_or(BatchError::Empty)?)
    }
}

/// One batch for each region that has keys of `batch`, with the operations in their order.
fn divide(map: &RegionMap, batch: &WriteBatch) -> Result<Vec<WriteBatch>, ClientError> {
    let batch = BatchRef::parse(batch.as_bytes())?;
    let refused =
        || cross_region("only puts and deletes without conditions can be divided among regions");
    if batch.has_conditions() {
        return Err(refused());
    }
    let mut parts: BTreeMap<Option<RegionId>, WriteBatch> = BTreeMap::new();
    for op in batch.ops() {
        let owner = |key| map.owner(key).map(|region| region.id);
        match op {
            Op::Put { key, value } => parts.entry(owner(key)).or_default().put(key, value)?,
            Op::Delete { key } => parts.entry(owner(key)).or_default().delete(key)?,
            _ => return Err(refused()),
        }
    }
    Ok(parts.into_values().collect())
}

fn in_part(error: &ClientError) -> ClientError {
    let cause = format!("it was applied in some regions, and then failed: {error}");
    ClientError::Unknown { endpoint: "(several regions)".to_owned(), cause, code: error.code() }
}
