//! [`Round`]: the results of one attempt at each endpoint, and what a client concludes from them.

use crate::core::Wire;
use crate::core::attempt::{AttemptError, WireError};
use crate::core::connection::Connection;
use crate::core::home::Home;
use beachdb_base::RegionId;
use beachdb_proto::{ErrorCode, ErrorReply};
use std::collections::VecDeque;
use std::net::SocketAddr;

/// The state of a search that has not found the client's cluster so far.
#[derive(Debug)]
pub(super) struct Round<W> {
    untried: VecDeque<String>,
    /// The last one is in progress.
    tried: Vec<Tried>,
    descendants: Vec<Descendant<W>>,
    /// A node of the client's cluster has answered HELLO, and failed afterwards.
    has_seen_home: bool,
}

#[derive(Debug, Default)]
struct Tried {
    endpoint: String,
    addresses: Vec<SocketAddr>,
    failures: Vec<WireError>,
    /// The addresses that would also refuse any further attempt.
    refusing: Vec<SocketAddr>,
}

/// A node of a cluster that was restored or recovered from the client's cluster.
#[derive(Debug)]
struct Descendant<W> {
    endpoint: String,
    region: RegionId,
    connection: Connection<W>,
}

impl<W: Wire> Round<W> {
    pub fn new(endpoints: Vec<String>) -> Self {
        let (untried, tried, descendants) = (VecDeque::new(), Vec::new(), Vec::new());
        let mut round = Self { untried, tried, descendants, has_seen_home: false };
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
        self.tried.push(Tried { endpoint: endpoint.clone(), ..Tried::default() });
        Some((endpoint, self.untried.len() + 1))
    }

    pub fn is_last(&self) -> bool {
        self.untried.is_empty()
    }

    pub fn resolved(&mut self, addresses: &[SocketAddr]) {
        self.current().addresses = addresses.to_vec();
        if addresses.is_empty() {
            self.failed(WireError::Io("the name has no address".into()));
        }
    }

    pub fn failed(&mut self, broken: WireError) {
        self.current().failures.push(broken);
    }

    pub fn failed_at(&mut self, address: SocketAddr, broken: WireError) {
        if as_refusal(&broken).is_some() {
            self.current().refusing.push(address);
        }
        self.failed(broken);
    }

    pub fn failed_at_home(&mut self, broken: WireError) {
        self.has_seen_home = true;
        self.failed(broken);
    }

    pub fn found_descendant(&mut self, region: RegionId, cause: String, connection: Connection<W>) {
        self.failed(WireError::Io(cause));
        let endpoint = self.current().endpoint.clone();
        self.descendants.push(Descendant { endpoint, region, connection });
    }

    /// Whether a node has answered as a different cluster, or has refused the client.
    pub fn has_met_others(&self) -> bool {
        !self.descendants.is_empty() || self.failures().any(|it| as_refusal(it).is_some())
    }

    pub fn has_descendant_outside(&self, region: RegionId) -> bool {
        self.descendants.iter().any(|it| it.region != region)
    }

    /// The node of a descendant to which the client may move, with its endpoint.
    pub fn descendant(
        &mut self,
        given: &[String],
        home: &Home,
        has_waited: bool,
    ) -> Option<(String, Connection<W>)> {
        // A client never leaves a cluster that may still run.
        if self.may_have_missed_home(has_waited) {
            return None;
        }

        // One node is enough, because a restore begins with one node. But behind a tunnel, the
        // address in a redirect may lead to someone's copy of the cluster.
        let is_trusted = |it: &Descendant<W>| {
            given.contains(&it.endpoint)
                || home.endpoints(it.region).contains(&it.endpoint)
                || it.region != RegionId::FIRST
        };
        let chosen = self.descendants.iter().position(is_trusted)?;
        let chosen = self.descendants.swap_remove(chosen);
        Some((chosen.endpoint, chosen.connection))
    }

    fn may_have_missed_home(&self, has_waited: bool) -> bool {
        let may_be_home = |failure: &WireError| match failure {
            WireError::Silent(_) => true,
            WireError::Unreachable(_) => !has_waited,
            WireError::Closed(reply, _) => reply.code.retryable(),
            WireError::Io(_) | WireError::Protocol(_) => false,
        };
        self.has_seen_home || !self.untried.is_empty() || self.failures().any(may_be_home)
    }

    /// A refusal that ends the call, with its endpoint. If the client knows its cluster, all given
    /// endpoints must refuse. Otherwise a foreign node could end a call during a restart.
    pub fn final_refusal(
        &self,
        given: &[String],
        knows_home: bool,
        has_waited: bool,
    ) -> Option<(&str, &ErrorReply)> {
        let refuses = |endpoint: &String| self.find(endpoint).is_some_and(Tried::refuses);
        if knows_home && (self.may_have_missed_home(has_waited) || !given.iter().all(refuses)) {
            return None;
        }
        self.tried.iter().find_map(|tried| {
            Some((tried.endpoint.as_str(), tried.failures.iter().find_map(as_refusal)?))
        })
    }

    /// Describes the failure at each endpoint.
    pub fn failure(&self) -> AttemptError {
        let mut causes = Vec::new();
        let mut is_busy = false;
        for Tried { endpoint, failures, .. } in &self.tried {
            for failure in failures {
                match failure {
                    // With several endpoints, a protocol error only counts as a node that is down.
                    WireError::Protocol(cause) if self.tried.len() == 1 => {
                        return AttemptError::Protocol(cause.clone());
                    }
                    WireError::Closed(reply, _) => is_busy |= reply.code == ErrorCode::Busy,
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
        if is_busy { AttemptError::Busy(causes) } else { AttemptError::NotSent(causes) }
    }

    fn current(&mut self) -> &mut Tried {
        self.tried.last_mut().expect("an endpoint has begun")
    }

    fn find(&self, endpoint: &str) -> Option<&Tried> {
        self.tried.iter().find(|tried| tried.endpoint == endpoint)
    }

    fn failures(&self) -> impl Iterator<Item = &WireError> {
        self.tried.iter().flat_map(|tried| &tried.failures)
    }
}

impl Tried {
    /// Whether all its IPv4 addresses refuse the client, or all its IPv6 addresses. A name such as
    /// `localhost` has both kinds, but a node may listen on only one.
    fn refuses(&self) -> bool {
        let (v4, v6): (Vec<SocketAddr>, _) = self.addresses.iter().partition(|at| at.is_ipv4());
        let refuses = |address: &SocketAddr| self.refusing.contains(address);
        [v4, v6].iter().any(|family| !family.is_empty() && family.iter().all(refuses))
    }
}

/// The reply with which a node would also refuse any further attempt.
const fn as_refusal(failure: &WireError) -> Option<&ErrorReply> {
    match failure {
        WireError::Closed(reply, _) if !reply.code.retryable() => Some(reply),
        _ => None,
    }
}
