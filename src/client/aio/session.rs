//! [`SharedSession`]: the one session of a client and its clones.
//!
//! Invariants:
//! - Writes get their sequence numbers in the order of their arrival.
//! - A write moves to a new session only if no attempt can have applied it.

use super::driver::Tasks;
use crate::core::deadline::with_grace;
use crate::core::keys::{Outcome, Write};
use crate::core::lineage::Lineage;
use crate::core::session::{Ending, Open, is_replaced, without_session};
use crate::core::signal::Signal;
use crate::core::{Caller, Driver};
use crate::{ClientError, SessionState, WriteBatch, locked};
use beachdb_base::Nanos;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::SetOnce;

/// The write that holds this lock waits for the session, or for room in its window.
#[derive(Debug, Default)]
pub(super) struct SharedSession(tokio::sync::Mutex<Option<Arc<Registration>>>);

type Registration = SetOnce<Result<Arc<Numbers>, ClientError>>;

/// One session that the cluster has registered.
#[derive(Debug)]
struct Numbers {
    state: Mutex<SessionState>,
    /// The cluster has evicted the session, or was replaced.
    is_over: AtomicBool,
    has_room: Signal,
}

/// The place of one write in the window. A drop frees it.
struct Seat {
    numbers: Arc<Numbers>,
    sequence: u64,
}

impl SharedSession {
    /// Sends a write until its outcome is known or its timeout expires.
    pub async fn write<T: Outcome>(
        &self,
        caller: &mut Caller<Tasks>,
        mut write: Write<'_>,
    ) -> Result<T, ClientError> {
        let mut open = Open::new(0, caller);
        loop {
            let seat = self.take_seat(caller, open.deadline).await?;
            let Numbers { state, is_over, .. } = &*seat.numbers;
            let mut lineage = locked(state).lineage.clone();
            let number = |batch: &mut WriteBatch| locked(state).number(seat.sequence, batch);

            match caller.write_in_session(&mut write, &mut open, &mut lineage, number).await {
                Ending::Evicted(_) => is_over.store(true, Ordering::Relaxed),
                Ending::Done(Err(error)) if is_replaced(&error, &lineage, caller) => {
                    is_over.store(true, Ordering::Relaxed);
                    if open.maybe_applied {
                        return Err(error);
                    }
                }
                Ending::Done(outcome) => {
                    locked(state).lineage = lineage;
                    return outcome;
                }
            }
        }
    }

    async fn take_seat(
        &self,
        caller: &Caller<Tasks>,
        deadline: Nanos,
    ) -> Result<Seat, ClientError> {
        let driver = &caller.driver;
        let mut current =
            driver.until(deadline, self.0.lock()).await.ok_or_else(|| late(driver))?;
        while caller.now() < deadline {
            let is_over = |numbers: &Arc<Numbers>| numbers.is_over.load(Ordering::Relaxed);
            current
                .take_if(|it| it.get().is_some_and(|ended| ended.as_ref().map_or(true, is_over)));
            let registration = current.get_or_insert_with(|| register(caller));
            let Some(numbers) = driver.until(with_grace(deadline), registration.wait()).await
            else {
                break;
            };

            let numbers = numbers.as_ref().map_err(ClientError::clone)?;
            let room = numbers.has_room.listen();
            if caller.now() < deadline
                && let Some(sequence) = numbers.begin()
            {
                return Ok(Seat { numbers: Arc::clone(numbers), sequence });
            }
            driver.until(deadline, room).await;
        }
        Err(late(driver))
    }
}

/// Registers a session in a task of its own. Otherwise each write that is short or canceled would
/// leave a session behind, and these would evict the sessions of other clients.
fn register(caller: &Caller<Tasks>) -> Arc<Registration> {
    let registration = Arc::<Registration>::default();
    let (mut registrar, outcome) = (caller.sibling(), Arc::clone(&registration));
    registrar.timeout = registrar.timeout.max(registrar.options.timeout);
    caller.driver.runtime.spawn(Box::pin(async move {
        let state = registrar.register(Lineage::default(), registrar.deadline()).await;
        let numbers = state.map_err(without_session).map(|state| {
            let (is_over, has_room) = Default::default();
            Arc::new(Numbers { state: Mutex::new(state), is_over, has_room })
        });
        outcome.set(numbers).expect("a registration ends once");
    }));
    registration
}

impl Numbers {
    fn begin(&self) -> Option<u64> {
        let mut state = locked(&self.state);
        (!state.is_full()).then(|| state.begin())
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        locked(&self.numbers.state).end(self.sequence);
        self.numbers.has_room.notify();
    }
}

fn late(driver: &Tasks) -> ClientError {
    let cause = driver.line.as_ref().and_then(|line| line.failure()).unwrap_or_else(|| {
        "the timeout expired while the write waited for a session, or for earlier writes".into()
    });
    ClientError::NotSent { cause }
}
