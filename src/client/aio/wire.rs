//! [`SharedWire`]: a connection with the requests of many callers in flight.
//!
//! ```text
//!  exchange ─► queued frames ─► the pump ─► socket ─► the pump ─► the caller with this id
//! ```
//!
//! Invariants:
//! - A request counts as sent once the pump has taken its frame. A caller that leaves before that
//!   takes its frame back, so only the pump's batch can outlive its calls.
//! - The connection closes when its last user has left it.

use super::runtime::Runtime;
use crate::core::attempt::{Unanswered, WireError};
use crate::core::call::is_timeout;
use crate::core::deadline::{Limits, after};
use crate::core::{Health, Wire};
use crate::locked;
use beachdb_base::Nanos;
use beachdb_proto::{Request, Response};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::Duration;
use tokio::sync::oneshot;

/// The pump takes no further frame once it has this many bytes.
const BATCH_BYTES: usize = 64 << 10;

#[derive(Clone, Debug)]
pub(super) struct SharedWire(Arc<Users>);

/// Ends the pump when it is dropped.
#[derive(Debug)]
struct Users(Arc<Requests>);

/// The state that the callers share with the pump.
#[derive(Debug)]
pub(super) struct Requests {
    runtime: Arc<dyn Runtime>,
    /// How long the node may serve nothing.
    max_silence: Duration,
    last_id: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    queued: BTreeMap<u64, Vec<u8>>,
    waiting: BTreeMap<u64, oneshot::Sender<Result<Response, Unanswered>>>,
    in_flight: usize,
    last_arrival: Nanos,
    /// When the connection becomes overdue, unless the node serves a request before. It is set by a
    /// request that has timed out or was canceled.
    overdue_at: Option<Nanos>,
    broken: Option<WireError>,
    is_unused: bool,
    pump: Option<Waker>,
}

impl State {
    fn doubt_until(&mut self, end: Nanos) {
        self.overdue_at = Some(self.overdue_at.map_or(end, |earlier| earlier.min(end)));
    }
}

/// What the pump has to do, besides reading.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Work {
    Nothing,
    Send,
    Close,
}

impl SharedWire {
    /// A wire, and the requests that its pump must serve.
    pub fn new(runtime: &Arc<dyn Runtime>, max_silence: Duration) -> (Self, Arc<Requests>) {
        let (last_id, state) = Default::default();
        let requests =
            Arc::new(Requests { runtime: Arc::clone(runtime), max_silence, last_id, state });
        (Self(Arc::new(Users(Arc::clone(&requests)))), requests)
    }

    pub fn in_flight(&self) -> usize {
        locked(&self.0.0.state).in_flight
    }
}

impl Wire for SharedWire {
    async fn exchange(
        &mut self,
        request: &Request<'_>,
        flags: u16,
        limits: Limits,
    ) -> Result<Response, Unanswered> {
        let requests = &*self.0.0;
        let runtime = &requests.runtime;
        let id = requests.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let sent = runtime.now();
        let mut frame = Vec::new();
        request
            .encode_with_flags(&mut frame, id, limits.in_ms(sent), flags)
            .map_err(|e| Unanswered::unsent(WireError::Io(e.to_string())))?;

        let mut reply = requests.enqueue(id, frame)?;
        let mut end = limits.end_of_wait(sent, sent);
        let _pending =
            PendingRequest { requests, id, overdue_at: end.max(after(sent, requests.max_silence)) };
        loop {
            if let Some(outcome) = runtime.until(end, &mut reply).await {
                return outcome.expect("each waiting request gets an outcome");
            }
            let mut state = locked(&requests.state);
            end = limits.end_of_wait(sent, state.last_arrival.max(sent));
            let now = runtime.now();
            if !state.waiting.contains_key(&id) {
                // The pump is just delivering the outcome.
                end = Nanos::MAX;
            } else if end <= now {
                let was_queued = state.queued.remove(&id).is_some();
                let step = if was_queued { "send" } else { "receive" };
                let ms = now.since(sent) / 1_000_000;
                let cause = WireError::Silent(format!("{step}: timed out after {ms} ms"));
                return Err(Unanswered {
                    cause,
                    sent_as: (!was_queued).then_some(id),
                    was_alone: false,
                });
            }
        }
    }

    fn health(&self) -> Health {
        let Requests { runtime, state, .. } = &*self.0.0;
        let state = locked(state);
        if state.broken.is_some() {
            Health::Closed
        } else if state.overdue_at.is_some_and(|at| runtime.now() >= at) {
            Health::Overdue
        } else {
            Health::Open
        }
    }
}

/// Withdraws the request of a call that is canceled or has timed out.
struct PendingRequest<'r> {
    requests: &'r Requests,
    id: u64,
    overdue_at: Nanos,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        let mut state = locked(&self.requests.state);
        let id = self.id;
        if state.waiting.remove(&id).is_some() && state.queued.remove(&id).is_none() {
            state.doubt_until(self.overdue_at);
        }
    }
}

impl Drop for Users {
    fn drop(&mut self) {
        let mut state = locked(&self.0.state);
        state.is_unused = true;
        state.pump.take().into_iter().for_each(Waker::wake);
    }
}

impl Requests {
    fn enqueue(
        &self,
        id: u64,
        frame: Vec<u8>,
    ) -> Result<oneshot::Receiver<Result<Response, Unanswered>>, Unanswered> {
        let (sender, receiver) = oneshot::channel();
        let mut state = locked(&self.state);
        if let Some(cause) = &state.broken {
            return Err(Unanswered::unsent(cause.clone()));
        }
        state.queued.insert(id, frame);
        state.waiting.insert(id, sender);
        let pump = state.pump.take();
        drop(state);
        pump.into_iter().for_each(Waker::wake);
        Ok(receiver)
    }

    /// Returns the pump's next work, and registers `pump` to be woken at the next change.
    pub fn work(&self, pump: &Waker) -> Work {
        let mut state = locked(&self.state);
        state.pump = Some(pump.clone());
        match (state.is_unused, state.queued.is_empty()) {
            (true, _) => Work::Close,
            (false, true) => Work::Nothing,
            (false, false) => Work::Send,
        }
    }

    /// The next frames to send.
    pub fn take_batch(&self) -> Vec<u8> {
        let mut state = locked(&self.state);
        let mut batch = Vec::new();
        while batch.len() < BATCH_BYTES
            && let Some((_, frame)) = state.queued.pop_first()
        {
            state.in_flight += 1;
            if batch.is_empty() {
                batch = frame;
            } else {
                batch.extend_from_slice(&frame);
            }
        }
        batch
    }

    /// Records that bytes have arrived, even if they complete no reply.
    pub fn note_arrival(&self) {
        locked(&self.state).last_arrival = self.runtime.now();
    }

    /// Passes a reply to its caller, if that caller still waits.
    pub fn deliver(&self, id: u64, response: Response) -> Result<(), WireError> {
        let mut state = locked(&self.state);
        let is_issued = (1..=self.last_id.load(Ordering::Relaxed)).contains(&id);
        if !is_issued || state.in_flight == 0 || state.queued.contains_key(&id) {
            return Err(WireError::Protocol(format!(
                "received a reply to the unknown request {id}"
            )));
        }

        state.in_flight -= 1;
        if is_timeout(&response) {
            state.doubt_until(after(self.runtime.now(), self.max_silence));
        } else {
            state.overdue_at = None;
        }
        let caller = state.waiting.remove(&id);
        drop(state);
        drop(caller.map(|caller| caller.send(Ok(response))));
        Ok(())
    }

    /// Ends all requests. Only the first cause counts.
    pub fn fail(&self, cause: WireError) {
        let mut state = locked(&self.state);
        let cause = state.broken.get_or_insert(cause).clone();
        let (queued, was_alone) = (std::mem::take(&mut state.queued), state.in_flight == 1);
        for (id, caller) in std::mem::take(&mut state.waiting) {
            let sent_as = (!queued.contains_key(&id)).then_some(id);
            drop(caller.send(Err(Unanswered { cause: cause.clone(), sent_as, was_alone })));
        }
    }
}
