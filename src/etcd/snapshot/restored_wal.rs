//! Reads the write-ahead log (WAL) that `etcdutl snapshot restore` writes.
//!
//! Such a log has one entry for each member, and ends with the mark of a snapshot that covers
//! them. etcd appends to it before it changes any key. So a log with exactly these records proves
//! that the database beside it is complete.

use beachdb_base::checksum;
use prost::Message;

// The types of records.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;
/// The type of an entry that changes the members.
const CONF_CHANGE: i32 = 1;

#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    /// The CRC-32C of the data of all records up to this one.
    #[prost(uint32, tag = "2")]
    crc: u32,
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

/// A record of the log is incomplete or invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DamagedWal;

impl RestoredMembers {
    /// Takes the beginning of the only file of a log. Returns `None` if etcd has written to it.
    pub fn of_wal(wal: &[u8]) -> Result<Option<Self>, DamagedWal> {
        let mut records = Records { rest: wal, crc: 0 };
        let mut own_id = None;
        let mut members = Vec::new();
        loop {
            let Some(Record { kind, data, .. }) = records.take()? else { return Ok(None) };
            let number = || FirstField::decode(&data[..]).ok().map(|field| field.number);
            match kind {
                METADATA => own_id = number(),
                ENTRY => match added_member(&data) {
                    Some(member) => members.push(member),
                    None => return Ok(None),
                },
                SNAPSHOT if !members.is_empty() && number() == Some(members.len() as u64) => break,
                STATE | CHECKSUM | SNAPSHOT => {}
                // The checksum does not cover the type.
                _ => return Err(DamagedWal),
            }
        }
        // Even an incomplete record here shows that etcd has run.
        if !records.is_rest_blank() {
            return Ok(None);
        }

        let own = members.iter().find(|member| Some(member.id) == own_id).ok_or(DamagedWal)?;
        let item = |member: &Member| Some(format!("{}={}", member.name, member.peer_urls.first()?));
        let list = members.iter().map(item).collect::<Option<_>>().ok_or(DamagedWal)?;
        Ok(Some(Self { name: own.name.clone(), list }))
    }
}

fn added_member(entry: &[u8]) -> Option<Member> {
    let entry = Entry::decode(entry).ok().filter(|it| it.kind == CONF_CHANGE)?;
    serde_json::from_slice(&entry.change?.member).ok()
}

/// Whether etcd has only created this log, and has stored no entry and no vote in it.
#[must_use]
pub fn is_empty_wal(wal: &[u8]) -> bool {
    let mut records = Records { rest: wal, crc: 0 };
    let mut has_metadata = false;
    while let Ok(Some(Record { kind, .. })) = records.take() {
        match kind {
            METADATA => has_metadata = true,
            CHECKSUM | SNAPSHOT => {}
            _ => return false,
        }
    }
    has_metadata && records.is_rest_blank()
}

/// The unread records of a log's first file.
struct Records<'a> {
    rest: &'a [u8],
    crc: u32,
}

impl Records<'_> {
    fn is_rest_blank(&self) -> bool {
        self.rest.iter().all(|byte| *byte == 0)
    }

    /// Returns `None` at the zeros with which etcd fills a new file. A file without them was cut.
    fn take(&mut self) -> Result<Option<Record>, DamagedWal> {
        let (word, rest) = self.rest.split_first_chunk().ok_or(DamagedWal)?;
        if self.is_rest_blank() {
            return Ok(None);
        }

        // A record follows a word with its length in seven bytes, and is padded to whole words.
        let len = usize::try_from(u64::from_le_bytes(*word) << 8 >> 8).map_err(|_| DamagedWal)?;
        let record = Record::decode(rest.get(..len).ok_or(DamagedWal)?).map_err(|_| DamagedWal)?;
        if record.crc != checksum::extend(self.crc, &record.data) {
            return Err(DamagedWal);
        }

        self.rest = rest.get(len.next_multiple_of(8)..).ok_or(DamagedWal)?;
        self.crc = record.crc;
        Ok(Some(record))
    }
}
