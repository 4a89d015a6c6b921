//! Where a cluster begins, is restored, or loses a member. The tests run each recommended command
//! exactly as it is printed.

mod founding;
mod identity;
mod init;
mod members;
mod restores;
mod splits;

use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use testkit::{Daemon, Ran, beachctl, beachd_program, reserve_address, try_http_get, wait_until};

/// A machine with one member, which runs with etcd's flags.
struct Host {
    daemon: Option<Daemon>,
    name: &'static str,
    client: SocketAddr,
    peer: SocketAddr,
    http: SocketAddr,
    dir: tempfile::TempDir,
}

impl Host {
    fn new(name: &'static str) -> Self {
        let [client, peer, http] = [(); 3].map(|()| reserve_address());
        Self { daemon: None, name, client, peer, http, dir: tempfile::tempdir().unwrap() }
    }

    /// The space shows whether printed commands quote it.
    fn data(&self) -> PathBuf {
        self.dir.path().join("the data")
    }

    fn beachd(&self, line: &str) -> Command {
        let mut command = testkit::program(beachd_program());
        command.args(line.split_whitespace()).arg("--data-dir").arg(self.data());
        command.env("BEACHD_SEGMENT_SIZE", "2MiB").stdin(Stdio::null());
        command
    }

    fn flags(&self, list: &str, state: &str) -> String {
        let Self { name, client, peer, http, .. } = self;
        format!(
            "--name {name} --listen-client-urls http://{client} --advertise-client-urls http://{client} \
             --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} \
             --listen-metrics-urls http://{http} --heartbeat-interval 20 --election-timeout 500 \
             --initial-cluster {list} --initial-cluster-state {state}"
        )
    }

    fn start(&mut self, list: &str, state: &str) {
        let command = self.beachd(&format!("etcd {}", self.flags(list, state)));
        self.daemon = Some(Daemon::spawn(command, &self.data(), self.client, self.http));
    }

    fn start_alone(&mut self) {
        self.start(&list([&*self]), "new");
    }

    fn kill(&mut self) {
        self.daemon = None;
    }

    fn wipe(&mut self) {
        self.kill();
        std::fs::remove_dir_all(self.data()).unwrap();
    }

    fn status(&self) -> Value {
        body_of(&try_http_get(self.http, "/status").unwrap_or_default())
    }

    fn reason(&self) -> String {
        self.status()["not_ready_reason"].as_str().expect("it is not ready").to_owned()
    }

    fn wait_for(&self, state: &str) {
        wait_until(&format!("{} is {state}", self.name), || {
            let status = self.status();
            status["state"] == state && status["ready"] == (state == "serving")
        });
    }

    fn wait_for_voters(&self, count: usize) {
        wait_until("the voters", || {
            let list: Value = serde_json::from_str(&self.ctl("--json member list").ok()).unwrap();
            let members = list["members"].as_array().unwrap().iter();
            list["committed"] == true && members.filter(|it| it["role"] == "voter").count() == count
        });
    }

    fn wait_for_exit(&mut self) {
        assert_eq!(self.daemon.take().unwrap().wait().expect("it exits").code(), Some(0));
    }

    fn ctl(&self, line: &str) -> Ran {
        // The default of two seconds is too short for an election on a busy machine.
        let patient = if line.contains("--timeout") { "" } else { "--timeout 10s" };
        let line = format!("--endpoints {} {patient} {line}", self.client);
        beachctl(&line.split_whitespace().collect::<Vec<_>>(), b"")
    }

    fn call(&self, path: &str, body: &Value) -> Value {
        body_of(&rest_of(post(self.client, path, body)))
    }

    /// Plans a voter, and returns its id.
    fn plan(&self, new: &Self) -> String {
        let added =
            self.call("cluster/member/add", &json!({"peerURLs": [format!("http://{}", new.peer)]}));
        added["member"]["ID"].as_str().unwrap_or_else(|| panic!("{added}")).to_owned()
    }

    /// Every request that needs a majority fails, and so does every probe of readiness.
    fn assert_refuses(&self) {
        let key = json!({"key": "aw=="});
        for (path, body) in
            [("kv/put", &key), ("kv/range", &key), ("lease/grant", &json!({"TTL": 9}))]
        {
            assert!(self.call(path, body)["code"].is_u64(), "{path}");
        }
        for port in [self.client, self.http] {
            for (page, code) in [("/readyz", "503"), ("/health", "503"), ("/livez", "200")] {
                assert_eq!(&testkit::http_get(port, page)[9..12], code, "{port}{page}");
            }
        }
    }
}

fn list<'a>(hosts: impl IntoIterator<Item = &'a Host>) -> String {
    let entries = hosts.into_iter().map(|host| format!("{}=http://{}", host.name, host.peer));
    entries.collect::<Vec<_>>().join(",")
}

fn start_all(hosts: &mut [Host]) {
    let all = list(&*hosts);
    hosts.iter_mut().for_each(|host| host.start(&all, "new"));
}

/// A cluster of three members that list each other.
fn three() -> [Host; 3] {
    let mut hosts = ["a", "b", "c"].map(Host::new);
    start_all(&mut hosts);
    hosts.iter().for_each(|host| host.wait_for("serving"));
    hosts[0].ctl("put k real").ok();
    hosts
}

/// A cluster of one.
fn lone(name: &'static str) -> Host {
    let mut host = Host::new(name);
    host.start_alone();
    host.wait_for("serving");
    host.ctl("put k real").ok();
    host
}

fn post(to: SocketAddr, path: &str, body: &Value) -> TcpStream {
    let mut socket = TcpStream::connect(to).unwrap();
    socket.set_read_timeout(Some(testkit::PATIENCE)).unwrap();
    let len = body.to_string().len();
    let head = format!(
        "POST /v3/{path} HTTP/1.1\r\nHost: {to}\r\nConnection: close\r\nContent-Length: {len}"
    );
    socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
    socket
}

fn rest_of(mut socket: TcpStream) -> String {
    let mut text = String::new();
    socket.read_to_string(&mut text).expect("the response ends");
    text
}

/// The first JSON document in an HTTP response.
fn body_of(response: &str) -> Value {
    let body = response.find('{').map_or("null", |at| &response[at..]);
    serde_json::Deserializer::from_str(body).into_iter().next().unwrap().unwrap()
}

/// Runs the command of `advice` that begins with `start` in a shell, and confirms its question.
fn follow(advice: &str, start: &str, endpoint: SocketAddr) {
    let at = advice.find(start).unwrap_or_else(|| panic!("no {start} in {advice}"));
    let command = advice[at..].split(['`', '\n', '"']).next().unwrap();
    let programs = beachd_program().parent().unwrap().display();
    let mut shell = testkit::program("sh");
    shell
        .env("PATH", format!("{programs}:/usr/bin:/bin"))
        .env("BEACHCTL_ENDPOINTS", endpoint.to_string());
    let answer = if start == "beachd recover" { "beachdb" } else { "yes" };
    succeed(shell.args(["-c", &format!("echo {answer} | {command}")]));
}

/// Returns the standard error.
fn succeed(command: &mut Command) -> String {
    let Output { status, stderr, .. } = command.output().unwrap();
    let stderr = String::from_utf8(stderr).unwrap();
    assert!(status.success(), "{command:?}: {stderr}");
    stderr
}

/// Waits until a leader has noticed that `lost` is gone. A slow member can be unreachable, too.
fn wait_for_loss(at: &Host, lost: &Host) {
    let is_lost =
        |line: &str| line.contains(&lost.peer.to_string()) && line.contains("unreachable");
    wait_until("the loss", || at.ctl("member list").stdout.lines().any(is_lost));
}
