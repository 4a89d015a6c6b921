//! [`Picture`]: the keys of a store, as they are read back from its memtables and its files.
//! `web/storage.js` draws it.

use super::log_files;
use beachdb_base::KeyVersion;
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::internal_key::unpack_trailer;
use beachdb_engine::manifest::State;
use beachdb_engine::memtable::{MemIter, Memtable};
use beachdb_engine::{Engine, manifest};
use beachdb_env::sim::SimDisk;
use beachdb_env::{Disk, OpenMode};
use beachdb_sstable::Table;
use beachdb_wal::LogKind;
use serde::Serialize;
use std::path::Path;

pub const ENGINE_DIR: &str = "db/engine";
pub const LOG_DIR: &str = "db/wal";

/// A store at one moment.
#[derive(Serialize)]
pub struct Picture {
    /// The segments, oldest first. It is empty if the lesson does not draw the log.
    pub log: Vec<Container>,
    /// The active memtable, and then the frozen ones.
    pub memtables: Vec<Container>,
    /// All sstable files. The live ones are in the order in which a get searches them.
    pub sstables: Vec<Sstable>,
    /// The manifest's record of how much of the log is in sstables.
    pub flushed_index: u64,
    /// The oldest pinned sequence number.
    pub snapshot: Option<u64>,
    /// The result of the step's read.
    pub result: Option<String>,
}

/// A log segment, a memtable, or an sstable.
#[derive(Serialize)]
pub struct Container {
    pub name: String,
    /// Only an sstable has more than one block.
    pub blocks: Vec<Vec<Version>>,
    /// What this step does with it.
    pub note: Option<String>,
}

/// An sstable file.
#[derive(Serialize)]
pub struct Sstable {
    #[serde(flatten)]
    pub contents: Container,
    /// `None` if the manifest does not name the file.
    pub level: Option<u8>,
    bytes: u64,
    filter_bits: u64,
    #[serde(skip)]
    pub table: Table,
}

/// One version of a key.
#[derive(Serialize)]
pub struct Version {
    pub key: String,
    pub seq: u64,
    /// `None` for a tombstone.
    value: Option<String>,
    pub mark: Option<Mark>,
}

/// How the page sets a version apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Mark {
    Highlighted,
    Unsynced,
    Dropped,
}

impl Picture {
    pub fn of(disk: &SimDisk, engine: &Engine, draws_log: bool) -> Self {
        let manifest = read_manifest(disk);
        let memtables = engine.memtables().enumerate().map(|(age, memtable)| {
            Container::new(
                if age == 0 { "active" } else { "frozen" },
                vec![read_memtable(memtable)],
            )
        });

        let search_order = engine.table_numbers();
        let mut sstables = read_sstables(disk, &manifest);
        sstables.sort_by_key(|it| search_order.iter().position(|live| *live == it.table.number()));

        Self {
            log: if draws_log { read_log(disk) } else { Vec::new() },
            memtables: memtables.collect(),
            sstables,
            flushed_index: manifest.applied.0.0,
            snapshot: engine.stats().oldest_snapshot,
            result: None,
        }
    }

    /// The versions in all containers.
    pub fn versions(&mut self) -> impl Iterator<Item = &mut Version> {
        let sstables = self.sstables.iter_mut().map(|sstable| &mut sstable.contents);
        self.log.iter_mut().chain(&mut self.memtables).chain(sstables).flat_map(Container::versions)
    }

    pub fn highlight(&mut self, keys: &[&str]) {
        for version in self.versions().filter(|version| keys.contains(&version.key.as_str())) {
            version.mark.get_or_insert(Mark::Highlighted);
        }
    }

    /// Marks the versions that a job has left out of its output, and returns them as `key@seq`.
    /// The output is not in the manifest yet. The input is every frozen memtable and live sstable.
    pub fn mark_dropped(&mut self) -> Vec<String> {
        let mut kept = Vec::new();
        let mut inputs: Vec<_> = self.memtables.iter_mut().skip(1).collect();
        for sstable in &mut self.sstables {
            match sstable.level {
                Some(_) => inputs.push(&mut sstable.contents),
                None => kept.extend(sstable.contents.versions().map(|version| version.seq)),
            }
        }

        let mut dropped = Vec::new();
        for version in inputs.into_iter().flat_map(Container::versions) {
            if !kept.contains(&version.seq) {
                version.mark = Some(Mark::Dropped);
                dropped.push(format!("{}@{}", version.key, version.seq));
            }
        }
        dropped.sort();
        dropped
    }

    /// The level of each sstable file.
    pub fn levels(&self) -> Vec<Option<u8>> {
        self.sstables.iter().map(|sstable| sstable.level).collect()
    }
}

impl Container {
    fn new(name: &str, blocks: Vec<Vec<Version>>) -> Self {
        // File names are padded with zeros, which would fill the screen.
        Self { name: name.trim_start_matches('0').to_owned(), blocks, note: None }
    }

    pub fn versions(&mut self) -> impl Iterator<Item = &mut Version> {
        self.blocks.iter_mut().flatten()
    }
}

impl Version {
    fn new(key: &[u8], seq: u64, value: Option<&[u8]>) -> Self {
        let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
        Self { key: text(key), seq, value: value.map(text), mark: None }
    }

    /// Decodes an entry of a memtable or an sstable.
    fn decode(key: &[u8], trailer: u64, stored: &[u8]) -> Self {
        let (seq, _) = unpack_trailer(trailer).expect("the engine writes valid trailers");
        Self::new(key, seq.0, KeyVersion::decode(trailer, stored).map(|(_, value)| value))
    }
}

fn read_log(disk: &SimDisk) -> Vec<Container> {
    let mut containers = Vec::new();
    for segment in log_files::read(disk, LogKind::Wal, LOG_DIR) {
        let written = disk.read_file(&segment.path).unwrap_or_default();
        let durable = disk.read_durable(&segment.path).unwrap_or_default();

        let mut versions = Vec::new();
        for record in segment.records {
            let batch = BatchRef::parse(&record.payload).expect("the log has valid batches");
            let mut version = match batch.ops().next() {
                Some(Op::Put { key, value }) => Version::new(key, record.index, Some(value)),
                Some(Op::Delete { key }) => Version::new(key, record.index, None),
                _ => unreachable!("a store writes one put or one delete in each batch"),
            };
            if durable.get(record.bytes.clone()) != written.get(record.bytes) {
                version.mark = Some(Mark::Unsynced);
            }
            versions.push(version);
        }

        let name = segment.path.file_name().unwrap_or_default().to_string_lossy();
        containers.push(Container::new(&name, vec![versions]));
    }
    containers
}

fn read_memtable(memtable: &Memtable) -> Vec<Version> {
    let mut versions = Vec::new();
    let mut iter = MemIter::new(memtable);
    iter.seek_to_first();
    while let Some(entry) = iter.entry() {
        versions.push(Version::decode(entry.key, entry.trailer, entry.value));
        iter.next();
    }
    versions
}

fn read_manifest(disk: &SimDisk) -> State {
    let dir = Path::new(ENGINE_DIR);
    let number = manifest::read_current(disk, dir).expect("CURRENT is valid");
    let path = dir.join(LogKind::Manifest.file_name(number.expect("an open writes CURRENT")));
    manifest::replay(disk, &path, number, &mut |_, _| {}).expect("the manifest is valid").state
}

fn read_sstables(disk: &SimDisk, manifest: &State) -> Vec<Sstable> {
    let dir = Path::new(ENGINE_DIR);
    let mut sstables = Vec::new();
    for entry in disk.list(dir).expect("the directory exists") {
        let Some(number) = manifest::parse_table_file_name(&entry.name) else { continue };
        let file = disk.open(&dir.join(&entry.name), OpenMode::Read).expect("the file exists");
        let table = Table::open(file, number).expect("the sstable is complete");

        let blocks = (0..table.data_blocks()).map(|block| read_block(&table, block));
        sstables.push(Sstable {
            contents: Container::new(&entry.name, blocks.collect()),
            level: manifest.tables.get(&number).map(|meta| meta.level),
            bytes: table.bytes(),
            filter_bits: table.filter().expect("filters are on by default").summary().bits,
            table,
        });
    }
    sstables
}

fn read_block(table: &Table, block: usize) -> Vec<Version> {
    let mut versions = Vec::new();
    let result = table.for_each_in_block(block, &mut |key, trailer, stored| {
        versions.push(Version::decode(key, trailer, stored));
    });
    result.expect("the block is valid");
    versions
}
