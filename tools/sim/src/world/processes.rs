//! Starts and ends the processes, and the loops of their regions.

use super::machine::{Health, Loop, Process};
use super::system::SimSystem;
use super::{Certificates, CrashPlan, LocalClock, What, World, excuses, repair};
use crate::hooks::{LoopId, StopKind, Verdict, broken};
use crate::shape::{Begin, between, pick};
use crate::sockets::Host;
use beachdb_base::{Nanos, RegionId};
use beachdb_env::net::Event;
use beachdb_env::sim::{CrashKind, SimClock};
use beachdb_server::ServerError;
use beachdb_server::{Daemon, End, FurtherRegion, SIGNAL_TOKEN, System};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::error::Error;
use std::rc::Rc;

/// The time of day at which the clocks of the nodes start.
pub(super) const FIRST_DAY_MS: u64 = 1_800_000_000_000;
/// The memory of a machine, from which its node derives its sizes.
const MEMORY_MIB: [u64; 4] = [128, 384, 1 << 10, 16 << 10];
/// The longest time until the service manager starts a process again that has ended by itself.
const RESTART_MS: u64 = 500;
/// The time until the thread of a further region runs.
const THREAD_NS: (u64, u64) = (100_000, 5_000_000);

impl World {
    /// Starts the process of a machine, and again whenever it ends.
    pub fn start(&mut self, slot: usize) -> Verdict {
        let machine = &mut self.machines[slot];
        assert!(!machine.is_up(), "a machine runs one process");
        machine.is_supervised = true;
        machine.was_used = true;
        self.supervise(slot)
    }

    /// Kills the process or cuts the power. The machine stays down until [`World::start`].
    pub fn stop(&mut self, slot: usize, kind: CrashKind) {
        self.machines[slot].is_supervised = false;
        self.crash(slot, CrashPlan { kind, down_ms: 0 });
    }

    /// Exchanges the disks of two stopped machines, and with them the nodes' numbers and names.
    pub fn swap_disks(&mut self, one: usize, other: usize) {
        let [one, other] = self.machines.get_disjoint_mut([one, other]).expect("they differ");
        std::mem::swap(&mut one.disk, &mut other.disk);
        std::mem::swap(&mut one.faults, &mut other.faults);
        std::mem::swap(&mut one.replicas, &mut other.replicas);
        std::mem::swap(&mut one.flags.dir, &mut other.flags.dir);
        std::mem::swap(&mut one.flags.home, &mut other.flags.home);
        for machine in [one, other] {
            // A timer would mend a full disk on the wrong machine.
            repair(&machine.disk);
            machine.faults.full_until = Nanos::ZERO;
        }
    }

    /// Sends SIGTERM, unless the process is draining already.
    pub fn terminate(&mut self, slot: usize) {
        let Some(process) = &mut self.machines[slot].process else { return };
        if process.signaled_at.is_none() {
            process.signaled_at = Some(self.now);
            for (region, Loop { system, .. }) in &process.loops {
                system.signals.borrow_mut().push(libc::SIGTERM);
                let event = Event { token: SIGNAL_TOKEN, ..Event::default() };
                self.tcp.borrow_mut().post((slot, *region), event);
            }
        }
    }

    /// Sends SIGSTOP now, and SIGCONT at `until`.
    pub fn suspend(&mut self, slot: usize, until: Nanos) {
        if let Some(process) = &mut self.machines[slot].process {
            process.paused_until = process.paused_until.max(until);
        }
    }

    /// Whether the node of a machine runs, and has no unfinished job.
    pub fn is_idle(&self, slot: usize) -> bool {
        let jobs = self.machines[slot].loops().find_map(|it| it.system.jobs.borrow().clone());
        jobs.is_some_and(|jobs| beachdb_env::Jobs::outstanding(&*jobs) == 0)
    }

    /// Whether the thread of a further region is about to open its node.
    pub fn is_starting(&self, at: usize, id: RegionId) -> bool {
        self.events.values().any(|what| {
            matches!(what, What::StartRegion { slot, region, .. } if *slot == at && region.id() == id)
        })
    }

    pub(super) fn supervise(&mut self, slot: usize) -> Verdict {
        if !self.machines[slot].is_supervised {
            return Ok(());
        }

        self.boot(slot);
        let system = self.system_for(slot, RegionId::FIRST);
        let words = self.machines[slot].flags.command(&self.shape);
        self.note(format_args!("n{} starts: {}", slot + 1, words.join(" ")));
        let result = Daemon::start(system.clone(), &words);
        self.opened(system, result)
    }

    pub(super) fn start_region(&mut self, slot: usize, region: FurtherRegion) -> Verdict {
        // The first region may return while its removed replica still drains.
        if self.machines[slot].node_of(region.id()).is_some() {
            self.plan_regions(slot, [region]);
            return Ok(());
        }
        let system = self.system_for(slot, region.id());
        let result = Daemon::open(&(system.clone() as Rc<dyn System>), region);
        self.opened(system, result.map_err(Box::from))
    }

    pub(super) fn plan_regions(
        &mut self,
        slot: usize,
        regions: impl IntoIterator<Item = FurtherRegion>,
    ) {
        for region in regions {
            let (ns, life) = (between(&mut self.random, THREAD_NS), self.machines[slot].life);
            self.after(ns, What::StartRegion { slot, life, region: region.into() });
        }
    }

    /// Prepares a machine for a new process, which gets a new clock.
    fn boot(&mut self, slot: usize) {
        self.witness.borrow_mut().tracer.event(4, slot as u64, self.now);
        self.tcp.borrow_mut().power_on(slot);

        let drift_ppm = self.shape.clock_drift_ppm;
        let rate_ppm = 1_000_000 - drift_ppm + self.random.below(2 * drift_ppm + 1);
        let origin = Nanos(self.random.below(3_600_000_000_000));
        let clock = SimClock::dated(FIRST_DAY_MS);
        clock.advance_to(origin);
        self.machines[slot].clock = LocalClock::new(self.now, origin, rate_ppm);
        self.follow_fastest_clock();

        self.next_life(slot);
        let machine = &mut self.machines[slot];
        machine.disk.restart();
        // A pod may return with a different limit. Only the largest has room for all regions.
        let smallest = if self.begin == Begin::Regions { MEMORY_MIB.len() - 1 } else { 0 };
        let memory_kib = pick(&mut self.random, &MEMORY_MIB[smallest..]) << 10;
        machine.disk.write_file("/proc/meminfo", format!("MemTotal: {memory_kib} kB\n").as_bytes());
        if self.deployment.uses_tls {
            Certificates::get().install(slot, &machine.disk);
        }
        if let Some((changes, plan)) = machine.faults.crash_on_start.take() {
            machine.disk.crash_at(machine.disk.op_count() + changes);
            machine.faults.crash = Some(plan);
        }

        machine.process = Some(Process {
            loops: BTreeMap::new(),
            clock,
            paused_until: Nanos::ZERO,
            signaled_at: None,
            restart_ms: 1 + self.random.below(RESTART_MS),
        });
    }

    fn next_life(&mut self, slot: usize) {
        self.machines[slot].life += 1;
        self.port.lives[slot] = self.machines[slot].life;
    }

    fn system_for(&mut self, slot: usize, region: RegionId) -> Rc<SimSystem> {
        self.tcp.borrow_mut().take_events((slot, region));
        let machine = &self.machines[slot];
        let clock = machine.process.as_ref().expect("it has booted").clock.clone();
        clock.advance_to(machine.clock.local(self.now));
        Rc::new(SimSystem {
            id: Cell::new(LoopId { slot, region, life: 0 }),
            host: Host::new(&self.tcp, (slot, region), self.deployment.has_batches),
            clock,
            wall_clock: self.wall_clock.clone(),
            behind_ms: machine.behind_ms,
            disk: machine.disk.clone(),
            shape: self.shape.clone(),
            witness: Rc::clone(&self.witness),
            random: RefCell::new(self.random.fork()),
            jobs: RefCell::default(),
            signals: RefCell::default(),
            starts: RefCell::default(),
        })
    }

    /// The rate of a machine's clock has changed.
    pub(super) fn follow_fastest_clock(&mut self) {
        let rates = self.machines.iter().map(|machine| machine.clock.rate_ppm());
        self.fastest.set_rate(self.now, rates.max().expect("there is a machine"));
    }

    /// Takes the outcome of an attempt to open a node.
    fn opened(
        &mut self,
        system: Rc<SimSystem>,
        result: Result<Option<Daemon>, Box<dyn Error>>,
    ) -> Verdict {
        let id = system.id.get();
        self.plan_regions(id.slot, system.starts.take());
        self.wake_neighbors(id.slot);
        let Ok(Some(daemon)) = result else {
            system.abandon_jobs();
            return result.map(drop).or_else(|error| self.start_failed(id.slot, error));
        };

        let node = daemon.node();
        self.note(format_args!("{id} opens as {}, {:?}", node.replica(), node.state()));
        let verdict = self.rules().opened(self.now, id, node);
        let machine = &mut self.machines[id.slot];
        machine.replicas.push(node.replica());
        let new =
            Loop { id, daemon, system, turn_at: None, busy_until: self.now, planned_jobs: [0; _] };
        machine.process.as_mut().expect("it has booted").loops.insert(id.region, new);
        self.plan_turn(id, self.now);
        verdict
    }

    fn start_failed(&mut self, slot: usize, error: Box<dyn Error>) -> Verdict {
        self.note(format_args!("n{} cannot start: {error}", slot + 1));
        let machine = &mut self.machines[slot];
        if machine.disk.is_down() {
            self.crash_as_planned(slot);
        } else if machine.health == Health::Rotten && excuses::is_damage(&*error) {
            return self.rebuild(slot, 100, true);
        } else if excuses::may_refuse(machine, self.now < machine.faults.full_until, &*error) {
            self.exit_after_failure(slot);
        } else if machine.expects_refusal {
            machine.refusal = Some(error);
            self.stop(slot, CrashKind::Process);
        } else {
            return broken("open-refused", format!("n{} cannot start: {error}", slot + 1));
        }
        Ok(())
    }

    /// A loop has ended by itself.
    pub(super) fn ended(&mut self, id: LoopId, end: End) -> Verdict {
        let slot = id.slot;
        let ends_alone = self.machines[slot].loop_mut(id).is_some_and(|it| it.daemon.ends_alone());
        match end {
            End::Reopen => {
                self.rules().lifecycle.reopens();
                self.next_life(slot);
                let Loop { daemon, system, .. } = self.take_loop(id);
                self.opened(system, daemon.reopen().map(Some).map_err(Box::from))
            }
            _ if ends_alone => {
                let Loop { daemon, system, .. } = self.take_loop(id);
                system.abandon_jobs();
                match daemon.delete() {
                    Ok(again) => self.plan_regions(slot, again),
                    Err(error) => return self.failed(slot, &error),
                }
                self.wake_neighbors(slot);
                Ok(())
            }
            End::Drained => {
                self.rules().stopped(id, StopKind::Drained);
                self.exit(slot);
                self.machines[slot].was_drained = true;
                Ok(())
            }
            End::Failed(error) => self.failed(slot, &error),
        }
    }

    fn take_loop(&mut self, id: LoopId) -> Loop {
        self.rules().stopped(id, StopKind::Drained);
        let process = self.machines[id.slot].process.as_mut();
        process.and_then(|it| it.loops.remove(&id.region)).expect("it has just had a turn")
    }

    fn failed(&mut self, slot: usize, error: &ServerError) -> Verdict {
        self.note(format_args!("n{} stops: {error}", slot + 1));
        let machine = &self.machines[slot];
        let signaled_at = machine.process.as_ref().and_then(|it| it.signaled_at);
        let is_rolled_back = self.rules().lifecycle.rolled_back.contains(&slot);
        // Only a split, or a step of the founding, needs more space than the reserve has.
        let needs_space = self.begin == Begin::Regions || !matches!(error, ServerError::Fatal(_));
        let is_full = self.now < machine.faults.full_until && excuses::lacks_space(error);
        match error {
            _ if machine.disk.is_down() => self.crash_as_planned(slot),
            ServerError::DrainTimeout(_) if signaled_at.is_some_and(|at| at < self.calm_at) => {
                self.exit(slot)
            }
            // An old disk image may contradict its cluster.
            ServerError::Fatal(it) if it.is_disagreement() && is_rolled_back => self.exit(slot),
            _ if excuses::may_stop(machine, error) || needs_space && is_full => {
                self.exit_after_failure(slot)
            }
            _ => {
                return broken(
                    "unexpected-fatal",
                    format!("n{} stopped itself: {error}", slot + 1),
                );
            }
        }
        Ok(())
    }

    fn exit_after_failure(&mut self, slot: usize) {
        self.machines[slot].disk.clear_faults();
        self.machines[slot].faults.has_failure = false;
        self.exit(slot);
    }

    /// The process ends by itself.
    fn exit(&mut self, slot: usize) {
        let down_ms = self.machines[slot].process.as_ref().expect("it runs").restart_ms;
        self.crash(slot, CrashPlan { kind: CrashKind::Process, down_ms });
    }

    /// The planned crash of a disk has struck.
    pub(super) fn crash_as_planned(&mut self, slot: usize) {
        let unplanned = CrashPlan { kind: CrashKind::PowerLoss, down_ms: 100 };
        self.crash(slot, self.machines[slot].faults.crash.unwrap_or(unplanned));
    }

    /// Ends the process of a machine, if it has one, and plans its next start.
    pub fn crash(&mut self, slot: usize, CrashPlan { kind, down_ms }: CrashPlan) {
        self.note(format_args!("n{} is down ({kind:?})", slot + 1));
        let mut witness = self.witness.borrow_mut();
        witness.tracer.event(3, slot as u64, self.now);
        if let Some(film) = &mut witness.film {
            let how = if kind == CrashKind::PowerLoss { "loses power" } else { "stops" };
            film.event(self.now, &format!("Node {} {how}", slot + 1));
        }
        witness.meddler.iter_mut().for_each(|meddler| meddler.forget(slot));
        witness.rules.process_stops(slot, &self.machines[slot], kind);
        drop(witness);

        // The disk and the network go first, so that no destructor can use them.
        let machine = &mut self.machines[slot];
        machine.disk.crash(kind);
        if kind == CrashKind::PowerLoss {
            self.tcp.borrow_mut().power_off(slot);
        }
        for (_, Loop { daemon, system, .. }) in
            machine.process.take().into_iter().flat_map(|it| it.loops)
        {
            drop(daemon);
            system.abandon_jobs();
        }
        self.tcp.borrow_mut().take_taps();

        machine.faults.crash = None;
        machine.was_drained = false;
        self.next_life(slot);
        let life = self.machines[slot].life;
        self.after_ms(down_ms, What::Start { slot, life });
    }
}
