//! Linearizability of one register, black box: only what was asked, when, and what was answered.
//!
//! Linearizability is compositional (Herlihy and Wing, 1990): a history over many keys is
//! linearizable if and only if each key's is, so the caller cuts the history by key and asks
//! [`check`] once per key. A multi-key batch is one write on each of its keys and a page of a scan
//! one read on each key in its range; that a batch is *atomic* is not this checker's business but
//! that of whoever knows the total order: the simulator's model, `beach-loadgen --check`.
//!
//! The search is Wing and Gong's with Lowe's memoization ("Testing for linearizability", 2017): a
//! configuration is (which operations took effect, the register's value); from one, any operation
//! may be next whose call precedes every return of those that are still missing. No configuration
//! is visited twice. What makes it fast here, each without loss:
//!
//! - *reads at once*: an allowed read that matches the value takes effect at once, since it changes
//!   nothing;
//! - *values are unique*, so once a value is overwritten no read of it may be missing;
//! - *unknown outcomes*: a write that no read returned is left out (it may take effect after
//!   everything else, or never). Otherwise it took effect before the first read that returned it
//!   ended, which closes it. An unknown delete leaves no trace of its own, but any two of them are
//!   interchangeable once called, so only their *number* is part of a configuration. One that
//!   deletes a certain value only can do so once, since the value never comes back.
//!
//! Times are numbers of events, all different; the caller draws them from one counter.

use std::collections::{BTreeMap, BTreeSet};

/// Configurations visited before [`Answer::GaveUp`], besides the one for each operation that every
/// history needs.
pub const MAX_CONFIGURATIONS: usize = 300_000;
/// Memory of the search before [`Answer::GaveUp`].
pub const MAX_BYTES: usize = 512 << 20;

/// What one operation did to the register; `None` is "no value".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Action {
    /// Set it; values are unique in a history, except `None`.
    Write(Option<u64>),
    /// Found this.
    Read(Option<u64>),
    /// Found the one and set it to the other in one step: a conditional write whose condition held.
    /// One whose condition did not hold is a read.
    Swap {
        /// What the condition wanted.
        found: Option<u64>,
        /// Unique, as in [`Action::Write`].
        written: Option<u64>,
    },
}

impl Action {
    /// The value that it must have found.
    const fn found(self) -> Option<u64> {
        match self {
            Self::Read(found) | Self::Swap { found, .. } => found,
            Self::Write(_) => None,
        }
    }
}

/// One operation of a history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Operation {
    /// When it was called.
    pub call: u64,
    /// When it was answered; `None`: its outcome is unknown, it may take effect at any time after
    /// its call, or never.
    pub ret: Option<u64>,
    /// What it did.
    pub action: Action,
}

/// The verdict on a history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// There is an order.
    Linearizable,
    /// There is none: an operation that no order could get past, among those that come closest.
    Not {
        /// It.
        stuck: Operation,
        /// How many operations took effect in the longest order found.
        explained: usize,
    },
    /// Too many configurations, or too large ones.
    GaveUp,
}

/// A place in the search: operations before `from` took effect, and those in `ahead`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Configuration {
    from: usize,
    /// Later ones that took effect, ascending.
    ahead: Vec<usize>,
    value: Option<u64>,
    /// How many unknown deletes took effect.
    deletes: usize,
}

/// A configuration on the way to the present one, and what may be tried next from it besides.
struct Step {
    from: Configuration,
    /// The last one is tried first.
    writes: Vec<usize>,
    /// An unknown delete, after all writes: how many took effect then.
    delete: Option<usize>,
}

struct Search {
    /// By call.
    ops: Vec<(u64, u64, Action)>,
    /// The calls of unknown deletes, ascending.
    deletes: Vec<u64>,
    /// The first calls of unknown deletes of a certain value.
    deletes_of: BTreeMap<u64, u64>,
    /// Which operations found a value.
    readers: BTreeMap<u64, Vec<usize>>,
}

/// Judges the history of one register that holds no value at first. The order of `history` does not
/// matter.
#[must_use]
pub fn check(history: &[Operation]) -> Answer {
    let search = match Search::new(history) {
        Ok(search) => search,
        Err(stuck) => return Answer::Not { stuck, explained: 0 },
    };
    search.run(MAX_BYTES)
}

impl Search {
    /// Closes the open writes. An error is a read of a value that no client had written yet.
    fn new(history: &[Operation]) -> Result<Self, Operation> {
        let first_seen = first_seen(history);
        let (mut written, mut unseen) = (BTreeMap::new(), BTreeMap::new());
        let (mut ops, mut deletes, mut lost) = (Vec::new(), Vec::new(), Vec::new());
        for op in history {
            let value = match op.action {
                Action::Write(value) | Action::Swap { written: value, .. } => value,
                Action::Read(_) => None,
            };
            if let Some(value) = value {
                let twice = written.insert(value, op.call);
                assert!(twice.is_none(), "value {value} was written twice: {op:?}");
            }
            let ret = op.ret.or_else(|| first_seen.get(&value?).copied());
            match (op.action, ret) {
                (action, Some(ret)) => ops.push((op.call, ret, action)),
                (Action::Write(None), None) => deletes.push(op.call),
                (Action::Swap { found: Some(found), written: None }, None) => {
                    lost.push((found, op.call));
                }
                (action, None) => drop(value.map(|value| unseen.insert(value, (op.call, action)))),
            }
        }
        let (deletes_of, others) = deletes_of(&lost, &unseen);
        deletes.extend(others);
        ops.sort_unstable();
        deletes.sort_unstable();
        let mut readers: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for (at, &(call, ret, action)) in ops.iter().enumerate() {
            let Some(value) = action.found() else { continue };
            if written.get(&value).is_none_or(|&write| write > ret) {
                return Err(Operation { call, ret: Some(ret), action });
            }
            readers.entry(value).or_default().push(at);
        }
        Ok(Self { ops, deletes, deletes_of, readers })
    }

    fn run(&self, max_bytes: usize) -> Answer {
        let first = Configuration { from: 0, ahead: Vec::new(), value: None, deletes: 0 };
        let (mut next, mut stack) = (Some(first), Vec::new());
        let (mut seen, mut bytes) = (BTreeSet::new(), 0);
        let mut furthest = (0, 0);
        while let Some(mut here) = next {
            let horizon = self.absorb_reads(&mut here);
            if here.from == self.ops.len() {
                return Answer::Linearizable;
            }
            furthest = furthest.max((here.from + here.ahead.len(), here.from));
            if !seen.contains(&here) {
                let step = self.step(here.clone(), horizon);
                bytes += here.bytes() + step.bytes();
                seen.insert(here);
                stack.push(step);
                if seen.len() > MAX_CONFIGURATIONS + self.ops.len() || bytes > max_bytes {
                    return Answer::GaveUp;
                }
            }
            next = None;
            while let Some(step) = stack.last_mut() {
                next = self.next(step);
                if next.is_some() {
                    break;
                }
                bytes -= step.bytes();
                stack.pop();
            }
        }
        let (call, ret, action) = self.ops[furthest.1];
        Answer::Not { stuck: Operation { call, ret: Some(ret), action }, explained: furthest.0 }
    }

    /// The operations that did not take effect and were called before every return among them, by
    /// call; and that first return.
    fn allowed(&self, here: &Configuration) -> (Vec<usize>, u64) {
        let (mut allowed, mut horizon) = (Vec::new(), u64::MAX);
        for (at, &(call, ret, _)) in self.ops.iter().enumerate().skip(here.from) {
            if call > horizon {
                break;
            }
            if here.ahead.binary_search(&at).is_err() {
                horizon = horizon.min(ret);
                allowed.push(at);
            }
        }
        allowed.retain(|&at| self.ops[at].0 <= horizon);
        (allowed, horizon)
    }

    /// Lets every allowed read that fits take effect; the first return among what is then missing.
    fn absorb_reads(&self, here: &mut Configuration) -> u64 {
        loop {
            let (allowed, horizon) = self.allowed(here);
            let fits = |at: &usize| self.ops[*at].2 == Action::Read(here.value);
            let reads: Vec<usize> = allowed.into_iter().filter(fits).collect();
            if reads.is_empty() {
                return horizon;
            }
            for at in reads {
                here.take(at);
            }
        }
    }

    /// What may take effect next.
    fn step(&self, here: Configuration, horizon: u64) -> Step {
        // Who finds the value must do so before it is overwritten, or be the one that does.
        let missing = |at: &&usize| **at >= here.from && here.ahead.binary_search(at).is_err();
        let readers = here.value.and_then(|value| self.readers.get(&value));
        let waiting: Vec<usize> =
            readers.into_iter().flatten().filter(missing).take(2).copied().collect();
        let (mut writes, _) = self.allowed(&here);
        writes.retain(|at| {
            let fits = match self.ops[*at].2 {
                Action::Write(_) => true,
                Action::Swap { found, .. } => found == here.value,
                Action::Read(_) => false,
            };
            fits && waiting.iter().all(|reader| reader == at)
        });
        // The write that returns first is tried first.
        writes.sort_unstable_by_key(|&at| std::cmp::Reverse(self.ops[at].1));
        let called = |call: Option<&u64>| call.is_some_and(|&call| call <= horizon);
        let delete = match here.value.filter(|_| waiting.is_empty()) {
            Some(value) if called(self.deletes_of.get(&value)) => Some(here.deletes),
            Some(_) if called(self.deletes.get(here.deletes)) => Some(here.deletes + 1),
            _ => None,
        };
        Step { from: here, writes, delete }
    }

    /// The next configuration to try after that of `step`.
    fn next(&self, step: &mut Step) -> Option<Configuration> {
        if let Some(at) = step.writes.pop() {
            let (Action::Write(value) | Action::Read(value) | Action::Swap { written: value, .. }) =
                self.ops[at].2;
            let mut next = Configuration { value, ..step.from.clone() };
            next.take(at);
            return Some(next);
        }
        let deletes = step.delete.take()?;
        Some(Configuration { value: None, deletes, ..step.from.clone() })
    }
}

/// When unknown deletes of a certain value may take effect, by the value; and when those may that
/// find whatever is there.
///
/// If no read returned a value (`unseen`: its write, and when that was called), its write and its
/// delete are one step for all others.
fn deletes_of(
    lost: &[(u64, u64)],
    unseen: &BTreeMap<u64, (u64, Action)>,
) -> (BTreeMap<u64, u64>, Vec<u64>) {
    let (mut certain, mut others) = (BTreeMap::new(), BTreeMap::new());
    for &(mut value, mut call) in lost {
        // No longer than a chain without circles.
        for _ in 0..=unseen.len() {
            let before = unseen.get(&value);
            call = call.max(before.map_or(0, |(call, _)| *call));
            let into = match before {
                Some((_, Action::Swap { found: Some(found), .. })) => {
                    value = *found;
                    continue;
                }
                // From nothing to nothing.
                Some((_, Action::Swap { found: None, .. })) => break,
                Some(_) => &mut others,
                None => &mut certain,
            };
            // A value is deleted once.
            let first = into.entry(value).or_insert(call);
            *first = call.min(*first);
            break;
        }
    }
    (certain, others.into_values().collect())
}

/// When each value was seen first, by a return. An unknown swap whose value was seen has seen
/// another one before.
fn first_seen(history: &[Operation]) -> BTreeMap<u64, u64> {
    let unknown = history.iter().filter(|op| op.ret.is_none());
    let swaps: BTreeMap<u64, u64> = unknown
        .filter_map(|op| match op.action {
            Action::Swap { found: Some(found), written: Some(written) } => Some((written, found)),
            _ => None,
        })
        .collect();
    let mut first: BTreeMap<u64, u64> = BTreeMap::new();
    for op in history {
        let (mut seen, Some(ret)) = (op.action.found(), op.ret) else { continue };
        while let Some(value) = seen.filter(|value| first.get(value).is_none_or(|&at| ret < at)) {
            first.insert(value, ret);
            seen = swaps.get(&value).copied();
        }
    }
    first
}

impl Step {
    const fn bytes(&self) -> usize {
        self.from.bytes() + size_of::<Vec<usize>>() + self.writes.capacity() * size_of::<usize>()
    }
}

impl Configuration {
    const fn bytes(&self) -> usize {
        size_of::<Self>() + self.ahead.capacity() * size_of::<usize>()
    }

    fn take(&mut self, at: usize) {
        if let Err(slot) = self.ahead.binary_search(&at) {
            self.ahead.insert(slot, at);
        }
        let run = self.ahead.iter().zip(self.from..).take_while(|(a, b)| **a == *b).count();
        self.ahead.drain(..run);
        self.from += run;
    }
}

#[cfg(test)]
mod tests;
