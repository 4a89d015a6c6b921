//! [`Nodes`]: the processes of the demo, and their temporary directory.

use crate::load;
use crate::state::{NODES, Port, Process, State};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use tempfile::TempDir;

/// Small files and a short history, so that a light load soon shows flushes and compactions, and a
/// heavy one fills no disk.
const SETTINGS: [&str; 5] = [
    "--cluster-id=demo",
    "--memtable-size=1MiB",
    "--segment-size=4MiB",
    "--history=2m",
    "--slow-log=50ms",
];

/// What a button does to a node.
#[derive(Clone, Copy)]
pub enum Action {
    Kill,
    Restart,
    Pause,
    Resume,
    Isolate,
    Reconnect,
}

/// The data directory of a node, within [`Nodes::dir`].
pub fn data_dir(node: u64) -> String {
    format!("node-{node}")
}

/// A drop kills the processes, and removes the directory.
pub struct Nodes {
    state: Arc<State>,
    children: BTreeMap<u64, Child>,
    dir: TempDir,
}

impl Nodes {
    pub fn start(state: Arc<State>) -> Result<Self, String> {
        let dir = tempfile::Builder::new().prefix("beachd-demo-").tempdir().map_err(|error| {
            format!("cannot create a temporary directory: {error}. Set TMPDIR to a writable one")
        })?;
        let mut nodes = Self { state, children: BTreeMap::new(), dir };
        NODES.into_iter().try_for_each(|node| nodes.act(Action::Restart, node))?;
        Ok(nodes)
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    fn log(&self, node: u64) -> PathBuf {
        self.dir().join(format!("node-{node}.log"))
    }

    pub fn act(&mut self, action: Action, node: u64) -> Result<(), String> {
        match action {
            Action::Kill => self.kill(node),
            // Another tab may have restarted the node already.
            Action::Restart if self.children.contains_key(&node) => {}
            Action::Restart => {
                self.spawn(node).map_err(|e| format!("cannot start node {node}: {e}"))?;
            }
            Action::Pause => self.signal(node, Signal::SIGSTOP, Process::Paused),
            Action::Resume => self.signal(node, Signal::SIGCONT, Process::Running),
            Action::Isolate => {
                self.state.set_isolated(node, true);
                crate::spawn(&self.state, move |state| load::write_to_isolated(state, node));
            }
            Action::Reconnect => self.state.set_isolated(node, false),
        }
        Ok(())
    }

    fn spawn(&mut self, node: u64) -> io::Result<()> {
        let at = |node, port| self.state.address(node, port);
        let members = NODES.map(|member| format!("{member}={}", at(member, Port::Proxy)));
        let log = File::options().create(true).append(true).open(self.log(node))?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(SETTINGS).args([
            format!("--node-id={node}"),
            format!("--data-dir={}", data_dir(node)),
            format!("--listen={}", at(node, Port::Client)),
            format!("--peer-listen={}", at(node, Port::Peer)),
            format!("--advertise-peer={}", at(node, Port::Proxy)),
            format!("--http={}", at(node, Port::Http)),
            format!("--initial-cluster={}", members.collect::<Vec<_>>().join(",")),
        ]);
        // The user's BEACHD_ variables are meant for another node, and Ctrl-C for the demo.
        command.env_clear().process_group(0).current_dir(self.dir());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        #[cfg(target_os = "linux")]
        // SAFETY: `prctl` is safe after a fork. The node then ends even if the demo is killed.
        unsafe {
            command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?))
        };
        self.children.insert(node, command.spawn()?);
        self.state.set_process(node, Process::Running);
        Ok(())
    }

    fn kill(&mut self, node: u64) {
        self.state.set_process(node, Process::Killed);
        if let Some(mut child) = self.children.remove(&node) {
            // An error means that the process has ended already.
            drop(child.kill().and_then(|()| child.wait()));
        }
    }

    fn signal(&mut self, node: u64, signal: Signal, result: Process) {
        let Some(child) = self.children.get(&node) else { return };
        // The id is still the child's, because this process has not waited for it.
        if kill(Pid::from_raw(child.id() as i32), signal).is_ok() {
            self.state.set_process(node, result);
        }
    }

    /// Notices a node that has ended by itself, and returns the end of its log.
    pub fn reap(&mut self) -> Option<String> {
        let has_ended = |_: &u64, child: &mut Child| matches!(child.try_wait(), Ok(Some(_)));
        let (node, _) = self.children.extract_if(.., has_ended).next()?;
        self.state.set_process(node, Process::Killed);
        let log = std::fs::read_to_string(self.log(node)).unwrap_or_default();
        Some(format!("node {node} has ended: {}", log.lines().last().unwrap_or("its log is empty")))
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        NODES.for_each(|node| self.kill(node));
    }
}
