//! [`Fresh`]: what a node says that depends on how far it is.
//!
//! Each statement of a node implies the following:
//!
//! - a stale read is so old: all that this node had applied so long ago is in it: the time that the
//!   read took is in its age
//! - this token is wrong: it is ready, and has the entry that added the user neither applied nor in
//!   its log: all tokens here are good (`world/logins.rs`)
//!
//! What it does not do: judge whether a node should have heard more. How long a word was on its way
//! is in no age.

use super::marks::{self, Watch};
use super::model::Model;
use crate::hooks::{Step, Verdict, Violation};
use beachdb_base::{LogIndex, Nanos};
use beachdb_node::Action;
use beachdb_proto::Reply;
use beachdb_proto::{ErrorCode, Response, Staleness};
use beachdb_raft::LogView as _;
use std::collections::VecDeque;

/// Steps forward of a process that are remembered; older ages are not judged.
const MAX_REMEMBERED: usize = 1_000;

/// One process.
#[derive(Debug, Default)]
struct Slot {
    life: u64,
    /// What was applied, and since when, by its own clock.
    applied: VecDeque<(Nanos, LogIndex)>,
}

/// Checks what nodes report about the age of their data, and about tokens.
#[derive(Debug)]
pub struct Fresh {
    slots: Vec<Slot>,
}

impl Fresh {
    /// For a run with this many slots.
    #[must_use]
    pub fn new(slots: usize) -> Self {
        Self { slots: (0..slots).map(|_| Slot::default()).collect() }
    }

    /// A step was taken.
    pub fn after_step(&mut self, step: &Step<'_>, model: &Model, marks: &mut Watch) -> Verdict {
        let (slot, applied) = (&mut self.slots[step.slot], step.node.applied());
        if slot.life != step.life {
            *slot = Slot { life: step.life, ..Slot::default() };
        }
        for effect in step.effects {
            let Action::Reply { origin, reply: Reply::Done(response), .. } = effect else {
                continue;
            };
            match response {
                Response::Stale { staleness, .. } => {
                    if let Some(index) = slot.left_out(step.local, *staleness) {
                        let what = format!(
                            "a stale read on {} at {} reports {staleness:?}, but the node had already applied entry {index} at that age",
                            step.replica, step.local
                        );
                        return Err(Violation::new("stale-reads-tell-their-age", what));
                    }
                    if staleness.applied_index < applied {
                        marks.hit(marks::STALE_READ_OVERTAKEN);
                    }
                }
                Response::Error(error) if error.code == ErrorCode::AuthFailed => {
                    check_token(step, LogIndex(origin.request_id), model)?;
                }
                _ => {}
            }
        }
        if slot.applied.back().is_none_or(|(_, before)| *before < applied) {
            slot.applied.push_back((step.local, applied));
            if slot.applied.len() > MAX_REMEMBERED {
                slot.applied.pop_front();
            }
        }
        Ok(())
    }
}

impl Slot {
    /// What was applied as long ago as a read is said to be old, if the read did not see it.
    fn left_out(&self, now: Nanos, says: Staleness) -> Option<LogIndex> {
        // The age is in whole milliseconds.
        let then = Nanos(now.since(Nanos::from_millis(says.age_ms? + 1)));
        let (_, had) = self.applied.iter().rev().find(|(at, _)| *at <= then)?;
        Some(*had).filter(|had| *had > says.applied_index)
    }
}

/// A node has refused the token of the user that the entry at `added` added.
fn check_token(step: &Step<'_>, added: LogIndex, model: &Model) -> Verdict {
    let node = step.node;
    let term = model.term_at(added).map(|(term, _)| term);
    let is_in_log = term.is_some() && node.log().term(added) == term;
    if node.is_ready() && node.applied() < added && !is_in_log {
        return Ok(());
    }
    let what = format!(
        "{} refused the valid token of the user that entry {added} added: applied {}, its log ends at {:?}, ready: {}",
        step.replica,
        node.applied(),
        node.log().last(),
        node.is_ready()
    );
    Err(Violation::new("good-tokens-are-not-wrong", what))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_without_the_time_of_the_read_is_too_small() {
        let applied = [(1_000, 5), (9_000, 8)];
        let applied = applied.map(|(ms, index)| (Nanos::from_millis(ms), LogIndex(index)));
        let slot = Slot { life: 1, applied: applied.into() };
        let left_out = |age_ms| {
            let says = Staleness { applied_index: LogIndex(5), age_ms };
            slot.left_out(Nanos::from_millis(9_500), says)
        };
        assert_eq!(left_out(Some(100)), Some(LogIndex(8)));
        for sound in [None, Some(500), Some(600), Some(9_000)] {
            assert_eq!(left_out(sound), None, "{sound:?}");
        }
    }
}
