//! Runs the turns of the loops, and their jobs.

use super::{What, World, copies, excuses};
use crate::hooks::{LoopId, Verdict, broken};
use crate::shape::{Begin, between};
use beachdb_base::Nanos;
use beachdb_env::net::{Event, WAKE_TOKEN};
use beachdb_env::{JobId, Lane};
use beachdb_proto::Response;

/// The usual time of a name lookup.
const LOOKUP_NS: (u64, u64) = (100_000, 20_000_000);

impl World {
    /// Plans a turn for this time, unless an earlier one is planned.
    pub(super) fn plan_turn(&mut self, id: LoopId, at: Nanos) {
        let at = at.max(self.now).max(self.machines[id.slot].paused_until());
        let Some(event_loop) = self.machines[id.slot].loop_mut(id) else { return };
        let at = at.max(event_loop.busy_until);
        if event_loop.turn_at.is_none_or(|planned| at < planned) {
            event_loop.turn_at = Some(at);
            self.at(at, What::Turn(id));
        }
    }

    pub(super) fn wake(&self, id: LoopId) {
        let event = Event { token: WAKE_TOKEN, ..Event::default() };
        self.tcp.borrow_mut().post((id.slot, id.region), event);
    }

    /// The regions of a process wake each other after each change that concerns them all.
    pub(super) fn wake_neighbors(&self, slot: usize) {
        let woken = self.machines[slot].loops().filter(|it| it.system.host.take_wakeup());
        woken.for_each(|it| self.wake(it.id));
    }

    pub(super) fn turn(&mut self, id: LoopId) -> Verdict {
        let (now, slot) = (self.now, id.slot);
        let machine = &mut self.machines[slot];
        let (clock, is_paused) = (machine.clock, machine.paused_until() > now);
        let Some(event_loop) = machine.loop_mut(id) else { return Ok(()) };
        if event_loop.turn_at.take_if(|planned| *planned == now).is_none() {
            return Ok(());
        }
        if is_paused {
            self.plan_turn(id, now);
            return Ok(());
        }

        self.witness.borrow_mut().tracer.event(1, slot as u64, now);
        self.witness.borrow().film.iter().for_each(|film| film.steps(id));
        event_loop.system.clock.advance_to(clock.local(now));
        event_loop.busy_until = now.plus(between(&mut self.random, self.shape.turn_cost));
        let result = event_loop.daemon.step();
        let (due, starts) = (event_loop.daemon.due(), event_loop.system.starts.take());
        self.check_turn(slot)?;

        self.plan_regions(slot, starts);
        self.wake_neighbors(slot);
        match result {
            _ if self.machines[slot].disk.is_down() => self.crash_as_planned(slot),
            Err(end) => return self.ended(id, end),
            Ok(()) => {
                self.plan_jobs(id);
                due.into_iter().for_each(|due| self.plan_turn(id, clock.when(due)));
            }
        }
        Ok(())
    }

    /// Whether an injected fault explains a failed read.
    fn is_excused(&self, slot: usize, message: &str) -> bool {
        let machine = &self.machines[slot];
        // The reply to a retry does not name the fault that the apply step has met. STATUS does.
        let retry = machine.node().filter(|_| message.contains("the write's first attempt"));
        let fault = retry.and_then(|node| node.status(machine.clock.local(self.now)).read_fault);
        excuses::may_fail(machine, fault.as_deref().unwrap_or(message))
    }

    fn check_turn(&mut self, slot: usize) -> Verdict {
        self.witness.borrow_mut().take_verdict()?;
        let replies = std::mem::take(&mut self.witness.borrow_mut().disk_replies);
        for (id, response) in replies {
            match response {
                Response::Written { index, .. } if id > copies::FIRST_ID => {
                    self.check_copy(slot, id, index)?
                }
                // A client would ask again, and hide the error.
                Response::Error(error) if !self.is_excused(slot, &error.message) => {
                    return broken(
                        "unexpected-read-error",
                        format!("n{}: {}", slot + 1, error.message),
                    );
                }
                _ => {}
            }
        }

        // The operator's rules also see what the process has done with its connections.
        let (machine, witness) = (&self.machines[slot], &mut *self.witness.borrow_mut());
        let tcp = &mut *self.tcp.borrow_mut();
        for tap in tcp.take_taps() {
            if let Some(node) = machine.node().filter(|_| self.begin == Begin::Operator) {
                let is_quiet = self.is_calm() && !tcp.paths.any_blocked();
                let rules = &mut witness.rules.lifecycle;
                rules.tapped((slot, node), &machine.flags, self.deployment, is_quiet, tap);
            }
        }
        Ok(())
    }

    /// Gives the new jobs their times. Only those of an unordered lane overlap.
    fn plan_jobs(&mut self, id: LoopId) {
        let event_loop = self.machines[id.slot].loop_mut(id).expect("it runs");
        let jobs = event_loop.system.jobs.borrow();
        let jobs_of = |lane: Lane| jobs.as_ref().expect("its node is open").queued(lane);
        let new = Lane::ALL.map(|lane| {
            let wanted = if lane.is_unordered() { jobs_of(lane) } else { jobs_of(lane).min(1) };
            let new = wanted.saturating_sub(event_loop.planned_jobs[lane as usize]);
            event_loop.planned_jobs[lane as usize] += new;
            std::iter::repeat_n(lane, new)
        });
        drop(jobs);

        for lane in new.into_iter().flatten() {
            let ns = self.job_end(id.slot, lane).since(self.now);
            let rest_ns = self.random.below(2 * ns + 1).saturating_sub(ns);
            self.after(ns - rest_ns, What::Job(id, lane, rest_ns));
        }
    }

    /// When a job ends that begins now. A slow disk delays it only until the end of that fault.
    fn job_end(&mut self, slot: usize, lane: Lane) -> Nanos {
        if let Some(sync_ns) = self.machines[slot].faults.sync_ns.filter(|_| lane == Lane::Log) {
            return self.now.plus(sync_ns);
        }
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

    pub(super) fn run_job(&mut self, id: LoopId, lane: Lane, rest_ns: u64) {
        let machine = &mut self.machines[id.slot];
        let waits_until = machine.faults.hung_until[lane as usize].max(machine.paused_until());
        let local = machine.clock.local(self.now);
        let Some(event_loop) = machine.loop_mut(id) else { return };
        if waits_until > self.now {
            return self.at(waits_until, What::Job(id, lane, rest_ns));
        }

        self.witness.borrow_mut().tracer.event(2, ((id.slot as u64) << 8) | lane as u64, self.now);
        event_loop.planned_jobs[lane as usize] -= usize::from(lane.is_unordered());
        event_loop.system.clock.advance_to(local);
        let job = event_loop.system.jobs.borrow().as_ref().expect("its node is open").run(lane);
        self.note(format_args!("{id} ran a job of {}", lane.name()));
        if self.machines[id.slot].disk.is_down() {
            return self.crash_as_planned(id.slot);
        }
        self.after(rest_ns, What::JobDone(id, lane, job));
    }

    pub(super) fn report_job(&mut self, id: LoopId, lane: Lane, job: JobId) {
        let Some(event_loop) = self.machines[id.slot].loop_mut(id) else { return };
        event_loop.planned_jobs[lane as usize] -= usize::from(!lane.is_unordered());
        event_loop.system.jobs.borrow().as_ref().expect("its node is open").report(job);
        self.wake(id);
        self.plan_jobs(id);
    }
}
