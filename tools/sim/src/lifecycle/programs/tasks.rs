//! Checks at the end of a run that the tasks of one async client do not harm each other (K8).
//!
//! The faults have ended by then. A call that fails for another reason proves nothing.

use super::Executor;
use super::network::Network;
use crate::hooks::Verdict;
use crate::lifecycle::broken;
use crate::lifecycle::site::Site;
use crate::world::{Certificates, client_socket};
use beachdb_base::access::{AccessChange, Secret};
use beachdb_base::limits::MAX_SESSION_WINDOW;
use beachdb_base::{Nanos, RegionId};
use beachdb_client::aio::Client;
use beachdb_client::{AdminRequest, ClientError, ClientOptions, ScanOptions};
use beachdb_client::{Runtime, client_on};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const RULE: &str = "tasks-are-independent";
const ROWS: &str = "programs/row/";
/// A node reports the position of a quiet watch every 5 s.
const QUIET_MS: u64 = 12_000;

/// Whether the run of this seed ends with [`check_tasks`], which takes many seconds. The divisor
/// differs from those that select a seed's other settings.
pub const fn checks_tasks(seed: u64) -> bool {
    seed.is_multiple_of(7)
}

/// Runs all checks of this file with one client.
pub fn check_tasks(site: &mut Site, executor: &Executor) -> Verdict {
    site.pause(site.world.calm_at().since(site.world.now()) / 1_000_000)?;
    site.settle()?;

    let leader = site.leader().map(|(slot, _)| slot);
    let slot = site.members.iter().copied().min_by_key(|slot| Some(*slot) == leader);
    let slot = slot.expect("the cluster has a member");
    let options = ClientOptions {
        tls: site.world.deployment.uses_tls.then(|| Certificates::get().client()),
        name: "tasks".into(),
        ..ClientOptions::new([client_socket(slot, RegionId::FIRST).to_string()])
    };
    let network = Network::new(executor, site.random.fork());
    let connect = || client_on(network.clone(), options.clone()).expect("the endpoint is valid");
    let (writer, client) = (connect(), connect());

    run(site, executor, scan_beside_a_write(network.clone(), slot, writer, client.clone()))?;
    run(site, executor, quiet_watch(network.clone(), client.clone()))?;
    let alarm = AccessChange::Alarm { member: 1, on: true }.encode();
    site.command(AdminRequest::Access(Secret(&alarm)))?;
    run(site, executor, deletes_beside_a_refused_put(executor.clone(), client))
}

fn run(
    site: &mut Site,
    executor: &Executor,
    check: impl Future<Output = Result<Verdict, ClientError>> + 'static,
) -> Verdict {
    let outcome = Rc::new(RefCell::new(None));
    let sink = Rc::clone(&outcome);
    executor.spawn(async move { drop(sink.replace(Some(check.await))) });
    // Each call has a deadline, so the check ends.
    loop {
        match outcome.take() {
            Some(outcome) => return outcome.unwrap_or(Ok(())),
            None => site.pause(100)?,
        }
    }
}

/// A redirect moves the client to the leader, but only the first node has the scan's snapshot.
async fn scan_beside_a_write(
    network: Arc<Network>,
    slot: usize,
    writer: Client,
    client: Client,
) -> Result<Verdict, ClientError> {
    for row in 0..3 {
        writer.put(format!("{ROWS}{row}"), "").await?;
    }
    let options = ScanOptions { page_entries: 1, ..ScanOptions::prefix(ROWS.as_bytes()) };
    let mut scan = client.scan(options).await?;
    client.put("programs/redirected", "").await?;

    let before = network.sent_to(slot);
    while scan.next().await.transpose()?.is_some() {}
    if network.sent_to(slot) == before {
        return Ok(broken(RULE, format!("a write has moved a scan away from slot {slot}")));
    }
    Ok(Ok(()))
}

async fn quiet_watch(network: Arc<Network>, client: Client) -> Result<Verdict, ClientError> {
    let mut watch = client.watch_prefix("programs/quiet/").await?;
    let written = client.put("programs/loud", "").await?.last_seq;

    let runtime: Arc<dyn Runtime> = network;
    let end = runtime.now().plus(Nanos::from_millis(QUIET_MS).0);
    runtime.until(end, watch.next()).await.flatten().transpose()?;
    if watch.next_seq() <= written {
        let what = format!("a watch is at {}, long after write {written}", watch.next_seq());
        return Ok(broken("quiet-watches-advance", what));
    }
    Ok(Ok(()))
}

/// The alarm refuses puts, and allows deletes.
async fn deletes_beside_a_refused_put(
    executor: Executor,
    client: Client,
) -> Result<Verdict, ClientError> {
    let patient = client.with_timeout(Duration::from_secs(3_600));
    executor.spawn(async move { drop(patient.put("programs/refused", "").await) });

    for count in 0..MAX_SESSION_WINDOW + 10 {
        match client.delete("programs/absent").await {
            Err(error @ ClientError::NotSent { .. }) => {
                return Ok(broken(RULE, format!("a refused put blocks delete {count}: {error}")));
            }
            deleted => drop(deleted?),
        }
    }
    Ok(Ok(()))
}
