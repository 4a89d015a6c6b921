//! [`ReplyMemory`]: admits a large read only while its reply will find memory.
//!
//! ```text
//!  0            half of `output_bytes`           `output_bytes`
//!  ├─ large reads begin ─┼─ running reads finish ─┤ results become BUSY
//! ```
//!
//! A read that is not admitted stays in its [`FairQueue`](super::fair_queue::FairQueue), where it
//! holds no entries. Only unsent bytes count here. Clients free these without any help from the
//! node, so reads cannot wait for each other in a cycle.
//!
//! Invariants:
//! - A user leaves a [reserve](reserve_for_others) for the other users.
//! - A connection waits if its unsent replies are as large as the free memory. Connections with few
//!   unsent bytes therefore overtake slow readers.
//! - Lookups may use another eighth, so they pass a crowd of slow lists. So may a user who holds
//!   nothing, because the running reads of another user can use up the reserve.

use super::fair_queue::UserId;
use crate::requests::reads::size::ReadSize;
use beachdb_base::limits::{MAX_SCAN_BYTES, RequestMemory, SMALL_READ_BYTES, reserve_for_others};
use std::collections::BTreeMap;

const SHORT_PAGE_BYTES: usize = 128 << 10;

/// The memory of the replies that the driver has not sent yet.
#[derive(Debug, Default)]
pub(crate) struct ReplyMemory {
    /// `None` if the driver makes no reports. Every read is then admitted.
    total: Option<usize>,
    /// The connections with a large reply, each with its user and its unsent bytes.
    connections: BTreeMap<u64, (UserId, usize)>,
    /// The sums of `connections`.
    users: BTreeMap<UserId, usize>,
}

impl ReplyMemory {
    /// Counts a new reply until the driver's next report.
    #[inline]
    pub fn add(&mut self, user: UserId, conn: u64, bytes: usize) {
        if bytes >= SMALL_READ_BYTES
            && let Some(total) = &mut self.total
        {
            *total += bytes;
            self.connections.entry(conn).or_insert((user, 0)).1 += bytes;
            *self.users.entry(user).or_default() += bytes;
        }
    }

    /// Takes the driver's counts. A value that connections share counts only once in `total`.
    pub fn report(&mut self, total: usize, of_connection: &dyn Fn(u64) -> usize) {
        self.total = Some(total);
        if self.connections.is_empty() {
            return;
        }

        self.users.clear();
        self.connections.retain(|conn, (user, bytes)| {
            *bytes = of_connection(*conn);
            *self.users.entry(*user).or_default() += *bytes;
            *bytes > 0
        });
    }

    /// Whether a large read may begin. Without `conn`, it answers for a connection that holds
    /// nothing.
    #[inline]
    pub fn admits(
        &self,
        limits: &RequestMemory,
        user: UserId,
        size: ReadSize,
        conn: Option<u64>,
    ) -> bool {
        let of_user = self.users.get(&user).copied().unwrap_or(0);
        let is_light = size == ReadSize::Lookup || of_user == 0 && !self.users.is_empty();
        let limit = limits.admitted_output_bytes() / 8 * if is_light { 5 } else { 4 };
        let free = limit.saturating_sub(self.total.unwrap_or(0));
        let of_connection = match conn.and_then(|conn| self.connections.get(&conn)) {
            Some((_, bytes)) => *bytes,
            None => 0,
        };
        reserve_for_others(of_user, limit) < free
            && of_connection < free.min(limits.connection_output_bytes() / 2)
    }

    /// The size of a page whose client asks for the next one by itself. Pages shrink long before
    /// memory is full, so that many slow readers fit.
    pub fn page_bytes(&self, limits: &RequestMemory) -> usize {
        if self.total > Some(limits.admitted_output_bytes() / 8) {
            SHORT_PAGE_BYTES
        } else {
            MAX_SCAN_BYTES
        }
    }

    /// Whether all large reads of some user have to wait.
    pub fn is_full(&self, limits: &RequestMemory) -> bool {
        let mut users = self.users.keys().copied().chain([UserId::default()]);
        users.any(|user| !self.admits(limits, user, ReadSize::Large, None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Adds replies of 1 MiB while they are admitted, and returns their number.
    fn fill(memory: &mut ReplyMemory, user: u64, conn: u64) -> usize {
        let mut replies = 0;
        while memory.admits(&RequestMemory::default(), UserId(user), ReadSize::Large, Some(conn)) {
            memory.add(UserId(user), conn, MIB);
            replies += 1;
        }
        replies
    }

    #[test]
    fn slow_readers_leave_room_for_other_connections_and_users() {
        let mut memory = ReplyMemory::default();
        memory.report(0, &|_| 0);
        assert_eq!(fill(&mut memory, 1, 1), 25);
        assert!(!memory.is_full(&RequestMemory::default()));

        let others: usize = (2..100).map(|conn| fill(&mut memory, 1, conn)).sum();
        assert_eq!(25 + others, 256 / 8 * 7);
        assert!(memory.is_full(&RequestMemory::default()));
        assert!(memory.admits(&RequestMemory::default(), UserId(1), ReadSize::Lookup, Some(101)));
        assert_eq!(fill(&mut memory, 2, 100), 16);

        memory.report(0, &|_| 0);
        assert!(memory.connections.is_empty());
        assert_eq!(fill(&mut memory, 1, 1), 25);
    }
}
