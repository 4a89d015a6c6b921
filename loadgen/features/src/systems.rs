//! [`System`]: the servers or the embedded database that a feature is measured on.
//!
//! All systems sync a write before they acknowledge it, and otherwise have their default settings.

use crate::Args;
use crate::features::{self, Pace, Setting, Workload};
use crate::interfaces::{self, Interface};
use crate::op::Op;
use anyhow::{Context, Result, ensure};
use beachdb_engine::{Db, DbOptions};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::{self, File};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::runtime::Runtime;

const MAX_START: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, clap::ValueEnum)]
pub enum Kind {
    Beachd,
    Db,
    Etcd,
    Valkey,
}

/// A server's process, which is killed when it is dropped.
struct Process(Child);

impl Process {
    fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id().cast_signed())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the process has already ended.
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

pub struct System {
    pub kind: Kind,
    /// The client addresses. The leader's is first.
    pub endpoints: Vec<String>,
    /// The directory with the certificates, if clients need TLS.
    pub certs: Option<PathBuf>,
    pub programs: PathBuf,
    pub db: Option<Db>,
    /// The revision after the first writes of the last workload.
    pub mark: u64,
    pub runtime: Runtime,
    processes: Vec<Process>,
    /// It is the last field, so it is removed after the processes have ended.
    pub dir: TempDir,
}

impl System {
    pub fn start(args: &Args, kind: Kind, setting: Setting) -> Result<Self> {
        let is_cluster = setting == Setting::ThreeNodesWithTls;
        let nodes = if is_cluster { 3 } else { 1 };
        let mut endpoints = free_addresses(2 * nodes)?;
        let peers = endpoints.split_off(nodes);
        let mut system = Self {
            kind,
            endpoints,
            certs: is_cluster.then(|| args.certs.clone()),
            programs: args.programs.clone(),
            db: None,
            mark: 0,
            runtime: Runtime::new()?,
            processes: Vec::new(),
            dir: TempDir::new_in(&args.dir)?,
        };
        if kind == Kind::Db {
            system.db = Some(Db::open(system.data(0), DbOptions::default())?);
            return Ok(system);
        }

        let mut commands = Vec::from_iter((0..nodes).map(|node| system.command(node, &peers)));
        if setting == Setting::BeyondMemory {
            // etcd holds its log in memory until it takes a snapshot.
            if kind == Kind::Etcd {
                commands[0].push("--snapshot-count=10".to_owned());
            }
            system.launch(&commands)?;
            system.load(&features::cold_data())?;
            system.flush()?;
            system.stop()?;
            drop_cached_pages(system.dir.path())?;

            // The server must be in the cgroup when it chooses the sizes of its caches.
            let cgroup = args.cgroup.as_ref().expect("main leaves the setting out otherwise");
            let enter = format!("echo $$ > '{}/cgroup.procs' && exec \"$@\"", cgroup.display());
            commands[0].splice(..0, ["sh", "-c", &enter, "sh"].map(str::to_owned));
        }
        system.launch(&commands)?;
        Ok(system)
    }

    pub fn data(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("data{node}"))
    }

    pub fn pids(&self) -> Vec<Pid> {
        self.processes.iter().map(Process::pid).collect()
    }

    /// Runs the steps of a workload that are not timed.
    pub fn prepare(&mut self, workload: &Workload) -> Result<()> {
        let mut file = File::create(self.dir.path().join("input"))?;
        std::io::Write::write_all(&mut file, workload.file.as_bytes())?;
        file.sync_all()?;

        self.load(&workload.before_mark)?;
        self.mark = match (&self.db, self.kind) {
            (Some(db), _) => db.last_seq().0,
            (None, Kind::Valkey) => 0,
            (None, _) => self.runtime.block_on(interfaces::revision(self))?,
        };
        self.load(&workload.after_mark)?;
        if workload.is_flushed {
            self.flush()?;
        }
        Ok(())
    }

    fn load(&self, ops: &[Op]) -> Result<()> {
        let (interface, pace) = match (ops.first(), self.kind) {
            (None, _) => return Ok(()),
            (Some(Op::Command(_)), _) => (Interface::Ctl, Pace::Lone),
            (_, Kind::Db) => (Interface::Db, Pace::Lone),
            (_, Kind::Valkey) => (Interface::Text, Pace::Piped),
            (_, Kind::Beachd | Kind::Etcd) => (Interface::Grpc, Pace::Crowd),
        };
        interface.connect(self, pace, ops)?().map(drop)
    }

    fn flush(&self) -> Result<()> {
        if let Some(db) = &self.db {
            db.compact(None, None)?;
        } else if self.kind == Kind::Beachd {
            interfaces::beachctl(self, "compact")?;
        }
        Ok(())
    }

    /// The words that start a node.
    fn command(&self, node: usize, peers: &[String]) -> Vec<String> {
        let (number, client, peer) = (node + 1, &self.endpoints[node], &peers[node]);
        let members = |scheme: &str| {
            let each = (1..).zip(peers).map(|(number, peer)| format!("{number}={scheme}{peer}"));
            Vec::from_iter(each).join(",")
        };
        let (program, flags, tls_flags) = match self.kind {
            Kind::Beachd => (
                self.programs.join("beachd").display().to_string(),
                format!(
                    "--node-id={number} --listen={client} --peer-listen={peer} --http=off \
                     --initial-cluster={} --data-dir=data{node}",
                    members("")
                ),
                "--tls-cert=@server.pem --tls-key=@server.key --tls-client-ca=@ca.pem \
                 --peer-tls-cert=@node.pem --peer-tls-key=@node.key --peer-tls-ca=@ca.pem",
            ),
            Kind::Etcd => {
                let scheme = if self.certs.is_some() { "https://" } else { "http://" };
                let flags = format!(
                    "--name={number} --data-dir=data{node} --initial-cluster={} \
                     --listen-client-urls={scheme}{client} --listen-peer-urls={scheme}{peer} \
                     --advertise-client-urls={scheme}{client} \
                     --initial-advertise-peer-urls={scheme}{peer}",
                    members(scheme)
                );
                // etcd verifies the addresses of its peers, and only server.pem contains them.
                let tls_flags = "--cert-file=@server.pem --key-file=@server.key \
                     --trusted-ca-file=@ca.pem --peer-trusted-ca-file=@ca.pem \
                     --peer-cert-file=@server.pem --peer-key-file=@server.key \
                     --peer-client-cert-file=@node.pem --peer-client-key-file=@node.key \
                     --experimental-peer-skip-client-san-verification --enable-grpc-gateway=false";
                ("etcd".to_owned(), flags, tls_flags)
            }
            Kind::Valkey | Kind::Db => {
                // The last word is empty, which turns Valkey's snapshots off.
                let flags = "--appendonly yes --appendfsync always --save ";
                let address = client.replace(':', " --port ");
                ("valkey-server".to_owned(), format!("--bind {address} {flags}"), "")
            }
        };

        let mut words = vec![program];
        words.extend(flags.split(' ').map(str::to_owned));
        if let Some(certs) = &self.certs {
            let dir = format!("{}/", certs.display());
            words.extend(tls_flags.split(' ').map(|flag| flag.replace('@', &dir)));
        }
        words
    }

    /// Starts the nodes, and waits until they serve.
    fn launch(&mut self, commands: &[Vec<String>]) -> Result<()> {
        let log_path = self.dir.path().join("log");
        let log = File::create(&log_path)?;
        for words in commands {
            let mut command = Command::new(&words[0]);
            command.args(&words[1..]).current_dir(&self.dir);
            let child = command.stdout(log.try_clone()?).stderr(log.try_clone()?).spawn();
            self.processes.push(Process(child.with_context(|| words[0].clone())?));
        }

        let began = Instant::now();
        loop {
            let leader = match self.kind {
                Kind::Valkey => TcpStream::connect(&self.endpoints[0]).ok().map(|_| 0),
                _ => self.runtime.block_on(interfaces::leader(self)).ok(),
            };
            if let Some(leader) = leader {
                self.endpoints.swap(0, leader);
                return Ok(());
            }
            let runs = self.processes.iter_mut().all(|it| matches!(it.0.try_wait(), Ok(None)));
            let log = || fs::read_to_string(&log_path).unwrap_or_default();
            ensure!(
                runs && began.elapsed() < MAX_START,
                "{:?} did not start: {}",
                self.kind,
                log()
            );
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn stop(&mut self) -> Result<()> {
        for mut process in self.processes.drain(..) {
            kill(process.pid(), Signal::SIGTERM)?;
            process.0.wait()?;
        }
        Ok(())
    }
}

fn free_addresses(count: usize) -> Result<Vec<String>> {
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0"));
    let listeners: Vec<_> = listeners.collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}

/// Pages that were cached earlier would not count against the cgroup.
fn drop_cached_pages(path: &Path) -> Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| drop_cached_pages(&entry?.path()));
    }
    let file = File::open(path)?;
    file.sync_all()?;
    Ok(posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
}
