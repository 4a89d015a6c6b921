//! Scenarios for bugs of Raft: elections, majorities, and membership.
//!
//! A node that is down receives nothing. So nodes are killed and started one after the other, and
//! each message reaches only the wanted ones. Where a node must have only a part on its disk of
//! what it was sent, `strace` makes the disk slow: the rest is lost with the process.
//!
//! What was acknowledged, or read, must be there in the end. A busy machine may miss the wanted
//! moment, and then the scenario passes.

use super::{
    HANGS, KEY, SMALL_MEMTABLE, Scenario, VALUE, WATCHED, delay, flush, formed, has_it,
    kill_delayed, prepared,
};
use crate::faults::{joined, move_leader};
use crate::load::client;
use crate::network::Network;
use crate::rot::of_kind;
use beachdb_base::batch::WriteBatch;
use beachdb_base::conditions::Expect;
use beachdb_base::limits::MAX_VALUE_BYTES;
use beachdb_base::planted::Bug;
use beachdb_base::{NodeId, SequenceNumber};
use beachdb_client::AdminRequest;
use beachdb_proto::{Effect, Opcode, Request, Response};
use serde_json::Value;
use std::time::Duration;
use testkit::cluster::Cluster;
use testkit::strace::Strace;
use testkit::{
    PATIENCE, Reply, Wire, batch_of, batch_ref, frame_of, happens_within, let_time_pass, wait_until,
};

/// Nobody is elected because the machine is busy, and large entries are not sent again all the
/// time.
const SETTINGS: [&str; 6] =
    ["--heartbeat", "200ms", "--election-timeout", "3s", "--segment-size", "32MiB"];
/// Of a node that neither looks for a leader nor notices that it leads alone.
const CALM: [&str; 2] = ["--election-timeout", "1m"];
/// How much longer a slow disk takes: enough to kill who waits for it, and less than an election
/// timeout.
const SLOW: Duration = Duration::from_secs(1);
/// When the client of a write that has to wait for elections gives up.
const DEADLINE_MS: u32 = 120_000;

/// The scenario that shows a bug, if it has one here.
pub fn of(bug: Bug) -> Option<Scenario> {
    let scenario: Scenario = match bug {
        Bug::SpeakBeforeSync | Bug::VoteNotPersisted => a_voter_dies_after_its_vote,
        Bug::VoteTwice => two_candidates_ask_in_one_term,
        Bug::LongerLogWins => a_leader_that_was_left_alone_returns,
        Bug::LeaderCountsUnsynced | Bug::CommitOnAppend => a_leader_dies_whose_log_hangs,
        Bug::CommitUnverified | Bug::TruncationNotLogged => an_entry_is_replaced,
        Bug::ProposesAgainEarly => a_forwarded_write_outlives_its_leader,
        Bug::CommitOldTermByCount => an_old_write_reaches_a_majority,
        Bug::OldWriteProvesNew => what_is_being_written_is_cut_off,
        Bug::AnyAnswerConfirms => an_old_answer_comes_late,
        Bug::ReadBeforeOwnCommit => a_new_leader_is_read_at_once,
        Bug::ReadBeforeApplied => a_slow_follower_is_read,
        Bug::AckBeforeSync | Bug::OutboxIgnoresGates => the_only_follower_cannot_write,
        Bug::LearnersCount => a_learner_dies,
        Bug::TwoChangesAtOnce => the_others_are_removed_by_one_alone,
        Bug::ChangeBeforeOwnCommit => a_new_leader_removes_the_old_one,
        Bug::ChangeSurvivesTruncation => a_removal_is_taken_back,
        Bug::MembershipNotInstalled => a_snapshot_brings_a_member,
        _ => return None,
    };
    Some(scenario)
}

fn prepared_in(network: &Network, wrap: &[String]) -> Cluster {
    let mut cluster = Cluster::at(network.places());
    for node in &mut cluster.nodes {
        node.wrap.extend_from_slice(wrap);
    }
    cluster
}

/// Node 1 leads, and all have the same.
fn led_by_first(nodes: u64, wrap: &[String], calm: &[u64]) -> Cluster {
    form_led_by_first(prepared(nodes, wrap), calm)
}

fn form_led_by_first(mut cluster: Cluster, calm: &[u64]) -> Cluster {
    cluster.args = SETTINGS.map(str::to_owned).to_vec();
    for node in calm {
        cluster.nodes[*node as usize - 1].own = CALM.map(str::to_owned).to_vec();
    }
    cluster.form();
    move_leader(&cluster, 1);
    cluster.put(b"first", b"");
    cluster.daemon(1).wait_for_time_mark();
    cluster.settle();
    cluster
}

/// Three nodes with the same log, of which node 2 is calm. Node 1 is only paused, because a
/// restarted leader accepts no write before it has a majority.
fn all_down(wrap: &[String]) -> Cluster {
    let mut cluster = led_by_first(3, wrap, &[2]);
    cluster.kill(2);
    cluster.kill(3);
    wait_until("it steps down", || cluster.node(1).field("role") != "leader");
    cluster.daemon(1).signal("STOP");
    cluster
}

fn put(batch: &WriteBatch) -> Request<'_> {
    Request::Write { opcode: Opcode::Put, batch: batch_ref(batch) }
}

fn remove(node: u64) -> Request<'static> {
    Request::Admin(AdminRequest::Remove(NodeId(node)))
}

/// What STATUS says of a node's log.
fn log_of(cluster: &Cluster, node: u64) -> Value {
    cluster.node(node).status().expect("it runs")["log"].clone()
}

fn end_of_log(cluster: &Cluster, node: u64) -> u64 {
    log_of(cluster, node)["last_index"].as_u64().expect("an index")
}

fn send_to(cluster: &Cluster, leader: u64, request: &Request<'_>) -> Wire {
    send_on(cluster.node(leader).connect_redirected(), request)
}

fn send_on(mut wire: Wire, request: &Request<'_>) -> Wire {
    let mut frame = Vec::new();
    request.encode(&mut frame, 1, DEADLINE_MS).expect("it fits");
    wire.send_raw(&frame);
    wire
}

/// A leader takes this into its log, whoever else has it. The answer may come later.
fn log_at(cluster: &Cluster, leader: u64, request: &Request<'_>) -> Wire {
    let end = end_of_log(cluster, leader);
    let wire = send_to(cluster, leader, request);
    wait_until("it is in the log", || {
        let log = log_of(cluster, leader);
        log["last_index"].as_u64() > Some(end) && log["pending_bytes"] == 0
    });
    wire
}

/// Whether this node acknowledges the write.
fn acknowledges(cluster: &Cluster, node: u64) -> bool {
    let answer = cluster.node(node).connect_redirected().put(KEY, VALUE).response;
    matches!(answer, Response::Written { .. })
}

/// Whether a node has applied the write. A `Client` would ask a different node if this one is cut
/// off.
fn has_applied_it(cluster: &Cluster, node: u64) -> bool {
    let mut wire =
        send_to(cluster, node, &Request::StaleGet { key: KEY, snapshot: SequenceNumber::ZERO });
    let Ok(Some(Reply { response: Response::Stale { answer, .. }, .. })) = wire.receive() else {
        return false;
    };
    matches!(*answer, Response::Value { .. })
}

/// Whether all links of one node to another are up.
fn is_linked(cluster: &Cluster, from: u64, to: u64) -> bool {
    let page = testkit::try_http_get(cluster.node(from).http, "/metrics").unwrap_or_default();
    let label = format!("node=\"{to}\"");
    let is_link = |line: &&str| line.starts_with("beachd_peer_link_up") && line.contains(&label);
    let links: Vec<&str> = page.lines().filter(is_link).collect();
    !links.is_empty() && links.iter().all(|link| link.ends_with(" 1"))
}

/// Every member is sent what is written, whoever leads.
fn gets_it(cluster: &Cluster, member: u64) {
    let is_sent = happens_within(PATIENCE, &mut || has_applied_it(cluster, member));
    assert!(is_sent, "node {member} is a member, and is sent nothing");
}

/// Until the result is dropped, each write of a node's log takes so much longer. One that is under
/// way is lost when the node is killed.
fn slow_log(cluster: &Cluster, node: u64, by: Duration) -> Strace {
    let node = cluster.node(node);
    delay(node, "pwrite64", by, &of_kind(&node.data, "rlog"))
}

/// Kills node 3, and sends a write to node 1, whose log hangs until the `Strace` is dropped.
fn write_to_node_2_only(cluster: &mut Cluster) -> (Wire, Strace) {
    let hung = slow_log(cluster, 1, HANGS);
    cluster.kill(3);
    // The leader's log may hang in an earlier write, and then never begins this one.
    let end = end_of_log(cluster, 2);
    let writer = send_to(cluster, 1, &put(&batch_of(&[(KEY, VALUE)])));
    wait_until("node 2 has it", || end_of_log(cluster, 2) > end);
    (writer, hung)
}

/// Two nodes that were down come back, and one is elected by the other, which is killed before it
/// has more of the new term on its disk than its vote.
fn elect(cluster: &mut Cluster, candidate: u64, voter: u64) {
    cluster.spawn(voter);
    wait_until("it starts", || cluster.node(voter).status().is_some());
    let slow = slow_log(cluster, voter, SLOW);
    match &cluster.node(candidate).daemon {
        Some(paused) => paused.signal("CONT"),
        None => cluster.spawn(candidate),
    }
    wait_until("an election", || cluster.node(candidate).field("role") == "leader");
    cluster.kill(voter);
    drop(slow);
}

/// If node 2 has forgotten that it voted for node 1, it votes in the same term for node 3. Then two
/// different entries have one place and one term, and node 1 keeps its own: no node notices the
/// difference.
fn a_voter_dies_after_its_vote(wrap: &[String]) {
    let mut cluster = all_down(wrap);
    elect(&mut cluster, 1, 2);
    log_at(&cluster, 1, &put(&batch_of(&[(KEY, b"another")])));
    cluster.kill(1);
    cluster.spawn(2);
    cluster.spawn(3);
    cluster.leader();
    cluster.put(KEY, VALUE);
    cluster.spawn(1);
    cluster.wait_ready(&[1]);
    has_it(&cluster, 1);
}

/// Node 3 is a candidate, and its requests wait for its disk. Meanwhile node 2 elects node 1 in the
/// same term. If it then elects node 3 too, two different entries have the same index and term.
fn two_candidates_ask_in_one_term(wrap: &[String]) {
    let mut cluster = all_down(wrap);
    // The election of node 1 fits into one timeout of node 3.
    cluster.nodes[2].own = ["--election-timeout", "15s"].map(str::to_owned).to_vec();
    cluster.spawn(2);
    cluster.spawn(3);
    wait_until("it starts", || cluster.node(3).status().is_some());
    let hung = slow_log(&cluster, 3, HANGS);
    wait_until("a candidate", || cluster.node(3).field("role") == "candidate");
    cluster.daemon(3).signal("STOP");
    cluster.kill(2);
    elect(&mut cluster, 1, 2);
    log_at(&cluster, 1, &put(&batch_of(&[(KEY, b"another")])));
    cluster.kill(1);
    cluster.spawn(2);
    cluster.daemon(3).signal("CONT");
    wait_until("the links", || is_linked(&cluster, 2, 3) && is_linked(&cluster, 3, 2));
    drop(hung);
    cluster.leader();
    cluster.put(KEY, VALUE);
    cluster.spawn(1);
    cluster.wait_ready(&[1]);
    has_it(&cluster, 1);
}

/// Node 1 has many entries that no other node ever had. The others have few, of a later term, and
/// one of them was acknowledged.
fn a_leader_that_was_left_alone_returns(wrap: &[String]) {
    let mut cluster = led_by_first(3, wrap, &[]);
    cluster.kill(2);
    cluster.kill(3);
    for _ in 0..5 {
        log_at(&cluster, 1, &put(&batch_of(&[(b"alone", b"")])));
    }
    cluster.kill(1);
    cluster.spawn(2);
    cluster.spawn(3);
    cluster.leader();
    cluster.put(KEY, VALUE);
    cluster.kill(2);
    cluster.kill(3);
    cluster.spawn(1);
    cluster.spawn(2);
    cluster.wait_ready(&[2]);
    has_it(&cluster, 2);
}

/// Of three nodes one is down, and the leader has not written the entry. So only node 2 has it, and
/// no client may read it there.
fn a_leader_dies_whose_log_hangs(wrap: &[String]) {
    let mut cluster = led_by_first(3, wrap, &[1]);
    let (_writer, hung) = write_to_node_2_only(&mut cluster);
    let is_read = happens_within(WATCHED, &mut || has_applied_it(&cluster, 2));
    kill_delayed(&mut cluster, 1, hung);
    cluster.kill(2);
    if is_read {
        cluster.spawn(1);
        cluster.spawn(3);
        cluster.wait_ready(&[3]);
        has_it(&cluster, 3);
    }
}

/// Node 1 returns with an entry that the others have replaced. The first heartbeat must not commit
/// it, and the next restart must not revive it.
fn an_entry_is_replaced(wrap: &[String]) {
    let mut cluster = led_by_first(3, wrap, &[1]);
    cluster.kill(2);
    cluster.kill(3);
    log_at(&cluster, 1, &put(&batch_of(&[(KEY, b"replaced")])));
    cluster.kill(1);
    cluster.spawn(2);
    cluster.spawn(3);
    cluster.leader();
    cluster.put(KEY, VALUE);
    for _ in 0..2 {
        cluster.spawn(1);
        cluster.wait_ready(&[1]);
        has_it(&cluster, 1);
        cluster.kill(1);
    }
}

/// Node 2 forwards a write, and has its only copy when the leader dies. Node 2 is elected, and
/// commits it. A second proposal would fail its condition.
fn a_forwarded_write_outlives_its_leader(wrap: &[String]) {
    let mut cluster = led_by_first(3, wrap, &[1, 3]);
    let hung = slow_log(&cluster, 1, HANGS);
    cluster.kill(3);
    let mut batch = batch_of(&[(KEY, VALUE)]);
    batch.require(KEY, Expect::Absent).expect("one condition");
    let write = Request::Write { opcode: Opcode::Write, batch: batch_ref(&batch) };
    let end = end_of_log(&cluster, 2);
    let mut writer = send_on(cluster.node(2).connect(), &write);
    wait_until("node 2 has it", || end_of_log(&cluster, 2) > end);

    kill_delayed(&mut cluster, 1, hung);
    cluster.spawn(3);
    wait_until("node 2 applies it", || has_applied_it(&cluster, 2));
    if let Ok(Some(Reply { response: Response::Error(error), .. })) = writer.receive() {
        assert_ne!(error.effect, Effect::NotApplied, "the answer to an applied write: {error}");
    }
}

/// Node 3 is down, and node 2 cannot write its log. So only the leader has the entry.
fn the_only_follower_cannot_write(wrap: &[String]) {
    let mut cluster = led_by_first(3, wrap, &[1]);
    cluster.kill(3);
    let hung = slow_log(&cluster, 2, HANGS);
    let acknowledged = acknowledges(&cluster, 1);
    cluster.kill(1);
    kill_delayed(&mut cluster, 2, hung);
    if acknowledged {
        cluster.spawn(2);
        cluster.spawn(3);
        cluster.wait_ready(&[2]);
        has_it(&cluster, 2);
    }
}

/// Figure 8 of the paper. Node 1 has the write alone, and node 3 an entry of the next term in its
/// place. Node 1 leads again, and node 2 stores the write. The first entry of the new term waits
/// behind a large one, and node 2 dies before its slow log has it. A majority has the write then,
/// and yet node 3 can be elected, and cuts it off.
fn an_old_write_reaches_a_majority(wrap: &[String]) {
    let mut cluster = led_by_first(3, wrap, &[2]);
    cluster.kill(2);
    cluster.kill(3);
    let mut writer = log_at(&cluster, 1, &put(&batch_of(&[(KEY, VALUE)])));
    log_at(&cluster, 1, &put(&batch_of(&[(b"large", &vec![7; MAX_VALUE_BYTES])])));
    cluster.daemon(1).signal("STOP");
    elect(&mut cluster, 3, 2);
    cluster.kill(3);
    cluster.spawn(2);
    wait_until("it starts", || cluster.node(2).status().is_some());
    let slow = slow_log(&cluster, 2, SLOW);
    cluster.daemon(1).signal("CONT");
    writer.socket.set_read_timeout(Some(2 * PATIENCE)).expect("a timeout");
    let answer = writer.receive();
    cluster.kill(2);
    cluster.kill(1);
    drop(slow);
    if let Ok(Some(Reply { response: Response::Written { .. }, .. })) = answer {
        // Either of them may be the one that can be elected.
        cluster.nodes[1].own.clear();
        cluster.spawn(2);
        cluster.spawn(3);
        cluster.wait_ready(&[3]);
        has_it(&cluster, 3);
    }
}

/// Node 2 is still writing two entries of node 1 when the others have elected one of them, which
/// puts two others in that place. Then the old ones are written, and the new ones are not. If it
/// applies these, its tables get ahead of its log, and it does not start any more.
fn what_is_being_written_is_cut_off(wrap: &[String]) {
    let mut cluster = led_by_first(5, wrap, &[1, 2]);
    // Longer than an election.
    let slow = slow_log(&cluster, 2, 10 * SLOW);
    for node in 3..=5 {
        cluster.kill(node);
    }
    let end = end_of_log(&cluster, 2);
    // Both at once, so that they are written together.
    let batch = batch_of(&[(b"alone", b"")]);
    let frames = [1, 2].map(|id| frame_of(&put(&batch), id)).concat();
    let mut wire = cluster.node(1).connect();
    wire.send_raw(&frames);
    wait_until("node 2 has them", || end_of_log(&cluster, 2) == end + 2);
    cluster.kill(1);
    for node in 3..=5 {
        cluster.spawn(node);
    }
    cluster.leader_of(&[3, 4, 5]);
    cluster.put(KEY, VALUE);
    wait_until("node 2 applies it", || has_applied_it(&cluster, 2));
    flush(cluster.node(2));
    cluster.kill(2);
    drop(slow);
    cluster.spawn(2);
    cluster.wait_ready(&[2]);
    has_it(&cluster, 2);
}

/// Node 1 is cut off and believes that it leads, and another one has taken a write since. What a
/// follower had answered node 1 before that is lost, and TCP sends it again. It comes when node 1
/// wants to know whether it may answer a read, and says nothing about that.
fn an_old_answer_comes_late(wrap: &[String]) {
    let network = Network::open(3).expect("a network that can be broken");
    network.inside(|| {
        let mut cluster = prepared_in(&network, wrap);
        cluster.nodes[0].own = CALM.map(str::to_owned).to_vec();
        cluster.form();
        move_leader(&cluster, 1);
        cluster.put(KEY, b"old");
        let lost = || network.packets().1;
        let before = lost();
        network.cut(2, 1);
        network.cut(3, 1);
        wait_until("answers are lost", || lost() > before + 10);
        network.cut(1, 2);
        network.cut(1, 3);
        let leader = cluster.leader_of(&[2, 3]);
        let mut writer = client(&[cluster.node(leader).listen.to_string()]);
        wait_until("a write", || writer.put(KEY, VALUE).is_ok());
        let mut reader = cluster.node(1).connect();
        let get = Request::Get { key: KEY, snapshot: SequenceNumber::ZERO };
        reader.send(&get).expect("it reads");
        // At its next heartbeat it asks the others, which do not hear it.
        let_time_pass(Duration::from_millis(100));
        let follower = 5 - leader;
        network.tell(&format!("join {follower} 1"));
        // Or the reply is that the read is not confirmed.
        if let Ok(Some(Reply { response: Response::Value { value, .. }, .. })) = reader.receive() {
            assert_eq!(&value[..], VALUE, "a read that began after the write");
        }
    });
}

/// Node 2 has the write, but has not learned that it is committed. It is then elected, and node 3
/// is slow to store the first entry of the new term.
fn a_new_leader_is_read_at_once(wrap: &[String]) {
    let network = Network::open(3).expect("a network that can be broken");
    network.inside(|| {
        let mut cluster = form_led_by_first(prepared_in(&network, wrap), &[1, 3]);
        let (mut writer, hung) = write_to_node_2_only(&mut cluster);
        wait_until("node 2 has synced it", || log_of(&cluster, 2)["pending_bytes"] == 0);
        network.cut(1, 2);
        drop(hung);
        writer.reply().written();
        cluster.kill(1);

        cluster.daemon(2).signal("STOP");
        cluster.spawn(3);
        wait_until("it starts", || cluster.node(3).status().is_some());
        let _slow = slow_log(&cluster, 3, SLOW);
        cluster.daemon(2).signal("CONT");
        wait_until("an election", || cluster.node(2).field("role") == "leader");
        has_it(&cluster, 2);
    });
}

/// Node 2 cannot apply the write before its own log has it.
fn a_slow_follower_is_read(wrap: &[String]) {
    let cluster = led_by_first(3, wrap, &[]);
    let _slow = slow_log(&cluster, 2, SLOW);
    cluster.node(1).connect().put(KEY, VALUE).written();
    has_it(&cluster, 2);
}

/// It does not vote, so no majority needs it.
fn a_learner_dies(wrap: &[String]) {
    let mut cluster = formed(1, wrap);
    let learner = joined(&mut cluster, wrap);
    cluster.kill(learner);
    cluster.put(KEY, VALUE);
}

/// After the first removal two are left, of which one is down: it is not committed, and the second
/// one must wait for it. Else node 1 is a majority, and so are the others, which know nothing of
/// that.
fn the_others_are_removed_by_one_alone(wrap: &[String]) {
    let mut cluster = led_by_first(3, wrap, &[1]);
    cluster.kill(2);
    cluster.kill(3);
    log_at(&cluster, 1, &remove(2));
    cluster.node(1).connect().ask(&remove(3));
    let acknowledged = acknowledges(&cluster, 1);
    cluster.kill(1);
    if acknowledged {
        cluster.spawn(2);
        cluster.spawn(3);
        cluster.wait_ready(&[2]);
        has_it(&cluster, 2);
    }
}

/// Node 1 has removed node 3 in its own log only, so to it nodes 1 and 4 are two of three. Node 2
/// leads next, and node 4 has voted for it and has nothing of its term. If node 2 can remove node 1
/// now, nodes 2 and 3 are two of three as well.
fn a_new_leader_removes_the_old_one(wrap: &[String]) {
    let mut cluster = led_by_first(4, wrap, &[3, 4]);
    for node in 2..=4 {
        cluster.kill(node);
    }
    log_at(&cluster, 1, &remove(3));
    cluster.kill(1);
    cluster.spawn(3);
    elect(&mut cluster, 2, 4);
    cluster.node(2).connect().ask(&remove(1));
    let acknowledged = acknowledges(&cluster, 2);
    cluster.kill(2);
    cluster.kill(3);
    if acknowledged {
        cluster.spawn(1);
        cluster.spawn(4);
        cluster.wait_ready(&[1]);
        has_it(&cluster, 1);
    }
}

/// Node 1 alone had an entry that removes node 3, and the others have cut it off.
fn a_removal_is_taken_back(wrap: &[String]) {
    let mut cluster = led_by_first(3, wrap, &[3]);
    cluster.kill(2);
    cluster.kill(3);
    log_at(&cluster, 1, &remove(3));
    cluster.kill(1);
    cluster.spawn(2);
    cluster.spawn(3);
    cluster.leader();
    cluster.spawn(1);
    cluster.wait_ready(&[1]);
    move_leader(&cluster, 1);
    cluster.put(KEY, VALUE);
    gets_it(&cluster, 3);
}

/// Node 3 was down when the member was added, and the log no longer tells it.
fn a_snapshot_brings_a_member(wrap: &[String]) {
    let mut cluster = prepared(3, wrap);
    cluster.args.extend(SMALL_MEMTABLE.map(str::to_owned));
    cluster.be_patient();
    cluster.form();
    move_leader(&cluster, 1);
    cluster.kill(3);
    let member = joined(&mut cluster, wrap);
    cluster.outgrow();
    cluster.spawn(3);
    cluster.wait_ready(&[3]);
    move_leader(&cluster, 3);
    cluster.put(KEY, VALUE);
    gets_it(&cluster, member);
}
