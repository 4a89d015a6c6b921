//! What judges a simulated run, and what gives it something to do.
//!
//! ```text
//!   all clients ── requests ──► world ──► nodes ── effects ──► Judge: checks every step
//!     │                                                          │
//!     └── requests and replies ──► History ◄── committed and applied entries
//!                                    ├ Model: the one log, and each reply at its place in it
//!                                    └ register: linearizability of each key, at the end
//! ```
//!
//! Two kinds of checks, on purpose: the black box ([`beach_register`]) knows only questions,
//! answers, and times; the total order ([`model`], [`history`]) believes the numbers in the replies
//! and compares everything at its place. What one of them is blind to, the other sees.

pub mod archiver;
pub mod caller;
pub mod changes;
pub mod confirmed;
pub mod content;
pub mod etcd;
pub mod formation;
pub mod fresh;
pub mod history;
pub mod holders;
pub mod hung_disk;
pub mod judge;
pub mod leases;
pub mod lifetimes;
pub mod marks;
pub mod model;
pub mod overwriter;
pub mod pipelines;
pub mod replies;
pub mod rest;
pub(crate) mod rules;
pub mod sessions;
pub mod space;
pub mod tombstones;
pub mod txn_source;
pub mod txns;
pub mod users;
pub mod versions;
pub mod watchers;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::{Fault, TimedFault};
    use crate::run::run;
    use crate::shape::RunOptions;

    #[test]
    fn nodes_that_are_alone_keep_every_rule() {
        for seed in 0..12 {
            let options = RunOptions::given(seed, 1, 0.2);
            let report = run(&options, None, false);
            assert_eq!(report.violation, None, "seed {seed}");
            assert!(report.acknowledged > 10, "seed {seed}: {}", report.acknowledged);
        }
    }

    #[test]
    fn three_nodes_keep_every_rule() {
        for seed in 0..6 {
            let options = RunOptions::given(seed, 3, 0.2);
            let report = run(&options, None, false);
            assert_eq!(report.violation, None, "seed {seed}");
            assert!(report.acknowledged > 100, "seed {seed}: {}", report.acknowledged);
        }
    }

    /// Guarantee: E2, E6
    #[test]
    fn clients_of_etcds_api_keep_every_rule() {
        let mut missing = vec![
            marks::ETCD_WRITTEN,
            marks::ETCD_READ,
            marks::ETCD_RENEWED,
            marks::ETCD_EVENTS,
            marks::ETCD_PROGRESS,
            marks::ETCD_COMPACTED,
            marks::ETCD_LOCK_AWAITED,
            marks::ETCD_UNLOCKED,
            marks::ETCD_PERMITTED,
            marks::ETCD_DENIED,
        ];
        for seed in 100.. {
            let report = run(&RunOptions::given(seed, 3, 0.2), None, false);
            assert_eq!(report.violation, None, "seed {seed}");
            missing.retain(|mark| report.marks.0.get(*mark).is_none_or(|count| *count == 0));
            if missing.is_empty() {
                break;
            }
            assert!(seed < 130, "never seen: {missing:?}");
        }
    }

    #[test]
    #[ignore = "long"]
    fn fleet_keeps_its_oldest_login() {
        let has_fleet = |options: &RunOptions| {
            let world = crate::world::World::new(options, Vec::new(), false, None);
            let rules = world.rules();
            let setup = rules.setup();
            setup.history && setup.uses_tls && setup.seed.is_multiple_of(etcd::fleet::SEEDS)
        };
        let runs = (0..).map(|seed| RunOptions::given(seed, 3, 0.5)).filter(has_fleet);
        let has_kept = runs.take(4).any(|options| {
            let report = run(&options, None, false);
            assert_eq!(report.violation, None, "seed {}", options.seed);
            report.marks.0.contains_key(marks::FLEET_KEPT)
        });
        assert!(has_kept);
    }

    #[test]
    fn of_two_nodes_one_leaves_the_other_alone_and_comes_back() {
        for slot in 0..2 {
            let plan = vec![TimedFault { at_ms: 6_000, fault: Fault::Leave { slot, ms: 6_000 } }];
            let report = run(&RunOptions::given(1, 2, 0.3), Some(plan), false);
            assert_eq!(report.violation, None, "slot {slot}");
            assert!(report.marks.0.contains_key(marks::ALONE), "slot {slot}: {:?}", report.marks);
        }
    }
}
