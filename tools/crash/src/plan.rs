//! [`Plan`]: the moment and the kind of the crash of a cycle.

use super::point::Point;
use super::{RunOptions, TargetKind};
use beachdb_env::sim::SimRandom;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The crash of one cycle.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// What is lost. Where the power can fail, one crash in four is that of the process alone: what
    /// the recovery finds is then partly in the page cache only, and the power fails after it.
    pub mode: Mode,
    /// The moment.
    pub when: When,
}

/// When to kill.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum When {
    /// This many microseconds after the start, ready or not.
    WhileStarting {
        /// Microseconds.
        after_us: u64,
    },
    /// A moment after this many acknowledgements.
    AfterAcks {
        /// Acknowledgements in this cycle.
        acks: u64,
        /// Microseconds more.
        then_us: u64,
    },
    /// The process kills itself when it passes a point; after two seconds it is killed all the
    /// same.
    AtPoint {
        /// Which.
        point: Point,
        /// On which pass, from 1.
        pass: u64,
    },
}

impl Plan {
    /// The plan of one cycle.
    #[must_use]
    pub fn of_cycle(settings: &RunOptions, target: TargetKind, cycle: u64) -> Self {
        let random = &mut random_of(settings, target, cycle);
        let mode = if random.chance(1, 4) { Mode::Kill } else { settings.mode };
        let point = point_of(settings, target, cycle);
        Self { mode, when: When::of_cycle(random, cycle, point) }
    }

    /// The point and the pass at which the process is to kill itself.
    #[must_use]
    pub const fn point(self) -> Option<(Point, u64)> {
        match self.when {
            When::AtPoint { point, pass } => Some((point, pass)),
            _ => None,
        }
    }
}

fn random_of(settings: &RunOptions, target: TargetKind, cycle: u64) -> SimRandom {
    let salt = (target as u64 + 1) << 56 | cycle;
    SimRandom::new(settings.seed ^ salt.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// The point of a cycle, if it has one: each has its turn, in an order that is new every time. As
/// many cycles have none, unless `settings` says where to strike.
fn point_of(settings: &RunOptions, target: TargetKind, cycle: u64) -> Option<Point> {
    let mut deck: Vec<Option<Point>> = settings.points.iter().copied().map(Some).collect();
    if deck.is_empty() {
        let all = Point::ALL.iter().filter(|point| !point.needs_a_leader());
        deck = all.flat_map(|point| [Some(*point), None]).collect();
    }
    let at = cycle % deck.len() as u64;
    let random = &mut random_of(settings, target, cycle - at).fork();
    for last in (1..deck.len()).rev() {
        deck.swap(last, random.below(last as u64 + 1) as usize);
    }
    deck[at as usize]
}

impl When {
    /// `point`: strike there.
    fn of_cycle(random: &mut SimRandom, cycle: u64, point: Option<Point>) -> Self {
        if let Some(point) = point {
            let magnitude = random.below(point.often_log2() + 1);
            return Self::AtPoint { point, pass: 1 + random.below(1 << magnitude) };
        }
        if cycle > 0 && random.chance(1, 4) {
            return Self::WhileStarting { after_us: random.below(40_000) };
        }
        // Log-uniform: crashes early in a file's life matter as much as late ones.
        let magnitude = random.below(11);
        let acks = 1 + random.below(1 << magnitude);
        Self::AfterAcks { acks, then_us: random.below(3_000) }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.mode {
            Mode::Kill => "kill",
            Mode::Power => "power failure",
        };
        match self.when {
            When::WhileStarting { after_us } => write!(f, "{what} {after_us} us after the start"),
            When::AfterAcks { acks, then_us } => {
                write!(f, "{what} {then_us} us after {acks} acknowledgements")
            }
            When::AtPoint { point, pass } => write!(f, "{what} at {point}, pass {pass}"),
        }
    }
}

/// The kind of crash.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Kill the process (kill -9)
    #[default]
    Kill,
    /// Lose all unsynced data, as in a power failure. Uses a separate file system; needs root
    Power,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plans(mode: Mode, target: TargetKind, points: &[Point]) -> Vec<Plan> {
        let settings =
            RunOptions { seed: 1, mode, points: points.to_vec(), ..RunOptions::default() };
        (0..400).map(|cycle| Plan::of_cycle(&settings, target, cycle)).collect()
    }

    #[test]
    fn plans_follow_from_the_seed_and_cover_starts_and_runs() {
        let all = plans(Mode::Kill, TargetKind::Engine, &[]);
        assert_eq!(all, plans(Mode::Kill, TargetKind::Engine, &[]));
        assert_ne!(all, plans(Mode::Kill, TargetKind::Daemon, &[]));
        let count = |wanted: fn(&When) -> bool| all.iter().filter(|p| wanted(&p.when)).count();
        assert!((20..100).contains(&count(|p| matches!(p, When::WhileStarting { .. }))));
        assert!(count(|p| matches!(p, When::AfterAcks { acks: 1..=3, .. })) > 20);
        assert!(count(|p| matches!(p, When::AfterAcks { acks: 400.., .. })) > 5);
    }

    #[test]
    fn every_point_has_its_turn_in_the_full_check() {
        // The part `crash_points` of .ci/run has this many cycles.
        const CYCLES: usize = 40;
        let all: Vec<Point> =
            Point::ALL.iter().copied().filter(|point| !point.needs_a_leader()).collect();
        assert!(2 * all.len() <= CYCLES, "{} points: .ci/run wants more cycles", all.len());
        for target in [TargetKind::Engine, TargetKind::Daemon] {
            for turn in plans(Mode::Kill, target, &[]).chunks_exact(2 * all.len()) {
                let points = turn.iter().filter_map(|plan| plan.point());
                let mut points: Vec<Point> = points.map(|(point, _)| point).collect();
                points.sort_unstable();
                assert_eq!(points, all);
            }
        }
    }

    #[test]
    fn named_points_are_the_only_ones() {
        let points = [Point::WalAfterSync, Point::FlushAfterPublish];
        let plans = plans(Mode::Kill, TargetKind::Engine, &points);
        assert!(plans.iter().all(|p| p.point().is_some_and(|(point, _)| points.contains(&point))));
        assert!(plans.iter().any(|p| p.point().is_some_and(|(_, pass)| pass > 100)));
    }

    #[test]
    fn the_power_fails_most_of_the_time_where_it_can() {
        let with_power = |mode| {
            let plans = plans(mode, TargetKind::Engine, &[]);
            plans.iter().filter(|plan| plan.mode == Mode::Power).count()
        };
        assert_eq!(with_power(Mode::Kill), 0);
        assert!((250..350).contains(&with_power(Mode::Power)), "{}", with_power(Mode::Power));
    }
}
