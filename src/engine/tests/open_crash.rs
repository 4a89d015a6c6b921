//! An open that crashes at any change leaves a directory that opens again, even if `CURRENT.tmp`
//! exists.

use super::*;
use beachdb_env::OpenMode;
use beachdb_env::sim::{CrashKind, SimDisk};
use std::sync::Arc;

fn env_over(disk: &SimDisk, base: &Env) -> Env {
    Env { disk: Arc::new(disk.clone()), ..base.clone() }
}

#[test]
fn an_open_that_crashes_at_any_change_leaves_a_directory_that_opens() {
    let mut rig = Rig::new(1);
    rig.write(&[("a", Some("1")), ("b", Some("2"))]);
    rig.flush();
    let applied = rig.engine.applied();
    let Rig { env, sim, engine, .. } = rig;
    drop(engine);
    sim.jobs.abandon();

    let whole = sim.disk.fork(0);
    let before = whole.op_count();
    drop(Engine::open(&env_over(&whole, &env), options()).expect("nothing is wrong"));
    let changes = before..whole.op_count();
    assert!(changes.clone().count() > 5, "an open writes a manifest and CURRENT");
    for at in changes {
        for seed in 0..20 {
            let disk = sim.disk.fork(seed);
            disk.crash_at(at);
            // A crash in the removal of orphans is only a warning to the open.
            drop(Engine::open(&env_over(&disk, &env), options()));
            assert!(disk.is_down());
            disk.crash(if seed % 2 == 0 { CrashKind::Process } else { CrashKind::PowerLoss });
            disk.restart();
            let engine = Engine::open(&env_over(&disk, &env), options())
                .unwrap_or_else(|e| panic!("crash at {at}, seed {seed}: {e}\n{:#?}", disk.trace()));
            assert_eq!(engine.applied(), applied, "crash at {at}, seed {seed}");
        }
    }
}

/// An open refuses a manifest whose numbers are at the end of their range, because the next write
/// would exceed it.
#[test]
fn a_manifest_whose_numbers_have_no_headroom_is_refused() {
    let good = State { next_file: 9, ..State::default() };
    let forged = [
        (State { applied: (LogIndex(u64::MAX), Term(1)), ..good.clone() }, "applied index"),
        (State { applied: (LogIndex(1), Term(u64::MAX)), ..good.clone() }, "applied term"),
        (State { last_seq: SequenceNumber::MAX, ..good.clone() }, "last sequence number"),
        (State { next_file: u64::MAX, ..good }, "next file number"),
    ];
    for (state, what) in forged {
        let (env, _sim) = sim::env(1);
        let dir = options().dir;
        env.disk.create_dir_all(&dir).unwrap();
        Manifest::new(Arc::clone(&env.disk), dir).rotate(7, &state).unwrap();
        let error = Engine::open(&env, options()).map(|_| ()).unwrap_err();
        let text = error.to_string();
        assert!(matches!(error, EngineError::Corrupt { .. }) && text.contains(what), "{text}");
    }
}

/// An open on a full disk removes unfinished files first, because the new manifest needs their
/// space.
/// Guarantee: F3
#[test]
fn an_open_on_a_full_disk_first_removes_what_was_never_finished() {
    let mut rig = Rig::new(1);
    rig.write(&[("a", Some("1"))]);
    rig.flush();
    let rubbish = ["00000000000000aa.sst", "00000000000000ab.sst.tmp"];
    for name in rubbish {
        let file = rig.env.disk.open(&rig.options.dir.join(name), OpenMode::CreateNew).unwrap();
        file.write_at(0, &[7; 64 << 10]).unwrap();
    }
    rig.sim.disk.set_capacity(Some(rig.sim.disk.used_bytes()));
    rig.reopen().unwrap();
    assert_eq!(rig.engine.read_only_reason(), None);
    let files = rig.env.disk.list(&rig.options.dir).unwrap();
    assert!(files.iter().all(|file| !rubbish.contains(&file.name.as_str())), "{files:?}");
    rig.write(&[("b", Some("2"))]);
    rig.flush();
    assert_eq!(rig.scan(ScanOptions::default()).len(), 2);
}
