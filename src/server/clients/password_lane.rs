//! [`PasswordLane`]: computes the slow hashes of passwords outside the event loop.
//!
//! Invariants:
//! - One hash is computed at a time, so logins take at most one core and [`MEMORY_KIB`].
//! - Addresses take turns, so the guesses from one address delay another one by one hash.
//! - A hash begins only if its request can still end in time. Under overload, the oldest request is
//!   always about to expire, so it is not enough to drop the expired ones.

use crate::clients::login_delays::WaitingLogin;
use argon2::{Algorithm, Argon2, Params, Version};
use beachdb_base::Nanos;
use beachdb_base::access::SlowSalt;
use beachdb_env::{Completion, JobId, Jobs, Lane};
use beachdb_node::Origin;
use std::collections::{BTreeMap, VecDeque};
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

    fn password(&self) -> &[u8] {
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
    /// No queue is empty.
    queues: BTreeMap<IpAddr, VecDeque<Queued>>,
    /// The addresses of `queues`, in the order of their turns.
    turns: VecDeque<IpAddr>,
    waiting: usize,
    running: Option<(JobId, Waiter)>,
    last_hash_ns: u64,
}

impl PasswordLane {
    /// Whether a further password from this address must be refused. An address that has none
    /// waiting is never refused, so the connection limit bounds those.
    pub fn is_full(&self, address: IpAddr) -> bool {
        let is_full =
            |own: &VecDeque<_>| own.len() >= MAX_PER_ADDRESS || self.waiting >= MAX_WAITING;
        self.queues.get(&address).is_some_and(is_full)
    }

    pub fn push(&mut self, now: Nanos, address: IpAddr, waiter: Waiter, salt: SlowSalt) {
        let queue = self.queues.entry(address).or_default();
        self.turns.extend(queue.is_empty().then_some(address));
        queue.push_back(Queued { waiter, salt, since: now });
        self.waiting += 1;
    }

    fn pop(&mut self) -> Option<Queued> {
        let address = self.turns.pop_front()?;
        let queue = self.queues.get_mut(&address)?;
        let next = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&address);
        } else {
            self.turns.push_back(address);
        }
        self.waiting -= 1;
        next
    }

    /// Starts the next hash unless one is running. It drops the passwords of closed connections,
    /// and returns the requests that cannot end in time. The caller refuses these.
    pub fn start(
        &mut self,
        now: Nanos,
        jobs: &dyn Jobs,
        is_open: impl Fn(u64) -> bool,
    ) -> Vec<Origin> {
        if self.running.is_some() || self.waiting == 0 {
            return Vec::new();
        }
        let mut late = self.take_late(now);
        late.retain(|origin| is_open(origin.conn));

        while let Some(Queued { waiter, salt, .. }) = self.pop() {
            if is_open(waiter.origin().conn) {
                let password = waiter.password().to_vec();
                let job =
                    jobs.submit(Lane::Names, Box::new(move || Box::new(stretch(&password, salt))));
                self.running = Some((job, waiter));
                break;
            }
        }
        late
    }

    /// Removes the late passwords from all queues. This costs much less than one hash.
    fn take_late(&mut self, now: Nanos) -> Vec<Origin> {
        let needed_ns = 2 * self.last_hash_ns + COMMIT_NS;
        let mut late = Vec::new();
        for queue in self.queues.values_mut() {
            queue.retain(|queued| {
                let is_late = queued.is_late(now, needed_ns);
                if is_late {
                    late.push(queued.waiter.origin());
                }
                !is_late
            });
        }

        self.queues.retain(|_, queue| !queue.is_empty());
        self.turns.retain(|address| self.queues.contains_key(address));
        self.waiting -= late.len();
        late
    }

    /// Returns a finished hash with its waiter, or else the completion of another owner's job.
    pub fn job_done(&mut self, done: Completion) -> Result<(Waiter, Vec<u8>), Completion> {
        let Some((_, waiter)) = self.running.take_if(|(job, _)| *job == done.id) else {
            return Err(done);
        };
        self.last_hash_ns = done.finished_at.since(done.submitted_at);
        Ok((waiter, *done.output.downcast().expect("a hash")))
    }
}

fn stretch(password: &[u8], salt: SlowSalt) -> Vec<u8> {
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
            std::iter::from_fn(|| Some(lane.pop()?.waiter.origin().conn)).collect();
        assert_eq!((&order[..3], order.len()), (&[1, 2, 1][..], MAX_PER_ADDRESS + 1));
        assert!(lane.queues.is_empty());
    }

    #[test]
    fn overload_wastes_no_hash() {
        const SECOND: u64 = 1_000_000_000;
        let (env, sim) = beachdb_env::sim::env(1);
        let mut lane = PasswordLane::default();
        let mut refused = 0;

        // Three logins arrive during each hash. One hash stalls for longer than any deadline.
        for round in 0..60 {
            let now = env.clock.now();
            for host in 0..3 {
                let login = call(round, now.plus(10 * SECOND));
                lane.push(now, [127, 0, 0, host].into(), login, SlowSalt::Bcrypt(4, [7; 16]));
            }
            refused += lane.start(now, &*env.jobs, |_| true).len();

            let stalls = round == 30;
            sim.clock.advance(if stalls { 60 * SECOND } else { SECOND });
            assert_eq!(sim.jobs.run_all(), 1, "round {round}");
            let mut done = Vec::new();
            env.jobs.poll(&mut done);
            let (waiter, _) = lane.job_done(done.remove(0)).ok().expect("its own job");
            assert!(stalls || env.clock.now().plus(COMMIT_NS) < waiter.deadline(), "round {round}");
        }
        assert_eq!(refused + lane.waiting, 120);
    }
}
