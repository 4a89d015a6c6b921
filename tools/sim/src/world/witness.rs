//! [`Witness`]: passes the steps of all nodes to the rules, the trace, and the film.
//!
//! A node steps in the middle of its server's turn, so a violation waits here until the turn ends.

use super::meddler::Meddler;
use crate::api::describe_message;
use crate::check::rules::Rules;
use crate::film::Film;
use crate::hooks::{Appended, LoopId, Node, Step, StepKind, Verdict, Violation};
use crate::sockets::SharedTcp;
use crate::trace::Tracer;
use beachdb_base::Nanos;
use beachdb_node::{Action, Event, Origin};
use beachdb_proto::{Command, Reply};
use beachdb_proto::{ErrorCode, Opcode, Response};
use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

/// The world, its nodes, the clients, and the operator all report to the same one.
pub type SharedWitness = Rc<RefCell<Witness>>;

pub struct Witness {
    pub rules: Rules,
    pub tracer: Tracer,
    pub film: Option<Film>,
    pub(super) meddler: Option<Meddler>,
    /// Virtual time.
    pub now: Nanos,
    /// See [`ClientPort::fastest_clock`](crate::hooks::ClientPort::fastest_clock).
    pub fastest_now: Nanos,
    /// The failed reads and the finished commands of this turn, with their ids.
    pub(super) disk_replies: Vec<(u64, Response)>,
    tcp: SharedTcp,
    last_life: u64,
    violation: Option<Violation>,
    /// A buffer for the effects of one step.
    effects: Vec<Action>,
}

impl Witness {
    pub fn new(rules: Rules, tcp: &SharedTcp, tracer: Tracer, film: Option<Film>) -> SharedWitness {
        Rc::new(RefCell::new(Self {
            rules,
            tracer,
            film,
            meddler: None,
            now: Nanos::ZERO,
            fastest_now: Nanos::ZERO,
            disk_replies: Vec::new(),
            tcp: Rc::clone(tcp),
            last_life: 0,
            violation: None,
            effects: Vec::new(),
        }))
    }

    /// A line of the trace.
    pub fn note(&self, text: fmt::Arguments<'_>) {
        self.tracer.line(self.now, text);
    }

    /// Remembers the first violation.
    pub fn record(&mut self, verdict: Verdict) {
        if let Err(violation) = verdict {
            self.violation.get_or_insert(violation);
        }
    }

    /// Takes the first violation since the last call.
    pub fn take_verdict(&mut self) -> Verdict {
        self.violation.take().map_or(Ok(()), Err)
    }

    pub(super) const fn next_life(&mut self) -> u64 {
        self.last_life += 1;
        self.last_life
    }

    pub(super) fn note_event(&self, id: LoopId, event: &Event) {
        if let Event::Peer { message, .. } = event
            && self.tracer.is_text()
        {
            self.note(format_args!("{id} <- {}", describe_message(message)));
        }
    }

    /// A node is about to take a command.
    pub(super) fn received(
        &mut self,
        id: LoopId,
        node: &Node,
        origin: Origin,
        command: &Command<'_>,
    ) {
        let opcode = command.operation.opcode();
        self.note(format_args!("{id} <- request {}.{} {opcode:?}", origin.conn, command.id));
        self.rules.received(self.now, id, node, origin, command);
        let verdict = self.rules.lifecycle.check_command(node, command);
        self.record(verdict);
    }

    /// The step has added the outputs from `first` on. Its observations are removed from them,
    /// because `beachd` never sees any.
    pub(super) fn stepped(
        &mut self,
        id: LoopId,
        local: Nanos,
        (kind, append): (StepKind, Option<Appended>),
        node: &Node,
        (outputs, first): (&mut Vec<Action>, usize),
    ) {
        let mut effects = std::mem::take(&mut self.effects);
        effects.extend(outputs[first..].iter().filter_map(copy));
        outputs.extract_if(first.., |it| matches!(it, Action::Observed(_))).count();

        self.tracer.effects(self.now, id, &effects);
        self.shoot(id, node, &effects);
        for effect in &effects {
            let Action::Reply { origin, opcode, reply: Reply::Done(response), .. } = effect else {
                continue;
            };
            let concerns_disk = match response {
                Response::Error(error) => error.code == ErrorCode::ReadError,
                _ => *opcode == Opcode::Admin,
            };
            self.disk_replies.extend(concerns_disk.then(|| (origin.request_id, response.clone())));
        }

        if self.violation.is_none() {
            let (at, fastest, replica) = (self.now, self.fastest_now, node.replica());
            let (LoopId { slot, region, life }, effects) = (id, &effects);
            let step = Step {
                at,
                local,
                fastest,
                slot,
                region,
                node,
                replica,
                life,
                kind,
                append,
                effects,
            };
            self.violation = self.rules.after_step(id, &step).err();
        }
        effects.clear();
        self.effects = effects;
    }

    fn shoot(&mut self, id: LoopId, node: &Node, effects: &[Action]) {
        let Some(film) = &mut self.film else { return };
        film.stepped(self.now, id, node, effects);
        for effect in effects {
            if let Action::Send(message) = effect {
                let to = message.to.node.0 as usize - 1;
                film.sent(id.region, message, self.tcp.borrow().paths.is_blocked(id.slot, to));
            }
        }
    }
}

/// A copy of an output that a rule looks at.
fn copy(output: &Action) -> Option<Action> {
    Some(match output {
        Action::Reply { origin, opcode, reply, path } => {
            let reply = match reply {
                Reply::Described(_) => return None,
                Reply::Done(response) => Reply::Done(response.clone()),
                // The rules look at what the client sees.
                Reply::Refused(refusal) => Reply::Done(Response::Error(refusal.error.clone())),
            };
            Action::Reply { origin: *origin, opcode: *opcode, reply, path: *path }
        }
        Action::Send(message) => Action::Send(message.clone()),
        Action::Observed(observed) => Action::Observed(observed.clone()),
        Action::Removed => Action::Removed,
        Action::Begin { to, cluster, members } => {
            Action::Begin { to: *to, cluster: *cluster, members: members.clone() }
        }
        _ => return None,
    })
}
