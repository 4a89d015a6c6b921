//! The audit file itself: its size, its rotation, and disks that are full or blocked.

use super::{briefs, lines, parse, place, start, stop, text};
use nix::sys::stat::Mode;
use serde_json::Value;
use std::fs::{self, File, Permissions};
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use testkit::small_disk::SmallDisk;
use testkit::{Daemon, metric, netcat, or_skip, ready_field, wait_until};

const DROPPED: &str = "beachd_audit_lines_dropped_total{kind=\"action\"}";

pub fn assert_private(file: &Path) {
    assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
}

/// Deletes keys of 8,000 bytes, which begin with their numbers.
fn delete_long_keys(daemon: &Daemon, count: usize) {
    let mut wire = daemon.connect();
    for n in 0..count {
        wire.patiently(|wire| wire.delete(format!("{n:<8000}").as_bytes())).written();
    }
}

/// The numbers of the applied deletes that have lines, and of the actions that are reported as
/// dropped.
fn written_and_dropped(lines: &[Value]) -> (u64, u64) {
    let written = lines.iter().filter(|it| it["operation"] == "delete" && it["outcome"] == "ok");
    (written.count() as u64, lines.iter().filter_map(|line| line["actions"].as_u64()).sum())
}

#[test]
fn sighup_reopens_the_file() {
    let (_dir, file) = place();
    fs::write(&file, "").unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    let daemon = start(&file, &[]);
    daemon.connect().delete(b"before").written();
    wait_until("the first line", || lines(&file).len() == 1);
    let moved = file.with_extension("old");
    fs::rename(&file, &moved).unwrap();
    daemon.signal("HUP");
    wait_until("the new file", || file.exists());
    daemon.connect().delete(b"after").written();
    stop(daemon);

    assert_eq!(briefs(&moved), ["delete delete:before ok"]);
    assert_eq!(briefs(&file), ["delete delete:after ok"]);
    assert_private(&moved);
    assert_private(&file);
}

#[test]
fn size_is_bounded_and_the_newest_lines_remain() {
    let (_dir, file) = place();
    let daemon = start(&file, &["--audit-log-size", "1MiB"]);
    delete_long_keys(&daemon, 400);
    stop(daemon);

    let files = [file.with_added_extension("1"), file];
    for file in &files {
        assert!(fs::metadata(file).unwrap().len() <= 1 << 20);
        assert_private(file);
    }
    let number = |line: Value| line["keys"][0]["key"].as_str()?.trim().parse::<usize>().ok();
    let numbers: Vec<usize> =
        files.iter().flat_map(|file| lines(file)).filter_map(number).collect();
    assert!(numbers.len() > 100, "{numbers:?}");
    assert_eq!(numbers, Vec::from_iter(400 - numbers.len()..400));
}

#[test]
fn blocked_file_drops_and_counts_lines() {
    let (_dir, file) = place();
    nix::unistd::mkfifo(&file, Mode::S_IRWXU).unwrap();
    // The open of a pipe blocks until it has a reader.
    let daemon = start(&file, &["--request-memory", "32MiB"]);
    delete_long_keys(&daemon, 300);
    let dropped = metric(&daemon, DROPPED) as u64;
    assert!(dropped > 0);

    let mut pipe = File::open(&file).unwrap();
    let reader = std::thread::spawn(move || {
        let mut text = String::new();
        pipe.read_to_string(&mut text).map(|_| text)
    });
    stop(daemon);
    let lines = parse(&reader.join().unwrap().unwrap());
    assert_eq!(written_and_dropped(&lines), (300 - dropped, dropped));
}

#[test]
fn blocked_file_does_not_prevent_the_stop() {
    let (_dir, file) = place();
    nix::unistd::mkfifo(&file, Mode::S_IRWXU).unwrap();
    let _unread = File::options().read(true).write(true).open(&file).unwrap();
    let daemon = start(&file, &[]);
    // Their lines exceed the buffer of the pipe.
    delete_long_keys(&daemon, 150);
    stop(daemon);
}

#[test]
fn full_disk_drops_and_counts_lines() {
    let (dir, _) = place();
    let Some(disk) = or_skip(SmallDisk::in_memory(&dir.path().join("small"), 4)) else { return };
    let wrap = disk.wrap();
    let wrap: Vec<&str> = wrap.iter().map(String::as_str).collect();
    // The remaining MiB takes about 125 of the lines.
    disk.fill(1 << 20);
    let inside = disk.at().join("audit.log");
    let daemon =
        Daemon::start_under(&wrap, &dir.path().join("data"), &["--audit-log", text(&inside)]);
    delete_long_keys(&daemon, 200);
    wait_until("lines are dropped", || metric(&daemon, DROPPED) > 0.0);

    disk.empty();
    let file = disk.outside("audit.log");
    daemon.connect().delete(b"after").written();
    stop(daemon);
    let (written, dropped) = written_and_dropped(&lines(&file));
    assert_eq!(written + dropped, 201);
    assert!(briefs(&file).contains(&"delete delete:after ok".to_owned()));
}

#[test]
#[cfg(target_os = "linux")]
fn failing_device_drops_and_counts_lines() {
    let (dir, _) = place();
    let mut daemon = Daemon::start(&dir.path().join("data"), &["--audit-log", "/dev/full"]);
    delete_long_keys(&daemon, 10);
    wait_until("all lines are dropped", || metric(&daemon, DROPPED) == 10.0);
    wait_until("the log has the cause", || daemon.log().contains("No space left"));
    daemon.assert_well();
}

#[test]
fn stdout_gets_the_lines() {
    let (dir, _) = place();
    let mut command = testkit::command(&[], &dir.path().join("data"), &["--audit-log", "stdout"]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    let mut ready = String::new();
    output.read_line(&mut ready).unwrap();
    netcat(ready_field(&ready, "listen").unwrap().parse().unwrap(), b"DEL k\n");
    testkit::signal(&child, libc::SIGTERM);
    assert!(child.wait().unwrap().success());

    let mut rest = String::new();
    output.read_to_string(&mut rest).unwrap();
    assert_eq!(parse(&rest).iter().map(super::brief).collect::<Vec<_>>(), ["delete delete:k ok"]);
}

#[test]
fn wrong_path_prevents_the_start() {
    let (dir, _) = place();
    let [data, file] = ["data", "missing/audit.log"].map(|name| dir.path().join(name));
    let (code, error) = testkit::refused(&data, &["--audit-log", text(&file)]);
    assert_eq!(code, Some(1));
    assert!(error.contains("cannot open the audit file") && !data.exists(), "{error}");
}
