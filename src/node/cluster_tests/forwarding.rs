//! Writes through followers: each is applied at most once and in order, whichever message is lost
//! and whichever node fails.

use super::users::{BOB, ROOT, change, code, guarded, log_in, token};
use super::*;
use beachdb_base::LeaseId;
use beachdb_base::access::{AccessChange, Rights};
use beachdb_base::batch::{BatchRef, WriteBatch};
use beachdb_base::lease::{LeaseChange, Renewals};
use beachdb_base::txn::{Txn, TxnOp};
use beachdb_env::Lane;
use beachdb_proto::{LeaseIds, LeaseRequest};
use beachdb_raft::Message;
use beachdb_raft::message::{Body, Proposal};

const NOT_APPLIED: (ErrorCode, Outcome) = (ErrorCode::NotLeader, Outcome::NotApplied);

fn proposals(message: &Message) -> bool {
    matches!(message.body, Body::Propose(_))
}

fn replies(message: &Message) -> bool {
    matches!(message.body, Body::ProposeReply(_))
}

/// To the follower that [`Cluster::another`] names.
fn appends_to_another(message: &Message) -> bool {
    matches!(message.body, Body::Append(_))
        && message.to.node.0 == 1 + u64::from(message.from.node.0 == 1)
}

fn nothing(_: &Message) -> bool {
    false
}

/// A cluster, its leader, and a follower that has caught up.
fn three(change: fn(&mut NodeConfig)) -> (Cluster, u64, u64) {
    let (mut cluster, leader) = Cluster::with_leader(3, change);
    cluster.pass(300);
    let follower = cluster.another(leader);
    (cluster, leader, follower)
}

/// The sequence number of a write that was applied.
fn written(response: Response) -> u64 {
    match response {
        Response::Written { last_seq, .. } => last_seq.0,
        other => panic!("{other:?}"),
    }
}

fn refusal(response: Response) -> (ErrorCode, Outcome) {
    let error = error(Some(response));
    (error.code, error.effect)
}

impl Cluster {
    /// A write in a turn that stays open.
    fn begin_write(&mut self, node: u64, conn: u64, batch: &WriteBatch) -> Origin {
        let origin = Origin { conn, request_id: self.next_request() };
        self.driver(node).request(origin, write_request(batch), 15_000);
        origin
    }

    /// The number of operations that all running nodes have applied since `seq`. No request is left
    /// in a queue.
    fn applied_since(&mut self, seq: u64) -> u64 {
        self.pass(1_000);
        self.same_state();
        let nodes = self.running();
        for node in &nodes {
            assert_eq!(
                self.node(*node).status(self.now()).queue.unwrap().requests,
                0,
                "node {node}"
            );
        }
        self.node(nodes[0]).last_seq().0 - seq
    }

    /// The same for changes of the leader, whose entries have sequence numbers too: the entries of
    /// clients in the whole log.
    fn applied_writes(&mut self) -> Vec<LogIndex> {
        self.applied_since(0);
        let node = self.node(self.running()[0]);
        let entries = node.log().read_job(LogIndex(1), node.applied(), usize::MAX)().unwrap();
        let of_clients =
            entries.iter().filter(|e| BatchRef::of_valid(&e.payload).internal().is_none());
        of_clients.map(|entry| entry.index).collect()
    }

    /// The entry of a write that must be applied.
    fn index_of(&mut self, node: u64, origin: Origin) -> LogIndex {
        done(Some(self.answer(node, origin)))
    }

    fn seq(&self, node: u64) -> u64 {
        self.node(node).last_seq().0
    }

    fn transfer(&mut self, from: u64, to: u64) {
        self.admin(from, Admin::Transfer(Some(NodeId(to)))).unwrap();
        assert_eq!(self.elect(), to);
    }
}

/// Guarantee: W14
#[test]
fn forwarded_write_is_answered_from_the_followers_own_state() {
    let (mut cluster, leader, follower) = three(|_| {});
    cluster.hold(follower, Lane::Log, true);
    let origin = cluster.send_put(follower, "a", "1");
    assert_eq!(cluster.get(leader, "a").as_deref(), Some("1"));
    assert_eq!(cluster.reply(follower, origin), None, "the follower has not applied it");
    cluster.hold(follower, Lane::Log, false);
    assert_eq!(written(cluster.answer(follower, origin)), cluster.seq(follower));

    let session = cluster.register(follower);
    let first = cluster.put_as(follower, session, 1, "b", "1").unwrap();
    assert_eq!(cluster.put_as(leader, session, 1, "b", "1"), Ok(first));

    cluster.join(4, 0);
    cluster.admin(leader, Admin::AddLearner(learner(cluster.replica(4)))).unwrap();
    cluster.pass(1_500);
    let origin = cluster.send_put(4, "c", "1");
    assert_eq!(written(cluster.answer(4, origin)), cluster.seq(4), "a learner");
}

#[test]
fn lost_proposal_is_sent_again_and_its_late_copy_is_ignored() {
    let (mut cluster, leader, follower) = three(|_| {});
    let before = cluster.seq(leader);
    cluster.intercept(proposals);
    let origin = cluster.send_put(follower, "a", "1");
    let lost = cluster.intercept(nothing);
    assert_eq!(lost.len(), 1);
    written(cluster.answer(follower, origin));
    cluster.deliver(lost[0].clone());
    assert_eq!(cluster.applied_since(before), 1);
}

/// Guarantee: W14
#[test]
fn repeated_proposals_and_replies_change_nothing() {
    let (mut cluster, leader, follower) = three(|_| {});
    let before = cluster.seq(leader);
    let mut seen: Vec<Message> = Vec::new();
    cluster.intercept(|m| proposals(m) || replies(m));
    for n in 1..=3 {
        let origin = cluster.send_put(follower, "a", "same");
        for _ in 0..2 {
            seen.extend(cluster.intercept(|m| proposals(m) || replies(m)));
            seen.iter()
                .chain(seen.iter().rev())
                .for_each(|message| cluster.deliver(message.clone()));
            cluster.settle();
        }
        assert_eq!(written(cluster.reply(follower, origin).unwrap()), before + n);
    }
    assert_eq!(cluster.applied_since(before), 3);
}

/// Another client writes the same bytes before and after, so only the reply shows which entry is
/// the follower's.
#[test]
fn late_reply_selects_the_outcome_among_equal_entries() {
    let (mut cluster, leader, follower) = three(|_| {});
    let before = cluster.seq(leader);
    cluster.intercept(proposals);
    let origin = cluster.send_put(follower, "a", "same");
    cluster.put(leader, "a", "same");
    let proposal = cluster.intercept(replies).remove(0);
    cluster.deliver(proposal);
    cluster.put(leader, "a", "same");
    assert_eq!((cluster.seq(follower), cluster.reply(follower, origin)), (before + 3, None));
    cluster.intercept(nothing);
    assert_eq!(written(cluster.answer(follower, origin)), before + 2);
    assert_eq!(cluster.applied_since(before), 3);
}

#[test]
fn transaction_with_a_late_reply_reads_its_own_state() {
    let (mut cluster, leader, follower) = three(|_| {});
    let read = TxnOp::read("a", None, 0);
    let write = TxnOp::Put { key: b"b".to_vec(), value: b"1".to_vec(), lease: LeaseId::ZERO };
    let txn = Txn { compares: Vec::new(), then_ops: vec![write, read], else_ops: Vec::new() };
    let batch = WriteBatch::txn(&txn).unwrap();
    cluster.put(leader, "a", "before");
    cluster.intercept(replies);
    let origin = cluster.send(follower, txn_request(&batch));
    cluster.put(leader, "a", "after");
    cluster.intercept(nothing);
    let Response::Txn(result) = cluster.answer(follower, origin) else { panic!("no result") };
    let found = format!("{result:?}");
    assert!(found.contains("before") && !found.contains("after"), "{found}");
}

/// Guarantee: W15
#[test]
fn writes_wait_through_an_election_in_their_order() {
    for seed in beachdb_env::sim::sweep(0..8) {
        let mut cluster = Cluster::seeded(seed, 3, |_| {});
        let old = cluster.elect();
        cluster.pass(300);
        let follower = cluster.another(old);
        // The first is in the old leader's log alone, the second is sent to a dead leader, and the
        // others are not sent to it.
        cluster
            .intercept(|m| matches!(&m.body, Body::Append(append) if !append.entries.is_empty()));
        let mut origins = vec![cluster.send_put(follower, "a", "0")];
        cluster.crash(old, CrashKind::Process);
        cluster.intercept(nothing);
        for n in 1..8 {
            origins.push(cluster.send_put(follower, "a", &n.to_string()));
            cluster.pass(250);
        }
        let indexes: Vec<LogIndex> =
            origins.iter().map(|o| cluster.index_of(follower, *o)).collect();
        cluster.restart(old);
        assert_eq!(cluster.applied_writes(), indexes, "seed {seed}");
    }
}

#[test]
fn write_that_the_next_leader_commits_is_not_proposed_again() {
    let (mut cluster, old, follower) = three(|_| {});
    let next = cluster.node(old).applied().next();
    cluster.intercept(|m| matches!(m.body, Body::AppendReply(_)));
    let origin = cluster.send_put(follower, "a", "1");
    cluster.crash(old, CrashKind::Process);
    cluster.intercept(nothing);
    assert_eq!(cluster.index_of(follower, origin), next);
    assert_eq!(cluster.applied_writes(), [next]);
}

/// Guarantee: W15
#[test]
fn deposed_leader_proposes_its_lost_writes_again() {
    let (mut cluster, old, _) = three(|_| {});
    cluster.cut_off(old);
    let first = cluster.send_put(old, "a", "1");
    let new = cluster.elect_without(old);
    cluster.put(new, "a", "new");
    let second = cluster.send_put(old, "a", "2");
    cluster.heal();
    let indexes = [first, second].map(|origin| cluster.index_of(old, origin));
    assert_eq!(cluster.applied_writes()[1..], indexes);
}

#[test]
fn outcome_is_unknown_if_the_reply_and_the_leader_are_lost() {
    let (mut cluster, old, follower) = three(|_| {});
    cluster.intercept(replies);
    let [first, second] = ["1", "2"].map(|value| cluster.send_put(follower, "a", value));
    cluster.crash(old, CrashKind::Process);
    cluster.intercept(nothing);
    assert_eq!(refusal(cluster.answer(follower, first)), (ErrorCode::NotLeader, Outcome::Unknown));
    let second = cluster.index_of(follower, second);
    assert_eq!(cluster.applied_writes()[1..], [second]);
}

#[test]
fn proposal_of_an_old_term_is_not_appended_by_the_same_node() {
    let (mut cluster, leader, follower) = three(|_| {});
    cluster.intercept(proposals);
    let origin = cluster.send_put(follower, "a", "1");
    let late = cluster.intercept(nothing).remove(0);
    cluster.transfer(leader, follower);
    let index = cluster.index_of(follower, origin);
    cluster.transfer(follower, leader);
    cluster.deliver(late);
    assert_eq!(cluster.applied_writes(), [index]);
}

#[test]
fn restarted_follower_begins_a_new_run_and_the_old_one_is_remembered() {
    let (mut cluster, leader, follower) = three(|_| {});
    let before = cluster.seq(leader);
    cluster.intercept(proposals);
    cluster.send_put(follower, "a", "1");
    let old = cluster.intercept(nothing).remove(0);
    cluster.deliver(old.clone());
    cluster.restart(follower);
    cluster.pass(15_000);
    let origin = cluster.send_put(follower, "a", "2");
    assert_eq!(written(cluster.answer(follower, origin)), before + 2);
    cluster.deliver(old);
    assert_eq!(cluster.applied_since(before), 2);
}

#[test]
fn snapshot_hides_the_outcome_with_and_without_the_reply() {
    for is_reply_lost in [false, true] {
        let (mut cluster, leader, follower) = three(tiny);
        cluster.intercept(replies);
        cluster.cut(leader, follower);
        let origin = cluster.begin_write(follower, 1, &put_batch("a", "1"));
        cluster.driver(follower).turn();
        let proposal = cluster.driver(follower).sent.pop().unwrap();
        cluster.deliver(proposal);
        let reply = cluster.driver(leader).sent.remove(0);
        assert!(replies(&reply), "the reply leaves before the entry");
        if !is_reply_lost {
            cluster.deliver(reply);
        }
        let stands_at = cluster.node(leader).applied();
        cluster.cut_off(follower);
        outgrow(&mut cluster, leader, stands_at.next());
        cluster.heal();
        cluster.run_until(5_000, |c| c.installed(follower) == 1);
        cluster.intercept(nothing);
        let answer = refusal(cluster.answer(follower, origin));
        assert_eq!(answer, (ErrorCode::NotLeader, Outcome::Unknown));
        cluster.applied_since(0);
    }
}

#[test]
fn follower_that_needs_a_snapshot_writes_after_it() {
    let (mut cluster, leader, follower) = three(tiny);
    let stands_at = cluster.node(leader).applied();
    cluster.pause(follower, true);
    outgrow(&mut cluster, leader, stands_at);
    cluster.intercept(|m| matches!(m.body, Body::Snapshot(_)));
    cluster.pause(follower, false);
    cluster.pass(300);
    let before = cluster.seq(leader);
    let origin = cluster.send_put(follower, "a", "1");
    cluster.pass(100);
    assert_eq!((cluster.seq(leader), cluster.reply(follower, origin)), (before, None));
    cluster.intercept(nothing).into_iter().for_each(|chunk| cluster.deliver(chunk));
    assert_eq!(written(cluster.answer(follower, origin)), before + 1);
}

/// Guarantee: W16
#[test]
fn isolated_follower_refuses_what_it_has_not_sent() {
    let (mut cluster, leader, follower) = three(|_| {});
    let before = cluster.seq(leader);
    cluster.cut_off(follower);
    // The first write fills the window.
    let [sent, unsent] =
        [&"1".repeat(20_000), "2"].map(|value| cluster.send_put(follower, "a", value));
    cluster.pass(5_100);
    assert_eq!(refusal(cluster.reply(follower, unsent).unwrap()), NOT_APPLIED);
    let later = cluster.send_put(follower, "a", "3");
    assert_eq!(refusal(cluster.reply(follower, later).unwrap()), NOT_APPLIED, "at once");
    let answer = refusal(cluster.answer(follower, sent));
    assert_eq!(answer, (ErrorCode::DeadlineExceeded, Outcome::Unknown));
    cluster.heal();
    assert_eq!(cluster.applied_since(before), 0);
}

#[test]
fn admin_commands_get_not_leader() {
    let (mut cluster, _, follower) = three(|_| {});
    let refused = cluster.admin(follower, Admin::Transfer(None)).unwrap_err();
    assert_eq!((refused.code, refused.effect), NOT_APPLIED);
}

#[test]
fn queues_of_follower_and_leader_are_bounded() {
    let (mut cluster, leader, follower) = three(|config| config.max_queued_requests = 4);
    let other = 6 - leader - follower;
    let before = cluster.seq(leader);
    cluster.intercept(|m| matches!(&m.body, Body::Append(append) if !append.entries.is_empty()));
    let origins = [0, 1, 2, 3, 4].map(|n| cluster.send_put(follower, "a", &n.to_string()));
    let full = error(cluster.reply(follower, origins[4]));
    assert!(full.code == ErrorCode::Busy && full.message.contains("4 requests"), "{full}");
    let origin = cluster.send_put(other, "a", "5");
    let full = error(cluster.reply(other, origin));
    assert!(full.safe_to_retry() && full.message.contains("4 writes of other nodes"), "{full}");
    cluster.intercept(nothing);
    origins[..4].iter().for_each(|origin| _ = written(cluster.answer(follower, *origin)));
    cluster.put(other, "a", "5");
    assert_eq!(cluster.applied_since(before), 5);
}

#[test]
fn leader_refuses_one_batch_of_a_proposal_and_appends_the_others() {
    let (mut cluster, leader, follower) = three(|c| c.raft.max_uncommitted_bytes = 2_000);
    let before = cluster.seq(leader);
    cluster.intercept(|m| matches!(m.body, Body::AppendReply(_)));
    let own = cluster.send_put(leader, "own", &"x".repeat(1_000));
    let values = ["1".to_owned(), "x".repeat(1_000), "3".to_owned()];
    let [first, large, last] =
        values.map(|value| cluster.begin_write(follower, 1, &put_batch("a", &value)));
    cluster.settle();
    let refused = error(cluster.reply(follower, large));
    assert!(refused.safe_to_retry() && refused.message.starts_with("commit: "), "{refused}");
    cluster.intercept(nothing);
    written(cluster.answer(leader, own));
    assert_eq!(
        [first, last].map(|o| written(cluster.answer(follower, o))),
        [before + 2, before + 3]
    );
}

#[test]
fn tiny_uncommitted_write_does_not_keep_out_one_above_the_limit() {
    let (mut cluster, leader, follower) = three(|c| c.raft.max_uncommitted_bytes = 100_000);
    let before = cluster.seq(leader);
    cluster.intercept(|m| matches!(m.body, Body::AppendReply(_)));
    let tiny = cluster.send_put(leader, "tiny", "1");
    let large = cluster.begin_write(follower, 1, &put_batch("a", "x".repeat(100_001)));
    cluster.settle();
    assert!(cluster.node(leader).raft().uncommitted_bytes() > 100_001);
    cluster.intercept(nothing);
    written(cluster.answer(leader, tiny));
    assert_eq!(written(cluster.answer(follower, large)), before + 2);
}

#[test]
fn leader_appends_only_what_a_client_may_write() {
    let (mut cluster, leader, follower) = three(|_| {});
    let term = cluster.node(leader).raft().term();
    let applied = cluster.node(leader).applied();
    let clock = LeaseChange::Clock { now_ms: 1, renewals: Renewals::default() };
    let batches = vec![WriteBatch::lease(&clock).into_bytes().into(), b"no batch".to_vec().into()];
    let body =
        Body::Propose(Proposal { run: 1, number: 1, applied, requires_login: false, batches });
    let from = cluster.replica(follower);
    let to = cluster.replica(leader);
    cluster.intercept(replies);
    cluster.deliver(Message { from, to, term, body });
    cluster.settle();
    let Body::ProposeReply(reply) = cluster.intercept(nothing).remove(0).body else {
        unreachable!()
    };
    let statuses: Vec<u32> = reply.refusals.iter().map(|refusal| refusal.status).collect();
    assert_eq!(statuses, [ErrorCode::BadRequest.status(); 2]);
    assert_eq!(cluster.node(leader).applied(), applied);
}

#[test]
fn pace_of_the_leader_slows_forwarded_writes_and_starves_nobody() {
    let (mut cluster, leader, _) = three(|config| config.memtable_bytes = 64 << 10);
    for voter in cluster.others(leader) {
        cluster.hold(voter, Lane::Flush, true);
    }
    let follower = 4;
    cluster.join(follower, 0);
    cluster.admin(leader, Admin::AddLearner(learner(cluster.replica(follower)))).unwrap();
    cluster.pass(1_500);
    let value = "v".repeat(64 << 10);
    let begun = cluster.now();
    let mut origins = Vec::new();
    for n in 0..32 {
        let node = [leader, follower][n % 2];
        origins.push((node, cluster.send_put(node, &format!("key-{n}"), &value)));
    }
    let indexes: Vec<LogIndex> =
        origins.iter().map(|(node, origin)| cluster.index_of(*node, *origin)).collect();
    let ms = cluster.now().since(begun) / 1_000_000;
    assert!((80..400).contains(&ms), "{ms} ms, as for the leader's own writes alone");
    // The last writes of both nodes come after most writes of the other one.
    let later = |last: usize| indexes.iter().filter(|index| **index > indexes[last]).count();
    assert!(later(30) < 12 && later(31) < 12, "{indexes:?}");
}

/// Guarantee: U2
#[test]
fn lagging_follower_does_not_write_with_a_revoked_right() {
    let (mut cluster, leader) = guarded(|_| {});
    let follower = cluster.another(leader);
    assert_eq!(log_in(&mut cluster, follower, BOB, "bob", &token("bob")), Response::LoggedIn);
    let origin = cluster.begin_write(follower, BOB, &put_batch("b/1", "1"));
    written(cluster.answer(follower, origin));
    cluster.hold(follower, Lane::Log, true);
    let user = "bob".into();
    let prefix = b"b/".to_vec();
    let revoke = AccessChange::Grant { user, prefix, rights: Rights::default() };
    assert_eq!(code(&change(&mut cluster, leader, ROOT, &revoke)), None);
    let before = cluster.seq(leader);
    let origin = cluster.begin_write(follower, BOB, &put_batch("b/1", "2"));
    cluster.pass(300);
    cluster.hold(follower, Lane::Log, false);
    let denied = (ErrorCode::PermissionDenied, Outcome::NotApplied);
    assert_eq!(refusal(cluster.answer(follower, origin)), denied);
    assert_eq!(cluster.applied_since(before), 0);
}

#[test]
fn lagging_follower_does_not_write_in_the_session_of_another_user() {
    let (mut cluster, leader) = guarded(|_| {});
    let follower = cluster.another(leader);
    assert_eq!(log_in(&mut cluster, follower, BOB, "bob", &token("bob")), Response::LoggedIn);
    cluster.intercept(appends_to_another);
    let origin = Origin { conn: ROOT, request_id: cluster.next_request() };
    cluster.driver(leader).request(origin, Request::Register, 10_000);
    let Response::Registered(of_root) = cluster.answer(leader, origin) else {
        panic!("no session")
    };
    assert!(
        cluster.node(follower).applied().0 < of_root.client_id - cluster.session_offset(leader)
    );
    let before = cluster.seq(leader);
    let mut batch = put_batch("b/1", "1");
    batch.set_client(of_root.client_id, 1, 1);
    let origin = cluster.begin_write(follower, BOB, &batch);
    cluster.pass(100);
    cluster.intercept(nothing);
    assert_eq!(refusal(cluster.answer(follower, origin)).0, ErrorCode::PermissionDenied);
    assert_eq!(cluster.applied_since(before), 0);
}

#[test]
fn lagging_follower_does_not_use_the_lease_of_another_user() {
    let (mut cluster, leader) = guarded(|_| {});
    let follower = cluster.another(leader);
    assert_eq!(log_in(&mut cluster, follower, BOB, "bob", &token("bob")), Response::LoggedIn);
    cluster.intercept(appends_to_another);
    let id = LeaseId(77);
    let send = |cluster: &mut Cluster, node, conn, request| {
        let origin = Origin { conn, request_id: cluster.next_request() };
        cluster.driver(node).request(origin, request, 10_000);
        origin
    };
    let grant =
        send(&mut cluster, leader, ROOT, Request::Lease(LeaseRequest::Grant { id, ttl_ms: 3_000 }));
    assert_eq!(code(&cluster.answer(leader, grant)), None);
    let granted_at = cluster.now();
    cluster.pass(600);
    let then_ops = vec![TxnOp::Put { key: b"b/1".to_vec(), value: Vec::new(), lease: id }];
    let batch = WriteBatch::txn(&Txn { then_ops, ..Txn::default() }).unwrap();
    let attach =
        send(&mut cluster, follower, BOB, Request::Txn(BatchRef::of_valid(batch.as_bytes())));
    let ids = [id.0.to_be_bytes()];
    let renew =
        send(&mut cluster, follower, BOB, Request::Lease(LeaseRequest::Renew(LeaseIds::new(&ids))));
    cluster.pass(100);
    cluster.intercept(nothing);
    assert_eq!(refusal(cluster.answer(follower, attach)).0, ErrorCode::PermissionDenied);
    let Response::Leases(renewed) = cluster.answer(follower, renew) else { panic!("no reply") };
    assert_eq!(renewed.leases[0].ttl_ms, 0);
    cluster.run_until(5_000, |c| !c.has_lease(leader, id));
    assert!(cluster.now().since(granted_at) < 3_400_000_000, "it was not renewed");
}

/// Guarantee: L1
#[test]
fn lease_is_kept_through_a_follower_across_a_change_of_leaders() {
    for seed in beachdb_env::sim::sweep(0..4) {
        let mut cluster = Cluster::seeded(seed, 3, |_| {});
        let old = cluster.elect();
        cluster.pass(300);
        let follower = cluster.another(old);
        let id = cluster.grant(follower, 5_000);
        cluster.intercept(proposals);
        let lost = cluster.send_renewal(follower, id);
        assert_eq!(cluster.intercept(nothing).len(), 1);
        assert_eq!(code(&cluster.answer(follower, lost)), None, "it is repeated");
        cluster.crash(old, CrashKind::Process);
        for _ in 0..4 {
            assert_eq!(cluster.renew(follower, id), 5_000, "seed {seed}");
            cluster.pass(4_000);
        }
        let revoked = cluster.ask(follower, Request::Lease(LeaseRequest::Revoke(id)));
        assert!(code(&revoked).is_none() && !cluster.has_lease(follower, id), "{revoked:?}");
    }
}

#[test]
fn renewal_that_does_not_reach_the_leader_is_refused_in_time() {
    let (mut cluster, leader, follower) = three(|_| {});
    let id = cluster.grant(leader, 60_000);
    cluster.intercept(proposals);
    let origin = cluster.send_renewal(follower, id);
    cluster.pass(2_100);
    assert_eq!(error(cluster.reply(follower, origin)).code, ErrorCode::NotLeader);
}

#[test]
fn first_watch_on_a_follower_begins_the_history_and_misses_nothing() {
    let (mut cluster, leader) = Cluster::upgraded(3, |_| {});
    cluster.pass(300);
    let follower = cluster.another(leader);
    cluster.intercept(proposals);
    let from = SequenceNumber::ZERO;
    let origin = cluster.send(
        follower,
        Request::Watch { from, wait_ms: 5_000, max_bytes: 0, start: b"k", end: b"l" },
    );
    cluster.put(leader, "k", "1");
    assert_eq!((cluster.intercept(nothing).len(), cluster.reply(follower, origin)), (1, None));
    let Response::Changes { changes, .. } = cluster.answer(follower, origin) else {
        panic!("no changes")
    };
    assert_eq!(changes.changes.len(), 1);
    assert!(cluster.node(leader).status(cluster.now()).history_floor.is_some());
}

/// Guarantee: W14
#[test]
fn pipelined_writes_are_applied_once_and_in_order_while_messages_are_lost() {
    for seed in beachdb_env::sim::sweep(0..6) {
        let mut cluster = Cluster::seeded(seed, 3, |_| {});
        let mut leader = cluster.elect();
        cluster.pass(300);
        cluster.lose_one_of(5);
        let mut origins = Vec::new();
        for n in 0..240 {
            let node = 1 + n % 3;
            origins.push((node, cluster.begin_write(node, 1, &put_batch(format!("k{n}"), ""))));
            cluster.pass(10);
            if n % 60 == 30 {
                // The transfer may fail, or begin an election.
                _ = cluster.admin(leader, Admin::Transfer(None));
                leader = cluster.elect();
            }
        }
        cluster.heal();
        let mut last = [0; 4];
        let mut applied = 0;
        for (n, (node, origin)) in origins.into_iter().enumerate() {
            let answer = cluster.answer(node, origin);
            let is_there = cluster.get(node, &format!("k{n}")).is_some();
            applied += u64::from(is_there);
            match answer {
                Response::Written { last_seq, .. } => {
                    assert!(is_there && last_seq.0 > last[node as usize], "seed {seed}, write {n}");
                    last[node as usize] = last_seq.0;
                }
                other => assert!(
                    !is_there || refusal(other).1 == Outcome::Unknown,
                    "seed {seed}, write {n}"
                ),
            }
        }
        assert_eq!(cluster.applied_writes().len() as u64, applied, "seed {seed}");
        assert!(applied > 200, "seed {seed}: {applied} writes");
    }
}

#[test]
fn pipelined_proposals_keep_their_order_after_a_loss() {
    for lost in 0..3 {
        let (mut cluster, _, follower) = three(|_| {});
        cluster.intercept(proposals);
        let origins = ["1", "2", "3"].map(|value| {
            cluster.pass(10);
            cluster.send_put(follower, "k", value)
        });
        let mut in_flight = cluster.intercept(nothing);
        assert_eq!(in_flight.len(), 3);

        in_flight.remove(lost);
        in_flight.into_iter().for_each(|proposal| cluster.deliver(proposal));
        let indexes = origins.map(|origin| cluster.index_of(follower, origin));
        assert_eq!(cluster.applied_writes(), indexes);
    }
}
