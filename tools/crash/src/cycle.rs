//! The loop: write, kill, recover, verify, recover again.

use super::artifact::{self, Artifact, Phase};
use super::daemon::DaemonTarget;
use super::engine::EngineTarget;
use super::ground::Ground;
use super::oracle::{Oracle, Violation};
use super::plan::{Mode, Plan};
use super::point::Point;
use super::process::{copy_dir, failed, remove_dir};
use super::target::{End, Ending, Target};
use super::workload::{Content, Workload, digest};
use super::{RunOptions, TargetKind, sys};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The target of `kind` on `ground`; `scratch` takes what it says on standard error.
#[must_use]
pub fn target(
    kind: TargetKind,
    settings: &RunOptions,
    ground: Rc<Ground>,
    scratch: &Path,
) -> Box<dyn Target> {
    let (workload, plant) = (workload(settings), settings.plant);
    let planted = settings.planted.clone();
    let stderr = scratch.join(format!("{}.stderr", kind.name()));
    match kind {
        TargetKind::Engine => Box::new(EngineTarget { workload, ground, stderr, plant, planted }),
        TargetKind::Daemon => {
            let beachd = settings.beachd.clone();
            Box::new(DaemonTarget { workload, ground, stderr, beachd, plant, planted })
        }
    }
}

/// What `kind` must preserve in a crash of this mode.
fn oracle(kind: TargetKind, settings: &RunOptions) -> Oracle {
    match (kind, settings.mode) {
        (TargetKind::Engine, Mode::Power) => Oracle::of_unsynced(workload(settings)),
        _ => Oracle::new(workload(settings)),
    }
}

const fn workload(settings: &RunOptions) -> Workload {
    let RunOptions { seed, writers, keys_per_writer, .. } = *settings;
    Workload { seed, writers, keys_per_writer }
}

/// Recovers twice and compares: with the oracle, and with itself.
pub fn verify(
    target: &mut dyn Target,
    oracle: &mut Oracle,
    ending: Ending,
) -> Result<Content, Vec<Violation>> {
    let first = target.recover(Ending::Kill).map_err(|v| vec![v])?;
    oracle.verify(&first)?;
    let second = target.recover(ending).map_err(|v| vec![v])?;
    if first != second {
        let hex = |content| format!("{:016x}", digest(content));
        let mut violations =
            vec![Violation::RecoveriesDiffer { first: hex(&first), second: hex(&second) }];
        // Names the keys, unless the difference is one that the oracle cannot see.
        violations.extend(oracle.verify(&second).err().unwrap_or_default());
        return Err(violations);
    }
    Ok(second)
}

/// All checks of a cycle. `files` is a copy of what its crash left.
fn verify_cycle(
    target: &mut dyn Target,
    oracle: &mut Oracle,
    files: &Path,
    cycle: u64,
) -> Result<Content, Vec<Violation>> {
    let content = verify(target, oracle, Ending::of_cycle(cycle))?;
    target.audit(files, &content, cycle).map_err(|v| vec![v])?;
    Ok(content)
}

/// What became of a run.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Summary {
    /// Cycles that went well.
    pub passed: u64,
    /// Cycles that did not; a target stops at its first. And points that were planned often and
    /// never reached.
    pub failed: u64,
    /// Operations that were acknowledged.
    pub acknowledged: u64,
    /// The artifacts of the failures.
    pub artifacts: Vec<PathBuf>,
    /// For each point that was planned, by the target's name: how often, and how often it was
    /// reached.
    pub points: BTreeMap<(&'static str, Point), (u64, u64)>,
    /// A signal stopped it before its last cycle.
    pub stopped: bool,
}

/// Runs all cycles of all targets in `dir`; reports progress on standard error.
pub fn run(settings: &RunOptions, dir: &Path) -> Result<Summary, Violation> {
    let mut summary = Summary::default();
    for &kind in &settings.targets {
        run_target(settings, kind, dir, &mut summary)?;
    }
    for ((target, point), (planned, reached)) in &summary.points {
        eprintln!("{target} {point}: reached in {reached} of {planned} cycles");
    }
    for (target, point) in never_reached(&summary.points) {
        summary.failed += 1;
        eprintln!(
            "{point} FAILED: the {target} never reached this point, so no crash there was tested"
        );
        eprintln!("beach-crash run --seed {} --target {target} --at {point}", settings.seed);
    }
    eprintln!("{} operations acknowledged", summary.acknowledged);
    Ok(summary)
}

/// Points that were planned too often for it to be luck that none was reached.
fn never_reached(
    points: &BTreeMap<(&'static str, Point), (u64, u64)>,
) -> impl Iterator<Item = (&'static str, Point)> {
    let never = points.iter().filter(|(_, (planned, reached))| *planned >= 10 && *reached == 0);
    never.map(|(point, _)| *point)
}

fn run_target(
    settings: &RunOptions,
    kind: TargetKind,
    dir: &Path,
    summary: &mut Summary,
) -> Result<(), Violation> {
    let io_failed = |e: std::io::Error| failed(format!("{}: {e}", dir.display()));
    let before = dir.join(format!("{}-before-recovery", kind.name()));
    // The oracle starts from nothing, and so must the files.
    let ground = Rc::new(Ground::new(dir, kind.name(), settings.mode, settings.file_system)?);
    let mut target = target(kind, settings, Rc::clone(&ground), dir);
    let mut oracle = oracle(kind, settings);
    for cycle in 0..settings.cycles {
        if sys::is_asked_to_stop() {
            summary.stopped = true;
            break;
        }
        let plan = Plan::of_cycle(settings, kind, cycle);
        let acked_before = oracle.acknowledged();
        let mut phase = Phase::Run;
        let mut expected = oracle.clone();
        let outcome = target.write_until_killed(&mut oracle, plan).map_err(|v| vec![v]);
        copy_dir(ground.data(), &before).map_err(io_failed)?;
        let in_flight = oracle.in_flight();
        let outcome = outcome.and_then(|end| {
            if let Some((point, _)) = plan.point() {
                let (planned, reached) = summary.points.entry((kind.name(), point)).or_default();
                *planned += 1;
                *reached += u64::from(end == End::AtPoint);
            }
            phase = Phase::Recovery;
            if plan.mode == Mode::Kill {
                oracle.power_stayed();
            }
            expected = oracle.clone();
            verify_cycle(&mut *target, &mut oracle, &before, cycle)
        });
        match outcome {
            Ok(content) => {
                summary.passed += 1;
                let acks = oracle.acknowledged() - acked_before;
                eprintln!(
                    "{} cycle {}/{}: {plan}, {acks} acknowledged, {in_flight} in flight, {} keys, digest {:016x}",
                    kind.name(),
                    cycle + 1,
                    settings.cycles,
                    content.len(),
                    digest(&content)
                );
            }
            Err(violations) => {
                summary.failed += 1;
                let artifact =
                    Artifact::new(settings, kind, cycle, plan, phase, expected, violations);
                summary.artifacts.push(artifact.save(dir, &before).map_err(io_failed)?);
                break;
            }
        }
    }
    summary.acknowledged += oracle.acknowledged();
    remove_dir(&before).map_err(io_failed)
}

/// Judges an artifact again: its files when the failure was in a recovery, its seed when it was in
/// the run.
pub fn replay(path: &Path, dir: &Path) -> Result<Summary, Violation> {
    let artifact = artifact::load(path)?;
    artifact.print();
    if artifact.phase == Phase::Run {
        eprintln!(
            "the failure happened before the crash: running the same cycles again, which may not repeat it"
        );
        let cycles = artifact.cycle + 1;
        let settings = RunOptions { cycles, targets: vec![artifact.target], ..artifact.settings };
        return run(&settings, dir);
    }
    let RunOptions { mode, file_system, .. } = artifact.settings;
    let ground = Rc::new(Ground::new(dir, "replay", mode, file_system)?);
    let files = path.parent().unwrap_or(Path::new(".")).join(&artifact.files);
    ground.fill(&files)?;
    let mut target = target(artifact.target, &artifact.settings, ground, dir);
    judge(&mut *target, &artifact, path)
}

/// Judges the files of the artifact at `path`, which `target` has, as its cycle did.
fn judge(target: &mut dyn Target, artifact: &Artifact, path: &Path) -> Result<Summary, Violation> {
    let files = path.with_file_name(&artifact.files);
    match verify_cycle(target, &mut artifact.oracle.clone(), &files, artifact.cycle) {
        Err(violations) => {
            violations.iter().for_each(|v| eprintln!("{v}"));
            Ok(Summary { failed: 1, artifacts: vec![path.into()], ..Summary::default() })
        }
        Ok(_) if artifact.plan.mode != artifact.settings.mode => {
            // Only the process was killed, then it recovered, and then the power failed.
            let what = "cannot repeat the failure: the saved files recover without errors, but lack the data \
                        that was only in the page cache";
            Err(Violation::NotHere { what: what.into() })
        }
        Ok(content) => {
            eprintln!("the saved files recover without errors now: {} keys", content.len());
            Ok(Summary { passed: 1, ..Summary::default() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::When;
    use crate::power::FileSystem;
    use crate::process::Process;
    use crate::target::{PATIENCE, feed_and_kill};
    use std::sync::mpsc::channel;
    use std::time::Duration;

    const WORKLOAD: Workload = Workload { seed: 9, writers: 1, keys_per_writer: 10 };

    /// A target whose recoveries show what the test says, and how they were left.
    struct Scripted(Vec<Content>, Vec<Ending>);

    impl Target for Scripted {
        fn write_until_killed(&mut self, _: &mut Oracle, _: Plan) -> Result<End, Violation> {
            Ok(End::Killed)
        }
        fn recover(&mut self, ending: Ending) -> Result<Content, Violation> {
            self.1.push(ending);
            Ok(self.0.remove(0))
        }
    }

    /// The oracle with one operation in flight, and the contents without and with it.
    fn one_in_flight() -> (Oracle, Content, Content) {
        let mut oracle = Oracle::new(WORKLOAD);
        oracle.begin(0, 1).expect("in turn");
        let mut with = Content::new();
        for (key, value) in WORKLOAD.operation(0, 1).changes {
            match value {
                Some(value) => with.insert(key, value),
                None => with.remove(&key),
            };
        }
        assert!(!with.is_empty(), "choose a seed whose first operation puts something");
        (oracle, Content::new(), with)
    }

    #[test]
    fn a_second_recovery_that_differs_is_caught_both_ways() {
        let (oracle, without, with) = one_in_flight();
        for (first, second) in [(&without, &with), (&with, &without)] {
            let mut target = Scripted(vec![first.clone(), second.clone()], Vec::new());
            let outcome = verify(&mut target, &mut oracle.clone(), Ending::Kill);
            let violations = outcome.expect_err("they differ");
            assert!(matches!(violations[0], Violation::RecoveriesDiffer { .. }), "{violations:?}");
            assert!(violations.len() > 1, "the keys are named");
        }
        let mut target = Scripted(vec![with.clone(), with.clone()], Vec::new());
        assert_eq!(verify(&mut target, &mut oracle.clone(), Ending::Kill), Ok(with));
    }

    /// Of the second cycle of a run in this mode, whose process was killed with one operation in
    /// flight.
    fn artifact_of(mode: Mode) -> Artifact {
        let settings = RunOptions { seed: 1, cycles: 2, mode, ..RunOptions::default() };
        let (oracle, ..) = one_in_flight();
        let plan = Plan { mode: Mode::Kill, when: When::WhileStarting { after_us: 5 } };
        let violations = vec![failed("it broke")];
        let (target, phase) = (TargetKind::Engine, Phase::Recovery);
        Artifact::new(&settings, target, 1, plan, phase, oracle, violations)
    }

    #[test]
    fn files_are_judged_as_in_their_cycle_and_not_where_they_cannot_show_it() {
        let (_, without, _) = one_in_flight();
        let mut target = Scripted(vec![without; 4], Vec::new());
        let mut replay = |mode| judge(&mut target, &artifact_of(mode), Path::new("artifact.json"));
        assert_eq!(replay(Mode::Kill).map(|summary| summary.passed), Ok(1));
        let violation = replay(Mode::Power).expect_err("only a kill");
        assert!(matches!(violation, Violation::NotHere { .. }), "{violation}");
        assert_eq!(target.1, [Ending::Kill, Ending::Close].repeat(2));
    }

    /// What becomes of a process that runs until it is killed, and says what this shell script
    /// prints.
    fn crash(script: &str, when: When, patience: Duration) -> Result<End, Violation> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let ground = Ground::new(dir.path(), "data", Mode::Kill, FileSystem::Ext4)?;
        let mut command = std::process::Command::new("sh");
        command.args(["-c", script]);
        let mut process = Process::start(command, "the script", &dir.path().join("stderr"))?;
        let (to, messages) = channel();
        let reader = process.forward_messages(to);
        let (mut oracle, plan) = (Oracle::new(WORKLOAD), Plan { mode: Mode::Kill, when });
        let end = feed_and_kill(&mut process, &ground, &messages, &mut oracle, plan, patience);
        drop(process);
        reader.join().expect("it ends with the pipe");
        end
    }

    const FIVE_ACKS: When = When::AfterAcks { acks: 5, then_us: 0 };

    #[test]
    fn a_database_that_runs_and_takes_no_writes_fails() {
        let refused = "echo ready; echo begin 0 1; echo refused 0 1 read-only;";
        let soon = Duration::from_millis(500);
        // Its writers wait for an answer, or have given up.
        for then in ["exec sleep 600", "exec sleep 600 >&-"] {
            let outcome = crash(&format!("{refused} {then}"), FIVE_ACKS, soon);
            let violation = outcome.expect_err("nothing was acknowledged").to_string();
            assert!(violation.contains("accepts no writes"), "{violation}");
        }
    }

    #[test]
    fn one_that_is_killed_in_its_start_or_is_slower_than_the_plan_passes() {
        let starting = When::WhileStarting { after_us: 500 };
        assert_eq!(crash("exec sleep 600", starting, PATIENCE), Ok(End::Killed));
        let one_a_second =
            "echo ready; n=0; while sleep 1; do n=$((n + 1)); echo begin 0 $n; echo ack 0 $n; done";
        assert_eq!(crash(one_a_second, FIVE_ACKS, PATIENCE), Ok(End::Killed));
    }

    #[test]
    fn a_point_that_is_planned_often_and_never_reached_is_a_failure() {
        let points = BTreeMap::from([
            (("engine", Point::WalAfterSync), (10, 10)),
            (("daemon", Point::WalAfterSync), (10, 0)),
            (("daemon", Point::WalAfterAppend), (9, 0)),
            (("daemon", Point::WalAfterRename), (40, 1)),
        ]);
        assert_eq!(never_reached(&points).collect::<Vec<_>>(), [("daemon", Point::WalAfterSync)]);
    }

    #[test]
    fn an_artifact_keeps_the_files_and_the_oracle() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let files = dir.path().join("before");
        std::fs::create_dir_all(files.join("wal")).expect("mkdir");
        let mut segment = vec![0; 200_000];
        segment[150_000] = 7;
        std::fs::write(files.join("wal/1.wal"), &segment).expect("write");
        let artifact = artifact_of(Mode::Kill);
        let path = artifact.save(dir.path(), &files).expect("saved");
        assert_eq!(artifact::load(&path), Ok(artifact));
        let copy = path.parent().expect("a directory").join("files/wal/1.wal");
        assert_eq!(std::fs::read(copy).expect("copied"), segment, "holes read as zeros");
    }
}
