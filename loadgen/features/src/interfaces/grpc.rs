//! etcd's gRPC API, through the crate `etcd-client`. It calls only the leader, which is its
//! fastest way.

use super::AsyncCaller;
use crate::op::{Op, TTL_SECONDS};
use crate::systems::System;
use anyhow::{Context, Result, bail};
use beachdb_client::LeaseId;
use etcd_client::{
    Certificate, Client, Compare, CompareOp, ConnectOptions, DeleteOptions, GetOptions, Identity,
    KvClient, LeaseGrantOptions, LeaseTimeToLiveOptions, LockOptions, PutOptions, TlsOptions, Txn,
    TxnOp, TxnOpResponse, WatchOptions, WatchResponse, WatchStream,
};

#[derive(Clone)]
pub struct Grpc {
    client: Client,
    kv: KvClient,
    mark: i64,
}

pub const fn offers(op: &Op) -> bool {
    !matches!(op, Op::Command(_))
}

async fn client(system: &System, endpoint: &str) -> Result<Client> {
    let Some(certs) = &system.certs else { return Ok(Client::connect([endpoint], None).await?) };
    let read = |name: &str| std::fs::read(certs.join(name));
    let tls = TlsOptions::new()
        .ca_certificate(Certificate::from_pem(read("ca.pem")?))
        .identity(Identity::from_pem(read("client.pem")?, read("client.key")?));
    let options = ConnectOptions::new().with_tls(tls);
    Ok(Client::connect([format!("https://{endpoint}")], Some(options)).await?)
}

/// The position of the leader's endpoint, if all nodes serve.
pub async fn leader(system: &System) -> Result<usize> {
    let mut leader = None;
    for (position, endpoint) in system.endpoints.iter().enumerate() {
        let mut client = client(system, endpoint).await?;
        client.get("key", None).await?;
        let status = client.status().await?;
        if status.header().is_some_and(|header| header.member_id() == status.leader()) {
            leader = Some(position);
        }
    }
    leader.context("no node leads")
}

pub async fn revision(system: &System) -> Result<u64> {
    let response = client(system, &system.endpoints[0]).await?.get("key", None).await?;
    Ok(response.header().context("no header")?.revision().cast_unsigned())
}

fn leased(id: LeaseId) -> Option<PutOptions> {
    Some(PutOptions::new().with_lease(id.0.cast_signed()))
}

fn prefix() -> GetOptions {
    GetOptions::new().with_prefix()
}

async fn next(stream: &mut WatchStream) -> Result<WatchResponse> {
    match stream.message().await? {
        Some(response) if !response.canceled() => Ok(response),
        other => bail!("the watch has ended: {other:?}"),
    }
}

async fn receive(mut stream: WatchStream, events: u64) -> Result<u64> {
    let mut count = 0;
    while count < events {
        count += next(&mut stream).await?.events().len() as u64;
    }
    Ok(count)
}

impl Grpc {
    pub async fn connect(system: &System) -> Result<Self> {
        let client = client(system, &system.endpoints[0]).await?;
        let mut kv = client.kv_client().max_decoding_message_size(usize::MAX);
        kv.get("key", None).await?;
        Ok(Self { client, kv, mark: system.mark.cast_signed() })
    }

    async fn read(&mut self, key: &str, options: GetOptions) -> Result<u64> {
        Ok(self.kv.get(key, Some(options)).await?.kvs().len() as u64)
    }

    async fn put_if(&mut self, key: &str, value: &str, version_is: CompareOp) -> Result<u64> {
        let txn = Txn::new().when([Compare::version(key, version_is, 0)]);
        Ok(self.kv.txn(txn.and_then([TxnOp::put(key, value, None)])).await?.succeeded().into())
    }

    /// Opens one stream with a watch for each key.
    async fn watch(&self, keys: &[String], options: WatchOptions) -> Result<WatchStream> {
        let mut client = self.client.watch_client().max_decoding_message_size(usize::MAX);
        let mut stream = client.watch(&*keys[0], Some(options.clone())).await?;
        for key in &keys[1..] {
            stream.watch(&**key, Some(options.clone())).await?;
        }
        Ok(stream)
    }

    async fn watch_from_now(&self, keys: &[String], options: WatchOptions) -> Result<WatchStream> {
        let mut stream = self.watch(keys, options).await?;
        for _ in keys {
            next(&mut stream).await?;
        }
        Ok(stream)
    }

    async fn grant(&mut self, id: LeaseId) -> Result<i64> {
        let options = LeaseGrantOptions::new().with_id(id.0.cast_signed());
        Ok(self.client.lease_grant(TTL_SECONDS.into(), Some(options)).await?.id())
    }
}

impl AsyncCaller for Grpc {
    async fn call(&mut self, op: &Op) -> Result<u64> {
        let from_mark = WatchOptions::new().with_start_revision(self.mark + 1);
        let one = std::slice::from_ref;
        Ok(match op {
            Op::Put(key, value) => self.kv.put(&**key, &**value, None).await.map(|_| 1)?,
            Op::PutLeased(key, value, id) => {
                self.kv.put(&**key, &**value, leased(*id)).await.map(|_| 1)?
            }
            Op::Create(key, value) => self.put_if(key, value, CompareOp::Equal).await?,
            Op::Replace(key, value) => self.put_if(key, value, CompareOp::Greater).await?,
            Op::Batch(pairs, id) => {
                let puts =
                    pairs.iter().map(|(key, value)| TxnOp::put(&**key, &**value, leased(*id)));
                self.kv.txn(Txn::new().and_then(Vec::from_iter(puts))).await?.succeeded().into()
            }
            Op::Delete(key) => self.kv.delete(&**key, None).await?.deleted().cast_unsigned(),
            Op::DeletePrefix(key) => {
                let options = DeleteOptions::new().with_prefix();
                (self.kv.delete(&**key, Some(options)).await?.deleted() > 0).into()
            }
            Op::Get(key) => self.read(key, GetOptions::new()).await?,
            Op::GetAtMark(key) => {
                self.read(key, GetOptions::new().with_revision(self.mark)).await?
            }
            Op::MultiGet(keys) => {
                let gets = Vec::from_iter(keys.iter().map(|key| TxnOp::get(&**key, None)));
                let results = self.kv.txn(Txn::new().and_then(gets)).await?.op_responses();
                let is_found = |it: &&_| matches!(it, TxnOpResponse::Get(get) if get.count() == 1);
                results.iter().filter(is_found).count() as u64
            }
            Op::Page(key, limit) => self.read(key, prefix().with_limit((*limit).into())).await?,
            Op::Scan(key) => self.read(key, prefix()).await?,
            Op::Keys(key) => self.read(key, prefix().with_keys_only()).await?,
            Op::Count(key) => {
                self.kv.get(&**key, Some(prefix().with_count_only())).await?.count().cast_unsigned()
            }
            Op::Replay(key, events) => {
                receive(self.watch(one(key), from_mark.with_prefix()).await?, *events).await?
            }
            Op::ReplayWithPrevious(key, events) => {
                let options = from_mark.with_prefix().with_prev_key();
                receive(self.watch(one(key), options).await?, *events).await?
            }
            Op::Resume(keys) => {
                receive(self.watch(keys, from_mark).await?, keys.len() as u64).await?
            }
            Op::Progress(keys, requests) => {
                let mut stream = self.watch_from_now(keys, WatchOptions::new()).await?;
                for _ in 0..*requests {
                    stream.request_progress().await?;
                    next(&mut stream).await?;
                }
                *requests
            }
            Op::FanOut(key, watchers, pairs) => {
                let mut running = tokio::task::JoinSet::new();
                for _ in 0..*watchers {
                    let options = WatchOptions::new().with_prefix();
                    let stream = self.watch_from_now(one(key), options).await?;
                    running.spawn(receive(stream, pairs.len() as u64));
                }
                for (key, value) in pairs {
                    self.kv.put(&**key, &**value, None).await?;
                }
                running.join_all().await.into_iter().sum::<Result<_>>()?
            }
            Op::Grant(id) => self.grant(*id).await.map(|_| 1)?,
            // The crate renews the lease when it opens the stream, and fails if the lease is gone.
            Op::Renew(id) => self.client.lease_keep_alive(id.0.cast_signed()).await.map(|_| 1)?,
            Op::Revoke(id) => self.client.lease_revoke(id.0.cast_signed()).await.map(|_| 1)?,
            Op::LeaseKeys(id) => {
                let options = Some(LeaseTimeToLiveOptions::new().with_keys());
                self.client.lease_time_to_live(id.0.cast_signed(), options).await?.keys().len()
                    as u64
            }
            Op::Leases => self.client.leases().await?.leases().len() as u64,
            Op::Lock(name) => {
                let lease = self.grant(LeaseId::ZERO).await?;
                self.client.lock(&**name, Some(LockOptions::new().with_lease(lease))).await?;
                self.client.lease_revoke(lease).await.map(|_| 1)?
            }
            Op::Status => self.client.status().await.map(|_| 1)?,
            Op::Command(_) => unreachable!("it is not offered"),
        })
    }
}
