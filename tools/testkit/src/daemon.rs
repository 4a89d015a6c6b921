//! [`Daemon`]: one `beachd` process, from its command line to its end.

use crate::{
    PATIENCE, Wire, beachd_program, files, happens_within, log_line, program, unique, wait_until,
};
use beachdb_base::SequenceNumber;
use beachdb_base::query::Query;
use beachdb_base::timeline::TimelineView;
use beachdb_proto::{Request, Response};
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// A running `beachd`.
pub struct Daemon {
    child: Child,
    /// The client port.
    pub listen: SocketAddr,
    /// The HTTP port.
    pub http: SocketAddr,
    /// The `ready` line.
    pub ready: String,
    log: PathBuf,
}

/// `beachd` with system-picked ports, `data`, and no setting from the environment. `wrap`: a
/// program that runs it, with its arguments.
pub fn command(wrap: &[&str], data: &Path, args: &[&str]) -> Command {
    command_of(beachd_program(), wrap, data, args)
}

/// The same with another `beachd`, perhaps of another version.
pub fn command_of(beachd: &Path, wrap: &[&str], data: &Path, args: &[&str]) -> Command {
    let mut command = match wrap.split_first() {
        Some((wrapper, rest)) => {
            let mut command = program(wrapper);
            command.args(rest).arg(beachd);
            command
        }
        None => program(beachd),
    };
    // It takes the same settings, behind it.
    command.args(args.iter().filter(|arg| **arg == "restore"));
    place_settings(&mut command, data, args);
    command.args(args.iter().filter(|arg| **arg != "restore")).stdin(Stdio::null());
    command
}

/// Adds the settings that keep a daemon apart from all others: its directory, and ports that the
/// system picks. Leaves out the settings that `args` has.
pub fn place_settings(command: &mut Command, data: &Path, args: &[&str]) {
    command.arg("--data-dir").arg(data);
    let any = "127.0.0.1:0";
    // Each daemon fills its segments with zeros, so they have the smallest size.
    let defaults =
        [["--listen", any], ["--peer-listen", any], ["--http", any], ["--segment-size", "2MiB"]];
    command.args(defaults.iter().filter(|[name, _]| !args.contains(name)).flatten());
}

/// A field of the line `beachd ready node=1 role=leader listen=127.0.0.1:7400 …`.
pub fn ready_field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let mut words = line.strip_prefix("beachd ready ")?.split_whitespace();
    words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
}

/// Runs `beachd` on `data` when it is expected not to start: its exit code and what it wrote to
/// stderr.
pub fn refused(data: &Path, args: &[&str]) -> (Option<i32>, String) {
    let mut child = command(&[], data, args)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("beachd starts");
    let mut stderr = child.stderr.take().expect("piped");
    let reader = thread::spawn(move || {
        let mut text = String::new();
        stderr.read_to_string(&mut text).map(|_| text)
    });
    let status = wait(&mut child);
    if status.is_none() {
        child.kill().expect("ours to kill");
    }
    let text = reader.join().expect("no panic").expect("stderr is text");
    assert!(status.is_some(), "beachd {args:?} kept running; it wrote:\n{text}");
    assert!(!text.contains("panicked"), "{text}");
    (status.and_then(|s| s.code()), text)
}

fn wait(child: &mut Child) -> Option<ExitStatus> {
    happens_within(PATIENCE, &mut || child.try_wait().expect("our child").is_some());
    child.try_wait().expect("our child")
}

impl Daemon {
    /// Starts on `data` and waits for the `ready` line.
    pub fn start(data: &Path, args: &[&str]) -> Self {
        Self::start_under(&[], data, args)
    }

    /// The same, run by another program.
    pub fn start_under(wrap: &[&str], data: &Path, args: &[&str]) -> Self {
        Self::try_start(wrap, data, args)
            .unwrap_or_else(|log| panic!("beachd is not ready; its log:\n{log}"))
    }

    /// The same; `Err` with the log when it ends before it is ready.
    pub fn try_start(wrap: &[&str], data: &Path, args: &[&str]) -> Result<Self, String> {
        let (log, file) = log_file(data);
        let mut child = command(wrap, data, args)
            .stdout(Stdio::piped())
            .stderr(file)
            .spawn()
            .expect("beachd starts");
        let stdout = child.stdout.take().expect("piped");
        let (send, receive) = mpsc::channel();
        thread::spawn(move || {
            let mut line = String::new();
            let read = BufReader::new(stdout).read_line(&mut line);
            // The test may have given up.
            drop(send.send(read.map(|_| line)));
        });
        let line =
            receive.recv_timeout(PATIENCE).map_or_else(|_| String::new(), |r| r.expect("text"));
        if line.is_empty() {
            child.kill().expect("ours to kill");
            child.wait().expect("our child");
            return Err(fs::read_to_string(&log).unwrap_or_default());
        }
        let field = |name: &str| {
            ready_field(&line, name).unwrap_or_else(|| panic!("no {name} in {line:?}"))
        };
        assert!(line.starts_with("beachd ready node=") && line.ends_with('\n'), "{line:?}");
        let address = |name: &str| field(name).parse().expect("an address");
        Ok(Self {
            child,
            listen: address("listen"),
            http: address("http"),
            ready: line.trim_end().to_owned(),
            log,
        })
    }

    /// Starts `command`, whose ports these are, and does not wait for it to be ready. Its `ready`
    /// line is in its log.
    pub fn spawn(mut command: Command, data: &Path, listen: SocketAddr, http: SocketAddr) -> Self {
        let (log, file) = log_file(data);
        let stdout = file.try_clone().expect("a second handle");
        let child = command.stdout(stdout).stderr(file).spawn().expect("beachd starts");
        Self { child, listen, http, ready: String::new(), log }
    }

    /// Whether it has not ended.
    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().expect("our child").is_none()
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// A new connection.
    pub fn connect(&self) -> Wire {
        Wire::connect(self.listen).expect("beachd accepts connections")
    }

    /// What it logged so far.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Resident memory in bytes.
    pub fn rss_bytes(&self) -> u64 {
        self.memory_bytes("VmRSS:")
    }

    /// The most resident memory so far, in bytes.
    pub fn peak_bytes(&self) -> u64 {
        self.memory_bytes("VmHWM:")
    }

    fn memory_bytes(&self, field: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("it runs");
        let line = status.lines().find(|l| l.starts_with(field)).expect(field);
        let kib: u64 =
            line.split_whitespace().nth(1).and_then(|n| n.parse().ok()).expect("a number");
        kib << 10
    }

    /// Sockets that it has open.
    pub fn sockets(&self) -> usize {
        let open = fs::read_dir(format!("/proc/{}/fd", self.pid())).expect("it runs");
        open.filter(|entry| {
            // It may be closed by now.
            let link = entry.as_ref().ok().and_then(|entry| fs::read_link(entry.path()).ok());
            link.is_some_and(|link| link.to_string_lossy().starts_with("socket:"))
        })
        .count()
    }

    /// User and system CPU time so far, in clock ticks (10 ms).
    pub fn cpu_ticks(&self) -> u64 {
        self.stat()[11..13].iter().map(|n| n.parse::<u64>().expect("ticks")).sum()
    }

    /// Whether `SIGSTOP` holds it. Under strace the state is in lower case.
    pub fn is_stopped(&self) -> bool {
        self.state().starts_with(['T', 't'])
    }

    /// Whether a process that nobody has waited for has ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.state().starts_with('Z')
    }

    fn state(&self) -> String {
        // Tests poll the state, and reading a file costs much less than starting `ps`.
        if cfg!(target_os = "linux") { self.stat().remove(0) } else { state_from_ps(self.pid()) }
    }

    /// `/proc/PID/stat` from the third field on, the state.
    fn stat(&self) -> Vec<String> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.pid())).expect("it runs");
        let after_name = stat.rsplit_once(')').expect("a name").1;
        after_name.split_whitespace().map(str::to_owned).collect()
    }

    /// Asserts that it still runs, never panicked, and logs as it should.
    pub fn assert_alive(&mut self) {
        assert!(
            self.child.try_wait().expect("our child").is_none(),
            "beachd died; its log:\n{}",
            self.log()
        );
        assert!(!self.log().contains("panicked"), "{}", self.log());
        assert_log_shape(&self.log());
    }

    /// The same, and that it serves a fresh client.
    pub fn assert_well(&mut self) {
        self.assert_alive();
        let mut witness = self.connect();
        witness.put_patiently(b"witness", b"sees").written();
        assert_eq!(witness.get(b"witness").as_deref(), Some(&b"sees"[..]));
    }

    /// Waits until it has flushed and compacted all that it would by itself: then its tables are
    /// those that the manifest names, and stay.
    pub fn wait_for_rest(&self, data: &Path) {
        let is_table = |path: &&PathBuf| path.extension().is_some_and(|e| e == "sst");
        wait_until("the end of flushes and compactions", || {
            let Response::Stats(stats) = self.connect().ask(&Request::Stats).response else {
                panic!("no stats");
            };
            let stats: serde_json::Value = serde_json::from_str(&stats).expect("JSON");
            let engine = &stats["engine"];
            let mut states = ["flush_state", "compaction_state"].into_iter();
            states.all(|state| engine[state] == "idle")
                && engine["frozen_memtables"] == 0
                && engine["tables"] == files(data).iter().filter(is_table).count()
        });
    }

    /// Waits for the entry that dates the last change. The log then grows only by requests.
    pub fn wait_for_time_mark(&self) {
        let snapshot = SequenceNumber::ZERO;
        let query = Request::Get { key: &Query::Timeline(snapshot).key(), snapshot };
        let mut wire = self.connect();
        wait_until("the time mark", || {
            let Response::Value { value, applied, .. } = wire.ask(&query).response else {
                panic!("no timeline");
            };
            let view: TimelineView = serde_json::from_slice(&value).expect("JSON");
            view.dated_to.is_none_or(|dated| dated == applied.0)
        });
    }

    /// SIGKILL: nothing is flushed, nothing is said.
    pub fn kill(mut self) {
        self.child.kill().expect("ours to kill");
        self.child.wait().expect("our child");
    }

    /// Sends a signal by name.
    pub fn signal(&self, name: &str) {
        let pid = self.pid().to_string();
        let sent = Command::new("kill").args(["-s", name, &pid]).status().expect("kill is there");
        assert!(sent.success());
        if name == "STOP" {
            // The process stops only when it next gets a processor.
            wait_until("the stop", || self.is_stopped() || self.has_ended());
        }
    }

    /// SIGTERM: how it ended and how long that took.
    pub fn terminate(mut self) -> (ExitStatus, Duration) {
        let begin = Instant::now();
        self.signal("TERM");
        let status = wait(&mut self.child);
        let status =
            status.unwrap_or_else(|| panic!("beachd ignores SIGTERM; its log:\n{}", self.log()));
        assert!(!self.log().contains("panicked"), "{}", self.log());
        (status, begin.elapsed())
    }

    /// Waits for it to end by itself.
    pub fn wait(&mut self) -> Option<ExitStatus> {
        wait(&mut self.child)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            // A failing test leaves no daemon behind.
            drop(self.child.kill());
            drop(self.child.wait());
        }
        if thread::panicking() {
            let log = self.log();
            let start = log.rmatch_indices('\n').nth(40).map_or(0, |(at, _)| at + 1);
            eprintln!("the end of {}:\n{}", self.log.display(), &log[start..]);
        }
    }
}

/// The state of a process, as its first letter. Further letters are flags.
fn state_from_ps(pid: u32) -> String {
    let ps = Command::new("ps").args(["-o", "state=", "-p", &pid.to_string()]).output();
    String::from_utf8_lossy(&ps.expect("ps is there").stdout).trim().to_owned()
}

/// A new file beside `data` for what a daemon says.
fn log_file(data: &Path) -> (PathBuf, fs::File) {
    let log = data.with_extension(format!("{}.log", unique()));
    let file = fs::File::create(&log).expect("the log's directory is there");
    (log, file)
}

/// Asserts that every line that `beachd` has logged has the shape of [`log_line`]. What else is on
/// stderr, a last word or half a line, counts for nothing.
pub fn assert_log_shape(stderr: &str) {
    let whole = stderr.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    for line in whole.filter(|line| line.starts_with('[') && line.contains(" beachd")) {
        let said = line.split_once("] ").map_or("", |(_, said)| said);
        assert_eq!(log_line::check(said), Ok(()), "{line}");
    }
}

#[test]
fn ps_shows_stopped_and_ended_processes() {
    let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    for (signal, state) in [(nix::libc::SIGSTOP, 'T'), (nix::libc::SIGKILL, 'Z')] {
        assert!(!state_from_ps(child.id()).starts_with(state));
        crate::signal(&child, signal);
        wait_until("the new state", || state_from_ps(child.id()).starts_with(state));
    }
    child.wait().unwrap();
}
