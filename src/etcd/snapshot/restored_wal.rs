//! Reads the write-ahead log (WAL) that `etcdutl snapshot restore` writes.
//!
//! Such a log has one entry for each member, and ends with the mark of a snapshot that covers
//! them. etcd appends to it before it changes any key. So a log with exactly these records proves
//! that the database beside it is complete.

use prost::Message;

// The types of records.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;
/// The type of an entry that changes the members.
const CONF_CHANGE: i32 = 1;

#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// The id of the log's member in [`METADATA`], or the last index in a [`SNAPSHOT`].
#[derive(Message)]
struct FirstField {
    #[prost(uint64, tag = "1")]
    number: u64,
}

#[derive(Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(message, optional, tag = "4")]
    change: Option<ConfChange>,
}

#[derive(Message)]
struct ConfChange {
    #[prost(bytes = "vec", tag = "4")]
    member: Vec<u8>,
}

#[derive(serde::Deserialize)]
struct Member {
    id: u64,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
}

/// The members that `etcdutl snapshot restore` was given.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct RestoredMembers {
    /// Its `--name`.
    pub name: String,
    /// Its `--initial-cluster`: `NAME=URL` for each member.
    pub list: Vec<String>,
}

impl RestoredMembers {
    /// Takes the beginning of the only file of a log. Returns `None` if etcd has written to it.
    #[must_use]
    pub fn of_wal(mut wal: &[u8]) -> Option<Self> {
        let mut own_id = None;
        let mut members: Vec<Member> = Vec::new();
        loop {
            let Record { kind, data } = take_record(&mut wal)?;
            let number = || FirstField::decode(&data[..]).ok().map(|field| field.number);
            match kind {
                METADATA => own_id = number(),
                ENTRY => {
                    let entry =
                        Entry::decode(&data[..]).ok().filter(|it| it.kind == CONF_CHANGE)?;
                    members.push(serde_json::from_slice(&entry.change?.member).ok()?);
                }
                SNAPSHOT if !members.is_empty() && number()? == members.len() as u64 => break,
                _ => {}
            }
        }
        if wal.iter().any(|byte| *byte != 0) {
            return None;
        }

        let name = members.iter().find(|member| Some(member.id) == own_id)?.name.clone();
        let item = |member: &Member| Some(format!("{}={}", member.name, member.peer_urls.first()?));
        Some(Self { name, list: members.iter().map(item).collect::<Option<_>>()? })
    }
}

/// Whether etcd has only created this log, and has stored no entry and no vote in it.
#[must_use]
pub fn is_empty_wal(mut wal: &[u8]) -> bool {
    let mut has_metadata = false;
    while let Some(Record { kind, .. }) = take_record(&mut wal) {
        match kind {
            METADATA => has_metadata = true,
            CHECKSUM | SNAPSHOT => {}
            _ => return false,
        }
    }
    has_metadata && wal.iter().all(|byte| *byte == 0)
}

/// A record follows a word with its length in seven bytes, and is padded to whole words.
fn take_record(wal: &mut &[u8]) -> Option<Record> {
    let (word, rest) = wal.split_first_chunk()?;
    let len = usize::try_from(u64::from_le_bytes(*word) << 8 >> 8).ok().filter(|len| *len > 0)?;
    let (padded, rest) = rest.split_at_checked(len.checked_next_multiple_of(8)?)?;
    *wal = rest;
    Record::decode(&padded[..len]).ok()
}
