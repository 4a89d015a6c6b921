//! [`Input`]: the bytes of a connection that are received and not yet parsed.

use super::Timeouts;
use beachdb_base::Nanos;

/// The time to receive a request is `--frame-timeout` plus one second for each of this many bytes
/// received, because a large request takes long over a slow network. A request that stops arriving
/// gets no extra time, because it occupies memory. The same applies between nodes.
const FRAME_BYTES_PER_S: usize = 64 << 10;
/// After a large request, the beginning of the next one keeps at most this much of its memory.
pub(super) const SPARE_BYTES: usize = 16 << 10;

/// The unparsed bytes of a connection, and the age of the incomplete request among them. It stays
/// empty for etcd's API, whose transports have their own buffers.
#[derive(Debug)]
pub(super) struct Input {
    /// Less than one request, or the bytes that had arrived when the connection was paused.
    pending: Vec<u8>,
    /// `pending` is not worth parsing before it has this many bytes. The length of a frame is
    /// checked against the limit before it is stored here.
    need: usize,
    /// The number of bytes of a refused frame that have yet to arrive. They are dropped.
    skip: usize,
    /// Parsing stopped because bytes were missing, not because of a pause.
    is_starved: bool,
    /// When the first byte of the incomplete request arrived.
    partial_since: Option<Nanos>,
    /// The received bytes of the incomplete request, including skipped ones.
    partial_bytes: usize,
    /// The last time at which the server, not the client, delayed the incomplete request.
    paused_at: Nanos,
}

impl Input {
    pub const fn new(now: Nanos) -> Self {
        Self {
            pending: Vec::new(),
            need: 0,
            skip: 0,
            is_starved: true,
            partial_since: None,
            partial_bytes: 0,
            paused_at: now,
        }
    }

    pub fn pending(&self) -> &[u8] {
        &self.pending
    }

    #[cfg(test)]
    pub const fn capacity(&self) -> usize {
        self.pending.capacity()
    }

    pub const fn is_starved(&self) -> bool {
        self.is_starved
    }

    pub const fn partial_since(&self) -> Option<Nanos> {
        self.partial_since
    }

    /// The length of the incomplete frame that begins `pending`, or 0.
    pub const fn need(&self) -> usize {
        self.need
    }

    /// Counts bytes that have arrived, whether or not they are kept.
    pub const fn count(&mut self, bytes: usize) {
        self.partial_bytes += bytes;
    }

    /// Appends bytes. The buffer grows as they arrive, and never beyond the incomplete frame.
    pub fn keep(&mut self, bytes: &[u8]) {
        if self.pending.capacity() - self.pending.len() < bytes.len() {
            let len = self.pending.len() + bytes.len();
            let capacity = (2 * len).min(self.need).max(len);
            self.pending.reserve_exact(capacity - self.pending.len());
        }
        self.pending.extend_from_slice(bytes);
    }

    /// Lends the bytes to the parser. [`Input::put_back`] must follow.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.pending)
    }

    /// Takes back the bytes of [`Input::take`], without the first `used` ones.
    pub fn put_back(&mut self, mut bytes: Vec<u8>, used: usize) {
        debug_assert!(self.pending.is_empty(), "no bytes arrive while the parser runs");
        if used == bytes.len() {
            return;
        }
        if used > 0 {
            bytes.drain(..used);
            self.partial_since = None;
            if bytes.capacity() > SPARE_BYTES.max(2 * bytes.len()) {
                bytes.shrink_to_fit();
            }
        }
        self.pending = bytes;
    }

    /// Puts lines that were already taken before the other bytes.
    pub fn unread(&mut self, lines: Vec<u8>) {
        self.pending.splice(..0, lines);
        self.partial_since = None;
        self.begin_parse();
    }

    pub const fn begin_parse(&mut self) {
        self.is_starved = false;
        self.need = 0;
    }

    /// Notes that the parser needs more bytes: `need` in total, or 0 if the number is unknown.
    pub const fn starve(&mut self, need: usize) {
        self.is_starved = true;
        self.need = need;
    }

    /// Drops the next `bytes` bytes instead of parsing them.
    pub const fn skip(&mut self, bytes: usize) {
        self.skip = bytes;
    }

    /// Drops the incomplete frame in `pending`, and its other bytes as they arrive.
    pub fn skip_pending_frame(&mut self) {
        self.skip = self.need - self.pending.len();
        self.need = 0;
        self.pending = Vec::new();
    }

    pub const fn is_skipping(&self) -> bool {
        self.skip > 0
    }

    /// Returns how many of the `available` bytes belong to the skipped frame.
    pub fn take_skipped(&mut self, available: usize) -> usize {
        let skipped = self.skip.min(available);
        self.skip -= skipped;
        if self.skip == 0 {
            self.partial_since = None;
        }
        skipped
    }

    /// Starts or stops the timer of the incomplete request.
    pub fn update_timer(&mut self, now: Nanos) {
        if !self.is_starved || self.pending.is_empty() && self.skip == 0 {
            self.partial_since = None;
        } else if self.partial_since.is_none() {
            self.partial_since = Some(now);
            self.partial_bytes = self.pending.len();
        }
    }

    /// Notes that the server has not read the rest of the incomplete request until `now`.
    pub const fn note_pause(&mut self, now: Nanos) {
        self.paused_at = now;
    }

    /// Moves the start of the incomplete request's timeout forward by `ns`, but not beyond `now`.
    pub fn excuse_delay(&mut self, now: Nanos, ns: u64) {
        if let Some(since) = self.partial_since {
            self.paused_at = since.max(self.paused_at).plus(ns).min(now);
        }
    }

    /// Whether an incomplete request takes too long, or has stopped arriving since `received_at`.
    pub fn is_slow(&self, now: Nanos, received_at: Nanos, timeouts: Timeouts) -> bool {
        let Some(since) = self.partial_since else { return false };
        let begun = since.max(self.paused_at);
        let extra_s = (self.partial_bytes / FRAME_BYTES_PER_S) as u64;
        now.since(begun) > timeouts.frame + extra_s * 1_000_000_000
            || now.since(begun.max(received_at)) > timeouts.frame
    }

    /// Drops all bytes, because the connection closes.
    pub fn clear(&mut self) {
        self.pending = Vec::new();
        self.partial_since = None;
    }

    /// Frees the buffer if it is empty.
    pub fn trim(&mut self) {
        if self.pending.is_empty() {
            self.pending = Vec::new();
        }
    }
}
