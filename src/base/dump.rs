//! The flight recorder's events as bytes: what a node writes to `trace-NODE-N.btrace`, and answers
//! to TRACE.
//!
//! Layout: `proto-spec/trace.md`.
//!
//! Each record has its own checksum, so the complete records of a truncated file remain readable,
//! for example after a full disk or a crash.

use super::checksum::crc32c;
use super::recorder::{TraceEvent, TraceRecord};
use super::{Nanos, NodeId};
use byteorder::{BigEndian, ByteOrder};

const MAGIC: &[u8; 8] = b"BEACHTRC";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 64;
const RECORD_BYTES: usize = 48;
/// The offset of the checksum in a header, and in a record.
const HEADER_CRC_AT: usize = 12;
const RECORD_CRC_AT: usize = 20;

/// Why there is a dump.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum DumpReason {
    /// `beachctl trace dump`.
    Asked = 0,
    /// SIGUSR1.
    Signal = 1,
    /// The process panicked.
    Panic = 2,
    /// Too many requests took too long.
    SlowRequests = 3,
}

impl DumpReason {
    const ALL: [Self; 4] = [Self::Asked, Self::Signal, Self::Panic, Self::SlowRequests];

    /// For people.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Asked => "asked for",
            Self::Signal => "SIGUSR1",
            Self::Panic => "panic",
            Self::SlowRequests => "slow requests",
        }
    }
}

/// The node and the time of a dump.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DumpHeader {
    /// The node.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: u64,
    /// When the dump was made, on the clock of the events.
    pub at: Nanos,
    /// The time of day at the same moment: nanoseconds since 1970, by the machine's clock.
    pub wall_ns: u64,
    /// Why it was made.
    pub reason: DumpReason,
    /// The number of events since the process started, including those that the ring has
    /// overwritten.
    pub recorded: u64,
}

impl DumpHeader {
    /// The time of day of an event: nanoseconds since 1970.
    #[must_use]
    pub const fn wall_of(&self, at: Nanos) -> u64 {
        self.wall_ns.saturating_sub(self.at.since(at))
    }
}

/// A dump that was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Dump {
    /// The node and the time of the dump.
    pub header: DumpHeader,
    /// The events, oldest first.
    pub records: Vec<TraceRecord>,
    /// What is wrong after the readable events, if anything.
    pub fault: Option<String>,
}

/// Why bytes are no dump.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum DumpError {
    /// It does not begin as one.
    #[error(
        "not a flight recorder dump: the file does not begin with BEACHTRC and a 64-byte header"
    )]
    NotADump,
    /// A version that this code does not know.
    #[error(
        "the dump has format version {found}, this program reads version {VERSION}; use a newer version of this \
        program"
    )]
    NewerVersion { found: u32 },
    #[error("the header is damaged: {what}")]
    Damaged { what: &'static str },
}

/// Encodes what the ring holds.
#[must_use]
pub fn encode(header: &DumpHeader, records: &[TraceRecord]) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES + records.len() * RECORD_BYTES];
    let (head, body) = out.split_at_mut(HEADER_BYTES);
    head[..8].copy_from_slice(MAGIC);
    BigEndian::write_u32(&mut head[8..], VERSION);
    let words =
        [header.node.0, header.incarnation, header.at.0, header.wall_ns, 0, header.recorded];
    BigEndian::write_u64_into(&words, &mut head[16..]);
    BigEndian::write_u32(&mut head[48..], records.len() as u32);
    BigEndian::write_u32(&mut head[52..], header.reason as u32);
    seal(head, HEADER_CRC_AT);
    for (record, row) in records.iter().zip(body.as_chunks_mut::<RECORD_BYTES>().0) {
        let (kind, numbers) = record.event.to_numbers();
        BigEndian::write_u64_into(
            &[record.number, record.at.0, u64::from(kind) << 32],
            &mut row[..24],
        );
        BigEndian::write_u64_into(&numbers, &mut row[24..]);
        seal(row, RECORD_CRC_AT);
    }
    out
}

fn seal(row: &mut [u8], crc_at: usize) {
    let crc = crc32c(row);
    BigEndian::write_u32(&mut row[crc_at..], crc);
}

/// Whether the checksum is that of the row with this field zero.
fn is_sound(row: &[u8], crc_at: usize) -> bool {
    let mut bare = [0; HEADER_BYTES];
    let bare = &mut bare[..row.len()];
    bare.copy_from_slice(row);
    bare[crc_at..crc_at + 4].fill(0);
    crc32c(bare) == BigEndian::read_u32(&row[crc_at..])
}

/// Decodes a dump up to its first damaged record.
pub fn decode(bytes: &[u8]) -> Result<Dump, DumpError> {
    let Some((head, body)) = bytes.split_at_checked(HEADER_BYTES) else {
        return Err(DumpError::NotADump);
    };
    if !head.starts_with(MAGIC) {
        return Err(DumpError::NotADump);
    }
    let found = BigEndian::read_u32(&head[8..]);
    if found > VERSION {
        return Err(DumpError::NewerVersion { found });
    }
    if found != VERSION || !is_sound(head, HEADER_CRC_AT) {
        return Err(DumpError::Damaged { what: "its checksum does not match" });
    }
    let mut words = [0; 6];
    BigEndian::read_u64_into(&head[16..], &mut words);
    let count = (words[4] >> 32) as usize;
    let reason = words[4] as u32 as usize;
    let Some(reason) = DumpReason::ALL.get(reason).copied() else {
        return Err(DumpError::Damaged { what: "the reason for the dump is unknown" });
    };
    let header = DumpHeader {
        node: NodeId(words[0]),
        incarnation: words[1],
        at: Nanos(words[2]),
        wall_ns: words[3],
        reason,
        recorded: words[5],
    };
    let rows = body.as_chunks::<RECORD_BYTES>().0.iter().map(|row| row.as_slice());
    let good = rows.take(count).take_while(|row| is_sound(row, RECORD_CRC_AT));
    let records: Vec<TraceRecord> = good.map(record).collect();
    let end = HEADER_BYTES + records.len() * RECORD_BYTES;
    let fault = if records.len() < count {
        let got = records.len();
        let len = bytes.len();
        Some(format!(
            "{got} of {count} events can be read: the dump is truncated or damaged at byte {end} of {len}"
        ))
    } else if end < bytes.len() {
        Some(format!("{} bytes after the last event", bytes.len() - end))
    } else {
        None
    };
    Ok(Dump { header, records, fault })
}

fn record(row: &[u8]) -> TraceRecord {
    let mut words = [0; 6];
    BigEndian::read_u64_into(row, &mut words);
    let [number, at, kind, numbers @ ..] = words;
    let event = TraceEvent::from_numbers((kind >> 32) as u32, numbers);
    TraceRecord { number, at: Nanos(at), event }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> DumpHeader {
        DumpHeader {
            node: NodeId(2),
            incarnation: 0xab,
            at: Nanos(9_000),
            wall_ns: 1_797_613_200_000_000_000,
            reason: DumpReason::Signal,
            recorded: 2,
        }
    }

    fn dump() -> Vec<u8> {
        let events = [
            TraceEvent::RoleChange { term: 3, role: "leader", leader: 2 },
            TraceEvent::LogSync { records: 5, bytes: 999, ns: 41_000_000 },
        ];
        let record = |(number, event)| TraceRecord { number, at: Nanos(100 + number), event };
        encode(&header(), &(0..).zip(events).map(record).collect::<Vec<_>>())
    }

    #[test]
    fn what_is_encoded_is_decoded_and_has_one_spelling() {
        let bytes = dump();
        let dump = decode(&bytes).unwrap();
        assert_eq!(dump.header, header());
        assert_eq!((dump.records.len(), &dump.fault), (2, &None));
        assert_eq!(
            dump.records[1].event,
            TraceEvent::LogSync { records: 5, bytes: 999, ns: 41_000_000 }
        );
        assert_eq!(encode(&dump.header, &dump.records), bytes);
    }

    #[test]
    fn of_a_file_that_was_cut_short_all_that_is_there_is_read() {
        let bytes = dump();
        for len in 0..bytes.len() {
            match decode(&bytes[..len]) {
                Ok(dump) => {
                    assert_eq!(dump.records.len(), (len - HEADER_BYTES) / RECORD_BYTES);
                    assert!(dump.fault.is_some(), "{len}");
                }
                Err(error) => assert_eq!((error, len < HEADER_BYTES), (DumpError::NotADump, true)),
            }
        }
    }

    /// Its bytes were made by a separate encoder.
    #[test]
    fn the_example_of_the_page_is_what_the_codec_says() {
        let page = include_str!("../../proto-spec/trace.md");
        let (_, example) = page.split_once("## Example").expect("an example");
        let rows = example.lines().filter_map(|line| line.get(10..33));
        let byte = |hex: &str| u8::from_str_radix(hex, 16).ok();
        let row = |row: &str| row.split(' ').map(byte).collect::<Option<Vec<u8>>>();
        let bytes: Vec<u8> = rows.filter_map(row).flatten().collect();
        let dump = decode(&bytes).unwrap();
        assert_eq!(
            (dump.header.node, dump.header.reason, &dump.fault),
            (NodeId(2), DumpReason::Signal, &None)
        );
        let events: Vec<TraceEvent> = dump.records.iter().map(|record| record.event).collect();
        let expected = [
            TraceEvent::RoleChange { term: 3, role: "leader", leader: 2 },
            TraceEvent::LogSync { records: 5, bytes: 999, ns: 41_000_000 },
        ];
        assert_eq!(events, expected);
        assert_eq!(encode(&dump.header, &dump.records), bytes);
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let bytes = dump();
        for at in 0..8 * bytes.len() {
            let mut bad = bytes.clone();
            bad[at / 8] ^= 1 << (at % 8);
            assert!(
                decode(&bad).is_err_and(|_| at / 8 < HEADER_BYTES)
                    || decode(&bad).is_ok_and(|d| d.fault.is_some()),
                "{at}"
            );
        }
    }
}
