//! One run of one seed: the world, its end, and the report.

use super::faults::{TimedFault, plan_of};
use super::film::Reel;
use super::hooks::{Marks, Violation};
use super::shape::{Begin, RunOptions};
use super::world::World;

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
pub fn run(options: &RunOptions, plan: Option<Vec<TimedFault>>, text: bool) -> RunReport {
    record(options, plan, text, None)
}

/// Like [`run`], but with a `reel` the run is recorded.
#[must_use]
pub fn record(
    options: &RunOptions,
    plan: Option<Vec<TimedFault>>,
    text: bool,
    reel: Option<&Reel>,
) -> RunReport {
    // The faults of a run with regions follow its splits, so they have no schedule.
    let plan = match options.begin {
        Begin::Regions => Vec::new(),
        _ => plan.unwrap_or_else(|| plan_of(options)),
    };
    let world = World::new(options, plan, text, reel);
    match options.begin {
        Begin::Regions => super::regions::run(world, options),
        Begin::Operator => super::lifecycle::operate(world, options),
        Begin::Given | Begin::Forms | Begin::Recovers => {
            let mut world = world.with_one_cluster();
            let verdict = world.run_to_end();
            world.report(options, verdict.err())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(seed: u64, nodes: usize) -> RunOptions {
        RunOptions::given(seed, nodes, 0.2)
    }

    #[test]
    fn the_same_seed_gives_the_same_run_and_another_one_does_not() {
        let one = run(&options(1, 1), None, false);
        assert_eq!(run(&options(1, 1), None, false), one);
        assert_ne!(run(&options(2, 1), None, false).hash, one.hash);
    }

    #[test]
    fn recording_changes_nothing() {
        let given = RunOptions::given(1, 3, 0.05);
        for begin in [Begin::Regions, Begin::Operator, Begin::Given] {
            let options = RunOptions { begin, ..given };
            let reel = Reel::new(&options);
            let recorded = record(&options, None, false, Some(&reel));
            assert_eq!(recorded, run(&options, None, false));
            let page = reel.html(Some(&Violation::new("a-rule", "a cause"))).unwrap();
            assert!(page.contains("leads term") && page.contains("the rule a-rule is broken"));
        }
    }
}
