//! [`DiskReads`]: the reads that wait for the disk, and their jobs.
//!
//! The size of a value is unknown before it is read, and the disk may be faster than the loop.
//! Therefore a job skips its read if earlier results exceed
//! [`RequestMemory::untaken_bytes`](beachdb_base::limits::RequestMemory::untaken_bytes). A result
//! counts if the loop had not taken it when the job was submitted. The read then returns to the
//! queue. This bounds the memory of results, and the time for which the jobs of one user delay
//! those of another.
//!
//! A skipped job costs the loop a little. So the window of submitted jobs shrinks by one with each
//! of them, and grows by one with each result.
//!
//! A job also skips a read that has expired in the lane. After a stall of the disk, new reads
//! therefore do not wait for a whole window of reads that have no client.

use super::failed;
use super::size::ReadSize;
use crate::requests::admission::fair_queue::{FairQueue, ReplyMemoryCheck, Requester};
use crate::requests::context::Context;
use crate::requests::table::{Slot, State};
use crate::requests::tasks::{self, with};
use beachdb_base::Nanos;
use beachdb_base::executor::{TaskId, suspend};
use beachdb_base::trace::Stage;
use beachdb_env::Lane;
use beachdb_proto::{Opcode, Refusal};
use beachdb_store::kv::DiskRead;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The largest window. It keeps the disk busy for one iteration of the event loop.
pub(crate) const MAX_SUBMITTED_READS: usize = 1_024;
const MIN_SUBMITTED_READS: usize = 8;

/// A read that waits for its job.
struct Queued {
    task: TaskId,
    requester: Requester,
    /// A get holds nothing yet, so it may wait for memory.
    is_get: bool,
}

/// What the event loop and the jobs tell each other.
#[derive(Default)]
struct Shared {
    /// Bytes that jobs have found since the start.
    found_bytes: AtomicU64,
    /// The reads with a deadline up to this time were cancelled.
    expired_to: AtomicU64,
}

/// The reads that wait for the disk.
pub(crate) struct DiskReads {
    submitted: usize,
    window: usize,
    /// The reads that wait for a place in the window.
    queued: FairQueue<Queued>,
    /// The gets that wait for memory.
    without_memory: FairQueue<Queued>,
    /// The found bytes that the loop has taken.
    taken_bytes: u64,
    shared: Arc<Shared>,
}

impl Default for DiskReads {
    fn default() -> Self {
        Self {
            submitted: 0,
            window: MAX_SUBMITTED_READS,
            queued: FairQueue::default(),
            without_memory: FairQueue::default(),
            taken_bytes: 0,
            shared: Arc::default(),
        }
    }
}

impl DiskReads {
    pub const fn len(&self) -> usize {
        self.submitted + self.queued.len() + self.without_memory.len()
    }

    /// All reads with a deadline up to `now` are cancelled, so their jobs need not run.
    pub fn skip_expired(&self, now: Nanos) {
        self.shared.expired_to.store(now.0, Ordering::Relaxed);
    }

    /// Whether a get that has waited for memory can be submitted now.
    pub fn has_runnable(&self, memory: &impl ReplyMemoryCheck) -> bool {
        self.submitted < self.window && self.without_memory.has_next_within(memory)
    }
}

/// Runs a read as a job, within the window. `weigh` returns the bytes of the values in its result.
pub(super) async fn read<T: Send + 'static>(
    ticket: &Slot,
    mut read: DiskRead<T>,
    weigh: fn(&T) -> usize,
) -> Result<T, Refusal> {
    let requester = ticket.requester();
    let task = with(|cx| cx.tasks.running_id());
    let queued = || Queued { task, requester, is_get: ticket.opcode == Opcode::Get };
    ticket.set_state(State::Local(Stage::ReadJob));

    let mut must_wait = with(|cx| {
        let must_wait = !cx.disk.queued.is_empty() || cx.disk.submitted >= cx.disk.window;
        if must_wait {
            cx.disk.queued.push(requester, queued());
        }
        must_wait
    });
    loop {
        if must_wait {
            // A scan may hold the last reference to a memtable. Dropping that would block the loop
            // for milliseconds, so its job always runs.
            with(|cx| cx.tasks.running().awaits_job = ticket.opcode == Opcode::Scan);
            suspend().await;
        }

        let is_open = ticket.is_open();
        let deadline = ticket.deadline.0;
        let (shared, limit) = with(|cx| {
            cx.disk.submitted += 1;
            cx.tasks.running().awaits_job = true;
            let untaken = cx.replica.config().request_memory.untaken_bytes() as u64;
            (Arc::clone(&cx.disk.shared), cx.disk.taken_bytes + untaken)
        });
        let outcome = tasks::job(Lane::Read, move || {
            if !is_open || deadline <= shared.expired_to.load(Ordering::Relaxed) {
                return Err(None);
            }
            if shared.found_bytes.load(Ordering::Relaxed) >= limit {
                return Err(Some(read));
            }
            let found = read();
            let bytes = found.as_ref().map_or(0, weigh);
            shared.found_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            Ok((found, bytes))
        });
        let outcome = outcome.await;
        with(|cx| cx.disk.submitted -= 1);

        match outcome {
            Ok((found, bytes)) => {
                return with(|cx| {
                    cx.disk.taken_bytes += bytes as u64;
                    cx.disk.window = (cx.disk.window + 1).min(MAX_SUBMITTED_READS);
                    cx.disk.queued.charge(requester, bytes);
                    let since = ticket.path.borrow().known_to();
                    let finished_at = cx.tasks.running().job_finished_at;
                    cx.admission.stages.span(Stage::ReadJob, since, finished_at);
                    ticket.spent(Stage::ReadJob, cx.now);
                    ticket.set_state(State::Local(Stage::Queue));
                    found.map_err(|fault| failed(cx, ticket, &fault))
                });
            }
            Err(Some(unread)) => {
                read = unread;
                must_wait = true;
                with(|cx| {
                    cx.disk.window = (cx.disk.window - 1).max(MIN_SUBMITTED_READS);
                    cx.disk.queued.put_back(requester, queued());
                });
            }
            // Its client no longer waits, so the task ends here.
            Err(None) => return std::future::pending().await,
        }
    }
}

/// Fills the window. It runs at the end of the turn, so that the skipped reads take part.
pub(crate) fn submit_queued(cx: &mut Context) {
    while cx.disk.submitted < cx.disk.window {
        // The reads that have their memory again join the others, which keeps the order fair.
        let has_memory = cx.disk.without_memory.next_within(cx);
        if let Some(read) = has_memory.and_then(|next| cx.disk.without_memory.pop_of(next)) {
            cx.disk.queued.put_back(read.requester, read);
        }

        let Some(read) = cx.disk.queued.pop() else { return };
        let (user, size, conn) = read.requester;
        if read.is_get && size != ReadSize::Small && !cx.has_memory(user, size, Some(conn)) {
            cx.disk.without_memory.push(read.requester, read);
        } else {
            tasks::resume(cx, read.task);
        }
    }
}

/// Forgets the reads whose tasks have ended while they waited.
pub(crate) fn drop_ended(cx: &mut Context) {
    for queue in [&mut cx.disk.queued, &mut cx.disk.without_memory] {
        queue.retain(|read| cx.tasks.contains(read.task));
    }
}
