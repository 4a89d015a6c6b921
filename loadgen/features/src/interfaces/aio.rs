//! BeachDB's async Rust client. Its writes are exactly once, so the nodes also store their
//! outcomes.

use super::AsyncCaller;
use super::blocking::{self, TTL, scan_options};
use super::frames::txn_items;
use crate::op::Op;
use crate::systems::System;
use anyhow::Result;
use beachdb_client::aio::Client;
use beachdb_client::{SequenceNumber, WatchOptions};
use tokio::task::JoinSet;

#[derive(Clone)]
pub struct Aio {
    client: Client,
    mark: SequenceNumber,
}

pub const fn offers(op: &Op) -> bool {
    let needs_id = matches!(op, Op::Renew(_) | Op::Revoke(_) | Op::LeaseKeys(_));
    let is_missing = needs_id || matches!(op, Op::Leases | Op::Status);
    matches!(op, Op::FanOut(..)) || blocking::offers(op) && !is_missing
}

impl Aio {
    pub async fn connect(system: &System) -> Result<Self> {
        let client = Client::with_options(blocking::options(system)?)?;
        client.get("key").await?;
        Ok(Self { client, mark: SequenceNumber(system.mark) })
    }

    /// Starts the watches, each of which must receive this many events.
    fn watch_all(
        &self,
        all: impl Iterator<Item = WatchOptions>,
        events: u64,
    ) -> JoinSet<Result<u64>> {
        let watch = |options: WatchOptions| {
            let (client, options) = (self.client.clone(), options.from(self.mark.next()));
            async move {
                let mut watch = client.watch(options).await?;
                let mut count = 0;
                while count < events && watch.next().await.transpose()?.is_some() {
                    count += 1;
                }
                Ok(count)
            }
        };
        all.map(watch).collect()
    }
}

async fn total(watches: JoinSet<Result<u64>>) -> Result<u64> {
    watches.join_all().await.into_iter().sum()
}

impl AsyncCaller for Aio {
    async fn call(&mut self, op: &Op) -> Result<u64> {
        let client = &self.client;
        if let Some(batch) = op.batch() {
            return Ok(client.write(batch).await.map(|_| 1)?);
        }
        Ok(match op {
            Op::PutLeased(key, value, id) => {
                client.put_with_lease(key, value, *id).await.map(|_| 1)?
            }
            Op::Replace(key, value) => {
                txn_items(&client.txn().if_exists(key).put(key, value).commit().await?)
            }
            Op::Get(key) => client.get(key).await?.is_some().into(),
            Op::GetAtMark(key) => client.get_at(key, self.mark).await?.is_some().into(),
            Op::MultiGet(keys) => {
                client.multi_get(keys).await?.values.iter().flatten().count() as u64
            }
            Op::Page(prefix, _) | Op::Scan(prefix) | Op::Keys(prefix) => {
                let mut entries = client.scan(scan_options(op, prefix)).await?;
                let mut count = 0;
                while entries.next().await.transpose()?.is_some() {
                    count += 1;
                }
                count
            }
            Op::Count(prefix) => txn_items(&client.txn().count_prefix(prefix).commit().await?),
            Op::Replay(prefix, events) => {
                let options = WatchOptions::prefix(prefix.as_bytes());
                total(self.watch_all([options].into_iter(), *events)).await?
            }
            Op::Resume(keys) => {
                let all = keys.iter().map(|key| WatchOptions::key(key.as_bytes()));
                total(self.watch_all(all, 1)).await?
            }
            Op::FanOut(prefix, watchers, pairs) => {
                let all = (0..*watchers).map(|_| WatchOptions::prefix(prefix.as_bytes()));
                let watches = self.watch_all(all, pairs.len() as u64);
                for (key, value) in pairs {
                    client.put(key, value).await?;
                }
                total(watches).await?
            }
            Op::Grant(_) => client.lease(TTL).await.map(|lease| lease.detach()).map(|_| 1)?,
            Op::Lock(name) => client.lock(name, TTL).await?.unlock().await.map(|()| 1)?,
            _ => unreachable!("it is not offered"),
        })
    }
}
