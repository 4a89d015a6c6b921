//! [`Round`]: the results of one attempt at each endpoint, and what a client concludes from them.

use crate::core::Wire;
use crate::core::call::Attempt;
use crate::core::connection::{Broken, Connection};
use crate::core::home::Home;
use crate::core::lineage::Relation;
use beachdb_base::{ClusterUid, RegionId};
use beachdb_proto::{ErrorCode, ErrorReply};
use std::collections::VecDeque;
use std::net::SocketAddr;

/// The state of a search that has not found the client's cluster so far.
#[derive(Debug)]
pub(super) struct Round<W> {
    untried: VecDeque<String>,
    /// The last one is in progress.
    tried: Vec<Tried>,
    others: Vec<OtherCluster<W>>,
    /// A node of the client's cluster has answered HELLO, and failed afterwards.
    has_seen_home: bool,
}

#[derive(Debug)]
struct Tried {
    endpoint: String,
    addresses: Vec<SocketAddr>,
    failures: Vec<Broken>,
}

/// A node of a different cluster.
#[derive(Debug)]
struct OtherCluster<W> {
    endpoint: String,
    address: SocketAddr,
    region: RegionId,
    uid: ClusterUid,
    relation: Relation,
    connection: Connection<W>,
}

impl<W: Wire> Round<W> {
    pub fn new(endpoints: Vec<String>) -> Self {
        let (untried, tried, others) = (VecDeque::new(), Vec::new(), Vec::new());
        let mut round = Self { untried, tried, others, has_seen_home: false };
        round.extend(endpoints);
        round
    }

    /// Appends the endpoints that are new to this round.
    pub fn extend(&mut self, endpoints: Vec<String>) {
        for endpoint in endpoints {
            if self.find(&endpoint).is_none() && !self.untried.contains(&endpoint) {
                self.untried.push_back(endpoint);
            }
        }
    }

    /// Returns the next endpoint to try, and the number of remaining endpoints including it.
    pub fn next_endpoint(&mut self) -> Option<(String, usize)> {
        let endpoint = self.untried.pop_front()?;
        let tried =
            Tried { endpoint: endpoint.clone(), addresses: Vec::new(), failures: Vec::new() };
        self.tried.push(tried);
        Some((endpoint, self.untried.len() + 1))
    }

    pub fn resolved(&mut self, addresses: &[SocketAddr]) {
        self.current().addresses = addresses.to_vec();
        if addresses.is_empty() {
            self.failed(Broken::Io("the name has no address".into()));
        }
    }

    pub fn failed(&mut self, broken: Broken) {
        self.current().failures.push(broken);
    }

    pub fn failed_at_home(&mut self, broken: Broken) {
        self.has_seen_home = true;
        self.failed(broken);
    }

    pub fn found_other(
        &mut self,
        address: SocketAddr,
        relation: Relation,
        home: ClusterUid,
        connection: Connection<W>,
    ) {
        let (region, found) = connection.cluster().expect("the caller has compared its identity");
        let uid = found.uid;
        self.failed(Broken::Io(format!(
            "this is cluster {uid}, but the client uses cluster {home} (to change the cluster, \
             restart the client)"
        )));
        let endpoint = self.current().endpoint.clone();
        self.others.push(OtherCluster { endpoint, address, region, uid, relation, connection });
    }

    /// Whether a node has answered as a different cluster, or has refused the client.
    pub fn has_met_others(&self) -> bool {
        !self.others.is_empty() || self.tried.iter().any(|tried| tried.refusal().is_some())
    }

    pub fn has_descendant_outside(&self, region: RegionId) -> bool {
        self.others.iter().any(|it| it.relation == Relation::Descendant && it.region != region)
    }

    /// The node of a different cluster to which the client may move, with its endpoint.
    pub fn successor(
        &mut self,
        given: &[String],
        home: &Home,
        has_waited: bool,
    ) -> Option<(String, Relation, Connection<W>)> {
        // A client never leaves a cluster that may still run.
        if self.may_have_missed_home(has_waited) {
            return None;
        }

        // One node of a descendant is enough, because a restore begins with one node. But behind a
        // tunnel, the address in a redirect may lead to someone's copy of the cluster.
        let is_descendant = |other: &OtherCluster<W>| {
            let is_known = given.contains(&other.endpoint)
                || home.endpoints(other.region).contains(&other.endpoint);
            other.relation == Relation::Descendant && (is_known || other.region != RegionId::FIRST)
        };
        // An unrelated cluster must have replaced every endpoint, as a rebuilt one has.
        let is_everywhere =
            |other: &OtherCluster<W>| given.iter().all(|at| self.answers_as(at, other.uid));
        let descendant = self.others.iter().position(is_descendant);
        let chosen = descendant.or_else(|| self.others.iter().position(is_everywhere))?;
        let other = self.others.swap_remove(chosen);
        Some((other.endpoint, other.relation, other.connection))
    }

    fn may_have_missed_home(&self, has_waited: bool) -> bool {
        let may_be_home = |failure: &Broken| match failure {
            Broken::Silent(_) => true,
            Broken::Unreachable(_) => !has_waited,
            Broken::Closed(reply, _) => reply.code.retryable(),
            Broken::Io(_) | Broken::Protocol(_) => false,
        };
        self.has_seen_home || !self.untried.is_empty() || self.failures().any(may_be_home)
    }

    /// Whether the cluster `uid` has all IPv4 addresses of an endpoint, or all its IPv6 addresses.
    /// A name such as `localhost` has both kinds, but a node may listen on only one.
    fn answers_as(&self, endpoint: &str, uid: ClusterUid) -> bool {
        let Some(tried) = self.find(endpoint) else { return false };
        let has = |at: &SocketAddr| self.others.iter().any(|it| it.address == *at && it.uid == uid);
        let (v4, v6): (Vec<SocketAddr>, _) = tried.addresses.iter().partition(|at| at.is_ipv4());
        [v4, v6].iter().any(|family| !family.is_empty() && family.iter().all(has))
    }

    /// A refusal that ends the call, with its endpoint. If the client knows its cluster, all given
    /// endpoints must refuse. Otherwise a foreign node could end a call during a restart.
    pub fn final_refusal(&self, given: &[String], knows_home: bool) -> Option<(&str, &ErrorReply)> {
        let refuses = |endpoint: &String| self.find(endpoint).and_then(Tried::refusal).is_some();
        if knows_home && (self.may_have_missed_home(true) || !given.iter().all(refuses)) {
            return None;
        }
        self.tried.iter().find_map(|tried| Some((tried.endpoint.as_str(), tried.refusal()?)))
    }

    /// Describes the failure at each endpoint.
    pub fn failure(&self) -> Attempt {
        let mut causes = Vec::new();
        let mut is_busy = false;
        for Tried { endpoint, failures, .. } in &self.tried {
            for failure in failures {
                match failure {
                    // With several endpoints, a protocol error only counts as a node that is down.
                    Broken::Protocol(cause) if self.tried.len() == 1 => {
                        return Attempt::Protocol(cause.clone());
                    }
                    Broken::Closed(reply, _) => is_busy |= reply.code == ErrorCode::Busy,
                    _ => {}
                }
                causes.push(format!("{endpoint}: {failure}"));
            }
        }

        causes.dedup();
        if causes.is_empty() {
            causes.push("no endpoint was given".to_owned());
        }
        let causes = causes.join("; ");
        if is_busy { Attempt::Busy(causes) } else { Attempt::NotSent(causes) }
    }

    fn current(&mut self) -> &mut Tried {
        self.tried.last_mut().expect("an endpoint has begun")
    }

    fn find(&self, endpoint: &str) -> Option<&Tried> {
        self.tried.iter().find(|tried| tried.endpoint == endpoint)
    }

    fn failures(&self) -> impl Iterator<Item = &Broken> {
        self.tried.iter().flat_map(|tried| &tried.failures)
    }
}

impl Tried {
    /// The reply with which this endpoint would also refuse any further attempt.
    fn refusal(&self) -> Option<&ErrorReply> {
        self.failures.iter().find_map(|failure| match failure {
            Broken::Closed(reply, _) if !reply.code.retryable() => Some(reply),
            _ => None,
        })
    }
}
