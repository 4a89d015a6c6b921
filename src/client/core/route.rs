//! Which node to ask next.
//!
//! The endpoints are those that the caller gave, followed by at most [`MAX_LEARNED`] further
//! addresses that were learned from redirects. They are tried in round-robin order.
//!
//! ```text
//!   NOT_LEADER names X ─► X, at once      SHUTTING_DOWN ─► the next one, at once
//!   NOT_LEADER names no leader, no answer, no connection ─► the next one, after a pause
//! ```
//!
//! A redirect can fail: the leader has no address, the client cannot reach it, or the address leads
//! to the same node. The client then tries the other endpoints, because one of them may be the
//! leader. When it returns to the node that has redirected it, that node forwards the writes.
//!
//! Invariant: after [`MAX_HOPS`] immediate moves without an answer or a pause between them, the
//! next one counts as a refusal that names no leader. So two nodes that name each other are asked
//! at the rate of the pauses.

use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The most redirects without a pause: one from a follower to the leader, and one to a leader that
/// has just taken over.
const MAX_HOPS: u32 = 2;
/// The most addresses that are learned in addition to the caller's. A further one replaces the
/// oldest.
const MAX_LEARNED: usize = 8;
/// The most socket addresses whose last use is remembered.
const MAX_DIALED: usize = 64;

/// A client's endpoints, and the one that it asks next.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Route {
    endpoints: Vec<String>,
    /// How many of them the caller gave.
    given: usize,
    /// The slot that the next learned address replaces when all slots are in use.
    next_learned: usize,
    /// To be asked next.
    current: usize,
    /// Asked last.
    asked: usize,
    /// The endpoint that redirected to `current`, until `current` answers. If it does not answer,
    /// the rotation continues after this endpoint.
    named_by: Option<usize>,
    hops: u32,
    /// The last refusal named a leader, which can be asked without a pause.
    at_once: bool,
    /// The endpoints whose redirect has failed, each with the address that it has named.
    failed_redirects: BTreeMap<usize, String>,
    /// The number of nodes that each resolved endpoint represents.
    nodes: BTreeMap<usize, usize>,
    /// The socket addresses that were dialed. The most recent one is last.
    dialed: Vec<SocketAddr>,
    /// The last dialed address has not failed, so a new connection uses it again.
    keeps_address: bool,
}

impl Route {
    pub fn new(endpoints: Vec<String>) -> Self {
        Self { given: endpoints.len(), endpoints, ..Self::default() }
    }

    /// The number of known nodes. One name can have the addresses of several.
    pub fn len(&self) -> usize {
        self.endpoints.len() - self.nodes.len() + self.nodes.values().sum::<usize>()
    }

    /// The endpoints that the caller gave.
    pub fn given(&self) -> &[String] {
        &self.endpoints[..self.given]
    }

    /// A copy for another client, which begins at `endpoint`.
    pub fn fork(&self, endpoint: &str) -> Self {
        let mut route = Self { named_by: None, hops: 0, at_once: false, ..self.clone() };
        route.asking(endpoint);
        route
    }

    /// Takes the decisions of another caller. The redirects of each call are counted separately.
    #[cfg(feature = "tokio")]
    pub fn follow(&mut self, other: &Self) {
        *self = Self { hops: self.hops, at_once: self.at_once, ..other.clone() };
    }

    /// All endpoints, in the order in which a new connection tries them.
    pub fn round(&self) -> Vec<String> {
        let count = self.endpoints.len();
        let after = self.named_by.unwrap_or(self.current);
        let others =
            (1..=count).map(|step| (after + step) % count).filter(|at| *at != self.current);
        let order = std::iter::once(self.current).chain(others);
        order.filter_map(|at| self.endpoints.get(at).cloned()).collect()
    }

    fn name(&self, at: usize) -> &str {
        self.endpoints.get(at).map_or("(no endpoint)", String::as_str)
    }

    /// To be asked next.
    pub fn next(&self) -> &str {
        self.name(self.current)
    }

    /// Asked last.
    pub fn asked(&self) -> &str {
        self.name(self.asked)
    }

    /// Records that the client connects to this endpoint.
    pub fn asking(&mut self, endpoint: &str) {
        if self.next() != endpoint {
            self.current = self.place(endpoint);
        }
        self.asked = self.current;
    }

    /// Sorts the addresses of the asked endpoint, so that those that failed recently come last.
    pub fn resolved(&mut self, addresses: &mut [SocketAddr]) {
        // A node can have both an IPv4 and an IPv6 address.
        let v4 = addresses.iter().filter(|address| address.is_ipv4()).count();
        self.nodes.insert(self.asked, v4.max(addresses.len() - v4).max(1));

        addresses.sort_by_key(|address| self.dialed.iter().position(|known| known == address));
        if self.keeps_address && addresses.last() == self.dialed.last() {
            addresses.rotate_right(1);
        }
    }

    pub fn dialing(&mut self, address: SocketAddr) {
        self.dialed.retain(|known| *known != address);
        self.dialed.push(address);
        self.dialed.drain(..self.dialed.len().saturating_sub(MAX_DIALED));
        self.keeps_address = true;
    }

    /// The leader's address, if a redirect from the asked endpoint has failed. That endpoint must
    /// then forward writes.
    pub fn unreachable_leader(&self) -> Option<&str> {
        self.failed_redirects.get(&self.asked).map(String::as_str)
    }

    /// Records that the asked endpoint has no node of the cluster, and moves to the next one.
    pub fn unreachable(&mut self) {
        if let Some(named_by) = self.named_by {
            self.failed_redirects.insert(named_by, self.asked().to_owned());
        }
        self.rotate();
    }

    /// Records a final answer, which another node would not improve.
    pub fn answered(&mut self) {
        self.hops = 0;
        self.at_once = false;
        if self.named_by.take().is_some() {
            // A redirect has worked, so the other endpoints need not forward. The asked endpoint
            // keeps its entry, because it may be a load balancer.
            self.failed_redirects.retain(|at, _| *at == self.asked);
        }
    }

    /// Moves to the next endpoint.
    pub fn rotate(&mut self) {
        let from = self.named_by.take().unwrap_or(self.current);
        self.current = (from + 1) % self.endpoints.len().max(1);
        self.at_once = false;
        self.keeps_address = false;
    }

    /// Follows a `NOT_LEADER` reply. `leader` is `None` if the node knows no leader, and empty if
    /// the leader has no address.
    pub fn redirected(&mut self, leader: Option<&str>) {
        let knows_leader = leader.is_some();
        let leader = leader.unwrap_or_default();
        let is_useless = leader.is_empty() || leader == self.asked();
        if knows_leader && is_useless {
            self.failed_redirects.insert(self.asked, leader.to_owned());
        }

        if is_useless || self.hops >= MAX_HOPS {
            // Continue after the endpoint that refused.
            self.current = self.asked;
            self.named_by = None;
            return self.rotate();
        }
        self.hops += 1;
        self.current = self.place(leader);
        self.named_by = Some(self.asked);
        self.at_once = true;
    }

    /// Moves to the next endpoint without a pause, because the last one refused the request while
    /// shutting down. A second call for the same endpoint changes nothing.
    pub fn shutting_down(&mut self) {
        if self.at_once && self.current != self.asked {
            return;
        }
        self.current = self.asked;
        self.named_by = None;
        self.rotate();
        if self.current != self.asked && self.hops < MAX_HOPS {
            self.hops += 1;
            self.at_once = true;
        }
    }

    /// Adds an address of the region to the circle.
    pub fn add(&mut self, address: &str) {
        self.place(address);
    }

    fn place(&mut self, address: &str) -> usize {
        if let Some(at) = self.endpoints.iter().position(|known| known == address) {
            return at;
        }
        if self.endpoints.len() < self.given + MAX_LEARNED {
            self.endpoints.push(address.to_owned());
            return self.endpoints.len() - 1;
        }
        let at = self.given + self.next_learned;
        self.next_learned = (self.next_learned + 1) % MAX_LEARNED;
        address.clone_into(&mut self.endpoints[at]);
        self.failed_redirects.remove(&at);
        self.nodes.remove(&at);
        at
    }

    /// Whether the next attempt needs no pause. It returns true at most once for each refusal.
    pub const fn take_at_once(&mut self) -> bool {
        std::mem::replace(&mut self.at_once, false)
    }

    /// There was a pause.
    pub const fn paused(&mut self) {
        self.hops = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(given: &[&str]) -> Route {
        Route::new(given.iter().map(|name| (*name).to_owned()).collect())
    }

    fn ask_next(route: &mut Route) {
        let next = route.next().to_owned();
        route.asking(&next);
    }

    #[test]
    fn failed_redirect_tries_the_others_before_its_node_forwards() {
        let mut route = route(&["a", "b"]);
        route.redirected(Some("hidden"));
        assert_eq!(route.round(), ["hidden", "b", "a"]);
        ask_next(&mut route);
        route.unreachable();

        route.asking("b");
        assert_eq!(route.unreachable_leader(), None);
        route.asking("a");
        assert_eq!(route.unreachable_leader(), Some("hidden"));
    }

    #[test]
    fn election_is_no_reason_to_forward() {
        for (leader, forwards) in [(None, false), (Some(""), true), (Some("a"), true)] {
            let mut route = route(&["a"]);
            route.redirected(leader);
            assert_eq!(route.unreachable_leader().is_some(), forwards, "{leader:?}");
        }
    }

    #[test]
    fn addresses_of_a_name_take_turns_only_after_a_failure() {
        let mut route = route(&["name"]);
        let dial = |route: &mut Route| {
            let mut addresses = [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
            route.resolved(&mut addresses);
            route.dialing(addresses[0]);
            addresses[0].port()
        };
        for port in [1, 2, 3, 1] {
            assert_eq!([dial(&mut route), dial(&mut route)], [port; 2]);
            route.rotate();
        }
        assert_eq!(route.len(), 3);

        route.resolved(&mut ["127.0.0.1:1", "[::1]:1"].map(|address| address.parse().unwrap()));
        assert_eq!(route.len(), 1);
    }

    #[test]
    fn a_named_leader_is_next_at_once_in_the_list_or_not() {
        for leader in ["c", "elsewhere"] {
            let mut route = route(&["a", "b", "c"]);
            ask_next(&mut route);
            route.redirected(Some(leader));
            assert_eq!((route.next(), route.asked()), (leader, "a"));
            assert!(route.take_at_once());
            assert!(!route.take_at_once(), "once");
        }
    }

    #[test]
    fn who_names_nobody_or_itself_is_passed_over_after_a_pause() {
        for leader in ["", "a"] {
            let mut route = route(&["a", "b"]);
            ask_next(&mut route);
            route.redirected(Some(leader));
            assert_eq!(route.next(), "b");
            assert!(!route.take_at_once());
        }
    }

    #[test]
    fn who_goes_away_is_left_at_once_for_its_neighbour_however_often_it_says_so() {
        let mut route = route(&["a", "b", "c"]);
        ask_next(&mut route);
        route.rotate();
        for _ in 0..10 {
            route.shutting_down();
        }
        assert_eq!(route.next(), "b");
        assert!(route.take_at_once());
        ask_next(&mut route);
        route.shutting_down();
        assert_eq!((route.take_at_once(), route.next()), (true, "c"));
        ask_next(&mut route);
        route.shutting_down();
        assert_eq!((route.take_at_once(), route.next()), (false, "a"), "all of them go away");
    }

    #[test]
    fn two_that_name_each_other_are_left_for_the_third_after_two_hops() {
        let mut route = route(&["a", "b", "c"]);
        let mut asked = Vec::new();
        for _ in 0..8 {
            ask_next(&mut route);
            asked.push(route.asked().to_owned());
            let other = if route.asked() == "a" { "b" } else { "a" };
            route.redirected(Some(other));
            if !route.take_at_once() {
                asked.push("pause".to_owned());
                route.paused();
            }
        }
        assert_eq!(asked.join(" "), "a b a pause b a b pause c a");
    }

    #[test]
    fn a_named_one_that_does_not_answer_gives_way_to_the_neighbour_of_who_named_it() {
        let mut route = route(&["a", "b", "c"]);
        ask_next(&mut route);
        route.redirected(Some("elsewhere"));
        ask_next(&mut route);
        route.rotate();
        assert_eq!(route.next(), "b");
    }

    #[test]
    fn learned_addresses_are_bounded_and_never_push_out_given_ones() {
        let mut route = route(&["a"]);
        for i in 0..100 {
            ask_next(&mut route);
            route.answered();
            route.redirected(Some(&format!("leader{i}")));
            assert_eq!(route.next(), format!("leader{i}"));
        }
        assert_eq!(route.len(), 1 + MAX_LEARNED);
        assert_eq!(route.name(0), "a");
    }

    #[test]
    fn no_endpoint_at_all_has_a_name() {
        let mut route = route(&[]);
        route.rotate();
        assert_eq!(route.next(), "(no endpoint)");
    }
}
