//! [`Formation`]: forms a new cluster from the list in `--initial-cluster`.
//!
//! ```text
//!  the blank node with the lowest number in --initial-cluster
//!    dials all ── is every one linked and blank? ──no──▶ waits, and reports for which nodes
//!                        │yes
//!          M0 := identities and addresses from the handshakes
//!          uid := the number drawn at start
//!          log.bootstrap(M0), a new Raft from it
//!                        └── Begin(uid, M0) ──▶ each other blank node that is a voter in M0
//!                                                 log.bootstrap(M0), a new Raft from it
//!                                                 └── Begin(uid, M0) to each linked blank member
//!
//!  a node that waits to be added
//!    the first APPEND, SNAPSHOT, or vote of a cluster that counts it ──▶ uid := that cluster's
//! ```
//!
//! A node is *blank* while its log is empty, its term is 0, and it knows of no members. It has not
//! voted or acknowledged anything, so it may join the cluster of any initial members.
//!
//! # Invariants
//! - Only a blank node begins its log, and only if the members include this replica (node and
//!   incarnation) as a voter. So a node whose disk was wiped never replaces its earlier
//!   incarnation.
//! - Only the node with the lowest number in the list forms the cluster, and only if *every* other
//!   one is linked and blank. So a node that finds an existing cluster never forms a second one.
//! - That node first listens for a while, because the list may lack members that were added later.
//!   Such members dial it, and know its earlier incarnation.
//! - A node that has joined the cluster sends its initial members to each linked member that is
//!   blank, *before* anything else on that link. So the order in which nodes start, and crashes in
//!   between, do not matter.
//! - The initial members precede everything else in the log of a node, and are durable before its
//!   first vote. The uid of its cluster is durable before the node acknowledges anything, however
//!   the node has learned it.
//! - A node belongs to one cluster for as long as it has its log. It drops the messages of any
//!   other cluster, even one with the same name. Only a node that is still blank when it restarts
//!   belongs to none.
//!
//! # With imported data
//! A node with a [seed](crate::directory::seed) never forms an empty cluster. The hash of its data
//! is part of the list's checksum, so it has links only to the blank nodes with the same data. If
//! these are a majority of the list, the one with the lowest number chooses its seed.
//!
//! # What it does not do
//! It does not add nodes to an existing cluster: that is a change of the membership
//! ([`members`](crate::cluster::members)). If two nodes were started with *different* lists, the
//! handshake (`server::peers`) detects it and refuses the connection. The same holds for a node
//! that waits to be added and one that is to form a cluster: the former is never reached, so no
//! cluster is formed with it.
//!
//! It does not protect the uid against a power loss of the node that forms, because Begin leaves
//! before that node's first group is durable. The node may then form the same members again, under
//! another uid. A member that has begun with the first uid is refused, and has to be replaced.
//! There are never two majorities.

use super::readiness;
use crate::requests::context::Context;
use beachdb_base::{ClusterUid, LogIndex, Member, MemberRole, Membership, Nanos, NodeId};
use beachdb_base::{ReplicaId, checksum};

use crate::replica::{Phase, Replica};
use crate::requests::Requests;
use crate::types::PeerFacts;
use crate::{Action, Bootstrap, NodeState};
use beachdb_raft as raft;
use std::collections::BTreeMap;

/// How long a bare majority with seeds waits for the rest of the list. A node with a lower number
/// may be about to connect, or to restart with its own seed.
const SEED_PATIENCE_NS: u64 = 5_000_000_000;

/// The state of a node that may have to form or join a cluster.
#[derive(Debug, Default)]
pub(crate) struct Formation {
    /// The last reason not to form the cluster that was logged.
    logged_reason: String,
    listening: Listening,
    /// When this node chooses its seed, unless its links change first.
    choice_at: Option<Nanos>,
}

/// The wait for the members of an existing cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Listening {
    /// It lasts this many nanoseconds from the node's first step.
    For(u64),
    Until(Nanos),
    Over,
}

impl Default for Listening {
    fn default() -> Self {
        Self::For(0)
    }
}

/// A voter at these addresses, which are not checked yet.
pub(crate) fn voter(replica: ReplicaId, peer: &str, client: &str) -> Member {
    let (peer_address, client_address) = (peer.to_owned(), client.to_owned());
    Member { replica, role: MemberRole::Voter, peer_address, client_address }
}

fn names_and_addresses(members: &Membership) -> String {
    let name = |m: &Member| format!("{}@{}", m.replica, m.peer_address);
    members.members().map(name).collect::<Vec<_>>().join(",")
}

impl Formation {
    pub const fn listen_for(&mut self, ns: u64) {
        self.listening = Listening::For(ns);
    }

    /// Forms the cluster if the node has listened for long enough.
    pub fn end_turn(&mut self, cx: &mut Context, requests: &mut Requests) {
        if self.listening != Listening::Over {
            self.try_to_form(cx, requests);
        }
        if cx.replica.lifecycle().seed_hash().is_some() {
            self.choice_at = self.plan_choice(cx);
        }

        let due = match self.listening {
            Listening::Until(end) => Some(end),
            _ => self.choice_at.filter(|at| *at > cx.now),
        };
        if let Some(at) = due.filter(|_| founding_list(&cx.replica).is_some()) {
            cx.wake_at(at);
        }
    }

    fn plan_choice(&self, cx: &Context) -> Option<Nanos> {
        let list = founding_list(&cx.replica)?;
        let linked = list.keys().filter_map(|node| cx.replica.peers().linked().get(node));
        let alike: Vec<_> = linked.filter(|facts| facts.blank && facts.cluster.is_none()).collect();

        let is_first = alike.iter().all(|facts| cx.replica.id() < facts.replica);
        let is_free = cx.replica.cluster_uid().is_none() && cx.replica.phase() == Phase::Running;
        let agreeing = 1 + alike.len();
        if !is_first || !is_free || 2 * agreeing <= list.len() {
            return None;
        }
        if agreeing == list.len() {
            return Some(cx.now);
        }
        self.choice_at.or(Some(cx.now.plus(SEED_PATIENCE_NS)))
    }

    pub fn is_seed_due(&self, cx: &Context) -> bool {
        self.choice_at.is_some_and(|at| at <= cx.now) && cx.replica.is_blank()
    }

    /// Whether every member of an existing cluster has had the time to call this node.
    pub fn has_listened(&mut self, now: Nanos) -> bool {
        if let Listening::For(ns) = self.listening {
            self.listening = Listening::Until(now.plus(ns));
        }
        if matches!(self.listening, Listening::Until(end) if end <= now) {
            self.listening = Listening::Over;
        }
        self.listening == Listening::Over
    }

    /// A link to this replica is up.
    pub fn peer_up(&mut self, cx: &mut Context, requests: &mut Requests, facts: PeerFacts) {
        let blank = facts.blank;
        let other = facts.replica;
        cx.replica.peer_up(cx.now, facts);
        if blank {
            send_begin(cx, other);
        }
        self.try_to_form(cx, requests);
    }

    /// Handles the initial members that another member has sent.
    pub fn asked_to_begin(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        from: ReplicaId,
        cluster: ClusterUid,
        members: Membership,
    ) {
        if !cx.replica.cluster_uid().is_none() && cx.replica.cluster_uid() != cluster {
            log::warn!(
                "cluster: ignored the initial members of another cluster from={from} uid={cluster} own_uid={}",
                cx.replica.cluster_uid()
            );
        } else if !cx.replica.is_blank() || cx.replica.phase() != Phase::Running {
            log::debug!("cluster: ignored the initial members, they are already known from={from}");
        } else if let Err(error) = members.check() {
            log::warn!(
                "cluster: ignored an invalid list of initial members from={from} error={:?}",
                error.to_string()
            );
        } else if !members.is_voter(cx.replica.id()) {
            let me = cx.replica.id();
            let names = names(&members);
            log::warn!(
                "cluster: ignored a list of initial members without this node from={from} node={me} members={names}"
            );
        } else {
            let why = format!("received the initial members from {from}");
            self.begin(cx, requests, cluster, members, &why);
        }
    }

    /// Forms the cluster, if this node has to do that and every other node is connected.
    pub fn try_to_form(&mut self, cx: &mut Context, requests: &mut Requests) {
        if !self.has_listened(cx.now) || cx.replica.lifecycle().seed_hash().is_some() {
            return;
        }
        let Some(list) = founding_list(&cx.replica) else { return };
        let me = cx.replica.id();
        if list.keys().next() != Some(&me.node) || cx.replica.phase() != Phase::Running {
            return;
        }
        let others = list.keys().filter(|node| **node != me.node);
        let Some(facts) =
            others.map(|node| cx.replica.peers().linked().get(node)).collect::<Option<Vec<_>>>()
        else {
            return;
        };
        // A blank node with a cluster's uid has heard from that cluster. The cluster has formed
        // without this node, and will send its members.
        let is_new = |facts: &&PeerFacts| facts.blank && facts.cluster.is_none();
        let all_new = cx.replica.cluster_uid().is_none() && facts.iter().all(is_new);
        let is_known = cx.replica.peers().linked().values().any(|facts| facts.known != 0)
            && !beachdb_base::planted!(IgnoresClaims);
        if (!all_new || is_known) && !beachdb_base::planted!(FormsBesideOthers) {
            self.log_why_not_formed(cx);
            return;
        }
        let config = cx.replica.config();
        let mut members = Membership::new();
        members.insert(voter(me, &config.peer_address, &config.client_address));
        for facts in facts {
            members.insert(voter(facts.replica, &facts.peer_address, &facts.client_address));
        }
        match members.check() {
            Ok(()) => {
                let why = "every node of --initial-cluster is connected";
                self.begin(cx, requests, config.new_cluster, members, why);
            }
            Err(error) => log::error!("cluster: cannot be formed error={:?}", error.to_string()),
        }
    }

    fn log_why_not_formed(&mut self, cx: &mut Context) {
        let reason = readiness::waits_to_belong(cx).unwrap_or_default();
        if self.logged_reason != reason {
            log::warn!("cluster: not formed by this node reason={reason:?}");
            self.logged_reason = reason;
        }
    }

    /// Begins the log with these initial members.
    fn begin(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        cluster: ClusterUid,
        members: Membership,
        why: &str,
    ) {
        if members.voter_count() == 1 {
            log::info!(
                "cluster: formed a cluster of one, no other cluster has this node as a member uid={cluster}"
            );
        } else {
            // A node that was started on the wrong directory also gets here.
            log::warn!(
                "cluster: formed a new cluster without data, use --join and --advertise-peer instead of --initial-cluster from now on name={:?} \
             uid={cluster} dir={:?} reason={why:?} members={}",
                cx.replica.identity().cluster_id,
                cx.replica.config().dir,
                names_and_addresses(&members)
            );
        }
        cx.replica.begin_cluster(cx.now, cluster, members, &mut cx.out);
        let blank = cx.replica.peers().linked().values().filter(|f| f.blank).map(|f| f.replica);
        for to in blank.collect::<Vec<_>>() {
            send_begin(cx, to);
        }
        compare_list(&cx.replica);
        requests.tell_raft(cx, raft::Event::Tick);
        cx.replica.kick_log(cx.now);
    }
}

/// The list in `--initial-cluster`, while this node may form a cluster from it.
fn founding_list(replica: &Replica) -> Option<&BTreeMap<NodeId, String>> {
    let may_form = matches!(replica.state(), NodeState::Blank | NodeState::Forming);
    match &replica.config().bootstrap {
        Bootstrap::Initial(list) if may_form && replica.is_blank() => Some(list),
        _ => None,
    }
}

/// A checksum of the node numbers in `--initial-cluster`, while this node is blank and may form the
/// cluster from that list. Otherwise it is 0.
pub(crate) fn list_check(replica: &Replica) -> u32 {
    let Some(list) = founding_list(replica) else { return 0 };
    let numbers = list.keys().map(|node| node.0).chain(replica.lifecycle().seed_hash());
    let numbers: Vec<u8> = numbers.flat_map(u64::to_be_bytes).collect();
    checksum::crc32c(&numbers).max(1)
}

/// Logs that `--initial-cluster` is ignored, if it differs from the members in the directory.
pub(crate) fn compare_list(replica: &Replica) {
    let (Bootstrap::Initial(list), members) =
        (&replica.config().bootstrap, replica.raft().membership())
    else {
        return;
    };
    let differs = !members.members().map(|m| m.replica.node).eq(list.keys().copied());
    if !members.is_empty() && differs {
        log::info!(
            "cluster: ignoring --initial-cluster, this directory already belongs to a cluster members={}",
            names(members)
        );
    }
}

/// The initial members, if they are still known and this replica is one of them. A replica that
/// `recover` has turned into a new cluster is not. They are sent even if the start of the log is
/// gone, because no entry names them.
fn first_members(replica: &Replica) -> Option<&Membership> {
    let (set_at, members) = replica.raft().membership_at(LogIndex::ZERO)?;
    let mine = members.is_voter(replica.id()) || beachdb_base::planted!(BeginByRecovered);
    (*set_at == LogIndex::ZERO && mine).then_some(members)
}

/// Sends the initial members to a blank replica, if it is one of them and is still a member.
fn send_begin(cx: &mut Context, to: ReplicaId) {
    let belongs = beachdb_base::planted!(BeginByRecovered)
        || cx.replica.raft().membership().replica(to).is_some();
    let first = first_members(&cx.replica).filter(|members| belongs && members.is_voter(to));
    if let Some(members) = first.cloned() {
        cx.out.push(Action::Begin { to, cluster: cx.replica.cluster_uid(), members });
    }
}

fn names(members: &Membership) -> String {
    let names: Vec<String> = members.members().map(|m| m.replica.to_string()).collect();
    names.join(",")
}
