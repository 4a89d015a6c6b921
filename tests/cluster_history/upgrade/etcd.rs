//! A rolling upgrade under etcd's Go client.

use super::{LAST, build, followers_first, restart};
use crate::load::Stop;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use testkit::cluster::Cluster;
use testkit::{has_program, or_skip, wait_until};

const LOGIN: &str = "--user=root:sand-castle";

/// A running `etcdctl`, with the lines that it has printed.
struct Stream(Child, Arc<Mutex<Vec<String>>>);

impl Drop for Stream {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).expect("our child");
    }
}

struct Etcdctl(String);

impl Etcdctl {
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new("etcdctl");
        command.args(["--dial-timeout=30s", "--command-timeout=30s", "--endpoints", &self.0]);
        command.args(args);
        command
    }

    fn run(&self, args: &[&str]) -> Result<String, String> {
        let output = self.command(args).output().expect("etcdctl runs");
        let text = |bytes| String::from_utf8(bytes).expect("text");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    /// Returns the revision.
    fn put(&self, key: &str, value: &str) -> Result<u64, String> {
        let reply = self.run(&[LOGIN, "-w", "json", "put", key, value])?;
        let reply: Value = serde_json::from_str(&reply).expect("JSON");
        Ok(reply["header"]["revision"].as_u64().expect("a revision"))
    }

    fn get(&self, key: &str, revision: u64) -> String {
        let revision = format!("--rev={revision}");
        self.run(&[LOGIN, "get", key, &revision, "--print-value-only"]).unwrap().trim().to_owned()
    }

    fn stream(&self, args: &[&str]) -> Stream {
        let mut child = self.command(args).stdout(Stdio::piped()).spawn().expect("etcdctl runs");
        let output = BufReader::new(child.stdout.take().expect("piped"));
        let lines = Arc::<Mutex<Vec<String>>>::default();
        let seen = Arc::clone(&lines);
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).for_each(|line| seen.lock().unwrap().push(line));
        });
        Stream(child, lines)
    }
}

/// The reply to a JSON call.
fn post(endpoint: &str, path: &str, token: &str, body: &str) -> Value {
    let (url, header) = (format!("http://{endpoint}/v3/{path}"), format!("Authorization: {token}"));
    let args = ["--silent", "--noproxy", "*", "--header", &header, "--data", body, &url];
    let output = Command::new("curl").args(args).output().expect("curl runs");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

#[test]
#[ignore = "it builds beachd of an earlier commit"]
fn revisions_leases_passwords_and_watches_survive() {
    if !has_program("etcdctl", "etcd-client") || !has_program("curl", "curl") {
        return;
    }
    let Some(old) = or_skip(build(LAST)) else { return };
    let mut cluster = Cluster::prepared(3);
    cluster.be_patient();
    cluster.nodes.iter_mut().for_each(|node| node.program = Some(old.clone()));
    cluster.form();
    let etcdctl = Etcdctl(cluster.endpoints().join(","));
    etcdctl.run(&["user", "add", "root:sand-castle"]).unwrap();
    etcdctl.run(&["auth", "enable"]).unwrap();
    let leader = cluster.leader();
    let endpoint = cluster.endpoints().remove(leader as usize - 1);
    let login = r#"{"name": "root", "password": "sand-castle"}"#;
    let log_in = || post(&endpoint, "auth/authenticate", "", login)["token"].take();
    let old_token = log_in();
    let granted = etcdctl.run(&[LOGIN, "lease", "grant", "600"]).unwrap();
    let lease = granted.split(' ').nth(1).expect("an id");
    etcdctl.run(&[LOGIN, "put", "leased", "alive", "--lease", lease]).unwrap();
    let first = etcdctl.put("load", "first").unwrap();
    let watch = etcdctl.stream(&[LOGIN, "watch", "load", &format!("--rev={first}")]);
    let has_seen = |value: &str| watch.1.lock().unwrap().iter().any(|line| line == value);
    wait_until("the first event", || has_seen("first"));

    // A node of the old version may fail a request when it stops.
    let acknowledged = Mutex::new(vec![("first".to_owned(), first)]);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&is_over);
        scope.spawn(|| {
            let values = (0..10_000).map(|n| format!("value-{n}"));
            for value in values.take_while(|_| !is_over.load(Ordering::Relaxed)) {
                let revision = etcdctl.put("load", &value).ok();
                acknowledged.lock().unwrap().extend(revision.map(|revision| (value, revision)));
            }
        });
        for node in followers_first(&cluster) {
            restart(&mut cluster, node, None);
            let before = acknowledged.lock().unwrap().len();
            wait_until("further puts", || acknowledged.lock().unwrap().len() >= before + 2);
        }
    });

    let last = etcdctl.put("load", "last").unwrap();
    wait_until("the last event", || has_seen("last"));
    for (value, revision) in acknowledged.into_inner().unwrap() {
        assert!(has_seen(&value), "the watch has missed {value}");
        assert_eq!(etcdctl.get("load", revision), value);
    }
    let read = post(&endpoint, "kv/range", old_token.as_str().unwrap(), r#"{"key": "bG9hZA=="}"#);
    assert_eq!(read["count"], "1", "the token of the old version: {read}");
    etcdctl.run(&[LOGIN, "lease", "keep-alive", "--once", lease]).unwrap();
    assert_eq!(etcdctl.get("leased", 0), "alive");
    assert_eq!(etcdctl.put("other", "v"), Ok(last + 1), "logins and renewals add no revision");
    etcdctl.run(&[LOGIN, "lease", "revoke", lease]).unwrap();
    assert_eq!(etcdctl.get("leased", last + 2), "");
}
