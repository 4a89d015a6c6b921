//! The promises of the client library, checked against the models of the clusters.
//!
//! A *family* is a newly founded cluster and all clusters restored or recovered from it. Each
//! write of a program creates a new key, so the models show where it was applied.

use super::services::{MIRRORED, REPEATED};
use crate::hooks::{Marks, Verdict, Violation};
use crate::lifecycle::{LifecycleRules, broken};
use beachdb_base::batch::prefix_end;
use beachdb_base::change::Change;
use beachdb_base::{ClusterUid, LeaseId, SequenceNumber};
use beachdb_client::aio::Lock;
use beachdb_client::{ClientError, Effect, ErrorCode, OpResult, TxnResult};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const CANCELED: &str = "program: canceled write was applied";
const REFUSED: &str = "program: client refused an unrelated cluster";
const WATCHED: &str = "program: watch returned a change";
const LOCKED: &str = "program: lock acquired";
pub const RENUMBERED: &str = "program: key got a second version in a recovery";
pub const MARKS: [&str; 7] = [CANCELED, REFUSED, WATCHED, LOCKED, RENUMBERED, MIRRORED, REPEATED];

const WATCH_PREFIX: &str = "programs/watch/";
/// A call may end 250 ms after its timeout. Each of its timers may be a microsecond late.
const GRACE: Duration = Duration::from_millis(251);
/// The client gives up if it has no time for its pause before a retry.
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

/// What a program has learned about a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Applied,
    NotApplied,
    WrongCluster,
    Unknown,
    Canceled,
}

impl Outcome {
    /// A `result` of `None` is a canceled write. In a session, only the timeout or a reply may
    /// leave the outcome unknown (K6).
    pub fn of(
        result: Option<Result<(), ClientError>>,
        has_session: bool,
        time_left: Duration,
    ) -> Verdict<Self> {
        let Some(result) = result else { return Ok(Self::Canceled) };
        let Err(error) = result else { return Ok(Self::Applied) };
        // The session stores this refusal, so it is the outcome of every attempt.
        let is_open = error.code().is_some_and(|code| code != ErrorCode::LeaseNotFound);
        let is_excused = !has_session || is_open || time_left <= LONGEST_PAUSE;
        match error.effect() {
            Effect::NotApplied if error.code() == Some(ErrorCode::WrongCluster) => {
                Ok(Self::WrongCluster)
            }
            Effect::NotApplied => Ok(Self::NotApplied),
            Effect::Unknown if is_excused => Ok(Self::Unknown),
            _ => Err(Violation::new(
                "outcomes-are-true",
                format!("{time_left:?} before the timeout: {error:?}"),
            )),
        }
    }
}

#[derive(Debug)]
struct Write {
    program: usize,
    key: String,
    outcome: Outcome,
}

/// What the programs have done so far.
#[derive(Default)]
pub struct ProgramRules {
    count: usize,
    writes: Vec<Write>,
    last_watch: u64,
    /// The family that each watch has asked for changes, by the watch's prefix.
    watched: BTreeMap<Vec<u8>, ClusterUid>,
    pub marks: Marks,
}

impl ProgramRules {
    /// Returns the number of a new program.
    pub(super) const fn begin(&mut self) -> usize {
        self.count += 1;
        self.count - 1
    }

    /// Returns the number and the key of a new write.
    pub(super) fn begin_write(&mut self, program: usize, prefix: &str) -> (usize, String) {
        let number = self.writes.len();
        let key = format!("{prefix}{number}");
        self.writes.push(Write { program, key: key.clone(), outcome: Outcome::Canceled });
        (number, key)
    }

    pub(super) fn end_write(&mut self, number: usize, outcome: Outcome) {
        self.writes[number].outcome = outcome;
        self.marks.add(REFUSED, (outcome == Outcome::WrongCluster).into());
    }

    /// A node of `family` has received the request of a watch (K2).
    pub fn check_watch(
        &mut self,
        family: ClusterUid,
        start: &[u8],
        from: SequenceNumber,
    ) -> Verdict {
        if !start.starts_with(WATCH_PREFIX.as_bytes()) || from == SequenceNumber::ZERO {
            return Ok(());
        }
        let first = *self.watched.entry(start.to_vec()).or_insert(family);
        if first != family {
            let what = format!("a watch of cluster {first} continues in {family} from {from}");
            return broken("handles-stay-in-their-cluster", what);
        }
        Ok(())
    }
}

/// Checks the duration of a call (K4).
pub fn check_time(took_ns: u64, allowed: Duration) -> Verdict {
    let took = Duration::from_nanos(took_ns);
    if took > allowed + GRACE {
        return broken("calls-end-in-time", format!("a call of {allowed:?} took {took:?}"));
    }
    Ok(())
}

/// Checks all writes at the end of a run, so that late copies count too.
pub fn check_writes(rules: &mut LifecycleRules) -> Verdict {
    let LifecycleRules { clusters, programs, .. } = rules;
    let mut used = vec![BTreeSet::new(); programs.count];
    for write in &programs.writes {
        let mut families = BTreeSet::new();
        for (uid, cluster) in clusters.iter() {
            let history = cluster.history();
            let model = &history.borrow().model;
            if let Some((seq, value)) = model.keys().at(write.key.as_bytes(), SequenceNumber::MAX) {
                let is_updated = value.created < seq;
                // A recovery creates the key of an uncommitted write again, and then updates it.
                let before = value.created.prev();
                let is_renumbered = model.keys().at(write.key.as_bytes(), before).is_some()
                    || !model.known(before, "a creation")?;
                if is_updated && !is_renumbered {
                    return broken("writes-apply-once", format!("{write:?} has led to {value:?}"));
                }
                programs.marks.add(RENUMBERED, is_updated.into());
                families.insert(clusters.family(uid));
            }
        }

        match (write.outcome, families.len()) {
            (_, 2..) => broken("writes-apply-once", format!("{write:?} is in {families:?}"))?,
            (Outcome::Applied, 0) | (Outcome::NotApplied | Outcome::WrongCluster, 1) => {
                broken("outcomes-are-true", format!("{write:?} is in the clusters {families:?}"))?
            }
            (Outcome::Canceled, 1) => programs.marks.add(CANCELED, 1),
            (Outcome::Applied, _) => used[write.program].extend(families),
            _ => {}
        }
    }

    // A client stays with the first cluster that serves it (K1).
    match used.iter().find(|families| families.len() > 1) {
        Some(families) => {
            broken("clients-keep-their-cluster", format!("a client has written to {families:?}"))
        }
        None => Ok(()),
    }
}

/// What one watch has returned. Its range has no key until the watch has been created.
pub struct Watched {
    prefix: String,
    keys: BTreeSet<Bytes>,
    last: SequenceNumber,
}

impl Watched {
    pub fn new(rules: &mut ProgramRules) -> Self {
        rules.last_watch += 1;
        let prefix = format!("{WATCH_PREFIX}{}/", rules.last_watch);
        Self { prefix, keys: BTreeSet::new(), last: SequenceNumber::ZERO }
    }

    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Some cluster must contain this change, and the watch must have returned all its earlier
    /// changes (K5).
    pub fn check(&mut self, rules: &mut LifecycleRules, change: Change) -> Verdict {
        rules.programs.marks.add(WATCHED, 1);
        let is_in_order = std::mem::replace(&mut self.last, change.seq) < change.seq
            || !self.keys.contains(&change.key);
        self.keys.insert(change.key.clone());

        let (start, end) = (self.prefix.as_bytes(), prefix_end(self.prefix.as_bytes()));
        let is_complete = rules.clusters.iter().any(|(_, cluster)| {
            let history = cluster.history();
            let model = &history.borrow().model;
            let mut earlier = model.keys().range(start, end.as_deref(), change.seq.prev());
            model.keys().at(&change.key, change.seq).is_some_and(|(seq, _)| seq == change.seq)
                && earlier.all(|(key, ..)| self.keys.contains(key))
        });
        if !is_in_order || !is_complete {
            let what = format!("{change:?} is the last of {:?}", self.keys);
            return broken("watches-miss-nothing", what);
        }
        Ok(())
    }
}

/// Some cluster must have had the key of a lock that was just acquired, and no older contender.
/// A key without a lease has left the queue.
pub fn check_holder(rules: &mut LifecycleRules, name: &str, lock: &Lock) -> Verdict {
    rules.programs.marks.add(LOCKED, 1);
    let (start, fence) = (format!("{name}/").into_bytes(), SequenceNumber(lock.fence()));
    let is_first = rules.clusters.iter().any(|(_, cluster)| {
        let history = cluster.history();
        let model = &history.borrow().model;
        let end = prefix_end(&start);
        let mut contenders = model.keys().range(&start, end.as_deref(), SequenceNumber::MAX);
        model.keys().at(lock.key(), fence).is_some()
            && contenders
                .all(|(_, _, value)| value.lease == LeaseId::ZERO || value.created >= fence)
    });
    if !is_first {
        let key = lock.key().escape_ascii();
        return broken("one-lock-holder", format!("{key} is not the oldest contender"));
    }
    Ok(())
}

/// If the guard of a lock passes, its key must still be in the queue. The transaction reads the
/// key.
pub fn check_guard(lock: &Lock, result: &TxnResult) -> Verdict {
    let Some(OpResult::Read { entries, .. }) = result.ops.first() else { return Ok(()) };
    if entries.iter().any(|entry| entry.lease != lock.lease().id()) {
        return broken("one-lock-holder", format!("the guard of {lock:?} passes for {entries:?}"));
    }
    Ok(())
}
