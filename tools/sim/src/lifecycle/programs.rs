//! Programs that use the real client library during the operator's steps and the faults.
//!
//! A program has one async client with a few endpoints, which other clusters may take over. Its
//! tasks write, watch, and take a lock, and cancel some of their calls. After some seconds it ends,
//! and a program with other endpoints begins.
//!
//! | File | Content |
//! |---|---|
//! | `executor` | Runs the tasks in virtual time |
//! | `network` | The library's runtime, on simulated TCP |
//! | `rules` | What the library promises |
//! | `services` | The tasks with a mirror and with retry closures, and their rules |
//! | `tasks` | Checks at the end that the tasks of one client are independent |
//! | `tunnel` | Checks at the end that a slow route to one member suffices |

mod executor;
mod network;
pub(super) mod rules;
mod services;
mod tasks;
mod tunnel;

pub use executor::Executor;
pub use rules::{MARKS, ProgramRules, check_writes};
pub use services::check_counters;
pub use tasks::{check_tasks, checks_tasks};
pub use tunnel::write_through_tunnel;

use crate::hooks::Verdict;
use crate::shape::pick;
use crate::sockets::name_of;
use crate::world::{Certificates, World, client_socket};
use beachdb_base::{LeaseId, Nanos, RegionId};
use beachdb_client::aio::Client;
use beachdb_client::{ClientError, ClientOptions};
use beachdb_client::{Runtime, client_on};
use beachdb_env::sim::SimRandom;
use network::Network;
use rules::{Outcome, Watched};
use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

/// The number of programs at any time.
const PROGRAMS: usize = 2;
const KEYS: &str = "programs/key/";
const LOCK: &str = "programs/lock";
const UNKNOWN_LEASE: LeaseId = LeaseId(u64::MAX / 3);
const LOCK_TTL: Duration = Duration::from_secs(2);

/// Starts the programs of a run.
pub fn start(world: &mut World, seed: u64) -> Executor {
    // The other runs have less traffic, and thus other races.
    let has_services = !seed.is_multiple_of(3);
    let executor = Executor::new(&world.witness, world.port.dialer.host());
    for _ in 0..PROGRAMS {
        let (slots, uses_tls) = (world.machines.len(), world.deployment.uses_tls);
        executor.spawn(supervise(
            executor.clone(),
            world.random.fork(),
            slots,
            uses_tls,
            has_services,
        ));
    }
    executor
}

/// Runs one program after the other.
async fn supervise(
    executor: Executor,
    mut random: SimRandom,
    slots: usize,
    uses_tls: bool,
    has_services: bool,
) {
    loop {
        let count = pick(&mut random, &[1, 1, 2, 3 * slots]);
        let given: BTreeSet<_> = (0..count).map(|_| random.below(slots as u64) as usize).collect();
        let endpoint = |slot: &usize| match client_socket(*slot, RegionId::FIRST) {
            socket if random.chance(1, 2) => socket.to_string(),
            socket => format!("{}:{}", name_of(*slot), socket.port()),
        };
        let mut options = ClientOptions::new(given.iter().map(endpoint));
        options.timeout = Duration::from_millis(pick(&mut random, &[300, 1_000, 3_000]));
        options.follow_leader = random.chance(3, 4);
        options.tls = uses_tls.then(|| Certificates::get().client());
        // The default name has the version, which must not change a run.
        options.name = "program".into();

        let runtime: Arc<dyn Runtime> = Network::new(&executor, random.fork());
        let program = Program {
            number: executor.rules(|rules| rules.programs.begin()),
            timeout: options.timeout,
            client: client_on(Arc::clone(&runtime), options).expect("the endpoints are valid"),
            ends_at: runtime.now().plus(Nanos::from_millis(2_000 + random.below(20_000)).0),
            executor: executor.clone(),
            runtime,
        };
        program.spawn(program.clone().write(random.fork()));
        program.spawn(program.clone().watch(random.fork()));
        program.spawn(program.clone().lock(random.fork()));
        if has_services {
            program.spawn(program.clone().mirror(random.fork()));
            program.spawn(program.clone().count(random.fork()));
        }
        program.runtime.timer(program.ends_at).await;
    }
}

#[derive(Clone)]
struct Program {
    number: usize,
    client: Client,
    timeout: Duration,
    ends_at: Nanos,
    executor: Executor,
    runtime: Arc<dyn Runtime>,
}

impl Program {
    /// The end of the program cancels the task.
    fn spawn(&self, task: impl Future<Output = Verdict> + 'static) {
        let Self { runtime, executor, ends_at, .. } = self.clone();
        self.executor.spawn(async move {
            executor.record(runtime.until(ends_at, task).await.unwrap_or(Ok(())));
        });
    }

    async fn at_most<T>(&self, ms: u64, future: impl Future<Output = T>) -> Option<T> {
        self.runtime.until(self.runtime.now().plus(Nanos::from_millis(ms).0), future).await
    }

    async fn think(&self, random: &mut SimRandom, ms: u64) {
        self.at_most(1 + random.below(ms), pending::<()>()).await;
    }

    /// Makes a call that may take the `allowed` time, and sometimes cancels it.
    async fn call<T>(
        &self,
        random: &mut SimRandom,
        allowed: Duration,
        call: impl Future<Output = Result<T, ClientError>>,
    ) -> Verdict<Option<Result<T, ClientError>>> {
        let began = self.runtime.now();
        let patience_ms = if random.chance(1, 6) { random.below(40) } else { 3_600_000 };
        let result = self.at_most(patience_ms, call).await;
        rules::check_time(self.runtime.now().since(began), allowed)?;
        Ok(result)
    }

    /// Creates a new key.
    async fn put(&self, random: &mut SimRandom, prefix: &str) -> Verdict {
        let (number, key) = self.executor.rules(|it| it.programs.begin_write(self.number, prefix));
        let timeout = pick(random, &[self.timeout, self.timeout, self.timeout, self.timeout / 50]);
        let has_session = random.chance(7, 8);
        let client = self.client.with_timeout(timeout);
        let client = if has_session { client } else { client.without_session() };
        let (is_plain, is_doomed) = (random.chance(1, 4), random.chance(1, 8));
        let write = async {
            if is_doomed {
                client.put_with_lease(&key, "", UNKNOWN_LEASE).await.map(drop)
            } else if is_plain {
                client.put(&key, "").await.map(drop)
            } else {
                // Only a transaction counts the versions of a key.
                client.txn().put(&key, "").commit().await.map(drop)
            }
        };

        let began = self.runtime.now();
        let result = self.call(random, timeout, write).await?;
        let time_left =
            timeout.saturating_sub(Duration::from_nanos(self.runtime.now().since(began)));
        let outcome = Outcome::of(result, has_session, time_left)?;
        self.executor.rules(|rules| rules.programs.end_write(number, outcome));
        Ok(())
    }

    async fn write(self, mut random: SimRandom) -> Verdict {
        loop {
            for _ in 0..pick(&mut random, &[0, 0, 0, 0, 0, 0, 0, 8]) {
                let (program, mut random) = (self.clone(), random.fork());
                self.spawn(async move { program.put(&mut random, KEYS).await });
            }
            self.put(&mut random, KEYS).await?;
            self.think(&mut random, 800).await;
        }
    }

    /// Watches its own writes, and begins a new watch after an error.
    async fn watch(self, mut random: SimRandom) -> Verdict {
        loop {
            self.think(&mut random, 500).await;
            let mut watched = self.executor.rules(|rules| Watched::new(&mut rules.programs));
            let start = self.client.watch_prefix(watched.prefix());
            let Some(Ok(mut watch)) = self.call(&mut random, self.timeout, start).await? else {
                continue;
            };

            'watch: while !random.chance(1, 30) {
                self.put(&mut random, watched.prefix()).await?;
                while let Some(next) = self.at_most(random.below(600), watch.next()).await {
                    let Some(Ok(change)) = next else { break 'watch };
                    self.executor.rules(|rules| watched.check(rules, change))?;
                }
            }
        }
    }

    async fn lock(self, mut random: SimRandom) -> Verdict {
        loop {
            self.think(&mut random, 1_500).await;
            let wait = Duration::from_millis(pick(&mut random, &[0, 100, 1_000]));
            let attempt = self.client.try_lock(LOCK, LOCK_TTL, wait);
            let Some(Ok(Some(lock))) = self.call(&mut random, self.timeout + wait, attempt).await?
            else {
                continue;
            };
            self.executor.rules(|rules| rules::check_holder(rules, LOCK, &lock))?;

            if random.chance(1, 4) {
                // The guard must not pass after a put has detached the key from its lease. The put
                // of a transaction keeps the key's revision of creation.
                let detach = self.client.txn().put(lock.key(), "").commit();
                self.call(&mut random, self.timeout, detach).await?;
                let txn = self.client.txn().compare(lock.guard()).get(lock.key()).commit();
                if let Some(Ok(result)) = self.call(&mut random, self.timeout, txn).await? {
                    rules::check_guard(&lock, &result)?;
                }
            }

            self.think(&mut random, 1_000).await;
            if random.chance(1, 2) {
                self.call(&mut random, self.timeout, lock.unlock()).await?;
            }
        }
    }
}
