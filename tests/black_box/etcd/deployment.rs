//! `beachd etcd`: etcd's flags, variables, certificates, and changes of members.

mod callers;
mod recovery;
mod settings;

use super::probes::get;
use super::{etcdctl_command, has_etcdctl};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use testkit::{
    Daemon, beachd_program, files, has_program, let_time_pass, metric, reserve_address,
    try_http_get, wait_until,
};

/// `beachd` in `dir`, with the words of `line`.
pub fn beachd(dir: &Path, line: &str) -> Command {
    let mut command = testkit::program(beachd_program());
    command.args(line.split_whitespace()).current_dir(dir).stdin(Stdio::null());
    command.env("BEACHD_SEGMENT_SIZE", "2MiB");
    command
}

/// The exit code, and everything that it has printed.
fn run(command: &mut Command) -> (Option<i32>, String) {
    let Output { status, stdout, stderr } = command.output().expect("it starts");
    (status.code(), String::from_utf8([stdout, stderr].concat()).expect("text"))
}

fn wait_for_page(daemon: &mut Daemon, target: &str) {
    wait_until(target, || {
        daemon.assert_alive();
        try_http_get(daemon.http, target).is_ok_and(|page| page.starts_with("HTTP/1.1 200"))
    });
}

#[test]
fn link_named_etcd_reads_flags_and_variables() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let link = dir.path().join("etcd");
    std::os::unix::fs::symlink(beachd_program(), &link).expect("a link");
    let (code, version) = run(testkit::program(&link).arg("--version"));
    assert!(code == Some(0) && version.starts_with("etcd Version: 3.6."), "{version}");

    let [first, second, peer, other_peer, http, other_http] = [(); 6].map(|()| reserve_address());
    let mut etcd = testkit::program(&link);
    etcd.current_dir(dir.path()).envs([
        ("BEACHD_SEGMENT_SIZE", "2MiB"),
        ("ETCD_NAME", "shell"),
        ("ETCD_MAX_WALS", "5"),
        ("ETCD_LISTEN_CLIENT_URLS", &format!("http://{first},http://{second}")),
        ("ETCD_LISTEN_PEER_URLS", &format!("http://{peer},http://{other_peer}")),
    ]);
    etcd.args(["-listen-metrics-urls", &format!("http://{http},http://{other_http}")]);
    etcd.args(["--snapshot-count=5", "--name", "sand"]);
    let mut daemon = Daemon::spawn(etcd, &dir.path().join("log"), first, http);
    wait_for_page(&mut daemon, "/readyz");
    for at in [first, second, http, other_http] {
        assert_eq!(get(at, "/health").0, 200, "{at}");
    }
    for at in [peer, other_peer] {
        let reply = String::from_utf8(testkit::netcat(at, b"PING\n")).expect("text");
        assert!(reply.contains("between BeachDB nodes"), "{reply}");
    }
    assert!(dir.path().join("sand.etcd/IDENTITY").exists());
    let log = daemon.log();
    let ignored: Vec<&str> = log.lines().filter(|line| line.contains("ignored")).collect();
    let names = r#"names="ETCD_MAX_WALS --snapshot-count""#;
    assert!(ignored.len() == 1 && ignored[0].ends_with(names), "{log}");
}

#[test]
fn unsupported_flag_creates_nothing() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let line = format!(
        "etcd --listen-client-urls http://{} --listen-peer-urls http://{} --proxy=on",
        reserve_address(),
        reserve_address()
    );
    let (code, said) = run(&mut beachd(dir.path(), &line));
    assert!(code == Some(2) && said.contains("--proxy is not supported"), "{said}");
    assert_eq!(fs::read_dir(dir.path()).expect("it exists").count(), 0);
}

#[test]
fn plain_beachd_names_its_own_flags() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for (flag, ours) in [
        ("--listen-client-urls http://127.0.0.1:2379", "--listen"),
        ("--advertise-client-urls=http://127.0.0.1:2379", "--advertise"),
        ("--cert-file server.pem", "--tls-cert"),
        ("--trusted-ca-file ca.pem", "--tls-client-ca"),
        ("--auto-compaction-retention 1h", "--history"),
        ("--name one", "--node-id and --node-name"),
    ] {
        let (code, said) = run(&mut beachd(dir.path(), &format!("check-config {flag}")));
        assert!(code == Some(2) && said.contains(&format!("use {ours},")), "{flag}: {said}");
    }
    let (code, said) = run(beachd(dir.path(), "check-config").env("ETCD_DATA_DIR", "volume"));
    assert!(code == Some(0) && said.contains("ignored: ETCD_DATA_DIR"), "{said}");
}

#[test]
fn directory_of_etcd_is_never_touched() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let wal = dir.path().join("old/member/wal/0.wal");
    fs::create_dir_all(wal.parent().expect("a directory")).expect("it is ours");
    fs::write(&wal, "log").expect("a file");
    fs::write(dir.path().join("etcd.db"), "").expect("a file");
    let [client, peer] = [(); 2].map(|()| reserve_address());
    let ours = format!("--data-dir old --listen {client} --peer-listen {peer} --http off");
    let of_etcd = format!(
        "--data-dir old --listen-client-urls http://{client} --listen-peer-urls http://{peer}"
    );
    for line in [
        format!("etcd {of_etcd}"),
        format!("restore --from etcd.db -- {of_etcd}"),
        format!("restore --from etcd.db --no-start {ours}"),
        "rejoin --data-dir old".to_owned(),
        "verify old".to_owned(),
        ours,
    ] {
        let (code, said) = run(&mut beachd(dir.path(), &line));
        assert_eq!(code, Some(1), "{line}: {said}");
        assert!(said.contains("etcdctl snapshot save") && said.contains("beachd restore --from"));
        assert_eq!(files(&dir.path().join("old")), std::slice::from_ref(&wal), "{line}");
    }
}

/// Certificates like those of kubeadm: RSA keys in PKCS #1, one certificate for each host, and a
/// client's certificate with only a common name.
struct Authority(tempfile::TempDir);

impl Authority {
    fn new() -> Option<Self> {
        let has_programs = has_etcdctl() && has_program("openssl", "openssl");
        let this = has_programs.then(|| Self(tempfile::tempdir().expect("a directory")))?;
        // One key serves all certificates, because the generation of an RSA key takes long.
        this.openssl("genrsa -traditional -out key 2048");
        let key = fs::read_to_string(this.dir().join("key")).expect("the key");
        assert!(key.starts_with("-----BEGIN RSA PRIVATE KEY-----"));
        this.openssl("req -x509 -key key -subj /CN=ca -out ca");
        this.issue("client", "-addext extendedKeyUsage=clientAuth");
        Some(this)
    }

    fn dir(&self) -> &Path {
        self.0.path()
    }

    fn openssl(&self, line: &str) {
        let mut openssl = Command::new("openssl");
        let (code, said) = run(openssl.args(line.split_whitespace()).current_dir(self.dir()));
        assert_eq!(code, Some(0), "{line}: {said}");
    }

    fn issue(&self, name: &str, extensions: &str) {
        self.openssl(&format!(
            "req -x509 -key key -subj /CN={name} -CA ca -CAkey key -out {name}.crt \
             -addext basicConstraints=CA:FALSE {extensions}"
        ));
    }

    /// A member at the address 127.0.0.`host`, with its certificate.
    fn member(&self, name: &'static str, host: u8) -> Member {
        let ip = Ipv4Addr::new(127, 0, 0, host);
        let usage = "-addext extendedKeyUsage=serverAuth,clientAuth";
        self.issue(name, &format!("{usage} -addext subjectAltName=IP:{ip}"));
        let [client, peer, metrics] = [(); 3].map(|()| testkit::reserve_address_on(ip));
        Member { name, client, peer, metrics }
    }

    fn start(&self, member: &Member, list: &str, state: &str) -> Daemon {
        let Member { name, client, peer, metrics } = member;
        let line = format!(
            "etcd --name={name} --initial-cluster={list} --initial-cluster-state={state}
             --listen-client-urls=https://{client} --advertise-client-urls=https://{client}
             --listen-peer-urls=https://{peer} --initial-advertise-peer-urls=https://{peer}
             --listen-metrics-urls=http://{metrics} --election-timeout=3000
             --cert-file={name}.crt --key-file=key --trusted-ca-file=ca --client-cert-auth=true
             --peer-cert-file={name}.crt --peer-key-file=key --peer-trusted-ca-file=ca
             --peer-client-cert-auth=true"
        );
        Daemon::spawn(beachd(self.dir(), &line), &self.dir().join(name), *client, *metrics)
    }

    /// The output of a command that succeeds.
    #[track_caller]
    fn etcdctl(&self, at: &Member, line: &str) -> String {
        let (code, said) = self.try_etcdctl(at, line);
        assert_eq!(code, Some(0), "{line}: {said}");
        said
    }

    fn try_etcdctl(&self, at: &Member, line: &str) -> (Option<i32>, String) {
        let line = format!("--cacert=ca --cert=client.crt --key=key {line}");
        let words: Vec<&str> = line.split(' ').collect();
        run(etcdctl_command(&[at.client], &words).current_dir(self.dir()))
    }

    /// The fields of a member's line in `etcdctl member list`: id, state, name, peer URL, client
    /// URL, and whether it is a learner.
    fn listed(&self, at: &Member, member: &Member) -> Option<Vec<String>> {
        let list = self.etcdctl(at, "member list");
        let line = list.lines().find(|line| line.contains(&format!("https://{},", member.peer)))?;
        Some(line.split(", ").map(str::to_owned).collect())
    }

    /// Waits until a member has published its name, and returns its id.
    fn wait_for_name(&self, at: &Member, member: &Member, is_learner: bool) -> String {
        let [peer, client] = [member.peer, member.client].map(|at| format!("https://{at}"));
        let expected = ["started", member.name, &peer, &client, &is_learner.to_string()];
        wait_until("its name", || self.listed(at, member).is_some_and(|it| it[1..] == expected));
        self.listed(at, member).expect("it is listed").remove(0)
    }
}

#[derive(Clone, Copy)]
struct Member {
    name: &'static str,
    client: SocketAddr,
    peer: SocketAddr,
    metrics: SocketAddr,
}

fn list_of(members: &[Member]) -> String {
    let entries = members.iter().map(|it| format!("{}=https://{}", it.name, it.peer));
    entries.collect::<Vec<_>>().join(",")
}

#[test]
fn dialed_node_needs_a_certificate_for_its_host() {
    let Some(ca) = Authority::new() else { return };
    let members = [ca.member("a", 1), ca.member("b", 2)];
    // This replaces the certificate of b.
    ca.member("b", 3);
    let [mut a, mut b] = members.map(|member| ca.start(&member, &list_of(&members), "new"));
    wait_until("the refusal", || a.log().contains("but 127.0.0.2 was expected"));
    assert_eq!(get(a.http, "/readyz").0, 503);
    // A renewed certificate needs no signal.
    ca.member("b", 2);
    wait_for_page(&mut a, "/readyz");
    wait_for_page(&mut b, "/readyz");
    assert_eq!(ca.etcdctl(&members[0], "put k v"), "OK\n");

    if has_program("curl", "curl") {
        let url = format!("https://{}/metrics", members[0].client);
        let curl = |more: &str| {
            let line = format!("-sS --noproxy * --cacert ca {more} {url}");
            run(Command::new("curl").args(line.split_whitespace()).current_dir(ca.dir()))
        };
        assert_ne!(curl("").0, Some(0), "the client port needs a certificate");
        let (_, page) = curl("--cert client.crt --key key -w %{content_type}");
        assert!(page.contains("\netcd_server_has_leader 1\n"), "{page}");
        assert!(page.ends_with(beachdb::server::metrics::CONTENT_TYPE));
    }
}

/// Guarantee: E9
#[test]
#[ignore = "long"]
fn etcdctl_replaces_and_moves_a_member() {
    let Some(ca) = Authority::new() else { return };
    let mut members = vec![ca.member("a", 1), ca.member("b", 2), ca.member("c", 3)];
    let list = list_of(&members);
    let mut daemons: Vec<Daemon> = members.iter().map(|it| ca.start(it, &list, "new")).collect();
    daemons.iter_mut().for_each(|daemon| wait_for_page(daemon, "/readyz"));
    // One follower receives the commands, and the other one is replaced.
    let leader = daemons.iter().position(|it| metric(it, "etcd_server_is_leader") == 1.0);
    let leader = leader.expect("a leader");
    members.swap(0, leader);
    daemons.swap(0, leader);
    let (at, replaced) = (&members[1], &members[2]);
    let ids: Vec<String> = members.iter().map(|it| ca.wait_for_name(at, it, false)).collect();
    let id = &ids[2];
    let mut daemon = daemons.pop().expect("three daemons");
    let Member { name, peer, .. } = replaced;

    for is_learner in [true, false] {
        ca.etcdctl(at, &format!("member remove {id}"));
        assert_eq!(ca.listed(at, replaced), None);
        ca.etcdctl(at, &format!("put k {is_learner}"));

        let add = format!("member add {name} --peer-urls=https://{peer} --learner={is_learner}");
        let before = daemons[0].log().matches("it has data").count();
        let added = ca.etcdctl(at, &add);
        // The removed member must not take the new member's place. It exits after a second, and its
        // supervisor restarts it.
        wait_until("its refusal", || {
            if !daemon.is_running() {
                daemon = ca.start(replaced, &list, "existing");
            }
            daemons[0].log().matches("it has data").count() > before
        });
        daemon.kill();
        fs::remove_dir_all(ca.dir().join(format!("{name}.etcd"))).expect("its directory");
        let planned = ca.listed(at, replaced).expect("it is planned");
        assert_eq!(planned[..3], [id.as_str(), "unstarted", ""]);
        let list = added.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
        daemon = ca.start(replaced, list.expect(&added).trim_matches('"'), "existing");
        wait_for_page(&mut daemon, "/readyz");
        assert_eq!(ca.wait_for_name(at, replaced, is_learner), *id);
        if is_learner {
            assert_eq!(get(daemon.http, "/readyz/non_learner").0, 503);
            ca.etcdctl(at, &format!("member promote {id}"));
        }
        wait_for_page(&mut daemon, "/readyz/non_learner");
        assert_eq!(ca.etcdctl(replaced, "get k"), format!("k\n{is_learner}\n"));
    }

    // The member moves to another host with its directory, and its old list.
    assert!(daemon.terminate().0.success());
    let moved = ca.member(name, 4);
    ca.etcdctl(at, &format!("member update {id} --peer-urls=https://{}", moved.peer));
    assert_eq!(ca.listed(at, &moved).expect("it has moved")[0], *id);
    let mut daemon = ca.start(&moved, &list, "existing");
    wait_for_page(&mut daemon, "/readyz");
    assert_eq!(ca.wait_for_name(at, &moved, false), *id);
    // The majority now needs the moved member.
    assert!(daemons.remove(0).terminate().0.success());
    assert_eq!(ca.etcdctl(&moved, "put k moved"), "OK\n");
    // The stopped member counts as responding for one more election timeout.
    let_time_pass(std::time::Duration::from_millis(3_000));
    let (code, said) = ca.try_etcdctl(at, &format!("member remove {id}"));
    assert!(code == Some(1) && said.contains("unhealthy cluster"), "{said}");
    assert_eq!(ca.etcdctl(&moved, "put k stays"), "OK\n");
}

/// Guarantee: E9
#[test]
fn new_member_joins_at_the_former_url_of_the_leader() {
    let Some(ca) = Authority::new() else { return };
    let old = ca.member("a", 1);
    let mut daemon = ca.start(&old, &list_of(&[old]), "new");
    wait_for_page(&mut daemon, "/readyz");
    let id = ca.wait_for_name(&old, &old, false);
    assert!(daemon.terminate().0.success());

    let moved = ca.member("a", 2);
    let mut daemon = ca.start(&moved, &list_of(&[moved]), "new");
    wait_for_page(&mut daemon, "/readyz");
    assert_eq!(ca.wait_for_name(&moved, &moved, false), id);

    let new = Member { peer: old.peer, ..ca.member("b", 1) };
    ca.etcdctl(&moved, &format!("member add b --peer-urls=https://{}", new.peer));
    let planned = ca.listed(&moved, &new).expect("it is planned").remove(0);
    let mut second = ca.start(&new, &list_of(&[moved, new]), "existing");
    wait_for_page(&mut second, "/readyz");
    assert_eq!(ca.wait_for_name(&moved, &new, false), planned);
    assert_eq!(ca.etcdctl(&new, "put k v"), "OK\n");
}
