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

/// Guarantee: U5
#[test]
fn page_creates_a_secure_cluster() {
    // Each node gets a copy of the page, with its own values in place of the variables.
    let manual = include_str!("../../../docs/cluster.md");
    let copy_for = |n| manual.replace("$IP", "10.0.0.$N").replace("$N", n);
    let mut page = ["1", "2", "3"].map(copy_for).concat().replace("10.0.0.", "127.0.0.");
    for ip in (1..=3).map(|host| Ipv4Addr::new(127, 0, 0, host)) {
        for port in [7400, 7401] {
            page = page.replace(&format!("{ip}:{port}"), &reserve_address_on(ip).to_string());
        }
    }
    let blocks: Vec<_> = page.split("```").filter_map(|part| part.strip_prefix("sh\n")).collect();
    let first_with = |words: &str| *blocks.iter().find(|it| it.contains(words)).expect(words);
    let [cert, init, usage] = ["beachctl cert", " init ", "beachctl put"].map(first_with);
    let [one, two, three] = ["--node-id 1", "--node-id 2", "--node-id 3"].map(first_with);
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();

    run(dir, cert).unwrap();
    let [first, _second, _third] =
        [("1", one), ("2", two), ("3", three)].map(|(name, command)| start(dir, name, command));
    wait_until("the advice of a waiting node", || first.log().contains("beachctl init"));
    let as_client = run(dir, &init.replace("certs/127.0.0.1", "certs/admin"));
    assert!(as_client.unwrap_err().contains("the certificate of a node"));
    assert!(run(dir, init).unwrap().contains("is formed"));
    let without_token = init.replace(" init ", " --user admin --token-file missing init ");
    assert!(run(dir, &without_token).unwrap().contains("already existed"));
    run(dir, usage).unwrap();

    // A wiped first node founds no second cluster, even if the command lists only this node.
    first.kill();
    std::fs::remove_dir_all(dir.join("node1")).unwrap();
    let first = start(dir, "wiped", one);
    wait_until("a call of its cluster", || first.log().contains("member replace"));
    for command in [init, init.split(" 2=").next().unwrap()] {
        assert!(run(dir, command).unwrap_err().contains("belongs to an existing cluster"));
    }

    // The wiped node is the first endpoint, and knows no certificate.
    let exports: Vec<_> = usage.lines().filter(|line| line.starts_with("export ")).collect();
    let as_admin = |command: &str| {
        let command = command.replace("beachctl ", "beachctl --timeout 30s ");
        run(dir, &format!("{}\n{command}", exports.join("\n")))
    };
    assert_eq!(as_admin("beachctl get beach").unwrap(), "sand\n");
    as_admin("printf '%0500000d' 0 > large; beachctl put large --file large").unwrap();
    let report = as_admin("beachctl doctor || true").unwrap();
    assert!(report.contains("node 1 runs on an empty data directory"), "{report}");
    assert!(!report.contains("does not respond"), "{report}");
    as_admin("beachctl member replace 1").unwrap();

    // Without the flags for TLS, the only admin cannot log in to a restored node.
    as_admin("beachctl backup now.backup").unwrap();
    let restore = |name: &str, flags: &str| {
        run(
            dir,
            &format!("beachd restore --no-start --from now.backup --data-dir {name} {flags} 2>&1"),
        )
    };
    let tls = "--tls-cert certs/127.0.0.1.pem --tls-key certs/127.0.0.1.key";
    let advice = "every admin logs in with a certificate";
    for (name, flags, is_locked) in [
        ("plain", String::new(), true),
        ("no-ca", tls.to_owned(), true),
        ("ca", format!("{tls} --tls-client-ca certs/ca.pem"), false),
        ("open", "--auth off".to_owned(), false),
    ] {
        assert_eq!(restore(name, &flags).unwrap().contains(advice), is_locked, "{name}");
    }
    let locked = Daemon::start(&dir.join("plain"), &[]);
    wait_until("the warning", || locked.log().contains(advice));
    let refused = run(dir, &format!("beachctl --endpoints {} get beach", locked.listen));
    assert!(refused.unwrap_err().contains(advice));
}

#[test]
fn first_admin_gets_a_token_without_client_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let [client, peer] = [(); 2].map(|()| reserve_address());
    let command = format!("beachd --join --auth on --listen {client} --peer-listen {peer}");
    let _node = start(dir.path(), "log", &command);

    let refused = run(dir.path(), &format!("beachctl init 2={peer}")).unwrap_err();
    assert!(refused.contains("has --node-id 1"), "{refused}");
    let said = run(dir.path(), &format!("beachctl init 1={peer} 2>&1 > token")).unwrap();
    assert!(said.contains("is formed"), "{said}");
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
