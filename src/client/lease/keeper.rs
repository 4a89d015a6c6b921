//! [`Keeper`]: the thread that renews the leases of a process.
//!
//! ```text
//!  wait until a lease is due ─▶ one LEASE_RENEW for ─┬─ reply ─▶ new tenures, wake the waiters ─┐
//!     ▲                         all nearly due ones  └─ error ─▶ next node, a short pause ──────┤
//!     └─────────────────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! Clients with the same endpoints, cluster, and login share one keeper. A client with TLS has its
//! own, because its certificate may name a user.
//!
//! Invariants:
//! - The lock is never held during a request. So a handle reports its state in time, even if the
//!   thread hangs in the network.
//! - Each revocation has its own connection, so it delays no renewal and no other revocation.
//! - All leases of a keeper come from one cluster. They end if an unrelated cluster replaces it.
//! - The thread runs while there are handles.

use super::tenure::{LeaseState, Tenure};
use crate::{BACKOFF, Client, ClientError, LAST_BACKOFF, Lineage, Login, locked};
use beachdb_base::limits::MAX_REQUEST_LEASES;
use beachdb_base::{ClusterUid, LeaseId, Nanos};
use beachdb_env::Clock;
use beachdb_env::os::OsClock;
use beachdb_proto::{ErrorCode, LeaseIds, LeaseReply, LeaseRequest, Request};
use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// The time for a first try. It doubles after each timeout, because the cluster may only be slow.
const FIRST_TRY: Duration = Duration::from_secs(1);
/// The shortest time for a try. A renewal waits up to 100 ms for its entry.
const SHORTEST_TRY: Duration = Duration::from_millis(300);
/// The longest wait. The clock of a wait stops while the machine is suspended, and that of a lease
/// does not.
const LONGEST_WAIT: Duration = Duration::from_secs(1);

/// The endpoints in ascending order, the cluster, and the login.
type Destination = (Vec<String>, String, Option<Login>);

static KEEPERS: Mutex<Vec<(Destination, Weak<Keeper>)>> = Mutex::new(Vec::new());

/// The number of a handle. Two handles may have the same lease.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Slot(u64);

/// The state that the renewing thread shares with the handles of its leases.
#[derive(Debug)]
pub(crate) struct Keeper {
    /// The cluster that has granted the leases.
    uid: ClusterUid,
    kept: Mutex<Kept>,
    /// Wakes the thread: a lease is due earlier than it expects, or none is left.
    has_work: Condvar,
    /// Wakes the handles: tenures have changed.
    has_news: Condvar,
    /// The client of the last revocation, which keeps its connection for the next one.
    revoker: Mutex<Client>,
}

#[derive(Debug, Default)]
struct Kept {
    leases: BTreeMap<Slot, (LeaseId, Tenure)>,
    last_slot: Slot,
    is_running: bool,
    /// When the thread wakes by itself.
    next_due: Nanos,
    /// Why the last try failed; `None` after a reply.
    failure: Option<ClientError>,
    lineage: Lineage,
    /// Why all leases have ended. Nothing is renewed after this.
    replacement: Option<ClientError>,
}

/// The leases of one request.
struct Round {
    slots: Vec<Slot>,
    ids: Vec<[u8; 8]>,
    /// Half of the time until the first lease is in doubt, so that another node can be tried
    /// before.
    most_time: Duration,
}

impl Client {
    /// The keeper for a lease that the connected cluster has just granted or renewed.
    pub(super) fn keeper(&mut self) -> Arc<Keeper> {
        if let Some(keeper) = self.keeper.upgrade()
            && keeper.serves(self)
        {
            return keeper;
        }
        let keeper = if self.options.tls.is_some() { Keeper::new(self) } else { Keeper::of(self) };
        self.keeper = Arc::downgrade(&keeper);
        self.home.add_keeper(self.keeper.clone());
        keeper
    }
}

impl Keeper {
    fn new(client: &Client) -> Arc<Self> {
        Arc::new(Self {
            uid: connected_uid(client),
            kept: Mutex::new(Kept { lineage: client.last_used.clone(), ..Kept::default() }),
            has_work: Condvar::new(),
            has_news: Condvar::new(),
            revoker: Mutex::new(client.sibling()),
        })
    }

    fn serves(&self, client: &Client) -> bool {
        self.uid == connected_uid(client) && locked(&self.kept).replacement.is_none()
    }

    /// The keeper that `client` shares with others.
    fn of(client: &Client) -> Arc<Self> {
        let options = &client.options;
        let mut wanted =
            (options.endpoints.clone(), options.cluster.clone(), options.login.clone());
        wanted.0.sort_unstable();
        let mut keepers = locked(&KEEPERS);
        keepers.retain(|(_, keeper)| keeper.strong_count() > 0);
        let same = keepers.iter().filter(|(destination, _)| *destination == wanted);
        if let Some(keeper) =
            same.filter_map(|(_, keeper)| keeper.upgrade()).find(|it| it.serves(client))
        {
            return keeper;
        }
        let keeper = Self::new(client);
        keepers.push((wanted, Arc::downgrade(&keeper)));
        keeper
    }

    /// The cluster of all its leases.
    pub(crate) fn lineage(&self) -> Lineage {
        locked(&self.kept).lineage.clone()
    }

    /// Renews a lease from now on. A new thread connects like `client`.
    pub(super) fn add(
        self: &Arc<Self>,
        client: &Client,
        id: LeaseId,
        tenure: Tenure,
    ) -> Result<Slot, ClientError> {
        let mut kept = locked(&self.kept);
        if let Some(error) = &kept.replacement {
            return Err(error.clone());
        }
        if !kept.is_running {
            let keeper = Arc::clone(self);
            let client = client.sibling();
            let thread = std::thread::Builder::new().name("beachdb-leases".into());
            thread.spawn(move || keeper.run(client)).map_err(|e| ClientError::NotSent {
                cause: format!("cannot start the thread that renews leases: {e}"),
            })?;
            kept.is_running = true;
        }
        let slot = Slot(kept.last_slot.0 + 1);
        kept.last_slot = slot;
        kept.leases.insert(slot, (id, tenure));
        if tenure.due() < kept.next_due {
            self.has_work.notify_one();
        }
        Ok(slot)
    }

    /// Stops renewing a lease. Returns its tenure, unless it was removed before.
    pub(super) fn remove(&self, slot: Slot) -> Option<Tenure> {
        let mut kept = locked(&self.kept);
        let (_, tenure) = kept.leases.remove(&slot)?;
        if kept.leases.is_empty() {
            self.has_work.notify_one();
        }
        Some(tenure)
    }

    pub(super) fn tenure(&self, slot: Slot) -> Tenure {
        locked(&self.kept).leases[&slot].1
    }

    pub(super) fn failure(&self) -> Option<ClientError> {
        let kept = locked(&self.kept);
        kept.replacement.as_ref().or(kept.failure.as_ref()).cloned()
    }

    /// Waits at most `time` while a lease has the state `before`, and returns its state.
    pub(super) fn wait_while(&self, slot: Slot, before: LeaseState, time: Duration) -> LeaseState {
        let begun = now();
        let mut kept = locked(&self.kept);
        loop {
            let tenure = kept.leases[&slot].1;
            let now = now();
            let mut left = time.saturating_sub(Duration::from_nanos(now.since(begun)));
            let state = tenure.state(now);
            if state != before || left.is_zero() {
                return state;
            }
            if state == LeaseState::Held {
                left = left.min(tenure.left(now));
            }
            kept = wait(&self.has_news, kept, left);
        }
    }

    /// Revokes a lease in at most `time`.
    pub(super) fn revoke(&self, id: LeaseId, time: Duration) -> Result<(), ClientError> {
        let mut client = {
            let mut idle = locked(&self.revoker);
            let unconnected = idle.sibling();
            std::mem::replace(&mut *idle, unconnected)
        };
        client.set_timeout(time);
        let revoked = client.within(&mut self.lineage(), |client| client.revoke_lease(id));
        *locked(&self.revoker) = client;
        revoked
    }

    fn run(&self, mut client: Client) {
        let mut backoff = BACKOFF;
        let mut patience = FIRST_TRY;
        while let Some(round) = self.next_round() {
            let time = patience.min(round.most_time).max(SHORTEST_TRY);
            let request = LeaseRequest::Renew(LeaseIds::new(&round.ids));
            let sent = now();
            let until = client.after(time);
            let deadline = client.deadline().max(until);
            let mut lineage = self.lineage();
            let renew =
                |client: &mut Client| client.try_once(&Request::Lease(request), until, deadline);
            let response = client.within(&mut lineage, renew);
            locked(&self.kept).lineage = lineage;

            match client.as_leases(&request, response) {
                Ok(reply) => {
                    backoff.reset();
                    patience = FIRST_TRY;
                    self.renewed(&round, sent, &reply);
                }
                // The client has moved to an unrelated cluster. A refused HELLO has the same code,
                // but leaves no connection.
                Err(error)
                    if error.code() == Some(ErrorCode::WrongCluster)
                        && client.connection.is_some() =>
                {
                    self.end_all(error)
                }
                Err(error) => {
                    if Duration::from_nanos(now().since(sent)) >= time / 2 {
                        patience = (2 * patience).min(client.options.timeout.max(FIRST_TRY));
                    }
                    client.move_on(&error);
                    // No other error ends the renewals: another node, or an operator, may remove
                    // its cause.
                    let asked = if error.safe_to_retry() { error.retry_after() } else { FIRST_TRY };
                    let asked = asked.min(round.most_time.max(LAST_BACKOFF));
                    locked(&self.kept).failure = Some(error);
                    let pause = client.next_pause(&mut backoff, asked);
                    client.pause(pause);
                }
            }
        }
    }

    /// Waits until a lease is due. `None`: there are no leases, and the thread must end.
    fn next_round(&self) -> Option<Round> {
        let mut kept = locked(&self.kept);
        loop {
            let Some(due) = kept.leases.values().map(|(_, tenure)| tenure.due()).min() else {
                kept.is_running = false;
                kept.failure = None;
                return None;
            };
            let now = now();
            kept.next_due = due;
            if due <= now {
                return Some(kept.round(now));
            }
            kept = wait(&self.has_work, kept, Duration::from_nanos(due.since(now)));
        }
    }

    /// Ends the leases, because an unrelated cluster has replaced theirs.
    pub(crate) fn end_all(&self, error: ClientError) {
        let mut kept = locked(&self.kept);
        kept.replacement = Some(error);
        for (_, tenure) in kept.leases.values_mut() {
            *tenure = Tenure::new(now(), 0);
        }
        self.has_news.notify_all();
    }

    fn renewed(&self, round: &Round, sent: Nanos, reply: &LeaseReply) {
        let mut kept = locked(&self.kept);
        if kept.replacement.is_some() {
            return;
        }
        kept.failure = None;
        for (slot, info) in round.slots.iter().zip(&reply.leases) {
            // The handle may have been dropped.
            if let Some((_, tenure)) = kept.leases.get_mut(slot) {
                *tenure = Tenure::new(sent, info.ttl_ms);
            }
        }
        self.has_news.notify_all();
    }
}

impl Kept {
    /// The leases that are due or nearly due. If one request has no room for all, it gets the most
    /// urgent ones.
    fn round(&self, now: Nanos) -> Round {
        let mut due: Vec<_> =
            self.leases.iter().filter(|(_, (_, tenure))| tenure.joins(now)).collect();
        due.sort_by_key(|(_, (_, tenure))| tenure.left(now));
        due.truncate(MAX_REQUEST_LEASES);
        let left = self.leases.values().map(|(_, tenure)| tenure.left(now));
        Round {
            slots: due.iter().map(|(slot, _)| **slot).collect(),
            ids: due.iter().map(|(_, (id, _))| id.0.to_be_bytes()).collect(),
            most_time: left.filter(|left| !left.is_zero()).min().unwrap_or(Duration::MAX) / 2,
        }
    }
}

fn connected_uid(client: &Client) -> ClusterUid {
    client.cluster().map_or(ClusterUid::NONE, |(_, found)| found.uid)
}

/// The current time on the clock that all leases share.
pub(super) fn now() -> Nanos {
    static CLOCK: LazyLock<OsClock> = LazyLock::new(OsClock::new);
    CLOCK.now()
}

fn wait<'a>(signal: &Condvar, kept: MutexGuard<'a, Kept>, time: Duration) -> MutexGuard<'a, Kept> {
    signal.wait_timeout(kept, time.min(LONGEST_WAIT)).unwrap_or_else(PoisonError::into_inner).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_has_the_most_urgent_leases_that_fit() {
        let at = Nanos::from_millis;
        let mut kept = Kept::default();
        let mut add = |id, sent, ttl_ms| {
            kept.leases.insert(Slot(id), (LeaseId(id), Tenure::new(at(sent), ttl_ms)));
        };
        let many = MAX_REQUEST_LEASES as u64;
        (1..=many).for_each(|id| add(id, 1_000, 12_000));
        let [urgent, recent, ended] = [1, 2, 3].map(|n| many + n);
        add(urgent, 0, 12_000);
        add(recent, 3_000, 12_000);
        add(ended, 0, 0);
        let round = kept.round(at(4_000));
        assert_eq!((round.slots[0], round.slots.len()), (Slot(urgent), MAX_REQUEST_LEASES));
        assert!(!round.slots.contains(&Slot(recent)) && !round.slots.contains(&Slot(ended)));
        assert_eq!(round.most_time, Duration::from_secs(3));
    }
}
