//! [`SessionPace`]: how many sessions a user may begin. Each new session may evict another
//! session of the same user. Without a limit, one client could quickly evict the sessions of this
//! user's other clients. Other users are protected by their
//! [shares](crate::replica::rows::session_shares).
//!
//! A bucket for each user, kept as the time at which it is full again: no user waits because of
//! another one. All clients without a login share one bucket, and a connection may take as much of
//! it as it leaves. (Each further connection takes a part of what is left. So the share protects
//! against careless clients, not against one that connects again and again.)
//!
//! Looked at when REGISTER is admitted; what is in the log is applied everywhere, and no clock is
//! asked.

use beachdb_base::Nanos;
use beachdb_base::limits::{MAX_NEW_SESSIONS, NEW_SESSION_NS};
use std::collections::{BTreeMap, VecDeque};

/// Who begins a session.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Beginner<'a> {
    /// A user, by name.
    User(&'a str),
    /// The client of this connection, without a login.
    Connection(u64),
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct SessionPace {
    /// By user, of those whose bucket is not full.
    full_at: BTreeMap<String, Nanos>,
    /// What is gone of the bucket of those who have not logged in: when it is back, the first one
    /// first, and which connection took it.
    taken: VecDeque<(Nanos, u64)>,
}

impl SessionPace {
    /// Whether a session may be begun now. `Err`: in so many nanoseconds.
    pub fn check(&self, now: Nanos, who: Beginner<'_>) -> Result<(), u64> {
        let wait_ns = match who {
            Beginner::User(user) => {
                let full_after = self.full_after(now, user).since(now);
                full_after.saturating_sub(MAX_NEW_SESSIONS * NEW_SESSION_NS)
            }
            Beginner::Connection(conn) => self.wait_of(now, conn),
        };
        if wait_ns == 0 { Ok(()) } else { Err(wait_ns) }
    }

    /// He begins one.
    pub fn begin(&mut self, now: Nanos, who: Beginner<'_>) {
        match who {
            Beginner::User(user) => {
                let full_at = self.full_after(now, user);
                self.full_at.retain(|_, at| *at > now);
                self.full_at.insert(user.to_owned(), full_at);
            }
            Beginner::Connection(conn) => {
                while self.taken.pop_front_if(|(back_at, _)| *back_at <= now).is_some() {}
                let last = self.taken.back().map_or(now, |(back_at, _)| *back_at);
                self.taken.push_back((last.plus(NEW_SESSION_NS), conn));
            }
        }
    }

    /// How long a connection waits until it has taken less than is left.
    fn wait_of(&self, now: Nanos, conn: u64) -> u64 {
        let taken = || self.taken.iter().filter(|(back_at, _)| *back_at > now);
        // Its own count twice: for what is gone, and for what it leaves.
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

    /// How many sessions he can begin at this time.
    fn begun(pace: &mut SessionPace, at: Nanos, who: Beginner<'_>) -> usize {
        (0..5_000).take_while(|_| pace.check(at, who).map(|()| pace.begin(at, who)).is_ok()).count()
    }

    /// Guarantee: S6
    #[test]
    fn a_user_begins_many_sessions_at_once_and_then_a_few_a_second() {
        let mut pace = SessionPace::default();
        let bob = Beginner::User("bob");
        let eve = Beginner::User("eve");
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
        let [one, two, three] = [1, 2, 3].map(Beginner::Connection);
        assert_eq!(begun(&mut pace, START, one), 512);
        assert_eq!(pace.check(START, one), Err(NEW_SESSION_NS));
        assert_eq!(begun(&mut pace, START, two), 256);
        // However long the two go on, there is something left.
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
