//! Resolves host names on a separate thread, because a resolver may take half a minute and a call
//! must end by its deadline.
//!
//! Invariant: there is one thread for each name, however many calls want the name or have given it
//! up. Later calls wait for the same result.
//!
//! Addresses are not cached, except that late results are kept for a minute. Each connection
//! resolves its name again, so that a node that has moved is found.

use crate::core::Addresses;
use crate::core::signal::Signal;
use crate::locked;
use beachdb_base::address::Address;
use beachdb_env::Clock;
use beachdb_env::os::{OsClock, pause, within};
use std::collections::BTreeMap;
use std::net::ToSocketAddrs;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// How long a late result is kept.
const KEPT: Duration = Duration::from_secs(60);

/// A name lookup in progress.
#[derive(Debug, Default)]
struct Lookup {
    answer: Mutex<Option<Addresses>>,
    came: Signal,
}

/// The lookups by name. Each one lives as long as its thread or a caller that waits for it.
static LOOKUPS: Mutex<BTreeMap<String, Weak<Lookup>>> = Mutex::new(BTreeMap::new());

/// The addresses of `HOST:PORT`. The caller stops waiting after `time`.
pub(crate) async fn resolve(endpoint: &str, time: Duration) -> Addresses {
    begin(endpoint, time, ask_system).answer().await
}

fn ask_system(name: &str) -> Addresses {
    let Address { host, port, .. } = Address::parse(name).map_err(|e| e.to_string())?;
    let mut addresses = Vec::new();
    for address in (host, port).to_socket_addrs().map_err(|e| e.to_string())? {
        // A hosts file may list an address twice.
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    Ok(addresses)
}

impl Lookup {
    async fn answer(&self) -> Addresses {
        loop {
            let came = self.came.listen();
            if let Some(answer) = locked(&self.answer).clone() {
                return answer;
            }
            came.await;
        }
    }
}

/// Starts to resolve a name, unless another call has started it.
fn begin(
    name: &str,
    time: Duration,
    ask: impl FnOnce(&str) -> Addresses + Clone + Send + 'static,
) -> Arc<Lookup> {
    let mut lookups = locked(&LOOKUPS);
    lookups.retain(|_, lookup| lookup.strong_count() > 0);
    if let Some(lookup) = lookups.get(name).and_then(Weak::upgrade) {
        return lookup;
    }
    let lookup = Arc::<Lookup>::default();
    lookups.insert(name.to_owned(), Arc::downgrade(&lookup));
    drop(lookups);
    let there = Arc::clone(&lookup);
    let name = name.to_owned();
    let clock = OsClock::new();
    let late_at = clock.now().plus((time / 2).as_nanos() as u64);
    // Start the thread without waiting. Each caller waits for the result itself.
    within(Duration::ZERO, move || {
        let answer = ask(&name);
        // With several nodes, each lookup gets only a part of a call's time. A result that has used
        // most of it may leave too little for the connection, so it is kept for the next call.
        let is_late = answer.is_ok() && clock.now() >= late_at;
        *locked(&there.answer) = Some(answer);
        there.came.notify();
        if is_late {
            pause(KEPT);
        }
    });
    lookup
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocking::{Blocking, block_on};
    use crate::core::Driver;
    use crate::core::deadline::after;
    use std::net::SocketAddr;

    fn look_up(
        name: &str,
        time: Duration,
        ask: impl FnOnce(&str) -> Addresses + Clone + Send + 'static,
    ) -> Option<Addresses> {
        block_on(Blocking.until(after(Blocking.now(), time), begin(name, time, ask).answer()))
    }

    /// A call does not wait for a name lookup beyond its deadline, and uses the late result on the
    /// next call.
    #[test]
    fn a_resolver_that_hangs_is_left_in_time_and_not_asked_again_meanwhile() {
        let found = || -> Addresses { Ok(vec![SocketAddr::from(([10, 0, 0, 1], 7400))]) };
        let gate = Arc::new(Mutex::new(()));
        let hangs = locked(&gate);
        let there = Arc::clone(&gate);
        let first = look_up("beach:7400", Duration::from_millis(5), move |_| {
            drop(locked(&there));
            found()
        });
        let second = look_up("beach:7400", Duration::from_millis(50), move |_| found());
        assert_eq!([first, second], [None, None]);
        drop(hangs);
        // The answer comes when nobody waits for it.
        pause(Duration::from_millis(50));
        let kept = look_up("beach:7400", Duration::from_secs(45), |_| Err("asked again".into()));
        assert_eq!(kept, Some(found()));
    }

    #[test]
    fn result_that_leaves_little_time_serves_the_next_call() {
        let time = Duration::from_millis(200);
        let found = vec![SocketAddr::from(([127, 0, 0, 1], 7400))];
        let answer = Ok(found.clone());
        drop(look_up("slow:7400", time, move |_| {
            pause(time * 3 / 4);
            answer
        }));

        // A thread that keeps nothing has ended by now.
        pause(time / 4);
        let kept = look_up("slow:7400", Duration::from_secs(45), |_| Err("asked again".into()));
        assert_eq!(kept, Some(Ok(found)));
    }
}
