//! A network that can be broken: a namespace for each node and one for the clients, behind
//! `scripts/lib/netswitch.py`.
//!
//! ```text
//!   namespace 1    namespace 2    namespace 3    namespace 4
//!   beachd         beachd         beachd         the test's threads: Network::inside
//!   10.77.0.1      10.77.0.2      10.77.0.3      10.77.0.4
//!      └─── TUN ──────┴─ netswitch.py ┴─── TUN ─────┘   ◄── cut, join, loss, delay, heal
//! ```
//!
//! - Nothing of it is seen outside: every network has the same addresses, and tests run side by
//!   side.
//! - A thread is in the clients' namespace with everything that it starts; the test's other threads
//!   stay where they are.
//! - It is removed with all of its processes even if the test is killed: the switch, which gets no
//!   signal of a terminal, sees its standard input end.
//! - It needs root, `ip`, `python3`, and `/dev/net/tun`. Where something is missing,
//!   [`Network::open`] says what.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use tempfile::TempDir;
use testkit::cluster::Place;
use testkit::{Ability, PATIENCE, is_root, or_skip, wait_until};

const SWITCH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/lib/netswitch.py");
const NETWORK: &str = "10.77.0";

/// Network namespaces that are connected through a switch, which can drop and delay packets.
pub struct Network {
    /// Of the nodes by their numbers, and then of the clients.
    namespaces: Vec<String>,
    switch: Child,
    control: UnixDatagram,
    dir: TempDir,
}

impl Network {
    /// For this many nodes; `None`, having said why, where there can be none.
    pub fn open(nodes: u64) -> Option<Self> {
        or_skip(probe()).map(|()| Self::start(nodes))
    }

    fn start(nodes: u64) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let (process, net) = (std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let namespaces: Vec<String> =
            (1..=nodes + 1).map(|n| format!("beach-test-{process}-{net}-{n}")).collect();
        // Not where TMPDIR says: the path of a socket is short.
        let dir = tempfile::tempdir_in("/tmp").expect("a directory");
        let log = File::create(dir.path().join("log")).expect("a log");
        let switch = Command::new("python3")
            .args([SWITCH, "--own"])
            .arg(dir.path())
            .arg(NETWORK)
            .args(&namespaces)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log)
            .spawn()
            .expect("python3 is there");
        let control = UnixDatagram::bind(dir.path().join("test.sock")).expect("a socket");
        control.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        let mut network = Self { namespaces, switch, control, dir };
        wait_until("the switch", || {
            let ended = network.switch.try_wait().expect("our child");
            assert!(ended.is_none(), "the switch ended: {}", network.log());
            network.log().contains("netswitch ready")
        });
        network.control.connect(network.dir.path().join("switch.sock")).expect("it listens");
        network
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// The places of the nodes.
    pub fn places(&self) -> Vec<Place> {
        let nodes = self.namespaces.iter().zip(1..).take(self.namespaces.len() - 1);
        let place = |(namespace, n): (&String, u64)| {
            let at = |port: u16| -> SocketAddr {
                format!("{NETWORK}.{n}:{port}").parse().expect("an address")
            };
            let wrap = ["ip", "netns", "exec", namespace].map(str::to_owned).to_vec();
            Place { listen: at(7400), peer: at(7401), http: at(7402), wrap }
        };
        nodes.map(place).collect()
    }

    /// Runs a task, and all threads that it starts, where the clients are.
    pub fn inside<T: Send>(&self, task: impl FnOnce() -> T + Send) -> T {
        let clients = self.namespaces.last().expect("the clients'");
        let namespace = File::open(Path::new("/run/netns").join(clients)).expect("it was added");
        let outcome = thread::scope(|scope| {
            let moved = move || {
                nix::sched::setns(namespace, nix::sched::CloneFlags::CLONE_NEWNET).expect("setns");
                task()
            };
            scope.spawn(moved).join()
        });
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// A command to the switch; returns what it says.
    pub fn tell(&self, command: &str) -> String {
        self.control.send(command.as_bytes()).expect("the switch runs");
        let mut answer = [0; 4096];
        let len = self.control.recv(&mut answer).expect("the switch answers");
        let answer = String::from_utf8_lossy(&answer[..len]).into_owned();
        assert!(!answer.starts_with("error"), "{answer}");
        answer
    }

    /// How many packets passed and how many were lost, so far.
    pub fn packets(&self) -> (u64, u64) {
        let text = self.tell("show");
        let before = |word: &str| {
            let number = text.split_once(word).and_then(|(left, _)| left.split(' ').next_back());
            number.and_then(|number| number.parse().ok()).expect("the switch counts")
        };
        (before(" packets passed"), before(" lost"))
    }

    /// No packet passes from one node to the other.
    pub fn cut(&self, from: u64, to: u64) {
        self.tell(&format!("cut {from} {to}"));
    }

    /// Nothing passes between these two.
    pub fn part(&self, a: u64, b: u64) {
        self.cut(a, b);
        self.cut(b, a);
    }

    /// All is well again.
    pub fn heal(&self) {
        self.tell("heal");
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // It may have failed: what is left of it is ended all the same.
        let stopped = self.control.send(b"stop").is_ok() && self.control.recv(&mut [0; 64]).is_ok();
        if !stopped {
            drop(self.switch.kill());
        }
        // It has removed the namespaces, unless it had to be killed.
        drop(self.switch.wait());
        for namespace in self.namespaces.iter().filter(|_| !stopped) {
            drop(Command::new("ip").args(["netns", "del", namespace]).output());
        }
    }
}

/// Checks that the machine can have such a network.
pub fn probe() -> Result<(), testkit::Lack> {
    if !is_root() {
        return Err(Ability::NetworkNamespaces.lacking("this user is not root"));
    }
    if !Path::new("/dev/net/tun").exists() {
        return Err(Ability::NetworkNamespaces.lacking("there is no /dev/net/tun"));
    }
    for (program, package) in [("ip", "iproute2"), ("python3", "python3")] {
        let version = Command::new(program).arg("-V").output();
        version.map_err(|e| Ability::Package(package).lacking(e))?;
    }
    Ok(())
}

#[test]
fn a_network_goes_away_with_a_test_that_is_killed() {
    let Some(mut network) = Network::open(1) else { return };
    let there = |namespace: &String| Path::new("/run/netns").join(namespace).exists();
    assert!(network.namespaces.iter().all(there));
    let mut left = Command::new("ip")
        .args(["netns", "exec", &network.namespaces[0], "sleep", "600"])
        .spawn()
        .expect("ip runs");
    wait_until("it is there", || {
        let pids = Command::new("ip").args(["netns", "pids", &network.namespaces[0]]).output();
        !pids.expect("ip runs").stdout.is_empty()
    });
    // As when this process ends in whatever way.
    drop(network.switch.stdin.take());
    let killed = left.wait().expect("our child");
    assert!(!killed.success(), "{killed}");
    wait_until("it is removed", || !network.namespaces.iter().any(there));
}
