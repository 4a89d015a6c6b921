//! One run of one seed: the world, its end, and the report.

use super::faults::TimedFault;
use super::film::{Film, Reel};
use super::hooks::{Harness, Marks, Setup, Violation};
use super::shape::{Begin, RunOptions};
use super::world::World;
use beachdb_base::Nanos;

/// What came of a run. Everything in it follows from the seed (and the plan), and from nothing
/// else.
#[derive(Clone, PartialEq, Debug, serde::Serialize, serde::Deserialize)]
pub struct RunReport {
    /// What was run.
    pub options: RunOptions,
    /// What went wrong; `None`: nothing.
    pub violation: Option<Violation>,
    /// Of every event and effect.
    pub hash: u64,
    /// How long it was, virtually, in nanoseconds.
    pub virtual_ns: u64,
    /// Turns, jobs, starts, and stops.
    pub events: u64,
    /// Operations answered with success.
    pub acknowledged: u64,
    /// Rare things, by name.
    pub marks: Marks,
    /// The schedule of the faults.
    pub plan: Vec<TimedFault>,
}

/// Runs. `plan` takes the place of the seed's own schedule of faults; with `text` the trace goes to
/// stdout.
#[must_use]
pub fn run(
    options: &RunOptions,
    plan: Option<Vec<TimedFault>>,
    harness: impl FnOnce(&Setup) -> Harness,
    text: bool,
) -> RunReport {
    record(options, plan, harness, text, None)
}

/// Like [`run`], but with a `reel` the run is recorded.
#[must_use]
pub fn record(
    options: &RunOptions,
    plan: Option<Vec<TimedFault>>,
    harness: impl FnOnce(&Setup) -> Harness,
    text: bool,
    reel: Option<&Reel>,
) -> RunReport {
    if options.begin == Begin::Regions {
        return super::regions::run(options, text, reel);
    }
    if options.begin == Begin::Operator {
        return super::lifecycle::run(options, plan, text, reel);
    }
    let mut world = World::new(options, plan, harness, text);
    world.core.film = reel.map(Film::new);
    world.run(options)
}

impl World {
    fn run(mut self, options: &RunOptions) -> RunReport {
        let verdict = self.run_until(Nanos(options.duration_ns())).and_then(|()| self.finish());
        let marks = self.fault_marks();
        self.report(options, verdict.err(), marks)
    }

    fn fault_marks(&self) -> Marks {
        let core = &self.core;
        let mut marks = Marks::default();
        for class in super::faults::classes().chain([super::faults::STRANGER]) {
            marks.add(&format!("fault: {class}"), core.struck.get(class).copied().unwrap_or(0));
        }
        let others = [
            super::strike::TRANSFER_IN_PARTITION,
            super::rot::LOG_MISSED,
            super::rot::CUT_NOTICED,
            super::rot::REJOINED,
            super::rot::REJOIN_CRASHED,
            super::copies::RESTORED,
            super::copies::RESTORE_CRASHED,
            super::logins::LOGGED_IN,
            super::logins::ASKED_AGAIN,
            super::ending::UNREADABLE,
            super::bandwidth::PART_ARRIVED,
            super::slow_disks::SLOW_DISKS,
            super::sick_node::SENT_AWAY,
            super::sick_node::MOVED,
            super::small_disks::MADE_ROOM,
            super::late_copies::LATE_COPY,
        ];
        for what in super::rot::ROTTEN.into_iter().chain(others) {
            marks.add(what, core.struck.get(what).copied().unwrap_or(0));
        }
        // Too rare to be asked of every swarm.
        for what in [
            super::ending::GIVEN_UP,
            super::ending::REPLACED,
            super::ending::LOG_KEPT,
            super::recover::RECOVERED,
            super::recover::RECOVER_CRASHED,
        ] {
            if let Some(times) = core.struck.get(what) {
                marks.add(what, *times);
            }
        }
        marks.add("operator: done", core.operator.done);
        marks.add("operator: refused", core.operator.refused);
        marks
    }

    /// Ends the run. The report has the observer's marks in addition to `marks`.
    pub(super) fn report(
        mut self,
        options: &RunOptions,
        violation: Option<Violation>,
        mut marks: Marks,
    ) -> RunReport {
        let core = &mut self.core;
        core.shoot();

        self.observer.marks(&mut marks);
        RunReport {
            options: options.clone(),
            violation,
            hash: core.tracer.hash(),
            virtual_ns: core.now.0,
            events: core.tracer.events(),
            acknowledged: self.clients.acknowledged(),
            marks,
            plan: core.faults.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steady;

    fn options(seed: u64, nodes: usize) -> RunOptions {
        RunOptions::given(seed, nodes, 0.2)
    }

    #[test]
    fn the_same_seed_gives_the_same_run_and_another_one_does_not() {
        let one = run(&options(1, 1), None, steady::harness, false);
        assert_eq!(run(&options(1, 1), None, steady::harness, false), one);
        assert_ne!(run(&options(2, 1), None, steady::harness, false).hash, one.hash);
    }

    #[test]
    fn recording_changes_nothing() {
        let given = RunOptions::given(1, 3, 0.05);
        for begin in [Begin::Regions, Begin::Operator, Begin::Given] {
            let options = RunOptions { begin, ..given };
            let reel = Reel::new(&options);
            let recorded = record(&options, None, steady::harness, false, Some(&reel));
            assert_eq!(recorded, run(&options, None, steady::harness, false));
            let page = reel.html(Some(&Violation::new("a-rule", "a cause"))).unwrap();
            assert!(page.contains("leads term") && page.contains("the rule a-rule is broken"));
        }
    }

    #[test]
    fn nodes_that_are_alone_survive_every_fault() {
        for seed in 0..20 {
            let report = run(&options(seed, 1), None, steady::harness, false);
            assert_eq!(report.violation, None, "seed {seed}");
            assert!(report.acknowledged > 10, "seed {seed}: {}", report.acknowledged);
        }
    }
}
