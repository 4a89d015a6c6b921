//! The end of a run: does the cluster still serve clients, and do all nodes have the same data?
//!
//! 0. **Formation.** If a disk was lost before the cluster was formed, a node may have begun a
//!    cluster that no other node joins. Then that node is rebuilt. If no majority has formed a
//!    cluster, every node must report what it waits for.
//! 1. **Liveness.** Faults stop. A random quorum of the voters stays up (the others go down), with
//!    whole disks and a good network. Within [`LIVENESS_TIMEOUTS`] longest election timeouts it
//!    must have a leader that serves, a new write must be acknowledged, and every one of the quorum
//!    must have applied what that leader had applied then. Where a snapshot has to be sent in tiny
//!    chunks, or large entries on slow links, their way is added to the time. In one run of four
//!    all disks are slow then, and writes must go on ([`super::slow_disks`]). In some runs the
//!    history then fills the disks, and writes must resume ([`super::small_disks`]).
//! 2. **A damaged leader.** In one run of four the leader's tables become unreadable, after all of
//!    its data is in them. It may continue to serve. If it cannot read the key of a condition, or
//!    cannot flush, it transfers the leadership. After a while the conditions of 1 must hold for
//!    the other nodes.
//! 3. **Convergence.** All nodes start, damaged nodes are rebuilt, the operator makes every node a
//!    voter, and clients stop. Within [`CONVERGENCE_TIMEOUTS`] longest election timeouts all nodes
//!    have applied the same entry.
//! 4. **Rest.** All leases end in time, because no client renews them. The leader releases the log
//!    that it kept for lagging followers, even without further writes. In some runs, one node
//!    is sick before that (`sick_node`).
//! 5. **Equality.** All user rows and all internal rows of all nodes are equal.

use super::check::content::rows_from;
use super::hooks::{SimNode, Verdict, Violation};
use super::slot::{Goal, Health, Slot, repair};
use super::world::{What, World};
use beachdb_base::{LogIndex, Membership};
use beachdb_env::sim::{FailKind, FailOn, FailPoint, OpKind};
use beachdb_node::{ReadFault, StateMachine};
use beachdb_raft::LogView as _;

/// Longest election timeouts (twice the shortest one) that a healthy quorum may take to elect,
/// commit, and catch up. An election takes one or two; a split vote one more, rarely twice; a
/// snapshot and a restart's replay the rest.
pub const LIVENESS_TIMEOUTS: u64 = 20;
/// The same for all nodes to come back (each after a remove, an add, a snapshot, and a promote) and
/// be equal.
pub const CONVERGENCE_TIMEOUTS: u64 = 100;
/// Longest time of a job in the end of a run.
const CALM_JOB_NS: u64 = 2_000_000;
/// How often it is looked whether it is done.
const LOOKS_PER_TIMEOUT: u64 = 40;

/// A leader loses its tables in one of this many runs.
const UNREADABLE_ONE_IN: u64 = 4;
/// The time before this is checked, in longest election timeouts.
const UNREADABLE_TIMEOUTS: u64 = 5;

/// The mark of a leader whose tables could not be read any more.
pub const UNREADABLE: &str = "leader with unreadable tables";
/// The mark of another one that led in its place.
pub const REPLACED: &str = "leader with unreadable tables replaced";
/// The mark of a leader that still had log for others when all of them had caught up.
pub const LOG_KEPT: &str = "log kept for followers until they had caught up";
/// The mark of a run whose cluster never formed, because a disk was lost on the way.
pub const GIVEN_UP: &str = "cluster not formed after a lost disk";

/// What one node holds.
type Rows = Vec<(Vec<u8>, Vec<u8>)>;

impl World {
    /// Runs the steps of the ending. Called once, when the time of the faults is over.
    pub fn finish(&mut self) -> Verdict {
        self.calm();
        if self.core.recovers {
            return self.finish_recovered(LIVENESS_TIMEOUTS);
        }
        if self.core.lost_early && !self.settle_formation()? {
            return self.observer.finish(&self.core);
        }
        let core = self.choose_core();
        self.core.note(format_args!("=== faults stop; the quorum {core:?} stays"));
        let known = self.highest_commit();
        self.isolate(&core)?;
        let mut target = None;
        let alive = |world: &Self| world.lives(&core, known, &mut target);
        if !self.wait_for(LIVENESS_TIMEOUTS, alive)? {
            let what = format!(
                "slots {core:?} are a quorum without faults, but do not serve clients after {LIVENESS_TIMEOUTS} maximum \
                 election timeouts: {}",
                self.describe()
            );
            return Err(Violation::new("liveness", what));
        }
        self.maybe_slow_disks(&core)?;
        self.maybe_small_disks(&core)?;
        if self.core.random.chance(1, UNREADABLE_ONE_IN) {
            self.damage_leader(&core)?;
        }
        self.core.note(format_args!("=== everything heals"));
        self.clients.stop();
        self.heal()?;
        self.converge()?;
        self.let_leases_end()?;
        self.maybe_sick_node()?;
        self.converge()?;
        self.give_up_log()?;
        self.converge()?;
        self.compare()?;
        self.observer.finish(&self.core)
    }

    /// Step 3 of the ending.
    fn converge(&mut self) -> Verdict {
        if !self.wait_for(CONVERGENCE_TIMEOUTS, |world| world.converged())? {
            let what = format!(
                "all faults are repaired, but the nodes still differ after {CONVERGENCE_TIMEOUTS} maximum election timeouts: {}",
                self.describe()
            );
            return Err(Violation::new("convergence", what));
        }
        Ok(())
    }

    /// Step 4 of the ending. The observer reports a lease that is late.
    fn let_leases_end(&mut self) -> Verdict {
        let (calm_since, pause) = (self.core.now, self.core.shape.heartbeat_ns);
        let limit = calm_since.plus(CONVERGENCE_TIMEOUTS * 2 * self.core.shape.election_timeout_ns);
        while !self.observer.leases_have_ended(&self.core, calm_since)? {
            if self.core.now > limit {
                let what = format!("leases are still renewed without clients: {}", self.describe());
                return Err(Violation::new("leases-end", what));
            }
            self.run_until(self.core.now.plus(pause))?;
        }
        Ok(())
    }

    /// Step 2 of the ending. Only if another voter is up that could become the leader.
    fn damage_leader(&mut self, core: &[usize]) -> Verdict {
        let Some(leader) = self.core.leader() else { return Ok(()) };
        let Some(node) = self.core.slots[leader].node() else { return Ok(()) };
        let members = node.raft().membership();
        let others: Vec<usize> = core.iter().copied().filter(|slot| *slot != leader).collect();
        if !others.iter().any(|slot| members.is_voter(self.core.slots[*slot].replica)) {
            return Ok(());
        }
        // A checkpoint is made of tables: what was in memory is in one when it is done.
        let answered = self.core.operator.answered();
        self.core.ask_for_copy(leader);
        self.wait_for(2, |world| world.core.operator.answered() > answered)?;
        self.core.note(format_args!("=== the tables of n{} cannot be read", leader + 1));
        let s = &mut self.core.slots[leader];
        let on = FailOn::Matching { op: Some(OpKind::Read), path: ".sst".into(), nth: 0 };
        s.host.disk.fail(FailPoint { on, error: FailKind::Eio, forever: true });
        s.excused = true;
        *self.core.struck.entry(UNREADABLE).or_default() += 1;
        let pause = UNREADABLE_TIMEOUTS * 2 * self.core.shape.election_timeout_ns;
        self.run_until(self.core.now.plus(pause))?;
        let known = self.highest_commit();
        let mut target = None;
        let alive = |world: &Self| world.lives(&others, known, &mut target);
        if !self.wait_for(LIVENESS_TIMEOUTS, alive)? {
            let what = format!(
                "the tables of n{} cannot be read, and slots {others:?} are healthy, but do not serve clients after \
                 {LIVENESS_TIMEOUTS} maximum election timeouts: {}",
                leader + 1,
                self.describe()
            );
            return Err(Violation::new("liveness-beside-damage", what));
        }
        if self.core.leader() != Some(leader) {
            *self.core.struck.entry(REPLACED).or_default() += 1;
        }
        // `excused` stays, as in the calm.
        self.core.slots[leader].host.disk.clear_faults();
        Ok(())
    }

    /// A disk was lost before there was a cluster: some may have begun one that others will never
    /// join. A node of another cluster than the one with a leader is rebuilt, as an operator would.
    /// Returns whether there is a leader. If not, every node must report why.
    fn settle_formation(&mut self) -> Result<bool, Violation> {
        self.start_all()?;
        let led = |world: &Self| world.core.leader_node().is_some_and(SimNode::is_ready);
        if self.wait_for(LIVENESS_TIMEOUTS, led)? {
            let leader = self.core.leader_node();
            let cluster = leader.map(SimNode::cluster);
            self.core.established = true;
            for slot in 0..self.core.slots.len() {
                let theirs = self.core.slots[slot].node().map(SimNode::cluster);
                if theirs.is_some_and(|theirs| !theirs.is_none()) && theirs != cluster {
                    self.core.note(format_args!("n{} is of another cluster", slot + 1));
                    self.rebuild(slot, 1, true)?;
                }
            }
            return Ok(true);
        }
        for s in &self.core.slots {
            let status = s.node().map(|node| node.status(s.clock.local(self.core.now)));
            if status.is_none_or(|s| s.not_ready_reason.is_none_or(|why| why.is_empty())) {
                let what = format!(
                    "n{} is not ready, and its status has no reason: {}",
                    s.number + 1,
                    self.describe()
                );
                return Err(Violation::new("formation-says-why", what));
            }
        }
        *self.core.struck.entry(GIVEN_UP).or_default() += 1;
        Ok(false)
    }

    /// Starts every node that is down.
    pub(super) fn start_all(&mut self) -> Verdict {
        for slot in 0..self.core.slots.len() {
            if !self.core.slots[slot].is_up() {
                self.start(slot)?;
            }
        }
        Ok(())
    }

    /// No fault from here on.
    pub(super) fn calm(&mut self) {
        let core = &mut self.core;
        core.calm = true;
        core.operator.rests = true;
        core.operator.queue.clear();
        core.net.heal();
        core.shape.job_delay.1 = core.shape.job_delay.1.min(CALM_JOB_NS);
        for slot in 0..core.slots.len() {
            let now = core.now;
            let s = &mut core.slots[slot];
            repair(&s.host.disk);
            s.cramped = false;
            // `excused` stays: a node may report a failure of a slow disk after the faults have
            // stopped, and no new failure is of this kind.
            s.crash_on_start = None;
            s.slow = (1, now);
            let life = s.life;
            core.resume(slot, life);
        }
    }

    /// A random set of slots with whole data that is a quorum of every membership that may be in
    /// force.
    fn choose_core(&mut self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.core.slots.len()).collect();
        for n in (1..order.len()).rev() {
            order.swap(n, self.core.random.below(n as u64 + 1) as usize);
        }
        let memberships: Vec<Membership> = self
            .core
            .slots
            .iter()
            .filter_map(|s| s.node())
            .map(|n| n.raft().membership().clone())
            .filter(|members| self.core.links.is_none() || !members.is_empty())
            .collect();
        // A process that is down may know a newer membership. Then every node stays.
        let all_up = self.core.slots.iter().all(|s| s.is_up() || s.health != Health::Whole);
        let mut chosen = Vec::new();
        for slot in order {
            if all_up && !memberships.is_empty() && self.is_quorum(&chosen, &memberships) {
                break;
            }
            if self.core.slots[slot].health != Health::Rotten {
                chosen.push(slot);
            }
        }
        chosen.sort_unstable();
        chosen
    }

    fn is_quorum(&self, chosen: &[usize], memberships: &[Membership]) -> bool {
        memberships.iter().all(|m| {
            let forms = self.core.links.is_some();
            // One that has not begun yet waits for any one that has.
            let has_begun = |s: &Slot| !forms || s.node().is_some_and(|n| !n.is_blank());
            let there = chosen.iter().map(|n| &self.core.slots[*n]);
            let there = there.filter(|s| m.is_voter(s.replica) && has_begun(s)).count();
            m.is_empty() || 2 * there > m.voter_count()
        })
    }

    /// The core comes up, the others go down.
    fn isolate(&mut self, core: &[usize]) -> Verdict {
        for slot in 0..self.core.slots.len() {
            if core.contains(&slot) {
                if !self.core.slots[slot].is_up() {
                    self.start(slot)?;
                }
                continue;
            }
            self.core.slots[slot].held_down = true;
            self.crash(slot, false, 1)?;
        }
        Ok(())
    }

    /// Everybody comes up; what is damaged is rebuilt; the operator wants all of them.
    fn heal(&mut self) -> Verdict {
        self.core.operator.rests = false;
        for slot in 0..self.core.slots.len() {
            let now = self.core.now;
            let s = &mut self.core.slots[slot];
            s.held_down = false;
            s.goal = Goal::In;
            if s.health == Health::Rotten {
                self.rebuild(slot, 100, true)?;
            } else if !s.is_up() {
                let life = s.life;
                self.core.at(now, What::Start { slot, life });
            }
        }
        Ok(())
    }

    /// Runs until `done`, for this many longest election timeouts at most. Returns whether it is
    /// done.
    pub(super) fn wait_for(
        &mut self,
        timeouts: u64,
        mut done: impl FnMut(&Self) -> bool,
    ) -> Result<bool, Violation> {
        let longest = 2 * self.core.shape.election_timeout_ns;
        let timeouts = timeouts + self.transfer_ns() / longest;
        for _ in 0..timeouts * LOOKS_PER_TIMEOUT {
            if done(self) {
                return Ok(true);
            }
            self.run_until(self.core.now.plus(longest / LOOKS_PER_TIMEOUT))?;
        }
        Ok(done(self))
    }

    /// How long the largest snapshot there is may be on its way, a chunk at a time (chunks are tiny
    /// here), and the longest log behind it; once more after a leader change.
    fn transfer_ns(&self) -> u64 {
        let shape = &self.core.shape;
        let bytes = self.core.slots.iter().map(|s| s.host.disk.used_bytes()).max().unwrap_or(0);
        let chunks = bytes / shape.snapshot_chunk_bytes as u64;
        let one = 2 * self.core.net.normal().delay_max + 2 * shape.job_delay.1 + shape.turn_cost.1;
        2 * (chunks * one + self.core.log_takes())
    }

    /// Whether the core has a leader that serves, and all of its nodes have caught up with the
    /// leader's log of that moment.
    ///
    /// It counts only after it has committed an entry above `known`, the last one when the faults
    /// stopped, and has acknowledged a write to a client, because the first entry that a new leader
    /// commits is its own.
    fn lives(&self, core: &[usize], known: LogIndex, target: &mut Option<LogIndex>) -> bool {
        let leader = self.core.leader_node();
        let Some(leader) = leader else { return false };
        if target.is_none() && leader.is_ready() {
            *target = Some(leader.applied()).filter(|at| *at > known);
        }
        let Some(target) = *target else { return false };
        self.clients.written() > known
            && core.iter().all(|slot| {
                let s = &self.core.slots[*slot];
                // A node that is not a member need not catch up.
                !leader.raft().membership().is_voter(s.replica)
                    || s.node().is_some_and(|n| n.applied() >= target)
            })
    }

    /// The highest commit index of any process that is up.
    fn highest_commit(&self) -> LogIndex {
        let nodes = self.core.slots.iter().filter_map(|s| s.node());
        nodes.map(|n| n.raft().commit()).max().unwrap_or_default()
    }

    /// Whether every node is a voter and has applied the same entries, and no entry is in flight.
    fn converged(&self) -> bool {
        let Some(leader) = self.core.leader_node() else {
            return false;
        };
        let applied = leader.applied();
        leader.is_ready()
            && leader.raft().commit() == applied
            && leader.log().last().0 == applied
            && self.core.slots.iter().all(|s| {
                s.health == Health::Whole
                    && leader.raft().membership().is_voter(s.replica)
                    && s.node().is_some_and(|n| n.applied() == applied)
            })
    }

    /// Step 4 of the ending.
    fn give_up_log(&mut self) -> Verdict {
        if !self.keeps_log() {
            return Ok(());
        }
        *self.core.struck.entry(LOG_KEPT).or_default() += 1;
        if self.wait_for(CONVERGENCE_TIMEOUTS, |world| !world.keeps_log())? {
            return Ok(());
        }
        let what = format!(
            "no follower needs the leader's log before its last flush, but the leader still keeps it after \
             {CONVERGENCE_TIMEOUTS} maximum election timeouts: {}",
            self.describe()
        );
        Err(Violation::new("log-is-given-up", what))
    }

    /// Whether the leader has log from before its last flush, but for the tail that it always
    /// keeps. Until it has flushed anything it may have what the process before it left.
    fn keeps_log(&self) -> bool {
        let leader = self.core.leader_node();
        leader.is_none_or(|node| {
            let (engine, tail) = (node.machine().engine(), node.config().log_tail_entries);
            let flushed = engine.releasable().0.saturating_sub(tail);
            node.log().first_index().0 <= flushed && engine.stats().flushes > 0
        })
    }

    /// The state of all nodes, as text in a violation.
    pub(super) fn describe(&self) -> String {
        let one = |s: &super::slot::Slot| match s.node() {
            None => format!("n{} down ({:?}, {:?})", s.number + 1, s.health, s.goal),
            Some(node) => format!(
                "n{} {} of term {}, commit {}, applied {}, {} voters{} ({:?}, {:?})",
                s.number + 1,
                node.role().name(),
                node.raft().term().0,
                node.raft().commit().0,
                node.applied().0,
                node.raft().membership().voter_count(),
                if node.is_ready() { ", ready" } else { "" },
                s.health,
                s.goal
            ),
        };
        self.core.slots.iter().map(one).collect::<Vec<_>>().join("; ")
    }

    fn compare(&self) -> Verdict {
        let mut first: Option<(usize, Rows)> = None;
        for s in &self.core.slots {
            let Some(node) = s.node() else { continue };
            let rows = rows_of(node).map_err(|what| {
                Violation::new("unreadable", format!("node {}: {what}", s.number + 1))
            })?;
            match &first {
                None => first = Some((s.number, rows)),
                Some((other, expected)) => {
                    if let Some(what) = difference(expected, &rows) {
                        let what =
                            format!("nodes {} and {} differ: {what}", other + 1, s.number + 1);
                        return Err(Violation::new("unequal-state", what));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Everything a node's state machine holds: user rows, then internal rows.
fn rows_of(node: &SimNode) -> Result<Rows, ReadFault> {
    let rows = rows_from(node, b"")?.into_iter().map(|e| (e.key.to_vec(), e.value.to_vec()));
    let internal = node.machine().internal_rows()?.into_iter();
    Ok(rows.chain(internal.map(|(key, value)| (key, value.to_vec()))).collect())
}

/// The first difference, in words.
fn difference(left: &Rows, right: &Rows) -> Option<String> {
    let show = |row: Option<&(Vec<u8>, Vec<u8>)>| match row {
        None => "nothing".to_owned(),
        Some((key, value)) => {
            format!("{} = {}", key.escape_ascii(), value.escape_ascii())
        }
    };
    let rows = left.len().max(right.len());
    let n = (0..rows).find(|n| left.get(*n) != right.get(*n))?;
    Some(format!("row {n} is {} and {}", show(left.get(n)), show(right.get(n))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::{Fault, TimedFault};
    use crate::hooks::{Harness, Nobody, Setup};
    use crate::run::run;
    use crate::shape::RunOptions;

    fn silence(_: &Setup) -> Harness {
        Harness { observer: Box::new(Nobody), clients: Box::new(Nobody) }
    }

    /// A cluster is alive only if a client gets an acknowledgement for its write, not after a new
    /// leader's first entry.
    #[test]
    fn a_leader_that_acknowledges_no_write_is_not_alive_whether_it_is_new_or_not() {
        // It is down when the faults stop.
        let crash = Fault::Crash { slot: 0, power: false, down_ms: 50 };
        for plan in [Vec::new(), vec![TimedFault { at_ms: 5_999, fault: crash }]] {
            let report = run(&RunOptions::given(1, 1, 0.1), Some(plan), silence, false);
            assert_eq!(report.violation.map(|v| v.rule).as_deref(), Some("liveness"));
        }
    }

    /// No node counts as caught up while there is no leader.
    #[test]
    fn nobody_is_alive_without_a_leader() {
        let world = World::new(&RunOptions::given(1, 3, 0.1), Some(Vec::new()), silence, false);
        assert!(!world.lives(&[0, 1, 2], LogIndex::ZERO, &mut Some(LogIndex(1))));
    }
}
