//! Starts, turns, and ends the processes, and runs their jobs.

use super::machine::Process;
use super::system::SimSystem;
use super::{Certificates, What, World};
use crate::excuses;
use crate::hooks::{Verdict, broken};
use crate::shape::between;
use crate::slot::{CrashPlan, FIRST_DAY_MS, LocalClock, repair};
use crate::sockets::Host;
use beachdb_base::Nanos;
use beachdb_env::Lane;
use beachdb_env::net::{Event, WAKE_TOKEN};
use beachdb_env::sim::{CrashKind, SimClock};
use beachdb_server::ServerError;
use beachdb_server::internal::{Daemon, End, SIGNAL_TOKEN};
use std::cell::RefCell;
use std::rc::Rc;

/// The longest time until the service manager starts a process again that has ended by itself.
const RESTART_MS: u64 = 500;
/// The usual time of a name lookup.
const LOOKUP_NS: (u64, u64) = (100_000, 20_000_000);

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
            machine.faults.is_full = false;
        }
    }

    /// Sends SIGTERM, unless the process is draining already.
    pub fn terminate(&mut self, slot: usize) {
        let Some(process) = &mut self.machines[slot].process else { return };
        if process.signaled_at.is_none() {
            process.signaled_at = Some(self.now);
            process.system.signals.borrow_mut().push(libc::SIGTERM);
            self.tcp.borrow_mut().post(slot, Event { token: SIGNAL_TOKEN, ..Event::default() });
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
        let process = self.machines[slot].process.as_ref();
        let jobs = process.and_then(|process| process.system.jobs.borrow().clone());
        jobs.is_some_and(|jobs| beachdb_env::Jobs::outstanding(&jobs) == 0)
    }

    pub(super) fn supervise(&mut self, slot: usize) -> Verdict {
        if !self.machines[slot].is_supervised {
            return Ok(());
        }

        let system = Rc::new(self.boot(slot));
        let words = self.machines[slot].flags.command(&self.shape);
        self.note(format_args!("n{} starts: {}", slot + 1, words.join(" ")));
        match Daemon::start(system.clone(), &words) {
            Ok(daemon) => self.opened(slot, Process::new(daemon, system)),
            Err(error) => {
                system.abandon_jobs();
                self.start_failed(slot, &error.to_string())
            }
        }
    }

    /// Prepares a machine for a new process, which gets a new clock.
    fn boot(&mut self, slot: usize) -> SimSystem {
        self.witness.borrow_mut().tracer.event(4, slot as u64, self.now);
        self.tcp.borrow_mut().power_on(slot);

        let drift_ppm = self.shape.clock_drift_ppm;
        let rate_ppm = 1_000_000 - drift_ppm + self.random.below(2 * drift_ppm + 1);
        let origin = Nanos(self.random.below(3_600_000_000_000));
        let clock = SimClock::dated(FIRST_DAY_MS);
        clock.advance_to(origin);
        self.machines[slot].clock = LocalClock::new(self.now, origin, rate_ppm);
        self.follow_fastest_clock();

        let machine = &mut self.machines[slot];
        machine.life += 1;
        machine.disk.restart();
        if self.deployment.uses_tls {
            Certificates::get().install(slot, &machine.disk);
        }
        if let Some((changes, plan)) = machine.faults.crash_on_start.take() {
            machine.disk.crash_at(machine.disk.op_count() + changes);
            machine.faults.crash = Some(plan);
        }

        SimSystem {
            slot,
            host: Host::new(&self.tcp, slot, self.deployment.has_batches),
            clock,
            wall_clock: self.wall_clock.clone(),
            behind_ms: machine.behind_ms,
            disk: machine.disk.clone(),
            shape: self.shape.clone(),
            witness: Rc::clone(&self.witness),
            random: RefCell::new(self.random.fork()),
            jobs: RefCell::default(),
            signals: RefCell::default(),
        }
    }

    /// The rate of a machine's clock has changed.
    pub(super) fn follow_fastest_clock(&mut self) {
        let rates = self.machines.iter().map(|machine| machine.clock.rate_ppm());
        self.fastest.set_rate(self.now, rates.max().expect("there is a machine"));
    }

    fn opened(&mut self, slot: usize, process: Process) -> Verdict {
        let machine = &mut self.machines[slot];
        machine.replicas.push(process.daemon.node().replica());
        machine.process = Some(process);
        self.plan_turn(slot, self.now);
        Ok(())
    }

    fn start_failed(&mut self, slot: usize, error: &str) -> Verdict {
        self.note(format_args!("n{} cannot start: {error}", slot + 1));
        if self.ends_by_disk(slot, error) {
            return Ok(());
        }

        let machine = &mut self.machines[slot];
        if !machine.expects_refusal {
            return broken("open-refused", format!("n{} cannot start: {error}", slot + 1));
        }
        machine.refusal = Some(error.to_owned());
        self.stop(slot, CrashKind::Process);
        Ok(())
    }

    /// Ends the process if a fault of its disk explains the error. Returns whether it does.
    fn ends_by_disk(&mut self, slot: usize, error: &str) -> bool {
        let machine = &mut self.machines[slot];
        if machine.disk.is_down() {
            self.crash_as_planned(slot);
            return true;
        }
        if !excuses::is_injected(error, machine.faults.has_failure, machine.faults.is_full) {
            return false;
        }

        machine.disk.clear_faults();
        machine.faults.has_failure = false;
        self.exit(slot);
        true
    }

    /// Plans a turn for this time, unless an earlier one is planned.
    pub(super) fn plan_turn(&mut self, slot: usize, at: Nanos) {
        let machine = &mut self.machines[slot];
        let Some(process) = &mut machine.process else { return };
        let at = at.max(self.now).max(process.busy_until).max(process.paused_until);
        if process.turn_at.is_none_or(|planned| at < planned) {
            process.turn_at = Some(at);
            let life = machine.life;
            self.at(at, What::Turn { slot, life });
        }
    }

    pub(super) fn turn(&mut self, slot: usize) -> Verdict {
        let now = self.now;
        let machine = &mut self.machines[slot];
        let process = machine.process.as_mut().expect("its life has not ended");
        if process.turn_at.take_if(|planned| *planned == now).is_none() {
            return Ok(());
        }
        if process.paused_until > now {
            self.plan_turn(slot, now);
            return Ok(());
        }

        self.witness.borrow_mut().tracer.event(1, slot as u64, now);
        process.system.clock.advance_to(machine.clock.local(now));
        process.busy_until = now.plus(between(&mut self.random, self.shape.turn_cost));
        let result = process.daemon.step();
        self.report_taps(slot);
        self.witness.borrow_mut().take_verdict()?;

        match result {
            _ if self.machines[slot].disk.is_down() => self.crash_as_planned(slot),
            Ok(()) => self.sleep(slot),
            Err(End::Drained) => {
                self.exit(slot);
                self.machines[slot].was_drained = true;
            }
            Err(End::Reopen) => return self.reopen(slot),
            Err(End::Failed(error)) => return self.failed(slot, &error),
        }
        Ok(())
    }

    /// Shows the judge what the process has just done with its connections to other machines.
    fn report_taps(&mut self, slot: usize) {
        let taps = self.tcp.borrow_mut().take_taps();
        let machine = &self.machines[slot];
        let Some(node) = machine.node() else { return };
        let is_quiet = self.is_calm && !self.tcp.borrow().paths.any_blocked();
        for tap in taps {
            let judge = &mut self.witness.borrow_mut().judge;
            judge.tapped((slot, node), &machine.flags, self.deployment, is_quiet, tap);
        }
    }

    /// Plans the jobs that a turn has submitted, and the wakeup that it wants.
    fn sleep(&mut self, slot: usize) {
        self.plan_jobs(slot);
        let machine = &self.machines[slot];
        if let Some(due) = machine.process.as_ref().and_then(|process| process.daemon.due()) {
            self.plan_turn(slot, machine.clock.when(due));
        }
    }

    fn reopen(&mut self, slot: usize) -> Verdict {
        self.witness.borrow_mut().judge.reopens();
        let machine = &mut self.machines[slot];
        machine.life += 1;
        let Process { daemon, system, signaled_at, .. } = machine.process.take().expect("it runs");
        match daemon.reopen() {
            Ok(daemon) => {
                self.opened(slot, Process { signaled_at, ..Process::new(daemon, system) })
            }
            Err(error) => {
                system.abandon_jobs();
                self.start_failed(slot, &error.to_string())
            }
        }
    }

    fn failed(&mut self, slot: usize, error: &ServerError) -> Verdict {
        self.note(format_args!("n{} stops: {error}", slot + 1));
        let signaled_at = self.machines[slot].process.as_ref().and_then(|it| it.signaled_at);
        let is_rolled_back = self.witness.borrow().judge.rolled_back.contains(&slot);
        let is_excused = match error {
            ServerError::DrainTimeout(_) if signaled_at.is_some_and(|at| at < self.calm_at) => {
                self.exit(slot);
                true
            }
            // An old disk image may contradict its cluster.
            ServerError::Fatal(fatal) if fatal.is_disagreement() && is_rolled_back => {
                self.exit(slot);
                true
            }
            ServerError::Fatal(fatal) if !excuses::uses_the_disk(fatal) => false,
            _ => self.ends_by_disk(slot, &error.to_string()),
        };
        if !is_excused {
            return broken("unexpected-fatal", format!("n{} stopped itself: {error}", slot + 1));
        }
        Ok(())
    }

    /// The process ends by itself.
    fn exit(&mut self, slot: usize) {
        let down_ms = 1 + self.random.below(RESTART_MS);
        self.crash(slot, CrashPlan { kind: CrashKind::Process, down_ms });
    }

    /// The planned crash of a disk has struck.
    fn crash_as_planned(&mut self, slot: usize) {
        let unplanned = CrashPlan { kind: CrashKind::PowerLoss, down_ms: 100 };
        self.crash(slot, self.machines[slot].faults.crash.unwrap_or(unplanned));
    }

    /// Ends the process of a machine, if it has one, and plans its next start.
    pub(super) fn crash(&mut self, slot: usize, CrashPlan { kind, down_ms }: CrashPlan) {
        self.note(format_args!("n{} is down ({kind:?})", slot + 1));
        let mut witness = self.witness.borrow_mut();
        witness.tracer.event(3, slot as u64, self.now);
        if let Some(film) = &mut witness.film {
            let how = if kind == CrashKind::PowerLoss { "loses power" } else { "stops" };
            film.event(self.now, &format!("Machine {} {how}", slot + 1));
        }
        drop(witness);

        // The disk and the network go first, so that no destructor can use them.
        let machine = &mut self.machines[slot];
        machine.disk.crash(kind);
        if kind == CrashKind::PowerLoss {
            self.tcp.borrow_mut().power_off(slot);
        }
        if let Some(Process { daemon, system, .. }) = machine.process.take() {
            drop(daemon);
            system.abandon_jobs();
        }
        self.tcp.borrow_mut().take_taps();

        machine.life += 1;
        machine.faults.crash = None;
        machine.was_drained = false;
        let life = machine.life;
        self.after_ms(down_ms, What::Start { slot, life });
    }

    /// Gives the new jobs their times. Only those of an unordered lane overlap.
    fn plan_jobs(&mut self, slot: usize) {
        let process = self.machines[slot].process.as_ref().expect("it runs");
        let jobs = process.system.jobs.borrow().clone().expect("its node is open");
        for lane in Lane::ALL {
            let queued = jobs.queued(lane);
            let wanted = if lane.is_unordered() { queued } else { queued.min(1) };
            let planned = &mut self.machines[slot].process.as_mut().expect("it runs").planned_jobs;
            let new = wanted.saturating_sub(planned[lane as usize]);
            planned[lane as usize] += new;

            for _ in 0..new {
                let (at, life) = (self.job_end(slot, lane), self.machines[slot].life);
                self.at(at, What::Job { slot, life, lane });
            }
        }
    }

    /// When a job ends that begins now. A slow disk delays it only until the end of that fault.
    fn job_end(&mut self, slot: usize, lane: Lane) -> Nanos {
        let range = match lane {
            Lane::Log => self.shape.log_delay,
            Lane::Names => LOOKUP_NS,
            _ => self.shape.job_delay,
        };
        let usual_ns = between(&mut self.random, range);
        let (factor, until) = self.machines[slot].faults.slow;
        let slow_end = self.now.plus(usual_ns.saturating_mul(factor)).min(until);
        slow_end.max(self.now.plus(usual_ns))
    }

    pub(super) fn run_job(&mut self, slot: usize, lane: Lane) {
        let machine = &mut self.machines[slot];
        let process = machine.process.as_mut().expect("its life has not ended");
        let waits_until = machine.faults.hung_until[lane as usize].max(process.paused_until);
        if waits_until > self.now {
            let life = machine.life;
            return self.at(waits_until, What::Job { slot, life, lane });
        }

        self.witness.borrow_mut().tracer.event(2, ((slot as u64) << 8) | lane as u64, self.now);
        process.planned_jobs[lane as usize] -= 1;
        process.system.clock.advance_to(machine.clock.local(self.now));
        let jobs = process.system.jobs.borrow().clone().expect("its node is open");
        jobs.run_lane(lane);
        if machine.disk.is_down() {
            return self.crash_as_planned(slot);
        }

        self.tcp.borrow_mut().post(slot, Event { token: WAKE_TOKEN, ..Event::default() });
        self.plan_jobs(slot);
    }
}
