//! Clusters that form: nodes over simulated disks, with links that each test makes itself.

use crate::directory::recover::{NewCluster, Recovery};
use crate::testing::{Links, SimCluster};
use crate::{Bootstrap, Event, LinkStatus, NodeConfig, PeerFacts};
use beachdb_base::{ClusterUid, LogIndex, Membership, Nanos, NodeId, ReplicaId, Term};
use beachdb_env::sim::CrashKind;
use beachdb_raft::message::{Append, Body};
use beachdb_raft::{LogView, Message, Role};
use beachdb_raft_log::RaftLog;
use std::collections::BTreeMap;

type World = SimCluster;

fn address(node: u64) -> String {
    format!("n{node}:1")
}

fn list(nodes: &[u64]) -> BTreeMap<NodeId, String> {
    nodes.iter().map(|n| (NodeId(*n), address(*n))).collect()
}

impl World {
    /// A node with an empty disk.
    fn start_empty(&mut self, node: u64, life: u64, bootstrap: Bootstrap) {
        let config = NodeConfig {
            bootstrap,
            peer_address: address(node),
            client_address: format!("n{node}:0"),
            segment_bytes: 1 << 20,
            reserve_bytes: 0,
            ..NodeConfig::new("data", "beach", NodeId(node), 100 * life + node)
        };
        self.add(node + 100 * life, config);
        self.start(node).unwrap();
        self.settle();
    }

    fn form(nodes: &[u64]) -> Self {
        let mut world = Self::new(Links::Dialed);
        for node in nodes {
            world.start_empty(*node, 0, Bootstrap::Initial(list(nodes)));
        }
        world
    }

    /// Three new nodes that have been linked for `ms` milliseconds.
    fn three_after(ms: u64) -> Self {
        let mut world = Self::form(&[1, 2, 3]);
        world.link_all();
        world.pass(ms);
        world
    }

    /// The machine dies; what was not synced is lost. It comes back with these settings.
    fn power_loss(&mut self, node: u64, bootstrap: Bootstrap) {
        self.host_mut(node).crash(CrashKind::PowerLoss);
        self.config(node).bootstrap = bootstrap;
        self.start(node).unwrap();
    }

    /// `beachd recover` makes the node a cluster of its own.
    fn recover(&mut self, node: u64, incarnation: u64) {
        self.host_mut(node).crash(CrashKind::Process);

        let env = self.host(node).env();
        let fresh = (incarnation, ClusterUid(incarnation));
        let recovery = Recovery::prepare(&env, "data".as_ref(), fresh, &NewCluster::default());
        recovery.unwrap().carry_out().unwrap();
        self.start(node).unwrap();
    }

    /// Everybody is linked with everybody else.
    fn link_all(&mut self) {
        for from in self.running() {
            for to in self.others(from) {
                self.dial(from, to);
            }
        }
    }

    fn settle(&mut self) {
        self.settle_with(&mut Some);
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.advance(10);
            self.settle();
        }
    }

    fn leaders(&self) -> Vec<u64> {
        self.running().into_iter().filter(|node| self.node(*node).role() == Role::Leader).collect()
    }

    fn reason(&self, node: u64) -> String {
        self.node(node).status(self.now()).not_ready_reason.unwrap_or_default()
    }

    fn members(&self, node: u64) -> Vec<(u64, u64)> {
        let members = self.node(node).raft().membership();
        members.members().map(|m| (m.replica.node.0, m.replica.incarnation)).collect()
    }
}

#[test]
fn the_lowest_number_forms_the_cluster_when_all_are_there_and_they_elect_a_leader() {
    let mut world = World::form(&[1, 2, 3]);
    assert!(world.reason(1).contains("node 2 at n2:1, node 3 at n3:1 not reached yet"));
    assert!(world.reason(2).contains("waiting for node 1 at n1:1 to form the cluster"));
    world.dial(1, 2);
    world.settle();
    assert!(world.node(1).is_blank(), "one is missing");
    assert!(world.reason(1).contains(": node 3 at n3:1 not"), "{}", world.reason(1));
    // The others reach everybody; it is not their part.
    world.dial(2, 1);
    world.dial(2, 3);
    world.pass(5_000);
    assert!(world.leaders().is_empty());
    world.dial(1, 3);
    world.settle();
    for node in 1..=3 {
        assert_eq!(world.members(node), [(1, 1), (2, 2), (3, 3)], "node {node}");
    }
    let member = world.node(3).raft().membership().member(NodeId(2)).cloned().unwrap();
    assert_eq!((member.peer_address.as_str(), member.client_address.as_str()), ("n2:1", "n2:0"));
    world.pass(3_000);
    assert_eq!(world.leaders().len(), 1);
    assert!((1..=3).all(|node| world.node(node).is_ready()));
}

/// Guarantee: N4
#[test]
fn whoever_has_begun_tells_those_that_have_not() {
    let mut world = World::form(&[1, 2, 3]);
    world.dial(1, 2);
    world.dial(1, 3);
    // The word to node 3 is lost, and node 1 with it.
    world.driver(1).begins.retain(|(to, ..)| to.node == NodeId(2));
    world.settle();
    assert!(world.node(3).is_blank() && !world.node(2).is_blank());
    world.dial(2, 3);
    world.settle();
    assert_eq!(world.members(3), world.members(1));
}

/// A leader sends the first members to a node that lacks them, even after it has released the start
/// of its log.
/// Guarantee: N4
#[test]
fn the_first_members_are_told_also_when_the_log_begins_behind_them() {
    let mut world = World::form(&[1, 2, 3]);
    world.dial(1, 2);
    world.dial(1, 3);
    // It goes down before the word arrives.
    world.pause(3, true);
    world.pass(5_000);
    let leader = world.leaders()[0];
    let node = &mut world.driver(leader).node;
    node.cx.replica.parts_mut().0.config.log_tail_entries = 0;
    node.machine_mut().freeze();
    world.pass(100);
    assert!(world.node(leader).log().first_index() > LogIndex(1));
    world.pause(3, false);
    world.dial(leader, 3);
    world.settle();
    assert_eq!(world.members(3), world.members(leader));
}

/// Its log still begins with the members of the old cluster, which it has left: two that forgot
/// them must not become that cluster again.
#[test]
fn a_recovered_node_tells_nobody_to_begin_the_old_cluster() {
    let mut world = World::form(&[1, 2, 3]);
    world.dial(1, 2);
    world.dial(1, 3);
    world.driver(1).begins.clear();
    world.settle();
    assert!(!world.node(1).is_blank() && world.node(2).is_blank() && world.node(3).is_blank());
    world.recover(1, 7);
    world.pass(3_000);
    assert_eq!(world.members(1), [(1, 7)]);
    world.dial(1, 2);
    world.dial(1, 3);
    assert!(world.driver(1).begins.is_empty());
    world.pass(3_000);
    assert!(world.node(2).is_blank() && world.node(3).is_blank());
    assert_eq!(world.leaders(), [1]);
}

#[test]
fn what_a_cluster_began_with_survives_a_power_loss_and_the_list_is_not_read_again() {
    let mut world = World::three_after(3_000);
    let other = Bootstrap::Initial(list(&[1, 2, 3, 4]));
    for node in 1..=3 {
        world.power_loss(node, other.clone());
        assert_eq!(world.members(node), [(1, 1), (2, 2), (3, 3)]);
        let wanted: Vec<u64> = world.node(node).wants_links().map(|(node, _)| node.0).collect();
        assert_eq!(wanted.len(), 2, "{wanted:?}");
    }
    world.link_all();
    world.pass(4_000);
    assert_eq!(world.leaders().len(), 1);
}

/// The former told the others and lost its own beginning.
/// Guarantee: N4
#[test]
fn a_former_that_forgot_is_told_what_it_formed() {
    let mut world = World::form(&[1, 2, 3]);
    world.dial(1, 2);
    world.dial(1, 3);
    assert!(world.deliver_begins());
    // Its log job never ran.
    world.power_loss(1, Bootstrap::Initial(list(&[1, 2, 3])));
    assert!(world.node(1).is_blank());
    world.settle();
    world.link_all();
    world.settle();
    assert_eq!(world.members(1), [(1, 1), (2, 2), (3, 3)]);
    world.pass(3_000);
    assert_eq!(world.leaders().len(), 1);
}

/// Nodes that lose power while the cluster forms can form it again, because a blank node drops the
/// unfinished uid.
/// Guarantee: N4
#[test]
fn a_uid_that_is_all_that_is_left_of_a_beginning_keeps_no_cluster_from_forming() {
    let mut world = World::form(&[1, 2, 3]);
    for node in [1, 2] {
        let env = world.host(node).env();
        let (mut log, _) = RaftLog::open(&env, "data/raft".as_ref(), 1 << 20).unwrap();
        log.set_cluster(ClusterUid(0x5e));
        log.close_blocking().unwrap();
        world.power_loss(node, Bootstrap::Initial(list(&[1, 2, 3])));
    }
    world.link_all();
    world.settle();
    assert_eq!(world.members(1), [(1, 1), (2, 2), (3, 3)]);
    // The new uid has taken the place of the old one.
    let uid = world.node(1).cluster();
    world.power_loss(2, Bootstrap::Alone);
    assert_eq!(world.node(2).cluster(), uid);
}

#[test]
fn a_former_whose_disk_was_wiped_forms_nothing_and_says_what_to_do() {
    let mut world = World::three_after(3_000);
    world.start_empty(1, 7, Bootstrap::Initial(list(&[1, 2, 3])));
    world.link_all();
    world.pass(5_000);
    assert!(world.node(1).is_blank() && world.members(1).is_empty());
    let reason = world.reason(1);
    let expected = "the cluster knows node 1 with incarnation 0000000000000001, but this directory has incarnation 00000000000002bd";
    assert!(reason.contains(expected) && reason.contains("member replace 1"), "{reason}");
    // The node may have been started in the wrong directory, and its data may be intact in another
    // one.
    assert!(reason.contains("another directory than data, start it with that"), "{reason}");
    assert_eq!(world.leaders().len(), 1, "the other two go on");
}

#[test]
fn a_node_takes_no_beginning_that_is_not_its_own() {
    let mut world = World::form(&[1, 2, 3]);
    world.link_all();
    world.settle();
    let members = world.node(1).raft().membership().clone();
    let from = world.node(1).replica();
    let cluster = world.node(1).cluster();
    // Another life of node 2, and a node that waits to be added.
    world.start_empty(2, 5, Bootstrap::Initial(list(&[1, 2, 3])));
    world.start_empty(4, 0, Bootstrap::Join);
    for node in [2, 4] {
        let begin = Event::Begin { from, cluster, members: members.clone() };
        world.driver(node).event(begin);
        assert!(world.node(node).is_blank(), "node {node}");
    }
    assert!(world.reason(4).contains("beachctl member add 4=n4:1"), "{}", world.reason(4));
    world.pass(3_000);
    let begun = world.members(3);
    let alone = Membership::of_voters([world.node(3).replica()]);
    let begin = Event::Begin { from, cluster, members: alone };
    world.driver(3).event(begin);
    assert_eq!(world.members(3), begun, "it has begun already");
}

#[test]
fn no_cluster_forms_while_a_refused_old_member_calls() {
    let mut world = World::form(&[1, 2]);
    for _ in 0..20 {
        let now = world.now();
        world.driver(1).node.claimed_by_older(now, "n3:1", beachdb_base::ClusterUid(7), NodeId(1));
        world.link_all();
        world.pass(1_000);
    }
    assert!(world.node(1).is_blank() && world.node(2).is_blank());

    world.pass(10_000);
    assert_eq!(world.leaders().len(), 1, "the old member is switched off");
}

#[test]
fn a_node_without_a_majority_says_whom_it_misses() {
    let mut world = World::three_after(3_000);
    world.power_loss(2, Bootstrap::Alone);
    let reason = world.reason(2);
    assert!(reason.contains("2 of the 3 voters are needed"), "{reason}");
    assert!(reason.contains("node 1 at n1:1, node 3 at n3:1"), "{reason}");
    // The reason includes the last error of each connection, such as an expired certificate.
    let last_error = Some("the other side's certificate has expired".to_owned());
    let link = LinkStatus { node: 3, lane: "raft".into(), last_error, ..LinkStatus::default() };
    world.driver(2).node.set_links(vec![link], 0);
    let reason = world.reason(2);
    assert!(reason.ends_with("; node 3: the other side's certificate has expired"), "{reason}");
}

/// A node that cannot connect to its leader reports why, such as the last error or a missing
/// address.
#[test]
fn a_node_that_cannot_answer_its_leader_says_why() {
    let mut world = World::new(Links::Dialed);
    world.start_empty(9, 0, Bootstrap::Join);
    let me = world.node(9).replica();
    let leader = ReplicaId { node: NodeId(1), incarnation: 7 };
    let message = probe(leader, me, 1);
    let cluster = ClusterUid(0xf1);
    let driver = world.driver(9);
    driver.event(Event::Peer { message, cluster, after: Nanos::ZERO });
    driver.settle();
    let cases = [
        (
            "127.0.0.1:7401",
            Some("refused"),
            "node 1 is the leader, but is not reached at 127.0.0.1:7401: ",
        ),
        ("", None, "node 1 is the leader, but does not advertise an address"),
    ];
    for (address, why, told) in cases {
        let mut link = LinkStatus { node: 1, lane: "raft".into(), ..LinkStatus::default() };
        link.address = address.to_owned();
        link.last_error = why.map(str::to_owned);
        world.driver(9).node.set_links(vec![link], 0);
        assert!(world.reason(9).contains(told), "{}", world.reason(9));
    }
}

/// A node that was removed while it was down reports this after most of the other members deny its
/// membership.
#[test]
fn a_node_that_was_removed_while_it_was_down_says_so() {
    let mut world = World::three_after(3_000);
    world.power_loss(2, Bootstrap::Alone);
    for (other, told) in [(1, false), (3, true)] {
        let facts = PeerFacts { known: 0, ..world.facts(other, 2) };
        world.driver(2).event(Event::PeerUp(facts));
        let reason = world.reason(2);
        assert_eq!(reason.contains("beachd rejoin --data-dir data"), told, "{reason}");
    }
}

#[test]
fn a_cluster_has_the_uid_that_its_former_drew_on_every_node_and_after_a_power_loss() {
    let mut world = World::form(&[1, 2, 3]);
    assert!((1..=3).all(|node| world.node(node).cluster().is_none()), "nobody belongs yet");
    world.link_all();
    world.pass(3_000);
    let uid = world.config(1).new_cluster;
    for node in 1..=3 {
        assert_eq!(world.node(node).cluster(), uid, "node {node}");
        world.power_loss(node, Bootstrap::Alone);
        assert_eq!(world.node(node).cluster(), uid, "node {node}");
    }
}

/// What `from` sends to `to` as its leader, in a term of its own.
fn probe(from: ReplicaId, to: ReplicaId, term: u64) -> Message {
    let append = Append {
        session: 1,
        round: 1,
        prev: (LogIndex::ZERO, Term::ZERO),
        commit: LogIndex::ZERO,
        entries: Vec::new(),
    };
    Message { from, to, term: Term(term), body: Body::Append(append) }
}

/// Guarantee: N5
#[test]
fn a_node_belongs_to_the_first_cluster_that_counts_it_before_it_acknowledges_anything_and_hears_no_other()
 {
    let mut world = World::new(Links::Dialed);
    world.start_empty(9, 0, Bootstrap::Join);
    let me = world.node(9).replica();
    let leader = |node| ReplicaId { node: NodeId(node), incarnation: 7 };
    let first = ClusterUid(0xf1);
    let second = ClusterUid(0x5e);
    let tell = |world: &mut World, cluster, message| {
        let after = Nanos::ZERO;
        let driver = world.driver(9);
        driver.event(Event::Peer { message, cluster, after });
    };
    // An answer is no reason to belong to anybody.
    let granted = Body::VoteReply { granted: true };
    let reply = Message { from: leader(2), to: me, term: Term(5), body: granted };
    tell(&mut world, second, reply);
    assert!(world.node(9).cluster().is_none());
    tell(&mut world, first, probe(leader(1), me, 1));
    assert_eq!(world.node(9).cluster(), first);
    let sent = |world: &mut World| world.driver(9).sent.len();
    assert_eq!(sent(&mut world), 0, "nothing is durable yet");
    world.driver(9).settle();
    assert_eq!(sent(&mut world), 1, "the answer");
    tell(&mut world, second, probe(leader(2), me, 9));
    world.driver(9).settle();
    assert_eq!((sent(&mut world), world.node(9).raft().term()), (1, Term(1)), "not heard");
    let status = world.node(9).status(Nanos::ZERO);
    assert_eq!(status.peers.other_cluster, 2);
    assert_eq!(status.cluster_uid.as_deref(), Some("00000000000000f1"));
    world.power_loss(9, Bootstrap::Join);
    assert_eq!(world.node(9).cluster(), first, "it acknowledged, so it remembers");
    let members = Membership::of_voters([me, leader(2)]);
    let begin = Event::Begin { from: leader(2), cluster: second, members };
    world.driver(9).event(begin);
    assert!(world.members(9).is_empty(), "no beginning of another cluster either");
}

#[test]
fn a_recovered_cluster_has_another_uid() {
    let mut world = World::three_after(3_000);
    let old = world.node(1).cluster();
    world.recover(1, 7);
    assert_eq!(world.node(1).cluster(), ClusterUid(7));
    world.power_loss(1, Bootstrap::Alone);
    assert_eq!(world.node(1).cluster(), ClusterUid(7));
    assert_eq!(world.node(2).cluster(), old);
}

/// It was added to another cluster of the same name while it was linked.
#[test]
fn a_former_does_not_count_on_somebody_who_belongs_elsewhere_by_now() {
    let mut world = World::form(&[1, 2, 3]);
    world.dial(1, 2);
    let mut facts = world.facts(2, 1);
    facts.blank = false;
    facts.cluster = ClusterUid(0x5e);
    world.driver(1).event(Event::PeerUp(facts));
    world.dial(1, 3);
    world.pass(3_000);
    assert!(world.node(1).is_blank() && world.node(3).is_blank());
    assert!(
        world.reason(1).contains("node 2 at n2:1 already belongs to a cluster"),
        "{}",
        world.reason(1)
    );
}
