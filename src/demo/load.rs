//! The load of the demo. It writes and reads keys under [`PREFIX`], and it reads every acknowledged
//! write back to count the lost ones.
//!
//! Invariant: a key is written again only after its last acknowledged write was checked, so no
//! write can hide a loss.

use crate::POLL;
use crate::state::{Counts, Port, State};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::WriteBatch;
use beachdb_client::{Client, ClientError, ClientOptions, ScanOptions};
use beachdb_env::Random;
use beachdb_env::sim::SimRandom;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PREFIX: &str = "demo/";
const KEYS: u64 = 5_000;
/// The distance between the keys of consecutive writes. Each sstable then spans nearly all keys, so
/// a compaction must merge the sstables and cannot just move them. The number is a prime, so a key
/// repeats only after [`KEYS`] writes.
const KEY_STRIDE: u64 = 3_089;
/// The number of writes that a node gets when it is isolated.
const ISOLATED_WRITES: usize = 5;
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// The most writes between two checks. It is below [`KEYS`].
const MAX_UNCHECKED: u64 = 3_000;
const TIMEOUT: Duration = Duration::from_secs(3);

/// The writes so far.
#[derive(Default)]
struct Load {
    /// The number of the next write.
    next: u64,
    /// The value of `next` at the last check.
    checked_to: u64,
    /// By key: the value and the sequence number of its last acknowledged write.
    acknowledged: BTreeMap<Vec<u8>, (Vec<u8>, SequenceNumber)>,
    counts: Counts,
}

fn key(write: u64) -> Vec<u8> {
    format!("{PREFIX}{:04}", write * KEY_STRIDE % KEYS).into()
}

/// A web shop's session, as about 1 KiB of JSON. It depends only on `write`. Filler would compress
/// to almost nothing, and leave no sstables worth showing.
fn value(write: u64) -> Vec<u8> {
    let mut random = SimRandom::new(write);
    let [id, access_token, refresh_token] = [2, 36, 16].map(|words| {
        Vec::from_iter((0..words).map(|_| format!("{:016x}", random.next_u64()))).concat()
    });
    let session = json!({
        "id": id,
        "visit": write,
        "user": format!("user-{}", random.below(100_000)),
        "cart": {"items": 1 + random.below(9), "total_cents": 100 + random.below(50_000)},
        "login": {"access_token": access_token, "refresh_token": refresh_token},
    });
    session.to_string().into()
}

impl Load {
    /// Sends `count` writes, and a read for every second one.
    fn write(&mut self, client: &mut Client, count: u64) -> Result<(), ClientError> {
        let writes = self.next..(self.next + count).min(self.checked_to + MAX_UNCHECKED);
        self.next = writes.end;
        let batches = writes.clone().map(|write| {
            let mut batch = WriteBatch::new();
            batch.put(&key(write), &value(write)).expect("a small put");
            batch
        });
        let outcomes = client.write_many(&batches.collect::<Vec<_>>(), 16);
        for (write, outcome) in writes.clone().zip(outcomes) {
            if let Ok(written) = outcome {
                self.acknowledged.insert(key(write), (value(write), written.last_seq));
                self.counts.acknowledged += 1;
            }
        }
        writes.step_by(2).try_for_each(|write| client.get(&key(write / 2)).map(drop))
    }

    /// Reads all keys. A key may have a later write, whose outcome was unknown.
    fn check(&mut self, client: &mut Client) -> Result<(), ClientError> {
        let entries = client.scan(ScanOptions::prefix(PREFIX.as_bytes()));
        let entries = entries.map(|entry| entry.map(|entry| (entry.key.to_vec(), entry)));
        let stored = entries.collect::<Result<BTreeMap<_, _>, _>>()?;
        let before = self.acknowledged.len();
        self.acknowledged.retain(|key, (value, seq)| {
            let found = stored.get(key);
            found.is_some_and(|it| it.seq > *seq || it.seq == *seq && it.value == *value)
        });
        self.counts.lost += (before - self.acknowledged.len()) as u64;
        self.counts.checked = self.counts.acknowledged;
        self.checked_to = self.next;
        Ok(())
    }
}

/// A client of these nodes.
pub fn connect(state: &State, nodes: &[u64]) -> Result<Client, ClientError> {
    let endpoints = nodes.iter().map(|node| state.address(*node, Port::Client).to_string());
    Client::with_options(ClientOptions { timeout: TIMEOUT, ..ClientOptions::new(endpoints) })
}

/// Acts as a client on the wrong side of a partition. A leader appends these writes to its log, but
/// cannot commit them.
pub fn write_to_isolated(state: &State, node: u64) {
    let Ok(mut client) = connect(state, &[node]) else { return };

    let mut batch = WriteBatch::new();
    batch.put(format!("{PREFIX}isolated").as_bytes(), b"").expect("a small put");
    // The writes are expected to fail, so the counters ignore them.
    drop(client.write_many([&batch; ISOLATED_WRITES], ISOLATED_WRITES));
}

pub fn run(state: &Arc<State>) {
    let mut load = Load::default();
    let mut checked_at = Instant::now();
    loop {
        std::thread::sleep(POLL);
        let nodes = state.reachable();
        let Ok(mut client) = connect(state, &nodes) else { continue };
        let mut result = Ok(());
        // Errors are expected while the cluster has no leader. The load then connects again.
        while result.is_ok() && state.reachable() == nodes {
            let began = Instant::now();
            result =
                load.write(&mut client, state.writes_per_s() * POLL.as_millis() as u64 / 1_000);
            if result.is_ok() && checked_at.elapsed() >= CHECK_EVERY {
                result = load.check(&mut client);
                checked_at = Instant::now();
            }
            state.lock().counts = load.counts;
            std::thread::sleep(POLL.saturating_sub(began.elapsed()));
        }
    }
}
