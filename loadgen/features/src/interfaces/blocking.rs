//! BeachDB's blocking Rust client.

use super::Caller;
use super::frames::txn_items;
use crate::op::{Op, TTL_SECONDS};
use crate::systems::System;
use anyhow::{Context, Result};
use beachdb_client::{
    Client, ClientOptions, ClientTls, Identity, ScanOptions, SequenceNumber, WatchOptions,
};
use std::time::Duration;

pub const TTL: Duration = Duration::from_secs(TTL_SECONDS as u64);

pub struct Blocking {
    client: Client,
    mark: SequenceNumber,
}

pub const fn offers(op: &Op) -> bool {
    !matches!(op, Op::ReplayWithPrevious(..) | Op::Progress(..) | Op::FanOut(..) | Op::Command(_))
}

/// The options of both Rust clients.
pub fn options(system: &System) -> Result<ClientOptions> {
    let mut options = ClientOptions::new(&system.endpoints);
    if let Some(certs) = &system.certs {
        let identity = Identity { cert: certs.join("client.pem"), key: certs.join("client.key") };
        let (disk, ca) = (beachdb_env::os::OsDisk::new(), certs.join("ca.pem"));
        options.tls = Some(ClientTls::load(&disk, Some(&ca), Some(&identity), None)?);
    }
    Ok(options)
}

/// The scan of a page, of all entries, or of all keys.
pub fn scan_options(op: &Op, prefix: &str) -> ScanOptions {
    let mut options = ScanOptions::prefix(prefix.as_bytes());
    options.keys_only = matches!(op, Op::Keys(_));
    if let Op::Page(_, limit) = op {
        options.limit = Some((*limit).into());
    }
    options
}

impl Blocking {
    pub fn connect(system: &System) -> Result<Self> {
        let mut client = Client::with_options(options(system)?)?;
        client.ping()?;
        Ok(Self { client, mark: SequenceNumber(system.mark) })
    }
}

impl Caller for Blocking {
    fn call(&mut self, op: &Op) -> Result<u64> {
        let Self { client, mark } = self;
        if let Some(batch) = op.batch() {
            return Ok(client.write(&batch).map(|_| 1)?);
        }
        Ok(match op {
            Op::PutLeased(key, value, id) => {
                client.put_with_lease(key.as_bytes(), value.as_bytes(), *id).map(|_| 1)?
            }
            Op::Replace(key, value) => {
                let key = key.as_bytes();
                txn_items(&client.txn().if_exists(key).put(key, value.as_bytes()).commit()?)
            }
            Op::Get(key) => client.get(key.as_bytes())?.is_some().into(),
            Op::GetAtMark(key) => client.get_at(key.as_bytes(), *mark)?.is_some().into(),
            Op::MultiGet(keys) => {
                let reply = client.multi_get(keys.iter().map(String::as_bytes))?;
                reply.values.iter().flatten().count() as u64
            }
            Op::Page(prefix, _) | Op::Scan(prefix) | Op::Keys(prefix) => {
                let mut entries = client.scan(scan_options(op, prefix));
                entries.try_fold(0, |count, entry| entry.map(|_| count + 1))?
            }
            Op::Count(prefix) => txn_items(&client.txn().count_prefix(prefix.as_bytes()).commit()?),
            Op::Replay(prefix, events) => {
                let mut watch =
                    client.watch(WatchOptions::prefix(prefix.as_bytes()).from(mark.next()));
                let mut count = 0;
                while count < *events {
                    count += watch.wait()?.len() as u64;
                }
                count
            }
            Op::Resume(keys) => {
                let mut count = 0;
                for key in keys {
                    let options = WatchOptions::key(key.as_bytes()).from(mark.next());
                    count += client.watch(options).wait()?.len() as u64;
                }
                count
            }
            Op::Grant(_) => client.grant_lease(TTL).map(|_| 1)?,
            Op::Renew(id) => client.renew_lease(*id)?.is_some().into(),
            Op::Revoke(id) => client.revoke_lease(*id).map(|()| 1)?,
            Op::LeaseKeys(id) => {
                client.get_lease_with_keys(*id)?.context("no lease")?.1.len() as u64
            }
            Op::Leases => client.list_leases()?.len() as u64,
            Op::Lock(name) => client.lock(name.as_bytes(), TTL)?.unlock().map(|()| 1)?,
            Op::Status => client.status().map(|_| 1)?,
            _ => unreachable!("it is not offered"),
        })
    }
}
