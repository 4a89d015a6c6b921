//! `beachctl cert` and `beachctl init`.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};
use testkit::{Daemon, beachd_program, reserve_address, reserve_address_on, wait_until};

fn shell(dir: &Path, script: &str) -> Command {
    let mut bash = testkit::program("/bin/bash");
    bash.args(["-ec", script]).current_dir(dir).stdin(Stdio::null());
    bash.env("PATH", beachd_program().parent().unwrap()).env("BEACHCTL_TIMEOUT", "30s");
    bash.envs([
        ("BEACHD_SEGMENT_SIZE", "2MiB"),
        ("BEACHD_HTTP", "off"),
        ("BEACHD_ELECTION_TIMEOUT", "3s"),
    ]);
    bash
}

/// Returns stdout, or stderr after a failure.
fn run(dir: &Path, script: &str) -> Result<String, String> {
    let output = shell(dir, script).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn start(dir: &Path, name: &str, command: &str) -> Daemon {
    let unused = reserve_address();
    Daemon::spawn(shell(dir, &format!("exec {command}")), &dir.join(name), unused, unused)
}

#[test]
fn page_creates_a_secure_cluster() {
    let mut page = include_str!("../../../docs/secure-cluster.md").replace("10.0.0.", "127.0.0.");
    for ip in (1..=3).map(|host| Ipv4Addr::new(127, 0, 0, host)) {
        for port in [7400, 7401] {
            page = page.replace(&format!("{ip}:{port}"), &reserve_address_on(ip).to_string());
        }
    }
    let blocks: Vec<_> = page.split("```").filter_map(|part| part.strip_prefix("sh\n")).collect();
    let [cert, one, two, three, init, usage] = blocks[..] else { panic!("{blocks:?}") };
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();

    run(dir, cert).unwrap();
    let [first, _second, _third] =
        [("1", one), ("2", two), ("3", three)].map(|(name, command)| start(dir, name, command));
    let as_client = run(dir, &init.replace("certs/127.0.0.1", "certs/admin"));
    assert!(as_client.unwrap_err().contains("the certificate of a node"));
    assert!(run(dir, init).unwrap().contains("is founded"));
    assert!(run(dir, init).unwrap().contains("already existed"));
    run(dir, usage).unwrap();

    // A wiped first node founds no second cluster, even if the command lists only this node.
    first.kill();
    std::fs::remove_dir_all(dir.join("node1")).unwrap();
    let first = start(dir, "wiped", one);
    wait_until("a call of its cluster", || first.log().contains("member replace"));
    for command in [init, init.split(" 2=").next().unwrap()] {
        assert!(run(dir, command).unwrap_err().contains("belongs to an existing cluster"));
    }
}

#[test]
fn first_admin_gets_a_token_without_client_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let [client, peer] = [(); 2].map(|()| reserve_address());
    let command = format!("beachd --join --auth on --listen {client} --peer-listen {peer}");
    let _node = start(dir.path(), "log", &command);

    let refused = run(dir.path(), &format!("beachctl init 2={peer}")).unwrap_err();
    assert!(refused.contains("has --node-id 1"), "{refused}");
    let printed = run(dir.path(), &format!("beachctl init 1={peer}")).unwrap();
    std::fs::write(dir.path().join("token"), printed.lines().next().unwrap()).unwrap();
    let put = format!("beachctl --endpoints {client} put k v");
    assert!(run(dir.path(), &put).unwrap_err().contains("requires authentication"));
    run(dir.path(), &format!("{put} --user admin --token-file token")).unwrap();
}

#[test]
fn node_without_an_admin_names_the_way_out() {
    let dir = tempfile::tempdir().unwrap();
    let node = Daemon::start(&dir.path().join("data"), &["--auth", "on"]);
    let refused = run(dir.path(), &format!("beachctl --endpoints {} get k", node.listen));
    assert!(refused.unwrap_err().contains("no admin exists"));
}
