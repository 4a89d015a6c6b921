//! Sessions: against a naive model after every random step, and over the engine.

use crate::apply::{Judged, Outcome};
use crate::features::LOG_FEATURES;
use crate::kv::Machine;
use crate::session::{SessionOutcome, SessionRefusal, SessionWrite, Sessions, Verdict};
use crate::session::{StoredOutcome, condense};
use beachdb_base::LogIndex;
use beachdb_base::Membership;
use beachdb_base::SequenceNumber;
use beachdb_base::access::{AccessChange, Rights, Secret, User, Verifier};
use beachdb_base::batch::BatchRef;
use beachdb_base::batch::RESERVED_KEY_PREFIX;
use beachdb_base::batch::WriteBatch;
use beachdb_base::limits::MAX_SESSION_WINDOW;
use beachdb_base::{InternalOp, Member, MemberRole, NodeId, ReplicaId, Term};
use beachdb_env::sim::SimRandom;
use bytes::Bytes;
use std::collections::BTreeMap;

use crate::apply::Replicated;
use crate::kv::tests::{Place, put_batch};

type Rows = BTreeMap<Vec<u8>, Bytes>;

const WINDOW: u64 = MAX_SESSION_WINDOW as u64;

fn change(rows: &mut Rows, ops: &mut Vec<InternalOp>) {
    for op in ops.drain(..) {
        let found = match op.value() {
            Some(value) => rows.insert(op.key().to_vec(), value.clone()).is_some(),
            None => rows.remove(op.key()).is_none(),
        };
        assert!(!found, "a row is set once and deleted once: {op:?}");
    }
}

fn listed(rows: &Rows) -> Vec<(Vec<u8>, Bytes)> {
    rows.iter().map(|(key, value)| (key.clone(), value.clone())).collect()
}

fn outcome_at(index: u64) -> SessionOutcome {
    let seq = SequenceNumber(index * 10);
    SessionOutcome { index: LogIndex(index), first_seq: seq, last_seq: seq.next(), failed: None }
}

fn apply_unconditional(
    replicated: &mut Replicated,
    machine: &mut Machine,
    at: (LogIndex, Term),
    batch: BatchRef<'_>,
) -> Outcome {
    let judged = replicated.repeated(at.0, &batch).map_or(Judged::Apply, |write| {
        let key = write.outcome_key();
        let (_, row) = machine.get(&key, None).unwrap().wait().unwrap().unwrap();
        Judged::Duplicate(Some(StoredOutcome::decode(&key, write.sequence, &row).unwrap()))
    });
    replicated.apply(machine, at, batch, &judged).unwrap()
}

/// What sessions are, said as plainly as possible: it forgets nothing and searches everything.
#[derive(Default)]
struct Model {
    sessions: BTreeMap<u64, ModelSession>,
    registered: Vec<u64>,
}

#[derive(Default)]
struct ModelSession {
    last_used: u64,
    acked_below: u64,
    applied: BTreeMap<u64, SessionOutcome>,
}

impl Model {
    fn register(&mut self, index: u64, max: usize) -> Option<u64> {
        let oldest = self.sessions.iter().min_by_key(|(_, s)| s.last_used).map(|(id, _)| *id);
        let evicted = oldest.filter(|_| self.sessions.len() == max);
        if let Some(id) = evicted {
            self.sessions.remove(&id);
        }
        self.sessions.insert(index, ModelSession { last_used: index, ..ModelSession::default() });
        self.registered.push(index);
        evicted
    }

    fn write(&mut self, index: u64, write: SessionWrite) -> Verdict {
        let SessionWrite { client_id, sequence, acked_below } = write;
        let Some(session) = self.sessions.get_mut(&client_id) else {
            return Verdict::Refused(
                if self.registered.contains(&client_id) || client_id < index {
                    SessionRefusal::Unknown
                } else {
                    SessionRefusal::NeverIssued
                },
            );
        };
        if sequence < session.acked_below {
            return Verdict::Refused(SessionRefusal::Stale { acked_below: session.acked_below });
        }
        if session.applied.contains_key(&sequence) {
            return Verdict::Duplicate;
        }
        session.applied.insert(sequence, outcome_at(index));
        session.acked_below = session.acked_below.max(acked_below);
        session.last_used = index;
        Verdict::Apply
    }

    fn kept(&self) -> usize {
        self.sessions.values().map(|s| s.applied.range(s.acked_below..).count()).sum()
    }
}

/// Guarantee: S2
#[test]
fn sessions_behave_like_a_model_that_forgets_nothing_and_rows_alone_rebuild_them() {
    for seed in beachdb_env::sim::sweep(0..40) {
        println!("seed {seed}");
        let mut random = SimRandom::new(seed);
        let max = 1 + random.below(6) as usize;
        let mut sessions = Sessions::new(max);
        let mut model = Model::default();
        let mut rows = Rows::new();
        let mut ops = Vec::new();
        // What each client would send next; clients of evicted sessions go on as if nothing had
        // happened.
        let mut next: BTreeMap<u64, u64> = BTreeMap::new();
        let mut duplicates = 0;
        let mut refused = 0;
        let mut evicted = 0;
        for index in 1..600 {
            if random.chance(1, 20) || next.is_empty() {
                let gone = sessions.register(LogIndex(index), None, None, &mut ops);
                assert_eq!(gone, model.register(index, max), "evicted at {index}");
                evicted += usize::from(gone.is_some());
                next.insert(index, 1);
            } else {
                let nth = random.below(next.len() as u64) as usize;
                let (&client_id, next_sequence) = next.iter_mut().nth(nth).unwrap();
                // Pipelined and out of order: some way ahead; a retry or a stale one: some way
                // back.
                let sequence = match random.below(3) {
                    0 => *next_sequence + random.below(8),
                    1 => next_sequence.saturating_sub(random.below(8)).max(1),
                    _ => *next_sequence,
                };
                *next_sequence = (*next_sequence).max(sequence + 1);
                let window = random.below(WINDOW.min(12)).min(sequence);
                let client_id = if random.chance(1, 40) { index + 3 } else { client_id };
                let write = SessionWrite { client_id, sequence, acked_below: sequence - window };
                let verdict = sessions.judge(LogIndex(index), write);
                assert_eq!(verdict, model.write(index, write), "{write:?} at {index}");
                match verdict {
                    Verdict::Apply => sessions.written(write, outcome_at(index), None, &mut ops),
                    Verdict::Duplicate => {
                        let key = write.outcome_key();
                        let stored = StoredOutcome::decode(&key, sequence, &rows[&key]).unwrap();
                        assert_eq!(stored.outcome, model.sessions[&client_id].applied[&sequence]);
                        duplicates += 1;
                    }
                    Verdict::Refused(_) => refused += 1,
                }
            }
            change(&mut rows, &mut ops);
            let mut condensed = Vec::new();
            listed(&rows).into_iter().for_each(|row| condense(&mut condensed, row));
            assert!(condensed.len() <= 2 * model.sessions.len());
            for all in [listed(&rows), condensed] {
                let mut read = Sessions::new(max);
                all.iter().for_each(|(key, value)| read.take_row(key, value).unwrap());
                read.check_uses().unwrap();
                assert_eq!(read, sessions, "{index}");
            }
            assert_eq!(sessions.stats().outcomes, model.kept() as u64);
            assert_eq!(rows.len(), model.kept() + model.sessions.len());
        }
        assert!(duplicates > 0 && refused > 0 && evicted > 0, "{duplicates} {refused} {evicted}");
    }
}

/// Guarantee: S4
#[test]
fn a_window_of_outcomes_is_bounded_by_what_the_client_says_it_has() {
    let mut sessions = Sessions::new(4);
    let mut rows = Rows::new();
    let mut ops = Vec::new();
    sessions.register(LogIndex(1), None, None, &mut ops);
    let mut write = |sequence: u64, acked_below: u64, index: u64| {
        let write = SessionWrite { client_id: 1, sequence, acked_below };
        assert_eq!(sessions.judge(LogIndex(index), write), Verdict::Apply, "{write:?}");
        sessions.written(write, outcome_at(index), None, &mut ops);
        change(&mut rows, &mut ops);
        sessions.stats().outcomes
    };
    for sequence in 1..=WINDOW {
        assert_eq!(write(sequence, 1, 1 + sequence), sequence);
    }
    assert_eq!(write(WINDOW + 1, 2, 500), WINDOW, "one came, one went");
    assert_eq!(write(WINDOW + 2, WINDOW + 2, 501), 1, "all but the newest");
    assert_eq!(rows.len(), 2, "the session and one outcome");
}

/// Guarantee: S7
#[test]
fn rows_that_make_no_sense_are_refused_by_name() {
    let mut rows = Rows::new();
    let mut ops = Vec::new();
    let mut sessions = Sessions::new(4);
    sessions.register(LogIndex(3), None, None, &mut ops);
    let write = SessionWrite { client_id: 3, sequence: 1, acked_below: 1 };
    sessions.written(write, outcome_at(4), None, &mut ops);
    change(&mut rows, &mut ops);
    let good = listed(&rows);
    assert!(Replicated::from_rows(4, &good).is_ok());
    let session = &good[0];
    let outcome = &good[1];
    let with = |at: usize, byte: u8| {
        let mut value = outcome.1.to_vec();
        value[at] = byte;
        vec![session.clone(), (outcome.0.clone(), value.into())]
    };
    let renamed = |key: &[u8]| {
        let mut rows = good.clone();
        rows.push(([RESERVED_KEY_PREFIX, key].concat(), Bytes::new()));
        rows
    };
    let mut two_sessions = Vec::new();
    for id in [3, 2] {
        let renumbered = |key: &[u8]| {
            let mut key = key.to_vec();
            key[RESERVED_KEY_PREFIX.len() + 8] = id;
            key
        };
        two_sessions.insert(0, (renumbered(&outcome.0), outcome.1.clone()));
        two_sessions.insert(0, (renumbered(&session.0), session.1.clone()));
    }
    for bad in [
        vec![outcome.clone()],
        vec![(session.0.clone(), Bytes::from_static(&[9]))],
        with(0, 2),
        with(1, 7),
        with(3, 9),
        with(5, 1),
        vec![session.clone(), (outcome.0.clone(), outcome.1.slice(..31))],
        // The outcome is older than its session; two sessions were last used by one entry.
        with(15, 2),
        two_sessions,
        renamed(b"s1234"),
        renamed(b"x"),
        renamed(b"m"),
        vec![(b"user".to_vec(), Bytes::new())],
    ] {
        let error = Replicated::from_rows(4, &bad).unwrap_err().to_string();
        assert!(error.contains("internal row"), "{error}");
    }
}

/// A node refuses a database that uses features unknown to its version, and reports them.
#[test]
fn features_in_use_that_this_version_does_not_know_are_refused() {
    let row = |bits: u64| {
        let key = [RESERVED_KEY_PREFIX, b"f"].concat();
        [(key, Bytes::copy_from_slice(&bits.to_be_bytes()))]
    };
    assert!(Replicated::from_rows(4, &row(LOG_FEATURES)).is_ok());
    let error = Replicated::from_rows(4, &row(1 << 62 | 2)).unwrap_err().to_string();
    assert!(error.contains("features 4000000000000000 are in use"), "{error}");
}

/// Guarantee: S7
#[test]
fn rows_have_the_bytes_of_the_page() {
    let mut sessions = Sessions::new(1);
    let mut ops = Vec::new();
    sessions.register(LogIndex(3), None, None, &mut ops);
    let write = |sequence, acked_below| SessionWrite { client_id: 3, sequence, acked_below };
    sessions.written(write(1, 1), outcome_at(4), None, &mut ops);
    sessions.written(write(5, 2), outcome_at(0x105), None, &mut ops);
    sessions.register(LogIndex(0x106), Some("bob"), None, &mut ops);
    let hex = beachdb_proto::text::to_hex;
    let name = |op: &InternalOp| hex(&op.key()[RESERVED_KEY_PREFIX.len()..]);
    let found: Vec<(String, Option<String>)> =
        ops.iter().map(|op| (name(op), op.value().map(|value| hex(value)))).collect();
    let set = |key: &str, value: &str| (key.to_owned(), Some(value.to_owned()));
    let gone = |key: &str| (key.to_owned(), None);
    let first = "7300000000000000030000000000000001";
    let fifth = "7300000000000000030000000000000005";
    assert_eq!(
        found,
        [
            set("730000000000000003", "01"),
            set(first, "0101000000000000000000000000000400000000000000280000000000000029"),
            set(fifth, "010100030000000000000000000001050000000000000a320000000000000a33"),
            gone(first),
            gone("730000000000000003"),
            gone(fifth),
            set("730000000000000106", "02626f62"),
        ]
    );
}

/// A replica without a node around it.
struct Replica {
    place: Place,
    replicated: Replicated,
    index: u64,
}

impl Replica {
    fn new(max_sessions: usize) -> Self {
        let replicated = Replicated::from_rows(max_sessions, &[]).unwrap();
        Self { place: Place::new(1), replicated, index: 0 }
    }

    fn apply(&mut self, payload: &[u8]) -> Outcome {
        self.index += 1;
        let batch = BatchRef::parse(payload).unwrap();
        let at = (LogIndex(self.index), Term(1));
        apply_unconditional(&mut self.replicated, &mut self.place.machine, at, batch)
    }

    /// The mirror is what the rows say, but for the memberships before the last.
    fn check_mirror(&self, max_sessions: usize) {
        let rows = self.place.machine.internal_rows().unwrap();
        let mut mirror = self.replicated.clone();
        mirror.release_members(self.place.machine.applied().0);
        assert_eq!(Replicated::from_rows(max_sessions, &rows), Ok(mirror));
    }
}

fn session_put(id: u64, sequence: u64, acked_below: u64, key: &str, value: &str) -> WriteBatch {
    let mut batch = put_batch(key, value);
    batch.set_client(id, sequence, acked_below);
    batch
}

fn members(nodes: &[u64]) -> Membership {
    let mut membership = Membership::new();
    for &node in nodes {
        membership.insert(Member {
            replica: ReplicaId { node: NodeId(node), incarnation: node * 100 },
            role: MemberRole::Voter,
            peer_address: format!("10.0.0.{node}:7401"),
            client_address: format!("10.0.0.{node}:7400"),
        });
    }
    membership
}

/// One that may be refused.
fn access_change(random: &mut SimRandom) -> WriteBatch {
    let user = format!("user{}", random.below(3));
    let prefix = vec![b'a' + random.below(3) as u8];
    let rights = Rights { read: random.chance(1, 2), write: random.chance(1, 2) };
    let change = match random.below(6) {
        0 | 1 => AccessChange::Add(User {
            admin: random.chance(1, 2),
            token: Some(Verifier::NOBODY),
            certificate: random.chance(1, 2).then(|| format!("c{}", random.below(2))),
            grants: BTreeMap::new(),
            name: user,
        }),
        2 => AccessChange::Delete(user),
        3 => AccessChange::Token { user, token: Verifier::NOBODY },
        4 => AccessChange::Grant { user, prefix, rights },
        _ => AccessChange::Require(random.chance(1, 2)),
    };
    WriteBatch::access(Secret(&change.encode()))
}

/// Guarantee: S7
#[test]
fn replicas_with_and_without_flushes_come_to_the_same_outcomes_rows_and_sequence_numbers() {
    for seed in beachdb_env::sim::sweep(0..6) {
        println!("seed {seed}");
        let mut random = SimRandom::new(seed);
        let mut in_memory = Replica::new(3);
        let mut flushing = Replica::new(3);
        let mut ids = vec![1];
        for step in 0..300 {
            let id = ids[random.below(ids.len() as u64) as usize];
            let key = format!("k{}", random.below(9));
            let payload: Bytes = match random.below(12) {
                10 | 11 => access_change(&mut random).into_bytes().into(),
                0 => WriteBatch::register().into_bytes().into(),
                1 => put_batch(&key, "unsessioned").into_bytes().into(),
                2 => members(&[1, 2 + random.below(3)]).to_entry(),
                _ => {
                    let sequence = 1 + random.below(40);
                    let window = random.below(sequence);
                    let batch =
                        session_put(id, sequence, sequence - window, &key, &step.to_string());
                    Bytes::from(batch.into_bytes())
                }
            };
            let outcome = in_memory.apply(&payload);
            assert_eq!(outcome, flushing.apply(&payload), "step {step}");
            if let Outcome::Registered { client_id, .. } = outcome {
                ids.push(client_id);
            }
            in_memory.check_mirror(3);
            flushing.check_mirror(3);
            if step % 10 == 0 {
                flushing.place.flush();
            }
        }
        assert_eq!(
            in_memory.place.machine.internal_rows().unwrap(),
            flushing.place.machine.internal_rows().unwrap()
        );
        assert_eq!(in_memory.place.machine.last_seq(), flushing.place.machine.last_seq());
        assert_eq!(in_memory.place.machine.applied(), flushing.place.machine.applied());
    }
}

#[test]
fn the_membership_in_force_at_an_entry_is_remembered_until_it_is_released() {
    let mut replica = Replica::new(3);
    let bootstrap = (LogIndex(0), members(&[1]));
    replica.replicated.bootstrap(bootstrap.clone());
    let at =
        |replica: &Replica, index| replica.replicated.members_at(LogIndex(index)).unwrap().clone();
    assert_eq!(at(&replica, 0), bootstrap);
    replica.apply(put_batch("a", "1").as_bytes());
    replica.apply(&members(&[1, 2]).to_entry());
    replica.apply(put_batch("a", "2").as_bytes());
    replica.apply(&members(&[1, 2, 3]).to_entry());
    assert_eq!(at(&replica, 1), bootstrap);
    assert_eq!(at(&replica, 3), (LogIndex(2), members(&[1, 2])));
    assert_eq!(at(&replica, 9), (LogIndex(4), members(&[1, 2, 3])));
    replica.replicated.release_members(LogIndex(3));
    assert_eq!(at(&replica, 3), (LogIndex(2), members(&[1, 2])));
    assert_eq!(at(&replica, 4).0, LogIndex(4));

    let rows = replica.place.machine.internal_rows().unwrap();
    let mut reopened = Replicated::from_rows(3, &rows).unwrap();
    reopened.bootstrap(bootstrap);
    let found = reopened.members_at(LogIndex(4)).unwrap();
    assert_eq!(*found, (LogIndex(4), members(&[1, 2, 3])), "the row counts, not the bootstrap");
}

/// Guarantee: S7
#[test]
fn pitfall_26_a_replica_that_got_everything_as_a_snapshot_recognizes_a_retry() {
    let apply = |place: &mut Place, replicated: &mut Replicated, payload: &[u8]| {
        let batch = BatchRef::parse(payload).unwrap();
        let at = (place.machine.applied().0.next(), Term(3));
        apply_unconditional(replicated, &mut place.machine, at, batch)
    };
    let mut from = Place::new(1);
    let mut mine = Replicated::from_rows(4, &[]).unwrap();
    let membership = members(&[1, 2]);
    let first = session_put(1, 1, 1, "k", "one");
    apply(&mut from, &mut mine, WriteBatch::register().as_bytes());
    let outcome = apply(&mut from, &mut mine, first.as_bytes());
    let Outcome::Written(written) = outcome else { panic!("{outcome:?}") };
    apply(&mut from, &mut mine, &membership.to_entry());
    from.flush();
    let in_force = mine.members_at(LogIndex(3)).unwrap().clone();
    let source = from.machine.file_snapshot(in_force.clone()).unwrap();

    let mut to = Place::new(2);
    let mut theirs = Replicated::from_rows(4, &[]).unwrap();
    let sink = to.receive(&source, 64);
    let rows = to.install(sink).unwrap();
    theirs.installed(in_force.clone(), &rows).unwrap();
    assert_eq!(theirs.members_at(LogIndex(3)), Some(&in_force));
    assert_eq!(theirs.members_at(LogIndex(3)), Some(&(LogIndex(3), membership)));
    let second = session_put(1, 2, 1, "k", "two");
    for payload in [first.as_bytes(), second.as_bytes(), first.as_bytes()] {
        let outcome = apply(&mut from, &mut mine, payload);
        assert_eq!(outcome, apply(&mut to, &mut theirs, payload));
        assert_eq!(from.machine.last_seq(), to.machine.last_seq());
    }
    let again = apply(&mut to, &mut theirs, first.as_bytes());
    assert_eq!(again, Outcome::Duplicate(written));
    assert_eq!(theirs.session_stats(), mine.session_stats());
}
