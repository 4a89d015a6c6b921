//! The requests of one connection that have no reply yet: their ids, their bytes, and the window
//! that limits their number.
//!
//! An id may be used again after it was answered. While it is in flight, a second request with it
//! is refused (`DUPLICATE_REQUEST_ID`), because two replies with one id could not be distinguished.
//! Clients count upwards and replies come mostly in order, so both operations look at one end
//! first; the worst case is one pass over [`MAX_CONNECTION_IN_FLIGHT`] numbers.
//!
//! Invariants:
//! - Watches do not count against the window, because they may wait for minutes. They have their
//!   own limit.
//! - A few requests that the node refuses at once do not count against the window either. Their
//!   replies then share one write, which costs more than the refusals do.

use beachdb_base::limits::{CONNECTION_OUTPUT_SOFT_BYTES, MAX_CONNECTION_IN_FLIGHT};
use beachdb_proto::{ErrorCode, Response};
use std::collections::VecDeque;

/// The window of a new connection. This many replies fit in the output, however large they are.
pub const FIRST_WINDOW: usize = 4;

/// A request without a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unanswered {
    pub id: u64,
    pub bytes: u32,
    /// The client may ask later what it waited for.
    pub explain: bool,
    /// It may wait for minutes without any work for the server.
    pub is_watch: bool,
}

/// A small set of requests with different ids.
#[derive(Debug, Default)]
pub struct InFlight {
    requests: VecDeque<Unanswered>,
    bytes: usize,
    watches: usize,
    /// No id in the set is larger.
    highest: u64,
    /// The number of these requests that the node has refused in this turn.
    pub refused: usize,
    /// How far the window has grown beyond [`FIRST_WINDOW`].
    growth: usize,
    /// The size of the largest recent reply. It decays with each smaller reply.
    large_reply: usize,
}

impl InFlight {
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// The number of requests that are not watches.
    pub fn working(&self) -> usize {
        self.requests.len() - self.watches
    }

    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The most requests in flight, from [`FIRST_WINDOW`] to [`MAX_CONNECTION_IN_FLIGHT`].
    pub const fn window(&self) -> usize {
        FIRST_WINDOW + self.growth
    }

    /// The most requests in flight now. Their replies must fit in the output together, judged by
    /// the recent ones. A client that requests large values faster than it reads them therefore
    /// waits, and is not closed.
    pub fn most_in_flight(&self) -> usize {
        let fitting = CONNECTION_OUTPUT_SOFT_BYTES / self.large_reply.max(1);
        self.window().min(fitting).max(1) + self.refused.min(FIRST_WINDOW)
    }

    /// Whether the requests in flight have reached a limit, in number or in bytes.
    pub fn is_full(&self, most_bytes: usize) -> bool {
        self.working() >= self.most_in_flight()
            || self.len() >= 2 * MAX_CONNECTION_IN_FLIGHT
            || self.bytes() >= most_bytes
    }

    /// Takes note of a reply of this size. It adds one to the window, unless it is `BUSY`.
    pub fn adjust_window(&mut self, response: &Response, bytes: usize) {
        // All replies of a turn arrive at its end.
        self.refused = 0;
        self.large_reply = bytes.max(self.large_reply - self.large_reply / 16);

        // A client whose requests are refused is read more slowly. Requests that wait in its socket
        // cost nothing, but a refusal does.
        self.growth = match response {
            Response::Error(error) if error.code == ErrorCode::Busy => {
                (self.window() / 2).saturating_sub(FIRST_WINDOW)
            }
            _ => (self.growth + 1).min(MAX_CONNECTION_IN_FLIGHT - FIRST_WINDOW),
        };
    }

    /// Adds a request; false if one with its id is there already.
    pub fn insert(&mut self, request: Unanswered) -> bool {
        let Unanswered { id, bytes, .. } = request;
        if self.is_empty() {
            self.highest = id;
        } else if id <= self.highest && self.requests.iter().any(|other| other.id == id) {
            return false;
        }
        self.highest = self.highest.max(id);
        self.watches += usize::from(request.is_watch);
        self.requests.push_back(request);
        self.bytes += bytes as usize;
        true
    }

    pub fn remove(&mut self, id: u64) -> Option<Unanswered> {
        let request = if self.requests.front()?.id == id {
            self.requests.pop_front()?
        } else {
            let at = self.requests.iter().position(|request| request.id == id)?;
            self.requests.remove(at)?
        };
        self.bytes -= request.bytes as usize;
        self.watches -= usize::from(request.is_watch);
        Some(request)
    }

    /// Gives back memory that an idle connection does not need.
    pub fn trim(&mut self) {
        if self.requests.is_empty() {
            self.requests = VecDeque::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_refused_while_in_flight_and_welcome_after_its_answer() {
        let mut set = InFlight::default();
        let request =
            |id| Unanswered { id, bytes: 10, explain: id == 6, is_watch: id == 2 || id == 5 };
        for id in [5, 6, 2, u64::MAX, 0] {
            assert!(set.insert(request(id)), "{id}");
        }
        assert_eq!((set.bytes(), set.len(), set.working()), (50, 5, 3));
        for id in [5, 6, 2, u64::MAX, 0] {
            assert!(!set.insert(request(id)), "{id}");
        }
        assert!(set.remove(2).is_some() && set.insert(request(2)));
        assert_eq!(set.remove(77), None);
        for id in [u64::MAX, 0, 2, 6, 5] {
            assert_eq!(set.remove(id), Some(request(id)));
        }
        assert!(set.is_empty() && set.bytes() == 0 && set.working() == 0);
        assert!(set.insert(request(5)));
    }
}
