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
//!    all disks are slow then, and writes must go on (`slow_disks`). In some runs the
//!    history then fills the disks, and writes must resume (`small_disks`).
//! 2. **A damaged leader.** In one run of four the leader's tables become unreadable, after all of
//!    its data is in them. It may continue to serve. If it cannot read the key of a condition, or
//!    cannot flush, it transfers the leadership. After a while the conditions of 1 must hold for
//!    the other nodes.
//! 3. **Convergence.** All nodes start, damaged nodes are rebuilt, the operator makes every node a
//!    voter, and clients stop. Within [`CONVERGENCE_TIMEOUTS`] longest election timeouts all nodes
//!    have applied the same entry.
//! 4. **Rest.** All leases end in time, because no client renews them. The leader releases the log
//!    that it kept for lagging followers, even without further writes. In some runs, one node
//!    is sick before that (`sick_node`). An archive catches up, and is restored (`archives`).
//! 5. **Equality.** All user rows and all internal rows of all nodes are equal.
//! 6. **Requests.** Each request has ended exactly once, and no memory is reserved any more.

mod sick_node;
mod slow_disks;
pub mod small_disks;

use super::machine::{Goal, Health, Machine};
use super::operator::Errand;
use super::{World, archives, copies, logins, meddler, operator, rot};
use crate::check::archiver;
use crate::check::content::rows_from;
use crate::faults;
use crate::hooks::{Node, Verdict, Violation};
use crate::shape::Begin;
use beachdb_base::{LogIndex, Membership};
use beachdb_env::Lane;
use beachdb_env::sim::{CrashKind, FailKind, FailOn, FailPoint, OpKind};
use beachdb_node::ReadFault;
use beachdb_proto::{AdminRequest, Request};
use beachdb_raft::LogView as _;

/// Longest election timeouts (twice the shortest one) that a healthy quorum may take to elect,
/// commit, and catch up. An election takes one or two; a split vote one more, rarely twice; a
/// snapshot and a restart's replay the rest.
pub const LIVENESS_TIMEOUTS: u64 = 20;
/// The same for all nodes to come back (each after a remove, an add, a snapshot, and a promote) and
/// be equal.
pub const CONVERGENCE_TIMEOUTS: u64 = 100;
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

/// The events that every large swarm must have.
const MARKS: &[&str] = &[
    operator::DONE,
    operator::REFUSED,
    operator::TRANSFER_IN_PARTITION,
    rot::LOG_MISSED,
    rot::CUT_NOTICED,
    rot::REJOINED,
    rot::REJOIN_CRASHED,
    archiver::CRASHED,
    archiver::GAP,
    archiver::REMOVED,
    archives::REWOUND,
    archives::ROUNDED,
    copies::RESTORED,
    copies::RESTORE_CRASHED,
    logins::LOGGED_IN,
    logins::ASKED_AGAIN,
    UNREADABLE,
    slow_disks::SLOW_DISKS,
    sick_node::SENT_AWAY,
    sick_node::MOVED,
    small_disks::MADE_ROOM,
    meddler::LATE_COPY,
];

/// What one node holds.
type Rows = Vec<(Vec<u8>, Vec<u8>)>;

impl World {
    /// Runs the faults, and then the steps of the ending.
    pub fn run_to_end(&mut self) -> Verdict {
        for class in faults::classes().chain([faults::STRANGER]) {
            self.marks.add(&format!("fault: {class}"), 0);
        }
        rot::ROTTEN.iter().chain(MARKS).for_each(|mark| self.marks.add(mark, 0));
        self.run_until(self.calm_at)?;

        self.operator.rests = true;
        if self.begin == Begin::Recovers {
            return self.finish_recovered(LIVENESS_TIMEOUTS);
        }
        if self.operator.has_lost_early && !self.settle_formation()? {
            return self
                .rules()
                .only_judge()
                .finish(self.machines.iter().filter_map(Machine::node));
        }
        let core = self.choose_core();
        self.note(format_args!("=== faults stop; the quorum {core:?} stays"));
        let known = self.highest_commit();
        self.isolate(&core)?;
        if let Some(leader) = self.leader().filter(|_| self.shape.quality.bandwidth > 0) {
            self.write_large(leader);
        }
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
        if self.random.chance(1, UNREADABLE_ONE_IN) {
            self.damage_leader(&core)?;
        }
        self.note(format_args!("=== everything heals"));
        self.clients.stop();
        self.heal()?;
        self.converge()?;
        self.let_leases_end()?;
        self.maybe_sick_node()?;
        self.converge()?;
        self.flush_ahead_of_follower()?;
        self.check_archive()?;
        self.give_up_log()?;
        self.converge()?;
        self.compare()?;
        self.let_requests_end()?;
        self.rules().only_judge().finish(self.machines.iter().filter_map(Machine::node))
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

    /// Step 4 of the ending. The judge reports a lease that is late.
    fn let_leases_end(&mut self) -> Verdict {
        let (calm_since, pause) = (self.now, self.shape.heartbeat_ns);
        let limit = calm_since.plus(CONVERGENCE_TIMEOUTS * 2 * self.shape.election_timeout_ns);
        while !self.rules().only_judge().leases_have_ended(self.now, calm_since)? {
            if self.now > limit {
                let what = format!("leases are still renewed without clients: {}", self.describe());
                return Err(Violation::new("leases-end", what));
            }
            self.run_until(self.now.plus(pause))?;
        }
        Ok(())
    }

    /// Step 6 of the ending.
    fn let_requests_end(&mut self) -> Verdict {
        let reserved = |world: &Self| -> Result<usize, String> {
            world.machines.iter().filter_map(Machine::node).map(Node::check_requests).sum()
        };
        self.operator.rests = true;
        self.wait_for(CONVERGENCE_TIMEOUTS, |world| !matches!(reserved(world), Ok(1..)))?;
        let what = match reserved(self) {
            Ok(0) => return Ok(()),
            Ok(bytes) => format!("idle nodes still reserve {bytes} bytes: {}", self.describe()),
            Err(broken) => broken,
        };
        Err(Violation::new("requests-end", what))
    }

    /// Step 2 of the ending. Only if another voter is up that could become the leader.
    fn damage_leader(&mut self, core: &[usize]) -> Verdict {
        let Some(leader) = self.leader() else { return Ok(()) };
        let Some(node) = self.machines[leader].node() else { return Ok(()) };
        let members = node.raft().membership();
        let others: Vec<usize> = core.iter().copied().filter(|slot| *slot != leader).collect();
        if !others.iter().any(|slot| self.machines[*slot].votes_in(members)) {
            return Ok(());
        }
        // A checkpoint is made of tables: what was in memory is in one when it is done.
        let conn = self.ask_for_copy(leader);
        self.wait_for(2, |world| conn.is_none_or(|conn| !world.operator.awaits(conn)))?;
        self.note(format_args!("=== the tables of n{} cannot be read", leader + 1));
        let s = &mut self.machines[leader];
        let on = FailOn::Matching { op: Some(OpKind::Read), path: ".sst".into(), nth: 0 };
        s.disk.fail(FailPoint { on, error: FailKind::Eio, forever: true });
        s.faults.has_failure = true;
        self.marks.add(UNREADABLE, 1);
        let pause = UNREADABLE_TIMEOUTS * 2 * self.shape.election_timeout_ns;
        self.run_until(self.now.plus(pause))?;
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
        if self.leader() != Some(leader) {
            self.marks.add(REPLACED, 1);
        }
        // `has_failure` stays set, because the node may still report an earlier error.
        self.machines[leader].disk.clear_faults();
        Ok(())
    }

    /// A disk was lost before there was a cluster: some may have begun one that others will never
    /// join. A node of another cluster than the one with a leader is rebuilt, as an operator would.
    /// Returns whether there is a leader. If not, every node must report why.
    fn settle_formation(&mut self) -> Result<bool, Violation> {
        self.start_all()?;
        let led = |world: &Self| world.leader_node().is_some_and(Node::is_ready);
        if self.wait_for(LIVENESS_TIMEOUTS, led)? {
            let leader = self.leader_node();
            let cluster = leader.map(Node::cluster);
            self.operator.is_established = true;
            for slot in 0..self.machines.len() {
                let theirs = self.machines[slot].node().map(Node::cluster);
                if theirs.is_some_and(|theirs| !theirs.is_none()) && theirs != cluster {
                    self.note(format_args!("n{} is of another cluster", slot + 1));
                    self.rebuild(slot, 1, true)?;
                }
            }
            return Ok(true);
        }
        for (slot, s) in self.machines.iter().enumerate() {
            let status = s.node().map(|node| node.status(s.clock.local(self.now)));
            if status.is_none_or(|s| s.not_ready_reason.is_none_or(|why| why.is_empty())) {
                let what = format!(
                    "n{} is not ready, and its status has no reason: {}",
                    slot + 1,
                    self.describe()
                );
                return Err(Violation::new("formation-says-why", what));
            }
        }
        self.marks.add(GIVEN_UP, 1);
        Ok(false)
    }

    /// Starts every node that is down.
    pub(super) fn start_all(&mut self) -> Verdict {
        for slot in 0..self.machines.len() {
            if !self.machines[slot].is_up() {
                self.start(slot)?;
            }
        }
        Ok(())
    }

    /// A random set of slots with whole data that is a quorum of every membership that may be in
    /// force.
    fn choose_core(&mut self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.machines.len()).collect();
        for n in (1..order.len()).rev() {
            order.swap(n, self.random.below(n as u64 + 1) as usize);
        }
        let memberships: Vec<Membership> = self
            .machines
            .iter()
            .filter_map(|s| s.node())
            .map(|n| n.raft().membership().clone())
            .filter(|members| !members.is_empty())
            .collect();
        // A process that is down may know a newer membership. Then every node stays.
        let all_up = self.machines.iter().all(|s| s.is_up() || s.health != Health::Whole);
        let mut chosen = Vec::new();
        for slot in order {
            if all_up && !memberships.is_empty() && self.is_quorum(&chosen, &memberships) {
                break;
            }
            if self.machines[slot].health != Health::Rotten {
                chosen.push(slot);
            }
        }
        chosen.sort_unstable();
        chosen
    }

    fn is_quorum(&self, chosen: &[usize], memberships: &[Membership]) -> bool {
        memberships.iter().all(|m| {
            // One that has not begun yet waits for any one that has.
            let has_begun = |s: &Machine| s.node().is_some_and(|n| !n.is_blank());
            let there = chosen.iter().map(|n| &self.machines[*n]);
            let there = there.filter(|s| s.votes_in(m) && has_begun(s)).count();
            m.is_empty() || 2 * there > m.voter_count()
        })
    }

    /// The core comes up, the others go down.
    fn isolate(&mut self, core: &[usize]) -> Verdict {
        for slot in 0..self.machines.len() {
            if core.contains(&slot) {
                if !self.machines[slot].is_up() {
                    self.start(slot)?;
                }
                continue;
            }
            self.stop(slot, CrashKind::Process);
        }
        Ok(())
    }

    /// Everybody comes up; what is damaged is rebuilt; the operator wants all of them.
    fn heal(&mut self) -> Verdict {
        self.operator.rests = false;
        for slot in 0..self.machines.len() {
            self.machines[slot].goal = Goal::In;
            if self.machines[slot].health == Health::Rotten {
                self.rebuild(slot, 100, true)?;
            }
        }
        self.start_all()
    }

    /// Runs until `done`, for this many longest election timeouts at most. Returns whether it is
    /// done.
    pub(super) fn wait_for(
        &mut self,
        timeouts: u64,
        mut done: impl FnMut(&Self) -> bool,
    ) -> Result<bool, Violation> {
        let longest = 2 * self.shape.election_timeout_ns;
        let timeouts = timeouts + self.transfer_ns() / longest;
        for _ in 0..timeouts * LOOKS_PER_TIMEOUT {
            if done(self) {
                return Ok(true);
            }
            self.run_until(self.now.plus(longest / LOOKS_PER_TIMEOUT))?;
        }
        Ok(done(self))
    }

    /// How long the largest snapshot there is may be on its way, a chunk at a time (chunks are tiny
    /// here), and the longest log behind it; once more after a leader change.
    fn transfer_ns(&self) -> u64 {
        let shape = &self.shape;
        let bytes = self.machines.iter().map(|s| s.disk.used_bytes()).max().unwrap_or(0);
        let chunks = bytes / shape.snapshot_chunk_bytes as u64;
        let one = 2 * self.shape.quality.delay_max + 2 * shape.job_delay.1 + shape.turn_cost.1;
        2 * (chunks * one + shape.quality.time_of(bytes))
    }

    /// Whether the core has a leader that serves, and all of its nodes have caught up with the
    /// leader's log of that moment.
    ///
    /// It counts only after it has committed an entry above `known`, the last one when the faults
    /// stopped, and has acknowledged a write to a client, because the first entry that a new leader
    /// commits is its own.
    fn lives(&self, core: &[usize], known: LogIndex, target: &mut Option<LogIndex>) -> bool {
        let leader = self.leader_node();
        let Some(leader) = leader else { return false };
        if target.is_none() && leader.is_ready() {
            *target = Some(leader.applied()).filter(|at| *at > known);
        }
        let Some(target) = *target else { return false };
        self.clients.written() > known
            && core.iter().all(|slot| {
                let s = &self.machines[*slot];
                // A node that is not a member need not catch up.
                !s.votes_in(leader.raft().membership())
                    || s.node().is_some_and(|n| n.applied() >= target)
            })
    }

    /// The highest commit index of any process that is up.
    fn highest_commit(&self) -> LogIndex {
        let nodes = self.machines.iter().filter_map(|s| s.node());
        nodes.map(|n| n.raft().commit()).max().unwrap_or_default()
    }

    /// Whether every node is a voter and has applied the same entries, and no entry is in flight.
    fn converged(&self) -> bool {
        let Some(leader) = self.leader_node() else {
            return false;
        };
        let applied = leader.applied();
        leader.is_ready()
            && leader.raft().commit() == applied
            && leader.log().last().0 == applied
            && self.machines.iter().all(|s| {
                s.health == Health::Whole
                    && s.votes_in(leader.raft().membership())
                    && s.node().is_some_and(|n| n.applied() == applied)
            })
    }

    /// Step 4 of the ending. The leader flushes while a follower lags, so it keeps its log for
    /// that follower.
    fn flush_ahead_of_follower(&mut self) -> Verdict {
        // A tail would hide a lag of one entry, and a smaller cluster needs every node to commit.
        let count = self.machines.len();
        if self.shape.log_tail_entries > 0 || count < 3 {
            return Ok(());
        }
        let Some(leader) = self.leader() else { return Ok(()) };
        let follower = (leader + 1) % count;
        self.note(format_args!("=== n{} lags while the leader flushes", follower + 1));
        let until = self.now.plus(self.shape.election_timeout_ns);
        self.machines[follower].faults.hung_until[Lane::Log as usize] = until;

        // The first request adds an entry, and the second one flushes it.
        let checkpoint = Request::Admin(AdminRequest::Checkpoint { dir: "/last-flush" });
        for request in [Request::Register, checkpoint] {
            let conn = self.ask(leader, Errand::Load, 1, &request);
            self.wait_for(2, |world| conn.is_none_or(|conn| !world.operator.awaits(conn)))?;
        }
        self.run_until(until.max(self.now))
    }

    /// Step 4 of the ending.
    fn give_up_log(&mut self) -> Verdict {
        if !self.keeps_log() {
            return Ok(());
        }
        self.marks.add(LOG_KEPT, 1);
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
    /// keeps, and for an archiver's last entry. Until it has flushed anything it may have what the
    /// process before it left.
    fn keeps_log(&self) -> bool {
        let archived = self.rules().archive.as_ref().map(|site| site.report.get().stored);
        self.leader_node().is_none_or(|node| {
            let (engine, tail) = (node.engine(), node.config().log_tail_entries);
            let flushed = engine.releasable().0.saturating_sub(tail);
            let first = node.log().first_index();
            first.0 <= flushed && Some(first) != archived && engine.stats().flushes > 0
        })
    }

    fn compare(&self) -> Verdict {
        let mut first: Option<(usize, Rows)> = None;
        for (slot, s) in self.machines.iter().enumerate() {
            let Some(node) = s.node() else { continue };
            let rows = rows_of(node).map_err(|what| {
                Violation::new("unreadable", format!("node {}: {what}", slot + 1))
            })?;
            match &first {
                None => first = Some((slot, rows)),
                Some((other, expected)) => {
                    if let Some(what) = difference(expected, &rows) {
                        let what = format!("nodes {} and {} differ: {what}", other + 1, slot + 1);
                        return Err(Violation::new("unequal-state", what));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Everything a node's state machine holds: user rows, then internal rows.
fn rows_of(node: &Node) -> Result<Rows, ReadFault> {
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
    use crate::shape::RunOptions;

    /// A cluster is alive only if a client gets an acknowledgement for its write, not after a new
    /// leader's first entry.
    #[test]
    fn a_leader_that_acknowledges_no_write_is_not_alive_whether_it_is_new_or_not() {
        // It is down when the faults stop.
        let crash = Fault::Crash { slot: 0, power: false, down_ms: 50 };
        for plan in [Vec::new(), vec![TimedFault { at_ms: 5_999, fault: crash }]] {
            let mut world = World::new(&RunOptions::given(1, 1, 0.1), plan, false, None);
            world.found(1);
            assert_eq!(world.run_to_end().unwrap_err().rule, "liveness");
        }
    }

    /// No node counts as caught up while there is no leader.
    #[test]
    fn nobody_is_alive_without_a_leader() {
        let world = World::new(&RunOptions::given(1, 3, 0.1), Vec::new(), false, None);
        assert!(!world.lives(&[0, 1, 2], LogIndex::ZERO, &mut Some(LogIndex(1))));
    }
}
