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
//! A job also skips a get that has expired in the lane. After a stall of the disk, new reads
//! therefore do not wait for a whole window of reads that have no client.

use super::scans::Scan;
use super::size::ReadSize;
use super::{Reads, Values};
use crate::replica::Replica;
use crate::replica::jobs::JobOwner;
use crate::replica::machine::{ReadFault, Slice, Versioned};
use crate::requests::admission::Ticket;
use crate::requests::admission::fair_queue::{FairQueue, Room};
use crate::requests::freshness::StaleView;
use beachdb_base::{Nanos, SequenceNumber};
use beachdb_env::{Completion, JobId, JobOutput, Lane};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The largest window. It keeps the disk busy for one iteration of the event loop.
pub(crate) const MAX_SUBMITTED_READS: usize = 1_024;
const MIN_SUBMITTED_READS: usize = 8;

/// A read that waits for its job.
#[derive(Debug)]
pub(super) enum Parked {
    Get { ticket: Ticket, applied: SequenceNumber, stale: Option<StaleView> },
    MultiGet { ticket: Ticket, at: SequenceNumber, stale: Option<StaleView>, bytes: usize },
    Scan(Scan),
}

impl Parked {
    const fn ticket(&self) -> &Ticket {
        match self {
            Self::Get { ticket, .. }
            | Self::MultiGet { ticket, .. }
            | Self::Scan(Scan { ticket, .. }) => ticket,
        }
    }

    pub const fn ticket_mut(&mut self) -> &mut Ticket {
        match self {
            Self::Get { ticket, .. }
            | Self::MultiGet { ticket, .. }
            | Self::Scan(Scan { ticket, .. }) => ticket,
        }
    }
}

/// A read of the disk. It returns its result and the bytes of the values in it.
pub(super) type ReadJob = Box<dyn FnOnce() -> (JobOutput, usize) + Send>;

/// The output of a job in the read lane.
enum ReadOutput {
    Read(JobOutput, usize),
    /// The job was skipped, because earlier results had reached the limit.
    Unread(ReadJob),
    /// The job was skipped, because its read had expired.
    Expired(ReadJob),
}

/// A result of a disk read.
pub(super) trait Weighed: Send + 'static {
    /// Bytes of the values in it.
    fn weight(&self) -> usize;
}

impl Weighed for Option<Versioned> {
    fn weight(&self) -> usize {
        self.as_ref().map_or(0, |(_, value)| value.len())
    }
}

impl Weighed for Values {
    fn weight(&self) -> usize {
        self.iter().flatten().map(Weighed::weight).sum()
    }
}

impl Weighed for Slice {
    fn weight(&self) -> usize {
        self.bytes()
    }
}

/// The reads that wait for the disk.
pub(super) struct DiskReads {
    submitted: BTreeMap<JobId, Parked>,
    /// The reads that wait for a place in the window.
    queued: FairQueue<(Parked, ReadJob)>,
    /// The gets that wait for memory. Other reads already hold entries, so they continue.
    without_room: FairQueue<(Parked, ReadJob)>,
    window: usize,
    /// Bytes that jobs have found since the start, and those of them that the loop has taken.
    found_bytes: Arc<AtomicU64>,
    taken_bytes: u64,
    /// The reads with a deadline up to this time were answered.
    expired_to: Arc<AtomicU64>,
}

impl Default for DiskReads {
    fn default() -> Self {
        Self {
            submitted: BTreeMap::new(),
            queued: FairQueue::default(),
            without_room: FairQueue::default(),
            window: MAX_SUBMITTED_READS,
            found_bytes: Arc::default(),
            taken_bytes: 0,
            expired_to: Arc::default(),
        }
    }
}

impl DiskReads {
    pub fn len(&self) -> usize {
        self.submitted.len() + self.queued.len() + self.without_room.len()
    }

    pub fn tickets(&self) -> impl Iterator<Item = &Ticket> {
        self.submitted
            .values()
            .chain(self.queued.iter().chain(self.without_room.iter()).map(|(parked, _)| parked))
            .map(Parked::ticket)
    }

    /// The caller answers all reads that have expired by `now`, so their jobs need not run.
    /// Returns those that leave now, because they may never get memory.
    pub fn skip_expired(&mut self, now: Nanos) -> Vec<Ticket> {
        self.expired_to.store(now.0, Ordering::Relaxed);
        let expired = self.without_room.take_if(|(parked, _)| parked.ticket().deadline <= now);
        expired.iter().map(|(parked, _)| parked.ticket().clone()).collect()
    }

    /// Parks a read until `job` has returned its result.
    pub fn park<T: Weighed>(
        &mut self,
        replica: &mut Replica,
        parked: Parked,
        job: impl FnOnce() -> Result<T, ReadFault> + Send + 'static,
    ) {
        let job: ReadJob = Box::new(move || {
            let found = job();
            let bytes = found.as_ref().map_or(0, T::weight);
            (Box::new(found), bytes)
        });
        if self.queued.is_empty() && self.submitted.len() < self.window {
            self.submit(replica, parked, job);
        } else {
            self.queued.push(parked.ticket().requester(), (parked, job));
        }
    }

    /// The next read for [`DiskReads::submit`], if the window has a place for it.
    pub fn next_queued(&mut self, room: &impl Room) -> Option<(Parked, ReadJob)> {
        if self.submitted.len() >= self.window {
            return None;
        }

        // The reads that have their memory again join the others, which keeps the order fair.
        if let Some(read) = self.without_room.pop_within(room) {
            self.queued.put_back(read.0.ticket().requester(), read);
        }
        loop {
            let read = self.queued.pop()?;
            let requester @ (user, size, conn) = read.0.ticket().requester();
            let may_wait = matches!(read.0, Parked::Get { .. }) && size != ReadSize::Small;
            let is_expired = read.0.ticket().deadline.0 <= self.expired_to.load(Ordering::Relaxed);
            if !may_wait || is_expired || room.has_room(user, size, Some(conn)) {
                return Some(read);
            }
            self.without_room.push(requester, read);
        }
    }

    /// Whether a get that has waited for memory can be submitted now.
    pub fn has_runnable(&self, room: &impl Room) -> bool {
        self.submitted.len() < self.window && self.without_room.has_next_within(room)
    }

    pub fn submit(&mut self, replica: &mut Replica, parked: Parked, job: ReadJob) {
        let found_bytes = Arc::clone(&self.found_bytes);
        let limit = self.taken_bytes + replica.config().request_memory.untaken_bytes as u64;

        // The owner drops a skipped get, but it would submit a scan again.
        let expired_to = Arc::clone(&self.expired_to);
        let deadline = parked.ticket().deadline.0;
        let may_expire =
            !matches!(parked, Parked::Scan(_)) && deadline > expired_to.load(Ordering::Relaxed);

        let job = move || {
            if may_expire && deadline <= expired_to.load(Ordering::Relaxed) {
                return ReadOutput::Expired(job);
            }
            if found_bytes.load(Ordering::Relaxed) >= limit {
                return ReadOutput::Unread(job);
            }
            let (found, bytes) = job();
            found_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            ReadOutput::Read(found, bytes)
        };
        let id = replica.jobs().spawn(JobOwner::of::<Reads>(), Lane::Read, job);
        self.submitted.insert(id, parked);
    }

    /// Takes a completion. Returns the read with its result, or `None` if it is queued again.
    pub fn done(&mut self, done: Completion) -> Option<(Parked, JobOutput)> {
        let parked = self.submitted.remove(&done.id).expect("every job belongs to a read");
        let requester = parked.ticket().requester();
        match *done.output.downcast::<ReadOutput>().expect("a read's output") {
            ReadOutput::Read(found, bytes) => {
                self.taken_bytes += bytes as u64;
                self.window = (self.window + 1).min(MAX_SUBMITTED_READS);
                self.queued.charge(requester, bytes);
                Some((parked, found))
            }
            ReadOutput::Expired(job) => {
                self.queued.put_back(requester, (parked, job));
                None
            }
            ReadOutput::Unread(job) => {
                self.window = (self.window - 1).max(MIN_SUBMITTED_READS);
                self.queued.put_back(requester, (parked, job));
                None
            }
        }
    }
}
