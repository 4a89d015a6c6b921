//! Resolves the names of nodes in a separate lane, because a resolver may take many seconds. Names
//! wait in a queue, and at most two jobs resolve them. The first address of each result is dialed.
//!
//! Invariants:
//! - Members come first, and one of the two jobs is never used for other names. A non-member
//!   with slow names therefore cannot keep this node from its members.
//! - The queue has at most one entry for each lane of a peer and for each introduction, and both
//!   are limited. A lookup that has timed out occupies at most one of the two jobs.
//!
//! Addresses are not cached. Each attempt resolves the name again, so that a node that has moved is
//! found.

use super::Peers;
use super::dialing::{Dial, Purpose};
use beachdb_base::Nanos;
use beachdb_env::{Completion, JobId, JobOutput, Lane};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

/// A lane waits this long for the addresses of a name. Then it retries, as after any other failure.
pub(super) const RESOLVE_NS: u64 = 5_000_000_000;
/// The most jobs that run at a time. The lane has one more thread, for password hashes.
const AT_WORK: usize = 2;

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
}

impl Names {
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
            let job = Box::new(move || -> JobOutput {
                Box::new(match resolve(&name) {
                    Ok(found) if found.is_empty() => Err("it has no address".to_owned()),
                    found => found.map_err(|e| e.to_string()),
                })
            });
            let job = self.jobs.submit(Lane::Names, job);
            self.names.at_work.insert(job, lookup);
        }
    }

    /// Ends a lookup that has timed out.
    pub(super) fn stop_resolving(&mut self, now: Nanos, purpose: Purpose) {
        self.names.forget(purpose);
        let why = "the name was not resolved within 5 s";
        self.dial_ended(now, purpose, why, 0);
    }

    /// Takes the completion of a name's resolution, and passes on any other.
    pub fn job_done(&mut self, now: Nanos, done: Completion) -> Result<(), Completion> {
        let Some(Lookup { purpose, name, .. }) = self.names.at_work.remove(&done.id) else {
            return Err(done);
        };
        self.start_resolving();
        let slot = match purpose {
            Purpose::Lane(node, lane) => self
                .peers
                .get_mut(&node)
                .filter(|peer| peer.address() == name)
                .map(|peer| peer.slot_mut(lane))
                .filter(|slot| matches!(slot.dial, Dial::Resolving(_)))
                .map(|slot| &mut slot.addresses),
            Purpose::Introduction(id) => {
                self.introductions.get_mut(&id).map(|introduction| &mut introduction.addresses)
            }
        };
        // Otherwise the result is no longer needed.
        let Some(slot) = slot else { return Ok(()) };
        let found = done.output.downcast::<Result<Vec<SocketAddr>, String>>();
        match found.map_or_else(|_| Err("no addresses".to_owned()), |found| *found) {
            Ok(addresses) => {
                *slot = VecDeque::from(addresses);
                self.dial_next(now, purpose);
            }
            Err(why) => {
                self.dial_ended(now, purpose, &format!("the name cannot be resolved: {why}"), 0);
            }
        }
        Ok(())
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
