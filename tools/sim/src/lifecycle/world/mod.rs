//! [`World`]: machines that run the real `beachd`, from its command line to its sockets.
//!
//! ```text
//!  an event of a socket, a finished job, a signal, or a timer ─▶ one turn of the real loop
//!                                                                 ├─▶ bytes ─▶ [`crate::sockets`]
//!                                                                 └─▶ jobs, which run later
//! ```
//!
//! | File | Content |
//! |---|---|
//! | `machine`, `flags`, `certificates` | A machine, its command line, and its files for TLS |
//! | `processes` | Starts, turns, and ends the processes, and runs their jobs |
//! | `system` | What a process gets from its operating system |
//! | `strike` | Carries out the faults |
//! | `witness` | Passes the steps of the nodes to the judge |
//!
//! Invariant: the world knows no rule of the server. It only decides when things happen.

mod certificates;
mod flags;
mod machine;
mod processes;
mod strike;
mod system;
mod witness;

pub use certificates::Certificates;
pub use flags::{DEFAULT_NAME, Deployment, Flags, Intent, MAX_CONNECTIONS, Owner};
pub use machine::Machine;
pub use witness::SharedWitness;

use super::Task;
use super::clients::LastingClients;
use super::wall_clock::WallClock;
use super::wire::Dialer;
use crate::faults::TimedFault;
use crate::film::{Film, Reel, Shot};
use crate::hooks::{Marks, Verdict, Violation};
use crate::net::Net;
use crate::run::RunReport;
use crate::shape::{RunOptions, Shape, pick};
use crate::slot::{LocalClock, new_disk, repair};
use crate::sockets::{self, Host, SharedTcp, Tcp};
use crate::trace::Tracer;
use beachdb_base::Nanos;
use beachdb_env::sim::SimRandom;
use beachdb_env::{Lane, Random};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use strike::Undo;
use witness::Witness;

/// The longest job after the faults have stopped.
const CALM_JOB_NS: u64 = 2_000_000;

/// What happens at a time. An event of an earlier `life` is dropped.
enum What {
    Start { slot: usize, life: u64 },
    Turn { slot: usize, life: u64 },
    Job { slot: usize, life: u64, lane: Lane },
    Fault(usize),
    Undo(Undo),
}

/// The machines, the network, and the clients of a run, in virtual time.
pub struct World {
    pub shape: Shape,
    pub deployment: Deployment,
    pub machines: Vec<Machine>,
    pub witness: SharedWitness,
    pub dialer: Dialer,
    /// The operator's tasks that are due.
    pub tasks: VecDeque<Task>,
    pub random: SimRandom,
    pub wall_clock: WallClock,
    now: Nanos,
    /// See [`WorldView::fastest_clock`](crate::hooks::WorldView::fastest_clock).
    fastest: LocalClock,
    tcp: SharedTcp,
    pub clients: LastingClients,
    events: BTreeMap<(Nanos, u64), What>,
    last_event: u64,
    plan: Vec<TimedFault>,
    /// How often each class of faults has struck.
    struck: BTreeMap<&'static str, u64>,
    /// When the faults stop.
    calm_at: Nanos,
    is_calm: bool,
}

impl World {
    /// No process runs until the operator starts it.
    pub fn new(
        options: &RunOptions,
        plan: Vec<TimedFault>,
        text: bool,
        reel: Option<&Reel>,
    ) -> Self {
        // The first two streams of a seed are those of its shape and of its plan.
        let mut random = SimRandom::new(options.seed);
        let shape = crate::world::shape_of(options);
        let _taken = [random.fork(), random.fork()];

        let deployment = Deployment {
            uses_tls: random.chance(1, 6),
            uses_names: random.chance(1, 2),
            has_batches: random.chance(2, 3),
            has_tokens: options.seed.is_multiple_of(3),
        };
        let settings = sockets::Settings {
            buffer_bytes: pick(&mut random, &[8 << 10, 64 << 10, 256 << 10]),
            backlog: pick(&mut random, &[8, 128]),
            short_one_in: pick(&mut random, &[4, 32, 1_000]),
            client_delay: shape.client_delay,
        };
        let nodes = options.nodes;
        let paths = Net::new(nodes, shape.quality, random.fork());
        let tcp = Tcp::new(nodes, paths, settings, random.fork());

        let witness = Witness::new(nodes, Tracer::new(text), reel.map(Film::new));
        let dialer = Dialer::new(Host::new(&tcp, nodes, false), deployment.uses_tls);
        let clients = LastingClients::new(&witness, dialer.clone(), random.fork());
        let machine =
            |slot| Machine::new(Flags::new(slot, deployment), new_disk(random.next_u64()));
        let mut world = Self {
            machines: (0..nodes).map(machine).collect(),
            shape,
            deployment,
            witness,
            dialer,
            tasks: VecDeque::new(),
            random,
            wall_clock: WallClock::default(),
            now: Nanos::ZERO,
            fastest: LocalClock::new(Nanos::ZERO, Nanos::ZERO, 1_000_000),
            tcp,
            clients,
            events: BTreeMap::new(),
            last_event: 0,
            plan,
            struck: BTreeMap::new(),
            calm_at: Nanos(options.duration_ns()),
            is_calm: false,
        };

        world.note(format_args!("{deployment:?}, {settings:?}"));
        for number in 0..world.plan.len() {
            world.at(Nanos::from_millis(world.plan[number].at_ms), What::Fault(number));
        }
        world
    }

    pub const fn now(&self) -> Nanos {
        self.now
    }

    /// See [`WorldView::fastest_clock`](crate::hooks::WorldView::fastest_clock).
    pub fn fastest_clock(&self) -> Nanos {
        self.fastest.local(self.now)
    }

    /// When the faults stop.
    pub const fn calm_at(&self) -> Nanos {
        self.calm_at
    }

    pub const fn is_calm(&self) -> bool {
        self.is_calm
    }

    /// How often faults of this class have struck.
    pub fn struck(&self, class: &str) -> u64 {
        self.struck.get(class).copied().unwrap_or(0)
    }

    /// A line of the trace.
    pub fn note(&self, text: fmt::Arguments<'_>) {
        self.witness.borrow().note(text);
    }

    fn at(&mut self, at: Nanos, what: What) {
        self.last_event += 1;
        self.events.insert((at.max(self.now), self.last_event), what);
    }

    fn after_ms(&mut self, ms: u64, what: What) {
        self.at(self.now.plus(Nanos::from_millis(ms).0), what);
    }

    /// Runs everything up to and at `until`. The faults stop when their time is over.
    pub fn run_until(&mut self, until: Nanos) -> Verdict {
        if !self.is_calm && until >= self.calm_at {
            self.run_events(self.calm_at)?;
            self.calm();
        }
        self.run_events(until)
    }

    fn run_events(&mut self, until: Nanos) -> Verdict {
        loop {
            self.wake_hosts()?;
            self.shoot_if_due();

            let event_at = self.events.first_key_value().map_or(Nanos::MAX, |((at, _), _)| *at);
            let next = event_at.min(self.tcp.borrow().next_at()).min(self.clients.next_at());
            self.advance_to(next.min(until).max(self.now));
            if next > until {
                return Ok(());
            }

            if event_at <= self.now {
                let (_, what) = self.events.pop_first().expect("it is due");
                self.happen(what)?;
            } else if self.clients.next_at() <= self.now {
                self.clients.act(&self.machines, self.is_calm)?;
            }
        }
    }

    fn advance_to(&mut self, now: Nanos) {
        self.now = now;
        self.tcp.borrow_mut().advance_to(now);

        let mut witness = self.witness.borrow_mut();
        witness.now = now;
        witness.fastest_now = self.fastest.local(now);
    }

    /// Lets the programs handle the new events of their sockets.
    fn wake_hosts(&mut self) -> Verdict {
        loop {
            let Some(host) = self.tcp.borrow_mut().take_woken() else { return Ok(()) };
            if host < self.machines.len() {
                self.plan_turn(host, self.now);
                continue;
            }
            let events = self.tcp.borrow_mut().take_events(host);
            events.iter().try_for_each(|event| self.clients.poll(event.token))?;
        }
    }

    fn happen(&mut self, what: What) -> Verdict {
        let is_current = |slot: usize, life| self.machines[slot].life == life;
        match what {
            What::Start { slot, life } if is_current(slot, life) => self.supervise(slot),
            What::Turn { slot, life } if is_current(slot, life) => self.turn(slot),
            What::Job { slot, life, lane } if is_current(slot, life) => {
                self.run_job(slot, lane);
                Ok(())
            }
            What::Fault(number) if !self.is_calm => {
                self.strike(&self.plan[number].fault.clone());
                Ok(())
            }
            What::Undo(undo) => {
                self.undo(undo);
                Ok(())
            }
            What::Start { .. } | What::Turn { .. } | What::Job { .. } | What::Fault(_) => Ok(()),
        }
    }

    /// A failure that was injected earlier may still stop a process later.
    fn calm(&mut self) {
        self.is_calm = true;
        self.tcp.borrow_mut().heal();
        self.shape.job_delay.1 = self.shape.job_delay.1.min(CALM_JOB_NS);
        for machine in &mut self.machines {
            repair(&machine.disk);
            machine.faults.is_full = false;
            machine.faults.crash_on_start = None;
        }
    }

    fn shoot_if_due(&self) {
        if self.witness.borrow().film.as_ref().is_some_and(|film| film.is_due(self.now)) {
            self.shoot();
        }
    }

    /// Adds a frame to the film, if there is one.
    fn shoot(&self) {
        let Some(film) = &mut self.witness.borrow_mut().film else { return };
        let shot = |(slot, machine): (usize, &'_ Machine)| Shot {
            number: machine.replica().map_or(slot as u64 + 1, |replica| replica.node.0),
            node: self.machines[slot].node(),
            local: machine.clock.local(self.now),
            is_paused: machine.process.as_ref().is_some_and(|it| it.paused_until > self.now),
        };
        let shots: Vec<Shot<'_>> = self.machines.iter().enumerate().map(shot).collect();
        film.shoot(self.now, &shots, &self.tcp.borrow().paths);
    }

    /// Describes all nodes in the text of a violation.
    pub fn describe(&self) -> String {
        let describe = |(slot, machine): (usize, &Machine)| {
            let Some(node) = machine.node() else { return format!("n{} is down", slot + 1) };
            let raft = node.raft();
            format!(
                "n{} is {:?} in cluster {}, {} of term {}, applied {}, {} voters",
                slot + 1,
                node.state(),
                node.cluster(),
                node.role().name(),
                raft.term(),
                node.applied(),
                raft.membership().voter_count()
            )
        };
        self.machines.iter().enumerate().map(describe).collect::<Vec<_>>().join("; ")
    }

    /// Ends the run. The report has the judge's marks in addition to `marks`.
    pub fn report(
        mut self,
        options: &RunOptions,
        violation: Option<Violation>,
        mut marks: Marks,
    ) -> RunReport {
        self.shoot();
        let witness = self.witness.borrow();
        witness.judge.add_marks(&mut marks);
        let report = RunReport {
            options: options.clone(),
            violation,
            hash: witness.tracer.hash(),
            virtual_ns: self.now.0,
            events: witness.tracer.events(),
            acknowledged: self.clients.acknowledged(),
            marks,
            plan: std::mem::take(&mut self.plan),
        };
        drop(witness);

        // A queued job may own its lanes, and would never be freed.
        for process in self.machines.iter().filter_map(|machine| machine.process.as_ref()) {
            process.system.abandon_jobs();
        }
        report
    }
}
