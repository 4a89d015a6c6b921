//! [`Members`]: what the nodes have last replied to an archiver's reports.

use super::Link;
use beachdb_base::archive::{ArchiveRead, LogState, Report};
use beachdb_base::{ClusterUid, Nanos};
use beachdb_env::Clock;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

/// A node counts as silent after this time without a reply.
const SILENCE_NS: u64 = 3_000_000_000;
/// Another cluster must outnumber the archived one for this long. An election takes less.
const TAKEOVER_NS: u64 = 10_000_000_000;

/// The nodes at the configured endpoints, and the other members of the archived cluster.
pub struct Members {
    endpoints: Vec<String>,
    clock: Arc<dyn Clock>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The last result at each address, and its time.
    replies: BTreeMap<String, (Nanos, Result<LogState, String>)>,
    /// The archived cluster.
    cluster: Option<ClusterUid>,
    /// Its most advanced state so far, which names its members.
    newest: LogState,
    /// Since when another cluster outnumbers it.
    outnumbered_since: Option<Nanos>,
}

impl Known {
    fn recent(&self, now: Nanos) -> impl Iterator<Item = (&String, &LogState)> {
        let recent = self.replies.iter().filter(move |(_, (at, _))| now.since(*at) < SILENCE_NS);
        recent.filter_map(|(address, (_, reply))| Some((address, reply.as_ref().ok()?)))
    }
}

impl Members {
    /// Knows only the endpoints.
    #[must_use]
    pub fn new(endpoints: Vec<String>, clock: Arc<dyn Clock>) -> Self {
        Self { endpoints, clock, known: Mutex::default() }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().expect("no holder panics")
    }

    /// The addresses that should get reports.
    #[must_use]
    pub fn addresses(&self) -> BTreeSet<String> {
        let mut known = self.known();
        let all: BTreeSet<_> =
            self.endpoints.iter().chain(&known.newest.members).cloned().collect();
        known.replies.retain(|address, _| all.contains(address));
        all
    }

    /// Sends a report to one node, and records its reply.
    pub async fn report(
        &self,
        link: &mut impl Link,
        address: &str,
        report: Report,
    ) -> Result<LogState, String> {
        let reply = link.get(address, ArchiveRead::Report(report).key()).await.and_then(|bytes| {
            LogState::decode(&bytes).ok_or_else(|| format!("{address} has sent an invalid reply"))
        });

        let mut known = self.known();
        if let Ok(state) = &reply
            && known.cluster == Some(state.applied.uid)
            && state.applied.index >= known.newest.applied.index
        {
            known.newest = state.clone();
        }
        known.replies.insert(address.to_owned(), (self.clock.now(), reply.clone()));
        reply
    }

    /// Chooses the cluster to archive; `None` until the endpoints have replied.
    ///
    /// A restore or a recovery puts a new cluster at the endpoints. The archiver follows it, but a
    /// single node of another cluster never displaces a cluster that has a leader.
    pub fn choose_cluster(&self) -> Option<ClusterUid> {
        let (mut known, now) = (self.known(), self.clock.now());
        let strength = |uid: ClusterUid| {
            let own = || known.recent(now).filter(|(_, state)| state.applied.uid == uid);
            (own().filter(|(_, state)| state.has_leader).count(), own().count())
        };
        let at_endpoints = known.recent(now).filter(|(at, _)| self.endpoints.contains(at));
        let best =
            at_endpoints.map(|(_, state)| state.applied.uid).max_by_key(|uid| strength(*uid));

        let is_chosen = match (known.cluster, best) {
            (None, _) => self.endpoints.iter().all(|at| known.replies.contains_key(at)),
            (Some(own), Some(other)) if strength(other).0 > strength(own).0 => {
                now.since(*known.outnumbered_since.get_or_insert(now)) >= TAKEOVER_NS
            }
            (Some(_), _) => {
                known.outnumbered_since = None;
                false
            }
        };
        if is_chosen {
            (known.cluster, known.outnumbered_since) = (best, None);
            known.newest = LogState::default();
        }
        known.cluster
    }

    /// The nodes of a cluster that have replied recently, the most advanced one first. Those that
    /// know a leader hide the others, which may have another history.
    pub(super) fn of(&self, uid: ClusterUid) -> Vec<(String, LogState)> {
        let known = self.known();
        let own = known.recent(self.clock.now()).filter(|(_, state)| state.applied.uid == uid);
        let mut nodes: Vec<_> = own.map(|(at, state)| (at.clone(), state.clone())).collect();
        let is_led = nodes.iter().any(|(_, state)| state.has_leader);
        nodes.retain(|(_, state)| state.has_leader || !is_led);
        nodes.sort_by_key(|(_, state)| Reverse(state.applied.index));
        nodes
    }

    /// Why no node can be used; `None` before the first failure.
    #[must_use]
    pub fn failures(&self) -> Option<String> {
        let known = self.known();
        let failures = known.replies.values().filter_map(|(_, reply)| reply.clone().err());
        failures.reduce(|all, next| format!("{all}; {next}"))
    }
}
