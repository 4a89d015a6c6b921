//! [`Sessions`]: the session that a client and its clones share in each region.
//!
//! Invariants:
//! - Writes get their sequence numbers in the order of their arrival.
//! - A write gets a new sequence number only if no attempt can have applied it.
//! - A write that the cluster keeps refusing does not fill the window of the others.

use super::driver::Tasks;
use crate::core::deadline::with_grace;
use crate::core::keys::{Outcome, Write};
use crate::core::session::{Open, Verdict, without_session};
use crate::core::signal::Signal;
use crate::core::{Caller, Driver};
use crate::{ClientError, ErrorCode, SessionState, locked};
use beachdb_base::{Nanos, RegionId, planted};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::SetOnce;

/// The write that holds this lock waits for a session, or for a free slot in its window.
#[derive(Debug, Default)]
pub(super) struct Sessions(tokio::sync::Mutex<Registry>);

#[derive(Debug, Default)]
struct Registry {
    by_region: BTreeMap<RegionId, Arc<SharedSession>>,
    pending: Option<Arc<Registration>>,
}

type Registration = SetOnce<Result<SessionState, ClientError>>;

/// One session that the cluster has registered.
#[derive(Debug)]
struct SharedSession {
    state: Mutex<SessionState>,
    /// New writes must use another session.
    is_retired: AtomicBool,
    slot_freed: Signal,
}

/// The slot of one write in the window. A drop frees it.
struct WindowSlot {
    session: Arc<SharedSession>,
    sequence: u64,
}

impl Sessions {
    /// Sends a write until its outcome is known or its timeout expires.
    pub async fn write<T: Outcome>(
        &self,
        caller: &mut Caller<Tasks>,
        mut write: Write<'_>,
    ) -> Result<T, ClientError> {
        let mut open = Open::new(0, caller);
        let mut slot = self.take_slot(caller, open.deadline).await?;
        loop {
            locked(&slot.session.state).number(slot.sequence, write.batch.to_mut());
            let tried = caller.try_write(&write, open.deadline).await;
            match open.judge(tried) {
                Verdict::Done(outcome) => return outcome,
                Verdict::NewSession(_) => {
                    // After a redirect to another region, the session is still good in its own.
                    let region = locked(&slot.session.state).region;
                    if caller.region().is_none_or(|asked| asked == region) {
                        slot.session.retire();
                    }
                    drop(slot);
                    slot = self.take_slot(caller, open.deadline).await?;
                }
                Verdict::Again(error) if planted!(RefusedWriteKeepsSeat) => {
                    caller.pause_before_retry(&mut open, &error).await?;
                }
                Verdict::Again(error) if open.maybe_applied => {
                    // The write must keep its number. If the cluster may accept other writes in
                    // the meantime, they need another session.
                    if matches!(error.code(), Some(ErrorCode::Busy | ErrorCode::NoSpace)) {
                        slot.session.retire();
                    }
                    caller.pause_before_retry(&mut open, &error).await?;
                }
                Verdict::Again(error) => {
                    drop(slot);
                    caller.pause_before_retry(&mut open, &error).await?;
                    slot = self.take_slot(caller, open.deadline).await.or(Err(error))?;
                }
            }
        }
    }

    async fn take_slot(
        &self,
        caller: &Caller<Tasks>,
        deadline: Nanos,
    ) -> Result<WindowSlot, ClientError> {
        let driver = &caller.driver;
        let mut registry =
            driver.until(deadline, self.0.lock()).await.ok_or_else(|| late(driver))?;
        let mut region = caller.region();
        while caller.now() < deadline {
            let Some(session) = registry.find(region) else {
                let registration =
                    Arc::clone(registry.pending.get_or_insert_with(|| register(caller)));
                let has_ended_before = registration.initialized();
                let Some(state) = driver.until(with_grace(deadline), registration.wait()).await
                else {
                    break;
                };
                registry.pending = None;
                match state {
                    // Another task may have moved the client to a different region.
                    Ok(state) => region = Some(registry.add(state.clone())),
                    Err(_) if has_ended_before => {}
                    Err(error) => return Err(error.clone()),
                }
                continue;
            };

            let freed = session.slot_freed.listen();
            if let Some(sequence) = session.begin() {
                drop(freed);
                return Ok(WindowSlot { session, sequence });
            }
            if !session.is_retired.load(Ordering::Relaxed) {
                driver.until(deadline, freed).await;
            }
        }
        Err(late(driver))
    }
}

impl Registry {
    /// The session of `region`, or of any region if the client has no connection.
    fn find(&mut self, region: Option<RegionId>) -> Option<Arc<SharedSession>> {
        self.by_region.retain(|_, session| !session.is_retired.load(Ordering::Relaxed));
        match region {
            Some(region) => self.by_region.get(&region).cloned(),
            None => self.by_region.values().next().cloned(),
        }
    }

    /// Adds a session, and returns its region.
    fn add(&mut self, state: SessionState) -> RegionId {
        let (region, (is_retired, slot_freed)) = (state.region, Default::default());
        let session = SharedSession { state: Mutex::new(state), is_retired, slot_freed };
        self.by_region.insert(region, Arc::new(session));
        region
    }
}

/// Registers a session in a task of its own. Otherwise each write that is short or canceled would
/// leave a session behind, and these would evict the sessions of other clients.
fn register(caller: &Caller<Tasks>) -> Arc<Registration> {
    let registration = Arc::<Registration>::default();
    let (mut registrar, outcome) = (caller.sibling(), Arc::clone(&registration));
    registrar.timeout = registrar.timeout.max(registrar.options.timeout);
    caller.driver.runtime.spawn(Box::pin(async move {
        let state = registrar.register(registrar.deadline()).await;
        outcome.set(state.map_err(without_session)).expect("a registration ends once");
    }));
    registration
}

impl SharedSession {
    fn begin(&self) -> Option<u64> {
        let mut state = locked(&self.state);
        (!state.is_full()).then(|| state.begin())
    }

    fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
        self.slot_freed.notify();
    }
}

impl Drop for WindowSlot {
    fn drop(&mut self) {
        locked(&self.session.state).end(self.sequence);
        self.session.slot_freed.notify();
    }
}

fn late(driver: &Tasks) -> ClientError {
    let cause =
        driver.channel.as_ref().and_then(|channel| channel.failure()).unwrap_or_else(|| {
            "the timeout expired while the write waited for a session, or for earlier writes".into()
        });
    ClientError::NotSent { cause }
}
