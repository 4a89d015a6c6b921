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
//! | `clock`, `wall_clock`, `disks` | Its clocks and its disk |
//! | `processes`, `turns` | Start and end the processes, and run their turns and jobs |
//! | `system`, `lanes` | What a process gets from its operating system |
//! | `witness` | Passes the steps of the nodes to the rules |
//! | `strike`, `rot`, `meddler`, `bandwidth` | Carry out the faults |
//! | `excuses` | When a node may stop itself |
//! | `operator`, `copies`, `logins`, `recover` | The operator of a single cluster |
//! | `archives` | Restores the archive of that cluster |
//! | `ending` | After the faults: does that cluster serve, and are its nodes equal? |
//!
//! Invariant: the world knows no rule of the server. It only decides when things happen.

mod archives;
mod bandwidth;
mod certificates;
mod clock;
mod copies;
mod disks;
mod ending;
mod excuses;
mod flags;
mod lanes;
mod logins;
mod machine;
mod meddler;
mod operator;
mod processes;
mod recover;
mod rot;
mod strike;
mod system;
#[cfg(test)]
mod tests;
mod turns;
mod wall_clock;
mod witness;

pub use bandwidth::SCARCE_BANDWIDTH;
pub use certificates::Certificates;
pub use disks::{new_disk, repair, run_offline};
pub use ending::LIVENESS_TIMEOUTS;
#[cfg(beach_planted)]
pub use ending::small_disks;
pub use flags::{
    DATA_DIR, DEFAULT_NAME, Deployment, Flags, Intent, MAX_CONNECTIONS, Owner, client_socket,
};
pub use machine::{CrashPlan, Machine};
pub use recover::recover_directory;
pub use rot::cut_newest_segment;
pub use witness::SharedWitness;

use crate::check::rules::Rules;
use crate::faults::{Fault, TimedFault};
use crate::film::{Film, Reel, Shot};
use crate::hooks::{ClientPort, Clients, LoopId, Marks, Setup, Verdict, Violation};
use crate::lifecycle::Task;
use crate::net::Net;
use crate::run::RunReport;
use crate::shape::{Begin, RunOptions, Shape, pick, shape_of};
use crate::sockets::{self, Host, SharedTcp, Tcp};
use crate::trace::Tracer;
use crate::wire::{Arrival, Dialer};
use beachdb_base::{Nanos, RegionId};
use beachdb_env::sim::SimRandom;
use beachdb_env::{JobId, Lane, Random};
use beachdb_node::Origin;
use beachdb_proto::ErrorCode;
use beachdb_server::FurtherRegion;
use clock::LocalClock;
use operator::Operator;
pub use operator::must_rejoin;
use std::cell::RefMut;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use strike::Undo;
use wall_clock::WallClock;
use witness::Witness;

/// Clients act this long after their cause, so that time advances even if they always have work.
const CLIENT_GRAIN_NS: u64 = 1_000;
/// The longest job after the faults have stopped.
const CALM_JOB_NS: u64 = 2_000_000;

/// What happens at a time. An event of an earlier `life` is dropped.
enum What {
    Start {
        slot: usize,
        life: u64,
    },
    StartRegion {
        slot: usize,
        life: u64,
        region: Box<FurtherRegion>,
    },
    Turn(LoopId),
    /// The job is reported this much later.
    Job(LoopId, Lane, u64),
    JobDone(LoopId, Lane, JobId),
    Operator,
    Fault(usize),
    Undo(Undo),
}

/// The machines, the network, and the clients of a run, in virtual time.
pub struct World {
    pub shape: Shape,
    pub deployment: Deployment,
    pub machines: Vec<Machine>,
    pub witness: SharedWitness,
    pub port: ClientPort,
    pub clients: Box<dyn Clients>,
    /// The faults that have struck, and other rare events.
    pub marks: Marks,
    /// The operator's tasks that are due.
    pub tasks: VecDeque<Task>,
    pub random: SimRandom,
    pub wall_clock: WallClock,
    now: Nanos,
    /// See [`ClientPort::fastest_clock`].
    fastest: LocalClock,
    tcp: SharedTcp,
    /// When the clients act next.
    clients_at: Nanos,
    begin: Begin,
    operator: Operator,
    events: BTreeMap<(Nanos, u64), What>,
    last_event: u64,
    plan: Vec<TimedFault>,
    /// When the faults stop.
    calm_at: Nanos,
}

impl World {
    /// It has no clients yet, and no process runs.
    pub fn new(
        options: &RunOptions,
        plan: Vec<TimedFault>,
        text: bool,
        reel: Option<&Reel>,
    ) -> Self {
        // The first two streams of a seed are those of its shape and of its plan.
        let mut random = SimRandom::new(options.seed);
        let shape = shape_of(options);
        let _taken = [random.fork(), random.fork()];

        let deployment = Deployment {
            uses_tls: random.chance(1, 6),
            uses_names: random.chance(1, 2),
            has_batches: random.chance(2, 3),
            has_tokens: options.seed.is_multiple_of(3),
            has_low_limits: options.begin == Begin::Operator,
        };
        let settings = sockets::Settings {
            buffer_bytes: pick(&mut random, &[8 << 10, 64 << 10, 256 << 10]),
            backlog: pick(&mut random, &[8, 128]),
            short_one_in: pick(&mut random, &[4, 32, 1_000]),
            client_delay: shape.client_delay,
        };
        let nodes = options.machines();
        let paths = Net::new(nodes, shape.quality, random.fork());
        let tcp = Tcp::new(nodes, paths, settings, random.fork());

        let rules = Rules::new(Setup {
            seed: random.next_u64(),
            nodes,
            max_sessions: shape.max_sessions,
            election_timeout_ns: shape.election_timeout_ns,
            begin: options.begin,
            history: shape.history_ns.is_some(),
            uses_tls: deployment.uses_tls,
        });
        let witness = Witness::new(rules, &tcp, Tracer::new(text), reel.map(Film::new));
        let host = Host::new(&tcp, (nodes, RegionId::FIRST), false);
        let dialer = Dialer::new(host, deployment.uses_tls);
        let machine =
            |slot| Machine::new(Flags::new(slot, deployment), new_disk(random.next_u64()));
        let mut world = Self {
            machines: (0..nodes).map(machine).collect(),
            shape,
            deployment,
            witness,
            port: ClientPort::new(dialer, nodes),
            tasks: VecDeque::new(),
            random,
            wall_clock: WallClock::default(),
            now: Nanos::ZERO,
            fastest: LocalClock::new(Nanos::ZERO, Nanos::ZERO, 1_000_000),
            tcp,
            clients: Box::new(Vec::new()),
            clients_at: Nanos::MAX,
            begin: options.begin,
            operator: Operator::default(),
            events: BTreeMap::new(),
            last_event: 0,
            plan,
            marks: Marks::default(),
            calm_at: Nanos(options.duration_ns()),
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

    /// See [`ClientPort::fastest_clock`].
    pub fn fastest_clock(&self) -> Nanos {
        self.fastest.local(self.now)
    }

    /// When the faults stop.
    pub const fn calm_at(&self) -> Nanos {
        self.calm_at
    }

    pub const fn is_calm(&self) -> bool {
        self.port.is_calm
    }

    pub fn will_strike(&self, fault: &Fault) -> bool {
        self.plan.iter().any(|timed| timed.fault == *fault)
    }

    /// How often faults of this class have struck.
    pub fn struck(&self, class: &str) -> u64 {
        self.marks.get(&format!("fault: {class}"))
    }

    /// The world must not run while the result is in use.
    pub fn rules(&self) -> RefMut<'_, Rules> {
        RefMut::map(self.witness.borrow_mut(), |witness| &mut witness.rules)
    }

    /// A line of the trace.
    pub fn note(&self, text: fmt::Arguments<'_>) {
        self.witness.borrow().note(text);
    }

    fn at(&mut self, at: Nanos, what: What) {
        self.last_event += 1;
        self.events.insert((at.max(self.now), self.last_event), what);
    }

    fn after(&mut self, ns: u64, what: What) {
        self.at(self.now.plus(ns), what);
    }

    fn after_ms(&mut self, ms: u64, what: What) {
        self.after(Nanos::from_millis(ms).0, what);
    }

    /// Runs everything up to and at `until`. The faults stop when their time is over.
    pub fn run_until(&mut self, until: Nanos) -> Verdict {
        if !self.is_calm() && until >= self.calm_at {
            self.run_events(self.calm_at)?;
            self.calm();
        }
        self.run_events(until)
    }

    fn run_events(&mut self, until: Nanos) -> Verdict {
        self.plan_clients()?;
        loop {
            self.wake_hosts()?;
            self.shoot_if_due();

            let event_at = self.events.first_key_value().map_or(Nanos::MAX, |((at, _), _)| *at);
            let next = event_at.min(self.tcp.borrow().next_at()).min(self.clients_at);
            self.advance_to(next.min(until).max(self.now));
            if next > until {
                return Ok(());
            }

            if event_at <= self.now {
                let (_, what) = self.events.pop_first().expect("it is due");
                self.happen(what)?;
            } else if self.clients_at <= self.now {
                self.clients.act(&mut self.port);
                self.plan_clients()?;
            }
        }
    }

    fn advance_to(&mut self, now: Nanos) {
        self.now = now;
        self.tcp.borrow_mut().advance_to(now);

        let mut witness = self.witness.borrow_mut();
        witness.now = now;
        witness.fastest_now = self.fastest.local(now);
        self.port.advance_to(now, witness.fastest_now);
    }

    /// Lets the programs handle the new events of their sockets.
    fn wake_hosts(&mut self) -> Verdict {
        loop {
            let Some((host, region)) = self.tcp.borrow_mut().take_woken() else { return Ok(()) };
            let Some(machine) = self.machines.get(host) else {
                let events = self.tcp.borrow_mut().take_events((host, region));
                events.iter().try_for_each(|event| self.wake_client(event.token))?;
                self.plan_clients()?;
                continue;
            };
            let woken = machine.loops().map(|it| it.id).find(|id| id.region == region);
            woken.into_iter().for_each(|id| self.plan_turn(id, self.now));
        }
    }

    fn wake_client(&mut self, token: usize) -> Verdict {
        let conn = token as u64;
        self.clients.woken(token, &mut self.port);
        while let Some(arrival) = self.port.poll(conn)? {
            let (clients, port) = (&mut self.clients, &mut self.port);
            match arrival {
                Arrival::Reply(_, response) if self.operator.awaits(conn) => {
                    self.operator_receives(conn, response)
                }
                Arrival::Reply(request_id, response) => {
                    clients.reply(Origin { conn, request_id }, &response, port)
                }
                Arrival::Refusal(it) if it.code == ErrorCode::ShuttingDown => {
                    clients.goodbye(conn, port)
                }
                Arrival::Refusal(_) | Arrival::End => clients.closed(conn, port),
            }
        }
        Ok(())
    }

    /// The clients may have found a violation, or have changed their plans.
    fn plan_clients(&mut self) -> Verdict {
        self.clients_at = self.clients.next_at().max(self.now.plus(CLIENT_GRAIN_NS));
        self.witness.borrow_mut().take_verdict()
    }

    fn happen(&mut self, what: What) -> Verdict {
        let is_current = |slot: usize, life| self.machines[slot].life == life;
        match what {
            What::Start { slot, life } if is_current(slot, life) => self.supervise(slot)?,
            What::StartRegion { slot, life, region } if is_current(slot, life) => {
                self.start_region(slot, *region)?
            }
            What::Turn(id) => self.turn(id)?,
            What::Job(id, lane, rest_ns) => self.run_job(id, lane, rest_ns),
            What::JobDone(id, lane, job) => self.report_job(id, lane, job),
            What::Operator => self.operate()?,
            What::Fault(number) if !self.is_calm() => {
                self.strike(&self.plan[number].fault.clone())?
            }
            What::Undo(undo) => self.undo(undo)?,
            What::Start { .. } | What::StartRegion { .. } | What::Fault(_) => {}
        }
        Ok(())
    }

    /// A failure that was injected earlier may still stop a process later.
    fn calm(&mut self) {
        self.port.is_calm = true;
        self.tcp.borrow_mut().heal();
        // The planned end of a fault could otherwise end a later one.
        self.events.retain(|_, what| !matches!(what, What::Undo(undo) if undo.ends_with_faults()));
        self.shape.job_delay.1 = self.shape.job_delay.1.min(CALM_JOB_NS);
        for machine in &mut self.machines {
            repair(&machine.disk);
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
        let regions = self.machines.iter().flat_map(Machine::loops).map(|it| it.id.region);
        for region in regions.chain([RegionId::FIRST]).collect::<BTreeSet<_>>() {
            let shots = self.machines.iter().zip(1..).map(|(machine, number)| Shot {
                number: machine.replica().map_or(number, |replica| replica.node.0),
                node: machine.node_of(region),
                local: machine.clock.local(self.now),
                has_process: machine.is_up(),
                is_paused: machine.paused_until() > self.now,
            });
            film.shoot(self.now, region, &shots.collect::<Vec<_>>(), &self.tcp.borrow().paths);
        }
    }

    /// Describes all nodes in the text of a violation.
    pub fn describe(&self) -> String {
        let describe = |(slot, machine): (usize, &Machine)| {
            let Some(node) = machine.node() else { return format!("n{} is down", slot + 1) };
            let raft = node.raft();
            format!(
                "n{} is {:?} in cluster {}, {} of term {}, commit {}, applied {}, {} voters",
                slot + 1,
                node.state(),
                node.cluster(),
                node.role().name(),
                raft.term(),
                raft.commit(),
                node.applied(),
                raft.membership().voter_count()
            )
        };
        self.machines.iter().enumerate().map(describe).collect::<Vec<_>>().join("; ")
    }

    /// Ends the run.
    pub fn report(mut self, options: &RunOptions, violation: Option<Violation>) -> RunReport {
        self.shoot();
        let witness = self.witness.borrow();
        let mut marks = std::mem::take(&mut self.marks);
        witness.rules.add_marks(&mut marks);
        witness.meddler.iter().for_each(|meddler| marks.merge(&meddler.marks));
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
        self.machines.iter().flat_map(Machine::loops).for_each(|it| it.system.abandon_jobs());
        report
    }
}
