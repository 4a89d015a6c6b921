//! [`Tombstones`]: a healthy leader marks each range delete, so that a small one costs no history.
//! The [model](super::model) checks what a marked entry does.

use super::model::Model;
use crate::hooks::{Step, Verdict, broken};
use beachdb_base::batch::BatchRef;
use beachdb_base::{LogIndex, Term};
use beachdb_raft::{LogView as _, Role};

/// A leader after its previous step.
#[derive(Clone, Copy, Debug)]
struct HealthyLeader {
    life: u64,
    term: Term,
    last: LogIndex,
}

/// Checks the range deletes that leaders append.
#[derive(Debug)]
pub struct Tombstones {
    slots: Vec<Option<HealthyLeader>>,
}

impl Tombstones {
    /// For a run with this many slots.
    #[must_use]
    pub fn new(slots: usize) -> Self {
        Self { slots: vec![None; slots] }
    }

    /// A step was taken.
    pub fn after_step(&mut self, step: &Step<'_>, model: &Model) -> Verdict {
        let node = step.node;
        let must_mark = node.role() == Role::Leader
            && model.rules_since.is_some_and(|index| index <= node.applied())
            && !node.is_read_only()
            && !node.has_read_fault();
        let now =
            HealthyLeader { life: step.life, term: node.raft().term(), last: node.log().last().0 };
        let before = std::mem::replace(&mut self.slots[step.slot], must_mark.then_some(now));
        let is_same = |before: &HealthyLeader| (before.life, before.term) == (now.life, now.term);
        let Some(before) = before.filter(|it| must_mark && is_same(it) && it.last < now.last)
        else {
            return Ok(());
        };

        for entry in
            node.log().entries(before.last.next(), now.last, usize::MAX).unwrap_or_default()
        {
            let batch = BatchRef::of_valid(&entry.payload);
            if batch.has_range_deletes() && !batch.wants_tombstones() {
                let what = format!("{} has not marked entry {}", step.replica, entry.index);
                return broken("small-deletes-keep-the-history", what);
            }
        }
        Ok(())
    }
}
