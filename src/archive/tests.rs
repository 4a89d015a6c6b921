//! An archiver and its files, over a simulated disk and scripted nodes. The simulator runs it
//! against real nodes.

mod archiver;
mod chains;

use crate::archiver::{Archiver, Event, Link, Members, Options, PIECE_NS, Uploads};
use crate::backup::Origin;
use crate::chain::Archive;
use crate::folder::{ArchiveError, FileName, Folder};
use beachdb_base::archive::{ArchiveRead, Fingerprint, LogState, Position, Report, put_entry};
use beachdb_base::backup::{BackupRead, RegionHead};
use beachdb_base::batch::WriteBatch;
use beachdb_base::region::KeyRange;
use beachdb_base::{ClusterUid, LogIndex, Membership, NodeId, RegionId, ReplicaId};
use beachdb_base::{SequenceNumber, Term};
use beachdb_env::Clock;
use beachdb_env::sim::{SimClock, SimDisk};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

pub const ORIGIN: Origin = Origin {
    uid: ClusterUid(7),
    unix_ms: 1_800_000_000_000,
    fingerprint: Fingerprint { origin: LogIndex(2), sum: 5 },
};
const HOUR_MS: u64 = 3_600_000;
const BASE_BYTES: usize = 1_000;

pub fn head(region: u64, start: &str, end: &str, bytes: usize) -> RegionHead {
    let voter = ReplicaId { node: NodeId(1), incarnation: 1 };
    RegionHead {
        region: RegionId(region),
        range: KeyRange { start: start.into(), end: end.into() },
        cluster_id: "beach".into(),
        last_seq: SequenceNumber(9),
        bytes: bytes as u64,
        members: (LogIndex(1), Membership::of_voters([voter])),
        description: b"tables".to_vec(),
    }
}

fn finish<T>(step: impl Future<Output = T>) -> T {
    match std::pin::pin!(step).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("scripted nodes reply at once"),
    }
}

fn piece(first: u64, last: u64) -> FileName {
    FileName::piece(LogIndex(first), LogIndex(last))
}

fn base(last: u64) -> FileName {
    FileName::base(LogIndex(last))
}

#[derive(Clone)]
struct Node {
    uid: ClusterUid,
    /// Each applied entry, with the revision after it.
    log: Vec<(Vec<u8>, u64)>,
    /// The log is released up to this entry.
    released: u64,
    /// Of its fingerprint.
    origin: u64,
    is_up: bool,
    is_split: bool,
    has_leader: bool,
}

impl Node {
    fn revision(&self) -> u64 {
        self.log.last().map_or(0, |(_, revision)| *revision)
    }

    fn fingerprint(&self) -> Fingerprint {
        let mut fingerprint = Fingerprint { origin: LogIndex(self.origin), sum: 0 };
        for (index, (payload, _)) in (1..).zip(&self.log).skip(self.origin as usize) {
            fingerprint.add(LogIndex(index), payload);
        }
        fingerprint
    }
}

/// Three nodes at the addresses `a`, `b`, and `c`.
struct Cluster {
    nodes: BTreeMap<String, Node>,
    clock: SimClock,
    disk: SimDisk,
}

impl Link for Cluster {
    async fn get(&mut self, address: &str, key: Vec<u8>) -> Result<Bytes, String> {
        let node = self.nodes.get(address).filter(|node| node.is_up);
        let node = node.ok_or(format!("{address} is down"))?;
        let applied = Position {
            uid: node.uid,
            index: LogIndex(node.log.len() as u64),
            revision: SequenceNumber(node.revision()),
            unix_ms: self.clock.wall_ms().unwrap(),
            fingerprint: node.fingerprint(),
        };

        let mut reply = Vec::new();
        match (ArchiveRead::of_key(&key), BackupRead::of_key(&key)) {
            (Some(ArchiveRead::Report(_)), _) => {
                let Node { is_split, has_leader, .. } = *node;
                reply = LogState { applied, has_leader, is_split, members: Vec::new() }.encode();
            }
            (Some(ArchiveRead::Entries { from, .. }), _) if from.0 <= node.released => {}
            // A page has two entries, so most pieces need several.
            (Some(ArchiveRead::Entries { from, through, .. }), _) => {
                for (payload, _) in node.log[from.0 as usize - 1..through.0 as usize].iter().take(2)
                {
                    put_entry(&mut reply, Term(1), payload);
                }
            }
            (_, Some(BackupRead::BeginBase)) => {
                let head = RegionHead { last_seq: applied.revision, ..head(1, "", "", BASE_BYTES) };
                reply = [applied.encode(), head.encode()].concat();
            }
            (_, Some(BackupRead::Part(0))) => reply.resize(BASE_BYTES, 1),
            other => panic!("{other:?}"),
        }
        Ok(reply.into())
    }
}

/// An archiver, and the nodes that it knows.
struct Process {
    archiver: Archiver,
    members: Arc<Members>,
}

impl Cluster {
    /// The log has one entry.
    fn new() -> Self {
        let node = Node {
            uid: ORIGIN.uid,
            log: Vec::new(),
            released: 0,
            origin: 0,
            is_up: true,
            is_split: false,
            has_leader: true,
        };
        let nodes = ["a", "b", "c"].map(|address| (address.to_owned(), node.clone())).into();
        let mut cluster =
            Self { nodes, clock: SimClock::dated(ORIGIN.unix_ms), disk: SimDisk::new(1) };
        cluster.write(1);
        cluster
    }

    fn node(&mut self, address: &str) -> &mut Node {
        self.nodes.get_mut(address).unwrap()
    }

    fn commit(&mut self, batch: &WriteBatch, revisions: u64) {
        for node in self.nodes.values_mut().filter(|node| node.is_up) {
            node.log.push((batch.as_bytes().to_vec(), node.revision() + revisions));
        }
    }

    /// Commits puts, each with one revision.
    fn write(&mut self, count: u64) {
        for _ in 0..count {
            let mut batch = WriteBatch::new();
            batch.put(b"tide", &self.clock.now().0.to_be_bytes()).unwrap();
            self.commit(&batch, 1);
        }
    }

    fn release_logs(&mut self) {
        self.nodes.values_mut().for_each(|node| node.released = node.log.len() as u64);
    }

    fn folder(&self) -> Folder {
        Folder::new(
            Arc::new(self.disk.clone()),
            format!("archive/{}", ORIGIN.uid).into(),
            ORIGIN.uid,
        )
    }

    fn files(&self) -> Vec<FileName> {
        self.folder().list().unwrap().0.into_keys().collect()
    }

    fn archive(&self) -> Archive {
        Archive::open(self.folder()).unwrap()
    }

    /// The first and the last entry of each chain.
    fn chains(&self) -> Vec<(u64, u64)> {
        let chains = self.archive().all_chains().unwrap();
        chains.iter().map(|chain| (chain.base.position.index.0, chain.end.index.0)).collect()
    }

    fn members(&self) -> Arc<Members> {
        Arc::new(Members::new(self.nodes.keys().cloned().collect(), Arc::new(self.clock.clone())))
    }

    fn open(&self, keep_ms: Option<u64>, uploads: Option<Uploads>) -> Process {
        let writer = self.disk.op_count();
        let options = Options { keep_ms, base_ms: HOUR_MS, archive: 1, writer, uploads };
        let (members, clock) = (self.members(), Arc::new(self.clock.clone()));
        let archiver = Archiver::open(self.folder(), Arc::clone(&members), clock, options).unwrap();
        Process { archiver, members }
    }

    /// Starts an archiver, and runs its first second.
    fn follow(&mut self) -> Process {
        let process = self.open(None, None);
        self.second(&process).unwrap();
        process
    }

    fn report(&mut self, members: &Members, report: Report) {
        for address in members.addresses() {
            drop(finish(members.report(self, &address, report)));
        }
    }

    /// Lets a second pass, and runs each step once.
    fn second(&mut self, process: &Process) -> Result<Vec<Event>, ArchiveError> {
        self.clock.advance(PIECE_NS);
        self.report(&process.members, process.archiver.report());
        let mut events = Vec::from_iter(finish(process.archiver.copy_piece(self))?);
        finish(process.archiver.keep_bases(self, |event| events.push(event)))?;
        Ok(events)
    }

    fn seconds(&mut self, process: &Process, count: usize) -> Vec<Event> {
        (0..count).flat_map(|_| self.second(process).unwrap()).collect()
    }

    /// Commits puts, and archives them.
    fn archive_writes(&mut self, process: &Process, count: u64) -> Vec<Event> {
        self.write(count);
        self.seconds(process, 1)
    }

    fn skip_hours(&self, hours: u64) {
        self.clock.advance(hours * HOUR_MS * 1_000_000);
    }
}
