//! [`Witness`]: passes the steps of all nodes to the judge, the trace, and the film.
//!
//! A node steps in the middle of its server's turn, so a violation waits here until the turn ends.

use crate::film::Film;
use crate::hooks::{SimNode, Step, StepKind, Verdict, Violation};
use crate::lifecycle::judge::Judge;
use crate::trace::Tracer;
use beachdb_base::Nanos;
use beachdb_node::Action;
use beachdb_node::internal::Output;
use beachdb_proto::Response;
use beachdb_proto::internal::Reply;
use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

/// The world, its nodes, the clients, and the operator all report to the same one.
pub type SharedWitness = Rc<RefCell<Witness>>;

pub struct Witness {
    pub judge: Judge,
    pub tracer: Tracer,
    pub film: Option<Film>,
    /// Virtual time.
    pub now: Nanos,
    /// See [`WorldView::fastest_clock`](crate::hooks::WorldView::fastest_clock).
    pub fastest_now: Nanos,
    /// How often a node was opened on each slot.
    lives: Vec<u64>,
    violation: Option<Violation>,
}

impl Witness {
    pub fn new(slots: usize, tracer: Tracer, film: Option<Film>) -> SharedWitness {
        Rc::new(RefCell::new(Self {
            judge: Judge::default(),
            tracer,
            film,
            now: Nanos::ZERO,
            fastest_now: Nanos::ZERO,
            lives: vec![0; slots],
            violation: None,
        }))
    }

    /// A line of the trace.
    pub fn note(&self, text: fmt::Arguments<'_>) {
        self.tracer.line(self.now, text);
    }

    /// Takes the first violation since the last call.
    pub fn take_verdict(&mut self) -> Verdict {
        self.violation.take().map_or(Ok(()), Err)
    }

    pub(super) fn opened(&mut self, slot: usize, node: &SimNode) {
        self.lives[slot] += 1;
        self.note(format_args!("n{} opens as {}, {:?}", slot + 1, node.replica(), node.state()));
        self.judge.opened(slot, node);
    }

    /// Removes the observations from `outputs`, because `beachd` never sees any.
    pub(super) fn stepped(
        &mut self,
        slot: usize,
        local: Nanos,
        kind: StepKind,
        node: &SimNode,
        outputs: &mut Vec<Output>,
    ) {
        let effects: Vec<Action> = outputs.iter().filter_map(copy).collect();
        outputs.retain(|output| !matches!(output, Output::Other(Action::Observed(_))));

        let (at, life) = (self.now, self.lives[slot]);
        self.tracer.effects(at, format_args!("n{}", slot + 1), &effects);
        if let Some(film) = &mut self.film {
            film.stepped(at, slot, life, node, &effects);
            for effect in &effects {
                if let Action::Send(message) = effect {
                    film.sent(slot, message, false);
                }
            }
        }

        let replica = node.replica();
        let step =
            Step { at, local, slot, node, replica, life, kind, append: None, effects: &effects };
        if self.violation.is_none()
            && let Err(Violation { rule, what }) = self.judge.check_step(self.fastest_now, &step)
        {
            let (number, state, ms) = (slot + 1, node.state(), at.0 / 1_000_000);
            self.violation =
                Some(Violation::new(rule, format!("n{number} ({state:?}) at {ms} ms: {what}")));
        }
    }
}

/// A copy of an output that a rule looks at.
fn copy(output: &Output) -> Option<Action> {
    match output {
        Output::Reply { origin, opcode, reply, path } => {
            let response = match reply {
                // The crowds' replies are too large to hash, and no rule reads them.
                Reply::Described(_) | Reply::Done(Response::Values(_)) => return None,
                Reply::Done(response) => response.clone(),
                Reply::Refused(refusal) => Response::Error(refusal.error.clone()),
            };
            Some(Action::Reply { origin: *origin, opcode: *opcode, response, path: *path })
        }
        Output::Other(Action::Send(message)) => Some(Action::Send(message.clone())),
        Output::Other(Action::Observed(observed)) => Some(Action::Observed(observed.clone())),
        Output::Other(_) => None,
    }
}
