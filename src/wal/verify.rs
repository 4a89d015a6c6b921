//! [`LogCheck`]: reads every record of a log that is in use, in bounded steps, and changes nothing.
//!
//! An older segment must be valid up to the point where the next one takes over. The newest must be
//! valid up to its highest watermark, after which a write may be in flight.
//!
//! The writer may release or recycle a segment while it is read. Damage is therefore reported only
//! if the segment is still part of the log, and rereading it from the start fails too.

use super::Options;
use super::error::WalError;
use super::format::{LogKind, LogPos, RecordFault};
use super::lost_end::CleanEnds;
use super::recovery::{Chain, ChainSegment};
use super::segment::{ScanEnd, SegmentReader, Watermark};
use beachdb_env::Disk;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

/// How often reading a segment, or the list of segments, must fail before the error is reported.
const READINGS: u32 = 3;

/// A verification of a log that proceeds in bounded steps.
pub struct LogCheck {
    disk: Arc<dyn Disk>,
    options: Options,
    clean_ends: CleanEnds,
    left: VecDeque<ChainSegment>,
    current: Option<SegmentReader>,
    newest: Option<Newest>,
    readings: u32,
    /// Segments read.
    pub segments: u64,
    /// Bytes read.
    pub bytes: u64,
}

/// How far the newest segment was read, whose end is judged by its watermarks.
#[derive(Clone, Copy)]
struct Newest {
    watermark: Watermark,
    /// Why the records end, and the offset at which the search for later groups resumes.
    end: Option<(RecordFault, u64)>,
}

impl LogCheck {
    /// Starts a check of the segments that are now in `dir`. The owner needs no data below the
    /// index `needed_from`.
    pub fn new(
        disk: Arc<dyn Disk>,
        kind: LogKind,
        dir: PathBuf,
        needed_from: u64,
    ) -> Result<Self, WalError> {
        // The clean end is read first, so that it cannot be newer than the list of segments.
        let clean_ends = CleanEnds::read(&*disk, &dir)?;
        let options = Options { needed_from, ..Options::new(kind, dir) };
        let mut reading = 1;
        let left = loop {
            match Chain::of(&*disk, &options) {
                // A segment may have been released between the list of names and the look at its
                // header.
                Err(_) if reading < READINGS => reading += 1,
                chain => break chain?.segments.into(),
            }
        };
        Ok(Self {
            disk,
            options,
            clean_ends,
            left,
            current: None,
            newest: None,
            readings: 0,
            segments: 0,
            bytes: 0,
        })
    }

    /// Reads about `max_bytes` more. Returns whether the check is complete.
    ///
    /// # Errors
    /// What is wrong with a segment. The next step goes on with the one after it.
    pub fn step(&mut self, max_bytes: u64) -> Result<bool, WalError> {
        let Some(segment) = self.left.front().cloned() else { return Ok(true) };
        match self.read(&segment, max_bytes) {
            Ok(false) => return Ok(false),
            Ok(true) => self.segments += 1,
            Err(error) => {
                self.current = None;
                self.newest = None;
                self.readings += 1;
                // If the directory cannot be read either, assume that the segment is still in use.
                let still_there = self.is_in_use(&segment).unwrap_or(true);
                if still_there && self.readings < READINGS {
                    return Ok(false);
                }
                self.next();
                return if still_there { Err(error) } else { Ok(self.left.is_empty()) };
            }
        }
        self.next();
        Ok(self.left.is_empty())
    }

    fn next(&mut self) {
        self.left.pop_front();
        self.current = None;
        self.newest = None;
        self.readings = 0;
    }

    /// Whether the log still has a segment with the same header.
    fn is_in_use(&self, segment: &ChainSegment) -> Result<bool, WalError> {
        let chain = Chain::of(&*self.disk, &self.options)?;
        Ok(chain.segments.iter().any(|now| now.header == segment.header))
    }

    /// Whether the segment was read to its end.
    fn read(&mut self, segment: &ChainSegment, max_bytes: u64) -> Result<bool, WalError> {
        let mut reader = match self.current.take() {
            Some(reader) => reader,
            None => segment.reader(&*self.disk)?,
        };
        let Some(limit) = segment.limit else {
            return self.read_newest(segment, reader, max_bytes);
        };
        let start = reader.offset();
        while reader.offset() < limit {
            if reader.offset() - start >= max_bytes {
                self.bytes += reader.offset() - start;
                self.current = Some(reader);
                return Ok(false);
            }
            reader.expect_record()?;
        }
        self.bytes += reader.offset() - start;
        Ok(true)
    }

    /// Reads the newest segment, like [`Self::read`]. After the records, it searches the rest of
    /// the file for higher watermarks.
    fn read_newest(
        &mut self,
        segment: &ChainSegment,
        mut reader: SegmentReader,
        max_bytes: u64,
    ) -> Result<bool, WalError> {
        let header = reader.header();
        let group = LogPos::new(header.id, 0);
        let durable_to = LogPos::new(header.id, header.born_durable_to);
        let watermark = Watermark { group, durable_to };
        let Newest { mut watermark, mut end } =
            self.newest.unwrap_or(Newest { watermark, end: None });
        let start = reader.offset();
        // A watermark never exceeds its group's position, so only groups after the end matter.
        while end.is_none() && reader.offset() - start < max_bytes {
            if let Err(fault) = reader.next_record()? {
                end = Some((fault, reader.offset()));
            }
        }
        self.bytes += reader.offset() - start;
        if let Some((fault, from)) = end {
            let until = from.saturating_add(max_bytes);
            let looked_to = reader.raise_watermark(&mut watermark, from, until)?;
            if until >= reader.file_len() {
                let end = ScanEnd { end: reader.offset(), fault, watermark };
                // Data that was missing during the read may exist now, because the writer
                // continues.
                let mut again = segment.reader(&*self.disk)?;
                again.seek(end.end);
                if end.is_damage() && again.next_record()?.is_ok() {
                    again.seek(end.end);
                    self.newest = Some(Newest { watermark, end: None });
                    self.current = Some(again);
                    return Ok(false);
                }
                self.clean_ends.check(&reader, &end)?;
                return end.check(reader.path()).map(|()| true);
            }
            end = Some((fault, looked_to));
        }
        self.newest = Some(Newest { watermark, end });
        self.current = Some(reader);
        Ok(false)
    }
}
