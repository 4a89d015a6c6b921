//! Nodes whose further regions find their ports free, and a load that notices lost and repeated
//! writes.

use crate::common::{Ran, SMALL_SEGMENTS, beachctl, beachd_program, program, signal};
use beachdb_base::RegionId;
use beachdb_base::conditions::Expect;
use beachdb_client::{Client, ClientOptions, Regions};
use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(60);

pub struct Node {
    pub id: u64,
    pub data: PathBuf,
    pub listen: SocketAddr,
    pub peer: SocketAddr,
    process: Option<Child>,
}

impl Node {
    /// The system picks the ports. Each node has a loopback address of its own, so the ports above
    /// them are free, too.
    pub fn new(directory: &Path, id: u64) -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(1);
        let [.., high, low] = std::process::id().to_be_bytes();
        let host = Ipv4Addr::new(127, high.max(1), low, NEXT.fetch_add(1, Ordering::Relaxed));
        let pick = || TcpListener::bind((host, 0)).unwrap().local_addr().unwrap();
        let listen = pick();
        let peer =
            (0..100).map(|_| pick()).find(|peer| peer.port() % 100 != listen.port() % 100).unwrap();
        Self { id, data: directory.join(format!("n{id}")), listen, peer, process: None }
    }

    /// Starts it, and waits until a port answers.
    pub fn start(&mut self, args: &[&str]) {
        self.start_on(Stdio::null(), args);
    }

    pub fn start_on(&mut self, stdin: Stdio, args: &[&str]) {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.data.with_extension("log"))
            .unwrap();
        let child = program(beachd_program())
            .args(SMALL_SEGMENTS)
            .args(["--data-dir", self.data.to_str().unwrap(), "--node-id", &self.id.to_string()])
            .args(["--listen", &self.listen.to_string(), "--peer-listen", &self.peer.to_string()])
            .args(["--http", "off", "--heartbeat", "50ms"])
            .args(args)
            .stdin(stdin)
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        self.process = Some(child.unwrap());
        let options = |n| ClientOptions {
            timeout: Duration::from_millis(100),
            ..ClientOptions::new([self.address(n)])
        };
        until("a port answers", || (1..=3).any(|n| Client::with_options(options(n)).is_ok()));
    }

    pub fn address(&self, region: u64) -> String {
        RegionId::FIRST.address_of(RegionId(region), &self.listen.to_string()).unwrap()
    }

    pub fn ctl(&self, args: &[&str]) -> Ran {
        self.ctl_with(args, b"")
    }

    pub fn ctl_with(&self, args: &[&str], input: &[u8]) -> Ran {
        beachctl(&[&["--endpoints", &self.address(1), "--timeout", "20s"], args].concat(), input)
    }

    /// The lines of `region list`, once it finds nothing wrong.
    pub fn regions(&self) -> Vec<Value> {
        let mut lines = String::new();
        until("all regions are whole", || {
            let ran = self.ctl(&["--json", "region", "list"]);
            lines = ran.stdout;
            ran.code == Some(0)
        });
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    pub fn kill(&mut self) {
        if let Some(mut child) = self.process.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Sends the signal, and returns the exit code.
    pub fn stop(&mut self, with: i32) -> Option<i32> {
        let child = self.process.as_mut().unwrap();
        signal(child, with);
        until("the process ends", || child.try_wait().unwrap().is_some());
        self.process.take().unwrap().wait().unwrap().code()
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.data.with_extension("log")).unwrap_or_default()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("node {}:\n{}", self.id, self.log());
        }
    }
}

#[track_caller]
pub fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Asserts the exit code, and a part of stderr.
#[track_caller]
pub fn fails(ran: &Ran, code: i32, part: &str) {
    assert!(ran.code == Some(code) && ran.stderr.contains(part), "{ran:?}");
}

pub fn router(endpoints: &[String]) -> Regions {
    Regions::with_options(ClientOptions { timeout: PATIENCE, ..ClientOptions::new(endpoints) })
        .unwrap()
}

/// One thread for each key counts it up, each time on the condition that nothing else has written
/// it. So a write that is lost or applied twice fails the next one, and no request may fail at all.
pub struct Counters {
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<u64>>,
}

impl Counters {
    pub fn start(endpoints: &[String], keys: &[&'static str]) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let count = |key: &&'static str| {
            let (key, mut regions, is_over) =
                (key.as_bytes(), router(endpoints), Arc::clone(&is_over));
            std::thread::spawn(move || {
                let (mut count, mut expect) = (0_u64, Expect::Absent);
                while !is_over.load(Ordering::Relaxed) {
                    let value = (count + 1).to_string();
                    let written = regions.change(
                        key,
                        |session| session.put_if(key, value.as_bytes(), expect),
                        |_| unreachable!(),
                    );
                    (count, expect) = (count + 1, Expect::Seq(written.unwrap().last_seq));
                    assert_eq!(regions.get(key).unwrap().unwrap().value, value);
                    std::thread::sleep(Duration::from_millis(2));
                }
                count
            })
        };
        Self { threads: keys.iter().map(count).collect(), is_over }
    }

    pub fn finish(self) {
        self.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads {
            assert!(thread.join().expect("no write is lost or repeated") > 10);
        }
    }
}
