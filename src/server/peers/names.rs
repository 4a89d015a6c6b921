//! Resolves the names of nodes in a separate lane, because a resolver may take many seconds. Names
//! wait in a queue, and at most two jobs resolve them. The first address of each result is dialed.
//!
//! Invariants:
//! - Members come first, and one of the two jobs is never used for other names. A non-member
//!   with slow names therefore cannot keep this node from its members.
//! - The queue has at most one entry for each lane of a peer and for each introduction, and both
//!   are limited. A lookup that has timed out occupies at most one of the two jobs.
//! - A result that comes after its attempt has timed out serves the next attempt. So a slow
//!   resolver delays a link, but never prevents it.
//!
//! Each result is used once, so that a node that has moved is found.

use super::Peers;
use super::dialing::{Dial, Purpose};
use crate::jobs::{self, JobResult};
use beachdb_base::Nanos;
use beachdb_base::limits::MAX_MEMBERS;
use beachdb_env::{JobId, Lane};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

/// A lane waits this long for the addresses of a name. Then it retries, as after any other failure.
pub(super) const RESOLVE_NS: u64 = 5_000_000_000;
/// The most jobs that run at a time. The lane has one more thread, for password hashes.
const AT_WORK: usize = 2;
/// An unused result expires after this time.
const FRESH_NS: u64 = 30_000_000_000;
/// The maximum number of unused results.
const MAX_RESULTS: usize = 4 * MAX_MEMBERS;

/// A name to resolve, and the purpose of its addresses.
#[derive(Debug)]
struct Lookup {
    purpose: Purpose,
    name: String,
    /// Whether the name is the address of a member.
    member: bool,
}

/// The lookups that are waiting or running.
#[derive(Debug, Default)]
pub(super) struct Names {
    waiting: VecDeque<Lookup>,
    at_work: BTreeMap<JobId, Lookup>,
    /// The addresses that no attempt has used yet, by name, with the time of their arrival.
    results: BTreeMap<String, (VecDeque<SocketAddr>, Nanos)>,
}

impl Names {
    /// Takes the unused result for this name, unless it is outdated.
    pub fn take_result(&mut self, now: Nanos, name: &str) -> Option<VecDeque<SocketAddr>> {
        let (addresses, found_at) = self.results.remove(name)?;
        (now.since(found_at) < FRESH_NS).then_some(addresses)
    }

    /// Keeps a result for the next attempt. At the limit, the oldest one is dropped.
    fn keep_result(&mut self, now: Nanos, name: String, addresses: VecDeque<SocketAddr>) {
        if self.results.len() >= MAX_RESULTS {
            let oldest = self.results.values().map(|(_, found_at)| *found_at).min();
            self.results.retain(|_, (_, found_at)| Some(*found_at) != oldest);
        }
        self.results.insert(name, (addresses, now));
    }

    /// Drops the waiting lookup for this purpose.
    pub fn forget(&mut self, purpose: Purpose) {
        self.waiting.retain(|lookup| lookup.purpose != purpose);
    }

    /// Takes the next lookup, if a job may start.
    fn next(&mut self) -> Option<Lookup> {
        if self.at_work.len() >= AT_WORK {
            return None;
        }
        let others = self.at_work.values().any(|lookup| !lookup.member);
        let member = self.waiting.iter().position(|lookup| lookup.member);
        let asked = |lookup: &Lookup| matches!(lookup.purpose, Purpose::Introduction(_));
        let at = member
            .or_else(|| self.waiting.iter().position(asked).filter(|_| !others))
            .or_else(|| (!others && !self.waiting.is_empty()).then_some(0))?;
        self.waiting.remove(at)
    }
}

impl Peers {
    /// Queues a lookup of this name.
    pub(super) fn resolve(&mut self, purpose: Purpose, name: &str) {
        self.names.forget(purpose);
        let mut at_work = self.names.at_work.values();
        if !at_work.any(|lookup| lookup.purpose == purpose && lookup.name == name) {
            let member = match purpose {
                Purpose::Lane(node, _) => self.peers.get(&node).is_some_and(|p| p.is_stated()),
                Purpose::Introduction(_) => false,
            };
            self.names.waiting.push_back(Lookup { purpose, name: name.to_owned(), member });
        }
        self.start_resolving();
    }

    fn start_resolving(&mut self) {
        while let Some(lookup) = self.names.next() {
            let (name, resolve) = (lookup.name.clone(), self.network.resolver());
            let job = jobs::submit(&*self.jobs, Lane::Names, move || {
                JobResult::Addresses(match resolve(&name) {
                    Ok(found) if found.is_empty() => Err("it has no address".to_owned()),
                    found => found.map_err(|e| e.to_string()),
                })
            });
            self.names.at_work.insert(job, lookup);
        }
    }

    /// Ends a lookup that has timed out.
    pub(super) fn stop_resolving(&mut self, now: Nanos, purpose: Purpose) {
        self.names.forget(purpose);
        self.lookup_failed(now, purpose, "the name was not resolved within 5 s");
    }

    /// An attempt ends without an address.
    fn lookup_failed(&mut self, now: Nanos, purpose: Purpose, why: &str) {
        self.counts.dials += 1;
        self.dial_ended(now, purpose, why, 0);
    }

    /// Takes the result of a lookup.
    pub fn resolved(&mut self, now: Nanos, job: JobId, found: Result<Vec<SocketAddr>, String>) {
        let Some(Lookup { purpose, name, .. }) = self.names.at_work.remove(&job) else { return };

        // The result also answers the attempts that began while the job was running.
        let same = self.names.waiting.iter().filter(|lookup| lookup.name == name);
        let mut purposes: Vec<Purpose> = same.map(|lookup| lookup.purpose).collect();
        purposes.push(purpose);
        purposes.retain(|purpose| self.awaits_name(*purpose, &name));
        self.names.waiting.retain(|lookup| lookup.name != name);
        self.start_resolving();

        let addresses = match found {
            Ok(addresses) => VecDeque::from(addresses),
            Err(why) => {
                let why = format!("the name cannot be resolved: {why}");
                purposes.into_iter().for_each(|purpose| self.lookup_failed(now, purpose, &why));
                return;
            }
        };
        if purposes.is_empty() || purposes.iter().any(|it| matches!(it, Purpose::Lane(..))) {
            self.names.keep_result(now, name, addresses.clone());
        }
        for purpose in purposes {
            match purpose {
                // The attempt begins again, because its HELLO may have become outdated meanwhile.
                Purpose::Lane(node, lane) => {
                    if let Some(peer) = self.peers.get_mut(&node) {
                        peer.slot_mut(lane).dial = Dial::Waiting(now);
                    }
                }
                Purpose::Introduction(_) => self.dial_found(now, purpose, addresses.clone()),
            }
        }
    }

    fn awaits_name(&self, purpose: Purpose, name: &str) -> bool {
        match purpose {
            Purpose::Lane(node, lane) => self.peers.get(&node).is_some_and(|peer| {
                peer.address() == name && matches!(peer.slot(lane).dial, Dial::Resolving(_))
            }),
            Purpose::Introduction(id) => self.introductions.contains_key(&id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::NodeId;
    use beachdb_proto::peer::Lane as PeerLane;

    fn want(names: &mut Names, node: u64, member: bool) {
        let purpose = Purpose::Lane(NodeId(node), PeerLane::Raft);
        names.waiting.push_back(Lookup { purpose, name: format!("n{node}:1"), member });
    }

    /// Starts as many jobs as possible, and returns their nodes in order.
    fn begun(names: &mut Names, next_job: &mut u64) -> Vec<u64> {
        let mut nodes = Vec::new();
        while let Some(lookup) = names.next() {
            let Purpose::Lane(node, _) = lookup.purpose else { panic!("{lookup:?}") };
            nodes.push(node.0);
            *next_job += 1;
            names.at_work.insert(JobId(*next_job), lookup);
        }
        nodes
    }

    #[test]
    fn result_is_used_once_and_only_while_it_is_fresh() {
        let mut names = Names::default();
        let found = VecDeque::from([SocketAddr::from(([127, 0, 0, 1], 1))]);
        for at in 0..=MAX_RESULTS as u64 {
            names.keep_result(Nanos(at), format!("n{at}:1"), found.clone());
        }
        assert_eq!(names.take_result(Nanos(999), "n0:1"), None, "the oldest one was dropped");
        assert_eq!(names.take_result(Nanos(FRESH_NS), "n1:1"), Some(found));
        assert_eq!(names.take_result(Nanos(FRESH_NS), "n1:1"), None);
        assert_eq!(names.take_result(Nanos(FRESH_NS + 2), "n2:1"), None);
    }

    /// Guarantee: N9
    #[test]
    fn non_members_never_keep_a_member_waiting() {
        let mut names = Names::default();
        let mut job = 0;
        for non_member in 10..40 {
            want(&mut names, non_member, false);
        }
        assert_eq!(begun(&mut names, &mut job), [10], "one of them, though two could");
        want(&mut names, 1, true);
        assert_eq!(begun(&mut names, &mut job), [1], "at once");
        want(&mut names, 2, true);
        assert_eq!(begun(&mut names, &mut job), [0; 0], "both threads are busy");
        names.at_work.remove(&JobId(2));
        assert_eq!(begun(&mut names, &mut job), [2]);
        names.at_work.remove(&JobId(1));
        assert_eq!(begun(&mut names, &mut job), [11]);
        names.forget(Purpose::Lane(NodeId(12), PeerLane::Raft));
        names.at_work.clear();
        assert_eq!(begun(&mut names, &mut job), [13]);
    }
}
