//! [`Rest`]: a node without work sleeps. Otherwise its loop would keep a processor busy, which no
//! reply shows.
//!
//! A node waits for a job, a message, or a time in the future. Work in slices, such as an apply or
//! a scan, ends after a few turns. So a node must not request another turn immediately after many
//! turns without input or work.

use crate::hooks::{Step, StepKind, Verdict, Violation};

/// The limit of such turns.
const MAX_IDLE_TURNS: u32 = 50;

/// Checks that idle nodes stay idle.
#[derive(Debug)]
pub struct Rest {
    /// How many there were until now, by slot.
    idle: Vec<u32>,
}

impl Rest {
    /// For a run with this many slots.
    #[must_use]
    pub fn new(slots: usize) -> Self {
        Self { idle: vec![0; slots] }
    }

    /// A step was taken.
    pub fn after_step(&mut self, step: &Step<'_>) -> Verdict {
        let idle = &mut self.idle[step.slot];
        if !step.effects.is_empty() || !matches!(step.kind, StepKind::Tick | StepKind::EndOfTurn) {
            *idle = 0;
            return Ok(());
        }
        if step.kind == StepKind::Tick {
            return Ok(());
        }
        let Some(due) = step.node.next_wakeup().filter(|at| *at <= step.local) else {
            *idle = 0;
            return Ok(());
        };
        *idle += 1;
        if *idle <= MAX_IDLE_TURNS {
            return Ok(());
        }
        let what = format!(
            "{} had nothing to do in {idle} turns, but requested another one immediately: a tick is due at {due}, and the time is {}",
            step.replica, step.local
        );
        Err(Violation::new("idle-nodes-sleep", what))
    }
}
