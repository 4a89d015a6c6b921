//! What the database may contain after a crash, and what is wrong when it does not.
//!
//! For each writer there is a state of acknowledged operations and at most one operation in flight.
//! After a crash its keys must be exactly that state, or that state with *all* changes of the
//! operation in flight. The choice is the database's, once: what a verified image shows is from
//! then on what must stay.
//!
//! ```text
//! begin(op 7) ─ ack(op 7) ─ begin(op 8) ─ kill -9 ─ verify: the state after 7, or after 8
//! ```
//!
//! When the power fails, a write that did not ask to be synced may be lost, although it was
//! acknowledged, but only with all that any client wrote after it: each writer's keys must be its
//! state after one of the operations since its last synced one, and what one writer lost must not
//! be older than what another kept.

use super::workload::{Content, Operation, Workload, origin};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A violated guarantee, or a reason why the test could not run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Violation {
    /// An acknowledged change is not there.
    LostAck {
        /// Whose.
        writer: u32,
        /// The acknowledged operation.
        operation: u64,
        /// The key.
        key: String,
        /// What is there instead.
        found: String,
    },
    /// The operation in flight is applied in part.
    TornBatch {
        /// Whose.
        writer: u32,
        /// The operation in flight.
        operation: u64,
        /// Keys to which it is applied.
        applied: Vec<String>,
        /// Keys to which it is not.
        missing: Vec<String>,
    },
    /// An un-synced operation is lost, and a later one is not.
    Gap {
        /// Whose is lost.
        writer: u32,
        /// The operation that is not there, acknowledged before the later one began.
        operation: u64,
        /// Whose is there.
        kept_writer: u32,
    },
    /// A key that must not exist.
    Unexpected {
        /// The key.
        key: String,
        /// What is there.
        found: String,
    },
    /// A second recovery of the same files gave another content.
    RecoveriesDiffer {
        /// Digest of the first.
        first: String,
        /// Digest of the second.
        second: String,
    },
    /// The database did not start, stopped by itself, or broke its protocol.
    Failed {
        /// What happened.
        what: String,
    },
    /// The test is not possible for this user, on this machine, or with these files. This is not a
    /// fault of the database.
    NotHere {
        /// Why, or the requirements.
        what: String,
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LostAck { writer, operation, key, found } => write!(
                f,
                "lost: {key} must contain the value of operation {operation} of writer {writer}, which was acknowledged; \
                 found {found}"
            ),
            Self::TornBatch { writer, operation, applied, missing } => write!(
                f,
                "torn: operation {operation} of writer {writer}, which was not acknowledged, is applied to {} but not to {}",
                applied.join(" "),
                missing.join(" ")
            ),
            Self::Gap { writer, operation, kept_writer } => write!(
                f,
                "gap: operation {operation} of writer {writer} is lost, but a later one of writer {kept_writer}, which \
                 began after its acknowledgement, is not"
            ),
            Self::Unexpected { key, found } => {
                write!(f, "unexpected: {key} must not exist; found {found}")
            }
            Self::RecoveriesDiffer { first, second } => {
                write!(
                    f,
                    "unstable: two recoveries of the same files differ: digest {first}, then {second}"
                )
            }
            Self::Failed { what } => write!(f, "failed: {what}"),
            Self::NotHere { what } => f.write_str(what),
        }
    }
}

/// An operation, and when it was under way, in events of the oracle.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Acknowledgment {
    /// Its number.
    pub number: u64,
    /// When it began.
    pub begun_at: u64,
    /// When it was acknowledged.
    pub acked_at: u64,
}

/// What is known of one writer.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct WriterState {
    /// For each key that must exist: the operation that wrote it last.
    pub keys: BTreeMap<String, u64>,
    /// When the last operation began that is in `keys`.
    pub kept_at: u64,
    /// Acknowledged since, and to be lost with the power; the oldest first.
    pub unsynced: Vec<Acknowledgment>,
    /// The last operation that was begun.
    pub begun: u64,
    /// When that was.
    pub begun_at: u64,
    /// The operation whose outcome is not known.
    pub in_flight: Option<u64>,
}

impl WriterState {
    /// The operations that may be there or not, and when each began.
    fn open_ended(&self) -> impl Iterator<Item = (u64, u64)> {
        let unsynced = self.unsynced.iter().map(|told| (told.number, told.begun_at));
        unsynced.chain(self.in_flight.map(|number| (number, self.begun_at)))
    }
}

/// The oracle; serializable, so that an artifact carries it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Oracle {
    workload: Workload,
    /// Only what was synced is a promise.
    loses_unsynced: bool,
    writers: Vec<WriterState>,
    acknowledged: u64,
    /// The number of events so far.
    events: u64,
}

impl Oracle {
    /// An empty database.
    #[must_use]
    pub fn new(workload: Workload) -> Self {
        let writers = vec![WriterState::default(); workload.writers as usize];
        Self { workload, loses_unsynced: false, writers, acknowledged: 0, events: 0 }
    }

    /// An empty database that loses its power, and with it what the workload does not want synced.
    #[must_use]
    pub fn of_unsynced(workload: Workload) -> Self {
        Self { loses_unsynced: true, ..Self::new(workload) }
    }

    /// The workload it knows.
    #[must_use]
    pub const fn workload(&self) -> Workload {
        self.workload
    }

    /// Operations acknowledged so far, all writers together.
    #[must_use]
    pub const fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Writers with an operation of unknown outcome.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.writers.iter().filter(|w| w.in_flight.is_some()).count()
    }

    /// The number of the next operation of `writer`.
    #[must_use]
    pub fn next_operation(&self, writer: u32) -> u64 {
        self.writers[writer as usize].begun + 1
    }

    fn state(&mut self, writer: u32) -> Result<&mut WriterState, Violation> {
        let missing = || Violation::Failed { what: format!("there is no writer {writer}") };
        self.writers.get_mut(writer as usize).ok_or_else(missing)
    }

    /// `writer` is about to send operation `number`.
    pub fn begin(&mut self, writer: u32, number: u64) -> Result<(), Violation> {
        self.events += 1;
        let now = self.events;
        let state = self.state(writer)?;
        if state.in_flight.is_some() || number != state.begun + 1 {
            let what = format!("writer {writer} began operation {number} out of turn: {state:?}");
            return Err(Violation::Failed { what });
        }
        state.begun = number;
        state.begun_at = now;
        state.in_flight = Some(number);
        Ok(())
    }

    fn end(&mut self, writer: u32, number: u64) -> Result<&mut WriterState, Violation> {
        let state = self.state(writer)?;
        if state.in_flight != Some(number) {
            let what = format!("writer {writer} ended operation {number}, which was not in flight");
            return Err(Violation::Failed { what });
        }
        state.in_flight = None;
        Ok(state)
    }

    /// Operation `number` was acknowledged.
    pub fn ack(&mut self, writer: u32, number: u64) -> Result<(), Violation> {
        self.events += 1;
        let (workload, acked_at) = (self.workload, self.events);
        let lasts = !self.loses_unsynced || workload.operation(writer, number).wants_sync();
        let state = self.end(writer, number)?;
        state.unsynced.push(Acknowledgment { number, begun_at: state.begun_at, acked_at });
        if lasts {
            for told in std::mem::take(&mut state.unsynced) {
                apply(&mut state.keys, &workload.operation(writer, told.number));
            }
            state.kept_at = state.begun_at;
        }
        self.acknowledged += 1;
        Ok(())
    }

    /// Operation `number` was answered "not applied".
    pub fn refused(&mut self, writer: u32, number: u64) -> Result<(), Violation> {
        self.end(writer, number).map(|_| ())
    }

    /// The process crashed and nothing else: whatever was acknowledged must be there, synced or
    /// not.
    pub fn power_stayed(&mut self) {
        for (writer, state) in (0..).zip(&mut self.writers) {
            for told in std::mem::take(&mut state.unsynced) {
                apply(&mut state.keys, &self.workload.operation(writer, told.number));
                state.kept_at = told.begun_at;
            }
        }
    }

    /// Compares a recovered content with what must and what may be there. When all is well, the
    /// outcomes of what was in flight or not synced are settled as the content shows them.
    pub fn verify(&mut self, content: &Content) -> Result<(), Vec<Violation>> {
        let mut violations = self.foreign_keys(content);
        let mut settled = self.writers.clone();
        // What is surely there that began last, and of each writer the first operation that is
        // surely lost.
        let (mut kept, mut lost) = ((0, 0), Vec::new());
        for (writer, state) in (0..).zip(&mut settled) {
            let shown = of_writer(content, writer);
            let states = self.allowed(writer, state);
            let fits = |(_, content): &(_, Content)| *content == shown;
            let (Some(first), Some(last)) =
                (states.iter().position(fits), states.iter().rposition(fits))
            else {
                violations.extend(self.explain_nearest(writer, state, &shown, &states));
                continue;
            };
            let kept_at = match first {
                0 => state.kept_at,
                n => state.open_ended().nth(n - 1).map_or(0, |(_, begun_at)| begun_at),
            };
            kept = kept.max((kept_at, writer));
            lost.extend(state.unsynced.get(last).map(|told| (writer, *told)));
            state.keys.clone_from(&states[last].0);
            state.kept_at = kept_at;
            state.unsynced.clear();
            state.in_flight = None;
        }
        let gap = |(writer, told): (u32, Acknowledgment)| {
            let (operation, kept_writer) = (told.number, kept.1);
            (told.acked_at < kept.0).then_some(Violation::Gap { writer, operation, kept_writer })
        };
        violations.extend(lost.into_iter().filter_map(gap));
        if violations.is_empty() {
            self.writers = settled;
            return Ok(());
        }
        Err(violations)
    }

    /// The states that a writer's keys may be in: without what is open-ended, with its first
    /// operation, with two, …
    fn allowed(&self, writer: u32, state: &WriterState) -> Vec<(BTreeMap<String, u64>, Content)> {
        let mut keys = state.keys.clone();
        let mut content = self.values(writer, &keys);
        let mut states = vec![(keys.clone(), content.clone())];
        for (number, _) in state.open_ended() {
            let operation = self.workload.operation(writer, number);
            apply(&mut keys, &operation);
            write(&mut content, &operation);
            states.push((keys.clone(), content.clone()));
        }
        states
    }

    /// Why `shown` is none of the allowed `states`, by the two neighbours that leave least to
    /// explain.
    fn explain_nearest(
        &self,
        writer: u32,
        state: &WriterState,
        shown: &Content,
        states: &[(BTreeMap<String, u64>, Content)],
    ) -> Vec<Violation> {
        let [(keys, only)] = states else {
            let pairs = states.windows(2).zip(state.open_ended());
            let explained = pairs.map(|(pair, (number, _))| {
                let (keys, before) = &pair[0];
                self.explain(writer, keys, shown, before, Some((number, &pair[1].1)))
            });
            return explained.min_by_key(Vec::len).unwrap_or_default();
        };
        self.explain(writer, keys, shown, only, None)
    }

    /// Keys of no writer.
    fn foreign_keys(&self, content: &Content) -> Vec<Violation> {
        let owned = |key: &[u8]| {
            (0..self.workload.writers).any(|writer| key.starts_with(&Workload::prefix(writer)))
        };
        content
            .iter()
            .filter(|(key, _)| !owned(key))
            .map(|(key, value)| Violation::Unexpected { key: text(key), found: origin(value) })
            .collect()
    }

    /// The values behind operation numbers.
    fn values(&self, writer: u32, keys: &BTreeMap<String, u64>) -> Content {
        let mut content = Content::new();
        for number in keys.values().copied().collect::<BTreeSet<u64>>() {
            for (key, value) in self.workload.operation(writer, number).changes {
                if let Some(value) = value
                    && keys.get(&text(&key)) == Some(&number)
                {
                    content.insert(key, value);
                }
            }
        }
        content
    }

    /// `shown` is neither `before` nor `after`: says why, key by key.
    fn explain(
        &self,
        writer: u32,
        known: &BTreeMap<String, u64>,
        shown: &Content,
        before: &Content,
        after: Option<(u64, &Content)>,
    ) -> Vec<Violation> {
        let (mut applied, mut missing) = (Vec::new(), Vec::new());
        let mut violations = Vec::new();
        let keys: BTreeSet<&Vec<u8>> = shown.keys().chain(before.keys()).collect();
        let keys: BTreeSet<&Vec<u8>> =
            after.iter().flat_map(|(_, after)| after.keys()).chain(keys).collect();
        for key in keys {
            let (is, was) = (shown.get(key), before.get(key));
            let will = after.map_or(was, |(_, after)| after.get(key));
            match (is == was, is == will) {
                (true, true) => {}
                (true, false) => missing.push(text(key)),
                (false, true) => applied.push(text(key)),
                (false, false) => {
                    let found = is.map_or("nothing".into(), |value| origin(value));
                    violations.push(match known.get(&text(key)) {
                        Some(&operation) => {
                            Violation::LostAck { writer, operation, key: text(key), found }
                        }
                        None => Violation::Unexpected { key: text(key), found },
                    });
                }
            }
        }
        if let Some((operation, _)) = after
            && !applied.is_empty()
            && !missing.is_empty()
        {
            violations.push(Violation::TornBatch { writer, operation, applied, missing });
        }
        violations
    }
}

fn text(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

fn of_writer(content: &Content, writer: u32) -> Content {
    let prefix = Workload::prefix(writer);
    content
        .range(prefix.clone()..)
        .take_while(|(key, _)| key.starts_with(&prefix))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

fn write(content: &mut Content, operation: &Operation) {
    for (key, value) in &operation.changes {
        match value {
            Some(value) => content.insert(key.clone(), value.clone()),
            None => content.remove(key),
        };
    }
}

fn apply(keys: &mut BTreeMap<String, u64>, operation: &Operation) {
    for (key, value) in &operation.changes {
        match value {
            Some(_) => keys.insert(text(key), operation.number),
            None => keys.remove(&text(key)),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKLOAD: Workload = Workload { seed: 5, writers: 2, keys_per_writer: 20 };

    /// Writes through an oracle and, as a perfect database would, into a content.
    struct Twin {
        oracle: Oracle,
        content: Content,
    }

    impl Twin {
        /// Both writers with `count` acknowledged operations.
        fn with(count: u64) -> Self {
            let mut twin = Self { oracle: Oracle::new(WORKLOAD), content: Content::new() };
            for number in 1..=count {
                for writer in 0..WORKLOAD.writers {
                    twin.oracle.begin(writer, number).expect("in turn");
                    write(&mut twin.content, &WORKLOAD.operation(writer, number));
                    twin.oracle.ack(writer, number).expect("in flight");
                }
            }
            twin
        }

        /// Acknowledges operations of writer 0 until the next one satisfies `wanted`; begins that
        /// one.
        fn begin_one(&mut self, wanted: impl Fn(&Operation, &Content) -> bool) -> Operation {
            loop {
                let number = self.oracle.next_operation(0);
                let operation = WORKLOAD.operation(0, number);
                self.oracle.begin(0, number).expect("in turn");
                if wanted(&operation, &self.content) {
                    return operation;
                }
                write(&mut self.content, &operation);
                self.oracle.ack(0, number).expect("in flight");
            }
        }
    }

    fn kinds(result: Result<(), Vec<Violation>>) -> Vec<&'static str> {
        let kind = |v: &Violation| match v {
            Violation::LostAck { .. } => "lost",
            Violation::TornBatch { .. } => "torn",
            Violation::Gap { .. } => "gap",
            Violation::Unexpected { .. } => "unexpected",
            Violation::RecoveriesDiffer { .. } => "unstable",
            Violation::Failed { .. } | Violation::NotHere { .. } => "failed",
        };
        result.err().unwrap_or_default().iter().map(kind).collect()
    }

    fn three_puts(operation: &Operation, _: &Content) -> bool {
        let keys: BTreeSet<&Vec<u8>> = operation.changes.iter().map(|(key, _)| key).collect();
        keys.len() >= 3 && operation.changes.iter().all(|(_, value)| value.is_some())
    }

    #[test]
    fn what_was_acknowledged_and_nothing_else_is_right() {
        let mut twin = Twin::with(100);
        assert_eq!(twin.oracle.verify(&twin.content), Ok(()));
        assert_eq!(twin.oracle.acknowledged(), 200);
    }

    #[test]
    fn a_lost_acknowledged_key_is_caught() {
        let mut twin = Twin::with(100);
        let key = twin.content.keys().next().expect("not empty").clone();
        twin.content.remove(&key);
        assert_eq!(kinds(twin.oracle.verify(&twin.content)), ["lost"]);
    }

    #[test]
    fn losing_the_last_acknowledged_operation_is_caught() {
        let mut twin = Twin::with(100);
        let without = twin.content.clone();
        let operation = twin.begin_one(three_puts);
        twin.oracle.ack(0, operation.number).expect("in flight");
        let found = kinds(twin.oracle.verify(&without));
        assert!(found.len() >= 3 && found.iter().all(|kind| ["lost", "unexpected"].contains(kind)));
    }

    #[test]
    fn an_older_value_of_an_acknowledged_key_is_caught() {
        let mut twin = Twin::with(100);
        let key = twin.content.keys().next().expect("not empty").clone();
        twin.content.insert(key, b"w00 op 1.0 old".to_vec());
        let violations = twin.oracle.verify(&twin.content).expect_err("caught");
        assert!(violations[0].to_string().contains("found w00 op 1.0"), "{}", violations[0]);
    }

    #[test]
    fn a_deleted_key_that_comes_back_and_a_foreign_key_are_caught() {
        let mut twin = Twin::with(100);
        let dead = (0..20)
            .map(|n| format!("crash/01/{n:04}").into_bytes())
            .find(|key| !twin.content.contains_key(key))
            .expect("one of the keys is deleted");
        twin.content.insert(dead, b"w01 op 3.0 ".to_vec());
        twin.content.insert(b"somebody else's".to_vec(), b"?".to_vec());
        assert_eq!(kinds(twin.oracle.verify(&twin.content)), ["unexpected", "unexpected"]);
    }

    #[test]
    fn an_operation_in_flight_is_there_or_not_and_then_stays_so() {
        for applied in [false, true] {
            let mut twin = Twin::with(50);
            let operation = twin.begin_one(three_puts);
            let (mut with, without) = (twin.content.clone(), twin.content.clone());
            write(&mut with, &operation);
            let (shown, other) = if applied { (with, without) } else { (without, with) };
            assert_eq!(twin.oracle.in_flight(), 1);
            assert_eq!(twin.oracle.verify(&shown), Ok(()));
            assert_eq!(twin.oracle.in_flight(), 0);
            assert_eq!(twin.oracle.verify(&shown), Ok(()));
            assert_ne!(twin.oracle.verify(&other), Ok(()), "the second recovery may not differ");
        }
    }

    #[test]
    fn a_torn_batch_is_caught() {
        let mut twin = Twin::with(50);
        let operation = twin.begin_one(three_puts);
        let (key, value) = &operation.changes[operation.changes.len() - 1];
        twin.content.insert(key.clone(), value.clone().expect("all are puts"));
        let violations = twin.oracle.verify(&twin.content).expect_err("torn");
        let Violation::TornBatch { applied, missing, operation: number, .. } = &violations[0]
        else {
            panic!("{violations:?}")
        };
        assert_eq!((applied.len(), *number), (1, operation.number));
        assert!(missing.len() >= 2);
    }

    #[test]
    fn a_refused_operation_must_not_show() {
        let mut twin = Twin::with(50);
        let operation = twin.begin_one(three_puts);
        twin.oracle.refused(0, operation.number).expect("in flight");
        assert_eq!(twin.oracle.clone().verify(&twin.content), Ok(()));
        write(&mut twin.content, &operation);
        assert_ne!(twin.oracle.verify(&twin.content), Ok(()));
    }

    /// After each writer's last synced operation: three more that are not, in turns. Also the
    /// contents on the way.
    fn with_unsynced() -> (Oracle, Vec<Content>) {
        let mut oracle = Oracle::of_unsynced(WORKLOAD);
        let mut content = Content::new();
        let mut contents = Vec::new();
        // The first numbers whose operations are synced, followed by three that are not.
        let synced = |writer, number| WORKLOAD.operation(writer, number).wants_sync();
        let start = |writer| {
            let fits = |n: &u64| synced(writer, *n) && (1..=3).all(|k| !synced(writer, n + k));
            (1..).find(fits).expect("a quarter is synced")
        };
        for writer in 0..2 {
            for number in 1..=start(writer) {
                oracle.begin(writer, number).expect("in turn");
                write(&mut content, &WORKLOAD.operation(writer, number));
                oracle.ack(writer, number).expect("in flight");
            }
        }
        contents.push(content.clone());
        for _ in 0..3 {
            for writer in 0..2 {
                let number = oracle.next_operation(writer);
                oracle.begin(writer, number).expect("in turn");
                write(&mut content, &WORKLOAD.operation(writer, number));
                oracle.ack(writer, number).expect("in flight");
                contents.push(content.clone());
            }
        }
        (oracle, contents)
    }

    #[test]
    fn without_power_the_last_unsynced_operations_may_be_lost_and_then_stay_so() {
        let (oracle, contents) = with_unsynced();
        for (n, content) in contents.iter().enumerate() {
            let mut oracle = oracle.clone();
            assert_eq!(oracle.verify(content), Ok(()), "{n} of 6 are there");
            for other in contents.iter().filter(|other| *other != content) {
                assert_ne!(oracle.clone().verify(other), Ok(()), "it was settled");
            }
        }
    }

    #[test]
    fn with_power_no_unsynced_operation_may_be_lost() {
        let (mut oracle, contents) = with_unsynced();
        oracle.power_stayed();
        for content in &contents[..6] {
            assert_ne!(oracle.clone().verify(content), Ok(()));
        }
        assert_eq!(oracle.verify(&contents[6]), Ok(()));
    }

    #[test]
    fn losing_an_unsynced_operation_and_keeping_a_later_one_is_caught() {
        let (mut oracle, contents) = with_unsynced();
        // All of writer 1, and of writer 0 only what was synced.
        let mut content = of_writer(&contents[6], 1);
        content.extend(of_writer(&contents[0], 0));
        assert_eq!(kinds(oracle.clone().verify(&content)), ["gap"]);
        // And less than that is a lost promise.
        let Some(key) = of_writer(&contents[0], 0).into_keys().next() else { panic!("not empty") };
        let mut content = contents[0].clone();
        content.remove(&key);
        assert!(kinds(oracle.verify(&content)).contains(&"lost"));
    }

    #[test]
    fn operations_out_of_turn_are_caught() {
        let mut oracle = Oracle::new(WORKLOAD);
        assert!(oracle.begin(0, 2).is_err());
        assert!(oracle.begin(9, 1).is_err());
        assert!(oracle.ack(0, 1).is_err());
        oracle.begin(0, 1).expect("in turn");
        assert!(oracle.begin(0, 2).is_err(), "one at a time");
    }

    #[test]
    fn it_survives_a_trip_through_json() {
        let mut twin = Twin::with(20);
        twin.begin_one(three_puts);
        let json = serde_json::to_string(&twin.oracle).expect("plain data");
        let back: Oracle = serde_json::from_str(&json).expect("its own output");
        assert_eq!(back, twin.oracle);
    }
}
