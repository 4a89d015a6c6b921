//! Tells members from applications if one CA signs the certificates of both.
//!
//! etcd compares the caller's address with the certificate through DNS. A lookup would make the
//! links depend on a name server, so the host of any listed member counts instead. That also admits
//! a member behind NAT.
//!
//! A node may not know all members. It then accepts a caller whose certificate names the address
//! that the caller advertises, if a refusal could do more harm than the caller:
//!
//! | the node | the caller |
//! |---|---|
//! | is blank, so it has nothing to reveal | may be its leader, or claim it |
//! | is the only voter | claims it for another cluster, which gets no link |
//! | has applied the caller's removal | must learn of it |
//! | stays without a leader | may be a leader that joined while the node was down |

use super::{Kind, Peers, proven_address};
use beachdb_base::Nanos;
use beachdb_base::address::Address;
use beachdb_node::Node;
use beachdb_proto::peer::PeerHello;
use beachdb_proto::{Effect, ErrorCode, ErrorReply};

/// How long a node without a leader refuses an unknown member. This is longer than an election.
const PATIENCE_NS: u64 = 5_000_000_000;

/// The first and the last refusal of a series, during which this node has had no leader.
#[derive(Debug, Default)]
pub(super) struct Refusals(Option<(Nanos, Nanos)>);

impl Refusals {
    /// Adds a refusal. Returns whether the series has lasted too long.
    fn is_overdue(&mut self, now: Nanos, has_leader: bool) -> bool {
        let series = self.0.filter(|(_, last)| now.since(*last) < PATIENCE_NS);
        let first = series.map_or(now, |(first, _)| first);
        self.0 = (!has_leader).then_some((first, now));
        !has_leader && now.since(first) >= PATIENCE_NS
    }
}

impl Peers {
    /// Refuses a caller whose certificate belongs to no member, before it learns anything. Returns
    /// whether it did. A survey has no `hello`.
    pub(super) fn refuse_application(
        &mut self,
        now: Nanos,
        token: usize,
        hello: Option<&PeerHello>,
        local: &Node,
    ) -> bool {
        let Some(socket) = self.sockets.get(&token) else { return false };
        let (Kind::Accepted { address, .. }, Some(caller)) = (&socket.kind, socket.stream.tls())
        else {
            return false;
        };
        let from = address.ip().to_canonical();
        if !self.tls.as_ref().is_some_and(|tls| tls.doubts(caller))
            || caller.peer_is_for(&from.to_string())
        {
            return false;
        }

        let is_named = |address: &str| {
            Address::parse(address).is_ok_and(|address| caller.peer_is_for(address.host))
        };
        let is_member = is_named(&self.me.peer_address)
            || self.me.expectations.others().iter().any(|address| is_named(address))
            || local
                .wants_links()
                .any(|(node, at)| is_named(at) || is_named(proven_address(local, node)))
            || local.planned_addresses().any(is_named);
        let advertised = hello.filter(|hello| is_named(&hello.peer_address));
        if is_member || advertised.is_some_and(|hello| self.needs(now, hello, local)) {
            return false;
        }

        let why = "the certificate names neither the caller's address nor the host of a member";
        let error = ErrorReply::new(ErrorCode::PermissionDenied, Effect::NotApplied, why);
        self.refuse(now, token, error);
        log_once!(
            warn,
            self,
            now,
            "peers: refused a certificate that names neither the caller's address nor the host of a member; if the caller is a member, add it \
             to --initial-cluster, or set --peer-skip-client-san-verification from={from}"
        );
        true
    }

    /// Whether this node must hear a caller that it does not know as a member.
    fn needs(&mut self, now: Nanos, hello: &PeerHello, local: &Node) -> bool {
        let node = local.receiver(now, self.has_derived_number);
        if node.is_blank || self.me.cluster_uid.is_none() {
            return true;
        }
        if hello.cluster_uid != self.me.cluster_uid {
            return node.voters_since.is_some() && !hello.cluster_uid.is_none();
        }
        node.removed.contains(&hello.replica)
            || self.refusals.is_overdue(now, local.raft().leader().is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_series_without_a_leader_is_overdue() {
        let last = |refusals: &[(u64, bool)]| {
            let mut series = Refusals::default();
            let results = refusals
                .iter()
                .map(|(s, led)| series.is_overdue(Nanos::from_millis(s * 1_000), *led));
            results.last() == Some(true)
        };
        assert!(last(&[(0, false), (3, false), (6, false)]));
        assert!(!last(&[(0, false), (3, true), (6, false)]));
        assert!(!last(&[(0, false), (60, false)]), "two elections");
    }
}
