//! A node inside a program.

use crate::client_of;
use beachdb::server::{EmbeddedError, Server, ServerConfig};
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;
use testkit::{Daemon, PATIENCE, program, reserve_address, wait_for};

fn config_in(dir: &Path) -> ServerConfig {
    ServerConfig::temporary().set("data-dir", dir)
}

fn ready(config: ServerConfig) -> Server {
    let server = Server::start(config).expect("it starts");
    server.wait_until_ready(PATIENCE).expect("it becomes ready");
    server
}

fn put(server: &Server, value: &str) {
    client_of(&[server.client_address().to_string()]).put(b"k", value.as_bytes()).expect("put");
}

fn get(node: SocketAddr) -> String {
    let found = client_of(&[node.to_string()]).get(b"k").expect("get").expect("the key");
    String::from_utf8_lossy(&found.value).into()
}

fn leader_of(nodes: &[SocketAddr]) -> usize {
    let leads = |node: &SocketAddr| {
        let status = client_of(&[node.to_string()]).status().expect("it answers");
        serde_json::from_str::<Value>(&status).expect("JSON")["role"] == "leader"
    };
    wait_for("a leader", || nodes.iter().position(leads).ok_or("no node leads"))
}

/// Three peer addresses, and their list.
fn peers() -> ([String; 3], String) {
    let peers = [(); 3].map(|()| reserve_address().to_string());
    let list = format!("1={},2={},3={}", peers[0], peers[1], peers[2]);
    (peers, list)
}

#[test]
fn directory_is_locked_until_the_stop_and_is_one_of_beachd() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let server = ready(config_in(dir.path()));
    put(&server, "embedded");
    let refusal = Server::start(config_in(dir.path())).expect_err("it is locked");
    assert!(refusal.to_string().contains("LOCK"), "{refusal}");
    assert!(server.wait_for_end(Duration::ZERO).is_none());
    server.stop().expect("it stops");

    assert_eq!(get(ready(config_in(dir.path())).client_address()), "embedded");
    assert_eq!(get(Daemon::start(dir.path(), &[]).listen), "embedded");
}

#[test]
fn failed_start_names_its_cause() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = taken.local_addr().expect("its address").to_string();
    for (name, value, cause) in [
        ("memroy", "1GiB", "--memory"),
        ("memory", "much", "much"),
        ("heartbeat", "0s", "--heartbeat"),
        ("listen", &taken, "cannot listen"),
    ] {
        let error = Server::start(ServerConfig::temporary().set(name, value)).expect_err(name);
        let text = error.to_string();
        assert!(text.contains(cause) && !text.contains("Usage"), "{text}");
    }
}

#[test]
fn three_nodes_in_one_process_outlive_their_leader() {
    let (peers, list) = peers();
    let start = |n: usize| {
        let config = ServerConfig::temporary().set("initial-cluster", &list);
        let config = config.set("node-id", n.to_string()).set("peer-listen", &peers[n - 1]);
        Server::start(config).expect("it starts")
    };
    let mut nodes = vec![start(1)];
    let alone = nodes[0].wait_until_ready(Duration::from_millis(100));
    assert!(matches!(alone, Err(EmbeddedError::NotReady(_))), "{alone:?}");
    nodes.extend([start(2), start(3)]);
    nodes.iter().for_each(|node| node.wait_until_ready(PATIENCE).expect("it is ready"));
    put(&nodes[0], "before");

    let leader = leader_of(&Vec::from_iter(nodes.iter().map(Server::client_address)));
    nodes.remove(leader).stop().expect("it stops");
    assert_eq!(get(nodes[0].client_address()), "before");
    put(&nodes[0], "after");
    assert_eq!(get(nodes[1].client_address()), "after");
}

/// A running copy of `examples/visits.rs`.
struct Copy(Child);

impl Drop for Copy {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn example_counts_each_visit_once_although_its_leader_is_killed() {
    let example = Path::new(env!("CARGO_BIN_EXE_beachd")).with_file_name("examples/visits");
    assert!(example.is_file(), "run cargo build --example visits first");
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (list, services) = (peers().1, [(); 3].map(|()| reserve_address()));
    let mut copies = Vec::from_iter((1..).zip(services).map(|(n, service)| {
        let mut copy = program(&example);
        copy.args([&n.to_string(), &service.to_string(), &list]).current_dir(dir.path());
        Copy(copy.stdout(Stdio::piped()).spawn().expect("it runs"))
    }));
    let nodes = Vec::from_iter(copies.iter_mut().map(|Copy(copy)| {
        let line = BufReader::new(copy.stdout.as_mut().expect("piped")).lines().next();
        let line = line.expect("it becomes ready").expect("text");
        line.rsplit(' ').next().expect("a word").parse::<SocketAddr>().expect("the node")
    }));
    let leader = leader_of(&nodes);

    // Both other copies have unanswered visits when the leader dies.
    let visit = |n: usize| {
        let mut visitor = TcpStream::connect(services[(leader + n) % 3]).expect("it listens");
        visitor.write_all("beach\n".repeat(50).as_bytes()).expect("it reads");
        let count = |line: std::io::Result<String>| {
            let line = line.expect("text");
            line.parse::<u64>().expect(&line)
        };
        BufReader::new(visitor).lines().map(count).take(50)
    };
    let (mut first, second) = (visit(1), visit(2));
    let mut counts = Vec::from_iter(first.by_ref().take(5));
    drop(copies.remove(leader));
    counts.extend(first.chain(second));
    counts.sort_unstable();
    assert!(counts.iter().copied().eq(1..=100), "{counts:?}");
}

/// These tests observe the whole process, so each one runs in a process of its own.
#[cfg(target_os = "linux")]
mod alone {
    use super::*;
    use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
    use nix::sys::stat::{Mode, umask};
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::MetadataExt;
    use std::sync::atomic::{AtomicBool, Ordering};

    const MARK: &str = "BEACH_TEST_IS_ALONE";

    /// Returns true in the new process, whose temporary directory is empty.
    fn is_alone() -> bool {
        if std::env::var_os(MARK).is_some() {
            return true;
        }
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut test = program(std::env::current_exe().expect("this program"));
        test.args(["--exact", std::thread::current().name().expect("the test's name")]);
        let output = test.env(MARK, "1").env("TMPDIR", dir.path()).output().expect("it runs");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains(" 1 passed"), "{text}");
        false
    }

    fn count(dir: impl AsRef<Path>) -> usize {
        std::fs::read_dir(dir).expect("it exists").count()
    }

    #[test]
    fn node_keeps_its_directory_if_the_program_changes_its_own() {
        if !is_alone() {
            return;
        }
        let [own, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        std::env::set_current_dir(&own).unwrap();
        let config = || config_in(Path::new("data")).set("memtable-size", "1MiB");
        let server = ready(config().set("segment-size", "2MiB"));
        std::env::set_current_dir(&other).unwrap();
        let value = "v".repeat(500_000);
        (0..20).for_each(|_| put(&server, &value));
        put(&server, "last");
        server.stop().unwrap();

        assert_eq!(count(&other), 0);
        std::env::set_current_dir(&own).unwrap();
        assert_eq!(get(ready(config()).client_address()), "last");
    }

    /// What a guest must not change.
    fn settings() -> String {
        let read = |name| std::fs::read_to_string(name).expect("it exists");
        let is_kept =
            |line: &&str| ["Umask", "SigIgn", "SigCgt"].iter().any(|it| line.starts_with(it));
        let status = String::from_iter(read("/proc/self/status").lines().filter(is_kept));
        format!("{status} {} {}", read("/proc/self/limits"), log::max_level())
    }

    /// A joined thread may stay listed for a moment, but it no longer runs the program.
    fn assert_nothing_remains(threads: usize, descriptors: usize) {
        assert_eq!((count("/proc/self/fd"), count(std::env::temp_dir())), (descriptors, 0));
        testkit::wait_until("the threads are unlisted", || count("/proc/self/task") == threads);
    }

    /// The bytes of all files below `dir`, which must all be private.
    fn private_bytes(dir: &Path) -> u64 {
        let bytes = |entry: std::fs::DirEntry| {
            let Ok(found) = entry.metadata() else { return 0 };
            assert_eq!(found.mode() & 0o077, 0, "{:?}", entry.path());
            if found.is_dir() { private_bytes(&entry.path()) } else { found.len() }
        };
        std::fs::read_dir(dir).expect("it exists").flatten().map(bytes).sum()
    }

    /// Guarantee: U4
    #[test]
    fn fifty_nodes_share_a_process_and_leave_it_as_it_was() {
        if !is_alone() {
            return;
        }
        umask(Mode::empty());
        setrlimit(RLIMIT_NOFILE, 1_024, getrlimit(RLIMIT_NOFILE).unwrap().1).unwrap();
        let (before, threads, descriptors) =
            (settings(), count("/proc/self/task"), count("/proc/self/fd"));

        let servers = std::thread::scope(|scope| {
            let starts = Vec::from_iter((0..50).map(|_| scope.spawn(Server::temporary)));
            Vec::from_iter(
                starts.into_iter().map(|start| start.join().unwrap().expect("it starts")),
            )
        });
        servers.iter().enumerate().for_each(|(n, server)| put(server, &n.to_string()));
        for (n, server) in servers.iter().enumerate() {
            assert_eq!(get(server.client_address()), n.to_string());
        }
        assert_eq!((settings(), count(std::env::temp_dir())), (before, 50));
        for dir in std::fs::read_dir(std::env::temp_dir()).unwrap().flatten() {
            let bytes = private_bytes(&dir.path());
            assert_eq!(dir.metadata().unwrap().mode() & 0o077, 0);
            assert!((1..8 << 20).contains(&bytes), "{bytes}");
        }

        servers.into_iter().for_each(|server| server.stop().expect("it stops"));
        assert_nothing_remains(threads, descriptors);
    }

    #[test]
    fn further_region_and_open_connections_end_with_the_node() {
        if !is_alone() {
            return;
        }
        let [client, peer, _] = testkit::reserve_for_regions().map(|at| at.to_string());
        let (threads, descriptors) = (count("/proc/self/task"), count("/proc/self/fd"));
        let server = ready(
            ServerConfig::temporary()
                .set("listen", client)
                .set("peer-listen", peer)
                .set("memory", "4GiB"),
        );
        let endpoint = server.client_address().to_string();
        for args in [&["region", "split", "--yes", "m"][..], &["put", "z", "in region 2"]] {
            let options = ["--endpoints", &endpoint, "--timeout", "20s"];
            testkit::beachctl(&[&options[..], args].concat(), b"").ok();
        }
        let watch = testkit::gateway::Http::watch(
            server.client_address(),
            &serde_json::json!({"key": "aw=="}),
        );
        drop(server);
        drop(watch);
        assert_nothing_remains(threads, descriptors);
    }

    /// Starts a node with a key, and lets `harm` end it with an error that contains `cause`.
    fn assert_ends_alone(cause: &str, harm: impl FnOnce(&str)) {
        let (threads, descriptors) = (count("/proc/self/task"), count("/proc/self/fd"));
        let dir = tempfile::tempdir().expect("a temporary directory");
        let server = ready(config_in(dir.path()));
        put(&server, "before");
        let mut client = client_of(&[server.client_address().to_string()]);
        client.set_timeout(Duration::from_secs(1));
        harm(client.endpoint());
        drop(client.put(b"other", b"1"));
        drop(client);

        let error = server.wait_for_end(PATIENCE).expect("the node ends");
        assert!(error.to_string().contains(cause), "{error}");
        assert!(matches!(server.wait_until_ready(PATIENCE), Err(EmbeddedError::Failed(_))));
        assert!(matches!(server.stop(), Err(EmbeddedError::Failed(_))));

        assert_eq!(get(ready(config_in(dir.path())).client_address()), "before");
        drop(dir);
        assert_nothing_remains(threads, descriptors);
    }

    #[test]
    fn failed_disk_ends_only_the_node() {
        if !is_alone() {
            return;
        }
        assert_ends_alone("fatal: ", |_| {
            let unwritable = std::fs::File::open("/dev/null").unwrap();
            for entry in std::fs::read_dir("/proc/self/fd").unwrap().flatten() {
                let file = entry.path().read_link().unwrap_or_default();
                if file.parent().is_some_and(|dir| dir.ends_with("raft")) {
                    let descriptor = entry.file_name().to_str().unwrap().parse().unwrap();
                    // SAFETY: the descriptor stays open, and its owner closes it as usual.
                    unsafe { libc::dup2(unwritable.as_raw_fd(), descriptor) };
                }
            }
        });
    }

    #[test]
    fn file_size_limit_does_not_end_the_process() {
        if !is_alone() {
            return;
        }
        setrlimit(nix::sys::resource::Resource::RLIMIT_FSIZE, 3 << 20, 3 << 20).unwrap();
        let server = Server::temporary().expect("it starts");
        let mut client = client_of(&[server.client_address().to_string()]);
        client.set_timeout(Duration::from_secs(1));
        client.put(b"k", &vec![1; 4 << 20]).expect_err("no file can hold it");
    }

    /// Panics once in the thread of the event loop, when it is armed.
    struct Trap(AtomicBool);

    impl log::Log for Trap {
        fn enabled(&self, _: &log::Metadata<'_>) -> bool {
            true
        }

        fn log(&self, _: &log::Record<'_>) {
            let is_loop = std::thread::current().name() == Some("beachd");
            assert!(!(is_loop && self.0.swap(false, Ordering::SeqCst)), "on purpose");
        }

        fn flush(&self) {}
    }

    #[test]
    fn panic_ends_only_the_node() {
        static TRAP: Trap = Trap(AtomicBool::new(false));
        if !is_alone() {
            return;
        }
        log::set_logger(&TRAP).unwrap();
        log::set_max_level(log::LevelFilter::Trace);
        assert_ends_alone("panic: on purpose", |endpoint| {
            // The node logs each change of its users.
            TRAP.0.store(true, Ordering::SeqCst);
            testkit::beachctl(&["--endpoints", endpoint, "user", "add", "anna"], b"");
        });
    }
}
