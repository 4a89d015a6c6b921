//! Judges a whole [`History`]. The parent module describes the two judges.
//!
//! The total order follows from the sequence numbers in the replies. If the reply to a write was
//! lost, the first read that saw the write determines its place, and that of its whole batch. A
//! write that no read saw has no place and needs none. So every key has an ordered list of
//! versions. Each read must return the last version up to the sequence number at which it read.

use super::findings::Findings;
use super::history::{FOREIGN, Fact, History, Kind, NO_END, NOTHING, Operation, Outcome};
use beach_register::{Action, Answer};
use serde::Serialize;
use std::fmt;

/// The verdict on a run, as in the JSON report.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Verdict {
    /// Number of requests.
    pub operations: u64,
    /// Keys that were written or found.
    pub keys: u64,
    /// Keys that were written.
    pub written_keys: u64,
    /// Written keys that were read after their last write: all of them, unless some could not be
    /// read at the end of the run.
    pub read_back_keys: u64,
    /// Writes with an unknown outcome.
    pub unknown_writes: u64,
    /// Keys whose history was too complex for the black box, so that only the total order judged
    /// them.
    pub undecided_keys: u64,
    /// Number of wrong replies. Both judges may count the same one.
    pub violations: u64,
    /// Descriptions of the first violations.
    pub first_violations: Vec<String>,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operations, keys, unknown_writes, undecided_keys, violations, .. } = self;
        let verdict = match violations {
            0 => "linearizable".to_owned(),
            n => format!("NOT linearizable, {n} violations"),
        };
        write!(
            f,
            "{operations} operations on {keys} keys: {verdict}; {unknown_writes} writes with an unknown outcome"
        )?;
        let Self { written_keys, read_back_keys, .. } = self;
        write!(
            f,
            "; {read_back_keys} of {written_keys} written keys were read after their last write"
        )?;
        if *undecided_keys > 0 {
            write!(f, "; {undecided_keys} keys were verified only by their sequence numbers")?;
        }
        Ok(())
    }
}

/// One value of a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Version {
    seq: u64,
    value: u64,
}

/// Judges all requests and replies.
#[must_use]
pub fn judge(history: &mut History) -> Verdict {
    let mut findings = std::mem::take(&mut history.findings);
    place_what_was_seen(history, &mut findings);
    let KeysJudged { undecided, written, read_back } = judge_keys(history, &mut findings);
    judge_batches(history, &mut findings);
    let keys = judge_scans(history, &mut findings);
    let unknown = |op: &&Operation| op.outcome == Outcome::Unknown && is_write(op);
    Verdict {
        operations: history.ops.len() as u64,
        keys,
        written_keys: written,
        read_back_keys: read_back,
        unknown_writes: history.ops.iter().filter(unknown).count() as u64,
        undecided_keys: undecided,
        violations: findings.count,
        first_violations: findings.told,
    }
}

const fn is_write(op: &Operation) -> bool {
    matches!(op.kind, Kind::Put | Kind::Batch)
}

/// Sets the sequence numbers of writes whose reply was lost, from the reads that saw them.
fn place_what_was_seen(history: &mut History, findings: &mut Findings) {
    for at in 0..history.facts.len() {
        let found = history.facts[at];
        let ours = found.value != NOTHING && found.value & FOREIGN == 0;
        if !ours || is_write(&history.ops[found.op as usize]) {
            continue;
        }
        let key = || name(history, found.key);
        let Some(&written) = history.written.get(found.value as usize - 1) else {
            findings.add(|| format!("key {} returned a value that was never written", key()));
            continue;
        };
        let write = history.facts[written as usize];
        let op = history.ops[write.op as usize];
        let behind = u64::from(written - op.first);
        if write.key != found.key {
            findings.add(|| {
                format!(
                    "key {} returned a value that was written to key {}",
                    key(),
                    name(history, write.key)
                )
            });
        } else if write.seq == 0 {
            if op.outcome == Outcome::Refused {
                findings.add(|| format!("key {}: a refused write took effect", key()));
            }
            let facts = op.first as usize..(op.first + op.count) as usize;
            for (fact, seq) in
                history.facts[facts].iter_mut().zip(found.seq.saturating_sub(behind)..)
            {
                fact.seq = seq;
            }
        } else if write.seq != found.seq {
            findings.add(|| {
                let said = write.seq;
                let now = found.seq;
                format!(
                    "key {}: value {} has sequence number {said} in one reply and {now} in another",
                    key(),
                    found.value
                )
            });
        }
    }
}

fn name(history: &History, key: u32) -> String {
    let found = history.keys.iter().find(|(_, number)| **number == key);
    found.map_or_else(String::new, |(name, _)| name.escape_ascii().to_string())
}

/// Counts of keys.
#[derive(Default)]
struct KeysJudged {
    /// Keys that the black box could not decide.
    undecided: u64,
    written: u64,
    /// Keys that were read after their last write.
    read_back: u64,
}

/// Judges each key separately, with both judges.
fn judge_keys(history: &History, findings: &mut Findings) -> KeysJudged {
    let mut by_key: Vec<u32> = (0..history.facts.len() as u32).collect();
    by_key.sort_unstable_by_key(|at| (history.facts[*at as usize].key, *at));
    let fact = |at: &u32| history.facts[*at as usize];
    let mut judged = KeysJudged::default();
    for of_key in by_key.chunk_by(|a, b| fact(a).key == fact(b).key) {
        let facts: Vec<Fact> = of_key.iter().map(fact).collect();
        let key = || name(history, facts[0].key);
        let versions = versions(&facts);
        let of = |writes: bool| {
            let ops = facts.iter().map(|fact| &history.ops[fact.op as usize]);
            ops.filter(move |op| is_write(op) == writes)
        };
        // A read that overlaps the last write need not see it.
        if let Some(written) = of(true).map(|op| op.call.max(op.ret)).max() {
            judged.written += 1;
            judged.read_back += u64::from(of(false).any(|read| read.call > written));
        }
        for pair in versions.windows(2).filter(|pair| pair[0].seq == pair[1].seq) {
            let [a, b] = [pair[0], pair[1]].map(|version| DisplayValue(version.value, version.seq));
            findings
                .add(|| format!("key {}: two values have one sequence number: {a}, {b}", key()));
        }
        for found in facts.iter().filter(|fact| !is_write(&history.ops[fact.op as usize])) {
            let seen = history.ops[found.op as usize].seen;
            let last = versions.partition_point(|version| version.seq <= seen).checked_sub(1);
            let expected = last.map_or(Version { seq: 0, value: NOTHING }, |at| versions[at]);
            if expected.value != found.value {
                findings.add(|| {
                    format!(
                        "key {}: a read at sequence number {seen} found {}, but the last write until then was {}",
                        key(),
                        DisplayValue(found.value, found.seq),
                        DisplayValue(expected.value, expected.seq)
                    )
                });
            }
        }
        match beach_register::check(&register(history, &facts, &versions)) {
            Answer::Linearizable => {}
            Answer::GaveUp => judged.undecided += 1,
            Answer::Not { stuck, explained } => findings.add(|| {
                let all = facts.len();
                format!(
                    "key {} is not linearizable: no order explains {stuck:?} ({explained} of {all} operations can be ordered)",
                    key()
                )
            }),
        }
    }
    judged
}

/// A value and its sequence number, for messages.
struct DisplayValue(u64, u64);

impl fmt::Display for DisplayValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            NOTHING => write!(f, "nothing"),
            foreign if foreign & FOREIGN != 0 => {
                write!(f, "a value from before the run (sequence number {})", self.1)
            }
            ours => write!(f, "value {ours} (sequence number {})", self.1),
        }
    }
}

/// All known values of a key, in order.
fn versions(facts: &[Fact]) -> Vec<Version> {
    let known = facts.iter().filter(|fact| fact.seq != 0);
    let mut versions: Vec<Version> =
        known.map(|fact| Version { seq: fact.seq, value: fact.value }).collect();
    versions.sort_unstable();
    versions.dedup();
    versions
}

/// The history of one key for the black box. A value from before the run is a write before all
/// others.
fn register(
    history: &History,
    facts: &[Fact],
    versions: &[Version],
) -> Vec<beach_register::Operation> {
    let before = versions.iter().find(|version| version.value & FOREIGN != 0);
    let before = before.map(|version| beach_register::Operation {
        call: 0,
        ret: Some(1),
        action: Action::Write(Some(version.value)),
    });
    let mut operations: Vec<_> = before.into_iter().collect();
    for (at, fact) in facts.iter().enumerate() {
        let op = &history.ops[fact.op as usize];
        let value = (fact.value != NOTHING).then_some(fact.value);
        let action = if is_write(op) {
            // If a batch writes a key several times, only the last value is visible.
            if op.outcome == Outcome::Refused
                || facts.get(at + 1).is_some_and(|next| next.op == fact.op)
            {
                continue;
            }
            Action::Write(value)
        } else {
            Action::Read(value)
        };
        let ret = (op.outcome == Outcome::Ok).then_some(op.ret);
        operations.push(beach_register::Operation { call: op.call, ret, action });
    }
    operations
}

/// No read may see only a part of a batch.
fn judge_batches(history: &History, findings: &mut Findings) {
    let places = history.ops.iter().filter(|op| op.kind == Kind::Batch).filter_map(|op| {
        let facts = history.facts_of(op);
        let first = facts.first()?.seq;
        let last = facts.last()?.seq;
        (first != 0).then_some((first, last))
    });
    let mut batches: Vec<(u64, u64)> = places.collect();
    batches.sort_unstable();
    for read in history.ops.iter().filter(|op| !is_write(op) && op.outcome == Outcome::Ok) {
        let behind = batches.partition_point(|(first, _)| *first <= read.seen);
        if let Some((first, last)) = behind.checked_sub(1).map(|at| batches[at])
            && read.seen < last
        {
            findings.add(|| {
                format!(
                    "a {:?} saw a part of a batch: the batch has the sequence numbers {first} to {last}, and the read was at {}",
                    read.kind, read.seen
                )
            });
        }
    }
}

/// Scans must return all keys of their range that existed at their sequence number. Returns the
/// number of keys at the end.
fn judge_scans(history: &History, findings: &mut Findings) -> u64 {
    let mut ranks = vec![0; history.keys.len()];
    for (rank, number) in history.keys.values().enumerate() {
        ranks[*number as usize] = rank;
    }
    let mut since = vec![u64::MAX; history.keys.len()];
    for fact in history.facts.iter().filter(|fact| fact.seq != 0) {
        let first = &mut since[fact.key as usize];
        *first = fact.seq.min(*first);
    }
    let mut keys: Vec<(u64, usize)> = since.into_iter().zip(ranks.iter().copied()).collect();
    keys.retain(|(since, _)| *since != u64::MAX);
    keys.sort_unstable();
    let mut scans: Vec<&Operation> = history.ops.iter().collect();
    scans.retain(|op| op.kind == Kind::Scan && op.outcome == Outcome::Ok);
    scans.sort_unstable_by_key(|op| op.seen);
    let mut there = Counts::new(ranks.len());
    let mut next = keys.iter().peekable();
    for scan in scans {
        while let Some((_, rank)) = next.next_if(|(since, _)| *since <= scan.seen) {
            there.add(*rank);
        }
        let from = ranks[scan.from as usize];
        let to = if scan.to == NO_END { ranks.len() } else { ranks[scan.to as usize] };
        let found: Vec<usize> =
            history.facts_of(scan).iter().map(|fact| ranks[fact.key as usize]).collect();
        if !found.is_sorted_by(|a, b| a < b) || found.iter().any(|rank| !(from..to).contains(rank))
        {
            findings.add(|| {
                format!(
                    "a scan from {} returned keys out of order or outside its range",
                    name(history, scan.from)
                )
            });
            continue;
        }
        let expected = there.below(to).saturating_sub(there.below(from));
        if expected != found.len() {
            findings.add(|| {
                let from = name(history, scan.from);
                let seen = scan.seen;
                format!(
                    "a scan from {from} at sequence number {seen} returned {} of {expected} keys",
                    found.len()
                )
            });
        }
    }
    keys.len() as u64
}

/// Counts how many places below another are taken: a Fenwick tree.
struct Counts(Vec<usize>);

impl Counts {
    fn new(places: usize) -> Self {
        Self(vec![0; places + 1])
    }

    fn add(&mut self, place: usize) {
        let mut at = place + 1;
        while let Some(count) = self.0.get_mut(at) {
            *count += 1;
            at += at.isolate_lowest_one();
        }
    }

    fn below(&self, place: usize) -> usize {
        let mut at = place;
        let mut sum = 0;
        while at > 0 {
            sum += self.0[at];
            at &= at - 1;
        }
        sum
    }
}
