//! The memory that calls keep while they wait for the node. All connections share one limit.
//!
//! | Used | Effect above this |
//! |---|---|
//! | 1/4, with the unsent replies | A long list is not kept, but read again while it is sent |
//! | 1/2 | A sort works in smaller parts |
//! | 3/4 | New work that needs this memory waits or is refused |
//! | All | A connection that holds more than [`FEW_BYTES`] can begin no request |
//!
//! A list or a watch passes its entries to the transport before it waits for its client. They then
//! count as unsent replies, against which the node admits every further read. Only the download of
//! a snapshot keeps a large [reservation](Call::reserve) meanwhile.

use crate::Status;
use crate::call::{Call, CallId, MemoryReservation, Shared};

/// A call or a connection may always hold this much.
pub(crate) const FEW_BYTES: usize = 16 << 10;

/// A download may keep its memory from others for this long while its client reads nothing.
const STALLED_NS: u64 = 15_000_000_000;

impl Shared {
    /// The memory of this connection's calls, without their replies.
    pub fn working_bytes(&self) -> usize {
        self.held_bytes - self.reply_bytes + self.counts.bytes() + self.task_bytes
    }

    /// Whether all calls and `more` bytes fit in this many quarters of the limit.
    fn fits(&self, more: usize, quarters: usize) -> bool {
        match self.memory {
            Some(node) => node.others + self.working_bytes() + more <= node.limit / 4 * quarters,
            None => self.held_bytes + more <= self.view.max_held_bytes,
        }
    }

    /// Refuses a new call or message if the limit is reached, unless the connection holds little.
    pub fn check_limit(&mut self) -> Result<(), Status> {
        if self.memory.is_none() || self.fits(0, 4) || self.working_bytes() <= FEW_BYTES {
            return Ok(());
        }
        Err(self.refusal())
    }

    fn lacks(&self, bytes: usize) -> bool {
        self.memory.is_some() && !self.fits(bytes, 3)
    }

    fn check_download(&mut self, id: CallId, bytes: usize) -> Result<(), Status> {
        let now = self.now;
        let is_stalled =
            self.call(id).is_some_and(|it| it.is_full && now.since(it.sent_at) >= STALLED_NS);
        if is_stalled && self.lacks(bytes) { Err(self.refusal()) } else { Ok(()) }
    }

    fn refusal(&mut self) -> Status {
        self.refusals += 1;
        Status::TOO_MANY_REQUESTS
    }
}

impl Call {
    /// Whether a task that has collected `bytes` may keep them, although it could read them again.
    pub fn may_collect(&self, bytes: usize) -> bool {
        let shared = self.shared();
        let unsent = shared.memory.map_or(0, |node| node.unsent);
        bytes <= FEW_BYTES || shared.fits(unsent, 1)
    }

    /// Whether a sort may keep its `bytes`. Smaller parts need more scans, so unsent replies count
    /// only against a large part.
    pub fn may_sort(&self, bytes: usize) -> bool {
        let shared = self.shared();
        match shared.memory {
            Some(node) if bytes > node.limit / 16 => shared.fits(node.unsent, 2),
            _ => shared.fits(0, 2),
        }
    }

    /// Waits until `bytes` fit, and reserves them for a download. If its client later stops
    /// reading, the call ends as soon as a further download of this size would have to wait.
    pub async fn reserve(&self, bytes: usize) -> MemoryReservation {
        while self.shared().lacks(bytes) {
            self.sleep().await;
        }

        let call = self.clone();
        self.spawn(async move {
            loop {
                call.sleep().await;
                call.shared().check_download(call.id(), bytes)?;
            }
        });
        self.hold(bytes)
    }

    /// Refuses new work that holds `bytes` while it waits for the node, if memory is short.
    pub fn admit(&self, bytes: usize) -> Result<(), Status> {
        let shared = &mut *self.shared();
        if bytes <= FEW_BYTES || shared.fits(0, 3) { Ok(()) } else { Err(shared.refusal()) }
    }
}
