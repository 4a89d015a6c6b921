//! [`Notes`]: what the clients of etcd's API saw, and whether it can be true.
//!
//! - `linearizability`: the calls on each key have an order
//! - `revisions-keep-real-time`: a call's revision is not below that of an earlier response, and
//!   that of a change is above it
//! - `header-is-mod-revision`: reads and events show a value with the revision in the header of its
//!   write
//! - `events-once-in-order`: the events of a watcher ascend by revision and key
//! - `no-event-is-lost`: each watcher has every acknowledged change
//! - `no-event-is-invented`: each other event belongs to a write with an unknown outcome
//! - `events-explain-reads`: a watcher's events up to the revision of a read give exactly its
//!   result

use crate::load::{judge, number, with_a_stale_read};
use beach_register::Operation;
use beach_sim::hooks::{Verdict, Violation};
use beachdb_etcd::messages::{Event, KeyValue};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

/// The type of an event.
const PUT: i32 = 0;

/// The key with this number. No other test client uses it.
pub fn key(n: u64) -> Vec<u8> {
    format!("etcd-{n}").into_bytes()
}

/// A put, or a delete if it has no value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Change {
    pub revision: i64,
    pub key: Vec<u8>,
    pub value: Option<u64>,
}

impl Change {
    /// The put that has set this value.
    pub fn put(kv: &KeyValue) -> Self {
        Self { revision: kv.mod_revision, key: kv.key.to_vec(), value: Some(number(&kv.value)) }
    }

    pub fn of(event: &Event) -> Self {
        let kv = event.kv.as_ref().expect("an event has a key");
        let value = (event.kind == PUT).then(|| number(&kv.value));
        Self { revision: kv.mod_revision, key: kv.key.to_vec(), value }
    }
}

/// The result of a Range.
#[derive(Clone, Debug)]
pub struct Read {
    pub revision: i64,
    pub keys: Range<u64>,
    pub found: Vec<Change>,
}

/// The record of all gRPC calls and events of a run, and the rules that check it.
#[derive(Clone, Default)]
pub struct Notes {
    pub history: Vec<(Vec<u8>, Operation)>,
    /// The least revision that a call may have, and the one in its header.
    pub revisions: Vec<(i64, i64)>,
    /// With the revisions of their headers.
    pub acknowledged: Vec<Change>,
    /// Keys and values of the changes that may have happened.
    pub unknown: Vec<(Vec<u8>, Option<u64>)>,
    pub reads: Vec<Read>,
    /// The events of each watcher.
    pub watched: Vec<Vec<Change>>,
    /// Errors that no fault explains.
    pub wrong_errors: Vec<String>,
    pub refused: usize,
    pub failed_compares: usize,
}

impl fmt::Display for Notes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, unknown, reads, refused, failed_compares, .. } = self;
        let [acknowledged, unknown, reads] = [acknowledged.len(), unknown.len(), reads.len()];
        write!(f, "{reads} reads, {acknowledged} changes, {unknown} unknown changes, ")?;
        write!(f, "{refused} refused writes, {failed_compares} failed compares")
    }
}

/// The rule holds if there is no counterexample.
fn holds(rule: &str, counterexample: Option<impl fmt::Debug>) -> Verdict {
    counterexample.map_or(Ok(()), |what| Err(Violation::new(rule, format!("{what:?}"))))
}

impl Notes {
    pub fn check(&self) -> Verdict {
        holds("refused-for-a-reason", self.wrong_errors.first())?;
        holds("revisions-keep-real-time", self.revisions.iter().find(|(least, it)| it < least))?;
        self.check_headers()?;
        self.watched.iter().try_for_each(|events| self.check_events(events))?;
        judge(&self.history)
    }

    fn check_headers(&self) -> Verdict {
        let puts: BTreeMap<u64, &Change> =
            self.acknowledged.iter().filter_map(|put| Some((put.value?, put))).collect();
        let read = self.reads.iter().flat_map(|read| &read.found);
        let seen = read.chain(self.watched.iter().flatten());
        let mut pairs = seen.filter_map(|seen| Some((*puts.get(&seen.value?)?, seen)));
        holds("header-is-mod-revision", pairs.find(|(put, seen)| put != seen))
    }

    fn check_events(&self, events: &[Change]) -> Verdict {
        let ascends = |a: &Change, b: &Change| (a.revision, &a.key) < (b.revision, &b.key);
        holds("events-once-in-order", events.windows(2).find(|two| !ascends(&two[0], &two[1])))?;
        let mut others: BTreeSet<&Change> = events.iter().collect();
        holds("no-event-is-lost", self.acknowledged.iter().find(|change| !others.remove(change)))?;
        // Each unknown change explains one event.
        let mut unknown = self.unknown.clone();
        let invented = others.into_iter().find(|event| {
            let at =
                unknown.iter().position(|(key, value)| (key, value) == (&event.key, &event.value));
            at.map(|at| unknown.swap_remove(at)).is_none()
        });
        holds("no-event-is-invented", invented)?;
        let differs = |read: &&Read| {
            let past = &events[..events.partition_point(|event| event.revision <= read.revision)];
            let newest =
                read.keys.clone().map(key).filter_map(|key| past.iter().rfind(|e| e.key == key));
            !newest.filter(|event| event.value.is_some()).eq(&read.found)
        };
        holds("events-explain-reads", self.reads.iter().find(differs))
    }

    /// Adds one error at a time to correct notes. The rule for this error must notice it.
    pub fn assert_errors_are_noticed(&self) {
        let noticed = |rule: &str, damage: &dyn Fn(&mut Self)| {
            let mut notes = self.clone();
            damage(&mut notes);
            assert_eq!(notes.check().map_err(|violation| violation.rule), Err(rule.to_owned()));
        };
        // An acknowledged put that a read has found, with its places among the changes and the
        // events.
        let mut found = self.reads.iter().flat_map(|read| &read.found);
        let (put, event) = found
            .find_map(|found| {
                let put = self.acknowledged.iter().position(|put| put == found)?;
                Some((put, self.watched[0].iter().position(|event| event == found)?))
            })
            .expect("a read of an acknowledged put");
        noticed("linearizability", &|notes| {
            notes.history = with_a_stale_read(&self.history).expect("a key that was put twice");
        });
        noticed("revisions-keep-real-time", &|notes| {
            notes.revisions[0].1 = self.revisions[0].0 - 1
        });
        noticed("header-is-mod-revision", &|notes| notes.acknowledged[put].revision += 1);
        noticed("events-once-in-order", &|notes| notes.watched[0].swap(0, 1));
        noticed("events-once-in-order", &|notes| {
            notes.watched[0].insert(event, self.watched[0][event].clone());
        });
        noticed("no-event-is-lost", &|notes| drop(notes.watched[0].remove(event)));
        // The put was refused, but applied.
        noticed("no-event-is-invented", &|notes| drop(notes.acknowledged.remove(put)));
        // Its outcome is unknown, and its event is lost.
        noticed("events-explain-reads", &|notes| {
            let Change { key, value, .. } = notes.acknowledged.remove(put);
            notes.unknown.push((key, value));
            notes.watched[0].remove(event);
        });
    }
}
