//! [`CatchUp`]: gives the watches that lag far behind a bounded share, while many writes wait.
//!
//! Without a limit, such a watch would get a full reply in every turn, and take most of the node's
//! time. The request that continues a reply is therefore held until the node has applied half as
//! many changes as the reply has covered.
//!
//! Invariants:
//! - Despite its holds, a watch advances at least twice as fast as the writes, so it catches up.
//!   The writes count from its last reply, so the round trip of a distant client shortens the hold.
//! - A hold ends as soon as few writes wait, and lasts at most [`MAX_HOLD_NS`].

use super::Watch;
use crate::Origin;
use beachdb_base::{Nanos, SequenceNumber};
use std::collections::VecDeque;

/// A watch lags far behind if it needs this many further replies of the same length.
const FAR_REPLIES: u64 = 16;
const SPEED_FACTOR: u64 = 2;
const MAX_HOLD_NS: u64 = 100_000_000;
/// The most replies that are remembered. The watch of a forgotten one is not held.
const MAX_SHARES: usize = 256;

/// When the watch that continues a reply may be served.
#[derive(Clone, Copy, Debug)]
struct Share {
    conn: u64,
    /// The first sequence number after the reply.
    next: SequenceNumber,
    after_seq: SequenceNumber,
    until: Nanos,
}

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// Oldest first.
    shares: VecDeque<Share>,
    held: Vec<(Share, Watch)>,
}

impl CatchUp {
    /// Remembers a reply that ends at `through`, if that is far behind the node's `last` change.
    pub fn replied(
        &mut self,
        now: Nanos,
        watch: &Watch,
        through: SequenceNumber,
        last: SequenceNumber,
    ) {
        let covered = through.next().0.saturating_sub(watch.from.0);
        if last.0.saturating_sub(through.0) <= covered.saturating_mul(FAR_REPLIES) {
            return;
        }

        if self.shares.len() == MAX_SHARES {
            self.shares.pop_front();
        }
        self.shares.push_back(Share {
            conn: watch.ticket.origin.conn,
            next: through.next(),
            after_seq: SequenceNumber(last.0 + covered / SPEED_FACTOR),
            until: now.plus(MAX_HOLD_NS),
        });
    }

    /// Returns a new watch, or holds it if it continues a remembered reply.
    pub fn admit(&mut self, now: Nanos, watch: Watch) -> Option<Watch> {
        while self.shares.pop_front_if(|share| share.until <= now).is_some() {}
        let continues = |it: &Share| it.conn == watch.ticket.origin.conn && it.next == watch.next;
        let Some(share) =
            self.shares.iter().position(continues).and_then(|at| self.shares.remove(at))
        else {
            return Some(watch);
        };

        self.held.push((Share { until: share.until.min(watch.until), ..share }, watch));
        None
    }

    /// Takes out the watches whose hold has ended.
    pub fn take_due(
        &mut self,
        now: Nanos,
        last: SequenceNumber,
        has_many_writes: bool,
    ) -> impl Iterator<Item = Watch> {
        let is_due = move |(share, _): &mut (Share, Watch)| {
            !has_many_writes || share.after_seq <= last || share.until <= now
        };
        self.held.extract_if(.., is_due).map(|(_, watch)| watch)
    }

    pub fn next_due(&self) -> Option<Nanos> {
        self.held.iter().map(|(share, _)| share.until).min()
    }

    pub fn has(&self, origin: &Origin) -> bool {
        self.held.iter().any(|(_, watch)| watch.ticket.origin == *origin)
    }
}
