//! [`Caller`] and [`Usage`]: the identity and the traffic of the client on a connection.

use beachdb_base::Nanos;
use std::net::SocketAddr;
use std::rc::Rc;

/// A rate is measured over one to two such periods.
const PERIOD_NS: u64 = 1_000_000_000;

/// The name of a user; `None` for all clients without a login.
pub type UserName = Option<Rc<str>>;

/// The client of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Caller {
    pub address: SocketAddr,
    /// The user of its last login.
    pub user: UserName,
}

/// The traffic of a connection: totals, or amounts per second.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Traffic {
    pub requests: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

/// The traffic of a connection, in total and recently.
#[derive(Debug)]
pub struct Usage {
    /// Since the connection was opened.
    pub total: Traffic,
    /// The totals at two earlier times, the older one first.
    marks: [(Nanos, Traffic); 2],
}

impl Usage {
    pub fn new(now: Nanos) -> Self {
        Self { total: Traffic::default(), marks: [(now, Traffic::default()); 2] }
    }

    /// Called about once a second, or more often.
    pub fn sample(&mut self, now: Nanos) {
        if now.since(self.marks[1].0) >= PERIOD_NS {
            self.marks = [self.marks[1], (now, self.total)];
        }
    }

    /// The recent traffic per second.
    pub fn rate(&self, now: Nanos) -> Traffic {
        let (since, before) = self.marks[0];
        let ms = now.since(since).max(PERIOD_NS) / 1_000_000;
        let per_s = |total: u64, before: u64| (total - before) * 1_000 / ms;
        Traffic {
            requests: per_s(self.total.requests, before.requests),
            received_bytes: per_s(self.total.received_bytes, before.received_bytes),
            sent_bytes: per_s(self.total.sent_bytes, before.sent_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_follows_the_last_seconds() {
        let mut usage = Usage::new(Nanos::ZERO);
        usage.total.requests = 3;
        assert_eq!(usage.rate(Nanos(1)).requests, 3, "a short life counts as a second");
        let mut rates = Vec::new();
        for (second, requests) in [(1, 97), (2, 100), (3, 0), (4, 0)] {
            usage.total.requests += requests;
            rates.push(usage.rate(Nanos(second * PERIOD_NS)).requests);
            usage.sample(Nanos(second * PERIOD_NS));
        }
        assert_eq!(rates, [100, 100, 50, 0]);
    }
}
