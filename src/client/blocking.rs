//! [`Blocking`]: the driver that waits on the calling thread. Its futures are therefore complete
//! after their first poll.

pub(crate) mod socket;
mod wire;

pub(crate) use wire::BlockingWire;

use crate::core::attempt::WireError;
use crate::core::keeper::Keeper;
use crate::core::{Addresses, Caller, Driver};
use crate::{ClientOptions, Login, locked, names};
use beachdb_base::Nanos;
use beachdb_env::os::{OsClock, OsRandom};
use beachdb_env::{Clock, Random};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Condvar, LazyLock, Mutex, PoisonError, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::Duration;

/// The clock to which all deadlines and leases of this process refer.
pub(crate) static CLOCK: LazyLock<OsClock> = LazyLock::new(OsClock::new);

/// The endpoints in ascending order, the cluster, and the login.
type Destination = (Vec<String>, String, Option<Login>);

static KEEPERS: Mutex<Vec<(Destination, Weak<Keeper<Blocking>>)>> = Mutex::new(Vec::new());

/// Runs a call of the core that has the driver `Blocking`.
pub fn block_on<T>(call: impl Future<Output = T>) -> T {
    match pin!(call).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("the core waits only through its driver"),
    }
}

/// The time that is left until `deadline`.
pub(crate) fn left(deadline: Nanos) -> Duration {
    Duration::from_nanos(deadline.since(CLOCK.now()))
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Blocking;

impl Driver for Blocking {
    type Wire = BlockingWire;

    fn now(&self) -> Nanos {
        CLOCK.now()
    }

    fn random(&self) -> u64 {
        OsRandom::new().next_u64()
    }

    async fn until<F: Future + Send>(&self, deadline: Nanos, future: F) -> Option<F::Output> {
        let parker = Arc::<Parker>::default();
        let waker = Waker::from(Arc::clone(&parker));
        let mut future = pin!(future);
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Some(output);
            }
            let time = left(deadline);
            if time.is_zero() {
                return None;
            }
            parker.wait(time);
        }
    }

    async fn resolve(&self, endpoint: &str, time: Duration) -> Addresses {
        names::resolve(endpoint, time).await
    }

    async fn dial(
        &self,
        endpoint: &str,
        address: SocketAddr,
        options: &ClientOptions,
        deadline: Nanos,
    ) -> Result<BlockingWire, WireError> {
        BlockingWire::open(endpoint, address, options, deadline)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        thread::Builder::new().name("beachdb-client".into()).spawn(|| block_on(task)).map(drop)
    }

    fn clean_up(&self, task: impl Future<Output = ()> + Send + 'static) {
        block_on(task);
    }

    /// Clients with the same endpoints, cluster, and login share one thread. A client with TLS has
    /// its own, because its certificate may name a user.
    fn keeper_for(caller: &Caller<Self>) -> Arc<Keeper<Self>> {
        let options = &caller.options;
        if options.tls.is_some() {
            return Keeper::new(caller);
        }

        let mut own = (options.endpoints.clone(), options.cluster.clone(), options.login.clone());
        own.0.sort_unstable();
        let mut keepers = locked(&KEEPERS);
        keepers.retain(|(_, keeper)| keeper.strong_count() > 0);
        let same = keepers.iter().filter(|(destination, _)| *destination == own);
        if let Some(keeper) =
            same.filter_map(|(_, keeper)| keeper.upgrade()).find(|it| it.serves(caller))
        {
            return keeper;
        }

        let keeper = Keeper::new(caller);
        keepers.push((own, Arc::downgrade(&keeper)));
        keeper
    }
}

/// `thread::park` would use up a wakeup that the program has meant for itself.
#[derive(Default)]
struct Parker {
    is_woken: Mutex<bool>,
    wakeup: Condvar,
}

impl Parker {
    fn wait(&self, time: Duration) {
        let woken =
            self.wakeup.wait_timeout_while(locked(&self.is_woken), time, |is_woken| !*is_woken);
        *woken.unwrap_or_else(PoisonError::into_inner).0 = false;
    }
}

impl Wake for Parker {
    fn wake(self: Arc<Self>) {
        *locked(&self.is_woken) = true;
        self.wakeup.notify_one();
    }
}
