//! [`Gate`]: where a long read waits for the memory of its result, and then for its turns.
//!
//! If the [budget](super::admission) lacks memory, a read waits in a [`FairQueue`], where it
//! holds no results. The reads that have entered take turns. Each gate may do about
//! [`READ_TURN_BYTES`] of work in a turn, so that a long read delays no other request. What is left
//! waits for the next turn, which begins at once.
//!
//! Invariants:
//! - The gates share the memory by the same rule as users, so each kind of read gets a part.
//! - An idle gate admits one read even without memory, so no read starves.

use super::admission::fair_queue::{FairQueue, Requester, UserId};
use super::context::Context;
use super::reads::size::ReadSize;
use super::table::Slot;
use super::tasks::{self, with};
use beachdb_base::executor::{TaskId, suspend};
use beachdb_base::limits::reserve_for_others;
use beachdb_base::limits::{MAX_MULTI_GET_BYTES, READ_TURN_BYTES, SCAN_TURN_STEPS};
use beachdb_base::trace::Stage;
use beachdb_store::kv::Machine;
use std::collections::VecDeque;

/// The work of examining one entry, in bytes.
pub(crate) const STEP_BYTES: usize = READ_TURN_BYTES / SCAN_TURN_STEPS;

/// A kind of long read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Gate {
    /// Small transactions that would have to wait. On a small node, one count of a large range
    /// holds all memory for seconds.
    SmallTxns,
    Txns,
    MultiGets,
    /// The keys of a lease, or a page of all leases. One runs at a time.
    Listings,
    Scans,
}

impl Gate {
    /// In the order in which they are served.
    const ALL: [Self; 5] =
        [Self::SmallTxns, Self::Txns, Self::MultiGets, Self::Listings, Self::Scans];

    /// The memory that a read reserves when it enters. The size estimate is not an upper bound,
    /// because it ignores compression. A multi-get reserves what it finds in its first step.
    const fn result_bytes(self) -> usize {
        if matches!(self, Self::MultiGets) { 0 } else { MAX_MULTI_GET_BYTES }
    }
}

/// What a task has at a gate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    gate: Gate,
    requester: Requester,
    bytes: usize,
}

#[derive(Default)]
struct Queues {
    /// The tasks that have not entered.
    waiting: FairQueue<TaskId>,
    /// The tasks that have entered, and wait for their turn.
    running: VecDeque<TaskId>,
    /// The read that ran last came from `waiting`.
    was_new: bool,
    /// The tasks that have entered, and the memory that they have reserved.
    entered: usize,
    reserved_bytes: usize,
    /// The work of this turn, in bytes.
    spent: usize,
}

/// The state of all gates.
#[derive(Default)]
pub(crate) struct Gates([Queues; Gate::ALL.len()]);

impl Gates {
    /// The number of reads that wait for memory or for their turn.
    pub fn len(&self, gate: Gate) -> usize {
        self.0[gate as usize].waiting.len() + self.0[gate as usize].running.len()
    }

    /// The work of a gate in this turn, in bytes.
    pub const fn spent(&self, gate: Gate) -> usize {
        self.0[gate as usize].spent
    }

    /// Counts work against this turn, and against the share of its requester.
    pub fn charge(&mut self, gate: Gate, requester: Requester, bytes: usize) {
        self.0[gate as usize].spent += bytes;
        self.0[gate as usize].waiting.charge(requester, bytes);
    }
}

/// The requester of the read that may enter next.
fn next_to_enter(cx: &Context, gate: Gate) -> Option<Requester> {
    let next = cx.gates.0[gate as usize].waiting.next_within(cx);
    next.filter(|(user, size, _)| fits(cx, gate, *user, *size))
}

fn fits(cx: &Context, gate: Gate, user: UserId, size: ReadSize) -> bool {
    let Queues { entered, reserved_bytes, .. } = cx.gates.0[gate as usize];
    if entered == 0 {
        return true;
    }
    let limit = cx.replica.config().request_memory.result_bytes;
    let bytes = gate.result_bytes() + reserve_for_others(reserved_bytes, limit);
    gate != Gate::Listings && cx.admission.has_result_memory(user, size, bytes)
}

/// Whether a new read may enter at once.
pub(crate) fn is_free(cx: &Context, gate: Gate, ticket: &Slot) -> bool {
    cx.gates.spent(gate) < READ_TURN_BYTES
        && fits(cx, gate, ticket.user, ReadSize::Large)
        && next_to_enter(cx, gate).is_none()
        && cx.has_memory_for(ticket)
}

/// Waits for memory. The size of a read is estimated only if it has to wait.
pub(crate) async fn enter(
    mut gate: Gate,
    ticket: &Slot,
    estimate: impl FnOnce(&Machine) -> ReadSize,
) {
    if !with(|cx| is_free(cx, gate, ticket)) {
        with(|cx| {
            let size = ticket.reservation().classify(|| estimate(cx.replica.machine()));
            if (gate, size) == (Gate::Txns, ReadSize::Small) {
                gate = Gate::SmallTxns;
            }
            cx.gates.0[gate as usize].waiting.push(ticket.requester(), cx.tasks.running_id());
        });
        suspend().await;
    }

    with(|cx| {
        ticket.spent(Stage::Queue, cx.now);
        cx.gates.0[gate as usize].entered += 1;
        cx.tasks.running().place = Some(Place { gate, requester: ticket.requester(), bytes: 0 });
        reserve(cx, ticket, gate.result_bytes());
    });
}

fn place(cx: &mut Context) -> &mut Place {
    cx.tasks.running().place.as_mut().expect("the task has entered a gate")
}

/// The running task reserves further memory for its result.
pub(crate) fn reserve(cx: &mut Context, ticket: &Slot, bytes: usize) {
    place(cx).bytes += bytes;
    let Place { gate, bytes: total, .. } = *place(cx);
    cx.gates.0[gate as usize].reserved_bytes += bytes;
    ticket.reservation().reserve_result(total);
}

/// Counts the work of the running task on the event loop.
pub(crate) fn charge(cx: &mut Context, bytes: usize) {
    let Place { gate, requester, .. } = *place(cx);
    cx.gates.charge(gate, requester, bytes);
}

/// Counts the work of its job, which takes no time from the turn.
pub(crate) fn charge_job(cx: &mut Context, bytes: usize) {
    let Place { gate, requester, .. } = *place(cx);
    cx.gates.0[gate as usize].waiting.charge(requester, bytes);
}

/// Whether the running task's gate has done its work for this turn.
pub(crate) fn is_spent(cx: &mut Context) -> bool {
    let gate = place(cx).gate;
    cx.gates.spent(gate) >= READ_TURN_BYTES
}

/// Lets the other reads at the gate have their turn.
pub(crate) async fn pause() {
    with(|cx| {
        let gate = place(cx).gate;
        cx.gates.0[gate as usize].running.push_back(cx.tasks.running_id());
    });
    suspend().await;
}

/// A task has ended.
pub(super) fn leave(cx: &mut Context, place: Place) {
    let queues = &mut cx.gates.0[place.gate as usize];
    queues.entered -= 1;
    queues.reserved_bytes -= place.bytes;
}

/// Resets each gate's budget, and lets the reads continue.
pub(super) fn begin_pass(cx: &mut Context) {
    cx.gates.0.iter_mut().for_each(|queues| queues.spent = 0);
    run(cx);
}

/// Lets the reads continue while their gates have budget left. A new read and a running one
/// alternate, even from one turn to the next.
pub(super) fn run(cx: &mut Context) {
    if cx.tasks.is_empty() {
        return;
    }
    for gate in Gate::ALL {
        while cx.gates.len(gate) > 0 && cx.gates.spent(gate) < READ_TURN_BYTES {
            let new = next_to_enter(cx, gate);
            let queues = &mut cx.gates.0[gate as usize];
            let new = new.filter(|_| !queues.was_new || queues.running.is_empty());
            queues.was_new = new.is_some();
            let next = match new {
                Some(new) => queues.waiting.pop_of(new),
                None => queues.running.pop_front(),
            };
            let Some(id) = next else { break };
            tasks::resume(cx, id);
        }
    }
}

/// Whether a turn would find something to do without any event.
pub(super) fn has_runnable(cx: &Context) -> bool {
    !cx.tasks.is_empty()
        && Gate::ALL.into_iter().any(|gate| {
            !cx.gates.0[gate as usize].running.is_empty() || next_to_enter(cx, gate).is_some()
        })
}

/// Forgets the tasks that have ended while they waited.
pub(super) fn drop_ended(cx: &mut Context) {
    for queues in &mut cx.gates.0 {
        queues.waiting.retain(|id| cx.tasks.contains(*id));
        queues.running.retain(|id| cx.tasks.contains(*id));
    }
}
