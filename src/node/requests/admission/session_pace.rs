//! [`SessionPace`]: how many sessions a user may begin. Each new session may evict another
//! session of the same user. Without a limit, one client could quickly evict the sessions of this
//! user's other clients. Other users are protected by their
//! [shares](beachdb_store::session::shares).
//!
//! Each user has a token bucket, stored as the time at which it is full again. So no user waits
//! because of another one. All clients without a login share one bucket, and a connection may take
//! as much of it as it leaves. Each further connection takes a part of the rest. So this share
//! protects against careless clients, but not against one that reconnects again and again.
//!
//! The limit is checked when REGISTER is admitted. Every node applies what is in the log, without
//! reading a clock.

use beachdb_base::Nanos;
use beachdb_base::limits::{MAX_NEW_SESSIONS, NEW_SESSION_NS};
use std::collections::{BTreeMap, VecDeque};

/// The client that begins a session.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Registrant<'a> {
    /// A user, by name.
    User(&'a str),
    /// The client of this connection, without a login.
    Connection(u64),
}

/// The token buckets that limit the rate of new sessions.
#[derive(Debug, Default)]
pub(crate) struct SessionPace {
    /// When each user's bucket is full again. Users with a full bucket may be absent.
    full_at: BTreeMap<String, Nanos>,
    /// The tokens that clients without a login have taken from their bucket: when each one returns,
    /// and which connection took it. The earliest comes first.
    taken: VecDeque<(Nanos, u64)>,
}

impl SessionPace {
    /// Whether a session may begin now. An error holds the nanoseconds to wait.
    pub fn check(&self, now: Nanos, who: Registrant<'_>) -> Result<(), u64> {
        let wait_ns = match who {
            Registrant::User(user) => {
                let full_after = self.full_after(now, user).since(now);
                full_after.saturating_sub(MAX_NEW_SESSIONS * NEW_SESSION_NS)
            }
            Registrant::Connection(conn) => self.wait_of(now, conn),
        };
        if wait_ns == 0 { Ok(()) } else { Err(wait_ns) }
    }

    /// Takes the token for a new session.
    pub fn begin(&mut self, now: Nanos, who: Registrant<'_>) {
        match who {
            Registrant::User(user) => {
                let full_at = self.full_after(now, user);
                self.full_at.retain(|_, at| *at > now);
                self.full_at.insert(user.to_owned(), full_at);
            }
            Registrant::Connection(conn) => {
                while self.taken.pop_front_if(|(back_at, _)| *back_at <= now).is_some() {}
                let last = self.taken.back().map_or(now, |(back_at, _)| *back_at);
                self.taken.push_back((last.plus(NEW_SESSION_NS), conn));
            }
        }
    }

    /// How long a connection waits until it has taken less than is left.
    fn wait_of(&self, now: Nanos, conn: u64) -> u64 {
        let taken = || self.taken.iter().filter(|(back_at, _)| *back_at > now);
        // The connection's own tokens count twice: once as taken, and once for those that it must
        // leave.
        let weight = |by: u64| 1 + u64::from(by == conn);
        let mut sum: u64 = taken().map(|(_, by)| weight(*by)).sum();
        let mut wait_ns = 0;
        for (back_at, by) in taken() {
            if sum < MAX_NEW_SESSIONS {
                break;
            }
            sum -= weight(*by);
            wait_ns = back_at.since(now);
        }
        wait_ns
    }

    fn full_after(&self, now: Nanos, user: &str) -> Nanos {
        self.full_at.get(user).map_or(now, |at| now.max(*at)).plus(NEW_SESSION_NS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Nanos = Nanos(7_000_000_000);
    const SECOND: u64 = 1_000_000_000;

    /// How many sessions the client can begin at this time.
    fn begun(pace: &mut SessionPace, at: Nanos, who: Registrant<'_>) -> usize {
        (0..5_000).take_while(|_| pace.check(at, who).map(|()| pace.begin(at, who)).is_ok()).count()
    }

    /// Guarantee: S6
    #[test]
    fn a_user_begins_many_sessions_at_once_and_then_a_few_a_second() {
        let mut pace = SessionPace::default();
        let bob = Registrant::User("bob");
        let eve = Registrant::User("eve");
        assert_eq!(begun(&mut pace, START, bob), 1_024);
        assert_eq!(begun(&mut pace, START, eve), 1_024, "others are not kept waiting");
        assert_eq!(begun(&mut pace, START.plus(SECOND), bob), 16);
        let later = START.plus(600 * SECOND);
        assert_eq!(begun(&mut pace, later, bob), 1_024, "and no more, after any rest");
        assert_eq!(pace.check(later.plus(1), bob), Err(NEW_SESSION_NS - 1));
        assert_eq!(pace.full_at.len(), 1, "who has rested is forgotten");
    }

    /// A connection without a user can take at most half of the remaining sessions, so others
    /// always get some.
    /// Guarantee: S6
    #[test]
    fn a_connection_without_a_user_takes_as_many_sessions_as_it_leaves_to_others() {
        let mut pace = SessionPace::default();
        let [one, two, three] = [1, 2, 3].map(Registrant::Connection);
        assert_eq!(begun(&mut pace, START, one), 512);
        assert_eq!(pace.check(START, one), Err(NEW_SESSION_NS));
        assert_eq!(begun(&mut pace, START, two), 256);
        // Some tokens remain, however long the two connections continue.
        for second in 1..600 {
            begun(&mut pace, START.plus(second * SECOND), one);
            begun(&mut pace, START.plus(second * SECOND), two);
        }
        assert!(begun(&mut pace, START.plus(599 * SECOND), three) > 100);
        assert!(pace.taken.len() < 1_024);
        assert_eq!(begun(&mut pace, START.plus(900 * SECOND), three), 512);
        assert_eq!(pace.taken.len(), 512, "what is back is forgotten");
    }
}
