//! [`PasswordLane`]: computes the slow hashes of passwords outside the event loop.
//!
//! Invariants:
//! - One hash is computed at a time, so logins take at most one core and [`MEMORY_KIB`].
//! - Addresses take turns, so the guesses from one address delay another one by one hash.

use crate::clients::login_delays::WaitingLogin;
use argon2::{Algorithm, Argon2, Params, Version};
use beachdb_base::access::SlowSalt;
use beachdb_env::{Completion, JobId, Jobs, Lane};
use beachdb_node::Origin;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

/// These parameters are part of the format of a slow verifier.
const MEMORY_KIB: u32 = 19 << 10;
const PASSES: u32 = 2;
const HASH_BYTES: usize = 32;
/// bcrypt ignores the rest of a longer password.
const BCRYPT_PASSWORD_BYTES: usize = 72;

/// The passwords that may wait from one address, and from all addresses together.
const MAX_PER_ADDRESS: usize = 128;
const MAX_WAITING: usize = 4_096;

/// What waits for a hash.
pub(crate) enum Waiter {
    /// An AUTH, which then continues with the hash as its token.
    Login(WaitingLogin),
    /// A call of etcd's API that stores this password.
    Call(Origin, Vec<u8>),
}

impl Waiter {
    fn parts(&self) -> (u64, &[u8]) {
        match self {
            Self::Login(login) => (login.conn, &login.token),
            Self::Call(origin, password) => (origin.conn, password),
        }
    }
}

/// The passwords that wait for their hash.
#[derive(Default)]
pub(crate) struct PasswordLane {
    /// No queue is empty.
    queues: BTreeMap<IpAddr, VecDeque<(Waiter, SlowSalt)>>,
    /// The addresses of `queues`, in the order of their turns.
    turns: VecDeque<IpAddr>,
    waiting: usize,
    running: Option<(JobId, Waiter)>,
}

impl PasswordLane {
    /// Whether a further password from this address must be refused. An address that has none
    /// waiting is never refused, so the connection limit bounds those.
    pub fn is_full(&self, address: IpAddr) -> bool {
        let is_full =
            |own: &VecDeque<_>| own.len() >= MAX_PER_ADDRESS || self.waiting >= MAX_WAITING;
        self.queues.get(&address).is_some_and(is_full)
    }

    pub fn push(&mut self, address: IpAddr, waiter: Waiter, salt: SlowSalt) {
        let queue = self.queues.entry(address).or_default();
        self.turns.extend(queue.is_empty().then_some(address));
        queue.push_back((waiter, salt));
        self.waiting += 1;
    }

    fn pop(&mut self) -> Option<(Waiter, SlowSalt)> {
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

    /// Starts the next hash unless one is running. It drops the passwords of closed connections.
    pub fn start(&mut self, jobs: &dyn Jobs, is_open: impl Fn(u64) -> bool) {
        while self.running.is_none()
            && let Some((waiter, salt)) = self.pop()
        {
            let (conn, password) = waiter.parts();
            if is_open(conn) {
                let password = password.to_vec();
                // The lane of the settings could hang, with the file system of a certificate.
                let job =
                    jobs.submit(Lane::Names, Box::new(move || Box::new(stretch(&password, salt))));
                self.running = Some((job, waiter));
            }
        }
    }

    /// Returns a finished hash with its waiter, or else the completion of another owner's job.
    pub fn job_done(&mut self, done: Completion) -> Result<(Waiter, Vec<u8>), Completion> {
        match self.running.take_if(|(job, _)| *job == done.id) {
            Some((_, waiter)) => Ok((waiter, *done.output.downcast().expect("a hash"))),
            None => Err(done),
        }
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
            terminated.truncate(BCRYPT_PASSWORD_BYTES);
            let [hash @ .., _] = bcrypt::bcrypt(cost.into(), salt, &terminated);
            hash.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_proto::text::to_hex;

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
        let call = |conn| Waiter::Call(Origin { conn, request_id: 1 }, Vec::new());
        (0..MAX_PER_ADDRESS).for_each(|_| lane.push(busy, call(1), SlowSalt::new(0)));
        assert!(lane.is_full(busy) && !lane.is_full(quiet));
        lane.push(quiet, call(2), SlowSalt::new(0));
        let order: Vec<u64> = std::iter::from_fn(|| Some(lane.pop()?.0.parts().0)).collect();
        assert_eq!((&order[..3], order.len()), (&[1, 2, 1][..], MAX_PER_ADDRESS + 1));
        assert!(lane.queues.is_empty());
    }
}
