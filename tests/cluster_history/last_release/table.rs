//! Runs the rows of `table.txt`, which explains its own format.

use crate::upgrade::repository;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::thread;
use testkit::{Daemon, PATIENCE, happens_within, reserve_address};

const FUNCTIONS: &str = r#"
    ctl() { beachctl --timeout 30s "$@"; }
    put() { ctl put tide high "$@"; }
    get() { [ "$(ctl get tide "$@")" = high ]; }
    certs() { bash "$REPOSITORY/scripts/certs.sh" .; }
"#;

/// Runs each row with both programs, and returns the results that differ from the table.
pub fn compare(old: &Path, new: &Path) -> Vec<String> {
    let table = include_str!("table.txt").replace("\\\n", "");
    let rows: Vec<&str> = table.split("\n= ").skip(1).collect();
    assert!(!rows.is_empty(), "the table has no rows");

    let run_rows = |build: &str, first: &Path, later: &Path| {
        let mut failures = Vec::new();
        for row in &rows {
            let mut lines = row.split(['\n', ';']).map(str::trim).filter(|line| !line.is_empty());
            let name = lines.next().expect("a name");
            if let Err(error) = Lab::new(first, later).run(lines, old) {
                failures.push(format!("{name}, with {build}: {error}"));
            }
        }
        failures
    };
    thread::scope(|scope| {
        let runs = [
            scope.spawn(|| run_rows("the release", old, old)),
            scope.spawn(|| run_rows("this build", new, new)),
            scope.spawn(|| run_rows("an upgrade", old, new)),
        ];
        runs.into_iter().flat_map(|run| run.join().expect("no panic")).collect()
    })
}

/// The processes, ports, and directory of one row.
struct Lab<'a> {
    /// The `beachd` of the next step, which has its `beachctl` beside it.
    program: &'a Path,
    /// The `beachd` after the first stop.
    later: &'a Path,
    variables: Vec<(String, String)>,
    /// The running nodes, each with its command.
    nodes: BTreeMap<&'a str, (Daemon, &'a str)>,
    dir: tempfile::TempDir,
}

impl<'a> Lab<'a> {
    fn new(program: &'a Path, later: &'a Path) -> Self {
        let mut variables = Vec::new();
        for n in 1..=3 {
            let (client, peer) = (reserve_address().to_string(), reserve_address().to_string());
            let own = format!("--listen {client} --peer-listen {peer} --http off");
            let etcd = format!(
                "--listen-client-urls http://{client} --advertise-client-urls http://{client} \
                 --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer}"
            );
            if n == 1 {
                let names = ["BEACHCTL_ENDPOINTS", "ETCDCTL_ENDPOINTS"];
                variables.extend(names.map(|name| (name.to_owned(), client.clone())));
            }
            let values = [("C", client), ("P", peer), ("B", own), ("E", etcd)];
            variables.extend(values.map(|(name, value)| (format!("{name}{n}"), value)));
        }
        let dir = tempfile::tempdir().expect("a directory");
        Self { program, later, variables, nodes: BTreeMap::new(), dir }
    }

    fn run(mut self, steps: impl Iterator<Item = &'a str>, release: &Path) -> Result<(), String> {
        for line in steps {
            let (step, refusal) = line.split_once(" # the release: ").unwrap_or((line, ""));
            let result = self.step(step);
            let must_fail = !refusal.is_empty() && self.program == release;
            match result {
                Ok(()) if must_fail => return Err(format!("`{step}` succeeded unexpectedly")),
                Ok(()) => {}
                Err(output) if must_fail && output.contains(refusal) => break,
                Err(output) => return Err(format!("`{step}` failed:\n{output}")),
            }
        }
        Ok(())
    }

    fn step(&mut self, step: &'a str) -> Result<(), String> {
        match step.splitn(3, ' ').collect::<Vec<_>>()[..] {
            ["spawn", node, command] => self.spawn(node, command),
            ["ready", node] => self.wait_ready(node)?,
            ["start", node, command] => {
                self.spawn(node, command);
                self.wait_ready(node)?;
            }
            ["stop", node] => self.stop(node, "TERM")?,
            ["kill", node] => self.stop(node, "KILL")?,
            ["restart", node] => {
                let command = self.nodes[node].1;
                self.stop(node, "TERM")?;
                self.spawn(node, command);
                self.wait_ready(node)?;
            }
            _ if let Some(condition) = step.strip_prefix("await ") => {
                if !happens_within(PATIENCE, &mut || self.step(condition).is_ok()) {
                    return self.step(condition);
                }
            }
            _ => {
                let output = self.shell(step).output().expect("bash runs");
                if !output.status.success() {
                    return Err(String::from_utf8_lossy(&output.stderr).into_owned());
                }
            }
        }
        Ok(())
    }

    fn shell(&self, line: &str) -> Command {
        let programs = self.program.parent().expect("a directory").display();
        let mut shell = Command::new("bash");
        shell.arg("-uc").arg(format!("{FUNCTIONS}{line}")).current_dir(&self.dir);
        shell.env_clear().envs(self.variables.clone()).env("REPOSITORY", repository());
        shell.env("PATH", format!("{programs}:{}", std::env::var("PATH").expect("a PATH")));
        shell.envs([("ETCDCTL_DIAL_TIMEOUT", "30s"), ("ETCDCTL_COMMAND_TIMEOUT", "30s")]);
        // Each node fills its segments with zeros, so they have the smallest size.
        shell.env("BEACHD_SEGMENT_SIZE", "2MiB");
        shell
    }

    fn spawn(&mut self, node: &'a str, command: &'a str) {
        let shell = self.shell(&format!("exec {command}"));
        let unused = ([127, 0, 0, 1], 0).into();
        let daemon = Daemon::spawn(shell, &self.dir.path().join(node), unused, unused);
        self.nodes.insert(node, (daemon, command));
    }

    fn wait_ready(&mut self, node: &str) -> Result<(), String> {
        let (daemon, _) = self.nodes.get_mut(node).expect("the row has started it");
        let is_ready = |daemon: &Daemon| daemon.log().contains("beachd ready ");
        happens_within(PATIENCE, &mut || is_ready(daemon) || !daemon.is_running());
        if is_ready(daemon) { Ok(()) } else { Err(daemon.log()) }
    }

    fn stop(&mut self, node: &str, signal: &str) -> Result<(), String> {
        let (mut daemon, _) = self.nodes.remove(node).expect("the row has started it");
        self.program = self.later;
        daemon.signal(signal);
        match daemon.wait() {
            Some(status) if status.success() || signal == "KILL" => Ok(()),
            _ => Err(daemon.log()),
        }
    }
}
