//! Writes with and without a sync in one log, over several rotations, with its helper jobs now
//! early and now late. A crash and a failure at every change of the disk: what was synced survives
//! a power loss, what was acknowledged the death of the process, and what is there is a prefix.

use super::*;
use beachdb_env::sim::{FailKind, FailOn, FailPoint};

/// What a run was told before it ended.
struct Outcomes {
    /// The contents after so many writes; the last of them may be in flight.
    states: Vec<Map>,
    acknowledged: usize,
    synced: usize,
}

impl Outcomes {
    fn new() -> Self {
        Self { states: vec![Map::new()], acknowledged: 0, synced: 0 }
    }
}

fn preallocated(env: &Env) -> DbOptions {
    DbOptions { segment_bytes: 2 << 10, preallocate: true, ..options(env) }
}

fn workload(env: &Env, sim: &SimHandles, outcomes: &mut Outcomes) -> Result<(), DbError> {
    let db = Db::open("db", preallocated(env))?;
    for i in 0..90_usize {
        let key = [(i % 7) as u8];
        let value = vec![i as u8; 300 + i * 13 % 400];
        let mut next = outcomes.states[outcomes.acknowledged].clone();
        next.insert(key.to_vec(), value.clone());
        outcomes.states.push(next);
        let sync = i % 23 == 22;
        db.write(batch(&[(&key, Some(&value))]), WriteOptions { sync })?;
        outcomes.acknowledged = i + 1;
        if i % 31 == 9 {
            db.sync()?;
        }
        if sync || i % 31 == 9 {
            outcomes.synced = i + 1;
        }
        // In bursts, so that some rotations find a spare and others do not.
        for _ in 0..if i % 30 < 8 { 2 } else { 0 } {
            sim.jobs.run_one();
        }
        if i == 50 {
            db.flush()?;
            outcomes.synced = outcomes.acknowledged;
        }
    }
    db.close()?;
    outcomes.synced = outcomes.acknowledged;
    Ok(())
}

fn check(env: &Env, outcomes: &Outcomes, at_least: usize, context: &str) {
    let mut found = Vec::new();
    for _ in 0..2 {
        let db = Db::open("db", preallocated(env)).unwrap_or_else(|e| panic!("{context}: {e}"));
        found.push(contents(&db).unwrap());
    }
    assert_eq!(found[0], found[1], "{context}: a second recovery differs");
    assert!(
        outcomes.states[at_least..].contains(&found[0]),
        "{context}: not what {at_least} to {} writes made, but {:?}",
        outcomes.states.len() - 1,
        outcomes.states.iter().position(|state| *state == found[0])
    );
}

/// How many changes the workload makes. It fills several segments, and has a spare for some of them
/// only.
fn changes() -> u64 {
    let (env, sim) = sim::env(1);
    workload(&env, &sim, &mut Outcomes::new()).unwrap();
    let trace = sim.disk.trace();
    for made_of in [".spare", ".tmp"] {
        let renamed = |line: &&String| line.contains("Rename db/wal/") && line.contains(made_of);
        assert!(trace.iter().filter(renamed).count() > 2, "{made_of}: {}", trace.join("\n"));
    }
    sim.disk.op_count()
}

/// Tier: CI
#[test]
#[ignore = "long"]
fn a_crash_at_every_change_takes_a_suffix_of_what_was_not_synced_at_most() {
    let changes = changes();
    for (at, seed) in (0..changes).flat_map(|at| [(at, 1), (at, 2)]) {
        for kind in [CrashKind::Process, CrashKind::PowerLoss] {
            let context = format!("seed {seed}, change {at} of {changes}, {kind:?}");
            let (env, sim) = sim::env(seed);
            sim.disk.crash_at(at);
            let mut outcomes = Outcomes::new();
            // With another seed the jobs run in another order, and there may be fewer changes.
            if workload(&env, &sim, &mut outcomes).is_ok() {
                continue;
            }
            sim.jobs.abandon();
            sim.disk.crash(kind);
            sim.disk.restart();
            let process = kind == CrashKind::Process;
            check(
                &env,
                &outcomes,
                if process { outcomes.acknowledged } else { outcomes.synced },
                &context,
            );
        }
    }
}

#[test]
#[ignore = "long"]
fn a_failure_at_every_change_loses_nothing_that_was_synced() {
    let changes = changes();
    for error in [FailKind::Eio, FailKind::Enospc] {
        for (at, forever) in (0..changes).flat_map(|at| [(at, false), (at, true)]) {
            let context = format!("{error:?} at change {at} of {changes}, forever {forever}");
            let (env, sim) = sim::env(1);
            sim.disk.fail(FailPoint { on: FailOn::Change(at), error, forever });
            let mut outcomes = Outcomes::new();
            // It ends at the first error that a writer is told.
            drop(workload(&env, &sim, &mut outcomes));
            sim.disk.clear_faults();
            sim.jobs.abandon();
            for kind in [CrashKind::Process, CrashKind::PowerLoss] {
                sim.disk.crash(kind);
                sim.disk.restart();
                // A failed sync may have taken what was only written.
                check(&env, &outcomes, outcomes.synced, &format!("{context}, {kind:?}"));
            }
        }
    }
}

#[test]
fn sync_makes_earlier_writes_durable_and_reports_a_failure() {
    for seed in 0..20 {
        let mut rig = Rig::new(seed);
        let write = |db: &Db| db.write(batch(&[(b"k", Some(b"v"))]), WriteOptions { sync: false });
        write(rig.db()).unwrap();
        rig.db().sync().unwrap();
        let operations = rig.sim.disk.op_count();
        rig.db().sync().unwrap();
        assert_eq!(rig.sim.disk.op_count(), operations, "nothing is left to sync");
        rig.crash(CrashKind::PowerLoss);
        rig.open().unwrap();
        assert_eq!(contents(rig.db()).unwrap().len(), 1, "seed {seed}");

        write(rig.db()).unwrap();
        rig.sim.disk.fail_next_sync(".wal");
        for _ in 0..2 {
            assert!(matches!(rig.db().sync(), Err(DbError::Stopped { .. })));
        }
    }
}
