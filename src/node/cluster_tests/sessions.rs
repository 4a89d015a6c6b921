//! Sessions among three nodes: a retry goes to another leader than the first try.

use super::users::{BOB, ROOT, ask, code, guarded};
use super::*;
use beachdb_base::batch::WriteBatch;
use beachdb_base::new_history::NewHistory;
use beachdb_env::Lane;
use beachdb_raft::LogView;
use beachdb_store::features::FEATURE_SESSION_SHARES;

impl Cluster {
    /// The offset that this cluster has, or will get.
    pub(super) fn session_offset(&self, node: u64) -> u64 {
        NewHistory::new(self.node(node).cx.replica.cluster_uid(), None, 0).session_offset()
    }
}

fn session_put(id: u64, sequence: u64, value: &str) -> WriteBatch {
    let mut batch = put_batch("k", value);
    batch.set_client(id, sequence, 1);
    batch
}

fn get(cluster: &mut Cluster, node: u64) -> (u64, Vec<u8>) {
    match cluster.ask(node, get_request("k")) {
        Response::Value { seq, value, .. } => (seq.0, value.to_vec()),
        other => panic!("{other:?}"),
    }
}

/// Three nodes, the leader, and a session.
fn with_session(seed: u64) -> (Cluster, u64, u64) {
    println!("seed {seed}");
    let mut cluster = Cluster::seeded(seed, 3, |config| config.segment_bytes = 64 << 10);
    let leader = cluster.elect();
    let id = cluster.register(leader);
    (cluster, leader, id)
}

/// Guarantee: S1
/// Tier: CI
#[test]
fn pitfall_36_a_new_leader_answers_the_retry_of_a_write_that_the_old_one_applied() {
    for seed in beachdb_env::sim::sweep(0..5) {
        let (mut cluster, old, id) = with_session(seed);
        let batch = session_put(id, 1, "once");
        // Everybody applied it, and the answer does not reach the client.
        let first = cluster.ask(old, write_request(&batch));
        let Response::Written { last_seq, .. } = first else { panic!("{first:?}") };
        cluster.pass(200);
        cluster.cut_off(old);
        let new = cluster.elect_without(old);
        assert_eq!(cluster.ask(new, write_request(&batch)), first);
        assert_eq!(get(&mut cluster, new), (last_seq.0, b"once".to_vec()));
    }
}

/// Guarantee: S1
/// Tier: CI
#[test]
fn pitfall_36_a_try_that_is_still_in_the_log_of_a_deposed_leader_is_not_applied_again() {
    for seed in beachdb_env::sim::sweep(0..5) {
        let (mut cluster, old, id) = with_session(seed);
        cluster.redirect();
        let mine = session_put(id, 1, "mine");
        let other = session_put(id, 2, "changed since");
        // The first try reaches nobody but its leader.
        cluster.cut_off(old);
        let lost = cluster.send(old, write_request(&mine));
        let new = cluster.elect_without(old);
        let answer = cluster.ask(new, write_request(&mine));
        assert!(matches!(answer, Response::Written { .. }), "{answer:?}");
        let changed = cluster.ask(new, write_request(&other));
        assert!(matches!(changed, Response::Written { .. }), "{changed:?}");
        cluster.heal();
        cluster.pass(2_000);
        // Another entry took the place of the lost one: that try was not applied, and the write
        // was, once.
        let lost = error(cluster.reply(old, lost));
        assert_eq!((lost.code, lost.effect), (ErrorCode::NotLeader, Outcome::NotApplied));
        let leader = cluster.elect();
        assert_eq!(cluster.ask(leader, write_request(&mine)), answer);
        assert_eq!(get(&mut cluster, leader).1, b"changed since");
        cluster.same_state();
    }
}

fn register_as(cluster: &mut Cluster, node: u64, conn: u64) -> u64 {
    let response = ask(cluster, node, conn, Request::Register);
    let Response::Registered(registered) = response else { panic!("{response:?}") };
    cluster.pass(100);
    registered.client_id
}

fn has_shares(cluster: &Cluster, node: u64) -> bool {
    cluster.node(node).cx.replica.rows().features() & FEATURE_SESSION_SHARES != 0
}

/// Guarantee: S6
#[test]
fn sessions_of_other_users_are_not_displaced() {
    let (mut cluster, leader) = guarded(|config| config.max_sessions = 8);
    let follower = cluster.another(leader);
    let idle: Vec<u64> = (0..4).map(|_| register_as(&mut cluster, leader, ROOT)).collect();
    assert!(!has_shares(&cluster, leader), "one user needs no shares");
    for n in 0..30 {
        if n == 15 {
            // It counts the sessions in its tables.
            cluster.driver(follower).node.machine_mut().freeze();
            cluster.settle();
            cluster.restart(follower);
        }
        register_as(&mut cluster, leader, BOB);
    }
    for id in idle {
        let written = ask(&mut cluster, leader, ROOT, write_request(&session_put(id, 1, "v")));
        assert_eq!(code(&written), None, "session {id}");
    }
    cluster.same_state();
    assert_eq!(cluster.node(follower).cx.replica.rows().session_stats().outcomes, 4);
}

#[test]
fn first_session_has_an_offset_and_takes_no_revision() {
    for node in 1..=3 {
        let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
        let seq = cluster.node(leader).last_seq();
        let last = cluster.node(leader).log().last().0;
        let id = cluster.register(node);
        assert_eq!(id, cluster.session_offset(leader) + last.0 + 2);
        assert_eq!(cluster.register(node), id + 1, "there is one entry with an offset");
        assert_eq!(cluster.node(leader).last_seq(), seq);

        // A replay leads to the same id.
        (1..=3).for_each(|node| cluster.restart(node));
        let leader = cluster.elect();
        assert_eq!(code(&cluster.ask(leader, write_request(&session_put(id, 1, "v")))), None);
        assert_eq!(get(&mut cluster, leader).0, seq.0 + 1);
        cluster.same_state();
    }
}

#[test]
fn next_leader_repeats_a_lost_offset() {
    let (mut cluster, old) = Cluster::with_leader(3, |_| {});
    cluster.cut_off(old);
    cluster.send(old, Request::Register);
    let new = cluster.elect_without(old);
    assert!(cluster.register(new) > cluster.session_offset(new));
    cluster.heal();
    cluster.pass(2_000);
    cluster.same_state();
}

#[test]
fn first_session_waits_for_a_change_of_members() {
    for node in 1..=3 {
        let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
        let followers = cluster.others(leader);
        followers.iter().for_each(|it| cluster.hold(*it, Lane::Log, true));
        let moved = cluster.replica(followers[0]);
        cluster.driver(leader).node.cx.replica.request_address(moved, "moved:1".into());
        cluster.run_until(500, |it| it.node(leader).cx.replica.blocks_sessions());

        let origin = cluster.send(node, Request::Register);
        followers.iter().for_each(|it| cluster.hold(*it, Lane::Log, false));
        let response = cluster.answer(node, origin);
        let Response::Registered(session) = response else { panic!("{response:?}") };
        assert!(session.client_id > cluster.session_offset(leader));
    }
}
