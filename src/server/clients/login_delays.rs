//! [`LoginDelays`]: slows down the guessing of passwords.
//!
//! After a few failed logins from one address, every login from there waits before the node checks
//! it. A right password waits, too, because a guesser would otherwise know the result from the
//! silence. Other addresses are not affected.
//!
//! Invariants:
//! - The delay does not depend on the name, so it does not reveal which users exist.
//! - At most [`MAX_WAITING`] logins from one address wait under the same name. This bounds the
//!   guesses of a client with many connections or calls.

use crate::clients::host::LoginStep;
use beachdb_base::Nanos;
use beachdb_base::access::Secret;
use beachdb_proto::{AuthRequest, Command, Operation};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

/// How long a login waits.
pub(crate) const DELAY_NS: u64 = 250_000_000;
/// Failed logins of an address that cause no delay.
const FREE_FAILURES: u32 = 3;
/// An address is forgotten after this time without a failure.
const FORGET_NS: u64 = 10_000_000_000;
const MAX_WAITING: usize = 64;
/// Most addresses that are remembered. The next one replaces the one with the oldest failure.
const MAX_ADDRESSES: usize = 4_096;

/// An AUTH that waits.
pub(crate) struct WaitingLogin {
    pub conn: u64,
    user: String,
    pub token: Vec<u8>,
    /// `token` is the slow hash of the client's password.
    pub is_stretched: bool,
    /// The request without its credentials.
    envelope: Command<'static>,
}

impl WaitingLogin {
    pub fn new(conn: u64, command: &Command<'_>, auth: AuthRequest<'_>) -> Self {
        Self {
            conn,
            user: auth.user.to_owned(),
            token: auth.token.0.to_vec(),
            is_stretched: false,
            envelope: Command { operation: Operation::Ping, ..*command },
        }
    }

    pub fn auth(&self) -> AuthRequest<'_> {
        AuthRequest { user: &self.user, token: Secret(&self.token) }
    }

    pub fn command(&self) -> Command<'_> {
        Command { operation: Operation::Auth(self.auth()), ..self.envelope }
    }
}

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    last_at: Nanos,
}

/// The recent login failures of each address, and the logins that wait because of them.
#[derive(Default)]
pub(crate) struct LoginDelays {
    failures: BTreeMap<IpAddr, Failures>,
    /// In the order of arrival, which is that of the times at which they are due.
    waiting: VecDeque<(Nanos, IpAddr, WaitingLogin)>,
    /// The number of logins in `waiting`, by address and name.
    counts: BTreeMap<(IpAddr, String), usize>,
}

impl LoginDelays {
    /// Decides about a login, and keeps it if it is delayed.
    pub fn arrive(
        &mut self,
        now: Nanos,
        (conn, address): (u64, IpAddr),
        command: &Command<'_>,
        auth: AuthRequest<'_>,
    ) -> LoginStep {
        if self.recent_failures(now, address) < FREE_FAILURES {
            return LoginStep::Check;
        }
        let count = self.counts.entry((address, auth.user.to_owned())).or_default();
        if *count >= MAX_WAITING {
            return LoginStep::Refuse;
        }
        *count += 1;
        let login = WaitingLogin::new(conn, command, auth);
        self.waiting.push_back((now.plus(DELAY_NS), address, login));
        LoginStep::Delay
    }

    pub fn failed(&mut self, now: Nanos, address: IpAddr) {
        let count = self.recent_failures(now, address).saturating_add(1);
        self.failures.insert(address, Failures { count, last_at: now });
        if self.failures.len() > MAX_ADDRESSES {
            let oldest = self.failures.iter().min_by_key(|(_, failures)| failures.last_at);
            let oldest = *oldest.expect("it is not empty").0;
            self.failures.remove(&oldest);
        }
    }

    fn recent_failures(&self, now: Nanos, address: IpAddr) -> u32 {
        let recent = self.failures.get(&address).filter(|last| now.since(last.last_at) < FORGET_NS);
        recent.map_or(0, |failures| failures.count)
    }

    pub fn next_due(&self) -> Option<Nanos> {
        self.waiting.front().map(|(due_at, ..)| *due_at)
    }

    /// The next login whose delay is over. Its connection may be closed.
    pub fn take_due(&mut self, now: Nanos) -> Option<WaitingLogin> {
        let (_, address, login) = self.waiting.pop_front_if(|(due_at, ..)| *due_at <= now)?;
        let key = (address, login.user.clone());
        let count = self.counts.get_mut(&key).expect("it was counted");
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&key);
        }
        Some(login)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 1));
    const THERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 2));

    fn arrive(delays: &mut LoginDelays, now: Nanos, from: (u64, IpAddr), user: &str) -> LoginStep {
        let auth = AuthRequest { user, token: Secret(b"guess") };
        let request = beachdb_proto::Request::Auth(auth);
        let command = Command::of_request(1, request, now, now, 9);
        delays.arrive(now, from, &command, auth)
    }

    #[test]
    fn failures_delay_one_address_for_a_while() {
        let mut delays = LoginDelays::default();
        let now = Nanos::ZERO;
        for conn in 0..3 {
            assert_eq!(arrive(&mut delays, now, (conn, HERE), "app"), LoginStep::Check);
            delays.failed(now, HERE);
        }
        assert_eq!(arrive(&mut delays, now, (3, HERE), "other"), LoginStep::Delay);
        assert_eq!(arrive(&mut delays, now, (4, THERE), "app"), LoginStep::Check);
        assert!(delays.take_due(Nanos(DELAY_NS - 1)).is_none());
        let due = delays.take_due(Nanos(DELAY_NS)).expect("it is due");
        assert_eq!((due.conn, due.auth().user, delays.next_due()), (3, "other", None));
        assert_eq!(arrive(&mut delays, Nanos(FORGET_NS), (5, HERE), "app"), LoginStep::Check);
    }

    #[test]
    fn parallel_guesses_are_bounded_for_each_name() {
        let mut delays = LoginDelays::default();
        let now = Nanos::ZERO;
        (0..3).for_each(|_| delays.failed(now, HERE));
        let steps = (0..100).map(|conn| arrive(&mut delays, now, (conn, HERE), "app"));
        assert_eq!(steps.filter(|step| *step == LoginStep::Delay).count(), MAX_WAITING);
        assert_eq!(arrive(&mut delays, now, (0, HERE), "app"), LoginStep::Refuse, "a further call");
        assert_eq!(arrive(&mut delays, now, (100, HERE), "other"), LoginStep::Delay);
        let due = std::iter::from_fn(|| delays.take_due(Nanos(DELAY_NS))).count();
        assert_eq!((due, delays.counts.len()), (MAX_WAITING + 1, 0));
    }
}
