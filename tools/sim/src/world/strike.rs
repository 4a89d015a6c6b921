//! Carries out the temporary faults. None of them lasts beyond the time at which the faults stop.
//!
//! They may affect all nodes at once. While reads may use a lease, clocks stay within the drift
//! that the lease assumes, and never jump. `operator` limits the faults that destroy data.

use super::{CrashPlan, What, World};
use crate::faults::Fault;
use crate::hooks::Verdict;
use crate::net::Quality;
use crate::shape::Begin;
use beachdb_base::{Nanos, ReplicaId};
use beachdb_env::Lane;
use beachdb_env::sim::{CrashKind, FailKind, FailOn, FailPoint, OpKind};
use beachdb_raft::Role;

/// A later step of a fault.
pub(super) enum Undo {
    /// These directions work again.
    Unblock(Vec<(usize, usize)>),
    /// The links of a machine fail again, and this many more times.
    Flap { slot: usize, left: u64, ms: u64 },
    /// The links of a machine begin to keep their packets.
    Clog { slot: usize, until: Nanos },
    /// The disk has room again.
    FreeSpace { slot: usize },
    /// A damaged node is restarted, so that it sees the damage, or is rebuilt.
    Rot { slot: usize, replica: ReplicaId, rebuilds: bool },
    /// The operator looks again whether a node can be recovered.
    Recover { slot: usize, looks: u64 },
}

impl Undo {
    pub const fn ends_with_faults(&self) -> bool {
        !matches!(self, Self::Rot { .. })
    }
}

pub(super) const fn plan_of(power: bool, down_ms: u64) -> CrashPlan {
    CrashPlan { kind: if power { CrashKind::PowerLoss } else { CrashKind::Process }, down_ms }
}

impl World {
    pub fn strike(&mut self, fault: &Fault) -> Verdict {
        self.note(format_args!("*** {}", serde_json::to_string(fault).unwrap_or_default()));
        self.marks.add(&format!("fault: {}", fault.class()), 1);
        if let Some(film) = &mut self.witness.borrow_mut().film {
            film.fault(self.now, fault);
        }

        self.strike_network(fault);
        self.strike_process(fault);
        self.strike_disk(fault);
        match fault {
            Fault::Task(task) => self.tasks.push_back(*task),
            // Only the tasks decide which machines are members there.
            _ if self.begin == Begin::Operator => {}
            _ => self.strike_member(fault)?,
        }
        Ok(())
    }

    fn strike_network(&mut self, fault: &Fault) {
        let are_apart = |side: u64, from: usize, to: usize| (side >> from ^ side >> to) & 1 == 1;
        match (fault.clone(), self.leader()) {
            (Fault::Partition { side, ms }, _) => {
                self.block(ms, |from, to| are_apart(side, from, to))
            }
            (Fault::OneWay { from, to, ms }, _) => self.block(ms, |a, b| (a, b) == (from, to)),
            (Fault::HalfDeaf { slot, hears, ms }, _) => {
                self.block(ms, |from, to| slot == if hears { from } else { to });
            }
            (Fault::Bridge { slot, side, ms }, _) => {
                self.block(ms, |from, to| from != slot && to != slot && are_apart(side, from, to));
            }
            (Fault::CutOff { heard, ms }, Some(leader)) => {
                self.block(ms, |from, to| from == leader || to == leader && !heard);
            }
            (Fault::Firewall { set, heard, ms }, Some(leader)) => {
                let until = self.end_after(ms);
                for slot in self.slots_in(set).into_iter().filter(|slot| *slot != leader) {
                    // The leader notices only silence.
                    let is_between =
                        |from, to| [(slot, leader), (leader, slot)].contains(&(from, to));
                    self.block(ms, |from, to| !heard && is_between(from, to));
                    self.tcp.borrow_mut().reject(slot, leader, heard, until);
                }
            }
            (Fault::Flap { slot, times, ms }, _) => self.flap(slot, times / 2, ms),
            (Fault::Swizzle { set, step_ms, order }, _) => {
                let slots = self.slots_in(set);
                let count = slots.len() as u64;
                for (number, slot) in (0..).zip(slots) {
                    let until = self.end_after(step_ms * (count + (number + order) % count + 1));
                    self.after_ms(step_ms * number, What::Undo(Undo::Clog { slot, until }));
                }
            }
            (Fault::Storm { loss_ppm, duplicate_ppm, slow_ppm, ms }, _) => {
                let paths = &mut self.tcp.borrow_mut().paths;
                paths.storm(
                    Quality { loss_ppm, duplicate_ppm, slow_ppm, ..paths.normal() },
                    self.end_after(ms),
                );
            }
            (Fault::Disconnect { slot }, _) => self.tcp.borrow_mut().reset_connections(slot),
            _ => {}
        }
    }

    fn strike_process(&mut self, fault: &Fault) {
        match *fault {
            Fault::Crash { slot, power, down_ms } => {
                self.crash_if_up(slot, plan_of(power, down_ms))
            }
            Fault::CrashMany { set, power, down_ms } => {
                for slot in self.slots_in(set) {
                    self.crash_if_up(slot, plan_of(power, down_ms));
                }
            }
            Fault::Drain { slot, down_ms } => {
                self.machines[slot].process.iter_mut().for_each(|it| it.restart_ms = down_ms);
                self.terminate(slot);
            }
            Fault::Pause { slot, ms } => self.suspend(slot, self.end_after(ms)),
            Fault::ClockRate { slot, ppm } => {
                // Read leases assume that the clocks drift no more than the shape says.
                let limit =
                    if self.shape.lease { self.shape.clock_drift_ppm as i64 } else { ppm.abs() };
                let rate_ppm = (1_000_000 + ppm.clamp(-limit, limit)).unsigned_abs();
                self.machines[slot].clock.set_rate(self.now, rate_ppm);
                self.follow_fastest_clock();
                self.machines[slot].loops().for_each(|it| self.wake(it.id));
            }
            Fault::ClockJump { slot, ms } if !self.shape.lease => self.jump_clock(slot, ms),
            _ => {}
        }
    }

    fn strike_disk(&mut self, fault: &Fault) {
        match *fault {
            Fault::CrashAtIo { slot, changes, power, down_ms } => {
                let machine = &mut self.machines[slot];
                if machine.is_up() {
                    machine.disk.crash_at(machine.disk.op_count() + changes);
                    machine.faults.crash = Some(plan_of(power, down_ms));
                } else {
                    machine.faults.crash_on_start = Some((changes, plan_of(power, down_ms)));
                }
            }
            Fault::SlowDisk { slot, factor, ms } => {
                self.machines[slot].faults.slow = (factor, self.end_after(ms));
            }
            Fault::SlowDisks { factor, ms } => {
                let slow = (factor, self.end_after(ms));
                self.machines.iter_mut().for_each(|machine| machine.faults.slow = slow);
            }
            Fault::HungLeader { ms } if let Some(slot) = self.leader() => {
                self.machines[slot].faults.hung_until[Lane::Log as usize] = self.end_after(ms);
            }
            Fault::HungLane { slot, lane, ms } => {
                self.machines[slot].faults.hung_until[lane] = self.end_after(ms);
            }
            Fault::Eio { slot, op, nth, .. } => {
                let op = [OpKind::Read, OpKind::Write, OpKind::Sync][op as usize % 3];
                let on = FailOn::Matching { op: Some(op), path: String::new(), nth };
                let machine = &mut self.machines[slot];
                machine.disk.fail(FailPoint { on, error: FailKind::Eio, forever: false });
                machine.faults.has_failure = true;
            }
            Fault::DiskFull { slot, spare_bytes, ms } => {
                let machine = &mut self.machines[slot];
                machine.disk.set_capacity(Some(machine.disk.used_bytes() + spare_bytes));
                // A job that has failed may be reported a moment later.
                machine.faults.full_until = self.now.plus(Nanos::from_millis(ms + 100).0);
                self.after_ms(ms, What::Undo(Undo::FreeSpace { slot }));
            }
            _ => {}
        }
    }

    pub(super) fn undo(&mut self, undo: Undo) -> Verdict {
        match undo {
            Undo::Unblock(links) => {
                let paths = &mut self.tcp.borrow_mut().paths;
                links.into_iter().for_each(|(from, to)| paths.block(from, to, false));
            }
            Undo::Flap { slot, left, ms } => self.flap(slot, left, ms),
            Undo::Clog { slot, until } => {
                for (from, to) in self.links(|from, to| from == slot || to == slot) {
                    self.tcp.borrow_mut().paths.clog(from, to, until);
                }
            }
            Undo::FreeSpace { slot } => self.machines[slot].disk.set_capacity(None),
            Undo::Rot { slot, replica, rebuilds } => self.treat_rot(slot, replica, rebuilds)?,
            Undo::Recover { slot, looks } => self.recover(slot, looks)?,
        }
        Ok(())
    }

    fn flap(&mut self, slot: usize, left: u64, ms: u64) {
        self.cut_off(slot, ms);
        if let Some(left) = left.checked_sub(1) {
            self.after_ms(2 * ms, What::Undo(Undo::Flap { slot, left, ms }));
        }
    }

    /// Separates a machine from the other machines, but not from the clients.
    pub fn cut_off(&mut self, slot: usize, ms: u64) {
        self.block(ms, |from, to| from == slot || to == slot);
    }

    /// Drops all packets in the directions for which `is_cut` is true.
    pub fn block(&mut self, ms: u64, is_cut: impl Fn(usize, usize) -> bool) {
        let links = self.links(is_cut);
        for (from, to) in &links {
            self.tcp.borrow_mut().paths.block(*from, *to, true);
        }
        self.after_ms(ms, What::Undo(Undo::Unblock(links)));
    }

    pub(super) fn links(&self, is_wanted: impl Fn(usize, usize) -> bool) -> Vec<(usize, usize)> {
        let slots = 0..self.machines.len();
        let all = slots.clone().flat_map(|from| slots.clone().map(move |to| (from, to)));
        all.filter(|(from, to)| from != to && is_wanted(*from, *to)).collect()
    }

    fn slots_in(&self, set: u64) -> Vec<usize> {
        (0..self.machines.len()).filter(|slot| set >> slot & 1 == 1).collect()
    }

    /// The end of a fault that begins now.
    fn end_after(&self, ms: u64) -> Nanos {
        self.now.plus(Nanos::from_millis(ms).0).min(self.calm_at)
    }

    /// The slot of the leader with the highest term, of any cluster.
    pub(super) fn leader(&self) -> Option<usize> {
        let nodes =
            self.machines.iter().enumerate().filter_map(|(slot, it)| Some((slot, it.node()?)));
        let leaders = nodes.filter(|(_, node)| node.role() == Role::Leader);
        leaders.max_by_key(|(_, node)| node.raft().term()).map(|(slot, _)| slot)
    }

    pub(super) fn crash_if_up(&mut self, slot: usize, plan: CrashPlan) {
        if self.machines[slot].is_up() {
            self.crash(slot, plan);
        }
    }

    fn jump_clock(&mut self, slot: usize, ms: u64) {
        let (machine, ns) = (&mut self.machines[slot], Nanos::from_millis(ms).0);
        machine.clock.jump(ns);

        // A follower may be the next leader. Its lease clock runs for two heartbeats after each
        // message of the old one.
        if let Some(node) = machine.node() {
            let leads = node.role() == Role::Leader;
            self.fastest.jump(if leads { ns } else { ns.min(2 * self.shape.heartbeat_ns) });
        }
        self.machines[slot].loops().for_each(|it| self.wake(it.id));
    }
}
