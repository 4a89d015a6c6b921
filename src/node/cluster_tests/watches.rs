//! Watches of three nodes against a model: whatever happens to the nodes, each client gets each
//! change of its range once, in order, and whole. The model is made from the log entries, and knows
//! neither buffers nor tables.

use super::*;
use crate::EntryOutcome;
use crate::testing::TxnSource;
use crate::testing::txn_model::TxnModel;
use beachdb_base::access::{AccessChange, Rights};
use beachdb_base::batch::{BatchRef, Op, WriteBatch};
use beachdb_base::change::{Change, ChangeKind};
use beachdb_base::limits::MAX_RANGE_DELETES;
use beachdb_base::txn::{OpResult, Txn, TxnOp, TxnResult};
use beachdb_base::{KeyVersion, change};
use beachdb_env::Lane;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Every entry that was applied, as the nodes showed it.
#[derive(Default)]
struct Entries(BTreeMap<LogIndex, (Bytes, EntryOutcome)>);

impl Entries {
    /// Takes what the nodes have applied since the last call. Called before one of them stops.
    fn collect(&mut self, cluster: &mut Cluster) {
        for node in cluster.running() {
            for observed in std::mem::take(&mut cluster.driver(node).observed) {
                let Observed::Applied { index, payload, outcome, .. } = observed else { continue };
                let entry = (payload, outcome);
                assert_eq!(*self.0.entry(index).or_insert_with(|| entry.clone()), entry, "{index}");
            }
        }
    }

    /// All changes of clients, in order.
    fn changes(&self) -> Vec<Change> {
        let mut model = TxnModel::default();
        let mut changes = Vec::new();
        for (index, (payload, outcome)) in (1..).map(LogIndex).zip(self.0.values()) {
            assert!(self.0.contains_key(&index), "entry {index} was applied by no node");
            let batch = BatchRef::parse(payload).unwrap();
            let EntryOutcome::Written { first_seq, last_seq } = *outcome else { continue };
            if batch.internal().is_some() || first_seq > last_seq {
                continue;
            }
            if let Some(txn) = batch.txn() {
                let before = model.keys.clone();
                let ops = executed(&txn, &model.txn(&txn, last_seq));
                let mut made = difference(&before, &model, last_seq);
                made.sort_by_key(|change| ops.iter().position(|op| names(op, &change.key)));
                changes.extend(made);
                continue;
            }
            for (seq, op) in (first_seq.0..).map(SequenceNumber).zip(batch.ops()) {
                let copy = Bytes::copy_from_slice;
                changes.push(match op {
                    Op::Put { key, value } => {
                        model.write(key, Some(value), seq);
                        Change::put(copy(key), KeyVersion::plain(seq), copy(value))
                    }
                    Op::Delete { key } => {
                        model.write(key, None, seq);
                        Change { seq, key: copy(key), kind: ChangeKind::Delete }
                    }
                    Op::DeleteRange { start, end } => {
                        let is_gone = |key: &[u8]| key >= start && (end.is_empty() || key < end);
                        let gone: Vec<_> =
                            model.keys.extract_if(.., |key, _| is_gone(key)).collect();
                        if batch.wants_tombstones() {
                            let kind = || ChangeKind::Delete;
                            let keys = gone.into_iter().map(|(key, _)| key.into());
                            changes.extend(keys.map(|key| Change { seq, key, kind: kind() }));
                            continue;
                        }
                        let kind = ChangeKind::DeleteRange { end: copy(end) };
                        Change { seq, key: copy(start), kind }
                    }
                    other => panic!("{other:?}"),
                });
            }
        }
        changes
    }
}

/// The operations of the chosen branches, in order.
fn executed(txn: &Txn, result: &TxnResult) -> Vec<TxnOp> {
    let ops = if result.succeeded { &txn.then_ops } else { &txn.else_ops };
    let flat = ops.iter().zip(&result.ops).flat_map(|pair| match pair {
        (TxnOp::Txn(txn), OpResult::Txn(result)) => executed(txn, result),
        (op, _) => vec![op.clone()],
    });
    flat.collect()
}

/// Whether an operation puts or deletes this key.
fn names(op: &TxnOp, wanted: &[u8]) -> bool {
    match op {
        TxnOp::Put { key, .. } | TxnOp::Update { key, .. } | TxnOp::Delete { key } => key == wanted,
        TxnOp::DeleteEach { start, end } => {
            &start[..] <= wanted && (end.is_empty() || wanted < &end[..])
        }
        TxnOp::Read { .. } | TxnOp::Txn(_) => false,
    }
}

/// What a transaction did, by key.
fn difference(
    before: &crate::testing::txn_model::Keys,
    after: &TxnModel,
    seq: SequenceNumber,
) -> Vec<Change> {
    let gone = before.keys().filter(|key| !after.keys.contains_key(*key));
    let gone = gone.map(|key| Change { seq, key: key.clone().into(), kind: ChangeKind::Delete });
    let put = after.keys.iter().filter(|(_, (version, _))| version.modified == seq);
    let put = put.map(|(key, (version, value))| {
        Change::put(key.clone().into(), *version, value.clone().into())
    });
    let mut changes: Vec<Change> = gone.chain(put).collect();
    changes.sort_by(|a, b| a.key.cmp(&b.key));
    changes
}

/// A client that watches a range at any node, and keeps what it hears.
struct Client {
    start: Vec<u8>,
    end: Vec<u8>,
    next: SequenceNumber,
    heard: Vec<Change>,
    asked: Option<(u64, Origin)>,
    replies: u64,
}

impl Client {
    fn new(source: &mut TxnSource, next: SequenceNumber) -> Self {
        let a = source.key();
        let b = source.key();
        let (start, end) = match source.below(5) {
            0 => (vec![], vec![]),
            1 => (a, vec![]),
            2 => (b"txn-1".to_vec(), b"txn-2".to_vec()),
            3 if a != b => (a.clone().min(b.clone()), a.max(b)),
            _ => (a.clone(), [&a[..], b"\0"].concat()),
        };
        Self { start, end, next, heard: Vec::new(), asked: None, replies: 0 }
    }

    /// Takes its reply, if there is one, and asks again.
    fn step(&mut self, cluster: &mut Cluster, source: &mut TxnSource) {
        if let Some((node, origin)) = self.asked {
            match cluster.reply(node, origin) {
                None => return,
                Some(Response::Changes { changes, .. }) => self.hear(changes),
                Some(Response::Error(e)) => {
                    // The disks work, so each search ends in time.
                    let is_late = e.code == ErrorCode::DeadlineExceeded;
                    assert!(e.safe_to_retry() && !is_late, "{e}");
                }
                Some(other) => panic!("{other:?}"),
            }
        }
        let nodes = cluster.running();
        let node = nodes[source.below(nodes.len() as u64) as usize];
        let watch = Request::Watch {
            from: self.next,
            wait_ms: [0, 50, 400, 5_000][source.below(4) as usize],
            max_bytes: [0, 1, 700][source.below(3) as usize],
            start: &self.start,
            end: &self.end,
        };
        let origin = Origin { conn: 9, request_id: cluster.next_request() };
        cluster.driver(node).request(origin, watch, 1_000);
        self.asked = Some((node, origin));
    }

    fn hear(&mut self, found: change::Changes) {
        let covered = self.next..=found.through;
        assert!(found.changes.iter().all(|change| covered.contains(&change.seq)), "{found:?}");
        // A follower may be behind the node that replied before.
        self.next = self.next.max(found.through.next());
        self.heard.extend(found.changes);
        self.replies += 1;
    }
}

fn observed(config: &mut NodeConfig) {
    tiny(config);
    config.observe = true;
    config.cache_bytes = 0;
}

/// A watch of all keys.
const fn all(from: SequenceNumber, wait_ms: u32) -> Request<'static> {
    Request::Watch { from, wait_ms, max_bytes: 0, start: b"", end: b"" }
}

/// Begins the history, and returns the first sequence number after its beginning.
fn begin_history(cluster: &mut Cluster) -> SequenceNumber {
    let leader = cluster.elect();
    let Response::Changes { changes, .. } = cluster.ask(leader, all(SequenceNumber::ZERO, 0))
    else {
        panic!()
    };
    changes.through.next()
}

/// A plain write or a transaction at the leader. Nobody waits for its result.
fn write_something(cluster: &mut Cluster, source: &mut TxnSource) {
    let Some(leader) = cluster.leaders().first().copied() else { return };
    let mut batch = WriteBatch::new();
    match source.below(8) {
        0..3 => {
            let txn = source.txn(cluster.node(leader).last_seq()).without_reads();
            if !txn.has_changes() {
                return;
            }
            batch = WriteBatch::txn(&txn).unwrap();
        }
        3 => batch.delete(&source.key()).unwrap(),
        4 => {
            let a = source.key();
            let b = source.key();
            let end = [&a.clone().max(b.clone())[..], b"0"].concat();
            batch.delete_range(&a.min(b), &end).unwrap();
        }
        _ => (0..=source.below(4)).for_each(|_| batch.put(&source.key(), &source.value()).unwrap()),
    }
    let batch = BatchRef::parse(batch.as_bytes()).unwrap();
    let request = match batch.is_txn() {
        true => Request::Txn(batch),
        false => Request::Write { opcode: Opcode::Write, batch },
    };
    let origin = Origin { conn: 8, request_id: cluster.next_request() };
    cluster.driver(leader).request(origin, request, 10_000);
}

/// Something that watches must survive. Returns the node whose connections have ended.
fn disturb(cluster: &mut Cluster, entries: &mut Entries, source: &mut TxnSource) -> Option<u64> {
    entries.collect(cluster);
    let leader = cluster.elect();
    let node = 1 + source.below(3);
    match source.below(4) {
        0 => {
            let kind = [CrashKind::PowerLoss, CrashKind::Process][source.below(2) as usize];
            cluster.crash(node, kind);
            cluster.elect_without(node);
            entries.collect(cluster);
            cluster.restart(node);
            return Some(node);
        }
        1 => {
            let follower = cluster.another(leader);
            crash_and_outgrow(cluster, leader, follower);
            cluster.restart(follower);
            return Some(follower);
        }
        2 => {
            let next = cluster.another(leader);
            // It may decline.
            drop(cluster.admin(leader, Admin::Transfer(Some(NodeId(next)))));
        }
        _ => {
            cluster.cut_off(node);
            cluster.pass(3_000);
            cluster.heal();
        }
    }
    None
}

/// Guarantee: R13
#[test]
fn every_change_is_heard_once_and_in_order_over_restarts_snapshots_and_leaders() {
    let mut replies = 0;
    let mut installed = 0;
    let mut heard = 0;
    for seed in beachdb_env::sim::sweep(0..6) {
        let mut cluster = Cluster::seeded(seed, 3, observed);
        let mut source = TxnSource::new(seed);
        let mut entries = Entries::default();
        let first = begin_history(&mut cluster);
        let mut clients: Vec<_> = (0..10).map(|_| Client::new(&mut source, first)).collect();
        for round in 0..400 {
            if round % 80 == 40 {
                let restarted = disturb(&mut cluster, &mut entries, &mut source);
                for client in &mut clients {
                    client.asked.take_if(|(node, _)| Some(*node) == restarted);
                }
            }
            for _ in 0..source.below(4) {
                write_something(&mut cluster, &mut source);
            }
            clients.iter_mut().for_each(|client| client.step(&mut cluster, &mut source));
            cluster.pass(source.below(3) * 20);
            entries.collect(&mut cluster);
        }
        cluster.pass(3_000);
        cluster.same_state();
        let last = cluster.node(1).last_seq();
        for _ in 0..2_000 {
            clients.iter_mut().for_each(|client| client.step(&mut cluster, &mut source));
            if clients.iter().all(|client| client.next > last) {
                break;
            }
            cluster.pass(20);
        }
        entries.collect(&mut cluster);
        let changes = entries.changes();
        for Client { start, end, next, heard: found, replies: count, .. } in &clients {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let range = format!("seed {seed}, {} to {}", text(start), text(end));
            assert!(*next > last, "{range}: {next} is not after {last}");
            let end = Some(&end[..]).filter(|end| !end.is_empty());
            let expected = changes.iter().filter(|change| change.seq >= first).cloned();
            let expected: Vec<_> = expected.filter_map(|c| c.within(start, end)).collect();
            let differ = expected.iter().zip(found).position(|(a, b)| a != b);
            let at = differ.map(|n| (&expected[n], &found[n]));
            assert!(at.is_none() && expected.len() == found.len(), "{range}: {at:?}");
            replies += count;
            heard += found.len();
        }
        let count = |node| cluster.installed(node);
        installed += (1..=3).map(count).sum::<u64>();
    }
    if beachdb_env::sim::is_full_sweep() {
        assert!(installed > 0 && replies > 2_000 && heard > 2_000, "{installed} {replies} {heard}");
    }
}

/// The follower was suspended for so long that it gets a snapshot, and its clients still wait.
#[test]
fn waiting_watches_continue_after_an_installed_snapshot() {
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    let first = begin_history(&mut cluster);
    let follower = cluster.another(leader);
    cluster.pass(300);
    let watch = |cluster: &mut Cluster, node, key: &str, from, wait_ms| {
        let start = key.as_bytes();
        let end = [key.as_bytes(), b"\0"].concat();
        let watch = Request::Watch { from, wait_ms, max_bytes: 0, start, end: &end };
        let origin = Origin { conn: 9, request_id: cluster.next_request() };
        cluster.driver(node).request(origin, watch, 1_000);
        cluster.settle();
        origin
    };
    let busy = watch(&mut cluster, follower, "busy", first, 200_000);
    let short = watch(&mut cluster, follower, "late", first, 30_000);
    let quiet = watch(&mut cluster, follower, "quiet", first, 200_000);
    let begun_at = cluster.now();
    let stands_at = cluster.node(follower).applied();
    cluster.pause(follower, true);
    for (key, value) in [("busy", "1"), ("late", "1"), ("busy", "2")] {
        cluster.put(leader, key, value);
    }
    outgrow(&mut cluster, leader, stands_at);
    // The tables have the changes, and its disk hangs.
    cluster.hold(follower, Lane::Read, true);
    cluster.pause(follower, false);
    cluster.run_until(20_000, |c| c.installed(follower) == 1);
    assert!(cluster.now().since(begun_at) < 30_000_000_000);
    assert_eq!(cluster.reply(follower, short), None);
    cluster.pass(31_100);
    let late = error(cluster.reply(follower, short));
    assert_eq!(late.code, ErrorCode::DeadlineExceeded, "a second after the end of its wait");
    assert_eq!(cluster.reply(follower, busy), None);
    cluster.hold(follower, Lane::Read, false);
    let changes = |response| match response {
        Response::Changes { changes, .. } => changes.changes,
        other => panic!("{other:?}"),
    };
    let found = changes(cluster.answer(follower, busy));
    let at_the_leader = watch(&mut cluster, leader, "busy", first, 0);
    assert_eq!(found, changes(cluster.answer(leader, at_the_leader)));
    assert_eq!(found.len(), 2);
    assert_eq!(cluster.reply(follower, quiet), None, "its key has not changed");
    cluster.put(leader, "quiet", "no more");
    assert_eq!(changes(cluster.answer(follower, quiet)).len(), 1);
}

/// Else a client would wait for changes there permanently.
#[test]
fn watch_at_a_node_without_a_leader_ends_with_an_error() {
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    let from = begin_history(&mut cluster);
    let follower = cluster.another(leader);
    cluster.pass(300);
    let ask = |cluster: &mut Cluster, wait_ms| cluster.ask(follower, all(from, wait_ms));
    cluster.cut_off(follower);
    assert_eq!(error(Some(ask(&mut cluster, 5_000))).code, ErrorCode::NotLeader);
    assert!(matches!(ask(&mut cluster, 0), Response::Changes { .. }), "what it has can be read");
    cluster.heal();
    cluster.elect();
    cluster.pass(3_000);
    assert!(matches!(ask(&mut cluster, 100), Response::Changes { .. }));
}

fn read_at(cluster: &mut Cluster, node: u64, at: u64) -> Result<String, ErrorCode> {
    match cluster.ask(node, Request::Get { key: b"k", snapshot: SequenceNumber(at) }) {
        Response::Value { value, .. } => Ok(String::from_utf8(value.to_vec()).unwrap()),
        Response::Error(error) => Err(error.code),
        other => panic!("{other:?}"),
    }
}

/// Also on a node that has the floor only from a snapshot.
///
/// Guarantee: R14
#[test]
fn reads_below_the_floor_are_refused_alike_on_every_node() {
    let (mut cluster, leader) = Cluster::with_leader(3, tiny);
    begin_history(&mut cluster);
    let mut written = Vec::new();
    for n in 0..10 {
        cluster.put(leader, "k", &n.to_string());
        written.push(cluster.node(leader).last_seq().0);
    }
    let trim = AdminRequest::TrimHistory(SequenceNumber(written[5]));
    assert!(matches!(cluster.ask(leader, Request::Admin(trim)), Response::Written { .. }));
    let follower = cluster.another(leader);
    crash_and_outgrow(&mut cluster, leader, follower);
    cluster.restart(follower);
    cluster.run_until(20_000, |c| c.installed(follower) == 1);
    cluster.pass(3_000);
    for node in 1..=3 {
        let floor = cluster.node(node).status(Nanos(0)).history_floor;
        assert_eq!(floor, Some(written[5]), "node {node}");
        for (n, seq) in written.iter().enumerate() {
            let expected = if n < 5 { Err(ErrorCode::SnapshotTooOld) } else { Ok(n.to_string()) };
            assert_eq!(read_at(&mut cluster, node, *seq), expected, "node {node}, {n}");
        }
    }
}

#[test]
#[ignore = "long"]
fn history_ends_after_its_time() {
    let (mut cluster, leader) = Cluster::upgraded(3, |config| config.history_ns = 60_000_000_000);
    let follower = cluster.another(leader);
    let watch = |wait_ms| Request::Watch {
        from: SequenceNumber::ZERO,
        wait_ms,
        max_bytes: 0,
        start: b"k",
        end: b"l",
    };
    begin_history(&mut cluster);
    cluster.pass(300);
    assert!(matches!(cluster.ask(follower, watch(0)), Response::Changes { .. }));
    cluster.put(leader, "k", "old");
    let old = cluster.node(leader).last_seq().0;
    cluster.pass(15_000);
    cluster.put(leader, "k", "new");
    cluster.pass(30_000);
    assert_eq!(read_at(&mut cluster, follower, old).as_deref(), Ok("old"));
    // The next leader has noted the times, too.
    cluster.admin(leader, Admin::Transfer(Some(NodeId(follower)))).unwrap();
    cluster.elect_without(leader);
    cluster.pass(60_000);
    for node in 1..=3 {
        assert_eq!(read_at(&mut cluster, node, old), Err(ErrorCode::SnapshotTooOld), "{node}");
    }
    let entries = cluster.node(leader).applied();
    cluster.pass(300_000);
    assert!(cluster.node(leader).applied().0 <= entries.0 + 1, "an idle cluster stays idle");
}

/// A range delete is kept as long as it is part of the history, and there is a limit on them.
#[test]
fn history_ends_early_where_it_would_hold_up_range_deletes() {
    let (mut cluster, alone) = Cluster::with_leader(1, tiny);
    begin_history(&mut cluster);
    let begun_at = cluster.now();
    for n in 0..2 * MAX_RANGE_DELETES {
        let mut batch = WriteBatch::new();
        let key = format!("k{:02}", n % 50);
        batch.delete_range(key.as_bytes(), &[key.as_bytes(), b"9"].concat()).unwrap();
        for tries in 0.. {
            match cluster.ask(alone, write_request(&batch)) {
                Response::Written { .. } => break,
                Response::Error(e) if e.code == ErrorCode::Busy => cluster.pass(100),
                other => panic!("{other:?}"),
            }
            assert!(tries < 100, "range delete {n} waits for the end of the history");
        }
    }
    let ms = cluster.now().since(begun_at) / 1_000_000;
    assert!(ms < 30_000, "{ms} ms");
}

/// Guarantee: U2
#[test]
fn watch_ends_when_its_user_may_no_longer_read_the_range() {
    let (mut cluster, leader) = users::guarded(|_| {});
    let watch = |cluster: &mut Cluster, end: &[u8]| {
        let origin = Origin { conn: users::BOB, request_id: cluster.next_request() };
        let from = SequenceNumber::ZERO;
        let watch = Request::Watch { from, wait_ms: 60_000, max_bytes: 0, start: b"b/", end };
        cluster.driver(leader).request(origin, watch, 10_000);
        cluster.settle();
        origin
    };
    let too_wide = watch(&mut cluster, b"b1");
    assert_eq!(error(cluster.reply(leader, too_wide)).code, ErrorCode::PermissionDenied);
    let own = watch(&mut cluster, b"b0");
    cluster.pass(1_000);
    assert_eq!(cluster.reply(leader, own), None, "it waits");
    let revoke = AccessChange::Grant {
        user: "bob".into(),
        prefix: b"b/".to_vec(),
        rights: Rights::default(),
    };
    assert_eq!(users::code(&users::change(&mut cluster, leader, users::ROOT, &revoke)), None);
    assert_eq!(error(cluster.reply(leader, own)).code, ErrorCode::PermissionDenied);
}

#[cfg(beach_planted)]
#[test]
fn planted_floor_that_is_not_installed_is_caught() {
    use beachdb_base::planted::{Bug, select};
    select(Some(Bug::FloorNotInstalled));
    let seen = std::panic::catch_unwind(reads_below_the_floor_are_refused_alike_on_every_node);
    select(None);
    assert!(seen.is_err(), "FloorNotInstalled is not caught");
}
