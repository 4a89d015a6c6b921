//! Nodes whose further regions find their ports free, and a load that notices lost and repeated
//! writes.

use beachdb_base::RegionId;
use beachdb_base::conditions::Expect;
use beachdb_client::{Client, ClientOptions, Regions};
use serde_json::Value;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use testkit::cluster::{self, Place};
use testkit::{PATIENCE, Ran, beachctl, let_time_pass, wait_until};

/// A node that may have several regions.
pub struct Node(cluster::Node);

impl std::ops::Deref for Node {
    type Target = cluster::Node;

    fn deref(&self) -> &cluster::Node {
        &self.0
    }
}

impl std::ops::DerefMut for Node {
    fn deref_mut(&mut self) -> &mut cluster::Node {
        &mut self.0
    }
}

impl Node {
    pub fn new(directory: &Path, id: u64) -> Self {
        Self(cluster::Node::new(directory, id, Place::for_regions()))
    }

    /// Starts it, and waits until a port answers.
    pub fn start(&mut self, args: &[&str]) {
        self.start_on(Stdio::null(), args);
    }

    pub fn start_on(&mut self, stdin: Stdio, args: &[&str]) {
        let mut command = self.command(&[&["--heartbeat", "50ms"], args].concat());
        command.stdin(stdin);
        self.0.spawn_command(command);
        wait_until("a port answers", || (1..=3).any(|region| answers(self.address(region))));
    }

    /// Waits for regions 1 to 3 on a node whose configured port is that of `first`. A replica that
    /// has joined and was killed may refuse clients until a leader contacts it.
    pub fn wait_for_replicas(&self, first: RegionId) {
        for region in [1, 2, 3].map(RegionId) {
            let address = first.address_of(region, &self.listen.to_string()).unwrap();
            wait_until("the replica knows its region", || answers(address.clone()));
        }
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
        wait_until("all regions are whole", || {
            let ran = self.ctl(&["--json", "region", "list"]);
            lines = ran.stdout;
            ran.code == Some(0)
        });
        lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    pub fn kill(&mut self) {
        self.0.daemon = None;
    }

    /// Sends the signal, and returns the exit code.
    pub fn stop(&mut self, signal: &str) -> Option<i32> {
        let mut daemon = self.0.daemon.take().expect("it runs");
        daemon.signal(signal);
        daemon.wait().expect("the process ends").code()
    }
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
                    let_time_pass(Duration::from_millis(2));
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

fn answers(address: String) -> bool {
    let timeout = Duration::from_millis(100);
    Client::with_options(ClientOptions { timeout, ..ClientOptions::new([address]) }).is_ok()
}
