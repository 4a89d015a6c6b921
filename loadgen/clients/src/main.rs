//! Compares the async client with `etcd-client` on the same nodes.
//!
//! Each client is one handle whose clones serve all tasks. `etcd-client` balances its calls over
//! its endpoints, so it runs once with all nodes, and once with only the leader. The ratio uses
//! the better result.

#![expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use beachdb_client::{ClientOptions, aio};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const TASKS: u64 = 64;
const KEYS: u64 = 10_000;
const VALUE: [u8; 100] = [b'v'; 100];

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Clone, Copy, Debug)]
enum Operation {
    Puts,
    Gets,
}

#[derive(Clone)]
enum Client {
    Async(aio::Client),
    Etcd(Box<etcd_client::KvClient>),
}

impl Client {
    async fn etcd(endpoints: &[&str]) -> Result<Self> {
        Ok(Self::Etcd(etcd_client::Client::connect(endpoints, None).await?.kv_client().into()))
    }

    async fn call(&mut self, operation: Operation, number: u64) -> Result<()> {
        let key = format!("key/{:012}", number % KEYS);
        let has_worked = match (self, operation) {
            (Self::Async(client), Operation::Puts) => client.put(key, VALUE).await.map(|_| true)?,
            (Self::Async(client), Operation::Gets) => client.get(key).await?.is_some(),
            (Self::Etcd(client), Operation::Puts) => {
                client.put(key, VALUE, None).await.map(|_| true)?
            }
            (Self::Etcd(client), Operation::Gets) => client.get(key, None).await?.count() == 1,
        };
        if has_worked { Ok(()) } else { Err("a get has found no value".into()) }
    }

    /// The calls per second in a closed loop. The tasks cover all keys, even if that takes longer.
    async fn rate(&self, operation: Operation, time: Duration) -> Result<f64> {
        let began = Instant::now();
        let mut tasks = JoinSet::new();
        for task in 0..TASKS {
            let mut client = self.clone();
            tasks.spawn(async move {
                let mut calls = 0;
                while began.elapsed() < time || calls * TASKS < KEYS {
                    client.call(operation, calls * TASKS + task).await?;
                    calls += 1;
                }
                Ok(calls)
            });
        }
        let calls: u64 = tasks.join_all().await.into_iter().sum::<Result<_>>()?;
        Ok(calls as f64 / began.elapsed().as_secs_f64())
    }
}

async fn leader_of<'e>(endpoints: &[&'e str]) -> Result<&'e str> {
    for endpoint in endpoints {
        let status = etcd_client::Client::connect([endpoint], None).await?.status().await?;
        if status.header().is_some_and(|header| header.member_id() == status.leader()) {
            return Ok(endpoint);
        }
    }
    Err("no node leads".into())
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [endpoints, rounds, seconds] = &args[..] else {
        return Err("usage: beach-clients HOST:PORT,… ROUNDS SECONDS".into());
    };
    let endpoints: Vec<_> = endpoints.split(',').collect();
    let rounds = rounds.parse::<std::num::NonZeroUsize>()?.get();
    let time = Duration::from_secs(seconds.parse()?);
    let clients = [
        Client::Async(aio::Client::with_options(ClientOptions::new(endpoints.clone()))?),
        Client::etcd(&endpoints).await?,
        Client::etcd(&[leader_of(&endpoints).await?]).await?,
    ];
    clients[0].rate(Operation::Puts, time).await?;

    println!(
        "| Per second | Async client | `etcd-client`, all nodes | `etcd-client`, the leader | Median ratio |"
    );
    println!("|---|---|---|---|---|");
    for operation in [Operation::Puts, Operation::Gets] {
        let mut rates = vec![[0.0; 3]; rounds];
        for (round, rates) in rates.iter_mut().enumerate() {
            for side in (round..round + 3).map(|turn| turn % 3) {
                rates[side] = clients[side].rate(operation, time).await?;
            }
            eprintln!("{operation:?}, round {}: {rates:.0?}", round + 1);
        }
        let [ours, all, leader] = [0, 1, 2].map(|side| median(rates.iter().map(|it| it[side])));
        let ratio = median(rates.iter().map(|[ours, all, leader]| ours / all.max(*leader)));
        println!("| {operation:?} | {ours:.0} | {all:.0} | {leader:.0} | {ratio:.2} |");
    }
    Ok(())
}
