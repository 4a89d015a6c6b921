//! Reads the records of a log from a simulated disk, with the reader that recovery uses.

use beachdb_env::sim::SimDisk;
use beachdb_wal::recovery::Chain;
use beachdb_wal::{LogKind, RecordFault, RecordKind, record_bytes};
use std::ops::Range;
use std::path::PathBuf;

/// One file of a log.
pub struct Segment {
    pub path: PathBuf,
    /// Its valid data records.
    pub records: Vec<Record>,
    /// Why the reader has stopped. `None` if the next segment continues the log.
    pub fault: Option<RecordFault>,
}

/// A data record.
pub struct Record {
    pub index: u64,
    /// Its offsets in the file, including the header.
    pub bytes: Range<usize>,
    pub payload: Vec<u8>,
}

/// The segments of the log in `dir`, oldest first.
pub fn read(disk: &SimDisk, kind: LogKind, dir: &str) -> Vec<Segment> {
    // A copy of the disk is readable even while its machine is down.
    let disk = disk.fork(0);
    disk.restart();
    let chain = Chain::read(&disk, kind, dir.as_ref(), 0).expect("the log exists");

    let mut segments = Vec::new();
    for file in chain.segments {
        let mut reader = file.reader(&disk).expect("the segment opens");
        let mut segment = Segment { path: file.path, records: Vec::new(), fault: None };

        while segment.fault.is_none() && reader.offset() < file.limit.unwrap_or(u64::MAX) {
            match reader.next_record().expect("the disk works") {
                Ok(record) if record.kind == RecordKind::Data => {
                    let start = record.pos.offset() as usize;
                    let bytes = start..start + record_bytes(record.payload.len());
                    let payload = record.payload.to_vec();
                    segment.records.push(Record { index: record.index, bytes, payload });
                }
                Ok(_) => {}
                Err(fault) => segment.fault = Some(fault),
            }
        }
        segments.push(segment);
    }
    segments
}
