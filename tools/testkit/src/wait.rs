//! How tests wait: for a condition, unless the passing time is itself their input.

use std::fmt::Display;
use std::thread;
use std::time::{Duration, Instant};

/// How long a test waits for anything. It is generous, because machines stall, and an election or a
/// restart waits for several syncs in a row.
pub const PATIENCE: Duration = Duration::from_secs(60);

const SHORTEST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(20);

/// Polls `done`, and returns whether it became true. The last poll begins after `limit`, so a stall
/// of this thread cannot cause a timeout.
pub fn happens_within(limit: Duration, done: &mut dyn FnMut() -> bool) -> bool {
    let begin = Instant::now();
    loop {
        let waited = begin.elapsed();
        if done() {
            return true;
        }
        if waited >= limit {
            return false;
        }
        thread::sleep((waited / 8).clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
    }
}

/// Waits until `done`. Panics with `what` after [`PATIENCE`].
#[track_caller]
pub fn wait_until(what: &str, mut done: impl FnMut() -> bool) {
    assert!(happens_within(PATIENCE, &mut done), "{what} does not happen");
}

/// Waits until `probe` succeeds, and returns its value. Panics with `what` and the last error after
/// [`PATIENCE`].
#[track_caller]
pub fn wait_for<T, E: Display>(what: &str, mut probe: impl FnMut() -> Result<T, E>) -> T {
    let mut last = None;
    happens_within(PATIENCE, &mut || last.insert(probe()).is_ok());
    match last.expect("at least one poll") {
        Ok(value) => value,
        Err(error) => panic!("{what} does not happen: {error}"),
    }
}

/// Sleeps where time is the test's input: a TTL, the length of a fault, the pace of a client, or a
/// period in which nothing may happen. Never use it to wait for an event.
pub fn let_time_pass(time: Duration) {
    thread::sleep(time);
}

#[test]
fn only_this_file_sleeps() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
    let sleeps =
        |line: &str| line.contains("::sleep") || (line.contains("::{") && line.contains("sleep"));

    let mut found = Vec::new();
    for file in ["tests", "tools", "loadgen"].iter().flat_map(|dir| crate::files(&root.join(dir))) {
        let name = file.strip_prefix(root).unwrap().to_string_lossy();
        let is_test = name.contains("tests/") || name.contains("testkit/");
        if !is_test || !name.ends_with(".rs") || name.contains("/target/") {
            continue;
        }
        if std::fs::read_to_string(&file).unwrap().lines().any(sleeps) {
            found.push(name.into_owned());
        }
    }
    assert_eq!(found, ["tools/testkit/src/wait.rs"], "use `wait_until` or `let_time_pass`");
}
