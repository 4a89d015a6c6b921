//! [`Space`]: what a node does while it has no space for writes, and when it has some again
//! (pitfall 44).
//!
//! It refuses writes that need space, but serves reads, and also deletes, for which it has a
//! reserve. A leader also renews leases, while most of the reserve is free. Every other write that
//! it accepts in this state must only delete. A follower may
//! still forward puts. Later the node accepts all writes again, without a restart. These replies
//! are checked like all others, and marks show that they happen.

use super::marks::{self, Watch};
use crate::hooks::{Step, StepKind, Verdict, Violation};
use beachdb_base::LogIndex;
use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::lease::LeaseChange;
use beachdb_node::{Action, Observed, Origin};
use beachdb_proto::Reply;
use beachdb_proto::{ErrorCode, Opcode, Response};
use std::collections::BTreeMap;

/// Requests that are remembered of a node; those of lost connections are dropped gradually.
const MAX_REMEMBERED: usize = 1_000;

/// Checks how nodes behave on full disks.
#[derive(Debug)]
pub struct Space {
    slots: Vec<Slot>,
}

/// One process.
#[derive(Debug, Default)]
struct Slot {
    life: u64,
    has_none: bool,
    /// It had none before, and has taken no write since.
    has_again: bool,
    /// The unanswered requests that it admitted without space, and whether it led at that time.
    let_in: BTreeMap<Origin, bool>,
}

impl Space {
    /// For a run with this many slots.
    #[must_use]
    pub fn new(slots: usize) -> Self {
        Self { slots: (0..slots).map(|_| Slot::default()).collect() }
    }

    /// A step was taken.
    pub fn after_step(&mut self, step: &Step<'_>, marks: &mut Watch) -> Verdict {
        let slot = &mut self.slots[step.slot];
        if slot.life != step.life {
            *slot = Slot { life: step.life, ..Slot::default() };
        }
        let had_none = std::mem::replace(&mut slot.has_none, step.node.is_read_only());
        slot.has_again = !slot.has_none && (had_none || slot.has_again);
        if let StepKind::Request(origin) = step.kind
            && slot.has_none
        {
            slot.let_in.insert(origin, step.node.role() == beachdb_raft::Role::Leader);
            if slot.let_in.len() > MAX_REMEMBERED {
                slot.let_in.pop_first();
            }
        }
        for effect in step.effects {
            let Action::Reply { origin, opcode, reply: Reply::Done(response), .. } = effect else {
                continue;
            };
            let has_led = slot.let_in.remove(origin);
            let let_in = has_led.is_some();
            match response {
                Response::Value { .. } | Response::NotFound { .. } | Response::Scan(_)
                    if let_in && slot.has_none =>
                {
                    marks.hit(marks::READ_WITHOUT_SPACE);
                }
                Response::Error(error)
                    if (*opcode, error.code) == (Opcode::LeaseRenew, ErrorCode::NoSpace) =>
                {
                    check_refused_renewal(step, &error.message)?;
                }
                Response::Leases(_) if *opcode == Opcode::LeaseRenew && has_led == Some(true) => {
                    marks.hit(marks::RENEWED_WITHOUT_SPACE);
                }
                Response::Registered(_) if let_in => marks.hit(marks::SESSION_WITHOUT_SPACE),
                Response::Written { index, .. } if has_led == Some(true) => {
                    only_deletes(step, *index)?;
                    marks.hit(marks::DELETED_WITHOUT_SPACE);
                }
                Response::Written { .. } if std::mem::take(&mut slot.has_again) => {
                    marks.hit(marks::WRITTEN_AGAIN);
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// A leader may refuse a renewal only if it cannot write, or has used a part of its reserve.
fn check_refused_renewal(step: &Step<'_>, message: &str) -> Verdict {
    let node = step.node;
    let free = node.status(step.local).disk_free_bytes.unwrap_or_default();
    let can_write = message.contains("bytes are free on the disk")
        && node.engine().read_only_reason().is_none();
    if !can_write || free < node.config().reserve_bytes / 4 * 3 {
        return Ok(());
    }
    let what = format!("{} refused a renewal with {free} free bytes: {message}", step.replica);
    Err(Violation::new("full-leaders-renew-leases", what))
}

/// The entry at `index`, if it was applied in this step: a retry is answered with that of the first
/// try.
fn only_deletes(step: &Step<'_>, index: LogIndex) -> Verdict {
    let applied = step.effects.iter().find_map(|effect| match effect {
        Action::Observed(Observed::Applied { index: at, payload, .. }) if *at == index => {
            BatchRef::parse(payload).ok()
        }
        _ => None,
    });
    let frees = |batch: BatchRef<'_>| {
        batch.ops().all(|op| match op {
            Op::Delete { .. } | Op::DeleteRange { .. } | Op::Floor(_) => true,
            // An admin must be able to change the users of a full cluster
            // (docs/operations.md#a-full-disk).
            Op::Access(_) => true,
            Op::Txn(_) => batch.txn().is_some_and(|txn| !txn.has_puts()),
            Op::Lease(_) => matches!(batch.lease(), Some(LeaseChange::Revoke { .. })),
            _ => false,
        })
    };
    if applied.is_none_or(frees) {
        return Ok(());
    }
    let what = format!(
        "{} had no disk space, but accepted entry {index}, which frees no space",
        step.replica
    );
    Err(Violation::new("no-space-takes-only-deletes", what))
}
