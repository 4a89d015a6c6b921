//! `beach-crash` as people run it: it passes on the real thing, finds planted bugs, and replays
//! what it found. Some tests also need `beachd`, which `cargo test --workspace` builds.

#![expect(clippy::disallowed_methods, reason = "a test that starts a program and reads its files")]

use beachdb_env::sim::SimRandom;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use testkit::cluster::Cluster;
use testkit::{Ability, program, skip};

fn beach_crash(args: &[&str]) -> Output {
    program(env!("CARGO_BIN_EXE_beach-crash")).args(args).output().expect("start beach-crash")
}

fn text(output: &Output) -> String {
    let (out, err) = (&output.stdout, &output.stderr);
    format!("{}\n{}", String::from_utf8_lossy(err), String::from_utf8_lossy(out))
}

fn last_line(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).lines().last().unwrap_or_default().to_string()
}

#[test]
#[ignore = "long"]
fn the_engine_keeps_its_promises_when_it_is_killed() {
    let output = beach_crash(&["run", "--target", "engine", "--cycles", "12", "--seed", "11"]);
    assert!(output.status.success(), "{}", text(&output));
    assert_eq!(last_line(&output), "12 passed, 0 failed");
}

#[test]
#[ignore = "long"]
fn the_daemon_keeps_its_promises_when_it_is_killed() {
    let beachd = testkit::beachd_program().to_str().expect("UTF-8");
    let run = ["run", "--target", "daemon", "--cycles", "5", "--seed", "11", "--beachd", beachd];
    let output = beach_crash(&run);
    assert!(output.status.success(), "{}", text(&output));
    assert_eq!(last_line(&output), "5 passed, 0 failed");
}

/// Plants a bug, sees it found, and replays the artifact.
fn planted_bug_is_found(bug: &str, wanted: &str) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path().to_str().expect("UTF-8");
    // It ends with the first failure, which comes soon.
    let run = [
        "run", "--target", "engine", "--cycles", "400", "--seed", "3", "--dir", dir, "--plant", bug,
    ];
    let output = beach_crash(&run);
    let report = text(&output);
    assert_eq!(output.status.code(), Some(1), "{report}");
    assert!(report.contains(wanted), "{report}");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let lines: Vec<&str> = stdout.lines().collect();
    assert!(lines[0].ends_with(" passed, 1 failed"), "{stdout}");
    let artifact =
        PathBuf::from(lines[1].strip_prefix("beach-crash replay ").expect("the command"));
    let replay = beach_crash(&["replay", artifact.to_str().expect("UTF-8")]);
    assert_eq!(replay.status.code(), Some(1), "{}", text(&replay));
    assert!(text(&replay).contains(wanted), "{}", text(&replay));
    assert!(text(&replay).contains("0 passed, 1 failed"), "{}", text(&replay));
}

#[test]
fn an_acknowledgement_before_the_write_is_found_and_replayed() {
    // A lost delete is a key that "must not exist; found", any other change one "which was
    // acknowledged; found".
    planted_bug_is_found("early-ack", "; found ");
}

#[test]
fn a_batch_written_in_pieces_is_found_and_replayed() {
    planted_bug_is_found("split-batch", "torn: operation");
}

#[test]
#[ignore = "long"]
fn it_is_killed_at_the_points_that_are_asked_for() {
    let points = text(&beach_crash(&["points"]));
    assert!(points.contains("\nflush_after_publish ") && points.contains("\nwal_after_sync "));
    let run = ["run", "--target", "engine", "--cycles", "3", "--seed", "2"];
    // This point comes before the process is ready, and so before the two seconds that a cycle
    // has for its writes. How many flushes fit in that time depends on the disk.
    for (point, result) in [
        ("current_after_rename", "reached in 3 of 3 cycles"),
        ("flush_after_publish", " of 3 cycles"),
    ] {
        let output = beach_crash(&[&run[..], &["--at", point]].concat());
        let said = text(&output);
        let is_reported = said.lines().any(|line| line.contains(point) && line.ends_with(result));
        assert!(output.status.success() && is_reported, "{said}");
    }
    let output = beach_crash(&["run", "--at", "snapshot_mid_install"]);
    assert_eq!(output.status.code(), Some(2), "{}", text(&output));
}

/// `BEACH_SEED` picks other moments of each step; with `BEACH_SNAPSHOT_ROUNDS` it is done again
/// with the seeds that follow (`scripts/nightly.sh kill`).
#[test]
#[ignore = "long"]
fn a_follower_that_is_killed_at_each_step_of_a_snapshot_catches_up() {
    let set =
        |name: &str| std::env::var(name).map_or(1_u64, |text| text.parse().expect("a number"));
    let first = set("BEACH_SEED");
    for seed in first..first + set("BEACH_SNAPSHOT_ROUNDS") {
        eprintln!("BEACH_SEED={seed}");
        kill_at_each_step_of_a_snapshot(&mut SimRandom::new(seed));
    }
}

fn kill_at_each_step_of_a_snapshot(random: &mut SimRandom) {
    let mut cluster = Cluster::prepared(3);
    cluster.args = ["--memtable-size", "1MiB"].map(String::from).to_vec();
    cluster.form();
    cluster.kill(3);
    cluster.outgrow();
    // The snapshot has more than 32 chunks of 1 MiB. It is sent as soon as the log has released a
    // segment, which may be during the load.
    let steps = [
        ("snapshot_mid_table", 1 + random.below(32)),
        ("snapshot_mid_install", 1 + random.below(2)),
        ("snapshot_after_install", 1),
    ];
    for (point, pass) in steps {
        let pass = pass.to_string();
        let program = env!("CARGO_BIN_EXE_beach-crash");
        let wrap = [program, "daemon", "--at", point, "--pass", &pass, "--"];
        cluster.nodes[2].wrap = wrap.map(String::from).to_vec();
        cluster.spawn(3);
        let daemon = cluster.nodes[2].daemon.as_mut().expect("it was started");
        // A slow disk takes its time for all the tables.
        let status = (0..4).find_map(|_| daemon.wait());
        let status = status.unwrap_or_else(|| panic!("{point} is not reached, pass {pass}"));
        assert_eq!(status.signal(), Some(9), "{point}, pass {pass}: {}", daemon.log());
    }
    cluster.nodes[2].wrap.clear();
    cluster.spawn(3);
    cluster.wait_ready(&[3]);
    cluster.settle();
    let (installed, expected) = (cluster.dump(3), cluster.dump(cluster.leader()));
    assert_eq!(installed.len(), 1_400);
    let wrong = installed.iter().zip(&expected).find(|(found, expected)| found != expected);
    let wrong = wrong.map(|(found, expected)| (&found.key, &expected.key));
    assert_eq!((wrong, installed.len()), (None, expected.len()), "node 3 and its leader differ");
}

/// A run whose power fails; `None` where that cannot be, which it must say.
fn without_power(args: &[&str]) -> Option<Output> {
    let output = beach_crash(&[&["run", "--mode", "power"], args].concat());
    if output.status.code() != Some(3) {
        return Some(output);
    }
    let why = text(&output);
    assert!(why.contains("run it as root") && !why.contains("passed"), "{why}");
    skip(Ability::LoopDevices, why.trim_end());
    None
}

#[test]
fn what_is_missing_for_power_mode_is_no_failure_and_a_failure_is_not_called_missing() {
    let run = |path: &str| {
        let mut run = program(env!("CARGO_BIN_EXE_beach-crash"));
        run.args(["run", "--mode", "power", "--cycles", "0"]).env("PATH", path);
        run.output().expect("start beach-crash")
    };
    let without_tools = run("/nowhere");
    assert_eq!(without_tools.status.code(), Some(3), "{}", text(&without_tools));
    if without_power(&["--cycles", "0"]).is_none() {
        return;
    }
    // Here it makes no file system, and does not say so.
    let dir = tempfile::tempdir().expect("a temporary directory");
    std::os::unix::fs::symlink("/bin/true", dir.path().join("mkfs.ext4")).expect("a link");
    let path = std::env::var("PATH").expect("there is one");
    let without_file_system = run(&format!("{}:{path}", dir.path().display()));
    let report = text(&without_file_system);
    assert_eq!(without_file_system.status.code(), Some(1), "{report}");
    assert!(report.contains("failed: mount: "), "{report}");
}

/// The images below `dir` that are loop devices.
fn loop_devices(dir: &Path) -> Vec<String> {
    let devices = std::fs::read_dir("/sys/block").into_iter().flatten().map_while(Result::ok);
    let image = |device: std::fs::DirEntry| {
        std::fs::read_to_string(device.path().join("loop/backing_file")).ok()
    };
    let below = |image: &String| image.starts_with(dir.to_str().expect("UTF-8"));
    devices.filter_map(image).filter(below).collect()
}

#[test]
#[ignore = "long"]
fn without_power_it_keeps_what_was_synced_and_the_machine_is_as_before() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let at = dir.path().to_str().expect("UTF-8");
    let args = ["--target", "engine", "--cycles", "4", "--seed", "11", "--dir", at];
    let Some(output) = without_power(&args) else { return };
    assert!(output.status.success(), "{}", text(&output));
    assert_eq!(last_line(&output), "4 passed, 0 failed");
    assert!(text(&output).contains(": power failure "), "{}", text(&output));
    testkit::wait_until("the loop device goes", || loop_devices(dir.path()).is_empty());
}

/// Ctrl-C ends it after the cycle, and SIGKILL at once: either way the kernel takes file system and
/// processes along.
#[test]
#[ignore = "long"]
fn whatever_ends_a_run_it_leaves_no_file_system_and_no_process() {
    for signal in ["INT", "KILL"] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let at = dir.path().to_str().expect("UTF-8");
        let mut run = program(env!("CARGO_BIN_EXE_beach-crash"))
            .args(["run", "--mode", "power", "--target", "engine", "--seed", "11", "--dir", at])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("start beach-crash");
        let stderr = BufReader::new(run.stderr.take().expect("piped"));
        let (mut lines, mut said) = (stderr.lines().map_while(Result::ok), Vec::new());
        let mut heard = lines.by_ref().inspect(|line| said.push(line.clone()));
        if !heard.any(|line| line.contains("cycle 1/100")) {
            let ended = run.wait().expect("our child");
            assert_eq!(ended.code(), Some(3), "{said:?}");
            return skip(Ability::LoopDevices, said.join(" "));
        }
        // There is none while the file system is mounted again.
        testkit::wait_until("a loop device", || loop_devices(dir.path()).len() == 1);
        let pid = run.id().to_string();
        assert!(Command::new("kill").args(["-s", signal, &pid]).status().expect("kill").success());
        let rest: Vec<String> = lines.collect();
        let output = run.wait_with_output().expect("our child");
        if signal == "INT" {
            assert!(last_line(&output).ends_with(" passed, 0 failed"), "{rest:?}");
            assert!(rest.iter().any(|line| line.contains("stopped by a signal")), "{rest:?}");
        }
        testkit::wait_until("the loop device goes", || loop_devices(dir.path()).is_empty());
        let uses = |entry: &std::fs::DirEntry| {
            let words = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
            String::from_utf8_lossy(&words).contains(at)
        };
        testkit::wait_until("its processes end", || {
            !std::fs::read_dir("/proc").expect("Linux").map_while(Result::ok).any(|e| uses(&e))
        });
    }
}

#[test]
fn wrong_usage_exits_2_and_help_has_examples() {
    assert_eq!(beach_crash(&["run", "--cycles", "many"]).status.code(), Some(2));
    assert_eq!(beach_crash(&["frobnicate"]).status.code(), Some(2));
    let help = beach_crash(&["--help"]);
    assert!(help.status.success());
    assert!(text(&help).contains("Examples:"), "{}", text(&help));
    assert!(beach_crash(&["--version"]).status.success());
}

#[test]
fn a_bad_artifact_is_refused_with_its_name() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("artifact.json");
    std::fs::write(&path, b"{\"schema\": 1}").expect("write");
    let output = beach_crash(&["replay", path.to_str().expect("UTF-8")]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output).contains("artifact.json: missing field"), "{}", text(&output));
}

#[test]
fn help_fits_the_terminal() {
    testkit::help::check(env!("CARGO_BIN_EXE_beach-crash"));
}

#[test]
fn man_pages_and_completions() {
    testkit::pages::check(env!("CARGO_BIN_EXE_beach-crash"), &["beach-crash"]);
}
