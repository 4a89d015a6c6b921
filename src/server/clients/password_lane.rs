//! [`PasswordLane`]: computes the slow hashes of passwords outside the event loop.
//!
//! Invariants:
//! - One hash is computed at a time, so logins take at most one core and [`MEMORY_KIB`].
//! - Addresses take turns, so the guesses from one address delay another one by one hash.
//! - A hash begins only if its request can still end in time. Under overload, the oldest request is
//!   always about to expire, so it is not enough to drop the expired ones.

use crate::clients::address_queues::AddressQueues;
use crate::clients::login_delays::WaitingLogin;
use argon2::{Algorithm, Argon2, Params, Version};
use beachdb_base::Nanos;
use beachdb_base::access::SlowSalt;
use beachdb_node::Origin;
use std::net::IpAddr;

/// These parameters are part of the format of a slow verifier.
const MEMORY_KIB: u32 = 19 << 10;
const PASSES: u32 = 2;
const HASH_BYTES: usize = 32;

/// The passwords that may wait from one address, and from all addresses together.
const MAX_PER_ADDRESS: usize = 128;
const MAX_WAITING: usize = 4_096;
/// The time that a request needs after its hash, to commit its token or password.
const COMMIT_NS: u64 = 500_000_000;

/// What waits for a hash.
pub(crate) enum Waiter {
    /// An AUTH, which then continues with the hash as its token.
    Login(WaitingLogin),
    /// A call of etcd's API that stores this password.
    Call { origin: Origin, password: Vec<u8>, deadline: Nanos },
}

impl Waiter {
    fn origin(&self) -> Origin {
        match self {
            Self::Login(login) => Origin { conn: login.conn, request_id: login.command().id },
            Self::Call { origin, .. } => *origin,
        }
    }

    pub fn password(&self) -> &[u8] {
        match self {
            Self::Login(login) => &login.token,
            Self::Call { password, .. } => password,
        }
    }

    fn deadline(&self) -> Nanos {
        match self {
            Self::Login(login) => login.command().deadline,
            Self::Call { deadline, .. } => *deadline,
        }
    }
}

/// A password in the queue.
struct Queued {
    waiter: Waiter,
    salt: SlowSalt,
    since: Nanos,
}

impl Queued {
    /// Whether less than `needed_ns` remain. This never applies in the first half of the request's
    /// time, so that one slow hash cannot cause the refusal of all later ones.
    fn is_late(&self, now: Nanos, needed_ns: u64) -> bool {
        let deadline = self.waiter.deadline();
        deadline.since(now) <= needed_ns.min(deadline.since(self.since) / 2)
    }
}

/// The passwords that wait for their hash.
#[derive(Default)]
pub(crate) struct PasswordLane {
    queues: AddressQueues<Queued>,
    waiting: usize,
    is_hashing: bool,
    last_hash_ns: u64,
}

impl PasswordLane {
    /// Whether a further password from this address must be refused. An address that has none
    /// waiting is never refused, so the connection limit bounds those.
    pub fn is_full(&self, address: IpAddr) -> bool {
        let own = self.queues.len_of(address);
        own >= MAX_PER_ADDRESS || own > 0 && self.waiting >= MAX_WAITING
    }

    pub fn push(&mut self, now: Nanos, address: IpAddr, waiter: Waiter, salt: SlowSalt) {
        self.queues.push(address, Queued { waiter, salt, since: now });
        self.waiting += 1;
    }

    /// Whether a password waits, and no hash is running.
    pub const fn can_begin(&self) -> bool {
        !self.is_hashing && self.waiting > 0
    }

    /// Removes the requests that cannot end in time. This costs much less than one hash.
    pub fn take_late(&mut self, now: Nanos) -> Vec<Origin> {
        let needed_ns = 2 * self.last_hash_ns + COMMIT_NS;
        let mut late = Vec::new();
        self.queues.retain(|queued| {
            let is_late = queued.is_late(now, needed_ns);
            if is_late {
                late.push(queued.waiter.origin());
            }
            !is_late
        });
        self.waiting -= late.len();
        late
    }

    /// Takes the next password that a job is to hash. It drops those of closed connections.
    pub fn begin(&mut self, is_open: impl Fn(u64) -> bool) -> Option<(Waiter, SlowSalt)> {
        while let Some(Queued { waiter, salt, .. }) = self.queues.pop() {
            self.waiting -= 1;
            if is_open(waiter.origin().conn) {
                self.is_hashing = true;
                return Some((waiter, salt));
            }
        }
        None
    }

    /// That job has ended after `ns` nanoseconds.
    pub const fn finish(&mut self, ns: u64) {
        self.is_hashing = false;
        self.last_hash_ns = ns;
    }
}

/// The slow hash of a password. Blocks.
pub(crate) fn stretch(password: &[u8], salt: SlowSalt) -> Vec<u8> {
    match salt {
        SlowSalt::Argon2(salt) => {
            let params =
                Params::new(MEMORY_KIB, PASSES, 1, None).expect("the parameters are valid");
            let mut hash = vec![0; HASH_BYTES];
            Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
                .hash_password_into(password, &salt, &mut hash)
                .expect("the lengths are valid");
            hash
        }
        SlowSalt::Bcrypt(cost, salt) => {
            // bcrypt ends the password with a zero, and drops the last byte of its output.
            let mut terminated = [password, &[0]].concat();
            terminated.truncate(SlowSalt::BCRYPT_PASSWORD_BYTES);
            let [hash @ .., _] = bcrypt::bcrypt(cost.into(), salt, &terminated);
            hash.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_proto::text::to_hex;

    fn call(conn: u64, deadline: Nanos) -> Waiter {
        Waiter::Call { origin: Origin { conn, request_id: 1 }, password: Vec::new(), deadline }
    }

    /// The expected hashes come from libxcrypt.
    #[test]
    fn bcrypt_uses_72_bytes() {
        let hash = |password: &[u8]| to_hex(&stretch(password, SlowSalt::Bcrypt(4, [7; 16])));
        assert_eq!(hash(b"sand"), "44f39c2d45a96f764b3e10dc88326b28e52c35c4f94986");
        for len in [72, 100] {
            assert_eq!(hash(&vec![b's'; len]), "df3bb91e30b3b6aba6bb85213d8ba73894cd8b80308898");
        }
    }

    /// The expected hash comes from the reference implementation of Argon2.
    #[test]
    fn stored_hashes_stay_valid() {
        let hash = stretch(b"sand", SlowSalt::new(7));
        assert_eq!(
            to_hex(&hash),
            "b1d9cac6b40d93d6675873b574cd1acd9aae519103582c32712bb98720d71b01"
        );
    }

    #[test]
    fn addresses_take_turns_and_have_a_limit() {
        let [busy, quiet] = [1, 2].map(|last| IpAddr::from([127, 0, 0, last]));
        let mut lane = PasswordLane::default();
        (0..MAX_PER_ADDRESS)
            .for_each(|_| lane.push(Nanos::ZERO, busy, call(1, Nanos::MAX), SlowSalt::new(0)));
        assert!(lane.is_full(busy) && !lane.is_full(quiet));
        lane.push(Nanos::ZERO, quiet, call(2, Nanos::MAX), SlowSalt::new(0));
        let order: Vec<u64> =
            std::iter::from_fn(|| Some(lane.begin(|_| true)?.0.origin().conn)).collect();
        assert_eq!((&order[..3], order.len()), (&[1, 2, 1][..], MAX_PER_ADDRESS + 1));
        assert!(lane.queues.is_empty());
    }

    #[test]
    fn overload_wastes_no_hash() {
        const SECOND: u64 = 1_000_000_000;
        let mut now = Nanos::ZERO;
        let mut lane = PasswordLane::default();
        let mut refused = 0;

        // Three logins arrive during each hash. One hash stalls for longer than any deadline.
        for round in 0..60 {
            for host in 0..3 {
                let login = call(round, now.plus(10 * SECOND));
                lane.push(now, [127, 0, 0, host].into(), login, SlowSalt::Bcrypt(4, [7; 16]));
            }
            assert!(lane.can_begin(), "round {round}");
            refused += lane.take_late(now).len();
            let (waiter, _) = lane.begin(|_| true).expect("a login has time left");
            assert!(!lane.can_begin(), "round {round}");

            let stalls = round == 30;
            let hash_ns = if stalls { 60 * SECOND } else { SECOND };
            now = now.plus(hash_ns);
            lane.finish(hash_ns);
            assert!(stalls || now.plus(COMMIT_NS) < waiter.deadline(), "round {round}");
        }
        assert_eq!(refused + lane.waiting, 120);
    }
}
