//! Checks that a client needs only one member, even if the route to it is bad in three ways (K3 and
//! K4): its name has a dead first address, the leader is out of reach, and replies arrive slowly.

use super::Executor;
use super::network::{DROP_BYTES, DROP_MS, Network};
use crate::hooks::Verdict;
use crate::lifecycle::site::Site;
use crate::sockets::name_of;
use crate::world::Certificates;
use beachdb_client::{ClientError, ClientOptions};
use beachdb_client::{Runtime, client_on};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const RULE: &str = "one-member-is-enough";
const HOUR: Duration = Duration::from_secs(3_600);
const TIMEOUT_MS: u64 = 2_000;
/// The reply takes longer than an attempt, and ends well before the timeout.
const VALUE_BYTES: usize = DROP_BYTES * (TIMEOUT_MS * 6 / 10 / DROP_MS) as usize;

/// Writes, locks, and reads through a follower, if the cluster has one.
pub fn write_through_tunnel(site: &mut Site, executor: &Executor) -> Verdict {
    site.repeat(RULE, |site| {
        let leader = site.leader().map(|(slot, _)| slot);
        let slot = site.members.iter().copied().min_by_key(|slot| Some(*slot) == leader);
        let slot = slot.expect("the cluster has a member");
        let port = site.machine(slot).flags.client_socket().port();
        let options = ClientOptions {
            timeout: Duration::from_millis(TIMEOUT_MS),
            tls: site.world.deployment.uses_tls.then(|| Certificates::get().client()),
            name: "tunnel".into(),
            ..ClientOptions::new([format!("{}:{port}", name_of(slot))])
        };
        let network = Network::new(executor, site.random.fork());
        network.tunnel_to(slot);

        let outcome = Rc::new(RefCell::new(None));
        let sink = Rc::clone(&outcome);
        executor.spawn(async move { drop(sink.replace(Some(exchange(&network, options).await))) });
        let outcome = site.repeat(RULE, |_| Ok(outcome.take()))?;
        site.last_reply = format!("{outcome:?}");
        Ok(outcome.is_ok_and(|is_intact| is_intact).then_some(()))
    })
}

async fn exchange(network: &Arc<Network>, options: ClientOptions) -> Result<bool, ClientError> {
    let client = client_on(network.clone(), options)?;
    let value = vec![b'~'; VALUE_BYTES];
    client.put("programs/tunnel", &value).await?;

    // A contender that stayed in the queue would block the third one for an hour (K7).
    let name = format!("programs/tunnel-{}", network.random());
    let holder = client.lock(&name, HOUR).await?;
    let runtime: Arc<dyn Runtime> = network.clone();
    runtime.until(runtime.now().plus(300_000_000), client.lock(&name, HOUR)).await;
    drop(holder);
    if client.try_lock(&name, HOUR, Duration::from_secs(1)).await?.is_none() {
        return Ok(false);
    }

    network.slow_down();
    Ok(client.get("programs/tunnel").await?.is_some_and(|found| found.value == value))
}
