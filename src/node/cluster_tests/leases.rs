//! Leases among several nodes: when they end, which keys end with them, and who may use them.

use super::*;
use crate::replica::apply::lease_clock::RENEWAL_PAUSE_NS;
use beachdb_base::LeaseId;
use beachdb_base::access::AccessChange;
use beachdb_base::batch::WriteBatch;
use beachdb_base::change::ChangeKind;
use beachdb_base::conditions::Expect;
use beachdb_base::limits::{MAX_KEY_BYTES, MAX_LEASE_KEY_BYTES};
use beachdb_base::txn::{OpResult, Txn, TxnOp};
use beachdb_env::Lane;
use beachdb_proto::{LeaseIds, LeaseReply, LeaseRequest};
use beachdb_raft::message::Body;
use std::ops::Range;

fn leased(key: &str, lease: LeaseId) -> TxnOp {
    TxnOp::Put { key: key.into(), value: b"v".to_vec(), lease }
}

fn then(then_ops: Vec<TxnOp>) -> Txn {
    Txn { then_ops, ..Txn::default() }
}

fn leases(response: Response) -> Result<LeaseReply, ErrorCode> {
    match response {
        Response::Leases(reply) => Ok(reply),
        Response::Error(error) => Err(error.code),
        other => panic!("{other:?}"),
    }
}

impl Cluster {
    pub(super) fn grant(&mut self, node: u64, ttl_ms: u64) -> LeaseId {
        let request = Request::Lease(LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms });
        leases(self.ask(node, request)).unwrap().leases[0].id
    }

    pub(super) fn send_renewal(&mut self, node: u64, id: LeaseId) -> Origin {
        self.send(node, Request::Lease(LeaseRequest::Renew(LeaseIds::new(&[id.0.to_be_bytes()]))))
    }

    /// The TTL that a renewal reports; 0: the lease is gone.
    pub(super) fn renew(&mut self, node: u64, id: LeaseId) -> u64 {
        let origin = self.send_renewal(node, id);
        leases(self.answer(node, origin)).unwrap().leases[0].ttl_ms
    }

    pub(super) fn has_lease(&self, node: u64, id: LeaseId) -> bool {
        self.node(node).cx.replica.rows().leases().get(id).is_some()
    }

    fn lease_keys(&mut self, node: u64, id: LeaseId) -> Result<Vec<String>, ErrorCode> {
        let reply =
            leases(self.ask(node, Request::Lease(LeaseRequest::Get { id, with_keys: true })))?;
        Ok(reply.keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect())
    }

    /// The changes of the keys that begin with `k`, as `+key` and `-key`, each with its sequence
    /// number.
    fn changes_from(&mut self, node: u64, mut from: SequenceNumber) -> Vec<(u64, String)> {
        let mut all = Vec::new();
        while from <= self.node(node).last_seq() {
            let watch = Request::Watch { from, wait_ms: 0, max_bytes: 0, start: b"k", end: b"l" };
            let response = self.ask(node, watch);
            let Response::Changes { changes, .. } = response else { panic!("{response:?}") };
            all.extend(changes.changes.iter().map(|change| {
                let sign = if change.kind == ChangeKind::Delete { '-' } else { '+' };
                (change.seq.0, format!("{sign}{}", String::from_utf8_lossy(&change.key)))
            }));
            from = changes.through.next();
        }
        all
    }

    /// Flushes everything that is applied, and restarts every node.
    fn flush_and_restart(&mut self) -> u64 {
        let leader = self.elect();
        for n in 0..200 {
            self.put(leader, &format!("filler-{n}"), &"x".repeat(200));
        }
        self.pass(300);
        (1..=3).for_each(|node| self.crash(node, CrashKind::PowerLoss));
        (1..=3).for_each(|node| self.restart(node));
        self.elect()
    }
}

fn uncached(config: &mut NodeConfig) {
    tiny(config);
    config.cache_bytes = 0;
}

/// Guarantee: L1, L2, A1
#[test]
fn lease_ends_after_its_ttl_and_not_before() {
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    let id = cluster.grant(leader, 5_000);
    cluster.txn(leader, &then(vec![leased("k", id)])).unwrap();
    for _ in 0..4 {
        cluster.pass(4_000);
        assert_eq!(cluster.renew(leader, id), 5_000);
    }
    cluster.pass(4_800);
    assert_eq!(cluster.get(leader, "k").as_deref(), Some("v"));
    cluster.pass(500);
    for node in 1..=3 {
        assert_eq!(cluster.get(node, "k"), None);
    }
    assert_eq!(cluster.renew(leader, id), 0);
    let late = cluster.txn(leader, &then(vec![TxnOp::put("other", "v"), leased("k", id)]));
    assert_eq!(late.unwrap_err().code, ErrorCode::LeaseNotFound);
    assert_eq!(cluster.get(leader, "other"), None, "nothing of the transaction is applied");
    cluster.same_state();
}

/// Guarantee: L1, L2
#[test]
#[ignore = "long"]
fn lease_outlives_its_leader_and_then_ends() {
    for (seed, after_ms) in [(0, 0), (1, 1_500), (2, 4_500)] {
        let mut cluster = Cluster::seeded(seed, 3, tiny);
        let old = cluster.elect();
        let id = cluster.grant(old, 5_000);
        cluster.pass(3_000);
        let sent_at = cluster.now();
        assert_eq!(cluster.renew(old, id), 5_000);
        cluster.pass(after_ms);
        cluster.crash(old, CrashKind::PowerLoss);
        let new = cluster.elect_without(old);
        let elected_at = cluster.now();
        cluster.run_until(20_000, |cluster| !cluster.has_lease(new, id));
        assert!(cluster.now().since(sent_at) > 5_000_000_000);
        assert!(cluster.now().since(elected_at) < 5_300_000_000);
    }
}

/// Guarantee: L1
#[test]
fn lease_renewal_is_not_acknowledged_before_its_commit() {
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    let id = cluster.grant(leader, 60_000);
    cluster.pass(300);
    cluster.others(leader).into_iter().for_each(|node| cluster.hold(node, Lane::Log, true));
    let origin = cluster.send_renewal(leader, id);
    cluster.pass(300);
    assert_eq!(cluster.reply(leader, origin), None);
    cluster.others(leader).into_iter().for_each(|node| cluster.hold(node, Lane::Log, false));
    assert_eq!(leases(cluster.answer(leader, origin)).unwrap().leases[0].ttl_ms, 60_000);
}

/// Guarantee: L3
#[test]
fn lease_end_deletes_only_the_keys_that_still_have_it() {
    for on_disk in [false, true] {
        let (mut cluster, mut leader) = Cluster::with_leader(3, uncached);
        let [id, other] = [600_000; 2].map(|ttl_ms| cluster.grant(leader, ttl_ms));
        let long = format!("k{}", "x".repeat(MAX_KEY_BYTES - 1));
        let keys = ["kz", "k-moved", "k-plain", "k-detached", "k-deleted", "k-back", &long, "ka"];
        cluster.txn(leader, &then(keys.map(|key| leased(key, id)).into())).unwrap();
        cluster
            .txn(leader, &then(vec![leased("k-moved", other), TxnOp::put("k-detached", "v")]))
            .unwrap();
        for key in ["k-plain", "k-back"] {
            cluster.put(leader, key, "v");
        }
        let deleted = cluster.send_delete(leader, "k-deleted");
        cluster.answer(leader, deleted);
        cluster.txn(leader, &then(vec![leased("k-back", id)])).unwrap();
        if on_disk {
            leader = cluster.flush_and_restart();
        }
        let follower = cluster.another(leader);
        assert_eq!(cluster.lease_keys(follower, id).unwrap(), ["k-back", "ka", &long, "kz"]);

        let revoked = cluster.ask(leader, Request::Lease(LeaseRequest::Revoke(id)));
        let Response::Written { last_seq, .. } = revoked else { panic!("{revoked:?}") };
        cluster.pass(300);
        let deletes = ["k-back", "ka", &long, "kz"].map(|key| (last_seq.0, format!("-{key}")));
        assert_eq!(cluster.changes_from(follower, last_seq), deletes);
        assert_eq!(cluster.lease_keys(leader, id), Err(ErrorCode::LeaseNotFound));
        assert_eq!(cluster.lease_keys(leader, other).unwrap(), ["k-moved"]);
        cluster.same_state();
    }
}

/// Guarantee: L3
#[test]
#[ignore = "long"]
fn leases_that_end_together_have_a_sequence_number_each() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let grant = Request::Lease(LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms: 3_000 });
    let origins: Vec<_> = (0..1_100).map(|_| cluster.send(leader, grant)).collect();
    let ids = origins
        .into_iter()
        .map(|origin| leases(cluster.answer(leader, origin)).unwrap().leases[0].id);
    let ids: Vec<_> = ids.collect();
    for (n, id) in ids.iter().enumerate().step_by(100) {
        cluster
            .txn(
                leader,
                &then(vec![leased(&format!("k{n}b"), *id), leased(&format!("k{n}a"), *id)]),
            )
            .unwrap();
    }
    let from = cluster.node(leader).last_seq().next();
    cluster.pass(3_500);
    assert_eq!(cluster.node(leader).stats(cluster.now()).leases.live, 0);
    let changes = cluster.changes_from(leader, from);
    let by_seq: Vec<_> = changes.chunk_by(|a, b| a.0 == b.0).collect();
    assert_eq!(by_seq.len(), 11);
    for pair in by_seq {
        assert_eq!((pair.len(), pair[0].1.replace('a', "b")), (2, pair[1].1.clone()));
    }
    cluster.same_state();
}

#[test]
#[ignore = "long"]
fn lease_renewals_share_entries_and_no_lease_means_no_entry() {
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    let ids: Vec<_> = (0..20).map(|_| cluster.grant(leader, 3_000)).collect();
    let first = cluster.node(leader).applied();
    let mut origins = Vec::new();
    cluster.others(leader).into_iter().for_each(|node| cluster.hold(node, Lane::Log, true));
    for id in ids.iter().cycle().take(200) {
        origins.push(cluster.send_renewal(leader, *id));
        cluster.pass(1);
    }
    cluster.others(leader).into_iter().for_each(|node| cluster.hold(node, Lane::Log, false));
    for origin in origins {
        assert_eq!(leases(cluster.answer(leader, origin)).unwrap().leases[0].ttl_ms, 3_000);
    }
    let entries = cluster.node(leader).applied().0 - first.0;
    assert!(entries <= 3, "{entries}");
    cluster.pass(4_000);
    let last = cluster.node(leader).applied();
    cluster.pass(400_000);
    assert_eq!(cluster.node(leader).applied(), last);
}

#[test]
#[ignore = "long"]
fn lease_comes_with_a_snapshot_and_ends_there() {
    let (mut cluster, leader) = Cluster::with_leader(3, uncached);
    let follower = cluster.another(leader);
    cluster.crash(follower, CrashKind::PowerLoss);
    let id = cluster.grant(leader, 60_000);
    cluster.txn(leader, &then(vec![leased("k", id)])).unwrap();
    cluster.restart(follower);
    crash_and_outgrow(&mut cluster, leader, follower);
    cluster.restart(follower);
    cluster.run_until(20_000, |c| c.installed(follower) == 1);
    assert_eq!(cluster.lease_keys(follower, id).unwrap(), ["k"]);
    cluster.run_until(70_000, |c| !c.has_lease(follower, id));
    assert_eq!(cluster.get(follower, "k"), None);
    cluster.same_state();
}

#[test]
fn lease_limit_counts_only_keys_that_have_the_lease() {
    let (mut cluster, leader) = Cluster::with_leader(1, |_| {});
    let id = cluster.full_lease(leader);
    assert_eq!(cluster.attach(leader, id, FULL..FULL + 1), Err(ErrorCode::LeaseLimit));
    cluster.attach(leader, id, 0..1).expect("it has the lease already");
    cluster.put(leader, &long_key(7), "without a lease");
    cluster.attach(leader, id, FULL..FULL + 1).expect("the stale link makes room");
    assert_eq!(cluster.lease_keys(leader, id).unwrap().len(), FULL);
}

fn long_key(n: usize) -> String {
    format!("k{n:0>width$}", width = MAX_KEY_BYTES - 1)
}

/// The number of long keys that fill a lease.
const FULL: usize = MAX_LEASE_KEY_BYTES / MAX_KEY_BYTES;

impl Cluster {
    /// Attaches the long keys with these numbers.
    fn attach(&mut self, node: u64, id: LeaseId, keys: Range<usize>) -> Result<(), ErrorCode> {
        let txn = then(keys.map(|n| leased(&long_key(n), id)).collect());
        self.txn(node, &txn).map(drop).map_err(|error| error.code)
    }

    fn full_lease(&mut self, node: u64) -> LeaseId {
        let id = self.grant(node, 600_000);
        for first in (0..FULL).step_by(128) {
            self.attach(node, id, first..first + 128).unwrap();
        }
        id
    }

    /// The blocks that a node reads to refuse one more key of a full lease. Lookups and scans both
    /// count, and each long key fills a block.
    fn reads_of_refusal(&mut self, node: u64, id: LeaseId) -> u64 {
        // Only sstables have blocks.
        self.driver(node).node.machine_mut().freeze();
        self.settle();
        let reads = |cluster: &Self| {
            let cache = cluster.node(node).engine().stats().cache;
            cache.hits + cache.misses
        };
        let before = reads(self);
        assert_eq!(self.attach(node, id, 9_000..9_001), Err(ErrorCode::LeaseLimit));
        reads(self) - before
    }
}

#[test]
#[ignore = "long"]
fn full_lease_is_searched_at_most_once() {
    let (mut cluster, node) = Cluster::with_leader(1, |_| {});
    let id = cluster.full_lease(node);
    assert!(cluster.reads_of_refusal(node, id) < 10, "there was no plain write");
    cluster.put(node, "other", "1");
    assert!(cluster.reads_of_refusal(node, id) >= FULL as u64);
    let mut empty_range = WriteBatch::new();
    empty_range.delete_range(b"k00", b"k000").unwrap();
    for n in 0..3 {
        cluster.put(node, "other", "2");
        cluster.send_batch(node, &empty_range);
        cluster.put(node, &long_key(n), "without a lease");
        cluster.attach(node, id, FULL + n..FULL + n + 1).unwrap();
        assert!(cluster.reads_of_refusal(node, id) < 10);
    }
}

/// One follower restarts all the time, so it searches while the others answer from memory.
#[test]
#[ignore = "long"]
fn full_lease_is_judged_alike_after_restarts() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let id = cluster.full_lease(leader);
    let follower = cluster.another(leader);
    let mut next = FULL;
    // Checks that the lease has room for exactly this many keys, and fills it.
    let mut fill = |cluster: &mut Cluster, room: usize| {
        cluster.driver(follower).node.machine_mut().freeze();
        cluster.pass(300);
        cluster.restart(follower);
        let too_many = cluster.attach(leader, id, next..next + room + 1);
        assert_eq!(too_many, Err(ErrorCode::LeaseLimit));
        cluster.attach(leader, id, next..next + room).unwrap();
        next += room;
    };
    cluster.send_delete(leader, &long_key(0));
    fill(&mut cluster, 1);
    // A range delete, and a key that was attached after the search.
    let mut batch = WriteBatch::new();
    batch.delete_range(long_key(10).as_bytes(), long_key(13).as_bytes()).unwrap();
    batch.put(long_key(FULL).as_bytes(), b"without a lease").unwrap();
    cluster.send_batch(leader, &batch);
    // A stale link becomes valid again.
    cluster.attach(leader, id, 11..12).unwrap();
    fill(&mut cluster, 3);
    // A write whose condition fails detaches nothing, and a transaction leaves no link behind.
    let mut batch = WriteBatch::new();
    batch.require(b"missing", Expect::Exists).unwrap();
    batch.delete(long_key(20).as_bytes()).unwrap();
    cluster.send_batch(leader, &batch);
    cluster.txn(leader, &then(vec![leased(&long_key(21), LeaseId::ZERO)])).unwrap();
    cluster.send_delete(leader, &long_key(21));
    fill(&mut cluster, 1);
    cluster.same_state();
    let attachments =
        |node| cluster.node(node).cx.replica.rows().leases().get(id).unwrap().attachments;
    assert_eq!(attachments(follower), attachments(leader));
}

#[test]
fn lease_id_and_ttl_rules() {
    let (mut cluster, leader) = Cluster::with_leader(1, |_| {});
    // No clock entry follows a grant for a while after this one.
    let other = cluster.grant(leader, 60_000);
    cluster.renew(leader, other);
    let mut grant = |id| {
        let request = LeaseRequest::Grant { id: LeaseId(id), ttl_ms: 1 };
        let granted = leases(cluster.ask(leader, Request::Lease(request)));
        granted.map(|reply| (reply.leases[0].id.0, reply.leases[0].ttl_ms))
    };
    let (first, ttl_ms) = grant(0).unwrap();
    assert!((1 << 48..1 << 53).contains(&first));
    assert_eq!(ttl_ms, 2_000, "a lease outlasts an election");
    assert_eq!(grant(u64::MAX), Ok((u64::MAX, 2_000)));
    let next = first + 4;
    assert_eq!(grant(next), Ok((next, 2_000)));
    assert_eq!(grant(0), Ok((first + 3, 2_000)));
    assert_eq!(grant(0), Ok((next + (1 << 44), 2_000)), "a client has chosen its id");
    assert_eq!(grant(next), Err(ErrorCode::LeaseExists));
}

/// Guarantee: F1
#[test]
fn lease_ends_on_a_full_disk() {
    let (mut cluster, leader) = Cluster::with_leader(1, space::with_reserve);
    let id = cluster.grant(leader, 20_000);
    cluster.txn(leader, &then(vec![leased("k", id)])).unwrap();
    cluster.fill_disk(leader, true);
    cluster.run_until(10_000, |cluster| cluster.node(leader).is_read_only());
    cluster.run_until(30_000, |cluster| !cluster.has_lease(leader, id));
    assert_eq!(cluster.get(leader, "k"), None);
}

/// Guarantee: F1
#[test]
fn full_leader_renews_for_an_hour_and_still_deletes() {
    let (mut cluster, leader) = Cluster::with_leader(1, space::with_reserve);
    let id = cluster.grant(leader, 20_000);
    cluster.txn(leader, &then(vec![leased("k", id)])).unwrap();
    cluster.put(leader, "other", "v");
    cluster.fill_disk(leader, true);
    cluster.run_until(10_000, |cluster| cluster.node(leader).is_read_only());
    for _ in 0..600 {
        let origin = cluster.send_renewal(leader, id);
        assert_eq!(leases(cluster.answer(leader, origin)).map(|reply| reply.leases.len()), Ok(1));
        cluster.pass(6_000);
    }
    assert!(cluster.node(leader).is_read_only() && cluster.get(leader, "k").is_some());

    let mut delete = WriteBatch::new();
    delete.delete(b"other").unwrap();
    let origin = cluster.send_batch(leader, &delete);
    assert!(matches!(cluster.answer(leader, origin), Response::Written { .. }));
}

/// Guarantee: L4
#[test]
fn lease_belongs_to_its_user() {
    use users::{add, ask, change, code, log_in, token};
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    let [root, ann, bob] = [101, 102, 103];
    for (conn, name) in [(root, "root"), (ann, "ann"), (bob, "bob")] {
        change(&mut cluster, leader, root, &add(name, conn == root, "k"));
        assert_eq!(code(&log_in(&mut cluster, leader, conn, name, &token(name))), None);
    }
    assert_eq!(code(&change(&mut cluster, leader, root, &AccessChange::Require(true))), None);
    let mut lease = |conn, request| ask(&mut cluster, leader, conn, Request::Lease(request));
    let id = leases(lease(ann, LeaseRequest::Grant { id: LeaseId::ZERO, ttl_ms: 60_000 }))
        .unwrap()
        .leases[0]
        .id;
    let chosen = LeaseRequest::Grant { id: LeaseId(1 << 40), ttl_ms: 60_000 };
    assert_eq!(code(&lease(bob, chosen)), Some(ErrorCode::PermissionDenied));
    let list = LeaseRequest::List { after: LeaseId::ZERO };
    assert_eq!(
        [root, ann, bob].map(|conn| leases(lease(conn, list)).unwrap().leases.len()),
        [1, 1, 0]
    );
    let ids = [id.0.to_be_bytes()];
    let get = LeaseRequest::Get { id, with_keys: true };
    for request in [get, LeaseRequest::Renew(LeaseIds::new(&ids)), LeaseRequest::Revoke(id)] {
        assert_eq!(code(&lease(bob, request)), Some(ErrorCode::PermissionDenied), "{request:?}");
    }
    for (conn, key, expected) in
        [(bob, "k1", Some(ErrorCode::PermissionDenied)), (ann, "k2", None), (root, "secret", None)]
    {
        let batch = WriteBatch::txn(&then(vec![leased(key, id)])).unwrap();
        let request = txn_request(&batch);
        assert_eq!(code(&ask(&mut cluster, leader, conn, request)), expected, "{key}");
    }
    let mut lease = |conn, request| ask(&mut cluster, leader, conn, Request::Lease(request));
    assert_eq!(leases(lease(ann, get)).unwrap().keys, ["k2"], "only the keys that she may read");
    assert_eq!(code(&lease(root, LeaseRequest::Revoke(id))), None);
}

/// Guarantee: A4
#[test]
#[ignore = "long"]
fn txn_refusal_is_kept_for_a_retry() {
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    let mut batch = WriteBatch::txn(&then(vec![leased("k", LeaseId(77))])).unwrap();
    batch.set_client(cluster.register(leader), 1, 1);
    let request = txn_request(&batch);
    assert_eq!(error(Some(cluster.ask(leader, request))).code, ErrorCode::LeaseNotFound);
    let grant = LeaseRequest::Grant { id: LeaseId(77), ttl_ms: 600_000 };
    leases(cluster.ask(leader, Request::Lease(grant))).unwrap();
    let leader = cluster.flush_and_restart();
    assert_eq!(error(Some(cluster.ask(leader, request))).code, ErrorCode::LeaseNotFound);
    assert_eq!(cluster.get(leader, "k"), None);
}

/// Guarantee: H1
#[test]
fn txn_changes_reach_watches_in_the_order_of_the_operations() {
    let (mut cluster, leader) = Cluster::with_leader(3, uncached);
    let first = cluster.txn(leader, &then(vec![TxnOp::put("kb", "v")])).unwrap().seq;
    let ops =
        vec![TxnOp::put("kz", "v"), TxnOp::Delete { key: "kb".into() }, TxnOp::put("ka", "v")];
    let seq = cluster.txn(leader, &then(ops)).unwrap().seq;
    assert_eq!((first.0, seq.0), (2, 3), "the history takes no number of its own");
    let expected =
        [(2, "+kb"), (3, "+kz"), (3, "-kb"), (3, "+ka")].map(|(seq, key)| (seq, key.to_owned()));
    assert_eq!(cluster.changes_from(leader, first), expected, "from memory");
    let leader = cluster.flush_and_restart();
    assert_eq!(cluster.changes_from(leader, first), expected, "from the tables");
}

#[test]
fn txn_updates_keep_value_or_lease_and_reads_count_the_past() {
    let (mut cluster, leader) = Cluster::with_leader(3, uncached);
    let id = cluster.grant(leader, 600_000);
    let ops = vec![leased("k1", id), TxnOp::put("k2", "kept"), TxnOp::put("k3", "v")];
    let before = cluster.txn(leader, &then(ops)).unwrap().seq;
    let leader = cluster.flush_and_restart();
    let read = |limit, snapshot| TxnOp::Read {
        start: b"k".to_vec(),
        end: Some(b"l".to_vec()),
        limit,
        keys_only: false,
        count: true,
        snapshot,
    };
    let ops = vec![
        TxnOp::Update { key: "k1".into(), value: Some("new".into()), lease: None },
        TxnOp::Update { key: "k2".into(), value: None, lease: Some(id) },
        TxnOp::Delete { key: "k3".into() },
        read(0, SequenceNumber::ZERO),
        read(1, before),
    ];
    let result = cluster.txn(leader, &then(ops)).unwrap();
    let found = |op: &OpResult| {
        let OpResult::Read { entries, more, count } = op else { panic!("{op:?}") };
        let entries = entries.iter().map(|e| (e.value.clone(), e.version, e.lease));
        (entries.collect::<Vec<_>>(), *more, *count)
    };
    assert_eq!(
        found(&result.ops[3]),
        (vec![("new".into(), 2, id), ("kept".into(), 2, id)], false, Some(2))
    );
    assert_eq!(found(&result.ops[4]), (vec![("v".into(), 1, id)], true, Some(3)));
    assert_eq!(cluster.lease_keys(leader, id).unwrap(), ["k1", "k2"]);
    let future = read(0, SequenceNumber(1 << 30));
    for ops in [vec![future.clone()], vec![TxnOp::put("k4", "v"), future]] {
        assert_eq!(cluster.txn(leader, &then(ops)).unwrap_err().code, ErrorCode::SnapshotTooNew);
    }
    assert_eq!(cluster.get(leader, "k4"), None);
    cluster.same_state();
}

/// The lease is full, and its attachments stay behind.
#[test]
fn lease_loses_the_keys_of_a_large_delete() {
    let (mut cluster, alone) = Cluster::with_leader(1, |_| {});
    let id = cluster.grant(alone, 600_000);
    let long = |n: usize| format!("k{n:04}{}", "x".repeat(MAX_KEY_BYTES - 5));
    let full = MAX_LEASE_KEY_BYTES / MAX_KEY_BYTES;
    for first in (0..full).step_by(128) {
        let puts = (first..first + 128).map(|n| leased(&long(n), id)).collect();
        cluster.txn(alone, &then(puts)).unwrap();
    }
    // With this key, the bytes are too many for tombstones.
    cluster.put(alone, "k", "v");
    let all = TxnOp::DeleteEach { start: b"k".to_vec(), end: b"l".to_vec() };
    let result = cluster.large_txn(alone, &then(vec![all])).unwrap();
    assert_eq!(result.ops, [OpResult::Deleted { count: full as u64 + 1 }]);
    assert_eq!(cluster.node(alone).machine().range_deletes(), 1);
    assert_eq!(cluster.lease_keys(alone, id), Ok(Vec::new()));
    cluster.txn(alone, &then(vec![leased("k", id)])).unwrap();
    assert_eq!(cluster.lease_keys(alone, id), Ok(vec!["k".to_owned()]));
}

#[test]
fn renewal_passes_a_burst_of_writes() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let lease = cluster.grant(leader, 5_000);
    cluster.pass(500);
    let followers = cluster.others(leader);
    followers.iter().for_each(|node| cluster.hold(*node, Lane::Log, true));
    let before = cluster.node(leader).last_seq().0;

    let value = "v".repeat(20_000);
    let burst = [(); 12].map(|()| cluster.send_put(leader, "k", &value));
    let renewal = cluster.send_renewal(leader, lease);
    cluster.pass(RENEWAL_PAUSE_NS / 1_000_000);
    followers.iter().for_each(|node| cluster.hold(*node, Lane::Log, false));

    assert_eq!(leases(cluster.answer(leader, renewal)).unwrap().seq.0, before + 1);
    assert!(burst.map(|write| done(Some(cluster.answer(leader, write)))).is_sorted());
}

#[test]
fn lease_survives_while_its_renewal_waits_for_a_slow_round() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let [long, short] = [60_000, 2_000].map(|ttl_ms| cluster.grant(leader, ttl_ms));
    cluster.pass(200);
    let followers = cluster.others(leader);
    followers.iter().for_each(|node| cluster.hold(*node, Lane::Log, true));

    cluster.send_renewal(leader, long);
    cluster.pass(1_700);
    let renewal = cluster.send_renewal(leader, short);
    cluster.pass(3_000);
    followers.iter().for_each(|node| cluster.hold(*node, Lane::Log, false));
    assert_eq!(leases(cluster.answer(leader, renewal)).unwrap().leases[0].ttl_ms, 2_000);
}

#[test]
fn renewal_does_not_wait_for_the_round_before_it() {
    let (mut cluster, leader) = Cluster::with_leader(3, |_| {});
    let ids = [(); 2].map(|()| cluster.grant(leader, 60_000));
    let follower = cluster.another(leader);
    let timeout_ms = cluster.node(leader).config().raft.election_timeout_ns / 1_000_000;
    cluster.pass(200);

    // The leader receives both renewals, but its entries do not reach the follower yet.
    cluster.intercept(|message| matches!(message.body, Body::Append(_)));
    let renewals = ids.map(|id| {
        let renewal = cluster.send_renewal(follower, id);
        cluster.pass(timeout_ms / 3);
        renewal
    });

    // No further round reaches the leader.
    cluster.intercept(|message| matches!(message.body, Body::Propose(_)));
    for renewal in renewals {
        assert_eq!(leases(cluster.answer(follower, renewal)).unwrap().leases[0].ttl_ms, 60_000);
    }
}

/// Guarantee: L4
#[test]
fn lease_without_an_owner_needs_the_right_to_its_keys() {
    use users::{add, ask, change, code, log_in, token};
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    let id = cluster.grant(leader, 600_000);
    cluster.txn(leader, &then(vec![leased("ann/1", id)])).unwrap();
    let [root, ann, bob] = [101, 102, 103];
    let node = cluster.another(leader);
    for (conn, name) in [(root, "root"), (ann, "ann"), (bob, "bob")] {
        change(&mut cluster, node, root, &add(name, conn == root, name));
        assert_eq!(code(&log_in(&mut cluster, node, conn, name, &token(name))), None);
    }
    assert_eq!(code(&change(&mut cluster, node, root, &AccessChange::Require(true))), None);

    let denied = Some(ErrorCode::PermissionDenied);
    let revoke = Request::Lease(LeaseRequest::Revoke(id));
    let attach = |key| WriteBatch::txn(&then(vec![leased(key, id)])).unwrap();
    let ids = [id.0.to_be_bytes()];
    for (conn, request, expected) in [
        (bob, revoke, denied),
        (bob, txn_request(&attach("bob/1")), denied),
        (bob, Request::Lease(LeaseRequest::Renew(LeaseIds::new(&ids))), None),
        (ann, txn_request(&attach("ann/2")), None),
        // Now the lease has a key that Ann may not write.
        (root, txn_request(&attach("secret")), None),
        (ann, txn_request(&attach("ann/3")), denied),
        (ann, revoke, denied),
        (root, revoke, None),
    ] {
        assert_eq!(code(&ask(&mut cluster, node, conn, request)), expected, "{conn}: {request:?}");
    }
    cluster.same_state();
}

#[test]
fn leases_that_expire_together_wait_for_flushes() {
    let (mut cluster, node) = Cluster::with_leader(1, |config| config.memtable_bytes = 256 << 10);
    let ids = Vec::from_iter((0..5).map(|_| cluster.grant(node, 20_000)));
    for first in (0..5 * FULL).step_by(128) {
        cluster.attach(node, ids[first / FULL], first..first + 128).unwrap();
    }

    // The end of a lease adds all its keys to the memtables.
    cluster.hold(node, Lane::Flush, true);
    cluster.pass(30_000);
    let left = |cluster: &Cluster| ids.iter().filter(|id| cluster.has_lease(node, **id)).count();
    assert!((1..5).contains(&left(&cluster)), "{} leases are left", left(&cluster));
    cluster.hold(node, Lane::Flush, false);
    cluster.run_until(10_000, |cluster| left(cluster) == 0);
    assert_eq!(cluster.get(node, &long_key(0)), None);
}

/// Guarantee: F1
#[test]
fn successor_of_a_leader_without_room_keeps_the_leases() {
    let (mut cluster, leader) = Cluster::with_leader(3, space::with_reserve);
    let [kept, abandoned] = [(); 2].map(|()| cluster.grant(leader, 10_000));
    cluster.pass(1_000);

    // The successor cannot know whether the full leader has refused renewals.
    (1..=3).for_each(|node| cluster.fill_disk(node, true));
    cluster.run_until(10_000, |cluster| cluster.node(leader).is_read_only());
    cluster.pass(6_000);
    (1..=3).for_each(|node| cluster.fill_disk(node, false));
    cluster.crash(leader, CrashKind::Process);
    let next = cluster.elect_without(leader);
    cluster.pass(4_000);
    assert!(cluster.renew(next, kept) > 0);
    cluster.run_until(10_000, |cluster| !cluster.has_lease(next, abandoned));
}
